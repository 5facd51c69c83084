//! The tools and privileges that tests need, and how to detect them.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::{LazyLock, Mutex};

use libtest_mimic::{Completion, Trial};

/// An optional tool or privilege.
#[derive(Clone, Copy)]
pub(crate) struct Need {
    /// Completes the sentence "needs ...".
    pub(crate) what: &'static str,
    /// A shell command that succeeds if the tool or privilege is available.
    pub(crate) probe: &'static str,
}

pub(crate) const PYTHON: Need = Need {
    what: "python3 with msgpack, or RAFTQ_PYTHON",
    probe: r#""${RAFTQ_PYTHON:-python3}" -c 'import msgpack'"#,
};
pub(crate) const BROWSER: Need =
    Need { what: "chromium and chromedriver", probe: "chromedriver --version" };
pub(crate) const NODE_JS: Need = Need { what: "Node.js", probe: "node --version" };
pub(crate) const CURL: Need = Need { what: "curl", probe: "curl --version" };
pub(crate) const GIT: Need = Need { what: "git", probe: "git --version" };
pub(crate) const JQ: Need = Need { what: "jq", probe: "jq --version" };
pub(crate) const SETPRIV: Need = Need { what: "setpriv", probe: "setpriv --version" };
pub(crate) const KEYRINGS: Need =
    Need { what: "keyctl and keyrings", probe: "keyctl session - true" };
pub(crate) const USER_NAMESPACE: Need = Need {
    what: "root, and user namespaces for other users",
    probe: "setpriv --reuid 1000 unshare --user --keep-caps true",
};
pub(crate) const ROOT: Need = Need { what: "root", probe: r#"[ "$(id -u)" = 0 ]"# };
pub(crate) const CGROUP2: Need = Need { what: "cgroup v2", probe: "findmnt -t cgroup2" };
pub(crate) const MOUNT_NAMESPACE: Need = Need {
    what: "root and a mount namespace",
    probe: "unshare --mount mount --bind /proc/version /proc/meminfo",
};
pub(crate) const EXT4: Need =
    Need { what: "mkfs.ext4 and a loop device", probe: "mkfs.ext4 -V && losetup --find" };
pub(crate) const FUSE: Need = Need {
    what: "root, nsenter and FUSE",
    probe: "unshare --mount sh -ec 'nsenter --version; exec 9<>/dev/fuse; \
            mount -ict fuse -o fd=9,rootmode=40000,user_id=0,group_id=0 hung /tmp'",
};
pub(crate) const NET_NAMESPACE: Need = Need {
    what: "ip, and user, mount and network namespaces",
    probe: "unshare --map-root-user --mount --net sh -ec \
            'PATH=$PATH:/usr/sbin; ip link set lo up; mount --bind /dev/null /etc/hosts'",
};
pub(crate) const BRIDGE: Need = Need {
    what: "ip, nsenter and network namespaces with a bridge",
    probe: "unshare --net sh -ec \
            'ip link add br0 type bridge; ip link add v0 type veth; nsenter --version'",
};
pub(crate) const PID_NAMESPACE: Need = Need {
    what: "a PID namespace",
    probe: r#"[ "$(id -u)" = 0 ] || set -- --map-root-user
              unshare "$@" --pid --kill-child --mount-proc true"#,
};

impl Need {
    /// Runs each probe only once.
    fn is_met(&self) -> bool {
        static RESULTS: Mutex<BTreeMap<&str, bool>> = Mutex::new(BTreeMap::new());
        *RESULTS.lock().unwrap().entry(self.probe).or_insert_with(|| {
            let probe = Command::new("sh").args(["-c", self.probe]).output();
            probe.is_ok_and(|output| output.status.success())
        })
    }
}

/// Rejects a `RAFTQ_PYTHON` that does not work, because its user expects the Python tests to run.
pub(crate) fn check_chosen_python() -> Result<(), String> {
    match std::env::var_os("RAFTQ_PYTHON") {
        Some(name) if !name.is_empty() && !PYTHON.is_met() => Err(format!(
            "RAFTQ_PYTHON is {name:?}, which cannot run `import msgpack`: correct the path, \
             install msgpack, or unset the variable"
        )),
        Some(_) | None => Ok(()),
    }
}

/// Returns the Python interpreter. Only a test that needs [`PYTHON`] may call this.
pub(crate) fn python() -> &'static str {
    // The name may be a version manager's wrapper, which is slow and depends on the environment.
    static PATH: LazyLock<String> = LazyLock::new(|| {
        let name = std::env::var("RAFTQ_PYTHON").ok().filter(|name| !name.is_empty());
        let mut python = Command::new(name.as_deref().unwrap_or("python3"));
        let output = python.args(["-c", "import sys; print(sys.executable)"]).output().unwrap();
        String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
    });
    &PATH
}

/// Returns a directory for `PYTHONPATH` with a link to `scripts/raftq.py` and its bytecode.
///
/// Compiling the file is half the cost of starting a program, and the source tree must stay clean.
pub(crate) fn python_path() -> &'static str {
    const DIR: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/python");
    const COMPILE: &str = r#"mkdir -p "$1" && ln -sf "$2" "$1/raftq.py" &&
        "$0" -m compileall -fq --invalidation-mode checked-hash "$1/raftq.py""#;
    static COMPILED: LazyLock<&str> = LazyLock::new(|| {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/raftq.py");
        let output = Command::new("sh").args(["-c", COMPILE, python(), DIR, source]).output();
        assert!(output.as_ref().is_ok_and(|it| it.status.success()), "{output:?}");
        DIR
    });
    &COMPILED
}

/// A test function and what it needs.
#[derive(Clone)]
pub(crate) struct Test {
    /// The function's path, starting with the crate's name.
    pub(crate) path: &'static str,
    pub(crate) needs: &'static [Need],
    pub(crate) run: fn(),
}

impl Test {
    /// Returns a trial that is ignored if a need is not met, or fails if tools are required.
    pub(crate) fn into_trial(self, are_tools_required: bool) -> Trial {
        let (_crate, name) = self.path.split_once("::").unwrap();
        Trial::ignorable_test(name, move || match self.needs.iter().find(|need| !need.is_met()) {
            None => {
                (self.run)();
                Ok(Completion::Completed)
            }
            Some(Need { what, .. }) if are_tools_required => {
                Err(format!("needs {what}, and RAFTQ_REQUIRE_TOOLS forbids skipping").into())
            }
            Some(Need { what, .. }) => Ok(Completion::ignored_with(format!("needs {what}"))),
        })
    }
}

/// Lists the tests of a module by their needs: `tests! { [CURL, JQ] => { first, second, } }`.
///
/// A test function that is not listed causes a dead code warning.
macro_rules! tests {
    ($($needs:tt => { $($test:path,)+ })+) => {
        vec![$($(Test {
            path: concat!(module_path!(), "::", stringify!($test)),
            needs: &$needs,
            run: $test,
        },)+)+]
    };
}
pub(crate) use tests;

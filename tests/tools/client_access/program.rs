//! Runs either client, as a command or as a worker, with settings of its own.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use crate::needs::{python, python_path};
use crate::support::binary::raftq_binary;
use crate::support::harness::{self, Cluster, WAIT_TIMEOUT, until};

const PYTHON_WORKER: &str = "import os, raftq
worker = raftq.Worker(os.environ['RAFTQ_ADDRS'], name='tested')
worker.task('mail')(lambda job: job.payload)
worker.run()";

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Language {
    Rust,
    Python,
}

/// Lists a test for each client from functions that take a [`Program`], like `tests!`.
macro_rules! for_both_clients {
    ([$($need:expr),*] => { $($name:ident,)+ }) => {
        for_both_clients!(@list [$($need),*], [$($need,)* crate::needs::PYTHON], $($name)+)
    };
    (@list $rust_needs:tt, $python_needs:tt, $($name:ident)+) => {{
        use crate::client_access::program::{Language, Program};
        vec![$(
            Test {
                path: concat!(module_path!(), "::", stringify!($name), "::rust"),
                needs: &$rust_needs,
                run: || $name(Program::new(Language::Rust)),
            },
            Test {
                path: concat!(module_path!(), "::", stringify!($name), "::python"),
                needs: &$python_needs,
                run: || $name(Program::new(Language::Python)),
            },
        )+]
    }};
}
pub(crate) use for_both_clients;

pub(crate) struct Program {
    pub language: Language,
    pub addrs: String,
    pub env: Vec<(&'static str, String)>,
    dir: PathBuf,
}

/// The exit code and stderr of a command.
#[derive(Debug)]
pub(crate) struct Ended {
    pub code: Option<i32>,
    pub stderr: String,
}

impl Ended {
    #[track_caller]
    pub(crate) fn expect(&self, code: i32, text: &str) {
        assert!(self.code == Some(code) && self.stderr.contains(text), "{self:?}");
    }
}

impl Program {
    pub(crate) fn new(language: Language) -> Self {
        let dir = harness::scratch("client");
        fs::create_dir(dir.join("raftq")).unwrap();
        Self { language, addrs: String::new(), env: Vec::new(), dir }
    }

    /// Returns the exit code for rejected credentials; `raftq.py` has no code of its own for them.
    pub(crate) fn denied(&self) -> i32 {
        if self.language == Language::Rust { 7 } else { 1 }
    }

    /// Returns the path of a file in the program's settings directory.
    pub(crate) fn setting(&self, name: &str) -> PathBuf {
        self.dir.join("raftq").join(name)
    }

    pub(crate) fn write_setting(&self, name: &str, bytes: impl AsRef<[u8]>) {
        let draft = self.setting("draft");
        fs::write(&draft, bytes).unwrap();
        set_mode(&draft, 0o600);
        fs::rename(draft, self.setting(name)).unwrap();
    }

    fn command(&self) -> Command {
        let mut command = match self.language {
            Language::Rust => Command::new(raftq_binary()),
            Language::Python => Command::new(python()),
        };
        for name in ["RAFTQ_TOKEN", "RAFTQ_TOKEN_FILE", "RAFTQ_CA", "RAFTQ_CERT", "RUST_LOG"] {
            command.env_remove(name);
        }
        command.env("RAFTQ_ADDRS", &self.addrs).env("XDG_CONFIG_HOME", &self.dir);
        if self.language == Language::Python {
            command.env("PYTHONPATH", python_path()).env("PYTHONDONTWRITEBYTECODE", "1");
        }
        command.envs(self.env.iter().cloned()).stdin(Stdio::null());
        command
    }

    /// Submits a payload to the queue `mail`, and gives up after `seconds`.
    pub(crate) fn submit(&self, seconds: u32) -> Ended {
        let mut command = self.command();
        match self.language {
            Language::Rust => command.args(["--timeout", &format!("{seconds}s")]),
            Language::Python => command.args(["-m", "raftq", "--timeout", &seconds.to_string()]),
        };
        let output =
            command.args(["submit", "--queue", "mail", "--payload", "x"]).output().unwrap();
        Ended { code: output.status.code(), stderr: String::from_utf8(output.stderr).unwrap() }
    }

    /// Checks that a submit is rejected well before its timeout.
    pub(crate) fn expect_prompt_rejection(&self, text: &str) {
        let began = Instant::now();
        self.submit(2 * u32::try_from(WAIT_TIMEOUT.as_secs()).unwrap()).expect(self.denied(), text);
        assert!(began.elapsed() < WAIT_TIMEOUT);
    }

    /// Starts a worker for the queue `mail`.
    pub(crate) fn worker(&self) -> Worker {
        let mut command = self.command();
        match self.language {
            Language::Rust => {
                command.args("worker --name tested --queue mail --exec cat".split(' '))
            }
            Language::Python => command.args(["-c", PYTHON_WORKER]),
        };
        let log = self.dir.join("worker.log");
        Worker { child: command.stderr(File::create(&log).unwrap()).spawn().unwrap(), log }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.dir).ok();
    }
}

pub(crate) struct Worker {
    child: Child,
    log: PathBuf,
}

impl Worker {
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    /// Waits for a condition, and fails if the worker exits first.
    pub(crate) fn run_until(&mut self, what: &str, mut is_done: impl FnMut(&Self) -> bool) {
        until(what, || {
            let status = self.child.try_wait().unwrap();
            assert!(status.is_none(), "{what}: the worker exited with {status:?}");
            is_done(self).then_some(())
        });
    }

    /// Submits a job and waits until the worker has completed it.
    pub(crate) fn completes_a_job(&mut self, cluster: &Cluster) {
        let id = cluster.ok(&["submit", "--queue", "mail", "--payload", "x"]);
        self.run_until("the job completes", |_| {
            cluster.json(&["get", id.trim()])["status"] == "completed"
        });
    }

    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        until("the worker exits", || self.child.try_wait().unwrap()).code()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
        if std::thread::panicking() {
            eprintln!("the worker's log:\n{}", fs::read_to_string(&self.log).unwrap_or_default());
        }
    }
}

pub(crate) fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

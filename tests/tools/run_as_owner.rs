//! `--run-as-owner`, with real accounts that exist only in a mount namespace.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::needs::{MOUNT_NAMESPACE, Test, tests};
use crate::support::binary::raftq_binary;
use crate::support::certificates::assert_contains;
use crate::support::harness::{Cluster, path_with_raftq, until};
use crate::support::probe::add_token;
use crate::support::service::{Folder, Logged, NODE, assert_exit};
use crate::terminal::SCRIPT;

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [MOUNT_NAMESPACE] => {
            node_runs_commands_as_their_owners,
            worker_runs_commands_as_their_owners,
            command_runs_only_in_a_permitted_account,
            job_paths_are_opened_with_the_permissions_of_the_owner,
            unsafe_run_as_owner_configuration_is_rejected,
            sweep_avoids_a_host_that_lacks_the_membership,
            job_waits_through_a_lookup_error,
            home_that_root_cannot_reach_is_used,
            status_notes_workers_with_a_shared_account,
        }
        [MOUNT_NAMESPACE, SCRIPT] => {
            run_on_a_terminal_says_that_it_waits_for_an_account,
        }
    }
}

/// Each account's name, uid and primary group. Bob's is `raftq-users`.
const ACCOUNTS: [(&str, u32, u32); 7] = [
    ("raftq-jobs", 900, 900),
    ("service", 999, 999),
    ("alice", 1000, 1000),
    ("bob", 61_001, 62_000),
    ("outsider", 61_002, 61_002),
    // A lookup by Alice's uid finds neither this entry nor its groups.
    ("alias", 1000, 61_003),
    // A lookup of Alice's uid as a name finds this entry.
    ("1000", 61_004, 61_004),
];
const GROUPS: &str = "root:x:0:\nraftq-users:x:62000:alice,service,root\ngpu:x:62001:alice\n";
const PACKAGED: &str = include_str!("../../scripts/package/debian/owners.toml");

/// Takes away root's access to other people's files, as NFS does with `root_squash`.
const SQUASHED: &str = "setpriv --bounding-set -dac_override,-dac_read_search";
const SETTINGS: &str = "run-as = 'raftq-jobs'\nrun-as-owner = 'raftq-users'\n";

pub(crate) fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

/// A user database, private home directories, the config file `f.toml` and a public binary.
pub(crate) struct Host(Folder);

impl Host {
    fn new(config: &str) -> Self {
        let host = Self(Folder::with(config));
        set_mode(&host.path(""), 0o755);
        let mut passwd = "root:x:0:0::/:/bin/sh\n".to_owned();
        for (name, uid, gid) in ACCOUNTS {
            let home = host.path(name);
            fs::create_dir(&home).unwrap();
            set_mode(&home, 0o700);
            chown(&home, Some(uid), Some(gid)).unwrap();
            passwd += &format!("{name}:x:{uid}:{gid}::{}:/bin/sh\n", home.display());
        }
        for (name, text) in [
            ("passwd", passwd.as_str()),
            ("group", GROUPS),
            ("nss", "passwd: files\ngroup: files\n"),
        ] {
            fs::write(host.path(name), text).unwrap();
            set_mode(&host.path(name), 0o644);
        }
        assert_exit(0, Command::new("install").arg(raftq_binary()).arg(host.path("raftq")));
        host
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.0.join(name)
    }

    /// Returns a command that runs raftq with this host's accounts.
    fn raftq(&self, line: &str) -> Command {
        self.command(&format!("./raftq {line}"))
    }

    fn command(&self, line: &str) -> Command {
        let script = r#"mount --bind passwd /etc/passwd; mount --bind group /etc/group
                        [ ! -f /etc/nsswitch.conf ] || mount --bind nss /etc/nsswitch.conf
                        [ ! -d /run/nscd ] || mount -t tmpfs none /run/nscd; exec "$@""#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", script, "sh"]).args(line.split(' '));
        command.current_dir(self.path("")).env("XDG_CONFIG_HOME", self.path(""));
        command
    }

    /// Starts a worker with the package's settings. `wrapper` precedes its command line.
    fn start_worker(&self, cluster: &Cluster, wrapper: &str, name: &str) -> Logged {
        fs::copy(cluster.tls().join("ca.crt"), self.path("ca.crt")).unwrap();
        set_mode(&self.path("ca.crt"), 0o644);
        let token = add_token(cluster, name, &["--role", "worker", "--commands"]);
        let mut worker = self.command(&format!(
            "{wrapper} ./raftq worker --config f.toml --data data --resource mem=1GiB --name {name}"
        ));
        worker.args(["--addrs", &cluster.addrs()]);
        worker.env("RAFTQ_TOKEN", token).env("RAFTQ_CA", self.path("ca.crt"));
        let mut process = Logged::start(&mut worker, &self.path(""));
        process.wait_for("SIGTERM stops it gracefully");
        process
    }
}

/// A cluster with owners, whose commands run on one [`Host`].
pub(crate) struct Lab {
    process: Logged,
    pub(crate) host: Host,
    pub(crate) cluster: Cluster,
}

impl Lab {
    fn with_node() -> Self {
        let mut cluster = Cluster::start("owner node", 1, &["--slots", "0"]);
        cluster.ok(&["auth", "owners", "on"]);
        cluster.kill(1);
        set_mode(cluster.dir(), 0o755);
        let host = Host::new(SETTINGS);
        let mut node = host.raftq("node --config f.toml --segment 1MiB --listen");
        node.args([cluster.addr(1), "--data"]).arg(cluster.data(1));
        let mut process = Logged::start(&mut node, &host.path(""));
        process.wait_for("node 1 listens on");
        Self { process, host, cluster }
    }

    /// The worker uses TLS, and the package's settings.
    pub(crate) fn with_worker() -> Self {
        Self::with_wrapped_worker("env")
    }

    pub(crate) fn with_wrapped_worker(wrapper: &str) -> Self {
        let cluster = Cluster::start_encrypted("owner worker", 1, &["--slots", "0"]);
        cluster.ok(&["auth", "owners", "on"]);
        let host = Host::new(PACKAGED);
        Self { process: host.start_worker(&cluster, wrapper, "w"), host, cluster }
    }

    pub(crate) fn token(&self, name: &str) -> String {
        add_token(&self.cluster, name, &["--commands"])
    }

    /// Submits a job for an owner, and returns its id.
    pub(crate) fn submit(&self, owner: &str, args: &[&str]) -> String {
        self.cluster.ok(&[&["submit", "--owner", owner], args].concat()).trim().into()
    }

    /// Waits until `why` says that a job waits for its owner's account.
    fn wait_for_account_reason(&self, job: &str, text: &str) {
        until(text, || self.cluster.ok(&["why", job]).contains(text).then_some(()));
    }

    /// Runs a job to its end. Returns its output if `code` is 0, and otherwise its error.
    pub(crate) fn run(&self, code: i32, token: &str, args: &[&str]) -> String {
        let mut submit = Command::new(raftq_binary());
        submit.args(["--addrs", &self.cluster.addrs(), "--timeout", "60s", "submit", "--wait"]);
        submit.args(args).env("RAFTQ_TOKEN", token).env("XDG_CONFIG_HOME", self.host.path(""));
        assert_exit(code, &mut submit)
    }

    fn check_accounts(&self) {
        let (alice, bob) = (self.token("alice"), self.token("bob"));
        let admin = add_token(&self.cluster, "alice", &["--role", "admin"]);
        let script = r#"raftq progress 1; echo "$(id -ru) $(id -G) $USER $HOME $(pwd)""#;
        let check = |token: &str, options: &[&str], name: &str, ids: &str| {
            let printed = self.run(0, token, &[options, &["--", "sh", "-ec", script]].concat());
            let home = self.host.path(name).display().to_string();
            assert_eq!(printed, format!("{ids} {name} {home} {home}\n"));
        };
        check(&alice, &[], "alice", "1000 1000 62000 62001");
        check(&bob, &[], "bob", "61001 62000");
        check(&admin, &[], "raftq-jobs", "900 900");
        check(&admin, &["--owner", "bob"], "bob", "61001 62000");

        // A nested submit needs the owner's own token.
        let nested = r#"raftq list 2>/dev/null || echo $?; umask 077; mkdir -p .config/raftq
                        echo "$0" >.config/raftq/token; raftq submit --wait -- id -u"#;
        assert_eq!(self.run(0, &bob, &["--", "sh", "-ec", nested, &bob]), "7\n61001\n");

        self.cluster.ok(&["auth", "owners", "off"]);
        check(&alice, &[], "raftq-jobs", "900 900");
    }
}

fn node_runs_commands_as_their_owners() {
    let lab = Lab::with_node();
    lab.cluster.wait_workers();
    assert!(!lab.cluster.ok(&["cluster", "status", "--json"]).contains("commands_are_admins"));
    lab.check_accounts();
}

fn worker_runs_commands_as_their_owners() {
    let lab = Lab::with_worker();
    let ca = lab.run(0, &lab.token("bob"), &["--", "printenv", "RAFTQ_CA"]);
    assert_eq!(Path::new(ca.trim()), lab.host.path("ca.crt"));
    lab.check_accounts();
}

fn command_runs_only_in_a_permitted_account() {
    let lab = Lab::with_worker();
    for (name, why) in [("root", "uid 0 is below 1000"), ("service", "uid 999 is below 1000")] {
        let error = lab.run(8, &lab.token(name), &["--", "true"]);
        for part in [&format!("as its owner {name:?}"), why, "(worker w on "] {
            assert_contains(&error, part);
        }
    }
    let waits = |name: &str, why: &str| {
        let job = lab.submit(name, &["--", "true"]);
        lab.wait_for_account_reason(&job, "is missing on w.");
        let log = lab.process.text();
        let line = log.lines().find(|it| it.contains(&format!("as their owner {name:?}")));
        assert!(line.is_some_and(|it| it.contains(why) && it.contains("(worker w on ")), "{log}");
    };
    for name in ["outsider", "alias", "1000"] {
        waits(name, "not in the group raftq-users");
    }
    for name in ["0", "61001", "Alice", "alice's laptop"] {
        waits(name, "no account of that name");
    }
    lab.run(0, &lab.token("alice"), &["--", "true"]);
    fs::write(lab.host.path("group"), GROUPS.replace("alice,", "")).unwrap();
    waits("alice", "not in the group raftq-users");
    fs::write(lab.host.path("group"), "").unwrap();
    waits("bob", "no group \"raftq-users\"");
}

fn sweep_avoids_a_host_that_lacks_the_membership() {
    let lab = Lab::with_worker();
    fs::write(lab.host.path("group"), GROUPS.replace("alice,", "")).unwrap();
    let array =
        lab.submit("alice", &["--array", "1-12", "--at-most-once", "--", "true", "{index}"]);
    lab.wait_for_account_reason(&array, "is missing on w.");
    lab.run(0, &lab.token("bob"), &["--", "true"]);
    let other = Host::new(PACKAGED);
    let _worker = other.start_worker(&lab.cluster, "env", "good");
    lab.cluster.ok(&["--timeout", "60s", "wait", &array]);
}

fn job_waits_through_a_lookup_error() {
    let lab = Lab::with_wrapped_worker(SQUASHED);
    lab.run(0, &lab.token("bob"), &["--", "true"]);
    set_mode(&lab.host.path("passwd"), 0);
    let job = lab.submit("alice", &["--", "true"]);
    lab.wait_for_account_reason(&job, "lookup of the account of its owner 'alice' fails on w.");
    set_mode(&lab.host.path("passwd"), 0o644);
    assert_eq!(lab.cluster.json(&["--timeout", "60s", "wait", &job])["attempt"], 1);
}

fn run_on_a_terminal_says_that_it_waits_for_an_account() {
    let lab = Lab::with_node();
    fs::write(lab.host.path("group"), GROUPS.replace("alice,", "")).unwrap();
    let line = format!("raftq --addrs {} run --owner alice -- true", lab.cluster.addrs());
    let start = |script: String, log_folder: &str| {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("exec {script} </dev/null >&2")]);
        command.env("PATH", path_with_raftq()).current_dir("/");
        Logged::start(&mut command, &lab.host.path(log_folder))
    };
    let mut piped = start(line.clone(), "bob");
    let mut terminal = start(format!("script -qec '{line}' /dev/null"), "alice");
    terminal.wait_for("is waiting for an account. The account of its owner 'alice'");
    fs::write(lab.host.path("group"), GROUPS).unwrap();
    for (process, notices) in [(&mut terminal, 1), (&mut piped, 0)] {
        assert!(process.wait_exit().success(), "{}", process.text());
        assert_eq!(process.text().matches("waiting for an account").count(), notices);
    }
}

fn home_that_root_cannot_reach_is_used() {
    let lab = Lab::with_wrapped_worker(SQUASHED);
    let (outer, passwd) = (lab.host.path("alice"), lab.host.path("passwd"));
    let home = outer.join("home").display().to_string();
    fs::create_dir(&home).unwrap();
    set_mode(Path::new(&home), 0o755);
    let entries = format!("alice:x:1000:1000::{home}:/bin/sh\nbob:x:61001:62000::{home}:/bin/sh\n");
    fs::write(&passwd, entries + &fs::read_to_string(&passwd).unwrap()).unwrap();
    let run = |name| lab.run(0, &lab.token(name), &["--", "sh", "-c", "echo $HOME $(pwd)"]);
    assert_eq!(run("alice"), format!("{home} {home}\n"));
    assert_eq!(run("bob"), "/ /\n", "he cannot reach it either");
}

fn status_notes_workers_with_a_shared_account() {
    let lab = Lab::with_worker();
    lab.run(0, &lab.token("bob"), &["--", "true"]);
    assert_contains(&lab.process.text(), "Commands run as owner in raftq-users, else raftq-jobs");
    let worker = lab.cluster.json(&["workers"]);
    assert!(
        worker["run_as"] == "raftq-jobs" && worker["run_as_owner"] == "raftq-users",
        "{worker}"
    );
    assert_contains(&lab.cluster.ok(&["workers"]), "owner in raftq-users, else raftq-jobs");
    assert_eq!(lab.cluster.status().unwrap().get("notes"), None);

    let other = Host::new("commands = true\nrun-as = 'raftq-jobs'\n");
    let mut shared = other.raftq("worker --config f.toml --name shared --addrs");
    let token = add_token(&lab.cluster, "shared", &["--role", "worker", "--commands"]);
    shared.arg(lab.cluster.addrs()).env("RAFTQ_TOKEN", token);
    let mut shared =
        Logged::start(shared.env("RAFTQ_CA", lab.host.path("ca.crt")), &other.path(""));
    shared.wait_for("Commands run as raftq-jobs");
    let status = until("a note", || lab.cluster.status().filter(|it| it.get("notes").is_some()));
    assert!(status["notes"][0]["worker"] == "shared" && status["notes"][1].is_null(), "{status}");
    assert!(!status["findings"].to_string().contains("shared"), "{status}");
    let note = "note: Worker shared runs everybody's commands in the shared account raftq-jobs";
    assert_contains(&lab.cluster.ok(&["cluster", "status"]), note);
    lab.cluster.ok(&["auth", "owners", "off"]);
    assert!(!lab.cluster.ok(&["cluster", "status"]).contains("note:"));
}

fn job_paths_are_opened_with_the_permissions_of_the_owner() {
    let lab = Lab::with_worker();
    let (host, alice) = (&lab.host, lab.token("alice"));
    lab.run(0, &alice, &["--stdout", "out", "--stderr", "err", "--", "touch", "made"]);
    for name in ["alice/out", "alice/err", "alice/made"] {
        let file = fs::metadata(host.path(name)).unwrap();
        assert_eq!((file.uid(), file.gid()), (1000, 1000), "{name}");
    }
    let (private, content) = (host.path("bob/private"), "#!/private-interpreter\n");
    fs::write(&private, content).unwrap();
    symlink(&private, host.path("alice/link")).unwrap();
    for line in [
        "--stdout link -- true",
        "--stderr link -- true",
        "--stdout ../bob/new -- true",
        "--stdout ../data/new -- true",
        "--env HOME=../bob --env USER=bob --stdout link -- true",
        "--env PATH=../bob -- private",
        "-- ./link",
    ] {
        let error = lab.run(8, &alice, &line.split(' ').collect::<Vec<_>>());
        assert_contains(&error, "Permission denied");
        // Such advice would show that root has examined the file.
        assert!(!error.contains("chmod") && !error.contains("private-interpreter"), "{error}");
    }
    let error = lab.run(8, &alice, &["--chdir", host.path("bob").to_str().unwrap(), "--", "true"]);
    assert_contains(&error, "Permission denied");
    assert_eq!(fs::read_to_string(&private).unwrap(), content);
    assert!(!host.path("bob/new").exists() && !host.path("data/new").exists());
}

fn unsafe_run_as_owner_configuration_is_rejected() {
    for (program, config) in
        [("node", NODE), ("worker", "commands = true\naddrs = '127.0.0.1:1'\n")]
    {
        let host = Host::new(&format!("{config}run-as-owner = 'raftq-users'"));
        symlink(host.path("alice"), host.path("link")).unwrap();
        assert_exit(0, &mut host.raftq("config check f.toml -- --run-as raftq-jobs"));
        for (flags, why) in [
            ("--slots 1", "name one with --run-as"),
            ("--run-as root", "an account other than root"),
            ("--run-as raftq-jobs --run-as-owner 62000", "no group \"62000\""),
            ("--run-as raftq-jobs --data raftq-jobs/data", "other than root can write"),
            ("--run-as raftq-jobs --output-dir alice", "other than root can write"),
            ("--run-as raftq-jobs --data link/data", "other than root can write"),
        ] {
            for start in ["config check f.toml --".into(), format!("{program} --config f.toml")] {
                assert_contains(&assert_exit(2, &mut host.raftq(&format!("{start} {flags}"))), why);
            }
        }
    }
}

//! What a node's launcher and config file pass on to commands, and what other users see in `ps`.

use std::fs;
use std::process::Command;

use rustix::process::Signal;

use crate::needs::{NET_NAMESPACE, Need, ROOT, SETPRIV, Test, tests};
use crate::support::binary::raftq_binary;
use crate::support::certificates::assert_contains;
use crate::support::harness::until;
use crate::support::ports::free_addr;
use crate::support::service::{Folder, Logged, NODE, assert_exit};

const ENV_SIGNALS: Need = Need { what: "GNU env 8.31", probe: "env --block-signal true" };

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [] => {
            command_env_is_hidden_from_process_arguments,
            command_env_must_fit_the_kernel_limit,
            backup_command_is_hidden_from_process_arguments,
            command_run_as_the_same_user_inherits_descriptors,
        }
        [ENV_SIGNALS] => {
            ignored_and_blocked_signals_are_reset,
        }
        [ROOT] => {
            command_run_as_another_user_inherits_no_descriptor,
        }
        [ROOT, SETPRIV] => {
            run_as_needs_four_capabilities,
            command_run_as_another_user_inherits_no_capability,
            permission_error_when_killing_a_command_is_logged,
        }
        [NET_NAMESPACE] => {
            run_as_rejects_a_user_unmapped_in_the_user_namespace,
        }
    }
}

const RUN_AS: &str = "run-as = 'nobody'\n";

/// Returns a command that runs raftq behind `launcher`, which is shell text.
fn launched(folder: &Folder, launcher: &str, line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", &format!(r#"exec {launcher} "$0" {line}"#), raftq_binary()]);
    command.current_dir(&folder.0).env("XDG_CONFIG_HOME", &folder.0);
    command
}

struct Node {
    process: Logged,
    addr: String,
    folder: Folder,
}

impl Node {
    fn start(launcher: &str, settings: &str) -> Self {
        let addr = free_addr();
        let folder = Folder::with(NODE.replace("127.0.0.1:1", &addr) + settings);
        let mut node = launched(&folder, launcher, "node --config f.toml --segment 1MiB");
        let mut process = Logged::start(&mut node, &folder.0);
        process.wait_for("node 1 listens on");
        Self { process, addr, folder }
    }

    fn submit(&self, line: &str) -> Command {
        self.folder.raftq(&format!("--addrs {} --timeout 60s submit {line}", self.addr))
    }

    fn run(&self, script: &str) -> String {
        assert_exit(0, self.submit("--wait --retries 3 -- sh -c").arg(script))
    }

    fn passes_descriptor(settings: &str) -> bool {
        Self::start("7<f.toml", settings).run("ls -l /proc/self/fd/").contains("f.toml")
    }
}

fn command_env_is_hidden_from_process_arguments() {
    // The frame is larger than a pipe's buffer.
    let long = "x".repeat(100_000);
    let variables = format!("['A=first', 'A=hunter2 é=', 'B=first', 'B', 'LONG={long}']");
    let node =
        Node::start("env B=copied", &format!("inherit-env = true\ncommand-env = {variables}"));
    let guard = node.run("cat /proc/$PPID/cmdline /proc/$PPID/environ");
    assert!(guard.contains("\0guard\0") && !guard.contains("hunter2"));
    // The retry runs under a second guard.
    let script = r#"[ "$RAFTQ_ATTEMPT" != 1 ] || { kill -9 $PPID; exit 1; }
                    echo "$A,$B,${#LONG},$RAFTQ_GUARD_PIPED""#;
    assert_eq!(node.run(script), "hunter2 é=,copied,100000,\n");
}

fn command_env_must_fit_the_kernel_limit() {
    let value = "x".repeat(32 * rustix::param::page_size() - "A=\0".len());
    let node = Node::start("", &format!("command-env = 'A={value}'"));
    assert_eq!(node.run("echo ${#A}"), format!("{}\n", value.len()));
    let folder = Folder::with(format!("{NODE}command-env = 'A={value}x'"));
    assert_contains(&assert_exit(2, &mut folder.raftq("config check f.toml")), "A is too long");
}

fn backup_command_is_hidden_from_process_arguments() {
    let script =
        r#"KEY=hunter2; { cat /proc/$$/cmdline; env; } >part; test -s "$1" && mv part seen"#;
    let settings = format!("backup-dir = 'b'\nbackup-every = '1s'\nbackup-then = '{script}'");
    let node = Node::start("", &settings);
    let seen = until("the backup", || fs::read_to_string(node.folder.0.join("seen")).ok());
    assert!(seen.contains("backup-then") && !seen.contains("hunter2"));
}

fn command_run_as_the_same_user_inherits_descriptors() {
    assert!(Node::passes_descriptor(""));
    assert!(Node::passes_descriptor("inherit-env = true"));
}

fn command_run_as_another_user_inherits_no_descriptor() {
    assert!(!Node::passes_descriptor(&format!("{RUN_AS}inherit-env = true")));
}

fn ignored_and_blocked_signals_are_reset() {
    const LAUNCHER: &str = "env --ignore-signal --block-signal";
    const SHOW: &str = "grep -e SigBlk -e SigIgn /proc/self/status";
    const NONE: &str = "SigBlk:\t0000000000000000\nSigIgn:\t0000000000000000\n";
    let (mut node, folder) = (Node::start(LAUNCHER, ""), Folder::with(""));
    assert_eq!(assert_exit(0, &mut node.submit(&format!("--wait -- {SHOW}"))), NONE);
    let line = format!("--addrs {} worker --queue q --exec {SHOW}", node.addr);
    let mut worker = Logged::start(&mut launched(&folder, LAUNCHER, &line), &folder.0);
    assert_eq!(assert_exit(0, &mut node.submit("--wait --queue q --payload x")), NONE);
    for process in [&mut worker, &mut node.process] {
        process.signal(Signal::TERM);
        assert!(process.wait_exit().success());
    }
}

fn run_as_needs_four_capabilities() {
    let folder = Folder::with(format!("{NODE}{RUN_AS}"));
    for name in ["chown", "kill", "setgid", "setuid"] {
        let launcher = format!("setpriv --inh-caps=-all --bounding-set=-{name}");
        for line in ["config check f.toml", "node --config f.toml"] {
            let error = assert_exit(2, &mut launched(&folder, &launcher, line));
            assert_contains(&error, &format!("without CAP_{}.", name.to_uppercase()));
        }
        assert_exit(0, &mut launched(&folder, &launcher, "config check f.toml -- --slots 0"));
    }
    let node = Node::start("setpriv --bounding-set=-all,+chown,+kill,+setgid,+setuid", RUN_AS);
    assert_eq!(node.run("id -un >/dev/stdout"), "nobody\n");
    let error = assert_exit(8, &mut node.submit("--wait --job-timeout 100ms -- sleep 600"));
    assert_contains(&error, "timed out");
    assert!(!node.process.text().contains("cannot signal"));
}

fn command_run_as_another_user_inherits_no_capability() {
    let launcher = "setpriv --securebits=+no_setuid_fixup --inh-caps=+chown --ambient-caps=+chown";
    let script = "grep -E '^Cap(Inh|Prm|Eff|Amb)' /proc/self/status | cut -f2 | uniq";
    assert_eq!(Node::start(launcher, RUN_AS).run(script), "0000000000000000\n");
}

fn permission_error_when_killing_a_command_is_logged() {
    let mut node = Node::start("setpriv --inh-caps=-all --bounding-set=-kill", "");
    // The command changes its user, as `sudo` does. It outlives the node, and ends when the folder
    // is removed. It prints nothing, or its guard would create the folder again.
    let script = "touch started; for _ in $(seq 1200); do [ -e started ] || break; sleep 0.1; done";
    let line = "--chdir . -- setpriv --reuid=65534 sh -c";
    std::os::unix::fs::chown(&node.folder.0, Some(65_534), None).unwrap();
    let id = assert_exit(0, node.submit(line).arg(script));
    until("the command", || node.folder.0.join("started").exists().then_some(()));
    assert_exit(0, &mut node.folder.raftq(&format!("--addrs {} cancel {}", node.addr, id.trim())));
    node.process.wait_for("cannot signal a command's process");
}

fn run_as_rejects_a_user_unmapped_in_the_user_namespace() {
    let folder = Folder::with(format!("{NODE}{RUN_AS}"));
    let error =
        assert_exit(2, &mut launched(&folder, "unshare --map-root-user", "config check f.toml"));
    assert_contains(&error, "--run-as nobody: cannot switch to this user");
}

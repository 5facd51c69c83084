//! Nodes and workers whose directories are on a mount that does not respond.

use std::fs;
use std::io::Read;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};
use std::thread;

use rustix::process::Signal;

use crate::needs::{FUSE, Test, tests};
use crate::support::binary::raftq_binary;
use crate::support::harness::until;
use crate::support::ports::free_addr;
use crate::support::service::{Folder, Logged, Running, assert_exit};

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [FUSE] => {
            hung_mount_is_reported_and_blocks_only_the_features_that_use_it,
        }
    }
}

/// A FUSE mount whose server never reads a request.
const MOUNT: &str = "mkdir hung; exec 9<>/dev/fuse
    mount -ict fuse -o fd=9,rootmode=40000,user_id=0,group_id=0 hung \"$PWD/hung\"; echo; exec cat";

/// A directory in which `hung` hangs, for the processes of one mount namespace.
struct Host {
    /// Holds the namespace and the mount, until its pipe closes.
    holder: Running,
    folder: Folder,
    addr: String,
}

impl Host {
    fn new() -> Self {
        let folder = Folder::with("");
        let mut mount = Command::new("unshare");
        mount.args(["--mount", "sh", "-ec", MOUNT]).current_dir(&folder.0);
        let mut holder = Running::start(mount.stdin(Stdio::piped()).stdout(Stdio::piped()));
        holder.0.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        Self { holder, folder, addr: free_addr() }
    }

    fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("nsenter");
        shell.args(["--mount", "--wd", "--target", &self.holder.0.id().to_string()]);
        shell.args(["sh", "-ec", script]).arg(raftq_binary());
        shell.env("XDG_CONFIG_HOME", &self.folder.0).env("RAFTQ_ADDRS", &self.addr);
        shell
    }

    fn raftq(&self, line: &str) -> Command {
        self.shell(&format!("exec \"$0\" {line}"))
    }

    fn node(&self, flags: &str) -> String {
        format!("node --id 1 --listen {0} --peers 1={0} --segment 1MiB {flags}", self.addr)
    }

    fn start(&self, line: &str) -> Logged {
        Logged::start(&mut self.raftq(line), &self.folder.0)
    }
}

/// Each case waits for a timeout, so they run concurrently.
fn hung_mount_is_reported_and_blocks_only_the_features_that_use_it() {
    thread::scope(|scope| {
        for flag in ["--backup-dir", "--command-dir", "--output-dir"] {
            scope.spawn(move || node_serves_and_stops(flag));
        }
        for (is_node, flags, name) in [
            (true, "--data hung/x", "--data"),
            (true, "--data data --tls hung/x", "--tls"),
            (true, "--config hung/x", "--config"),
            (false, "--commands --data hung/x", "--data"),
            (false, "--commands --command-dir hung/x", "--command-dir"),
            (false, "--queue q --exec hung/x", "--exec"),
        ] {
            scope.spawn(move || waits_until_stopped(is_node, flags, name));
        }
        scope.spawn(output_files_are_written_once_a_hung_directory_recovers);
        scope.spawn(node_can_stop_while_reading_its_certificates_hangs);
    });
}

fn node_serves_and_stops(flag: &str) {
    let host = Host::new();
    let mut node = host.start(&host.node(&format!("--data data {flag} hung/x")));
    node.wait_for("listens on");
    // Output goes to a file once it is 0.1 s old.
    assert_exit(
        0,
        &mut host.raftq("submit --wait --timeout 60s --chdir / -- sh -c 'echo; sleep 0.5'"),
    );
    node.wait_for("hung/x");
    node.signal(Signal::TERM);
    assert_eq!(node.wait_exit().code(), Some(0), "{}", node.text());
}

fn waits_until_stopped(is_node: bool, flags: &str, name: &str) {
    let host = Host::new();
    let line = if is_node { host.node(flags) } else { format!("worker {flags}") };
    let mut process = host.start(&line);
    process.wait_for(&format!("waiting for {name} hung/x"));
    process.signal(Signal::TERM);
    assert_eq!(process.wait_exit().signal(), Some(Signal::TERM.as_raw()), "{line}");
}

fn output_files_are_written_once_a_hung_directory_recovers() {
    let host = Host::new();
    let mut node = host.start(&host.node("--data data --output-dir hung"));
    node.wait_for("listens on");
    // This uncovers the directory below, and fails the calls that wait.
    assert_exit(0, &mut host.shell("umount -icfl \"$PWD/hung\""));
    let files = || {
        host.raftq("submit --wait --timeout 60s -- seq 10000").output().unwrap();
        fs::read_dir(host.folder.0.join("hung/output-node-1")).ok()?.next()
    };
    until("a file of full output", files).unwrap();
}

fn node_can_stop_while_reading_its_certificates_hangs() {
    let host = Host::new();
    assert_exit(0, &mut host.raftq(&format!("cert init --peers 1={} tls", host.addr)));
    let mut node = host.start(&host.node("--data data --tls tls --slots 0"));
    node.wait_for("listens on");
    assert_exit(0, &mut host.shell("ln -sfT ../hung/x tls/node.crt"));
    node.signal(Signal::HUP);
    node.wait_for("tls does not respond");
    node.signal(Signal::TERM);
    assert_eq!(node.wait_exit().code(), Some(0), "{}", node.text());
}

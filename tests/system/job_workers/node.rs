//! The built-in worker of a real node, with a command that kills its guard.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::support::binary::raftq_binary;
use crate::support::harness::{Cluster, until, write_executable};

/// Waits until the file contains a PID.
fn pid_in(path: &Path) -> String {
    until(&format!("{} holds a process number", path.display()), || {
        let text = fs::read_to_string(path).ok()?;
        text.strip_suffix('\n').map(ToString::to_string)
    })
}

/// Zombies count as existing.
fn exists(pid: &str) -> bool {
    Path::new("/proc").join(pid).exists()
}

#[test]
fn command_that_kills_its_guard_fails_after_three_attempts_without_leftovers() {
    let cluster = Cluster::start("patricide", 1, &["--slots", "2"]);
    let dir = cluster.dir().display();
    // The command also leaves a process that cannot be traced by session, environment or parent.
    let script = format!(
        "cd '{dir}'; a=$RAFTQ_ATTEMPT; \
         env -i setsid sh -c \"sh -c 'echo \\$\\$ > left$a; exec sleep 600' & exit\"; \
         while [ ! -s left$a ]; do sleep 0.01; done; \
         echo $a >> attempts; kill -9 $PPID; sleep 600"
    );
    let output = cluster.raftq(&["submit", "--wait", "--", "sh", "-c", &script]);
    let told = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(8), "{told}");
    assert!(told.contains("3 of 3 attempts used"), "{told}");
    assert_eq!(fs::read_to_string(cluster.dir().join("attempts")).unwrap(), "1\n2\n3\n");
    for attempt in 1..=3 {
        let pid = pid_in(&cluster.dir().join(format!("left{attempt}")));
        until(&format!("process {pid} is gone"), || (!exists(&pid)).then_some(()));
    }
    // The node still runs jobs.
    assert_eq!(cluster.ok(&["submit", "--wait", "--", "echo", "on it goes"]), "on it goes\n");
    let death = "the guard process has exited";
    let log = until("three deaths are logged", || {
        Some(cluster.log(1)).filter(|log| log.matches(death).count() >= 3)
    });
    let deaths: Vec<&str> = log.lines().filter(|line| line.contains(death)).collect();
    assert_eq!(deaths.len(), 3, "{deaths:?}");
    assert!(deaths.iter().all(|line| line.contains("signal: 9") && line.contains("starts in")));
}

/// An upgrade replaces the executable while the old node may still be running.
#[test]
fn guard_uses_the_running_binary_after_the_file_is_replaced() {
    let mut cluster = Cluster::start("replaced", 1, &["--slots", "2"]);
    cluster.stop(1);
    let program = cluster.dir().join("raftq");
    // Not `fs::copy`: see `write_executable` about `ETXTBSY`.
    let copied = Command::new("cp").arg(raftq_binary()).arg(&program).status();
    assert!(copied.unwrap().success());
    let mut command = Command::new(&program);
    command.args(cluster.node_command(1).get_args()).stdin(Stdio::null());
    let mut node = command.stderr(Stdio::null()).spawn().unwrap();
    assert_eq!(cluster.ok(&["submit", "--wait", "--", "echo", "before"]), "before\n");
    let other = cluster.dir().join("raftq.new");
    write_executable(&other, "#!/bin/sh\nexit 1\n");
    fs::rename(&other, &program).unwrap();
    let script = "cat /proc/$PPID/comm; test $RAFTQ_ATTEMPT -ge 2 || kill -9 $PPID";
    let told = cluster.ok(&["submit", "--wait", "--", "sh", "-c", script]);
    node.kill().unwrap();
    node.wait().unwrap();
    assert_eq!(told, "raftq\n", "and it is called as one looks for it");
}

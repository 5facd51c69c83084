//! A node prefaults memory while its queue grows quickly. This needs Linux 5.14 and free memory.

use std::fs;

use crate::exclusive;
use crate::support::harness::{Cluster, until};

/// More faults than the thread's stack and its own allocations cause.
const FAULTS_MIN: u64 = 500;

#[test]
fn bulk_submits_make_the_prefault_thread_take_page_faults() {
    let _part = exclusive::part();
    let cluster = Cluster::start("prefault", 1, &["--slots", "0"]);
    cluster.ok(&["submit", "--queue", "mail", "--payload", "x"]);
    assert!(faults(cluster.pid(1)) < FAULTS_MIN, "a small queue needs no prefaulting");
    let line = serde_json::json!({"queue": "mail", "payload": "x".repeat(3000)}).to_string() + "\n";
    until("the thread has prefaulted memory", || {
        let output = cluster.raftq_in(&["submit", "--batch", "-"], line.repeat(500).as_bytes());
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        (faults(cluster.pid(1)) >= FAULTS_MIN).then_some(())
    });
}

/// Returns the prefault thread's minor faults, which are field 10 of `stat` (proc(5)).
fn faults(pid: u32) -> u64 {
    until("the node has a prefault thread", || {
        fs::read_dir(format!("/proc/{pid}/task")).unwrap().find_map(|thread| {
            let stat = fs::read_to_string(thread.ok()?.path().join("stat")).ok()?;
            stat.split_once("(prefault) ")?.1.split(' ').nth(7)?.parse().ok()
        })
    })
}

//! A node prefaults memory while its queue grows quickly.

use std::fs;

use crate::exclusive;
use crate::support::harness::{Cluster, until};

const MIB: usize = 1 << 20;

/// Several times what one request prefaults, so the thread has to follow the allocator.
const BATCHES_MIN: usize = 16;
const BATCHES_MAX: usize = 64;

#[test]
fn bulk_submits_are_mostly_prefaulted() {
    let _part = exclusive::part();
    let cluster = Cluster::start("prefault", 1, &["--slots", "0"]);
    cluster.ok(&["submit", "--queue", "mail", "--payload", "x"]);
    assert!(faulted_bytes(cluster.pid(1)) < MIB, "a small queue needs no prefaulting");
    let line = serde_json::json!({"queue": "mail", "payload": "x".repeat(3000)}).to_string() + "\n";
    for batches in 1..=BATCHES_MAX {
        let output = cluster.raftq_in(&["submit", "--batch", "-"], line.repeat(500).as_bytes());
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        // A batch has 1.5 MB. The thread's own allocations touch at most half as much.
        if batches >= BATCHES_MIN && faulted_bytes(cluster.pid(1)) >= batches * MIB {
            return;
        }
    }
    panic!("too little was prefaulted; this test needs Linux 5.14 and 1 GiB of free memory");
}

/// Returns the size of the prefault thread's minor faults, which are field 10 of `stat` (proc(5)).
fn faulted_bytes(pid: u32) -> usize {
    let faults: usize = until("the node has a prefault thread", || {
        fs::read_dir(format!("/proc/{pid}/task")).unwrap().find_map(|thread| {
            let stat = fs::read_to_string(thread.ok()?.path().join("stat")).ok()?;
            stat.split_once("(prefault) ")?.1.split(' ').nth(7)?.parse().ok()
        })
    });
    faults * rustix::param::page_size()
}

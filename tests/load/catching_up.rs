//! A lagging node catches up without an election, which an overloaded machine could cause too.

use crate::exclusive;
use crate::support::harness::{Cluster, until};
use crate::support::repeat::repeat;
use crate::support::watchdog::{STALL, Watchdog};

#[test]
fn a_node_far_behind_catches_up_by_a_streamed_snapshot_without_a_new_term() {
    let _part = exclusive::part();
    repeat("catch up by a snapshot in one term", 3, catches_up_in_one_term);
}

fn catches_up_in_one_term() -> Result<(), String> {
    let small = ["--segment", "64KiB", "--log-keep", "64KiB", "--snapshot-at", "256KiB"];
    let mut cluster = Cluster::start("snapshot", 3, &[&small[..], &["--slots", "0"]].concat());
    let watchdog = Watchdog::start(&cluster);
    let status = until("a leader", || cluster.status());
    let leader = usize::try_from(status["leader"].as_u64().unwrap()).unwrap();
    let behind = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    let last: u64 = cluster.text_value(behind, "raft", "last_index").unwrap().parse().unwrap();
    cluster.stop(behind);
    let payload = "x".repeat(300);
    let line = serde_json::json!({"queue": "mail", "payload": payload}).to_string() + "\n";
    for _ in 0..5 {
        let output = cluster.raftq_in(&["submit", "--batch", "-"], line.repeat(1000).as_bytes());
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    until("the log on disk lacks the next entry that the stopped node needs", || {
        let first: u64 = cluster.text_value(leader, "raft", "first_index")?.parse().ok()?;
        (first > last + 1).then_some(())
    });
    let window: u64 =
        cluster.text_value(leader, "raft", "memory_entries").unwrap().parse().unwrap();
    assert!(window <= 1000, "{window} entries in memory");
    assert!(metric(&cluster, leader, "raftq_snapshots_written_total") >= 1);
    cluster.spawn(behind);
    cluster.wait_connected();
    // Nodes compute a digest every 64 entries, and a batch is a single entry.
    for _ in 0..70 {
        cluster.ok(&["submit", "--queue", "mail", "--payload", "x"]);
    }
    cluster.wait_digests(0);
    let is_same_term = until("a leader", || cluster.status())["term"] == status["term"];
    watchdog.assert(is_same_term, STALL, "there was an election")?;
    assert!(cluster.log(behind).contains("snapshot"), "{}", cluster.log(behind));
    assert!(metric(&cluster, leader, "raftq_snapshots_sent_total") >= 1);
    assert!(metric(&cluster, behind, "raftq_snapshots_received_total") >= 1);
    Ok(())
}

/// Reads one metric from a node.
fn metric(cluster: &Cluster, node: usize, name: &str) -> u64 {
    let answer = cluster.text(node, "GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n");
    let value = answer.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.unwrap_or_else(|| panic!("no {name} in {answer}"))
}

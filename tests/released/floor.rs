//! Old clusters reach the floor through their log: after a crash, without a member, and on hold.
//!
//! `scripts/check/released/tails.py` describes the recorded three-node directories.

use std::collections::BTreeSet;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;

use serde_json::Value;

use crate::node::{FLOOR, Node};
use crate::support::harness::{scratch, until};
use crate::support::released::{Release, check_each, release_dir, releases};

/// The releases that have a `held.backup`. It was saved after `cluster level --hold`, and has the
/// job [`HELD_JOB`].
const HELD: [&str; 2] = ["04e96b8", "e5aee3b"];
const HELD_JOB: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

/// Extracts from a release's `tails.tar.gz`, and returns what tar prints.
fn extract(release: Release, args: &[&str]) -> Vec<u8> {
    let archive = release_dir(release.commit).join("tails.tar.gz");
    let output = Command::new("tar").arg("xzf").arg(archive).args(args).output().expect("tar runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn unpack(release: Release, member: &str) -> Node {
    let dir = scratch("released tails");
    extract(release, &["-C", dir.to_str().unwrap(), "--strip-components=1", member]);
    Node::recorded(dir)
}

/// The directories record their ports, so the nodes of concurrent runs would join each other.
fn lock_ports(release: Release) -> UnixDatagram {
    let name = format!("raftq-test-tails-{}", release.commit);
    let addr = SocketAddr::from_abstract_name(name).unwrap();
    until("no other test uses the ports", || UnixDatagram::bind_addr(&addr).ok())
}

/// Returns the recorded jobs in a node's own state, unless it cannot be read yet.
fn local_jobs(node: &Node) -> Option<BTreeSet<String>> {
    let output = node.raftq(&["list", "--stale", "--queue", "kept", "--json"]);
    let rows = std::str::from_utf8(&output.stdout).unwrap().lines();
    let rows = rows.map(|line| serde_json::from_str::<Value>(line).unwrap());
    let ids = rows.map(|row| row["id"].as_str().unwrap().to_owned());
    output.status.success().then(|| ids.collect())
}

/// Upgrades the first two members, and then the third, which must end up with the same jobs.
fn upgrade(release: Release, members: [&str; 3], keeps_unacknowledged: bool) {
    let _lock = lock_ports(release);
    let jobs: Value = serde_json::from_slice(&extract(release, &["-O", "jobs.json"])).unwrap();
    let acknowledged = jobs["acknowledged"].as_array().unwrap().iter();
    let expected: BTreeSet<String> = acknowledged
        .chain(keeps_unacknowledged.then_some(&jobs["unacknowledged"]))
        .map(|id| id.as_str().unwrap().to_owned())
        .collect();
    let mut nodes = members.map(|member| unpack(release, member));
    nodes[0].start();
    nodes[1].start();
    nodes[0].check_upgraded(release);
    nodes[2].start();
    for node in &nodes {
        node.stdout(&["cluster", "ready", "--wait", "--timeout", "30s"]);
        until("the node has exactly the committed jobs", || {
            local_jobs(node).filter(|found| *found == expected)
        });
    }
}

/// Only the old leader can win an election against one follower, and it commits its last entry.
/// Without it, that entry is overwritten.
#[test]
fn unequal_tails_keep_every_acknowledged_job() {
    check_each(releases(), |release| {
        upgrade(release, ["follower-1", "follower-2", "leader"], false);
        upgrade(release, ["follower-1", "leader", "follower-2"], true);
    });
}

#[test]
fn hold_below_the_floor_is_ignored() {
    check_each(releases().filter(|it| HELD.contains(&it.commit)), |release| {
        let mut node = Node::new(scratch("released hold"), &["--slots", "1", "--segment", "1MiB"]);
        node.restore(&release_dir(release.commit).join("held.backup"));
        node.start();
        node.check_upgraded(release);
        assert_eq!(node.json(&["get", HELD_JOB])["payload"], "held");
        node.stop();
    });
}

#[test]
fn cluster_that_was_founded_open_closes_at_the_next_level() {
    let release = releases().find(|it| it.level == 1).unwrap();
    let _lock = lock_ports(release);
    let mut nodes = ["follower-1", "follower-2", "leader"].map(|it| unpack(release, it));
    nodes.iter_mut().for_each(Node::start);
    until("the level rises above the floor", || {
        let output = nodes[0].raftq(&["cluster", "level", "--json"]);
        let level = serde_json::from_slice::<Value>(&output.stdout).ok()?["level"].as_u64()?;
        (level > FLOOR).then_some(())
    });
    assert_eq!(nodes[0].json(&["auth"])["required"], true);
}

//! `raftq watch` on real nodes: every node reports the same history, even across crashes.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use raftq::client::blocking::Client;
use raftq::client::job::Job;

use crate::support::binary::raftq_binary;
use crate::support::certificates::Process;
use crate::support::harness::{Cluster, WAIT_TIMEOUT, until};

/// A `raftq watch` process and its output.
struct WatchProcess {
    child: Child,
    lines: std::io::Lines<BufReader<std::process::ChildStdout>>,
}

impl WatchProcess {
    fn begin(addr: &str, from: &str) -> Self {
        let mut child = Command::new(raftq_binary())
            .args(["--addrs", addr, "--json", "watch", "--from", from])
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, lines }
    }

    fn read(&mut self, count: usize) -> Vec<String> {
        let lines = self.lines.by_ref().take(count).map(Result::unwrap).collect::<Vec<_>>();
        assert_eq!(lines.len(), count, "the watch ended");
        lines
    }
}

impl Drop for WatchProcess {
    fn drop(&mut self) {
        // The process may already have exited.
        self.child.kill().ok();
        self.child.wait().unwrap();
    }
}

fn position(line: &str) -> String {
    let line: serde_json::Value = serde_json::from_str(line).unwrap();
    line["position"].as_str().unwrap().to_owned()
}

#[test]
fn watch_resumes_on_another_node_without_gaps_or_duplicates() {
    let mut cluster = Cluster::start("watch", 3, &[]);
    let stop = Arc::new(AtomicBool::new(false));
    let (addrs, stopped) = (cluster.addrs(), Arc::clone(&stop));
    let load = std::thread::spawn(move || {
        let client = Client::builder().seeds(addrs.split(',')).request_timeout(WAIT_TIMEOUT);
        let client = client.build().unwrap();
        let mut count = 0;
        while !stopped.load(Ordering::Relaxed) {
            client.submit(Job::command(["true"])).unwrap();
            count += 1;
        }
        count
    });
    let leader = cluster.leader();
    let mut all: Vec<String> = Vec::new();
    let mut from = "oldest".to_owned();
    // Read a part from each node in turn, and kill the node mid-stream. The leader is last.
    let mut ids = cluster.ids();
    ids.sort_by_key(|id| *id == leader);
    for id in ids {
        let mut watching = WatchProcess::begin(cluster.addr(id), &from);
        all.extend(watching.read(150));
        cluster.kill(id);
        drop(watching);
        from = position(all.last().unwrap());
        cluster.spawn(id);
        cluster.wait_connected();
    }
    stop.store(true, Ordering::Relaxed);
    let submitted: usize = load.join().unwrap();
    assert!(submitted > 20, "{submitted}");
    // Read the whole history again from one follower.
    let first: usize = cluster.ids().into_iter().find(|id| *id != cluster.leader()).unwrap();
    let whole = WatchProcess::begin(cluster.addr(first), &position(&all[0])).read(all.len() - 1);
    assert_eq!(all[1..], whole, "the parts are not the whole");
}

#[test]
fn watch_from_an_expired_position_fails_and_suggests_from_oldest() {
    let mut cluster = Cluster::start("watch gone", 3, &["--history", "64KiB", "--slots", "0"]);
    let line = serde_json::json!({"queue": "kept", "payload": "x"});
    let batch = format!("{line}\n").repeat(1000);
    // On a loaded host, one command for all jobs could exceed the harness's deadline.
    for _ in 0..10 {
        assert!(cluster.raftq_in(&["submit", "--batch", "-"], batch.as_bytes()).status.success());
    }
    // A node that lags still has position 1, and would serve the watch.
    let applied = |id: usize| cluster.text_value(id, "raft", "applied_index")?.parse::<u64>().ok();
    let last = cluster.ids().into_iter().map(applied).max().unwrap();
    for id in cluster.ids() {
        until("the batch on every node", || (applied(id) >= last).then_some(()));
    }
    let output = cluster.raftq(&["watch", "--from", "1"]);
    let told = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{told}");
    for word in ["no longer kept", "FAILED_PRECONDITION", "--from oldest"] {
        assert!(told.contains(word), "{word}: {told}");
    }
    let stderr = cluster.dir().join("ahead.err");
    let mut ahead = Command::new(raftq_binary());
    ahead.args(["--addrs", &cluster.addrs(), "watch", "--from", "99999999.1"]);
    ahead.stdout(Stdio::null()).stderr(std::fs::File::create(&stderr).unwrap());
    let ahead = Process(ahead.spawn().unwrap());
    let notice = "the log has not reached 99999999.1 yet (it is at ";
    until(notice, || std::fs::read_to_string(&stderr).unwrap().find(notice));
    drop(ahead);
    let text = cluster.ok(&["watch", "--from", "oldest", "--queue", "kept", "--limit", "3"]);
    assert_eq!(text.lines().count(), 3);
    assert!(text.lines().all(|line| line.contains("submitted") && line.contains("queue=kept")));
    let wrong = cluster.raftq(&["watch", "--from", "yesterday"]);
    assert_eq!(wrong.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&wrong.stderr).contains("INDEX.N"));
    // The client does not wait long for a node that is down.
    let down = cluster.ids().into_iter().find(|id| *id != cluster.leader()).unwrap();
    cluster.kill(down);
    let began = Instant::now();
    assert_eq!(cluster.raftq(&["watch", "--from", "1"]).status.code(), Some(1));
    assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
}

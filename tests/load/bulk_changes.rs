//! Cancelling and retrying many jobs, on real nodes.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use async_std::task;
use futures::FutureExt;
use futures::channel::oneshot;
use raftq::blocking::Client;
use raftq::types::Index;
use raftq::wire::message::{Reply, Request};
use raftq::wire::reads::Consistency;
use raftq::{CallOptions, Code, JobId, Status, Worker};
use serde_json::{Value, json};

use crate::exclusive;
use crate::support::binary::raftq_binary;
use crate::support::harness::{Cluster, WAIT_TIMEOUT, until};
use crate::support::repeat::repeat;

/// The size of the backlog that is changed through leader kills.
const GROUPS: u64 = 200;
const JOBS: u64 = GROUPS + 10_000;

fn start(name: &str, nodes: usize) -> (Cluster, Client) {
    let cluster = Cluster::start(name, nodes, &["--slots", "0"]);
    cluster.ok(&["queue", "limit", "o", "1", "--per-group", "--ordered"]);
    let client =
        raftq::Client::builder().seeds(cluster.addrs().split(',')).build().expect("a client");
    (cluster, client.into())
}

/// Returns an id whose order is unrelated to `number`.
fn id(number: u64) -> JobId {
    JobId(fastrand::Rng::with_seed(number).u128(..).to_be_bytes())
}

/// Submits jobs to the ordered queue. Each job has its number as the payload.
fn submit(cluster: &Cluster, count: u64, options: impl Fn(u64) -> Value) {
    let lines = (0..count).map(|number| {
        let mut job = options(number);
        (job["id"], job["payload"]) = (json!(id(number).to_string()), json!(number.to_string()));
        job.to_string() + "\n"
    });
    let file = cluster.dir().join("jobs.jsonl");
    std::fs::write(&file, lines.collect::<String>()).expect("a batch file");
    cluster.ok(&["submit", "--queue", "o", "--batch", &file.to_string_lossy()]);
}

/// Runs a subcommand that changes all jobs from `GROUPS` to `JOBS`, and kills the leader as soon as
/// the first of them has changed. Returns `Err` if the operation was not running at that point.
fn through_leader_kill(
    cluster: &mut Cluster,
    client: &Client,
    args: &[&str],
) -> Result<(), String> {
    let status = until("a leader", || cluster.status());
    let leader = usize::try_from(status["leader"].as_u64().unwrap()).unwrap();
    let read = |number, consistency, addr: &str| {
        let options = CallOptions::timeout(WAIT_TIMEOUT).node(addr);
        match client.read(Request::get_job(id(number)), consistency, options).unwrap() {
            (Reply::Job(job), index) => (job.status == Status::Cancelled, index),
            other => panic!("{other:?}"),
        }
    };
    let [leader_addr, survivor_addr] =
        [leader, leader % 3 + 1].map(|node| cluster.addr(node).to_owned());
    let (was_cancelled, start) = read(GROUPS, Consistency::Linearizable, &leader_addr);
    // Returns the last index at which a node showed the job unchanged, and the first at which it
    // showed the change. It does not pause, because a whole operation fits in a pause of `until`.
    let await_change = |number, addr: &str| {
        let (since, mut unchanged) = (Instant::now(), start);
        loop {
            match read(number, Consistency::MinIndex(start), addr) {
                (is_cancelled, index) if is_cancelled == was_cancelled => unchanged = index,
                (_, changed) => return (unchanged, changed),
            }
            assert!(since.elapsed() < 2 * WAIT_TIMEOUT, "job {number} does not change");
        }
    };

    let mut command = Command::new(raftq_binary());
    command.args(["--addrs", &cluster.addrs(), "--timeout", "60s"]).args(args);
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("raftq");
    let (_, started) = await_change(GROUPS, &leader_addr);
    cluster.kill(leader);
    let (unfinished, _) = await_change(JOBS - 1, &survivor_addr);
    let output = child.wait_with_output().expect("the output");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let end = end_of_term(cluster, status["term"].as_u64().unwrap(), start);
    cluster.spawn(leader);
    cluster.wait_connected();
    if (started..=unfinished).contains(&end) {
        return Ok(());
    }
    Err(format!(
        "the leader's term ended at entry {end}, but `{}` was seen running from {started} to \
         {unfinished}",
        args[0]
    ))
}

/// Returns the index before the first entry after `start` whose term is later than `term`.
fn end_of_term(cluster: &Cluster, term: u64, start: Index) -> Index {
    until("an entry of a later term", || {
        let from = start.to_string();
        let log = cluster.ok(&["log", "list", "--json", "--from", &from, "--limit", "1000"]);
        let mut entries = log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let next = entries.find(|entry| entry["term"].as_u64().unwrap() > term)?;
        Some(Index(next["index"].as_u64().unwrap() - 1))
    })
}

#[test]
fn cancel_and_retry_keep_order_through_leader_kills() {
    let _machine = exclusive::machine();
    repeat("kill the leader during bulk operations", 3, cancel_and_retry);
}

fn cancel_and_retry() -> Result<(), String> {
    let prerequisite = |number: u64| {
        (number > 3 * GROUPS && number.is_multiple_of(3)).then(|| number - GROUPS - 1)
    };
    let (mut cluster, client) = start("bulk order", 3);
    submit(&cluster, JOBS, |number| {
        let group = (number % GROUPS).to_string();
        let policy = if number.is_multiple_of(2) { "run" } else { "fail" };
        match prerequisite(number) {
            Some(other) => {
                json!({"group": group, "after": [id(other).to_string()], "after-failed": policy})
            }
            None if number < GROUPS => json!({"group": group, "in": "1h"}),
            None => json!({"group": group}),
        }
    });
    let (started, (stop, stopped)) = (Arc::new(Mutex::new(Vec::new())), oneshot::channel::<()>());
    let record = Arc::clone(&started);
    let worker = Worker::new(client.as_async()).slots(200).queue("o", move |_, payload| {
        record.lock().unwrap().push(String::from_utf8_lossy(&payload).parse::<u64>().unwrap());
        async { Ok::<_, String>("") }
    });
    let worker = std::thread::spawn(|| task::block_on(worker.run(stopped.map(drop))));
    until("the worker", || (!client.workers().ok()?.is_empty()).then_some(()));
    let file = cluster.dir().join("ids");
    let list = |from| {
        let mut ids: Vec<String> = (from..JOBS).map(|number| id(number).to_string()).collect();
        ids.sort();
        std::fs::write(&file, ids.join("\n")).unwrap();
        format!("@{}", file.display())
    };

    let cancel_kill = through_leader_kill(&mut cluster, &client, &["cancel", &list(0)]);
    assert_eq!(*started.lock().unwrap(), [0; 0]);

    let retry = ["dead", "retry", "--cancelled", &list(GROUPS)];
    let retry_kill = through_leader_kill(&mut cluster, &client, &retry);
    cluster.ok(&["wait", "--timeout", "5m", &list(JOBS - GROUPS)]);
    drop(stop);
    worker.join().unwrap().unwrap();
    // A job whose lease expired starts again, so only its first start counts.
    let order: BTreeMap<u64, usize> = started
        .lock()
        .unwrap()
        .iter()
        .enumerate()
        .rev()
        .map(|(at, number)| (*number, at))
        .collect();
    assert_eq!(order.len() as u64, JOBS - GROUPS);
    for number in 2 * GROUPS..JOBS {
        for earlier in prerequisite(number).into_iter().chain([number - GROUPS]) {
            assert!(order[&earlier] < order[&number], "job {number} started before job {earlier}");
        }
    }
    cancel_kill.and(retry_kill)
}

#[test]
fn bulk_retry_returns_a_separate_result_for_each_id() {
    let _part = exclusive::part();
    let (cluster, client) = start("bulk results", 1);
    submit(&cluster, 1500, |_| json!({}));
    client.cancel(&[id(7)]).unwrap();
    let results = client.retry(&(0..3000).map(id).collect::<Vec<_>>()).unwrap();
    let codes: Vec<_> = results.into_iter().map(|it| it.err().map(|no| no.code)).collect();
    let mut expected =
        [[Some(Code::FailedPrecondition); 1500], [Some(Code::NotFound); 1500]].concat();
    expected[7] = None;
    assert_eq!(codes, expected);
}

#[test]
fn retry_all_skips_jobs_that_would_block_a_group() {
    let _part = exclusive::part();
    let (cluster, client) = start("blocked retries", 1);
    submit(&cluster, 45, |number| match number {
        0 => json!({}),
        1..40 => json!({"after": [id(number - 1).to_string()]}),
        40 => json!({"group": "direct", "after": [id(0).to_string()]}),
        41 => json!({"group": "indirect", "after": [id(39).to_string()]}),
        42 => json!({"group": "behind", "after": [id(40).to_string()]}),
        43 => json!({"ttl": "1s"}),
        _ => json!({"group": "free", "after": [id(43).to_string()]}),
    });
    client.cancel(&[id(0)]).unwrap();
    client.wait(&(0..45).map(id).collect::<Vec<_>>(), None).unwrap();
    // In the second round, the chain before job 41 is pending instead of being retried with it.
    for round in 0..2 {
        let output = cluster.raftq(&["dead", "retry", "--all", "--json"]);
        let (counts, text) = (
            serde_json::from_slice::<Value>(&output.stdout).unwrap(),
            String::from_utf8_lossy(&output.stderr),
        );
        assert_eq!((output.status.code(), &counts["left"]), (Some(1), &json!(3)), "{text}");
        assert!(round > 0 || counts["retried"] == 41, "{counts}");
        assert!(
            text.contains(&format!("\"indirect\" while it waits for the cancelled job {}", id(0))),
            "{text}"
        );
        assert!((40..43).all(|number| client.get(id(number)).unwrap().status == Status::Failed));
    }
}

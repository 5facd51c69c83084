//! Order, exclusion, timeouts and limits, with real nodes and commands.

use std::fs;
use std::sync::mpsc;
use std::time::Duration;

use futures::channel::oneshot;
use raftq::client::blocking::{Client, run_worker};
use raftq::client::client::CallOptions;
use raftq::client::job::Job;
use raftq::client::worker::Worker;
use raftq::jobs::command::Registration;
use raftq::jobs::job::{Serves, Status};
use raftq::jobs::options::Tags;
use raftq::types::{Incarnation, QueueName, WorkerId};
use raftq::wire::message::Request;
use serde_json::json;

use crate::support::harness::{Cluster, quoted, until};
use crate::support::http;

fn submit(cluster: &Cluster, args: &[&str]) -> String {
    cluster.ok(&[&["submit"], args].concat()).trim().to_owned()
}

fn wait_for(cluster: &Cluster, id: &str, status: &str) {
    until(status, || (cluster.json(&["get", id])["status"] == status).then_some(()));
}

#[test]
fn retry_of_many_dependents_runs_none_before_their_prerequisite() {
    let cluster = Cluster::start("retry order", 1, &["--slots", "2"]);
    let first = submit(&cluster, &["--queue", "first", "--", "false"]);
    wait_for(&cluster, &first, "failed");
    let lines = "true\n".repeat(300);
    let args = ["submit", "--queue", "fan", "--after", &first, "--lines", "-"];
    let ids = String::from_utf8(cluster.raftq_in(&args, lines.as_bytes()).stdout).unwrap();
    let retried = cluster.raftq(&["dead", "retry", "--all", "--queue", "fan"]);
    assert_eq!(retried.stdout, b"300\n");
    assert!(String::from_utf8_lossy(&retried.stderr).contains(&format!("{first} (failed)")));

    let last = ids.lines().last().unwrap();
    cluster.ok(&["dead", "retry", "--ignore-after", last]);
    cluster.ok(&["wait", last]);
    let other = ids.lines().next().unwrap();
    http::call(
        cluster.addr(1),
        "POST",
        "jobs:retry",
        &json!({"ids": [other], "ignore_after": true}),
    );
    cluster.ok(&["wait", other]);
    cluster.ok(&["dead", "purge", &first]);
    until("the others fail", || {
        let failed = cluster.ok(&["dead", "list", "--json", "--limit", "1000"]);
        (failed.lines().count() == 298).then_some(())
    });
}

#[test]
fn dependents_of_a_bulk_retry_fail_when_their_prerequisite_fails_again() {
    let cluster = Cluster::start("bulk retry", 1, &["--slots", "1"]);
    let first = submit(&cluster, &["--", "false"]);
    wait_for(&cluster, &first, "failed");
    // More jobs than one request takes.
    let lines = "true\n".repeat(1100);
    let args = ["submit", "--after", &first, "--lines", "-"];
    let ids = String::from_utf8(cluster.raftq_in(&args, lines.as_bytes()).stdout).unwrap();
    let all_fail = || {
        let failed = || cluster.json(&["queue", "list"])["failed"] == 1101;
        until("all jobs fail", || failed().then_some(()));
    };
    all_fail();
    assert_eq!(cluster.ok(&["dead", "retry", "--all"]), "1101\n");
    all_fail();
    let unknown = raftq::client::job::new_id().to_string();
    let ids: Vec<&str> = [first.as_str(), &unknown].into_iter().chain(ids.lines()).collect();
    let response = http::call(cluster.addr(1), "POST", "jobs:retry", &json!({"ids": ids})).json();
    for (at, id) in ids.iter().enumerate() {
        let result = &response["jobs"][at];
        assert!(result["id"] == *id && (result["status"] == "pending") == (at != 1), "{result}");
    }
    all_fail();
}

#[test]
fn next_job_starts_when_the_cancelled_command_has_ended() {
    let cluster = Cluster::start("stopping", 1, &["--slots", "2"]);
    let log = cluster.dir().join("order");
    let (file, go) = (quoted(log.to_str().unwrap()), cluster.dir().join("go"));
    let gate = quoted(go.to_str().unwrap());
    cluster.ok(&["queue", "limit", "default", "1"]);
    let script = format!(
        "stop() {{ until [ -e {gate} ]; do sleep 0.1; done; echo stopped >>{file}; exit; }}
         trap stop TERM; echo started >>{file}; while :; do sleep 0.1; done"
    );
    let first = submit(&cluster, &["--kill-after", "10m", "--", "sh", "-c", &script]);
    let second = submit(&cluster, &["--", "sh", "-c", &format!("echo second >>{file}")]);
    until("the first job starts", || log.exists().then_some(()));
    cluster.ok(&["cancel", &first]);
    assert!(cluster.ok(&["why", &second]).contains("1 of 1"));
    cluster.ok(&["queue", "drain", "default"]);
    assert_eq!(cluster.json(&["queue", "list"])["running"], 1, "a drain waits for the attempt");
    fs::write(go, "").unwrap();
    wait_for(&cluster, &second, "completed");
    assert_eq!(fs::read_to_string(log).unwrap(), "started\nstopped\nsecond\n");
    assert!(cluster.ok(&["log", "list"]).contains(" UpdateJobStatus"));
}

#[test]
fn leader_enforces_job_timeouts_and_why_reports_draining_workers() {
    let cluster = Cluster::start("leader timeout", 1, &["--slots", "0"]);
    let id = submit(&cluster, &["--queue", "h", "--job-timeout", "1s", "--payload", "x"]);
    let client = Client::builder().seeds([cluster.addr(1)]).build().unwrap();
    let call =
        |request| client.call(request, CallOptions::timeout(Duration::from_secs(10))).unwrap();
    let (worker, incarnation) = (WorkerId::new("h").unwrap(), Incarnation(1));
    call(Request::RegisterWorker(
        Registration {
            worker: worker.clone(),
            incarnation,
            slots: 1,
            serves: Serves::Payloads(vec![QueueName::new("h").unwrap()]),
            tags: Tags::default(),
            gave_up: None,
        },
        None,
    ));
    let beat = |draining| {
        call(Request::Heartbeat { worker: worker.clone(), incarnation, draining, held: Vec::new() })
    };
    let error = until("the timeout", || {
        beat(false);
        client.get(id.parse().unwrap()).unwrap().error
    });
    assert!(error.starts_with("timed out after 1s"), "{error}");

    beat(true);
    let next = client.submit(Job::payload("h", &b"x"[..])).unwrap().id;
    until("the explanation", || {
        beat(true);
        let why = client.why(next).unwrap();
        (why.reasons[0].name() == "workers_stopping").then_some(())
    });
    client.close();
}

#[test]
fn timeout_extension_by_a_handler_is_recorded_in_the_raft_log() {
    let cluster = Cluster::start("extension", 1, &["--slots", "0"]);
    let builder = || raftq::client::client::Client::builder().seeds([cluster.addr(1)]);
    let client = Client::from(builder().build().unwrap());
    let job = Job::payload("q", &b"x"[..]).timeout(Duration::from_secs(20));
    let id = client.submit(job).unwrap().id;
    let (finish, finished) = mpsc::channel::<()>();
    let finished = std::sync::Mutex::new(finished);
    let worker = Worker::new(&builder().build().unwrap()).queue_blocking("q", move |context, _| {
        context.extend(Duration::from_secs(60));
        finished.lock().unwrap().recv().map(|()| Vec::new())
    });
    let (stop, stopped) = oneshot::channel::<()>();
    let worker =
        std::thread::spawn(|| run_worker(worker, async { stopped.await.unwrap_or_default() }));
    until("the extension", || cluster.ok(&["log", "list"]).contains("by 1m").then_some(()));
    finish.send(()).unwrap();
    until("the end", || (client.get(id).unwrap().status == Status::Completed).then_some(()));
    drop(stop);
    worker.join().unwrap().unwrap();
    client.close();
}

#[test]
fn retention_and_memory_limits_can_change_at_runtime_and_survive_a_restart() {
    let mut cluster = Cluster::start("limits", 1, &["--slots", "0", "--finished-keep", "500"]);
    let rule = cluster.raftq(&["queue", "retain", "q", "--count", "5000", "--age", "30d"]);
    let warnings = String::from_utf8_lossy(&rule.stderr);
    assert!(warnings.contains("--finished-keep 500 overrides"), "{warnings}");
    assert!(warnings.contains("--finished-age 7d overrides"), "{warnings}");
    let ids = cluster.raftq_in(&["submit", "--lines", "-"], "true\n".repeat(300).as_bytes());
    assert!(cluster.raftq_in(&["cancel", "-"], &ids.stdout).status.success());

    cluster.ok(&["cluster", "limits", "--finished-keep", "3", "--resident-max", "8GiB"]);
    until("the purge", || (cluster.ok(&["list", "--json"]).lines().count() == 3).then_some(()));
    let too_low = cluster.raftq(&["cluster", "limits", "--resident-max", "1048575"]);
    assert_eq!(too_low.status.code(), Some(2));
    cluster.kill(1);
    cluster.spawn(1);
    let limits = cluster.json(&["cluster", "limits"]);
    assert_eq!(limits["finished_keep"], 3);
    assert_eq!(limits["resident_max"], 8_u64 << 30);
    assert_eq!(limits["dead_bytes"], 512 << 20);
}

//! `show` reads a job with its lease, usage and steps.

use std::time::{Duration, Instant};

use raftq::CallOptions;
use raftq::blocking::Client;
use raftq::wire::message::Request;
use raftq::wire::reads::Detail;
use serde_json::Value;

use super::fake_node::FakeNode;
use crate::support::harness::{Cluster, until};
use crate::support::http::get;
use crate::support::repeat::repeat;

const SCRIPT: &str = r#"raftq step sum -- echo 42 && until [ -e "$0" ]; do sleep 0.05; done"#;

/// Starts a job that saves a step and runs until [`finish`]. Returns its id.
fn start(cluster: &Cluster, lease: &str) -> String {
    let gate = cluster.dir().join("gate");
    let id =
        cluster.ok(&["submit", "--lease", lease, "--", "sh", "-c", SCRIPT, gate.to_str().unwrap()]);
    let saved = || Some(cluster.json(&["get", id.trim()])).filter(has_step);
    until("the step is saved", saved);
    id.trim().to_owned()
}

fn finish(cluster: &Cluster, id: &str) {
    std::fs::write(cluster.dir().join("gate"), "").unwrap();
    cluster.ok(&["wait", id]);
}

fn has_step(job: &Value) -> bool {
    job["checkpoints"][0]["name"] == "sum"
}

/// Returns the index of the last entry that the node has applied.
fn applied(cluster: &Cluster, id: &str) -> String {
    cluster.json(&["why", id])["index"].to_string()
}

fn requests(cluster: &Cluster) -> u64 {
    let metrics = get(cluster.addr(1), "/metrics").text();
    let value = metrics.lines().find_map(|line| line.strip_prefix("raftq_requests_total "));
    value.unwrap().parse().unwrap()
}

#[test]
fn show_needs_one_request_at_any_consistency_level() {
    let mut cluster = Cluster::start("show in one request", 1, &[]);
    let id = start(&cluster, "1m");
    let while_running = applied(&cluster, &id);
    let running = cluster.json(&["show", &id]);
    assert_eq!(running["attempt_lease"]["lease_ms"], 60_000, "{running}");
    finish(&cluster, &id);
    let (finished, now) = (cluster.json(&["show", &id]), applied(&cluster, &id));
    assert!(finished["cpu_ms"].is_u64() && has_step(&finished), "{finished}");
    let cases: [(&[&str], &Value); 5] = [
        (&[], &finished),
        (&["--stale"], &finished),
        (&["--min-index", &now], &finished),
        (&["--at-index", &now], &finished),
        (&["--at-index", &while_running], &running),
    ];
    for (flags, expected) in cases {
        assert_eq!(
            cluster.json(&[&["show", id.as_str()][..], flags].concat()),
            *expected,
            "{flags:?}"
        );
    }
    for flags in [&["--stale"][..], &["--at-index", now.as_str()]] {
        let text = cluster.ok(&[&["show", id.as_str()][..], flags].concat());
        assert!(text.contains("\nused ") && text.contains("step  sum"), "{flags:?}: {text}");
    }

    // The built-in worker's heartbeats would be counted too.
    cluster.kill(1);
    cluster.spawn_with(1, &["--slots", "0"]);
    cluster.wait_connected();
    let now = applied(&cluster, &id);
    for flags in [&[][..], &["--stale"], &["--at-index", now.as_str()]] {
        let count = repeat("show a job without a ping", 10, || {
            let (before, began) = (requests(&cluster), Instant::now());
            assert_eq!(cluster.json(&[&["show", id.as_str()][..], flags].concat()), finished);
            let (took, count) = (began.elapsed(), requests(&cluster) - before);
            // After 0.5 s without a response, the client sends a ping, which counts as a request.
            if count == 2 && took >= Duration::from_millis(500) {
                return Err(format!("it took {took:?} and 2 requests"));
            }
            Ok(count)
        });
        assert_eq!(count, 1, "{flags:?}");
    }
}

#[test]
fn plain_get_downloads_no_checkpoints() {
    let cluster = Cluster::start("get without steps", 1, &[]);
    let id = start(&cluster, "1m");
    finish(&cluster, &id);
    let client = Client::from(raftq::Client::builder().seeds([cluster.addr(1)]).build().unwrap());
    let bytes = |detail| {
        let read = Request::GetJob { id: id.parse().unwrap(), detail };
        let reply = client.call(read, CallOptions::timeout(Duration::from_secs(30))).unwrap();
        reply.to_frame(0).body.len()
    };
    assert!(bytes(Detail::Record) < bytes(Detail::Checkpoints));

    let node = FakeNode::unassisted(move |request| {
        client.call(request.clone(), CallOptions::timeout(Duration::from_secs(30))).ok()
    });
    assert!(node.raftq(&["get", &id]).status.success());
    let read = Request::GetJob { id: id.parse().unwrap(), detail: Detail::Record };
    assert_eq!(node.received(), [read]);
}

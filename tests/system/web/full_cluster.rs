//! How long a node retries for an HTTP caller while the cluster is full.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::harness::Cluster;
use crate::support::http::{Answer, request};

/// How long the node retries without the header.
const DEFAULT_RETRIES: Duration = Duration::from_secs(10);

fn post(cluster: &Cluster, path: &str, retry_ms: &str, body: &Value) -> Answer {
    let headers = ["Content-Type: application/json", &format!("Raftq-Retry-Ms: {retry_ms}")];
    request(cluster.addr(1), "POST", &format!("/api/v1/{path}"), &headers, &body.to_string())
}

/// A larger payload would be kept only on disk.
fn job() -> Value {
    json!({"queue": "full", "payload": "x".repeat(4000)})
}

fn full_cluster(name: &str) -> Cluster {
    let cluster = Cluster::start(name, 1, &[]);
    cluster.ok(&["cluster", "limits", "--resident-max", "1MiB"]);
    post(&cluster, "jobs:batch", "0", &json!({"jobs": vec![job(); 300]}));
    assert_eq!(post(&cluster, "jobs", "0", &job()).status, 429);
    cluster
}

#[test]
fn retry_header_shortens_the_retries_of_every_kind_of_submit() {
    let cluster = full_cluster("retry header");
    let submits = [
        ("jobs", job()),
        ("jobs:batch", json!({"jobs": [job(), job()]})),
        ("jobs:batch", json!({"jobs": [job(), job()], "atomic": true})),
    ];
    for (path, body) in &submits {
        for retry_ms in ["0", "300"] {
            let started_at = Instant::now();
            let text = post(&cluster, path, retry_ms, body).text();
            assert!(
                text.contains("RESOURCE_EXHAUSTED") && text.contains("--resident-max"),
                "{text}"
            );
            assert!(!text.contains("\"unknown\":true"), "{text}");
            assert!(started_at.elapsed() < DEFAULT_RETRIES * 3 / 4, "{path} within {retry_ms} ms");
        }
    }
}

#[test]
fn node_retries_within_the_time_of_the_retry_header() {
    let (cluster, started_at) = (full_cluster("retry header time"), Instant::now());
    assert_eq!(post(&cluster, "jobs", "2500", &job()).status, 429);
    assert!(started_at.elapsed() >= Duration::from_secs(1), "{:?}", started_at.elapsed());
}

#[test]
fn invalid_retry_header_is_rejected() {
    let cluster = Cluster::start("invalid retry header", 1, &[]);
    for value in ["", "-1", "1.5", "2s", "18446744073709551616"] {
        let response = post(&cluster, "jobs", value, &job());
        assert_eq!(response.status, 400, "{value}");
        assert!(response.text().contains("Raftq-Retry-Ms"), "{}", response.text());
    }
    assert!(post(&cluster, "jobs", &u64::MAX.to_string(), &job()).status < 300);
}

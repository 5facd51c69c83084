//! A node serves its HTTP callers without a connection to its own port.

use serde_json::json;

use crate::support::certificates::metric;
use crate::support::harness::{Cluster, until};
use crate::support::http::call;

fn assert_http_writes_open_no_session(cluster: &Cluster) {
    let submitted = call(cluster.addr(1), "POST", "jobs", &json!({"queue": "q", "payload": "x"}));
    assert!(submitted.status < 300, "{}", submitted.text());
    let ids = json!({"ids": [submitted.json()["id"]]});
    assert_eq!(call(cluster.addr(1), "POST", "jobs:cancel", &ids).status, 200);
    // The node's client never closes a connection.
    let is_zero = |open: &i64| *open == 0;
    until("no session is open", || metric(cluster, 1, "raftq_sessions_open").filter(is_zero));
}

#[test]
fn http_writes_on_the_leader_open_no_connection() {
    assert_http_writes_open_no_session(&Cluster::start("own port", 1, &["--slots", "0"]));
}

#[test]
fn http_writes_on_a_leader_with_tls_open_no_connection() {
    let cluster = Cluster::start_encrypted("own port tls", 1, &["--slots", "0"]);
    assert_http_writes_open_no_session(&cluster);
}

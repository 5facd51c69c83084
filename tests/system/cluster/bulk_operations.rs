//! Each interface changes the backlog of an ordered group as one operation.

use serde_json::json;

use crate::support::harness::Cluster;
use crate::support::http;

/// More jobs than one request or one page holds.
const BACKLOG: usize = 1100;

/// The options of a job in the ordered group.
const IN_GROUP: [&str; 4] = ["--queue", "o", "--group", "a"];

fn start(name: &str) -> Cluster {
    let cluster = Cluster::start(name, 1, &["--slots", "2"]);
    cluster.ok(&["queue", "limit", "o", "1", "--per-group", "--ordered"]);
    cluster
}

fn open_batch(cluster: &Cluster) -> String {
    cluster.ok(&["batch", "open", "--", "true"]).trim().to_owned()
}

fn submit_to_group(cluster: &Cluster, options: &[&str]) -> String {
    cluster.ok(&[&["submit"], &IN_GROUP[..], options, &["--", "true"]].concat()).trim().to_owned()
}

/// Submits a backlog that a delayed job blocks. Returns all ids, oldest first.
fn submit_backlog(cluster: &Cluster, options: &[&str]) -> Vec<String> {
    let first = submit_to_group(cluster, &[options, &["--in", "1h"]].concat());
    let args = [&["submit", "--lines", "-"], &IN_GROUP[..], options].concat();
    let output = cluster.raftq_in(&args, "true\n".repeat(BACKLOG - 1).as_bytes());
    assert!(output.status.success(), "{output:?}");
    let rest = String::from_utf8(output.stdout).unwrap();
    [first].into_iter().chain(rest.lines().map(String::from)).collect()
}

#[track_caller]
fn assert_cancelled_unstarted(cluster: &Cluster, count: usize) {
    let jobs = cluster.ok(&["list", "--queue", "o", "--limit", "9999", "--json"]);
    assert_eq!(jobs.matches("cancelled while it waited").count(), count);
}

/// Submits a form of the web UI.
fn post(cluster: &Cluster, form: &str) -> http::Answer {
    let headers = ["Content-Type: application/x-www-form-urlencoded"];
    http::request(cluster.addr(1), "POST", "/do", &headers, form)
}

/// Confirms an action of the web UI on all jobs of the ordered queue.
fn act_on_queue(cluster: &Cluster, action: &str) -> http::Answer {
    let entry = &cluster.json(&["cluster", "status"])["commit_index"];
    post(cluster, &format!("do={action}&filter=queue%3Do&entry={entry}&confirmed=yes"))
}

#[test]
fn no_pending_member_starts_while_its_batch_is_being_cancelled() {
    let cluster = start("batch backlog");
    let batch = open_batch(&cluster);
    submit_backlog(&cluster, &["--in-batch", &batch]);
    cluster.ok(&["batch", "cancel", &batch]);
    assert_cancelled_unstarted(&cluster, BACKLOG);
}

#[test]
fn no_member_starts_while_a_batch_and_its_callback_are_cancelled() {
    for is_http in [false, true] {
        let cluster = start("callback and members");
        let batch = open_batch(&cluster);
        submit_to_group(&cluster, &["--after", &batch]);
        submit_to_group(&cluster, &["--in-batch", &batch]);
        cluster.ok(&["batch", "close", &batch]);
        let response = if is_http {
            let path = format!("batches/{batch}:cancel");
            http::call(cluster.addr(1), "POST", &path, &json!({"callback": true})).json()
        } else {
            cluster.json(&["batch", "cancel", "--callback", &batch])
        };
        assert_cancelled_unstarted(&cluster, 1);
        assert_eq!(response["cancelled"], 2);
    }
}

#[test]
fn no_pending_job_starts_during_a_bulk_cancel_over_http() {
    let cluster = start("http backlog");
    let body = json!({"ids": submit_backlog(&cluster, &[])});
    assert_eq!(http::call(cluster.addr(1), "POST", "jobs:cancel", &body).status, 200);
    assert_cancelled_unstarted(&cluster, BACKLOG);
}

#[test]
fn no_pending_job_starts_during_a_bulk_cancel_in_the_web_ui() {
    let cluster = start("web backlog");
    let selected = submit_backlog(&cluster, &[]).join("&id=");
    assert_eq!(post(&cluster, &format!("do=cancel&id={selected}")).status, 303);
    assert_cancelled_unstarted(&cluster, BACKLOG);

    submit_backlog(&cluster, &[]);
    assert_eq!(act_on_queue(&cluster, "cancel").status, 303);
    assert_cancelled_unstarted(&cluster, 2 * BACKLOG);
}

#[test]
fn web_retry_skips_a_job_that_would_block_its_group() {
    let cluster = start("web blocked retry");
    let prerequisite = cluster.ok(&["submit", "--in", "1h", "--", "true"]).trim().to_owned();
    let blocked = submit_to_group(&cluster, &["--after", &prerequisite]);
    let next = submit_to_group(&cluster, &[]);
    cluster.ok(&["cancel", &prerequisite, &next]);
    cluster.raftq(&["wait", &blocked]);

    let page = act_on_queue(&cluster, "retry").text();
    assert!(page.contains("1 job requeued") && page.contains("would block the ordered"), "{page}");
    assert_eq!(cluster.json(&["get", &blocked])["status"], "failed");
    cluster.ok(&["wait", &next]);
}

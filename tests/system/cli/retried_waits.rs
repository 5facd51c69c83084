//! What a manual retry does with a job's last wait and with its children, and what it says.

use std::fs;

use serde_json::json;

use super::signals::{await_wait, submit};
use crate::support::harness::{Cluster, until};
use crate::support::http::{call, get};
use crate::support::shell::shell;

/// Handles a timeout, and then fails until the file `fixed` exists. A later attempt waits for a day.
const BILLING: &str = "[ $RAFTQ_ATTEMPT = 1 ] && limit=0s || limit=1d
    raftq wait-for month --within $limit --default no && raftq step bill -- test -e fixed";

/// Has a fallback for its child, and both fail until their files exist.
const PURCHASE: &str = "raftq call card --within 1d --chdir . -- test -e card ||
    raftq step invoice -- sh -c 'test -e invoice && echo invoiced'";

fn await_failure(cluster: &Cluster, id: &str) {
    assert_eq!(
        cluster.raftq(&["wait", id]).status.code(),
        Some(8),
        "{}",
        cluster.ok(&["show", id])
    );
}

/// Returns failed jobs that have handled a timeout, and whose step would now succeed.
fn failed_billings<const COUNT: usize>(cluster: &Cluster) -> [String; COUNT] {
    let ids = [(); COUNT].map(|()| submit(cluster, &[], BILLING));
    ids.iter().for_each(|id| await_failure(cluster, id));
    fs::write(cluster.dir().join("fixed"), "").unwrap();
    ids
}

/// Runs a command that must succeed, and returns its stderr.
fn notices(cluster: &Cluster, args: &str) -> String {
    let (code, stdout, stderr) = shell(cluster, &format!("raftq {args}"));
    assert!(code == 0 && !stdout.contains("again"), "{args}: {stdout}{stderr}");
    stderr
}

#[test]
fn plain_retry_says_once_that_its_jobs_wait_again() {
    let cluster = Cluster::start("retry notices", 1, &[]);
    let ids = [(); 4].map(|()| submit(&cluster, &[], BILLING));
    let other = submit(&cluster, &[], "false");
    ids.iter().chain([&other]).for_each(|id| await_failure(&cluster, id));
    assert!(cluster.ok(&["show", &ids[0]]).contains("waits again in 'month'"));
    assert!(!cluster.ok(&["show", &other]).contains("waits again"));
    assert_eq!(cluster.json(&["get", &ids[0]])["retry_reopens"], "month");
    for (args, expected) in [
        (format!("dead retry {}", ids[0]), format!("job {} waits again in 'month'", ids[0])),
        (format!("workflow retry {}", ids[1]), format!("job {} waits again in 'month'", ids[1])),
        ("dead retry --all".into(), "2 jobs wait again".into()),
    ] {
        let said = notices(&cluster, &args);
        assert!(said.contains(&expected) && said.matches("--keep-waits").count() == 1, "{said}");
    }
    for id in &ids {
        assert!(await_wait(&cluster, id, "month").get("retry_reopens").is_none());
    }
}

#[test]
fn every_kind_of_retry_can_keep_a_timeout() {
    let cluster = Cluster::start("keep waits", 1, &[]);
    let ids @ [one, workflow, by_http, workflow_by_http, _] = &failed_billings(&cluster);
    let post = |path: &str, body| call(cluster.addr(1), "POST", path, &body).status;
    for args in ["retry --restart", "purge"] {
        assert_eq!(shell(&cluster, &format!("raftq dead {args} --keep-waits {one}")).0, 2);
    }
    assert_eq!(post("jobs:retry", json!({"ids": [one], "keep_waits": true, "restart": true})), 400);
    assert_eq!(post(&format!("workflows/{one}:cancel"), json!({"keep_waits": true})), 400);

    assert_eq!(post("jobs:retry", json!({"ids": [by_http], "keep_waits": true})), 200);
    let route = format!("workflows/{workflow_by_http}:retry");
    assert_eq!(post(&route, json!({"keep_waits": true})), 200);
    for args in [
        format!("dead retry {one}"),
        format!("workflow retry {workflow}"),
        "dead retry --all".into(),
    ] {
        let said = notices(&cluster, &format!("{args} --keep-waits"));
        assert!(!said.contains("again"), "{said}");
    }
    for id in ids {
        assert_eq!(cluster.json(&["wait", id])["stdout"], "no\n");
    }
}

#[test]
fn repair_skips_and_names_a_child_whose_failure_is_kept() {
    let cluster = Cluster::start("kept failure", 1, &[]);
    let parent = submit(&cluster, &[], PURCHASE);
    await_failure(&cluster, &parent);
    let child = cluster.json(&["get", &parent])["signals"][0]["child"].as_str().unwrap().to_owned();
    let page = |path: String| get(cluster.addr(1), &path).text();
    assert!(page(format!("/jobs/{parent}")).contains("unless you also retry its child"));
    assert!(page(format!("/workflows/{child}")).contains(">Failed</span><div class=\"actions\">"));
    for name in ["card", "invoice"] {
        fs::write(cluster.dir().join(name), "").unwrap();
    }
    let skipped = format!("skipped job {child}");
    assert!(notices(&cluster, &format!("workflow retry {child} --keep-waits")).contains(&skipped));
    assert_eq!(cluster.json(&["wait", &parent])["stdout"], "invoiced\n");

    for args in [format!("workflow retry {parent}"), "dead retry --all".into()] {
        assert!(notices(&cluster, &args).contains(&skipped), "{args}");
    }
    let retried = call(cluster.addr(1), "POST", &format!("workflows/{parent}:retry"), &json!({}));
    assert_eq!(retried.json()["abandoned"], json!([child]));
    assert_eq!(cluster.json(&["get", &child])["attempt"], 1);
    assert!(page(format!("/jobs/{child}")).contains("has given up on this job"));
    let workflow = page(format!("/workflows/{child}"));
    assert!(workflow.contains(">Completed</span><div class=\"actions\"></div>"), "{workflow}");
    assert!(!page("/workflows".into()).contains(">Failed</span>"));

    assert!(notices(&cluster, &format!("dead retry {child}")).contains("has given up on it"));
    until("the child runs", || {
        (cluster.json(&["get", &child])["status"] == "completed").then_some(())
    });
}

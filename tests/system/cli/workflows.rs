//! Showing, retrying and cancelling a workflow from any of its jobs.

use async_std::task::block_on;
use raftq::{Client, Job};
use serde_json::json;

use crate::support::gate::{Gate, submit};
use crate::support::harness::Cluster;

#[test]
fn workflow_retry_reruns_the_failed_jobs_of_every_stage() {
    let cluster = Cluster::start("workflow retry", 1, &[]);
    let fixed = cluster.dir().join("fixed");
    let first = submit(&cluster, &["--meta", "task=fetch"], "true");
    let work = |script: &str| submit(&cluster, &["--meta", "task=work", "--after", &first], script);
    let (good, bad) = (work("true"), work(&format!("test -e '{}' || exit 7", fixed.display())));
    let join = submit(&cluster, &["--after", &good, "--after", &bad], "true");
    let last = submit(&cluster, &["--after", &join], "true");
    cluster.raftq(&["wait", &good, &last]);

    let shown = cluster.ok(&["workflow", "show", &last]);
    assert!(
        shown.contains(&format!("first failed: work, job {bad}: exited with code 7")),
        "{shown}"
    );
    let workflow = cluster.json(&["workflow", "show", &first]);
    assert_eq!(workflow["stages"][1]["counts"]["failed"], 1);
    assert_eq!(workflow["stages"][2]["after"], json!([1]));

    std::fs::write(fixed, "").unwrap();
    assert_eq!(cluster.ok(&["workflow", "retry", &good]), "3\n");
    cluster.ok(&["wait", &last]);
    assert_eq!(cluster.json(&["get", &good])["attempt"], 1);
    assert_eq!(cluster.ok(&["workflow", "retry", &good]), "0\n");
}

#[test]
fn workflow_retry_fails_and_names_the_job_that_holds_its_unique_key() {
    let cluster = Cluster::start("workflow key", 1, &[]);
    let gate = Gate::new(&cluster, "gate");
    let first = submit(&cluster, &["--unique", "key"], "false");
    let second = submit(&cluster, &["--after", &first], "true");
    cluster.raftq(&["wait", &second]);
    let holder = submit(&cluster, &["--unique", "key"], &gate.shell());
    let retry = cluster.raftq(&["workflow", "retry", &second]);
    let error = String::from_utf8_lossy(&retry.stderr);
    assert!(
        !retry.status.success() && error.contains(&first) && error.contains(&holder),
        "{error}"
    );
    gate.open();
}

#[test]
fn retry_with_a_purged_prerequisite_fails_and_suggests_ignore_after() {
    let cluster = Cluster::start("workflow purged", 1, &[]);
    let first = submit(&cluster, &[], "false");
    let second = submit(&cluster, &["--after", &first], "true");
    cluster.raftq(&["wait", &second]);
    cluster.ok(&["dead", "purge", &first]);
    let retry = cluster.raftq(&["workflow", "retry", &second]);
    let error = String::from_utf8_lossy(&retry.stderr);
    assert!(!retry.status.success() && error.contains("--ignore-after"), "{error}");
}

#[test]
fn retry_with_a_purged_batch_member_needs_ignore_after() {
    let cluster = Cluster::start("workflow purged member", 1, &[]);
    let callback = cluster.ok(&["batch", "open", "--after-failed", "fail", "--", "true"]);
    let callback = callback.trim();
    let member = submit(&cluster, &["--in-batch", callback], "false");
    cluster.ok(&["batch", "close", callback]);
    cluster.raftq(&["wait", callback]);
    cluster.ok(&["dead", "purge", &member]);
    let retry = cluster.raftq(&["workflow", "retry", callback]);
    let error = String::from_utf8_lossy(&retry.stderr);
    assert!(!retry.status.success() && error.contains("--ignore-after"), "{error}");
    cluster.ok(&["dead", "retry", "--ignore-after", callback]);
    cluster.ok(&["wait", callback]);
}

#[test]
fn closing_a_batch_reports_a_finished_callback() {
    let cluster = Cluster::start("late close", 1, &[]);
    let open = |flags: &[&str]| {
        cluster.ok(&[&["batch", "open"], flags, &["--", "true"]].concat()).trim().to_string()
    };
    let (timely, rejected, expired) =
        (open(&["--tag", "absent"]), open(&[]), open(&["--ttl", "1ms"]));
    cluster.ok(&["cancel", &rejected]);
    cluster.raftq(&["wait", &expired]);
    for (id, status) in [(timely, "pending"), (rejected, "cancelled"), (expired, "failed")] {
        let output = cluster.raftq(&["batch", "close", &id]);
        let (line, note) = (String::from_utf8(output.stdout), String::from_utf8(output.stderr));
        let (line, note) = (line.unwrap(), note.unwrap());
        assert!(output.status.success() && !line.contains("last job"), "{line}{note}");
        assert_eq!(
            note.contains("already") && note.contains(status),
            status != "pending",
            "{note}"
        );
        let closed = cluster.ok(&["batch", "close", "--json", &id]);
        assert_eq!(serde_json::from_str::<serde_json::Value>(&closed).unwrap()["status"], status);
    }
}

#[test]
fn large_workflow_is_cancelled_and_retried_completely() {
    let cluster = Cluster::start("workflow large", 1, &[]);
    let client = Client::builder().seeds([cluster.addr(1)]).build().unwrap();
    block_on(async {
        let root = client.submit(Job::payload("idle", "")).await.unwrap().id;
        let jobs = (0..1500).map(|_| Job::payload("idle", "").after([root]));
        assert!(client.submit_batch(jobs).await.unwrap().iter().all(Result::is_ok));
        assert_eq!(client.cancel_workflow(root).await.unwrap(), 1501);
        assert_eq!(client.workflow(root).await.unwrap().counts.cancelled, 1501);
        assert_eq!(client.retry_workflow(root).await.unwrap(), 1501);
        assert_eq!(client.workflow(root).await.unwrap().counts.pending, 1501);
    });
}

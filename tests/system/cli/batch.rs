//! The `batch` subcommand and job dependencies, against a fake node.

use raftq::jobs::dependencies::{AfterFailed, JobIds, Members};
use raftq::jobs::job::{JobView, NewJob, Status};
use raftq::jobs::options::Options;
use raftq::types::JobId;
use raftq::wire::message::{Refusal, Reply, Request, Submitted};

use crate::cli::fake_node::{FakeNode, ID, job, json, stderr, stdout};

const PLAIN: JobId = JobId([0xcd; 16]);

fn members() -> Members {
    Members { open: 1, completed: 2, failed: 1, closed: true, ..Members::default() }
}

/// Accepts every job without a unique key. [`PLAIN`] owns all unique keys, and [`ID`] is a batch
/// callback.
fn node() -> FakeNode {
    FakeNode::new(move |request| match request {
        Request::SubmitJob(NewJob { options: Some(asked), .. }) if asked.unique.is_some() => {
            Some(Reply::Submitted(Submitted { id: PLAIN, created: false, index: None }))
        }
        Request::SubmitJob(NewJob { id, .. }) => {
            Some(Reply::Submitted(Submitted { id: *id, created: true, index: None }))
        }
        Request::CloseBatch { id: ID } => Some(Reply::BatchClosed(members(), None)),
        Request::CloseBatch { .. } => {
            Some(Reply::Refused(Refusal::failed_precondition("the job is no callback of a batch")))
        }
        Request::GetJob { id: ID, .. } => Some(Reply::Job(Box::new(JobView {
            members: Some(members()),
            worker: None,
            fence: None,
            started_ms: None,
            options: Options::shared(Options { hold: true, ..Options::default() }),
            ..job(ID, Status::Pending)
        }))),
        Request::GetJob { id, .. } => Some(Reply::Job(Box::new(JobView {
            waits_for: 1,
            worker: None,
            fence: None,
            started_ms: None,
            options: Options::shared(Options {
                after: JobIds::new([ID]),
                after_failed: Some(AfterFailed::Run),
                batch: Some(JobId([0xef; 16])),
                ..Options::default()
            }),
            ..job(*id, Status::Pending)
        }))),
        _ => None,
    })
}

fn submitted(node: &FakeNode) -> Options {
    let asked = node.received();
    let job = asked.iter().rev().find_map(|request| match request {
        Request::SubmitJob(job) => Some(job),
        _ => None,
    });
    job.and_then(|job| job.options.as_deref().cloned()).unwrap_or_default()
}

#[test]
fn batch_open_submits_the_callback_and_prints_its_id() {
    let node = node();
    let id = ID.to_string();
    let words = ["batch", "open", "--id", &id, "--after-failed", "fail", "--", "./report"];
    let output = node.raftq(&words);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert_eq!(stdout(&output), format!("{id}\n"));
    let expected =
        Options { hold: true, after_failed: Some(AfterFailed::Fail), ..Options::default() };
    assert_eq!(submitted(&node), expected);
    let output = node.raftq(&["batch", "open", "--batch", "/dev/null"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("--in-batch ID"), "{}", stderr(&output));
}

#[test]
fn submit_sends_prerequisites_and_batch() {
    let node = node();
    let (one, other) = (ID.to_string(), PLAIN.to_string());
    let both = format!("{other},{one}");
    let words = ["submit", "--after", &both, "--after", &one, "--in-batch", &one, "--", "true"];
    let output = node.raftq(&words);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let expected =
        Options { after: JobIds::ordered([PLAIN, ID]), batch: Some(ID), ..Options::default() };
    assert_eq!(submitted(&node), expected);
    for (words, part) in [
        (["--after", "xyz", "--", "true"], "xyz"),
        (["--after-failed", "perhaps", "--", "true"], "fail, cancel or run"),
        (["--after-failed", "run", "--", "true"], "set the `after` option"),
    ] {
        let output = node.raftq(&[&["submit"], &words[..]].concat());
        assert_eq!(output.status.code(), Some(2), "{words:?}");
        assert!(stderr(&output).contains(part), "{}", stderr(&output));
    }
}

#[test]
fn batch_close_and_batch_show_print_job_counts() {
    let node = node();
    let id = ID.to_string();
    let output = node.raftq(&["batch", "close", &id]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert_eq!(stdout(&output), "4 jobs: 1 open, 2 completed, 1 failed; closed\n");
    let output = node.raftq(&["batch", "show", &id, "--json"]);
    let expected = serde_json::json!({
        "id": id, "status": "pending", "submitted": 4, "open": 1, "completed": 2, "failed": 1,
        "cancelled": 0, "closed": true, "released": false
    });
    assert_eq!(json(&output), expected);
    let plain = PLAIN.to_string();
    let output = node.raftq(&["batch", "close", &plain]);
    assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
    let output = node.raftq(&["batch", "show", &plain]);
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("is not a batch"), "{}", stderr(&output));
}

#[test]
fn unique_key_conflict_says_if_the_existing_job_is_outside_the_batch() {
    let node = node();
    let (id, own) = (ID.to_string(), "ef".repeat(16));
    for (batch, is_outside) in [(&id, true), (&own, false)] {
        let words = ["submit", "--unique", "k", "--in-batch", batch, "--", "true"];
        let output = node.raftq(&words);
        assert_eq!(stdout(&output), format!("{PLAIN}\n"), "{}", stderr(&output));
        let told = stderr(&output);
        let holder =
            format!("the key 'k' belongs to job {PLAIN}, which runs `echo 'a b'`, not yours");
        assert!(told.contains(&holder), "{told}");
        assert_eq!(told.contains(&format!("it is not in batch {batch}")), is_outside, "{told}");
    }
}

#[test]
fn waiting_job_shows_its_prerequisites() {
    let node = node();
    let output = node.raftq(&["get", &PLAIN.to_string(), "--json"]);
    let told = json(&output);
    assert_eq!(told["after"], serde_json::json!([ID.to_string()]));
    assert_eq!((&told["after_failed"], &told["waits_for"]), (&"run".into(), &1.into()));
    assert_eq!(told["batch"], "ef".repeat(16));
    assert!(told.get("members").is_none());
    let told = json(&node.raftq(&["get", &ID.to_string(), "--json"]));
    assert_eq!(told["members"]["open"], 1);
    let text = stdout(&node.raftq(&["show", &ID.to_string()]));
    assert!(text.contains("batch      4 jobs: 1 open"), "{text}");
    assert!(text.contains("waits for other jobs"), "{text}");
}

//! Waits for jobs that are purged while other jobs of the same wait still run.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use raftq::client::blocking::Client;
use raftq::jobs::job::{JobView, Status};
use raftq::types::{JobId, Millis};
use raftq::wire::message::{Refusal, Reply, Request};

use crate::cli::fake_node::{FakeNode, ID, job, stderr, stdout, submitted};
use crate::support::harness::WAIT_TIMEOUT;

/// More ids than fit in two requests.
const JOBS: usize = 2500;

fn ids() -> Vec<JobId> {
    (1..=JOBS as u64).map(|number| JobId::new(Millis(number), 0)).collect()
}

fn completed(id: JobId) -> JobView {
    JobView { output: Bytes::from(format!("{id}\n")), ..job(id, Status::Completed) }
}

/// Purges each result once it has sent it, and has room for `room` results in a response. The
/// first `slow` jobs run until the results of all others have been collected.
fn node_that_purges_results(slow: usize, room: usize) -> FakeNode {
    let slow: BTreeSet<JobId> = ids().into_iter().take(slow).collect();
    let sent = Mutex::new(BTreeSet::new());
    FakeNode::new(move |request| match request {
        Request::SubmitBatch(jobs) => {
            Some(Reply::SubmittedBatch(jobs.iter().map(|job| Ok(submitted(job))).collect()))
        }
        Request::WaitJobs { ids, .. } => {
            let mut sent = sent.lock().unwrap();
            let is_slow = sent.len() < JOBS - slow.len();
            let result = |(at, &id): (usize, &JobId)| match id {
                _ if at >= room => Err(Refusal::exhausted("no room in this answer", 0)),
                _ if is_slow && slow.contains(&id) => Ok(job(id, Status::Running)),
                _ if sent.insert(id) => Ok(completed(id)),
                _ => Err(Refusal::not_found("purged")),
            };
            Some(Reply::Waited(ids.iter().enumerate().map(result).collect()))
        }
        _ => Some(Reply::Workers(Vec::new())),
    })
}

fn lines(line: impl Fn(JobId) -> String) -> String {
    ids().into_iter().map(|id| line(id) + "\n").collect()
}

const CASES: [(usize, usize); 3] = [(1, usize::MAX), (1100, usize::MAX), (300, 200)];

#[test]
fn wait_collects_every_result_before_the_node_purges_it() {
    for (slow, room) in CASES {
        let input = lines(|id| id.to_string());
        let node = node_that_purges_results(slow, room);
        let output = node.raftq_in(&["wait", "--timeout", "30s", "-"], input.as_bytes());
        assert_eq!(output.status.code(), Some(0), "{slow}: {}", stderr(&output));
        assert_eq!(stdout(&output), lines(|id| format!("{id}  completed  exit code 0")));
    }
}

#[test]
fn library_wait_collects_every_result_before_the_node_purges_it() {
    for (slow, room) in CASES {
        let node = node_that_purges_results(slow, room);
        let client = Client::builder().seeds([node.addr.clone()]).build().unwrap();
        let jobs = client.wait(&ids(), Some(WAIT_TIMEOUT)).unwrap();
        let outputs: Vec<Bytes> = jobs.into_iter().map(|job| job.unwrap().output).collect();
        assert_eq!(outputs.concat(), lines(|id| id.to_string()).as_bytes(), "{slow}");
    }
}

#[test]
fn client_wait_returns_every_job_when_the_timeout_is_zero() {
    let node = node_that_purges_results(300, 200);
    let client = Client::builder().seeds([node.addr.clone()]).build().unwrap();
    let jobs = client.wait(&ids(), Some(std::time::Duration::ZERO)).unwrap();
    assert_eq!(jobs.into_iter().map(|job| job.unwrap().id).collect::<Vec<_>>(), ids());
}

#[test]
fn batch_submit_with_wait_prints_every_output_in_order() {
    let batch = lines(|id| format!(r#"{{"command":["true"],"id":"{id}"}}"#));
    let args = ["submit", "--timeout", "30s", "--wait", "--batch", "-"];
    let output = node_that_purges_results(1100, usize::MAX).raftq_in(&args, batch.as_bytes());
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert_eq!(stdout(&output), lines(|id| id.to_string()));
}

#[test]
fn wait_for_one_job_sends_one_check_and_one_long_poll() {
    let polls = AtomicUsize::new(0);
    let node = FakeNode::new(move |_request| {
        let is_first = polls.fetch_add(1, Ordering::Relaxed) == 0;
        let status = if is_first { Status::Running } else { Status::Completed };
        Some(Reply::Waited(vec![Ok(job(ID, status))]))
    });
    assert!(node.raftq(&["wait", "--timeout", "1m", &ID.to_string()]).status.success());
    let poll = |wait_ms| Request::WaitJobs { ids: vec![ID], wait_ms };
    assert_eq!(node.received(), [poll(0), poll(6000)]);
}

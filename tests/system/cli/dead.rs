//! `dead`, `show` and job options, against a fake node.

use raftq::jobs::job::{AttemptView, Body, JobView, NewJob, Status};
use raftq::jobs::options::{Options, Tags};
use raftq::types::{Fence, Index, JobId, Millis, NodeId, QueueName, Tag, WorkerId};
use raftq::wire::message::{Code, Refusal, Reply, Request};

use crate::cli::fake_node::{self, FakeNode, ID, job, json, node_that_refuses, stderr, stdout};

const DONE: JobId = JobId([0x11; 16]);
const GONE: JobId = JobId([0x22; 16]);
const STOPPED: JobId = JobId([0x33; 16]);

/// Number of failed jobs that the fake node lists.
const FAILED: u8 = 5;

fn failed(n: u8) -> JobView {
    JobView {
        error: Some(format!("exited with code 3\nand {}", "more ".repeat(50))),
        ..job(JobId([n; 16]), Status::Failed)
    }
}

/// [`ID`] has failed, [`DONE`] has completed and [`STOPPED`] is cancelled. Lists failed jobs two
/// per page, and accepts every retry and purge.
fn node() -> FakeNode {
    let view = |id: &JobId| match *id {
        DONE => Ok(job(DONE, Status::Completed)),
        STOPPED => Ok(job(STOPPED, Status::Cancelled)),
        GONE => Err(Refusal::new(Code::NotFound, "no such job")),
        id => Ok(job(id, Status::Failed)),
    };
    FakeNode::new(move |request| match request {
        Request::ListJobs(filter) => {
            assert_eq!(filter.status, Some(Status::Failed), "only these are listed");
            let first = filter.after.map_or(1, |id| id.0[0] + 1);
            let limit = u8::try_from(filter.limit.min(2)).unwrap();
            let last = (first + limit - 1).min(FAILED);
            let jobs = (first..=last).map(failed).collect();
            Some(Reply::Jobs { jobs, more: last < FAILED, after: Some(JobId([last; 16])) })
        }
        Request::WaitJobs { ids, wait_ms: 0 } => {
            Some(Reply::Waited(ids.iter().map(view).collect()))
        }
        Request::GetJob { id, .. } => Some(match view(id) {
            Ok(job) => Reply::Job(Box::new(job)),
            Err(refusal) => Reply::Refused(refusal),
        }),
        Request::RetryJobs { ids, .. } => {
            Some(Reply::Retried(ids.iter().map(|_| Ok(())).collect()))
        }
        Request::PurgeJobs { ids } => Some(Reply::Purged(ids.iter().map(|_| Ok(())).collect())),
        _ => None,
    })
}

/// Returns the ids in all retry and purge requests.
fn retried_or_purged(node: &FakeNode) -> Vec<JobId> {
    let ids = node.received().into_iter().filter_map(|request| match request {
        Request::RetryJobs { ids, .. } | Request::PurgeJobs { ids } => Some(ids),
        _ => None,
    });
    ids.flatten().collect()
}

#[test]
fn dead_jobs_are_listed_page_by_page_with_a_short_error() {
    let node = node();
    let output = node.raftq(&["dead", "list", "--queue", "mail"]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let text = stdout(&output);
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 6, "a header and five jobs:\n{text}");
    assert!(lines[0].starts_with("ID") && lines[0].contains("ATTEMPTS  FAILED"), "{text}");
    assert!(lines[1].ends_with("1970-01-01T00:00:00.003Z  exited with code 3~"), "{text}");
    let filters: Vec<_> = node
        .received()
        .into_iter()
        .filter_map(|request| match request {
            Request::ListJobs(filter) => filter.queue,
            _ => None,
        })
        .collect();
    assert_eq!(filters, vec![QueueName::new("mail").unwrap(); 3]);
    let output = node.raftq(&["dead", "list", "--limit", "2", "--json"]);
    assert_eq!(stdout(&output).lines().count(), 2);
    assert!(
        stderr(&output).contains(&format!("--after {}", JobId([2; 16]))),
        "{}",
        stderr(&output)
    );
}

#[test]
fn dead_retry_and_purge_skip_jobs_that_have_not_failed_by_default() {
    let [one, done, gone, stopped] = [ID, DONE, GONE, STOPPED].map(|id| id.to_string());
    for (verb, word) in [("retry", "pending"), ("purge", "purged")] {
        let node = node();
        let output = node.raftq(&["dead", verb, &done, &one, &gone, &stopped]);
        assert_eq!(output.status.code(), Some(3), "{}", stderr(&output));
        let left = if verb == "retry" { "not retried" } else { "not purged" };
        let lines =
            format!("{done}  {left}\n{one}  {word}\n{gone}  not found\n{stopped}  {left}\n");
        assert_eq!(stdout(&output), lines);
        let text = stderr(&output);
        assert!(text.contains(&format!("job {done}: it is completed, not failed")), "{text}");
        assert!(text.contains(&format!("job {stopped}: it is cancelled")), "{text}");
        assert_eq!(retried_or_purged(&node), [ID]);

        let output = node.raftq(&["dead", verb, &done]);
        assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
        assert_eq!(retried_or_purged(&node), [ID], "nothing to do is nothing sent");
        let object = json(&node.raftq(&["dead", verb, "--json", &one]));
        assert_eq!(object, serde_json::json!({"id": one, "status": word}));
        node.raftq(&["dead", verb, "--cancelled", &done, &stopped]);
        assert_eq!(retried_or_purged(&node), [ID, ID, STOPPED]);
    }
}

#[test]
fn all_flag_visits_every_page_of_dead_jobs_once_and_prints_the_count() {
    for (verb, word) in [("retry", "retried"), ("purge", "purged")] {
        let node = node();
        let output = node.raftq(&["dead", verb, "--all"]);
        assert_eq!(
            (output.status.code(), stdout(&output).as_str()),
            (Some(0), "5\n"),
            "{}",
            stderr(&output)
        );
        let all: Vec<JobId> = (1..=FAILED).map(|n| JobId([n; 16])).collect();
        assert_eq!(retried_or_purged(&node), all);
        assert!(stderr(&output).contains("5 of 5 jobs"), "{}", stderr(&output));
        let object = json(&node.raftq(&["dead", verb, "--all", "--json"]));
        assert_eq!(object, serde_json::json!({word: 5, "left": 0}));
    }
}

/// Returns an id that sorts by `n`.
fn nth(n: u32) -> JobId {
    let mut id = [0; 16];
    id[..4].copy_from_slice(&n.to_be_bytes());
    JobId(id)
}

/// Lists `count` failed jobs, which remain failed after a retry.
fn many(count: u32, answer: impl Fn(&[JobId]) -> Reply + Send + Sync + 'static) -> FakeNode {
    let seen = |id: JobId| JobView { past: Vec::new(), ..job(id, Status::Failed) };
    FakeNode::new(move |request| match request {
        Request::ListJobs(filter) => {
            let ids: Vec<JobId> =
                (0..count).map(nth).filter(|id| Some(*id) > filter.after).collect();
            let page = ids.iter().take(filter.limit as usize);
            let more = ids.len() > filter.limit as usize;
            let after = page.clone().next_back().copied();
            Some(Reply::Jobs { jobs: page.map(|id| seen(*id)).collect(), more, after })
        }
        Request::WaitJobs { ids, .. } => {
            Some(Reply::Waited(ids.iter().map(|id| Ok(seen(*id))).collect()))
        }
        Request::RetryJobs { ids, .. } | Request::PurgeJobs { ids } => Some(answer(ids)),
        _ => None,
    })
}

#[test]
fn all_flag_skips_dead_jobs_that_changed_meanwhile() {
    let again =
        |id: &JobId| JobView { finished_ms: Some(Millis(9999)), ..job(*id, Status::Failed) };
    let node = FakeNode::new(move |request| match request {
        Request::ListJobs(_) => {
            let jobs = (1..=3).map(failed).collect();
            Some(Reply::Jobs { jobs, more: false, after: None })
        }
        Request::WaitJobs { ids, .. } => Some(Reply::Waited(vec![
            Ok(job(ids[0], Status::Completed)),
            Ok(again(&ids[1])),
            Ok(failed(3)),
        ])),
        Request::PurgeJobs { ids } => Some(Reply::Purged(vec![Ok(()); ids.len()])),
        _ => None,
    });
    let output = node.raftq(&["dead", "purge", "--all"]);
    assert_eq!((output.status.code(), stdout(&output).as_str()), (Some(0), "1\n"));
    assert_eq!(retried_or_purged(&node), [JobId([3; 16])]);
}

#[test]
fn retry_all_skips_jobs_that_were_cancelled_meanwhile() {
    let is_cancelled = |id: &JobId| [nth(0), nth(299)].contains(id);
    let node = FakeNode::new(move |request| match request {
        Request::ListJobs(_) => {
            let jobs = (0..300).map(|n| job(nth(n), Status::Failed)).collect();
            Some(Reply::Jobs { jobs, more: false, after: None })
        }
        Request::WaitJobs { ids, .. } => {
            let status = |id| if is_cancelled(id) { Status::Cancelled } else { Status::Failed };
            Some(Reply::Waited(ids.iter().map(|id| Ok(job(*id, status(id)))).collect()))
        }
        Request::RetryJobs { ids, .. } => Some(Reply::Retried(vec![Ok(()); ids.len()])),
        _ => None,
    });
    let output = node.raftq(&["dead", "retry", "--all"]);
    assert_eq!((output.status.code(), stdout(&output).as_str()), (Some(0), "298\n"));
    let retry = Request::retrying((1..299).map(nth).collect());
    assert_eq!(node.received().last(), Some(&retry), "the other jobs are retried in one request");
}

#[test]
fn purge_all_that_times_out_reports_progress_and_how_to_resume() {
    let node = many(300, |ids| match ids.contains(&nth(0)) {
        true => {
            let was_retried = Refusal::new(Code::FailedPrecondition, "the job is pending");
            let mut results = vec![Ok(()); ids.len()];
            results[1] = Err(was_retried);
            Reply::Purged(results)
        }
        false => {
            Reply::Refused(Refusal::new(Code::DeadlineExceeded, "too late").with_unknown_outcome())
        }
    });
    let output = node.raftq(&["dead", "purge", "--all", "--queue", "q", "--timeout", "3s"]);
    assert_eq!(
        (output.status.code(), stdout(&output).as_str()),
        (Some(6), ""),
        "{}",
        stderr(&output)
    );
    let text = stderr(&output);
    assert!(text.contains(&format!("job {}: not purged: the job is pending", nth(1))), "{text}");
    assert!(text.contains("127 jobs purged, and then:"), "{text}");
    assert!(text.contains(&format!("dead purge --all --queue q --after {}", nth(127))), "{text}");
    let output = node.raftq(&["dead", "purge", "--all", "--after", &nth(299).to_string()]);
    assert_eq!(stdout(&output), "0\n", "{}", stderr(&output));
}

#[test]
fn retry_with_unknown_outcome_lists_every_job_id() {
    let node = FakeNode::new(|request| match request {
        Request::WaitJobs { ids, .. } => {
            Some(Reply::Waited(ids.iter().map(|id| Ok(job(*id, Status::Failed))).collect()))
        }
        _ => Some(Reply::Refused(
            Refusal::new(Code::DeadlineExceeded, "too late").with_unknown_outcome(),
        )),
    });
    let [one, other] = [ID, DONE].map(|id| id.to_string());
    let output = node.raftq(&["dead", "retry", &one, &other, "--timeout", "3s"]);
    assert_eq!(output.status.code(), Some(6), "{}", stderr(&output));
    for id in [one, other] {
        let named = format!("job {id}: it is unknown whether it was retried");
        assert!(stderr(&output).contains(&named), "{}", stderr(&output));
    }
}

#[test]
fn dead_show_accepts_only_failed_jobs() {
    let node = node();
    let output = node.raftq(&["dead", "show", &ID.to_string()]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert!(stdout(&output).contains("attempt 1 begins on node-1"), "{}", stdout(&output));
    let output = node.raftq(&["dead", "show", &DONE.to_string()]);
    assert_eq!((output.status.code(), stdout(&output).as_str()), (Some(1), ""));
    assert!(
        stderr(&output).contains(&format!("job {DONE}: it is completed")),
        "{}",
        stderr(&output)
    );
    assert_eq!(node.raftq(&["dead", "show", &GONE.to_string()]).status.code(), Some(3));
}

fn job_with_attempts() -> JobView {
    let past = |attempt: u32, error: &str, exit_code: Option<i32>| AttemptView {
        attempt,
        worker: Some(WorkerId::built_in(NodeId(2))),
        fence: Fence::new(Index(u64::from(attempt)), 0),
        started_ms: Millis(1000 * u64::from(attempt)),
        ended_ms: Millis(1000 * u64::from(attempt) + 250),
        exit_code,
        error: error.into(),
    };
    let options = Options {
        priority: 7,
        at_ms: Some(Millis(1500)),
        retries: 9,
        backoff_ms: 500,
        timeout_ms: Some(30_000),
        ttl_ms: Some(3_600_000),
        tags: Tags::new([Tag::new("gpu").unwrap()]),
        ..Options::default()
    };
    JobView {
        attempt: 4,
        fence: Some(Fence::new(Index(9), 0)),
        started_ms: Some(Millis(60_000)),
        finished_ms: Some(Millis(185_000)),
        exit_code: None,
        error: Some("killed by signal 9 (SIGKILL)\u{1b}[2J".into()),
        options: Some(options.into()),
        past: vec![past(2, "exited with code 3", Some(3)), past(3, "worker node-2 was lost", None)],
        ..job(ID, Status::Failed)
    }
}

fn node_of(job: JobView) -> FakeNode {
    FakeNode::new(move |request| match request {
        Request::GetJob { .. } => Some(Reply::Job(Box::new(job.clone()))),
        _ => None,
    })
}

#[test]
fn show_prints_the_timeline() {
    let node = node_of(job_with_attempts());
    let output = node.raftq(&["show", &ID.to_string()]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let expected = format!(
        "\
id         {ID}
queue      default
status     failed
job        echo 'a b'
priority   7
tags       gpu
retries    9, after 500ms at first, then up to 10m
timeout    30s
ttl        1h

1970-01-01T00:00:00.001Z  submitted, to start at 1970-01-01T00:00:01.500Z
                          attempt 1 is no longer kept
1970-01-01T00:00:02.000Z  attempt 2 begins on node-2
1970-01-01T00:00:02.250Z  attempt 2 ends after 250ms: exited with code 3
1970-01-01T00:00:03.000Z  attempt 3 begins on node-2
1970-01-01T00:00:03.250Z  attempt 3 ends after 250ms: worker node-2 was lost
1970-01-01T00:01:00.000Z  attempt 4 begins on node-1
1970-01-01T00:03:05.000Z  attempt 4 ends after 2m05s: killed by signal 9 (SIGKILL)?[2J
1970-01-01T00:03:05.000Z  failed
"
    );
    assert_eq!(stdout(&output), expected);
    let object = json(&node.raftq(&["show", &ID.to_string(), "--json"]));
    assert_eq!(object["timeline"].as_array().unwrap().len(), 6, "{object}");
    assert_eq!(object, json(&node.raftq(&["get", &ID.to_string(), "--json"])));
    let text = stdout(&node.raftq(&["get", &ID.to_string()]));
    for line in
        ["priority   7", "tags       gpu", "timeout    30s", "  1970-01-01T00:00:02.000Z  att"]
    {
        assert!(text.contains(line), "{line:?} is missing:\n{text}");
    }
}

#[test]
fn show_prints_the_wait_reason() {
    let text = |job: JobView| stdout(&node_of(job).raftq(&["show", &ID.to_string()]));
    let new = JobView { worker: None, fence: None, started_ms: None, ..job(ID, Status::Pending) };
    assert!(text(new.clone()).ends_with("now                       waits for its turn\n"));
    let held = JobView { held_ms: Some(Millis(86_400_000)), ..new };
    assert!(text(held.clone()).ends_with("  waits until 1970-01-02T00:00:00.000Z\n"));
    let got = stdout(&node_of(held).raftq(&["get", &ID.to_string()]));
    assert!(got.contains("waits      until 1970-01-02T00:00:00.000Z"), "{got}");
    let again =
        JobView { status: Status::Pending, finished_ms: None, error: None, ..job_with_attempts() };
    let again = text(again);
    assert!(again.ends_with("now                       attempt 4 waits for its turn\n"), "{again}");
    let runs = text(job(ID, Status::Running));
    assert!(runs.ends_with("now                       attempt 1 runs\n"), "{runs}");
    // The last attempt never started, so the error appears only on the final line.
    let expired = JobView {
        worker: None,
        fence: None,
        started_ms: None,
        exit_code: None,
        error: Some("not begun within its ttl of 1s".into()),
        ..job(ID, Status::Failed)
    };
    let expired = text(expired);
    assert!(expired.ends_with("Z  failed: not begun within its ttl of 1s\n"), "{expired}");
    assert!(!expired.contains("attempt"), "{expired}");
}

#[test]
fn submit_sends_the_given_options() {
    let node = fake_node::node_that_ends_jobs_as(Status::Completed);
    let output = node.raftq(&[
        "submit",
        "--id",
        &ID.to_string(),
        "--priority",
        "9",
        "--at",
        "2026-11-27T10:00:00Z",
        "--job-timeout",
        "30s",
        "--retries",
        "3",
        "--",
        "true",
    ]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let options = Options {
        priority: 9,
        at_ms: Some(Millis(1_795_773_600_000)),
        timeout_ms: Some(30_000),
        retries: 3,
        ..Options::default()
    };
    let body = Body::Command(vec!["true".into()]);
    let job =
        NewJob { options: Some(options.into()), ..NewJob::plain(ID, QueueName::default(), body) };
    assert_eq!(node.received(), [Request::SubmitJob(job)]);
}

/// Extracts the arguments of the retry command that stderr suggests, without `--addrs`.
fn suggested_retry(output: &std::process::Output) -> Vec<String> {
    let text = stderr(output);
    let (_, command) = text.split_once("(no duplicates): raftq --addrs ").unwrap();
    // No argument in these tests contains a space.
    command.split_whitespace().skip(1).map(String::from).collect()
}

#[test]
fn suggested_retry_command_submits_an_identical_job() {
    let sent = |args: &[&str]| {
        let node = node_that_refuses(Code::DeadlineExceeded, true);
        let output = node.raftq(args);
        assert_eq!(output.status.code(), Some(6), "{}", stderr(&output));
        let jobs: Vec<NewJob> = node
            .received()
            .into_iter()
            .filter_map(|request| match request {
                Request::SubmitJob(job) => Some(job),
                _ => None,
            })
            .collect();
        (jobs[0].clone(), suggested_retry(&output))
    };
    let id = ID.to_string();
    let asks = "--priority 0 --ttl 1h --job-timeout 1500ms --retries 3 --backoff 10s --backoff-max 1m \
        --tag zone=a --tag gpu";
    let check = |when: &str| {
        let words = format!("submit --timeout 3s --id {id} --queue q {asks} {when} -- true");
        let (job, words) = sent(&words.split(' ').collect::<Vec<_>>());
        let mut words: Vec<&str> = words.iter().map(String::as_str).collect();
        assert_eq!(words.contains(&"--in"), when == "--in 90s", "a delay stays one: {words:?}");
        assert!(!words.contains(&"23:59"), "tomorrow this is another time: {words:?}");
        words.splice(1..1, ["--timeout", "3s"]);
        assert_eq!(sent(&words).0, job, "{words:?}");
    };
    // Each run waits for its whole timeout.
    std::thread::scope(|scope| {
        for when in ["--in 90s", "--at 23:59", "--at 2026-11-27T11:00:00.5+01:00"] {
            scope.spawn(move || check(when));
        }
    });
}

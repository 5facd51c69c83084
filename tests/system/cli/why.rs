//! `why`, `list` filters and read consistency, against a fake node.

use std::io::{BufRead, BufReader};

use raftq::jobs::job::Status;
use raftq::jobs::queue_rules::Rate;
use raftq::jobs::reason::{Chosen, Explanation, Reason};
use raftq::types::{Fence, Index, JobId, Millis, QueueName, Tag, WorkerId};
use raftq::wire::message::{Code, Filter, Refusal, Reply, Request};
use raftq::wire::reads::Consistency;
use serde_json::json;

use crate::cli::fake_node::{FakeNode, ID, job, json, node_that_ends_jobs_as, stderr, stdout};

fn explained(status: Status, reasons: Vec<Reason>) -> Reply {
    let explanation = Explanation {
        id: ID,
        queue: QueueName::new("mail").unwrap(),
        status,
        // In the future, so the CLI computes durations from this time, not from its clock.
        now_ms: Millis(4_102_444_800_000),
        index: Index(130),
        reasons,
    };
    Reply::Explained(Box::new(explanation.into()))
}

fn node(status: Status, reasons: Vec<Reason>) -> FakeNode {
    FakeNode::new(move |request| match request.plain() {
        Request::WhyJob { id } if *id == ID => Some(explained(status, reasons.clone())),
        Request::WhyJob { .. } => Some(Reply::Refused(Refusal::not_found("no such job"))),
        _ => None,
    })
}

#[test]
fn why_prints_each_reason_with_its_time() {
    let reasons = vec![
        Reason::Paused { since_ms: Millis(4_102_444_740_000) },
        Reason::Rate {
            until_ms: Millis(4_102_444_800_600),
            rate: Rate { count: 100, per_ms: 60_000 },
        },
        Reason::Behind { priority: 5, ahead: 3, higher: 0, is_more: true },
        Reason::Other { name: "moon".into(), text: "The moon is\x1b[2J waning.".into() },
    ];
    let node = node(Status::Pending, reasons);
    let output = node.raftq(&["why", &ID.to_string()]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let expected = format!(
        "job {ID}, pending in queue mail\n  \
         Queue 'mail' has been paused for 1m00s. (2099-12-31T23:59:00.000Z)\n  \
         Queue 'mail' starts at most 100 jobs in 1m; the next starts in 600ms. (2100-01-01T00:00:00.600Z)\n  \
         Ahead of it: more than 3 jobs at priority 5.\n  \
         The moon is?[2J waning.\n"
    );
    assert_eq!(stdout(&output), expected);
    let output = node.raftq(&["why", "--json", &ID.to_string()]);
    let told = json(&output);
    assert_eq!(
        (&told["id"], &told["status"], &told["queue"], &told["index"]),
        (&json!(ID.to_string()), &json!("pending"), &json!("mail"), &json!(130))
    );
    assert_eq!(
        told["reasons"][0],
        json!({
            "reason": "queue_paused",
            "text": "Queue 'mail' has been paused for 1m00s.",
            "since_ms": 4_102_444_740_000_u64,
        })
    );
    assert_eq!(told["reasons"][1]["rate"], json!({"count": 100, "per_ms": 60_000}));
    assert_eq!(told["reasons"].as_array().unwrap().len(), 4);
}

#[test]
fn why_shows_the_worker_of_a_running_job_and_exact_large_numbers() {
    let running = Reason::Running {
        worker: WorkerId::new("node-3").unwrap(),
        since_ms: Millis(4_102_444_797_500),
        fence: Fence((1 << 60) + 1),
        attempt: 2,
        timeout_ms: Some(30_000),
        chosen: Chosen { running: 1, slots: 4, free_workers: 1 },
    };
    let node = node(Status::Running, vec![running]);
    let output = node.raftq(&["why", &ID.to_string()]);
    let shown = stdout(&output);
    assert!(
        shown.contains("Worker node-3 has been running it for 2.5s of at most 30s: attempt 2"),
        "{shown}"
    );
    assert!(shown.contains("with 1 of its 4 slots taken, the least loaded of 1 worker"), "{shown}");
    let told = json(&node.raftq(&["why", "--json", &ID.to_string()]));
    assert_eq!(told["reasons"][0]["fence"], json!(((1_u64 << 60) + 1).to_string()));
}

#[test]
fn why_subcommand_exits_with_3_for_an_unknown_job() {
    let node = node(Status::Pending, Vec::new());
    let output = node.raftq(&["why", &JobId([1; 16]).to_string()]);
    assert_eq!(output.status.code(), Some(3));
    assert!(stderr(&output).contains("no such job"), "{}", stderr(&output));
}

#[test]
fn reads_send_the_consistency_level_and_report_the_log_index() {
    let node = FakeNode::new(|request| {
        let reply = match request.plain() {
            Request::GetJob { id, .. } => Reply::Job(Box::new(job(*id, Status::Running))),
            Request::ListJobs(_) => {
                Reply::Jobs { jobs: vec![job(ID, Status::Running)], more: false, after: None }
            }
            Request::ListWorkers => Reply::Workers(Vec::new()),
            Request::ListQueues(_) => Reply::Queues { queues: Vec::new(), more: false },
            Request::WhyJob { .. } => return Some(explained(Status::Pending, vec![Reason::Next])),
            _ => return None,
        };
        Some(match request {
            Request::ReadAt { .. } => Reply::ReadAt { index: Index(77), reply: Box::new(reply) },
            _ => reply,
        })
    });
    let id = ID.to_string();
    let verbs: [&[&str]; 6] =
        [&["get", &id], &["show", &id], &["list"], &["workers"], &["queue", "list"], &["why", &id]];
    for verb in verbs {
        let plain = node.raftq(verb);
        assert_eq!((plain.status.code(), stderr(&plain)), (Some(0), String::new()), "{verb:?}");
        assert!(!matches!(node.received().last(), Some(Request::ReadAt { .. })), "{verb:?}");
        for (option, wanted) in [
            (&["--stale"][..], Consistency::Stale),
            (&["--min-index", "70"], Consistency::MinIndex(Index(70))),
            (&["--at-index", "69"], Consistency::AtIndex(Index(69))),
            (&["--show-index"], Consistency::Linearizable),
        ] {
            let output = node.raftq(&[verb, option].concat());
            let mut same = stdout(&plain);
            if option.contains(&"--at-index") {
                // A historical read prints "then" instead of "now".
                same = same.replace("now ", "then");
                assert_eq!(same != stdout(&plain), verb.contains(&"show"), "{same}");
            }
            assert_eq!(stdout(&output), same, "the same, however it is read");
            let asked = node.received().pop();
            let Some(Request::ReadAt { consistency, .. }) = asked else { panic!("{asked:?}") };
            assert_eq!(consistency, wanted);
            let index = if verb.contains(&"why") { 130 } else { 77 };
            let told = if option == ["--show-index"] {
                format!("raftq: read at index {index}\n")
            } else {
                String::new()
            };
            assert_eq!(stderr(&output), told, "{verb:?} {option:?}");
        }
    }
    for both in [["--stale", "--min-index=1"], ["--at-index=1", "--min-index=1"]] {
        let output = node.raftq(&[&["list"], &both[..]].concat());
        assert_eq!(output.status.code(), Some(2), "one or the other");
    }
    let output = node.raftq(&["list", "--at-index", "1", "--watch"]);
    assert_eq!(output.status.code(), Some(2), "the past does not change");
}

/// Nodes retain different amounts of history.
#[test]
fn historical_read_tries_nodes_until_one_has_the_history() {
    let forgetful = || {
        FakeNode::new(|_| {
            Some(Reply::Refused(Refusal::new(Code::FailedPrecondition, "entry 69 is too long ago")))
        })
    };
    let page = Reply::Jobs { jobs: vec![job(ID, Status::Running)], more: false, after: None };
    let old = FakeNode::new(move |_| {
        Some(Reply::ReadAt { index: Index(69), reply: Box::new(page.clone()) })
    });
    let (first, last, mut all) = (forgetful(), forgetful(), forgetful());
    let mut list = |nodes: &[&FakeNode], at| {
        let addrs: Vec<_> = nodes.iter().map(|node| node.addr.clone()).collect();
        all.addr = addrs.join(",");
        let output = all.raftq(&["list", "--at-index", at]);
        (output.status.code(), stdout(&output).lines().count(), stderr(&output))
    };
    assert_eq!(list(&[&first, &old, &last], "69"), (Some(0), 2, String::new()));
    assert_eq!(list(&[&first, &old, &last], "69.4"), (Some(0), 2, String::new()), "a position");
    let (code, _, text) = list(&[&first, &last], "69");
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains("too long ago"), "{text}");
}

#[test]
fn why_at_an_index_computes_durations_as_of_that_log_entry() {
    let paused = Explanation {
        now_ms: Millis(100_000),
        reasons: vec![Reason::Paused { since_ms: Millis(90_000) }],
        id: ID,
        queue: QueueName::new("mail").unwrap(),
        status: Status::Pending,
        index: Index(69),
    };
    let node = FakeNode::new(move |_| Some(Reply::Explained(Box::new(paused.clone().into()))));
    let id = ID.to_string();
    let then = stdout(&node.raftq(&["why", &id, "--at-index", "69"]));
    assert!(then.contains("has been paused for 10.0s"), "{then}");
    let now = stdout(&node.raftq(&["why", &id]));
    assert!(!now.contains("for 10.0s"), "{now}");
}

#[test]
fn list_sends_its_filters_and_continues_past_empty_pages() {
    let node = FakeNode::new(|request| match request {
        Request::ListJobs(filter) => {
            let after = filter.after.map_or(0, |id| id.0[0]);
            // Only every third page has a job.
            let is_there = after % 3 == 2;
            let jobs =
                if is_there { vec![job(JobId([after; 16]), Status::Failed)] } else { vec![] };
            let next = Some(JobId([after + 1; 16]));
            Some(Reply::Jobs { jobs, more: after < 20, after: next })
        }
        _ => None,
    });
    let args = ["list", "--tag", "gpu", "--text", "a b", "--until", "2026-11-27T10:00:00Z"];
    let output = node.raftq(&args);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert_eq!(stdout(&output).lines().count(), 1 + 7, "{}", stdout(&output));
    let asked = node.received();
    let Some(Request::ListJobs(filter)) = asked.first() else { panic!("{asked:?}") };
    let expected = Filter {
        limit: 100,
        tag: Tag::new("gpu").ok(),
        text: Some("a b".into()),
        until_ms: Some(Millis(1_795_773_600_000)),
        previews: true,
        ..Filter::default()
    };
    assert_eq!(**filter, expected);
    // At the limit, the CLI stops and prints how to continue.
    let output = node.raftq(&["list", "--limit", "2", "--since", "10m"]);
    assert_eq!(stdout(&output).lines().count(), 3, "{}", stdout(&output));
    assert!(
        stderr(&output).contains(&format!("--after {}", JobId([6; 16]))),
        "{}",
        stderr(&output)
    );
    let since = node.received().into_iter().rev().find_map(|request| match request {
        Request::ListJobs(filter) => filter.since_ms,
        _ => None,
    });
    let wall = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis();
    let ago_ms = wall - u128::from(since.unwrap().0);
    assert!((600_000..660_000).contains(&ago_ms), "{ago_ms}");
}

#[test]
fn list_stops_when_the_cursor_does_not_advance() {
    let node = FakeNode::new(|request| match request {
        Request::ListJobs(_) => Some(Reply::Jobs { jobs: Vec::new(), more: true, after: Some(ID) }),
        _ => None,
    });
    let output = node.raftq(&["list"]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert_eq!(node.received().len(), 2);
}

#[test]
fn list_rejects_invalid_filters() {
    let node = node_that_ends_jobs_as(Status::Completed);
    let long = "x".repeat(257);
    for (args, why) in [
        (["--text", ""], "leave it out"),
        (["--text", &long], "at most 256"),
        (["--since", "lately"], "10m for ten minutes ago"),
        (["--watch", "--json"], "--watch prints only tables"),
    ] {
        let output = node.raftq(&[&["list"], &args[..]].concat());
        assert_eq!(output.status.code(), Some(2), "{args:?}");
        assert!(stderr(&output).contains(why), "{args:?}: {}", stderr(&output));
    }
    assert!(node.received().is_empty());
}

#[test]
fn watched_list_without_a_terminal_appends_tables() {
    let node = FakeNode::new(|request| match request {
        Request::ListJobs(_) => {
            Some(Reply::Jobs { jobs: vec![job(ID, Status::Running)], more: false, after: None })
        }
        _ => None,
    });
    let mut child = node.command(&["list", "--watch"]).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    for _ in 0..2 {
        let table: Vec<String> = lines.by_ref().take(3).map(Result::unwrap).collect();
        assert!(table[0].starts_with("ID ") && table[1].starts_with(&ID.to_string()), "{table:?}");
        assert_eq!(table[2], "", "no control sequences, and a line between");
    }
    // Closing the pipe is not an error.
    drop(lines);
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

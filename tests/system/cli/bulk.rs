//! Atomic batches, batch progress, worker drains and unique keys in the CLI.

use std::sync::atomic::{AtomicU32, Ordering};

use raftq::jobs::intake::Intake;
use raftq::jobs::job::{Serves, Status};
use raftq::jobs::options::Tags;
use raftq::types::{Incarnation, Millis, QueueName, WorkerId};
use raftq::wire::message::{ATOMIC_JOBS_MAX, Code, Reply, Request, WorkerView};

use crate::cli::fake_node::{
    FakeNode, no_changes, node_that_ends_jobs_as, node_that_refuses, stderr, stdout,
};
use crate::support::harness::{Cluster, scratch};

const ID: &str = "0192f3a07c6e4b1d8f00a1b2c3d4e5f6";

/// A single-node cluster and a batch file.
struct Fixture {
    cluster: Cluster,
    file: String,
}

impl Fixture {
    /// Submits the lines atomically. Returns the exit code, the lines of stdout, and stderr.
    fn submit(&self, batch: &str, more: &[&str]) -> (Option<i32>, Vec<String>, String) {
        std::fs::write(&self.file, batch).unwrap();
        let args = [&["submit", "--batch", &self.file, "--atomic"], more].concat();
        let output = self.cluster.raftq(&args);
        let lines = stdout(&output).lines().map(ToOwned::to_owned).collect();
        (output.status.code(), lines, stderr(&output))
    }

    fn count(&self) -> usize {
        stdout(&self.cluster.raftq(&["list", "--limit", "9999", "--json"])).lines().count()
    }
}

#[test]
fn one_rejected_line_rejects_an_atomic_batch() {
    let dir = scratch("atomic");
    let desk = Fixture {
        cluster: Cluster::start("atomic", 1, &["--slots", "0"]),
        file: dir.join("jobs.jsonl").display().to_string(),
    };
    let batch = format!(
        "{{\"command\":[\"a\"],\"id\":\"{ID}\"}}\n\n{{\"payload\":\"b\",\"unique\":\"k\"}}\n"
    );
    let (code, ids, told) = desk.submit(&batch, &[]);
    assert_eq!(
        (code, ids.len(), ids.first().map(String::as_str)),
        (Some(0), 2, Some(ID)),
        "{told}"
    );
    assert_eq!(desk.count(), 2);

    // The first line is valid, but the other line causes the whole batch to be rejected.
    for (line, exit, why) in [
        (format!("{{\"command\":[\"other\"],\"id\":\"{ID}\"}}"), 1, "with different content"),
        ("{\"payload\":\"c\",\"unique\":\"k\"}".into(), 1, "has its unique key"),
        ("{\"command\":[\"a\"],\"queue\":\"dry\"}".into(), 1, "is being drained"),
    ] {
        assert_eq!(desk.cluster.raftq(&["queue", "drain", "dry"]).status.code(), Some(0));
        let (code, ids, told) = desk.submit(&format!("{{\"command\":[\"x\"]}}\n\n{line}\n"), &[]);
        assert_eq!((code, ids), (Some(exit), Vec::new()), "{told}");
        let named = told.starts_with("raftq: line 3 of the batch: all 2 jobs were rejected");
        assert!(named && told.contains(why), "{told}");
        assert_eq!(desk.count(), 2, "{told}");
    }
    let twice = "{\"command\":[\"x\"],\"unique\":\"new\"}\n".repeat(2);
    let (code, _, told) = desk.submit(&twice, &[]);
    assert!(
        code == Some(2) && told.contains("job 1 in this request has the same unique key"),
        "{told}"
    );

    // At the limit, and one above it.
    let line = "{\"command\":[\"true\"]}\n";
    let (code, ids, told) = desk.submit(&line.repeat(ATOMIC_JOBS_MAX), &[]);
    assert_eq!((code, ids.len()), (Some(0), ATOMIC_JOBS_MAX), "{told}");
    let (code, _, told) = desk.submit(&line.repeat(ATOMIC_JOBS_MAX + 1), &[]);
    assert!(code == Some(2) && told.contains("line 1025 of the batch: with --atomic"), "{told}");
    let large = format!("{{\"payload\":\"{}\"}}\n", "x".repeat(1 << 20)).repeat(3);
    let (code, _, told) = desk.submit(&large, &[]);
    assert!(code == Some(2) && told.contains("line 3 of the batch: with --atomic"), "{told}");
    let (code, _, told) = desk.submit("{\"command\":[\"true\"]}\n{\n", &[]);
    assert!(code == Some(2) && told.contains("line 2 of the batch"), "{told}");
    assert_eq!(desk.count(), 2 + ATOMIC_JOBS_MAX);
    let (code, lines, _) = desk.submit(&batch, &["--json"]);
    assert!(
        code == Some(1) && lines.is_empty(),
        "the second line has no id: it is another job now"
    );
    std::fs::remove_dir_all(dir).ok();
}

#[test]
fn atomic_batch_with_an_unknown_outcome_lists_every_job_and_a_hint() {
    let node = node_that_refuses(Code::DeadlineExceeded, true);
    let batch = format!("{{\"command\":[\"a\"],\"id\":\"{ID}\"}}\n{{\"command\":[\"b\"]}}\n");
    let args = ["submit", "--timeout", "3s", "--batch", "-", "--atomic"];
    let output = node.raftq_in(&args, batch.as_bytes());
    assert_eq!((output.status.code(), stdout(&output).as_str()), (Some(6), ""));
    let told = stderr(&output);
    assert!(
        told.contains(&format!("line 1: it is unknown whether job {ID}"))
            && told.contains("line 2: "),
        "{told}"
    );
    assert!(told.contains("accepted or none") && told.contains(&format!("get {ID}")), "{told}");
    assert!(
        node.received()
            .iter()
            .all(|it| matches!(it, Request::SubmitAtomic(jobs) if jobs.len() == 2))
    );
    let output = node.raftq(&["submit", "--atomic", "--", "true"]);
    assert_eq!(output.status.code(), Some(2), "it is about batches: {}", stderr(&output));
}

#[test]
fn batch_shows_progress_on_request() {
    let node = node_that_ends_jobs_as(Status::Completed);
    let batch = "{\"command\":[\"true\"]}\n".repeat(300);
    let quiet = node.raftq_in(&["submit", "--batch", "-"], batch.as_bytes());
    assert_eq!((quiet.status.code(), stderr(&quiet).as_str()), (Some(0), ""), "no terminal");
    let told = node.raftq_in(&["submit", "--batch", "-", "--progress"], batch.as_bytes());
    assert_eq!((told.status.code(), stdout(&told).lines().count()), (Some(0), 300));
    let lines: Vec<String> = stderr(&told).lines().map(ToOwned::to_owned).collect();
    // On a slow host, the first line already has a rate.
    assert_eq!(lines[0].split(',').next(), Some("raftq: 128 of 300 jobs sent"));
    let last = lines.last().unwrap();
    assert!(last.starts_with("raftq: 300 of 300 jobs sent"), "{lines:?}");
}

#[test]
fn drain_waits_until_the_worker_exits() {
    let looks = AtomicU32::new(0);
    let node = FakeNode::new(move |request| match request {
        Request::ChangeWorker { .. } => Some(Reply::WorkerChanged { running: 2 }),
        Request::ListWorkers => {
            let look = looks.fetch_add(1, Ordering::Relaxed);
            Some(Reply::Workers(vec![WorkerView {
                id: WorkerId::new("w").unwrap(),
                incarnation: Incarnation(1),
                serves: Serves::Payloads(vec![QueueName::default()]),
                tags: Tags::default(),
                slots: 2,
                running: 2u32.saturating_sub(look),
                state: if look > 2 { "left".into() } else { "live".into() },
                intake: Intake::Drain,
                registered_ms: Millis(1),
            }]))
        }
        Request::Watch(_) => Some(no_changes()),
        _ => None,
    });
    let output = node.raftq(&["worker", "drain", "w", "--wait"]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert!(stdout(&output).contains("is given no more jobs"), "{}", stdout(&output));
    let told = stderr(&output);
    assert!(told.contains("worker w: 2 jobs left to finish"), "{told}");
    assert!(told.ends_with("raftq: worker w has ended\n"), "{told}");
}

/// The user must be warned when the printed id or output belongs to another job.
#[test]
fn unique_key_conflict_describes_the_existing_job() {
    let cluster = Cluster::start("keys", 1, &["--slots", "2"]);
    let key = ["--unique", "k", "--unique-for", "1d"];
    let submit = |more: &[&str], words: &[&str]| {
        let output = cluster.raftq(&[&["submit"], &key[..], more, words].concat());
        assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
        (stdout(&output), stderr(&output))
    };
    let first = ["--", "sh", "-c", "echo first"];
    let (made, told) = submit(&[], &first);
    let id = made.trim();
    assert_eq!(told, "");

    let same = format!("raftq: job {id} has this key: no new job was created\n");
    let runs = "which runs `sh -c 'echo first'`, not yours: no new job was created\n";
    let other = format!("the key 'k' belongs to job {id}, {runs}");
    assert_eq!(submit(&[], &first), (made.clone(), same.clone()));
    assert_eq!(submit(&["--wait"], &first), ("first\n".into(), same));
    for (more, printed) in [(&[][..], made.as_str()), (&["--wait"], "first\n")] {
        let (shown, told) = submit(more, &["--", "echo", "second"]);
        assert_eq!((shown.as_str(), told), (printed, format!("raftq: {other}")));
    }
    let (shown, told) = submit(&["--json"], &["--", "echo", "second"]);
    assert!(shown.contains("\"created\":false") && told.ends_with(&other), "{shown}{told}");
    let (_, told) = submit(&["--priority", "9"], &first);
    assert!(told.contains("which differs only in its options: no new job was created"), "{told}");

    let line = |command: &str| {
        format!("{{\"command\":{command},\"unique\":\"k\",\"unique-for\":\"1d\"}}\n")
    };
    let (same, second) = (line("[\"sh\",\"-c\",\"echo first\"]"), line("[\"echo\",\"second\"]"));
    let batch = |lines: &str, more: &[&str]| {
        let output =
            cluster.raftq_in(&[&["submit", "--batch", "-"], more].concat(), lines.as_bytes());
        (output.status.code(), stdout(&output), stderr(&output))
    };
    assert_eq!(batch(&same.repeat(3), &[]), (Some(0), made.repeat(3), String::new()));
    for (more, printed) in [(&[][..], made.as_str()), (&["--wait"], "first\n")] {
        let (code, shown, told) = batch(&format!("{same}{second}"), more);
        assert_eq!((code, shown), (Some(0), printed.repeat(2)));
        assert_eq!(told, format!("raftq: line 2: {other}"));
    }
    // The number of warnings is limited.
    let (code, shown, told) = batch(&second.repeat(40), &["--json"]);
    assert_eq!((code, shown.lines().count()), (Some(0), 40));
    assert_eq!((told.lines().count(), told.matches(&other).count()), (6, 5), "{told}");
    assert!(told.contains("raftq: 40 lines created no job"), "{told}");

    let (code, shown, told) = batch(&second, &["--atomic"]);
    assert_eq!((code, shown.as_str()), (Some(1), ""), "{told}");
    assert!(
        told.contains(&format!("belongs to job {id}, which runs `sh -c 'echo first'`")),
        "{told}"
    );
}

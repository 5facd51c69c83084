//! CLI output on partial failure: an accepted job's id is never lost, and exit codes are accurate.

use std::fs::File;
use std::io::{PipeWriter, Write};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use raftq::jobs::job::{Body, NewJob, Serves, Status};
use raftq::jobs::options::Tags;
use raftq::types::{Incarnation, JobId, Millis, NodeId, QueueName, Tag, WorkerId};
use raftq::wire::message::{Code, Refusal, Reply, Request, WorkerView};

use crate::cli::fake_node::{
    FakeNode, ID, job, json, node_that_ends_jobs_as, node_that_refuses, stderr, stdout, submitted,
};
use crate::support::binary::raftq_binary;
use crate::support::harness::until;

const GONE: JobId = JobId([0x11; 16]);
const OTHER: JobId = JobId([0x22; 16]);

/// Allowance beyond the timeout, for process startup on a busy machine.
const SLACK: Duration = Duration::from_millis(700);

fn closed_pipe() -> PipeWriter {
    let (reader, mut writer) = std::io::pipe().unwrap();
    drop(reader);
    // A child that another test has just forked holds the reader until it calls exec.
    while writer.write_all(b"x").is_ok() {}
    writer
}

fn run_to(command: &mut Command, stdout: impl Into<Stdio>) -> Output {
    command.stdout(stdout).output().unwrap()
}

fn full() -> File {
    File::options().write(true).open("/dev/full").unwrap()
}

/// Runs the CLI twice: with stdout on a full device, and on a closed pipe.
fn run_with_broken_stdout(node: &FakeNode, args: &[&str]) -> [Output; 2] {
    [run_to(&mut node.command(args), full()), run_to(&mut node.command(args), closed_pipe())]
}

fn words(body: &Body) -> &[String] {
    match body {
        Body::Command(words) => words,
        Body::Payload(_) => &[],
    }
}

#[test]
fn id_goes_to_stderr_with_an_error_if_stdout_fails() {
    let node = node_that_ends_jobs_as(Status::Completed);
    let id = ID.to_string();
    for args in [
        &["submit", "--id", &id, "--", "true"][..],
        &["submit", "--json", "--id", &id, "--", "true"],
        &["submit", "--wait", "--id", &id, "--", "true"],
    ] {
        for output in run_with_broken_stdout(&node, args) {
            assert_eq!(output.status.code(), Some(1), "{args:?}: {}", stderr(&output));
            assert!(stderr(&output).contains(&id), "{args:?}: {}", stderr(&output));
            assert!(stderr(&output).contains("cannot write to stdout"), "{}", stderr(&output));
            assert!(stderr(&output).contains(&format!("get {id}")), "{}", stderr(&output));
        }
    }
}

#[test]
fn id_goes_to_stderr_if_stdout_is_closed() {
    let node = node_that_ends_jobs_as(Status::Completed);
    let id = ID.to_string();
    // The runtime substitutes /dev/null. A parent may do that on purpose, so it is not an error.
    let output = Command::new("sh")
        .args(["-c", r#"exec "$@" >&-"#, "sh", raftq_binary(), "--addrs", &node.addr])
        .args(["submit", "--id", &id, "--", "true"])
        .output()
        .unwrap();
    assert!(stderr(&output).contains(&format!("job {id} was accepted")), "{}", stderr(&output));
    let to_null = run_to(&mut node.command(&["submit", "--", "true"]), {
        File::options().write(true).open("/dev/null").unwrap()
    });
    assert_eq!((to_null.status.code(), stderr(&to_null).as_str()), (Some(0), ""), "on purpose");
}

#[test]
fn batch_ids_go_to_stderr_if_stdout_fails() {
    let node = node_that_ends_jobs_as(Status::Completed);
    let path = std::env::temp_dir().join(format!("raftq-unprinted-{}", std::process::id()));
    let batch = format!(
        "{{\"command\":[\"a\"],\"id\":\"{ID}\"}}\n\n{{\"command\":[\"b\"],\"id\":\"{GONE}\"}}\n\
         {{\"command\":[\"c\"],\"id\":\"{OTHER}\",\"wait\":true}}\n"
    );
    std::fs::write(&path, batch).unwrap();
    let outputs = run_with_broken_stdout(&node, &["submit", "--batch", path.to_str().unwrap()]);
    std::fs::remove_file(&path).unwrap();
    for output in outputs {
        assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
        for (line, id) in [(1, ID), (3, GONE), (4, OTHER)] {
            let named = format!("line {line}: job {id} was accepted");
            assert!(stderr(&output).contains(&named), "{named:?}: {}", stderr(&output));
        }
    }
}

#[test]
fn broken_pipe_is_ignored_by_get_and_list_but_fails_wait_and_cancel() {
    let node = node_that_ends_jobs_as(Status::Completed);
    let id = ID.to_string();
    let get = run_to(&mut node.command(&["get", &id]), closed_pipe());
    assert_eq!((get.status.code(), stderr(&get).as_str()), (Some(0), ""));
    let node_of_jobs = FakeNode::new(|request| match request {
        Request::ListJobs(_) => {
            Some(Reply::Jobs { jobs: vec![job(ID, Status::Running)], more: false, after: None })
        }
        _ => None,
    });
    let list = run_to(&mut node_of_jobs.command(&["list"]), closed_pipe());
    assert_eq!((list.status.code(), stderr(&list).as_str()), (Some(0), ""));
    for verb in ["wait", "cancel"] {
        for output in run_with_broken_stdout(&node, &[verb, &id]) {
            assert_eq!(output.status.code(), Some(1), "{verb}");
            assert!(stderr(&output).contains("cannot write to stdout"), "{}", stderr(&output));
        }
    }
}

/// `ID` has completed, `GONE` is unknown, and any other job is running.
fn node_with_mixed_statuses() -> FakeNode {
    let no_such = || Refusal::new(Code::NotFound, "no such job");
    FakeNode::new(move |request| match request {
        Request::WaitJobs { ids, .. } => {
            let fate = |id: &JobId| match *id {
                ID => Ok(job(ID, Status::Completed)),
                GONE => Err(no_such()),
                other => Ok(job(other, Status::Running)),
            };
            Some(Reply::Waited(ids.iter().map(fate).collect()))
        }
        Request::CancelJobs { ids } => {
            let fate = |id: &JobId| match *id {
                ID => Err(Refusal::new(Code::FailedPrecondition, "it had completed already")),
                GONE => Err(no_such()),
                _ => Ok(Status::Cancelled),
            };
            Some(Reply::Cancelled(ids.iter().map(fate).collect()))
        }
        _ => None,
    })
}

fn objects(output: &Output) -> Vec<serde_json::Value> {
    stdout(output).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn cancel_prints_one_line_per_job_and_exits_with_the_worst_code() {
    let node = node_with_mixed_statuses();
    let [one, gone, other] = [ID, GONE, OTHER].map(|id| id.to_string());
    let output = node.raftq(&["cancel", &one, &gone, &other]);
    assert_eq!(output.status.code(), Some(3), "{}", stderr(&output));
    let lines = format!("{one}  not cancelled\n{gone}  not found\n{other}  cancelled\n");
    assert_eq!(stdout(&output), lines);
    assert!(stderr(&output).contains(&format!("job {gone}: no such job")), "{}", stderr(&output));
    assert!(stderr(&output).contains(&format!("job {one}: it had")), "{}", stderr(&output));
    let output = node.raftq(&["cancel", &one, &other]);
    assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));

    let output = node.raftq(&["cancel", "--json", &one, &gone, &other]);
    let objects = objects(&output);
    assert_eq!(objects.iter().map(|one| &one["id"]).collect::<Vec<_>>(), [&one, &gone, &other]);
    assert!(objects[1]["status"].is_null(), "{}", objects[1]);
    assert!(objects[1]["error"].to_string().contains("no such job"), "{}", objects[1]);
    assert_eq!(objects[2]["status"], "cancelled");
}

#[test]
fn unknown_cancel_outcome_names_every_job() {
    let node = node_that_refuses(Code::DeadlineExceeded, true);
    let [one, other] = [ID, OTHER].map(|id| id.to_string());
    let output = node.raftq(&["cancel", "--timeout", "3s", &one, &other]);
    assert_eq!(output.status.code(), Some(6), "{}", stderr(&output));
    for id in [one, other] {
        let named = format!("job {id}: it is unknown whether it was cancelled");
        assert!(stderr(&output).contains(&named), "{}", stderr(&output));
    }
}

#[test]
fn wait_prints_one_line_per_job_and_exits_with_the_worst_code() {
    let node = node_with_mixed_statuses();
    let [one, gone, other] = [ID, GONE, OTHER].map(|id| id.to_string());
    let output = node.raftq(&["wait", &one, &gone]);
    assert_eq!(output.status.code(), Some(3), "{}", stderr(&output));
    assert_eq!(stdout(&output), format!("{one}  completed  exit code 0\n{gone}  not found\n"));
    assert!(stderr(&output).contains(&format!("job {gone}: no such job")), "{}", stderr(&output));

    let output = node.raftq(&["wait", "--timeout", "3s", "--json", &one, &gone, &other]);
    assert_eq!(output.status.code(), Some(6), "{}", stderr(&output));
    let objects = objects(&output);
    assert_eq!(objects.iter().map(|one| &one["id"]).collect::<Vec<_>>(), [&one, &gone, &other]);
    assert_eq!(
        (&objects[0]["status"], &objects[2]["status"]),
        (&"completed".into(), &"running".into())
    );
    assert!(
        stderr(&output).contains(&format!("job {other} has not finished")),
        "{}",
        stderr(&output)
    );
}

#[test]
fn wait_and_status_honour_their_timeout_without_a_leader() {
    let leaderless = || node_that_refuses(Code::Unavailable, false);
    // This node responds once and then loses its leader.
    let lost = || {
        let was_asked = AtomicBool::new(false);
        FakeNode::new(move |request| match request {
            Request::WaitJobs { ids, .. } if !was_asked.swap(true, Ordering::Relaxed) => {
                Some(Reply::Waited(ids.iter().map(|id| Ok(job(*id, Status::Running))).collect()))
            }
            _ => Some(Reply::Refused(Refusal::new(Code::Unavailable, "no leader"))),
        })
    };
    let id = ID.to_string();
    let limit = Duration::from_secs(2);
    for (had_leader, args, exit) in [
        (false, &["wait", &id][..], 4),
        (true, &["wait", &id], 6),
        (false, &["cluster", "status", "--wait"], 4),
    ] {
        // A stall can delay one run, but an ignored timeout delays every run.
        let (output, took) = until(&format!("{args:?} exits on time"), || {
            let node = if had_leader { lost() } else { leaderless() };
            let begun = Instant::now();
            let output = node.raftq(&[args, &["--timeout", "2s"]].concat());
            let took = begun.elapsed();
            // A stall can also use up the timeout before the node's only response arrives.
            let has_lost_leader = node.received().len() > 1;
            (took < limit + SLACK && (has_lost_leader || !had_leader)).then_some((output, took))
        });
        assert_eq!(output.status.code(), Some(exit), "{args:?}: {}", stderr(&output));
        // The client may give up early if too little time remains for a response.
        assert!(took > limit / 2, "{args:?}: {took:?}");
    }
}

#[test]
fn submit_reports_the_job_as_accepted_if_waiting_for_it_fails() {
    let node = FakeNode::new(|request| match request {
        Request::SubmitJob(job) => Some(Reply::Submitted(submitted(job))),
        _ => Some(Reply::Refused(Refusal::new(Code::Unavailable, "no leader"))),
    });
    let id = ID.to_string();
    let args = ["submit", "--timeout", "3s", "--wait", "--id", &id, "--", "true"];
    let output = node.raftq(&args);
    assert_eq!(
        output.status.code(),
        Some(6),
        "4 would say that it never runs: {}",
        stderr(&output)
    );
    assert!(stderr(&output).contains(&format!("job {id} was accepted")), "{}", stderr(&output));
    assert!(stderr(&output).contains(&format!("wait {id}")), "{}", stderr(&output));
}

/// Has a live worker for the queue `mail`, and a lost worker for the queue `lost`.
fn node_with_a_worker_for_mail() -> FakeNode {
    let worker = |state: &str, queue: &str| WorkerView {
        id: WorkerId::built_in(NodeId(1)),
        incarnation: Incarnation(1),
        serves: match queue {
            "" => Serves::Commands,
            queue => Serves::Payloads(vec![QueueName::new(queue).unwrap()]),
        },
        tags: Tags::new(queue.is_empty().then(|| Tag::new("zone=a").unwrap())),
        slots: 1,
        running: 0,
        state: state.into(),
        registered_ms: Millis(1),
        intake: raftq::jobs::intake::Intake::Open,
    };
    let workers = vec![worker("live", "mail"), worker("lost", "lost"), worker("live", "")];
    FakeNode::new(move |request| match request {
        Request::SubmitJob(job) => Some(Reply::Submitted(submitted(job))),
        Request::SubmitBatch(jobs) => {
            Some(Reply::SubmittedBatch(jobs.iter().map(|job| Ok(submitted(job))).collect()))
        }
        Request::ListWorkers => Some(Reply::Workers(workers.clone())),
        _ => None,
    })
}

#[test]
fn payload_without_a_worker_is_accepted_with_a_warning() {
    let node = node_with_a_worker_for_mail();
    for queue in ["default", "lost"] {
        let output = node.raftq(&["submit", "--queue", queue, "--payload", "x"]);
        assert_eq!((output.status.code(), stdout(&output).len()), (Some(0), 33));
        let warning = format!("no worker serves payloads of queue '{queue}'");
        assert!(stderr(&output).contains(&warning), "{}", stderr(&output));
    }
    let output = node.raftq(&["submit", "--queue", "mail", "--payload", "x"]);
    assert_eq!((output.status.code(), stderr(&output).as_str()), (Some(0), ""));
    node.raftq(&["submit", "--", "true"]);
    let looks = node.received().iter().filter(|one| matches!(one, Request::ListWorkers)).count();
    assert_eq!(looks, 3, "a command costs no look at the workers");
    let batch =
        b"{\"payload\":\"a\",\"queue\":\"nobody\"}\n{\"payload\":\"b\",\"queue\":\"mail\"}\n\
        {\"payload\":\"c\",\"queue\":\"nobody\"}\n{\"command\":[\"true\"]}\n";
    let output = node.raftq_in(&["submit", "--batch", "-"], batch);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert_eq!(stderr(&output).matches("no worker serves").count(), 1, "{}", stderr(&output));
    assert!(stderr(&output).contains("'nobody'"), "{}", stderr(&output));
}

#[test]
fn job_with_unserved_tags_is_accepted_with_a_warning() {
    let node = node_with_a_worker_for_mail();
    let output = node.raftq(&["submit", "--tag", "zone=a", "--", "true"]);
    assert_eq!((output.status.code(), stderr(&output).as_str()), (Some(0), ""));
    let output = node.raftq(&["submit", "--tag", "zone=a", "--tag", "gpu", "--", "true"]);
    assert_eq!((output.status.code(), stdout(&output).len()), (Some(0), 33));
    assert!(stderr(&output).contains("all of the tags gpu,zone=a"), "{}", stderr(&output));
    // The worker of that queue has none, and one that has it serves another kind.
    let output = node.raftq(&["submit", "--queue", "mail", "--payload", "x", "--tag", "zone=a"]);
    assert!(stderr(&output).contains("the tag zone=a"), "{}", stderr(&output));
    let batch = b"{\"command\":[\"a\"],\"tag\":\"gpu\"}\n{\"command\":[\"b\"],\"tag\":\"gpu\"}\n";
    let output = node.raftq_in(&["submit", "--batch", "-"], batch);
    assert_eq!(stderr(&output).matches("the tag gpu").count(), 1, "{}", stderr(&output));
}

/// A job's first argument selects its status, and the second is its output.
fn node_scripted_by_arguments() -> FakeNode {
    let jobs = std::sync::Mutex::new(std::collections::BTreeMap::<JobId, NewJob>::new());
    FakeNode::new(move |request| match request {
        Request::SubmitBatch(batch) => {
            let mut jobs = jobs.lock().unwrap();
            jobs.extend(batch.iter().map(|job| (job.id, job.clone())));
            Some(Reply::SubmittedBatch(batch.iter().map(|job| Ok(submitted(job))).collect()))
        }
        Request::WaitJobs { ids, .. } => {
            let jobs = jobs.lock().unwrap();
            let end = |id: &JobId| {
                let [fate, output] = words(&jobs.get(id).unwrap().body) else {
                    panic!("two words")
                };
                let status = match fate.as_str() {
                    "fail" => Status::Failed,
                    "hang" => Status::Running,
                    _ => Status::Completed,
                };
                let mut view = job(*id, status);
                view.output = format!("{output}\n").into_bytes().into();
                Ok(view)
            };
            Some(Reply::Waited(ids.iter().map(end).collect()))
        }
        _ => None,
    })
}

#[test]
fn batch_and_wait_prints_outputs_in_order_and_names_the_jobs_that_failed() {
    let node = node_scripted_by_arguments();
    let batch = format!(
        "{{\"command\":[\"ok\",\"one\"]}}\n\n{{\"command\":[\"fail\",\"two\"],\"id\":\"{ID}\"}}\n\
         {{\"command\":[\"ok\",\"three\"]}}\n"
    );
    let output = node.raftq_in(&["submit", "--wait", "--batch", "-"], batch.as_bytes());
    assert_eq!((output.status.code(), stdout(&output).as_str()), (Some(8), "one\ntwo\nthree\n"));
    let named = format!("line 3: {ID}  failed  exit code 3");
    assert!(stderr(&output).contains(&named), "{}", stderr(&output));
    assert_eq!(stderr(&output).lines().count(), 1, "{}", stderr(&output));
    let output = node.raftq_in(&["submit", "--json", "--wait", "--batch", "-"], batch.as_bytes());
    let statuses: Vec<_> = objects(&output).iter().map(|one| one["status"].clone()).collect();
    assert_eq!(statuses, ["completed", "failed", "completed"]);

    // Lines without `wait` print their ids first, followed by the outputs of the other lines.
    let some = format!(
        "{{\"command\":[\"ok\",\"one\"],\"wait\":true}}\n{{\"command\":[\"ok\",\"two\"],\"id\":\"{ID}\"}}\n"
    );
    let output = node.raftq_in(&["submit", "--batch", "-"], some.as_bytes());
    assert_eq!((output.status.code(), stdout(&output)), (Some(0), format!("{ID}\none\n")));

    let hangs = format!("{{\"command\":[\"hang\",\"-\"],\"id\":\"{ID}\"}}\n");
    let args = ["submit", "--timeout", "3s", "--wait", "--batch", "-"];
    let output = node.raftq_in(&args, hangs.as_bytes());
    assert_eq!((output.status.code(), stdout(&output).as_str()), (Some(6), ""));
    assert!(stderr(&output).contains(&format!("job {ID} has not finished")), "{}", stderr(&output));
}

#[test]
fn unhealthy_exit_code_survives_a_broken_pipe() {
    let node = node_that_refuses(Code::Unavailable, false);
    let output = run_to(&mut node.command(&["cluster", "ready"]), closed_pipe());
    assert_eq!(output.status.code(), Some(5), "{}", stderr(&output));
    let object = json(&node.raftq(&["cluster", "ready", "--json"]));
    assert_eq!(object["is_ready"], false);
}

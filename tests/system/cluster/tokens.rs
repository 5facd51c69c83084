//! Worker tokens, and the socket in the data directory.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};

use async_std::task::block_on;
use raftq::client::client::{CallOptions, Client};
use raftq::jobs::command::{Registration, StatusUpdate};
use raftq::jobs::job::{Serves, Verdict};
use raftq::jobs::options::Tags;
use raftq::jobs::output_layout::Layout;
use raftq::types::{Fence, Incarnation, JobId, QueueName, WorkerId};
use raftq::wire::message::{Code, Reply, Request};
use raftq::wire::output::ReadOutput;

use crate::support::harness::{Cluster, until};
use crate::support::probe::{Caller, add_token};

fn call(client: &Client, request: Request) -> Result<Reply, Code> {
    let options = CallOptions::timeout(std::time::Duration::from_secs(10));
    let answer = block_on(client.call(request, options));
    answer.map_err(|error| error.refusal().map_or(Code::Internal, |refusal| refusal.code))
}

/// Repeats a heartbeat until the result is dropped, so that the worker's lease does not expire.
fn keep_alive(client: Client, heartbeat: Request) -> Sender<()> {
    let (alive, dropped) = channel();
    let interval = std::time::Duration::from_millis(200);
    std::thread::spawn(move || {
        while dropped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
            call(&client, heartbeat.clone()).ok();
        }
    });
    alive
}

#[test]
fn job_outside_the_token_scope_reads_as_not_found() {
    let cluster = Cluster::start("hidden jobs", 1, &["--slots", "0"]);
    let token = add_token(&cluster, "mail", &["--role", "reader", "--queue", "mail"]);
    let client = Client::builder().seeds([cluster.addr(1)]).token(token.clone()).build().unwrap();
    let hidden = cluster.ok(&["submit", "--queue", "payroll", "--payload", "x"]);
    for id in [hidden.trim().parse().unwrap(), raftq::client::job::new_id()] {
        let expected = format!("no job {id}");
        // The job never finishes, so a request that waited for it would time out.
        for request in [
            Request::ReadOutput(ReadOutput { id, wait_ms: 30_000, ..ReadOutput::default() }),
            Request::WaitJobs { ids: vec![id], wait_ms: 30_000 },
            Request::get_job(id),
            Request::WhyJob { id },
        ] {
            let options = CallOptions::timeout(std::time::Duration::from_secs(20));
            let refusal = match block_on(client.call(request, options)) {
                Ok(Reply::Waited(mut jobs)) => jobs.remove(0).unwrap_err(),
                other => other.unwrap_err().refusal().unwrap().clone(),
            };
            assert_eq!((refusal.code, &refusal.message), (Code::NotFound, &expected));
        }
        for route in ["", "?wait=30s", "/why", "/result", "/output"] {
            let line = format!("GET /api/v1/jobs/{id}{route}");
            let caller = Caller::with("mail", &token);
            let (status, text) = caller.http(cluster.addr(1), &line, "", "").unwrap();
            assert!(status == 404 && text.contains(&format!("\"{expected}\"")), "{line}: {text}");
        }
    }
}

#[test]
fn output_outside_the_token_scope_does_not_count_towards_wait_response_size() {
    let cluster = Cluster::start("hidden outputs", 1, &[]);
    let token = add_token(&cluster, "mail", &["--role", "reader", "--queue", "mail"]);
    let client = Client::builder().seeds([cluster.addr(1)]).token(token).build().unwrap();
    let [hidden, own] = ["payroll", "mail"].map(|queue| {
        let submit = ["submit", "--queue", queue, "--keep-output", "1MiB", "--"];
        let id = cluster.ok(&[&submit[..], &["head", "-c", "1048576", "/dev/zero"]].concat());
        cluster.ok(&["wait", id.trim()]);
        id.trim().parse::<JobId>().unwrap()
    });
    let request = Request::WaitJobs { ids: vec![hidden, hidden, hidden, hidden, own], wait_ms: 0 };
    let Ok(Reply::Waited(mut jobs)) = call(&client, request) else { panic!("the wait failed") };
    assert_eq!(jobs.pop().unwrap().unwrap().output.len(), 1 << 20);
    let messages: Vec<_> = jobs.into_iter().map(|job| job.unwrap_err().message).collect();
    assert_eq!(messages, vec![format!("no job {hidden}"); 4]);
}

/// Rule S11. The clients present tokens, although the user of this process would need none.
#[test]
fn job_report_from_another_workers_token_is_rejected() {
    let cluster = Cluster::start("reports", 1, &["--slots", "0"]);
    let client = |name: &str| {
        let token = cluster.ok(&["token", "add", name, "--role", "worker"]);
        Client::builder().seeds([cluster.addr(1)]).token(token).build().unwrap()
    };
    let (own, other) = (client("own"), client("other"));
    let worker = WorkerId::new("w").unwrap();
    let registration = |start| Registration {
        worker: worker.clone(),
        incarnation: Incarnation(start),
        slots: 1,
        serves: Serves::Payloads(vec![QueueName::new("mail").unwrap()]),
        tags: Tags::default(),
        gave_up: None,
    };
    let start = Incarnation::first(raftq::types::Millis(1_800_000_000_000), 1).0;
    assert_eq!(
        call(&own, Request::RegisterWorker(registration(start), None)),
        Ok(Reply::Registered)
    );
    let taken_over = call(&other, Request::RegisterWorker(registration(start + 1), None));
    assert_eq!(taken_over, Err(Code::PermissionDenied));
    let beat = Request::Heartbeat {
        worker: worker.clone(),
        incarnation: Incarnation(start),
        draining: false,
        held: Vec::new(),
    };
    assert!(call(&own, beat.clone()).is_ok());
    let _alive = keep_alive(own.clone(), beat.clone());
    assert_eq!(call(&other, beat), Err(Code::PermissionDenied));
    let id = cluster.ok(&["submit", "--queue", "mail", "--payload", "x"]);
    let id: JobId = id.trim().parse().unwrap();
    let after = Fence(0);
    let incarnation = Incarnation(start);
    let reserve = Request::Reserve { worker, incarnation, after, max: 1, wait_ms: 10_000 };
    let Ok(Reply::Reserved(jobs)) = call(&own, reserve) else { panic!("no job came") };
    let verdict = Verdict {
        completed: true,
        exit_code: None,
        output: bytes::Bytes::new(),
        output_cut: false,
        error: None,
        layout: Layout::NONE,
    };
    let report = Request::UpdateJobStatus(StatusUpdate { job: id, fence: jobs[0].fence, verdict });
    let answered = |client| match call(client, report.clone()) {
        Ok(Reply::Updated(results)) => results[0].as_ref().map_err(|no| no.code).copied(),
        other => panic!("{other:?}"),
    };
    assert_eq!(answered(&other), Err(Code::StaleFence));
    assert_eq!(cluster.json(&["get", &id.to_string()])["status"], "running");
    assert_eq!(answered(&own), Ok(()));
    assert_eq!(answered(&own), Ok(()), "said twice, counted once");
    assert_eq!(cluster.json(&["get", &id.to_string()])["status"], "completed");
}

/// Anyone who can open the socket is admitted.
#[test]
fn unix_socket_is_private_serves_text_commands_and_is_removed_on_stop() {
    let mut cluster = Cluster::start("socket", 1, &[]);
    let path = cluster.data(1).join("raftq.sock");
    // The socket opens shortly after the port.
    let is_answered = || {
        let mut stream = std::os::unix::net::UnixStream::connect(&path).ok()?;
        stream.write_all(b"workers\nquit\n").ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        answer.contains("node-1").then_some(())
    };
    until("it answers", is_answered);
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    // A stale socket does not prevent a start, and a graceful stop removes the socket.
    cluster.kill(1);
    assert!(path.exists());
    cluster.spawn(1);
    cluster.wait_connected();
    until("it answers again", is_answered);
    assert_eq!(cluster.stop(1), Some(0));
    assert!(!path.exists());
}

//! The client over real sockets, against misbehaving nodes.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_std::future::timeout;
use async_std::task::block_on;
use futures::future::join_all;
use raftq::client::blocking;
use raftq::client::client::{CallOptions, Client};
use raftq::client::error::Error;
use raftq::client::job::Job;
use raftq::jobs::job::{JobView, Status};
use raftq::jobs::output_layout::Layout;
use raftq::types::{
    ClusterId, Fence, Index, JobId, Level, Millis, NodeId, QueueName, Term, WorkerId,
};
use raftq::wire::frame::{Frame, IGNORABLE};
use raftq::wire::hello::Reject;
use raftq::wire::message::{ClusterStatus, Code, Filter, Refusal, Reply, Request, Submitted};

use crate::support::harness::until;
use crate::support::repeat::repeat;
use crate::support::scripted_node::{
    CLUSTER, LONG, Node, Received, ScriptedConnection, accept_submits, closed_addr, encoded, hint,
    silent_listener,
};

/// A timeout that the test waits out, long enough to send the request despite a stall.
const SHORT: Duration = Duration::from_secs(3);

fn client(seeds: &[&str]) -> Client {
    Client::builder().seeds(seeds.iter().copied()).dice(1).build().unwrap()
}

fn client_with_timeout(seeds: &[&str], request_timeout: Duration) -> Client {
    let builder = Client::builder().seeds(seeds.iter().copied()).dice(1);
    builder.request_timeout(request_timeout).build().unwrap()
}

/// Returns a job that never shares its request with concurrent submits.
fn unmerged_job() -> Job {
    Job::command(["true"])
}

fn run<T>(what: impl Future<Output = T>) -> T {
    block_on(timeout(LONG, what)).expect("it takes for ever")
}

fn job() -> Job {
    Job::payload("mail", "hello").id(JobId([7; 16]))
}

fn view(id: JobId, status: Status) -> JobView {
    JobView {
        id,
        queue: QueueName::default(),
        status,
        attempt: 1,
        worker: Some(WorkerId::built_in(NodeId(1))),
        fence: Some(Fence(4096)),
        exit_code: Some(0),
        output: bytes::Bytes::new(),
        output_cut: false,
        error: None,
        created_ms: Millis(1),
        started_ms: None,
        finished_ms: None,
        options: None,
        held_ms: None,
        progress: None,
        waits_for: 0,
        preview: None,
        members: None,
        interrupted: 0,
        past: Vec::new(),
        body: None,
        layout: Layout::NONE,
        record: None,
    }
}

/// Submits in less than the 2 s connect timeout. Repeats with a new client after a stall.
fn submit_quickly(seeds: &[&str]) {
    let submitted = until("a quick submit", || {
        let client = client(seeds);
        let quick = timeout(Duration::from_millis(1500), client.submit(job()));
        run(quick).ok()
    });
    assert!(submitted.unwrap().created);
}

#[test]
fn unreachable_first_seed_causes_no_delay() {
    let dead = closed_addr();
    let node = Node::bind();
    let addr = node.addr.clone();
    node.serve(accept_submits);
    submit_quickly(&[&dead, &addr]);
}

#[test]
fn unresponsive_first_seed_causes_only_a_short_delay() {
    let (_listener, dead) = silent_listener();
    let node = Node::bind();
    let addr = node.addr.clone();
    node.serve(accept_submits);
    submit_quickly(&[&dead.to_string(), &addr]);
}

#[test]
fn unresponsive_first_address_falls_back_to_the_second() {
    let (_listener, dead) = silent_listener();
    let node = Node::bind();
    let good: SocketAddr = node.addr.parse().unwrap();
    node.serve(accept_submits);
    // Waiting for the first address to time out would exceed the test's deadline.
    let builder = Client::builder().connect_timeout(LONG * 2).request_timeout(LONG * 2);
    let builder = builder.seeds(["n1.example:7101"]).look_up(move |_| Ok(vec![dead, good]));
    assert!(run(builder.build().unwrap().submit(job())).unwrap().created);
}

#[test]
fn lookup_slower_than_the_connect_timeout_still_succeeds() {
    let node = Node::bind();
    let good: SocketAddr = node.addr.parse().unwrap();
    node.serve(accept_submits);
    let connect_timeout = Duration::from_millis(50);
    let (begun, during_first) = (AtomicUsize::new(0), Arc::new(AtomicUsize::new(0)));
    let seen = Arc::clone(&during_first);
    let slow = move |_: &str| {
        if begun.fetch_add(1, Ordering::SeqCst) == 0 {
            std::thread::sleep(connect_timeout * 10);
            seen.store(begun.load(Ordering::SeqCst), Ordering::SeqCst);
        }
        Ok(vec![good])
    };
    let builder = Client::builder().connect_timeout(connect_timeout).request_timeout(LONG);
    let client = builder.seeds(["n1.example:7101"]).look_up(slow).build().unwrap();
    assert!(run(client.submit(job())).unwrap().created);
    assert_eq!(during_first.load(Ordering::SeqCst), 1, "one look-up of a name at a time");
}

#[test]
fn hung_lookup_respects_the_request_timeout() {
    let (silence, answers) = std::sync::mpsc::channel::<()>();
    let answers = Mutex::new(answers);
    let builder = Client::builder().connect_timeout(Duration::from_millis(50));
    let builder = builder.request_timeout(SHORT).seeds(["n1.example:7101"]);
    let client = builder.look_up(move |_| {
        let _silence = answers.lock().unwrap().recv().is_err();
        Ok(Vec::new())
    });
    let error = run(client.build().unwrap().submit(job())).unwrap_err();
    assert!(
        error.is_definite() && error.to_string().contains("no response from a name server"),
        "{error}"
    );
    drop(silence);
}

#[test]
fn redirect_to_the_leader_is_remembered() {
    let (leader, follower) = (Node::bind(), Node::bind());
    let (addr, seed) = (leader.addr.clone(), follower.addr.clone());
    let at_leader = leader.serve(accept_submits);
    let at_follower = follower.serve(move |line, corr, _| {
        line.reply(corr, Reply::Refused(Refusal::not_leader(hint(&addr, 3))));
    });
    let client = client(&[&seed]);
    for _ in 0..5 {
        run(client.submit(job())).unwrap();
    }
    assert_eq!((at_follower.requests().len(), at_leader.requests().len()), (1, 5));
    assert_eq!((at_follower.connections(), at_leader.connections()), (1, 1));
    // The client passes the cluster ID from the first node to the second.
    assert_eq!(at_follower.hellos()[0].cluster, ClusterId::default());
    assert_eq!(at_leader.hellos()[0].cluster, CLUSTER);
}

#[test]
fn leader_named_in_the_handshake_is_used_directly() {
    let (leader, mut follower) = (Node::bind(), Node::bind());
    follower.welcome.leader = Some(hint(&leader.addr, 3));
    let seed = follower.addr.clone();
    let at_leader = leader.serve(accept_submits);
    let at_follower = follower.serve(accept_submits);
    run(client(&[&seed]).submit(job())).unwrap();
    assert_eq!((at_follower.requests().len(), at_leader.requests().len()), (0, 1));
}

#[test]
fn leader_hint_from_an_older_term_is_ignored() {
    let (old, new, middle) = (Node::bind(), Node::bind(), Node::bind());
    let (old_addr, new_addr, seed) = (old.addr.clone(), new.addr.clone(), middle.addr.clone());
    let at_old = old.serve(|_, _, request| panic!("the old leader is asked: {request:?}"));
    let asked = Arc::new(AtomicUsize::new(0));
    let asks = Arc::clone(&asked);
    let back = seed.clone();
    // The new leader steps down once, and then is the leader again.
    new.serve(move |line, corr, request| match asks.fetch_add(1, Ordering::SeqCst) {
        0 => line.reply(corr, Reply::Refused(Refusal::not_leader(hint(&back, 7)))),
        _ => accept_submits(line, corr, request),
    });
    let mut hints = vec![hint(&old_addr, 6), hint(&new_addr, 7)];
    middle.serve(move |line, corr, _| {
        let last = hints.pop().unwrap_or_else(|| hint(&new_addr, 7));
        line.reply(corr, Reply::Refused(Refusal::not_leader(last)));
    });
    run(client(&[&seed]).submit(job())).unwrap();
    assert_eq!(asked.load(Ordering::SeqCst), 2);
    assert_eq!(at_old.connections(), 0);
}

#[test]
fn submit_is_resent_with_the_same_id_after_a_lost_response() {
    let node = Node::bind();
    let addr = node.addr.clone();
    let seen = node.serve(|line, corr, request| match (line.number, request) {
        (0, _) => line.close(),
        (_, Request::SubmitJob(job)) => {
            line.reply(
                corr,
                Reply::Submitted(Submitted { id: job.id, created: false, index: None }),
            );
        }
        (_, other) => panic!("{other:?}"),
    });
    let submitted = run(client(&[&addr]).submit(Job::payload("mail", "hello"))).unwrap();
    assert!(!submitted.created);
    let requests = seen.requests();
    assert_eq!(requests.len(), 2);
    assert_eq!(requests[0], requests[1], "unchanged, with its id");
}

/// Returns a client that is connected to a leader. `script` gets the submits.
fn connected(
    mut script: impl FnMut(&ScriptedConnection, u32, Request) + Send + 'static,
    request_timeout: Duration,
) -> (Client, Received) {
    let mut node = Node::bind();
    node.welcome.leader = Some(hint(&node.addr, 1));
    let client = client_with_timeout(&[&node.addr], request_timeout);
    let seen = node.serve(move |line, corr, request| match request {
        Request::ListWorkers => line.reply(corr, Reply::Workers(Vec::new())),
        _ => script(line, corr, request),
    });
    until("a connection", || run(client.workers()).ok());
    (client, seen)
}

#[test]
fn failed_first_try_on_an_open_connection_is_retried() {
    let failures: [fn(&ScriptedConnection, u32); 3] = [
        |line, _| line.close(),
        |line, corr| line.reply(corr, Reply::Refused(Refusal::exhausted("full", 1))),
        |line, corr| {
            let other = Submitted { id: JobId([8; 16]), created: true, index: None };
            line.reply(corr, Reply::Submitted(other));
        },
    ];
    for fail in failures {
        let mut fail = Some(fail);
        let script = move |line: &ScriptedConnection, corr, request| match fail.take() {
            Some(fail) => fail(line, corr),
            None => accept_submits(line, corr, request),
        };
        let (client, seen) = connected(script, LONG);
        assert_eq!(run(client.submit(job())).unwrap().id, JobId([7; 16]));
        assert!(seen.requests().iter().filter(|it| it.is_change()).count() >= 2);
    }
}

#[test]
fn unanswered_submit_reports_an_unknown_outcome_after_one_attempt() {
    let (client, _seen) = connected(|_, _, _| {}, SHORT);
    let error = run(client.submit(job())).unwrap_err();
    let Error::Unknown(story) = error else { panic!("{error:?}") };
    assert_eq!((story.attempts, story.asked.len()), (1, 1));
}

#[test]
fn resource_exhausted_error_is_retried_after_the_requested_delay() {
    let node = Node::bind();
    let addr = node.addr.clone();
    let mut refusals = 2;
    let seen = node.serve(move |line, corr, request| {
        if refusals > 0 {
            refusals -= 1;
            line.reply(corr, Reply::Refused(Refusal::exhausted("full", 150)));
        } else {
            accept_submits(line, corr, request);
        }
    });
    let client = client(&[&addr]);
    // Each of the two delays is at least 150 ms.
    let start = Instant::now();
    run(client.submit(job())).unwrap();
    assert!(start.elapsed() >= Duration::from_millis(299), "too early");
    assert_eq!(seen.requests().len(), 3);
    assert_eq!(seen.connections(), 1);
}

#[test]
fn timeout_after_sending_has_an_unknown_outcome() {
    let node = Node::bind();
    let addr = node.addr.clone();
    node.serve(|_, _, _| {});
    let error = run(client_with_timeout(&[&addr], SHORT).submit(job())).unwrap_err();
    assert!(matches!(&error, Error::Unknown(_)), "{error}");
    assert!(!error.is_definite() && error.is_retryable());
    assert_eq!(error.ids(), [JobId([7; 16])]);
    assert!(error.to_string().contains(&JobId([7; 16]).to_string()), "{error}");
    assert!(error.to_string().contains(&addr), "{error}");
}

#[test]
fn timeout_without_a_connection_is_a_definite_failure() {
    let dead = closed_addr();
    let error =
        run(client_with_timeout(&[&dead], Duration::from_millis(300)).submit(job())).unwrap_err();
    assert!(matches!(&error, Error::Unreachable(_)) && error.is_definite(), "{error}");
    assert!(error.to_string().contains(&dead), "{error}");
    let (_listener, silent) = silent_listener();
    let client = client_with_timeout(&[&silent.to_string()], Duration::from_millis(300));
    let error = run(client.submit(job())).unwrap_err();
    assert!(matches!(&error, Error::Unreachable(_)), "{error}");
}

#[test]
fn timeout_without_a_leader_is_a_definite_failure() {
    let node = Node::bind();
    let addr = node.addr.clone();
    // The third delay exceeds the deadline. Otherwise a try could start just before the deadline,
    // and its outcome would be unknown.
    let mut delays_ms = [0, 0, 2 * LONG.as_millis() as u64].into_iter();
    let seen = node.serve(move |line, corr, _| {
        let mut refusal = Refusal::unavailable("an election is on");
        refusal.retry_after_ms = delays_ms.next();
        line.reply(corr, Reply::Refused(refusal));
    });
    let error = run(client_with_timeout(&[&addr], LONG).submit(job())).unwrap_err();
    assert!(matches!(&error, Error::NoLeader(_)) && error.is_definite(), "{error}");
    assert!(error.to_string().contains("an election is on"), "{error}");
    assert_eq!(seen.requests().len(), 3);
}

#[test]
fn read_timeout_is_a_definite_failure() {
    let node = Node::bind();
    let addr = node.addr.clone();
    node.serve(|_, _, _| {});
    let error = run(client_with_timeout(&[&addr], SHORT).get(JobId([7; 16]))).unwrap_err();
    assert!(matches!(&error, Error::Timeout(_)) && error.is_definite(), "{error}");
}

#[test]
fn node_is_rejected_only_if_its_highest_level_is_below_the_floor() {
    let submit = |level_max| {
        let mut node = Node::bind();
        (node.welcome.level, node.welcome.level_max) = (Level::FIRST, level_max);
        let client = client_with_timeout(&[&node.addr], LONG * 2);
        let seen = node.serve(accept_submits);
        (run(client.submit(Job::payload("mail", "x"))), seen.requests())
    };
    assert!(submit(Level::FLOOR).0.is_ok());
    let (result, requests) = submit(Level(Level::FLOOR.0 - 1));
    let error = result.unwrap_err();
    assert!(error.is_definite() && requests.is_empty(), "{error}");
    assert!(error.to_string().contains("needs raftq 0.8.0 or later"), "{error}");
}

#[test]
fn requests_above_the_in_flight_limit_time_out_without_being_sent() {
    let mut node = Node::bind();
    node.welcome.in_flight_max = 2;
    let addr = node.addr.clone();
    let seen = node.serve(|_, _, _| {});
    let client = client_with_timeout(&[&addr], SHORT);
    let errors = run(join_all((0..5).map(|_| client.submit(unmerged_job()))));
    let unknown = errors.iter().filter(|error| matches!(error, Err(Error::Unknown(_)))).count();
    let definite = errors.iter().filter(|error| matches!(error, Err(Error::Timeout(_)))).count();
    assert_eq!((unknown, definite), (2, 3), "{errors:?}");
    assert_eq!(seen.requests().len(), 2, "what was given up is never sent");
}

#[test]
fn definite_rejection_reaches_the_caller_with_its_code() {
    let node = Node::bind();
    let addr = node.addr.clone();
    let seen = node.serve(|line, corr, _| {
        line.reply(corr, Reply::Refused(Refusal::not_found("no such job")));
    });
    let error = run(client(&[&addr]).get(JobId([7; 16]))).unwrap_err();
    assert_eq!(error.refusal().map(|refusal| refusal.code), Some(Code::NotFound));
    assert!(error.to_string().contains(&addr), "{error}");
    assert_eq!(seen.requests().len(), 1);
}

#[test]
fn late_response_is_dropped_and_the_connection_stays_open() {
    let node = Node::bind();
    let addr = node.addr.clone();
    let mut held: Option<u32> = None;
    let seen = node.serve(move |line, corr, request| match (held.take(), request) {
        (None, Request::GetJob { .. }) => held = Some(corr),
        (Some(late), Request::GetJob { id, .. }) => {
            // Send the response to the abandoned request, then an unsolicited response.
            line.reply(late, Reply::Job(Box::new(view(JobId([1; 16]), Status::Failed))));
            line.reply(12_345, Reply::Pong);
            line.reply(corr, Reply::Job(Box::new(view(id, Status::Completed))));
        }
        (_, other) => panic!("{other:?}"),
    });
    let client = client(&[&addr]);
    run(async {
        let mut first = Box::pin(client.get(JobId([1; 16])));
        while seen.requests().is_empty() {
            assert!(timeout(Duration::from_millis(10), &mut first).await.is_err());
        }
        drop(first);
        let job = client.get(JobId([2; 16])).await.unwrap();
        assert_eq!((job.id, job.status), (JobId([2; 16]), Status::Completed));
    });
    assert_eq!(seen.connections(), 1);
}

#[test]
fn unknown_ignorable_frame_is_skipped() {
    let node = Node::bind();
    let addr = node.addr.clone();
    let seen = node.serve(|line, corr, request| {
        let later = Frame { kind: 0xfe, flags: IGNORABLE, ..Reply::Pong.to_frame(corr) };
        line.write(&encoded(&later));
        accept_submits(line, corr, request);
    });
    assert!(run(client(&[&addr]).submit(job())).unwrap().created);
    assert_eq!((seen.connections(), seen.requests().len()), (1, 1));
}

#[test]
fn request_dropped_before_sending_is_never_sent() {
    let node = Node::bind();
    let addr = node.addr.clone();
    let (go, gone) = std::sync::mpsc::channel::<()>();
    let mut is_stuck = true;
    // The node stops reading until the test releases it.
    let seen = node.serve(move |line, corr, request| {
        if std::mem::take(&mut is_stuck) {
            gone.recv().unwrap();
        }
        accept_submits(line, corr, request);
    });
    let client = client(&[&addr]);
    let given_up = JobId([9; 16]);
    run(async {
        // More data than the socket buffers can hold.
        let large = vec![0; 1 << 20];
        let mut larges =
            Box::pin(join_all((0..24).map(|_| client.submit(Job::payload("mail", large.clone())))));
        assert!(timeout(Duration::from_millis(200), &mut larges).await.is_err());
        let small = client.submit(Job::payload("mail", "x").id(given_up));
        assert!(timeout(Duration::from_millis(50), small).await.is_err());
        go.send(()).unwrap();
        assert!(larges.await.iter().all(Result::is_ok));
        client.submit(job()).await.unwrap();
    });
    let sent = seen.requests();
    assert_eq!(sent.len(), 25);
    let is_his =
        |request: &Request| matches!(request, Request::SubmitJob(job) if job.id == given_up);
    assert!(!sent.iter().any(is_his));
    assert_eq!(seen.connections(), 1);
}

#[test]
fn ten_thousand_submits_share_one_connection() {
    repeat("finish 10,000 submits before any is resent", 5, submit_ten_thousand);
}

fn submit_ten_thousand() -> Result<(), String> {
    let node = Node::bind();
    let addr = node.addr.clone();
    // The node responds in reverse order, in groups of seven.
    let mut held: Vec<(u32, JobId)> = Vec::new();
    let mut count = 0;
    let seen = node.serve(move |line, corr, request| {
        let Request::SubmitJob(job) = request else { panic!("{request:?}") };
        held.push((corr, job.id));
        count += 1;
        if held.len() == 7 || count == 10_000 {
            while let Some((corr, id)) = held.pop() {
                line.reply(corr, Reply::Submitted(Submitted { id, created: true, index: None }));
            }
        }
    });
    let client = client(&[&addr]);
    let ids: Vec<JobId> =
        (0..10_000_u32).map(|at| JobId::new(Millis(u64::from(at)), u128::from(at))).collect();
    let submits = ids.iter().map(|id| client.submit(unmerged_job().id(*id)));
    let start = Instant::now();
    let submitted = block_on(join_all(submits));
    let took = start.elapsed();
    // The client resends a request that has had no response for 6 s.
    let was_resent = seen.requests().len() > 10_000;
    if took >= Duration::from_secs(6) && (was_resent || submitted.iter().any(Result::is_err)) {
        return Err(format!("the submits took {took:?}"));
    }
    for (id, submitted) in ids.iter().zip(submitted) {
        assert_eq!(submitted.unwrap().id, *id);
    }
    assert_eq!(seen.connections(), 1);
    assert_eq!(seen.requests().len(), 10_000);
    Ok(())
}

#[test]
fn connection_closed_midway_loses_no_submit() {
    let node = Node::bind();
    let addr = node.addr.clone();
    let mut count = 0;
    // The first connection breaks with hundreds of requests in flight.
    let seen = node.serve(move |line, corr, request| {
        count += 1;
        match (line.number, count) {
            (0, 300) => line.close(),
            (0, 200..300) => {}
            _ => accept_submits(line, corr, request),
        }
    });
    let client = client(&[&addr]);
    let submits = (0..1000).map(|_| client.submit(unmerged_job()));
    let submitted = run(join_all(submits));
    assert!(submitted.iter().all(Result::is_ok), "{submitted:?}");
    assert_eq!(seen.connections(), 2);
}

#[test]
fn frozen_node_is_abandoned_before_the_request_timeout() {
    let (frozen, well) = (Node::bind(), Node::bind());
    let seeds = [frozen.addr.clone(), well.addr.clone()];
    // The second node starts late, because the client prefers it if the first handshake is slow.
    let mut well = Some(well);
    let at_frozen = frozen.serve_pings(false, move |_, _, _| {
        if let Some(well) = well.take() {
            well.serve(accept_submits);
        }
    });
    let client = client(&[&seeds[0], &seeds[1]]);
    let quick = timeout(Duration::from_secs(5), client.submit(job()));
    assert!(run(quick).unwrap().unwrap().created);
    assert_eq!(at_frozen.requests().len(), 1);
}

#[test]
fn client_keeps_waiting_for_a_slow_node_that_answers_pings() {
    let node = Node::bind();
    let addr = node.addr.clone();
    let seen = node.serve(|line, corr, request| {
        let line = line.clone();
        std::thread::spawn(move || {
            // Longer than the client waits for a silent node.
            std::thread::sleep(Duration::from_millis(2500));
            accept_submits(&line, corr, request);
        });
    });
    run(client(&[&addr]).submit(job())).unwrap();
    assert_eq!((seen.connections(), seen.requests().len()), (1, 1));
}

#[test]
fn garbage_from_a_node_closes_only_its_connection() {
    let (bad, good) = (Node::bind(), Node::bind());
    let seeds = [bad.addr.clone(), good.addr.clone()];
    bad.serve(|line, _, _| line.write(&[0xff; 64]));
    good.serve(accept_submits);
    let client = client(&[&seeds[0], &seeds[1]]);
    assert!(run(client.submit(job())).unwrap().created);
}

#[test]
fn non_raftq_server_is_reported() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let _gone =
                std::io::Write::write_all(&mut stream.unwrap(), b"HTTP/1.1 400 Bad\r\n\r\n")
                    .is_err();
        }
    });
    // After a stall, the timeout may expire before the client has read the response.
    until("an error that says \"is not raftq\"", || {
        let error = run(client_with_timeout(&[&addr], Duration::from_millis(200)).submit(job()))
            .unwrap_err();
        eprintln!("{error}");
        error.to_string().contains("is not raftq").then_some(())
    });
}

#[test]
fn closed_client_fails_pending_and_new_calls() {
    let node = Node::bind();
    let addr = node.addr.clone();
    let (arrived, arrivals) = async_std::channel::bounded(1);
    node.serve(move |_, _, _| arrived.try_send(()).unwrap());
    let client = client(&[&addr]);
    run(async {
        let waiting = async_std::task::spawn({
            let client = client.clone();
            async move { client.submit(job()).await }
        });
        arrivals.recv().await.unwrap();
        client.close().await;
        assert!(matches!(waiting.await, Err(Error::Unknown(_))));
        let error = client.submit(job()).await.unwrap_err();
        assert!(
            matches!(&error, Error::Unreachable(_)) && error.to_string().contains("closed"),
            "{error}"
        );
    });
}

#[test]
fn batch_is_split_and_results_keep_their_order() {
    let node = Node::bind();
    let addr = node.addr.clone();
    let mut full_once = true;
    let seen = node.serve(move |line, corr, request| {
        let Request::SubmitBatch(jobs) = request else { panic!("{request:?}") };
        let results = jobs.iter().map(|job| match &job.queue {
            queue if queue.as_str() == "odd" => Err(Refusal::already_exists("other content")),
            queue if queue.as_str() == "full" && std::mem::take(&mut full_once) => {
                Err(Refusal::exhausted("full", 1))
            }
            _ => Ok(Submitted { id: job.id, created: true, index: None }),
        });
        let results = results.collect();
        line.reply(corr, Reply::SubmittedBatch(results));
    });
    let queues = (0..200).map(|at| match at {
        17 => "odd",
        18 => "full",
        19 => "no such/queue",
        _ => "mail",
    });
    let jobs = queues.map(|queue| Job::payload(queue, "x"));
    let results = run(client(&[&addr]).submit_batch(jobs)).unwrap();
    assert_eq!(results.len(), 200);
    let refused: Vec<(usize, Code)> = results
        .iter()
        .enumerate()
        .filter_map(|(at, result)| result.as_ref().err().map(|refusal| (at, refusal.code)))
        .collect();
    assert_eq!(refused, [(17, Code::AlreadyExists), (19, Code::InvalidArgument)]);
    let sizes: Vec<usize> = seen
        .requests()
        .iter()
        .map(|request| match request {
            Request::SubmitBatch(jobs) => jobs.len(),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(sizes, [128, 1, 71], "the one refused for now went again, before the rest");
}

#[test]
fn wait_polls_until_all_jobs_finish_across_a_failover() {
    let (first, second) = (Node::bind(), Node::bind());
    let seeds = [first.addr.clone(), second.addr.clone()];
    let (a, b) = (JobId([1; 16]), JobId([2; 16]));
    let mut polls = 0;
    let (mut second, (started, at_second)) = (Some(second), std::sync::mpsc::channel());
    // The first node reports that one job has finished, then disconnects.
    first.serve(move |line, corr, _| {
        // The second node starts late, because the client prefers it if this handshake is slow.
        if let Some(second) = second.take() {
            let seen = second.serve(|line, corr, _| {
                line.reply(corr, Reply::Waited(vec![Err(Refusal::not_found("forgotten"))]));
            });
            started.send(seen).unwrap();
        }
        polls += 1;
        match polls {
            1 => line.reply(
                corr,
                Reply::Waited(vec![Ok(view(a, Status::Completed)), Ok(view(b, Status::Running))]),
            ),
            _ => line.close(),
        }
    });
    let client = client(&[&seeds[0], &seeds[1]]);
    let results = run(client.wait(&[a, b], None)).unwrap();
    assert_eq!(results[0].as_ref().unwrap().status, Status::Completed);
    assert_eq!(results[1].as_ref().unwrap_err().code, Code::NotFound);
    let asked = at_second.recv_timeout(LONG).unwrap().requests();
    assert!(
        matches!(&asked[..], [Request::WaitJobs { ids, .. }] if *ids == [b]),
        "only what is still open: {asked:?}"
    );
}

#[test]
fn timed_out_wait_returns_the_current_status() {
    let node = Node::bind();
    let addr = node.addr.clone();
    node.serve(|line, corr, request| {
        let Request::WaitJobs { ids, wait_ms } = request else { panic!("{request:?}") };
        let line = line.clone();
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(wait_ms));
            let views = ids.iter().map(|id| Ok(view(*id, Status::Running)));
            line.reply(corr, Reply::Waited(views.collect()));
        });
    });
    let results = run(client(&[&addr]).wait(&[JobId([1; 16])], Some(Duration::from_millis(200))));
    assert_eq!(results.unwrap()[0].as_ref().unwrap().status, Status::Running);
    let results = run(client(&[&addr]).wait(&[JobId([1; 16])], Some(Duration::ZERO)));
    assert_eq!(results.unwrap().len(), 1);
}

fn status(from_leader: bool, term: u64) -> ClusterStatus {
    ClusterStatus {
        cluster_id: CLUSTER,
        node: NodeId(1),
        from_leader,
        term: Term(term),
        leader: None,
        commit_index: Index(1),
        nodes: Vec::new(),
        ..ClusterStatus::default()
    }
}

#[test]
fn resent_transfer_succeeds_only_if_its_target_has_become_the_leader() {
    for (is_lost, leader, expected) in [(true, 2, true), (true, 1, false), (false, 2, false)] {
        let node = Node::bind();
        let addr = node.addr.clone();
        let mut lost = is_lost.then(|| Refusal { unknown: true, ..Refusal::unavailable("lost") });
        node.serve(move |line, corr, request| {
            let reply = if matches!(request, Request::TransferLeadership { .. }) {
                Reply::Refused(lost.take().unwrap_or_else(|| Refusal::failed_precondition("no")))
            } else {
                let leader = Some(NodeId(leader));
                Reply::ClusterStatus(Box::new(ClusterStatus { leader, ..status(true, 2) }), None)
            };
            line.reply(corr, reply);
        });
        let result = run(client_with_timeout(&[&addr], LONG).transfer(Some(NodeId(2))));
        assert_eq!(result.is_ok(), expected, "{result:?}");
    }
}

fn reply_with_status(view: ClusterStatus) -> impl FnMut(&ScriptedConnection, u32, Request) + Send {
    move |line, corr, _| line.reply(corr, Reply::ClusterStatus(Box::new(view.clone()), None))
}

#[test]
fn cluster_status_without_a_leader_returns_the_newest_local_view() {
    let (one, two) = (Node::bind(), Node::bind());
    let seeds = [one.addr.clone(), two.addr.clone(), closed_addr()];
    one.serve(reply_with_status(status(false, 3)));
    two.serve(reply_with_status(status(false, 5)));
    let client = client_with_timeout(&[&seeds[0], &seeds[1], &seeds[2]], SHORT);
    let status = run(client.cluster_status()).unwrap();
    assert!(!status.from_leader);
    assert_eq!(status.term, Term(5));
}

#[test]
fn cluster_status_prefers_the_view_of_the_leader() {
    let (one, two) = (Node::bind(), Node::bind());
    let (seed, leader) = (one.addr.clone(), two.addr.clone());
    one.serve(move |line, corr, _| {
        line.reply(corr, Reply::Refused(Refusal::not_leader(hint(&leader, 5))));
    });
    two.serve(reply_with_status(status(true, 5)));
    assert!(run(client(&[&seed]).cluster_status()).unwrap().from_leader);
}

#[test]
fn call_pinned_to_a_node_uses_no_other_node() {
    let (one, two) = (Node::bind(), Node::bind());
    let (seed, other) = (one.addr.clone(), two.addr.clone());
    one.serve(accept_submits);
    let at_two = two.serve(|line, corr, _| line.reply(corr, Reply::Log(Vec::new())));
    let client = client(&[&seed]);
    run(client.submit(job())).unwrap();
    run(client.log_of(&other, Index(1), 10)).unwrap();
    assert_eq!(at_two.requests(), [Request::ListLog { from: Index(1), limit: 10 }]);
    let options = CallOptions::timeout(Duration::from_millis(200)).node(closed_addr());
    let error = run(client.call(Request::Ping, options)).unwrap_err();
    assert!(matches!(error, Error::Unreachable(_)), "{error}");
}

#[test]
fn blocking_client_needs_no_async_runtime() {
    let node = Node::bind();
    let addr = node.addr.clone();
    let order = Arc::new(Mutex::new(Vec::new()));
    let asked = Arc::clone(&order);
    node.serve(move |line, corr, request| {
        asked.lock().unwrap().push(request.name());
        match request {
            Request::ListJobs(_) => {
                line.reply(corr, Reply::Jobs { jobs: Vec::new(), more: false, after: None })
            }
            Request::CancelJobs { ids } => {
                line.reply(corr, Reply::Cancelled(vec![Ok(Status::Cancelled); ids.len()]));
            }
            Request::ListWorkers => line.reply(corr, Reply::Workers(Vec::new())),
            Request::TransferLeadership { .. } => {
                line.reply(corr, Reply::Transferred { to: NodeId(2) });
            }
            other => accept_submits(line, corr, other),
        }
    });
    let client = blocking::Client::builder().seeds([addr]).name("test/1").build().unwrap();
    client.submit(job()).unwrap();
    client.submit_batch([job()]).unwrap();
    assert_eq!(client.list(Filter::default()).unwrap(), (Vec::new(), false));
    assert_eq!(client.cancel(&[JobId([7; 16]); 2]).unwrap(), vec![Ok(Status::Cancelled); 2]);
    assert_eq!(client.workers().unwrap(), []);
    assert_eq!(client.transfer(None).unwrap(), NodeId(2));
    client.close();
    assert_eq!(order.lock().unwrap().len(), 6);
}

#[test]
fn builder_rejects_invalid_settings() {
    let none = Client::builder().build();
    assert!(matches!(none, Err(Error::Invalid(_))));
    for wrong in ["localhost", ":7101", "localhost:", "localhost:99999"] {
        let built = Client::builder().seeds([wrong]).build();
        assert!(matches!(built, Err(Error::Invalid(text)) if text.contains(wrong)), "{wrong}");
    }
    assert!(Client::builder().seeds(["localhost:7101", "[::1]:7102"]).build().is_ok());
}

#[test]
fn call_fails_immediately_if_every_node_rejects_the_handshake() {
    let (mut one, mut two) = (Node::bind(), Node::bind());
    let reject = Reject::new(Code::FailedPrecondition, "this is another cluster");
    (one.reject, two.reject) = (Some(reject.clone()), Some(reject));
    let seeds = [one.addr.clone(), two.addr.clone()];
    one.serve(accept_submits);
    two.serve(accept_submits);
    let quick = timeout(Duration::from_secs(5), async {
        client(&[&seeds[0], &seeds[1]]).submit(job()).await
    });
    let error = run(quick).unwrap().unwrap_err();
    assert!(
        error.is_definite() && error.to_string().contains("this is another cluster"),
        "{error}"
    );
}

#[test]
fn client_tries_another_node_after_a_rejected_handshake() {
    let (mut one, two) = (Node::bind(), Node::bind());
    one.reject = Some(Reject::new(Code::FailedPrecondition, "this is another cluster"));
    let seeds = [one.addr.clone(), two.addr.clone()];
    one.serve(accept_submits);
    two.serve(accept_submits);
    assert!(run(client(&[&seeds[0], &seeds[1]]).submit(job())).unwrap().created);
}

#[test]
fn node_of_another_cluster_gets_no_requests() {
    let (mut other, own) = (Node::bind(), Node::bind());
    other.welcome.cluster = ClusterId([0xee; 16]);
    let (elsewhere, seed) = (other.addr.clone(), own.addr.clone());
    let at_other = other.serve(|_, _, request| panic!("the other cluster is asked: {request:?}"));
    let mut is_first = true;
    own.serve(move |line, corr, request| {
        if std::mem::take(&mut is_first) {
            return line.reply(corr, Reply::Refused(Refusal::not_leader(hint(&elsewhere, 7))));
        }
        accept_submits(line, corr, request);
    });
    assert!(run(client(&[&seed]).submit(job())).unwrap().created);
    assert_eq!((at_other.connections() > 0, at_other.requests().len()), (true, 0));
}

//! Responses that the Raft thread writes directly to the socket. Each is written once and whole,
//! and only while the session has nothing else to write.

use std::collections::BTreeSet;
use std::time::Duration;

use raftq::net::inbox::ReplyTo;
use raftq::net::shared::Patience;
use raftq::queue::machine::Machine;
use raftq::replica::view::Answer;
use raftq::types::JobId;
use raftq::wire::message::{Code, Refusal, Reply, Request, Submitted};
use socket2::SockRef;

use crate::support::harness::WAIT_TIMEOUT;
use crate::support::net_client::{Client, job};
use crate::support::net_node::{Node, Plan, until, waiter};

fn submitted(number: u32) -> Reply {
    Reply::Submitted(Submitted { id: job(number).id, created: true, index: None })
}

fn accepted_response(number: u32) -> Answer {
    submitted(number).into()
}

/// Sends a small request and returns its reply handle.
fn send_request(node: &Node, client: &mut Client, corr: u32) -> ReplyTo {
    client.send(corr, &Request::get_job(JobId::default()));
    waiter(node.read())
}

/// Returns a response that is unique to `number` and just small enough for a direct write.
fn long_reply(number: u32) -> Reply {
    let one = Submitted { id: job(number).id, created: true, index: None };
    Reply::SubmittedBatch(vec![Ok(one); 120])
}

/// Enough rounds for at least one direct write. A busy session writes the response itself.
const ROUNDS: u32 = 50;

#[test]
fn small_responses_are_written_to_the_socket_by_the_answering_thread() {
    let node = Node::start();
    let (mut one, mut other) = (Client::connect(node.addr), Client::connect(node.addr));
    let sent = node.metrics().frames_sent.value();
    for _ in 0..ROUNDS {
        let answers = vec![
            (send_request(&node, &mut one, 1), accepted_response(1)),
            (send_request(&node, &mut one, 2), accepted_response(2)),
            (send_request(&node, &mut other, 1), accepted_response(3)),
        ];
        ReplyTo::answer_all(answers);
        for (corr, number) in [(1, 1), (2, 2)] {
            assert_eq!(one.reply(), (corr, submitted(number)));
        }
        assert_eq!(other.reply(), (1, submitted(3)));
    }
    one.ping();
    other.ping();
    assert!(node.metrics().answers_direct.value() > 0);
    assert_eq!(node.metrics().frames_sent.value(), sent + u64::from(3 * ROUNDS) + 2);
}

#[test]
fn session_task_writes_response_bursts_and_deferred_or_large_responses() {
    let node = Node::start();
    let mut client = Client::connect(node.addr);
    let answers = (1..=40)
        .map(|corr| (send_request(&node, &mut client, corr), accepted_response(corr)))
        .collect();
    ReplyTo::answer_all(answers);
    let corrs: BTreeSet<u32> = (1..=40).map(|_| client.reply().0).collect();
    assert_eq!(corrs.len(), 40);
    let request = Request::ListJobs(Box::default());
    client.send(41, &request);
    let image = Answer::Image { image: Box::new(Machine::new().into()), request };
    ReplyTo::answer_all(vec![(waiter(node.read()), image)]);
    assert_eq!(client.reply(), (41, Reply::Jobs { jobs: Vec::new(), more: false, after: None }));
    let many = Reply::SubmittedBatch(vec![Err(Refusal::not_found("no")); 1000]);
    ReplyTo::answer_all(vec![(send_request(&node, &mut client, 42), many.clone().into())]);
    assert_eq!(client.reply(), (42, many));
    assert_eq!(node.metrics().answers_direct.value(), 0);
}

#[test]
fn timed_out_request_gets_no_second_response() {
    let patience = Patience { request: Duration::from_secs(3), ..Patience::default() };
    let node = Plan { patience, ..Plan::default() }.start();
    let mut client = Client::connect(node.addr);
    let late = send_request(&node, &mut client, 7);
    assert_eq!(client.refusal().0, 7);
    let second = send_request(&node, &mut client, 7);
    ReplyTo::answer_all(vec![(late, accepted_response(1)), (second, accepted_response(2))]);
    assert!(
        matches!(client.reply(), (7, Reply::Submitted(submitted)) if submitted.id == job(2).id)
    );
    client.ping();
    assert_eq!(node.metrics().answers_late.value(), 1);
}

/// A direct write cancels the request's deadline.
#[test]
fn answered_request_does_not_time_out() {
    let patience = Patience { request: Duration::from_secs(3), ..Patience::default() };
    let node = Plan { patience, ..Plan::default() }.start();
    let mut client = Client::connect(node.addr);
    let first = send_request(&node, &mut client, 1);
    ReplyTo::answer_all(vec![(first, accepted_response(1))]);
    assert_eq!(client.reply().0, 1);
    let _unanswered = send_request(&node, &mut client, 2);
    let (corr, refusal) = client.refusal();
    assert_eq!((corr, refusal.code), (2, Code::DeadlineExceeded));
    client.ping();
}

/// The client reads nothing until every response is sent. The socket buffer fills in the middle of
/// a response, which the session must finish before it writes the rest.
#[test]
fn slow_reader_receives_every_response_intact() {
    // The first request stays open during the round trips of all the others.
    let patience =
        Patience { request: WAIT_TIMEOUT * 20, write: WAIT_TIMEOUT, ..Patience::default() };
    let node = Plan { patience, ..Plan::default() }.start();
    let mut client = Client::connect(node.addr);
    SockRef::from(&client.stream).set_recv_buffer_size(64 << 10).unwrap();
    let count = 4000;
    let waiting: Vec<ReplyTo> =
        (1..=count).map(|corr| send_request(&node, &mut client, corr)).collect();
    for (corr, reply) in (1..).zip(waiting) {
        ReplyTo::answer_all(vec![(reply, long_reply(corr).into())]);
    }
    let direct = node.metrics().answers_direct.value();
    assert!((1..u64::from(count)).contains(&direct), "{direct} of {count} were written at once");
    let mut corrs = BTreeSet::new();
    for _ in 1..=count {
        let (corr, reply) = client.reply();
        assert_eq!(reply, long_reply(corr), "another's answer for {corr}");
        assert!(corrs.insert(corr), "{corr} was answered twice");
    }
    client.ping();
    // Direct writes resume.
    for corr in 1..=ROUNDS {
        let again = send_request(&node, &mut client, corr);
        ReplyTo::answer_all(vec![(again, accepted_response(1))]);
        assert_eq!(client.reply().0, corr);
    }
    assert!(node.metrics().answers_direct.value() > direct);
}

#[test]
fn half_closed_session_ends_after_the_last_response() {
    let node = Node::start();
    let mut client = Client::connect(node.addr);
    let (first, second) =
        (send_request(&node, &mut client, 1), send_request(&node, &mut client, 2));
    client.close_sending();
    ReplyTo::answer_all(vec![(first, accepted_response(1))]);
    assert_eq!(client.reply().0, 1);
    ReplyTo::answer_all(vec![(second, accepted_response(2))]);
    assert_eq!(client.reply().0, 2);
    assert_eq!(client.frame(), None, "and then the end");
}

#[test]
fn response_to_a_closed_client_is_dropped() {
    let patience = Patience { request: Duration::from_millis(80), ..Patience::default() };
    let node = Plan { patience, ..Plan::default() }.start();
    let mut client = Client::connect(node.addr);
    let reply = send_request(&node, &mut client, 1);
    drop(client);
    until("the session ended", || node.metrics().sessions_open.value() == 0);
    ReplyTo::answer_all(vec![(reply, accepted_response(1))]);
    assert_eq!(node.metrics().answers_direct.value(), 0);
    Client::connect(node.addr).ping();
}

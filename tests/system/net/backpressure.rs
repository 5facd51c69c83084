//! What counts as a pending proposal, and for how long.

use raftq::net::inbox::{Ask, PROPOSALS_MAX, ReplyTo};
use raftq::types::{Incarnation, NodeId, WorkerId};
use raftq::wire::message::{Code, Refusal, Request};

use crate::support::net_client::{Client, job};
use crate::support::net_node::{LONG, Node, until, waiter};

/// Sends the maximum number of proposals, and dequeues them as the Raft thread would.
fn fill(node: &Node, client: &mut Client, request: impl Fn(u32) -> Request) -> Vec<ReplyTo> {
    (1..=PROPOSALS_MAX as u32).for_each(|corr| client.send(corr, &request(corr)));
    let mut pending = Vec::new();
    while pending.len() < PROPOSALS_MAX {
        match node.proposal() {
            Ask::Submits { jobs, .. } => pending.extend(jobs.into_iter().map(|(_, reply)| reply)),
            ask => pending.push(waiter(ask)),
        }
    }
    pending
}

fn assert_submit_is_rejected(client: &mut Client) {
    client.send(1000, &Request::SubmitJob(job(1000)));
    let (corr, refusal) = client.refusal();
    assert_eq!((corr, refusal.code, refusal.unknown), (1000, Code::ResourceExhausted, false));
    assert!(refusal.retry_after_ms.is_some());
}

#[test]
fn each_request_holds_one_proposal_slot_until_answered() {
    let single: fn(u32) -> Request = |n| Request::SubmitJob(job(n));
    let batch: fn(u32) -> Request = |n| Request::SubmitBatch(vec![job(2 * n), job(2 * n + 1)]);
    for request in [single, batch] {
        let node = Node::start();
        let mut client = Client::connect(node.addr);
        let mut pending = fill(&node, &mut client, request);
        assert_submit_is_rejected(&mut client);
        let answer = (pending.remove(0), Refusal::not_found("no").into());
        ReplyTo::answer_all(vec![answer]);
        assert_eq!(client.reply().0, 1);
        client.send(1, &request(1));
        pending.push(waiter(node.proposal()));
        assert_submit_is_rejected(&mut client);
    }
}

#[test]
fn proposals_stay_pending_after_their_client_has_left() {
    let node = Node::start();
    let pending = fill(&node, &mut Client::connect(node.addr), |n| Request::SubmitJob(job(n)));
    assert_submit_is_rejected(&mut Client::connect(node.addr));
    drop(pending);
    until("no proposal is pending", || node.shared.inbox.proposals_pending() == 0);
}

#[test]
fn worker_requests_cancels_and_reads_bypass_pending_proposals() {
    let node = Node::start();
    let mut client = Client::connect(node.addr);
    let _pending = fill(&node, &mut client, |n| Request::SubmitJob(job(n)));
    let (worker, incarnation) = (WorkerId::built_in(NodeId(1)), Incarnation(1));
    let heartbeat = Request::Heartbeat { worker, incarnation, draining: false, held: Vec::new() };
    for request in [heartbeat, Request::BatchUpdateJobStatus(Vec::new())] {
        client.send(300, &request);
        node.outlets.reports.recv_timeout(LONG).expect("a worker's request");
    }
    client.send(301, &Request::CancelJobs { ids: vec![job(1).id] });
    node.control();
    client.send(302, &Request::get_job(job(1).id));
    node.read();
    assert_submit_is_rejected(&mut client);
}

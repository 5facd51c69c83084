//! A request or message that arrives alone is offered to the inline runner. Input that arrives
//! together, or that the runner declines, is queued for the Raft thread.

use std::io::Write;

use crossbeam_channel::{Receiver, Sender, unbounded};
use raftq::net::inbox::{Ask, InlineRunner, PeerEvent};
use raftq::types::{DirId, JobId, NodeId};
use raftq::wire::hello::Role;
use raftq::wire::message::{Reply, Request, Submitted};

use super::peers::message;
use crate::support::net_client::{Client, encoded, job};
use crate::support::net_node::{LONG, Node, Plan, waiter};

/// An inline runner that accepts or declines everything, and reports each offer.
#[derive(Debug)]
struct RecordingRunner {
    takes: bool,
    told: Sender<Offered>,
}

/// An offer to the runner. The value is `None` if the runner declined it.
#[derive(Debug)]
enum Offered {
    Ask(Option<Ask>),
    Peer(Option<PeerEvent>),
}

impl InlineRunner for RecordingRunner {
    fn peer(&self, event: PeerEvent) -> Option<PeerEvent> {
        let (taken, left) = if self.takes { (Some(event), None) } else { (None, Some(event)) };
        self.told.send(Offered::Peer(taken)).unwrap();
        left
    }

    fn ask(&self, ask: Ask) -> Option<Ask> {
        let (taken, left) = if self.takes { (Some(ask), None) } else { (None, Some(ask)) };
        self.told.send(Offered::Ask(taken)).unwrap();
        left
    }
}

fn with_runner(takes: bool) -> (Node, Receiver<Offered>) {
    let node = Plan::of_two().start();
    let (told, brought) = unbounded();
    node.shared.inbox.set_inline(Box::new(RecordingRunner { takes, told }));
    (node, brought)
}

fn ask(brought: &Receiver<Offered>) -> Ask {
    let brought = brought.recv_timeout(LONG).expect("an ask");
    let Offered::Ask(Some(ask)) = brought else { panic!("{brought:?}") };
    ask
}

fn get_job() -> Request {
    Request::GetJob { id: JobId::default() }
}

#[test]
fn single_request_is_handled_inline() {
    let (node, brought) = with_runner(true);
    let mut client = Client::connect(node.addr);
    client.send(7, &Request::SubmitJob(job(1)));
    let reply = Reply::Submitted(Submitted { id: job(1).id, created: true, index: None });
    waiter(ask(&brought)).answer(reply.clone().into());
    assert_eq!(client.reply(), (7, reply));
    assert!(node.outlets.are_empty());
}

#[test]
fn pipelined_submits_are_merged_and_other_requests_are_queued() {
    let (node, brought) = with_runner(true);
    let mut client = Client::connect(node.addr);
    let submits = |corr| encoded(&Request::SubmitJob(job(corr)).to_frame(corr));
    client.stream.write_all(&[submits(1), submits(2)].concat()).unwrap();
    let Ask::Submits { jobs, .. } = ask(&brought) else { panic!("no submits") };
    assert_eq!(jobs.len(), 2);
    let reads = |corr| encoded(&get_job().to_frame(corr));
    client.stream.write_all(&[reads(3), submits(4), reads(5), submits(6)].concat()).unwrap();
    assert_eq!(waiter(node.read()).corr, waiter(node.read()).corr - 2);
    assert_eq!(waiter(node.proposal()).corr, waiter(node.proposal()).corr - 2);
    assert!(brought.is_empty(), "they came together");
    client.send(7, &get_job());
    assert!(matches!(ask(&brought), Ask::Request { .. }), "and this one alone");
}

#[test]
fn request_that_cannot_be_handled_inline_is_queued() {
    let (node, brought) = with_runner(false);
    let mut client = Client::connect(node.addr);
    client.send(1, &get_job());
    waiter(node.read());
    assert!(matches!(brought.recv_timeout(LONG), Ok(Offered::Ask(None))));
}

#[test]
fn only_the_last_of_pipelined_peer_messages_is_handled_inline() {
    let (node, brought) = with_runner(true);
    let mut peer = Client::peer(node.addr, 2, 1, Role::Raft);
    peer.send_frame(&message(1, 10).to_frame());
    let taken = brought.recv_timeout(LONG).expect("a message");
    let Offered::Peer(Some(PeerEvent::Message { from, dir, .. })) = taken else {
        panic!("{taken:?}")
    };
    assert_eq!((from, dir), (NodeId(2), DirId([2; 16])));
    let met = node.outlets.events.recv_timeout(LONG).expect("what it said of itself");
    assert!(matches!(met, PeerEvent::Met { who: NodeId(2), .. }), "{met:?}");
    assert!(node.outlets.are_empty());
    let frames = [2, 3].map(|term| encoded(&message(term, 10).to_frame()));
    peer.stream.write_all(&frames.concat()).unwrap();
    let lane = node.outlets.peers.recv_timeout(LONG).expect("the first");
    let PeerEvent::Message { message: first, .. } = lane else { panic!("{lane:?}") };
    assert_eq!(first, message(2, 10));
    let last = brought.recv_timeout(LONG).expect("the last");
    let Offered::Peer(Some(PeerEvent::Message { message: last, .. })) = last else {
        panic!("{last:?}")
    };
    assert_eq!(last, message(3, 10), "nothing is behind it");
}

#[test]
fn peer_message_that_cannot_be_handled_inline_is_queued() {
    let (node, brought) = with_runner(false);
    let mut peer = Client::peer(node.addr, 2, 1, Role::Raft);
    peer.send_frame(&message(1, 10).to_frame());
    assert!(node.outlets.peers.recv_timeout(LONG).is_ok());
    assert!(matches!(brought.recv_timeout(LONG), Ok(Offered::Peer(None))));
}

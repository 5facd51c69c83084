//! Links between nodes: delivery, reconnection, rejections and non-blocking queues.

use std::cell::Cell;
use std::net::SocketAddr;
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use bytes::Bytes;
use raftq::net::inbox::{PEER_MESSAGES_MAX, PeerEvent};
use raftq::raft::message::{Entry, EntryKind, Message};
use raftq::transport::dns::Names;
use raftq::types::{Index, Millis, NodeId, Term};
use raftq::wire::hello::Role;
use raftq::wire::peer::PeerMessage;
use socket2::{Domain, Socket, Type};

use crate::support::net_client::Client;
use crate::support::net_node::{LONG, Node, Plan, configuration, dir_of, until};
use crate::support::ports::free_addr;

/// Returns an `AppendEntries` message with one entry.
pub(crate) fn message(term: u64, entry_bytes: usize) -> PeerMessage {
    let entry = Entry {
        index: Index(8),
        term: Term(term),
        kind: EntryKind::Command,
        data: Bytes::from(vec![1; entry_bytes]),
    };
    PeerMessage {
        group: 0,
        wall_ms: Millis(5),
        applied_index: Index(6),
        digests: vec![(Index(64), 9)],
        message: Message::AppendEntries {
            term: Term(term),
            prev_index: Index(7),
            prev_term: Term(1),
            entries: vec![entry],
            commit_index: Index(7),
            session: 1,
            round: 2,
        },
    }
}

/// Returns plans for nodes 1 and 2, each with the other's address.
fn two_plans() -> (Plan, Plan) {
    let peers: Vec<_> = (1..=2).map(|id| (NodeId(id), free_addr())).collect();
    let plan = |id: u64, at: usize| Plan {
        id,
        listen: peers[at].1.clone(),
        peers: peers.clone(),
        ..Plan::default()
    };
    (plan(1, 0), plan(2, 1))
}

fn linked(node: &Node, to: u64) {
    until("the link stands", || node.net().is_linked(NodeId(to)));
}

fn lost(node: &Node, peer: u64) {
    let mut event = node.outlets.events.recv_timeout(LONG).expect("an event");
    while let PeerEvent::Met { .. } = event {
        event = node.outlets.events.recv_timeout(LONG).expect("another event");
    }
    assert!(matches!(event, PeerEvent::Lost(id) if id == NodeId(peer)), "{event:?}");
}

#[test]
fn message_arrives_with_the_senders_node_id_and_directory_id() {
    let (one, two) = two_plans();
    let (one, two) = (one.start(), two.start());
    linked(&one, 2);
    assert!(one.net().send(NodeId(2), message(3, 100)));
    let event = two.outlets.peers.recv_timeout(LONG).expect("the message");
    let PeerEvent::Message { from, dir, message: heard } = event else { panic!("{event:?}") };
    assert_eq!((from, dir, heard), (NodeId(1), dir_of(1), message(3, 100)));
    linked(&two, 1);
    assert!(two.net().send(NodeId(1), message(4, 0)), "and the other way on a link of its own");
    assert!(one.outlets.peers.recv_timeout(LONG).is_ok());
}

/// Returns a listener whose backlog is full, so that connection attempts hang.
fn full_backlog_listener() -> (Vec<Socket>, SocketAddr) {
    let socket = || Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    let listener = socket();
    listener.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    listener.listen(0).unwrap();
    let addr = listener.local_addr().unwrap();
    let mut held = vec![listener];
    for _ in 0..3 {
        let caller = socket();
        caller.set_nonblocking(true).unwrap();
        let _under_way = caller.connect(&addr).is_err();
        held.push(caller);
    }
    (held, addr.as_socket().unwrap())
}

/// Returns plans for nodes 1 and 2, where node 1 knows node 2 by a host name.
fn plans_with_a_name(names: impl FnOnce(SocketAddr) -> Names) -> (Plan, Plan) {
    let (mut one, two) = two_plans();
    one.names = names(two.listen.parse().unwrap());
    one.peers[1].1 = "two.example:7102".into();
    (one, two)
}

#[test]
fn unresponsive_first_address_falls_back_to_the_second() {
    let (_held, deaf) = full_backlog_listener();
    let (one, two) = plans_with_a_name(|good| Names::new(move |_| Ok(vec![deaf, good])));
    let (one, _two) = (one.start(), two.start());
    linked(&one, 2);
}

#[test]
fn link_reconnects_while_dns_hangs() {
    let (silence, answers) = mpsc::channel::<()>();
    let answers = Mutex::new((false, answers));
    let names = |good| {
        Names::new(move |_| {
            let mut answers = answers.lock().unwrap();
            if std::mem::replace(&mut answers.0, true) {
                // Block until the test ends.
                let _silence = answers.1.recv().is_err();
            }
            Ok(vec![good])
        })
    };
    let (one, two) = plans_with_a_name(names);
    let again =
        Plan { listen: two.listen.clone(), peers: two.peers.clone(), id: 2, ..Plan::default() };
    let (one, first) = (one.start(), two.start());
    linked(&one, 2);
    drop(first);
    lost(&one, 2);
    let _second = again.start();
    linked(&one, 2);
    drop(silence);
}

#[test]
fn messages_arrive_in_order() {
    let (one, two) = two_plans();
    let (one, two) = (one.start(), two.start());
    linked(&one, 2);
    for term in 1..=500 {
        assert!(one.net().send(NodeId(2), message(term, 1000)));
    }
    for term in 1..=500 {
        let event = two.outlets.peers.recv_timeout(LONG).expect("the message");
        let PeerEvent::Message { message, .. } = event else { panic!("{event:?}") };
        assert_eq!(message.message.term(), Term(term));
    }
}

#[test]
fn link_reconnects_after_peer_restart() {
    let (one, two) = two_plans();
    let one = one.start();
    assert!(
        !one.net().send(NodeId(2), message(1, 0)),
        "nothing is kept for a node that is not there"
    );
    assert_eq!(one.metrics().peer_messages_dropped.value(), 1);
    let (listen, peers) = (two.listen.clone(), two.peers.clone());
    let two = two.start();
    linked(&one, 2);
    drop(two);
    lost(&one, 2);
    until("the link is down", || !one.net().is_linked(NodeId(2)));
    let two = Plan { id: 2, listen, peers, ..Plan::default() }.start();
    linked(&one, 2);
    assert!(one.net().send(NodeId(2), message(2, 0)));
    assert!(two.outlets.peers.recv_timeout(LONG).is_ok());
}

#[test]
fn wrong_node_at_an_address_is_rejected() {
    let (one, two) = two_plans();
    // Node 3 listens at node 2's address.
    let three = Plan { id: 3, ..two }.start();
    let one = one.start();
    until("it was refused", || three.metrics().handshakes_refused.value() > 0);
    assert!(!one.net().is_linked(NodeId(2)));
}

#[test]
fn node_that_lost_its_directory_is_rejected() {
    let (one, two) = two_plans();
    let one = one.start();
    one.publish(|view| view.configuration = configuration(Some(raftq::types::DirId([77; 16]))));
    let two = Plan { is_blank: true, ..two }.start();
    until("both have tried", || {
        two.metrics().handshakes_accepted.value() > 0
            && one.metrics().handshakes_refused.value() > 0
    });
    assert!(!one.net().is_linked(NodeId(2)), "its welcome names another directory than recorded");
    assert!(!two.net().is_linked(NodeId(1)), "and it is turned away itself");
}

#[test]
fn queue_to_a_non_reading_peer_is_bounded() {
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let peers = vec![
        (NodeId(1), "127.0.0.1:1".to_owned()),
        (NodeId(2), frozen.local_addr().unwrap().to_string()),
    ];
    let one = Plan { peers, ..Plan::default() }.start();
    let welcomed = Client::accept(&frozen, 2);
    linked(&one, 2);
    let (sent, dropped) = (Cell::new(0_u64), Cell::new(0_u64));
    let send = || {
        let count = if one.net().send(NodeId(2), message(1, 1 << 20)) { &sent } else { &dropped };
        count.set(count.get() + 1);
    };
    (0..500).for_each(|_| send());
    // 15 messages fit in the queue. More fit once the link's task has filled the kernel's buffers.
    until("16 messages are taken", || {
        send();
        sent.get() >= 16
    });
    assert!(sent.get() < 64, "{} MiB were taken", sent.get());
    assert_eq!(one.metrics().peer_messages_dropped.value(), dropped.get());
    drop(welcomed);
    lost(&one, 2);
}

#[test]
fn new_peer_connection_closes_the_previous_one() {
    let node = Plan::of_two().start();
    let mut former = Client::peer(node.addr, 2, 1, Role::Raft);
    former.send_frame(&message(1, 0).to_frame());
    assert!(node.outlets.peers.recv_timeout(LONG).is_ok());
    let mut newer = Client::peer(node.addr, 2, 1, Role::Raft);
    assert_eq!(former.frame(), None, "what it still sends must not arrive after the newer one's");
    newer.send_frame(&message(2, 0).to_frame());
    assert!(node.outlets.peers.recv_timeout(LONG).is_ok());
}

#[test]
fn non_raft_frame_closes_the_link() {
    let node = Plan::of_two().start();
    let mut peer = Client::peer(node.addr, 2, 1, Role::Raft);
    peer.send(1, &raftq::wire::message::Request::Ping);
    assert_eq!(peer.frame(), None, "a request has no business here");
    assert_eq!(node.metrics().frames_bad.value(), 1);
}

#[test]
fn messages_beyond_the_inbox_limit_are_dropped_and_counted() {
    let node = Plan::of_two().start();
    let mut peer = Client::peer(node.addr, 2, 1, Role::Raft);
    for _ in 0..PEER_MESSAGES_MAX + 100 {
        peer.send_frame(&message(1, 0).to_frame());
    }
    until("all were read", || {
        node.metrics().peer_messages_received.value()
            >= u64::try_from(PEER_MESSAGES_MAX + 100).unwrap()
            && node.metrics().peer_messages_refused.value() >= 100
    });
    assert_eq!(node.metrics().peer_messages_refused.value(), 100);
    assert_eq!(node.outlets.peers.len(), PEER_MESSAGES_MAX);
}

#[test]
fn shutdown_with_open_links_is_prompt() {
    let (one, two) = two_plans();
    let (one, two) = (one.start(), two.start());
    linked(&one, 2);
    linked(&two, 1);
    let started = crate::support::net_node::now();
    drop(one);
    drop(two);
    assert!(started.elapsed() < Duration::from_secs(4), "{:?}", started.elapsed());
}

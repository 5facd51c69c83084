//! Snapshot transfers: complete, resumed, declined, aborted and outdated.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;

use raftq::net::inbox::PeerEvent;
use raftq::raft::effects::Offer;
use raftq::types::{Index, NodeId, Term};
use raftq::wire::hello::Role;
use raftq::wire::peer::bulk::{BulkMessage, CHUNK_BYTES, WINDOW_BYTES};

use crate::support::net_client::Client;
use crate::support::net_node::{Files, LONG, Node, Plan, dir_of, until};
use crate::support::ports::free_addr;

const INDEX: u64 = 500;

/// Starts node 1 with a snapshot and node 2 without one. Node 1 dials `address_of_2`.
fn sender_and_receiver(bytes: usize, address_of_2: Option<String>) -> (Node, Node, Arc<Files>) {
    let listen = free_addr();
    let peers = |of_2: &str| vec![(NodeId(1), free_addr()), (NodeId(2), of_2.to_owned())];
    let sender = Plan {
        peers: peers(address_of_2.as_deref().unwrap_or(&listen)),
        files: Files::with_snapshot(INDEX, bytes),
        ..Plan::default()
    };
    let files = Arc::new(Files::default());
    let receiver =
        Plan { id: 2, peers: peers(&listen), listen, files: Arc::clone(&files), ..Plan::default() };
    (sender.start(), receiver.start(), files)
}

/// Waits for a transfer event, skipping link events.
fn event(node: &Node) -> PeerEvent {
    loop {
        match node.outlets.events.recv_timeout(LONG).expect("an event") {
            PeerEvent::Lost(_) | PeerEvent::Met { .. } => {}
            event => return event,
        }
    }
}

fn decide(node: &Node, offer: Offer) {
    let event = event(node);
    let PeerEvent::Offered { from, dir, term, meta, verdict } = event else { panic!("{event:?}") };
    assert_eq!((from, dir, term, meta.index), (NodeId(1), dir_of(1), Term(4), Index(INDEX)));
    verdict.try_send(offer).unwrap();
}

fn outcome(node: &Node) -> Result<Index, Option<String>> {
    match event(node) {
        PeerEvent::Sent { to, outcome } => {
            assert_eq!(to, NodeId(2));
            outcome
        }
        other => panic!("{other:?}"),
    }
}

fn received(node: &Node) {
    let event = event(node);
    let PeerEvent::Received { from, meta, .. } = event else { panic!("{event:?}") };
    assert_eq!((from, meta.index), (NodeId(1), Index(INDEX)));
}

fn assert_received_intact(sender: &Node, files: &Files) {
    let sent = sender.shared.snapshots.newest().unwrap();
    let state = files.0.lock().unwrap();
    let (file, bytes) = state.partial.as_ref().unwrap();
    assert_eq!(*file, sent);
    assert!(bytes.iter().enumerate().all(|(at, byte)| *byte == u8::try_from(at % 251).unwrap()));
    assert_eq!(u64::try_from(bytes.len()).unwrap(), file.bytes);
}

#[test]
fn transfer_completes_and_notifies_both_nodes() {
    let (sender, receiver, files) = sender_and_receiver(5 * CHUNK_BYTES + 17, None);
    sender.net().send_snapshot(NodeId(2), Term(4), Index(INDEX));
    decide(&receiver, Offer::Wanted);
    received(&receiver);
    assert_eq!(outcome(&sender), Ok(Index(INDEX)));
    assert_received_intact(&sender, &files);
    assert_eq!(receiver.metrics().snapshots_received.value(), 1);
    assert_eq!(sender.metrics().snapshots_sent.value(), 1);
}

#[test]
fn interrupted_snapshot_transfer_resumes() {
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy_addr = proxy.local_addr().unwrap().to_string();
    let size = 40 * CHUNK_BYTES;
    let (sender, receiver, files) = sender_and_receiver(size, Some(proxy_addr));
    let target = receiver.addr;
    std::thread::Builder::new()
        .name("proxy".into())
        .spawn(move || {
            // The Raft link also uses the proxy. Cut only the first connection to exceed 5 MB.
            let cut = Arc::new(std::sync::atomic::AtomicBool::new(true));
            for stream in proxy.incoming() {
                let (stream, cut) = (stream.unwrap(), Arc::clone(&cut));
                let Ok(onward) = TcpStream::connect(target) else { return };
                forward(onward.try_clone().unwrap(), stream.try_clone().unwrap(), usize::MAX, None);
                forward(stream, onward, 5_000_000, Some(cut));
            }
        })
        .unwrap();
    sender.net().send_snapshot(NodeId(2), Term(4), Index(INDEX));
    decide(&receiver, Offer::Wanted);
    decide(&receiver, Offer::Wanted);
    received(&receiver);
    assert_eq!(outcome(&sender), Ok(Index(INDEX)));
    assert_received_intact(&sender, &files);
    let begun_at = files.0.lock().unwrap().begun_at.clone();
    assert!(matches!(begun_at.as_slice(), [0, resumed] if *resumed >= 3_000_000), "{begun_at:?}");
    assert_eq!(sender.metrics().snapshots_resumed.value(), 1);
    let sent = sender.metrics().snapshot_sent_bytes.value();
    assert!(
        sent < u64::try_from(size).unwrap() + 2 * WINDOW_BYTES + 4_000_000,
        "{sent} bytes sent"
    );
}

/// Copies bytes between two connections. After `bytes_max` bytes, closes both connections if `cut`
/// is set, and clears `cut`.
fn forward(
    mut from: TcpStream,
    mut to: TcpStream,
    bytes_max: usize,
    cut: Option<Arc<std::sync::atomic::AtomicBool>>,
) {
    let copy = move || {
        let mut total = 0;
        let mut chunk = vec![0; 32 << 10];
        while let Ok(count) = from.read(&mut chunk) {
            total += count;
            let is_cut = total > bytes_max
                && cut
                    .as_ref()
                    .is_some_and(|cut| cut.swap(false, std::sync::atomic::Ordering::SeqCst));
            if count == 0 || is_cut || to.write_all(&chunk[..count]).is_err() {
                break;
            }
        }
        let _closed = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
    };
    std::thread::Builder::new().name("forward".into()).spawn(copy).unwrap();
}

#[test]
fn snapshot_that_the_receiver_already_has_counts_as_sent() {
    let (sender, receiver, files) = sender_and_receiver(CHUNK_BYTES, None);
    sender.net().send_snapshot(NodeId(2), Term(4), Index(INDEX));
    decide(&receiver, Offer::Held);
    assert_eq!(outcome(&sender), Ok(Index(INDEX)));
    assert!(files.0.lock().unwrap().begun_at.is_empty());
}

#[test]
fn snapshot_of_an_old_term_is_declined_with_the_reason() {
    let (sender, receiver, _) = sender_and_receiver(CHUNK_BYTES, None);
    sender.net().send_snapshot(NodeId(2), Term(4), Index(INDEX));
    decide(&receiver, Offer::Stale(Term(9)));
    let reason = outcome(&sender).unwrap_err().expect("a reason");
    assert!(reason.contains("term 9"), "{reason}");
}

#[test]
fn snapshot_receiver_declines_with_a_reason() {
    let (sender, receiver, files) = sender_and_receiver(CHUNK_BYTES, None);
    files.0.lock().unwrap().refuse = Some("no space left on device".into());
    sender.net().send_snapshot(NodeId(2), Term(4), Index(INDEX));
    decide(&receiver, Offer::Wanted);
    let reason = outcome(&sender).unwrap_err().expect("a reason");
    assert!(reason.contains("no space left"), "{reason}");
}

#[test]
fn snapshot_below_the_required_index_is_not_sent() {
    let (sender, _receiver, _) = sender_and_receiver(CHUNK_BYTES, None);
    sender.net().send_snapshot(NodeId(2), Term(4), Index(INDEX + 1));
    let reason = outcome(&sender).unwrap_err().expect("a reason");
    assert!(reason.contains("501"), "{reason}");
}

#[test]
fn transfer_can_be_aborted() {
    let (sender, receiver, _) = sender_and_receiver(CHUNK_BYTES, None);
    sender.net().send_snapshot(NodeId(2), Term(4), Index(INDEX));
    sender.net().abort_snapshot(NodeId(2));
    assert_eq!(outcome(&sender), Err(None));
    sender.net().abort_snapshot(NodeId(2));
    drop(receiver);
    assert!(
        sender
            .outlets
            .events
            .try_iter()
            .all(|event| matches!(event, PeerEvent::Lost(_) | PeerEvent::Met { .. }))
    );
}

#[test]
fn superseded_transfer_reports_one_result() {
    let (sender, receiver, _) = sender_and_receiver(CHUNK_BYTES, None);
    sender.net().send_snapshot(NodeId(2), Term(3), Index(1));
    let PeerEvent::Offered { verdict: former, .. } = event(&receiver) else { panic!("an offer") };
    sender.net().send_snapshot(NodeId(2), Term(4), Index(1));
    decide(&receiver, Offer::Wanted);
    received(&receiver);
    assert_eq!(outcome(&sender), Ok(Index(INDEX)));
    drop(former);
    assert!(
        sender
            .outlets
            .events
            .try_iter()
            .all(|event| matches!(event, PeerEvent::Lost(_) | PeerEvent::Met { .. }))
    );
}

#[test]
fn transfer_to_a_dead_node_fails_after_five_attempts() {
    let (sender, receiver, _) = sender_and_receiver(CHUNK_BYTES, None);
    drop(receiver);
    sender.net().send_snapshot(NodeId(2), Term(4), Index(INDEX));
    let reason = outcome(&sender).unwrap_err().expect("a reason");
    assert!(reason.contains("5 attempts"), "{reason}");
}

/// Starts a transfer of `chunks` chunks to a receiver that the test plays, and accepts the offer.
fn transfer_to_test(chunks: usize) -> (Node, Client, [u8; 16]) {
    // The sender keeps dialling this address after the listener is closed.
    let listener = TcpListener::bind(free_addr()).unwrap();
    let peers = vec![
        (NodeId(1), "127.0.0.1:1".to_owned()),
        (NodeId(2), listener.local_addr().unwrap().to_string()),
    ];
    let files = Files::with_snapshot(INDEX, chunks * CHUNK_BYTES);
    let sender = Plan { peers, files, ..Plan::default() }.start();
    sender.net().send_snapshot(NodeId(2), Term(4), Index(INDEX));
    let mut receiver = loop {
        let (client, role) = Client::accept(&listener, 2);
        if role == Role::Bulk {
            break client;
        }
    };
    let offer = BulkMessage::from_frame(&receiver.frame().unwrap()).unwrap();
    let BulkMessage::Offer { id, .. } = offer else { panic!("{offer:?}") };
    receiver.send_frame(&BulkMessage::Accept { id, offset: 0 }.to_frame());
    (sender, receiver, id)
}

/// The Raft thread aborts a transfer when the follower's Raft response arrives before `Done`.
#[test]
fn aborted_transfer_counts_as_sent_only_after_its_last_chunk() {
    for (chunks, sent) in [(1, 1), (20, 0)] {
        let (sender, mut receiver, _) = transfer_to_test(chunks);
        chunk_bytes(&mut receiver);
        until("a chunk is counted", || sender.metrics().snapshot_sent_bytes.value() > 0);
        sender.net().abort_snapshot(NodeId(2));
        assert_eq!(outcome(&sender), Err(None));
        assert_eq!(sender.metrics().snapshots_sent.value(), sent, "{chunks} chunks");
    }
}

#[test]
fn unacknowledged_bytes_are_limited_to_the_window() {
    let (_sender, mut receiver, id) = transfer_to_test(20);
    let window = usize::try_from(WINDOW_BYTES).unwrap() / CHUNK_BYTES;
    let mut next = 0;
    for _ in 0..window {
        next += chunk_bytes(&mut receiver);
    }
    receiver.stream.set_read_timeout(Some(std::time::Duration::from_millis(200))).unwrap();
    let more = receiver.stream.read(&mut [0]).unwrap_err();
    assert_eq!(more.kind(), std::io::ErrorKind::WouldBlock, "nothing beyond the window");
    receiver.stream.set_read_timeout(Some(LONG)).unwrap();
    receiver.send_frame(&BulkMessage::Window { id, offset: next }.to_frame());
    chunk_bytes(&mut receiver);
}

fn chunk_bytes(receiver: &mut Client) -> u64 {
    match BulkMessage::from_frame(&receiver.frame().unwrap()).unwrap() {
        BulkMessage::Chunk { data, .. } => u64::try_from(data.len()).unwrap(),
        other => panic!("{other:?}"),
    }
}

/// Offers a one-chunk snapshot to a node, and accepts the offer as its Raft thread.
fn accepted(node: &Node) -> (Client, [u8; 16], u64) {
    let mut peer = Client::peer(node.addr, 2, 1, Role::Bulk);
    let file = Files::with_snapshot(INDEX, CHUNK_BYTES).0.lock().unwrap().newest.take().unwrap().0;
    let (id, bytes) = (file.id, file.bytes);
    peer.send_frame(&BulkMessage::Offer { term: Term(4), meta: file.meta, id, bytes }.to_frame());
    let PeerEvent::Offered { verdict, .. } = event(node) else { panic!("an offer") };
    verdict.try_send(Offer::Wanted).unwrap();
    let accept = BulkMessage::from_frame(&peer.frame().unwrap()).unwrap();
    assert_eq!(accept, BulkMessage::Accept { id, offset: 0 });
    (peer, id, bytes)
}

#[test]
fn out_of_order_chunk_is_declined() {
    let node = Plan::of_two().start();
    let (mut peer, id, _) = accepted(&node);
    let data = vec![0; 10].into();
    peer.send_frame(&BulkMessage::Chunk { id, offset: 5, data }.to_frame());
    let last = BulkMessage::from_frame(&peer.frame().unwrap()).unwrap();
    assert!(matches!(last, BulkMessage::Decline { held: false, .. }), "{last:?}");
    assert_eq!(peer.frame(), None);
    until("the connection is gone", || node.metrics().connections_open.value() == 0);
}

#[test]
fn sender_disconnect_during_verification_keeps_the_snapshot() {
    let (release, hold) = crossbeam_channel::bounded(1);
    let plan = Plan::of_two();
    plan.files.0.lock().unwrap().hold = Some(hold);
    let node = plan.start();
    let (mut peer, id, bytes) = accepted(&node);
    let data = vec![0; CHUNK_BYTES].into();
    peer.send_frame(&BulkMessage::Chunk { id, offset: 0, data }.to_frame());
    for _ in 0..2 {
        let heard = BulkMessage::from_frame(&peer.frame().unwrap()).unwrap();
        assert_eq!(heard, BulkMessage::Window { id, offset: bytes }, "told every second");
    }
    drop(peer);
    // The node's first write after the close succeeds, and its second write fails. That failure
    // must have no effect, so there is no condition to wait for.
    std::thread::sleep(std::time::Duration::from_millis(2_500));
    release.send(()).unwrap();
    let event = event(&node);
    let PeerEvent::Received { from, meta, .. } = event else { panic!("{event:?}") };
    assert_eq!((from, meta.index), (NodeId(2), Index(INDEX)));
}

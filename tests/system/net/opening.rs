//! New connections: protocol detection, timeouts, garbage input and rejections.

use std::cell::RefCell;
use std::io::{Read, Write};
use std::time::Duration;

use raftq::net::shared::{FULL, Patience, TEXT_RESERVED, WORKER_AGENT, WORKERS_RESERVED};
use raftq::types::{ClusterId, DirId, NodeId};
use raftq::wire::frame::{BODY_BYTES_MAX, HEADER_BYTES, PREAMBLE};
use raftq::wire::hello::{Greeting, Reject};
use raftq::wire::hello::{Hello, Role};
use raftq::wire::message::Code;

use crate::support::net_client::{
    Client, connect, encoded, exchange, peer_hello, read_until_closed,
};
use crate::support::net_node::{LONG, Node, Plan, configuration, dir_of, now, until};

fn node_with_timeouts(change: impl FnOnce(&mut Patience)) -> Node {
    let mut patience = Patience::default();
    change(&mut patience);
    Plan { patience, ..Plan::default() }.start()
}

#[test]
fn silent_connection_is_closed_at_the_deadline() {
    let node = node_with_timeouts(|patience| {
        patience.first_byte = Duration::from_millis(50);
        patience.shell = Duration::from_millis(200);
    });
    let mut silent: Vec<_> = (0..20).map(|_| connect(node.addr)).collect();
    for stream in &mut silent {
        assert_eq!(read_until_closed(stream), b"");
    }
    assert_eq!(node.metrics().connections_silent.value(), 20);
    until("every place is given back", || node.metrics().connections_open.value() == 0);
}

#[test]
fn unknown_first_byte_closes_silently() {
    let node = Node::start();
    let noise: Vec<u8> = (0..=0x1F).chain(0x7F..=0xC0).chain(0xC2..=0xFE).collect();
    let noise: Vec<u8> = noise.into_iter().filter(|byte| !b"\t\n\r".contains(byte)).collect();
    for byte in &noise {
        assert_eq!(exchange(node.addr, &[*byte]), b"", "{byte:#04x}");
    }
    let counted = usize::try_from(node.metrics().connections_noise.value()).unwrap();
    assert_eq!(counted, noise.len());
}

#[test]
fn tls_hello_on_a_plain_port_closes_silently() {
    let node = Node::start();
    assert_eq!(exchange(node.addr, b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"), b"");
}

#[test]
fn translated_line_endings_in_preamble_are_reported() {
    let node = Node::start();
    // The error must arrive even though the node never reads the trailing bytes.
    let mut translated = b"\xc1RJQ\n\x1a\n\n\n".to_vec();
    translated.resize(200_000, 0);
    let answer = exchange(node.addr, &translated);
    assert_eq!(answer[..8], PREAMBLE);
    assert!(String::from_utf8_lossy(&answer).contains("line endings"));
}

#[test]
fn incomplete_handshake_times_out() {
    let node = node_with_timeouts(|patience| patience.handshake = Duration::from_millis(50));
    for unfinished in [&PREAMBLE[..3], &PREAMBLE[..], &[&PREAMBLE[..], &[0, 0, 0, 9]].concat()] {
        assert_eq!(exchange(node.addr, unfinished), b"");
    }
    until("every place is given back", || node.metrics().connections_open.value() == 0);
}

#[test]
fn four_gigabyte_length_prefix_is_rejected() {
    let node = Node::start();
    let claim = [0xFF, 0xFF, 0xFF, 0xFF, 1, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0];
    let answer = exchange(node.addr, &[&PREAMBLE[..], &claim].concat());
    assert!(String::from_utf8_lossy(&answer).contains("4294967295"), "before the handshake");

    let mut client = Client::connect(node.addr);
    client.stream.write_all(&claim).unwrap();
    let reject = Reject::from_frame(&client.frame().expect("a last word")).unwrap();
    assert!(reject.message.contains("4294967295"), "{}", reject.message);
    assert_eq!(client.frame(), None);
    Client::connect(node.addr).ping();
}

#[test]
fn frame_above_the_limit_before_the_handshake_is_rejected() {
    let node = Node::start();
    let mut hello = Hello::client("x").to_frame(1);
    hello.body = vec![0; 4097].into();
    let answer = exchange(node.addr, &[&PREAMBLE[..], &encoded(&hello)].concat());
    assert!(String::from_utf8_lossy(&answer).contains("at most 4096"));
}

#[test]
fn corrupt_frame_closes_the_connection_with_a_reason() {
    let node = Node::start();
    let mut client = Client::connect(node.addr);
    let mut bytes = encoded(&raftq::wire::message::Request::Ping.to_frame(3));
    bytes[HEADER_BYTES - 1] ^= 1;
    client.stream.write_all(&bytes).unwrap();
    let reject = Reject::from_frame(&client.frame().expect("a last word")).unwrap();
    assert!(reject.message.contains("checksum"), "{}", reject.message);
    assert_eq!(client.frame(), None);
    assert_eq!(node.metrics().frames_bad.value(), 1);
}

#[test]
fn incomplete_frame_times_out_but_an_idle_connection_does_not() {
    let node = node_with_timeouts(|patience| patience.frame = Duration::from_millis(100));
    let mut slow = Client::connect(node.addr);
    let mut idle = Client::connect(node.addr);
    let started = now();
    slow.stream.write_all(&[0, 0, 1, 0, 0x11]).unwrap();
    let reject = Reject::from_frame(&slow.frame().expect("a last word")).unwrap();
    assert!(reject.message.contains("still incomplete"), "{}", reject.message);
    assert!(started.elapsed() >= Duration::from_millis(100));
    assert_eq!(slow.frame(), None);
    idle.ping();
}

#[test]
fn megabyte_of_garbage_is_harmless() {
    let node = Node::start();
    let mut good = Client::connect(node.addr);
    fastrand::seed(7);
    for first in [b'a', 0xC1, 0x00, b'\n', 0xFF] {
        let mut noise: Vec<u8> =
            std::iter::repeat_with(|| fastrand::u8(..)).take(1 << 20).collect();
        noise[0] = first;
        let answer = exchange(node.addr, &noise);
        assert!(answer.len() < 1024, "{} bytes in answer to noise", answer.len());
        good.ping();
    }
    until("noise is gone", || node.metrics().connections_open.value() == 1);
}

#[test]
fn mismatched_peer_handshake_is_rejected_with_its_reason() {
    let node = Plan::of_two().start();
    node.publish(|view| view.configuration = configuration(Some(dir_of(2))));
    let hello = |change: &dyn Fn(&mut Hello)| {
        let mut hello = peer_hello(2, 1, Role::Raft);
        change(&mut hello);
        hello
    };
    let peer = |hello: &mut Hello, change: &dyn Fn(&mut raftq::wire::hello::PeerHello)| {
        change(hello.peer.as_mut().unwrap());
    };
    let cases: [(&str, Hello); 7] = [
        ("upgrade", hello(&|it| (it.version_min, it.version_max) = (90, 91))),
        ("belongs to cluster", hello(&|it| it.cluster = ClusterId([1; 16]))),
        ("is trying to reach node 3", hello(&|it| peer(it, &|p| p.expects = NodeId(3)))),
        ("--id 1", hello(&|it| peer(it, &|p| p.node = NodeId(1)))),
        ("not a member", hello(&|it| peer(it, &|p| p.node = NodeId(8)))),
        (
            "the peer lists differ",
            hello(&|it| peer(it, &|p| (p.peers_crc, p.node) = (5, NodeId(3)))),
        ),
        ("forgotten its votes", hello(&|it| peer(it, &|p| p.dir = DirId([99; 16])))),
    ];
    for (words, hello) in cases {
        let reject = Client::greeting(node.addr, &hello).rejected();
        assert!(reject.message.contains(words), "{words}: {}", reject.message);
        assert_eq!(reject.code, Code::FailedPrecondition);
    }
    assert_eq!(node.metrics().handshakes_refused.value(), 7);
}

#[test]
fn node_at_its_connection_limit_rejects_clients_but_accepts_peers() {
    let node = Plan { connections_max: 3, ..Plan::of_two() }.start();
    let mut clients: Vec<Client> = (0..3).map(|_| Client::connect(node.addr)).collect();
    let reject = Client::greeting(node.addr, &Hello::client("one more")).rejected();
    assert_eq!(reject.code, Code::ResourceExhausted);
    assert!(reject.message.contains(FULL), "{}", reject.message);
    let _peer = Client::peer(node.addr, 2, 1, Role::Raft);
    for client in &mut clients {
        client.ping();
    }
}

/// Otherwise the node's jobs could not finish, and monitoring would report the node as down.
#[test]
fn only_rust_clients_of_release_0_1_0_are_rejected_for_their_version() {
    let node = Plan::default().start();
    for agent in ["raftq cli/0.1.0", "raftq client/0.1.0"] {
        let Reject { code, message, .. } =
            Client::greeting(node.addr, &Hello::client(agent)).rejected();
        assert_eq!(code, Code::FailedPrecondition);
        assert!(message.contains("is raftq 0.1.0") && message.contains("upgrade"), "{message}");
    }
    for agent in ["raftq cli/0.2.0 (level 7)", "raftq client/0.8.0", "raftq.py/1", "mine/0.1.0"] {
        let greeting = Client::greeting(node.addr, &Hello::client(agent)).read_greeting();
        assert!(matches!(greeting, Greeting::Welcome(_)), "{agent}: {greeting:?}");
    }
}

#[test]
fn connection_limit_reserves_room_for_workers_and_operators() {
    let patience = Patience { first_byte: LONG, text_pause: LONG, ..Patience::default() };
    let node = Plan { connections_max: 1, patience, ..Plan::of_two() }.start();
    let mut client = Client::connect(node.addr);
    let worker = Hello::client(format!("{WORKER_AGENT}9.9"));
    let mut workers: Vec<Client> = (0..WORKERS_RESERVED)
        .map(|_| {
            let mut worker = Client::greeting(node.addr, &worker);
            assert!(matches!(worker.read_greeting(), Greeting::Welcome(_)));
            worker
        })
        .collect();
    let reject = Client::greeting(node.addr, &worker).rejected();
    assert_eq!(reject.code, Code::ResourceExhausted, "the rest is for nodes");

    let say = |text: &str| String::from_utf8(exchange(node.addr, text.as_bytes())).unwrap();
    // Without `quit`, the node would keep the connection open for `text_pause`.
    assert!(say("ping\nquit\n").starts_with("pong"));
    assert!(say("GET /healthz HTTP/1.1\r\nHost: n\r\n\r\n").starts_with("HTTP/1.1 "));
    // A closed connection keeps its slot briefly, so a new connection may be rejected. Count only
    // the connections that receive a response.
    let hold = || {
        let mut stream = connect(node.addr);
        let mut start = [0; 4];
        stream.write_all(b"ping\n").unwrap();
        stream.read_exact(&mut start).unwrap();
        (start == *b"pong").then_some(stream)
    };
    let held = RefCell::new(Vec::new());
    until("the reserve is used", || {
        held.borrow_mut().extend(hold());
        held.borrow().len() == TEXT_RESERVED
    });
    assert_eq!(say("ping\n"), format!("ERR RESOURCE_EXHAUSTED {FULL}\n"));
    let page = say("GET /healthz HTTP/1.1\r\nHost: n\r\n\r\n");
    assert!(page.starts_with("HTTP/1.1 503 ") && page.ends_with(&format!("{FULL}\n")), "{page}");

    let _peer = Client::peer(node.addr, 2, 1, Role::Raft);
    workers.iter_mut().chain([&mut client]).for_each(Client::ping);
}

#[test]
fn four_mebibyte_frame_is_accepted_after_the_handshake() {
    let node = Node::start();
    let mut client = Client::connect(node.addr);
    let mut frame = raftq::wire::message::Request::Ping.to_frame(1);
    frame.body = vec![0xC0; BODY_BYTES_MAX].into();
    client.send_frame(&frame);
    let (corr, refusal) = client.refusal();
    assert_eq!(
        (corr, refusal.code),
        (1, Code::InvalidArgument),
        "no MessagePack, but a whole frame"
    );
    client.ping();
}

//! Clients and workers on links that are slow, go silent, or lead to only one node.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use async_std::future::timeout;
use async_std::task::block_on;
use raftq::types::{Incarnation, NodeId, Term, WorkerId};
use raftq::watch::Heard;
use raftq::wire::message::{Code, Reply, Request};
use raftq::wire::output::{Asker, ReadOutput, ServedBy};
use raftq::{CallOptions, Client, Job};
use socket2::SockRef;

use super::commands::{Process, ask, cluster, worker_token};
use crate::support::gate::{Gate, runner, submit};
use crate::support::harness::{Cluster, WAIT_TIMEOUT, until};
use crate::support::probe::add_token;
use crate::support::repeat::repeat;
use crate::support::scripted_node::{Node, ScriptedConnection, hint};
use crate::support::watchdog::{STALL, Watchdog};

/// The time that a byte takes at 1 Mbit/s.
const MEGABIT: Duration = Duration::from_micros(8);

/// A proxy that delays and paces both directions.
struct Link {
    addr: String,
    uploaded: Arc<AtomicUsize>,
}

impl Link {
    fn to(node: &str, delay: Duration, per_byte: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        // A large buffer would acknowledge bytes long before the link has carried them.
        SockRef::from(&listener).set_recv_buffer_size(16 << 10).unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let (node, uploaded) = (node.to_owned(), Arc::<AtomicUsize>::default());
        let count = Arc::clone(&uploaded);
        thread::spawn(move || {
            for near in listener.incoming().map_while(Result::ok) {
                let Ok(far) = TcpStream::connect(&node) else { continue };
                let back = (far.try_clone().unwrap(), near.try_clone().unwrap(), Arc::default());
                for (from, to, count) in [(near, far, Arc::clone(&count)), back] {
                    thread::spawn(move || carry(from, to, delay, per_byte, &count));
                }
            }
        });
        Self { addr, uploaded }
    }
}

fn carry(
    mut from: TcpStream,
    mut to: TcpStream,
    delay: Duration,
    per_byte: Duration,
    count: &AtomicUsize,
) {
    let (send, packets) = mpsc::channel::<(Instant, Vec<u8>)>();
    to.set_nodelay(true).ok();
    thread::spawn(move || {
        for (read_at, packet) in packets {
            // The channel can leave a wake-up behind.
            while read_at.elapsed() < delay {
                thread::park_timeout(delay.saturating_sub(read_at.elapsed()));
            }
            to.write_all(&packet).ok();
        }
        to.shutdown(Shutdown::Both).ok();
    });
    let mut buffer = [0; 8192];
    while let Ok(bytes @ 1..) = from.read(&mut buffer) {
        count.fetch_add(bytes, Ordering::Relaxed);
        thread::park_timeout(per_byte * u32::try_from(bytes).unwrap());
        send.send((Instant::now(), buffer[..bytes].to_vec())).ok();
    }
}

/// Founds the cluster again, with nodes that advertise these addresses.
fn advertise(cluster: &mut Cluster, addrs: &[String]) {
    let peers: Vec<_> = (1..).zip(addrs).map(|(id, addr)| format!("{id}={addr}")).collect();
    for id in cluster.ids() {
        cluster.kill(id);
        fs::remove_dir_all(cluster.data(id)).unwrap();
    }
    for id in cluster.ids() {
        // An address may be that of a `Link`, which passes on no local authentication.
        let flags = ["--id", &id.to_string(), "--peers", &peers.join(","), "--trust-socket-owner"];
        cluster.spawn_bare(id, &flags);
    }
    cluster.ok(&["--timeout", "60s", "cluster", "ready", "--wait"]);
}

fn numbers(count: u32) -> String {
    (1..=count).map(|number| format!("{number}\n")).collect()
}

#[test]
fn every_node_relays_full_output_with_tls() {
    let cluster = Cluster::start_encrypted("relay tls", 3, &[]);
    let id = submit(&cluster, &[], "seq 20000");
    cluster.ok(&["wait", &id]);
    let token = add_token(&cluster, "reader", &["--role", "reader"]);
    let id = id.parse().unwrap();
    let read = Request::ReadFullOutput { id, fence: None, from: 0, asker: Asker::Client };
    for node in cluster.ids() {
        let reply = until("the node relays", || ask(cluster.addr(node), &token, read.clone()).ok());
        assert!(String::from_utf8_lossy(&reply.to_frame(0).body).contains(&numbers(1000)));
    }
}

/// Starts three nodes that a client without name lookups reaches only through its seeds.
fn cluster_behind_names(name: &str) -> Cluster {
    let mut cluster = Cluster::start(name, 3, &[]);
    let named = |id| cluster.addr(id).replace("127.0.0.1", "localhost");
    let names: Vec<_> = cluster.ids().into_iter().map(named).collect();
    advertise(&mut cluster, &names);
    cluster
}

#[test]
fn follower_does_not_forward_output_reads_outside_the_token_scope() {
    let cluster = cluster_behind_names("relay queues");
    let id = submit(&cluster, &[], "echo secret");
    cluster.ok(&["wait", &id]);
    let read = ReadOutput {
        id: id.parse().unwrap(),
        served_by: ServedBy::Leader,
        ..ReadOutput::default()
    };
    for (queue, expected) in [("default", None), ("mail", Some(Code::NotFound))] {
        let token = add_token(&cluster, queue, &["--role", "reader", "--queue", queue]);
        for node in cluster.ids() {
            let builder = Client::builder().seeds([cluster.addr(node)]).token(&token);
            let client = builder.look_up(|_| Err(io::Error::other("outside"))).build().unwrap();
            let request = Request::ReadOutput(read.clone());
            let reply = block_on(client.call(request, CallOptions::timeout(WAIT_TIMEOUT)));
            assert_eq!(reply.err().map(|error| error.refusal().unwrap().code), expected);
        }
    }
}

#[test]
fn live_output_is_read_through_any_one_node() {
    let cluster = cluster_behind_names("relay live");
    let gate = Gate::new(&cluster, "gate");
    let id = submit(&cluster, &["--lease", "5m"], &format!("echo early; {}", gate.shell()));
    runner(&cluster, &id, 1);
    for node in cluster.ids() {
        let builder = Client::builder().seeds([cluster.addr(node)]);
        let client = builder.look_up(|_| Err(io::Error::other("outside"))).build().unwrap();
        let mut reader = client.output(id.parse().unwrap()).follow();
        let first_bytes = async {
            loop {
                if let Heard::Bytes(bytes) = reader.next().await.unwrap().unwrap() {
                    return bytes;
                }
            }
        };
        assert_eq!(block_on(timeout(WAIT_TIMEOUT, first_bytes)).unwrap(), "early\n");
    }
}

/// Runs `seq` on a worker behind 1 Mbit/s, and reads its output through the same link.
fn assert_output_crosses_a_slow_link_once(options: &[&str], count: u32) {
    let mut cluster = cluster("slow link", 1);
    let link = Link::to(cluster.addr(1), Duration::ZERO, MEGABIT);
    advertise(&mut cluster, std::slice::from_ref(&link.addr));
    let args = ["--addrs", &link.addr, "worker", "--commands"];
    let token = worker_token(&cluster, "w");
    let _worker = Process::start(&cluster, "w.log", &args, &[("RAFTQ_TOKEN", &token)]);
    let id = submit(&cluster, &[options, &["--lease", "5m"]].concat(), &format!("seq {count}"));
    until("the job ends", || (cluster.json(&["list"])["status"] == "completed").then_some(()));
    let expected = numbers(count);
    assert!(cluster.ok(&["--addrs", &link.addr, "logs", "--full", &id]) == expected);
    let uploaded = link.uploaded.load(Ordering::Relaxed);
    assert!(uploaded < expected.len() * 3 / 2, "{uploaded} bytes for {}", expected.len());
}

#[test]
fn full_output_is_not_resent_over_a_slow_link() {
    assert_output_crosses_a_slow_link_once(&[], 55_000);
}

#[test]
fn stored_output_is_not_resent_over_a_slow_link() {
    assert_output_crosses_a_slow_link_once(&["--keep-output", "1MiB"], 130_000);
}

#[test]
fn concurrent_submits_are_not_resent_over_a_slow_link() {
    const PAYLOAD_BYTES: usize = 300_000;
    let mut cluster = cluster("slow submits", 1);
    let link = Link::to(cluster.addr(1), Duration::ZERO, MEGABIT);
    advertise(&mut cluster, std::slice::from_ref(&link.addr));
    let client =
        Client::builder().seeds([&link.addr]).request_timeout(WAIT_TIMEOUT).build().unwrap();
    let submits = (0..3).map(|_| client.submit(Job::payload("mail", vec![0; PAYLOAD_BYTES])));
    block_on(futures::future::try_join_all(submits)).unwrap();
    let uploaded = link.uploaded.load(Ordering::Relaxed);
    assert!(uploaded < PAYLOAD_BYTES * 7 / 2, "{uploaded} bytes");
}

#[test]
fn status_warns_of_a_long_round_trip_and_exits_with_zero() {
    let mut cluster = cluster("round trip", 2);
    let link = |id| Link::to(cluster.addr(id), Duration::from_millis(55), Duration::ZERO).addr;
    let links: Vec<_> = cluster.ids().into_iter().map(link).collect();
    advertise(&mut cluster, &links);
    until("a warning", || {
        let status = cluster.raftq(&["cluster", "status"]);
        let text = [status.stdout, status.stderr].concat();
        let warns = String::from_utf8_lossy(&text).contains("round trip between nodes 1 and 2");
        (warns && status.status.success()).then_some(())
    });
}

#[test]
fn calls_with_a_one_second_timeout_find_the_next_leader() {
    let cluster = cluster("dropped calls", 3);
    let client = Client::builder().seeds(cluster.addrs().split(',')).build().unwrap();
    let submit = || {
        let call = client.submit(Job::payload("mail", "hello"));
        block_on(timeout(Duration::from_secs(1), call)).ok()?.ok()
    };
    until("a submit", submit);
    cluster.signal(cluster.leader(), "STOP");
    until("a submit after the election", submit);
}

/// Sends a heartbeat, which must succeed in time. Returns an error if this process has stalled.
fn heartbeat(client: &Client, timeout_ms: u64) -> Result<(), String> {
    let (worker, incarnation) = (WorkerId::new("w").unwrap(), Incarnation(1));
    let request = Request::Heartbeat { worker, incarnation, draining: false, held: Vec::new() };
    let options = CallOptions::timeout(Duration::from_millis(timeout_ms));
    let watchdog = Watchdog::of_timer();
    let result = block_on(client.call(request, options));
    watchdog.assert(result.is_ok(), STALL, &format!("{result:?}"))
}

fn acknowledge(line: &ScriptedConnection, corr: u32) {
    let (intake, withdrawn) = (raftq::jobs::intake::Intake::Open, Vec::new());
    line.reply(corr, Reply::HeartbeatAck { term: Term(1), intake, withdrawn });
}

#[test]
fn heartbeats_move_from_a_silent_connection_to_a_new_one() {
    repeat("heartbeats without a stall", 5, || {
        let node = Node::bind();
        let client = Client::builder().seeds([&node.addr]).build().unwrap();
        let (asked, lines) = mpsc::channel();
        node.serve_pings(false, move |line, corr, _| {
            asked.send(line.number).unwrap();
            if line.number > 0 {
                acknowledge(line, corr);
            }
        });
        // A connection counts as broken only after 2 s.
        heartbeat(&client, 1500)?;
        // The thread of the silent connection may record its request last.
        while lines.recv_timeout(WAIT_TIMEOUT).unwrap() != 0 {}
        lines.try_iter().for_each(drop);
        heartbeat(&client, 1500)?;
        assert_ne!(lines.recv().unwrap(), 0, "the silent connection is not used again");
        Ok::<(), String>(())
    });
}

#[test]
fn heartbeat_finds_the_successor_of_a_silent_leader_before_it_times_out() {
    repeat("a heartbeat without a stall", 5, || {
        let (mut old, mut new) = (Node::bind(), Node::bind());
        old.welcome.nodes.push((NodeId(2), new.addr.clone()));
        old.welcome.leader = Some(hint(&old.addr, 1));
        new.welcome.leader = Some(hint(&new.addr, 2));
        let client = Client::builder().seeds([&old.addr]).build().unwrap();
        old.freeze_after_greeting();
        new.serve(|line, corr, _| acknowledge(line, corr));
        heartbeat(&client, 990)
    });
}

#[test]
fn heartbeat_does_not_reconnect_while_a_slow_leader_answers_pings() {
    let node = Node::bind();
    let client = Client::builder().seeds([&node.addr]).build().unwrap();
    let seen = node.serve(|line, corr, _| {
        let line = line.clone();
        thread::spawn(move || {
            thread::park_timeout(Duration::from_millis(600));
            acknowledge(&line, corr);
        });
    });
    // A stall of this host can delay a ping.
    until("a heartbeat without a new connection", || {
        let before = seen.connections();
        heartbeat(&client, 20_000).unwrap();
        (seen.connections() == before).then_some(())
    });
}

//! A client that reaches one follower through a forwarded port, and no advertised address.
//!
//! All nodes of a test are on loopback, so a proxy replaces the advertised addresses in the nodes'
//! frames with addresses that the test controls.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::thread;

use bytes::BytesMut;
use raftq::types::ClusterId;
use raftq::wire::frame::{BODY_BYTES_MAX, Frame, FrameCodec, PREAMBLE};
use tokio_util::codec::Decoder;

use super::program::{Program, for_both_clients};
use crate::needs::Test;
use crate::support::harness::{Cluster, until};
use crate::support::scripted_node::{Node, accept_submits, closed_addr, encoded};

pub(crate) fn tests() -> Vec<Test> {
    for_both_clients! {
        [] => {
            follower_forwards_when_the_leader_refuses_connections,
            follower_forwards_when_another_cluster_has_the_leaders_address,
            follower_forwards_when_it_has_the_leaders_address,
            a_worker_forwards_until_the_leader_responds,
            the_error_names_the_leader_when_the_follower_does_not_forward,
        }
    }
}

/// What the proxies of one test share.
#[derive(Default)]
struct Network {
    /// Pairs of a node's address and the one that clients see.
    replacements: OnceLock<Vec<(String, String)>>,
    /// The node that the program can reach.
    reachable: OnceLock<usize>,
    /// Makes the nodes skip the `forward` key, as older releases do.
    hides_forward: AtomicBool,
}

#[derive(Default)]
struct Proxy {
    addr: String,
    /// While set, new connections are accepted and never served.
    is_black_hole: AtomicBool,
    /// The number of heartbeats that have passed without `forward`.
    direct_heartbeats: AtomicUsize,
}

fn proxy(target: &str, network: &Arc<Network>) -> Arc<Proxy> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let proxy = Arc::new(Proxy { addr, ..Proxy::default() });
    let (shared, network, target) = (Arc::clone(&proxy), Arc::clone(network), target.to_owned());
    thread::spawn(move || {
        let mut ignored = Vec::new();
        for client in listener.incoming().flatten() {
            if shared.is_black_hole.load(SeqCst) {
                ignored.push(client);
                continue;
            }
            let Ok(node) = TcpStream::connect(&target) else { continue };
            for (from, to) in [(&client, &node), (&node, &client)] {
                let (from, to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                let (proxy, network) = (Arc::clone(&shared), Arc::clone(&network));
                thread::spawn(move || {
                    pump(from, &to, &proxy, &network);
                    to.shutdown(Shutdown::Both).ok();
                });
            }
        }
    });
    proxy
}

fn pump(mut from: TcpStream, mut to: &TcpStream, proxy: &Proxy, network: &Network) -> Option<()> {
    to.set_nodelay(true).ok()?;
    from.read_exact(&mut [0; PREAMBLE.len()]).ok()?;
    to.write_all(&PREAMBLE).ok()?;
    let (mut codec, mut received) = (FrameCodec::new(BODY_BYTES_MAX), BytesMut::new());
    let mut chunk = [0; 4096];
    loop {
        while let Some(frame) = codec.decode(&mut received).ok()? {
            let mut body = frame.body.to_vec();
            for (real, shown) in network.replacements.get().unwrap() {
                replace(&mut body, real, shown);
            }
            let hidden = if network.hides_forward.load(SeqCst) { "unknown" } else { "forward" };
            if !replace(&mut body, "forward", hidden) && frame.kind == raftq::wire::kind::HEARTBEAT
            {
                proxy.direct_heartbeats.fetch_add(1, SeqCst);
            }
            to.write_all(&encoded(&Frame { body: body.into(), ..frame })).ok()?;
        }
        let count = from.read(&mut chunk).ok().filter(|count| *count > 0)?;
        received.extend_from_slice(&chunk[..count]);
    }
}

/// Replaces a short MessagePack string, and returns whether it was there.
fn replace(body: &mut Vec<u8>, old: &str, new: &str) -> bool {
    let packed =
        |text: &str| [&[0xa0 | u8::try_from(text.len()).unwrap()], text.as_bytes()].concat();
    let (old, new) = (packed(old), packed(new));
    let places: Vec<usize> = (0..body.len()).filter(|at| body[*at..].starts_with(&old)).collect();
    for at in places.iter().rev() {
        body.splice(*at..at + old.len(), new.iter().copied());
    }
    !places.is_empty()
}

/// Starts a cluster, and points the program at a proxy of a follower. `advertise` is given a node's
/// address and that of the proxy, and returns the address that the program sees.
fn start(
    program: &mut Program,
    network: &Arc<Network>,
    mut advertise: impl FnMut(&str, &str) -> String,
) -> Cluster {
    let cluster = Cluster::start("forwarded port", 3, &["--slots", "0"]);
    let follower = cluster.leader() % 3 + 1;
    network.reachable.set(follower).unwrap();
    program.addrs.clone_from(&proxy(cluster.addr(follower), network).addr);
    let real = cluster.ids().into_iter().map(|id| cluster.addr(id));
    let replacements = real.map(|addr| (addr.to_owned(), advertise(addr, &program.addrs)));
    network.replacements.set(replacements.collect()).unwrap();
    cluster
}

fn follower_forwards_when_the_leader_refuses_connections(mut program: Program) {
    let _cluster = start(&mut program, &Arc::default(), |_, _| closed_addr());
    program.submit(10).expect(0, "");
}

fn follower_forwards_when_another_cluster_has_the_leaders_address(mut program: Program) {
    let mut other = Node::bind();
    other.welcome.cluster = ClusterId([0x0f; 16]);
    let addr = other.addr.clone();
    let seen = other.serve(accept_submits);
    let _cluster = start(&mut program, &Arc::default(), |_, _| addr.clone());
    program.submit(10).expect(0, "");
    assert_eq!(seen.requests(), []);
}

fn follower_forwards_when_it_has_the_leaders_address(mut program: Program) {
    let _cluster = start(&mut program, &Arc::default(), |_, proxy| proxy.to_owned());
    program.submit(10).expect(0, "");
}

fn a_worker_forwards_until_the_leader_responds(mut program: Program) {
    let (network, mut gates) = (Arc::new(Network::default()), Vec::new());
    let cluster = start(&mut program, &network, |addr, _| {
        let gate = proxy(addr, &network);
        gate.is_black_hole.store(true, SeqCst);
        gates.push(Arc::clone(&gate));
        gate.addr.clone()
    });
    program.submit(10).expect(0, "");
    let mut worker = program.worker();
    worker.completes_a_job(&cluster);
    // The next leader must be unreachable too.
    let excluded = [cluster.leader(), *network.reachable.get().unwrap()];
    let next = cluster.ids().into_iter().find(|id| !excluded.contains(id)).unwrap().to_string();
    let transfer = ["cluster", "transfer", "--to", next.as_str()];
    until("a transfer", || cluster.raftq(&transfer).status.success().then_some(()));
    worker.completes_a_job(&cluster);

    gates.iter().for_each(|gate| gate.is_black_hole.store(false, SeqCst));
    worker.run_until("heartbeats go to the leader", |_| {
        gates[cluster.leader() - 1].direct_heartbeats.load(SeqCst) > 0
    });
    worker.completes_a_job(&cluster);
}

fn the_error_names_the_leader_when_the_follower_does_not_forward(mut program: Program) {
    let network = Arc::new(Network { hides_forward: true.into(), ..Network::default() });
    let cluster = start(&mut program, &network, |_, _| closed_addr());
    let ended = program.submit(5);
    // Under heavy load the follower may have won an election in the meantime.
    if ended.code != Some(0) {
        ended
            .expect(4, &format!("node {} leads and cannot be reached from here", cluster.leader()));
    }
}

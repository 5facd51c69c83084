//! Well-behaved clients must be unaffected while a real cluster faces every kind of abusive client.
//!
//! The short versions mostly wait for the nodes' timeouts, so they run together.
//! `.ci/long hostile` sets `RAFTQ_HOSTILE=full` for a million malformed frames and ten
//! thousand idle connections (2,500 with TLS), one test at a time.

mod attacks;

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use raftq::client::blocking::Client;
use raftq::client::job::Job;
use raftq::transport::tls::Connector;
use raftq::types::{JobId, NodeId};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::exclusive::{self, Group, Share};
use crate::machine::Machine;
use crate::support::harness::{Cluster, WAIT_TIMEOUT, until};
use crate::support::raw::{RawConnection, now};
use crate::support::tunnel;

/// The allowed growth of a node's memory, in KiB. The allocator retains some of the memory used for
/// large concurrent frames and payloads.
const GROWTH_KB: u64 = 48 << 10;

/// The additional growth allowed per idle connection, in KiB. The allocator retains small
/// allocations for reuse.
const GROWTH_IDLE_KB: u64 = 40;

/// The growth allowed for a second set of idle connections, in KiB, in total and per connection. If
/// the first set had leaked, each connection would need about 20 KiB more.
const REPEAT_GROWTH_KB: u64 = 6 << 10;
const REPEAT_GROWTH_IDLE_KB: u64 = 6;

/// The additional descriptors that a node may have open after the attacks.
const GROWTH_DESCRIPTORS: usize = 4;

/// The volume of each attack.
struct Size {
    frames: u32,
    broken: u32,
    foreign: u32,
    silent: u32,
    slow: u32,
    readers: u32,
    idle: usize,
    peers: u32,
    /// The good clients' pause between jobs. With it, the two short tests together use about as
    /// much CPU time as one test without it.
    pause: Duration,
    is_full: bool,
}

impl Size {
    fn reserve_machine(&self) -> Arc<Share> {
        static SHORT_TESTS: Group = Group::new();
        if self.is_full { Arc::new(exclusive::machine()) } else { SHORT_TESTS.machine() }
    }
}

fn size(is_encrypted: bool) -> Size {
    if std::env::var("RAFTQ_HOSTILE").is_ok_and(|it| it == "full") {
        return Size {
            frames: 1_000_000,
            broken: 20_000,
            foreign: 5000,
            silent: 2000,
            slow: 300,
            readers: 40,
            // A connection through the TLS tunnel takes three descriptors of this process.
            idle: if is_encrypted { 2500 } else { 10_000 },
            peers: 5000,
            pause: Duration::ZERO,
            is_full: true,
        };
    }
    Size {
        frames: 10_000,
        broken: 300,
        foreign: 100,
        silent: 100,
        slow: 60,
        readers: 8,
        idle: 500,
        peers: 200,
        pause: Duration::from_millis(3),
        is_full: false,
    }
}

/// The resource usage of a node.
#[derive(Clone, Copy, Debug)]
struct ResourceUsage {
    resident_kb: u64,
    descriptors: usize,
}

fn resource_usage(pid: u32) -> ResourceUsage {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the node lives");
    let line = status.lines().find(|line| line.starts_with("VmRSS")).expect("a line of memory");
    let resident_kb = line.split_whitespace().nth(1).unwrap().parse().unwrap();
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).expect("the node lives").count();
    ResourceUsage { resident_kb, descriptors }
}

/// Waits until a node's resource usage is back near its earlier level.
fn wait_until_released(pid: u32, before: &ResourceUsage, idle: usize) {
    let since = now();
    let growth_kb = GROWTH_KB + GROWTH_IDLE_KB * u64::try_from(idle).unwrap();
    loop {
        let after = resource_usage(pid);
        if after.resident_kb < before.resident_kb + growth_kb
            && after.descriptors <= before.descriptors + GROWTH_DESCRIPTORS
        {
            return;
        }
        assert!(
            since.elapsed() < WAIT_TIMEOUT,
            "not given back within {WAIT_TIMEOUT:?}: {after:?}"
        );
        thread::sleep(Duration::from_millis(100));
    }
}

/// The latencies and failures of the well-behaved clients.
#[derive(Default)]
struct GoodClients {
    micros: Mutex<Vec<u64>>,
    failures: Mutex<Vec<String>>,
}

impl GoodClients {
    /// Submits, reads and cancels jobs in a loop.
    fn work(&self, client: &Client, pause: Duration, stop: &AtomicBool) {
        while !stop.load(Ordering::Relaxed) {
            let since = now();
            let worked =
                client.submit(Job::payload("nobody", &b"good"[..])).and_then(|submitted| {
                    let micros = u64::try_from(since.elapsed().as_micros()).unwrap();
                    self.micros.lock().unwrap().push(micros);
                    client.get(submitted.id)?;
                    client.cancel(&[submitted.id])
                });
            match worked {
                Ok(results) if results.iter().all(Result::is_ok) => {}
                other => self.failures.lock().unwrap().push(format!("{other:?}")),
            }
            thread::sleep(pause);
        }
    }

    fn report(&self) {
        let mut micros = self.micros.lock().unwrap().clone();
        micros.sort_unstable();
        let at = |part: usize| micros[(micros.len() - 1) * part / 1000] / 1000;
        println!(
            "good submits: {}, p50 {} ms, p99 {} ms, p99.9 {} ms, longest {} ms",
            micros.len(),
            at(500),
            at(990),
            at(999),
            at(1000)
        );
    }
}

/// Stops the well-behaved clients on drop, including during a panic.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Returns the request bodies of the fuzz corpus, as input for mutation.
fn bodies() -> Vec<Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/corpus/request");
    let mut files: Vec<_> = fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()).collect();
    files.sort();
    files.iter().map(|file| fs::read(file).unwrap().split_off(2)).collect()
}

/// Submits many small jobs and a few large jobs, so that responses are long. Returns the large
/// jobs.
fn fill(client: &Client) -> Vec<JobId> {
    for _ in 0..16 {
        let jobs = (0..125).map(|_| Job::payload("nobody", &b"one of many"[..]));
        assert!(client.submit_batch(jobs).expect("taken").iter().all(Result::is_ok));
    }
    let large = || client.submit(Job::payload("nobody", vec![7; 512 << 10])).expect("taken").id;
    (0..8).map(|_| large()).collect()
}

/// The addresses through which the attacks reach the nodes.
struct AttackAddrs(Vec<String>);

impl AttackAddrs {
    /// Uses TLS tunnels if `ca` is given.
    fn to(cluster: &Cluster, ca: Option<&[u8]>) -> Self {
        let way = |id| match ca {
            None => cluster.addr(id).to_owned(),
            Some(ca) => {
                let connector = Connector::new(ca, None).unwrap();
                tunnel::to(cluster.addr(id).parse().unwrap(), connector).to_string()
            }
        };
        Self(cluster.ids().into_iter().map(way).collect())
    }

    fn at(&self, id: usize) -> &str {
        &self.0[id - 1]
    }
}

#[test]
fn hostile_clients_neither_disrupt_other_clients_nor_leak_resources() {
    check_attacks_are_harmless(false);
}

#[test]
fn hostile_tls_clients_do_not_disrupt_other_clients() {
    check_attacks_are_harmless(true);
}

fn check_attacks_are_harmless(is_encrypted: bool) {
    let size = size(is_encrypted);
    let reserved = size.reserve_machine();
    // The two short tests together open about 4,000 descriptors.
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let machine = Machine::monitored();
    // Keep the history small, because its growth would look like a leak.
    let flags = ["--slots", "0", "--finished-keep", "200", "--history", "64KiB"];
    let cluster = Cluster::start_exactly("hostile", 3, &flags, is_encrypted);
    let ca = is_encrypted.then(|| fs::read(cluster.tls().join("ca.crt")).unwrap());
    let ways = AttackAddrs::to(&cluster, ca.as_deref());
    let connect = || {
        let builder = Client::builder().seeds(cluster.addrs().split(','));
        match &ca {
            Some(ca) => builder.authority(ca).unwrap(),
            None => builder,
        }
        .build()
        .unwrap()
    };
    let client = connect();
    let large = fill(&client);
    let (stop, good) = (AtomicBool::new(false), GoodClients::default());
    thread::scope(|scope| {
        let stopping = Stop(&stop);
        for _ in 0..2 {
            scope.spawn(|| {
                let client = connect();
                good.work(&client, size.pause, &stop);
                client.close();
            });
        }
        // Measure the baseline memory under normal load.
        until("the good clients are at work", || {
            (good.micros.lock().unwrap().len() > 300).then_some(())
        });
        let term = || until("a leader", || cluster.status())["term"].clone();
        let term_before = term();
        let leader = cluster.leader();
        let followers: Vec<usize> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
        let before: Vec<ResourceUsage> =
            cluster.ids().iter().map(|id| resource_usage(cluster.pid(*id))).collect();
        let attacked = attack(&cluster, &ways, leader, &followers, &size, &large);
        drop(stopping);
        let peak: Vec<ResourceUsage> =
            cluster.ids().iter().map(|id| resource_usage(cluster.pid(*id))).collect();
        let pid = cluster.pid(leader);
        let descriptors_max = before[leader - 1].descriptors + GROWTH_DESCRIPTORS;
        let is_closed = || (resource_usage(pid).descriptors <= descriptors_max).then_some(());
        let until_closed = || until("closed connections", is_closed);
        until_closed();
        machine.had_no_election(term() == term_before);
        // The allocator returns memory only after several seconds. Other tests may run meanwhile.
        drop(reserved);
        for (id, before) in cluster.ids().into_iter().zip(&before) {
            let peak = peak[id - 1];
            println!("node {id}: {before:?} before, {peak:?} at the end of the attacks");
            let idle = if id == leader { size.idle } else { 0 };
            wait_until_released(cluster.pid(id), before, idle);
            println!("node {id}: {:?} after", resource_usage(cluster.pid(id)));
        }
        let reserved = size.reserve_machine();
        // The tests that ran in the meantime must not excuse an election.
        let machine = Machine::monitored();
        let term_before = term();
        let with_idle_connections = || {
            let idle = attacks::idle_connections(ways.at(leader), size.idle);
            let held = resource_usage(pid);
            println!("node {leader}: {held:?} with {} idle connections again", idle.len());
            drop(idle);
            until_closed();
            held
        };
        // New connections must reuse the memory of the earlier ones, even if the allocator kept it.
        let first = with_idle_connections();
        wait_until_released(pid, &before[leader - 1], size.idle);
        let again = with_idle_connections();
        machine.had_no_election(term() == term_before);
        drop(reserved);
        wait_until_released(pid, &before[leader - 1], size.idle);
        let more_kb = REPEAT_GROWTH_KB + REPEAT_GROWTH_IDLE_KB * u64::try_from(size.idle).unwrap();
        assert!(again.resident_kb < first.resident_kb + more_kb, "{first:?}, then {again:?}");
        println!("{attacked}");
    });
    good.report();
    let failures = good.failures.lock().unwrap();
    assert!(failures.is_empty(), "{} failures: {:?}", failures.len(), failures.first());
    client.submit(Job::payload("nobody", &b"after all"[..])).expect("all is well");
    client.close();
}

/// Runs all attacks concurrently, and returns a summary of their counts.
fn attack(
    cluster: &Cluster,
    ways: &AttackAddrs,
    leader: usize,
    followers: &[usize],
    size: &Size,
    large: &[JobId],
) -> String {
    let (at, other) = (ways.at(leader), ways.at(followers[0]));
    let bodies = bodies();
    let peers_crc = crc32fast::hash(cluster.peers().as_bytes());
    // Followers exchange only votes, so impersonating one to the other does not disturb Raft.
    let from = u64::try_from(followers[1]).unwrap();
    let to = u64::try_from(followers[0]).unwrap();
    let welcome = RawConnection::client(cluster.addr(followers[1])).welcome;
    assert_eq!(welcome.node, NodeId(from));
    let half = size.frames / 2;
    thread::scope(|scope| {
        // This attack outlasts the others, so it starts before the idle connections are opened.
        let readers = scope.spawn(|| attacks::readers_that_never_read(at, size.readers, large));
        let idle = attacks::idle_connections(at, size.idle);
        let runs = [
            ("malformed frames", scope.spawn(|| attacks::invalid_frames(at, half, &bodies))),
            (
                "malformed frames to a follower",
                scope.spawn(|| attacks::invalid_frames(other, half, &bodies)),
            ),
            ("broken streams", scope.spawn(|| attacks::broken_streams(at, size.broken))),
            ("other protocols", scope.spawn(|| attacks::foreign_protocols(at, size.foreign))),
            ("silent connections", scope.spawn(|| attacks::silent_connections(at, size.silent))),
            ("slow senders", scope.spawn(|| attacks::slow_senders(at, size.slow, size.is_full))),
            ("readers that never read", readers),
            (
                "bad peers",
                scope.spawn(|| {
                    attacks::bad_peers(other, to, (from, welcome.dir), peers_crc, size.peers)
                }),
            ),
        ];
        let counted = runs.map(|(what, run)| {
            format!("{what}: {}", run.join().expect("the attack ended as it must"))
        });
        format!("{}, idle connections: {}", counted.join(", "), idle.len())
    })
}

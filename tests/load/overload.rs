//! Offers three times a cluster's capacity, with a memory limit on each node. Nodes must reject the
//! excess without crashing, holding an election or losing an acknowledged job. An ordinary submit
//! must succeed within 5 s afterwards.
//!
//! The short version in `cargo test` takes about 20 s. It tolerates elections, because its nodes
//! are not optimised. `.ci/long overload` builds optimised nodes and sets
//! `RAFTQ_OVERLOAD_SECS`, which enables that check.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raftq::client::blocking::Client;
use raftq::client::job::{Job, new_id};
use raftq::jobs::job::{Body, NewJob, Status};
use raftq::types::{JobId, QueueName};
use raftq::wire::message::{Reply, Request};

use crate::exclusive;
use crate::limit::Limited;
use crate::machine::Machine;
use crate::support::harness::{Cluster, until};
use crate::support::raw::{RawConnection, encoded, now};
use crate::support::repeat::try_repeat;

const NODE_BYTES_MAX: u64 = 512 << 20;

const CONNECTIONS: usize = 8;

const PAYLOAD_BYTES: usize = 256;

/// Requests in flight on one connection while the capacity is measured.
const CLOSED_LOOP: usize = 64;

/// The interval between bursts of submits.
const SLICE: Duration = Duration::from_millis(5);

/// Maximum number of tries to overload the cluster.
const TRIES_MAX: u32 = 4;

/// The deadline for an ordinary submit after the overload.
const RECOVERED: Duration = Duration::from_secs(5);

/// Returns the duration of the overload, if `.ci/long overload` has set it.
fn long_run_secs() -> Option<u64> {
    std::env::var("RAFTQ_OVERLOAD_SECS").ok().and_then(|it| it.parse().ok())
}

fn submit(corr: u32) -> (JobId, Vec<u8>) {
    let body = Body::Payload(Bytes::from_static(&[9; PAYLOAD_BYTES]));
    let job =
        NewJob { id: new_id(), queue: QueueName::new("nobody").unwrap(), body, options: None };
    (job.id, encoded(&Request::SubmitJob(job).to_frame(corr)))
}

/// Counts of the responses.
#[derive(Default)]
struct ResponseCounts {
    acknowledged: u64,
    refused: BTreeMap<&'static str, u64>,
}

impl ResponseCounts {
    fn add(&mut self, other: Self) {
        self.acknowledged += other.acknowledged;
        for (code, count) in other.refused {
            *self.refused.entry(code).or_default() += count;
        }
    }
}

/// Reads replies until `stop` is set and none is outstanding. Sends acknowledged ids to `acks`.
fn read_responses(
    mut guest: RawConnection,
    acks: &Sender<JobId>,
    in_flight: &AtomicUsize,
    stop: &AtomicBool,
) -> ResponseCounts {
    let mut told = ResponseCounts::default();
    loop {
        if stop.load(Ordering::SeqCst) && in_flight.load(Ordering::SeqCst) == 0 {
            return told;
        }
        let (_, reply) = guest.reply().expect("the node answers everything, and closes nothing");
        in_flight.fetch_sub(1, Ordering::SeqCst);
        match reply {
            Reply::Submitted(submitted) => {
                told.acknowledged += 1;
                acks.send(submitted.id).unwrap();
            }
            Reply::Refused(no) => {
                *told.refused.entry(no.code.as_str()).or_default() += 1;
            }
            Reply::Pong => {}
            other => panic!("a submit was answered with {other:?}"),
        }
    }
}

/// Submits on every connection for `time`, at the fixed rate `per_s` or else in a closed loop.
fn load(
    addr: &str,
    time: Duration,
    per_s: Option<u64>,
    acks: &Sender<JobId>,
) -> (u64, ResponseCounts) {
    let mut offered = 0;
    let mut told = ResponseCounts::default();
    thread::scope(|scope| {
        let runs: Vec<_> = (0..CONNECTIONS)
            .map(|_| scope.spawn(|| one_connection(addr, time, per_s, acks)))
            .collect();
        for run in runs {
            let (sent, heard) = run.join().expect("the load ran");
            offered += sent;
            told.add(heard);
        }
    });
    (offered, told)
}

/// Offers three times `capacity` for `time`. Returns the results of the last try, and adds the
/// acknowledged jobs of all tries to `total`.
///
/// Slow disk syncs limit a closed loop far more than an open one. If the cluster rejects nothing,
/// the next try therefore uses the throughput that the cluster has just reached as its capacity.
fn overload(
    cluster: &Cluster,
    time: Duration,
    mut capacity: u64,
    acks: &Sender<JobId>,
    total: &mut u64,
) -> (u64, ResponseCounts) {
    let mut last = None;
    let tried = try_repeat("overload the cluster", TRIES_MAX, || {
        let addr = cluster.addr(cluster.leader());
        let since = now();
        let (offered, told) = load(addr, time, Some(3 * capacity), acks);
        *total += told.acknowledged;
        if !told.refused.is_empty() {
            return Ok((offered, told));
        }
        let elapsed_ms = u64::try_from(since.elapsed().as_millis()).unwrap();
        capacity = capacity.max(told.acknowledged * 1000 / elapsed_ms);
        last = Some((offered, told));
        Err(format!("nothing was rejected; capacity: {capacity} acknowledged submits/s"))
    });
    // The caller judges a failed last try, because an election can excuse it.
    tried.unwrap_or_else(|_reason| last.unwrap())
}

fn one_connection(
    addr: &str,
    time: Duration,
    per_s: Option<u64>,
    acks: &Sender<JobId>,
) -> (u64, ResponseCounts) {
    let guest = RawConnection::client(addr);
    let mut stream = guest.stream.try_clone().unwrap();
    let (in_flight, stop) = (AtomicUsize::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        let hearing = scope.spawn(|| read_responses(guest, acks, &in_flight, &stop));
        let (start, mut sent) = (now(), 0_u64);
        while start.elapsed() < time {
            let due = match per_s {
                Some(per_s) => submits_due(start, per_s / CONNECTIONS as u64).saturating_sub(sent),
                None => (CLOSED_LOOP.saturating_sub(in_flight.load(Ordering::SeqCst))) as u64,
            };
            let mut bytes = Vec::new();
            for _ in 0..due.min(4096) {
                bytes.extend(submit(u32::try_from(sent % (1 << 31)).unwrap()).1);
                in_flight.fetch_add(1, Ordering::SeqCst);
                sent += 1;
            }
            stream.write_all(&bytes).expect("the node reads in time");
            thread::sleep(if per_s.is_some() { SLICE } else { SLICE / 5 });
        }
        // The ping wakes the reader if all replies arrived before `stop` was set.
        in_flight.fetch_add(1, Ordering::SeqCst);
        stop.store(true, Ordering::SeqCst);
        stream.write_all(&encoded(&Request::Ping.to_frame(u32::MAX))).unwrap();
        (sent, hearing.join().expect("all was answered"))
    })
}

fn submits_due(start: Instant, per_s: u64) -> u64 {
    u64::try_from(start.elapsed().as_millis()).unwrap() * per_s / 1000
}

/// Cancels every acknowledged job, which frees memory and proves that the job was stored. Returns
/// the number of jobs.
fn drain(addrs: &str, acks: &Receiver<JobId>) -> u64 {
    let client = Client::builder().seeds(addrs.split(',')).build().unwrap();
    let mut kept = 0;
    while let Ok(first) = acks.recv() {
        let ids: Vec<JobId> = std::iter::once(first).chain(acks.try_iter().take(999)).collect();
        // The overloaded cluster may reject a cancel too, so retry.
        let since = now();
        let results = loop {
            match client.cancel(&ids) {
                Ok(results) if results.iter().all(|it| *it == Ok(Status::Cancelled)) => {
                    break results;
                }
                Ok(results) => {
                    let bad = results.iter().find(|it| **it != Ok(Status::Cancelled));
                    panic!("an acknowledged job is gone: {bad:?}");
                }
                Err(error) => {
                    assert!(since.elapsed() < Duration::from_secs(120), "no cancel: {error}");
                }
            }
        };
        kept += results.len() as u64;
    }
    client.close();
    kept
}

#[test]
fn load_at_three_times_capacity_is_shed_without_a_crash() {
    let _machine = exclusive::machine();
    let machine = match long_run_secs() {
        Some(_) => Machine::monitored(),
        None => Machine::too_slow("its nodes are not optimised; .ci/long overload proves it"),
    };
    let flags = ["--slots", "0", "--resident-max", "160MiB", "--finished-bytes", "64MiB"];
    let cluster = Cluster::start_exactly("overload", 3, &flags, false);
    let limits: Vec<Limited> =
        cluster.ids().into_iter().map(|id| Limited::new(cluster.pid(id), NODE_BYTES_MAX)).collect();
    println!("each node has {} MiB: {}", NODE_BYTES_MAX >> 20, limits.first().unwrap().mechanism());
    // Real load comes from other machines, so it must not take CPU time from the nodes. Threads
    // started from here inherit the priority.
    rustix::process::nice(10).expect("one may always be nicer");
    let term = until("a leader", || cluster.status())["term"].clone();
    let (acks, acknowledged) = channel();
    let kept = thread::scope(|scope| {
        let addrs = cluster.addrs();
        let draining = scope.spawn(move || drain(&addrs, &acknowledged));
        let measured = Duration::from_secs(if long_run_secs().is_some() { 4 } else { 2 });
        // A stall lowers a measurement so much that three times its rate may not be an overload.
        let measure = || load(cluster.addr(cluster.leader()), measured, None, &acks).1.acknowledged;
        let (first, second) = (measure(), measure());
        let capacity = first.max(second) / measured.as_secs();
        let mut total = first + second;
        println!("capacity: {capacity} acknowledged submits/s in a closed loop");
        let time = Duration::from_secs(long_run_secs().unwrap_or(5));
        let (offered, told) = overload(&cluster, time, capacity, &acks, &mut total);
        let stopped = now();
        let client = Client::builder().seeds(cluster.addrs().split(',')).build().unwrap();
        let ordinary = client.submit(Job::payload("nobody", &b"after all"[..]));
        let recovered = stopped.elapsed();
        println!(
            "overload: {} submits/s offered for {time:?}, {} acknowledged/s, refused {:?}; an ordinary \
             submit worked {recovered:?} after it",
            offered / time.as_secs(),
            told.acknowledged / time.as_secs(),
            told.refused
        );
        ordinary.expect("an ordinary submit works afterwards");
        client.close();
        assert!(recovered < RECOVERED, "{recovered:?}");
        assert!(told.acknowledged > 0, "overloaded, and nothing was taken");
        let others = told.refused.keys().any(|code| ["NOT_LEADER", "UNAVAILABLE"].contains(code));
        // These error codes mean that the cluster lost its leader.
        if machine.had_no_election(!others) {
            assert!(
                told.refused.contains_key("RESOURCE_EXHAUSTED"),
                "three times too much, and no refusal"
            );
        }
        drop(acks);
        (draining.join().expect("every acknowledged job is there"), total)
    });
    assert_eq!(kept.0, kept.1, "kept, acknowledged");
    println!("{} jobs were acknowledged, and all of them kept", kept.0);
    for (id, limit) in cluster.ids().into_iter().zip(&limits) {
        println!("node {id}: {}", limit.used(cluster.pid(id)));
    }
    cluster.wait_connected();
    machine.had_no_election(until("a leader", || cluster.status())["term"] == term);
}

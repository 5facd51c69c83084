//! Measures the CPU cost of a submit and of a complete job. Three replicas exchange frames in one
//! thread, without disks or sockets. The test checks that every replica has every job, and
//! `scripts/bench/instructions.sh` counts the instructions of each role.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "a test that meets the unexpected fails there"
)]

use std::collections::VecDeque;
use std::hint::black_box;

use bytes::{Bytes, BytesMut};
use raftq::jobs::command::{Registration, StatusUpdate};
use raftq::jobs::job::{Assignment, Body, NewJob, Serves, Verdict};
use raftq::jobs::output_layout::Layout;
use raftq::queue::machine::Machine;
use raftq::raft::core::{Boot, Config as RaftConfig, Role};
use raftq::raft::message::{Configuration, HardState, Voter};
use raftq::replica::core::{Config, Replica};
use raftq::replica::input::{Input, Output, Turn};
use raftq::replica::view::Answer;
use raftq::types::{
    ClusterId, DirId, Fence, Incarnation, Index, JobId, Level, Millis, NodeId, QueueName, Term,
    Ticks, WorkerId,
};
use raftq::wire::frame::{BODY_BYTES_MAX, FrameCodec};
use raftq::wire::message::{Reply, Request};
use raftq::wire::peer::PeerMessage;
use tokio_util::codec::{Decoder, Encoder};

/// The same allocator as in the binary.
#[cfg(feature = "mimalloc")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const PAYLOAD: usize = 256;

/// An encoded message in transit.
type Sent = (NodeId, NodeId, BytesMut);

struct World {
    replicas: Vec<Replica<u64>>,
    wire: VecDeque<Sent>,
    now: u64,
    answers: usize,
    /// Jobs that the worker has received but not reported.
    given: Vec<Assignment>,
}

fn dir(node: u64) -> DirId {
    DirId([u8::try_from(node).unwrap(); 16])
}

fn replica(node: u64) -> Replica<u64> {
    let voter = |id| Voter { id: NodeId(id), addr: format!("h:{id}"), dir: None };
    let boot = Boot {
        hard_state: HardState { term: Term(0), vote: None },
        snapshot: None,
        configuration: Configuration {
            cluster: ClusterId([1; 16]),
            voters: (1..=3).map(voter).collect(),
            level: Level::NEWEST,
            ..Configuration::default()
        },
        first_index: Index(1),
        last_index: Index(0),
        runs: Vec::new(),
        tail: Vec::new(),
        configurations: Vec::new(),
        commit_index: Index(0),
        applied_index: Index(0),
        healing: false,
    };
    let config = Config {
        raft: RaftConfig::new(NodeId(node)),
        dir: dir(node),
        limits: raftq::jobs::command::Limits::default(),
        snapshot_bytes_min: 1 << 40,
        level_max: Level::NEWEST,
        history_bytes_max: 32 << 20,
        snapshot_bytes: 0,
        seed: u128::from(node),
    };
    Replica::new(config, boot, Machine::new(), Turn { now: Ticks(0), wall: Millis(1000) })
}

/// All work of the leader's thread, including frame encoding and decoding.
#[inline(never)]
fn on_leader(world: &mut World, node: usize, frames: Vec<Sent>, requests: Vec<BytesMut>) {
    work(world, node, frames, requests);
}

/// All work of a follower's thread.
#[inline(never)]
fn on_follower(world: &mut World, node: usize, frames: Vec<Sent>) {
    work(world, node, frames, Vec::new());
}

#[inline(always)]
fn work(world: &mut World, node: usize, frames: Vec<Sent>, requests: Vec<BytesMut>) {
    let mut codec = FrameCodec::new(BODY_BYTES_MAX);
    let mut inputs = Vec::new();
    for (from, _, mut bytes) in frames {
        let frame = codec.decode(&mut bytes).unwrap().unwrap();
        let message = PeerMessage::from_frame(&frame).unwrap();
        inputs.push(Input::Peer { from, dir: dir(from.0), message });
    }
    let mut jobs = Vec::new();
    let arrived = Ticks(world.now);
    for mut bytes in requests {
        let frame = codec.decode(&mut bytes).unwrap().unwrap();
        let waiter = u64::from(frame.corr);
        match Request::from_frame(&frame).unwrap() {
            Request::SubmitJob(job) => jobs.push((job, waiter)),
            request => inputs.push(Input::Request { request, waiter, arrived }),
        }
    }
    if !jobs.is_empty() {
        inputs.push(Input::Submits { jobs, arrived });
    }
    loop {
        let turn = Turn { now: Ticks(world.now), wall: Millis(1000 + world.now * 10) };
        let Output { persist, send, answers, again, .. } =
            world.replicas[node].turn(turn, std::mem::take(&mut inputs));
        inputs.extend(persist.map(|batch| Input::Persisted { seq: batch.seq }));
        world.answers += answers.len();
        for (to, message) in send {
            let mut bytes = BytesMut::new();
            message.encode(&codec, &mut bytes).unwrap();
            world.wire.push_back((NodeId(node as u64 + 1), to, bytes));
        }
        for (_, answer) in answers {
            match answer {
                Answer::Reply(Reply::Reserved(given)) => world.given.extend(given),
                answer => drop(black_box(answer)),
            }
        }
        if inputs.is_empty() && !again {
            return;
        }
    }
}

impl World {
    /// Returns three replicas and the index of the leader.
    fn new() -> (Self, usize) {
        let replicas = (1..=3).map(replica).collect();
        let mut world =
            Self { replicas, wire: VecDeque::new(), now: 0, answers: 0, given: Vec::new() };
        for _ in 0..1000 {
            world.now += 1;
            for node in 0..3 {
                on_follower(&mut world, node, Vec::new());
            }
            world.settle(3);
            let leads = |replica: &Replica<u64>| replica.raft().role() == Role::Leader;
            if let Some(leader) = world.replicas.iter().position(leads)
                && world.replicas.iter().all(|it| it.machine().level() == Level::NEWEST)
            {
                return (world, leader);
            }
        }
        panic!("there is no leader");
    }

    /// Delivers all messages, batched per node.
    fn settle(&mut self, leader: usize) {
        while let Some((_, to, _)) = self.wire.front() {
            let to = *to;
            let (own, others) = self.wire.drain(..).partition(|(_, node, _)| *node == to);
            self.wire = others;
            let own: VecDeque<Sent> = own;
            let node = usize::try_from(to.0 - 1).unwrap();
            match node == leader {
                true => on_leader(self, node, own.into(), Vec::new()),
                false => on_follower(self, node, own.into()),
            }
        }
    }
}

fn submit(number: u64) -> BytesMut {
    let job = NewJob {
        id: JobId::new(Millis(1), u128::from(number)),
        queue: QueueName::new("bench").unwrap(),
        body: Body::Payload(Bytes::from(vec![7; PAYLOAD])),
        options: None,
    };
    framed(&Request::SubmitJob(job), u32::try_from(number + 1).unwrap())
}

fn framed(request: &Request, corr: u32) -> BytesMut {
    let mut bytes = BytesMut::new();
    FrameCodec::new(BODY_BYTES_MAX).encode(request.to_frame(corr), &mut bytes).unwrap();
    bytes
}

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().expect("a number"))
}

/// Returns the number of jobs and the batch size.
fn load() -> (u64, u64) {
    (number("RAFTQ_COST_SUBMITS", 640), number("RAFTQ_COST_TOGETHER", 64))
}

/// One worker has a slot for each job of a batch. It reports a batch while waiting for the next.
#[test]
fn every_job_is_run_and_reported() {
    let (count, together) = load();
    let (mut world, leader) = World::new();
    let (worker, incarnation) = (WorkerId::new("one").unwrap(), Incarnation(1));
    let registration = Registration {
        worker: worker.clone(),
        incarnation,
        slots: u32::try_from(together).unwrap(),
        serves: Serves::Payloads(vec![QueueName::new("bench").unwrap()]),
        tags: raftq::jobs::options::Tags::default(),
        gave_up: None,
    };
    let reserve = |after| Request::Reserve {
        worker: worker.clone(),
        incarnation,
        after,
        max: u32::try_from(together).unwrap(),
        wait_ms: 20_000,
    };
    on_leader(
        &mut world,
        leader,
        Vec::new(),
        vec![framed(&Request::RegisterWorker(registration), 1)],
    );
    world.settle(leader);
    on_leader(&mut world, leader, Vec::new(), vec![framed(&reserve(Fence(0)), 2)]);
    let mut done = 0;
    for first in (0..count).step_by(usize::try_from(together).unwrap()) {
        let submits = (first..count.min(first + together)).map(submit).collect();
        on_leader(&mut world, leader, Vec::new(), submits);
        world.settle(leader);
        while !world.given.is_empty() {
            let given = std::mem::take(&mut world.given);
            done += given.len() as u64;
            let after = given.iter().map(|job| job.fence).max().unwrap();
            let report = |job: &Assignment| StatusUpdate {
                job: job.id,
                fence: job.fence,
                verdict: Verdict {
                    completed: true,
                    exit_code: None,
                    output: Bytes::new(),
                    output_cut: false,
                    error: None,
                    layout: Layout::NONE,
                },
            };
            let reports = Request::BatchUpdateJobStatus(given.iter().map(report).collect());
            let requests = vec![framed(&reports, 1), framed(&reserve(after), 2)];
            on_leader(&mut world, leader, Vec::new(), requests);
            world.settle(leader);
        }
    }
    assert_eq!(done, count);
    world.now += 1;
    on_leader(&mut world, leader, Vec::new(), Vec::new());
    world.settle(leader);
    for replica in &world.replicas {
        assert_eq!(replica.machine().counts().completed, count);
    }
}

/// `RAFTQ_COST_SUBMITS` sets the number of submits, and `RAFTQ_COST_TOGETHER` the batch size.
#[test]
fn every_submit_reaches_all_three() {
    let (count, together) = load();
    let (mut world, leader) = World::new();
    for first in (0..count).step_by(usize::try_from(together).unwrap()) {
        let submits = (first..count.min(first + together)).map(submit).collect();
        on_leader(&mut world, leader, Vec::new(), submits);
        world.settle(leader);
    }
    assert_eq!(world.answers as u64, count);
    world.now += 1;
    on_leader(&mut world, leader, Vec::new(), Vec::new());
    world.settle(leader);
    for replica in &world.replicas {
        assert_eq!(replica.machine().counts().pending, count);
    }
}

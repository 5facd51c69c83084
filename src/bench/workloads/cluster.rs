//! Three replicas that exchange frames in one thread, without disks, sockets or a real clock.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::BytesMut;
use tokio_util::codec::{Decoder, Encoder};

use crate::jobs::command::Limits;
use crate::net::inbox::{Back, ReplyTo};
use crate::net::metrics::Metrics;
use crate::queue::machine::Machine;
use crate::raft::core::{Boot, Config as RaftConfig, Role};
use crate::raft::message::{Configuration, HardState, SnapshotMeta, Voter};
use crate::replica::access::authentication::CredentialWatch;
use crate::replica::core::{Config, Replica};
use crate::replica::input::{Input, Turn};
use crate::replica::view::Answer;
use crate::types::{ClusterId, DirId, Index, Level, Millis, NodeId, TICK_MS, Term, Ticks};
use crate::wire::frame::{BODY_BYTES_MAX, Frame, FrameCodec};
use crate::wire::message::{Reply, Request};
use crate::wire::peer::PeerMessage;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// Enough time for an election, and for every node to become ready.
const STARTUP_TICKS: u64 = 200;

pub(super) struct Cluster {
    nodes: [Node; 3],
    network: Network,
    /// Whether turns run inside the functions that are counted.
    is_counting: bool,
}

struct Node {
    replica: Replica<ReplyTo>,
    metrics: Metrics,
    credentials: CredentialWatch,
    wake_at: Ticks,
}

struct Network {
    now: Ticks,
    /// Encoded messages, each with its sender and its receiver.
    messages: VecDeque<(NodeId, NodeId, BytesMut)>,
    session: Arc<Back>,
    responses: Vec<(ReplyTo, Answer)>,
}

impl Cluster {
    pub(super) fn start() -> Self {
        let session = Arc::new(Back::without_receiver());
        let network =
            Network { now: Ticks(0), messages: VecDeque::new(), session, responses: Vec::new() };
        let mut cluster = Self { nodes: NODES.map(Node::new), network, is_counting: false };
        (0..STARTUP_TICKS).for_each(|_| cluster.tick());
        assert!(cluster.machines().all(|machine| machine.level() == Level::NEWEST));
        cluster
    }

    pub(super) fn set_instruction_counting(&mut self, is_counting: bool) {
        self.is_counting = is_counting;
    }

    pub(super) fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.nodes.iter().map(|node| node.replica.machine())
    }

    /// Advances the clock, and wakes the nodes whose timers are due.
    pub(super) fn tick(&mut self) {
        self.network.now.0 += 1;
        for node in &mut self.nodes {
            if node.wake_at <= self.network.now {
                node.run_with_optional_counting(
                    &mut self.network,
                    None,
                    Vec::new(),
                    self.is_counting,
                );
            }
        }
        self.deliver_messages();
    }

    /// Sends requests to the leader together, and returns all responses since the last call.
    pub(super) fn send_to_leader(&mut self, requests: &[Request]) -> Vec<Reply> {
        let encode = |request: &Request| {
            let (mut codec, mut bytes) = (FrameCodec::new(BODY_BYTES_MAX), BytesMut::new());
            codec.encode(request.to_frame(1), &mut bytes).expect("a request fits in a frame");
            bytes
        };
        let frames = requests.iter().map(encode).collect();
        let leader = self.nodes.iter_mut().find(|node| node.is_leader()).expect("a node leads");
        leader.run_with_optional_counting(&mut self.network, None, frames, self.is_counting);
        self.deliver_messages();
        let reply = |(_, answer)| match answer {
            Answer::Reply(reply) if !matches!(reply, Reply::Refused(_)) => reply,
            Answer::Reply(_) | Answer::Image { .. } | Answer::Changes(_) | Answer::Look(_) => {
                panic!("a request of the workload was rejected, or got an unexpected response")
            }
        };
        self.network.responses.drain(..).map(reply).collect()
    }

    fn deliver_messages(&mut self) {
        while let Some((from, to, frame)) = self.network.messages.pop_front() {
            let node = self.nodes.iter_mut().find(|node| node.replica.raft().id() == to);
            let node = node.expect("messages go to members");
            node.run_with_optional_counting(
                &mut self.network,
                Some((from, frame)),
                Vec::new(),
                self.is_counting,
            );
        }
    }
}

/// A peer's encoded message.
type Received = Option<(NodeId, BytesMut)>;

impl Node {
    fn new(id: NodeId) -> Self {
        let voter = |id| Voter { id, addr: format!("host:{id}"), dir: None };
        let configuration = Configuration {
            cluster: ClusterId([1; 16]),
            voters: NODES.map(voter).into(),
            level: Level::NEWEST,
            ..Configuration::default()
        };
        let (index, term, mut machine) = (Index(1), Term(1), Machine::new());
        machine.apply_level(index, configuration.level);
        let boot = Boot {
            hard_state: HardState { term, vote: None },
            snapshot: Some(SnapshotMeta { index, term, configuration: configuration.clone() }),
            first_index: index.next(),
            last_index: index,
            commit_index: index,
            applied_index: index,
            ..Boot::empty(configuration)
        };
        let config = Config {
            raft: RaftConfig::new(id),
            dir: dir_id(id),
            limits: Limits::default(),
            snapshot_bytes_min: 1 << 40,
            level_max: Level::NEWEST,
            history_bytes_max: 32 << 20,
            snapshot_bytes: 0,
            seed: u128::from(id.0),
        };
        Self {
            replica: Replica::new(config, boot, machine, clock_reading_at(Ticks(0))),
            metrics: Metrics::default(),
            credentials: CredentialWatch::new(),
            wake_at: Ticks(0),
        }
    }

    fn is_leader(&self) -> bool {
        self.replica.raft().role() == Role::Leader
    }

    fn run_with_optional_counting(
        &mut self,
        net: &mut Network,
        message: Received,
        requests: Vec<BytesMut>,
        counts: bool,
    ) {
        match (counts, self.is_leader()) {
            (true, true) => self.counted_leader(net, message, requests),
            (true, false) => self.counted_follower(net, message),
            (false, _) => self.run_until_idle(net, message, requests),
        }
    }

    /// `instructions.sh` finds this function and the next by name.
    #[inline(never)]
    fn counted_leader(&mut self, net: &mut Network, message: Received, requests: Vec<BytesMut>) {
        self.run_until_idle(net, message, requests);
        assert!(self.is_leader(), "a workload causes no election");
    }

    #[inline(never)]
    fn counted_follower(&mut self, net: &mut Network, message: Received) {
        self.run_until_idle(net, message, Vec::new());
        assert!(!self.is_leader(), "a workload causes no election");
    }

    /// Does the work of a session and of the Raft thread, until the node would sleep.
    fn run_until_idle(&mut self, net: &mut Network, message: Received, requests: Vec<BytesMut>) {
        let (mut inputs, mut jobs, arrived) = (Vec::new(), Vec::new(), net.now);
        if let Some((from, bytes)) = message {
            let message = PeerMessage::from_frame(&decode_frame(bytes)).expect("a valid message");
            inputs.push(Input::Peer { from, dir: dir_id(from), message });
        }
        for bytes in requests {
            let waiter = ReplyTo::new(Arc::clone(&net.session), 1);
            let request = Request::from_frame(&decode_frame(bytes)).expect("a valid request");
            if let Request::SubmitJob(job) = request {
                jobs.push((job, waiter));
            } else {
                inputs.push(Input::Request { request, waiter, arrived });
            }
        }
        if !jobs.is_empty() {
            inputs.push(Input::Submits { jobs, arrived });
        }
        loop {
            let output = self.replica.turn(clock_reading_at(net.now), std::mem::take(&mut inputs));
            self.credentials.poll_token_changes(&self.replica);
            inputs.extend(output.persist.map(|batch| Input::Persisted { seq: batch.seq }));
            for (to, message) in output.send {
                let (codec, mut bytes) = (FrameCodec::new(BODY_BYTES_MAX), BytesMut::new());
                message.encode(&codec, &mut bytes).expect("a message fits in a frame");
                net.messages.push_back((self.replica.raft().id(), to, bytes));
            }
            net.responses.extend(output.answers);
            self.metrics.observe(self.replica.raft(), self.replica.machine());
            self.wake_at = self.replica.next_wake_time();
            if inputs.is_empty() && !output.again {
                return;
            }
        }
    }
}

fn decode_frame(mut bytes: BytesMut) -> Frame {
    FrameCodec::new(BODY_BYTES_MAX).decode(&mut bytes).ok().flatten().expect("a whole frame")
}

fn dir_id(node: NodeId) -> DirId {
    DirId(u128::from(node.0).to_be_bytes())
}

fn clock_reading_at(now: Ticks) -> Turn {
    Turn { now, wall: Millis(1_800_000_000_000 + now.0 * TICK_MS) }
}

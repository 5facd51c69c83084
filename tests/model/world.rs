//! The model's state: three real cores, their disks and an unreliable network. Invariants are
//! checked after each [`Action`].

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use raftq::raft::core::{Config, Raft, Role};
use raftq::raft::effects::{Effects, Offer, Persist};
use raftq::raft::fingerprint::{hash_hard_state, hash_message, hash_meta, session_of};
use raftq::raft::message::{
    Configuration, Entry, EntryKind, Learner, Message, SnapshotMeta, Voter,
};
use raftq::types::{ClusterId, DirId, Index, NodeId, Term, Ticks};

use crate::check::Check;
use crate::disk::Disk;
use crate::names::{FoldHasher, ORDERS, Renamed, Sessions};
use crate::scope::Scope;

pub(crate) const NODES: usize = 3;

/// The content of a packet.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Content {
    /// A message of the core.
    Message(Message),
    /// A complete snapshot.
    Snapshot(SnapshotMeta, Arc<Vec<Entry>>),
    /// The acknowledgement of a snapshot.
    Arrived(Index),
}

/// A packet in flight. The network stores identical packets once, because duplication covers that
/// case.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Packet {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) load: Content,
}

#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) raft: Raft,
    pub(crate) disk: Disk,
    /// The batch that is being written.
    pub(crate) outstanding: Option<Persist>,
    /// The state machine is the list of applied entries.
    pub(crate) machine: Vec<Entry>,
}

/// The history that the invariants need.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// The leader of each term.
    pub(crate) leaders: BTreeMap<Term, usize>,
    /// Every committed entry, with the term of the node that first committed it.
    pub(crate) committed: Vec<(Entry, Term)>,
    /// The entries of former terms that were on a majority and not committed (Figure 8 (c)).
    pub(crate) endangered: BTreeSet<(Index, Term)>,
    /// Number of snapshots installed.
    pub(crate) installs: u8,
}

/// A pending read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Read {
    node: usize,
    /// The commit index when the read started.
    floor: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct State {
    pub(crate) nodes: [Arc<Node>; NODES],
    pub(crate) wire: Vec<Packet>,
    pub(crate) history: Arc<History>,
    pub(crate) read: Option<Read>,
    pub(crate) crashes: u8,
    pub(crate) damages: u8,
    /// The node whose disk was damaged last.
    pub(crate) damaged: Option<usize>,
    pub(crate) duplicates: u8,
    pub(crate) reads: u8,
    pub(crate) changes: u8,
    pub(crate) directions: u8,
    /// The follower that the last direction has paused.
    pub(crate) paused: Option<usize>,
    /// The nodes are interchangeable, because no configuration distinguishes them, and their ids
    /// break no tie between pre-candidates.
    is_symmetric: bool,
    pub(crate) broken: Option<Check>,
    /// The fingerprint; see [`State::seal`].
    pub(crate) print: u64,
}

/// A state transition. A timeout may occur at any moment, so every order of timeouts and messages
/// is explored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// A node's election timeout expires.
    Timeout(usize),
    Deliver(usize),
    /// A copy of a message arrives.
    Duplicate(usize),
    Drop(usize),
    /// A leader receives a client command.
    Propose(usize),
    /// The pending write completes.
    Synced(usize),
    /// A node crashes and restarts. The flag says whether its pending write survives.
    Crash(usize, bool),
    /// A node crashes, loses its whole disk, and restarts in healing mode.
    Damage(usize),
    /// A healing node asks which entries it must have.
    Ask(usize),
    /// A leader's heartbeat is due.
    Heartbeat(usize),
    /// A node writes a snapshot and releases its log.
    Compact(usize),
    /// A leader receives a read.
    Read(usize),
    /// A leader removes another voter, or promotes a learner.
    Change(usize, usize),
    /// A leader writes a snapshot, and keeps its log.
    WriteSnapshot(usize),
    /// A leader decides what a follower gets.
    Direct(usize, usize, Direction),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Pause,
    Resume,
    /// A snapshot of everything that the leader has applied, once that is written.
    Snapshot,
}

pub(crate) fn id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

fn at(id: NodeId) -> usize {
    usize::try_from(id.0).unwrap() - 1
}

fn configuration(scope: &Scope) -> Configuration {
    let voter = |node| Voter { id: id(node), addr: String::new(), dir: None };
    let learner = |node| Learner {
        id: id(node),
        addr: String::new(),
        dir: DirId::default(),
        is_observer: false,
    };
    let voters = NODES - usize::from(scope.has_learner);
    Configuration {
        cluster: ClusterId([1; 16]),
        voters: (0..voters).map(voter).collect(),
        learners: (voters..NODES).map(learner).collect(),
        ..Configuration::default()
    }
}

/// Configures a core whose timeouts occur only as actions.
fn config(scope: &Scope, node: usize) -> Config {
    let mut config = Config::new(id(node));
    config.election_ticks_min = 0;
    config.election_ticks_max = 0;
    config.heartbeat_ticks = 0;
    if scope.one_by_one {
        config.append_bytes_max = 1;
    }
    config
}

impl Node {
    /// Starts a node. `starts` gives each start different random numbers.
    pub(crate) fn start(scope: &Scope, node: usize, disk: Disk, starts: u8) -> Self {
        let config = config(scope, node);
        let boot = disk.boot(&configuration(scope), config.window_entries_max);
        let machine = disk.snapshot.as_ref().map_or(Vec::new(), |(_, held)| held.clone());
        Self { raft: Raft::new(config, boot, starts.into()), disk, outstanding: None, machine }
    }

    /// Whether the current term and vote are durable.
    pub(crate) fn is_hard_durable(&self) -> bool {
        let status = (self.raft.term(), self.raft.status().vote);
        status == (self.disk.hard.term, self.disk.hard.vote)
    }

    /// Whether this node has the entry or a snapshot that covers it.
    pub(crate) fn has(&self, entry: &Entry) -> bool {
        match self.raft.term_at(entry.index) {
            Some(term) => term == entry.term,
            None => entry.index < self.raft.last_index(),
        }
    }

    fn hash<H: Hasher>(&self, names: &Renamed<'_>, into: &mut H) {
        let Self { raft, disk, outstanding, machine } = self;
        raft.hash_essence(names, into);
        let Disk { hard, snapshot, first, entries, commit, healing } = disk;
        hash_hard_state(*hard, names, into);
        (first, commit, healing, snapshot.is_some(), outstanding.is_some()).hash(into);
        entries.hash(into);
        if let Some((meta, held)) = snapshot {
            hash_meta(meta, into);
            held.hash(into);
        }
        if let Some(Persist { seq: _, hard_state, reset, entries, commit_index, healed }) =
            outstanding
        {
            (hard_state.is_some(), reset.is_some(), commit_index, healed).hash(into);
            entries.hash(into);
            if let Some(hard) = hard_state {
                hash_hard_state(*hard, names, into);
            }
            if let Some(meta) = reset {
                hash_meta(meta, into);
            }
        }
        machine.hash(into);
    }
}

impl State {
    /// Creates the initial state from the given disks.
    pub(crate) fn new(scope: &Scope, disks: [Disk; NODES]) -> Self {
        let mut number = 0;
        let nodes = disks.map(|disk| {
            number += 1;
            Arc::new(Node::start(scope, number - 1, disk, 0))
        });
        let mut state = Self {
            nodes,
            wire: Vec::new(),
            history: Arc::default(),
            read: None,
            crashes: 0,
            damages: 0,
            damaged: None,
            duplicates: 0,
            reads: 0,
            changes: 0,
            directions: 0,
            paused: None,
            is_symmetric: scope.changes == 0 && !scope.has_learner && !scope.pre_votes,
            broken: None,
            print: 0,
        };
        (0..NODES).for_each(|node| state.turn(scope, node));
        state.seal();
        state
    }

    fn node_mut(&mut self, node: usize) -> &mut Node {
        Arc::make_mut(&mut self.nodes[node])
    }

    pub(crate) fn record_violation(&mut self, check: Check) {
        self.broken = self.broken.or(Some(check));
    }

    /// Performs an action and the resulting turns.
    pub(crate) fn act(&mut self, scope: &Scope, action: Action) {
        match action {
            Action::Timeout(node) => self.time_out(scope, node),
            Action::Deliver(position) => {
                let packet = self.wire.remove(position);
                self.deliver(scope, packet);
            }
            Action::Duplicate(position) => {
                self.duplicates += 1;
                self.deliver(scope, self.wire[position].clone());
            }
            Action::Drop(position) => drop(self.wire.remove(position)),
            Action::Propose(node) => {
                let data = vec![Bytes::from_static(b"x")];
                self.node_mut(node).raft.propose(EntryKind::Command, data).unwrap();
                self.turn(scope, node);
            }
            Action::Change(node, other) => {
                self.changes += 1;
                let raft = &mut self.node_mut(node).raft;
                let mut next = raft.configuration().clone();
                match next.voter(id(other)) {
                    Some(_) => next.remove(id(other)),
                    None => next.promote(id(other)),
                }
                raft.propose(
                    EntryKind::Configuration,
                    vec![raftq::raft::configuration::encode(&next)],
                )
                .unwrap();
                self.turn(scope, node);
            }
            Action::Synced(node) => {
                self.sync(node);
                self.turn(scope, node);
            }
            Action::Crash(node, keeps) => {
                self.crashes += 1;
                let fallen = self.node_mut(node);
                let mut disk = fallen.disk.clone();
                if let Some(batch) = fallen.outstanding.take().filter(|_| keeps) {
                    disk.write(batch);
                }
                self.restart(scope, node, disk);
            }
            Action::Damage(node) => {
                self.damages += 1;
                self.damaged = Some(node);
                let mut disk = self.nodes[node].disk.clone();
                disk.lose();
                self.restart(scope, node, disk);
            }
            Action::Ask(node) | Action::Heartbeat(node) => {
                self.node_mut(node).raft.tick(Ticks(0));
                self.turn(scope, node);
            }
            Action::Compact(node) => self.compact(scope, node, true),
            Action::WriteSnapshot(node) => self.compact(scope, node, false),
            Action::Direct(node, other, direction) => self.direct(scope, node, other, direction),
            Action::Read(node) => {
                self.reads += 1;
                self.read = Some(Read { node, floor: self.history.committed.len() as u64 });
                self.node_mut(node).raft.read(0);
                self.turn(scope, node);
            }
        }
    }

    /// An election timeout. Some scopes grant the pre-vote immediately. That is sound because a
    /// pre-vote changes no term or vote (tested elsewhere), so granting it only adds elections.
    fn time_out(&mut self, scope: &Scope, node: usize) {
        let raft = &mut self.node_mut(node).raft;
        raft.campaign();
        for other in 1..NODES {
            if !scope.pre_votes && raft.role() == Role::PreCandidate {
                let term = raft.term().next();
                raft.step(
                    id((node + other) % NODES),
                    Message::PreVoteReply { term, granted: true },
                );
            }
        }
        self.turn(scope, node);
    }

    fn deliver(&mut self, scope: &Scope, packet: Packet) {
        let Packet { from, to, load } = packet;
        match load {
            Content::Message(message) => self.node_mut(to).raft.step(id(from), message),
            Content::Snapshot(meta, machine) => {
                let node = self.node_mut(to);
                if node.disk.snapshot.as_ref().is_none_or(|(held, _)| held.index < meta.index) {
                    node.disk.snapshot = Some((meta.clone(), machine.to_vec()));
                }
                node.raft.snapshot_received(id(from), &meta);
                self.send(to, from, Content::Arrived(meta.index));
            }
            Content::Arrived(index) => self.node_mut(to).raft.snapshot_sent(id(from), Ok(index)),
        }
        self.turn(scope, to);
    }

    fn restart(&mut self, scope: &Scope, node: usize, disk: Disk) {
        let starts = self.crashes + self.damages;
        *self.node_mut(node) = Node::start(scope, node, disk, starts);
        self.read = self.read.filter(|read| read.node != node);
        self.note_commit(node, Index(0));
        self.turn(scope, node);
    }

    fn sync(&mut self, node: usize) {
        let node = self.node_mut(node);
        let batch = node.outstanding.take().unwrap();
        let seq = batch.seq;
        node.disk.write(batch);
        node.raft.persisted(seq);
    }

    fn direct(&mut self, scope: &Scope, node: usize, other: usize, direction: Direction) {
        self.directions += 1;
        self.paused = (direction == Direction::Pause).then_some(other);
        let raft = &mut self.node_mut(node).raft;
        let (send_limit, snapshot_min) = match direction {
            Direction::Pause => (Index(0), Index(0)),
            Direction::Resume => (Index(u64::MAX), Index(0)),
            Direction::Snapshot => (Index(u64::MAX), raft.applied_index()),
        };
        raft.direct_replication(id(other), send_limit, snapshot_min);
        self.turn(scope, node);
    }

    fn compact(&mut self, scope: &Scope, node: usize, releases: bool) {
        let own = self.node_mut(node);
        let meta = own.raft.snapshot_meta(own.raft.applied_index()).unwrap();
        own.disk.snapshot = Some((meta.clone(), own.machine.clone()));
        own.raft.snapshot_written(&meta);
        let first = meta.index.0 + 1;
        if releases && first > own.disk.first && first <= own.disk.last() + 1 {
            let gone = usize::try_from(first - own.disk.first).unwrap();
            own.disk.entries.drain(..gone);
            own.disk.first = first;
            own.raft.log_released(Index(first));
        }
        self.turn(scope, node);
    }

    fn send(&mut self, from: usize, to: usize, load: Content) {
        let packet = Packet { from, to, load };
        if !self.wire.contains(&packet) {
            self.wire.push(packet);
        }
    }

    /// Runs a node's turn: takes its effects and checks them.
    pub(crate) fn turn(&mut self, scope: &Scope, node: usize) {
        loop {
            let own = self.node_mut(node);
            own.raft.announce_commit();
            let effects = own.raft.effects();
            own.raft.assert_invariants();
            let again = own.raft.has_ready();
            self.take(scope, node, effects);
            let syncs = scope.syncs_at_once && self.nodes[node].outstanding.is_some();
            if syncs {
                self.sync(node);
            }
            if !again && !syncs {
                break;
            }
        }
        self.check();
    }

    fn take(&mut self, scope: &Scope, node: usize, effects: Effects) {
        let own = self.node_mut(node);
        if let Some(batch) = effects.persist {
            assert!(own.outstanding.is_none(), "two batches outstanding");
            own.outstanding = Some(batch);
        }
        let before = own.machine.len() as u64;
        if let Some(meta) = effects.install {
            let (held, machine) = own.disk.snapshot.clone().unwrap();
            assert_eq!(held, meta, "installs another snapshot than the one received");
            own.machine = machine;
            Arc::make_mut(&mut self.history).installs += 1;
        }
        for (to, message) in effects.send {
            if scope.watches_words && !self.may_send(node, at(to), &message) {
                self.record_violation(Check::SentBeforeDurable);
            }
            if scope.pre_votes || !matches!(message, Message::PreVote { .. }) {
                self.send(node, at(to), Content::Message(message));
            }
        }
        self.note_commit(node, Index(before));
        for entry in effects.apply {
            let own = self.node_mut(node);
            assert_eq!(entry.index.0, own.machine.len() as u64 + 1, "gap in what is applied");
            let is_durable = own.disk.holds(entry.index, entry.term);
            own.machine.push(entry);
            if !is_durable && !scope.syncs_at_once {
                self.record_violation(Check::DurableOnMajority);
            }
        }
        for order in effects.send_snapshot {
            let held = self.nodes[node].disk.snapshot.clone();
            let (meta, _) = held.expect("the log was released without a snapshot");
            let offer = Message::InstallSnapshot { term: order.term, meta };
            self.send(node, at(order.to), Content::Message(offer));
        }
        for (from, index, offer) in effects.offers {
            self.answer_offer(node, at(from), index, offer);
        }
        for ready in effects.reads {
            if let (Some(read), Some(index)) = (self.read.take(), ready.index)
                && index.0 < read.floor
            {
                self.record_violation(Check::FreshReads);
            }
        }
        self.note_leader(node);
    }

    /// The response to an offer and the snapshot transfer are one step, because any event between
    /// them could equally occur before or after.
    fn answer_offer(&mut self, node: usize, from: usize, index: Index, offer: Offer) {
        let held = self.nodes[from].disk.snapshot.clone();
        match (offer, held) {
            (Offer::Wanted, Some((meta, machine))) if meta.index == index => {
                self.send(from, node, Content::Snapshot(meta, Arc::new(machine)));
            }
            (Offer::Held, _) => self.send(node, from, Content::Arrived(index)),
            // The sender has a different snapshot now, or learns of the later term another way.
            (Offer::Wanted | Offer::Stale(_), _) => {}
        }
    }

    /// Drops responses whose receiver has left their term, because they can have no effect.
    fn drop_stale_responses(&mut self) {
        let nodes = &self.nodes;
        self.wire.retain(|packet| {
            let to = &nodes[packet.to];
            let left = to.raft.term().min(to.disk.hard.term);
            match &packet.load {
                Content::Message(
                    Message::VoteReply { term, .. } | Message::AppendReply { term, .. },
                ) => *term >= left,
                Content::Message(_) | Content::Snapshot(..) | Content::Arrived(_) => true,
            }
        });
    }

    /// Computes the fingerprint. It ignores only node names, session numbers, clocks and packet
    /// order.
    pub(crate) fn seal(&mut self) {
        self.drop_stale_responses();
        let mut sessions = Sessions::default();
        for node in &self.nodes {
            node.raft
                .each_session(|term, follower, session| sessions.note(term, follower, session));
        }
        for Packet { from, to, load } in &self.wire {
            if let Content::Message(message) = load
                && let Some((term, follower, session)) = session_of(id(*from), id(*to), message)
            {
                sessions.note(term, follower, session);
            }
        }
        let names = ORDERS.map(|order| Renamed { order, sessions: &sessions });
        let orders = if self.is_symmetric { ORDERS.len() } else { 1 };
        self.print = names.iter().take(orders).map(|names| self.print(names)).min().unwrap();
    }

    fn print(&self, names: &Renamed<'_>) -> u64 {
        let mut hasher = FoldHasher::new();
        for position in 0..NODES {
            let node = names.order.iter().position(|name| usize::from(*name) == position).unwrap();
            self.nodes[node].hash(names, &mut hasher);
        }
        let of_packet = |packet: &Packet| {
            let mut hasher = FoldHasher::new();
            let (from, to) = (id(packet.from), id(packet.to));
            match &packet.load {
                Content::Message(message) => hash_message(from, to, message, names, &mut hasher),
                Content::Snapshot(meta, machine) => {
                    (1_u8, names.order[packet.from], names.order[packet.to]).hash(&mut hasher);
                    hash_meta(meta, &mut hasher);
                    machine.hash(&mut hasher);
                }
                Content::Arrived(index) => {
                    let ends = (names.order[packet.from], names.order[packet.to]);
                    (2_u8, ends, index).hash(&mut hasher);
                }
            }
            hasher.finish()
        };
        self.wire.iter().map(of_packet).fold(0, u64::wrapping_add).hash(&mut hasher);
        let History { leaders, committed, endangered, installs } = &*self.history;
        for (term, node) in leaders {
            (term, names.order[*node]).hash(&mut hasher);
        }
        (committed, endangered, installs).hash(&mut hasher);
        self.read.map(|read| (names.order[read.node], read.floor)).hash(&mut hasher);
        self.damaged.map(|node| names.order[node]).hash(&mut hasher);
        (self.directions, self.paused.map(|node| names.order[node])).hash(&mut hasher);
        let counts =
            (self.crashes, self.damages, self.duplicates, self.reads, self.changes, self.broken);
        counts.hash(&mut hasher);
        hasher.finish()
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, into: &mut H) {
        into.write_u64(self.print);
    }
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        self.print == other.print
    }
}

//! An in-memory cluster with disks that lose unsynced data and a network that the test controls.
//! Raft's invariants are checked after every turn.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use raftq::raft::core::{Config, LogGone, Raft, Role, Status};
use raftq::raft::effects::{Effects, Offer, Persist, ReadLog, SendSnapshot};
use raftq::raft::message::{
    AppendOutcome, Configuration, Entry, EntryKind, HardState, Message, SnapshotMeta, Voter,
};
use raftq::raft::quorum::majority;
use raftq::types::{ClusterId, Index, NodeId, Term, Ticks};

use super::disk::Disk;

#[derive(Debug)]
pub(crate) struct Node {
    /// `None` while it is down.
    pub(crate) raft: Option<Raft>,
    pub(crate) disk: Disk,
    /// The batch that is being written.
    pub(crate) outstanding: Option<Persist>,
    /// The state machine is the list of applied entries.
    pub(crate) machine: Vec<Entry>,
    pub(crate) log_reads: VecDeque<ReadLog>,
    pub(crate) offers: Vec<(NodeId, Index, Offer)>,
    pub(crate) aborted: Vec<NodeId>,
    pub(crate) installs: usize,
    commit_seen: Index,
}

#[derive(Clone, Debug)]
pub(crate) struct Packet {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) message: Message,
}

#[derive(Clone, Debug)]
pub(crate) struct SnapshotTransfer {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) term: Term,
    pub(crate) meta: SnapshotMeta,
    machine: Vec<Entry>,
}

/// The cluster and its recorded history.
pub(crate) struct World {
    pub(crate) nodes: BTreeMap<u64, Node>,
    pub(crate) wire: VecDeque<Packet>,
    /// If set, records every message sent.
    pub(crate) trace: Option<Vec<Packet>>,
    pub(crate) transfers: VecDeque<SnapshotTransfer>,
    /// Directed links that drop all messages.
    pub(crate) cut: BTreeSet<(u64, u64)>,
    /// Read results by token.
    pub(crate) answers: BTreeMap<u64, Option<Index>>,
    /// The minimum index that each pending read must return.
    read_floors: BTreeMap<u64, Index>,
    leaders: BTreeMap<Term, NodeId>,
    committed: BTreeMap<Index, Entry>,
    high_commit: Index,
    configuration: Configuration,
    tune: fn(&mut Config),
    /// Leaders announce commits immediately, instead of with the next entries or tick.
    pub(crate) announces: bool,
    /// The test acts as the leader, so committed entries may be on no other disk.
    pub(crate) is_forged: bool,
    starts: u64,
    pub(crate) tokens: u64,
}

/// The configuration of an already bootstrapped cluster.
pub(crate) fn configuration(count: u64) -> Configuration {
    let voter = |id| Voter { id: NodeId(id), addr: format!("127.0.0.1:71{id:02}"), dir: None };
    Configuration {
        cluster: ClusterId([1; 16]),
        voters: (1..=count).map(voter).collect(),
        ..Configuration::default()
    }
}

/// Sets timeouts so long that they never expire.
fn endless_timeouts(config: &mut Config) {
    config.election_ticks_max = 100_000;
}

impl World {
    /// Creates a cluster whose nodes campaign only on request.
    pub(crate) fn new(count: u64) -> Self {
        Self::tuned(count, 1, endless_timeouts)
    }

    /// Creates a cluster plus nodes that are not members.
    pub(crate) fn with_spares(voters: u64, spares: u64) -> Self {
        let mut world = Self { configuration: configuration(voters), ..Self::new(voters + spares) };
        world.ids().into_iter().for_each(|id| world.restart(id));
        world
    }

    /// Creates empty nodes that have not contacted each other.
    pub(crate) fn unconnected(count: u64) -> Self {
        let mut world = Self::new(count);
        world.configuration.cluster = ClusterId::default();
        world.ids().into_iter().for_each(|id| world.restart(id));
        world
    }

    /// Creates a cluster for a test that acts as the leader.
    pub(crate) fn forged(count: u64) -> Self {
        Self { is_forged: true, ..Self::new(count) }
    }

    pub(crate) fn tuned(count: u64, seed: u64, tune: fn(&mut Config)) -> Self {
        let mut world = Self {
            nodes: BTreeMap::new(),
            wire: VecDeque::new(),
            trace: None,
            transfers: VecDeque::new(),
            cut: BTreeSet::new(),
            answers: BTreeMap::new(),
            read_floors: BTreeMap::new(),
            leaders: BTreeMap::new(),
            committed: BTreeMap::new(),
            high_commit: Index(0),
            configuration: configuration(count),
            tune,
            announces: true,
            is_forged: false,
            starts: seed << 20,
            tokens: 0,
        };
        for id in 1..=count {
            let node = Node {
                raft: None,
                disk: Disk::new(),
                outstanding: None,
                machine: Vec::new(),
                log_reads: VecDeque::new(),
                offers: Vec::new(),
                aborted: Vec::new(),
                installs: 0,
                commit_seen: Index(0),
            };
            world.nodes.insert(id, node);
            world.start(id);
        }
        world
    }

    pub(crate) fn config(&self, id: u64) -> Config {
        let mut config = Config::new(NodeId(id));
        (self.tune)(&mut config);
        config
    }

    pub(crate) fn start(&mut self, id: u64) {
        self.starts += 1;
        let (seed, config) = (self.starts, self.config(id));
        let node = self.nodes.get_mut(&id).unwrap();
        assert!(node.raft.is_none(), "already up");
        let boot = node.disk.boot(&self.configuration, config.window_entries_max);
        node.machine = node.disk.snapshot.as_ref().map_or(Vec::new(), |(_, held)| held.clone());
        node.commit_seen = Index(0);
        node.raft = Some(Raft::new(config, boot, seed));
        self.turn(id);
    }

    /// Crashes a node. `keeps_outstanding` decides whether its pending write survives.
    pub(crate) fn crash(&mut self, id: u64, keeps_outstanding: bool) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.raft = None;
        node.log_reads.clear();
        node.offers.clear();
        if let Some(batch) = node.outstanding.take().filter(|_| keeps_outstanding) {
            node.disk.write(batch);
        }
        // The sender of a snapshot sees its connection break.
        let transfers = std::mem::take(&mut self.transfers);
        let (lost, left): (VecDeque<SnapshotTransfer>, _) =
            transfers.into_iter().partition(|s| s.to == id || s.from == id);
        self.transfers = left;
        lost.iter().for_each(|snapshot_transfer| self.fail_transfer(snapshot_transfer));
    }

    pub(crate) fn restart(&mut self, id: u64) {
        if self.is_up(id) {
            self.crash(id, false);
        }
        self.start(id);
    }

    pub(crate) fn is_up(&self, id: u64) -> bool {
        self.nodes[&id].raft.is_some()
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    pub(crate) fn node(&self, id: u64) -> &Node {
        &self.nodes[&id]
    }

    pub(crate) fn raft(&self, id: u64) -> &Raft {
        self.nodes[&id].raft.as_ref().unwrap()
    }

    pub(crate) fn raft_mut(&mut self, id: u64) -> &mut Raft {
        self.nodes.get_mut(&id).unwrap().raft.as_mut().unwrap()
    }

    pub(crate) fn status(&self, id: u64) -> Status {
        self.raft(id).status()
    }

    /// Returns the nodes that consider themselves leader, ordered by term.
    pub(crate) fn leaders(&self) -> Vec<u64> {
        let up = self.nodes.iter().filter_map(|(id, node)| Some((*id, node.raft.as_ref()?)));
        let leaders = up.filter(|(_, raft)| raft.role() == Role::Leader);
        let mut leaders: Vec<(Term, u64)> = leaders.map(|(id, raft)| (raft.term(), id)).collect();
        leaders.sort();
        leaders.into_iter().map(|(_, id)| id).collect()
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        self.leaders().last().copied()
    }

    /// Runs a node's turn: takes its effects and checks them.
    pub(crate) fn turn(&mut self, id: u64) {
        loop {
            let Some(raft) = self.nodes.get_mut(&id).unwrap().raft.as_mut() else { return };
            if self.announces {
                raft.announce_commit();
            }
            let effects = raft.effects();
            raft.assert_invariants();
            let again = raft.has_ready();
            let (role, term, commit) = (raft.role(), raft.term(), raft.commit_index());
            self.check_state(id, role, term, commit);
            self.take(id, effects);
            if !again {
                return;
            }
        }
    }

    fn check_state(&mut self, id: u64, role: Role, term: Term, commit: Index) {
        if role == Role::Leader {
            // Election safety (Raft paper, Figure 3).
            let leader = *self.leaders.entry(term).or_insert(NodeId(id));
            assert_eq!(leader, NodeId(id), "two leaders in term {term}");
        }
        let node = self.nodes.get_mut(&id).unwrap();
        assert!(commit >= node.commit_seen, "commit index of {id} went back to {commit}");
        let moved = commit > node.commit_seen;
        node.commit_seen = commit;
        if moved && !self.is_forged {
            let entry_term = self.raft(id).term_at(commit).unwrap();
            // A damaged disk may have held the entry, so count it.
            let holders =
                self.nodes.values().filter(|n| n.disk.holds(commit, entry_term) || n.disk.healing);
            let needed = majority(
                self.raft(id).configuration().voters.len().min(self.configuration.voters.len()),
            );
            assert!(holders.count() >= needed, "{id} commits {commit} without a durable majority");
            self.high_commit = self.high_commit.max(commit);
        }
    }

    fn take(&mut self, id: u64, effects: Effects) {
        let node = self.nodes.get_mut(&id).unwrap();
        if let Some(batch) = effects.persist {
            assert!(node.outstanding.is_none(), "two batches outstanding");
            node.outstanding = Some(batch);
        }
        for (to, message) in effects.send {
            check_durable(&node.disk, NodeId(id), to, &message);
            let packet = Packet { from: id, to: to.0, message };
            if let Some(trace) = &mut self.trace {
                trace.push(packet.clone());
            }
            self.wire.push_back(packet);
        }
        if let Some(meta) = effects.install {
            let (held, machine) = node.disk.snapshot.clone().unwrap();
            assert_eq!(held, meta, "installs another snapshot than the one received");
            node.machine = machine;
            node.installs += 1;
        }
        for entry in effects.apply {
            assert_eq!(entry.index.0, node.machine.len() as u64 + 1, "gap in what {id} applies");
            // State machine safety (Raft paper, Figure 3).
            let first = self.committed.entry(entry.index).or_insert_with(|| entry.clone());
            assert_eq!(*first, entry, "{id} applies another entry than was applied elsewhere");
            assert!(node.disk.holds(entry.index, entry.term), "{id} applies what may be lost");
            node.machine.push(entry);
        }
        node.offers.extend(effects.offers);
        node.log_reads.extend(effects.read_log);
        for to in effects.abort_snapshots {
            node.aborted.push(to);
            self.transfers.retain(|snapshot_transfer| {
                snapshot_transfer.from != id || snapshot_transfer.to != to.0
            });
        }
        for order in effects.send_snapshot {
            self.start_transfer(id, order);
        }
        for ready in effects.reads {
            let floor =
                self.read_floors.remove(&ready.token).expect("answered twice, or never asked");
            if let Some(index) = ready.index {
                assert!(index >= floor, "read at {index} misses {floor}, committed before it");
            }
            self.answers.insert(ready.token, ready.index);
        }
    }

    fn start_transfer(&mut self, from: u64, order: SendSnapshot) {
        let snapshot = self.nodes[&from].disk.snapshot.clone();
        let (meta, machine) = snapshot.expect("the log was released without a snapshot");
        assert!(meta.index >= order.index_min, "the snapshot does not reach the log");
        let (to, term) = (order.to.0, order.term);
        self.transfers.push_back(SnapshotTransfer { from, to, term, meta, machine });
    }

    pub(crate) fn tick(&mut self, id: u64, ticks: u64) {
        for _ in 0..ticks {
            if let Some(raft) = self.nodes.get_mut(&id).unwrap().raft.as_mut() {
                raft.tick(Ticks(1));
            }
            self.turn(id);
        }
    }

    pub(crate) fn tick_all(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.ids().into_iter().for_each(|id| self.tick(id, 1));
        }
    }

    /// Completes a node's pending write.
    pub(crate) fn persist(&mut self, id: u64) -> bool {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(batch) = node.outstanding.take() else { return false };
        let seq = batch.seq;
        node.disk.write(batch);
        node.raft.as_mut().unwrap().persisted(seq);
        self.turn(id);
        true
    }

    /// Completes a node's oldest log read.
    pub(crate) fn serve_log_read(&mut self, id: u64) -> bool {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(read) = node.log_reads.pop_front() else { return false };
        let result = if read.from.0 < node.disk.first {
            Err(LogGone { first_index: Index(node.disk.first) })
        } else {
            let mut bytes = 0;
            let wanted = (read.from.0..=read.to.0).map_while(|at| node.disk.get(at).cloned());
            let fits = wanted.take_while(|entry| {
                bytes += entry.weight();
                bytes <= read.bytes_max || entry.index == read.from
            });
            Ok(fits.collect())
        };
        node.raft.as_mut().unwrap().log_read(read.token, result);
        self.turn(id);
        true
    }

    /// Delivers the packet at `position`, unless its link or its receiver is down.
    pub(crate) fn deliver(&mut self, position: usize) {
        let Some(packet) = self.wire.remove(position) else { return };
        self.inject(packet.from, packet.to, packet.message);
    }

    /// Delivers a message directly to a node.
    pub(crate) fn inject(&mut self, from: u64, to: u64, message: Message) {
        if self.cut.contains(&(from, to)) || !self.is_up(to) {
            return;
        }
        self.raft_mut(to).step(NodeId(from), message);
        self.turn(to);
    }

    /// Delivers the oldest snapshot in transit, starting with its offer.
    pub(crate) fn deliver_snapshot(&mut self) -> bool {
        let Some(snapshot_transfer) = self.transfers.pop_front() else { return false };
        let SnapshotTransfer { from, to, term, meta, machine } = snapshot_transfer.clone();
        if self.cut.contains(&(from, to)) || !self.is_up(to) {
            self.fail_transfer(&snapshot_transfer);
            return true;
        }
        self.nodes.get_mut(&to).unwrap().offers.clear();
        self.inject(from, to, Message::InstallSnapshot { term, meta: meta.clone() });
        while self.node(to).offers.is_empty() && self.persist(to) {}
        let offer = self.nodes.get_mut(&to).unwrap().offers.pop();
        match offer {
            Some((_, _, Offer::Wanted)) => {
                self.receive_snapshot(from, to, &meta, machine);
                self.finish_transfer(&snapshot_transfer, true);
            }
            Some((_, _, Offer::Held)) => self.finish_transfer(&snapshot_transfer, true),
            Some((_, _, Offer::Stale(_))) | None => self.fail_transfer(&snapshot_transfer),
        }
        true
    }

    /// Stores a snapshot durably on a node, then notifies its core.
    pub(crate) fn receive_snapshot(
        &mut self,
        from: u64,
        to: u64,
        meta: &SnapshotMeta,
        machine: Vec<Entry>,
    ) {
        let disk = &mut self.nodes.get_mut(&to).unwrap().disk;
        if disk.snapshot.as_ref().is_none_or(|(held, _)| held.index < meta.index) {
            disk.snapshot = Some((meta.clone(), machine));
        }
        self.raft_mut(to).snapshot_received(NodeId(from), meta);
        self.turn(to);
    }

    pub(crate) fn fail_transfer(&mut self, snapshot_transfer: &SnapshotTransfer) {
        self.finish_transfer(snapshot_transfer, false);
    }

    fn finish_transfer(&mut self, snapshot_transfer: &SnapshotTransfer, well: bool) {
        if !self.is_up(snapshot_transfer.from) {
            return;
        }
        let failed = Err(raftq::raft::core::SendError);
        let outcome = if well { Ok(snapshot_transfer.meta.index) } else { failed };
        self.raft_mut(snapshot_transfer.from).snapshot_sent(NodeId(snapshot_transfer.to), outcome);
        self.turn(snapshot_transfer.from);
    }

    /// Snapshots a node's machine and keeps only the last `keep` log entries.
    pub(crate) fn compact(&mut self, id: u64, keep: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        let raft = node.raft.as_mut().unwrap();
        let Some(meta) = raft.snapshot_meta(raft.applied_index()) else { return };
        if node.disk.snapshot.as_ref().is_none_or(|(held, _)| held.index < meta.index) {
            node.disk.snapshot = Some((meta.clone(), node.machine.clone()));
        }
        raft.snapshot_written(&meta);
        let first = (meta.index.0 + 1).saturating_sub(keep).max(node.disk.first);
        if first <= node.disk.last() + 1 {
            let gone = usize::try_from(first - node.disk.first).unwrap();
            node.disk.entries.drain(..gone);
            node.disk.first = first;
            raft.log_released(Index(first));
        }
        self.turn(id);
    }

    /// Delivers, syncs and reads until nothing is left to do; no time passes.
    pub(crate) fn settle(&mut self) {
        for _ in 0..100_000 {
            let mut busy = false;
            for id in self.ids() {
                busy |= self.is_up(id) && self.persist(id);
                busy |= self.is_up(id) && self.serve_log_read(id);
            }
            if !self.wire.is_empty() {
                self.deliver(0);
                busy = true;
            }
            busy |= self.deliver_snapshot();
            if !busy {
                return;
            }
        }
        panic!("the cluster does not come to rest");
    }

    /// Delivers messages and syncs node `id` until `happened` returns true.
    pub(crate) fn deliver_until(&mut self, id: u64, happened: impl Fn(&Self) -> bool) {
        for _ in 0..1_000 {
            if happened(self) {
                return;
            }
            self.deliver(0);
            while self.persist(id) {}
        }
        panic!("it does not happen");
    }

    /// Elects a node after making every node forget the previous leader.
    pub(crate) fn elect(&mut self, id: u64) {
        for _ in 0..16 {
            for other in self.ids() {
                if self.is_up(other) && self.raft(other).role() != Role::Leader {
                    self.tick(other, 1);
                }
            }
        }
        self.raft_mut(id).campaign();
        self.turn(id);
        self.settle();
        assert_eq!(self.leader(), Some(id), "node {id} was not elected");
    }

    /// Proposes one command, which may be rejected.
    pub(crate) fn propose(&mut self, id: u64, text: &str) -> Option<Index> {
        let data = vec![Bytes::from(text.to_owned())];
        let index = self.raft_mut(id).propose(EntryKind::Command, data).ok();
        self.turn(id);
        index
    }

    pub(crate) fn propose_many(&mut self, id: u64, count: u64) {
        for at in 0..count {
            let taken = self.propose(id, &format!("command {at}"));
            assert!(taken.is_some(), "{id} takes no proposal");
        }
    }

    /// Starts a read. The result appears in `answers`.
    pub(crate) fn read(&mut self, id: u64) -> u64 {
        self.tokens += 1;
        let token = self.tokens;
        self.read_floors.insert(token, self.high_commit);
        self.raft_mut(id).read(token);
        self.turn(id);
        token
    }

    /// Removes and returns a node's undelivered messages.
    pub(crate) fn take_sent(&mut self, from: u64) -> Vec<(u64, Message)> {
        let wire = std::mem::take(&mut self.wire);
        let (sent, left): (VecDeque<Packet>, _) = wire.into_iter().partition(|p| p.from == from);
        self.wire = left;
        sent.into_iter().map(|packet| (packet.to, packet.message)).collect()
    }

    pub(crate) fn drop_messages(&mut self) {
        self.wire.clear();
    }

    pub(crate) fn isolate(&mut self, id: u64) {
        for other in self.ids() {
            self.cut.insert((id, other));
            self.cut.insert((other, id));
        }
    }

    /// Returns the term of each entry in a node's stored log.
    pub(crate) fn terms(&self, id: u64) -> Vec<u64> {
        let raft = self.raft(id);
        let status = raft.status();
        let indexes = status.first_index.0..=status.last_index.0;
        indexes.map(|index| raft.term_at(Index(index)).unwrap().0).collect()
    }

    /// Creates a cluster with durable, uncommitted logs, given as lists of terms.
    pub(crate) fn with_logs(logs: &[&[u64]], terms: &[u64]) -> Self {
        Self::new(logs.len() as u64).holding(logs, terms)
    }

    /// Replaces all logs, given as lists of terms.
    pub(crate) fn holding(self, logs: &[&[u64]], terms: &[u64]) -> Self {
        let mut world = self;
        for (at, (log, term)) in logs.iter().zip(terms).enumerate() {
            let id = at as u64 + 1;
            world.crash(id, false);
            let disk = &mut world.nodes.get_mut(&id).unwrap().disk;
            disk.hard = HardState { term: Term(*term), vote: None };
            disk.entries = (1..).zip(*log).map(|(i, term)| entry(i, *term)).collect();
            world.start(id);
        }
        world
    }
}

/// Builds an `AppendEntries` of `terms` after `(prev_index, prev_term)`.
pub(crate) fn append(term: u64, prev: (u64, u64), terms: &[u64], commit: u64) -> Message {
    Message::AppendEntries {
        term: Term(term),
        prev_index: Index(prev.0),
        prev_term: Term(prev.1),
        entries: (prev.0 + 1..).zip(terms).map(|(index, term)| entry(index, *term)).collect(),
        commit_index: Index(commit),
        session: 1,
        round: 0,
    }
}

pub(crate) fn vote(term: u64, last: (u64, u64)) -> Message {
    let (last_index, last_term) = (Index(last.0), Term(last.1));
    Message::Vote { term: Term(term), last_index, last_term, transfer: false }
}

pub(crate) fn pre_vote(term: u64, last: (u64, u64)) -> Message {
    Message::PreVote { term: Term(term), last_index: Index(last.0), last_term: Term(last.1) }
}

pub(crate) fn vote_reply(term: u64, granted: bool) -> Message {
    Message::VoteReply { term: Term(term), granted }
}

/// Returns the match indexes in the append responses.
pub(crate) fn matches(sent: &[(u64, Message)]) -> Vec<u64> {
    let accepted = sent.iter().filter_map(|(_, message)| match message {
        Message::AppendReply { outcome: AppendOutcome::Accepted { match_index }, .. } => {
            Some(match_index.0)
        }
        _ => None,
    });
    accepted.collect()
}

pub(crate) fn entry(index: u64, term: u64) -> Entry {
    let data = Bytes::from(format!("{term}/{index}"));
    Entry { index: Index(index), term: Term(term), kind: EntryKind::Command, data }
}

/// Checks that a message depends only on its sender's durable state.
fn check_durable(disk: &Disk, from: NodeId, to: NodeId, message: &Message) {
    let hard = disk.hard;
    match message {
        Message::PreVote { term, .. } => assert!(*term <= hard.term.next()),
        Message::PreVoteReply { granted: true, .. } => {}
        other => assert!(other.term() <= hard.term, "{from} says {other:?}, durable: {hard:?}"),
    }
    match message {
        Message::Vote { term, .. } => assert_eq!(hard, HardState { term: *term, vote: Some(from) }),
        Message::VoteReply { term, granted: true } => {
            assert_eq!(hard, HardState { term: *term, vote: Some(to) });
        }
        Message::AppendReply { outcome: AppendOutcome::Accepted { match_index }, .. } => {
            let covered = disk.snapshot.as_ref().map_or(0, |(meta, _)| meta.index.0);
            assert!(match_index.0 <= disk.last().max(covered), "{from} claims {match_index}");
        }
        _ => {}
    }
}

//! A scope defines the bounds and the initial state of a search.

use std::sync::Arc;

use bytes::Bytes;
use raftq::raft::core::Role;
use raftq::raft::message::{Entry, EntryKind, HardState};
use raftq::types::{Index, NodeId, Term};

use crate::check::Check;
use crate::disk::Disk;
use crate::world::{Action, Direction, History, NODES, State, id};

/// The bounds of a search. States outside them are not explored.
#[derive(Clone, Debug)]
pub(crate) struct Scope {
    pub(crate) name: &'static str,
    pub(crate) start: Start,
    /// The highest term.
    pub(crate) terms: u64,
    /// The highest log index.
    pub(crate) entries: u64,
    /// Maximum number of messages in flight. Beyond it, an arbitrary message is dropped.
    pub(crate) messages: usize,
    /// Total number of crashes.
    pub(crate) crashes: u8,
    /// Total number of erased disks.
    pub(crate) damages: u8,
    /// Total number of duplicated messages.
    pub(crate) duplicates: u8,
    /// Total number of reads.
    pub(crate) reads: u8,
    /// Total number of voter changes.
    pub(crate) changes: u8,
    /// Total number of times that a leader pauses, resumes or chooses a snapshot for a follower.
    pub(crate) directions: u8,
    /// The third node begins as a learner.
    pub(crate) has_learner: bool,
    /// Clients propose entries. Otherwise only leaders create entries.
    pub(crate) proposes: bool,
    /// Leaders also send heartbeats.
    pub(crate) heartbeats: bool,
    /// Nodes write snapshots.
    pub(crate) compacts: bool,
    /// Pre-votes use the network. Otherwise they are granted immediately.
    pub(crate) pre_votes: bool,
    /// Disks sync immediately, so a crash loses nothing.
    pub(crate) syncs_at_once: bool,
    /// One entry per message.
    pub(crate) one_by_one: bool,
    /// Checks every message against its sender's disk.
    pub(crate) watches_words: bool,
    /// Situations that the search must reach, or else it proves nothing.
    pub(crate) sights: &'static [Situation],
}

/// The initial state of a search.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Start {
    /// Empty disks.
    Empty,
    /// The first node leads term 1, and its first entry is committed everywhere.
    Led,
    /// Two nodes have committed and compacted two entries, and the first leads. The third is empty.
    Behind,
    /// Figure 8 (b) with three nodes. The first led term 1 and the third led term 2, and each has
    /// an unreplicated entry. The second is empty. All have crashed.
    Figure8,
}

/// A situation that a search must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Situation {
    Leader,
    /// Two leaders at once, of different terms.
    TwoLeaders,
    Commit,
    /// Entries of two terms are committed.
    CommitOfTwoTerms,
    /// A node with a committed entry has crashed and restarted.
    CommitAfterCrash,
    /// A snapshot has replaced a log.
    Install,
    /// A node has committed an entry after installing a snapshot.
    CommitAfterInstall,
    /// An uncommitted entry of an earlier term is on a majority.
    Danger,
    /// Another entry was committed in place of that entry.
    DangerOverwritten,
    /// That entry was committed along with a later entry of the leader's term.
    DangerCommitted,
    /// A read has completed.
    ReadAnswered,
    /// A node with an erased disk has healed.
    Healed,
    /// A healed node is the leader.
    HealedLeads,
    /// A change of the voters is committed.
    Changed,
    /// A later leader has undone a voter change.
    ChangeUndone,
    /// A leader has committed an entry that its paused follower lacks.
    CommitWithoutPaused,
    /// A snapshot was installed although its sender still has its whole log.
    InstallInsteadOfLog,
}

impl Situation {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Leader => "a leader",
            Self::TwoLeaders => "two leaders of different terms",
            Self::Commit => "a commit",
            Self::CommitOfTwoTerms => "commits of two terms",
            Self::CommitAfterCrash => "a commit after a crash",
            Self::Install => "a snapshot installed",
            Self::CommitAfterInstall => "a commit beyond an installed snapshot",
            Self::Danger => "an old entry on a majority",
            Self::DangerOverwritten => "an old entry on a majority overwritten",
            Self::DangerCommitted => "an old entry on a majority committed with a new one",
            Self::ReadAnswered => "a read answered",
            Self::Healed => "a node healed",
            Self::HealedLeads => "a node that healed leads",
            Self::Changed => "a change of voters committed",
            Self::ChangeUndone => "a change of voters undone",
            Self::CommitWithoutPaused => "a commit without a paused follower",
            Self::InstallInsteadOfLog => "a snapshot installed instead of the log",
        }
    }

    pub(crate) fn is_in(self, state: &State) -> bool {
        let History { leaders: _, committed, endangered, installs } = &*state.history;
        let leaders = state.nodes.iter().filter(|node| node.raft.role() == Role::Leader);
        let first = committed.first().map(|(entry, _)| entry.term);
        match self {
            Self::Leader => leaders.count() > 0,
            Self::TwoLeaders => leaders.count() > 1,
            Self::Commit => first.is_some(),
            Self::CommitOfTwoTerms => committed.iter().any(|(entry, _)| Some(entry.term) != first),
            Self::CommitAfterCrash => state.crashes > 0 && first.is_some(),
            Self::Changed => {
                committed.iter().any(|(entry, _)| entry.kind == EntryKind::Configuration)
            }
            Self::ChangeUndone => {
                state.changes > 0
                    && state.crashes == 0
                    && state.nodes.iter().all(|node| node.raft.configuration_index() == Index(0))
            }
            Self::Install => *installs > 0,
            Self::CommitWithoutPaused => state
                .paused
                .is_some_and(|node| state.nodes[node].raft.last_index().0 < committed.len() as u64),
            Self::InstallInsteadOfLog => {
                *installs > 0 && leaders.filter(|node| node.disk.first == 1).count() > 0
            }
            Self::CommitAfterInstall => {
                let last = &state.nodes[NODES - 1];
                let reach = last.disk.snapshot.as_ref().map(|(meta, _)| meta.index);
                *installs > 0 && reach.is_some_and(|reach| last.raft.applied_index() > reach)
            }
            Self::Danger => state.figure_8_entry().is_some(),
            Self::DangerOverwritten => endangered.iter().any(|(index, term)| {
                committed.iter().any(|(entry, _)| entry.index == *index && entry.term != *term)
            }),
            Self::DangerCommitted => endangered.iter().any(|(index, term)| {
                let is_it =
                    |(entry, _): &(Entry, Term)| (entry.index, entry.term) == (*index, *term);
                let is_own =
                    |(entry, by): &(Entry, Term)| entry.index > *index && entry.term == *by;
                committed.iter().any(is_it) && committed.iter().any(is_own)
            }),
            Self::Healed => state.damages > 0 && state.nodes.iter().all(|node| !node.disk.healing),
            Self::HealedLeads => {
                let healed = state.damaged.map(|node| &state.nodes[node]);
                healed.is_some_and(|node| node.raft.role() == Role::Leader)
            }
            Self::ReadAnswered => state.reads > 0 && state.read.is_none() && state.crashes == 0,
        }
    }
}

fn entry(index: u64, term: u64) -> Entry {
    Entry { index: Index(index), term: Term(term), kind: EntryKind::Noop, data: Bytes::new() }
}

/// Builds a disk for the initial state.
fn disk(term: u64, vote: u64, entries: Vec<Entry>) -> Disk {
    let hard = HardState { term: Term(term), vote: Some(NodeId(vote)) };
    Disk { hard, entries, ..Disk::new() }
}

impl Scope {
    pub(crate) fn begin(&self) -> State {
        let empty = || [Disk::new(), Disk::new(), Disk::new()];
        let quiet = Self { syncs_at_once: true, pre_votes: false, ..self.clone() };
        match self.start {
            Start::Empty => State::new(self, empty()),
            Start::Led => {
                let mut state = State::new(&quiet, empty());
                quiet.elect_first(&mut state, &[]);
                self.reset(state)
            }
            Start::Behind => {
                let mut state = State::new(&quiet, empty());
                quiet.elect_first(&mut state, &[2]);
                state.act(&quiet, Action::Propose(0));
                quiet.settle(&mut state, &[2]);
                state.act(&quiet, Action::Compact(0));
                state.act(&quiet, Action::Compact(1));
                self.reset(state)
            }
            Start::Figure8 => {
                let disks = [
                    disk(1, 1, vec![entry(1, 1)]),
                    disk(2, 3, vec![]),
                    disk(2, 3, vec![entry(1, 2)]),
                ];
                let mut state = State::new(self, disks);
                let history = Arc::make_mut(&mut state.history);
                history.leaders.extend([(Term(1), 0), (Term(2), 2)]);
                state.seal();
                state
            }
        }
    }

    fn elect_first(&self, state: &mut State, deaf: &[usize]) {
        state.act(self, Action::Timeout(0));
        self.settle(state, deaf);
        assert!(self.has_reached(state, Situation::Commit), "the first node leads");
    }

    /// Delivers all messages in flight, except to the nodes in `deaf`.
    fn settle(&self, state: &mut State, deaf: &[usize]) {
        while let Some(packet) = state.wire.first() {
            let is_lost = deaf.contains(&packet.to);
            state.act(self, if is_lost { Action::Drop(0) } else { Action::Deliver(0) });
        }
    }

    fn has_reached(&self, state: &State, sight: Situation) -> bool {
        sight.is_in(state)
    }

    fn reset(&self, mut state: State) -> State {
        assert!(state.broken.is_none(), "{:?}", state.broken);
        state.seal();
        state
    }

    /// Lists all possible next actions.
    pub(crate) fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.broken.is_some() {
            return;
        }
        // Delivery is optional, so a message needs to be dropped only when the network is full.
        if state.wire.len() > self.messages {
            actions.extend((0..state.wire.len()).map(Action::Drop));
            return;
        }
        for position in 0..state.wire.len() {
            actions.push(Action::Deliver(position));
            if state.duplicates < self.duplicates {
                actions.push(Action::Duplicate(position));
            }
        }
        for (node, own) in state.nodes.iter().enumerate() {
            let is_leader = own.raft.role() == Role::Leader;
            let is_asking = own.raft.role() == Role::Candidate;
            if !is_leader && own.raft.term().0 < self.terms && (!is_asking || own.is_hard_durable())
            {
                actions.push(Action::Timeout(node));
            }
            if own.outstanding.is_some() {
                actions.push(Action::Synced(node));
            }
            if state.crashes < self.crashes {
                actions.push(Action::Crash(node, false));
                if own.outstanding.is_some() {
                    actions.push(Action::Crash(node, true));
                }
            }
            if state.damages < self.damages && !own.raft.is_healing() {
                actions.push(Action::Damage(node));
            }
            if own.raft.is_healing() {
                actions.push(Action::Ask(node));
            }
            if is_leader && self.heartbeats {
                actions.push(Action::Heartbeat(node));
            }
            if is_leader && self.proposes && own.raft.last_index().0 < self.entries {
                actions.push(Action::Propose(node));
            }
            if state.changes < self.changes && own.raft.may_change_members() {
                // With a learner, the first change is its promotion.
                let first = if self.has_learner && state.changes == 0 { NODES - 1 } else { 0 };
                let is_other = |other: &usize| {
                    *other != node && own.raft.configuration().member(id(*other)).is_some()
                };
                actions.extend(
                    (first..NODES).filter(is_other).map(|other| Action::Change(node, other)),
                );
            }
            let held = own.disk.snapshot.as_ref().map_or(Index(0), |(meta, _)| meta.index);
            if self.compacts && own.raft.applied_index() > held {
                actions.push(Action::Compact(node));
            }
            if is_leader && state.directions < self.directions {
                if own.raft.applied_index() > held {
                    actions.push(Action::WriteSnapshot(node));
                }
                for other in (0..NODES).filter(|other| *other != node) {
                    let directions = [Direction::Pause, Direction::Resume, Direction::Snapshot];
                    actions.extend(directions.map(|it| Action::Direct(node, other, it)));
                }
            }
            if is_leader && state.read.is_none() && state.reads < self.reads {
                actions.push(Action::Read(node));
            }
        }
    }

    /// Whether a state is within the scope.
    pub(crate) fn holds(&self, state: &State) -> bool {
        state.nodes.iter().all(|node| {
            node.raft.term().0 <= self.terms && node.raft.last_index().0 <= self.entries
        })
    }

    /// Returns the next state if it differs and is within the scope. A panic in the core counts as
    /// a violation.
    pub(crate) fn next(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        let step = std::panic::AssertUnwindSafe(|| next.act(self, action));
        if std::panic::catch_unwind(step).is_err() {
            next = state.clone();
            next.record_violation(Check::CoreAsserts);
        }
        if next.broken.is_none() && !self.holds(&next) {
            return None;
        }
        next.seal();
        (next.print != state.print).then_some(next)
    }
}

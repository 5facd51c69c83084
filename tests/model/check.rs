//! The invariants of every state: those of the Raft paper, Figure 3, and raftq's own.

use std::sync::Arc;

use raftq::raft::core::Role;
use raftq::raft::message::{AppendOutcome, HardState, Message};
use raftq::types::{Index, NodeId, Term};

use crate::world::{NODES, State};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Check {
    /// Each term has at most one leader.
    ElectionSafety,
    /// Two logs that share an entry also share all earlier entries.
    LogMatching,
    /// A committed entry is in the log of every leader of a later term.
    LeaderCompleteness,
    /// No two nodes commit (or apply, or restore) different entries at one index.
    StateMachineSafety,
    /// A commit index never decreases while its node is running.
    CommitNeverFalls,
    /// Committed entries are durable on a majority, and applied entries are durable locally.
    DurableOnMajority,
    /// Messages depend only on their sender's durable state.
    SentBeforeDurable,
    /// A read sees every entry that was committed before it started.
    FreshReads,
    /// No assertion in the core or its disk fails.
    CoreAsserts,
}

impl Check {
    pub(crate) const ALL: [Self; 9] = [
        Self::ElectionSafety,
        Self::LogMatching,
        Self::LeaderCompleteness,
        Self::StateMachineSafety,
        Self::CommitNeverFalls,
        Self::DurableOnMajority,
        Self::SentBeforeDurable,
        Self::FreshReads,
        Self::CoreAsserts,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::ElectionSafety => "election-safety",
            Self::LogMatching => "log-matching",
            Self::LeaderCompleteness => "leader-completeness",
            Self::StateMachineSafety => "state-machine-safety",
            Self::CommitNeverFalls => "commit-never-falls",
            Self::DurableOnMajority => "durable-on-majority",
            Self::SentBeforeDurable => "said-before-durable",
            Self::FreshReads => "fresh-reads",
            Self::CoreAsserts => "core-asserts",
        }
    }
}

impl State {
    /// Records a leader and checks that its term had no other.
    pub(crate) fn note_leader(&mut self, node: usize) {
        let raft = &self.nodes[node].raft;
        if raft.role() != Role::Leader {
            return;
        }
        match self.history.leaders.get(&raft.term()) {
            Some(leader) if *leader == node => {}
            Some(_) => self.record_violation(Check::ElectionSafety),
            None => {
                let term = raft.term();
                Arc::make_mut(&mut self.history).leaders.insert(term, node);
            }
        }
    }

    /// Records the entries that a node has committed after `known`, its applied index.
    pub(crate) fn note_commit(&mut self, node: usize, known: Index) {
        let own = Arc::clone(&self.nodes[node]);
        let commit = own.raft.commit_index();
        if commit < known {
            self.record_violation(Check::CommitNeverFalls);
        }
        let machine = own.machine.iter().zip(&self.history.committed);
        if machine.clone().any(|(applied, (committed, _))| applied != committed) {
            self.record_violation(Check::StateMachineSafety);
        }
        for index in known.0 + 1..=commit.0 {
            let entries = own.raft.entries(Index(index), Index(index), usize::MAX);
            // A compacted entry is already in the machine.
            let Some(entry) = entries.and_then(|mut entries| entries.pop()) else { continue };
            let position = usize::try_from(index).unwrap() - 1;
            match self.history.committed.get(position) {
                Some((first, _)) if *first == entry => {}
                Some(_) => self.record_violation(Check::StateMachineSafety),
                None => {
                    let length = self.history.committed.len();
                    assert_eq!(length, position, "commits beyond what anybody committed");
                    let by = own.raft.term();
                    Arc::make_mut(&mut self.history).committed.push((entry, by));
                }
            }
        }
    }

    /// Checks the invariants that depend only on the current state.
    pub(crate) fn check(&mut self) {
        if !self.logs_match() {
            self.record_violation(Check::LogMatching);
        }
        let history = Arc::clone(&self.history);
        for (entry, by) in &history.committed {
            let on_disk = |node: &&Arc<_>| node_has_entry(node, entry.index, entry);
            // An erased disk loses its copies.
            let lost = usize::from(self.damages);
            // Two or three voters need two copies. After a second change, only one voter may
            // remain.
            let needed = if self.changes > 1 { 1 } else { 2 };
            if self.nodes.iter().filter(on_disk).count() + lost < needed {
                self.record_violation(Check::DurableOnMajority);
            }
            let lacks = |node: &&Arc<crate::world::Node>| {
                node.raft.role() == Role::Leader && node.raft.term() > *by && !node.has(entry)
            };
            if self.nodes.iter().any(|node| lacks(&node)) {
                self.record_violation(Check::LeaderCompleteness);
            }
        }
        if let Some(endangered) = self.figure_8_entry()
            && !history.endangered.contains(&endangered)
        {
            Arc::make_mut(&mut self.history).endangered.insert(endangered);
        }
    }

    /// Figure 8 (c): returns an uncommitted entry of an earlier term that is durable on a majority
    /// while its leader leads again.
    pub(crate) fn figure_8_entry(&self) -> Option<(Index, Term)> {
        self.nodes.iter().find_map(|node| {
            let next = node.raft.commit_index().next();
            let old = node.disk.get(next.0).filter(|entry| entry.term < node.raft.term())?;
            let holds = |other: &&Arc<_>| node_has_entry(other, next, old);
            let is_in_danger = node.raft.role() == Role::Leader
                && self.history.committed.len() as u64 == node.raft.commit_index().0
                && self.nodes.iter().filter(holds).count() * 2 > NODES;
            is_in_danger.then_some((next, old.term))
        })
    }

    fn logs_match(&self) -> bool {
        let pairs = [(0, 1), (0, 2), (1, 2)];
        pairs.iter().all(|(one, other)| {
            let (one, other) = (&self.nodes[*one].raft, &self.nodes[*other].raft);
            let last = one.last_index().min(other.last_index());
            let mut agreed = false;
            (1..=last.0).rev().all(|index| {
                let terms = (one.term_at(Index(index)), other.term_at(Index(index)));
                let (Some(one), Some(other)) = terms else { return true };
                agreed |= one == other;
                !agreed || one == other
            })
        })
    }

    /// Whether the sender's disk has everything that a message claims.
    pub(crate) fn may_send(&self, from: usize, to: usize, message: &Message) -> bool {
        let (own, to) = (&self.nodes[from], NodeId(to as u64 + 1));
        let from = NodeId(from as u64 + 1);
        let hard = own.disk.hard;
        match message {
            Message::PreVote { term, .. } => *term <= hard.term.next(),
            Message::PreVoteReply { .. } => true,
            Message::Vote { term, .. } => hard == HardState { term: *term, vote: Some(from) },
            Message::VoteReply { term, granted: true } => {
                hard == HardState { term: *term, vote: Some(to) }
            }
            Message::AppendReply { term, outcome, .. } => {
                let covered = own.disk.snapshot.as_ref().map_or(0, |(meta, _)| meta.index.0);
                let durable = own.disk.last().max(covered);
                *term <= hard.term
                    && match outcome {
                        AppendOutcome::Accepted { match_index } => match_index.0 <= durable,
                        AppendOutcome::Rejected { .. } => true,
                    }
            }
            Message::VoteReply { granted: false, .. }
            | Message::AppendEntries { .. }
            | Message::InstallSnapshot { .. }
            | Message::TimeoutNow { .. }
            | Message::ReadIndex { .. }
            | Message::ReadIndexReply { .. } => message.term() <= hard.term,
        }
    }
}

fn node_has_entry(
    node: &Arc<crate::world::Node>,
    index: Index,
    entry: &raftq::raft::message::Entry,
) -> bool {
    node.disk.holds(index, entry.term)
}

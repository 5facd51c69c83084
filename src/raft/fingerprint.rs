//! A node's fingerprint: exactly the state that determines its behaviour. A model checker treats
//! nodes with equal fingerprints as equal.
//!
//! The fingerprint omits:
//!
//! - Timing: the clock, deadlines and random numbers.
//! - Counters: invalid messages and bytes in flight.
//! - Configurations, because they are derived from the log and the snapshot.
//!
//! [`Names`] renames node ids and replication sessions, so that a checker can merge symmetric
//! states.
//!
//! The code destructures each struct without `..`. A new field therefore causes a compile error
//! until it is explicitly hashed or omitted.

use std::hash::{Hash, Hasher};

use crate::raft::core::{Raft, Role};
use crate::raft::durability::DeferredOutput;
use crate::raft::message::{Entry, HardState, Message, SnapshotMeta};
use crate::raft::peer::Peer;
use crate::types::{NodeId, Term};

/// How a model checker renames identifiers whose actual values do not matter.
pub trait Names {
    /// Returns a unique name below 32 for a node.
    fn node(&self, id: NodeId) -> u8;

    /// Renames a session between the leader of `term` and `follower`. Within a term, the new names
    /// must keep each follower's sessions in order.
    fn session(&self, term: Term, follower: NodeId, session: u64) -> u64;
}

pub fn hash_hard_state<H: Hasher>(hard: HardState, names: &impl Names, into: &mut H) {
    let HardState { term, vote } = hard;
    term.hash(into);
    vote.map(|id| names.node(id)).hash(into);
}

pub fn hash_meta<H: Hasher>(meta: &SnapshotMeta, into: &mut H) {
    // The configuration is determined by the log that the snapshot covers.
    let SnapshotMeta { index, term, configuration: _ } = meta;
    (index, term).hash(into);
}

pub fn hash_message<H: Hasher>(
    from: NodeId,
    to: NodeId,
    message: &Message,
    names: &impl Names,
    into: &mut H,
) {
    names.node(from).hash(into);
    names.node(to).hash(into);
    std::mem::discriminant(message).hash(into);
    match message {
        Message::PreVote { term, last_index, last_term } => {
            (term, last_index, last_term).hash(into);
        }
        Message::PreVoteReply { term, granted } | Message::VoteReply { term, granted } => {
            (term, granted).hash(into);
        }
        Message::Vote { term, last_index, last_term, transfer } => {
            (term, last_index, last_term, transfer).hash(into);
        }
        Message::AppendEntries {
            term,
            prev_index,
            prev_term,
            entries,
            commit_index,
            session,
            round,
        } => {
            (term, prev_index, prev_term, entries, commit_index, round).hash(into);
            names.session(*term, to, *session).hash(into);
        }
        Message::AppendReply { term, outcome, session, round, healing } => {
            (term, outcome, round, healing).hash(into);
            names.session(*term, from, *session).hash(into);
        }
        Message::InstallSnapshot { term, meta } => {
            term.hash(into);
            hash_meta(meta, into);
        }
        Message::TimeoutNow { term } => term.hash(into),
        Message::ReadIndex { term, token, healing } => (term, token, healing).hash(into),
        Message::ReadIndexReply { term, token, index } => (term, token, index).hash(into),
    }
}

/// Returns a message's term, follower and session, if it has a session.
#[must_use]
pub fn session_of(from: NodeId, to: NodeId, message: &Message) -> Option<(Term, NodeId, u64)> {
    match message {
        Message::AppendEntries { term, session, .. } => Some((*term, to, *session)),
        Message::AppendReply { term, session, .. } => Some((*term, from, *session)),
        Message::PreVote { .. }
        | Message::PreVoteReply { .. }
        | Message::Vote { .. }
        | Message::VoteReply { .. }
        | Message::InstallSnapshot { .. }
        | Message::TimeoutNow { .. }
        | Message::ReadIndex { .. }
        | Message::ReadIndexReply { .. } => None,
    }
}

impl Raft {
    pub fn hash_essence<H: Hasher>(&self, names: &impl Names, into: &mut H) {
        let Self {
            config: _,
            is_voter: _,
            rng: _,
            now,
            role,
            hard,
            leader,
            leader_seen_at: _,
            election_deadline: _,
            resigned_until: _,
            pre_votes,
            has_yielded,
            votes,
            votes_due,
            log,
            configurations: _,
            commit_index,
            applied_index,
            snapshot_index,
            disk,
            held,
            follower_state,
            peers,
            leader_state,
            caller_chooses_snapshots: _,
            flow: _,
            reads,
            apply_state,
            healing,
            // This field matters only before bootstrap. In a model check, every node already has a
            // cluster.
            bootstrap_peers: _,
            last_number: _,
            rejected_messages: _,
            contradicted_index: _,
            out: _,
        } = self;
        role.hash(into);
        hash_hard_state(*hard, names, into);
        leader.map(|id| names.node(id)).hash(into);
        let mark = |sum: u64, (id, granted): (&NodeId, &bool)| {
            sum | (1 + u64::from(*granted)) << (2 * names.node(*id))
        };
        (pre_votes.iter().fold(0, mark), votes.iter().fold(0, mark), now < votes_due).hash(into);
        (has_yielded, commit_index, applied_index, snapshot_index).hash(into);
        log.hash_state(into);
        disk.hash_state(names, into);
        // Held messages are released together, and the order of a broadcast depends on the original
        // ids. So group the messages by renamed recipient.
        let mut waiting: Vec<&DeferredOutput> = held.iter().collect();
        waiting.sort_by_key(|held| match held {
            DeferredOutput::Message(to, _) | DeferredOutput::Offer(to, _, _) => names.node(*to),
        });
        waiting.len().hash(into);
        for held in waiting {
            match held {
                DeferredOutput::Message(to, message) => {
                    hash_message(self.config.id, *to, message, names, into);
                }
                DeferredOutput::Offer(to, index, offer) => {
                    (names.node(*to), index, offer).hash(into)
                }
            }
        }
        let session = |number| names.session(hard.term, self.config.id, number);
        follower_state.hash_state(*now, session, into);
        reads.hash_state(names, into);
        apply_state.hash_state(into);
        healing.is_some().hash(into);
        if let Some(healing) = healing {
            healing.hash_state(into);
        }
        if *role == Role::Leader {
            // Only a leader uses the peer state, and a new term resets it.
            leader_state.hash_state(names, into);
            let mut peers: Vec<&Peer> = peers.iter().collect();
            peers.sort_by_key(|peer| names.node(peer.id));
            for peer in peers {
                let session = names.session(hard.term, peer.id, peer.session);
                peer.hash_state(session, into);
            }
        }
    }

    /// Calls `tell` for each session in this node's fingerprint. The arguments match the result of
    /// [`session_of`].
    pub fn each_session(&self, mut tell: impl FnMut(Term, NodeId, u64)) {
        let (term, own) = (self.hard.term, self.config.id);
        tell(term, own, self.follower_state.session());
        if self.role == Role::Leader {
            self.peers.iter().for_each(|peer| tell(term, peer.id, peer.session));
        }
        for held in &self.held {
            if let DeferredOutput::Message(to, message) = held
                && let Some((term, follower, session)) = session_of(own, *to, message)
            {
                tell(term, follower, session);
            }
        }
    }
}

pub(super) fn hash_entries<'a, H: Hasher>(
    entries: impl ExactSizeIterator<Item = &'a Entry>,
    into: &mut H,
) {
    entries.len().hash(into);
    entries.for_each(|entry| entry.hash(into));
}

//! The follower: it accepts a leader's entries and snapshots, and reports how far its log matches.

use std::hash::{Hash, Hasher};

use crate::raft::config::PEER_NUMBER_MAX;
use crate::raft::configuration;
use crate::raft::core::{Raft, Role};
use crate::raft::effects::Offer;
use crate::raft::message::{AppendOutcome, Entry, Message, SnapshotMeta};
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Index, NodeId, TICK_MS, Term, Ticks};

/// An incomplete message replaces heartbeats for at most this long. Its bytes may come from buffers
/// that outlive the leader.
const ARRIVAL_TICKS_MAX: u64 = 1_000 / TICK_MS;

/// The fields of [`Message::AppendEntries`].
#[derive(Debug)]
pub(super) struct Append {
    pub(super) term: Term,
    pub(super) prev_index: Index,
    pub(super) prev_term: Term,
    pub(super) entries: Vec<Entry>,
    pub(super) commit_index: Index,
    pub(super) session: u64,
    pub(super) round: u64,
}

impl Append {
    /// Returns whether this message is well-formed. The entries must be consecutive, and their
    /// indexes must be in range. Their terms must not decrease and must not exceed the message's
    /// term.
    fn is_well_formed(&self) -> bool {
        let (mut index, mut term) = (self.prev_index, self.prev_term);
        let follow = self.entries.iter().all(|entry| {
            let follows = entry.index == index.next() && entry.term >= term;
            (index, term) = (entry.index, entry.term);
            follows
        });
        follow && term <= self.term && self.prev_index.0.max(self.commit_index.0) <= PEER_NUMBER_MAX
    }

    fn last_index(&self) -> Index {
        self.entries.last().map_or(self.prev_index, |entry| entry.index)
    }
}

/// How far a follower's log is known to match the current leader's.
#[derive(Clone, Debug, Default)]
pub(super) struct FollowerState {
    /// The log matches the leader's log up to this index. These entries may not be durable yet. The
    /// index never decreases within a term, because a leader only appends.
    verified_index: Index,
    /// The newest session that this follower has seen, and the newest round of that session.
    session: u64,
    round: u64,
    /// The contents of the last acknowledgement in this session.
    sent_match: Index,
    sent_round: u64,
    /// When that acknowledgement was sent.
    sent_at: Option<u64>,
    /// An acknowledgement must be sent even if nothing new is durable.
    must_ack: bool,
    /// When a part of the leader's next message last arrived.
    arrived_at: u64,
}

impl FollowerState {
    /// Returns the newest session seen, or 0.
    pub(super) fn session(&self) -> u64 {
        self.session
    }

    pub(super) fn hash_state<H: Hasher>(
        &self,
        now: u64,
        rename: impl Fn(u64) -> u64,
        into: &mut H,
    ) {
        let Self {
            verified_index,
            session,
            round,
            sent_match,
            sent_round,
            sent_at,
            must_ack,
            arrived_at: _,
        } = self;
        (verified_index, round, sent_match, sent_round, must_ack).hash(into);
        (sent_at.map(|at| at == now), rename(*session)).hash(into);
    }

    /// Schedules an acknowledgement, even if nothing new is durable.
    pub(super) fn schedule_ack(&mut self) {
        self.must_ack = true;
    }
}

impl Raft {
    /// Handles `AppendEntries` (Raft paper, Figure 2).
    pub(super) fn on_append(&mut self, from: NodeId, append: Append) {
        if !append.is_well_formed() {
            self.count_invalid_message();
            return;
        }
        if append.term < self.hard.term {
            // The term in the rejection makes the old leader step down. Do not echo the session and
            // round. The sender may have restarted and won the current term, and would then reuse
            // those numbers.
            let append = Append { session: 0, round: 0, ..append };
            self.reject_append(from, &append, Index(0), Term(0));
            return;
        }
        if !self.try_accept_leader(from, append.term) {
            return;
        }
        let entries = append.entries.iter().map(|entry| (entry.index, entry.term));
        if self.record_contradiction(entries.chain([(append.prev_index, append.prev_term)])) {
            return;
        }
        // Up to the commit index, this log matches the log of every leader (Leader Completeness). A
        // compacted entry therefore still matches. The term of such an entry is unknown, not 0.
        let is_committed = append.prev_index <= self.commit_index;
        if is_committed || self.log.term_at(append.prev_index) == Some(append.prev_term) {
            self.accept_append(append);
        } else {
            let (hint_index, hint_term) = self.conflict_hint(append.prev_index, append.prev_term);
            self.reject_append(from, &append, hint_index, hint_term);
        }
    }

    /// Returns the index of a committed entry that a leader's log has contradicted.
    ///
    /// Raft rules that out, unless a majority has lost acknowledged entries, as on old copies of
    /// their directories. This log may then be the last that has them, so the caller must stop the
    /// node before a snapshot replaces it.
    #[must_use]
    pub fn contradicted_index(&self) -> Option<Index> {
        self.contradicted_index
    }

    /// Compares positions of the leader's log with the committed entries. Returns whether one of
    /// them differs, in which case the message must be dropped.
    fn record_contradiction(&mut self, positions: impl IntoIterator<Item = (Index, Term)>) -> bool {
        let mut committed = positions.into_iter().filter(|(index, _)| *index <= self.commit_index);
        let found = committed.find(|(index, term)| match self.log.term_at(*index) {
            Some(here) => here != *term,
            // The entry is compacted, but terms never decrease along a log.
            None => self.log.term_at(self.commit_index).is_some_and(|last| *term > last),
        });
        if let Some((index, _)) = found {
            self.contradicted_index.get_or_insert(index);
            self.count_invalid_message();
        }
        found.is_some()
    }

    /// Counts a part of the leader's next message as a heartbeat, because a full link can delay or
    /// drop the heartbeats themselves. `at` and `now` are on the caller's clock, and `now` is the
    /// time of the last tick.
    #[cfg_attr(not(feature = "server"), expect(dead_code, reason = "only a node has links"))]
    pub(crate) fn count_partial_message_as_contact(&mut self, from: NodeId, at: Ticks, now: Ticks) {
        let at =
            (self.now + at.0).saturating_sub(now.0).min(self.leader_seen_at + ARRIVAL_TICKS_MAX);
        if self.role == Role::Follower
            && self.leader == Some(from)
            && at > self.last_leader_contact()
        {
            self.election_deadline += at - self.last_leader_contact();
            self.follower_state.arrived_at = at;
        }
    }

    /// Returns when anything last arrived from the leader. That can be after the last tick.
    pub(super) fn last_leader_contact(&self) -> u64 {
        self.leader_seen_at.max(self.follower_state.arrived_at)
    }

    /// Accepts `from` as the leader of the current or a later term. Returns false if that term
    /// already has another leader.
    fn try_accept_leader(&mut self, from: NodeId, term: Term) -> bool {
        let another = self.leader.is_some_and(|leader| leader != from);
        if term == self.hard.term && another {
            self.count_invalid_message();
            return false;
        }
        self.become_follower(term, Some(from));
        self.vote_for_leader_if_healing(from);
        (self.leader_seen_at, self.follower_state.arrived_at) = (self.now, 0);
        self.reset_election_timer();
        let now = self.now;
        if let Some(peer) = self.peer_mut(from) {
            peer.last_contact = Some(now);
        }
        true
    }

    /// Accepts a message whose `prev_index` and `prev_term` match this log.
    fn accept_append(&mut self, append: Append) {
        let (is_heartbeat, last_index) = (append.entries.is_empty(), append.last_index());
        self.merge_entries(append.entries);
        // Commit only the entries that this message showed to match. The rest of the log may be
        // left over from another leader (Raft paper, Figure 2, rule 5 of AppendEntries).
        let last_index = last_index.max(self.commit_index);
        let verified = match is_planted(Bug::CommitUnverified) {
            true => self.log.last_index(),
            false => last_index,
        };
        let commit_index = append.commit_index.min(verified);
        let commit_moved = commit_index > self.commit_index;
        self.commit_to(commit_index);
        let following = &mut self.follower_state;
        following.verified_index = following.verified_index.max(last_index);
        if append.session < following.session {
            return;
        }
        if append.session > following.session {
            *following = FollowerState {
                verified_index: following.verified_index,
                session: append.session,
                ..FollowerState::default()
            };
        }
        following.round = following.round.max(append.round);
        let is_durable = last_index <= self.disk.durable_index();
        // Commit index updates look like heartbeats, and several can arrive in one tick. One
        // response per tick is enough.
        let is_news = commit_moved && following.sent_at.is_some_and(|at| at == self.now);
        following.must_ack |= (is_heartbeat && !is_news)
            || (!is_heartbeat && is_durable)
            || append.round > following.sent_round;
    }

    /// Drops conflicting entries from the log, and appends the missing entries. The log is
    /// truncated only at a conflict, so that a stale message cannot remove what a newer message
    /// added.
    fn merge_entries(&mut self, mut entries: Vec<Entry>) {
        if is_planted(Bug::TruncateWithoutConflict)
            && let Some(first) = entries.first().map(|entry| entry.index)
            && (self.commit_index.next()..=self.log.last_index()).contains(&first)
        {
            self.truncate_from(first);
        }
        let last_index = self.log.last_index();
        let known = entries.iter().take_while(|entry| {
            let term = self.log.term_at(entry.index);
            entry.index <= last_index && term.is_none_or(|term| term == entry.term)
        });
        let known = known.count();
        entries.drain(..known);
        if let Some(first) = entries.first().map(|entry| entry.index)
            && first <= last_index
        {
            self.truncate_from(first);
        }
        self.append_entries(entries);
    }

    /// Drops the entry at `from` and all later entries.
    ///
    /// # Panics
    /// Panics if a dropped entry is committed. In that case, this node or its leader has violated
    /// Raft's safety.
    fn truncate_from(&mut self, from: Index) {
        let commit_index = self.commit_index;
        assert!(from > commit_index, "cannot truncate at {from}: {commit_index} is committed");
        self.log.truncate_from(from);
        self.disk.truncate_from(from);
        self.configurations.truncate_from(from);
        self.update_peers_from_config();
    }

    /// Returns the highest index at which this log could match the leader's log. The leader has
    /// `prev_term` at `prev_index`, so a matching entry cannot have a higher index or term.
    fn conflict_hint(&self, prev_index: Index, prev_term: Term) -> (Index, Term) {
        // Committed entries always match.
        let committed = || Some((self.commit_index, self.log.term_at(self.commit_index)?));
        let found = self.log.last_with_term_at_most(prev_index, prev_term);
        let found = found.filter(|(index, _)| *index >= self.commit_index);
        found.or_else(committed).expect("the term of the committed entry is known")
    }

    fn reject_append(&mut self, to: NodeId, append: &Append, hint_index: Index, hint_term: Term) {
        let prev_index = append.prev_index;
        let outcome = AppendOutcome::Rejected { prev_index, hint_index, hint_term };
        let (session, round) = (append.session, append.round);
        let (term, healing) = (self.hard.term, self.healing_token());
        self.send_when_durable(to, Message::AppendReply { term, outcome, session, round, healing });
    }

    /// Acknowledges all new messages with a single response, if one is needed. The response covers
    /// only durable entries. The follower responds again when more entries become durable. It also
    /// acknowledges heartbeats in the meantime, so that a slow disk does not look like a dead node.
    pub(super) fn send_ack_if_needed(&mut self) {
        let Some(leader) = self.leader.filter(|_| self.role == Role::Follower) else { return };
        let match_index = self.follower_state.verified_index.min(self.disk.durable_index());
        let is_due = self.follower_state.must_ack || match_index > self.follower_state.sent_match;
        if !is_due || self.follower_state.session == 0 || !self.is_hard_state_durable() {
            return;
        }
        let healing = self.healing_token();
        let following = &mut self.follower_state;
        following.must_ack = false;
        following.sent_match = following.sent_match.max(match_index);
        following.sent_round = following.round;
        following.sent_at = Some(self.now);
        let reply = Message::AppendReply {
            term: self.hard.term,
            outcome: AppendOutcome::Accepted { match_index },
            session: following.session,
            round: following.round,
            healing,
        };
        self.out.send.push((leader, reply));
    }

    /// Handles a snapshot offer, even as a candidate (Raft paper §7).
    pub(super) fn on_snapshot_offer(&mut self, from: NodeId, term: Term, meta: &SnapshotMeta) {
        if !self.is_plausible_snapshot(meta) || meta.term > term {
            self.count_invalid_message();
            return;
        }
        if term < self.hard.term {
            self.respond_to_snapshot_offer(from, meta.index, Offer::Stale(self.hard.term));
            return;
        }
        if !self.try_accept_leader(from, term)
            || self.record_contradiction([(meta.index, meta.term)])
        {
            return;
        }
        let is_held = meta.index <= self.commit_index || self.has_snapshot_last_entry(meta);
        if is_held {
            self.on_redundant_snapshot(meta);
        }
        let offer = if is_held { Offer::Held } else { Offer::Wanted };
        self.respond_to_snapshot_offer(from, meta.index, offer);
    }

    /// Handles a received snapshot whose file is durable and verified. A snapshot beyond the commit
    /// index normally replaces the log. The log is kept if it contains the snapshot's last entry
    /// (Raft paper, Figure 13, rules 6 and 7). The follower acknowledges a replacement once it is
    /// durable.
    pub fn snapshot_received(&mut self, from: NodeId, meta: &SnapshotMeta) {
        let is_known = from != self.config.id && self.is_plausible_snapshot(meta);
        let is_of_future = meta.term > self.hard.term;
        let conflicts = meta.index <= self.commit_index
            && self.log.term_at(meta.index).is_some_and(|term| term != meta.term);
        if !is_known || is_of_future || conflicts {
            self.count_invalid_message();
            return;
        }
        if self.role == Role::Leader {
            // This node was elected during the transfer. A leader's log has all committed entries.
            return;
        }
        if meta.index <= self.commit_index || self.has_snapshot_last_entry(meta) {
            self.on_redundant_snapshot(meta);
            return;
        }
        self.become_follower(self.hard.term, self.leader);
        self.reset_to_snapshot(meta);
        self.follower_state.verified_index = meta.index;
        self.out.install = Some(meta.clone());
    }

    /// Returns whether a snapshot could belong to this cluster. Members are not compared, because
    /// this node may know none of them.
    fn is_plausible_snapshot(&self, meta: &SnapshotMeta) -> bool {
        let (own, other) = (self.committed_configuration().cluster, meta.configuration.cluster);
        (1..=PEER_NUMBER_MAX).contains(&meta.index.0)
            && configuration::check(&meta.configuration).is_ok()
            && (own == other || own.is_unknown() || other.is_unknown())
    }

    fn has_snapshot_last_entry(&self, meta: &SnapshotMeta) -> bool {
        self.log.term_at(meta.index) == Some(meta.term)
    }

    /// Handles a snapshot that this node does not need. The snapshot still proves that the entries
    /// in it are committed.
    fn on_redundant_snapshot(&mut self, meta: &SnapshotMeta) {
        self.commit_to(meta.index.max(self.commit_index));
        let verified = self.follower_state.verified_index.max(meta.index);
        self.follower_state.verified_index = verified.max(self.commit_index);
        self.follower_state.must_ack = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::config::{Boot, Config, ELECTION_TICKS_MAX};
    use crate::raft::message::{Configuration, Voter};
    use crate::types::ClusterId;

    /// Returns node 2, just after a heartbeat from node 1.
    fn follower() -> Raft {
        let voter = |id| Voter { id: NodeId(id), addr: format!("node-{id}:7101"), dir: None };
        let voters = (1..=3).map(voter).collect();
        let cluster = ClusterId([1; 16]);
        let boot = Boot::empty(Configuration { cluster, voters, ..Configuration::default() });
        let mut raft = Raft::new(Config::new(NodeId(2)), boot, 1);
        assert!(raft.try_accept_leader(NodeId(1), Term(1)));
        raft
    }

    /// Returns for how many ticks the leader is kept, if bytes arrive from `from` until `until`.
    fn ticks_until_leader_lost(from: NodeId, until: u64) -> u64 {
        let mut raft = follower();
        while raft.leader().is_some() {
            raft.count_partial_message_as_contact(
                from,
                Ticks(until.min(raft.now + 1)),
                Ticks(raft.now),
            );
            raft.tick(Ticks(1));
        }
        raft.now
    }

    #[test]
    fn election_timeout_starts_at_the_last_byte_from_the_leader() {
        let timeout = ticks_until_leader_lost(NodeId(1), 0);
        assert!(timeout <= ELECTION_TICKS_MAX);
        assert_eq!(ticks_until_leader_lost(NodeId(1), 40), 40 + timeout);
        assert_eq!(ticks_until_leader_lost(NodeId(1), u64::MAX), ARRIVAL_TICKS_MAX + timeout);
        assert_eq!(ticks_until_leader_lost(NodeId(3), u64::MAX), timeout);
    }
}

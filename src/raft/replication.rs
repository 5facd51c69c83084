//! The leader: it replicates entries, tracks its followers' progress, and commits.

use std::hash::{Hash, Hasher};
use std::mem;

use bytes::Bytes;

use crate::raft::config::{SNAPSHOT_INSTALL_TICKS, SNAPSHOT_RETRY_TICKS};
use crate::raft::core::{LogGone, ProposeError, Raft, Role, SendError};
use crate::raft::effects::{ReadLog, SendSnapshot};
use crate::raft::fingerprint::Names;
use crate::raft::healing::{HealingRequest, hash_healing_requests};
use crate::raft::message::{
    AppendOutcome, ENTRY_OVERHEAD_BYTES, Entry, EntryKind, Message, SnapshotMeta,
};
use crate::raft::peer::{DiskRead, Peer, ReplicationMode, Transfer};
use crate::raft::transfer::LeadershipTransfer;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Index, NodeId, Term};

/// The pause after a failed snapshot transfer doubles this many times.
const RETRY_DOUBLINGS_MAX: u32 = 4;

/// The leader's state for its current term.
#[derive(Clone, Debug, Default)]
pub(super) struct LeaderState {
    /// The no-op entry at the start of the term.
    pub(super) first_index: Index,
    /// The newest confirmation round. Every message carries it.
    pub(super) round: u64,
    heartbeat_due: u64,
    /// Commits up to this index are announced immediately. Later commits are announced with the
    /// next entries or at the next tick.
    announce_up_to: Index,
    /// The size of this term's uncommitted proposals.
    pub(super) uncommitted_bytes: usize,
    pub(super) transfer: Option<LeadershipTransfer>,
    /// Pending healing requests, at most one per peer.
    pub(super) healing_requests: Vec<HealingRequest>,
}

/// The fields of [`Message::AppendReply`].
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) term: Term,
    pub(super) outcome: AppendOutcome,
    pub(super) session: u64,
    pub(super) round: u64,
    pub(super) healing: Option<u64>,
}

impl LeaderState {
    pub(super) fn hash_state<H: Hasher>(&self, names: &impl Names, into: &mut H) {
        // The size of the proposals is determined by the log.
        let Self {
            first_index,
            round,
            heartbeat_due: _,
            announce_up_to,
            uncommitted_bytes: _,
            transfer,
            healing_requests,
        } = self;
        (first_index, round, announce_up_to).hash(into);
        let hash_transfer =
            |LeadershipTransfer { to, deadline: _, sent_at }: &LeadershipTransfer| {
                (names.node(*to), sent_at.is_some())
            };
        transfer.as_ref().map(hash_transfer).hash(into);
        hash_healing_requests(healing_requests, names, into);
    }
}

impl Raft {
    /// Starts a term as leader: probes every follower and appends a no-op. Without an entry of this
    /// term, entries of earlier terms could not be committed (Raft paper §5.4.2, §8).
    pub(super) fn start_leading(&mut self) {
        let next_index = self.log.last_index().next();
        self.leader_state = LeaderState {
            first_index: next_index,
            heartbeat_due: self.now + self.config.heartbeat_ticks,
            ..LeaderState::default()
        };
        let session = self.next_unique_number();
        for peer in &mut self.peers {
            peer.reset_for_new_term(self.now, next_index, session);
        }
        let term = self.hard.term;
        self.append_entry(Entry {
            index: next_index,
            term,
            kind: EntryKind::Noop,
            data: Bytes::new(),
        });
    }

    /// Clears the leader's state. Entries stay in the log, because the next leader may commit them.
    pub(super) fn stop_leading(&mut self) {
        for peer in &mut self.peers {
            if matches!(peer.mode, ReplicationMode::Snapshot(Transfer::Running)) {
                self.out.abort_snapshots.push(peer.id);
            }
            peer.clear_leader_state();
        }
        self.leader_state = LeaderState::default();
    }

    pub(super) fn tick_leader(&mut self) {
        if self.is_disk_hung() || !self.has_quorum_contact() {
            self.become_follower(self.hard.term, None);
            return;
        }
        self.abort_transfer_if_timed_out();
        self.announce_commit();
        for peer in &mut self.peers {
            peer.lag.update_lag_ticks(peer.match_index, self.log.last_index(), self.now);
            let responds = self.now - peer.responded_at <= self.config.check_quorum_ticks;
            peer.progress.update_stall_timer(
                responds && peer.is_being_sent_missing_data(self.log.last_index()),
                self.now,
            );
            let is_due = match peer.mode {
                // A follower that is down gets no further offers.
                ReplicationMode::Snapshot(Transfer::Paused { until }) => {
                    self.now >= until && self.now - peer.responded_at <= self.config.liveness_ticks
                }
                ReplicationMode::Snapshot(Transfer::Sent { since, .. }) => {
                    self.now >= since + SNAPSHOT_INSTALL_TICKS
                }
                ReplicationMode::Snapshot(Transfer::Due | Transfer::Chosen | Transfer::Running)
                | ReplicationMode::Probe { .. }
                | ReplicationMode::Replicate => false,
            };
            if is_due {
                peer.mode = ReplicationMode::Snapshot(Transfer::Due);
            }
        }
        if self.now >= self.leader_state.heartbeat_due {
            self.leader_state.heartbeat_due = self.now + self.config.heartbeat_ticks;
            self.peers.iter_mut().for_each(|peer| peer.heartbeat = true);
        }
    }

    /// Returns the time of the next heartbeat, or `None` if the leader needs every tick.
    #[cfg(feature = "server")]
    pub(super) fn next_heartbeat_if_idle(&self) -> Option<u64> {
        let is_announced = self.leader_state.announce_up_to >= self.log.last_index();
        (is_announced && self.leader_state.transfer.is_none())
            .then_some(self.leader_state.heartbeat_due)
    }

    /// Sends the commit index to followers immediately, because a client of a follower may be
    /// waiting. Otherwise followers learn it with the next entries, or within a tick.
    pub fn announce_commit(&mut self) {
        self.leader_state.announce_up_to = self.commit_index;
    }

    /// Returns whether this leader has entries of earlier terms to apply.
    #[cfg(feature = "server")]
    pub(crate) fn has_unapplied_earlier_terms(&self) -> bool {
        self.applied_index.next() < self.leader_state.first_index
    }

    /// On a new leader, returns the term of its predecessor. No leader of a term between the two
    /// has committed an entry, because this log would have it.
    #[cfg(feature = "server")]
    pub(crate) fn previous_leader_term(&self) -> Option<Term> {
        self.log.term_at(self.leader_state.first_index.prev())
    }

    /// Returns whether a majority has responded recently. Without a majority, this leader cannot
    /// commit and may already have a successor.
    fn has_quorum_contact(&self) -> bool {
        let since = self.value_reached_by_quorum(self.now, |peer| peer.responded_at);
        self.now - since <= self.config.check_quorum_ticks
    }

    /// Returns whether a follower responds often enough to keep this leader in office.
    pub(super) fn has_recent_response(&self, peer: &Peer) -> bool {
        self.now - peer.responded_at <= self.config.check_quorum_ticks
    }

    /// Checks whether a proposal can be accepted.
    pub(super) fn check_proposal_allowed(&self, data: &[Bytes]) -> Result<(), ProposeError> {
        if self.role != Role::Leader {
            return Err(ProposeError::NotLeader);
        }
        if self.leader_state.transfer.is_some() {
            return Err(ProposeError::Transferring);
        }
        let more: usize = data.iter().map(|data| data.len() + ENTRY_OVERHEAD_BYTES).sum();
        let bytes = self.leader_state.uncommitted_bytes + more;
        let entries = self.uncommitted_entry_count() + data.len();
        let is_over = entries > self.config.uncommitted_entries_max
            || bytes > self.config.uncommitted_bytes_max;
        // An oversized proposal is accepted when nothing else is uncommitted. Otherwise it would be
        // rejected forever.
        if is_over && self.uncommitted_entry_count() > 0 {
            return Err(ProposeError::Overfull);
        }
        Ok(())
    }

    /// Appends an entry of this leader's term.
    pub(super) fn append_as_leader(&mut self, kind: EntryKind, data: Bytes) {
        let index = self.log.last_index().next();
        let entry = Entry { index, term: self.hard.term, kind, data };
        self.leader_state.uncommitted_bytes += entry.weight();
        self.append_entry(entry);
    }

    /// Returns how many proposals of this term are not committed.
    pub(super) fn uncommitted_entry_count(&self) -> usize {
        if self.role != Role::Leader {
            return 0;
        }
        let counted = self.commit_index.max(self.leader_state.first_index);
        let count = self.log.last_index().0.saturating_sub(counted.0);
        usize::try_from(count).unwrap_or(usize::MAX)
    }

    /// Accounts for entries that become committed, before the commit index moves.
    pub(super) fn update_flow_control_on_commit(&mut self, index: Index) {
        if self.role != Role::Leader {
            return;
        }
        let next = self.commit_index.max(self.leader_state.first_index).next();
        if next <= index {
            assert!(
                next >= self.log.first_in_memory_index(),
                "uncommitted entries must be in memory"
            );
            let bytes = self.log.in_memory_bytes_between(next, index);
            self.leader_state.uncommitted_bytes -= bytes;
            self.flow.record_commit(bytes, self.now);
        }
    }

    /// Commits the entries that are durable on a majority. The leader counts itself only after its
    /// own disk has synced the entry. The leader never commits entries of earlier terms by counting
    /// replicas. Those entries commit together with an entry of this term (Raft paper §5.4.2,
    /// Figure 8).
    pub(super) fn advance_commit(&mut self) {
        let reached = Index(
            self.value_reached_by_quorum(self.disk.durable_index().0, |peer| peer.match_index.0),
        );
        let is_own = self.log.term_at(reached) == Some(self.hard.term);
        if reached > self.commit_index && (is_own || is_planted(Bug::OldTermCommit)) {
            self.commit_to(reached);
        }
    }

    /// Sends each follower its pending messages. Each follower gets at most one empty message.
    pub(super) fn replicate(&mut self) {
        let mut peers = mem::take(&mut self.peers);
        for peer in &mut peers {
            self.replicate_to(peer);
        }
        self.peers = peers;
        self.send_timeout_now_if_ready();
    }

    fn replicate_to(&mut self, peer: &mut Peer) {
        let is_fed_by_log = !matches!(peer.mode, ReplicationMode::Snapshot(_));
        if is_fed_by_log && self.log.term_at(peer.next_index.prev()).is_none() {
            // The previous entry was compacted, so the follower could not check any append.
            let session = self.next_unique_number();
            peer.enter_snapshot_mode(session);
        }
        // This copy overtakes the entries in flight, so it refers to index 0, where all logs match.
        // The ordinary heartbeat still follows them, and detects their loss.
        if peer.heartbeat && self.flow.is_link_congested(peer) {
            self.out.send.push((peer.id, self.build_append_message(peer, Index(0), Vec::new())));
        }
        let is_asking = match peer.mode {
            ReplicationMode::Probe { is_sent } => !is_sent,
            ReplicationMode::Replicate => {
                self.stream_entries(peer);
                // The follower has all entries, but does not know yet that they are committed.
                peer.next_index > self.log.last_index()
                    && peer.sent_commit < self.leader_state.announce_up_to
            }
            ReplicationMode::Snapshot(Transfer::Due) if self.caller_chooses_snapshots => false,
            ReplicationMode::Snapshot(Transfer::Due | Transfer::Chosen)
                if self.snapshot_index >= peer.snapshot_min =>
            {
                let index_min = self.log.first_index().prev().max(peer.snapshot_min);
                let (to, term) = (peer.id, self.hard.term);
                self.out.send_snapshot.push(SendSnapshot { to, term, index_min });
                peer.mode = ReplicationMode::Snapshot(Transfer::Running);
                peer.offered_index = self.snapshot_index;
                false
            }
            ReplicationMode::Snapshot(_) => false,
        };
        if is_asking || peer.heartbeat || peer.sent_round < self.leader_state.round {
            self.send_append(peer, Vec::new());
        }
    }

    /// Sends as many entries as the in-flight limits allow. Entries not in memory are read from
    /// disk.
    fn stream_entries(&mut self, peer: &mut Peer) {
        let (entries_max, bytes_max) =
            (self.config.inflight_entries_max, self.config.inflight_bytes_max);
        let last_index = self.log.last_index().min(peer.send_limit);
        let append_bytes_max = self.config.append_bytes_max;
        while peer.next_index <= last_index
            && peer.read.is_none()
            && !peer.is_inflight_full(entries_max, bytes_max)
        {
            match self.log.copy_in_memory_entries(peer.next_index, last_index, append_bytes_max) {
                Some(entries) => self.send_append(peer, entries),
                None => self.request_log_read_for(peer),
            }
        }
    }

    fn request_log_read_for(&mut self, peer: &mut Peer) {
        let (token, from) = (self.next_unique_number(), peer.next_index);
        let to = self.log.first_in_memory_index().prev().min(peer.send_limit);
        peer.read = Some(DiskRead { token, from });
        let bytes_max = self.config.append_bytes_max;
        self.out.read_log.push(ReadLog { token, from, to, bytes_max });
    }

    /// Sends the entries after `next_index - 1`. Without entries, this is a heartbeat, a probe or a
    /// commit index update. A follower that is waiting for a snapshot gets heartbeats at index 0,
    /// where all logs match. It responds with its commit index.
    fn send_append(&mut self, peer: &mut Peer, entries: Vec<Entry>) {
        let prev_index = match peer.mode {
            ReplicationMode::Probe { .. } => {
                peer.mode = ReplicationMode::Probe { is_sent: true };
                peer.next_index.prev()
            }
            ReplicationMode::Replicate => peer.next_index.prev(),
            ReplicationMode::Snapshot(_) => Index(0),
        };
        if let Some(last) = entries.last() {
            peer.record_sent(last.index, entries.iter().map(Entry::weight).sum());
        }
        peer.heartbeat = false;
        peer.sent_commit = self.commit_index;
        peer.sent_round = self.leader_state.round;
        self.out.send.push((peer.id, self.build_append_message(peer, prev_index, entries)));
    }

    fn build_append_message(&self, peer: &Peer, prev_index: Index, entries: Vec<Entry>) -> Message {
        let prev_term = if prev_index == Index(0) {
            Term(0)
        } else {
            self.log.term_at(prev_index).expect("the previous entry's term is known")
        };
        Message::AppendEntries {
            term: self.hard.term,
            prev_index,
            prev_term,
            entries,
            commit_index: self.commit_index,
            session: peer.session,
            round: self.leader_state.round,
        }
    }

    pub(super) fn on_append_reply(&mut self, from: NodeId, reply: Reply) {
        let Reply { term, outcome, session, round, healing } = reply;
        if term > self.hard.term {
            self.become_follower(term, None);
            return;
        }
        if term < self.hard.term || self.role != Role::Leader {
            return;
        }
        let (now, newest_round) = (self.now, self.leader_state.round);
        let liveness_ticks = self.config.liveness_ticks;
        let Some(peer) = self.peer_mut(from) else { return };
        peer.is_returning |= now - peer.responded_at > liveness_ticks;
        peer.last_contact = Some(now);
        peer.responded_at = now;
        if session != peer.session {
            // The response is from an earlier session, so it may be long out of date.
            return;
        }
        if healing.is_some() && healing != peer.healing {
            self.on_follower_data_loss(from, healing);
            return;
        }
        peer.healing = healing;
        if round > newest_round {
            self.count_invalid_message();
            return;
        }
        if healing.is_none() {
            peer.acked_round = peer.acked_round.max(round);
        }
        match outcome {
            AppendOutcome::Accepted { match_index } => self.on_append_accepted(from, match_index),
            AppendOutcome::Rejected { prev_index, hint_index, hint_term } => {
                self.on_append_rejected(from, prev_index, hint_index, hint_term);
            }
        }
        self.complete_confirmed_reads();
    }

    /// Handles a follower that has lost acknowledged data. A new session invalidates its earlier
    /// responses and the messages in flight, and probing starts again.
    fn on_follower_data_loss(&mut self, from: NodeId, healing: Option<u64>) {
        let (session, next_index) = (self.next_unique_number(), self.log.last_index().next());
        let Some(peer) = self.peer_mut(from) else { return };
        let was_sending = peer.mode == ReplicationMode::Snapshot(Transfer::Running);
        peer.reset_after_data_loss(healing, next_index, session);
        if was_sending {
            self.out.abort_snapshots.push(from);
        }
    }

    fn on_append_accepted(&mut self, from: NodeId, match_index: Index) {
        if match_index > self.log.last_index() {
            self.count_invalid_message();
            return;
        }
        let session = self.next_unique_number();
        let first_index = self.log.first_index();
        let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == from) else { return };
        let is_news = match_index > peer.match_index;
        peer.record_accepted(match_index, self.now);
        match peer.mode {
            ReplicationMode::Replicate => {}
            ReplicationMode::Probe { .. } => {
                peer.is_returning |= !peer.lag.is_advancing(self.now);
                peer.start_streaming(session);
            }
            ReplicationMode::Snapshot(_) if peer.match_index < peer.snapshot_min => {}
            ReplicationMode::Snapshot(transfer) => {
                // The log still covers the follower's match index, so no snapshot is needed.
                if self.log.term_at(peer.match_index).is_some() {
                    if transfer == Transfer::Running {
                        self.out.abort_snapshots.push(from);
                    }
                    peer.stream_from_match_index(session);
                } else if let Transfer::Sent { index, .. } = transfer
                    && peer.match_index >= index
                {
                    // Entries after the snapshot were released while it was being sent.
                    assert!(first_index > index, "the log must start after the snapshot's index");
                    peer.mode = ReplicationMode::Snapshot(Transfer::Due);
                }
            }
        }
        if is_news {
            self.advance_commit();
        }
    }

    /// Backs up to where the follower's log could match (Raft paper §5.3, fast backtracking). The
    /// session number distinguishes this rejection from stale rejections.
    fn on_append_rejected(
        &mut self,
        from: NodeId,
        prev_index: Index,
        hint_index: Index,
        hint_term: Term,
    ) {
        let session = self.next_unique_number();
        let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == from) else { return };
        let is_expected = match peer.mode {
            ReplicationMode::Probe { .. } => prev_index == peer.next_index.prev(),
            ReplicationMode::Replicate => prev_index < peer.next_index,
            ReplicationMode::Snapshot(_) => false,
        };
        if !is_expected {
            return;
        }
        if prev_index <= peer.match_index {
            // This response may have been overtaken by a later response. Otherwise, the follower
            // has lost acknowledged data without noticing, and has lost its votes too. Such a
            // follower gets no entries until it returns as a healing node.
            peer.rollback_signs = peer.rollback_signs.saturating_add(1);
            return;
        }
        let hint_index = hint_index.min(prev_index.prev());
        match self.log.last_with_term_at_most(hint_index, hint_term) {
            Some((agreed, _)) => peer.start_probing(agreed.next(), session),
            None => peer.enter_snapshot_mode(session),
        }
    }

    /// Handles the result of a read in [`crate::raft::effects::Effects::read_log`]. The result is
    /// ignored if the log or the follower's next index has changed meanwhile.
    ///
    /// # Panics
    /// Panics if storage has released entries before a durable snapshot covers them.
    pub fn log_read(&mut self, token: u64, result: Result<Vec<Entry>, LogGone>) {
        let is_to_apply = self.apply_state.read == Some(token);
        if is_to_apply {
            let gone = "entries were released before they were applied";
            self.on_entries_loaded(result.unwrap_or_else(|LogGone { first_index }| {
                panic!("{gone}: applied index {}, first index {first_index}", self.applied_index)
            }));
            return;
        }
        let mut peers = mem::take(&mut self.peers);
        let is_asker = |peer: &Peer| peer.read.is_some_and(|read| read.token == token);
        if let Some(peer) = peers.iter_mut().find(|peer| is_asker(peer))
            && let Some(read) = peer.read.take()
        {
            match result {
                // The follower may have acknowledged these entries, or been paused, meanwhile.
                Ok(entries)
                    if read.from == peer.next_index
                        && entries.last().is_some_and(|last| last.index <= peer.send_limit)
                        && self.are_loaded_entries_valid(&entries, read.from) =>
                {
                    self.send_append(peer, entries);
                }
                Ok(_) => {}
                Err(LogGone { first_index }) => {
                    self.log_released(first_index.max(read.from.next()));
                }
            }
        }
        self.peers = peers;
    }

    /// Notes that storage has dropped the entries below `first_index`.
    ///
    /// # Panics
    /// If no durable snapshot covers them.
    pub fn log_released(&mut self, first_index: Index) {
        let reach = self.snapshot_index;
        assert!(first_index <= reach.next(), "released to {first_index}, snapshot to {reach}");
        if first_index > self.log.first_index() {
            self.log.forget_entries_before(first_index);
            self.configurations.drop_obsolete_before(first_index);
        }
    }

    /// Records that a local snapshot is durable. Does nothing if a newer snapshot was installed
    /// meanwhile.
    ///
    /// # Panics
    /// Panics if the snapshot covers unapplied entries.
    pub fn snapshot_written(&mut self, meta: &SnapshotMeta) {
        assert!(meta.index <= self.applied_index, "the snapshot has unapplied entries");
        self.snapshot_index = self.snapshot_index.max(meta.index);
    }

    /// Records the end of a snapshot transfer. If the follower received the whole snapshot,
    /// `outcome` is the snapshot's index. A failed transfer is retried.
    pub fn snapshot_sent(&mut self, to: NodeId, outcome: Result<Index, SendError>) {
        let now = self.now;
        let Some(peer) = self.peer_mut(to) else { return };
        if peer.mode != ReplicationMode::Snapshot(Transfer::Running) {
            return;
        }
        peer.mode = ReplicationMode::Snapshot(match outcome {
            Ok(index) => Transfer::Sent { index, since: now },
            Err(SendError) => {
                let pause = SNAPSHOT_RETRY_TICKS << peer.failed_transfers;
                peer.failed_transfers = RETRY_DOUBLINGS_MAX.min(peer.failed_transfers + 1);
                Transfer::Paused { until: now + pause }
            }
        });
    }

    /// Handles a broken connection. Messages in flight may be lost, so the follower is probed
    /// again. A snapshot transfer has its own channel and is unaffected.
    pub fn peer_lost(&mut self, id: NodeId) {
        let session = self.next_unique_number();
        let is_leader = self.role == Role::Leader;
        let Some(peer) = self.peer_mut(id) else { return };
        if is_leader && !matches!(peer.mode, ReplicationMode::Snapshot(_)) {
            // Probe where the stream stopped, so that delivered entries are not sent again. A
            // rejection then shows how many entries were lost.
            peer.start_probing(peer.next_index, session);
        }
    }
}

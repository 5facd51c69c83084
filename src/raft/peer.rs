//! A leader's replication state for one peer: probe, replicate or snapshot.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

use crate::raft::catch_up::{PAUSED, UNLIMITED};
use crate::raft::flow::Lag;
use crate::raft::progress::Progress;
use crate::raft::status::{PeerState, PeerStatus};
use crate::types::{DirId, Index, NodeId};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum ReplicationMode {
    /// The match index is unknown, so the leader sends one empty probe at a time.
    Probe {
        /// Whether the probe was sent. The leader resends it only once per heartbeat.
        is_sent: bool,
    },
    /// Entries are pipelined without waiting for responses.
    Replicate,
    /// The peer's next entry is no longer in the log, or the caller has chosen a snapshot.
    Snapshot(Transfer),
}

/// The progress of a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Transfer {
    /// The transfer will be requested in this turn's effects, unless the caller chooses snapshots.
    Due,
    /// The caller has chosen a snapshot, whose file may not be written yet.
    Chosen,
    Running,
    /// Fully sent, but the follower has not yet reported it as installed.
    Sent {
        /// The snapshot's last entry.
        index: Index,
        /// When the transfer finished.
        since: u64,
    },
    /// The transfer failed, and the leader retries it at `until`.
    Paused {
        until: u64,
    },
}

/// A read of the log on disk on behalf of a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DiskRead {
    /// Identifies the read in its result.
    pub(super) token: u64,
    pub(super) from: Index,
}

/// One other member.
///
/// - `match_index < next_index <= last_index + 1`.
/// - A message is in flight if it was sent in this session and is not yet acknowledged.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) id: NodeId,
    /// This field and `is_voter` come from the active configuration.
    pub(super) dir: Option<DirId>,
    pub(super) is_voter: bool,
    /// When the peer's last message arrived; `None` if none has arrived since startup.
    pub(super) last_contact: Option<u64>,
    /// When the peer last responded to this leader. Initially the time of the election.
    pub(super) responded_at: u64,
    pub(super) mode: ReplicationMode,
    pub(super) match_index: Index,
    pub(super) next_index: Index,
    /// The replication session. Each probe and each stream starts a new session, so that responses
    /// to earlier messages are ignored.
    pub(super) session: u64,
    /// Last index and bytes of each message in flight, oldest first.
    inflight: VecDeque<(Index, usize)>,
    pub(super) inflight_bytes: usize,
    /// The highest commit index that the follower can learn from the messages already sent.
    pub(super) sent_commit: Index,
    /// The newest round that the leader sent, and the newest round that the peer acknowledged.
    pub(super) sent_round: u64,
    pub(super) acked_round: u64,
    /// A heartbeat is due.
    pub(super) heartbeat: bool,
    pub(super) read: Option<DiskRead>,
    /// The token of the peer's process while it is healing. The peer then receives entries, but
    /// does not count towards a quorum.
    pub(super) healing: Option<u64>,
    /// How many responses in a row have rejected entries that the peer had acknowledged earlier.
    pub(super) rollback_signs: u8,
    pub(super) lag: Lag,
    pub(super) progress: Progress,
    /// The leader's snapshot index when the last transfer began.
    pub(super) offered_index: Index,
    /// Transfers that have failed since the peer last received entries.
    pub(super) failed_transfers: u32,
    /// The peer gets no entry after this one, because it has no room for more.
    pub(super) send_limit: Index,
    /// The peer gets a snapshot instead of the entries up to this one.
    pub(super) snapshot_min: Index,
    /// The peer had stopped advancing, and the caller has not directed it since it responded.
    pub(super) is_returning: bool,
}

impl Peer {
    pub(super) fn new(id: NodeId) -> Self {
        Self {
            id,
            dir: None,
            is_voter: false,
            last_contact: None,
            responded_at: 0,
            mode: ReplicationMode::Probe { is_sent: false },
            match_index: Index(0),
            next_index: Index(1),
            session: 0,
            inflight: VecDeque::new(),
            inflight_bytes: 0,
            sent_commit: Index(0),
            sent_round: 0,
            acked_round: 0,
            heartbeat: false,
            read: None,
            healing: None,
            rollback_signs: 0,
            lag: Lag::default(),
            progress: Progress::default(),
            offered_index: Index(0),
            failed_transfers: 0,
            send_limit: UNLIMITED,
            snapshot_min: Index(0),
            is_returning: false,
        }
    }

    /// Returns whether the peer gets heartbeats but no entries.
    pub(super) fn is_paused(&self) -> bool {
        self.send_limit == PAUSED
    }

    /// Resets the state for a new term. A new leader probes from the end of its own log.
    pub(super) fn reset_for_new_term(&mut self, now: u64, next_index: Index, session: u64) {
        *self = Self { responded_at: now, ..self.with_reset_state() };
        self.start_probing(next_index, session);
    }

    /// Forgets everything that the peer acknowledged in this term, because it has lost that data.
    pub(super) fn reset_after_data_loss(
        &mut self,
        healing: Option<u64>,
        next_index: Index,
        session: u64,
    ) {
        *self = Self { responded_at: self.responded_at, healing, ..self.with_reset_state() };
        self.start_probing(next_index, session);
    }

    /// Returns a copy of this peer with its replication state reset.
    fn with_reset_state(&self) -> Self {
        Self {
            dir: self.dir,
            is_voter: self.is_voter,
            last_contact: self.last_contact,
            ..Self::new(self.id)
        }
    }

    /// Starts a probing session at `next_index`, but never at or before `match_index`.
    pub(super) fn start_probing(&mut self, next_index: Index, session: u64) {
        self.start_session(ReplicationMode::Probe { is_sent: false }, session);
        self.next_index = next_index.max(self.match_index.next());
    }

    /// Clears the leader-only state. The next leader will probe the peer again.
    pub(super) fn clear_leader_state(&mut self) {
        self.healing = None;
        self.rollback_signs = 0;
        (self.match_index, self.snapshot_min, self.send_limit) = (Index(0), Index(0), UNLIMITED);
        self.start_probing(Index(1), self.session);
    }

    /// Starts a session that waits for the peer to install a snapshot.
    pub(super) fn enter_snapshot_mode(&mut self, session: u64) {
        self.start_session(ReplicationMode::Snapshot(Transfer::Due), session);
    }

    /// Starts a session that streams from `next_index`. The probe showed that the previous entry
    /// matches, even if it is not yet durable on the peer.
    pub(super) fn start_streaming(&mut self, session: u64) {
        self.start_session(ReplicationMode::Replicate, session);
    }

    /// Starts a session that streams the entries after `match_index`.
    pub(super) fn stream_from_match_index(&mut self, session: u64) {
        self.start_session(ReplicationMode::Replicate, session);
        self.next_index = self.match_index.next();
        self.failed_transfers = 0;
    }

    fn start_session(&mut self, feed: ReplicationMode, session: u64) {
        self.mode = feed;
        self.session = session;
        self.inflight.clear();
        self.inflight_bytes = 0;
        self.sent_commit = Index(0);
        self.read = None;
    }

    /// Records a message with `bytes` bytes of entries up to `last_index`.
    pub(super) fn record_sent(&mut self, last_index: Index, bytes: usize) {
        self.inflight.push_back((last_index, bytes));
        self.inflight_bytes += bytes;
        self.next_index = last_index.next();
    }

    /// Records that the peer's log is durable up to `match_index`.
    pub(super) fn record_accepted(&mut self, match_index: Index, now: u64) {
        let (is_news, inflight_bytes) = (match_index > self.match_index, self.inflight_bytes);
        self.rollback_signs = 0;
        self.match_index = self.match_index.max(match_index);
        self.next_index = self.next_index.max(self.match_index.next());
        while let Some((last_index, bytes)) = self.inflight.front().copied() {
            if last_index > self.match_index {
                break;
            }
            self.inflight.pop_front();
            self.inflight_bytes -= bytes;
        }
        if is_news {
            self.progress.record_stored_bytes(inflight_bytes - self.inflight_bytes, now);
        }
    }

    /// Returns whether the limit on data in flight is reached.
    pub(super) fn is_inflight_full(&self, entries_max: usize, bytes_max: usize) -> bool {
        let entries = self.next_index.0 - 1 - self.match_index.0;
        !self.inflight.is_empty()
            && (entries >= entries_max as u64 || self.inflight_bytes >= bytes_max)
    }

    pub(super) fn status(&self, now: u64, liveness_ticks: u64) -> PeerStatus {
        let ticks_since_heard = self.last_contact.map(|last_contact| now - last_contact);
        PeerStatus {
            id: self.id,
            state: match self.mode {
                ReplicationMode::Probe { .. } => PeerState::Probe,
                ReplicationMode::Replicate => PeerState::Replicate,
                ReplicationMode::Snapshot(_) => PeerState::Snapshot,
            },
            match_index: self.match_index,
            next_index: self.next_index,
            is_alive: ticks_since_heard.is_some_and(|ticks| ticks <= liveness_ticks),
            ticks_since_heard,
            is_healing: self.healing.is_some(),
        }
    }

    /// Hashes the peer with its renamed session. Omits the messages in flight. Those messages
    /// matter only for limits, and model checks never reach the limits.
    pub(super) fn hash_state<H: Hasher>(&self, session: u64, into: &mut H) {
        let Self {
            id: _,
            dir: _,
            is_voter: _,
            rollback_signs: _,
            lag: _,
            progress: _,
            offered_index: _,
            failed_transfers: _,
            is_returning: _,
            last_contact: _,
            responded_at: _,
            mode,
            match_index,
            next_index,
            session: _,
            inflight: _,
            inflight_bytes: _,
            sent_commit,
            sent_round,
            acked_round,
            heartbeat,
            healing,
            read,
            send_limit,
            snapshot_min,
        } = self;
        (mode, match_index, next_index, session, send_limit, snapshot_min).hash(into);
        (sent_commit, sent_round, acked_round, heartbeat, healing).hash(into);
        read.map(|DiskRead { token, from }| (token, from)).hash(into);
    }

    pub(super) fn assert_invariants(&self, last_index: Index) {
        assert!(self.next_index > self.match_index, "next_index must exceed match_index: {self:?}");
        assert!(self.next_index <= last_index.next(), "next_index is past the log's end: {self:?}");
        let newest = self.inflight.back().map_or(Index(0), |(last, _)| *last);
        assert!(newest < self.next_index, "an unsent entry is marked as in flight: {self:?}");
        assert!(
            self.inflight.is_empty() == (self.inflight_bytes == 0),
            "the in-flight byte count does not match the in-flight messages: {self:?}"
        );
    }
}

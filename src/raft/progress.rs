//! Whether entries advance to each follower.
//!
//! Heartbeats show only that small messages pass. A link can still drop everything larger, as it
//! does with a wrong MTU. A follower therefore reports how much of the next message has arrived. It
//! is *stalled* if it lacks entries and has got no further for 3 s. A slow link never stalls it,
//! because any byte counts.

use crate::raft::core::{Raft, Role};
use crate::raft::flow::RateMeter;
use crate::raft::peer::{Peer, ReplicationMode, Transfer};
use crate::raft::quorum::majority;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Index, NodeId, TICK_MS};

/// For this long after it has resigned, a node campaigns only if no other node does.
const RESIGNED_TICKS: u64 = 60_000 / TICK_MS;

/// What a resigned node adds to its election timeout. It leaves time for several split votes.
const RESIGNED_DELAY_TICKS: u64 = 1_500 / TICK_MS;

/// What a follower reports about the data on its way from the leader.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReceiveReport {
    pub(crate) last_index: Index,
    /// How much of the next message has arrived.
    pub(crate) partial_bytes: u64,
    /// How much of a snapshot has arrived, while the follower waits for more of it.
    pub(crate) snapshot_bytes: Option<u64>,
    /// Set if the follower waits for its own disk, which another leader would not change.
    pub(crate) is_writing: bool,
}

/// How one follower advances.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    /// Since when the follower has lacked entries without advancing.
    waiting_since: Option<u64>,
    is_stalled: bool,
    /// The furthest that it has got beyond its match index. A link that breaks at the same point
    /// of every try does not get further.
    furthest: (Index, u64),
    snapshot_bytes: u64,
    /// The entries and snapshot chunks that it has stored. One message can take longer than the
    /// meter covers, so its parts count as they arrive.
    stored: RateMeter,
    /// What `stored` includes of the messages in flight.
    counted_bytes: u64,
}

impl Progress {
    pub(super) fn record_stored_bytes(&mut self, bytes: usize, now: u64) {
        let counted_bytes = self.counted_bytes.min(bytes as u64);
        self.counted_bytes -= counted_bytes;
        self.stored.add(bytes as u64 - counted_bytes, now);
        self.reset_stall_timer();
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    pub(super) fn stored_bytes_per_s(&self, now: u64) -> u64 {
        self.stored.bytes_per_s(now)
    }

    /// Runs the timer for as long as the follower should be receiving data.
    pub(super) fn update_stall_timer(&mut self, should_receive: bool, now: u64) {
        if should_receive {
            self.waiting_since.get_or_insert(now);
        } else {
            self.reset_stall_timer();
        }
    }

    fn reset_stall_timer(&mut self) {
        (self.waiting_since, self.is_stalled, self.furthest) = (None, false, (Index(0), 0));
    }

    /// Returns whether a report shows more of the log than any earlier one.
    fn record_entry_progress(&mut self, intake: ReceiveReport, now: u64) -> bool {
        self.stored.add(intake.partial_bytes.saturating_sub(self.counted_bytes), now);
        self.counted_bytes = self.counted_bytes.max(intake.partial_bytes);
        let before = self.furthest;
        self.furthest = before.max((intake.last_index, intake.partial_bytes));
        self.furthest > before
    }

    /// Returns whether a report shows that a snapshot is not waiting for the link. Both nodes also
    /// spend time on verifying the file.
    fn record_snapshot_progress(&mut self, intake: ReceiveReport, now: u64) -> bool {
        let Some(bytes) = intake.snapshot_bytes else { return true };
        let before = std::mem::replace(&mut self.snapshot_bytes, bytes);
        self.stored.add(bytes.saturating_sub(before), now);
        bytes != before
    }
}

impl Peer {
    /// Returns whether the leader is sending data that this follower lacks.
    pub(super) fn is_being_sent_missing_data(&self, last_index: Index) -> bool {
        let is_sent = match self.mode {
            ReplicationMode::Probe { .. } | ReplicationMode::Replicate => {
                self.match_index < self.send_limit && self.rollback_signs == 0
            }
            ReplicationMode::Snapshot(transfer) => transfer == Transfer::Running,
        };
        is_sent && self.match_index < last_index
    }
}

#[cfg_attr(not(feature = "server"), expect(dead_code, reason = "only a node gets reports"))]
impl Raft {
    /// Records a follower's report. Only a report can show a stall, so a follower of a release that
    /// sends none is never stalled.
    pub(crate) fn record_receive_report(&mut self, id: NodeId, intake: ReceiveReport) {
        let (now, ticks_max) = (self.now, self.config.liveness_ticks);
        let is_leader = self.role == Role::Leader;
        let Some(Peer { mode, progress, .. }) = self.peer_mut(id).filter(|_| is_leader) else {
            return;
        };
        let has_advanced = match mode {
            ReplicationMode::Snapshot(_) => progress.record_snapshot_progress(intake, now),
            ReplicationMode::Probe { .. } | ReplicationMode::Replicate => {
                progress.record_entry_progress(intake, now)
            }
        };
        if has_advanced && !is_planted(Bug::SlowLinkStalls) || intake.is_writing {
            (progress.waiting_since, progress.is_stalled) = (Some(now), false);
        } else {
            progress.is_stalled = progress.waiting_since.is_some_and(|at| now - at >= ticks_max);
        }
    }

    /// On a leader, returns whether a follower responds but receives none of the data it lacks.
    pub(crate) fn is_follower_stalled(&self, id: NodeId) -> bool {
        self.role == Role::Leader && self.peer(id).is_some_and(|peer| peer.progress.is_stalled)
    }

    /// Steps down if stalled followers leave this leader without a majority, and returns whether it
    /// did. The other nodes may still reach each other.
    pub(crate) fn step_down_if_quorum_stalled(&mut self) -> bool {
        if !self.voting_peers().any(|peer| self.is_follower_stalled(peer.id))
            || is_planted(Bug::StalledLeaderStays)
        {
            return false;
        }
        let advances = |peer: &&Peer| self.has_recent_response(peer) && !peer.progress.is_stalled;
        let advancing = self.voting_peers().filter(advances).count() + 1;
        if advancing >= majority(self.voting_peers().count() + 1) {
            return false;
        }
        self.resigned_until = self.now + RESIGNED_TICKS;
        self.become_follower(self.hard.term, None);
        true
    }
}

impl Raft {
    /// Returns what this node adds to its election timeout. A resigned leader has the longest log,
    /// so it would otherwise win again. It must still campaign, because it may be the only node
    /// that can win.
    pub(super) fn campaign_delay_ticks(&self) -> u64 {
        if self.now < self.resigned_until { RESIGNED_DELAY_TICKS } else { 0 }
    }
}

//! Flow control: the leader measures how fast entries commit and how far each follower lags, so
//! that a full link delays large writes and nothing else.

mod meter;

#[cfg(feature = "server")]
pub(crate) use meter::METERED_TICKS;
pub(crate) use meter::RateMeter;

use crate::raft::core::{Raft, Role};
use crate::raft::message::Message;
use crate::raft::peer::{Peer, ReplicationMode, Transfer};
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Index, NodeId, TICK_MS};

/// The smallest write window.
const WINDOW_BYTES_MIN: usize = 512 << 10;

/// The write window holds the bytes that were committed in about this time. By Little's law, a new
/// entry then waits no longer than this for the entries before it.
const WINDOW_TICKS: u64 = 500 / TICK_MS;

/// A link is backed up while it carries this fraction of the smallest window: 16 KiB.
const BACKED_UP_DIVISOR: usize = 32;

/// A voter that is this far behind needs time to catch up.
const LAGGING_TICKS: u64 = 1_000 / TICK_MS;

/// How long the leader keeps entries for a follower that is catching up.
const CATCH_UP_TICKS_MAX: u64 = 600_000 / TICK_MS;

/// The leader's write window.
#[derive(Clone, Debug)]
pub(super) struct WriteWindow {
    window_bytes_min: usize,
    /// The bytes committed recently, and when the last commit happened.
    recent_bytes: u64,
    committed_at: u64,
    /// The same bytes over a longer time.
    committed: RateMeter,
}

impl Default for WriteWindow {
    fn default() -> Self {
        let committed = RateMeter::default();
        Self { window_bytes_min: WINDOW_BYTES_MIN, recent_bytes: 0, committed_at: 0, committed }
    }
}

impl WriteWindow {
    pub(super) fn record_commit(&mut self, bytes: usize, now: u64) {
        self.recent_bytes = self.recently_committed_bytes(now) + bytes as u64;
        self.committed_at = now;
        self.committed.add(bytes as u64, now);
    }

    fn recently_committed_bytes(&self, now: u64) -> u64 {
        self.recent_bytes * WINDOW_TICKS.saturating_sub(now - self.committed_at) / WINDOW_TICKS
    }

    /// Returns whether a message to this peer may have to wait for entries. One small entry is
    /// enough if the link cannot carry it.
    pub(super) fn is_link_congested(&self, peer: &Peer) -> bool {
        let is_large = peer.inflight_bytes * BACKED_UP_DIVISOR >= self.window_bytes_min;
        let is_overdue = peer.inflight_bytes > 0 && peer.lag.ticks >= LAGGING_TICKS;
        (is_large || is_overdue) && !is_planted(Bug::HeartbeatsQueue)
    }
}

/// Measures how long a follower takes to store what the leader has appended.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lag {
    /// The leader's last index at the time `since`.
    goal: Index,
    since: u64,
    ticks: u64,
    /// The follower's match index, and when it last rose.
    stored: Index,
    advanced_at: u64,
}

impl Lag {
    /// Returns whether the follower has stored entries within the last second.
    pub(super) fn is_advancing(&self, now: u64) -> bool {
        self.stored > Index(0) && now - self.advanced_at <= LAGGING_TICKS
    }

    pub(super) fn update_lag_ticks(&mut self, match_index: Index, last_index: Index, now: u64) {
        if std::mem::replace(&mut self.stored, match_index) < match_index {
            self.advanced_at = now;
        }
        if match_index < self.goal {
            self.ticks = self.ticks.max(now - self.since);
        } else {
            // A follower that reaches its goal late is still behind by that time.
            let is_behind = match_index < last_index && self.goal > Index(0);
            let ticks = if is_behind { now - self.since } else { 0 };
            *self = Self { goal: last_index, since: now, ticks, ..*self };
        }
    }
}

#[cfg_attr(not(feature = "server"), expect(dead_code, reason = "only a node controls its flow"))]
impl Raft {
    /// Returns whether large writes should wait, because the links or disks are still busy with
    /// earlier ones. `drafted_bytes` are about to be proposed.
    pub(crate) fn should_delay_large_writes(&self, drafted_bytes: usize) -> bool {
        let window =
            self.flow.recently_committed_bytes(self.now).max(self.flow.window_bytes_min as u64);
        (self.leader_state.uncommitted_bytes + drafted_bytes) as u64 >= window
    }

    pub(crate) fn uncommitted_bytes(&self) -> usize {
        self.leader_state.uncommitted_bytes
    }

    pub(crate) fn committed_bytes_per_s(&self) -> u64 {
        self.flow.committed.bytes_per_s(self.now)
    }

    /// On a leader, returns the present and future voters that are behind by both time and size,
    /// with the bytes that each stores per second. One whose syncs are merely late lacks too
    /// little.
    pub(crate) fn lagging_voters(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let lacks_much = |peer: &Peer| {
            peer.inflight_bytes >= self.flow.window_bytes_min
                || peer.read.is_some()
                || matches!(peer.mode, ReplicationMode::Snapshot(_))
        };
        let is_lagging = move |peer: &&Peer| {
            peer.lag.ticks >= LAGGING_TICKS
                && lacks_much(peer)
                && self.has_recent_response(peer)
                && !peer.progress.is_stalled()
                && self.configuration().member(peer.id).is_some_and(|it| !it.is_observer)
        };
        let lagging = self.peers.iter().filter(is_lagging);
        lagging.map(|peer| (peer.id, peer.progress.stored_bytes_per_s(self.now)))
    }

    /// Returns the size above which a single write counts as large.
    pub(crate) fn large_write_threshold_bytes(&self) -> usize {
        self.flow.window_bytes_min / 8
    }

    /// Scales flow control to the simulator's small entries.
    pub(crate) fn set_window_bytes_min(&mut self, bytes: usize) {
        self.flow.window_bytes_min = bytes;
    }

    /// Returns whether a message should take a path on which it overtakes the entries in flight.
    pub(crate) fn should_use_control_link(&self, to: NodeId, message: &Message) -> bool {
        let may_overtake = matches!(message, Message::ReadIndexReply { .. })
            || matches!(message, Message::AppendEntries { prev_index: Index(0), entries, .. }
                if entries.is_empty());
        may_overtake && self.peer(to).is_some_and(|peer| self.flow.is_link_congested(peer))
    }

    /// On a leader, returns how long ago it appended the oldest entry that a member lacks. The
    /// result may be too low by as much as the lag itself.
    pub(crate) fn lag_ticks(&self, id: NodeId) -> u64 {
        self.peer(id).filter(|_| self.role == Role::Leader).map_or(0, |peer| peer.lag.ticks)
    }

    /// On a leader, returns the highest index that every advancing follower has or is being sent.
    /// A follower that stays behind for [`CATCH_UP_TICKS_MAX`] no longer counts.
    pub(crate) fn log_retention_index(&self) -> Option<Index> {
        let needed = |peer: &Peer| match peer.mode {
            ReplicationMode::Snapshot(Transfer::Running | Transfer::Sent { .. }) => {
                Some(peer.offered_index)
            }
            ReplicationMode::Replicate => (self.now - peer.lag.advanced_at
                <= self.config.liveness_ticks)
                .then_some(peer.match_index),
            ReplicationMode::Snapshot(_) | ReplicationMode::Probe { .. } => None,
        };
        let is_catching_up = |peer: &&Peer| {
            self.role == Role::Leader
                && self.now - peer.responded_at <= self.config.liveness_ticks
                && peer.lag.ticks < CATCH_UP_TICKS_MAX
        };
        self.peers.iter().filter(is_catching_up).filter_map(needed).min()
    }

    pub(crate) fn is_sending_snapshot(&self) -> bool {
        self.peers.iter().any(|peer| peer.mode == ReplicationMode::Snapshot(Transfer::Running))
    }

    pub(crate) fn snapshot_index(&self) -> Index {
        self.snapshot_index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_window_tracks_recently_committed_bytes() {
        let mut flow = WriteWindow::default();
        (1..=1000).for_each(|tick| flow.record_commit(10_000, tick));
        let expected = 10_000 * WINDOW_TICKS;
        assert!((expected - 100..=expected).contains(&flow.recently_committed_bytes(1000)));
        assert_eq!(flow.recently_committed_bytes(1000 + WINDOW_TICKS), 0);
    }

    #[test]
    fn lag_grows_while_a_follower_is_stuck_and_resets_when_caught_up() {
        let mut lag = Lag::default();
        let mut measure = |stored, last, now| {
            lag.update_lag_ticks(Index(stored), Index(last), now);
            lag.ticks
        };
        assert_eq!(measure(5, 5, 1000), 0);
        assert_eq!(measure(5, 6, 1005), 5);
        assert_eq!(measure(5, 9, 1405), 400);
        assert_eq!(measure(6, 9, 1410), 405, "it is as slow as before");
        assert_eq!(measure(7, 9, 1415), 405);
        assert_eq!(measure(9, 9, 1420), 0);
    }
}

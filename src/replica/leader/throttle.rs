//! Slows writes down while a voter, or a learner that will become one, catches up.
//!
//! Writes otherwise run as fast as a majority stores them, which leaves no bandwidth to close a
//! gap. While a voter is behind, the leader therefore lets the log grow at half of the rate at
//! which that voter stores it.
//!
//! A bad node must not cost more than half of the cluster's rate. That rate changes with the load
//! and with the number of followers that share the link, so it is measured again in every cycle:
//! writes run freely for a quarter of the cycle, and at no less than a third of that rate for the
//! rest.

use crate::raft::core::Raft;
use crate::raft::{METERED_TICKS, RateMeter};
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{NodeId, TICK_MS, Ticks};

const FREE_TICKS: u64 = METERED_TICKS;

const LIMITED_TICKS: u64 = 3 * FREE_TICKS;

/// Limited writes get at least this fraction of their free rate. A voter that stores less than this
/// fraction of the log could not catch up, so it slows nothing down.
const RATE_FLOOR_DIVISOR: u64 = 3;

/// A limit is pointless if the writes that can wait are less than this fraction of the log.
const ADMITTED_DIVISOR: u64 = 8;

/// Unused allowance is kept for at most this long.
const BURST_TICKS: u64 = 250 / TICK_MS;

#[derive(Debug, Default)]
pub(in crate::replica) struct Throttle {
    /// The writes that can be made to wait.
    admitted: RateMeter,
    /// When the free or the limited part of the cycle began.
    since: Ticks,
    updated_at: Ticks,
    limit: Option<Limit>,
}

#[derive(Clone, Copy, Debug)]
struct Limit {
    voter: NodeId,
    /// The rates of the free part of the cycle.
    admitted_bytes_per_s: u64,
    committed_bytes_per_s: u64,
    /// What may be admitted now. One write may overdraw it.
    allowance_bytes: i64,
}

impl Throttle {
    /// Returns the voter for which writes have to wait now.
    pub(in crate::replica) fn voter_blocking_writes(&self) -> Option<NodeId> {
        self.limit.filter(|limit| limit.allowance_bytes < 0).map(|limit| limit.voter)
    }

    pub(in crate::replica) fn record_admitted_bytes(&mut self, bytes: usize, now: Ticks) {
        if let Some(limit) = &mut self.limit {
            limit.allowance_bytes = limit.allowance_bytes.saturating_sub_unsigned(bytes as u64);
        } else if self.admitted.has_no_recent_bytes(now.0) {
            // The time before the load or the term began says nothing about the rate.
            self.since = now;
        }
        self.admitted.add(bytes as u64, now.0);
    }

    pub(in crate::replica) fn update_rate_limit(&mut self, raft: &Raft, now: Ticks) {
        let elapsed = now.0 - std::mem::replace(&mut self.updated_at, now).0;
        let lasted = now.0 - self.since.0;
        match &mut self.limit {
            _ if elapsed == 0 || is_planted(Bug::LaggingVoterIgnored) => {}
            Some(_) if lasted >= LIMITED_TICKS => (self.limit, self.since) = (None, now),
            Some(limit) => {
                let voter = raft.lagging_voters().find(|(id, _)| *id == limit.voter);
                limit.refill_allowance(
                    voter.map(|(_, stored_bytes_per_s)| stored_bytes_per_s),
                    elapsed,
                );
            }
            None if lasted < FREE_TICKS => {}
            None => {
                self.limit = self.limit_for_slowest_voter(raft, now);
                if self.limit.is_some() {
                    self.since = now;
                }
            }
        }
    }

    /// Returns a limit for the slowest voter that needs one and can catch up with it.
    fn limit_for_slowest_voter(&self, raft: &Raft, now: Ticks) -> Option<Limit> {
        let can_gain = |(_, stored): &(NodeId, u64)| {
            let committed = raft.committed_bytes_per_s();
            (committed / RATE_FLOOR_DIVISOR..committed.saturating_mul(2)).contains(stored)
        };
        let (voter, _) = raft.lagging_voters().filter(can_gain).min_by_key(|(_, rate)| *rate)?;
        let limit = Limit {
            voter,
            admitted_bytes_per_s: self.admitted.bytes_per_s(now.0),
            committed_bytes_per_s: raft.committed_bytes_per_s(),
            allowance_bytes: 0,
        };
        Some(limit)
            .filter(|it| it.admitted_bytes_per_s > it.committed_bytes_per_s / ADMITTED_DIVISOR)
    }
}

impl Limit {
    /// Adds the allowance for `elapsed` ticks. `stored_bytes_per_s` is `None` once the voter no
    /// longer lags.
    fn refill_allowance(&mut self, stored_bytes_per_s: Option<u64>, elapsed: u64) {
        let committed = u128::from(self.committed_bytes_per_s);
        let wanted = stored_bytes_per_s.map_or(committed, |stored| u128::from(stored / 2));
        if wanted >= committed {
            self.allowance_bytes = i64::MAX;
            return;
        }
        // The admitted writes lead to the other entries, so both shrink by the same factor.
        let free = u128::from(self.admitted_bytes_per_s);
        let bytes_per_s = (free * wanted / committed).max(free / u128::from(RATE_FLOOR_DIVISOR));
        let bytes_in = |ticks: u64| {
            let bytes = (bytes_per_s * u128::from(ticks * TICK_MS)).div_ceil(1000);
            i64::try_from(bytes).unwrap_or(i64::MAX)
        };
        self.allowance_bytes =
            self.allowance_bytes.saturating_add(bytes_in(elapsed)).min(bytes_in(BURST_TICKS));
    }
}

//! The clock that timestamps log entries, which tolerates wrong wall clocks.

use crate::raft::quorum::majority;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Millis, NodeId, TICK_MS, Ticks};
use crate::wire::positional::VOTERS_MAX;

/// A reading of a peer's clock is ignored after this many ticks.
const READING_AGE_MAX: u64 = 500;

/// Clocks that differ by at most this much agree. A larger difference is a step.
pub(super) const TOLERANCE_MS: u64 = 1000;

/// Downtime of this length may also be a clock that was wrong at boot.
const LONG_DOWNTIME_MS: u64 = 3_600_000;

/// The leader's source of timestamps, which never decrease.
///
/// The clock follows the median wall clock of a majority of the nodes. It jumps forward to the
/// median, and runs at half speed while it is ahead. One wrong wall clock therefore has no effect.
///
/// It does so only for small differences and for downtime. It ignores a step of the wall clocks,
/// and the leader changes the calendar instead.
#[derive(Debug)]
pub struct LogClock {
    /// The last timestamp issued or observed.
    stamp: Millis,
    /// When `stamp` was set.
    at: Ticks,
    /// The half millisecond that is left over from running at half speed.
    half_ms: u64,
    /// Each peer's wall clock, and when it was read, in the order of the ids.
    readings: Vec<(NodeId, (Millis, Ticks))>,
    offset: Offset,
    /// A log time that the wall clocks confirmed. Without one, this process cannot tell downtime
    /// from a step, and assumes downtime.
    anchor: Option<(Millis, Ticks)>,
    has_skipped_downtime: bool,
}

/// What a replica knows about wall time minus log time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Offset {
    /// An unapplied entry may change the offset.
    Unknown,
    Known(i64),
}

impl LogClock {
    #[must_use]
    pub fn new(stamp: Millis, now: Ticks) -> Self {
        Self {
            stamp,
            at: now,
            half_ms: 0,
            readings: Vec::new(),
            offset: Offset::Unknown,
            anchor: None,
            has_skipped_downtime: false,
        }
    }

    /// Records a peer's wall clock.
    pub fn read(&mut self, peer: NodeId, wall: Millis, now: Ticks) {
        let at = self.readings.iter().take_while(|(id, _)| *id < peer).count();
        match self.readings.get_mut(at).filter(|(id, _)| *id == peer) {
            Some((_, reading)) => *reading = (wall, now),
            None => self.readings.insert(at, (peer, (wall, now))),
        }
    }

    /// Records a timestamp from the log.
    pub fn observe(&mut self, stamp: Millis, now: Ticks) {
        if stamp > self.stamp {
            self.stamp = stamp;
            self.at = now;
            self.half_ms = 0;
        }
    }

    pub(super) fn set_offset(&mut self, offset: Offset) {
        self.offset = offset;
    }

    /// Returns whether a timestamp issued now could lack the cluster's downtime.
    pub(super) fn is_downtime_unknown(&self) -> bool {
        self.offset == Offset::Unknown && self.anchor.is_none()
    }

    /// Returns the timestamp for an entry proposed now, in a cluster with `voters` voters.
    pub fn stamp(&mut self, wall: Millis, now: Ticks, voters: usize) -> Millis {
        let steady = extrapolate_reading((self.stamp, self.at), now);
        (self.stamp, self.half_ms) = self.compute_next_timestamp(wall, now, voters);
        self.at = now;
        self.has_skipped_downtime |= self.stamp.since(steady) >= LONG_DOWNTIME_MS;
        if self.anchor.is_none() {
            self.remember_log_time_if_clocks_agree(wall, now, voters);
        }
        self.stamp
    }

    /// Remembers the current log time, if a majority of the wall clocks agree with each other.
    pub(super) fn remember_log_time_if_clocks_agree(
        &mut self,
        wall: Millis,
        now: Ticks,
        voters: usize,
    ) {
        let range = self.majority_time_range(wall, now, voters);
        let is_agreed = range.is_some_and(|(low, high)| high.since(low) <= TOLERANCE_MS);
        if is_agreed && self.offset != Offset::Unknown {
            self.anchor = Some((self.peek(wall, now, voters), now));
        }
    }

    /// Returns whether a timestamp has skipped a long downtime since the last call.
    pub(super) fn take_downtime_skipped_flag(&mut self) -> bool {
        std::mem::take(&mut self.has_skipped_downtime)
    }

    /// Returns the timestamp that an entry proposed now would get.
    #[must_use]
    pub fn peek(&self, wall: Millis, now: Ticks, voters: usize) -> Millis {
        self.compute_next_timestamp(wall, now, voters).0
    }

    /// Returns how far `time` is ahead of a majority of the wall clocks. The result is negative if
    /// it is behind them, and 0 if it is within [`TOLERANCE_MS`] or no majority says either.
    pub(super) fn skew_from_majority_ms(
        &self,
        time: Millis,
        wall: Millis,
        now: Ticks,
        voters: usize,
    ) -> i64 {
        let Some((low, high)) = self.majority_time_range(wall, now, voters) else { return 0 };
        let error_ms = time.0.wrapping_sub(time.clamp(low, high).0).cast_signed();
        if error_ms.unsigned_abs() <= TOLERANCE_MS { 0 } else { error_ms }
    }

    /// Returns how far the clocks disagree if no majority of them agrees, and otherwise about 0.
    pub(super) fn disagreement_ms(&self, wall: Millis, now: Ticks, voters: usize) -> u64 {
        self.majority_time_range(wall, now, voters).map_or(0, |(low, high)| high.since(low))
    }

    /// Returns a peer's wall clock, if it was read recently.
    pub(super) fn peer_clock(&self, peer: NodeId, now: Ticks) -> Option<Millis> {
        let (_, reading) = self.readings.iter().find(|(id, _)| *id == peer)?;
        (now.0.saturating_sub(reading.1.0) <= READING_AGE_MAX)
            .then(|| extrapolate_reading(*reading, now))
    }

    /// Computes the next timestamp and the new value of `half_ms`.
    fn compute_next_timestamp(&self, wall: Millis, now: Ticks, voters: usize) -> (Millis, u64) {
        let steady = extrapolate_reading((self.stamp, self.at), now);
        let median = match (self.median_clock(wall, now, voters), self.offset) {
            (None, _) => return (steady, self.half_ms),
            (Some(_), Offset::Unknown) => {
                return (
                    self.anchor.map_or(steady, |it| extrapolate_reading(it, now).max(steady)),
                    self.half_ms,
                );
            }
            (Some(median), Offset::Known(offset_ms)) => {
                let median = Millis(median.0.saturating_add_signed(offset_ms.saturating_neg()));
                if median.0.abs_diff(steady.0) > TOLERANCE_MS {
                    let anchor = self.anchor.filter(|_| !is_planted(Bug::DurationsFollowJumps));
                    let elapsed =
                        anchor.map_or(median, |it| extrapolate_reading(it, now).min(median));
                    return (elapsed.max(steady), self.half_ms);
                }
                median
            }
        };
        if median >= steady {
            return (median, 0);
        }
        // Do not fall behind the median.
        let halves = steady.since(self.stamp) + self.half_ms;
        (Millis(self.stamp.0 + halves / 2).max(median), halves % 2)
    }

    /// Returns the lower median of the known clocks. The lower median is safer when only two of
    /// three clocks are known. A fast clock would make the log time jump, but a slow clock only
    /// delays the log time.
    fn median_clock(&self, wall: Millis, now: Ticks, voters: usize) -> Option<Millis> {
        let (clocks, count) = self.sorted_clocks_if_majority_known(wall, now, voters)?;
        clocks.get((count - 1) / 2).copied()
    }

    /// Returns the latest time that a majority has reached, and the earliest time that a majority
    /// has not passed. Both are the median if all clocks of an odd number of voters are known.
    fn majority_time_range(
        &self,
        wall: Millis,
        now: Ticks,
        voters: usize,
    ) -> Option<(Millis, Millis)> {
        let (clocks, count) = self.sorted_clocks_if_majority_known(wall, now, voters)?;
        let needed = majority(voters);
        let (one, other) = (*clocks.get(count - needed)?, *clocks.get(needed - 1)?);
        Some((one.min(other), one.max(other)))
    }

    /// Returns the known clocks and their number, unless they are fewer than a majority.
    fn sorted_clocks_if_majority_known(
        &self,
        wall: Millis,
        now: Ticks,
        voters: usize,
    ) -> Option<([Millis; VOTERS_MAX], usize)> {
        let (mut clocks, mut count) = ([wall; VOTERS_MAX], 1);
        for &(_, (shown, at)) in &self.readings {
            if now.0.saturating_sub(at.0) <= READING_AGE_MAX
                && let Some(place) = clocks.get_mut(count)
            {
                *place = extrapolate_reading((shown, at), now);
                count += 1;
            }
        }
        clocks.get_mut(..count)?.sort_unstable();
        (count >= majority(voters)).then_some((clocks, count))
    }
}

/// Returns what a clock shows now, given what it showed earlier.
fn extrapolate_reading((shown, at): (Millis, Ticks), now: Ticks) -> Millis {
    Millis(shown.0.saturating_add(now.0.saturating_sub(at.0) * TICK_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn clock_with(readings: &[u64]) -> LogClock {
        let mut clock = LogClock::new(Millis(0), Ticks(0));
        clock.set_offset(Offset::Known(0));
        for (peer, wall) in readings.iter().enumerate() {
            clock.read(NodeId(peer as u64 + 2), Millis(*wall), Ticks(0));
        }
        clock
    }

    #[test]
    fn one_fast_clock_does_not_advance_log_time() {
        let mut clock = clock_with(&[HOUR * 10, HOUR * 10 + 5]);
        assert_eq!(clock.stamp(Millis(HOUR * 11), Ticks(0), 3), Millis(HOUR * 10 + 5));
    }

    #[test]
    fn one_slow_clock_does_not_freeze_log_time() {
        let mut clock = clock_with(&[HOUR * 10, HOUR * 9]);
        assert_eq!(clock.stamp(Millis(HOUR * 10), Ticks(0), 3), Millis(HOUR * 10));
        assert_eq!(clock.stamp(Millis(HOUR * 10 + 1000), Ticks(100), 3), Millis(HOUR * 10 + 1000));
    }

    #[test]
    fn lower_clock_is_used_when_only_two_of_three_nodes_report() {
        let mut clock = clock_with(&[HOUR * 10]);
        assert_eq!(clock.stamp(Millis(HOUR * 11), Ticks(0), 3), Millis(HOUR * 10));
    }

    #[test]
    fn log_time_follows_ticks_without_a_majority_of_clocks() {
        let mut clock = clock_with(&[]);
        clock.observe(Millis(500), Ticks(0));
        assert_eq!(clock.stamp(Millis(HOUR), Ticks(10), 3), Millis(600));
    }

    #[test]
    fn downtime_advances_log_time_but_a_later_clock_jump_does_not() {
        let mut clock = LogClock::new(Millis(HOUR), Ticks(0));
        clock.set_offset(Offset::Unknown);
        assert!(clock.is_downtime_unknown());
        assert_eq!(clock.stamp(Millis(9 * HOUR), Ticks(0), 1), Millis(HOUR));
        clock.set_offset(Offset::Known(HOUR.cast_signed()));
        assert_eq!(clock.stamp(Millis(9 * HOUR), Ticks(0), 1), Millis(8 * HOUR));
        assert!(clock.take_downtime_skipped_flag());
        assert_eq!(clock.stamp(Millis(99 * HOUR), Ticks(100), 1), Millis(8 * HOUR + 1000));
        assert_eq!(clock.stamp(Millis(HOUR), Ticks(200), 1), Millis(8 * HOUR + 2000));
        assert!(!clock.take_downtime_skipped_flag());
    }

    #[test]
    fn clock_skew_is_reported_only_with_a_majority_of_readings() {
        let error = |readings: &[u64], own| {
            clock_with(readings).skew_from_majority_ms(Millis(5 * HOUR), Millis(own), Ticks(0), 3)
        };
        assert_eq!(clock_with(&[5 * HOUR]).disagreement_ms(Millis(HOUR), Ticks(0), 3), 4 * HOUR);
        assert_eq!(clock_with(&[5 * HOUR, HOUR]).disagreement_ms(Millis(HOUR), Ticks(0), 3), 0);
        assert_eq!(error(&[], HOUR), 0);
        assert_eq!(error(&[5 * HOUR], HOUR), 0);
        assert_eq!(error(&[5 * HOUR - TOLERANCE_MS], HOUR), 0);
        assert_eq!(error(&[4 * HOUR], HOUR), 3_600_000);
        assert_eq!(error(&[6 * HOUR, 7 * HOUR], HOUR), -3_600_000);
    }

    #[test]
    fn log_time_ahead_of_the_clock_slows_down_and_never_reverses() {
        let mut clock = clock_with(&[1000, 1000]);
        clock.observe(Millis(1900), Ticks(0));
        assert_eq!(clock.stamp(Millis(1000), Ticks(0), 3), Millis(1900));
        let mut last = clock.stamp(Millis(2000), Ticks(100), 3);
        assert_eq!(last, Millis(2400));
        for tick in 101..2000 {
            let stamp = clock.stamp(Millis(1000 + tick * TICK_MS), Ticks(tick), 3);
            assert!(stamp >= last);
            last = stamp;
        }
        assert_eq!(last, Millis(1000 + 1999 * TICK_MS), "the wall clock was met again");
    }
}

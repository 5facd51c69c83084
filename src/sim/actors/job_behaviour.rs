//! The randomized durations and outcomes of a simulated worker's jobs.

use std::ops::Range;

use bytes::Bytes;
use fastrand::Rng;

use crate::jobs::job::Verdict;
use crate::types::Fence;

/// One in this many attempts may take eight times as long.
const SLOW_ONE_IN: u32 = 40;

/// Where long attempts are allowed, one in this many runs until an automatic lease has grown.
const LONG_ONE_IN: u32 = 20;
const LONG_MS: Range<u64> = 31_000..70_000;

/// There, one in this many attempts that start with a long lease runs for about that lease.
const LEASED_ONE_IN: u32 = 2;
const LEASED_MS: Range<u64> = 2000..25_000;

/// Maximum number of long attempts per worker, so that other jobs get slots too.
const LONG_ATTEMPTS_MAX: usize = 2;

#[derive(Clone, Copy, Debug)]
pub(in crate::sim) struct JobBehaviour {
    /// Maximum duration of a normal attempt.
    pub(super) attempt_ms_max: u64,
    /// Percentage of attempts that fail.
    fail_percent: u32,
    /// Percentage of finished or abandoned attempts that are reported again.
    pub(super) late_percent: u32,
    /// Probability, per thousand attempts, that the worker is asked to stop.
    pub(super) leave_permille: u32,
    pub(super) allows_long_attempts: bool,
}

impl JobBehaviour {
    pub(in crate::sim) fn random(rng: &mut Rng) -> Self {
        Self {
            attempt_ms_max: rng.u64(10..800),
            fail_percent: rng.u32(0..30),
            late_percent: rng.u32(0..25),
            leave_permille: rng.u32(0..15),
            allows_long_attempts: false,
        }
    }

    /// Picks an attempt's duration in ms. `others` has the remaining times of the worker's other
    /// attempts.
    pub(in crate::sim) fn random_duration_ms(
        self,
        is_leased: bool,
        others: impl Iterator<Item = u64>,
        rng: &mut Rng,
    ) -> u64 {
        let long = others.filter(|remaining_ms| *remaining_ms >= LEASED_MS.start);
        if self.allows_long_attempts && long.count() < LONG_ATTEMPTS_MAX {
            if is_leased && rng.u32(0..LEASED_ONE_IN) == 0 {
                return rng.u64(LEASED_MS);
            }
            if rng.u32(0..LONG_ONE_IN) == 0 {
                return rng.u64(LONG_MS);
            }
        }
        let factor = if rng.u32(0..SLOW_ONE_IN) == 0 { 8 } else { 1 };
        rng.u64(1..=self.attempt_ms_max * factor)
    }

    /// Generates a unique result for an attempt. Its output is one complete line.
    pub(in crate::sim) fn random_verdict(self, fence: Fence, rng: &mut Rng) -> Verdict {
        let completed = rng.u32(0..100) >= self.fail_percent;
        Verdict {
            completed,
            exit_code: Some(i32::from(!completed)),
            output: Bytes::from(format!("{fence}-{}\n", rng.u32(..))),
            error: None,
            ..Verdict::failed(String::new())
        }
    }
}

//! The monotonic clock of a worker's host, which runs up to 1% fast or slow.

use fastrand::Rng;

/// The rate of an exact clock.
const EXACT: u64 = 10_000;

const DRIFT_MAX: u64 = EXACT / 100;

#[derive(Clone, Copy, Debug)]
pub(super) struct WorkerClock {
    /// How far the clock advances in [`EXACT`] ms of simulated time.
    rate: u64,
}

impl WorkerClock {
    /// Prefers the slowest clock, because it lets attempts run the longest.
    pub(super) fn random(rng: &mut Rng) -> Self {
        let rate = match rng.u32(0..4) {
            0 => EXACT,
            1 => EXACT - DRIFT_MAX,
            _ => rng.u64(EXACT - DRIFT_MAX..=EXACT + DRIFT_MAX),
        };
        Self { rate }
    }

    /// Converts a simulated time or duration to this clock.
    pub(super) fn to_local(self, ms: u64) -> u64 {
        ms.checked_mul(self.rate).map_or(u64::MAX, |scaled| scaled / EXACT)
    }

    /// Returns the first simulated time at which this clock shows at least `local_ms`.
    pub(super) fn to_simulated(self, local_ms: u64) -> u64 {
        local_ms.checked_mul(EXACT).map_or(u64::MAX, |scaled| scaled.div_ceil(self.rate))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_deadline_converts_to_the_earliest_simulated_time() {
        for clock in [9_900, 10_000, 10_037, 10_100].map(|rate| WorkerClock { rate }) {
            for local_ms in 100_000_000..100_000_300 {
                let at = clock.to_simulated(local_ms);
                assert!(clock.to_local(at - 1) < local_ms && local_ms <= clock.to_local(at));
            }
            assert_eq!(clock.to_simulated(u64::MAX), u64::MAX);
        }
    }
}

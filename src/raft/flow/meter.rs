//! Measures a rate of bytes over the last two seconds.

use crate::types::TICK_MS;

const SLOT_TICKS: u64 = 500 / TICK_MS;

/// The number of finished slots that make up the rate.
const SLOTS: usize = 4;

/// A rate covers at most this many of the latest ticks.
#[cfg(feature = "server")]
pub(crate) const METERED_TICKS: u64 = (SLOTS as u64 + 1) * SLOT_TICKS;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RateMeter {
    /// The bytes of the newest slot, and of those before it.
    bytes: [u64; SLOTS + 1],
    newest_slot: u64,
}

impl RateMeter {
    pub(crate) fn add(&mut self, bytes: u64, now: u64) {
        let passed = (now / SLOT_TICKS).saturating_sub(self.newest_slot);
        self.newest_slot += passed;
        for _ in 0..passed.min(SLOTS as u64 + 1) {
            self.bytes.rotate_right(1);
            self.bytes[0] = 0;
        }
        self.bytes[0] = self.bytes[0].saturating_add(bytes);
    }

    #[cfg(feature = "server")]
    pub(crate) fn has_no_recent_bytes(mut self, now: u64) -> bool {
        self.add(0, now);
        self.bytes == [0; SLOTS + 1]
    }

    pub(crate) fn bytes_per_s(mut self, now: u64) -> u64 {
        self.add(0, now);
        let bytes = self.bytes.iter().skip(1).fold(0, |sum: u64, it| sum.saturating_add(*it));
        bytes / (SLOTS as u64 * SLOT_TICKS * TICK_MS / 1000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_counts_only_completed_intervals() {
        let mut meter = RateMeter::default();
        (0..1000).for_each(|tick| meter.add(7, tick));
        assert_eq!(meter.bytes_per_s(1000), 700);
        assert_eq!(meter.bytes_per_s(1100), 350);
        assert_eq!(meter.bytes_per_s(1200), 0);
        meter.add(1000, 5000);
        assert_eq!((meter.bytes_per_s(5049), meter.bytes_per_s(5050)), (0, 500));
    }
}

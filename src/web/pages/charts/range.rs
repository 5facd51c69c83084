//! The time ranges of the charts, each divided into buckets.

use std::str::FromStr;

use crate::replica::rates::Step;
use crate::types::Millis;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Range {
    pub(super) name: &'static str,
    /// The resolution of the counters from which the buckets are summed.
    pub(super) step: Step,
    pub(super) bucket_ms: u64,
    pub(super) buckets: u64,
    /// The distance between two labels on the time axis.
    pub(super) tick_ms: u64,
}

impl Range {
    pub(super) const MINUTES: Self = Self::new("5m", Step::Second, 5000, 60, MINUTE_MS);
    pub(super) const HOUR: Self =
        Self::new("1h", Step::QuarterMinute, MINUTE_MS, 60, 15 * MINUTE_MS);
    pub(super) const ALL: [Self; 5] = [
        Self::MINUTES,
        Self::HOUR,
        Self::new("4h", Step::QuarterMinute, 4 * MINUTE_MS, 60, HOUR_MS),
        Self::new("24h", Step::FiveMinutes, 20 * MINUTE_MS, 72, 6 * HOUR_MS),
        Self::new("3d", Step::FiveMinutes, HOUR_MS, 72, 24 * HOUR_MS),
    ];

    const fn new(name: &'static str, step: Step, bucket_ms: u64, buckets: u64, tick: u64) -> Self {
        Self { name, step, bucket_ms, buckets, tick_ms: tick }
    }

    /// Returns the start of the first bucket. The last bucket contains `now`.
    pub(super) fn first_bucket_start(self, now: Millis) -> Millis {
        Millis((now.0 / self.bucket_ms + 1).saturating_sub(self.buckets) * self.bucket_ms)
    }

    /// Iterates over the start times of the buckets.
    pub(super) fn bucket_start_times(self, now: Millis) -> impl Iterator<Item = Millis> {
        (0..self.buckets)
            .map(move |bucket| Millis(self.first_bucket_start(now).0 + bucket * self.bucket_ms))
    }
}

impl FromStr for Range {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let range = Self::ALL.into_iter().find(|range| range.name == name);
        range.ok_or_else(|| format!("expected one of {}", Self::ALL.map(|it| it.name).join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_cover_every_chart_range_in_whole_steps() {
        for Range { name, step, bucket_ms, buckets, .. } in Range::ALL {
            assert_eq!(bucket_ms % step.ms(), 0, "{name}");
            assert!(bucket_ms * buckets <= step.ms() * step.count() as u64, "{name}");
        }
    }
}

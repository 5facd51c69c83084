//! Per-queue rules: pause, drain, concurrency limit, rate limit and retention.

use serde::{Deserialize, Serialize};

use crate::jobs::duration;
use crate::jobs::options::DURATION_MS_MAX;

/// The highest concurrency limit.
pub const LIMIT_MAX: u32 = 1 << 24;

pub const RATE_COUNT_MAX: u32 = 1_000_000;

/// A limit on job starts per period. The starts are spread evenly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(schemars::JsonSchema))]
pub struct Rate {
    /// Starts per period. The range is 1 to [`RATE_COUNT_MAX`].
    #[cfg_attr(feature = "server", schemars(range(min = 1, max = RATE_COUNT_MAX)))]
    pub count: u32,
    /// The period in milliseconds; at least 1.
    #[cfg_attr(feature = "server", schemars(range(min = 1, max = DURATION_MS_MAX)))]
    pub per_ms: u64,
}

impl Rate {
    /// Returns an error message if the rate is invalid.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        if !(1..=RATE_COUNT_MAX).contains(&self.count) {
            return Some(format!(
                "invalid rate of {} jobs: expected 1 to {RATE_COUNT_MAX}",
                self.count
            ));
        }
        let is_time = (1..=DURATION_MS_MAX).contains(&self.per_ms);
        (!is_time).then(|| "the period of a rate must be from 1ms to ten years".into())
    }

    /// Returns the interval between starts; at least 1.
    #[cfg(feature = "server")]
    pub(crate) fn interval_us(self) -> u64 {
        (self.per_ms.saturating_mul(1000) / u64::from(self.count.max(1))).max(1)
    }
}

/// A queue's retention rule keeps a finished job for at least this long. A request can therefore
/// still wait for the job or list it in `after`. The cluster's limits can purge the job sooner.
pub const RULE_KEEPS_MS: u64 = 5_000;

/// A queue's retention rule for finished jobs. The cluster's limits always apply as well.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Retain {
    /// Maximum number of completed and cancelled jobs. The oldest is purged first.
    pub count: Option<u64>,
    /// Maximum age of completed and cancelled jobs, in milliseconds.
    pub age_ms: Option<u64>,
    /// Maximum number of failed jobs.
    pub dead_count: Option<u64>,
    /// Maximum age of failed jobs, in milliseconds.
    pub dead_age_ms: Option<u64>,
}

impl Retain {
    /// Returns an error message if the rule is invalid.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        if *self == Self::default() {
            return Some("the retention rule is empty: specify a count or an age".into());
        }
        let ages = [self.age_ms, self.dead_age_ms];
        let is_long = ages.into_iter().flatten().any(|age| age > DURATION_MS_MAX);
        is_long.then(|| "the age exceeds ten years".into())
    }

    /// Formats the rule, as in `count=1000,dead-age=30d`.
    #[must_use]
    pub fn in_words(&self) -> String {
        let words = [
            self.count.map(|count| format!("count={count}")),
            self.age_ms.map(|age| format!("age={}", duration::format_ms(age))),
            self.dead_count.map(|count| format!("dead-count={count}")),
            self.dead_age_ms.map(|age| format!("dead-age={}", duration::format_ms(age))),
        ];
        words.into_iter().flatten().collect::<Vec<_>>().join(",")
    }
}

/// A change of a queue's rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueChange {
    /// Stop assigning jobs. Running jobs continue.
    Pause,
    /// End a pause or a drain.
    Resume,
    /// Reject new jobs. Existing jobs still run.
    Drain,
    /// Set or remove the concurrency limit.
    Limit(Option<u32>),
    /// Set or remove the rate limit.
    Rate(Option<Rate>),
    /// Set or remove the retention rule.
    Retain(Option<Retain>),
}

impl QueueChange {
    /// Returns why the change is invalid, if it is.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        match self {
            Self::Limit(Some(limit)) if *limit == 0 || *limit > LIMIT_MAX => Some(format!(
                "invalid limit {limit}: expected 1 to {LIMIT_MAX} (to stop a queue, pause it)"
            )),
            Self::Rate(Some(rate)) => rate.fault(),
            Self::Retain(Some(retain)) => retain.fault(),
            Self::Pause
            | Self::Resume
            | Self::Drain
            | Self::Limit(_)
            | Self::Rate(None)
            | Self::Retain(None) => None,
        }
    }
}

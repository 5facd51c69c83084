//! Changes to the limits of a running cluster.

use serde::{Deserialize, Serialize};

use crate::jobs::command::Limits;

/// The lowest limit on resident bytes that a change may set.
pub const RESIDENT_BYTES_MIN: u64 = 1 << 20;

/// New values for some of the [`Limits`]. The others stay as they are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct LimitsChange {
    /// See [`Limits::finished_count_max`].
    pub finished_count_max: Option<u64>,
    /// See [`Limits::finished_age_ms_max`].
    pub finished_age_ms_max: Option<u64>,
    /// See [`Limits::finished_bytes_max`].
    pub finished_bytes_max: Option<u64>,
    /// See [`Limits::dead_age_ms_max`].
    pub dead_age_ms_max: Option<u64>,
    /// See [`Limits::dead_bytes_max`].
    pub dead_bytes_max: Option<u64>,
    /// See [`Limits::resident_bytes_max`].
    pub resident_bytes_max: Option<u64>,
}

impl LimitsChange {
    /// Returns why the change is invalid, if it is.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        let bytes = self.resident_bytes_max.filter(|bytes| *bytes < RESIDENT_BYTES_MIN)?;
        Some(format!(
            "a limit of {bytes} resident bytes leaves no room for jobs: use at least 1MiB"
        ))
    }

    /// Returns the limits with this change.
    #[must_use]
    pub fn applied_to(&self, limits: Limits) -> Limits {
        Limits {
            finished_count_max: self.finished_count_max.unwrap_or(limits.finished_count_max),
            finished_age_ms_max: self.finished_age_ms_max.unwrap_or(limits.finished_age_ms_max),
            finished_bytes_max: self.finished_bytes_max.unwrap_or(limits.finished_bytes_max),
            dead_age_ms_max: self.dead_age_ms_max.unwrap_or(limits.dead_age_ms_max),
            dead_bytes_max: self.dead_bytes_max.unwrap_or(limits.dead_bytes_max),
            resident_bytes_max: self.resident_bytes_max.unwrap_or(limits.resident_bytes_max),
            ..limits
        }
    }
}

impl Limits {
    /// Returns the memory that finished jobs may take, and also failed ones: a quarter of the limit
    /// on resident bytes each, so that they never keep new jobs out.
    #[must_use]
    pub fn ended_memory_bytes_max(&self) -> u64 {
        self.resident_bytes_max / 4
    }
}

//! Changes to the limits of a running cluster.

use serde::{Deserialize, Serialize};

use crate::jobs::lease::Lease;

/// The lowest limit on resident bytes that a change may set.
pub const RESIDENT_BYTES_MIN: u64 = 1 << 20;

/// New values for some of the [`Limits`](crate::jobs::command::Limits).
/// The others stay as they are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct LimitsChange {
    /// See [`crate::jobs::command::Limits::finished_count_max`].
    pub finished_count_max: Option<u64>,
    /// See [`crate::jobs::command::Limits::finished_age_ms_max`].
    pub finished_age_ms_max: Option<u64>,
    /// See [`crate::jobs::command::Limits::finished_bytes_max`].
    pub finished_bytes_max: Option<u64>,
    /// See [`crate::jobs::command::Limits::dead_age_ms_max`].
    pub dead_age_ms_max: Option<u64>,
    /// See [`crate::jobs::command::Limits::dead_bytes_max`].
    pub dead_bytes_max: Option<u64>,
    /// See [`crate::jobs::command::Limits::resident_bytes_max`].
    pub resident_bytes_max: Option<u64>,
    /// The lease of jobs that set none. This field must stay last, because
    /// `None` is not serialized.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<Lease>,
}

impl LimitsChange {
    /// Returns an error message if the change is invalid.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        if let Some(fault) = self.lease.and_then(Lease::fault) {
            return Some(fault);
        }
        let bytes = self.resident_bytes_max.filter(|bytes| *bytes < RESIDENT_BYTES_MIN)?;
        Some(format!(
            "a limit of {bytes} resident bytes leaves no room for jobs: use at least 1MiB"
        ))
    }
}

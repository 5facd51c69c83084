//! The reasons why a job is in its current state.

mod explanation;
mod exported;
mod keys;
mod kinds;

use serde::{Deserialize, Serialize};

pub(crate) use crate::jobs::reason::explanation::DetailedExplanation;
pub use crate::jobs::reason::exported::{Explanation, Reason};
pub(crate) use crate::jobs::reason::keys::ReasonKeys;
pub(crate) use crate::jobs::reason::kinds::{JobReason, worded_reason};
use crate::types::AHEAD_MAX;

/// The state of the candidate workers just before an attempt was assigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(schemars::JsonSchema))]
pub struct Chosen {
    /// The number of jobs that the chosen worker held. At least `slots` if the attempt was
    /// assigned ahead, to wait in the worker for a slot.
    pub running: u32,
    /// The chosen worker's slots.
    pub slots: u32,
    /// The number of workers that had a free slot for this kind of job. The count includes the
    /// chosen worker, unless the attempt was assigned ahead. Tags are ignored.
    pub free_workers: u32,
}

impl Chosen {
    /// Returns whether the chosen worker had a free slot.
    #[must_use]
    pub fn is_possible(&self) -> bool {
        self.running < self.slots && self.free_workers >= 1
    }

    /// Returns whether the attempt was assigned ahead of the worker's slots.
    #[must_use]
    pub fn is_ahead(&self) -> bool {
        self.running.checked_sub(self.slots).is_some_and(|beyond| beyond < AHEAD_MAX)
    }
}

/// Formats a count: `1 job`, `2 jobs`.
pub(crate) fn format_count(number: u64, one: &str, many: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { many })
}

/// Formats an approximate duration: `12ms`, `3.4s`, `2m05s`, `3h20m`, `2d04h`.
#[must_use]
pub fn roughly(ms: u64) -> String {
    let (seconds, minutes, hours) = (ms / 1000, ms / 60_000, ms / 3_600_000);
    match ms {
        0..=999 => format!("{ms}ms"),
        1000..=59_999 => format!("{seconds}.{}s", ms % 1000 / 100),
        60_000..=3_599_999 => format!("{minutes}m{:02}s", seconds % 60),
        3_600_000..=86_399_999 => format!("{hours}h{:02}m", minutes % 60),
        _ => format!("{}d{:02}h", hours / 24, hours % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elapsed_time_is_formatted_compactly() {
        let all = [0, 999, 3450, 125_000, 12_000_000, 187_200_000].map(roughly);
        assert_eq!(all, ["0ms", "999ms", "3.4s", "2m05s", "3h20m", "2d04h"]);
    }
}

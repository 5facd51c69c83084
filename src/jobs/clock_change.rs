//! The log commands with which the leader follows a step of the wall clocks.

use serde::{Deserialize, Serialize};

use crate::jobs::duration::format_ms;
use crate::types::{CronName, Index, Millis};

/// A change of the state machine's clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClockChange {
    /// Sets wall time to log time plus this many milliseconds.
    Offset(i64),
    /// Purges no job for its age during this many milliseconds.
    KeepJobs(u64),
}

impl ClockChange {
    pub(crate) fn describe(self) -> String {
        match self {
            Self::Offset(ms) => format!("wall time is log time {ms:+} ms"),
            Self::KeepJobs(ms) => format!("no job is purged for its age for {}", format_ms(ms)),
        }
    }
}

/// Moves a cron's next slot, unless the cron has changed since the leader computed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CronMove {
    pub(crate) name: CronName,
    pub(crate) created: Index,
    pub(crate) from_ms: Millis,
    pub(crate) to_ms: Millis,
}

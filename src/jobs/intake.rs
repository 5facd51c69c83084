//! Worker intake modes, progress reports and timeout extensions.

use serde::{Deserialize, Serialize};

use crate::types::{Fence, JobId, Millis};

/// Maximum length of a progress note.
pub const NOTE_BYTES_MAX: usize = 256;

pub const PERCENT_MAX: u8 = 100;

/// Whether a worker is assigned new jobs. Running jobs always continue.
///
/// `Drain` applies to one process, so a restarted worker is open again. `Quiet` applies to the
/// worker's name, and lasts across restarts until a user resumes the worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Intake {
    /// The worker is assigned jobs.
    #[default]
    Open,
    /// The worker is assigned no jobs, and keeps running.
    Quiet,
    /// The worker is assigned no jobs, and exits when its running jobs finish.
    Drain,
}

impl Intake {
    /// All modes.
    pub const ALL: [Self; 3] = [Self::Open, Self::Quiet, Self::Drain];

    /// Returns the name shown to users.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Quiet => "quiet",
            Self::Drain => "drain",
        }
    }

    /// Returns the code used in digests and snapshot images.
    #[must_use]
    pub fn code(self) -> u8 {
        match self {
            Self::Open => 0,
            Self::Quiet => 1,
            Self::Drain => 2,
        }
    }

    /// Returns the mode with this code.
    #[must_use]
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|intake| intake.code() == code)
    }

    /// Appends the mode to a worker's state, as in `live,quiet`. The mode `Open` is omitted.
    #[must_use]
    pub fn beside(self, state: &str) -> String {
        match self {
            Self::Open => state.into(),
            Self::Quiet | Self::Drain => format!("{state},{}", self.as_str()),
        }
    }

    /// Returns whether the mode is `Open`.
    #[must_use]
    pub fn is_open(&self) -> bool {
        *self == Self::Open
    }

    /// Returns the mode of a worker's next incarnation. `same_process` means that the process lost
    /// its lease and is registering again.
    #[must_use]
    pub fn after_restart(self, same_process: bool) -> Self {
        match self {
            Self::Drain if !same_process => Self::Open,
            Self::Open | Self::Quiet | Self::Drain => self,
        }
    }
}

/// A progress report from a running job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgressReport {
    /// The job's id.
    pub job: JobId,
    /// The fencing token of the reporting attempt.
    pub fence: Fence,
    /// Progress from 0 to [`PERCENT_MAX`].
    pub percent: u8,
    /// Free text of at most [`NOTE_BYTES_MAX`] bytes; may be empty.
    pub note: String,
}

/// A request to extend the timeout of a running attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Extension {
    pub job: JobId,
    pub fence: Fence,
    /// The total of all extensions of this attempt, including this one. Sending a total makes the
    /// request idempotent.
    pub total_ms: u64,
}

impl Extension {
    #[must_use]
    pub fn new(job: JobId, fence: Fence, total_ms: u64) -> Self {
        Self { job, fence, total_ms }
    }
}

/// A job's latest progress report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Progress from 0 to 100.
    pub percent: u8,
    /// Free text; may be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// The log time of the report.
    pub at_ms: Millis,
}

impl Progress {
    /// Formats the report, as in `40 %, two of five files`.
    #[must_use]
    pub fn in_words(&self) -> String {
        match self.note.as_str() {
            "" => format!("{} %", self.percent),
            note => format!("{} %, {note}", self.percent),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_restart_clears_drain_mode_but_keeps_quiet_mode() {
        assert_eq!(
            Intake::ALL.map(|it| it.after_restart(false)),
            [Intake::Open, Intake::Quiet, Intake::Open]
        );
        assert_eq!(Intake::ALL.map(|it| it.after_restart(true)), Intake::ALL);
        assert!(Intake::ALL.iter().all(|it| Intake::from_code(it.code()) == Some(*it)));
        assert_eq!(Intake::from_code(3), None);
    }
}

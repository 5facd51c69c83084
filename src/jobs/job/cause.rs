//! Classifies why an attempt failed, for programs that act on it.
//!
//! The cause is derived from the stored error, whose wording never changes. It therefore needs no
//! replicated state, and covers the jobs of every release.
//! `clients/python/raftq/_core/_phrases.py` has the same rules.

use crate::jobs::job::{JobView, Status};
use crate::phrases::{
    self, CANCEL_ERRORS, EXPIRY_ERRORS, INTERRUPTION_ERRORS, LOSS_ERRORS, MEMORY_ERRORS,
    PREREQUISITE_ERRORS, SIGNAL_ERRORS, START_ERRORS, TIMEOUT_ERRORS,
};

/// Why an attempt failed, or why a job ended without one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    OutOfMemory,
    Timeout,
    ExitCode,
    Signal,
    StartFailed,
    WorkerLost,
    Interrupted,
    Expired,
    Prerequisite,
    Cancelled,
    /// A handler's own error, or any other.
    Error,
}

/// The first row that includes the error applies.
const RULES: [(phrases::ErrorPatterns, Cause); 9] = [
    (MEMORY_ERRORS, Cause::OutOfMemory),
    (TIMEOUT_ERRORS, Cause::Timeout),
    (SIGNAL_ERRORS, Cause::Signal),
    (START_ERRORS, Cause::StartFailed),
    (LOSS_ERRORS, Cause::WorkerLost),
    (INTERRUPTION_ERRORS, Cause::Interrupted),
    (EXPIRY_ERRORS, Cause::Expired),
    (PREREQUISITE_ERRORS, Cause::Prerequisite),
    (CANCEL_ERRORS, Cause::Cancelled),
];

impl Cause {
    /// Classifies an attempt that did not complete.
    pub(crate) fn classify(error: &str, exit_code: Option<i32>) -> Self {
        // The reason for an interruption may have a cause of its own.
        let inner = phrases::interruption_reason(error);
        let text = inner.unwrap_or(error);
        match RULES.iter().find(|(errors, _)| errors.any_pattern_matches(text)) {
            Some((_, cause)) => *cause,
            None if inner.is_some() => Self::Interrupted,
            None if exit_code.is_some() => Self::ExitCode,
            None => Self::Error,
        }
    }

    /// Returns why a job failed or was cancelled. While it is unfinished, returns why its last
    /// attempt failed.
    pub(crate) fn from_job(job: &JobView) -> Option<Self> {
        match job.status {
            Status::Completed => None,
            Status::Pending | Status::Running => {
                job.past.last().map(|past| Self::classify(&past.error, past.exit_code))
            }
            Status::Failed | Status::Cancelled => {
                Some(Self::classify(job.error.as_deref().unwrap_or_default(), job.exit_code))
            }
        }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::OutOfMemory => "out_of_memory",
            Self::Timeout => "timeout",
            Self::ExitCode => "exit_code",
            Self::Signal => "signal",
            Self::StartFailed => "start_failed",
            Self::WorkerLost => "worker_lost",
            Self::Interrupted => "interrupted",
            Self::Expired => "expired",
            Self::Prerequisite => "prerequisite",
            Self::Cancelled => "cancelled",
            Self::Error => "error",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The Python package's tests read the same file.
    const SAMPLES: &str = include_str!("../../../tests/support/causes.txt");

    #[test]
    fn sample_error_messages_are_classified_by_cause() {
        for line in SAMPLES.lines().filter(|line| !line.starts_with('#')) {
            let (cause, rest) = line.split_once(' ').unwrap();
            let (code, error) = rest.split_once(' ').unwrap();
            assert_eq!(Cause::classify(error, code.parse().ok()).as_str(), cause, "{error}");
        }
    }
}

//! The reasons for which a worker abandons an attempt.

use crate::jobs::job::Status;

/// Why a worker abandoned an attempt before it finished.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Abandoned {
    /// The job was cancelled.
    Cancelled,
    /// The attempt exceeded the job's timeout and has failed.
    TimedOut,
    /// The job was or will be reassigned. Either the attempt's lease expired, or the worker is
    /// stopping or was replaced by a newer worker.
    TakenAway,
}

impl Abandoned {
    /// Derives the reason from the job status that a node reported.
    pub(crate) fn from_status(status: Option<Status>) -> Self {
        match status {
            Some(Status::Cancelled) => Self::Cancelled,
            Some(Status::Pending | Status::Running | Status::Completed | Status::Failed) | None => {
                Self::TakenAway
            }
        }
    }
}

//! The result of writing a checkpoint.

use crate::jobs::checkpoints::JobCheckpoints;
use crate::jobs::job::Status;

/// The result of a [`CheckpointWrite`](super::CheckpointWrite).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckpointOutcome {
    /// Lists the claimed step if it is saved, and nothing otherwise.
    Applied(Box<JobCheckpoints>),
    /// The attempt is not running. The job has this status, if it exists.
    NotRunning(Option<Status>),
    /// The write contradicts what is saved.
    Conflict(String),
    /// The write is invalid, or exceeds a limit of the job.
    Invalid(String),
    /// A parallel step has failed, and the job must use a retry before it goes on.
    RetryFirst(String),
    /// The cluster has no memory for more checkpoints.
    Exhausted,
}

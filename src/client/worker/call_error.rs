//! The outcomes of a call that has no result.

use crate::jobs::job::Status;
use crate::types::JobId;

/// Why a [call](crate::Context::call) has no result. Passing it on with `?` fails the job without a
/// retry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The child did not finish in time. It was cancelled, and has stopped.
    #[error("child {job_id} did not finish in time{}", reason.as_ref().map(|it| format!(": {it}")).unwrap_or_default())]
    #[non_exhaustive]
    TimedOut {
        /// The child, or the array of all children.
        job_id: JobId,
        /// Why the child was never submitted, if the cluster had no room for it.
        reason: Option<String>,
    },
    /// The child failed or was cancelled.
    #[error("child {job_id} {}: {error}", if *status == Status::Failed { "failed" } else { "was cancelled" })]
    #[non_exhaustive]
    ChildFailed {
        /// The child, or the array of all children.
        job_id: JobId,
        /// Failed or cancelled.
        status: Status,
        /// The child's error, which ends with the innermost cause.
        error: String,
    },
}

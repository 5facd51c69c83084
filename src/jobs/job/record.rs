//! All that a node knows about one job, read from one state.

use serde::{Deserialize, Serialize};

use crate::jobs::checkpoints::Checkpoint;
use crate::jobs::checkpoints::failures::SavedFailure;
use crate::jobs::job::JobView;
use crate::jobs::job::signals::Signal;
#[cfg(feature = "server")]
use crate::jobs::lease::LEASE_MS_MIN;
#[cfg(feature = "server")]
use crate::jobs::reason::JobReason;
use crate::jobs::resources::JobUsage;
use crate::types::{JobId, Millis};

/// A job with its lease, usage and checkpoints. A new fact about a job belongs here, because
/// [`JobView`] cannot gain fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobRecord {
    pub(crate) job: JobView,
    /// Set while the job is running.
    pub(crate) lease: Option<RunningLease>,
    pub(crate) usage: Option<JobUsage>,
    /// In the order of their first saves.
    pub(crate) checkpoints: Vec<Checkpoint>,
    /// Oldest first, and read together with the checkpoints.
    pub(crate) failures: Vec<SavedFailure>,
    /// An input has run again since the job produced its result or checkpoints.
    pub(crate) stale_inputs: bool,
    /// Read together with the checkpoints.
    pub(crate) signals: Vec<Signal>,
    /// The wait or sleep that holds the job.
    pub(crate) wait: Option<Signal>,
    /// The name of the wait that a plain retry starts again.
    pub(crate) retry_reopens: Option<String>,
    /// The stored job that has called this one, or its array.
    pub(crate) parent: Option<JobId>,
}

#[cfg(feature = "server")]
impl JobRecord {
    /// Creates a record that has only the job's view.
    #[must_use]
    pub fn from_view(job: JobView) -> Self {
        Self {
            job,
            lease: None,
            usage: None,
            checkpoints: Vec::new(),
            failures: Vec::new(),
            stale_inputs: false,
            signals: Vec::new(),
            wait: None,
            retry_reopens: None,
            parent: None,
        }
    }
}

/// The lease of a running attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunningLease {
    /// How long the attempt may run without contact with a leader.
    pub(crate) lease_ms: u64,
    /// The job should have a longer lease, but its worker does not support one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) worker_too_old: bool,
    /// When the worker was found to be out of contact, if it still is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) detached_ms: Option<Millis>,
    /// The earliest time at which the attempt expires, unless the worker returns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) expires_ms: Option<Millis>,
}

#[cfg(feature = "server")]
impl RunningLease {
    /// Returns the lease that a running job's reasons describe. The shortest lease has no reason.
    pub(crate) fn from_reasons(reasons: &[JobReason]) -> Self {
        let lease_ms = LEASE_MS_MIN;
        let plain = Self { lease_ms, worker_too_old: false, detached_ms: None, expires_ms: None };
        #[expect(clippy::wildcard_enum_match_arm, reason = "no other reason is about the lease")]
        let found = reasons.iter().find_map(|reason| match *reason {
            JobReason::Lease { lease_ms, until_ms, .. } => {
                Some(Self { lease_ms, expires_ms: until_ms, ..plain })
            }
            JobReason::LeaseUnsupported { lease_ms, .. } => {
                Some(Self { lease_ms, worker_too_old: true, ..plain })
            }
            JobReason::OutOfContact { lease_ms, since_ms, until_ms, .. } => {
                Some(Self { lease_ms, detached_ms: Some(since_ms), expires_ms: until_ms, ..plain })
            }
            _ => None,
        });
        found.unwrap_or(plain)
    }
}

//! The part of a job's view that only a read of one job can ask for.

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
use crate::msgpack::unpack::list;
use crate::types::{JobId, Millis};

/// The facts about a job that are too large or too costly for lists and waits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// Set while the job is running.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lease: Option<RunningLease>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) usage: Option<JobUsage>,
    /// In the order of their first saves.
    #[serde(deserialize_with = "list")]
    pub(crate) checkpoints: Vec<Checkpoint>,
    /// Oldest first, and read together with the checkpoints.
    #[serde(deserialize_with = "list", skip_serializing_if = "Vec::is_empty")]
    pub(crate) failures: Vec<SavedFailure>,
    /// An input has run again since the job produced its result or checkpoints.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) stale_inputs: bool,
    /// Read together with the checkpoints.
    #[serde(deserialize_with = "list", skip_serializing_if = "Vec::is_empty")]
    pub(crate) signals: Vec<Signal>,
    /// The wait or sleep that holds the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) wait: Option<Signal>,
    /// The name of the wait that a plain retry starts again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retry_reopens: Option<String>,
    /// The stored job that has called this one, or its array.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) parent: Option<JobId>,
}

impl JobView {
    /// Returns the record, which is empty if the read did not ask for it.
    #[cfg(feature = "server")]
    pub(crate) fn record(&self) -> &Record {
        static EMPTY: std::sync::LazyLock<Record> = std::sync::LazyLock::new(Record::default);
        self.record.as_deref().unwrap_or(&EMPTY)
    }

    /// Adds the wait that holds a listed job.
    pub(crate) fn with_wait(self, wait: Signal) -> Self {
        Self { record: Some(Box::new(Record { wait: Some(wait), ..Record::default() })), ..self }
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

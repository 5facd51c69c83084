//! Checkpoints: the steps and cursors that a running attempt saves for its job's later attempts.

pub(crate) mod failures;
pub(crate) mod limits;
pub(crate) mod outcome;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::jobs::checkpoints::failures::SavedFailure;
use crate::jobs::checkpoints::limits::{invalid_name_error, oversized_value_error};
use crate::jobs::job::signals::Signal;
use crate::msgpack::unpack::list;
use crate::types::{Fence, JobId, Millis, QueueName};

/// Whether a [`Checkpoint`] can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CheckpointKind {
    /// The result of a finished step. It never changes.
    Step,
    /// A position in a loop. Each save replaces it.
    Cursor,
}

impl CheckpointKind {
    /// Returns `step` or `cursor`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Step => "step",
            Self::Cursor => "cursor",
        }
    }
}

/// A step or cursor that an attempt has saved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Checkpoint {
    /// Unique within the job.
    pub name: String,
    /// Whether this is a step or a cursor.
    pub kind: CheckpointKind,
    /// The saved bytes. The task libraries save JSON.
    pub value: Bytes,
    /// The number of the attempt that saved the value.
    pub attempt: u32,
    /// The fence of that attempt.
    pub fence: Fence,
    /// When the value was saved.
    pub saved_ms: Millis,
    /// How long a step ran, if its worker said so.
    pub duration_ms: Option<u64>,
    /// Rises with every save of a cursor. It is 0 for a step.
    pub version: u64,
}

/// Some or all checkpoints of a job, in the order of their first saves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobCheckpoints {
    pub(crate) id: JobId,
    pub(crate) queue: QueueName,
    #[serde(deserialize_with = "list")]
    pub(crate) checkpoints: Vec<Checkpoint>,
    /// Set only in a read of all checkpoints, so that replaying a wait needs no write.
    #[serde(default, deserialize_with = "list", skip_serializing_if = "Vec::is_empty")]
    pub(crate) signals: Vec<Signal>,
    /// After a save, the number of checkpoints that were first saved before this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) position: Option<u64>,
    /// The saved failures of the steps that were read, oldest first. After a claim, the one that
    /// the step replays.
    #[serde(default, deserialize_with = "list", skip_serializing_if = "Vec::is_empty")]
    pub(crate) failures: Vec<SavedFailure>,
    /// After a claim, whether the cluster's level lets the script note the step's failure.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) saves_failures: bool,
    /// Tells a script that reads a cursor to send `FailureOperation::OpenCursor`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_open_failure: bool,
}

/// What a [`CheckpointWrite`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Operation {
    SaveStep,
    SaveCursor,
    /// Looks up a step, and marks its name as used by this call. A shell script needs this, because
    /// it cannot remember the names that it has used.
    ClaimStep,
}

impl Operation {
    pub(crate) fn kind(self) -> CheckpointKind {
        match self {
            Self::SaveStep | Self::ClaimStep => CheckpointKind::Step,
            Self::SaveCursor => CheckpointKind::Cursor,
        }
    }
}

/// A running attempt's change to one checkpoint. Repeating a write is harmless.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointWrite {
    pub(crate) job: JobId,
    pub(crate) fence: Fence,
    pub(crate) operation: Operation,
    pub(crate) name: Arc<str>,
    #[serde(default)]
    pub(crate) value: Bytes,
    /// A cursor's new version. It must exceed the saved one, so that a delayed request cannot
    /// rewind the cursor.
    #[serde(default)]
    pub(crate) version: u64,
    /// Distinguishes a repeated request from a second use of a step's name in the same attempt.
    #[serde(default)]
    pub(crate) call: u64,
    #[serde(default)]
    pub(crate) duration_ms: Option<u64>,
}

impl CheckpointWrite {
    #[cfg(any(feature = "json", feature = "server"))]
    pub(crate) fn new((job, fence): (JobId, Fence), operation: Operation, name: &str) -> Self {
        let (name, value) = (name.into(), Bytes::new());
        Self { job, fence, operation, name, value, version: 0, call: 0, duration_ms: None }
    }

    /// Returns an error message if the write is invalid in any state.
    pub(crate) fn validation_error(&self) -> Option<String> {
        let (kind, name) = (self.operation.kind(), &self.name);
        invalid_name_error(name)
            .or_else(|| oversized_value_error(kind.as_str(), name, self.value.len()))
            .or_else(|| {
                let has_version = (self.version > 0) == (kind == CheckpointKind::Cursor);
                (!has_version)
                    .then(|| "a cursor needs a `version` above 0, and a step has none".into())
            })
    }
}

/// Returns the error for a name that was saved as the other kind.
#[cfg(any(feature = "json", feature = "server"))]
pub(crate) fn kind_mismatch_error(saved: &Checkpoint) -> String {
    format!(
        "{:?} was saved as a {}: use another name, or discard the job's checkpoints with `raftq \
         dead retry --restart`",
        saved.name,
        saved.kind.as_str()
    )
}

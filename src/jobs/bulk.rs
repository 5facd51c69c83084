//! The commands and outcomes of bulk operations, which change any number of jobs as one step.
//!
//! A client stages the ids in parts, and then runs the operation. Both commands are idempotent.

use serde::{Deserialize, Serialize};

use crate::jobs::job::Status;
use crate::msgpack::unpack::list;
use crate::types::JobId;

/// The id that a client chooses for an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct OperationId(pub(crate) JobId);

/// What an operation does to each of its jobs. The numbers are part of the state's digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Cancel = 0,
    Retry = 1,
    RetryIgnoringAfter = 2,
    RunNow = 3,
    Purge = 4,
    Restart = 5,
    RestartIgnoringAfter = 6,
    RetryKeepingWaits = 7,
    RetryKeepingWaitsIgnoringAfter = 8,
}

/// How a manual retry differs from the plain one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryMode {
    /// The jobs do not wait for prerequisites, batches or start times. This also unblocks a job
    /// that is still waiting after an earlier retry.
    pub ignores_after: bool,
    pub keeps: KeptProgress,
}

/// Which jobs an update of options applies to. Frames and the log have it as `for_retry`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "bool", into = "bool")]
pub enum UpdateTarget {
    #[default]
    Pending,
    /// Failed and cancelled jobs, which the caller is about to retry.
    ForRetry,
}

impl From<bool> for UpdateTarget {
    fn from(for_retry: bool) -> Self {
        if for_retry { Self::ForRetry } else { Self::Pending }
    }
}

impl From<UpdateTarget> for bool {
    fn from(target: UpdateTarget) -> Self {
        target == UpdateTarget::ForRetry
    }
}

/// Whether a redo changes its jobs. Frames and the log have it as `dry_run`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "bool", into = "bool")]
pub enum RedoMode {
    #[default]
    Apply,
    /// Return the results, but change nothing.
    DryRun,
}

impl RedoMode {
    pub(crate) fn is_apply(&self) -> bool {
        *self == Self::Apply
    }
}

impl From<bool> for RedoMode {
    fn from(dry_run: bool) -> Self {
        if dry_run { Self::DryRun } else { Self::Apply }
    }
}

impl From<RedoMode> for bool {
    fn from(mode: RedoMode) -> Self {
        !mode.is_apply()
    }
}

/// What a manual retry keeps of a job's progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeptProgress {
    /// The job loses its checkpoints, waits and signals.
    Nothing,
    /// The job keeps those, but reopens the timeout or failed call at which it stopped.
    #[default]
    Steps,
    /// The job also keeps that outcome. Only the frames and logs of 0.8.0 ask for this.
    StepsAndWaits,
}

impl RetryMode {
    /// A retry that does not wait for prerequisites, batches or start times.
    pub const IGNORING_AFTER: Self = Self { ignores_after: true, keeps: KeptProgress::Steps };

    /// A retry that starts from the beginning.
    pub const RESTART: Self = Self { ignores_after: false, keeps: KeptProgress::Nothing };

    /// Interprets the option `restart`, beside the names to redo.
    #[cfg(feature = "server")]
    pub(crate) fn from_options(restart: bool, redo: &[String]) -> Result<Self, String> {
        match restart {
            false => Ok(Self::default()),
            true if redo.is_empty() => Ok(Self::RESTART),
            true => Err("a restart runs every step again: omit `redo` or `restart`".into()),
        }
    }

    #[cfg(feature = "server")]
    pub(crate) fn action(self) -> Action {
        match (self.keeps, self.ignores_after) {
            (KeptProgress::Steps, false) => Action::Retry,
            (KeptProgress::Steps, true) => Action::RetryIgnoringAfter,
            (KeptProgress::Nothing, false) => Action::Restart,
            (KeptProgress::Nothing, true) => Action::RestartIgnoringAfter,
            (KeptProgress::StepsAndWaits, false) => Action::RetryKeepingWaits,
            (KeptProgress::StepsAndWaits, true) => Action::RetryKeepingWaitsIgnoringAfter,
        }
    }
}

impl Action {
    /// Returns `None` unless this action is a retry.
    pub(crate) fn retry_mode(self) -> Option<RetryMode> {
        let (keeps, ignores_after) = match self {
            Self::Cancel | Self::RunNow | Self::Purge => return None,
            Self::Retry => (KeptProgress::Steps, false),
            Self::RetryIgnoringAfter => (KeptProgress::Steps, true),
            Self::Restart => (KeptProgress::Nothing, false),
            Self::RestartIgnoringAfter => (KeptProgress::Nothing, true),
            Self::RetryKeepingWaits => (KeptProgress::StepsAndWaits, false),
            Self::RetryKeepingWaitsIgnoringAfter => (KeptProgress::StepsAndWaits, true),
        };
        Some(RetryMode { ignores_after, keeps })
    }

    /// Returns whether this is a retry after which the jobs wait for their prerequisites again.
    pub(crate) fn is_retry_keeping_prerequisites(self) -> bool {
        self.retry_mode().is_some_and(|mode| !mode.ignores_after)
    }
}

/// One part of an operation's ids. The part at offset 0 creates the operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stage {
    pub(crate) operation: OperationId,
    pub(crate) action: Action,
    /// The number of ids in the earlier parts.
    pub(crate) offset: u32,
    #[serde(deserialize_with = "list")]
    pub(crate) ids: Vec<JobId>,
}

/// Starts a staged operation unless it has started, and asks for its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunStaged {
    pub(crate) operation: OperationId,
    /// The number of staged ids. A mismatch is rejected, so that an incomplete list never runs.
    pub(crate) count: u32,
    /// The position from which rejected jobs are reported.
    pub(crate) from: u32,
}

/// Why an operation left a job unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rejection {
    NotFound,
    /// The action does not apply to a job in this status.
    Status(Status),
    /// This other job holds the unique key.
    Taken(JobId),
    /// The job would wait for this other job in a cycle.
    Cycle(JobId),
    /// This job is a command, and the caller's token allows no commands.
    Denied(JobId),
    /// This job belongs to another owner.
    OtherOwner(JobId),
    /// See [`RetryOutcome::CallEnded`](crate::jobs::command::RetryOutcome::CallEnded).
    CallEnded(Option<JobId>),
}

/// The result of [`Stage`] and [`RunStaged`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BulkOutcome {
    /// The operation is staged or running.
    Unfinished,
    /// One page of the rejected jobs, by position. All other jobs were changed.
    Finished { action: Action, rejected: Vec<(u32, Rejection)>, more: bool },
    /// The operation has expired, or belongs to another token.
    NotFound,
    /// The command contradicts the earlier parts.
    Mismatch,
    /// Too many operations or ids are staged.
    Exhausted,
}

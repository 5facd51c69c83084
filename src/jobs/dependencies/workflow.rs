//! The summary of a workflow: all jobs that prerequisites, batches and calls connect.

use serde::{Deserialize, Serialize};

use crate::jobs::job::Status;
use crate::msgpack::unpack::list;
use crate::types::{JobId, QueueName};

/// Maximum number of jobs in a workflow. All their ids fit in one response.
pub(crate) const WORKFLOW_JOBS_MAX: usize = 100_000;

/// Returns the error of `job`, whose `input` was purged.
#[cfg(feature = "server")]
pub(crate) fn purged_input_error(input: &str, job: JobId) -> String {
    let purged = crate::phrases::PURGED_INPUT;
    format!("{input} {purged}; to run this job anyway: raftq dead retry --ignore-after {job}")
}

/// Maximum number of stages in a response.
#[cfg(feature = "server")]
pub(crate) const STAGES_MAX: usize = 500;

/// Maximum number of an array's related jobs in a response.
#[cfg(feature = "server")]
pub(crate) const RELATED_MAX: usize = 64;

/// All jobs that prerequisites, batches and calls connect to one job, in either direction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Workflow {
    /// The job that was asked for.
    pub id: JobId,
    /// The queues of all jobs. The first is that of `id`.
    #[serde(deserialize_with = "list")]
    pub queues: Vec<QueueName>,
    /// The number of jobs in each status.
    pub counts: StatusCounts,
    /// The first 500 stages, each after the stages that it waits for.
    #[serde(deserialize_with = "list")]
    pub stages: Vec<WorkflowStage>,
    /// The number of further stages.
    pub omitted_stages: u64,
    /// The first job that failed by itself, rather than because of an input. Without such a job,
    /// this is the first that was cancelled, or else the first that failed because of an input.
    /// A child does not count if its parent has gone on without it.
    pub first_failure: Option<WorkflowFailure>,
    /// The failed and cancelled jobs, in the order of submission. A child whose call has ended is
    /// left out, because only a retry of its parent can run it again.
    #[serde(deserialize_with = "list")]
    pub retryable: Vec<JobId>,
    /// The failed and cancelled children whose calls have ended, except those that an ancestor's
    /// retry is about to reach.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "list")]
    pub(crate) ended_children: Vec<JobId>,
    /// The pending and running jobs, in the order of submission.
    #[serde(deserialize_with = "list")]
    pub unfinished: Vec<JobId>,
    /// Set if more than 100,000 jobs are connected. The other fields then describe only the nearest
    /// 100,000, and the workflow cannot be retried or cancelled as a whole.
    pub too_large: bool,
    /// The completed jobs whose results may be out of date, because one of their inputs has run
    /// again. They are in the order of submission.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "list")]
    pub stale_inputs: Vec<JobId>,
    /// If `id` is an array, the first 64 jobs that belong in its retry: those that it waits for,
    /// and those that failed because of it. Another array stands for its elements.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "list")]
    pub(crate) related: Vec<JobId>,
    /// Set if `related` is not empty, and `retryable` has further jobs outside the array.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_unrelated: bool,
}

/// The jobs of a [`Workflow`] that have the same name and depth.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkflowStage {
    /// The jobs' task, or else their program, or else their queue.
    pub name: String,
    /// The length of the longest chain of inputs that leads to these jobs.
    pub depth: u32,
    /// The number of jobs in each status.
    pub counts: StatusCounts,
    /// The stage's first failure, or else its first job.
    pub job: JobId,
    /// The positions of the stages that this one waits for.
    #[serde(deserialize_with = "list")]
    pub after: Vec<u32>,
}

/// A job of a [`Workflow`] that failed or was cancelled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkflowFailure {
    /// The job's id.
    pub id: JobId,
    /// See [`WorkflowStage::name`].
    pub name: String,
    /// Failed or cancelled.
    pub status: Status,
    /// The job's error.
    pub error: String,
}

/// A number of jobs for each status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StatusCounts {
    /// Jobs that are waiting.
    pub pending: u64,
    /// Jobs that are running.
    pub running: u64,
    /// Jobs that succeeded.
    pub completed: u64,
    /// Jobs that failed.
    pub failed: u64,
    /// Jobs that were cancelled.
    pub cancelled: u64,
}

impl StatusCounts {
    /// Returns the number of jobs in a status.
    #[must_use]
    pub fn of(mut self, status: Status) -> u64 {
        *self.count_mut(status)
    }

    /// Returns the number of all jobs.
    #[must_use]
    pub fn total(self) -> u64 {
        Status::ALL.into_iter().fold(0, |sum, status| sum.saturating_add(self.of(status)))
    }

    pub(crate) fn count_mut(&mut self, status: Status) -> &mut u64 {
        match status {
            Status::Pending => &mut self.pending,
            Status::Running => &mut self.running,
            Status::Completed => &mut self.completed,
            Status::Failed => &mut self.failed,
            Status::Cancelled => &mut self.cancelled,
        }
    }
}

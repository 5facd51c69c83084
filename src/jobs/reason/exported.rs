//! An explanation as [`Client::why`](crate::Client::why) returns it.
//!
//! [`Reason`] is exhaustive, so a reason that has no variant there becomes a [`Reason::Other`].

use crate::jobs::job::Status;
use crate::jobs::options::Tags;
use crate::jobs::queue_rules::Rate;
use crate::jobs::reason::{Chosen, DetailedExplanation, JobReason, ReasonKeys, worded_reason};
use crate::types::{Fence, Index, JobId, Millis, QueueName, Tag, WorkerId};

/// Explains the state of a job as of one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// The job's id.
    pub id: JobId,
    /// The job's queue.
    pub queue: QueueName,
    /// The job's status.
    pub status: Status,
    /// The log time of that entry, or a later time set by [`Explanation::as_of`].
    pub now_ms: Millis,
    /// The last log entry that the explanation reflects.
    pub index: Index,
    /// The reasons, most important first. Never empty.
    pub reasons: Vec<Reason>,
}

/// One reason for a job's state. A pending job lists every reason that applies. A running or
/// finished job has one reason, which may be followed by notes on its lease or its interruptions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The job was submitted with a start time that is still in the future.
    Delayed {
        /// The earliest start time.
        until_ms: Millis,
    },
    /// An attempt failed, and the job will be retried.
    Retry {
        /// The number of the next attempt.
        attempt: u32,
        /// The end of the backoff, or `None` if it is over.
        until_ms: Option<Millis>,
        /// The exit code of the previous attempt.
        exit_code: Option<i32>,
        /// The error of the previous attempt.
        error: String,
    },
    /// The job is waiting for its prerequisites.
    After {
        /// One of the prerequisites.
        job: JobId,
        /// The prerequisite's status. `None` means that the prerequisite has finished, but its
        /// dependents are still being notified.
        status: Option<Status>,
        /// The worker that runs it.
        worker: Option<WorkerId>,
        /// The number of other unfinished prerequisites.
        more: u64,
    },
    /// The job is the callback of an unfinished batch.
    Batch {
        /// Unfinished jobs in the batch.
        open: u64,
        /// Total jobs in the batch.
        submitted: u64,
        /// Whether the batch is closed.
        is_closed: bool,
    },
    /// The job's queue is paused.
    Paused {
        /// When it was paused.
        since_ms: Millis,
    },
    /// No live worker accepts this kind of job. The kind is either a command or a payload in this
    /// queue.
    NoWorker {
        /// `true` for a payload, `false` for a command.
        is_payload: bool,
    },
    /// All live workers that could run the job are quiet or draining.
    Closed {
        /// The number of such workers.
        workers: u64,
    },
    /// Live workers take this kind of job, but none has all the required tags.
    NoWorkerWithTags {
        /// The required tags.
        tags: Tags,
        /// The tags that no worker has. The list is empty if each tag is on some worker, but no
        /// single worker has all the tags.
        missing: Vec<Tag>,
        /// The number of live workers that take this kind of job.
        workers: u64,
    },
    /// The queue is at its concurrency limit.
    AtLimit {
        /// Running jobs in the queue.
        running: u64,
        /// The queue's limit.
        limit: u32,
    },
    /// The queue's rate limit delays the next start.
    Rate {
        /// When the next job may start.
        until_ms: Millis,
        /// The rate limit.
        rate: Rate,
    },
    /// No worker that could run the job has a free slot.
    Full {
        /// The number of such workers.
        workers: u64,
        /// Their total running jobs.
        running: u64,
        /// Their total slots.
        slots: u64,
    },
    /// Other jobs of the queue are ahead of this job.
    Behind {
        /// This job's priority.
        priority: u8,
        /// Earlier jobs with the same priority, group, kind and tags.
        ahead: u64,
        /// Jobs of any group that have a higher priority and compete with this job.
        higher: u64,
        /// Whether counting stopped early, so that the counts are lower bounds.
        is_more: bool,
    },
    /// Nothing blocks the job; it is about to be assigned.
    Next,
    /// The job fails unless it starts before its TTL expires.
    Expires {
        /// The expiry time.
        until_ms: Millis,
    },
    /// The job was requeued without losing an attempt, because its worker or node stopped.
    Interrupted {
        /// Number of interruptions.
        times: u32,
        /// How long the last interrupted run took, in milliseconds.
        lasted_ms: u64,
        /// Maximum number of interruptions, or `None` for no limit.
        limit: Option<u32>,
    },
    /// The job is running.
    Running {
        /// The worker that runs it.
        worker: WorkerId,
        /// Start of the attempt.
        since_ms: Millis,
        /// The attempt's fencing token.
        fence: Fence,
        /// The attempt number.
        attempt: u32,
        /// The attempt's timeout.
        timeout_ms: Option<u64>,
        /// How the worker was chosen.
        chosen: Chosen,
    },
    /// The job has finished.
    Ended {
        /// When it finished.
        since_ms: Millis,
        /// The number of the last attempt.
        attempt: u32,
        /// The worker that ran the attempt, or `None` if the attempt never started.
        worker: Option<WorkerId>,
        /// The exit code of its command.
        exit_code: Option<i32>,
        /// Why it failed or was cancelled.
        error: Option<String>,
    },
    /// A reason that has only a name and a sentence. This form is also used for reasons that were
    /// added in newer versions.
    Other {
        /// The reason's name.
        name: String,
        /// The sentence, as the node wrote it.
        text: String,
    },
}

/// Declares the conversions between [`Reason`] and [`JobReason`] from the variants that both have.
macro_rules! shared_variants {
    ($($variant:ident $({ $($field:ident),* })?,)*) => {
        impl From<JobReason> for Reason {
            fn from(reason: JobReason) -> Self {
                match reason {
                    $(JobReason::$variant $({ $($field),* })? => {
                        Self::$variant $({ $($field),* })?
                    })*
                    newer @ (worded_reason!(_) | JobReason::Unknown(_)) => {
                        let ReasonKeys { reason: name, text, .. } = newer.into();
                        Self::Other { name, text }
                    }
                }
            }
        }

        impl From<Reason> for JobReason {
            fn from(reason: Reason) -> Self {
                match reason {
                    $(Reason::$variant $({ $($field),* })? => Self::$variant $({ $($field),* })?,)*
                    Reason::Other { name, text } => {
                        let keys = ReasonKeys { reason: name, text, ..ReasonKeys::default() };
                        Self::Unknown(Box::new(keys))
                    }
                }
            }
        }
    };
}

shared_variants! {
    Delayed { until_ms },
    Retry { attempt, until_ms, exit_code, error },
    After { job, status, worker, more },
    Batch { open, submitted, is_closed },
    Paused { since_ms },
    NoWorker { is_payload },
    Closed { workers },
    NoWorkerWithTags { tags, missing, workers },
    AtLimit { running, limit },
    Rate { until_ms, rate },
    Full { workers, running, slots },
    Behind { priority, ahead, higher, is_more },
    Next,
    Expires { until_ms },
    Interrupted { times, lasted_ms, limit },
    Running { worker, since_ms, fence, attempt, timeout_ms, chosen },
    Ended { since_ms, attempt, worker, exit_code, error },
}

impl From<DetailedExplanation> for Explanation {
    fn from(why: DetailedExplanation) -> Self {
        let DetailedExplanation { id, queue, status, now_ms, index, reasons } = why;
        let reasons = reasons.into_iter().map(Reason::from).collect();
        Self { id, queue, status, now_ms, index, reasons }
    }
}

/// A [`Reason::Other`] keeps only its name and its sentence.
impl From<Explanation> for DetailedExplanation {
    fn from(why: Explanation) -> Self {
        let Explanation { id, queue, status, now_ms, index, reasons } = why;
        let reasons = reasons.into_iter().map(JobReason::from).collect();
        Self { id, queue, status, now_ms, index, reasons }
    }
}

impl Explanation {
    /// Advances `now_ms` for display, but never moves it back. The log clock stops while no entries
    /// are applied, so durations based on that clock would be out of date.
    #[must_use]
    pub fn as_of(self, now: Millis) -> Self {
        Self { now_ms: self.now_ms.max(now), ..self }
    }

    /// Formats a reason as a sentence, with times relative to `now_ms`.
    #[must_use]
    pub fn sentence(&self, reason: &Reason) -> String {
        DetailedExplanation::from(self.clone()).format_reason(&reason.clone().into())
    }
}

impl Reason {
    /// Returns the name used on the wire and in JSON.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Delayed { .. } => "delayed",
            Self::Retry { .. } => "retry",
            Self::After { .. } => "after",
            Self::Batch { .. } => "batch",
            Self::Paused { .. } => "queue_paused",
            Self::NoWorker { .. } => "no_worker",
            Self::Closed { .. } => "workers_closed",
            Self::NoWorkerWithTags { .. } => "no_worker_with_tags",
            Self::AtLimit { .. } => "queue_at_limit",
            Self::Rate { .. } => "queue_rate",
            Self::Full { .. } => "workers_full",
            Self::Behind { .. } => "behind",
            Self::Next => "next",
            Self::Expires { .. } => "expires",
            Self::Interrupted { .. } => "interrupted",
            Self::Running { .. } => "running",
            Self::Ended { .. } => "ended",
            Self::Other { name, .. } => name,
        }
    }

    /// Returns the time that the reason refers to, if any.
    #[must_use]
    pub fn time(&self) -> Option<Millis> {
        JobReason::from(self.clone()).time_to_display()
    }

    /// Returns whether this reason alone prevents a pending job from being assigned.
    #[must_use]
    pub fn holds(&self) -> bool {
        JobReason::from(self.clone()).blocks_assignment()
    }
}

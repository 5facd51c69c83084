//! The reasons why a job is in its current state, and the sentences that `raftq why` prints.

pub(crate) mod details;

use serde::{Deserialize, Serialize};

use crate::jobs::duration::in_words as span;
use crate::jobs::job::Status;
use crate::jobs::options::Tags;
use crate::jobs::queue_rules::Rate;
use crate::types::{Fence, Index, JobId, Millis, QueueName, Tag, WorkerId};

/// The state of the candidate workers just before an attempt was assigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(schemars::JsonSchema))]
pub struct Chosen {
    /// The number of jobs that the chosen worker was running. Always less than `slots`.
    pub running: u32,
    /// The chosen worker's slots.
    pub slots: u32,
    /// The number of workers that had a free slot for this kind of job. The count includes the
    /// chosen worker. Tags are ignored.
    pub free_workers: u32,
}

impl Chosen {
    /// Returns whether the chosen worker had a free slot, as it must.
    #[must_use]
    pub fn is_possible(&self) -> bool {
        self.running < self.slots && self.free_workers >= 1
    }
}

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

const ATTEMPT_STOPPING: &str = "attempt_stopping";
const BATCH_FAILED: &str = "batch_failed";
const WORKERS_STOPPING: &str = "workers_stopping";
pub(crate) const DEADLOCK: &str = "deadlock";
pub(crate) const KEY_IN_USE: &str = "unique_key_in_use";
pub(crate) const GROUP_HELD: &str = "group_held";
pub(crate) const GROUP_ORDER: &str = "group_order";
pub(crate) const GROUP_AT_LIMIT: &str = "group_at_limit";
pub(crate) const GROUP_RATE: &str = "group_rate";
pub(crate) const GROUP_TAG_LIMIT: &str = "group_tag_limit";
#[cfg(feature = "server")]
pub(crate) const LEASE: &str = "lease";
#[cfg(feature = "server")]
pub(crate) const LEASE_UNSUPPORTED: &str = "lease_unsupported";
#[cfg(feature = "server")]
pub(crate) const OUT_OF_CONTACT: &str = "worker_out_of_contact";
pub(crate) const SLOT_RESERVED: &str = "slot_reserved";
pub(crate) const SUSPECT: &str = "crash_suspect";
pub(crate) const TOO_LARGE: &str = "no_worker_large_enough";
pub(crate) const RESOURCES_BUSY: &str = "resources_busy";
pub(crate) const WORKER_RESERVED: &str = "worker_reserved";
#[cfg(feature = "server")]
pub(crate) const RESERVATION: &str = "has_reservation";

/// The names of the [`Reason::Other`] reasons that prevent an assignment.
const BLOCKING: &[&str] = &[
    DEADLOCK,
    ATTEMPT_STOPPING,
    BATCH_FAILED,
    WORKERS_STOPPING,
    KEY_IN_USE,
    GROUP_HELD,
    GROUP_ORDER,
    GROUP_AT_LIMIT,
    GROUP_RATE,
    GROUP_TAG_LIMIT,
    SLOT_RESERVED,
    SUSPECT,
    TOO_LARGE,
    RESOURCES_BUSY,
    WORKER_RESERVED,
];

#[cfg(feature = "server")]
impl Reason {
    /// A cancelled or expired attempt may still be running, for at most `grace_ms`.
    pub(crate) fn attempt_stopping(
        job: JobId,
        worker: &WorkerId,
        grace_ms: u64,
        is_detached: bool,
    ) -> Self {
        let text = if is_detached {
            format!(
                "An attempt of job {job} may still be running on {worker}, which is out of contact, \
                 until its lease expires. If that host is dead, run `raftq worker forget {worker}`."
            )
        } else {
            format!(
                "An attempt of job {job} is still stopping on {worker}, which may take up to {}.",
                span(grace_ms)
            )
        };
        Self::Other { name: ATTEMPT_STOPPING.into(), text }
    }

    /// The job is a retried batch callback. The callback is waiting until the failed jobs in its
    /// batch are retried too.
    pub(crate) fn batch_failed(failed: u64, submitted: u64) -> Self {
        let text = format!(
            "It is waiting for its batch: {failed} of {} did not complete. Retry them, or retry \
             this job with --ignore-after.",
            count(submitted, "job", "jobs")
        );
        Self::Other { name: BATCH_FAILED.into(), text }
    }

    /// Returns whether the job cannot start until another job is retried.
    pub(crate) fn needs_retry(&self) -> bool {
        matches!(self, Self::After { status: Some(Status::Failed | Status::Cancelled), .. })
            || self.name() == BATCH_FAILED
    }

    /// Every worker that could run the job reports that it accepts no jobs.
    pub(crate) fn workers_stopping(workers: u64) -> Self {
        let text = match workers {
            1 => "The only eligible worker is stopping or stuck, and accepts no jobs.".into(),
            _ => {
                format!("All {workers} eligible workers are stopping or stuck, and accept no jobs.")
            }
        };
        Self::Other { name: WORKERS_STOPPING.into(), text }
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
        match self {
            Self::Delayed { until_ms }
            | Self::Rate { until_ms, .. }
            | Self::Expires { until_ms } => Some(*until_ms),
            Self::Retry { until_ms, .. } => *until_ms,
            Self::Paused { since_ms }
            | Self::Running { since_ms, .. }
            | Self::Ended { since_ms, .. } => Some(*since_ms),
            Self::After { .. }
            | Self::Batch { .. }
            | Self::NoWorker { .. }
            | Self::Closed { .. }
            | Self::NoWorkerWithTags { .. }
            | Self::AtLimit { .. }
            | Self::Full { .. }
            | Self::Behind { .. }
            | Self::Next
            | Self::Interrupted { .. }
            | Self::Other { .. } => None,
        }
    }

    /// Returns whether this reason alone prevents a pending job from being assigned.
    #[must_use]
    pub fn holds(&self) -> bool {
        match self {
            Self::Retry { until_ms, .. } => until_ms.is_some(),
            Self::Delayed { .. }
            | Self::After { .. }
            | Self::Batch { .. }
            | Self::Paused { .. }
            | Self::NoWorker { .. }
            | Self::Closed { .. }
            | Self::NoWorkerWithTags { .. }
            | Self::AtLimit { .. }
            | Self::Rate { .. }
            | Self::Full { .. } => true,
            Self::Behind { .. }
            | Self::Next
            | Self::Expires { .. }
            | Self::Interrupted { .. }
            | Self::Running { .. }
            | Self::Ended { .. } => false,
            Self::Other { name, .. } => BLOCKING.contains(&name.as_str()),
        }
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
        let queue = &self.queue;
        let left = |at: &Millis| roughly(at.since(self.now_ms));
        let ago = |at: &Millis| roughly(self.now_ms.since(*at));
        match reason {
            Reason::Delayed { until_ms } => {
                format!("It is scheduled to start in {}.", left(until_ms))
            }
            Reason::Retry { attempt, until_ms, exit_code, error } => {
                let before = attempt.saturating_sub(1);
                let when = match until_ms {
                    Some(at) => format!("starts in {}", left(at)),
                    None => "is pending".into(),
                };
                let ended = ended_so(*exit_code, Some(error));
                format!("Attempt {before} has ended{ended}; attempt {attempt} {when}.")
            }
            Reason::After { job, status, worker, more } => {
                after(*job, *status, worker.as_ref(), *more)
            }
            Reason::Batch { open, submitted, is_closed } => batch(*open, *submitted, *is_closed),
            Reason::Paused { since_ms } => {
                format!("Queue '{queue}' has been paused for {}.", ago(since_ms))
            }
            Reason::NoWorker { is_payload: true } => {
                format!("No live worker serves payloads of queue '{queue}'.")
            }
            Reason::NoWorker { is_payload: false } => "No live worker runs commands.".into(),
            Reason::Closed { workers: 1 } => {
                "The only eligible worker is quiet or draining.".into()
            }
            Reason::Closed { workers } => {
                format!("All {workers} eligible workers are quiet or draining.")
            }
            Reason::NoWorkerWithTags { tags, missing, workers } => {
                let serve = count(*workers, "live worker runs", "live workers run");
                let names: Vec<&str> = tags.as_slice().iter().map(Tag::as_str).collect();
                if missing.is_empty() {
                    let all = names.join(", ");
                    return format!(
                        "{serve} this kind of job, but none has all of its tags: {all}."
                    );
                }
                let lack: Vec<&str> = missing.iter().map(Tag::as_str).collect();
                format!("{serve} this kind of job, but none has {}.", lack.join(", or "))
            }
            Reason::AtLimit { running, limit } => {
                format!("Queue '{queue}' is at its limit: {running} of {limit} jobs are running.")
            }
            Reason::Rate { until_ms, rate } => format!(
                "Queue '{queue}' starts at most {} in {}; the next starts in {}.",
                count(u64::from(rate.count), "job", "jobs"),
                span(rate.per_ms),
                left(until_ms)
            ),
            Reason::Full { workers, running, slots } => {
                let all = match workers {
                    1 => "The only eligible worker is full".into(),
                    many => format!("All {many} eligible workers are full"),
                };
                format!("{all}: {running} of {slots} slots are taken.")
            }
            Reason::Behind { priority, ahead, higher, is_more } => {
                behind(*priority, *ahead, *higher, *is_more)
            }
            Reason::Next => "Nothing blocks it: it is next to be assigned.".into(),
            Reason::Expires { until_ms } => {
                format!("It expires in {} unless it starts before that.", left(until_ms))
            }
            Reason::Interrupted { times, lasted_ms, limit } => {
                interrupted(*times, *lasted_ms, *limit)
            }
            Reason::Running { worker, since_ms, fence, attempt, timeout_ms, chosen } => {
                let limit = timeout_ms.map(|ms| format!(" of at most {}", span(ms)));
                let Chosen { running, slots, free_workers } = chosen;
                format!(
                    "Worker {worker} has been running it for {}{}: attempt {attempt}, fence \
                     {fence}. It was chosen with {running} of its {slots} slots taken, the least \
                     loaded of {} with a free slot.",
                    ago(since_ms),
                    limit.unwrap_or_default(),
                    count(u64::from(*free_workers), "worker", "workers")
                )
            }
            Reason::Ended { since_ms, attempt, worker, exit_code, error } => {
                let by = match worker {
                    Some(worker) => format!("in attempt {attempt} on {worker}"),
                    None => format!("before attempt {attempt} started"),
                };
                let how = ended_so(*exit_code, error.as_deref());
                format!("It {} {} ago, {by}{how}.", self.status.as_str_past(), ago(since_ms))
            }
            Reason::Other { text, .. } => text.clone(),
        }
    }
}

impl Status {
    fn as_str_past(self) -> &'static str {
        match self {
            Self::Cancelled => "was cancelled",
            Self::Pending | Self::Running | Self::Completed | Self::Failed => self.as_str(),
        }
    }
}

fn interrupted(times: u32, lasted_ms: u64, limit: Option<u32>) -> String {
    let after = roughly(lasted_ms);
    let often = match times {
        1 => format!("It was interrupted once, after {after}"),
        times => format!(
            "It was interrupted {times} times, most recently after {after}: its workers stop \
             before it can finish"
        ),
    };
    match limit {
        None => format!("{often}."),
        Some(0) => format!("{often}. It fails if it is interrupted."),
        Some(1) => format!("{often}. It fails if interrupted more than once."),
        Some(limit) => format!("{often}. It fails if interrupted more than {limit} times."),
    }
}

fn after(job: JobId, status: Option<Status>, worker: Option<&WorkerId>, more: u64) -> String {
    let is = match (status, worker) {
        (Some(Status::Running), Some(worker)) => format!("running on {worker}"),
        (Some(status), _) => status.as_str().into(),
        (None, _) => "finished".into(),
    };
    let more = match more {
        0 => String::new(),
        more => format!(", and for {}", count(more, "other job", "other jobs")),
    };
    let advice = match status {
        Some(Status::Failed | Status::Cancelled) => {
            " Retry that job, or retry this one with --ignore-after."
        }
        Some(Status::Pending | Status::Running | Status::Completed) | None => "",
    };
    format!("It is waiting for job {job} ({is}){more}.{advice}")
}

fn batch(open: u64, submitted: u64, is_closed: bool) -> String {
    let of = count(submitted, "job", "jobs");
    match (open, is_closed) {
        (0, false) => "It is waiting for its batch to be closed (raftq batch close).".into(),
        (open, false) => format!(
            "It is waiting for its batch: {open} of {of} have not finished, and the batch is still \
             open (raftq batch close)."
        ),
        (open, true) => format!("It is waiting for its batch: {open} of {of} have not finished."),
    }
}

fn behind(priority: u8, ahead: u64, higher: u64, is_more: bool) -> String {
    let more = if is_more { "more than " } else { "" };
    let of_higher = (higher > 0).then(|| {
        let priorities = if priority == 8 {
            "priority 9".into()
        } else {
            format!("priorities above {priority}")
        };
        format!("{} at {priorities}", count(higher, "job", "jobs"))
    });
    let of_same =
        (ahead > 0).then(|| format!("{} at priority {priority}", count(ahead, "job", "jobs")));
    let all: Vec<String> = of_higher.into_iter().chain(of_same).collect();
    format!("Ahead of it: {more}{}.", all.join(" and "))
}

/// Formats an attempt's result, prefixed with a colon. Omits the exit code if the error already
/// contains it.
fn ended_so(exit_code: Option<i32>, error: Option<&str>) -> String {
    let code = exit_code.map(|code| format!("exit code {code}"));
    match (code, error.filter(|error| !error.is_empty())) {
        (None, None) => String::new(),
        (Some(code), None) => format!(": {code}"),
        (None, Some(error)) => format!(": {error}"),
        (Some(code), Some(error)) if error.ends_with(code.trim_start_matches("exit ")) => {
            format!(": {error}")
        }
        (Some(code), Some(error)) => format!(": {code}, {error}"),
    }
}

/// Formats a count: `1 job`, `2 jobs`.
pub(crate) fn count(number: u64, one: &str, many: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { many })
}

/// Formats an approximate duration: `12ms`, `3.4s`, `2m05s`, `3h20m`, `2d04h`.
#[must_use]
pub fn roughly(ms: u64) -> String {
    let (seconds, minutes, hours) = (ms / 1000, ms / 60_000, ms / 3_600_000);
    match ms {
        0..=999 => format!("{ms}ms"),
        1000..=59_999 => format!("{seconds}.{}s", ms % 1000 / 100),
        60_000..=3_599_999 => format!("{minutes}m{:02}s", seconds % 60),
        3_600_000..=86_399_999 => format!("{hours}h{:02}m", minutes % 60),
        _ => format!("{}d{:02}h", hours / 24, hours % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn say(reason: &Reason) -> String {
        let explanation = Explanation {
            id: JobId([1; 16]),
            queue: QueueName::new("mail").unwrap(),
            status: Status::Failed,
            now_ms: Millis(100_000),
            index: Index(9),
            reasons: Vec::new(),
        };
        explanation.sentence(reason)
    }

    #[test]
    fn durations_only_advance() {
        let explanation = Explanation {
            id: JobId([1; 16]),
            queue: QueueName::default(),
            status: Status::Pending,
            now_ms: Millis(100_000),
            index: Index(9),
            reasons: Vec::new(),
        };
        let delayed = Reason::Delayed { until_ms: Millis(160_000) };
        let later = explanation.as_of(Millis(150_000));
        assert_eq!(later.sentence(&delayed), "It is scheduled to start in 10.0s.");
        assert_eq!(later.clone().as_of(Millis(5)), later);
    }

    #[test]
    fn reasons_explain_why_a_job_waits() {
        let error = "exited with code 3".to_owned();
        let tags = ["gpu", "zone=a"].map(|tag| Tag::new(tag).unwrap());
        let asked = Tags::new(tags.clone());
        let cases = [
            (Reason::Delayed { until_ms: Millis(700_000) }, "It is scheduled to start in 10m00s."),
            (
                Reason::Retry {
                    attempt: 2,
                    until_ms: Some(Millis(101_500)),
                    exit_code: Some(3),
                    error: error.clone(),
                },
                "Attempt 1 has ended: exited with code 3; attempt 2 starts in 1.5s.",
            ),
            (
                Reason::After {
                    job: JobId([0xab; 16]),
                    status: Some(Status::Running),
                    worker: Some(WorkerId::new("w").unwrap()),
                    more: 2,
                },
                "It is waiting for job abababababababababababababababab (running on w), and for 2 other jobs.",
            ),
            (
                Reason::Batch { open: 1, submitted: 3, is_closed: true },
                "It is waiting for its batch: 1 of 3 jobs have not finished.",
            ),
            (
                Reason::Paused { since_ms: Millis(40_000) },
                "Queue 'mail' has been paused for 1m00s.",
            ),
            (
                Reason::NoWorker { is_payload: true },
                "No live worker serves payloads of queue 'mail'.",
            ),
            (
                Reason::NoWorkerWithTags {
                    tags: asked.clone(),
                    missing: tags[..1].to_vec(),
                    workers: 1,
                },
                "1 live worker runs this kind of job, but none has gpu.",
            ),
            (
                Reason::NoWorkerWithTags { tags: asked, missing: Vec::new(), workers: 2 },
                "2 live workers run this kind of job, but none has all of its tags: gpu, zone=a.",
            ),
            (
                Reason::AtLimit { running: 4, limit: 4 },
                "Queue 'mail' is at its limit: 4 of 4 jobs are running.",
            ),
            (
                Reason::Rate {
                    until_ms: Millis(100_250),
                    rate: Rate { count: 100, per_ms: 60_000 },
                },
                "Queue 'mail' starts at most 100 jobs in 1m; the next starts in 250ms.",
            ),
            (
                Reason::Full { workers: 3, running: 12, slots: 12 },
                "All 3 eligible workers are full: 12 of 12 slots are taken.",
            ),
            (
                Reason::Behind { priority: 5, ahead: 17, higher: 1, is_more: false },
                "Ahead of it: 1 job at priorities above 5 and 17 jobs at priority 5.",
            ),
            (
                Reason::Ended {
                    since_ms: Millis(88_000),
                    attempt: 2,
                    worker: None,
                    exit_code: None,
                    error: Some("not begun within its ttl of 5s".into()),
                },
                "It failed 12.0s ago, before attempt 2 started: not begun within its ttl of 5s.",
            ),
        ];
        for (reason, sentence) in cases {
            assert_eq!(say(&reason), sentence);
        }
    }

    #[test]
    fn elapsed_time_is_formatted_compactly() {
        let all = [0, 999, 3450, 125_000, 12_000_000, 187_200_000].map(roughly);
        assert_eq!(all, ["0ms", "999ms", "3.4s", "2m05s", "3h20m", "2d04h"]);
    }
}

//! An explanation of a job's state, and the sentences that `raftq why` prints.

use crate::jobs::duration::format_ms as span;
use crate::jobs::job::Status;
use crate::jobs::reason::{Chosen, JobReason, ReasonKeys, format_count, roughly, worded_reason};
use crate::phrases;
use crate::types::{Index, JobId, Millis, QueueName, Tag, WorkerId};

const WAITS_FOR_ELEMENTS: &str = "It is waiting for its elements.";

/// Explains the state of a job as of one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DetailedExplanation {
    pub(crate) id: JobId,
    pub(crate) queue: QueueName,
    pub(crate) status: Status,
    /// The log time of that entry, or a later time set by `with_current_time`.
    pub(crate) now_ms: Millis,
    /// The last log entry that the explanation reflects.
    pub(crate) index: Index,
    /// The reasons, most important first. Never empty.
    pub(crate) reasons: Vec<JobReason>,
}

impl DetailedExplanation {
    /// Advances `now_ms` for display, but never moves it back. The log clock stops while no entries
    /// are applied, so durations based on that clock would be out of date.
    #[cfg(feature = "server")]
    pub(crate) fn with_current_time(self, now: Millis) -> Self {
        Self { now_ms: self.now_ms.max(now), ..self }
    }

    /// Iterates over the reasons in the form that the wire and JSON use.
    pub(crate) fn wire_reasons(&self) -> impl Iterator<Item = ReasonKeys> {
        self.reasons
            .iter()
            .map(|it| ReasonKeys { text: self.format_reason(it), ..it.clone().into() })
    }

    fn has_reason(&self, name: &str) -> bool {
        self.reasons.iter().any(|it| it.name() == name)
    }

    /// Formats a reason as a sentence, with times relative to `now_ms`.
    pub(crate) fn format_reason(&self, reason: &JobReason) -> String {
        let queue = &self.queue;
        let left = |at: &Millis| roughly(at.since(self.now_ms));
        let ago = |at: &Millis| roughly(self.now_ms.since(*at));
        match reason {
            JobReason::Delayed { until_ms } => {
                format!("It is scheduled to start in {}.", left(until_ms))
            }
            JobReason::Retry { attempt, until_ms, exit_code, error } => {
                let before = attempt.saturating_sub(1);
                let when = match until_ms {
                    Some(at) if self.has_reason("stale_inputs") => {
                        format!("is due in {}", left(at))
                    }
                    Some(at) => format!("starts in {}", left(at)),
                    None => "is pending".into(),
                };
                let ended = format_result(*exit_code, Some(error));
                format!("Attempt {before} has ended{ended}; attempt {attempt} {when}.")
            }
            JobReason::After { job, status, worker, more } => {
                describe_prerequisite(*job, *status, worker.as_ref(), *more)
            }
            JobReason::Batch { .. } if self.has_reason("array") => WAITS_FOR_ELEMENTS.into(),
            JobReason::Batch { open, submitted, is_closed } => {
                describe_batch_wait(*open, *submitted, *is_closed)
            }
            JobReason::Paused { since_ms } => {
                format!("Queue '{queue}' has been paused for {}.", ago(since_ms))
            }
            JobReason::NoWorker { is_payload: true } => {
                format!("No live worker serves payloads of queue '{queue}'.")
            }
            JobReason::NoWorker { is_payload: false } => "No live worker runs commands.".into(),
            JobReason::Closed { workers: 1 } => {
                "The only eligible worker is quiet or draining.".into()
            }
            JobReason::Closed { workers } => {
                format!("All {workers} eligible workers are quiet or draining.")
            }
            JobReason::NoWorkerWithTags { tags, missing, workers } => {
                let serve = format_count(*workers, "live worker runs", "live workers run");
                let none_has = format!("{serve} this kind of job, but none has");
                let names: Vec<&str> = tags.as_slice().iter().map(Tag::as_str).collect();
                if missing.is_empty() {
                    let all = names.join(", ");
                    return format!("{none_has} all of its tags: {all}.");
                }
                let lack: Vec<&str> = missing.iter().map(Tag::as_str).collect();
                format!("{none_has} {}.", lack.join(", or "))
            }
            JobReason::AtLimit { running, limit } => {
                format!("Queue '{queue}' is at its limit: {running} of {limit} jobs are running.")
            }
            JobReason::Rate { until_ms, rate } => format!(
                "Queue '{queue}' starts at most {} in {}; the next starts in {}.",
                format_count(u64::from(rate.count), "job", "jobs"),
                span(rate.per_ms),
                left(until_ms)
            ),
            JobReason::Full { workers, running, slots } => {
                let all = match workers {
                    1 => "The only eligible worker is full".into(),
                    many => format!("All {many} eligible workers are full"),
                };
                format!("{all}: {running} of {slots} slots are taken.")
            }
            JobReason::Behind { priority, ahead, higher, is_more } => {
                describe_jobs_ahead(*priority, *ahead, *higher, *is_more)
            }
            JobReason::Next => "Nothing blocks it: it is next to be assigned.".into(),
            JobReason::Expires { until_ms } => {
                format!("It expires in {} unless it starts before that.", left(until_ms))
            }
            JobReason::Interrupted { times, lasted_ms, limit } => {
                describe_interruptions(*times, *lasted_ms, *limit)
            }
            JobReason::Running { worker, since_ms, fence, attempt, timeout_ms, chosen } => {
                let limit = timeout_ms.map(|ms| format!(" of at most {}", span(ms)));
                format!(
                    "Worker {worker} has been running it for {}{}: attempt {attempt}, fence \
                     {fence}. {}",
                    ago(since_ms),
                    limit.unwrap_or_default(),
                    describe_choice(chosen)
                )
            }
            JobReason::Ended { since_ms, attempt, worker, exit_code, error } => {
                let by = match worker {
                    Some(worker) => format!(", in attempt {attempt} on {worker}"),
                    None if self.has_reason("array") => String::new(),
                    None => format!(", before attempt {attempt} started"),
                };
                let how = format_result(*exit_code, error.as_deref());
                format!("It {} {} ago{by}{how}.", self.status.as_past_tense_str(), ago(since_ms))
            }
            worded_reason!(text) => text.clone(),
            JobReason::Unknown(keys) => keys.text.clone(),
        }
    }
}

impl Status {
    fn as_past_tense_str(self) -> &'static str {
        match self {
            Self::Cancelled => "was cancelled",
            Self::Pending | Self::Running | Self::Completed | Self::Failed => self.as_str(),
        }
    }
}

fn describe_interruptions(times: u32, lasted_ms: u64, limit: Option<u32>) -> String {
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

fn describe_prerequisite(
    job: JobId,
    status: Option<Status>,
    worker: Option<&WorkerId>,
    more: u64,
) -> String {
    let is = match (status, worker) {
        (Some(Status::Running), Some(worker)) => format!("running on {worker}"),
        (Some(status), _) => status.as_str().into(),
        (None, _) => "finished".into(),
    };
    let more = match more {
        0 => String::new(),
        more => format!(", and for {}", format_count(more, "other job", "other jobs")),
    };
    let advice = match status {
        Some(Status::Failed | Status::Cancelled) => {
            " Retry that job, or retry this one with --ignore-after."
        }
        Some(Status::Pending | Status::Running | Status::Completed) | None => "",
    };
    format!("It is waiting for job {job} ({is}){more}.{advice}")
}

fn describe_batch_wait(open: u64, submitted: u64, is_closed: bool) -> String {
    let of = format_count(submitted, "job", "jobs");
    match (open, is_closed) {
        (0, false) => "It is waiting for its batch to be closed (raftq batch close).".into(),
        (open, false) => format!(
            "It is waiting for its batch: {open} of {of} have not finished, and the batch is still \
             open (raftq batch close)."
        ),
        (open, true) => format!("It is waiting for its batch: {open} of {of} have not finished."),
    }
}

fn describe_choice(chosen: &Chosen) -> String {
    let Chosen { running, slots, free_workers } = chosen;
    if chosen.is_ahead() {
        return "The worker prefetched it, so it may not have started yet.".into();
    }
    format!(
        "It was chosen with {running} of its {slots} slots taken, the least loaded of {} with a \
         free slot.",
        format_count(u64::from(*free_workers), "worker", "workers")
    )
}

fn describe_jobs_ahead(priority: u8, ahead: u64, higher: u64, is_more: bool) -> String {
    let more = if is_more { "more than " } else { "" };
    let of_higher = (higher > 0).then(|| {
        let priorities = if priority == 8 {
            "priority 9".into()
        } else {
            format!("priorities above {priority}")
        };
        format!("{} at {priorities}", format_count(higher, "job", "jobs"))
    });
    let of_same = (ahead > 0)
        .then(|| format!("{} at priority {priority}", format_count(ahead, "job", "jobs")));
    let all: Vec<String> = of_higher.into_iter().chain(of_same).collect();
    format!("Ahead of it: {more}{}.", all.join(" and "))
}

/// Formats an attempt's result, prefixed with a colon. Omits the exit code if the error already
/// contains it.
fn format_result(exit_code: Option<i32>, error: Option<&str>) -> String {
    match (exit_code, error.filter(|error| !error.is_empty())) {
        (None, None) => String::new(),
        (Some(code), None) => format!(": exit code {code}"),
        (None, Some(error)) => format!(": {error}"),
        (Some(code), Some(error)) if phrases::ends_with_exit_code(error, code) => {
            format!(": {error}")
        }
        (Some(code), Some(error)) => format!(": exit code {code}, {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::options::Tags;
    use crate::jobs::queue_rules::Rate;
    use crate::jobs::reason::{Explanation, Reason};

    fn sentence_of(reason: &Reason) -> String {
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
    fn explanation_time_never_moves_backwards() {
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
    fn each_wait_reason_has_the_expected_text() {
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
            assert_eq!(sentence_of(&reason), sentence);
        }
    }
}

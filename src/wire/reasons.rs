//! The body of `EXPLAINED` (`wire-spec.md` §11, `WHY_JOB`).
//!
//! Each reason is a map with a name, a text and details. For an unknown reason, the decoder keeps
//! the name, the text and the keys that it knows.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::jobs::job::Status;
use crate::jobs::options::Tags;
use crate::jobs::queue_rules::Rate;
use crate::jobs::reason::details::{DetailedExplanation, DetailedReason, Details};
use crate::jobs::reason::{Chosen, Explanation, Reason};
use crate::msgpack::unpack::list;
use crate::types::{Fence, GroupName, Index, JobId, Millis, QueueName, Tag, WorkerId};
use crate::wire::error::{WireError, check_count};
use crate::wire::named;

/// Maximum reasons in a response; the decoder rejects more.
pub const REASONS_MAX: usize = 32;

/// Upper bound on an encoded reason: its text, an error, and two lists of tags.
pub(in crate::wire) const REASON_BYTES_MAX: usize = 8 << 10;

#[derive(Serialize, Deserialize)]
struct Body {
    id: JobId,
    queue: QueueName,
    status: Status,
    now_ms: Millis,
    index: Index,
    #[serde(deserialize_with = "list")]
    reasons: Vec<ReasonBody>,
}

/// A flattened reason, whose keys depend on `reason`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(schemars::JsonSchema))]
pub(crate) struct ReasonBody {
    /// The kind of reason, such as `delayed` or `no_worker`. Later releases may add kinds.
    reason: String,
    /// The reason as a sentence.
    #[serde(default)]
    text: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    until_ms: Option<Millis>,
    #[serde(skip_serializing_if = "Option::is_none")]
    since_ms: Option<Millis>,
    #[serde(skip_serializing_if = "Option::is_none")]
    attempt: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    worker: Option<WorkerId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fence: Option<Fence>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    chosen: Option<Chosen>,
    #[serde(skip_serializing_if = "Option::is_none")]
    exit_code: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    is_payload: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tags: Option<Tags>,
    #[serde(skip_serializing_if = "Option::is_none")]
    missing: Option<Vec<Tag>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    workers: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    running: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    slots: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    times: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lasted_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rate: Option<Rate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ahead: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    higher: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    is_more: Option<bool>,
    /// The bytes of a job id.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "server", schemars(with = "Option<[u8; 16]>"))]
    pub(crate) job: Option<JobId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<Status>,
    #[serde(skip_serializing_if = "Option::is_none")]
    more: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    open: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    submitted: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    is_closed: Option<bool>,
    /// The job's group.
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<GroupName>,
    /// JSON has `job_ids` instead.
    #[cfg_attr(feature = "server", schemars(skip))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) jobs: Option<Vec<JobId>>,
    /// Members of the batch that did not complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    failed: Option<u64>,
    /// Combinations of priority and tags among the group's ready jobs.
    #[serde(skip_serializing_if = "Option::is_none")]
    combinations: Option<u64>,
    /// Other groups whose turn comes first.
    #[serde(skip_serializing_if = "Option::is_none")]
    groups: Option<u64>,
    /// Other queues whose turn comes first.
    #[serde(skip_serializing_if = "Option::is_none")]
    queues: Option<u64>,
    /// How long the running attempt may continue without contact with a leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_ms: Option<u64>,
}

#[must_use]
pub(crate) fn flat(why: &DetailedExplanation) -> Vec<ReasonBody> {
    why.reasons().map(|(it, details)| out(it, details, why.plain.sentence(it))).collect()
}

pub(in crate::wire) fn write(why: &DetailedExplanation) -> Bytes {
    let explanation = &why.plain;
    named::encode(&Body {
        id: explanation.id,
        queue: explanation.queue.clone(),
        status: explanation.status,
        now_ms: explanation.now_ms,
        index: explanation.index,
        reasons: flat(why),
    })
}

pub(in crate::wire) fn read(
    name: &'static str,
    body: &[u8],
) -> Result<DetailedExplanation, WireError> {
    let Body { id, queue, status, now_ms, index, reasons } = named::decode(name, body)?;
    check_count(name, "reasons", reasons.len(), REASONS_MAX)?;
    let plain = Explanation { id, queue, status, now_ms, index, reasons: Vec::new() };
    Ok(DetailedExplanation::new(plain, reasons.into_iter().map(known).collect()))
}

fn out(reason: &Reason, details: &Details, text: String) -> ReasonBody {
    let name = reason.name().to_owned();
    let body = ReasonBody { reason: name, text, ..ReasonBody::default() };
    match reason.clone() {
        Reason::Delayed { until_ms } | Reason::Expires { until_ms } => {
            ReasonBody { until_ms: Some(until_ms), ..body }
        }
        Reason::Retry { attempt, until_ms, exit_code, error } => {
            ReasonBody { attempt: Some(attempt), until_ms, exit_code, error: Some(error), ..body }
        }
        Reason::After { job, status, worker, more } => {
            ReasonBody { job: Some(job), status, worker, more: Some(more), ..body }
        }
        Reason::Batch { open, submitted, is_closed } => ReasonBody {
            open: Some(open),
            submitted: Some(submitted),
            is_closed: Some(is_closed),
            ..body
        },
        Reason::Paused { since_ms } => ReasonBody { since_ms: Some(since_ms), ..body },
        Reason::NoWorker { is_payload } => ReasonBody { is_payload: Some(is_payload), ..body },
        Reason::Closed { workers } => ReasonBody { workers: Some(workers), ..body },
        Reason::NoWorkerWithTags { tags, missing, workers } => {
            ReasonBody { tags: Some(tags), missing: Some(missing), workers: Some(workers), ..body }
        }
        Reason::AtLimit { running, limit } => {
            ReasonBody { running: Some(running), limit: Some(limit), ..body }
        }
        Reason::Rate { until_ms, rate } => {
            ReasonBody { until_ms: Some(until_ms), rate: Some(rate), ..body }
        }
        Reason::Full { workers, running, slots } => ReasonBody {
            workers: Some(workers),
            running: Some(running),
            slots: Some(slots),
            ..body
        },
        Reason::Behind { priority, ahead, higher, is_more } => ReasonBody {
            priority: Some(priority),
            ahead: Some(ahead),
            higher: Some(higher),
            is_more: Some(is_more),
            ..body
        },
        Reason::Interrupted { times, lasted_ms, limit } => {
            ReasonBody { times: Some(times), lasted_ms: Some(lasted_ms), limit, ..body }
        }
        Reason::Running { worker, since_ms, fence, attempt, timeout_ms, chosen } => ReasonBody {
            worker: Some(worker),
            since_ms: Some(since_ms),
            fence: Some(fence),
            attempt: Some(attempt),
            timeout_ms,
            chosen: Some(chosen),
            ..body
        },
        Reason::Ended { since_ms, attempt, worker, exit_code, error } => ReasonBody {
            since_ms: Some(since_ms),
            attempt: Some(attempt),
            worker,
            exit_code,
            error,
            ..body
        },
        Reason::Next => body,
        Reason::Other { .. } => with_details(body, details.clone()),
    }
}

fn with_details(body: ReasonBody, details: Details) -> ReasonBody {
    ReasonBody {
        group: details.group,
        since_ms: details.since_ms,
        until_ms: details.until_ms,
        rate: details.rate,
        running: details.running,
        limit: details.limit,
        job: details.job,
        jobs: details.jobs,
        worker: details.worker,
        workers: details.workers,
        timeout_ms: details.timeout_ms,
        ahead: details.ahead,
        is_more: details.is_more,
        more: details.more,
        failed: details.failed,
        submitted: details.submitted,
        combinations: details.combinations,
        groups: details.groups,
        queues: details.queues,
        lease_ms: details.lease_ms,
        ..body
    }
}

/// Falls back to the reason's text if its name is unknown or a required key is missing.
fn known(body: ReasonBody) -> DetailedReason {
    if let Some(reason) = typed(body.clone()) {
        return reason.into();
    }
    let details = Details {
        group: body.group,
        since_ms: body.since_ms,
        until_ms: body.until_ms,
        rate: body.rate,
        running: body.running,
        limit: body.limit,
        job: body.job,
        jobs: body.jobs,
        worker: body.worker,
        workers: body.workers,
        timeout_ms: body.timeout_ms,
        ahead: body.ahead,
        is_more: body.is_more,
        more: body.more,
        failed: body.failed,
        submitted: body.submitted,
        combinations: body.combinations,
        groups: body.groups,
        queues: body.queues,
        lease_ms: body.lease_ms,
    };
    DetailedReason::other(&body.reason, body.text, details)
}

fn typed(body: ReasonBody) -> Option<Reason> {
    Some(match body.reason.as_str() {
        "delayed" => Reason::Delayed { until_ms: body.until_ms? },
        "retry" => Reason::Retry {
            attempt: body.attempt?,
            until_ms: body.until_ms,
            exit_code: body.exit_code,
            error: body.error.unwrap_or_default(),
        },
        "after" => Reason::After {
            job: body.job?,
            status: body.status,
            worker: body.worker,
            more: body.more.unwrap_or_default(),
        },
        "batch" => Reason::Batch {
            open: body.open?,
            submitted: body.submitted?,
            is_closed: body.is_closed.unwrap_or_default(),
        },
        "queue_paused" => Reason::Paused { since_ms: body.since_ms? },
        "no_worker" => Reason::NoWorker { is_payload: body.is_payload? },
        "workers_closed" => Reason::Closed { workers: body.workers? },
        "no_worker_with_tags" => Reason::NoWorkerWithTags {
            tags: body.tags?,
            missing: body.missing.unwrap_or_default(),
            workers: body.workers?,
        },
        "queue_at_limit" => Reason::AtLimit { running: body.running?, limit: body.limit? },
        "queue_rate" => Reason::Rate { until_ms: body.until_ms?, rate: body.rate? },
        "workers_full" => {
            Reason::Full { workers: body.workers?, running: body.running?, slots: body.slots? }
        }
        "behind" => Reason::Behind {
            priority: body.priority?,
            ahead: body.ahead?,
            higher: body.higher?,
            is_more: body.is_more.unwrap_or_default(),
        },
        "next" => Reason::Next,
        "expires" => Reason::Expires { until_ms: body.until_ms? },
        "interrupted" => Reason::Interrupted {
            times: body.times?,
            lasted_ms: body.lasted_ms?,
            limit: body.limit,
        },
        "running" => Reason::Running {
            worker: body.worker?,
            since_ms: body.since_ms?,
            fence: body.fence?,
            attempt: body.attempt?,
            timeout_ms: body.timeout_ms,
            chosen: body.chosen?,
        },
        "ended" => Reason::Ended {
            since_ms: body.since_ms?,
            attempt: body.attempt?,
            worker: body.worker,
            exit_code: body.exit_code,
            error: body.error,
        },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_of_a_newer_program_keeps_its_sentence() {
        let body = ReasonBody {
            reason: "moon_phase".into(),
            text: "The moon is waning.".into(),
            ..ReasonBody::default()
        };
        let other = Reason::Other { name: "moon_phase".into(), text: "The moon is waning.".into() };
        assert_eq!(known(body).reason, other);
        // A known reason with missing keys also keeps its text.
        let body =
            ReasonBody { reason: "delayed".into(), text: "Later.".into(), ..ReasonBody::default() };
        assert_eq!(
            known(body).reason,
            Reason::Other { name: "delayed".into(), text: "Later.".into() }
        );
    }
}

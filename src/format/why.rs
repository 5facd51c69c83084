//! The output of `why`, as JSON and as one sentence per reason.

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::format::display::moment;
use crate::format::number::{EXACT_MAX, Number};
use crate::jobs::job::Status;
use crate::jobs::reason::{DetailedExplanation, JobReason, ReasonKeys, roughly};

/// The reasons why a job has its status, most important first.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Why")]
pub struct WhyShape {
    id: String,
    queue: String,
    #[schemars(with = "Status")]
    status: &'static str,
    now_ms: Number,
    index: Number,
    #[schemars(with = "Vec<ReasonShape>")]
    reasons: Vec<Value>,
}

/// One reason. The keys other than `reason` and `text` depend on its kind.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Reason")]
struct ReasonShape {
    #[serde(flatten)]
    details: ReasonKeys,
    /// The id in `job`, as text.
    #[serde(skip_serializing_if = "Option::is_none")]
    job_id: Option<String>,
    /// The first few jobs that hold the slots, or that form the deadlock.
    #[serde(skip_serializing_if = "Option::is_none")]
    job_ids: Option<Vec<String>>,
}

/// Formats a reason as a sentence, and appends the reason's time, if any.
pub(crate) fn format_reason_with_time(why: &DetailedExplanation, reason: &JobReason) -> String {
    let sentence = why.format_reason(reason);
    match reason.time_to_display().map(moment).filter(|at| !at.is_empty()) {
        Some(at) => format!("{sentence} ({at})"),
        None => sentence,
    }
}

/// Returns one line per reason, and another for the times of a worker that is out of contact.
pub(crate) fn explanation_lines(why: &DetailedExplanation) -> Vec<String> {
    let now = why.now_ms;
    let mut all = Vec::new();
    for reason in &why.reasons {
        all.push(format_reason_with_time(why, reason));
        if let JobReason::OutOfContact { since_ms: since, until_ms: Some(until), .. } = *reason {
            let expiry = match until > now {
                true => format!("expires in {}", roughly(until.since(now))),
                false => "is due to expire".into(),
            };
            all.push(format!(
                "Contact was lost {} ago ({}). The lease {expiry} ({}).",
                roughly(now.since(since)),
                moment(since),
                moment(until)
            ));
        }
    }
    all
}

impl WhyShape {
    pub(crate) fn new(why: &DetailedExplanation) -> Self {
        let object = |mut details: ReasonKeys| {
            let job_ids =
                details.jobs.take().map(|ids| ids.iter().map(ToString::to_string).collect());
            let reason =
                ReasonShape { job_id: details.job.map(|id| id.to_string()), job_ids, details };
            stringify_large_numbers(
                serde_json::to_value(reason).expect("a reason is a map of strings and numbers"),
            )
        };
        Self {
            id: why.id.to_string(),
            queue: why.queue.to_string(),
            status: why.status.as_str(),
            now_ms: Number(why.now_ms.0),
            index: Number(why.index.0),
            reasons: why.wire_reasons().map(object).collect(),
        }
    }
}

/// Converts large numbers to strings, as [`Number`] does.
fn stringify_large_numbers(value: Value) -> Value {
    match value {
        Value::Number(number) if number.as_u64().is_some_and(|it| it > EXACT_MAX) => {
            Value::String(number.to_string())
        }
        Value::Array(items) => {
            Value::Array(items.into_iter().map(stringify_large_numbers).collect())
        }
        Value::Object(pairs) => Value::Object(
            pairs.into_iter().map(|(key, value)| (key, stringify_large_numbers(value))).collect(),
        ),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value,
    }
}

//! The output of `why`, as JSON and as one sentence per reason.

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::format::display::moment;
use crate::format::number::{EXACT_MAX, Number};
use crate::jobs::job::Status;
use crate::jobs::reason::details::DetailedExplanation;
use crate::jobs::reason::{Explanation, OUT_OF_CONTACT, roughly};
use crate::wire::reasons::{self, ReasonBody};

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
    details: ReasonBody,
    /// The id in `job`, as text.
    #[serde(skip_serializing_if = "Option::is_none")]
    job_id: Option<String>,
    /// The first few jobs that hold the slots, or that form the deadlock.
    #[serde(skip_serializing_if = "Option::is_none")]
    job_ids: Option<Vec<String>>,
}

/// Formats each reason as a sentence, and appends the reason's time, if any.
#[must_use]
pub fn lines(explanation: &Explanation) -> Vec<String> {
    let line = |reason| {
        let sentence = explanation.sentence(reason);
        match reason.time().map(moment).filter(|at| !at.is_empty()) {
            Some(at) => format!("{sentence} ({at})"),
            None => sentence,
        }
    };
    explanation.reasons.iter().map(line).collect()
}

/// Like [`lines`], and adds the times of a worker that is out of contact.
pub(crate) fn detailed_lines(why: &DetailedExplanation) -> Vec<String> {
    let now = why.plain.now_ms;
    let mut all = Vec::new();
    for (line, (reason, details)) in lines(&why.plain).into_iter().zip(why.reasons()) {
        all.push(line);
        let times = details.since_ms.zip(details.until_ms);
        all.extend(times.filter(|_| reason.name() == OUT_OF_CONTACT).map(|(since, until)| {
            let expiry = match until > now {
                true => format!("expires in {}", roughly(until.since(now))),
                false => "is due to expire".into(),
            };
            format!(
                "Contact was lost {} ago ({}). The lease {expiry} ({}).",
                roughly(now.since(since)),
                moment(since),
                moment(until)
            )
        }));
    }
    all
}

impl From<&Explanation> for WhyShape {
    fn from(explanation: &Explanation) -> Self {
        Self::new(&explanation.clone().into())
    }
}

impl WhyShape {
    pub(crate) fn new(why: &DetailedExplanation) -> Self {
        let explanation = &why.plain;
        let object = |mut details: ReasonBody| {
            let job_ids =
                details.jobs.take().map(|ids| ids.iter().map(ToString::to_string).collect());
            let reason =
                ReasonShape { job_id: details.job.map(|id| id.to_string()), job_ids, details };
            exact(serde_json::to_value(reason).expect("a reason is a map of strings and numbers"))
        };
        Self {
            id: explanation.id.to_string(),
            queue: explanation.queue.to_string(),
            status: explanation.status.as_str(),
            now_ms: Number(explanation.now_ms.0),
            index: Number(explanation.index.0),
            reasons: reasons::flat(why).into_iter().map(object).collect(),
        }
    }
}

/// Converts large numbers to strings, as [`Number`] does.
fn exact(value: Value) -> Value {
    match value {
        Value::Number(number) if number.as_u64().is_some_and(|it| it > EXACT_MAX) => {
            Value::String(number.to_string())
        }
        Value::Array(items) => Value::Array(items.into_iter().map(exact).collect()),
        Value::Object(pairs) => {
            Value::Object(pairs.into_iter().map(|(key, value)| (key, exact(value))).collect())
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value,
    }
}

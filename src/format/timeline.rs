//! A job's history as a list of events.

use schemars::{JsonSchema, Schema};
use serde::Serialize;
use serde_json::{Value, json};

use crate::format::number::Number;
use crate::jobs::job::cause::Cause;
use crate::jobs::job::signals::SignalState;
use crate::jobs::job::{AttemptView, JobView, Status};
use crate::types::{Fence, Millis};

/// An event in a job's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(tag = "event", rename_all = "snake_case")]
#[schemars(rename = "TimelineEvent")]
pub enum Event {
    #[schemars(title = "TimelineSubmitted")]
    Submitted { at_ms: Number },
    /// The submit specified a later start time.
    #[schemars(title = "TimelineHeld")]
    Held { until_ms: Number },
    #[schemars(title = "TimelineAttempt", transform = add_cause_property)]
    Attempt {
        /// Starts at 1.
        attempt: u32,
        /// `None` if the attempt never started.
        worker: Option<String>,
        fence: Option<Number>,
        started_ms: Option<Number>,
        /// `None` while the attempt is running.
        ended_ms: Option<Number>,
        exit_code: Option<i32>,
        error: Option<String>,
        /// A note about an attempt that completed.
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<String>,
    },
    /// The job is currently pending.
    #[schemars(title = "TimelineWaits")]
    Waits {
        /// `None` if the job is not delayed.
        until_ms: Option<Number>,
    },
    #[schemars(title = "TimelineEnded")]
    Ended {
        at_ms: Number,
        #[schemars(with = "Status")]
        status: &'static str,
    },
}

/// An [`Event`] with the keys that it has gained since its release.
#[derive(Clone, Debug, Serialize)]
pub(super) struct EventShape {
    #[serde(flatten)]
    event: Event,
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<&'static str>,
}

impl From<Event> for EventShape {
    fn from(event: Event) -> Self {
        let Event::Attempt { error: Some(error), exit_code, .. } = &event else {
            return Self { event, cause: None };
        };
        let cause = Some(Cause::classify(error, *exit_code).as_str());
        Self { event, cause }
    }
}

fn add_cause_property(schema: &mut Schema) {
    if let Some(keys) = schema.get_mut("properties").and_then(Value::as_object_mut) {
        let description = "Why the attempt failed, with the values of a job's `cause`.";
        keys.insert("cause".into(), json!({"type": "string", "description": description}));
    }
}

#[must_use]
pub fn timeline(job: &JobView) -> Vec<Event> {
    let number = |at: Millis| Number(at.0);
    let mut events = vec![Event::Submitted { at_ms: number(job.created_ms) }];
    if let Some(until) = asked_until(job) {
        events.push(Event::Held { until_ms: number(until) });
    }
    let mut fence_before = None;
    for past in &job.past {
        events.push(past_attempt_event(past, fence_before));
        fence_before = Some(past.fence);
    }
    // A pending job still records its last worker, so use the fence to detect a new attempt.
    let has_begun =
        job.status != Status::Pending && job.fence.is_some() && job.fence != fence_before;
    if has_begun {
        let (error, note) = error_and_note(job);
        events.push(Event::Attempt {
            attempt: job.attempt,
            worker: job.worker.as_ref().map(ToString::to_string),
            fence: job.fence.map(|fence| Number(fence.0)),
            started_ms: job.started_ms.map(number),
            ended_ms: job.finished_ms.map(number),
            exit_code: job.exit_code,
            error,
            note,
        });
    }
    if job.status == Status::Pending {
        events.push(Event::Waits { until_ms: job.held_ms.map(number) });
    }
    if let Some(at) = job.finished_ms {
        events.push(Event::Ended { at_ms: number(at), status: job.status.as_str() });
    }
    events
}

/// Omits the last attempt of a job that was cancelled during a wait. That attempt has no recorded
/// end, and would seem to have run until the cancellation.
pub(crate) fn view_without_cancelled_wait(job: &JobView) -> JobView {
    let signals = &job.record().signals;
    let was_waiting =
        job.status == Status::Cancelled && signals.iter().any(|it| it.state == SignalState::Open);
    JobView { fence: job.fence.filter(|_| !was_waiting), ..job.clone() }
}

fn past_attempt_event(past: &AttemptView, fence_before: Option<Fence>) -> Event {
    let has_begun = past.fence != Fence(0) && Some(past.fence) != fence_before;
    Event::Attempt {
        attempt: past.attempt,
        worker: past.worker.as_ref().filter(|_| has_begun).map(ToString::to_string),
        fence: has_begun.then_some(Number(past.fence.0)),
        started_ms: has_begun.then_some(Number(past.started_ms.0)),
        ended_ms: Some(Number(past.ended_ms.0)),
        exit_code: past.exit_code,
        error: (!past.error.is_empty()).then(|| past.error.clone()),
        note: None,
    }
}

/// Returns a job's error and note, which share one field of the job record. A failed job has an
/// error. A completed job has a note if its worker killed leftover processes.
#[must_use]
pub fn error_and_note(job: &JobView) -> (Option<String>, Option<String>) {
    match job.status {
        Status::Completed => (None, job.error.clone()),
        Status::Pending | Status::Running | Status::Failed | Status::Cancelled => {
            (job.error.clone(), None)
        }
    }
}

/// Returns the start time that the submit specified, if any.
pub fn asked_until(job: &JobView) -> Option<Millis> {
    job.options.as_deref()?.requested_start_ms(job.created_ms).filter(|at| *at > job.created_ms)
}

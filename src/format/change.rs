//! The JSON form of a change, and descriptions of queue rule changes.

use schemars::JsonSchema;
use serde::Serialize;

use crate::format::number::Number;
use crate::jobs::change::{Change, Event, GroupRule, What};
use crate::jobs::duration::format_ms;
use crate::jobs::groups::{ExceptionChange, GroupRuleChange};
use crate::jobs::intake::Intake;
use crate::jobs::queue_rules::QueueChange;
use crate::types::{Millis, QueueName, WorkerId};

/// A change, as `watch` prints it.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Event")]
#[schemars(description = "A change of a job, queue, worker or cron.")]
pub struct EventShape<'a> {
    /// `INDEX.N`, which is the same on every node. To resume, pass it as `after`.
    position: String,
    index: Number,
    n: u32,
    now_ms: Number,
    #[schemars(with = "What")]
    what: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    queue: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    attempt: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    worker: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fence: Option<Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    exit_code: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    held_ms: Option<Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rule: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Intake>")]
    intake: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    percent: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cron: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    slot_ms: Option<Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_ms: Option<Number>,
}

impl<'a> From<&'a Event> for EventShape<'a> {
    fn from(event: &'a Event) -> Self {
        let Event { position, now_ms, change } = event;
        let (report, cron) = (change.progress.as_ref(), change.cron.as_ref());
        // On a completed job, `error` holds a note (see `timeline::error_and_note`).
        let (error, note) = if change.what == What::Completed {
            (None, change.error.as_deref())
        } else {
            (change.error.as_deref(), report.map(|report| report.note.as_str()))
        };
        let number = |at: Option<Millis>| at.map(|at| Number(at.0));
        Self {
            position: position.to_string(),
            index: Number(position.index.0),
            n: position.n,
            now_ms: Number(now_ms.0),
            what: change.what.as_str(),
            job: change.job.map(|job| job.to_string()),
            queue: change.queue.as_ref().map(QueueName::as_str),
            attempt: change.attempt,
            priority: change.priority,
            worker: change.worker.as_ref().map(WorkerId::as_str),
            fence: change.fence.map(|fence| Number(fence.0)),
            exit_code: change.exit_code,
            error,
            held_ms: change.held_ms.map(|at| Number(at.0)),
            rule: describe_rule(change),
            intake: change.intake.map(Intake::as_str),
            percent: report.map(|report| report.percent),
            note,
            cron: cron.map(|cron| cron.name.as_str()),
            slot_ms: number(cron.and_then(|cron| cron.slot_ms)),
            next_ms: number(cron.and_then(|cron| cron.next_ms)),
        }
    }
}

/// Describes the new rule of a queue or of its groups, if the change has one.
pub(crate) fn describe_rule(change: &Change) -> Option<String> {
    let limit = |limit| rule_in_words(&QueueChange::Limit(limit));
    let rate = |rate| rule_in_words(&QueueChange::Rate(rate));
    Some(match change.group_rule.as_deref() {
        None => rule_in_words(change.rule.as_deref()?),
        Some(GroupRule::All(rule)) => match *rule {
            GroupRuleChange::Limit(new) => format!("{} per group", limit(new)),
            GroupRuleChange::OrderedLimit(new) => format!("limit {new} per group, ordered"),
            GroupRuleChange::Rate(new) => format!("{} per group", rate(new)),
        },
        Some(GroupRule::One { group, change }) => {
            let rule = match *change {
                ExceptionChange::Limit(new) => limit(new),
                ExceptionChange::DefaultLimit => "limit default".into(),
                ExceptionChange::Rate(new) => rate(new),
                ExceptionChange::DefaultRate => "rate default".into(),
            };
            format!("{rule} for group {group}")
        }
    })
}

#[must_use]
pub fn rule_in_words(change: &QueueChange) -> String {
    match change {
        QueueChange::Pause => "pause".into(),
        QueueChange::Resume => "resume".into(),
        QueueChange::Drain => "drain".into(),
        QueueChange::Limit(None) => "limit none".into(),
        QueueChange::Limit(Some(limit)) => format!("limit {limit}"),
        QueueChange::Rate(None) => "rate none".into(),
        QueueChange::Retain(None) => "retain none".into(),
        QueueChange::Retain(Some(rule)) => format!("retain {}", rule.in_words()),
        QueueChange::Rate(Some(rate)) => format!("rate {}/{}", rate.count, format_ms(rate.per_ms)),
    }
}

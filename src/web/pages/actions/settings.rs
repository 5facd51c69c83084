//! Changes queues, workers, crons, batches and the leader.

use maud::html;

use crate::format::display::finished_callback_note;
use crate::format::queue_rules;
use crate::jobs::cron::CronChange;
use crate::jobs::intake::Intake;
use crate::jobs::queue_rules::QueueChange;
use crate::jobs::reason::format_count;
use crate::types::{CronName, JobId, NodeId, QueueName, WorkerId};
use crate::web::pages::actions::submit::redirect_to_new_job;
use crate::web::pages::actions::{Confirmation, Outcome, require_field, unknown_action_error};
use crate::web::query::Query;
use crate::web::request::{Call, new_id};
use crate::wire::message::Refusal;

pub(super) fn build_confirmation(form: &mut Query, action: &str) -> Result<Confirmation, Refusal> {
    let (field, verb, explanation) = match action {
        "drain" => (
            "queue",
            "Drain queue",
            "The queue rejects new jobs until you resume it. Its existing jobs still run.",
        ),
        "remove-group-limit" => (
            "queue",
            "Remove the limit per group of queue",
            "Any number of a group's jobs can then run at the same time, and in any order.",
        ),
        "drain-worker" => (
            "worker",
            "Drain worker",
            "The worker accepts no new jobs, and exits when its running jobs have finished.",
        ),
        "forget-worker" => (
            "worker",
            "Forget worker",
            "The leases of its detached attempts expire now. Make sure that its host is off: \
             otherwise those jobs may run twice at the same time.",
        ),
        "remove-cron" => (
            "cron",
            "Delete cron",
            "The schedule is deleted, but its jobs remain. This cannot be undone.",
        ),
        "close" => (
            "id",
            "Close batch",
            "The callback runs as soon as all jobs in the batch have finished.",
        ),
        _ => return Err(unknown_action_error(action)),
    };
    let target = require_field(form.text(field)?, field)?;
    form.end()?;
    Ok(Confirmation {
        label: if field == "id" { verb.into() } else { format!("{verb} {target}") },
        explanation: html! { p { (explanation) } },
        is_destructive: matches!(action, "remove-cron" | "forget-worker"),
        fields: vec![("do", action.into()), (field, target)],
    })
}

pub(super) async fn perform_settings_action(
    call: &Call,
    form: &mut Query,
    action: &str,
) -> Result<Outcome, Refusal> {
    match action {
        "pause" | "resume" | "drain" | "limit" | "rate" => change_queue(call, form, action).await,
        "group-limit" | "remove-group-limit" | "group-rate" => {
            change_group_rules(call, form, action).await
        }
        "quiet" | "drain-worker" | "resume-worker" => change_worker(call, form, action).await,
        "forget-worker" => {
            let worker: WorkerId = require_field(form.get("worker")?, "worker")?;
            form.end()?;
            let expired = call.client().forget_worker(worker.clone()).await?;
            let leases = format_count(expired, "lease", "leases");
            Ok(Outcome::Done(format!("Expired {leases} of worker {worker}.")))
        }
        "pause-cron" | "resume-cron" | "remove-cron" | "trigger" => {
            change_cron(call, form, action).await
        }
        "close" => {
            let id: JobId = require_field(form.get("id")?, "id")?;
            form.end()?;
            let (_, status) = call.client().close_batch_with_status(id).await?;
            let note = status.and_then(finished_callback_note).unwrap_or_default();
            Ok(Outcome::Done(format!("Batch closed{note}.")))
        }
        "lead" => {
            let node = form.get("node")?.map(NodeId);
            form.end()?;
            let to = call.client().transfer(node).await?;
            Ok(Outcome::Done(format!("Transferring leadership to node {to}.")))
        }
        _ => Err(unknown_action_error(action)),
    }
}

async fn change_queue(call: &Call, form: &mut Query, action: &str) -> Result<Outcome, Refusal> {
    let queue: QueueName = require_field(form.get("queue")?, "queue")?;
    let value = form.text("value")?.unwrap_or_default();
    let value = value.trim();
    form.end()?;
    let rule = |name: &str, change: Result<QueueChange, String>| {
        let result = if value == "none" { "removed".into() } else { format!("set to {value}") };
        let message = format!("{name} of queue {queue} {result}.");
        change.map(|change| (change, message)).map_err(Refusal::invalid)
    };
    let (change, message) = match action {
        "pause" => (QueueChange::Pause, format!("Queue {queue} paused.")),
        "drain" => (QueueChange::Drain, format!("Queue {queue} is draining.")),
        "limit" => rule("Concurrency limit", queue_rules::limit(value))?,
        "rate" => rule("Rate limit", queue_rules::rate(value))?,
        _ => (QueueChange::Resume, format!("Queue {queue} resumed.")),
    };
    call.client().change_queue(queue, change).await?;
    Ok(Outcome::Done(message))
}

async fn change_group_rules(
    call: &Call,
    form: &mut Query,
    action: &str,
) -> Result<Outcome, Refusal> {
    let queue: QueueName = require_field(form.get("queue")?, "queue")?;
    let (value, is_ordered) = (form.text("value")?, form.text("ordered")?.is_some());
    let value = value.as_deref().unwrap_or_default().trim();
    form.end()?;
    let change = match action {
        "group-limit" => queue_rules::limit(value),
        "group-rate" => queue_rules::rate(value),
        _ => Ok(QueueChange::Limit(None)),
    };
    let change = change.and_then(|change| queue_rules::to_group_rule(change, is_ordered));
    let change = change.map_err(Refusal::invalid)?;
    call.client().change_group_rules(queue.clone(), change).await?;
    Ok(Outcome::Done(format!("Queue {queue} now has {}.", change.in_words())))
}

async fn change_worker(call: &Call, form: &mut Query, action: &str) -> Result<Outcome, Refusal> {
    let worker: WorkerId = require_field(form.get("worker")?, "worker")?;
    form.end()?;
    let (intake, result) = match action {
        "quiet" => (Intake::Quiet, "is quiet, and accepts no new jobs"),
        "drain-worker" => (Intake::Drain, "is draining"),
        _ => (Intake::Open, "resumed"),
    };
    call.client().change_worker(worker.clone(), intake).await?;
    Ok(Outcome::Done(format!("Worker {worker} {result}.")))
}

async fn change_cron(call: &Call, form: &mut Query, action: &str) -> Result<Outcome, Refusal> {
    let cron: CronName = require_field(form.get("cron")?, "cron")?;
    form.end()?;
    let change = match action {
        "pause-cron" => CronChange::Pause,
        "resume-cron" => CronChange::Resume,
        "remove-cron" => CronChange::Remove,
        _ => CronChange::Trigger(new_id()),
    };
    call.client().change_cron(cron.clone(), change).await?;
    Ok(match change {
        CronChange::Pause => Outcome::Done(format!("Cron {cron} paused.")),
        CronChange::Resume => Outcome::Done(format!("Cron {cron} resumed.")),
        CronChange::Remove => {
            Outcome::Redirect { message: format!("Cron {cron} deleted."), to: "crons".into() }
        }
        CronChange::Trigger(id) => redirect_to_new_job(call, id).await,
    })
}

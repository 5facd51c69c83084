//! Changes queues, workers, crons, batches and the leader.

use std::sync::Arc;

use maud::html;

use crate::format::display::finished_callback_note;
use crate::format::queue_rules;
use crate::jobs::cron::CronChange;
use crate::jobs::intake::Intake;
use crate::jobs::queue_rules::QueueChange;
use crate::jobs::reason::format_count;
use crate::net::replica_queries;
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::machine::Machine;
use crate::queue::queues::Rules;
use crate::types::{CronName, JobId, NodeId, QueueName, WorkerId};
use crate::web::pages::actions::submit::redirect_to_new_job;
use crate::web::pages::actions::{Confirmation, Outcome, require_field, unknown_action_error};
use crate::web::pages::widgets::display::format_job_count;
use crate::web::query::Query;
use crate::web::request::{Call, new_id};
use crate::wire::message::{Code, Refusal};
use crate::wire::reads::Consistency;

pub(super) async fn build_confirmation(
    call: &Call,
    form: &mut Query,
    action: &str,
) -> Result<Confirmation, Refusal> {
    let (field, verb, explanation) = match action {
        "drain" => return confirm_queue_drain(call, form).await,
        "drain-worker" => return confirm_worker_drain(call, form).await,
        "remove-group-limit" => (
            "queue",
            "Remove the limit per group of queue",
            "Any number of a group's jobs can then run at the same time, and in any order.",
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

async fn confirm_queue_drain(call: &Call, form: &mut Query) -> Result<Confirmation, Refusal> {
    let queue: QueueName = require_field(form.get("queue")?, "queue")?;
    form.end()?;
    let is_paused = current_rules(call, &queue).await?.paused_ms.is_some();
    let explanation = html! {
        p {
            "The queue rejects new jobs until you resume it."
            @if !is_paused { " Its existing jobs still run." }
        }
        @if is_paused { p .notice {
            "The queue is paused, so its pending jobs do not start, and Resume ends both the pause "
            "and the drain. To empty the queue, resume it first, and then drain it."
        } }
    };
    Ok(Confirmation {
        label: format!("Drain queue {queue}"),
        explanation,
        is_destructive: false,
        fields: vec![("do", "drain".into()), ("queue", queue.to_string())],
    })
}

async fn confirm_worker_drain(call: &Call, form: &mut Query) -> Result<Confirmation, Refusal> {
    let worker: WorkerId = require_field(form.get("worker")?, "worker")?;
    form.end()?;
    let is_quiet =
        current_worker(call, &worker).await?.is_some_and(|it| it.intake == Intake::Quiet);
    let explanation = html! {
        p {
            @if worker.is_built_in() {
                "The worker accepts no new jobs until you resume it or restart its node. It is "
                "part of that node, so it does not exit."
            } @else {
                "The worker accepts no new jobs, and exits when its running jobs have finished."
            }
        }
        @if is_quiet { p .notice {
            "The worker is then no longer quiet, so it accepts jobs after a restart."
        } }
    };
    Ok(Confirmation {
        label: format!("Drain worker {worker}"),
        explanation,
        is_destructive: false,
        fields: vec![("do", "drain-worker".into()), ("worker", worker.to_string())],
    })
}

/// Reads a queue's rules, which the response to a change does not include.
async fn current_rules(call: &Call, queue: &QueueName) -> Result<Rules, Refusal> {
    let queue = queue.clone();
    let read = move |machine: &Machine| machine.rules(&queue).copied().unwrap_or_default();
    replica_queries::queue(&call.ctx, Consistency::Linearizable, read).await
}

async fn current_worker(call: &Call, id: &WorkerId) -> Result<Option<Arc<Worker>>, Refusal> {
    let id = id.clone();
    let read = move |machine: &Machine| machine.worker(&id).cloned();
    replica_queries::queue(&call.ctx, Consistency::Linearizable, read).await
}

pub(super) async fn perform_settings_action(
    call: &Call,
    form: &mut Query,
    action: &str,
) -> Result<Outcome, Refusal> {
    match action {
        "pause" | "resume" | "drain" => change_queue_state(call, form, action).await,
        "limit" | "rate" => change_queue_limit(call, form, action).await,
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

async fn change_queue_state(
    call: &Call,
    form: &mut Query,
    action: &str,
) -> Result<Outcome, Refusal> {
    let queue: QueueName = require_field(form.get("queue")?, "queue")?;
    form.end()?;
    let before = current_rules(call, &queue).await?;
    let change = match action {
        "pause" => QueueChange::Pause,
        "drain" => QueueChange::Drain,
        _ => QueueChange::Resume,
    };
    let counts = call.client().change_queue(queue.clone(), change).await?;
    let (pending, running) = (counts.pending, counts.running);
    let result = match (action, before.paused_ms, before.draining_ms) {
        ("pause", ..) if running == 0 => "paused".into(),
        ("pause", ..) => format!("paused, with {} still running", format_job_count(running)),
        ("drain", Some(_), _) => {
            format!("is draining but paused, so it holds {} pending", format_job_count(pending))
        }
        ("drain", ..) => format!("is draining, with {} left", format_job_count(pending + running)),
        (_, _, Some(_)) => "resumed. Its drain has ended, so it accepts new jobs".into(),
        (_, Some(_), None) => "resumed".into(),
        (_, None, None) => "was neither paused nor draining".into(),
    };
    Ok(Outcome::Done(format!("Queue {queue} {result}.")))
}

async fn change_queue_limit(
    call: &Call,
    form: &mut Query,
    action: &str,
) -> Result<Outcome, Refusal> {
    let queue: QueueName = require_field(form.get("queue")?, "queue")?;
    let value = form.text("value")?.unwrap_or_default();
    let value = value.trim();
    form.end()?;
    let (name, change) = match action {
        "limit" => ("Concurrency limit", queue_rules::limit(value)),
        _ => ("Rate limit", queue_rules::rate(value)),
    };
    call.client().change_queue(queue.clone(), change.map_err(Refusal::invalid)?).await?;
    let result = if value == "none" { "removed".into() } else { format!("set to {value}") };
    Ok(Outcome::Done(format!("{name} of queue {queue} {result}.")))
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
    if is_ordered && change == Ok(QueueChange::Limit(None)) {
        return Err(Refusal::invalid(
            "ordered groups need a limit: enter one, or untick Ordered to remove the limit",
        ));
    }
    let change = change.and_then(|change| queue_rules::to_group_rule(change, is_ordered));
    let change = change.map_err(Refusal::invalid)?;
    call.client().change_group_rules(queue.clone(), change).await?;
    Ok(Outcome::Done(format!("Queue {queue} now has {}.", change.in_words())))
}

async fn change_worker(call: &Call, form: &mut Query, action: &str) -> Result<Outcome, Refusal> {
    let worker: WorkerId = require_field(form.get("worker")?, "worker")?;
    form.end()?;
    let is_live =
        current_worker(call, &worker).await?.is_some_and(|it| it.state == WorkerState::Live);
    let (intake, result) = match action {
        "quiet" => (Intake::Quiet, "is quiet, and accepts no new jobs"),
        "drain-worker" => (Intake::Drain, "is draining"),
        _ if is_live => (Intake::Open, "resumed"),
        _ => (Intake::Open, "is not running, but accepts jobs when it starts again"),
    };
    let running = call.client().change_worker(worker.clone(), intake).await?;
    let rest = match running {
        1.. if !intake.is_open() => format!(" It still runs {}.", format_job_count(running.into())),
        _ => String::new(),
    };
    Ok(Outcome::Done(format!("Worker {worker} {result}.{rest}")))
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
    let changed = call.client().change_cron(cron.clone(), change).await?;
    Ok(match change {
        CronChange::Pause => Outcome::Done(format!("Cron {cron} paused.")),
        CronChange::Resume => Outcome::Done(format!("Cron {cron} resumed.")),
        CronChange::Remove => {
            Outcome::Redirect { message: format!("Cron {cron} deleted."), to: "crons".into() }
        }
        CronChange::Trigger(id) => match changed.job.filter(|job| *job != id) {
            None => redirect_to_new_job(call, id).await,
            Some(holder) => {
                let message =
                    format!("Not submitted: job {holder} holds the unique key of cron {cron}.");
                Outcome::Duplicate { refusal: Refusal::new(Code::AlreadyExists, message), holder }
            }
        },
    })
}

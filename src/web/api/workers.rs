//! API routes that manage workers, and the worker protocol over HTTP.
//!
//! A worker in any language can register, reserve jobs, send heartbeats and report. Fences apply to
//! HTTP workers as to all other workers.

use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use serde::{Deserialize, Serialize};

use crate::clock;
use crate::format::json::{BodyShape, SetupShape, WorkerShape};
use crate::format::new_job::decoded;
use crate::format::number::Number;
use crate::format::values;
use crate::jobs::command::{Registration, Release, StatusUpdate};
use crate::jobs::command_setup::Setup;
use crate::jobs::intake::Intake;
use crate::jobs::job::{
    Assignment, ERROR_BYTES_MAX, OUTPUT_BYTES_MAX, Serves, Verdict, WORKER_QUEUES_MAX,
    WORKER_SLOTS_MAX, exit_error,
};
use crate::jobs::metadata::Metadata;
use crate::jobs::next_step::{AttemptReport, NextStep};
use crate::jobs::options::{Options, Tags};
use crate::jobs::output_layout::Layout;
use crate::jobs::output_limit::KEEP_OUTPUT_BYTES_MAX;
use crate::jobs::queue_rules::in_words;
use crate::net::http::messages::Response;
use crate::net::replica_queries;
use crate::replica::reads::from_image::worker_view;
use crate::types::{
    CronName, Fence, GroupName, IdError, Incarnation, JobId, QueueName, Tag, WorkerId,
};
use crate::web::api::lossy_text::LossyText;
use crate::web::reads;
use crate::web::request::{Call, wait_ms};
use crate::web::response;
use crate::web::response::misplaced;
use crate::wire::message::{
    BATCH_UPDATES_MAX, HELD_MAX, RESERVE_JOBS_MAX, Refusal, Reply, Request, Withdrawn,
};
use crate::wire::reads::Consistency;
use crate::wire::refusal::cut;
use crate::wire::request::{BATCH_BYTES_MAX, update_bytes_max};

/// While a worker waits for jobs, the node sends the worker's heartbeats at this interval.
const BEAT_MS: u64 = 1000;

/// Maximum attempts to generate a new highest incarnation number.
const DRAWS_MAX: u32 = 4;

#[derive(Serialize)]
struct WorkersShape {
    workers: Vec<WorkerShape>,
    index: Number,
}

pub(super) async fn list(mut call: Call) -> Result<Response, Refusal> {
    let consistency = reads::consistency(&mut call.query)?;
    call.query.end()?;
    reads::json(&call.ctx, consistency, |machine| {
        let views = machine.workers().map(|worker| worker_view(worker));
        let workers: Vec<WorkerShape> = views.map(|view| WorkerShape::from(&view)).collect();
        Ok(WorkersShape { workers, index: Number(machine.applied_index().0) })
    })
    .await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct IntakeBody {
    intake: Intake,
}

pub(super) async fn patch(mut call: Call) -> Result<Response, Refusal> {
    let worker: WorkerId = call.name()?;
    call.query.end()?;
    let IntakeBody { intake } = call.object().await?;
    let running = call.client().change_worker(worker.clone(), intake).await?;
    let changed = serde_json::json!({
        "worker": worker.as_str(), "intake": intake.as_str(), "running": running
    });
    Ok(response::json(StatusCode::OK, &changed))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RegisterBody {
    queues: Vec<String>,
    #[serde(default = "one")]
    slots: u32,
    #[serde(default)]
    tags: Vec<String>,
    /// The incarnation whose jobs this process stopped after it lost contact with the cluster.
    #[serde(default)]
    gave_up: Option<Number>,
}

fn one() -> u32 {
    1
}

/// Registers a new incarnation of a worker, and returns its number.
pub(super) async fn register(mut call: Call) -> Result<Response, Refusal> {
    let worker: WorkerId = call.name()?;
    call.query.end()?;
    let RegisterBody { queues, slots, tags, gave_up } = call.object().await?;
    if !(1..=WORKER_SLOTS_MAX).contains(&slots) {
        return Err(Refusal::invalid(format!(
            "`slots` must be between 1 and {WORKER_SLOTS_MAX}, not {slots}"
        )));
    }
    if queues.is_empty() || queues.len() > WORKER_QUEUES_MAX {
        return Err(Refusal::invalid(format!("a worker needs 1 to {WORKER_QUEUES_MAX} queues")));
    }
    let wrong =
        |text: &str, why: &dyn std::fmt::Display| Refusal::invalid(format!("{text:?}: {why}"));
    let queues = queues
        .iter()
        .map(|name| QueueName::new(name).map_err(|error| wrong(name, &error)))
        .collect::<Result<Vec<_>, _>>()?;
    let tags = tags
        .iter()
        .map(|tag| Tag::new(tag).map_err(|error| wrong(tag, &error)))
        .collect::<Result<Vec<_>, _>>()?;
    let tags = Tags::new(tags);
    if let Some(fault) = tags.fault() {
        return Err(Refusal::invalid(fault));
    }
    let mut incarnation = Incarnation::first(clock::wall(), fastrand::u64(..));
    for _ in 0..DRAWS_MAX {
        let registration = Registration {
            worker: worker.clone(),
            incarnation,
            slots,
            serves: Serves::Payloads(queues.clone()),
            tags: tags.clone(),
            gave_up: gave_up.map(|number| Incarnation(number.0)),
        };
        match call.ask(Request::RegisterWorker(registration)).await {
            Ok(Reply::Registered) => {
                let registered = serde_json::json!({
                    "worker": worker.as_str(), "incarnation": Number(incarnation.0)
                });
                return Ok(response::json(StatusCode::OK, &registered));
            }
            Ok(_) => return Err(misplaced()),
            // The previous incarnation number came from a clock that was ahead. The rejection
            // contains the number to exceed.
            Err(refusal) if refusal.incarnation.is_some() => {
                incarnation = incarnation.next(refusal.incarnation, fastrand::u64(..));
            }
            Err(refusal) => return Err(refusal),
        }
    }
    Err(Refusal::unavailable(format!("{worker} is being registered concurrently; retry")))
}

/// Identifies an attempt.
#[derive(Deserialize)]
struct HeldBody {
    id: String,
    fence: Number,
}

impl HeldBody {
    fn pair(&self) -> Result<(JobId, Fence), Refusal> {
        let wrong = |error: IdError| Refusal::invalid(format!("{:?}: {error}", self.id));
        Ok((self.id.parse().map_err(wrong)?, Fence(self.fence.0)))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReserveBody {
    incarnation: Number,
    #[serde(default)]
    draining: bool,
    /// Only attempts with a higher fence are returned.
    #[serde(default)]
    after: Option<Number>,
    #[serde(default)]
    max: Option<u32>,
    #[serde(default)]
    wait: Option<String>,
}

/// An attempt assigned to a worker.
#[derive(Serialize)]
struct AssignedShape {
    id: String,
    queue: String,
    attempt: u32,
    fence: Number,
    timeout_ms: Option<Number>,
    group: Option<GroupName>,
    retries: u32,
    retries_left: u32,
    #[serde(skip_serializing_if = "Metadata::is_empty")]
    meta: Metadata,
    #[serde(skip_serializing_if = "Option::is_none")]
    keep_output: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cron: Option<CronName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    slot_ms: Option<Number>,
    #[serde(flatten)]
    setup: Option<SetupShape>,
    #[serde(flatten)]
    body: BodyShape,
}

impl From<&Assignment> for AssignedShape {
    fn from(assignment: &Assignment) -> Self {
        let Assignment { id, queue, attempt, fence, timeout_ms, body, setup, clean: _ } =
            assignment;
        let details = assignment.details();
        Self {
            id: id.to_string(),
            queue: queue.to_string(),
            attempt: *attempt,
            fence: Number(fence.0),
            timeout_ms: timeout_ms.map(Number),
            group: details.group.clone(),
            retries: details.retries,
            retries_left: details.retries_left,
            meta: details.meta.clone(),
            keep_output: details.keep_output,
            cron: details.cron.as_ref().map(|cron| cron.name.clone()),
            slot_ms: details.cron.as_ref().map(|cron| Number(cron.slot_ms.0)),
            setup: setup.clone().map(SetupShape),
            body: BodyShape::from(body),
        }
    }
}

#[derive(Serialize)]
struct ReservedShape {
    jobs: Vec<AssignedShape>,
    intake: &'static str,
}

/// Waits for assignments, and sends the worker's heartbeats meanwhile.
pub(super) async fn reserve(mut call: Call) -> Result<Response, Refusal> {
    let worker: WorkerId = call.name()?;
    call.query.end()?;
    let ReserveBody { incarnation, draining, after, max, wait } = call.object().await?;
    let wait = wait.as_deref().map(values::duration).transpose();
    let mut left_ms = wait_ms(wait.map_err(|why| Refusal::invalid(format!("wait: {why}")))?);
    let incarnation = Incarnation(incarnation.0);
    if after.is_none() {
        // Catch up first. A lagging node could return an attempt that was already reported through
        // another node.
        replica_queries::queue(&call.ctx, Consistency::Linearizable, |_| ()).await?;
    }
    let after = Fence(after.map_or(0, |after| after.0));
    let max = max.unwrap_or(1).clamp(1, u32::try_from(RESERVE_JOBS_MAX).unwrap_or(u32::MAX));
    loop {
        let (intake, _) = beat(&call, &worker, incarnation, draining, Vec::new()).await?;
        let step_ms = left_ms.min(BEAT_MS);
        let worker = worker.clone();
        let request = Request::Reserve { worker, incarnation, after, max, wait_ms: step_ms };
        let step = Duration::from_millis(step_ms);
        let Reply::Reserved(jobs) = call.ask_here(request, step).await? else {
            return Err(misplaced());
        };
        left_ms -= step_ms;
        let is_over = left_ms == 0 || intake == Intake::Drain;
        if !jobs.is_empty() || is_over {
            let jobs: Vec<AssignedShape> = jobs.iter().map(AssignedShape::from).collect();
            let reserved = ReservedShape { jobs, intake: intake.as_str() };
            return Ok(response::json(StatusCode::OK, &reserved));
        }
    }
}

/// Sends a heartbeat, and returns the worker's intake setting and its withdrawn jobs.
async fn beat(
    call: &Call,
    worker: &WorkerId,
    incarnation: Incarnation,
    draining: bool,
    held: Vec<(JobId, Fence)>,
) -> Result<(Intake, Vec<Withdrawn>), Refusal> {
    let worker = worker.clone();
    let request = Request::Heartbeat { worker, incarnation, draining, held };
    let Reply::HeartbeatAck { intake, withdrawn, .. } = call.ask(request).await? else {
        return Err(misplaced());
    };
    Ok((intake, withdrawn))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HeartbeatBody {
    incarnation: Number,
    #[serde(default)]
    draining: bool,
    #[serde(default)]
    jobs: Vec<HeldBody>,
}

#[derive(Serialize)]
struct WithdrawnShape {
    fence: Number,
    status: Option<&'static str>,
}

pub(super) async fn heartbeat(mut call: Call) -> Result<Response, Refusal> {
    let worker: WorkerId = call.name()?;
    call.query.end()?;
    let HeartbeatBody { incarnation, draining, jobs } = call.object().await?;
    let held = jobs.iter().map(HeldBody::pair).collect::<Result<Vec<_>, _>>()?;
    if held.len() > HELD_MAX {
        let text = format!("the heartbeat lists {} jobs; the limit is {HELD_MAX}", held.len());
        return Err(Refusal::invalid(text));
    }
    let (intake, withdrawn) =
        beat(&call, &worker, Incarnation(incarnation.0), draining, held).await?;
    let withdrawn: Vec<WithdrawnShape> = withdrawn
        .iter()
        .map(|it| WithdrawnShape {
            fence: Number(it.fence.0),
            status: it.status.map(crate::jobs::job::Status::as_str),
        })
        .collect();
    let beaten = serde_json::json!({ "intake": intake.as_str(), "withdrawn": withdrawn });
    Ok(response::json(StatusCode::OK, &beaten))
}

/// The result of an attempt. The attempt succeeded unless it has an error, a failing exit code,
/// `final` or `retry_after_ms`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EndBody {
    id: String,
    fence: Number,
    #[serde(default)]
    error: Option<LossyText>,
    #[serde(default)]
    output: Option<LossyText>,
    #[serde(default)]
    output_base64: Option<String>,
    /// Logs, which are not part of the result.
    #[serde(default)]
    stderr: Option<LossyText>,
    #[serde(default)]
    exit_code: Option<i32>,
    #[serde(default, rename = "final")]
    is_final: bool,
    #[serde(default)]
    retry_after_ms: Option<Number>,
    #[serde(default)]
    hold_group: bool,
}

impl EndBody {
    fn report(self) -> Result<AttemptReport, Refusal> {
        let retry_after_ms = self.retry_after_ms.map(|ms| ms.0);
        let next = NextStep::from_keys(self.is_final, retry_after_ms, self.hold_group);
        let next = next.map_err(Refusal::invalid)?;
        let implied = match retry_after_ms {
            _ if self.exit_code.is_some() => None,
            Some(ms) => Some(format!("asked to be retried after {}", in_words(ms))),
            None => self.is_final.then(|| "failed, and asked not to be retried".into()),
        };
        let error = self.error.map(|text| cut(&text.0, ERROR_BYTES_MAX).to_owned()).or(implied);
        let (job, fence) = HeldBody { id: self.id, fence: self.fence }.pair()?;
        let output = match (self.output, self.output_base64) {
            (Some(_), Some(_)) => return Err(Refusal::invalid("specify only one output field")),
            (None, Some(text)) => decoded(&text).map_err(Refusal::invalid)?,
            (text, None) => text.map(|text| Bytes::from(text.0)).unwrap_or_default(),
        };
        let stderr = self.stderr.map(|text| Bytes::from(text.0)).unwrap_or_default();
        let verdict = Verdict {
            completed: error.is_none(),
            exit_code: self.exit_code,
            output: Bytes::new(),
            output_cut: false,
            error,
            layout: Layout::NONE,
        };
        let verdict = verdict.with_streams(&output, &stderr, KEEP_OUTPUT_BYTES_MAX);
        Ok(AttemptReport::new(StatusUpdate { job, fence, verdict }, next))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReportBody {
    jobs: Vec<EndBody>,
}

#[derive(Serialize)]
struct ReportedShape {
    id: String,
    /// The report was accepted. Resending it is safe.
    taken: bool,
    /// Only the end of the output or of stderr was kept.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    output_cut: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// Reports finished attempts. A report for a withdrawn attempt gets `STALE_FENCE` and changes
/// nothing.
pub(super) async fn report(mut call: Call) -> Result<Response, Refusal> {
    let _worker: WorkerId = call.name()?;
    call.query.end()?;
    let ReportBody { jobs } = call.object().await?;
    if jobs.len() > BATCH_UPDATES_MAX {
        let text =
            format!("the request has {} reports; the limit is {BATCH_UPDATES_MAX}", jobs.len());
        return Err(Refusal::invalid(text));
    }
    let updates = jobs.into_iter().map(EndBody::report).collect::<Result<Vec<_>, _>>()?;
    if updates.is_empty() {
        return Err(Refusal::invalid("the report has no jobs"));
    }
    let updates = apply_job_options(&call, updates).await?;
    if let Some(fault) = updates.iter().find_map(AttemptReport::fault) {
        return Err(Refusal::invalid(fault));
    }
    let results = send_updates(&call, &updates).await?;
    let each = updates.iter().map(|report| &report.update).zip(&results).map(|(update, result)| {
        ReportedShape {
            id: update.job.to_string(),
            output_cut: update.verdict.output_cut,
            taken: result.is_ok(),
            code: result.as_ref().err().map(|refusal| refusal.code.as_str()),
            error: result.as_ref().err().map(|refusal| refusal.message.clone()),
        }
    });
    let each: Vec<ReportedShape> = each.collect();
    Ok(response::json(StatusCode::OK, &serde_json::json!({ "jobs": each })))
}

/// Marks an attempt as failed if the job's ok-codes do not include the exit code, and truncates its
/// output to what the job keeps.
async fn apply_job_options(
    call: &Call,
    mut updates: Vec<AttemptReport>,
) -> Result<Vec<AttemptReport>, Refusal> {
    let undecided = |verdict: &Verdict| verdict.exit_code.filter(|_| verdict.completed);
    let is_plain =
        |verdict: &Verdict| undecided(verdict).is_none() && verdict.fits(OUTPUT_BYTES_MAX);
    if updates.iter().all(|report| is_plain(&report.update.verdict)) {
        return Ok(updates);
    }
    // The read is linearizable, because the worker may have reserved the job through a more
    // up-to-date node.
    let judged = replica_queries::queue(&call.ctx, Consistency::Linearizable, move |machine| {
        for StatusUpdate { job, verdict, .. } in updates.iter_mut().map(|it| &mut it.update) {
            let options = machine.job(*job).map_or(Options::NONE, |job| job.options());
            if let Some(code) = undecided(verdict) {
                verdict.error = exit_error(code, options.setup.as_deref().unwrap_or(Setup::NONE));
                verdict.completed = verdict.error.is_none();
            }
            *verdict = verdict.clone().fitted(options.output_limit());
        }
        updates
    });
    judged.await
}

/// Sends reports, splitting them over several requests if necessary. Repeating a report is safe.
async fn send_updates(
    call: &Call,
    mut updates: &[AttemptReport],
) -> Result<Vec<Result<(), Refusal>>, Refusal> {
    let mut results = Vec::with_capacity(updates.len());
    while !updates.is_empty() {
        let mut bytes = 0;
        let fitting = updates.iter().take_while(|report| {
            bytes += update_bytes_max(&report.update);
            bytes < BATCH_BYTES_MAX
        });
        let (part, rest) = updates.split_at(fitting.count().max(1));
        let Reply::Updated(more) = call.ask(Request::reporting(part.to_vec())).await? else {
            return Err(misplaced());
        };
        results.extend(more);
        updates = rest;
    }
    Ok(results)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReleaseBody {
    incarnation: Number,
    #[serde(default)]
    jobs: Vec<HeldBody>,
    /// The worker is exiting, so all its jobs are requeued.
    #[serde(default)]
    leaving: bool,
}

/// Requeues jobs without using up an attempt.
pub(super) async fn release(mut call: Call) -> Result<Response, Refusal> {
    let worker: WorkerId = call.name()?;
    call.query.end()?;
    let ReleaseBody { incarnation, jobs, leaving } = call.object().await?;
    let jobs = jobs.iter().map(HeldBody::pair).collect::<Result<Vec<_>, _>>()?;
    let incarnation = Incarnation(incarnation.0);
    let release = Release { worker, incarnation, jobs, leaving };
    let Reply::Released { count } = call.ask(Request::ReleaseJobs(release)).await? else {
        return Err(misplaced());
    };
    Ok(response::json(StatusCode::OK, &serde_json::json!({ "released": count })))
}

//! The worker protocol over HTTP.
//!
//! A worker in any language can register, reserve jobs, send heartbeats and report. Fences apply to
//! HTTP workers as to all other workers.

pub(super) mod live_logs;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use crate::clock;
use crate::format::fields::deserialize_or_default;
use crate::format::json::{BodyShape, SetupShape};
use crate::format::lossy_text::LossyText;
use crate::format::new_job::decoded;
use crate::format::number::Number;
use crate::format::schema;
use crate::jobs::change::Said;
use crate::jobs::command::{Registration, Release, StatusUpdate};
use crate::jobs::duration::format_ms;
use crate::jobs::intake::{Intake, NOTE_BYTES_MAX, PERCENT_MAX};
use crate::jobs::job::attempt::{Attempt, JobDetails};
use crate::jobs::job::{
    ERROR_BYTES_MAX, OUTPUT_BYTES_MAX, Serves, Status, Verdict, WORKER_QUEUES_MAX,
    WORKER_SLOTS_MAX, exit_code_error,
};
use crate::jobs::lease::{ATTEMPTS_MAX, AttemptLease, Process, ProcessSecret};
use crate::jobs::metadata::Metadata;
use crate::jobs::next_step::{AttemptReport, NextStep};
use crate::jobs::options::{Options, Setup, Tags};
use crate::jobs::output_layout::Layout;
use crate::jobs::output_limit::KEEP_OUTPUT_BYTES_MAX;
use crate::jobs::resources::{Resource, Resources, Selection};
use crate::net::replica_queries;
use crate::types::{
    AHEAD_MAX, CronName, Fence, GroupName, IdError, Incarnation, JobId, QueueName, Tag, WorkerId,
};
use crate::web::api::lossy_text::WithLossyText;
use crate::web::api::responses::Json;
use crate::web::request::{Call, parse_wait_ms};
use crate::web::response::misplaced;
use crate::wire::message::{
    BATCH_UPDATES_MAX, Code, HELD_MAX, RESERVE_JOBS_MAX, Refusal, Reply, Request, Withdrawn,
};
use crate::wire::reads::Consistency;
use crate::wire::refusal::truncate;
use crate::wire::request::{BATCH_BYTES_MAX, update_bytes_max};

/// While a worker waits for jobs, the node sends the worker's heartbeats at this interval.
const HEARTBEAT_INTERVAL_MS: u64 = 1000;

/// Maximum attempts to generate a new highest incarnation number.
const INCARNATION_TRIES_MAX: u32 = 4;

/// The jobs that a worker accepts.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Register")]
pub(super) struct RegisterBody {
    #[schemars(with = "Vec<QueueName>", length(min = 1, max = WORKER_QUEUES_MAX))]
    queues: Vec<String>,
    /// Maximum number of concurrent jobs. The default is 1.
    #[serde(default = "default_one", deserialize_with = "deserialize_slots")]
    #[schemars(range(min = 1, max = WORKER_SLOTS_MAX))]
    slots: u32,
    #[serde(default, deserialize_with = "deserialize_or_default")]
    #[schemars(with = "Tags")]
    tags: Vec<String>,
    /// The incarnation whose jobs this process stopped after it lost contact with the cluster.
    #[serde(default)]
    gave_up: Option<Number>,
    /// The incarnation to register; by default the node chooses a new one. Set it together with
    /// `process`, so that a delayed request cannot replace a later registration.
    #[serde(default)]
    incarnation: Option<Number>,
    /// Declares that the worker obeys long leases. A secret of 32 random hexadecimal digits, which
    /// is the same in every registration of this process.
    #[serde(default)]
    process: Option<String>,
    /// The attempts that this process is still running with a long lease, or has not reported yet.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    #[schemars(length(max = ATTEMPTS_MAX))]
    kept: Vec<HeldBody>,
    /// The resources that jobs can request: amounts, or lists of devices. Needs `process`.
    #[serde(default, deserialize_with = "deserialize_resources")]
    resources: Resources,
}

fn parse_worker_process_info(
    secret: Option<&str>,
    kept: &[HeldBody],
    resources: Resources,
) -> Result<Option<Process>, Refusal> {
    if kept.len() > ATTEMPTS_MAX {
        let text = format!("`kept` lists {} jobs; the limit is {ATTEMPTS_MAX}", kept.len());
        return Err(Refusal::invalid(text));
    }
    let kept = kept.iter().map(HeldBody::parse_id_and_fence).collect::<Result<Vec<_>, _>>()?;
    if let Some(fault) = resources.validation_error() {
        return Err(Refusal::invalid(format!("resources: {fault}")));
    }
    match secret.map(str::parse) {
        None if kept.is_empty() && resources.is_empty() => Ok(None),
        None => Err(Refusal::invalid("`kept` and `resources` need `process`")),
        Some(Ok(JobId(bytes))) => {
            let (secret, selection) = (ProcessSecret(bytes), Box::<Selection>::default());
            Ok(Some(Process {
                secret,
                kept,
                resources,
                selection,
                account: None,
                needs_account: false,
            }))
        }
        Some(Err(_)) => Err(Refusal::invalid("`process` must be 32 hexadecimal digits")),
    }
}

fn default_one() -> u32 {
    1
}

fn deserialize_slots<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_else(default_one))
}

/// Skips the resources whose value is `null`.
fn deserialize_resources<'de, D: Deserializer<'de>>(from: D) -> Result<Resources, D::Error> {
    let sent: BTreeMap<String, Option<Resource>> = deserialize_or_default(from)?;
    let mut resources = Resources::default();
    for (name, resource) in sent.into_iter().filter_map(|(name, it)| Some((name, it?))) {
        resources.insert(name, resource);
    }
    Ok(resources)
}

/// A registered worker.
#[derive(Serialize, JsonSchema)]
pub(super) struct Registered {
    worker: WorkerId,
    /// Identifies this run of the worker in later requests.
    incarnation: Number,
    /// The cluster grants long leases to this worker. Otherwise it has adopted nothing in `kept`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    leases: bool,
    /// The attempts in `kept` that the worker must stop. Present if `leases` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    withdrawn: Option<Vec<WithdrawnShape>>,
}

/// Registers a new incarnation of a worker, and returns its number.
pub(super) async fn register(call: Call, body: RegisterBody) -> Result<Json<Registered>, Refusal> {
    let worker: WorkerId = call.name()?;
    call.query.end()?;
    let RegisterBody {
        queues,
        slots,
        tags,
        gave_up,
        incarnation: chosen,
        process,
        kept,
        resources,
    } = body;
    let process = parse_worker_process_info(process.as_deref(), &kept, resources)?;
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
    let drawn = || Incarnation::first(clock::wall(), fastrand::u64(..));
    let mut incarnation = chosen.map_or_else(drawn, |number| Incarnation(number.0));
    for _ in 0..INCARNATION_TRIES_MAX {
        let registration = Registration {
            worker: worker.clone(),
            incarnation,
            slots,
            serves: Serves::Payloads(queues.clone()),
            tags: tags.clone(),
            gave_up: gave_up.map(|number| Incarnation(number.0)),
        };
        let request = Request::RegisterWorker(registration, process.clone());
        let withdrawn = match call.ask(request).await {
            Ok(Reply::Registered) => None,
            Ok(Reply::ProcessRegistered { withdrawn }) => Some(withdrawn_to_json(&withdrawn)),
            Ok(_) => return Err(misplaced()),
            // The previous incarnation number came from a clock that was ahead. The rejection
            // contains the number to exceed.
            Err(refusal) if chosen.is_none() && refusal.incarnation.is_some() => {
                incarnation = incarnation.next(refusal.incarnation, fastrand::u64(..));
                continue;
            }
            Err(refusal) => return Err(refusal),
        };
        let (incarnation, leases) = (Number(incarnation.0), withdrawn.is_some());
        return Ok(Json::new(&Registered { worker, incarnation, leases, withdrawn }));
    }
    Err(Refusal::unavailable(format!("{worker} is being registered concurrently; retry")))
}

/// Identifies an attempt.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "Attempt")]
struct HeldBody {
    #[schemars(with = "JobId")]
    id: String,
    fence: Number,
}

impl HeldBody {
    fn parse_id_and_fence(&self) -> Result<(JobId, Fence), Refusal> {
        let wrong = |error: IdError| Refusal::invalid(format!("{:?}: {error}", self.id));
        Ok((self.id.parse().map_err(wrong)?, Fence(self.fence.0)))
    }
}

/// A request for assigned jobs.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Reserve")]
pub(super) struct ReserveBody {
    incarnation: Number,
    /// The worker is shutting down, and must not be assigned more jobs.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    draining: bool,
    /// The highest fence that the worker has seen. If this is omitted, all of the worker's
    /// unreported jobs are returned again.
    #[serde(default)]
    after: Option<Number>,
    /// Maximum number of jobs to return. The default is 1.
    #[serde(default)]
    max: Option<u32>,
    /// How long to wait for a job, up to 30s.
    #[serde(default)]
    #[schemars(with = "Option<schema::Duration>")]
    wait: Option<String>,
}

/// An attempt assigned to a worker.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Assignment")]
struct AssignedShape {
    #[schemars(with = "JobId")]
    id: String,
    queue: String,
    attempt: u32,
    fence: Number,
    timeout_ms: Option<Number>,
    group: Option<GroupName>,
    retries: u32,
    retries_left: u32,
    /// The job has retries, and the cluster accepts `counts` in its report.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    counts_delays: bool,
    /// The job is a task, and the cluster accepts `progress` and `step_failed` in its report.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    extended_reports: bool,
    #[serde(skip_serializing_if = "Metadata::is_empty")]
    meta: Metadata,
    #[serde(skip_serializing_if = "Option::is_none")]
    keep_output: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cron: Option<CronName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    slot_ms: Option<Number>,
    /// How long the attempt may run without contact, if that is longer than 3 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_ms: Option<Number>,
    /// The amounts and devices that the attempt has received.
    #[serde(skip_serializing_if = "Resources::is_empty")]
    resources: Resources,
    /// The job has saved steps, cursors or waits, which the worker should read.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_checkpoints: bool,
    /// The job is a child, and the cluster accepts `undisturbed` in its report.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_child: bool,
    /// The job was assigned beyond the worker's slots. Report it as `unstarted` if no slot is free
    /// within 50 ms.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    ahead: bool,
    /// The job limits its interruptions, so a stopping worker should not release it early.
    /// Nodes up to release 0.3.0 omit this key, which then counts as true.
    has_interruption_limit: bool,
    #[serde(flatten)]
    #[schemars(with = "Option<Setup>")]
    setup: Option<SetupShape>,
    #[serde(flatten)]
    body: BodyShape,
}

impl From<&Attempt> for AssignedShape {
    fn from(whole: &Attempt) -> Self {
        let Attempt { id, queue, attempt, fence, timeout_ms, body, setup, details, clean: _ } =
            whole;
        // The setup's keys are flattened into the assignment.
        let has_setup = setup.is_some() || *details != JobDetails::NONE;
        let (at_most_once, slots) = (details.at_most_once, details.slots);
        let setup = setup.as_deref().unwrap_or(Setup::NONE);
        let setup = has_setup.then(|| Arc::new(Setup { at_most_once, slots, ..setup.clone() }));
        Self {
            id: id.to_string(),
            queue: queue.to_string(),
            attempt: *attempt,
            fence: Number(fence.0),
            timeout_ms: timeout_ms.map(Number),
            group: details.group.clone(),
            retries: details.retries,
            retries_left: details.retries_left,
            counts_delays: details.counts_delays,
            extended_reports: details.extended_reports,
            meta: details.meta.clone(),
            keep_output: details.keep_output,
            cron: details.cron.as_ref().map(|cron| cron.name.clone()),
            slot_ms: details.cron.as_ref().map(|cron| Number(cron.slot_ms.0)),
            lease_ms: details.lease_ms.map(Number),
            resources: details.resources.clone(),
            has_checkpoints: details.has_checkpoints,
            is_child: details.is_child,
            ahead: details.ahead,
            has_interruption_limit: details.has_interruption_limit,
            setup: setup.map(SetupShape),
            body: BodyShape::from(body),
        }
    }
}

/// A worker's assigned jobs.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Reserved")]
pub(super) struct ReservedShape {
    jobs: Vec<AssignedShape>,
    #[schemars(with = "Intake")]
    intake: &'static str,
}

/// Waits for assignments, and sends the worker's heartbeats meanwhile.
pub(super) async fn reserve_jobs(
    call: Call,
    body: ReserveBody,
) -> Result<Json<ReservedShape>, Refusal> {
    let worker: WorkerId = call.name()?;
    call.query.end()?;
    let ReserveBody { incarnation, draining, after, max, wait } = body;
    let mut left_ms = parse_wait_ms(wait.as_deref())?;
    let incarnation = Incarnation(incarnation.0);
    let after = Fence(after.map_or(0, |after| after.0));
    if after == Fence(0) {
        // Catch up first. A lagging node could return an attempt that was already reported through
        // another node.
        replica_queries::queue(&call.ctx, Consistency::Linearizable, |_| ()).await?;
    }
    loop {
        let (intake, ..) =
            send_heartbeat(&call, &worker, incarnation, draining, Vec::new()).await?;
        let step_ms = left_ms.min(HEARTBEAT_INTERVAL_MS);
        let jobs =
            wait_for_assignments(&call, worker.clone(), incarnation, after, max, step_ms).await?;
        left_ms -= step_ms;
        let is_over = left_ms == 0 || intake == Intake::Drain;
        if !jobs.is_empty() || is_over {
            let reserved = ReservedShape { jobs, intake: intake.as_str() };
            return Ok(Json::new(&reserved));
        }
    }
}

/// Waits up to `wait_ms` until this node knows of attempts whose fences are above `after`.
async fn wait_for_assignments(
    call: &Call,
    worker: WorkerId,
    incarnation: Incarnation,
    after: Fence,
    max: Option<u32>,
    wait_ms: u64,
) -> Result<Vec<AssignedShape>, Refusal> {
    let max = max.unwrap_or(1).clamp(1, u32::try_from(RESERVE_JOBS_MAX).unwrap_or(u32::MAX));
    let request = Request::Reserve { worker, incarnation, after, max, wait_ms };
    let Reply::Reserved(jobs) = call.ask_here(request, Duration::from_millis(wait_ms)).await?
    else {
        return Err(misplaced());
    };
    Ok(jobs.iter().map(AssignedShape::from).collect())
}

/// Sends a heartbeat, and returns the worker's intake setting, withdrawn jobs and long leases.
async fn send_heartbeat(
    call: &Call,
    worker: &WorkerId,
    incarnation: Incarnation,
    draining: bool,
    held: Vec<(JobId, Fence)>,
) -> Result<(Intake, Vec<Withdrawn>, Vec<AttemptLease>), Refusal> {
    let worker = worker.clone();
    let request = Request::Heartbeat { worker, incarnation, draining, held };
    #[expect(clippy::wildcard_enum_match_arm, reason = "a heartbeat has no other response")]
    match call.ask(request).await? {
        Reply::HeartbeatAck { intake, withdrawn, .. } => Ok((intake, withdrawn, Vec::new())),
        Reply::LeasesRenewed { intake, withdrawn, leases, .. } => Ok((intake, withdrawn, leases)),
        _ => Err(misplaced()),
    }
}

/// A worker's heartbeat, with the attempts that it is running.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Heartbeat")]
pub(super) struct HeartbeatBody {
    incarnation: Number,
    /// The worker is shutting down, and must not be assigned more jobs.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    draining: bool,
    #[serde(default, deserialize_with = "deserialize_or_default")]
    #[schemars(length(max = HELD_MAX))]
    jobs: Vec<HeldBody>,
}

/// An attempt that the worker must stop.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Withdrawn")]
struct WithdrawnShape {
    fence: Number,
    #[schemars(with = "Option<Status>")]
    status: Option<&'static str>,
}

fn withdrawn_to_json(withdrawn: &[Withdrawn]) -> Vec<WithdrawnShape> {
    let shape = |it: &Withdrawn| WithdrawnShape {
        fence: Number(it.fence.0),
        status: it.status.map(Status::as_str),
    };
    withdrawn.iter().map(shape).collect()
}

/// How long an attempt may run after this heartbeat was sent.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "AttemptLease")]
struct AttemptLeaseShape {
    fence: Number,
    lease_ms: Number,
}

/// The response to a heartbeat.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Beaten")]
pub(super) struct HeartbeatResponse {
    intake: Intake,
    withdrawn: Vec<WithdrawnShape>,
    /// The listed attempts whose leases are longer than 3 s.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    leases: Vec<AttemptLeaseShape>,
}

pub(super) async fn handle_heartbeat(
    call: Call,
    body: HeartbeatBody,
) -> Result<Json<HeartbeatResponse>, Refusal> {
    let worker: WorkerId = call.name()?;
    call.query.end()?;
    let HeartbeatBody { incarnation, draining, jobs } = body;
    let held = jobs.iter().map(HeldBody::parse_id_and_fence).collect::<Result<Vec<_>, _>>()?;
    if held.len() > HELD_MAX {
        let text = format!("the heartbeat lists {} jobs; the limit is {HELD_MAX}", held.len());
        return Err(Refusal::invalid(text));
    }
    let (intake, withdrawn, leases) =
        send_heartbeat(&call, &worker, Incarnation(incarnation.0), draining, held).await?;
    let shape = |it: &AttemptLease| AttemptLeaseShape {
        fence: Number(it.fence.0),
        lease_ms: Number(it.lease_ms),
    };
    let leases = leases.iter().map(shape).collect();
    let response = HeartbeatResponse { intake, withdrawn: withdrawn_to_json(&withdrawn), leases };
    Ok(Json::new(&response))
}

/// The result of an attempt. The attempt succeeded unless it has an error, a failing exit code,
/// `final`, `retry_after_ms`, `interrupted` or `unstarted`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "AttemptResult")]
struct EndBody {
    #[schemars(with = "JobId")]
    id: String,
    fence: Number,
    /// Why the attempt failed. If present, the attempt fails whatever its exit code. An empty
    /// error is rejected, unless another key, such as `final`, reports a failure too.
    #[serde(default)]
    error: Option<LossyText>,
    /// The result, as text. Invalid Unicode becomes U+FFFD. An oversized result still completes
    /// the job, which is then marked `output_cut`.
    #[serde(default)]
    output: Option<LossyText>,
    /// The result, if it is binary.
    #[serde(default)]
    #[schemars(with = "Option<schema::Base64>")]
    output_base64: Option<String>,
    /// Logs, which are not part of the result.
    #[serde(default)]
    stderr: Option<LossyText>,
    /// Treated as a command's exit code. A code in the job's `ok_codes` (by default 0) completes
    /// the job, 75 retries it later, and any other code fails the attempt.
    #[serde(default)]
    exit_code: Option<i32>,
    /// Fail the job without a retry.
    #[serde(default, rename = "final", deserialize_with = "deserialize_or_default")]
    is_final: bool,
    /// Run the job again after this delay. A delay of 0 needs an `error`.
    #[serde(default)]
    retry_after_ms: Option<Number>,
    /// Also delay the other jobs of the job's group. Requires `retry_after_ms`.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    hold_group: bool,
    /// The retry uses an attempt. Requires `retry_after_ms`.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    counts: bool,
    /// The worker stopped the attempt, and `error` says why. The job is released.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    interrupted: bool,
    /// The attempt never started. The job is released, even if it runs at most once.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    unstarted: bool,
    /// `error` comes from a step beside an open wait for a signal. The job is then retried after
    /// its backoff, and keeps waiting meanwhile.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    step_failed: bool,
    /// The attempt of a child succeeded, and its handler never learned of a cancel. The job then
    /// completes, even if the attempt has been withdrawn.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    undisturbed: bool,
    /// Recorded just before the result.
    #[serde(default)]
    progress: Option<LastProgressBody>,
}

/// An attempt's last progress.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LastProgress")]
struct LastProgressBody {
    #[schemars(range(max = PERCENT_MAX))]
    percent: u8,
    #[serde(default, deserialize_with = "deserialize_or_default")]
    note: LossyText,
}

impl EndBody {
    /// Rejects a report that only a zero value would turn into a failure. Languages such as Go send
    /// these for the fields that a program has not set.
    fn reject_zero_values(&self, next: NextStep) -> Result<(), Refusal> {
        let has_empty_error = self.error.as_ref().is_some_and(|text| text.0.is_empty());
        let is_immediate_retry = next == NextStep::RetryAfter(0);
        let why = if has_empty_error && next == NextStep::Usual {
            "`error` is empty: omit it"
        } else if has_empty_error && is_immediate_retry {
            "`error` is empty and `retry_after_ms` is 0: omit both"
        } else if self.error.is_none() && is_immediate_retry {
            "`retry_after_ms` is 0 without an `error`: omit it"
        } else {
            return Ok(());
        };
        Err(Refusal::invalid(format!(
            "{why} if the attempt succeeded, or describe the failure in `error`"
        )))
    }

    fn into_report(self) -> Result<AttemptReport, Refusal> {
        let retry_after_ms = self.retry_after_ms.map(|ms| ms.0);
        let next = NextStep::from_keys(self.is_final, retry_after_ms, self.hold_group);
        let next = next.and_then(|next| next.with_delay_counted_as_retry(self.counts));
        let next = next
            .and_then(|next| next.with_interrupted_or_unstarted(self.interrupted, self.unstarted));
        let next = next.and_then(|next| next.with_failed_step(self.step_failed));
        let next = next.map_err(Refusal::invalid)?;
        self.reject_zero_values(next)?;
        let implied = match retry_after_ms {
            _ if next.is_interrupted_or_unstarted() => Some("its worker stopped it".into()),
            _ if self.exit_code.is_some() => None,
            Some(ms) => Some(format!("asked to be retried after {}", format_ms(ms))),
            None => self.is_final.then(|| "failed, and asked not to be retried".into()),
        };
        let error =
            self.error.map(|text| truncate(&text.0, ERROR_BYTES_MAX).to_owned()).or(implied);
        let (job, fence) = HeldBody { id: self.id, fence: self.fence }.parse_id_and_fence()?;
        let output = match (self.output, self.output_base64) {
            (Some(_), Some(_)) => {
                return Err(Refusal::invalid("specify only one of `output` and `output_base64`"));
            }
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
        let verdict = verdict.with_stdout_and_stderr_tails(&output, &stderr, KEEP_OUTPUT_BYTES_MAX);
        let progress = self.progress.map(|LastProgressBody { percent, note }| {
            Box::new(Said { percent, note: truncate(&note.0, NOTE_BYTES_MAX).into() })
        });
        Ok(AttemptReport {
            progress,
            is_undisturbed: self.undisturbed,
            ..AttemptReport::new(StatusUpdate { job, fence, verdict }, next)
        })
    }
}

/// Finished attempts.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Report")]
pub(super) struct ReportBody {
    #[schemars(length(min = 1, max = BATCH_UPDATES_MAX))]
    jobs: Vec<EndBody>,
    /// Also return the worker's next jobs. Unlike a `reserve` request, this sends no heartbeat.
    #[serde(default)]
    reserve: Option<RefillBody>,
}

/// A request for the jobs that follow the reported ones.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Refill")]
struct RefillBody {
    incarnation: Number,
    /// The highest fence that the worker has seen.
    after: Number,
    /// Maximum number of jobs to return. The default is 1.
    #[serde(default)]
    max: Option<u32>,
    /// How long to wait for a job, up to 30s. A follower learns of an assignment slightly later
    /// than the leader.
    #[serde(default)]
    #[schemars(with = "Option<schema::Duration>")]
    wait: Option<String>,
    /// Hold up to this many plain jobs beyond the worker's slots. Applies to this request only.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    #[schemars(range(max = AHEAD_MAX))]
    ahead: u32,
}

/// The result of reporting one attempt.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ReportResult")]
struct ReportedShape {
    id: String,
    /// The report was accepted. Resending it is safe.
    taken: bool,
    /// Only the end of the output or of stderr was kept.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    output_cut: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Code>")]
    code: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// One result per attempt, in request order.
#[derive(Serialize, JsonSchema)]
pub(super) struct Reported {
    jobs: Vec<ReportedShape>,
    /// The worker's next jobs, if the request has `reserve` and this node could read them.
    #[serde(skip_serializing_if = "Option::is_none")]
    reserved: Option<Vec<AssignedShape>>,
}

/// Reports finished attempts. A report for a withdrawn attempt gets `STALE_FENCE`, and only adds
/// its output to the job.
pub(super) async fn report_attempts(
    call: Call,
    WithLossyText(body): WithLossyText<ReportBody>,
) -> Result<Json<Reported>, Refusal> {
    let worker: WorkerId = call.name()?;
    call.query.end()?;
    let ReportBody { jobs, reserve } = body;
    let wait_ms = parse_wait_ms(reserve.as_ref().and_then(|refill| refill.wait.as_deref()))?;
    if jobs.len() > BATCH_UPDATES_MAX {
        let text =
            format!("the request has {} reports; the limit is {BATCH_UPDATES_MAX}", jobs.len());
        return Err(Refusal::invalid(text));
    }
    let updates = (0..).zip(jobs).map(|(at, end)| {
        end.into_report().map_err(|refusal| {
            let message = format!("jobs[{at}]: {}; nothing was reported", refusal.message);
            Refusal { item: Some(at), message, ..refusal }
        })
    });
    let mut updates = updates.collect::<Result<Vec<_>, _>>()?;
    let Some(last) = updates.last_mut() else {
        return Err(Refusal::invalid("the report has no jobs"));
    };
    last.ahead = reserve.as_ref().map_or(0, |refill| refill.ahead);
    let updates = apply_ok_codes_and_output_limit(&call, updates).await?;
    if let Some(fault) = updates.iter().find_map(AttemptReport::fault) {
        return Err(Refusal::invalid(fault));
    }
    let results = send_reports(&call, &updates).await?;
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
    let reserved = match reserve {
        // The reports have taken effect, so the request must not fail now. A lasting error also
        // fails the worker's next `reserve` request.
        Some(RefillBody { incarnation, after, max, .. }) => {
            let (incarnation, after) = (Incarnation(incarnation.0), Fence(after.0));
            wait_for_assignments(&call, worker, incarnation, after, max, wait_ms).await.ok()
        }
        None => None,
    };
    Ok(Json::new(&Reported { jobs: each, reserved }))
}

/// Marks an attempt as failed if the job's ok-codes do not include the exit code, and truncates its
/// output to what the job keeps.
async fn apply_ok_codes_and_output_limit(
    call: &Call,
    mut updates: Vec<AttemptReport>,
) -> Result<Vec<AttemptReport>, Refusal> {
    let undecided = |verdict: &Verdict| verdict.exit_code.filter(|_| verdict.completed);
    let is_plain =
        |verdict: &Verdict| undecided(verdict).is_none() && verdict.output_fits(OUTPUT_BYTES_MAX);
    if updates.iter().all(|report| is_plain(&report.update.verdict)) {
        return Ok(updates);
    }
    // The read is linearizable, because the worker may have reserved the job through a more
    // up-to-date node.
    let judged = replica_queries::queue(&call.ctx, Consistency::Linearizable, move |machine| {
        for StatusUpdate { job, verdict, .. } in updates.iter_mut().map(|it| &mut it.update) {
            let options = machine.job(*job).map_or(Options::NONE, |job| job.options());
            if let Some(code) = undecided(verdict) {
                verdict.error =
                    exit_code_error(code, options.setup.as_deref().unwrap_or(Setup::NONE));
                verdict.completed = verdict.error.is_none();
            }
            *verdict = verdict.clone().truncated_to(options.output_limit());
        }
        updates
    });
    judged.await
}

/// Sends reports, splitting them over several requests if necessary. Repeating a report is safe.
async fn send_reports(
    call: &Call,
    mut updates: &[AttemptReport],
) -> Result<Vec<Result<(), Refusal>>, Refusal> {
    let mut results = Vec::with_capacity(updates.len());
    while !updates.is_empty() {
        let mut bytes = 0;
        let fitting = updates.iter().take_while(|report| {
            bytes += update_bytes_max(&report.update) + report.progress_note_bytes();
            bytes < BATCH_BYTES_MAX
        });
        let (part, rest) = updates.split_at(fitting.count().max(1));
        let reply = call.ask(Request::BatchUpdateJobStatus(part.to_vec())).await;
        // A refusal must not claim that nothing happened if an earlier part has taken effect.
        let reply =
            reply.map_err(|no| Refusal { unknown: no.unknown || !results.is_empty(), ..no });
        let Reply::Updated(more) = reply? else {
            return Err(misplaced());
        };
        results.extend(more);
        updates = rest;
    }
    Ok(results)
}

/// Attempts to requeue.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Release")]
pub(super) struct ReleaseBody {
    incarnation: Number,
    #[serde(default, deserialize_with = "deserialize_or_default")]
    jobs: Vec<HeldBody>,
    /// The worker is exiting, so all its jobs are requeued.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    leaving: bool,
}

/// The number of jobs that were requeued.
#[derive(Serialize, JsonSchema)]
pub(super) struct Released {
    released: u32,
}

/// Requeues jobs without using up an attempt.
pub(super) async fn release_jobs(call: Call, body: ReleaseBody) -> Result<Json<Released>, Refusal> {
    let worker: WorkerId = call.name()?;
    call.query.end()?;
    let ReleaseBody { incarnation, jobs, leaving } = body;
    let jobs = jobs.iter().map(HeldBody::parse_id_and_fence).collect::<Result<Vec<_>, _>>()?;
    let incarnation = Incarnation(incarnation.0);
    let release = Release { worker, incarnation, jobs, leaving };
    let Reply::Released { count } = call.ask(Request::ReleaseJobs(release)).await? else {
        return Err(misplaced());
    };
    Ok(Json::new(&Released { released: count }))
}

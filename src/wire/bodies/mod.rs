//! Encodes, decodes and validates the bodies of requests (`wire-spec.md` §11, §12).
//!
//! Only the `custom` requests of `wire/request.rs` have code here. That file derives the others.

mod waits;

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::jobs::access::KeyChange;
use crate::jobs::bulk::{KeptProgress, RetryMode};
use crate::jobs::change::Said;
use crate::jobs::checkpoints::CheckpointWrite;
use crate::jobs::checkpoints::failures::FailureWrite;
use crate::jobs::command::{Registration, Release, StatusUpdate};
use crate::jobs::cron::{MissedChoice, NewCron};
use crate::jobs::intake::{NOTE_BYTES_MAX, PERCENT_MAX, ProgressReport};
use crate::jobs::job::calls::CallRequest;
use crate::jobs::job::owners::{AccountFault, CommandAccount};
use crate::jobs::job::{
    ERROR_BYTES_MAX, NewJob, Serves, Verdict, WORKER_QUEUES_MAX, WORKER_SLOTS_MAX,
};
use crate::jobs::lease::{ATTEMPTS_MAX, Process, ProcessSecret};
use crate::jobs::limits::LimitsChange;
use crate::jobs::next_step::{AttemptNote, AttemptReport, NextStep, Note};
use crate::jobs::options::Tags;
use crate::jobs::output_layout::Layout;
use crate::jobs::output_limit::KEEP_OUTPUT_BYTES_MAX;
use crate::jobs::resources::{Resources, Selection, Usage};
use crate::msgpack::unpack::list;
use crate::types::{Fence, Incarnation, JobId, QueueName, WorkerId};
use crate::wire::crons::{CronFilter, GivenMissed, LIST_CRONS_MAX, write_add_cron};
use crate::wire::error::{
    WireError, check_count, check_header, checked_kind_name, reject_if_invalid,
};
use crate::wire::frame::{Frame, FrameCodec, FrameError};
use crate::wire::health::StatusBody;
use crate::wire::members::ChangeMembersBody;
use crate::wire::output::ReadOutput;
use crate::wire::reads::{Detail, lists};
use crate::wire::refusal::truncate;
use crate::wire::request::{
    ATOMIC_JOBS_MAX, BATCH_BYTES_MAX, BATCH_JOBS_MAX, BATCH_UPDATES_MAX, HELD_MAX, LIST_QUEUES_MAX,
    QueueFilter, RELEASE_JOBS_MAX, Request, WAIT_JOBS_MAX, WAIT_MS_MAX, Watch, derived_request,
};
use crate::wire::{batch_decoding, fast_path, kind, named, reads, rights};

impl Request {
    /// Builds the frame. If the frame is too large, the codec rejects it and sends nothing. Use
    /// `job_bytes_max` and `update_bytes_max` to stay within the limit.
    #[must_use]
    pub fn to_frame(&self, corr: u32) -> Frame {
        let mut body = BytesMut::new();
        self.write_body(&mut body);
        Frame::new(self.kind(), corr, body.freeze())
    }

    /// Appends the frame to `out`. Appends nothing if the frame is too large.
    pub(crate) fn encode(
        &self,
        corr: u32,
        codec: &FrameCodec,
        out: &mut BytesMut,
    ) -> Result<(), FrameError> {
        let head = Frame::new(self.kind(), corr, Bytes::new());
        codec.encode_with(&head, out, |body| self.write_body(body))
    }

    /// Like [`Request::encode`] for a `SubmitBatch`, but borrows the jobs.
    pub(crate) fn encode_submit_batch(
        jobs: &[&NewJob],
        corr: u32,
        codec: &FrameCodec,
        out: &mut BytesMut,
    ) -> Result<(), FrameError> {
        let head = Frame::new(kind::SUBMIT_BATCH, corr, Bytes::new());
        codec.encode_with(&head, out, |body| fast_path::write_batch(jobs.iter().copied(), body))
    }

    fn write_body(&self, out: &mut BytesMut) {
        match self {
            Self::Ping
            | Self::ListWorkers
            | Self::ListTokens
            | Self::GetOwners
            | Self::GetLimits => {}
            Self::ChangeLimits(limits) => named::encode_into(&LimitsBody { limits: *limits }, out),
            Self::ExtendAttempt(extension) => named::encode_into(extension, out),
            Self::RetryJobs { ids, mode } => {
                let body = RetryBody { ids: ids.clone(), ignore_after: mode.ignores_after };
                named::encode_into(&body, out);
            }
            Self::SubmitJob(job) => fast_path::write_job(job, out),
            Self::SubmitBatch(jobs) => fast_path::write_batch(jobs.iter(), out),
            Self::SubmitAtomic(jobs) => named::encode_into(&JobsOut { jobs, atomic: true }, out),
            Self::RegisterWorker(registration, None) => {
                named::encode_into(&RegisterBody::from(registration), out);
            }
            Self::RegisterWorker(registration, Some(process)) => {
                let Process { secret, kept, resources, selection, account, needs_account } =
                    process;
                let kept = kept.iter().map(|&(job, fence)| Held { job, fence }).collect();
                let (process, resources) = (Some(*secret), resources.clone());
                let mut body = RegisterBody { process, kept, resources, ..registration.into() };
                (body.account, body.needs_account) = (account.clone(), *needs_account);
                if !selection.is_empty() {
                    body.serves = ServesBody::SelectedCommands(Selection::clone(selection));
                }
                named::encode_into(&body, out);
            }
            Self::Heartbeat { worker, incarnation, draining, held } => {
                let body = HeartbeatBody {
                    worker: worker.clone(),
                    incarnation: *incarnation,
                    draining: *draining,
                    held: held
                        .iter()
                        .map(|(job, fence)| Held { job: *job, fence: *fence })
                        .collect(),
                };
                named::encode_into(&body, out);
            }
            Self::UpdateJobStatus(update) => named::encode_into(&UpdateBody::from(update), out),
            Self::BatchUpdateJobStatus(reports) => {
                let updates = reports.iter().map(UpdateBody::from).collect();
                named::encode_into(&UpdatesBody { updates }, out);
            }
            Self::WriteCheckpoint(write) => named::encode_into(write, out),
            Self::WriteFailure(write) => named::encode_into(write, out),
            Self::Call(call) => named::encode_into(call, out),
            Self::Wait(wait, child) => waits::write_wait(wait, *child, out),
            Self::SendSignal(send) => waits::write_send(send, out),
            Self::NoteAttempt(note) => named::encode_into(&NoteBody::from(note), out),
            Self::ReleaseJobs(release) => named::encode_into(&ReleaseBody::from(release), out),
            Self::ReadAt { consistency, read } => {
                reads::append_with_consistency(*consistency, read, out)
            }
            &Self::GetJob { id, detail } => {
                let (record, checkpoints) = (detail != Detail::Job, detail == Detail::Checkpoints);
                named::encode_into(&GetBody { id, record, checkpoints }, out)
            }
            Self::ListJobs(filter) => lists::write_list(filter, out),
            Self::ListQueues(filter) => named::encode_into(filter, out),
            Self::ReportProgress(report) => {
                let ProgressReport { job, fence, percent, note } = report.clone();
                let percent = u32::from(percent);
                named::encode_into(&ProgressBody { job, fence, percent, note }, out);
            }
            Self::AddCron(cron, placing, choice) => write_add_cron(cron, placing, *choice, out),
            Self::ListCrons(filter) => named::encode_into(filter, out),
            Self::ChangeMembers(change) => {
                named::encode_into(&ChangeMembersBody::from(change), out)
            }
            Self::HoldLevel { hold } => named::encode_into(&HoldBody { hold: *hold }, out),
            Self::ChangeKeys(change) => {
                named::encode_into(&KeysBody { change: change.clone() }, out)
            }
            Self::By { by, request } => rights::encode_request_with_caller(by, request, out),
            Self::Watch(watch) => named::encode_into(watch, out),
            Self::ReadOutput(asked) => named::encode_into(asked, out),
            Self::ReadInputs(asked) => named::encode_into(asked, out),
            &Self::GetClusterStatus(of, findings) => {
                named::encode_into(&StatusBody::new(of, findings), out)
            }
            derived_request!() => self.write_macro_derived_body(out),
        }
    }

    /// Decodes a request and enforces every limit of `wire-spec.md` §3. An excessive value is
    /// either rejected or capped. Later code does not check the limits again. As an exception, each
    /// job of a batch is validated when it is applied.
    pub fn from_frame(frame: &Frame) -> Result<Self, WireError> {
        let name = checked_kind_name(frame, kind::is_request, "a request")?;
        check_header(frame)?;
        if frame.kind == kind::SUBMIT_JOB
            && let Some(job) = fast_path::decode_submit(&frame.body)
        {
            return Ok(Self::SubmitJob(job));
        }
        let request = Self::read_body(name, frame)?;
        match reads::is_read(frame.kind) {
            true => reads::with_requested_consistency(name, &frame.body, request),
            false => rights::wrap_if_sent_on_behalf(name, &frame.body, request),
        }
    }

    fn read_body(name: &'static str, frame: &Frame) -> Result<Self, WireError> {
        let body = &frame.body;
        match frame.kind {
            kind::PING => named::decode(name, body).map(|Nothing {}| Self::Ping),
            kind::SUBMIT_JOB => read_submit(name, body),
            kind::SUBMIT_BATCH => read_submit_batch(name, body),
            kind::GET_JOB => read_get_job(name, body),
            kind::LIST_JOBS | kind::LIST_OWNED_JOBS | kind::LIST_WAITING_JOBS => {
                lists::read_list(name, frame)
            }
            kind::RETRY_JOBS => read_retry_jobs(name, body, KeptProgress::Steps),
            kind::RESTART_JOBS => read_retry_jobs(name, body, KeptProgress::Nothing),
            kind::RETRY_KEEPING_WAITS => read_retry_jobs(name, body, KeptProgress::StepsAndWaits),
            kind::EXTEND_ATTEMPT => named::decode(name, body).map(Self::ExtendAttempt),
            kind::GET_LIMITS => named::decode(name, body).map(|Nothing {}| Self::GetLimits),
            kind::CHANGE_LIMITS => read_change_limits(name, body),
            kind::LIST_QUEUES => read_list_queues(name, body),
            kind::WRITE_CHECKPOINT => read_checkpoint_write(name, body),
            kind::CALL => read_call(name, body),
            kind::WRITE_FAILURE => read_failure_write(name, body),
            kind::WAIT_FOR_SIGNAL | kind::WAIT_FOR_NEXT_SIGNAL | kind::WAIT_FOR_CHILD => {
                waits::read_wait(name, frame)
            }
            kind::SEND_SIGNAL
            | kind::SEND_KEYED_SIGNAL
            | kind::REPLACE_SIGNAL
            | kind::ANSWER_WAIT => waits::read_send(name, frame),
            kind::GET_OWNERS => named::decode(name, body).map(|Nothing {}| Self::GetOwners),
            kind::NOTE_ATTEMPT => read_attempt_note(name, body),
            kind::ADD_CRON => read_add_cron(name, body),
            kind::LIST_CRONS => read_list_crons(name, body),
            kind::LIST_WORKERS => named::decode(name, body).map(|Nothing {}| Self::ListWorkers),
            kind::CHANGE_MEMBERS => ChangeMembersBody::read(name, body).map(Self::ChangeMembers),
            kind::HOLD_LEVEL => {
                named::decode(name, body).map(|HoldBody { hold }| Self::HoldLevel { hold })
            }
            kind::CHANGE_KEYS => read_token_change(name, body),
            kind::LIST_TOKENS => named::decode(name, body).map(|Nothing {}| Self::ListTokens),
            kind::REGISTER_WORKER => read_register(name, body),
            kind::HEARTBEAT => {
                let HeartbeatBody { worker, incarnation, draining, held } =
                    named::decode(name, body)?;
                check_count(name, "jobs", held.len(), HELD_MAX)?;
                let held = held.into_iter().map(|Held { job, fence }| (job, fence)).collect();
                Ok(Self::Heartbeat { worker, incarnation, draining, held })
            }
            kind::UPDATE_JOB_STATUS => {
                let update: UpdateBody = named::decode(name, body)?;
                Ok(match update.into_validated_report(name)? {
                    report if report.is_status_only() => Self::UpdateJobStatus(report.update),
                    report => Self::BatchUpdateJobStatus(vec![report]),
                })
            }
            kind::BATCH_UPDATE_JOB_STATUS => read_report_batch(name, body),
            kind::GET_CLUSTER_STATUS => named::decode(name, body).map(StatusBody::into_request),
            kind::WATCH => read_watch(name, body),
            kind::READ_OUTPUT => read_output_request(name, body),
            kind::READ_INPUTS => named::decode(name, body).map(Self::ReadInputs),
            kind::RELEASE_JOBS => {
                let release: ReleaseBody = named::decode(name, body)?;
                check_count(name, "jobs", release.jobs.len(), RELEASE_JOBS_MAX)?;
                Ok(Self::ReleaseJobs(release.into()))
            }
            kind::REPORT_PROGRESS => read_progress(name, body),
            _ => Self::read_macro_derived_body(name, frame),
        }
    }
}

fn read_progress(name: &'static str, body: &[u8]) -> Result<Request, WireError> {
    let ProgressBody { job, fence, percent, note } = named::decode(name, body)?;
    match u8::try_from(percent) {
        Ok(percent) if percent <= PERCENT_MAX => {
            let note = truncate(&note, NOTE_BYTES_MAX).to_owned();
            Ok(Request::ReportProgress(ProgressReport { job, fence, percent, note }))
        }
        Ok(_) | Err(_) => {
            let reason = format!("`percent` is {percent}, but must be from 0 to {PERCENT_MAX}");
            Err(WireError::Invalid { name, reason })
        }
    }
}

fn read_submit(name: &'static str, body: &[u8]) -> Result<Request, WireError> {
    let job: NewJob = named::decode(name, body)?;
    reject_if_invalid(name, job.fault())?;
    Ok(Request::SubmitJob(job))
}

fn read_submit_batch(name: &'static str, body: &Bytes) -> Result<Request, WireError> {
    check_count(name, "bytes of body", body.len(), BATCH_BYTES_MAX)?;
    let (jobs, atomic) = batch_decoding::decode_batch(name, body)?;
    if atomic {
        check_count(name, "jobs", jobs.len(), ATOMIC_JOBS_MAX)?;
        return Ok(Request::SubmitAtomic(jobs));
    }
    check_count(name, "jobs", jobs.len(), BATCH_JOBS_MAX)?;
    Ok(Request::SubmitBatch(jobs))
}

#[derive(Serialize, Deserialize)]
struct GetBody {
    id: JobId,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    record: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    checkpoints: bool,
}

fn read_get_job(name: &'static str, body: &[u8]) -> Result<Request, WireError> {
    let GetBody { id, record, checkpoints } = named::decode(name, body)?;
    let detail = match (record, checkpoints) {
        (false, _) => Detail::Job,
        (true, false) => Detail::Record,
        (true, true) => Detail::Checkpoints,
    };
    Ok(Request::GetJob { id, detail })
}

fn read_retry_jobs(
    name: &'static str,
    body: &[u8],
    keeps: KeptProgress,
) -> Result<Request, WireError> {
    let RetryBody { ids, ignore_after } = named::decode(name, body)?;
    check_count(name, "ids", ids.len(), WAIT_JOBS_MAX)?;
    Ok(Request::RetryJobs { ids, mode: RetryMode { ignores_after: ignore_after, keeps } })
}

fn read_change_limits(name: &'static str, body: &[u8]) -> Result<Request, WireError> {
    let LimitsBody { limits } = named::decode(name, body)?;
    reject_if_invalid(name, limits.fault())?;
    Ok(Request::ChangeLimits(limits))
}

fn read_list_queues(name: &'static str, body: &[u8]) -> Result<Request, WireError> {
    let filter: QueueFilter = named::decode(name, body)?;
    let limit_max = u32::try_from(LIST_QUEUES_MAX).unwrap_or(u32::MAX);
    let limit = if filter.limit == 0 { limit_max } else { filter.limit.min(limit_max) };
    Ok(Request::ListQueues(QueueFilter { limit, ..filter }))
}

fn read_checkpoint_write(name: &'static str, body: &[u8]) -> Result<Request, WireError> {
    let write: CheckpointWrite = named::decode(name, body)?;
    reject_if_invalid(name, write.validation_error())?;
    Ok(Request::WriteCheckpoint(Box::new(write)))
}

fn read_failure_write(name: &'static str, body: &[u8]) -> Result<Request, WireError> {
    let write: FailureWrite = named::decode(name, body)?;
    reject_if_invalid(name, write.validation_error())?;
    Ok(Request::WriteFailure(Box::new(write)))
}

fn read_call(name: &'static str, body: &[u8]) -> Result<Request, WireError> {
    check_count(name, "bytes of body", body.len(), BATCH_BYTES_MAX)?;
    let call: CallRequest = named::decode(name, body)?;
    reject_if_invalid(name, call.validation_error())?;
    Ok(Request::Call(Box::new(call)))
}

fn read_attempt_note(name: &'static str, body: &[u8]) -> Result<Request, WireError> {
    let NoteBody { job, fence, awaits, is_final, retry_after_ms, hold_group } =
        named::decode(name, body)?;
    let invalid = |reason| WireError::Invalid { name, reason };
    let note = match (awaits, NextStep::from_keys(is_final, retry_after_ms, hold_group)) {
        (_, Err(reason)) => return Err(invalid(reason)),
        (Some(other), Ok(NextStep::Usual)) => Note::Awaits(other),
        (Some(_), Ok(_)) => return Err(invalid("send `awaits` in a note of its own".into())),
        (None, Ok(next)) => Note::Next(next),
    };
    Ok(Request::NoteAttempt(AttemptNote::new(job, fence, note)))
}

fn read_watch(name: &'static str, body: &[u8]) -> Result<Request, WireError> {
    let watch: Watch = named::decode(name, body)?;
    if watch.after.is_some() && watch.oldest {
        let reason = "the `after` and `oldest` options cannot be used together".into();
        return Err(WireError::Invalid { name, reason });
    }
    Ok(Request::Watch(Watch { wait_ms: watch.wait_ms.min(WAIT_MS_MAX), ..watch }))
}

fn read_register(name: &'static str, body: &[u8]) -> Result<Request, WireError> {
    let RegisterBody {
        worker,
        incarnation,
        slots,
        serves,
        tags,
        gave_up,
        process,
        kept,
        resources,
        account,
        needs_account,
    } = named::decode(name, body)?;
    let invalid = |reason: String| Err(WireError::Invalid { name, reason });
    if !(1..=WORKER_SLOTS_MAX).contains(&slots) {
        return invalid(format!("{slots} slots: expected 1 to {WORKER_SLOTS_MAX}"));
    }
    if incarnation > Incarnation::MAX {
        return invalid(format!("incarnation {incarnation}; at most {}", Incarnation::MAX));
    }
    let (serves, selection) = match serves {
        ServesBody::Commands => (Serves::Commands, Selection::default()),
        ServesBody::Payloads(queues) => (Serves::Payloads(queues), Selection::default()),
        ServesBody::SelectedCommands(selection) => (Serves::Commands, selection),
    };
    if let Serves::Payloads(queues) = &serves {
        check_count(name, "queues", queues.len(), WORKER_QUEUES_MAX)?;
        if queues.is_empty() {
            return invalid("no queue given: a payload worker needs at least one".into());
        }
        if queues.iter().collect::<BTreeSet<_>>().len() < queues.len() {
            return invalid("a queue is named twice".into());
        }
    }
    reject_if_invalid(
        name,
        tags.fault()
            .or_else(|| resources.validation_error())
            .or_else(|| selection.validation_error()),
    )?;
    check_count(name, "kept attempts", kept.len(), ATTEMPTS_MAX)?;
    if account.is_some() && (serves != Serves::Commands || process.is_none()) {
        return invalid("`account` is only for a command worker with `process`".into());
    }
    let account = account.map(|it| Box::new(it.truncated()));
    let new = Registration { worker, incarnation, slots, serves, tags, gave_up };
    let kept: Vec<_> = kept.into_iter().map(|Held { job, fence }| (job, fence)).collect();
    match process {
        Some(secret) => Ok(Request::RegisterWorker(
            new,
            Some(Process {
                secret,
                kept,
                resources,
                selection: selection.into(),
                account,
                needs_account,
            }),
        )),
        None if !selection.is_empty() => invalid("`selected_commands` needs `process`".into()),
        None if kept.is_empty() && resources.is_empty() => Ok(Request::RegisterWorker(new, None)),
        None => invalid("`kept` and `resources` need `process`".into()),
    }
}

fn read_report_batch(name: &'static str, body: &[u8]) -> Result<Request, WireError> {
    check_count(name, "bytes of body", body.len(), BATCH_BYTES_MAX)?;
    let UpdatesBody { updates } = named::decode(name, body)?;
    check_count(name, "reports", updates.len(), BATCH_UPDATES_MAX)?;
    let updates = updates.into_iter().map(|update| update.into_validated_report(name));
    Ok(Request::BatchUpdateJobStatus(updates.collect::<Result<_, _>>()?))
}

#[derive(Serialize, Deserialize)]
pub(super) struct Nothing {}

#[derive(Serialize)]
pub(super) struct JobsOut<'a> {
    pub(super) jobs: &'a [NewJob],
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) atomic: bool,
}

#[derive(Serialize, Deserialize)]
struct HeartbeatBody {
    worker: WorkerId,
    incarnation: Incarnation,
    #[serde(default)]
    draining: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "list")]
    held: Vec<Held>,
}

#[derive(Serialize, Deserialize)]
struct ProgressBody {
    job: JobId,
    fence: Fence,
    percent: u32,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    note: String,
}

#[derive(Serialize, Deserialize)]
struct RegisterBody {
    worker: WorkerId,
    incarnation: Incarnation,
    slots: u32,
    serves: ServesBody,
    #[serde(default, skip_serializing_if = "Tags::is_empty")]
    tags: Tags,
    #[serde(skip_serializing_if = "Option::is_none")]
    gave_up: Option<Incarnation>,
    #[serde(skip_serializing_if = "Option::is_none")]
    process: Option<ProcessSecret>,
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "list")]
    kept: Vec<Held>,
    #[serde(default, skip_serializing_if = "Resources::is_empty")]
    resources: Resources,
    #[serde(skip_serializing_if = "Option::is_none")]
    account: Option<Box<CommandAccount>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    needs_account: bool,
}

/// A selection is a variant and not a key of its own, because older nodes ignore unknown keys.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ServesBody {
    Commands,
    Payloads(Vec<QueueName>),
    SelectedCommands(Selection),
}

impl From<&Registration> for RegisterBody {
    fn from(registration: &Registration) -> Self {
        let Registration { worker, incarnation, slots, serves, tags, gave_up } =
            registration.clone();
        let serves = match serves {
            Serves::Commands => ServesBody::Commands,
            Serves::Payloads(queues) => ServesBody::Payloads(queues),
        };
        let (process, kept, resources) = (None, Vec::new(), Resources::NONE);
        Self {
            worker,
            incarnation,
            slots,
            serves,
            tags,
            gave_up,
            process,
            kept,
            resources,
            account: None,
            needs_account: false,
        }
    }
}

/// The report of an attempt's result. The body has no nested maps, so a report can be as short as
/// `{job, fence, completed}`.
#[derive(Serialize, Deserialize)]
struct UpdateBody {
    job: JobId,
    fence: Fence,
    completed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    exit_code: Option<i32>,
    #[serde(default)]
    output: Bytes,
    #[serde(default)]
    output_cut: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(default, skip_serializing_if = "Layout::is_empty")]
    layout: Layout,
    #[serde(rename = "final", default, skip_serializing_if = "std::ops::Not::not")]
    is_final: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    hold_group: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    counts: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    interrupted: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    unstarted: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    account_fault: Option<AccountFault>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cpu_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    peak_memory_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    output_bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    step_failed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    progress: Option<Box<Said>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    undisturbed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    ahead: Option<u32>,
}

impl From<&StatusUpdate> for UpdateBody {
    fn from(update: &StatusUpdate) -> Self {
        let Verdict { completed, exit_code, output, output_cut, error, layout } =
            update.verdict.clone();
        let StatusUpdate { job, fence, .. } = *update;
        let (is_final, retry_after_ms, hold_group) = NextStep::Usual.to_wire_fields();
        Self {
            job,
            fence,
            completed,
            exit_code,
            output,
            output_cut,
            error,
            layout,
            is_final,
            retry_after_ms,
            hold_group,
            counts: false,
            interrupted: false,
            unstarted: false,
            account_fault: None,
            cpu_ms: None,
            peak_memory_bytes: None,
            output_bytes: None,
            step_failed: false,
            progress: None,
            undisturbed: false,
            ahead: None,
        }
    }
}

impl From<&AttemptReport> for UpdateBody {
    fn from(report: &AttemptReport) -> Self {
        let (is_final, retry_after_ms, hold_group) = report.next.to_wire_fields();
        let counts = report.next.is_delay_counted_as_retry();
        let interrupted = report.next == NextStep::Interrupted;
        let unstarted = report.next == NextStep::Unstarted;
        let Usage { cpu_ms, peak_memory_bytes, output_bytes } = report.usage;
        let account_fault = report.next.account_fault();
        let plain = Self {
            account_fault,
            cpu_ms,
            peak_memory_bytes,
            output_bytes,
            step_failed: report.next == NextStep::StepFailed,
            progress: report.progress.clone(),
            undisturbed: report.is_undisturbed,
            ahead: Some(report.ahead).filter(|jobs| *jobs > 0),
            ..Self::from(&report.update)
        };
        Self { is_final, retry_after_ms, hold_group, counts, interrupted, unstarted, ..plain }
    }
}

impl UpdateBody {
    /// Rejects oversized output and conflicting keys, truncates a long error, and drops an invalid
    /// layout.
    fn into_validated_report(self, name: &'static str) -> Result<AttemptReport, WireError> {
        check_count(name, "bytes of output", self.output.len(), KEEP_OUTPUT_BYTES_MAX)?;
        let next = NextStep::from_keys(self.is_final, self.retry_after_ms, self.hold_group)
            .and_then(|next| next.with_delay_counted_as_retry(self.counts))
            .and_then(|next| next.with_interrupted_or_unstarted(self.interrupted, self.unstarted))
            .and_then(|next| next.with_account_fault(self.account_fault))
            .and_then(|next| next.with_failed_step(self.step_failed))
            .map_err(|reason| WireError::Invalid { name, reason })?;
        let Self { cpu_ms, peak_memory_bytes, output_bytes, .. } = self;
        let Self { job, fence, completed, exit_code, output, output_cut, error, layout, .. } = self;
        let layout = if layout.fits(output.len()) { layout } else { Layout::NONE };
        let error = error.map(|text| truncate(&text, ERROR_BYTES_MAX).to_owned());
        let verdict = Verdict { completed, exit_code, output, output_cut, error, layout }
            .truncated_to(KEEP_OUTPUT_BYTES_MAX);
        let usage = Usage { cpu_ms, peak_memory_bytes, output_bytes };
        let mut progress = self.progress;
        if let Some(it) = &mut progress {
            it.note = truncate(&it.note, NOTE_BYTES_MAX).into();
        }
        let (update, is_undisturbed) = (StatusUpdate { job, fence, verdict }, self.undisturbed);
        let ahead = self.ahead.unwrap_or_default();
        let report = AttemptReport { update, next, usage, progress, is_undisturbed, ahead };
        reject_if_invalid(name, report.fault()).map(|()| report)
    }
}

#[derive(Serialize, Deserialize)]
struct NoteBody {
    job: JobId,
    fence: Fence,
    #[serde(skip_serializing_if = "Option::is_none")]
    awaits: Option<JobId>,
    #[serde(rename = "final", default, skip_serializing_if = "std::ops::Not::not")]
    is_final: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    hold_group: bool,
}

impl From<&AttemptNote> for NoteBody {
    fn from(&AttemptNote { job, fence, note }: &AttemptNote) -> Self {
        let (awaits, next) = match note {
            Note::Awaits(other) => (Some(other), NextStep::Usual),
            Note::Next(next) => (None, next),
        };
        let (is_final, retry_after_ms, hold_group) = next.to_wire_fields();
        Self { job, fence, awaits, is_final, retry_after_ms, hold_group }
    }
}

#[derive(Serialize, Deserialize)]
struct UpdatesBody {
    #[serde(deserialize_with = "list")]
    updates: Vec<UpdateBody>,
}

#[derive(Serialize, Deserialize)]
struct Held {
    job: JobId,
    fence: Fence,
}

#[derive(Serialize, Deserialize)]
struct ReleaseBody {
    worker: WorkerId,
    incarnation: Incarnation,
    #[serde(default, deserialize_with = "list")]
    jobs: Vec<Held>,
    #[serde(default)]
    leaving: bool,
}

impl From<&Release> for ReleaseBody {
    fn from(release: &Release) -> Self {
        Self {
            worker: release.worker.clone(),
            incarnation: release.incarnation,
            jobs: release
                .jobs
                .iter()
                .map(|(job, fence)| Held { job: *job, fence: *fence })
                .collect(),
            leaving: release.leaving,
        }
    }
}

impl From<ReleaseBody> for Release {
    fn from(ReleaseBody { worker, incarnation, jobs, leaving }: ReleaseBody) -> Self {
        let jobs = jobs.into_iter().map(|Held { job, fence }| (job, fence)).collect();
        Self { worker, incarnation, jobs, leaving }
    }
}

#[derive(Serialize, Deserialize)]
struct RetryBody {
    #[serde(deserialize_with = "list")]
    ids: Vec<JobId>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    ignore_after: bool,
}

#[derive(Serialize, Deserialize)]
struct LimitsBody {
    limits: LimitsChange,
}

#[derive(Serialize, Deserialize)]
struct KeysBody {
    change: KeyChange,
}

fn read_token_change(name: &'static str, body: &[u8]) -> Result<Request, WireError> {
    let KeysBody { change } = named::decode(name, body)?;
    if let KeyChange::Add(new) = &change {
        reject_if_invalid(name, new.fault())?;
    }
    Ok(Request::ChangeKeys(change))
}

#[derive(Serialize, Deserialize)]
pub(super) struct HoldBody {
    pub(super) hold: bool,
}

fn read_add_cron(name: &'static str, body: &[u8]) -> Result<Request, WireError> {
    let cron: NewCron = named::decode(name, body)?;
    reject_if_invalid(name, cron.fault())?;
    let GivenMissed { missed } = named::decode(name, body)?;
    Ok(Request::AddCron(Box::new(cron), named::decode(name, body)?, MissedChoice::of(missed)))
}

fn read_list_crons(name: &'static str, body: &[u8]) -> Result<Request, WireError> {
    let filter: CronFilter = named::decode(name, body)?;
    let limit_max = u32::try_from(LIST_CRONS_MAX).unwrap_or(u32::MAX);
    let limit = if filter.limit == 0 { limit_max } else { filter.limit.min(limit_max) };
    Ok(Request::ListCrons(CronFilter { limit, ..filter }))
}

fn read_output_request(name: &'static str, body: &[u8]) -> Result<Request, WireError> {
    let asked: ReadOutput = named::decode(name, body)?;
    if asked.fence.is_none() && (asked.over || asked.from > 0) {
        let reason = "the `from` and `over` fields require the `fence` field".into();
        return Err(WireError::Invalid { name, reason });
    }
    Ok(Request::ReadOutput(ReadOutput { wait_ms: asked.wait_ms.min(WAIT_MS_MAX), ..asked }))
}

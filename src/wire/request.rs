//! Encodes, decodes and validates requests (`wire-spec.md` §11, §12).

use bytes::{Bytes, BytesMut};

use crate::jobs::command::StatusUpdate;
use crate::jobs::intake::ProgressReport;
use crate::jobs::job::{Body, NewJob};
use crate::types::Level;
use crate::wire::bodies::{
    ChangeBody, ChangeCronBody, HeartbeatBody, Held, HoldBody, IdBody, IdsBody, IntakeBody,
    JobsOut, KeysBody, LimitsBody, ListLogBody, Nothing, ProgressBody, RegisterBody, ReleaseBody,
    ReserveBody, RetryBody, StatusBody, TransferBody, UpdateBody, UpdatesBody, WaitBody, add_cron,
    batch_update, change_cron, change_keys, change_limits, ids, list_crons, list_jobs, list_queues,
    progress, read_output, register, reserve, retry_jobs, submit, submit_batch, wait_jobs, watch,
};
use crate::wire::crons::PlacedCron;
use crate::wire::error::{WireError, check_count, check_header, kind_name, not};
use crate::wire::fast_path;
use crate::wire::frame::{Frame, FrameCodec, FrameError};
use crate::wire::members::ChangeMembersBody;
use crate::wire::message::{HELD_MAX, Request};
use crate::wire::{kind, named, reads, rights};

pub use crate::wire::bodies::{BATCH_BYTES_MAX, LIST_LOG_MAX, RELEASE_JOBS_MAX};

/// Upper bound on an encoded job's keys, headers and names.
const JOB_OVERHEAD_BYTES: usize = 160;

/// Returns an upper bound on a job's encoded size. Callers fill a batch up to [`BATCH_BYTES_MAX`].
#[must_use]
pub fn job_bytes_max(job: &NewJob) -> usize {
    let options = job.options.as_ref().map_or(0, |options| options.encoded_bytes_max());
    JOB_OVERHEAD_BYTES + body_bytes_max(&job.body) + options
}

/// Returns an upper bound on a body's encoded size, including string headers.
pub(crate) fn body_bytes_max(body: &Body) -> usize {
    match body {
        Body::Command(words) => body.len() + 5 * (words.len() + 1),
        Body::Payload(bytes) => bytes.len() + 5,
    }
}

/// Returns an upper bound on a report's encoded size.
#[must_use]
pub fn update_bytes_max(update: &StatusUpdate) -> usize {
    let error = update.verdict.error.as_ref().map_or(0, String::len);
    JOB_OVERHEAD_BYTES + update.verdict.output.len() + update.verdict.layout.memory() + error
}

impl Request {
    /// Returns the level that a node must support for this request. An older node would ignore
    /// parts of the request.
    #[must_use]
    pub fn level(&self) -> Level {
        if let Self::By { request, .. } = self {
            request.level()
        } else if let Self::SubmitJob(job) = self {
            job.level()
        } else if let Self::SubmitBatch(jobs) | Self::SubmitAtomic(jobs) = self {
            jobs.iter().map(NewJob::level).max().unwrap_or_default()
        } else if let Self::AddCron(cron, placing) = self {
            cron.level(placing)
        } else if let Self::ListJobs(filter) = self.plain() {
            if filter.newest { Level::CORRECTIONS } else { Level::FIRST }
        } else if let Self::HoldLevel { .. } = self {
            Level::FIRST.next()
        } else if let Self::ChangeKeys(change) = self {
            change.level()
        } else if let Self::ListTokens = self {
            Level::KEYS
        } else if let Self::ChangeMembers(_) = self {
            Level::MEMBERS
        } else if let Self::RetryJobsIgnoringAfter { .. }
        | Self::ExtendAttempt(_)
        | Self::GetLimits
        | Self::ChangeLimits(_) = self
        {
            Level::ORDERING
        } else {
            Level::FIRST
        }
    }

    /// Builds the frame. If the frame is too large, the codec rejects it and sends nothing. Use
    /// [`job_bytes_max`] and [`update_bytes_max`] to stay within the limit.
    #[must_use]
    pub fn to_frame(&self, corr: u32) -> Frame {
        let mut body = BytesMut::new();
        self.write(&mut body);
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
        codec.encode_with(&head, out, |body| self.write(body))
    }

    fn write(&self, out: &mut BytesMut) {
        match self {
            Self::Ping | Self::ListWorkers | Self::ListTokens | Self::GetLimits => {}
            Self::ChangeLimits(limits) => named::append(&LimitsBody { limits: *limits }, out),
            Self::ExtendAttempt(extension) => named::append(extension, out),
            Self::RetryJobsIgnoringAfter { ids } => {
                named::append(&RetryBody { ids: ids.clone(), ignore_after: true }, out)
            }
            Self::SubmitJob(job) => named::append(job, out),
            Self::SubmitBatch(jobs) => named::append(&JobsOut { jobs, atomic: false }, out),
            Self::SubmitAtomic(jobs) => named::append(&JobsOut { jobs, atomic: true }, out),
            Self::RegisterWorker(registration) => {
                named::append(&RegisterBody::from(registration), out);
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
                named::append(&body, out);
            }
            Self::UpdateJobStatus(update) => named::append(&UpdateBody::from(update), out),
            Self::BatchUpdateJobStatus(updates) => {
                let updates = updates.iter().map(UpdateBody::from).collect();
                named::append(&UpdatesBody { updates }, out);
            }
            Self::ReleaseJobs(release) => named::append(&ReleaseBody::from(release), out),
            Self::Reserve { worker, incarnation, after, max, wait_ms } => {
                let body = ReserveBody {
                    worker: worker.clone(),
                    incarnation: *incarnation,
                    after: *after,
                    max: *max,
                    wait_ms: *wait_ms,
                };
                named::append(&body, out);
            }
            Self::GetJob { id } | Self::WhyJob { id } | Self::CloseBatch { id } => {
                named::append(&IdBody { id: *id }, out)
            }
            Self::ReadAt { consistency, read } => reads::append(*consistency, read, out),
            Self::ListJobs(filter) => named::append(filter, out),
            Self::WaitJobs { ids, wait_ms } => {
                named::append(&WaitBody { ids: ids.clone(), wait_ms: *wait_ms }, out);
            }
            Self::CancelJobs { ids } | Self::RetryJobs { ids } | Self::PurgeJobs { ids } => {
                named::append(&IdsBody { ids: ids.clone() }, out);
            }
            Self::ListQueues(filter) => named::append(filter, out),
            Self::ChangeQueue { queue, change } => {
                named::append(&ChangeBody { queue: queue.clone(), change: *change }, out);
            }
            Self::ChangeWorker { worker, intake } => {
                named::append(&IntakeBody { worker: worker.clone(), intake: *intake }, out);
            }
            Self::ReportProgress(report) => {
                let ProgressReport { job, fence, percent, note } = report.clone();
                let percent = u32::from(percent);
                named::append(&ProgressBody { job, fence, percent, note }, out);
            }
            Self::AddCron(cron, placing) if placing.is_plain() => named::append(&**cron, out),
            Self::AddCron(cron, placing) => named::append(&PlacedCron { cron, placing }, out),
            Self::ChangeCron { name, change } => {
                named::append(&ChangeCronBody { name: name.clone(), change: *change }, out);
            }
            Self::ListCrons(filter) => named::append(filter, out),
            Self::GetClusterStatus { local } => named::append(&StatusBody { local: *local }, out),
            Self::ListLog { from, limit } => {
                named::append(&ListLogBody { from: *from, limit: *limit }, out);
            }
            Self::TransferLeadership { to } => named::append(&TransferBody { to: *to }, out),
            Self::ChangeMembers(change) => named::append(&ChangeMembersBody::from(change), out),
            Self::HoldLevel { hold } => named::append(&HoldBody { hold: *hold }, out),
            Self::ChangeKeys(change) => named::append(&KeysBody { change: change.clone() }, out),
            Self::By { by, request } => rights::append(by, request, out),
            Self::Watch(watch) => named::append(watch, out),
            Self::ReadOutput(asked) => named::append(asked, out),
        }
    }

    /// Decodes a request and enforces every limit of `wire-spec.md` §3. An excessive value is
    /// either rejected or capped. Later code does not check the limits again. As an exception, each
    /// job of a batch is validated when it is applied.
    pub fn from_frame(frame: &Frame) -> Result<Self, WireError> {
        let name = kind_name(frame, kind::is_request, "a request")?;
        check_header(frame)?;
        if frame.kind == kind::SUBMIT_JOB
            && let Some(job) = fast_path::submit(&frame.body)
        {
            return Ok(Self::SubmitJob(job));
        }
        let request = Self::read(name, frame)?;
        match reads::is_read(frame.kind) {
            true => reads::with_consistency(name, &frame.body, request),
            false => rights::with_by(name, &frame.body, request),
        }
    }

    fn read(name: &'static str, frame: &Frame) -> Result<Self, WireError> {
        let body = &frame.body;
        match frame.kind {
            kind::PING => named::decode(name, body).map(|Nothing {}| Self::Ping),
            kind::SUBMIT_JOB => submit(name, body),
            kind::SUBMIT_BATCH => submit_batch(name, body),
            kind::GET_JOB => named::decode(name, body).map(|IdBody { id }| Self::GetJob { id }),
            kind::WHY_JOB => named::decode(name, body).map(|IdBody { id }| Self::WhyJob { id }),
            kind::CLOSE_BATCH => {
                named::decode(name, body).map(|IdBody { id }| Self::CloseBatch { id })
            }
            kind::LIST_JOBS => list_jobs(name, body),
            kind::WAIT_JOBS => wait_jobs(name, body),
            kind::CANCEL_JOBS => ids(name, body).map(|ids| Self::CancelJobs { ids }),
            kind::RETRY_JOBS => retry_jobs(name, body),
            kind::EXTEND_ATTEMPT => named::decode(name, body).map(Self::ExtendAttempt),
            kind::GET_LIMITS => named::decode(name, body).map(|Nothing {}| Self::GetLimits),
            kind::CHANGE_LIMITS => change_limits(name, body),
            kind::PURGE_JOBS => ids(name, body).map(|ids| Self::PurgeJobs { ids }),
            kind::LIST_QUEUES => list_queues(name, body),
            kind::CHANGE_QUEUE => {
                let ChangeBody { queue, change } = named::decode(name, body)?;
                match change.fault() {
                    None => Ok(Self::ChangeQueue { queue, change }),
                    Some(reason) => Err(WireError::Invalid { name, reason }),
                }
            }
            kind::ADD_CRON => add_cron(name, body),
            kind::CHANGE_CRON => change_cron(name, body),
            kind::LIST_CRONS => list_crons(name, body),
            kind::LIST_WORKERS => named::decode(name, body).map(|Nothing {}| Self::ListWorkers),
            kind::GET_CLUSTER_STATUS => named::decode(name, body)
                .map(|StatusBody { local }| Self::GetClusterStatus { local }),
            kind::LIST_LOG => {
                let ListLogBody { from, limit } = named::decode(name, body)?;
                Ok(Self::ListLog { from, limit: limit.min(LIST_LOG_MAX) })
            }
            kind::TRANSFER_LEADERSHIP => {
                named::decode(name, body).map(|TransferBody { to }| Self::TransferLeadership { to })
            }
            kind::CHANGE_MEMBERS => ChangeMembersBody::read(name, body).map(Self::ChangeMembers),
            kind::HOLD_LEVEL => {
                named::decode(name, body).map(|HoldBody { hold }| Self::HoldLevel { hold })
            }
            kind::CHANGE_KEYS => change_keys(name, body),
            kind::LIST_TOKENS => named::decode(name, body).map(|Nothing {}| Self::ListTokens),
            kind::REGISTER_WORKER => register(name, body),
            kind::HEARTBEAT => {
                let HeartbeatBody { worker, incarnation, draining, held } =
                    named::decode(name, body)?;
                check_count(name, "jobs", held.len(), HELD_MAX)?;
                let held = held.into_iter().map(|Held { job, fence }| (job, fence)).collect();
                Ok(Self::Heartbeat { worker, incarnation, draining, held })
            }
            kind::RESERVE => reserve(name, body),
            kind::UPDATE_JOB_STATUS => {
                let update: UpdateBody = named::decode(name, body)?;
                update.checked(name).map(Self::UpdateJobStatus)
            }
            kind::BATCH_UPDATE_JOB_STATUS => batch_update(name, body),
            kind::WATCH => watch(name, body),
            kind::READ_OUTPUT => read_output(name, body),
            kind::RELEASE_JOBS => {
                let release: ReleaseBody = named::decode(name, body)?;
                check_count(name, "jobs", release.jobs.len(), RELEASE_JOBS_MAX)?;
                Ok(Self::ReleaseJobs(release.into()))
            }
            kind::CHANGE_WORKER => named::decode(name, body)
                .map(|IntakeBody { worker, intake }| Self::ChangeWorker { worker, intake }),
            kind::REPORT_PROGRESS => progress(name, body),
            _ => Err(not("a request", frame)),
        }
    }
}

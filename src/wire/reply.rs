//! Encodes responses so that each fits in a frame, and decodes them (`wire-spec.md` §11, §12).

use bytes::{Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio_util::codec::Encoder;

use crate::jobs::access::TokenView;
use crate::jobs::checkpoints::Checkpoint;
use crate::jobs::checkpoints::failures::SavedFailure;
use crate::jobs::cron::CronView;
use crate::jobs::dependencies::Members;
use crate::jobs::groups::QueueGroups;
use crate::jobs::job::attempt::{Attempt, JobDetails};
use crate::jobs::job::calls::CallResults;
use crate::jobs::job::record::Record;
use crate::jobs::job::signals::Signal;
use crate::jobs::job::waiting::WaitingJob;
use crate::jobs::job::{JobView, Status};
use crate::jobs::options::Setup;
use crate::jobs::resources::{JobUsage, WorkerResources};
use crate::msgpack::unpack::list;
use crate::types::{GroupName, JobId, NodeId};
use crate::wire::bodies::{HoldBody, Nothing};
use crate::wire::crons::CRON_BYTES;
use crate::wire::error::{
    WireError, check_count, check_header, checked_kind_name, unexpected_kind,
};
use crate::wire::frame::{BODY_BYTES_MAX, Frame, FrameCodec, FrameError};
use crate::wire::health::Health;
use crate::wire::lease_replies::{AckBody, LeasesBody, RegisteredBody};
use crate::wire::message::{
    ATOMIC_JOBS_MAX, Code, LogLine, QueueView, Refusal, Reply, WAIT_JOBS_MAX, WorkerView,
};
use crate::wire::output::full::UnusedBody;
use crate::wire::reasons::{self, REASON_BYTES_MAX};
use crate::wire::request::encoded_body_bytes_upper_bound;
use crate::wire::{fast_path, kind, named, reads};

/// Upper bound on the fixed part of a list item: its keys, names and numbers.
const ITEM_OVERHEAD_BYTES: usize = 512;

/// Approximate size of one result: an id, or a code and a short message.
const RESULT_BYTES: usize = 128;

/// Maximum results in a response. A request cannot contain more jobs than this.
const RESULTS_MAX: usize =
    if WAIT_JOBS_MAX > ATOMIC_JOBS_MAX { WAIT_JOBS_MAX } else { ATOMIC_JOBS_MAX };

/// Bytes reserved for the keys that surround a list.
const LIST_OVERHEAD_BYTES: usize = 1024;

const LIST_BYTES_MAX: usize = BODY_BYTES_MAX - LIST_OVERHEAD_BYTES;

/// Retry delay for jobs that did not fit in a response.
const REMAINDER_RETRY_MS: u64 = 1;

impl Reply {
    #[must_use]
    pub fn kind(&self) -> u8 {
        match self {
            Self::Pong => kind::PONG,
            Self::Submitted(_) => kind::SUBMITTED,
            Self::SubmittedBatch(_) => kind::SUBMITTED_BATCH,
            Self::Registered | Self::ProcessRegistered { .. } => kind::REGISTERED,
            Self::HeartbeatAck { .. } | Self::LeasesRenewed { .. } => kind::HEARTBEAT_ACK,
            Self::Leases { .. } => kind::LEASES,
            Self::Updated(_) => kind::UPDATED,
            Self::Released { .. } => kind::RELEASED,
            Self::Reserved(_) => kind::RESERVED,
            Self::Job(_) => kind::JOB,
            Self::Jobs { .. } => kind::JOBS,
            Self::Waited(_) => kind::WAITED,
            Self::Cancelled(_) => kind::CANCELLED,
            Self::Workers(_) => kind::WORKERS,
            Self::ClusterStatus(..) => kind::CLUSTER_STATUS,
            Self::Log(_) => kind::LOG,
            Self::Transferred { .. } => kind::TRANSFERRED,
            Self::MembersChanged(_) => kind::MEMBERS_CHANGED,
            Self::LevelHeld { .. } => kind::LEVEL_HELD,
            Self::Limits(_) => kind::LIMITS,
            Self::PurgePreview { .. } => kind::PURGE_PREVIEW,
            Self::KeysChanged => kind::KEYS_CHANGED,
            Self::Tokens { .. } => kind::TOKENS,
            Self::Queues { .. } => kind::QUEUES,
            Self::QueueChanged(_) => kind::QUEUE_CHANGED,
            Self::Groups(_) => kind::GROUPS,
            Self::Retried(_) => kind::RETRIED,
            Self::Purged(_) => kind::PURGED,
            Self::Watched(_) => kind::WATCHED,
            Self::WorkerChanged { .. } => kind::WORKER_CHANGED,
            Self::BulkState(_) => kind::BULK_STATE,
            Self::BatchClosed(..) => kind::BATCH_CLOSED,
            Self::ProgressNoted => kind::PROGRESS_NOTED,
            Self::CronAdded(_) => kind::CRON_ADDED,
            Self::CronChanged(_) => kind::CRON_CHANGED,
            Self::Crons { .. } => kind::CRONS,
            Self::Explained(_) => kind::EXPLAINED,
            Self::Output(_) => kind::OUTPUT,
            Self::OutputWanted(_) => kind::OUTPUT_WANTED,
            Self::Usage(_) => kind::USAGE,
            Self::Checkpoints(_) => kind::CHECKPOINTS,
            Self::WaitState(_) => kind::WAIT_STATE,
            Self::SignalSent(_) => kind::SIGNAL_SENT,
            Self::Owners(_) => kind::OWNERS,
            Self::Declarations(_) => kind::DECLARATIONS,
            Self::WaitingJobs(_) => kind::WAITING_JOBS,
            Self::Calls(_) => kind::CALLS,
            Self::Workflow(_) => kind::WORKFLOW,
            Self::Resources(_) => kind::RESOURCES,
            Self::NeedsChecked(_) => kind::NEEDS_CHECKED,
            Self::FullOutput(_) => kind::FULL_OUTPUT,
            Self::UnusedOutputFiles(_) => kind::UNUSED_OUTPUT_FILES,
            Self::AttemptRead { .. } => kind::ATTEMPT_READ,
            Self::Inputs(_) => kind::INPUTS,
            Self::ReadAt { reply, .. } => reply.kind(),
            Self::Refused(_) => kind::REFUSED,
        }
    }

    /// Shrinks the response to one frame, dropping only what the client can request again:
    ///
    /// - A page of jobs or crons ends early and sets `more`.
    /// - A `Reserved` response keeps the jobs with the lowest fences. The next `Reserve` gets the
    ///   remaining jobs.
    /// - A page of log entries ends early.
    /// - A `Waited` response omits job bodies. A job that still does not fit gets
    ///   `RESOURCE_EXHAUSTED`.
    ///
    /// Other responses are unchanged. [`Reply::to_frame`] calls this method itself. To account for
    /// the response's memory, call this method earlier.
    #[must_use]
    pub fn fitting(self) -> Self {
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "other responses are small and need no truncation"
        )]
        match self {
            Self::Jobs { mut jobs, more, after } => {
                let fit = count_fitting_in_response(jobs.iter().map(job_bytes_max));
                if fit == jobs.len() {
                    return Self::Jobs { jobs, more, after };
                }
                jobs.truncate(fit);
                let after = jobs.last().map(|job| job.id);
                Self::Jobs { jobs, more: true, after }
            }
            Self::WaitingJobs(mut page) => {
                let fit = count_fitting_in_response(page.jobs.iter().map(waiting_job_bytes_max));
                if fit < page.jobs.len() {
                    page.jobs.truncate(fit);
                    page.after = page.jobs.last().map(|it| it.job.id);
                }
                Self::WaitingJobs(page)
            }
            Self::ReadAt { index, reply } => {
                Self::ReadAt { index, reply: Box::new(reply.fitting()) }
            }
            Self::Reserved(mut jobs) => {
                jobs.sort_by_key(|job| job.fence);
                jobs.truncate(count_fitting_in_response(jobs.iter().map(assignment_bytes_max)));
                Self::Reserved(jobs)
            }
            Self::Log(mut lines) => {
                lines.truncate(count_fitting_in_response(lines.iter().map(log_line_bytes_max)));
                Self::Log(lines)
            }
            Self::Waited(results) => Self::Waited(fit_wait_results_in_response(&results)),
            Self::Crons { mut crons, more } => {
                let fit = count_fitting_in_response(crons.iter().map(cron_bytes_max));
                let more = more || fit < crons.len();
                crons.truncate(fit);
                Self::Crons { crons, more }
            }
            whole => whole,
        }
    }

    /// Returns an upper bound on the encoded size, for memory accounting. For small responses it is
    /// only an estimate.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "other responses are small and need no truncation"
        )]
        let held = match self {
            Self::Job(job) => {
                job_bytes_max(job) + job.record.as_deref().map_or(0, record_bytes_max)
            }
            Self::Jobs { jobs, .. } => jobs.iter().map(job_bytes_max).sum(),
            Self::WaitingJobs(page) => page.jobs.iter().map(waiting_job_bytes_max).sum(),
            Self::Reserved(jobs) => jobs.iter().map(assignment_bytes_max).sum(),
            Self::Log(lines) => lines.iter().map(log_line_bytes_max).sum(),
            Self::Waited(results) => results.iter().flatten().map(job_bytes_max).sum(),
            Self::Workers(workers) => workers.len().saturating_mul(ITEM_OVERHEAD_BYTES),
            Self::SubmittedBatch(results) => results.len().saturating_mul(RESULT_BYTES),
            Self::Updated(results) | Self::Retried(results) | Self::Purged(results) => {
                results.len().saturating_mul(RESULT_BYTES)
            }
            Self::Queues { queues, .. } => queues.len().saturating_mul(ITEM_OVERHEAD_BYTES),
            Self::Groups(queues) => queues
                .iter()
                .map(|it| (1 + it.busiest.len() + it.exceptions.len()) * ITEM_OVERHEAD_BYTES)
                .sum(),
            Self::Watched(watched) => watched.events.len().saturating_mul(ITEM_OVERHEAD_BYTES),
            Self::BulkState(state) => (1 + state.refused.len()).saturating_mul(RESULT_BYTES),
            Self::Cancelled(results) => results.len().saturating_mul(RESULT_BYTES),
            Self::HeartbeatAck { withdrawn, .. } | Self::ProcessRegistered { withdrawn } => {
                ITEM_OVERHEAD_BYTES + withdrawn.len().saturating_mul(RESULT_BYTES)
            }
            Self::LeasesRenewed { withdrawn, leases, .. } => {
                ITEM_OVERHEAD_BYTES + (withdrawn.len() + leases.len()).saturating_mul(RESULT_BYTES)
            }
            Self::Leases { attempts, .. } => {
                (1 + attempts.len()).saturating_mul(ITEM_OVERHEAD_BYTES)
            }
            Self::Crons { crons, .. } => crons.iter().map(cron_bytes_max).sum(),
            Self::Explained(it) => it.reasons.len().saturating_mul(REASON_BYTES_MAX),
            Self::Output(output) => ITEM_OVERHEAD_BYTES + output.bytes.len(),
            Self::OutputWanted(wanted) => (1 + wanted.reads.len()) * RESULT_BYTES,
            Self::Checkpoints(it) => {
                checkpoints_bytes_max(&it.checkpoints)
                    + failures_bytes_max(&it.failures)
                    + it.signals.iter().map(signal_bytes_max).sum::<usize>()
            }
            Self::WaitState(signal) => signal_bytes_max(signal),
            Self::Workflow(it) => {
                let ids = it.retryable.len() + it.unfinished.len() + it.queues.len();
                let ids = ids + it.stale_inputs.len() + it.ended_children.len();
                (1 + it.stages.len()) * ITEM_OVERHEAD_BYTES + ids * RESULT_BYTES
            }
            Self::Usage(usage) => usage_bytes_max(usage),
            Self::Resources(workers) => workers
                .iter()
                .map(|it| {
                    (1 + it.holders.len()) * ITEM_OVERHEAD_BYTES
                        + 2 * it.offered.footprint_bytes_max()
                        + it.job_selection().memory_bytes()
                })
                .sum(),
            Self::Owners(it) => (1 + it.workers.len()).saturating_mul(ITEM_OVERHEAD_BYTES),
            Self::Declarations(it) => {
                let texts = it.unapplied.iter().chain(&it.changed);
                ITEM_OVERHEAD_BYTES + texts.map(|text| text.len() + 5).sum::<usize>()
            }
            Self::NeedsChecked(why) => ITEM_OVERHEAD_BYTES + why.as_ref().map_or(0, String::len),
            Self::FullOutput(output) => {
                ITEM_OVERHEAD_BYTES
                    + output.bytes.len()
                    + output.layout.as_ref().map_or(0, |it| it.memory())
            }
            Self::Calls(page) => {
                page.wait.as_ref().map_or(ITEM_OVERHEAD_BYTES, signal_bytes_max)
                    + page.calls.iter().map(CallResults::encoded_bytes_max).sum::<usize>()
            }
            Self::UnusedOutputFiles(attempts) => (1 + attempts.len()) * RESULT_BYTES,
            Self::AttemptRead { body, .. } => ITEM_OVERHEAD_BYTES + body.len(),
            Self::Inputs(page) => ITEM_OVERHEAD_BYTES + page.encoded_bytes_max(),
            Self::ReadAt { reply, .. } => reply.bytes_max(),
            _ => ITEM_OVERHEAD_BYTES,
        };
        held.min(BODY_BYTES_MAX)
    }

    /// Builds a frame within [`BODY_BYTES_MAX`]; see [`Reply::fitting`]. A response that cannot be
    /// shrunk is replaced by `RESOURCE_EXHAUSTED`. For a write, that error has an unknown outcome.
    #[must_use]
    pub fn to_frame(&self, corr: u32) -> Frame {
        let body = if self.needs_no_truncation() {
            self.encode_body()
        } else {
            self.clone().fitting().encode_body()
        };
        if body.len() > BODY_BYTES_MAX {
            return Self::Refused(self.too_large_error(body.len())).to_frame(corr);
        }
        Frame::new(self.kind(), corr, body)
    }

    /// Appends the frame to `out`. This method fails only if the codec's limit is below
    /// [`BODY_BYTES_MAX`]. A failure leaves `out` unchanged.
    pub fn encode(
        &self,
        corr: u32,
        codec: &mut FrameCodec,
        out: &mut BytesMut,
    ) -> Result<(), FrameError> {
        if let Self::Submitted(submitted) = self {
            let head = Frame::new(self.kind(), corr, Bytes::new());
            return codec
                .encode_with(&head, out, |body| fast_path::write_submit_response(submitted, body));
        }
        codec.encode(self.to_frame(corr), out)
    }

    /// Like [`Reply::to_frame`], as a node sends it: `RESERVED` also has the key `marks_limits`.
    #[cfg(feature = "server")]
    pub(crate) fn to_frame_marking_interruption_limits(&self, corr: u32) -> Frame {
        let Self::Reserved(jobs) = self else { return self.to_frame(corr) };
        if !self.needs_no_truncation() {
            return self.clone().fitting().to_frame_marking_interruption_limits(corr);
        }
        Frame::new(kind::RESERVED, corr, named::encode(&ReservedOut { jobs, marks_limits: true }))
    }

    /// Like [`Reply::encode`], for the frame of [`Reply::to_frame_marking_interruption_limits`].
    #[cfg(feature = "server")]
    pub(crate) fn encode_marking_interruption_limits(
        &self,
        corr: u32,
        codec: &mut FrameCodec,
        out: &mut BytesMut,
    ) -> Result<(), FrameError> {
        if matches!(self, Self::Reserved(_)) {
            return codec.encode(self.to_frame_marking_interruption_limits(corr), out);
        }
        self.encode(corr, codec, out)
    }

    pub fn from_frame(frame: &Frame) -> Result<Self, WireError> {
        let name = checked_kind_name(frame, kind::is_reply, "a reply")?;
        check_header(frame)?;
        let reply = Self::read_body(name, frame)?;
        match reads::tells_index(frame.kind) {
            true => reads::wrap_in_read_at_if_body_has_index(name, &frame.body, reply),
            false => Ok(reply),
        }
    }

    fn read_body(name: &'static str, frame: &Frame) -> Result<Self, WireError> {
        let body = &frame.body;
        match frame.kind {
            kind::PONG => named::decode(name, body).map(|Nothing {}| Self::Pong),
            kind::SUBMITTED => fast_path::decode_submitted(body)
                .map_or_else(|| named::decode(name, body), Ok)
                .map(Self::Submitted),
            kind::SUBMITTED_BATCH => fast_path::decode_submitted_batch(body)
                .map_or_else(|| decode_results(name, body), Ok)
                .map(Self::SubmittedBatch),
            kind::REGISTERED => named::decode(name, body).map(RegisteredBody::into_reply),
            kind::HEARTBEAT_ACK => named::decode(name, body).map(AckBody::into_reply),
            kind::LEASES => named::decode(name, body).map(LeasesBody::into_reply),
            kind::UPDATED => decode_unit_results(name, body).map(Self::Updated),
            kind::RETRIED => decode_unit_results(name, body).map(Self::Retried),
            kind::PURGED => decode_unit_results(name, body).map(Self::Purged),
            kind::QUEUES => named::decode(name, body)
                .map(|QueuesBody { queues, more }| Self::Queues { queues, more }),
            kind::QUEUE_CHANGED => named::decode(name, body).map(Self::QueueChanged),
            kind::GROUPS => {
                named::decode(name, body).map(|GroupsBody { queues }| Self::Groups(queues))
            }
            kind::CRON_ADDED => named::decode(name, body).map(Self::CronAdded),
            kind::CRON_CHANGED => named::decode(name, body).map(Self::CronChanged),
            kind::CRONS => named::decode(name, body).map(|CronsBody { crons, more }| Self::Crons {
                crons: crons.into_iter().map(|cron| *cron).collect(),
                more,
            }),
            kind::RELEASED => {
                named::decode(name, body).map(|CountBody { count }| Self::Released { count })
            }
            kind::RESERVED => {
                named::decode(name, body).map(|Assignments { jobs }| Self::Reserved(jobs))
            }
            kind::JOB => named::decode(name, body).map(Self::Job),
            kind::JOBS => named::decode(name, body)
                .map(|JobsBody { jobs, more, after }| Self::Jobs { jobs, more, after }),
            kind::WAITED => {
                let results: Vec<Result<Box<JobView>, Refusal>> = decode_results(name, body)?;
                Ok(Self::Waited(results.into_iter().map(|item| item.map(|job| *job)).collect()))
            }
            kind::CANCELLED => {
                let results: Vec<Result<StatusBody, Refusal>> = decode_results(name, body)?;
                let results = results.into_iter().map(|item| item.map(|body| body.status));
                Ok(Self::Cancelled(results.collect()))
            }
            kind::WORKERS => {
                named::decode(name, body).map(|WorkersBody { workers }| Self::Workers(workers))
            }
            kind::CLUSTER_STATUS => Health::decode(name, body),
            kind::LOG => named::decode(name, body).map(|LogBody { entries }| Self::Log(entries)),
            kind::TRANSFERRED => {
                named::decode(name, body).map(|ToBody { to }| Self::Transferred { to })
            }
            kind::MEMBERS_CHANGED => named::decode(name, body).map(Self::MembersChanged),
            kind::LIMITS => named::decode(name, body).map(Self::Limits),
            kind::PURGE_PREVIEW => named::decode(name, body).map(PurgePreviewBody::into_reply),
            kind::LEVEL_HELD => {
                named::decode(name, body).map(|HoldBody { hold }| Self::LevelHeld { hold })
            }
            kind::KEYS_CHANGED => named::decode(name, body).map(|Nothing {}| Self::KeysChanged),
            kind::TOKENS => named::decode(name, body)
                .map(|TokensBody { required, tokens }| Self::Tokens { required, tokens }),
            kind::WATCHED => named::decode(name, body).map(Self::Watched),
            kind::BULK_STATE => named::decode(name, body).map(Self::BulkState),
            kind::BATCH_CLOSED => named::decode(name, body).map(ClosedBody::into_reply),
            kind::WORKER_CHANGED => named::decode(name, body)
                .map(|RunningBody { running }| Self::WorkerChanged { running }),
            kind::PROGRESS_NOTED => named::decode(name, body).map(|Nothing {}| Self::ProgressNoted),
            kind::OUTPUT => named::decode(name, body).map(Self::Output),
            kind::OUTPUT_WANTED => named::decode(name, body).map(Self::OutputWanted),
            kind::CHECKPOINTS => named::decode(name, body).map(Self::Checkpoints),
            kind::WAIT_STATE => named::decode(name, body).map(Self::WaitState),
            kind::SIGNAL_SENT => named::decode(name, body).map(Self::SignalSent),
            kind::OWNERS => named::decode(name, body).map(Self::Owners),
            kind::DECLARATIONS => named::decode(name, body).map(Self::Declarations),
            kind::WAITING_JOBS => named::decode(name, body).map(Self::WaitingJobs),
            kind::CALLS => named::decode(name, body).map(Self::Calls),
            kind::WORKFLOW => named::decode(name, body).map(Self::Workflow),
            kind::USAGE => named::decode(name, body).map(Self::Usage),
            kind::RESOURCES => {
                named::decode(name, body).map(|ResourcesBody { workers }| Self::Resources(workers))
            }
            kind::NEEDS_CHECKED => {
                named::decode(name, body).map(|CheckedBody { warning }| Self::NeedsChecked(warning))
            }
            kind::FULL_OUTPUT => named::decode(name, body).map(Self::FullOutput),
            kind::UNUSED_OUTPUT_FILES => named::decode(name, body)
                .map(|UnusedBody { attempts }| Self::UnusedOutputFiles(attempts)),
            kind::ATTEMPT_READ => named::decode(name, body)
                .map(|FrameBody { kind, body }| Self::AttemptRead { kind, body }),
            kind::INPUTS => named::decode(name, body).map(Self::Inputs),
            kind::EXPLAINED => {
                reasons::decode_explanation(name, body).map(Box::new).map(Self::Explained)
            }
            kind::REFUSED => named::decode(name, body).map(Self::Refused),
            _ => Err(unexpected_kind("a reply", frame)),
        }
    }

    /// Returns whether [`Reply::fitting`] is unnecessary. A `Waited` response is shrunk during
    /// encoding.
    fn needs_no_truncation(&self) -> bool {
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "other responses are small and need no truncation"
        )]
        match self {
            Self::WaitingJobs(page) => {
                count_fitting_in_response(page.jobs.iter().map(waiting_job_bytes_max))
                    == page.jobs.len()
            }
            Self::Jobs { jobs, .. } => {
                count_fitting_in_response(jobs.iter().map(job_bytes_max)) == jobs.len()
            }
            Self::Reserved(jobs) => {
                count_fitting_in_response(jobs.iter().map(assignment_bytes_max)) == jobs.len()
            }
            Self::Log(lines) => {
                count_fitting_in_response(lines.iter().map(log_line_bytes_max)) == lines.len()
            }
            Self::Crons { crons, .. } => {
                count_fitting_in_response(crons.iter().map(cron_bytes_max)) == crons.len()
            }
            Self::ReadAt { reply, .. } => reply.needs_no_truncation(),
            _ => true,
        }
    }

    fn encode_body(&self) -> Bytes {
        match self {
            Self::Pong | Self::Registered | Self::ProgressNoted | Self::KeysChanged => Bytes::new(),
            Self::Tokens { required, tokens } => {
                named::encode(&TokensBody { required: *required, tokens: tokens.clone() })
            }
            Self::Submitted(submitted) => {
                let mut body = BytesMut::new();
                fast_path::write_submit_response(submitted, &mut body);
                body.freeze()
            }
            Self::SubmittedBatch(results) => fast_path::encode_submitted_batch(results)
                .unwrap_or_else(|| encode_results(results, |submitted| *submitted)),
            Self::HeartbeatAck { term, intake, withdrawn } => {
                let (term, intake, withdrawn) = (*term, *intake, withdrawn.clone());
                named::encode(&AckBody { term, intake, withdrawn, leases: Vec::new() })
            }
            &Self::LeasesRenewed { term, intake, ref withdrawn, ref leases } => {
                let (withdrawn, leases) = (withdrawn.clone(), leases.clone());
                named::encode(&AckBody { term, intake, withdrawn, leases })
            }
            Self::ProcessRegistered { withdrawn } => {
                named::encode(&RegisteredBody { leases: true, withdrawn: withdrawn.clone() })
            }
            &Self::Leases { default, ref attempts, more } => {
                named::encode(&LeasesBody { default, attempts: attempts.clone(), more })
            }
            Self::Updated(results) | Self::Retried(results) | Self::Purged(results) => {
                encode_results(results, |()| Nothing {})
            }
            Self::Queues { queues, more } => named::encode(&QueuesOut { queues, more: *more }),
            Self::QueueChanged(changed) => named::encode(changed),
            Self::Groups(queues) => named::encode(&List { key: "queues", items: queues }),
            Self::CronAdded(added) => named::encode(added),
            Self::CronChanged(changed) => named::encode(changed),
            Self::Crons { crons, more } => named::encode(&CronsOut { crons, more: *more }),
            Self::Released { count } => named::encode(&CountBody { count: *count }),
            Self::Reserved(jobs) => named::encode(&List { key: "jobs", items: jobs }),
            Self::Job(job) => named::encode(job),
            Self::Jobs { jobs, more, after } => {
                named::encode(&JobsOut { jobs, more: *more, after: *after })
            }
            Self::Waited(results) => {
                let fitting = fit_wait_results_in_response(results);
                encode_results(&fitting, |job| job)
            }
            Self::Cancelled(results) => {
                encode_results(results, |status| StatusBody { status: *status })
            }
            Self::Workers(workers) => named::encode(&List { key: "workers", items: workers }),
            Self::ClusterStatus(status, None) => named::encode(status),
            Self::ClusterStatus(status, Some(findings)) => Health::encode(status, findings),
            Self::Log(entries) => named::encode(&List { key: "entries", items: entries }),
            Self::Transferred { to } => named::encode(&ToBody { to: *to }),
            Self::MembersChanged(done) => named::encode(done),
            Self::Limits(limits) => named::encode(limits),
            &Self::PurgePreview { completed, cancelled, failed, more } => {
                named::encode(&PurgePreviewBody { completed, cancelled, failed, more })
            }
            Self::LevelHeld { hold } => named::encode(&HoldBody { hold: *hold }),
            Self::Watched(watched) => named::encode(watched),
            Self::BulkState(state) => named::encode(state),
            Self::BatchClosed(members, None) => named::encode(members),
            &Self::BatchClosed(members, Some(status)) => {
                named::encode(&ClosedBody::new(members, status))
            }
            Self::WorkerChanged { running } => named::encode(&RunningBody { running: *running }),
            Self::Refused(refusal) => named::encode(refusal),
            Self::Explained(why) => reasons::encode_explanation(why),
            Self::Output(output) => named::encode(&**output),
            Self::OutputWanted(wanted) => named::encode(wanted),
            Self::Checkpoints(listing) => named::encode(listing),
            Self::WaitState(signal) => named::encode(signal),
            Self::SignalSent(receipt) => named::encode(receipt),
            Self::Owners(settings) => named::encode(settings),
            Self::Declarations(report) => named::encode(report),
            Self::WaitingJobs(page) => named::encode(page),
            Self::Calls(page) => named::encode(page),
            Self::Workflow(workflow) => named::encode(workflow),
            Self::Usage(usage) => named::encode(usage),
            Self::Resources(workers) => named::encode(&ResourcesBody { workers: workers.clone() }),
            Self::NeedsChecked(warning) => named::encode(&CheckedBody { warning: warning.clone() }),
            Self::FullOutput(output) => named::encode(output),
            Self::UnusedOutputFiles(it) => named::encode(&UnusedBody { attempts: it.clone() }),
            Self::AttemptRead { kind, body } => {
                named::encode(&FrameBody { kind: *kind, body: body.clone() })
            }
            Self::Inputs(page) => named::encode(&**page),
            Self::ReadAt { index, reply } => {
                reads::body_with_index_field(*index, &reply.encode_body())
            }
        }
    }

    fn too_large_error(&self, bytes: usize) -> Refusal {
        let is_read = matches!(
            self,
            Self::Pong
                | Self::AttemptRead { .. }
                | Self::Reserved(_)
                | Self::Job(_)
                | Self::Jobs { .. }
                | Self::WaitingJobs(_)
                | Self::Waited(_)
                | Self::Workers(_)
                | Self::Leases { .. }
                | Self::Resources(_)
                | Self::Workflow(_)
                | Self::ClusterStatus(..)
                | Self::Log(_)
                | Self::Queues { .. }
                | Self::Groups(_)
                | Self::Watched(_)
                | Self::Crons { .. }
                | Self::Explained(_)
                | Self::Output(_)
                | Self::Inputs(_)
                | Self::ReadAt { .. }
                | Self::Refused(_)
        );
        let message = format!(
            "the response is too large ({bytes} bytes, limit {BODY_BYTES_MAX}): request less data"
        );
        Refusal { unknown: !is_read, ..Refusal::new(Code::ResourceExhausted, message) }
    }
}

#[derive(Serialize, Deserialize)]
struct ResourcesBody {
    #[serde(deserialize_with = "list")]
    workers: Vec<WorkerResources>,
}

#[derive(Serialize, Deserialize)]
struct CheckedBody {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct FrameBody {
    kind: u8,
    body: Bytes,
}

#[derive(Serialize, Deserialize)]
struct PurgePreviewBody {
    completed: u64,
    cancelled: u64,
    failed: u64,
    more: bool,
}

impl PurgePreviewBody {
    fn into_reply(self) -> Reply {
        let Self { completed, cancelled, failed, more } = self;
        Reply::PurgePreview { completed, cancelled, failed, more }
    }
}

/// Returns how many items, counted from the start, fit in one response.
fn count_fitting_in_response(sizes: impl Iterator<Item = usize>) -> usize {
    let mut left = LIST_BYTES_MAX;
    sizes.map_while(|size| left.checked_sub(size).map(|rest| left = rest)).count()
}

fn job_bytes_max(job: &JobView) -> usize {
    let note = job.progress.as_ref().map_or(0, |progress| progress.note.len());
    let texts =
        job.output.len() + job.layout.memory() + job.error.as_ref().map_or(0, String::len) + note;
    let options = job.options.as_ref().map_or(0, |options| options.encoded_bytes_max());
    let past: usize = job.past.iter().map(|past| ITEM_OVERHEAD_BYTES + past.error.len()).sum();
    let texts =
        texts + job.preview.as_ref().map_or(0, |preview| preview.len() + "preview".len() + 4);
    ITEM_OVERHEAD_BYTES
        + texts
        + options
        + past
        + job.body.as_ref().map_or(0, encoded_body_bytes_upper_bound)
}

fn record_bytes_max(record: &Record) -> usize {
    let usage = record.usage.as_ref().map_or(0, usage_bytes_max);
    let signals: usize = record.signals.iter().chain(&record.wait).map(signal_bytes_max).sum();
    let reopened = record.retry_reopens.as_ref().map_or(0, String::len);
    let steps = checkpoints_bytes_max(&record.checkpoints) + failures_bytes_max(&record.failures);
    reopened + usage + steps + signals
}

fn signal_bytes_max(signal: &Signal) -> usize {
    let names = [&signal.signal, &signal.wait, &signal.key, &signal.child_error]
        .into_iter()
        .flatten()
        .map(String::len);
    ITEM_OVERHEAD_BYTES + names.sum::<usize>() + signal.value.as_ref().map_or(0, Bytes::len)
}

fn waiting_job_bytes_max(it: &WaitingJob) -> usize {
    job_bytes_max(&it.job) + signal_bytes_max(&it.wait)
}

fn usage_bytes_max(usage: &JobUsage) -> usize {
    (1 + usage.attempts.len()) * ITEM_OVERHEAD_BYTES + usage.resources.footprint_bytes_max()
}

fn checkpoints_bytes_max(checkpoints: &[Checkpoint]) -> usize {
    let each = checkpoints.iter().map(|it| ITEM_OVERHEAD_BYTES + it.value.len());
    ITEM_OVERHEAD_BYTES + each.sum::<usize>()
}

fn failures_bytes_max(failures: &[SavedFailure]) -> usize {
    failures.iter().map(|it| ITEM_OVERHEAD_BYTES + it.round.len() + it.value_bytes()).sum()
}

fn assignment_bytes_max(job: &Attempt) -> usize {
    // The fixed size of a setup also covers the details that are not counted here.
    let is_plain = job.setup.is_none() && job.details == JobDetails::NONE;
    let setup = job.setup.as_deref().unwrap_or(Setup::NONE);
    let setup = if is_plain { 0 } else { setup.memory() + job.details.meta.encoded_bytes_max() };
    let names = job.details.group.iter().chain(&job.details.run_as_owner).count();
    ITEM_OVERHEAD_BYTES
        + setup
        + names * GroupName::BYTES_MAX
        + encoded_body_bytes_upper_bound(&job.body)
}

fn log_line_bytes_max(line: &LogLine) -> usize {
    ITEM_OVERHEAD_BYTES + line.kind.len() + line.summary.len()
}

/// Returns the result for an awaited job that a response has no room for.
pub(crate) fn job_omitted_for_size_error() -> Refusal {
    Refusal::exhausted("this job did not fit in the response: request it again", REMAINDER_RETRY_MS)
}

/// Returns the bytes that the jobs may take in a response to a wait for `count` jobs.
fn wait_response_bytes_max(count: usize) -> usize {
    // An error can have a full-length message and an address.
    LIST_BYTES_MAX.saturating_sub(count * 2 * ITEM_OVERHEAD_BYTES)
}

/// Drops bodies, and replaces jobs that do not fit with errors. Reserves room for every error.
fn fit_wait_results_in_response(
    results: &[Result<JobView, Refusal>],
) -> Vec<Result<JobView, Refusal>> {
    let mut left = wait_response_bytes_max(results.len());
    let fitted = results.iter().map(|result| {
        let job = without_body_and_past_attempts(result.as_ref().map_err(Clone::clone)?);
        left = left.checked_sub(job_bytes_max(&job)).ok_or_else(job_omitted_for_size_error)?;
        Ok(job)
    });
    fitted.collect()
}

fn without_body_and_past_attempts(job: &JobView) -> JobView {
    JobView {
        id: job.id,
        queue: job.queue.clone(),
        status: job.status,
        attempt: job.attempt,
        worker: job.worker.clone(),
        fence: job.fence,
        exit_code: job.exit_code,
        output: job.output.clone(),
        output_cut: job.output_cut,
        error: job.error.clone(),
        created_ms: job.created_ms,
        started_ms: job.started_ms,
        finished_ms: job.finished_ms,
        options: job.options.clone(),
        held_ms: job.held_ms,
        progress: job.progress.clone(),
        waits_for: job.waits_for,
        preview: job.preview.clone(),
        members: job.members,
        interrupted: job.interrupted,
        past: Vec::new(),
        body: None,
        record: None,
        layout: job.layout.clone(),
    }
}

/// An encoded result: a map with `ok` or `refused`.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum ItemOut<'a, T> {
    Ok(T),
    Refused(&'a Refusal),
}

#[derive(Serialize)]
struct ResultsOut<'a, T> {
    results: Vec<ItemOut<'a, T>>,
}

/// A decoded result. The error is boxed to keep this type small. Otherwise, a thousand successful
/// results of five bytes each would exceed the memory allowance of `msgpack::unpack`.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Item<T> {
    Ok(T),
    Refused(Box<Refusal>),
}

#[derive(Deserialize)]
#[serde(bound = "T: DeserializeOwned")]
struct ResultsIn<T> {
    #[serde(deserialize_with = "list")]
    results: Vec<Item<T>>,
}

pub(super) fn encode_results<'a, T, B: Serialize>(
    results: &'a [Result<T, Refusal>],
    body: impl Fn(&'a T) -> B,
) -> Bytes {
    let results = results.iter().map(|result| match result {
        Ok(value) => ItemOut::Ok(body(value)),
        Err(refusal) => ItemOut::Refused(refusal),
    });
    named::encode(&ResultsOut { results: results.collect() })
}

pub(super) fn decode_results<T: DeserializeOwned>(
    name: &'static str,
    body: &[u8],
) -> Result<Vec<Result<T, Refusal>>, WireError> {
    let ResultsIn { results } = named::decode(name, body)?;
    check_count(name, "results", results.len(), RESULTS_MAX)?;
    let results = results.into_iter().map(|item| match item {
        Item::Ok(value) => Ok(value),
        Item::Refused(refusal) => Err(*refusal),
    });
    Ok(results.collect())
}

/// Decodes results whose `ok` is empty.
fn decode_unit_results(
    name: &'static str,
    body: &[u8],
) -> Result<Vec<Result<(), Refusal>>, WireError> {
    let results: Vec<Result<Nothing, Refusal>> = decode_results(name, body)?;
    Ok(results.into_iter().map(|item| item.map(|Nothing {}| ())).collect())
}

/// A body with one key, whose value is a list.
struct List<'a, T> {
    key: &'static str,
    items: &'a [T],
}

impl<T: Serialize> Serialize for List<'_, T> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map([(self.key, self.items)])
    }
}

#[derive(Serialize, Deserialize)]
struct RunningBody {
    running: u32,
}

#[derive(Serialize, Deserialize)]
struct CountBody {
    count: u32,
}

#[derive(Deserialize)]
struct Assignments {
    #[serde(deserialize_with = "list")]
    jobs: Vec<Attempt>,
}

#[cfg(feature = "server")]
#[derive(Serialize)]
struct ReservedOut<'a> {
    jobs: &'a [Attempt],
    marks_limits: bool,
}

#[derive(Serialize)]
struct JobsOut<'a> {
    jobs: &'a [JobView],
    more: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    after: Option<JobId>,
}

#[derive(Deserialize)]
struct JobsBody {
    #[serde(deserialize_with = "list")]
    jobs: Vec<JobView>,
    #[serde(default)]
    more: bool,
    after: Option<JobId>,
}

#[derive(Serialize)]
struct QueuesOut<'a> {
    queues: &'a [QueueView],
    more: bool,
}

#[derive(Serialize, Deserialize)]
struct TokensBody {
    #[serde(default)]
    required: bool,
    #[serde(deserialize_with = "list")]
    tokens: Vec<TokenView>,
}

#[derive(Deserialize)]
struct QueuesBody {
    #[serde(deserialize_with = "list")]
    queues: Vec<QueueView>,
    #[serde(default)]
    more: bool,
}

#[derive(Serialize, Deserialize)]
struct StatusBody {
    status: Status,
}

#[derive(Deserialize)]
struct GroupsBody {
    #[serde(deserialize_with = "list")]
    queues: Vec<QueueGroups>,
}

#[derive(Deserialize)]
struct WorkersBody {
    #[serde(deserialize_with = "list")]
    workers: Vec<WorkerView>,
}

#[derive(Deserialize)]
struct LogBody {
    #[serde(deserialize_with = "list")]
    entries: Vec<LogLine>,
}

/// The keys of [`Members`], and the callback's status, which nodes up to 0.5.0 omit.
#[derive(Serialize, Deserialize)]
struct ClosedBody {
    open: u64,
    completed: u64,
    failed: u64,
    cancelled: u64,
    closed: bool,
    released: bool,
    #[serde(default)]
    status: Option<Status>,
}

impl ClosedBody {
    fn new(members: Members, status: Status) -> Self {
        let Members { open, completed, failed, cancelled, closed, released } = members;
        Self { open, completed, failed, cancelled, closed, released, status: Some(status) }
    }

    fn into_reply(self) -> Reply {
        let Self { open, completed, failed, cancelled, closed, released, status } = self;
        let members = Members { open, completed, failed, cancelled, closed, released };
        Reply::BatchClosed(members, status)
    }
}

#[derive(Serialize, Deserialize)]
struct ToBody {
    to: NodeId,
}

#[derive(Serialize)]
struct CronsOut<'a> {
    crons: &'a [CronView],
    more: bool,
}

#[derive(Deserialize)]
struct CronsBody {
    #[serde(deserialize_with = "list")]
    #[expect(clippy::vec_box, reason = "a page of short crons exceeds the decoder's allowance")]
    crons: Vec<Box<CronView>>,
    #[serde(default)]
    more: bool,
}

fn cron_bytes_max(cron: &CronView) -> usize {
    let options = cron.options.as_ref().map_or(0, |options| options.encoded_bytes_max());
    CRON_BYTES + options + cron.body.as_ref().map_or(0, encoded_body_bytes_upper_bound)
}

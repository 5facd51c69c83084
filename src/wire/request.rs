//! The requests of clients and workers, with their limits and properties (`wire-spec.md` §11, §12).

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::jobs::access::{By, KeyChange, Right};
use crate::jobs::bulk::{Action, KeptProgress, OperationId, RedoMode, RetryMode, UpdateTarget};
use crate::jobs::change::Position;
use crate::jobs::checkpoints::CheckpointWrite;
use crate::jobs::checkpoints::failures::{FailureWrite, invalid_redo_error};
use crate::jobs::checkpoints::limits::invalid_name_error;
use crate::jobs::command::{Registration, Release, StatusUpdate};
use crate::jobs::cron::{CronChange, MissedChoice, NewCron, Placing};
use crate::jobs::declarations::{Declarations, DeclareMode};
use crate::jobs::dependencies::inputs::ReadInputs;
use crate::jobs::filter::{Filter, State};
use crate::jobs::groups::{ExceptionChange, GroupRuleChange, LIST_GROUPS_MAX};
use crate::jobs::intake::{Extension, Intake, ProgressReport};
use crate::jobs::job::calls::CallRequest;
use crate::jobs::job::correction::Correction;
use crate::jobs::job::signals::{SendOptions, SendRequest, WaitRequest, signal_name_error};
use crate::jobs::job::{Body, ERROR_BYTES_MAX, NewJob, WORKER_SLOTS_MAX};
use crate::jobs::lease::Process;
use crate::jobs::limits::LimitsChange;
use crate::jobs::next_step::{AttemptNote, AttemptReport};
use crate::jobs::options::Tags;
use crate::jobs::queue_rules::{QueueChange, Retain};
use crate::jobs::resources::Needs;
use crate::msgpack::unpack::list;
use crate::types::{
    CronName, Fence, GroupName, Incarnation, Index, JobId, Level, Millis, NodeId, QueueName,
    WorkerId,
};
use crate::wire::calls::{
    AnsweredBy, Call, IS_WRITE, Lane, NOT_IDEMPOTENT, RECORDS_CALLER, STARTS_WORK, define_call,
};
use crate::wire::consistency::Consistency;
use crate::wire::crons::CronFilter;
use crate::wire::error::{WireError, check_count, reject_if_invalid, unexpected_kind};
use crate::wire::frame::Frame;
use crate::wire::members::MemberChange;
use crate::wire::output::full::{Asker, CHECKED_MAX};
use crate::wire::output::relay::{OutputAnswer, RESPONSE_BYTES_MAX};
use crate::wire::output::{ReadOutput, ServedBy};
use crate::wire::reads::choices::{Detail, Findings, Viewpoint};
use crate::wire::refusal::truncate;
use crate::wire::{kind, named};

/// Maximum jobs in a `SubmitBatch`. The batch becomes one log entry, and applying an entry blocks
/// the node. This limit keeps that pause short.
pub const BATCH_JOBS_MAX: usize = 128;

/// Maximum jobs in a `SubmitAtomic`. This limit exceeds `BATCH_JOBS_MAX`, because an atomic submit
/// cannot be split.
pub const ATOMIC_JOBS_MAX: usize = 1024;

/// Maximum reports in a `BatchUpdateJobStatus`, which also becomes one log entry.
pub const BATCH_UPDATES_MAX: usize = 128;

/// Maximum page size of `ListJobs`; a larger limit is capped.
pub const LIST_JOBS_MAX: usize = 1000;

/// Maximum page size of `ListQueues`; a larger limit is capped.
pub const LIST_QUEUES_MAX: usize = 1000;

/// Maximum ids in one request.
pub const WAIT_JOBS_MAX: usize = 1024;

/// Maximum duration of a long poll.
pub const WAIT_MS_MAX: u64 = 30_000;

/// Maximum jobs in a `Heartbeat`. A worker with more jobs spreads them over several heartbeats.
pub const HELD_MAX: usize = 256;

/// Maximum jobs in a response to `Reserve`.
pub const RESERVE_JOBS_MAX: usize = 256;

/// Maximum body size of a `SUBMIT_BATCH` or `BATCH_UPDATE_JOB_STATUS`. The batch becomes part of
/// one log entry, and that entry must fit in one frame. The limit is therefore half the maximum
/// frame size.
pub const BATCH_BYTES_MAX: usize = 2 << 20;

/// See [`Request::needs_separate_connection`]. This many bytes take 26 ms at 20 Mbit/s.
const BULKY_BYTES_MIN: usize = 64 << 10;

/// Maximum page size of `ListLog`; a larger limit is capped.
pub const LIST_LOG_MAX: u32 = 1000;

/// Maximum jobs in a `ReleaseJobs`. A worker cannot have more slots than this.
pub const RELEASE_JOBS_MAX: usize = WORKER_SLOTS_MAX as usize;

/// Declares [`Request`]. The body of a `derived` request is a map of its fields, which may have
/// serde attributes, and the name after `=` is its frame kind. `wire/bodies/` encodes the bodies
/// of `custom` requests.
macro_rules! requests {
    (
        custom { $($custom:tt)* }
        derived {
            $($(#[$doc:meta])* $name:ident {
                $($(#[doc = $field_doc:literal])* $(#[serde $serde:tt])? $field:ident: $type:ty),+
                $(,)?
            } = $kind:ident,)*
        }
    ) => {
        /// A request from a client or a worker. Each variant's summary names its successful
        /// response.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Request {
            $($(#[$doc])* $name { $($(#[doc = $field_doc])* $field: $type),+ },)*
            $($custom)*
        }

        /// A pattern that matches every `derived` request, so that a `match` can stay exhaustive.
        macro_rules! derived_request {
            () => { $(Request::$name { .. })|* };
        }
        pub(super) use derived_request;

        mod derived {
            use super::*;

            $(#[derive(Serialize, Deserialize)]
            pub(super) struct $name { $($(#[serde $serde])? pub(super) $field: $type),+ })*
        }

        impl Request {
            pub(super) fn write_macro_derived_body(&self, out: &mut BytesMut) {
                match self {
                    $(Self::$name { $($field),+ } => {
                        named::encode_into(&derived::$name { $($field: Clone::clone($field)),+ }, out);
                    })*
                    _ => unreachable!("{} is a `custom` request", self.name()),
                }
            }

            pub(super) fn read_macro_derived_body(
                name: &'static str,
                frame: &Frame,
            ) -> Result<Self, WireError> {
                let mut request = match frame.kind {
                    $(kind::$kind => {
                        let derived::$name { $($field),+ } = named::decode(name, &frame.body)?;
                        Self::$name { $($field),+ }
                    })*
                    _ => return Err(unexpected_kind("a request", frame)),
                };
                request.reject_or_clamp_excessive_values(name)?;
                Ok(request)
            }
        }
    };
}

requests! {
    custom {
        /// Checks the connection: `Reply::Pong`.
        Ping,
        /// Submits one job: `Reply::Submitted`. Leader only.
        SubmitJob(NewJob),
        /// Submits jobs that succeed or fail separately: `Reply::SubmittedBatch`. Leader only.
        SubmitBatch(Vec<NewJob>),
        /// Submits all jobs or none: `Reply::SubmittedBatch`. An error identifies the first
        /// rejected job (`Refusal::item`). Leader only.
        SubmitAtomic(Vec<NewJob>),
        /// Registers an incarnation of a worker: `Reply::Registered`, or for a process that obeys
        /// long leases `Reply::ProcessRegistered`. Leader only.
        RegisterWorker(Registration, Option<Process>),
        /// Renews a worker's lease, once a second: `Reply::HeartbeatAck`. Leader only.
        Heartbeat {
            worker: WorkerId,
            incarnation: Incarnation,
            /// The worker is stopping and wants no new jobs.
            draining: bool,
            /// Up to [`HELD_MAX`] running jobs. The response lists the jobs that the worker no
            /// longer owns.
            held: Vec<(JobId, Fence)>,
        },
        /// Reports an attempt's result: `Reply::Updated` with one item. Leader only.
        UpdateJobStatus(StatusUpdate),
        /// Reports several results: `Reply::Updated`. Leader only.
        BatchUpdateJobStatus(Vec<AttemptReport>),
        /// Leaves a note on a running attempt: `Reply::ProgressNoted`. Leader only.
        NoteAttempt(AttemptNote),
        /// Saves or claims a running attempt's checkpoint: `Reply::Checkpoints`. Leader only.
        WriteCheckpoint(Box<CheckpointWrite>),
        /// Saves or forgets a step's failure: `Reply::Checkpoints`. Leader only.
        WriteFailure(Box<FailureWrite>),
        /// Asks for the outcome of a running attempt's wait: `Reply::WaitState`. Leader only. The
        /// wait ends with its signal, or when the given child has finished.
        Wait(Box<WaitRequest>, Option<JobId>),
        /// Sends a signal to a job: `Reply::SignalSent`. Leader only.
        SendSignal(Box<SendRequest>),
        /// Runs children, or asks for their outcome: `Reply::Calls`. Leader only.
        Call(Box<CallRequest>),
        /// Reads the switch for owners: `Reply::Owners`. Linearizable on any node.
        GetOwners,
        /// Requeues a worker's jobs: `Reply::Released`. Leader only.
        ReleaseJobs(Release),
        /// Reads one job: `Reply::Job`. Linearizable on any node.
        GetJob { id: JobId, detail: Detail },
        /// Reads a page of jobs: `Reply::Jobs`, or `Reply::WaitingJobs` if the filter has `wait`.
        /// Linearizable on any node.
        ListJobs(Box<Filter>),
        /// Reads the cluster's status: `Reply::ClusterStatus`.
        GetClusterStatus(Viewpoint, Findings),
        /// Lists the workers: `Reply::Workers`. Linearizable on any node.
        ListWorkers,
        /// Adds, replaces or removes a node: `Reply::MembersChanged`. Leader only.
        ChangeMembers(MemberChange),
        /// Holds or releases the cluster's level: `Reply::LevelHeld`. Leader only.
        HoldLevel { hold: bool },
        /// Reads a page of queues, ordered by name: `Reply::Queues`. Linearizable on any node.
        ListQueues(QueueFilter),
        /// Requeues failed or cancelled jobs: `Reply::Retried`. Leader only.
        RetryJobs {
            /// At most [`WAIT_JOBS_MAX`].
            ids: Vec<JobId>,
            mode: RetryMode,
        },
        /// Postpones the timeout of a running attempt: `Reply::ProgressNoted`. Leader only.
        ExtendAttempt(Extension),
        /// Reads the cluster's limits: `Reply::Limits`. Linearizable on any node.
        GetLimits,
        /// Changes limits of the cluster: `Reply::Limits`. Leader only.
        ChangeLimits(LimitsChange),
        /// Reads the changes that this node has applied, in order: `Reply::Watched`. Any node.
        Watch(Watch),
        /// Records a job's progress: `Reply::ProgressNoted`. Leader only.
        ReportProgress(ProgressReport),
        /// Adds a cron: `Reply::CronAdded`. Leader only.
        AddCron(Box<NewCron>, Placing, MissedChoice),
        /// Reads one cron, or a page of crons ordered by name: `Reply::Crons`. Linearizable on any
        /// node.
        ListCrons(CronFilter),
        /// Reads a job's output from the node that runs the job: `Reply::Output`.
        ReadOutput(ReadOutput),
        /// Reads a page of a job's inputs: `Reply::Inputs`. Linearizable on any node.
        ReadInputs(ReadInputs),
        /// Changes the cluster's tokens: `Reply::KeysChanged`. Leader only.
        ChangeKeys(KeyChange),
        /// Lists the tokens: `Reply::Tokens`. Linearizable on any node.
        ListTokens,
        /// A request that a node sends on a caller's behalf. It gets the inner request's response.
        By {
            by: By,
            /// The inner request, which is never a `By` or a `ReadAt`.
            request: Box<Self>,
        },
        /// A read with an explicit consistency level. Other reads are linearizable. The node wraps
        /// the response in `Reply::ReadAt`. A `WhyJob` response is not wrapped, because it has its
        /// own index.
        ReadAt {
            consistency: Consistency,
            /// Always a [`Request::GetJob`], `ListJobs`, `ListWorkers`, `ListQueues`, `ListGroups`
            /// or `WhyJob`.
            read: Box<Self>,
        },
    }
    derived {
        /// Waits for assignments with a fence above `after`: `Reply::Reserved`. Any node. Repeating
        /// the request with the same `after` returns the same jobs, so no job is lost if a response
        /// is lost.
        Reserve {
            worker: WorkerId,
            incarnation: Incarnation,
            /// The highest fence received so far; 0 at first.
            #[serde(default)]
            after: Fence,
            /// Capped at [`RESERVE_JOBS_MAX`].
            max: u32,
            /// Capped at [`WAIT_MS_MAX`].
            #[serde(default)]
            wait_ms: u64,
        } = RESERVE,
        /// Waits up to `wait_ms` for all the jobs to finish: `Reply::Waited`. Any node.
        WaitJobs {
            /// At most [`WAIT_JOBS_MAX`].
            #[serde(deserialize_with = "list")]
            ids: Vec<JobId>,
            /// Capped at [`WAIT_MS_MAX`].
            #[serde(default)]
            wait_ms: u64,
        } = WAIT_JOBS,
        /// Cancels jobs: `Reply::Cancelled`. Leader only.
        CancelJobs {
            /// At most [`WAIT_JOBS_MAX`].
            #[serde(deserialize_with = "list")]
            ids: Vec<JobId>,
        } = CANCEL_JOBS,
        /// Reads summaries of this node's log entries: `Reply::Log`.
        ListLog {
            #[serde(default)]
            from: Index,
            /// Capped at 1000.
            #[serde(default = "default_list_log_limit")]
            limit: u32,
        } = LIST_LOG,
        /// Asks the leader to transfer leadership: `Reply::Transferred`. Leader only.
        TransferLeadership {
            /// `None` selects the most up-to-date node.
            #[serde(skip_serializing_if = "Option::is_none")]
            to: Option<NodeId>,
        } = TRANSFER_LEADERSHIP,
        /// Changes the rules of a queue: `Reply::QueueChanged`. Leader only.
        ChangeQueue {
            /// The queue does not need to have any jobs.
            queue: QueueName,
            change: QueueChange,
        } = CHANGE_QUEUE,
        /// Changes a queue's rules for groups: `Reply::QueueChanged`. Leader only.
        ChangeGroupRules { queue: QueueName, change: GroupRuleChange } = CHANGE_GROUP_RULES,
        /// Reads the rules for groups and the busiest groups: `Reply::Groups`. Linearizable on any
        /// node.
        ListGroups {
            /// At most [`LIST_QUEUES_MAX`].
            queues: Vec<QueueName>,
            /// Groups per queue. The total is capped at [`LIST_GROUPS_MAX`].
            #[serde(default)]
            limit: u32,
        } = LIST_GROUPS,
        /// Ends the delays of pending jobs: `Reply::Retried`. Leader only.
        RunNow {
            /// At most [`WAIT_JOBS_MAX`].
            #[serde(deserialize_with = "list")]
            ids: Vec<JobId>,
        } = RUN_NOW,
        /// Deletes finished jobs: `Reply::Purged`. Leader only.
        PurgeJobs {
            /// At most [`WAIT_JOBS_MAX`].
            #[serde(deserialize_with = "list")]
            ids: Vec<JobId>,
        } = PURGE_JOBS,
        /// Counts the jobs that a change of retention would purge: `Reply::PurgePreview`.
        /// Linearizable on any node.
        PreviewPurge {
            #[serde(default)]
            limits: Box<LimitsChange>,
            /// The queue that would get the rule `retain`. Each needs the other.
            #[serde(skip_serializing_if = "Option::is_none")]
            queue: Option<QueueName>,
            #[serde(skip_serializing_if = "Option::is_none")]
            retain: Option<Box<Retain>>,
            /// When the change would be made. The default is now.
            #[serde(skip_serializing_if = "Option::is_none")]
            at_ms: Option<Millis>,
        } = PREVIEW_PURGE,
        /// Adds ids to a bulk operation: `Reply::BulkState`. Leader only.
        StageJobs {
            operation: OperationId,
            action: Action,
            /// The number of ids in the earlier parts.
            offset: u32,
            /// At most [`WAIT_JOBS_MAX`].
            #[serde(deserialize_with = "list")]
            ids: Vec<JobId>,
        } = STAGE_JOBS,
        /// Starts a bulk operation, or reads its result: `Reply::BulkState`. Leader only.
        RunStaged {
            operation: OperationId,
            /// The number of staged ids.
            count: u32,
            /// The position from which rejected jobs are reported.
            #[serde(default)]
            from: u32,
        } = RUN_STAGED,
        /// Closes a batch: `Reply::BatchClosed`. Its members can still add jobs. Leader only.
        CloseBatch {
            /// The callback of the batch.
            id: JobId,
        } = CLOSE_BATCH,
        /// Sets whether a worker gets new jobs: `Reply::WorkerChanged`. Leader only.
        ChangeWorker {
            /// Draining requires a live worker. The other changes do not.
            worker: WorkerId,
            intake: Intake,
        } = CHANGE_WORKER,
        /// Ends the leases of a dead worker's attempts: `Reply::Released`. Leader only.
        ForgetWorker { worker: WorkerId } = FORGET_WORKER,
        /// Reads the long leases, of one job or worker if set: `Reply::Leases`. Linearizable on any
        /// node.
        ListLeases {
            #[serde(skip_serializing_if = "Option::is_none")]
            job: Option<JobId>,
            #[serde(skip_serializing_if = "Option::is_none")]
            worker: Option<WorkerId>,
        } = LIST_LEASES,
        /// Changes a cron: `Reply::CronChanged`. Leader only.
        ChangeCron { name: CronName, change: CronChange } = CHANGE_CRON,
        /// Explains a job's status: `Reply::Explained`. Linearizable on any node.
        WhyJob { id: JobId } = WHY_JOB,
        /// Waits for reads of a worker's live output, or answers one: `Reply::OutputWanted`. Leader
        /// only.
        ServeOutput {
            worker: WorkerId,
            /// A request with an answer does not wait, and gets no reads.
            #[serde(skip_serializing_if = "Option::is_none")]
            answer: Option<Box<OutputAnswer>>,
            /// Capped at [`WAIT_MS_MAX`].
            #[serde(default)]
            wait_ms: u64,
        } = SERVE_OUTPUT,
        /// Makes a read for one of the caller's running commands, with the rights of that command's
        /// job token: `Reply::AttemptRead`. Any node.
        ReadAsAttempt {
            job: JobId,
            fence: Fence,
            /// The frame kind of the read.
            kind: u8,
            /// The frame body of the read.
            body: Bytes,
            /// At least the read's own wait. Capped at [`WAIT_MS_MAX`].
            #[serde(default)]
            wait_ms: u64,
        } = READ_AS_ATTEMPT,
        /// Reads what a job's attempts have used: `Reply::Usage`. Linearizable on any node.
        GetUsage { id: JobId } = GET_USAGE,
        /// Reads the resources of the live workers, or of one: `Reply::Resources`. Linearizable on
        /// any node.
        ListResources {
            #[serde(skip_serializing_if = "Option::is_none")]
            worker: Option<WorkerId>,
        } = LIST_RESOURCES,
        /// Checks whether a live worker is large enough for a job: `Reply::NeedsChecked`.
        /// Linearizable on any node.
        CheckNeeds {
            queue: QueueName,
            /// The job is a command, and not a payload.
            #[serde(default)]
            command: bool,
            #[serde(default)]
            tags: Tags,
            #[serde(skip_serializing_if = "Option::is_none")]
            slots: Option<u32>,
            #[serde(default)]
            need: Needs,
        } = CHECK_NEEDS,
        /// Reads a piece of a job's full output: `Reply::FullOutput`. Any node.
        ReadFullOutput {
            id: JobId,
            /// The attempt to read. The default is the last one.
            #[serde(skip_serializing_if = "Option::is_none")]
            fence: Option<Fence>,
            #[serde(default)]
            from: u64,
            #[serde(default, rename = "relayed", skip_serializing_if = "Asker::is_client")]
            asker: Asker,
        } = READ_FULL_OUTPUT,
        /// Finds the attempts whose output a worker need not keep: `Reply::UnusedOutputFiles`. Any
        /// node.
        CheckOutputFiles {
            worker: WorkerId,
            /// At most 1,024.
            #[serde(deserialize_with = "list")]
            attempts: Vec<(JobId, Fence)>,
        } = CHECK_OUTPUT_FILES,
        /// Reads a job's steps and cursors: `Reply::Checkpoints`. Linearizable on any node.
        ReadCheckpoints {
            id: JobId,
            /// The caller's running attempt. With it, a worker's token is enough.
            #[serde(skip_serializing_if = "Option::is_none")]
            fence: Option<Fence>,
            /// Read only this checkpoint.
            #[serde(skip_serializing_if = "Option::is_none")]
            name: Option<String>,
        } = READ_CHECKPOINTS,
        /// Reads the jobs that are connected to a job: `Reply::Workflow`. Linearizable on any node.
        GetWorkflow { id: JobId } = GET_WORKFLOW,
        /// Changes the options of jobs: `Reply::Retried`. Leader only.
        UpdateJobs {
            /// At most [`BATCH_JOBS_MAX`], because each job's options are copied and validated.
            #[serde(deserialize_with = "list")]
            ids: Vec<JobId>,
            options: Box<Correction>,
            #[serde(default, rename = "for_retry")]
            target: UpdateTarget,
        } = UPDATE_JOBS,
        /// Sets whether new commands get an owner: `Reply::KeysChanged`. Leader only.
        SetOwners { enabled: bool } = SET_OWNERS,
        /// Gives one group its own limit or rate: `Reply::QueueChanged`. Leader only.
        ChangeGroupException {
            queue: QueueName,
            group: GroupName,
            change: ExceptionChange,
        } = CHANGE_GROUP_EXCEPTION,
        /// Says why a script is about to be killed at a wait: `Reply::ProgressNoted`. Leader only.
        NoteWaitError { job: JobId, fence: Fence, error: String } = NOTE_WAIT_ERROR,
        /// Lets the next retry of failed or cancelled jobs run the matching steps, waits and calls
        /// again: `Reply::Retried`. Leader only.
        RedoJobs {
            /// At most [`BATCH_JOBS_MAX`], because all failures and waits of each job are compared.
            #[serde(deserialize_with = "list")]
            ids: Vec<JobId>,
            name: String,
            #[serde(default, rename = "dry_run", skip_serializing_if = "RedoMode::is_apply")]
            mode: RedoMode,
        } = REDO_JOBS,
        /// Reads the results of a running attempt's calls, starting at the call `name` and its
        /// result `from`: `Reply::Calls`. Linearizable on any node.
        ReadCalls {
            job: JobId,
            fence: Fence,
            name: String,
            #[serde(default)]
            from: u32,
        } = READ_CALLS,
        /// Checks declarations: `Reply::Declarations`, linearizable on any node. Or records them:
        /// `Reply::QueueChanged`, leader only.
        Declare { queue: QueueName, mode: DeclareMode, declared: Box<Declarations> } = DECLARE,
    }
}

fn default_list_log_limit() -> u32 {
    LIST_LOG_MAX
}

impl Request {
    /// Builds the request that sends a signal, if the signal is valid.
    #[cfg(feature = "server")]
    pub(crate) fn sending_signal(send: SendRequest) -> Result<Self, String> {
        send.validation_error().map_or(Ok(Self::SendSignal(Box::new(send))), Err)
    }

    /// Builds the request for a plain retry.
    #[must_use]
    pub fn retrying(ids: Vec<JobId>) -> Self {
        Self::RetryJobs { ids, mode: RetryMode::default() }
    }

    /// Builds the request for a job without its record.
    #[must_use]
    pub fn get_job(id: JobId) -> Self {
        Self::GetJob { id, detail: Detail::Job }
    }

    /// Builds the request that checks a job's needs, unless the job needs only one slot.
    #[cfg(feature = "server")]
    pub(crate) fn resource_check_for_job(job: &NewJob) -> Option<Self> {
        let options = job
            .options
            .as_ref()
            .filter(|options| !options.slots_and_needs().is_one_slot_without_needs())?;
        let (queue, tags, size) =
            (job.queue.clone(), options.tags.clone(), options.slots_and_needs());
        let command = matches!(job.body, Body::Command(_));
        Some(Self::CheckNeeds { queue, command, tags, slots: Some(size.slots()), need: size.needs })
    }

    /// Returns the total size of the outputs and values that this request stores.
    #[expect(clippy::wildcard_enum_match_arm, reason = "other requests store neither")]
    pub(crate) fn output_and_checkpoint_bytes(&self) -> usize {
        let bytes = |update: &StatusUpdate| update.verdict.output.len();
        match self.plain() {
            Self::UpdateJobStatus(update) => bytes(update),
            Self::BatchUpdateJobStatus(reports) => reports.iter().map(|it| bytes(&it.update)).sum(),
            Self::WriteCheckpoint(write) => write.value.len(),
            Self::WriteFailure(write) => write.value.len(),
            Self::Call(call) => call.jobs.iter().map(|job| job.body.len()).sum(),
            _ => 0,
        }
    }

    /// Returns whether this request or its response may occupy a slow link for long. A worker sends
    /// such requests on their own connection, so that they cannot delay its heartbeats.
    pub(crate) fn needs_separate_connection(&self) -> bool {
        matches!(self, Self::Reserve { .. })
            || self.output_and_checkpoint_bytes() >= BULKY_BYTES_MIN
    }

    #[must_use]
    #[rustfmt::skip]
    pub fn call(&self) -> &'static Call {
        use AnsweredBy::{Anybody, Follower, Leader};
        use Lane::{Controls, Proposals, Reads, Reports};
        use Right::{Admin, Any, Read, Submit, Work};
        use kind as k;
        match self {
            // Writes.
            Self::SubmitJob(_) => const { &define_call((k::SUBMIT_JOB, k::SUBMITTED), Leader, Proposals, Submit, IS_WRITE | STARTS_WORK, "submit") },
            Self::SubmitBatch(_) | Self::SubmitAtomic(_) => const { &define_call((k::SUBMIT_BATCH, k::SUBMITTED_BATCH), Leader, Proposals, Submit, IS_WRITE | STARTS_WORK, "submit") },
            Self::CloseBatch { .. } => const { &define_call((k::CLOSE_BATCH, k::BATCH_CLOSED), Leader, Proposals, Submit, IS_WRITE | RECORDS_CALLER, "close the batch of") },
            Self::CancelJobs { .. } => const { &define_call((k::CANCEL_JOBS, k::CANCELLED), Leader, Controls, Submit, IS_WRITE | RECORDS_CALLER, "cancel") },
            // Repeating the request would retry a job that has failed again in the meantime.
            Self::RetryJobs { mode: RetryMode { keeps: KeptProgress::Steps, .. }, .. } => const { &define_call((k::RETRY_JOBS, k::RETRIED), Leader, Controls, Submit, IS_WRITE | STARTS_WORK | NOT_IDEMPOTENT | RECORDS_CALLER, "retry") },
            Self::RetryJobs { mode: RetryMode { keeps: KeptProgress::Nothing, .. }, .. } => const { &define_call((k::RESTART_JOBS, k::RETRIED), Leader, Controls, Submit, IS_WRITE | STARTS_WORK | NOT_IDEMPOTENT | RECORDS_CALLER, "restart") },
            Self::RetryJobs { mode: RetryMode { keeps: KeptProgress::StepsAndWaits, .. }, .. } => const { &define_call((k::RETRY_KEEPING_WAITS, k::RETRIED), Leader, Controls, Submit, IS_WRITE | STARTS_WORK | NOT_IDEMPOTENT | RECORDS_CALLER, "keep the waits of") },
            Self::RedoJobs { .. } => const { &define_call((k::REDO_JOBS, k::RETRIED), Leader, Controls, Submit, IS_WRITE | STARTS_WORK | NOT_IDEMPOTENT | RECORDS_CALLER, "redo steps of") },
            // Repeating the request could skip the job's next backoff too.
            Self::RunNow { .. } => const { &define_call((k::RUN_NOW, k::RETRIED), Leader, Controls, Submit, IS_WRITE | STARTS_WORK | NOT_IDEMPOTENT | RECORDS_CALLER, "skip the delay of") },
            // A repeat would be rejected if the update has let the job start.
            Self::UpdateJobs { .. } => const { &define_call((k::UPDATE_JOBS, k::RETRIED), Leader, Controls, Submit, IS_WRITE | STARTS_WORK | NOT_IDEMPOTENT | RECORDS_CALLER, "update") },
            Self::SendSignal(send) => match send.options {
                SendOptions { replace: true, .. } => const { &define_call((k::REPLACE_SIGNAL, k::SIGNAL_SENT), Leader, Controls, Submit, IS_WRITE | RECORDS_CALLER, "replace a signal of") },
                SendOptions { wait: Some(_), .. } => const { &define_call((k::ANSWER_WAIT, k::SIGNAL_SENT), Leader, Controls, Submit, IS_WRITE | RECORDS_CALLER, "answer a wait of") },
                SendOptions { key: Some(_), .. } => const { &define_call((k::SEND_KEYED_SIGNAL, k::SIGNAL_SENT), Leader, Controls, Submit, IS_WRITE | RECORDS_CALLER, "send a signal with a key to") },
                SendOptions { key: None, .. } => const { &define_call((k::SEND_SIGNAL, k::SIGNAL_SENT), Leader, Controls, Submit, IS_WRITE | RECORDS_CALLER, "send a signal to") },
            },
            Self::PurgeJobs { .. } => const { &define_call((k::PURGE_JOBS, k::PURGED), Leader, Controls, Admin, IS_WRITE | RECORDS_CALLER, "purge") },
            Self::StageJobs { action: Action::Purge, .. } => const { &define_call((k::STAGE_JOBS, k::BULK_STATE), Leader, Controls, Admin, IS_WRITE | RECORDS_CALLER, "prepare to purge") },
            Self::StageJobs { .. } => const { &define_call((k::STAGE_JOBS, k::BULK_STATE), Leader, Controls, Submit, IS_WRITE | RECORDS_CALLER, "prepare to change") },
            Self::RunStaged { .. } => const { &define_call((k::RUN_STAGED, k::BULK_STATE), Leader, Controls, Submit, IS_WRITE | RECORDS_CALLER, "change the jobs") },
            Self::ChangeQueue { .. } => const { &define_call((k::CHANGE_QUEUE, k::QUEUE_CHANGED), Leader, Controls, Admin, IS_WRITE | RECORDS_CALLER, "change the rules of queue") },
            Self::ChangeGroupRules { .. } => const { &define_call((k::CHANGE_GROUP_RULES, k::QUEUE_CHANGED), Leader, Controls, Admin, IS_WRITE | RECORDS_CALLER, "change the rules of queue") },
            Self::ChangeGroupException { .. } => const { &define_call((k::CHANGE_GROUP_EXCEPTION, k::QUEUE_CHANGED), Leader, Controls, Admin, IS_WRITE | RECORDS_CALLER, "change the rules of queue") },
            Self::Declare { mode: DeclareMode::Record, .. } => const { &define_call((k::DECLARE, k::QUEUE_CHANGED), Leader, Controls, Admin, IS_WRITE | RECORDS_CALLER, "record the declarations of queue") },
            Self::Declare { mode: DeclareMode::Check, .. } => const { &define_call((k::DECLARE, k::DECLARATIONS), Follower, Reads, Work, 0, "check the declarations of queue") },
            Self::ChangeWorker { .. } => const { &define_call((k::CHANGE_WORKER, k::WORKER_CHANGED), Leader, Controls, Admin, IS_WRITE | RECORDS_CALLER, "change worker") },
            // A repeat could end the lease of a worker that has returned and was lost again.
            Self::ForgetWorker { .. } => const { &define_call((k::FORGET_WORKER, k::RELEASED), Leader, Controls, Admin, IS_WRITE | NOT_IDEMPOTENT | RECORDS_CALLER, "forget worker") },
            Self::AddCron(..) => const { &define_call((k::ADD_CRON, k::CRON_ADDED), Leader, Proposals, Admin, IS_WRITE | RECORDS_CALLER, "add cron") },
            Self::ChangeCron { .. } => const { &define_call((k::CHANGE_CRON, k::CRON_CHANGED), Leader, Controls, Admin, IS_WRITE | RECORDS_CALLER, "change cron") },
            Self::ChangeLimits(_) => const { &define_call((k::CHANGE_LIMITS, k::LIMITS), Leader, Controls, Admin, IS_WRITE | RECORDS_CALLER, "change the limits") },
            // Reads.
            Self::GetLimits => const { &define_call((k::GET_LIMITS, k::LIMITS), Follower, Reads, Read, 0, "get the limits") },
            Self::PreviewPurge { .. } => const { &define_call((k::PREVIEW_PURGE, k::PURGE_PREVIEW), Follower, Reads, Admin, 0, "check the new limits") },
            Self::GetJob { .. } => const { &define_call((k::GET_JOB, k::JOB), Follower, Reads, Read, 0, "get") },
            Self::ListJobs(filter) if filter.wait.is_some() => const { &define_call((k::LIST_WAITING_JOBS, k::WAITING_JOBS), Follower, Reads, Read, 0, "list waiting jobs") },
            Self::ListJobs(filter) if filter.owner.is_some() => const { &define_call((k::LIST_OWNED_JOBS, k::JOBS), Follower, Reads, Read, 0, "list an owner's jobs") },
            Self::ListJobs(_) => const { &define_call((k::LIST_JOBS, k::JOBS), Follower, Reads, Read, 0, "list jobs") },
            Self::WaitJobs { .. } => const { &define_call((k::WAIT_JOBS, k::WAITED), Follower, Reads, Read, STARTS_WORK, "wait for") },
            Self::ReadCalls { .. } => const { &define_call((k::READ_CALLS, k::CALLS), Follower, Reads, Work, 0, "read the results of the calls of") },
            Self::WhyJob { .. } => const { &define_call((k::WHY_JOB, k::EXPLAINED), Follower, Reads, Read, 0, "explain") },
            Self::ListWorkers => const { &define_call((k::LIST_WORKERS, k::WORKERS), Follower, Reads, Read, 0, "list workers") },
            Self::ListLeases { .. } => const { &define_call((k::LIST_LEASES, k::LEASES), Follower, Reads, Read, 0, "list leases") },
            Self::GetUsage { .. } => const { &define_call((k::GET_USAGE, k::USAGE), Follower, Reads, Read, 0, "get the usage of") },
            Self::ListResources { .. } => const { &define_call((k::LIST_RESOURCES, k::RESOURCES), Follower, Reads, Read, 0, "list resources") },
            Self::CheckNeeds { .. } => const { &define_call((k::CHECK_NEEDS, k::NEEDS_CHECKED), Follower, Reads, Read, 0, "check a job's needs") },
            Self::ReadFullOutput { .. } => const { &define_call((k::READ_FULL_OUTPUT, k::FULL_OUTPUT), Follower, Reads, Read, STARTS_WORK, "read the full output of") },
            Self::ListQueues(_) => const { &define_call((k::LIST_QUEUES, k::QUEUES), Follower, Reads, Read, 0, "list queues") },
            Self::ListGroups { .. } => const { &define_call((k::LIST_GROUPS, k::GROUPS), Follower, Reads, Read, 0, "list groups") },
            Self::ListCrons(_) => const { &define_call((k::LIST_CRONS, k::CRONS), Follower, Reads, Read, 0, "list crons") },
            Self::Watch(_) => const { &define_call((k::WATCH, k::WATCHED), Anybody, Reads, Read, STARTS_WORK, "watch") },
            Self::ReadOutput(ReadOutput { served_by: ServedBy::AnyNode, .. }) => const { &define_call((k::READ_OUTPUT, k::OUTPUT), Anybody, Reads, Read, STARTS_WORK, "read the output of") },
            Self::ReadOutput(ReadOutput { served_by: ServedBy::Leader, .. }) => const { &define_call((k::READ_OUTPUT, k::OUTPUT), Leader, Reads, Read, STARTS_WORK, "read the output of") },
            Self::ReadInputs(ReadInputs { fence: None, .. }) => const { &define_call((k::READ_INPUTS, k::INPUTS), Follower, Reads, Read, 0, "read the inputs of") },
            Self::ReadInputs(ReadInputs { fence: Some(_), .. }) => const { &define_call((k::READ_INPUTS, k::INPUTS), Follower, Reads, Work, 0, "read the inputs of an attempt of") },
            Self::ReadCheckpoints { fence: None, .. } => const { &define_call((k::READ_CHECKPOINTS, k::CHECKPOINTS), Follower, Reads, Read, 0, "read the checkpoints of") },
            Self::ReadCheckpoints { fence: Some(_), .. } => const { &define_call((k::READ_CHECKPOINTS, k::CHECKPOINTS), Follower, Reads, Work, 0, "read the checkpoints of an attempt of") },
            Self::GetWorkflow { .. } => const { &define_call((k::GET_WORKFLOW, k::WORKFLOW), Follower, Reads, Read, 0, "read the workflow of") },
            Self::ReadAt { read, .. } => read.call(),
            Self::By { request, .. } => request.call(),
            // Workers.
            Self::RegisterWorker(..) => const { &define_call((k::REGISTER_WORKER, k::REGISTERED), Leader, Reports, Work, IS_WRITE | STARTS_WORK, "register worker") },
            Self::Heartbeat { .. } => const { &define_call((k::HEARTBEAT, k::HEARTBEAT_ACK), Leader, Reports, Work, 0, "send a heartbeat for") },
            Self::Reserve { .. } => const { &define_call((k::RESERVE, k::RESERVED), Anybody, Reads, Work, STARTS_WORK, "reserve jobs for") },
            Self::UpdateJobStatus(_) => const { &define_call((k::UPDATE_JOB_STATUS, k::UPDATED), Leader, Reports, Work, IS_WRITE, "report the result of") },
            Self::BatchUpdateJobStatus(_) => const { &define_call((k::BATCH_UPDATE_JOB_STATUS, k::UPDATED), Leader, Reports, Work, IS_WRITE, "report the result of") },
            Self::NoteAttempt(_) => const { &define_call((k::NOTE_ATTEMPT, k::PROGRESS_NOTED), Leader, Reports, Work, IS_WRITE, "leave a note on") },
            Self::WriteCheckpoint(_) => const { &define_call((k::WRITE_CHECKPOINT, k::CHECKPOINTS), Leader, Reports, Work, IS_WRITE, "write a checkpoint of") },
            Self::WriteFailure(_) => const { &define_call((k::WRITE_FAILURE, k::CHECKPOINTS), Leader, Reports, Work, IS_WRITE, "save a failure of") },
            Self::NoteWaitError { .. } => const { &define_call((k::NOTE_WAIT_ERROR, k::PROGRESS_NOTED), Leader, Reports, Work, IS_WRITE, "explain a failed wait of") },
            Self::Wait(wait, None) if wait.signal.is_some() => const { &define_call((k::WAIT_FOR_NEXT_SIGNAL, k::WAIT_STATE), Leader, Reports, Work, IS_WRITE, "start a wait of") },
            Self::Wait(_, None) => const { &define_call((k::WAIT_FOR_SIGNAL, k::WAIT_STATE), Leader, Reports, Work, IS_WRITE, "start a wait of") },
            Self::Call(_) => const { &define_call((k::CALL, k::CALLS), Leader, Reports, Work, IS_WRITE, "call the children of") },
            Self::Wait(_, Some(_)) => const { &define_call((k::WAIT_FOR_CHILD, k::WAIT_STATE), Leader, Reports, Work, IS_WRITE, "wait for a child of") },
            Self::ReportProgress(_) => const { &define_call((k::REPORT_PROGRESS, k::PROGRESS_NOTED), Leader, Reports, Work, IS_WRITE, "report the progress of") },
            Self::ExtendAttempt(_) => const { &define_call((k::EXTEND_ATTEMPT, k::PROGRESS_NOTED), Leader, Reports, Work, IS_WRITE, "extend the timeout of") },
            Self::ReleaseJobs(_) => const { &define_call((k::RELEASE_JOBS, k::RELEASED), Leader, Reports, Work, IS_WRITE, "release the jobs of") },
            Self::ServeOutput { .. } => const { &define_call((k::SERVE_OUTPUT, k::OUTPUT_WANTED), Leader, Reads, Work, STARTS_WORK, "serve live output") },
            Self::ReadAsAttempt { .. } => const { &define_call((k::READ_AS_ATTEMPT, k::ATTEMPT_READ), Follower, Reads, Work, STARTS_WORK, "read with the token of") },
            Self::CheckOutputFiles { .. } => const { &define_call((k::CHECK_OUTPUT_FILES, k::UNUSED_OUTPUT_FILES), Follower, Reads, Work, STARTS_WORK, "check output files") },
            // Tokens.
            Self::ChangeKeys(_) => const { &define_call((k::CHANGE_KEYS, k::KEYS_CHANGED), Leader, Controls, Admin, IS_WRITE | RECORDS_CALLER, "change the tokens") },
            Self::SetOwners { .. } => const { &define_call((k::SET_OWNERS, k::KEYS_CHANGED), Leader, Controls, Admin, IS_WRITE | RECORDS_CALLER, "turn owners on or off") },
            Self::GetOwners => const { &define_call((k::GET_OWNERS, k::OWNERS), Follower, Reads, Read, 0, "read the switch for owners") },
            Self::ListTokens => const { &define_call((k::LIST_TOKENS, k::TOKENS), Follower, Reads, Admin, 0, "list tokens") },
            // Nodes.
            Self::Ping => const { &define_call((k::PING, k::PONG), Anybody, Reads, Any, 0, "ping") },
            Self::GetClusterStatus(Viewpoint::Leader, _) => const { &define_call((k::GET_CLUSTER_STATUS, k::CLUSTER_STATUS), Leader, Reads, Any, 0, "get the cluster status") },
            Self::GetClusterStatus(Viewpoint::Local, _) => const { &define_call((k::GET_CLUSTER_STATUS, k::CLUSTER_STATUS), Anybody, Reads, Any, 0, "get the cluster status") },
            Self::ListLog { .. } => const { &define_call((k::LIST_LOG, k::LOG), Anybody, Reads, Read, 0, "list the log") },
            Self::TransferLeadership { to: Some(_) } => const { &define_call((k::TRANSFER_LEADERSHIP, k::TRANSFERRED), Leader, Controls, Admin, IS_WRITE | STARTS_WORK, "transfer leadership to node") },
            // A repeated request would reach the new leader and move leadership again.
            Self::TransferLeadership { to: None } => const { &define_call((k::TRANSFER_LEADERSHIP, k::TRANSFERRED), Leader, Controls, Admin, IS_WRITE | STARTS_WORK | NOT_IDEMPOTENT, "transfer leadership") },
            Self::ChangeMembers(_) => const { &define_call((k::CHANGE_MEMBERS, k::MEMBERS_CHANGED), Leader, Controls, Admin, IS_WRITE | STARTS_WORK, "change the members") },
            Self::HoldLevel { hold: true } => const { &define_call((k::HOLD_LEVEL, k::LEVEL_HELD), Leader, Controls, Admin, IS_WRITE | STARTS_WORK, "hold the cluster's level") },
            Self::HoldLevel { hold: false } => const { &define_call((k::HOLD_LEVEL, k::LEVEL_HELD), Leader, Controls, Admin, IS_WRITE | STARTS_WORK, "let the cluster's level rise") },
        }
    }

    /// Rejects or caps the excessive values of a `derived` request (`wire-spec.md` §3).
    #[expect(clippy::too_many_lines, reason = "one arm per request")]
    fn reject_or_clamp_excessive_values(&mut self, name: &'static str) -> Result<(), WireError> {
        let cap = |value: u32, max: usize| value.min(u32::try_from(max).unwrap_or(u32::MAX));
        match self {
            Self::CancelJobs { ids }
            | Self::PurgeJobs { ids }
            | Self::RunNow { ids }
            | Self::StageJobs { ids, .. } => {
                check_count(name, "ids", ids.len(), WAIT_JOBS_MAX)?;
            }
            Self::UpdateJobs { ids, options, .. } => {
                check_count(name, "ids", ids.len(), BATCH_JOBS_MAX)?;
                reject_if_invalid(name, options.validation_error())?;
            }
            Self::RedoJobs { ids, name: pattern, .. } => {
                check_count(name, "ids", ids.len(), BATCH_JOBS_MAX)?;
                reject_if_invalid(name, invalid_redo_error(pattern))?;
            }
            Self::WaitJobs { ids, wait_ms } => {
                check_count(name, "ids", ids.len(), WAIT_JOBS_MAX)?;
                *wait_ms = WAIT_MS_MAX.min(*wait_ms);
            }
            Self::Reserve { max, wait_ms, .. } => {
                *max = cap(*max, RESERVE_JOBS_MAX);
                *wait_ms = WAIT_MS_MAX.min(*wait_ms);
            }
            Self::ListGroups { queues, limit } => {
                check_count(name, "queues", queues.len(), LIST_QUEUES_MAX)?;
                *limit = cap(*limit, LIST_GROUPS_MAX / queues.len().max(1));
            }
            Self::ServeOutput { answer, wait_ms, .. } => {
                let bytes = answer.as_ref().map_or(0, |answer| answer.bytes.len());
                check_count(name, "bytes of output", bytes, RESPONSE_BYTES_MAX)?;
                let layout = answer.as_ref().and_then(|answer| answer.layout.as_ref());
                let layout_bytes = layout.map_or(0, |layout| layout.as_bytes().len());
                check_count(name, "bytes of layout", layout_bytes, bytes)?;
                *wait_ms = WAIT_MS_MAX.min(*wait_ms);
            }
            Self::ReadAsAttempt { wait_ms, .. } => *wait_ms = WAIT_MS_MAX.min(*wait_ms),
            Self::CheckNeeds { tags, need, .. } => {
                reject_if_invalid(name, tags.fault().or(need.validation_error()))?
            }
            Self::CheckOutputFiles { attempts, .. } => {
                check_count(name, "attempts", attempts.len(), CHECKED_MAX)?;
            }
            Self::ReadCheckpoints { name: wanted, .. } => {
                reject_if_invalid(name, wanted.as_deref().and_then(invalid_name_error))?;
            }
            Self::ReadCalls { name: call, .. } => reject_if_invalid(name, signal_name_error(call))?,
            Self::NoteWaitError { error, .. } => *error = truncate(error, ERROR_BYTES_MAX).into(),
            Self::ChangeGroupException { change, .. } => {
                reject_if_invalid(name, change.validation_error())?;
            }
            Self::Declare { declared, .. } => reject_if_invalid(name, declared.fault())?,
            Self::ListLog { limit, .. } => *limit = LIST_LOG_MAX.min(*limit),
            Self::ChangeQueue { change, .. } => reject_if_invalid(name, change.fault())?,
            Self::ChangeGroupRules { change, .. } => reject_if_invalid(name, change.fault())?,
            Self::PreviewPurge { limits, queue, retain, .. } => {
                let is_half = queue.is_some() != retain.is_some();
                reject_if_invalid(
                    name,
                    is_half.then(|| "`queue` and `retain` need each other".into()),
                )?;
                reject_if_invalid(name, limits.fault().or_else(|| retain.as_ref()?.fault()))?;
            }
            // The types of their fields limit these requests.
            Self::WhyJob { .. }
            | Self::CloseBatch { .. }
            | Self::RunStaged { .. }
            | Self::TransferLeadership { .. }
            | Self::ChangeWorker { .. }
            | Self::ForgetWorker { .. }
            | Self::ListLeases { .. }
            | Self::GetUsage { .. }
            | Self::GetWorkflow { .. }
            | Self::ListResources { .. }
            | Self::ReadFullOutput { .. }
            | Self::SetOwners { .. }
            | Self::ChangeCron { .. } => {}
            // `wire/bodies/` limits the `custom` requests.
            Self::Ping
            | Self::SubmitJob(_)
            | Self::SubmitBatch(_)
            | Self::SubmitAtomic(_)
            | Self::RegisterWorker(..)
            | Self::Heartbeat { .. }
            | Self::UpdateJobStatus(_)
            | Self::BatchUpdateJobStatus(_)
            | Self::NoteAttempt(_)
            | Self::Wait(..)
            | Self::SendSignal(_)
            | Self::Call(_)
            | Self::GetOwners
            | Self::WriteCheckpoint(_)
            | Self::WriteFailure(_)
            | Self::ReleaseJobs(_)
            | Self::GetJob { .. }
            | Self::ListJobs(_)
            | Self::ListWorkers
            | Self::GetClusterStatus(..)
            | Self::ChangeMembers(_)
            | Self::HoldLevel { .. }
            | Self::ListQueues(_)
            | Self::RetryJobs { .. }
            | Self::ExtendAttempt(_)
            | Self::GetLimits
            | Self::ChangeLimits(_)
            | Self::Watch(_)
            | Self::ReportProgress(_)
            | Self::AddCron(..)
            | Self::ListCrons(_)
            | Self::ReadOutput(_)
            | Self::ReadInputs(_)
            | Self::ChangeKeys(_)
            | Self::ListTokens
            | Self::By { .. }
            | Self::ReadAt { .. } => {}
        }
        Ok(())
    }

    /// Returns the level that a node must support for this request. An older node would ignore
    /// parts of the request, or reject it as invalid.
    #[must_use]
    pub fn level(&self) -> Level {
        #[expect(clippy::wildcard_enum_match_arm, reason = "the others exist at the floor")]
        match self.plain() {
            Self::WriteFailure(_) | Self::RedoJobs { .. } => Level::SAVED_FAILURES,
            Self::Call(_) | Self::ReadCalls { .. } => Level::CALLS,
            Self::Declare { .. } => Level::DECLARATIONS,
            Self::ListJobs(filter) if filter.state.is_some_and(State::is_part_of_pending) => {
                Level::LISTED_STATES
            }
            _ => Level::FLOOR,
        }
    }

    #[must_use]
    pub fn kind(&self) -> u8 {
        self.call().kind
    }

    /// Returns the name used in `wire-spec.md`, logs and metrics.
    #[must_use]
    pub fn name(&self) -> &'static str {
        kind::name(self.kind()).unwrap_or("UNKNOWN")
    }

    #[must_use]
    pub fn is_change(&self) -> bool {
        self.call().is_change()
    }

    /// Returns which nodes can serve this request. Any node can serve a local read.
    #[must_use]
    pub fn answered_by(&self) -> AnsweredBy {
        if self.is_local_read() { AnsweredBy::Anybody } else { self.call().answered_by }
    }

    /// Returns the request without its `ReadAt` and `By` wrappers.
    #[must_use]
    pub fn plain(&self) -> &Self {
        if let Self::ReadAt { read: request, .. } | Self::By { request, .. } = self {
            request.plain()
        } else {
            self
        }
    }

    /// Limits a write to the rights of a job token. Returns `false` unless it is one that a command
    /// may make for its own attempt.
    #[cfg(feature = "server")]
    #[expect(clippy::wildcard_enum_match_arm, reason = "a job token allows no other write")]
    pub(crate) fn restrict_to_job_token(&mut self, own: (JobId, Fence)) -> bool {
        let attempt = match self {
            Self::ReportProgress(ProgressReport { job, fence, .. })
            | Self::NoteWaitError { job, fence, .. }
            | Self::NoteAttempt(AttemptNote { job, fence, .. }) => (*job, *fence),
            Self::WriteCheckpoint(write) => (write.job, write.fence),
            Self::WriteFailure(write) => (write.job, write.fence),
            Self::Wait(wait, _) => (wait.job, wait.fence),
            Self::Call(call) => {
                call.is_job_token = true;
                (call.job, call.fence)
            }
            _ => return false,
        };
        attempt == own
    }

    /// Returns the jobs that this request submits.
    #[expect(clippy::wildcard_enum_match_arm, reason = "only submits carry new jobs")]
    pub(crate) fn new_jobs(&self) -> &[NewJob] {
        match self.plain() {
            Self::SubmitJob(job) => std::slice::from_ref(job),
            Self::SubmitBatch(jobs) | Self::SubmitAtomic(jobs) => jobs,
            _ => &[],
        }
    }

    /// Returns whether this request submits a command, whose owner the leader may record.
    pub(crate) fn submits_command_job(&self) -> bool {
        self.new_jobs().iter().any(|job| matches!(job.body, Body::Command(_)))
    }

    /// Returns the registration, if this request registers a worker.
    pub(crate) fn registration(&self) -> Option<&Registration> {
        if let Self::RegisterWorker(new, _) = self { Some(new) } else { None }
    }

    /// Returns whether this reads the node's applied state without consulting the leader.
    #[must_use]
    pub fn is_local_read(&self) -> bool {
        matches!(
            self,
            Self::ReadAt {
                consistency: Consistency::Stale
                    | Consistency::MinIndex(_)
                    | Consistency::AtIndex(_),
                ..
            }
        )
    }

    /// Returns the long-poll timeout, if this kind of request has one.
    #[must_use]
    pub fn wait_ms(&self) -> Option<u64> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "other requests do not wait")]
        match self.plain() {
            Self::WaitJobs { wait_ms, .. }
            | Self::Reserve { wait_ms, .. }
            | Self::ServeOutput { wait_ms, .. }
            | Self::ReadAsAttempt { wait_ms, .. }
            | Self::ReadOutput(ReadOutput { wait_ms, .. }) => Some(*wait_ms),
            Self::Watch(watch) => Some(watch.wait_ms),
            _ => None,
        }
    }

    /// Returns the job ids in the request. A token's limit to some queues is checked against them.
    #[must_use]
    pub fn jobs(&self) -> Vec<JobId> {
        match self {
            Self::By { request, .. } | Self::ReadAt { read: request, .. } => request.jobs(),
            Self::SubmitJob(job) => vec![job.id],
            Self::SubmitBatch(jobs) | Self::SubmitAtomic(jobs) => {
                jobs.iter().map(|job| job.id).collect()
            }
            Self::GetJob { id, .. }
            | Self::WhyJob { id }
            | Self::GetUsage { id }
            | Self::GetWorkflow { id }
            | Self::ReadCheckpoints { id, .. }
            | Self::ReadFullOutput { id, .. }
            | Self::CloseBatch { id }
            | Self::NoteWaitError { job: id, .. }
            | Self::ReadCalls { job: id, .. }
            | Self::ReadOutput(ReadOutput { id, .. })
            | Self::ReadAsAttempt { job: id, .. }
            | Self::ReadInputs(ReadInputs { id, .. })
            | Self::ChangeCron { change: CronChange::Trigger(id), .. } => vec![*id],
            Self::WaitJobs { ids, .. }
            | Self::CancelJobs { ids }
            | Self::RetryJobs { ids, .. }
            | Self::RunNow { ids }
            | Self::StageJobs { ids, .. }
            | Self::RedoJobs { ids, .. }
            | Self::UpdateJobs { ids, .. }
            | Self::PurgeJobs { ids } => ids.clone(),
            Self::UpdateJobStatus(update) => vec![update.job],
            Self::ExtendAttempt(extension) => vec![extension.job],
            Self::NoteAttempt(note) => vec![note.job],
            Self::WriteCheckpoint(write) => vec![write.job],
            Self::WriteFailure(write) => vec![write.job],
            Self::Wait(wait, _) => vec![wait.job],
            Self::Call(call) => vec![call.job],
            Self::BatchUpdateJobStatus(reports) => reports.iter().map(|it| it.update.job).collect(),
            Self::ReportProgress(report) => vec![report.job],
            Self::SendSignal(send) => vec![send.id],
            Self::ListLeases { job, .. } => job.iter().copied().collect(),
            Self::ReleaseJobs(release) => release.jobs.iter().map(|(id, _)| *id).collect(),
            Self::Ping
            | Self::RegisterWorker(..)
            | Self::ForgetWorker { .. }
            | Self::Heartbeat { .. }
            | Self::Reserve { .. }
            | Self::ServeOutput { .. }
            | Self::ListResources { .. }
            | Self::CheckNeeds { .. }
            | Self::CheckOutputFiles { .. }
            | Self::ListJobs(_)
            | Self::ListWorkers
            | Self::GetClusterStatus(..)
            | Self::ListLog { .. }
            | Self::ChangeMembers(_)
            | Self::HoldLevel { .. }
            | Self::TransferLeadership { .. }
            | Self::ListQueues(_)
            | Self::ChangeQueue { .. }
            | Self::ChangeGroupRules { .. }
            | Self::ListGroups { .. }
            | Self::PreviewPurge { .. }
            | Self::GetLimits
            | Self::ChangeLimits(_)
            | Self::Watch(_)
            | Self::ChangeWorker { .. }
            | Self::AddCron(..)
            | Self::ChangeCron { .. }
            | Self::ListCrons(_)
            | Self::ChangeKeys(_)
            | Self::RunStaged { .. }
            | Self::SetOwners { .. }
            | Self::GetOwners
            | Self::ChangeGroupException { .. }
            | Self::Declare { .. }
            | Self::ListTokens => Vec::new(),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueFilter {
    /// The last name of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<QueueName>,
    /// Page size. 0 means the maximum, [`LIST_QUEUES_MAX`].
    pub limit: u32,
}

/// The start position and filters of a watch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Watch {
    /// Start after this position; `None` starts now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<Position>,
    /// Start at the node's oldest retained change. This field is an alternative to `after`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub oldest: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<QueueName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
    /// Omit progress events.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_progress: bool,
    /// How long to wait for the first event; capped at [`WAIT_MS_MAX`].
    pub wait_ms: u64,
}

/// Upper bound on an encoded job's keys, headers and names.
const JOB_OVERHEAD_BYTES: usize = 160;

/// Returns an upper bound on a job's encoded size. Callers fill a batch up to [`BATCH_BYTES_MAX`].
#[must_use]
pub fn job_bytes_max(job: &NewJob) -> usize {
    let options = job.options.as_ref().map_or(0, |options| options.encoded_bytes_max());
    JOB_OVERHEAD_BYTES + encoded_body_bytes_upper_bound(&job.body) + options
}

/// Returns an upper bound on a body's encoded size, including string headers.
pub(crate) fn encoded_body_bytes_upper_bound(body: &Body) -> usize {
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

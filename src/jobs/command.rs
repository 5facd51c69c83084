//! The state machine's commands and their outcomes.

use std::fmt::Display;
use std::sync::Arc;

use serde::de::{Error as _, SeqAccess};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Serialize};

use crate::jobs::access::{By, KeyChange};
use crate::jobs::bulk::{
    BulkOutcome, KeptProgress, RedoMode, RetryMode, RunStaged, Stage, UpdateTarget,
};
use crate::jobs::checkpoints::CheckpointWrite;
use crate::jobs::checkpoints::failures::FailureWrite;
use crate::jobs::checkpoints::outcome::CheckpointOutcome;
use crate::jobs::clock_change::{ClockChange, CronMove};
use crate::jobs::cron::{CronChange, NewCron, Placing};
use crate::jobs::dependencies::Members;
use crate::jobs::duration::format_ms;
use crate::jobs::groups::{ExceptionChange, GroupRuleChange};
use crate::jobs::intake::{Extension, Intake, ProgressReport};
use crate::jobs::job::calls::CallCommand;
use crate::jobs::job::correction::Correction;
use crate::jobs::job::signals::{NewSignal, Signal, SignalError, SignalReceipt, WaitRequest};
use crate::jobs::job::{NewJob, Serves, Status};
use crate::jobs::lease::{ForgetOutcome, ProcessClaim};
use crate::jobs::limits::LimitsChange;
use crate::jobs::next_step::{AttemptNote, AttemptReport, NextStep};
use crate::jobs::options::Tags;
use crate::jobs::options::shared_env::SharedEnvSource;
use crate::jobs::queue_rules::QueueChange;
use crate::msgpack::unpack::List;
use crate::types::{
    CronName, Fence, GroupName, Incarnation, Index, JobId, Level, Millis, QueueName, WorkerId,
};

pub use crate::jobs::job::StatusUpdate;

/// A command with the leader's timestamp, which is the state machine's only clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamped {
    /// The log time at which the leader proposed the command.
    pub now: Millis,
    pub command: Command,
}

/// Declares [`Command`] and its encoding in the log. A `derived` command's argument is nil, its
/// only field, or an array of its fields. `as List` decodes a long list through [`List`].
/// `queue/codec.rs` has the codes and arguments of `custom` commands.
macro_rules! commands {
    (
        custom { $($(#[$custom_doc:meta])* $custom:ident $types:tt,)* }
        derived {
            $($(#[$doc:meta])* $name:ident $(($($field:ident: $type:ty),+))?
                = $code:literal $(as $wrapper:ident)?,)*
        }
    ) => {
        /// The state change that one log entry requests.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Command {
            $($(#[$custom_doc])* $custom $types,)*
            $($(#[$doc])* $name $(($($type),+))?,)*
        }

        impl Command {
            fn name(&self) -> &'static str {
                match self {
                    $(Self::$custom { .. } => stringify!($custom),)*
                    $(Self::$name { .. } => stringify!($name),)*
                }
            }
        }

        #[cfg_attr(not(feature = "server"), expect(dead_code, reason = "only nodes have a log"))]
        impl Command {
            /// Writes the code and the argument of a `derived` command.
            pub(crate) fn serialize_derived<F: SerializeTuple>(&self, form: &mut F) -> Result<(), F::Error> {
                match self {
                    $(Self::$custom { .. })|* => unreachable!("a custom command has no encoder"),
                    $(Self::$name $(($($field),+))? => {
                        form.serialize_element::<u8>(&$code)?;
                        form.serialize_element(&($($($field),+)?))
                    })*
                }
            }

            /// Reads the `derived` command with this code. Returns `None` if `seq` has ended.
            #[expect(unused_parens, reason = "a single field is not a tuple")]
            pub(crate) fn deserialize_by_code<'de, A: SeqAccess<'de>>(
                code: u8,
                seq: &mut A,
            ) -> Result<Option<Self>, A::Error> {
                Ok(match code {
                    $($code => seq.next_element()?
                        .map(|$($wrapper)? ($($($field),+)?)| Self::$name $(($($field),+))?),)*
                    _ => return Err(A::Error::custom(format!("no command has code {code}"))),
                })
            }
        }
    };
}

// Codes are part of the log format and are never reused. A new command takes a code above those
// here and in `queue/codec.rs`.
commands! {
    custom {
        /// Adds pending jobs in order. Each is accepted or rejected independently.
        SubmitJob(Vec<NewJob>),
        /// Adds all of these jobs, or none of them. Every job but an array's own also gets the
        /// shared variables.
        SubmitAtomic(Vec<NewJob>, Option<SharedEnvSource>),
        /// Submits a running attempt's child, or an array and its elements, and waits for it. Once
        /// the call is made, only returns its state.
        Call(Vec<NewJob>, Box<CallCommand>),
        ChangeWorker(WorkerId, Intake),
        /// Registers a worker, or a new incarnation of one. With a claim, the worker obeys long
        /// leases, and the new incarnation adopts the attempts that its process has kept.
        RegisterWorker(Registration, Option<ProcessClaim>),
        /// Reports the results of attempts, applied independently and in order.
        BatchUpdateJobStatus(Vec<AttemptReport>),
        /// Retries failed or cancelled jobs as if they were new.
        RetryJob(Vec<JobId>, RetryMode),
        /// Returns the outcome of a running attempt's wait, or seals the attempt. The wait ends
        /// with its signal, or when the given child has finished.
        Wait(Box<WaitRequest>, Option<JobId>),
        /// Runs a command on behalf of a caller. Never nested.
        By(By, Box<Self>),
    }
    derived {
        /// Assigns at most [`crate::types::ASSIGNMENTS_PER_ENTRY_MAX`] pending jobs. The pair at
        /// position `i` gets `Fence::new(index, i)`, even if earlier pairs were skipped.
        AssignJob(pairs: Vec<Pair>) = 2 as List,
        /// Reports the result of one attempt, and nothing else about it.
        UpdateJobStatus(update: StatusUpdate) = 4,
        /// Cancels pending or running jobs.
        CancelJob(ids: Vec<JobId>) = 6,
        /// Requeues a worker's jobs without using up an attempt.
        ReleaseJob(release: Release) = 7,
        /// Declares workers lost, and requeues their jobs for the next attempt. Skips a worker that
        /// has registered again in the meantime.
        WorkerLost(starts: Vec<(WorkerId, Incarnation)>) = 8 as List,
        /// Sets the limits that the state machine enforces. The first leader proposes this command
        /// before any other.
        SetLimits(limits: Limits) = 9,
        /// Advances the log clock so that an expired timer fires, and does nothing else.
        Tick = 10,
        ChangeQueue(queue: QueueName, change: QueueChange) = 11,
        /// Removes finished jobs.
        PurgeJob(ids: Vec<JobId>) = 13,
        ReportProgress(report: ProgressReport) = 24,
        AddCron(add: AddCron) = 20,
        /// Changes a cron. When the cron is resumed, the third field is its next slot.
        ChangeCron(name: CronName, change: CronChange, next_ms: Option<Millis>) = 21,
        /// Fires cron slots independently and in order.
        FireCron(fires: Vec<CronFire>) = 22 as List,
        /// Closes this callback's batch. Jobs in the batch can still add jobs to it.
        CloseBatch(callback: JobId) = 25,
        /// Changes the tokens or the token requirement.
        ChangeKeys(change: KeyChange) = 29,
        /// Removes finished jobs to free space. Failed jobs are counted as dropped.
        DropJob(ids: Vec<JobId>) = 32 as List,
        /// Postpones the deadline of a running attempt.
        ExtendAttempt(extension: Extension) = 33,
        /// Ends running or stopping attempts that are past their deadlines.
        ExpireAttempts(attempts: Vec<(JobId, Fence)>) = 34 as List,
        /// Records which workers have reported that they accept no more jobs.
        MarkDraining(workers: Vec<(WorkerId, Incarnation, bool)>) = 35 as List,
        ChangeLimits(change: LimitsChange) = 36,
        ChangeGroupRules(queue: QueueName, change: GroupRuleChange) = 37,
        /// Ends the delays of pending jobs, and the holds on their groups.
        RunNow(ids: Vec<JobId>) = 39 as List,
        NoteAttempt(note: AttemptNote) = 40,
        /// Adds ids to a bulk operation, without changing any job.
        StageJobs(part: Stage) = 41,
        /// Starts a bulk operation, or returns its result.
        RunStaged(run: RunStaged) = 42,
        /// Lengthens the leases of running attempts to these numbers of milliseconds.
        GrowLeases(leases: Vec<(JobId, Fence, u64)>) = 44 as List,
        /// Ends the attempts of these jobs that are still detached by the entries at these indexes.
        ExpireLeases(attempts: Vec<(JobId, Index)>) = 45 as List,
        /// Ends the attempts that are detached from a worker, without waiting for their leases.
        ForgetWorker(worker: WorkerId) = 46,
        ChangeClock(change: ClockChange) = 47,
        /// Corrects the next slots of crons after a step of the wall clocks.
        MoveCrons(moves: Vec<CronMove>) = 48 as List,
        /// Saves or claims checkpoints, independently and in order.
        WriteCheckpoints(writes: Vec<CheckpointWrite>) = 49 as List,
        /// Changes the options of jobs.
        UpdateJobs(ids: Vec<JobId>, correction: Box<Correction>, target: UpdateTarget) = 51,
        SendSignal(signal: Box<NewSignal>) = 53,
        /// Sets whether the leader records the owners of new commands.
        SetOwners(enabled: bool) = 54,
        ChangeGroupException(queue: QueueName, group: GroupName, change: ExceptionChange) = 55,
        /// Saves, notes or forgets a step's failure, or records that its job has gone on.
        WriteFailure(write: Box<FailureWrite>) = 59,
        /// Forgets the saved failures, timeouts and failed calls that match a pattern.
        RedoJobs(ids: Vec<JobId>, name: String, mode: RedoMode) = 60,
        /// Records that an application's declarations were applied.
        RecordDeclarations(queue: QueueName, fingerprints: Vec<u64>) = 62,
        /// Like `AssignJob`, but a worker without a free slot can receive a plain payload job.
        AssignAhead(pairs: Vec<Pair>) = 63 as List,
    }
}

impl Command {
    /// Builds the command for a plain retry.
    #[must_use]
    pub fn retrying(ids: Vec<JobId>) -> Self {
        Self::RetryJob(ids, RetryMode::default())
    }

    /// Returns whether the log records who issued this command. Submits and reports have no author,
    /// because one entry can combine requests from several callers.
    #[cfg(feature = "server")]
    pub(crate) fn records_author(&self) -> bool {
        match self {
            Self::RegisterWorker(..)
            | Self::ForgetWorker(_)
            | Self::CancelJob(_)
            | Self::RetryJob(..)
            | Self::UpdateJobs(..)
            | Self::RedoJobs(..)
            | Self::ChangeLimits(_)
            | Self::ChangeGroupRules(..)
            | Self::RunNow(_)
            | Self::PurgeJob(_)
            | Self::ChangeQueue(..)
            | Self::ChangeWorker(..)
            | Self::AddCron(_)
            | Self::ChangeCron(..)
            | Self::CloseBatch(_)
            | Self::StageJobs(_)
            | Self::RunStaged(_)
            | Self::SendSignal(_)
            | Self::SetOwners(_)
            | Self::ChangeGroupException(..)
            | Self::RecordDeclarations(..)
            | Self::ChangeKeys(_) => true,
            Self::SubmitJob(_)
            | Self::SubmitAtomic(..)
            | Self::AssignJob(_)
            | Self::AssignAhead(_)
            | Self::UpdateJobStatus(_)
            | Self::BatchUpdateJobStatus(_)
            | Self::ReleaseJob(_)
            | Self::WorkerLost(_)
            | Self::SetLimits(_)
            | Self::Tick
            | Self::ReportProgress(_)
            | Self::FireCron(_)
            | Self::DropJob(_)
            | Self::ExtendAttempt(_)
            | Self::ExpireAttempts(_)
            | Self::MarkDraining(_)
            | Self::NoteAttempt(_)
            | Self::GrowLeases(_)
            | Self::ExpireLeases(_)
            | Self::ChangeClock(_)
            | Self::MoveCrons(_)
            | Self::WriteCheckpoints(_)
            | Self::WriteFailure(_)
            | Self::Wait(..)
            | Self::Call(..)
            | Self::By(..) => false,
        }
    }

    /// Returns the level that the command requires.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others exist at the floor")]
    pub fn level(&self) -> Level {
        match self {
            // A new cluster's limits precede the entry that sets its level.
            Self::SetLimits(_) => Level::FIRST,
            Self::WriteFailure(_) | Self::RedoJobs(..) => Level::SAVED_FAILURES,
            Self::Call(..) => Level::CALLS,
            Self::RecordDeclarations(..) => Level::DECLARATIONS,
            Self::AssignAhead(_) => Level::AHEAD,
            Self::By(_, command) => command.level(),
            _ => Level::FLOOR,
        }
    }

    /// Returns the existing jobs that this command changes at the request of a submitter. A bulk
    /// operation checks its jobs itself.
    #[cfg(feature = "server")]
    #[expect(clippy::wildcard_enum_match_arm, reason = "submitters change jobs in no other way")]
    pub(crate) fn targeted_jobs(&self) -> &[JobId] {
        match self {
            Self::CancelJob(ids)
            | Self::RetryJob(ids, _)
            | Self::UpdateJobs(ids, ..)
            | Self::RedoJobs(ids, ..)
            | Self::RunNow(ids) => ids,
            Self::SendSignal(signal) => std::slice::from_ref(&signal.job),
            Self::CloseBatch(callback) => std::slice::from_ref(callback),
            _ => &[],
        }
    }

    /// Returns [`Command::targeted_jobs`], if each of those jobs has its own result.
    #[cfg(feature = "server")]
    #[expect(clippy::wildcard_enum_match_arm, reason = "other commands are denied as a whole")]
    pub(crate) fn targeted_job_list_mut(&mut self) -> Option<&mut Vec<JobId>> {
        match self {
            Self::CancelJob(ids)
            | Self::RetryJob(ids, _)
            | Self::UpdateJobs(ids, ..)
            | Self::RedoJobs(ids, ..)
            | Self::RunNow(ids) => Some(ids),
            _ => None,
        }
    }

    /// Returns the callback of the batch that this command closes.
    #[cfg(feature = "server")]
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other command closes a batch")]
    pub(crate) fn batch_to_close(&self) -> Option<JobId> {
        match self {
            Self::CloseBatch(callback) => Some(*callback),
            Self::By(_, command) => command.batch_to_close(),
            _ => None,
        }
    }

    #[cfg(feature = "server")]
    pub(crate) fn is_submit(&self) -> bool {
        matches!(self, Self::SubmitJob(_) | Self::SubmitAtomic(..))
    }

    /// Returns the command's name and a short description, for log listings.
    #[must_use]
    pub fn summary(&self) -> (&'static str, String) {
        let description = match self {
            Self::By(by, command) => {
                let (name, description) = command.summary();
                return (name, format!("{description}, by {}", by.name));
            }
            Self::SubmitJob(jobs) | Self::SubmitAtomic(jobs, _) => {
                describe_list(jobs, |job| job.id)
            }
            Self::CancelJob(ids)
            | Self::RetryJob(ids, _)
            | Self::PurgeJob(ids)
            | Self::RunNow(ids)
            | Self::UpdateJobs(ids, ..)
            | Self::RedoJobs(ids, ..)
            | Self::DropJob(ids) => describe_list(ids, |id| id),
            Self::WriteCheckpoints(writes) => describe_list(writes, |write| write.job),
            Self::ExtendAttempt(it) => format!("{} by {}", it.job, format_ms(it.total_ms)),
            Self::ExpireAttempts(attempts) => describe_list(attempts, |(job, _)| job),
            Self::MarkDraining(workers) => describe_list(workers, |(worker, ..)| worker),
            Self::ChangeGroupRules(queue, change) => format!("{queue}: {}", change.in_words()),
            Self::NoteAttempt(note) => note.job.to_string(),
            Self::Wait(it, _) => format!("{}: {}", it.job, it.name),
            Self::Call(_, it) => format!("{}: {}", it.wait.job, it.wait.name),
            Self::WriteFailure(it) => format!("{}: {}", it.job, it.name),
            Self::SendSignal(it) => format!("{}: {}", it.job, it.name),
            Self::SetOwners(enabled) => if *enabled { "on" } else { "off" }.into(),
            Self::ChangeGroupException(queue, group, change) => {
                format!("{queue}, group {group}: {}", change.in_words())
            }
            Self::RecordDeclarations(queue, all) => format!("{queue}: {} applied", all.len()),
            Self::StageJobs(part) => {
                format!("{:?}: {}", part.action, describe_list(&part.ids, |id| id))
            }
            Self::RunStaged(run) => format!("{} jobs", run.count),
            Self::ChangeLimits(_) => "cluster limits".into(),
            Self::AssignJob(pairs) => describe_assignments(pairs),
            Self::AssignAhead(pairs) => describe_assignments(pairs) + ", ahead",
            Self::RegisterWorker(it, _) => format!("{} with {} slots", it.worker, it.slots),
            Self::GrowLeases(leases) => {
                describe_list(leases, |(job, _, ms)| format!("{job} to {}", format_ms(*ms)))
            }
            Self::ExpireLeases(attempts) => describe_list(attempts, |(job, _)| job),
            Self::ForgetWorker(worker) => worker.to_string(),
            Self::ChangeClock(change) => change.describe(),
            Self::MoveCrons(moves) => describe_list(moves, |it| &it.name),
            Self::UpdateJobStatus(update) => update.job.to_string(),
            Self::BatchUpdateJobStatus(reports) => describe_list(reports, |it| it.update.job),
            Self::ReleaseJob(release) => format!("{} of {}", release.jobs.len(), release.worker),
            Self::WorkerLost(workers) => describe_list(workers, |(worker, _)| worker),
            Self::SetLimits(limits) => format!("{} finished jobs kept", limits.finished_count_max),
            Self::Tick => "a timer is due".into(),
            Self::ChangeQueue(queue, change) => {
                format!("{queue}: {}", describe_queue_change(change))
            }
            Self::ChangeWorker(worker, intake) => format!("{worker}: {}", intake.as_str()),
            Self::CloseBatch(callback) => callback.to_string(),
            Self::ChangeKeys(change) => change.in_words(),
            Self::ReportProgress(report) => format!("{}: {} %", report.job, report.percent),
            Self::AddCron(add) => format!("{}: {}", add.cron.name, add.cron.spec),
            Self::ChangeCron(name, change, _) => {
                format!("{name}: {}", describe_cron_change(*change))
            }
            Self::FireCron(fires) => describe_list(fires, |fire| &fire.name),
        };
        (self.listed_name(), description)
    }

    /// Returns the name in log listings, which programs look for.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have one name")]
    fn listed_name(&self) -> &'static str {
        match self {
            Self::RetryJob(_, mode) => match mode.keeps {
                KeptProgress::Nothing => "RestartJob",
                KeptProgress::StepsAndWaits => "RetryJobKeepingWaits",
                KeptProgress::Steps if mode.ignores_after => "RetryJobIgnoringAfter",
                KeptProgress::Steps => "RetryJob",
            },
            Self::BatchUpdateJobStatus(reports) => match reports.as_slice() {
                all if all.iter().any(|it| it.next != NextStep::Usual) => "ReportAttempts",
                [only] if !only.is_status_only() => "UpdateJobStatus",
                _ => self.name(),
            },
            Self::AssignAhead(_) => "AssignJob",
            Self::Wait(_, None) => "WaitForSignal",
            Self::Wait(_, Some(_)) => "WaitForChild",
            _ => self.name(),
        }
    }
}

fn describe_assignments(pairs: &[Pair]) -> String {
    describe_list(pairs, |pair| format!("{} to {}", pair.job, pair.worker))
}

/// Describes the first item, and counts the others.
fn describe_list<'a, T, D: Display>(items: &'a [T], describe: impl Fn(&'a T) -> D) -> String {
    match items {
        [] => "nothing".into(),
        [only] => describe(only).to_string(),
        [first, others @ ..] => format!("{} and {} more", describe(first), others.len()),
    }
}

fn describe_cron_change(change: CronChange) -> String {
    match change {
        CronChange::Pause => "pause".into(),
        CronChange::Resume => "resume".into(),
        CronChange::Remove => "remove".into(),
        CronChange::Trigger(id) => format!("job {id} now"),
    }
}

fn describe_queue_change(change: &QueueChange) -> String {
    match change {
        QueueChange::Pause => "pause".into(),
        QueueChange::Resume => "resume".into(),
        QueueChange::Drain => "drain".into(),
        QueueChange::Limit(None) => "no limit".into(),
        QueueChange::Limit(Some(limit)) => format!("at most {limit} concurrent"),
        QueueChange::Rate(None) => "no rate limit".into(),
        QueueChange::Retain(None) => "default retention".into(),
        QueueChange::Retain(Some(rule)) => format!("keep {}", rule.in_words()),
        QueueChange::Rate(Some(rate)) => {
            format!("at most {} in {}", rate.count, format_ms(rate.per_ms))
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddCron {
    pub cron: Arc<NewCron>,
    /// The first slot, as computed by the leader.
    pub next_ms: Option<Millis>,
    /// This field must stay last, because its default value is not serialized.
    #[serde(default, skip_serializing_if = "Placing::is_plain")]
    pub placing: Placing,
}

/// One slot of one cron.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CronFire {
    pub name: CronName,
    /// The entry that added the cron.
    pub created: Index,
    /// This firing is ignored unless the slot is the cron's next slot.
    pub slot_ms: Millis,
    /// The following slot, as computed by the leader; `None` if there is none.
    pub next_ms: Option<Millis>,
    /// The number of slots skipped between `slot_ms` and `next_ms`. This field must stay last,
    /// because `None` is not serialized.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left_out: Option<u32>,
}

/// The assignment of one job to one incarnation of a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pair {
    pub job: JobId,
    pub worker: WorkerId,
    /// The incarnation that was alive when the leader chose the worker.
    pub incarnation: Incarnation,
}

/// A worker's entry in the cluster-wide registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// Stable across restarts.
    pub worker: WorkerId,
    /// Registering the same incarnation again changes nothing.
    pub incarnation: Incarnation,
    /// Concurrent jobs, from 1 to [`crate::jobs::job::WORKER_SLOTS_MAX`].
    pub slots: u32,
    pub serves: Serves,
    pub tags: Tags,
    /// Set to the previous incarnation if this process lost contact with the leader and stopped its
    /// own jobs. If that incarnation is still registered, its jobs are requeued without losing an
    /// attempt. Otherwise the registered incarnation is assumed to have died, and each of its jobs
    /// loses an attempt.
    pub gave_up: Option<Incarnation>,
}

/// Jobs that a worker returns to the queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    pub worker: WorkerId,
    pub incarnation: Incarnation,
    pub jobs: Vec<(JobId, Fence)>,
    /// Set if the worker is exiting. The worker's other jobs are then released too, and it gets no
    /// new jobs.
    pub leaving: bool,
}

/// Cluster-wide limits that bound memory. Every replica applies the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Maximum number of completed and cancelled jobs to keep.
    pub finished_count_max: u64,
    /// Maximum age of a completed or cancelled job, in milliseconds.
    pub finished_age_ms_max: u64,
    /// Maximum bytes of completed and cancelled jobs. This limit overrides the count and the age.
    pub finished_bytes_max: u64,
    /// Maximum age of a failed job, in milliseconds.
    pub dead_age_ms_max: u64,
    /// Maximum bytes of failed jobs.
    pub dead_bytes_max: u64,
    /// Maximum bytes of all state (jobs, purged ids, workers). Above this limit, submits are
    /// rejected with `RESOURCE_EXHAUSTED`.
    pub resident_bytes_max: u64,
    /// How long the id of a purged job is remembered, in milliseconds.
    pub id_kept_ms: u64,
    /// The number of attempts that a job may lose to dead workers before it fails.
    pub attempts_max: u32,
    /// Maximum number of workers, including lost workers. When the registry is full, the worker
    /// that was lost earliest is evicted.
    pub workers_max: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            finished_count_max: 100_000,
            finished_age_ms_max: 7 * 24 * 3_600_000,
            finished_bytes_max: 256 << 20,
            dead_age_ms_max: 180 * 24 * 3_600_000,
            dead_bytes_max: 512 << 20,
            resident_bytes_max: 4 << 30,
            id_kept_ms: 60_000,
            attempts_max: 3,
            workers_max: 10_000,
        }
    }
}

/// The result of a command, returned to its proposer. Every replica computes the same result, even
/// for a rejection. A list has one result per item of the command, in the same order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Submitted(Vec<SubmitOutcome>),
    SubmittedAtomic(AtomicOutcome),
    /// Nothing was submitted, because the last job with the stored variables had been purged.
    SharedEnvPurged,
    /// The number of assignments that were applied. The others were skipped.
    Assigned(usize),
    Registered(RegisterOutcome),
    /// The process is registered, but no longer owns these of the attempts that it kept.
    ProcessRegistered(Vec<(JobId, Fence)>),
    WorkerForgotten(ForgetOutcome),
    Updated(Vec<UpdateOutcome>),
    Cancelled(Vec<CancelOutcome>),
    /// The number of jobs released.
    Released(usize),
    /// The number of workers newly declared lost.
    Lost(usize),
    LimitsSet,
    /// The limits now in force.
    LimitsChanged(Box<Limits>),
    /// The outcome of [`Command::Tick`], and of other leader commands that have no result.
    Ticked,
    QueueChanged(QueueOutcome),
    Retried(Vec<RetryOutcome>),
    /// Like `Retried`, for a restart that has left out children of restarted jobs. Those are
    /// [`RetryOutcome::Refused`], although they have failed or were cancelled.
    PartlyRestarted(Vec<RetryOutcome>),
    /// The outcome of any command that changes jobs and returns no data, such as
    /// [`Command::RunNow`].
    JobsChanged(Vec<Result<(), ChangeError>>),
    Purged(Vec<PurgeOutcome>),
    WorkerChanged(WorkerOutcome),
    ProgressNoted(UpdateOutcome),
    CronAdded(CronAddOutcome),
    CronChanged(CronChangeOutcome),
    CronsFired(Vec<Fired>),
    BatchClosed(CloseOutcome),
    KeysChanged(KeyOutcome),
    Bulk(BulkOutcome),
    Checkpoints(Vec<CheckpointOutcome>),
    FailureWritten(CheckpointOutcome),
    /// Nothing changed, because this job is a command and the caller's token allows no commands.
    CommandDenied(JobId),
    /// Nothing changed, because this job belongs to another owner.
    OtherOwner(JobId),
    /// The jobs at these positions belong to other owners. `rest` is the outcome of the others.
    PartlyDenied {
        denied: Vec<(usize, JobId)>,
        rest: Box<Self>,
    },
    WaitState(Result<Box<Signal>, SignalError>),
    /// The calling job, and the state of its call.
    Called(JobId, Result<Box<Signal>, SignalError>),
    SignalSent(Result<SignalReceipt, SignalError>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyOutcome {
    Changed,
    NotFound,
    /// Another token has this id.
    Taken,
    /// The token limit is reached.
    TooMany,
    /// See [`crate::jobs::access::NewToken::fault`].
    Invalid(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseOutcome {
    /// The batch is now closed, or was already closed.
    Closed(Members),
    NotFound,
    /// The job is not a batch callback.
    NotABatch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkerOutcome {
    Changed {
        running: u32,
    },
    NotFound,
    /// The worker is not running, so there is nothing to drain.
    Gone,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CronAddOutcome {
    Created {
        next_ms: Option<Millis>,
    },
    /// An identical cron exists; nothing changed.
    Known {
        next_ms: Option<Millis>,
    },
    Replaced {
        next_ms: Option<Millis>,
    },
    /// A different cron has this name.
    AlreadyExists,
    /// The cron limit is reached.
    TooMany,
    /// The limit on resident bytes is reached.
    Exhausted,
    /// See [`NewCron::fault`].
    Invalid(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CronChangeOutcome {
    Changed {
        next_ms: Option<Millis>,
    },
    NotFound,
    /// The triggered job was rejected.
    Refused(JobId, SubmitOutcome),
}

/// The outcome of one cron slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fired {
    Submitted(JobId),
    /// The slot was missed and skipped.
    Skipped,
    /// The job was rejected; the cron records why.
    Refused,
    /// This is not the cron's next slot.
    Stale,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueueOutcome {
    Changed {
        pending: u64,
        running: u64,
    },
    /// Too many queues have rules.
    Exhausted,
    Invalid(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryOutcome {
    Retried,
    /// Only failed and cancelled jobs can be retried. If the job has one of those statuses, its
    /// checkpoints are based on stale inputs, so it can only be restarted.
    Refused(Status),
    /// Another job now holds the unique key. The field is that job's id.
    Taken(JobId),
    /// The retry would create a cycle. The retried job would wait for the given job, but the given
    /// job is already waiting for the retried job's batch.
    Cycle(JobId),
    /// The job is a child whose call has ended. The field is its id, if the caller may learn about
    /// its ancestors.
    CallEnded(Option<JobId>),
    NotFound,
}

/// Why a command left a job unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeError {
    NotFound,
    /// The job's state does not allow the change. The text explains this to the user.
    Rejected(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PurgeOutcome {
    Purged,
    /// The job has not finished, or is kept for another job.
    Open(Status),
    NotFound,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SubmitOutcome {
    Created,
    /// An identical job was already submitted; nothing changed.
    Known,
    /// A different job has this id.
    AlreadyExists,
    /// The given job holds the unique key, so no job was created.
    Taken(JobId),
    /// The limit on resident bytes is reached.
    Exhausted,
    /// The queue is draining.
    Draining,
    /// The job is invalid (see [`NewJob::fault`]), or would wait for itself.
    Invalid(String),
    Untied(Untied),
}

/// A job refers to another job, and the reference was rejected for this reason. Each variant
/// contains the other job's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Untied {
    /// The prerequisite is unknown or purged.
    NoPrerequisite(JobId),
    /// The batch callback is unknown or purged.
    NoBatch(JobId),
    /// The callback was not submitted with `hold`.
    NotABatch(JobId),
    /// The batch has finished.
    BatchEnded(JobId),
    /// The job to replace is running.
    HolderRuns(JobId),
    /// The job to replace has finished, but holds its unique key for a fixed period.
    HolderEnded(JobId),
    /// The job to replace has dependents or belongs to a batch.
    HolderAwaited(JobId),
    /// Another job holds the unique key, and lacks the new job's prerequisites or batch.
    HolderNotTied(JobId),
    /// The job to replace or the parent is a command, and the caller's token allows no commands.
    HolderIsCommand(JobId),
    /// The job with this id or unique key, the batch's callback or the parent belongs to another
    /// owner.
    OtherOwner(JobId),
    /// The parent is unknown or purged.
    NoParent(JobId),
    /// The parent has finished.
    ParentEnded(JobId),
}

/// The result of an atomic submit. `Ok` tells whether each job is new. `Err` gives the reason for
/// the rejection.
pub type AtomicOutcome = Result<Vec<bool>, NotTaken>;

/// The first job that caused an atomic submit to be rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotTaken {
    /// Counted from 0.
    pub position: usize,
    /// Never a success.
    pub outcome: SubmitOutcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegisterOutcome {
    /// The worker is now registered, or was already registered.
    Registered,
    /// The registry is full of live workers.
    Exhausted,
    /// The slots, queues or incarnation are out of range.
    Invalid,
    /// This incarnation has ended, or a higher incarnation is registered. The worker must choose a
    /// higher incarnation.
    Superseded,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpdateOutcome {
    /// The attempt was ended by this report or by an earlier copy of it.
    Applied,
    /// The attempt is no longer the job's running attempt.
    StaleFence {
        status: Status,
        /// The job's latest fence.
        fence: Option<Fence>,
        /// The job's current or last worker.
        worker: Option<WorkerId>,
    },
    NotFound,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CancelOutcome {
    /// The job is now cancelled, or was already cancelled.
    Cancelled,
    /// The job had already completed or failed.
    Ended(Status),
    NotFound,
}

/// A state change that a local request may be waiting for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Assigned {
        worker: WorkerId,
        incarnation: Incarnation,
        job: JobId,
        fence: Fence,
    },
    /// A job was taken from its worker. Either the job was cancelled or released, or the worker was
    /// lost or restarted.
    Withdrawn {
        worker: WorkerId,
        incarnation: Incarnation,
        job: JobId,
        /// The fence that is now stale.
        fence: Fence,
    },
    Ended {
        job: JobId,
        status: Status,
    },
}

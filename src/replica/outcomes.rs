//! Converts the outcomes of applied entries into wire responses.

use crate::jobs::access::TOKENS_MAX;
use crate::jobs::bulk::{Action, BulkOutcome, Rejection};
use crate::jobs::change::Position;
use crate::jobs::checkpoints::outcome::CheckpointOutcome;
use crate::jobs::command::{
    AtomicOutcome, CancelOutcome, ChangeError, CloseOutcome, CronAddOutcome, KeyOutcome, NotTaken,
    Outcome, PurgeOutcome, QueueOutcome, RetryOutcome, SubmitOutcome, Untied, UpdateOutcome,
    WorkerOutcome,
};
use crate::jobs::cron::CRONS_MAX;
use crate::jobs::job::Status;
use crate::jobs::job::calls::CallsPage;
use crate::jobs::job::signals::{Signal, SignalError};
use crate::jobs::lease::ForgetOutcome;
use crate::phrases::{
    HAS_OPEN_ELEMENTS, KEY_TAKEN, NEEDS_LEVEL, UNIQUE_FOR_FLAG, UNIQUE_UNTIL_FLAG, WRONG_STATUS,
};
use crate::queue::machine::Machine;
use crate::queue::queues::RULED_QUEUES_MAX;
use crate::replica::reads::change_history;
use crate::replica::waiters::submitted;
use crate::types::{Index, JobId, Level};
use crate::wire::bulk_state::BulkState;
use crate::wire::crons::CronAdded;
use crate::wire::message::{Code, QueueChanged, Refusal, Reply, Submitted, Watched};

/// The minimum delay before a client retries.
pub(super) const RETRY_AFTER_MS: u64 = 50;

/// Returns the response for an entry that belongs to one request. Returns `None` for outcomes that
/// are handled elsewhere, and for the leader's own commands.
pub(super) fn reply_for_outcome(outcome: &Outcome, machine: &Machine) -> Option<Reply> {
    Some(match outcome {
        Outcome::Cancelled(results) => {
            Reply::Cancelled(results.iter().map(result_of_cancel).collect())
        }
        Outcome::WorkerForgotten(ForgetOutcome::NotFound) => {
            worker_change_reply(WorkerOutcome::NotFound)
        }
        Outcome::WorkerForgotten(ForgetOutcome::Live) => {
            Reply::Refused(Refusal::failed_precondition(
                "the worker is still in contact, so nothing was changed; stop it first, or use `raftq \
             worker drain`",
            ))
        }
        Outcome::Released(count) | Outcome::WorkerForgotten(ForgetOutcome::Ended(count)) => {
            Reply::Released { count: u32::try_from(*count).unwrap_or(u32::MAX) }
        }
        Outcome::QueueChanged(result) => queue_change_reply(result),
        Outcome::Retried(results) => {
            Reply::Retried(results.iter().map(|it| result_of_retry(it, machine)).collect())
        }
        Outcome::PartlyRestarted(results) => {
            Reply::Retried(results.iter().map(|it| result_of_restart(it, machine)).collect())
        }
        Outcome::JobsChanged(results) => {
            Reply::Retried(results.iter().map(result_of_job_change).collect())
        }
        Outcome::Purged(results) => Reply::Purged(results.iter().map(result_of_purge).collect()),
        Outcome::WorkerChanged(result) => worker_change_reply(*result),
        Outcome::ProgressNoted(result) => match result_of_report(result) {
            Ok(()) => Reply::ProgressNoted,
            Err(refusal) => Reply::Refused(refusal),
        },
        Outcome::LimitsChanged(limits) => Reply::Limits(limits.clone()),
        Outcome::CronAdded(result) => add_cron_reply(result),
        Outcome::KeysChanged(result) => token_change_reply(result),
        Outcome::Bulk(result) => {
            result_of_bulk_operation(result, machine).map_or_else(Reply::Refused, Reply::BulkState)
        }
        Outcome::CommandDenied(id) => Reply::Refused(command_denied_error(*id)),
        Outcome::OtherOwner(id) => Reply::Refused(other_owner_error(*id, machine)),
        Outcome::PartlyDenied { denied, rest } => {
            insert_denied_results(reply_for_outcome(rest, machine)?, denied, machine)
        }
        Outcome::FailureWritten(result) => checkpoint_reply(result),
        Outcome::WaitState(Ok(signal)) => Reply::WaitState(signal.clone()),
        Outcome::SignalSent(Ok(receipt)) => Reply::SignalSent(*receipt),
        Outcome::Called(job, Ok(wait)) => {
            let calls = machine.first_call_results(*job, &wait.name).into_iter().collect();
            Reply::Calls(Box::new(CallsPage { wait: Some(Signal::clone(wait)), calls }))
        }
        Outcome::WaitState(Err(error))
        | Outcome::Called(_, Err(error))
        | Outcome::SignalSent(Err(error)) => Reply::Refused(signal_rejection(error)),
        Outcome::Submitted(_)
        | Outcome::BatchClosed(_)
        | Outcome::SubmittedAtomic(_)
        | Outcome::SharedEnvPurged
        | Outcome::Updated(_)
        | Outcome::Checkpoints(_)
        | Outcome::Registered(_)
        | Outcome::ProcessRegistered(_)
        | Outcome::CronChanged(_)
        | Outcome::Assigned(_)
        | Outcome::Lost(_)
        | Outcome::LimitsSet
        | Outcome::Ticked
        | Outcome::CronsFired(_) => return None,
    })
}

pub(super) fn level_too_low_error(needed: Level, level: Level) -> Refusal {
    Refusal::failed_precondition(format!(
        "this request {NEEDS_LEVEL} {needed}, but the cluster has level {level}. The level rises \
         after all nodes are upgraded; see `raftq cluster level`"
    ))
}

pub(super) fn queue_full_error() -> Refusal {
    let message = "the cluster has reached its limit on resident bytes. Jobs and --unique-for keys \
                   count toward this limit. Retry when jobs have finished or keys have expired, or \
                   raise the limit with `raftq cluster limits --resident-max SIZE`";
    Refusal::exhausted(message, 1000)
}

pub(super) fn result_of_submit(
    id: JobId,
    outcome: &SubmitOutcome,
    machine: &Machine,
) -> Result<Submitted, Refusal> {
    match outcome {
        SubmitOutcome::Created => Ok(submitted(id, true)),
        SubmitOutcome::Known => Ok(submitted(id, false)),
        // Another job holds the unique key, so return that job.
        SubmitOutcome::Taken(holder) => Ok(submitted(*holder, false)),
        SubmitOutcome::AlreadyExists => Err(Refusal::already_exists(format!(
            "job {id} already exists with different content; use a new id for a new job"
        ))),
        SubmitOutcome::Exhausted => Err(queue_full_error()),
        SubmitOutcome::Draining => Err(Refusal::failed_precondition(
            "the queue is being drained and accepts no new jobs; `queue resume` reopens it",
        )),
        SubmitOutcome::Invalid(fault) => Err(Refusal::invalid(fault.clone())),
        SubmitOutcome::Untied(why) => Err(job_reference_rejection(*why, machine)),
    }
}

pub(super) fn job_reference_rejection(why: Untied, machine: &Machine) -> Refusal {
    match why {
        Untied::NoPrerequisite(other) => Refusal::not_found(format!(
            "this job depends on job {other}, which was not found; omit the dependency if that \
             job has finished"
        )),
        Untied::NoBatch(callback) => {
            Refusal::not_found(format!("this job's batch callback, job {callback}, was not found"))
        }
        Untied::HolderRuns(holder) => Refusal::failed_precondition(format!(
            "job {holder} holds the unique key and is running, so it was not replaced; run `raftq \
             cancel {holder}`, then submit again. To let a job wait behind a running one, submit \
             both with {UNIQUE_UNTIL_FLAG}"
        )),
        Untied::HolderEnded(holder) => Refusal::failed_precondition(format!(
            "job {holder} has finished but holds the unique key until its {UNIQUE_FOR_FLAG} \
             period ends, so it was not replaced; use another key"
        )),
        Untied::HolderAwaited(holder) => Refusal::failed_precondition(format!(
            "job {holder} holds the unique key, but was not replaced because other jobs or a \
             batch depend on it. To cancel it anyway, run `raftq cancel {holder}`, then submit \
             again"
        )),
        Untied::HolderNotTied(holder) => Refusal::failed_precondition(format!(
            "job {holder} holds the unique key but has different prerequisites or a different \
             batch, so this job was not submitted; wait for that job, cancel it, or use another \
             key"
        )),
        Untied::HolderIsCommand(holder) => command_denied_error(holder),
        Untied::OtherOwner(other) => Refusal::new(
            Code::PermissionDenied,
            format!(
                "this job's id, unique key, batch or parent is that of job {other}, which belongs \
                 to another owner{}: use one of your own",
                owner_in_parentheses(other, machine)
            ),
        ),
        Untied::NoParent(parent) => {
            Refusal::not_found(format!("this job's parent, job {parent}, was not found"))
        }
        Untied::ParentEnded(parent) => Refusal::failed_precondition(format!(
            "this job's parent, job {parent}, has finished and accepts no more children"
        )),
        Untied::NotABatch(callback) => not_a_batch_error(callback),
        Untied::BatchEnded(callback) => Refusal::failed_precondition(format!(
            "the batch of job {callback} has finished and accepts no more jobs; open a new batch"
        )),
    }
}

pub(super) fn command_denied_error(id: JobId) -> Refusal {
    let text = format!(
        "job {id} is a command, and this token does not allow commands: create a token with \
         `raftq token add --commands`"
    );
    Refusal::new(Code::PermissionDenied, text)
}

fn other_owner_error(id: JobId, machine: &Machine) -> Refusal {
    let owner = owner_in_parentheses(id, machine);
    let text = format!("job {id} belongs to another owner{owner}: ask that person or an admin");
    Refusal::new(Code::PermissionDenied, text)
}

/// Returns nothing if the job has been purged since its change was denied.
fn owner_in_parentheses(id: JobId, machine: &Machine) -> String {
    let owner = machine.job(id).and_then(|job| job.owner());
    owner.map(|owner| format!(" ({owner})")).unwrap_or_default()
}

/// Inserts the results of other owners' jobs at their positions in the request, which ascend.
fn insert_denied_results(mut reply: Reply, denied: &[(usize, JobId)], machine: &Machine) -> Reply {
    for &(at, id) in denied {
        #[expect(clippy::wildcard_enum_match_arm, reason = "no other request is denied in part")]
        match &mut reply {
            Reply::Cancelled(results) => results.insert(at, Err(other_owner_error(id, machine))),
            Reply::Retried(results) => results.insert(at, Err(other_owner_error(id, machine))),
            _ => unreachable!("the response has no result for each job"),
        }
    }
    reply
}

fn signal_rejection(error: &SignalError) -> Refusal {
    match error {
        SignalError::NotFound => Refusal::not_found("no such job (any more)"),
        SignalError::StaleFence => {
            Refusal::stale_fence("the attempt was withdrawn, so it cannot wait")
        }
        SignalError::Conflict(text) => Refusal::already_exists(text.clone()),
        SignalError::Invalid(text) => Refusal::invalid(text.clone()),
        SignalError::Rejected(text) => Refusal::failed_precondition(text.clone()),
        SignalError::NoChildren => Refusal::not_found("the call has no children yet: send `jobs`"),
        SignalError::Exhausted => queue_full_error(),
    }
}

const OPEN_BATCH_HINT: &str = "create a batch with `raftq batch open` or the `hold` option";

pub(super) fn not_a_batch_error(id: JobId) -> Refusal {
    Refusal::failed_precondition(format!("job {id} is not a batch callback: {OPEN_BATCH_HINT}"))
}

pub(super) fn close_batch_reply(outcome: CloseOutcome, status: Option<Status>) -> Reply {
    match outcome {
        CloseOutcome::Closed(members) => Reply::BatchClosed(members, status),
        CloseOutcome::NotFound => Reply::Refused(Refusal::not_found("no such job (any more)")),
        CloseOutcome::NotABatch => Reply::Refused(Refusal::failed_precondition(format!(
            "the job is not a batch callback: {OPEN_BATCH_HINT}"
        ))),
    }
}

pub(super) fn atomic_submit_reply(
    ids: &[JobId],
    outcome: &AtomicOutcome,
    machine: &Machine,
) -> Reply {
    let index = machine.applied_index();
    match outcome {
        Ok(created) => {
            let at = |submitted| Ok(Submitted { index: Some(index), ..submitted });
            let each = ids.iter().zip(created).map(|(id, created)| at(submitted(*id, *created)));
            Reply::SubmittedBatch(each.collect())
        }
        Err(not_taken) => Reply::Refused(atomic_submit_rejection(ids, not_taken, machine)),
    }
}

/// Builds the rejection of an atomic submit. The rejection identifies the job at fault.
pub(super) fn atomic_submit_rejection(
    ids: &[JobId],
    not_taken: &NotTaken,
    machine: &Machine,
) -> Refusal {
    let NotTaken { position, outcome } = not_taken;
    let id = ids.get(*position).copied().unwrap_or_default();
    let refusal = if let SubmitOutcome::Taken(holder) = outcome {
        Refusal::failed_precondition(format!(
            "job {holder}{KEY_TAKEN}: wait for that job to finish, or cancel it"
        ))
    } else {
        result_of_submit(id, outcome, machine)
            .err()
            .unwrap_or_else(|| Refusal::internal("this job was accepted, but the others were not"))
    };
    let message = format!(
        "all {} jobs were rejected because of job {} in the request, {id}: {}",
        ids.len(),
        position + 1,
        refusal.message
    );
    Refusal { message, item: u32::try_from(*position).ok(), ..refusal }
}

pub(super) fn result_of_report(outcome: &UpdateOutcome) -> Result<(), Refusal> {
    match outcome {
        UpdateOutcome::Applied => Ok(()),
        UpdateOutcome::StaleFence { status, fence, worker } => {
            let is_run = *status == Status::Running && worker.is_some();
            // "Cancelled by" would name the worker as the one who cancelled the job.
            let word = if *status == Status::Cancelled { "on" } else { "by" };
            let by = worker.as_ref().map_or(String::new(), |worker| format!(" {word} {worker}"));
            let is = if is_run { "run" } else { status.as_str() };
            let under = fence.map_or(String::new(), |fence| format!(" under fence {fence}"));
            Err(Refusal::stale_fence(format!(
                "the attempt was withdrawn: the job is {is}{by}{under}"
            )))
        }
        UpdateOutcome::NotFound => Err(Refusal::not_found("no such job (any more)")),
    }
}

pub(super) fn checkpoint_reply(outcome: &CheckpointOutcome) -> Reply {
    Reply::Refused(match outcome {
        CheckpointOutcome::Applied(listing) => return Reply::Checkpoints(listing.clone()),
        CheckpointOutcome::NotRunning(status) => Refusal::stale_fence(format!(
            "the attempt was withdrawn, so it cannot save or start a step: the job is {}",
            status.map_or("unknown or purged", Status::as_str)
        )),
        CheckpointOutcome::Conflict(text) => Refusal::already_exists(text.clone()),
        CheckpointOutcome::Invalid(text) => Refusal::invalid(text.clone()),
        CheckpointOutcome::RetryFirst(text) => Refusal::failed_precondition(text.clone()),
        CheckpointOutcome::Exhausted => Refusal::exhausted(
            "the cluster has no room for more checkpoints: retry when jobs have finished, or raise \
             the limit with `raftq cluster limits --resident-max SIZE`",
            1000,
        ),
    })
}

pub(super) fn result_of_cancel(outcome: &CancelOutcome) -> Result<Status, Refusal> {
    match outcome {
        CancelOutcome::Cancelled => Ok(Status::Cancelled),
        CancelOutcome::Ended(Status::Pending) => Err(Refusal::failed_precondition(format!(
            "{HAS_OPEN_ELEMENTS}: cancel them first, or use `raftq cancel`"
        ))),
        CancelOutcome::Ended(status) => {
            Err(Refusal::failed_precondition(format!("it had {} already", status.as_str())))
        }
        CancelOutcome::NotFound => Err(Refusal::not_found("no such job (any more)")),
    }
}

pub(super) fn worker_change_reply(outcome: WorkerOutcome) -> Reply {
    match outcome {
        WorkerOutcome::Changed { running } => Reply::WorkerChanged { running },
        WorkerOutcome::NotFound => Reply::Refused(Refusal::not_found(
            "no such worker; `raftq workers` lists the known ones",
        )),
        WorkerOutcome::Gone => Reply::Refused(Refusal::failed_precondition(
            "cannot drain a worker that has stopped or lost contact. Its long jobs may still be \
             running: see `raftq workers`. Use `worker quiet` to keep it idle when it returns",
        )),
    }
}

pub(super) fn queue_change_reply(outcome: &QueueOutcome) -> Reply {
    match outcome {
        QueueOutcome::Changed { pending, running } => {
            Reply::QueueChanged(QueueChanged { pending: *pending, running: *running })
        }
        QueueOutcome::Exhausted => Reply::Refused(Refusal::exhausted(
            format!("at most {RULED_QUEUES_MAX} queues can have rules; remove one queue's rules"),
            1000,
        )),
        QueueOutcome::Invalid(fault) => Reply::Refused(Refusal::invalid(fault.clone())),
    }
}

fn result_of_restart(outcome: &RetryOutcome, machine: &Machine) -> Result<(), Refusal> {
    if matches!(outcome, RetryOutcome::Refused(Status::Failed | Status::Cancelled)) {
        return Err(Refusal::failed_precondition(
            "its parent was restarted, and calls a new child: to run this one too, retry it without \
             a restart",
        ));
    }
    result_of_retry(outcome, machine)
}

pub(super) fn result_of_retry(outcome: &RetryOutcome, machine: &Machine) -> Result<(), Refusal> {
    match outcome {
        RetryOutcome::Retried => Ok(()),
        RetryOutcome::Refused(status @ (Status::Failed | Status::Cancelled)) => {
            let flag = if *status == Status::Cancelled { " --cancelled" } else { "" };
            Err(Refusal::failed_precondition(format!(
                "an input ran again after this job had started, so its saved steps and cursors are \
                 stale: to run it from the beginning, use `raftq dead retry --restart{flag}`"
            )))
        }
        RetryOutcome::Refused(status) => Err(Refusal::failed_precondition(format!(
            "{WRONG_STATUS}{}: only failed or cancelled jobs can be retried",
            status.as_str()
        ))),
        RetryOutcome::Taken(holder) => Err(Refusal::failed_precondition(format!(
            "job {holder} now holds this job's unique key: wait for that job to finish, or cancel \
             it"
        ))),
        RetryOutcome::Cycle(other) => Err(Refusal::failed_precondition(format!(
            "this would create a cycle: the job would wait for job {other}, which is waiting for \
             this job's batch; cancel job {other}, or wait until it has finished"
        ))),
        RetryOutcome::CallEnded(id) => {
            let job = id.and_then(|id| machine.job(id));
            let advice = job.and_then(|job| machine.ended_call_advice(job));
            let advice = advice.unwrap_or_else(|| "retry its parent instead".into());
            let text = format!("this job is a child, and its call has ended: {advice}");
            Err(Refusal { call_ended: true, ..Refusal::failed_precondition(text) })
        }
        RetryOutcome::NotFound => Err(Refusal::not_found("no such job (any more)")),
    }
}

fn result_of_job_change(outcome: &Result<(), ChangeError>) -> Result<(), Refusal> {
    match outcome {
        Ok(()) => Ok(()),
        Err(ChangeError::Rejected(reason)) => Err(Refusal::failed_precondition(reason.clone())),
        Err(ChangeError::NotFound) => Err(Refusal::not_found("no such job (any more)")),
    }
}

pub(super) fn result_of_purge(outcome: &PurgeOutcome) -> Result<(), Refusal> {
    match outcome {
        PurgeOutcome::Purged => Ok(()),
        PurgeOutcome::Open(status) if status.is_final() => Err(Refusal::failed_precondition(
            "this job is a child, and is kept until its parent has finished: wait for the parent, \
             or cancel it",
        )),
        PurgeOutcome::Open(status) => Err(Refusal::failed_precondition(format!(
            "{WRONG_STATUS}{}: only finished jobs can be purged",
            status.as_str()
        ))),
        PurgeOutcome::NotFound => Err(Refusal::not_found("no such job (any more)")),
    }
}

fn result_of_bulk_operation(
    outcome: &BulkOutcome,
    machine: &Machine,
) -> Result<BulkState, Refusal> {
    match outcome {
        BulkOutcome::Unfinished => Ok(BulkState::default()),
        BulkOutcome::Finished { action, rejected, more } => {
            let refused = rejected.iter().filter_map(|(item, why)| {
                Some(Refusal {
                    item: Some(*item),
                    ..result_of_bulk_job(*action, *why, machine).err()?
                })
            });
            Ok(BulkState { done: !more, refused: refused.collect() })
        }
        BulkOutcome::NotFound => Err(Refusal::failed_precondition(
            "the bulk operation has expired, or belongs to another token: start it again",
        )),
        BulkOutcome::Mismatch => Err(Refusal::invalid(
            "the action, offset or count does not match the staged parts: send the parts in order",
        )),
        BulkOutcome::Exhausted => Err(Refusal::exhausted(
            "too many bulk operations or ids are staged: retry within a minute",
            RETRY_AFTER_MS,
        )),
    }
}

/// Returns the error that a job would get from the action's own request.
fn result_of_bulk_job(action: Action, why: Rejection, machine: &Machine) -> Result<(), Refusal> {
    match why {
        Rejection::NotFound => result_of_retry(&RetryOutcome::NotFound, machine),
        Rejection::Denied(id) => Err(command_denied_error(id)),
        Rejection::OtherOwner(id) => Err(other_owner_error(id, machine)),
        Rejection::Taken(other) => result_of_retry(&RetryOutcome::Taken(other), machine),
        Rejection::Cycle(other) => result_of_retry(&RetryOutcome::Cycle(other), machine),
        Rejection::CallEnded(id) => result_of_retry(&RetryOutcome::CallEnded(id), machine),
        Rejection::Status(status) => match action {
            Action::Cancel => result_of_cancel(&CancelOutcome::Ended(status)).map(drop),
            Action::Restart | Action::RestartIgnoringAfter => {
                result_of_restart(&RetryOutcome::Refused(status), machine)
            }
            Action::Retry
            | Action::RetryIgnoringAfter
            | Action::RetryKeepingWaits
            | Action::RetryKeepingWaitsIgnoringAfter => {
                result_of_retry(&RetryOutcome::Refused(status), machine)
            }
            Action::Purge => result_of_purge(&PurgeOutcome::Open(status)),
            Action::RunNow => Err(Refusal::failed_precondition(format!(
                "{WRONG_STATUS}{}: only a pending job has a delay to skip",
                status.as_str()
            ))),
        },
    }
}

/// Builds the response to a watch that timed out. The response tells the client where to resume.
pub(super) fn empty_watch_reply(watch: &change_history::Watch, applied: Index) -> Reply {
    let next = Position::before(applied.next()).max(watch.after);
    Reply::Watched(Watched { events: Vec::new(), next })
}

pub(super) fn add_cron_reply(outcome: &CronAddOutcome) -> Reply {
    match outcome {
        CronAddOutcome::Created { next_ms } => {
            Reply::CronAdded(CronAdded { created: true, replaced: false, next_ms: *next_ms })
        }
        CronAddOutcome::Known { next_ms } => {
            Reply::CronAdded(CronAdded { created: false, replaced: false, next_ms: *next_ms })
        }
        CronAddOutcome::Replaced { next_ms } => {
            Reply::CronAdded(CronAdded { created: false, replaced: true, next_ms: *next_ms })
        }
        CronAddOutcome::AlreadyExists => Reply::Refused(Refusal::already_exists(
            "another cron has this name; replace it (cron add --replace; in JSON \
             \"replace\":true), or choose another name",
        )),
        CronAddOutcome::TooMany => {
            let text = format!("the limit of {CRONS_MAX} crons is reached: remove one");
            Reply::Refused(Refusal::failed_precondition(text))
        }
        CronAddOutcome::Exhausted => Reply::Refused(queue_full_error()),
        CronAddOutcome::Invalid(fault) => Reply::Refused(Refusal::invalid(fault.clone())),
    }
}

fn token_change_reply(outcome: &KeyOutcome) -> Reply {
    let refusal = match outcome {
        KeyOutcome::Changed => return Reply::KeysChanged,
        KeyOutcome::NotFound => {
            Refusal::not_found("no such token (any more); `raftq token list` shows them")
        }
        KeyOutcome::Taken => {
            Refusal::already_exists("another token has this id: create a new token")
        }
        KeyOutcome::TooMany => Refusal::failed_precondition(format!(
            "the limit of {TOKENS_MAX} tokens is reached: revoke one"
        )),
        KeyOutcome::Invalid(fault) => Refusal::invalid(fault.clone()),
    };
    Reply::Refused(refusal)
}

/// Counts the reports that an entry rejected for a stale fence.
pub(super) fn count_stale_reports(outcome: &Outcome) -> usize {
    let Outcome::Updated(results) = outcome else { return 0 };
    results.iter().filter(|it| matches!(it, UpdateOutcome::StaleFence { .. })).count()
}

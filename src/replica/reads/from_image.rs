//! Builds responses from an image of the queue outside the Raft thread, and describes log entries.

use crate::jobs::access::{Pass, Role};
use crate::jobs::dependencies::inputs::{INPUTS_MAX, ReadInputs};
use crate::jobs::job::calls::CallsPage;
use crate::jobs::job::owners::{CommandWorker, OwnerSettings};
use crate::jobs::job::waiting::{WaitingJob, WaitingPage};
use crate::jobs::job::{JobView, Status};
use crate::jobs::lease::{ATTEMPTS_MAX, LeaseView};
use crate::jobs::resources::Size;
use crate::queue::codec;
use crate::queue::index::ready_lines::{Class, Work};
use crate::queue::index::workers::Worker;
use crate::queue::job::Job;
use crate::queue::kept_output::StoredPart;
use crate::queue::machine::Machine;
use crate::queue::query::call_results::CallReadError;
use crate::queue::query::list::Page;
use crate::queue::queues::Queue;
use crate::queue::tokens::Token;
use crate::raft::configuration::{self, Member};
use crate::raft::message::{Entry, EntryKind};
use crate::replica::leader::crons::list_crons;
use crate::replica::outcomes::level_too_low_error;
use crate::types::{Fence, JobId, Level, Millis, QueueName, WorkerId};
use crate::wire::message::{
    Code, Filter, LIST_QUEUES_MAX, LogLine, QueueFilter, QueueView, RESERVE_JOBS_MAX, Refusal,
    Reply, Request, WorkerView,
};
use crate::wire::reads::Detail;
use crate::wire::reply::job_omitted_for_size_error;
use crate::wire::rights::job_not_found;

/// Maximum bytes of jobs in a response to `Reserve`. One job is always included.
pub(in crate::replica) const RESERVE_BYTES_MAX: usize = 1 << 20;

/// Maximum bytes of outputs that a response to `WaitJobs` reads from disk.
pub(crate) const WAITED_BYTES_MAX: usize = 3 << 20;

/// Responds to a request that needs only an image.
#[must_use]
pub fn answer(machine: &Machine, request: &Request) -> Reply {
    build_reply_for_caller(machine, request, None)
}

/// Like [`answer`], but a wait treats the jobs outside the queues of `pass` as unknown. The caller
/// must still filter other responses.
pub(crate) fn build_reply_for_caller(
    machine: &Machine,
    request: &Request,
    pass: Option<&Pass>,
) -> Reply {
    let mut reply = build_reply(machine, request, pass);
    if let Some(pass) = pass.filter(|pass| pass.is_bound()) {
        hide_unreadable_links(machine, request, pass, &mut reply);
    }
    reply
}

/// Removes the parents and children that `pass` cannot read from a response.
fn hide_unreadable_links(machine: &Machine, request: &Request, pass: &Pass, reply: &mut Reply) {
    // A running attempt needs the outcomes of its calls.
    let is_for_attempt = matches!(request, Request::ReadCheckpoints { fence: Some(_), .. });
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other response follows a link")]
    match reply {
        Reply::Job(job) => machine.hide_unreadable_links(pass, job),
        Reply::Explained(why) => machine.hide_unreadable_reasons(pass, why),
        Reply::WaitingJobs(page) => {
            for job in &mut page.jobs {
                machine.hide_unreadable_child(pass, &mut job.wait);
            }
        }
        Reply::Checkpoints(listing) if !is_for_attempt => {
            machine.hide_unreadable_calls(pass, listing)
        }
        _ => {}
    }
}

fn build_reply(machine: &Machine, request: &Request, pass: Option<&Pass>) -> Reply {
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other request uses an image")]
    match request {
        Request::ListJobs(filter) => with_waits(machine, filter, list_jobs(machine, filter)),
        Request::GetOwners => Reply::Owners(owner_settings(machine, pass)),
        Request::ReadInputs(read) => inputs_reply(machine, read).unwrap_or_else(Reply::Refused),
        Request::ListWorkers => Reply::Workers(worker_views(machine).collect()),
        Request::ListLeases { job, worker } => list_leases(machine, *job, worker.as_ref()),
        Request::GetUsage { id } => match machine.job(*id) {
            Some(job) => Reply::Usage(Box::new(machine.job_usage(job))),
            None => Reply::Refused(no_such_job(machine, *id)),
        },
        Request::ReadCheckpoints { id, fence, name } => {
            checkpoints_reply(machine, *id, *fence, name.as_deref()).unwrap_or_else(Reply::Refused)
        }
        Request::GetWorkflow { id } => match machine.workflow(*id) {
            Some(graph) => Reply::Workflow(Box::new(graph.summary(machine))),
            None => Reply::Refused(no_such_job(machine, *id)),
        },
        Request::ListResources { worker } => list_resources(machine, worker.as_ref()),
        Request::CheckNeeds { queue, command, tags, slots, need } => {
            let work = if *command { Work::Commands } else { Work::Payloads(queue.clone()) };
            let class = Class { work, tags: tags.clone() };
            Reply::NeedsChecked(machine.explain_why_no_worker_fits(
                queue,
                &class,
                &Size::new(*slots, need.clone()),
            ))
        }
        Request::ListQueues(filter) => list_queues(machine, filter),
        Request::ListGroups { queues, limit } => {
            let limit = usize::try_from(*limit).unwrap_or(usize::MAX);
            Reply::Groups(queues.iter().map(|queue| machine.groups(queue, limit)).collect())
        }
        Request::Declare { queue, declared, .. } => {
            Reply::Declarations(machine.check_declarations(queue, declared))
        }
        Request::ListCrons(filter) => list_crons(machine, filter),
        Request::GetLimits => Reply::Limits(Box::new(*machine.limits())),
        Request::PreviewPurge { limits, queue, retain, at_ms } => {
            let rule = queue.as_ref().zip(retain.as_deref().copied());
            let ([completed, cancelled, failed], more) =
                machine.preview_purge(at_ms.unwrap_or_default(), limits, rule);
            Reply::PurgePreview { completed, cancelled, failed, more }
        }
        Request::ListTokens => Reply::Tokens {
            required: machine.keys().are_required(),
            tokens: machine.keys().iter().map(Token::view).collect(),
        },
        Request::GetJob { id, detail } => get_job(machine, *id, *detail)
            .map_or_else(Reply::Refused, |job| Reply::Job(Box::new(job))),
        Request::Reserve { worker, incarnation, after, max, .. } => {
            let max = usize::try_from(*max).unwrap_or(RESERVE_JOBS_MAX);
            let assignments =
                machine.assignments_within(worker, *incarnation, *after, max, RESERVE_BYTES_MAX);
            match machine.assigned_jobs(worker, *incarnation, *after).next() {
                Some((_, job)) if assignments.is_empty() && max > 0 => {
                    Reply::Refused(damaged_job_data_error(job.id, StoredPart::Payload))
                }
                Some(_) | None => Reply::Reserved(assignments),
            }
        }
        Request::ReadCalls { job, fence, name, from } => {
            calls_reply(machine, (*job, *fence), name, *from).unwrap_or_else(Reply::Refused)
        }
        Request::WaitJobs { ids, .. } => wait_reply(machine, ids, pass),
        Request::WhyJob { id } => match machine.explain_job(*id) {
            Some(explanation) => Reply::Explained(Box::new(explanation)),
            None => Reply::Refused(no_such_job(machine, *id)),
        },
        Request::ReadAt { read, .. } => {
            read_at(machine, build_reply_for_caller(machine, read, pass))
        }
        _ => Reply::Refused(Refusal::new(Code::Internal, "an image cannot serve this request")),
    }
}

/// Returns a job with its body.
pub(crate) fn get_job(machine: &Machine, id: JobId, detail: Detail) -> Result<JobView, Refusal> {
    let job = if detail == Detail::Job { machine.view(id) } else { machine.view_with_record(id) };
    let mut job = job.ok_or_else(|| no_such_job(machine, id))?;
    if let (Some(record), Detail::Record) = (job.record.as_deref_mut(), detail) {
        (record.checkpoints, record.failures, record.signals) = Default::default();
    }
    if job.body.is_some() { Ok(job) } else { Err(no_payload(machine, id)) }
}

fn owner_settings(machine: &Machine, pass: Option<&Pass>) -> OwnerSettings {
    OwnerSettings {
        enabled: machine.keys().is_recording_owners(),
        caller: pass.map(|pass| pass.name.to_string()).unwrap_or_default(),
        is_admin: pass.is_some_and(|pass| pass.role == Role::Admin),
        workers: machine
            .accounts_of_command_workers()
            .into_iter()
            .map(|(worker, account)| CommandWorker { worker, account })
            .collect(),
    }
}

fn list_resources(machine: &Machine, worker: Option<&WorkerId>) -> Reply {
    let all = machine.workers().map(|worker| &worker.id);
    let wanted = all.filter(|name| worker.is_none_or(|worker| worker == *name));
    Reply::Resources(wanted.filter_map(|name| machine.worker_resources(name)).collect())
}

fn list_leases(machine: &Machine, job: Option<JobId>, worker: Option<&WorkerId>) -> Reply {
    let is_wanted = |lease: &LeaseView| worker.is_none_or(|worker| *worker == lease.worker);
    let mut attempts: Vec<_> = match job {
        Some(job) => machine.long_lease_of(job).filter(is_wanted).into_iter().collect(),
        None => machine.long_lease_views().filter(is_wanted).take(ATTEMPTS_MAX + 1).collect(),
    };
    let more = attempts.len() > ATTEMPTS_MAX;
    attempts.truncate(ATTEMPTS_MAX);
    Reply::Leases { default: machine.default_lease(), attempts, more }
}

/// Returns one page as `Reply::Jobs`, which the caller must pass through `rights::shown`.
pub(crate) fn list_jobs(machine: &Machine, filter: &Filter) -> Reply {
    if let Some(fault) = machine.cursor_error(filter) {
        return Reply::Refused(Refusal::failed_precondition(fault));
    }
    let Page { jobs, next, damaged } = machine.page(filter);
    match damaged {
        Some(id) => Reply::Refused(damaged_job_data_error(id, StoredPart::Payload)),
        None => Reply::Jobs { jobs, more: next.is_some(), after: next },
    }
}

/// Adds the waits to a page, if the filter selects jobs by their waits.
fn with_waits(machine: &Machine, filter: &Filter, reply: Reply) -> Reply {
    if filter.wait.is_none() {
        return reply;
    }
    let Reply::Jobs { jobs, after, .. } = reply else { return reply };
    let jobs = jobs.into_iter().filter_map(|job| {
        Some(WaitingJob { wait: machine.current_wait(machine.job(job.id)?)?, job })
    });
    let counts = machine.wait_counts(filter.queue.as_ref());
    Reply::WaitingJobs(Box::new(WaitingPage { jobs: jobs.collect(), after, counts }))
}

/// Looks up a job. If `fence` is set, it must be that of the running attempt.
fn find_job_if_fence_is_current(
    machine: &Machine,
    id: JobId,
    fence: Option<Fence>,
) -> Result<&Job, Refusal> {
    // A worker may not learn anything about other jobs, not even whether they exist.
    let is_running = |fence: Fence| {
        machine.job(id).is_some_and(|it| it.status == Status::Running && it.fence() == Some(fence))
    };
    if !fence.is_none_or(is_running) {
        return Err(Refusal::stale_fence(format!(
            "the caller has no such running attempt of job {id}"
        )));
    }
    machine.job(id).map(|job| &**job).ok_or_else(|| no_such_job(machine, id))
}

fn checkpoints_reply(
    machine: &Machine,
    id: JobId,
    fence: Option<Fence>,
    name: Option<&str>,
) -> Result<Reply, Refusal> {
    let job = find_job_if_fence_is_current(machine, id, fence)?;
    let named = |name| job.checkpoint(name).cloned().into_iter().collect();
    let mut listing = job.checkpoint_listing(name.map_or_else(|| job.checkpoints(), named));
    let failures = job.saved_failures().filter(|it| name.is_none_or(|name| it.name == name));
    listing.failures = failures.cloned().collect();
    match (name, fence) {
        (None, _) => listing.signals = machine.signals_of(job),
        (Some(_), Some(fence)) if machine.level() >= Level::SAVED_FAILURES => {
            listing.has_open_failure = job.has_open_failure(fence);
        }
        (Some(_), _) => {}
    }
    Ok(Reply::Checkpoints(listing))
}

fn calls_reply(
    machine: &Machine,
    (id, fence): (JobId, Fence),
    name: &str,
    from: u32,
) -> Result<Reply, Refusal> {
    if machine.level() < Level::CALLS {
        return Err(level_too_low_error(Level::CALLS, machine.level()));
    }
    let job = find_job_if_fence_is_current(machine, id, Some(fence))?;
    match machine.read_call_page(job, name, from) {
        Ok(calls) => Ok(Reply::Calls(Box::new(CallsPage { wait: None, calls }))),
        Err(CallReadError::Damaged(child)) => {
            Err(damaged_job_data_error(child, StoredPart::Output))
        }
        Err(CallReadError::NotFound) => Err(Refusal::not_found(format!(
            "the call {name:?} has no results: make the call, and wait until it is `received`"
        ))),
    }
}

fn inputs_reply(machine: &Machine, read: &ReadInputs) -> Result<Reply, Refusal> {
    let ReadInputs { id, fence, cursor, limit, partial } = *read;
    let job = find_job_if_fence_is_current(machine, id, fence)?;
    let purged = machine.count_purged_inputs(job);
    if purged > 0 && !partial {
        return Err(Refusal::failed_precondition(format!(
            "{purged} of the inputs of job {id} were purged; use `--partial`, or `partial` in a \
             request, to read the others"
        )));
    }
    let limit = limit.filter(|limit| *limit > 0).map_or(INPUTS_MAX, |limit| limit.min(INPUTS_MAX));
    let page = machine.read_input_page(job, cursor.unwrap_or(0), limit as usize);
    page.map(|page| Reply::Inputs(Box::new(page)))
        .map_err(|id| damaged_job_data_error(id, StoredPart::Output))
}

/// Adds the read's log index to a response. Rejections and responses that already have an index are
/// unchanged.
#[must_use]
pub fn read_at(machine: &Machine, reply: Reply) -> Reply {
    if matches!(reply, Reply::Refused(_) | Reply::Explained(_)) {
        return reply;
    }
    Reply::ReadAt { index: machine.applied_index(), reply: Box::new(reply) }
}

/// Responds to a wait with the current state of its jobs.
#[must_use]
pub fn waited(machine: &Machine, ids: &[JobId]) -> Reply {
    wait_reply(machine, ids, None)
}

/// Looks up an awaited job. A hidden job must be rejected before its output is counted or read,
/// because the resulting errors would reveal its state.
pub(crate) fn find_visible_job<'a>(
    machine: &'a Machine,
    id: JobId,
    pass: Option<&Pass>,
) -> Result<&'a Job, Refusal> {
    match machine.job(id) {
        Some(job) if pass.is_none_or(|pass| pass.is_for(&job.queue)) => Ok(job),
        Some(_) | None => Err(no_such_job(machine, id)),
    }
}

fn wait_reply(machine: &Machine, ids: &[JobId], pass: Option<&Pass>) -> Reply {
    let mut bytes_left = WAITED_BYTES_MAX;
    let job = |id: &JobId| {
        let job = find_visible_job(machine, *id, pass)?;
        // Omit the bodies, because a thousand bodies would not fit in a frame.
        let view = machine.job_view_in_wall_time(job, false);
        if !job.status.is_final() {
            return Ok(view);
        }
        bytes_left = bytes_left
            .checked_sub(job.on_disk_output_len())
            .ok_or_else(job_omitted_for_size_error)?;
        job.add_output_to_view(view).ok_or_else(|| damaged_job_data_error(*id, StoredPart::Output))
    };
    Reply::Waited(ids.iter().map(job).collect())
}

/// Returns the error for a payload or output whose file has been released or is damaged.
#[must_use]
pub fn no_payload(machine: &Machine, id: JobId) -> Refusal {
    let job = machine.job(id);
    let (part, kept) = match job.and_then(|job| job.kept_output()) {
        Some(output) if output.read().is_none() => (StoredPart::Output, Some(&output.bytes)),
        Some(_) | None => (StoredPart::Payload, job.map(|job| &job.body)),
    };
    if kept.is_some_and(|kept| !kept.is_file_released()) {
        return damaged_job_data_error(id, part);
    }
    let (index, part) = (machine.applied_index(), part.as_str());
    let text = format!("the {part} that job {id} had at entry {index} is no longer stored");
    Refusal::new(Code::FailedPrecondition, text)
}

pub(crate) fn damaged_job_data_error(id: JobId, part: StoredPart) -> Refusal {
    Refusal::unavailable(format!(
        "the {} of job {id} is damaged on this node; use another node, or retry after the repair",
        part.as_str()
    ))
}

/// Returns the error for a job that is unknown, purged, or hidden from the caller.
#[must_use]
pub fn no_such_job(machine: &Machine, id: JobId) -> Refusal {
    if !machine.is_known(id) || machine.job(id).is_some() {
        return job_not_found(id);
    }
    let how = machine.status_of(id).map(|status| format!("; its status was {}", status.as_str()));
    Refusal::not_found(format!("job {id} has finished and was purged{}", how.unwrap_or_default()))
}

/// Describes all workers. Stopping attempts count as running, because they occupy slots.
pub(crate) fn worker_views(machine: &Machine) -> impl Iterator<Item = WorkerView> {
    machine
        .workers()
        .map(|it| WorkerView { running: machine.occupied_slots(it), ..worker_view(it) })
}

#[must_use]
pub fn worker_view(worker: &Worker) -> WorkerView {
    WorkerView {
        id: worker.id.clone(),
        incarnation: worker.incarnation,
        serves: worker.serves.clone(),
        tags: worker.tags.clone(),
        slots: worker.slots,
        running: u32::try_from(worker.running.len()).unwrap_or(u32::MAX),
        state: worker.state.as_str().into(),
        intake: worker.intake,
        registered_ms: worker.registered_ms,
    }
}

fn list_queues(machine: &Machine, filter: &QueueFilter) -> Reply {
    let limit = usize::try_from(filter.limit).unwrap_or(LIST_QUEUES_MAX).clamp(1, LIST_QUEUES_MAX);
    let mut rest = machine.queues_after(filter.after.as_ref());
    let queues = rest.by_ref().take(limit).map(|(name, queue)| queue_view(name, queue)).collect();
    Reply::Queues { queues, more: rest.next().is_some() }
}

#[must_use]
pub fn queue_view(name: &QueueName, queue: &Queue) -> QueueView {
    let counts = &queue.counts;
    let rules = queue.rules.as_deref().copied().unwrap_or_default();
    QueueView {
        name: name.clone(),
        pending: counts.pending(),
        held: counts.held,
        running: queue.reported_running_count(),
        completed: counts.completed,
        failed: counts.failed,
        cancelled: counts.cancelled,
        paused_ms: rules.paused_ms,
        draining_ms: rules.draining_ms,
        limit: rules.limit,
        rate: rules.rate,
        retain: rules.retain.map(|it| it.rule),
    }
}

/// Describes an entry of the log in one line.
#[must_use]
pub fn log_line(entry: &Entry) -> LogLine {
    let (kind, now_ms, summary) = match entry.kind {
        EntryKind::Noop => ("noop", Millis(0), "the first entry of a term".into()),
        EntryKind::Configuration => {
            let summary = match configuration::decode(&entry.data) {
                Ok(known) => {
                    let directories = known.voters.iter().filter(|voter| voter.dir.is_some());
                    let member = |it: Member<'_>| {
                        format!(
                            "{}={}{}",
                            it.id,
                            it.addr,
                            if it.is_voter { "" } else { " (no vote)" }
                        )
                    };
                    let members = known.members().map(member).collect::<Vec<_>>().join(", ");
                    format!(
                        "{} voters, {} directories known: {members}",
                        known.voters.len(),
                        directories.count()
                    )
                }
                Err(error) => error.to_string(),
            };
            ("configuration", Millis(0), summary)
        }
        EntryKind::Command => match codec::decode(&entry.data) {
            Ok(stamped) => {
                let (kind, summary) = stamped.command.summary();
                (kind, stamped.now, summary)
            }
            Err(error) => ("unreadable", Millis(0), error.to_string()),
        },
    };
    LogLine {
        index: entry.index,
        term: entry.term,
        kind: kind.into(),
        bytes: entry.data.len() as u64,
        now_ms,
        summary,
    }
}

//! Explains a job's status from the replicated state.

use crate::jobs::duration::format_ms;
use crate::jobs::job::Status;
use crate::jobs::reason::{Chosen, DetailedExplanation, JobReason, format_count};
use crate::phrases::GIVEN_BACK;
use crate::queue::apply::retries::INTERRUPTION_MS_MIN;
use crate::queue::apply::stopping_attempts::StoppingAttempt;
use crate::queue::index::ready_lines::{Class, Work};
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::query::why_groups::format_utc;
use crate::queue::query::why_slots::Shortage;
use crate::queue::queues::Queue;
use crate::types::{JobId, Millis, Tag};

impl Machine {
    /// Explains a job's state. The result omits what only the leader knows, such as a missed
    /// heartbeat. Call this method on an image, outside the Raft thread, because it reads every
    /// worker and part of a ready line.
    pub(crate) fn explain_job(&self, id: JobId) -> Option<DetailedExplanation> {
        let job = self.jobs.get(&id)?;
        let interrupted = interrupted_reason(job);
        let mut reasons: Vec<JobReason> = match job.status {
            // An array runs no attempt, so no worker and no rule of its queue delays it.
            Status::Pending if job.is_array() => {
                let stopping = self.stopping_batch_member(job).map(|it| stopping_reason(self, it));
                [
                    self.deadlock_reason(job),
                    waiting_for_batch_reason(job),
                    stopping,
                    self.cascade_reason(job),
                ]
                .into_iter()
                .flatten()
                .collect()
            }
            Status::Pending => self.pending_reasons(job).into_iter().chain(interrupted).collect(),
            Status::Running => [running_reason(job), self.lease_reason(job), interrupted]
                .into_iter()
                .flatten()
                .collect(),
            Status::Completed | Status::Failed | Status::Cancelled => {
                let stopping = self.stopping.get(id).map(|it| stopping_reason(self, it));
                let contact = self.long_lease_of(id).and_then(|lease| self.detached_reason(&lease));
                [finished_reason(job), stopping, contact, self.cascade_reason(job)]
                    .into_iter()
                    .flatten()
                    .collect()
            }
        };
        self.add_array_element_reasons(job, &mut reasons);
        reasons.extend(self.parent_reason(job));
        Some(DetailedExplanation {
            id,
            queue: job.queue.clone(),
            status: job.status,
            now_ms: self.applied_wall_time(),
            index: self.applied,
            reasons,
        })
    }

    /// Captures the state of the candidates for an assignment.
    pub(in crate::queue) fn worker_load_at_assignment(
        &self,
        worker: &Worker,
        class: &Class,
    ) -> Chosen {
        let free = self.registry.offers().get(&class.work).copied().unwrap_or_default();
        Chosen {
            running: self.slots_held_by(worker),
            slots: worker.slots,
            free_workers: u32::try_from(free).unwrap_or(u32::MAX),
        }
    }

    /// Returns all reasons why a job is pending. The list starts with the reasons that a free slot
    /// would not fix.
    pub(super) fn pending_reasons(&self, job: &Job) -> Vec<JobReason> {
        let known = self.indexes.queues().get(&job.queue);
        let rules = known.and_then(|queue| queue.rules.as_deref()).copied().unwrap_or_default();
        let running = known.map_or(0, Queue::active_count);
        let limit = rules.limit.filter(|limit| running >= u64::from(*limit));
        let rate = rules.wakes_ms().map(|at| self.calendar.to_wall_time(at)).zip(rules.rate);
        let availability = self.worker_availability_for(job);
        let is_free = matches!(availability, Availability::Free);
        let (lack, full) = match availability {
            Availability::None(reason) => (Some(reason), None),
            Availability::Full(reason) => (None, Some(reason)),
            Availability::Free | Availability::Avoided => (None, None),
        };
        let group_limit = self.group_limit_reason(job);
        let (mut reservation, reserved) = self.reservation_reasons(job);
        // Another job's reservation matters to a job with its own only if it would fit there now.
        let reserved = reserved.filter(|_| is_free || reservation.is_none());
        let has_reservation = reservation.is_some();
        let awaits_room = has_reservation || reserved.is_some();
        let shortage = Shortage {
            workers: full.is_some() || awaits_room,
            queue_limit: limit.is_some(),
            queue_rate: rate.is_some(),
            group_limit: group_limit.is_some(),
        };
        let fair_share = self.fair_share_reason(job, shortage, has_reservation);
        if let Some(JobReason::HasReservation { text, worker }) = &mut reservation
            && fair_share.is_some()
        {
            *text = format!("It is next on worker {worker}, unless another owner goes first.");
        }
        // While another worker is free, the job is about to start there.
        let account = self.owner_account_reason(job).filter(|_| !is_free || awaits_room);
        let found = [
            self.has_stale_checkpoints(job).then(|| stale_inputs_reason(job.id)),
            self.deadlock_reason(job),
            self.signal_or_sleep_reason(job)
                .or_else(|| delay_reason(job, self.calendar.hold_end_wall_time(job))),
            self.prerequisite_reason(job),
            waiting_for_batch_reason(job),
            self.stopping
                .blocker_of(job)
                .or_else(|| self.stopping_batch_member(job))
                .map(|it| stopping_reason(self, it)),
            self.cascade_reason(job),
            self.started_job_with_same_key(job).map(key_in_use_reason),
            rules.paused_ms.map(|since_ms| JobReason::Paused { since_ms }),
            lack,
            account,
            self.array_limit_reason(job),
            self.group_hold_reason(job),
            self.group_order_reason(job),
            self.group_lane_limit_reason(job),
            group_limit,
            self.group_rate_reason(job),
            self.last_slot_reserved_reason(job),
            self.suspect_isolation_reason(job),
            self.is_blocked_by_bulk(&job.queue).then(bulk_operation_reason),
            self.disk_full_reason(job),
            limit.map(|limit| JobReason::AtLimit { running, limit }),
            rate.map(|(until_ms, rate)| JobReason::Rate { until_ms, rate }),
            full,
            reserved,
            reservation,
            self.slots_held_by_waiters_reason(job, shortage),
            self.jobs_ahead_reason(job, shortage),
            fair_share,
            self.round_robin_reason(job, shortage),
        ];
        let mut reasons: Vec<JobReason> = found.into_iter().flatten().collect();
        let delays =
            |it: &JobReason| it.blocks_assignment() || matches!(it, JobReason::Behind { .. });
        if !has_reservation && !reasons.iter().any(delays) {
            reasons.push(JobReason::Next);
        }
        let expires = self.expires_at(job).map(|at| self.calendar.to_wall_time(at));
        reasons.extend(expires.map(|until_ms| JobReason::Expires { until_ms }));
        reasons
    }

    /// Describes the signal, the sleep or the child that a job waits for.
    fn signal_or_sleep_reason(&self, job: &Job) -> Option<JobReason> {
        let wait = self.current_wait(job)?;
        let mut text = self.describe_retry_beside_wait(job).unwrap_or_default();
        if wait.child.is_some() {
            return self.child_reason(job, &wait, &text);
        }
        let (name, until_ms) = (wait.name, wait.until_ms?);
        let until = format_utc(until_ms);
        if wait.sleep {
            text += &format!("It is sleeping in '{name}' until {until}.");
            return Some(JobReason::Sleeping { text, name, until_ms });
        }
        if let Some(other) = job.signal_records().iter().rfind(|it| it.is_unread()) {
            text += &format!("It has an unread value of the signal '{}'. ", other.signal_name());
        }
        // Any other name could mean something to a shell.
        let is_word = name.starts_with(char::is_alphanumeric)
            && name.chars().all(|it| it.is_alphanumeric() || "-_.:/".contains(it));
        let word = if is_word { &name } else { "NAME" };
        let key = if job.has_value_for(&name) { " --key KEY" } else { "" };
        text += &format!("It is waiting for the signal '{name}' until {until}. ");
        text += &format!("To send it: raftq send {} {word} [VALUE]{key}", job.id);
        Some(JobReason::Waiting { text, name, until_ms })
    }

    /// Says when a job runs again although its wait is open.
    fn describe_retry_beside_wait(&self, job: &Job) -> Option<String> {
        job.is_retrying_beside_wait().then(|| {
            let at = self.calendar.hold_end_wall_time(job).map(format_utc);
            let when = at.map_or("now".into(), |at| format!("at {at}"));
            if !job.is_repeating_lost_attempt() {
                format!("A step has failed, and its retry is due {when}. ")
            } else if job.held_ms().is_some() && job.held_ms() == job.wait_deadline_ms() {
                format!(
                    "An attempt was lost or interrupted beside its wait, and is not repeated before \
                     the wait ends. To repeat it now: raftq run-now {}. ",
                    job.id
                )
            } else {
                format!("An attempt was lost or interrupted beside its wait, and is repeated {when}. ")
            }
        })
    }

    /// Prefer to report a prerequisite that needs a retry, and otherwise a prerequisite that is
    /// running.
    fn prerequisite_reason(&self, job: &Job) -> Option<JobReason> {
        let waits = job.waits();
        let after = job.options().after.as_slice().iter().enumerate();
        let open: Vec<JobId> =
            after.filter(|(bit, _)| waits >> bit & 1 == 1).map(|(_, id)| *id).collect();
        let kept = |id: &JobId| self.jobs.get(id).filter(|job| job.status != Status::Completed);
        let has_ended = |id: &&JobId| kept(id).is_some_and(|job| job.status.is_final());
        let runs = |id: &&JobId| kept(id).is_some_and(|job| job.status == Status::Running);
        let id = *open.iter().find(has_ended).or(open.iter().find(runs)).or(open.first())?;
        if let Some(attempt) = self.stopping.get(id) {
            return Some(stopping_reason(self, attempt));
        }
        let other = kept(&id);
        Some(JobReason::After {
            job: id,
            status: other.map(|other| other.status),
            worker: other
                .filter(|other| other.status == Status::Running)
                .and_then(|other| other.worker().cloned()),
            more: open.len() as u64 - 1,
        })
    }

    /// Finds out whether any live worker can take a job.
    fn worker_availability_for(&self, job: &Job) -> Availability {
        let (class, size) = (job.class(), job.slots_and_needs());
        let work = Class::untagged(class.work.clone());
        let all = self.registry.iter().filter(|it| it.state == WorkerState::Live);
        // Quiet and draining workers cannot take the job, but the user should know about them.
        let (live, closed): (Vec<_>, Vec<_>) = all.partition(|it| it.intake.is_open());
        let serving: Vec<&Worker> =
            live.into_iter().map(|worker| &**worker).filter(|it| it.takes(&work)).collect();
        let suits = |worker: &Worker| {
            self.worker_accepts_job(worker, job) && self.fits_on_idle_worker(worker, &size)
        };
        let fitting = serving.iter().filter(|it| suits(it)).count();
        let closed = closed.iter().filter(|it| suits(it)).count() as u64;
        if fitting == 0 && closed > 0 {
            return Availability::None(JobReason::Closed { workers: closed });
        }
        if serving.is_empty() {
            let is_payload = matches!(work.work, Work::Payloads(_));
            return Availability::None(JobReason::NoWorker { is_payload });
        }
        let mut fitting: Vec<_> = serving.iter().copied().filter(|it| it.takes(&class)).collect();
        if fitting.is_empty() {
            let has = |tag: &Tag| serving.iter().any(|it| it.tags.as_slice().contains(tag));
            let missing = class.tags.as_slice().iter().filter(|tag| !has(tag)).cloned().collect();
            let workers = serving.len() as u64;
            let reason = JobReason::NoWorkerWithTags { tags: class.tags, missing, workers };
            return Availability::None(reason);
        }
        if let Some(reason) = self.worker_queue_restriction_reason(job, &fitting) {
            return Availability::None(reason);
        }
        fitting.retain(|worker| suits(worker));
        if let Some(reason) = fitting.is_empty().then(|| self.too_large_reason(job)).flatten() {
            return Availability::None(reason);
        }
        let workers = fitting.len() as u64;
        fitting.retain(|it| !self.is_worker_draining(&it.id));
        if fitting.is_empty() {
            return Availability::None(workers_stopping_reason(workers));
        }
        if let Some(avoided) = self.workers_avoided_by(job) {
            // As in the scheduler, doubtful workers count only if there is no other.
            let all = avoided.with_doubtful();
            let avoided = if fitting.iter().all(|it| all.contains(it)) { avoided } else { all };
            fitting.retain(|worker| !avoided.contains(worker));
            if fitting.is_empty() {
                return Availability::Avoided;
            }
        }
        if let Some(reason) = self.resources_busy_reason(job, &fitting) {
            return Availability::Full(reason);
        }
        if fitting.iter().any(|worker| self.has_free_slot_counting_stopping(worker)) {
            return Availability::Free;
        }
        Availability::Full(JobReason::Full {
            workers: fitting.len() as u64,
            running: fitting.iter().map(|worker| u64::from(self.occupied_slots(worker))).sum(),
            slots: fitting.iter().map(|worker| u64::from(worker.slots)).sum(),
        })
    }
}

/// Whether workers can take a job.
enum Availability {
    /// No worker could take the job, even if it had a free slot.
    None(JobReason),
    /// The eligible workers have no room for the job.
    Full(JobReason),
    /// No eligible worker can confirm the account of the job's owner.
    Avoided,
    Free,
}

fn stale_inputs_reason(id: JobId) -> JobReason {
    let text = format!(
        "It will fail instead of starting: an input ran again, so its saved steps and cursors are \
         stale. To run it from the beginning, cancel it, and then run `raftq dead retry \
         --cancelled --restart {id}`."
    );
    JobReason::StaleInputs { text }
}

fn bulk_operation_reason() -> JobReason {
    let text = "Many jobs of its queue are being changed at once. None starts until that is done.";
    JobReason::BulkOperation { text: text.into() }
}

fn workers_stopping_reason(workers: u64) -> JobReason {
    let text = match workers {
        1 => "The only eligible worker is stopping or stuck, and accepts no jobs.".into(),
        _ => format!("All {workers} eligible workers are stopping or stuck, and accept no jobs."),
    };
    JobReason::WorkersStopping { text, workers }
}

/// Describes a pending retry, or the delay before the first attempt.
fn delay_reason(job: &Job, until_ms: Option<Millis>) -> Option<JobReason> {
    // A released attempt will run again under the same number.
    let before = job.extra.as_ref().and_then(|extra| extra.past.back());
    match before.filter(|past| past.attempt < job.attempt && !job.is_suspended()) {
        Some(past) => Some(JobReason::Retry {
            attempt: job.attempt,
            until_ms,
            exit_code: past.exit_code,
            error: past.error.to_string(),
        }),
        None => until_ms.map(|until_ms| JobReason::Delayed { until_ms }),
    }
}

/// Describes the batch that a callback waits for.
fn waiting_for_batch_reason(job: &Job) -> Option<JobReason> {
    let members = job.members().filter(|members| !members.released)?;
    let (open, submitted) = (members.open, members.submitted());
    if members.is_done() && members.ended_badly() > 0 {
        let failed = members.ended_badly();
        let text = match job.is_array() {
            true => "It is waiting for a retry of the elements that did not complete.".into(),
            false => format!(
                "It is waiting for its batch: {failed} of {} did not complete. Retry them, or \
                 retry this job with --ignore-after.",
                format_count(submitted, "job", "jobs")
            ),
        };
        let reason = JobReason::BatchFailed { text, failed, submitted };
        return job.constraints().awaits_retries.then_some(reason);
    }
    Some(JobReason::Batch { open, submitted, is_closed: members.closed })
}

fn stopping_reason(machine: &Machine, attempt: &StoppingAttempt) -> JobReason {
    let (job, worker) = (attempt.job, attempt.worker.clone());
    let timeout_ms = attempt.deadline_ms.since(attempt.withdrawn_ms);
    let text = if machine.leases.detachment(job).is_some() {
        format!(
            "An attempt of job {job} may still be running on {worker}, which is out of contact, \
             until its lease expires. If that host is dead, run `raftq worker forget {worker}`."
        )
    } else {
        format!(
            "An attempt of job {job} is still stopping on {worker}, which may take up to {}.",
            format_ms(timeout_ms)
        )
    };
    JobReason::AttemptStopping { text, job, worker, timeout_ms }
}

fn key_in_use_reason(user: JobId) -> JobReason {
    let text =
        format!("It is waiting for job {user}, which has the same unique key and has started.");
    JobReason::KeyInUse { text, job: user }
}

fn interrupted_reason(job: &Job) -> Option<JobReason> {
    let extra = job.extra.as_ref().filter(|extra| extra.interrupted > 0)?;
    let given_back = extra.past.iter().rev().filter(|past| GIVEN_BACK.occurs_in(&past.error));
    let lasted_ms = given_back
        .map(|past| past.ended_ms.since(past.started_ms))
        .find(|ms| *ms >= INTERRUPTION_MS_MIN);
    Some(JobReason::Interrupted {
        times: extra.interrupted,
        lasted_ms: lasted_ms.unwrap_or(INTERRUPTION_MS_MIN),
        limit: job.options().interruptions,
    })
}

fn running_reason(job: &Job) -> Option<JobReason> {
    let run = job.run.as_ref()?;
    Some(JobReason::Running {
        worker: run.worker.clone(),
        since_ms: run.started_ms,
        fence: run.fence,
        attempt: job.attempt,
        timeout_ms: job.options().timeout_ms,
        chosen: run.chosen,
    })
}

fn finished_reason(job: &Job) -> Option<JobReason> {
    let ending = job.ending.as_ref()?;
    // If `run` belongs to the previous attempt, the last attempt never started.
    let before = job.extra.as_ref().and_then(|extra| extra.past.back()).map(|past| past.fence);
    let run = job.run.as_ref().filter(|run| Some(run.fence) != before);
    Some(JobReason::Ended {
        since_ms: ending.finished_ms,
        attempt: job.attempt,
        worker: run.map(|run| run.worker.clone()),
        exit_code: ending.exit_code,
        error: ending.error.as_deref().map(String::from),
    })
}

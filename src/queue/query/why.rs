//! Explains a job's status from the replicated state.

use crate::jobs::duration::format_ms;
use crate::jobs::job::Status;
use crate::jobs::reason::{Chosen, DetailedExplanation, JobReason, count};
use crate::phrases::GIVEN_BACK;
use crate::queue::apply::retries::INTERRUPTION_MS_MIN;
use crate::queue::apply::stopping_attempts::StoppingAttempt;
use crate::queue::index::ready_lines::{Class, Work};
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::query::why_slots::Shortage;
use crate::queue::queues::Queue;
use crate::types::{JobId, Millis, Tag};

impl Machine {
    /// Explains a job's state. The result omits what only the leader knows, such as a missed
    /// heartbeat. Call this method on an image, outside the Raft thread, because it reads every
    /// worker and part of a ready line.
    pub(crate) fn explain(&self, id: JobId) -> Option<DetailedExplanation> {
        let job = self.jobs.get(&id)?;
        let interrupted = interrupted(job);
        let mut reasons: Vec<JobReason> = match job.status {
            // An array runs no attempt, so no worker and no rule of its queue delays it.
            Status::Pending if job.is_array() => {
                let stopping = self.stopping_member(job).map(|it| stopping(self, it));
                [self.deadlock(job), batch(job), stopping].into_iter().flatten().collect()
            }
            Status::Pending => self.waits_for(job).into_iter().chain(interrupted).collect(),
            Status::Running => {
                [running(job), self.lease_reason(job), interrupted].into_iter().flatten().collect()
            }
            Status::Completed | Status::Failed | Status::Cancelled => {
                let stopping = self.stopping.get(id).map(|it| stopping(self, it));
                let contact = self.lease_of(id).and_then(|lease| self.out_of_contact(&lease));
                [ended(job), stopping, contact].into_iter().flatten().collect()
            }
        };
        self.explain_elements(job, &mut reasons);
        Some(DetailedExplanation {
            id,
            queue: job.queue.clone(),
            status: job.status,
            now_ms: self.wall(),
            index: self.applied,
            reasons,
        })
    }

    /// Captures the state of the candidates for an assignment.
    pub(in crate::queue) fn chosen(&self, worker: &Worker, class: &Class) -> Chosen {
        let free = self.registry.offers().get(&class.work).copied().unwrap_or_default();
        Chosen {
            running: self.occupied_slots(worker),
            slots: worker.slots,
            free_workers: u32::try_from(free).unwrap_or(u32::MAX),
        }
    }

    /// Returns all reasons why a job is pending. The list starts with the reasons that a free slot
    /// would not fix.
    pub(super) fn waits_for(&self, job: &Job) -> Vec<JobReason> {
        let known = self.indexes.queues().get(&job.queue);
        let rules = known.and_then(|queue| queue.rules.as_deref()).copied().unwrap_or_default();
        let running = known.map_or(0, Queue::active);
        let limit = rules.limit.filter(|limit| running >= u64::from(*limit));
        let rate = rules.wakes_ms().map(|at| self.calendar.to_wall(at)).zip(rules.rate);
        let (lack, full) = match self.offer_for(job) {
            Offer::None(reason) => (Some(reason), None),
            Offer::Full(reason) => (None, Some(reason)),
            Offer::Free => (None, None),
        };
        let (group_limit, reservation) = (self.group_limit(job), self.reservation(job));
        let shortage = Shortage {
            workers: full.is_some() || reservation.is_some(),
            queue_limit: limit.is_some(),
            queue_rate: rate.is_some(),
            group_limit: group_limit.is_some(),
        };
        let found = [
            self.needs_restart(job).then(|| stale_inputs(job.id)),
            self.deadlock(job),
            time(job, self.calendar.held_until(job)),
            self.prerequisites(job),
            batch(job),
            self.stopping
                .blocker_of(job)
                .or_else(|| self.stopping_member(job))
                .map(|it| stopping(self, it)),
            self.key_user(job).map(key_in_use),
            rules.paused_ms.map(|since_ms| JobReason::Paused { since_ms }),
            lack,
            self.group_hold(job),
            self.group_order(job),
            self.group_tag_limit(job),
            group_limit,
            self.group_rate(job),
            self.reserved_slot(job),
            self.other_suspects(job),
            self.is_held_for_bulk(&job.queue).then(bulk_operation),
            limit.map(|limit| JobReason::AtLimit { running, limit }),
            rate.map(|(until_ms, rate)| JobReason::Rate { until_ms, rate }),
            full,
            reservation,
            self.waiting_holders(job, shortage),
            self.behind(job, shortage),
            self.turn(job, shortage),
        ];
        let mut reasons: Vec<JobReason> = found.into_iter().flatten().collect();
        if !reasons.iter().any(|it| it.holds() || matches!(it, JobReason::Behind { .. })) {
            reasons.push(JobReason::Next);
        }
        let expires = self.expires_at(job).map(|at| self.calendar.to_wall(at));
        reasons.extend(expires.map(|until_ms| JobReason::Expires { until_ms }));
        reasons
    }

    /// Prefer to report a prerequisite that needs a retry, and otherwise a prerequisite that is
    /// running.
    fn prerequisites(&self, job: &Job) -> Option<JobReason> {
        let waits = job.waits();
        let after = job.options().after.as_slice().iter().enumerate();
        let open: Vec<JobId> =
            after.filter(|(bit, _)| waits >> bit & 1 == 1).map(|(_, id)| *id).collect();
        let kept = |id: &JobId| self.jobs.get(id).filter(|job| job.status != Status::Completed);
        let has_ended = |id: &&JobId| kept(id).is_some_and(|job| job.status.is_final());
        let runs = |id: &&JobId| kept(id).is_some_and(|job| job.status == Status::Running);
        let id = *open.iter().find(has_ended).or(open.iter().find(runs)).or(open.first())?;
        if let Some(attempt) = self.stopping.get(id) {
            return Some(stopping(self, attempt));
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
    fn offer_for(&self, job: &Job) -> Offer {
        let (class, size) = (job.class(), job.size());
        let work = Class::untagged(class.work.clone());
        let all = self.registry.iter().filter(|it| it.state == WorkerState::Live);
        // Quiet and draining workers cannot take the job, but the user should know about them.
        let (live, closed): (Vec<_>, Vec<_>) = all.partition(|it| it.intake.is_open());
        let serving: Vec<&Worker> =
            live.into_iter().map(|worker| &**worker).filter(|it| it.takes(&work)).collect();
        let suits =
            |worker: &Worker| self.serves(worker, job) && self.is_large_enough(worker, &size);
        let fitting = serving.iter().filter(|it| suits(it)).count();
        let closed = closed.iter().filter(|it| suits(it)).count() as u64;
        if fitting == 0 && closed > 0 {
            return Offer::None(JobReason::Closed { workers: closed });
        }
        if serving.is_empty() {
            let is_payload = matches!(work.work, Work::Payloads(_));
            return Offer::None(JobReason::NoWorker { is_payload });
        }
        let mut fitting: Vec<_> = serving.iter().copied().filter(|it| it.takes(&class)).collect();
        if fitting.is_empty() {
            let has = |tag: &Tag| serving.iter().any(|it| it.tags.as_slice().contains(tag));
            let missing = class.tags.as_slice().iter().filter(|tag| !has(tag)).cloned().collect();
            let workers = serving.len() as u64;
            let reason = JobReason::NoWorkerWithTags { tags: class.tags, missing, workers };
            return Offer::None(reason);
        }
        if let Some(reason) = self.not_selected(job, &fitting) {
            return Offer::None(reason);
        }
        fitting.retain(|worker| suits(worker));
        if let Some(reason) = fitting.is_empty().then(|| self.too_large(job)).flatten() {
            return Offer::None(reason);
        }
        let workers = fitting.len() as u64;
        fitting.retain(|it| !self.is_worker_draining(&it.id));
        if fitting.is_empty() {
            return Offer::None(workers_stopping(workers));
        }
        if let Some(reason) = self.resources_busy(job, &fitting) {
            return Offer::Full(reason);
        }
        if fitting.iter().any(|worker| self.is_worker_free(worker)) {
            return Offer::Free;
        }
        Offer::Full(JobReason::Full {
            workers: fitting.len() as u64,
            running: fitting.iter().map(|worker| u64::from(self.occupied_slots(worker))).sum(),
            slots: fitting.iter().map(|worker| u64::from(worker.slots)).sum(),
        })
    }
}

/// Whether workers can take a job.
enum Offer {
    /// No worker could take the job, even if it had a free slot.
    None(JobReason),
    /// The eligible workers have no room for the job.
    Full(JobReason),
    Free,
}

fn stale_inputs(id: JobId) -> JobReason {
    let text = format!(
        "It will fail instead of starting: an input ran again, so its saved steps and cursors are \
         stale. To run it from the beginning, cancel it, and then run `raftq dead retry \
         --cancelled --restart {id}`."
    );
    JobReason::StaleInputs { text }
}

fn bulk_operation() -> JobReason {
    let text = "Many jobs of its queue are being changed at once. None starts until that is done.";
    JobReason::BulkOperation { text: text.into() }
}

fn workers_stopping(workers: u64) -> JobReason {
    let text = match workers {
        1 => "The only eligible worker is stopping or stuck, and accepts no jobs.".into(),
        _ => format!("All {workers} eligible workers are stopping or stuck, and accept no jobs."),
    };
    JobReason::WorkersStopping { text, workers }
}

/// Describes a pending retry, or the delay before the first attempt.
fn time(job: &Job, until_ms: Option<Millis>) -> Option<JobReason> {
    // A released attempt will run again under the same number.
    let before = job.extra.as_ref().and_then(|extra| extra.past.back());
    match before.filter(|past| past.attempt < job.attempt) {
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
fn batch(job: &Job) -> Option<JobReason> {
    let members = job.members().filter(|members| !members.released)?;
    let (open, submitted) = (members.open, members.submitted());
    if members.is_done() && members.ended_badly() > 0 {
        let failed = members.ended_badly();
        let text = match job.is_array() {
            true => "It is waiting for a retry of the elements that did not complete.".into(),
            false => format!(
                "It is waiting for its batch: {failed} of {} did not complete. Retry them, or \
                 retry this job with --ignore-after.",
                count(submitted, "job", "jobs")
            ),
        };
        let reason = JobReason::BatchFailed { text, failed, submitted };
        return job.constraints().awaits_retries.then_some(reason);
    }
    Some(JobReason::Batch { open, submitted, is_closed: members.closed })
}

fn stopping(machine: &Machine, attempt: &StoppingAttempt) -> JobReason {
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

fn key_in_use(user: JobId) -> JobReason {
    let text =
        format!("It is waiting for job {user}, which has the same unique key and has started.");
    JobReason::KeyInUse { text, job: user }
}

fn interrupted(job: &Job) -> Option<JobReason> {
    let extra = job.extra.as_ref().filter(|extra| extra.interrupted > 0)?;
    let given_back = extra.past.iter().rev().filter(|past| GIVEN_BACK.is_in(&past.error));
    let lasted_ms = given_back
        .map(|past| past.ended_ms.since(past.started_ms))
        .find(|ms| *ms >= INTERRUPTION_MS_MIN);
    Some(JobReason::Interrupted {
        times: extra.interrupted,
        lasted_ms: lasted_ms.unwrap_or(INTERRUPTION_MS_MIN),
        limit: job.options().interruptions,
    })
}

fn running(job: &Job) -> Option<JobReason> {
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

fn ended(job: &Job) -> Option<JobReason> {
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

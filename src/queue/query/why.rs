//! Explains a job's status from the replicated state.

use crate::jobs::job::Status;
use crate::jobs::reason::details::{DetailedExplanation, DetailedReason, Details};
use crate::jobs::reason::{Chosen, Explanation, KEY_IN_USE, Reason};
use crate::queue::apply::retries::{GIVEN_BACK, INTERRUPTION_MS_MIN};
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
    #[must_use]
    pub fn why(&self, id: JobId) -> Option<Explanation> {
        self.why_in_detail(id).map(|why| why.plain)
    }

    /// Like [`Machine::why`], with the details of every reason.
    pub(crate) fn why_in_detail(&self, id: JobId) -> Option<DetailedExplanation> {
        let job = self.jobs.get(&id)?;
        let interrupted = plain(interrupted(job));
        let reasons = match job.status {
            Status::Pending => self.waits_for(job).into_iter().chain(interrupted).collect(),
            Status::Running => [plain(running(job)), self.lease_reason(job), interrupted]
                .into_iter()
                .flatten()
                .collect(),
            Status::Completed | Status::Failed | Status::Cancelled => {
                let stopping = self.stopping.get(id).map(|it| stopping(self, it));
                let contact = self.lease_of(id).and_then(|lease| self.out_of_contact(&lease));
                [plain(ended(job)), stopping, contact].into_iter().flatten().collect()
            }
        };
        let explanation = Explanation {
            id,
            queue: job.queue.clone(),
            status: job.status,
            now_ms: self.wall(),
            index: self.applied,
            reasons: Vec::new(),
        };
        Some(DetailedExplanation::new(explanation, reasons))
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
    fn waits_for(&self, job: &Job) -> Vec<DetailedReason> {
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
            self.deadlock(job),
            plain(time(job, self.calendar.held_until(job))),
            self.prerequisites(job),
            batch(job),
            self.stopping
                .blocker_of(job)
                .or(self.stopping.in_batch(job.id))
                .map(|it| stopping(self, it)),
            self.key_user(job).map(key_in_use),
            rules.paused_ms.map(|since_ms| Reason::Paused { since_ms }.into()),
            lack,
            self.group_hold(job),
            self.group_order(job),
            self.group_tag_limit(job),
            group_limit,
            self.group_rate(job),
            self.reserved_slot(job),
            self.other_suspects(job),
            self.is_held_for_bulk(&job.queue).then(bulk_operation),
            limit.map(|limit| Reason::AtLimit { running, limit }.into()),
            rate.map(|(until_ms, rate)| Reason::Rate { until_ms, rate }.into()),
            full,
            reservation,
            self.waiting_holders(job, shortage),
            plain(self.behind(job, shortage)),
            self.turn(job, shortage),
        ];
        let mut reasons: Vec<DetailedReason> = found.into_iter().flatten().collect();
        if !reasons.iter().any(|it| it.reason.holds() || matches!(it.reason, Reason::Behind { .. }))
        {
            reasons.push(Reason::Next.into());
        }
        let expires = self.expires_at(job).map(|at| self.calendar.to_wall(at));
        reasons.extend(expires.map(|until_ms| Reason::Expires { until_ms }.into()));
        reasons
    }

    /// Prefer to report a prerequisite that needs a retry, and otherwise a prerequisite that is
    /// running.
    fn prerequisites(&self, job: &Job) -> Option<DetailedReason> {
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
        let reason = Reason::After {
            job: id,
            status: other.map(|other| other.status),
            worker: other
                .filter(|other| other.status == Status::Running)
                .and_then(|other| other.worker().cloned()),
            more: open.len() as u64 - 1,
        };
        Some(reason.into())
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
        let suits = |worker: &Worker| worker.takes(&class) && self.is_large_enough(worker, &size);
        let fitting = serving.iter().filter(|it| suits(it)).count();
        let closed = closed.iter().filter(|it| suits(it)).count() as u64;
        if fitting == 0 && closed > 0 {
            return Offer::None(Reason::Closed { workers: closed }.into());
        }
        if serving.is_empty() {
            let is_payload = matches!(work.work, Work::Payloads(_));
            return Offer::None(Reason::NoWorker { is_payload }.into());
        }
        let mut fitting: Vec<_> = serving.iter().copied().filter(|it| it.takes(&class)).collect();
        if fitting.is_empty() {
            let has = |tag: &Tag| serving.iter().any(|it| it.tags.as_slice().contains(tag));
            let missing = class.tags.as_slice().iter().filter(|tag| !has(tag)).cloned().collect();
            let workers = serving.len() as u64;
            let reason = Reason::NoWorkerWithTags { tags: class.tags, missing, workers };
            return Offer::None(reason.into());
        }
        fitting.retain(|worker| self.is_large_enough(worker, &size));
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
        Offer::Full(
            Reason::Full {
                workers: fitting.len() as u64,
                running: fitting.iter().map(|worker| u64::from(self.occupied_slots(worker))).sum(),
                slots: fitting.iter().map(|worker| u64::from(worker.slots)).sum(),
            }
            .into(),
        )
    }
}

/// Whether workers can take a job.
enum Offer {
    /// No worker could take the job, even if it had a free slot.
    None(DetailedReason),
    /// The eligible workers have no room for the job.
    Full(DetailedReason),
    Free,
}

fn bulk_operation() -> DetailedReason {
    let text = "Many jobs of its queue are being changed at once. None starts until that is done.";
    DetailedReason::other("bulk_operation", text.into(), Details::default())
}

fn plain(reason: Option<Reason>) -> Option<DetailedReason> {
    reason.map(DetailedReason::from)
}

fn workers_stopping(workers: u64) -> DetailedReason {
    let details = Details { workers: Some(workers), ..Details::default() };
    DetailedReason { reason: Reason::workers_stopping(workers), details }
}

/// Describes a pending retry, or the delay before the first attempt.
fn time(job: &Job, until_ms: Option<Millis>) -> Option<Reason> {
    // A released attempt will run again under the same number.
    let before = job.extra.as_ref().and_then(|extra| extra.past.back());
    match before.filter(|past| past.attempt < job.attempt) {
        Some(past) => Some(Reason::Retry {
            attempt: job.attempt,
            until_ms,
            exit_code: past.exit_code,
            error: past.error.to_string(),
        }),
        None => until_ms.map(|until_ms| Reason::Delayed { until_ms }),
    }
}

/// Describes the batch that a callback waits for.
fn batch(job: &Job) -> Option<DetailedReason> {
    let members = job.members().filter(|members| !members.released)?;
    let (open, submitted) = (members.open, members.submitted());
    if members.is_done() && members.ended_badly() > 0 {
        let failed = members.ended_badly();
        return job.constraints().awaits_retries.then(|| DetailedReason {
            reason: Reason::batch_failed(failed, submitted),
            details: Details {
                failed: Some(failed),
                submitted: Some(submitted),
                ..Details::default()
            },
        });
    }
    Some(Reason::Batch { open, submitted, is_closed: members.closed }.into())
}

fn stopping(machine: &Machine, attempt: &StoppingAttempt) -> DetailedReason {
    let is_detached = machine.leases.detachment(attempt.job).is_some();
    let grace_ms = attempt.deadline_ms.since(attempt.withdrawn_ms);
    DetailedReason {
        reason: Reason::attempt_stopping(attempt.job, &attempt.worker, grace_ms, is_detached),
        details: Details {
            job: Some(attempt.job),
            worker: Some(attempt.worker.clone()),
            timeout_ms: Some(grace_ms),
            ..Details::default()
        },
    }
}

fn key_in_use(user: JobId) -> DetailedReason {
    let text =
        format!("It is waiting for job {user}, which has the same unique key and has started.");
    DetailedReason::other(KEY_IN_USE, text, Details { job: Some(user), ..Details::default() })
}

fn interrupted(job: &Job) -> Option<Reason> {
    let extra = job.extra.as_ref().filter(|extra| extra.interrupted > 0)?;
    let given_back = extra.past.iter().rev().filter(|past| past.error.starts_with(GIVEN_BACK));
    let lasted_ms = given_back
        .map(|past| past.ended_ms.since(past.started_ms))
        .find(|ms| *ms >= INTERRUPTION_MS_MIN);
    Some(Reason::Interrupted {
        times: extra.interrupted,
        lasted_ms: lasted_ms.unwrap_or(INTERRUPTION_MS_MIN),
        limit: job.options().interruptions,
    })
}

fn running(job: &Job) -> Option<Reason> {
    let run = job.run.as_ref()?;
    Some(Reason::Running {
        worker: run.worker.clone(),
        since_ms: run.started_ms,
        fence: run.fence,
        attempt: job.attempt,
        timeout_ms: job.options().timeout_ms,
        chosen: run.chosen,
    })
}

fn ended(job: &Job) -> Option<Reason> {
    let ending = job.ending.as_ref()?;
    // If `run` belongs to the previous attempt, the last attempt never started.
    let before = job.extra.as_ref().and_then(|extra| extra.past.back()).map(|past| past.fence);
    let run = job.run.as_ref().filter(|run| Some(run.fence) != before);
    Some(Reason::Ended {
        since_ms: ending.finished_ms,
        attempt: job.attempt,
        worker: run.map(|run| run.worker.clone()),
        exit_code: ending.exit_code,
        error: ending.error.as_deref().map(String::from),
    })
}

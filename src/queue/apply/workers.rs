//! Applies worker commands: register, release and lost.

use imbl::OrdMap;

use crate::jobs::change::{Change, What};
use crate::jobs::command::{Event, Outcome, RegisterOutcome, Registration, Release};
use crate::jobs::intake::Intake;
use crate::jobs::job::{Serves, Status, WORKER_QUEUES_MAX, WORKER_SLOTS_MAX};
use crate::jobs::lease::ProcessClaim;
use crate::jobs::resources::{Resources, Selection};
use crate::phrases::{LOST_CONTACT, PREFETCHED, WAS_LOST, WAS_RESTARTED, WORKER};
use crate::queue::apply::jobs::withdrawal_event;
use crate::queue::apply::retries::unknown_outcome_failure;
use crate::queue::index::suspects::{Blame, CrashEvidence};
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::job::{End, Job};
use crate::queue::machine::Machine;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Fence, Incarnation, JobId, Level, WorkerId};

/// Maximum number of departed workers that one registration evicts. A registration evicts several
/// workers only after the worker limit was lowered. Later registrations then evict the rest.
const DROPPED_PER_REGISTRATION_MAX: usize = 16;

/// Why a job is taken from its worker.
#[derive(Debug)]
pub(super) enum LossReason<'a> {
    /// The worker released the job, or gave it up.
    Released { why: Option<&'a str> },
    /// The worker died.
    Died {
        blame: Blame,
        /// How the worker died, for the error text.
        cause: &'a str,
        /// Caches the previous job's ending, keyed by the counts of used and allowed attempts. The
        /// next job usually has the same counts, and then reuses the ending.
        last: &'a mut Option<((u32, u32), End)>,
    },
}

impl Machine {
    /// Returns whether a registration would end the worker's current incarnation. Returns `false`
    /// if the registration will be rejected.
    #[must_use]
    pub fn is_succeeded_by(&self, new: &Registration) -> bool {
        let former = self.registry.get(&new.worker).map(|former| former.incarnation);
        is_valid_registration(new)
            && new.incarnation.may_follow(former)
            && former < Some(new.incarnation)
    }

    /// Registers a worker that obeys long leases.
    pub(in crate::queue) fn register_with_leases(
        &mut self,
        new: &Registration,
        claim: &ProcessClaim,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let outcome = self.register_worker(new, Some(claim), events);
        // Another process may have registered this incarnation.
        let has_claim = self.leases.process_of(&new.worker) == Some(claim.id);
        match self.registry.get(&new.worker) {
            Some(worker) if outcome == RegisterOutcome::Registered && has_claim => {
                let lost =
                    claim.kept.iter().filter(|(job, it)| worker.running.get(it) != Some(job));
                Outcome::ProcessRegistered(lost.copied().collect())
            }
            Some(_) | None => Outcome::Registered(outcome),
        }
    }

    /// Registers a worker or a new incarnation, and requeues or detaches the previous incarnation's
    /// jobs.
    pub(in crate::queue) fn register_worker(
        &mut self,
        new: &Registration,
        claim: Option<&ProcessClaim>,
        events: &mut Vec<Event>,
    ) -> RegisterOutcome {
        if !is_valid_registration(new) || claim.is_some_and(|claim| !is_valid_claim(new, claim)) {
            return RegisterOutcome::Invalid;
        }
        let former = self.registry.get(&new.worker).cloned();
        if !new.incarnation.may_follow(former.as_ref().map(|it| it.incarnation)) {
            return RegisterOutcome::Invalid;
        }
        let Some(former) = former else {
            if !self.make_room_for_worker() {
                return RegisterOutcome::Exhausted;
            }
            self.insert_incarnation(new, Fence(0), Intake::Open);
            self.record_claim_and_adopt_attempts(&new.worker, claim, events);
            return RegisterOutcome::Registered;
        };
        if former.incarnation == new.incarnation {
            return match former.state {
                WorkerState::Live => {
                    // The worker may have registered before the cluster supported leases.
                    if let Some(claim) = claim.filter(|_| !self.worker_supports_leases(&new.worker))
                    {
                        self.record_process_and_resources(&new.worker, claim);
                    }
                    // Or before it supported accounts.
                    if let Some(claim) = claim.filter(|it| it.account.is_some())
                        && self.leases.process_of(&new.worker) == Some(claim.id)
                        && former.serves == Serves::Commands
                    {
                        self.accounts.declare(&new.worker, claim.account.as_deref().cloned());
                    }
                    RegisterOutcome::Registered
                }
                // A departed incarnation has stopped its commands. A delayed registration must not
                // revive that incarnation.
                WorkerState::Lost | WorkerState::Left => RegisterOutcome::Superseded,
            };
        }
        // Compare incarnations, not arrival order. A dead process's delayed registration must not
        // end the live incarnation.
        if new.incarnation < former.incarnation {
            return RegisterOutcome::Superseded;
        }
        let same_process = new.gave_up == Some(former.incarnation);
        let crash = (!same_process).then(|| CrashEvidence::from_crashed_worker(self, &former));
        let former = self.detach_attempts(former, claim, crash);
        self.reserve_event_capacity(&former, events);
        if let Some(crash) = crash {
            self.requeue_after_crash(&former, crash, WAS_RESTARTED.text(), events);
        } else {
            let why = format!("{LOST_CONTACT}, and the lease expired");
            let why = (self.level >= Level::RESILIENCE).then_some(why.as_str());
            for job in former.running.values() {
                self.requeue_or_fail_lost_job(*job, LossReason::Released { why }, events);
            }
        }
        self.clear_incarnation_state(&former.id);
        let intake = former.intake.after_restart(same_process);
        self.insert_incarnation(new, former.last_assigned, intake);
        self.record_claim_and_adopt_attempts(&new.worker, claim, events);
        RegisterOutcome::Registered
    }

    fn insert_incarnation(&mut self, new: &Registration, last_assigned: Fence, intake: Intake) {
        self.registry.put(Worker {
            id: new.worker.clone(),
            incarnation: new.incarnation,
            slots: new.slots,
            serves: new.serves.clone(),
            tags: new.tags.clone(),
            state: WorkerState::Live,
            intake,
            registered_ms: self.applied_wall_time(),
            since_ms: self.applied_wall_time(),
            last_assigned,
            owner: self.by.as_ref().and_then(|by| by.token),
            running: OrdMap::new(),
        });
        self.record_worker_change(What::WorkerRegistered, &new.worker);
    }

    /// Evicts departed workers, oldest first, until there is room for a new worker. Returns whether
    /// there is room.
    fn make_room_for_worker(&mut self) -> bool {
        let max = u64::from(self.limits.workers_max);
        for _ in 0..DROPPED_PER_REGISTRATION_MAX {
            if self.registry.len() < max || !self.registry.drop_longest_gone() {
                break;
            }
        }
        self.registry.len() < max
    }

    /// Requeues the jobs that a worker releases, and returns the number requeued. Skips a job
    /// unless the worker is running it with the given fence.
    pub(in crate::queue) fn requeue_released_jobs(
        &mut self,
        given: &Release,
        events: &mut Vec<Event>,
    ) -> usize {
        let Some(worker) = self.registry.get(&given.worker).cloned() else { return 0 };
        if worker.incarnation != given.incarnation || worker.state != WorkerState::Live {
            return 0;
        }
        if given.leaving {
            self.mark_worker_left_or_lost(&worker, WorkerState::Left);
        }
        let mut count = 0;
        for (job, fence) in &given.jobs {
            let is_own = self.stopping.get(*job).is_some_and(|it| it.worker == given.worker);
            if is_own && self.leases.detachment(*job).is_none() {
                self.finish_stopping_attempt(*job, *fence);
            }
            if worker.running.get(fence) == Some(job) && self.is_running_with_fence(*job, *fence) {
                self.requeue_or_fail_lost_job(*job, LossReason::Released { why: None }, events);
                count += 1;
            }
        }
        if given.leaving {
            self.reserve_event_capacity(&worker, events);
            for (fence, job) in &worker.running {
                if self.is_running_with_fence(*job, *fence) {
                    self.requeue_or_fail_lost_job(*job, LossReason::Released { why: None }, events);
                    count += 1;
                }
            }
        }
        count
    }

    /// Marks an incarnation as lost. Returns `false` unless the incarnation is current and live.
    pub(in crate::queue) fn mark_worker_lost(
        &mut self,
        worker: &WorkerId,
        incarnation: Incarnation,
        events: &mut Vec<Event>,
    ) -> bool {
        let Some(worker) = self.registry.get(worker).cloned() else { return false };
        if worker.incarnation != incarnation || worker.state != WorkerState::Live {
            return false;
        }
        let crash = CrashEvidence::from_crashed_worker(self, &worker);
        let worker = self.detach_attempts(worker, None, Some(crash));
        self.mark_worker_left_or_lost(&worker, WorkerState::Lost);
        self.reserve_event_capacity(&worker, events);
        self.requeue_after_crash(&worker, crash, WAS_LOST.text(), events);
        true
    }

    /// Below [`Level::RESILIENCE`], the leader has already released the jobs that are spared.
    fn requeue_after_crash(
        &mut self,
        worker: &Worker,
        crash: CrashEvidence,
        fate: &str,
        events: &mut Vec<Event>,
    ) {
        let last = &mut None;
        for id in worker.running.values() {
            let job = self.jobs.get(id).filter(|_| self.level >= Level::RESILIENCE);
            let blame = job.map_or(Blame::Charged, |job| crash.blame_for(job));
            self.requeue_or_fail_lost_job(
                *id,
                LossReason::Died { blame, cause: fate, last },
                events,
            );
        }
    }

    fn record_worker_change(&mut self, what: What, worker: &WorkerId) {
        self.record_change(Change { worker: Some(worker.clone()), ..Change::new(what) });
    }

    fn mark_worker_left_or_lost(&mut self, worker: &Worker, state: WorkerState) {
        let what = match state {
            WorkerState::Left => What::WorkerLeft,
            WorkerState::Lost | WorkerState::Live => What::WorkerLost,
        };
        self.record_worker_change(what, &worker.id);
        self.registry.put(Worker { state, since_ms: self.applied_wall_time(), ..worker.clone() });
        self.clear_incarnation_state(&worker.id);
    }

    /// Drops the state of a worker process that no longer runs anything.
    fn clear_incarnation_state(&mut self, worker: &WorkerId) {
        self.finish_stopping_attempts_on(worker);
        self.draining.set_draining(worker, false);
        self.leases.set_process(worker, None);
        self.allocations.set_declared_resources(worker, Resources::NONE);
        self.registry.set_job_selection(worker, Selection::default());
        self.accounts.declare(worker, None);
    }

    pub(super) fn record_process_and_resources(&mut self, worker: &WorkerId, claim: &ProcessClaim) {
        self.leases.set_process(worker, Some(claim.id));
        self.allocations.set_declared_resources(worker, claim.resources.clone());
        self.registry.set_job_selection(worker, claim.selection.clone());
        if self.registry.get(worker).is_some_and(|it| it.serves == Serves::Commands) {
            self.accounts.declare(worker, claim.account.as_deref().cloned());
        }
        self.registry.invalidate_cached_capacity(worker);
    }

    fn is_running_with_fence(&self, job: JobId, fence: Fence) -> bool {
        self.jobs
            .get(&job)
            .is_some_and(|job| job.status == Status::Running && job.fence() == Some(fence))
    }

    /// Reserves space for the changes and events of a worker's jobs; there may be thousands.
    fn reserve_event_capacity(&mut self, worker: &Worker, events: &mut Vec<Event>) {
        self.changes.reserve(worker.running.len());
        events.reserve(worker.running.len());
    }

    /// Requeues a running job at its old position. A job with no attempts left fails instead, or
    /// waits if its wait is open.
    pub(super) fn requeue_or_fail_lost_job(
        &mut self,
        id: JobId,
        loss: LossReason<'_>,
        events: &mut Vec<Event>,
    ) {
        let Some(job) = self.jobs.get(&id) else { return };
        events.extend(withdrawal_event(job));
        let is_beside_wait = job.runs_beside_open_wait();
        if is_beside_wait && !self.repeats_lost_attempts() {
            self.suspend_if_attempt_began_wait(id);
            return;
        }
        let worker = job.worker().map_or("nobody", WorkerId::as_str);
        let (blame, fate, last) = match loss {
            LossReason::Released { why } => return self.requeue_or_fail_released(id, why, events),
            LossReason::Died { blame, cause: fate, last } => (blame, fate, last),
        };
        if job.options().is_at_most_once() && !is_planted(Bug::AtMostOnceRequeued) {
            return self.finish_job(
                id,
                unknown_outcome_failure(&format!("{WORKER}{worker} {fate}")),
                events,
            );
        }
        if blame == Blame::Prefetched {
            let error = format!("{WORKER}{worker} {fate}; {PREFETCHED}");
            self.requeue_for_retry(id, &End::decided(Status::Failed, &error), None);
            self.change_job(id, Job::refund_unstarted_attempt);
        } else if blame != Blame::Charged {
            let why = format!("{WORKER}{worker} {fate}");
            self.requeue_same_attempt(id, Some(&why), None);
            if blame == Blame::Unclear {
                self.change_job(id, Job::record_unattributed_crash);
            }
        } else {
            let (used, attempts_max) = (
                job.attempts_used(),
                job.attempt_limit_for_worker_deaths(self.limits.attempts_max),
            );
            let end = match last.take() {
                Some((counts, end)) if counts == (used, attempts_max) => end,
                Some(_) | None => {
                    let counts = format!("{used} of {attempts_max} attempts used");
                    End::decided(Status::Failed, &format!("{WORKER}{worker} {fate}; {counts}"))
                }
            };
            if used < attempts_max {
                self.requeue_for_retry(id, &end, None);
            } else if is_beside_wait {
                self.requeue_for_retry(id, &end, self.hold_before_repeat(job, None));
            } else {
                self.finish_job(id, end.clone(), events);
            }
            *last = Some(((used, attempts_max), end));
        }
        if is_beside_wait {
            self.seal_for_repeat(id);
        }
    }
}

pub(in crate::queue) fn is_valid_registration(new: &Registration) -> bool {
    let is_foreign = new.serves != Serves::Commands && new.worker.is_built_in();
    (1..=WORKER_SLOTS_MAX).contains(&new.slots)
        && !is_foreign
        && is_valid_queue_list(&new.serves)
        && new.tags.fault().is_none()
}

fn is_valid_claim(new: &Registration, claim: &ProcessClaim) -> bool {
    claim.resources.validation_error().or_else(|| claim.selection.validation_error()).is_none()
        && (claim.selection.is_empty() || new.serves == Serves::Commands)
        && claim.account.as_deref().is_none_or(|account| *account == account.truncated())
}

/// Returns whether the queue list is non-empty, free of duplicates and within the limit.
pub(in crate::queue) fn is_valid_queue_list(serves: &Serves) -> bool {
    match serves {
        Serves::Commands => true,
        Serves::Payloads(queues) => {
            let mut sorted: Vec<_> = queues.iter().collect();
            sorted.sort();
            sorted.dedup();
            (1..=WORKER_QUEUES_MAX).contains(&queues.len()) && sorted.len() == queues.len()
        }
    }
}

//! Grants long leases, and detaches, adopts and expires the attempts that have them.
//!
//! When an incarnation ends, its attempts with long leases are *detached*: they keep their status,
//! fence, unique key and limits, but no longer have a slot. A detached attempt ends with its
//! report, with its lease, or when its process registers without it. If the process still has the
//! attempt, the new incarnation *adopts* it. The log orders these events; only the first counts.

mod late_reports;

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::jobs::command::Event;
use crate::jobs::duration::format_ms;
use crate::jobs::job::Status;
use crate::jobs::lease::{
    ATTEMPTS_MAX, AUTO_AT_MOST_ONCE_MS, ForgetOutcome, LEASE_MS_MAX, LEASE_MS_MIN, Lease,
    LeaseView, ProcessClaim,
};
use crate::phrases::{RETURNED_WITHOUT_ATTEMPT, WAS_LOST};
use crate::queue::apply::workers::LossReason;
use crate::queue::index::leases::{Detachment, LeasedAttempt, Leases};
use crate::queue::index::suspects::{Blame, CrashEvidence};
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Fence, Index, JobId, Level, Millis, WorkerId};

impl Machine {
    pub(crate) fn leases(&self) -> &Leases {
        &self.leases
    }

    /// Returns the lease of jobs that set none.
    pub(crate) fn default_lease(&self) -> Lease {
        self.leases.default_lease()
    }

    /// Returns whether a worker is live and has declared that it obeys long leases.
    pub(crate) fn worker_supports_leases(&self, worker: &WorkerId) -> bool {
        self.leases.process_of(worker).is_some()
    }

    /// Returns the lease of a job's running or stopping attempt, if it is longer than 3 s.
    pub(crate) fn long_lease_of(&self, job: JobId) -> Option<LeaseView> {
        self.lease_view(self.leases.get(job)?)
    }

    /// Iterates over all long leases, those of detached attempts first.
    pub(crate) fn long_lease_views(&self) -> impl Iterator<Item = LeaseView> {
        let attached = self.leases.iter().filter(|attempt| attempt.detachment.is_none());
        self.leases
            .attempts_detached_after(Index(0))
            .chain(attached)
            .filter_map(|it| self.lease_view(it))
    }

    fn lease_view(&self, attempt: &LeasedAttempt) -> Option<LeaseView> {
        let LeasedAttempt { job, fence, ref worker, lease_ms, detachment } = *attempt;
        let detached_ms = detachment.map(|it| self.calendar.to_wall_time(it.at_ms));
        let stopping = self.stopping.get(job);
        let queue = stopping.map(|it| &it.queue).or_else(|| Some(&self.jobs.get(&job)?.queue))?;
        Some(LeaseView {
            job,
            queue: queue.clone(),
            fence,
            worker: worker.clone(),
            lease_ms,
            is_stopping: stopping.is_some(),
            detached_ms,
            expires_ms: detached_ms.map(|at| Millis(at.0.saturating_add(lease_ms))),
        })
    }

    /// Returns the lease that a running job should have at this age, if that is longer than its
    /// current lease.
    pub(crate) fn lease_ms_if_extension_due(&self, job: &Job, age_ms: u64) -> Option<u64> {
        let setup = job.options().setup.as_ref();
        let asked = setup.and_then(|setup| setup.lease);
        let min_ms = setup.and_then(|setup| setup.lease_min_ms).filter(|_| asked.is_none());
        let wanted_ms = match asked.unwrap_or(self.default_lease()) {
            Lease::Auto if job.options().is_at_most_once() && self.level >= Level::PLACEMENT => {
                AUTO_AT_MOST_ONCE_MS
            }
            lease @ (Lease::Auto | Lease::Fixed(_)) => lease.length_ms(age_ms),
        };
        let wanted_ms = wanted_ms.max(min_ms.unwrap_or_default());
        (wanted_ms > self.leases.get(job.id).map_or(LEASE_MS_MIN, |it| it.lease_ms))
            .then_some(wanted_ms)
    }

    /// Lengthens the lease of an attempt, if a worker that supports leases still holds it.
    pub(in crate::queue) fn extend_lease(&mut self, job: JobId, fence: Fence, lease_ms: u64) {
        let holds = |worker: &&WorkerId| {
            self.worker_supports_leases(worker)
                && self.registry.get(worker).is_some_and(|it| it.running.get(&fence) == Some(&job))
        };
        let Some(worker) = self.jobs.get(&job).and_then(|it| it.worker()).filter(holds) else {
            return;
        };
        let lease_ms = lease_ms.min(LEASE_MS_MAX);
        if lease_ms > self.leases.get(job).map_or(LEASE_MS_MIN, |it| it.lease_ms) {
            let worker = worker.clone();
            self.leases.put(LeasedAttempt { job, fence, worker, lease_ms, detachment: None });
        }
    }

    /// Detaches the attempts that may outlive a worker's incarnation: those with long leases, and
    /// those that `claim` keeps. Without a `crash`, losing them later costs no attempt.
    /// Returns the worker with its other attempts.
    pub(in crate::queue) fn detach_attempts(
        &mut self,
        worker: Arc<Worker>,
        claim: Option<&ProcessClaim>,
        crash: Option<CrashEvidence>,
    ) -> Arc<Worker> {
        let process = self.leases.process_of(&worker.id);
        let Some(process) = process.filter(|_| !is_planted(Bug::LeaseIgnored)) else {
            return worker;
        };
        let kept =
            claim.filter(|claim| claim.id == process).map(fences_kept_by_claim).unwrap_or_default();
        let blame = |id: JobId| {
            crash.zip(self.jobs.get(&id)).map_or(Blame::Spared, |(crash, job)| crash.blame_for(job))
        };
        let stopping = self.stopping.by_worker(&worker.id).map(|it| (it.fence, it.job));
        let all = worker.running.iter().map(|(fence, job)| (*fence, *job)).chain(stopping);
        let detached = all.filter_map(|(fence, job)| {
            let lease_ms = match self.leases.get(job) {
                Some(attempt) => attempt.detachment.is_none().then_some(attempt.lease_ms),
                None => kept.contains(&fence).then_some(LEASE_MS_MIN),
            }?;
            let detachment = Some(Detachment {
                index: self.applied,
                at_ms: self.now,
                process,
                owner: worker.owner,
                blame: blame(job),
            });
            Some(LeasedAttempt { job, fence, worker: worker.id.clone(), lease_ms, detachment })
        });
        for attempt in detached.collect::<Vec<_>>() {
            if worker.running.contains_key(&attempt.fence) {
                self.registry.release(&worker.id, attempt.fence);
            }
            self.leases.put(attempt);
        }
        self.registry.get(&worker.id).cloned().unwrap_or(worker)
    }

    /// Records a new incarnation's process, if it has declared one. The incarnation adopts the
    /// detached attempts that the process has kept, and the process's other attempts end.
    pub(in crate::queue) fn record_claim_and_adopt_attempts(
        &mut self,
        worker: &WorkerId,
        claim: Option<&ProcessClaim>,
        events: &mut Vec<Event>,
    ) {
        let Some(claim) = claim else { return };
        self.record_process_and_resources(worker, claim);
        let kept = fences_kept_by_claim(claim);
        let all = || self.leases.jobs_detached_from(worker, Some(claim.id));
        let is_ahead = |id: &JobId| self.jobs.get(id).is_some_and(|job| job.is_ahead());
        // The attempts that need a slot go first.
        let jobs = all().filter(|id| !is_ahead(id)).chain(all().filter(is_ahead));
        for job in jobs.collect::<Vec<_>>() {
            let Some(attempt) = self.leases.get(job).cloned() else { continue };
            if kept.contains(&attempt.fence) {
                self.adopt_detached_attempt(attempt);
            } else {
                self.end_detached_attempt(job, RETURNED_WITHOUT_ATTEMPT.text(), events);
            }
        }
    }

    /// Leaves the attempt detached if the worker could not be assigned its job now.
    fn adopt_detached_attempt(&mut self, attempt: LeasedAttempt) {
        let Some(worker) = self.registry.get(&attempt.worker) else { return };
        let LeasedAttempt { job: id, fence, .. } = attempt;
        let is_stopping = self.stopping.get(id).is_some();
        if is_stopping {
            self.transfer_stopping_attempt(id, worker.incarnation);
        } else if self.jobs.get(&id).is_some_and(|job| {
            (worker.has_slot() || job.is_ahead() && worker.has_room_ahead())
                && worker.takes(&job.class())
        }) {
            self.registry.hold(&attempt.worker, fence, id);
        } else {
            return;
        }
        self.leases.remove(id);
        if attempt.lease_ms > LEASE_MS_MIN {
            self.leases.put(LeasedAttempt { detachment: None, ..attempt });
        }
        if !is_stopping {
            self.extend_deadline_on_reconnect(id);
        }
    }

    /// Expires the lease of an attempt, if the attempt is still detached by the entry at `index`.
    pub(in crate::queue) fn expire_lease(
        &mut self,
        job: JobId,
        index: Index,
        events: &mut Vec<Event>,
    ) {
        if let Some(attempt) = self.attempt_detached_at_index(job, index) {
            let fate =
                format!("{WAS_LOST}, and the lease of {} expired", format_ms(attempt.lease_ms));
            self.end_detached_attempt(job, &fate, events);
        }
    }

    /// Returns a job's attempt if it has been detached since the entry at `index`.
    pub(crate) fn attempt_detached_at_index(
        &self,
        job: JobId,
        index: Index,
    ) -> Option<&LeasedAttempt> {
        self.leases.get(job).filter(|attempt| {
            attempt.detachment.is_some_and(|it| it.index == index)
                || is_planted(Bug::ExpiryIgnoresAdoption)
        })
    }

    /// Ends the attempts that are detached from a worker that the operator knows to be dead.
    pub(in crate::queue) fn end_dead_worker_attempts(
        &mut self,
        worker: &WorkerId,
        events: &mut Vec<Event>,
    ) -> ForgetOutcome {
        let jobs: Vec<_> =
            self.leases.jobs_detached_from(worker, None).take(ATTEMPTS_MAX).collect();
        match self.registry.get(worker).map(|known| known.state) {
            None if jobs.is_empty() => return ForgetOutcome::NotFound,
            Some(WorkerState::Live) if jobs.is_empty() => return ForgetOutcome::Live,
            Some(_) | None => {}
        }
        let by = self.by.as_ref().map_or(String::new(), |by| format!(" by {}", by.name));
        let fate = format!("{WAS_LOST}, and declared dead{by}");
        jobs.iter().for_each(|job| self.end_detached_attempt(*job, &fate, events));
        ForgetOutcome::Ended(jobs.len())
    }

    /// Detaches the attempts with long leases before a restore makes all workers leave. The workers
    /// of the old cluster may still be running them.
    pub(in crate::queue) fn detach_leased_for_restore(&mut self) {
        for worker in self.registry.iter().cloned().collect::<Vec<_>>() {
            self.detach_attempts(worker, None, None);
        }
    }

    /// Ends a detached attempt whose process no longer runs it. `fate` says what the worker did.
    fn end_detached_attempt(&mut self, job: JobId, fate: &str, events: &mut Vec<Event>) {
        let Some(attempt) = self.leases.get(job) else { return };
        let fence = attempt.fence;
        if self.jobs.get(&job).is_none_or(|job| job.status != Status::Running) {
            return self.finish_stopping_attempt(job, fence);
        }
        let blame = attempt.detachment.map_or(Blame::Charged, |it| it.blame);
        self.requeue_or_fail_lost_job(
            job,
            LossReason::Died { blame, cause: fate, last: &mut None },
            events,
        );
    }
}

fn fences_kept_by_claim(claim: &ProcessClaim) -> BTreeSet<Fence> {
    claim.kept.iter().map(|(_, fence)| *fence).collect()
}

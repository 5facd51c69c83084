//! Decides which submitted jobs the leader proposes.

use crate::jobs::command::{NotTaken, SubmitOutcome};
use crate::jobs::groups::RejectedGroups;
use crate::jobs::job::NewJob;
use crate::replica::access::children::check_entry_size;
use crate::replica::capacity::cycle_searches::{
    batch_needing_cycle_search, too_many_batches_rejection,
};
use crate::replica::core::Replica;
use crate::replica::outcomes::{atomic_submit_rejection, queue_full_error};
use crate::replica::waiters::{Submit, Waits};
use crate::types::{JobId, Ticks};
use crate::wire::message::{Refusal, Reply, Request};

impl<W> Replica<W> {
    pub(super) fn submit_coalesced_jobs(&mut self, jobs: Vec<(NewJob, W)>, arrived: Ticks) {
        let is_short = self.capacity_rejection().is_some();
        for (job, waiter) in jobs {
            match self.callers.credential_of(&waiter) {
                None => self.admit_and_buffer_job(job, waiter, arrived, is_short),
                Some(_) => self.handle_if_authorized(Request::SubmitJob(job), waiter, arrived),
            }
        }
    }

    /// Checks whether a job can be proposed. A job that passes uses up some of this turn's
    /// capacity. `is_short` says whether memory or disk space is low, which no proposal changes.
    fn admit_job(&mut self, job: &NewJob, is_short: bool) -> Result<(), Refusal> {
        if let Some(fault) = job.fault() {
            return Err(Refusal::invalid(fault));
        }
        if let Some(refusal) = self.job_rejection(job, is_short) {
            return Err(refusal);
        }
        if self.machine.has_no_room(job) && !self.capacity.try_admit_one_submit_per_tick(self.now) {
            return Err(queue_full_error());
        }
        self.charge_cycle_search_budget(job).map_or(Ok(()), Err)
    }

    /// Runs the checks that concern this job alone. They ignore the request's other jobs and this
    /// turn's budget.
    fn job_rejection(&self, job: &NewJob, is_short: bool) -> Option<Refusal> {
        (job.options.as_ref())
            .and_then(|options| {
                let placeholder = options.placeholder_error().map(Refusal::invalid);
                placeholder.or_else(|| self.level_too_low_rejection(options.level()))
            })
            .or_else(|| self.forbidden_reference_error(job))
            .or_else(|| is_short.then(|| self.capacity_rejection_for(job))?)
            .or_else(|| self.clock_ahead_rejection(job))
    }

    pub(super) fn submit(&mut self, job: NewJob, waiter: W, arrived: Ticks) {
        self.admit_and_buffer_job(job, waiter, arrived, self.capacity_rejection().is_some());
    }

    fn admit_and_buffer_job(&mut self, mut job: NewJob, waiter: W, arrived: Ticks, is_short: bool) {
        let Some(waiter) = self.reject_if_not_leader_or_timed_out(waiter, arrived) else { return };
        match self
            .record_submitter(&mut job, None, &waiter)
            .and_then(|()| self.admit_job(&job, is_short))
        {
            Ok(()) => self.buffer_jobs(Submit::Job { waiter, id: job.id }, [job], arrived),
            Err(refusal) => self.reject(waiter, refusal),
        }
    }

    pub(super) fn submit_batch(&mut self, jobs: Vec<NewJob>, waiter: W, arrived: Ticks) {
        let Some(waiter) = self.reject_if_not_leader_or_timed_out(waiter, arrived) else { return };
        let ids = jobs.iter().map(|job| job.id).collect();
        let (mut accepted, mut refused) = (jobs, Vec::new());
        refused.reserve_exact(accepted.len());
        let mut rejected = RejectedGroups::<Refusal>::new();
        let is_short = self.capacity_rejection().is_some();
        accepted.retain_mut(|job| {
            let denial = self.record_submitter(job, None, &waiter).err();
            let earlier = rejected.get(job).filter(|_| self.machine.is_new(job)).cloned();
            let refusal = denial.or(earlier).or_else(|| self.admit_job(job, is_short).err());
            if let Some(refusal) = refusal.as_ref().filter(|it| it.is_retryable()) {
                rejected.insert(job, refusal);
            }
            refused.push(refusal);
            refused.last().is_some_and(Option::is_none)
        });
        if accepted.is_empty() {
            let results = refused.into_iter().flatten().map(Err).collect();
            return self.respond(waiter, Reply::SubmittedBatch(results));
        }
        self.buffer_jobs(Submit::Batch { waiter, ids, refused }, accepted, arrived);
    }

    /// Proposes an atomic submit in its own entry. The jobs are accepted or rejected together.
    pub(super) fn submit_atomic(&mut self, mut jobs: Vec<NewJob>, waiter: W, arrived: Ticks) {
        let Some(waiter) = self.reject_if_not_leader_or_timed_out(waiter, arrived) else { return };
        let ids: Vec<JobId> = jobs.iter().map(|job| job.id).collect();
        if ids.is_empty() {
            return self.respond(waiter, Reply::SubmittedBatch(Vec::new()));
        }
        let array = jobs.first().and_then(|it| Some((it.id, it.options.as_ref()?.parent()?)));
        let recorded = jobs.iter_mut().zip(0..).try_for_each(|(job, at)| {
            let batch = job.options.as_ref().and_then(|it| it.batch);
            let parent = array.filter(|(id, _)| batch == Some(*id)).map(|(_, parent)| parent);
            self.record_submitter(job, parent, &waiter)
                .map_err(|refusal| Refusal { item: Some(at), ..refusal })
        });
        let recorded = recorded.and_then(|()| check_entry_size(&jobs));
        match recorded.and_then(|()| self.admit_atomic_submit(&jobs, &ids)) {
            Ok(()) => {
                let command = self.machine.atomic_submit_command(jobs);
                self.flush_buffered_then_propose(command, arrived, Waits::Atomic { waiter, ids });
            }
            Err(refusal) => self.reject(waiter, refusal),
        }
    }

    /// Like [`Replica::admit_job`], but for a whole request. The request counts as one submit when
    /// the queue is full, and has its own budget for cycle searches.
    fn admit_atomic_submit(&mut self, jobs: &[NewJob], ids: &[JobId]) -> Result<(), Refusal> {
        let reject = |position, outcome| {
            Err(atomic_submit_rejection(ids, &NotTaken { position, outcome }, &self.machine))
        };
        let mut faults = jobs.iter().map(NewJob::fault).enumerate();
        if let Some((position, fault)) = faults.find_map(|(at, fault)| Some((at, fault?))) {
            return reject(position, SubmitOutcome::Invalid(fault));
        }
        if let Some(position) = jobs.iter().position(|job| self.machine.has_no_room(job))
            && !self.capacity.try_admit_one_submit_per_tick(self.now)
        {
            return reject(position, SubmitOutcome::Exhausted);
        }
        let is_short = self.capacity_rejection().is_some();
        if let Some(refusal) = jobs.iter().find_map(|job| self.job_rejection(job, is_short)) {
            return Err(refusal);
        }
        let joined: Vec<JobId> = jobs.iter().filter_map(batch_needing_cycle_search).collect();
        if self.machine.is_too_much_to_join(&joined) {
            return Err(too_many_batches_rejection(joined));
        }
        Ok(())
    }
}

//! Makes retried jobs respect their prerequisites, from [`Level::ORDERING`] on.
//!
//! A retried job waits until its failed prerequisites are retried too. The rule depends only on the
//! state, so clients can split and order their requests freely. A prerequisite can be retried after
//! releasing its dependents, so every assignment rechecks the prerequisites.

use crate::jobs::dependencies::AfterFailed;
use crate::jobs::job::Status;
use crate::phrases;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{JobId, Level};

/// The prerequisites of a job that is being retried, as bits in the order of `after`.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::queue) struct UnmetPrerequisites {
    /// The prerequisites that are pending, running or stopping.
    pub(in crate::queue) unfinished: u64,
    /// The prerequisites that failed, were cancelled, or have an unknown result.
    pub(in crate::queue) failed: u64,
    /// A prerequisite in `failed` that was purged, and so can never complete.
    pub(in crate::queue) purged: Option<JobId>,
}

impl Job {
    /// Returns whether this job finished before the prerequisite at `bit` had completed.
    fn finished_before_prerequisite(&self, bit: usize, prerequisite: JobId) -> bool {
        // Below `Level::ORDERING`, a prerequisite that failed before the submit is recorded only in
        // the error text.
        let error = self.ending.as_ref().filter(|it| !it.reported).and_then(|it| it.error.as_ref());
        self.extra.as_ref().is_some_and(|extra| extra.waits >> bit & 1 == 1)
            || error
                .is_some_and(|error| phrases::is_legacy_error_for_prerequisite(error, prerequisite))
    }
}

impl Machine {
    /// Returns a prerequisite unless it was purged. A newer job with the same id is not the
    /// prerequisite.
    fn stored_prerequisite(&self, job: &Job, id: JobId) -> Option<&Job> {
        self.jobs.get(&id).map(|other| &**other).filter(|other| other.sequence < job.sequence)
    }

    /// Returns whether waiting for job `id` can ever end. `sequence` identifies the waiting job.
    pub(in crate::queue) fn is_awaitable_prerequisite(&self, id: JobId, sequence: u64) -> bool {
        let job = self.jobs.get(&id);
        if self.level < Level::ORDERING {
            return job.is_some_and(|job| !job.status.is_final() && job.sequence < sequence);
        }
        job.is_some_and(|job| job.status != Status::Completed) || self.has_unconfirmed_stop(id)
    }

    /// Returns the prerequisites of a job that are pending, running or stopping.
    pub(in crate::queue) fn unfinished_prerequisite_mask(&self, job: &Job) -> u64 {
        let is_unfinished = |id: JobId| {
            self.stored_prerequisite(job, id).is_some_and(|other| !other.status.is_final())
                || self.is_stopping(id)
        };
        let after = job.options().after.as_slice().iter().enumerate();
        after.filter(|(_, id)| is_unfinished(**id)).fold(0, |bits, (bit, _)| bits | 1 << bit)
    }

    /// Returns what a finished job must wait for when it is retried.
    pub(in crate::queue) fn unmet_prerequisites(&self, job: &Job) -> UnmetPrerequisites {
        let unfinished = self.unfinished_prerequisite_mask(job);
        let mut unmet = UnmetPrerequisites { unfinished, ..UnmetPrerequisites::default() };
        if self.level < Level::ORDERING
            || job.options().if_failed() == AfterFailed::Run
            || is_planted(Bug::RetrySkipsFailed)
        {
            return unmet;
        }
        let after = job.options().after.as_slice().iter().copied().enumerate();
        for (bit, id) in after.filter(|(bit, _)| unfinished >> bit & 1 == 0) {
            let kept = self.stored_prerequisite(job, id);
            let status = kept.map(|it| it.status).or_else(|| self.forgotten.get(id)?.status);
            if status.map_or_else(
                || job.finished_before_prerequisite(bit, id),
                |it| it != Status::Completed,
            ) {
                unmet.failed |= 1 << bit;
                unmet.purged = unmet.purged.or(kept.is_none().then_some(id));
            }
        }
        unmet
    }

    /// Returns whether a waiting job was retried after its prerequisite had failed. Such a job
    /// keeps waiting. The failure notification, which is recorded at `order`, can arrive after the
    /// retry. The notification is late if the prerequisite was still stopping or has many
    /// dependents.
    pub(in crate::queue) fn was_retried_after_failure_of(
        &self,
        id: JobId,
        failed: JobId,
        order: u64,
    ) -> bool {
        let Some(job) = self.jobs.get(&id) else { return false };
        let Some(retried_at) = job.constraints().retried_at else { return false };
        let Some(failed) = self.stored_prerequisite(job, failed) else { return false };
        job.options().if_failed() != AfterFailed::Run
            && (order < retried_at
                || failed.ending.as_ref().is_some_and(|it| it.order < retried_at))
    }

    /// Makes a retried callback wait for its batch again. Does nothing for any other job.
    pub(in crate::queue) fn make_callback_wait_again(&mut self, id: JobId) {
        let Some(job) = self.jobs.get(&id) else { return };
        let (Some(members), constraints) = (job.members(), job.constraints()) else { return };
        // A callback that was released below `Level::ORDERING` no longer counts its members.
        if members.released && !constraints.counts_members {
            return;
        }
        let awaits_retries = job.options().if_failed() != AfterFailed::Run
            && members.ended_badly() > 0
            && !constraints.has_lost_member;
        self.change_job(id, |job| {
            job.with_members(|members| members.released = false);
            job.modify_constraints(|it| it.awaits_retries = awaits_retries);
        });
        self.schedule_callback_if_batch_done(id);
    }

    /// Lets a pending job start regardless of its prerequisites, its batch and its start time.
    pub(in crate::queue) fn clear_start_conditions(&mut self, id: JobId) {
        self.change_job(id, |job| {
            if job.members().is_some_and(|members| !members.released) {
                job.release_callback(true);
            }
            job.with_extra(|extra| (extra.waits, extra.held_ms) = (0, None));
            job.modify_constraints(|it| it.ignores_after = true);
        });
    }

    /// Returns whether a job that is about to be assigned needs [`Machine::hold_if_not_startable`].
    pub(in crate::queue) fn needs_premature_start_check(&self, job: &Job) -> bool {
        self.level >= Level::ORDERING && (job.options().is_tied() || self.is_any_job_stopping())
    }

    /// Removes a job from its ready line if starting now would be premature. Returns whether it was
    /// removed.
    pub(in crate::queue) fn hold_if_not_startable(&mut self, id: JobId) -> bool {
        self.refresh_job_blocked_state(id);
        let Some(job) = self.jobs.get(&id) else { return false };
        let constraints = job.constraints();
        if !constraints.ignores_after {
            // The other policies release a job only after its prerequisites complete. Completed
            // prerequisites cannot be retried.
            let runs_after_failure = job.options().if_failed() == AfterFailed::Run;
            let waits = if runs_after_failure { self.unfinished_prerequisite_mask(job) } else { 0 };
            let has_unfinished_member = constraints.counts_members
                && (job.members().is_some_and(|members| members.open > 0)
                    || self.has_stopping_member(job));
            if waits != 0 {
                self.change_job(id, |job| job.with_extra(|extra| extra.waits = waits));
            }
            if has_unfinished_member {
                self.make_callback_wait_again(id);
            }
        }
        self.jobs.get(&id).is_some_and(|job| job.is_held())
    }

    /// Fails the jobs that were waiting for a retry of a purged job. A purged job can never be
    /// retried.
    pub(in crate::queue) fn fail_dependents_of_purged(&mut self, job: &Job) {
        if self.level < Level::ORDERING || job.status == Status::Completed {
            return;
        }
        if !self.has_unconfirmed_stop(job.id) {
            self.schedule_dependents_notification(job.id, job.status, None);
        }
        let Some(id) = job.options().batch else { return };
        let is_affected = |callback: &Job| {
            callback.status != Status::Completed
                && callback.members().is_some()
                && !callback.constraints().has_lost_member
        };
        if self.stored_prerequisite(job, id).is_some_and(is_affected) {
            self.change_job(id, |callback| {
                callback.modify_constraints(|it| {
                    (it.has_lost_member, it.awaits_retries) = (true, false);
                });
            });
            self.schedule_callback_if_batch_done(id);
        } else if job.is_array() {
            // The callback may have been waiting for the array's elements to stop.
            self.schedule_callback_if_batch_done(id);
        }
    }
}

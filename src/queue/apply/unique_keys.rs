//! Acquires and releases unique keys.
//!
//! A job with [`UniqueUntil::Started`] releases its key at its first start, but remains the key's
//! *user* until it finishes. The key's next holder waits for the user, so the two never overlap.

use crate::jobs::command::{SubmitOutcome, Untied};
use crate::jobs::job::{NewJob, Status};
use crate::jobs::options::{Options, UniqueUntil};
use crate::queue::index::unique_keys::{Lock, Place};
use crate::queue::job;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::types::{JobId, Level, Millis, QueueName};

/// Returns the unique key that a job holds or uses until it ends. Returns `None` for a timed key.
#[must_use]
pub fn held_until_end(job: &Job) -> Option<Place> {
    let options = job.options();
    let key = options.unique.as_ref().filter(|_| options.unique_for_ms.is_none())?;
    Some((job.queue.clone(), key.clone()))
}

impl Machine {
    /// Returns the holder of the key in these options.
    pub(in crate::queue) fn unique_key_holder_for(
        &self,
        queue: &QueueName,
        options: &Options,
    ) -> Option<JobId> {
        let key = options.unique.as_ref()?;
        let place = (queue.clone(), key.clone());
        // Only a job that is itself unique until it starts may queue up behind the key's user.
        let is_exclusive = options.unique_until == UniqueUntil::Finished;
        let user = || self.uniques.job_that_released_key(&place).filter(|_| is_exclusive);
        self.uniques.holder(&place, self.now).or_else(user)
    }

    /// Returns the other job that released this job's unique key and has not finished.
    pub(in crate::queue) fn started_job_with_same_key(&self, job: &Job) -> Option<JobId> {
        self.uniques.job_that_released_key(&held_until_end(job)?).filter(|user| *user != job.id)
    }

    /// Turns a job that has started from its key's holder into the key's user.
    pub(in crate::queue) fn release_key_on_start(&mut self, id: JobId) {
        let Some(place) = self.jobs.get(&id).and_then(|job| held_until_end(job)) else { return };
        self.unlock_unique_key(id);
        self.uniques.mark_key_released(place, id);
    }

    /// Checks whether a new job may take its unique key. Returns the pending jobs to replace: the
    /// key's holder, and its user.
    pub(in crate::queue) fn jobs_to_replace(
        &self,
        new: &NewJob,
        options: &Options,
    ) -> Result<[Option<JobId>; 2], SubmitOutcome> {
        let holder = self.key_holder_to_replace(new, options)?;
        match self.retrying_job_to_replace(&new.queue, options).filter(|user| Some(*user) != holder)
        {
            Some(user) if self.has_dependents_or_batch(user) => {
                match self.has_same_content_as_holder(user, new, options) {
                    true => Ok([holder, None]),
                    false => Err(SubmitOutcome::Untied(Untied::HolderAwaited(user))),
                }
            }
            user => Ok([holder, user]),
        }
    }

    /// Returns the key's user if it waits for another attempt and a new job asks to replace it. A
    /// job that names the user as a prerequisite asks to run after it instead.
    pub(super) fn retrying_job_to_replace(
        &self,
        queue: &QueueName,
        options: &Options,
    ) -> Option<JobId> {
        if !options.replace || self.level < Level::RESILIENCE {
            return None;
        }
        let user = self.uniques.job_that_released_key(&(queue.clone(), options.unique.clone()?))?;
        let is_pending = self.status_of(user) == Some(Status::Pending);
        (is_pending && !options.after.contains(user)).then_some(user)
    }

    /// Returns whether cancelling a job would affect its dependents or its batch. Such a job is not
    /// replaced.
    fn has_dependents_or_batch(&self, id: JobId) -> bool {
        self.dependencies.has_waiters(id)
            || self.jobs.get(&id).is_some_and(|job| job.options().hold || job.batch().is_some())
    }

    fn key_holder_to_replace(
        &self,
        new: &NewJob,
        options: &Options,
    ) -> Result<Option<JobId>, SubmitOutcome> {
        let Some(holder) = self.unique_key_holder_for(&new.queue, options) else { return Ok(None) };
        if !options.replace {
            if self.level >= Level::ORDERING
                && !self.key_holder_has_all_dependencies_of(holder, new, options)
            {
                return Err(SubmitOutcome::Untied(Untied::HolderNotTied(holder)));
            }
            return Err(SubmitOutcome::Taken(holder));
        }
        let is_awaited = self.has_dependents_or_batch(holder) || options.after.contains(holder);
        let why = match self.status_of(holder) {
            Some(Status::Pending) if is_awaited => Untied::HolderAwaited(holder),
            Some(Status::Pending) => return Ok(Some(holder)),
            Some(Status::Failed | Status::Cancelled) => return Ok(None),
            Some(Status::Running) => Untied::HolderRuns(holder),
            Some(Status::Completed) | None => Untied::HolderEnded(holder),
        };
        // An identical job is a plain duplicate, not an error. Duplicates are common when a user
        // resubmits a corrected file.
        let is_same = self.has_same_content_as_holder(holder, new, options);
        Err(if is_same { SubmitOutcome::Taken(holder) } else { SubmitOutcome::Untied(why) })
    }

    /// Returns whether the key's holder can substitute for the new job. The holder must have the
    /// new job's prerequisites and batch.
    fn key_holder_has_all_dependencies_of(
        &self,
        holder: JobId,
        new: &NewJob,
        options: &Options,
    ) -> bool {
        if options.after.is_empty() && options.batch.is_none() && !options.hold {
            return true;
        }
        let Some(held) = self.jobs.get(&holder).map(|job| job.options()) else {
            return self.has_same_content_as_holder(holder, new, options);
        };
        options.after.as_slice().iter().all(|id| held.after.contains(*id))
            && (options.after.is_empty() || options.if_failed() == held.if_failed())
            && options.batch.is_none_or(|callback| held.batch == Some(callback))
            && (held.hold || !options.hold)
    }

    fn has_same_content_as_holder(&self, holder: JobId, new: &NewJob, options: &Options) -> bool {
        let (kind, body) = job::pack(&new.body);
        let body = body.here().expect("what was packed now is in memory");
        [false, true].into_iter().any(|replace| {
            let options = Options { replace, ..options.clone() };
            self.content_hash(holder)
                == Some(job::job_content(&new.queue, kind, &body, Some(&options)))
        })
    }

    /// Acquires the key of an unfinished job, unless the key is held for a fixed period.
    pub(in crate::queue) fn lock_key_until_job_ends(&mut self, job: &Job) {
        let Some(place) = held_until_end(job).filter(|_| !job.status.is_final()) else { return };
        match job.constraints().has_released_key {
            true => self.uniques.mark_key_released(place, job.id),
            false => self.uniques.lock(place, Lock { job: job.id, until: None }),
        }
    }

    /// Acquires a new job's key for `unique_for_ms`.
    pub(in crate::queue) fn acquire_timed_unique_key(&mut self, job: &Job) {
        let options = job.options();
        if let (Some(key), Some(ms)) = (&options.unique, options.unique_for_ms) {
            let until = Some(Millis(self.now.0.saturating_add(ms)));
            let place = (job.queue.clone(), key.clone());
            self.uniques.lock(place, Lock { job: job.id, until });
        }
    }

    /// Releases a unique key, unless the job no longer holds that key.
    pub(in crate::queue) fn unlock_unique_key(&mut self, id: JobId) {
        let Some(job) = self.jobs.get(&id) else { return };
        let Some(key) = job.options().unique.clone() else { return };
        let place = (job.queue.clone(), key);
        if self.uniques.holder(&place, self.now) == Some(id) {
            self.uniques.unlock(&place);
        }
    }

    /// Releases a finished job's unique key, unless the key is timed.
    pub(in crate::queue) fn unlock_key_of_finished_job(&mut self, id: JobId) {
        // Skip the job lookup in the common case that no keys are held.
        if self.uniques.is_empty() {
            return;
        }
        let Some(place) = self.jobs.get(&id).and_then(|job| held_until_end(job)) else { return };
        let holder = self.uniques.holder(&place, self.now);
        if holder == Some(id) {
            self.uniques.unlock(&place);
        } else if self.uniques.job_that_released_key(&place) == Some(id) {
            self.uniques.remove_released_key_record(&place);
            holder.into_iter().for_each(|successor| self.refresh_job_blocked_state(successor));
        }
    }
}

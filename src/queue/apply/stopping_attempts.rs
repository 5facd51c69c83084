//! Attempts that were cancelled or expired, but whose processes may still be running.
//!
//! From [`Level::ORDERING`] on, such an attempt still counts toward the limits of its queue and
//! group, holds its unique key and blocks its dependents. The attempt ends when its worker confirms
//! the stop or goes away. The leader can also expire the attempt. The record is separate from the
//! job, which may be retried or purged meanwhile. From [`Level::RESILIENCE`] on, the attempt also
//! occupies its worker's slot.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::jobs::job::Status;
use crate::queue::apply::timeouts::stop_grace_ms;
use crate::queue::calls::Cascades;
use crate::queue::digest::{Fold, Sum};
use crate::queue::index::unique_keys::Place;
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{
    Fence, GroupName, Incarnation, JobId, Level, Millis, QueueName, UniqueKey, WorkerId,
};

/// The size of one record for the purposes of the resident limit.
const ATTEMPT_BYTES: u64 = 768;

/// When a worker leaves, at most this many of its attempts are ended. The rest expire later.
const ENDED_PER_WORKER_MAX: usize = 1024;

/// How often a blocked job checks whether the blocking attempt has expired.
const RECHECK_MS: u64 = 1000;

/// The same for a job that a cascade blocks, which has no deadline.
const CASCADE_RECHECK_MS: u64 = 5000;

const FIRST_ID: JobId = JobId([0; 16]);

/// A withdrawn attempt whose worker has not yet confirmed the stop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoppingAttempt {
    pub(crate) job: JobId,
    pub(crate) fence: Fence,
    pub(crate) worker: WorkerId,
    pub(crate) incarnation: Incarnation,
    pub(crate) queue: QueueName,
    pub(crate) key: Option<UniqueKey>,
    /// The callback of the job's batch.
    pub(crate) batch: Option<JobId>,
    pub(crate) withdrawn_ms: Millis,
    pub(crate) deadline_ms: Millis,
    pub(crate) group: Option<GroupName>,
}

impl StoppingAttempt {
    fn unique_key(&self) -> Option<Place> {
        self.key.clone().map(|key| (self.queue.clone(), key))
    }

    fn digest_hash(&self) -> u128 {
        Fold::new(b's')
            .id(&self.job.0)
            .fence(self.fence)
            .bytes(self.worker.as_str().as_bytes())
            .u64(self.incarnation.0)
            .bytes(self.queue.as_str().as_bytes())
            .bytes(self.key.as_ref().map_or("", UniqueKey::as_str).as_bytes())
            .u8(u8::from(self.batch.is_some()))
            .id(&self.batch.unwrap_or(FIRST_ID).0)
            .millis(self.withdrawn_ms)
            .millis(self.deadline_ms)
            .bytes(self.group.as_ref().map_or("", GroupName::as_str).as_bytes())
            .finish()
    }
}

/// All stopping attempts. A job has at most one stopping attempt, because the job cannot start
/// again until that attempt ends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoppingAttempts {
    attempts: OrdMap<JobId, StoppingAttempt>,
    by_deadline: OrdMap<(Millis, JobId), ()>,
    by_worker: OrdMap<(WorkerId, Millis, JobId), ()>,
    /// The number of attempts of each incarnation. No count is 0.
    counts: OrdMap<(WorkerId, Incarnation), u32>,
    by_key: OrdMap<(Place, JobId), ()>,
    by_batch: OrdMap<(JobId, JobId), ()>,
    sum: Sum,
}

impl StoppingAttempts {
    pub(crate) fn is_empty(&self) -> bool {
        self.attempts.is_empty()
    }

    pub(crate) fn get(&self, job: JobId) -> Option<&StoppingAttempt> {
        self.attempts.get(&job)
    }

    /// Iterates in order of job id.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &StoppingAttempt> {
        self.attempts.values()
    }

    /// Iterates in order of deadline.
    pub(in crate::queue) fn by_deadline(&self) -> impl Iterator<Item = &StoppingAttempt> {
        self.by_deadline.keys().filter_map(|(_, job)| self.get(*job))
    }

    /// Iterates over the attempts of one worker, the latest deadline first.
    pub(in crate::queue) fn by_worker(
        &self,
        worker: &WorkerId,
    ) -> impl Iterator<Item = &StoppingAttempt> {
        let first = (worker.clone(), Millis(0), FIRST_ID);
        let last = (worker.clone(), Millis(u64::MAX), JobId([u8::MAX; 16]));
        self.by_worker.range(first..=last).rev().filter_map(|((.., job), ())| self.get(*job))
    }

    /// Returns a stopping member of a batch.
    pub(in crate::queue) fn first_in_batch(&self, callback: JobId) -> Option<&StoppingAttempt> {
        let ((batch, job), ()) = self.by_batch.range((callback, FIRST_ID)..).next()?;
        self.get(*job).filter(|_| *batch == callback)
    }

    /// Iterates over the callbacks of the batches that have a stopping member.
    fn batch_ids(&self) -> impl Iterator<Item = JobId> {
        let first = self.by_batch.keys().next().map(|(batch, _)| *batch);
        std::iter::successors(first, move |previous: &JobId| {
            let rest = self.by_batch.range((*previous, JobId([u8::MAX; 16]))..);
            rest.map(|((batch, _), ())| *batch).find(|batch| batch != previous)
        })
    }

    /// Returns the stopping attempt that blocks a job. The attempt belongs either to this job or to
    /// a job with the same unique key.
    pub(in crate::queue) fn blocker_of(&self, job: &Job) -> Option<&StoppingAttempt> {
        self.get(job.id).or_else(|| {
            let place = (job.queue.clone(), job.options().unique.clone()?);
            let ((held, other), ()) = self.by_key.range((place.clone(), FIRST_ID)..).next()?;
            self.get(*other).filter(|_| *held == place)
        })
    }

    pub(in crate::queue) fn accounted_bytes(&self) -> u64 {
        self.attempts.len() as u64 * ATTEMPT_BYTES
    }

    /// Returns the contribution to the digest.
    pub(in crate::queue) fn digest_sum(&self) -> u128 {
        self.sum.value()
    }

    fn insert(&mut self, attempt: StoppingAttempt) {
        let job = attempt.job;
        self.sum.add(attempt.digest_hash());
        self.by_deadline.insert((attempt.deadline_ms, job), ());
        self.by_worker.insert((attempt.worker.clone(), attempt.deadline_ms, job), ());
        *self.counts.entry((attempt.worker.clone(), attempt.incarnation)).or_default() += 1;
        self.by_key.extend(attempt.unique_key().map(|place| ((place, job), ())));
        self.by_batch.extend(attempt.batch.map(|callback| ((callback, job), ())));
        let former = self.attempts.insert(job, attempt);
        assert!(former.is_none(), "job {job} has two stopping attempts");
    }

    fn remove(&mut self, job: JobId) -> Option<StoppingAttempt> {
        let attempt = self.attempts.remove(&job)?;
        self.sum.take(attempt.digest_hash());
        self.by_deadline.remove(&(attempt.deadline_ms, job));
        self.by_worker.remove(&(attempt.worker.clone(), attempt.deadline_ms, job));
        let owner = (attempt.worker.clone(), attempt.incarnation);
        if let Some(count @ 2..) = self.counts.remove(&owner) {
            self.counts.insert(owner, count - 1);
        }
        if let Some(place) = attempt.unique_key() {
            self.by_key.remove(&(place, job));
        }
        if let Some(callback) = attempt.batch {
            self.by_batch.remove(&(callback, job));
        }
        Some(attempt)
    }
}

impl Machine {
    pub(crate) fn stopping_attempts(&self) -> &StoppingAttempts {
        &self.stopping
    }

    pub(crate) fn cascades(&self) -> &Cascades {
        &self.cascades
    }

    pub(in crate::queue) fn is_any_job_stopping(&self) -> bool {
        !self.stopping.is_empty() || !self.cascades.is_empty()
    }

    /// Returns whether a job has a stopping attempt, or children that may still be stopping.
    pub(in crate::queue) fn has_unconfirmed_stop(&self, id: JobId) -> bool {
        self.stopping.get(id).is_some() || self.cascades.get(id).is_some()
    }

    /// Returns whether a job is stopping, or is an array with a stopping element.
    pub(in crate::queue) fn is_stopping(&self, id: JobId) -> bool {
        self.has_unconfirmed_stop(id) || self.is_stopping_array(id)
    }

    /// Like [`Machine::stopping_batch_member`], but also counts a member's stopping children.
    pub(in crate::queue) fn has_stopping_member(&self, callback: &Job) -> bool {
        let has_cancelled = callback.members().is_some_and(|it| it.cancelled > 0);
        let mut batches = self.cascades.batch_ids().take_while(|_| has_cancelled);
        self.stopping_batch_member(callback).is_some()
            || self.cascades.first_in_batch(callback.id).is_some()
            || batches.any(|id| self.is_cancelled_array_in(id, callback))
    }

    fn is_cancelled_array_in(&self, id: JobId, callback: &Job) -> bool {
        self.jobs.get(&id).is_some_and(|job| {
            job.is_array()
                && job.status == Status::Cancelled
                && job.options().batch == Some(callback.id)
                && job.sequence > callback.sequence
        })
    }

    /// Returns a stopping member of a batch, or a stopping element of a cancelled array in it.
    pub(in crate::queue) fn stopping_batch_member(
        &self,
        callback: &Job,
    ) -> Option<&StoppingAttempt> {
        let own = self.stopping.first_in_batch(callback.id);
        if own.is_some() || self.level < Level::PLACEMENT || callback.members()?.cancelled == 0 {
            return own;
        }
        let array =
            self.stopping.batch_ids().find(|id| self.is_cancelled_array_in(*id, callback))?;
        self.stopping.first_in_batch(array)
    }

    /// Returns how many of a worker's slots are occupied by stopping attempts.
    pub(in crate::queue) fn slots_held_by_stopping_attempts(&self, worker: &Worker) -> u32 {
        if self.stopping.is_empty()
            || self.level < Level::RESILIENCE
            || worker.state != WorkerState::Live
        {
            return 0;
        }
        self.stopping.counts.get(&(worker.id.clone(), worker.incarnation)).copied().unwrap_or(0)
    }

    /// Returns how many of a worker's slots are occupied by running or stopping attempts.
    pub(crate) fn occupied_slots(&self, worker: &Worker) -> u32 {
        self.slots_held_by(worker).min(worker.slots)
    }

    /// Like [`Machine::occupied_slots`], but also counts the attempts beyond the slots. They were
    /// assigned ahead, or the level has just risen.
    pub(in crate::queue) fn slots_held_by(&self, worker: &Worker) -> u32 {
        let running = u32::try_from(worker.running.len()).unwrap_or(u32::MAX);
        let others = self.slots_held_by_stopping_attempts(worker)
            + self.allocations.slots_used_beyond_one_per_attempt(&worker.id);
        running.saturating_add(others)
    }

    /// Like [`Worker::is_free`], but also counts stopping attempts.
    pub(in crate::queue) fn has_free_slot_counting_stopping(&self, worker: &Worker) -> bool {
        worker.is_free() && self.occupied_slots(worker) < worker.slots
    }

    /// Records the withdrawal of a running job's attempt.
    pub(in crate::queue) fn mark_attempt_stopping(&mut self, id: JobId) {
        if self.level < Level::ORDERING || is_planted(Bug::CancelFreesAtOnce) {
            return;
        }
        let Some(job) = self.jobs.get(&id).filter(|job| job.status == Status::Running) else {
            return;
        };
        let Some(run) = &job.run else { return };
        let options = job.options();
        // The worker may not learn of the withdrawal before its lease ends.
        let lease_ms = self.leases.get(id).map_or(0, |attempt| attempt.lease_ms);
        // A later incarnation may have adopted the attempt.
        let holder =
            self.registry.get(&run.worker).filter(|it| it.running.contains_key(&run.fence));
        self.add_stopping_attempt(StoppingAttempt {
            job: id,
            fence: run.fence,
            worker: run.worker.clone(),
            incarnation: holder.map_or(run.incarnation, |worker| worker.incarnation),
            queue: job.queue.clone(),
            key: options.unique.clone(),
            batch: options.batch,
            withdrawn_ms: self.now,
            deadline_ms: Millis(self.now.0.saturating_add(stop_grace_ms(options) + lease_ms)),
            group: job.group().cloned(),
        });
    }

    pub(in crate::queue) fn add_stopping_attempt(&mut self, attempt: StoppingAttempt) {
        self.update_stopping_counts(&attempt, |count| count + 1);
        self.stopping.insert(attempt);
    }

    /// Passes a stopping attempt to the incarnation that has adopted it.
    pub(in crate::queue) fn transfer_stopping_attempt(
        &mut self,
        id: JobId,
        incarnation: Incarnation,
    ) {
        if let Some(attempt) = self.stopping.remove(id) {
            self.stopping.insert(StoppingAttempt { incarnation, ..attempt });
        }
    }

    fn update_stopping_counts(&mut self, attempt: &StoppingAttempt, change: fn(u64) -> u64) {
        self.indexes.update_queue_stopping_count(&attempt.queue, change);
        if let Some(batch) = attempt.batch {
            self.indexes.update_array_stopping_count(batch, attempt.job, change);
        }
        self.change_group(&attempt.queue, attempt.group.as_ref(), |it| {
            it.update_stopping_count(change)
        });
    }

    /// Ends a stopping attempt and releases its resources. Does nothing for any other attempt.
    pub(in crate::queue) fn finish_stopping_attempt(&mut self, id: JobId, fence: Fence) {
        if self.stopping.get(id).is_none_or(|attempt| attempt.fence != fence) {
            return;
        }
        let Some(attempt) = self.stopping.remove(id) else { return };
        self.leases.remove(id);
        self.allocations.remove(id);
        self.registry.invalidate_cached_capacity(&attempt.worker);
        self.update_stopping_counts(&attempt, |count| count - 1);
        self.release_after_stop(id, attempt.unique_key(), attempt.batch);
    }

    /// Releases what has waited for a job's attempt or its children to stop.
    pub(in crate::queue) fn release_after_stop(
        &mut self,
        id: JobId,
        key: Option<Place>,
        batch: Option<JobId>,
    ) {
        if self.has_unconfirmed_stop(id) {
            return;
        }
        self.resume_cascade(id);
        let (status, parent) = match self.jobs.get(&id) {
            Some(job) => (job.status, job.options().parent()),
            None => (self.status_of(id).unwrap_or(Status::Cancelled), None),
        };
        match status {
            // The job was retried, so its dependents wait for the new attempt.
            Status::Pending | Status::Running => self.refresh_job_blocked_state(id),
            Status::Completed | Status::Failed | Status::Cancelled => {
                self.schedule_dependents_notification(id, status, parent);
            }
        }
        if let Some(holder) = key.and_then(|it| self.uniques.holder(&it, self.now)) {
            self.refresh_job_blocked_state(holder);
        }
        if let Some(callback) = batch {
            self.schedule_callback_if_batch_done(callback);
            self.notify_dependents_if_array_stopped(callback);
        }
    }

    /// Ends the stopping attempts of a worker whose incarnation is over, unless they are detached.
    pub(in crate::queue) fn finish_stopping_attempts_on(&mut self, worker: &WorkerId) {
        let attached =
            self.stopping.by_worker(worker).filter(|it| self.leases.detachment(it.job).is_none());
        let attempts = attached.take(ENDED_PER_WORKER_MAX);
        let attempts: Vec<_> = attempts.map(|attempt| (attempt.job, attempt.fence)).collect();
        for (job, fence) in attempts {
            self.finish_stopping_attempt(job, fence);
        }
    }

    /// Blocks a pending job if a stopping attempt conflicts with the job, or if another job is
    /// using its unique key. Unblocks the job otherwise.
    ///
    /// Ending an attempt immediately unblocks only two jobs: the attempt's own job and the holder
    /// of the unique key. Other jobs are checked again at the attempt's deadline. This limits the
    /// work per entry.
    pub(in crate::queue) fn refresh_job_blocked_state(&mut self, id: JobId) {
        let Some(job) = self.jobs.get(&id).filter(|job| job.status == Status::Pending) else {
            return;
        };
        let soonest = Millis(self.now.0.saturating_add(RECHECK_MS));
        let until = self.stopping.blocker_of(job).map(|attempt| attempt.deadline_ms.max(soonest));
        let later = Millis(self.now.0.saturating_add(CASCADE_RECHECK_MS));
        let until = until.or_else(|| self.cascades.blocker_of(job).map(|_| later));
        let block = (until, self.started_job_with_same_key(job).is_some());
        let constraints = job.constraints();
        if block != (constraints.blocked_until_ms, constraints.awaits_key) {
            self.change_job(id, |job| {
                job.modify_constraints(|it| (it.blocked_until_ms, it.awaits_key) = block);
            });
        }
    }
}

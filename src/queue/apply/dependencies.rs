//! Links jobs to their prerequisites and batches, and propagates results.

use crate::jobs::command::{CloseOutcome, Event, SubmitOutcome, Untied};
use crate::jobs::dependencies::workflow::purged_input_error;
use crate::jobs::dependencies::{AfterFailed, Members};
use crate::jobs::job::{NewJob, Status};
use crate::jobs::options::Options;
use crate::phrases::{BATCH_FAILED, OLD_PREREQUISITE, PREREQUISITE};
use crate::queue::apply::entry_jobs::EntryJobs;
use crate::queue::apply::retry_ordering::UnmetPrerequisites;
use crate::queue::index::cycles::SearchLimitExceeded;
use crate::queue::index::dependencies::{CYCLE_JOBS_MAX, DEPENDENTS_PER_ENTRY, Dependencies, Due};
use crate::queue::job::{End, Job};
use crate::queue::machine::Machine;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{JobId, Level};

/// A cycle search that visits fewer jobs is cheap enough to run for every retried job of an entry.
const SMALL_SEARCH_VISITS: usize = 16;

/// The state of a new job's prerequisites.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::queue) struct Prerequisites {
    /// A bit for each prerequisite that the job waits for.
    pub(in crate::queue) waits: u64,
    /// A prerequisite that has already failed or been cancelled.
    failed: Option<(JobId, Status)>,
}

impl Machine {
    #[must_use]
    pub fn dependencies(&self) -> &Dependencies {
        &self.dependencies
    }

    /// Validates a new job's prerequisites and batch. If a prerequisite is missing, `entry` shows
    /// whether it is unknown or part of a cycle.
    pub(in crate::queue) fn resolve_prerequisites(
        &mut self,
        new: &NewJob,
        options: &Options,
        entry: &EntryJobs<'_>,
    ) -> Result<Prerequisites, SubmitOutcome> {
        let mut resolved = Prerequisites::default();
        // After a retry, the job must still wait for its incomplete prerequisites.
        let remembers = self.level >= Level::ORDERING && options.if_failed() != AfterFailed::Run;
        let mut missed = 0;
        for (bit, id) in options.after.as_slice().iter().enumerate() {
            let status = self.status_of(*id).filter(|_| !self.is_hidden_from_caller(*id));
            let Some(status) = status else {
                return Err(unknown_prerequisite_error(new.id, *id, entry));
            };
            match status {
                Status::Pending | Status::Running if is_planted(Bug::AfterIgnored) => {}
                Status::Pending | Status::Running => resolved.waits |= 1 << bit,
                Status::Completed => {
                    resolved.waits |= u64::from(self.cascades.get(*id).is_some()) << bit
                }
                Status::Failed | Status::Cancelled if self.is_stopping(*id) => {
                    resolved.waits |= 1 << bit
                }
                Status::Failed | Status::Cancelled => {
                    resolved.failed = resolved.failed.or(Some((*id, status)));
                    missed |= u64::from(remembers) << bit;
                }
            }
        }
        let unfinished = resolved.waits;
        resolved.waits |= missed;
        let Some(callback) = options.batch else { return Ok(resolved) };
        let job = self.jobs.get(&callback).filter(|_| !self.is_hidden_from_caller(callback));
        let job = job.ok_or(SubmitOutcome::Untied(Untied::NoBatch(callback)))?;
        let members = job.members().ok_or(SubmitOutcome::Untied(Untied::NotABatch(callback)))?;
        if job.status.is_final() || members.released || members.is_done() {
            return Err(SubmitOutcome::Untied(Untied::BatchEnded(callback)));
        }
        let fault = job.error_unless_next_array_element(new);
        if let Some(fault) = fault.or_else(|| self.invalid_element_of_call_error(job, new, options))
        {
            return Err(SubmitOutcome::Invalid(fault));
        }
        match self.find_cycle(callback, options.after.as_slice(), unfinished) {
            Ok(None) => Ok(resolved),
            Ok(Some(id)) => Err(SubmitOutcome::Invalid(member_cycle_error(new.id, callback, id))),
            Err(SearchLimitExceeded) => Err(SubmitOutcome::Invalid(format!(
                "more than {CYCLE_JOBS_MAX} jobs are waiting for batch {callback} to finish, so a \
                 job that joins the batch now cannot have prerequisites"
            ))),
        }
    }

    /// Counts a new job in its batch. If a prerequisite has failed, applies the job's failure
    /// policy.
    pub(in crate::queue) fn join_batch_and_propagate_failure(
        &mut self,
        id: JobId,
        resolved: Prerequisites,
        events: &mut Vec<Event>,
    ) {
        let Some(job) = self.jobs.get(&id) else { return };
        let (batch, policy) = (job.batch(), job.options().if_failed());
        let counted = u64::from(!is_planted(Bug::BatchEarly));
        self.update_batch_member_counts(batch, |members| members.open += counted);
        if let Some((callback, _)) = batch {
            self.close_array_if_fully_submitted(callback);
        }
        if let Some((other, status)) = resolved.failed {
            self.apply_failure_policy(id, policy, other, status, events);
        }
    }

    /// Searches `waits` for a prerequisite that depends on `job`, directly or indirectly.
    fn find_cycle(
        &mut self,
        job: JobId,
        after: &[JobId],
        waits: u64,
    ) -> Result<Option<JobId>, SearchLimitExceeded> {
        // A job that waits for nothing cannot be part of a cycle.
        let is_tied = |id: &JobId| {
            let of = |job: &Job| job.waits() != 0 || job.members().is_some_and(|it| !it.released);
            *id == job || self.jobs.get(id).is_some_and(|job| of(job))
        };
        let open = after.iter().enumerate().filter(|(bit, _)| waits >> bit & 1 == 1);
        let open: Vec<JobId> = open.map(|(_, id)| *id).filter(is_tied).collect();
        if open.is_empty() {
            return Ok(None);
        }
        let mut ways = self.dependencies.cycle_search.take().unwrap_or_default();
        let found = ways.find_first_reachable(&open, job, self);
        self.dependencies.cycle_search = Some(ways);
        found
    }

    /// Schedules the notification of a finished job's dependents. `order` is the job's position
    /// among all finished jobs.
    pub(in crate::queue) fn enqueue_notification_and_update_batch(
        &mut self,
        job: JobId,
        status: Status,
        order: u64,
        batch: Option<(JobId, u64)>,
    ) {
        if self.dependencies.has_waiters(job) && !self.is_stopping(job) {
            let below = self.next_sequence;
            self.dependencies.enqueue_notification(order, Due::Ended { job, status, below });
        }
        if let Some((callback, _)) = batch.filter(|_| status != Status::Completed)
            && self.jobs.get(&callback).is_some_and(|job| job.constraints().awaits_retries)
        {
            self.change_job(callback, |job| job.modify_constraints(|it| it.awaits_retries = false));
        }
        self.update_batch_member_counts(batch, |members| {
            members.open = members.open.saturating_sub(1);
            *members.of(status) += 1;
        });
    }

    /// Notifies the dependents and the parent of a job that finished earlier.
    pub(in crate::queue) fn schedule_dependents_notification(
        &mut self,
        job: JobId,
        status: Status,
        parent: Option<JobId>,
    ) {
        if self.dependencies.has_waiters(job) {
            self.enqueue_notification(Due::Ended { job, status, below: self.next_sequence });
        }
        if let Some(parent) = parent.filter(|_| !is_planted(Bug::ParentNeverWakes)) {
            self.wake_parent(parent, job);
        }
    }

    fn enqueue_notification(&mut self, due: Due) {
        self.dependencies.enqueue_notification(self.next_finish_order, due);
        self.next_finish_order += 1;
    }

    /// Updates the counts of a member's batch. `batch` is the callback's id and the member's
    /// sequence number. Does nothing if the batch has stopped counting members or a newer batch has
    /// reused the id.
    fn update_batch_member_counts(
        &mut self,
        batch: Option<(JobId, u64)>,
        count: impl FnOnce(&mut Members),
    ) {
        let Some((callback, place)) = batch else { return };
        let Some(job) = self.jobs.get(&callback) else { return };
        if job.sequence >= place || !job.is_callback_counting_members() {
            return;
        }
        self.change_job(callback, |job| job.with_members(count));
        self.mark_stale_inputs(callback);
        self.schedule_callback_if_batch_done(callback);
    }

    /// Schedules the callback's release if its batch is done.
    pub(in crate::queue) fn schedule_callback_if_batch_done(&mut self, callback: JobId) {
        if self.jobs.get(&callback).is_some_and(|job| is_callback_releasable(job)) {
            self.enqueue_notification(Due::Batch(callback));
        }
    }

    /// Processes at most [`DEPENDENTS_PER_ENTRY`] pending notifications.
    pub(in crate::queue) fn notify_due_dependents_and_callbacks(
        &mut self,
        events: &mut Vec<Event>,
    ) {
        for _ in 0..DEPENDENTS_PER_ENTRY {
            let Some((order, due)) =
                self.dependencies.due().next().map(|(order, due)| (order, *due))
            else {
                return;
            };
            match due {
                Due::Ended { job, status, below } => {
                    self.notify_next_dependent(order, job, status, below, events);
                }
                Due::Batch(callback) => {
                    self.dependencies.remove_notification(order);
                    self.release_or_fail_callback(callback, events);
                }
            }
        }
    }

    /// Notifies one more dependent of a finished job. If no dependent is left, removes the
    /// notification at `order`.
    fn notify_next_dependent(
        &mut self,
        order: u64,
        job: JobId,
        status: Status,
        below: u64,
        events: &mut Vec<Event>,
    ) {
        let first = self.dependencies.waiter_ids(job).next().filter(|(place, _)| *place < below);
        let Some(first) = first else { return self.dependencies.remove_notification(order) };
        let keeps_waiting =
            |id| status != Status::Completed && self.was_retried_after_failure_of(id, job, order);
        if !keeps_waiting(first.1) {
            return self.notify_dependent(first.1, job, status, events);
        }
        // The first dependent keeps waiting, so it stays in the index. Continue from the last
        // dependent instead, and use `below` as the cursor.
        let (place, last) =
            self.dependencies.last_waiter_below_sequence(job, below).unwrap_or(first);
        if !keeps_waiting(last) {
            return self.notify_dependent(last, job, status, events);
        }
        self.dependencies.remove_notification(order);
        self.dependencies.enqueue_notification(order, Due::Ended { job, status, below: place });
    }

    /// Notifies a job that one of its prerequisites has finished.
    fn notify_dependent(
        &mut self,
        id: JobId,
        other: JobId,
        status: Status,
        events: &mut Vec<Event>,
    ) {
        let Some(job) = self.jobs.get(&id) else { return };
        let options = job.options();
        let policy = options.if_failed();
        let bit = options.after.as_slice().binary_search(&other);
        let bit = bit.expect("a job waits only for its prerequisites");
        if status != Status::Completed && policy != AfterFailed::Run {
            return self.apply_failure_policy(id, policy, other, status, events);
        }
        self.change_job(id, |job| job.with_extra(|extra| extra.waits &= !(1 << bit)));
    }

    /// Applies a pending job's policy after a prerequisite failed or was cancelled.
    fn apply_failure_policy(
        &mut self,
        id: JobId,
        policy: AfterFailed,
        other: JobId,
        status: Status,
        events: &mut Vec<Event>,
    ) {
        let ended = if status == Status::Cancelled { "was cancelled" } else { "failed" };
        let is_purged = self.level >= Level::ORDERING && !self.jobs.contains_key(&other);
        let purged = if is_purged { " and was purged" } else { "" };
        let reason = if self.level >= Level::ORDERING {
            format!("{PREREQUISITE}{other} {ended}{purged}")
        } else {
            OLD_PREREQUISITE.format_with([&other]) + ended
        };
        self.fail_or_cancel_by_policy(id, policy, &reason, events);
    }

    /// Fails or cancels a job according to its failure policy.
    fn fail_or_cancel_by_policy(
        &mut self,
        id: JobId,
        policy: AfterFailed,
        reason: &str,
        events: &mut Vec<Event>,
    ) {
        let status = match policy {
            AfterFailed::Fail => Status::Failed,
            AfterFailed::Cancel => Status::Cancelled,
            AfterFailed::Run => return,
        };
        self.finish_job(id, End::decided(status, reason), events);
    }

    /// Releases or fails a finished batch's callback. First checks that the batch is still
    /// finished, because a member may have been retried.
    fn release_or_fail_callback(&mut self, callback: JobId, events: &mut Vec<Event>) {
        let Some(job) = self.jobs.get(&callback).filter(|job| is_callback_releasable(job)) else {
            return;
        };
        let Some(members) = job.members().filter(|_| !self.must_callback_keep_waiting(job)) else {
            return;
        };
        if job.is_array() {
            return self.finish_array(callback, events);
        }
        let (policy, bad, all) =
            (job.options().if_failed(), members.ended_badly(), members.submitted());
        if bad == 0 || policy == AfterFailed::Run {
            let counts_members = self.level >= Level::ORDERING;
            return self.change_job(callback, |job| job.release_callback(counts_members));
        }
        let mut reason = BATCH_FAILED.format_with([&bad, &all]);
        if self.level >= Level::RESILIENCE && job.constraints().has_lost_member {
            reason = purged_input_error(&format!("{reason}, and one of them"), callback);
        }
        self.fail_or_cancel_by_policy(callback, policy, &reason, events);
    }

    /// Returns whether a callback must keep waiting although all its members have finished. A
    /// callback waits for members that are still stopping, and may wait for failed members to be
    /// retried.
    pub(in crate::queue) fn must_callback_keep_waiting(&self, callback: &Job) -> bool {
        let has_failures = callback.members().is_some_and(|members| members.ended_badly() > 0);
        has_failures && callback.constraints().awaits_retries || self.has_stopping_member(callback)
    }

    /// Releases a retried callback whose members have finished, whatever their results. This is the
    /// rule below [`Level::ORDERING`].
    pub(in crate::queue) fn release_retried_callback(&mut self, callback: JobId) {
        if self.jobs.get(&callback).is_some_and(|job| is_callback_releasable(job)) {
            self.change_job(callback, |job| job.with_members(|members| members.released = true));
        }
    }

    /// Closes a batch. Jobs in the batch can still add jobs to it. Idempotent.
    pub(in crate::queue) fn close_batch(&mut self, callback: JobId) -> CloseOutcome {
        let job = self.jobs.get(&callback).filter(|_| !self.is_hidden_from_caller(callback));
        let Some(job) = job else { return CloseOutcome::NotFound };
        let Some(mut members) = job.members().copied() else { return CloseOutcome::NotABatch };
        if !members.closed {
            members.closed = true;
            self.change_job(callback, |job| job.with_members(|members| members.closed = true));
            self.schedule_callback_if_batch_done(callback);
        }
        CloseOutcome::Closed(members)
    }

    /// Checks whether retrying a job would create a cycle, and returns the prerequisite in that
    /// cycle.
    ///
    /// `searches_left` limits the number of large searches for one entry. The limit may hide a
    /// cycle, but no job starts early as a result. The jobs in the cycle stay pending, and `raftq
    /// why` shows what each job is waiting for.
    pub(in crate::queue) fn find_cycle_on_retry(
        &mut self,
        job: &Job,
        unmet: UnmetPrerequisites,
        searches_left: &mut usize,
    ) -> Option<JobId> {
        let after = job.options().after.as_slice();
        let through_batch = job.batch().and_then(|(callback, _)| {
            self.find_cycle(callback, after, unmet.unfinished).unwrap_or(Some(callback))
        });
        // From `Level::ORDERING` on, a failed job can have waiters, which may be batch members.
        let waits = unmet.unfinished | unmet.failed;
        if through_batch.is_some()
            || self.level < Level::ORDERING
            || waits == 0
            || !self.dependencies.has_waiters(job.id)
        {
            return through_batch;
        }
        if self.estimate_cycle_search_visits(job.id, SMALL_SEARCH_VISITS) >= SMALL_SEARCH_VISITS {
            *searches_left = searches_left.checked_sub(1)?;
        }
        // Allow the retry if the search reaches its limit. Otherwise a job with many dependents
        // could never be retried.
        self.find_cycle(job.id, after, waits).unwrap_or(None)
    }

    /// Counts a retried member as unfinished again.
    pub(in crate::queue) fn mark_member_unfinished(
        &mut self,
        batch: Option<(JobId, u64)>,
        former: Status,
    ) {
        self.update_batch_member_counts(batch, |members| {
            let count = members.of(former);
            *count = count.saturating_sub(1);
            members.open += 1;
        });
    }
}

/// Returns whether a callback is ready to be released.
fn is_callback_releasable(job: &Job) -> bool {
    let is_done = |members: &Members| !members.released && members.is_done();
    job.status == Status::Pending && job.members().is_some_and(is_done)
}

fn member_cycle_error(member: JobId, callback: JobId, other: JobId) -> String {
    if other == callback {
        return format!(
            "job {member} cannot depend on {callback}, because that would create a cycle: \
             {callback} is the callback of the job's own batch"
        );
    }
    format!(
        "job {member} cannot depend on {other}, because that would create a cycle: {other} is \
         waiting for {callback}, which is the callback of the batch that {member} is in"
    )
}

/// Returns the error for a missing prerequisite. The prerequisite may be part of a cycle, may come
/// later in the same request, or may be unknown.
fn unknown_prerequisite_error(new: JobId, other: JobId, entry: &EntryJobs<'_>) -> SubmitOutcome {
    if entry.depends_on(other, new) {
        return SubmitOutcome::Invalid(format!(
            "jobs {new} and {other} depend on each other, which is a cycle"
        ));
    }
    let comes_later = |other| entry.position(new).is_some_and(|new| other > new);
    if entry.position(other).is_some_and(comes_later) {
        return SubmitOutcome::Invalid(format!(
            "job {new} depends on {other}, which comes later in the same request: put {other} \
             first"
        ));
    }
    SubmitOutcome::Untied(Untied::NoPrerequisite(other))
}

//! Applies job commands: submit, assign, report and cancel.

use std::borrow::Cow;
use std::sync::Arc;

use crate::jobs::command::{
    CancelOutcome, Event, Pair, StatusUpdate, SubmitOutcome, Untied, UpdateOutcome,
};
use crate::jobs::groups::RejectedGroups;
use crate::jobs::job::{NewJob, Status};
use crate::jobs::next_step::NextStep;
use crate::jobs::options::{Options, UniqueUntil};
use crate::phrases::{CANCELLED, REPLACED, UNSTARTED};
use crate::queue::ahead::Room;
use crate::queue::apply::checkpoints::stale_inputs::stale_checkpoints_failure;
use crate::queue::apply::dependencies::Prerequisites;
use crate::queue::apply::entry_jobs::EntryJobs;
use crate::queue::apply::results::split_large_output_from_report;
use crate::queue::job;
use crate::queue::job::{End, Job, Run};
use crate::queue::job_extra::Extra;
use crate::queue::machine::Machine;
use crate::seeded_bugs;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{ASSIGNMENTS_PER_ENTRY_MAX, Fence, JobId, Level, Millis};

impl Job {
    /// Returns the start time that the submit requested, if any.
    pub(crate) fn requested_start_ms(&self) -> Option<Millis> {
        self.options().requested_start_ms(self.created_ms)
    }
}

impl Machine {
    /// Submits an entry's jobs in order. Once a job does not fit, the later new jobs of its group
    /// are rejected too.
    pub(in crate::queue) fn submit_each(
        &mut self,
        jobs: &[NewJob],
        events: &mut Vec<Event>,
    ) -> Vec<SubmitOutcome> {
        let entry = EntryJobs::new(jobs);
        let mut rejected = RejectedGroups::<()>::new();
        let each = jobs.iter().map(|job| {
            if rejected.get(job).is_some() && self.is_new(job) {
                return SubmitOutcome::Exhausted;
            }
            let outcome = self.submit(job, &entry, events);
            if matches!(outcome, SubmitOutcome::Exhausted) {
                rejected.insert(job, &());
            }
            outcome
        });
        each.collect()
    }

    /// Submits one of an entry's jobs.
    pub(in crate::queue) fn submit(
        &mut self,
        new: &NewJob,
        entry: &EntryJobs<'_>,
        events: &mut Vec<Event>,
    ) -> SubmitOutcome {
        if let Some(fault) = new.fault() {
            return SubmitOutcome::Invalid(fault);
        }
        if let Some(other) = self.find_ownership_conflict(new) {
            return SubmitOutcome::Untied(Untied::OtherOwner(other));
        }
        // Older nodes sort the prerequisites, so their order is kept only from `Level::RESULTS` on.
        if self.level < Level::RESULTS
            && let Some(options) =
                new.options.as_ref().filter(|it| it.has_options_ignored_by_dedup())
        {
            let options = Some(Arc::new(options.options_for_dedup()));
            return self.submit_prevalidated(&NewJob { options, ..new.clone() }, entry, events);
        }
        self.submit_prevalidated(new, entry, events)
    }

    /// Submits a job that is known to be valid.
    pub(super) fn submit_prevalidated(
        &mut self,
        new: &NewJob,
        entry: &EntryJobs<'_>,
        events: &mut Vec<Event>,
    ) -> SubmitOutcome {
        let (kind, body) = job::pack(&new.body);
        let options = new.options.as_ref().filter(|options| ***options != *Options::NONE);
        let content = {
            let body = body.here().expect("a newly packed body is in memory");
            job::job_content(&new.queue, kind, &body, options.map(|it| &**it))
        };
        match self.content_hash(new.id) {
            Some(known) if known == content => {
                if is_planted(Bug::SubmitTwice) && self.jobs.contains_key(&new.id) {
                    self.change_job(new.id, |job| {
                        (job.status, job.attempt) = (Status::Pending, 1);
                        (job.run, job.ending) = (None, None);
                    });
                }
                return SubmitOutcome::Known;
            }
            Some(_) => return SubmitOutcome::AlreadyExists,
            None => {}
        }
        let replaced = match options.map_or(Ok([None; 2]), |it| self.jobs_to_replace(new, it)) {
            Ok(replaced) => replaced,
            Err(outcome) => return outcome,
        };
        if let Some(old) =
            replaced.into_iter().flatten().find(|old| self.is_command_job_denied_to_caller(*old))
        {
            return SubmitOutcome::Untied(Untied::HolderIsCommand(old));
        }
        if self.would_exceed_resident_limit(new) && !entry.is_admitted {
            return SubmitOutcome::Exhausted;
        }
        if self.is_draining(&new.queue) && !self.is_accepted_child(new) {
            return SubmitOutcome::Draining;
        }
        if let Some(fault) = self.too_many_job_sizes_error(new) {
            return SubmitOutcome::Invalid(fault);
        }
        let parent = options.and_then(|it| it.parent());
        if let Some(rejection) = parent.and_then(|parent| self.child_rejection(new, parent)) {
            return rejection;
        }
        let tied = options.filter(|options| options.is_tied());
        let resolved =
            match tied.map(|options| self.resolve_prerequisites(new, options, entry)).transpose() {
                Ok(resolved) => resolved,
                Err(refused) => return refused,
            };
        // The new job can no longer be rejected, so it is now safe to cancel the old jobs.
        for old in replaced.into_iter().flatten() {
            let reason = format!("{REPLACED}{}", new.id);
            self.finish_job(old, End::decided(Status::Cancelled, &reason), events);
        }
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        let mut job = Job {
            id: new.id,
            queue: entry.intern_queue_name(&new.queue, || self.indexes.shared(&new.queue)),
            body,
            content,
            sequence,
            created_ms: self.applied_wall_time(),
            attempt: 1,
            status: Status::Pending,
            kind,
            run: None,
            ending: None,
            extra: options.map(|options| Arc::new(self.build_job_extra(options, resolved))),
        };
        job.update_uses_size_class_flag(self.level);
        if job.batch().is_some() {
            self.hold_if_over_array_limit(&mut job);
        }
        if job.group().is_some() {
            self.share_options_with_group_head(&mut job);
        }
        self.acquire_timed_unique_key(&job);
        self.record_submitted(&job);
        self.insert_job(job);
        self.cache_minimal_job_sizes(new.id, sequence);
        if let Some(parent) = parent {
            self.mark_as_parent(parent, sequence);
        }
        let may_be_blocked = self.is_any_job_stopping() || self.uniques.has_released_keys();
        if options.is_some() && may_be_blocked || self.has_unconfirmed_stop(new.id) {
            self.refresh_job_blocked_state(new.id);
        }
        if let Some(resolved) = resolved {
            self.join_batch_and_propagate_failure(new.id, resolved, events);
        }
        SubmitOutcome::Created
    }

    /// Returns [`Extra::held_ms`] and [`Extra::expires_ms`] for a job that may start at a log time.
    pub(super) fn hold_and_expiry_times_ms(
        &self,
        start_ms: Option<Millis>,
        options: &Options,
    ) -> (Option<Millis>, Option<Millis>) {
        let start_ms = start_ms.filter(|at| *at > self.now);
        let begins = start_ms.unwrap_or(self.now).0;
        let date = options.at_ms.filter(|_| options.delay_ms.is_none());
        let held_ms = start_ms.map(|at| date.unwrap_or(at));
        (held_ms, options.ttl_ms.map(|ttl| Millis(begins.saturating_add(ttl))))
    }

    /// Moves the expiry of a cron's job forward by the time for which its slot was overdue.
    pub(in crate::queue) fn count_expiry_from_slot(
        &self,
        expires_ms: Millis,
        options: &Options,
        created_ms: Millis,
    ) -> Millis {
        let origin = options.cron.as_ref().filter(|it| it.failed_job.is_none());
        let origin = origin.filter(|_| self.level >= Level::DECLARATIONS);
        Millis(expires_ms.0.saturating_sub(origin.map_or(0, |it| created_ms.since(it.slot_ms))))
    }

    /// Builds a new job's `Extra`, converting its options to absolute times.
    fn build_job_extra(&self, options: &Arc<Options>, resolved: Option<Prerequisites>) -> Extra {
        let start_ms = options
            .requested_start_ms(self.applied_wall_time())
            .map(|at| self.calendar.to_log_time(at));
        let (held_ms, expires_ms) = self.hold_and_expiry_times_ms(start_ms, options);
        let created_ms = self.applied_wall_time();
        Extra {
            held_ms,
            expires_ms: expires_ms.map(|at| self.count_expiry_from_slot(at, options, created_ms)),
            options: Some(Arc::clone(options)),
            waits: resolved.map_or(0, |resolved| resolved.waits),
            members: options.hold.then(Box::default),
            ..Extra::default()
        }
    }

    /// Assigns jobs and returns the number assigned. The leader chose the pairs from an older
    /// state, so each pair is validated again. Skips invalid pairs, and skips all pairs once the
    /// entry has no fences left.
    pub(in crate::queue) fn assign_jobs(
        &mut self,
        pairs: &[Pair],
        room: Room,
        events: &mut Vec<Event>,
    ) -> usize {
        let positions = 0..ASSIGNMENTS_PER_ENTRY_MAX;
        let mut held = 0;
        let mut pairs = Cow::Borrowed(pairs);
        if seeded_bugs::tosses(Bug::UnstableOrder) {
            pairs.to_mut().reverse();
        }
        for (position, pair) in positions.zip(pairs.iter()) {
            let Some(job) = self.jobs.get(&pair.job) else { continue };
            let fence = Fence::new(self.applied, position);
            let Some(run) = self.build_run_if_assignable(job, pair, room, fence) else { continue };
            let deadline_ms = self.attempt_deadline(job, &run);
            let lease_ms = self.lease_ms_if_extension_due(job, 0);
            let size = job.slots_and_needs();
            let releases_key = job.options().unique_until == UniqueUntil::Started;
            let is_woken =
                job.has_waits_or_signals() && self.level >= Level::REPEATS && self.is_woken(job);
            if self.level >= Level::CALLS
                && self.has_call_ended(job)
                && !is_planted(Bug::ChildOutlivesCall)
            {
                self.cancel_before_start(pair.job, events);
                continue;
            }
            if self.has_stale_checkpoints(job) {
                self.finish_job(pair.job, stale_checkpoints_failure(pair.job), events);
                continue;
            }
            if self.needs_premature_start_check(job) && self.hold_if_not_startable(pair.job) {
                continue;
            }
            events.push(Event::Assigned {
                worker: run.worker.clone(),
                incarnation: run.incarnation,
                job: pair.job,
                fence: run.fence,
            });
            self.change_job(pair.job, |job| {
                if is_woken {
                    job.start_after_wait();
                }
                job.status = Status::Running;
                job.run = Some(Arc::new(run));
                if let Some(extra) = &job.extra {
                    // A change would copy the fields if an image shares them.
                    if extra.expires_ms.is_some()
                        || extra.progress.is_some()
                        || extra.output.is_some()
                        || extra.has_stale_inputs
                    {
                        job.with_extra(|extra| {
                            extra.expires_ms = None;
                            extra.progress = None;
                            extra.output = None;
                            extra.has_stale_inputs = false;
                        });
                    }
                    if deadline_ms.is_some() || releases_key {
                        job.modify_constraints(|it| {
                            (it.deadline_ms, it.has_released_key) = (deadline_ms, releases_key);
                        });
                    }
                }
            });
            if releases_key {
                self.release_key_on_start(pair.job);
            }
            if let Some(lease_ms) = lease_ms {
                self.extend_lease(pair.job, fence, lease_ms);
            }
            self.allocate_job_resources(pair.job, fence, &pair.worker, &size);
            self.advance_round_robin_and_rate(pair.job, &pair.worker);
            if self.accounts.has_failed_checks() {
                self.record_repeated_check(pair.job, &pair.worker);
            }
            held += 1;
        }
        held
    }

    /// Returns the assignment for a pair, if it is still valid.
    fn build_run_if_assignable(
        &self,
        job: &Job,
        pair: &Pair,
        room: Room,
        fence: Fence,
    ) -> Option<Run> {
        let worker = self.registry.get(&pair.worker)?;
        let class = job.class();
        let fits = job.is_ready()
            && worker.incarnation == pair.incarnation
            && (self.has_free_slot_counting_stopping(worker)
                || room == Room::Ahead && self.can_assign_ahead(worker, job))
            && self.worker_accepts_job(worker, job)
            && self.has_free_capacity_for(worker, &job.slots_and_needs())
            && (!job.is_suspect()
                || self.indexes.running_suspects().find_on_worker(worker).is_none())
            && self.indexes.queue_with_rules(&job.queue).is_none_or(|it| it.room(self.now) > 0)
            && !self.is_blocked_by_bulk(&job.queue)
            && self.array_allows_start(job)
            && self.group_allows_start(job);
        fits.then(|| Run {
            worker: worker.id.clone(),
            incarnation: worker.incarnation,
            fence,
            started_ms: self.applied_wall_time(),
            chosen: self.worker_load_at_assignment(worker, &class),
        })
    }

    /// Applies a worker's report, if the report is for the job's running attempt.
    pub(in crate::queue) fn apply_report(
        &mut self,
        update: &StatusUpdate,
        next: NextStep,
        events: &mut Vec<Event>,
    ) -> UpdateOutcome {
        // If the attempt was withdrawn, the report is rejected below. The report still proves that
        // the attempt has stopped.
        self.finish_stopping_attempt(update.job, update.fence);
        let Some(job) = self.jobs.get(&update.job) else { return UpdateOutcome::NotFound };
        if job.is_suspension_report(update, next)
            && !self.interrupts_sealed_attempt(job, update.fence, next)
        {
            self.apply_suspension_report(update, next);
            return UpdateOutcome::Applied;
        }
        let current = job.fence() == Some(update.fence) || is_planted(Bug::FenceUnchecked);
        let is_open = job.status == Status::Running
            || is_planted(Bug::CompletedAfterCancel) && job.status == Status::Cancelled;
        if current && is_open && next.is_interrupted_or_unstarted() {
            events.extend(withdrawal_event(job));
            if next == NextStep::Unstarted {
                self.requeue_same_attempt(update.job, Some(UNSTARTED.text()), None);
            } else {
                self.requeue_or_fail_released(update.job, update.verdict.error.as_deref(), events);
                self.record_late_report(update);
            }
            return UpdateOutcome::Applied;
        }
        if current && is_open {
            let (update, kept) = split_large_output_from_report(job, update, self.level);
            self.end_attempt(update.job, End::reported(&update.verdict), next, events);
            self.store_attempt_output(update.job, kept.as_ref().unwrap_or(&update.verdict));
            if let Some(kept) = kept {
                self.set_output_of_ended_cron_job(update.job, kept.output);
            }
            return UpdateOutcome::Applied;
        }
        // Workers resend a report until they get a response, so accept duplicates. An earlier
        // attempt can only have reported a failure, because the job was retried.
        if current && job.ending.as_ref().is_some_and(|ending| ending.reported)
            || !update.verdict.completed && job.has_past_report(update.fence)
        {
            return UpdateOutcome::Applied;
        }
        let (status, fence, worker) = (job.status, job.fence(), job.worker().cloned());
        if next != NextStep::Unstarted {
            self.record_late_report(update);
        }
        UpdateOutcome::StaleFence { status, fence, worker }
    }

    /// Cancels a job. Its status changes immediately, but a running attempt is *stopping* until its
    /// worker has ended it.
    pub(in crate::queue) fn cancel(&mut self, id: JobId, events: &mut Vec<Event>) -> CancelOutcome {
        let job = self.jobs.get(&id).filter(|_| !self.is_hidden_from_caller(id));
        let Some(job) = job else { return CancelOutcome::NotFound };
        let has_open_elements = job.is_array() && job.members().is_some_and(|it| it.open > 0);
        let activity = match job.status {
            // The elements would keep running, and are too many for one entry.
            Status::Pending if has_open_elements => return CancelOutcome::Ended(job.status),
            Status::Pending => "waited",
            Status::Running => "ran",
            Status::Cancelled => return CancelOutcome::Cancelled,
            Status::Completed | Status::Failed => return CancelOutcome::Ended(job.status),
        };
        events.extend(withdrawal_event(job));
        let by = self.by.as_ref().map_or(String::new(), |by| format!(", by {}", by.name));
        self.mark_attempt_stopping(id);
        self.finish_job(
            id,
            End::decided(Status::Cancelled, &format!("{CANCELLED}{activity}{by}")),
            events,
        );
        CancelOutcome::Cancelled
    }
}

/// Returns the event that tells the worker to stop a running job.
pub(in crate::queue) fn withdrawal_event(job: &Job) -> Option<Event> {
    let run = job.run.as_ref().filter(|_| job.status == Status::Running)?;
    Some(Event::Withdrawn {
        worker: run.worker.clone(),
        incarnation: run.incarnation,
        job: job.id,
        fence: run.fence,
    })
}

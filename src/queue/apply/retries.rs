//! Automatic retries with backoff, interruptions, and manual retries and purges.

use std::sync::Arc;

use crate::jobs::bulk::{KeptProgress, RetryMode};
use crate::jobs::command::{ChangeError, Event, PurgeOutcome, RetryOutcome, UpdateOutcome};
use crate::jobs::dependencies::workflow::purged_input_error;
use crate::jobs::job::error_summary::FailedAttempt;
use crate::jobs::job::{EXIT_TRY_LATER, Status};
use crate::jobs::next_step::{AttemptNote, NextStep, Note};
use crate::jobs::options::{Options, RETRIES_MAX};
use crate::phrases::{self, GIVEN_BACK, INTERRUPTED, OUTCOME_UNKNOWN, PREREQUISITE, WRONG_STATUS};
use crate::queue::apply::retry_ordering::UnmetPrerequisites;
use crate::queue::digest::Fold;
use crate::queue::index::groups::Group;
use crate::queue::job::{End, Job, truncate};
use crate::queue::job_extra::{PAST_ERROR_BYTES_MAX, Past};
use crate::queue::machine::Machine;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Fence, JobId, Level, Millis};

/// Jitter adds up to a quarter of the delay, to spread out the retries of jobs that failed
/// together.
const JITTER_DIVISOR: u64 = 4;

/// A release counts as an interruption only if the job has run for at least this long.
pub(in crate::queue) const INTERRUPTION_MS_MIN: u64 = 1000;

/// Limits the large cycle searches in one entry. A search covers one retried job's dependents.
const CYCLE_SEARCHES_MAX: usize = 4;

impl Machine {
    /// Ends a running attempt, and either finishes the job or schedules a retry. `next` is what the
    /// attempt's report requests.
    pub(in crate::queue) fn end_attempt(
        &mut self,
        id: JobId,
        end: End,
        next: NextStep,
        events: &mut Vec<Event>,
    ) {
        if end.status != Status::Failed {
            let end = self.fail_if_inputs_stale(id, end);
            return self.finish_job(id, end, events);
        }
        let Some(job) = self.jobs.get(&id) else { return };
        let end = if job.is_parent() || self.level >= Level::CALLS {
            job.with_failed_call(end)
        } else {
            end
        };
        let end = job.with_saved_failure(end);
        let next = next_step_after_failure(job, &end, next);
        let delay_ms = next.retry_after_ms();
        let put_off = job.extra.as_ref().map_or(0, |extra| extra.put_off);
        let asks_for_later =
            delay_ms.is_some() || end.reported && end.exit_code == Some(EXIT_TRY_LATER);
        let is_free = asks_for_later && !next.is_delay_counted_as_retry() && put_off < RETRIES_MAX;
        let is_over = next == NextStep::Final
            || job.options().is_at_most_once()
            || !is_free && job.attempts_used() > job.options().retries;
        let pause = delay_ms.unwrap_or_else(|| next_backoff_ms(job));
        let held = Millis(self.now.0.saturating_add(pause));
        let is_repeat = job.is_repeating_lost_attempt() && next != NextStep::Final;
        let retry_ms = (!is_over).then_some(held);
        let retry_ms = if is_repeat { self.hold_before_repeat(job, retry_ms) } else { retry_ms };
        if next.delays_whole_group() && pause > 0 {
            let (queue, group) = (job.queue.clone(), job.group().cloned());
            self.change_group(&queue, group.as_ref(), |group| group.hold_until(held));
        }
        self.keep_timeout_unless_cause(id, &end, next);
        if is_over && !is_repeat {
            return self.finish_job(id, end, events);
        }
        self.requeue_for_retry(id, &end, retry_ms);
        if is_repeat {
            self.seal_for_repeat(id);
        }
        if is_free {
            self.postponed.0.insert(id);
            self.change_job(id, |job| {
                job.with_extra(|extra| extra.put_off = put_off + 1);
                job.modify_constraints(|it| {
                    it.timed_retries = it.timed_retries.saturating_add(delay_ms.is_some().into());
                });
            });
        }
    }

    /// Records a running attempt's note.
    pub(in crate::queue) fn apply_attempt_note(&mut self, note: &AttemptNote) -> UpdateOutcome {
        if let Some(rejection) = self.rejection_unless_running(note.job, note.fence) {
            return rejection;
        }
        self.change_job(note.job, |job| {
            job.modify_constraints(|it| match note.note {
                Note::Awaits(other) => it.awaits_job = Some(other),
                Note::Next(next) => it.next_step = next,
            });
        });
        UpdateOutcome::Applied
    }

    /// Ends a pending job's delay or backoff, and any hold on its group. The job still waits for
    /// other jobs and for the rules of its queue.
    pub(in crate::queue) fn skip_start_delay(&mut self, id: JobId) -> Result<(), ChangeError> {
        let job = self.require_visible_pending_job(id, "only a pending job has a delay to skip")?;
        let is_early = self.earliest_start_log_time(job).is_some_and(|at| at > self.now);
        let (queue, group) = (job.queue.clone(), job.group().cloned());
        // The TTL counts from the start time, which is now.
        let ttl_ms = job.options().ttl_ms.filter(|_| is_early);
        let expires_ms = ttl_ms.map(|ttl| Millis(self.now.0.saturating_add(ttl)));
        if job.held_ms().is_some() {
            self.change_job(id, |job| {
                job.with_extra(|extra| {
                    extra.held_ms = None;
                    extra.expires_ms = extra.expires_ms.map(|former| expires_ms.unwrap_or(former));
                });
                job.modify_constraints(|it| it.skips_start_time |= is_early);
            });
        }
        self.change_group(&queue, group.as_ref(), Group::end_hold);
        Ok(())
    }

    /// Returns a job that the entry's caller may change, if the job is pending. `rule` tells the
    /// user why another status is rejected.
    pub(in crate::queue) fn require_visible_pending_job(
        &self,
        id: JobId,
        rule: &str,
    ) -> Result<&Job, ChangeError> {
        let job = self
            .jobs
            .get(&id)
            .filter(|_| !self.is_hidden_from_caller(id))
            .ok_or(ChangeError::NotFound)?;
        if job.status != Status::Pending {
            let reason = format!("{WRONG_STATUS}{}: {rule}", job.status.as_str());
            return Err(ChangeError::Rejected(reason));
        }
        Ok(job)
    }

    /// Requeues a running job for its next attempt. If `held` is set, the job waits until that
    /// time.
    pub(in crate::queue) fn requeue_for_retry(
        &mut self,
        id: JobId,
        end: &End,
        held: Option<Millis>,
    ) {
        let (now, wall, level) = (self.now, self.applied_wall_time(), self.level);
        let may_be_death = !end.reported && level >= Level::RESILIENCE;
        self.change_job(id, |job| {
            job.settle_failures(level, end.reported);
            let end = (end.reported, end.exit_code, end.as_failed_attempt());
            let past = attempt_record(job, end, wall, level);
            job.status = Status::Pending;
            job.attempt = job.attempt.saturating_add(1);
            job.with_extra(|extra| {
                extra.remember(past);
                extra.held_ms = held.filter(|at| *at > now);
            });
            if may_be_death {
                job.mark_suspect_if_crashed_often();
            }
        });
    }

    /// Requeues a released job at its old position, for the same attempt. Fails the job instead if
    /// it runs at most once, or if the interruption limit is exceeded. `why` says what happened.
    pub(in crate::queue) fn requeue_or_fail_released(
        &mut self,
        id: JobId,
        why: Option<&str>,
        events: &mut Vec<Event>,
    ) {
        let Some(job) = self.jobs.get(&id) else { return };
        if job.options().is_at_most_once() {
            return self.finish_job(
                id,
                unknown_outcome_failure(why.unwrap_or("its worker gave it back")),
                events,
            );
        }
        // The job would be waiting if its attempt had ended a moment earlier, so this is free.
        if job.runs_beside_open_wait() {
            return self.repeat_released_attempt(id, why);
        }
        let interrupted = self.interruptions_after_release(job);
        if let Some(max) = job.options().interruptions.filter(|max| interrupted > *max) {
            let times = if interrupted == 1 { "once" } else { &format!("{interrupted} times") };
            let limit = match max {
                0 => "no interruption is",
                1 => "only 1 interruption is",
                max => &format!("only {max} interruptions are"),
            };
            let reason = append_cause(&INTERRUPTED.format_with([&times, &limit]), why);
            // Finish the job first. The job's worker may have left, and a departed worker cannot
            // have a running job.
            self.finish_job(id, End::decided(Status::Failed, &reason), events);
            return self
                .change_job(id, |job| job.with_extra(|extra| extra.interrupted = interrupted));
        }
        self.requeue_same_attempt(id, why, Some(interrupted));
    }

    /// Requeues a running job for the same attempt, and updates its interruptions if set.
    pub(in crate::queue) fn requeue_same_attempt(
        &mut self,
        id: JobId,
        why: Option<&str>,
        interrupted: Option<u32>,
    ) {
        let (now, error) = (self.applied_wall_time(), append_cause(GIVEN_BACK.text(), why));
        let level = self.level;
        self.change_job(id, |job| {
            job.settle_failures(level, false);
            let past = attempt_record(
                job,
                (false, None, FailedAttempt::without_output(&error)),
                now,
                level,
            );
            job.status = Status::Pending;
            job.with_extra(|extra| {
                extra.remember(past);
                extra.interrupted = interrupted.unwrap_or(extra.interrupted);
            });
        });
    }

    /// Returns the interruption count that a running job would have after a release now.
    fn interruptions_after_release(&self, job: &Job) -> u32 {
        let before = job.extra.as_ref().map_or(0, |extra| extra.interrupted);
        let has_begun = job.run.as_ref().is_some_and(|run| {
            self.now.since(self.attempt_start_log_time(run)) >= INTERRUPTION_MS_MIN
        });
        let counts = self.level >= Level::INTERRUPTIONS && has_begun;
        before.saturating_add(u32::from(counts))
    }

    /// Retries failed or cancelled jobs, and returns the outcomes in request order.
    ///
    /// The jobs are processed in commit order, so prerequisites come before their dependents.
    pub(in crate::queue) fn retry_jobs(
        &mut self,
        ids: &[JobId],
        mode: RetryMode,
        events: &mut Vec<Event>,
    ) -> Vec<RetryOutcome> {
        let RetryMode { ignores_after, keeps } = mode;
        let place = |id: JobId| {
            self.jobs
                .get(&id)
                .map(|job| (!ignores_after && self.must_be_retried_last(job), job.sequence))
        };
        let mut order: Vec<_> =
            ids.iter().enumerate().map(|(at, id)| (place(*id), at, *id)).collect();
        order.sort_unstable();
        let mut searches_left = CYCLE_SEARCHES_MAX;
        let mut orphans = Vec::new();
        let mut outcomes: Vec<_> = order
            .into_iter()
            .map(|(_, at, id)| (at, id, self.retry_one(id, mode, &mut searches_left, &mut orphans)))
            .collect();
        if !orphans.is_empty() {
            // These jobs fail last, so that the dependents that were retried with them fail too.
            self.fail_for_purged_prerequisites(std::mem::take(&mut orphans), events);
            // That released their unique keys, so the jobs that needed a key get one more try.
            for (_, id, outcome) in &mut outcomes {
                if matches!(outcome, RetryOutcome::Taken(_)) {
                    *outcome = self.retry_one(*id, mode, &mut searches_left, &mut orphans);
                    self.fail_for_purged_prerequisites(std::mem::take(&mut orphans), events);
                }
            }
        }
        for (_, id, _) in outcomes.iter().filter(|(.., it)| *it == RetryOutcome::Retried) {
            if self.level < Level::ORDERING {
                self.release_retried_callback(*id);
            }
            if keeps == KeptProgress::Nothing || is_planted(Bug::RetryDiscardsSteps) {
                self.discard_checkpoints(*id);
            }
        }
        outcomes.sort_unstable_by_key(|(at, ..)| *at);
        outcomes.into_iter().map(|(.., outcome)| outcome).collect()
    }

    /// Returns whether a job is retried after the others. A job with a purged prerequisite fails
    /// again at once, and the dependents that are retried with it must fail too. A callback with
    /// checkpoints is rejected if its members are retried with it.
    pub(super) fn must_be_retried_last(&self, job: &Job) -> bool {
        self.level >= Level::RESILIENCE && self.unmet_prerequisites(job).purged.is_some()
            || self.retry_may_invalidate_checkpoints(job)
    }

    /// Fails retried jobs, each of which is paired with its purged prerequisite.
    fn fail_for_purged_prerequisites(
        &mut self,
        orphans: Vec<(JobId, JobId)>,
        events: &mut Vec<Event>,
    ) {
        for (id, prerequisite) in orphans {
            let reason = purged_input_error(&format!("{PREREQUISITE}{prerequisite}"), id);
            self.finish_job(id, End::decided(Status::Failed, &reason), events);
        }
    }

    /// Requeues a job at its old position, with a fresh set of attempts. If a prerequisite was
    /// purged, adds the job and that prerequisite to `orphans`, and the caller must fail the job.
    fn retry_one(
        &mut self,
        id: JobId,
        RetryMode { ignores_after, keeps }: RetryMode,
        searches_left: &mut usize,
        orphans: &mut Vec<(JobId, JobId)>,
    ) -> RetryOutcome {
        let job = self.jobs.get(&id).filter(|_| !self.is_hidden_from_caller(id)).map(Arc::clone);
        let Some(job) = job else { return RetryOutcome::NotFound };
        // An array has nothing to run, so it always waits for its elements.
        let ignores_after = ignores_after && !job.is_array();
        let waits_since_retry =
            job.extra.as_ref().is_some_and(|it| it.forgiven > 0 && it.is_tied_up());
        if ignores_after && job.status == Status::Pending && waits_since_retry {
            self.clear_start_conditions(id);
            return RetryOutcome::Retried;
        }
        if !matches!(job.status, Status::Failed | Status::Cancelled) {
            return RetryOutcome::Refused(job.status);
        }
        if self.level >= Level::CALLS && self.has_call_ended(&job) {
            let is_hidden = self.ancestors_of(&job).any(|it| self.is_hidden_from_caller(it.id));
            return RetryOutcome::CallEnded((!is_hidden).then_some(id));
        }
        if self.level < Level::CALLS
            && keeps == KeptProgress::Nothing
            && self.was_replaced_by_restart(&job)
        {
            return RetryOutcome::Refused(job.status);
        }
        if keeps != KeptProgress::Nothing
            && self.would_retry_use_stale_checkpoints(&job, ignores_after)
        {
            return RetryOutcome::Refused(job.status);
        }
        // The key's user may be a later job of the same ordered group, so waiting could deadlock.
        let holder =
            self.unique_key_holder_for(&job.queue, job.options()).filter(|holder| *holder != id);
        if let Some(holder) = holder.or_else(|| self.started_job_with_same_key(&job)) {
            return RetryOutcome::Taken(holder);
        }
        let unmet = if ignores_after {
            UnmetPrerequisites::default()
        } else {
            self.unmet_prerequisites(&job)
        };
        if let Some(other) = self.find_cycle_on_retry(&job, unmet, searches_left) {
            return RetryOutcome::Cycle(other);
        }
        // An array follows its elements, so an element cannot run if its array cannot be retried.
        if let Some(array) = self.failed_or_cancelled_array_of(&job) {
            let outcome = self.retry_one(array, RetryMode::default(), searches_left, orphans);
            if outcome != RetryOutcome::Retried {
                return outcome;
            }
        }
        // A host may have been repaired for this retry.
        if let Some(owner) = job.options().owner_unix_account() {
            self.accounts.forget_checks_of(owner);
        }
        self.reset_to_pending(
            &job,
            unmet.unfinished | unmet.failed,
            RetryMode { ignores_after, keeps },
        );
        if keeps == KeptProgress::Nothing {
            self.disown_children(id);
        }
        self.retry_children(id);
        if self.level < Level::ORDERING {
            return RetryOutcome::Retried;
        }
        self.refresh_job_blocked_state(id);
        if ignores_after {
            self.clear_start_conditions(id);
        } else if let Some(other) = unmet.purged {
            orphans.push((id, other));
        } else {
            self.make_callback_wait_again(id);
        }
        RetryOutcome::Retried
    }

    /// Makes a finished job pending again, waiting for the prerequisites in `waits`.
    fn reset_to_pending(&mut self, ended: &Job, waits: u64, mode: RetryMode) {
        let keeps_order = self.level >= Level::ORDERING;
        let keeps_start = keeps_order && !mode.ignores_after && !is_planted(Bug::RetryStartsEarly);
        let retried_at = (keeps_order && waits != 0).then_some(self.next_finish_order);
        let start_ms = self.earliest_start_log_time(ended).filter(|_| keeps_start);
        let (held_ms, expires_ms) = self.hold_and_expiry_times_ms(start_ms, ended.options());
        let (output, level) = (self.output_after_retry(ended), self.level);
        self.change_job(ended.id, |job| {
            let Some(ending) = job.ending.take() else { return };
            let end = (ending.reported, ending.exit_code, ending.as_failed_attempt());
            let past = attempt_record(job, end, ending.finished_ms, level);
            let used = job.attempt;
            job.status = Status::Pending;
            job.attempt = job.attempt.saturating_add(1);
            job.with_extra(|extra| {
                extra.remember(past);
                extra.forgiven = used;
                extra.put_off = 0;
                extra.interrupted = 0;
                extra.expires_ms = expires_ms;
                extra.held_ms = held_ms;
                extra.waits = waits;
                (extra.output, extra.retained_for) = (output, None);
            });
            job.modify_constraints(|it| (it.ignores_after, it.retried_at) = (false, retried_at));
            job.prepare_waits_for_retry(mode.keeps);
            if level >= Level::CALLS {
                job.reopen_unread_calls();
            }
        });
        self.mark_member_unfinished(ended.batch(), ended.status);
        if let Some(job) = self.jobs.get(&ended.id).map(Arc::clone) {
            self.lock_key_until_job_ends(&job);
            self.acquire_timed_unique_key(&job);
        }
    }

    /// Purges a job to free memory or disk space, unless it is retained as an input. Below
    /// [`Level::RESILIENCE`], a failed job is purged too, and counted as dropped.
    pub(in crate::queue) fn purge_to_free_space(&mut self, id: JobId) -> PurgeOutcome {
        let is_dead = self.jobs.get(&id).is_some_and(|job| job.status == Status::Failed);
        // A cancelled job may have been retried and have failed since the leader chose it.
        if is_dead && self.level >= Level::RESILIENCE {
            return PurgeOutcome::Open(Status::Failed);
        }
        if self.try_retain_for_dependent(id) {
            return PurgeOutcome::Open(Status::Pending);
        }
        self.dead_dropped += u64::from(is_dead);
        self.purge(id)
    }

    /// Purges a finished job. Its id is remembered for a while.
    pub(in crate::queue) fn purge(&mut self, id: JobId) -> PurgeOutcome {
        match self.jobs.get(&id) {
            None => PurgeOutcome::NotFound,
            Some(job) if !job.status.is_final() || self.parent_that_keeps(job).is_some() => {
                PurgeOutcome::Open(job.status)
            }
            Some(_) => {
                // An explicit purge also releases the unique key.
                self.unlock_unique_key(id);
                self.purge_finished(id);
                PurgeOutcome::Purged
            }
        }
    }
}

fn append_cause(text: &str, cause: Option<&str>) -> String {
    cause.map_or_else(|| text.into(), |cause| format!("{text}: {cause}"))
}

/// Returns the ending of an at-most-once job whose attempt ended without a result.
pub(in crate::queue) fn unknown_outcome_failure(why: &str) -> End {
    let why = truncate(why, PAST_ERROR_BYTES_MAX);
    let reason =
        format!("{OUTCOME_UNKNOWN}{why}; the job runs at most once, so it was not requeued");
    End::decided(Status::Failed, &reason)
}

/// Decides what follows a failed attempt. The report takes precedence over the job's final exit
/// codes, which take precedence over the attempt's note.
fn next_step_after_failure(job: &Job, end: &End, reported: NextStep) -> NextStep {
    if !matches!(reported, NextStep::Usual | NextStep::StepFailed) || !end.reported {
        return reported;
    }
    let setup = job.options().setup.as_ref();
    match setup.zip(end.exit_code).is_some_and(|(setup, code)| setup.is_final(code)) {
        true => NextStep::Final,
        false => job.constraints().next_step,
    }
}

/// Returns the backoff that follows a failure of the running attempt.
pub(super) fn next_backoff_ms(job: &Job) -> u64 {
    let put_off = job.extra.as_ref().map_or(0, |extra| extra.put_off);
    let failed = job.attempts_used().saturating_add(put_off);
    let failed = failed.saturating_sub(job.constraints().timed_retries);
    backoff_ms(job.options(), failed, job.id, job.fence())
}

/// Returns the delay before a retry: exponential backoff plus jitter.
fn backoff_ms(options: &Options, failed: u32, id: JobId, fence: Option<Fence>) -> u64 {
    let doublings = failed.saturating_sub(1).min(63);
    let pause = options.backoff_ms.checked_shl(doublings).unwrap_or(u64::MAX);
    // Saturate if bits were shifted out.
    let pause = if pause >> doublings == options.backoff_ms { pause } else { u64::MAX };
    let pause = pause.min(options.backoff_max_ms);
    let draw = Fold::new(b'l').id(&id.0).fence(fence.unwrap_or_default()).finish();
    let [draw, ..] = draw.to_le_bytes().map(u64::from);
    pause + pause / JITTER_DIVISOR * draw / 255
}

/// Builds the record of a job's last attempt. `end` is (reported, exit code, error). If the attempt
/// never started, the record has no worker, because `run` describes the previous attempt.
fn attempt_record(
    job: &Job,
    end: (bool, Option<i32>, FailedAttempt<'_>),
    ended_ms: Millis,
    level: Level,
) -> Past {
    let (reported, exit_code, failure) = end;
    let error = truncate(failure.error, PAST_ERROR_BYTES_MAX);
    let summary = (level >= Level::ERROR_SUMMARIES).then(|| failure.summary());
    let before = job.extra.iter().flat_map(|extra| &extra.past).next_back();
    let began = |fence: Fence| before.is_none_or(|before| before.fence != fence);
    let run = job.run.as_deref().filter(|run| began(run.fence));
    Past {
        attempt: job.attempt,
        worker: run.map(|run| run.worker.clone()),
        fence: run.map_or(Fence(0), |run| run.fence),
        started_ms: run.map_or(ended_ms, |run| run.started_ms),
        ended_ms,
        reported,
        exit_code,
        error: error.into(),
        summary: summary.filter(|it| !phrases::is_start_of_error(error, it)).map(Into::into),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_cap_with_bounded_jitter() {
        let options = Options { backoff_ms: 100, backoff_max_ms: 1000, ..Options::default() };
        let pause = |failed, draw| backoff_ms(&options, failed, JobId([draw; 16]), None);
        for (failed, least) in [(1, 100), (2, 200), (3, 400), (4, 800), (5, 1000), (90, 1000)] {
            let pauses: Vec<u64> = (0..64).map(|draw| pause(failed, draw)).collect();
            assert!(pauses.iter().all(|it| (least..=least + least / 4).contains(it)), "{pauses:?}");
            assert!(pauses.iter().any(|it| *it != pauses[0]), "all the same: {pauses:?}");
        }
        let none = Options { backoff_ms: 0, ..options };
        assert_eq!(backoff_ms(&none, 7, JobId([1; 16]), None), 0);
    }
}

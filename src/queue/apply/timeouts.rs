//! Enforces job timeouts and the deadlines of stopping attempts.
//!
//! The leader proposes each expiry. A timer on the log clock would end attempts early whenever that
//! clock jumps forward.

use crate::jobs::command::{Event, UpdateOutcome};
use crate::jobs::duration::format_ms;
use crate::jobs::intake::Extension;
use crate::jobs::job::Status;
use crate::jobs::next_step::NextStep;
use crate::jobs::options::{DURATION_MS_MAX, KILL_AFTER_MS_DEFAULT, Options};
use crate::phrases::TIMED_OUT;
use crate::queue::apply::jobs::withdrawal_event;
use crate::queue::job::{End, Job, Run};
use crate::queue::machine::Machine;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Fence, JobId, Level, Millis};

/// A worker is declared lost after this long without a heartbeat.
pub(crate) const LEASE_MS: u64 = crate::jobs::lease::LEASE_MS_MIN;

/// From this attempt number on, a worker may delay a job's start by putting the job on probation.
const PROBATION_ATTEMPT: u32 = 3;
const PROBATION_DELAY_MS_MAX: u64 = 5000;

/// Returns how long a worker has to stop an attempt and report the result.
pub(in crate::queue) fn stop_grace_ms(options: &Options) -> u64 {
    let kill_after_ms = options.setup.as_ref().and_then(|setup| setup.kill_after_ms);
    kill_after_ms.unwrap_or(KILL_AFTER_MS_DEFAULT).saturating_add(LEASE_MS)
}

/// Returns the time from an assignment to its deadline, without extensions.
fn assignment_to_deadline_ms(job: &Job) -> Option<u64> {
    let delay_ms = if job.attempt >= PROBATION_ATTEMPT { PROBATION_DELAY_MS_MAX } else { 0 };
    Some(job.options().timeout_ms?.saturating_add(stop_grace_ms(job.options()) + delay_ms))
}

/// An attempt that is past its deadline on the log's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OverdueAttempt {
    pub(crate) job: JobId,
    pub(crate) fence: Fence,
    /// When the timeout period started.
    pub(crate) since_ms: Millis,
    pub(crate) deadline_ms: Millis,
}

impl Machine {
    /// Returns the deadline of an attempt that is being assigned.
    pub(in crate::queue) fn attempt_deadline(&self, job: &Job, run: &Run) -> Option<Millis> {
        let allowed_ms = assignment_to_deadline_ms(job)?;
        if self.level < Level::ORDERING || is_planted(Bug::TimeoutUnenforced) {
            return None;
        }
        // Below `Level::RESILIENCE`, a stopping attempt may occupy the slot that this job needs.
        let slot_free = self.stopping.by_worker(&run.worker).next().map(|it| it.deadline_ms);
        let start =
            slot_free.filter(|_| self.level < Level::RESILIENCE).unwrap_or_default().max(self.now);
        Some(Millis(start.0.saturating_add(allowed_ms)))
    }

    /// Returns at most `max` overdue stopping attempts, and at most `max` overdue running attempts.
    pub(crate) fn overdue_attempts(
        &self,
        now: Millis,
        max: usize,
    ) -> impl Iterator<Item = OverdueAttempt> {
        let stopping = self.stopping.by_deadline().map(|attempt| OverdueAttempt {
            job: attempt.job,
            fence: attempt.fence,
            since_ms: attempt.withdrawn_ms,
            deadline_ms: attempt.deadline_ms,
        });
        let running = self.indexes.deadlines().iter().filter_map(|((deadline_ms, job), ())| {
            let running = self.jobs.get(job)?;
            let run = running.run.as_ref()?;
            let (fence, since_ms) = (run.fence, self.attempt_start_log_time(run));
            // An adoption may have moved the deadline past a jump of the log's clock. The leader
            // must not wait for the length of that jump.
            let ms = assignment_to_deadline_ms(running)?
                .saturating_add(running.constraints().extension_ms);
            let since_ms = since_ms.max(Millis(deadline_ms.0.saturating_sub(ms)));
            Some(OverdueAttempt { job: *job, fence, since_ms, deadline_ms: *deadline_ms })
        });
        let is_due = move |attempt: &OverdueAttempt| attempt.deadline_ms <= now;
        let running =
            running.take_while(is_due).filter(|it| self.leases.detachment(it.job).is_none());
        stopping.take_while(is_due).take(max).chain(running.take(max))
    }

    /// Ends an attempt that is past its deadline. Rechecks the deadline, because the attempt may
    /// have been extended after the leader's proposal.
    pub(in crate::queue) fn expire_overdue_attempt(
        &mut self,
        id: JobId,
        fence: Fence,
        events: &mut Vec<Event>,
    ) {
        if self.stopping.get(id).is_some_and(|attempt| attempt.deadline_ms <= self.now) {
            self.finish_stopping_attempt(id, fence);
        }
        let Some(job) = self.jobs.get(&id).filter(|job| job.fence() == Some(fence)) else { return };
        // A detached attempt may have finished in time. Its worker enforces the timeout.
        if job.attempt_deadline_ms().is_none_or(|deadline| deadline > self.now)
            || self.leases.detachment(id).is_some()
        {
            return;
        }
        let timeout_ms = job.options().timeout_ms.unwrap_or_default();
        let timeout = format_ms(timeout_ms.saturating_add(job.constraints().extension_ms));
        let reason = format!("{TIMED_OUT}{timeout}, and its worker did not report an end");
        events.extend(withdrawal_event(job));
        // The deadline is measured from the assignment. After a network delay, the attempt may have
        // only just started. The worker then needs time to stop the attempt.
        self.mark_attempt_stopping(id);
        if !self.suspend_if_attempt_began_wait(id) {
            self.end_attempt(id, End::decided(Status::Failed, &reason), NextStep::Usual, events);
        }
        self.refresh_job_blocked_state(id);
    }

    /// Gives a worker that has regained contact time to report an attempt or to extend it.
    pub(in crate::queue) fn extend_deadline_on_reconnect(&mut self, id: JobId) {
        let earliest = Millis(self.now.0.saturating_add(LEASE_MS));
        if self
            .jobs
            .get(&id)
            .and_then(|job| job.attempt_deadline_ms())
            .is_some_and(|at| at < earliest)
        {
            self.change_job(id, |job| {
                job.modify_constraints(|it| {
                    it.deadline_ms = Some(Millis(earliest.0.saturating_sub(it.extension_ms)));
                });
            });
        }
    }

    /// Postpones the deadline of a running attempt.
    pub(in crate::queue) fn extend_attempt_deadline(
        &mut self,
        extension: &Extension,
    ) -> UpdateOutcome {
        if let Some(rejection) = self.rejection_unless_running(extension.job, extension.fence) {
            return rejection;
        }
        let total_ms = extension.total_ms.min(DURATION_MS_MAX);
        self.change_job(extension.job, |job| {
            job.modify_constraints(|it| {
                if it.deadline_ms.is_some() {
                    it.extension_ms = it.extension_ms.max(total_ms);
                }
            });
        });
        UpdateOutcome::Applied
    }
}

//! How attempts end: with a verdict, by timeout, by withdrawal or by interruption.

use std::time::Duration;

use crate::client::moment::Moment;
use crate::client::worker_protocol::abandoned::Abandoned;
use crate::client::worker_protocol::{
    AttemptState, DriverAction, Interruption, RunnerKind, RunningAttempt, StepActivity,
    WorkerProtocol,
};
use crate::jobs::command::StatusUpdate;
use crate::jobs::job::Verdict;
use crate::jobs::next_step::{AttemptReport, NextStep};
use crate::types::{Fence, Incarnation};

/// Maximum wait for abandoned commands to exit before their jobs may be reassigned. A command that
/// is still alive after this time continues to occupy its slot.
const EXIT_TIMEOUT: Duration = Duration::from_secs(8);

/// The time between the end of a worker's lease and the reassignment of its jobs. A worker that
/// must not delay the cluster waits this long for an attempt to stop.
const STOP_MARGIN: Duration = Duration::from_millis(500);

/// The worker tracks at most this many abandoned handlers until they stop. The leader expires any
/// untracked attempts.
const STOPPING_HANDLERS_MAX: usize = 4096;

/// An attempt that the worker has abandoned, and that has not stopped yet.
#[derive(Debug)]
pub(super) struct StoppingAttempt {
    pub(super) attempt: AttemptState,
    why: Interruption,
    /// The incarnation that abandoned the attempt.
    abandoned_by: Incarnation,
    /// When a command is killed at the latest. A handler cannot be killed, so the worker reports
    /// the attempt at this time instead. `None` for a cancelled attempt, until its lease expires.
    pub(super) kill_at: Option<Moment>,
    /// The handler's log, in an otherwise empty verdict.
    log: Option<Verdict>,
    /// The handler has outlived `kill_at`. It now only blocks other attempts of its job.
    pub(super) is_reported: bool,
    /// `reassign_not_before` applies to this command.
    pub(super) is_awaited: bool,
}

impl StoppingAttempt {
    /// Returns whether the cluster has taken the attempt away, and only waits for it to stop.
    pub(super) fn is_withdrawn(&self) -> bool {
        matches!(self.why, Interruption::Cancelled | Interruption::Withdrawn)
    }

    /// Returns when to report a handler that has not stopped. The report of a withdrawn attempt
    /// confirms its stop, and so has no deadline.
    pub(super) fn report_deadline(&self) -> Option<Moment> {
        self.kill_at.filter(|_| !self.is_reported && !self.is_withdrawn())
    }
}

impl WorkerProtocol {
    /// Records that an attempt finished with a verdict.
    #[cfg(any(test, feature = "server"))]
    pub(crate) fn on_finished(&mut self, fence: Fence, verdict: Verdict, now: Moment) {
        self.finish_with_next_step(fence, verdict, NextStep::Usual, now);
    }

    /// Records that an attempt finished with a verdict. `next` applies if the attempt failed. A
    /// command has a verdict only if it exited before the guard signalled it.
    pub(crate) fn finish_with_next_step(
        &mut self,
        fence: Fence,
        verdict: Verdict,
        next: NextStep,
        now: Moment,
    ) {
        if self.profile.runs == RunnerKind::Handlers && self.stopping.contains_key(&fence) {
            return self.on_stopped(fence);
        }
        // A command may have completed just before it was abandoned. Report the result anyway. If
        // the fencing token is still current, the report saves the job from running again.
        let is_void = |it: &StoppingAttempt| {
            !verdict.completed || (it.is_withdrawn() && !self.supports_leases)
        };
        if self.stopping.get(&fence).is_some_and(is_void) {
            return self.report_and_remove_stopped(fence, Some(verdict));
        }
        if let Some(running) = self.running.get(&fence) {
            self.pace.on_finished(running.started_at, now);
        }
        let mut progress = None;
        if self.running.get(&fence).is_some_and(|it| it.attempt.accepts_progress_in_report) {
            progress = self.progress.take_unconfirmed_update(fence).map(Box::new);
        } else if let Some(report) = self.progress.take_final_update(fence, now) {
            self.send_progress_request(report);
        }
        if let Some(attempt) = self.remove_attempt(fence) {
            self.queue_report(fence, &attempt, verdict, next).progress = progress;
        }
    }

    /// Records that an attempt has stopped without a result. The job is requeued, and the attempt
    /// does not count as a failure. `why` applies unless the worker had abandoned the attempt.
    pub(crate) fn on_interrupted(
        &mut self,
        fence: Fence,
        why: Interruption,
        output: Option<Verdict>,
    ) {
        if self.stopping.contains_key(&fence) {
            return self.report_and_remove_stopped(fence, output);
        }
        let Some(attempt) = self.remove_attempt(fence) else { return };
        self.abandoned += 1;
        if self.supports_leases {
            self.report_interruption(fence, &attempt, why, output);
        } else {
            self.session.released.push((attempt.job, fence));
        }
    }

    /// Records an abandoned handler's log, for the attempt's report.
    pub(crate) fn record_abandoned_handler_log(&mut self, fence: Fence, log: Verdict) {
        if let Some(ending) = self.stopping.get_mut(&fence) {
            ending.log = Some(log);
        }
    }

    /// Records that an abandoned handler has stopped.
    pub(crate) fn on_stopped(&mut self, fence: Fence) {
        self.report_and_remove_stopped(fence, None);
    }

    /// Records that a running handler has learned that its attempt is over.
    pub(crate) fn record_disturbance(&mut self, fence: Fence) {
        self.running.entry(fence).and_modify(|it| it.attempt.is_undisturbed_child = false);
    }

    /// Records that an abandoned handler has completed without noticing. If the cluster has
    /// withdrawn a child, the result takes the place of the report that confirms the stop.
    pub(crate) fn on_stopped_undisturbed(&mut self, fence: Fence, verdict: Verdict) {
        let is_kept = |it: &StoppingAttempt| {
            it.attempt.is_undisturbed_child && it.is_withdrawn() && !it.is_reported
        };
        if self.supports_leases
            && self.stopping.get(&fence).is_some_and(is_kept)
            && let Some(attempt) = self.remove_attempt(fence)
        {
            self.queue_report(fence, &attempt, verdict, NextStep::Usual);
        }
        self.on_stopped(fence);
    }

    fn report_and_remove_stopped(&mut self, fence: Fence, output: Option<Verdict>) {
        self.report_stopped(fence, output);
        if self.stopping.contains_key(&fence) {
            self.remove_attempt(fence);
        }
    }

    /// Tells the cluster that an abandoned attempt is over, unless the worker has already done so.
    fn report_stopped(&mut self, fence: Fence, output: Option<Verdict>) {
        let Some(ending) = self.stopping.get_mut(&fence).filter(|it| !it.is_reported) else {
            return;
        };
        ending.is_reported = true;
        let (attempt, why, output) = (ending.attempt, ending.why, output.or(ending.log.take()));
        let needs_confirmation = ending.is_withdrawn() && ending.abandoned_by == self.incarnation;
        if self.supports_leases || matches!(why, Interruption::TimedOut(_)) {
            self.report_interruption(fence, &attempt, why, output);
        } else if needs_confirmation {
            // The release confirms the stop, so that the leader can unblock waiting jobs. The end
            // of the incarnation releases all other jobs.
            self.session.released.push((attempt.job, fence));
        }
    }

    fn report_interruption(
        &mut self,
        fence: Fence,
        attempt: &AttemptState,
        why: Interruption,
        output: Option<Verdict>,
    ) {
        let output = output.unwrap_or_else(|| Verdict::failed(String::new()));
        let verdict = Verdict {
            completed: false,
            error: Some(why.error_message(attempt.lease_ms)),
            ..output
        };
        let is_failure = matches!(why, Interruption::TimedOut(_));
        let next = if is_failure { NextStep::Usual } else { NextStep::Interrupted };
        self.queue_report(fence, attempt, verdict, next);
    }

    pub(super) fn queue_report(
        &mut self,
        fence: Fence,
        attempt: &AttemptState,
        verdict: Verdict,
        next: NextStep,
    ) -> &mut AttemptReport {
        self.leased_reports
            .extend(attempt.long_lease_deadlines().map(|overtime| (fence, overtime)));
        let mut report =
            AttemptReport::new(StatusUpdate { job: attempt.job, fence, verdict }, next);
        report.is_undisturbed = attempt.is_undisturbed_child && report.update.verdict.completed;
        if self.supports_leases {
            report.usage = attempt.usage;
        }
        let queue = if is_requeue(&report) { &mut self.returns } else { &mut self.outbox };
        queue.push_back(report);
        queue.back_mut().expect("a report was just queued")
    }

    /// Forgets a running or ending attempt.
    pub(super) fn remove_attempt(&mut self, fence: Fence) -> Option<AttemptState> {
        let running = self.running.remove(&fence).map(|it| it.attempt);
        let attempt = running.or_else(|| self.stopping.remove(&fence).map(|it| it.attempt))?;
        self.progress.remove(fence);
        self.jobs.remove(&attempt.job);
        self.grants.remove(&fence);
        Some(attempt)
    }

    /// Handles a job that the cluster has withdrawn. If the attempt has already finished, the
    /// worker still reports the result, and the leader rejects the report.
    pub(crate) fn on_job_withdrawn(&mut self, fence: Fence, why: Abandoned, now: Moment) {
        if let Some(at) = self.session.waiting.iter().position(|it| it.assignment.fence == fence)
            && let Some(waiting) = self.session.waiting.remove(at)
        {
            self.release_job_waiting_for_slot(
                &waiting.assignment,
                "the cluster took it from its worker",
            );
        }
        match why {
            Abandoned::Cancelled => self.abandon_attempt(fence, Interruption::Cancelled, None),
            Abandoned::TakenAway | Abandoned::TimedOut => {
                self.abandon_attempt(fence, Interruption::Withdrawn, Some(now));
            }
        }
    }

    /// Abandons handlers that have exceeded their timeout. Reporting the timeout releases the job's
    /// queue slot, unique key and dependents. The report therefore waits until the handler stops or
    /// `kill_after` elapses.
    pub(super) fn abandon_timed_out(&mut self, now: Moment) {
        let due = self.running.iter().filter_map(
            |(fence, RunningAttempt { attempt, timeout: times_out, .. })| {
                let (at, timeout) = times_out.filter(|(at, _)| *at <= now)?;
                Some((*fence, timeout, at.after(attempt.kill_grace_period())))
            },
        );
        for (fence, timeout, kill_at) in due.collect::<Vec<_>>() {
            let progress = self.progress.take_final_update(fence, now);
            self.abandon_attempt(fence, Interruption::TimedOut(timeout), Some(kill_at));
            progress.into_iter().for_each(|report| self.send_progress_request(report));
        }
    }

    /// Reports the abandoned handlers that have not stopped in time.
    pub(super) fn report_overdue_handlers(&mut self, now: Moment) {
        if self.profile.runs == RunnerKind::Handlers {
            let due = self
                .stopping
                .iter()
                .filter(|(_, it)| it.report_deadline().is_some_and(|at| at <= now));
            let due: Vec<Fence> = due.map(|(fence, _)| *fence).collect();
            due.into_iter().for_each(|fence| self.report_stopped(fence, None));
        }
    }

    /// Stops the attempts at once, because their incarnation is about to end. If the worker's lease
    /// has expired, the leased attempts continue. A shutdown first waits for running steps.
    pub(super) fn abandon_all(&mut self, why: Interruption, now: Moment) {
        let is_spared = |it: &AttemptState| {
            why == Interruption::LeaseExpired && it.long_lease_deadlines().is_some()
        };
        let running = self.running.iter().map(|(fence, it)| (fence, &it.attempt));
        let ending = self.stopping.iter().filter(|(_, it)| !it.is_awaited && !it.is_reported);
        let all = running.chain(ending.map(|(fence, it)| (fence, &it.attempt)));
        let fences: Vec<Fence> =
            all.filter(|(_, it)| !is_spared(it)).map(|(fence, _)| *fence).collect();
        for fence in fences {
            match self.profile.runs {
                RunnerKind::Commands => self.kill_command(fence, why, now),
                RunnerKind::Handlers => self.abandon_handler(fence, why, now),
            }
        }
    }

    /// Kills a command, and delays the end of the incarnation until the command has exited. The
    /// leader then assumes that even the cancelled commands have stopped.
    fn kill_command(&mut self, fence: Fence, why: Interruption, now: Moment) {
        self.abandon_attempt(fence, why, Some(now));
        self.stopping.entry(fence).and_modify(|ending| ending.is_awaited = true);
        // Leased attempts need the next registration, which keeps the dying commands too.
        let is_urgent = why == Interruption::LeaseExpired && self.has_running_long_lease_attempt();
        self.reassign_not_before =
            Some(now.after(if is_urgent { STOP_MARGIN } else { EXIT_TIMEOUT }));
    }

    fn abandon_handler(&mut self, fence: Fence, why: Interruption, now: Moment) {
        let running = self.running.get(&fence).map(|it| &it.attempt);
        let attempt = running.or(self.stopping.get(&fence).map(|it| &it.attempt));
        let stopped = attempt.filter(|_| why == Interruption::WorkerStopped);
        if stopped.and_then(|it| self.running_steps_wait_deadline(it)).is_some_and(|end| now < end)
        {
            return;
        }
        if let Some(attempt) = stopped.filter(|it| it.steps != StepActivity::Unused) {
            let kill_at = now.after(attempt.kill_grace_period().max(STOP_MARGIN));
            return self.abandon_attempt(fence, why, Some(kill_at));
        }
        match self.stopping.get(&fence).map(|ending| ending.why) {
            // A timed-out attempt counts as a failure, so its job must not simply be requeued.
            Some(Interruption::TimedOut(_)) => self.report_stopped(fence, None),
            Some(_) | None => self.abandon_attempt(fence, why, Some(now.after(STOP_MARGIN))),
        }
    }

    /// Tells the driver to stop an attempt. For an attempt that is already stopping, only an
    /// earlier `kill_at` has an effect.
    pub(super) fn abandon_attempt(
        &mut self,
        fence: Fence,
        why: Interruption,
        kill_at: Option<Moment>,
    ) {
        if let Some(RunningAttempt { attempt, .. }) = self.running.remove(&fence) {
            self.abandoned += u64::from(!matches!(why, Interruption::TimedOut(_)));
            self.progress.remove(fence);
            self.evict_oldest_stopping_if_full();
            let ending = StoppingAttempt {
                attempt,
                why,
                abandoned_by: self.incarnation,
                kill_at,
                log: None,
                is_reported: false,
                is_awaited: false,
            };
            self.stopping.insert(fence, ending);
            self.actions.push(DriverAction::Abandon(fence, why.abandon_reason()));
        } else if let Some((ending, kill_at)) = self.stopping.get_mut(&fence).zip(kill_at)
            && ending.kill_at.is_none_or(|before| kill_at < before)
        {
            ending.kill_at = Some(kill_at);
            if self.profile.runs == RunnerKind::Commands {
                self.actions.push(DriverAction::Abandon(fence, why.abandon_reason()));
            }
        }
    }

    fn evict_oldest_stopping_if_full(&mut self) {
        if self.profile.runs == RunnerKind::Handlers
            && self.stopping.len() >= STOPPING_HANDLERS_MAX
            && let Some(oldest) = self.stopping.keys().next().copied()
        {
            if self.stopping.get(&oldest).is_some_and(|it| !it.is_withdrawn()) {
                self.report_stopped(oldest, None);
            }
            self.remove_attempt(oldest);
        }
    }

    /// Returns whether an abandoned attempt delays a shutdown. Once the shutdown `is_late`, only a
    /// handler that is about to be reported does.
    pub(super) fn any_stopping_attempt_blocks_exit(&self, is_late: bool) -> bool {
        self.stopping.values().any(|ending| match self.profile.runs {
            RunnerKind::Commands => !is_late,
            RunnerKind::Handlers if ending.is_withdrawn() => {
                !is_late && ending.abandoned_by == self.incarnation
            }
            RunnerKind::Handlers => {
                let is_timeout = matches!(ending.why, Interruption::TimedOut(_));
                !ending.is_reported && (self.supports_leases || is_timeout)
            }
        })
    }
}

/// Returns whether a report returns its job to the queue, instead of giving a result.
pub(super) fn is_requeue(report: &AttemptReport) -> bool {
    matches!(report.next, NextStep::Interrupted | NextStep::Unstarted)
}

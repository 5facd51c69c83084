//! Decides what happens to a job when its command exits. The worker reports a verdict, releases the
//! job, or lets the attempt count as failed.

use crate::client::error::format_job_ids;
use crate::jobs::job::Verdict;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Fence, JobId};
use crate::worker::clock::Moment;
use crate::worker::guard_protocol::Event;
use crate::worker::supervisor::signalled_commands::STOP_SIGNAL_WAIT;
use crate::worker::supervisor::{NO_LEASE, Stage, SupervisedAttempt, Supervisor};

impl Supervisor {
    pub(super) fn handle_guard_event(&mut self, event: Event, now: Moment) {
        self.guard.record_response();
        match event {
            Event::Started { fence, pid } => {
                self.spawn_backoff.on_success();
                self.attempts.entry(fence).and_modify(|attempt| attempt.pid = Some(pid));
                log::debug!("fence {fence} runs as process {pid}");
            }
            Event::Leased { until: NO_LEASE } => self.lapse_deadline = None,
            Event::Leased { until } => self.guard_lease = self.guard_lease.max(until),
            // Output goes directly to its reader.
            Event::Seen { .. } => {}
            Event::Signalled => self.signalled.record_signal_received_by_guard(now),
            Event::Unfit { fence, why } => self.on_start_failed(fence, &why, now),
            Event::Ended { fence, verdict, taken: true } if !is_planted(Bug::OutputCutOff) => {
                self.on_killed(fence, verdict, now);
            }
            Event::Ended { fence, verdict, .. } => self.on_exited(fence, verdict, now),
        }
    }

    /// Handles a command that exited by itself.
    pub(super) fn on_exited(&mut self, fence: Fence, verdict: Verdict, now: Moment) {
        let Some(attempt) = self.attempts.get_mut(&fence) else { return };
        if let Some(fault) = attempt.account_fault {
            if !matches!(attempt.stage, Stage::Running) {
                return self.requeue_unstarted_job(fence, "its worker gave it up");
            }
            self.attempts.remove(&fence);
            self.protocol.finish_with_next_step(fence, verdict, fault.into(), now);
        } else if matches!(attempt.stage, Stage::Killed { .. }) {
            // The guard does not know of the kill, which may have cut the output short.
            self.requeue_interrupted_job(fence, Some(verdict));
        } else if !self.signalled.may_be_caused_by_shutdown(&verdict, self.stop.is_some(), now) {
            self.attempts.remove(&fence);
            self.protocol.on_finished(fence, verdict, now);
        } else if matches!(attempt.stage, Stage::Running) {
            attempt.stage = Stage::Signalled(verdict, now.after(STOP_SIGNAL_WAIT));
        } else {
            self.requeue_interrupted_job(fence, Some(verdict));
        }
    }

    /// Resolves commands that were killed by a signal. Their jobs are released if the worker is
    /// stopping. Otherwise the attempts fail.
    pub(super) fn release_or_fail_signalled_jobs(&mut self, now: Moment) {
        let is_due = |attempt: &SupervisedAttempt| match attempt.stage {
            Stage::Signalled(_, until) => self.stop.is_some() || until <= now,
            Stage::Pending(_) | Stage::Running | Stage::Stopping | Stage::Killed { .. } => false,
        };
        let due = self.attempts.iter().filter(|(_, it)| is_due(it)).map(|(fence, _)| *fence);
        due.collect::<Vec<_>>()
            .into_iter()
            .for_each(|fence| self.finish_or_requeue_attempt(fence, now));
    }

    /// Frees the slot of a command that is gone, without waiting for the guard or for a signal.
    fn finish_or_requeue_attempt(&mut self, fence: Fence, now: Moment) {
        match self.attempts.get(&fence).map(|attempt| &attempt.stage) {
            Some(Stage::Signalled(verdict, _)) if self.stop.is_none() => {
                self.protocol.on_finished(fence, verdict.clone(), now);
                self.attempts.remove(&fence);
            }
            Some(Stage::Pending(_)) => self.requeue_unstarted_job(fence, "its worker had no guard"),
            Some(_) | None => self.requeue_interrupted_job(fence, None),
        }
    }

    /// Handles a command that the guard killed or refused to start. If the worker did not order the
    /// kill, the guard's lease or the command's own lease must have expired.
    fn on_killed(&mut self, fence: Fence, verdict: Verdict, now: Moment) {
        let Some(attempt) = self.attempts.get(&fence) else { return };
        let has_started = attempt.pid.is_some();
        let is_unasked = matches!(attempt.stage, Stage::Running);
        if is_unasked
            && attempt.long_lease_deadlines().is_none()
            && self.protocol.current_lease_expiry().is_some()
        {
            self.protocol.end_incarnation_as_expired("the guard's lease has expired", None, now);
        }
        if has_started {
            self.requeue_interrupted_job(fence, Some(verdict));
        } else {
            self.requeue_unstarted_job(fence, "its worker gave it up");
        }
    }

    /// Releases a job and pauses the worker, because the host could not start the command. Without
    /// the pause, a worker that fails quickly would be assigned nearly all jobs.
    fn on_start_failed(&mut self, fence: Fence, why: &str, now: Moment) {
        self.requeue_unstarted_job(fence, why);
        if let Some(pause) = self.spawn_backoff.on_failure(now) {
            log::error!(
                "this host cannot start commands: {why}; the worker will accept no jobs for {} s",
                pause.as_secs()
            );
        }
    }

    /// Handles the death of the guard and all its commands. Attempts that may have killed the guard
    /// count as failures. The worker releases the other jobs.
    pub(super) fn on_guard_lost(&mut self, how: &str, now: Moment) {
        let suspects = self.find_guard_crash_suspects();
        let pause = self.guard.on_exited(now);
        if self.guard_exit_deadline.is_some() {
            return;
        }
        let jobs: Vec<JobId> = suspects.iter().map(|(job, _)| *job).collect();
        let who = if jobs.is_empty() { "no job".into() } else { format_job_ids(&jobs) };
        let next = match self.stop {
            Some(_) => String::new(),
            None => format!("; a new guard starts in {} ms", pause.as_millis()),
        };
        log::error!("the guard process has exited ({how}); {who} used up an attempt{next}");
        for (_, fence) in suspects {
            self.attempts.remove(&fence);
            self.protocol.on_guard_crash(fence);
        }
        let rest: Vec<Fence> = self.attempts.keys().copied().collect();
        rest.into_iter().for_each(|fence| self.finish_or_requeue_attempt(fence, now));
    }

    /// Returns the jobs that may have killed the guard. An unresponsive guard was probably starved
    /// by its host. The worker therefore blames a job only if that job also ran during the previous
    /// stall.
    pub(super) fn find_guard_crash_suspects(&mut self) -> Vec<(JobId, Fence)> {
        let running = self.attempts.iter().filter(|(_, it)| matches!(it.stage, Stage::Running));
        let mut running: Vec<_> = running.map(|(fence, it)| (it.job, *fence)).collect();
        if is_planted(Bug::NeighbourBlamed) {
            return running;
        }
        if self.guard.is_killed() {
            let jobs = running.iter().map(|(job, _)| *job).collect();
            let before = std::mem::replace(&mut self.stalled_with, jobs);
            running.retain(|(job, _)| before.contains(job));
        }
        // A cluster with long leases assigns the blame itself, and needs to know all candidates.
        if self.protocol.supports_long_leases() {
            running
        } else {
            self.probations.guard_crash_suspects(running)
        }
    }
}

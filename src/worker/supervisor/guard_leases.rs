//! Passes leases to the guard, and stops the commands of a guard that does not respond.
//!
//! The worker normally kills such a guard, and all commands with it. A leased command must survive
//! a slow guard, so the worker then kills only the commands that have to end, and accepts no jobs.

use std::time::Duration;

use crate::jobs::lease::LEASE_MS_MIN;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::Fence;
use crate::worker::clock::Moment;
use crate::worker::guard_protocol::{Order, Prolong};
use crate::worker::supervisor::guard_watchdog::WatchdogAction;
use crate::worker::supervisor::{
    Action, LAPSE_TIMEOUT, NO_LEASE, Stage, SupervisedAttempt, Supervisor,
};

impl SupervisedAttempt {
    fn is_stopping(&self) -> bool {
        matches!(self.stage, Stage::Stopping)
    }

    /// Returns whether the command must end with the worker's lease.
    fn must_end_with_worker_lease(&self) -> bool {
        self.is_stopping() && self.long_lease_deadlines().is_none()
    }
}

impl Supervisor {
    /// Sends lease changes to the guard.
    pub(super) fn send_lease_changes(&mut self, now: Moment) {
        let before = std::mem::replace(&mut self.lease, self.protocol.current_lease_expiry());
        match (before, self.lease) {
            (Some(end), None) if !self.attempts.is_empty() => {
                self.send_to_guard(Order::KillAll);
                self.send_lease_to_guard();
                self.lapse_deadline = Some(end.max(now).after(LAPSE_TIMEOUT));
            }
            (_, Some(_)) if before != self.lease => {
                self.send_lease_to_guard();
                if self.attempts.is_empty() {
                    self.guard.on_lease_renewed(now);
                }
                if self.stop.is_none() && std::mem::take(&mut self.has_inherited) {
                    self.actions.push(Action::SaveReports(None));
                }
            }
            (_, Some(_) | None) => {}
        }
    }

    /// Sends the lease. The order also serves as a ping, because the guard acknowledges even an
    /// unchanged lease. A stalled guard gets no more of these, so that its pipe does not fill up.
    fn send_lease_to_guard(&mut self) {
        let until = match is_planted(Bug::CommandWithoutLease) {
            true => Moment::NEVER,
            false => self.lease.unwrap_or(NO_LEASE),
        };
        if !self.guard.is_stalled() {
            self.send_to_guard(Order::Lease { until });
        }
    }

    pub(super) fn extend_lease(&mut self, fence: Fence, lease_ms: u64) {
        let Some(attempt) = self.attempts.get_mut(&fence) else { return };
        attempt.lease_ms = Some(lease_ms);
        if self.guard.is_up() && !self.pending.contains(&fence) {
            self.actions.push(Action::ExtendLease(Prolong { fence, lease_ms }));
        }
    }

    pub(super) fn enforce_guard_deadlines(&mut self, now: Moment) {
        self.kill_commands(|it| it.is_stopping() && it.overdue_at.is_some_and(|at| at <= now));
        let ends_with_worker_lease =
            || self.attempts.values().any(SupervisedAttempt::must_end_with_worker_lease);
        self.lapse_deadline = self.lapse_deadline.filter(|_| ends_with_worker_lease());
        if self.lapse_deadline.take_if(|end| *end <= now).is_some() {
            self.kill_guard_or_commands(SupervisedAttempt::must_end_with_worker_lease, now);
        }
        let is_ending = || self.attempts.values().any(SupervisedAttempt::is_stopping);
        match self.guard.poll_action(self.attempts.is_empty(), is_ending, now) {
            Some(WatchdogAction::Ping) => self.send_lease_to_guard(),
            // A stalled guard's lease has expired, so it would kill the ordinary commands anyway.
            Some(WatchdogAction::Kill) if self.guard.is_stalled() => self.kill_guard_or_commands(
                |it| {
                    it.is_stopping()
                        || matches!(it.stage, Stage::Running) && it.long_lease_deadlines().is_none()
                },
                now,
            ),
            Some(WatchdogAction::Kill) => {
                self.kill_guard_or_commands(SupervisedAttempt::is_stopping, now)
            }
            Some(WatchdogAction::Start) if self.stop.is_none() => {
                self.actions.push(Action::StartGuard)
            }
            Some(WatchdogAction::Start) | None => {}
        }
    }

    /// Returns whether the guard has a leased command that it would keep running if it resumed now.
    pub(super) fn has_command_with_live_long_lease(&self, now: Moment) -> bool {
        let running = self.attempts.values().filter(|it| matches!(it.stage, Stage::Running));
        running
            .filter_map(SupervisedAttempt::long_lease_deadlines)
            .any(|it| now < self.guard_lease.after(it.stop))
    }

    /// Kills an unresponsive guard, or only the commands that `must_end`.
    fn kill_guard_or_commands(&mut self, must_end: fn(&SupervisedAttempt) -> bool, now: Moment) {
        if self.has_command_with_live_long_lease(now) {
            self.kill_commands(must_end)
        } else {
            self.kill_guard()
        }
    }

    fn kill_commands(&mut self, must_end: impl Fn(&SupervisedAttempt) -> bool) {
        if !self.guard.is_up() {
            return;
        }
        let mut commands = Vec::new();
        for (fence, attempt) in self.attempts.iter_mut().filter(|(_, it)| must_end(it)) {
            attempt.stage = Stage::Killed { is_gone: false };
            commands.push((*fence, attempt.pid));
        }
        // The guard may not have started a command yet.
        for (fence, _) in &commands {
            self.send_to_guard(Order::Kill { fence: *fence, grace: Duration::ZERO });
        }
        if !commands.is_empty() {
            log::error!("killing {} commands that the guard did not stop in time", commands.len());
            self.actions.push(Action::KillCommands(commands));
        }
    }

    pub(super) fn on_commands_killed(&mut self, fences: &[Fence]) {
        for fence in fences {
            if let Some(SupervisedAttempt { stage: Stage::Killed { is_gone }, .. }) =
                self.attempts.get_mut(fence)
            {
                *is_gone = true;
            }
        }
    }

    /// Returns the jobs of killed commands without their output, if the guard has stalled. Such a
    /// guard refuses the start orders that it has not read, once their lease has expired.
    pub(super) fn requeue_killed_if_guard_stalled(&mut self, now: Moment) {
        let starts_expire_at = self.last_start.after(Duration::from_millis(LEASE_MS_MIN));
        if self.guard.is_stalled() && starts_expire_at <= now {
            let is_gone =
                |it: &SupervisedAttempt| matches!(it.stage, Stage::Killed { is_gone: true });
            let gone = self.attempts.iter().filter(|(_, it)| is_gone(it)).map(|(fence, _)| *fence);
            gone.collect::<Vec<_>>()
                .into_iter()
                .for_each(|it| self.requeue_interrupted_job(it, None));
        }
    }

    pub(super) fn kill_guard(&mut self) {
        if self.guard.is_up() {
            log::error!("killing the guard, which did not respond in time");
            self.guard.on_killed();
            self.actions.push(Action::KillGuard);
        }
    }
}

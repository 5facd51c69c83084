//! Shutdown of a command worker: signal timing, saved reports, and stopping the guard.

use std::time::Duration;

use crate::worker::clock::Moment;
use crate::worker::guard::KILL_GRACE;
use crate::worker::guard_protocol::Order;
use crate::worker::supervisor::saved_reports::SavedReports;
use crate::worker::supervisor::{Action, Stage, Supervisor};

/// Minimum cleanup time for a command, regardless of the grace period.
const CLEANUP_MIN: Duration = Duration::from_millis(500);

/// If cleanup is part of the grace period, a tenth is reserved for releasing jobs, at most 1 s.
const RELEASE_DIVISOR: u32 = 10;
const RELEASE_TIME_MAX: Duration = Duration::from_secs(1);

/// How long commands may take to exit after `SIGKILL`.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The worker waits this long for the guard to exit. It then kills the guard and waits equally long
/// again. Each wait is slightly longer than the guard should need. Processes that survive both
/// waits are left running.
const GUARD_EXIT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
pub(super) struct Shutdown {
    started_at: Moment,
    grace: Duration,
    overrun: Duration,
}

impl Shutdown {
    /// Returns the times at which a command gets `SIGTERM` and `SIGKILL`. `kill_after` is the job's
    /// setting.
    pub(super) fn sigterm_and_sigkill_times(
        self,
        kill_after: Option<Duration>,
    ) -> (Moment, Moment) {
        let wanted = kill_after.unwrap_or(KILL_GRACE);
        if !self.overrun.is_zero() && wanted <= self.overrun {
            let term = self.started_at.after(self.grace);
            return (term, term.after(wanted));
        }
        let all = self.grace - (self.grace / RELEASE_DIVISOR).min(RELEASE_TIME_MAX);
        let all = all.max(CLEANUP_MIN).max(self.overrun);
        let cleanup = kill_after.unwrap_or((self.grace / 2).clamp(CLEANUP_MIN, KILL_GRACE));
        (self.started_at.after(all.saturating_sub(cleanup)), self.started_at.after(all))
    }
}

impl Supervisor {
    /// Sets how long a shutdown may outlast its grace period. A command whose cleanup is longer
    /// gets `SIGTERM` early, because its job would be stranded if the process were killed. The
    /// default is zero for a node, and otherwise unlimited.
    pub(crate) fn set_shutdown_overrun_limit(&mut self, overrun: Duration) {
        self.overrun = overrun;
    }

    pub(super) fn start_shutdown(&mut self, grace: Duration, now: Moment) {
        if self.stop.is_some() {
            return;
        }
        let stop = Shutdown { started_at: now, grace, overrun: self.overrun };
        let last_kill = self
            .attempts
            .values()
            .map(|it| stop.sigterm_and_sigkill_times(it.kill_after()).1)
            .max();
        self.protocol.start_shutdown_with_cutoff(
            now.after(grace),
            last_kill.unwrap_or(now).after(EXIT_TIMEOUT),
        );
        self.stop = Some(stop);
    }

    /// Keeps the saved reports current during a shutdown, because the process can be killed at any
    /// time. Commands finish meanwhile, and the worker may have to register again.
    pub(super) fn save_reports_if_changed(&mut self) {
        if self.stop.is_none() {
            return;
        }
        let current = Some((
            self.protocol.incarnations_to_deregister(),
            self.protocol.unacked_report_fences(),
        ));
        if self.saved != current {
            self.saved = current;
            self.actions.push(Action::SaveReports(self.reports_to_save()));
        }
    }

    /// Signals the commands whose time is up. The worker releases each job when its command exits.
    pub(super) fn stop_commands_past_grace(&mut self, now: Moment) {
        let Some(stop) = self.stop.filter(|_| self.guard.is_up()) else { return };
        for (fence, attempt) in &mut self.attempts {
            let (term, kill) = stop.sigterm_and_sigkill_times(attempt.kill_after());
            if matches!(attempt.stage, Stage::Running) && term <= now {
                attempt.stage = Stage::Stopping;
                let order = Order::Kill { fence: *fence, grace: kill.since(now) };
                self.actions.push(Action::Order(order));
            }
        }
    }

    /// Stops the guard once the protocol has stopped.
    pub(super) fn stop_guard_when_done(&mut self, now: Moment) {
        match self.guard_exit_deadline {
            None if self.protocol.stop_report().is_some() => {
                let parting = self.reports_to_save();
                if let Some(parting) = parting.as_ref().filter(|_| self.stop.is_some()) {
                    let count = parting.count();
                    log::info!(
                        "no leader acknowledged the shutdown; {count} results are unreported"
                    );
                }
                self.actions.push(Action::SaveReports(parting));
                self.send_to_guard(Order::Stop);
            }
            Some(end) if end <= now && self.guard.is_up() => self.kill_guard(),
            Some(_) | None => return,
        }
        self.guard_exit_deadline = Some(now.after(GUARD_EXIT_TIMEOUT));
    }

    fn reports_to_save(&self) -> Option<SavedReports> {
        let protocol = &self.protocol;
        SavedReports::new(
            &protocol.incarnations_to_deregister(),
            protocol.unacked_status_only_reports(),
            protocol.unacked_reports_with_extras(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sigterm_is_sent_early_to_fit_kill_after_within_the_stop_limit() {
        let (node, managed) = (Duration::ZERO, Duration::MAX);
        assert_eq!(signal_times_ms(node, 10_000, None), (4000, 9000));
        assert_eq!(signal_times_ms(node, 10_000, Some(0)), (9000, 9000));
        assert_eq!(signal_times_ms(node, 10_000, Some(8000)), (1000, 9000));
        assert_eq!(
            signal_times_ms(node, 10_000, Some(60_000)),
            (0, 9000),
            "the grace is the bound"
        );
        assert_eq!(signal_times_ms(node, 0, None), (0, 500));
        assert_eq!(signal_times_ms(managed, 10_000, None), (10_000, 15_000));
        assert_eq!(signal_times_ms(managed, 10_000, Some(60_000)), (10_000, 70_000));
        assert_eq!(signal_times_ms(KILL_GRACE, 10_000, None), (10_000, 15_000));
        assert_eq!(signal_times_ms(KILL_GRACE, 30_000, Some(120_000)), (0, 29_000));
    }

    #[test]
    fn kill_after_is_monotonic_and_bounded_by_the_stop_limit() {
        for overrun_ms in [0, 5000] {
            for grace_ms in [0, 100, 1000, 5000, 5600, 10_000, 600_000] {
                let mut previous_ms = 0;
                for kill_after_ms in [0, 1, 499, 5000, 5001, 9000, 120_000, 3_600_000] {
                    let overrun = Duration::from_millis(overrun_ms);
                    let (term, kill) = signal_times_ms(overrun, grace_ms, Some(kill_after_ms));
                    assert!(kill <= (grace_ms + overrun_ms).max(500));
                    assert!((previous_ms..=kill_after_ms).contains(&(kill - term)));
                    previous_ms = kill - term;
                }
            }
        }
    }

    fn signal_times_ms(overrun: Duration, grace_ms: u64, kill_after_ms: Option<u64>) -> (u64, u64) {
        let stop =
            Shutdown { started_at: Moment(0), grace: Duration::from_millis(grace_ms), overrun };
        let (term, kill) = stop.sigterm_and_sigkill_times(kill_after_ms.map(Duration::from_millis));
        (term.0, kill.0)
    }
}

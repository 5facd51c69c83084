//! Decides when to ping the guard, when to kill it, and when to start a new one.

use std::time::Duration;

use crate::client::worker_protocol::backoff::jittered_delay;
use crate::worker::clock::Moment;

/// Interval between pings.
const PING_INTERVAL: Duration = Duration::from_millis(400);

/// Replaces `PING_INTERVAL` while the worker has no jobs and the guard has answered. Lease renewals
/// are more frequent than this, and serve as the pings.
const IDLE_PING_INTERVAL: Duration = Duration::from_secs(2);

/// The guard may miss this many consecutive pings, which amounts to 10 s of silence. A live guard
/// on an overloaded host can be nearly that slow.
const MISSED_PINGS_MAX: u32 = 24;

/// Replaces `MISSED_PINGS_MAX` while the guard has commands to kill.
const MISSED_PINGS_STOPPING_MAX: u32 = 4;

/// After this many consecutive guard deaths, the worker accepts no jobs until a guard responds.
const DEATHS_MAX: u32 = 3;

/// Maximum delay before a restart. The delay doubles with each death.
const RETRY_MAX: Duration = Duration::from_secs(5);

/// A guard that lives this long resets the count of deaths.
const STABLE_AFTER: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(in crate::worker) struct GuardWatchdog {
    state: State,
    /// When the current guard was started.
    since: Option<Moment>,
    /// Consecutive guards that died before `STABLE_AFTER`.
    deaths: u32,
    rng: fastrand::Rng,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The worker counts pings instead of time, so that it does not blame the guard after its own
    /// freeze.
    Up {
        ping_at: Moment,
        missed_pings: u32,
        has_responded: bool,
    },
    /// The worker has killed the guard and is waiting for it to exit.
    Killed,
    Down {
        retry_at: Moment,
    },
    Starting,
}

/// The next action on the guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::worker) enum WatchdogAction {
    Ping,
    Kill,
    Start,
}

impl GuardWatchdog {
    pub(in crate::worker) fn new(seed: u64, now: Moment) -> Self {
        let rng = fastrand::Rng::with_seed(seed);
        let mut watch = Self { state: State::Starting, since: None, deaths: 0, rng };
        watch.on_started(now);
        watch
    }

    pub(in crate::worker) fn on_started(&mut self, now: Moment) {
        self.state = State::Up { ping_at: now, missed_pings: 0, has_responded: false };
        self.since = Some(now);
    }

    pub(in crate::worker) fn record_response(&mut self) {
        if let State::Up { ping_at, missed_pings, has_responded } = &mut self.state {
            // A stalled guard has missed renewals, and needs the lease before any new command.
            if *missed_pings > MISSED_PINGS_MAX {
                *ping_at = Moment(0);
            }
            (*missed_pings, *has_responded) = (0, true);
        }
    }

    pub(in crate::worker) fn on_killed(&mut self) {
        self.state = State::Killed;
    }

    /// Records the guard's exit, and returns the backoff before the next start.
    pub(in crate::worker) fn on_exited(&mut self, now: Moment) -> Duration {
        if self.since.take().is_some_and(|since| since.after(STABLE_AFTER) <= now) {
            self.deaths = 0;
        }
        let pause = jittered_delay(self.deaths, RETRY_MAX, &mut self.rng);
        self.deaths = self.deaths.saturating_add(1);
        self.state = State::Down { retry_at: now.after(pause) };
        pause
    }

    /// Counts an idle worker's lease renewal as a ping, unless a ping is outstanding.
    pub(super) fn on_lease_renewed(&mut self, now: Moment) {
        if let State::Up { ping_at, missed_pings: unanswered @ 0, .. } = &mut self.state {
            (*ping_at, *unanswered) = (now.after(PING_INTERVAL), 1);
        }
    }

    /// Returns the next action, if any. `is_ending` returns whether the guard has commands to kill.
    pub(super) fn poll_action(
        &mut self,
        is_idle: bool,
        is_ending: impl FnOnce() -> bool,
        now: Moment,
    ) -> Option<WatchdogAction> {
        self.wake_at(is_idle).filter(|at| *at <= now)?;
        match &mut self.state {
            State::Up { ping_at, missed_pings, .. } => {
                let max = if is_ending() { MISSED_PINGS_STOPPING_MAX } else { MISSED_PINGS_MAX };
                *ping_at = now.after(PING_INTERVAL);
                *missed_pings = missed_pings.saturating_add(1);
                Some(if *missed_pings > max { WatchdogAction::Kill } else { WatchdogAction::Ping })
            }
            State::Down { .. } => {
                self.state = State::Starting;
                Some(WatchdogAction::Start)
            }
            State::Killed | State::Starting => None,
        }
    }

    pub(in crate::worker) fn wake_at(&self, is_idle: bool) -> Option<Moment> {
        match self.state {
            State::Up { ping_at, missed_pings: 0, has_responded: true } if is_idle => {
                Some(ping_at.after(IDLE_PING_INTERVAL.saturating_sub(PING_INTERVAL)))
            }
            State::Up { ping_at: at, .. } | State::Down { retry_at: at } => Some(at),
            State::Killed | State::Starting => None,
        }
    }

    pub(super) fn is_up(&self) -> bool {
        matches!(self.state, State::Up { .. })
    }

    /// Returns whether the guard has missed so many pings that it may have lost its lease.
    pub(super) fn may_have_lost_lease(&self) -> bool {
        matches!(
            self.state,
            State::Up { missed_pings, .. } if missed_pings > MISSED_PINGS_STOPPING_MAX
        )
    }

    /// Returns whether the guard has missed so many pings that it is due to be killed.
    pub(super) fn is_stalled(&self) -> bool {
        matches!(self.state, State::Up { missed_pings, .. } if missed_pings > MISSED_PINGS_MAX)
    }

    pub(super) fn is_killed(&self) -> bool {
        self.state == State::Killed
    }

    /// Returns whether guards have died repeatedly and no guard is responding now.
    pub(super) fn is_crash_looping(&self) -> bool {
        self.deaths >= DEATHS_MAX && !matches!(self.state, State::Up { has_responded: true, .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_guard_is_pinged_only_when_a_renewal_is_missing_or_unanswered() {
        let mut watchdog = GuardWatchdog::new(1, Moment(0));
        watchdog.record_response();
        watchdog.on_lease_renewed(Moment(1000));
        assert_eq!(watchdog.wake_at(true), Some(Moment(1400)), "unanswered");
        watchdog.record_response();
        assert_eq!(watchdog.wake_at(false), Some(Moment(1400)), "busy");
        assert_eq!(watchdog.poll_action(true, || false, Moment(2999)), None);
        assert_eq!(watchdog.poll_action(true, || false, Moment(3000)), Some(WatchdogAction::Ping));
    }
}

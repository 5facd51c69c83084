//! Decides when to ping the guard, when to kill it, and when to start a new one.

use std::time::Duration;

use crate::client::worker_protocol::backoff::backoff;
use crate::worker::clock::Moment;

/// Interval between pings.
const PING_INTERVAL: Duration = Duration::from_millis(400);

/// Replaces `PING_INTERVAL` while the worker has no jobs and the guard has answered. Lease renewals
/// are more frequent than this, and serve as the pings.
const IDLE_PING_INTERVAL: Duration = Duration::from_secs(2);

/// The guard may miss this many consecutive pings, which amounts to 10 s of silence. A live guard
/// on an overloaded host can be nearly that slow.
const UNANSWERED_MAX: u32 = 24;

/// Replaces `UNANSWERED_MAX` while the guard has commands to kill.
const UNANSWERED_ENDING_MAX: u32 = 4;

/// After this many consecutive guard deaths, the worker accepts no jobs until a guard responds.
const DEATHS_MAX: u32 = 3;

/// Maximum delay before a restart. The delay doubles with each death.
const RETRY_MAX: Duration = Duration::from_secs(5);

/// A guard that lives this long resets the count of deaths.
const STEADY: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(in crate::worker) struct GuardWatchdog {
    state: State,
    /// When the current guard was started.
    since: Option<Moment>,
    /// Consecutive guards that died before `STEADY`.
    deaths: u32,
    rng: fastrand::Rng,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The worker counts pings instead of time, so that it does not blame the guard after its own
    /// freeze.
    Up {
        ask_at: Moment,
        unanswered: u32,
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
pub(in crate::worker) enum Due {
    Ask,
    Kill,
    Start,
}

impl GuardWatchdog {
    pub(in crate::worker) fn new(seed: u64, now: Moment) -> Self {
        let rng = fastrand::Rng::with_seed(seed);
        let mut watch = Self { state: State::Starting, since: None, deaths: 0, rng };
        watch.started(now);
        watch
    }

    pub(in crate::worker) fn started(&mut self, now: Moment) {
        self.state = State::Up { ask_at: now, unanswered: 0, has_responded: false };
        self.since = Some(now);
    }

    pub(in crate::worker) fn record_response(&mut self) {
        if let State::Up { ask_at, unanswered, has_responded } = &mut self.state {
            // A stalled guard has missed renewals, and needs the lease before any new command.
            if *unanswered > UNANSWERED_MAX {
                *ask_at = Moment(0);
            }
            (*unanswered, *has_responded) = (0, true);
        }
    }

    pub(in crate::worker) fn killed(&mut self) {
        self.state = State::Killed;
    }

    /// Records the guard's exit, and returns the backoff before the next start.
    pub(in crate::worker) fn gone(&mut self, now: Moment) -> Duration {
        if self.since.take().is_some_and(|since| since.after(STEADY) <= now) {
            self.deaths = 0;
        }
        let pause = backoff(self.deaths, RETRY_MAX, &mut self.rng);
        self.deaths = self.deaths.saturating_add(1);
        self.state = State::Down { retry_at: now.after(pause) };
        pause
    }

    /// Counts an idle worker's lease renewal as a ping, unless a ping is outstanding.
    pub(super) fn renewed(&mut self, now: Moment) {
        if let State::Up { ask_at, unanswered: unanswered @ 0, .. } = &mut self.state {
            (*ask_at, *unanswered) = (now.after(PING_INTERVAL), 1);
        }
    }

    /// Returns the next action, if any. `is_ending` returns whether the guard has commands to kill.
    pub(super) fn due(
        &mut self,
        is_idle: bool,
        is_ending: impl FnOnce() -> bool,
        now: Moment,
    ) -> Option<Due> {
        self.wake_at(is_idle).filter(|at| *at <= now)?;
        match &mut self.state {
            State::Up { ask_at, unanswered, .. } => {
                let max = if is_ending() { UNANSWERED_ENDING_MAX } else { UNANSWERED_MAX };
                *ask_at = now.after(PING_INTERVAL);
                *unanswered = unanswered.saturating_add(1);
                Some(if *unanswered > max { Due::Kill } else { Due::Ask })
            }
            State::Down { .. } => {
                self.state = State::Starting;
                Some(Due::Start)
            }
            State::Killed | State::Starting => None,
        }
    }

    pub(in crate::worker) fn wake_at(&self, is_idle: bool) -> Option<Moment> {
        match self.state {
            State::Up { ask_at, unanswered: 0, has_responded: true } if is_idle => {
                Some(ask_at.after(IDLE_PING_INTERVAL.saturating_sub(PING_INTERVAL)))
            }
            State::Up { ask_at: at, .. } | State::Down { retry_at: at } => Some(at),
            State::Killed | State::Starting => None,
        }
    }

    pub(super) fn is_up(&self) -> bool {
        matches!(self.state, State::Up { .. })
    }

    /// Returns whether the guard has missed so many pings that it may have lost its lease.
    pub(super) fn is_slow(&self) -> bool {
        matches!(self.state, State::Up { unanswered, .. } if unanswered > UNANSWERED_ENDING_MAX)
    }

    /// Returns whether the guard has missed so many pings that it is due to be killed.
    pub(super) fn is_stalled(&self) -> bool {
        matches!(self.state, State::Up { unanswered, .. } if unanswered > UNANSWERED_MAX)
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
        watchdog.renewed(Moment(1000));
        assert_eq!(watchdog.wake_at(true), Some(Moment(1400)), "unanswered");
        watchdog.record_response();
        assert_eq!(watchdog.wake_at(false), Some(Moment(1400)), "busy");
        assert_eq!(watchdog.due(true, || false, Moment(2999)), None);
        assert_eq!(watchdog.due(true, || false, Moment(3000)), Some(Due::Ask));
    }
}

//! Schedules a repeated call with exponential backoff after failures. At most one call is in
//! flight.

use std::time::Duration;

use crate::client::moment::Moment;

/// Maximum pause after the first failure. It doubles with each further failure.
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(50);

/// Maximum pause between calls.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The pause grows by this much with each consecutive call that the worker's own node held back.
const LOCAL_FAILURE_STEP: Duration = Duration::from_millis(5);

/// Maximum pause after such a call.
const LOCAL_FAILURE_PAUSE_MAX: Duration = Duration::from_millis(100);

/// When the next call is due. The default is immediately.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Backoff {
    pub(crate) in_flight: bool,
    due: Moment,
    failures: u32,
    local_failures: u32,
}

impl Backoff {
    pub(crate) fn ready_at(due: Moment) -> Self {
        Self { due, ..Self::default() }
    }

    /// If the call is due, marks the call as in flight and returns `true`.
    pub(crate) fn try_start_call(&mut self, now: Moment) -> bool {
        let ready = !self.in_flight && self.due <= now;
        self.in_flight |= ready;
        ready
    }

    pub(crate) fn on_failure(&mut self, now: Moment, rng: &mut fastrand::Rng) {
        self.in_flight = false;
        self.due = now.after(jittered_delay(self.failures, PAUSE_MAX, rng));
        self.failures = self.failures.saturating_add(1);
    }

    /// Schedules a call that failed before it used the network. Such a call costs the cluster
    /// nothing, so the pause is short and needs no jitter.
    pub(crate) fn on_local_failure(&mut self, now: Moment) {
        self.in_flight = false;
        self.local_failures = self.local_failures.saturating_add(1);
        let pause = LOCAL_FAILURE_STEP.saturating_mul(self.local_failures);
        self.due = now.after(pause.min(LOCAL_FAILURE_PAUSE_MAX));
    }

    pub(crate) fn wake_at(&self) -> Option<Moment> {
        (!self.in_flight).then_some(self.due)
    }
}

/// Returns a random pause between 50% and 100% of a bound. The bound starts at [`PAUSE_MIN`] and
/// doubles with each failure, up to `max`.
pub(crate) fn jittered_delay(failures: u32, max: Duration, rng: &mut fastrand::Rng) -> Duration {
    let span = PAUSE_MIN.saturating_mul(1 << failures.min(10)).min(max);
    span.mul_f64(0.5 + rng.f64() / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_do_not_overlap_and_back_off_after_failures() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut call = Backoff::ready_at(Moment(100));
        assert!(!call.try_start_call(Moment(99)));
        assert!(call.try_start_call(Moment(100)));
        assert!(!call.try_start_call(Moment(500)), "one is in flight");
        let pauses = [(); 12].map(|()| {
            call.on_failure(Moment(0), &mut rng);
            call.wake_at().unwrap().0
        });
        assert!((25..=50).contains(&pauses[0]), "{pauses:?}");
        assert!(pauses[6..].iter().all(|pause| (500..=1000).contains(pause)), "{pauses:?}");
    }

    #[test]
    fn local_failure_uses_a_short_backoff() {
        let mut call = Backoff::default();
        let pauses = [(); 30].map(|()| {
            call.on_local_failure(Moment(0));
            call.wake_at().unwrap().0
        });
        assert_eq!((pauses[0], pauses[1], pauses[29]), (5, 10, 100));
    }
}

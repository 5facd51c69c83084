//! Pauses the worker while the host lacks the processes, memory or descriptors to start commands.

use std::time::Duration;

use crate::worker::clock::Moment;

/// The first pause. It doubles with each further failure.
const PAUSE_MIN: Duration = Duration::from_secs(1);

const PAUSE_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(in crate::worker) struct SpawnBackoff {
    paused_until: Option<Moment>,
    /// Consecutive pauses. A successful start resets the count.
    pauses: u32,
}

impl SpawnBackoff {
    /// Records a failed start. Returns the length of the new pause, or `None` if the worker is
    /// already paused.
    pub(in crate::worker) fn on_failure(&mut self, now: Moment) -> Option<Duration> {
        if self.paused_until.is_some() {
            return None;
        }
        let pause = PAUSE_MIN.saturating_mul(1 << self.pauses.min(10)).min(PAUSE_MAX);
        self.pauses = self.pauses.saturating_add(1);
        self.paused_until = Some(now.after(pause));
        Some(pause)
    }

    /// Records a successful start.
    pub(super) fn on_success(&mut self) {
        if self.paused_until.is_none() {
            self.pauses = 0;
        }
    }

    /// Clears an expired pause.
    pub(in crate::worker) fn clear_expired_pause(&mut self, now: Moment) {
        self.paused_until = self.paused_until.filter(|until| *until > now);
    }

    /// Returns whether the worker is paused.
    pub(super) fn is_paused(&self) -> bool {
        self.paused_until.is_some()
    }

    pub(in crate::worker) fn wake_at(&self) -> Option<Moment> {
        self.paused_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_once_per_failure_burst_and_resets_on_success() {
        let (mut fitness, mut now) = (SpawnBackoff::default(), Moment(0));
        let mut pauses = Vec::new();
        for _ in 0..7 {
            let pause = fitness.on_failure(now).unwrap();
            assert_eq!(fitness.on_failure(now), None, "its neighbour fails for the same want");
            fitness.on_success();
            assert!(fitness.is_paused(), "what began before says nothing of now");
            now = now.after(pause);
            fitness.clear_expired_pause(now);
            assert!(!fitness.is_paused());
            pauses.push(pause.as_secs());
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 30, 30]);
        fitness.on_success();
        assert_eq!(fitness.on_failure(now), Some(PAUSE_MIN));
    }
}

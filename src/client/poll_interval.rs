//! Spaces the checks of a condition that no node announces.

use std::time::Duration;

/// The first pause.
const PAUSE_MIN: Duration = Duration::from_millis(5);

/// Pauses that grow by a quarter each time. A wait therefore ends at most about a quarter later
/// than its condition, and a long wait still sends few requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PollInterval {
    pause: Duration,
    pause_max: Duration,
}

impl PollInterval {
    pub(crate) fn with_max_pause(pause_max: Duration) -> Self {
        Self { pause: PAUSE_MIN.min(pause_max), pause_max }
    }

    pub(crate) fn next_pause(&mut self) -> Duration {
        let pause = self.pause;
        self.pause = (pause + pause / 4).min(self.pause_max);
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn poll_interval_grows_to_its_limit() {
        let limit = Duration::from_millis(100);
        let mut interval = PollInterval::with_max_pause(limit);
        let pauses = [(); 16].map(|()| interval.next_pause());
        assert!(pauses.is_sorted(), "{pauses:?}");
        assert_eq!((pauses[0], pauses[14], pauses[15]), (PAUSE_MIN, limit, limit));
    }
}

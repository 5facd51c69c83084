//! Measures a turn's duration and CPU time with few system calls.
//!
//! Reading a thread's CPU clock costs about as much as a short turn, and only the maximum CPU time
//! is published. Turns in quick succession therefore share one reading at their start, and a turn
//! that is shorter than the maximum needs no reading at its end.

use std::cell::Cell;
use std::time::Duration;

use crate::clock;
use crate::net::metrics::Metrics;
use crate::types::Ticks;

/// Maximum age of a shared reading. The CPU time of a turn that had to wait for a core may be
/// overstated by this much.
const READING_AGE_MAX: Duration = Duration::from_millis(1);

thread_local! {
    static LAST_READING: Cell<Option<Reading>> = const { Cell::new(None) };
}

/// The thread's CPU time at a monotonic time.
#[derive(Clone, Copy)]
struct Reading {
    at: Duration,
    cpu: Duration,
}

/// Times one turn on the calling thread.
pub(super) struct Stopwatch {
    started_at: Duration,
    cpu_before: Duration,
}

impl Stopwatch {
    pub(super) fn start() -> Self {
        let at = clock::monotonic();
        let recent = LAST_READING.get().filter(|it| at.saturating_sub(it.at) <= READING_AGE_MAX);
        let reading = recent.unwrap_or_else(|| Reading { at, cpu: clock::thread_cpu() });
        LAST_READING.set(Some(reading));
        Self { started_at: at, cpu_before: reading.cpu }
    }

    pub(super) fn started_at(&self) -> Duration {
        self.started_at
    }

    pub(super) fn record_elapsed(self, metrics: &Metrics, now: Ticks) {
        let took = clock::monotonic().saturating_sub(self.started_at);
        let worked = match took > Duration::from_micros(metrics.turn_cpu_micros_max.value()) {
            true => clock::thread_cpu().saturating_sub(self.cpu_before).min(took),
            false => Duration::ZERO,
        };
        metrics.turn(took, worked, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORK: Duration = Duration::from_millis(20);

    fn burn_cpu() {
        let end = clock::thread_cpu() + WORK;
        while clock::thread_cpu() < end {}
    }

    /// Returns the published maximum after one more turn.
    fn max_cpu_time_after_turn(metrics: &Metrics, turn: impl FnOnce()) -> Duration {
        let stopwatch = Stopwatch::start();
        turn();
        stopwatch.record_elapsed(metrics, Ticks(0));
        Duration::from_micros(metrics.turn_cpu_micros_max.value())
    }

    #[test]
    fn stopwatch_counts_only_the_cpu_time_of_one_loop_iteration() {
        let metrics = Metrics::default();
        max_cpu_time_after_turn(&metrics, || {});
        burn_cpu();
        let before = clock::thread_cpu();
        let waited = max_cpu_time_after_turn(&metrics, || std::thread::park_timeout(2 * WORK));
        assert!(waited < WORK / 2 + (clock::thread_cpu() - before), "{waited:?}");
        assert!(max_cpu_time_after_turn(&metrics, burn_cpu) > WORK - READING_AGE_MAX);
    }
}

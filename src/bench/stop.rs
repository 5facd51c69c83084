//! Stops a benchmark early when a signal arrives.

use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

const STOPPED: &str = "stopped by a signal";

/// A stop flag that a signal sets. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// The signal's number, or 0.
    signal: AtomicI32,
    gate: Mutex<()>,
    raised: Condvar,
}

impl Stop {
    /// Sets the flag. Only the first signal is recorded.
    pub fn raise(&self, signal: i32) {
        let gate = self.0.gate.lock().unwrap_or_else(PoisonError::into_inner);
        if self.signal().is_none() {
            self.0.signal.store(signal, Ordering::Relaxed);
        }
        drop(gate);
        self.0.raised.notify_all();
    }

    #[must_use]
    pub fn signal(&self) -> Option<i32> {
        Some(self.0.signal.load(Ordering::Relaxed)).filter(|signal| *signal != 0)
    }

    /// Fails if the flag is set.
    pub fn check(&self) -> Result<(), String> {
        self.signal().map_or(Ok(()), |_| Err(STOPPED.into()))
    }

    /// Sleeps, but returns an error as soon as the flag is set.
    pub fn sleep(&self, time: Duration) -> Result<(), String> {
        let gate = self.0.gate.lock().unwrap_or_else(PoisonError::into_inner);
        let sleeps = |_: &mut ()| self.signal().is_none();
        drop(self.0.raised.wait_timeout_while(gate, time, sleeps));
        self.check()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_signal_is_recorded_and_interrupts_sleep() {
        let stop = Stop::default();
        assert_eq!(stop.sleep(Duration::ZERO), Ok(()));
        let other = stop.clone();
        let sleeper = std::thread::Builder::new().spawn(move || other.sleep(Duration::MAX));
        stop.raise(15);
        stop.raise(2);
        assert_eq!(sleeper.unwrap().join().unwrap(), Err(STOPPED.into()));
        assert_eq!(stop.signal(), Some(15));
    }
}

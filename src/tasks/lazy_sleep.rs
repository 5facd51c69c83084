//! A sleep for timeouts that are usually cancelled within milliseconds.
//!
//! Each new timer wakes async-std's reactor, which costs about six system calls. A lazy sleep first
//! waits for a pulse that all such sleeps share, and starts its own timer only afterwards.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use async_std::channel::{self, Receiver};
use async_std::task;

/// The longest wait for the next pulse.
const PULSE_INTERVAL: Duration = Duration::from_millis(250);

/// A channel that carries no messages, and closes at the next pulse.
static NEXT_PULSE: Mutex<Option<Receiver<()>>> = Mutex::new(None);

/// Sleeps until a deadline. `time_left` returns the time until then.
pub(crate) async fn sleep_lazily(time_left: impl Fn() -> Duration) {
    if time_left() > PULSE_INTERVAL {
        let _closed = next_pulse().recv().await;
    }
    task::sleep(time_left()).await;
}

fn next_pulse() -> Receiver<()> {
    let mut next = NEXT_PULSE.lock().unwrap_or_else(PoisonError::into_inner);
    next.take_if(|pulse| pulse.is_closed());
    let schedule = || {
        let (sender, pulse) = channel::bounded(1);
        super::spawn(async move {
            task::sleep(PULSE_INTERVAL).await;
            drop(sender);
        });
        pulse
    };
    next.get_or_insert_with(schedule).clone()
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test measures a sleep")]
    fn lazy_sleep_lasts_until_its_deadline() {
        for duration in [Duration::ZERO, PULSE_INTERVAL / 2, PULSE_INTERVAL * 2, PULSE_INTERVAL * 2]
        {
            let deadline = Instant::now() + duration;
            let sleep = sleep_lazily(|| deadline.saturating_duration_since(Instant::now()));
            task::block_on(async_std::future::timeout(Duration::from_secs(60), sleep)).unwrap();
            assert!(Instant::now() >= deadline);
        }
    }
}

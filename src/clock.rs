//! A node's only source of time: the monotonic clock and the wall clock.

use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

use crate::types::{Millis, TICK_MS, Ticks};

static START: OnceLock<Instant> = OnceLock::new();

/// Returns the monotonic time since the first call in this process, in whole ticks of 10 ms.
#[must_use]
pub fn ticks() -> Ticks {
    let elapsed = monotonic().as_millis() / u128::from(TICK_MS);
    Ticks(u64::try_from(elapsed).unwrap_or(u64::MAX))
}

/// Returns the time until a tick starts, or zero if it has started.
pub(crate) fn time_until(tick: Ticks) -> Duration {
    Duration::from_millis(tick.0.saturating_mul(TICK_MS)).saturating_sub(monotonic())
}

/// Returns the monotonic time since the first call in this process.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "only this module reads the clock")]
pub fn monotonic() -> Duration {
    START.get_or_init(Instant::now).elapsed()
}

/// Returns the calling thread's CPU time, which excludes time spent waiting for a core.
#[must_use]
pub fn thread_cpu() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
    Duration::new(seconds, u32::try_from(time.tv_nsec).unwrap_or_default())
}

/// Returns the wall clock time, or 0 for a time before 1970.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "only this module reads the clock")]
pub fn wall() -> Millis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

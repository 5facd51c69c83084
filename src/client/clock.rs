//! The client's only access to clocks: a monotonic clock, and the wall clock for job ids.

use std::future::Future;
use std::task::Poll;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_std::future::timeout;

use crate::client::moment::Moment;
use crate::tasks;
use crate::types::Millis;

impl Moment {
    /// Reads the monotonic clock. On Linux, all processes share this clock, and it includes time
    /// spent suspended. A lease therefore expires during a suspend, just as it does on the leader.
    #[must_use]
    pub fn now() -> Self {
        now()
    }
}

#[cfg(any(target_os = "linux", target_os = "android"))]
#[must_use]
pub(crate) fn now() -> Moment {
    let since_boot = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Moment(0).after(Duration::try_from(since_boot).unwrap_or_default())
}

/// Reads the monotonic clock. On some systems, this clock stops while the host is suspended.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
#[must_use]
#[expect(clippy::disallowed_methods, reason = "this is the client's clock module")]
pub(crate) fn now() -> Moment {
    static START: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    Moment(0).after(START.get_or_init(std::time::Instant::now).elapsed())
}

/// Converts a duration to milliseconds, rounding up.
#[must_use]
pub(crate) fn ceil_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// Reads the wall clock. Returns 0 for a time before 1970.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "this is the client's clock module")]
pub(crate) fn wall_time() -> Millis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    Millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

pub(crate) async fn sleep_until(moment: Moment) {
    tasks::sleep(moment.since(now())).await;
}

/// Awaits the future `what` until the deadline. A future that is already ready needs no timer.
pub(crate) async fn timeout_at<T>(until: Moment, what: impl Future<Output = T>) -> Option<T> {
    let mut what = std::pin::pin!(what);
    if let Poll::Ready(done) = futures::poll!(what.as_mut()) {
        return Some(done);
    }
    timeout(until.since(now()), what).await.ok()
}

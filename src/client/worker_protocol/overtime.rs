//! How much longer a leased attempt may run than an ordinary one.

use std::time::Duration;

use crate::jobs::lease::{LEASE_MS_MIN, stop_and_kill_offsets_ms};
use crate::jobs::options::KILL_AFTER_MS_DEFAULT;

/// When a leased attempt must stop, counted from the end of its worker's own lease. One renewal of
/// the worker's lease thus renews every attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseDeadlines {
    /// A command gets `SIGTERM`, and a handler is abandoned.
    pub(crate) stop: Duration,
    /// A command gets `SIGKILL`.
    pub(crate) kill: Duration,
}

impl LeaseDeadlines {
    /// Returns `None` for an ordinary attempt.
    pub(crate) fn new(lease_ms: Option<u64>, kill_after_ms: Option<u64>) -> Option<Self> {
        let lease_ms = lease_ms.filter(|ms| *ms > LEASE_MS_MIN)?;
        let (ordinary_ms, _) = stop_and_kill_offsets_ms(LEASE_MS_MIN, 0);
        let (stop_ms, kill_ms) =
            stop_and_kill_offsets_ms(lease_ms, kill_after_ms.unwrap_or(KILL_AFTER_MS_DEFAULT));
        let [stop, kill] = [stop_ms, kill_ms].map(|ms| Duration::from_millis(ms - ordinary_ms));
        Some(Self { stop, kill })
    }
}

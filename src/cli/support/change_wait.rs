//! Waits for a change in the cluster between two checks of a drain.

use std::time::Duration;

use crate::cli::support::deadline::Deadline;
use crate::cli::support::session::Session;
use crate::client::client::CallOptions;
use crate::client::clock::ceil_ms;
use crate::client::poll_interval::PollInterval;
use crate::types::QueueName;
use crate::wire::message::{Reply, Request, Watch};

/// Longest pause between two checks. Some changes have no event, and a watch can fail.
const PAUSE_MAX: Duration = Duration::from_millis(300);

/// Time for the response to a watch, in addition to its wait.
const RESPONSE_MARGIN: Duration = Duration::from_millis(200);

/// A watch whose events only signal that the caller should check again.
pub(in crate::cli) struct ChangeWait {
    watch: Watch,
    /// Limits the rate of checks while changes keep arriving.
    interval: PollInterval,
}

impl ChangeWait {
    /// Watches one queue, or the whole cluster.
    pub(in crate::cli) fn new(queue: Option<QueueName>) -> Self {
        let watch = Watch { queue, no_progress: true, ..Watch::default() };
        Self { watch, interval: PollInterval::with_max_pause(PAUSE_MAX) }
    }

    /// Returns when something may have changed since the previous call. The first call only
    /// establishes the position, so it returns almost immediately.
    pub(in crate::cli) fn wait_for_change(&mut self, session: &Session, deadline: Deadline) {
        let earliest = Deadline::after(Some(self.interval.next_pause()));
        let quiet = Deadline::after(Some(PAUSE_MAX / 2));
        self.watch.wait_ms = ceil_ms(deadline.left_at_most(PAUSE_MAX));
        let options = CallOptions::timeout(deadline.left_at_most(PAUSE_MAX + RESPONSE_MARGIN));
        match session.client().call(Request::Watch(self.watch.clone()), options) {
            Ok(Reply::Watched(watched)) => {
                if quiet.has_passed() {
                    self.interval = PollInterval::with_max_pause(PAUSE_MAX);
                }
                self.watch.after = Some(watched.next);
            }
            // The token may not allow this watch. The caller's own request reports an outage.
            Ok(_) | Err(_) => self.watch.after = None,
        }
        std::thread::sleep(deadline.left_at_most(earliest.left_at_most(PAUSE_MAX)));
    }
}

//! How long the running steps of an abandoned handler may continue.

use crate::client::moment::Moment;
use crate::client::worker_protocol::{Interruption, WorkerProtocol};
use crate::types::Fence;

impl WorkerProtocol {
    /// Records that a handler uses steps. A shutdown gives such a handler its `kill_after`.
    pub(crate) fn note_steps(&mut self, fence: Fence) {
        self.running.entry(fence).and_modify(|running| running.attempt.has_steps = true);
    }

    /// Abandons an attempt that a shutdown has stopped between two steps, unless it is abandoned.
    pub(crate) fn end_between_steps(&mut self, fence: Fence, now: Moment) {
        if let Some(kill_after) = self.running.get(&fence).map(|it| it.attempt.kill_after()) {
            self.abandon(fence, Interruption::WorkerStopped, Some(now.after(kill_after)));
        }
    }

    /// Returns whether the cluster still accepts the steps of an abandoned attempt.
    pub(crate) fn may_save_steps(&self, fence: Fence, now: Moment) -> bool {
        self.ending.get(&fence).is_some_and(|ending| {
            let overtime = ending.attempt.overtime().map(|it| it.stop).unwrap_or_default();
            ending.owns_job && !ending.is_reported && now < self.lease_end.after(overtime)
        })
    }
}

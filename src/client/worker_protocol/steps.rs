//! How a handler's steps delay a shutdown after its grace period.

use crate::client::moment::Moment;
use crate::client::worker_protocol::{AttemptState, WorkerProtocol};
use crate::types::Fence;

/// What a handler's steps are doing after the grace period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Steps {
    Unused,
    /// The handler is abandoned, and has until the end of its `kill_after` to clean up.
    Idle,
    /// The handler continues, for up to half of its `kill_after`.
    Running,
}

impl WorkerProtocol {
    pub(crate) fn is_grace_over(&self, now: Moment) -> bool {
        self.stop.as_ref().is_some_and(|stop| stop.grace_end <= now)
    }

    /// Once the grace period is over, call this before each [`WorkerProtocol::step`].
    pub(crate) fn note_steps(&mut self, fence: Fence, steps: Steps) {
        self.running.entry(fence).and_modify(|running| running.attempt.steps = steps);
    }

    /// Returns the handlers that the next step would abandon for a timeout or a shutdown.
    pub(crate) fn due_aborts(&self, now: Moment) -> Vec<Fence> {
        let due = self.running.iter().filter(|(_, it)| {
            it.times_out.is_some_and(|(at, _)| at <= now)
                || self.is_grace_over(now)
                    && self.steps_deadline(&it.attempt).is_none_or(|at| at <= now)
        });
        due.map(|(fence, _)| *fence).collect()
    }

    /// Returns when a shutdown stops waiting for a handler's running steps.
    pub(super) fn steps_deadline(&self, attempt: &AttemptState) -> Option<Moment> {
        let stop = self.stop.as_ref().filter(|_| attempt.steps == Steps::Running)?;
        Some(stop.grace_end.after(attempt.kill_after() / 2))
    }

    /// Returns when a shutdown stops waiting for the cleanup of a handler with steps.
    pub(super) fn cleanup_deadline(&self, attempt: &AttemptState) -> Option<Moment> {
        let stop = self.stop.as_ref().filter(|_| attempt.steps != Steps::Unused)?;
        Some(stop.grace_end.after(attempt.kill_after()))
    }
}

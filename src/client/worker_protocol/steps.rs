//! How a handler's steps delay a shutdown after its grace period.

use std::time::Duration;

use crate::client::moment::Moment;
use crate::client::worker_protocol::{AttemptState, WorkerProtocol};
use crate::types::Fence;

/// Maximum wait for running steps. It comes on top of the grace period and the cleanup.
const STEP_WAIT_MAX: Duration = Duration::from_secs(5);

/// What a handler's steps are doing after the grace period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepActivity {
    Unused,
    /// The handler is abandoned, and then has its `kill_after` to clean up.
    Idle,
    /// The handler continues, for up to half of its `kill_after` or [`STEP_WAIT_MAX`].
    Running,
}

impl WorkerProtocol {
    pub(crate) fn is_shutdown_grace_over(&self, now: Moment) -> bool {
        self.stop.as_ref().is_some_and(|stop| stop.grace_end <= now)
    }

    /// Once the grace period is over, call this before each [`WorkerProtocol::step`].
    pub(crate) fn set_step_activity(&mut self, fence: Fence, steps: StepActivity) {
        self.running.entry(fence).and_modify(|running| running.attempt.steps = steps);
    }

    /// Returns the handlers that the next step would abandon for a timeout or a shutdown.
    pub(crate) fn handlers_to_abort(&self, now: Moment) -> Vec<Fence> {
        let due = self.running.iter().filter(|(_, it)| {
            it.timeout.is_some_and(|(at, _)| at <= now)
                || self.is_shutdown_grace_over(now)
                    && self.running_steps_wait_deadline(&it.attempt).is_none_or(|at| at <= now)
        });
        due.map(|(fence, _)| *fence).collect()
    }

    /// Returns when a shutdown stops waiting for a handler's running steps.
    pub(super) fn running_steps_wait_deadline(&self, attempt: &AttemptState) -> Option<Moment> {
        let stop = self.stop.as_ref().filter(|_| attempt.steps == StepActivity::Running)?;
        Some(stop.grace_end.after(STEP_WAIT_MAX.min(attempt.kill_grace_period() / 2)))
    }
}

//! Predicts how unapplied reports will change what can be scheduled.

use crate::jobs::command::StatusUpdate;
use crate::jobs::next_step::NextStep;
use crate::queue::machine::Machine;
use crate::types::Millis;

impl Machine {
    /// Returns the expected state at `now`, once these reports are applied. The result is only for
    /// scheduling: it has no index or digest of its own, and no job is purged.
    pub(crate) fn predict_state_after<'a>(
        &self,
        now: Millis,
        reports: impl Iterator<Item = &'a StatusUpdate>,
    ) -> Self {
        let (mut predicted, mut events) = (self.clone(), Vec::new());
        predicted.now = self.now.max(now);
        predicted.fire_timers(&mut events);
        for report in reports {
            predicted.apply_report(report, NextStep::Usual, &mut events);
        }
        predicted.notify_due_dependents_and_callbacks(&mut events);
        predicted.enforce_array_limits();
        predicted
    }
}

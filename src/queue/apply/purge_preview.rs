//! Counts the jobs that new retention limits would purge, by running retention on a copy.

use crate::jobs::clock_change::ClockChange;
use crate::jobs::limits::LimitsChange;
use crate::jobs::queue_rules::{QueueChange, RULE_KEEPS_MS, Retain};
use crate::queue::index::purged_ids::ForgottenIds;
use crate::queue::machine::Machine;
use crate::types::{Millis, QueueName};

/// A preview does at most the work of this many entries, which purge about a million jobs.
const STEPS_MAX: usize = 16_384;

impl Machine {
    /// Returns how many completed, cancelled and failed jobs these changes would purge at `now`,
    /// and whether counting stopped early. This may take seconds, so call it outside the Raft
    /// thread.
    pub(crate) fn preview_purge(
        &self,
        now: Millis,
        limits: &LimitsChange,
        rule: Option<(&QueueName, Retain)>,
    ) -> ([u64; 3], bool) {
        let mut copy = self.clone();
        copy.apply_clock_change(ClockChange::KeepJobs(0));
        copy.now = self.now.max(self.calendar.to_log_time(now));
        copy.limits = limits.applied_to(self.limits);
        if let Some((queue, rule)) = rule {
            // A rule spares the newest jobs, but only for a moment.
            copy.now = Millis(copy.now.0.saturating_add(RULE_KEEPS_MS + 1));
            copy.change_queue_rules(queue, QueueChange::Retain(Some(rule)));
        }
        let queue = rule.map(|(queue, _)| queue);
        let is_complete = (0..STEPS_MAX).any(|_| copy.purge_once_and_check_done(queue));
        let (before, after) = (self.counts(), copy.counts());
        let counts = [
            before.completed - after.completed,
            before.cancelled - after.cancelled,
            before.failed - after.failed,
        ];
        (counts, !is_complete)
    }

    /// Purges as much as one entry does, and returns whether retention has come to rest.
    fn purge_once_and_check_done(&mut self, queue: Option<&QueueName>) -> bool {
        if let Some(queue) = queue {
            self.indexes.touch(queue);
        }
        self.enforce_retention(0);
        // These records would only take memory.
        self.changes.clear();
        self.forgotten = ForgottenIds::default();
        let next_check = queue.and_then(|queue| self.rules(queue)?.retain?.wakes_ms);
        next_check.is_none_or(|at| at > self.now)
            && self.oldest_job_over_retention_limits().is_none()
            && !self.has_inputs_to_release()
    }
}

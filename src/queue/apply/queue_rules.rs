//! Applies changes to queue rules.

use crate::jobs::change::{Change, What};
use crate::jobs::command::QueueOutcome;
use crate::jobs::queue_rules::QueueChange;
use crate::queue::machine::Machine;
use crate::queue::queues::RULED_QUEUES_MAX;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{JobId, Level, QueueName, WorkerId};

impl Machine {
    /// Uses up the turn of a started job's queue, and counts the start against its rate limit.
    pub(in crate::queue) fn advance_round_robin_and_rate(&mut self, id: JobId, worker: &WorkerId) {
        let Some(job) = self.jobs.get(&id) else { return };
        if self.level >= Level::GROUPS {
            let reach = || self.registry.get(worker).map(|it| self.registry.job_filter_of(it));
            self.indexes.advance_round_robin(job, || reach().unwrap_or_default());
        }
        if self.rules(&job.queue).is_some_and(|rules| rules.rate.is_some()) {
            let (queue, now) = (job.queue.clone(), self.now);
            self.indexes.change_rules(&queue, |rules| rules.started(now));
        }
    }

    #[must_use]
    pub fn is_draining(&self, queue: &QueueName) -> bool {
        self.rules(queue).is_some_and(|rules| rules.draining_ms.is_some())
    }

    /// Changes a queue's rules, even if it has no jobs.
    pub(in crate::queue) fn change_queue_rules(
        &mut self,
        name: &QueueName,
        change: QueueChange,
    ) -> QueueOutcome {
        if let Some(rejection) = self.rule_change_rejection(name, change.fault()) {
            return rejection;
        }
        let (now, next_ending) = (self.now, self.next_finish_order);
        let is_date = matches!(change, QueueChange::Pause | QueueChange::Drain);
        let now = if is_date { self.applied_wall_time() } else { now };
        let keeps_last_start = self.level >= Level::ORDERING && !is_planted(Bug::RateRestarts);
        self.indexes.change_rules(name, |rules| {
            if keeps_last_start && let QueueChange::Rate(Some(rate)) = change {
                rules.change_rate(rate, now);
            } else {
                rules.change(change, now, next_ending);
            }
        });
        if matches!(change, QueueChange::Retain(Some(_))) {
            self.indexes.touch(name);
        }
        let rule = Some(Box::new(change));
        self.record_queue_change(name, Change { rule, ..Change::new(What::QueueChanged) })
    }

    /// Rejects a rule that is invalid, or that would give too many queues rules.
    pub(super) fn rule_change_rejection(
        &self,
        name: &QueueName,
        fault: Option<String>,
    ) -> Option<QueueOutcome> {
        let is_full = self.rules(name).is_none() && self.indexes.ruled() >= RULED_QUEUES_MAX;
        fault.map(QueueOutcome::Invalid).or(is_full.then_some(QueueOutcome::Exhausted))
    }

    /// Notifies watchers of a rule change, and returns the queue's counts.
    pub(super) fn record_queue_change(&mut self, name: &QueueName, change: Change) -> QueueOutcome {
        self.record_change(Change { queue: Some(name.clone()), ..change });
        self.queue_change_outcome(name)
    }

    pub(in crate::queue) fn queue_change_outcome(&self, name: &QueueName) -> QueueOutcome {
        let queue = self.indexes.queues().get(name);
        let (pending, running) =
            queue.map_or((0, 0), |queue| (queue.counts.pending(), queue.reported_running_count()));
        QueueOutcome::Changed { pending, running }
    }
}

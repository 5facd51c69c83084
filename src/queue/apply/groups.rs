//! Applies changes to the rules for groups, holds on groups, and the timers of groups.

use crate::jobs::change::{Change, GroupRule, What};
use crate::jobs::command::QueueOutcome;
use crate::jobs::groups::{ExceptionChange, GroupRuleChange, GroupRules};
use crate::queue::apply::timers::FIRED_PER_ENTRY_MAX;
use crate::queue::index::groups::Group;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::types::{GroupName, Millis, QueueName};

/// Maximum number of groups that one entry brings under changed rules.
const SWEPT_PER_ENTRY_MAX: usize = 256;

impl Machine {
    /// Changes a queue's rules for groups. Assignments obey the new rules immediately. Groups that
    /// the change unblocks are found by a sweep, which may take several entries.
    pub(in crate::queue) fn change_group_rules(
        &mut self,
        name: &QueueName,
        change: GroupRuleChange,
    ) -> QueueOutcome {
        if let Some(rejection) = self.rule_change_rejection(name, change.fault()) {
            return rejection;
        }
        let before = self.indexes.default_group_rules(name);
        let after = before.changed(change);
        self.indexes.change_rules(name, |rules| rules.per_group = after);
        if after != before && self.indexes.groups().count_in_queue(name) > 0 {
            self.indexes.set_group_rule_update_cursor(name, None);
        }
        let group_rule = Some(Box::new(GroupRule::All(change)));
        self.record_queue_change(name, Change { group_rule, ..Change::new(What::QueueChanged) })
    }

    /// Gives one group its own limit or rate, or ends that exception.
    pub(in crate::queue) fn change_group_exception(
        &mut self,
        queue: &QueueName,
        group: &GroupName,
        change: ExceptionChange,
    ) -> QueueOutcome {
        if let Err(error) = self.indexes.change_group_exception(queue, group, change) {
            return QueueOutcome::Invalid(error);
        }
        self.indexes.change_group(queue, group, self.now, |_| {});
        let group_rule = Some(Box::new(GroupRule::One { group: group.clone(), change }));
        self.record_queue_change(queue, Change { group_rule, ..Change::new(What::QueueChanged) })
    }

    /// Returns the rules of one group, including its exception.
    pub(crate) fn rules_of_group(&self, queue: &QueueName, group: &GroupName) -> GroupRules {
        self.indexes.rules_of_group(queue, group)
    }

    /// Returns the rules of a job's group. A job without a group has none.
    pub(in crate::queue) fn group_rules_for(&self, job: &Job) -> GroupRules {
        job.group().map(|group| self.rules_of_group(&job.queue, group)).unwrap_or_default()
    }

    pub(in crate::queue) fn propagate_group_rules(&mut self) {
        self.indexes.apply_rules_to_groups(SWEPT_PER_ENTRY_MAX, self.now);
    }

    /// Returns when a group next needs an entry.
    pub(in crate::queue) fn next_group_deadline_ms(&self) -> Option<Millis> {
        let groups = self.indexes.groups();
        match groups.rule_update_cursors().is_empty() {
            true => groups.next_timer().map(|(at, ..)| *at),
            false => Some(self.now),
        }
    }

    /// Ends at most [`FIRED_PER_ENTRY_MAX`] holds and rate intervals that have elapsed.
    pub(in crate::queue) fn fire_due_group_timers(&mut self) {
        let now = self.now;
        for _ in 0..FIRED_PER_ENTRY_MAX {
            let due = self.indexes.groups().next_timer().filter(|(at, ..)| *at <= now);
            let Some((_, queue, name)) = due.cloned() else { break };
            self.indexes.change_group(&queue, &name, now, |group| group.clear_elapsed_timers(now));
        }
    }

    pub(in crate::queue) fn group_of(&self, job: &Job) -> Option<&Group> {
        self.indexes.groups().get(&job.queue, job.group()?)
    }

    /// Returns the accounted size of all groups.
    pub(crate) fn group_bytes(&self) -> u64 {
        self.indexes.groups().accounted_bytes()
    }

    /// Lets a new job share its options with the first pending job of its group, if they are equal.
    /// They often are, and they take as much memory as the rest of a small job.
    pub(super) fn share_options_with_group_head(&self, job: &mut Job) {
        let first = self.group_of(job).and_then(|group| group.lines().jobs_in_order().get_min());
        if let Some(first) = first.and_then(|(_, id)| self.jobs.get(id))
            && first.extra == job.extra
        {
            job.extra.clone_from(&first.extra);
        }
    }

    /// Returns whether a ready job's group lets the job start now.
    pub(in crate::queue) fn group_allows_start(&self, job: &Job) -> bool {
        let rules = || self.group_rules_for(job);
        self.group_of(job).is_none_or(|group| group.allows_start(job, rules(), self.now))
    }

    /// Changes a group. Does nothing if `name` is `None`.
    pub(in crate::queue) fn change_group(
        &mut self,
        queue: &QueueName,
        name: Option<&GroupName>,
        change: impl FnOnce(&mut Group),
    ) {
        if let Some(name) = name {
            self.indexes.change_group(queue, name, self.now, change);
        }
    }
}

//! How many more jobs a queue and each of its groups may start in one round.

use std::collections::BTreeMap;

use crate::jobs::groups::GroupRules;
use crate::queue::index::group_key::GroupKey;
use crate::queue::index::groups::Group;
use crate::queue::index::ready_lines::Lane;
use crate::queue::index::sharing::owned_jobs::shared_needs;
use crate::queue::index::sorted_map::Iter;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::scheduler::last_slot::SlotReservations;
use crate::queue::scheduler::proposed::Proposed;
use crate::types::{GroupName, JobId, QueueName};

/// After a rule change, a line may list blocked groups until the sweep reaches them. A round skips
/// at most this many such groups per queue, and leaves the queue's other groups to later rounds.
const OUTDATED_GROUPS_MAX: usize = 256;

/// What remains of a queue's limits, after all proposals.
pub(super) struct Quota<'a> {
    machine: &'a Machine,
    proposed: &'a Proposed,
    queue: &'a QueueName,
    starts_left: u64,
    /// What remains of the concurrency limit alone, without the rate.
    slots: u64,
    last_slots: SlotReservations<'a>,
    is_limited: bool,
    rules: GroupRules,
    /// The groups that this round has examined.
    groups: BTreeMap<GroupKey, GroupQuota<'a>>,
    /// What owners hold of each resource, including proposals. It is filled as needed.
    held: BTreeMap<(&'a GroupName, &'a str), u128>,
    /// How many groups were skipped because of a rule change.
    outdated: usize,
}

struct GroupQuota<'a> {
    group: &'a Group,
    rules: GroupRules,
    /// The number of running, stopping and proposed attempts.
    active: u64,
    starts_left: u64,
    /// See [`Quota::slots`].
    slots: u64,
    /// Set if the group is ordered.
    order: Option<OrderedJobs<'a>>,
}

/// The pending jobs of an ordered group that have not been proposed.
struct OrderedJobs<'a> {
    /// The sequence number of the only job that may start.
    first: Option<u64>,
    rest: Iter<'a, u64, JobId>,
}

impl OrderedJobs<'_> {
    fn advance_to_unproposed(&mut self, proposed: &Proposed) {
        let next = self.rest.find(|(_, id)| proposed.proposal_number_of(**id).is_none());
        self.first = next.map(|(sequence, _)| *sequence);
    }
}

impl<'a> Quota<'a> {
    pub(super) fn new(
        machine: &'a Machine,
        proposed: &'a Proposed,
        queue: &'a QueueName,
        last_slots: SlotReservations<'a>,
    ) -> Self {
        let known = machine.indexes.queues().get(queue);
        let (starts_left, slots, rules) = match known.and_then(|it| Some((it, it.rules.as_ref()?)))
        {
            Some((known, rules)) => {
                let starts_left =
                    known.room(machine.now()).saturating_sub(proposed.count_in_queue(queue));
                let slots =
                    slots_left(rules.limit, known.active_count() + proposed.count_in_queue(queue));
                (starts_left, slots, rules.per_group)
            }
            None => (u64::MAX, u64::MAX, GroupRules::default()),
        };
        let starts_left = if machine.is_blocked_by_bulk(queue) { 0 } else { starts_left };
        let (is_limited, groups) = (starts_left != u64::MAX, BTreeMap::new());
        Self {
            machine,
            proposed,
            queue,
            starts_left,
            slots,
            last_slots,
            is_limited,
            rules,
            groups,
            held: BTreeMap::new(),
            outdated: 0,
        }
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.starts_left == 0
    }

    /// Returns how many more jobs the queue's limit and rate allow, if it has either.
    pub(super) fn starts_left(&self) -> Option<u64> {
        self.is_limited.then_some(self.starts_left)
    }

    /// Returns a number that changes whenever a job takes or reserves a part of the quota.
    pub(super) fn version_stamp(&self) -> u64 {
        self.starts_left
    }

    /// Returns whether a limit or a rate applies to the jobs of a group.
    pub(super) fn has_limit_or_rate_for(&self, group: Option<&GroupName>) -> bool {
        self.is_limited || group.is_some_and(|name| !self.rules_of(name).is_empty())
    }

    fn rules_of(&self, group: &GroupName) -> GroupRules {
        self.machine.indexes.group_exceptions().rules_for(self.queue, group, self.rules)
    }

    /// Returns the number of running, stopping and proposed attempts of an examined group.
    pub(super) fn active_count(&self, group: &GroupName) -> u64 {
        self.groups.get(&GroupKey::new(group)).map_or(0, |quota| quota.active)
    }

    /// Returns how much of a resource a job's owner holds, with stopping and proposed attempts.
    pub(super) fn held_by_owner(&mut self, job: &'a Job, resource: &'a str) -> u128 {
        self.held_entry(job, resource).map_or(0, |held| *held)
    }

    /// Adds the needs of a job that starts to what its owner holds.
    pub(super) fn record_held_resources(&mut self, job: &'a Job) {
        for (resource, amount) in shared_needs(job) {
            self.held_entry(job, resource).into_iter().for_each(|it| *it += u128::from(amount));
        }
    }

    fn held_entry(&mut self, job: &'a Job, resource: &'a str) -> Option<&mut u128> {
        let owner = job.fair_share_owner()?;
        Some(self.held.entry((owner, resource)).or_insert_with(|| {
            self.machine.amount_held_by(self.queue, owner, resource)
                + self.proposed.amount_for_group(self.queue, owner, resource)
        }))
    }

    pub(super) fn may_examine_more_groups(&self) -> bool {
        self.outdated < OUTDATED_GROUPS_MAX
    }

    /// Starts tracking a group, and returns the group unless proposals have filled its limit.
    pub(super) fn track_group_if_below_limit(&mut self, name: &GroupName) -> Option<&'a Group> {
        let key = GroupKey::new(name);
        if let Some(known) = self.groups.get(&key) {
            return Some(known.group);
        }
        let proposed = self.proposed.count_in_group(self.queue, &key);
        let rules = self.rules_of(name);
        if rules.limit.is_some_and(|limit| proposed >= u64::from(limit)) {
            return None;
        }
        let group = self.machine.indexes.groups().get(self.queue, name)?;
        let starts_left =
            group.starts_allowed_now(rules, self.machine.now()).saturating_sub(proposed);
        let mut order = rules
            .ordered
            .then(|| OrderedJobs { first: None, rest: group.lines().jobs_in_order().iter() });
        order.iter_mut().for_each(|order| order.advance_to_unproposed(self.proposed));
        let active = group.active_count() + proposed;
        let slots = slots_left(rules.limit, active);
        self.groups.insert(key, GroupQuota { group, rules, active, starts_left, slots, order });
        Some(group)
    }

    /// Returns whether the queue has only one slot left, and reserves it for another lane.
    pub(super) fn withholds_last_slot_from(&mut self, lane: &Lane) -> bool {
        self.slots == 1 && self.last_slots.job_reserving_queue_slot(lane).is_some()
    }

    /// Returns whether an examined group may start the job with this lane and sequence number.
    pub(super) fn group_may_start_job(
        &mut self,
        name: &GroupName,
        lane: &Lane,
        sequence: u64,
    ) -> bool {
        let quota = self.groups.get(&GroupKey::new(name)).filter(|quota| quota.starts_left > 0);
        quota.is_some_and(|quota| match &quota.order {
            Some(order) => order.first == Some(sequence),
            None => {
                quota.slots > 1
                    || self.last_slots.job_reserving_group_slot(quota.group, lane).is_none()
            }
        })
    }

    /// Records that a line listed a group which cannot start its job.
    pub(super) fn count_if_group_rules_outdated(&mut self, name: &GroupName) {
        let is_outdated = |quota: &GroupQuota<'_>| quota.group.state().rules != quota.rules;
        self.outdated +=
            usize::from(self.groups.get(&GroupKey::new(name)).is_some_and(is_outdated));
    }

    /// Counts a start.
    pub(super) fn record_start(&mut self, group: Option<&GroupName>) {
        self.reserve_start(group);
        let quota = group.and_then(|name| self.groups.get_mut(&GroupKey::new(name)));
        let Some(quota) = quota else { return };
        quota.active += 1;
        if let Some(order) = &mut quota.order {
            order.advance_to_unproposed(self.proposed);
        }
    }

    /// Keeps room for a job that cannot start yet. Otherwise other jobs could reach the limit, and
    /// the job would lose its worker's reservation.
    pub(super) fn reserve_start(&mut self, group: Option<&GroupName>) {
        self.starts_left -= 1;
        self.slots -= 1;
        if let Some(quota) = group.and_then(|name| self.groups.get_mut(&GroupKey::new(name))) {
            quota.starts_left -= 1;
            quota.slots -= 1;
        }
    }
}

fn slots_left(limit: Option<u32>, taken: u64) -> u64 {
    limit.map_or(u64::MAX, |limit| u64::from(limit).saturating_sub(taken))
}

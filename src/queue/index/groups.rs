//! The groups of each queue: their unfinished jobs, their timers, and which jobs they may start.
//!
//! A group exists only while it has unfinished jobs, a stopping attempt, a hold, or a rate interval
//! that has not elapsed. An unblocked group *offers* its first jobs to their ready lines.
//!
//! A queue may have millions of groups, so a rule change cannot update them all in one entry. Each
//! group therefore records the rules that its offers reflect, and a *sweep* updates a few groups
//! per entry. Assignments are always checked against the queue's current rules.

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::jobs::groups::{GroupRules, GroupView};
use crate::jobs::job::Status;
use crate::queue::digest::{Fold, Sum};
use crate::queue::index::group_key::GroupKey;
use crate::queue::index::group_lines::{GroupLine, GroupLines, PendingJob, StartableJob};
use crate::queue::index::group_tree::GroupTree;
use crate::queue::index::ready_lines::{Lane, Turn};
use crate::queue::job::Job;
use crate::queue::queues::Rules;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{GroupName, Millis, QueueName};

/// The accounting overhead of a group, excluding its name.
pub(in crate::queue) const GROUP_BYTES: u64 = 1024;

/// A group offers at most this many lines, the most urgent first. This bounds the work of blocking
/// or unblocking a group whose jobs have many different tags.
pub(in crate::queue) const OFFERS_MAX: usize = 32;

/// The part of a group that cannot be derived from its jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::queue) struct GroupState {
    /// The rules as of the group's last change.
    pub(in crate::queue) rules: GroupRules,
    /// See [`Rules::next_start_us`].
    next_start_us: u64,
    /// See [`Rules::rests`].
    rests: bool,
    pub(in crate::queue) held_until_ms: Option<Millis>,
}

impl GroupState {
    /// Returns the limit and the rate as a queue's rules, which work the same way.
    fn as_queue_rules(&self) -> Rules {
        let Self { rules: GroupRules { limit, rate, .. }, next_start_us, rests, .. } = *self;
        Rules { limit, rate, next_start_us, rests, ..Rules::default() }
    }

    fn with_updated_rate_state(self, change: impl FnOnce(&mut Rules)) -> Self {
        let mut limiter = self.as_queue_rules();
        change(&mut limiter);
        Self { next_start_us: limiter.next_start_us, rests: limiter.rests, ..self }
    }

    /// Returns the state under the queue's current rules.
    pub(in crate::queue) fn with_rules(self, rules: GroupRules, now: Millis) -> Self {
        if self.rules == rules {
            return self;
        }
        let state = match rules.rate {
            // Outside an interval, `next_start_us` may stem from the group's creation, not a start.
            Some(_) if !self.rests => self,
            Some(rate) => self.with_updated_rate_state(|limiter| limiter.change_rate(rate, now)),
            None => Self { next_start_us: 0, rests: false, ..self },
        };
        Self { rules, ..state }
    }

    /// Returns when the rate limit allows the next start, if it blocks the group.
    pub(in crate::queue) fn next_start_ms(&self) -> Option<Millis> {
        self.rests.then(|| Millis(self.next_start_us.div_ceil(1000)))
    }

    fn next_timer_ms(&self) -> Option<Millis> {
        self.next_start_ms().into_iter().chain(self.held_until_ms).min()
    }

    /// Returns whether the fields agree with each other.
    pub(in crate::queue) fn is_valid(&self) -> bool {
        are_valid_group_rules(self.rules)
            && (self.rules.rate.is_some() || !self.rests && self.next_start_us == 0)
    }
}

/// A [`GroupState`] that is small unless the group has a rate or a hold.
#[derive(Clone, Debug, PartialEq, Eq)]
enum PackedState {
    Untimed { limit: Option<u32>, ordered: bool },
    Timed(Arc<GroupState>),
}

impl Default for PackedState {
    fn default() -> Self {
        Self::Untimed { limit: None, ordered: false }
    }
}

impl PackedState {
    fn new(state: GroupState) -> Self {
        let GroupRules { limit, ordered, .. } = state.rules;
        let untimed = Self::Untimed { limit, ordered };
        if untimed.unpack() == state { untimed } else { Self::Timed(Arc::new(state)) }
    }

    fn unpack(&self) -> GroupState {
        match self {
            &Self::Untimed { limit, ordered } => {
                let rules = GroupRules { limit, ordered, rate: None };
                GroupState { rules, ..GroupState::default() }
            }
            Self::Timed(state) => **state,
        }
    }

    /// Returns the limit, and whether the group is ordered.
    fn limit_and_ordered_flag(&self) -> (Option<u32>, bool) {
        match self {
            Self::Untimed { limit, ordered } => (*limit, *ordered),
            Self::Timed(state) => (state.rules.limit, state.rules.ordered),
        }
    }

    /// Returns the state if it has a rate or a hold.
    fn state_if_rate_or_hold(&self) -> Option<&GroupState> {
        match self {
            Self::Untimed { .. } => None,
            Self::Timed(state) => Some(state),
        }
    }

    fn next_timer_ms(&self) -> Option<Millis> {
        self.state_if_rate_or_hold()?.next_timer_ms()
    }

    /// Returns whether this state is untimed, and the rules would not change it.
    fn has_same_rules_and_no_timers(&self, rules: GroupRules) -> bool {
        rules.rate.is_none()
            && *self == Self::Untimed { limit: rules.limit, ordered: rules.ordered }
    }
}

/// Returns whether changes could have produced these rules.
pub(in crate::queue) fn are_valid_group_rules(rules: GroupRules) -> bool {
    use crate::jobs::groups::GroupRuleChange::{Limit, Rate};
    (rules.limit.is_some() || !rules.ordered)
        && Limit(rules.limit).fault().is_none()
        && Rate(rules.rate).fault().is_none()
}

pub(in crate::queue) fn hash_group_rules(rules: GroupRules, fold: &mut Fold) {
    let GroupRules { limit, ordered, rate } = rules;
    let (count, per_ms) = rate.map_or((0, 0), |rate| (rate.count, rate.per_ms));
    fold.u64(u64::from(limit.unwrap_or(0))).u8(u8::from(ordered)).u64(u64::from(count)).u64(per_ms);
}

/// What a group needs to know about one of its unfinished jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::queue) enum Member {
    Running,
    Pending(PendingJob),
}

impl Member {
    /// Returns `None` if the job has no group or has finished.
    pub(in crate::queue) fn from_job(job: &Job) -> Option<Self> {
        job.group()?;
        match job.status {
            Status::Running => Some(Self::Running),
            Status::Pending => Some(Self::Pending(PendingJob {
                sequence: job.sequence,
                id: job.id,
                lane: (!job.is_held()).then(|| job.lane()),
                size: job.slots_and_needs(),
                keeps_order: takes_part_in_ordering(job),
            })),
            Status::Completed | Status::Failed | Status::Cancelled => None,
        }
    }
}

/// A batch callback may be waiting for *later* jobs, so it must not block them.
fn takes_part_in_ordering(job: &Job) -> bool {
    let Some(extra) = &job.extra else { return true };
    let awaits_batch = extra.members.as_ref().is_some_and(|members| !members.released);
    let is_overtaken = extra.held_ms.is_some() && is_planted(Bug::GroupOrderSkipsRetry);
    !(awaits_batch || is_overtaken)
}

/// One group. Groups take turns, so each image ends up with its own copy of nearly every group.
/// The size of this type therefore matters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::queue) struct Group {
    name: GroupName,
    state: PackedState,
    pending: u64,
    running: u32,
    /// Cancelled or expired attempts that may still be running.
    stopping: u32,
    lines: GroupLines,
}

impl Group {
    fn new(name: &GroupName) -> Self {
        let (state, lines) = (PackedState::default(), GroupLines::default());
        Self { name: name.clone(), state, pending: 0, running: 0, stopping: 0, lines }
    }

    pub(in crate::queue) fn state(&self) -> GroupState {
        self.state.unpack()
    }

    pub(in crate::queue) fn set_state(&mut self, state: GroupState) {
        if state != self.state() {
            self.state = PackedState::new(state);
        }
    }

    pub(in crate::queue) fn lines(&self) -> &GroupLines {
        &self.lines
    }

    pub(in crate::queue) fn stopping_count(&self) -> u64 {
        self.stopping.into()
    }

    /// Returns how many attempts count toward the group's limit.
    pub(in crate::queue) fn active_count(&self) -> u64 {
        let stopping = if is_planted(Bug::GroupSlotFreedEarly) { 0 } else { self.stopping_count() };
        u64::from(self.running) + stopping
    }

    /// Returns how many more jobs may start now under the queue's current rules.
    pub(in crate::queue) fn starts_allowed_now(&self, rules: GroupRules, now: Millis) -> u64 {
        if self.state.has_same_rules_and_no_timers(rules) {
            return rules
                .limit
                .map_or(u64::MAX, |it| u64::from(it).saturating_sub(self.active_count()));
        }
        let state = self.state();
        match state.held_until_ms {
            Some(_) => 0,
            None => state.with_rules(rules, now).as_queue_rules().room(self.active_count(), now),
        }
    }

    /// Returns whether a ready job may start now under the queue's current rules.
    pub(in crate::queue) fn allows_start(&self, job: &Job, rules: GroupRules, now: Millis) -> bool {
        let is_first =
            || self.lines.jobs_in_order().get_min().is_some_and(|(_, first)| *first == job.id);
        self.starts_allowed_now(rules, now) > 0 && (!rules.ordered || is_first())
    }

    /// Returns whether a lane is among the lanes that the group offers if it is not ordered.
    pub(in crate::queue) fn is_among_most_urgent_lanes(&self, lane: &Lane) -> bool {
        self.lines.iter().take(OFFERS_MAX).any(|line| line.lane() == lane)
    }

    pub(in crate::queue) fn view(&self, name: &GroupName) -> GroupView {
        GroupView {
            name: name.clone(),
            pending: self.pending,
            running: u64::from(self.running) + self.stopping_count(),
            held_until_ms: self.state().held_until_ms,
            next_start_ms: self.state().next_start_ms(),
        }
    }

    /// Brings the group under the queue's current rules.
    pub(in crate::queue) fn apply_rules(&mut self, rules: GroupRules, now: Millis) {
        if self.state.has_same_rules_and_no_timers(rules) {
            return;
        }
        let mut state = self.state().with_rules(rules, now);
        if rules.rate.is_some() && self.is_unused() {
            // The group may have been dropped a moment ago, so it gets no credit for idle time.
            state.next_start_us = now.0.saturating_mul(1000);
        }
        self.set_state(state);
    }

    /// Adds a job. `new_line` creates the line for a lane in which the group has no jobs yet.
    pub(super) fn add(&mut self, member: &Member, new_line: impl FnOnce(&Lane) -> GroupLine) {
        match member {
            Member::Running => self.running += 1,
            Member::Pending(job) => {
                self.pending += 1;
                self.lines.add(job, new_line);
            }
        }
    }

    pub(in crate::queue) fn remove(&mut self, member: &Member) {
        match member {
            Member::Running => self.running -= 1,
            Member::Pending(job) => {
                self.pending -= 1;
                self.lines.remove(job);
            }
        }
    }

    /// Counts a start against the rate limit, and moves the job's line to the back.
    pub(in crate::queue) fn record_job_start(&mut self, lane: &Lane, turn: Turn, now: Millis) {
        if let Some(state) = self.state.state_if_rate_or_hold() {
            self.set_state(state.with_updated_rate_state(|limiter| limiter.started(now)));
        }
        if !is_planted(Bug::GroupKeepsTurn) {
            self.set_round_robin_turn(lane, turn);
        }
    }

    /// Does nothing if the group has no ready job in this lane.
    pub(in crate::queue) fn set_round_robin_turn(&mut self, lane: &Lane, turn: Turn) {
        self.lines.set_round_robin_turn(lane, turn);
    }

    pub(in crate::queue) fn update_stopping_count(&mut self, change: fn(u64) -> u64) {
        self.stopping =
            change(self.stopping_count()).try_into().expect("the attempts fit in memory");
    }

    /// Blocks the group until at least this time.
    pub(in crate::queue) fn hold_until(&mut self, until: Millis) {
        let state = self.state();
        self.set_state(GroupState { held_until_ms: state.held_until_ms.max(Some(until)), ..state });
    }

    pub(in crate::queue) fn end_hold(&mut self) {
        self.set_state(GroupState { held_until_ms: None, ..self.state() });
    }

    /// Ends the hold and the rate interval if they have elapsed.
    pub(in crate::queue) fn clear_elapsed_timers(&mut self, now: Millis) {
        let mut state = self.state();
        state.rests = state.next_start_ms().is_some_and(|at| at > now);
        state.held_until_ms = state.held_until_ms.filter(|at| *at > now);
        self.set_state(state);
    }

    fn startable_jobs(&self) -> StartableJobs {
        let (limit, is_ordered) = self.state.limit_and_ordered_flag();
        let is_full = limit.is_some_and(|limit| self.active_count() >= u64::from(limit));
        if is_full || self.state.next_timer_ms().is_some() {
            StartableJobs::Few(None)
        } else if is_ordered || !matches!(self.lines, GroupLines::Mixed(_)) {
            StartableJobs::Few(
                self.lines.line_of_first_ordered_job().and_then(GroupLine::next_startable_job),
            )
        } else {
            StartableJobs::Many(
                self.lines
                    .iter()
                    .take(OFFERS_MAX)
                    .filter_map(GroupLine::next_startable_job)
                    .collect(),
            )
        }
    }

    fn unfinished_count(&self) -> u64 {
        self.pending + u64::from(self.running)
    }

    fn is_unused(&self) -> bool {
        let has_timer = |state: &GroupState| {
            state.rests && !is_planted(Bug::GroupRateForgotten) || state.held_until_ms.is_some()
        };
        self.unfinished_count() + self.stopping_count() == 0
            && !self.state.state_if_rate_or_hold().is_some_and(has_timer)
    }

    fn size_and_digest_summary(&self) -> Summary {
        if self.is_unused() {
            return Summary::default();
        }
        let factor = self.lines.round_robin_digest().wrapping_add(1);
        Summary { size: Some(self.unfinished_count()), state: self.state.clone(), factor }
    }
}

/// The values of a group that the indexes of [`Groups`] depend on. The default describes an unused
/// group.
#[derive(Default)]
struct Summary {
    /// The number of unfinished jobs.
    size: Option<u64>,
    state: PackedState,
    /// The group's contribution to the digest is its [`group_digest_seed`] times this factor.
    factor: u128,
}

/// Hashes a group's name and state. The hash is odd, so that it can multiply the turns.
fn group_digest_seed(queue: &QueueName, name: &GroupName, state: GroupState) -> u128 {
    let GroupState { rules, next_start_us, rests, held_until_ms } = state;
    let mut fold = Fold::new(b'g');
    fold.bytes(queue.as_str().as_bytes()).bytes(name.as_str().as_bytes());
    hash_group_rules(rules, &mut fold);
    fold.u64(next_start_us).u8(u8::from(rests));
    fold.u64(held_until_ms.map_or(0, |at| at.0.saturating_add(1))).finish() | 1
}

/// The jobs that a group offers.
pub(super) enum StartableJobs {
    /// The usual case, which needs no allocation.
    Few(Option<StartableJob>),
    Many(Vec<StartableJob>),
}

impl StartableJobs {
    pub(super) fn as_slice(&self) -> &[StartableJob] {
        match self {
            Self::Few(offer) => offer.as_slice(),
            Self::Many(offers) => offers,
        }
    }
}

/// A group's offers before and after a change.
pub(super) struct StartableChange {
    pub(super) before: StartableJobs,
    pub(super) after: StartableJobs,
}

/// All groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct Groups {
    /// No entry is empty. A group's size is its number of unfinished jobs.
    queues: OrdMap<QueueName, GroupTree<Group>>,
    /// The end of each hold or rate interval.
    timers: OrdMap<(Millis, QueueName, GroupName), ()>,
    /// The queues that are being swept, each with the last group that was updated.
    sweeps: OrdMap<QueueName, Option<GroupName>>,
    bytes: u64,
    sum: Sum,
}

impl Groups {
    pub(in crate::queue) fn get(&self, queue: &QueueName, name: &GroupName) -> Option<&Group> {
        #[cfg(test)]
        crate::queue::step_counter::count_one_step();
        self.queues.get(queue)?.get(&GroupKey::new(name))
    }

    /// Iterates by queue and name.
    pub(in crate::queue) fn iter(&self) -> impl Iterator<Item = (&QueueName, &GroupName, &Group)> {
        self.queues.iter().flat_map(|(queue, groups)| {
            groups.iter_after(None).map(move |group| (queue, &group.name, group))
        })
    }

    pub(in crate::queue) fn count_in_queue(&self, queue: &QueueName) -> u64 {
        self.queues.get(queue).map_or(0, |groups| groups.len() as u64)
    }

    /// Iterates over a queue's groups by descending number of unfinished jobs.
    pub(in crate::queue) fn iter_busiest_first(
        &self,
        queue: &QueueName,
    ) -> impl Iterator<Item = (&GroupName, &Group)> {
        let groups = self.queues.get(queue).into_iter().flat_map(GroupTree::largest_first);
        groups.map(|group| (&group.name, group))
    }

    pub(in crate::queue) fn next_timer(&self) -> Option<&(Millis, QueueName, GroupName)> {
        self.timers.get_min().map(|(timer, ())| timer)
    }

    pub(in crate::queue) fn rule_update_cursors(&self) -> &OrdMap<QueueName, Option<GroupName>> {
        &self.sweeps
    }

    pub(in crate::queue) fn accounted_bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the contribution to the digest.
    pub(in crate::queue) fn digest_sum(&self) -> u128 {
        self.sum.value()
    }

    /// Changes a group, creating or dropping it as needed. The caller updates the ready lines.
    pub(super) fn update_group(
        &mut self,
        queue: &QueueName,
        name: &GroupName,
        change: impl FnOnce(&mut Group),
    ) -> StartableChange {
        #[cfg(test)]
        crate::queue::step_counter::count_one_step();
        let groups = match self.queues.get_mut(queue) {
            Some(groups) => groups,
            None => self.queues.entry(queue.clone()).or_default(),
        };
        let (mut before, mut after) = (Summary::default(), Summary::default());
        let mut offers =
            StartableChange { before: StartableJobs::Few(None), after: StartableJobs::Few(None) };
        let observed_change = |group: &mut Group| {
            (before, offers.before) = (group.size_and_digest_summary(), group.startable_jobs());
            change(group);
            (after, offers.after) = (group.size_and_digest_summary(), group.startable_jobs());
            after.size
        };
        groups.upsert_or_remove(&GroupKey::new(name), || Group::new(name), observed_change);
        if groups.is_empty() {
            self.queues.remove(queue);
        }
        let timer = |at| (at, queue.clone(), name.clone());
        replace_key(
            &mut self.timers,
            before.state.next_timer_ms(),
            after.state.next_timer_ms(),
            timer,
        );
        // Most changes keep the state, and then need at most one hash.
        let record = |state: &PackedState, factor: u128| match factor {
            0 => 0,
            _ => group_digest_seed(queue, name, state.unpack()).wrapping_mul(factor),
        };
        if before.state == after.state {
            self.sum.add(record(&after.state, after.factor.wrapping_sub(before.factor)));
        } else {
            self.sum.take(record(&before.state, before.factor));
            self.sum.add(record(&after.state, after.factor));
        }
        let bytes = |it: Summary| it.size.map_or(0, |_| GROUP_BYTES + name.as_str().len() as u64);
        self.bytes = self.bytes + bytes(after) - bytes(before);
        offers
    }

    /// Starts or moves a queue's sweep, so that it continues after the group `last`.
    pub(in crate::queue) fn set_rule_update_cursor(
        &mut self,
        queue: &QueueName,
        last: Option<GroupName>,
    ) {
        self.finish_rule_update(queue);
        self.sum.add(rule_update_cursor_hash(queue, last.as_ref()));
        self.sweeps.insert(queue.clone(), last);
    }

    fn finish_rule_update(&mut self, queue: &QueueName) {
        if let Some(last) = self.sweeps.remove(queue) {
            self.sum.take(rule_update_cursor_hash(queue, last.as_ref()));
        }
    }

    /// Advances the first sweep by at most `max` groups, and returns those groups.
    pub(in crate::queue) fn advance_rule_update(
        &mut self,
        max: usize,
    ) -> Option<(QueueName, Vec<GroupName>)> {
        let (queue, last) = self.sweeps.get_min()?.clone();
        let last = last.as_ref().map(GroupKey::new);
        let names: Vec<GroupName> = self.queues.get(&queue).map_or_else(Vec::new, |groups| {
            groups.iter_after(last.as_ref()).take(max).map(|group| group.name.clone()).collect()
        });
        match names.len() < max {
            true => self.finish_rule_update(&queue),
            false => self.set_rule_update_cursor(&queue, names.last().cloned()),
        }
        Some((queue, names))
    }
}

fn rule_update_cursor_hash(queue: &QueueName, last: Option<&GroupName>) -> u128 {
    let last = last.map_or("", GroupName::as_str);
    Fold::new(b'G').bytes(queue.as_str().as_bytes()).bytes(last.as_bytes()).finish()
}

/// Replaces the key that was built from `from` with the key built from `to`.
fn replace_key<T: PartialEq, K: Ord + Clone>(
    set: &mut OrdMap<K, ()>,
    from: Option<T>,
    to: Option<T>,
    key: impl Fn(T) -> K,
) {
    if from == to {
        return;
    }
    if let Some(to) = to {
        set.insert(key(to), ());
    }
    if let Some(from) = from {
        set.remove(&key(from));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_fits_in_two_cache_lines() {
        // With the two `Arc` counters, this is a 128-byte chunk.
        assert!(size_of::<Group>() <= 112, "{}", size_of::<Group>());
    }
}

//! The job indexes: ready lines, groups, timers, finish order, counts, sizes and the hash sum.

use std::sync::Arc;

use imbl::OrdMap;

use crate::jobs::groups::{ExceptionChange, GroupRules};
use crate::jobs::job::Status;
use crate::queue::digest::Sum;
use crate::queue::index::group_lines::{GroupLine, HashedLane};
use crate::queue::index::groups::{Group, GroupState, Groups, Member, StartableChange};
use crate::queue::index::ready_lines::{
    Fronts, GroupFront, Lane, Line, ReadyLines, Turn, WorkerFilter,
};
use crate::queue::index::resources::JobSizeCounts;
use crate::queue::index::results::RetainedResults;
use crate::queue::index::sharing::array_places::ArrayPlaces;
use crate::queue::index::sharing::failures::FailuresByQueue;
use crate::queue::index::sharing::group_exceptions::GroupExceptions;
use crate::queue::index::sharing::owned_jobs::OwnedJobs;
use crate::queue::index::sharing::shared_envs::SharedEnvs;
use crate::queue::index::sorted_map::Ordered;
use crate::queue::index::suspects::RunningSuspects;
use crate::queue::job::Job;
use crate::queue::memo::Memo;
use crate::queue::queues::{Queue, QueueCounts, RULES_BYTES, Rules};
use crate::queue::task_counts::TaskCounts;
use crate::queue::wait_counts::WaitingJobs;
use crate::types::{GroupName, JobId, Millis, QueueName};

/// The owner of a timer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// A job's timer for starting, expiring or rechecking a block.
    Job(JobId),
    /// The end of a queue's rate-limit pause.
    Queue(QueueName),
    /// The next check of a queue's retention rule.
    Kept(QueueName),
}

/// A queue's retention index, called its *book* in the code. It lists the queue's finished jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ended {
    /// Completed and cancelled jobs, in finish order.
    pub finished: Ordered<u64, JobId>,
    /// Failed jobs, in finish order.
    pub dead: Ordered<u64, JobId>,
}

/// The job indexes. Every change to a job calls [`Indexes::leave`] with the old state and then
/// [`Indexes::enter`] with the new state. Each index contains exactly the following:
///
/// - `ready`: the ready jobs that have no group, and the groups that may start a job.
/// - `groups`: the unfinished jobs that have a group. `update_group_membership` updates this index
///   in one step, so that a group keeps its state while its only job changes.
/// - `timers`: the jobs and queues that have a timer.
/// - `dates`: the jobs that wait for a wall time.
/// - `deadlines`: the running jobs whose timeout the leader enforces.
/// - `suspects`: the running jobs that are suspects.
/// - `sizes`: the sizes of the unfinished jobs.
/// - `tasks`: the number of jobs of each task.
/// - `waiting`: the number of jobs that a wait holds.
/// - `finished`: the completed and cancelled jobs, in finish order.
/// - `dead` and `dead_ids`: the failed jobs, in finish order and by id.
/// - `dead_by_sequence`: the jobs of `dead_ids`, in the order of submission.
/// - `dead_by_queue`: the jobs of `dead`.
/// - `results`: kept outputs and retained jobs. A retained job is in `dead_ids` if it has failed,
///   but not in `finished`, `dead` or `ended`.
/// - `ended`: for each queue with a retention rule, the finished jobs that have been indexed so far
///   ([`crate::queue::queues::Retaining::has`]). No entry is empty.
/// - `touched`: the queues in which the current entry finished a job, if they have a retention
///   rule. Empty between entries.
/// - `queues`: the queues that have jobs, stopping attempts or rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Indexes {
    ready: ReadyLines,
    groups: Groups,
    exceptions: GroupExceptions,
    arrays: ArrayPlaces,
    owned: OwnedJobs,
    shared_envs: SharedEnvs,
    /// See [`GroupLine::new`].
    latest_lane: Memo<Option<Arc<HashedLane>>>,
    timers: Ordered<(Millis, Timer), ()>,
    dates: Ordered<(Millis, JobId), ()>,
    deadlines: Ordered<(Millis, JobId), ()>,
    suspects: RunningSuspects,
    sizes: JobSizeCounts,
    tasks: TaskCounts,
    waiting: WaitingJobs,
    finished: Ordered<u64, JobId>,
    dead: Ordered<u64, JobId>,
    dead_ids: Ordered<JobId, ()>,
    dead_by_sequence: Ordered<u64, JobId>,
    dead_by_queue: FailuresByQueue,
    results: RetainedResults,
    queues: OrdMap<QueueName, Queue>,
    ended: OrdMap<QueueName, Ended>,
    touched: Vec<QueueName>,
    /// The number of queues with rules.
    queues_with_rules: usize,
    totals: QueueCounts,
    job_bytes: u64,
    /// The part of `job_bytes` that is on disk.
    stored_bytes: u64,
    finished_bytes: u64,
    finished_stored_bytes: u64,
    dead_bytes: u64,
    dead_stored_bytes: u64,
    sum: Sum,
}

impl Indexes {
    pub(in crate::queue) fn size_counts(&self) -> &JobSizeCounts {
        &self.sizes
    }

    pub(in crate::queue) fn task_counts(&self) -> &TaskCounts {
        &self.tasks
    }

    pub(in crate::queue) fn waiting_jobs(&self) -> &WaitingJobs {
        &self.waiting
    }

    pub(in crate::queue) fn arrays(&self) -> &ArrayPlaces {
        &self.arrays
    }

    pub(in crate::queue) fn owned_jobs(&self) -> &OwnedJobs {
        &self.owned
    }

    pub(in crate::queue) fn shared_envs(&self) -> &SharedEnvs {
        &self.shared_envs
    }

    pub(in crate::queue) fn group_exceptions(&self) -> &GroupExceptions {
        &self.exceptions
    }

    #[inline]
    fn update_array_and_owner_counts(&mut self, job: &Job, is_added: bool) {
        if job.asked().is_some_and(|options| options.setup.is_some() || options.batch.is_some()) {
            self.arrays.add_or_remove_job(job, is_added);
            self.owned.add_or_remove_job(job, is_added);
            if let Some(set) = job.options().shared_env() {
                self.shared_envs.add_or_remove_job(set, job, is_added);
            }
        }
    }

    /// Adds a job to the indexes.
    pub fn enter(&mut self, job: &Job) {
        let (weight, stored_bytes) = (job.weight(), job.stored_bytes());
        self.sum.add(job.record());
        self.job_bytes += weight;
        self.stored_bytes += stored_bytes;
        self.totals.add(job);
        if job.status == Status::Failed {
            self.dead_by_sequence.insert(job.sequence, job.id);
        }
        if job.extra.is_some() {
            self.results.add(job);
            self.suspects.add(job);
            self.sizes.add_or_remove_job(job, true);
            self.tasks.add(job);
            self.waiting.add_or_remove_job(job, true);
            self.update_array_and_owner_counts(job, true);
        }
        let queue = match self.queues.get_mut(&job.queue) {
            Some(queue) => queue,
            None => self.queues.entry(job.queue.clone()).or_default(),
        };
        let retains = queue.rules.as_ref().and_then(|rules| rules.retain);
        let was_open = queue.is_open();
        queue.counts.add(job);
        if was_open != queue.is_open() {
            self.ready.show_or_hide_queue_lines(&job.queue, queue);
        }
        if job.is_ready() && job.group().is_none() {
            self.ready.add_job(&job.lane(), queue, job.sequence, job.id);
        }
        if let Some(at) = job.wakes_ms() {
            self.timers.insert((at, Timer::Job(job.id)), ());
        }
        if let Some(at) = job.held_until_wall_time() {
            self.dates.insert((at, job.id), ());
        }
        if let Some(at) = job.attempt_deadline_ms() {
            self.deadlines.insert((at, job.id), ());
        }
        match (job.status, &job.ending) {
            (Status::Pending | Status::Running, _) | (_, None) => {}
            (status, Some(_)) if job.retaining_dependent_id().is_some() => {
                if status == Status::Failed {
                    self.dead_ids.insert(job.id, ());
                }
            }
            (Status::Failed, Some(ending)) => {
                self.dead_bytes += weight;
                self.dead_stored_bytes += stored_bytes;
                self.dead.insert(ending.order, job.id);
                self.dead_by_queue.add(job, ending.order);
                self.dead_ids.insert(job.id, ());
            }
            (Status::Completed | Status::Cancelled, Some(ending)) => {
                self.finished_bytes += weight;
                self.finished_stored_bytes += stored_bytes;
                self.finished.insert(ending.order, job.id);
            }
        }
        if let (Some(retaining), Some(ending)) = (retains, &job.ending)
            && job.retaining_dependent_id().is_none()
        {
            self.touch(&job.queue);
            if retaining.has(ending.order) {
                self.book(job);
            }
        }
    }

    /// Schedules a check of a queue's retention rule.
    pub fn touch(&mut self, queue: &QueueName) {
        if self.touched.last() != Some(queue) {
            self.touched.push(queue.clone());
        }
    }

    /// Takes the queues to check, sorted and deduplicated.
    pub fn take_touched(&mut self) -> Vec<QueueName> {
        let mut touched = std::mem::take(&mut self.touched);
        touched.sort_unstable();
        touched.dedup();
        touched
    }

    /// Adds a finished job to its queue's retention index.
    pub fn book(&mut self, job: &Job) {
        let Some(ending) = &job.ending else { return };
        let book = self.ended.entry(job.queue.clone()).or_default();
        let half = if job.status == Status::Failed { &mut book.dead } else { &mut book.finished };
        half.insert(ending.order, job.id);
    }

    fn remove_from_retention_index(&mut self, job: &Job) {
        let Some(ending) = &job.ending else { return };
        let Some(book) = self.ended.get_mut(&job.queue) else { return };
        let half = if job.status == Status::Failed { &mut book.dead } else { &mut book.finished };
        half.remove(&ending.order);
        if book.finished.is_empty() && book.dead.is_empty() {
            self.ended.remove(&job.queue);
        }
    }

    /// Returns the first finished job at or after this position in finish order.
    #[must_use]
    pub fn ended_from(&self, order: u64) -> Option<(u64, JobId)> {
        let first = |half: &Ordered<u64, JobId>| match order.checked_sub(1) {
            Some(before) => half.above(&before).next().map(|(order, id)| (*order, *id)),
            None => half.get_min().map(|(order, id)| (*order, *id)),
        };
        [first(&self.finished), first(&self.dead)].into_iter().flatten().min()
    }

    pub(in crate::queue) fn retained_results(&self) -> &RetainedResults {
        &self.results
    }

    #[must_use]
    pub fn dead_ids(&self) -> &Ordered<JobId, ()> {
        &self.dead_ids
    }

    pub(in crate::queue) fn dead_by_queue(&self) -> &FailuresByQueue {
        &self.dead_by_queue
    }

    pub(in crate::queue) fn dead_by_sequence(&self) -> &Ordered<u64, JobId> {
        &self.dead_by_sequence
    }

    /// Returns a queue's retention index, if the queue has a rule and finished jobs.
    #[must_use]
    pub fn ended(&self, queue: &QueueName) -> Option<&Ended> {
        self.ended.get(queue)
    }

    /// Removes a job from the indexes. The job must be unchanged since it was indexed.
    ///
    /// # Panics
    /// If the job is not indexed.
    pub fn leave(&mut self, job: &Job) {
        let (weight, stored_bytes) = (job.weight(), job.stored_bytes());
        self.sum.take(job.record());
        self.job_bytes -= weight;
        self.stored_bytes -= stored_bytes;
        self.totals.take(job);
        if job.status == Status::Failed {
            self.dead_by_sequence.remove(&job.sequence);
        }
        if job.extra.is_some() {
            self.results.remove(job);
            self.suspects.remove(job);
            self.sizes.add_or_remove_job(job, false);
            self.tasks.remove(job);
            self.waiting.add_or_remove_job(job, false);
            self.update_array_and_owner_counts(job, false);
        }
        match (job.status, &job.ending) {
            (Status::Pending | Status::Running, _) | (_, None) => {}
            (_, Some(_)) if job.retaining_dependent_id().is_some() => {
                self.dead_ids.remove(&job.id);
            }
            (Status::Failed, Some(ending)) => {
                self.dead_bytes -= weight;
                self.dead_stored_bytes -= stored_bytes;
                self.dead.remove(&ending.order).expect("a failed job is indexed");
                self.dead_by_queue.remove(job, ending.order);
                self.dead_ids.remove(&job.id);
            }
            (Status::Completed | Status::Cancelled, Some(ending)) => {
                self.finished_bytes -= weight;
                self.finished_stored_bytes -= stored_bytes;
                self.finished.remove(&ending.order).expect("a finished job is indexed");
            }
        }
        if let Some(at) = job.wakes_ms() {
            let timer = (at, Timer::Job(job.id));
            self.timers.remove(&timer).expect("a job's timer is indexed");
        }
        if let Some(at) = job.held_until_wall_time() {
            self.dates.remove(&(at, job.id)).expect("a job's date is indexed");
        }
        if let Some(at) = job.attempt_deadline_ms() {
            self.deadlines.remove(&(at, job.id)).expect("an attempt with a deadline is indexed");
        }
        let queue = self.queues.get_mut(&job.queue).expect("a job's queue is indexed");
        let was_open = queue.is_open();
        let retains = queue.rules.as_ref().and_then(|rules| rules.retain);
        if job.is_ready() && job.group().is_none() {
            self.ready.remove_job(&job.lane(), queue, job.sequence);
        }
        queue.counts.take(job);
        if was_open != queue.is_open() {
            self.ready.show_or_hide_queue_lines(&job.queue, queue);
        }
        if queue.is_gone() {
            self.queues.remove(&job.queue);
        }
        if let (Some(retaining), Some(ending)) = (retains, &job.ending)
            && retaining.has(ending.order)
        {
            self.remove_from_retention_index(job);
        }
    }

    /// Updates the group of a job that has just entered the indexes. `before` describes the job
    /// before its change.
    #[inline]
    pub(in crate::queue) fn update_group_membership(
        &mut self,
        job: &Job,
        before: Option<Member>,
        now: Millis,
    ) {
        if let Some(name) = job.group() {
            self.update_membership_in_named_group(job, name, before, now);
        }
    }

    /// Not inlined, so that a job without a group does not pay for this function's stack frame.
    #[inline(never)]
    fn update_membership_in_named_group(
        &mut self,
        job: &Job,
        name: &GroupName,
        before: Option<Member>,
        now: Millis,
    ) {
        let after = Member::from_job(job);
        if before == after {
            return;
        }
        let (rules, ready) = (self.rules_of_group(&job.queue, name), &self.ready);
        let Memo(latest_lane) = &mut self.latest_lane;
        let new_line =
            |lane: &Lane| GroupLine::new(lane, ready.turn_for_new_group(lane), latest_lane);
        let offers = self.groups.update_group(&job.queue, name, |group| {
            group.apply_rules(rules, now);
            before.iter().for_each(|member| group.remove(member));
            if let Some(member) = &after {
                group.add(member, new_line);
            }
            if let (Some(Member::Pending(job)), Some(Member::Running)) = (&before, &after)
                && let Some(lane) = &job.lane
            {
                group.record_job_start(lane, ready.next_round_robin_turn(), now);
            }
        });
        self.update_startable_jobs(&job.queue, name, &offers);
    }

    /// Brings a group under its queue's current rules, and then changes it.
    pub(in crate::queue) fn change_group(
        &mut self,
        queue: &QueueName,
        name: &GroupName,
        now: Millis,
        change: impl FnOnce(&mut Group),
    ) {
        let rules = self.rules_of_group(queue, name);
        let offers = self.groups.update_group(queue, name, |group| {
            group.apply_rules(rules, now);
            change(group);
        });
        self.update_startable_jobs(queue, name, &offers);
    }

    /// Adds the new offers first, so that a line keeps its turn if its only offer is replaced.
    fn update_startable_jobs(
        &mut self,
        name: &QueueName,
        group: &GroupName,
        offers: &StartableChange,
    ) {
        let (before, after) = (offers.before.as_slice(), offers.after.as_slice());
        let mut sized =
            after.iter().filter(|offer| !offer.lane().size.is_one_slot_without_needs()).peekable();
        if before == after && sized.peek().is_none() {
            return;
        }
        let queue = self.queues.get_mut(name).expect("the queue of a group with jobs is indexed");
        // The group may have gained or lost a job behind the one that it offers.
        for offer in sized.filter(|offer| before.contains(offer)) {
            self.ready.invalidate_group_job_sizes(offer.lane(), queue, offer.position);
        }
        for offer in after.iter().filter(|offer| !before.contains(offer)) {
            let front = GroupFront { group: group.clone(), job: offer.job };
            self.ready.add_group(offer.lane(), queue, offer.position, front);
        }
        for offer in before.iter().filter(|offer| !after.contains(offer)) {
            self.ready.remove_group(offer.lane(), queue, offer.position);
        }
    }

    /// Returns the rules of one group, including its exception.
    pub(in crate::queue) fn rules_of_group(
        &self,
        queue: &QueueName,
        group: &GroupName,
    ) -> GroupRules {
        self.exceptions.rules_for(queue, group, self.default_group_rules(queue))
    }

    /// Changes an exception, but not yet its group. Returns an error message if that is impossible.
    pub(in crate::queue) fn change_group_exception(
        &mut self,
        queue: &QueueName,
        group: &GroupName,
        change: ExceptionChange,
    ) -> Result<(), String> {
        self.exceptions.apply_change(queue, group, change)
    }

    /// Returns a queue's rules for the groups that have no exception.
    pub(in crate::queue) fn default_group_rules(&self, queue: &QueueName) -> GroupRules {
        self.queue_with_rules(queue)
            .and_then(|it| Some(it.rules.as_ref()?.per_group))
            .unwrap_or_default()
    }

    /// Returns a queue if it has rules. This needs no lookup while no queue has any.
    pub(in crate::queue) fn queue_with_rules(&self, name: &QueueName) -> Option<&Queue> {
        if self.queues_with_rules == 0 {
            return None;
        }
        self.queues.get(name).filter(|queue| queue.rules.is_some())
    }

    /// Starts or moves the sweep of a queue's groups. See [`Groups::set_rule_update_cursor`].
    pub(in crate::queue) fn set_group_rule_update_cursor(
        &mut self,
        queue: &QueueName,
        last: Option<GroupName>,
    ) {
        self.groups.set_rule_update_cursor(queue, last);
    }

    /// Brings at most `max` groups under their queues' current rules.
    pub(in crate::queue) fn apply_rules_to_groups(&mut self, mut max: usize, now: Millis) {
        while max > 0
            && let Some((queue, names)) = self.groups.advance_rule_update(max)
        {
            max -= names.len().max(1);
            names.iter().for_each(|name| self.change_group(&queue, name, now, |_| {}));
        }
    }

    /// Moves the queue of a job that has just started to the back of the rotation.
    pub(in crate::queue) fn advance_round_robin(
        &mut self,
        job: &Job,
        reach: impl FnOnce() -> WorkerFilter,
    ) {
        let queue = self.queues.get_mut(&job.queue).expect("a job's queue is indexed");
        self.ready.rotate_round_robin(&job.lane(), queue, job.group().is_some(), reach);
    }

    /// Sets a group's state from an image.
    pub(in crate::queue) fn restore_group(
        &mut self,
        queue: &QueueName,
        name: &GroupName,
        state: GroupState,
    ) {
        let offers = self.groups.update_group(queue, name, |group| group.set_state(state));
        self.update_startable_jobs(queue, name, &offers);
    }

    /// Sets the number of starts from an image.
    pub(in crate::queue) fn restore_round_robin_counter(&mut self, starts: u64) {
        self.ready.restore_total_start_count(starts);
    }

    /// Sets the turns of a line from an image: the queue's, and that of the jobs without a group.
    pub(in crate::queue) fn restore_round_robin_turns(&mut self, lane: &Lane, turns: (Turn, Turn)) {
        if let Some(queue) = self.queues.get_mut(&lane.queue) {
            self.ready.restore_round_robin_turns(lane, queue, turns);
        }
    }

    /// Sets a group's turn from an image.
    pub(in crate::queue) fn restore_group_turn(
        &mut self,
        lane: &Lane,
        name: &GroupName,
        turn: Turn,
    ) {
        let offers = self
            .groups
            .update_group(&lane.queue, name, |group| group.set_round_robin_turn(lane, turn));
        self.update_startable_jobs(&lane.queue, name, &offers);
    }

    /// Changes a queue's rules. An empty rule set is dropped.
    pub fn change_rules(&mut self, name: &QueueName, change: impl FnOnce(&mut Rules)) {
        let queue = match self.queues.get_mut(name) {
            Some(queue) => queue,
            None => self.queues.entry(name.clone()).or_default(),
        };
        let was_open = queue.is_open();
        if let Some(rules) = &queue.rules {
            self.queues_with_rules -= 1;
            self.sum.take(rules.record(name));
            if let Some(at) = rules.wakes_ms() {
                self.timers.remove(&(at, Timer::Queue(name.clone())));
            }
            if let Some(at) = rules.retain.and_then(|it| it.wakes_ms) {
                self.timers.remove(&(at, Timer::Kept(name.clone())));
            }
        }
        let mut rules = queue.rules.take().unwrap_or_default();
        change(&mut rules);
        if rules.retain.is_none() {
            self.ended.remove(name);
        }
        if !rules.is_empty() {
            self.queues_with_rules += 1;
            self.sum.add(rules.record(name));
            if let Some(at) = rules.wakes_ms() {
                self.timers.insert((at, Timer::Queue(name.clone())), ());
            }
            if let Some(at) = rules.retain.and_then(|it| it.wakes_ms) {
                self.timers.insert((at, Timer::Kept(name.clone())), ());
            }
            queue.rules = Some(rules);
        }
        self.open_close_or_drop_queue(name, was_open);
    }

    /// Changes the number of stopping attempts that count toward a queue's limit.
    pub(in crate::queue) fn update_queue_stopping_count(
        &mut self,
        name: &QueueName,
        change: fn(u64) -> u64,
    ) {
        let queue = self.queues.entry(name.clone()).or_default();
        let was_open = queue.is_open();
        queue.stopping = change(queue.stopping);
        self.open_close_or_drop_queue(name, was_open);
    }

    /// Changes the number of stopping attempts that count toward an array's limit.
    pub(in crate::queue) fn update_array_stopping_count(
        &mut self,
        batch: JobId,
        job: JobId,
        change: fn(u64) -> u64,
    ) {
        self.arrays.update_stopping_count(batch, job, change);
    }

    /// Opens, closes or drops a queue that has just been changed.
    fn open_close_or_drop_queue(&mut self, name: &QueueName, was_open: bool) {
        let Some(queue) = self.queues.get(name) else { return };
        if was_open != queue.is_open() {
            self.ready.show_or_hide_queue_lines(name, queue);
        }
        if queue.is_gone() {
            self.queues.remove(name);
        }
    }

    /// Interns a queue name.
    #[must_use]
    pub fn shared(&self, queue: &QueueName) -> QueueName {
        self.queues.get_key_value(queue).map_or_else(|| queue.clone(), |(name, _)| name.clone())
    }

    #[must_use]
    pub fn lines(&self) -> &OrdMap<Lane, Line> {
        self.ready.lines()
    }

    #[must_use]
    pub fn fronts(&self) -> &Fronts {
        self.ready.one_slot_non_suspect_fronts()
    }

    #[must_use]
    pub fn wide(&self) -> &OrdMap<QueueName, ()> {
        self.ready.open_queues_with_many_lines()
    }

    pub(in crate::queue) fn ready_lines(&self) -> &ReadyLines {
        &self.ready
    }

    pub(in crate::queue) fn running_suspects(&self) -> &RunningSuspects {
        &self.suspects
    }

    pub(in crate::queue) fn groups(&self) -> &Groups {
        &self.groups
    }

    #[must_use]
    pub fn timers(&self) -> &Ordered<(Millis, Timer), ()> {
        &self.timers
    }

    pub(in crate::queue) fn jobs_held_until_wall_time(&self) -> &Ordered<(Millis, JobId), ()> {
        &self.dates
    }

    pub(in crate::queue) fn deadlines(&self) -> &Ordered<(Millis, JobId), ()> {
        &self.deadlines
    }

    #[must_use]
    pub fn finished(&self) -> &Ordered<u64, JobId> {
        &self.finished
    }

    #[must_use]
    pub fn dead(&self) -> &Ordered<u64, JobId> {
        &self.dead
    }

    #[must_use]
    pub fn queues(&self) -> &OrdMap<QueueName, Queue> {
        &self.queues
    }

    #[must_use]
    pub fn ruled(&self) -> usize {
        self.queues_with_rules
    }

    #[must_use]
    pub fn totals(&self) -> &QueueCounts {
        &self.totals
    }

    /// Returns the weight of all jobs, rules and groups.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.job_bytes
            + self.queues_with_rules as u64 * RULES_BYTES
            + self.groups.accounted_bytes()
            + self.exceptions.accounted_bytes()
            + self.sizes.accounted_bytes()
            + self.shared_envs.total_bytes()
    }

    /// Returns how many bytes of job data are only on disk.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.stored_bytes
    }

    /// Returns the memory used by completed and cancelled jobs.
    #[must_use]
    pub fn finished_memory_bytes(&self) -> u64 {
        self.finished_bytes() - self.finished_stored_bytes
    }

    /// Returns the memory used by failed jobs.
    #[must_use]
    pub fn dead_memory_bytes(&self) -> u64 {
        self.dead_bytes() - self.dead_stored_bytes
    }

    /// Returns the weight of completed and cancelled jobs.
    #[must_use]
    pub fn finished_bytes(&self) -> u64 {
        self.finished_bytes + self.shared_envs.finished_bytes()
    }

    /// Returns the weight of failed jobs.
    #[must_use]
    pub fn dead_bytes(&self) -> u64 {
        self.dead_bytes + self.shared_envs.dead_bytes()
    }

    #[must_use]
    pub fn sum(&self) -> u128 {
        self.sum
            .value()
            .wrapping_add(self.ready.digest_sum())
            .wrapping_add(self.groups.digest_sum())
            .wrapping_add(self.exceptions.digest_sum())
            .wrapping_add(self.shared_envs.digest_sum())
    }
}

//! Counts the jobs of a queue that start before a ready job.

use std::collections::{BTreeMap, BTreeSet};

use crate::collections::CollectExt;
use crate::jobs::reason::JobReason;
use crate::queue::index::groups::Group;
use crate::queue::index::ready_lines::{Class, Lane};
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::query::why_slots::{AHEAD_LEAVES_MAX, Shortage};
use crate::types::GroupName;

/// Maximum number of groups whose jobs are counted. With more, the count is a lower bound.
const GROUPS_MAX: usize = 4096;

/// Maximum number of workers to examine for the other classes that they serve.
const WORKERS_MAX: usize = 256;

impl Machine {
    /// Returns `None` if the job is not ready or nothing is ahead. The job's own group is left to
    /// [`Machine::group_order_reason`] if it is ordered.
    pub(super) fn jobs_ahead_reason(&self, job: &Job, shortage: Shortage) -> Option<JobReason> {
        if job.is_held() {
            return None;
        }
        let (own, sequence, leaves_max) = (job.lane(), &job.sequence, AHEAD_LEAVES_MAX);
        let (ahead, has_all_ahead) = match self.group_of(job) {
            Some(_) if self.group_rules_for(job).ordered => (0, true),
            Some(group) => group.lines().get(&own)?.jobs.count_below(sequence, leaves_max),
            None => {
                self.indexes.lines().get(&own)?.ungrouped_jobs().count_below(sequence, leaves_max)
            }
        };
        let (higher, has_all_higher) = self.count_higher_priority(job, shortage);
        // Earlier jobs of other sizes are also ahead, but are not counted.
        let lines =
            self.indexes.lines().range(Lane::min_key_for_rank(job.queue.clone(), own.rank)..);
        let mut peers = lines.take_while(|(it, _)| it.queue == own.queue && it.rank == own.rank);
        let has_other_sizes = !self.indexes.size_counts().is_empty()
            && peers.any(|(lane, line)| {
                lane.size != own.size
                    && line.ungrouped_jobs().iter().next().is_some_and(|it| it.0 < sequence)
            });
        let is_more = !(has_all_ahead && has_all_higher) || has_other_sizes;
        let priority = job.options().priority;
        (ahead + higher > 0).then_some(JobReason::Behind { priority, ahead, higher, is_more })
    }

    /// Counts the ready jobs of the whole queue that have a higher priority and compete with `job`.
    /// Also returns whether the count is complete.
    fn count_higher_priority(&self, job: &Job, shortage: Shortage) -> (u64, bool) {
        let (own, queue) = (job.lane(), &job.queue);
        let mut rivals = CompetingLanes::new(self, &own, shortage);
        let (mut count, mut names) = (0, BTreeSet::new());
        let lines = self.indexes.lines().range(Lane::first_of(queue.clone())..);
        for (lane, line) in lines.take_while(|(it, _)| it.queue == *queue && it.rank < own.rank) {
            if rivals.is_higher_priority_rival(lane) {
                count += line.ungrouped_jobs().len() as u64;
                let room = if names.len() > GROUPS_MAX { 0 } else { GROUPS_MAX + 1 };
                names.extend(line.groups().values().take(room).map(|front| &front.group));
            }
        }
        let is_all = names.len() <= GROUPS_MAX;
        let mut names = names.into_iter().take(GROUPS_MAX).collect_set();
        let rules = |name: &GroupName| self.rules_of_group(queue, name);
        // No line lists a group at its limit, but it competes for the slot that its job will free.
        if shortage.workers || shortage.queue_limit {
            let running = self.running_jobs().filter(|(_, other)| other.queue == *queue);
            let groups = running.filter_map(|(_, other)| other.group());
            names.extend(groups.filter(|name| rules(name).limit.is_some()));
        }
        let others = names.into_iter().filter(|name| Some(*name) != job.group());
        let others =
            others.filter_map(|name| Some((self.indexes.groups().get(queue, name)?, rules(name))));
        let others = others.filter(|(group, _)| group.state().held_until_ms.is_none());
        let own_group = self.group_of(job).map(|group| (group, self.group_rules_for(job)));
        for (group, rules) in others.chain(own_group.filter(|(_, rules)| !rules.ordered)) {
            if !rules.ordered
                || self
                    .lane_of_first_job(group)
                    .is_some_and(|it| rivals.is_higher_priority_rival(&it))
            {
                let lines = group
                    .lines()
                    .iter()
                    .filter(|line| rivals.is_higher_priority_rival(line.lane()));
                count += lines.map(|line| line.jobs.len() as u64).sum::<u64>();
            }
        }
        (count, is_all)
    }

    /// Returns the lane of a group's first job, if that job is ready.
    fn lane_of_first_job(&self, group: &Group) -> Option<Lane> {
        let first = self.jobs.get(group.lines().jobs_in_order().get_min()?.1)?;
        first.is_ready().then(|| first.lane())
    }
}

/// The lanes whose jobs take a slot or a start before the jobs of one lane.
struct CompetingLanes<'a> {
    own: &'a Lane,
    /// The workers on which another start delays the lane.
    workers: Vec<&'a Worker>,
    /// Whether one of `workers` serves a class, for the classes seen so far.
    served: BTreeMap<Class, bool>,
}

impl<'a> CompetingLanes<'a> {
    fn new(machine: &'a Machine, own: &'a Lane, shortage: Shortage) -> Self {
        let live =
            machine.registry.iter().map(|it| &**it).filter(|it| it.state == WorkerState::Live);
        let is_shared = |it: &&Worker| {
            shortage.queue_limit
                || shortage.queue_rate
                || shortage.workers && machine.registry.accepts_lane(it, own)
        };
        let served = BTreeMap::from([(own.class.clone(), true)]);
        Self { own, workers: live.filter(is_shared).take(WORKERS_MAX).collect(), served }
    }

    fn is_higher_priority_rival(&mut self, lane: &Lane) -> bool {
        let is_served = || self.workers.iter().any(|it| it.takes(&lane.class));
        lane.rank < self.own.rank
            && *self.served.entry(lane.class.clone()).or_insert_with(is_served)
    }
}

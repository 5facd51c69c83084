//! The assignments that the leader has proposed but not yet applied.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::jobs::command::Pair;
use crate::jobs::resources::Size;
use crate::queue::index::group_key::GroupKey;
use crate::queue::index::ready_lines::{Lane, WorkerFilter};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::types::{GroupName, Incarnation, JobId, Level, QueueName, WorkerId};

/// Assignments that the leader has proposed but not yet applied. They reserve their jobs and slots,
/// count toward limits, and use up turns. The replica adds assignments when it proposes the result
/// of [`schedule`](super::schedule). The assignments are removed when that entry is applied or
/// lost. A new leader starts with an empty set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Proposed {
    jobs: BTreeMap<JobId, Assignment>,
    workers: BTreeMap<(WorkerId, Incarnation), WorkerProposals>,
    queues: BTreeMap<QueueName, QueueProposals>,
    /// The number of the latest proposal. Proposals are numbered from 1.
    last: u64,
    /// The number of the latest proposal that was removed.
    last_removed: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Assignment {
    number: u64,
    /// `None` if the job's submit had not been applied. Such a job has no group and no rules.
    queue: Option<QueueName>,
    group: Option<GroupName>,
    is_suspect: bool,
    size: Size,
}

/// The proposals for one incarnation of a worker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct WorkerProposals {
    pub(super) slots: u32,
    /// The sizes of the jobs that need resources.
    pub(super) sizes: Vec<Size>,
    /// How many of the jobs are suspects.
    pub(super) suspects: u32,
    /// The number of the latest proposal.
    pub(super) number: u64,
}

/// The proposals for one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct QueueProposals {
    count: u64,
    groups: BTreeMap<GroupKey, u64>,
    /// The number of the latest proposal of each kind.
    starts: Vec<(ProposedStart, u64)>,
}

/// Determines which lines of its queue a start moves to the back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ProposedStart {
    pub(super) lane: Lane,
    pub(super) reach: WorkerFilter,
    pub(super) is_grouped: bool,
}

impl Proposed {
    /// Reserves pairs that were chosen from `machine`.
    pub fn add(&mut self, pairs: &[Pair], machine: &Machine) {
        for pair in pairs {
            self.last += 1;
            if self.jobs.contains_key(&pair.job) {
                continue;
            }
            let job = machine.job(pair.job);
            if let Some(job) = job {
                self.count_proposal_in_queue(job, &pair.worker, machine);
            }
            let queue = job.map(|job| job.queue.clone());
            let group = job.and_then(|job| job.group().cloned());
            let is_suspect = job.is_some_and(|job| job.is_suspect());
            let size = job.map_or(Size::PLAIN, |job| job.slots_and_needs());
            let taken = self.workers.entry((pair.worker.clone(), pair.incarnation)).or_default();
            taken.suspects += u32::from(is_suspect);
            taken.slots += size.slots();
            taken.sizes.extend((!size.needs.is_empty()).then(|| size.clone()));
            taken.number = self.last;
            let number = self.last;
            self.jobs.insert(pair.job, Assignment { number, queue, group, is_suspect, size });
        }
    }

    fn count_proposal_in_queue(&mut self, job: &Job, worker: &WorkerId, machine: &Machine) {
        let queue = self.queues.entry(job.queue.clone()).or_default();
        queue.count += 1;
        if let Some(group) = job.group() {
            *queue.groups.entry(GroupKey::new(group)).or_default() += 1;
        }
        if machine.level() < Level::GROUPS {
            return;
        }
        let start = ProposedStart {
            lane: job.lane(),
            reach: machine
                .worker(worker)
                .map(|it| machine.registry.job_filter_of(it))
                .unwrap_or_default(),
            is_grouped: job.group().is_some(),
        };
        queue.starts.retain(|(other, number)| *other != start && *number > self.last_removed);
        queue.starts.push((start, self.last));
    }

    /// Releases pairs, whether or not they were applied. Unknown pairs are ignored.
    pub fn remove(&mut self, pairs: &[Pair]) {
        for pair in pairs {
            let Some(Assignment { number, queue, group, is_suspect, size }) =
                self.jobs.remove(&pair.job)
            else {
                continue;
            };
            self.last_removed = self.last_removed.max(number);
            if let Some(queue) = queue {
                self.decrement_queue_and_group_counts(&queue, group.as_ref());
            }
            let start = (pair.worker.clone(), pair.incarnation);
            if let Some(taken) = self.workers.get_mut(&start) {
                taken.slots = taken.slots.saturating_sub(size.slots());
                if let Some(at) = taken.sizes.iter().position(|other| *other == size) {
                    taken.sizes.swap_remove(at);
                }
                taken.suspects = taken.suspects.saturating_sub(is_suspect.into());
                if taken.slots == 0 {
                    self.workers.remove(&start);
                }
            }
        }
    }

    fn decrement_queue_and_group_counts(&mut self, name: &QueueName, group: Option<&GroupName>) {
        let Some(queue) = self.queues.get_mut(name) else { return };
        queue.count -= 1;
        if queue.count == 0 {
            self.queues.remove(name);
        } else if let Some(group) = group
            && let Entry::Occupied(mut count) = queue.groups.entry(GroupKey::new(group))
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    /// Drops all reservations when leadership is lost.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.jobs.len()
    }

    pub(super) fn last_proposal_number(&self) -> u64 {
        self.last
    }

    /// Returns the number of the proposal that assigns this job.
    pub(super) fn proposal_number_of(&self, job: JobId) -> Option<u64> {
        self.jobs.get(&job).map(|assignment| assignment.number)
    }

    pub(super) fn for_worker(
        &self,
        worker: &WorkerId,
        incarnation: Incarnation,
    ) -> Option<&WorkerProposals> {
        self.workers.get(&(worker.clone(), incarnation))
    }

    pub(super) fn count_in_queue(&self, queue: &QueueName) -> u64 {
        self.queues.get(queue).map_or(0, |queue| queue.count)
    }

    pub(super) fn count_in_group(&self, queue: &QueueName, group: &GroupKey) -> u64 {
        self.queues.get(queue).and_then(|queue| queue.groups.get(group)).copied().unwrap_or(0)
    }

    /// Returns how much of a resource the proposals of a group need.
    pub(super) fn amount_for_group(
        &self,
        queue: &QueueName,
        group: &GroupName,
        name: &str,
    ) -> u128 {
        if self.count_in_group(queue, &GroupKey::new(group)) == 0 {
            return 0;
        }
        let all = self.jobs.values();
        let own =
            all.filter(|it| it.queue.as_ref() == Some(queue) && it.group.as_ref() == Some(group));
        own.map(|it| u128::from(it.size.needs.get(name))).sum()
    }

    /// Iterates over a queue's starts that are not yet part of the state, oldest first.
    pub(super) fn unapplied_starts(
        &self,
        queue: &QueueName,
    ) -> impl Iterator<Item = &(ProposedStart, u64)> {
        let starts = self.queues.get(queue).into_iter().flat_map(|queue| &queue.starts);
        starts.filter(|(_, number)| *number > self.last_removed)
    }
}

//! Each queue's part of the failed jobs, which share the cluster's retention limits.

use std::cmp::Reverse;

use imbl::OrdMap;

use crate::queue::index::sorted_map::Ordered;
use crate::queue::job::Job;
use crate::types::{JobId, QueueName};

/// The failed jobs to which retention applies, by queue. A queue without any has no entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct FailuresByQueue {
    queues: OrdMap<QueueName, Failures>,
    by_bytes: Ranking,
    by_memory_bytes: Ranking,
}

/// The queues, the largest first.
type Ranking = Ordered<(Reverse<u64>, QueueName), ()>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Failures {
    /// In finish order.
    jobs: Ordered<u64, JobId>,
    /// How many of the jobs use each set of shared variables. A set's size counts once.
    shared_envs: Ordered<u64, u64>,
    memory_bytes: u64,
    stored_bytes: u64,
}

impl FailuresByQueue {
    /// Returns the oldest failed job of the queue whose failed jobs are largest.
    pub(in crate::queue) fn oldest_of_largest(&self) -> Option<JobId> {
        self.oldest_of_first(&self.by_bytes)
    }

    /// Like [`Self::oldest_of_largest`], but without the bytes on disk.
    pub(in crate::queue) fn oldest_of_largest_in_memory(&self) -> Option<JobId> {
        self.oldest_of_first(&self.by_memory_bytes)
    }

    fn oldest_of_first(&self, ranking: &Ranking) -> Option<JobId> {
        let ((_, name), ()) = ranking.get_min()?;
        self.queues.get(name)?.jobs.get_min().map(|(_, id)| *id)
    }

    /// Adds a failed job. `order` is its position in finish order.
    pub(in crate::queue::index) fn add(&mut self, job: &Job, order: u64) {
        self.change(&job.queue, |it| {
            it.jobs.insert(order, job.id);
            it.memory_bytes += job.weight() - job.stored_bytes();
            it.stored_bytes += job.stored_bytes();
            if let Some(set) = job.options().shared_env() {
                let users = it.shared_envs.get(&set.id).map_or(1, |users| users + 1);
                it.shared_envs.insert(set.id, users);
                it.memory_bytes += if users == 1 { set.memory_bytes() as u64 } else { 0 };
            }
        });
    }

    pub(in crate::queue::index) fn remove(&mut self, job: &Job, order: u64) {
        self.change(&job.queue, |it| {
            it.jobs.remove(&order).expect("a failed job is indexed");
            it.memory_bytes -= job.weight() - job.stored_bytes();
            it.stored_bytes -= job.stored_bytes();
            if let Some(set) = job.options().shared_env() {
                match it.shared_envs.remove(&set.id).expect("its variables are indexed") {
                    1 => it.memory_bytes -= set.memory_bytes() as u64,
                    users => drop(it.shared_envs.insert(set.id, users - 1)),
                }
            }
        });
    }

    fn change(&mut self, name: &QueueName, change: impl FnOnce(&mut Failures)) {
        let rank = |bytes| (Reverse(bytes), name.clone());
        let failures = self.queues.entry(name.clone()).or_default();
        self.by_bytes.remove(&rank(failures.memory_bytes + failures.stored_bytes));
        self.by_memory_bytes.remove(&rank(failures.memory_bytes));
        change(failures);
        if failures.jobs.is_empty() {
            self.queues.remove(name);
        } else {
            self.by_bytes.insert(rank(failures.memory_bytes + failures.stored_bytes), ());
            self.by_memory_bytes.insert(rank(failures.memory_bytes), ());
        }
    }
}

//! Counts the jobs whose owners share a queue evenly.

use crate::jobs::job::Status;
use crate::jobs::resources::{MEMORY, Size};
use crate::queue::index::sorted_map::Ordered;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::types::{GroupName, QueueName};

/// Maximum number of stopping attempts that are searched for those of one owner.
const STOPPING_EXAMINED_MAX: usize = 4096;

/// Iterates over the needs that a job's owner shares evenly with other owners. Nearly every job
/// needs memory, so that would replace the number of jobs as the measure.
pub(in crate::queue) fn shared_needs(job: &Job) -> impl Iterator<Item = (&str, u64)> {
    let setup = job.fair_share_owner().and(job.options().setup.as_ref());
    setup.into_iter().flat_map(|setup| setup.need.iter()).filter(|(name, _)| *name != MEMORY)
}

impl Machine {
    /// Returns how much of a resource an owner's running and stopping attempts hold in a queue.
    pub(in crate::queue) fn amount_held_by(
        &self,
        queue: &QueueName,
        owner: &GroupName,
        resource: &str,
    ) -> u128 {
        let key = (queue.clone(), owner.clone(), resource.to_owned());
        let running = self.indexes.owned_jobs().held.get(&key).copied().unwrap_or_default();
        if self.indexes.groups().get(queue, owner).is_none_or(|it| it.stopping_count() == 0) {
            return running;
        }
        let stopping = self.stopping.iter().take(STOPPING_EXAMINED_MAX);
        let own = stopping.filter(|it| it.queue == *queue && it.group.as_ref() == Some(owner));
        let held = own.filter_map(|it| self.allocations.grant_of(it.job)?.resources.get(resource));
        running + held.map(|it| u128::from(it.amount())).sum::<u128>()
    }
}

impl Job {
    /// Returns the job's owner, unless an admin has put the job into another group.
    pub(in crate::queue) fn fair_share_owner(&self) -> Option<&GroupName> {
        self.owner().filter(|owner| self.group() == Some(*owner))
    }
}

/// The jobs that have a [`Job::fair_share_owner`]. No count is 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct OwnedJobs {
    pending: Ordered<QueueName, u128>,
    /// Only sized jobs.
    running: Ordered<(QueueName, GroupName, Size), u128>,
    /// The sums of the [`shared_needs`] of running jobs.
    held: Ordered<(QueueName, GroupName, String), u128>,
}

impl OwnedJobs {
    pub(in crate::queue) fn has_pending(&self, queue: &QueueName) -> bool {
        !self.pending.is_empty() && self.pending.contains_key(queue)
    }

    /// Iterates over the distinct sizes of an owner's running sized jobs.
    pub(in crate::queue) fn running_sizes(
        &self,
        queue: &QueueName,
        owner: &GroupName,
    ) -> impl Iterator<Item = &Size> {
        let rest = self.running.above(&(queue.clone(), owner.clone(), Size::PLAIN));
        rest.map_while(move |(key, _)| (key.0 == *queue && key.1 == *owner).then_some(&key.2))
    }

    pub(in crate::queue::index) fn add_or_remove_job(&mut self, job: &Job, is_added: bool) {
        let Some(owner) = job.fair_share_owner() else { return };
        if job.status == Status::Pending {
            adjust_count(&mut self.pending, job.queue.clone(), 1, is_added);
        } else if job.status == Status::Running
            && !job.slots_and_needs().is_one_slot_without_needs()
        {
            adjust_count(
                &mut self.running,
                (job.queue.clone(), owner.clone(), job.slots_and_needs()),
                1,
                is_added,
            );
            for (name, amount) in shared_needs(job) {
                let key = (job.queue.clone(), owner.clone(), name.to_owned());
                adjust_count(&mut self.held, key, amount.into(), is_added);
            }
        }
    }
}

fn adjust_count<K: Ord + Clone>(counts: &mut Ordered<K, u128>, key: K, by: u128, is_added: bool) {
    match counts.get_mut(&key) {
        Some(count) if is_added => *count += by,
        Some(count) if *count > by => *count -= by,
        Some(_) => _ = counts.remove(&key),
        None => _ = counts.insert(key, by),
    }
}

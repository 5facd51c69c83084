//! Counts the jobs whose owners share a queue evenly.

use crate::jobs::job::Status;
use crate::jobs::resources::Size;
use crate::queue::index::sorted_map::Ordered;
use crate::queue::job::Job;
use crate::types::{GroupName, QueueName};

impl Job {
    /// Returns the job's owner, unless an admin has put the job into another group.
    pub(in crate::queue) fn fair_share_owner(&self) -> Option<&GroupName> {
        self.owner().filter(|owner| self.group() == Some(*owner))
    }
}

/// The jobs that have a [`Job::fair_share_owner`]. No count is 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct OwnedJobs {
    pending: Ordered<QueueName, u64>,
    /// Only sized jobs.
    running: Ordered<(QueueName, GroupName, Size), u64>,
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
            adjust_count(&mut self.pending, job.queue.clone(), is_added);
        } else if job.status == Status::Running
            && !job.slots_and_needs().is_one_slot_without_needs()
        {
            adjust_count(
                &mut self.running,
                (job.queue.clone(), owner.clone(), job.slots_and_needs()),
                is_added,
            );
        }
    }
}

fn adjust_count<K: Ord + Clone>(counts: &mut Ordered<K, u64>, key: K, is_added: bool) {
    match counts.get_mut(&key) {
        Some(count) if is_added => *count += 1,
        Some(count) if *count > 1 => *count -= 1,
        Some(_) => _ = counts.remove(&key),
        None => _ = counts.insert(key, 1),
    }
}

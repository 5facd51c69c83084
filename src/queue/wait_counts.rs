//! Counts the jobs that a wait or a sleep holds.

use crate::jobs::job::waiting::{WaitCounts, WaitKind};
use crate::queue::index::sorted_map::Ordered;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::types::QueueName;

/// Derived from the jobs, so it is in neither images nor digests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct WaitingJobs {
    total: WaitCounts,
    /// Has an entry for each queue with such a job.
    by_queue: Ordered<QueueName, WaitCounts>,
}

impl WaitingJobs {
    #[inline]
    pub(in crate::queue) fn add_or_remove_job(&mut self, job: &Job, is_added: bool) {
        if job.has_waits_or_signals()
            && let Some((_, kind)) = job.awaited_signal_or_sleep()
        {
            self.change_count(job, kind, is_added);
        }
    }

    fn change_count(&mut self, job: &Job, kind: WaitKind, is_added: bool) {
        let queue = &job.queue;
        let mut own = self.by_queue.get(queue).copied().unwrap_or_default();
        for counts in [&mut self.total, &mut own] {
            let count = match kind {
                WaitKind::Signal => &mut counts.waiting,
                WaitKind::Sleep => &mut counts.sleeping,
            };
            let ready = job.is_ready().then_some(&mut counts.ready);
            let parents = job.awaited_child().map(|_| &mut counts.parents);
            for count in [Some(count), ready, parents].into_iter().flatten() {
                *count = if is_added { *count + 1 } else { *count - 1 };
            }
        }
        if own == WaitCounts::default() {
            self.by_queue.remove(queue);
        } else {
            self.by_queue.insert(queue.clone(), own);
        }
    }
}

impl Machine {
    /// Counts the waiting and sleeping jobs of one queue, or of all.
    pub(crate) fn wait_counts(&self, queue: Option<&QueueName>) -> WaitCounts {
        let WaitingJobs { total, by_queue } = self.indexes.waiting_jobs();
        queue.map_or(*total, |queue| by_queue.get(queue).copied().unwrap_or_default())
    }
}

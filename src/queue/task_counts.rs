//! Counts the stored jobs of each task. A job's task is its metadata entry `task`.

use std::sync::Arc;

use crate::jobs::dependencies::workflow::StatusCounts;
use crate::queue::index::sorted_map::Ordered;
use crate::queue::job::Job;
use crate::queue::machine::Machine;

/// The stored jobs of one task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredJobs {
    pub(crate) counts: StatusCounts,
    /// The pending jobs that wait for the end of a backoff.
    pub(crate) retrying: u64,
}

/// Has an entry for each task with a stored job. It is in neither images nor digests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct TaskCounts(Ordered<Arc<str>, StoredJobs>);

impl TaskCounts {
    pub(in crate::queue) fn add(&mut self, job: &Job) {
        let Some(task) = job.task_name() else { return };
        let add = |stored: &mut StoredJobs| {
            *stored.counts.count_mut(job.status) += 1;
            stored.retrying += u64::from(job.is_backing_off());
        };
        if let Some(stored) = self.0.get_mut(task) {
            add(stored);
        } else {
            let mut stored = StoredJobs::default();
            add(&mut stored);
            self.0.insert(Arc::from(task), stored);
        }
    }

    pub(in crate::queue) fn remove(&mut self, job: &Job) {
        let Some(task) = job.task_name() else { return };
        let stored = self.0.get_mut(task).expect("a job's task is indexed");
        *stored.counts.count_mut(job.status) -= 1;
        stored.retrying -= u64::from(job.is_backing_off());
        if stored.counts.total() == 0 {
            self.0.remove(task);
        }
    }
}

impl Job {
    /// An array has the metadata of its elements, but only they count as jobs of the task.
    pub(crate) fn task_name(&self) -> Option<&str> {
        self.asked()?.meta.get("task").filter(|name| !name.is_empty() && !self.is_array())
    }

    /// Returns whether the job waits for the end of the delay after an attempt.
    pub(crate) fn is_backing_off(&self) -> bool {
        self.is_held()
            && !self.is_suspended()
            && self.extra.as_deref().is_some_and(|extra| {
                extra.held_ms.is_some()
                    && !extra.is_tied_up()
                    && extra.past.back().is_some_and(|past| past.attempt < self.attempt)
            })
    }
}

impl Machine {
    /// Iterates by name over the tasks that have stored jobs.
    pub(crate) fn job_counts_by_task(&self) -> impl Iterator<Item = (&str, StoredJobs)> {
        self.indexes.task_counts().0.iter().map(|(name, stored)| (&**name, *stored))
    }

    pub(crate) fn has_tasks(&self) -> bool {
        !self.indexes.task_counts().0.is_empty()
    }

    pub(crate) fn job_counts_for_task(&self, task: &str) -> StoredJobs {
        self.indexes.task_counts().0.get(task).copied().unwrap_or_default()
    }
}

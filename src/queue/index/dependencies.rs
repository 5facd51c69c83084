//! The index of job dependencies, and the queue of pending notifications.
//!
//! A job has a bit in `waits` for each prerequisite, and a batch callback counts its members. When
//! a job finishes, a notification for its dependents is queued as a `Due`. Each entry notifies a
//! bounded number of dependents, and the leader keeps proposing entries until the queue is empty.
//! Applying an entry is therefore fast, even if a job has ten thousand direct or indirect
//! dependents. The rules are in `apply::dependencies`.

use crate::jobs::job::Status;
use crate::queue::digest::{Fold, Sum};
use crate::queue::index::cycles::CycleSearch;
use crate::queue::index::sorted_map::Ordered;
use crate::queue::job::{Job, status_code};
use crate::types::JobId;

/// Maximum number of dependents that one entry notifies.
pub const DEPENDENTS_PER_ENTRY: usize = 256;

/// Maximum number of visits in a cycle search. A job is rejected if its search exceeds this limit.
pub const CYCLE_JOBS_MAX: usize = 4096;

/// The accounting overhead of a pending notification.
const DUE_BYTES: u64 = 160;

/// A pending notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Due {
    /// A job finished. Notifies the dependents whose sequence numbers are less than `below`.
    /// Retrying or purging the finished job does not cancel the notification. Dependents with a
    /// higher number were submitted after the retry.
    Ended {
        /// The finished job, which may have been purged since.
        job: JobId,
        status: Status,
        below: u64,
    },
    /// This callback's batch is closed, and all its members have finished.
    Batch(JobId),
}

impl Due {
    fn digest_hash(&self, order: u64) -> u128 {
        let mut fold = Fold::new(b'd');
        match self {
            Self::Ended { job, status, below } => {
                fold.u64(order).id(&job.0).u8(status_code(*status)).u64(*below)
            }
            Self::Batch(callback) => fold.u64(order).id(&callback.0),
        };
        fold.finish()
    }
}

/// A job that waits for another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::queue) struct Waiter {
    pub(in crate::queue) id: JobId,
    /// The job's batch callback, cached so that a cycle search need not look up each job.
    pub(in crate::queue) batch: Option<JobId>,
}

/// The dependency graph.
///
/// - `edges` has exactly one entry per set bit in a pending job's `waits`, keyed by the
///   prerequisite and the waiter's sequence number. Each prerequisite is unfinished, is stopping,
///   is waiting for a retry, or has a notification in `due`.
/// - `due` is in finish order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dependencies {
    edges: Ordered<(JobId, u64), Waiter>,
    due: Ordered<u64, Due>,
    sum: Sum,
    /// The cycle search cache of the current entry. `None` between entries.
    pub(in crate::queue) cycle_search: Option<Box<CycleSearch>>,
}

impl Dependencies {
    /// Updates the index after a job's `waits` changed from `before` to `now`.
    pub(in crate::queue) fn update_edges(&mut self, job: &Job, before: u64, now: u64) {
        let is_last = self.cycle_search.is_some()
            && job.batch().is_none()
            && self.waiter_ids(job.id).next().is_none();
        let waiter = Waiter { id: job.id, batch: job.options().batch };
        for (bit, id) in job.options().after.as_slice().iter().enumerate() {
            let key = (*id, job.sequence);
            let waits = now >> bit & 1 == 1;
            if waits == (before >> bit & 1 == 1) {
                continue;
            }
            match waits {
                true => drop(self.edges.insert(key, waiter)),
                false => drop(self.edges.remove(&key)),
            }
            if let Some(ways) = &mut self.cycle_search {
                ways.add_or_remove_edge(*id, (job.sequence, job.id), waits, is_last);
            }
        }
    }

    pub(in crate::queue) fn add(&mut self, job: &Job) {
        if let Some(ways) = &mut self.cycle_search {
            ways.on_job_added(job.id);
        }
        if job.waits() != 0 {
            self.update_edges(job, 0, job.waits());
        }
    }

    /// Drops the current entry's search cache.
    pub(in crate::queue) fn drop_search_cache(&mut self) {
        self.cycle_search = None;
    }

    /// Queues a notification at a position in finish order.
    pub(in crate::queue) fn enqueue_notification(&mut self, order: u64, due: Due) {
        self.sum.add(due.digest_hash(order));
        self.due.insert(order, due);
    }

    /// Removes the notification at that position.
    pub(in crate::queue) fn remove_notification(&mut self, order: u64) {
        if let Some(due) = self.due.remove(&order) {
            self.sum.take(due.digest_hash(order));
        }
    }

    /// Iterates over the pending notifications, oldest first.
    pub fn due(&self) -> impl Iterator<Item = (u64, &Due)> {
        self.due.iter().map(|(order, due)| (*order, due))
    }

    #[must_use]
    pub fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Iterates over (prerequisite, waiter's sequence number, waiter).
    pub fn edges(&self) -> impl Iterator<Item = (JobId, u64, JobId)> {
        self.edges.iter().map(|((prerequisite, place), it)| (*prerequisite, *place, it.id))
    }

    /// Iterates over the sequence numbers and ids of a job's waiters, in commit order.
    pub(in crate::queue) fn waiter_ids(&self, id: JobId) -> impl Iterator<Item = (u64, JobId)> {
        self.waiters(id).map(|(place, waiter)| (place, waiter.id))
    }

    /// Returns the last waiter of `id` whose sequence number is less than `below`.
    pub(in crate::queue) fn last_waiter_below_sequence(
        &self,
        id: JobId,
        below: u64,
    ) -> Option<(u64, JobId)> {
        let ((prerequisite, place), waiter) = self.edges.below(Some(&(id, below))).next()?;
        (*prerequisite == id).then_some((*place, waiter.id))
    }

    /// Like [`Dependencies::waiter_ids`], with each waiter's batch.
    pub(in crate::queue) fn waiters(&self, id: JobId) -> impl Iterator<Item = (u64, Waiter)> {
        // Sequence numbers start at 1.
        let from = self.edges.above(&(id, 0));
        from.take_while(move |((it, _), _)| *it == id).map(|((_, place), it)| (*place, *it))
    }

    /// Returns whether any job waits for this one.
    pub(in crate::queue) fn has_waiters(&self, id: JobId) -> bool {
        !self.edges.is_empty() && self.waiter_ids(id).next().is_some()
    }

    /// Returns the lowest job id that has waiters and is at least `from`.
    pub(in crate::queue) fn first_awaited_job_at_or_after(&self, from: JobId) -> Option<JobId> {
        self.edges.above(&(from, 0)).next().map(|((id, _), _)| *id)
    }

    /// The size excludes edges, because each job's size includes its edges. The edges are excluded,
    /// because they are included in the sizes of their jobs.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.due.len() as u64 * DUE_BYTES
    }

    #[must_use]
    pub fn sum(&self) -> u128 {
        self.sum.value()
    }
}

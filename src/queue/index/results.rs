//! The indexes of kept outputs, and of the jobs that are retained for a reader.

use imbl::OrdMap;

use crate::jobs::command::Limits;
use crate::queue::index::sorted_map::Ordered;
use crate::queue::job::Job;
use crate::queue::queues::QueueCounts;
use crate::types::{JobId, QueueName};

/// A *retained* job is past its retention limit, but is the input of another job, its reader.
/// Retained jobs do not count toward the retention limits, but have a budget of their own.
///
/// - `outputs` has the jobs with a [`crate::queue::kept_output::KeptOutput`].
/// - `retry_output_bytes` is the weight of those outputs that belong to pending jobs.
/// - `retained` has the retained jobs, by reader and in finish order. `retained_counts` counts them
///   by queue.
/// - `retained_size` is their total size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct Results {
    outputs: Ordered<JobId, ()>,
    retry_output_bytes: u64,
    retained: Ordered<(JobId, u64), JobId>,
    retained_counts: OrdMap<QueueName, QueueCounts>,
    retained_size: RetainedSize,
}

/// The space that retained jobs use. Payloads on disk are excluded, because admission counted them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct RetainedSize {
    memory_bytes: u64,
    disk_output_bytes: u64,
}

impl RetainedSize {
    fn of(job: &Job) -> Self {
        Self {
            memory_bytes: job.weight() - job.stored_bytes(),
            disk_output_bytes: job.stored_output_len() as u64,
        }
    }

    fn fits(self, limits: &Limits) -> bool {
        self.memory_bytes <= limits.ended_memory_bytes_max()
            && self.disk_output_bytes <= limits.resident_bytes_max
    }
}

impl Results {
    pub(super) fn enter(&mut self, job: &Job) {
        if let Some(output) = job.kept_output() {
            self.outputs.insert(job.id, ());
            self.retry_output_bytes += if job.ending.is_none() { output.weight() } else { 0 };
        }
        if let (Some(reader), Some(ending)) = (job.retained_for(), &job.ending) {
            self.retained.insert((reader, ending.order), job.id);
            self.retained_counts.entry(job.queue.clone()).or_default().add(job);
            let size = RetainedSize::of(job);
            self.retained_size.memory_bytes += size.memory_bytes;
            self.retained_size.disk_output_bytes += size.disk_output_bytes;
        }
    }

    pub(super) fn leave(&mut self, job: &Job) {
        if let Some(output) = job.kept_output() {
            self.outputs.remove(&job.id);
            self.retry_output_bytes -= if job.ending.is_none() { output.weight() } else { 0 };
        }
        if let (Some(reader), Some(ending)) = (job.retained_for(), &job.ending) {
            self.retained.remove(&(reader, ending.order));
            let size = RetainedSize::of(job);
            self.retained_size.memory_bytes -= size.memory_bytes;
            self.retained_size.disk_output_bytes -= size.disk_output_bytes;
            let counts = self.retained_counts.entry(job.queue.clone()).or_default();
            counts.take(job);
            if counts.total() == 0 {
                self.retained_counts.remove(&job.queue);
            }
        }
    }

    /// Iterates over the ids of the jobs that have a kept output.
    pub(in crate::queue) fn outputs(&self) -> impl Iterator<Item = JobId> {
        self.outputs.iter().map(|(id, ())| *id)
    }

    pub(in crate::queue) fn retry_output_bytes(&self) -> u64 {
        self.retry_output_bytes
    }

    /// Returns whether the budget of retained jobs has room for `job`. Reports are never rejected,
    /// so without a budget the results of one large batch could fill every node's memory or disk.
    pub(in crate::queue) fn can_retain(&self, job: &Job, limits: &Limits) -> bool {
        let (used, size) = (self.retained_size, RetainedSize::of(job));
        let total = RetainedSize {
            memory_bytes: used.memory_bytes + size.memory_bytes,
            disk_output_bytes: used.disk_output_bytes + size.disk_output_bytes,
        };
        job.retained_for().is_some() || total.fits(limits)
    }

    /// Returns whether the budget would have room for `job` if no other job were retained.
    pub(in crate::queue) fn can_retain_alone(job: &Job, limits: &Limits) -> bool {
        RetainedSize::of(job).fits(limits)
    }

    /// Returns whether the budget was lowered below the size of the retained jobs.
    pub(in crate::queue) fn exceeds_budget(&self, limits: &Limits) -> bool {
        !self.retained_size.fits(limits)
    }

    /// Iterates over (reader, retained job).
    pub(in crate::queue) fn retained(&self) -> impl Iterator<Item = (JobId, JobId)> {
        self.retained.iter().map(|((reader, _), id)| (*reader, *id))
    }

    pub(in crate::queue) fn retained_len(&self) -> usize {
        self.retained.len()
    }

    /// Returns the oldest job that is retained for a reader.
    pub(in crate::queue) fn first_retained_for(&self, reader: JobId) -> Option<JobId> {
        // Positions in finish order start at 1.
        let ((other, _), id) = self.retained.above(&(reader, 0)).next()?;
        (*other == reader).then_some(*id)
    }

    /// Returns a queue's counts without its retained jobs.
    pub(in crate::queue) fn without_retained(
        &self,
        queue: &QueueName,
        counts: QueueCounts,
    ) -> QueueCounts {
        let Some(retained) = self.retained_counts.get(queue) else { return counts };
        QueueCounts {
            completed: counts.completed - retained.completed,
            failed: counts.failed - retained.failed,
            cancelled: counts.cancelled - retained.cancelled,
            ..counts
        }
    }
}

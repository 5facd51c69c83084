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
/// - `spares` and `array_spares` have the retained elements that no job reads, in finish order and
///   by array. They are not in `retained`. `spare_size` is their part of `retained_size`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct RetainedResults {
    outputs: Ordered<JobId, ()>,
    retry_output_bytes: u64,
    retained: Ordered<(JobId, u64), JobId>,
    retained_counts: OrdMap<QueueName, QueueCounts>,
    retained_size: RetainedSize,
    spares: Ordered<u64, JobId>,
    array_spares: Ordered<(JobId, u64), JobId>,
    spare_size: RetainedSize,
    /// The number of retained jobs for each set of shared variables. Each set is in
    /// `retained_size`.
    shared_env_users: Ordered<u64, u64>,
}

/// The space that retained jobs use. Payloads on disk are excluded, because admission counted them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct RetainedSize {
    memory_bytes: u64,
    disk_output_bytes: u64,
}

impl RetainedSize {
    fn from_job(job: &Job) -> Self {
        Self {
            memory_bytes: job.weight() - job.stored_bytes(),
            disk_output_bytes: job.on_disk_output_len() as u64,
        }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            memory_bytes: self.memory_bytes + other.memory_bytes,
            disk_output_bytes: self.disk_output_bytes + other.disk_output_bytes,
        }
    }

    fn minus(self, other: Self) -> Self {
        Self {
            memory_bytes: self.memory_bytes - other.memory_bytes,
            disk_output_bytes: self.disk_output_bytes - other.disk_output_bytes,
        }
    }

    fn is_within_limits(self, limits: &Limits) -> bool {
        self.memory_bytes <= limits.finished_memory_bytes_max()
            && self.disk_output_bytes <= limits.resident_bytes_max
    }
}

impl RetainedResults {
    pub(super) fn add(&mut self, job: &Job) {
        if let Some(output) = job.kept_output() {
            self.outputs.insert(job.id, ());
            self.retry_output_bytes +=
                if job.ending.is_none() { output.accounted_bytes() } else { 0 };
        }
        if let (Some(reader), Some(ending)) = (job.retaining_dependent_id(), &job.ending) {
            let size = RetainedSize::from_job(job);
            if let Some(array) = job.retaining_array_id() {
                self.spares.insert(ending.order, job.id);
                self.array_spares.insert((array, ending.order), job.id);
                self.spare_size = self.spare_size.plus(size);
            } else {
                self.retained.insert((reader, ending.order), job.id);
            }
            self.retained_size = self.retained_size.plus(self.marginal_size(job));
            if let Some(set) = job.options().shared_env() {
                let users = self.shared_env_users.get(&set.id).copied().unwrap_or_default();
                self.shared_env_users.insert(set.id, users + 1);
            }
            self.retained_counts.entry(job.queue.clone()).or_default().add(job);
        }
    }

    pub(super) fn remove(&mut self, job: &Job) {
        if let Some(output) = job.kept_output() {
            self.outputs.remove(&job.id);
            self.retry_output_bytes -=
                if job.ending.is_none() { output.accounted_bytes() } else { 0 };
        }
        if let (Some(reader), Some(ending)) = (job.retaining_dependent_id(), &job.ending) {
            let size = RetainedSize::from_job(job);
            if let Some(array) = job.retaining_array_id() {
                self.spares.remove(&ending.order);
                self.array_spares.remove(&(array, ending.order));
                self.spare_size = self.spare_size.minus(size);
            } else {
                self.retained.remove(&(reader, ending.order));
            }
            if let Some(set) = job.options().shared_env()
                && let Some(users @ 2..) = self.shared_env_users.remove(&set.id)
            {
                self.shared_env_users.insert(set.id, users - 1);
            }
            self.retained_size = self.retained_size.minus(self.marginal_size(job));
            let counts = self.retained_counts.entry(job.queue.clone()).or_default();
            counts.take(job);
            if counts.total() == 0 {
                self.retained_counts.remove(&job.queue);
            }
        }
    }

    /// Iterates over the ids of the jobs that have a kept output.
    pub(in crate::queue) fn jobs_with_kept_output(&self) -> impl Iterator<Item = JobId> {
        self.outputs.iter().map(|(id, ())| *id)
    }

    pub(in crate::queue) fn retry_output_bytes(&self) -> u64 {
        self.retry_output_bytes
    }

    /// Returns a job's size, with its shared variables unless a retained job already has them.
    fn marginal_size(&self, job: &Job) -> RetainedSize {
        let set =
            job.options().shared_env().filter(|set| !self.shared_env_users.contains_key(&set.id));
        let memory_bytes = set.map_or(0, |set| set.memory_bytes() as u64);
        RetainedSize::from_job(job).plus(RetainedSize { memory_bytes, disk_output_bytes: 0 })
    }

    /// Returns whether the budget of retained jobs has room for `job`. Reports are never rejected,
    /// so without a budget the results of one large batch could fill every node's memory or disk.
    pub(in crate::queue) fn can_retain(&self, job: &Job, limits: &Limits) -> bool {
        job.retaining_dependent_id().is_some()
            || self.retained_size.plus(self.marginal_size(job)).is_within_limits(limits)
    }

    /// Returns whether the budget would have room for `job` if there were no spares.
    pub(in crate::queue) fn fits_after_evicting_elements(
        &self,
        job: &Job,
        limits: &Limits,
    ) -> bool {
        self.retained_size
            .minus(self.spare_size)
            .plus(self.marginal_size(job))
            .is_within_limits(limits)
    }

    /// Returns whether the budget would have room for `job` if no other job were retained.
    pub(in crate::queue) fn fits_budget_alone(job: &Job, limits: &Limits) -> bool {
        RetainedSize::from_job(job).is_within_limits(limits)
    }

    /// Returns whether the budget was lowered below the size of the retained jobs.
    pub(in crate::queue) fn exceeds_budget(&self, limits: &Limits) -> bool {
        !self.retained_size.is_within_limits(limits)
    }

    pub(in crate::queue) fn memory_bytes_over_budget(&self, limits: &Limits) -> u64 {
        let inputs = self.retained_size.minus(self.spare_size);
        inputs.memory_bytes.saturating_sub(limits.finished_memory_bytes_max())
    }

    /// Iterates over (reader, retained job). A spare is its own reader.
    pub(in crate::queue) fn dependent_input_pairs(&self) -> impl Iterator<Item = (JobId, JobId)> {
        let inputs = self.retained.iter().map(|((reader, _), id)| (*reader, *id));
        inputs.chain(self.retained_array_elements().map(|id| (id, id)))
    }

    pub(in crate::queue) fn retained_job_count(&self) -> usize {
        self.retained.len() + self.spares.len()
    }

    /// Returns the oldest job that is retained for a reader.
    pub(in crate::queue) fn oldest_job_retained_for(&self, reader: JobId) -> Option<JobId> {
        oldest_job_for_key(&self.retained, reader)
    }

    /// Iterates over the spares, oldest first.
    pub(in crate::queue) fn retained_array_elements(&self) -> impl Iterator<Item = JobId> {
        self.spares.values().copied()
    }

    pub(in crate::queue) fn has_retained_elements(&self) -> bool {
        !self.spares.is_empty()
    }

    pub(in crate::queue) fn first_retained_element_of(&self, array: JobId) -> Option<JobId> {
        self.has_retained_elements().then(|| oldest_job_for_key(&self.array_spares, array))?
    }

    /// Returns whether a spare finished before `job`.
    pub(in crate::queue) fn has_older_retained_element(&self, job: &Job) -> bool {
        let oldest = self.spares.get_min().map(|(order, _)| *order);
        oldest.zip(job.ending.as_ref()).is_some_and(|(oldest, ending)| oldest < ending.order)
    }

    pub(in crate::queue) fn retained_element_bytes(&self) -> u64 {
        self.spare_size.memory_bytes
    }

    /// Returns a queue's counts without its retained jobs.
    pub(in crate::queue) fn counts_excluding_retained(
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

/// Returns the oldest job that is listed under `key`.
fn oldest_job_for_key(jobs: &Ordered<(JobId, u64), JobId>, key: JobId) -> Option<JobId> {
    // Positions in finish order start at 1.
    let ((other, _), id) = jobs.above(&(key, 0)).next()?;
    (*other == key).then_some(*id)
}

//! The indexes of related jobs: the members of each batch, the jobs of each cron, and the readers
//! of each result.

use crate::queue::index::sorted_map::Ordered;
use crate::queue::job::Job;
use crate::types::{CronName, JobId};

/// A *reader* is an unfinished job that has inputs: a dependent or a callback.
///
/// - `members` has every job with the `batch` option, by callback and sequence number.
///   `member_counts` counts them.
/// - `cron_jobs` has every job with the `cron` option.
/// - `dependents` has every unfinished job once for each prerequisite, by prerequisite and sequence
///   number.
/// - `finished_readers` has the ids that are no longer readers, but for which jobs are still
///   retained.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct Relations {
    members: Ordered<(JobId, u64), JobId>,
    member_counts: Ordered<JobId, u64>,
    cron_jobs: Ordered<(CronName, JobId), ()>,
    dependents: Ordered<(JobId, u64), JobId>,
    finished_readers: Ordered<JobId, ()>,
}

impl Relations {
    pub(in crate::queue) fn add(&mut self, job: &Job) {
        if let Some(place @ (callback, _)) = job.batch() {
            self.members.insert(place, job.id);
            self.member_counts.insert(callback, self.member_count(callback) + 1);
        }
        if let Some(cron) = &job.options().cron {
            self.cron_jobs.insert((cron.name.clone(), job.id), ());
        }
        if !job.status.is_final() {
            self.update_dependent(job);
        }
    }

    /// Removes a finished job.
    pub(in crate::queue) fn remove(&mut self, job: &Job) {
        if let Some(place @ (callback, _)) = job.batch() {
            self.members.remove(&place);
            match self.member_count(callback) {
                0 | 1 => self.member_counts.remove(&callback),
                count => self.member_counts.insert(callback, count - 1),
            };
        }
        if let Some(cron) = &job.options().cron {
            self.cron_jobs.remove(&(cron.name.clone(), job.id));
        }
    }

    /// Updates `dependents` after a job has finished or was retried.
    pub(in crate::queue) fn update_dependent(&mut self, job: &Job) {
        for id in job.options().after.as_slice() {
            match job.status.is_final() {
                true => self.dependents.remove(&(*id, job.sequence)),
                false => self.dependents.insert((*id, job.sequence), job.id),
            };
        }
    }

    /// Returns the newest unfinished job that has `job` as a prerequisite. A dependent that is
    /// older than `job` refers to a purged job with the same id.
    pub(in crate::queue) fn last_dependent(&self, job: &Job) -> Option<JobId> {
        let ((id, sequence), dependent) =
            self.dependents.below(Some(&(job.id, u64::MAX))).next()?;
        (*id == job.id && *sequence > job.sequence).then_some(*dependent)
    }

    /// Returns the number of stored jobs that name this callback.
    pub(in crate::queue) fn member_count(&self, callback: JobId) -> u64 {
        self.member_counts.get(&callback).copied().unwrap_or_default()
    }

    /// Iterates over a batch's members whose sequence numbers exceed `after`, in submission order.
    pub(in crate::queue) fn members_after(
        &self,
        callback: JobId,
        after: u64,
    ) -> impl Iterator<Item = (u64, JobId)> {
        let rest = self.members.above(&(callback, after));
        rest.take_while(move |((id, _), _)| *id == callback).map(|((_, at), id)| (*at, *id))
    }

    /// Iterates over a batch's members whose sequence numbers are below `before`, newest first.
    pub(in crate::queue) fn members_before(
        &self,
        callback: JobId,
        before: u64,
    ) -> impl Iterator<Item = (u64, JobId)> {
        let rest = self.members.below(Some(&(callback, before)));
        rest.take_while(move |((id, _), _)| *id == callback).map(|((_, at), id)| (*at, *id))
    }

    /// Iterates over a cron's jobs by id, starting past the cursor.
    pub(in crate::queue) fn jobs_of_cron<'a>(
        &'a self,
        cron: &'a CronName,
        cursor: Option<JobId>,
        newest: bool,
    ) -> impl Iterator<Item = JobId> + 'a {
        let start = (cron.clone(), cursor.unwrap_or(JobId([if newest { 0xff } else { 0 }; 16])));
        // `above` and `below` exclude the start, but without a cursor it may be a job's id.
        let first = (cursor.is_none() && self.cron_jobs.contains_key(&start)).then_some(start.1);
        let rest: Box<dyn Iterator<Item = _> + 'a> = match newest {
            true => Box::new(self.cron_jobs.below(Some(&start))),
            false => Box::new(self.cron_jobs.above(&start)),
        };
        let rest = rest.take_while(move |((name, _), ())| name == cron).map(|((_, id), ())| *id);
        first.into_iter().chain(rest)
    }

    pub(in crate::queue) fn set_finished_reader(&mut self, reader: JobId, is_listed: bool) {
        match is_listed {
            true => self.finished_readers.insert(reader, ()),
            false => self.finished_readers.remove(&reader),
        };
    }

    pub(in crate::queue) fn first_finished_reader(&self) -> Option<JobId> {
        self.finished_readers.get_min().map(|(id, ())| *id)
    }
}

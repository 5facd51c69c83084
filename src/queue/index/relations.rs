//! The indexes of related jobs: the members of each batch, the jobs of each cron, the children
//! of each parent, and the readers of each result.

use crate::jobs::job::Status;
use crate::queue::index::sorted_map::Ordered;
use crate::queue::job::Job;
use crate::types::{CronName, JobId};

/// Whether a job still needs its inputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::queue) enum InputUse {
    /// The job is pending or running.
    Unfinished,
    /// The job has failed, and needs its inputs if it is retried.
    Failed,
    /// The job has no inputs, or is done with them.
    Done,
}

impl InputUse {
    /// A failed job that is past its own retention limit keeps no inputs. Otherwise failed jobs
    /// could retain each other forever. A parent without other inputs retains only newer jobs, so
    /// it is exempt, and a retry finds the whole tree.
    pub(in crate::queue) fn from_job(job: &Job) -> Self {
        match job.status {
            _ if !job.has_inputs() && !job.is_parent() => Self::Done,
            Status::Pending | Status::Running => Self::Unfinished,
            Status::Failed if job.retaining_dependent_id().is_none() => Self::Failed,
            Status::Failed | Status::Cancelled
                if job.constraints().family.keeps_children
                    && (job.retaining_dependent_id().is_none() || !job.has_inputs()) =>
            {
                Self::Failed
            }
            Status::Failed | Status::Completed | Status::Cancelled => Self::Done,
        }
    }
}

/// A *reader* is a job that has inputs: a dependent, a callback or a parent. These indexes do not
/// depend on the level, so a rise of the level needs no rebuild.
///
/// - `members` has every job with the `batch` option, by callback and sequence number.
///   `member_counts` counts them.
/// - `cron_jobs` has every job with the `cron` option.
/// - `children` has every job with the `parent` option, by parent and sequence number.
/// - `dependents` has every unfinished job once for each prerequisite, by prerequisite and sequence
///   number. `failed_dependents` has the same for [`InputUse::Failed`], and `done_dependents` for
///   all other jobs.
/// - `failed_readers` and `finished_readers` have the ids for which jobs are retained, if their use
///   is [`InputUse::Failed`] and [`InputUse::Done`] respectively.
/// - `arrays_with_orphans` has the ids that have spares, but are not those of completed arrays.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct Relations {
    members: Ordered<(JobId, u64), JobId>,
    member_counts: Ordered<JobId, u64>,
    cron_jobs: Ordered<(CronName, JobId), ()>,
    children: Ordered<(JobId, u64), JobId>,
    dependents: Ordered<(JobId, u64), JobId>,
    failed_dependents: Ordered<(JobId, u64), JobId>,
    done_dependents: Ordered<(JobId, u64), JobId>,
    failed_readers: Ordered<JobId, ()>,
    finished_readers: Ordered<JobId, ()>,
    arrays_with_orphans: Ordered<JobId, ()>,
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
        if let Some(parent) = job.options().parent() {
            self.children.insert((parent, job.sequence), job.id);
        }
        self.reindex_dependent(job);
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
        if let Some(parent) = job.options().parent() {
            self.children.remove(&(parent, job.sequence));
        }
        self.set_dependent_edges(job, None);
    }

    /// Updates the dependents after a job's [`InputUse`] has changed.
    pub(in crate::queue) fn reindex_dependent(&mut self, job: &Job) {
        self.set_dependent_edges(job, Some(InputUse::from_job(job)));
    }

    fn set_dependent_edges(&mut self, job: &Job, usage: Option<InputUse>) {
        let id_if = |wanted| (usage == Some(wanted)).then_some(job.id);
        for id in job.options().after.as_slice() {
            let key = (*id, job.sequence);
            insert_or_remove(&mut self.dependents, key, id_if(InputUse::Unfinished));
            insert_or_remove(&mut self.failed_dependents, key, id_if(InputUse::Failed));
            insert_or_remove(&mut self.done_dependents, key, id_if(InputUse::Done));
        }
    }

    /// Iterates over all jobs that have `job` as a prerequisite.
    pub(in crate::queue) fn dependents_of(&self, job: &Job) -> impl Iterator<Item = JobId> {
        let start = (job.id, job.sequence);
        let all = [&self.dependents, &self.failed_dependents, &self.done_dependents];
        let of_job = all.map(|it| it.above(&start).take_while(move |((id, _), _)| *id == start.0));
        of_job.into_iter().flatten().map(|(_, dependent)| *dependent)
    }

    /// Returns whether a job whose sequence number exceeds `after` has this prerequisite.
    pub(in crate::queue) fn has_dependent_after(&self, prerequisite: JobId, after: u64) -> bool {
        let start = (prerequisite, after);
        [&self.dependents, &self.failed_dependents, &self.done_dependents]
            .iter()
            .any(|it| it.above(&start).next().is_some_and(|((id, _), _)| *id == prerequisite))
    }

    /// Returns the newest job with this use that has `job` as a prerequisite. A dependent that is
    /// older than `job` refers to a purged job with the same id.
    pub(in crate::queue) fn last_dependent(&self, job: &Job, usage: InputUse) -> Option<JobId> {
        let dependents = match usage {
            InputUse::Unfinished => &self.dependents,
            InputUse::Failed => &self.failed_dependents,
            InputUse::Done => return None,
        };
        let ((id, sequence), dependent) = dependents.below(Some(&(job.id, u64::MAX))).next()?;
        (*id == job.id && *sequence > job.sequence).then_some(*dependent)
    }

    /// Iterates over a job's children, in the order of submission.
    pub(in crate::queue) fn children_of(&self, job: &Job) -> impl Iterator<Item = JobId> {
        self.children_after(job.id, job.sequence)
    }

    /// Iterates over the jobs that name this parent, and whose sequence numbers exceed `after`.
    pub(in crate::queue) fn children_after(
        &self,
        parent: JobId,
        after: u64,
    ) -> impl Iterator<Item = JobId> {
        let rest = self.children.above(&(parent, after));
        rest.take_while(move |((id, _), _)| *id == parent).map(|(_, child)| *child)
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
    pub(in crate::queue) fn batch_members_before(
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

    /// Records a reader's use of the jobs that are retained for it, or `None` if there are none.
    pub(in crate::queue) fn set_retained_input_use(
        &mut self,
        reader: JobId,
        usage: Option<InputUse>,
    ) {
        insert_or_remove(
            &mut self.failed_readers,
            reader,
            (usage == Some(InputUse::Failed)).then_some(()),
        );
        insert_or_remove(
            &mut self.finished_readers,
            reader,
            (usage == Some(InputUse::Done)).then_some(()),
        );
    }

    pub(in crate::queue) fn set_has_orphaned_elements(&mut self, array: JobId, has_orphans: bool) {
        insert_or_remove(&mut self.arrays_with_orphans, array, has_orphans.then_some(()));
    }

    pub(in crate::queue) fn array_with_orphaned_elements(&self) -> Option<JobId> {
        self.arrays_with_orphans.get_min().map(|(id, ())| *id)
    }

    pub(in crate::queue) fn first_failed_job_keeping_inputs(&self) -> Option<JobId> {
        self.failed_readers.get_min().map(|(id, ())| *id)
    }

    pub(in crate::queue) fn first_done_job_keeping_inputs(&self) -> Option<JobId> {
        self.finished_readers.get_min().map(|(id, ())| *id)
    }
}

/// Inserts a key if it has a value, and removes it otherwise.
fn insert_or_remove<K: Ord + Clone, V: Clone>(map: &mut Ordered<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => drop(map.insert(key, value)),
        None if map.is_empty() => {}
        None => drop(map.remove(&key)),
    }
}

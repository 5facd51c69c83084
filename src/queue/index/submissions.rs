//! The indexes of jobs in the order of submission, which is independent of their ids.

use crate::queue::index::sorted_map::Ordered;
use crate::queue::job::Job;
use crate::types::{CronName, JobId};

/// The stored jobs by sequence number. These indexes do not depend on the level, and are in neither
/// images nor digests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct Submissions {
    all: Ordered<u64, JobId>,
    cron_jobs: Ordered<(CronName, u64), JobId>,
    readers: Ordered<u64, JobId>,
}

impl Submissions {
    pub(in crate::queue) fn add(&mut self, job: &Job) {
        self.all.insert(job.sequence, job.id);
        if let Some(cron) = &job.options().cron {
            self.cron_jobs.insert((cron.name.clone(), job.sequence), job.id);
        }
        if job.links_to_other_jobs() {
            self.readers.insert(job.sequence, job.id);
        }
    }

    pub(in crate::queue) fn remove(&mut self, job: &Job) {
        self.all.remove(&job.sequence);
        if let Some(cron) = &job.options().cron {
            self.cron_jobs.remove(&(cron.name.clone(), job.sequence));
        }
        if job.links_to_other_jobs() {
            self.readers.remove(&job.sequence);
        }
    }

    pub(in crate::queue) fn all(&self) -> &Ordered<u64, JobId> {
        &self.all
    }

    /// Returns the jobs that crons have submitted.
    pub(in crate::queue) fn cron_jobs(&self) -> &Ordered<(CronName, u64), JobId> {
        &self.cron_jobs
    }

    /// Returns the dependents, callbacks and children. Every workflow has at least one.
    pub(in crate::queue) fn linking_jobs(&self) -> &Ordered<u64, JobId> {
        &self.readers
    }
}

//! The sets of variables that elements share. A set exists for as long as any job uses it.

use std::sync::Arc;

use crate::jobs::job::Status;
use crate::jobs::options::shared_env::SharedEnv;
use crate::queue::digest::{Fold, Sum};
use crate::queue::index::sorted_map::Ordered;
use crate::queue::job::Job;

/// All shared sets. The index is derived from the jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct SharedEnvs {
    /// Each set with the number of its jobs, by id.
    sets: Ordered<u64, (Arc<SharedEnv>, PerClass)>,
    /// A set counts in the first class in which it has a job. Retention therefore sees the memory
    /// that purging a class would free.
    bytes: PerClass,
    sum: Sum,
}

/// Which retention limit applies to a job.
#[derive(Clone, Copy)]
enum RetentionClass {
    /// The job is unfinished, or retained for another job.
    Exempt,
    Dead,
    Finished,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct PerClass {
    exempt: u64,
    dead: u64,
    finished: u64,
}

impl SharedEnvs {
    pub(in crate::queue) fn get(&self, id: u64) -> Option<&Arc<SharedEnv>> {
        self.sets.get(&id).map(|(set, _)| set)
    }

    pub(in crate::queue) fn iter(&self) -> impl Iterator<Item = &Arc<SharedEnv>> {
        self.sets.values().map(|(set, _)| set)
    }

    pub(in crate::queue) fn total_bytes(&self) -> u64 {
        self.bytes.total()
    }

    pub(in crate::queue) fn dead_bytes(&self) -> u64 {
        self.bytes.dead
    }

    pub(in crate::queue) fn finished_bytes(&self) -> u64 {
        self.bytes.finished
    }

    /// Returns the size of a job's set, divided among the jobs that use it.
    pub(in crate::queue) fn prorated_bytes(&self, job: &Job) -> u64 {
        let set = job.options().shared_env().and_then(|set| self.sets.get(&set.id));
        set.map_or(0, |(set, jobs)| (set.memory_bytes() as u64).div_ceil(jobs.total()))
    }

    pub(in crate::queue) fn digest_sum(&self) -> u128 {
        self.sum.value()
    }

    pub(in crate::queue::index) fn add_or_remove_job(
        &mut self,
        set: &Arc<SharedEnv>,
        job: &Job,
        is_added: bool,
    ) {
        let mut jobs = self.sets.get(&set.id).map(|(_, jobs)| *jobs).unwrap_or_default();
        let bytes = set.memory_bytes() as u64;
        if let Some(class) = jobs.first_nonzero_class() {
            *self.bytes.get_mut(class) -= bytes;
        }
        // The job's content hash covers the variables themselves.
        let record = Fold::new(b'=').id(&job.id.0).u64(set.id).finish();
        let count = jobs.get_mut(retention_class(job));
        if is_added {
            *count += 1;
            self.sum.add(record);
        } else {
            *count -= 1;
            self.sum.take(record);
        }
        if let Some(class) = jobs.first_nonzero_class() {
            *self.bytes.get_mut(class) += bytes;
            self.sets.insert(set.id, (Arc::clone(set), jobs));
        } else {
            self.sets.remove(&set.id);
        }
    }
}

fn retention_class(job: &Job) -> RetentionClass {
    match job.status {
        Status::Pending | Status::Running => RetentionClass::Exempt,
        _ if job.retaining_dependent_id().is_some() => RetentionClass::Exempt,
        Status::Failed => RetentionClass::Dead,
        Status::Completed | Status::Cancelled => RetentionClass::Finished,
    }
}

impl PerClass {
    fn total(self) -> u64 {
        self.exempt + self.dead + self.finished
    }

    fn get_mut(&mut self, class: RetentionClass) -> &mut u64 {
        match class {
            RetentionClass::Exempt => &mut self.exempt,
            RetentionClass::Dead => &mut self.dead,
            RetentionClass::Finished => &mut self.finished,
        }
    }

    fn first_nonzero_class(mut self) -> Option<RetentionClass> {
        let classes = [RetentionClass::Exempt, RetentionClass::Dead, RetentionClass::Finished];
        classes.into_iter().find(|class| *self.get_mut(*class) > 0)
    }
}

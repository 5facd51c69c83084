//! Remembers which workers have returned a job, so that the job reaches a worker with other code.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::phrases::{self, UNSTARTED};
use crate::queue::job::Job;
use crate::queue::job_extra::PAST_ERROR_BYTES_MAX;
use crate::queue::machine::Machine;
use crate::types::{Incarnation, JobId, WorkerId};

/// Maximum number of remembered returns, over all jobs.
const RETURNS_MAX: usize = 1 << 15;

/// How many jobs each round checks for having finished.
const SWEPT_PER_ROUND: usize = 4;

/// The workers that have returned a job. After a restart, a worker may have other code.
pub(super) type DeclinedBy = BTreeSet<(Incarnation, WorkerId)>;

#[derive(Debug, Default)]
pub(super) struct DeclineHistory {
    /// Each job's free delays at its last assignment, and the workers.
    jobs: BTreeMap<JobId, (u32, DeclinedBy)>,
    /// The total size of the sets.
    count: usize,
    /// The job that was last checked for having finished.
    swept: Option<JobId>,
}

impl DeclineHistory {
    /// Takes the workers that have returned a job, including that of its last attempt.
    pub(super) fn take_declining_workers(&mut self, job: &Job) -> Option<DeclinedBy> {
        let run = job.run.as_ref()?;
        let (delays, mut workers) = self.remove(job.id).unzip();
        if was_declined(job, delays) {
            workers.get_or_insert_default().insert((run.incarnation, run.worker.clone()));
        }
        workers
    }

    /// Stores the result of [`DeclineHistory::take_declining_workers`]. If there is no room, the
    /// jobs with the highest ids are forgotten, so that the others still get through all workers.
    pub(super) fn store_declining_workers(&mut self, job: &Job, workers: DeclinedBy) {
        self.insert(job.id, job.extra.as_ref().map_or(0, |extra| extra.put_off), workers);
    }

    fn insert(&mut self, job: JobId, delays: u32, workers: DeclinedBy) {
        self.count += workers.len();
        self.jobs.insert(job, (delays, workers));
        while self.count > RETURNS_MAX
            && let Some((_, (_, workers))) = self.jobs.pop_last()
        {
            self.count -= workers.len();
        }
    }

    /// Forgets some of the jobs that have finished.
    pub(super) fn sweep_finished_jobs(&mut self, machine: &Machine) {
        for _ in 0..SWEPT_PER_ROUND.min(self.jobs.len()) {
            let after = self.swept.map_or(Bound::Unbounded, Bound::Excluded);
            self.swept = self.jobs.range((after, Bound::Unbounded)).next().map(|(id, _)| *id);
            if let Some(id) = self.swept
                && machine.job(id).is_none_or(|job| job.status.is_final())
            {
                self.remove(id);
            }
        }
    }

    fn remove(&mut self, job: JobId) -> Option<(u32, DeclinedBy)> {
        self.jobs.remove(&job).inspect(|(_, workers)| self.count -= workers.len())
    }
}

/// Returns whether a job's last attempt was a return. A wrong `true` only changes a preference.
fn was_declined(job: &Job, delays_before: Option<u32>) -> bool {
    // An attempt that ended in a wait is not in the history.
    let Some(extra) = job.extra.as_ref().filter(|_| !job.is_suspended()) else { return false };
    let Some(error) = extra.past.back().map(|last| &last.error) else { return false };
    // A delay would fail such a job, so it is returned as unstarted.
    if job.options().is_at_most_once() {
        return UNSTARTED.occurs_in(error);
    }
    // Python puts its phrase last, where the history may have cut it off.
    let may_be_cut = error.len() + size_of::<char>() > PAST_ERROR_BYTES_MAX;
    let was_delayed = extra.put_off > 0 && Some(extra.put_off) != delays_before;
    was_delayed && (may_be_cut || phrases::is_decline_error(error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::tests::builders::worker;

    #[test]
    fn decline_history_is_bounded_and_drops_removed_jobs() {
        let (mut returns, name) = (DeclineHistory::default(), worker("w"));
        let half: DeclinedBy =
            (0..).map(|it| (Incarnation(it), name.clone())).take(RETURNS_MAX / 2).collect();
        for number in [3, 1, 2, 4] {
            returns.insert(JobId([number; 16]), 1, half.clone());
        }
        assert!(returns.jobs.keys().eq(&[JobId([1; 16]), JobId([2; 16])]));
        assert_eq!(returns.count, RETURNS_MAX);
        returns.sweep_finished_jobs(&Machine::new());
        assert_eq!((returns.jobs.len(), returns.count), (0, 0));
    }
}

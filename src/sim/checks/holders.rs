//! Checks that no job runs on two workers concurrently, and that no fence is used twice.

use std::collections::{BTreeMap, BTreeSet};

use crate::sim::actors::workflows::is_workflow_job;
use crate::sim::violation::Violation;
use crate::types::{Fence, JobId};

/// The running handlers of workers that are not paused.
///
/// A correct worker stops a job before the cluster reassigns it (`wire-spec.md` §12).
/// A paused worker stops the job as soon as it wakes.
#[derive(Debug, Default)]
pub struct Holders {
    held: BTreeMap<JobId, (u64, Fence)>,
    started: BTreeSet<Fence>,
    /// The first fence at which a retry must wait for the cancelled attempt to stop. The cluster's
    /// level enables this rule.
    exclusive_from: Option<Fence>,
}

impl Holders {
    /// Records that a worker starts an assignment. Fails if the fence was used before, or if
    /// another worker runs the job.
    pub fn begin(&mut self, worker: u64, job: JobId, fence: Fence) -> Result<(), Violation> {
        if !self.started.insert(fence) {
            return Err(format!(
                "fence {fence} was started twice, now by worker {worker} for job {job}; expected \
                 one start per fence"
            ));
        }
        self.hold(worker, job, fence)
    }

    /// Records that a worker runs a job. Fails if the job is also running on another worker or
    /// under another fence.
    pub fn hold(&mut self, worker: u64, job: JobId, fence: Fence) -> Result<(), Violation> {
        let (holder, held) = *self.held.entry(job).or_insert((worker, fence));
        let is_exclusive = !is_workflow_job(job)
            || self.exclusive_from.is_some_and(|from| held.min(fence) >= from);
        if is_exclusive && (holder, held) != (worker, fence) {
            return Err(format!(
                "two workers are running job {job}: {holder} under fence {held}, and {worker} \
                 under fence {fence}; expected at most one"
            ));
        }
        Ok(())
    }

    /// Also forbids overlapping attempts of a retried job, starting at the fence `from`.
    pub(super) fn forbid_overlapping_attempts(&mut self, from: Fence) {
        self.exclusive_from.get_or_insert(from);
    }

    /// Returns the worker that is running an attempt.
    pub(super) fn worker_running_attempt(&self, job: JobId, fence: Fence) -> Option<u64> {
        self.held.get(&job).filter(|(_, held)| *held == fence).map(|(worker, _)| *worker)
    }

    /// Records that a worker has stopped running a job.
    pub fn leave(&mut self, worker: u64, job: JobId) {
        if self.held.get(&job).is_some_and(|(holder, _)| *holder == worker) {
            self.held.remove(&job);
        }
    }

    /// Records that a worker has stopped all its jobs, or is paused.
    pub fn leave_all(&mut self, worker: u64) {
        self.held.retain(|_, (holder, _)| *holder != worker);
    }

    /// Drops old fences, so that memory stays bounded.
    pub fn forget_below(&mut self, fence: Fence) {
        self.started = self.started.split_off(&fence);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: JobId = JobId([1; 16]);

    #[test]
    fn job_running_on_two_workers_is_detected() {
        let mut holders = Holders::default();
        assert_eq!(holders.begin(1, JOB, Fence(10)), Ok(()));
        let fault = holders.begin(2, JOB, Fence(20)).unwrap_err();
        assert!(fault.contains("two workers"), "{fault}");
        assert!(holders.hold(1, JOB, Fence(11)).is_err(), "the same one under another token");
    }

    #[test]
    fn job_may_restart_once_its_worker_finishes_or_freezes() {
        let mut holders = Holders::default();
        holders.begin(1, JOB, Fence(10)).unwrap();
        holders.leave(2, JOB);
        assert!(holders.begin(2, JOB, Fence(20)).is_err(), "another worker cannot end it");
        holders.leave(1, JOB);
        assert_eq!(holders.begin(2, JOB, Fence(30)), Ok(()));
        holders.leave_all(2);
        assert_eq!(holders.begin(3, JOB, Fence(40)), Ok(()));
        assert!(holders.hold(2, JOB, Fence(30)).is_err(), "it woke, and went on");
    }

    #[test]
    fn starting_the_same_attempt_twice_is_detected() {
        let mut holders = Holders::default();
        holders.begin(1, JOB, Fence(10)).unwrap();
        holders.leave(1, JOB);
        assert!(holders.begin(1, JOB, Fence(10)).unwrap_err().contains("twice"));
        holders.forget_below(Fence(11));
        assert_eq!(holders.begin(1, JOB, Fence(12)), Ok(()));
    }
}

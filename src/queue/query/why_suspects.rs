//! Explains why a job that may be crashing its workers has to wait.

use crate::jobs::reason::JobReason;
use crate::queue::index::workers::WorkerState;
use crate::queue::job::Job;
use crate::queue::machine::Machine;

impl Machine {
    /// Returns a reason if the job is a suspect, and another suspect is running on every suitable
    /// worker that has a free slot.
    ///
    /// The caller's token may be limited to this job's queue, so the other job is not named.
    pub(super) fn suspect_isolation_reason(&self, job: &Job) -> Option<JobReason> {
        if !job.is_suspect() {
            return None;
        }
        let size = job.slots_and_needs();
        let suitable = self.registry.iter().filter(|it| {
            it.state == WorkerState::Live
                && it.intake.is_open()
                && self.worker_accepts_job(it, job)
                && self.fits_on_idle_worker(it, &size)
                && !self.is_worker_draining(&it.id)
        });
        let (taken, others): (Vec<_>, Vec<_>) =
            suitable.partition(|it| self.indexes.running_suspects().find_on_worker(it).is_some());
        if others.iter().any(|it| {
            self.has_free_slot_counting_stopping(it) && self.has_free_capacity_for(it, &size)
        }) {
            return None;
        }
        let worker = taken.first()?.id.clone();
        let text = format!(
            "It may have crashed its worker. A worker runs only one such job at a time, and \
             {worker} is already running one."
        );
        Some(JobReason::Suspect { text, worker })
    }
}

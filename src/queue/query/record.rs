//! Builds the record of a job.

use crate::jobs::job::record::{Record, RunningLease};
use crate::jobs::job::{JobView, Status};
use crate::queue::machine::Machine;
use crate::types::JobId;

impl Machine {
    /// Like [`Machine::view`], with the job's lease, usage and checkpoints.
    pub(crate) fn view_with_record(&self, id: JobId) -> Option<JobView> {
        let job = self.job(id)?;
        let lease = || RunningLease::from_reasons(self.lease_reason(job).as_slice());
        let record = Record {
            lease: (job.status == Status::Running).then(lease),
            usage: Some(self.job_usage(job)),
            checkpoints: job.checkpoints(),
            failures: job.saved_failures().cloned().collect(),
            stale_inputs: self.has_stale_result_or_steps(job),
            signals: self.signals_of(job),
            wait: self.current_wait(job),
            parent: self.caller_of(job).map(|parent| parent.id),
            retry_reopens: job.wait_reopened_by_retry().map(String::from),
        };
        Some(JobView { record: Some(Box::new(record)), ..self.job_view_in_wall_time(job, true) })
    }
}

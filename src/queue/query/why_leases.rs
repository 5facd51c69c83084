//! Explains an attempt's lease, and the wait for a worker that is out of contact.

use crate::jobs::duration::format_ms;
use crate::jobs::job::Status;
use crate::jobs::lease::{LEASE_MS_MIN, Lease, LeaseView};
use crate::jobs::reason::JobReason;
use crate::queue::index::workers::WorkerState;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::types::Index;

impl Machine {
    /// Iterates over the running jobs that no worker lists, because their attempts are detached.
    pub(super) fn detached_jobs(&self) -> impl Iterator<Item = &Job> {
        let jobs =
            self.leases().attempts_detached_after(Index(0)).filter_map(|it| self.jobs.get(&it.job));
        jobs.map(|job| &**job).filter(|job| job.status == Status::Running)
    }

    /// Explains the lease of a running attempt, unless it is an ordinary one as expected.
    pub(super) fn lease_reason(&self, job: &Job) -> Option<JobReason> {
        let Some(lease) = self.long_lease_of(job.id).filter(|it| !it.is_stopping) else {
            return self.lease_unsupported_reason(job);
        };
        self.detached_reason(&lease).or_else(|| {
            let text = format!(
                "Its lease is {}: it can run that long without contact with a leader.",
                format_ms(lease.lease_ms)
            );
            let LeaseView { worker, lease_ms, expires_ms: until_ms, .. } = lease;
            Some(JobReason::Lease { text, worker, lease_ms, until_ms })
        })
    }

    /// Explains a detached attempt. The text has no times, because the log's clock may be behind.
    pub(super) fn detached_reason(&self, lease: &LeaseView) -> Option<JobReason> {
        let since_ms = lease.detached_ms?;
        let worker = &lease.worker;
        let is_replaced = self.worker(worker).is_some_and(|it| it.state == WorkerState::Live);
        let (who, gone) = match is_replaced {
            true => ("The previous process of worker", "that process has ended"),
            false => ("Worker", "its host is dead"),
        };
        let text = format!(
            "{who} {worker} is out of contact, and may still be running the job until its lease of \
             {} expires. If {gone}, end the wait with `raftq worker forget {worker}`.",
            format_ms(lease.lease_ms)
        );
        let (worker, lease_ms, until_ms) = (worker.clone(), lease.lease_ms, lease.expires_ms);
        Some(JobReason::OutOfContact { text, worker, lease_ms, since_ms, until_ms })
    }

    /// Notes that an attempt would have a longer lease on another worker.
    fn lease_unsupported_reason(&self, job: &Job) -> Option<JobReason> {
        let run = job.run.as_ref().filter(|run| !self.worker_supports_leases(&run.worker))?;
        let own = job.options().setup.as_ref().and_then(|setup| setup.lease);
        let wanted = own.unwrap_or_else(|| self.default_lease());
        let age_ms = self.now.since(self.attempt_start_log_time(run));
        // If `auto` is only the default, a short job has lost nothing.
        let wants_more =
            own == Some(Lease::Auto) || self.lease_ms_if_extension_due(job, age_ms).is_some();
        wants_more.then(|| {
            let text = format!(
                "Its lease is {} instead of {wanted}, because worker {} is too old to support \
                 leases. Upgrade the worker.",
                format_ms(LEASE_MS_MIN),
                run.worker
            );
            JobReason::LeaseUnsupported { text, worker: run.worker.clone(), lease_ms: LEASE_MS_MIN }
        })
    }
}

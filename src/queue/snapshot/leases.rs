//! Validates the leases in an image.

use crate::jobs::job::Status;
use crate::jobs::lease::{LEASE_MS_MAX, LEASE_MS_MIN};
use crate::queue::index::leases::{LeaseRecord, LeasedAttempt};
use crate::queue::index::workers::WorkerState;
use crate::queue::machine::Machine;
use crate::queue::snapshot::image::ImageError;
use crate::queue::snapshot::restore_job::inconsistency_error;
use crate::types::Level;

impl Machine {
    pub(super) fn restore_lease(&mut self, record: LeaseRecord) -> Result<(), ImageError> {
        let is_valid = match &record {
            LeaseRecord::Default(lease) => lease.fault().is_none(),
            LeaseRecord::Process(worker, _) => {
                self.registry.get(worker).is_some_and(|it| it.state == WorkerState::Live)
            }
            LeaseRecord::Attempt(attempt) => {
                (LEASE_MS_MIN..=LEASE_MS_MAX).contains(&attempt.lease_ms)
                    && attempt.detachment.is_none_or(|it| it.index <= self.applied)
            }
        };
        if !is_valid || self.level < Level::RESILIENCE {
            return Err(inconsistency_error("a lease is invalid"));
        }
        self.leases.restore_record(record);
        Ok(())
    }

    /// Checks that every lease belongs to a running or stopping attempt, and that the worker of an
    /// attached one supports leases.
    pub(super) fn check_leases(&self) -> Result<(), ImageError> {
        let is_valid = |lease: &&LeasedAttempt| {
            let job = self.jobs.get(&lease.job).filter(|job| job.status == Status::Running);
            let running = job.and_then(|job| job.run.as_ref()).map(|it| (it.fence, &it.worker));
            let stopping = self.stopping.get(lease.job).map(|it| (it.fence, &it.worker));
            running.or(stopping) == Some((lease.fence, &lease.worker))
                && (lease.detachment.is_some()
                    || running.is_none()
                    || self.worker_supports_leases(&lease.worker))
        };
        match self.leases.iter().find(|lease| !is_valid(lease)) {
            Some(lease) => {
                Err(inconsistency_error(&format!("job {} has an invalid lease", lease.job)))
            }
            None => Ok(()),
        }
    }
}

//! The offers, grants, selections and accounts in an image.

use crate::jobs::job::{Serves, Status, WORKER_SLOTS_MAX};
use crate::queue::index::resources::{Grant, ResourceRecord};
use crate::queue::machine::Machine;
use crate::queue::snapshot::image::ImageError;
use crate::queue::snapshot::restore_job::inconsistency_error;
use crate::types::Level;

impl Machine {
    pub(super) fn resource_records(&self) -> impl Iterator<Item = ResourceRecord> {
        let offers = self.allocations.all_declared_resources();
        let offers = offers.map(|(it, offer)| ResourceRecord::Offer(it.clone(), offer.clone()));
        let selections = self.registry.job_filters_by_worker();
        let selections =
            selections.map(|(id, it)| ResourceRecord::Selection(id.clone(), it.clone()));
        let accounts = self.accounts.declared().iter();
        let accounts = accounts.map(|(id, it)| ResourceRecord::Account(id.clone(), (**it).clone()));
        offers
            .chain(self.allocations.grants().cloned().map(ResourceRecord::Grant))
            .chain(selections)
            .chain(accounts)
            .chain(self.accounts.failed_checks().cloned().map(ResourceRecord::FailedCheck))
    }

    pub(super) fn apply_resource_record(&mut self, record: ResourceRecord) {
        match record {
            ResourceRecord::Offer(worker, offer) => {
                self.allocations.set_declared_resources(&worker, offer)
            }
            ResourceRecord::Grant(grant) => self.allocations.put(grant),
            ResourceRecord::Selection(worker, selection) => {
                self.registry.set_job_selection(&worker, selection)
            }
            ResourceRecord::Account(worker, account) => {
                self.accounts.declare(&worker, Some(account))
            }
            ResourceRecord::FailedCheck(check) => self.accounts.put_check(check),
        }
    }

    pub(super) fn restore_resources(&mut self, record: ResourceRecord) -> Result<(), ImageError> {
        let is_valid = match &record {
            ResourceRecord::Offer(worker, offer) => {
                self.worker_supports_leases(worker)
                    && !offer.is_empty()
                    && offer.validation_error().is_none()
            }
            ResourceRecord::Grant(grant) => {
                grant.extra_slots < WORKER_SLOTS_MAX
                    && (grant.extra_slots > 0 || !grant.resources.is_empty())
                    && grant.resources.validation_error().is_none()
                    && self.grant_has_active_attempt(grant)
                    && self.allocations.can_add_without_overflow(grant)
            }
            ResourceRecord::Selection(worker, selection) => {
                self.level >= Level::PLACEMENT
                    && self.worker_supports_leases(worker)
                    && self.worker(worker).is_some_and(|it| it.serves == Serves::Commands)
                    && !selection.is_empty()
                    && selection.validation_error().is_none()
            }
            ResourceRecord::Account(worker, account) => {
                self.level >= Level::SHARING
                    && self.worker_supports_leases(worker)
                    && self.worker(worker).is_some_and(|it| it.serves == Serves::Commands)
                    && *account == account.truncated()
            }
            ResourceRecord::FailedCheck(check) => {
                self.level >= Level::SHARING && check.checked_ms <= self.now
            }
        };
        if !is_valid || self.level < Level::RESILIENCE {
            return Err(inconsistency_error("an offer or a grant of resources is invalid"));
        }
        self.apply_resource_record(record);
        Ok(())
    }

    /// Returns whether a grant belongs to a running or stopping attempt.
    pub(super) fn grant_has_active_attempt(&self, grant: &Grant) -> bool {
        let job = self.jobs.get(&grant.job).filter(|job| job.status == Status::Running);
        let running = job.and_then(|job| job.run.as_ref()).map(|it| (it.fence, &it.worker));
        let stopping = self.stopping.get(grant.job).map(|it| (it.fence, &it.worker));
        running.or(stopping) == Some((grant.fence, &grant.worker))
    }
}

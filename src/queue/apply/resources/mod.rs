//! Grants slots and resources to attempts, and records what the attempts have used.
//!
//! A job that needs more than one slot, or any resource, is *sized*. Its attempt keeps its grant
//! for as long as its process may run: while it is running, detached or stopping.

pub(in crate::queue) mod accounts;

use crate::collections::{self, CollectExt};
use crate::jobs::job::{NewJob, PAST_MAX};
use crate::jobs::resources::{
    AttemptUsage, DeviceHolder, JobUsage, Resources, Selection, Size, Usage, WorkerResources,
};
use crate::queue::index::hardware::HardwareIndex;
use crate::queue::index::resources::{Allocations, Grant, WorkerCapacity};
use crate::queue::index::workers::Worker;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::types::{Fence, JobId, Level, WorkerId};

/// Maximum number of different sizes among the unfinished jobs below [`Level::PLACEMENT`], where
/// each size has its own ready line. A manual retry is accepted regardless.
pub(crate) const SIZES_MAX: usize = 256;

impl Job {
    pub(crate) fn slots_and_needs(&self) -> Size {
        self.options().slots_and_needs()
    }
}

impl Machine {
    pub(crate) fn allocations(&self) -> &Allocations {
        &self.allocations
    }

    /// Returns all that a live worker has. A released worker would not tell a job its slots, so it
    /// counts as having one.
    pub(crate) fn total_capacity(&self, worker: &Worker) -> WorkerCapacity {
        let slots = if self.worker_supports_leases(&worker.id) { worker.slots } else { 1 };
        WorkerCapacity::new(
            slots,
            self.allocations.declared_resources_of(&worker.id).unwrap_or(&Resources::NONE),
        )
    }

    /// Returns what a live worker has free.
    pub(in crate::queue) fn free_capacity(&self, worker: &Worker) -> WorkerCapacity {
        self.allocations.free_capacity(&worker.id, worker.slots - self.occupied_slots(worker))
    }

    pub(in crate::queue) fn hardware_index(&self) -> &HardwareIndex {
        self.allocations.cached_hardware_index(|| {
            let workers = self.registry.iter().filter(|it| self.worker_supports_leases(&it.id));
            HardwareIndex::new(workers.map(|worker| (&**worker, self.total_capacity(worker))))
        })
    }

    /// Returns whether a worker accepts a job, whatever the amounts that the job needs.
    pub(crate) fn worker_accepts_job(&self, worker: &Worker, job: &Job) -> bool {
        self.registry.worker_accepts(worker, Some(&job.queue), &job.class(), &job.slots_and_needs())
    }

    /// Returns a live command worker's `--queue` and `--dedicated`.
    pub(crate) fn worker_job_filter(&self, worker: &WorkerId) -> Selection {
        self.registry.job_selection(worker).cloned().unwrap_or_default()
    }

    /// Returns whether a job of this size fits on a live worker that has nothing else to do.
    pub(crate) fn fits_on_idle_worker(&self, worker: &Worker, size: &Size) -> bool {
        let offer = self.allocations.declared_resources_of(&worker.id);
        let has = |(name, amount): (&str, u64)| {
            offer.and_then(|offer| offer.get(name)).is_some_and(|it| it.amount() >= amount)
        };
        size.is_one_slot_without_needs()
            || size.slots() <= worker.slots
                && size.needs.iter().all(has)
                && self.worker_supports_leases(&worker.id)
    }

    /// Returns whether a job of this size fits now on a worker that has a free slot.
    pub(in crate::queue) fn has_free_capacity_for(&self, worker: &Worker, size: &Size) -> bool {
        size.is_one_slot_without_needs()
            || self.fits_on_idle_worker(worker, size) && self.free_capacity(worker).fits(size)
    }

    /// Reserves a job's size on a worker that has room for it.
    pub(super) fn allocate_job_resources(
        &mut self,
        job: JobId,
        fence: Fence,
        worker: &WorkerId,
        size: &Size,
    ) {
        if size.is_one_slot_without_needs() {
            return;
        }
        let resources = self
            .allocations
            .choose_resources_for(worker, &size.needs)
            .expect("the worker has room");
        let (worker, extra_slots) = (worker.clone(), size.extra_slots);
        self.allocations.put(Grant { job, fence, worker, extra_slots, resources });
    }

    /// Returns an error message if a new job would exceed [`SIZES_MAX`].
    pub(super) fn too_many_job_sizes_error(&self, new: &NewJob) -> Option<String> {
        let (size, sizes) = (new.options.as_ref()?.slots_and_needs(), self.indexes.size_counts());
        let is_full =
            self.level < Level::PLACEMENT && sizes.distinct_exact_size_count() >= SIZES_MAX;
        (is_full && !size.is_one_slot_without_needs() && !sizes.contains_exact_size(&size)).then(|| {
            format!(
                "the unfinished jobs already have {SIZES_MAX} different combinations of slots and \
                 needs: round the amounts, for example memory to whole GiB"
            )
        })
    }

    /// Records what an attempt has used, unless that is known or the attempt is forgotten.
    pub(in crate::queue) fn record_usage(&mut self, id: JobId, fence: Fence, usage: Usage) {
        let is_new =
            |job: &Job| job.worker_under(fence).is_some() && job.attempt_usage(fence).is_empty();
        if usage.is_empty() || !self.jobs.get(&id).is_some_and(|job| is_new(job)) {
            return;
        }
        self.change_job(id, |job| {
            job.with_extra(|extra| {
                let mut all = std::mem::take(&mut extra.usage).into_vec();
                all.insert(
                    all.partition_point(|it| it.fence < fence),
                    AttemptUsage { fence, usage },
                );
                all.drain(..all.len().saturating_sub(PAST_MAX + 1));
                extra.usage = all.into();
            });
        });
    }

    pub(crate) fn job_usage(&self, job: &Job) -> JobUsage {
        JobUsage {
            id: job.id,
            queue: job.queue.clone(),
            attempts: job.extra.as_ref().map(|extra| extra.usage.to_vec()).unwrap_or_default(),
            resources: self
                .allocations
                .grant_of(job.id)
                .map(|it| it.resources.clone())
                .unwrap_or_default(),
        }
    }

    /// Returns a live worker's resources, if it has declared any or selects its jobs.
    pub(crate) fn worker_resources(&self, worker: &WorkerId) -> Option<WorkerResources> {
        let (offered, selection) =
            (self.allocations.declared_resources_of(worker), self.worker_job_filter(worker));
        (offered.is_some() || !selection.is_empty()).then(|| WorkerResources {
            worker: worker.clone(),
            offered: offered.cloned().unwrap_or_default(),
            free: self.allocations.free_resources(worker),
            queues: selection.queues,
            dedicated: selection.dedicated,
            holders: self.device_holders(worker),
        })
    }

    /// Lists the devices of a worker's running, detached and stopping attempts.
    fn device_holders(&self, worker: &WorkerId) -> Vec<DeviceHolder> {
        let running =
            self.registry.get(worker).into_iter().flat_map(|it| it.running.values().copied());
        let stopping = self.stopping.by_worker(worker).map(|attempt| attempt.job);
        let jobs = running.chain(stopping).chain(self.leases.jobs_detached_from(worker, None));
        let mut holders = Vec::new();
        for grant in jobs.collect_set().into_iter().filter_map(|id| self.allocations.grant_of(id)) {
            // A stopping attempt can outlive its job.
            let (job, stopping) = (self.jobs.get(&grant.job), self.stopping.get(grant.job));
            let Some(queue) = stopping.map(|it| &it.queue).or(job.map(|it| &it.queue)) else {
                continue;
            };
            for (name, resource) in grant.resources.iter() {
                holders.extend(resource.devices().iter().map(|device| DeviceHolder {
                    resource: name.to_owned(),
                    device: device.clone(),
                    job: grant.job,
                    queue: queue.clone(),
                    owner: job.and_then(|job| job.owner().cloned()),
                }));
            }
        }
        // Shorter names come first, so that device 2 precedes device 10.
        collections::sort_by_key(&mut holders, |it| {
            (it.resource.clone(), it.device.len(), it.device.clone())
        });
        holders
    }
}

impl Job {
    /// Returns what the attempt with this fence has used, as far as it was reported.
    pub(crate) fn attempt_usage(&self, fence: Fence) -> Usage {
        let mut all = self.extra.iter().flat_map(|extra| &extra.usage);
        all.find(|it| it.fence == fence).map(|it| it.usage).unwrap_or_default()
    }
}

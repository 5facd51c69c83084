//! The resources that live workers offer, and the parts that attempts hold.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::jobs::job::owners::CommandAccount;
use crate::jobs::resources::{Needs, Resource, Resources, Selection, Size};
use crate::queue::digest::{Fold, Sum};
use crate::queue::index::hardware::HardwareIndex;
use crate::queue::index::sharing::accounts::FailedCheck;
use crate::queue::index::skyline::ResourceVector;
use crate::queue::job::Job;
use crate::queue::memo::Memo;
use crate::types::{Fence, JobId, WorkerId};

/// The size of one record for the purposes of the resident limit, apart from its resources.
const RECORD_BYTES: u64 = 256;

/// The size of the ready line and the indexes that one rounded size adds.
const LINE_BYTES: u64 = 4096;

/// What a running, detached or stopping attempt holds beyond its first slot. A job has at most one
/// such attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Grant {
    pub(crate) job: JobId,
    pub(crate) fence: Fence,
    pub(crate) worker: WorkerId,
    pub(crate) extra_slots: u32,
    pub(crate) resources: Resources,
}

impl Grant {
    fn digest_hash(&self) -> u128 {
        let mut fold = Fold::new(b'G');
        fold.id(&self.job.0).fence(self.fence).u64(self.extra_slots.into());
        hash_worker_resources(fold, &self.worker, &self.resources)
    }
}

fn hash_worker_resources(mut fold: Fold, worker: &WorkerId, resources: &Resources) -> u128 {
    fold.bytes(worker.as_str().as_bytes());
    for (name, resource) in resources.iter() {
        fold.bytes(name.as_bytes()).u64(resource.amount()).u64(resource.devices().len() as u64);
        resource.devices().iter().for_each(|device| _ = fold.bytes(device.as_bytes()));
    }
    fold.finish()
}

fn accounted_bytes(resources: &Resources) -> u64 {
    RECORD_BYTES + resources.footprint_bytes_max() as u64
}

/// The sum of the grants of one worker name. No number in a map is 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct AllocatedTotals {
    extra_slots: u32,
    amounts: BTreeMap<String, u64>,
    /// The number of holders, by resource and device.
    devices: BTreeMap<(String, String), u64>,
}

impl AllocatedTotals {
    fn add_or_remove_grant(&mut self, grant: &Grant, is_added: bool) {
        fn adjust_count<K: Ord + Clone>(
            all: &mut BTreeMap<K, u64>,
            key: &K,
            by: u64,
            is_added: bool,
        ) {
            let count = all.entry(key.clone()).or_default();
            *count = if is_added { *count + by } else { *count - by };
            if *count == 0 {
                all.remove(key);
            }
        }
        match is_added {
            true => self.extra_slots += grant.extra_slots,
            false => self.extra_slots -= grant.extra_slots,
        }
        for (name, resource) in grant.resources.iter() {
            adjust_count(&mut self.amounts, &name.to_owned(), resource.amount(), is_added);
            for device in resource.devices() {
                adjust_count(&mut self.devices, &(name.to_owned(), device.clone()), 1, is_added);
            }
        }
    }

    /// Returns the part of an offered resource that is free. Devices come in the order in which
    /// they are granted: those with the fewest holders first, so that a job gets distinct ones.
    fn unallocated_part(&self, name: &str, offered: &Resource) -> Resource {
        let held = self.amounts.get(name).copied().unwrap_or_default();
        let amount = offered.amount().saturating_sub(held);
        let Resource::Devices(devices) = offered else { return Resource::Amount(amount) };
        let mut listed = BTreeMap::<&String, u64>::new();
        let mut free = Vec::new();
        for device in devices {
            let count = listed.entry(device).or_default();
            *count += 1;
            let holders = self.devices.get(&(name.to_owned(), device.clone()));
            if *count > holders.copied().unwrap_or_default() {
                free.push((*count, device));
            }
        }
        free.sort_by_key(|(count, _)| *count);
        let count = usize::try_from(amount).unwrap_or(usize::MAX);
        Resource::Devices(free.into_iter().take(count).map(|(_, it)| it.clone()).collect())
    }
}

/// One item of a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::queue) enum ResourceRecord {
    Offer(WorkerId, Resources),
    Grant(Grant),
    Selection(WorkerId, Selection),
    /// From level 12 on, like the next.
    Account(WorkerId, CommandAccount),
    FailedCheck(FailedCheck),
}

/// All offers and grants.
///
/// - `offers` has only live workers, and no empty offer.
/// - `held` has the sums of `grants`. They count against a worker's name, because a detached
///   attempt still uses its devices when another process takes that name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Allocations {
    offers: OrdMap<WorkerId, Arc<Resources>>,
    grants: OrdMap<JobId, Arc<Grant>>,
    held: OrdMap<WorkerId, Arc<AllocatedTotals>>,
    /// Dropped by [`Allocations::set_declared_resources`], which is called whenever a process comes
    /// or goes.
    hardware: Memo<Arc<OnceLock<HardwareIndex>>>,
    bytes: u64,
    sum: Sum,
}

impl Allocations {
    pub(crate) fn declared_resources_of(&self, worker: &WorkerId) -> Option<&Resources> {
        self.offers.get(worker).map(|offer| &**offer)
    }

    /// Iterates by worker.
    pub(crate) fn all_declared_resources(&self) -> impl Iterator<Item = (&WorkerId, &Resources)> {
        self.offers.iter().map(|(worker, offer)| (worker, &**offer))
    }

    pub(in crate::queue) fn cached_hardware_index(
        &self,
        compute: impl FnOnce() -> HardwareIndex,
    ) -> &HardwareIndex {
        self.hardware.0.get_or_init(compute)
    }

    pub(in crate::queue) fn set_declared_resources(&mut self, worker: &WorkerId, offer: Resources) {
        self.hardware = Memo::default();
        if let Some(former) = self.offers.remove(worker) {
            self.sum.take(hash_worker_resources(Fold::new(b'O'), worker, &former));
            self.bytes -= accounted_bytes(&former);
        }
        if !offer.is_empty() {
            self.sum.add(hash_worker_resources(Fold::new(b'O'), worker, &offer));
            self.bytes += accounted_bytes(&offer);
            self.offers.insert(worker.clone(), Arc::new(offer));
        }
    }

    #[inline]
    pub(crate) fn grant_of(&self, job: JobId) -> Option<&Grant> {
        if self.grants.is_empty() { None } else { self.grants.get(&job).map(|grant| &**grant) }
    }

    /// Iterates by job.
    pub(crate) fn grants(&self) -> impl Iterator<Item = &Grant> {
        self.grants.values().map(|grant| &**grant)
    }

    /// Returns how many slots a worker's attempts hold beyond one each.
    #[inline]
    pub(in crate::queue) fn slots_used_beyond_one_per_attempt(&self, worker: &WorkerId) -> u32 {
        if self.held.is_empty() { 0 } else { self.held.get(worker).map_or(0, |it| it.extra_slots) }
    }

    /// Returns the free part of every resource that a worker offers.
    pub(crate) fn free_resources(&self, worker: &WorkerId) -> Resources {
        let nothing = AllocatedTotals::default();
        let held = self.held.get(worker).map_or(&nothing, |held| held);
        let offered = self.declared_resources_of(worker).into_iter().flat_map(Resources::iter);
        offered
            .map(|(name, resource)| (name.to_owned(), held.unallocated_part(name, resource)))
            .collect()
    }

    /// Returns the amounts of [`Allocations::free_resources`], with this many slots.
    pub(in crate::queue) fn free_capacity(&self, worker: &WorkerId, slots: u32) -> WorkerCapacity {
        let mut room = WorkerCapacity::new(
            slots,
            self.declared_resources_of(worker).unwrap_or(&Resources::NONE),
        );
        if let Some(held) = self.held.get(worker) {
            for (name, amount) in &mut room.amounts {
                *amount = amount.saturating_sub(held.amounts.get(name).copied().unwrap_or(0));
            }
        }
        room
    }

    /// Chooses the resources for a job, unless the worker has too few.
    pub(in crate::queue) fn choose_resources_for(
        &self,
        worker: &WorkerId,
        needs: &Needs,
    ) -> Option<Resources> {
        let free = self.free_resources(worker);
        let part = |(name, amount): (&str, u64)| {
            let part = match free.get(name).filter(|free| free.amount() >= amount)? {
                Resource::Amount(_) => Resource::Amount(amount),
                Resource::Devices(all) => {
                    Resource::Devices(all.get(..usize::try_from(amount).ok()?)?.to_vec())
                }
            };
            Some((name.to_owned(), part))
        };
        needs.iter().map(part).collect()
    }

    /// Returns whether a grant from an image can be added to its worker's sums.
    pub(in crate::queue) fn can_add_without_overflow(&self, grant: &Grant) -> bool {
        self.held.get(&grant.worker).is_none_or(|held| {
            held.extra_slots <= u32::MAX / 2 && held.amounts.values().all(|it| *it <= u64::MAX / 2)
        })
    }

    /// Adds a grant, or replaces the job's grant.
    pub(in crate::queue) fn put(&mut self, grant: Grant) {
        self.remove(grant.job);
        self.sum.add(grant.digest_hash());
        self.bytes += accounted_bytes(&grant.resources);
        Arc::make_mut(self.held.entry(grant.worker.clone()).or_default())
            .add_or_remove_grant(&grant, true);
        self.grants.insert(grant.job, Arc::new(grant));
    }

    pub(in crate::queue) fn remove(&mut self, job: JobId) {
        let Some(grant) = self.grant_of(job).is_some().then(|| self.grants.remove(&job)).flatten()
        else {
            return;
        };
        self.sum.take(grant.digest_hash());
        self.bytes -= accounted_bytes(&grant.resources);
        let held = Arc::make_mut(self.held.get_mut(&grant.worker).expect("a grant is counted"));
        held.add_or_remove_grant(&grant, false);
        if *held == AllocatedTotals::default() {
            self.held.remove(&grant.worker);
        }
    }

    pub(in crate::queue) fn accounted_bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the contribution to the digest.
    pub(in crate::queue) fn digest_sum(&self) -> u128 {
        self.sum.value()
    }
}

/// Slots and amounts that a worker has, in all or at the moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WorkerCapacity {
    pub(crate) slots: u32,
    amounts: Vec<(String, u64)>,
}

impl WorkerCapacity {
    pub(in crate::queue) fn new(slots: u32, resources: &Resources) -> Self {
        let amounts = resources.iter().map(|(name, it)| (name.to_owned(), it.amount())).collect();
        Self { slots, amounts }
    }

    pub(crate) fn amount(&self, name: &str) -> u64 {
        self.amounts.iter().find(|(other, _)| other == name).map_or(0, |(_, amount)| *amount)
    }

    pub(crate) fn fits(&self, size: &Size) -> bool {
        size.slots() <= self.slots && size.needs.iter().all(|(name, it)| it <= self.amount(name))
    }

    /// Like [`WorkerCapacity::fits`], for a point with the same names as `names`.
    pub(in crate::queue) fn fits_vector(&self, names: &Size, point: &ResourceVector) -> bool {
        point.slots() <= u64::from(self.slots)
            && point.named_amounts(names).all(|(name, amount)| amount <= self.amount(name))
    }

    pub(in crate::queue) fn amounts(&self) -> impl Iterator<Item = (&str, u64)> {
        self.amounts.iter().map(|(name, amount)| (name.as_str(), *amount))
    }

    /// Subtracts as much of a size as there is.
    pub(in crate::queue) fn subtract(&mut self, size: &Size) {
        self.slots = self.slots.saturating_sub(size.slots());
        for (name, amount) in &mut self.amounts {
            *amount = amount.saturating_sub(size.needs.get(name));
        }
    }

    /// Measures how much is missing for a size: the sum of the missing fractions, in millionths.
    pub(in crate::queue) fn shortfall_ppm(&self, size: &Size) -> u128 {
        let slots = (u64::from(size.slots()), u64::from(self.slots));
        let amounts = size.needs.iter().map(|(name, needed)| (needed, self.amount(name)));
        let missing = |(needed, free): (u64, u64)| {
            (u128::from(needed.saturating_sub(free)) * 1_000_000).div_ceil(needed.max(1).into())
        };
        amounts.chain([slots]).map(missing).sum()
    }
}

/// The number of unfinished sized jobs, by the size of their lines. No number is 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct JobSizeCounts {
    exact: OrdMap<Size, u64>,
    /// The jobs that share their lines with other sizes.
    rounded: OrdMap<Size, u64>,
}

impl JobSizeCounts {
    /// Returns the number of exact sizes.
    pub(in crate::queue) fn distinct_exact_size_count(&self) -> usize {
        self.exact.len()
    }

    pub(in crate::queue) fn is_empty(&self) -> bool {
        self.exact.is_empty() && self.rounded.is_empty()
    }

    pub(in crate::queue) fn contains_exact_size(&self, size: &Size) -> bool {
        self.exact.contains_key(size)
    }

    /// Only the resident limit bounds the number of rounded sizes, so they count toward it.
    pub(super) fn accounted_bytes(&self) -> u64 {
        self.rounded.len() as u64 * LINE_BYTES
    }

    pub(super) fn add_or_remove_job(&mut self, job: &Job, is_added: bool) {
        if job.status.is_final() || job.slots_and_needs().is_one_slot_without_needs() {
            return;
        }
        let is_shared = job.constraints().line.is_shared;
        let (all, size) = (
            if is_shared { &mut self.rounded } else { &mut self.exact },
            job.scheduling_size_class(),
        );
        match all.get_mut(&size) {
            Some(count) if is_added => *count += 1,
            Some(count) if *count > 1 => *count -= 1,
            Some(_) => _ = all.remove(&size),
            None => all.extend(is_added.then_some((size, 1_u64))),
        }
    }
}

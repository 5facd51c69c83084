//! Finds the least loaded worker on which a job fits, examining as few workers as possible.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use crate::jobs::resources::Size;
use crate::queue::apply::resources::accounts::AvoidedWorkers;
use crate::queue::index::ready_lines::Work;
use crate::queue::index::skyline::{ResourceVector, SkylineKind};
use crate::queue::index::sorted_map::Iter;
use crate::queue::index::workers::{CachedRoom, Place, Worker};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::scheduler::candidates::{Candidate, Candidates, Demand, WorkerRank};
use crate::queue::scheduler::memory::RoundHints;
use crate::queue::scheduler::points::FreeCapacities;
use crate::queue::scheduler::proposed::Proposed;
use crate::queue::scheduler::reservations::{EligibleHardware, Reservation, Reservations};
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Incarnation, JobId, WorkerId};

/// Maximum number of sizes that a pool remembers to fit nowhere.
const UNFIT_MAX: usize = 64;

/// What a job can do in this round. A job that can do nothing now cannot do anything later in the
/// round, and neither can a larger job.
#[derive(Clone, Copy)]
pub(super) struct StartOrReserve<'a> {
    pub(super) worker: &'a Worker,
    /// The job fits nowhere now, and `worker` is an example of those that it could reserve.
    pub(super) is_reserving: bool,
}

/// The workers that meet one demand.
struct WorkerPool<'a> {
    demand: Demand<'a>,
    /// The suitable workers found so far, best first. A stale rank is refreshed when its worker
    /// reaches the top of the heap.
    workers: BinaryHeap<Reverse<WorkerRank<'a>>>,
    /// The skyline of the pool's jobs, if they are sized.
    smallest: Vec<ResourceVector>,
    /// Sizes that are known to fit nowhere.
    unfit: Vec<ResourceVector>,
    /// Created when a pool of sized jobs first needs a worker.
    search: Option<Search<'a>>,
    /// Created when a job first fits nowhere.
    models: Option<EligibleHardware<'a>>,
    /// How many of the pool's jobs reserve.
    claims: u64,
}

/// The unexamined workers of a pool of sized jobs.
struct Search<'a> {
    rest: Iter<'a, Place, CachedRoom>,
    /// [`WorkerPool::smallest`], comparable with the workers' rooms.
    hashed: Vec<ResourceVector>,
}

impl<'a> WorkerPool<'a> {
    fn has_job_that_fits(&self, candidate: &Candidate<'_>) -> bool {
        match self.demand.size.is_one_slot_without_needs() {
            true => {
                candidate.room.slots > 0 && candidate.can_run_without_second_suspect(self.demand)
            }
            false => self.smallest.iter().any(|point| candidate.can_start_job(self.demand, point)),
        }
    }

    /// Refreshes ranks until the top worker's rank is current, and returns that rank.
    fn refresh_best_rank(&mut self, candidates: &Candidates<'a>) -> Option<WorkerRank<'a>> {
        loop {
            let Reverse(first) = *self.workers.peek()?;
            let candidate = candidates.get(first.worker).filter(|it| self.has_job_that_fits(it));
            let mut top = self.workers.peek_mut()?;
            match candidate {
                None => _ = PeekMut::pop(top),
                Some(candidate) if candidate.rank == first => return Some(first),
                Some(candidate) => top.0 = candidate.rank,
            }
        }
    }

    /// Adds a worker if it is suitable.
    fn add_if_suitable(&mut self, machine: &Machine, worker: &'a Worker, all: &mut Candidates<'a>) {
        if self.demand.is_met_by(machine, worker) {
            self.workers.extend(all.get_or_build_candidate(worker).map(|it| Reverse(it.rank)));
        }
    }

    fn start_worker_search(&mut self, machine: &'a Machine, candidates: &mut Candidates<'a>) {
        let hashed: Vec<ResourceVector> =
            self.smallest.iter().map(|it| vector_by_resource_name_hash(self.demand, it)).collect();
        let free = machine.registry.free_workers();
        let may_fit = any_job_may_fit(machine, &hashed);
        let few =
            if may_fit { self.demand.tagged_workers_if_few(machine) } else { Some(Vec::new()) };
        let rest = if few.is_some() { Iter::from_slice(&[]) } else { free.iter() };
        few.into_iter()
            .flatten()
            .for_each(|worker| self.add_if_suitable(machine, worker, candidates));
        self.search = Some(Search { rest, hashed });
    }
}

/// Makes the point of a job comparable with the workers' rooms.
fn vector_by_resource_name_hash(demand: Demand<'_>, point: &ResourceVector) -> ResourceVector {
    ResourceVector::from_hashed_names(point.slots(), point.named_amounts(demand.size))
}

/// Returns `false` if no free worker has room for any of these sized jobs.
fn any_job_may_fit(machine: &Machine, hashed: &[ResourceVector]) -> bool {
    let largest = machine.registry.free_workers().pareto_front(&FreeCapacities(machine));
    largest.iter().any(|room| hashed.iter().any(|it| it.is_within(room)))
}

/// The free workers during one round.
pub(super) struct FreeWorkers<'a> {
    machine: &'a Machine,
    pools: Vec<WorkerPool<'a>>,
    /// How many of the first pools are known to have no job that fits.
    full_pools: usize,
    has_sizes: bool,
    /// The workers that the pools of plain jobs have not examined, best first.
    rest: Iter<'a, Place, CachedRoom>,
    candidates: Candidates<'a>,
    reservations: Reservations<'a>,
    pub(super) memory: &'a mut RoundHints,
    /// The number of the latest proposal, including those of this round.
    last: u64,
}

impl<'a> FreeWorkers<'a> {
    /// Creates one pool per demand. The demands must be sorted and distinct.
    pub(super) fn new(
        machine: &'a Machine,
        alive: &'a dyn Fn(&WorkerId, Incarnation) -> bool,
        proposed: &'a Proposed,
        memory: &'a mut RoundHints,
        demands: impl Iterator<Item = Demand<'a>>,
    ) -> Self {
        let pool = |demand| WorkerPool {
            demand,
            workers: BinaryHeap::new(),
            smallest: Vec::new(),
            unfit: Vec::new(),
            search: None,
            models: None,
            claims: 0,
        };
        let pools: Vec<_> = demands.map(pool).collect();
        let has_sizes = pools.iter().any(|pool| !pool.demand.size.is_one_slot_without_needs());
        let ahead = std::mem::take(&mut memory.ahead);
        Self {
            machine,
            pools,
            full_pools: 0,
            has_sizes,
            rest: machine.registry.free_workers().iter(),
            candidates: Candidates::new(machine, alive, proposed, has_sizes, ahead),
            reservations: Reservations::new(machine),
            memory,
            last: proposed.last_proposal_number(),
        }
    }

    /// Returns the position of a demand's pool.
    pub(super) fn pool_index_of(&self, demand: Demand<'a>) -> Option<usize> {
        self.pools.binary_search_by(|pool| pool.demand.cmp(&demand)).ok()
    }

    /// Announces the skyline of some of a pool's sized jobs. This must precede all searches.
    pub(super) fn add_minimal_job_sizes(&mut self, pool: usize, skyline: &[ResourceVector]) {
        if let Some(pool) = self.pools.get_mut(pool) {
            skyline
                .iter()
                .for_each(|point| SkylineKind::Smallest.add_point(&mut pool.smallest, *point));
        }
    }

    /// Returns `false` if no job of a pool has a target.
    pub(super) fn may_start_or_reserve(&mut self, pool: usize) -> bool {
        let Some(known) = self.pools.get(pool) else { return false };
        if known.demand.size.is_one_slot_without_needs() {
            return self.find_least_loaded(pool).is_some();
        }
        known
            .smallest
            .clone()
            .iter()
            .any(|point| self.find_worker_to_start_on_or_reserve(pool, point).is_some())
    }

    /// Returns `false` if no job of any pool fits now, so that jobs could only reserve.
    pub(super) fn may_start_any_job(&mut self) -> bool {
        while self.full_pools < self.pools.len()
            && self.find_least_loaded(self.full_pools).is_none()
        {
            self.full_pools += 1;
        }
        self.full_pools < self.pools.len()
    }

    /// Returns how many jobs of a pool reserve.
    pub(super) fn reservation_count(&self, pool: usize) -> u64 {
        self.pools.get(pool).map_or(0, |pool| pool.claims)
    }

    /// Returns what a job of a pool can do.
    pub(super) fn find_worker_to_start_on_or_reserve(
        &mut self,
        pool: usize,
        point: &ResourceVector,
    ) -> Option<StartOrReserve<'a>> {
        if let Some(worker) = self.least_loaded_fitting_worker(pool, point) {
            return Some(StartOrReserve { worker, is_reserving: false });
        }
        let worker = self.find_large_enough_worker(pool, point, false, None)?;
        (!is_planted(Bug::NoReservation)).then_some(StartOrReserve { worker, is_reserving: true })
    }

    /// Returns whether a sized job of a pool would fit on a worker that has nothing else to do.
    pub(super) fn fits_an_idle_worker(&mut self, pool: usize, point: &ResourceVector) -> bool {
        self.find_large_enough_worker(pool, point, true, None).is_some()
    }

    /// Like [`FreeWorkers::find_worker_to_start_on_or_reserve`], for a job that avoids workers.
    ///
    /// A worker gets to repeat its check only if no other has room. A job with a firm reservation
    /// waits even then, because it would lose what it has collected while it is away.
    pub(super) fn find_target_avoiding(
        &mut self,
        pool: usize,
        job: &Job,
        avoided: AvoidedWorkers<'a>,
    ) -> Option<StartOrReserve<'a>> {
        let point = &ResourceVector::from_size(&job.slots_and_needs());
        let unreservable = self.workers_not_to_reserve(pool, point, avoided);
        let unusable =
            if self.memory.avoids_doubtful_workers(job.id) { unreservable } else { avoided };
        let fitting = [avoided.with_doubtful(), unusable]
            .into_iter()
            .find_map(|avoided| self.find_fitting_worker(pool, point, |it| avoided.contains(it)));
        if let Some(worker) = fitting {
            return Some(StartOrReserve { worker, is_reserving: false });
        }
        let worker = self.find_large_enough_worker(pool, point, false, Some(unreservable))?;
        Some(StartOrReserve { worker, is_reserving: true })
    }

    /// Adds the doubtful workers to those that a job avoids, if another worker is large enough.
    fn workers_not_to_reserve(
        &mut self,
        pool: usize,
        point: &ResourceVector,
        avoided: AvoidedWorkers<'a>,
    ) -> AvoidedWorkers<'a> {
        let all = avoided.with_doubtful();
        self.find_large_enough_worker(pool, point, true, Some(all)).map_or(avoided, |_| all)
    }

    /// Returns whether a job of a pool can start now.
    pub(super) fn can_start(&mut self, pool: usize, job: &Job) -> bool {
        match self.machine.workers_avoided_by(job) {
            Some(avoided) => {
                self.find_target_avoiding(pool, job, avoided).is_some_and(|it| !it.is_reserving)
            }
            None => {
                let point = ResourceVector::from_size(&job.slots_and_needs());
                self.least_loaded_fitting_worker(pool, &point).is_some()
            }
        }
    }

    fn find_large_enough_worker(
        &mut self,
        pool: usize,
        point: &ResourceVector,
        any: bool,
        avoided: Option<AvoidedWorkers<'a>>,
    ) -> Option<&'a Worker> {
        let machine = self.machine;
        let WorkerPool { demand, models, .. } = self.pools.get_mut(pool)?;
        if demand.size.is_one_slot_without_needs() {
            return None;
        }
        let models = models.get_or_insert_with(|| EligibleHardware::new(machine, *demand));
        models.find_large_enough_worker(&self.candidates, point, any, avoided)
    }

    /// Returns the least loaded worker on which a job of a pool fits now.
    pub(super) fn least_loaded_fitting_worker(
        &mut self,
        at: usize,
        point: &ResourceVector,
    ) -> Option<&'a Worker> {
        if !self.has_sizes {
            let first = self.find_least_loaded(at)?;
            return self.candidates.get(first.worker).map(|it| it.worker);
        }
        let pool = self.pools.get(at)?;
        if pool.unfit.iter().any(|unfit| unfit.is_within(point)) {
            return None;
        }
        let found = self.find_fitting_worker(at, point, |_| false);
        if found.is_none() {
            let pool = self.pools.get_mut(at)?;
            pool.unfit.retain(|unfit| !point.is_within(unfit));
            pool.unfit.truncate(UNFIT_MAX - 1);
            pool.unfit.push(*point);
        }
        found
    }

    /// If workers have returned a job, returns the least loaded other worker on which it fits now.
    pub(super) fn best_non_declining_worker(
        &mut self,
        pool: usize,
        job: JobId,
        size: &Size,
    ) -> Option<&'a Worker> {
        let job = self.machine.job(job)?;
        let returners = self.memory.returns.take_declining_workers(job)?;
        let avoided = self.machine.workers_avoided_by(job).map(AvoidedWorkers::with_doubtful);
        let found = self.find_fitting_worker(pool, &ResourceVector::from_size(size), |worker| {
            returners.contains(&(worker.incarnation, worker.id.clone()))
                || avoided.is_some_and(|it| it.contains(worker))
        });
        self.memory.returns.store_declining_workers(job, returners);
        found
    }

    fn find_fitting_worker(
        &mut self,
        at: usize,
        point: &ResourceVector,
        is_avoided: impl Fn(&Worker) -> bool,
    ) -> Option<&'a Worker> {
        let (demand, mut skipped, mut found) = (self.pools.get(at)?.demand, Vec::new(), None);
        while found.is_none()
            && let Some(first) = self.find_least_loaded(at)
        {
            let candidate = self.candidates.get(first.worker)?;
            let worker = candidate.worker;
            if is_avoided(worker) {
                skipped.extend(self.pools.get_mut(at)?.workers.pop());
            } else if !candidate.can_start_job(demand, point) {
                // One small job makes every worker a candidate for the large jobs of its pool.
                if skipped.is_empty()
                    && !any_job_may_fit(
                        self.machine,
                        &[vector_by_resource_name_hash(demand, point)],
                    )
                {
                    break;
                }
                skipped.extend(self.pools.get_mut(at)?.workers.pop());
            } else if self.reservations.may_block_start(candidate, demand, point) {
                self.reservations.resolve_pending_reservations(
                    &mut self.candidates,
                    self.memory,
                    Some(worker),
                );
            } else {
                found = Some(worker);
            }
        }
        self.pools.get_mut(at)?.workers.extend(skipped);
        found
    }

    /// Finds the best worker on which any job of a pool fits, and leaves it on top of the heap.
    fn find_least_loaded(&mut self, at: usize) -> Option<WorkerRank<'a>> {
        let machine = self.machine;
        let pool = self.pools.get_mut(at)?;
        let Demand { size, class, queue, .. } = pool.demand;
        if !size.is_one_slot_without_needs() && pool.search.is_none() {
            pool.start_worker_search(machine, &mut self.candidates);
        }
        let is_ordinary =
            size.is_one_slot_without_needs() && queue.is_none() && class.tags.is_empty();
        if is_ordinary
            && class.work == Work::Commands
            && !machine.registry.has_free_worker_for_any_command()
        {
            return None;
        }
        loop {
            let pool = self.pools.get_mut(at)?;
            let first = pool.refresh_best_rank(&self.candidates);
            let rest = match &mut pool.search {
                Some(Search { rest, hashed }) => {
                    let mut may_fit =
                        |room: &ResourceVector| hashed.iter().any(|it| it.is_within(room));
                    rest.skip_to_matching_vector(&FreeCapacities(machine), &mut may_fit);
                    rest
                }
                None => &mut self.rest,
            };
            let may_be_better =
                |it: &Place| first.is_none_or(|f| WorkerRank::optimistic_rank(it) <= f);
            let Some((place, _)) = rest.next_if(may_be_better) else { return first };
            let Some(worker) = machine.worker(&place.worker) else { continue };
            if !size.is_one_slot_without_needs() {
                pool.add_if_suitable(machine, worker, &mut self.candidates);
                continue;
            }
            for pool in
                self.pools.iter_mut().filter(|pool| pool.demand.size.is_one_slot_without_needs())
            {
                pool.add_if_suitable(machine, worker, &mut self.candidates);
            }
        }
    }

    /// Returns whether a sized job could reserve this worker during the round.
    pub(super) fn is_reservable(&self, worker: &Worker) -> bool {
        let suits = |pool: &WorkerPool<'_>| {
            !pool.smallest.is_empty() && pool.demand.is_met_by(self.machine, worker) && {
                let capacity = self.machine.total_capacity(worker);
                pool.smallest.iter().any(|point| capacity.fits_vector(pool.demand.size, point))
            }
        };
        self.has_sizes && self.pools.iter().any(suits)
    }

    /// Lets a job reserve workers, after its [`StartOrReserve`] said that it may.
    pub(super) fn add_reservation(&mut self, pool: usize, job: JobId, size: Size) {
        let machine = self.machine;
        let avoided = machine.job(job).and_then(|job| machine.workers_avoided_by(job));
        let avoided = avoided
            .map(|it| self.workers_not_to_reserve(pool, &ResourceVector::from_size(&size), it));
        if let Some(WorkerPool { demand, models: Some(models), claims, .. }) =
            self.pools.get_mut(pool)
        {
            *claims += 1;
            models.claim_hardware_large_enough_for(&size);
            self.reservations.add(job, *demand, size, avoided);
        }
    }

    /// Returns the reservations so far. A job gets no worker if none has a free slot.
    pub(super) fn resolve_reservations(&mut self) -> &[Reservation] {
        self.reservations.resolve_pending_reservations(&mut self.candidates, self.memory, None)
    }

    /// Takes the room for a job of a pool, and returns the number of the proposal.
    pub(super) fn allocate_capacity(
        &mut self,
        pool: usize,
        worker: &Worker,
        size: &Size,
    ) -> Option<u64> {
        let demand = self.pools.get(pool)?.demand;
        self.last += 1;
        self.candidates.get_mut(&worker.id)?.allocate_capacity(demand, size, self.last);
        Some(self.last)
    }
}

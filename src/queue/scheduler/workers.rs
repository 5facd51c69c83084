//! Finds the least loaded worker for each class of jobs, examining as few workers as possible.
//!
//! A sized job that has its turn and fits nowhere *reserves* a worker: for the rest of the round,
//! other jobs can use only what the job leaves over. A reservation is derived again in each round,
//! so nothing stores it. It goes to the worker that lacks least. That worker's shortfall cannot
//! grow while it is reserved, so the reservation moves only to a worker that is closer still.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::iter::Peekable;

use crate::jobs::resources::Size;
use crate::queue::index::ready_lines::{Class, Lane};
use crate::queue::index::resources::Room;
use crate::queue::index::workers::{Load, Place, Worker};
use crate::queue::machine::Machine;
use crate::queue::scheduler::proposed::Proposed;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Fence, Incarnation, WorkerId};

/// Maximum number of a worker's jobs that are checked for a wait.
const EXAMINED_MAX: usize = 64;

/// When a worker was last chosen. Proposals sort after all applied assignments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Chosen {
    Applied(Fence),
    Proposed(u64),
}

/// A worker's rank, including proposals. A round never frees slots, so the rank can only get worse
/// during a round.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct WorkerRank {
    load: Load,
    chosen: Chosen,
    worker: WorkerId,
}

/// A worker with a free slot that this round has examined.
#[derive(Debug)]
struct Candidate {
    incarnation: Incarnation,
    standing: WorkerRank,
    /// Whether the worker runs a suspect, or one has been proposed for it.
    has_suspect: bool,
    /// What proposals and reservations leave. The amounts are omitted if no pool needs them.
    room: Room,
    /// Whether a sized job could reserve the worker in this round.
    is_reservable: bool,
    is_reserved: bool,
}

impl Candidate {
    fn admits(&self, demand: Demand<'_>) -> bool {
        !(demand.is_suspect && self.has_suspect)
    }

    /// A further reservation requires that some of every need is left. Jobs that wait for the same
    /// resource would otherwise reserve all slots between them.
    fn may_be_reserved(&self, demand: Demand<'_>) -> bool {
        let is_left = |(name, _)| self.room.amount(name) > 0;
        let has_rest = self.room.slots > 0 && demand.size.needs.iter().all(is_left);
        self.admits(demand) && (!self.is_reserved || has_rest)
    }
}

/// What jobs require of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Demand<'a> {
    /// Suspects need a worker that has no other suspect.
    pub(super) is_suspect: bool,
    pub(super) size: &'a Size,
    pub(super) class: &'a Class,
}

impl<'a> Demand<'a> {
    pub(super) fn of(lane: &'a Lane) -> Self {
        Self { is_suspect: lane.is_suspect, size: &lane.size, class: &lane.class }
    }
}

/// The workers that meet one demand.
struct Pool<'a> {
    demand: Demand<'a>,
    /// The suitable workers found so far, best first. A stale rank is refreshed when its worker
    /// reaches the top of the heap.
    workers: BinaryHeap<Reverse<WorkerRank>>,
    /// The workers that are large enough for a sized job, unless the pool has reserved one.
    reservable: Vec<WorkerId>,
}

/// The free workers during one round.
pub(super) struct Workers<'a> {
    machine: &'a Machine,
    alive: &'a dyn Fn(&WorkerId, Incarnation) -> bool,
    proposed: &'a Proposed,
    pools: Vec<Pool<'a>>,
    has_sizes: bool,
    /// Unexamined workers, ranked without proposals, stopping attempts and extra slots.
    rest: Peekable<Box<dyn Iterator<Item = &'a Place> + 'a>>,
    /// Examined workers.
    candidates: BTreeMap<WorkerId, Candidate>,
    /// The number of the latest proposal, including those of this round.
    last: u64,
}

impl<'a> Workers<'a> {
    /// Creates one pool per demand. A pool is identified by the position of its demand.
    pub(super) fn new(
        machine: &'a Machine,
        alive: &'a dyn Fn(&WorkerId, Incarnation) -> bool,
        proposed: &'a Proposed,
        demands: impl Iterator<Item = Demand<'a>>,
    ) -> Self {
        let rest: Box<dyn Iterator<Item = &'a Place> + 'a> = Box::new(machine.registry.free());
        let pool = |demand| Pool { demand, workers: BinaryHeap::new(), reservable: Vec::new() };
        let pools: Vec<_> = demands.map(pool).collect();
        Self {
            machine,
            alive,
            proposed,
            has_sizes: pools.iter().any(|pool| !pool.demand.size.is_plain()),
            pools,
            rest: rest.peekable(),
            candidates: BTreeMap::new(),
            last: proposed.last(),
        }
    }

    /// Returns the pool of a lane. The demands must have been given in sorted order.
    pub(super) fn pool_of(&self, lane: &Lane) -> Option<usize> {
        self.pools.binary_search_by(|pool| pool.demand.cmp(&Demand::of(lane))).ok()
    }

    /// Finds the best worker for a pool and leaves it in the pool's heap.
    pub(super) fn best(&mut self, pool: usize) -> Option<WorkerId> {
        loop {
            self.renew(pool);
            let best = self.pools.get(pool)?.workers.peek().map(|it| &it.0);
            // What the index omits can only worsen an unexamined worker's rank.
            let unseen_is_no_better = match (best, self.rest.peek()) {
                (_, None) => true,
                (None, Some(_)) => false,
                (Some(best), Some(place)) => *best < standing_without_proposals(place),
            };
            if unseen_is_no_better {
                return best.map(|best| best.worker.clone());
            }
            self.examine_next_worker();
        }
    }

    /// Refreshes ranks until the top worker's rank is current.
    fn renew(&mut self, pool: usize) {
        let Some(pool) = self.pools.get_mut(pool) else { return };
        while let Some(mut first) = pool.workers.peek_mut() {
            let Some(candidate) = self.candidates.get(&first.0.worker) else { return };
            let standing = &candidate.standing;
            if !candidate.room.fits(pool.demand.size) || !candidate.admits(pool.demand) {
                std::collections::binary_heap::PeekMut::pop(first);
            } else if first.0 == *standing {
                return;
            } else {
                first.0 = standing.clone();
            }
        }
    }

    /// Adds the next unexamined worker to every pool that the worker can serve.
    fn examine_next_worker(&mut self) {
        let Some(place) = self.rest.next() else { return };
        let Some(worker) = self.machine.registry.get(&place.worker) else { return };
        if !(self.alive)(&worker.id, worker.incarnation) {
            return;
        }
        let mut standing = standing_without_proposals(place);
        standing.load.running = self.machine.occupied_slots(worker);
        let mut has_suspect = self.machine.indexes.suspects().on(worker).is_some();
        let taken = self.proposed.of_worker(&worker.id, worker.incarnation);
        if let Some(taken) = taken {
            standing.load.running += taken.slots;
            standing.chosen = Chosen::Proposed(taken.number);
            has_suspect |= taken.suspects > 0;
        }
        if standing.load.running >= standing.load.slots {
            return;
        }
        let mut room = if self.has_sizes { self.machine.room(worker) } else { Room::default() };
        taken.iter().flat_map(|taken| &taken.sizes).for_each(|size| room.take(size));
        room.slots = standing.load.slots - standing.load.running;
        let may_reserve = self.has_sizes && !is_planted(Bug::NoReservation);
        let attainable = if may_reserve { self.attainable(worker) } else { Room::default() };
        let mut is_reservable = false;
        for pool in &mut self.pools {
            let Demand { class, size, .. } = pool.demand;
            if worker.takes(class) && self.machine.is_large_enough(worker, size) {
                pool.workers.push(Reverse(standing.clone()));
                if !size.is_plain() && attainable.fits(size) {
                    pool.reservable.push(worker.id.clone());
                    is_reservable = true;
                }
            }
        }
        let incarnation = worker.incarnation;
        let candidate = Candidate {
            incarnation,
            standing,
            has_suspect,
            room,
            is_reservable,
            is_reserved: false,
        };
        self.candidates.insert(worker.id.clone(), candidate);
    }

    /// Returns what a reservation can collect on a worker. A job that waits for another job keeps
    /// what it holds, because the reservation could keep that other job from starting.
    fn attainable(&self, worker: &Worker) -> Room {
        let (machine, mut room) = (self.machine, self.machine.capacity(worker));
        for job in worker.running.values().take(EXAMINED_MAX).filter_map(|it| machine.job(*it)) {
            let awaited = job.constraints().awaits_job.and_then(|id| machine.job(id));
            if awaited.is_some_and(|awaited| !awaited.status.is_final()) {
                room.take(&job.size());
            }
        }
        room
    }

    /// Returns whether a sized job could reserve this examined worker during the round.
    pub(super) fn is_reservable(&self, worker: &WorkerId) -> bool {
        self.has_sizes && self.candidates.get(worker).is_some_and(|it| it.is_reservable)
    }

    /// Returns any worker that a pool could reserve. Call this when [`Workers::best`] found none.
    pub(super) fn reservable(&mut self, pool: usize) -> Option<WorkerId> {
        let Pool { demand, reservable, .. } = self.pools.get_mut(pool)?;
        while reservable.pop_if(|it| !may_reserve(self.candidates.get(it), *demand)).is_some() {}
        reservable.last().cloned()
    }

    /// Reserves the worker that lacks least for a job of a pool. A pool has at most one
    /// reservation.
    pub(super) fn reserve(&mut self, pool: usize) -> Option<WorkerId> {
        let Pool { demand, reservable, .. } = self.pools.get_mut(pool)?;
        let shortfall = |worker: WorkerId| {
            let candidate =
                self.candidates.get(&worker).filter(|it| may_reserve(Some(it), *demand));
            Some((candidate?.room.shortfall(demand.size), worker))
        };
        let (_, worker) = std::mem::take(reservable).into_iter().filter_map(shortfall).min()?;
        let candidate = self.candidates.get_mut(&worker)?;
        candidate.room.take(demand.size);
        candidate.has_suspect |= demand.is_suspect;
        candidate.is_reserved = true;
        Some(worker)
    }

    /// Takes the room for a job of a pool. Returns the worker's incarnation and the number of the
    /// proposal.
    pub(super) fn take_slot(
        &mut self,
        pool: usize,
        worker: &WorkerId,
    ) -> Option<(Incarnation, u64)> {
        let candidate = self.candidates.get_mut(worker)?;
        let Demand { is_suspect, size, .. } = self.pools.get(pool)?.demand;
        candidate.has_suspect |= is_suspect;
        candidate.room.take(size);
        self.last += 1;
        candidate.standing.load.running += size.slots();
        candidate.standing.chosen = Chosen::Proposed(self.last);
        Some((candidate.incarnation, self.last))
    }
}

fn may_reserve(candidate: Option<&Candidate>, demand: Demand<'_>) -> bool {
    candidate.is_some_and(|it| it.may_be_reserved(demand))
}

fn standing_without_proposals(place: &Place) -> WorkerRank {
    WorkerRank {
        load: place.load,
        chosen: Chosen::Applied(place.last_assigned),
        worker: place.worker.clone(),
    }
}

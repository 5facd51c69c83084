//! Finds the least loaded worker for each class of jobs, examining as few workers as possible.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::iter::Peekable;

use crate::queue::index::ready_lines::{Class, Lane};
use crate::queue::index::workers::{Load, Place};
use crate::queue::machine::Machine;
use crate::queue::scheduler::proposed::Proposed;
use crate::types::{Fence, Incarnation, WorkerId};

/// When a worker was last chosen. Proposals sort after all applied assignments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Chosen {
    Applied(Fence),
    Proposed(u64),
}

/// A worker's rank, including proposals. A round never frees slots, so the rank can only get worse
/// during a round.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Standing {
    load: Load,
    chosen: Chosen,
    worker: WorkerId,
}

/// A worker with a free slot that this round has examined.
#[derive(Debug)]
struct Candidate {
    incarnation: Incarnation,
    standing: Standing,
    /// Whether the worker runs a suspect, or one has been proposed for it.
    has_suspect: bool,
}

/// What jobs require of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Demand<'a> {
    /// Suspects need a worker that has no other suspect.
    pub(super) is_suspect: bool,
    pub(super) class: &'a Class,
}

impl<'a> Demand<'a> {
    pub(super) fn of(lane: &'a Lane) -> Self {
        Self { is_suspect: lane.is_suspect, class: &lane.class }
    }
}

/// The workers that meet one demand.
struct Pool<'a> {
    demand: Demand<'a>,
    /// The suitable workers found so far, best first. A stale rank is refreshed when its worker
    /// reaches the top of the heap.
    workers: BinaryHeap<Reverse<Standing>>,
}

/// The free workers during one round.
pub(super) struct Workers<'a> {
    machine: &'a Machine,
    alive: &'a dyn Fn(&WorkerId, Incarnation) -> bool,
    proposed: &'a Proposed,
    pools: Vec<Pool<'a>>,
    /// Unexamined workers, ranked without proposals and stopping attempts.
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
        Self {
            machine,
            alive,
            proposed,
            pools: demands.map(|demand| Pool { demand, workers: BinaryHeap::new() }).collect(),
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
            // Proposals and stopping attempts can only worsen an unexamined worker's rank.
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
            if standing.load.running >= standing.load.slots
                || pool.demand.is_suspect && candidate.has_suspect
            {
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
        if let Some(taken) = self.proposed.of_worker(&worker.id, worker.incarnation) {
            standing.load.running += taken.slots;
            standing.chosen = Chosen::Proposed(taken.number);
            has_suspect |= taken.suspects > 0;
        }
        if standing.load.running >= standing.load.slots {
            return;
        }
        for pool in self.pools.iter_mut().filter(|pool| worker.takes(pool.demand.class)) {
            pool.workers.push(Reverse(standing.clone()));
        }
        let candidate = Candidate { incarnation: worker.incarnation, standing, has_suspect };
        self.candidates.insert(worker.id.clone(), candidate);
    }

    /// Reserves a slot for a job of a pool. Returns the worker's incarnation and the number of the
    /// proposal.
    pub(super) fn take_slot(
        &mut self,
        pool: usize,
        worker: &WorkerId,
    ) -> Option<(Incarnation, u64)> {
        let candidate = self.candidates.get_mut(worker)?;
        candidate.has_suspect |= self.pools.get(pool)?.demand.is_suspect;
        self.last += 1;
        candidate.standing.load.running += 1;
        candidate.standing.chosen = Chosen::Proposed(self.last);
        Some((candidate.incarnation, self.last))
    }
}

fn standing_without_proposals(place: &Place) -> Standing {
    Standing {
        load: place.load,
        chosen: Chosen::Applied(place.last_assigned),
        worker: place.worker.clone(),
    }
}

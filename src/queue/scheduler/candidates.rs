//! What jobs demand of workers, and what is left of each worker during a round.

use std::collections::BTreeMap;

use crate::jobs::resources::Size;
use crate::queue::index::ready_lines::{Class, Lane, Work};
use crate::queue::index::resources::WorkerCapacity;
use crate::queue::index::skyline::ResourceVector;
use crate::queue::index::workers::{Load, Place, Worker};
use crate::queue::machine::Machine;
use crate::queue::scheduler::memory::AheadRoom;
use crate::queue::scheduler::proposed::Proposed;
use crate::types::{Fence, Incarnation, QueueName, WorkerId};

/// If at most this many workers have a tag, they are examined instead of searching all workers.
const TAGGED_WORKERS_MAX: usize = 8;

/// What the jobs of a lane require of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Demand<'a> {
    /// Suspects need a worker that has no other suspect.
    pub(super) is_suspect: bool,
    /// See [`Lane::size`].
    pub(super) size: &'a Size,
    pub(super) class: &'a Class,
    /// The queue of the commands, if a free worker names it.
    pub(super) queue: Option<&'a QueueName>,
}

impl<'a> Demand<'a> {
    pub(super) fn from_lane(machine: &Machine, lane: &'a Lane) -> Self {
        let Lane { queue, class, size, is_suspect, .. } = lane;
        Self { is_suspect: *is_suspect, size, class, queue: None }
            .with_queue_if_worker_names_it(machine, queue)
    }

    pub(super) fn with_queue_if_worker_names_it(
        self,
        machine: &Machine,
        queue: &'a QueueName,
    ) -> Self {
        let is_named = self.class.work == Work::Commands
            && machine.registry.queues_named_by_free_workers().contains_key(queue);
        Self { queue: is_named.then_some(queue), ..self }
    }

    /// Returns whether a worker accepts such jobs, and is large enough for the smallest.
    pub(super) fn is_met_by(self, machine: &Machine, worker: &Worker) -> bool {
        machine.registry.worker_accepts(worker, self.queue, self.class, self.size)
            && machine.fits_on_idle_worker(worker, self.size)
    }

    /// Returns the live workers that have one of the tags, if they are few.
    pub(super) fn tagged_workers_if_few(self, machine: &'a Machine) -> Option<Vec<&'a Worker>> {
        self.class.tags.as_slice().iter().find_map(|tag| {
            let all: Vec<&Worker> = machine
                .registry
                .live_workers_with_tag(tag)
                .take(TAGGED_WORKERS_MAX + 1)
                .map(|it| &**it)
                .collect();
            (all.len() <= TAGGED_WORKERS_MAX).then_some(all)
        })
    }
}

/// When a worker was last chosen. Proposals sort after all applied assignments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LastChosen {
    Applied(Fence),
    Proposed(u64),
}

/// A worker's rank, including proposals. A round never frees slots, so the rank can only get worse
/// during a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WorkerRank<'a> {
    load: Load,
    chosen: LastChosen,
    pub(super) worker: &'a WorkerId,
}

impl<'a> WorkerRank<'a> {
    /// Returns the rank without proposals, stopping attempts and extra slots, which only worsen it.
    pub(super) fn optimistic_rank(place: &'a Place) -> Self {
        let chosen = LastChosen::Applied(place.last_assigned);
        Self { load: place.load, chosen, worker: &place.worker }
    }
}

/// A worker that had a free slot when the round began.
#[derive(Debug)]
pub(super) struct Candidate<'a> {
    pub(super) worker: &'a Worker,
    pub(super) rank: WorkerRank<'a>,
    /// Whether the worker runs a suspect, or has been chosen for one.
    pub(super) has_suspect: bool,
    /// What proposals and reservations leave. The amounts are omitted if no job needs them.
    pub(super) room: WorkerCapacity,
    /// The sizes for which the worker is reserved.
    pub(super) reserved: Vec<Size>,
}

impl Candidate<'_> {
    pub(super) fn can_run_without_second_suspect(&self, demand: Demand<'_>) -> bool {
        !(demand.is_suspect && self.has_suspect)
    }

    /// Returns whether a job with this demand and size can start here.
    pub(super) fn can_start_job(&self, demand: Demand<'_>, point: &ResourceVector) -> bool {
        self.can_run_without_second_suspect(demand) && self.room.fits_vector(demand.size, point)
    }

    /// Takes the room for the proposal with this number.
    pub(super) fn allocate_capacity(&mut self, demand: Demand<'_>, size: &Size, number: u64) {
        self.has_suspect |= demand.is_suspect;
        self.room.subtract(size);
        self.rank.load.running += size.slots();
        self.rank.chosen = LastChosen::Proposed(number);
    }
}

/// The workers that a round has examined.
pub(super) struct Candidates<'a> {
    machine: &'a Machine,
    alive: &'a dyn Fn(&WorkerId, Incarnation) -> bool,
    proposed: &'a Proposed,
    has_sizes: bool,
    ahead: Vec<AheadRoom>,
    examined: BTreeMap<&'a WorkerId, Candidate<'a>>,
}

impl<'a> Candidates<'a> {
    pub(super) fn new(
        machine: &'a Machine,
        alive: &'a dyn Fn(&WorkerId, Incarnation) -> bool,
        proposed: &'a Proposed,
        has_sizes: bool,
        ahead: Vec<AheadRoom>,
    ) -> Self {
        Self { machine, alive, proposed, has_sizes, ahead, examined: BTreeMap::new() }
    }

    pub(super) fn is_alive(&self, worker: &Worker) -> bool {
        (self.alive)(&worker.id, worker.incarnation)
    }

    pub(super) fn get(&self, worker: &WorkerId) -> Option<&Candidate<'a>> {
        self.examined.get(worker)
    }

    pub(super) fn get_mut(&mut self, worker: &WorkerId) -> Option<&mut Candidate<'a>> {
        self.examined.get_mut(worker)
    }

    /// Returns `None` if the worker cannot be assigned a job in this round.
    pub(super) fn get_or_build_candidate(&mut self, worker: &'a Worker) -> Option<&Candidate<'a>> {
        #[cfg(test)]
        crate::queue::step_counter::count_one_step();
        if !self.examined.contains_key(&worker.id) {
            let candidate = self.build_candidate(worker)?;
            self.examined.insert(&worker.id, candidate);
        }
        self.examined.get(&worker.id)
    }

    fn build_candidate(&self, worker: &'a Worker) -> Option<Candidate<'a>> {
        if !worker.is_free() || !self.is_alive(worker) {
            return None;
        }
        let mut load = Load { running: self.machine.occupied_slots(worker), slots: worker.slots };
        let mut chosen = LastChosen::Applied(worker.last_assigned);
        let mut has_suspect =
            self.machine.indexes.running_suspects().find_on_worker(worker).is_some();
        let taken = self.proposed.for_worker(&worker.id, worker.incarnation);
        if let Some(taken) = taken {
            load.running += taken.slots;
            chosen = LastChosen::Proposed(taken.number);
            has_suspect |= taken.suspects > 0;
        }
        let mut free_slots = load.slots.saturating_sub(load.running);
        if let Some(ahead) = self.ahead.iter().find(|it| it.worker == worker.id) {
            (load.running, free_slots) = (ahead.held, ahead.room);
        }
        if free_slots == 0 {
            return None;
        }
        let mut room = if self.has_sizes {
            self.machine.free_capacity(worker)
        } else {
            WorkerCapacity::default()
        };
        taken.iter().flat_map(|taken| &taken.sizes).for_each(|size| room.subtract(size));
        room.slots = free_slots;
        let rank = WorkerRank { load, chosen, worker: &worker.id };
        Some(Candidate { worker, rank, has_suspect, room, reserved: Vec::new() })
    }
}

//! Reserves workers for sized jobs that have their turn and fit nowhere.
//!
//! For the rest of the round, other jobs can use only what such a job leaves over. It reserves the
//! worker that lacks least. That worker's shortfall cannot grow while it is reserved, so the
//! reservation moves only to a worker that is closer still.
//!
//! The attempts on that worker may never end. Once they have run for a while, the job therefore
//! also reserves the best worker whose attempts are less than half as old, and so on. Endless
//! attempts keep aging, so a worker that can empty is reserved in the end, and stays reserved.
//!
//! Choosing means comparing all workers. It is deferred until a start depends on the choice.

use crate::collections;
use crate::jobs::resources::Size;
use crate::queue::apply::resources::accounts::AvoidedWorkers;
use crate::queue::index::hardware::HardwareProfile;
use crate::queue::index::resources::WorkerCapacity;
use crate::queue::index::skyline::ResourceVector;
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::machine::Machine;
use crate::queue::scheduler::candidates::{Candidate, Candidates, Demand};
use crate::queue::scheduler::memory::{Firmness, RoundHints};
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{JobId, Millis, WorkerId};

/// A job reserves no further worker while the attempts in its way are younger than this.
pub(crate) const BLOCKER_AGE_MS_MIN: u64 = 5000;

/// Maximum number of a worker's jobs that are checked for a wait, or for a detachment.
const EXAMINED_MAX: usize = 64;

/// Up to this many free workers are compared in every round. See [`RoundHints`] for larger
/// clusters.
const COMPARED_MAX: usize = 32;

/// A worker that is kept for a sized job until the job fits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reservation {
    pub(crate) job: JobId,
    pub(crate) worker: WorkerId,
}

/// The kinds of worker that could run the jobs with one demand, if they were idle.
///
/// A job reserves only if some worker is large enough for it, but for no earlier job that reserves.
/// Otherwise every worker that empties would start an earlier job anyway. The number of
/// reservations therefore depends on the hardware, and not on the number of sizes.
pub(super) struct EligibleHardware<'a> {
    machine: &'a Machine,
    demand: Demand<'a>,
    tagged_workers: Option<Vec<&'a Worker>>,
    all: Vec<EligibleProfile<'a>>,
}

struct EligibleProfile<'a> {
    capacity: &'a WorkerCapacity,
    model: &'a HardwareProfile,
    /// Whether the model is large enough for a job that reserves.
    is_claimed: bool,
    /// Set once a suitable worker has been found.
    example: Option<&'a Worker>,
    /// Set once the model is known to have no suitable worker.
    is_unsuitable: bool,
}

impl<'a> EligibleHardware<'a> {
    pub(super) fn new(machine: &'a Machine, demand: Demand<'a>) -> Self {
        let suitable = machine.hardware_index().profiles().filter(|(capacity, model)| {
            #[cfg(test)]
            crate::queue::step_counter::count_one_step();
            capacity.fits(demand.size) && model.may_run(demand.class)
        });
        let known = |(capacity, model)| EligibleProfile {
            capacity,
            model,
            is_claimed: false,
            example: None,
            is_unsuitable: false,
        };
        let all = suitable.map(known).collect();
        Self { machine, demand, tagged_workers: demand.tagged_workers_if_few(machine), all }
    }

    /// Returns a worker that is large enough for a job. Unless `may_be_claimed`, it must be too
    /// small for the jobs that reserve already.
    pub(super) fn find_large_enough_worker(
        &mut self,
        candidates: &Candidates<'a>,
        point: &ResourceVector,
        may_be_claimed: bool,
        avoided: Option<AvoidedWorkers<'a>>,
    ) -> Option<&'a Worker> {
        let (machine, demand) = (self.machine, self.demand);
        let suits = |worker: &&Worker| {
            #[cfg(test)]
            crate::queue::step_counter::count_one_step();
            worker.state == WorkerState::Live
                && worker.intake.is_open()
                && demand.is_met_by(machine, worker)
                && candidates.is_alive(worker)
        };
        for known in &mut self.all {
            let is_excluded = known.is_unsuitable || known.is_claimed && !may_be_claimed;
            if is_excluded || !known.capacity.fits_vector(demand.size, point) {
                continue;
            }
            let names = &known.model.workers;
            let find = |wanted: &dyn Fn(&&Worker) -> bool| match &self.tagged_workers {
                Some(few) => few
                    .iter()
                    .copied()
                    .filter(|it| names.binary_search(&it.id).is_ok())
                    .find(wanted),
                None => {
                    names.iter().filter_map(|it| machine.worker(it)).map(|it| &**it).find(wanted)
                }
            };
            known.example = known.example.or_else(|| find(&suits));
            let Some(example) = known.example else {
                known.is_unsuitable = true;
                continue;
            };
            let found = match avoided.filter(|it| it.contains(example)) {
                Some(avoided) => find(&|it| !avoided.contains(it) && suits(it)),
                None => Some(example),
            };
            if found.is_some() {
                return found;
            }
        }
        None
    }

    /// Records that a job of this size reserves.
    pub(super) fn claim_hardware_large_enough_for(&mut self, size: &Size) {
        self.all.iter_mut().for_each(|known| known.is_claimed |= known.capacity.fits(size));
    }
}

/// A job whose workers have not been chosen yet.
struct PendingReservation<'a> {
    job: JobId,
    demand: Demand<'a>,
    size: Size,
    avoided: Option<AvoidedWorkers<'a>>,
}

impl PendingReservation<'_> {
    fn can_run_on(&self, machine: &Machine, worker: &Worker) -> bool {
        Demand { size: &self.size, ..self.demand }.is_met_by(machine, worker)
            && !self.avoided.is_some_and(|it| it.contains(worker))
    }

    /// A further reservation requires that some of every need is left. Jobs that wait for the same
    /// resource would otherwise reserve all slots between them.
    fn may_reserve(&self, candidate: &Candidate<'_>) -> bool {
        let room = &candidate.room;
        let has_rest = room.slots > 0 && self.size.needs.iter().all(|it| room.amount(it.0) > 0);
        candidate.can_run_without_second_suspect(self.demand)
            && (candidate.reserved.is_empty() || has_rest)
    }
}

/// The reservations of one round.
pub(super) struct Reservations<'a> {
    machine: &'a Machine,
    unresolved: Vec<PendingReservation<'a>>,
    resolved: Vec<Reservation>,
}

impl<'a> Reservations<'a> {
    pub(super) fn new(machine: &'a Machine) -> Self {
        Self { machine, unresolved: Vec::new(), resolved: Vec::new() }
    }

    pub(super) fn add(
        &mut self,
        job: JobId,
        demand: Demand<'a>,
        size: Size,
        avoided: Option<AvoidedWorkers<'a>>,
    ) {
        self.unresolved.push(PendingReservation { job, demand, size, avoided });
    }

    /// Returns whether the undecided reservations could keep a job from starting on a worker. If
    /// not, that start does not affect them either.
    pub(super) fn may_block_start(
        &self,
        candidate: &Candidate<'_>,
        demand: Demand<'_>,
        point: &ResourceVector,
    ) -> bool {
        let mut rest = None;
        for waiter in
            self.unresolved.iter().filter(|it| it.can_run_on(self.machine, candidate.worker))
        {
            if waiter.demand.is_suspect && demand.is_suspect {
                return true;
            }
            rest.get_or_insert_with(|| candidate.room.clone()).subtract(&waiter.size);
        }
        rest.is_some_and(|rest| !rest.fits_vector(demand.size, point))
    }

    /// Chooses the workers of the undecided reservations, and returns all reservations. `wanted` is
    /// a worker that another job is about to take.
    pub(super) fn resolve_pending_reservations(
        &mut self,
        candidates: &mut Candidates<'a>,
        memory: &mut RoundHints,
        wanted: Option<&'a Worker>,
    ) -> &[Reservation] {
        let machine = self.machine;
        let is_large = machine.registry.free_workers().len() > COMPARED_MAX;
        for waiter in std::mem::take(&mut self.unresolved) {
            let named = |name: &WorkerId| machine.worker(name).map(|it| &**it);
            let workers: Vec<&Worker> =
                match memory.workers_reserved_by(waiter.job).filter(|_| is_large) {
                    Some(names) => {
                        let other = wanted.filter(|it| !names.contains(&it.id));
                        names.iter().filter_map(named).chain(other).collect()
                    }
                    None => waiter.demand.tagged_workers_if_few(machine).unwrap_or_else(|| {
                        machine.registry.free().filter_map(|it| named(&it.worker)).collect()
                    }),
                };
            let chosen = choose_workers_to_reserve(machine, &waiter, &workers, candidates);
            if waiter.avoided.is_some() && !chosen.is_empty() {
                memory.make_reservation_firm(waiter.job, Firmness::Firm);
            }
            for worker in &chosen {
                if let Some(candidate) = candidates.get_mut(worker) {
                    candidate.room.subtract(&waiter.size);
                    candidate.has_suspect |= waiter.demand.is_suspect;
                    candidate.reserved.push(waiter.size.clone());
                    self.resolved.push(Reservation { job: waiter.job, worker: worker.clone() });
                }
            }
            if is_large {
                memory.set_reserved_workers(waiter.job, chosen, machine.now());
            }
        }
        &self.resolved
    }
}

/// Returns the workers that a job reserves.
fn choose_workers_to_reserve<'a>(
    machine: &Machine,
    waiter: &PendingReservation<'_>,
    workers: &[&'a Worker],
    candidates: &mut Candidates<'a>,
) -> Vec<WorkerId> {
    let mut ranked = Vec::new();
    for &worker in workers.iter().filter(|it| waiter.can_run_on(machine, it)) {
        let candidate =
            candidates.get_or_build_candidate(worker).filter(|it| waiter.may_reserve(it));
        ranked.extend(candidate.map(|it| (it.room.shortfall_ppm(&waiter.size), &worker.id)));
    }
    collections::sort_by(&mut ranked, Ord::cmp);
    let (mut chosen, mut below_ms) = (Vec::new(), u64::MAX);
    for candidate in ranked.into_iter().filter_map(|(_, worker)| candidates.get(worker)) {
        let age_ms = oldest_blocking_attempt_age_ms(machine, candidate, &waiter.size);
        if age_ms < below_ms && reservable_capacity(machine, candidate.worker).fits(&waiter.size) {
            chosen.push(candidate.worker.id.clone());
            if age_ms < BLOCKER_AGE_MS_MIN || is_planted(Bug::ReservationPinned) {
                break;
            }
            below_ms = age_ms / 2;
        }
    }
    chosen
}

/// Returns the age of the oldest attempt that must end before a job fits, if the youngest attempts
/// end first.
fn oldest_blocking_attempt_age_ms(
    machine: &Machine,
    candidate: &Candidate<'_>,
    size: &Size,
) -> u64 {
    let mut room = machine.total_capacity(candidate.worker);
    candidate.reserved.iter().for_each(|size| room.subtract(size));
    let mut jobs = candidate.worker.running.values().filter_map(|id| machine.job(*id));
    let blocker = jobs.find(|job| {
        room.subtract(&job.slots_and_needs());
        !room.fits(size)
    });
    let started =
        blocker.and_then(|job| job.run.as_ref()).map(|run| machine.attempt_start_log_time(run));
    let since = started.or_else(|| earliest_detach_time(machine, candidate.worker));
    since.map_or(0, |at| machine.now().since(at))
}

/// Returns since when detached attempts hold a part of a worker. Their leases may last for days.
fn earliest_detach_time(machine: &Machine, worker: &Worker) -> Option<Millis> {
    let detached = machine.leases.jobs_detached_from(&worker.id, None).take(EXAMINED_MAX);
    let sized = detached.filter(|job| machine.allocations().grant_of(*job).is_some());
    sized.filter_map(|job| Some(machine.leases.detachment(job)?.at_ms)).min()
}

/// Returns what a reservation can collect on a worker. A job that waits for another job keeps what
/// it holds, because the reservation could keep that other job from starting.
fn reservable_capacity(machine: &Machine, worker: &Worker) -> WorkerCapacity {
    let mut room = machine.total_capacity(worker);
    for job in worker.running.values().take(EXAMINED_MAX).filter_map(|it| machine.job(*it)) {
        let awaited = job.constraints().awaits_job.and_then(|id| machine.job(id));
        if awaited.is_some_and(|awaited| !awaited.status.is_final()) {
            room.subtract(&job.slots_and_needs());
        }
    }
    room
}

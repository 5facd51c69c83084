//! Chooses the jobs that full workers receive ahead of their slots.
//!
//! This is an ordinary round, in which only the workers that have asked have room. Priorities,
//! turns and the choice of the least loaded worker therefore apply as usual. The round ends at the
//! first job that cannot go ahead. That job would otherwise starve, because a worker that is
//! refilled beyond its slots never has a free one.

use crate::jobs::command::Pair;
use crate::queue::index::workers::Worker;
use crate::queue::machine::Machine;
use crate::queue::scheduler::Choice;
use crate::queue::scheduler::memory::{AheadRoom, RoundHints};
use crate::queue::scheduler::proposed::Proposed;
use crate::queue::scheduler::round::Round;
use crate::types::{AHEAD_MAX, Incarnation, WorkerId};

/// A worker's request to hold this many jobs beyond its slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AheadRequest {
    pub(crate) worker: WorkerId,
    pub(crate) incarnation: Incarnation,
    pub(crate) jobs: u32,
}

/// Chooses at most `max` jobs for the workers that have asked. `proposed` must include the result
/// of an ordinary round on `machine`, so that no suitable worker has a free slot left.
pub(crate) fn schedule_ahead(
    mut machine: Machine,
    alive: &dyn Fn(&WorkerId, Incarnation) -> bool,
    proposed: &Proposed,
    memory: &RoundHints,
    requests: &[AheadRequest],
    max: usize,
) -> Vec<Pair> {
    let mut rooms: Vec<AheadRoom> =
        requests.iter().filter_map(|it| room_for(&machine, proposed, it)).collect();
    // The indexes list only workers with a free slot.
    for AheadRoom { worker, .. } in &rooms {
        let Some(worker) = machine.worker(worker) else { continue };
        let emptied = Worker { running: Default::default(), ..Worker::clone(worker) };
        machine.registry.put(emptied);
    }
    let mut pairs = Vec::new();
    while pairs.is_empty() && !rooms.is_empty() {
        let mut memory = memory.for_round_ahead(rooms.clone());
        let has_asked = |worker: &WorkerId, incarnation| {
            rooms.iter().any(|it| it.worker == *worker) && alive(worker, incarnation)
        };
        let mut round = Round::new(&machine, &has_asked, proposed, &mut memory, &[]);
        let may_go = |job| machine.job(job).is_some_and(|job| machine.may_go_ahead(job));
        let blocker = loop {
            match round.assign_or_reserve_next().filter(|_| pairs.len() < max) {
                Some(Choice::Start(pair)) if may_go(pair.job) => pairs.push(pair),
                Some(Choice::Start(Pair { job, .. }) | Choice::Reserve(job)) => break job,
                None => return pairs,
            }
        };
        drop(round);
        // Workers that could not run the blocker have other jobs' turns.
        let (Some(blocker), count) = (machine.job(blocker), rooms.len()) else { break };
        rooms.retain(|it| {
            machine.worker(&it.worker).is_some_and(|it| !machine.worker_accepts_job(it, blocker))
        });
        if rooms.len() == count {
            break;
        }
    }
    pairs
}

/// Returns `None` for a worker that has a free slot, or already holds what it has asked for.
fn room_for(machine: &Machine, proposed: &Proposed, request: &AheadRequest) -> Option<AheadRoom> {
    let AheadRequest { worker: id, incarnation, jobs } = request;
    let worker = machine.worker(id).filter(|worker| {
        worker.incarnation == *incarnation && !machine.has_attempt_with_several_slots(worker)
    })?;
    let held = machine.slots_held_by(worker)
        + proposed.for_worker(id, *incarnation).map_or(0, |it| it.slots);
    let room = (*jobs).min(AHEAD_MAX).checked_sub(held.checked_sub(worker.slots)?)?;
    (room > 0).then(|| AheadRoom { worker: id.clone(), held, room })
}

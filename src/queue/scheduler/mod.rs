//! Chooses workers for ready jobs. The leader runs a *round* when something has changed.
//!
//! A round only reads the state machine. The leader proposes the resulting pairs of job and worker
//! as one `AssignJob` entry. Applying that entry checks each pair again, and skips those that no
//! longer fit. [`Proposed`] has the pairs that are not applied yet, so that the next round counts
//! them. [`schedule`] states the order of jobs, and the cost of a round.
//!
//! # Terms
//!
//! | term | meaning |
//! |---|---|
//! | class | commands, or one queue's payloads, with the tags that a worker must have |
//! | size | a job's slots and resources; a *plain* job needs only one slot |
//! | suspect | a job that may be crashing its workers; a worker runs at most one |
//! | rank | the inverted priority: 0 is the most urgent |
//! | lane | the key of a line: queue, rank, class, rounded size, and whether it is for suspects |
//! | line | one lane's ready jobs in commit order, and its groups that may start a job |
//! | turn | a place in the rotation; whatever has waited longest since its last start goes first |
//! | demand | what the jobs of a lane require of a worker |
//! | pool | the free workers that meet one demand |
//! | backlog | the lines of one queue at one rank |
//! | quota | what remains of the limits and rates of a queue and its groups |
//! | room | the slots and resources that a worker has (`WorkerCapacity`) |
//! | point | a size or a room as an array of numbers (`ResourceVector`) |
//! | skyline | the smallest sizes of some jobs, or the largest rooms of some workers |
//!
//! If no point of a skyline fits, a search skips that whole part of an index.
//!
//! # One round
//!
//! 1. `Round::new` lists the demands that free workers may meet, and makes a pool for each. It puts
//!    each pool's first line into a heap, which is ordered by rank and then by turn.
//! 2. `Round::assign_or_reserve_next` takes the first line. If no worker of its pool is usable, the
//!    round drops all of that pool's lines. Otherwise it opens the queue's `Backlog` with its
//!    `Quota`, and puts the backlog and the pool's next line into the heap.
//! 3. When a backlog is first, it chooses the job whose turn it is. `FreeWorkers` finds the least
//!    loaded worker on which the job fits, preferring one that has not returned the job.
//! 4. A sized job that fits nowhere *reserves* a worker instead. For the rest of the round, other
//!    jobs get only what it leaves over, so small jobs cannot starve it.
//! 5. Steps 2 to 4 repeat until the heap is empty or the entry is full.
//!
//! `RoundHints` carries hints between rounds: the turns of overtaken jobs, reserved workers, and
//! returns. It is not replicated.
//!
//! [`place`] is a shortcut for new jobs that would overtake no other. It chooses their workers
//! before the submit is applied, so that both entries replicate together. `schedule_ahead` follows
//! a round, and gives plain jobs to full workers that have asked for more.

mod ahead;
mod backlog;
mod candidates;
mod fair_share;
mod last_slot;
mod memory;
mod open_line;
mod points;
mod proposed;
mod quota;
mod reservations;
mod returns;
mod round;
mod workers;

use crate::collections;
use crate::jobs::command::Pair;
use crate::jobs::job::{Body, NewJob};
use crate::jobs::options::Options;
use crate::jobs::resources::Size;
use crate::queue::index::ready_lines::{Class, Work};
use crate::queue::index::skyline::ResourceVector;
use crate::queue::machine::Machine;
use crate::queue::scheduler::candidates::Demand;
use crate::queue::scheduler::memory::Firmness;
use crate::queue::scheduler::round::Round;
use crate::queue::scheduler::workers::FreeWorkers;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{ASSIGNMENTS_PER_ENTRY_MAX, Incarnation, JobId, WorkerId};

pub(crate) use crate::queue::scheduler::ahead::{AheadRequest, schedule_ahead};
pub(in crate::queue) use crate::queue::scheduler::fair_share::{
    is_larger_than_running_jobs, is_much_larger,
};
pub(in crate::queue) use crate::queue::scheduler::last_slot::SlotReservations;
pub(crate) use crate::queue::scheduler::memory::RoundHints;
pub use crate::queue::scheduler::proposed::Proposed;
pub(crate) use crate::queue::scheduler::reservations::{BLOCKER_AGE_MS_MIN, Reservation};

static PLAIN: Size = Size::PLAIN;

/// What the scheduler does for the job whose turn it is.
enum Choice {
    Start(Pair),
    Reserve(JobId),
}

/// Chooses workers for at most `max` pending jobs. The result always fits in one entry.
///
/// Jobs are considered by priority. Within a priority, queues take turns. Within a queue, groups
/// take turns, and the jobs without a group count as one group. Each group starts its oldest job.
/// Among owners, the one with the fewest running jobs goes first. If that job needs a shared
/// resource, the owner who holds least of it gets the start (see `fair_share.rs`).
///
/// A job is skipped if its queue or group is blocked, or if no suitable live worker has room for
/// it. A skipped job blocks other jobs only in an ordered group, or if a worker or the last slot of
/// a limit is reserved for it. A worker that has a suspect is not suitable for another one.
///
/// Each job goes to the least loaded suitable worker, counting proposed assignments. Ties go to
/// the least recently chosen worker, and then are broken by name. A job avoids the workers that
/// have returned it, unless it fits on no other. It never goes to a worker that has just failed to
/// confirm its owner's account (see `apply/resources/accounts.rs`).
///
/// A round without ready jobs or free slots costs a few index lookups. Otherwise each proposed job
/// costs about one lookup, as does each class that a worker can accept now. Each new assignment
/// costs a few lookups. Workers, queues and groups are examined lazily, in order. Blocked groups,
/// and jobs that no free worker can run, cost nothing, whatever their sizes. Waiting suspects cost
/// one lookup for each free worker that already has a suspect.
#[must_use]
pub fn schedule(
    machine: &Machine,
    alive: &dyn Fn(&WorkerId, Incarnation) -> bool,
    proposed: &Proposed,
    max: usize,
) -> Vec<Pair> {
    schedule_with_hints(machine, alive, proposed, &mut RoundHints::default(), max)
}

/// Like [`schedule`], for a leader that remembers its earlier rounds.
pub(crate) fn schedule_with_hints(
    machine: &Machine,
    alive: &dyn Fn(&WorkerId, Incarnation) -> bool,
    proposed: &Proposed,
    memory: &mut RoundHints,
    max: usize,
) -> Vec<Pair> {
    let most = max.min(usize::try_from(ASSIGNMENTS_PER_ENTRY_MAX).unwrap_or(usize::MAX));
    let mut pairs = Vec::new();
    if machine.indexes.lines().is_empty() || machine.registry.offers().is_empty() {
        return pairs;
    }
    let mut round = Round::new(machine, alive, proposed, memory, &[]);
    while pairs.len() < most {
        match round.assign_or_reserve_next() {
            Some(Choice::Start(pair)) => pairs.push(pair),
            // Reservations matter only to the starts that follow them.
            Some(Choice::Reserve(_)) if round.may_start_any_job() => {}
            Some(Choice::Reserve(_)) | None => break,
        }
    }
    pairs
}

/// Returns the reservations of a round in which every worker is alive, and whether `job` is still
/// waiting after that round.
pub(crate) fn simulate_reservations(machine: &Machine, job: JobId) -> (Vec<Reservation>, bool) {
    let (all, is_waiting) = simulate_round(machine, job, RoundHints::for_explanation());
    let has_owner = machine.job(job).is_some_and(|it| it.fair_share_owner().is_some());
    if is_waiting || all.is_empty() || !has_owner {
        return (all, is_waiting);
    }
    // The job could start, but is still pending. Only the leader knows which reservations are firm.
    let mut memory = RoundHints::for_explanation();
    for reservation in &all {
        let job = machine.job(reservation.job);
        let firmness = match job.is_some_and(|it| is_larger_than_running_jobs(it, machine)) {
            true => Firmness::TakenOver,
            false => Firmness::IdlesSharedResource,
        };
        memory.make_reservation_firm(reservation.job, firmness);
    }
    simulate_round(machine, job, memory)
}

fn simulate_round(
    machine: &Machine,
    job: JobId,
    mut memory: RoundHints,
) -> (Vec<Reservation>, bool) {
    let is_alive = |worker: &WorkerId, _| !machine.is_worker_draining(worker);
    let proposed = Proposed::default();
    let mut round = Round::new(machine, &is_alive, &proposed, &mut memory, &[]);
    let mut is_waiting = true;
    for _ in 0..ASSIGNMENTS_PER_ENTRY_MAX {
        match round.assign_or_reserve_next() {
            Some(Choice::Start(pair)) => is_waiting &= pair.job != job,
            Some(Choice::Reserve(_)) => {}
            None => break,
        }
    }
    let all = round.into_workers().resolve_reservations().to_vec();
    (all, is_waiting)
}

/// Chooses workers for jobs whose submit has not been applied yet. Returns `None` unless every job
/// gets a worker. To avoid overtaking waiting jobs, the jobs must have no option that affects
/// scheduling, and their queues must have no rules or waiting jobs. They get only what reservations
/// leave over.
#[must_use]
pub fn place(
    machine: &Machine,
    alive: &dyn Fn(&WorkerId, Incarnation) -> bool,
    proposed: &Proposed,
    jobs: &[NewJob],
) -> Option<Vec<Pair>> {
    preassign_with_hints(machine, alive, proposed, &mut RoundHints::default(), jobs)
}

/// Returns `false` in the common cases in which [`place`] finds no workers.
pub(crate) fn may_preassign(machine: &Machine, jobs: &[NewJob]) -> bool {
    // A round alternates between queues, so it would start their jobs in another order.
    let is_neutral = |job: &NewJob| {
        jobs.first().is_some_and(|first| first.queue == job.queue)
            && job.options.as_deref().is_none_or(Options::are_scheduling_neutral)
    };
    !machine.registry.offers().is_empty()
        && (!any_job_has_options(jobs) || jobs.iter().all(is_neutral))
}

fn any_job_has_options(jobs: &[NewJob]) -> bool {
    jobs.iter().any(|job| job.options.is_some())
}

/// Like [`place`], for a leader that remembers its earlier rounds.
pub(crate) fn preassign_with_hints(
    machine: &Machine,
    alive: &dyn Fn(&WorkerId, Incarnation) -> bool,
    proposed: &Proposed,
    memory: &mut RoundHints,
    jobs: &[NewJob],
) -> Option<Vec<Pair>> {
    let offers = machine.registry.offers();
    let most = usize::try_from(ASSIGNMENTS_PER_ENTRY_MAX).unwrap_or(usize::MAX);
    if !may_preassign(machine, jobs) || jobs.len() > most {
        return None;
    }
    let mut classes = Vec::with_capacity(jobs.len());
    for job in jobs {
        let queue = machine.indexes.queues().get(&job.queue);
        let is_free = queue.is_none_or(|it| it.rules.is_none() && it.counts.waiting() == 0);
        let work = match job.body {
            Body::Command(_) => Work::Commands,
            Body::Payload(_) => Work::Payloads(job.queue.clone()),
        };
        // A job whose id is already known or proposed may already have an assignment.
        let is_new = machine.is_new(job) && proposed.proposal_number_of(job.id).is_none();
        if !is_new || !is_free || !offers.contains_key(&work) {
            return None;
        }
        classes.push(Class::untagged(work));
    }
    let of_jobs = jobs.iter().zip(&classes).map(|(job, class)| {
        // A new job is never a suspect.
        Demand { is_suspect: false, size: &PLAIN, class, queue: None }
            .with_queue_if_worker_names_it(machine, &job.queue)
    });
    let mut demands: Vec<Demand<'_>> = Vec::new();
    for demand in of_jobs.clone() {
        if !demands.contains(&demand) {
            demands.push(demand);
        }
    }
    collections::sort_by(&mut demands, Ord::cmp);
    let has_sizes = !machine.indexes.size_counts().is_empty();
    // A slot may have become free for another queue since the last round.
    let has_rivals = has_sizes || !machine.indexes.lines().is_empty() && any_job_has_options(jobs);
    let mut workers = if has_rivals && !is_planted(Bug::PlaceIgnoresReservation) {
        let mut round = Round::new(machine, alive, proposed, memory, &demands);
        while let Some(choice) = round.assign_or_reserve_next() {
            if matches!(choice, Choice::Start(_)) {
                return None;
            }
        }
        round.into_workers()
    } else {
        FreeWorkers::new(machine, alive, proposed, memory, demands.into_iter())
    };
    let mut pairs = Vec::with_capacity(jobs.len());
    for (job, demand) in jobs.iter().zip(of_jobs) {
        let pool = workers.pool_index_of(demand)?;
        let worker =
            workers.least_loaded_fitting_worker(pool, &ResourceVector::from_size(&PLAIN))?;
        workers.allocate_capacity(pool, worker, &PLAIN)?;
        pairs.push(Pair {
            job: job.id,
            worker: worker.id.clone(),
            incarnation: worker.incarnation,
        });
    }
    Some(pairs)
}

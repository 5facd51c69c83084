//! Assigns jobs to workers. The scheduler is a pure function that the leader calls.

mod backlog;
mod last_slot;
mod proposed;
mod quota;
mod workers;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Bound;

use crate::jobs::command::Pair;
use crate::jobs::job::{Body, NewJob};
use crate::jobs::options::PRIORITY_MAX;
use crate::jobs::resources::Size;
use crate::queue::index::ready_lines::{Class, Fronts, Lane, Line, Position, Work};
use crate::queue::index::sorted_map::Iter;
use crate::queue::index::worker_classes::offered;
use crate::queue::machine::Machine;
use crate::queue::scheduler::backlog::{Backlog, Key, Recency};
use crate::queue::scheduler::quota::Quota;
use crate::queue::scheduler::workers::{Demand, Workers};
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{ASSIGNMENTS_PER_ENTRY_MAX, Incarnation, JobId, QueueName, WorkerId};

pub(in crate::queue) use crate::queue::scheduler::last_slot::LastSlots;
pub use crate::queue::scheduler::proposed::Proposed;

static PLAIN: Size = Size::PLAIN;

/// Chooses workers for at most `max` pending jobs. The result always fits in one entry.
///
/// Jobs are considered by priority. Within a priority, queues take turns. Within a queue, groups
/// take turns, and the jobs without a group count as one group. Each group starts its oldest job.
///
/// A job is skipped if its queue or group is blocked, or if no suitable live worker has room for
/// it. A skipped job blocks other jobs only in an ordered group, or if a worker or the last slot of
/// a limit is reserved for it. A worker that has a suspect is not suitable for another one.
///
/// Each job goes to the least loaded suitable worker, counting proposed assignments. Ties go to
/// the least recently chosen worker, and then are broken by name.
///
/// A round without ready jobs or free slots costs a few index lookups. Otherwise each proposed job
/// costs about one lookup, as does each class that a worker can accept now. Each new assignment
/// costs a few lookups. Workers, queues and groups are examined lazily, in order. Blocked groups,
/// and jobs that no free worker can run, cost nothing. Waiting suspects cost one lookup for each
/// free worker that already has a suspect, and each size of waiting jobs one for each free worker.
#[must_use]
pub fn schedule(
    machine: &Machine,
    alive: &dyn Fn(&WorkerId, Incarnation) -> bool,
    proposed: &Proposed,
    max: usize,
) -> Vec<Pair> {
    let most = max.min(usize::try_from(ASSIGNMENTS_PER_ENTRY_MAX).unwrap_or(usize::MAX));
    let mut pairs = Vec::new();
    let ready = machine.indexes.ready();
    let has_no_jobs =
        ready.fronts().is_empty() && ready.other_fronts().is_empty() && ready.wide().is_empty();
    if has_no_jobs || machine.registry.offers().is_empty() {
        return pairs;
    }
    let mut run = Round::new(machine, alive, proposed);
    while pairs.len() < most {
        match run.next_choice() {
            Some(Choice::Start(pair)) => pairs.push(pair),
            Some(Choice::Reserve(_)) => {}
            None => break,
        }
    }
    pairs
}

/// What the scheduler does for the job whose turn it is.
enum Choice {
    Start(Pair),
    Reserve(Reservation),
}

/// A worker that is kept for a sized job until the job fits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reservation {
    pub(crate) job: JobId,
    pub(crate) worker: WorkerId,
}

/// Returns the reservations of a round in which every worker is alive, and whether `job` is still
/// waiting after that round.
pub(crate) fn reservations(machine: &Machine, job: JobId) -> (Vec<Reservation>, bool) {
    let is_alive = |worker: &WorkerId, _| !machine.is_worker_draining(worker);
    let proposed = Proposed::default();
    let mut round = Round::new(machine, &is_alive, &proposed);
    let (mut all, mut is_waiting) = (Vec::new(), true);
    for _ in 0..ASSIGNMENTS_PER_ENTRY_MAX {
        match round.next_choice() {
            Some(Choice::Start(pair)) => is_waiting &= pair.job != job,
            Some(Choice::Reserve(reservation)) => all.push(reservation),
            None => break,
        }
    }
    (all, is_waiting)
}

/// Returns whether a waiting job could have reserved a worker.
fn may_be_reserved(machine: &Machine, worker: &WorkerId) -> bool {
    if machine.indexes.sizes().is_empty() || is_planted(Bug::PlaceIgnoresReservation) {
        return false;
    }
    let ready = machine.indexes.ready();
    let mut sizes = ready.other_fronts().keys().map(|(_, size)| size).filter(|it| !it.is_plain());
    !ready.wide().is_empty()
        || machine
            .worker(worker)
            .is_some_and(|it| sizes.any(|size| machine.is_large_enough(it, size)))
}

/// Chooses workers for jobs whose submit has not been applied yet. Returns `None` unless every job
/// gets a worker. To avoid overtaking waiting jobs, the jobs must have no options, and their queues
/// must have no rules or waiting jobs. No worker must be large enough for a waiting sized job.
#[must_use]
pub fn place(
    machine: &Machine,
    alive: &dyn Fn(&WorkerId, Incarnation) -> bool,
    proposed: &Proposed,
    jobs: &[NewJob],
) -> Option<Vec<Pair>> {
    let offers = machine.registry.offers();
    let most = usize::try_from(ASSIGNMENTS_PER_ENTRY_MAX).unwrap_or(usize::MAX);
    if offers.is_empty() || jobs.len() > most {
        return None;
    }
    let mut classes: Vec<Class> = Vec::new();
    let mut of_jobs = Vec::with_capacity(jobs.len());
    for job in jobs {
        let queue = machine.indexes.queues().get(&job.queue);
        let is_free = queue.is_none_or(|it| it.rules.is_none() && it.counts.waiting() == 0);
        let work = match job.body {
            Body::Command(_) => Work::Commands,
            Body::Payload(_) => Work::Payloads(job.queue.clone()),
        };
        // A job whose id is already known or proposed may already have an assignment.
        let is_new = machine.is_new(job) && proposed.number_of(job.id).is_none();
        if !is_new || job.options.is_some() || !is_free || !offers.contains_key(&work) {
            return None;
        }
        let known = classes.iter().position(|class| class.work == work);
        of_jobs.push(known.unwrap_or(classes.len()));
        if known.is_none() {
            classes.push(Class::untagged(work));
        }
    }
    // A new job is never a suspect.
    let demands = classes.iter().map(|class| Demand { is_suspect: false, size: &PLAIN, class });
    let mut workers = Workers::new(machine, alive, proposed, demands);
    let pair = |(job, pool): (&NewJob, usize)| {
        let worker = workers.best(pool).filter(|it| !may_be_reserved(machine, it))?;
        let (incarnation, _) = workers.take_slot(pool, &worker)?;
        Some(Pair { job: job.id, worker, incarnation })
    };
    jobs.iter().zip(of_jobs).map(pair).collect()
}

/// A candidate for the next start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Head<'a> {
    /// An unopened line of the class with this pool.
    Front(usize, &'a QueueName),
    /// An opened backlog.
    Open(&'a QueueName),
}

/// A queue that this round has examined.
struct OpenQueue<'a> {
    quota: Quota<'a>,
    /// The backlogs that were opened, each with its rank.
    backlogs: Vec<(u8, Backlog<'a>)>,
}

/// One run of the scheduler.
struct Round<'a> {
    machine: &'a Machine,
    alive: &'a dyn Fn(&WorkerId, Incarnation) -> bool,
    proposed: &'a Proposed,
    workers: Workers<'a>,
    /// The unexamined lines of each pool, in turn order. Wide queues are opened at the start.
    fronts: Vec<Option<Iter<'a, Position, QueueName>>>,
    queues: BTreeMap<&'a QueueName, OpenQueue<'a>>,
    /// The candidates, by rank and key. There is one for each open backlog, and one for each pool
    /// that has unexamined lines. A backlog's key is a lower bound until it is refreshed.
    heads: BinaryHeap<Reverse<((u8, Key), Head<'a>)>>,
}

impl<'a> Round<'a> {
    /// Starts a round over all ready jobs.
    fn new(
        machine: &'a Machine,
        alive: &'a dyn Fn(&WorkerId, Incarnation) -> bool,
        proposed: &'a Proposed,
    ) -> Self {
        let demands_of = |fronts: &'a Fronts, is_suspect: bool, size: &'a Size| {
            offered(&machine.registry, |from| {
                let (class, lines) = fronts.range::<_, Class>((from, Bound::Unbounded)).next()?;
                Some((class, Some(lines)))
            })
            .into_iter()
            .map(move |(class, lines)| (Demand { is_suspect, size, class }, lines))
        };
        let ready = machine.indexes.ready();
        let may_fit = |size: &Size| {
            let mut free = machine.registry.free().filter_map(|it| machine.worker(&it.worker));
            size.is_plain() || free.any(|worker| machine.is_large_enough(worker, size))
        };
        let mut demands: Vec<_> = demands_of(ready.fronts(), false, &PLAIN).collect();
        for ((is_suspect, size), fronts) in ready.other_fronts() {
            if may_fit(size) {
                demands.extend(demands_of(fronts, *is_suspect, size));
            }
        }
        let wide = wide_backlogs(machine, may_fit);
        if !wide.is_empty() {
            demands.extend(wide.iter().flatten().map(|&(lane, _)| (Demand::of(lane), None)));
            // The sort is stable, so a demand keeps its fronts.
            demands.sort_by_key(|(demand, _)| *demand);
            demands.dedup_by_key(|(demand, _)| *demand);
        }
        let mut round = Self {
            machine,
            alive,
            proposed,
            workers: Workers::new(machine, alive, proposed, demands.iter().map(|(it, _)| *it)),
            fronts: demands.iter().map(|&(_, lines)| Some(lines?.iter())).collect(),
            queues: BTreeMap::new(),
            heads: BinaryHeap::new(),
        };
        (0..demands.len()).for_each(|pool| round.next_front(pool));
        for lines in wide {
            let first = lines.iter().filter_map(|&(lane, line)| Some((line.front()?, &lane.queue)));
            if let Some((position, queue)) = first.min() {
                round.open(queue, key_of(position), || lines.into_iter());
            }
        }
        round
    }

    /// Adds a pool's next line to `heads`.
    fn next_front(&mut self, pool: usize) {
        let fronts = self.fronts.get_mut(pool).and_then(Option::as_mut);
        if let Some((position, queue)) = fronts.and_then(Iterator::next) {
            self.heads.push(Reverse((key_of(*position), Head::Front(pool, queue))));
        }
    }

    /// Opens a queue's backlog at the rank in `key`, unless it is already open.
    fn open<I: Iterator<Item = (&'a Lane, &'a Line)>>(
        &mut self,
        name: &'a QueueName,
        key: (u8, Key),
        lines: impl FnOnce() -> I,
    ) {
        let (machine, proposed, (rank, _)) = (self.machine, self.proposed, key);
        let queue = self.queues.entry(name).or_insert_with(|| OpenQueue {
            quota: Quota::new(machine, proposed, name, LastSlots::new(machine, self.alive)),
            backlogs: Vec::with_capacity(1),
        });
        if !queue.quota.is_exhausted() && queue.backlogs.iter().all(|(open, _)| *open != rank) {
            queue.backlogs.push((rank, Backlog::new(machine, proposed, &self.workers, lines())));
            self.heads.push(Reverse((key, Head::Open(name))));
        }
    }

    /// Chooses the next job and its worker.
    fn next_choice(&mut self) -> Option<Choice> {
        while let Some(Reverse((key @ (rank, _), head))) = self.heads.pop() {
            match head {
                // If the pool has no suitable worker, all its lines are dropped from the round.
                Head::Front(pool, _)
                    if self.workers.best(pool).is_none()
                        && self.workers.reservable(pool).is_none() => {}
                Head::Front(pool, queue) => {
                    self.next_front(pool);
                    let all = self.machine.indexes.lines();
                    self.open(queue, key, || {
                        let lines = all.range(Lane::first_at(queue.clone(), rank)..);
                        lines.take_while(move |(lane, _)| lane.queue == *queue && lane.rank == rank)
                    });
                }
                Head::Open(queue) => {
                    let OpenQueue { quota, backlogs } = self.queues.get_mut(queue)?;
                    let (_, backlog) = backlogs.iter_mut().find(|(open, _)| *open == rank)?;
                    let Some(current) = backlog.refresh(quota, &mut self.workers) else { continue };
                    let key = (rank, current);
                    let is_next = self.heads.peek().is_none_or(|Reverse((next, _))| key <= *next);
                    self.heads.push(Reverse((key, head)));
                    if is_next {
                        return backlog.take(quota, &mut self.workers);
                    }
                }
            }
        }
        None
    }
}

fn key_of(position: Position) -> (u8, Key) {
    (position.rank, (Recency::Applied(position.turn), position.sequence))
}

/// Returns the lines of wide queues that free workers may be able to serve, grouped by queue and
/// priority. No group of lines is empty.
fn wide_backlogs(machine: &Machine, may_fit: impl Fn(&Size) -> bool) -> Vec<Vec<(&Lane, &Line)>> {
    let mut backlogs = Vec::new();
    for queue in machine.indexes.wide().keys() {
        for rank in 0..=PRIORITY_MAX {
            let is_here = |lane: &Lane| lane.queue == *queue && lane.rank == rank;
            let next = |from: Bound<&Class>| {
                let start = match from {
                    Bound::Unbounded => Lane::first_at(queue.clone(), rank),
                    Bound::Included(class) | Bound::Excluded(class) => {
                        Lane::first_in(queue.clone(), rank, class.clone())
                    }
                };
                let mut rest = machine.indexes.lines().range(start..);
                let first = rest.find(|(it, _)| !is_here(it) || Bound::Excluded(&it.class) != from);
                let first @ (lane, _) = first.filter(|(it, _)| is_here(it))?;
                let others = rest.take_while(move |(it, _)| it.has_class_of(lane));
                Some((&lane.class, std::iter::once(first).chain(others)))
            };
            let lines = offered(&machine.registry, next).into_iter().flat_map(|(_, lines)| lines);
            let lines: Vec<_> = lines.filter(|(lane, _)| may_fit(&lane.size)).collect();
            if !lines.is_empty() {
                backlogs.push(lines);
            }
        }
    }
    backlogs
}

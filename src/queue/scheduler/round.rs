//! One run of the scheduler, which visits priorities and queues in the order of their turns.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::ops::Bound;

use crate::collections::{self, CollectExt};
use crate::jobs::options::PRIORITY_MAX;
use crate::jobs::resources::Size;
use crate::queue::index::hardware::next_size_past_unknown_resource;
use crate::queue::index::ready_lines::{Class, Fronts, Lane, Line, Position, Turn};
use crate::queue::index::skyline::ResourceVector;
use crate::queue::index::sorted_map::{Iter, Ordered};
use crate::queue::index::worker_classes::assignable_job_classes;
use crate::queue::machine::Machine;
use crate::queue::scheduler::backlog::Backlog;
use crate::queue::scheduler::candidates::Demand;
use crate::queue::scheduler::last_slot::SlotReservations;
use crate::queue::scheduler::memory::RoundHints;
use crate::queue::scheduler::open_line::{Key, Recency};
use crate::queue::scheduler::points::{LineSizes, minimal_job_sizes};
use crate::queue::scheduler::proposed::Proposed;
use crate::queue::scheduler::quota::Quota;
use crate::queue::scheduler::workers::FreeWorkers;
use crate::queue::scheduler::{Choice, PLAIN};
use crate::types::{Incarnation, QueueName, WorkerId};

static NO_NAMES: BTreeSet<String> = BTreeSet::new();

/// The open lines that have one demand, in turn order.
type Listed<'a> = Option<&'a Ordered<Position, QueueName>>;

/// A candidate for the next start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum StartCandidate<'a> {
    /// An unopened line of the class with this pool.
    Front(usize, &'a QueueName),
    /// A job of this pool that has kept its turn.
    Kept(usize, &'a QueueName),
    /// An opened backlog.
    Open(&'a QueueName),
}

/// A queue that this round has examined.
struct VisitedQueue<'a> {
    quota: Quota<'a>,
    /// The backlogs that were opened, each with its rank.
    backlogs: Vec<(u8, Backlog<'a>)>,
}

/// The state of one run.
pub(super) struct Round<'a> {
    machine: &'a Machine,
    alive: &'a dyn Fn(&WorkerId, Incarnation) -> bool,
    proposed: &'a Proposed,
    workers: FreeWorkers<'a>,
    /// The demand of each pool, and its unexamined lines in turn order.
    fronts: Vec<(Demand<'a>, Iter<'a, Position, QueueName>)>,
    queues: BTreeMap<&'a QueueName, VisitedQueue<'a>>,
    /// The candidates, by rank and key. There is one for each open backlog, and one for each pool
    /// that has unexamined lines. A backlog's key is a lower bound until it is refreshed.
    heads: BinaryHeap<Reverse<((u8, Key), StartCandidate<'a>)>>,
}

impl<'a> Round<'a> {
    /// Starts a round over all ready jobs. Its workers also get pools for the demands in `more`.
    pub(super) fn new(
        machine: &'a Machine,
        alive: &'a dyn Fn(&WorkerId, Incarnation) -> bool,
        proposed: &'a Proposed,
        memory: &'a mut RoundHints,
        more: &[Demand<'a>],
    ) -> Self {
        memory.drop_stale_hints(machine);
        let has_sizes = !machine.indexes.size_counts().is_empty();
        let names = if has_sizes { machine.hardware_index().resource_names() } else { &NO_NAMES };
        let mut demands = satisfiable_demands(machine, names);
        let unlisted = lines_of_unindexed_queues(machine, names);
        if !unlisted.is_empty() || !more.is_empty() {
            let of_lines =
                unlisted.iter().flatten().map(|&(lane, _)| Demand::from_lane(machine, lane));
            demands.extend(of_lines.chain(more.iter().copied()).map(|demand| (demand, None)));
            // The sort is stable, so a demand keeps its fronts.
            collections::sort_by_key(&mut demands, |(demand, _)| *demand);
            demands.dedup_by_key(|(demand, _)| *demand);
        }
        let mut workers =
            FreeWorkers::new(machine, alive, proposed, memory, demands.iter().map(|(it, _)| *it));
        for (pool, &(demand, lines)) in demands.iter().enumerate() {
            if let Some(lines) = lines.filter(|_| !demand.size.is_one_slot_without_needs()) {
                workers
                    .add_minimal_job_sizes(pool, lines.pareto_front(&LineSizes(machine, demand)));
            }
        }
        for &(lane, line) in
            unlisted.iter().flatten().filter(|(it, _)| !it.size.is_one_slot_without_needs())
        {
            if let Some(pool) = workers.pool_index_of(Demand::from_lane(machine, lane)) {
                workers.add_minimal_job_sizes(pool, &minimal_job_sizes(machine, lane, line));
            }
        }
        let iter = |lines: Listed<'a>| lines.map_or_else(|| Iter::from_slice(&[]), Ordered::iter);
        let fronts = demands.iter().map(|&(demand, lines)| (demand, iter(lines))).collect();
        let (queues, heads) = (BTreeMap::new(), BinaryHeap::new());
        let mut round = Self { machine, alive, proposed, workers, fronts, queues, heads };
        (0..demands.len()).for_each(|pool| round.enqueue_next_ready_line(pool));
        round.enqueue_overtaken_jobs();
        for lines in unlisted {
            if let Some(&(lane, _)) = lines.first() {
                let key = (lane.rank, (Recency::Applied(Turn::default()), 0));
                round.open_queue_backlog(&lane.queue, key, || lines.into_iter());
            }
        }
        round
    }

    /// See [`FreeWorkers::may_start_any_job`].
    pub(super) fn may_start_any_job(&mut self) -> bool {
        self.workers.may_start_any_job()
    }

    pub(super) fn into_workers(self) -> FreeWorkers<'a> {
        self.workers
    }

    /// Adds a pool's next line to `heads`, skipping sized lines in which no job has a target.
    fn enqueue_next_ready_line(&mut self, pool: usize) {
        let Some((demand, lines)) = self.fronts.get_mut(pool) else { return };
        if !demand.size.is_one_slot_without_needs() {
            if lines.peek().is_none() || !self.workers.may_start_or_reserve(pool) {
                return;
            }
            let mut has_target = |point: &ResourceVector| {
                self.workers.find_worker_to_start_on_or_reserve(pool, point).is_some()
            };
            lines.skip_to_matching_vector(&LineSizes(self.machine, *demand), &mut has_target);
        }
        if let Some((position, queue)) = lines.next() {
            let key = (position.rank, (Recency::Applied(position.turn), position.sequence));
            self.heads.push(Reverse((key, StartCandidate::Front(pool, queue))));
        }
    }

    /// Adds the jobs that have kept their turns to `heads`.
    fn enqueue_overtaken_jobs(&mut self) {
        let machine = self.machine;
        for kept in self.workers.memory.kept_round_robin_turns().values() {
            let Some((lane, _)) = machine.indexes.lines().get_key_value(&kept.lane) else {
                continue;
            };
            if let Some(pool) = self.workers.pool_index_of(Demand::from_lane(machine, lane)) {
                let key = (lane.rank, (Recency::Applied(kept.queue_turn), 0));
                self.heads.push(Reverse((key, StartCandidate::Kept(pool, &lane.queue))));
            }
        }
    }

    /// Opens a queue's backlog at the rank in `key`, unless it is already open.
    fn open_queue_backlog<I: Iterator<Item = (&'a Lane, &'a Line)>>(
        &mut self,
        name: &'a QueueName,
        key: (u8, Key),
        lines: impl FnOnce() -> I,
    ) {
        let (machine, proposed, alive, (rank, _)) = (self.machine, self.proposed, self.alive, key);
        let VisitedQueue { quota, backlogs } =
            self.queues.entry(name).or_insert_with(|| VisitedQueue {
                quota: Quota::new(machine, proposed, name, SlotReservations::new(machine, alive)),
                backlogs: Vec::with_capacity(1),
            });
        if !quota.is_exhausted() && backlogs.iter().all(|(open, _)| *open != rank) {
            backlogs.push((rank, Backlog::new(machine, proposed, &self.workers, quota, lines())));
            self.heads.push(Reverse((key, StartCandidate::Open(name))));
        }
    }

    /// Chooses the next job and its worker.
    pub(super) fn assign_or_reserve_next(&mut self) -> Option<Choice> {
        while let Some(Reverse((key @ (rank, _), head))) = self.heads.pop() {
            match head {
                // If the pool has no suitable worker, all its lines are dropped from the round.
                StartCandidate::Front(pool, _) | StartCandidate::Kept(pool, _)
                    if !self.workers.may_start_or_reserve(pool) => {}
                StartCandidate::Front(pool, queue) | StartCandidate::Kept(pool, queue) => {
                    if matches!(head, StartCandidate::Front(..)) {
                        self.enqueue_next_ready_line(pool);
                    }
                    let all = self.machine.indexes.lines();
                    self.open_queue_backlog(queue, key, || {
                        let lines = all.range(Lane::min_key_for_rank(queue.clone(), rank)..);
                        lines.take_while(move |(lane, _)| lane.queue == *queue && lane.rank == rank)
                    });
                }
                StartCandidate::Open(queue) => {
                    let VisitedQueue { quota, backlogs } = self.queues.get_mut(queue)?;
                    let (_, backlog) = backlogs.iter_mut().find(|(open, _)| *open == rank)?;
                    let Some(current) =
                        backlog.prune_lines_and_get_sort_key(quota, &mut self.workers)
                    else {
                        continue;
                    };
                    let key = (rank, current);
                    let is_next = self.heads.peek().is_none_or(|Reverse((next, _))| key <= *next);
                    self.heads.push(Reverse((key, head)));
                    if is_next {
                        return backlog.assign_or_reserve_next(quota, &mut self.workers);
                    }
                }
            }
        }
        None
    }
}

/// Returns, in order, the demands in the index of fronts that free workers may be able to meet.
fn satisfiable_demands<'a>(
    machine: &'a Machine,
    names: &BTreeSet<String>,
) -> Vec<(Demand<'a>, Listed<'a>)> {
    let mut demands = Vec::new();
    let mut add = |fronts: &'a Fronts, is_suspect: bool, size: &'a Size| {
        let classes = assignable_job_classes(&machine.registry, |from| {
            fronts.range::<_, Class>((from, Bound::Unbounded)).next()
        });
        for (class, lines) in classes {
            demands.push((Demand { is_suspect, size, class, queue: None }, Some(lines)));
        }
    };
    let ready = machine.indexes.ready_lines();
    add(ready.one_slot_non_suspect_fronts(), false, &PLAIN);
    if !ready.sized_or_suspect_fronts().is_empty() {
        let mut rest = ready.sized_or_suspect_fronts().range((false, Size::PLAIN)..);
        while let Some(((is_suspect, size), fronts)) = rest.next() {
            match next_size_past_unknown_resource(size, names) {
                Some(next) => rest = ready.sized_or_suspect_fronts().range((*is_suspect, next)..),
                None => add(fronts, *is_suspect, size),
            }
        }
    }
    demands
}

/// Returns the open queues that have ready jobs, and that a free worker names.
fn queues_selected_by_workers(machine: &Machine) -> Vec<&QueueName> {
    let (named, mut found) = (machine.registry.queues_named_by_free_workers(), Vec::new());
    let mut next = named.get_min().map(|(name, _)| name);
    while let Some(name) = next
        && let Some((lane, _)) =
            machine.indexes.lines().range(Lane::first_of(name.clone())..).next()
    {
        let queue = &lane.queue;
        if named.contains_key(queue) && machine.queue(queue).is_some_and(|it| it.is_open()) {
            found.push(queue);
        }
        let mut above = named.range::<_, QueueName>((Bound::Excluded(queue), Bound::Unbounded));
        next = above.next().map(|(name, _)| name);
    }
    found
}

/// Returns the lines that free workers may be able to serve, for the queues that the index of
/// fronts does not describe: those that are wide, or have workers of their own. The lines are
/// grouped by queue and priority, and no group is empty.
fn lines_of_unindexed_queues<'a>(
    machine: &'a Machine,
    names: &BTreeSet<String>,
) -> Vec<Vec<(&'a Lane, &'a Line)>> {
    let (ready, mut backlogs) = (machine.indexes.ready_lines(), Vec::new());
    for queue in ready
        .open_queues_with_many_lines()
        .keys()
        .chain(queues_selected_by_workers(machine))
        .collect_set()
    {
        for rank in 0..=PRIORITY_MAX {
            let next = |from: Bound<&Class>| {
                let start = match from {
                    Bound::Unbounded => Lane::min_key_for_rank(queue.clone(), rank),
                    Bound::Included(class) => {
                        Lane::min_key_for_class(queue.clone(), rank, class.clone())
                    }
                    Bound::Excluded(class) => {
                        Lane::upper_bound_for_class(queue.clone(), rank, class.clone())
                    }
                };
                let (lane, _) = ready.lines().range(start..).next()?;
                (lane.queue == *queue && lane.rank == rank).then_some((&lane.class, lane))
            };
            let classes = assignable_job_classes(&machine.registry, next).into_iter();
            let lines: Vec<_> = classes
                .flat_map(|(_, first)| ready.lines_needing_only_resources(first, names))
                .collect();
            if !lines.is_empty() {
                backlogs.push(lines);
            }
        }
    }
    backlogs
}

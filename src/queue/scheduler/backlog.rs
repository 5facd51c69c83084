//! Chooses the next job among the ready jobs that one queue has at one priority.

use std::collections::BTreeMap;
use std::iter::Peekable;

use crate::jobs::command::Pair;
use crate::jobs::options::Tags;
use crate::queue::index::ready_lines::{GroupFront, Lane, Line, Position, Turn};
use crate::queue::index::sorted_map::Iter;
use crate::queue::index::workers::Place;
use crate::queue::machine::Machine;
use crate::queue::scheduler::proposed::{Proposed, Start};
use crate::queue::scheduler::quota::Quota;
use crate::queue::scheduler::workers::Workers;
use crate::queue::scheduler::{Choice, Reservation};
use crate::types::{GroupName, JobId, Level, WorkerId};

/// Maximum number of free workers that a limited queue examines per round, to count its free slots.
const WORKERS_COUNTED_MAX: usize = 64;

/// A turn that reflects proposals, which sort after all applied assignments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Recency {
    Applied(Turn),
    Proposed(u64),
}

/// A turn, and the sequence number that breaks ties.
pub(super) type Key = (Recency, u64);

/// The lines of one queue and priority during one round.
pub(super) struct Backlog<'a> {
    machine: &'a Machine,
    proposed: &'a Proposed,
    lines: Vec<OpenLine<'a>>,
    /// See [`Backlog::may_run_out`]. It is computed when first needed.
    may_run_out: Option<bool>,
}

struct OpenLine<'a> {
    lane: &'a Lane,
    pool: usize,
    /// The best worker, as of the last [`Backlog::refresh`].
    worker: Option<WorkerId>,
    /// The line's jobs fit nowhere now, and `worker` is one that could be reserved.
    is_reserving: bool,
    /// A reservation later in the round may take `worker` away.
    may_lose_worker: bool,
    turn: Recency,
    ungrouped: Cursor<'a>,
    /// The groups that this round has not examined, in turn order.
    unexamined: Peekable<Iter<'a, Position, GroupFront>>,
    groups: BTreeMap<Key, (&'a GroupName, Cursor<'a>)>,
}

/// The unproposed jobs of one group in a line, or those without a group.
struct Cursor<'a> {
    turn: Recency,
    first: Option<(u64, JobId)>,
    rest: Iter<'a, u64, JobId>,
}

impl<'a> Cursor<'a> {
    fn new(turn: Turn, jobs: Iter<'a, u64, JobId>) -> Self {
        Self { turn: Recency::Applied(turn), first: None, rest: jobs }
    }

    /// Moves to the next unproposed job. Returns the number of the latest proposal skipped.
    fn advance(&mut self, proposed: &Proposed) -> Option<u64> {
        let mut latest = None;
        let next = self.rest.find(|(_, id)| {
            let number = proposed.number_of(**id);
            latest = latest.max(number);
            number.is_none()
        });
        self.first = next.map(|(sequence, id)| (*sequence, *id));
        latest
    }

    fn key(&self) -> Option<Key> {
        self.first.map(|(sequence, _)| (self.turn, sequence))
    }
}

impl<'a> OpenLine<'a> {
    fn has_jobs(&mut self) -> bool {
        self.ungrouped.first.is_some()
            || !self.groups.is_empty()
            || self.unexamined.peek().is_some()
    }

    fn first_group(&self) -> Option<Key> {
        self.groups.first_key_value().map(|(key, _)| *key)
    }

    /// Examines groups until the first of `groups` is the one whose turn it is.
    fn find_group(&mut self, quota: &mut Quota<'a>, proposed: &Proposed) {
        loop {
            let first = self.first_group();
            let is_earlier = |(position, _): &(&Position, _)| {
                first.is_none_or(|first| {
                    (Recency::Applied(position.turn), position.sequence) < first
                })
            };
            if quota.may_examine_groups()
                && let Some((_, front)) = self.unexamined.next_if(is_earlier)
            {
                self.examine(&front.group, quota, proposed);
                continue;
            }
            let Some(first) = self.groups.first_entry() else { return };
            let (name, sequence) = (first.get().0, first.key().1);
            if quota.admits(name, self.lane, sequence) {
                return;
            }
            quota.skip(name);
            first.remove();
        }
    }

    fn examine(&mut self, name: &'a GroupName, quota: &mut Quota<'a>, proposed: &Proposed) {
        let Some(line) = quota.examine(name).and_then(|it| it.lines().get(self.lane)) else {
            return;
        };
        let mut cursor = Cursor::new(line.turn, line.jobs.iter());
        if let Some(number) = cursor.advance(proposed) {
            cursor.turn = Recency::Proposed(number);
        }
        self.groups.extend(cursor.key().map(|key| (key, (name, cursor))));
    }

    /// Returns the line's key among lines, or `None` if it has no job that may start.
    fn key(&self) -> Option<Key> {
        let firsts = self.ungrouped.key().into_iter().chain(self.first_group());
        firsts.map(|(_, sequence)| (self.turn, sequence)).min()
    }

    /// Returns whether a worker with these tags that serves `other` also serves this line.
    fn is_served_by(&self, other: &Lane, worker_tags: &Tags) -> bool {
        self.lane.class.work == other.class.work && self.lane.class.tags.are_among(worker_tags)
    }

    /// Reserves a worker for the line's next job, without using up any turn.
    fn reserve(
        &self,
        is_grouped: bool,
        quota: &mut Quota<'a>,
        workers: &mut Workers<'a>,
    ) -> Option<Reservation> {
        let first_group = self.groups.values().next().filter(|_| is_grouped);
        let (_, job) = first_group.map_or(&self.ungrouped, |(_, cursor)| cursor).first?;
        let worker = workers.reserve(self.pool)?;
        quota.reserve(first_group.map(|(name, _)| *name));
        Some(Reservation { job, worker })
    }
}

impl<'a> Backlog<'a> {
    /// Opens lines that have the same queue and priority. Omits lines that no free worker can
    /// serve.
    pub(super) fn new(
        machine: &'a Machine,
        proposed: &'a Proposed,
        workers: &Workers<'a>,
        lines: impl Iterator<Item = (&'a Lane, &'a Line)>,
    ) -> Self {
        let open = |(lane, line): (&'a Lane, &'a Line)| {
            let pool = workers.pool_of(lane)?;
            let mut ungrouped = Cursor::new(line.ungrouped_turn(), line.jobs().iter());
            ungrouped.advance(proposed);
            Some(OpenLine {
                lane,
                pool,
                worker: None,
                is_reserving: false,
                may_lose_worker: false,
                turn: Recency::Applied(line.turn()),
                ungrouped,
                unexamined: line.groups().iter().peekable(),
                groups: BTreeMap::new(),
            })
        };
        let mut backlog =
            Self { machine, proposed, lines: lines.filter_map(open).collect(), may_run_out: None };
        if let Some(lane) = backlog.lines.first().map(|line| line.lane) {
            for (start, number) in proposed.starts(&lane.queue) {
                backlog.take_turn(start, *number);
            }
        }
        backlog
    }

    /// Drops the lines that cannot start a job, and returns the queue's key among queues. A round
    /// never frees slots or capacity, so a dropped line stays unusable.
    pub(super) fn refresh(
        &mut self,
        quota: &mut Quota<'a>,
        workers: &mut Workers<'a>,
    ) -> Option<Key> {
        if quota.is_exhausted() {
            return None;
        }
        self.lines.retain_mut(|line| {
            if !line.has_jobs() {
                return false;
            }
            line.worker = workers.best(line.pool);
            line.is_reserving = line.worker.is_none();
            line.worker = line.worker.take().or_else(|| workers.reservable(line.pool));
            line.worker.take_if(|_| quota.withholds_from(line.lane));
            if let Some(worker) = &line.worker {
                line.may_lose_worker = workers.is_reservable(worker);
                line.find_group(quota, self.proposed);
            }
            line.worker.is_some() && line.key().is_some()
        });
        if self.lines.len() <= 1 {
            return self.lines.first()?.key();
        }
        if self.may_run_out.is_none() {
            self.may_run_out = Some(self.may_run_out(quota));
        }
        let next = self.lines.get(self.next_line()?.0)?;
        self.lines_with_turn_for(next).filter_map(OpenLine::key).min()
    }

    /// Returns whether the queue's limit or rate may stop it while its workers have free slots.
    fn may_run_out(&self, quota: &Quota<'a>) -> bool {
        let Some(room) = quota.room() else { return false };
        let registry = &self.machine.registry;
        let serves_a_line = |place: &&Place| {
            let worker = registry.get(&place.worker);
            worker.is_some_and(|it| self.lines.iter().any(|line| it.takes(&line.lane.class)))
        };
        let mut free = registry.free();
        let suitable = free.by_ref().take(WORKERS_COUNTED_MAX).filter(serves_a_line);
        let slots = suitable.map(|it| u64::from(it.load.slots.saturating_sub(it.load.running)));
        slots.sum::<u64>() > room || free.next().is_some()
    }

    /// Returns the lines whose turns a start from `next` may use. It may only use a turn that is
    /// used up in this round, because it could otherwise pass its rivals again and again.
    ///
    /// - A line for the same worker loses its turn with this start, unless the queue is wide and
    ///   the line has several tags.
    /// - A line for other workers gets its own start later in the round, unless the queue reaches
    ///   its limit first or its worker is reserved first.
    /// - See also [`Lane::outweighs`].
    fn lines_with_turn_for<'b>(
        &'b self,
        next: &'b OpenLine<'a>,
    ) -> impl Iterator<Item = &'b OpenLine<'a>> {
        let may_run_out = self.may_run_out == Some(true);
        let is_wide = self.machine.indexes.wide().contains_key(&next.lane.queue);
        let may_lose_worker = self.lines.iter().any(|line| line.may_lose_worker);
        let worker = next.worker.as_ref().filter(|_| may_run_out || is_wide || may_lose_worker);
        let worker = worker.and_then(|id| self.machine.worker(id));
        let lines = self.lines.iter().filter(move |line| next.lane.outweighs(line.lane, is_wide));
        lines.filter(move |line| match worker {
            None => true,
            Some(worker) if line.is_served_by(next.lane, &worker.tags) => {
                !is_wide
                    || line.lane.class.tags.as_slice().len() <= 1
                    || line.lane.class == next.lane.class
            }
            Some(_) => !may_run_out && !line.may_lose_worker,
        })
    }

    /// Assigns the job whose turn it is, or reserves a worker for it. Call [`Backlog::refresh`]
    /// first.
    pub(super) fn take(
        &mut self,
        quota: &mut Quota<'a>,
        workers: &mut Workers<'a>,
    ) -> Option<Choice> {
        let (at, is_grouped) = self.next_line()?;
        if self.lines.get(at)?.is_reserving {
            return self.lines.remove(at).reserve(is_grouped, quota, workers).map(Choice::Reserve);
        }
        let is_alone = self.lines.len() == 1;
        let line = self.lines.get_mut(at)?;
        let worker = line.worker.take()?;
        let (incarnation, number) = workers.take_slot(line.pool, &worker)?;
        let job = if is_grouped {
            let (_, (name, mut cursor)) = line.groups.pop_first()?;
            let (_, job) = cursor.first?;
            quota.take(Some(name));
            cursor.turn = Recency::Proposed(number);
            cursor.advance(self.proposed);
            line.groups.extend(cursor.key().map(|key| (key, (name, cursor))));
            job
        } else {
            let (_, job) = line.ungrouped.first?;
            quota.take(None);
            line.ungrouped.advance(self.proposed);
            job
        };
        if self.machine.level() >= Level::GROUPS {
            // The worker's other tags matter only if there are other lines.
            let tags =
                if is_alone { &line.lane.class.tags } else { &self.machine.worker(&worker)?.tags };
            let start = Start { lane: line.lane.clone(), worker_tags: tags.clone(), is_grouped };
            self.take_turn(&start, number);
        }
        Some(Choice::Start(Pair { job, worker, incarnation }))
    }

    /// Returns the line of the next job, and whether that job has a group. The jobs without a group
    /// share one turn across all lines, so that they start in commit order.
    fn next_line(&self) -> Option<(usize, bool)> {
        let lines = || self.lines.iter().enumerate();
        let oldest = lines().filter_map(|(at, line)| Some((line.ungrouped.first?.0, at))).min();
        let ungrouped = oldest.and_then(|(sequence, at)| {
            let next = self.lines.get(at)?;
            let (turn, _) = match self.lines.len() {
                1 => next.ungrouped.key()?,
                _ => self.lines_with_turn_for(next).filter_map(|it| it.ungrouped.key()).min()?,
            };
            Some(((turn, sequence), at, false))
        });
        let grouped = lines().filter_map(|(at, line)| Some((line.first_group()?, at, true)));
        grouped.chain(ungrouped).min().map(|(_, at, is_grouped)| (at, is_grouped))
    }

    /// Anticipates [`crate::queue::index::ready_lines::ReadyLines::take_turn`].
    fn take_turn(&mut self, start: &Start, number: u64) {
        let is_wide = self.machine.indexes.wide().contains_key(&start.lane.queue);
        for line in &mut self.lines {
            if line.lane.rank == start.lane.rank
                && start.lane.outweighs(line.lane, is_wide)
                && line.is_served_by(&start.lane, &start.worker_tags)
            {
                line.turn = Recency::Proposed(number);
                if !start.is_grouped {
                    line.ungrouped.turn = line.turn;
                }
            }
        }
    }
}

//! Chooses the next job among the ready jobs that one queue has at one priority.

use crate::jobs::command::Pair;
use crate::jobs::resources::Size;
use crate::queue::index::ready_lines::{Lane, Line, WorkerFilter};
use crate::queue::index::workers::Place;
use crate::queue::machine::Machine;
use crate::queue::scheduler::Choice;
use crate::queue::scheduler::candidates::Demand;
use crate::queue::scheduler::fair_share::{
    Contender, fair_share_winner, firmness_of_latest_reservation, note_takeovers, note_yielded_tie,
};
use crate::queue::scheduler::memory::KeptTurn;
use crate::queue::scheduler::open_line::{Key, ReadyJobScan, ScanContext};
use crate::queue::scheduler::proposed::{Proposed, ProposedStart};
use crate::queue::scheduler::quota::Quota;
use crate::queue::scheduler::workers::FreeWorkers;
use crate::seeded_bugs::Bug;
use crate::types::{JobId, Level};

/// Maximum number of free workers that a limited queue examines per round, to count its free slots.
const WORKERS_COUNTED_MAX: usize = 64;

/// The lines of one queue and priority during one round.
pub(super) struct Backlog<'a> {
    machine: &'a Machine,
    lines: Vec<ReadyJobScan<'a>>,
    /// For each line, whether it may lose its worker. Empty unless there are several lines.
    may_lose_worker: Vec<bool>,
    /// See [`Backlog::may_exhaust_quota`]. It is computed when first needed.
    may_run_out: Option<bool>,
    /// The jobs that have reserved workers in this round.
    reserving: Vec<(JobId, KeptTurn)>,
    /// The next groups of all lines. `None` unless the queue has jobs of owners.
    contenders: Option<Vec<Contender<'a>>>,
    /// The line of the first of `contenders`.
    preferred_line: Option<usize>,
}

impl<'a> Backlog<'a> {
    /// Opens lines that have the same queue and priority. Omits lines that no free worker can
    /// serve.
    pub(super) fn new(
        machine: &'a Machine,
        proposed: &'a Proposed,
        workers: &FreeWorkers<'a>,
        quota: &mut Quota<'a>,
        lines: impl Iterator<Item = (&'a Lane, &'a Line)>,
    ) -> Self {
        let mut open = Vec::new();
        for (lane, line) in lines {
            let Some(pool) = workers.pool_index_of(Demand::from_lane(machine, lane)) else {
                continue;
            };
            let source = ScanContext { machine, proposed, lane, pool, is_kept: false };
            open.push(ReadyJobScan::new(source, line));
            let kept = workers
                .memory
                .kept_round_robin_turns()
                .iter()
                .filter(|(_, kept)| kept.lane == *lane);
            open.extend(kept.filter_map(|(job, kept)| {
                ReadyJobScan::for_job_with_kept_turn(source, *job, kept, quota)
            }));
        }
        let (may_lose_worker, reserving) = (Vec::new(), Vec::new());
        let mut backlog = Self {
            machine,
            lines: open,
            may_lose_worker,
            may_run_out: None,
            reserving,
            contenders: None,
            preferred_line: None,
        };
        if let Some(lane) = backlog.lines.first().map(|line| line.source.lane) {
            backlog.contenders =
                machine.indexes.owned_jobs().has_pending(&lane.queue).then(Vec::new);
            for (start, number) in proposed.unapplied_starts(&lane.queue) {
                backlog.rotate_round_robin(start, *number);
            }
        }
        backlog
    }

    /// Drops the lines that cannot start a job, and returns the queue's key among queues. A round
    /// never frees slots or capacity, so a dropped line stays unusable.
    pub(super) fn prune_lines_and_get_sort_key(
        &mut self,
        quota: &mut Quota<'a>,
        workers: &mut FreeWorkers<'a>,
    ) -> Option<Key> {
        if quota.is_exhausted() {
            return None;
        }
        self.lines.retain_mut(|line| line.find_next_jobs(quota, workers));
        if self.contenders.is_some() {
            self.preferred_line = self.choose_line_by_fair_share(quota, workers);
        }
        if self.lines.len() <= 1 {
            return self.lines.first()?.sort_key();
        }
        self.may_lose_worker =
            self.lines.iter().map(|it| it.may_lose_worker_to_reservation(workers)).collect();
        if self.may_run_out.is_none() {
            self.may_run_out = Some(self.may_exhaust_quota(quota));
        }
        let (at, is_grouped) = self.line_of_next_job()?;
        self.earliest_usable_turn_key(at, is_grouped, ReadyJobScan::sort_key)
    }

    /// Chooses the next group in a queue that owners share, and returns its line.
    fn choose_line_by_fair_share(
        &mut self,
        quota: &mut Quota<'a>,
        workers: &mut FreeWorkers<'a>,
    ) -> Option<usize> {
        let all = self.contenders.as_mut()?;
        all.clear();
        for (at, line) in self.lines.iter_mut().enumerate() {
            line.collect_fair_share_contenders(at, quota, workers, all);
        }
        if workers.memory.has_bug(Bug::ShareIgnoresDevices) {
            all.iter_mut().for_each(|it| it.held.clear());
        }
        let first = fair_share_winner(all, self.machine, workers.memory)?;
        self.lines.get_mut(first.line)?.set_preferred_group(first);
        Some(first.line)
    }

    /// Returns whether the queue's limit or rate may stop it while its workers have free slots.
    fn may_exhaust_quota(&self, quota: &Quota<'a>) -> bool {
        let Some(room) = quota.starts_left() else { return false };
        let registry = &self.machine.registry;
        let serves_a_line = |place: &&Place| {
            let mut lanes = self.lines.iter().map(|line| line.source.lane);
            let worker = registry.get(&place.worker);
            worker.is_some_and(|it| lanes.any(|lane| registry.accepts_lane(it, lane)))
        };
        let mut free = registry.free();
        let suitable = free.by_ref().take(WORKERS_COUNTED_MAX).filter(serves_a_line);
        let slots = suitable.map(|it| u64::from(it.load.slots.saturating_sub(it.load.running)));
        slots.sum::<u64>() > room || free.next().is_some()
    }

    /// Returns the lowest key of the lines whose turns a start from the line `at` may use. It may
    /// only use a turn that is used up in this round, because it could otherwise pass its rivals
    /// again and again.
    ///
    /// - A line for the same worker loses its turn with this start, unless the queue is wide and
    ///   the line has several tags.
    /// - A line for other workers gets its own start later in the round, unless the queue reaches
    ///   its limit first or its worker is reserved first.
    /// - A kept turn belongs to its job alone.
    /// - See also [`Lane::start_consumes_turn_of`].
    fn earliest_usable_turn_key(
        &self,
        at: usize,
        is_grouped: bool,
        key: fn(&ReadyJobScan<'a>) -> Option<Key>,
    ) -> Option<Key> {
        let next = self.lines.get(at)?;
        if self.lines.len() == 1 {
            return key(next);
        }
        let (own, may_run_out) = (next.source.lane, self.may_run_out == Some(true));
        let is_wide = self.machine.indexes.wide().contains_key(&own.queue);
        let matters = may_run_out || is_wide || self.may_lose_worker.contains(&true);
        let target = next.next_start_or_reservation(is_grouped).filter(|_| matters);
        let reach = target.map(|target| self.machine.registry.job_filter_of(target.worker));
        let lends_turn = |(line, may_lose_worker): &(&ReadyJobScan<'a>, &bool)| {
            let lane = line.source.lane;
            let is_used_up = match &reach {
                None => true,
                Some(reach) if reach.also_serves_lane(own, lane) => {
                    !is_wide || lane.class.tags.as_slice().len() <= 1 || lane.class == own.class
                }
                Some(_) => !may_run_out && !**may_lose_worker,
            };
            is_used_up && !line.source.is_kept && own.start_consumes_turn_of(lane, is_wide)
        };
        let lenders = self.lines.iter().zip(&self.may_lose_worker).filter(lends_turn);
        lenders.map(|(line, _)| line).chain([next]).filter_map(key).min()
    }

    /// Assigns the job whose turn it is, or reserves workers for it. Call
    /// [`Backlog::prune_lines_and_get_sort_key`] first.
    pub(super) fn assign_or_reserve_next(
        &mut self,
        quota: &mut Quota<'a>,
        workers: &mut FreeWorkers<'a>,
    ) -> Option<Choice> {
        let (at, is_grouped) = self.line_of_next_job()?;
        let is_alone = self.lines.len() == 1;
        let line = self.lines.get_mut(at)?;
        let ScanContext { lane, pool, .. } = line.source;
        let (target, (job, group)) =
            (line.next_start_or_reservation(is_grouped)?, line.next_job(is_grouped)?);
        let is_plain = lane.size.is_one_slot_without_needs();
        let size = if is_plain { Size::PLAIN } else { self.machine.job(job)?.slots_and_needs() };
        let turns = (!is_plain).then(|| line.round_robin_position(is_grouped));
        if target.is_reserving {
            workers.add_reservation(pool, job, size);
            if let Some(all) = &self.contenders
                && let Some(firmness) = firmness_of_latest_reservation(all, workers)
            {
                workers.memory.make_reservation_firm(job, firmness);
            }
            if quota.has_limit_or_rate_for(group)
                && workers.resolve_reservations().iter().any(|it| it.job == job)
            {
                quota.reserve_start(group);
            }
            self.reserving.push((job, turns?));
            return Some(Choice::Reserve(job));
        }
        let worker = workers.best_non_declining_worker(pool, job, &size).unwrap_or(target.worker);
        let number = workers.allocate_capacity(pool, worker, &size)?;
        quota.record_start(group);
        if let Some(all) = &self.contenders {
            note_takeovers(all, job, self.machine, workers.memory);
        }
        if !is_plain && let Some(all) = &self.contenders {
            note_yielded_tie(all, job, workers.memory);
            quota.record_held_resources(self.machine.job(job)?);
        }
        if let Some(turns) = &turns
            && let Some(avoided) = self.machine.workers_avoided_by(self.machine.job(job)?)
            && avoided.with_doubtful().contains(worker)
        {
            workers.memory.restore_turn_if_returned(job, turns.clone(), self.machine.now());
        }
        let overtaken = line.advance_past_started_job(is_grouped, number, workers);
        let loses_turn = |(_, it): &mut (JobId, KeptTurn)| lane.size.is_at_least(&it.lane.size);
        for (job, turns) in self.reserving.extract_if(.., loses_turn) {
            workers.memory.keep_round_robin_turn(job, turns, true);
        }
        if let Some((job, turns)) = overtaken.zip(turns) {
            workers.memory.keep_round_robin_turn(job, turns, false);
        }
        if self.machine.level() >= Level::GROUPS {
            // The worker's other tags matter only if there are other lines.
            let reach = match is_alone {
                true => WorkerFilter { tags: lane.class.tags.clone(), is_dedicated: false },
                false => self.machine.registry.job_filter_of(worker),
            };
            self.rotate_round_robin(
                &ProposedStart { lane: lane.clone(), reach, is_grouped },
                number,
            );
        }
        let (worker, incarnation) = (worker.id.clone(), worker.incarnation);
        Some(Choice::Start(Pair { job, worker, incarnation }))
    }

    /// Returns the line of the next job, and whether that job has a group. The jobs without a group
    /// share one turn across all lines, so that they start in commit order.
    fn line_of_next_job(&self) -> Option<(usize, bool)> {
        let lines = || self.lines.iter().enumerate();
        let oldest =
            lines().filter_map(|(at, line)| Some((line.first_ungrouped_key()?.1, at))).min();
        let ungrouped = oldest.and_then(|(sequence, at)| {
            let (turn, _) =
                self.earliest_usable_turn_key(at, false, ReadyJobScan::first_ungrouped_key)?;
            Some(((turn, sequence), at, false))
        });
        let grouped = lines().filter(|(at, _)| self.preferred_line.is_none_or(|it| it == *at));
        let grouped = grouped.filter_map(|(at, line)| Some((line.first_group_key()?, at, true)));
        grouped.chain(ungrouped).min().map(|(_, at, is_grouped)| (at, is_grouped))
    }

    /// Anticipates [`crate::queue::index::ready_lines::ReadyLines::rotate_round_robin`].
    fn rotate_round_robin(&mut self, start: &ProposedStart, number: u64) {
        let is_wide = self.machine.indexes.wide().contains_key(&start.lane.queue);
        for line in self.lines.iter_mut().filter(|line| !line.source.is_kept) {
            let lane = line.source.lane;
            if lane.rank == start.lane.rank
                && start.lane.start_consumes_turn_of(lane, is_wide)
                && start.reach.also_serves_lane(&start.lane, lane)
            {
                line.move_to_back_of_rotation(start.is_grouped, number);
            }
        }
    }
}

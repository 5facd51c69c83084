//! Reserves the last slot of a limited group or queue for an urgent job whose workers are busy.
//!
//! Such a job needs a slot of its limit and a slot of a worker at the same moment. If other jobs
//! refilled each slot as soon as it became free, the job would wait for a whole backlog.
//!
//! A reservation is derived from the state in each round, so it is neither stored nor released. A
//! job only ever waits for one with a higher priority, or for an older one with the same priority,
//! so reservations form no cycle.

use std::collections::BTreeMap;

use crate::jobs::resources::Size;
use crate::queue::index::group_lines::GroupLine;
use crate::queue::index::groups::{Group, OFFERS_MAX};
use crate::queue::index::ready_lines::Lane;
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::types::{GroupName, Incarnation, JobId, Level, Millis, WorkerId};

/// Maximum number of workers that are searched for suitable ones.
const WORKERS_MAX: usize = 1024;

/// Maximum number of suitable workers, of their jobs, and of rival classes to examine for one lane.
const EXAMINED_MAX: usize = 64;

/// No slot is reserved behind attempts that have run for this long. Handlers do not report that
/// they wait for another job, and that job may need the slot.
const AWAITED_ATTEMPT_MS_MAX: u64 = 300_000;

/// How far the log clock may fall behind while a slot may be reserved.
const RECHECK_MS: u64 = 60_000;

impl Machine {
    /// Returns when the log clock must advance so that a reservation can lapse.
    pub(crate) fn next_reservation_check_ms(&self) -> Option<Millis> {
        let may_reserve = self.level() >= Level::RESILIENCE
            && self.indexes.totals().running > 0
            && (self.indexes.lines().len() > 1 || self.has_ready_sized_jobs())
            && !self.registry.offers().is_empty();
        may_reserve.then(|| Millis(self.now().0.saturating_add(RECHECK_MS)))
    }

    fn has_ready_sized_jobs(&self) -> bool {
        self.indexes
            .lines()
            .get_min()
            .is_some_and(|(lane, _)| !lane.size.is_one_slot_without_needs())
    }
}

/// Finds the reservations in one state.
pub(in crate::queue) struct SlotReservations<'a> {
    machine: &'a Machine,
    alive: &'a dyn Fn(&WorkerId, Incarnation) -> bool,
    /// The results of [`SlotReservations::needs_reserved_slot`].
    known: BTreeMap<(&'a Lane, Option<&'a GroupName>), bool>,
}

impl<'a> SlotReservations<'a> {
    pub(in crate::queue) fn new(
        machine: &'a Machine,
        alive: &'a dyn Fn(&WorkerId, Incarnation) -> bool,
    ) -> Self {
        Self { machine, alive, known: BTreeMap::new() }
    }

    /// Returns the job for which an unordered group withholds its last slot from the jobs of
    /// `lane`.
    ///
    /// Only the first group of a line reserves a slot. The other groups keep working until their
    /// turn comes, and a round skips at most one group for each such line.
    pub(in crate::queue) fn job_reserving_group_slot(
        &mut self,
        group: &'a Group,
        lane: &Lane,
    ) -> Option<JobId> {
        if self.machine.level() < Level::RESILIENCE || group.lines().line_count() < 2 {
            return None;
        }
        let own = group.lines().get(lane)?.next_startable_job()?.position;
        let lanes = group.lines().iter().take(OFFERS_MAX).map(GroupLine::lane);
        let lines = self.machine.indexes.lines();
        lanes.filter(|other| *other != lane).find_map(|other| {
            let (position, front) = lines.get(other)?.groups().get_min()?;
            let is_first = group.lines().get(other)?.next_startable_job()?.job == front.job;
            let is_urgent =
                *position < own && (position.rank, position.sequence) < (own.rank, own.sequence);
            let group = Some(&front.group);
            (is_first && is_urgent && self.withholds_last_slot(other, group, front.job, lane))
                .then_some(front.job)
        })
    }

    /// Returns the job for which a queue withholds its last slot from the jobs of `lane`. Only a
    /// higher priority counts, because a reservation would override the turns of the groups.
    pub(in crate::queue) fn job_reserving_queue_slot(&mut self, lane: &Lane) -> Option<JobId> {
        if self.machine.level() < Level::RESILIENCE {
            return None;
        }
        let lines = self.machine.indexes.ready_lines().lines_of(&lane.queue).take(OFFERS_MAX);
        lines.take_while(|(other, _)| other.rank < lane.rank).find_map(|(other, line)| {
            let ungrouped = line.ungrouped_jobs().get_min().map(|(_, job)| *job);
            let job = ungrouped.or_else(|| line.groups().get_min().map(|(_, front)| front.job))?;
            self.withholds_last_slot(other, None, job, lane).then_some(job)
        })
    }

    /// Returns whether `job`, the first of its lane, keeps the last slot from the jobs of `rival`.
    fn withholds_last_slot(
        &mut self,
        lane: &'a Lane,
        group: Option<&'a GroupName>,
        job: JobId,
        rival: &Lane,
    ) -> bool {
        // A job that waits for its owner's account may wait for long.
        let machine = self.machine;
        if machine.accounts.has_failed_checks()
            && machine
                .job(job)
                .and_then(|job| machine.workers_avoided_by(job))
                .is_some_and(|it| it.has_recent_check())
        {
            return false;
        }
        let job = Some(job)
            .filter(|_| !lane.size.is_one_slot_without_needs())
            .and_then(|id| self.machine.job(id));
        let size = job.map_or(Size::PLAIN, |job| job.slots_and_needs());
        if !may_need_different_worker(lane, &size, rival) {
            return false;
        }
        let known = self.known.get(&(lane, group)).copied();
        let reserves = known.unwrap_or_else(|| self.needs_reserved_slot(lane, &size, group));
        self.known.insert((lane, group), reserves);
        reserves
    }

    /// Returns whether a reserved slot is both necessary and sufficient to start a job of `lane`.
    fn needs_reserved_slot(&self, lane: &Lane, size: &Size, group: Option<&GroupName>) -> bool {
        let workers = self.eligible_workers(lane, size);
        // When such a job ends, it frees both slots at once.
        let shares_limit =
            |job: &Job| job.queue == lane.queue && (group.is_none() || job.group() == group);
        !workers.iter().flat_map(|it| self.running_jobs_of(it)).take(EXAMINED_MAX).any(shares_limit)
            && workers.iter().any(|it| {
                !self.all_jobs_may_await_reserved_slot(it) && !self.has_more_urgent_work(it, lane)
            })
    }

    /// Returns the workers that would take a job of `lane` if they had a free slot.
    fn eligible_workers<'b>(&'b self, lane: &'b Lane, size: &Size) -> Vec<&'b Worker> {
        let registry = &self.machine.registry;
        let workers: Box<dyn Iterator<Item = _>> = match lane.class.tags.as_slice().first() {
            Some(tag) => Box::new(registry.live_workers_with_tag(tag)),
            None => Box::new(registry.iter()),
        };
        let is_suitable = |worker: &&Worker| {
            worker.state == WorkerState::Live
                && worker.intake.is_open()
                && registry.accepts_lane(worker, lane)
                && self.machine.fits_on_idle_worker(worker, size)
                && (!lane.is_suspect
                    || self.machine.indexes.running_suspects().find_on_worker(worker).is_none())
                && !self.machine.is_worker_draining(&worker.id)
                && (self.alive)(&worker.id, worker.incarnation)
        };
        workers.take(WORKERS_MAX).map(|it| &**it).filter(is_suitable).take(EXAMINED_MAX).collect()
    }

    fn running_jobs_of<'b>(&'b self, worker: &'b Worker) -> impl Iterator<Item = &'b Job> {
        worker.running.values().filter_map(|id| Some(&**self.machine.job(*id)?))
    }

    /// Returns whether a worker is full of jobs that may be waiting for the reserved slot.
    fn all_jobs_may_await_reserved_slot(&self, worker: &Worker) -> bool {
        let waits = |job: &Job| {
            let ran_ms = job.run.as_ref().map_or(0, |run| {
                self.machine.now().since(self.machine.attempt_start_log_time(run))
            });
            job.constraints().awaits_job.is_some() || ran_ms >= AWAITED_ATTEMPT_MS_MAX
        };
        self.machine.occupied_slots(worker) == worker.slots
            && self.running_jobs_of(worker).take(EXAMINED_MAX).all(waits)
    }

    /// Returns whether a worker's next slot goes to a higher priority than that of `lane`.
    fn has_more_urgent_work(&self, worker: &Worker, lane: &Lane) -> bool {
        self.machine.indexes.fronts().iter().take(EXAMINED_MAX).any(|(class, lines)| {
            lines.get_min().is_some_and(|(first, queue)| {
                first.rank < lane.rank
                    && self.machine.registry.worker_accepts(
                        worker,
                        Some(queue),
                        class,
                        &Size::PLAIN,
                    )
            })
        })
    }
}

/// Returns whether a worker for `lane` may be unsuitable for a job of `urgent` with this size.
fn may_need_different_worker(urgent: &Lane, size: &Size, lane: &Lane) -> bool {
    urgent.class.work != lane.class.work
        || !urgent.class.tags.are_among(&lane.class.tags)
        || urgent.is_suspect && !lane.is_suspect
        || !lane.size.is_at_least(size)
}

//! Finds the next job of one ready line during a round, skipping jobs that fit nowhere.

use std::collections::BTreeMap;

use crate::jobs::resources::Size;
use crate::queue::index::ready_lines::{GroupFront, Lane, Line, Position, Turn};
use crate::queue::index::sharing::owned_jobs::shared_needs;
use crate::queue::index::skyline::ResourceVector;
use crate::queue::index::sorted_map::Iter;
use crate::queue::machine::Machine;
use crate::queue::scheduler::fair_share::{CONTENDERS_MAX, Contender};
use crate::queue::scheduler::memory::KeptTurn;
use crate::queue::scheduler::points::{GroupSizes, JobSizes, minimal_job_sizes};
use crate::queue::scheduler::proposed::Proposed;
use crate::queue::scheduler::quota::Quota;
use crate::queue::scheduler::workers::{FreeWorkers, StartOrReserve};
use crate::types::{GroupName, JobId};

/// How many jobs of a group are examined in a row while their owners avoid all free workers. A
/// later job may have another owner, or fit on another worker.
const AVOIDING_JOBS_MAX: usize = 8;

/// A turn that reflects proposals, which sort after all applied assignments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Recency {
    Applied(Turn),
    Proposed(u64),
}

/// A turn, and the sequence number that breaks ties.
pub(super) type Key = (Recency, u64);

/// What the cursors of one line have in common.
#[derive(Clone, Copy)]
pub(super) struct ScanContext<'a> {
    pub(super) machine: &'a Machine,
    pub(super) proposed: &'a Proposed,
    pub(super) lane: &'a Lane,
    pub(super) pool: usize,
    /// Whether the line consists of one job that has kept its turn. The job's usual line omits it.
    pub(super) is_kept: bool,
}

/// The unproposed jobs of one group in a line, or those without a group.
struct Cursor<'a> {
    turn: Recency,
    first: Option<(u64, JobId)>,
    rest: Iter<'a, u64, JobId>,
    /// For sized jobs, those after the latest start, until one of them has been overtaken.
    unstarted: Option<Iter<'a, u64, JobId>>,
}

impl<'a> Cursor<'a> {
    fn new(turn: Turn, lane: &Lane, jobs: impl Fn() -> Iter<'a, u64, JobId>) -> Self {
        let unstarted = (!lane.size.is_one_slot_without_needs()).then(&jobs);
        Self { turn: Recency::Applied(turn), first: None, rest: jobs(), unstarted }
    }

    fn for_single_job(turn: Turn, first: Option<(u64, JobId)>) -> Self {
        Self { turn: Recency::Applied(turn), first, rest: Iter::from_slice(&[]), unstarted: None }
    }

    /// Moves to the next unproposed job. Returns the number of the latest proposal skipped.
    fn advance_to_unproposed(&mut self, proposed: &Proposed) -> Option<u64> {
        let mut latest = None;
        let next = self.rest.find(|(_, id)| {
            let number = proposed.proposal_number_of(**id);
            latest = latest.max(number);
            number.is_none()
        });
        self.first = next.map(|(sequence, id)| (*sequence, *id));
        latest
    }

    fn sort_key(&self) -> Option<Key> {
        self.first.map(|(sequence, _)| (self.turn, sequence))
    }

    /// Moves to the first sized job that has a target, and returns the target.
    fn seek_startable_or_reservable_job(
        &mut self,
        source: ScanContext<'a>,
        workers: &mut FreeWorkers<'a>,
    ) -> Option<StartOrReserve<'a>> {
        let sizes = JobSizes(source.machine);
        loop {
            let (_, job) = self.first?;
            if (source.is_kept || !workers.memory.kept_round_robin_turns().contains_key(&job))
                && let Some(target) = workers.find_worker_to_start_on_or_reserve(
                    source.pool,
                    &sizes.resource_vector_of(job)?,
                )
            {
                return Some(target);
            }
            let mut has_target = |point: &ResourceVector| {
                workers.find_worker_to_start_on_or_reserve(source.pool, point).is_some()
            };
            self.rest.skip_to_matching_vector(&sizes, &mut has_target);
            self.advance_to_unproposed(source.proposed);
        }
    }

    /// Moves to the first job with a target that its owner need not avoid, and returns the target.
    /// `plain` is the target of all jobs that avoid no worker, unless they are sized.
    fn seek_job_with_usable_worker(
        &mut self,
        source: ScanContext<'a>,
        workers: &mut FreeWorkers<'a>,
        plain: Option<StartOrReserve<'a>>,
    ) -> Option<StartOrReserve<'a>> {
        for _ in 0..AVOIDING_JOBS_MAX {
            let any = plain.or_else(|| self.seek_startable_or_reservable_job(source, workers))?;
            let job = source.machine.job(self.first?.1)?;
            let Some(avoided) = source.machine.workers_avoided_by(job) else { return Some(any) };
            if let Some(target) = workers.find_target_avoiding(source.pool, job, avoided) {
                return Some(target);
            }
            self.advance_to_unproposed(source.proposed);
        }
        self.first = None;
        None
    }

    /// Returns the oldest job that the start of `first` overtakes, and that some worker could run.
    fn find_overtaken_job(
        &mut self,
        source: ScanContext<'a>,
        workers: &mut FreeWorkers<'a>,
    ) -> Option<JobId> {
        let ((started, _), jobs) = (self.first?, self.unstarted.as_mut()?);
        loop {
            let mut is_feasible =
                |point: &ResourceVector| workers.fits_an_idle_worker(source.pool, point);
            jobs.skip_to_matching_vector(&JobSizes(source.machine), &mut is_feasible);
            let (_, &job) = jobs.next().filter(|(sequence, _)| **sequence < started)?;
            if source.proposed.proposal_number_of(job).is_none() {
                self.unstarted = None;
                return Some(job);
            }
        }
    }
}

/// One ready line during one round.
pub(super) struct ReadyJobScan<'a> {
    pub(super) source: ScanContext<'a>,
    turn: Recency,
    /// The skyline of the line's jobs.
    smallest: Vec<ResourceVector>,
    ungrouped: Cursor<'a>,
    /// The groups that this round has not examined, in turn order.
    unexamined: Iter<'a, Position, GroupFront>,
    groups: BTreeMap<Key, (&'a GroupName, Cursor<'a>)>,
    /// The target of the next job without a group, as of the last [`ReadyJobScan::find_next_jobs`].
    ungrouped_target: Option<StartOrReserve<'a>>,
    /// The same for the first of `groups`.
    group_target: Option<StartOrReserve<'a>>,
    /// The group that goes before the first of `groups`, until the next refresh.
    preferred: Option<(Key, StartOrReserve<'a>)>,
    /// Set if the next jobs can only reserve. That stays so until the claims of the pool or the
    /// version of the quota change, so another pool's reservation costs this line no search.
    reserves_at: Option<(u64, u64)>,
}

impl<'a> ReadyJobScan<'a> {
    pub(super) fn new(source: ScanContext<'a>, line: &'a Line) -> Self {
        let mut ungrouped =
            Cursor::new(line.ungrouped_turn(), source.lane, || line.ungrouped_jobs().iter());
        ungrouped.advance_to_unproposed(source.proposed);
        let smallest = match source.lane.size.is_one_slot_without_needs() {
            true => Vec::new(),
            false => minimal_job_sizes(source.machine, source.lane, line),
        };
        Self {
            source,
            turn: Recency::Applied(line.round_robin_turn()),
            smallest,
            ungrouped,
            unexamined: line.groups().iter(),
            groups: BTreeMap::new(),
            ungrouped_target: None,
            group_target: None,
            preferred: None,
            reserves_at: None,
        }
    }

    /// Creates the line of a job that has kept its turn, unless the job has been proposed.
    pub(super) fn for_job_with_kept_turn(
        source: ScanContext<'a>,
        id: JobId,
        kept: &KeptTurn,
        quota: &mut Quota<'a>,
    ) -> Option<Self> {
        let job =
            source.machine.job(id).filter(|_| source.proposed.proposal_number_of(id).is_none())?;
        let mut ungrouped = Cursor::for_single_job(kept.group_turn, Some((job.sequence, id)));
        let mut groups = BTreeMap::new();
        if let Some(name) = job.group() {
            quota.track_group_if_below_limit(name)?;
            let cursor =
                std::mem::replace(&mut ungrouped, Cursor::for_single_job(kept.group_turn, None));
            groups.insert(cursor.sort_key()?, (name, cursor));
        }
        Some(Self {
            source: ScanContext { is_kept: true, ..source },
            turn: Recency::Applied(kept.queue_turn),
            smallest: vec![ResourceVector::from_size(&job.slots_and_needs())],
            ungrouped,
            unexamined: Iter::from_slice(&[]),
            groups,
            ungrouped_target: None,
            group_target: None,
            preferred: None,
            reserves_at: None,
        })
    }

    /// Finds the next jobs and their targets. Returns `false` if there is none.
    pub(super) fn find_next_jobs(
        &mut self,
        quota: &mut Quota<'a>,
        workers: &mut FreeWorkers<'a>,
    ) -> bool {
        let ScanContext { lane, pool, .. } = self.source;
        self.preferred = None;
        let version = (workers.reservation_count(pool), quota.version_stamp());
        if self.reserves_at == Some(version) {
            return true;
        }
        let has_groups = !self.groups.is_empty() || self.unexamined.peek().is_some();
        if self.ungrouped.first.is_none() && !has_groups {
            return false;
        }
        let any = match lane.size.is_one_slot_without_needs() {
            true => workers
                .find_worker_to_start_on_or_reserve(pool, &ResourceVector::from_size(&Size::PLAIN)),
            false => self
                .smallest
                .iter()
                .find_map(|point| workers.find_worker_to_start_on_or_reserve(pool, point)),
        };
        let Some(any) = any.filter(|_| !quota.withholds_last_slot_from(lane)) else { return false };
        let plain = lane.size.is_one_slot_without_needs().then_some(any);
        self.ungrouped_target =
            plain.or_else(|| self.ungrouped.seek_startable_or_reservable_job(self.source, workers));
        self.group_target = self.find_next_group(quota, workers, plain);
        let mut targets = [self.ungrouped_target, self.group_target].into_iter().flatten();
        self.reserves_at = targets.all(|it| it.is_reserving).then_some(version);
        self.sort_key().is_some()
    }

    /// Examines groups until the first of `groups` is the one whose turn it is. `plain` is the
    /// target of all jobs, unless they are sized.
    fn find_next_group(
        &mut self,
        quota: &mut Quota<'a>,
        workers: &mut FreeWorkers<'a>,
        plain: Option<StartOrReserve<'a>>,
    ) -> Option<StartOrReserve<'a>> {
        let source @ ScanContext { machine, lane, pool, .. } = self.source;
        loop {
            if plain.is_none() {
                let mut has_target = |point: &ResourceVector| {
                    workers.find_worker_to_start_on_or_reserve(pool, point).is_some()
                };
                self.unexamined
                    .skip_to_matching_vector(&GroupSizes(machine, lane), &mut has_target);
            }
            let first = self.first_group_key();
            let is_earlier = |it: &Position| {
                first.is_none_or(|first| (Recency::Applied(it.turn), it.sequence) < first)
            };
            if quota.may_examine_more_groups()
                && let Some((_, front)) = self.unexamined.next_if(is_earlier)
            {
                self.add_group_cursor(&front.group, quota);
                continue;
            }
            let mut first = self.groups.first_entry()?;
            let cursor = &mut first.get_mut().1;
            let target = match machine.accounts.has_failed_checks() {
                true => cursor.seek_job_with_usable_worker(source, workers, plain),
                false => plain.or_else(|| cursor.seek_startable_or_reservable_job(source, workers)),
            };
            let (name, key) = (first.get().0, first.get().1.sort_key());
            if key != Some(*first.key()) {
                let moved = first.remove();
                self.groups.extend(key.map(|key| (key, moved)));
            } else if quota.group_may_start_job(name, lane, first.key().1) {
                return target;
            } else {
                quota.count_if_group_rules_outdated(name);
                first.remove();
            }
        }
    }

    /// Appends the next groups in turn to `all`. `line` is this line's position in its backlog.
    pub(super) fn collect_fair_share_contenders(
        &mut self,
        line: usize,
        quota: &mut Quota<'a>,
        workers: &mut FreeWorkers<'a>,
        all: &mut Vec<Contender<'a>>,
    ) {
        let ScanContext { machine, lane, pool, .. } = self.source;
        let Some(first) = self.group_target else { return };
        let mut plain = lane.size.is_one_slot_without_needs().then_some(first);
        // The first group may have avoided the best worker.
        if plain.is_some() && machine.accounts.has_failed_checks() {
            plain = workers
                .find_worker_to_start_on_or_reserve(pool, &ResourceVector::from_size(&Size::PLAIN));
        }
        let mut listed = Vec::new();
        while listed.len() < CONTENDERS_MAX
            && let Some(target) = self.find_next_group(quota, workers, plain)
            && let Some((key, (name, cursor))) = self.groups.pop_first()
        {
            let (job, active) =
                (cursor.first.and_then(|(_, id)| machine.job(id)), quota.active_count(name));
            all.extend(job.map(|job| {
                let held =
                    shared_needs(job).map(|(name, _)| (name, quota.held_by_owner(job, name)));
                Contender { line, pool, key, job, target, active, held: held.collect() }
            }));
            listed.push((key, (name, cursor)));
        }
        self.groups.extend(listed);
    }

    /// Makes one of the line's contenders its next group.
    pub(super) fn set_preferred_group(&mut self, contender: &Contender<'a>) {
        self.preferred = Some((contender.key, contender.target));
    }

    fn add_group_cursor(&mut self, name: &'a GroupName, quota: &mut Quota<'a>) {
        let ScanContext { lane, proposed, .. } = self.source;
        let Some(line) = quota.track_group_if_below_limit(name).and_then(|it| it.lines().get(lane))
        else {
            return;
        };
        let mut cursor = Cursor::new(line.turn, lane, || line.jobs.iter());
        if let Some(number) = cursor.advance_to_unproposed(proposed) {
            cursor.turn = Recency::Proposed(number);
        }
        self.groups.extend(cursor.sort_key().map(|key| (key, (name, cursor))));
    }

    pub(super) fn first_group_key(&self) -> Option<Key> {
        self.preferred
            .map(|(key, _)| key)
            .or_else(|| self.groups.first_key_value().map(|(key, _)| *key))
    }

    pub(super) fn first_ungrouped_key(&self) -> Option<Key> {
        self.ungrouped.sort_key()
    }

    /// Returns the line's key among lines, or `None` if it has no job that may start.
    pub(super) fn sort_key(&self) -> Option<Key> {
        let firsts = self.ungrouped.sort_key().into_iter().chain(self.first_group_key());
        firsts.map(|(_, sequence)| (self.turn, sequence)).min()
    }

    pub(super) fn next_start_or_reservation(&self, is_grouped: bool) -> Option<StartOrReserve<'a>> {
        if is_grouped {
            self.preferred.map(|(_, target)| target).or(self.group_target)
        } else {
            self.ungrouped_target
        }
    }

    /// Returns whether a reservation later in the round may take the line's worker away.
    pub(super) fn may_lose_worker_to_reservation(&self, workers: &FreeWorkers<'a>) -> bool {
        let mut targets = [self.ungrouped_target, self.group_target].into_iter().flatten();
        targets.any(|it| it.is_reserving || workers.is_reservable(it.worker))
    }

    /// Returns the next job and its group.
    pub(super) fn next_job(&self, is_grouped: bool) -> Option<(JobId, Option<&'a GroupName>)> {
        let group = match &self.preferred {
            _ if !is_grouped => None,
            Some((key, _)) => self.groups.get(key),
            None => self.groups.values().next(),
        };
        let (_, job) = group.map_or(&self.ungrouped, |(_, cursor)| cursor).first?;
        Some((job, group.map(|(name, _)| *name)))
    }

    /// Returns the turns of the next job.
    pub(super) fn round_robin_position(&self, is_grouped: bool) -> KeptTurn {
        let applied = |turn| match turn {
            Recency::Applied(turn) => turn,
            Recency::Proposed(_) => {
                self.source.machine.indexes.ready_lines().next_round_robin_turn()
            }
        };
        let group = self.first_group_key().filter(|_| is_grouped);
        let group_turn = applied(group.map_or(self.ungrouped.turn, |(turn, _)| turn));
        KeptTurn { lane: self.source.lane.clone(), queue_turn: applied(self.turn), group_turn }
    }

    /// Moves past the next job, which starts as the proposal with this number. Returns the job that
    /// it overtakes.
    pub(super) fn advance_past_started_job(
        &mut self,
        is_grouped: bool,
        number: u64,
        workers: &mut FreeWorkers<'a>,
    ) -> Option<JobId> {
        let source = self.source;
        if !is_grouped {
            let overtaken = self.ungrouped.find_overtaken_job(source, workers);
            self.ungrouped.advance_to_unproposed(source.proposed);
            return overtaken;
        }
        let (name, mut cursor) = match self.preferred.take() {
            Some((key, _)) => self.groups.remove(&key)?,
            None => self.groups.pop_first()?.1,
        };
        let overtaken = cursor.find_overtaken_job(source, workers);
        cursor.turn = Recency::Proposed(number);
        cursor.advance_to_unproposed(source.proposed);
        self.groups.extend(cursor.sort_key().map(|key| (key, (name, cursor))));
        overtaken
    }

    /// Uses up the line's turn for the proposal with this number.
    pub(super) fn move_to_back_of_rotation(&mut self, is_grouped: bool, number: u64) {
        self.turn = Recency::Proposed(number);
        if !is_grouped {
            self.ungrouped.turn = self.turn;
        }
    }
}

//! Detects dependency cycles, caching the searches of one entry.

use std::collections::{BTreeMap, BTreeSet};

use crate::queue::index::dependencies::{CYCLE_JOBS_MAX, Dependencies};
use crate::queue::machine::Machine;
use crate::types::JobId;

/// The search reached its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::queue) struct SearchLimitExceeded;

/// Caches the part of the dependency graph that was searched during one entry. A search takes up to
/// [`CYCLE_JOBS_MAX`] steps, and an entry may need a thousand searches. The cache makes steps very
/// cheap, and lets a search reuse a valid result.
///
/// - The cache exists only while a command is being applied, and reflects all of the command's
///   changes.
/// - `positions`, `jobs` and `marks` have one element per job encountered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct CycleSearch {
    positions: BTreeMap<JobId, u32>,
    jobs: Vec<Visited>,
    marks: Vec<VisitState>,
    searches: u32,
    /// The last search's result, or `None` if a change has invalidated it.
    last: Option<LastSearch>,
    /// The number of jobs looked up in the state machine.
    looked_up: usize,
    /// The jobs that uncached walks have expanded (see [`CycleSearch::prove_unreachable`]).
    walked: BTreeSet<JobId>,
    /// The number of times that a walk expanded a job again.
    repeated_expansions: usize,
    /// How many waiter lookups the walks have made.
    waiter_lookups: usize,
}

/// Limits the repeated job expansions by walks in one entry. Beyond the limit, cached searches
/// replace walks.
const REPEATED_EXPANSIONS_MAX: usize = 2 * CYCLE_JOBS_MAX;

/// After this many waiter lookups in one entry, cached searches are used instead of walks.
const WAITER_LOOKUPS_MAX: usize = 32 * CYCLE_JOBS_MAX;

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LastSearch {
    start: JobId,
    /// The number of visits. More than [`CYCLE_JOBS_MAX`] means that the search stopped early.
    visits: usize,
}

/// A job that a search has encountered.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Visited {
    id: JobId,
    /// `None` until a search expands the job.
    successors: Option<Successors>,
}

/// The jobs that wait for a job.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Successors {
    /// The job's dependents in commit order, as (sequence number, index in `jobs`). The list is
    /// truncated to the search limit plus one.
    waiting: Vec<(u64, u32)>,
    /// The callback of its batch.
    callback: Option<u32>,
}

/// A job's search state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct VisitState {
    /// The last search that saw the job.
    search: u32,
    /// The job's position in that search's expansion order, starting at 1. The value is 0 for an
    /// unexpanded job, and [`ADDED`] for a job added after the search.
    order: u32,
}

/// Marks a leaf that was added after the search. Its position in the order is unknown.
const ADDED: u32 = u32::MAX;

/// A half-open range of ids without waiters.
#[derive(Debug, Default)]
struct UnawaitedRange(Option<(JobId, Option<JobId>)>);

impl UnawaitedRange {
    /// Returns whether a job has no waiters. A job's dependents usually have adjacent ids, so one
    /// lookup covers many dependents.
    fn check_no_waiters_and_cache_range(
        &mut self,
        id: JobId,
        dependencies: &Dependencies,
        gaps: &mut usize,
    ) -> bool {
        let is_within =
            |(from, to): (JobId, Option<JobId>)| from <= id && to.is_none_or(|to| id < to);
        if self.0.is_some_and(is_within) {
            return true;
        }
        *gaps += 1;
        let next = dependencies.first_awaited_job_at_or_after(id);
        self.0 = Some((id, next));
        next != Some(id)
    }
}

impl CycleSearch {
    /// Searches from `start`, and returns the first job found that is in `sought`. Edges lead from
    /// a job to its dependents, and from a member to its callback.
    ///
    /// # Errors
    /// Fails if the search visits [`CYCLE_JOBS_MAX`] jobs without finding one of `sought`.
    pub(in crate::queue) fn find_first_reachable(
        &mut self,
        sought: &[JobId],
        start: JobId,
        machine: &Machine,
    ) -> Result<Option<JobId>, SearchLimitExceeded> {
        if !self.walked.contains(&start) && self.prove_unreachable(sought, start, machine) {
            return Ok(None);
        }
        let added = Some(VisitState { search: self.searches, order: ADDED });
        let is_added = |id: &JobId| self.visit_state(*id) == added;
        let visits = match self.last {
            Some(last) if last.start == start && !sought.iter().any(is_added) => last.visits,
            Some(_) | None => self.visit_all_reachable(start, machine),
        };
        self.last = Some(LastSearch { start, visits });
        let order = |id: &JobId| {
            let mark = self.visit_state(*id)?;
            (mark.search == self.searches && mark.order > 0).then_some((mark.order, *id))
        };
        match sought.iter().filter_map(order).min() {
            Some((_, id)) => Ok(Some(id)),
            None if visits > CYCLE_JOBS_MAX => Err(SearchLimitExceeded),
            None => Ok(None),
        }
    }

    /// Walks the graph without caching it. Returns `true` only if a search would finish within its
    /// limit and without reaching `sought`. A walk may count an edge twice, so it never counts
    /// fewer visits than a search does.
    ///
    /// If an entry adds jobs to a thousand batches, most of the time goes into the first search for
    /// each batch. A search caches every job that it visits. Most visited jobs are leaves, and a
    /// walk needs no lookup for a leaf. The cache pays off only when the same batch is searched
    /// again.
    fn prove_unreachable(&mut self, sought: &[JobId], start: JobId, machine: &Machine) -> bool {
        let dependencies = machine.dependencies();
        let is_sought = |id: JobId| sought.binary_search(&id).is_ok();
        let (mut seen, mut to_see) = (BTreeSet::from([start]), vec![start]);
        let (mut looks, mut gap) = (0, UnawaitedRange::default());
        while let Some(at) = to_see.pop() {
            self.repeated_expansions += usize::from(!self.walked.insert(at));
            if is_sought(at)
                || self.repeated_expansions > REPEATED_EXPANSIONS_MAX
                || self.waiter_lookups > WAITER_LOOKUPS_MAX
            {
                return false;
            }
            let mut go_on = |id| {
                if seen.insert(id) {
                    to_see.push(id);
                }
            };
            if let Some((callback, _)) = machine.job(at).and_then(|job| job.batch()) {
                looks += 1;
                go_on(callback);
            }
            for (_, waiter) in dependencies.waiters(at) {
                looks += 1 + usize::from(waiter.batch.is_some());
                if looks > CYCLE_JOBS_MAX || is_sought(waiter.id) {
                    return false;
                }
                waiter.batch.into_iter().for_each(&mut go_on);
                if !gap.check_no_waiters_and_cache_range(
                    waiter.id,
                    dependencies,
                    &mut self.waiter_lookups,
                ) {
                    go_on(waiter.id);
                }
            }
        }
        looks <= CYCLE_JOBS_MAX
    }

    fn visit_state(&self, id: JobId) -> Option<VisitState> {
        self.marks.get(*self.positions.get(&id)? as usize).copied()
    }

    /// Searches the whole graph from `start`, and returns the number of visits. All replicas must
    /// search in the same order. The order determines which job a rejection mentions. It also
    /// determines whether the search finds a cycle within the limit.
    fn visit_all_reachable(&mut self, start: JobId, machine: &Machine) -> usize {
        self.searches += 1;
        let start = self.intern(start);
        let search = self.searches;
        let (mut to_see, mut order, mut looks) = (vec![start], 0, 0);
        if let Some(mark) = self.marks.get_mut(start as usize) {
            mark.search = search;
        }
        while let Some(at) = to_see.pop() {
            order += 1;
            if let Some(mark) = self.marks.get_mut(at as usize) {
                mark.order = order;
            }
            self.load_waiters(at, machine);
            let next = self.jobs.get(at as usize).and_then(|job| job.successors.as_ref());
            let Some(Successors { waiting, callback }) = next else { continue };
            for at in waiting.iter().map(|(_, at)| *at).chain(*callback) {
                looks += 1;
                if looks > CYCLE_JOBS_MAX {
                    return looks;
                }
                if let Some(mark) = self.marks.get_mut(at as usize)
                    && mark.search != search
                {
                    *mark = VisitState { search, order: 0 };
                    to_see.push(at);
                }
            }
        }
        looks
    }

    /// Returns a job's index in `jobs`, adding it if necessary.
    fn intern(&mut self, id: JobId) -> u32 {
        *self.positions.entry(id).or_insert_with(|| {
            self.jobs.push(Visited { id, successors: None });
            self.marks.push(VisitState::default());
            u32::try_from(self.jobs.len() - 1).expect("the job count fits in a u32")
        })
    }

    /// Loads a job's waiters, unless they are cached.
    fn load_waiters(&mut self, at: u32, machine: &Machine) {
        let Some(Visited { id, successors: None }) = self.jobs.get(at as usize) else { return };
        let id = *id;
        let waiting = machine.dependencies().waiter_ids(id).take(CYCLE_JOBS_MAX + 1);
        let waiting = waiting.map(|(place, id)| (place, self.intern(id))).collect();
        let callback = machine.job(id).and_then(|job| job.batch());
        let callback = callback.map(|(callback, _)| self.intern(callback));
        self.looked_up += 1;
        if let Some(job) = self.jobs.get_mut(at as usize) {
            job.successors = Some(Successors { waiting, callback });
        }
    }

    /// Records that a job started or stopped waiting for `other`. `place` is the job's sequence
    /// number. `is_last` means that the job is a leaf: it has no waiters and is in no batch.
    pub(in crate::queue) fn add_or_remove_edge(
        &mut self,
        other: JobId,
        (place, id): (u64, JobId),
        waits: bool,
        is_last: bool,
    ) {
        let Some(at) = self.positions.get(&other).copied() else { return };
        let is_known = |job: &Visited| job.successors.is_some();
        if !self.jobs.get(at as usize).is_some_and(is_known) {
            return;
        }
        let new = self.intern(id);
        let Some(job) = self.jobs.get_mut(at as usize) else { return };
        let Some(Successors { waiting, .. }) = &mut job.successors else { return };
        let was_cut = waiting.len() > CYCLE_JOBS_MAX;
        match waiting.binary_search_by_key(&place, |(place, _)| *place) {
            // The job is beyond the search limit.
            Err(behind) if behind > CYCLE_JOBS_MAX => return,
            Err(behind) if waits => {
                waiting.insert(behind, (place, new));
                waiting.truncate(CYCLE_JOBS_MAX + 1);
            }
            Ok(_) if !waits && was_cut => job.successors = None,
            Ok(there) if !waits => drop(waiting.remove(there)),
            Ok(_) | Err(_) => return,
        }
        if !(waits && is_last && self.try_extend_with_leaf(at, new)) {
            self.invalidate_if_visited(at);
        }
    }

    /// Tries to extend the last search with a new leaf. A leaf only adds one visit. Returns whether
    /// the search was extended.
    fn try_extend_with_leaf(&mut self, from: u32, to: u32) -> bool {
        let (search, marks) = (self.searches, &mut self.marks);
        let is_on_way = marks.get(from as usize).is_some_and(|mark| mark.search == search);
        let Some(last) =
            self.last.as_mut().filter(|last| is_on_way && last.visits < CYCLE_JOBS_MAX)
        else {
            return false;
        };
        last.visits += 1;
        if let Some(mark) = marks.get_mut(to as usize)
            && mark.search != search
        {
            *mark = VisitState { search, order: ADDED };
        }
        if let Some(job) = self.jobs.get_mut(to as usize) {
            job.successors.get_or_insert(Successors { waiting: Vec::new(), callback: None });
        }
        true
    }

    /// Records a new job. A search that stopped at the job's id could now go further, so that
    /// search is invalidated.
    pub(in crate::queue) fn on_job_added(&mut self, id: JobId) {
        let Some(at) = self.positions.get(&id).copied() else { return };
        if let Some(job) = self.jobs.get_mut(at as usize)
            && job.successors.take().is_some()
        {
            self.invalidate_if_visited(at);
        }
    }

    /// Invalidates the last search if that search visited the changed job.
    fn invalidate_if_visited(&mut self, at: u32) {
        if self.marks.get(at as usize).is_some_and(|mark| mark.search == self.searches) {
            self.last = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::jobs::command::{Command, SubmitOutcome};
    use crate::jobs::dependencies::JobIds;
    use crate::jobs::job::NewJob;
    use crate::jobs::options::Options;
    use crate::queue::apply::entry_jobs::EntryJobs;
    use crate::queue::tests::builders::{command_with, id};
    use crate::queue::tests::rig::Rig;

    fn job(number: u64, batch: Option<u64>, after: &[u64]) -> NewJob {
        let after = JobIds::new(after.iter().copied().map(id));
        let (batch, hold) = (batch.map(id), number == 1);
        command_with(number, Options { batch, after, hold, ..Options::default() })
    }

    #[test]
    fn cycle_check_looks_up_each_dependent_once_per_entry() {
        let mut rig = Rig::new().unchecked();
        let waiting = (10..3_010).map(|number| job(number, None, &[1]));
        let jobs =
            [job(1, None, &[]), job(2, None, &[]), job(3, None, &[2])].into_iter().chain(waiting);
        rig.apply(Command::SubmitJob(jobs.collect()));
        // Alternate between a job that needs a search and one that changes the graph.
        let new = |number| match number % 2 {
            0 => job(number, Some(1), &[3]),
            _ => job(number, None, &[1]),
        };
        let entry: Vec<NewJob> = (5_000..6_000).map(new).collect();
        let (together, mut events) = (EntryJobs::new(&entry), Vec::new());
        for job in &entry {
            assert_eq!(rig.machine.submit(job, &together, &mut events), SubmitOutcome::Created);
        }
        let ways = rig.machine.dependencies.cycle_search.as_ref().unwrap();
        assert_eq!(ways.searches, 1);
        // The first job needed only a walk. One more waiter was added before the next job was
        // searched.
        assert_eq!(ways.looked_up, 1 + 3_000 + 1);
    }
}

//! Scans jobs within a budget, for the filters and counts that have no index.

use std::ops::ControlFlow;
use std::time::Duration;

use crate::clock;
use crate::jobs::filter::Filter;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::types::JobId;

/// Candidates per call to [`Machine::page`].
const STEP: u32 = 1000;

/// A body of this size may be on disk, so the deadline is checked after each such job.
const LARGE_BODY_BYTES: usize = 4096;

/// The limits of one scan.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    /// Maximum number of jobs that pass the state machine's filter.
    candidates: usize,
    time: Duration,
}

impl Budget {
    /// For a page, which makes at most three scans.
    pub(crate) const PAGE: Self = Self { candidates: 50_000, time: Duration::from_millis(150) };

    /// For a page of jobs that the counts show to exist, however old they are.
    pub(crate) const COUNTED: Self = Self { candidates: usize::MAX, time: Duration::from_secs(2) };

    /// For each of up to five scans for the dependents of a job or the members of a batch.
    pub(crate) const RELATED: Self = Self { candidates: 10_000, time: Duration::from_millis(75) };

    /// For each of the five scans that count a filter's matches, one per status.
    pub(crate) const COUNT: Self = Self { candidates: 50_000, time: Duration::from_millis(50) };

    /// For counting the jobs of a bulk action.
    pub(crate) const CONFIRMATION: Self =
        Self { candidates: usize::MAX, time: Duration::from_secs(2) };

    /// For finding those jobs again, even if the node has become busier.
    pub(crate) const ACTION: Self = Self { candidates: usize::MAX, time: Duration::from_secs(8) };

    #[cfg(test)]
    fn untimed(candidates: usize) -> Self {
        Self { candidates, time: Duration::from_secs(3600) }
    }
}

/// The result of a search.
#[derive(Debug, Default)]
pub(crate) struct ScanResult<'a> {
    pub(crate) jobs: Vec<&'a Job>,
    /// The cursor from which to continue, or `None` at the end.
    pub(crate) next: Option<JobId>,
    /// The budget ran out before the search had enough jobs.
    pub(crate) is_partial: bool,
}

/// Visits the jobs that pass `filter`. If the budget runs out, returns the cursor of the rest.
pub(super) fn scan_jobs<'a>(
    machine: &'a Machine,
    filter: &Filter,
    budget: Budget,
    mut visit: impl FnMut(&'a Job) -> ControlFlow<()>,
) -> Option<JobId> {
    let deadline = clock::monotonic() + budget.time;
    let mut filter = Filter { limit: STEP, previews: false, ..filter.clone() };
    let mut candidates = 0;
    loop {
        let page = machine.page(&filter);
        for job in page.jobs.iter().filter_map(|view| machine.job(view.id)) {
            if visit(job).is_break() {
                return None;
            }
            if job.body.len() >= LARGE_BODY_BYTES && clock::monotonic() >= deadline {
                return Some(filter.cursor_of(job));
            }
        }
        candidates += page.jobs.len();
        filter.after = Some(page.next?);
        if candidates >= budget.candidates || clock::monotonic() >= deadline {
            return filter.after;
        }
    }
}

/// Returns up to `filter.limit` jobs that pass `filter` and `matches`. If the caller knows that
/// only `total` jobs match, the scan ends at the last of them.
pub(super) fn find_jobs<'a>(
    machine: &'a Machine,
    filter: &Filter,
    budget: Budget,
    total: Option<u64>,
    matches: impl Fn(&Job) -> bool,
) -> ScanResult<'a> {
    let mut found = ScanResult::default();
    if total == Some(0) {
        return found;
    }
    let rest = scan_jobs(machine, filter, budget, |job| {
        if !matches(job) {
            return ControlFlow::Continue(());
        }
        if found.jobs.len() >= filter.limit as usize {
            found.next = found.jobs.last().map(|last| filter.cursor_of(last));
            return ControlFlow::Break(());
        }
        found.jobs.push(job);
        let is_last = total == Some(found.jobs.len() as u64);
        if is_last { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    ScanResult { next: found.next.or(rest), is_partial: rest.is_some(), ..found }
}

/// Finds up to `limit` jobs that refer to job `id`. Such jobs are usually submitted soon after it,
/// so the search starts with the following ids.
pub(crate) fn find_matching_jobs_near_id(
    machine: &Machine,
    id: JobId,
    limit: usize,
    matches: impl Fn(&Job) -> bool,
) -> ScanResult<'_> {
    let limit = u32::try_from(limit).unwrap_or(u32::MAX);
    let later = Filter { after: Some(id), limit, ..Filter::default() };
    let mut found = find_jobs(machine, &later, Budget::RELATED, None, &matches);
    let count = u32::try_from(found.jobs.len()).unwrap_or(u32::MAX);
    if count < limit {
        let earlier = Filter { newest: true, limit: limit - count, ..later };

        let more = find_jobs(machine, &earlier, Budget::RELATED, None, &matches);
        found.jobs.extend(more.jobs);
        found.next = found.next.or(more.next);
        found.is_partial |= more.is_partial;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::command::{Command, Stamped};
    use crate::jobs::job::{Body, NewJob};
    use crate::types::{Index, Millis, QueueName};

    fn id(number: u128) -> JobId {
        JobId::new(Millis(1), number)
    }

    #[test]
    fn search_reports_an_exhausted_budget_and_continues_without_a_gap() {
        let job = |n| NewJob::plain(id(n), QueueName::default(), Body::Payload("x".into()));
        let command = Command::SubmitJob((1..=1500).map(job).collect());
        let mut machine = Machine::new();
        machine.apply(Index(1), &Stamped { now: Millis(1), command });
        let budget = Budget::untimed(STEP as usize);
        let search = |after, limit, total| {
            let filter = Filter { after, limit, ..Filter::default() };
            let matches = |job: &Job| [id(7), id(1000), id(1001)].contains(&job.id);
            let found = find_jobs(&machine, &filter, budget, total, matches);
            (found.jobs.iter().map(|job| job.id).collect::<Vec<_>>(), found.next, found.is_partial)
        };
        assert_eq!(search(None, 10, None), (vec![id(7), id(1000)], Some(id(1000)), true));
        assert_eq!(search(Some(id(1000)), 10, None), (vec![id(1001)], None, false));
        assert_eq!(search(None, 1, None), (vec![id(7)], Some(id(7)), false));
        assert_eq!(search(None, 10, Some(1)), (vec![id(7)], None, false));
    }
}

//! What the subcommands say about an array.

pub(super) mod advice;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal};
use std::time::Duration;

use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Exit, Failure, narrate};
use crate::cli::support::progress_line::Progress;
use crate::cli::support::session::{REQUEST_TIME, Session};
use crate::clock;
use crate::format::display::plain;
use crate::jobs::dependencies::Members;
use crate::jobs::dependencies::array::INDEX;
use crate::jobs::duration::format_ms;
use crate::jobs::job::error_summary::FailedAttempt;
use crate::jobs::job::{JobView, Status};
use crate::types::JobId;
use crate::wire::message::Filter;

/// How often the progress of an array is read.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

/// A summary stops reading failed elements once it has this many.
const SUMMARIZED_MAX: u32 = 1000;

/// Maximum errors in a summary, and maximum indexes for each.
const LISTED_MAX: usize = 10;

/// Returns the counts and the size of an array.
pub(super) fn array_counts_and_size(job: &JobView) -> Option<(Members, u64)> {
    Some((job.members?, job.options.as_ref()?.array_size()?.into()))
}

/// Returns the arrays among `ids` whose progress a wait should show.
pub(super) fn arrays_for_progress_display(
    ids: &[JobId],
    session: &Session,
    deadline: Deadline,
) -> BTreeSet<JobId> {
    if ids.is_empty() || !io::stderr().is_terminal() {
        return BTreeSet::new();
    }
    let limit = deadline.left_at_most(REQUEST_TIME);
    let jobs = session.wait(ids, Duration::ZERO, limit);
    jobs.into_iter()
        .flatten()
        .flatten()
        .filter(|job| array_counts_and_size(job).is_some())
        .map(|it| it.id)
        .collect()
}

/// Shows an array's progress until it has finished. The caller reports the result and any error.
pub(super) fn show_progress_until_done(id: JobId, session: &Session, deadline: Deadline) {
    let (mut progress, mut first) = (Progress::default(), None);
    while !deadline.has_passed() {
        let (wait, limit) =
            (deadline.left_at_most(REFRESH_INTERVAL), deadline.left_at_most(REQUEST_TIME));
        let job = match session.wait(&[id], wait, limit) {
            Ok(jobs) => jobs.into_iter().flatten().find(|job| !job.status.is_final()),
            Err(Failure { exit: Exit::Unreachable, .. }) => {
                progress.clear();
                std::thread::sleep(deadline.left_at_most(REFRESH_INTERVAL));
                continue;
            }
            Err(_) => None,
        };
        let Some((members, size)) = job.as_ref().and_then(array_counts_and_size) else { return };
        let (now, finished) = (clock::monotonic(), members.submitted() - members.open);
        let (since, before) = *first.get_or_insert((now, finished));
        let pace = (finished.saturating_sub(before), now.saturating_sub(since));
        progress.show(&describe_progress(&members, size, pace));
    }
}

/// `count` elements have finished in the time `took`.
fn describe_progress(members: &Members, size: u64, (count, took): (u64, Duration)) -> String {
    let finished = members.submitted() - members.open;
    let mut text = format!("{finished} of {size} finished");
    for (count, word) in [(members.failed, "failed"), (members.cancelled, "cancelled")] {
        if count > 0 {
            text.push_str(&format!(", {count} {word}"));
        }
    }
    let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
    let left_ms = took_ms.saturating_mul(size.saturating_sub(finished)).checked_div(count);
    if members.submitted() < size {
        text.push_str(&format!(", only {} submitted", members.submitted()));
    } else if let Some(ms) = left_ms.filter(|ms| *ms > 0) {
        text.push_str(&format!(", about {} left", format_ms(ms.div_ceil(1000) * 1000)));
    }
    text
}

/// Prints on stderr how far an array has come, and why its elements have failed.
pub(super) fn print_array_summary(job: &JobView, session: &Session) {
    let Some((members, size)) =
        array_counts_and_size(job).filter(|_| job.status != Status::Completed)
    else {
        return;
    };
    let (id, program) = (job.id, session.program());
    let progress = describe_progress(&members, size, (0, Duration::ZERO));
    narrate(&format!("raftq: array {id}: {progress}"));
    if members.failed == 0 || !job.status.is_final() {
        return;
    }
    let failed = fetch_failed_elements(id, session);
    if failed.is_empty() {
        return;
    }
    let mut by_error: BTreeMap<String, Vec<&JobView>> = BTreeMap::new();
    for element in &failed {
        let error = FailedAttempt::from_view(element).summary_with_exit_code();
        by_error.entry(error).or_default().push(element);
    }
    let mut by_error: Vec<_> = by_error.into_iter().collect();
    crate::collections::sort_by_key(&mut by_error, |(_, jobs)| usize::MAX - jobs.len());
    let mut listed = 0;
    for (error, jobs) in by_error.iter().take(LISTED_MAX) {
        let indexes = jobs.iter().filter_map(|job| job.options.as_ref()?.meta.get(INDEX));
        let indexes = indexes.take(LISTED_MAX).collect::<Vec<_>>().join(", ");
        let more = if jobs.len() > LISTED_MAX { ", ..." } else { "" };
        let first = jobs.first().map_or(id, |job| job.id);
        narrate(&format!("  {}: index {indexes}{more} (first: {first})", plain(error)));
        listed += jobs.len() as u64;
    }
    if listed < members.failed {
        narrate(&format!("  and {} more", members.failed - listed));
    }
    narrate(&format!("  To list them:  {program} list --batch {id} --status failed"));
    advice::suggest_retry(job, session);
}

/// Lists an array's first failed elements. A failed read only shortens the summary, because the
/// counts are the result.
fn fetch_failed_elements(id: JobId, session: &Session) -> Vec<JobView> {
    let (batch, status) = (Some(id), Some(Status::Failed));
    let (mut failed, mut has_more) = (Vec::<JobView>::new(), true);
    while has_more && failed.len() < SUMMARIZED_MAX as usize {
        let after = failed.last().map(|job| job.id);
        let filter = Filter { batch, status, after, limit: SUMMARIZED_MAX, ..Filter::default() };
        let (page, is_partial) = session.list(filter).unwrap_or_default();
        failed.extend(page);
        has_more = is_partial;
    }
    failed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_estimates_the_time_only_for_a_fully_submitted_array() {
        let members = Members { open: 6, completed: 3, failed: 1, ..Members::default() };
        let pace = (2, Duration::from_secs(4));
        assert_eq!(
            describe_progress(&members, 10, pace),
            "4 of 10 finished, 1 failed, about 12s left"
        );
        assert_eq!(
            describe_progress(&members, 20, pace),
            "4 of 20 finished, 1 failed, only 10 submitted"
        );
    }
}

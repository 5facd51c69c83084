//! Handles job dependencies for `dead retry`.

use crate::cli::jobs::ASKED_AT_ONCE_MAX;
use crate::cli::support::exit::{Failure, narrate};
use crate::cli::support::session::Session;
use crate::jobs::job::JobView;
use crate::jobs::options::Options;
use crate::jobs::retry_order::retry_order;
use crate::types::JobId;
use crate::wire::message::{Reply, Request};

/// Maximum number of retried jobs that are checked for failed dependencies.
const EXPLAINED_MAX: usize = 16;

pub(in crate::cli) fn options(job: &JobView) -> &Options {
    job.options.as_deref().unwrap_or(Options::NONE)
}

/// Fetches the jobs and returns their ids in retry order.
pub(super) fn in_order(ids: &[JobId], session: &Session) -> Result<Vec<JobId>, Failure> {
    let mut found = Vec::with_capacity(ids.len());
    for chunk in ids.chunks(ASKED_AT_ONCE_MAX) {
        let looks = session.get_all(chunk)?;
        found.extend(looks.into_iter().map(|look| look.ok().and_then(|job| job.options)));
    }
    let options = found.iter().map(|options| options.as_deref().unwrap_or(Options::NONE));
    let jobs: Vec<_> = ids.iter().copied().zip(options).collect();
    Ok(positions(&jobs, session)?.into_iter().filter_map(|at| ids.get(at).copied()).collect())
}

/// Returns the positions of `jobs` in retry order.
pub(super) fn positions(
    jobs: &[(JobId, &Options)],
    session: &Session,
) -> Result<Vec<usize>, Failure> {
    // The nodes order the jobs within a request.
    if jobs.len() <= ASKED_AT_ONCE_MAX || !jobs.iter().any(|(_, options)| options.is_tied()) {
        return Ok((0..jobs.len()).collect());
    }
    Ok(retry_order(jobs, session.status()?.level))
}

/// Reports retried jobs that are blocked by another job, which also needs a retry. Checks only the
/// first few jobs.
pub(super) fn explain_blocked(retried: &[JobId], session: &Session) {
    for &id in retried.iter().take(EXPLAINED_MAX) {
        // Ignore errors here, because the retry itself has succeeded.
        let Ok((Reply::Explained(why), _)) = session.read(Request::WhyJob { id }, None) else {
            return;
        };
        if let Some(reason) = why.reasons.iter().find(|reason| reason.needs_retry()) {
            narrate(&format!("raftq: job {id}: {}", why.sentence(reason)));
        }
    }
}

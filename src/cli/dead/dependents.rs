//! Handles job dependencies for `dead retry`.

use crate::cli::support::exit::narrate;
use crate::cli::support::read_options::ReadArgs;
use crate::cli::support::session::Session;
use crate::format::shapes::workflow::format_stale_input_notice;
use crate::jobs::job::JobView;
use crate::jobs::options::Options;
use crate::tasks::block_on;
use crate::types::JobId;

/// Maximum number of retried jobs that are checked for failed dependencies.
const EXPLAINED_MAX: usize = 16;

pub(in crate::cli) fn job_options(job: &JobView) -> &Options {
    job.options.as_deref().unwrap_or(Options::NONE)
}

/// Reports retried jobs that are blocked by another job, which also needs a retry. Checks only the
/// first few jobs.
pub(super) fn warn_about_blocked_jobs(retried: &[JobId], session: &Session) {
    for &id in retried.iter().take(EXPLAINED_MAX) {
        // Ignore errors here, because the retry itself has succeeded.
        let Ok(why) = ReadArgs::default().fetch_explanation(id, session) else { return };
        if let Some(reason) = why.reasons.iter().find(|reason| reason.awaits_retry_of_other_job()) {
            narrate(&format!("raftq: job {id}: {}", why.format_reason(reason)));
        }
    }
}

/// Names and returns the completed jobs whose results a retry of these jobs has made stale.
pub(in crate::cli) fn report_jobs_with_stale_inputs(
    retried: &[JobId],
    session: &Session,
) -> Vec<JobId> {
    let stale = block_on(session.async_client().jobs_with_stale_inputs(retried));
    if let Some(text) = format_stale_input_notice(&stale) {
        narrate(&format!("raftq: {text}. Completed jobs do not run again: submit new ones"));
    }
    stale
}

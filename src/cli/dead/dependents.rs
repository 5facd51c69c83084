//! Handles job dependencies for `dead retry`.

use crate::cli::support::exit::narrate;
use crate::cli::support::read_options::ReadArgs;
use crate::cli::support::session::Session;
use crate::jobs::job::JobView;
use crate::jobs::options::Options;
use crate::types::JobId;

/// Maximum number of retried jobs that are checked for failed dependencies.
const EXPLAINED_MAX: usize = 16;

pub(in crate::cli) fn options(job: &JobView) -> &Options {
    job.options.as_deref().unwrap_or(Options::NONE)
}

/// Reports retried jobs that are blocked by another job, which also needs a retry. Checks only the
/// first few jobs.
pub(super) fn explain_blocked(retried: &[JobId], session: &Session) {
    for &id in retried.iter().take(EXPLAINED_MAX) {
        // Ignore errors here, because the retry itself has succeeded.
        let Ok(why) = ReadArgs::default().explain(id, session) else { return };
        if let Some(reason) = why.reasons.iter().find(|reason| reason.needs_retry()) {
            narrate(&format!("raftq: job {id}: {}", why.sentence(reason)));
        }
    }
}

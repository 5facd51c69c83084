//! Names the children of a retry that their parents have given up on.

use crate::cli::support::exit::narrate;
use crate::cli::support::session::Session;
use crate::tasks::block_on;
use crate::types::JobId;

/// Maximum number of skipped children that are named.
const NAMED_MAX: usize = 20;

/// Examines jobs that are about to be retried. The retry does not depend on the result, so an error
/// only omits the notice.
pub(super) fn find_abandoned_children(ids: &[JobId], session: &Session) -> Vec<JobId> {
    block_on(session.async_client().check_retry(ids)).unwrap_or_default().abandoned
}

pub(super) fn report_retried_child(id: JobId) {
    narrate(&format!("raftq: job {id} runs again, although its parent has given up on it"));
}

/// Names the children that a repair has left out.
pub(in crate::cli) fn report_skipped_children(ids: &[JobId]) {
    for id in ids.iter().take(NAMED_MAX) {
        narrate(&format!("raftq: skipped job {id}, because its parent has given up on it"));
    }
    if let Some(more @ 1..) = ids.len().checked_sub(NAMED_MAX) {
        narrate(&format!("raftq: skipped {more} more for the same reason"));
    }
}

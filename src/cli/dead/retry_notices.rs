//! Says which retried jobs wait again, and which children their parents have given up on.

use crate::cli::support::exit::narrate;
use crate::cli::support::session::Session;
use crate::format::display::{format_job_count, plain};
use crate::jobs::bulk::KeptProgress;
use crate::jobs::job::children::RetryCheck;
use crate::tasks::block_on;
use crate::types::JobId;

/// Maximum number of skipped children that are named.
const NAMED_MAX: usize = 20;

/// What a user should know about a retry that is about to happen.
pub(in crate::cli) struct RetryNotices(RetryCheck);

impl RetryNotices {
    /// Examines the jobs before the retry discards their timeouts. The retry does not depend on the
    /// notices, so an error only omits them.
    pub(in crate::cli) fn find(ids: &[JobId], keeps: KeptProgress, session: &Session) -> Self {
        let mut check = block_on(session.async_client().check_retry(ids)).unwrap_or_default();
        check.waits.retain(|_| keeps == KeptProgress::Steps);
        Self(check)
    }

    /// Prints each notice once, for all of the jobs that were retried.
    pub(in crate::cli) fn report(self, is_retried: impl Fn(JobId) -> bool) {
        let RetryCheck { mut waits, abandoned, .. } = self.0;
        waits.retain(|(id, _)| is_retried(*id));
        if let [(id, name), others @ ..] = waits.as_slice() {
            let name = plain(name);
            let notice = match others {
                [] => format!("job {id} waits again in '{name}'"),
                _ => {
                    let count = format_job_count(waits.len() as u64);
                    format!("{count} wait again, such as job {id} in '{name}'")
                }
            };
            narrate(&format!(
                "raftq: {notice}, with the full timeout. A retry with --keep-waits continues after \
                 the wait instead"
            ));
        }
        if let Some(id) = abandoned.into_iter().find(|id| is_retried(*id)) {
            narrate(&format!("raftq: job {id} runs again, although its parent has given up on it"));
        }
    }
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

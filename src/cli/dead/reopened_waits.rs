//! Says which retried jobs start their last wait again.

use crate::cli::support::exit::narrate;
use crate::cli::support::session::Session;
use crate::format::display::{format_job_count, plain};
use crate::jobs::bulk::KeptProgress;
use crate::types::JobId;
use crate::wire::message::{Reply, Request, WAIT_JOBS_MAX};

/// The jobs that a retry is about to make wait again, each with the name of that wait.
pub(in crate::cli) struct ReopenedWaits(Vec<(JobId, String)>);

impl ReopenedWaits {
    /// Finds the waits before the retry discards their timeouts. The retry does not depend on the
    /// result, and an older node cannot provide it, so an error only ends the search.
    pub(in crate::cli) fn find(ids: &[JobId], keeps: KeptProgress, session: &Session) -> Self {
        let mut found = Vec::new();
        for part in ids.chunks(WAIT_JOBS_MAX).filter(|_| keeps == KeptProgress::Steps) {
            let request = Request::CheckRetry { ids: part.to_vec() };
            let Ok(Some(Reply::RetryChecked(waits))) = session.read_if_supported(request, None)
            else {
                break;
            };
            found.extend(waits);
        }
        Self(found)
    }

    /// Prints one notice for all of the jobs that were retried.
    pub(in crate::cli) fn report(mut self, is_retried: impl Fn(JobId) -> bool) {
        self.0.retain(|(id, _)| is_retried(*id));
        let notice = match self.0.as_slice() {
            [] => return,
            [(id, name)] => format!("job {id} waits again in '{}'", plain(name)),
            all @ [(id, name), ..] => format!(
                "{} wait again, such as job {id} in '{}'",
                format_job_count(all.len() as u64),
                plain(name)
            ),
        };
        narrate(&format!(
            "raftq: {notice}, with the full timeout. A retry with --keep-waits continues after the \
             wait instead"
        ));
    }
}

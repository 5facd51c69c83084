//! Warns before a retry about jobs whose inputs were purged.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::narrate;
use crate::cli::support::session::Session;
use crate::client::bulk_changes::DependencyInfo;
use crate::jobs::dependencies::inputs::ReadInputs;
use crate::jobs::reason::format_count;
use crate::wire::message::{Reply, Request};

/// Each job takes one request, so this bounds the delay of a large retry.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Names the jobs that have lost inputs. Not every job reads its inputs, so this is no error. Call
/// it before the retry, because a job that completes releases its inputs.
pub(super) fn warn_about_purged_inputs<'a>(
    jobs: impl Iterator<Item = &'a DependencyInfo> + Clone,
    session: &Session,
) {
    let stored: BTreeSet<_> = jobs.clone().map(|job| job.id).collect();
    let mut doubtful = jobs.filter(|job| {
        // An array reads no inputs.
        let is_callback = job.options().hold && job.options().array_size().is_none();
        is_callback || job.options().after.as_slice().iter().any(|id| !stored.contains(id))
    });
    let deadline = Deadline::after(Some(CHECK_TIMEOUT));
    let obstacle = doubtful.find_map(|&DependencyInfo { id, .. }| {
        if deadline.has_passed() {
            return Some("that would take too long".into());
        }
        let read = ReadInputs::purged_count_request(id);
        match session.read(Request::ReadInputs(read), None) {
            Ok((Reply::Inputs(page), _)) if page.purged > 0 => narrate(&format!(
                "raftq: {} of job {id} {} purged. If the job reads its inputs, it will fail again: \
                 submit its workflow again",
                format_count(page.purged, "input", "inputs"),
                if page.purged == 1 { "was" } else { "were" }
            )),
            Ok(_) => {}
            Err(failure) => return Some(failure.message),
        }
        None
    });
    if let Some(why) = obstacle {
        let jobs = format_count(doubtful.count() as u64 + 1, "job was", "jobs were");
        narrate(&format!("raftq: {jobs} not checked for purged inputs: {why}"));
    }
}

//! Names the command to use where an array's id does not stand for its elements.

use std::collections::BTreeSet;

use crate::cli::arrays::counts;
use crate::cli::jobs::ASKED_AT_ONCE_MAX;
use crate::cli::support::exit::narrate;
use crate::cli::support::session::Session;
use crate::jobs::dependencies::array::element_id;
use crate::jobs::job::{JobView, Status};
use crate::jobs::reason::count;
use crate::types::JobId;

/// Maximum number of other jobs that a suggested command names.
const NAMED_MAX: usize = 16;

/// Returns the arrays among the first of `ids`. This only serves advice, so errors are ignored.
pub(in crate::cli) fn arrays_among(ids: &[JobId], session: &Session) -> Vec<JobView> {
    let jobs = ids.chunks(ASKED_AT_ONCE_MAX).next().and_then(|ids| session.get_all(ids).ok());
    jobs.into_iter().flatten().flatten().filter(|job| counts(job).is_some()).collect()
}

/// Says where the output and the results are, if the job is an array.
pub(in crate::cli) fn point_to_elements(job: &JobView, session: &Session) {
    let Some((_, size)) = counts(job) else { return };
    let (id, program, size) = (job.id, session.program(), count(size, "element", "elements"));
    narrate(&format!("raftq: job {id} is an array of {size}, which have their own ids and output"));
    narrate(&format!("  To list them:           {program} list --batch {id}"));
    narrate(&format!("  To print their results: {program} inputs {id}"));
}

/// Says how to apply a subcommand to the elements with this status, if the job is an array.
pub(in crate::cli) fn suggest_for_elements(
    job: &JobView,
    status: Status,
    subcommand: &str,
    session: &Session,
) {
    let Some((_, size)) = counts(job) else { return };
    let (id, program, status) = (job.id, session.program(), status.as_str());
    narrate(&format!(
        "raftq: job {id} is an array, and `{subcommand}` does not extend to its elements"
    ));
    narrate(&format!(
        "  For those: {program} list --batch {id} --status {status} --limit {size} | {program} \
         {subcommand} -"
    ));
}

/// Suggests a command that retries an array, and the jobs that failed because of it.
pub(super) fn suggest_retry(array: &JobView, size: u64, session: &Session) {
    let (id, program) = (array.id, session.program());
    let Some(others) = OtherJobs::of(id, size, session) else {
        let flag = if array.status == Status::Cancelled { " --cancelled" } else { "" };
        return narrate(&format!("  To retry them: {program} dead retry{flag} {id}"));
    };
    narrate(&format!("  To retry them: {program} {}", others.retry_command(&[id])));
    narrate(&format!("  That includes {}.", others.describe()));
}

/// Names what a retry of an array has left failed.
pub(in crate::cli) fn report_unretried(array: JobId, size: u64, session: &Session) {
    if let Some(others) = OtherJobs::of(array, size, session) {
        let (program, command) = (session.program(), others.retry_command(&[]));
        narrate(&format!("raftq: array {array}: the retry leaves out {}", others.describe()));
        narrate(&format!("  To retry that too: {program} {command}"));
    }
}

/// The failed and cancelled jobs of an array's workflow, apart from the array and its elements.
struct OtherJobs {
    array: JobId,
    ids: Vec<JobId>,
    /// The workflow is too large for `workflow retry`, and may have more such jobs.
    is_partial: bool,
}

impl OtherJobs {
    /// Returns `None` if there are none, or if the workflow cannot be read.
    fn of(array: JobId, size: u64, session: &Session) -> Option<Self> {
        let workflow = session.client().workflow(array).ok()?;
        let own: BTreeSet<JobId> = (0..size).map(|position| element_id(array, position)).collect();
        let mut ids = workflow.retryable;
        ids.retain(|id| *id != array && !own.contains(id));
        if workflow.too_large {
            ids.truncate(NAMED_MAX);
        }
        (!ids.is_empty()).then_some(Self { array, ids, is_partial: workflow.too_large })
    }

    fn describe(&self) -> String {
        let jobs = count(self.ids.len() as u64, "other job", "other jobs");
        let more = if self.is_partial { " (`dead list` may show more)" } else { "" };
        format!("{jobs} of its workflow that did not complete{more}")
    }

    fn retry_command(&self, with: &[JobId]) -> String {
        if !self.is_partial {
            return format!("workflow retry {}", self.array);
        }
        let ids: Vec<String> = with.iter().chain(&self.ids).map(JobId::to_string).collect();
        format!("dead retry --cancelled {}", ids.join(" "))
    }
}

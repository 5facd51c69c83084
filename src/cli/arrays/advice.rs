//! Names the command to use where an array's id does not stand for its elements.

use crate::cli::arrays::array_counts_and_size;
use crate::cli::support::exit::narrate;
use crate::cli::support::session::Session;
use crate::jobs::dependencies::workflow::{RELATED_MAX, Workflow};
use crate::jobs::job::{JobView, Status};
use crate::jobs::reason::format_count;
use crate::types::JobId;

/// Maximum number of ids that are searched for arrays, which takes one request.
const EXAMINED_MAX: usize = 128;

/// Returns the arrays among the first of `ids`. This only serves advice, so errors are ignored.
pub(in crate::cli) fn fetch_arrays(ids: &[JobId], session: &Session) -> Vec<JobView> {
    let jobs = ids.chunks(EXAMINED_MAX).next().and_then(|ids| session.get_jobs(ids).ok());
    jobs.into_iter()
        .flatten()
        .flatten()
        .filter(|job| array_counts_and_size(job).is_some())
        .collect()
}

/// Says where the output and the results are, if the job is an array.
pub(in crate::cli) fn print_elements_hint(job: &JobView, session: &Session) {
    let Some((_, size)) = array_counts_and_size(job) else { return };
    let (id, program, size) =
        (job.id, session.program(), format_count(size, "element", "elements"));
    narrate(&format!("raftq: job {id} is an array of {size}, which have their own ids and output"));
    narrate(&format!("  To list them:           {program} list --batch {id}"));
    narrate(&format!("  To print their results: {program} inputs {id}"));
}

/// Says how to apply a subcommand to the elements with this status, if the job is an array.
pub(in crate::cli) fn print_element_command_hint(
    job: &JobView,
    status: Status,
    subcommand: &str,
    session: &Session,
) {
    let Some((_, size)) = array_counts_and_size(job) else { return };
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
pub(super) fn suggest_retry(array: &JobView, session: &Session) {
    let (id, program) = (array.id, session.program());
    let Some(workflow) = workflow_needing_retry(id, session) else {
        let flag = if array.status == Status::Cancelled { " --cancelled" } else { "" };
        return narrate(&format!("  To retry them: {program} dead retry{flag} {id}"));
    };
    narrate(&format!(
        "  To retry them: {program} {}",
        workflow_or_dead_retry_command(&workflow, &[id])
    ));
    let has_cancelled = array.members.is_some_and(|members| members.cancelled > 0);
    let cancelled = if has_cancelled { "the cancelled elements, and " } else { "" };
    narrate(&format!(
        "  That includes {cancelled}{}.",
        describe_prerequisites_and_dependents(&workflow)
    ));
}

/// Names what a retry of an array has left failed.
pub(in crate::cli) fn report_jobs_left_failed(array: JobId, session: &Session) {
    if let Some(workflow) = workflow_needing_retry(array, session) {
        let (program, jobs) = (session.program(), describe_prerequisites_and_dependents(&workflow));
        narrate(&format!("raftq: array {array}: the retry leaves out {jobs}"));
        narrate(&format!(
            "  To add that: {program} {}",
            workflow_or_dead_retry_command(&workflow, &[])
        ));
    }
}

/// Returns an array's workflow, if it is readable and its retry needs other jobs.
fn workflow_needing_retry(array: JobId, session: &Session) -> Option<Workflow> {
    session.client().workflow(array).ok().filter(|workflow| !workflow.related.is_empty())
}

fn describe_prerequisites_and_dependents(workflow: &Workflow) -> String {
    let jobs = workflow.related.len();
    let more = if jobs == RELATED_MAX { " (`dead list` may show more)" } else { "" };
    format!(
        "{} that the array waits for, or that failed because of it{more}",
        format_count(jobs as u64, "job", "jobs")
    )
}

/// A workflow's retry would also restart jobs that only share a prerequisite with the array.
fn workflow_or_dead_retry_command(workflow: &Workflow, with: &[JobId]) -> String {
    if !workflow.has_unrelated && !workflow.too_large {
        return format!("workflow retry {}", workflow.id);
    }
    let ids: Vec<String> = with.iter().chain(&workflow.related).map(JobId::to_string).collect();
    format!("dead retry --cancelled {}", ids.join(" "))
}

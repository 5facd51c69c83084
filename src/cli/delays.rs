//! The `retry-after` and `run-now` subcommands, which set and skip the delay before an attempt.

use std::time::Duration;

use clap::Args;

use crate::cli::arrays::advice;
use crate::cli::jobs::print_status_changes;
use crate::cli::support::exit::{Exit, Failure, Outcome};
use crate::cli::support::job_ids::{self, LookupPurpose};
use crate::cli::support::output::Out;
use crate::cli::support::own_attempt::{attempt_from_env, send_attempt_note_with_retries};
use crate::cli::support::session::Session;
use crate::format::job_options::Pause;
use crate::format::job_references::Named;
use crate::jobs::job::Status;
use crate::jobs::next_step::{AttemptNote, NextStep, Note};

/// Timeout for reading the options of the job that calls `retry-after`.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Options of `retry-after`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "If the command then fails, its job runs again after DUR, and the retry \
        uses no attempt. If the command succeeds, the request has no effect. The exit code is 1 if \
        this attempt no longer owns the job, or if the job has --at-most-once. While the \
        cluster is unavailable, this waits.\n\n\
        Example:\n  \
        raftq retry-after 30s --hold-group; exit 1")]
#[non_exhaustive]
pub(crate) struct RetryAfterArgs {
    /// The delay, such as 30s or 2h; at most 30d.
    #[arg(value_name = "DUR", allow_hyphen_values = true)]
    delay: Pause,

    /// Also start no other job of this job's group during the delay.
    #[arg(long)]
    hold_group: bool,
}

/// Options of `run-now`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Also ends a hold on each job's group. The jobs still wait for their \
        prerequisites, for workers, and for the rules of their queues; raftq why ID explains any \
        remaining wait.\n\n\
        Prints one line per job, in the order given. Exit codes: 1 if a job is not pending, 3 if a \
        job does not exist, 6 if the outcome is unknown.")]
#[non_exhaustive]
pub(crate) struct RunNowArgs {
    /// Job ids, or their last 8 digits. @FILE and - (stdin) read either one id per line or the
    /// output of `raftq list`.
    #[arg(value_name = "ID", required = true)]
    ids: Vec<Named>,
}

pub(super) fn run_retry_after(args: &RetryAfterArgs, session: &Session) -> Outcome {
    let next = NextStep::from_keys(false, Some(args.delay.0), args.hold_group);
    let next = next.map_err(Failure::usage)?;
    let (job, fence) = attempt_from_env("retry-after")?;
    send_attempt_note_with_retries(AttemptNote::new(job, fence, Note::Next(next)), session)?;
    let setup = session.get_within(job, LOOKUP_TIMEOUT).and_then(|job| job.options?.setup.clone());
    if setup.is_some_and(|setup| setup.at_most_once) {
        return Err(Failure::other(format!(
            "job {job} has --at-most-once, so it is not retried: if this command fails, the job \
             will fail"
        ))
        .hint(format!("To run it again later: raftq dead retry {job}")));
    }
    Ok(Exit::Ok)
}

pub(super) fn run_jobs_now(args: &RunNowArgs, session: &Session, out: &mut Out) -> Outcome {
    let ids = job_ids::resolve_all(&args.ids, LookupPurpose::Change, session)?;
    let results = session.run_jobs_now(&ids)?.into_iter().map(|result| result.map(|()| "pending"));
    let exit = print_status_changes(ids.iter().copied().zip(results), "not changed", session, out)?;
    for array in advice::fetch_arrays(&ids, session) {
        advice::print_element_command_hint(&array, Status::Pending, "run-now", session);
    }
    Ok(exit)
}

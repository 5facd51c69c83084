//! The `status` subcommand, which prints one word for each job.

use std::time::Duration;

use clap::Args;

use crate::cli::arrays::array_counts_and_size;
use crate::cli::jobs::ASKED_AT_ONCE_MAX;
use crate::cli::support::exit::{Effect, Exit, Failure, Outcome, narrate, worse};
use crate::cli::support::job_ids::{self, LookupPurpose};
use crate::cli::support::output::Out;
use crate::cli::support::read_options::ReadArgs;
use crate::cli::support::session::{Session, convert_item_result};
use crate::format::job_references::Named;
use crate::format::json::{ChangedShape, FailedShape};
use crate::jobs::job::{JobView, Status};
use crate::wire::message::Filter;

/// Options of `status`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Prints one word per id, in the order given: pending, running, completed, \
    failed or cancelled. An array is running while one of its elements runs. A job that \
    does not exist or was purged is `unknown`, and the exit code is then 3. The status of a job \
    does not affect the exit code.\n\nFor the status of the cluster: raftq cluster status")]
pub(super) struct StatusArgs {
    /// Job ids, or their last 8 digits. @FILE and - (stdin) read either one id per line or the
    /// output of `raftq list`.
    #[arg(value_name = "ID", required = true)]
    pub(super) ids: Vec<Named>,
}

pub(super) fn run(args: &StatusArgs, session: &Session, out: &mut Out) -> Outcome {
    let ids = job_ids::resolve_all(&args.ids, LookupPurpose::Read(ReadArgs::default()), session)?;
    let mut exit = Exit::Ok;
    for part in ids.chunks(ASKED_AT_ONCE_MAX) {
        let jobs =
            session.told(session.client().wait(part, Some(Duration::ZERO)), Effect::Reads)?;
        for (&id, job) in part.iter().zip(jobs) {
            match convert_item_result(job, Effect::Reads) {
                Ok(job) => {
                    let word = status_including_array_elements(&job, session)?.as_str();
                    match session.json() {
                        true => out.json(&ChangedShape::new(id, word))?,
                        false => out.line(word)?,
                    }
                }
                Err(failure) => {
                    narrate(&format!("raftq: job {id}: {}", failure.message));
                    exit = worse(exit, failure.exit);
                    match session.json() {
                        true => out.json(&FailedShape::new(id, &failure.message))?,
                        false => out.line("unknown")?,
                    }
                }
            }
        }
    }
    out.flush().map(|()| exit)
}

/// Returns a job's status. An array's own job never runs, but the array does while an element runs.
fn status_including_array_elements(job: &JobView, session: &Session) -> Result<Status, Failure> {
    if job.status.is_final()
        || array_counts_and_size(job).is_none_or(|(members, _)| members.open == 0)
    {
        return Ok(job.status);
    }
    let (batch, status) = (Some(job.id), Some(Status::Running));
    let (running, _) = session.list(Filter { batch, status, limit: 1, ..Filter::default() })?;
    Ok(if running.is_empty() { job.status } else { Status::Running })
}

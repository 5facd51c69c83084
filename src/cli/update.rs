//! The `update` subcommand, which changes the options of pending jobs.

use clap::Args;

use crate::cli::jobs::{print_status_changes, report_failure_per_job};
use crate::cli::support::exit::{Effect, Failure, Outcome, narrate};
use crate::cli::support::job_ids::{self, LookupPurpose};
use crate::cli::support::output::Out;
use crate::cli::support::session::{Session, convert_item_result};
use crate::format::job_references::Named;
use crate::format::shapes::correction::CorrectionOptions;
use crate::jobs::job::correction::Correction;
use crate::tasks::block_on;
use crate::types::JobId;

/// Options of `update`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "A job keeps its id, its saved steps and its dependents. For a failed or \
        cancelled job, pass the same options to raftq dead retry. The id of an array stands for \
        its pending elements.\n\n\
        Prints one line per job, in the order given. Exit codes: 1 if a job is not pending, 3 if a \
        job does not exist, 6 if the outcome is unknown.\n\n\
        Example:\n  \
        raftq update ID --priority 9 --need mem=8GiB")]
pub(super) struct UpdateArgs {
    /// Job ids, or their last 8 digits. @FILE and - (stdin) read either one id per line or the
    /// output of `raftq list`.
    #[arg(value_name = "ID", required = true)]
    ids: Vec<Named>,

    #[command(flatten)]
    options: CorrectionOptions,
}

pub(super) fn run(args: &UpdateArgs, session: &Session, out: &mut Out) -> Outcome {
    let correction = args.options.to_correction().map_err(Failure::usage)?;
    if correction.is_empty() {
        return Err(Failure::usage(
            "nothing to change: specify --need, --slots, --job-timeout, --priority, --tag or \
             --array-limit",
        ));
    }
    let ids = job_ids::resolve_all(&args.ids, LookupPurpose::Change, session)?;
    let results = block_on(session.async_client().update_jobs(&ids, &correction));
    let (results, arrays) = session
        .told(results, Effect::Writes)
        .inspect_err(|failure| report_failure_per_job(&ids, "updated", failure, session))?;
    let first = ids.iter().zip(&results).find(|(_, result)| result.is_ok()).map(|(id, _)| *id);
    let results =
        results.into_iter().map(|it| convert_item_result(it, Effect::Writes).map(|()| "pending"));
    let exit = print_status_changes(ids.into_iter().zip(results), "not updated", session, out)?;
    arrays.iter().for_each(|array| narrate(&format!("raftq: {array}")));
    warn_if_no_worker_fits(first, &correction, session);
    Ok(exit)
}

/// Warns if no live worker is large enough for a corrected job, as a submit does.
pub(super) fn warn_if_no_worker_fits(
    id: Option<JobId>,
    correction: &Correction,
    session: &Session,
) {
    if let Some(id) = id.filter(|_| !correction.is_empty())
        && let Some(why) = block_on(session.async_client().worker_capacity_warning(id))
    {
        narrate(&format!("raftq: job {id}: {why}; the job waits until one does"));
    }
}

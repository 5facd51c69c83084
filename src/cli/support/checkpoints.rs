//! Reads and prints a job's checkpoints, where the cluster has them.

use crate::cli::support::exit::Failure;
use crate::cli::support::leases::are_supported;
use crate::cli::support::output::{Column, Out, Table};
use crate::cli::support::read_options::ReadArgs;
use crate::cli::support::session::Session;
use crate::format::display::{moment, plain};
use crate::format::shapes::checkpoints::{duration_in_words, value_in_words};
use crate::jobs::checkpoints::Checkpoint;
use crate::jobs::job::JobView;
use crate::wire::message::{Reply, Request};
use crate::wire::reads::Consistency;

/// Returns a job's checkpoints, which can be read only from the current state. The job is still
/// worth showing if this fails, as it does with the token of another job.
pub(in crate::cli) fn of_job(job: &JobView, reads: ReadArgs, session: &Session) -> Vec<Checkpoint> {
    let is_current = reads.consistency().is_none_or(|it| it == Consistency::Linearizable);
    if job.fence.is_none() || !is_current || !are_supported(session) {
        return Vec::new();
    }
    let read = Request::ReadCheckpoints { id: job.id, fence: None, name: None };
    let Ok(Some(Reply::Checkpoints(listing))) = session.read_if_supported(read, None) else {
        return Vec::new();
    };
    listing.checkpoints
}

/// Prints a table after an empty line, unless there are no checkpoints.
pub(in crate::cli) fn show(checkpoints: &[Checkpoint], out: &mut Out) -> Result<(), Failure> {
    if checkpoints.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(&[
        Column::Left("SAVED"),
        Column::Left("KIND"),
        Column::Left("NAME"),
        Column::Right("ATTEMPT"),
        Column::Right("TOOK"),
        Column::Left("VALUE"),
    ]);
    for saved in checkpoints {
        table.row(vec![
            moment(saved.saved_ms),
            saved.kind.as_str().into(),
            plain(&saved.name),
            saved.attempt.to_string(),
            duration_in_words(saved),
            plain(&value_in_words(saved)),
        ]);
    }
    out.line("")?;
    table.write(out, true)?;
    match checkpoints.iter().map(|saved| saved.attempt).max() {
        Some(attempt @ 2..) => out.line(&format!(
            "A new step or a changed cursor restores all retries. Attempt {attempt} saved last."
        )),
        Some(_) | None => Ok(()),
    }
}

//! `submit --batch --atomic`: submits all jobs of a batch or none.

use std::io::Read;

use crate::cli::submit::batch_lines::{Item, Items};
use crate::cli::submit::unique_conflicts;
use crate::cli::support::exit::{Exit, Failure, narrate};
use crate::cli::support::session::{NotTaken, Session};
use crate::wire::message::ATOMIC_JOBS_MAX;
use crate::wire::request::BATCH_BYTES_MAX;

/// Reads the whole batch. Stops if a line is malformed or the batch grows too large for one
/// request.
pub fn collect<R: Read>(items: &mut Items<'_, R>) -> Result<Vec<Item>, Failure> {
    let (mut all, mut bytes) = (Vec::new(), 0usize);
    while let Some(item) = items.next_item()? {
        bytes = bytes.saturating_add(item.job.body.len());
        if all.len() == ATOMIC_JOBS_MAX || bytes > BATCH_BYTES_MAX {
            return Err(too_large_error(item.line));
        }
        all.push(item);
    }
    items.tell_skipped();
    Ok(all)
}

fn too_large_error(line: u64) -> Failure {
    Failure::usage(format!(
        "line {line} of the batch: with --atomic the limit is {ATOMIC_JOBS_MAX} jobs and \
         {BATCH_BYTES_MAX} bytes (2 MiB); nothing was submitted"
    ))
    .hint("Split the file into smaller batches.")
    .hint("Or omit --atomic, so that each job is accepted or rejected separately.")
}

/// Explains which line caused the rejection and what to do. Lists every job if the outcome is
/// unknown.
#[must_use]
pub fn explain(not_taken: NotTaken, items: &[Item], session: &Session) -> Failure {
    let NotTaken { failure, item } = not_taken;
    let at_fault = item.and_then(|at| items.get(usize::try_from(at).ok()?));
    if failure.exit == Exit::Unknown {
        for Item { line, job, .. } in items {
            narrate(&format!(
                "raftq: line {line}: it is unknown whether job {} was accepted",
                job.id
            ));
        }
        let first = items.first().map(|item| item.job.id).unwrap_or_default();
        return Failure::new(
            Exit::Unknown,
            format!("the outcome of the batch is unknown: {}", failure.message),
        )
        .hint(format!(
            "Either all jobs were accepted or none. Check: {} get {first}",
            session.program()
        ))
        .hint("To resubmit without duplicates, add these ids to the lines (\"id\":\"...\").");
    }
    let place =
        at_fault.map_or_else(String::new, |item| format!("line {} of the batch: ", item.line));
    let message = format!("{place}{}; nothing was submitted", failure.message);
    let other = at_fault
        .and_then(|item| unique_conflicts::of_refusal(&item.job, &failure.message, session));
    let failure = Failure { message, ..failure };
    other.into_iter().fold(failure, Failure::hint)
}

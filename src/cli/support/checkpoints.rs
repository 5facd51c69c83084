//! Prints a job's checkpoints.

use crate::cli::support::exit::Failure;
use crate::cli::support::output::{Column, Out, Table};
use crate::format::display::{moment, plain};
use crate::format::shapes::checkpoints::{format_step_duration, format_value};
use crate::jobs::checkpoints::Checkpoint;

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
            format_step_duration(saved),
            plain(&format_value(saved)),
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

//! Prints a job's checkpoints, saved failures and signals.

use crate::cli::support::exit::Failure;
use crate::cli::support::output::{Column, Out, Table};
use crate::format::display::{moment, plain};
use crate::format::shapes::checkpoints::{format_step_duration, format_value};
use crate::format::shapes::signals::format_signal_value;
use crate::jobs::checkpoints::Checkpoint;
use crate::jobs::checkpoints::failures::SavedFailure;
use crate::jobs::job::children::ChildStatus;
use crate::jobs::job::signals::{Signal, SignalState};

/// Prints a table after an empty line, unless there are no checkpoints.
pub(super) fn print_checkpoints(checkpoints: &[Checkpoint], out: &mut Out) -> Result<(), Failure> {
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

/// Prints a table after an empty line, unless there are no failures.
pub(super) fn print_failures(failures: &[SavedFailure], out: &mut Out) -> Result<(), Failure> {
    if failures.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(&[
        Column::Left("SAVED"),
        Column::Left("FAILED STEP"),
        Column::Right("ATTEMPT"),
        Column::Left("FOLLOWED BY"),
        Column::Left("ERROR"),
    ]);
    for saved in failures {
        table.row(vec![
            moment(saved.saved_ms),
            plain(&saved.name),
            saved.attempt.to_string(),
            plain(&saved.next),
            plain(&saved.error),
        ]);
    }
    out.line("")?;
    table.write(out, true)?;
    out.line(
        "The job has gone on after these failures. Only `dead retry --redo NAME` runs them again.",
    )
}

/// Prints a table after an empty line, unless there are no waits or signals.
pub(super) fn print_signals(signals: &[Signal], out: &mut Out) -> Result<(), Failure> {
    if signals.is_empty() {
        return Ok(());
    }
    let has_queue = signals.iter().any(|it| it.signal.is_some() || it.key.is_some());
    let mut headings = vec!["KIND", "NAME", "STATE", "UNTIL", "SENT", "SENDER"];
    headings.extend(if has_queue { &["SIGNAL", "KEY", "VALUE"][..] } else { &["VALUE"] });
    let mut table = Table::new(&headings.into_iter().map(Column::Left).collect::<Vec<_>>());
    for signal in signals {
        let has_slept = signal.sleep && signal.state == SignalState::TimedOut;
        let kind = match signal.child.is_some() || signal.child_status.is_some() {
            true => "child",
            false if signal.sleep => "sleep",
            false => "signal",
        };
        let state = match signal.awaits_room && signal.state == SignalState::Open {
            true => "waiting for room",
            false => signal.child_status.map_or(signal.state.as_str(), ChildStatus::as_str),
        };
        let mut cells = vec![
            kind.into(),
            signal.name.clone(),
            if has_slept { "over" } else { state }.into(),
            signal.until_ms.map(moment).unwrap_or_default(),
            signal.sent_ms.map(moment).unwrap_or_default(),
            signal.sender.clone().unwrap_or_default(),
        ];
        if has_queue {
            cells.extend([signal.signal_name().into(), signal.key.clone().unwrap_or_default()]);
        }
        cells.push(format_signal_value(signal));
        table.row(cells);
    }
    out.line("")?;
    table.write(out, true)
}

//! The `watch` subcommand: prints every change in order, and can resume on any node.

use std::time::Duration;

use clap::Args;

use crate::cli::support::exit::{Exit, Outcome, narrate};
use crate::cli::support::job_ids;
use crate::cli::support::output::Out;
use crate::cli::support::session::Session;
use crate::client::watch::From;
use crate::format::change::{EventShape, describe_rule};
use crate::format::display::{moment, plain};
use crate::format::job_references::Named;
use crate::format::values;
use crate::jobs::change::{Change, Event, Position, What};
use crate::types::QueueName;

/// Timeout for checking whether the start position is ahead of the log.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

const EXAMPLES: &str = "\
Examples:
  raftq watch                changes from now on
  raftq watch --from oldest  start with the oldest change that a node still has
  raftq watch --from 1042.3  resume after the line 1042.3, on any node
  raftq watch --queue mail --json

Prints progress reports and changes to jobs, queue rules, workers and crons. Each line starts with \
its position, INDEX.N, which means the Nth change of log entry INDEX. Positions are the same on \
every node. A node keeps recent changes in memory (see node --history). After a restart, it has \
only the changes since its snapshot. If no node has the requested position any more, the error \
message gives the oldest available position.";

/// Options of `watch`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct WatchArgs {
    /// Where to start: after a position (1042.3), at a log entry (1042), or at the oldest available
    /// change (`oldest`) [default: now].
    #[arg(long, value_name = "POSITION", value_parser = parse_start_position)]
    pub from: Option<Begin>,

    /// Only changes to this queue.
    #[arg(long, value_name = "QUEUE")]
    pub queue: Option<QueueName>,

    /// Only changes to this job.
    #[arg(long, value_name = "ID")]
    pub job: Option<Named>,

    /// Omit progress reports (raftq progress).
    #[arg(long)]
    pub no_progress: bool,

    /// Exit after this many lines.
    #[arg(long, value_name = "N", value_parser = values::count, allow_negative_numbers = true)]
    pub limit: Option<u64>,
}

/// Where to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begin {
    /// At the oldest available change.
    Oldest,
    /// After this position.
    After(Position),
}

fn parse_start_position(text: &str) -> Result<Begin, String> {
    match text {
        "oldest" => Ok(Begin::Oldest),
        _ => text.parse().map(Begin::After).map_err(|error| format!("{error}; or oldest")),
    }
}

/// Runs `watch` until stdout closes or `--limit` is reached. Fails if changes would be skipped. An
/// outage is an error only if `--timeout` is set.
pub fn run(args: &WatchArgs, session: &Session, out: &mut Out) -> Outcome {
    let from = match args.from {
        None => From::Now,
        Some(Begin::Oldest) => From::Oldest,
        Some(Begin::After(position)) => From::After(position),
    };
    if let From::After(position) = from {
        warn_if_past_log_end(position, session);
    }
    let mut watcher = session.watch(from);
    if let Some(queue) = &args.queue {
        watcher = watcher.queue(queue.clone());
    }
    if let Some(job) = &args.job {
        watcher = watcher.job(job_ids::resolve_for_read(job, session)?);
    }
    if args.no_progress {
        watcher = watcher.without_progress();
    }
    let mut left = args.limit.unwrap_or(u64::MAX);
    while left > 0 {
        let events = match session.watched(&mut watcher) {
            Ok(events) => events,
            Err(failure) if failure.exit == Exit::Unreachable && session.limit().is_none() => {
                narrate(&format!("{failure}; retrying"));
                continue;
            }
            Err(failure) if failure.exit == Exit::Failure => {
                let program = session.program();
                return Err(failure.hint(format!(
                    "To start at the oldest change: {program} watch --from oldest"
                )));
            }
            Err(failure) => return Err(failure),
        };
        for event in events.iter().take(usize::try_from(left).unwrap_or(usize::MAX)) {
            match session.json() {
                true => out.json(&EventShape::from(event))?,
                false => out.line(&format_event(event))?,
            }
            left -= 1;
        }
        out.flush()?;
    }
    Ok(Exit::Ok)
}

/// Warns if the position is ahead of the log. A recreated cluster starts again at index 1, so the
/// watch would print nothing for a long time.
fn warn_if_past_log_end(position: Position, session: &Session) {
    if let Ok(status) = session.status_within(LOOKUP_TIMEOUT)
        && status.from_leader
        && position.index > status.commit_index
    {
        narrate(&format!(
            "raftq: the log has not reached {position} yet (it is at {}); waiting for changes \
             after {position}. If this cluster was recreated: {} watch --from oldest",
            status.commit_index,
            session.program()
        ));
    }
}

/// Formats a change: `1042.3  2026-11-27T05:46:01.250Z  assigned  0193... queue=mail attempt=1`.
fn format_event(event: &Event) -> String {
    let Event { position, now_ms, change } = event;
    let Change { what, job, queue, attempt, priority, worker, fence, .. } = change;
    let mut words = vec![
        format!("{:<10}", position.to_string()),
        moment(*now_ms),
        format!("{:<9}", what.as_str()),
    ];
    words.extend(job.map(|job| job.to_string()));
    let mut word = |key: &str, value: Option<String>| {
        words.extend(value.map(|value| format!("{key}={}", plain(&value))));
    };
    word("queue", queue.as_ref().map(ToString::to_string));
    word("attempt", attempt.map(|attempt| attempt.to_string()));
    word("priority", priority.map(|priority| priority.to_string()));
    word("worker", worker.as_ref().map(ToString::to_string));
    word("fence", fence.map(|fence| fence.to_string()));
    word("exit", change.exit_code.map(|code| code.to_string()));
    word("until", change.held_ms.map(moment));
    word("rule", describe_rule(change));
    word("intake", change.intake.map(|intake| intake.as_str().into()));
    if let Some(report) = &change.progress {
        word("percent", Some(report.percent.to_string()));
        word("note", Some(format!("{:?}", report.note)).filter(|_| !report.note.is_empty()));
    }
    if let Some(cron) = &change.cron {
        word("cron", Some(cron.name.to_string()));
        word("slot", cron.slot_ms.map(moment));
        word("next", cron.next_ms.map(moment));
    }
    let is_note = matches!(what, What::Completed | What::KeysChanged);
    let name = if is_note { "note" } else { "error" };
    word(name, change.error.as_ref().map(|error| format!("{error:?}")));
    word("by", change.by.as_ref().map(|by| format!("{by:?}")));
    words.join(" ")
}

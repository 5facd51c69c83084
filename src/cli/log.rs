//! The `log` subcommand: lists entries of the replicated log.

use clap::{Args, Subcommand};

use crate::cli::support::exit::{Exit, Outcome};
use crate::cli::support::output::{Column, Out, Table};
use crate::cli::support::session::Session;
use crate::format::display::moment;
use crate::format::json::LogShape;
use crate::format::values;
use crate::types::Index;
use crate::wire::message::LogLine;

/// Maximum entries per request, which is also the most that a node returns.
const PAGE_MAX: u64 = 1000;

/// Options of `log`.
#[derive(Clone, Debug, Args)]
pub struct LogArgs {
    /// What to do.
    #[command(subcommand)]
    pub verb: LogVerb,
}

/// The subcommands of `log`.
#[derive(Clone, Debug, Subcommand)]
pub enum LogVerb {
    /// List log entries from the first node in --addrs that responds.
    List(LogListArgs),
}

/// Options of `log list`.
#[derive(Clone, Debug, Args)]
pub struct LogListArgs {
    /// The first index to list [default: the newest entries].
    ///
    /// If a snapshot has replaced that entry, the list starts at the oldest remaining entry.
    #[arg(long, value_name = "INDEX", value_parser = values::number, allow_negative_numbers = true)]
    pub from: Option<u64>,

    /// Maximum number of entries to list.
    #[arg(long, value_name = "N", default_value_t = 20)]
    #[arg(value_parser = values::count, allow_negative_numbers = true)]
    pub limit: u64,
}

pub fn run(args: &LogArgs, session: &Session, out: &mut Out) -> Outcome {
    match &args.verb {
        LogVerb::List(args) => list_entries(args, session, out),
    }
}

/// Lists page by page. A response is limited in both lines and bytes.
fn list_entries(args: &LogListArgs, session: &Session, out: &mut Out) -> Outcome {
    let mut from = match args.from {
        Some(from) => Index(from),
        None => {
            let commit = session.status()?.commit_index;
            Index(commit.0.saturating_sub(args.limit - 1))
        }
    };
    let mut left = args.limit;
    let mut table = Table::new(&[
        Column::Right("INDEX"),
        Column::Right("TERM"),
        Column::Left("KIND"),
        Column::Right("BYTES"),
        Column::Left("AT"),
        Column::Left("SUMMARY"),
    ]);
    let mut is_first = true;
    loop {
        let lines = session.log(from, u32::try_from(left.min(PAGE_MAX)).unwrap_or(u32::MAX))?;
        if session.json() {
            lines.iter().try_for_each(|line| out.json(&LogShape::from(line)))?;
        } else {
            lines.iter().for_each(|line| table.row(entry_row(line)));
            table.write(out, is_first)?;
        }
        out.flush()?;
        is_first = false;
        left = left.saturating_sub(u64::try_from(lines.len()).unwrap_or(u64::MAX));
        match lines.last() {
            Some(last) if left > 0 => from = last.index.next(),
            Some(_) | None => return Ok(Exit::Ok),
        }
    }
}

fn entry_row(line: &LogLine) -> Vec<String> {
    vec![
        line.index.to_string(),
        line.term.to_string(),
        line.kind.clone(),
        line.bytes.to_string(),
        moment(line.now_ms),
        line.summary.clone(),
    ]
}

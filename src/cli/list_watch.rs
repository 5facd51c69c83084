//! `list --watch`: refreshes the list every second, in place on a terminal.

use std::io::{IsTerminal, stdout};
use std::time::Duration;

use crate::cli::jobs::{ListArgs, for_each_page, job_table, needs_owner_column};
use crate::cli::support::exit::{Exit, Failure, Outcome};
use crate::cli::support::output::{Out, Table};
use crate::cli::support::screen::{self, Screen};
use crate::cli::support::session::Session;
use crate::clock;
use crate::format::display::{moment, plain};

/// Refresh interval.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Number of rows reserved for the title, the table header, the "and more" line and the cursor.
const RESERVED_ROWS: usize = 4;

/// Runs `list --watch` until a signal arrives or stdout closes. On a terminal, the command
/// continues after a failed request.
pub fn run(args: &ListArgs, session: &Session, out: &mut Out) -> Outcome {
    if session.json() {
        let text = "--watch prints only tables; from a program, poll raftq list --json";
        return Err(Failure::usage(text));
    }
    if !stdout().is_terminal() {
        loop {
            let (mut table, _) = fetch_job_table(args, args.limit, session)?;
            table.write(out, true)?;
            out.line("")?;
            out.flush()?;
            std::thread::sleep(REFRESH_INTERVAL);
        }
    }
    let _screen = Screen::enter()?;
    loop {
        let rows = screen::rows();
        let room = rows.saturating_sub(RESERVED_ROWS).max(1);
        let limit = args.limit.min(u64::try_from(room).unwrap_or(u64::MAX));
        // Display the error and continue, because the user may be watching for an outage.
        let shown = fetch_job_table(args, limit, session);
        out.bytes(render_screen(shown, rows)?.as_bytes())?;
        out.flush()?;
        std::thread::sleep(REFRESH_INTERVAL);
    }
}

/// Fetches the list. Also returns whether there are more jobs.
fn fetch_job_table(
    args: &ListArgs,
    limit: u64,
    session: &Session,
) -> Result<(Table, bool), Failure> {
    let mut listed = Vec::new();
    let next = for_each_page(args, limit, session, |jobs| {
        listed.extend_from_slice(jobs);
        Ok(())
    })?;
    Ok((job_table(args, &listed, needs_owner_column(&listed)), next.is_some()))
}

/// Renders one screen.
fn render_screen(shown: Result<(Table, bool), Failure>, rows: usize) -> Result<String, Failure> {
    let mut lines = vec![format!("{}, every second; ctrl-c to quit", moment(clock::wall()))];
    match shown {
        Ok((mut table, more)) => {
            lines.extend(table.lines());
            lines.extend(more.then(|| "and more".to_owned()));
        }
        Err(failure) if failure.exit == Exit::Usage => return Err(failure),
        Err(failure) => lines.push(plain(&failure.message)),
    }
    Ok(screen::page(&lines, rows))
}

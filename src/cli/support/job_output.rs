//! Prints the output and the outcome that a job's record holds.

use std::io::{self, Write};

use crate::cli::support::exit::{Failure, narrate};
use crate::cli::support::output::Out;
use crate::format::display::plain;
use crate::format::json::JobShape;
use crate::jobs::job::JobView;
use crate::jobs::output_layout::Stream;

/// Copies the job's stdout and stderr to this process's stdout and stderr. With `json`, prints one
/// JSON object instead.
pub fn print_output(job: &JobView, json: bool, out: &mut Out) -> Result<(), Failure> {
    let printed = if json { out.json(&JobShape::from(job)) } else { print_streams(job, out) };
    flush_and_report_truncation(job, printed, job.output_cut && !json, out)
}

/// Prints only the job's stdout, or one JSON object.
pub fn print_result(job: &JobView, json: bool, out: &mut Out) -> Result<(), Failure> {
    let printed = if json { out.json(&JobShape::from(job)) } else { out.bytes(&job.stdout()) };
    flush_and_report_truncation(job, printed, job.is_stdout_cut() && !json, out)
}

fn print_streams(job: &JobView, out: &mut Out) -> Result<(), Failure> {
    for (span, bytes) in job.layout.split(&job.output) {
        match span.shown_on() {
            Stream::Stdout => out.bytes(bytes)?,
            Stream::Stderr => {
                // Both streams may go to one terminal or file, so preserve their order.
                out.flush()?;
                io::stderr().write_all(bytes).ok();
            }
        }
    }
    Ok(())
}

fn flush_and_report_truncation(
    job: &JobView,
    printed: Result<(), Failure>,
    is_cut: bool,
    out: &mut Out,
) -> Result<(), Failure> {
    printed.and_then(|()| out.flush()).map_err(|failure| {
        let why = format!("its output was not printed: {}", failure.message);
        Failure { message: format!("{}; {why}", describe_end(job)), ..failure }
    })?;
    if is_cut {
        let what = if job.is_stdout_cut() { "output" } else { "stderr" };
        narrate(&format!(
            "raftq: the {what} of job {} was truncated to {}",
            job.id,
            job.format_output_limit()
        ));
    }
    Ok(())
}

#[must_use]
pub fn describe_end(job: &JobView) -> String {
    let mut line = format!("{}  {}", job.id, job.status.as_str());
    if let Some(code) = job.exit_code {
        line.push_str(&format!("  exit code {code}"));
    }
    if let Some(error) = &job.error {
        line.push_str(&format!("  {}", plain(error)));
    }
    line
}

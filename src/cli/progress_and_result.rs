//! The `progress` and `result` subcommands.

use clap::Args;

use crate::cli::arrays::advice;
use crate::cli::submit::print_result;
use crate::cli::support::exit::{Effect, Exit, Failure, Outcome, narrate};
use crate::cli::support::job_ids;
use crate::cli::support::output::Out;
use crate::cli::support::own_attempt::attempt_from_env;
use crate::cli::support::session::Session;
use crate::cli::whole_output::{self, CopyError, OutputCursor};
use crate::format::job_references::Named;
use crate::jobs::intake::{NOTE_BYTES_MAX, PERCENT_MAX, ProgressReport};
use crate::jobs::job::{JobView, Status};
use crate::jobs::output_layout::Stream;
use crate::wire::message::Request;

/// Options of `progress`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Run this inside a job's command. It reads RAFTQ_JOB_ID, RAFTQ_FENCE and \
        RAFTQ_ADDRS, which are set for every job. The `get`, `show` and `list` commands display \
        the last report, even after the job has finished. The exit code is 1 if this attempt no \
        longer owns the job. While the cluster is unavailable, this gives up after 2 s, and \
        exits with 0.\n\n\
        Example:\n  \
        raftq progress 40 'two of five files'")]
pub struct ProgressArgs {
    /// Percent complete, 0 to 100.
    #[arg(value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(0..=i64::from(PERCENT_MAX)))]
    #[arg(allow_negative_numbers = true)]
    pub percent: u8,

    /// A short status note, up to 256 bytes.
    #[arg(value_name = "NOTE")]
    pub note: Option<String>,
}

/// Options of `result`.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Prints the result's bytes unchanged; for a command, that is its stdout. A job \
        keeps 16 KiB of output, or up to 1 MiB with submit --keep-output. A command's longer \
        result is read from its worker's disk. If a part of the result is missing, the exit code \
        is 1.\n\n\
        Exit codes: 0 if the job completed, 8 if it failed or was cancelled, 6 if it has not \
        finished (use raftq wait ID), 3 if it does not exist."
)]
pub struct ResultArgs {
    /// The job's id, or its first or last digits.
    #[arg(value_name = "ID")]
    pub id: Named,

    /// Print only the part of a long result that is in the job's record, with a warning on stderr.
    #[arg(long)]
    partial: bool,
}

pub fn progress(args: &ProgressArgs, session: &Session) -> Outcome {
    let note = args.note.clone().unwrap_or_default();
    if note.len() > NOTE_BYTES_MAX {
        let text = format!("the note has {} bytes; the limit is {NOTE_BYTES_MAX}", note.len());
        return Err(Failure::usage(text));
    }
    let (job, fence) = attempt_from_env("progress")?;
    let report = ProgressReport { job, fence, percent: args.percent, note };
    session.told(session.send_best_effort(Request::ReportProgress(report)), Effect::Writes)?;
    Ok(Exit::Ok)
}

pub(crate) fn run_result(args: &ResultArgs, session: &Session, out: &mut Out) -> Outcome {
    let job = session.get(job_ids::resolve_for_read(&args.id, session)?)?;
    advice::print_elements_hint(&job, session);
    match job.status {
        Status::Completed if job.is_stdout_cut() && !args.partial => {
            print_full_result(&job, session, out)
        }
        Status::Completed => {
            let setup = job.options.as_ref().and_then(|options| options.setup.as_ref());
            if let Some(path) = setup.and_then(|setup| setup.stdout_path.as_ref()) {
                narrate(&format!("raftq: job {} has written its stdout to {path}", job.id));
            }
            print_result(&job, session.json(), out)?;
            out.flush().map(|()| Exit::Ok)
        }
        Status::Failed | Status::Cancelled => {
            let why = job.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
            let text = format!("job {} has no result: it is {}{why}", job.id, job.status.as_str());
            Err(Failure::new(Exit::JobFailed, text))
        }
        Status::Pending | Status::Running => {
            let hint = format!("Wait for it: {} wait {}", session.program(), job.id);
            let text = format!("job {} has no result yet: it is {}", job.id, job.status.as_str());
            Err(Failure::new(Exit::Unknown, text).hint(hint))
        }
    }
}

/// Prints a result of which the job's record has only a part.
fn print_full_result(job: &JobView, session: &Session, out: &mut Out) -> Outcome {
    let hint = format!(
        "To print the part that was kept: {} result --partial {}",
        session.program(),
        job.id
    );
    let Some(fence) = job.fence.filter(|_| whole_output::may_be_command_job(job, session)) else {
        return Err(Failure::other(job.truncation_message()).hint(hint));
    };
    let mut position = OutputCursor::at_start(job.id, fence);
    let copied = if session.json() {
        whole_output::fetch_job_with_whole_output(job, position, session)
            .and_then(|job| print_result(&job, true, out).map_err(CopyError::Write))
    } else {
        whole_output::for_each_output_chunk(job, &mut position, session, |stream, bytes| {
            match stream {
                Stream::Stdout => out.bytes(bytes),
                Stream::Stderr => Ok(()),
            }
        })
    };
    out.flush()?;
    match copied {
        Ok(()) => Ok(Exit::Ok),
        Err(CopyError::Write(failure)) => Err(failure),
        Err(CopyError::Incomplete(why)) => {
            Err(whole_output::incomplete_output_error(job, &why, session).hint(hint))
        }
    }
}

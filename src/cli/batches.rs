//! The `batch` subcommand: runs a callback job when all jobs of a batch have finished.

use clap::{Args, Subcommand};
use serde::Serialize;

use crate::cli::show::members_in_words;
use crate::cli::submit::{self, SubmitArgs};
use crate::cli::support::exit::{Effect, Exit, Failure, Outcome, narrate};
use crate::cli::support::job_ids;
use crate::cli::support::job_ids::LookupPurpose;
use crate::cli::support::output::Out;
use crate::cli::support::owner_filter::report_skipped_jobs;
use crate::cli::support::session::Session;
use crate::client::bulk_changes::ChangeCounts;
use crate::format::display::finished_callback_note;
use crate::format::job_references::Named;
use crate::format::json::MembersShape;
use crate::format::number::Number;
use crate::jobs::dependencies::Members;
use crate::jobs::job::Status;
use crate::tasks::block_on;
use crate::types::{JobId, QueueName};

const EXAMPLES: &str = "\
Examples:
  B=$(raftq batch open -- ./report)       submit the callback; prints the batch's id
  raftq submit --in-batch $B -- ./part 1  add a job to the batch
  raftq submit --in-batch $B -- ./part 2
  raftq batch close $B                    ./report runs when both have finished
  raftq batch show $B                     count open, completed and failed jobs
  raftq list --batch $B                   list its jobs in submission order
  raftq batch cancel $B                   cancel its unfinished jobs

A running job of the batch can add more jobs, even after the batch is closed. Once the batch is \
closed and all its jobs have finished, it is over and rejects new jobs (exit code 1).

By default the callback runs even if a job failed or was cancelled. If the batch was opened with \
--after-failed fail, the callback fails instead. With --after-failed cancel, the callback is \
cancelled. If you retry a job (raftq dead retry) before the batch is over, the callback waits for \
that job again. Cancelling the callback does not cancel the other jobs. The callback reads their \
results with raftq inputs, and they are kept until it has finished. It is safe to repeat the \
`open`, `submit` and `close` commands with the same ids.";

const OPEN_HELP: &str = "\
Prints the callback's id, which is also the batch's id. As with `raftq submit`, exit code 6 means \
that the outcome is unknown.";

/// Options of `batch`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct BatchArgs {
    /// What to do.
    #[command(subcommand)]
    pub verb: BatchVerb,
}

/// The subcommands of `batch`.
#[derive(Clone, Debug, Subcommand)]
pub enum BatchVerb {
    /// Open a batch by submitting its callback job, and print the id.
    Open(Box<OpenArgs>),
    /// Close a batch. Its callback runs when all its jobs have finished, including any jobs that
    /// they add.
    Close(IdArgs),
    /// Count the jobs of a batch.
    Show(IdArgs),
    /// Cancel the unfinished jobs of a batch.
    Cancel(CancelArgs),
}

/// Options of `batch open`.
#[derive(Clone, Debug, Args)]
#[command(after_help = OPEN_HELP, override_usage = "raftq batch open [OPTIONS] -- CMD [ARG]...\n       \
    raftq batch open [OPTIONS] --payload TEXT|@FILE|-")]
pub struct OpenArgs {
    /// The callback job.
    #[command(flatten)]
    pub submit: SubmitArgs,
}

/// Options of `batch close` and `batch show`.
#[derive(Clone, Debug, Args)]
pub struct IdArgs {
    /// The batch's id, as printed by `batch open`.
    #[arg(value_name = "ID")]
    pub id: Named,
}

/// Options of `batch cancel`.
#[derive(Clone, Debug, Args)]
#[non_exhaustive]
pub struct CancelArgs {
    /// The batch's id, as printed by `batch open`.
    #[arg(value_name = "ID")]
    pub id: Named,

    /// Cancel the callback too, so that it never runs and the batch accepts no more jobs.
    #[arg(long)]
    pub callback: bool,

    /// Cancel only the jobs in this queue [default: every queue that your token allows].
    #[arg(long, value_name = "Q")]
    pub queue: Option<QueueName>,
}

#[derive(Serialize)]
struct CancelledShape {
    id: String,
    cancelled: Number,
    /// The jobs that were not changed, because they have other owners.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<Number>,
}

impl BatchArgs {
    /// Returns whether the subcommand is read-only.
    #[must_use]
    pub fn is_shown(&self) -> bool {
        matches!(self.verb, BatchVerb::Show(_))
    }
}

#[derive(Serialize)]
struct BatchShape {
    id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<&'static str>,
    #[serde(flatten)]
    members: MembersShape,
}

pub fn run(args: &BatchArgs, session: &Session, out: &mut Out) -> Outcome {
    match &args.verb {
        BatchVerb::Open(args) => open_batch(&args.submit, session, out),
        BatchVerb::Close(args) => {
            let id = job_ids::resolve_one(&args.id, LookupPurpose::Change, session)?;
            let closed = block_on(session.async_client().close_batch_with_status(id));
            let (members, status) = session.told(closed, Effect::Writes)?;
            if !session.json() {
                let note = status.and_then(finished_callback_note).unwrap_or_default();
                narrate(&format!("raftq: batch {id} is closed{note}"));
            }
            // The line of text has never had the status, and scripts may compare it.
            let status = status.filter(|_| session.json()).map(Status::as_str);
            print_batch_status(id, status, &members, session, out)
        }
        BatchVerb::Cancel(args) => cancel_batch(args, session, out),
        BatchVerb::Show(args) => {
            let job = session.get(job_ids::resolve_for_read(&args.id, session)?)?;
            let Some(members) = job.members else {
                return Err(Failure::usage(format!("job {} is not a batch", job.id))
                    .hint("To open one: raftq batch open -- CMD"));
            };
            print_batch_status(job.id, Some(job.status.as_str()), &members, session, out)
        }
    }
}

fn cancel_batch(args: &CancelArgs, session: &Session, out: &mut Out) -> Outcome {
    let id = job_ids::resolve_one(&args.id, LookupPurpose::Change, session)?;
    let cancelled =
        session.async_client().cancel_batch_members(id, args.queue.clone(), args.callback);
    let ChangeCounts { changed: count, skipped } =
        session.told(block_on(cancelled), Effect::Writes)?;
    report_skipped_jobs(skipped);
    if session.json() {
        let skipped = (skipped > 0).then_some(Number(skipped));
        out.json(&CancelledShape { id: id.to_string(), cancelled: Number(count), skipped })?;
    } else {
        out.line(&format!("{count} {} cancelled", if count == 1 { "job" } else { "jobs" }))?;
    }
    out.flush().map(|()| Exit::Ok)
}

fn open_batch(args: &SubmitArgs, session: &Session, out: &mut Out) -> Outcome {
    if args.source().is_some() {
        return Err(Failure::usage("a batch has one callback job, but --batch FILE submits many")
            .hint("raftq batch open -- CMD, and then: raftq submit --in-batch ID --batch FILE"));
    }
    if args.wait && args.id.is_none() {
        return Err(Failure::usage(
            "--wait needs --id, because you need the id to close the batch while this command is \
             waiting",
        )
        .hint("B=$(raftq batch open -- CMD); raftq batch close $B; raftq wait $B"));
    }
    if args.atomic {
        return Err(Failure::usage("--atomic does not apply: batch open submits only one job"));
    }
    submit::run(&SubmitArgs { hold: true, ..args.clone() }, session, out)
}

fn print_batch_status(
    id: JobId,
    status: Option<&'static str>,
    members: &Members,
    session: &Session,
    out: &mut Out,
) -> Outcome {
    if session.json() {
        out.json(&BatchShape { id: id.to_string(), status, members: MembersShape::from(members) })?;
    } else {
        let status = status.map(|status| format!("; the last job is {status}"));
        out.line(&format!("{}{}", members_in_words(members), status.unwrap_or_default()))?;
    }
    out.flush().map(|()| Exit::Ok)
}

//! The `inputs` subcommand: prints the results of a job's prerequisites or batch members.

use clap::Args;

use crate::cli::support::exit::{Effect, Exit, Failure, Outcome, narrate};
use crate::cli::support::job_ids;
use crate::cli::support::output::Out;
use crate::cli::support::own_attempt::own_attempt;
use crate::cli::support::session::Session;
use crate::client::inputs::{InputReader, InputSource};
use crate::format::display::plain;
use crate::format::job_references::Named;
use crate::format::json::InputShape;
use crate::jobs::dependencies::inputs::Input;
use crate::jobs::job::Status;

const EXAMPLES: &str = "\
Examples:
  raftq submit --after $A,$B -- sh -c 'raftq inputs | sort'
  raftq batch open -- sh -c 'raftq inputs --json | jq -r .status'

The inputs of a job are its prerequisites in the order of --after, followed by the jobs of its \
batch in submission order. Their results are printed byte for byte, without separators. With \
--json, each input is one object with its status, error and stdout.

Inside a job, the job's own token or its worker's token is enough. While the cluster is \
unavailable, the job waits.

Without --json, printing stops at the first input that has no complete result. The exit code is \
then 8 if that job failed or was cancelled, 6 if it has not finished, and 1 if its result was \
truncated. If an input was purged, the exit code is 1.";

/// Options of `inputs`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
#[non_exhaustive]
pub struct InputsArgs {
    /// The job's id, or its first or last digits [default: the job that runs this command].
    #[arg(value_name = "ID")]
    pub id: Option<Named>,

    /// Skip inputs that did not complete or were purged, and print truncated results. Each gets a
    /// warning on stderr.
    #[arg(long)]
    pub partial: bool,
}

impl InputsArgs {
    /// Returns whether the subcommand concerns the job that runs it.
    pub(super) fn is_for_own_job(&self) -> bool {
        let Ok((own, _)) = own_attempt("inputs") else { return false };
        self.id.as_ref().is_none_or(|named| named.whole().is_ok_and(|ids| ids == [own]))
    }
}

pub(super) fn run(args: &InputsArgs, session: &Session, out: &mut Out) -> Outcome {
    let (id, fence) = match &args.id {
        _ if args.is_for_own_job() => own_attempt("inputs").map(|(id, fence)| (id, Some(fence)))?,
        Some(named) => (job_ids::to_see(named, session)?, None),
        None => return Err(Failure::usage("this command does not run as a job: specify an ID")),
    };
    let read = |reader: &mut InputReader| {
        let input = match fence {
            Some(_) => session.until_decided(|| reader.next_blocking()),
            None => reader.next_blocking(),
        };
        session.told(input, Effect::Reads)
    };
    let open = |fence| {
        let source = InputSource::Cluster(session.async_client().clone());
        let reader = InputReader::new(source, id, fence);
        let mut reader = if args.partial { reader.partial() } else { reader };
        read(&mut reader).map(|first| (reader, first))
    };
    let (mut reader, mut next) = match open(fence) {
        // A command may have a token that allows reads but is not a worker's.
        Err(failure) if failure.exit == Exit::Denied && fence.is_some() => open(None)?,
        opened => opened?,
    };
    while let Some(input) = next {
        print(&input, args.partial, session.json(), out)?;
        next = read(&mut reader)?;
    }
    if reader.purged() > 0 {
        narrate(&format!("raftq: {} of the inputs of job {id} were purged", reader.purged()));
    }
    out.flush().map(|()| Exit::Ok)
}

fn print(input: &Input, partial: bool, json: bool, out: &mut Out) -> Result<(), Failure> {
    if json {
        return out.json(&InputShape::from(input));
    }
    if let Err(why) = input.complete_result() {
        out.flush()?;
        let exit = match input.status {
            Status::Completed => Exit::Failure,
            Status::Failed | Status::Cancelled => Exit::JobFailed,
            Status::Pending | Status::Running => Exit::Unknown,
        };
        if !partial {
            return Err(Failure::new(exit, plain(&why)).hint("To continue anyway, add --partial."));
        }
        narrate(&format!("raftq: {}", plain(&why)));
    }
    if input.status == Status::Completed { out.bytes(&input.result) } else { Ok(()) }
}

//! The `inputs` subcommand: prints the results of a job's prerequisites or batch members.

use clap::Args;

use crate::cli::support::exit::{Effect, Exit, Failure, Outcome, narrate};
use crate::cli::support::job_ids;
use crate::cli::support::output::Out;
use crate::cli::support::own_attempt::attempt_from_env;
use crate::cli::support::session::Session;
use crate::client::error::Error;
use crate::client::inputs::{InputReader, InputSource};
use crate::format::display::plain;
use crate::format::job_references::Named;
use crate::format::json::InputShape;
use crate::jobs::dependencies::inputs::{Input, ReadInputs};
use crate::jobs::job::Status;
use crate::types::{Fence, JobId};
use crate::wire::message::{Code, Request};

const EXAMPLES: &str = "\
Examples:
  raftq submit --after $A,$B -- sh -c 'raftq inputs | sort'
  raftq batch open -- sh -c 'raftq inputs --json | jq -r .status'

The inputs of a job are its prerequisites in the order of --after, followed by the jobs of its \
batch in submission order. Their results are printed byte for byte, without separators. With \
--json, each input is one object with its status, error and stdout.

The inputs of an array are its elements. If all of a job's inputs are arrays, their elements are \
printed in their place, except with --json.

Inside a job, the job's own token or its worker's token is enough. While the cluster is \
unavailable, the job waits.

Without --json, printing stops at the first input that has no complete result. The exit code is \
then 8 if that job failed or was cancelled, 6 if it has not finished, and 1 if its result was \
truncated. If an input was purged, the exit code is 1. A pipeline would hide those codes, so an \
error in a job's own inputs also kills its script, unless you pass --json or --partial.";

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
        let Ok((own, _)) = attempt_from_env("inputs") else { return false };
        self.id.as_ref().is_none_or(|named| named.whole().is_ok_and(|ids| ids == [own]))
    }

    /// Returns whether `session` is denied the inputs of the job that the id names.
    pub(super) fn is_read_denied_for(&self, session: &Session) -> bool {
        let Some(Ok(&[id])) = self.id.as_ref().map(Named::whole) else { return false };
        let read = Request::ReadInputs(ReadInputs::purged_count_request(id));
        session.read(read, None).is_err_and(|failure| failure.exit == Exit::Denied)
    }
}

pub(super) fn run(args: &InputsArgs, session: &Session, out: &mut Out) -> Outcome {
    let (id, fence) = match &args.id {
        _ if args.is_for_own_job() => {
            attempt_from_env("inputs").map(|(id, fence)| (id, Some(fence)))?
        }
        Some(named) => (job_ids::resolve_for_read(named, session)?, None),
        None => return Err(Failure::usage("this command does not run as a job: specify an ID")),
    };
    InputPrinter { session, partial: args.partial, is_for_own_job: fence.is_some() }
        .print_inputs(id, fence, out)?;
    out.flush().map(|()| Exit::Ok)
}

struct InputPrinter<'a> {
    session: &'a Session,
    partial: bool,
    is_for_own_job: bool,
}

impl InputPrinter<'_> {
    /// Prints a job's inputs. If all of them are arrays, prints their elements, which are never
    /// arrays themselves.
    fn print_inputs(&self, id: JobId, fence: Option<Fence>, out: &mut Out) -> Result<(), Failure> {
        let (session, is_json) = (self.session, self.session.json());
        let (mut reader, mut next) = self.open_and_read_first_input(id, fence)?;
        let mut arrays = Vec::new();
        while let Some(array) = next.take_if(|input| input.is_array && !is_json) {
            arrays.push(array);
            next = session.told(self.read_next_input(&mut reader), Effect::Reads)?;
        }
        let has_only_arrays = next.is_none();
        let mut print_input = |input: &Input| {
            if input.is_array && has_only_arrays {
                self.print_inputs(input.id, None, out)?;
            } else if input.is_array && !is_json {
                // A job token's address is valid only for this attempt.
                let program = if self.is_for_own_job { "raftq".into() } else { session.program() };
                let id = input.id;
                narrate(&format!(
                    "raftq: input {id} is an array, and the results of its elements are not \
                     printed. To print them: {program} inputs {id}"
                ));
            }
            // An array can fail without a failed element, if its submit was interrupted.
            print_one_input(input, self.partial, is_json, out)
        };
        arrays.iter().try_for_each(&mut print_input)?;
        while let Some(input) = next {
            print_input(&input)?;
            next = session.told(self.read_next_input(&mut reader), Effect::Reads)?;
        }
        if reader.purged() > 0 {
            narrate(&format!("raftq: {} of the inputs of job {id} were purged", reader.purged()));
        }
        Ok(())
    }

    /// Reads the first input, with whichever right the session's token has.
    fn open_and_read_first_input(
        &self,
        id: JobId,
        fence: Option<Fence>,
    ) -> Result<(InputReader, Option<Input>), Failure> {
        let (session, client) = (self.session, self.session.async_client());
        let open = |source| {
            let reader = InputReader::new(source, id, fence);
            let mut reader = if self.partial { reader.partial() } else { reader };
            self.read_next_input(&mut reader).map(|first| (reader, first))
        };
        let denial = match session.told(open(InputSource::Cluster(client.clone())), Effect::Reads) {
            Err(failure) if failure.exit == Exit::Denied => failure,
            opened => return opened,
        };
        // A command may have a token that allows reads but is not a worker's.
        if fence.is_some() {
            return self.open_and_read_first_input(id, None);
        }
        // A worker's token can read an array only on behalf of a job that waits for that array.
        let Ok(attempt) = attempt_from_env("inputs") else { return Err(denial) };
        match open(InputSource::Attempt(client.clone(), attempt)) {
            Err(Error::Refused { refusal, .. }) if refusal.code != Code::FailedPrecondition => {
                Err(denial)
            }
            opened => session.told(opened, Effect::Reads),
        }
    }

    fn read_next_input(&self, reader: &mut InputReader) -> Result<Option<Input>, Error> {
        match self.is_for_own_job {
            true => self.session.retry_until_outcome_known(|| reader.next_blocking()),
            false => self.session.retry_on_outage_if_inside_job((), |()| reader.next_blocking()),
        }
    }
}

fn print_one_input(input: &Input, partial: bool, json: bool, out: &mut Out) -> Result<(), Failure> {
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

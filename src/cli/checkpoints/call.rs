//! The `call` subcommand, with which a script runs child jobs (`wire-spec.md`, WAIT_FOR_CHILD).

use clap::{Arg, Args};

use crate::cli::checkpoints::OwnAttempt;
use crate::cli::checkpoints::waits::{
    EXIT_TIMED_OUT, WAIT_HELP, parse_signal_name, request_outcome,
};
use crate::cli::submit::placement::SubmitOptions;
use crate::cli::submit::{self, SubmitArgs};
use crate::cli::support::exit::{Effect, Exit, Failure, narrate};
use crate::cli::support::job_output::print_output;
use crate::cli::support::output::Out;
use crate::cli::support::own_attempt::attempt_from_env;
use crate::cli::support::session::Session;
use crate::client::error::Error;
use crate::format::display::plain;
use crate::format::job_options::{JobOptions, Pause};
use crate::jobs::checkpoints::{CheckpointWrite, Operation};
use crate::jobs::job::children::{ChildStatus, SavedCall, purged_child_error, result_ids};
use crate::jobs::job::signals::WaitRequest;
use crate::jobs::job::{JobView, NewJob, Status};
use crate::types::JobId;
use crate::wire::message::{Code, Request};

/// The options of `submit` that a call rejects.
const UNSUPPORTED: [&str; 15] = [
    "id",
    "wait",
    "batch",
    "csv",
    "lines",
    "atomic",
    "progress",
    "show-index",
    "replace",
    "unique",
    "unique-for",
    "unique-until",
    "after",
    "after-failed",
    "in-batch",
];

/// Options of `call`.
#[derive(Clone, Debug, Args)]
#[command(
    override_usage = "raftq call NAME --within DUR [OPTIONS] -- CMD [ARG]...\n       \
        raftq call NAME --within DUR [OPTIONS] --payload TEXT|@FILE|-",
    mut_args(hide_if_unsupported),
    after_help = format!(
        "The child is submitted once, however often the script starts. With --array or --each-line, \
         up to 1000 children run in parallel, and their results are printed in order.\n\n\
         {WAIT_HELP}\n\n\
         The exit code is 0 if the child completed, 8 if it failed or was cancelled, and 124 after \
         the time limit. Any other error kills the script. The submit needs a token that may submit \
         the child and change this job, which a job token may not.\n\n\
         Examples:\n  \
         label=$(raftq call label --within 1h --retries 3 -- ./render 42)\n  \
         raftq call parts --within 1d --array 1-100 -- ./resize {{index}}"
    )
)]
pub(in crate::cli) struct CallArgs {
    /// 1 to 128 bytes. It names a step and a wait, so no other step or wait may have it.
    #[arg(value_name = "NAME", value_parser = parse_signal_name)]
    name: String,

    /// The time limit, such as 30m or 3d, counted from the job's first call. The child keeps
    /// running after it.
    #[arg(long, value_name = "DUR", allow_hyphen_values = true)]
    within: Pause,

    #[command(flatten)]
    child: SubmitOptions,
}

fn hide_if_unsupported(arg: Arg) -> Arg {
    match arg.get_long().is_some_and(|name| UNSUPPORTED.contains(&name)) {
        true => arg.hide(true),
        false => arg,
    }
}

/// Runs `call`, and returns the exit code. `own` may have only the job's token.
pub(in crate::cli) fn run(
    args: &CallArgs,
    own: &Session,
    submitter: &Session,
    out: &mut Out,
) -> Result<u8, Failure> {
    let (attempt, name) = (OwnAttempt { session: own, id: attempt_from_env("call")? }, &args.name);
    attempt.check_outside_step(name)?;
    let call = Call { args, attempt, submitter };
    let (child, count) = call.submit_once()?;
    let wait = WaitRequest::new(call.attempt.id, name, args.within.0, fastrand::u64(1..));
    let request = Request::waiting(WaitRequest { stop: true, ..wait }, Some(child));
    let outcome = request_outcome(&call.attempt, name, &request)?;
    match outcome.child_status {
        None => {
            narrate(&format!("raftq: child {child} did not finish in time"));
            Ok(EXIT_TIMED_OUT)
        }
        Some(ChildStatus::Purged) => Err(call.fail(&purged_child_error(name, child))),
        Some(status @ (ChildStatus::Failed | ChildStatus::Cancelled)) => {
            let error = plain(&outcome.child_error.unwrap_or_default());
            narrate(&format!("raftq: child {child} {}: {error}", status.as_verb()));
            Ok(Exit::JobFailed.code())
        }
        Some(ChildStatus::Completed) => {
            for job in call.read_results(&result_ids(child, count))? {
                print_result(&job, count.is_some(), submitter.json(), out)?;
            }
            out.flush().map(|()| 0)
        }
    }
}

/// Prints a child's stdout. The results of an array each end with a line break.
fn print_result(job: &JobView, is_element: bool, json: bool, out: &mut Out) -> Result<(), Failure> {
    if json {
        return print_output(job, true, out);
    }
    let result = job.stdout();
    let is_unterminated = is_element && !result.is_empty() && !result.ends_with(b"\n");
    out.bytes(&[&result[..], if is_unterminated { b"\n" } else { b"" }].concat())
}

struct Call<'a> {
    args: &'a CallArgs,
    attempt: OwnAttempt<'a>,
    submitter: &'a Session,
}

impl Call<'_> {
    fn fail(&self, why: &str) -> Failure {
        self.attempt.fail_at(&self.args.name, why)
    }

    /// Saves the child's id, and submits the child unless an earlier attempt has waited for it.
    /// Returns that id, and the size of an array.
    fn submit_once(&self) -> Result<(JobId, Option<usize>), Failure> {
        let name = &self.args.name;
        let send = |write: &CheckpointWrite| {
            self.attempt.send(&Request::WriteCheckpoint(Box::new(write.clone())))
        };
        let claim = CheckpointWrite {
            call: fastrand::u64(1..),
            ..CheckpointWrite::new(self.attempt.id, Operation::ClaimStep, name)
        };
        let Some(step) = send(&claim)?.checkpoints.pop() else {
            let child = Session::new_id();
            let jobs = self.build_jobs(child)?;
            let count = element_count(&jobs);
            let value = serde_json::to_vec(&SavedCall::new(child, count))
                .map_err(|error| Failure::other(error.to_string()))?;
            send(&CheckpointWrite {
                operation: Operation::SaveStep,
                value: value.into(),
                ..claim
            })?;
            return self.submit(jobs).map(|()| (child, count));
        };
        let saved: SavedCall = serde_json::from_slice(&step.value)
            .map_err(|error| self.fail(&format!("another step has this name: {error}")))?;
        if self.has_wait_record()? {
            // The child's input may be gone, or on another host.
            let array = &self.args.child.array;
            let count = array.is_array_requested().then(|| array.element_values()).transpose()?;
            let count = count.map(|values| values.len());
            return Ok((saved.child_id(name, count).map_err(|why| self.fail(&why))?, count));
        }
        let jobs =
            self.build_jobs(saved.unchecked_child_id(name).map_err(|why| self.fail(&why))?)?;
        let count = element_count(&jobs);
        let child = saved.child_id(name, count).map_err(|why| self.fail(&why))?;
        self.submit(jobs).map(|()| (child, count))
    }

    /// Returns the child, or an array and its elements.
    fn build_jobs(&self, id: JobId) -> Result<Vec<NewJob>, Failure> {
        let SubmitOptions { args, placement, here, array } = &self.args.child;
        if let Some(flag) = unsupported_flag(args) {
            return Err(self.fail(&format!("a call cannot have --{flag}: omit it")));
        }
        let (parent, _) = self.attempt.id;
        let args = SubmitArgs { id: Some(id), ..submit::here::apply_here_flag(*here, args)? };
        let jobs = if array.is_array_requested() {
            submit::array::build_child_array(array, &args, placement, parent)
        } else {
            placement.reject_placeholders_without_csv(&args)?;
            let options = JobOptions { parent: Some(parent), ..args.options.clone() };
            submit::build_job(&SubmitArgs { options, ..args }, id).map(|job| vec![job])
        };
        jobs.map_err(|failure| Failure { exit: failure.exit, ..self.fail(&failure.message) })
    }

    /// Returns whether an earlier attempt has waited under this name, and so has submitted the
    /// child.
    fn has_wait_record(&self) -> Result<bool, Failure> {
        let (id, fence) = self.attempt.id;
        let listing =
            self.attempt.send(&Request::ReadCheckpoints { id, fence: Some(fence), name: None })?;
        Ok(listing.signals.iter().any(|it| it.is_wait_named(&self.args.name)))
    }

    fn submit(&self, jobs: Vec<NewJob>) -> Result<(), Failure> {
        let client = self.submitter.client();
        // Waiting for room in a full cluster would hold a slot that other jobs need to finish.
        let is_full = |error: &Error| {
            error.is_definite()
                && error.refusal().is_some_and(|it| it.code == Code::ResourceExhausted)
        };
        let result =
            self.submitter.retry_until_outcome_known(|| match client.submit_atomic(jobs.clone()) {
                Err(error) if !is_full(&error) => Err(error),
                decided => Ok(decided),
            });
        let result = result.flatten();
        let Err(error) = &result else { return Ok(()) };
        match (error.refusal().map(|refusal| refusal.code), error) {
            // An earlier attempt has submitted the child, with other arguments.
            (Some(Code::AlreadyExists), _) => Ok(()),
            (Some(Code::InvalidArgument), _) | (_, Error::Invalid(_)) => {
                Err(self.fail(&error.to_string()))
            }
            _ => self.submitter.told(result, Effect::Writes).map(drop),
        }
    }

    /// Reads completed jobs. It returns none unless all their results are whole.
    fn read_results(&self, ids: &[JobId]) -> Result<Vec<JobView>, Failure> {
        let client = self.submitter.client();
        let jobs = self.submitter.retry_until_outcome_known(|| client.wait(ids, None));
        let each =
            ids.iter().zip(self.submitter.told(jobs, Effect::Reads)?).map(|(id, job)| match job {
                Ok(job) if job.status == Status::Completed && !job.is_stdout_cut() => Ok(job),
                Ok(job) if job.status == Status::Completed => {
                    Err(self.fail(&job.truncation_message()))
                }
                Err(it) if it.code != Code::NotFound => {
                    Err(Failure::other(format!("cannot read the result of child {id}: {it}")))
                }
                Ok(_) | Err(_) => Err(self.fail(&purged_child_error(&self.args.name, *id))),
            });
        each.collect()
    }
}

fn element_count(jobs: &[NewJob]) -> Option<usize> {
    jobs.first()?.options.as_ref()?.array_size().map(|size| size as usize)
}

/// Returns the first flag of [`UNSUPPORTED`] that is set.
fn unsupported_flag(args: &SubmitArgs) -> Option<&'static str> {
    let options = &args.options;
    let are_set = [
        args.id.is_some(),
        args.wait,
        args.batch.is_some(),
        args.csv.is_some(),
        args.lines.is_some(),
        args.atomic,
        args.progress,
        args.show_index,
        args.replace,
        options.unique.is_some(),
        options.unique_for.is_some(),
        options.unique_until.is_some(),
        options.after.is_some(),
        options.after_failed.is_some(),
        options.in_batch.is_some(),
    ];
    UNSUPPORTED.into_iter().zip(are_set).find_map(|(flag, is_set)| is_set.then_some(flag))
}

//! The `call` subcommand, with which a script runs child jobs (`wire-spec.md`, CALL).

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use clap::{Arg, Args};
use rustix::fs::{Mode, OFlags};
use rustix::process::{Signal, getpid};
use serde::Serialize;

use crate::cli::checkpoints::OwnAttempt;
use crate::cli::checkpoints::waits::{
    EXIT_TIMED_OUT, WAIT_HELP, block_if_open, kill_enclosing_script, outlive_script_at_sigterm,
    parse_signal_name,
};
use crate::cli::submit::placement::SubmitOptions;
use crate::cli::submit::{self, SubmitArgs};
use crate::cli::support::exit::{Effect, Exit, Failure, narrate};
use crate::cli::support::job_output::print_output;
use crate::cli::support::output::Out;
use crate::cli::support::own_attempt::{attempt_from_env, send_attempt_note_with_retries};
use crate::cli::support::read_options::unexpected_reply_error;
use crate::cli::support::session::Session;
use crate::client::call::children::{
    checked_request, is_rejected_with, is_unauthorized, wait_for_upgrade,
};
use crate::client::clock::ceil_ms;
use crate::client::error::Error;
use crate::format::display::plain;
use crate::format::job_options::Pause;
use crate::format::json::base64_unless_text;
use crate::jobs::job::calls::{CallRequest, CallResults, CallsPage, Child, ChildResult, digest_of};
use crate::jobs::job::children::{ChildStatus, purged_child_error, truncated_result_error};
use crate::jobs::job::signals::WaitRequest;
use crate::jobs::job::{JobView, NewJob, Status};
use crate::jobs::next_step::{AttemptNote, NextStep, Note};
use crate::types::JobId;
use crate::wire::message::{Code, Reply, Request};
use crate::worker::proc::ENV_ATTEMPT;
use crate::worker::script::Script;

/// A replay discards at most this much of a pipe, which is more than a first attempt accepts.
const DRAIN_BYTES_MAX: u64 = 1 << 30;

/// The options of `submit` that a call rejects.
const UNSUPPORTED: [&str; 16] = [
    "id",
    "wait",
    "batch",
    "csv",
    "separator",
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
        "The child is submitted once, however often the script starts. With --array or \
         --each-line, up to 1000 children run in parallel, and their results are printed in order. \
         Every attempt must give the same command, --payload, --array, --each-line and --stdin, or \
         the job fails. Only the first attempt reads the files that they name.\n\n\
         {WAIT_HELP}\n\n\
         The exit code is 0 if the child completed, 8 if it failed or was cancelled, and 124 after \
         the time limit. Any other error kills the script. A call acts for whoever submitted this \
         job, so it needs a token only for a child that they could not submit.\n\n\
         Examples:\n  \
         label=$(raftq call label --within 1h --retries 3 -- ./render 42)\n  \
         raftq call parts --within 1d --array 1-100 -- ./resize {{index}}"
    )
)]
pub(in crate::cli) struct CallArgs {
    /// 1 to 128 bytes. It names a step and a wait, so no other step or wait may have it.
    #[arg(value_name = "NAME", value_parser = parse_signal_name)]
    name: String,

    /// The time limit, such as 30m or 3d, counted from the job's first call. The child is then
    /// cancelled.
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

/// Runs `call`, and returns the exit code. `own` may have only the job's token, and `ordinary` has
/// the other credentials of this process.
pub(in crate::cli) fn run(
    args: &CallArgs,
    own: &Session,
    ordinary: Result<Session, Failure>,
    out: &mut Out,
) -> Result<u8, Failure> {
    let attempt = OwnAttempt { session: own, id: attempt_from_env("call")? };
    Call { args, attempt, ordinary }.run(out).inspect_err(|failure| {
        // The job's error gets the reason only if its command is killed.
        let script = Script::from_ancestor_processes();
        if script.is_this_job_command() && !failure.is_unread {
            failure.report();
            kill_enclosing_script(&failure.message, || Some(own));
            rustix::process::kill_process(getpid(), Signal::KILL).ok();
        }
    })
}

struct Call<'a> {
    args: &'a CallArgs,
    attempt: OwnAttempt<'a>,
    ordinary: Result<Session, Failure>,
}

impl Call<'_> {
    fn run(&self, out: &mut Out) -> Result<u8, Failure> {
        let name = &self.args.name;
        self.attempt.check_outside_step(name)?;
        if let Some(flag) = unsupported_flag(&self.args.child.args) {
            return Err(self.fail(&format!("a call cannot have --{flag}: omit it")));
        }
        outlive_script_at_sigterm()?;
        let (CallsPage { wait, mut calls }, is_replay) = self.replay_or_submit()?;
        let outcome = block_if_open(wait.ok_or_else(incomplete_reply_error)?);
        if is_replay {
            self.input_paths().for_each(drain_if_pipe);
        }
        let child = outcome.child.unwrap_or_default();
        let error = plain(&outcome.child_error.unwrap_or_default());
        match outcome.child_status {
            None if outcome.awaits_room => {
                narrate(&format!("raftq: the call {name:?} did not start in time: {error}"));
                Ok(EXIT_TIMED_OUT)
            }
            None => {
                narrate(&format!("raftq: child {child} did not finish in time"));
                Ok(EXIT_TIMED_OUT)
            }
            Some(ChildStatus::Purged) => Err(self.fail(&purged_child_error(name, child))),
            Some(status @ (ChildStatus::Failed | ChildStatus::Cancelled)) => {
                narrate(&format!("raftq: child {child} {}: {error}", status.as_verb()));
                Ok(Exit::JobFailed.code())
            }
            Some(ChildStatus::Completed) => {
                self.print_results(&self.read_whole_results(calls.pop())?, out).map(|()| 0)
            }
        }
    }

    fn fail(&self, why: &str) -> Failure {
        self.attempt.fail_at(&self.args.name, why)
    }

    /// Returns the state of the call, and whether an earlier attempt has submitted its children.
    /// Their input may be gone by now, or on another host, so it is read only if necessary.
    fn replay_or_submit(&self) -> Result<(CallsPage, bool), Failure> {
        let CallArgs { name, within, child } = self.args;
        let wait = WaitRequest::new(self.attempt.id, name, within.0, fastrand::u64(1..));
        let wait = WaitRequest { stop: true, ..wait };
        let replay = CallRequest {
            digests: digest_of_words(child),
            is_one_digest: true,
            ..CallRequest::new(wait, child.array.is_array_requested())
        };
        let replayed = self.send(&Request::Call(Box::new(replay.clone())));
        if !replayed.as_ref().is_err_and(|it| is_rejected_with(it, Code::NotFound)) {
            return Ok((self.page_or_stop(replayed)?, true));
        }
        let (jobs, array_limit) = self
            .build_children()
            .map_err(|failure| Failure { exit: failure.exit, ..self.fail(&failure.message) })?;
        let own = self.attempt.session.async_client();
        let ordinary = self.ordinary.as_ref().ok().map(Session::async_client);
        let token = ordinary.and_then(|it| it.token_to_present_through(own));
        let first = checked_request(CallRequest { jobs, array_limit, token, ..replay })
            .map_err(|why| self.fail(&format!("invalid call: {why}")))?;
        let result = match self.send(&first) {
            // An admin by socket or certificate has no token to present.
            Err(denied) if is_rejected_with(&denied, Code::PermissionDenied) => {
                self.try_ordinary_session(|it| it.call(first.clone())).unwrap_or(Err(denied))
            }
            result => result,
        };
        Ok((self.page_or_stop(result)?, false))
    }

    fn send(&self, request: &Request) -> Result<Reply, Error> {
        let session = self.attempt.session;
        session.retry_until_outcome_known(|| session.call(request.clone()))
    }

    /// Returns `None` if the ordinary credentials do not allow the request.
    fn try_ordinary_session<T>(
        &self,
        request: impl Fn(&Session) -> Result<T, Error>,
    ) -> Option<Result<T, Error>> {
        let session = self.ordinary.as_ref().ok()?;
        let send = || match request(session) {
            Err(error) if is_unauthorized(&error) => Ok(None),
            result => result.map(Some),
        };
        session.retry_until_outcome_known(send).transpose()
    }

    /// Returns a response's page, or ends the attempt as its rejection demands.
    fn page_or_stop(&self, result: Result<Reply, Error>) -> Result<CallsPage, Failure> {
        let (name, session) = (&self.args.name, self.attempt.session);
        let number = std::env::var(ENV_ATTEMPT).ok().and_then(|it| it.parse().ok()).unwrap_or(1);
        let error = result.as_ref().err();
        if let Some((delay, why)) = error.and_then(|it| wait_for_upgrade(it, name, number)) {
            return Err(self.requeue(delay, &why));
        }
        let reply = match error {
            // A retry may have other credentials.
            Some(error) if is_rejected_with(error, Code::PermissionDenied) => {
                let unloaded = self.ordinary.as_ref().err().map(|it| it.message.clone());
                let told = session.told(result, Effect::Writes);
                told.map_err(|failure| unloaded.into_iter().fold(failure, Failure::hint))?
            }
            Some(_) | None => self.attempt.reply_to_wait(name, result)?,
        };
        let Reply::Calls(page) = reply else { return Err(unexpected_reply_error(&reply)) };
        Ok(*page)
    }

    /// Ends the attempt, so that the job runs again after `delay` without using a retry.
    fn requeue(&self, delay: Duration, why: &str) -> Failure {
        let ((job, fence), next) = (self.attempt.id, NextStep::RetryAfter(ceil_ms(delay)));
        let note = AttemptNote::new(job, fence, Note::Next(next));
        // Without the note, the job uses a retry.
        let _is_noted = send_attempt_note_with_retries(note, self.attempt.session).is_ok();
        self.attempt.stop_for_retry(why)
    }

    /// Returns the children, and how many of them may run at once.
    fn build_children(&self) -> Result<(Vec<Child>, Option<u32>), Failure> {
        let SubmitOptions { args, placement, here, array } = &self.args.child;
        let args = submit::here::apply_here_flag(*here, args)?;
        let (jobs, limit) = if array.is_array_requested() {
            submit::array::build_children(array, &args, placement)?
        } else {
            placement.reject_placeholders_without_csv(&args)?;
            (vec![submit::build_job(&args, JobId::default())?], None)
        };
        let child = |NewJob { queue, body, options, .. }| Child { queue, body, options };
        Ok((jobs.into_iter().map(child).collect(), limit))
    }

    /// Returns the files that the first attempt reads. Stdin is `-`.
    fn input_paths(&self) -> impl Iterator<Item = &Path> {
        let SubmitOptions { args, array, .. } = &self.args.child;
        let payload = args.payload.as_deref();
        let payload = payload.and_then(|it| it.strip_prefix('@').or((it == "-").then_some(it)));
        let paths = [
            payload.map(Path::new),
            array.each_line.as_deref(),
            args.options.stdin_file.as_deref(),
        ];
        paths.into_iter().flatten()
    }

    /// Reads the results that `first` lacks. Fails unless all of them are whole.
    fn read_whole_results(&self, first: Option<CallResults>) -> Result<Vec<ChildResult>, Failure> {
        let ((job, fence), name) = (self.attempt.id, &self.args.name);
        let mut next = first.as_ref().map_or(Some(0), CallResults::next_index);
        let mut results = first.map(|it| it.results).unwrap_or_default();
        while let Some(from) = next {
            let read = Request::ReadCalls { job, fence, name: name.clone(), from };
            let page = self.page_or_stop(self.send(&read))?;
            let part = page.calls.into_iter().next().ok_or_else(incomplete_reply_error)?;
            next = part.next_index();
            results.extend(part.results);
        }
        match results.iter().find(|it| it.status != ChildStatus::Completed || it.cut) {
            Some(it) if it.status == ChildStatus::Completed => {
                Err(self.fail(&truncated_result_error(it.id)))
            }
            Some(it) => Err(self.fail(&purged_child_error(name, it.id))),
            None => Ok(results),
        }
    }

    /// Prints each child's stdout. The results of an array each end with a line break.
    fn print_results(&self, results: &[ChildResult], out: &mut Out) -> Result<(), Failure> {
        if self.attempt.session.json() {
            match self.read_jobs(results) {
                Some(jobs) => jobs.iter().try_for_each(|job| print_output(job, true, out))?,
                None => results.iter().try_for_each(|it| out.json(&ResultShape::from(it)))?,
            }
            return out.flush();
        }
        let is_array = self.args.child.array.is_array_requested();
        for ChildResult { result, .. } in results {
            out.bytes(result)?;
            if is_array && !result.is_empty() && !result.ends_with(b"\n") {
                out.bytes(b"\n")?;
            }
        }
        out.flush()
    }

    /// Returns the children as whole jobs, if the ordinary credentials may read them all.
    fn read_jobs(&self, results: &[ChildResult]) -> Option<Vec<JobView>> {
        let ids: Vec<JobId> = results.iter().map(|it| it.id).collect();
        let first = *ids.first()?;
        // A long poll would take longer to find that these credentials reach no node.
        let read = |it: &Session| it.client().get(first).and_then(|_| it.client().wait(&ids, None));
        let jobs = self.try_ordinary_session(read)?.ok()?;
        jobs.into_iter().map(|job| job.ok().filter(|it| it.status == Status::Completed)).collect()
    }
}

/// The keys of a job's JSON that its parent knows without the right to read jobs.
#[derive(Serialize)]
struct ResultShape {
    id: String,
    status: &'static str,
    exit_code: Option<i32>,
    stdout: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    stdout_base64: Option<String>,
}

impl From<&ChildResult> for ResultShape {
    fn from(child: &ChildResult) -> Self {
        Self {
            id: child.id.to_string(),
            status: child.status.as_str(),
            exit_code: child.exit_code,
            stdout: String::from_utf8_lossy(&child.result).into_owned(),
            stdout_base64: base64_unless_text(&child.result),
        }
    }
}

fn incomplete_reply_error() -> Failure {
    Failure::other("a node sent an incomplete response to a call")
}

/// Returns the digest of the words that say what the children compute, as they were typed.
fn digest_of_words(SubmitOptions { args, array, .. }: &SubmitOptions) -> Bytes {
    let flags = [
        ("--payload", args.payload.as_deref().map(OsStr::new)),
        ("--array", array.array.as_deref().map(OsStr::new)),
        ("--each-line", array.each_line.as_deref().map(Path::as_os_str)),
        ("--stdin", args.options.stdin_file.as_deref().map(Path::as_os_str)),
    ];
    let flags = flags.into_iter().filter_map(|(flag, it)| Some([flag.as_bytes(), it?.as_bytes()]));
    let command = args.command.iter().map(String::as_bytes);
    Bytes::copy_from_slice(&digest_of(flags.flatten().chain([&b"--"[..]]).chain(command)))
}

/// Reads a pipe to its end, so that its writer gets no SIGPIPE. Any other file stays unread.
fn drain_if_pipe(path: &Path) {
    let is_pipe = |it: fs::Metadata| it.file_type().is_fifo() || it.file_type().is_socket();
    let drain = || -> io::Result<u64> {
        let pipe = if path == Path::new("-") {
            File::from(io::stdin().as_fd().try_clone_to_owned()?)
        } else if is_pipe(fs::metadata(path)?) {
            // A named pipe may have no writer in this attempt.
            let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let pipe = rustix::fs::open(path, flags, Mode::empty())?;
            rustix::fs::fcntl_setfl(&pipe, OFlags::empty())?;
            File::from(pipe)
        } else {
            return Ok(0);
        };
        let limit = if is_pipe(pipe.metadata()?) { DRAIN_BYTES_MAX } else { 0 };
        io::copy(&mut pipe.take(limit), &mut io::sink())
    };
    // The results do not depend on the input.
    drain().ok();
}

/// Returns the first flag of [`UNSUPPORTED`] that is set.
fn unsupported_flag(args: &SubmitArgs) -> Option<&'static str> {
    let options = &args.options;
    let are_set = [
        args.id.is_some(),
        args.wait,
        args.batch.is_some(),
        args.csv.is_some(),
        args.separator.is_some(),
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

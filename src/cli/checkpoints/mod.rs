//! The `step` and `cursor` subcommands, with which a script resumes where it stopped.

pub(super) mod call;
mod failures;
pub(super) mod send;
pub(super) mod waits;

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use clap::Args;
use rustix::process::{Pid, getpid};
use signal_hook::consts::{SIGINT, SIGTERM};

use crate::cli::support::exit::{Effect, Exit, Failure, Outcome, narrate};
use crate::cli::support::output::Out;
use crate::cli::support::own_attempt::{attempt_from_env, send_attempt_note_with_retries};
use crate::cli::support::session::Session;
use crate::client::error::Error;
use crate::clock;
use crate::jobs::checkpoints::failures::{FailureOperation, FailureWrite};
use crate::jobs::checkpoints::limits::{
    VALUE_BYTES_MAX, invalid_name_error, oversized_value_error,
};
use crate::jobs::checkpoints::{
    CheckpointKind, CheckpointWrite, JobCheckpoints, Operation, kind_mismatch_error,
};
use crate::jobs::next_step::{AttemptNote, NextStep, Note};
use crate::phrases::STEP_FAILED;
use crate::tasks::block_on;
use crate::types::{Fence, JobId};
use crate::wire::message::{Code, Request};
use crate::worker::proc::{await_exit, ignores_signal};
use crate::worker::steps;

/// The exit codes of a shell for a program that does not exist, or cannot be executed.
const EXIT_NOT_FOUND: u8 = 127;
const EXIT_CANNOT_EXECUTE: u8 = 126;

/// Options of `step`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Runs COMMAND. If it exits with 0, saves its stdout (up to 64 KiB) under \
        NAME, and then prints it. If an earlier attempt of this job has saved NAME, only prints \
        the saved output.\n\n\
        A step runs at least once: if the host dies before the save, the step runs again. Local \
        files do not follow a job to another host. Use `set -e`, so that the script stops when a \
        step fails. Put a pipeline inside COMMAND, because a saved step reads no input.\n\n\
        If the script goes on to another step, a wait, a call or a cursor after COMMAND has failed, \
        that failure is saved, and later attempts get the same exit code and stdout. To try again, \
        call the step again, or use `raftq dead retry --redo NAME`. A step that is stopped by a \
        signal has not failed, so put a time limit inside: raftq step NAME -- timeout 30 COMMAND.\n\n\
        The exit code is that of COMMAND, or 1 if the step was not saved. While the cluster is \
        unavailable, this waits. After SIGTERM, a step waits for COMMAND, and is saved only if \
        COMMAND ignores that signal (trap '' TERM) and succeeds within the job's --kill-after.\n\n\
        Example:\n  \
        dump=$(raftq step dump -- ./dump-to-storage)\n  \
        raftq step verify --stream -- ./verify \"$dump\"")]
#[non_exhaustive]
pub(crate) struct StepArgs {
    /// 1 to 128 bytes. An attempt may use a name again only after the step has failed.
    #[arg(value_name = "NAME", value_parser = parse_name)]
    name: String,

    /// Pass stdout through as it is written, and save only that the step has finished.
    ///
    /// A saved step then prints nothing. Rename a step when you add or remove this flag.
    #[arg(long)]
    stream: bool,

    /// The program and its arguments.
    #[arg(value_name = "COMMAND", last = true, required = true)]
    command: Vec<OsString>,
}

/// Options of `cursor`.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "With VALUE, saves it under NAME. Without, prints the value that this or an \
        earlier attempt of the job has saved last. The exit code is 1 if this attempt no longer \
        owns the job. While the cluster is unavailable, this waits.\n\n\
        Example:\n  \
        rows=$(raftq cursor rows --default 0)\n  \
        while [ \"$rows\" -lt \"$total\" ]; do\n    \
        ./import --skip \"$rows\" --count 5000\n    \
        rows=$((rows + 5000)); raftq cursor rows \"$rows\"\n  \
        done"
)]
#[non_exhaustive]
pub(crate) struct CursorArgs {
    /// 1 to 128 bytes.
    #[arg(value_name = "NAME", value_parser = parse_name)]
    name: String,

    /// The new value, up to 64 KiB. Put -- before a value that starts with a hyphen.
    #[arg(value_name = "VALUE", allow_negative_numbers = true)]
    value: Option<OsString>,

    /// What to print if nothing is saved. The default is to print nothing.
    #[arg(long, value_name = "VALUE", conflicts_with = "value", allow_hyphen_values = true)]
    default: Option<OsString>,
}

fn parse_name(text: &str) -> Result<String, String> {
    invalid_name_error(text).map_or_else(|| Ok(text.into()), Err)
}

/// Runs `step`, and returns the exit code.
pub(super) fn run_step(args: &StepArgs, session: &Session, out: &mut Out) -> Result<u8, Failure> {
    let attempt = OwnAttempt { session, id: attempt_from_env("step")? };
    let claim = CheckpointWrite {
        call: fastrand::u64(1..),
        ..CheckpointWrite::new(attempt.id, Operation::ClaimStep, &args.name)
    };
    let send =
        |write: &CheckpointWrite| attempt.send(&Request::WriteCheckpoint(Box::new(write.clone())));
    steps::mark_process_as_step();
    let mut found = send(&claim)?;
    if let Some(saved) = found.failures.pop() {
        return failures::replay(&saved, claim.job, out);
    }
    if let Some(saved) = found.checkpoints.pop() {
        narrate(&format!("raftq: step {:?} was saved by attempt {}", args.name, saved.attempt));
        return out.bytes(&saved.value).and_then(|()| out.flush()).map(|()| 0);
    }
    let started = clock::monotonic();
    let CommandResult { code, output, output_bytes, was_signalled } =
        match run_and_capture_stdout(args) {
            Ok(ran) => ran,
            Err(error) => {
                narrate(&format!("raftq: step {:?} cannot run its command: {error}", args.name));
                let is_missing = error.kind() == io::ErrorKind::NotFound;
                let code = if is_missing { EXIT_NOT_FOUND } else { EXIT_CANNOT_EXECUTE };
                return attempt.note_failure((&claim, &found), code, Bytes::new()).map(|()| code);
            }
        };
    if code == 0 {
        if let Some(fault) = oversized_value_error("step", &args.name, output_bytes) {
            let hint = "If the output is only a log, use: raftq step NAME --stream";
            return Err(attempt.fail_permanently(fault).hint(hint));
        }
        let duration = clock::monotonic().saturating_sub(started);
        let (operation, duration_ms) = (Operation::SaveStep, duration.as_millis().try_into().ok());
        send(&CheckpointWrite { operation, value: output.clone(), duration_ms, ..claim })?;
    } else {
        if output_bytes > VALUE_BYTES_MAX {
            narrate("raftq: the step's stdout is too large to save, so it went to stderr");
        }
        // The web UI looks for this line.
        narrate(&STEP_FAILED.format_with([&format!("{:?}", args.name)]));
        // A step that its worker has stopped must run again, whatever the script's traps do.
        if !was_signalled {
            attempt.note_failure((&claim, &found), code, output.clone())?;
        }
    }
    out.bytes(&output).and_then(|()| out.flush()).map(|()| code)
}

pub(super) fn run_cursor(args: &CursorArgs, session: &Session, out: &mut Out) -> Outcome {
    let attempt = OwnAttempt { session, id: attempt_from_env("cursor")? };
    let (client, name) = (session.async_client(), args.name.as_str());
    if let Some(value) = &args.value {
        if let Some(fault) = oversized_value_error("cursor", name, value.len()) {
            return Err(attempt.fail_permanently(fault));
        }
        let value = Bytes::copy_from_slice(value.as_bytes());
        attempt.retry_through_outage(|| client.save_cursor(attempt.id, name, value.clone()))?;
        return Ok(Exit::Ok);
    }
    let (id, fence) = attempt.id;
    let read = Request::ReadCheckpoints { id, fence: Some(fence), name: Some(name.into()) };
    let mut found = attempt.send(&read)?;
    let saved = found.checkpoints.pop();
    if let Some(saved) = saved.as_ref().filter(|saved| saved.kind != CheckpointKind::Cursor) {
        return Err(attempt.fail_permanently(kind_mismatch_error(saved)));
    }
    if found.has_open_failure {
        let write = FailureWrite::new(attempt.id, FailureOperation::OpenCursor, name);
        attempt.send(&Request::WriteFailure(Box::new(write)))?;
    }
    let default = args.default.as_deref().map(OsStrExt::as_bytes);
    if let Some(value) = saved.as_ref().map(|saved| &*saved.value).or(default) {
        out.bytes(&[value, b"\n"].concat())?;
    }
    out.flush().map(|()| Exit::Ok)
}

/// The attempt that this process belongs to.
struct OwnAttempt<'a> {
    session: &'a Session,
    id: (JobId, Fence),
}

impl OwnAttempt<'_> {
    /// Sends a request that reads or writes checkpoints.
    fn send(&self, request: &Request) -> Result<Box<JobCheckpoints>, Failure> {
        self.retry_through_outage(|| {
            self.session.async_client().request_checkpoints(request.clone())
        })
    }

    /// Waits out an outage. A request that is invalid for this job fails the job.
    fn retry_through_outage<T, F>(&self, request: impl Fn() -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let decided = self.session.retry_until_outcome_known(|| block_on(request()));
        match decided.as_ref().err().and_then(Error::refusal) {
            Some(it) if matches!(it.code, Code::AlreadyExists | Code::InvalidArgument) => {
                Err(self.fail_permanently(it.message.clone()))
            }
            Some(it) if it.code == Code::FailedPrecondition => {
                Err(self.stop_for_retry(&it.message))
            }
            Some(_) | None => self.session.told(decided, Effect::Writes),
        }
    }

    /// Returns an error that every retry would repeat, and asks the cluster not to retry.
    fn fail_permanently(&self, why: String) -> Failure {
        let note = AttemptNote::new(self.id.0, self.id.1, Note::Next(NextStep::Final));
        // Without the note, the job only uses up its retries first.
        let _is_noted = send_attempt_note_with_retries(note, self.session).is_ok();
        Failure::other(why)
    }
}

/// The result of a step's command.
struct CommandResult {
    /// As a shell reports it.
    code: u8,
    /// Empty if the output is too large to save.
    output: Bytes,
    output_bytes: usize,
    /// Whether this process was asked to stop while the command ran.
    was_signalled: bool,
}

fn run_and_capture_stdout(args: &StepArgs) -> io::Result<CommandResult> {
    // A worker signals all processes of a job. If this one exited first, the script would end, and
    // the command would lose its time to clean up.
    let (signal, may_exit) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    // If the script ignores a signal, the command inherits that.
    for number in [SIGINT, SIGTERM].into_iter().filter(|it| !ignores_signal(getpid(), *it)) {
        signal_hook::flag::register_usize(
            number,
            Arc::clone(&signal),
            number.unsigned_abs() as usize,
        )?;
        signal_hook::flag::register_conditional_default(number, Arc::clone(&may_exit))?;
    }
    let (program, words) = args.command.split_first().expect("COMMAND is required");
    let stdout = if args.stream { Stdio::inherit() } else { Stdio::piped() };
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{program:?}: {error}"));
    let mut child = Command::new(program).args(words).stdout(stdout).spawn().map_err(named)?;
    let (pid, captured) = (Pid::from_child(&child), capture_child_stdout(&mut child));
    await_exit(pid);
    // The save can wait out an outage, and the script's traps run only after this process exits.
    may_exit.store(!ignores_signal(pid, SIGTERM), Ordering::SeqCst);
    // A command that stops early on request may exit with 0, although its work is not done.
    let signal = u8::try_from(signal.load(Ordering::SeqCst)).unwrap_or_default();
    let may_be_partial = signal > 0 && !ignores_signal(pid, signal.into());
    let code = shell_style_exit_code(child.wait()?);
    let (output, output_bytes) = captured?;
    let code = if code == 0 && may_be_partial { 128 + signal } else { code };
    Ok(CommandResult { code, output, output_bytes, was_signalled: signal > 0 })
}

/// Reads a command's stdout, and returns it with its size. Output that is too large to save goes to
/// stderr instead, so that it is in the job's log, and the script does not use it.
fn capture_child_stdout(child: &mut Child) -> io::Result<(Bytes, usize)> {
    let Some(mut stdout) = child.stdout.take() else { return Ok((Bytes::new(), 0)) };
    let mut output = Vec::new();
    let start = stdout.by_ref().take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut output)?;
    if start <= VALUE_BYTES_MAX {
        return Ok((output.into(), start));
    }
    io::stderr().write_all(&output)?;
    let rest = io::copy(&mut stdout, &mut io::stderr())?;
    Ok((Bytes::new(), start.saturating_add(rest.try_into().unwrap_or(usize::MAX))))
}

fn shell_style_exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| code.try_into().ok()).unwrap_or(Exit::Failure.code())
}

//! The `sleep`, `wait-for` and `send` subcommands, with which a script waits without a process.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use clap::Args;

use crate::cli::checkpoints::OwnAttempt;
use crate::cli::support::exit::{Effect, Exit, Failure, Outcome, narrate};
use crate::cli::support::job_ids::{self, LookupPurpose};
use crate::cli::support::output::Out;
use crate::cli::support::own_attempt::attempt_from_env;
use crate::cli::support::read_options::unexpected_reply_error;
use crate::cli::support::session::Session;
use crate::client::error::Error;
use crate::format::job_options::Pause;
use crate::format::job_references::Named;
use crate::format::shapes::signals::SignalReceiptShape;
use crate::jobs::job::Status;
use crate::jobs::job::signals::{Signal, SignalState, WaitRequest, signal_name_error};
use crate::wire::message::{Code, Reply, Request};
use crate::worker::script::Script;

/// The exit code of the program `timeout`.
const EXIT_TIMED_OUT: u8 = 124;

/// The help that `sleep` and `wait-for` share.
const WAIT_HELP: &str = "\
The script is stopped with SIGTERM, so a trap for that signal must exit. The job then holds no \
slot, and uses no retry. When it wakes, the script starts again from the top, and this command \
returns at once. Put earlier work in `raftq step`, so that it does not run again.

If the job cannot wait, for example inside a step or with --at-most-once, the script is killed and \
the job fails.";

/// Options of `sleep`.
#[derive(Clone, Debug, Args)]
#[command(after_help = format!("{WAIT_HELP}\n\nExample:\n  raftq sleep cool-off 1d"))]
pub(in crate::cli) struct SleepArgs {
    /// 1 to 128 bytes. An attempt may use each name only once. `raftq send` ends the sleep early.
    #[arg(value_name = "NAME", value_parser = parse_signal_name)]
    name: String,

    /// How long to sleep, such as 30m or 3d, counted from the job's first call.
    #[arg(value_name = "DUR", allow_hyphen_values = true)]
    duration: Pause,
}

/// Options of `wait-for`.
#[derive(Clone, Debug, Args)]
#[command(after_help = format!(
    "{WAIT_HELP}\n\nExample:\n  answer=$(raftq wait-for approval --within 3d --default no)"
))]
pub(in crate::cli) struct WaitForArgs {
    /// 1 to 128 bytes. An attempt may use each name only once.
    #[arg(value_name = "NAME", value_parser = parse_signal_name)]
    name: String,

    /// The time limit, such as 30m or 3d, counted from the job's first call.
    #[arg(long, value_name = "DUR", allow_hyphen_values = true)]
    within: Pause,

    /// What to print after the time limit. Without this flag, the exit code is then 124.
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    default: Option<OsString>,
}

/// Options of `send`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "The job keeps a signal that arrives before its wait. The first value \
        wins, and it is safe to send the same value again. Prints the job's id and status.\n\n\
        Exit codes: 1 if the signal is too late or already has another value, 3 if the job does \
        not exist, 6 if the outcome is unknown.\n\n\
        Example:\n  \
        raftq send ID approval yes")]
pub(in crate::cli) struct SendArgs {
    /// The job's id, or its last 8 digits.
    #[arg(value_name = "ID")]
    id: Named,

    /// The name of the job's wait or sleep.
    #[arg(value_name = "NAME", value_parser = parse_signal_name)]
    name: String,

    /// Up to 16 KiB: text for a command, or JSON for a task. Put -- before a value that starts with
    /// a hyphen.
    #[arg(value_name = "VALUE", allow_negative_numbers = true)]
    value: Option<OsString>,
}

fn parse_signal_name(text: &str) -> Result<String, String> {
    signal_name_error(text).map_or_else(|| Ok(text.into()), Err)
}

pub(in crate::cli) fn run_sleep(args: &SleepArgs, session: &Session) -> Outcome {
    wait_or_suspend(&args.name, args.duration, true, session).map(|_| Exit::Ok)
}

/// Runs `wait-for`, and returns the exit code.
pub(in crate::cli) fn run_wait_for(
    args: &WaitForArgs,
    session: &Session,
    out: &mut Out,
) -> Result<u8, Failure> {
    let signal = wait_or_suspend(&args.name, args.within, false, session)?;
    let value = match (signal.state == SignalState::TimedOut, &args.default) {
        (false, _) => signal.value.as_deref().unwrap_or_default(),
        (true, Some(default)) => default.as_bytes(),
        (true, None) => {
            narrate(&format!("raftq: signal {:?} did not arrive in time", args.name));
            return Ok(EXIT_TIMED_OUT);
        }
    };
    out.bytes(&[value, b"\n"].concat()).and_then(|()| out.flush()).map(|()| 0)
}

/// Returns the outcome of a wait. If the wait is still open, this never returns.
fn wait_or_suspend(
    name: &str,
    Pause(timeout_ms): Pause,
    sleep: bool,
    session: &Session,
) -> Result<Signal, Failure> {
    let (job, fence) = attempt_from_env(if sleep { "sleep" } else { "wait-for" })?;
    let fail = |why: &str| {
        let attempt = OwnAttempt { session, id: (job, fence) };
        attempt.fail_permanently(format!("stopping the script at {name:?}: {why}"))
    };
    if Script::from_ancestor_processes().is_inside_step() {
        return Err(fail("a wait cannot be inside a step; move it between two steps"));
    }
    let call = fastrand::u64(1..);
    let wait = WaitRequest { job, fence, name: name.into(), timeout_ms, sleep, stop: true, call };
    let send = || session.call(Request::WaitForSignal(Box::new(wait.clone())));
    let result = session.retry_until_outcome_known(send);
    let rejection = result.as_ref().err().filter(|it| it.is_definite() && !it.is_retryable());
    if let Some(refusal) = rejection.and_then(Error::refusal) {
        if refusal.code == Code::StaleFence {
            narrate("raftq: this attempt has ended, and waits for its worker to stop it");
            block_forever();
        }
        return Err(fail(&refusal.message));
    }
    let reply = session.told(result, Effect::Writes)?;
    let Reply::WaitState(signal) = reply else { return Err(unexpected_reply_error(&reply)) };
    if signal.state == SignalState::Open {
        block_forever();
    }
    Ok(*signal)
}

/// Keeps the script from continuing, which no exit code could do.
fn block_forever() -> ! {
    loop {
        std::thread::park();
    }
}

/// Kills the calling script after a wait has failed. Without `set -e`, it would skip the wait.
pub(in crate::cli) fn kill_enclosing_script() {
    Script::from_ancestor_processes().kill();
}

pub(in crate::cli) fn run_send_signal(
    args: &SendArgs,
    session: &Session,
    out: &mut Out,
) -> Outcome {
    let id = job_ids::resolve_one(&args.id, LookupPurpose::Change, session)?;
    let value = Bytes::copy_from_slice(args.value.as_deref().unwrap_or_default().as_bytes());
    let request = Request::SendSignal { id, name: args.name.clone(), value, json: false };
    let result = session.retry_on_outage_if_inside_job(request, |request| session.call(request));
    let reply = session.told(result, Effect::Writes)?;
    let Reply::SignalSent(receipt) = reply else { return Err(unexpected_reply_error(&reply)) };
    if receipt.duplicate {
        narrate("raftq: the job already had this signal");
    }
    if receipt.status == Status::Failed {
        let program = session.program();
        narrate(&format!(
            "raftq: the job has failed, and keeps the signal for: {program} dead retry {id}"
        ));
    }
    match session.json() {
        true => out.json(&SignalReceiptShape::from(receipt))?,
        false => out.line(&format!("{id}  {}", receipt.status.as_str()))?,
    }
    out.flush().map(|()| Exit::Ok)
}

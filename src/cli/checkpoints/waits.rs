//! The `sleep` and `wait-for` subcommands, with which a script waits without a process.

use std::borrow::Borrow;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::Args;
use rustix::process::getpid;
use signal_hook::consts::SIGTERM;
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use crate::cli::checkpoints::OwnAttempt;
use crate::cli::support::exit::{Effect, Exit, Failure, Outcome, narrate};
use crate::cli::support::output::Out;
use crate::cli::support::own_attempt::attempt_from_env;
use crate::cli::support::read_options::unexpected_reply_error;
use crate::cli::support::session::Session;
use crate::client::client::CallOptions;
use crate::client::error::Error;
use crate::format::job_options::Pause;
use crate::jobs::job::signals::{Signal, SignalState, WaitRequest, signal_name_error};
use crate::wire::message::{Code, Reply, Request};
use crate::worker::proc::ignores_signal;
use crate::worker::script::Script;

/// The exit code of the program `timeout`.
pub(super) const EXIT_TIMED_OUT: u8 = 124;

const NOTE_TIMEOUT: Duration = Duration::from_secs(3);

/// The help that `sleep`, `wait-for` and `call` share.
pub(super) const WAIT_HELP: &str = "\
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
    "{WAIT_HELP}\n\n\
    Only the exit codes 0 and 124 are answers. After any other, the script must exit.\n\n\
    Examples:\n  \
    answer=$(raftq wait-for approval --within 3d --default no)\n  \
    answer=$(raftq wait-for round-$n --signal approval --within 1d --default '')\n  \
    raftq step card -- ./charge || raftq wait-for transfer --within 14d"
))]
pub(in crate::cli) struct WaitForArgs {
    /// 1 to 128 bytes. An attempt may use each name only once.
    #[arg(value_name = "NAME", value_parser = parse_signal_name)]
    name: String,

    /// Take the oldest unread value of this signal, which the script may await again under another
    /// NAME. Without this flag, NAME is the signal, and this wait is its last.
    #[arg(long, value_name = "SIGNAL", value_parser = parse_signal_name)]
    signal: Option<String>,

    /// The time limit, such as 30m or 3d, counted from the job's first call.
    #[arg(long, value_name = "DUR", allow_hyphen_values = true)]
    within: Pause,

    /// What to print after the time limit. Without this flag, the exit code is then 124.
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    default: Option<OsString>,
}

pub(super) fn parse_signal_name(text: &str) -> Result<String, String> {
    signal_name_error(text).map_or_else(|| Ok(text.into()), Err)
}

pub(in crate::cli) fn run_sleep(args: &SleepArgs, session: &Session) -> Outcome {
    wait_or_suspend(&args.name, None, args.duration, true, session).map(|_| Exit::Ok)
}

/// Runs `wait-for`, and returns the exit code.
pub(in crate::cli) fn run_wait_for(
    args: &WaitForArgs,
    session: &Session,
    out: &mut Out,
) -> Result<u8, Failure> {
    let signal = wait_or_suspend(&args.name, args.signal.as_deref(), args.within, false, session)?;
    let value = match (signal.state == SignalState::TimedOut, &args.default) {
        (false, _) => signal.value.as_deref().unwrap_or_default(),
        (true, Some(default)) => default.as_bytes(),
        (true, None) => {
            narrate(&format!("raftq: signal {:?} did not arrive in time", signal.signal_name()));
            return Ok(EXIT_TIMED_OUT);
        }
    };
    out.bytes(&[value, b"\n"].concat()).and_then(|()| out.flush()).map(|()| 0)
}

/// Returns the outcome of a wait. If the wait is still open, this never returns.
fn wait_or_suspend(
    name: &str,
    signal: Option<&str>,
    Pause(timeout_ms): Pause,
    sleep: bool,
    session: &Session,
) -> Result<Signal, Failure> {
    let (job, fence) = attempt_from_env(if sleep { "sleep" } else { "wait-for" })?;
    let attempt = OwnAttempt { session, id: (job, fence) };
    attempt.check_outside_step(name)?;
    let plain = WaitRequest::new((job, fence), name, timeout_ms, fastrand::u64(1..));
    let wait = WaitRequest { sleep, stop: true, signal: signal.map(Into::into), ..plain };
    let request = Request::Wait(Box::new(wait), None);
    outlive_script_at_sigterm()?;
    let result = session.retry_until_outcome_known(|| session.call(request.clone()));
    let reply = attempt.reply_to_wait(name, result)?;
    let Reply::WaitState(signal) = reply else { return Err(unexpected_reply_error(&reply)) };
    Ok(block_if_open(*signal))
}

impl OwnAttempt<'_> {
    /// Returns an error that fails the job at the wait `name`.
    pub(super) fn fail_at(&self, name: &str, why: &str) -> Failure {
        self.fail_permanently(format!("stopping the script at {name:?}: {why}"))
    }

    pub(super) fn check_outside_step(&self, name: &str) -> Result<(), Failure> {
        match Script::from_ancestor_processes().is_inside_step() {
            true => {
                Err(self.fail_at(name, "a wait cannot be inside a step; move it between two steps"))
            }
            false => Ok(()),
        }
    }

    /// Returns the response to a request of the wait `name`, or acts on its rejection.
    pub(super) fn reply_to_wait(
        &self,
        name: &str,
        result: Result<Reply, Error>,
    ) -> Result<Reply, Failure> {
        let rejection = result.as_ref().err().filter(|it| it.is_definite() && !it.is_retryable());
        if let Some(refusal) = rejection.and_then(Error::refusal) {
            if refusal.code == Code::StaleFence {
                narrate("raftq: this attempt has ended, and waits for its worker to stop it");
                block_forever();
            }
            if refusal.code == Code::FailedPrecondition {
                return Err(self.stop_for_retry(&refusal.message));
            }
            return Err(self.fail_at(name, &refusal.message));
        }
        self.session.told(result, Effect::Writes)
    }
}

/// Returns the outcome of a wait. If the wait is open, this never returns.
pub(super) fn block_if_open(wait: Signal) -> Signal {
    if wait.state == SignalState::Open {
        block_forever();
    }
    wait
}

/// Ends the script before this process when SIGTERM arrives. The signal can reach them in either
/// order, and a script that outlived its wait would take the exit code for an answer.
pub(super) fn outlive_script_at_sigterm() -> Result<(), Failure> {
    if ignores_signal(getpid(), SIGTERM) {
        return Ok(());
    }
    let listen = |mut signals: Signals| {
        std::thread::Builder::new().spawn(move || {
            signals.forever().next();
            Script::from_ancestor_processes().terminate_unless_trapped();
            emulate_default_handler(SIGTERM)
        })
    };
    let listening = Signals::new([SIGTERM]).and_then(listen);
    listening.map(drop).map_err(|error| Failure::other(format!("cannot handle SIGTERM: {error}")))
}

/// Keeps the script from continuing, which no exit code could do.
fn block_forever() -> ! {
    loop {
        std::thread::park();
    }
}

/// Kills the calling script after an error that it must not ignore, as it would in a pipeline or
/// without `set -e`. The job's error gets the reason, if the cluster is reachable.
pub(in crate::cli) fn kill_enclosing_script<S: Borrow<Session>>(
    reason: &str,
    session: impl FnOnce() -> Option<S>,
) {
    let script = Script::from_ancestor_processes();
    script.freeze();
    if let Ok((job, fence)) = attempt_from_env("wait-for")
        && let Some(session) = session()
    {
        let note = Request::NoteWaitError { job, fence, error: reason.into() };
        session.borrow().client().call(note, CallOptions::timeout(NOTE_TIMEOUT)).ok();
    }
    script.kill();
}

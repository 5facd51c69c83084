//! Cancels the job of `run` when this process gets a signal.

use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{process, thread};

use rustix::process::getpid;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use crate::cli::foreground::{cancel, exit_of_signal};
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::Failure;
use crate::cli::support::session::Session;
use crate::types::JobId;
use crate::worker::proc::ignores_signal;

/// Signals within this time count as one. GNU `timeout` sends two.
const STEP: Duration = Duration::from_millis(100);

/// Catches the signals, and keeps them until there is a job to cancel.
pub(super) fn catch() -> Result<Signals, Failure> {
    // A handler would undo `nohup`.
    let hangup = (!ignores_signal(getpid(), SIGHUP)).then_some(SIGHUP);
    Signals::new([SIGINT, SIGQUIT, SIGTERM].into_iter().chain(hangup))
        .map_err(|error| Failure::other(format!("cannot handle signals: {error}")))
}

/// The first signal that has arrived.
pub(super) struct Interrupt(Arc<OnceLock<i32>>);

impl Interrupt {
    /// Cancels the job at the first signal. The main thread then has `patience` to print what the
    /// command says as it stops. A second signal ends the process at once.
    pub(super) fn watch(
        mut signals: Signals,
        id: JobId,
        patience: Duration,
        session: &Session,
    ) -> Result<Self, Failure> {
        let received = Arc::new(OnceLock::new());
        let (first, session) = (Arc::clone(&received), session.share());
        let watch = move || {
            let Some(signal) = signals.forever().next() else { return };
            first.get_or_init(|| signal);
            if cancel(id, &session) {
                let deadline = Deadline::after(Some(patience));
                thread::sleep(STEP);
                signals.pending().for_each(drop);
                while !deadline.has_passed() && signals.pending().next().is_none() {
                    thread::sleep(STEP);
                }
            }
            exit_by(signal);
        };
        match thread::Builder::new().name("signals".into()).spawn(watch) {
            Ok(_) => Ok(Self(received)),
            Err(error) => Err(Failure::other(format!("cannot start a thread: {error}"))),
        }
    }

    pub(super) fn signal(&self) -> Option<i32> {
        self.0.get().copied()
    }
}

pub(super) fn exit_by(signal: i32) -> ! {
    // A shell ends its loop or script only if its child has died of `SIGINT`.
    if signal == SIGINT {
        let _is_ignored = emulate_default_handler(signal);
    }
    process::exit(exit_of_signal(signal).into())
}

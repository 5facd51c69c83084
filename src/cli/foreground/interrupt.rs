//! Cancels the job of `run` when this process gets a signal.

use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{process, thread};

use rustix::process::getpid;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use crate::cli::foreground::{signal_exit_code, try_cancel_job, warn_job_may_still_run};
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::Failure;
use crate::cli::support::session::{REQUEST_TIME, Session};
use crate::types::JobId;
use crate::worker::proc::ignores_signal;

/// Signals within this time count as one. GNU `timeout` sends two.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// The cancellation gets at least this long, so that a double Ctrl-C leaves no job behind.
const CANCEL_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// How far the handling of a signal has come.
#[derive(Default)]
pub(super) struct Interrupt {
    /// The first signal.
    signal: OnceLock<i32>,
    /// A cancellation that overtook the submit would find no job.
    accepted: OnceLock<()>,
    /// The result of [`cancel`].
    is_stopped: OnceLock<bool>,
}

impl Interrupt {
    /// Cancels the job at the first signal. The main thread then has `patience` to print what the
    /// command says as it stops. A second signal ends that wait.
    pub(super) fn cancel_job_on_signal(
        id: JobId,
        patience: Duration,
        session: &Session,
    ) -> Result<Arc<Self>, Failure> {
        // A handler would undo `nohup`.
        let hangup = (!ignores_signal(getpid(), SIGHUP)).then_some(SIGHUP);
        let mut signals = Signals::new([SIGINT, SIGQUIT, SIGTERM].into_iter().chain(hangup))
            .map_err(|error| Failure::other(format!("cannot handle signals: {error}")))?;
        let interrupt = Arc::new(Self::default());
        // A request can hang during an outage, so the thread that ends the process makes none.
        interrupt.spawn_thread("cancel", session, move |interrupt, session| {
            interrupt.signal.wait();
            interrupt.accepted.wait();
            interrupt.is_stopped.get_or_init(|| try_cancel_job(id, session));
        })?;
        interrupt.spawn_thread("signals", session, move |interrupt, session| {
            let Some(signal) = signals.forever().next() else { return };
            interrupt.signal.get_or_init(|| signal);
            interrupt.wait_for_cancellation(&mut signals, patience);
            if interrupt.is_stopped.get().is_none() {
                warn_job_may_still_run(id, session);
            }
            exit_by_signal(signal);
        })?;
        Ok(interrupt)
    }

    pub(super) fn mark_job_accepted(&self) {
        self.accepted.get_or_init(|| ());
    }

    /// Ends the process if a signal has arrived.
    pub(super) fn exit_if_signalled(&self) {
        if let Some(signal) = self.signal.get() {
            exit_by_signal(*signal);
        }
    }

    fn spawn_thread(
        self: &Arc<Self>,
        name: &str,
        session: &Session,
        work: impl FnOnce(&Self, &Session) + Send + 'static,
    ) -> Result<(), Failure> {
        let (interrupt, session) = (Arc::clone(self), session.clone_for_thread());
        let thread = thread::Builder::new().name(name.into());
        match thread.spawn(move || work(&interrupt, &session)) {
            Ok(_) => Ok(()),
            Err(error) => Err(Failure::other(format!("cannot start a thread: {error}"))),
        }
    }

    /// Waits for the cancellation, and then for the main thread.
    fn wait_for_cancellation(&self, signals: &mut Signals, patience: Duration) {
        let [last_output, request, hurried_request] =
            [patience, REQUEST_TIME, CANCEL_TIMEOUT_MIN].map(|time| Deadline::after(Some(time)));
        thread::sleep(DEBOUNCE);
        signals.pending().for_each(drop);
        let mut is_repeated = false;
        loop {
            is_repeated |= signals.pending().next().is_some();
            let is_over = match self.is_stopped.get() {
                Some(is_stopped) => !is_stopped || is_repeated || last_output.has_passed(),
                None => request.has_passed() || is_repeated && hurried_request.has_passed(),
            };
            if is_over {
                return;
            }
            thread::sleep(DEBOUNCE);
        }
    }
}

fn exit_by_signal(signal: i32) -> ! {
    // A shell ends its loop or script only if its child has died of `SIGINT`.
    if signal == SIGINT {
        let _is_ignored = emulate_default_handler(signal);
    }
    process::exit(signal_exit_code(signal).into())
}

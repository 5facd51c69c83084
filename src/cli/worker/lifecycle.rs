//! Runs a worker as a service, with the same signals and notifications as a node.

use std::time::Duration;

use futures::channel::oneshot;
use signal_hook::consts::{SIGHUP, SIGINT};

use crate::cli::support::exit::{Exit, narrate};
use crate::client::worker_protocol::StopReport;
use crate::node::container;
use crate::node::systemd::Notifier;
use crate::worker::guard::KILL_GRACE;
use crate::worker::runner::Runner;
use crate::worker::stop_signals;

pub(super) struct Lifecycle {
    notifier: Notifier,
    stop_signals: [oneshot::Receiver<i32>; 2],
}

impl Lifecycle {
    pub(super) fn start() -> Result<Self, String> {
        Ok(Self { stop_signals: listen_for_stop_signals()?, notifier: Notifier::start() })
    }

    /// Reports that the worker is ready, and blocks until it has stopped. After a second signal,
    /// drops the worker and returns that signal as the error.
    pub(super) fn run_until_stopped(&mut self, runner: Runner) -> Result<StopReport, Option<i32>> {
        let Self { notifier, stop_signals: [first, second] } = self;
        let is_contained = container::is_container_main_process();
        // Only systemd can be asked to wait. Elsewhere, no job may decide how long a stop takes.
        // Docker's default timeout equals the default grace period.
        if !notifier.can_extend_stop_timeout() {
            runner.set_max_shutdown_overrun(if is_contained { Duration::ZERO } else { KILL_GRACE });
        }
        let health = is_contained.then(|| container::start_health_server(runner.liveness_probe()));
        if let Some(Err(error)) = &health {
            log::warn!("`raftq health` cannot check this worker: {error}");
        }
        notifier.notify_ready(runner.liveness_probe(), || true);
        let stop = async {
            let _signal = first.await;
            notifier.notify_stopping();
        };
        runner.wait(stop, second).map_err(Result::ok)
    }

    pub(super) fn notify_systemd_of_failure(&self, why: &str) {
        self.notifier.notify_failed(why);
    }
}

/// Returns the first and the second SIGTERM or SIGINT.
pub(super) fn listen_for_stop_signals() -> Result<[oneshot::Receiver<i32>; 2], String> {
    let [(first, first_heard), (second, second_heard)] = [(); 2].map(|()| oneshot::channel());
    let mut senders = [first, second].into_iter();
    stop_signals::listen(move |signal| {
        if signal == SIGHUP {
            narrate(
                "raftq: SIGHUP: new connections use the current token and certificate files; \
                     settings need a restart",
            );
        } else if let Some(sender) = senders.next() {
            let _nobody_waits = sender.send(signal).is_err();
        }
    })?;
    Ok([first_heard, second_heard])
}

/// Returns the exit code after a second signal. The worker does not notify the cluster, as if it
/// were killed.
pub(super) fn exit_after_second_signal(signal: Option<i32>) -> Exit {
    log::warn!(
        "received a second signal, exiting now; running jobs will be reassigned in about 3 s, or \
         after their leases",
    );
    if signal == Some(SIGINT) { Exit::Interrupted } else { Exit::Terminated }
}

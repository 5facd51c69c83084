//! Recognizes commands that exited because a service manager signalled all of a node's processes.

use std::time::Duration;

use crate::jobs::job::Verdict;
use crate::phrases;
use crate::worker::clock::Moment;

/// After a signal kills a command, the worker waits this long for the node's own stop signal. Both
/// signals are sent within milliseconds, but a host is busy during shutdown.
pub(in crate::worker) const STOP_SIGNAL_WAIT: Duration = Duration::from_millis(500);

/// The stop signals: `SIGHUP`, `SIGINT`, `SIGTERM`.
const STOP_SIGNALS: [i32; 3] = [1, 2, 15];

/// When a signal kills a shell's child, the shell exits with this value plus the signal number.
const SHELL_SIGNAL_BASE: i32 = 128;

/// Tracks external signals to the guard.
#[derive(Debug, Default)]
pub(in crate::worker) struct GuardSignals {
    /// When the guard last received a stop signal. The guard does not exit on such a signal,
    /// because only the node may stop it.
    guard_at: Option<Moment>,
}

impl GuardSignals {
    pub(in crate::worker) fn record_signal_received_by_guard(&mut self, now: Moment) {
        self.guard_at = Some(now);
    }

    /// Returns whether this failure may have been caused by a node shutdown. If so, the attempt
    /// should not count as a failure. If the guard was signalled, any failure may be due to the
    /// shutdown. A command can catch the signal and exit with any code.
    pub(super) fn may_be_caused_by_shutdown(
        &self,
        verdict: &Verdict,
        stopping: bool,
        now: Moment,
    ) -> bool {
        let with_the_guard =
            self.guard_at.is_some_and(|at| stopping || now.since(at) < STOP_SIGNAL_WAIT);
        // The guard also signals commands that time out, so their exits can look the same.
        let is_late =
            verdict.error.as_ref().is_some_and(|error| phrases::TIMED_OUT.occurs_in(error));
        !verdict.completed && !is_late && (was_asked_to_end(verdict) || with_the_guard)
    }
}

/// Returns whether a stop signal killed the command. For a shell, a killed child also counts.
#[must_use]
pub fn was_asked_to_end(verdict: &Verdict) -> bool {
    let error = verdict.error.as_deref().and_then(|error| phrases::KILLED_BY.text_after(error));
    let signal = error.and_then(|number| number.split(' ').next()?.parse().ok());
    !verdict.completed && stop_signal_from_exit(verdict.exit_code, signal).is_some()
}

/// Derives the stop signal from an exit code or a terminating signal.
pub(in crate::worker) fn stop_signal_from_exit(
    exit_code: Option<i32>,
    signal: Option<i32>,
) -> Option<i32> {
    let signal = exit_code.map_or(signal, |code| code.checked_sub(SHELL_SIGNAL_BASE));
    signal.filter(|signal| STOP_SIGNALS.contains(signal))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::output_layout::Layout;

    fn failed_verdict(exit_code: Option<i32>, error: &str) -> Verdict {
        let output = bytes::Bytes::new();
        Verdict {
            completed: false,
            exit_code,
            output,
            output_cut: false,
            error: Some(error.into()),
            layout: Layout::NONE,
        }
    }

    #[test]
    fn only_termination_signals_count_as_stop_requests() {
        for (exit_code, error, asked) in [
            (None, "killed by signal 15 (SIGTERM)", true),
            (None, "killed by signal 2 (SIGINT)", true),
            (None, "killed by signal 9 (SIGKILL)", false),
            (None, "killed by signal 11 (SIGSEGV)", false),
            (None, "timed out after 15s", false),
            (Some(143), "exited with code 143", true),
            (Some(130), "exited with code 130", true),
            (Some(137), "exited with code 137", false),
            (Some(15), "exited with code 15", false),
            (Some(1), "exited with code 1", false),
        ] {
            assert_eq!(was_asked_to_end(&failed_verdict(exit_code, error)), asked, "{error}");
        }
    }

    #[test]
    fn failure_soon_after_the_guard_is_signalled_is_attributed_to_shutdown() {
        let mut signalled = GuardSignals::default();
        let (now, tidied) = (Moment(10_000), failed_verdict(Some(1), "exited with code 1"));
        assert!(!signalled.may_be_caused_by_shutdown(&tidied, true, now));
        signalled.record_signal_received_by_guard(now);
        assert!(signalled.may_be_caused_by_shutdown(&tidied, false, now));
        let later = now.after(STOP_SIGNAL_WAIT);
        assert!(
            !signalled.may_be_caused_by_shutdown(&tidied, false, later),
            "the node was not meant"
        );
        assert!(signalled.may_be_caused_by_shutdown(&tidied, true, later));
        assert!(!signalled.may_be_caused_by_shutdown(
            &failed_verdict(Some(143), "timed out after 2s"),
            true,
            now
        ));
        let whole = Verdict { completed: true, exit_code: Some(0), error: None, ..tidied };
        assert!(!signalled.may_be_caused_by_shutdown(&whole, true, now));
    }
}

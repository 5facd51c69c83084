//! Cleans up after a bench that finishes, fails or is stopped by a signal.

use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::bench::cleanup::{Traces, remove};
use crate::bench::stop::Stop;
use crate::bench::submits::QUEUE;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::session::Session;
use crate::clock::monotonic;
use crate::types::JobId;

/// Number of jobs to cancel and purge per step. A cluster keeps a limited number of finished jobs,
/// so cancelling a benchmark job can evict another user's finished job. Small steps limit these
/// evictions.
const CANCEL_BATCH_JOBS: u64 = 250;

/// The suggested cleanup command cancels this many jobs per second. The queue's retention rule
/// purges the jobs 5 s later.
const CANCEL_RATE: u64 = 1000;

/// How long to keep cancelling jobs after a signal. The current request is allowed to finish.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(30);

/// A running measurement.
#[derive(Debug)]
pub struct Run {
    /// The jobs and directories that the measurement created.
    pub traces: Traces,
    /// Raised by SIGINT and SIGTERM.
    pub stop: Stop,
    /// The time of the first cancellation after a signal.
    first_cancel_at: OnceLock<Duration>,
}

impl Run {
    /// Cancels and purges the remaining benchmark jobs. After a signal, the cleanup has a timeout.
    pub fn cancel_jobs(&self, session: &Session) -> Result<(), Failure> {
        loop {
            let ids = self.traces.newest_jobs(CANCEL_BATCH_JOBS);
            if ids.is_empty() {
                return Ok(());
            }
            if self.stop.signal().is_some() {
                let first_cancel_at = *self.first_cancel_at.get_or_init(monotonic);
                if monotonic().saturating_sub(first_cancel_at) > CANCEL_TIMEOUT {
                    let why = format!("not all jobs could be cancelled in {CANCEL_TIMEOUT:?}");
                    return Err(Failure::other(why));
                }
            }
            // Cancelling can fail: an unacknowledged job may not exist, and other jobs may have
            // finished already.
            let statuses = session.cancel(&ids)?;
            let ended = ids.iter().zip(statuses).filter(|(_, status)| status.is_ok());
            let ended: Vec<JobId> = ended.map(|(id, _)| *id).collect();
            if !ended.is_empty() {
                drop(session.purge(&ended)?);
            }
            self.traces.forget_newest_jobs(ids.len());
        }
    }
}

/// Runs a measurement and then cleans up. A signal stops the measurement with an error.
pub fn measured(session: Option<&Session>, measure: impl FnOnce(&Run) -> Outcome) -> Outcome {
    let run =
        Run { traces: Traces::default(), stop: Stop::default(), first_cancel_at: OnceLock::new() };
    let program = session.map_or_else(|| "raftq".into(), Session::program);
    listen_for_signals(&run, program.clone())?;
    let outcome = measure(&run);
    let jobs = run.traces.jobs_count();
    if jobs > 0 && run.stop.signal().is_some() {
        narrate(&format!("cancelling {jobs} jobs, for up to {CANCEL_TIMEOUT:?}"));
    }
    let cleared = session.map_or(Ok(()), |session| run.cancel_jobs(session));
    let outcome = match run.stop.signal() {
        None => outcome.and_then(|exit| cleared.clone().map(|()| exit)),
        Some(signal) => Err(stopped_by_signal_error(signal)),
    };
    outcome.map_err(|failure| {
        let why = cleared.err().map(|cleared| cleared.message);
        let why = why.filter(|why| *why != failure.message);
        let hints = why.into_iter().chain(describe_leftovers(&run.traces, &program));
        hints.fold(failure, Failure::hint)
    })
}

fn stopped_by_signal_error(signal: i32) -> Failure {
    match signal {
        SIGINT => Failure::new(Exit::Interrupted, "stopped by SIGINT"),
        _ => Failure::new(Exit::Terminated, "stopped by SIGTERM"),
    }
}

/// Describes what was left behind and how to remove it.
fn describe_leftovers(traces: &Traces, program: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let jobs = traces.jobs_count();
    if jobs > 0 {
        lines.push(format!(
            "Left behind: up to {jobs} jobs. To cancel the pending jobs of queue {QUEUE}:"
        ));
        lines.push(format!(
            "{program} queue retain {QUEUE} --count 0; {program} list --queue {QUEUE} --status pending --limit {jobs} | \
             grep -oE '^[0-9a-f]{{32}}' | xargs -rn {CANCEL_RATE} | while read -r IDS; do {program} cancel $IDS; \
             sleep 1; done >/dev/null"
        ));
    }
    for dir in traces.dirs() {
        lines.push(format!(
            "Left behind: {}; the next benchmark in that location will remove \
            it",
            dir.display()
        ));
    }
    lines
}

/// Listens for signals: the first stops the measurement, and the second exits.
fn listen_for_signals(run: &Run, program: String) -> Result<(), Failure> {
    let wrong = |error| Failure::other(format!("cannot listen for signals: {error}"));
    let mut signals = Signals::new([SIGINT, SIGTERM]).map_err(wrong)?;
    let (traces, stop) = (run.traces.clone(), run.stop.clone());
    let hear = move || {
        for signal in signals.forever() {
            let Some(first) = stop.signal() else {
                narrate("stopping and cleaning up; a second signal exits immediately");
                stop.raise(signal);
                continue;
            };
            for dir in traces.dirs() {
                if remove(&dir).is_ok() {
                    traces.forget_dir(&dir);
                }
            }
            let failure = describe_leftovers(&traces, &program)
                .into_iter()
                .fold(stopped_by_signal_error(first), Failure::hint);
            failure.report();
            std::process::exit(failure.exit.code().into());
        }
    };
    thread::Builder::new().name("signals".into()).spawn(hear).map(drop).map_err(wrong)
}

//! Classifies why an attempt failed, for programs that act on it.
//!
//! The cause is derived from the stored error, whose wording never changes. It therefore needs no
//! replicated state, and covers the jobs of every release.
//! `clients/python/raftq/_cluster/_causes.py` has the same rules.

use crate::jobs::job::{JobView, Status};

/// Why an attempt failed, or why a job ended without one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    OutOfMemory,
    Timeout,
    ExitCode,
    Signal,
    StartFailed,
    WorkerLost,
    Interrupted,
    Expired,
    Prerequisite,
    Cancelled,
    /// A handler's own error, or any other.
    Error,
}

/// These errors mean an interruption, unless the text that follows has a cause of its own.
const INTERRUPTIONS: [&str; 2] = ["given back: ", "outcome unknown: "];

/// The first row applies whose pattern matches the start of the error. `*` matches any text.
const RULES: &[(&str, Cause)] = &[
    ("out of memory: killed for exceeding", Cause::OutOfMemory),
    ("killed by signal *, probably out of memory", Cause::OutOfMemory),
    ("exited with code *, probably out of memory", Cause::OutOfMemory),
    ("timed out after ", Cause::Timeout),
    ("killed by signal ", Cause::Signal),
    ("cannot start ", Cause::StartFailed),
    ("cannot switch to the --run-as user", Cause::StartFailed),
    ("not begun: ", Cause::StartFailed),
    ("worker * was lost", Cause::WorkerLost),
    ("worker * was restarted", Cause::WorkerLost),
    ("worker * returned without this attempt", Cause::WorkerLost),
    ("the worker lost contact with the leader", Cause::WorkerLost),
    ("its lease of * expired", Cause::WorkerLost),
    ("its worker's guard process ", Cause::WorkerLost),
    ("given back", Cause::Interrupted),
    ("interrupted * allowed", Cause::Interrupted),
    ("not begun within its ttl", Cause::Expired),
    ("prerequisite ", Cause::Prerequisite),
    ("job *, which it is after, ", Cause::Prerequisite),
    ("an input ran again ", Cause::Prerequisite),
    ("* jobs of its batch failed or were cancelled", Cause::Prerequisite),
    ("* failed of * elements", Cause::Prerequisite),
    ("* cancelled of * elements", Cause::Prerequisite),
    ("only * elements were submitted", Cause::Prerequisite),
    ("cancelled while it ", Cause::Cancelled),
    ("replaced by job ", Cause::Cancelled),
];

impl Cause {
    /// Classifies an attempt that did not complete.
    pub(crate) fn of(error: &str, exit_code: Option<i32>) -> Self {
        let inner = INTERRUPTIONS.into_iter().find_map(|it| error.strip_prefix(it));
        let text = inner.unwrap_or(error);
        match RULES.iter().find(|(pattern, _)| starts_like(text, pattern)) {
            Some((_, cause)) => *cause,
            None if inner.is_some() => Self::Interrupted,
            None if exit_code.is_some() => Self::ExitCode,
            None => Self::Error,
        }
    }

    /// Returns why a job failed or was cancelled. While it is unfinished, returns why its last
    /// attempt failed.
    pub(crate) fn of_job(job: &JobView) -> Option<Self> {
        match job.status {
            Status::Completed => None,
            Status::Pending | Status::Running => {
                job.past.last().map(|past| Self::of(&past.error, past.exit_code))
            }
            Status::Failed | Status::Cancelled => {
                Some(Self::of(job.error.as_deref().unwrap_or_default(), job.exit_code))
            }
        }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::OutOfMemory => "out_of_memory",
            Self::Timeout => "timeout",
            Self::ExitCode => "exit_code",
            Self::Signal => "signal",
            Self::StartFailed => "start_failed",
            Self::WorkerLost => "worker_lost",
            Self::Interrupted => "interrupted",
            Self::Expired => "expired",
            Self::Prerequisite => "prerequisite",
            Self::Cancelled => "cancelled",
            Self::Error => "error",
        }
    }
}

fn starts_like(text: &str, pattern: &str) -> bool {
    let mut parts = pattern.split('*');
    let rest = parts.next().and_then(|start| text.strip_prefix(start));
    rest.and_then(|rest| parts.try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The Python package's tests read the same file.
    const SAMPLES: &str = include_str!("../../../tests/support/causes.txt");

    #[test]
    fn stored_errors_have_their_causes() {
        for line in SAMPLES.lines().filter(|line| !line.starts_with('#')) {
            let (cause, rest) = line.split_once(' ').unwrap();
            let (code, error) = rest.split_once(' ').unwrap();
            assert_eq!(Cause::of(error, code.parse().ok()).as_str(), cause, "{error}");
        }
        for (pattern, _) in RULES {
            let anywhere = format!("* {pattern}");
            assert!(SAMPLES.lines().any(|it| starts_like(it, &anywhere)), "{pattern}");
        }
    }
}

//! The attempt that this process belongs to, if it runs inside a job.

use std::time::Duration;

use crate::cli::support::exit::{Effect, Exit, Failure};
use crate::cli::support::session::{REQUEST_TIME, Session};
use crate::client::client::CallOptions;
use crate::jobs::job::{JobView, Status};
use crate::jobs::next_step::{AttemptNote, Note};
use crate::types::{Fence, JobId};
use crate::wire::message::Request;
use crate::worker::proc::{ENV_FENCE, ENV_JOB_ID};

/// Time limit for noting a wait.
const NOTE_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads the attempt from the environment. `subcommand` is used in the error.
pub(in crate::cli) fn attempt_from_env(subcommand: &str) -> Result<(JobId, Fence), Failure> {
    let job = parse_env_var(ENV_JOB_ID, subcommand, |text| text.parse().ok())?;
    Ok((job, parse_env_var(ENV_FENCE, subcommand, |text| text.parse().ok().map(Fence))?))
}

fn parse_env_var<T>(
    name: &str,
    subcommand: &str,
    parse: fn(&str) -> Option<T>,
) -> Result<T, Failure> {
    let text = std::env::var(name).map_err(|_unset| {
        Failure::usage(format!(
            "{name} is not set: raftq {subcommand} is for commands that run as a job"
        ))
    })?;
    parse(&text).ok_or_else(|| Failure::usage(format!("invalid {name}: {text:?}")))
}

/// Leaves a note that decides what happens after this attempt, and waits out an outage.
pub(in crate::cli) fn send_attempt_note_with_retries(
    note: AttemptNote,
    session: &Session,
) -> Result<(), Failure> {
    let options = CallOptions::timeout(session.limit().unwrap_or(REQUEST_TIME));
    let send = || session.client().call(Request::NoteAttempt(note), options.clone());
    session.told(session.retry_until_outcome_known(send), Effect::Writes).map(drop)
}

/// Tells the cluster when this attempt holds its slot while waiting for a pending job, so that
/// `raftq why` can explain a deadlock. The wait does not depend on the note, so errors are ignored.
pub(super) struct WaitReporter {
    /// `None` outside a job, and once the cluster has rejected a note.
    attempt: Option<(JobId, Fence)>,
    noted: Option<JobId>,
}

impl WaitReporter {
    pub(super) fn new() -> Self {
        Self { attempt: attempt_from_env("wait").ok(), noted: None }
    }

    /// Returns the note to send after a poll, if any. An earlier note stays valid while its job is
    /// unfinished.
    pub(super) fn next_awaited_job_note<'a>(
        &self,
        jobs: impl Iterator<Item = &'a JobView> + Clone,
    ) -> Option<AttemptNote> {
        let (job, fence) = self.attempt?;
        if jobs.clone().any(|it| Some(it.id) == self.noted && !it.status.is_final()) {
            return None;
        }
        // The last job is likely to finish last, so it needs the fewest notes.
        let awaited = jobs.filter(|it| it.status == Status::Pending).last()?;
        Some(AttemptNote::new(job, fence, Note::Awaits(awaited.id)))
    }

    pub(super) fn send_awaited_job_note(&mut self, note: AttemptNote, session: &Session) {
        match (session.send_attempt_note(note, Some(NOTE_TIMEOUT)), note.note) {
            (Ok(()), Note::Awaits(id)) => self.noted = Some(id),
            (Err(failure), _) if matches!(failure.exit, Exit::Unknown | Exit::Unreachable) => {}
            _ => self.attempt = None,
        }
    }
}

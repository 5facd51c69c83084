//! The outage policy of subcommands that run inside a job.
//!
//! They wait for the cluster, unless `--timeout` is set. The attempt's lease bounds the wait,
//! because the worker stops the job when it expires. Only `progress` does not wait: it is advisory.

use std::cell::OnceCell;
use std::time::Duration;

use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::narrate;
use crate::cli::support::session::{REQUEST_TIME, Session};
use crate::client::call::decisions::SUBMIT_RETRY_TIMEOUT;
use crate::client::client::CallOptions;
use crate::client::error::Error;
use crate::phrases::TLS_FAILURE;
use crate::types::JobId;
use crate::wire::message::{Code, Request};
use crate::worker::proc::ENV_IS_CHILD;

/// The pause before a request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A write with an unknown outcome is repeated for this long, so that its last try ends while the
/// cluster still recognizes a duplicate.
const UNKNOWN_RETRY_TIMEOUT: Duration =
    SUBMIT_RETRY_TIMEOUT.saturating_sub(REQUEST_TIME).saturating_sub(RETRY_PAUSE);

/// The timeout of an advisory request. It outlasts an election.
const ADVISORY_TIMEOUT: Duration = Duration::from_secs(2);

/// A worker learns of a cancel from its next heartbeat, or else loses its lease within this time.
const STOP_SIGNAL_WAIT: Duration = Duration::from_secs(3);

/// Keeps a rejection from a cancelled child until its worker has signalled it. A script that
/// ignored the error and exited with 0 before that would complete its job without having done the
/// work.
fn await_stop_if_cancelled_child(error: &Error) {
    let is_stale = error.refusal().is_some_and(|it| it.code == Code::StaleFence);
    if is_stale && std::env::var_os(ENV_IS_CHILD).is_some() {
        std::thread::sleep(STOP_SIGNAL_WAIT);
    }
}

fn is_retryable_or_indefinite(error: &Error) -> bool {
    error.is_retryable() || !error.is_definite()
}

/// A full queue or a wrong certificate is no outage. The worker would keep renewing the lease, so
/// nothing would bound the wait.
fn is_outage(error: &Error) -> bool {
    is_retryable_or_indefinite(error)
        && error.refusal().is_none_or(|no| no.code != Code::ResourceExhausted)
        && error.story().is_none_or(|story| !TLS_FAILURE.occurs_in(&story.last))
}

fn retry_while<T>(
    is_temporary: impl Fn(&Error) -> bool,
    mut request: impl FnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    let mut has_warned = false;
    loop {
        match request() {
            Err(error) if is_temporary(&error) => {
                if !std::mem::replace(&mut has_warned, true) {
                    narrate(&format!("raftq: waiting for the cluster: {error}"));
                }
                std::thread::sleep(RETRY_PAUSE);
            }
            decided => return decided,
        }
    }
}

impl Session {
    /// Repeats a request of the running attempt until the cluster decides it. The fence makes such
    /// a request idempotent.
    pub(in crate::cli) fn retry_until_outcome_known<T>(
        &self,
        request: impl FnMut() -> Result<T, Error>,
    ) -> Result<T, Error> {
        retry_while(|error| self.timeout.is_none() && is_retryable_or_indefinite(error), request)
            .inspect_err(await_stop_if_cancelled_child)
    }

    /// Makes the requests about other jobs wait out outages, if this process runs inside `job`.
    pub(in crate::cli) fn with_enclosing_job(self, job: Option<JobId>) -> Self {
        Self { own_job: job.filter(|_| self.timeout.is_none()), ..self }
    }

    /// Sends an idempotent request. Inside a job, repeats it for as long as an outage lasts.
    pub(in crate::cli) fn retry_on_outage_if_inside_job<I: Clone, T>(
        &self,
        input: I,
        mut request: impl FnMut(I) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if self.own_job.is_none() {
            return request(input);
        }
        let unknown = OnceCell::<(Error, Deadline)>::new();
        let result = retry_while(
            |error| is_outage(error) && unknown.get().is_none_or(|(_, end)| !end.has_passed()),
            || {
                let end = Deadline::after(Some(UNKNOWN_RETRY_TIMEOUT));
                request(input.clone()).inspect_err(|error| {
                    if !error.is_definite() {
                        unknown.get_or_init(|| (error.clone(), end));
                    }
                })
            },
        );
        // A later failure does not show that the earlier try had no effect.
        result.map_err(|error| unknown.into_inner().map_or(error, |(earlier, _)| earlier))
    }

    /// Inside a job, waits until a leader responds, so that no write is sent into an outage. Any
    /// response will do, so the credentials need no right to read the job.
    pub(in crate::cli) fn await_leader_if_inside_job(&self) {
        if let Some(own) = self.own_job {
            let _is_readable = self.get(own).is_ok();
        }
    }

    /// Sends a request that the job can do without. Fails only if the cluster rejects it.
    pub(in crate::cli) fn send_best_effort(&self, request: Request) -> Result<(), Error> {
        let options = CallOptions::timeout(self.timeout.unwrap_or(ADVISORY_TIMEOUT));
        match self.client.call(request, options) {
            Err(error) if is_retryable_or_indefinite(&error) => {
                narrate(&format!("raftq: continuing without the cluster: {error}"));
                Ok(())
            }
            decided => decided.map(drop).inspect_err(await_stop_if_cancelled_child),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::support::addresses::{Origin, Target};
    use crate::client::error::Story;
    use crate::wire::message::Refusal;

    /// Returns the result of a request whose tries fail with `errors`, and then succeed.
    fn outcome(job: Option<JobId>, timeout: Option<Duration>, errors: &[Error]) -> Option<Error> {
        let target = Target { addrs: vec!["127.0.0.1:1".into()], origin: Origin::Given };
        let session = Session::open(target, timeout, false).unwrap().with_enclosing_job(job);
        let mut errors = errors.iter().cloned();
        session.retry_on_outage_if_inside_job((), |()| errors.next().map_or(Ok(()), Err)).err()
    }

    #[test]
    fn only_outages_are_retried_and_unknown_outcomes_are_preserved() {
        let (job, story) = (Some(JobId::default()), Box::<Story>::default);
        let outage = [Error::Unknown(story()), Error::NoLeader(story()), Error::Timeout(story())];
        let unknown = Some(Error::Unknown(story()));
        assert_eq!(outcome(job, None, &outage), None);
        assert_eq!(outcome(None, None, &outage), unknown);
        assert_eq!(outcome(job, Some(REQUEST_TIME), &outage), unknown);
        let refused = |refusal| Error::Refused { refusal: Box::new(refusal), story: story() };
        for error in [
            refused(Refusal::new(Code::ResourceExhausted, "the queue is full")),
            refused(Refusal::not_found("no such job")),
            Error::Unreachable(Box::new(Story {
                last: TLS_FAILURE.to_string(),
                ..Story::default()
            })),
        ] {
            assert_eq!(outcome(job, None, &[Error::Unknown(story()), error.clone()]), unknown);
            assert_eq!(outcome(job, None, &[Error::NoLeader(story()), error.clone()]), Some(error));
        }
    }
}

//! The outage policy of subcommands that run inside a job.
//!
//! They wait for the cluster, unless `--timeout` is set. The attempt's lease bounds the wait,
//! because the worker stops the job when it expires. Only `progress` does not wait: it is advisory.

use std::time::Duration;

use crate::cli::support::exit::narrate;
use crate::cli::support::session::Session;
use crate::client::client::CallOptions;
use crate::client::error::Error;
use crate::types::JobId;
use crate::wire::message::Request;

/// The pause before a request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The timeout of an advisory request. It outlasts an election.
const ADVISORY_TIME: Duration = Duration::from_secs(2);

fn is_undecided(error: &Error) -> bool {
    error.is_retryable() || !error.is_definite()
}

impl Session {
    /// Repeats an idempotent request until the cluster decides it.
    pub(in crate::cli) fn until_decided<T>(
        &self,
        mut request: impl FnMut() -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut has_warned = false;
        loop {
            match request() {
                Err(error) if self.timeout.is_none() && is_undecided(&error) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        narrate(&format!("raftq: waiting for the cluster: {error}"));
                    }
                    std::thread::sleep(RETRY_PAUSE);
                }
                decided => return decided,
            }
        }
    }

    /// Waits until a leader responds, for a subcommand whose own requests cannot be repeated
    /// without limit. Any response will do, so the credentials need no right to read the job.
    pub(in crate::cli) fn await_leader(&self, own: JobId) {
        if self.timeout.is_none() {
            self.was_answered.set(self.until_decided(|| self.client.get(own)).is_ok());
        }
    }

    /// Sends a request that the job can do without. Fails only if the cluster rejects it.
    pub(in crate::cli) fn advise(&self, request: Request) -> Result<(), Error> {
        let options = CallOptions::timeout(self.timeout.unwrap_or(ADVISORY_TIME));
        match self.client.call(request, options) {
            Err(error) if is_undecided(&error) => {
                narrate(&format!("raftq: continuing without the cluster: {error}"));
                Ok(())
            }
            decided => decided.map(drop),
        }
    }
}

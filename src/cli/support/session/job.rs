//! The session of a command that runs with a job token (`node --run-as`).

use std::cell::Cell;
use std::env;
use std::time::Duration;

use crate::cli::support::addresses::{Origin, Target};
use crate::cli::support::exit::Exit;
use crate::cli::support::session::{AGENT, REQUEST_TIME, Session};
use crate::client::client::Client;
use crate::net::auth::job_token::{ADDR_VARIABLE, TOKEN_VARIABLE};
use crate::types::JobId;

impl Session {
    /// Opens a session with the token of the job that is running this process. Returns `None` if
    /// there is no job token, or if the token cannot read every job in `ids`. See
    /// [`Session::with_enclosing_job`] for `waiting_job`.
    pub(in crate::cli) fn with_job_token(
        ids: &[JobId],
        waiting_job: Option<JobId>,
        timeout: Option<Duration>,
        json: bool,
    ) -> Option<Self> {
        let (token, addr) = (env::var(TOKEN_VARIABLE).ok()?, env::var(ADDR_VARIABLE).ok()?);
        let client = Client::builder()
            .seeds([addr.clone()])
            .token(token)
            .request_timeout(timeout.unwrap_or(REQUEST_TIME))
            .name(AGENT)
            .build()
            .ok()?;
        let target = Target { addrs: vec![addr], origin: Origin::Given };
        let (client, has_response) = (client.into(), Cell::new(false));
        let session = Self { client, target, timeout, json, has_response, own_job: None };
        let session = session.with_enclosing_job(waiting_job);
        (!session.is_any_read_denied(ids)).then_some(session)
    }

    /// Returns whether this session is denied read access to any of these jobs.
    pub(in crate::cli) fn is_any_read_denied(&self, ids: &[JobId]) -> bool {
        let is_denied = |id: &JobId| self.get(*id).is_err_and(|no| no.exit == Exit::Denied);
        ids.iter().any(is_denied)
    }
}

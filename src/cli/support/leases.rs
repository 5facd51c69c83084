//! Reads leases for the subcommands that show jobs and workers.

use std::time::Duration;

use crate::cli::support::exit::Failure;
use crate::cli::support::read_options::unexpected_reply_error;
use crate::cli::support::session::Session;
use crate::client::client::CallOptions;
use crate::client::leases::Leases;
use crate::jobs::lease::Lease;
use crate::types::{JobId, WorkerId};
use crate::wire::message::{Reply, Request};

/// Timeout for a lookup that only improves a notice.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the worker from which a job's attempt is detached, if that can be found out quickly.
pub(in crate::cli) fn detached_attempt_worker(job: JobId, session: &Session) -> Option<WorkerId> {
    let read = Request::ListLeases { job: Some(job), worker: None };
    let reply = session.client().call(read, CallOptions::timeout(LOOKUP_TIMEOUT)).ok()?;
    let Reply::Leases { attempts, .. } = reply else { return None };
    attempts.into_iter().find(|it| it.detached_ms.is_some()).map(|it| it.worker)
}

/// Returns the cluster's default lease.
pub(in crate::cli) fn fetch_default_lease(session: &Session) -> Result<Lease, Failure> {
    // Naming a job keeps the response small.
    let read = Request::ListLeases { job: Some(JobId::default()), worker: None };
    let (reply, _) = session.read(read, None)?;
    let Reply::Leases { default, .. } = reply else { return Err(unexpected_reply_error(&reply)) };
    Ok(default)
}

/// Lists the leased attempts of one worker or of all.
pub(in crate::cli) fn fetch_leases(
    worker: Option<&WorkerId>,
    session: &Session,
) -> Result<Leases, Failure> {
    let read = Request::ListLeases { job: None, worker: worker.cloned() };
    let (reply, _) = session.read(read, None)?;
    let Reply::Leases { default, attempts, more } = reply else {
        return Err(unexpected_reply_error(&reply));
    };
    Ok(Leases { default, attempts, more })
}

//! Reads leases for the subcommands that show jobs and workers.

use crate::cli::support::exit::Failure;
use crate::cli::support::read_options::ReadArgs;
use crate::cli::support::session::Session;
use crate::client::leases::Leases;
use crate::format::lease::AttemptLeaseShape;
use crate::jobs::job::{JobView, Status};
use crate::jobs::lease::Lease;
use crate::types::{JobId, Level, WorkerId};
use crate::wire::message::{Reply, Request};

/// Returns whether the cluster can have leases. The session must have sent a request already.
fn are_supported(session: &Session) -> bool {
    session.async_client().has_seen_level(Level::RESILIENCE)
}

/// Returns the lease of a job's running attempt. The job is still worth showing if this fails, as
/// it does with a job token.
pub(in crate::cli) fn of_job(
    job: &JobView,
    reads: ReadArgs,
    session: &Session,
) -> Option<AttemptLeaseShape> {
    if job.status != Status::Running || !are_supported(session) {
        return None;
    }
    let reads = ReadArgs { show_index: false, ..reads };
    AttemptLeaseShape::of(job, &reads.why_in_detail(job.id, session).ok()?)
}

/// Returns the cluster's default lease.
pub(in crate::cli) fn default(session: &Session) -> Result<Lease, Failure> {
    // Naming a job keeps the response small.
    let read = Request::ListLeases { job: Some(JobId::default()), worker: None };
    let Some(Reply::Leases { default, .. }) = session.read_if_supported(read, None)? else {
        return Ok(Lease::SHORTEST);
    };
    Ok(default)
}

/// Lists the leased attempts of one worker or of all. Returns `None` if the cluster has no leases.
pub(in crate::cli) fn list(
    worker: Option<&WorkerId>,
    session: &Session,
) -> Result<Option<Leases>, Failure> {
    if !are_supported(session) {
        return Ok(None);
    }
    let read = Request::ListLeases { job: None, worker: worker.cloned() };
    let Some(Reply::Leases { default, attempts, more }) = session.read_if_supported(read, None)?
    else {
        return Ok(None);
    };
    Ok(Some(Leases { default, attempts, more }))
}

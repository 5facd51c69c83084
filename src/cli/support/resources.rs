//! Reads the usage of jobs and the resources of workers, where the cluster has them.

use std::collections::BTreeMap;

use crate::cli::support::exit::Failure;
use crate::cli::support::leases::are_supported;
use crate::cli::support::read_options::ReadArgs;
use crate::cli::support::session::Session;
use crate::collections::CollectExt;
use crate::jobs::job::JobView;
use crate::jobs::resources::{JobUsage, WorkerResources};
use crate::types::WorkerId;
use crate::wire::message::{Reply, Request};
use crate::wire::reads::Consistency;

/// Returns what a job has used, which can be read only from the current state. The job is still
/// worth showing if this fails, as it does with a job token.
pub(in crate::cli) fn usage_of(
    job: &JobView,
    reads: ReadArgs,
    session: &Session,
) -> Option<JobUsage> {
    let is_current = reads.consistency().is_none_or(|it| it == Consistency::Linearizable);
    if job.fence.is_none() || !is_current || !are_supported(session) {
        return None;
    }
    let reply = session.read_if_supported(Request::GetUsage { id: job.id }, None).ok()??;
    if let Reply::Usage(usage) = reply { Some(*usage) } else { None }
}

/// Returns the resources of the live workers that have any.
pub(in crate::cli) fn of_workers(
    session: &Session,
) -> Result<BTreeMap<WorkerId, WorkerResources>, Failure> {
    let read = are_supported(session).then_some(Request::ListResources { worker: None });
    let reply = read.map(|read| session.read_if_supported(read, None)).transpose()?.flatten();
    let Some(Reply::Resources(all)) = reply else { return Ok(BTreeMap::new()) };
    Ok(all.into_iter().map(|it| (it.worker.clone(), it)).collect_map())
}

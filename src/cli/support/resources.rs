//! Reads the resources of workers, where the cluster has them.

use std::collections::BTreeMap;

use crate::cli::support::exit::Failure;
use crate::cli::support::leases::cluster_supports_leases;
use crate::cli::support::session::Session;
use crate::collections::CollectExt;
use crate::jobs::resources::WorkerResources;
use crate::types::WorkerId;
use crate::wire::message::{Reply, Request};

/// Returns the resources of the live workers that have any.
pub(in crate::cli) fn fetch_worker_resources(
    session: &Session,
) -> Result<BTreeMap<WorkerId, WorkerResources>, Failure> {
    let read = cluster_supports_leases(session).then_some(Request::ListResources { worker: None });
    let reply = read.map(|read| session.read_if_supported(read, None)).transpose()?.flatten();
    let Some(Reply::Resources(all)) = reply else { return Ok(BTreeMap::new()) };
    Ok(all.into_iter().map(|it| (it.worker.clone(), it)).collect_map())
}

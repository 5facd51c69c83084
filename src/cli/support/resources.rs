//! Reads the resources of workers.

use std::collections::BTreeMap;

use crate::cli::support::exit::Failure;
use crate::cli::support::read_options::unexpected_reply_error;
use crate::cli::support::session::Session;
use crate::collections::CollectExt;
use crate::jobs::resources::WorkerResources;
use crate::types::WorkerId;
use crate::wire::message::{Reply, Request};

/// Returns the resources of the live workers that have any.
pub(in crate::cli) fn fetch_worker_resources(
    session: &Session,
) -> Result<BTreeMap<WorkerId, WorkerResources>, Failure> {
    let (reply, _) = session.read(Request::ListResources { worker: None }, None)?;
    let Reply::Resources(all) = reply else { return Err(unexpected_reply_error(&reply)) };
    Ok(all.into_iter().map(|it| (it.worker.clone(), it)).collect_map())
}

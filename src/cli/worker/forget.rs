//! `worker forget`: expires the leases of a worker whose host is known to be dead.

use clap::Args;
use serde::Serialize;

use crate::cli::support::exit::{Effect, Exit, Outcome};
use crate::cli::support::output::Out;
use crate::cli::support::session::Session;
use crate::tasks;
use crate::types::WorkerId;

const DETAILS: &str = "\
Use this only for a host that is known to be dead. If the host is only disconnected, its jobs keep \
running there while they are restarted elsewhere.

Each attempt ends as if its lease had expired: the job is retried if it has attempts left, and an \
--at-most-once job fails. Exit codes: 1 if the worker is live, 3 if there is no such worker.";

/// Options of `worker forget`.
#[derive(Clone, Debug, Args)]
#[command(after_help = DETAILS)]
pub(super) struct ForgetArgs {
    /// The worker's name (node 2's worker is node-2).
    #[arg(value_name = "NAME")]
    pub(super) worker: WorkerId,
}

/// The JSON output.
#[derive(Debug, Serialize)]
struct Forgotten<'a> {
    worker: &'a str,
    attempts: u64,
}

pub(super) fn run(worker: &WorkerId, session: &Session, out: &mut Out) -> Outcome {
    let forgotten = tasks::block_on(session.async_client().forget_worker(worker.clone()));
    let attempts = session.told(forgotten, Effect::Writes)?;
    if session.json() {
        out.json(&Forgotten { worker: worker.as_str(), attempts })?;
    } else {
        let noun = if attempts == 1 { "attempt" } else { "attempts" };
        out.line(&format!("{worker}  {attempts} {noun} ended"))?;
    }
    out.flush().map(|()| Exit::Ok)
}

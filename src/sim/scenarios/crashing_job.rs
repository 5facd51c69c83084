//! Runs a job that kills its guard on every attempt, until it is on probation beside another job.
//!
//! `checks/worker_conduct.rs` checks that the other job does not pay for that crash. The worker
//! has no long leases, because otherwise the cluster assigns the blame.

use crate::jobs::options::Options;
use crate::jobs::queue_rules::{QueueChange, Rate};
use crate::sim::actors::Actors;
use crate::sim::actors::guard::Script;
use crate::sim::scenarios::{BUILT_IN_WORKER, Scenario, queue_name};
use crate::sim::violation::Violation;
use crate::wire::message::Request;
use crate::worker::supervisor::probation::DEATHS_MIN;

/// The interval between the attempts of the crashing job. The other job starts in between.
const INTERVAL_MS: u64 = 1_000;

/// The other job outlasts the pause before a probation.
const NEIGHBOUR_MS: u64 = 10_000;

pub(super) fn run(scenario: &mut Scenario) -> Result<(), Violation> {
    // Only a built-in worker learns of a job's earlier crashes.
    let (workers, nodes) = ([BUILT_IN_WORKER], scenario.world.plan.nodes);
    scenario.world.actors =
        Actors::with_workers(&workers, &mut scenario.rng, nodes).without_long_leases();
    scenario.wait_for_workers(&workers)?;
    let change = QueueChange::Rate(Some(Rate { count: 1, per_ms: INTERVAL_MS }));
    scenario.call_leader(Request::ChangeQueue { queue: queue_name("crashing"), change })?;
    let script = Script { runs_ms: scenario.rng.u64(1..INTERVAL_MS / 4), kills_guard: true };
    let options = Options { retries: DEATHS_MIN, ..Options::default() };
    let crashing = scenario.submit("crashing", script.to_body(), options)?;
    for attempt in [DEATHS_MIN, DEATHS_MIN + 1] {
        scenario.wait_until("a job that kills its guard to use up an attempt", &|machine| {
            machine.job(crashing).is_some_and(|it| it.attempt > attempt || it.status.is_final())
        })?;
        if attempt == DEATHS_MIN {
            scenario.submit_sleep("neighbour", NEIGHBOUR_MS, Options::default())?;
        }
    }
    Ok(())
}

//! Gives workers of quick handlers a backlog, in which a few jobs cannot be fetched ahead.
//!
//! `checks/resources.rs` checks what goes ahead, and `checks/reference.rs` that it was in turn.

use crate::jobs::job::{Body, NewJob};
use crate::jobs::options::{Options, Setup};
use crate::sim::actors::Actors;
use crate::sim::actors::resources::with_slots_and_needs;
use crate::sim::scenarios::Scenario;
use crate::sim::violation::Violation;
use crate::wire::message::Request;

/// Both serve the queue of short jobs, and the first fits every job.
const WORKERS: [u64; 2] = [1, 4];

const REQUESTS: usize = 40;
const JOBS_PER_REQUEST: usize = 6;

pub(super) fn run(scenario: &mut Scenario) -> Result<(), Violation> {
    let actors = Actors::with_workers(&WORKERS, &mut scenario.rng, scenario.world.plan.nodes);
    scenario.world.actors = actors.with_quick_handlers();
    scenario.wait_for_workers(&WORKERS)?;
    scenario.send_random_requests(REQUESTS, &mut |scenario| {
        Some(Request::SubmitBatch((0..JOBS_PER_REQUEST).map(|_| random_job(scenario)).collect()))
    })
}

fn random_job(scenario: &mut Scenario) -> NewJob {
    let plain = Options::default();
    let options = match scenario.rng.u32(0..60) {
        0 => Options { setup: Setup { at_most_once: true, ..Setup::default() }.shared(), ..plain },
        1 => with_slots_and_needs(plain, Some(2), &[]),
        2 => with_slots_and_needs(plain, None, &[("gpu", 1)]),
        3 | 4 => Options { priority: 9, ..plain },
        5..10 => Options { retries: 2, backoff_ms: 10, ..plain },
        _ => plain,
    };
    NewJob { body: Body::Payload("quick".into()), ..scenario.new_short_job(options) }
}

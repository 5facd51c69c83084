//! Keeps a large job waiting for a worker with free slots, while small jobs compete for them.
//!
//! `checks/resources.rs` checks that the small jobs do not keep passing the large one.

use crate::jobs::job::Status;
use crate::jobs::options::Options;
use crate::sim::actors::resources::{
    LARGE_SLOTS, with_largest_resource_request, with_slots_and_needs,
};
use crate::sim::actors::worker::name;
use crate::sim::history::generate::tagged;
use crate::sim::scenarios::{BUILT_IN_WORKER, LARGE_WORKER, Scenario};
use crate::sim::violation::Violation;
use crate::types::JobId;
use crate::wire::message::Request;

/// How long the large job must wait.
const WAIT_MS: u64 = 3_000;

/// The range of a small job's duration, and of the pause after each request.
const SHORT_MS: std::ops::Range<u64> = 5..60;

pub(super) fn run(scenario: &mut Scenario) -> Result<(), Violation> {
    // With a second worker, the small jobs of the large job's queue keep starting. Without one, the
    // reserved worker is the best choice for every new job.
    let workers: &[u64] =
        if scenario.rng.bool() { &[LARGE_WORKER, BUILT_IN_WORKER] } else { &[LARGE_WORKER] };
    scenario.start(workers)?;
    let worker = scenario.world.leader_machine().and_then(|it| it.worker(&name(LARGE_WORKER)));
    let slots = worker.ok_or("the large worker is missing; expected it to be registered")?.slots;
    // This job leaves the large job one slot short.
    let blocker =
        with_slots_and_needs(Options::default(), Some(slots + 1 - LARGE_SLOTS), &[("gpu", 1)]);
    scenario.submit_sleep("large", WAIT_MS, blocker)?;
    scenario.submit_sleep(
        "large",
        SHORT_MS.end,
        with_largest_resource_request(Options::default()),
    )?;
    let (end, mut only_job) = (scenario.world.now + WAIT_MS, None);
    while scenario.world.now < end {
        let ms = scenario.rng.u64(SHORT_MS);
        match scenario.rng.u32(0..4) {
            0 => _ = scenario.submit_sleep("large", ms, Options::default())?,
            1 => {
                let for_large_worker = Options { tags: tagged(), ..Options::default() };
                scenario.submit_sleep("tagged", ms, for_large_worker)?;
            }
            _ => {
                // The leader can assign a job with its submit only if its queue has no backlog.
                let machine = scenario.world.leader_machine();
                let is_pending = |id: &JobId| {
                    machine.is_some_and(|it| it.status_of(*id) == Some(Status::Pending))
                };
                if let Some(id) = only_job.filter(is_pending) {
                    scenario.call_leader(Request::CancelJobs { ids: vec![id] })?;
                }
                only_job = Some(scenario.submit_sleep("idle", ms, Options::default())?);
            }
        }
        scenario.world.run_for(scenario.rng.u64(SHORT_MS))?;
    }
    // The large job starts, and the backlog follows.
    scenario.world.run_for(WAIT_MS / 3)
}

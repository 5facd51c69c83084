//! Checks that a large job starts, although the worker that lacks least runs a job that never ends.
//!
//! Short jobs keep the other worker busy, so that worker empties only if it is reserved too.

use crate::jobs::job::Status;
use crate::jobs::options::Options;
use crate::jobs::resources::MEMORY;
use crate::queue::index::workers::WorkerState;
use crate::queue::scheduler::BLOCKER_AGE_MS_MIN;
use crate::sim::actors::resources::with_slots_and_needs;
use crate::sim::actors::worker::name;
use crate::sim::scenarios::{BUILT_IN_WORKER, DEADLINE_MS, LARGE_WORKER, Scenario};
use crate::sim::violation::Violation;

const WORKERS: [u64; 2] = [LARGE_WORKER, BUILT_IN_WORKER];

const ENDLESS_MS: u64 = 3_600_000;

/// The first short job lasts until others are waiting.
const FIRST_MS: u64 = 1_000;

/// The range of a short job's duration.
const SHORT_MS: std::ops::Range<u64> = 150..450;

/// The large job must start once both workers have accepted jobs for this long.
const WAIT_MS_MAX: u64 = BLOCKER_AGE_MS_MIN + 4_000;

/// How many short jobs are kept waiting.
const BACKLOG: u64 = 5;

fn options_with_memory_mib(mib: u64) -> Options {
    with_slots_and_needs(Options::default(), None, &[(MEMORY, mib << 20)])
}

pub(super) fn run(scenario: &mut Scenario) -> Result<(), Violation> {
    scenario.start(&WORKERS)?;
    let machine = scenario.world.leader_machine();
    if !machine.is_some_and(|it| it.worker_supports_leases(&name(BUILT_IN_WORKER))) {
        // A released worker declares no resources.
        return Ok(());
    }
    // The workers have 8 and 4 GiB. This job leaves the first one a quarter short of the large job.
    let endless = scenario.submit_sleep("large", ENDLESS_MS, options_with_memory_mib(5120))?;
    scenario.wait_until("the endless job to start", &|machine| {
        machine.status_of(endless) == Some(Status::Running)
    })?;
    // This job goes to the idle worker, which then lacks more than a quarter.
    scenario.submit_sleep("large", FIRST_MS, options_with_memory_mib(1300))?;
    let large = scenario.submit_sleep("large", SHORT_MS.start, options_with_memory_mib(4096))?;
    let latest = scenario.world.now + DEADLINE_MS;
    let mut deadline = scenario.world.now + WAIT_MS_MAX;
    loop {
        let machine = scenario.world.leader_machine().ok_or("there is no leader; expected one")?;
        if machine.status_of(large) != Some(Status::Pending) {
            return Ok(());
        }
        // Simulated workers restart at random, even without faults.
        let accepts_jobs = |number: &u64| {
            let worker = machine.worker(&name(*number));
            worker.is_some_and(|it| it.state == WorkerState::Live && it.intake.is_open())
        };
        if !WORKERS.iter().all(accepts_jobs) {
            deadline = latest.min(scenario.world.now + WAIT_MS_MAX);
        }
        if machine.counts().pending < BACKLOG {
            let ms = scenario.rng.u64(SHORT_MS);
            scenario.submit_sleep("large", ms, options_with_memory_mib(1300))?;
        }
        scenario.advance_or_time_out(deadline, "a large job to start despite an endless job")?;
    }
}

//! Makes running jobs wait, and sends signals before, during and after their waits.
//!
//! An attempt runs on after its wait opens, and then succeeds, fails or loses its worker.
//! `checks/signals.rs` checks that each wait has one outcome, and that no wake-up is lost.

use crate::jobs::job::Status;
use crate::jobs::job::signals::WaitRequest;
use crate::jobs::options::Options;
use crate::sim::scenarios::{BUILT_IN_WORKER, LARGE_WORKER, Scenario};
use crate::sim::violation::Violation;
use crate::types::{JobId, Level};
use crate::wire::message::Request;

const REQUESTS: usize = 300;

/// Requests concern only this many of the latest jobs, so that they often coincide.
const RECENT_JOBS: usize = 3;

const SLEEP: &str = "nap";

pub(super) fn run(scenario: &mut Scenario) -> Result<(), Violation> {
    scenario.start(Level::NEWEST, &[LARGE_WORKER, BUILT_IN_WORKER])?;
    let mut jobs = Vec::new();
    scenario.send_random_requests(REQUESTS, &mut |scenario| {
        if scenario.rng.u32(0..8) > 0 {
            return random_request(scenario, jobs.rchunks(RECENT_JOBS).next()?);
        }
        let retries = scenario.rng.u32(0..2);
        let job = scenario.new_short_job(Options { retries, backoff_ms: 50, ..Options::default() });
        jobs.push(job.id);
        Some(Request::SubmitJob(job))
    })
}

fn random_request(scenario: &mut Scenario, jobs: &[JobId]) -> Option<Request> {
    let (rng, machine) = (&mut scenario.rng, scenario.world.leader_machine()?);
    let (id, name) = (*rng.choice(jobs)?, rng.choice(["approval", SLEEP])?);
    Some(match rng.u32(0..24) {
        0 => Request::CancelJobs { ids: vec![id] },
        1 => Request::RetryJobs { ids: jobs.to_vec() },
        2 => Request::RestartJobs { ids: vec![id], ignore_after: false },
        3 => Request::RunNow { ids: vec![id] },
        4..14 => {
            let value = if rng.bool() { "yes" } else { "no" };
            Request::SendSignal { id, name: name.into(), value: value.into(), json: false }
        }
        _ => {
            let mut known = jobs.iter().rev().filter_map(|id| machine.job(*id));
            let job = known.find(|job| job.status == Status::Running)?;
            Request::WaitForSignal(Box::new(WaitRequest {
                job: job.id,
                fence: job.fence()?,
                name: name.into(),
                timeout_ms: rng.choice([0, 30, 150, 600, 1500])?,
                sleep: name == SLEEP,
                stop: rng.u32(0..4) == 0,
                call: rng.u64(1..3),
            }))
        }
    })
}

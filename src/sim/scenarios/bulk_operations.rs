//! Cancels and retries jobs that depend on each other or share a unique key, in bulk operations.
//!
//! Related jobs fall into different requests and different entries of one operation.
//! `checks/bulk.rs` compares each result with that of a single entry.

use bytes::Bytes;

use crate::jobs::bulk::Action;
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::job::Body;
use crate::jobs::options::Options;
use crate::sim::actors::bulk::requests_to_stage_and_run;
use crate::sim::scenarios::Scenario;
use crate::sim::violation::Violation;
use crate::types::{JobId, UniqueKey};
use crate::wire::message::Request;

const JOBS: usize = 16;

pub(super) const ACTIONS: [Action; 6] = [
    Action::Cancel,
    Action::Retry,
    Action::Cancel,
    Action::RetryIgnoringAfter,
    Action::Cancel,
    Action::Retry,
];

pub(super) fn run(scenario: &mut Scenario) -> Result<(), Violation> {
    // Without workers, only the operations change the jobs.
    scenario.start(&[])?;
    let mut ids = Vec::new();
    for _ in 0..JOBS {
        ids.push(submit_random_job(scenario, &ids)?);
    }
    for action in ACTIONS {
        scenario.rng.shuffle(&mut ids);
        let (chosen, _) = ids.split_at(scenario.rng.usize(JOBS * 3 / 4..=JOBS));
        for request in requests_to_stage_and_run(action, chosen, &mut scenario.rng) {
            scenario.call_leader(request)?;
        }
        scenario.wait_until("the bulk operation to finish", &|machine| {
            machine.bulk_operations().running().next().is_none()
        })?;
    }
    Ok(())
}

/// Submits a job that may depend on an earlier one. A job with the unique key is cancelled at once,
/// so that later jobs can have the key too, and a retry must choose among them.
fn submit_random_job(scenario: &mut Scenario, earlier: &[JobId]) -> Result<JobId, Violation> {
    let rng = &mut scenario.rng;
    let has_key = rng.u32(0..4) == 0;
    let options = match rng.choice(earlier).filter(|_| rng.u32(0..4) > 0) {
        _ if has_key => Options { unique: UniqueKey::new("key").ok(), ..Options::default() },
        Some(prerequisite) => Options {
            after: JobIds::new([*prerequisite]),
            after_failed: rng.choice([AfterFailed::Fail, AfterFailed::Cancel, AfterFailed::Run]),
            ..Options::default()
        },
        None => Options::default(),
    };
    let id = scenario.submit("bulk", Body::Payload(Bytes::new()), options)?;
    if has_key {
        scenario.call_leader(Request::CancelJobs { ids: vec![id] })?;
    }
    Ok(id)
}

//! Runs an array whose elements exceed the retention limit, and a job that waits for the array.
//!
//! `checks/inputs.rs` checks that no element is purged before that job has finished.

use crate::jobs::dependencies::JobIds;
use crate::jobs::dependencies::array::element_id;
use crate::jobs::job::{NewJob, Status};
use crate::jobs::limits::LimitsChange;
use crate::jobs::options::{Options, Setup};
use crate::queue::machine::Machine;
use crate::sim::actors::guard::Script;
use crate::sim::scenarios::{LARGE_WORKER, Scenario, queue_name};
use crate::sim::violation::Violation;
use crate::types::JobId;
use crate::wire::message::Request;

const ELEMENT_MS: u64 = 10;

const MERGE_MS: u64 = 100;

/// A simulated command sometimes exits with 1, so the jobs may need several retries.
const ROUNDS_MAX: usize = 32;

pub(super) fn run(scenario: &mut Scenario) -> Result<(), Violation> {
    scenario.start(&[LARGE_WORKER])?;
    let finished_count_max = Some(scenario.rng.u64(0..2));
    let limits = LimitsChange { finished_count_max, ..LimitsChange::default() };
    scenario.call_leader(Request::ChangeLimits(limits))?;
    let size = scenario.rng.u32(3..8);
    let (array, merge) = submit_array_and_dependent(scenario, size)?;
    let elements: Vec<JobId> = (0..size).map(|at| element_id(array, at.into())).collect();
    let jobs = elements.iter().map(|id| NewJob {
        id: *id,
        queue: queue_name("b"),
        body: Script { runs_ms: ELEMENT_MS, kills_guard: false }.to_body(),
        options: Options::shared(Options { batch: Some(array), ..Options::default() }),
    });
    scenario.call_leader(Request::SubmitBatch(jobs.collect()))?;
    let status = |machine: &Machine, id| machine.job(id).map(|job| job.status);
    for _ in 0..ROUNDS_MAX {
        scenario.wait_until("the job after an array to finish", &|machine| {
            [array, merge].into_iter().all(|id| status(machine, id).is_none_or(Status::is_final))
        })?;
        let machine = scenario.world.leader_machine().ok_or("there is no leader; expected one")?;
        let jobs = elements.iter().copied().chain([merge]);
        let ids: Vec<_> = jobs.filter(|id| status(machine, *id) == Some(Status::Failed)).collect();
        if ids.is_empty() {
            return scenario.wait_until(
                "the elements to be purged after their reader finished",
                &|machine| {
                    status(machine, array) == Some(Status::Completed)
                        || elements.iter().filter_map(|id| machine.job(*id)).count() < 2
                },
            );
        }
        scenario.call_leader(Request::retrying(ids))?;
    }
    Err("the job after an array failed in every retry; expected it to complete".into())
}

/// Submits an array without its elements, and a dependent or a callback. Returns their ids.
fn submit_array_and_dependent(
    scenario: &mut Scenario,
    size: u32,
) -> Result<(JobId, JobId), Violation> {
    let hold = Options { hold: true, ..Options::default() };
    let is_batch = scenario.rng.bool();
    let batch = is_batch.then(|| scenario.submit_sleep("b", MERGE_MS, hold.clone())).transpose()?;
    let setup = Setup { array_size: Some(size), ..Setup::default() }.shared();
    let array = scenario.submit_sleep("b", ELEMENT_MS, Options { setup, batch, ..hold })?;
    let merge = match batch {
        Some(id) => scenario.call_leader(Request::CloseBatch { id }).map(|()| id)?,
        None => {
            let options = Options { after: JobIds::new([array]), ..Options::default() };
            scenario.submit_sleep("b", MERGE_MS, options)?
        }
    };
    Ok((array, merge))
}

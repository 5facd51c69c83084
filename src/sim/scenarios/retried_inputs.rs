//! Retries the input of a job that has saved steps, while that job is running or cancelled.
//!
//! `checks/stale_inputs.rs` checks that the job does not complete with those steps.

use crate::jobs::bulk::RetryMode;
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::job::{NewJob, Status};
use crate::jobs::options::Options;
use crate::queue::machine::Machine;
use crate::sim::actors::guard::Script;
use crate::sim::actors::{steps, workflows};
use crate::sim::scenarios::{LARGE_WORKER, Scenario, queue_name};
use crate::sim::violation::Violation;
use crate::types::JobId;
use crate::wire::message::Request;

/// The reader outlasts its first step, and a whole run of its input.
const READER_MS: u64 = 2_000;

const INPUT_MS: u64 = 200;

pub(super) fn run(scenario: &mut Scenario) -> Result<(), Violation> {
    scenario.start(&[LARGE_WORKER])?;
    let reader = workflows::workflow_job_id(scenario.world.now, steps::NUMBERS.start);
    let input = submit_input_and_dependent(scenario, reader)?;
    scenario.wait_until("a job to save a step", &|machine| {
        machine.job(reader).is_some_and(|job| job.has_checkpoints())
    })?;
    let mut ids = vec![input, reader];
    if scenario.rng.bool() {
        scenario.call_leader(Request::CancelJobs { ids: vec![reader] })?;
    }
    scenario.rng.shuffle(&mut ids);
    for part in ids.chunks(scenario.rng.usize(1..=2)) {
        scenario.call_leader(Request::retrying(part.to_vec()))?;
    }
    let is_final = |machine: &Machine, id| machine.status_of(id).is_some_and(Status::is_final);
    scenario.wait_until("the retried job to finish", &|machine| {
        is_final(machine, input) && is_final(machine, reader)
    })?;
    let before = scenario.world.leader_machine().and_then(|machine| machine.job(reader)?.fence());
    scenario.call_leader(Request::RetryJobs { ids: vec![reader], mode: RetryMode::RESTART })?;
    // A simulated command sometimes exits with 1. A job that the cluster stops has no exit code.
    scenario.wait_until("the restarted job to run to its end", &|machine| {
        machine.job(reader).is_some_and(|job| {
            let has_exited = job.ending.as_ref().is_some_and(|it| it.exit_code.is_some());
            job.status == Status::Completed || has_exited && job.fence() > before
        })
    })
}

/// Submits `reader` as a dependent or a callback, and returns its input, which is cancelled.
fn submit_input_and_dependent(scenario: &mut Scenario, reader: JobId) -> Result<JobId, Violation> {
    let submit_reader = |scenario: &mut Scenario, options| {
        let body = Script { runs_ms: READER_MS, kills_guard: false }.to_body();
        let options = Options::shared(options);
        scenario.call_leader(Request::SubmitJob(NewJob {
            id: reader,
            queue: queue_name("b"),
            body,
            options,
        }))
    };
    let is_batch = scenario.rng.bool();
    if is_batch {
        submit_reader(scenario, Options { hold: true, ..Options::default() })?;
    }
    let batch = is_batch.then_some(reader);
    let options = Options { delay_ms: Some(INPUT_MS), batch, ..Options::default() };
    let input = scenario.submit_sleep("b", INPUT_MS, options)?;
    scenario.call_leader(Request::CancelJobs { ids: vec![input] })?;
    if is_batch {
        scenario.call_leader(Request::CloseBatch { id: reader })?;
    } else {
        let (after, after_failed) = (JobIds::new([input]), Some(AfterFailed::Run));
        submit_reader(scenario, Options { after, after_failed, ..Options::default() })?;
    }
    Ok(input)
}

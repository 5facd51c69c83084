//! Makes running jobs wait, and sends signals before, during and after their waits.
//!
//! An attempt runs on after its wait opens, and then succeeds, fails or loses its worker.
//! `checks/signals.rs` checks that each wait has one outcome, and that no value or wake-up is lost.

use crate::jobs::bulk::{KeptProgress, RetryMode};
use crate::jobs::job::Status;
use crate::jobs::job::signals::{SendOptions, SendRequest, WaitRequest};
use crate::jobs::options::Options;
use crate::queue::machine::Machine;
use crate::sim::faults::FaultAction;
use crate::sim::scenarios::random_requests::QUEUE;
use crate::sim::scenarios::{BUILT_IN_WORKER, LARGE_WORKER, Scenario};
use crate::sim::violation::Violation;
use crate::types::JobId;
use crate::wire::message::Request;

const REQUESTS: usize = 300;

/// Each fault picks a worker at random, so several are likely to reach the job's worker.
const WORKER_FAULTS: usize = 4;

/// Requests concern only this many of the latest jobs, so that they often coincide.
const RECENT_JOBS: usize = 3;

const SLEEP: &str = "nap";
const SIGNAL: &str = "approval";

/// The last round has the name of its signal, so it can also be a plain wait.
const ROUNDS: [&str; 4] = ["first", "second", "third", SIGNAL];

pub(super) fn run(scenario: &mut Scenario) -> Result<(), Violation> {
    scenario.start(&[LARGE_WORKER, BUILT_IN_WORKER])?;
    lose_attempts_beside_waits(scenario)?;
    [false, true].into_iter().try_for_each(|is_conversation| run_jobs(scenario, is_conversation))
}

/// Kills or pauses the workers of jobs whose waits are open, which random faults rarely do.
fn lose_attempts_beside_waits(scenario: &mut Scenario) -> Result<(), Violation> {
    let retries = scenario.rng.u32(0..2);
    let id = scenario.submit_sleep(QUEUE, 500, Options { retries, ..Options::default() })?;
    let running_fence =
        |machine: &Machine| machine.job(id).filter(|job| job.status == Status::Running)?.fence();
    scenario.wait_until("the job to start", &|machine| running_fence(machine).is_some())?;
    let fence = scenario.world.leader_machine().and_then(running_fence);
    let fence = fence.ok_or("the job has stopped; expected it to run")?;
    let has_ended = |machine: &Machine| running_fence(machine) != Some(fence);
    let wait = Request::Wait(Box::new(WaitRequest::new((id, fence), SIGNAL, 5000, 1)), None);
    let response = scenario.call_leader(wait);
    // The guard fails some starts, and the wait of an attempt that has ended is rightly rejected.
    if !scenario.world.leader_machine().is_some_and(has_ended) {
        response?;
    }
    for _ in 0..WORKER_FAULTS {
        scenario.world.inject_fault(FaultAction::Worker { seed: scenario.rng.u64(..) });
    }
    scenario.world.schedule_actor_run();
    scenario.wait_until("the attempt to end", &has_ended)?;
    scenario.send_random_requests(REQUESTS / 5, &mut |it| random_request(it, &[id], false))
}

/// In a conversation, all waits are short rounds of one signal, so that a job gets through several.
fn run_jobs(scenario: &mut Scenario, is_conversation: bool) -> Result<(), Violation> {
    let mut jobs = Vec::new();
    scenario.send_random_requests(REQUESTS, &mut |scenario| {
        if scenario.rng.u32(0..if is_conversation { 20 } else { 8 }) > 0 {
            let recent = if is_conversation { 1 } else { RECENT_JOBS };
            return random_request(scenario, jobs.rchunks(recent).next()?, is_conversation);
        }
        let retries = scenario.rng.u32(0..2);
        let job = scenario.new_short_job(Options { retries, backoff_ms: 50, ..Options::default() });
        jobs.push(job.id);
        Some(Request::SubmitJob(job))
    })
}

fn random_request(
    scenario: &mut Scenario,
    jobs: &[JobId],
    is_conversation: bool,
) -> Option<Request> {
    let (rng, machine) = (&mut scenario.rng, scenario.world.leader_machine()?);
    let (id, name) =
        (*rng.choice(jobs)?, if is_conversation || rng.bool() { SIGNAL } else { SLEEP });
    Some(match rng.u32(0..26) {
        0 => Request::CancelJobs { ids: vec![id] },
        1 if rng.bool() => Request::retrying(jobs.to_vec()),
        1 => Request::RetryJobs {
            ids: jobs.to_vec(),
            mode: RetryMode { ignores_after: false, keeps: KeptProgress::StepsAndWaits },
        },
        2 => Request::RetryJobs { ids: vec![id], mode: RetryMode::RESTART },
        3 => Request::RunNow { ids: vec![id] },
        4..14 => {
            let value = if rng.bool() { "yes" } else { "no" };
            let key = rng.choice([None, None, Some("a"), Some("b"), Some("c")])?.map(String::from);
            let (replace, round) = (rng.u32(0..8) == 0, *rng.choice(&ROUNDS)?);
            let wait = (!replace && rng.u32(0..4) == 0).then(|| round.into());
            let options = SendOptions { key, replace, wait };
            Request::sending_signal(SendRequest { options, ..SendRequest::text(id, name, value) })
                .ok()?
        }
        14..16 => {
            let last = |id: &JobId| Some((*id, machine.replaceable_value(machine.job(*id)?)?));
            let (id, last) = jobs.iter().find_map(last)?;
            let send = SendRequest::text(id, last.signal_name(), rng.choice(["no", "maybe"])?);
            let options = SendOptions { key: last.key, replace: true, wait: None };
            Request::SendSignal(Box::new(SendRequest { options, ..send }))
        }
        _ => {
            let mut known = jobs.iter().rev().filter_map(|id| machine.job(*id));
            let job = known.find(|job| job.status == Status::Running)?;
            let round =
                rng.choice(ROUNDS).filter(|_| is_conversation || name == SIGNAL && rng.bool());
            Request::Wait(
                Box::new(WaitRequest {
                    job: job.id,
                    fence: job.fence()?,
                    name: round.unwrap_or(name).into(),
                    signal: round.map(|_| name.into()),
                    timeout_ms: rng.choice(if is_conversation {
                        [0, 0, 0, 30, 150]
                    } else {
                        [0, 30, 150, 600, 1500]
                    })?,
                    sleep: name == SLEEP,
                    stop: rng.u32(0..4) == 0,
                    call: rng.u64(1..3),
                }),
                None,
            )
        }
    })
}

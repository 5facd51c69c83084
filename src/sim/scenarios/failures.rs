//! Makes the steps of running jobs fail and their waits time out, and retries and redoes the jobs.
//!
//! `checks/checkpoints/failures.rs` and `checks/signals.rs` check that an outcome on which a job
//! has acted never changes.

use bytes::Bytes;

use crate::jobs::bulk::RetryMode;
use crate::jobs::checkpoints::failures::{FailureOperation, FailureWrite};
use crate::jobs::checkpoints::{CheckpointWrite, Operation};
use crate::jobs::job::signals::WaitRequest;
use crate::jobs::job::{NewJob, Status};
use crate::jobs::next_step::{AttemptNote, NextStep, Note};
use crate::jobs::options::Options;
use crate::sim::actors::guard::Script;
use crate::sim::scenarios::{BUILT_IN_WORKER, LARGE_WORKER, Scenario};
use crate::sim::violation::Violation;
use crate::types::JobId;
use crate::wire::message::Request;

const REQUESTS: usize = 500;

/// One request in this many submits the next job.
const SUBMIT_ONE_IN: u32 = 60;

/// Long enough for some dozens of requests.
const ATTEMPT_MS: u64 = 700;

const STEPS: [&str; 3] = ["card", "invoice", "ship"];
const WAITS: [&str; 3] = ["approval", "transfer", "review"];

pub(super) fn run(scenario: &mut Scenario) -> Result<(), Violation> {
    scenario.start(&[LARGE_WORKER, BUILT_IN_WORKER])?;
    let (mut latest, mut claim) = (None, None);
    scenario.send_random_requests(REQUESTS, &mut |scenario| {
        let job = latest.and_then(|id| scenario.world.leader_machine()?.job(id));
        let is_over = job.is_some_and(|job| job.status == Status::Completed);
        if let Some(id) = latest.filter(|_| !is_over && scenario.rng.u32(0..SUBMIT_ONE_IN) > 0) {
            return random_request(scenario, id, &mut claim);
        }
        let retries = scenario.rng.u32(0..2);
        let job = scenario.new_short_job(Options { retries, backoff_ms: 0, ..Options::default() });
        latest = Some(job.id);
        let body = Script { runs_ms: ATTEMPT_MS, kills_guard: false }.to_body();
        Some(Request::SubmitJob(NewJob { body, ..job }))
    })
}

/// `claim` is the step that a script has started last.
fn random_request(
    scenario: &mut Scenario,
    id: JobId,
    claim: &mut Option<CheckpointWrite>,
) -> Option<Request> {
    let (rng, job) = (&mut scenario.rng, scenario.world.leader_machine()?.job(id)?);
    let (ids, name) = (vec![id], rng.choice(STEPS)?);
    match job.status {
        Status::Running => {}
        Status::Pending | Status::Completed => return None,
        Status::Failed | Status::Cancelled => {
            return Some(match rng.u32(0..12) {
                0 => Request::RetryJobs { ids, mode: RetryMode::RESTART },
                1 => Request::RedoJobs {
                    ids,
                    name: rng.choice([name, "*r*", "*"])?.into(),
                    mode: rng.bool().into(),
                },
                _ => Request::retrying(ids),
            });
        }
    }
    let attempt = (id, job.fence()?);
    let value = Bytes::copy_from_slice(&rng.u64(..).to_be_bytes());
    let failure = |operation, name| FailureWrite::new(attempt, operation, name);
    let write = |write| Some(Request::WriteFailure(Box::new(write)));
    if let Some(claim) = claim.take().filter(|it| it.fence == attempt.1) {
        let note = match rng.u32(0..8) {
            0 => {
                let save = CheckpointWrite { operation: Operation::SaveStep, value, ..claim };
                return Some(Request::WriteCheckpoint(Box::new(save)));
            }
            1 => FailureOperation::NoteParallel,
            _ => FailureOperation::Note,
        };
        return write(FailureWrite { value, call: claim.call, ..failure(note, &claim.name) });
    }
    match rng.u32(0..20) {
        0..2 => Some(Request::CancelJobs { ids }),
        2..5 => {
            Some(Request::NoteAttempt(AttemptNote::new(id, attempt.1, Note::Next(NextStep::Final))))
        }
        5..9 => {
            let (name, timeout_ms) = (rng.choice(WAITS)?, rng.choice([0, 0, 0, 30])?);
            Some(Request::Wait(Box::new(WaitRequest::new(attempt, name, timeout_ms, 1)), None))
        }
        9 => write(FailureWrite {
            next: "next".into(),
            value,
            ..failure(FailureOperation::Save, name)
        }),
        10 => {
            let operations =
                [FailureOperation::Forget, FailureOperation::GoOn, FailureOperation::OpenCursor];
            write(failure(rng.choice(operations)?, name))
        }
        _ => {
            let new = CheckpointWrite::new(attempt, Operation::ClaimStep, name);
            let new = claim.insert(CheckpointWrite { call: rng.u64(1..), ..new });
            Some(Request::WriteCheckpoint(Box::new(new.clone())))
        }
    }
}

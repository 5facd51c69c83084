//! Jobs that save checkpoints: the clients' requests for them, and what their attempts do.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use fastrand::Rng;

use crate::client::error::Error;
use crate::collections::CollectExt;
use crate::jobs::bulk::RetryMode;
use crate::jobs::checkpoints::{Checkpoint, CheckpointWrite, Operation};
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::job::attempt::Attempt;
use crate::jobs::job::{Body, NewJob};
use crate::jobs::lease::Lease;
use crate::jobs::options::{Options, Setup};
use crate::sim::actors::workflows;
use crate::sim::checks::bounded::trim_to_highest_keys;
use crate::sim::checks::checkpoints::StepEvent;
use crate::types::{Fence, JobId, QueueName};
use crate::wire::message::{Reply, Request};

/// The workflow numbers of the jobs that save checkpoints. The history ignores workflow jobs, so
/// its model need not know that progress restores a job's attempts.
pub(in crate::sim) const NUMBERS: Range<u8> = 32..40;

const STEPS: usize = 12;

const CURSOR: &str = "cursor";

/// Maximum number of runs or assignments that a worker remembers.
const RUNS_MAX: usize = 256;

fn is_checkpointing_job(id: JobId) -> bool {
    workflows::is_workflow_job(id) && id.0.last().is_some_and(|number| NUMBERS.contains(number))
}

/// Draws a client's request.
pub(super) fn random_checkpoint_job_request(now: u64, rng: &mut Rng) -> Request {
    let number = rng.u8(NUMBERS);
    let ids = vec![workflows::workflow_job_id(now, number)];
    match rng.u32(0..16) {
        0..5 => {
            let numbers = prerequisite_of(number).into_iter().chain([number]);
            Request::SubmitBatch(numbers.map(|number| numbered_job(now, number)).collect())
        }
        5..8 => Request::CancelJobs { ids },
        8..13 => Request::retrying(ids),
        13 | 14 => Request::RetryJobs {
            ids,
            mode: RetryMode { ignores_after: rng.bool(), ..RetryMode::RESTART },
        },
        _ => Request::PurgeJobs { ids },
    }
}

/// The jobs in the second half of [`NUMBERS`] run after one of the first half, even if it fails.
fn prerequisite_of(number: u8) -> Option<u8> {
    number.checked_sub((NUMBERS.end - NUMBERS.start) / 2).filter(|other| NUMBERS.contains(other))
}

fn numbered_job(now: u64, number: u8) -> NewJob {
    let lease = number.is_multiple_of(4).then_some(Lease::Fixed(12_000));
    let options = Options {
        ttl_ms: Some(3000),
        retries: u32::from(number % 3),
        backoff_ms: 50,
        after: JobIds::new(
            prerequisite_of(number).map(|other| workflows::workflow_job_id(now, other)),
        ),
        after_failed: prerequisite_of(number).map(|_| AfterFailed::Run),
        setup: Setup { lease, ..Setup::default() }.shared(),
        ..Options::default()
    };
    let body = match number.is_multiple_of(2) {
        true => Body::Payload(Bytes::new()),
        false => Body::Command(vec!["true".into()]),
    };
    let queue = QueueName::new("b").unwrap_or_default();
    NewJob {
        id: workflows::workflow_job_id(now, number),
        queue,
        body,
        options: Options::shared(options),
    }
}

/// The code of one attempt. Like a handler that ignores its cancellation, it continues until the
/// cluster rejects a request.
#[derive(Debug)]
struct Run {
    job: JobId,
    /// A script claims each step. A library reads all checkpoints once.
    is_script: bool,
    /// `None` until the checkpoints are read.
    saved: Option<BTreeSet<String>>,
    /// The step that the run is at.
    step: usize,
    version: u64,
    /// The next request and its time. `None` while a request is in flight.
    next: Option<(u64, Request)>,
}

/// The runs of one worker process.
#[derive(Debug, Default)]
pub(super) struct StepRunner {
    /// What each assignment said about the job's checkpoints.
    has_checkpoints: BTreeMap<Fence, bool>,
    runs: BTreeMap<Fence, Run>,
    /// Requests that a slow network or a faulty program sends later. Their responses are ignored.
    late_requests: Vec<(u64, Request)>,
    events: Vec<StepEvent>,
}

impl StepRunner {
    pub(super) fn on_assigned(&mut self, assignment: &Attempt) {
        if is_checkpointing_job(assignment.id) {
            self.has_checkpoints.insert(assignment.fence, assignment.details.has_checkpoints);
            trim_to_highest_keys(&mut self.has_checkpoints, RUNS_MAX);
        }
    }

    pub(super) fn start_attempt(&mut self, job: JobId, fence: Fence, now: u64, rng: &mut Rng) {
        let Some(has_checkpoints) = self.has_checkpoints.remove(&fence) else { return };
        let run = Run { job, is_script: rng.bool(), saved: None, step: 0, version: 0, next: None };
        if has_checkpoints {
            let read = Request::ReadCheckpoints { id: job, fence: Some(fence), name: None };
            self.runs.insert(fence, Run { next: Some((now, read)), ..run });
        } else {
            self.start_next_step(fence, Run { saved: Some(BTreeSet::new()), ..run }, now, rng);
        }
        trim_to_highest_keys(&mut self.runs, RUNS_MAX);
    }

    /// Forgets the runs of a process that has died.
    pub(super) fn reset(&mut self) {
        *self = Self { events: self.take_events(), ..Self::default() };
    }

    pub(super) fn take_events(&mut self) -> Vec<StepEvent> {
        std::mem::take(&mut self.events)
    }

    pub(super) fn wake_at(&self) -> u64 {
        let all = self.runs.values().flat_map(|run| &run.next).chain(&self.late_requests);
        all.map(|(at, _)| *at).min().unwrap_or(u64::MAX)
    }

    /// Returns the requests that are due, each with the fence of the run that awaits its response.
    pub(super) fn take_due_requests(&mut self, now: u64) -> Vec<(Option<Fence>, Request)> {
        let strays =
            self.late_requests.extract_if(.., |(at, _)| *at <= now).map(|(_, it)| (None, it));
        let own = self.runs.iter_mut().filter_map(|(fence, run)| {
            Some((Some(*fence), run.next.take_if(|(at, _)| *at <= now)?.1))
        });
        strays.chain(own).collect()
    }

    pub(super) fn on_response(
        &mut self,
        fence: Fence,
        request: &Request,
        result: &Result<Reply, Error>,
        now: u64,
        rng: &mut Rng,
    ) {
        let Some(mut run) = self.runs.remove(&fence) else { return };
        let found = match result {
            Ok(Reply::Checkpoints(listing)) => &listing.checkpoints,
            Err(error) if (error.is_retryable() || !error.is_definite()) && rng.u32(0..4) > 0 => {
                self.runs.insert(fence, Run { next: Some((now + 100, request.clone())), ..run });
                return;
            }
            Ok(_) | Err(_) => return,
        };
        let Request::WriteCheckpoint(write) = request else {
            let cursor = found.iter().find(|it| it.name == CURSOR);
            run.version = cursor.map_or(0, |it| it.version);
            run.saved = Some(found.iter().map(|it: &Checkpoint| it.name.clone()).collect_set());
            return self.start_next_step(fence, run, now, rng);
        };
        if write.operation != Operation::ClaimStep {
            self.events.push(StepEvent::Acknowledged((**write).clone()));
            self.maybe_schedule_late_write(write, now, rng);
        }
        match write.operation {
            Operation::ClaimStep if found.is_empty() => self.execute_step(fence, run, now, rng),
            Operation::SaveStep => {
                run.version += 1;
                let write = CheckpointWrite::new((run.job, fence), Operation::SaveCursor, CURSOR);
                let write =
                    CheckpointWrite { value: random_value(rng), version: run.version, ..write };
                self.schedule_write(fence, run, now, write);
            }
            Operation::ClaimStep | Operation::SaveCursor => {
                self.start_next_step(fence, Run { step: run.step + 1, ..run }, now, rng);
            }
        }
    }

    fn start_next_step(&mut self, fence: Fence, mut run: Run, now: u64, rng: &mut Rng) {
        let is_saved = |run: &Run| run.saved.iter().any(|all| all.contains(&step_name(run.step)));
        while !run.is_script && is_saved(&run) {
            run.step += 1;
        }
        match run.step {
            STEPS.. => {}
            step if run.is_script => {
                let claim =
                    CheckpointWrite::new((run.job, fence), Operation::ClaimStep, &step_name(step));
                self.schedule_write(fence, run, now, claim);
            }
            _ => self.execute_step(fence, run, now, rng),
        }
    }

    fn execute_step(&mut self, fence: Fence, run: Run, now: u64, rng: &mut Rng) {
        let name = step_name(run.step);
        let write = CheckpointWrite::new((run.job, fence), Operation::SaveStep, &name);
        self.events.push(StepEvent::Executed(fence, name));
        self.schedule_write(
            fence,
            run,
            now + rng.u64(0..60),
            CheckpointWrite { value: random_value(rng), ..write },
        );
    }

    fn schedule_write(&mut self, fence: Fence, run: Run, at: u64, write: CheckpointWrite) {
        let next = Some((at, Request::WriteCheckpoint(Box::new(write))));
        self.runs.insert(fence, Run { next, ..run });
    }

    /// Sometimes schedules a late copy of a write, or the same write with another value.
    fn maybe_schedule_late_write(&mut self, write: &CheckpointWrite, now: u64, rng: &mut Rng) {
        if self.late_requests.len() < RUNS_MAX && rng.u32(0..6) == 0 {
            let value = if rng.bool() { random_value(rng) } else { write.value.clone() };
            let write = Box::new(CheckpointWrite { value, ..write.clone() });
            self.late_requests.push((now + rng.u64(0..300), Request::WriteCheckpoint(write)));
        }
    }
}

fn step_name(step: usize) -> String {
    format!("step-{step}")
}

fn random_value(rng: &mut Rng) -> Bytes {
    Bytes::copy_from_slice(&rng.u64(..).to_be_bytes())
}

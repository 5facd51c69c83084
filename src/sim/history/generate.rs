//! Generates legal histories. The generator runs a real state machine serially, and then widens the
//! operations' time ranges so that they overlap.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;

use crate::jobs::command::{
    CancelOutcome, Command, Limits, Outcome, Pair, Registration, Release, Stamped, StatusUpdate,
    SubmitOutcome, UpdateOutcome,
};
use crate::jobs::job::{Body, JobView, NewJob, Serves, Status, Verdict};
use crate::jobs::options::Tags;
use crate::jobs::output_layout::Layout;
use crate::queue::machine::Machine;
use crate::sim::history::Record;
use crate::sim::history::job_model::{Cancelled, Op, Reported, Seen, Submitted};
use crate::types::{Fence, Incarnation, JobId, Millis, QueueName, Tag, WorkerId};

/// The duration of one command in the history.
const STEP_US: u64 = 100;

/// The parameters of a history.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub seed: u64,
    /// Approximate number of operations.
    pub operations: usize,
    pub jobs: usize,
    /// Approximate number of concurrent operations.
    pub clients: u64,
    /// Percentage of writes with an unknown outcome.
    pub unknown_percent: u32,
}

/// Hashes an attempt's exit code and output.
#[must_use]
pub fn result_of(exit_code: Option<i32>, output: &[u8]) -> u64 {
    if exit_code.is_none() && output.is_empty() {
        return 0;
    }
    let code = u64::from(exit_code.unwrap_or(-1).cast_unsigned());
    let mix = |hash: u64, value: u64| (hash ^ value).wrapping_mul(0x0000_0100_0000_01b3);
    output.iter().fold(mix(0xcbf2_9ce4_8422_2325, code), |hash, byte| mix(hash, u64::from(*byte)))
        | 1
}

#[must_use]
pub fn seen(view: &JobView) -> Seen {
    Seen {
        status: view.status,
        attempt: view.attempt,
        fence: view.fence.map_or(0, |fence| fence.0),
        // The model has no output for a job that waits for a retry.
        result: if view.status.is_final() { result_of(view.exit_code, &view.output) } else { 0 },
    }
}

#[must_use]
pub fn history(shape: Shape) -> Vec<Record> {
    let mut world = World {
        rng: Rng::with_seed(shape.seed),
        shape,
        machine: Machine::new(),
        records: Vec::new(),
        known: BTreeMap::new(),
    };
    world.apply_command(Command::SetLimits(Limits {
        finished_age_ms_max: u64::MAX / 4,
        ..Limits::default()
    }));
    world.register_worker();
    while world.records.len() < shape.operations {
        world.apply_random_operation();
    }
    world.records
}

struct World {
    shape: Shape,
    rng: Rng,
    machine: Machine,
    records: Vec<Record>,
    /// Every attempt and fence of each job.
    known: BTreeMap<JobId, Vec<(u32, Fence)>>,
}

fn worker_id() -> WorkerId {
    WorkerId::built_in(crate::types::NodeId(1))
}

impl World {
    fn apply_command(&mut self, command: Command) -> Outcome {
        let index = self.machine.applied_index().next();
        self.machine.apply(index, &Stamped { now: Millis(index.0), command }).outcome
    }

    fn register_worker(&mut self) {
        let former = self.worker_incarnation();
        let registration = Registration {
            worker: worker_id(),
            incarnation: former.next(None, self.rng.u64(..)),
            slots: 4096,
            serves: Serves::Commands,
            tags: Tags::default(),
            gave_up: self.rng.bool().then_some(former),
        };
        self.apply_command(Command::RegisterWorker(registration, None));
    }

    fn worker_incarnation(&self) -> Incarnation {
        self.machine.worker(&worker_id()).map_or(Incarnation(0), |worker| worker.incarnation)
    }

    fn random_job_id(&mut self) -> JobId {
        JobId::new(Millis(1), self.rng.u128(0..self.shape.jobs.max(1) as u128))
    }

    /// Records an operation that has just been applied.
    fn record_operation(&mut self, job: JobId, op: Op, may_be_unknown: bool) {
        let now = 1_000_000 + self.machine.applied_index().0 * STEP_US;
        // Widen the time range so that on average `clients` operations overlap.
        let wide = STEP_US * self.shape.clients;
        let invoked_us = now - self.rng.u64(0..wide);
        let is_unknown = may_be_unknown && self.rng.u32(0..100) < self.shape.unknown_percent;
        let returned_us = (!is_unknown).then(|| now + self.rng.u64(0..wide));
        let op = if is_unknown { with_unknown_outcome(op) } else { op };
        let client = self.rng.u64(0..self.shape.clients.max(1));
        self.records.push(Record { client, job, invoked_us, returned_us, op });
    }

    fn apply_random_operation(&mut self) {
        let job = self.random_job_id();
        match self.rng.u32(0..100) {
            0..25 => self.submit_job(job),
            25..55 => self.read_job(job),
            55..60 => self.cancel_job(job),
            60..78 => self.assign_job(job),
            78..94 => self.report_random_attempt(job),
            94..97 => self.release_job(job),
            97 => self.register_worker(),
            _ => self.record_unapplied_write(job),
        }
    }

    fn submit_job(&mut self, id: JobId) {
        // Occasionally reuse the id for a different job.
        let content = u64::from(self.rng.u32(0..12) == 0);
        let body = Body::Command(vec!["true".into(), content.to_string()]);
        let new = NewJob::plain(id, QueueName::default(), body);
        let Outcome::Submitted(results) = self.apply_command(Command::SubmitJob(vec![new])) else {
            return;
        };
        let outcome = match results.first() {
            Some(SubmitOutcome::Created) => Submitted::Created,
            Some(SubmitOutcome::Known) => Submitted::Known,
            Some(SubmitOutcome::AlreadyExists) => Submitted::AlreadyExists,
            Some(SubmitOutcome::Taken(_)) => Submitted::Taken,
            Some(
                SubmitOutcome::Exhausted
                | SubmitOutcome::Draining
                | SubmitOutcome::Untied(_)
                | SubmitOutcome::Invalid(_),
            )
            | None => return,
        };
        self.record_operation(
            id,
            Op::Submit { content, repeated: false, outcome: Some(outcome) },
            true,
        );
    }

    fn read_job(&mut self, id: JobId) {
        let index = self.machine.applied_index().next();
        self.machine.apply_noop(index);
        let seen = self.machine.view(id).map(|view| seen(&view));
        self.record_operation(id, Op::Look { seen }, false);
    }

    fn cancel_job(&mut self, id: JobId) {
        let Outcome::Cancelled(results) = self.apply_command(Command::CancelJob(vec![id])) else {
            return;
        };
        let outcome = match results.first() {
            Some(CancelOutcome::Cancelled) => Cancelled::Cancelled,
            Some(CancelOutcome::Ended(status)) => {
                Cancelled::Ended(self.rng.bool().then_some(*status))
            }
            Some(CancelOutcome::NotFound) => Cancelled::NotFound,
            None => return,
        };
        self.record_operation(id, Op::Cancel { repeated: false, outcome: Some(outcome) }, true);
    }

    fn assign_job(&mut self, job: JobId) {
        let pair = Pair { job, worker: worker_id(), incarnation: self.worker_incarnation() };
        self.apply_command(Command::AssignJob(vec![pair]));
        let Some(view) = self.machine.view(job).filter(|view| view.status == Status::Running)
        else {
            return;
        };
        let Some(fence) = view.fence else { return };
        let known = self.known.entry(job).or_default();
        if known.last().is_none_or(|(_, last)| *last < fence) {
            known.push((view.attempt, fence));
            // Not every assignment is observed.
            if self.rng.u32(0..3) > 0 {
                self.record_operation(
                    job,
                    Op::Assigned { attempt: view.attempt, fence: fence.0 },
                    false,
                );
            }
        }
    }

    /// Reports the newest attempt, or an older one.
    fn report_random_attempt(&mut self, job: JobId) {
        let fences = self.known.get(&job).map(Vec::as_slice).unwrap_or_default();
        let newest = self.rng.u32(0..4) > 0;
        let chosen = if newest { fences.last().copied() } else { self.rng.choice(fences).copied() };
        let Some((_, fence)) = chosen else { return };
        let verdict = Verdict {
            completed: self.rng.u32(0..4) > 0,
            exit_code: Some(0),
            output: Bytes::from(self.rng.u32(..).to_string()),
            output_cut: false,
            error: None,
            layout: Layout::NONE,
        };
        let (completed, result) = (verdict.completed, result_of(Some(0), &verdict.output));
        let update = StatusUpdate { job, fence, verdict };
        let Outcome::Updated(results) = self.apply_command(Command::UpdateJobStatus(update)) else {
            return;
        };
        let outcome = match results.first() {
            Some(UpdateOutcome::Applied) => Reported::Applied,
            Some(UpdateOutcome::StaleFence { .. }) => Reported::StaleFence,
            Some(UpdateOutcome::NotFound) => Reported::NotFound,
            None => return,
        };
        let op = Op::Report { fence: fence.0, completed, result, outcome: Some(outcome) };
        self.record_operation(job, op, true);
    }

    fn release_job(&mut self, job: JobId) {
        let Some(fence) = self.machine.job(job).and_then(|job| job.fence()) else { return };
        let release = Release {
            worker: worker_id(),
            incarnation: self.worker_incarnation(),
            jobs: vec![(job, fence)],
            leaving: false,
        };
        self.apply_command(Command::ReleaseJob(release));
    }

    /// Records a write that was requested but never applied.
    fn record_unapplied_write(&mut self, job: JobId) {
        let op = match self.rng.u32(0..3) {
            0 => Op::Submit { content: 0, repeated: false, outcome: None },
            1 => Op::Cancel { repeated: false, outcome: None },
            _ => Op::Report { fence: 1 << 40, completed: true, result: 1, outcome: None },
        };
        let invoked_us = 1_000_000 + self.machine.applied_index().0 * STEP_US;
        self.records.push(Record { client: 0, job, invoked_us, returned_us: None, op });
    }
}

fn with_unknown_outcome(op: Op) -> Op {
    match op {
        Op::Submit { content, .. } => Op::Submit { content, repeated: false, outcome: None },
        Op::Cancel { .. } => Op::Cancel { repeated: false, outcome: None },
        Op::Report { fence, completed, result, .. } => {
            Op::Report { fence, completed, result, outcome: None }
        }
        Op::Look { .. } | Op::Assigned { .. } => op,
    }
}

/// Returns the tags that some jobs require and some workers have.
#[must_use]
pub fn tagged() -> Tags {
    Tags::new(Tag::new("t"))
}

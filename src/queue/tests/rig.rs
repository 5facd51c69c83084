//! The rig that drives a state machine in tests.
//!
//! It offers what tests of several features need. A helper for one feature is a function in that
//! feature's file. Jobs are named by their numbers, and `w` is the worker where none is named.

use crate::collections;
use crate::jobs::change::Change;
use crate::jobs::command::{
    CancelOutcome, Command, Event, Limits, Outcome, Pair, RegisterOutcome, Registration, Release,
    RetryOutcome, Stamped, StatusUpdate, SubmitOutcome, UpdateOutcome,
};
use crate::jobs::filter::Filter;
use crate::jobs::job::{JobView, NewJob, Serves, Status, Verdict};
use crate::jobs::next_step::{AttemptReport, NextStep};
use crate::jobs::reason::Reason;
use crate::queue::codec;
use crate::queue::job::Job;
use crate::queue::machine::{Applied, Machine};
use crate::queue::scheduler::{Proposed, schedule};
use crate::queue::snapshot::image::ImageError;
use crate::queue::snapshot::restore::Restore;
use crate::queue::tests::builders::{
    command, id, number, pair, registration, update, verdict, worker,
};
use crate::types::{Fence, Incarnation, JobId, Level, Millis};

/// What [`Rig::start_scheduled_jobs`] returns if no job starts.
pub(crate) const NONE: [u64; 0] = [];

/// A state machine, a clock, and the output of the last entry.
#[derive(Clone)]
pub(crate) struct Rig {
    pub(crate) machine: Machine,
    /// The timestamp of the next entry, before `step_ms` is added.
    pub(crate) now: u64,
    /// The time that passes before each entry.
    pub(crate) step_ms: u64,
    /// Whether each command is encoded and decoded before it is applied, as on a follower.
    pub(crate) decodes: bool,
    pub(crate) checks: Checks,
    pub(crate) events: Vec<Event>,
    pub(crate) changes: Vec<Change>,
}

/// What a rig does after each entry.
#[derive(Clone, Copy)]
pub(crate) enum Checks {
    /// Nothing. This is for large states, because the other checks visit every job.
    Off,
    /// Compares the indexes with the jobs.
    Consistency,
    /// Also continues from a snapshot, so that a test fails if the snapshot omits any state.
    Snapshot,
}

/// Construction and configuration.
impl Machine {
    /// Explains a job's state as `Client::why` does.
    pub(crate) fn why(&self, id: JobId) -> Option<crate::Explanation> {
        self.explain_job(id).map(Into::into)
    }
}

impl Rig {
    /// Creates a rig at the first level, in which time passes only when the test advances it.
    pub(crate) fn new() -> Self {
        Self {
            machine: Machine::new(),
            now: 1_000,
            step_ms: 0,
            decodes: false,
            checks: Checks::Consistency,
            events: Vec::new(),
            changes: Vec::new(),
        }
    }

    /// Creates the rig of a cluster that was bootstrapped at `level`.
    pub(crate) fn at_level(level: Level) -> Self {
        let mut rig = Self::new();
        rig.raise_level(level);
        rig
    }

    /// Creates a rig at `level` that also tests the stored formats: it decodes each command, and
    /// continues from a snapshot after it. Each entry takes 1 ms.
    pub(crate) fn with_round_trips(level: Level) -> Self {
        Self { step_ms: 1, decodes: true, checks: Checks::Snapshot, ..Self::at_level(level) }
    }

    pub(crate) fn with_limits(limits: Limits) -> Self {
        let mut rig = Self::new();
        assert_eq!(rig.apply(Command::SetLimits(limits)), Outcome::LimitsSet);
        rig
    }

    /// Registers the command worker `w`.
    pub(crate) fn with_worker(mut self, slots: u32) -> Self {
        self.register_command_worker("w", slots);
        self
    }

    pub(crate) fn unchecked(self) -> Self {
        Self { checks: Checks::Off, ..self }
    }
}

/// Entries, time and snapshots.
impl Rig {
    /// Applies a command as the next entry, and runs the checks.
    pub(crate) fn apply(&mut self, command: Command) -> Outcome {
        let outcome = self.apply_unchecked(command);
        match self.checks {
            Checks::Off => {}
            Checks::Consistency => self.machine.assert_consistent(),
            Checks::Snapshot => {
                self.machine.assert_consistent();
                self.restore();
            }
        }
        outcome
    }

    /// Applies a command without the checks that follow an entry.
    pub(crate) fn apply_unchecked(&mut self, command: Command) -> Outcome {
        self.now += self.step_ms;
        let mut stamped = Stamped { now: Millis(self.now), command };
        if self.decodes {
            stamped = codec::decode(&codec::encode(&stamped)).unwrap();
        }
        let Applied { outcome, events, changes } =
            self.machine.apply(self.machine.applied_index().next(), &stamped);
        (self.events, self.changes) = (events, changes);
        outcome
    }

    /// Applies a command exactly `ms` after the previous entry.
    pub(crate) fn apply_after(&mut self, ms: u64, command: Command) -> Outcome {
        self.now = self.now + ms - self.step_ms;
        self.apply(command)
    }

    pub(crate) fn raise_level(&mut self, level: Level) {
        self.machine.apply_level(self.machine.applied_index().next(), level);
    }

    /// Advances the clock, and applies an entry so that the machine sees the new time.
    pub(crate) fn advance_clock(&mut self, ms: u64) {
        assert_eq!(self.apply_after(ms, Command::Tick), Outcome::Ticked);
    }

    pub(crate) fn is_work_due(&self) -> bool {
        self.machine.next_wake_ms().is_some_and(|at| at <= Millis(self.now))
    }

    /// Applies entries, as a leader would, until no work is due. Returns their number.
    pub(crate) fn apply_due_work(&mut self) -> usize {
        let mut entries = 0;
        while self.is_work_due() {
            self.apply(Command::Tick);
            entries += 1;
            assert!(entries < 1_000, "work is still due");
        }
        entries
    }

    /// Continues from a snapshot, which must restore an equal state.
    pub(crate) fn restore(&mut self) {
        self.machine = snapshot_round_trip(&self.machine);
    }
}

/// Commands of clients.
impl Rig {
    pub(crate) fn submit(&mut self, job: NewJob) -> SubmitOutcome {
        let Outcome::Submitted(outcomes) = self.apply(Command::SubmitJob(vec![job])) else {
            panic!("not the outcome of a submit")
        };
        only_item(outcomes)
    }

    /// Submits each job in its own entry, and asserts that it is created.
    pub(crate) fn submit_all(&mut self, jobs: impl IntoIterator<Item = NewJob>) {
        for job in jobs {
            assert_eq!(self.submit(job), SubmitOutcome::Created);
        }
    }

    pub(crate) fn submit_commands(&mut self, numbers: impl IntoIterator<Item = u64>) {
        self.submit_all(numbers.into_iter().map(command));
    }

    pub(crate) fn cancel(&mut self, number: u64) -> CancelOutcome {
        let Outcome::Cancelled(outcomes) = self.apply(Command::CancelJob(vec![id(number)])) else {
            panic!("not the outcome of a cancellation")
        };
        only_item(outcomes)
    }

    pub(crate) fn retry(&mut self, number: u64) -> RetryOutcome {
        let Outcome::Retried(outcomes) = self.apply(Command::retrying(vec![id(number)])) else {
            panic!("not the outcome of a retry")
        };
        only_item(outcomes)
    }
}

/// Workers and their attempts.
impl Rig {
    pub(crate) fn register(&mut self, new: Registration) -> RegisterOutcome {
        let Outcome::Registered(outcome) = self.apply(Command::RegisterWorker(new, None)) else {
            panic!("not the outcome of a registration")
        };
        outcome
    }

    /// Registers incarnation 1 of a command worker.
    pub(crate) fn register_command_worker(&mut self, name: &str, slots: u32) {
        let outcome = self.register(registration(name, 1, slots, Serves::Commands));
        assert_eq!(outcome, RegisterOutcome::Registered);
    }

    /// Returns the number of accepted assignments.
    pub(crate) fn assign(&mut self, pairs: Vec<Pair>) -> usize {
        let Outcome::Assigned(count) = self.apply(Command::AssignJob(pairs)) else {
            panic!("not the outcome of an assignment")
        };
        count
    }

    /// Assigns one job, asserts success, and returns the fence.
    pub(crate) fn assign_one(&mut self, number: u64, name: &str, incarnation: u64) -> Fence {
        assert_eq!(self.assign(vec![pair(number, name, incarnation)]), 1);
        let fence = Fence::new(self.machine.applied_index(), 0);
        assert_eq!(self.fence(number), fence);
        fence
    }

    /// Assigns a job to the latest incarnation of `w`, and returns whether it starts.
    pub(crate) fn try_assign(&mut self, number: u64) -> bool {
        self.assign(vec![pair(number, "w", self.incarnation("w").0)]) == 1
    }

    /// Applies the scheduler's choice, none of which may be rejected. Returns the jobs that start.
    pub(crate) fn start_scheduled_jobs(&mut self) -> Vec<u64> {
        let pairs = self.schedule();
        assert_eq!(self.assign(pairs.clone()), pairs.len());
        pairs.iter().map(|pair| number(pair.job)).collect()
    }

    pub(crate) fn report(&mut self, update: StatusUpdate) -> UpdateOutcome {
        let Outcome::Updated(outcomes) = self.apply(Command::UpdateJobStatus(update)) else {
            panic!("not the outcome of a report")
        };
        only_item(outcomes)
    }

    /// Reports a job's latest attempt with a next step, and returns whether the report is applied.
    pub(crate) fn try_report(&mut self, number: u64, verdict: Verdict, next: NextStep) -> bool {
        let (job, fence) = self.attempt(number);
        let report = AttemptReport::new(StatusUpdate { job, fence, verdict }, next);
        self.apply(Command::BatchUpdateJobStatus(vec![report]))
            == Outcome::Updated(vec![UpdateOutcome::Applied])
    }

    /// Reports a job's latest attempt as failed, and asserts that the report is applied.
    pub(crate) fn fail(&mut self, number: u64, next: NextStep) {
        assert!(self.try_report(number, verdict(false), next));
    }

    /// Reports a job's latest attempt.
    pub(crate) fn finish(&mut self, number: u64, completed: bool) {
        self.report(update(number, self.fence(number), completed));
    }

    /// Assigns a job to incarnation 1 of `w`, and reports the attempt.
    pub(crate) fn run(&mut self, number: u64, completed: bool) {
        self.assign_one(number, "w", 1);
        self.finish(number, completed);
    }

    /// Returns the number of released attempts.
    pub(crate) fn release(
        &mut self,
        name: &str,
        incarnation: u64,
        jobs: &[(u64, Fence)],
        leaving: bool,
    ) -> usize {
        let jobs = jobs.iter().map(|(number, fence)| (id(*number), *fence)).collect();
        let incarnation = Incarnation(incarnation);
        let release = Release { worker: worker(name), incarnation, jobs, leaving };
        let Outcome::Released(count) = self.apply(Command::ReleaseJob(release)) else {
            panic!("not the outcome of a release")
        };
        count
    }

    /// Declares a worker lost, and returns the count in the outcome.
    pub(crate) fn lose_worker(&mut self, name: &str, incarnation: u64) -> usize {
        let lost = vec![(worker(name), Incarnation(incarnation))];
        let Outcome::Lost(count) = self.apply(Command::WorkerLost(lost)) else {
            panic!("not the outcome of a loss")
        };
        count
    }
}

/// Reads of the state.
impl Rig {
    pub(crate) fn job(&self, number: u64) -> &Job {
        self.machine.job(id(number)).unwrap()
    }

    pub(crate) fn view(&self, number: u64) -> JobView {
        self.machine.view(id(number)).unwrap()
    }

    pub(crate) fn status(&self, number: u64) -> Status {
        self.job(number).status
    }

    /// Returns a job's status and attempt number, as a client sees them.
    pub(crate) fn status_and_attempt(&self, number: u64) -> (Status, u32) {
        let view = self.view(number);
        (view.status, view.attempt)
    }

    pub(crate) fn error(&self, number: u64) -> String {
        self.view(number).error.unwrap_or_default()
    }

    pub(crate) fn fence(&self, number: u64) -> Fence {
        self.job(number).fence().unwrap()
    }

    pub(crate) fn attempt(&self, number: u64) -> (JobId, Fence) {
        (id(number), self.fence(number))
    }

    pub(crate) fn incarnation(&self, name: &str) -> Incarnation {
        self.machine.worker(&worker(name)).unwrap().incarnation
    }

    /// Returns the text of one of a job's named reasons.
    pub(crate) fn reason(&self, number: u64, wanted: &str) -> String {
        let reasons = self.machine.why(id(number)).unwrap().reasons;
        let found = reasons.iter().find_map(|reason| {
            let Reason::Other { name, text } = reason else { return None };
            (name == wanted).then(|| text.clone())
        });
        found.unwrap_or_else(|| panic!("no {wanted} among {reasons:?}"))
    }

    /// Returns the scheduler's choice if all workers are alive and nothing is proposed.
    pub(crate) fn schedule(&self) -> Vec<Pair> {
        schedule(&self.machine, &|_, _| true, &Proposed::default(), usize::MAX)
    }

    /// Returns the jobs that the scheduler would start.
    pub(crate) fn scheduled_jobs(&self) -> Vec<JobId> {
        self.schedule().into_iter().map(|pair| pair.job).collect()
    }

    /// Returns the pending jobs in commit order.
    pub(crate) fn pending_jobs(&self) -> Vec<JobId> {
        let filter = Filter { status: Some(Status::Pending), limit: u32::MAX, ..Filter::default() };
        let mut ids: Vec<_> = self.machine.list(&filter).0.iter().map(|view| view.id).collect();
        collections::sort_by_key(&mut ids, |id| self.machine.job(*id).unwrap().sequence);
        ids
    }
}

fn only_item<T>(mut outcomes: Vec<T>) -> T {
    assert_eq!(outcomes.len(), 1);
    outcomes.pop().unwrap()
}

/// Returns the records of a machine's snapshot.
pub(crate) fn records(machine: &Machine) -> Vec<Vec<u8>> {
    machine.records().collect()
}

pub(crate) fn restore(
    records: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> Result<Machine, ImageError> {
    let mut restore = Restore::new();
    records.into_iter().try_for_each(|record| restore.push(record.as_ref()))?;
    restore.finish()
}

/// Restores a machine from its snapshot, and asserts that the copy is consistent and equal.
pub(crate) fn snapshot_round_trip(machine: &Machine) -> Machine {
    let copy = restore(machine.records()).unwrap();
    copy.assert_consistent();
    assert_eq!(copy, *machine, "the snapshot restores another state");
    copy
}

//! Checks checkpoints against a model that follows the log:
//!
//! 1. An acknowledged step never changes, and disappears only in a purge or a restart.
//! 2. Only the running attempt writes, and a cursor never returns to an earlier save.
//! 3. No attempt executes a step that was saved before its assignment.

pub(super) mod failures;

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::collections::CollectExt;
use crate::jobs::bulk::{KeptProgress, RetryMode};
use crate::jobs::checkpoints::outcome::CheckpointOutcome;
use crate::jobs::checkpoints::{CheckpointWrite, Operation};
use crate::jobs::command::{Command, Event, Outcome, RetryOutcome};
use crate::jobs::job::Status;
use crate::jobs::job::children::SavedCall;
use crate::queue::machine::{Applied, Machine};
use crate::sim::checks::bounded::trim_to_highest_keys;
use crate::sim::violation::Violation;
use crate::types::{Fence, JobId};

/// Maximum number of attempts or writes that are remembered.
const REMEMBERED_MAX: usize = 8192;

/// What a worker tells [`CheckpointChecker`].
#[derive(Clone, Debug)]
pub(in crate::sim) enum StepEvent {
    /// An attempt has run the code of the step with this name.
    Executed(Fence, String),
    Acknowledged(CheckpointWrite),
}

/// A job's values and versions, by name.
type Saved = BTreeMap<String, (Bytes, u64)>;

#[derive(Debug, Default)]
pub(super) struct CheckpointChecker {
    /// By sequence number, because an id can be used again.
    jobs: BTreeMap<u64, Saved>,
    /// The names that were saved when each attempt was assigned, unless there were none.
    inherited: BTreeMap<Fence, Vec<String>>,
    /// The values of the applied writes, by fence, name and version.
    written: BTreeMap<(Fence, String, u64), Bytes>,
    /// The writes of earlier attempts may have been in entries that this checker did not see.
    checked_from: Fence,
    /// The numbers of applied saves, and of attempts that had checkpoints to resume from.
    counts: (u64, u64),
}

/// Returns the running attempt of each job that a command writes to.
pub(super) fn fences_of_checkpointed_jobs(
    machine: &Machine,
    command: &Command,
) -> Vec<Option<Fence>> {
    let Command::WriteCheckpoints(writes) = command else { return Vec::new() };
    let running = |id| machine.job(id).filter(|job| job.status == Status::Running)?.fence();
    writes.iter().map(|write| running(write.job)).collect()
}

fn stored_checkpoints(machine: &Machine, id: JobId) -> Saved {
    let all = machine.job(id).map(|job| job.checkpoints()).unwrap_or_default();
    all.into_iter().map(|it| (it.name, (it.value, it.version))).collect_map()
}

impl CheckpointChecker {
    pub(super) fn saved_and_resumed_counts(&self) -> (u64, u64) {
        self.counts
    }

    /// Adopts a machine's checkpoints without checking them.
    pub(super) fn reset_to(&mut self, machine: &Machine) {
        self.checked_from = Fence::new(machine.applied_index().next(), 0);
        self.jobs = machine
            .jobs_with_checkpoints()
            .map(|job| (job.sequence, stored_checkpoints(machine, job.id)))
            .collect_map();
    }

    /// Follows one entry. `running` is the result of [`fences_of_checkpointed_jobs`] before the
    /// entry.
    pub(super) fn on_applied(
        &mut self,
        machine: &Machine,
        command: &Command,
        running: &[Option<Fence>],
        applied: &Applied,
    ) -> Result<(), Violation> {
        let mut touched: Vec<JobId> = applied.changes.iter().filter_map(|it| it.job).collect();
        if let (Command::WriteCheckpoints(writes), Outcome::Checkpoints(outcomes)) =
            (command, &applied.outcome)
        {
            for ((write, outcome), running) in writes.iter().zip(outcomes).zip(running) {
                touched.push(write.job);
                if matches!(outcome, CheckpointOutcome::Applied(_)) {
                    self.check_and_record_write(machine, write, *running)?;
                }
            }
        }
        // A call that takes the entry's id saves it as a step.
        if let (Command::Call(_, call), Outcome::Called(id, Ok(wait))) = (command, &applied.outcome)
            && let Some(job) = machine.job(*id).filter(|_| wait.child == Some(call.child))
        {
            let step = (SavedCall::to_step(call.child, call.count), 0);
            self.jobs.entry(job.sequence).or_default().insert(wait.name.clone(), step);
            touched.push(*id);
        }
        if let (
            Command::RetryJob(ids, RetryMode { keeps: KeptProgress::Nothing, .. }),
            Outcome::Retried(outcomes),
        ) = (command, &applied.outcome)
        {
            let retried = ids.iter().zip(outcomes).filter(|(_, it)| **it == RetryOutcome::Retried);
            for job in retried.filter_map(|(id, _)| machine.job(*id)) {
                self.jobs.remove(&job.sequence);
            }
        }
        for event in &applied.events {
            if let Event::Assigned { job, fence, .. } = event
                && let Some(saved) = machine.job(*job).and_then(|job| self.jobs.get(&job.sequence))
            {
                self.inherited.insert(*fence, saved.keys().cloned().collect());
                self.counts.1 += 1;
            }
        }
        trim_to_highest_keys(&mut self.inherited, REMEMBERED_MAX);
        touched.into_iter().try_for_each(|id| self.check_stored_checkpoints(machine, id))
    }

    fn check_and_record_write(
        &mut self,
        machine: &Machine,
        write: &CheckpointWrite,
        running: Option<Fence>,
    ) -> Result<(), Violation> {
        let CheckpointWrite { job, fence, name, value, version, .. } = write;
        let Some(sequence) =
            machine.job(*job).map(|job| job.sequence).filter(|_| running == Some(*fence))
        else {
            return Err(format!(
                "checkpoint {name} of job {job} was written with fence {fence}; expected only the \
                 running attempt ({running:?}) to write"
            ));
        };
        if write.operation == Operation::ClaimStep {
            return Ok(());
        }
        let new = (value.clone(), *version);
        let former = self.jobs.entry(sequence).or_default().insert(name.to_string(), new.clone());
        if former.is_some_and(|former| former != new && former.1 >= new.1) {
            return Err(match write.operation {
                Operation::SaveCursor => format!(
                    "cursor {name} of job {job} went back to version {version}; expected a later \
                     version than the saved one"
                ),
                Operation::SaveStep | Operation::ClaimStep => {
                    format!(
                        "saved step {name} of job {job} changed; expected it to keep its first \
                         value"
                    )
                }
            });
        }
        self.counts.0 += 1;
        self.written.insert((*fence, name.to_string(), *version), value.clone());
        if self.written.len() > REMEMBERED_MAX
            && let Some(((oldest, ..), _)) = self.written.pop_first()
        {
            self.checked_from = self.checked_from.max(Fence(oldest.0 + 1));
        }
        Ok(())
    }

    fn check_stored_checkpoints(&self, machine: &Machine, id: JobId) -> Result<(), Violation> {
        let Some(job) = machine.job(id) else { return Ok(()) };
        let (stored, none) = (stored_checkpoints(machine, id), Saved::new());
        let expected = self.jobs.get(&job.sequence).unwrap_or(&none);
        if stored != *expected {
            return Err(format!(
                "the checkpoints of job {id} differ in names or values: it has {:?}; expected the \
                 saved {:?}",
                stored.keys(),
                expected.keys()
            ));
        }
        Ok(())
    }

    pub(super) fn check_step_event(&self, event: StepEvent) -> Result<(), Violation> {
        match event {
            StepEvent::Executed(fence, name) => {
                if self.inherited.get(&fence).is_some_and(|names| names.contains(&name)) {
                    return Err(format!(
                        "saved step {name} ran again under fence {fence}; expected it to be \
                         skipped"
                    ));
                }
            }
            StepEvent::Acknowledged(CheckpointWrite {
                job, fence, name, value, version, ..
            }) => {
                let written = self.written.get(&(fence, name.to_string(), version));
                if fence >= self.checked_from && written != Some(&value) {
                    return Err(format!(
                        "checkpoint {name} of job {job} was acknowledged under fence {fence}; \
                         expected {value:?} in the log, found {written:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

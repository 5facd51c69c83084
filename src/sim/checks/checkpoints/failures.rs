//! Checks that a step's failure never changes once its job has gone on.
//!
//! The model follows only the first round of each step, and only the sequences that leave no doubt:
//! a library's save, or a script's claim, its failure, and then a new step or wait. `signals.rs`
//! checks the same for timeouts.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::jobs::bulk::{KeptProgress, RedoMode, RetryMode};
use crate::jobs::checkpoints::failures::{FailureOperation, FailureWrite, matches_redo};
use crate::jobs::checkpoints::outcome::CheckpointOutcome;
use crate::jobs::checkpoints::{CheckpointWrite, JobCheckpoints, Operation};
use crate::jobs::command::{Command, Outcome, RetryOutcome};
use crate::jobs::job::signals::SignalState;
use crate::queue::machine::Machine;
use crate::sim::violation::Violation;
use crate::types::{Fence, JobId};

/// Follows each job whose first failure it has seen.
#[derive(Debug, Default)]
pub(in crate::sim::checks) struct FailureWatch(BTreeMap<JobId, JobFailures>);

#[derive(Debug, Default)]
struct JobFailures {
    /// The value of each step's failure on which the job has acted.
    acted_on: BTreeMap<String, Bytes>,
    fence: Fence,
    /// The steps that have failed in that attempt, and so may be past their first round.
    failed: BTreeSet<String>,
    last: LastWrite,
}

#[derive(Debug, Default)]
enum LastWrite {
    /// The claim of a step in its first round, with this `call`, has found nothing.
    Started(String, u64),
    /// That step has failed with this value.
    Failed(String, Bytes),
    #[default]
    Other,
}

impl FailureWatch {
    pub(in crate::sim::checks) fn track_job_before_entry(
        &mut self,
        machine: &Machine,
        command: &Command,
    ) {
        if let Command::WriteFailure(write) = command
            && machine.job(write.job).is_some_and(|job| job.saved_failures().next().is_none())
        {
            self.0.entry(write.job).or_insert_with(|| JobFailures {
                // This attempt's earlier claims are unknown.
                fence: write.fence,
                failed: BTreeSet::from([write.name.clone()]),
                ..JobFailures::default()
            });
        }
    }

    pub(in crate::sim::checks) fn on_applied(
        &mut self,
        machine: &Machine,
        command: &Command,
        outcome: &Outcome,
    ) -> Result<(), Violation> {
        self.0.retain(|id, _| machine.job(*id).is_some());
        for (id, job) in &mut self.0 {
            job.follow(*id, command, outcome)?;
            let saved = || machine.job(*id).into_iter().flat_map(|job| job.saved_failures());
            let is_kept = |name: &String, value: &Bytes| {
                saved().any(|it| it.name == *name && it.round.is_empty() && it.value == value)
            };
            if let Some((name, _)) = job.acted_on.iter().find(|(name, it)| !is_kept(name, it)) {
                return Err(format!(
                    "job {id} has acted on the failure of step {name}; expected it to be saved"
                ));
            }
        }
        Ok(())
    }
}

impl JobFailures {
    fn follow(&mut self, id: JobId, command: &Command, outcome: &Outcome) -> Result<(), Violation> {
        match (command, outcome) {
            (Command::WriteCheckpoints(writes), Outcome::Checkpoints(outcomes)) => {
                for (write, outcome) in writes.iter().zip(outcomes).filter(|(it, _)| it.job == id) {
                    if let CheckpointOutcome::Applied(found) = outcome {
                        self.check_claim(write, found)?;
                    } else {
                        self.last = LastWrite::Other;
                    }
                }
            }
            (Command::WriteFailure(write), Outcome::FailureWritten(outcome)) if write.job == id => {
                if let CheckpointOutcome::Applied(_) = outcome {
                    self.record_write(write);
                } else {
                    self.last = LastWrite::Other;
                }
            }
            (Command::Wait(wait, None), Outcome::WaitState(found)) if wait.job == id => {
                // Only a wait that is open is certainly new.
                let is_new = found.as_ref().is_ok_and(|it| it.state == SignalState::Open);
                if let LastWrite::Failed(name, value) = self.take_last(wait.fence)
                    && is_new
                {
                    self.acted_on.insert(name, value);
                }
            }
            (Command::RedoJobs(ids, pattern, RedoMode::Apply), Outcome::JobsChanged(results))
                if ids.iter().zip(results).any(|(it, result)| *it == id && result.is_ok()) =>
            {
                self.acted_on.retain(|name, _| !matches_redo(pattern, name));
            }
            (
                Command::RetryJob(ids, RetryMode { keeps: KeptProgress::Nothing, .. }),
                Outcome::Retried(results),
            ) if ids.iter().zip(results).any(|it| it == (&id, &RetryOutcome::Retried)) => {
                self.acted_on.clear();
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the previous write of this attempt. A late request of another changes nothing.
    fn take_last(&mut self, fence: Fence) -> LastWrite {
        if fence > self.fence {
            (self.fence, self.last) = (fence, LastWrite::Other);
            self.failed.clear();
        }
        if fence == self.fence { std::mem::take(&mut self.last) } else { LastWrite::Other }
    }

    fn check_claim(
        &mut self,
        write: &CheckpointWrite,
        found: &JobCheckpoints,
    ) -> Result<(), Violation> {
        let (last, name) = (self.take_last(write.fence), write.name.to_string());
        if write.operation != Operation::ClaimStep {
            return Ok(());
        }
        let (is_first_round, replayed) = (!self.failed.contains(&name), found.failures.first());
        if let Some(value) = self.acted_on.get(&name).filter(|_| is_first_round)
            && replayed.map(|it| &it.value) != Some(value)
        {
            return Err(format!(
                "step {name} of job {} got {replayed:?}; expected the failure on which the job has \
                 acted",
                write.job
            ));
        }
        if replayed.is_some() {
            self.failed.insert(name);
        } else if found.checkpoints.is_empty() {
            if let LastWrite::Failed(failed, value) = last
                && failed != name
            {
                self.acted_on.insert(failed, value);
            }
            if is_first_round {
                self.last = LastWrite::Started(name, write.call);
            }
        }
        Ok(())
    }

    fn record_write(&mut self, write: &FailureWrite) {
        let (last, name, value) = (self.take_last(write.fence), write.name.clone(), &write.value);
        match write.operation {
            FailureOperation::Save if write.round.is_empty() => {
                self.acted_on.insert(name, value.clone());
            }
            FailureOperation::Forget if write.round.is_empty() => drop(self.acted_on.remove(&name)),
            FailureOperation::Note | FailureOperation::NoteParallel => {
                if matches!(last, LastWrite::Started(it, call) if it == name && call == write.call)
                {
                    self.last = LastWrite::Failed(name.clone(), value.clone());
                }
                self.failed.insert(name);
            }
            FailureOperation::Save
            | FailureOperation::Forget
            | FailureOperation::GoOn
            | FailureOperation::OpenCursor => {}
        }
    }
}

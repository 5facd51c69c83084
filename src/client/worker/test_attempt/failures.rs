//! The saved failures of a job in a unit test, where no cluster keeps them.

use std::collections::{BTreeMap, BTreeSet};

use crate::client::worker::failure::{Failure, StepRound};
use crate::jobs::checkpoints::failures::{
    FailureOperation, FailureWrite, SavedFailure, matches_redo,
};
use crate::jobs::checkpoints::limits::failure_quota_error;
use crate::types::Millis;

#[derive(Clone, Debug, Default)]
pub(in crate::client::worker) struct TestFailures {
    saved: BTreeMap<StepRound, SavedFailure>,
    /// Only the first save of a round is progress, even if it was forgotten since.
    ever_saved: BTreeSet<StepRound>,
}

impl TestFailures {
    pub(in crate::client::worker) fn iter(&self) -> impl Iterator<Item = &SavedFailure> {
        self.saved.values()
    }

    pub(in crate::client::worker) fn value_bytes(&self) -> usize {
        self.iter().map(SavedFailure::value_bytes).sum()
    }

    /// Forgets the failures of the matching steps, and returns whether there were any.
    pub(in crate::client::worker) fn redo(&mut self, pattern: &str) -> bool {
        self.saved.extract_if(.., |step, _| matches_redo(pattern, &step.name)).count() > 0
    }

    /// Applies a save or a forget as the cluster would, and returns whether that is progress. The
    /// job's steps and cursors have `checkpoint_bytes`.
    pub(in crate::client::worker) fn write(
        &mut self,
        write: FailureWrite,
        checkpoint_bytes: usize,
    ) -> Result<bool, Failure> {
        if let Some(fault) = write.validation_error() {
            return Err(Failure::final_(fault));
        }
        let FailureWrite { operation, name, round, next, error, exit_code, value, .. } = write;
        let step = StepRound { name: name.clone(), round: round.clone() };
        if operation == FailureOperation::Forget {
            self.saved.remove(&step);
        }
        if operation != FailureOperation::Save {
            return Ok(false);
        }
        let (attempt, saved_ms) = (0, Millis(0));
        let new = SavedFailure { name, round, next, error, exit_code, value, attempt, saved_ms };
        let bytes = checkpoint_bytes + self.value_bytes() + new.value_bytes();
        let count = self.ever_saved.len() + usize::from(!self.ever_saved.contains(&step));
        if let Some(fault) = failure_quota_error(&step.name, count, bytes) {
            return Err(Failure::final_(fault));
        }
        self.saved.insert(step.clone(), new);
        Ok(self.ever_saved.insert(step))
    }
}

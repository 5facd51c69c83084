//! The checkpoints that an attempt has read and saved, and the outcomes of its waits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures::channel::oneshot;
use futures::future::Shared;

use crate::client::worker::test_signals::TestSignals;
use crate::jobs::checkpoints::{Checkpoint, CheckpointKind};
use crate::jobs::job::signals::Signal;

/// What an attempt knows about its job's checkpoints.
#[derive(Debug, Default)]
pub(super) struct CheckpointCache(Mutex<State>);

#[derive(Debug, Default)]
pub(super) struct State {
    /// The checkpoints that this attempt has read or saved.
    pub(super) saved: BTreeMap<String, Checkpoint>,
    /// The names of this attempt's cursors, and of its running and finished steps.
    pub(super) used: BTreeSet<String>,
    /// Completes when the save of a name is no longer in flight.
    pub(super) saving: BTreeMap<String, Shared<oneshot::Receiver<()>>>,
    pub(super) has_progress: bool,
    /// The names of this attempt's sleeps and waits.
    pub(super) awaited: BTreeSet<String>,
    /// The waits that earlier attempts have resolved, by name.
    pub(super) resolved_waits: BTreeMap<String, Signal>,
    pub(super) test_signals: TestSignals,
    pub(super) caught: CaughtSteps,
}

/// The failed steps of one attempt, apart from nested ones.
#[derive(Debug, Default)]
pub(super) struct CaughtSteps {
    /// The steps that have failed since the handler's last call.
    pub(super) failed: BTreeSet<String>,
    /// The steps after whose failure the handler has called something else.
    pub(super) passed: BTreeSet<String>,
    pub(super) warned: BTreeSet<String>,
    pub(super) is_silenced: bool,
}

impl CheckpointCache {
    pub(super) fn lock_state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether this attempt has saved a step, changed a cursor or finished a wait.
    pub(super) fn has_progress(&self) -> bool {
        self.lock_state().has_progress
    }

    /// Returns the last attempt that is known to have made progress. An earlier attempt's cursor
    /// proves none, because it may have been saved unchanged.
    pub(super) fn last_attempt_with_progress(&self, own_attempt: u32) -> Option<u32> {
        let state = self.lock_state();
        let steps = state.saved.values().filter(|it| it.kind == CheckpointKind::Step);
        steps.map(|it| it.attempt).chain(state.has_progress.then_some(own_attempt)).max()
    }

    pub(super) fn saved_checkpoints(&self) -> BTreeMap<String, Checkpoint> {
        self.lock_state().saved.clone()
    }

    /// Adds checkpoints of earlier attempts, unless they are known.
    pub(super) fn insert_missing(&self, saved: impl IntoIterator<Item = Checkpoint>) {
        let mut state = self.lock_state();
        for checkpoint in saved {
            state.saved.entry(checkpoint.name.clone()).or_insert(checkpoint);
        }
    }
}

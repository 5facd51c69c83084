//! The checkpoints that an attempt has read and saved, and the outcomes of its waits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::Shared;

use crate::jobs::checkpoints::{Checkpoint, CheckpointKind};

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
    /// The value of each finished wait, by its name and whether it is a sleep. A timeout has none.
    pub(super) wait_outcomes: BTreeMap<(String, bool), Option<Bytes>>,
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

    pub(super) fn wait_outcome(&self, name: &str, is_sleep: bool) -> Option<Option<Bytes>> {
        self.lock_state().wait_outcomes.get(&(name.into(), is_sleep)).cloned()
    }

    pub(super) fn set_wait_outcome(&self, name: &str, is_sleep: bool, value: Option<Bytes>) {
        self.lock_state().wait_outcomes.insert((name.into(), is_sleep), value);
    }

    /// Adds checkpoints of earlier attempts, unless they are known.
    pub(super) fn insert_missing(&self, saved: impl IntoIterator<Item = Checkpoint>) {
        let mut state = self.lock_state();
        for checkpoint in saved {
            state.saved.entry(checkpoint.name.clone()).or_insert(checkpoint);
        }
    }
}

//! The checkpoints that an attempt has read and saved, and the outcomes of its waits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use futures::channel::oneshot;
use futures::future::Shared;
use futures::task::AtomicWaker;

use crate::client::worker::failure::StepRound;
use crate::client::worker::failure_tracker::FailureTracker;
use crate::client::worker::scope::CallId;
use crate::client::worker::test_attempt::failures::TestFailures;
use crate::client::worker::test_attempt::signals::TestSignals;
use crate::jobs::checkpoints::failures::SavedFailure;
use crate::jobs::checkpoints::{Checkpoint, CheckpointKind};
use crate::jobs::job::calls::CallResults;
use crate::jobs::job::signals::Signal;

/// What an attempt knows about its job's checkpoints.
#[derive(Debug, Default)]
pub(super) struct CheckpointCache {
    state: Mutex<State>,
    failure_saves: futures::lock::Mutex<()>,
}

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
    /// The calls whose children earlier attempts have submitted.
    pub(super) made_calls: BTreeSet<String>,
    /// Results of calls that the handler has not reached yet. They come from one page.
    pub(super) call_results: BTreeMap<String, CallResults>,
    pub(super) gate: WaitGate,
    pub(super) failures: FailureTracker,
    pub(super) failed_wait: Option<FailedWait>,
    /// The saved failures that the attempt's report asks to run again.
    pub(super) reopened: Vec<StepRound>,
    pub(super) test_signals: TestSignals,
    pub(super) test_failures: TestFailures,
}

/// Shows whether a step's future is polled.
#[derive(Debug, Default)]
pub(super) struct Pulse {
    pub(super) waker: AtomicWaker,
    pub(super) is_in_poll: AtomicBool,
    pub(super) was_polled: AtomicBool,
}

impl Pulse {
    /// Wakes the step, and returns whether it has been polled since the last probe.
    pub(super) fn probe(&self) -> bool {
        let is_alive =
            self.is_in_poll.load(Ordering::SeqCst) | self.was_polled.swap(false, Ordering::SeqCst);
        self.waker.wake();
        is_alive
    }
}

/// Keeps an attempt's steps and its new wait apart.
#[derive(Debug, Default)]
pub(super) struct WaitGate {
    /// Unfinished calls of steps, including replays.
    pub(super) steps: BTreeMap<CallId, Arc<Pulse>>,
    /// Wakes the wait when no step is left. An attempt makes one wait at a time.
    pub(super) waker: Option<Waker>,
    /// Completes when the wait that has begun returns.
    pub(super) wait: Option<Shared<oneshot::Receiver<()>>>,
}

/// The attempt's latest timeout or failed call, if the job has saved and awaited nothing since. A
/// manual retry reopens it after a final failure, unless the cluster learns that the job went on.
#[derive(Debug)]
pub(super) struct FailedWait {
    pub(super) name: String,
    /// The step or cursor with which the job went on.
    pub(super) next: Option<String>,
}

impl FailedWait {
    pub(super) fn new(name: &str) -> Self {
        Self { name: name.into(), next: None }
    }
}

impl CheckpointCache {
    pub(super) fn lock_state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps parallel steps from saving the same failure once each.
    pub(super) async fn lock_failure_saves(&self) -> futures::lock::MutexGuard<'_, ()> {
        self.failure_saves.lock().await
    }

    /// Returns whether this attempt has saved a step or failure, changed a cursor or ended a wait.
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

    /// Adds checkpoints and failures of earlier attempts, unless they are known.
    pub(super) fn insert_missing(
        &self,
        saved: impl IntoIterator<Item = Checkpoint>,
        failures: impl IntoIterator<Item = SavedFailure>,
    ) {
        let mut state = self.lock_state();
        for checkpoint in saved {
            state.saved.entry(checkpoint.name.clone()).or_insert(checkpoint);
        }
        failures.into_iter().for_each(|it| state.failures.insert_saved(it.into()));
    }
}

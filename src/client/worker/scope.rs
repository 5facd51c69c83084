//! Tracks an attempt's running steps, so that a failure or a shutdown can wait for them.

use std::cell::Cell;
use std::future::{Future, pending, poll_fn};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use crate::client::clock;
use crate::client::worker::seal::Seal;
use crate::client::worker_protocol::StepActivity;
use crate::jobs::job::Verdict;
use crate::jobs::next_step::NextStep;

thread_local! {
    /// The code that this thread is running, and the address of its scope.
    static CALLER: Cell<Option<(StepCaller, usize)>> = const { Cell::new(None) };
}

/// The code that calls a step. It is unknown in a spawned task or thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StepCaller {
    Handler,
    Step(CallId),
}

/// Identifies a call of a step or wait within its attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CallId(u64);

impl CallId {
    pub(super) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The steps of one attempt, in its handler and in the tasks that the handler spawns.
#[derive(Debug)]
pub(super) struct StepTracker {
    kill_after: Duration,
    state: Mutex<State>,
    seal: Seal,
}

#[derive(Debug, Default)]
struct State {
    has_steps: bool,
    /// Running steps, and saves in flight.
    running: usize,
    /// The running steps that began before the scope was closed.
    running_early: usize,
    /// The grace period is over or the handler has returned, so only nested steps start.
    is_closed: bool,
    has_returned: bool,
    /// What the handler has returned, while the attempt waits for its steps.
    outcome: Option<(Verdict, NextStep)>,
    /// A step was held back, so the attempt has no result.
    is_incomplete: bool,
    /// A step was running when the grace period ended. The handler continues after that step, until
    /// it ends or asks for another step while none is running.
    may_continue: bool,
    /// Wakes [`StepTracker::run_handler_and_steps`] when no step is running.
    waker: Option<Waker>,
}

/// Counts a step or a save as running until this value is dropped.
#[derive(Debug)]
pub(super) struct RunningGuard {
    scope: Arc<StepTracker>,
    is_early: bool,
}

impl Drop for RunningGuard {
    fn drop(&mut self) {
        let mut state = self.scope.lock_state();
        state.running -= 1;
        state.running_early -= usize::from(self.is_early);
        let waker = if state.running == 0 { state.waker.take() } else { None };
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }
}

/// Restores [`CALLER`] on drop, also after a panic.
pub(super) struct CallerGuard(Option<(StepCaller, usize)>);

impl Drop for CallerGuard {
    fn drop(&mut self) {
        CALLER.set(self.0);
    }
}

impl StepTracker {
    pub(super) fn new(kill_after: Duration) -> Arc<Self> {
        Arc::new(Self { kill_after, state: Mutex::default(), seal: Seal::default() })
    }

    pub(super) fn suspension_state(&self) -> &Seal {
        &self.seal
    }

    #[cfg(feature = "server")]
    pub(super) fn kill_after(&self) -> Duration {
        self.kill_after
    }

    /// Runs a handler, and then waits up to `kill_after` for its running steps.
    pub(super) async fn run_handler_and_steps(
        &self,
        handler: impl Future<Output = (Verdict, NextStep)>,
    ) -> (Verdict, NextStep) {
        let result = self.run_attributing_steps_to(StepCaller::Handler, handler).await;
        if self.lock_state().is_incomplete {
            // The handler has given up on a step that was held back. The worker will abandon it.
            self.lock_state().may_continue = false;
            return pending().await;
        }
        self.lock_state().outcome = Some(result);
        let settled = poll_fn(|cx| {
            let mut state = self.lock_state();
            (state.is_closed, state.has_returned) = (true, true);
            state.waker = (state.running > 0).then(|| cx.waker().clone());
            if state.running > 0 { Poll::Pending } else { Poll::Ready(()) }
        });
        clock::timeout_at(clock::now().after(self.kill_after), settled).await;
        match self.take_outcome() {
            Some(outcome) => outcome,
            None => pending().await,
        }
    }

    /// Takes the outcome of a handler that has returned. The caller must end the attempt.
    pub(super) fn take_outcome(&self) -> Option<(Verdict, NextStep)> {
        let returned = self.lock_state().outcome.take()?;
        Some(self.seal.report(returned))
    }

    /// Returns whether no step is running or was held back, and the attempt is not sealed.
    pub(super) fn is_work_complete(&self) -> bool {
        let is_sealed = self.seal.error_to_stop_handler().is_some();
        let state = self.lock_state();
        !is_sealed && !state.is_incomplete && state.running == 0
    }

    /// Attributes the steps that `code` calls to `caller`.
    pub(super) async fn run_attributing_steps_to<T>(
        &self,
        caller: StepCaller,
        code: impl Future<Output = T>,
    ) -> T {
        let mut code = pin!(code);
        poll_fn(|cx| {
            let _entered = self.set_current_caller(caller);
            code.as_mut().poll(cx)
        })
        .await
    }

    /// Like [`StepTracker::run_attributing_steps_to`], for code that blocks.
    pub(super) fn set_current_caller(&self, caller: StepCaller) -> CallerGuard {
        CallerGuard(CALLER.replace(Some((caller, self.instance_id()))))
    }

    /// Lets only nested steps start from now on, and returns what the steps are doing.
    pub(super) fn allow_only_nested_steps(&self) -> StepActivity {
        let mut state = self.lock_state();
        state.is_closed = true;
        state.may_continue |= state.running_early > 0 && !state.is_incomplete;
        if state.running > 0 || state.may_continue {
            StepActivity::Running
        } else if state.has_steps {
            StepActivity::Idle
        } else {
            StepActivity::Unused
        }
    }

    /// Returns the step whose work this thread is running.
    pub(super) fn current_step(&self) -> Option<CallId> {
        match CALLER.get().filter(|(_, scope)| *scope == self.instance_id())?.0 {
            StepCaller::Step(id) => Some(id),
            StepCaller::Handler => None,
        }
    }

    pub(super) fn is_inside_step(&self) -> bool {
        self.current_step().is_some()
    }

    pub(super) fn has_handler_returned(&self) -> bool {
        self.lock_state().has_returned
    }

    /// Records that the handler uses steps or cursors.
    pub(super) fn mark_has_steps(&self) {
        self.lock_state().has_steps = true;
    }

    /// Counts a step as running. Returns `None` if it must not start.
    pub(super) fn try_start_step(self: &Arc<Self>) -> Option<RunningGuard> {
        let mut state = self.lock_state();
        let may_be_nested = match CALLER.get().filter(|(_, scope)| *scope == self.instance_id()) {
            Some((caller, _)) => caller != StepCaller::Handler,
            // A step may be waiting for this task. Only early steps count, or else overlapping
            // parallel steps would admit each other forever.
            None => state.running_early > 0,
        };
        if state.is_closed && !may_be_nested {
            state.is_incomplete = true;
            state.may_continue &= state.running_early > 0;
            return None;
        }
        let is_early = !state.is_closed;
        state.running += 1;
        state.running_early += usize::from(is_early);
        Some(RunningGuard { scope: Arc::clone(self), is_early })
    }

    /// Counts a save as running. Its work is done, so it is never held back.
    pub(super) fn track_running_save(self: &Arc<Self>) -> RunningGuard {
        self.lock_state().running += 1;
        RunningGuard { scope: Arc::clone(self), is_early: false }
    }

    fn instance_id(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    fn lock_state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope() -> Arc<StepTracker> {
        let scope = StepTracker::new(Duration::from_secs(5));
        scope.mark_has_steps();
        scope
    }

    #[test]
    fn stopping_handler_counts_as_idle_once_it_requests_its_next_step() {
        let scope = scope();
        let _entered = scope.set_current_caller(StepCaller::Handler);
        let step = scope.try_start_step().unwrap();
        assert_eq!(scope.allow_only_nested_steps(), StepActivity::Running);
        assert!(scope.try_start_step().is_none());
        drop(step);
        drop(scope.track_running_save());
        assert_eq!(scope.allow_only_nested_steps(), StepActivity::Running);
        assert!(scope.try_start_step().is_none());
        assert_eq!(scope.allow_only_nested_steps(), StepActivity::Idle);
    }

    #[test]
    fn stopping_handler_without_a_step_waits_only_for_a_checkpoint_save() {
        let scope = scope();
        drop(scope.try_start_step());
        let save = scope.track_running_save();
        assert_eq!(scope.allow_only_nested_steps(), StepActivity::Running);
        drop(save);
        assert_eq!(scope.allow_only_nested_steps(), StepActivity::Idle);
    }
}

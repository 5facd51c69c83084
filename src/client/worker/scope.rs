//! Tracks an attempt's unfinished steps, so that the attempt ends between steps and after them.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::thread::LocalKey;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{Either, FutureExt, Shared, select};

use crate::client::clock;
use crate::client::moment::Moment;

thread_local! {
    /// The address of the scope whose step this thread is polling, or 0.
    static POLLED: Cell<usize> = const { Cell::new(0) };
    /// The address of the scope whose async handler this thread is polling, or 0.
    static HANDLER: Cell<usize> = const { Cell::new(0) };
    /// Counts how often the steps on this thread have learned of an abandonment.
    static NOTICES: Cell<u64> = const { Cell::new(0) };
}

/// The steps and cursors of one attempt, in its handler and in the tasks that the handler spawns.
///
/// A step that may not start waits until the handler is gone. An async handler is therefore dropped
/// without seeing an error that it could mistake for a failure of the step.
#[derive(Debug)]
pub(super) struct Scope {
    kill_after: Duration,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Running steps, and saves in flight.
    steps: usize,
    /// The running steps that began before the worker was stopping.
    early_steps: usize,
    /// Cursors that are between two saves.
    iterations: usize,
    /// The worker is stopping, so only nested steps start.
    is_stopping: bool,
    /// A step was held back, so the attempt has no result.
    is_paused: bool,
    /// No step starts, but the running ones may be saved until the scope is closed.
    is_abandoned: bool,
    /// Code outside all steps has learned of the abandonment, and may have told any step to stop.
    is_notified: bool,
    /// The handler has returned or was dropped.
    is_handler_gone: bool,
    is_closed: bool,
    /// When the unfinished steps are dropped.
    kill_at: Option<Moment>,
    /// Dropped when the handler is gone. Created on demand, because most jobs have no steps.
    handler_signal: Option<(oneshot::Sender<()>, Shared<oneshot::Receiver<()>>)>,
    /// Wakes [`Scope::run`].
    waker: Option<Waker>,
}

impl State {
    fn is_settled(&self) -> bool {
        self.is_closed || (self.steps == 0 && self.iterations == 0)
    }

    fn is_interrupted(&self) -> bool {
        self.is_closed || (self.steps == 0 && (self.is_abandoned || self.is_paused))
    }

    fn count(&mut self, work: Work) -> &mut usize {
        match work {
            Work::Step => &mut self.steps,
            Work::Iteration => &mut self.iterations,
        }
    }
}

/// Work that an interruption would repeat.
#[derive(Clone, Copy, Debug)]
pub(super) enum Work {
    Step,
    Iteration,
}

/// Counts work as unfinished until this value is dropped.
#[derive(Debug)]
pub(super) struct Unfinished {
    scope: Arc<Scope>,
    work: Work,
    is_early_step: bool,
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        self.scope.change(|state| {
            *state.count(self.work) -= 1;
            state.early_steps -= usize::from(self.is_early_step);
        });
    }
}

/// Closes a scope on drop. The worker holds this value while the attempt may save steps.
#[derive(Debug)]
pub(super) struct ScopeGuard(pub(super) Arc<Scope>);

impl Drop for ScopeGuard {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Restores [`POLLED`] or [`HANDLER`] on drop, also after a panic.
struct Polled(&'static LocalKey<Cell<usize>>, usize);

impl Drop for Polled {
    fn drop(&mut self) {
        self.0.set(self.1);
    }
}

impl Scope {
    pub(super) fn new(kill_after: Duration) -> Arc<Self> {
        Arc::new(Self { kill_after, state: Mutex::default() })
    }

    /// Runs a handler, and then waits up to `kill_after` for its unfinished steps. Returns `None`
    /// if the attempt was interrupted.
    pub(super) async fn run<T>(&self, handler: impl Future<Output = T>) -> Option<T> {
        // This block owns the handler, so that the handler is dropped before the wait below.
        let handler = async move {
            let mut handler = pin!(handler);
            poll_fn(|cx| {
                let _outer = Polled(&HANDLER, HANDLER.replace(self.address()));
                handler.as_mut().poll(cx)
            })
            .await
        };
        let result = match select(pin!(self.interrupted()), pin!(handler)).await {
            Either::Left(_) => None,
            Either::Right((result, _)) => Some(result),
        };
        let kill_at = self.end_handler();
        clock::within(kill_at, self.until(State::is_settled)).await;
        self.close();
        result.filter(|_| !self.is_paused())
    }

    /// Waits until the handler must be dropped.
    async fn interrupted(&self) {
        self.until(State::is_interrupted).await;
        // An open cursor may be in a parallel branch that will save it, or may just be unused.
        let saved = self.until(|state| state.is_abandoned || state.is_settled());
        clock::within(clock::now().after(self.kill_after), saved).await;
    }

    /// Ends the attempt at the next boundary between steps.
    pub(super) fn stop(&self) {
        self.state().is_stopping = true;
    }

    /// Ends the attempt as soon as no step is running.
    pub(super) fn abandon(&self) {
        self.change(|state| {
            state.is_abandoned = true;
            self.kill_at(state);
        });
    }

    /// Ends the attempt now. Nothing is saved from here on.
    pub(super) fn close(&self) {
        self.change(|state| state.is_closed = true);
        self.end_handler();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state().is_closed
    }

    /// Records that the caller has learned of the abandonment, so its work may end early.
    pub(super) fn notify(&self) {
        match self.is_in_step() {
            true => NOTICES.set(NOTICES.get().wrapping_add(1)),
            false => self.state().is_notified = true,
        }
    }

    pub(super) fn is_notified(&self) -> bool {
        self.state().is_notified
    }

    pub(super) fn is_paused(&self) -> bool {
        self.state().is_paused
    }

    /// Counts work as unfinished. Returns `None` if it must not start.
    pub(super) fn begin(self: &Arc<Self>, work: Work) -> Option<Unfinished> {
        let is_nested = self.is_in_step();
        let is_in_handler = HANDLER.get() == self.address();
        self.change(|state| {
            let is_over = state.is_closed || state.is_abandoned;
            if is_over || (state.is_handler_gone && !is_nested) {
                return None;
            }
            // The enclosing step would be repeated if its nested steps were held back. A step may
            // also be waiting for another task or thread. Only early steps count for that, or else
            // overlapping parallel steps would admit each other forever.
            let may_be_nested = is_nested || (!is_in_handler && state.early_steps > 0);
            if state.is_stopping && !may_be_nested {
                state.is_paused = true;
                return None;
            }
            *state.count(work) += 1;
            let is_early_step = matches!(work, Work::Step) && !state.is_stopping;
            state.early_steps += usize::from(is_early_step);
            Some(Unfinished { scope: Arc::clone(self), work, is_early_step })
        })
    }

    /// Counts a save as unfinished. Its work is done, so it is never held back.
    pub(super) fn begin_save(self: &Arc<Self>) -> Unfinished {
        self.state().steps += 1;
        Unfinished { scope: Arc::clone(self), work: Work::Step, is_early_step: false }
    }

    /// Runs the work of a step. Returns `None` if the work has learned of an abandonment, or
    /// outlasts its attempt by `kill_after`.
    pub(super) async fn run_step<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let (mut work, mut is_notified) = (pin!(work), false);
        let work = poll_fn(|cx| {
            let _outer = Polled(&POLLED, POLLED.replace(self.address()));
            let notices = NOTICES.get();
            let output = work.as_mut().poll(cx);
            is_notified |= NOTICES.get() != notices;
            output.map(|output| (!is_notified).then_some(output))
        });
        let killed = pin!(async {
            self.handler_gone().await;
            let kill_at = self.kill_at(&mut self.state());
            clock::sleep_until(kill_at).await;
        });
        match select(work, killed).await {
            Either::Left((output, _)) => output,
            Either::Right(_) => None,
        }
    }

    /// Returns whether a step that has just finished must not return to the handler.
    pub(super) fn is_last_step(&self) -> bool {
        self.state().is_abandoned && !self.is_in_step()
    }

    /// Waits until the handler is gone, if the attempt is being interrupted.
    pub(super) async fn hold_back(&self) {
        if self.change(|state| state.is_paused || state.is_abandoned) {
            self.handler_gone().await;
        }
    }

    async fn handler_gone(&self) {
        let signal = {
            let mut state = self.state();
            if state.is_handler_gone {
                return;
            }
            let new = || {
                let (sender, receiver) = oneshot::channel();
                (sender, receiver.shared())
            };
            state.handler_signal.get_or_insert_with(new).1.clone()
        };
        let (Ok(()) | Err(oneshot::Canceled)) = signal.await;
    }

    /// Returns when the unfinished steps are dropped.
    fn end_handler(&self) -> Moment {
        let (kill_at, _signal) = self.change(|state| {
            state.is_handler_gone = true;
            (self.kill_at(state), state.handler_signal.take())
        });
        kill_at
    }

    fn kill_at(&self, state: &mut State) -> Moment {
        *state.kill_at.get_or_insert_with(|| clock::now().after(self.kill_after))
    }

    fn is_in_step(&self) -> bool {
        POLLED.get() == self.address()
    }

    fn address(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    fn until(&self, is_true: fn(&State) -> bool) -> impl Future<Output = ()> {
        poll_fn(move |cx| {
            let mut state = self.state();
            if is_true(&state) {
                return Poll::Ready(());
            }
            state.waker = Some(cx.waker().clone());
            Poll::Pending
        })
    }

    /// Changes the state, and wakes [`Scope::run`] if it can continue.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        let result = change(&mut state);
        let is_due = state.is_abandoned
            || state.is_interrupted()
            || (state.is_handler_gone && state.is_settled());
        let waker = state.waker.take_if(|_| is_due);
        drop(state);
        waker.into_iter().for_each(Waker::wake);
        result
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

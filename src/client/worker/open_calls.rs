//! The unfinished calls of steps and waits. A wait begins only when no step is running, and no step
//! starts until the wait has its outcome.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};
use std::time::Duration;

use async_std::task::yield_now;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{Either, select};

use crate::client::worker::context::Context;
use crate::client::worker::failure::Failure;
use crate::client::worker::failure_tracker::CallKind;
use crate::client::worker::ledger::Pulse;
use crate::client::worker::scope::CallId;
use crate::tasks;

/// A delayed wait wakes the steps this often, to learn whether anything still polls them.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// The wait fails once no step has responded to this many probes in a row.
const MISSED_PROBES_MAX: u32 = 10;

/// Counts a step as called until this value is dropped.
pub(super) struct StepCall<'a> {
    context: &'a Context,
    pub(super) id: CallId,
    /// The step that has made this call.
    pub(super) parent: Option<CallId>,
    pulse: Arc<Pulse>,
}

impl<'a> StepCall<'a> {
    pub(super) async fn begin(context: &'a Context, name: &str) -> Self {
        let parent = context.step_tracker().current_step();
        loop {
            let wait = {
                let mut state = context.checkpoint_cache().lock_state();
                let Some(wait) = state.gate.wait.clone() else {
                    let id = state.failures.begin_call(parent, CallKind::Step, name);
                    let pulse = Arc::clone(state.gate.steps.entry(id).or_default());
                    return Self { context, id, parent, pulse };
                };
                wait
            };
            let (Ok(()) | Err(oneshot::Canceled)) = wait.await;
        }
    }

    /// Runs the step, and lets a wait see that it is polled.
    pub(super) async fn drive<T>(&self, mut step: Pin<Box<impl Future<Output = T>>>) -> T {
        let pulse = &self.pulse;
        poll_fn(|cx| {
            pulse.waker.register(cx.waker());
            pulse.is_in_poll.store(true, Ordering::SeqCst);
            let result = step.as_mut().poll(cx);
            pulse.was_polled.store(true, Ordering::SeqCst);
            pulse.is_in_poll.store(false, Ordering::SeqCst);
            result
        })
        .await
    }
}

impl Drop for StepCall<'_> {
    fn drop(&mut self) {
        let mut state = self.context.checkpoint_cache().lock_state();
        state.failures.end_call(self.id);
        state.gate.steps.remove(&self.id);
        let waker = if state.gate.steps.is_empty() { state.gate.waker.take() } else { None };
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }
}

/// Excludes other waits of the attempt until this value is dropped.
pub(super) struct WaitCall {
    context: Context,
    id: CallId,
    /// Dropping this admits the steps that were called meanwhile.
    excludes_steps: Option<oneshot::Sender<()>>,
}

impl WaitCall {
    pub(super) fn begin(context: &Context, name: &str) -> Result<Self, Failure> {
        context.step_tracker().suspension_state().start_wait_call(name)?;
        let mut state = context.checkpoint_cache().lock_state();
        let id = state.failures.begin_call(None, CallKind::Wait, name);
        Ok(Self { context: context.clone(), id, excludes_steps: None })
    }

    /// Returns once no step is running and none can start, or the attempt has ended. Fails if the
    /// steps cannot finish, because nothing polls them.
    pub(super) async fn exclude_steps(&mut self, name: &str) -> Result<(), Failure> {
        let ledger = self.context.checkpoint_cache();
        let exclusion = async {
            loop {
                {
                    let gate = &mut ledger.lock_state().gate;
                    if gate.steps.is_empty() {
                        let (sender, receiver) = oneshot::channel();
                        (gate.wait, self.excludes_steps) = (Some(receiver.shared()), Some(sender));
                        return;
                    }
                }
                poll_fn(|cx| {
                    let gate = &mut ledger.lock_state().gate;
                    gate.waker = (!gate.steps.is_empty()).then(|| cx.waker().clone());
                    if gate.steps.is_empty() { Poll::Ready(()) } else { Poll::Pending }
                })
                .await;
                // The code after the last step may call another, or drop this wait.
                yield_now().await;
            }
        };
        let stall = async {
            let mut missed = 0;
            while missed < MISSED_PROBES_MAX {
                tasks::sleep(PROBE_INTERVAL).await;
                let steps: Vec<_> = ledger.lock_state().gate.steps.values().cloned().collect();
                let polled = steps.iter().filter(|it| it.probe()).count();
                missed = if polled > 0 { 0 } else { missed + 1 };
            }
        };
        let (exclusion, cancelled) = (pin!(exclusion), pin!(self.context.cancelled()));
        match select(select(exclusion, cancelled), pin!(stall)).await {
            Either::Left(_) => Ok(()),
            Either::Right(_) => Err(Failure::new(format!(
                "the wait {name:?} cannot begin, because a step is unfinished and nothing polls it: \
                 finish or drop the step's future or stream before the wait"
            ))),
        }
    }
}

impl Drop for WaitCall {
    fn drop(&mut self) {
        let mut state = self.context.checkpoint_cache().lock_state();
        state.failures.end_call(self.id);
        (state.gate.wait, state.gate.waker) = (None, None);
        drop(state);
        self.context.step_tracker().suspension_state().finish_wait_call();
    }
}

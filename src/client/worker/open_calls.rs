//! The unfinished calls of steps and waits. A wait begins only when no step is running, and no step
//! starts until the wait has its outcome.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Poll, Waker};

use async_std::task::yield_now;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::select;

use crate::client::worker::context::Context;
use crate::client::worker::failure::Failure;
use crate::client::worker::failure_tracker::CallKind;
use crate::client::worker::scope::CallId;

/// Counts a step as called until this value is dropped.
pub(super) struct StepCall<'a> {
    context: &'a Context,
    pub(super) id: CallId,
    /// The step that has made this call.
    pub(super) parent: Option<CallId>,
}

impl<'a> StepCall<'a> {
    pub(super) async fn begin(context: &'a Context, name: &str) -> Self {
        let parent = context.step_tracker().current_step();
        loop {
            let wait = {
                let mut state = context.checkpoint_cache().lock_state();
                let Some(wait) = state.gate.wait.clone() else {
                    state.gate.steps += 1;
                    let id = state.failures.begin_call(parent, CallKind::Step, name);
                    return Self { context, id, parent };
                };
                wait
            };
            let (Ok(()) | Err(oneshot::Canceled)) = wait.await;
        }
    }
}

impl Drop for StepCall<'_> {
    fn drop(&mut self) {
        let mut state = self.context.checkpoint_cache().lock_state();
        state.failures.end_call(self.id);
        state.gate.steps -= 1;
        let waker = if state.gate.steps == 0 { state.gate.waker.take() } else { None };
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }
}

/// Excludes other waits of the attempt until this value is dropped.
pub(super) struct WaitCall {
    pub(super) context: Context,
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

    /// Returns once no step is running and none can start, or the attempt has ended.
    pub(super) async fn exclude_steps(&mut self) {
        let ledger = self.context.checkpoint_cache();
        let exclusion = async {
            loop {
                {
                    let gate = &mut ledger.lock_state().gate;
                    if gate.steps == 0 {
                        let (sender, receiver) = oneshot::channel();
                        (gate.wait, self.excludes_steps) = (Some(receiver.shared()), Some(sender));
                        return;
                    }
                }
                poll_fn(|cx| {
                    let gate = &mut ledger.lock_state().gate;
                    gate.waker = (gate.steps > 0).then(|| cx.waker().clone());
                    if gate.steps > 0 { Poll::Pending } else { Poll::Ready(()) }
                })
                .await;
                // The code after the last step may call another, or drop this wait.
                yield_now().await;
            }
        };
        select(pin!(exclusion), pin!(self.context.cancelled())).await;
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

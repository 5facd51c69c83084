//! Decides how an attempt ends once one of its waits is open, or it must not go on.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::client::worker::failure::Failure;
use crate::jobs::job::Verdict;
use crate::jobs::next_step::NextStep;

/// An open wait seals its attempt: no further step starts, and the handler's result is discarded.
#[derive(Debug, Default)]
pub(super) struct Seal(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// A call has begun that may seal the attempt.
    has_call: bool,
    /// The signal of the open wait.
    open_wait: Option<String>,
    /// Why the attempt must not go on, such as a wait that could not be made. It outranks the wait.
    error: Option<Failure>,
}

impl State {
    fn error_to_stop_handler(&self) -> Option<Failure> {
        self.error.clone().or_else(|| self.open_wait.as_deref().map(suspension_error))
    }
}

impl Seal {
    /// Admits a call of `sleep` or `wait_for`. If this succeeds, [`Seal::finish_wait_call`] must
    /// follow.
    pub(super) fn start_wait_call(&self, name: &str) -> Result<(), Failure> {
        let mut state = self.lock_state();
        if let Some(error) = state.error_to_stop_handler() {
            return Err(error);
        }
        if std::mem::replace(&mut state.has_call, true) {
            let error = Failure::final_(format!(
                "cannot wait for {name:?} during another wait: wait for one at a time"
            ));
            return Err(state.error.insert(error).clone());
        }
        Ok(())
    }

    pub(super) fn finish_wait_call(&self) {
        self.lock_state().has_call = false;
    }

    /// Seals the attempt, and returns the failure that unwinds its handler.
    pub(super) fn suspend(&self, name: &str) -> Failure {
        self.lock_state().open_wait = Some(name.into());
        suspension_error(name)
    }

    /// Seals the attempt with an error, so that a handler which ignores it cannot go on.
    pub(super) fn record_error(&self, error: &Failure) {
        let mut state = self.lock_state();
        if state.error_to_stop_handler().is_none() {
            state.error = Some(error.clone());
        }
    }

    pub(super) fn open_wait_name(&self) -> Option<String> {
        self.lock_state().open_wait.clone()
    }

    /// Returns the failure that unwinds the handler, if the attempt is sealed.
    pub(super) fn error_to_stop_handler(&self) -> Option<Failure> {
        self.lock_state().error_to_stop_handler()
    }

    /// Returns what the attempt reports. If it is sealed, the cluster turns an ordinary failure
    /// into the wait.
    pub(super) fn report(&self, returned: (Verdict, NextStep)) -> (Verdict, NextStep) {
        self.error_to_stop_handler().map_or(returned, Failure::into_report)
    }

    fn lock_state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn suspension_error(name: &str) -> Failure {
    Failure::new(format!("the job is suspended while it waits for {name:?}"))
}

//! Decides how an attempt ends once one of its waits is open.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::client::worker::failure::Failure;
use crate::jobs::next_step::NextStep;

/// An open wait seals its attempt: no further step starts, and the handler's result is discarded.
#[derive(Debug, Default)]
pub(super) struct Seal(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// A call has begun that may seal the attempt.
    has_call: bool,
    /// The name of the open wait.
    open_wait: Option<String>,
    /// The first final error beside that call or wait. It outranks the wait.
    final_error: Option<Failure>,
    /// The error of a wait that could not be made.
    rejection: Option<Failure>,
}

impl State {
    fn unwinding_error(&self) -> Option<Failure> {
        self.rejection.clone().or_else(|| self.open_wait.as_deref().map(suspension))
    }
}

impl Seal {
    /// Admits a call of `sleep` or `wait_for`. If this succeeds, [`Seal::end_call`] must follow.
    pub(super) fn begin_call(&self, name: &str) -> Result<(), Failure> {
        let mut state = self.state();
        if state.has_call {
            let error = Failure::final_(format!(
                "cannot wait for {name:?} during another wait: wait for one at a time"
            ));
            state.final_error.get_or_insert_with(|| error.clone());
            return Err(error);
        }
        if let Some(error) = state.unwinding_error() {
            return Err(error);
        }
        (state.has_call, state.final_error) = (true, None);
        Ok(())
    }

    pub(super) fn end_call(&self) {
        self.state().has_call = false;
    }

    /// Seals the attempt, and returns the failure that unwinds its handler.
    pub(super) fn suspend(&self, name: &str) -> Failure {
        self.state().open_wait = Some(name.into());
        suspension(name)
    }

    /// Seals the attempt with a wait's error, so that a handler which ignores it skips no wait.
    pub(super) fn reject(&self, error: &Failure) {
        let mut state = self.state();
        if state.unwinding_error().is_none() {
            (state.rejection, state.final_error) = (Some(error.clone()), None);
        }
    }

    pub(super) fn open_wait(&self) -> Option<String> {
        self.state().open_wait.clone()
    }

    /// Returns the failure that unwinds the handler, if the attempt is sealed.
    pub(super) fn suspension(&self) -> Option<Failure> {
        self.state().unwinding_error()
    }

    pub(super) fn record_step_error(&self, error: &Failure) {
        if error.next() == NextStep::Final {
            self.state().final_error.get_or_insert_with(|| error.clone());
        }
    }

    /// Returns what a sealed attempt reports. The cluster turns an ordinary failure into the wait.
    pub(super) fn outcome(&self) -> Option<Failure> {
        let suspension = self.suspension()?;
        Some(self.state().final_error.clone().unwrap_or(suspension))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn suspension(name: &str) -> Failure {
    Failure::new(format!("the job is suspended while it waits for {name:?}"))
}

//! Decides how an attempt ends once one of its waits is open.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::client::worker::failure::Failure;
use crate::jobs::job::Verdict;
use crate::jobs::next_step::NextStep;

const STEP_ERRORS_MAX: usize = 1000;

/// An open wait seals its attempt: no further step starts, and the handler's result is discarded.
#[derive(Debug, Default)]
pub(super) struct Seal(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// A call has begun that may seal the attempt.
    has_call: bool,
    /// The signal of the open wait.
    open_wait: Option<String>,
    /// The first final error beside that call or wait. It outranks the wait.
    final_error: Option<Failure>,
    /// The error of a wait that could not be made.
    rejection: Option<Failure>,
    /// The ordinary errors of the latest steps that failed beside that call or wait.
    step_errors: VecDeque<Failure>,
}

impl State {
    fn error_to_stop_handler(&self) -> Option<Failure> {
        self.rejection.clone().or_else(|| self.open_wait.as_deref().map(suspension_error))
    }
}

impl Seal {
    /// Admits a call of `sleep` or `wait_for`. If this succeeds, [`Seal::finish_wait_call`] must
    /// follow.
    pub(super) fn start_wait_call(&self, name: &str) -> Result<(), Failure> {
        let mut state = self.lock_state();
        if state.has_call {
            let error = Failure::final_(format!(
                "cannot wait for {name:?} during another wait: wait for one at a time"
            ));
            state.final_error.get_or_insert_with(|| error.clone());
            return Err(error);
        }
        if let Some(error) = state.error_to_stop_handler() {
            return Err(error);
        }
        (state.has_call, state.final_error) = (true, None);
        state.step_errors.clear();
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

    /// Seals the attempt with a wait's error, so that a handler which ignores it skips no wait.
    pub(super) fn record_wait_error(&self, error: &Failure) {
        let mut state = self.lock_state();
        if state.error_to_stop_handler().is_none() {
            (state.rejection, state.final_error) = (Some(error.clone()), None);
        }
    }

    pub(super) fn open_wait_name(&self) -> Option<String> {
        self.lock_state().open_wait.clone()
    }

    /// Returns the failure that unwinds the handler, if the attempt is sealed.
    pub(super) fn error_to_stop_handler(&self) -> Option<Failure> {
        self.lock_state().error_to_stop_handler()
    }

    pub(super) fn record_step_error(&self, error: &Failure) {
        let mut state = self.lock_state();
        if error.next_step() == NextStep::Final {
            state.final_error.get_or_insert_with(|| error.clone());
        } else if error.next_step() == NextStep::Usual
            && state.error_to_stop_handler().as_ref() != Some(error)
        {
            state.step_errors.push_front(error.clone());
            state.step_errors.truncate(STEP_ERRORS_MAX);
        }
    }

    /// Returns what the attempt reports. If it is sealed, the cluster turns an ordinary failure
    /// into the wait.
    pub(super) fn report(&self, returned: (Verdict, NextStep)) -> (Verdict, NextStep) {
        let state = self.lock_state();
        let Some(suspension) = state.error_to_stop_handler() else { return returned };
        if let Some(error) = state.final_error.as_ref().or(state.rejection.as_ref()) {
            error.clone().into_report()
        } else if state.step_errors.iter().any(|error| error.clone().into_report() == returned) {
            (returned.0, NextStep::StepFailed)
        } else {
            suspension.into_report()
        }
    }

    fn lock_state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn suspension_error(name: &str) -> Failure {
    Failure::new(format!("the job is suspended while it waits for {name:?}"))
}

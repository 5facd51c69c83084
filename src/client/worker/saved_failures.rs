//! Saves the failures after which a job goes on, and decides what it means if one ends the handler.

use std::sync::Once;

use serde::{Deserialize, Serialize};

use crate::client::inputs::InputSource;
use crate::client::json::{decode, encode};
use crate::client::worker::checkpoints::to_failure;
use crate::client::worker::context::Context;
use crate::client::worker::failure::{Failure, Origin, StepRound};
use crate::client::worker::failure_tracker::FollowedFailure;
use crate::client::worker::scope::CallId;
use crate::jobs::checkpoints::failures::{FailureOperation, FailureWrite, SavedFailure};
use crate::jobs::checkpoints::limits::VALUE_BYTES_MAX;
use crate::jobs::job::ERROR_BYTES_MAX;
use crate::jobs::next_step::NextStep;
use crate::jobs::options::RETRIES_MAX;
use crate::jobs::terminal::replace_control_chars;
use crate::tasks;
use crate::types::JobId;
use crate::wire::message::{Code, Request};
use crate::wire::refusal::truncate;

/// Maximum number of nested steps that the error of a saved failure names.
const NAMED_STEPS_MAX: usize = 3;

/// Maximum length of the line that `raftq show` prints. It counts toward the job's saved bytes.
const SUMMARY_BYTES_MAX: usize = 200;

/// The value of a saved failure.
#[derive(Serialize, Deserialize)]
struct Value {
    message: String,
    next_step: NextStep,
    tries: u64,
    is_parallel: bool,
    origin: Origin,
    nested: Vec<StepRound>,
}

impl From<SavedFailure> for FollowedFailure {
    fn from(SavedFailure { name, round, next, error, value, .. }: SavedFailure) -> Self {
        let (failure, tries, is_parallel, nested) = match decode(&value) {
            Ok(Value { message, next_step, tries, is_parallel, origin, nested }) => {
                (Failure::from_parts(message, next_step, origin), tries, is_parallel, nested)
            }
            // A worker in another language has saved it.
            Err(_) => (Failure::new(error), u64::MAX, false, Vec::new()),
        };
        Self { step: StepRound { name, round }, failure, next, tries, is_parallel, nested }
    }
}

impl Context {
    /// Precedes new work in the handler, or in the step `parent`: saves the failures that it
    /// follows. If that is not possible, or too early, the attempt is sealed.
    pub(super) async fn go_on(&self, parent: Option<CallId>, to: &str) -> Result<(), Failure> {
        let ledger = self.checkpoint_cache();
        if !ledger.lock_state().failures.unsaved(parent).is_empty() {
            let save = |context: Self| async move { context.save_failures(parent).await };
            self.write_in_turn(save).await.map_err(|error| {
                ledger.lock_state().failures.stop(parent);
                self.seal_with_error(error)
            })?;
        }
        if let Some(wait) = &mut ledger.lock_state().failed_wait {
            wait.next.get_or_insert_with(|| to.into());
        }
        Ok(())
    }

    async fn save_failures(&self, parent: Option<CallId>) -> Result<(), Failure> {
        let ledger = self.checkpoint_cache();
        self.check_not_suspended()?;
        let unsaved = ledger.lock_state().failures.unsaved(parent).to_vec();
        // Among parallel steps, new work does not show that the handler has seen the error.
        let is_early = |it: &&FollowedFailure| it.is_parallel && self.is_retried(&it.failure);
        if let Some(early) = unsaved.iter().find(is_early) {
            // This changes nothing, and shows whether the cluster can save failures at all.
            if self.write_failure(self.build_forget(early.step.clone())).await? {
                return Err(self.failure_to_report(early.failure.clone()));
            }
        }
        for followed in unsaved {
            let is_saved = self.write_failure(self.build_failure_save(&followed)?).await?;
            let mut state = ledger.lock_state();
            state.failures.remove_unsaved(parent, &followed.step);
            if is_saved {
                state.failed_wait = None;
                state.failures.insert_saved(followed);
            }
        }
        Ok(())
    }

    /// Forgets the failures of a loop's earlier iterations, which a later attempt would take for
    /// those of the current one.
    pub(super) async fn forget_stale_failures(&self) -> Result<(), Failure> {
        let next_stale =
            |context: &Self| context.checkpoint_cache().lock_state().failures.next_stale();
        if next_stale(self).is_none() {
            return Ok(());
        }
        let forget = |context: Self| async move {
            while let Some(step) = next_stale(&context) {
                context.write_failure(context.build_forget(step.clone())).await?;
                context.checkpoint_cache().lock_state().failures.remove_saved(&step);
            }
            Ok(())
        };
        self.write_in_turn(forget).await.map_err(|error| self.seal_with_error(error))
    }

    /// Runs writes after those of other callers. They get their own task, because a caller that is
    /// no longer polled, as in a buffered stream, would otherwise block the others forever.
    async fn write_in_turn<F>(&self, write: impl FnOnce(Self) -> F) -> Result<(), Failure>
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let (context, write) = (self.clone(), Box::pin(write(self.clone())));
        let unfinished = self.step_tracker().track_running_save();
        let in_turn = async move {
            let (_one_at_a_time, _unfinished) =
                (context.checkpoint_cache().lock_failure_saves().await, unfinished);
            write.await
        };
        let InputSource::Cluster(_) = self.input_source() else { return in_turn.await };
        tasks::spawn(in_turn).await
    }

    /// Returns whether the job runs again if this failure ends the attempt.
    pub(super) fn is_retried(&self, failure: &Failure) -> bool {
        let next = failure.next_step();
        let is_free = next.retry_after_ms().is_some()
            && !next.is_delay_counted_as_retry()
            && self.attempts_since_progress() <= RETRIES_MAX;
        next != NextStep::Final && !self.is_at_most_once() && (is_free || self.retries_left() > 0)
    }

    /// Returns what the attempt reports if it ends with `failure`, and prepares the writes that
    /// must precede that report.
    pub(super) fn failure_to_report(&self, failure: Failure) -> Failure {
        if let Some(sealed) = self.step_tracker().suspension_state().error_to_stop_handler() {
            return sealed;
        }
        let mut state = self.checkpoint_cache().lock_state();
        let Origin { steps, causes, .. } = failure.origin();
        let is_delay = failure.next_step().retry_after_ms().is_some();
        let is_saved = |step: &&StepRound| state.failures.is_saved(step);
        // A step that has asked for a delay itself is meant to run again too.
        let reopened: Vec<_> =
            causes.iter().chain(steps).filter(|_| is_delay).filter(is_saved).collect();
        let kept: Vec<_> =
            steps.iter().filter(is_saved).filter(|it| !reopened.contains(it)).collect();
        // These can be reported as final, but the wait's error has not ended the job.
        if (is_delay || !kept.is_empty())
            && let Some(wait) = &mut state.failed_wait
        {
            wait.next.get_or_insert_with(|| wait.name.clone());
        }
        if let Some(explained) = explain_final_failure(self.id(), &failure, &kept) {
            return explained;
        }
        state.reopened = reopened.into_iter().cloned().collect();
        drop(state);
        failure.enforce_retry_limit_on_retry_after(self)
    }

    /// Tells the cluster what a later attempt may run again. `next` is about to be reported.
    pub(super) async fn write_before_report(&self, next: NextStep) {
        let (reopened, went_on_to) = {
            let mut state = self.checkpoint_cache().lock_state();
            let wait = state.failed_wait.take().filter(|_| next == NextStep::Final);
            (std::mem::take(&mut state.reopened), wait.and_then(|it| it.next))
        };
        let go_on = went_on_to.map(|name| self.build_failure_write(FailureOperation::GoOn, &name));
        let forgets = reopened.into_iter().map(|step| self.build_forget(step));
        for write in go_on.into_iter().chain(forgets) {
            let _delays_shutdown = self.step_tracker().track_running_save();
            if let Err(error) = self.write_failure(write).await {
                return self.log(format!("raftq: warning: {}", error.message()));
            }
        }
    }

    fn build_failure_write(&self, operation: FailureOperation, name: &str) -> FailureWrite {
        FailureWrite::new((self.id(), self.fence()), operation, name)
    }

    fn build_forget(&self, StepRound { name, round }: StepRound) -> FailureWrite {
        FailureWrite { round, ..self.build_failure_write(FailureOperation::Forget, &name) }
    }

    fn build_failure_save(&self, followed: &FollowedFailure) -> Result<FailureWrite, Failure> {
        let FollowedFailure { step, failure, next, tries, is_parallel, nested } = followed;
        let encode_with = |origin, nested| {
            let (message, next_step) = (failure.message().into(), failure.next_step());
            encode(&Value {
                message,
                next_step,
                tries: *tries,
                is_parallel: *is_parallel,
                origin,
                nested,
            })
            .map_err(|why| Failure::final_(format!("cannot save {:?}: {why}", step.name)))
        };
        let mut value = encode_with(failure.origin().clone(), nested.clone())?;
        if value.len() > VALUE_BYTES_MAX {
            value = encode_with(Origin::default(), Vec::new())?;
        }
        let line = replace_control_chars(failure.message().lines().next().unwrap_or_default());
        Ok(FailureWrite {
            round: step.round.clone(),
            next: next.clone(),
            error: truncate(&line, SUMMARY_BYTES_MAX).into(),
            value,
            ..self.build_failure_write(FailureOperation::Save, &step.name)
        })
    }

    /// Returns `false` if the cluster's level is too low for the write.
    async fn write_failure(&self, write: FailureWrite) -> Result<bool, Failure> {
        static WARNING: Once = Once::new();
        self.check_not_abandoned()?;
        let InputSource::Cluster(client) = self.input_source() else {
            let mut state = self.checkpoint_cache().lock_state();
            if write.operation != FailureOperation::Forget {
                state.test_signals.keep_last_timeout();
            }
            let bytes = state.saved.values().map(|it| it.value.len()).sum();
            state.has_progress |= state.test_failures.write(write, bytes)?;
            return Ok(true);
        };
        let is_save = write.operation == FailureOperation::Save;
        let request = Request::WriteFailure(Box::new(write));
        let Err(error) = self.request_until_decided(client, request).await? else {
            self.checkpoint_cache().lock_state().has_progress |= is_save;
            return Ok(true);
        };
        if error.refusal().is_none_or(|refusal| refusal.code != Code::FailedPrecondition) {
            return Err(to_failure(error));
        }
        WARNING.call_once(|| {
            log::warn!(
                "job {} went on after a failure, which a cluster below level 14 cannot save. A \
                 retry or wake-up may take another branch until all nodes are upgraded",
                self.id()
            );
        });
        Ok(false)
    }
}

/// Returns `None` if none of the steps that returned `failure` has saved it.
fn explain_final_failure(id: JobId, failure: &Failure, saved: &[&StepRound]) -> Option<Failure> {
    let name = &saved.first()?.name;
    let redo = saved.iter().take(NAMED_STEPS_MAX).map(|it| format!(" --redo {}", quote(&it.name)));
    let explanation = format!(
        "; this is final, because the job went on after step {name:?} failed. If it has undone \
         earlier steps, retry it with `--restart`. To run the step again, return \
         `Failure::retry_after(delay, \"why\").caused_by(&failure)` (over --stdio, \
         `retry_after_ms` with `cause`), or run `raftq dead retry{} {id}`",
        redo.collect::<String>()
    );
    let message = truncate(failure.message(), ERROR_BYTES_MAX.saturating_sub(explanation.len()));
    Some(Failure::from_parts(format!("{message}{explanation}"), NextStep::Final, Origin::default()))
}

/// Quotes a name for a shell, if it needs that.
fn quote(name: &str) -> String {
    match name.chars().all(|it| it.is_alphanumeric() || "-_.:/".contains(it)) {
        true => name.into(),
        false => format!("'{}'", name.replace('\'', r"'\''")),
    }
}

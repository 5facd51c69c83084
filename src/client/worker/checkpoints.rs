//! Steps and cursors, with which a handler resumes where an earlier attempt stopped.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::client::{Client, unexpected_reply};
use crate::client::clock;
use crate::client::inputs::InputSource;
use crate::client::json::{decode, encode};
use crate::client::worker::context::Context;
use crate::client::worker::failure::Failure;
use crate::client::worker::ledger::CheckpointCache;
use crate::client::worker::scope::StepCaller;
use crate::jobs::checkpoints::limits::{
    checkpoint_quota_error, duplicate_name_error, invalid_name_error,
};
use crate::jobs::checkpoints::{
    Checkpoint, CheckpointKind, CheckpointWrite, Operation, kind_mismatch_error,
};
use crate::phrases::STEP_FAILED;
use crate::tasks;
use crate::types::Millis;
use crate::wire::message::{Code, Reply, Request};

/// The pause before a request is repeated while the cluster is unavailable.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Marks a name as used. Dropping the value frees the name, so that a failed step can be repeated.
struct NameGuard<'a> {
    ledger: &'a CheckpointCache,
    name: Option<&'a str>,
}

impl NameGuard<'_> {
    fn keep_name_claimed(mut self) {
        self.name = None;
    }
}

impl Drop for NameGuard<'_> {
    fn drop(&mut self) {
        if let Some(name) = self.name {
            self.ledger.lock_state().used.remove(name);
        }
    }
}

impl Context {
    /// Runs `work` and saves its result, unless an earlier attempt has done so. Either way, returns
    /// the value as it is decoded from JSON. An error is not saved.
    ///
    /// A step runs **at least once**: if the worker dies before the save, the step runs again. A
    /// blocking handler can call this through any `block_on`. When a stopping worker's grace period
    /// ends, a running step and the code after it get half of the job's `kill_after`, at most 5 s.
    /// A step that returns after its attempt was abandoned is not saved.
    ///
    /// Dropping this future drops `work`, so run parallel steps with `join!`, not `try_join!`. The
    /// result of finished work is still saved, and a second call with the name returns it.
    ///
    /// ```
    /// use raftq::{Context, Failure};
    ///
    /// async fn fulfil(job: Context, order: u64) -> Result<String, Failure> {
    ///     let receipt: String = job.step("charge", || charge(order)).await?;
    ///     job.step("ship", || ship(&receipt)).await
    /// }
    /// # async fn charge(order: u64) -> Result<String, Failure> { Ok(format!("receipt {order}")) }
    /// # async fn ship(receipt: &str) -> Result<String, Failure> { Ok(receipt.into()) }
    /// # let attempt = raftq::TestAttempt::new(raftq::Job::payload("orders", "")).unwrap();
    /// # assert_eq!(async_std::task::block_on(fulfil(attempt.context(), 7)).unwrap(), "receipt 7");
    /// ```
    ///
    /// # Errors
    /// The error of `work`. A final failure if the name is invalid or was already used in this
    /// attempt, if the value exceeds a limit, or if it does not match `T`. An ordinary failure if
    /// the attempt has ended. While the cluster is unavailable, the call waits.
    pub async fn step<T, E, F>(&self, name: &str, work: impl FnOnce() -> F) -> Result<T, Failure>
    where
        T: Serialize + DeserializeOwned,
        E: Into<Failure>,
        F: Future<Output = Result<T, E>>,
    {
        let (claim, saved) = self.claim_checkpoint_name(CheckpointKind::Step, name).await?;
        if !self.step_tracker().is_inside_step() {
            self.record_step_call(name);
        }
        if let Some(saved) = saved {
            claim.keep_name_claimed();
            return decode_value(name, &saved.value);
        }
        let Some(_running) = self.step_tracker().try_start_step() else {
            // An earlier error could start a fallback, or drop the steps that are still running.
            if !self.step_tracker().has_handler_returned() {
                self.cancelled().await;
            }
            return Err(attempt_ended_error());
        };
        let work = async move {
            let value = encode_value(name, &work().await.map_err(Into::into)?)?;
            // A value that no later attempt could read must not be saved.
            decode_value::<T>(name, &value).map(|_| value.clone())
        };
        let value = self.run_and_save_step(name, work).await.inspect_err(|error| {
            // An outer step may still handle the error.
            if !self.step_tracker().is_inside_step() {
                self.step_tracker().suspension_state().record_step_error(error);
            }
        })?;
        claim.keep_name_claimed();
        decode_value(name, &value)
    }

    /// Opens a cursor, which has the last saved value, or else `initial`.
    ///
    /// ```
    /// # async fn import(job: raftq::Context) -> Result<(), raftq::Failure> {
    /// let mut rows = job.cursor("rows", 0_u64).await?;
    /// while *rows.value() < 1_000_000 {
    ///     // Import the next 5,000 rows.
    ///     rows.save(rows.value() + 5000).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`Context::step`].
    pub async fn cursor<T>(&self, name: &str, initial: T) -> Result<Cursor<T>, Failure>
    where
        T: Serialize + DeserializeOwned,
    {
        let (claim, saved) = self.claim_checkpoint_name(CheckpointKind::Cursor, name).await?;
        claim.keep_name_claimed();
        let (value, version) = match saved {
            Some(saved) => (decode_value(name, &saved.value)?, saved.version),
            None => (initial, 0),
        };
        Ok(Cursor { context: self.clone(), name: name.into(), value, version })
    }

    /// Runs the work of a step, and saves its value.
    async fn run_and_save_step(
        &self,
        name: &str,
        work: impl Future<Output = Result<Bytes, Failure>>,
    ) -> Result<Bytes, Failure> {
        let started = clock::now();
        let value = self.step_tracker().run_attributing_steps_to(StepCaller::Step, work).await;
        let has_failed = value.as_ref().is_err_and(|it| {
            it.next_step().retry_after_ms().is_none()
                && self.step_tracker().suspension_state().error_to_stop_handler().as_ref()
                    != Some(it)
        });
        if has_failed && !self.is_abandoned() {
            // The web UI looks for this line.
            self.log(STEP_FAILED.format_with([&format!("{name:?}")]));
            if !self.step_tracker().is_inside_step() {
                self.record_step_failure(name);
            }
        }
        let value = value?;
        let duration_ms = Some(clock::now().0.saturating_sub(started.0));
        let write = self.build_checkpoint_write(Operation::SaveStep, name, value.clone());
        self.save_checkpoint(CheckpointWrite { duration_ms, ..write }).await?;
        Ok(value)
    }

    /// Marks a name as used, and returns what an earlier attempt has saved under it.
    async fn claim_checkpoint_name<'a>(
        &'a self,
        kind: CheckpointKind,
        name: &'a str,
    ) -> Result<(NameGuard<'a>, Option<Checkpoint>), Failure> {
        if let Some(fault) = invalid_name_error(name) {
            return Err(Failure::final_(fault));
        }
        self.step_tracker().mark_has_steps();
        let ledger = self.checkpoint_cache();
        // An earlier call may have been dropped during its save.
        let saving = ledger.lock_state().saving.get(name).cloned();
        if let Some(saving) = saving {
            let (Ok(()) | Err(oneshot::Canceled)) = saving.await;
        }
        // On a slow link, a response with all checkpoints would time out again and again.
        if self.had_checkpoints_at_start() {
            let (id, fence, name) = (self.id(), Some(self.fence()), Some(name.into()));
            ledger.insert_missing(
                self.request_checkpoints(Request::ReadCheckpoints { id, fence, name }).await?,
            );
        }
        self.check_not_abandoned()?;
        self.check_not_suspended()?;
        let mut state = ledger.lock_state();
        let saved = state.saved.get(name).cloned();
        if let Some(saved) = saved.as_ref().filter(|saved| saved.kind != kind) {
            return Err(Failure::final_(kind_mismatch_error(saved)));
        }
        if !state.used.insert(name.into()) {
            return Err(Failure::final_(duplicate_name_error(name)));
        }
        Ok((NameGuard { ledger, name: Some(name) }, saved))
    }

    fn build_checkpoint_write(
        &self,
        operation: Operation,
        name: &str,
        value: Bytes,
    ) -> CheckpointWrite {
        CheckpointWrite {
            value,
            ..CheckpointWrite::new((self.id(), self.fence()), operation, name)
        }
    }

    /// Saves a value, even if this future is dropped.
    async fn save_checkpoint(&self, write: CheckpointWrite) -> Result<(), Failure> {
        if let Some(fault) =
            write.validation_error().or_else(|| self.limit_error_in_test_mode(&write))
        {
            return Err(Failure::final_(fault));
        }
        let InputSource::Cluster(_) = self.input_source() else {
            return self.write_and_cache_checkpoint(write).await;
        };
        let (context, unfinished) = (self.clone(), self.step_tracker().track_running_save());
        let (name, (in_flight, saving)) = (write.name.to_string(), oneshot::channel());
        self.checkpoint_cache().lock_state().saving.insert(name.clone(), saving.shared());
        let save = async move {
            let result = context.write_and_cache_checkpoint(write).await;
            context.checkpoint_cache().lock_state().saving.remove(&name);
            drop((context, in_flight, unfinished));
            result
        };
        tasks::spawn(save).await
    }

    async fn write_and_cache_checkpoint(&self, write: CheckpointWrite) -> Result<(), Failure> {
        self.request_checkpoints(Request::WriteCheckpoint(Box::new(write.clone()))).await?;
        let CheckpointWrite { operation, name, value, version, duration_ms, fence, .. } = write;
        let (kind, attempt, saved_ms) = (operation.kind(), self.attempt(), Millis(0));
        let (name, mut state) = (name.to_string(), self.checkpoint_cache().lock_state());
        let saved = &mut state.saved;
        let is_progress = saved.get(&name).is_none_or(|former| former.value != value);
        let new = Checkpoint { name, kind, value, attempt, fence, saved_ms, duration_ms, version };
        saved.insert(new.name.clone(), new);
        state.has_progress |= is_progress;
        Ok(())
    }

    /// Enforces the limits of a whole job if there is no cluster to do so.
    fn limit_error_in_test_mode(&self, write: &CheckpointWrite) -> Option<String> {
        let InputSource::Fixed(_) = self.input_source() else { return None };
        let state = self.checkpoint_cache().lock_state();
        let others = state.saved.iter().filter(|(name, _)| **name != *write.name);
        let bytes: usize = others.clone().map(|(_, saved)| saved.value.len()).sum();
        checkpoint_quota_error(&write.name, others.count() + 1, bytes + write.value.len())
    }

    pub(super) fn check_not_abandoned(&self) -> Result<(), Failure> {
        if self.is_abandoned() { Err(attempt_ended_error()) } else { Ok(()) }
    }

    /// Once a wait is open, only the steps that are already running may continue.
    fn check_not_suspended(&self) -> Result<(), Failure> {
        let scope = self.step_tracker();
        scope
            .suspension_state()
            .error_to_stop_handler()
            .filter(|_| !scope.is_inside_step())
            .map_or(Ok(()), Err)
    }

    async fn request_checkpoints(&self, request: Request) -> Result<Vec<Checkpoint>, Failure> {
        self.check_not_abandoned()?;
        let InputSource::Cluster(client) = self.input_source() else { return Ok(Vec::new()) };
        let Reply::Checkpoints(listing) = self.request_with_retries(client, request).await? else {
            return Err(unexpected_reply().into());
        };
        Ok(listing.checkpoints)
    }

    /// Repeats a request until the cluster decides it, or the attempt has ended.
    pub(super) async fn request_with_retries(
        &self,
        client: &Client,
        request: Request,
    ) -> Result<Reply, Failure> {
        let mut has_warned = false;
        loop {
            self.check_not_abandoned()?;
            let error = match client.request(request.clone()).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            match error.refusal().map(|refusal| refusal.code) {
                _ if error.is_retryable() || !error.is_definite() => {}
                Some(Code::AlreadyExists | Code::InvalidArgument) => {
                    return Err(Failure::final_(error));
                }
                Some(_) | None => return Err(Failure::new(error)),
            }
            if !std::mem::replace(&mut has_warned, true) {
                log::warn!("job {} is waiting for the cluster: {error}", self.id());
            }
            tasks::sleep(RETRY_PAUSE).await;
        }
    }
}

/// A position in a loop that outlives the attempt. See [`Context::cursor`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Cursor<T> {
    context: Context,
    name: String,
    value: T,
    version: u64,
}

impl<T: Serialize + DeserializeOwned> Cursor<T> {
    /// Returns the last saved value, or else the initial one.
    pub fn value(&self) -> &T {
        &self.value
    }

    /// Replaces the value, and returns once a majority of the nodes has it on disk.
    ///
    /// # Errors
    /// As for [`Context::step`].
    pub async fn save(&mut self, value: T) -> Result<(), Failure> {
        self.context.check_not_suspended()?;
        let bytes = encode_value(&self.name, &value)?;
        let value = decode_value(&self.name, &bytes)?;
        // Counted first, because a save whose future is dropped may still be applied.
        self.version = self.version.saturating_add(1);
        let write = self.context.build_checkpoint_write(Operation::SaveCursor, &self.name, bytes);
        self.context.save_checkpoint(CheckpointWrite { version: self.version, ..write }).await?;
        self.value = value;
        Ok(())
    }
}

pub(super) fn attempt_ended_error() -> Failure {
    Failure::new("the attempt has ended or was abandoned, so it runs and saves no step")
}

fn encode_value<T: Serialize>(name: &str, value: &T) -> Result<Bytes, Failure> {
    encode(value).map_err(|why| Failure::final_(format!("cannot save {name:?}: {why}")))
}

fn decode_value<T: DeserializeOwned>(name: &str, value: &[u8]) -> Result<T, Failure> {
    decode(value).map_err(|why| {
        Failure::final_(format!(
            "the value of {name:?} does not match its type: {why}. If the type has changed, run \
             `raftq dead retry --restart`"
        ))
    })
}

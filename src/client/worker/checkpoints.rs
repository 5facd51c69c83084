//! Steps and cursors, with which a handler resumes where an earlier attempt stopped.

use std::future::Future;
use std::time::Duration;

use async_std::task::yield_now;
use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::client::{Client, unexpected_reply};
use crate::client::clock;
use crate::client::error::Error;
use crate::client::inputs::InputSource;
use crate::client::json::{decode, encode};
use crate::client::worker::context::Context;
use crate::client::worker::failure::Failure;
use crate::client::worker::failure_tracker::CallKind;
use crate::client::worker::ledger::CheckpointCache;
use crate::client::worker::open_calls::StepCall;
use crate::client::worker::scope::StepCaller;
use crate::jobs::checkpoints::limits::{
    checkpoint_quota_error, duplicate_name_error, invalid_name_error,
};
use crate::jobs::checkpoints::{
    Checkpoint, CheckpointKind, CheckpointWrite, JobCheckpoints, Operation, kind_mismatch_error,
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
    /// the value as it is decoded from JSON.
    ///
    /// **Once the job goes on after an error, that error is saved,** and later attempts get an
    /// equal [`Failure`] without running `work`. A job goes on when it starts a new step, wait or
    /// call, or opens a cursor. If the step overlapped another, the job first uses its retries. A
    /// saved failure that ends the handler is final: see [`Failure::caused_by`]. To try again in
    /// the same attempt, call the step again. A step's error keeps its first 8 KiB.
    ///
    /// A step runs **at least once**: if the worker dies before the save, the step runs again. A
    /// blocking handler can call this through any `block_on`. When a stopping worker's grace period
    /// ends, a running step and the code after it get half of the job's `kill_after`, at most 5 s.
    /// A step that returns after its attempt was abandoned is not saved.
    ///
    /// Dropping this future drops `work`, so run parallel steps with `join!`, not `try_join!`. The
    /// result of finished work is still saved, and a second call with the name returns it. A step
    /// that is dropped has not failed, so a later attempt runs it again.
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
        let work = async move {
            let value = work().await.map_err(Into::into)?;
            let value = encode_value(name, &value)?;
            // A value that no later attempt could read must not be saved.
            decode_value::<T>(name, &value).map(|_| value.clone())
        };
        decode_value(name, &self.step_with_bytes(name, Box::pin(work)).await?)
    }

    /// Like [`Context::step`], for a value that is already encoded.
    pub(super) async fn step_with_bytes(
        &self,
        name: &str,
        work: impl Future<Output = Result<Bytes, Failure>>,
    ) -> Result<Bytes, Failure> {
        check_name(name)?;
        let call = StepCall::begin(self, name).await;
        if let InputSource::Fixed(_) = self.input_source() {
            // Joined steps must overlap, as they do while they wait for a cluster.
            yield_now().await;
        }
        // Nested steps would overflow the stack of an unoptimized program without this box.
        let failure = match call.drive(Box::pin(self.replay_or_run_step(&call, name, work))).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(failure)) => failure,
            Err(error) => return Err(error.into_library_error()),
        };
        if failure.next_step().retry_after_ms().is_none() {
            // The web UI looks for this line.
            self.log(STEP_FAILED.format_with([&format!("{name:?}")]));
        }
        // A step that was joined with this one must begin before it could follow the failure.
        yield_now().await;
        Err(self.checkpoint_cache().lock_state().failures.record_failure(call.id, failure))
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
        let saved = self.open_cursor(name).await.map_err(Failure::into_library_error)?;
        let (value, version) = match saved {
            Some(saved) => (decode_value(name, &saved.value)?, saved.version),
            None => (initial, 0),
        };
        Ok(Cursor { context: self.clone(), name: name.into(), value, version })
    }

    pub(super) async fn open_cursor(&self, name: &str) -> Result<Option<Checkpoint>, Failure> {
        check_name(name)?;
        let parent = self.step_tracker().current_step();
        self.checkpoint_cache().lock_state().failures.follow(parent, CallKind::Cursor, name);
        let (claim, saved) = self.claim_checkpoint_name(CheckpointKind::Cursor, name).await?;
        if parent.is_some() || !self.step_tracker().has_handler_returned() {
            self.go_on(parent, name).await?;
        }
        claim.keep_name_claimed();
        Ok(saved)
    }

    pub(super) async fn save_cursor(
        &self,
        name: &str,
        value: Bytes,
        version: u64,
    ) -> Result<(), Failure> {
        self.check_not_suspended().map_err(Failure::into_library_error)?;
        let write = self.build_checkpoint_write(Operation::SaveCursor, name, value);
        let write = CheckpointWrite { version, ..write };
        self.save_checkpoint(write).await.map_err(Failure::into_library_error)
    }

    /// Returns a step's value or failure. The outer error says that the step has neither.
    async fn replay_or_run_step(
        &self,
        call: &StepCall<'_>,
        name: &str,
        work: impl Future<Output = Result<Bytes, Failure>>,
    ) -> Result<Result<Bytes, Failure>, Failure> {
        self.forget_stale_failures().await?;
        let (claim, saved) = self.claim_checkpoint_name(CheckpointKind::Step, name).await?;
        let ledger = self.checkpoint_cache();
        if let Some(failure) = ledger.lock_state().failures.replay(call.id, saved.is_some()) {
            return Ok(Err(failure));
        }
        if let Some(saved) = saved {
            claim.keep_name_claimed();
            return Ok(Ok(saved.value));
        }
        let Some(_running) = self.step_tracker().try_start_step() else {
            // An earlier error could start a fallback, or drop the steps that are still running.
            if !self.step_tracker().has_handler_returned() {
                self.cancelled().await;
            }
            return Err(attempt_ended_error());
        };
        self.go_on(call.parent, name).await?;
        let (started, caller) = (clock::now(), StepCaller::Step(call.id));
        let result = self.step_tracker().run_attributing_steps_to(caller, work).await;
        if ledger.lock_state().failures.is_stopped(call.id) {
            let seal = self.step_tracker().suspension_state();
            return Err(seal.error_to_stop_handler().unwrap_or_else(attempt_ended_error));
        }
        let value = match result {
            Ok(value) => value,
            Err(error) if error.origin().is_library || self.is_abandoned() => return Err(error),
            Err(failure) => return Ok(Err(failure)),
        };
        let duration_ms = Some(clock::now().0.saturating_sub(started.0));
        let write = self.build_checkpoint_write(Operation::SaveStep, name, value.clone());
        self.save_checkpoint(CheckpointWrite { duration_ms, ..write }).await?;
        claim.keep_name_claimed();
        Ok(Ok(value))
    }

    /// Marks a name as used, and returns what an earlier attempt has saved under it.
    async fn claim_checkpoint_name<'a>(
        &'a self,
        kind: CheckpointKind,
        name: &'a str,
    ) -> Result<(NameGuard<'a>, Option<Checkpoint>), Failure> {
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
            let read = Request::ReadCheckpoints { id, fence, name };
            if let Some(listing) = self.request_checkpoints(read).await? {
                ledger.insert_missing(listing.checkpoints, listing.failures);
            }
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
        let CheckpointWrite { operation, value, version, duration_ms, fence, .. } = write;
        let (kind, attempt, saved_ms) = (operation.kind(), self.attempt(), Millis(0));
        let (name, mut state) = (write.name.to_string(), self.checkpoint_cache().lock_state());
        let saved = &mut state.saved;
        let is_progress = saved.get(&name).is_none_or(|former| former.value != value);
        let new = Checkpoint { name, kind, value, attempt, fence, saved_ms, duration_ms, version };
        saved.insert(new.name.clone(), new);
        if is_progress {
            (state.has_progress, state.failed_wait) = (true, None);
            state.test_signals.keep_last_timeout();
            if kind == CheckpointKind::Cursor {
                state.failures.record_cursor_change(&write.name);
            }
        }
        Ok(())
    }

    /// Enforces the limits of a whole job if there is no cluster to do so.
    fn limit_error_in_test_mode(&self, write: &CheckpointWrite) -> Option<String> {
        let InputSource::Fixed(_) = self.input_source() else { return None };
        let state = self.checkpoint_cache().lock_state();
        let others = state.saved.iter().filter(|(name, _)| **name != *write.name);
        let bytes: usize = others.clone().map(|(_, saved)| saved.value.len()).sum();
        let bytes = bytes + state.test_failures.value_bytes() + write.value.len();
        checkpoint_quota_error(&write.name, others.count() + 1, bytes)
    }

    pub(super) fn check_not_abandoned(&self) -> Result<(), Failure> {
        if self.is_abandoned() { Err(attempt_ended_error()) } else { Ok(()) }
    }

    /// Once the attempt is sealed, only the steps that are already running may continue.
    pub(super) fn check_not_suspended(&self) -> Result<(), Failure> {
        let scope = self.step_tracker();
        scope
            .suspension_state()
            .error_to_stop_handler()
            .filter(|_| !scope.is_inside_step())
            .map_or(Ok(()), Err)
    }

    /// Returns `None` in a unit test.
    async fn request_checkpoints(
        &self,
        request: Request,
    ) -> Result<Option<JobCheckpoints>, Failure> {
        self.check_not_abandoned()?;
        let InputSource::Cluster(client) = self.input_source() else { return Ok(None) };
        let Reply::Checkpoints(listing) = self.request_with_retries(client, request).await? else {
            return Err(unexpected_reply().into());
        };
        Ok(Some(*listing))
    }

    /// Like [`Context::request_until_decided`], for a caller that expects no rejection.
    pub(super) async fn request_with_retries(
        &self,
        client: &Client,
        request: Request,
    ) -> Result<Reply, Failure> {
        self.request_until_decided(client, request).await?.map_err(to_failure)
    }

    /// Repeats a request until the cluster decides it. Fails if the attempt has ended.
    pub(super) async fn request_until_decided(
        &self,
        client: &Client,
        request: Request,
    ) -> Result<Result<Reply, Error>, Failure> {
        let mut has_warned = false;
        loop {
            self.check_not_abandoned()?;
            let error = match client.request(request.clone()).await {
                Err(error) if error.is_retryable() || !error.is_definite() => error,
                decided => {
                    let refusal = decided.as_ref().err().and_then(Error::refusal);
                    if refusal.is_some_and(|it| it.code == Code::StaleFence) {
                        self.mark_disturbed();
                    }
                    return Ok(decided);
                }
            };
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
        let bytes = encode_value(&self.name, &value)?;
        let value = decode_value(&self.name, &bytes)?;
        // Counted first, because a save whose future is dropped may still be applied.
        self.version = self.version.saturating_add(1);
        self.context.save_cursor(&self.name, bytes, self.version).await?;
        self.value = value;
        Ok(())
    }
}

pub(super) fn attempt_ended_error() -> Failure {
    Failure::new("the attempt has ended or was abandoned, so it runs and saves no step")
}

/// A rejection is final if every retry would get it too.
pub(super) fn to_failure(rejection: Error) -> Failure {
    match rejection.refusal().map(|refusal| refusal.code) {
        Some(Code::AlreadyExists | Code::InvalidArgument) => Failure::final_(rejection),
        Some(_) | None => Failure::new(rejection),
    }
}

pub(super) fn usage_error(message: String) -> Failure {
    Failure::final_(message).into_library_error()
}

fn check_name(name: &str) -> Result<(), Failure> {
    invalid_name_error(name).map(usage_error).map_or(Ok(()), Err)
}

fn encode_value<T: Serialize>(name: &str, value: &T) -> Result<Bytes, Failure> {
    encode(value).map_err(|why| usage_error(format!("cannot save {name:?}: {why}")))
}

fn decode_value<T: DeserializeOwned>(name: &str, value: &[u8]) -> Result<T, Failure> {
    decode(value).map_err(|why| {
        usage_error(format!(
            "the value of {name:?} does not match its type: {why}. If the type has changed, run \
             `raftq dead retry --restart`"
        ))
    })
}

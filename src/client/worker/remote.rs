//! What a handler in another process needs besides the public API.
//!
//! Its JSON values stay text, so that they pass through unchanged. It also has no call stack here,
//! so it says which step makes a request, and which failure it passes on.

use std::time::Duration;

use bytes::Bytes;
use serde::de::IgnoredAny;

use crate::client::client::Client;
use crate::client::inputs::InputSource;
use crate::client::job::Job;
use crate::client::json::{JsonDecodeError, decode};
use crate::client::worker::Worker;
use crate::client::worker::calls::Settled;
pub(crate) use crate::client::worker::calls::Shape;
use crate::client::worker::checkpoints::usage_error;
use crate::client::worker::context::Context;
use crate::client::worker::failure::Failure;
use crate::client::worker::handler::{check_not_abandoned, wrap_blocking_handler};
use crate::client::worker::json::{check_result_fits, payload_or_inputs};
use crate::client::worker::scope::{CallId, StepCaller};
use crate::jobs::job::signals::WaitRequest;
use crate::jobs::next_step::NextStep;
use crate::jobs::resources::Resources;
use crate::phrases::WORKER_STOPPED;
use crate::tasks;
use crate::types::QueueName;

/// A step whose work is running.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunningStep(CallId);

/// A remote handler's attempt. The methods are those of [`Context`], with values as JSON on one
/// line.
#[derive(Clone, Debug)]
pub(crate) struct RemoteContext(pub(crate) Context);

impl Worker {
    /// Serves the queues with one handler, which gets a thread for each attempt. With `names`, it
    /// gets only the jobs of those tasks.
    pub(crate) fn remote(
        mut self,
        queues: &[QueueName],
        names: &[String],
        resources: Resources,
        handler: impl AsyncFn(RemoteContext, Bytes) -> Result<Bytes, Failure> + Send + Sync + 'static,
    ) -> Self {
        let handler = wrap_blocking_handler(move |context: Context, payload| {
            tasks::block_on(async {
                let payload = payload_or_inputs(&context, payload).await?;
                check_not_abandoned(&context)?;
                let result = handler(RemoteContext(context.clone()), payload).await?;
                check_result_fits(&context, result)
            })
        });
        for queue in queues.iter().map(QueueName::as_str) {
            if names.is_empty() {
                self = self.add_queue_handler(queue, handler.clone());
            }
            for name in names {
                self = self.register_task_handler(queue, name, handler.clone());
            }
        }
        // The other process has promised no more than its slots, and may have only one thread.
        Self { resources, holds_slots: true, ..self }
    }
}

impl RemoteContext {
    pub(crate) fn kill_after(&self) -> Duration {
        self.0.step_tracker().kill_after()
    }

    /// Returns whether the attempt is over or sealed, so that its handler should return.
    pub(crate) fn must_unwind(&self) -> bool {
        let steps = self.0.step_tracker();
        steps.has_handler_returned()
            || steps.suspension_state().error_to_stop_handler().is_some()
            || self.0.is_abandoned()
    }

    /// Fails the job because of an invalid request, even if the handler ignores the error.
    pub(crate) fn reject(&self, why: String) -> Failure {
        self.0.seal_with_error(Failure::final_(why))
    }

    /// Makes a request from a step's work, or else from the handler itself.
    pub(crate) async fn request_from<T>(
        &self,
        step: Option<RunningStep>,
        request: impl Future<Output = T>,
    ) -> T {
        let caller = step.map_or(StepCaller::Handler, |step| StepCaller::Step(step.0));
        self.0.step_tracker().run_attributing_steps_to(caller, request).await
    }

    pub(crate) async fn step<F: Future<Output = Result<Bytes, Failure>>>(
        &self,
        name: &str,
        work: impl FnOnce(RunningStep) -> F,
    ) -> Result<String, Failure> {
        let work = async {
            let step = self.0.step_tracker().current_step().expect("work runs inside its step");
            work(RunningStep(step)).await
        };
        saved_json(name, &self.0.step_with_bytes(name, work).await?)
    }

    /// Returns a cursor's saved value and its version.
    pub(crate) async fn open_cursor(&self, name: &str) -> Result<Option<(String, u64)>, Failure> {
        let saved = self.0.open_cursor(name).await.map_err(Failure::into_library_error)?;
        saved.map(|it| Ok((saved_json(name, &it.value)?, it.version))).transpose()
    }

    /// `version` must be higher than that of the cursor's previous value.
    pub(crate) async fn save_cursor(
        &self,
        name: &str,
        value: Bytes,
        version: u64,
    ) -> Result<String, Failure> {
        self.0.save_cursor(name, value.clone(), version).await?;
        saved_json(name, &value)
    }

    pub(crate) async fn wait_for(
        &self,
        name: &str,
        signal: Option<&str>,
        timeout: Duration,
    ) -> Result<Option<String>, Failure> {
        let wait = self.0.build_wait_request(name, timeout);
        let wait = WaitRequest { signal: signal.map(Into::into), ..wait };
        self.0.wait_for_value(wait, one_line_json).await
    }

    pub(crate) async fn call(
        &self,
        submitter: &Client,
        name: &str,
        children: Vec<Job>,
        shape: Shape,
        timeout: Duration,
    ) -> Result<Settled<String>, Failure> {
        let InputSource::Cluster(worker) = self.0.input_source() else {
            unreachable!("a remote handler runs only in a worker");
        };
        let call = async {
            let (exclusive, call) = self.0.begin_call(name, children, shape, timeout).await?;
            self.0.call_in_cluster(exclusive, [worker, submitter], call, shape, one_line_json).await
        };
        call.await.map_err(|error| self.0.seal_with_error(error))
    }
}

impl Job {
    /// Makes a parsed job a child, whose id the cluster chooses.
    pub(crate) fn without_id(mut self) -> Self {
        self.id = None;
        self
    }
}

impl Failure {
    /// Requeues the job without using an attempt.
    pub(crate) fn interrupted() -> Self {
        Self::new(WORKER_STOPPED.to_string()).with_next_step(NextStep::Interrupted)
    }

    /// Makes this failure stand for `cause`, as if the handler had passed that one on. It keeps its
    /// own message, and its own next step unless that is the usual one.
    pub(crate) fn passing_on(self, cause: &Self) -> Self {
        let next = Some(self.next_step()).filter(|it| *it != NextStep::Usual);
        let next = next.unwrap_or(cause.next_step());
        Self::from_parts(self.message().into(), next, cause.origin().clone())
    }
}

/// Checks that the bytes are one JSON value. In that, a line break can only be white space.
fn one_line_json(bytes: &[u8]) -> Result<String, JsonDecodeError> {
    decode::<IgnoredAny>(bytes)?;
    Ok(crate::text::decode(bytes).unwrap_or_default().replace(['\n', '\r'], " "))
}

fn saved_json(name: &str, value: &[u8]) -> Result<String, Failure> {
    one_line_json(value)
        .map_err(|why| usage_error(format!("the saved value of {name:?} is not JSON: {why}")))
}

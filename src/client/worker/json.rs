//! Handlers with JSON arguments and results, and their selection by task name.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::client::error::Error;
use crate::client::json::{CHAIN, FAN_IN, TASK, TASK_INPUT, decode, encode};
use crate::client::worker::Worker;
use crate::client::worker::context::Context;
use crate::client::worker::failure::Failure;
use crate::client::worker::handler::{
    Handler, check_not_abandoned, fail_immediately, wrap_async_handler, wrap_blocking_handler,
};
use crate::phrases::NOT_UNDERSTOOD;
use crate::tasks;
use crate::text::{self, InvalidText};
use crate::types::QueueName;

/// Delay before a job runs again if its task or argument is unknown, or if its inputs are
/// temporarily unavailable.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Maximum total size of the results that a fan-in holds in memory.
const FAN_IN_BYTES_MAX: usize = 256 << 20;

/// The handlers of one queue, by task name.
pub(super) type Tasks = BTreeMap<String, Handler>;

impl Worker {
    /// Serves a queue with an async handler whose argument and result are JSON.
    ///
    /// The argument is the payload of [`Job::json`](crate::Job::json), the previous result of
    /// [`Job::chain`](crate::Job::chain), or the list of results of
    /// [`Job::fan_in`](crate::Job::fan_in). The result `()` is stored as `null`. The job fails
    /// without a retry if the argument does not match `A`, or if the result cannot be stored.
    #[must_use]
    pub fn json<H, A, F, R>(self, queue: impl AsRef<str>, handler: H) -> Self
    where
        H: Fn(Context, A) -> F + Send + Sync + 'static,
        A: DeserializeOwned + Send,
        F: Future<Output = Result<R, Failure>> + Send,
        R: Serialize,
    {
        self.add_queue_handler(queue.as_ref(), wrap_json_handler(handler))
    }

    /// Like [`Worker::json`], for a handler that blocks. See [`Worker::queue_blocking`].
    #[must_use]
    pub fn json_blocking<H, A, R>(self, queue: impl AsRef<str>, handler: H) -> Self
    where
        H: Fn(Context, A) -> Result<R, Failure> + Send + Sync + 'static,
        A: DeserializeOwned,
        R: Serialize,
    {
        self.add_queue_handler(queue.as_ref(), wrap_blocking_json_handler(handler))
    }

    /// Like [`Worker::json`], but only for the jobs whose [`Job::task`](crate::Job::task) is
    /// `name`. A queue can have any number of tasks.
    ///
    /// A job with an unknown task runs again after 2 s without using an attempt, so that old and
    /// new workers can overlap in a deploy. So does a job whose argument has an unknown enum
    /// variant, or an unknown field of a type with `#[serde(deny_unknown_fields)]`. Without that
    /// attribute, serde ignores the field. A job without a task name fails.
    #[must_use]
    pub fn task<H, A, F, R>(self, queue: impl AsRef<str>, name: &str, handler: H) -> Self
    where
        H: Fn(Context, A) -> F + Send + Sync + 'static,
        A: DeserializeOwned + Send,
        F: Future<Output = Result<R, Failure>> + Send,
        R: Serialize,
    {
        self.register_task_handler(queue.as_ref(), name, wrap_json_handler(handler))
    }

    /// Like [`Worker::task`], for a handler that blocks. See [`Worker::queue_blocking`].
    #[must_use]
    pub fn task_blocking<H, A, R>(self, queue: impl AsRef<str>, name: &str, handler: H) -> Self
    where
        H: Fn(Context, A) -> Result<R, Failure> + Send + Sync + 'static,
        A: DeserializeOwned,
        R: Serialize,
    {
        self.register_task_handler(queue.as_ref(), name, wrap_blocking_json_handler(handler))
    }

    pub(super) fn register_task_handler(
        mut self,
        queue: &str,
        name: &str,
        handler: Handler,
    ) -> Self {
        // Replace the queue's dispatcher. Any other handler stays, so `serve` reports the conflict.
        let mut tasks = self.tasks.remove(queue).unwrap_or_default();
        if let Ok(queue) = QueueName::new(queue)
            && !tasks.is_empty()
        {
            self.handlers.remove(&queue);
        }
        if tasks.insert(name.to_owned(), handler).is_some() {
            self.record_config_error(format!(
                "the task {name:?} has two handlers in the queue {queue:?}"
            ));
        }
        self.tasks.insert(queue.to_owned(), tasks.clone());
        self.add_queue_handler(queue, task_dispatcher(tasks))
    }
}

impl Context {
    /// Reads all of the job's [inputs](Context::inputs), and parses their results as JSON. Use this
    /// method in a job that needs both its own payload and its inputs.
    ///
    /// # Errors
    /// The failure is final if an input did not complete, was purged or does not match `T`, or if
    /// the results exceed 256 MiB. If the cluster is unavailable, the failure is a delayed retry.
    pub async fn json_inputs<T: DeserializeOwned>(&self) -> Result<Vec<T>, Failure> {
        decode(&json_array(&fetch_input_results(self).await?))
            .map_err(|why| Failure::final_(format!("cannot parse the inputs: {why}")))
    }
}

fn task_dispatcher(tasks: Tasks) -> Handler {
    Arc::new(move |context, payload| {
        let Some(name) = context.meta().get(TASK) else {
            return fail_immediately(Failure::final_(
                "the job names no task: submit it with --meta task=NAME",
            ));
        };
        match tasks.get(name) {
            Some(handler) => handler(context, payload),
            None => {
                let why = format!("{NOT_UNDERSTOOD}know the task {name}");
                fail_immediately(retry_on_other_worker_error(why))
            }
        }
    })
}

/// Leaves a job to another worker. The leader recognizes this by the text of `why`. With a fixed
/// delay, two jobs could each return to the wrong worker forever.
fn retry_on_other_worker_error(why: String) -> Failure {
    Failure::retry_after(RETRY_DELAY.mul_f64(0.5 + fastrand::f64()), why)
}

fn wrap_json_handler<H, A, F, R>(handler: H) -> Handler
where
    H: Fn(Context, A) -> F + Send + Sync + 'static,
    A: DeserializeOwned + Send,
    F: Future<Output = Result<R, Failure>> + Send,
    R: Serialize,
{
    let handler = Arc::new(handler);
    wrap_async_handler(move |context: Context, payload| {
        let handler = Arc::clone(&handler);
        async move {
            let argument = argument_from_payload_or_inputs(&context, payload).await?;
            let result = handler(context.clone(), argument).await?;
            encode_result(&context, &result)
        }
    })
}

fn wrap_blocking_json_handler<H, A, R>(handler: H) -> Handler
where
    H: Fn(Context, A) -> Result<R, Failure> + Send + Sync + 'static,
    A: DeserializeOwned,
    R: Serialize,
{
    wrap_blocking_handler(move |context: Context, payload| {
        let argument = tasks::block_on(argument_from_payload_or_inputs(&context, payload))?;
        check_not_abandoned(&context)?;
        encode_result(&context, &handler(context.clone(), argument)?)
    })
}

async fn argument_from_payload_or_inputs<A: DeserializeOwned>(
    context: &Context,
    payload: Bytes,
) -> Result<A, Failure> {
    let payload = decode_to_utf8(&payload)
        .map_err(|why| Failure::final_(format!("cannot parse the argument: {why}")))?;
    // Python submits a call without arguments as `{}`, which `()` does not match.
    if payload == "{}"
        && size_of::<A>() == 0
        && context.meta().get(TASK_INPUT).is_none()
        && let Ok(nothing) = decode::<A>(b"null")
    {
        return Ok(nothing);
    }
    let text = payload_or_inputs(context, payload).await?;
    decode(&text).map_err(|why| match why.is_unknown && context.meta().get(TASK).is_some() {
        true => retry_on_other_worker_error(format!("{NOT_UNDERSTOOD}know the argument: {why}")),
        false => Failure::final_(format!("cannot parse the argument: {why}")),
    })
}

/// Returns the previous result in a chain, the list of results in a fan-in, or else the payload.
pub(super) async fn payload_or_inputs(context: &Context, payload: Bytes) -> Result<Bytes, Failure> {
    Ok(match context.meta().get(TASK_INPUT) {
        None => payload,
        Some(FAN_IN | CHAIN) if !matches!(payload.trim_ascii(), b"" | b"{}" | b"null") => {
            return Err(Failure::final_(
                "the step has extra arguments, but this task receives only the previous result: \
                 return them from the previous step",
            ));
        }
        Some(FAN_IN) => json_array(&fetch_input_results(context).await?),
        Some(CHAIN) => match fetch_input_results(context).await?.as_slice() {
            [only] => only.clone(),
            all => {
                let count = all.len();
                let why = format!("a job in a chain needs one prerequisite, but it has {count}");
                return Err(Failure::final_(why));
            }
        },
        Some(other) => {
            let why =
                format!("the metadata {TASK_INPUT} is {other:?}: expected {CHAIN} or {FAN_IN}");
            return Err(Failure::final_(why));
        }
    })
}

/// Returns the results of the job's inputs. Each is exactly one JSON value.
async fn fetch_input_results(context: &Context) -> Result<Vec<Bytes>, Failure> {
    let unread = |error: Error| match error.is_retryable() {
        true => Failure::retry_after(RETRY_DELAY, error),
        false => Failure::final_(error),
    };
    let (mut inputs, mut results, mut bytes) = (context.inputs(), Vec::new(), 0);
    while let Some(input) = inputs.next().await.map_err(unread)? {
        input.json::<IgnoredAny>().map_err(Failure::final_)?;
        bytes += input.result.len();
        if bytes > FAN_IN_BYTES_MAX {
            return Err(Failure::final_(format!(
                "the inputs exceed {} MiB: read them one at a time with Context::inputs",
                FAN_IN_BYTES_MAX >> 20
            )));
        }
        results.push(decode_to_utf8(&input.result).map_err(Failure::final_)?);
    }
    Ok(results)
}

/// Returns the text without a byte order mark, so that it can be compared or joined with others.
fn decode_to_utf8(bytes: &Bytes) -> Result<Bytes, InvalidText> {
    Ok(match text::decode(bytes)? {
        Cow::Borrowed(text) => bytes.slice_ref(text.as_bytes()),
        Cow::Owned(text) => text.into(),
    })
}

fn json_array(values: &[Bytes]) -> Bytes {
    [b"[".as_slice(), &values.join(&b','), b"]"].concat().into()
}

/// Both errors are final, because a retry would repeat the work and then fail in the same way.
fn encode_result(context: &Context, result: &impl Serialize) -> Result<Bytes, Failure> {
    let bytes = encode(result)
        .map_err(|why| Failure::final_(format!("cannot serialize the result: {why}")))?;
    check_result_fits(context, bytes)
}

pub(super) fn check_result_fits(context: &Context, bytes: Bytes) -> Result<Bytes, Failure> {
    let (size, limit) = (bytes.len(), context.result_bytes_max());
    if size > limit {
        return Err(Failure::final_(format!(
            "the result has {size} bytes, but the job can store at most {limit}: raise its \
             keep-output (up to 1 MiB), or store the result elsewhere and return its location"
        )));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::client::Client;
    use crate::client::job::{Job, new_id};
    use crate::client::worker::test_attempt::TestAttempt;
    use crate::jobs::job::Body;
    use crate::jobs::next_step::NextStep;
    use crate::types::UniqueKey;

    #[derive(serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Refund {
        reason: Reason,
    }

    #[derive(serde::Deserialize, Serialize)]
    enum Reason {
        Damaged,
    }

    fn worker() -> Worker {
        let client = Client::builder().seeds(["127.0.0.1:1"]).build().unwrap();
        Worker::new(&client)
            .task("q", "sum", async |_, terms: Vec<u32>| Ok(terms.iter().sum::<u32>()))
            .task("q", "refund", async |_, refund: Refund| Ok(refund.reason))
            .task("q", "nothing", async |_, ()| Ok(()))
            .task("q", "inputs", async |job: Context, ()| job.json_inputs::<u8>().await)
            .task("q", "mean", async |_, count: f64| Ok([Some(0.0 / count)]))
            .task("q", "mean-step", async |job: Context, count: f64| {
                job.step("mean", async || Ok::<_, Failure>(Some(0.0 / count))).await.map(drop)
            })
            .task_blocking("q", "text", |_, bytes: usize| Ok("a".repeat(bytes - 2)))
    }

    /// Returns the result, or the next step and the error.
    fn run(job: Job, inputs: &[&'static str]) -> Result<Bytes, (NextStep, String)> {
        let Body::Payload(payload) = job.clone().into_new().unwrap().body else { panic!() };
        let attempt = TestAttempt::new(job).unwrap().inputs(inputs.iter().copied());
        let (_, handler) = worker().handlers.pop_first().unwrap();
        let (verdict, next) = tasks::block_on(handler(attempt.context(), payload));
        verdict.error.map_or(Ok(verdict.output), |error| Err((next, error)))
    }

    fn task(name: &str, payload: &'static str) -> Job {
        Job::payload("q", payload).task(name)
    }

    #[test]
    fn argument_comes_from_the_payload_or_prerequisite_results() {
        assert_eq!(run(task("sum", "[1, 2]"), &["7"]), Ok("3".into()));
        assert_eq!(run(task("nothing", "null"), &[]), Ok("null".into()));
        assert_eq!(run(task("nothing", "{}"), &[]), Ok("null".into()));
        assert_eq!(run(task("inputs", "null"), &["2", "1"]), Ok("[2,1]".into()));
        assert_eq!(run(Job::chain("q", new_id()).task("sum"), &["[4,5]"]), Ok("9".into()));
        assert_eq!(run(Job::fan_in("q").task("sum"), &["4", "6\n"]), Ok("10".into()));
        assert_eq!(run(Job::fan_in("q").task("sum"), &[]), Ok("0".into()));
    }

    #[test]
    fn payload_and_inputs_may_start_with_a_byte_order_mark() {
        assert_eq!(run(task("sum", "\u{feff}[1, 2]"), &[]), Ok("3".into()));
        assert_eq!(run(task("nothing", "\u{feff}{}"), &[]), Ok("null".into()));
        let inputs = ["\u{feff}4", "\u{feff}6"];
        assert_eq!(run(Job::fan_in("q").task("sum"), &inputs), Ok("10".into()));
    }

    #[test]
    fn invalid_task_input_or_oversized_result_fails_without_a_retry() {
        for (job, inputs, text) in [
            (task("sum", r#"[1, "2"]"#), &[][..], "cannot parse the argument: [1]: invalid type"),
            (Job::fan_in("q").task("sum"), &["1,2"], "cannot parse the result of job"),
            (Job::chain("q", new_id()).task("sum"), &["[]", "[]"], "but it has 2"),
            (task("sum", "[]").meta(TASK_INPUT, "all"), &[], "expected result or results"),
            (task("sum", "[1]").meta(TASK_INPUT, CHAIN), &["[2]"], "has extra arguments"),
            (task("text", "1025").keep_output(1024), &[], "the result has 1025 bytes"),
            (task("mean", "0"), &[], "the result: [0]: JSON cannot represent NaN"),
            (task("mean-step", "0"), &[], "JSON cannot represent NaN"),
            (task("nothing", r#"{"a":1}"#), &[], "expected unit"),
            (task("refund", "{}"), &[], "missing field `reason`"),
            (task("sum", r#"["unknown field"]"#), &[], "invalid type"),
            (Job::payload("q", "[]"), &[], "the job names no task"),
        ] {
            let (next, error) = run(job, inputs).unwrap_err();
            assert!(next == NextStep::Final && error.contains(text), "{next:?}: {error}");
        }
        let largest = Job::json("q", &(1 << 20)).unwrap().task("text");
        assert_eq!(run(largest, &[]).unwrap().len(), 1 << 20);
    }

    #[test]
    fn unique_key_is_prefixed_with_the_task_name_once() {
        let job = task("sum", "[]").unique(UniqueKey::new("k").unwrap()).into_new().unwrap();
        let again = Job::from(job).into_new().unwrap();
        assert_eq!(again.options.unwrap().unique.as_ref().unwrap().as_str(), "sum:k");
    }

    #[test]
    fn job_with_an_unknown_task_waits_for_another_worker() {
        let delay_ms = |_| {
            let (next, error) = run(task("new", "null"), &[]).unwrap_err();
            assert_eq!(error, "this worker does not know the task new");
            next.retry_after_ms().unwrap()
        };
        let delays: Vec<u64> = (0..16).map(delay_ms).collect();
        assert!(delays.iter().all(|ms| (1000..=3000).contains(ms)), "{delays:?}");
        assert!(delays.iter().any(|ms| *ms != delays[0]), "{delays:?}");
    }

    #[test]
    fn job_with_an_unknown_field_or_variant_waits_for_a_newer_worker() {
        assert_eq!(run(task("refund", r#"{"reason":"Damaged"}"#), &[]), Ok(r#""Damaged""#.into()));
        for (payload, text) in [
            (r#"{"reason":"Damaged","cents":5}"#, "unknown field `cents`"),
            (r#"{"reason":"Late"}"#, "reason: unknown variant `Late`"),
        ] {
            let (next, error) = run(task("refund", payload), &[]).unwrap_err();
            assert!(next.retry_after_ms().is_some(), "{error}");
            assert!(error.contains(text), "{error}");
        }
    }

    #[test]
    fn conflicting_handlers_are_rejected() {
        let nothing = |_, ()| Ok(());
        assert!(worker().validate_config_and_get_id().is_ok());
        for worker in [
            worker().task_blocking("q", "sum", nothing),
            worker().json_blocking("q", nothing),
            worker().json_blocking("other", nothing).task_blocking("other", "sum", nothing),
        ] {
            assert!(
                worker
                    .validate_config_and_get_id()
                    .unwrap_err()
                    .to_string()
                    .contains("has two handlers")
            );
        }
    }
}

//! Runs a library worker's handlers and converts their results to verdicts.

use std::any::Any;
use std::collections::BTreeMap;
use std::future::{Future, pending};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;

use crate::client::worker::context::Context;
use crate::client::worker::failure::Failure;
use crate::client::worker::panic_trace;
use crate::client::worker::redaction::redact;
use crate::client::worker::returns::{HandlerError, Returns};
use crate::client::worker::scope::StepCaller;
use crate::jobs::job::attempt::Attempt;
use crate::jobs::job::{Body, Verdict, WORKER_SLOTS_MAX};
use crate::jobs::next_step::NextStep;
use crate::jobs::output_layout::Layout;
use crate::tasks::Pool;
use crate::types::QueueName;

/// A thread for each slot of the largest worker, and as many for abandoned handlers.
const THREADS_MAX: usize = 2 * WORKER_SLOTS_MAX as usize;

/// Runs the blocking handlers of all workers in this process.
static THREADS: Pool = Pool::new("blocking").with_threads_max(THREADS_MAX);

/// An attempt's result, and what happens next if it failed.
pub(crate) type AttemptResult = (Verdict, NextStep);

/// A type-erased async or blocking handler.
pub(crate) type Handler =
    Arc<dyn Fn(Context, Bytes) -> BoxFuture<'static, AttemptResult> + Send + Sync>;

pub(crate) type Handlers = BTreeMap<QueueName, Handler>;

pub(crate) fn wrap_async_handler<M, H, F, O, E>(handler: H) -> Handler
where
    H: Fn(Context, Bytes) -> F + Returns<M, O> + Send + Sync + 'static,
    F: Future<Output = Result<O, E>> + Send + 'static,
    E: HandlerError,
{
    Arc::new(move |context: Context, payload| {
        let limit = context.result_bytes_max();
        let log = context.clone();
        // The handler itself may panic before it returns its future.
        match catch_unwind(AssertUnwindSafe(|| handler(context, payload))) {
            Ok(future) => AssertUnwindSafe(future)
                .catch_unwind()
                .map(move |result| match result {
                    Ok(Ok(output)) => {
                        to_attempt_result(check_result_size(H::to_bytes(output), limit))
                    }
                    Ok(Err(error)) => to_attempt_result(Err(failure_from_error(error, &log))),
                    Err(panic) => {
                        to_attempt_result(Err(log_panic_and_build_failure(panic.as_ref(), &log)))
                    }
                })
                .boxed(),
            Err(panic) => futures::future::ready(to_attempt_result(Err(
                log_panic_and_build_failure(panic.as_ref(), &log),
            )))
            .boxed(),
        }
    })
}

/// Wraps a blocking handler, which runs on a thread of its own.
pub(crate) fn wrap_blocking_handler<M, H, O, E>(handler: H) -> Handler
where
    H: Fn(Context, Bytes) -> Result<O, E> + Returns<M, O> + Send + Sync + 'static,
    E: HandlerError,
{
    let handler = Arc::new(handler);
    Arc::new(move |context: Context, payload| {
        let limit = context.result_bytes_max();
        let handler = Arc::clone(&handler);
        let execution = context.execution_guard();
        let work = move || {
            // The thread continues if the attempt is abandoned.
            let _execution = execution;
            let running = context.clone();
            let _entered = running.step_tracker().set_current_caller(StepCaller::Handler);
            if let Err(failure) = check_not_abandoned(&running) {
                return to_attempt_result(Err(failure));
            }
            match catch_unwind(AssertUnwindSafe(|| handler(context, payload))) {
                Ok(Ok(output)) => {
                    let result = to_attempt_result(check_result_size(H::to_bytes(output), limit));
                    running.keep_result_if_undisturbed(&result.0);
                    result
                }
                Ok(Err(error)) => to_attempt_result(Err(failure_from_error(error, &running))),
                Err(panic) => {
                    to_attempt_result(Err(log_panic_and_build_failure(panic.as_ref(), &running)))
                }
            }
        };
        THREADS.spawn(work).boxed()
    })
}

/// A blocking handler may have waited for a thread or for its inputs, and cannot be dropped. The
/// worker ignores this failure, like any result of an abandoned attempt.
pub(super) fn check_not_abandoned(context: &Context) -> Result<(), Failure> {
    match context.is_abandoned() {
        true => Err(Failure::new("the attempt was abandoned before its handler started")),
        false => Ok(()),
    }
}

/// Keeps a handler's panics from its worker, also those of its destructors and of its error's
/// `Display`.
struct PanicBoundary<'a> {
    future: BoxFuture<'static, AttemptResult>,
    context: &'a Context,
}

impl PanicBoundary<'_> {
    async fn run_catching_panic(mut self) -> AttemptResult {
        let ended = AssertUnwindSafe(&mut self.future).catch_unwind().await;
        ended.unwrap_or_else(|panic| {
            to_attempt_result(Err(log_panic_and_build_failure(panic.as_ref(), self.context)))
        })
    }
}

impl Drop for PanicBoundary<'_> {
    fn drop(&mut self) {
        let future = std::mem::replace(&mut self.future, pending().boxed());
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| drop(future))) {
            let failure = log_panic_and_build_failure(panic.as_ref(), self.context);
            log::warn!("job {} was abandoned, and {}", self.context.id(), failure.message());
        }
    }
}

/// Runs an attempt, including its unfinished steps.
pub(crate) fn run_attempt(
    handlers: &Handlers,
    context: Context,
    assignment: Attempt,
) -> BoxFuture<'static, AttemptResult> {
    let why = match (handlers.get(&assignment.queue), assignment.body) {
        (Some(handler), Body::Payload(payload)) => {
            // Defer the call, so that all of the handler runs on the application's runtime.
            let handler = Arc::clone(handler);
            return async move {
                let handling = async {
                    let future = handler(context.clone(), payload);
                    PanicBoundary { future, context: &context }.run_catching_panic().await
                };
                let (mut verdict, next) = run_until_report(&context, handling).await;
                context.keep_result_if_undisturbed(&verdict);
                context.copy_log_to_verdict(&mut verdict);
                (verdict, next)
            }
            .boxed();
        }
        (Some(_), Body::Command(_)) => "this worker cannot run commands".to_owned(),
        (None, _) => format!("this worker has no handler for the queue {}", assignment.queue),
    };
    fail_immediately(Failure::new(why))
}

/// Runs a handler and its unfinished steps, and then the writes that precede the report.
pub(super) async fn run_until_report(
    context: &Context,
    handler: impl Future<Output = AttemptResult>,
) -> AttemptResult {
    let result = context.step_tracker().run_handler_and_steps(handler).await;
    #[cfg(feature = "json")]
    if !result.0.completed {
        // Boxed, so that the futures of all other attempts stay small.
        Box::pin(context.write_before_report(result.1)).await;
    }
    result
}

/// Fails an attempt without running a handler.
pub(super) fn fail_immediately(failure: Failure) -> BoxFuture<'static, AttemptResult> {
    futures::future::ready(to_attempt_result(Err(failure))).boxed()
}

fn failure_from_error(error: impl HandlerError, context: &Context) -> Failure {
    #[cfg(feature = "json")]
    return context.failure_to_report(error.into_failure());
    #[cfg(not(feature = "json"))]
    error.into_failure().enforce_retry_limit_on_retry_after(context)
}

impl Failure {
    /// Applies [`Failure::counts`] to an attempt. Below level 9, the cluster treats every delay as
    /// free, so the worker counts the attempts itself.
    pub(super) fn enforce_retry_limit_on_retry_after(self, job: &Context) -> Self {
        let Some(ms) = self
            .next_step()
            .retry_after_ms()
            .filter(|_| self.next_step().is_delay_counted_as_retry())
        else {
            return self;
        };
        let next = if job.retries_left() == 0 {
            NextStep::Final
        } else if job.cluster_counts_delay_as_retry() {
            self.next_step()
        } else if job.attempts_since_progress() > job.retries() {
            NextStep::Final
        } else if self.next_step().delays_whole_group() {
            NextStep::HoldGroup(ms)
        } else {
            NextStep::RetryAfter(ms)
        };
        self.with_next_step(next)
    }
}

/// An oversized result fails the attempt, because a partial result is worse than none.
fn check_result_size(output: Bytes, limit: usize) -> Result<Bytes, Failure> {
    if output.len() <= limit {
        return Ok(output);
    }
    Err(Failure::new(format!(
        "the result has {} bytes, but this job can store at most {limit}: raise its keep-output \
         (up to 1 MiB), or store the result elsewhere and return its location",
        output.len()
    )))
}

/// Converts a handler's result to a verdict. An oversized error is truncated.
pub(super) fn to_attempt_result(handled: Result<Bytes, Failure>) -> AttemptResult {
    handled.map_or_else(Failure::into_report, |output| {
        let verdict = Verdict {
            completed: true,
            exit_code: None,
            output,
            output_cut: false,
            error: None,
            layout: Layout::NONE,
        };
        (verdict, NextStep::Usual)
    })
}

/// Logs where the handler panicked, if that is known, and returns the attempt's failure.
fn log_panic_and_build_failure(panic: &(dyn Any + Send), context: &Context) -> Failure {
    let text = panic
        .downcast_ref::<&str>()
        .map(|text| (*text).to_owned())
        .or_else(|| panic.downcast_ref::<String>().cloned());
    if let Some(trace) = panic_trace::take_trace(text.as_deref().unwrap_or_default()) {
        context.log(redact(&trace));
    }
    Failure::new(format!("the handler panicked: {}", text.as_deref().unwrap_or("no message")))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use futures::future::join_all;

    use super::*;
    use crate::client::clock;
    use crate::client::inputs::InputSource;
    use crate::client::moment::Moment;
    use crate::client::worker::context::{Abandoned, ContextHandle, Lease};
    use crate::jobs::job::attempt::JobDetails;
    use crate::jobs::job::{ERROR_BYTES_MAX, OUTPUT_BYTES_MAX};
    use crate::tasks;
    use crate::types::{Fence, JobId};

    fn assignment(body: Body) -> Attempt {
        let queue = QueueName::new("mail").unwrap();
        Attempt {
            id: JobId([1; 16]),
            queue,
            attempt: 1,
            fence: Fence(7),
            timeout_ms: None,
            body,
            setup: None,
            clean: false,
            details: JobDetails::NONE,
        }
    }

    fn handle(handler: Handler, body: Body) -> Verdict {
        run_to_result(handler, body).0
    }

    fn run_to_result(handler: Handler, body: Body) -> AttemptResult {
        let (attempt, _hold) = start(handler, body);
        tasks::block_on(attempt)
    }

    fn start(handler: Handler, body: Body) -> (BoxFuture<'static, AttemptResult>, ContextHandle) {
        let handlers = Handlers::from([(QueueName::new("mail").unwrap(), handler)]);
        let (assignment, lease) = (assignment(body), Lease::default());
        lease.set_expiry(Moment::NEVER);
        let wake = futures::channel::mpsc::channel(1).0;
        let (context, hold) = Context::new(&assignment, InputSource::Fixed([].into()), lease, wake);
        (run_attempt(&handlers, context, assignment), hold)
    }

    #[test]
    fn blocking_handlers_of_many_slots_all_run_at_once() {
        const SLOTS: usize = 600;
        static STARTED: AtomicUsize = AtomicUsize::new(0);
        let deadline = clock::now().after(Duration::from_secs(60));
        let handler = wrap_blocking_handler(move |_, _| {
            STARTED.fetch_add(1, Ordering::SeqCst);
            while STARTED.load(Ordering::SeqCst) < SLOTS && clock::now() < deadline {
                std::thread::sleep(Duration::from_millis(100));
            }
            if STARTED.load(Ordering::SeqCst) == SLOTS { Ok(()) } else { Err("too few threads") }
        });
        let start = |_| start(Arc::clone(&handler), Body::Payload(Bytes::new()));
        let (attempts, _holds): (Vec<_>, Vec<_>) = (0..SLOTS).map(start).unzip();
        assert!(tasks::block_on(join_all(attempts)).iter().all(|(verdict, _)| verdict.completed));
    }

    #[test]
    fn blocking_handler_does_not_start_once_it_is_abandoned() {
        let handler = wrap_blocking_handler(|_, _| Ok::<_, String>(()));
        let (attempt, hold) = start(handler, Body::Payload(Bytes::new()));
        hold.mark_abandoned(Abandoned::TimedOut);
        assert!(!tasks::block_on(attempt).0.completed);
    }

    #[test]
    fn panic_in_an_error_display_fails_only_its_attempt() {
        struct Unprintable;
        impl std::fmt::Display for Unprintable {
            fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                panic!("no text")
            }
        }
        let asynchronous = wrap_async_handler(|_, _| async { Err::<Bytes, _>(Unprintable) });
        for handler in [asynchronous, wrap_blocking_handler(|_, _| Err::<Bytes, _>(Unprintable))] {
            let error = handle(handler, Body::Payload(Bytes::new())).error.unwrap();
            assert_eq!(error, "the handler panicked: no text");
        }
    }

    #[test]
    fn handler_panic_fails_only_its_attempt() {
        let payload = || Body::Payload(Bytes::from_static(b"x"));
        let early = wrap_async_handler(|_, _| {
            if true {
                panic!("early {}", 1);
            }
            async { Ok::<_, String>("") }
        });
        let late = wrap_async_handler(|_, _| async {
            if true { panic!("late") } else { Ok::<_, String>("") }
        });
        let blocking =
            wrap_blocking_handler(
                |_, _| if true { panic!("blocking") } else { Ok::<_, String>("") },
            );
        for (handler, text) in [(early, "early 1"), (late, "late"), (blocking, "blocking")] {
            let verdict = handle(handler, payload());
            assert!(!verdict.completed);
            assert_eq!(verdict.error, Some(format!("the handler panicked: {text}")));
        }
    }

    #[test]
    fn oversized_result_fails_and_long_error_is_truncated() {
        let echo = wrap_async_handler(|_, payload: Bytes| async move { Ok::<_, String>(payload) });
        let result = |bytes| Body::Payload(Bytes::from(vec![b'a'; bytes]));
        let whole = handle(Arc::clone(&echo), result(OUTPUT_BYTES_MAX));
        assert!(whole.completed && !whole.output_cut && whole.output.len() == OUTPUT_BYTES_MAX);
        let long = handle(echo, result(OUTPUT_BYTES_MAX + 1));
        assert!(!long.completed && long.output.is_empty());
        let error = long.error.unwrap();
        assert!(error.starts_with("the result has 16385 bytes"), "{error}");
        let wrong = wrap_blocking_handler(|_, _| Err::<Bytes, _>("é".repeat(ERROR_BYTES_MAX)));
        let error = handle(wrong, Body::Payload(Bytes::new())).error.unwrap();
        assert_eq!(error.len(), ERROR_BYTES_MAX);
    }

    #[test]
    fn completed_job_without_keep_output_drops_its_log() {
        let handler = wrap_blocking_handler(|job: Context, payload: Bytes| {
            job.log("hello");
            if payload.is_empty() { Err("empty") } else { Ok(payload) }
        });
        assert_eq!(handle(Arc::clone(&handler), Body::Payload("x".into())).output, "x");
        assert_eq!(handle(handler, Body::Payload(Bytes::new())).output, "hello\n");
    }

    #[test]
    fn a_handler_may_return_nothing() {
        let verdict = handle(
            wrap_async_handler(|_, _| async { Ok::<_, String>(()) }),
            Body::Payload("x".into()),
        );
        assert!(verdict.completed && verdict.output.is_empty());
    }

    #[test]
    fn failure_kind_selects_the_retry_behaviour() {
        let days = |days: u64| Duration::from_secs(days * 86_400);
        let too_long = "cannot retry after 31d: the maximum is 30d; no";
        for (failure, next, error) in [
            (Failure::from("no"), NextStep::Usual, "no"),
            (Failure::final_("no"), NextStep::Final, "no"),
            (Failure::hold_group(days(1), "no"), NextStep::HoldGroup(86_400_000), "no"),
            (Failure::retry_after(days(31), "no"), NextStep::Usual, too_long),
        ] {
            let handler = wrap_blocking_handler(move |_, _| Err::<Bytes, _>(failure.clone()));
            let expected = (Verdict::failed(error.into()), next);
            assert_eq!(run_to_result(handler, Body::Payload(Bytes::new())), expected);
        }
    }

    #[test]
    fn payload_handler_rejects_a_command_job() {
        let never = wrap_async_handler(|_, _| async { Ok::<_, String>("") });
        let error = handle(never, Body::Command(vec!["true".into()])).error.unwrap();
        assert_eq!(error, "this worker cannot run commands");
    }
}

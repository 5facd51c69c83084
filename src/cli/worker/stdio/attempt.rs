//! Runs one attempt in the application. Each of its requests is one call of the library's context.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, future};

use crate::cli::worker::stdio::input::{Action, AppError, AskId, Request};
use crate::cli::worker::stdio::link::{Ask, Link, Message};
use crate::cli::worker::stdio::output::Reply;
use crate::cli::worker::stdio::submits::parse_child;
use crate::client::client::Client;
use crate::client::worker::failure::Failure;
use crate::client::worker::remote::{RemoteContext, RunningStep, Shape};
use crate::tasks;

/// A handler is stuck if it has not answered this long after its stop and its `kill_after`.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// The number of an attempt's latest errors that a line can name as its `cause`.
const CAUSES_MAX: usize = 1000;

/// Sends a job to the application, and serves its requests until it answers.
pub(super) async fn run(
    link: &Link,
    submitter: &Client,
    job: RemoteContext,
    payload: Bytes,
) -> Result<Bytes, Failure> {
    let (context, mut messages) = (job.0.clone(), link.start_run(&job.0, &payload));
    drop(payload);
    let patience = job.kill_after() + STUCK_AFTER;
    let mut stop = pin!(
        async {
            link.stop_run(context.fence(), context.cancelled().await);
            tasks::sleep(patience).await;
            link.mark_stuck(context.fence());
        }
        .fuse()
    );
    let attempt = Arc::new(Attempt { job, submitter: submitter.clone(), state: Mutex::default() });
    let mut open = FuturesUnordered::new();
    let outcome = loop {
        // Each request begins before the next line is read, because their order matters.
        futures::select_biased! {
            () = open.select_next_some() => {}
            message = messages.next() => match message {
                Some(Message::Request(ask, request)) => {
                    open.push(Arc::clone(&attempt).serve(ask, request).boxed());
                }
                Some(Message::End(outcome)) => break outcome,
                None => return Err(Failure::interrupted()),
            },
            () = stop => {}
        }
    };
    if !open.is_empty() {
        // The library waits for steps that outlast their handler.
        let context = context.clone();
        tasks::spawn(async move {
            future::select(open.collect::<()>(), pin!(context.cancelled())).await;
        });
    }
    outcome.map_err(|error| attempt.failure_from(error))
}

struct Attempt {
    job: RemoteContext,
    submitter: Client,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The steps whose functions are running.
    steps: BTreeMap<AskId, RunningStep>,
    /// The last version of each open cursor.
    cursors: BTreeMap<String, u64>,
    /// The latest requests that have failed, oldest first.
    failures: VecDeque<(AskId, Failure)>,
}

/// A request's failure, and its reply if that says more.
struct Rejection(Failure, Option<Reply>);

impl From<Failure> for Rejection {
    fn from(failure: Failure) -> Self {
        Self(failure, None)
    }
}

impl Attempt {
    async fn serve(self: Arc<Self>, ask: Ask, Request { name, inside, action }: Request) {
        let is_wait =
            matches!(action, Action::Sleep(_) | Action::Wait { .. } | Action::Call { .. });
        if is_wait && inside.is_none() && !self.lock().steps.is_empty() {
            self.job.0.log(format!(
                "raftq: {name:?} begins when the running steps have finished. If a step has asked \
                 for it, that never happens: wait before or after the step"
            ));
        }
        let step = inside.map(|id| self.lock().steps.get(&id).copied().ok_or(id));
        let result = match step.transpose() {
            Ok(step) => self.job.request_from(step, self.perform(&ask, &name, action)).await,
            Err(id) => {
                let why = format!("{name:?} is inside ask {id}, which is not a running step");
                Err(self.job.reject(why).into())
            }
        };
        let reply = result.unwrap_or_else(|Rejection(failure, reply)| {
            let reply = match self.job.must_unwind() {
                true => Reply::unwind(),
                false => reply.unwrap_or_else(|| Reply::failure(&failure)),
            };
            let failures = &mut self.lock().failures;
            failures.drain(..failures.len().saturating_sub(CAUSES_MAX - 1));
            failures.push_back((ask.id, failure));
            reply
        });
        ask.reply(reply);
    }

    async fn perform(&self, ask: &Ask, name: &str, action: Action) -> Result<Reply, Rejection> {
        let value = match action {
            Action::Step => self.job.step(name, |step| self.run_step(ask, step)).await?,
            Action::OpenCursor => {
                let saved = self.job.open_cursor(name).await?;
                let (value, version) = saved.unwrap_or_else(|| ("null".into(), 0));
                self.lock().cursors.insert(name.into(), version);
                value
            }
            Action::SaveCursor(value) => {
                let version = self.lock().cursors.get_mut(name).map(|version| {
                    *version = version.saturating_add(1);
                    *version
                });
                let why = || format!("the cursor {name:?} is not open: read it before you save it");
                let version = version.ok_or_else(|| self.job.reject(why()))?;
                self.job.save_cursor(name, value, version).await?
            }
            Action::Sleep(duration) => {
                self.job.0.sleep(name, duration).await.map(|()| "null")?.into()
            }
            Action::Wait { signal, timeout } => {
                self.job.wait_for(name, signal.as_deref(), timeout).await?.ok_or_else(|| {
                    let error = format!("the wait for {name:?} timed out");
                    Rejection(Failure::final_(error.as_str()), Some(Reply::timed_out(&error)))
                })?
            }
            Action::Call { children, shape, timeout } => {
                return self.call(name, &children, shape, timeout).await;
            }
            Action::Invalid(why) => return Err(self.job.reject(format!("{name:?}: {why}")).into()),
        };
        Ok(Reply::value(&value))
    }

    async fn run_step(&self, ask: &Ask, step: RunningStep) -> Result<Bytes, Failure> {
        self.lock().steps.insert(ask.id, step);
        let outcome = ask.run_step().await;
        self.lock().steps.remove(&ask.id);
        outcome.map_err(|error| self.failure_from(error))
    }

    async fn call(
        &self,
        name: &str,
        children: &[String],
        shape: Shape,
        timeout: Duration,
    ) -> Result<Reply, Rejection> {
        let children = children.iter().map(|child| parse_child(child, self.job.0.queue()));
        let children = (children.collect::<Result<_, _>>())
            .map_err(|why| self.job.reject(format!("invalid call {name:?}: {why}")))?;
        let rejection = |error| {
            let reply = Reply::call_error(&error);
            Rejection(error.into(), Some(reply))
        };
        let results = self.job.call(&self.submitter, name, children, shape, timeout).await?;
        let results = results.map_err(rejection)?.into_iter();
        if shape == Shape::Settled {
            return Ok(Reply::settled(results.map(|result| match result {
                Ok(value) => Reply::value(&value),
                Err(error) => Reply::call_error(&error),
            })));
        }
        let values = results.collect::<Result<Vec<_>, _>>().map_err(rejection)?.join(",");
        Ok(Reply::value(&if shape == Shape::One { values } else { format!("[{values}]") }))
    }

    /// Restores what the library knows about the errors that the application passes on.
    fn failure_from(&self, AppError { message, next, causes }: AppError) -> Failure {
        let (mut failure, state) = (Failure::new(message).with_next_step(next), self.lock());
        for (position, id) in causes.iter().enumerate() {
            match state.failures.iter().rfind(|(own, _)| own == id) {
                Some((_, cause)) if next.retry_after_ms().is_some() || position > 0 => {
                    failure = failure.caused_by(cause);
                }
                Some((_, cause)) => failure = failure.passing_on(cause),
                None => self.job.0.log(format!(
                    "raftq: warning: ignoring the cause {id}, which is not among the attempt's \
                     last {CAUSES_MAX} errors"
                )),
            }
        }
        failure
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

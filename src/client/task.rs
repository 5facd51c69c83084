//! Declares a task once, for both the code that submits it and the worker that runs it.

use std::convert::identity;
use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::client::Client;
use crate::client::error::Error;
use crate::client::job::Job;
use crate::client::json::ResultError;
use crate::client::worker::Worker;
use crate::client::worker::context::Context;
use crate::client::worker::failure::Failure;
use crate::client::worker::panic_trace;
use crate::types::JobId;

/// The default queue of tasks, as in the Python and Node.js packages.
const DEFAULT_QUEUE: &str = "tasks";

/// A task's name, queue and default options, with its argument type `A` and its result type `R`.
///
/// The declaration does not include the handler, so a program that only submits jobs does not need
/// the handler's code.
///
/// ```no_run
/// use raftq::{Client, Task, Worker};
///
/// const ADD: Task<(i64, i64), i64> = Task::new("add").defaults(|job| job.retries(5));
///
/// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
/// let worker = Worker::new(&client).register(ADD, async |_, (a, b)| Ok(a + b));
///
/// let job = client.submit(ADD.job(&(2, 3))?.priority(9)).await?;
/// assert_eq!(ADD.wait(&client, job.id, None).await?, 5);
/// # Ok(())
/// # }
/// ```
pub struct Task<A, R> {
    name: &'static str,
    queue: &'static str,
    defaults: fn(Job) -> Job,
    types: PhantomData<fn(A) -> R>,
}

impl<A, R> Task<A, R> {
    /// Declares a task in the queue `tasks`.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        Self { name, queue: DEFAULT_QUEUE, defaults: identity, types: PhantomData }
    }

    /// Sets the queue of the task's jobs and of its handler.
    #[must_use]
    pub const fn queue(mut self, queue: &'static str) -> Self {
        self.queue = queue;
        self
    }

    /// Sets the function that applies options, such as the retry policy, to each job of the task.
    /// Options that are set on a job afterwards override these.
    ///
    /// ```
    /// # use std::time::Duration;
    /// const MIGRATE: raftq::Task<u32, ()> = raftq::Task::new("migrate")
    ///     .defaults(|job| job.at_most_once().lease(Duration::from_secs(600)));
    /// ```
    #[must_use]
    pub const fn defaults(mut self, defaults: fn(Job) -> Job) -> Self {
        self.defaults = defaults;
        self
    }

    /// Creates a job that runs the task with `argument`.
    ///
    /// # Errors
    /// [`Error::Invalid`], which names the field that cannot be serialized. JSON has no NaN and no
    /// infinity.
    pub fn job(&self, argument: &A) -> Result<Job, Error>
    where
        A: Serialize,
    {
        Ok(self.apply_name_and_defaults(Job::json(self.queue, argument)?))
    }

    /// Creates one job per argument, for example for [`Client::submit_fan_in`].
    ///
    /// # Errors
    /// Same as [`Task::job`].
    pub fn jobs<'a>(&self, arguments: impl IntoIterator<Item = &'a A>) -> Result<Vec<Job>, Error>
    where
        A: Serialize + 'a,
    {
        arguments.into_iter().map(|argument| self.job(argument)).collect()
    }

    /// Creates a job that runs the task with the result of `previous`. See [`Job::chain`].
    #[must_use]
    pub fn chain(&self, previous: JobId) -> Job {
        self.apply_name_and_defaults(Job::chain(self.queue, previous))
    }

    /// Like [`Client::wait_json`], with the task's result type.
    ///
    /// # Errors
    /// Any [`ResultError`]. If `limit` elapses, the error is [`ResultError::Unfinished`].
    pub async fn wait(
        &self,
        client: &Client,
        id: JobId,
        limit: Option<Duration>,
    ) -> Result<R, ResultError>
    where
        R: DeserializeOwned,
    {
        client.wait_json(id, limit).await
    }

    fn apply_name_and_defaults(&self, job: Job) -> Job {
        (self.defaults)(job).task(self.name)
    }
}

impl<T, R> Task<Vec<T>, R> {
    /// Creates a job that runs the task with a list of results. Pass the job to
    /// [`Client::submit_fan_in`] as the callback.
    #[must_use]
    pub fn fan_in(&self) -> Job {
        self.apply_name_and_defaults(Job::fan_in(self.queue))
    }
}

// Deriving these traits would require them of `A` and `R` too.
impl<A, R> Copy for Task<A, R> {}

impl<A, R> Clone for Task<A, R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<A, R> fmt::Debug for Task<A, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, queue, .. } = self;
        f.debug_struct("Task").field("name", name).field("queue", queue).finish_non_exhaustive()
    }
}

impl Worker {
    /// Like [`Worker::task`], with the queue, the name and the types of a declared [`Task`].
    ///
    /// An `async` closure cannot capture shared state, such as a database pool or a [`Client`].
    /// Use a plain closure that clones the state for each attempt:
    ///
    /// ```no_run
    /// use raftq::{Client, Task, Worker};
    ///
    /// const ORDER: Task<u64, ()> = Task::new("order");
    /// const SHIP: Task<u64, ()> = Task::new("ship");
    ///
    /// # fn example(client: Client) {
    /// let worker = Worker::new(&client).register(ORDER, move |_, order| {
    ///     let client = client.clone();
    ///     async move {
    ///         client.submit(SHIP.job(&order)?).await?;
    ///         Ok(())
    ///     }
    /// });
    /// # }
    /// ```
    #[must_use]
    pub fn register<H, A, F, R>(self, task: Task<A, R>, handler: H) -> Self
    where
        H: Fn(Context, A) -> F + Send + Sync + 'static,
        A: DeserializeOwned + Send,
        F: Future<Output = Result<R, Failure>> + Send,
        R: Serialize,
    {
        panic_trace::install_hook();
        self.task(task.queue, task.name, handler)
    }

    /// Like [`Worker::register`], for a handler that blocks. See [`Worker::queue_blocking`].
    #[must_use]
    pub fn register_blocking<H, A, R>(self, task: Task<A, R>, handler: H) -> Self
    where
        H: Fn(Context, A) -> Result<R, Failure> + Send + Sync + 'static,
        A: DeserializeOwned,
        R: Serialize,
    {
        panic_trace::install_hook();
        self.task_blocking(task.queue, task.name, handler)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nan_task_argument_is_rejected() {
        let task = Task::<Option<f64>, ()>::new("scale");
        assert!(task.job(&Some(1.5)).is_ok());
        assert!(matches!(task.job(&Some(f64::NAN)), Err(Error::Invalid(_))));
    }
}

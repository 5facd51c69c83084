//! A blocking client, for programs that do not use async.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, select};
#[cfg(feature = "json")]
use serde::de::DeserializeOwned;

use crate::client::client;
use crate::client::error::Error;
use crate::client::inputs::InputReader;
use crate::client::job::Job;
#[cfg(feature = "json")]
use crate::client::json::ResultError;
use crate::client::leases::Leases;
use crate::client::output;
use crate::client::reads::Page;
use crate::client::watch;
use crate::client::worker::Worker;
use crate::client::worker_protocol::StopReport;
use crate::jobs::access::{KeyChange, TokenView};
use crate::jobs::change::{Event, Position};
use crate::jobs::checkpoints::Checkpoint;
use crate::jobs::command::Limits;
use crate::jobs::dependencies::Members;
use crate::jobs::dependencies::workflow::Workflow;
use crate::jobs::groups::{GroupRuleChange, QueueGroups};
use crate::jobs::intake::{Intake, ProgressReport};
use crate::jobs::job::output_event::Heard;
#[cfg(feature = "json")]
use crate::jobs::job::signals::SignalReceipt;
use crate::jobs::job::{JobView, Status};
use crate::jobs::limits::LimitsChange;
use crate::jobs::queue_rules::QueueChange;
use crate::jobs::reason::Explanation;
use crate::jobs::resources::{JobUsage, WorkerResources};
use crate::tasks::block_on;
use crate::types::{Index, JobId, NodeId, QueueName, WorkerId};
use crate::wire::members::{MemberChange, MembersChanged};
use crate::wire::message::{
    ClusterStatus, Filter, LogLine, QueueChanged, QueueView, Refusal, Reply, Request, Submitted,
    WorkerView,
};
use crate::wire::reads::Consistency;

/// A blocking [`client::Client`]. Clones share their connections, and threads may share a client.
#[derive(Clone, Debug)]
pub struct Client {
    inner: client::Client,
}

/// A builder for a blocking [`Client`].
#[derive(Clone, Debug)]
pub struct Builder {
    inner: client::Builder,
}

impl Builder {
    /// See [`client::Builder::seeds`].
    #[must_use]
    pub fn seeds<S: Into<String>>(self, seeds: impl IntoIterator<Item = S>) -> Self {
        Self { inner: self.inner.seeds(seeds) }
    }

    /// See [`client::Builder::connect_timeout`].
    #[must_use]
    pub fn connect_timeout(self, timeout: Duration) -> Self {
        Self { inner: self.inner.connect_timeout(timeout) }
    }

    /// See [`client::Builder::request_timeout`].
    #[must_use]
    pub fn request_timeout(self, timeout: Duration) -> Self {
        Self { inner: self.inner.request_timeout(timeout) }
    }

    /// See [`client::Builder::name`].
    #[must_use]
    pub fn name(self, agent: impl Into<String>) -> Self {
        Self { inner: self.inner.name(agent) }
    }

    /// See [`client::Builder::token`].
    #[must_use]
    pub fn token(self, token: impl AsRef<str>) -> Self {
        Self { inner: self.inner.token(token) }
    }

    /// See [`client::Builder::authority`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn authority(self, ca: &[u8]) -> Result<Self, Error> {
        Ok(Self { inner: self.inner.authority(ca)? })
    }

    /// See [`client::Builder::credentials_from_env`].
    ///
    /// # Errors
    /// [`Error::Invalid`].
    pub fn credentials_from_env(self) -> Result<Self, Error> {
        Ok(Self { inner: self.inner.credentials_from_env()? })
    }

    /// See [`client::Builder::build`].
    ///
    /// # Errors
    /// [`Error::Invalid`].
    pub fn build(self) -> Result<Client, Error> {
        self.inner.build().map(Client::from)
    }
}

impl From<client::Client> for Client {
    fn from(inner: client::Client) -> Self {
        Self { inner }
    }
}

impl Client {
    /// Returns a builder for a client.
    #[must_use]
    pub fn builder() -> Builder {
        Builder { inner: client::Client::builder() }
    }

    /// Returns the underlying async client, which shares this client's connections.
    #[must_use]
    pub fn as_async(&self) -> &client::Client {
        &self.inner
    }

    /// See [`client::Client::submit`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn submit(&self, job: impl Into<Job>) -> Result<Submitted, Error> {
        block_on(self.inner.submit(job))
    }

    /// See [`client::Client::submit_batch`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn submit_batch<J: Into<Job>>(
        &self,
        jobs: impl IntoIterator<Item = J>,
    ) -> Result<Vec<Result<Submitted, Refusal>>, Error> {
        block_on(self.inner.submit_batch(jobs))
    }

    /// Submits one part of a longer batch. All parts share `rejected`.
    #[cfg(feature = "server")]
    pub(crate) fn submit_batch_part<J: Into<Job>>(
        &self,
        jobs: impl IntoIterator<Item = J>,
        rejected: &mut crate::jobs::groups::RejectedGroups<Refusal>,
    ) -> Result<Vec<Result<Submitted, Refusal>>, Error> {
        block_on(self.inner.submit_batch_part(jobs, rejected))
    }

    /// See [`client::Client::submit_atomic`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn submit_atomic<J: Into<Job>>(
        &self,
        jobs: impl IntoIterator<Item = J>,
    ) -> Result<Vec<Submitted>, Error> {
        block_on(self.inner.submit_atomic(jobs))
    }

    /// See [`client::Client::get`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn get(&self, id: JobId) -> Result<JobView, Error> {
        block_on(self.inner.get(id))
    }

    /// See [`client::Client::list`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn list(&self, filter: Filter) -> Result<(Vec<JobView>, bool), Error> {
        block_on(self.inner.list(filter))
    }

    /// See [`client::Client::page`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn page(&self, filter: Filter) -> Result<Page, Error> {
        block_on(self.inner.page(filter))
    }

    /// See [`client::Client::why`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn why(&self, id: JobId) -> Result<Explanation, Error> {
        block_on(self.inner.why(id))
    }

    /// See [`client::Client::read`].
    ///
    /// # Errors
    /// Same as the async version.
    #[doc(hidden)]
    pub fn read(
        &self,
        read: Request,
        consistency: Consistency,
        options: client::CallOptions,
    ) -> Result<(Reply, Index), Error> {
        block_on(self.inner.read(read, consistency, options))
    }

    /// See [`client::Client::wait`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn wait(
        &self,
        ids: &[JobId],
        limit: Option<Duration>,
    ) -> Result<Vec<Result<JobView, Refusal>>, Error> {
        block_on(self.inner.wait(ids, limit))
    }

    /// See [`client::Client::cancel`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn cancel(&self, ids: &[JobId]) -> Result<Vec<Result<Status, Refusal>>, Error> {
        block_on(self.inner.cancel(ids))
    }

    /// See [`client::Client::retry`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn retry(&self, ids: &[JobId]) -> Result<Vec<Result<(), Refusal>>, Error> {
        block_on(self.inner.retry(ids))
    }

    /// See [`client::Client::retry_ignoring_after`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn retry_ignoring_after(&self, ids: &[JobId]) -> Result<Vec<Result<(), Refusal>>, Error> {
        block_on(self.inner.retry_ignoring_after(ids))
    }

    /// See [`client::Client::redo`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn redo(
        &self,
        ids: &[JobId],
        names: &[impl AsRef<str>],
    ) -> Result<Vec<Result<(), Refusal>>, Error> {
        block_on(self.inner.redo(ids, names))
    }

    /// See [`client::Client::restart`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn restart(&self, ids: &[JobId]) -> Result<Vec<Result<(), Refusal>>, Error> {
        block_on(self.inner.restart(ids))
    }

    /// See [`client::Client::send`].
    ///
    /// # Errors
    /// Same as the async version.
    #[cfg(feature = "json")]
    pub fn send<T: serde::Serialize + ?Sized>(
        &self,
        id: JobId,
        name: &str,
        value: &T,
    ) -> Result<SignalReceipt, Error> {
        block_on(self.inner.send(id, name, value))
    }

    /// See [`client::Client::send_with_key`].
    ///
    /// # Errors
    /// Same as the async version.
    #[cfg(feature = "json")]
    pub fn send_with_key<T: serde::Serialize + ?Sized>(
        &self,
        id: JobId,
        name: &str,
        value: &T,
        key: &str,
    ) -> Result<SignalReceipt, Error> {
        block_on(self.inner.send_with_key(id, name, value, key))
    }

    /// See [`client::Client::checkpoints`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn checkpoints(&self, id: JobId) -> Result<Vec<Checkpoint>, Error> {
        block_on(self.inner.checkpoints(id))
    }

    /// See [`client::Client::workflow`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn workflow(&self, id: JobId) -> Result<Workflow, Error> {
        block_on(self.inner.workflow(id))
    }

    /// See [`client::Client::retry_workflow`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn retry_workflow(&self, id: JobId) -> Result<u64, Error> {
        block_on(self.inner.retry_workflow(id))
    }

    /// See [`client::Client::cancel_workflow`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn cancel_workflow(&self, id: JobId) -> Result<u64, Error> {
        block_on(self.inner.cancel_workflow(id))
    }

    /// See [`client::Client::run_now`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn run_now(&self, ids: &[JobId]) -> Result<Vec<Result<(), Refusal>>, Error> {
        block_on(self.inner.run_now(ids))
    }

    /// See [`client::Client::purge`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn purge(&self, ids: &[JobId]) -> Result<Vec<Result<(), Refusal>>, Error> {
        block_on(self.inner.purge(ids))
    }

    /// See [`client::Client::change_queue`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn change_queue(
        &self,
        queue: QueueName,
        change: QueueChange,
    ) -> Result<QueueChanged, Error> {
        block_on(self.inner.change_queue(queue, change))
    }

    /// See [`client::Client::change_group_rules`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn change_group_rules(
        &self,
        queue: QueueName,
        change: GroupRuleChange,
    ) -> Result<QueueChanged, Error> {
        block_on(self.inner.change_group_rules(queue, change))
    }

    /// See [`client::Client::groups`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn groups(&self, queue: QueueName, limit: u32) -> Result<QueueGroups, Error> {
        block_on(self.inner.groups(queue, limit))
    }

    /// See [`client::Client::change_worker`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn change_worker(&self, worker: WorkerId, intake: Intake) -> Result<u32, Error> {
        block_on(self.inner.change_worker(worker, intake))
    }

    /// See [`client::Client::leases`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn leases(&self, job: Option<JobId>, worker: Option<WorkerId>) -> Result<Leases, Error> {
        block_on(self.inner.leases(job, worker))
    }

    /// See [`client::Client::usage`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn usage(&self, id: JobId) -> Result<JobUsage, Error> {
        block_on(self.inner.usage(id))
    }

    /// See [`client::Client::resources`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn resources(&self) -> Result<Vec<WorkerResources>, Error> {
        block_on(self.inner.resources())
    }

    /// See [`client::Client::forget_worker`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn forget_worker(&self, worker: WorkerId) -> Result<u64, Error> {
        block_on(self.inner.forget_worker(worker))
    }

    /// See [`client::Client::close_batch`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn close_batch(&self, callback: JobId) -> Result<Members, Error> {
        block_on(self.inner.close_batch(callback))
    }

    /// See [`client::Client::cancel_batch`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn cancel_batch(&self, callback: JobId) -> Result<u64, Error> {
        block_on(self.inner.cancel_batch(callback))
    }

    /// See [`client::Client::inputs`]. The reader has blocking methods.
    #[must_use]
    pub fn inputs(&self, id: JobId) -> InputReader {
        self.inner.inputs(id)
    }

    /// See [`client::Client::report_progress`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn report_progress(&self, report: ProgressReport) -> Result<(), Error> {
        block_on(self.inner.report_progress(report))
    }

    /// See [`client::Client::result`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn result(&self, id: JobId) -> Result<Bytes, Error> {
        block_on(self.inner.result(id))
    }

    /// See [`client::Client::partial_result`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn partial_result(&self, id: JobId) -> Result<Bytes, Error> {
        block_on(self.inner.partial_result(id))
    }

    /// See [`client::Client::queues`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn queues(&self) -> Result<Vec<QueueView>, Error> {
        block_on(self.inner.queues())
    }

    /// See [`client::Client::workers`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn workers(&self) -> Result<Vec<WorkerView>, Error> {
        block_on(self.inner.workers())
    }

    /// See [`client::Client::cluster_status`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn cluster_status(&self) -> Result<ClusterStatus, Error> {
        block_on(self.inner.cluster_status())
    }

    /// See [`client::Client::log`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn log(&self, from: Index, limit: u32) -> Result<Vec<LogLine>, Error> {
        block_on(self.inner.log(from, limit))
    }

    /// See [`client::Client::log_of`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn log_of(&self, addr: &str, from: Index, limit: u32) -> Result<Vec<LogLine>, Error> {
        block_on(self.inner.log_of(addr, from, limit))
    }

    /// See [`client::Client::transfer`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn transfer(&self, to: Option<NodeId>) -> Result<NodeId, Error> {
        block_on(self.inner.transfer(to))
    }

    /// See [`client::Client::change_members`].
    ///
    /// # Errors
    /// Any [`Error`].
    pub fn change_members(&self, change: MemberChange) -> Result<MembersChanged, Error> {
        block_on(self.inner.change_members(change))
    }

    /// See [`client::Client::hold_level`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn hold_level(&self, hold: bool) -> Result<(), Error> {
        block_on(self.inner.hold_level(hold))
    }

    /// See [`client::Client::limits`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn limits(&self) -> Result<Limits, Error> {
        block_on(self.inner.limits())
    }

    /// See [`client::Client::change_limits`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn change_limits(&self, change: LimitsChange) -> Result<Limits, Error> {
        block_on(self.inner.change_limits(change))
    }

    /// See [`client::Client::change_keys`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn change_keys(&self, change: KeyChange) -> Result<(), Error> {
        block_on(self.inner.change_keys(change))
    }

    /// See [`client::Client::tokens`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn tokens(&self) -> Result<(bool, Vec<TokenView>), Error> {
        block_on(self.inner.tokens())
    }

    /// See [`client::Client::call`].
    ///
    /// # Errors
    /// Same as the async version.
    #[doc(hidden)]
    pub fn call(&self, request: Request, options: client::CallOptions) -> Result<Reply, Error> {
        block_on(self.inner.call(request, options))
    }

    /// See [`client::Client::watch`].
    #[must_use]
    pub fn watch(&self, from: watch::From) -> Watcher {
        Watcher { inner: self.inner.watch(from) }
    }

    /// See [`client::Client::wait_json`].
    ///
    /// # Errors
    /// Same as the async version.
    #[cfg(feature = "json")]
    pub fn wait_json<T: DeserializeOwned>(
        &self,
        id: JobId,
        limit: Option<Duration>,
    ) -> Result<T, ResultError> {
        block_on(self.inner.wait_json(id, limit))
    }

    /// See [`client::Client::output`].
    #[must_use]
    pub fn output(&self, id: JobId) -> OutputReader {
        OutputReader { inner: self.inner.output(id) }
    }

    /// See [`client::Client::close`].
    pub fn close(&self) {
        block_on(self.inner.close());
    }
}

/// A [`watch::Watcher`] whose methods block.
#[derive(Debug)]
pub struct Watcher {
    inner: watch::Watcher,
}

impl Watcher {
    /// See [`watch::Watcher::begin_anew`].
    pub fn begin_anew(&mut self, from: watch::From) {
        self.inner.begin_anew(from);
    }

    /// See [`watch::Watcher::queue`].
    #[must_use]
    pub fn queue(self, queue: QueueName) -> Self {
        Self { inner: self.inner.queue(queue) }
    }

    /// See [`watch::Watcher::job`].
    #[must_use]
    pub fn job(self, job: JobId) -> Self {
        Self { inner: self.inner.job(job) }
    }

    /// See [`watch::Watcher::without_progress`].
    #[must_use]
    pub fn without_progress(self) -> Self {
        Self { inner: self.inner.without_progress() }
    }

    /// See [`watch::Watcher::position`].
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        self.inner.position()
    }

    /// See [`watch::Watcher::next`].
    ///
    /// # Errors
    /// Same as the async version.
    #[expect(clippy::should_implement_trait, reason = "the stream continues even after an error")]
    pub fn next(&mut self) -> Result<Vec<Event>, Error> {
        block_on(self.inner.next())
    }
}

/// An [`output::OutputReader`] whose methods block.
#[derive(Debug)]
pub struct OutputReader {
    inner: output::OutputReader,
}

impl OutputReader {
    /// See [`output::OutputReader::follow`].
    #[must_use]
    pub fn follow(self) -> Self {
        Self { inner: self.inner.follow() }
    }

    /// See [`output::OutputReader::full`].
    #[must_use]
    pub fn full(self) -> Self {
        Self { inner: self.inner.full() }
    }

    /// See [`output::OutputReader::next`].
    ///
    /// # Errors
    /// Same as the async version.
    #[expect(clippy::should_implement_trait, reason = "errors are not final")]
    pub fn next(&mut self) -> Result<Option<Heard>, Error> {
        block_on(self.inner.next())
    }
}

/// Like [`run_worker`], but if `at_once` completes first, drops the worker without notifying the
/// cluster.
///
/// # Errors
/// The outer error is the output of `at_once`. The inner error comes from the worker.
pub fn run_worker_or<T>(
    worker: Worker,
    shutdown: impl Future<Output = ()>,
    at_once: impl Future<Output = T>,
) -> Result<Result<StopReport, Error>, T> {
    let working = Box::pin(worker.run(shutdown));
    match block_on(select(working, Box::pin(at_once))) {
        Either::Left((ended, _)) => Ok(ended),
        Either::Right((why, _)) => Err(why),
    }
}

/// Runs a worker on this thread until `shutdown` completes. See [`Worker::run`].
///
/// # Errors
/// Same as the async version.
pub fn run_worker(worker: Worker, shutdown: impl Future<Output = ()>) -> Result<StopReport, Error> {
    block_on(worker.run(shutdown))
}

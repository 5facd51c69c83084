//! The async client and its builder.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{Either, join_all};

use crate::client::call::backup::call_with_hedging;
use crate::client::call::driver;
pub(crate) use crate::client::call::driver::RelayCheck;
use crate::client::call::known_nodes::{Addr, Cluster, SEEDS_MAX, is_addr};
use crate::client::clock;
use crate::client::connection::in_flight::ConnectionLost;
use crate::client::connection::pool::Pool;
use crate::client::connection::{RequestOutcome, Route, Settings};
use crate::client::credentials::{self, Credential, CredentialError};
use crate::client::error::{Error, Story};
use crate::client::job::Job;
use crate::client::moment::Moment;
use crate::client::poll_interval::PollInterval;
use crate::client::submit::order::{Key, SubmitOrder};
use crate::client::wait::{PollRequest, WaitSet};
use crate::jobs::access::{Pass, Secret};
use crate::jobs::bulk::Action;
use crate::jobs::dependencies::Members;
use crate::jobs::intake::{Intake, ProgressReport};
use crate::jobs::job::{JobView, Status};
use crate::jobs::queue_rules::QueueChange;
use crate::transport::dns::Names;
use crate::transport::local::LocalNode;
use crate::transport::tls::Connector;
use crate::types::{JobId, QueueName, WorkerId};
use crate::wire::health::Health;
use crate::wire::message::{
    ClusterStatus, Code, Filter, QueueChanged, QueueFilter, QueueView, Refusal, Reply, Request,
    Submitted, WAIT_MS_MAX, WorkerView,
};
use crate::wire::reads::{Findings, Viewpoint};
use crate::wire::rights;

/// Default timeout for connecting to one address, including the handshake.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Default timeout for a request, including retries. A node responds within 5.5 s, so this timeout
/// allows one retry.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Longest pause between status requests while there is no leader.
const STATUS_PAUSE_MAX: Duration = Duration::from_millis(100);

/// Maximum duration of a long poll in [`Client::wait`]. Nodes allow longer polls, but a shorter
/// poll detects a dead node sooner.
const POLL_MS_MAX: u64 = 20_000;

/// How long [`Client::cluster_status`] waits for a leader before it returns a follower's status
/// instead.
const LEADER_WAIT: Duration = Duration::from_secs(2);

const _: () = assert!(POLL_MS_MAX <= WAIT_MS_MAX);

/// An async client for one cluster. Clones are cheap and share their connections.
///
/// All methods take `&self`, and thousands of calls may run concurrently over one connection to the
/// leader. Dropping a future does not affect other calls, but its request may still take effect.
#[derive(Clone, Debug)]
pub struct Client {
    pool: Arc<Pool>,
    pub(crate) request_timeout: Duration,
    /// Set when this client acts on a caller's behalf. Otherwise only the nodes check permissions.
    relay: Option<Relay>,
    /// `None` for a relay, because the requests of a node's callers are independent.
    pub(super) order: Option<Arc<SubmitOrder>>,
}

/// The caller whose requests a node relays.
#[derive(Clone, Debug)]
struct Relay {
    pass: Arc<Pass>,
    veto: Arc<dyn RelayCheck>,
}

/// A builder for a [`Client`].
#[derive(Clone, Debug)]
pub struct Builder {
    seeds: Vec<String>,
    agent: String,
    connect_timeout: Duration,
    request_timeout: Duration,
    seed: Option<u64>,
    names: Names,
    token: Credential<Secret>,
    tls: Credential<Connector>,
    local: Option<Arc<dyn LocalNode>>,
}

/// The timeout and the target node of a single request.
#[derive(Clone, Debug)]
pub struct CallOptions {
    timeout: Duration,
    node: Option<String>,
}

impl CallOptions {
    /// Creates options with a timeout for the call, including retries.
    #[must_use]
    pub fn timeout(timeout: Duration) -> Self {
        Self { timeout, node: None }
    }

    /// Sends the request only to the node at `addr` (`HOST:PORT`).
    #[must_use]
    pub fn node(mut self, addr: impl Into<String>) -> Self {
        self.node = Some(addr.into());
        self
    }

    pub(super) fn is_pinned_to_node(&self) -> bool {
        self.node.is_some()
    }
}

impl Builder {
    /// Adds node addresses (`HOST:PORT`), at most [`SEEDS_MAX`]. One reachable node is enough for
    /// the client to discover the others.
    #[must_use]
    pub fn seeds<S: Into<String>>(mut self, seeds: impl IntoIterator<Item = S>) -> Self {
        self.seeds.extend(seeds.into_iter().map(Into::into));
        self
    }

    /// Sets the timeout for connecting to one address, including the handshake. The default is
    /// [`CONNECT_TIMEOUT`]. Name resolution is limited only by the request timeout.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sets the timeout for a request, including retries. The default is [`REQUEST_TIMEOUT`].
    #[must_use]
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// Sets the program name and version that identify this client in the nodes' logs.
    #[must_use]
    pub fn name(mut self, agent: impl Into<String>) -> Self {
        self.agent = agent.into();
        self
    }

    /// Sets the token to authenticate with, as created by `raftq token add`. An empty string means
    /// no token. Without TLS, the token is sent only to nodes on this host.
    #[must_use]
    pub fn token(mut self, token: impl AsRef<str>) -> Self {
        let token = token.as_ref().trim();
        self.token = Credential::fixed((!token.is_empty()).then(|| Secret::new(token)));
        self
    }

    /// Enables TLS. The client trusts a node only if this CA issued the node's certificate.
    ///
    /// `ca` is the CA certificate in PEM format: the `ca.crt` that `raftq cert init` creates.
    /// Connections to nodes on this host may be unencrypted.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the certificate cannot be used.
    pub fn authority(self, ca: &[u8]) -> Result<Self, Error> {
        Ok(self.tls_connector(Some(Connector::new(ca, None).map_err(Error::Invalid)?)))
    }

    /// Like `authority`, but the connector may include a client certificate.
    #[must_use]
    pub(crate) fn tls_connector(mut self, tls: Option<Connector>) -> Self {
        self.tls = Credential::fixed(tls);
        self
    }

    /// Reaches the node of this process without a socket, and with that node's own rights.
    #[cfg(feature = "server")]
    #[must_use]
    pub(crate) fn local_node(mut self, node: Arc<dyn LocalNode>) -> Self {
        self.local = Some(node);
        self
    }

    /// Loads the token, the CA certificate and the client certificate as the `raftq` command does.
    ///
    /// The sources are `RAFTQ_TOKEN`, `RAFTQ_TOKEN_FILE`, `RAFTQ_CA`, `RAFTQ_CERT` and
    /// `~/.config/raftq`. The files are read again for each new connection.
    /// Using a CA requires the `tls` feature. This method overrides earlier calls to
    /// [`Self::token`] and [`Self::authority`].
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if a credential is missing, unreadable or invalid. A credential
    /// file that other users can access is also rejected.
    pub fn credentials_from_env(self) -> Result<Self, Error> {
        self.load_credentials(&mut |text| log::warn!("{text}"))
            .map_err(|error| Error::Invalid(error.message))
    }

    pub(crate) fn load_credentials(
        mut self,
        warn: &mut dyn FnMut(String),
    ) -> Result<Self, CredentialError> {
        (self.token, self.tls) =
            (credentials::load_token(warn)?, credentials::load_tls_connector(warn)?);
        Ok(self)
    }

    /// Replaces the token with a worker's token for submits, if the environment has one.
    #[cfg(feature = "server")]
    pub(crate) fn load_submit_token(
        mut self,
        warn: &mut dyn FnMut(String),
    ) -> Result<Self, CredentialError> {
        let variables = ["RAFTQ_SUBMIT_TOKEN", "RAFTQ_SUBMIT_TOKEN_FILE"];
        self.token = credentials::load_token_from_env(variables, warn)?.unwrap_or(self.token);
        Ok(self)
    }

    /// Replaces the system's name resolver. The function receives `HOST:PORT` and may block. The
    /// client keeps using the previous result until a new lookup succeeds.
    #[must_use]
    pub fn look_up(
        mut self,
        look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Self {
        self.names = Names::new(look_up);
        self
    }

    /// Seeds the random number generator, which makes retry delays reproducible in tests.
    #[must_use]
    pub fn dice(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Builds the client. It does not connect until the first request.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the number of seeds is zero or too large, or if a seed is not
    /// `HOST:PORT`.
    pub fn build(self) -> Result<Client, Error> {
        if self.seeds.is_empty() {
            let text = "a client needs the address (HOST:PORT) of at least one node";
            return Err(Error::Invalid(text.into()));
        }
        if self.seeds.len() > SEEDS_MAX {
            let text =
                format!("too many node addresses ({}): the limit is {SEEDS_MAX}", self.seeds.len());
            return Err(Error::Invalid(text));
        }
        if let Some(wrong) = self.seeds.iter().find(|seed| !is_addr(seed)) {
            return Err(Error::Invalid(format!("invalid address {wrong:?}: expected HOST:PORT")));
        }
        let seeds = self.seeds.iter().map(|seed| Addr::from(seed.as_str()));
        let cluster = Cluster::new(seeds, self.seed.unwrap_or_else(|| fastrand::u64(..)));
        let Self { names, agent, token, tls, local, connect_timeout, .. } = self;
        let settings = Settings { names, agent, token, tls, local, connect_timeout };
        let pool = Pool::new(cluster, Arc::new(settings));
        let order = Some(Arc::default());
        Ok(Client { pool, request_timeout: self.request_timeout, relay: None, order })
    }
}

impl Client {
    /// Returns a builder for a client.
    #[must_use]
    pub fn builder() -> Builder {
        Builder {
            seeds: Vec::new(),
            agent: concat!("raftq client/", env!("CARGO_PKG_VERSION")).into(),
            connect_timeout: CONNECT_TIMEOUT,
            request_timeout: REQUEST_TIMEOUT,
            seed: None,
            names: Names::default(),
            token: Credential::fixed(None),
            tls: Credential::fixed(None),
            local: None,
        }
    }

    /// Returns this client's token, unless `connection` has the same.
    #[cfg(feature = "json")]
    pub(crate) fn token_to_present_through(&self, connection: &Self) -> Option<Secret> {
        self.pool.token().filter(|token| connection.pool.token().as_ref() != Some(token))
    }

    /// Submits a job. On success, the job is on disk on a majority of the nodes.
    ///
    /// `created: false` means that the job already existed, possibly because this call retried.
    ///
    /// Within a group or unique key, the submits of a client and its clones take effect in the
    /// order in which they are first polled, unless one is dropped or has an unknown outcome.
    ///
    /// # Errors
    /// [`Error::Unknown`] contains the job's id. It is safe to submit the job again with that id.
    pub async fn submit(&self, job: impl Into<Job>) -> Result<Submitted, Error> {
        let call = {
            let job = job.into().into_new()?;
            let keys = Key::ordering_keys_for_jobs([&job]);
            match self.order.as_ref().filter(|_| !keys.is_empty()) {
                Some(order) => Either::Left(self.submit_in_order(order, keys, job)),
                None => Either::Right(self.request(Request::SubmitJob(job))),
            }
        };
        let Reply::Submitted(submitted) = call.await? else { return Err(unexpected_reply()) };
        Ok(submitted)
    }

    /// Returns a job. The result reflects every change that any node has already acknowledged.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NOT_FOUND` if the job does not exist or was purged.
    pub async fn get(&self, id: JobId) -> Result<JobView, Error> {
        let Reply::Job(job) = self.request(Request::get_job(id)).await? else {
            return Err(unexpected_reply());
        };
        Ok(*job)
    }

    /// Returns a page of jobs and whether more may follow. Empty pages are skipped.
    ///
    /// For the next page, set the filter's `after` to the last id returned. With `newest` and ids
    /// of your own, that job must still exist; the cursor of [`Client::page`] has no such limit.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn list(&self, filter: Filter) -> Result<(Vec<JobView>, bool), Error> {
        let mut page = self.page(filter.clone()).await?;
        while page.jobs.is_empty() && page.next.is_some() {
            page = self.page(Filter { after: page.next, ..filter.clone() }).await?;
        }
        Ok((page.jobs, page.next.is_some()))
    }

    /// Waits until all the jobs finish or `limit` elapses. Returns each job's latest state, in the
    /// order of `ids`.
    ///
    /// An unknown id yields a `Refusal`. The wait survives leader changes. If no node responds, the
    /// wait may exceed `limit` by one request timeout. The client fetches each job soon after it
    /// finishes, so the result is not lost if the job is purged during the wait.
    ///
    /// # Errors
    /// Fails if no node responds within the request timeout.
    pub async fn wait(
        &self,
        ids: &[JobId],
        limit: Option<Duration>,
    ) -> Result<Vec<Result<JobView, Refusal>>, Error> {
        let deadline = limit.map_or(Moment(u64::MAX), |limit| clock::now().after(limit));
        let mut waiting = WaitSet::new(usize::MAX);
        ids.iter().for_each(|id| waiting.push(*id));
        waiting.finish_adding();
        // The jobs before this position were in the latest response.
        let mut fresh_until = 0;
        while clock::now() < deadline
            && let Some(poll) = waiting.next_poll(clock::now())
        {
            let end = self.poll_jobs(&mut waiting, &poll, deadline).await?;
            fresh_until = if poll.is_sweep { 0 } else { end };
            let resume = waiting.earliest_poll_time().min(deadline);
            if clock::now() < resume {
                clock::sleep_until(resume).await;
            }
        }
        while let Some(poll) = waiting.build_poll_from_position(fresh_until) {
            fresh_until = self.poll_jobs(&mut waiting, &poll, deadline).await?;
        }
        Ok(std::iter::from_fn(|| waiting.pop_front_if_responded())
            .map(|(_, result)| result)
            .collect())
    }

    /// Sends one poll and passes the response to [`WaitSet::record_response`].
    async fn poll_jobs(
        &self,
        waiting: &mut WaitSet,
        poll: &PollRequest,
        deadline: Moment,
    ) -> Result<usize, Error> {
        let now = clock::now();
        let wait = poll.wait.unwrap_or(Duration::from_millis(POLL_MS_MAX)).min(deadline.since(now));
        let request = Request::WaitJobs { ids: poll.ids.clone(), wait_ms: clock::ceil_ms(wait) };
        let until = now.after(wait.saturating_add(self.request_timeout));
        let Reply::Waited(results) = self.call_with_deadline(request, None, until).await? else {
            return Err(unexpected_reply());
        };
        Ok(waiting.record_response(poll, results, now))
    }

    /// Cancels jobs, including running ones, and returns the resulting status of each, in order.
    ///
    /// All jobs are cancelled as one operation: the result does not depend on the number or the
    /// order of the ids. The same holds for retries, [`Client::run_now`] and [`Client::purge`].
    ///
    /// # Errors
    /// [`Error::Unknown`] lists the jobs that may have been cancelled.
    pub async fn cancel(&self, ids: &[JobId]) -> Result<Vec<Result<Status, Refusal>>, Error> {
        let results = self.cancel_with_elements(ids).await?;
        Ok(results.into_iter().map(|result| result.map(|()| Status::Cancelled)).collect())
    }

    /// Retries failed or cancelled jobs as if they were new. Returns a result for each job, in
    /// order. The id of an array stands for its failed elements.
    ///
    /// # Errors
    /// [`Error::Unknown`] lists the jobs that may have been retried.
    pub async fn retry(&self, ids: &[JobId]) -> Result<Vec<Result<(), Refusal>>, Error> {
        self.retry_expanding_arrays(Action::Retry, ids).await
    }

    /// Like [`Client::retry`], but the jobs do not wait for prerequisites, batches or start times.
    ///
    /// # Errors
    /// [`Error::Unknown`] lists the jobs that may have been retried.
    pub async fn retry_ignoring_after(
        &self,
        ids: &[JobId],
    ) -> Result<Vec<Result<(), Refusal>>, Error> {
        self.retry_expanding_arrays(Action::RetryIgnoringAfter, ids).await
    }

    /// Ends the delay or backoff of pending jobs, and any hold on their groups. The jobs still wait
    /// for their prerequisites and for the rules of their queues. Returns a result for each job, in
    /// order.
    ///
    /// # Errors
    /// [`Error::Unknown`] lists the jobs whose delay may have been skipped.
    pub async fn run_now(&self, ids: &[JobId]) -> Result<Vec<Result<(), Refusal>>, Error> {
        self.apply_action_to_jobs(Action::RunNow, ids).await
    }

    /// Deletes finished jobs. Returns a result for each, in order.
    ///
    /// # Errors
    /// [`Error::Unknown`] lists the jobs that may have been purged.
    pub async fn purge(&self, ids: &[JobId]) -> Result<Vec<Result<(), Refusal>>, Error> {
        self.apply_action_to_jobs(Action::Purge, ids).await
    }

    /// Changes a queue's rules and returns the updated rules. This call is idempotent.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn change_queue(
        &self,
        queue: QueueName,
        change: QueueChange,
    ) -> Result<QueueChanged, Error> {
        let Reply::QueueChanged(changed) =
            self.request(Request::ChangeQueue { queue, change }).await?
        else {
            return Err(unexpected_reply());
        };
        Ok(changed)
    }

    /// Sets whether a worker receives new jobs. Returns the worker's number of running jobs. This
    /// call is idempotent.
    ///
    /// The leader applies the change immediately. The worker learns of the change from its next
    /// heartbeat response, within about a second.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] with one of these codes:
    /// - `NOT_FOUND`: the worker is unknown.
    /// - `FAILED_PRECONDITION`: the worker cannot be drained because it is not running.
    pub async fn change_worker(&self, worker: WorkerId, intake: Intake) -> Result<u32, Error> {
        let request = Request::ChangeWorker { worker, intake };
        let Reply::WorkerChanged { running } = self.request(request).await? else {
            return Err(unexpected_reply());
        };
        Ok(running)
    }

    /// Closes a batch and returns its job counts. This call is idempotent.
    ///
    /// The callback job runs once all jobs of the batch have finished. An unfinished job in the
    /// batch may still add jobs after the batch is closed.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] with one of these codes:
    /// - `NOT_FOUND`: the job does not exist.
    /// - `FAILED_PRECONDITION`: the job is not a batch callback.
    pub async fn close_batch(&self, callback: JobId) -> Result<Members, Error> {
        self.close_batch_with_status(callback).await.map(|(members, _)| members)
    }

    /// Like [`Client::close_batch`], and returns the callback's status.
    pub(crate) async fn close_batch_with_status(
        &self,
        callback: JobId,
    ) -> Result<(Members, Option<Status>), Error> {
        let reply = self.request(Request::CloseBatch { id: callback }).await?;
        let Reply::BatchClosed(members, status) = reply else { return Err(unexpected_reply()) };
        Ok((members, status))
    }

    /// Reports progress for a running attempt. Worker handlers use
    /// [`Context::progress`](crate::client::worker::context::Context::progress) instead.
    ///
    /// # Errors
    /// [`Error::Refused`] with `STALE_FENCE` if the job has finished or the attempt is no longer
    /// current.
    pub async fn report_progress(&self, report: ProgressReport) -> Result<(), Error> {
        let Reply::ProgressNoted = self.request(Request::ReportProgress(report)).await? else {
            return Err(unexpected_reply());
        };
        Ok(())
    }

    /// Returns the result of a completed job: its handler's return value or its command's stdout.
    ///
    /// # Errors
    /// - [`Error::Refused`] with `NOT_FOUND` if the job does not exist.
    /// - `FAILED_PRECONDITION` if the job has not completed. See [`Client::wait`].
    /// - `FAILED_PRECONDITION` if the result was truncated. See [`Client::partial_result`].
    pub async fn result(&self, id: JobId) -> Result<Bytes, Error> {
        let job = self.get_completed_job_or_error(id).await?;
        if job.is_stdout_cut() {
            let text = format!("{}; use partial_result to get that part", job.truncation_message());
            return Err(failed_precondition(text));
        }
        Ok(job.stdout())
    }

    /// Like [`Client::result`], but returns the stored part of a truncated result.
    ///
    /// # Errors
    /// Same as [`Client::result`], except that truncation is not an error.
    pub async fn partial_result(&self, id: JobId) -> Result<Bytes, Error> {
        Ok(self.get_completed_job_or_error(id).await?.stdout())
    }

    pub(crate) async fn get_completed_job_or_error(&self, id: JobId) -> Result<JobView, Error> {
        let job = self.get(id).await?;
        let text = match (job.status, &job.error) {
            (Status::Completed, _) => return Ok(job),
            (Status::Pending | Status::Running, _) => {
                format!("job {id} has no result yet: it is {}", job.status.as_str())
            }
            (Status::Failed | Status::Cancelled, error) => {
                let why = error.as_deref().unwrap_or("reason unknown");
                format!("job {id} has no result: its status is {} ({why})", job.status.as_str())
            }
        };
        Err(failed_precondition(text))
    }

    /// Returns every queue that has jobs or rules, sorted by name.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn queues(&self) -> Result<Vec<QueueView>, Error> {
        let mut queues: Vec<QueueView> = Vec::new();
        loop {
            let after = queues.last().map(|queue| queue.name.clone());
            let request = Request::ListQueues(QueueFilter { after, limit: 0 });
            let Reply::Queues { queues: page, more } = self.request(request).await? else {
                return Err(unexpected_reply());
            };
            let is_last = !more || page.is_empty();
            queues.extend(page);
            if is_last {
                return Ok(queues);
            }
        }
    }

    /// Returns every registered worker.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn workers(&self) -> Result<Vec<WorkerView>, Error> {
        let Reply::Workers(workers) = self.request(Request::ListWorkers).await? else {
            return Err(unexpected_reply());
        };
        Ok(workers)
    }

    /// Returns the cluster's status as the leader sees it.
    ///
    /// If no leader is found in time, returns the status from the reachable node that has the
    /// highest term. In that case `from_leader` is `false`.
    ///
    /// # Errors
    /// Fails if no node is reachable.
    pub async fn cluster_status(&self) -> Result<ClusterStatus, Error> {
        Ok(self.cluster_health(Findings::Omit).await?.status)
    }

    /// Like [`Client::cluster_status`], but can ask the node for its own findings.
    pub(crate) async fn cluster_health(&self, findings: Findings) -> Result<Health, Error> {
        let began = clock::now();
        let end = began.after(self.request_timeout);
        let sought = began.after(LEADER_WAIT.min(self.request_timeout / 2));
        let mut best: Option<Health> = None;
        let mut interval = PollInterval::with_max_pause(STATUS_PAUSE_MAX);
        let mut failed = None;
        while clock::now() < sought {
            match self.request_health(findings, None, sought).await {
                Ok(health) if health.status.from_leader => return Ok(health),
                Ok(health) => best = newer_health(best, health),
                Err(error) => failed = Some(error),
            }
            // A node without a leader responds immediately. Allow time for an election.
            clock::sleep_until(clock::now().after(interval.next_pause()).min(sought)).await;
        }
        loop {
            // The lookup of the leader's host name may still be running. A lookup can take longer
            // than `LEADER_WAIT`.
            let is_looking_up = self.pool.is_resolving_names();
            let addrs = self.pool.lock_cluster().addrs();
            let own_views = addrs.into_iter().map(|addr| {
                let until = clock::now().after(LEADER_WAIT).min(end);
                self.request_health(findings, Some(addr), until)
            });
            for view in join_all(own_views).await {
                match view {
                    Ok(health) if health.status.from_leader => return Ok(health),
                    Ok(health) => best = newer_health(best, health),
                    Err(error) => failed = failed.or(Some(error)),
                }
            }
            if !is_looking_up || clock::now() >= end {
                return best.ok_or_else(|| failed.unwrap_or_else(unexpected_reply));
            }
            clock::sleep_until(clock::now().after(interval.next_pause()).min(end)).await;
        }
    }

    /// Requests the leader's view of the cluster, or the local view of `node`.
    async fn request_health(
        &self,
        findings: Findings,
        node: Option<Addr>,
        until: Moment,
    ) -> Result<Health, Error> {
        let of = if node.is_some() { Viewpoint::Local } else { Viewpoint::Leader };
        let request = Request::GetClusterStatus(of, findings);
        let reply = self.call_with_deadline(request, node, until).await?;
        Health::from_reply(reply).ok_or_else(unexpected_reply)
    }

    /// Sends any request to a node that can serve it, and retries until the timeout. Never returns
    /// [`Reply::Refused`].
    ///
    /// # Errors
    /// Any [`Error`].
    #[doc(hidden)]
    pub async fn call(&self, request: Request, options: CallOptions) -> Result<Reply, Error> {
        let deadline = clock::now().after(options.timeout);
        let only = options.node.map(|addr| Addr::from(addr.as_str()));
        match only.is_none() && matches!(request.plain(), Request::Heartbeat { .. }) {
            true => Box::pin(self.send_hedged_heartbeat(Arc::new(request), deadline)).await,
            false => self.call_with_deadline(request, only, deadline).await,
        }
    }

    async fn send_hedged_heartbeat(
        &self,
        request: Arc<Request>,
        deadline: Moment,
    ) -> Result<Reply, Error> {
        let call = |pool| {
            let (client, request) = (Self { pool, ..self.clone() }, Arc::clone(&request));
            async move { client.call_with_deadline(request, None, deadline).await }
        };
        call_with_hedging(&self.pool, call).await
    }

    /// Passes on which leader a node follows. During an election, connects to all candidates.
    #[cfg(feature = "server")]
    pub(crate) fn set_leader_hint_or_dial_all(
        &self,
        leader: Option<&crate::wire::message::LeaderHint>,
    ) {
        match leader {
            Some(leader) => _ = self.pool.lock_cluster().learn(leader),
            None => self.pool.dial_all(),
        }
    }

    /// Closes all connections. Requests in flight get an unknown outcome, and later requests fail.
    #[expect(clippy::unused_async, reason = "closing may wait for something one day")]
    pub async fn close(&self) {
        self.pool.close();
    }

    pub(crate) fn known_node_addrs(&self) -> Vec<Addr> {
        self.pool.lock_cluster().addrs()
    }

    /// Returns the address at which the leader was last found.
    pub(crate) fn known_leader(&self) -> Option<Addr> {
        self.pool.lock_cluster().leader().cloned()
    }

    /// Returns a client for the same cluster with its own connections.
    pub(crate) fn clone_with_new_connections(&self) -> Self {
        let (request_timeout, relay) = (self.request_timeout, self.relay.clone());
        Self {
            pool: self.pool.clone_without_connections(),
            request_timeout,
            relay,
            order: self.order.clone(),
        }
    }

    /// Returns a client that acts for the holder of `pass`. Both clients share their connections.
    #[cfg(feature = "server")]
    pub(crate) fn for_relay(&self, pass: &Arc<Pass>, veto: Arc<dyn RelayCheck>) -> Self {
        Self { relay: Some(Relay { pass: Arc::clone(pass), veto }), order: None, ..self.clone() }
    }

    /// Returns when a relay's caller wants `RESOURCE_EXHAUSTED` instead of a further retry.
    pub(super) fn exhausted_deadline(&self) -> Moment {
        self.relay.as_ref().map_or(Moment::NEVER, |relay| relay.veto.exhausted_deadline())
    }

    /// Sends a request to one node without retrying. The error is a message for display.
    pub(crate) async fn request_once(
        &self,
        addr: &Addr,
        request: Request,
        until: Moment,
    ) -> Result<Reply, String> {
        let connection = match self.pool.existing_connection(addr) {
            Some(connection) => connection,
            None => {
                match clock::timeout_at(until, self.pool.connect_to_any(std::slice::from_ref(addr)))
                    .await
                {
                    Some(Ok(connection)) => connection,
                    Some(Err(failures)) => {
                        let why: Vec<&str> = failures.iter().map(|failure| &*failure.why).collect();
                        return Err(why.join("; "));
                    }
                    None => return Err(format!("timed out connecting to {addr}")),
                }
            }
        };
        match connection.request(&Arc::new(request), Route::Direct, until, until).await {
            RequestOutcome::Response(Reply::Refused(refusal)) => Err(refusal.to_string()),
            RequestOutcome::Response(reply) => Ok(reply),
            RequestOutcome::Lost(ConnectionLost { why, .. }) => Err(why.to_string()),
            RequestOutcome::TimedOut { .. } => Err(format!("no response from {addr} in time")),
        }
    }

    pub(super) fn request(&self, request: Request) -> impl Future<Output = Result<Reply, Error>> {
        self.call_with_deadline(request, None, clock::now().after(self.request_timeout))
    }

    /// Not an `async fn`, because its future would hold a second copy of the request.
    pub(crate) fn call_with_deadline(
        &self,
        request: impl Into<Arc<Request>>,
        only: Option<Addr>,
        deadline: Moment,
    ) -> impl Future<Output = Result<Reply, Error>> {
        match &self.relay {
            None => {
                driver::call_with_retries(&self.pool, request.into(), only, deadline).left_future()
            }
            Some(relay) => {
                let request = Arc::unwrap_or_clone(request.into());
                Box::pin(self.authorize_and_relay(relay, request, only, deadline)).right_future()
            }
        }
    }

    async fn authorize_and_relay(
        &self,
        Relay { pass, veto }: &Relay,
        request: Request,
        only: Option<Addr>,
        deadline: Moment,
    ) -> Result<Reply, Error> {
        let refused =
            |refusal| Error::Refused { refusal: Box::new(refusal), story: Box::default() };
        rights::check(pass, &request).map_err(refused)?;
        let request = Arc::new(rights::signed(pass, request));
        let reply =
            match driver::relay_with_retries(&self.pool, request, only, &**veto, deadline).await {
                // No request was sent. The other nodes rejected this node's credentials, not the
                // caller's.
                Err(Error::Refused { refusal, story })
                    if story.attempts == 0 && refusal.code == Code::Unauthenticated =>
                {
                    let text = format!("this node cannot reach the leader: {}", refusal.message);
                    return Err(refused(Refusal::unavailable(text)));
                }
                reply => rights::shown(pass, reply?),
            };
        if let Reply::Refused(refusal) = reply { Err(refused(refusal)) } else { Ok(reply) }
    }
}

fn failed_precondition(text: String) -> Error {
    let refusal = Box::new(Refusal::new(Code::FailedPrecondition, text));
    Error::Refused { refusal, story: Box::<Story>::default() }
}

fn newer_health(best: Option<Health>, health: Health) -> Option<Health> {
    best.into_iter().chain([health]).max_by_key(|it| (it.status.term, it.status.commit_index))
}

/// The error for a response of the wrong type. It never occurs, because [`Call::answered`] rejects
/// such responses.
pub(crate) fn unexpected_reply() -> Error {
    let refusal = Box::new(Refusal::internal("the response does not match the request"));
    Error::Refused { refusal, story: Box::<Story>::default() }
}

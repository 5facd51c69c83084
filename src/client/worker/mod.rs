//! The library worker, which runs Rust handlers for payload jobs.

#[cfg(feature = "json")]
pub(crate) mod call_error;
#[cfg(feature = "json")]
mod calls;
#[cfg(feature = "json")]
pub(crate) mod checkpoints;
pub mod context;
mod executor;
pub(crate) mod failure;
#[cfg(feature = "json")]
mod failure_tracker;
pub mod handler;
mod job_log;
#[cfg(feature = "json")]
mod json;
#[cfg(feature = "json")]
mod ledger;
mod live_logs;
mod monitoring;
#[cfg(feature = "json")]
mod open_calls;
pub(crate) mod output_server;
pub(super) mod panic_trace;
mod redaction;
#[cfg(feature = "server")]
pub(crate) mod remote;
mod returns;
#[cfg(feature = "json")]
mod saved_failures;
#[cfg_attr(not(feature = "json"), expect(dead_code, reason = "steps need JSON"))]
mod scope;
#[cfg_attr(not(feature = "json"), expect(dead_code, reason = "waits need JSON"))]
mod seal;
mod secret;
pub(crate) mod test_attempt;
#[cfg(feature = "json")]
mod waits;

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::channel::{mpsc, oneshot};
use futures::future::{AbortHandle, BoxFuture, Fuse, FusedFuture, abortable};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use crate::client::client::{CallOptions, Client};
use crate::client::clock;
use crate::client::error::Error;
use crate::client::inputs::InputSource;
use crate::client::moment::Moment;
use crate::client::worker::context::{Abandoned, Context, ContextHandle, Lease, WeakHandle};
use crate::client::worker::executor::{AttemptFuture, Spawner};
use crate::client::worker::handler::{
    AttemptResult, Handler, Handlers, run_attempt, wrap_async_handler, wrap_blocking_handler,
};
use crate::client::worker::live_logs::LiveLogs;
use crate::client::worker::monitoring::{OutageWarnings, log_failure};
use crate::client::worker::output_server::OutputServer;
use crate::client::worker::returns::{HandlerError, Returns};
use crate::client::worker_protocol::{
    CallTag, DriverAction, Interruption, JobSource, ProtocolConfig, RunnerKind, StopReason,
    StopReport, Timing, WorkerProtocol,
};
use crate::jobs::job::attempt;
use crate::jobs::job::{Serves, WORKER_QUEUES_MAX, WORKER_SLOTS_MAX};
use crate::jobs::lease::ProcessSecret;
use crate::jobs::next_step::NextStep;
use crate::jobs::options::Tags;
use crate::jobs::resources::{Resource, Resources, Selection};
use crate::types::{Fence, Incarnation, QueueName, Tag, WorkerId};
use crate::wire::message::Reply;

/// Default maximum number of concurrent jobs.
pub const SLOTS: u32 = 4;

/// Default time allowed for running handlers to finish when a worker stops.
pub const GRACE: Duration = Duration::from_secs(10);

/// Interval between clock checks while handlers are running. The checks are needed because the
/// lease includes time spent suspended, but timers do not.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A worker that runs a Rust handler for each job. Configure it, then call [`Worker::run`].
///
/// The worker keeps running through leader changes and node restarts. It resends each report until
/// the cluster acknowledges the report. If no heartbeat is acknowledged for the length of a job's
/// [`Lease`](crate::Lease), the cluster reassigns the job. The worker abandons the job before it is
/// reassigned, and never starts a job while an earlier handler for that job is still running.
///
/// Every job runs at least once, and exactly one result is recorded. See [`Context::fence`].
pub struct Worker {
    client: Client,
    name: Option<String>,
    handlers: Handlers,
    /// The named tasks of each queue, whose entry in `handlers` selects among them.
    #[cfg(feature = "json")]
    tasks: BTreeMap<String, json::Tasks>,
    spawner: Option<Spawner>,
    tags: Vec<Tag>,
    resources: Resources,
    slots: u32,
    grace: Duration,
    timing: Timing,
    /// An abandoned handler keeps its slot until it has stopped.
    holds_slots: bool,
    fault: Option<String>,
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker")
            .field("name", &self.name)
            .field("queues", &self.handlers.keys())
            .field("slots", &self.slots)
            .finish_non_exhaustive()
    }
}

impl Worker {
    /// Creates a worker for the client's cluster. It opens its own connections, so that the
    /// client's other requests cannot delay its heartbeats.
    #[must_use]
    pub fn new(client: &Client) -> Self {
        Self {
            client: client.clone_with_new_connections(),
            name: None,
            handlers: Handlers::new(),
            #[cfg(feature = "json")]
            tasks: BTreeMap::new(),
            spawner: None,
            tags: Vec::new(),
            resources: Resources::default(),
            slots: SLOTS,
            grace: GRACE,
            timing: Timing::default(),
            holds_slots: false,
            fault: None,
        }
    }

    /// Sets the name, which must be unique among running workers. The default is random. If a
    /// restarted worker reuses its name, the cluster learns immediately that the previous process
    /// is gone.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Serves a queue with an async handler. Its result is `()` or anything that converts to
    /// `Bytes`. Its error is a [`Failure`](crate::Failure), which says what happens next and keeps
    /// the causes, or any type that implements `Display`.
    ///
    /// The attempt also fails if the handler panics or returns more than
    /// [`Context::result_bytes_max`] bytes. The handler must not block its thread, because that
    /// would delay the other handlers. Use [`Worker::queue_blocking`] for a handler that blocks.
    #[must_use]
    pub fn queue<H, F, O, E>(
        self,
        queue: impl AsRef<str>,
        handler: impl Fn(Context, Bytes) -> F + Returns<H, O> + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<O, E>> + Send + 'static,
        E: HandlerError,
    {
        self.add_queue_handler(queue.as_ref(), wrap_async_handler::<H, _, F, O, E>(handler))
    }

    /// Serves a queue with a blocking handler.
    ///
    /// The worker cannot interrupt a blocking handler. The handler should therefore check
    /// [`Context::is_abandoned`] or [`Context::why_abandoned`] periodically.
    #[must_use]
    pub fn queue_blocking<H, O, E: HandlerError>(
        self,
        queue: impl AsRef<str>,
        handler: impl Fn(Context, Bytes) -> Result<O, E> + Returns<H, O> + Send + Sync + 'static,
    ) -> Self {
        self.add_queue_handler(queue.as_ref(), wrap_blocking_handler::<H, _, O, E>(handler))
    }

    /// Runs each attempt in its own task, so that async handlers can use several cores. On tokio,
    /// pass `|attempt| drop(tokio::spawn(attempt))`. The task must keep running when `spawn`
    /// returns.
    ///
    /// By default, the future of [`Worker::run`] polls the handlers itself, so they can use
    /// the runtime that awaits it. If that runtime is async-std, each attempt is spawned there.
    #[must_use]
    pub fn spawn_with(
        mut self,
        spawn: impl Fn(BoxFuture<'static, ()>) + Send + Sync + 'static,
    ) -> Self {
        self.spawner = Some(Box::new(spawn));
        self
    }

    fn add_queue_handler(mut self, queue: &str, handler: Handler) -> Self {
        match QueueName::new(queue) {
            Ok(name) => {
                if self.handlers.insert(name, handler).is_some() {
                    self.record_config_error(format!("the queue {queue:?} has two handlers"));
                }
            }
            Err(error) => {
                self.record_config_error(format!("invalid queue name {queue:?}: {error}"))
            }
        }
        self
    }

    /// Sets the maximum number of concurrent jobs, up to [`WORKER_SLOTS_MAX`]. The default is
    /// [`SLOTS`].
    #[must_use]
    pub fn slots(mut self, slots: u32) -> Self {
        self.slots = slots;
        self
    }

    /// Adds a tag, such as `gpu` or `zone=a`, so that the worker can run jobs that require it. A
    /// worker has at most [`TAGS_MAX`](crate::jobs::options::TAGS_MAX) tags.
    #[must_use]
    pub fn tag(mut self, tag: impl AsRef<str>) -> Self {
        match Tag::new(tag.as_ref()) {
            Ok(tag) => self.tags.push(tag),
            Err(error) => {
                self.record_config_error(format!("invalid tag {:?}: {error}", tag.as_ref()))
            }
        }
        self
    }

    /// Offers a quantity that jobs can request with [`Job::need`](crate::Job::need). The cluster
    /// only counts it: a handler's memory is not limited.
    #[must_use]
    pub fn resource(mut self, name: &str, amount: u64) -> Self {
        self.resources.insert(name.into(), Resource::Amount(amount));
        self
    }

    /// Offers devices, such as the GPUs `0` and `1`. A handler finds its own in its context's
    /// `resources`.
    #[must_use]
    pub fn devices(mut self, name: &str, devices: impl IntoIterator<Item: Into<String>>) -> Self {
        let devices = devices.into_iter().map(Into::into).collect();
        self.resources.insert(name.into(), Resource::Devices(devices));
        self
    }

    /// Sets the time allowed for running handlers to finish at shutdown. The default is [`GRACE`].
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Overrides the protocol's timing. Use this only in tests whose cluster has non-default
    /// timing.
    #[must_use]
    pub fn timing(mut self, timing: Timing) -> Self {
        self.timing = timing;
        self
    }

    fn record_config_error(&mut self, fault: String) {
        self.fault.get_or_insert(fault);
    }

    /// Validates the configuration and returns the worker's id.
    fn validate_config_and_get_id(&self) -> Result<WorkerId, Error> {
        let fault = match self.handlers.len() {
            _ if self.fault.is_some() => self.fault.clone(),
            0 => Some("a worker needs a handler for at least one queue".into()),
            queues if queues > WORKER_QUEUES_MAX => {
                Some(format!("{queues} queues for one worker; at most {WORKER_QUEUES_MAX}"))
            }
            _ if !(1..=WORKER_SLOTS_MAX).contains(&self.slots) => {
                Some(format!("{} slots: expected 1 to {WORKER_SLOTS_MAX}", self.slots))
            }
            _ => Tags::new(self.tags.iter().cloned())
                .fault()
                .or_else(|| self.resources.validation_error()),
        };
        if let Some(fault) = fault {
            return Err(Error::Invalid(fault));
        }
        let name =
            self.name.clone().unwrap_or_else(|| format!("worker-{:016x}", fastrand::u64(..)));
        WorkerId::new(&name)
            .map_err(|error| Error::Invalid(format!("invalid worker name {name:?}: {error}")))
    }

    /// Runs the worker until `shutdown` completes, then stops gracefully. The worker also stops
    /// when it becomes idle after `raftq worker drain NAME`.
    ///
    /// A stopping worker starts no new jobs. After the grace period, it abandons and requeues the
    /// unfinished jobs. A job that is in a step first gets half of its `kill_after`, at most 5 s,
    /// but starts no further step. Interrupted attempts do not count as failures.
    ///
    /// Dropping this future drops the handlers. The cluster considers the worker lost after 3 s.
    ///
    /// # Errors
    /// - [`Error::Invalid`] for a bad configuration (no queue, no slots, or two handlers for a
    ///   queue), or if a newer worker registers with the same name.
    /// - The cluster's error if it rejects the worker, for example because of its token.
    pub async fn run(self, shutdown: impl Future<Output = ()>) -> Result<StopReport, Error> {
        let name = self.name.clone().unwrap_or_default();
        let report = self.run_until(shutdown).await?;
        match report.reason {
            StopReason::Asked | StopReason::Drained => Ok(report),
            StopReason::Refused(error) => Err(error),
            StopReason::Superseded => Err(Error::Invalid(format!(
                "a newer worker has replaced worker {name:?}: give each worker its own name"
            ))),
        }
    }

    /// Like [`Worker::run`], but **also returns `Ok` if the cluster rejects the worker** or a newer
    /// worker replaces it. The caller must check [`StopReport::reason`].
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad configuration.
    pub async fn run_until(self, shutdown: impl Future<Output = ()>) -> Result<StopReport, Error> {
        let worker = self.validate_config_and_get_id()?;
        let logs = Arc::new(LiveLogs::default());
        let output = OutputServer::start(self.client.clone(), worker.clone(), logs.clone());
        let profile = ProtocolConfig {
            worker,
            serves: Serves::Payloads(self.handlers.keys().cloned().collect()),
            tags: Tags::new(self.tags),
            slots: self.slots,
            source: JobSource::LongPoll,
            runs: RunnerKind::Handlers,
            timing: self.timing,
            process: ProcessSecret::random(),
            resources: self.resources,
            selection: Selection::default(),
            account: None,
        };
        let first = Incarnation::first(clock::wall_time(), fastrand::u64(..));
        let mut protocol = WorkerProtocol::new(profile, first, fastrand::u64(..));
        if self.holds_slots {
            protocol.hold_slots_until_handlers_stop();
        }
        let (ended, endings) = mpsc::unbounded();
        let client = self.client.clone();
        let (wake, woken) = mpsc::channel(1);
        let bulk_client = self.client.clone_with_new_connections();
        let (started, attempts) = mpsc::unbounded();
        let (stop, stopped) = oneshot::channel();
        let is_stopping = Arc::new(AtomicBool::new(false));
        let shift = WorkerLoop {
            client,
            bulk_client: bulk_client.clone(),
            handlers: self.handlers,
            running: BTreeMap::new(),
            abandoned: BTreeMap::new(),
            is_stopping: Arc::clone(&is_stopping),
            started,
            ended,
            wake,
            lease: Lease::default(),
            logs,
            grace: self.grace,
        };
        let work = shift.run(protocol, endings, woken, stopped.map(drop)).boxed();
        let shutdown = shutdown.map(|()| is_stopping.store(true, Ordering::Release));
        let report =
            executor::run_protocol_and_attempts(work, attempts, self.spawner, shutdown, stop).await;
        drop(output);
        self.client.close().await;
        bulk_client.close().await;
        Ok(report)
    }
}

/// A call in flight, tagged with its purpose.
type PendingCall = BoxFuture<'static, (CallTag, Result<Reply, Error>)>;

/// How the future of an attempt has ended.
enum Outcome {
    Finished(AttemptResult),
    Abandoned,
    /// The shutdown began before the handler did.
    NotStarted,
}

struct RunningHandler {
    abort: AbortHandle,
    context: ContextHandle,
    fence: Fence,
    logs: Arc<LiveLogs>,
}

impl Drop for RunningHandler {
    /// Abandons the attempt. This also runs when the whole worker is dropped. Abandoning a finished
    /// attempt is harmless.
    fn drop(&mut self) {
        self.context.mark_abandoned(Abandoned::TakenAway);
        self.abort.abort();
        self.logs.on_attempt_ended(self.fence);
    }
}

/// Drives a `WorkerProtocol` and runs the handlers.
struct WorkerLoop {
    client: Client,
    /// Carries jobs, large outputs and inputs, so that they cannot delay heartbeats.
    bulk_client: Client,
    handlers: Handlers,
    running: BTreeMap<Fence, RunningHandler>,
    /// Abandoned handlers that may still be running.
    abandoned: BTreeMap<Fence, WeakHandle>,
    is_stopping: Arc<AtomicBool>,
    /// New attempts for the executor. Bounded by the number of running and abandoned handlers.
    started: mpsc::UnboundedSender<AttemptFuture>,
    /// Bounded by the number of running and abandoned handlers.
    ended: mpsc::UnboundedSender<(Fence, Outcome)>,
    /// Signals that a handler has pending updates.
    wake: mpsc::Sender<()>,
    lease: Lease,
    logs: Arc<LiveLogs>,
    grace: Duration,
}

impl WorkerLoop {
    async fn run(
        mut self,
        mut protocol: WorkerProtocol,
        mut endings: mpsc::UnboundedReceiver<(Fence, Outcome)>,
        mut woken: mpsc::Receiver<()>,
        shutdown: impl Future<Output = ()>,
    ) -> StopReport {
        let mut calls: FuturesUnordered<PendingCall> = FuturesUnordered::new();
        let mut shutdown = std::pin::pin!(shutdown.fuse());
        // Reset the timer only if the new deadline is earlier. An extra step is cheaper than
        // creating a timer for each step.
        let (mut timer, mut timer_at) = (Fuse::terminated(), Moment::NEVER);
        let mut outages = OutageWarnings::default();
        loop {
            // Stop before returning unstarted jobs, or the leader assigns them here again.
            if self.is_stopping.load(Ordering::Acquire) && !shutdown.is_terminated() {
                shutdown.as_mut().await;
                protocol.start_shutdown(clock::now().after(self.grace));
            }
            self.lease.set_expiry(protocol.latest_lease_expiry());
            let now = clock::now();
            for (fence, weak) in self.abandoned.extract_if(.., |_, it| it.has_handler_stopped(now))
            {
                protocol.record_abandoned_handler_log(fence, weak.log_only_verdict());
                match weak.take_undisturbed_result() {
                    Some(verdict) => protocol.on_stopped_undisturbed(fence, verdict),
                    None => protocol.on_stopped(fence),
                }
            }
            if protocol.is_shutdown_grace_over(now) {
                for (fence, running) in &self.running {
                    protocol.set_step_activity(*fence, running.context.allow_only_nested_steps());
                }
            }
            self.finish_returned_handlers_before_abort(&mut protocol, now);
            for order in protocol.poll_actions(now) {
                match order {
                    DriverAction::Call { tag, request, timeout } => {
                        let client = if request.needs_separate_connection() {
                            &self.bulk_client
                        } else {
                            &self.client
                        };
                        let client = client.clone();
                        let options = CallOptions::timeout(timeout);
                        calls.push(
                            async move { (tag, client.call(request, options).await) }.boxed(),
                        );
                    }
                    DriverAction::Start(assignment) => self.start_attempt(assignment),
                    DriverAction::ExtendLease(fence, lease_ms) => {
                        self.running.get(&fence).inspect(|it| it.context.extend_lease(lease_ms));
                    }
                    DriverAction::Abandon(fence, why) => {
                        self.abandon_attempt(fence, why, &mut protocol)
                    }
                }
            }
            if let Some(report) = protocol.stop_report() {
                return report;
            }
            let wake_at = match self.running.is_empty() && self.abandoned.is_empty() {
                true => protocol.wake_at(),
                false => protocol.wake_at().min(clock::now().after(POLL_INTERVAL)),
            };
            if wake_at < timer_at {
                timer = clock::sleep_until(wake_at).boxed().fuse();
                timer_at = wake_at;
            }
            futures::select! {
                (tag, answer) = calls.select_next_some() => {
                    let now = clock::now();
                    if let Err(error) = &answer
                        && let Some(warning) = outages.throttled_warning(tag, error, now)
                    {
                        log::warn!("{warning}");
                    }
                    protocol.on_response(tag, answer, now);
                }
                first = endings.select_next_some() => {
                    let now = clock::now();
                    // Put all finished attempts into one report.
                    let mut next = Some(first);
                    while let Some((fence, outcome)) = next {
                        self.finish_attempt(fence, outcome, &mut protocol, now);
                        next = endings.next().now_or_never().flatten();
                    }
                }
                () = woken.select_next_some() => {
                    let now = clock::now();
                    let fences: Vec<Fence> = self.running.keys().copied().collect();
                    for fence in fences {
                        self.forward_handler_updates(fence, &mut protocol, now);
                    }
                }
                () = shutdown => protocol.start_shutdown(clock::now().after(self.grace)),
                () = timer => timer_at = Moment::NEVER,
            }
        }
    }

    /// A handler that has returned keeps its outcome. An abort only ends the wait for its steps.
    fn finish_returned_handlers_before_abort(
        &mut self,
        protocol: &mut WorkerProtocol,
        now: Moment,
    ) {
        for fence in protocol.handlers_to_abort(now) {
            if let Some(context) = self.running.get(&fence).map(|it| it.context.context())
                && let Some((mut verdict, next)) = context.step_tracker().take_outcome()
            {
                context.copy_log_to_verdict(&mut verdict);
                self.finish_attempt(fence, Outcome::Finished((verdict, next)), protocol, now);
            }
        }
    }

    fn finish_attempt(
        &mut self,
        fence: Fence,
        outcome: Outcome,
        protocol: &mut WorkerProtocol,
        now: Moment,
    ) {
        self.forward_handler_updates(fence, protocol, now);
        let (verdict, step) = match outcome {
            Outcome::Finished(ended) => ended,
            Outcome::Abandoned => return,
            Outcome::NotStarted => {
                if self.running.remove(&fence).is_some() {
                    protocol.on_not_started(fence, "its worker was not accepting jobs");
                }
                return;
            }
        };
        let Some(running) = self.running.remove(&fence) else { return };
        // The handler detected that the lease had expired, and may have returned early.
        if running.context.is_marked_abandoned() {
            let log = running.context.weak_handle().log_only_verdict();
            return protocol.on_interrupted(fence, Interruption::LeaseExpired, Some(log));
        }
        if let Some(error) = &verdict.error {
            log_failure(&running.context.context(), error, step);
        }
        if running.context.is_disturbed() {
            protocol.record_disturbance(fence);
        }
        protocol.finish_with_next_step(fence, verdict, step, now);
    }

    fn forward_handler_updates(&self, fence: Fence, protocol: &mut WorkerProtocol, now: Moment) {
        let Some(updates) = self.running.get(&fence).map(|it| it.context.take_updates()) else {
            return;
        };
        if updates.extension > Duration::ZERO {
            protocol.extend_timeout(fence, updates.extension);
        }
        if let Some(progress) = updates.progress {
            protocol.queue_progress(fence, progress, now);
        }
    }

    fn abandon_attempt(&mut self, fence: Fence, why: Abandoned, protocol: &mut WorkerProtocol) {
        if let Some(running) = self.running.remove(&fence) {
            running.context.mark_abandoned(why);
            if why == Abandoned::TimedOut {
                log_failure(&running.context.context(), "timed out", NextStep::Usual);
            }
            let weak = running.context.weak_handle();
            // The handler may not stop before the attempt is reported.
            protocol.record_abandoned_handler_log(fence, weak.log_only_verdict());
            self.abandoned.insert(fence, weak);
        }
    }

    /// Passes the handler to the executor, so that it never delays the protocol.
    fn start_attempt(&mut self, assignment: attempt::Attempt) {
        let fence = assignment.fence;
        let (context, hold) = Context::new(
            &assignment,
            InputSource::Cluster(self.bulk_client.clone()),
            self.lease.clone(),
            self.wake.clone(),
        );
        let execution = context.execution_guard();
        self.logs.add(assignment.id, fence, assignment.attempt, context.shared_log());
        let (handling, abort) = abortable(run_attempt(&self.handlers, context, assignment));
        let (ended, is_stopping) = (self.ended.clone(), Arc::clone(&self.is_stopping));
        self.running.insert(
            fence,
            RunningHandler { abort, context: hold, fence, logs: Arc::clone(&self.logs) },
        );
        let attempt = async move {
            let outcome = if is_stopping.load(Ordering::Acquire) {
                drop(handling);
                Outcome::NotStarted
            } else {
                handling.await.map_or(Outcome::Abandoned, Outcome::Finished)
            };
            drop(execution);
            let _worker_has_stopped = ended.unbounded_send((fence, outcome)).is_err();
        };
        let _worker_was_dropped = self.started.unbounded_send(attempt.boxed()).is_err();
    }
}

//! A handler's view of its attempt: identity, progress, log, timeout extension and cancellation.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures::channel::{mpsc, oneshot};
use futures::future::{FutureExt, Shared};

use crate::client::clock;
use crate::client::inputs::{InputReader, InputSource};
use crate::client::moment::Moment;
use crate::client::worker::job_log::JobLog;
#[cfg(feature = "json")]
use crate::client::worker::ledger::CheckpointCache;
use crate::client::worker::scope::StepTracker;
pub use crate::client::worker_protocol::abandoned::Abandoned;
use crate::client::worker_protocol::{LeaseDeadlines, StepActivity};
use crate::jobs::cron::CronOrigin;
use crate::jobs::intake::{NOTE_BYTES_MAX, PERCENT_MAX};
use crate::jobs::job::Verdict;
use crate::jobs::job::attempt::{Attempt, JobDetails};
use crate::jobs::metadata::Metadata;
use crate::jobs::options::KILL_AFTER_MS_DEFAULT;
use crate::jobs::output_limit::output_limit;
use crate::jobs::resources::Resources;
use crate::types::{Fence, GroupName, JobId, QueueName};
use crate::wire::refusal::truncate;

/// Clones of an abandoned handler's context may belong to tasks that it spawned, or may have been
/// leaked. They count as running for the job's `kill_after` and this much longer.
const CLONE_GRACE: Duration = Duration::from_secs(5);

impl Abandoned {
    fn code(self) -> u8 {
        match self {
            Self::Cancelled => 1,
            Self::TimedOut => 2,
            Self::TakenAway => 3,
        }
    }

    fn from_code(code: u8) -> Option<Self> {
        [Self::Cancelled, Self::TimedOut, Self::TakenAway].into_iter().find(|it| it.code() == code)
    }
}

/// Updates from a handler that the worker has not collected yet.
#[derive(Debug, Default)]
pub(crate) struct PendingUpdates {
    /// The latest percentage and note.
    pub(crate) progress: Option<(u8, String)>,
    /// The sum of the requested timeout extensions.
    pub(crate) extension: Duration,
}

/// The worker's lease deadline. After a process freeze or a host suspend, a handler may resume
/// before the worker does. Handlers therefore check the deadline themselves.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lease(Arc<AtomicU64>);

impl Lease {
    pub(crate) fn set_expiry(&self, end: Moment) {
        self.0.store(end.0, Ordering::Release);
    }

    fn has_expired(&self, overtime_ms: u64) -> bool {
        clock::now().0 >= self.0.load(Ordering::Acquire).saturating_add(overtime_ms)
    }
}

/// The result of a handler that has completed without learning of a cancel, before its log is
/// added.
type SharedResult = Arc<Mutex<Option<Verdict>>>;

/// An attempt's state, in one allocation so that a [`Context`] is cheap to clone.
#[derive(Debug)]
struct SharedState {
    id: JobId,
    queue: QueueName,
    attempt: u32,
    fence: Fence,
    timeout: Option<Duration>,
    details: JobDetails,
    inputs: InputSource,
    /// Completes when the worker drops its `ContextHandle`.
    ended: Shared<oneshot::Receiver<()>>,
    /// The numeric code of an [`Abandoned`] reason, or 0 if the attempt was not abandoned.
    abandoned: AtomicU8,
    /// The handler has learned that its attempt is over, and so may have skipped work.
    is_disturbed: AtomicBool,
    /// Only a child has this. It is shared with the [`WeakHandle`].
    undisturbed_result: Option<SharedResult>,
    scope: Arc<StepTracker>,
    lease: Lease,
    /// How long the attempt may outlive the worker's lease.
    overtime_ms: AtomicU64,
    kill_after_ms: Option<u64>,
    /// Pending updates, and the channel that wakes the worker. One queued wakeup is enough.
    updates: Mutex<(PendingUpdates, mpsc::Sender<()>)>,
    /// Shared with the [`WeakHandle`], because the log outlives an abandoned handler.
    log: Arc<Mutex<JobLog>>,
    /// Each [`ExecutionGuard`] holds a clone.
    executions: Arc<()>,
    #[cfg(feature = "json")]
    ledger: CheckpointCache,
}

impl SharedState {
    fn mark_abandoned(&self, why: Abandoned) {
        let (is_new, not) = (Ordering::AcqRel, Ordering::Acquire);
        let _was_before = self.abandoned.compare_exchange(0, why.code(), is_new, not).is_err();
    }

    fn extend_lease(&self, lease_ms: Option<u64>) {
        if let Some(overtime) = LeaseDeadlines::new(lease_ms, self.kill_after_ms) {
            self.overtime_ms.fetch_max(clock::ceil_ms(overtime.stop), Ordering::AcqRel);
        }
    }

    fn lock_updates(&self) -> MutexGuard<'_, (PendingUpdates, mpsc::Sender<()>)> {
        self.updates.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_log(&self) -> MutexGuard<'_, JobLog> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn queue_update(&self, change: impl FnOnce(&mut PendingUpdates)) {
        let (updates, wake) = &mut *self.lock_updates();
        change(updates);
        // If the channel is full, a wakeup is pending. If it is closed, the worker has stopped.
        let _is_on_its_way = wake.try_send(()).is_err();
    }
}

/// Gives a handler access to its current attempt. Clones refer to the same attempt.
///
/// In a unit test, [`TestAttempt`](crate::TestAttempt) provides a context.
#[derive(Clone, Debug)]
pub struct Context {
    state: Arc<SharedState>,
}

/// The worker's end of a [`Context`].
#[derive(Debug)]
pub(crate) struct ContextHandle {
    state: Arc<SharedState>,
    /// Dropping this wakes the callers of `Context::cancelled`.
    _ended: oneshot::Sender<()>,
}

/// Marks the handler itself as running, until this value is dropped.
#[derive(Debug)]
pub(super) struct ExecutionGuard {
    _count: Arc<()>,
    _context: Context,
}

/// Shows whether an abandoned handler is still running, and what it has logged.
#[derive(Debug)]
pub(crate) struct WeakHandle {
    state: Weak<SharedState>,
    log: Arc<Mutex<JobLog>>,
    output_max: usize,
    keeps_log_on_success: bool,
    undisturbed_result: Option<SharedResult>,
    /// Clones of the context count as running until this time.
    clones_until: Moment,
}

impl WeakHandle {
    /// Returns whether the handler has stopped, and every [`Context`] was dropped or seems leaked.
    pub(crate) fn has_handler_stopped(&self, now: Moment) -> bool {
        let has_returned = |state: Arc<SharedState>| Arc::strong_count(&state.executions) == 1;
        self.state.upgrade().is_none_or(|state| self.clones_until <= now && has_returned(state))
    }

    /// Returns the log so far, in an otherwise empty verdict.
    pub(crate) fn log_only_verdict(&self) -> Verdict {
        self.with_log(Verdict::failed(String::new()))
    }

    /// Returns the result of a child's handler, if it has completed without noticing its end.
    pub(crate) fn take_undisturbed_result(&self) -> Option<Verdict> {
        let result = self.undisturbed_result.as_ref()?;
        let verdict = result.lock().unwrap_or_else(PoisonError::into_inner).take()?;
        Some(if self.keeps_log_on_success { self.with_log(verdict) } else { verdict })
    }

    fn with_log(&self, mut verdict: Verdict) -> Verdict {
        let log = self.log.lock().unwrap_or_else(PoisonError::into_inner).clone();
        log.prepend_to_verdict(&mut verdict, self.output_max);
        verdict
    }
}

impl ContextHandle {
    pub(crate) fn weak_handle(&self) -> WeakHandle {
        let kill_after_ms = self.state.kill_after_ms.unwrap_or(KILL_AFTER_MS_DEFAULT);
        WeakHandle {
            clones_until: clock::now().after(Duration::from_millis(kill_after_ms) + CLONE_GRACE),
            state: Arc::downgrade(&self.state),
            log: Arc::clone(&self.state.log),
            output_max: output_limit(self.state.details.keep_output),
            keeps_log_on_success: self.state.details.keep_output.is_some(),
            undisturbed_result: self.state.undisturbed_result.clone(),
        }
    }

    pub(super) fn context(&self) -> Context {
        Context { state: Arc::clone(&self.state) }
    }

    /// Lengthens the attempt's lease.
    pub(crate) fn extend_lease(&self, lease_ms: u64) {
        self.state.extend_lease(Some(lease_ms));
    }

    pub(crate) fn take_updates(&self) -> PendingUpdates {
        std::mem::take(&mut self.state.lock_updates().0)
    }

    /// Returns whether the attempt is marked as abandoned.
    pub(crate) fn is_marked_abandoned(&self) -> bool {
        self.state.abandoned.load(Ordering::Acquire) != 0
    }

    /// Returns whether the handler has learned that its attempt is over.
    pub(super) fn is_disturbed(&self) -> bool {
        self.state.is_disturbed.load(Ordering::Acquire)
    }

    /// Abandons the attempt, so that the handler's result is ignored. The first reason is kept.
    pub(crate) fn mark_abandoned(&self, why: Abandoned) {
        self.state.mark_abandoned(why);
    }

    /// Ends the grace period, and returns what the shutdown has to wait for.
    pub(super) fn allow_only_nested_steps(&self) -> StepActivity {
        match self.state.scope.allow_only_nested_steps() {
            StepActivity::Running if !self.state.details.can_release_between_steps() => {
                StepActivity::Idle
            }
            steps @ (StepActivity::Unused | StepActivity::Idle | StepActivity::Running) => steps,
        }
    }
}

impl Context {
    /// Creates both ends for an assignment. `wake` notifies the worker of pending updates.
    pub(crate) fn new(
        assignment: &Attempt,
        inputs: InputSource,
        lease: Lease,
        wake: mpsc::Sender<()>,
    ) -> (Self, ContextHandle) {
        let (sender, over) = oneshot::channel();
        let kill_after_ms = assignment.setup.as_ref().and_then(|setup| setup.kill_after_ms);
        let state = Arc::new(SharedState {
            id: assignment.id,
            queue: assignment.queue.clone(),
            attempt: assignment.attempt,
            fence: assignment.fence,
            timeout: assignment.timeout_ms.map(Duration::from_millis),
            details: assignment.details.clone(),
            inputs,
            ended: over.shared(),
            abandoned: AtomicU8::new(0),
            is_disturbed: AtomicBool::new(false),
            undisturbed_result: assignment.details.is_child.then(Arc::default),
            scope: StepTracker::new(Duration::from_millis(
                kill_after_ms.unwrap_or(KILL_AFTER_MS_DEFAULT),
            )),
            lease,
            overtime_ms: AtomicU64::new(0),
            kill_after_ms,
            updates: Mutex::new((PendingUpdates::default(), wake)),
            log: Arc::default(),
            executions: Arc::default(),
            #[cfg(feature = "json")]
            ledger: CheckpointCache::default(),
        });
        state.extend_lease(state.details.lease_ms);
        (Self { state: Arc::clone(&state) }, ContextHandle { state, _ended: sender })
    }

    pub(super) fn step_tracker(&self) -> &Arc<StepTracker> {
        &self.state.scope
    }

    pub(super) fn execution_guard(&self) -> ExecutionGuard {
        ExecutionGuard { _count: Arc::clone(&self.state.executions), _context: self.clone() }
    }

    /// Records that the handler has learned that its attempt is over.
    pub(super) fn mark_disturbed(&self) {
        self.state.is_disturbed.store(true, Ordering::Release);
    }

    /// Keeps what a child's handler has returned, in case its attempt is abandoned before the
    /// worker gets the result.
    pub(super) fn keep_result_if_undisturbed(&self, verdict: &Verdict) {
        if let Some(result) = &self.state.undisturbed_result
            && verdict.completed
            && !self.state.is_disturbed.load(Ordering::Acquire)
            && self.state.scope.is_work_complete()
        {
            *result.lock().unwrap_or_else(PoisonError::into_inner) = Some(verdict.clone());
        }
    }

    /// Returns the job's id.
    #[must_use]
    pub fn id(&self) -> JobId {
        self.state.id
    }

    /// Returns the job's queue.
    #[must_use]
    pub fn queue(&self) -> &QueueName {
        &self.state.queue
    }

    /// Returns the job's group, if it has one.
    #[must_use]
    pub fn group(&self) -> Option<&GroupName> {
        self.state.details.group.as_ref()
    }

    /// Returns the job's `retries` option.
    #[must_use]
    pub fn retries(&self) -> u32 {
        self.state.details.retries
    }

    /// Returns how many retries remain if this attempt fails. If it is 0, an ordinary failure fails
    /// the job. Saving a step or changing a cursor restores all retries.
    #[must_use]
    pub fn retries_left(&self) -> u32 {
        #[cfg(feature = "json")]
        if self.state.ledger.has_progress() {
            return self.retries();
        }
        self.state.details.retries_left
    }

    /// Returns the number of attempts since the last known progress, including this one.
    pub(super) fn attempts_since_progress(&self) -> u32 {
        #[cfg(feature = "json")]
        if let Some(first) = self.state.ledger.last_attempt_with_progress(self.attempt()) {
            return self.attempt().saturating_sub(first).saturating_add(1);
        }
        self.attempt()
    }

    pub(super) fn cluster_counts_delay_as_retry(&self) -> bool {
        self.state.details.counts_delays
    }

    pub(super) fn is_at_most_once(&self) -> bool {
        self.state.details.at_most_once
    }

    /// Returns how many of the worker's slots the job takes.
    #[must_use]
    pub fn slots(&self) -> u32 {
        self.state.details.slots.unwrap_or(1)
    }

    /// Returns the amounts and devices that this attempt has received.
    #[must_use]
    pub fn resources(&self) -> &Resources {
        &self.state.details.resources
    }

    /// Returns the job's metadata.
    #[must_use]
    pub fn meta(&self) -> &Metadata {
        &self.state.details.meta
    }

    /// Returns the cron and the scheduled time, if a cron submitted the job.
    #[must_use]
    pub fn cron(&self) -> Option<&CronOrigin> {
        self.state.details.cron.as_deref()
    }

    /// Returns the maximum size of the handler's result. See [`crate::Job::keep_output`].
    #[must_use]
    pub fn result_bytes_max(&self) -> usize {
        output_limit(self.state.details.keep_output)
    }

    /// Returns a reader for the results of the job's prerequisites and batch members. It works
    /// while the attempt is running, and needs only the worker's token.
    #[must_use]
    pub fn inputs(&self) -> InputReader {
        InputReader::new(self.state.inputs.clone(), self.state.id, Some(self.state.fence))
    }

    /// Returns the attempt number, starting at 1. A higher number means that an earlier attempt
    /// failed or lost its worker.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.state.attempt
    }

    /// Returns the attempt's fencing token, which is higher than that of any earlier attempt.
    ///
    /// Pass the token to the systems that the job writes to. Those systems can then reject any
    /// write whose token is lower than the highest token they have seen.
    #[must_use]
    pub fn fence(&self) -> Fence {
        self.state.fence
    }

    /// Returns the attempt's timeout, if the job has one. See also [`Context::extend`].
    #[must_use]
    pub fn timeout(&self) -> Option<Duration> {
        self.state.timeout
    }

    /// Reports progress, which `raftq get` and `raftq list` show. Does not block.
    ///
    /// `percent` is capped at 100, and `note` is truncated to 256 bytes. It is fine to call this
    /// often: the worker sends only the latest value, at most once a second.
    pub fn progress(&self, percent: u8, note: impl AsRef<str>) {
        let note = truncate(note.as_ref(), NOTE_BYTES_MAX).to_owned();
        self.state
            .queue_update(|updates| updates.progress = Some((percent.min(PERCENT_MAX), note)));
    }

    /// Adds a line to the job's log, which keeps its last 16 KiB. `raftq logs` shows the log of a
    /// running attempt, and a cancelled or interrupted attempt stores its log.
    ///
    /// A completed job keeps its log only if it has [`Job::keep_output`](crate::Job::keep_output),
    /// as every job of `Job::json` does.
    pub fn log(&self, line: impl AsRef<str>) {
        let line = line.as_ref();
        self.state.lock_log().push_line(line);
    }

    pub(super) fn shared_log(&self) -> Arc<Mutex<JobLog>> {
        Arc::clone(&self.state.log)
    }

    /// Copies the log into the attempt's verdict.
    pub(super) fn copy_log_to_verdict(&self, verdict: &mut Verdict) {
        if !verdict.completed || self.state.details.keep_output.is_some() {
            let log = self.state.lock_log().clone();
            log.prepend_to_verdict(verdict, self.result_bytes_max());
        }
    }

    /// Extends the attempt's timeout by `more`. Has no effect if the job has no timeout or has
    /// already timed out.
    pub fn extend(&self, more: Duration) {
        self.state
            .queue_update(|updates| updates.extension = updates.extension.saturating_add(more));
    }

    /// Returns `true` if the attempt was abandoned, in which case its result will be ignored.
    ///
    /// An async handler is dropped when its attempt is abandoned. A blocking handler should check
    /// this periodically and return. No step or cursor is saved from then on. A cancelled child
    /// that completes without ever getting `true` here keeps its result.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.why_abandoned().is_some()
    }

    /// Returns why the attempt was abandoned, or `None` if it was not.
    #[must_use]
    pub fn why_abandoned(&self) -> Option<Abandoned> {
        if self.state.lease.has_expired(self.state.overtime_ms.load(Ordering::Acquire)) {
            self.state.mark_abandoned(Abandoned::TakenAway);
        }
        let why = Abandoned::from_code(self.state.abandoned.load(Ordering::Acquire));
        why.inspect(|_| self.mark_disturbed())
    }

    /// Returns `true` if the job was cancelled. A worker learns of this within about a second.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.why_abandoned() == Some(Abandoned::Cancelled)
    }

    /// Waits until the attempt is abandoned, and returns the reason.
    ///
    /// An async handler is dropped when its attempt is abandoned. This method is therefore for
    /// blocking handlers and for tasks that a handler has spawned.
    pub async fn cancelled(&self) -> Abandoned {
        // The sender never sends; it is only dropped.
        let _gone = self.state.ended.clone().await.is_err();
        self.why_abandoned().unwrap_or(Abandoned::TakenAway)
    }
}

#[cfg(feature = "json")]
impl Context {
    pub(super) fn checkpoint_cache(&self) -> &CheckpointCache {
        &self.state.ledger
    }

    pub(super) fn had_checkpoints_at_start(&self) -> bool {
        self.state.details.has_checkpoints
    }

    /// Returns the cluster, or what replaces it in a test.
    pub(super) fn input_source(&self) -> &InputSource {
        &self.state.inputs
    }
}

#[cfg(test)]
mod tests {
    use async_std::task::block_on;

    use super::*;
    use crate::jobs::job::Body;

    fn context() -> (Context, ContextHandle, mpsc::Receiver<()>) {
        let (wake, woken) = mpsc::channel(1);
        let assignment = Attempt {
            id: JobId([1; 16]),
            queue: QueueName::default(),
            attempt: 1,
            fence: Fence(7),
            timeout_ms: None,
            body: Body::Payload(bytes::Bytes::new()),
            setup: None,
            clean: false,
            details: JobDetails::NONE,
        };
        let lease = Lease::default();
        lease.set_expiry(Moment::NEVER);
        let (context, hold) = Context::new(&assignment, InputSource::Fixed([].into()), lease, wake);
        (context, hold, woken)
    }

    #[test]
    fn latest_progress_wins_and_timeout_extensions_accumulate() {
        let (context, hold, _woken) = context();
        for percent in 0..200 {
            context.progress(percent, "é".repeat(200));
            context.extend(Duration::from_secs(1));
        }
        let updates = hold.take_updates();
        let (percent, note) = updates.progress.unwrap();
        assert_eq!((percent, note.len(), updates.extension), (100, 256, Duration::from_secs(200)));
        assert!(hold.take_updates().progress.is_none());
    }

    #[test]
    fn handler_detects_lease_expiry_before_its_worker() {
        let (context, hold, _woken) = context();
        assert!(!context.is_abandoned() && !hold.is_marked_abandoned());
        context.state.lease.set_expiry(clock::now());
        assert_eq!(context.why_abandoned(), Some(Abandoned::TakenAway));
        context.state.lease.set_expiry(Moment::NEVER);
        assert!(
            context.is_abandoned() && hold.is_marked_abandoned(),
            "a late answer does not take it back"
        );
    }

    #[test]
    fn extended_job_lease_survives_worker_lease_expiry() {
        let (context, hold, _woken) = context();
        hold.extend_lease(300_000);
        context.state.lease.set_expiry(clock::now());
        assert!(!context.is_abandoned());
    }

    #[test]
    fn log_outlives_an_abandoned_handler() {
        let (context, hold, _woken) = context();
        let weak = hold.weak_handle();
        drop(hold);
        context.log("saved a checkpoint");
        drop(context);
        assert!(weak.has_handler_stopped(clock::now()));
        assert_eq!(weak.log_only_verdict().output, "saved a checkpoint\n");
    }

    #[test]
    fn leaked_context_does_not_count_as_running_forever() {
        let (leaked, hold, _woken) = context();
        let (execution, weak) = (leaked.execution_guard(), hold.weak_handle());
        drop(hold);
        assert!(!weak.has_handler_stopped(Moment::NEVER));
        drop(execution);
        assert!(!weak.has_handler_stopped(clock::now()) && weak.has_handler_stopped(Moment::NEVER));
    }

    #[test]
    fn first_cancellation_reason_wins() {
        let (context, hold, _woken) = context();
        assert!(!context.is_abandoned() && !context.is_cancelled());
        hold.mark_abandoned(Abandoned::Cancelled);
        hold.mark_abandoned(Abandoned::TakenAway);
        assert!(context.is_abandoned() && context.is_cancelled());
        drop(hold);
        assert_eq!(block_on(context.cancelled()), Abandoned::Cancelled);
    }

    #[test]
    fn cancellation_wait_returns_the_reason_for_abandonment() {
        let (context, hold, _woken) = context();
        let waiting = std::thread::Builder::new().spawn({
            let context = context.clone();
            move || block_on(context.cancelled())
        });
        hold.mark_abandoned(Abandoned::TimedOut);
        drop(hold);
        assert_eq!(waiting.unwrap().join().unwrap(), Abandoned::TimedOut);
    }
}

//! Serves a job's output from this node's worker or, through the leader, from an external worker.
//! Redirects to the node that runs the job otherwise.

use std::sync::Arc;
use std::time::Duration;

use async_std::task::sleep;
use bytes::Bytes;
use futures::future::{Either, select};

use crate::jobs::access::Pass;
use crate::jobs::change::Position;
use crate::jobs::job::{Body, JobView, Status};
use crate::net::output_relay::WAIT_MS_MAX;
use crate::net::output_source::Printed;
use crate::net::replica_queries;
use crate::net::session::{admission, forward};
use crate::net::shared::Ctx;
use crate::types::{Fence, Index, TICK_MS, WorkerId};
use crate::wire::message::{Code, Refusal, Reply, Request, Watch};
use crate::wire::output::{FOLLOWERS_MAX, Output, ReadOutput, Source};
use crate::wire::reads::{Consistency, told_index};
use crate::wire::rights;

/// Longest pause between checks whether an assigned command has started on this node. The pause
/// starts at one tick and doubles.
const START_POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// How long the leader waits for a worker to start polling, as it does after an election.
const WORKER_POLL_TIMEOUT: Duration = Duration::from_millis(500);

/// A waiting reader checks this often whether an external worker has started to serve output.
const WORKER_RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Approximate maximum size of one response. The built-in worker returns at most this many bytes
/// per read.
pub const PIECE_BYTES: usize = 64 << 10;

/// Where a job's output is.
enum OutputLocation {
    Ended,
    Pending,
    /// This node runs it.
    Local(Fence),
    /// The job is running on the node at this address.
    Remote(String),
    /// The job is running on an external worker.
    External,
}

/// The result of reading from an external worker.
enum RelayOutcome {
    Output(Output),
    /// The worker's command is about to start, or has ended.
    NotRunning,
    /// The worker's handler has ended, and the reader has all of its log.
    LogEnded,
    /// The worker serves no live output, or cannot be reached.
    Unavailable,
}

/// Responds to a request for a job's output.
///
/// A waiting request takes one of the node's [`FOLLOWERS_MAX`] slots, and is rejected if none is
/// free. The output bypasses the Raft thread, which only reports where the job is.
pub async fn read(ctx: Arc<Ctx>, pass: Arc<Pass>, asked: ReadOutput) -> Reply {
    let waits = asked.wait_ms > 0;
    let place = if waits { ctx.followers.take() } else { None };
    if waits && place.is_none() {
        let text = format!("too many requests are waiting for output (limit {FOLLOWERS_MAX})");
        return Reply::Refused(Refusal::exhausted(text, 1000));
    }
    let draining = ctx.stop.draining();
    let reading = Box::pin(async {
        let reading = PendingRead::new(&ctx, &pass, asked);
        if pass.is_bound() {
            // `run` may read from the worker without looking up the job and its queue.
            reading.fetch_job().await?;
        }
        reading.wait_for_output().await
    });
    match select(reading, Box::pin(draining.recv())).await {
        Either::Left((Ok(output), _)) => Reply::Output(Box::new(output)),
        Either::Left((Err(refusal), _)) => Reply::Refused(refusal),
        Either::Right(_) => Reply::Refused(admission::stopping()),
    }
}

/// Like [`read`], but asks the node that runs the job, for a client that cannot reach that node.
pub(super) async fn read_following_redirect(
    ctx: Arc<Ctx>,
    pass: Arc<Pass>,
    asked: ReadOutput,
) -> Reply {
    let request = ReadOutput { wait_ms: asked.wait_ms.min(WAIT_MS_MAX), ..asked };
    let reply = read(Arc::clone(&ctx), pass, request.clone()).await;
    // A redirect shows that the caller may read the job.
    if let Reply::Output(output) = &reply
        && let Some(addr) = &output.addr
        && let Some(source) = ctx.lanes.output_relay().full_output_source()
        && let Ok(relayed) = source.request(addr, Request::ReadOutput(request)).await
    {
        return relayed;
    }
    reply
}

/// Passes a read to the leader, which sees only this node's rights. The caller's are checked here.
pub(super) async fn forward_read_to_leader(
    ctx: Arc<Ctx>,
    pass: Arc<Pass>,
    asked: ReadOutput,
) -> Reply {
    if pass.is_bound()
        && let Err(refusal) = PendingRead::new(&ctx, &pass, asked.clone()).fetch_job().await
    {
        return Reply::Refused(refusal);
    }
    forward::forward_to_leader(&ctx, &pass, Request::ReadOutputAtLeader(asked)).await
}

/// A request in progress.
struct PendingRead<'a> {
    ctx: &'a Ctx,
    pass: &'a Pass,
    request: ReadOutput,
    /// The deadline on the node's clock.
    deadline_ms: u64,
}

impl<'a> PendingRead<'a> {
    fn new(ctx: &'a Ctx, pass: &'a Pass, request: ReadOutput) -> Self {
        let now_ms = (ctx.shared.clock)().0.saturating_mul(TICK_MS);
        Self { ctx, pass, deadline_ms: now_ms.saturating_add(request.wait_ms), request }
    }

    fn time_left(&self) -> Duration {
        let now_ms = (self.ctx.shared.clock)().0.saturating_mul(TICK_MS);
        Duration::from_millis(self.deadline_ms.saturating_sub(now_ms))
    }

    async fn wait_for_output(self) -> Result<Output, Refusal> {
        // The node that runs the attempt can continue a read without a leader.
        if let Some(fence) = self.request.fence.filter(|_| !self.request.over)
            && let Some(output) = self.read_from_built_in_worker(fence, self.request.from).await?
        {
            return Ok(output);
        }
        let (mut step, mut has_log) = (Duration::from_millis(TICK_MS), false);
        loop {
            let (job, index) = self.fetch_job().await?;
            let is_asked = job.fence.is_some() && job.fence == self.request.fence;
            let is_read = is_asked && self.request.over;
            let place = self.locate_output(&job);
            let relayed = match self.read_from_external_worker(&job, &place).await? {
                RelayOutcome::Output(output) => return Ok(output),
                RelayOutcome::LogEnded => {
                    has_log = is_asked;
                    RelayOutcome::NotRunning
                }
                relayed @ (RelayOutcome::NotRunning | RelayOutcome::Unavailable) => relayed,
            };
            // A reader that has seen live output must not be told that there is none.
            let is_live = matches!(relayed, RelayOutcome::NotRunning)
                || is_asked && (self.request.from > 0 || self.request.over);
            let mut pause = self.time_left();
            match &place {
                OutputLocation::Ended if has_log && is_asked => {
                    return Ok(self.result_after_handler_log(&job));
                }
                OutputLocation::Ended => return Ok(self.stored_output(&job)),
                OutputLocation::Remote(_) if is_read => {}
                OutputLocation::Remote(_) => {
                    return Ok(Self::output_location_response(&job, &place));
                }
                OutputLocation::External if is_read => {}
                OutputLocation::External if matches!(relayed, RelayOutcome::NotRunning) => {
                    pause = pause.min(step);
                    step = (step * 2).min(WORKER_RECHECK_INTERVAL);
                }
                OutputLocation::External if !is_asked => {
                    return Ok(Self::output_location_response(&job, &place));
                }
                OutputLocation::External => pause = pause.min(WORKER_RECHECK_INTERVAL),
                OutputLocation::Local(fence) if !is_read => {
                    let from = if is_asked { self.request.from } else { 0 };
                    if let Some(output) = self.read_from_built_in_worker(*fence, from).await? {
                        return Ok(output);
                    }
                    // The command is about to start, or its result is not committed yet.
                    pause = pause.min(step);
                    step = (step * 2).min(START_POLL_INTERVAL_MAX);
                }
                OutputLocation::Local(_) | OutputLocation::Pending => {}
            }
            if matches!(place, OutputLocation::Pending)
                && self.request.fence.is_none()
                && self.request.wait_ms == 0
            {
                // The job may be waiting for a retry, and then has its failed attempt's output.
                let (bytes, cut) = (job.output.clone(), job.output_cut);
                return Ok(Output { bytes, cut, ..Self::output_location_response(&job, &place) });
            }
            if pause.is_zero() {
                // There is no new output, so the reader keeps its position.
                let (from, over) =
                    if is_asked { (self.request.from, self.request.over) } else { (0, false) };
                let mut output =
                    Output { from, over, ..Self::output_location_response(&job, &place) };
                if is_live && output.source == Source::Later {
                    output.source = Source::Live;
                }
                return Ok(output);
            }
            self.wait_for_change(index, pause).await?;
        }
    }

    /// Reads from the built-in worker. Returns `None` if the worker is not running this attempt.
    async fn read_from_built_in_worker(
        &self,
        fence: Fence,
        from: u64,
    ) -> Result<Option<Output>, Refusal> {
        let Some(outputs) = &self.ctx.shared.outputs else { return Ok(None) };
        let look = |wait| outputs.look(self.request.id, fence, from, wait);
        let mut printed = look(self.time_left()).await;
        if printed == Printed::Nothing {
            printed = look(Duration::ZERO).await;
        }
        Self::convert_worker_output(printed, fence, WorkerId::built_in(self.ctx.config.node))
    }

    /// Reads from the external worker of the job's latest attempt. After the attempt has ended, the
    /// worker still has the end of the output for an existing reader.
    async fn read_from_external_worker(
        &self,
        job: &JobView,
        place: &OutputLocation,
    ) -> Result<RelayOutcome, Refusal> {
        let worker = job.worker.as_ref().filter(|worker| !worker.is_built_in());
        let (Some(worker), Some(fence)) = (worker, job.fence) else {
            return Ok(RelayOutcome::Unavailable);
        };
        let (is_running, is_asked) =
            (matches!(place, OutputLocation::External), self.request.fence == Some(fence));
        if is_asked && self.request.over || !is_asked && !is_running {
            return Ok(RelayOutcome::Unavailable);
        }
        if !self.ctx.shared.view.load().leads {
            return self.relay_to_leader().await;
        }
        let relay = self.ctx.lanes.output_relay();
        // A payload worker need not serve output at all, so only a waiting reader waits for it.
        if is_running && (self.request.wait_ms > 0 || matches!(job.body, Some(Body::Command(_)))) {
            relay.wait_for_worker_poll(worker, WORKER_POLL_TIMEOUT).await;
        }
        let from = if is_asked { self.request.from } else { 0 };
        let Some(printed) =
            relay.read_live_output(worker, (job.id, fence), from, self.time_left()).await
        else {
            return Ok(RelayOutcome::Unavailable);
        };
        if printed == Printed::Nothing {
            return Ok(RelayOutcome::LogEnded);
        }
        Ok(Self::convert_worker_output(printed, fence, worker.clone())?
            .map_or(RelayOutcome::NotRunning, RelayOutcome::Output))
    }

    /// Passes the request to the leader. This node has already checked the caller's access.
    async fn relay_to_leader(&self) -> Result<RelayOutcome, Refusal> {
        let wait_ms = u64::try_from(self.time_left().as_millis()).unwrap_or(u64::MAX);
        let request = Request::ReadOutputAtLeader(ReadOutput { wait_ms, ..self.request });
        #[expect(clippy::wildcard_enum_match_arm, reason = "the leader may be changing")]
        match forward::forward_to_leader(self.ctx, &Arc::new(Pass::full("")), request).await {
            Reply::Output(output) => Ok(RelayOutcome::Output(*output)),
            Reply::Refused(refusal) if refusal.code == Code::ResourceExhausted => Err(refusal),
            _ => Ok(RelayOutcome::Unavailable),
        }
    }

    /// Converts what a worker has read. Returns `None` if the worker is not running the attempt.
    fn convert_worker_output(
        printed: Printed,
        fence: Fence,
        worker: WorkerId,
    ) -> Result<Option<Output>, Refusal> {
        let (attempt, from, bytes, over) = match printed {
            Printed::Bytes { attempt, from, bytes, over } => (attempt, from, bytes, over),
            Printed::Nothing | Printed::Unknown => return Ok(None),
            Printed::Busy => {
                return Err(admission::full("too many concurrent output requests"));
            }
        };
        Ok(Some(Output {
            status: Status::Running,
            attempt,
            fence: Some(fence),
            worker: Some(worker),
            source: Source::Live,
            addr: None,
            from,
            bytes,
            over,
            cut: false,
        }))
    }

    /// Returns the job and the index at which it was read, if the caller may see the job.
    async fn fetch_job(&self) -> Result<(JobView, Index), Refusal> {
        let read = Box::new(Request::GetJob { id: self.request.id });
        let request = Request::ReadAt { consistency: Consistency::Linearizable, read };
        match told_index(replica_queries::reply(self.ctx, request, Duration::ZERO).await?) {
            (Reply::Job(job), _) if self.pass.is_bound() && !self.pass.is_for(&job.queue) => {
                Err(rights::job_not_found(job.id))
            }
            (Reply::Job(job), Some(index)) => Ok((*job, index)),
            _ => Err(Refusal::internal("unexpected response from the Raft thread")),
        }
    }

    /// Waits up to `wait` for the job to change after `index`.
    async fn wait_for_change(&self, index: Index, wait: Duration) -> Result<(), Refusal> {
        let watch = Watch {
            after: Some(Position::before(index.next())),
            job: Some(self.request.id),
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
            no_progress: true,
            ..Watch::default()
        };
        match replica_queries::reply(self.ctx, Request::Watch(watch), wait).await {
            Err(refusal) if refusal.is_retryable() => return Err(refusal),
            // The changes were evicted from memory, so the job may have changed.
            Err(_) => sleep(START_POLL_INTERVAL_MAX.min(wait)).await,
            Ok(_) => {}
        }
        Ok(())
    }

    fn locate_output(&self, job: &JobView) -> OutputLocation {
        let (Status::Running, Some(fence), Some(worker)) = (job.status, job.fence, &job.worker)
        else {
            return if job.status.is_final() {
                OutputLocation::Ended
            } else {
                OutputLocation::Pending
            };
        };
        if !matches!(job.body, Some(Body::Command(_))) {
            return OutputLocation::External;
        }
        let view = self.ctx.shared.view.load();
        let runs_it = |id| WorkerId::built_in(id) == *worker;
        let node = view.configuration.members().find(|member| runs_it(member.id));
        match node {
            Some(node) if node.id == view.node => OutputLocation::Local(fence),
            Some(node) => OutputLocation::Remote(node.addr.to_owned()),
            None => OutputLocation::External,
        }
    }

    /// Describes where the output of an unfinished job is.
    fn output_location_response(job: &JobView, place: &OutputLocation) -> Output {
        let (source, addr) = match place {
            OutputLocation::Ended | OutputLocation::Pending => (Source::None, None),
            OutputLocation::Local(_) => (Source::Live, None),
            OutputLocation::Remote(addr) => (Source::Elsewhere, Some(addr.clone())),
            OutputLocation::External => (Source::Later, None),
        };
        Output {
            status: job.status,
            attempt: job.attempt,
            fence: job.fence,
            worker: job.worker.clone(),
            source,
            addr,
            from: 0,
            bytes: Bytes::new(),
            over: false,
            cut: false,
        }
    }

    /// Returns a finished job's result to a reader that has all of the handler's log.
    fn result_after_handler_log(&self, job: &JobView) -> Output {
        let (from, bytes, cut) = (self.request.from, job.stdout(), job.is_stdout_cut());
        Output {
            from,
            bytes,
            cut,
            source: Source::Kept,
            over: true,
            ..Self::output_location_response(job, &OutputLocation::Ended)
        }
    }

    /// Returns the stored output of a finished job.
    fn stored_output(&self, job: &JobView) -> Output {
        let end = job.output.len() as u64;
        let is_asked = job.fence.is_some() && job.fence == self.request.fence;
        // A handler's live log is not a prefix of its stored output, so the offset is of no use.
        let is_handler = matches!(job.body, Some(Body::Payload(_))) && job.exit_code.is_none();
        let cut = job.output_cut || is_handler && is_asked && self.request.from > 0;
        let from = match (is_asked, self.request.over) {
            (true, true) => end,
            // Truncated output has no known offset, so the next match arm returns all of the stored
            // output.
            (true, false) if !cut => self.request.from.min(end),
            (true | false, _) => 0,
        };
        let start = usize::try_from(from).unwrap_or(usize::MAX).min(job.output.len());
        Output {
            from,
            bytes: job.output.slice(start..),
            source: Source::Kept,
            over: true,
            cut,
            ..Self::output_location_response(job, &OutputLocation::Ended)
        }
    }
}

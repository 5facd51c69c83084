//! One read of a job's output: finds the attempt, waits for its bytes, and detects gaps.

use std::sync::Arc;
use std::time::Duration;

use async_std::task::sleep;
use bytes::Bytes;

use crate::jobs::access::Pass;
use crate::jobs::change::Position;
use crate::jobs::job::Status;
use crate::net::output_source::Printed;
use crate::net::replica_queries;
use crate::net::session::{admission, forward};
use crate::net::shared::Ctx;
use crate::queue::query::output::OutputState;
use crate::replica::reads::from_image::{no_payload, no_such_job};
use crate::types::{Fence, Index, TICK_MS, WorkerId};
use crate::wire::message::{Code, Refusal, Reply, Request, Watch};
use crate::wire::output::{Output, ReadOutput, ServedBy, Source};
use crate::wire::rights;

/// Longest pause between checks whether an assigned command has started on this node. The pause
/// starts at one tick and doubles.
const START_POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// How long the leader waits for a worker to start polling, as it does after an election.
const WORKER_POLL_TIMEOUT: Duration = Duration::from_millis(500);

/// A waiting reader checks this often whether an external worker has started to serve output.
const WORKER_RECHECK_INTERVAL: Duration = Duration::from_secs(1);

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
    /// The leader's response to the whole request.
    Forwarded(Output),
    /// The worker's attempt is about to start, or has ended.
    NotRunning,
    /// The worker serves no live output, or cannot be reached.
    Unavailable,
}

/// Whether an attempt's worker is known to serve live output.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Liveness {
    Live,
    Unknown,
}

/// What a read does next.
enum Step {
    Respond(Output),
    /// Wait up to this long for the job to change.
    Wait(Duration),
}

/// A request in progress.
pub(super) struct PendingRead<'a> {
    ctx: &'a Ctx,
    pass: &'a Arc<Pass>,
    request: ReadOutput,
    /// The deadline on the node's clock.
    deadline_ms: u64,
    /// A worker has confirmed that the reader has the whole log of the requested attempt.
    has_log: bool,
    /// The next pause between checks for a state that no change announces.
    poll_interval: Duration,
}

impl<'a> PendingRead<'a> {
    pub(super) fn new(ctx: &'a Ctx, pass: &'a Arc<Pass>, request: ReadOutput) -> Self {
        let now_ms = (ctx.shared.clock)().0.saturating_mul(TICK_MS);
        let deadline_ms = now_ms.saturating_add(request.wait_ms);
        let poll_interval = Duration::from_millis(TICK_MS);
        Self { ctx, pass, request, deadline_ms, has_log: false, poll_interval }
    }

    fn time_left(&self) -> Duration {
        let now_ms = (self.ctx.shared.clock)().0.saturating_mul(TICK_MS);
        Duration::from_millis(self.deadline_ms.saturating_sub(now_ms))
    }

    pub(super) async fn wait_for_output(mut self) -> Result<Output, Refusal> {
        // The node that runs the attempt can continue a read without a leader.
        if let Some(fence) = self.request.fence.filter(|_| !self.request.over)
            && let Some(output) = self.read_from_built_in_worker(fence, self.request.from).await?
        {
            return Ok(output);
        }
        loop {
            let state = self.fetch_job().await?;
            let place = self.locate_output(&state);
            let mut relayed = self.read_end_of_earlier_attempt(&state).await?;
            if matches!(relayed, RelayOutcome::Unavailable) {
                relayed = self.read_last_attempt(&state, &place).await?;
            }
            let step = match relayed {
                RelayOutcome::Forwarded(output) => return Ok(output),
                RelayOutcome::Output(output) => Step::Respond(output),
                RelayOutcome::NotRunning => self.next_step(&state, &place, Liveness::Live).await?,
                RelayOutcome::Unavailable => {
                    self.next_step(&state, &place, Liveness::Unknown).await?
                }
            };
            match step {
                Step::Respond(mut output) => {
                    output.missed = self.has_gap_before(&output, &state);
                    return Ok(output);
                }
                Step::Wait(pause) => self.wait_for_change(state.index, pause).await?,
            }
        }
    }

    /// Decides what to do if no external worker has returned output.
    async fn next_step(
        &mut self,
        state: &OutputState,
        place: &OutputLocation,
        liveness: Liveness,
    ) -> Result<Step, Refusal> {
        let is_asked = self.asks_for_last_attempt(state);
        let is_read = is_asked && self.request.over;
        let location = || Self::output_location_response(state, place);
        let mut pause = self.time_left();
        match place {
            OutputLocation::Ended => return Ok(Step::Respond(self.stored_output(state))),
            _ if is_read => {}
            OutputLocation::Pending
                if self.request.fence.is_none() && self.request.wait_ms == 0 =>
            {
                let (bytes, cut) = (state.job.output.clone(), state.job.output_cut);
                return Ok(Step::Respond(Output { bytes, cut, ..location() }));
            }
            OutputLocation::Pending => {
                if let Some(attempt) = state.job.fence.and_then(|it| state.ended_attempt(it)) {
                    let (attempt, source) = (attempt.number, Source::Live);
                    let output = Output { attempt, source, ..self.stored_output(state) };
                    return Ok(Step::Respond(output));
                }
            }
            OutputLocation::Remote(_) => return Ok(Step::Respond(location())),
            OutputLocation::External if liveness == Liveness::Live => {
                pause = pause.min(self.next_poll_interval(WORKER_RECHECK_INTERVAL));
            }
            OutputLocation::External if !is_asked => return Ok(Step::Respond(location())),
            OutputLocation::External => pause = pause.min(WORKER_RECHECK_INTERVAL),
            OutputLocation::Local(fence) => {
                let from = if is_asked { self.request.from } else { 0 };
                if let Some(output) = self.read_from_built_in_worker(*fence, from).await? {
                    return Ok(Step::Respond(output));
                }
                // The command is about to start, or its result is not committed yet.
                pause = pause.min(self.next_poll_interval(START_POLL_INTERVAL_MAX));
            }
        }
        if !pause.is_zero() {
            return Ok(Step::Wait(pause));
        }
        // There is no new output, so the reader keeps its position.
        let (from, over) =
            if is_asked { (self.request.from, self.request.over) } else { (0, false) };
        let mut output = Output { from, over, ..location() };
        // A reader that has seen live output must not be told that there is none.
        if output.source == Source::Later && (liveness == Liveness::Live || from > 0 || over) {
            output.source = Source::Live;
        }
        Ok(Step::Respond(output))
    }

    fn next_poll_interval(&mut self, interval_max: Duration) -> Duration {
        let interval = self.poll_interval.min(interval_max);
        self.poll_interval = interval * 2;
        interval
    }

    fn asks_for_last_attempt(&self, state: &OutputState) -> bool {
        state.job.fence.is_some() && state.job.fence == self.request.fence
    }

    /// Returns whether output may be missing between the reader's position and a response.
    fn has_gap_before(&self, output: &Output, state: &OutputState) -> bool {
        let Some(next) = output.fence else { return false };
        // A reader without a position is before the first attempt.
        let own = self.request.fence.unwrap_or(Fence(0));
        let has_run = |fence| state.ended_attempt(fence).is_none_or(|it| it.has_run);
        let is_in_own = self.request.fence.is_some() && !self.request.over;
        let lacks_end_of_own = is_in_own && !self.has_log && has_run(own);
        let lacks_next = output.over && output.status != Status::Running && state.is_output_lost;
        match output.source {
            Source::Elsewhere => false,
            Source::None => !output.bytes.is_empty() && state.has_attempt_between(own, next),
            Source::Live | Source::Later | Source::Kept if own == next => {
                lacks_end_of_own && lacks_next
            }
            Source::Live | Source::Later | Source::Kept => {
                lacks_end_of_own
                    || state.has_attempt_between(own, next)
                    || lacks_next && has_run(next)
            }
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

    /// Reads the rest of the requested attempt from its external worker, if another attempt has
    /// started. The worker keeps the end of the output for an existing reader.
    async fn read_end_of_earlier_attempt(
        &mut self,
        state: &OutputState,
    ) -> Result<RelayOutcome, Refusal> {
        let is_open = !self.request.over && !self.has_log && !self.asks_for_last_attempt(state);
        let attempt = self.request.fence.filter(|_| is_open).and_then(|it| state.ended_attempt(it));
        let Some(attempt) = attempt else { return Ok(RelayOutcome::Unavailable) };
        let outcome = self.read_from_external_worker(&attempt.worker, attempt.fence).await?;
        Ok(match outcome {
            RelayOutcome::Output(output) if output.bytes.is_empty() && !output.over => {
                RelayOutcome::Unavailable
            }
            RelayOutcome::Output(_) | RelayOutcome::Forwarded(_) => outcome,
            RelayOutcome::NotRunning | RelayOutcome::Unavailable => RelayOutcome::Unavailable,
        })
    }

    /// Reads the job's last attempt from its external worker, while it runs or has this reader.
    async fn read_last_attempt(
        &mut self,
        state: &OutputState,
        place: &OutputLocation,
    ) -> Result<RelayOutcome, Refusal> {
        let (Some(worker), Some(fence)) = (&state.job.worker, state.job.fence) else {
            return Ok(RelayOutcome::Unavailable);
        };
        let is_running = matches!(place, OutputLocation::External);
        let is_wanted =
            if self.asks_for_last_attempt(state) { !self.request.over } else { is_running };
        if !is_wanted {
            return Ok(RelayOutcome::Unavailable);
        }
        // A payload worker need not serve output at all, so only a waiting reader waits for it.
        if is_running
            && (self.request.wait_ms > 0 || state.is_command)
            && self.ctx.shared.view.load().leads
        {
            self.ctx.lanes.output_relay().wait_for_worker_poll(worker, WORKER_POLL_TIMEOUT).await;
        }
        self.read_from_external_worker(worker, fence).await
    }

    async fn read_from_external_worker(
        &mut self,
        worker: &WorkerId,
        fence: Fence,
    ) -> Result<RelayOutcome, Refusal> {
        if worker.is_built_in() {
            return Ok(RelayOutcome::Unavailable);
        }
        if !self.ctx.shared.view.load().leads {
            return self.relay_to_leader().await;
        }
        let is_asked = self.request.fence == Some(fence);
        let from = if is_asked { self.request.from } else { 0 };
        let (relay, attempt) = (self.ctx.lanes.output_relay(), (self.request.id, fence));
        Ok(match relay.read_live_output(worker, attempt, from, self.time_left()).await {
            None => RelayOutcome::Unavailable,
            Some(Printed::Nothing) => {
                self.has_log |= is_asked;
                RelayOutcome::NotRunning
            }
            Some(printed) => Self::convert_worker_output(printed, fence, worker.clone())?
                .map_or(RelayOutcome::NotRunning, RelayOutcome::Output),
        })
    }

    /// Passes the request to the leader. This node has already checked the caller's access.
    async fn relay_to_leader(&self) -> Result<RelayOutcome, Refusal> {
        let wait_ms = u64::try_from(self.time_left().as_millis()).unwrap_or(u64::MAX);
        let request = Request::ReadOutput(ReadOutput {
            wait_ms,
            served_by: ServedBy::Leader,
            ..self.request
        });
        #[expect(clippy::wildcard_enum_match_arm, reason = "the leader may be changing")]
        match forward::forward_to_leader(self.ctx, &Arc::new(Pass::full("")), request).await {
            Reply::Output(output) => Ok(RelayOutcome::Forwarded(*output)),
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
            missed: false,
        }))
    }

    /// Returns the job, if the caller may see it.
    pub(super) async fn fetch_job(&self) -> Result<OutputState, Refusal> {
        let (id, pass) = (self.request.id, Arc::clone(self.pass));
        let read = self.request.fence.filter(|_| self.request.over);
        replica_queries::for_follower(self.ctx, move |machine| match machine.job(id) {
            Some(job) if pass.is_for(&job.queue) => {
                machine.output_state(id, read).ok_or_else(|| no_payload(machine, id))
            }
            Some(_) => Err(rights::job_not_found(id)),
            None => Err(no_such_job(machine, id)),
        })
        .await?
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

    fn locate_output(&self, state: &OutputState) -> OutputLocation {
        let job = &state.job;
        // A first read of a pending job gets what is stored.
        let is_following = self.request.fence.is_some() || self.request.wait_ms > 0;
        let is_running = job.status == Status::Running || state.is_stopping && is_following;
        let (true, Some(fence), Some(worker)) = (is_running, job.fence, &job.worker) else {
            return if job.status.is_final() {
                OutputLocation::Ended
            } else {
                OutputLocation::Pending
            };
        };
        if !state.is_command {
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
    fn output_location_response(state: &OutputState, place: &OutputLocation) -> Output {
        let job = &state.job;
        let (source, addr) = match place {
            OutputLocation::Ended | OutputLocation::Pending => (Source::None, None),
            OutputLocation::Local(_) => (Source::Live, None),
            OutputLocation::Remote(addr) => (Source::Elsewhere, Some(addr.clone())),
            OutputLocation::External => (Source::Later, None),
        };
        Output {
            status: job.status,
            attempt: match (place, job.fence.and_then(|fence| state.ended_attempt(fence))) {
                (OutputLocation::Ended | OutputLocation::Pending, _) | (_, None) => job.attempt,
                (_, Some(stopping)) => stopping.number,
            },
            fence: job.fence,
            worker: job.worker.clone(),
            source,
            addr,
            from: 0,
            bytes: Bytes::new(),
            over: false,
            cut: false,
            missed: false,
        }
    }

    /// Returns what the reader lacks of the stored output of the last attempt, which has ended.
    fn stored_output(&self, state: &OutputState) -> Output {
        let (job, is_asked) = (&state.job, self.asks_for_last_attempt(state));
        let location = Self::output_location_response(state, &OutputLocation::Ended);
        let stored = Output { source: Source::Kept, over: true, ..location };
        if is_asked && self.has_log {
            // Only the handler's result is left.
            let (from, bytes, cut) = (self.request.from, job.stdout(), job.is_stdout_cut());
            return Output { from, bytes, cut, ..stored };
        }
        let end = job.output.len() as u64;
        // A handler's live log is not a prefix of its stored output, so the offset is of no use.
        let is_handler = !state.is_command && job.exit_code.is_none();
        let cut = job.output_cut || is_handler && is_asked && self.request.from > 0;
        let from = match (is_asked, self.request.over) {
            (true, true) => end,
            // Truncated output has no known offset, so the next match arm returns all of the stored
            // output.
            (true, false) if !cut => self.request.from.min(end),
            (true | false, _) => 0,
        };
        let start = usize::try_from(from).unwrap_or(usize::MAX).min(job.output.len());
        Output { from, bytes: job.output.slice(start..), cut, ..stored }
    }
}

//! Serves a job's output from this node's worker, or redirects to the node that runs the job.

use std::sync::Arc;
use std::time::Duration;

use async_std::task::sleep;
use bytes::Bytes;
use futures::future::{Either, select};

use crate::jobs::access::Pass;
use crate::jobs::change::Position;
use crate::jobs::job::{Body, JobView, Status};
use crate::net::output_source::Printed;
use crate::net::replica_queries;
use crate::net::session::admission;
use crate::net::shared::Ctx;
use crate::types::{Fence, Index, TICK_MS, WorkerId};
use crate::wire::message::{Refusal, Reply, Request, Watch};
use crate::wire::output::{FOLLOWERS_MAX, Output, ReadOutput, Source};
use crate::wire::reads::{Consistency, told_index};
use crate::wire::rights;

/// Longest pause between checks whether an assigned command has started on this node. The pause
/// starts at one tick and doubles.
const BEGIN_STEP_MAX: Duration = Duration::from_millis(100);

/// Approximate maximum size of one response. The built-in worker returns at most this many bytes
/// per read.
pub const PIECE_BYTES: usize = 64 << 10;

/// Where a job's output is.
enum Place {
    Ended,
    Waits,
    /// This node runs it.
    Here(Fence),
    /// The job is running on the node at this address.
    There(String),
    /// The job is running on an external worker.
    Own,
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
        let reading = Reading::new(&ctx, &pass, asked);
        if pass.is_bound() {
            // `run` may read from the worker without looking up the job and its queue.
            reading.job().await?;
        }
        reading.run().await
    });
    match select(reading, Box::pin(draining.recv())).await {
        Either::Left((Ok(output), _)) => Reply::Output(Box::new(output)),
        Either::Left((Err(refusal), _)) => Reply::Refused(refusal),
        Either::Right(_) => Reply::Refused(admission::stopping()),
    }
}

/// A request in progress.
struct Reading<'a> {
    ctx: &'a Ctx,
    pass: &'a Pass,
    asked: ReadOutput,
    /// The deadline on the node's clock.
    deadline_ms: u64,
}

impl<'a> Reading<'a> {
    fn new(ctx: &'a Ctx, pass: &'a Pass, asked: ReadOutput) -> Self {
        let now_ms = (ctx.shared.clock)().0.saturating_mul(TICK_MS);
        Self { ctx, pass, deadline_ms: now_ms.saturating_add(asked.wait_ms), asked }
    }

    fn left(&self) -> Duration {
        let now_ms = (self.ctx.shared.clock)().0.saturating_mul(TICK_MS);
        Duration::from_millis(self.deadline_ms.saturating_sub(now_ms))
    }

    async fn run(self) -> Result<Output, Refusal> {
        // The node that runs the attempt can continue a read without a leader.
        if let Some(fence) = self.asked.fence.filter(|_| !self.asked.over)
            && let Some(output) = self.look(fence, self.asked.from).await?
        {
            return Ok(output);
        }
        let mut step = Duration::from_millis(TICK_MS);
        loop {
            let (job, index) = self.job().await?;
            let is_asked = job.fence.is_some() && job.fence == self.asked.fence;
            let is_read = is_asked && self.asked.over;
            let place = self.place(&job);
            let mut pause = self.left();
            match &place {
                Place::Ended => return Ok(self.kept(&job)),
                Place::There(_) if is_read => {}
                Place::There(_) => return Ok(Self::shown(&job, &place)),
                Place::Own if !is_asked => return Ok(Self::shown(&job, &place)),
                Place::Here(fence) if !is_read => {
                    let from = if is_asked { self.asked.from } else { 0 };
                    if let Some(output) = self.look(*fence, from).await? {
                        return Ok(output);
                    }
                    // The command is about to start, or its result is not committed yet.
                    pause = pause.min(step);
                    step = (step * 2).min(BEGIN_STEP_MAX);
                }
                Place::Here(_) | Place::Waits | Place::Own => {}
            }
            if matches!(place, Place::Waits)
                && self.asked.fence.is_none()
                && self.asked.wait_ms == 0
            {
                // The job may be waiting for a retry, and then has its failed attempt's output.
                let (bytes, cut) = (job.output.clone(), job.output_cut);
                return Ok(Output { bytes, cut, ..Self::shown(&job, &place) });
            }
            if pause.is_zero() {
                // There is no new output, so the reader keeps its position.
                let (from, over) =
                    if is_asked { (self.asked.from, self.asked.over) } else { (0, false) };
                return Ok(Output { from, over, ..Self::shown(&job, &place) });
            }
            self.change(index, pause).await?;
        }
    }

    /// Reads from the built-in worker. Returns `None` if the worker is not running this attempt.
    async fn look(&self, fence: Fence, from: u64) -> Result<Option<Output>, Refusal> {
        let Some(outputs) = &self.ctx.shared.outputs else { return Ok(None) };
        let look = |wait| outputs.look(self.asked.id, fence, from, wait);
        let mut printed = look(self.left()).await;
        if printed == Printed::Nothing {
            printed = look(Duration::ZERO).await;
        }
        let (attempt, from, bytes, over) = match printed {
            Printed::Bytes { attempt, from, bytes, over } => (attempt, from, bytes, over),
            Printed::Nothing | Printed::Unknown => return Ok(None),
            Printed::Busy => {
                return Err(admission::full("too many concurrent output requests on this node"));
            }
        };
        Ok(Some(Output {
            status: Status::Running,
            attempt,
            fence: Some(fence),
            worker: Some(WorkerId::built_in(self.ctx.config.node)),
            source: Source::Live,
            addr: None,
            from,
            bytes,
            over,
            cut: false,
        }))
    }

    /// Returns the job and the index at which it was read, if the caller may see the job.
    async fn job(&self) -> Result<(JobView, Index), Refusal> {
        let read = Box::new(Request::GetJob { id: self.asked.id });
        let request = Request::ReadAt { consistency: Consistency::Linearizable, read };
        match told_index(replica_queries::reply(self.ctx, request, Duration::ZERO).await?) {
            (Reply::Job(job), _) if self.pass.is_bound() && !self.pass.is_for(&job.queue) => {
                Err(rights::no_job(job.id))
            }
            (Reply::Job(job), Some(index)) => Ok((*job, index)),
            _ => Err(Refusal::internal("unexpected response from the Raft thread")),
        }
    }

    /// Waits up to `wait` for the job to change after `index`.
    async fn change(&self, index: Index, wait: Duration) -> Result<(), Refusal> {
        let watch = Watch {
            after: Some(Position::before(index.next())),
            job: Some(self.asked.id),
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
            no_progress: true,
            ..Watch::default()
        };
        match replica_queries::reply(self.ctx, Request::Watch(watch), wait).await {
            Err(refusal) if refusal.is_retryable() => return Err(refusal),
            // The changes were evicted from memory, so the job may have changed.
            Err(_) => sleep(BEGIN_STEP_MAX.min(wait)).await,
            Ok(_) => {}
        }
        Ok(())
    }

    fn place(&self, job: &JobView) -> Place {
        let (Status::Running, Some(fence), Some(worker)) = (job.status, job.fence, &job.worker)
        else {
            return if job.status.is_final() { Place::Ended } else { Place::Waits };
        };
        if !matches!(job.body, Some(Body::Command(_))) {
            return Place::Own;
        }
        let view = self.ctx.shared.view.load();
        let runs_it = |id| WorkerId::built_in(id) == *worker;
        let node = view.configuration.members().find(|member| runs_it(member.id));
        match node {
            Some(node) if node.id == view.node => Place::Here(fence),
            Some(node) => Place::There(node.addr.to_owned()),
            None => Place::Own,
        }
    }

    /// Describes where the output of an unfinished job is.
    fn shown(job: &JobView, place: &Place) -> Output {
        let (source, addr) = match place {
            Place::Ended | Place::Waits => (Source::None, None),
            Place::Here(_) => (Source::Live, None),
            Place::There(addr) => (Source::Elsewhere, Some(addr.clone())),
            Place::Own => (Source::Later, None),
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

    /// Returns the stored output of a finished job.
    fn kept(&self, job: &JobView) -> Output {
        let end = job.output.len() as u64;
        let is_asked = job.fence.is_some() && job.fence == self.asked.fence;
        let from = match (is_asked, self.asked.over) {
            (true, true) => end,
            // Truncated output has no known offset, so the next match arm returns all of the stored
            // output.
            (true, false) if !job.output_cut => self.asked.from.min(end),
            (true | false, _) => 0,
        };
        let start = usize::try_from(from).unwrap_or(usize::MAX).min(job.output.len());
        Output {
            from,
            bytes: job.output.slice(start..),
            source: Source::Kept,
            over: true,
            cut: job.output_cut,
            ..Self::shown(job, &Place::Ended)
        }
    }
}

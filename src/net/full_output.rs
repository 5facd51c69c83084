//! Serves a job's full output from the host that has it. A built-in worker's files are read by its
//! node, and an external worker's through the leader. Any other node relays the request.

use std::sync::Arc;

use bytes::Bytes;

use crate::jobs::access::Pass;
use crate::jobs::job::{OUTPUT_BYTES_MAX, Status};
use crate::net::output_source::FullOutputs;
use crate::net::replica_queries;
use crate::net::shared::Ctx;
use crate::queue::index::ready_lines::Class;
use crate::queue::index::workers::WorkerState;
use crate::queue::job::{Job, Kind};
use crate::queue::machine::Machine;
use crate::types::{Fence, JobId, WorkerId};
use crate::wire::message::{Refusal, Reply, Request};
use crate::wire::output::full::{Asker, Chunk, FullOutput};
use crate::wire::output::relay::{Found, OutputAnswer};
use crate::wire::reads::Consistency;
use crate::wire::rights::job_not_found;

/// Enables reads of full output on a node.
pub(crate) fn enable_full_output_reads(ctx: &Ctx, source: Arc<dyn FullOutputs>) {
    ctx.lanes.output_relay().set_full_output_source(source);
}

/// Responds to `READ_FULL_OUTPUT`.
pub(super) async fn serve_read(
    ctx: Arc<Ctx>,
    pass: Arc<Pass>,
    (id, fence): (JobId, Option<Fence>),
    from: u64,
    asker: Asker,
) -> Result<Reply, Refusal> {
    let found = replica_queries::queue(&ctx, Consistency::Linearizable, move |machine| {
        let job = machine
            .job(id)
            .filter(|job| pass.is_for(&job.queue))
            .ok_or_else(|| job_not_found(id))?;
        let (output, needs_worker) =
            output_from_replicated_state(machine, job, fence.or(job.fence()), from)?;
        // Another token may have taken the name of a worker that has left.
        let work = Class::untagged(job.class().work);
        let worker = output.worker.as_ref().and_then(|name| machine.worker(name));
        let is_live = worker.is_some_and(|it| it.state == WorkerState::Live && it.takes(&work));
        Ok::<_, Refusal>((output, needs_worker, is_live, job.kind == Kind::Command))
    });
    let (output, needs_worker, is_live, is_command) = found.await??;
    let (true, Some(fence), Some(worker)) = (needs_worker, output.fence, output.worker.clone())
    else {
        return Ok(Reply::FullOutput(Box::new(output)));
    };
    let is_gone = !is_live && !output.running;
    // A node serves its files even if its worker is not registered.
    if !is_gone || worker.is_built_in() {
        let read = read_from_worker(&ctx, output.clone(), (id, fence), &worker, asker, is_command);
        match read.await {
            Err(_) if is_gone => {}
            result => return result,
        }
    }
    match output.length {
        Some(_) => Err(Refusal::failed_precondition(format!(
            "the full output of job {id} is on the disk of worker {worker}, which is not running"
        ))),
        // Without a length, the reader knows that the output is incomplete.
        None => Ok(Reply::FullOutput(Box::new(output))),
    }
}

/// Adds the bytes at `output.from`, or relays the request to the node that can read them.
async fn read_from_worker(
    ctx: &Arc<Ctx>,
    mut output: FullOutput,
    (id, fence): (JobId, Fence),
    worker: &WorkerId,
    asker: Asker,
    is_command: bool,
) -> Result<Reply, Refusal> {
    let from = output.from;
    let unavailable = |why: &dyn std::fmt::Display| {
        Refusal::unavailable(format!("cannot read the full output from worker {worker}: {why}"))
    };
    let relay = ctx.lanes.output_relay();
    let source = relay.full_output_source().ok_or_else(|| unavailable(&"this node is starting"))?;
    let view = ctx.shared.view.load();
    let node = if worker.is_built_in() {
        worker.parse_node_id()
    } else {
        view.leader.as_ref().map(|it| it.id)
    };
    if node != Some(view.node) {
        let nodes = ctx.nodes();
        let addr = nodes.iter().find(|(id, _)| Some(*id) == node && asker == Asker::Client);
        let (_, addr) = addr.ok_or_else(|| unavailable(&"no node can reach it"))?;
        let request = Request::ReadFullOutput { id, fence: Some(fence), from, asker: Asker::Node };
        return source.request(addr, request).await.map_err(|why| unavailable(&why));
    }
    let chunk = match worker.is_built_in() {
        true => source.read((id, fence), from).await.map_err(|error| unavailable(&error))?,
        false => match relay.read_full_output(worker, (id, fence), from).await {
            Some(OutputAnswer { found: Found::Output, from, bytes, layout, .. }) => {
                Chunk { from, bytes, layout }
            }
            Some(_) => {
                return Err(unavailable(&"it is busy, or cannot read its file"));
            }
            // A handler's output arrives with its result.
            None if output.running && !is_command => {
                Chunk { from, bytes: Bytes::new(), layout: None }
            }
            None => return Err(unavailable(&"it is not connected, or its link is too slow")),
        },
    };
    (output.from, output.bytes, output.layout) = (chunk.from, chunk.bytes, chunk.layout);
    Ok(Reply::FullOutput(Box::new(output)))
}

/// Returns what the replicated state knows of an attempt's output, and whether only the worker has
/// the bytes.
fn output_from_replicated_state(
    machine: &Machine,
    job: &Job,
    fence: Option<Fence>,
    from: u64,
) -> Result<(FullOutput, bool), Refusal> {
    let past = job.extra.iter().flat_map(|it| &it.past).find(|it| Some(it.fence) == fence);
    let sealed = fence.and_then(|fence| job.attempt_ended_by_wait(fence)).map(|(number, _)| number);
    let mut output = FullOutput {
        status: job.status,
        attempt: sealed.or(past.map(|past| past.attempt)).unwrap_or(job.attempt),
        fence,
        worker: fence.and_then(|fence| job.worker_with_output_of(fence)).cloned(),
        from,
        bytes: Bytes::new(),
        running: false,
        length: None,
        layout: None,
    };
    let Some(fence) = fence else { return Ok((output, false)) };
    let Some(worker) = &output.worker else {
        return Err(Refusal::not_found(format!(
            "job {} has no attempt with fence {fence}",
            job.id
        )));
    };
    let (is_last, usage) = (job.fence() == Some(fence), job.attempt_usage(fence));
    let is_stopping = machine.stopping_attempts().get(job.id).is_some_and(|it| it.fence == fence);
    output.running = is_last && job.status == Status::Running || is_stopping;
    output.length = usage.output_bytes;
    let is_reported = !usage.is_empty()
        || past.map_or(job.ending.as_ref().is_some_and(|it| it.reported), |past| past.reported);
    if output.length.is_some_and(|length| from >= length) {
        return Ok((output, false));
    }
    // A reader that has started with a long file stays with it, because the order may differ.
    let is_short = output.length.is_none_or(|length| length <= OUTPUT_BYTES_MAX as u64);
    if is_last && is_reported && (from == 0 || is_short) {
        let view = job.view(true);
        // The record may have been dropped, for example by a retry.
        let is_kept = output.length.is_none_or(|length| length == view.output.len() as u64);
        if is_kept && !view.output_cut && view.body.is_some() {
            let start = usize::try_from(from).unwrap_or(usize::MAX).min(view.output.len());
            (output.bytes, output.length) =
                (view.output.slice(start..), Some(view.output.len() as u64));
            output.layout = Some(view.layout.after(start));
            return Ok((output, false));
        }
    }
    if !is_reported || usage.output_bytes.is_some() {
        return Ok((output, true));
    }
    if !is_last && from > 0 {
        // A reader has followed this attempt, and the next one has replaced its short output.
        output.length = Some(from);
        return Ok((output, false));
    }
    Err(Refusal::failed_precondition(format!(
        "the full output of job {} was not kept: worker {worker} wrote no output files, or the \
         cluster was below level 8",
        job.id
    )))
}

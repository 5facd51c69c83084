//! Serves a job's output from this node's worker or, through the leader, from an external worker.
//! Redirects to the node that runs the job otherwise.

mod pending_read;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{Either, select};

use crate::jobs::access::Pass;
use crate::net::job_output::pending_read::PendingRead;
use crate::net::output_relay::WAIT_MS_MAX;
use crate::net::session::{admission, forward};
use crate::net::shared::{Budget, Ctx, Hold};
use crate::wire::message::{Refusal, Reply, Request};
use crate::wire::output::{FOLLOWERS_MAX, ReadOutput, ServedBy};

/// Approximate maximum size of one response. The built-in worker returns at most this many bytes
/// per read.
pub const PIECE_BYTES: usize = 64 << 10;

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
    let wait_ms = asked.wait_ms.min(WAIT_MS_MAX);
    let request = ReadOutput { wait_ms, served_by: ServedBy::AnyNode, ..asked };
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
    forward::forward_to_leader(&ctx, &pass, Request::ReadOutput(asked)).await
}

/// Counts a response's output against `budget` until it is sent, because a client may not read.
pub(super) fn charge_to_budget(mut reply: Reply, budget: &Budget) -> Reply {
    struct Charged(Bytes, #[expect(dead_code, reason = "released on drop")] Hold);

    impl AsRef<[u8]> for Charged {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    if let Reply::Output(output) = &mut reply {
        let Some(hold) = budget.hold(output.bytes.len()) else {
            return Reply::Refused(admission::full(
                "this node is already sending too much job output",
            ));
        };
        output.bytes = Bytes::from_owner(Charged(std::mem::take(&mut output.bytes), hold));
    }
    reply
}

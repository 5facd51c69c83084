//! Relays requests to the leader for clients that can reach only this node.

use std::sync::Arc;

use async_std::channel::{self, Sender};
use futures::future::{BoxFuture, ready};
use futures::{FutureExt, StreamExt};

use crate::jobs::access::Pass;
use crate::net::inbox::ReplyTo;
use crate::net::output_relay::WAIT_MS_MAX;
use crate::net::shared::Ctx;
use crate::net::stalls::StallEpoch;
use crate::tasks;
use crate::wire::message::{Refusal, Reply, Request};
use crate::wire::output::ReadOutput;

/// Sends a request to the leader on behalf of `pass`.
pub(in crate::net) fn forward_to_leader(
    ctx: &Ctx,
    pass: &Arc<Pass>,
    mut request: Request,
) -> BoxFuture<'static, Reply> {
    cap_long_poll_wait(&mut request);
    let forwarded = ctx.shared.relay.as_ref().map(|relay| relay.forward(pass, request));
    forwarded.unwrap_or_else(|| {
        ready(Reply::Refused(Refusal::unavailable("this node does not forward requests"))).boxed()
    })
}

/// Makes a long poll end before the relay times out.
fn cap_long_poll_wait(request: &mut Request) {
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other long poll needs the leader")]
    match request {
        Request::By { request, .. } => cap_long_poll_wait(request),
        Request::ServeOutput { wait_ms, .. } | Request::ReadOutput(ReadOutput { wait_ms, .. }) => {
            *wait_ms = WAIT_MS_MAX.min(*wait_ms);
        }
        _ => {}
    }
}

/// Relays the requests of one session. A single task starts the requests in arrival order. The
/// session's in-flight limit bounds the task's queue.
#[derive(Debug, Default)]
pub(super) struct Forwarder(Option<Sender<(Request, ReplyTo, StallEpoch)>>);

impl Forwarder {
    pub(super) fn send(
        &mut self,
        ctx: &Arc<Ctx>,
        pass: &Arc<Pass>,
        request: Request,
        to: ReplyTo,
        epoch: StallEpoch,
    ) {
        let queue = self.0.get_or_insert_with(|| {
            let (queue, requests) = channel::unbounded::<(Request, ReplyTo, StallEpoch)>();
            let (ctx, pass) = (Arc::clone(ctx), Arc::clone(pass));
            tasks::spawn(requests.for_each_concurrent(None, move |(request, to, epoch)| {
                let forwarded = match epoch.ensure_no_stall_since() {
                    Ok(()) => forward_to_leader(&ctx, &pass, request),
                    Err(refusal) => ready(Reply::Refused(refusal)).boxed(),
                };
                forwarded.map(|reply| to.answer(reply.into()))
            }));
            queue
        });
        if queue.try_send((request, to, epoch)).is_err() {
            log::debug!("a request was not forwarded: its session's task has ended");
        }
    }
}

//! Serves the node's own client, which sends the requests of HTTP callers, without a socket.
//!
//! Each request gets a [`Session`] that runs in the caller's task, so the Raft thread is the only
//! other thread involved. The request is still encoded, because decoding enforces the limits.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_lock::Semaphore;
use async_std::channel::{self, Sender};
use futures::FutureExt;
use futures::future::{BoxFuture, pending};

use crate::jobs::access::Pass;
use crate::net::auth::{Caller, login};
use crate::net::handshake::{self, Entry, Guest};
use crate::net::inbox::Back;
use crate::net::session::direct_responses::Direct;
use crate::net::session::{IMAGE_READS_MAX, Session, SessionInput, admission};
use crate::net::shared::Ctx;
use crate::net::stalls::StallEpoch;
use crate::replica::view::Answer;
use crate::tasks;
use crate::transport::local::{Accepted, LocalNode, LocalSession};
use crate::types::{TICK_MS, Ticks};
use crate::wire::frame::{BODY_BYTES_MAX, Frame, FrameError};
use crate::wire::hello::VERSION;
use crate::wire::message::{Refusal, Reply, Request};

/// The correlation id of a session's only request.
const CORR: u32 = 1;

/// This node, as its own client sees it. The reference is weak, because the node owns the client.
#[derive(Debug, Default)]
pub(crate) struct ThisNode(AssertUnwindSafe<OnceLock<Weak<Ctx>>>);

impl ThisNode {
    /// Makes the node reachable. The client is older than the node's context.
    pub(crate) fn attach(&self, ctx: &Arc<Ctx>) {
        self.0.get_or_init(|| Arc::downgrade(ctx));
    }
}

impl LocalNode for ThisNode {
    fn connect(&self, addr: &str) -> Option<BoxFuture<'static, Result<Accepted, Refusal>>> {
        let ctx = self.0.get()?.upgrade()?;
        (ctx.config.seed(ctx.config.node)? == addr).then(|| accept(ctx).boxed())
    }
}

/// Authenticates the client as the other nodes do: by this node's certificate, or else by its user.
async fn accept(ctx: Arc<Ctx>) -> Result<Accepted, Refusal> {
    if ctx.stop.is_draining() {
        return Err(admission::stopping());
    }
    let shared = &ctx.shared;
    let caller =
        if shared.tls.is_some() { Caller::Node(ctx.config.node) } else { shared.auth.own_user() };
    let pass = login::authenticate_hello(&ctx, &caller, None).await?;
    let revoked = shared.auth.ended(&caller, None, &pass, shared.wall);
    // Subscribe before loading the view, so that no change is missed.
    let (rerouted, draining) = (shared.view.rerouted(), ctx.stop.draining());
    let guest = Guest { version: VERSION, entry: Entry::Client, agent: String::new() };
    let welcome = handshake::welcome(&ctx.config, &shared.view.load(), &guest);
    let (open, dropped) = channel::bounded::<()>(1);
    tasks::spawn(async move {
        futures::select_biased! {
            () = revoked.unwrap_or_else(|| pending().boxed()).fuse() => {}
            // The next handshake gives the client the new list of nodes.
            _ = rerouted.recv().fuse() => {}
            _ = draining.recv().fuse() => {}
            _ = dropped.recv().fuse() => {}
        }
    });
    let image_reads = Semaphore::new(IMAGE_READS_MAX);
    let client = OwnClient { ctx: Arc::downgrade(&ctx), pass, open, image_reads };
    Ok((welcome, Box::new(client)))
}

/// What the requests of one local connection share.
#[derive(Debug)]
struct OwnClient {
    ctx: Weak<Ctx>,
    pass: Arc<Pass>,
    /// This channel carries no messages. It closes when the client must connect again.
    open: Sender<()>,
    image_reads: Semaphore,
}

// A panic leaves none of the fields half updated.
impl std::panic::RefUnwindSafe for OwnClient {}

impl LocalSession for OwnClient {
    fn is_open(&self) -> bool {
        !self.open.is_closed()
    }

    fn serve<'a>(&'a self, request: &'a Request) -> BoxFuture<'a, Frame> {
        let reject = |refusal| Reply::Refused(refusal).to_frame(CORR);
        self.run_session(request).map(move |response| response.unwrap_or_else(reject)).boxed()
    }
}

impl OwnClient {
    async fn run_session(&self, request: &Request) -> Result<Frame, Refusal> {
        let epoch = Some(StallEpoch::current());
        let ctx = self.ctx.upgrade().filter(|ctx| !ctx.stop.is_draining());
        let ctx = ctx.ok_or_else(admission::stopping)?;
        let frames = vec![encode_request(request)?];
        // An image is followed by a reply, but only after the image has left the channel.
        let (sender, responses) = channel::bounded(1);
        let direct = Direct::new(None, Arc::clone(&self.pass), Arc::clone(&ctx.shared.metrics));
        let back = Back { session: sender, direct: None };
        let mut session = Session::new(&ctx, Arc::clone(&self.pass), Arc::new(direct), back);
        session.process_input(SessionInput { frames, epoch, ..SessionInput::default() });
        let mut _image_read = None;
        loop {
            if let Some(response) = session.out.pop() {
                ctx.metrics().frames_sent.raise();
                return Ok(response);
            }
            let deadline = session.direct.in_flight().deadline();
            let deadline = deadline.ok_or_else(|| Refusal::internal("the request was ignored"))?;
            let next_response = async {
                let response = responses.recv().await.ok()?;
                if matches!(response, (_, Answer::Image { .. })) {
                    _image_read = Some(self.image_reads.acquire().await);
                }
                Some(response)
            };
            let response = futures::select_biased! {
                response = next_response.fuse() => response,
                () = tasks::sleep_lazily(|| time_until(&ctx, deadline)).fuse() => None,
            };
            let responses = response.into_iter().collect();
            session.process_input(SessionInput { responses, ..SessionInput::default() });
        }
    }
}

fn encode_request(request: &Request) -> Result<Frame, Refusal> {
    let frame = request.to_frame(CORR);
    if frame.body.len() > BODY_BYTES_MAX {
        let error = FrameError::TooLarge { bytes: frame.body.len(), max: BODY_BYTES_MAX };
        return Err(Refusal::invalid(format!("cannot send the request: {error}")));
    }
    Ok(frame)
}

fn time_until(ctx: &Ctx, deadline: Ticks) -> Duration {
    Duration::from_millis(deadline.0.saturating_sub((ctx.shared.clock)().0) * TICK_MS)
}

//! The control link: a second connection to each peer, for small messages that must not wait behind
//! entries. It carries each node's condition, and heartbeats while the main link is backed up.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_std::channel::{self, Receiver, Sender};
use futures::FutureExt;

use crate::net::connection::{self, Frames};
use crate::net::peer::round_trips;
use crate::net::peer::target::Target;
use crate::net::shared::Ctx;
use crate::types::{DirId, NodeId};
use crate::wire::frame::Frame;
use crate::wire::kind;
use crate::wire::peer::PeerMessage;
use crate::wire::peer::condition::Condition;

/// Maximum queued frames. A further message takes the main link.
const FRAMES_MAX: usize = 64;

/// The Raft thread's end of a control link. It never blocks.
#[derive(Debug)]
pub(in crate::net) struct ControlQueue {
    frames: Sender<Frame>,
    is_up: Arc<AtomicBool>,
}

impl ControlQueue {
    /// Creates a queue, and the task that serves it until it is dropped.
    pub(in crate::net) fn new(
        ctx: Arc<Ctx>,
        to: NodeId,
        target: Arc<Target>,
    ) -> (Self, impl Future<Output = ()>) {
        let ((frames, queued), is_up) = (channel::bounded(FRAMES_MAX), Arc::default());
        (Self { frames, is_up: Arc::clone(&is_up) }, maintain_link(ctx, to, target, queued, is_up))
    }

    /// Queues a condition. Each condition also makes a link that is down dial again.
    pub(in crate::net) fn queue_health_report(&self, condition: &Condition) {
        let _is_full = self.frames.try_send(condition.to_frame()).is_err();
    }

    /// Queues a message, and returns whether the link took it.
    pub(in crate::net) fn send(&self, message: &PeerMessage) -> bool {
        self.is_up.load(Ordering::Relaxed) && self.frames.try_send(message.to_frame()).is_ok()
    }
}

async fn maintain_link(
    ctx: Arc<Ctx>,
    to: NodeId,
    target: Arc<Target>,
    queued: Receiver<Frame>,
    is_up: Arc<AtomicBool>,
) {
    while let Ok(first) = queued.recv().await {
        let Some((addr, dir)) =
            target.control_link_destination().filter(|_| first.kind == kind::CONDITION)
        else {
            continue;
        };
        let frames = match connection::connect_control_link(&ctx, to, &addr).await {
            Ok(called) if called.dir == dir => called.frames,
            Ok(_) | Err(_) => {
                // The conditions that were queued meanwhile are stale.
                while queued.try_recv().is_ok() {}
                continue;
            }
        };
        is_up.store(true, Ordering::Relaxed);
        if let Err(error) = send_queued_frames(&ctx, frames, first, &queued, &target).await {
            log::debug!("the control link to node {to} ended: {error}");
        }
        is_up.store(false, Ordering::Relaxed);
    }
}

/// Sends frames until this link or the main link ends.
async fn send_queued_frames(
    ctx: &Ctx,
    mut frames: Frames,
    mut frame: Frame,
    queued: &Receiver<Frame>,
    target: &Target,
) -> io::Result<()> {
    while target.control_link_destination().is_some() {
        connection::write(&mut frames, [frame], ctx.config.patience.write).await?;
        frame = futures::select_biased! {
            _ = connection::next(&mut frames).fuse() => return Err(io::ErrorKind::BrokenPipe.into()),
            next = queued.recv().fuse() => next.map_err(io::Error::other)?,
        };
    }
    Ok(())
}

/// Serves the receiving end of a control link, whose first frame was `first`.
pub(in crate::net) async fn serve_incoming_link(
    ctx: &Ctx,
    mut frames: Frames,
    first: Condition,
    node: NodeId,
    dir: DirId,
) -> io::Result<()> {
    let inbox = &ctx.shared.inbox;
    let receive = |condition: Condition| {
        if let Some(links) = &condition.links {
            ctx.lanes.round_trips.record_peer_timestamps(
                ctx.config.node,
                node,
                links,
                round_trips::now_ms(),
            );
        }
        inbox.enqueue_peer_health_report(node, dir, condition);
    };
    receive(first);
    loop {
        let frame = connection::next(&mut frames).await.map_err(connection::io_error)?;
        let delivered = match frame.kind {
            kind::CONDITION => Condition::from_frame(&frame).map(receive),
            _ => PeerMessage::from_frame(&frame).map(|message| {
                ctx.metrics().peer_messages_received.raise();
                if !inbox.peer_message(node, dir, message) {
                    ctx.metrics().peer_messages_refused.raise();
                }
            }),
        };
        if let Some(error) = delivered.err().filter(|error| !error.is_skippable()) {
            ctx.metrics().frames_bad.raise();
            return Err(io::Error::new(io::ErrorKind::InvalidData, error.to_string()));
        }
    }
}

//! The receiving end of a Raft link. Nothing is sent on it after the welcome.

use std::future::poll_fn;
use std::io::ErrorKind;

use futures::FutureExt;

use crate::net::connection;
use crate::net::connection::Frames;
use crate::net::peer::arrivals::{Counter, Source};
use crate::net::shared::{Ctx, Lane};
use crate::types::{DirId, NodeId};
use crate::wire::frame::{Frame, FrameError};
use crate::wire::peer::PeerMessage;

/// Messages read from one link before yielding to other tasks.
const MESSAGES_PER_TURN: u32 = 256;

/// Passes a peer's messages to the Raft thread. Stops when the connection closes, a newer
/// connection replaces it, or a frame is invalid. The handshake identifies the sender, so a message
/// cannot forge its origin.
pub async fn serve(ctx: &Ctx, mut frames: Frames, node: NodeId, dir: DirId) {
    let taken_away = ctx.lanes.take(Lane::Raft(node, dir));
    let mut superseded = Box::pin(taken_away.recv().fuse());
    let mut since_yield = 0;
    let mut partial = ctx.lanes.arrivals.new_byte_counter(Source::Link(node));
    loop {
        let next = futures::select_biased! {
            _ = superseded => {
                log::debug!("closing the link from node {node}, which reconnected or was removed");
                return;
            }
            next = next_frame(&mut frames, &mut partial).fuse() => next,
        };
        let message = match next {
            Ok(frame) => PeerMessage::from_frame(&frame),
            Err(FrameError::Io(error)) => {
                log::debug!("the link from node {node} ended: {error}");
                return;
            }
            Err(error) => {
                ctx.metrics().frames_bad.raise();
                log::warn!("the link from node {node} is closed: {error}");
                return;
            }
        };
        match message {
            Ok(message) => deliver_to_raft_thread(ctx, node, dir, message),
            Err(error) if error.is_skippable() => {}
            Err(error) => {
                ctx.metrics().frames_bad.raise();
                log::warn!(
                    "the link from node {node} is closed: it sent an invalid message: {error}"
                );
                return;
            }
        }
        since_yield += 1;
        if since_yield >= MESSAGES_PER_TURN {
            since_yield = 0;
            async_std::task::yield_now().await;
        }
    }
}

/// Waits for the next frame, and meanwhile counts the part of it that has arrived.
async fn next_frame(frames: &mut Frames, partial: &mut Counter) -> Result<Frame, FrameError> {
    let frame = poll_fn(|cx| {
        let polled = connection::poll_next_frame(frames, cx);
        let bytes = frames.read_buffer().len() as u64;
        partial.set_partial_bytes((polled.is_pending() && bytes > 0).then_some(bytes));
        polled
    });
    frame.await?.ok_or_else(|| FrameError::Io(ErrorKind::UnexpectedEof.into()))
}

fn deliver_to_raft_thread(ctx: &Ctx, node: NodeId, dir: DirId, message: PeerMessage) {
    ctx.metrics().peer_messages_received.raise();
    if !ctx.shared.inbox.peer_message(node, dir, message) {
        ctx.metrics().peer_messages_refused.raise();
    }
}

//! The follower's end of a snapshot transfer.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_std::channel;
use async_std::future::timeout;
use bytes::Bytes;
use futures::{FutureExt, StreamExt};

use crate::net::bulk::repair;
use crate::net::connection;
use crate::net::connection::Frames;
use crate::net::inbox::PeerEvent;
use crate::net::peer::arrivals::Source;
use crate::net::peer::control;
use crate::net::shared::{Ctx, Lane, SnapshotFile};
use crate::queue::machine::Machine;
use crate::raft::effects::Offer;
use crate::raft::message::SnapshotMeta;
use crate::replica::capacity::disk::{SEGMENT_BYTES, received_snapshot_fits};
use crate::tasks;
use crate::types::{DirId, NodeId, Term};
use crate::wire::error::WireError;
use crate::wire::frame::Frame;
use crate::wire::kind;
use crate::wire::peer::bulk::{BulkMessage, CHUNK_BYTES};
use crate::wire::peer::condition::Condition;
use crate::wire::peer::repair::RepairMessage;

/// How often the receiver sends a keepalive while it checks and decodes a file.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// The first message of a bulk connection.
enum FirstMessage {
    Snapshot(BulkMessage),
    Repair(RepairMessage),
    Control(Box<Condition>),
}

impl FirstMessage {
    fn from_frame(frame: &Frame) -> Result<Self, WireError> {
        match kind::is_repair(frame.kind) {
            _ if frame.kind == kind::CONDITION => {
                Condition::from_frame(frame).map(Box::new).map(Self::Control)
            }
            true => RepairMessage::from_frame(frame).map(Self::Repair),
            false => BulkMessage::from_frame(frame).map(Self::Snapshot),
        }
    }
}

/// Serves one bulk connection, which carries one snapshot, one repair message or a control link.
pub async fn serve(ctx: &Ctx, mut frames: Frames, node: NodeId, dir: DirId) {
    let opening =
        next_frame(ctx, &mut frames, ctx.config.patience.bulk, FirstMessage::from_frame, |_| {});
    let ended = match opening.await {
        Ok(FirstMessage::Snapshot(first)) => {
            receive_snapshot(ctx, &mut frames, first, node, dir).await
        }
        Ok(FirstMessage::Repair(message)) => {
            return match repair::serve_repair_message(ctx, &mut frames, node, message).await {
                Ok(()) => connection::linger_frames(frames, ctx.config.patience.linger).await,
                Err(error) => log::info!("a repair request from node {node} failed: {error}"),
            };
        }
        Ok(FirstMessage::Control(first)) => {
            let ended = control::serve_incoming_link(ctx, frames, *first, node, dir).await;
            return log::debug!("the control link from node {node} ended: {ended:?}");
        }
        Err(error) => Err(error),
    };
    let take_final_update = match ended {
        Ok(take_final_update) => take_final_update,
        Err(error) => {
            log::info!("the snapshot transfer from node {node} was interrupted: {error}");
            return;
        }
    };
    if let BulkMessage::Decline { reason, .. } = &take_final_update {
        log::info!("declined a snapshot from node {node}: {reason}");
    }
    if let Err(error) = send_message(ctx, &mut frames, &take_final_update).await {
        log::debug!("cannot send the result of the snapshot transfer to node {node}: {error}");
        return;
    }
    connection::linger_frames(frames, ctx.config.patience.linger).await;
}

/// Returns the final message to send: `Done` or `Decline`.
async fn receive_snapshot(
    ctx: &Ctx,
    frames: &mut Frames,
    first: BulkMessage,
    node: NodeId,
    dir: DirId,
) -> io::Result<BulkMessage> {
    let BulkMessage::Offer { term, meta, id, bytes } = first else {
        return Ok(decline_message(Term(0), "a bulk connection must start with an offer"));
    };
    match offer_snapshot_to_raft(ctx, node, dir, term, meta.clone()).await {
        Some(Offer::Wanted) => {}
        Some(Offer::Held) => {
            let reason = "this node has already committed every entry in the snapshot".into();
            return Ok(BulkMessage::Decline { term, held: true, reason });
        }
        Some(Offer::Stale(current)) => {
            return Ok(decline_message(current, "the offer is from an old term"));
        }
        None => return Ok(decline_message(term, "this node timed out while checking the offer")),
    }
    // The newest offer wins. The previous transfer stops after its current chunk.
    let taken_away = ctx.lanes.take(Lane::Receiving);
    let Ok(one_at_a_time) = timeout(ctx.config.patience.bulk, ctx.receiving.lock()).await else {
        return Ok(decline_message(term, "another snapshot is being received"));
    };
    let file = SnapshotFile { meta, id, bytes };
    let taken = receive_file(ctx, frames, &file, &taken_away).await;
    drop(one_at_a_time);
    match taken? {
        Ok((meta, machine)) => {
            log::info!("received the snapshot of node {node} up to entry {}", meta.index);
            let received = PeerEvent::Received { from: node, meta, bytes, machine };
            Ok(deliver_snapshot_to_raft(ctx, term, id, received))
        }
        Err(reason) => Ok(decline_message(term, &reason)),
    }
}

fn deliver_snapshot_to_raft(
    ctx: &Ctx,
    term: Term,
    id: [u8; 16],
    received: PeerEvent,
) -> BulkMessage {
    if !ctx.shared.inbox.peer_event(received) {
        return decline_message(term, "this node is busy, but has kept the received file");
    }
    ctx.metrics().snapshots_received.raise();
    BulkMessage::Done { id }
}

fn decline_message(term: Term, reason: &str) -> BulkMessage {
    BulkMessage::Decline { term, held: false, reason: reason.into() }
}

/// Asks the Raft thread whether it wants the snapshot. Returns `None` on timeout.
async fn offer_snapshot_to_raft(
    ctx: &Ctx,
    from: NodeId,
    dir: DirId,
    term: Term,
    meta: SnapshotMeta,
) -> Option<Offer> {
    let (verdict, answer) = channel::bounded(1);
    if !ctx.shared.inbox.peer_event(PeerEvent::Offered { from, dir, term, meta, verdict }) {
        return None;
    }
    timeout(ctx.config.patience.verdict, answer.recv()).await.ok()?.ok()
}

/// Receives chunks, starting at the first missing byte. The inner error is reported to the sending
/// node.
async fn receive_file(
    ctx: &Ctx,
    frames: &mut Frames,
    file: &SnapshotFile,
    taken_away: &channel::Receiver<()>,
) -> io::Result<Result<(SnapshotMeta, Box<Machine>), String>> {
    let (files, begun) = (Arc::clone(&ctx.shared.snapshots), file.clone());
    let mut next = match run_with_keepalive(ctx, frames, None, move || files.begin(&begun)).await {
        Ok(offset) if offset <= file.bytes => offset,
        Ok(offset) => {
            return Ok(Err(format!("received {offset} bytes of a {}-byte file", file.bytes)));
        }
        Err(reason) => return Ok(Err(reason)),
    };
    // The free space is 0 until it has been measured.
    let (free, is_short) =
        (ctx.metrics().disk_free_bytes.value(), ctx.metrics().disk_is_short.value());
    if !received_snapshot_fits(file.bytes - next, free, SEGMENT_BYTES) && (free > 0 || is_short > 0)
    {
        return Ok(Err(format!(
            "the snapshot does not fit into the {free} free bytes of the disk"
        )));
    }
    send_message(ctx, frames, &BulkMessage::Accept { id: file.id, offset: next }).await?;
    let mut received = ctx.lanes.arrivals.new_byte_counter(Source::Snapshot);
    while next < file.bytes {
        let count =
            |partial_bytes: usize| received.set_partial_bytes(Some(next + partial_bytes as u64));
        let chunk =
            next_frame(ctx, frames, ctx.config.patience.bulk, BulkMessage::from_frame, count);
        let next_message = futures::select_biased! {
            _ = taken_away.recv().fuse() => return Ok(Err("superseded by a newer offer".into())),
            next_message = chunk.fuse() => next_message?,
        };
        received.set_partial_bytes(None);
        let BulkMessage::Chunk { id, offset, data } = next_message else {
            return Ok(Err("expected a snapshot chunk".into()));
        };
        let fits = id == file.id && offset == next && !data.is_empty() && data.len() <= CHUNK_BYTES;
        if !fits || !chunk_fits_in_file(offset, &data, file.bytes) {
            return Ok(Err(format!("invalid chunk at offset {offset} (expected {next})")));
        }
        ctx.metrics().snapshot_received_bytes.add(u64::try_from(data.len()).unwrap_or(u64::MAX));
        let (files, id) = (Arc::clone(&ctx.shared.snapshots), file.id);
        next = match tasks::spawn_blocking(move || files.write_chunk(id, offset, &data)).await {
            Ok(next) => next,
            Err(reason) => return Ok(Err(reason)),
        };
        send_message(ctx, frames, &BulkMessage::Window { id: file.id, offset: next }).await?;
    }
    let (files, id) = (Arc::clone(&ctx.shared.snapshots), file.id);
    let whole = BulkMessage::Window { id, offset: next };
    Ok(run_with_keepalive(ctx, frames, Some(&whole), move || files.finish(id)).await)
}

fn chunk_fits_in_file(offset: u64, data: &Bytes, bytes: u64) -> bool {
    let end = u64::try_from(data.len()).ok().and_then(|count| offset.checked_add(count));
    end.is_some_and(|end| end <= bytes)
}

/// Runs `work` on a blocking thread. Meanwhile, `word` is resent as a keepalive. The work continues
/// if the sender disconnects, because a complete file no longer needs the sender.
async fn run_with_keepalive<T: Send + 'static>(
    ctx: &Ctx,
    frames: &mut Frames,
    mut word: Option<&BulkMessage>,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let mut working = tasks::spawn_blocking(work);
    loop {
        if let Ok(done) = timeout(KEEPALIVE_INTERVAL, &mut working).await {
            return done;
        }
        if let Some(repeated) = word
            && let Err(error) = send_message(ctx, frames, repeated).await
        {
            log::debug!("the sender disconnected after the snapshot was complete: {error}");
            word = None;
        }
    }
}

pub(super) async fn send_message(
    ctx: &Ctx,
    frames: &mut Frames,
    message: &BulkMessage,
) -> io::Result<()> {
    connection::write(frames, [message.to_frame()], ctx.config.patience.bulk).await
}

/// Waits for the next message, ignoring skippable frames.
pub async fn hear(ctx: &Ctx, frames: &mut Frames, patience: Duration) -> io::Result<BulkMessage> {
    next_frame(ctx, frames, patience, BulkMessage::from_frame, |_| {}).await
}

/// While the frame is incomplete, `on_wait` gets the number of its bytes that have arrived.
async fn next_frame<T>(
    ctx: &Ctx,
    frames: &mut Frames,
    patience: Duration,
    read: fn(&Frame) -> Result<T, WireError>,
    mut on_wait: impl FnMut(usize),
) -> io::Result<T> {
    connection::within(patience, async {
        loop {
            let frame = poll_fn(|cx| {
                let polled = frames.poll_next_unpin(cx);
                if polled.is_pending() {
                    on_wait(frames.read_buffer().len());
                }
                polled
            });
            let frame = frame.await.ok_or(io::ErrorKind::UnexpectedEof)?;
            let frame = frame.map_err(connection::io_error)?;
            match read(&frame) {
                Ok(message) => return Ok(message),
                Err(error) if error.is_skippable() => {}
                Err(error) => {
                    ctx.metrics().frames_bad.raise();
                    return Err(io::Error::new(io::ErrorKind::InvalidData, error.to_string()));
                }
            }
        }
    })
    .await
}

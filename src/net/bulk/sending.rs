//! The leader's end of a snapshot transfer, which resumes after a broken connection.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_std::channel::Receiver;
use async_std::task;
use futures::FutureExt;

use crate::net::bulk::receiving::{hear, send_message};
use crate::net::connection;
use crate::net::connection::{CallError, Frames};
use crate::net::inbox::PeerEvent;
use crate::net::shared::{Ctx, SnapshotFile};
use crate::tasks;
use crate::types::{Index, NodeId, Term};
use crate::wire::hello::Role;
use crate::wire::peer::bulk::{BulkMessage, CHUNK_BYTES, WINDOW_BYTES};

/// Maximum number of attempts per transfer. After the last attempt, the Raft thread may request a
/// new transfer. The receiver keeps partial data between attempts.
const ATTEMPTS_MAX: u32 = 5;

const ATTEMPT_PAUSE: Duration = Duration::from_millis(200);

/// A Raft thread that takes no event for this many pauses has lost its term.
const REPORT_ATTEMPTS_MAX: u32 = 25;

/// Why an attempt failed.
#[derive(Debug)]
enum TransferError {
    /// The connection broke or stalled, so a retry may succeed.
    Broken(io::Error),
    /// A retry would fail in the same way.
    Final(String),
}

impl From<io::Error> for TransferError {
    fn from(error: io::Error) -> Self {
        Self::Broken(error)
    }
}

impl From<CallError> for TransferError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unreachable(error) => Self::Broken(error),
            CallError::Refused(reason) => Self::Final(reason),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Transfer {
    pub to: NodeId,
    pub addr: String,
    /// The leader's term.
    pub term: Term,
    /// The snapshot must include this index.
    pub index_min: Index,
}

/// Sends the newest snapshot and reports the outcome to the Raft thread once. If a newer transfer
/// to the same peer replaces this transfer, `ended` closes and nothing is reported.
pub async fn run(ctx: Arc<Ctx>, transfer: Transfer, ended: Receiver<()>) {
    let to = transfer.to;
    // Set while the whole file has been sent, and only the receiver's `Done` is outstanding.
    let awaits_done = AtomicBool::new(false);
    let outcome = futures::select_biased! {
        word = ended.recv().fuse() => match word {
            Ok(()) => Err(None),
            Err(_) => {
                log::debug!("the snapshot transfer to node {to} was superseded");
                return;
            }
        },
        outcome = send_with_retries(&ctx, &transfer, &awaits_done).fuse() => outcome.map_err(Some),
    };
    match &outcome {
        Ok(index) => {
            ctx.metrics().snapshots_sent.raise();
            log::info!("node {to} has the snapshot up to entry {index}");
        }
        Err(Some(reason)) => log::warn!("the snapshot for node {to} was not delivered: {reason}"),
        // The follower's Raft response uses another connection, and can arrive before `Done`. The
        // Raft thread then aborts a transfer that has succeeded.
        Err(None) if awaits_done.load(Ordering::Relaxed) => {
            ctx.metrics().snapshots_sent.raise();
            log::info!("sent the whole snapshot to node {to}");
        }
        Err(None) => log::info!("the snapshot transfer to node {to} was cancelled"),
    }
    // Raft has no deadline for a transfer, so it must learn of the end even after a stall.
    for _ in 0..REPORT_ATTEMPTS_MAX {
        if ctx.shared.inbox.peer_event(PeerEvent::Sent { to, outcome: outcome.clone() }) {
            return;
        }
        task::sleep(ATTEMPT_PAUSE).await;
    }
    log::warn!("cannot notify the Raft thread that the snapshot transfer to node {to} ended");
}

async fn send_with_retries(
    ctx: &Ctx,
    transfer: &Transfer,
    awaits_done: &AtomicBool,
) -> Result<Index, String> {
    let to = transfer.to;
    let mut attempt = 1;
    loop {
        let result = try_send_snapshot(ctx, transfer, awaits_done).await;
        awaits_done.store(false, Ordering::Relaxed);
        match result {
            Ok(index) => return Ok(index),
            Err(TransferError::Final(reason)) => return Err(reason),
            Err(TransferError::Broken(error)) if attempt == ATTEMPTS_MAX => {
                return Err(format!("{error}, after {attempt} attempts"));
            }
            Err(TransferError::Broken(error)) => {
                log::info!("attempt {attempt} to send a snapshot to node {to} failed: {error}");
            }
        }
        attempt += 1;
        task::sleep(ATTEMPT_PAUSE).await;
    }
}

async fn try_send_snapshot(
    ctx: &Ctx,
    transfer: &Transfer,
    awaits_done: &AtomicBool,
) -> Result<Index, TransferError> {
    let Transfer { to, addr, term, index_min } = transfer;
    let (to, term, index_min) = (*to, *term, *index_min);
    let files = Arc::clone(&ctx.shared.snapshots);
    let newest = tasks::spawn_blocking(move || files.newest()).await;
    let file = newest.filter(|file| file.meta.index >= index_min).ok_or_else(|| {
        TransferError::Final(format!("no snapshot file includes entry {index_min} yet"))
    })?;
    let mut frames = connection::call(ctx, to, addr, Role::Bulk).await?.frames;
    let SnapshotFile { meta, id, bytes } = file.clone();
    // Connect before verifying, to avoid reading the file when the peer is down. If the peer
    // disconnects meanwhile, the next attempt skips verification. If the file is damaged, the next
    // attempt uses another file.
    let files = Arc::clone(&ctx.shared.snapshots);
    tasks::spawn_blocking(move || files.verify(id)).await.map_err(io::Error::other)?;
    send_message(ctx, &mut frames, &BulkMessage::Offer { term, meta, id, bytes }).await?;
    match hear(ctx, &mut frames, ctx.config.patience.verdict + ctx.config.patience.bulk).await? {
        BulkMessage::Accept { id, offset } if id == file.id && offset <= file.bytes => {
            if offset > 0 {
                ctx.metrics().snapshots_resumed.raise();
                log::info!(
                    "node {to} has {offset} of {} bytes of the snapshot already",
                    file.bytes
                );
            }
            let streamed = send_chunks(ctx, &mut frames, &file, offset, awaits_done).await;
            if matches!(streamed, Err(TransferError::Final(_))) {
                let files = Arc::clone(&ctx.shared.snapshots);
                tasks::spawn_blocking(move || files.distrust(id)).await;
            }
            streamed.map(|()| file.meta.index)
        }
        BulkMessage::Decline { held: true, .. } => Ok(file.meta.index),
        BulkMessage::Decline { term, reason, .. } => {
            Err(TransferError::Final(format!("declined in term {term}: {reason}")))
        }
        out_of_place @ (BulkMessage::Offer { .. }
        | BulkMessage::Accept { .. }
        | BulkMessage::Chunk { .. }
        | BulkMessage::Window { .. }
        | BulkMessage::Done { .. }) => Err(unexpected_message_error(&out_of_place)),
    }
}

/// Sends chunks from `offset`, until the receiver reports `Done`. At most one window of data is
/// unacknowledged.
async fn send_chunks(
    ctx: &Ctx,
    frames: &mut Frames,
    file: &SnapshotFile,
    mut offset: u64,
    awaits_done: &AtomicBool,
) -> Result<(), TransferError> {
    let mut acked = offset;
    loop {
        while offset < file.bytes && offset - acked < WINDOW_BYTES {
            let data = read_chunk(ctx, file, offset).await?;
            let count = u64::try_from(data.len()).unwrap_or(u64::MAX);
            let chunk = BulkMessage::Chunk { id: file.id, offset, data: data.into() };
            send_message(ctx, frames, &chunk).await?;
            ctx.metrics().snapshot_sent_bytes.add(count);
            offset += count;
        }
        awaits_done.store(offset == file.bytes, Ordering::Relaxed);
        match hear(ctx, frames, ctx.config.patience.bulk).await? {
            BulkMessage::Window { id, offset: next } if id == file.id && next <= offset => {
                acked = acked.max(next);
            }
            BulkMessage::Done { id } if id == file.id && offset == file.bytes => return Ok(()),
            BulkMessage::Decline { reason, .. } => return Err(TransferError::Final(reason)),
            out_of_place @ (BulkMessage::Offer { .. }
            | BulkMessage::Accept { .. }
            | BulkMessage::Chunk { .. }
            | BulkMessage::Window { .. }
            | BulkMessage::Done { .. }) => return Err(unexpected_message_error(&out_of_place)),
        }
    }
}

async fn read_chunk(ctx: &Ctx, file: &SnapshotFile, offset: u64) -> Result<Vec<u8>, TransferError> {
    let files = Arc::clone(&ctx.shared.snapshots);
    let id = file.id;
    let read = tasks::spawn_blocking(move || files.read_chunk(id, offset, CHUNK_BYTES)).await;
    match read {
        Ok(Some(data)) if !data.is_empty() && data.len() <= CHUNK_BYTES => Ok(data),
        Ok(Some(data)) => Err(TransferError::Final(format!(
            "read an invalid {}-byte chunk at offset {offset}",
            data.len()
        ))),
        Ok(None) => Err(TransferError::Broken(io::Error::other("superseded by a newer snapshot"))),
        Err(error) => Err(TransferError::Final(format!("the file cannot be read: {error}"))),
    }
}

fn unexpected_message_error(message: &BulkMessage) -> TransferError {
    let what = match message {
        BulkMessage::Offer { .. } => "an offer",
        BulkMessage::Accept { .. } => "an accept message for a different file",
        BulkMessage::Decline { .. } => "a rejection",
        BulkMessage::Chunk { .. } => "a chunk",
        BulkMessage::Window { .. } => "an acknowledgement of unsent data",
        BulkMessage::Done { .. } => "a premature completion",
    };
    TransferError::Final(format!("unexpected message: {what}"))
}

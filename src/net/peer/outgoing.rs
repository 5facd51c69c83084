//! Outgoing Raft links, each with a queue and a task that dials, sends and redials.

use std::io::{self, ErrorKind};
use std::net::TcpStream;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_std::channel;
use async_std::task;
use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use socket2::SockRef;

use crate::net::connection;
use crate::net::connection::{CallError, Called, Frames};
use crate::net::inbox::PeerEvent;
use crate::net::peer::target::Target;
use crate::net::shared::Ctx;
use crate::net::tls::CaVersion;
use crate::raft::config::INFLIGHT_BYTES_MAX;
use crate::raft::message::Message;
use crate::transport::tls::describe_tls_failure;
use crate::types::NodeId;
use crate::wire::frame::{BODY_BYTES_MAX, FrameCodec, FrameError};
use crate::wire::hello::Role;
use crate::wire::peer::PeerMessage;

/// Maximum queued messages per peer, so that a lagging follower cannot fill the leader's memory.
/// Further messages are dropped and counted, and Raft resends them.
pub const QUEUE_MESSAGES_MAX: usize = 1024;

/// Maximum queued bytes per peer. An empty queue always accepts one message.
///
/// Raft's last append may exceed its window, and heartbeats follow it. All of them must fit,
/// because Raft resends the whole window after a dropped message.
pub const QUEUE_BYTES_MAX: usize = INFLIGHT_BYTES_MAX + 2 * BODY_BYTES_MAX;

/// Maximum size of a direct write. If the queue is empty, the Raft thread writes small messages
/// itself, which is cheaper than waking the link's task. The task encodes and writes larger
/// messages.
const DIRECT_BYTES_MAX: usize = 64 << 10;

/// Maximum messages per write.
const BATCH_MESSAGES_MAX: usize = 256;

/// Maximum bytes per write.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Estimated size of a message without its entries.
const MESSAGE_BYTES: usize = 256;

/// Initial redial backoff.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// Maximum redial backoff. The backoff doubles after each failure. Jitter keeps nodes from dialling
/// at the same time.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The Raft thread's end of a link. It never blocks.
#[derive(Debug)]
pub struct PeerQueue {
    queue: channel::Sender<Item>,
    link: Arc<LinkState>,
}

/// The state that a [`PeerQueue`] shares with its [`Outbox`].
#[derive(Debug, Default)]
struct LinkState {
    /// Bytes that the task has not finished writing. Zero means that the socket is idle.
    bytes: AtomicUsize,
    is_up: AtomicBool,
    direct: Mutex<DirectSocket>,
}

/// The link's end of the queue.
#[derive(Debug)]
pub struct Outbox {
    queue: channel::Receiver<Item>,
    link: Arc<LinkState>,
}

#[derive(Debug)]
enum Item {
    Message(PeerMessage),
    /// The remainder of a frame after a partial write by the Raft thread. This item is first in the
    /// queue, and is discarded when the current socket closes.
    Remainder(Bytes),
}

/// The Raft thread's direct access to the socket of an established link.
#[derive(Debug, Default)]
struct DirectSocket {
    socket: Option<TcpStream>,
}

fn lock(direct: &Mutex<DirectSocket>) -> MutexGuard<'_, DirectSocket> {
    direct.lock().unwrap_or_else(PoisonError::into_inner)
}

impl DirectSocket {
    /// Writes as much as possible without blocking, and returns the rest. Returns `None` if the
    /// message cannot be written directly.
    fn write_nonblocking(&mut self, message: &PeerMessage) -> Option<Bytes> {
        let socket = self.socket.as_ref()?;
        let mut out = BytesMut::new();
        if let Err(error) = message.encode(&FrameCodec::new(BODY_BYTES_MAX), &mut out) {
            log::error!("message not sent: {error}");
            return None;
        }
        // The task sees a broken socket as the end of the connection.
        connection::write_now(SockRef::from(socket), out)
            .inspect_err(|error| log::debug!("a link broke during a write: {error}"))
            .inspect_err(|_broken| self.socket = None)
            .ok()
    }
}

/// Creates a peer's queue. The queue rejects messages until the link is up.
#[must_use]
pub fn queue() -> (PeerQueue, Outbox) {
    let (sender, receiver) = channel::bounded(QUEUE_MESSAGES_MAX);
    let link = Arc::<LinkState>::default();
    (PeerQueue { queue: sender, link: Arc::clone(&link) }, Outbox { queue: receiver, link })
}

impl PeerQueue {
    /// Queues a message. If the link is down or the queue is full, drops the message and returns
    /// `false`. A message kept until the link reconnects would be stale.
    #[must_use]
    pub fn send(&self, message: PeerMessage) -> bool {
        if !self.link.is_up.load(Ordering::Relaxed) {
            return false;
        }
        // Hold the lock throughout. Otherwise another message or a new link could split a partial
        // frame.
        let mut direct = lock(&self.link.direct);
        if self.link.bytes.load(Ordering::Acquire) == 0
            && estimated_bytes(&message) <= DIRECT_BYTES_MAX
            && let Some(rest) = direct.write_nonblocking(&message)
        {
            return rest.is_empty() || self.try_push(Item::Remainder(rest));
        }
        self.try_push(Item::Message(message))
    }

    fn try_push(&self, item: Item) -> bool {
        let weight = item.estimated_bytes();
        let waiting = self.link.bytes.fetch_add(weight, Ordering::Relaxed);
        let fits = waiting == 0 || waiting + weight <= QUEUE_BYTES_MAX;
        let taken = fits && self.queue.try_send(item).is_ok();
        if !taken {
            self.link.bytes.fetch_sub(weight, Ordering::Relaxed);
        }
        taken
    }

    #[must_use]
    pub fn is_up(&self) -> bool {
        self.link.is_up.load(Ordering::Relaxed)
    }
}

fn estimated_bytes(message: &PeerMessage) -> usize {
    let Message::AppendEntries { entries, .. } = &message.message else { return MESSAGE_BYTES };
    MESSAGE_BYTES + entries.iter().map(|entry| entry.weight()).sum::<usize>()
}

impl Item {
    fn estimated_bytes(&self) -> usize {
        match self {
            Self::Message(message) => estimated_bytes(message),
            Self::Remainder(bytes) => bytes.len(),
        }
    }
}

/// The items of one write. The items count as queued until [`Outbox::release_queued_bytes`] is
/// called.
#[derive(Debug)]
struct Batch {
    items: Vec<Item>,
    bytes: usize,
}

impl Outbox {
    /// Waits for an item, then takes as many items as fit in one write. Returns `None` once the
    /// node is gone.
    async fn next_batch(&self) -> Option<Batch> {
        let first = self.queue.recv().await.ok()?;
        let mut bytes = first.estimated_bytes();
        let mut items = vec![first];
        while items.len() < BATCH_MESSAGES_MAX && bytes < BATCH_BYTES_MAX {
            let Ok(next) = self.queue.try_recv() else { break };
            bytes += next.estimated_bytes();
            items.push(next);
        }
        Some(Batch { items, bytes })
    }

    /// Stops counting a batch as queued. Called after the write finishes or the link closes.
    fn release_queued_bytes(&self, bytes: usize) {
        self.link.bytes.fetch_sub(bytes, Ordering::Release);
    }

    /// Starts accepting messages.
    fn mark_link_up(&self, socket: Option<TcpStream>) {
        self.clear();
        lock(&self.link.direct).socket = socket;
        self.link.is_up.store(true, Ordering::Relaxed);
    }

    /// Stops accepting messages and drops the queued ones, including the rest of a partial frame.
    fn mark_link_down(&self) {
        self.link.is_up.store(false, Ordering::Relaxed);
        lock(&self.link.direct).socket = None;
        self.clear();
    }

    fn clear(&self) {
        while let Ok(item) = self.queue.try_recv() {
            self.release_queued_bytes(item.estimated_bytes());
        }
    }
}

/// Exponential backoff with jitter.
#[derive(Debug)]
struct Backoff(Duration);

impl Backoff {
    fn next_delay(&mut self) -> Duration {
        let most = self.0;
        self.0 = (most * 2).min(PAUSE_MAX);
        most.mul_f64(0.5 + fastrand::f64() / 2.0)
    }
}

/// Maintains the link to a peer until its queue is dropped. Names are resolved on each dial.
pub async fn keep_link(ctx: Arc<Ctx>, to: NodeId, target: Arc<Target>, outbox: Outbox) {
    let mut pause = Backoff(PAUSE_MIN);
    let (mut last_error, mut is_second_pass) = (String::new(), false);
    'link: while !outbox.queue.is_closed() {
        let addrs = target.addrs();
        let may_fall_back = std::mem::take(&mut is_second_pass);
        for (place, addr) in addrs.iter().enumerate() {
            let version = ctx.shared.tls.as_ref().map(|tls| tls.ca_version());
            match dial(&ctx, to, addr, &target).await {
                _ if outbox.queue.is_closed() => return,
                // The node may have started since its first address failed, which must not be
                // reported as outdated.
                Ok(_) if place > 0 && !may_fall_back => {
                    target.lose();
                    is_second_pass = true;
                    continue 'link;
                }
                Ok(Called { frames, socket, .. }) => {
                    let how = if socket.is_some() { "" } else { ", encrypted" };
                    log::info!("linked to node {to} at {addr}{how}");
                    if let Some(first) = addrs.first().filter(|_| place > 0) {
                        log::warn!(
                            "node {to} is not responding at {first}: check its --advertise \
                             option, unless its address has just changed"
                        );
                    }
                    last_error.clear();
                    pause = Backoff(PAUSE_MIN);
                    outbox.mark_link_up(socket);
                    ctx.shared.inbox.flag_new_link_and_wake_raft();
                    let ended = send_until_link_breaks(&ctx, to, frames, &outbox, version).await;
                    target.lose();
                    log::info!("the link to node {to} ended: {ended}");
                    break;
                }
                Err(error) if place > 0 => {
                    log::debug!("node {to} is not at {addr} either: {error}")
                }
                Err(error) => {
                    if matches!(error, CallError::Refused(_)) {
                        pause = Backoff(PAUSE_MAX);
                    }
                    log_dial_error_if_changed(&mut last_error, to, addr, &error);
                }
            }
        }
        task::sleep(pause.next_delay()).await;
    }
}

async fn dial(ctx: &Ctx, to: NodeId, addr: &str, target: &Target) -> Result<Called, CallError> {
    let called = connection::call(ctx, to, addr, Role::Raft).await?;
    if target.reach(addr, called.dir) {
        return Ok(called);
    }
    let text = format!(
        "it has data directory {}, but this node expects a different directory for node {to}",
        called.dir
    );
    Err(CallError::Unreachable(io::Error::other(text)))
}

/// Logs an error only if it differs from the previous error, because a node that is down is dialled
/// every second.
fn log_dial_error_if_changed(last_error: &mut String, to: NodeId, addr: &str, error: &CallError) {
    let error_text = error.to_string();
    if *last_error == error_text {
        return;
    }
    match error {
        CallError::Unreachable(cause) => match describe_tls_failure(cause) {
            Some(why) => log::error!("TLS handshake with node {to} at {addr} failed: {why}"),
            None => log::info!("node {to} at {addr} is {error_text}"),
        },
        CallError::Refused(_) => log::error!("no link to node {to} at {addr}: {error_text}"),
    }
    *last_error = error_text;
}

/// Sends queued messages until the link breaks, and returns the cause.
async fn send_until_link_breaks(
    ctx: &Ctx,
    to: NodeId,
    mut frames: Frames,
    outbox: &Outbox,
    version: Option<CaVersion>,
) -> io::Error {
    ctx.metrics().peer_links_up.raise();
    // A node whose certificate is no longer trusted must not keep receiving the log.
    let stream = frames.get_ref().get_ref().clone();
    let distrusted = async {
        match ctx.shared.tls.as_ref().zip(version) {
            Some((tls, version)) => tls.wait_until_ca_rejects_peer(&stream, version).await,
            None => std::future::pending().await,
        }
    };
    let mut distrusted = pin!(distrusted.fuse());
    let ended = loop {
        let sent = futures::select_biased! {
            why = distrusted => Err(why),
            result = connection::next_frame_bypassing_stream(&mut frames).fuse() => {
                Err(unexpected_frame_error(result))
            }
            batch = outbox.next_batch().fuse() => match batch {
                Some(Batch { items, bytes }) => {
                    let sent = write_items(ctx, &mut frames, items).await;
                    outbox.release_queued_bytes(bytes);
                    sent
                }
                None => Err(io::Error::other("the peer moved or left, or this node is stopping")),
            },
        };
        if let Err(error) = sent {
            break error;
        }
    };
    outbox.mark_link_down();
    ctx.metrics().peer_links_up.lower();
    // An abandoned link reports nothing, because the event could arrive after the new link is up.
    if !outbox.queue.is_closed() && !ctx.shared.inbox.peer_event(PeerEvent::Lost(to)) {
        log::warn!("cannot notify the Raft thread that the link to node {to} broke");
    }
    ended
}

/// A peer sends nothing here after its welcome. It responds on its own outgoing link.
fn unexpected_frame_error(result: Result<crate::wire::frame::Frame, FrameError>) -> io::Error {
    match result {
        Ok(_) => io::Error::new(ErrorKind::InvalidData, "unexpected frame on an outgoing link"),
        Err(error) => connection::io_error(error),
    }
}

async fn write_items(ctx: &Ctx, frames: &mut Frames, items: Vec<Item>) -> io::Result<()> {
    let (codec, patience) = (FrameCodec::new(BODY_BYTES_MAX), ctx.config.patience.write);
    for item in items {
        // Each part gets its own timeout, so that a long queue does not break a slow link.
        if frames.write_buffer().len() >= connection::WRITE_BYTES {
            connection::write(frames, [], patience).await?;
        }
        match item {
            Item::Message(message) => {
                if let Err(error) = message.encode(&codec, frames.write_buffer_mut()) {
                    log::error!("message not sent: {error}");
                }
            }
            Item::Remainder(bytes) => frames.write_buffer_mut().extend_from_slice(&bytes),
        }
    }
    connection::write(frames, [], patience).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::message::{Entry, EntryKind};
    use crate::types::{Index, Millis, Term};
    use std::io::{Read, Write};
    use tokio_util::codec::{Decoder, Encoder};

    fn append(bytes: usize) -> PeerMessage {
        let data = Bytes::from(vec![0; bytes]);
        let entry = Entry { index: Index(1), term: Term(1), kind: EntryKind::Command, data };
        let message = Message::AppendEntries {
            term: Term(1),
            prev_index: Index(0),
            prev_term: Term(0),
            entries: vec![entry],
            commit_index: Index(0),
            session: 1,
            round: 1,
        };
        PeerMessage {
            group: 0,
            wall_ms: Millis(0),
            applied_index: Index(0),
            digests: Vec::new(),
            message,
        }
    }

    #[test]
    fn disconnected_queue_rejects_messages() {
        let (queue, outbox) = queue();
        assert!(!queue.send(append(1)));
        assert!(outbox.queue.is_empty());
    }

    #[test]
    fn full_queue_drops_by_count_and_by_bytes_and_recovers() {
        let (queue, outbox) = queue();
        outbox.link.is_up.store(true, Ordering::Relaxed);
        assert_eq!((0..2000).filter(|_| queue.send(append(1))).count(), QUEUE_MESSAGES_MAX);
        outbox.clear();
        assert_eq!(outbox.link.bytes.load(Ordering::Relaxed), 0, "every byte is given back");
        assert_eq!((0..100).filter(|_| queue.send(append(QUEUE_BYTES_MAX / 4))).count(), 3);
        outbox.clear();
        assert!(queue.send(append(QUEUE_BYTES_MAX + 1)), "one always fits");
        assert!(!queue.send(append(1)));
    }

    #[test]
    fn outgoing_queue_holds_a_full_raft_in_flight_window() {
        let (queue, outbox) = queue();
        outbox.link.is_up.store(true, Ordering::Relaxed);
        assert!((0..16).all(|_| queue.send(append(INFLIGHT_BYTES_MAX / 16))));
        assert!(queue.send(append(BODY_BYTES_MAX)), "the append that exceeds the window");
        assert!((0..1000).all(|_| queue.send(append(0))), "heartbeats");
    }

    /// Returns a non-blocking socket and its other end.
    fn sockets() -> (TcpStream, TcpStream) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        near.set_nonblocking(true).unwrap();
        (near, listener.accept().unwrap().0)
    }

    /// Reads one message. An invalid frame fails the test.
    fn read_message(far: &mut TcpStream, received: &mut BytesMut) -> PeerMessage {
        let mut chunk = [0; 4096];
        loop {
            if let Some(frame) = FrameCodec::new(BODY_BYTES_MAX).decode(received).unwrap() {
                return PeerMessage::from_frame(&frame).unwrap();
            }
            let count = far.read(&mut chunk).unwrap();
            received.extend_from_slice(&chunk[..count]);
        }
    }

    #[test]
    fn small_messages_are_written_directly_and_large_ones_are_queued() {
        let (queue, outbox) = queue();
        let (near, mut far) = sockets();
        outbox.mark_link_up(Some(near));
        assert!(queue.send(append(10)));
        assert!(outbox.queue.is_empty());
        assert_eq!(read_message(&mut far, &mut BytesMut::new()), append(10));
        assert!(queue.send(append(DIRECT_BYTES_MAX)));
        assert!(queue.send(append(11)), "behind what waits");
        assert_eq!(outbox.queue.len(), 2);
        let batch = task::block_on(outbox.next_batch()).unwrap();
        assert!(queue.send(append(12)), "and behind what is being written");
        assert_eq!((batch.items.len(), outbox.queue.len()), (2, 1));
        outbox.release_queued_bytes(batch.bytes);
        outbox.release_queued_bytes(task::block_on(outbox.next_batch()).unwrap().bytes);
        assert!(queue.send(append(13)));
        assert_eq!(
            read_message(&mut far, &mut BytesMut::new()),
            append(13),
            "nothing waits any more"
        );
    }

    /// After a partial write, the rest of the message is sent before anything else.
    #[test]
    fn partial_write_is_completed_by_the_writer_task() {
        let (queue, outbox) = queue();
        let (near, mut far) = sockets();
        let mut task = near.try_clone().unwrap();
        outbox.mark_link_up(Some(near));
        let mut sent = 0;
        while outbox.queue.is_empty() {
            assert!(queue.send(append(4000 + sent)));
            sent += 1;
        }
        assert!(queue.send(append(7)));
        let reader = std::thread::Builder::new().spawn(move || {
            let mut received = BytesMut::new();
            for number in 0..sent {
                assert_eq!(read_message(&mut far, &mut received), append(4000 + number));
            }
            assert_eq!(read_message(&mut far, &mut received), append(7));
        });
        task.set_nonblocking(false).unwrap();
        for item in task::block_on(outbox.next_batch()).unwrap().items {
            match item {
                Item::Remainder(bytes) => task.write_all(&bytes).unwrap(),
                Item::Message(message) => {
                    let mut out = BytesMut::new();
                    FrameCodec::new(BODY_BYTES_MAX).encode(message.to_frame(), &mut out).unwrap();
                    task.write_all(&out).unwrap();
                }
            }
        }
        reader.unwrap().join().unwrap();
    }

    #[test]
    fn partial_message_is_discarded_on_reconnect() {
        let (queue, outbox) = queue();
        let (near, _far) = sockets();
        outbox.mark_link_up(Some(near));
        while outbox.queue.is_empty() {
            assert!(queue.send(append(4000)));
        }
        outbox.mark_link_down();
        assert!(!queue.send(append(1)));
        assert_eq!((outbox.queue.len(), outbox.link.bytes.load(Ordering::Relaxed)), (0, 0));
        let (near, mut far) = sockets();
        outbox.mark_link_up(Some(near));
        assert!(queue.send(append(2)));
        assert_eq!(read_message(&mut far, &mut BytesMut::new()), append(2));
    }

    #[test]
    fn write_error_disables_direct_writes() {
        let (queue, outbox) = queue();
        let (near, far) = sockets();
        outbox.mark_link_up(Some(near));
        // A child that another test forks would keep the connection open until its `exec`.
        far.shutdown(std::net::Shutdown::Both).unwrap();
        drop(far);
        // The first write may still succeed, and triggers a reset.
        while lock(&outbox.link.direct).socket.is_some() {
            assert!(queue.send(append(1)));
        }
        assert!(queue.send(append(2)), "the task will find that the connection has ended");
        assert!(!outbox.queue.is_empty());
    }

    #[test]
    fn reconnect_backoff_grows_within_bounds() {
        let mut pause = Backoff(PAUSE_MIN);
        let pauses: Vec<Duration> = (0..20).map(|_| pause.next_delay()).collect();
        assert!(pauses.iter().all(|pause| *pause >= PAUSE_MIN / 2 && *pause <= PAUSE_MAX));
        assert!(pauses.last().is_some_and(|pause| *pause >= PAUSE_MAX / 2));
    }
}

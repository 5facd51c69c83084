//! Accepts connections and dispatches them by protocol.

use std::io;
use std::net::Shutdown;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_std::channel::Sender;
use async_std::net::{TcpListener, TcpStream};
use async_std::task;
use futures::FutureExt;
use futures::future::{BoxFuture, select};

use crate::net::bulk::receiving;
use crate::net::connection;
use crate::net::connection::{Greeted, within};
use crate::net::executors::{HANDSHAKES, HTTP};
use crate::net::first_byte::{FirstByte, SilentConnections};
use crate::net::handshake::Entry;
use crate::net::inbox::PeerEvent;
use crate::net::peer::incoming;
use crate::net::protocol_detection;
use crate::net::protocol_detection::Opening;
use crate::net::session;
use crate::net::shared::{Ctx, FULL, RESERVED_FIRST_BYTE};
use crate::net::stalls::{InputEpochTracker, StallEpoch};
use crate::net::text::session as text_session;
use crate::net::tls::Tls;
use crate::tasks;
use crate::transport::stream::Stream;

/// Pause after a failed accept. If file descriptors have run out, the node can only wait. The
/// kernel queues connections meanwhile.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// The listener yields this often, so that a burst of connections cannot delay the Raft links.
const ACCEPTS_PER_YIELD: u32 = 64;

/// Accepts connections until the node starts to shut down. Every connection's task holds a clone of
/// `alive`.
pub async fn run(ctx: Arc<Ctx>, listener: TcpListener, alive: Sender<()>) {
    let draining = ctx.stop.draining();
    let silent = Arc::new(SilentConnections::new());
    let mut arrivals = InputEpochTracker::from_epoch(StallEpoch::current());
    for count in (1..=ACCEPTS_PER_YIELD).cycle() {
        if count == ACCEPTS_PER_YIELD {
            task::yield_now().await;
        }
        let (accepted, since) = futures::select_biased! {
            _ = draining.recv().fuse() => return,
            accepted = arrivals.wait_for_input(|| listener.accept()).fuse() => accepted,
        };
        match accepted {
            Ok((stream, _)) => {
                spawn_connection(&ctx, stream, since, &silent, &alive);
            }
            Err(error) => {
                ctx.metrics().accept_errors.raise();
                let line = format!("cannot accept connections at the moment: {error}");
                if ctx.turned_away.may_say(&line, (ctx.shared.clock)()) {
                    log::error!("{line}");
                }
                task::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Spawns a task for a connection. Closes the connection instead if the node is full.
fn spawn_connection(
    ctx: &Arc<Ctx>,
    stream: TcpStream,
    since: StallEpoch,
    silent: &Arc<SilentConnections>,
    alive: &Sender<()>,
) {
    let Some(place) = ctx.connections.take() else {
        ctx.metrics().connections_refused.raise();
        return;
    };
    let is_reserved = ctx.connections.taken() > ctx.config.connections_max;
    ctx.metrics().connections_accepted.raise();
    let (ctx, silent, alive) = (Arc::clone(ctx), Arc::clone(silent), alive.clone());
    tasks::spawn(async move {
        let cutting = ctx.stop.cutting();
        ctx.metrics().connections_open.raise();
        futures::select_biased! {
            _ = cutting.recv().fuse() => {}
            () = serve_connection(&ctx, stream, since, &silent, is_reserved).fuse() => {}
        }
        ctx.metrics().connections_open.lower();
        drop(place);
        drop(alive);
    });
}

async fn serve_connection(
    ctx: &Arc<Ctx>,
    stream: TcpStream,
    since: StallEpoch,
    silent: &SilentConnections,
    is_reserved: bool,
) {
    let stream = Stream::from(stream);
    let first = read_first_byte(ctx, &stream, since, silent, is_reserved).await;
    let Some((first, since)) = first else { return };
    match &ctx.shared.tls {
        Some(tls) if protocol_detection::opening(first.byte) == Opening::Tls => {
            Box::pin(serve_encrypted(ctx, tls, stream, since, silent, is_reserved)).await;
        }
        Some(_) | None => serve_detected_protocol(ctx, stream, first, since, is_reserved).await,
    }
}

/// Serves a TLS connection. Closes the connection if a reloaded `ca.crt` rejects the caller's
/// certificate.
async fn serve_encrypted(
    ctx: &Arc<Ctx>,
    tls: &Tls,
    plain: Stream,
    since: StallEpoch,
    silent: &SilentConnections,
    is_reserved: bool,
) {
    let version = tls.ca_version();
    let stream = match tls.accept(plain.socket().clone(), ctx.config.patience.handshake).await {
        Ok(stream) => stream,
        Err(error) => {
            let line = format!("TLS handshake with a caller failed: {error}");
            if ctx.turned_away.may_say(&line, (ctx.shared.clock)()) {
                log::warn!("{line}");
            }
            return;
        }
    };
    let serving = async {
        if let Some((first, since)) =
            read_first_byte(ctx, &stream, since, silent, is_reserved).await
        {
            serve_detected_protocol(ctx, stream.clone(), first, since, is_reserved).await;
        }
    };
    let mut serving = pin!(serving.fuse());
    let why = futures::select_biased! {
        why = tls.wait_until_ca_rejects_peer(&stream, version).fuse() => why,
        () = serving => return,
    };
    let name = stream.proven().and_then(<[_]>::first).map_or("a caller", String::as_str);
    // Not rate-limited: this happens once per connection, and only when an operator changes the CA.
    log::warn!("closing a connection from {name}: {why}");
    // Dropping this clone would not close the socket, because other tasks hold clones too.
    if let Err(error) = stream.socket().shutdown(Shutdown::Both) {
        log::trace!("the connection was already closed: {error}");
    }
    // The session sees the end of the stream and releases its resources, as after any disconnect.
    serving.await;
}

/// Selects the protocol by the first byte, and serves the connection.
async fn serve_detected_protocol(
    ctx: &Arc<Ctx>,
    stream: Stream,
    first: FirstByte,
    since: StallEpoch,
    is_reserved: bool,
) {
    match protocol_detection::opening(first.byte) {
        // The futures are boxed, so that a silent connection does not reserve memory for a session.
        Opening::Frames => Box::pin(serve_binary_protocol(ctx, stream, since, is_reserved)).await,
        Opening::Text => {
            let serving =
                serve_text_or_http(Arc::clone(ctx), stream, first, since, is_reserved).boxed();
            if let Err(error) = HTTP.run(serving).await {
                log::error!("closing a connection that cannot be served: {error}");
            }
        }
        Opening::Tls | Opening::Noise => log_unknown_protocol(ctx, first.byte),
    }
}

async fn serve_text_or_http(
    ctx: Arc<Ctx>,
    stream: Stream,
    first: FirstByte,
    since: StallEpoch,
    is_reserved: bool,
) {
    if !is_reserved {
        text_session::serve_connection(&ctx, stream, since, first.is_typed, false).await;
    } else if let Some(_permit) = ctx.text_reserved.take() {
        text_session::serve_connection(&ctx, stream, since, false, true).await;
    } else {
        text_session::refuse(&ctx, stream, FULL, RESERVED_FIRST_BYTE).await;
    }
}

fn log_unknown_protocol(ctx: &Ctx, first: u8) {
    ctx.metrics().connections_noise.raise();
    log::debug!("a connection started with the unknown byte {first:#04x}");
}

/// Returns `None` if the connection closes first, or is silent for too long.
async fn read_first_byte(
    ctx: &Ctx,
    stream: &Stream,
    since: StallEpoch,
    silent: &SilentConnections,
    is_reserved: bool,
) -> Option<(FirstByte, StallEpoch)> {
    let patience = &ctx.config.patience;
    let read = || async move {
        if is_reserved {
            let byte =
                within(patience.first_byte.min(RESERVED_FIRST_BYTE), stream.first_byte()).await;
            byte.map(|byte| byte.map(|byte| FirstByte { byte, is_typed: false }))
        } else {
            silent.wait_for_first_byte(stream, patience).await
        }
    };
    let (first, since) = InputEpochTracker::from_epoch(since).wait_for_input(read).await;
    match first {
        Ok(first) => return Some((first?, since)),
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            ctx.metrics().connections_silent.raise();
        }
        Err(error) => log::trace!("a connection broke before its first byte: {error}"),
    }
    None
}

/// Performs the handshake, and serves the caller according to its role.
async fn serve_binary_protocol(
    ctx: &Arc<Ctx>,
    stream: Stream,
    since: StallEpoch,
    is_reserved: bool,
) {
    let from = stream.socket().peer_addr().map(|addr| addr.ip().to_canonical().to_string());
    let handshake = {
        let ctx = Arc::clone(ctx);
        async move { connection::greet(&ctx, stream, is_reserved).await }.boxed()
    };
    let greeted = match HANDSHAKES.run(handshake).await.flatten() {
        Ok(welcome) => welcome,
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            if ctx.turned_away.may_say(&error.to_string(), (ctx.shared.clock)()) {
                log::warn!("rejected a connection ({}): {error}", from.unwrap_or_default());
            }
            return;
        }
        Err(error) => return log::debug!("a handshake was not finished: {error}"),
    };
    let Greeted { frames, guest, place: _place, claim: _claim, pass, ended } = greeted;
    match guest.entry {
        Entry::Client => {
            session::serve_connection(Arc::clone(ctx), frames, since, &guest, pass, ended).await;
        }
        Entry::Raft { node, dir } => {
            serve_until_revoked(ended, incoming::serve(ctx, frames, node, dir)).await
        }
        Entry::Short { node } => {
            if !ctx.shared.inbox.peer_event(PeerEvent::Short(node)) {
                log::debug!("cannot notify the Raft thread of the shortage on node {node}");
            }
        }
        Entry::Bulk { node, dir } => {
            serve_until_revoked(ended, receiving::serve(ctx, frames, node, dir)).await
        }
    }
}

/// Serves a peer until it is no longer admitted.
async fn serve_until_revoked(
    ended: Option<BoxFuture<'static, ()>>,
    serving: impl Future<Output = ()>,
) {
    let ended = ended.unwrap_or_else(|| std::future::pending().boxed());
    select(ended, pin!(serving)).await;
}

//! Opening, handshaking, framing and closing TCP connections, at both ends.

use std::future::{Future, poll_fn};
use std::io;
use std::net::{Shutdown, ToSocketAddrs};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_std::future::timeout;
use async_std::net::TcpStream;
use bytes::{Buf, Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::{AsyncReadExt, SinkExt, StreamExt};
use socket2::{SockRef, Socket, TcpKeepalive};
use tokio_util::codec::Framed;
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt};

use crate::jobs::access::{self, Pass, Secret};
use crate::net::auth::job_token::AttemptId;
use crate::net::auth::login;
use crate::net::auth::{Auth, Caller, Direction};
use crate::net::frame_memory::GuardedCodec;
use crate::net::handshake::{self, Entry, Guest};
use crate::net::peer::discovery;
use crate::net::permits::Place;
use crate::net::shared::{Ctx, FULL, WORKER_AGENT};
use crate::transport::connect::reach;
use crate::transport::frame_reader::poll_frame;
use crate::transport::local_auth;
use crate::transport::stream::Stream;
use crate::transport::tls::node_in;
use crate::types::{DirId, NodeId};
use crate::wire::frame::{BODY_BYTES_MAX, Frame, FrameError, HELLO_BYTES_MAX, PREAMBLE};
use crate::wire::hello::{Greeting, Reject};
use crate::wire::hello::{Hello, Role};
use crate::wire::message::Code;

pub type Frames = Framed<Compat<Stream>, GuardedCodec>;

/// The listen backlog. Rust's default of 128 overflows when a thousand clients start together.
const BACKLOG: i32 = 4096;

/// Bytes buffered before a write, so that one write carries hundreds of responses.
pub(super) const WRITE_BYTES: usize = 64 << 10;

/// Before closing a connection, the node discards at most this many bytes of unread input. This
/// exceeds the largest HTTP body, so a client that is rejected early can still read the response.
const LINGER_BYTES_MAX: usize = 16 << 20;

const NO_PREAMBLE: &str = "invalid connection preamble: the client speaks another protocol, or a \
                           proxy translates line endings";

/// Idle time before the first TCP keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(15);

/// Interval between keepalive probes. The connection is dropped after three failed probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// How long data sent to a peer may stay unacknowledged. Without this limit, TCP backs off during a
/// partition and takes seconds to recover afterwards. With the limit, the link breaks and is
/// redialled immediately.
const PEER_ACK_TIMEOUT: Duration = Duration::from_secs(2);

/// Binds a listening socket at the first local address that `addr` resolves to.
pub fn listen(addr: &str) -> io::Result<std::net::TcpListener> {
    listen_all(addr).map(|(first, _others)| first)
}

/// A node's first listening socket, and any others.
pub type Listeners = (std::net::TcpListener, Vec<std::net::TcpListener>);

/// Binds a listening socket at each address of a name. Accepted connections inherit its options.
pub fn listen_all(addr: &str) -> io::Result<Listeners> {
    let found = addr.to_socket_addrs().map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("cannot listen on {addr}: {error}; --listen expects HOST:PORT"),
        )
    })?;
    bind_all(found).map_err(|error| {
        #[expect(clippy::wildcard_enum_match_arm, reason = "advice for the likely ones")]
        let advice = match error.kind() {
            io::ErrorKind::AddrInUse => {
                "another process is using that port: stop it, or choose a different port with \
                 --listen"
            }
            io::ErrorKind::AddrNotAvailable => "this host has no such address: correct --listen",
            io::ErrorKind::PermissionDenied => "ports below 1024 require privileges",
            _ => "correct --listen",
        };
        io::Error::new(error.kind(), format!("cannot listen on {addr}: {error}; {advice}"))
    })
}

/// Binds each address. Skips addresses that this host lacks, such as `::1` without IPv6. At least
/// one address must bind. A port that is in use is always an error, because clients would reach
/// another process there.
fn bind_all(found: impl Iterator<Item = std::net::SocketAddr>) -> io::Result<Listeners> {
    let mut bound: Vec<(std::net::SocketAddr, std::net::TcpListener)> = Vec::new();
    let mut missing = Vec::new();
    for mut at in found {
        at.set_port(bound.first().map_or(at.port(), |(first, _)| first.port()));
        if bound.iter().any(|(other, _)| *other == at) {
            continue;
        }
        match bind(at) {
            Ok(listener) => bound.push((listener.local_addr()?, listener)),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
            Err(error) => missing.push((at, error)),
        }
    }
    let mut listeners = bound.into_iter().map(|(_, listener)| listener);
    let Some(first) = listeners.next() else {
        return Err(missing
            .pop()
            .map_or_else(|| io::Error::other("no such host"), |(_, error)| error));
    };
    missing.iter().for_each(|(at, error)| log::info!("not listening on {at}: {error}"));
    Ok((first, listeners.collect()))
}

fn bind(at: std::net::SocketAddr) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(socket2::Domain::for_address(at), socket2::Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.set_tcp_nodelay(true)?;
    // Receive out-of-band data inline. Otherwise unread data would keep the socket readable.
    socket.set_out_of_band_inline(true)?;
    enable_keepalive(&SockRef::from(&socket))?;
    socket.bind(&at.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

fn enable_keepalive(socket: &SockRef<'_>) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(3);
    socket.set_tcp_keepalive(&keepalive)
}

/// Connects to a peer. For a plaintext connection, also returns a duplicate socket for non-blocking
/// writes.
async fn connect_to_peer(
    ctx: &Ctx,
    addr: &str,
    unacked: Duration,
) -> io::Result<(Stream, Option<std::net::TcpStream>)> {
    let patience = &ctx.config.patience;
    let plain = async || {
        let stream = reach(&ctx.names, addr, patience.look_up, |addr| {
            within(patience.connect, TcpStream::connect(addr))
        });
        // Socket options need the standard library's type. The stream is not shared yet.
        let plain = std::net::TcpStream::try_from(stream.await?)?;
        let socket = SockRef::from(&plain);
        socket.set_tcp_nodelay(true)?;
        socket.set_tcp_user_timeout(Some(unacked))?;
        enable_keepalive(&socket)?;
        let second = plain.try_clone()?;
        io::Result::Ok((TcpStream::from(plain), second))
    };
    let (stream, second) = plain().await?;
    let Some(tls) = &ctx.shared.tls else { return Ok((stream.into(), Some(second))) };
    let at = stream.peer_addr()?;
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
    match within(patience.handshake, tls.connect(host, stream)).await {
        Ok(stream) => Ok((stream, None)),
        Err(error) if tls.connector().takes_plain(at, &error) => {
            log::debug!("connecting to {addr} without TLS: {error}");
            let (stream, second) = plain().await?;
            Ok((stream.into(), Some(second)))
        }
        Err(error) => {
            ctx.names.failed(addr, at);
            Err(error)
        }
    }
}

/// Connects to another node for a single request, with TLS if possible.
pub async fn dial(ctx: &Ctx, addr: &str) -> io::Result<Stream> {
    Ok(connect_to_peer(ctx, addr, PEER_ACK_TIMEOUT).await?.0)
}

pub async fn within<T>(
    patience: Duration,
    operation: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    match timeout(patience, operation).await {
        Ok(done) => done,
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, format!("timed out ({patience:?})"))),
    }
}

/// Frames a stream. A small frame size limit applies until the handshake ends.
fn framed_for_handshake(ctx: &Ctx, stream: Stream) -> Frames {
    let codec = GuardedCodec::new(HELLO_BYTES_MAX, ctx.bytes_partial.clone());
    let mut frames = Framed::new(stream.compat(), codec);
    frames.set_backpressure_boundary(WRITE_BYTES);
    frames
}

/// Writes and flushes frames. Fails with `TimedOut` if the other end reads too slowly.
pub async fn write(
    frames: &mut Frames,
    batch: impl IntoIterator<Item = Frame>,
    patience: Duration,
) -> io::Result<()> {
    for frame in batch {
        within(patience, buffer_frame(frames, frame)).await?;
    }
    within(patience, async { SinkExt::<Frame>::flush(frames).await.map_err(io_error) }).await
}

/// Writes as much as a non-blocking socket accepts, and returns the rest. An error shuts the socket
/// down. The reader then notices the failure, and no data can follow a partial frame.
pub fn write_now(socket: SockRef<'_>, mut out: BytesMut) -> io::Result<Bytes> {
    while !out.is_empty() {
        let error = match socket.send(&out) {
            Ok(count @ 1..) => {
                out.advance(count.min(out.len()));
                continue;
            }
            Ok(0) => io::ErrorKind::WriteZero.into(),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
            Err(error) => error,
        };
        if let Err(error) = socket.shutdown(Shutdown::Both) {
            log::trace!("the socket was already closed: {error}");
        }
        return Err(error);
    }
    Ok(out.freeze())
}

async fn buffer_frame(frames: &mut Frames, frame: Frame) -> io::Result<()> {
    match frames.feed(frame).await {
        // Nothing was written, so the connection is still usable.
        Err(error @ FrameError::TooLarge { .. }) => {
            log::error!("frame not sent: {error}");
            Ok(())
        }
        fed => fed.map_err(io_error),
    }
}

/// Drains and closes a connection. If input were left unread, the kernel could discard the last
/// outgoing message before the other end reads it.
pub async fn linger(stream: &mut Stream, patience: Duration) {
    if within(patience, stream.end_writing()).await.is_err() {
        return;
    }
    // The input is discarded, so it need not be decrypted.
    let mut stream = stream.socket();
    let drained = within(patience, async {
        let mut dropped = [0; 4096];
        let mut total = 0;
        while total < LINGER_BYTES_MAX {
            match stream.read(&mut dropped).await? {
                0 => break,
                count => total += count,
            }
        }
        Ok(())
    });
    if let Err(error) = drained.await {
        log::trace!("a connection did not close after the last message: {error}");
    }
}

pub async fn linger_frames(frames: Frames, patience: Duration) {
    linger(&mut frames.into_inner().into_inner(), patience).await;
}

/// Resets a connection whose other end does not read. A normal close would leave megabytes of
/// unsent data in the kernel for minutes, while the receive window stays closed.
pub fn cut(frames: Frames) {
    let stream = frames.into_inner().into_inner();
    if let Err(error) = SockRef::from(stream.socket()).set_linger(Some(Duration::ZERO)) {
        log::debug!("cannot discard unsent data for a slow reader: {error}");
    }
}

/// An accepted caller.
pub struct Greeted {
    pub frames: Frames,
    pub guest: Guest,
    /// The reserved slot, if the node is full. Keep it until the connection closes.
    pub place: Option<Place>,
    /// A peer's claim to its data directory. Keep it until the connection closes.
    pub claim: Option<Arc<str>>,
    pub pass: Arc<Pass>,
    /// Completes when the caller loses access. `None` if that cannot happen.
    pub ended: Option<BoxFuture<'static, ()>>,
}

/// Performs the server's side of the handshake. A rejected caller is sent the reason and
/// disconnected.
pub async fn greet(ctx: &Ctx, mut stream: Stream, reserved: bool) -> io::Result<Greeted> {
    let caller = ctx.shared.auth.identify_stream_caller(&stream);
    let caller = ctx.shared.auth.with_user_name(caller).await?;
    let patience = &ctx.config.patience;
    let mut preamble = [0; PREAMBLE.len()];
    let read = within(patience.handshake, async {
        stream.read_exact(&mut preamble).await?;
        let mut frames = framed_for_handshake(ctx, stream);
        let hello = if preamble == PREAMBLE { Some(next(&mut frames).await) } else { None };
        Ok((frames, hello))
    });
    let (mut frames, hello) = read.await?;
    let judged = match hello {
        None => Err(Reject::new(Code::InvalidArgument, NO_PREAMBLE)),
        Some(Err(FrameError::Io(error))) => return Err(error),
        Some(Err(error)) => Err(Reject::new(Code::InvalidArgument, error.to_string())),
        Some(Ok(frame)) => {
            let judged = admit_caller(ctx, &frame, &caller, reserved).await;
            judged.map(|judged| (judged, frame.corr))
        }
    };
    frames.write_buffer_mut().extend_from_slice(&PREAMBLE);
    match judged {
        Ok((AcceptedCaller { guest, permit: place, claim, pass, token }, corr)) => {
            let mut welcome = handshake::welcome(&ctx.config, &ctx.shared.view.load(), &guest);
            let is_job = AttemptId::from_pass(&pass).is_some();
            if is_job {
                // No other node accepts the job token, so the client must not try other nodes.
                (welcome.leader, welcome.nodes) = (None, Vec::new());
            }
            write(&mut frames, [welcome.to_frame(corr)], patience.write).await?;
            frames.codec_mut().set_body_bytes_max(BODY_BYTES_MAX);
            if guest.entry != Entry::Client {
                frames.codec_mut().trust();
            }
            ctx.metrics().handshakes_accepted.raise();
            let ended = match guest.entry {
                Entry::Client if is_job || is_built_in_worker(&pass) => None,
                Entry::Client => ctx.shared.auth.ended(&caller, token, &pass, ctx.shared.wall),
                Entry::Raft { .. } | Entry::Bulk { .. } | Entry::Short { .. } => {
                    ctx.shared.auth.revocation_future_if_untrusted(&caller)
                }
            };
            Ok(Greeted { frames, guest, place, claim, pass, ended })
        }
        Err(reject) => {
            ctx.metrics().handshakes_refused.raise();
            write(&mut frames, [reject.to_frame(0)], patience.write).await?;
            linger_frames(frames, patience.linger).await;
            // A node that is catching up asks callers to retry. That is normal, so no warning is
            // logged.
            let is_deferred = reject.code == Code::Unavailable;
            let kind =
                if is_deferred { io::ErrorKind::Other } else { io::ErrorKind::PermissionDenied };
            Err(io::Error::new(kind, reject.message))
        }
    }
}

struct AcceptedCaller {
    guest: Guest,
    permit: Option<Place>,
    claim: Option<Arc<str>>,
    pass: Arc<Pass>,
    token: Option<Secret>,
}

fn is_built_in_worker(pass: &Pass) -> bool {
    pass.role == access::Role::Worker && pass.token.is_some_and(|id| id.node().is_some())
}

async fn admit_caller(
    ctx: &Ctx,
    frame: &Frame,
    caller: &Caller,
    reserved: bool,
) -> Result<AcceptedCaller, Reject> {
    let hello = Hello::from_frame(frame).map_err(|error| Reject::from(&error))?;
    handshake::check_client_release(&hello)?;
    let token = hello.token.clone();
    let pass = match &hello.peer {
        None => {
            match Auth::built_in_worker_pass(caller)
                .filter(|_| hello.agent.starts_with(WORKER_AGENT))
            {
                Some(pass) => Ok(pass),
                None => login::authenticate_hello(ctx, caller, token.as_ref()).await,
            }
        }
        Some(peer) => {
            let proven = ctx.shared.auth.admit_node(caller, peer.node);
            proven.map(|()| Arc::new(Pass::full(format!("node {}", peer.node))))
        }
    };
    let pass = pass.map_err(|no| Reject::new(no.code, no.message))?;
    let view = ctx.shared.view.load();
    let guest = handshake::check(&hello, &ctx.config, &view)
        .inspect_err(|_no| discovery::stranger(ctx, &hello))?;
    // A removed node can pass the earlier checks by hiding its directory and cluster id.
    if let Some(peer) = hello.peer.as_ref().filter(|it| view.configuration.was_removed(it.node)) {
        let text = format!("node {} was removed from this cluster", peer.node);
        return Err(Reject::new(Code::FailedPrecondition, text));
    }
    let claim = hello.peer.as_ref().map_or(Ok(None), |peer| ctx.copies.claim(peer))?;
    discovery::caller(ctx, &hello);
    if let Some(peer) = &hello.peer {
        ctx.shared.auth.record_admitted_node(peer.node, Direction::Incoming, Some(caller));
    }
    if !reserved || guest.entry != Entry::Client {
        return Ok(AcceptedCaller { guest, permit: None, claim, pass, token });
    }
    if guest.agent.starts_with(WORKER_AGENT)
        && let Some(place) = ctx.workers.take()
    {
        return Ok(AcceptedCaller { guest, permit: Some(place), claim, pass, token });
    }
    Err(Reject::new(Code::ResourceExhausted, FULL))
}

/// Waits for the next frame. End of stream is an error.
pub async fn next(frames: &mut Frames) -> Result<Frame, FrameError> {
    frames.next().await.unwrap_or_else(|| Err(FrameError::Io(io::ErrorKind::UnexpectedEof.into())))
}

/// Like [`next`], but cheaper. The restriction of [`poll_next_frame`] applies.
pub(super) async fn next_frame_bypassing_stream(frames: &mut Frames) -> Result<Frame, FrameError> {
    let frame = poll_fn(|cx| poll_next_frame(frames, cx)).await?;
    frame.ok_or_else(|| FrameError::Io(io::ErrorKind::UnexpectedEof.into()))
}

/// Returns the next frame, or `None` at the end of the stream. After this call, do not use [`next`]
/// or read `frames` as a `Stream`. Both would overlook the frames that this function has buffered.
pub(super) fn poll_next_frame(
    frames: &mut Frames,
    cx: &mut Context<'_>,
) -> Poll<Result<Option<Frame>, FrameError>> {
    let mut buffer = std::mem::take(frames.read_buffer_mut());
    let mut codec = frames.codec_mut().take_with_budget();
    let polled = poll_frame(frames.get_ref().get_ref(), &mut buffer, &mut codec, cx);
    (*frames.read_buffer_mut(), *frames.codec_mut()) = (buffer, codec);
    polled
}

#[must_use]
pub fn io_error(error: FrameError) -> io::Error {
    match error {
        FrameError::Io(error) => error,
        error @ (FrameError::TooLarge { .. }
        | FrameError::Checksum { .. }
        | FrameError::Truncated { .. }) => io::Error::new(io::ErrorKind::InvalidData, error),
    }
}

/// Why connecting to another node failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The node is down or the connection broke. Retry soon.
    #[error("unreachable: {0}")]
    Unreachable(#[from] io::Error),
    /// One node rejected the other. An operator must fix the cause.
    #[error("refused: {0}")]
    Refused(String),
}

/// A connection that another node has accepted.
pub struct Called {
    pub frames: Frames,
    /// A duplicate of the socket, for non-blocking writes. `None` with TLS.
    pub socket: Option<std::net::TcpStream>,
    /// The other node's data directory.
    pub dir: DirId,
}

/// Connects to another node and performs the handshake.
pub async fn call(ctx: &Ctx, to: NodeId, addr: &str, role: Role) -> Result<Called, CallError> {
    // Snapshot data may stay unacknowledged while the receiver waits for its disk.
    let unacked = if role == Role::Bulk { ctx.config.patience.bulk } else { PEER_ACK_TIMEOUT };
    connect_with_hello(ctx, to, addr, hello_message(ctx, role, to), unacked).await
}

/// Opens a control link, which is a bulk connection that starts with a condition.
pub(super) async fn connect_control_link(
    ctx: &Ctx,
    to: NodeId,
    addr: &str,
) -> Result<Called, CallError> {
    connect_with_hello(ctx, to, addr, hello_message(ctx, Role::Bulk, to), PEER_ACK_TIMEOUT).await
}

fn hello_message(ctx: &Ctx, role: Role, to: NodeId) -> Hello {
    handshake::hello(&ctx.config, &ctx.shared.view.load(), role, to)
}

/// Notifies another node that this node lacks memory for more jobs.
pub async fn tell_short(ctx: &Ctx, to: NodeId, addr: &str) -> Result<(), CallError> {
    let mut hello = hello_message(ctx, Role::Bulk, to);
    if let Some(peer) = &mut hello.peer {
        peer.short_of_memory = true;
    }
    connect_with_hello(ctx, to, addr, hello, PEER_ACK_TIMEOUT).await.map(drop)
}

async fn connect_with_hello(
    ctx: &Ctx,
    to: NodeId,
    addr: &str,
    mut hello: Hello,
    unacked: Duration,
) -> Result<Called, CallError> {
    hello.peer.iter_mut().for_each(|peer| peer.dialled = Some(addr.to_owned()));
    let (stream, second) = connect_to_peer(ctx, addr, unacked).await?;
    let at = stream.socket().peer_addr()?;
    let proven = stream.proven().unwrap_or_default().iter().find_map(|name| node_in(name));
    if let Some(other) = proven.filter(|proven| *proven != to) {
        ctx.names.failed(addr, at);
        let text = format!("{addr} has the certificate of node {other} instead of node {to}");
        return Err(CallError::Refused(text));
    }
    let _proof = local_auth::create_uid_proof(stream.socket().local_addr()?, at);
    let greeted = exchange_hello(ctx, to, addr, &hello, framed_for_handshake(ctx, stream)).await;
    if greeted.is_err() {
        // The node may be reachable at another address of the same name.
        ctx.names.failed(addr, at);
    }
    greeted.map(|(frames, dir)| Called { frames, socket: second, dir })
}

async fn exchange_hello(
    ctx: &Ctx,
    to: NodeId,
    addr: &str,
    hello: &Hello,
    mut frames: Frames,
) -> Result<(Frames, DirId), CallError> {
    let patience = &ctx.config.patience;
    frames.write_buffer_mut().extend_from_slice(&PREAMBLE);
    write(&mut frames, [hello.to_frame(0)], patience.write).await?;
    let answer = within(patience.handshake, async {
        let mut preamble = [0; PREAMBLE.len()];
        frames.get_mut().get_mut().read_exact(&mut preamble).await?;
        if preamble != PREAMBLE {
            return Ok(None);
        }
        next(&mut frames).await.map(Some).map_err(io_error)
    });
    let Some(answer) = answer.await? else {
        return Err(CallError::Refused(format!("{addr} speaks another protocol")));
    };
    // Another user of this host may have taken the node's port. The kernel reports a socket's owner
    // only after the connection is accepted, so this check cannot run earlier.
    let stream = frames.get_ref().get_ref();
    let owner = Caller::of(stream);
    let owner = ctx.shared.auth.with_user_name(owner).await?;
    let owner = Some(owner).filter(|it| matches!(it, Caller::User { .. }));
    if let Some(owner) = &owner {
        let checked = ctx.shared.auth.admit_node(owner, to);
        checked.map_err(|no| CallError::Refused(format!("{addr}: {}", no.message)))?;
    }
    let greeting = Greeting::from_frame(&answer);
    if let Ok(greeting) = &greeting {
        discovery::answer(ctx, to, addr, greeting);
    }
    match greeting {
        Ok(Greeting::Welcome(welcome)) => {
            let view = ctx.shared.view.load();
            handshake::check_welcome(&welcome, to, &ctx.config, &view)
                .map_err(CallError::Refused)?;
            ctx.shared.auth.record_admitted_node(to, Direction::Outgoing, owner.as_ref());
            frames.codec_mut().set_body_bytes_max(BODY_BYTES_MAX);
            frames.codec_mut().trust();
            Ok((frames, welcome.dir))
        }
        Ok(Greeting::Reject(reject)) => Err(CallError::Refused(reject.message)),
        Err(error) => Err(CallError::Refused(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listener_binds_every_local_address_of_a_name() {
        let addrs =
            |all: &[&str]| all.iter().map(|it| it.parse().unwrap()).collect::<Vec<_>>().into_iter();
        let (first, others) =
            bind_all(addrs(&["192.0.2.1:0", "127.0.0.1:0", "127.0.0.2:0", "127.0.0.1:0"])).unwrap();
        let port = first.local_addr().unwrap().port();
        let second = format!("127.0.0.2:{port}");
        assert!(others.len() == 1 && std::net::TcpStream::connect(&second).is_ok());
        let taken = bind_all(addrs(&[&format!("127.0.0.3:{port}"), &second]));
        assert_eq!(taken.unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn out_of_band_byte_is_read_inline() {
        let listener = listen("127.0.0.1:0").unwrap();
        let far = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        SockRef::from(&far).send_out_of_band(b"x").unwrap();
        let near = listener.accept().unwrap().0;
        near.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        let mut first = [0];
        assert_eq!(near.peek(&mut first).unwrap(), 1);
        assert_eq!(&first, b"x");
    }
}

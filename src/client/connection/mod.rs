//! A multiplexed connection to one node, and its handshake.
//!
//! One task and one timer serve all requests on a connection. Each request holds a permit until its
//! response arrives, even if the caller is dropped. Until then, the node counts the request as in
//! flight.

pub(super) mod dial_errors;
pub(super) mod in_flight;
mod local;
mod merging;
mod pacing;
pub(super) mod pool;
pub(crate) mod tls_failure;
mod write_buffer;

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use async_std::future::timeout;
use async_std::net::TcpStream;
use bytes::BytesMut;
use futures::future::BoxFuture;
use futures::{AsyncReadExt, AsyncWriteExt, FutureExt};
use tokio_util::codec::Encoder;

use crate::client::call::known_nodes::{Addr, Cluster};
use crate::client::clock;
use crate::client::connection::dial_errors::{DialError, DialErrorKind};
use crate::client::connection::in_flight::{ConnectionLost, Outcome, Shared};
use crate::client::connection::local::LocalConnection;
use crate::client::credentials::Credential;
use crate::client::moment::Moment;
use crate::jobs::access::Secret;
use crate::jobs::job::calls::CallRequest;
use crate::phrases::NEEDS_LEVEL;
use crate::tasks;
use crate::transport::connect::reach;
use crate::transport::dns::Names;
use crate::transport::frame_reader::poll_frame;
use crate::transport::local::LocalNode;
use crate::transport::local_auth::{self, Proof};
use crate::transport::plaintext::is_here;
use crate::transport::stream::{self, Stream};
use crate::transport::tls::Connector;
use crate::types::{Level, NodeId};
use crate::wire::calls::{AnsweredBy, Lane};
use crate::wire::frame::{
    BODY_BYTES_MAX, Frame, FrameCodec, FrameError, HELLO_BYTES_MAX, PREAMBLE,
};
use crate::wire::hello::{Greeting, Reject};
use crate::wire::hello::{Hello, Nodes, Welcome};
use crate::wire::kind;
use crate::wire::message::{Code, Refusal, Reply, Request};

/// Maximum number of frames read before the task delivers them and yields.
const FRAMES_PER_TURN: usize = 256;

/// Initial size of the read buffer. Small responses share one allocation of this size.
const READ_BUFFER_BYTES: usize = 8 << 10;

/// If requests are in flight and the node is silent for this long, the client pings the node.
const SILENCE_STEP: Duration = Duration::from_millis(500);

/// The connection is considered broken after this many consecutive intervals of silence. TCP alone
/// takes minutes to detect a frozen or partitioned node. A healthy node responds to a ping
/// immediately, however slow its other requests are.
const SILENCE_STEPS_MAX: u32 = 4;

/// A slow handshake does not count as a longer round trip than this.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(500);

/// The kernel accepts about this many bytes that it cannot send yet. On a slow link, writes then
/// follow the node's acknowledgements, and show that the node is alive.
#[cfg(any(target_os = "linux", target_os = "android"))]
const UNSENT_BYTES_MAX: u32 = 32 << 10;

const HANDSHAKE_CLOSED: &str = "the node closed the connection during the handshake";

/// How a client connects to nodes.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) names: Names,
    pub(crate) agent: String,
    pub(crate) token: Credential<Secret>,
    pub(crate) tls: Credential<Connector>,
    pub(crate) local: Option<Arc<dyn LocalNode>>,
    pub(crate) connect_timeout: Duration,
}

/// The outcome of a request on a connection.
#[derive(Debug)]
pub(crate) enum RequestOutcome {
    Response(Reply),
    /// The connection broke, or the response could not be decoded.
    Lost(ConnectionLost),
    /// The request timed out.
    TimedOut {
        /// At least part of the request was written, so it may have taken effect.
        was_sent: bool,
    },
}

/// How a request travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// In its own frame.
    Direct,
    /// In its own frame, which a follower relays to the leader.
    Forwarded,
    /// In one batch with concurrent submits, if the request is a suitable submit.
    Mergeable,
}

/// An established connection. Dropping the last clone closes it.
#[derive(Clone, Debug)]
pub(crate) struct Connection(Link);

#[derive(Clone, Debug)]
enum Link {
    Socket(Arc<Handle>),
    Local(Arc<LocalConnection>),
}

#[derive(Debug)]
struct Handle {
    shared: Arc<Shared>,
    /// The token with which the connection was opened.
    token: Option<Secret>,
    /// The time from `HELLO` to `WELCOME`.
    round_trip: Duration,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.close_with_error("closed by the client");
    }
}

impl Connection {
    /// Connects to a node and performs the handshake. The connect timeout applies separately to the
    /// first name lookup and to each resolved address. The connection stores every received node
    /// list in `cluster`.
    pub(crate) async fn dial(
        cluster: Arc<Mutex<Cluster>>,
        addr: &Addr,
        settings: &Settings,
    ) -> Result<Self, DialError> {
        let Settings { names, agent, token, tls, local, connect_timeout } = settings;
        if let Some(handshake) = local.as_ref().and_then(|node| node.connect(addr)) {
            let (welcome, session) =
                handshake.await.map_err(|refusal| rejection_error(addr, refusal, None))?;
            record_welcome(&cluster, addr, &welcome)?;
            let connection = LocalConnection::new(addr.clone(), &welcome, session);
            return Ok(Self(Link::Local(Arc::new(connection))));
        }
        let (token, tls) = (token.reload_and_get(), tls.reload_and_get());
        let (tls, patience) = (tls.as_ref(), *connect_timeout);
        let id = cluster.lock().unwrap_or_else(PoisonError::into_inner).id();
        let hello = &Hello { cluster: id, token: token.clone(), ..Hello::client(&**agent) };
        let host = addr.rsplit_once(':').map_or(&**addr, |(host, _)| host);
        let is_tls_failure = &AtomicBool::new(false);
        let greeted = reach(names, addr, patience, |at| async move {
            match timeout(patience, connect_and_handshake(at, hello, tls.map(|tls| (tls, host))))
                .await
            {
                Ok(greeted) => {
                    greeted.map_err(|error| match tls_failure::describe_tls_error(&error) {
                        Some(why) => {
                            is_tls_failure.store(true, Ordering::Relaxed);
                            io::Error::other(why)
                        }
                        None => error,
                    })
                }
                Err(_late) => {
                    let text = format!("no connection within {:.1} s", patience.as_secs_f64());
                    Err(io::Error::new(io::ErrorKind::TimedOut, text))
                }
            }
        });
        let (mut frames, greeting, round_trip) = greeted.await.map_err(|why| {
            let is_tls = is_tls_failure.load(Ordering::Relaxed);
            let kind = if is_tls { DialErrorKind::Tls } else { DialErrorKind::Unreachable };
            DialError::new(addr, kind, why)
        })?;
        let welcome = match greeting {
            Greeting::Welcome(welcome) => welcome,
            Greeting::Reject(Reject { code, message, .. }) => {
                return Err(rejection_error(addr, Refusal::new(code, message), token));
            }
        };
        // The cluster's level says nothing about the node: it is low until the leader raises it.
        if welcome.level_max < Level::FLOOR {
            let why = format!(
                "this client needs raftq 0.8.0 or later, but the node runs an older release \
                 (highest level {}): upgrade the node, or use a client of its release",
                welcome.level_max
            );
            return Err(DialError::new(addr, DialErrorKind::TooOld, why));
        }
        record_welcome(&cluster, addr, &welcome)?;
        let frame_bytes_max =
            usize::try_from(welcome.frame_bytes_max).unwrap_or(usize::MAX).min(BODY_BYTES_MAX);
        frames.codec.set_body_bytes_max(frame_bytes_max);
        let socket = frames.stream.clone();
        let shared = Arc::new(Shared::new(addr.clone(), welcome, socket, frame_bytes_max));
        tasks::spawn(drive_connection(Arc::clone(&shared), cluster, frames));
        Ok(Self(Link::Socket(Arc::new(Handle { shared, token, round_trip }))))
    }

    pub(crate) fn addr(&self) -> &Addr {
        match &self.0 {
            Link::Socket(handle) => &handle.shared.addr,
            Link::Local(local) => &local.addr,
        }
    }

    /// Returns the node that accepted the connection.
    pub(crate) fn node(&self) -> NodeId {
        match &self.0 {
            Link::Socket(handle) => handle.shared.welcome.node,
            Link::Local(local) => local.node,
        }
    }

    fn socket(&self) -> Option<&Handle> {
        match &self.0 {
            Link::Socket(handle) => Some(handle),
            Link::Local(_) => None,
        }
    }

    pub(crate) fn token(&self) -> Option<&Secret> {
        self.socket()?.token.as_ref()
    }

    pub(crate) fn is_broken(&self) -> bool {
        match &self.0 {
            Link::Socket(handle) => handle.shared.is_broken(),
            Link::Local(local) => local.is_broken(),
        }
    }

    /// Returns whether no request waits for a socket.
    pub(crate) fn is_idle(&self) -> bool {
        self.socket().is_none_or(|handle| handle.shared.is_idle())
    }

    /// Pings the node, and returns whether there is no response one round trip after `until`.
    pub(crate) async fn ping_times_out(&self, until: Moment) -> bool {
        let Some(handle) = self.socket() else { return false };
        let (ping, until) = (Arc::new(Request::Ping), until.after(handle.round_trip));
        !matches!(
            handle.request(&ping, Route::Direct, until, until).await,
            RequestOutcome::Response(_)
        )
    }

    /// Closes the socket and fails the requests that wait for it.
    pub(crate) fn close(&self) {
        if let Some(handle) = self.socket() {
            handle.shared.close_with_error("closed by the client");
        }
    }

    /// Acquires a permit, sends a request, and waits for the response until `until`. While a large
    /// frame is in transit, the wait may last until `deadline`. Safe to cancel.
    pub(crate) fn request(
        &self,
        request: &Arc<Request>,
        route: Route,
        until: Moment,
        deadline: Moment,
    ) -> impl Future<Output = RequestOutcome> {
        match &self.0 {
            Link::Socket(handle) => handle.request(request, route, until, deadline).left_future(),
            // Boxed, because every call copies its future and only a node's calls get here.
            Link::Local(local) => Box::pin(local.request(request, until)).right_future(),
        }
    }
}

fn rejection_error(addr: &Addr, refusal: Refusal, token: Option<Secret>) -> DialError {
    let why = format!("connection rejected: {}: {}", refusal.code, refusal.message);
    let kind = if refusal.code == Code::Unauthenticated {
        DialErrorKind::Unauthenticated { refusal: Box::new(refusal), token }
    } else if refusal.is_retryable() {
        DialErrorKind::Busy
    } else {
        DialErrorKind::Incompatible
    };
    DialError::new(addr, kind, why)
}

/// Fails if the node belongs to another cluster. An early `HELLO` has no cluster id.
fn record_welcome(
    cluster: &Mutex<Cluster>,
    addr: &Addr,
    welcome: &Welcome,
) -> Result<(), DialError> {
    if cluster.lock().unwrap_or_else(PoisonError::into_inner).welcomed(addr, welcome) {
        return Ok(());
    }
    Err(DialError::new(addr, DialErrorKind::Incompatible, "the node belongs to another cluster"))
}

impl Handle {
    async fn request(
        &self,
        request: &Arc<Request>,
        route: Route,
        until: Moment,
        deadline: Moment,
    ) -> RequestOutcome {
        let shared = &self.shared;
        let (known, needed) = (shared.welcome.level_max, request.level());
        if needed > known {
            let remedy = match request.answered_by() {
                AnsweredBy::Leader => "choose another leader (raftq cluster transfer --to N)",
                AnsweredBy::Follower | AnsweredBy::Anybody => "list an upgraded node first",
            };
            let text = format!(
                "the node at {} runs an older raftq: this request {NEEDS_LEVEL} {needed}, but the \
                 node supports up to level {known}; upgrade it, or {remedy}. Inside a job, that \
                 address may be its worker's",
                shared.addr
            );
            let refusal = Refusal::new(Code::FailedPrecondition, text);
            return RequestOutcome::Response(Reply::Refused(refusal));
        }
        let without_token = without_exposed_token(request, &shared.socket);
        let request = without_token.as_ref().unwrap_or(request);
        let is_proposal = request.call().lane == Lane::Proposals;
        // A submit that will be merged waits for a permit too, so that it overtakes no other.
        let permit =
            if is_proposal { Some(shared.acquire_proposal_permit(until).await) } else { None };
        let may_merge = is_proposal && route == Route::Mergeable;
        let outcome = match may_merge.then(|| shared.try_merge_submit(request, until)).flatten() {
            Some(outcome) => {
                drop(permit);
                outcome
            }
            None => {
                match shared.acquire_in_flight_permit(until).await {
                    Some(true) => {}
                    Some(false) => return RequestOutcome::Lost(shared.not_sent_error()),
                    None => return RequestOutcome::TimedOut { was_sent: false },
                }
                // Do not await before `enqueue`: a cancellation there would leak the place.
                match shared.enqueue(request, route, until, deadline) {
                    Ok(outcome) => outcome,
                    Err(lost) => return RequestOutcome::Lost(lost),
                }
            }
        };
        match outcome.await {
            Ok(Outcome::Response(frame)) => shared
                .decode_reply(&frame)
                .map_or_else(RequestOutcome::Lost, RequestOutcome::Response),
            Ok(Outcome::Ended(asked)) => asked,
            Err(_canceled) => RequestOutcome::Lost(ConnectionLost {
                was_sent: true,
                why: "the connection ended".into(),
            }),
        }
    }
}

/// The receiving side of a connection.
struct Reader {
    stream: Stream,
    buffer: BytesMut,
    codec: FrameCodec,
}

impl Reader {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Frame>, FrameError>> {
        poll_frame(&self.stream, &mut self.buffer, &mut self.codec, context)
    }
}

/// Connects, sends `HELLO` and reads the response. Also returns the round trip.
async fn connect_and_handshake(
    addr: SocketAddr,
    hello: &Hello,
    tls: Option<(&Connector, &str)>,
) -> io::Result<(Reader, Greeting, Duration)> {
    let mut socket = stream::open(addr, tls).await?;
    #[cfg(any(target_os = "linux", target_os = "android"))]
    if let Err(error) =
        socket2::SockRef::from(socket.socket()).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)
    {
        log::debug!("cannot limit the unsent bytes for {addr}: {error}");
    }
    let _proof = local_auth_proof(socket.socket());
    let in_words = |error: io::Error| {
        let is_end = error.kind() == io::ErrorKind::UnexpectedEof;
        if is_end { io::Error::other(HANDSHAKE_CLOSED) } else { error }
    };
    // Never send a token to another host in plaintext.
    let is_read = !is_here(addr) && socket.plain().is_some();
    let token = hello.token.clone().filter(|_| !is_read);
    let hello = Hello { token, ..hello.clone() };
    let mut first = BytesMut::from(PREAMBLE.as_slice());
    FrameCodec::new(HELLO_BYTES_MAX)
        .encode(hello.to_frame(0), &mut first)
        .map_err(io::Error::other)?;
    // A node that rejects the client certificate sends an alert and closes the connection. The
    // write may then fail, but only the read reports the reason.
    let sent = clock::now();
    let written = socket.write_all(&first).await;
    let mut preamble = [0; PREAMBLE.len()];
    socket.read_exact(&mut preamble).await.and(written).map_err(in_words)?;
    if preamble != PREAMBLE {
        return Err(io::Error::other("the server at this address is not raftq"));
    }
    let codec = FrameCodec::new(HELLO_BYTES_MAX);
    let buffer = BytesMut::with_capacity(READ_BUFFER_BYTES);
    let mut frames = Reader { stream: socket, buffer, codec };
    let frame = poll_fn(|context| frames.poll_next(context)).await.map_err(io::Error::other)?;
    let frame = frame.ok_or_else(|| io::Error::other(HANDSHAKE_CLOSED))?;
    let greeting = Greeting::from_frame(&frame).map_err(io::Error::other)?;
    Ok((frames, greeting, clock::now().since(sent).min(ROUND_TRIP_MAX)))
}

/// Returns a call without its token, if `socket` would carry that to another host in plaintext.
fn without_exposed_token(request: &Request, socket: &Stream) -> Option<Arc<Request>> {
    let Request::Call(call) = request else { return None };
    let is_exposed = call.token.is_some() && !socket.plain()?.peer_addr().is_ok_and(is_here);
    is_exposed.then(|| Request::Call(Box::new(CallRequest { token: None, ..*call.clone() })).into())
}

/// Creates a local authentication proof. Keep the proof alive until the node has responded.
pub(crate) fn local_auth_proof(socket: &TcpStream) -> Option<Proof> {
    local_auth::create_uid_proof(socket.local_addr().ok()?, socket.peer_addr().ok()?)
}

/// Serves a connection until it closes.
async fn drive_connection(shared: Arc<Shared>, cluster: Arc<Mutex<Cluster>>, frames: Reader) {
    let mut driver = Driver {
        shared: Arc::clone(&shared),
        cluster,
        frames,
        received: Vec::new(),
        step_at: clock::now().after(SILENCE_STEP),
        silent_steps: 0,
        sending_until: Moment(0),
        is_parked: true,
        timer: None,
    };
    let why = poll_fn(|context| driver.poll_connection(context)).await;
    shared.close_with_error(&why);
}

/// The connection's task. The task reads responses and detects silence and timeouts. It also writes
/// queued requests.
struct Driver {
    shared: Arc<Shared>,
    cluster: Arc<Mutex<Cluster>>,
    frames: Reader,
    /// Frames read in this poll; at most [`FRAMES_PER_TURN`].
    received: Vec<Frame>,
    /// The end of the current silence interval. Any sign of life restarts the interval.
    step_at: Moment,
    silent_steps: u32,
    /// Until then, the last bytes of a slow upload or the response to them may be in transit.
    sending_until: Moment,
    /// The last check found no requests, so no timer runs until the next request.
    is_parked: bool,
    /// A deadline and its timer. All requests share this timer.
    timer: Option<(Moment, BoxFuture<'static, ()>)>,
}

impl Driver {
    /// Does all ready work. Completes with the reason when the connection ends.
    fn poll_connection(&mut self, context: &mut Context<'_>) -> Poll<String> {
        self.shared.register_task_waker(context.waker());
        let buffered = self.frames.buffer.len();
        let end = self.read_frames(context);
        if !self.received.is_empty() {
            self.reset_silence_timer();
            self.shared.record_frame_received();
            self.shared.deliver_responses(self.received.drain(..));
            if self.sending_until != Moment(0) && self.shared.is_idle() {
                self.sending_until = Moment(0);
            }
        } else if self.frames.buffer.len() != buffered {
            self.reset_silence_timer();
        }
        let end = end
            .or_else(|| self.poll_timers(context))
            .or_else(|| self.shared.write_until_blocked(context));
        if self.shared.take_write_progress_flag() {
            self.sending_until = clock::now().after(SILENCE_STEP.saturating_mul(SILENCE_STEPS_MAX));
            self.reset_silence_timer();
        }
        end.map_or(Poll::Pending, Poll::Ready)
    }

    fn reset_silence_timer(&mut self) {
        self.silent_steps = 0;
        self.step_at = clock::now().after(SILENCE_STEP);
    }

    /// Reads available frames into `received`. Returns the reason if the connection has ended.
    fn read_frames(&mut self, context: &mut Context<'_>) -> Option<String> {
        while let Poll::Ready(read) = self.frames.poll_next(context) {
            match read.transpose() {
                Some(Ok(frame)) if frame.kind == kind::REJECT => {
                    let reject = Reject::from_frame(&frame);
                    return Some(reject.map_or_else(|error| error.to_string(), |no| no.message));
                }
                Some(Ok(frame)) if frame.kind == kind::NODES => {
                    self.record_node_list(&frame);
                    // The frame shows that the node is alive, but is not a response to any request.
                    self.received.push(Frame { corr: 0, ..frame });
                }
                Some(Ok(frame)) => self.received.push(frame),
                Some(Err(error)) => return Some(error.to_string()),
                None => return Some("the node closed it".into()),
            }
            if self.received.len() == FRAMES_PER_TURN {
                context.waker().wake_by_ref();
                break;
            }
        }
        None
    }

    fn record_node_list(&self, frame: &Frame) {
        match Nodes::from_frame(frame) {
            Ok(Nodes { leader, nodes }) => {
                let mut cluster = self.cluster.lock().unwrap_or_else(PoisonError::into_inner);
                cluster.listed(self.shared.welcome.node, leader.as_ref(), &nodes);
            }
            Err(error) => log::debug!("from {}: {error}", self.shared.addr),
        }
    }

    /// Handles expired timers. Returns the reason if the node is considered dead.
    fn poll_timers(&mut self, context: &mut Context<'_>) -> Option<String> {
        loop {
            let next_check_at = self.shared.next_timeout_check_at()?;
            let timer = match self.timer.take().filter(|(end, _)| *end == next_check_at) {
                Some((_, timer)) => timer,
                None => clock::sleep_until(next_check_at).boxed(),
            };
            let (_, timer) = self.timer.insert((next_check_at, timer));
            if timer.poll_unpin(context).is_pending() {
                return None;
            }
            self.timer = None;
            let now = clock::now();
            if self.is_parked {
                // The time without requests does not count as silence.
                self.step_at = now.after(SILENCE_STEP);
                self.silent_steps = 0;
            } else if now >= self.step_at {
                self.step_at = now.after(SILENCE_STEP);
                if let Some(silence) = self.count_silence_and_check_timeout() {
                    return Some(silence);
                }
            }
            let is_in_transit = !self.frames.buffer.is_empty() || now < self.sending_until;
            self.is_parked =
                self.shared.expire_overdue_requests(now, self.step_at, is_in_transit).is_none();
        }
    }

    /// Counts one interval of silence if a response is outstanding. Returns an error message when
    /// the count reaches its limit.
    fn count_silence_and_check_timeout(&mut self) -> Option<String> {
        if self.shared.is_idle() {
            self.silent_steps = 0;
            return None;
        }
        self.silent_steps += 1;
        let allowed = u64::from(SILENCE_STEPS_MAX)
            .saturating_add(self.shared.extra_silence_timeout_intervals());
        if u64::from(self.silent_steps) >= allowed {
            let silence = SILENCE_STEP.saturating_mul(self.silent_steps);
            return Some(format!("no response for {:.1} s", silence.as_secs_f64()));
        }
        if self.silent_steps == 1 {
            self.shared.enqueue_ping();
        }
        None
    }
}

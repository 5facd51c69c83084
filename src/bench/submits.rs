//! The load generator's protocol for raftq: single or batched submits.

use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio_util::codec::{Decoder, Encoder};

use crate::bench::cleanup::Block;
use crate::bench::load::{Line, Speech, Verdict};
use crate::client::connection::tls_failure;
use crate::jobs::access::Secret;
use crate::jobs::job::{Body, NewJob};
use crate::transport::local_auth;
use crate::transport::plaintext::{Duplex, is_here};
use crate::transport::tls::Connector;
use crate::types::QueueName;
use crate::wire::frame::{BODY_BYTES_MAX, Frame, FrameCodec, PREAMBLE};
use crate::wire::hello::Greeting;
use crate::wire::hello::Hello;
use crate::wire::message::{Code, Refusal, Reply, Request};

/// The queue of all benchmark jobs.
pub const QUEUE: &str = "bench";

/// Timeout for connecting and for the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates jobs of one size.
#[derive(Clone, Debug)]
struct JobFactory {
    ids: Arc<Block>,
    queue: QueueName,
    payload: Bytes,
}

impl JobFactory {
    fn new(payload_bytes: usize, ids: Arc<Block>) -> Self {
        // Random bytes cannot be compressed.
        let payload: Bytes = (0..payload_bytes).map(|_| fastrand::u8(..)).collect();
        Self { ids, queue: QueueName::new(QUEUE).unwrap_or_default(), payload }
    }

    fn new_job(&self) -> NewJob {
        let body = Body::Payload(self.payload.clone());
        NewJob::plain(self.ids.make(), self.queue.clone(), body)
    }
}

/// Submits on one connection.
#[derive(Debug)]
pub struct Submits {
    jobs: JobFactory,
    /// Jobs per request; 1 is a plain submit.
    batch: usize,
    /// Each slot's last request.
    requests: Vec<Request>,
    codec: FrameCodec,
}

impl Submits {
    /// Prepares `places` slots that each submit `batch` jobs per request.
    #[must_use]
    pub fn new(payload_bytes: usize, batch: usize, places: usize, ids: Arc<Block>) -> Self {
        Self {
            jobs: JobFactory::new(payload_bytes, ids),
            batch: batch.max(1),
            requests: vec![Request::Ping; places],
            codec: FrameCodec::new(BODY_BYTES_MAX),
        }
    }

    fn next_request(&self) -> Request {
        match self.batch {
            1 => Request::SubmitJob(self.jobs.new_job()),
            many => Request::SubmitBatch((0..many).map(|_| self.jobs.new_job()).collect()),
        }
    }
}

impl Speech for Submits {
    fn ask(&mut self, place: usize, again: bool, out: &mut BytesMut) {
        if !again {
            let request = self.next_request();
            if let Some(kept) = self.requests.get_mut(place) {
                *kept = request;
            }
        }
        let Some(request) = self.requests.get(place) else { return };
        let corr = u32::try_from(place + 1).unwrap_or(u32::MAX);
        if let Err(error) = self.codec.encode(request.to_frame(corr), out) {
            log::error!("a request does not fit into a frame: {error}");
        }
    }

    fn hear(&mut self, received: &mut BytesMut) -> Result<Option<(usize, Verdict)>, String> {
        let frame = self.codec.decode(received).map_err(|error| error.to_string())?;
        let Some(frame) = frame else { return Ok(None) };
        let place = (frame.corr as usize).checked_sub(1).ok_or("the node ended the session")?;
        let reply = Reply::from_frame(&frame).map_err(|error| error.to_string())?;
        #[expect(clippy::wildcard_enum_match_arm, reason = "a submit has no other responses")]
        let verdict = match reply {
            Reply::Submitted(_) => Verdict::Done(1),
            Reply::SubmittedBatch(results) => {
                let refused = results.iter().find_map(|result| result.as_ref().err());
                match refused {
                    Some(refusal) => classify_rejection(refusal),
                    None => Verdict::Done(u64::try_from(results.len()).unwrap_or(u64::MAX)),
                }
            }
            Reply::Refused(refusal) => classify_rejection(&refusal),
            other => return Err(format!("unexpected response to a submit: {other:?}")),
        };
        Ok(Some((place, verdict)))
    }
}

fn classify_rejection(refusal: &Refusal) -> Verdict {
    let code = refusal.code.as_str().to_owned();
    if refusal.code == Code::ResourceExhausted && !refusal.unknown {
        let pause = refusal.retry_after_ms.map(Duration::from_millis);
        return Verdict::Refused { code, pause };
    }
    Verdict::Failed(code)
}

/// The credentials and TLS settings for connecting to a node.
#[derive(Clone, Debug, Default)]
pub struct Access {
    pub token: Option<Secret>,
    pub tls: Option<Connector>,
}

/// Connects to a node and performs the handshake.
pub fn connect(
    addr: &str,
    speech: Submits,
    places: usize,
    access: &Access,
) -> Result<Line, String> {
    let wrong = |error: std::io::Error| {
        format!("{addr}: {}", tls_failure::describe_io_or_tls_error(&error, access.tls.is_some()))
    };
    let mut found = addr.to_socket_addrs().map_err(wrong)?;
    let found = found.next().ok_or_else(|| format!("{addr} has no address"))?;
    let connect = || {
        let socket = TcpStream::connect_timeout(&found, CONNECT_TIMEOUT)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(CONNECT_TIMEOUT))?;
        socket.set_write_timeout(Some(CONNECT_TIMEOUT))?;
        std::io::Result::Ok(socket)
    };
    let mut socket = connect().map_err(wrong)?;
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
    let own = socket.try_clone().map_err(wrong)?;
    let encrypted = access.tls.as_ref().map(|tls| (tls, tls.blocking(host, own)));
    let (mut stream, is_plain): (Box<dyn Duplex>, _) = match encrypted {
        Some((_, Ok(stream))) => (stream, false),
        Some((tls, Err(error))) if !tls.takes_plain(found, &error) => return Err(wrong(error)),
        Some(_) | None => {
            socket = connect().map_err(wrong)?;
            (Box::new(socket.try_clone().map_err(wrong)?), true)
        }
    };
    let client = socket.local_addr().map_err(wrong)?;
    let _proof = local_auth::create_uid_proof(client, found);
    let mut codec = FrameCodec::new(BODY_BYTES_MAX);
    let mut out = BytesMut::from(&PREAMBLE[..]);
    let hello = Hello::client(concat!("raftq bench/", env!("CARGO_PKG_VERSION")));
    let is_read = is_plain && !is_here(found);
    let hello = Hello { token: access.token.clone().filter(|_| !is_read), ..hello };
    codec.encode(hello.to_frame(1), &mut out).map_err(|error| error.to_string())?;
    stream.write_all(&out).map_err(wrong)?;
    let mut preamble = [0; PREAMBLE.len()];
    stream.read_exact(&mut preamble).map_err(wrong)?;
    let mut received = BytesMut::new();
    let frame = read_frame(&mut stream, &mut codec, &mut received)?;
    match Greeting::from_frame(&frame) {
        Ok(Greeting::Welcome(_)) => {}
        Ok(Greeting::Reject(reject)) => return Err(format!("{addr} rejected us: {reject:?}")),
        Err(error) => return Err(format!("{addr}: {error}")),
    }
    Ok(Line { socket, stream, received, speech: Box::new(speech), places })
}

fn read_frame(
    stream: &mut Box<dyn Duplex>,
    codec: &mut FrameCodec,
    received: &mut BytesMut,
) -> Result<Frame, String> {
    let mut chunk = [0; 4096];
    loop {
        if let Some(frame) = codec.decode(received).map_err(|error| error.to_string())? {
            return Ok(frame);
        }
        match stream.read(&mut chunk).map_err(|error| error.to_string())? {
            0 => return Err("the node closed the connection".into()),
            count => received.extend_from_slice(chunk.get(..count).unwrap_or_default()),
        }
    }
}

//! A blocking raftq client in one file. Section numbers (§) refer to `wire-spec.md`.
//!
//! ```no_run
//! let mut client = raftq_tiny::Client::new(&["127.0.0.1:7101", "127.0.0.1:7102"]);
//! let id = raftq_tiny::new_job_id();
//! client.submit(id, "default", raftq_tiny::Body::Command(&["echo", "hello"]))?;
//! assert_eq!(client.wait(id, std::time::Duration::from_secs(60))?.output, b"hello\n");
//! # Ok::<(), raftq_tiny::Error>(())
//! ```

use serde::{Deserialize, Serialize, de::DeserializeOwned as Response, de::IgnoredAny};
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant, UNIX_EPOCH};

const PREAMBLE: &[u8] = b"\xc1RJQ\r\n\x1a\n";
const HELLO: u8 = 0x01;
const BODY_BYTES_MAX: usize = 4 << 20;
/// A node that misses either timeout is frozen. A live node responds in 5.5 s plus `wait_ms` (§9).
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(7);
/// A later retry could run a job twice, because the cluster may have forgotten its id (§16).
const RETRY_FOR_MAX: Duration = Duration::from_secs(50);

type Result<T> = std::result::Result<T, Error>;

/// A client of one cluster. It keeps one connection, and sends one request at a time.
pub struct Client {
    /// The token to present. There is no TLS, so send it only to nodes on this host (§19).
    pub token: Option<String>,
    /// How long a request may start new tries: 50 s by default, which is also the maximum.
    pub retry_for: Duration,
    seeds: Vec<String>,
    leader: Option<String>,
    term: u64,
    stream: Option<TcpStream>,
}

impl Client {
    /// Creates a client that connects on first use. Panics unless there is at least one address.
    pub fn new(addrs: &[&str]) -> Self {
        assert!(!addrs.is_empty(), "a client needs the address of at least one node");
        let seeds = addrs.iter().map(|addr| addr.to_string()).collect();
        Self { token: None, retry_for: RETRY_FOR_MAX, seeds, leader: None, term: 0, stream: None }
    }

    /// Stores a job on a majority of the nodes. Repeating the id creates no second job (§16).
    pub fn submit(&mut self, id: JobId, queue: &str, body: Body) -> Result<()> {
        let response = self.call::<IgnoredAny>(0x11, &Request::SubmitJob { id, queue, body });
        response.map(drop).map_err(|error| Error { id: Some(id), ..error })
    }

    /// Returns the job's current state.
    pub fn get(&mut self, id: JobId) -> Result<Job> {
        self.call(0x13, &Request::GetJob { id })
    }

    /// Returns the job once it has finished, or its unfinished state after `timeout`.
    pub fn wait(&mut self, id: JobId, timeout: Duration) -> Result<Job> {
        let start = Instant::now();
        loop {
            let wait_ms = timeout.saturating_sub(start.elapsed()).as_millis().min(1000) as u64;
            let job: Job = self.call_one(0x15, &Request::WaitJobs { ids: [id], wait_ms })?;
            if wait_ms == 0 || !matches!(job.status.as_str(), "pending" | "running") {
                return Ok(job);
            }
        }
    }

    /// Cancels the job. The error is `FAILED_PRECONDITION` if it has completed or failed.
    pub fn cancel(&mut self, id: JobId) -> Result<()> {
        self.call_one::<IgnoredAny>(0x16, &Request::CancelJobs { ids: [id] }).map(drop)
    }

    /// Returns the leader's view of the cluster.
    pub fn cluster_status(&mut self) -> Result<ClusterStatus> {
        self.call(0x18, &Request::GetClusterStatus {})
    }

    /// Sends a request with a list of one id. Its response has one result per id (§10).
    fn call_one<T: Response>(&mut self, kind: u8, request: &Request) -> Result<T> {
        match self.call(kind, request)? {
            Results { results: [Item::Ok(value)] } => Ok(value),
            Results { results: [Item::Refused(error)] } => Err(error),
        }
    }

    /// Repeats the request, unchanged, until it succeeds, gets a final error or times out (§13).
    fn call<T: Response>(&mut self, kind: u8, request: &Request) -> Result<T> {
        let is_write = matches!(request, Request::SubmitJob { .. } | Request::CancelJobs { .. });
        let frame = encode(kind, 1, request)?; // Only one request is in flight, so its corr is 1.
        let deadline = Instant::now() + self.retry_for.min(RETRY_FOR_MAX);
        let (mut tries, mut unknown) = (0_usize, false);
        loop {
            let mut error = match self.try_once(kind, &frame) {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            tries += 1;
            // A later error does not undo an earlier try, so an unknown outcome stays unknown.
            unknown |= is_write && error.unknown;
            match error.name.as_str() {
                "NOT_LEADER" => self.move_on(error.leader.take()),
                "RESOURCE_EXHAUSTED" if self.stream.is_some() => {} // Back off at the same node.
                "RESOURCE_EXHAUSTED" | "UNAVAILABLE" | "DEADLINE_EXCEEDED" => self.move_on(None),
                "UNAUTHENTICATED" if tries < self.seeds.len() => self.move_on(None),
                "ALREADY_EXISTS" => return Err(error), // No try can have succeeded.
                _ if error.unknown => self.move_on(None),
                _ => return Err(Error { unknown, ..error }),
            }
            // The pause doubles from 20 ms to 1,280 ms. Jitter keeps clients from retrying in step.
            let half_ms: u64 = 5 << tries.min(7);
            let pause_ms = half_ms + getrandom::u64().unwrap_or(0) % half_ms;
            let pause = Duration::from_millis(pause_ms.max(error.retry_after_ms.unwrap_or(0)));
            if pause >= deadline.saturating_duration_since(Instant::now()) {
                return Err(Error { unknown, ..error });
            }
            std::thread::sleep(pause);
        }
    }

    /// Disconnects. The next try goes to `hint`, or to the next seed if that is missing or stale.
    fn move_on(&mut self, hint: Option<Leader>) {
        (self.stream, self.leader) = (None, None);
        match hint.filter(|hint| hint.term >= self.term) {
            Some(hint) => (self.leader, self.term) = (Some(hint.addr), hint.term),
            None => self.seeds.rotate_left(1),
        }
    }

    fn try_once<T: Response>(&mut self, kind: u8, frame: &[u8]) -> Result<T> {
        let addr = self.leader.as_ref().unwrap_or(&self.seeds[0]);
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => self.stream.insert(connect(addr, self.token.as_deref())?),
        };
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let response = stream.write_all(frame).and_then(|()| receive(stream, kind, deadline));
        // Once a byte is sent, a missing response does not prove that the request failed (§9).
        response.map_err(|cause| Error { unknown: true, ..cause.into() })?
    }
}

/// Connects, sends the preamble and HELLO, and reads the preamble and the response (§8).
fn connect(addr: &str, token: Option<&str>) -> Result<TcpStream> {
    let dial = |addr| TcpStream::connect_timeout(&addr, HANDSHAKE_TIMEOUT).ok();
    let stream = addr.to_socket_addrs()?.find_map(dial);
    let mut stream = stream.ok_or_else(|| io::Error::other(format!("cannot connect to {addr}")))?;
    stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
    let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
    let hello = Request::Hello { version_min: 1, version_max: 1, role: "client", token };
    stream.write_all(&[PREAMBLE, &encode(HELLO, 0, &hello)?].concat())?;
    if read(&stream, PREAMBLE.len(), deadline)? != PREAMBLE {
        return Err(io::Error::other(format!("{addr} is not a raftq node")).into());
    }
    receive::<IgnoredAny>(&stream, HELLO, deadline)?.map(|_welcome| stream)
}

/// Builds a frame: length (u32), kind, flags, group (u16), corr (u32), CRC (u32) and body (§6).
fn encode(kind: u8, corr: u32, request: &Request) -> Result<Vec<u8>> {
    let body = rmp_serde::to_vec_named(request).map_err(io::Error::other)?;
    if body.len() > BODY_BYTES_MAX {
        let (name, message) = ("INVALID_ARGUMENT".into(), "the request is too large".into());
        return Err(Error { name, message, ..Error::default() });
    }
    let header = [(body.len() as u32).to_be_bytes(), [kind, 0, 0, 0], corr.to_be_bytes()].concat();
    let crc = crc32fast::hash(&[header.as_slice(), &body].concat());
    Ok([header.as_slice(), &crc.to_be_bytes(), &body].concat())
}

/// Reads the response to a frame of kind `sent`. The outer error means that the connection broke.
fn receive<T: Response>(stream: &TcpStream, sent: u8, deadline: Instant) -> io::Result<Result<T>> {
    loop {
        let header = read(stream, 16, deadline)?;
        let word = |at: usize| u32::from_be_bytes(std::array::from_fn(|i| header[at + i]));
        let (length, kind, flags, corr, crc) = (word(0), header[4], header[5], word(8), word(12));
        let body = read(stream, length as usize, deadline)?;
        if crc != crc32fast::hash(&[&header[..12], &body].concat()) {
            return Err(io::Error::other("the response has a wrong checksum"));
        }
        let response = match (flags, corr, kind) {
            (0, 0, 0x02) if sent == HELLO => rmp_serde::from_slice(&body).map(Ok), // WELCOME
            (0, 0, 0x03) if sent == HELLO => rmp_serde::from_slice(&body).map(Err), // REJECT
            (0, 1, 0x80) => rmp_serde::from_slice(&body).map(Err),                 // REFUSED
            (0, 1, _) if kind == sent | 0x80 => rmp_serde::from_slice(&body).map(Ok),
            (1, _, _) => continue, // The flag IGNORABLE marks a notification.
            _ => return Err(io::Error::other(format!("unexpected frame of kind {kind:#04x}"))),
        };
        return response.map_err(io::Error::other);
    }
}

/// Reads exactly `length` bytes, and fails at the deadline however slowly they arrive.
fn read(mut stream: &TcpStream, length: usize, deadline: Instant) -> io::Result<Vec<u8>> {
    if length > BODY_BYTES_MAX {
        return Err(io::Error::other("the response is too large"));
    }
    let (mut bytes, mut filled) = (vec![0; length], 0);
    while filled < length {
        let left = deadline.checked_duration_since(Instant::now());
        stream.set_read_timeout(Some(left.ok_or(io::ErrorKind::TimedOut)?))?;
        match stream.read(&mut bytes[filled..])? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => filled += count,
        }
    }
    Ok(bytes)
}

/// The body of a request is a MessagePack map of these fields (§8, §11).
#[derive(Serialize)]
#[serde(untagged)]
enum Request<'a> {
    Hello { version_min: u32, version_max: u32, role: &'a str, token: Option<&'a str> },
    SubmitJob { id: JobId, queue: &'a str, body: Body<'a> },
    GetJob { id: JobId },
    WaitJobs { ids: [JobId; 1], wait_ms: u64 },
    CancelJobs { ids: [JobId; 1] },
    GetClusterStatus {},
}

/// A program with its arguments, which a node runs, or bytes for a worker of the job's queue.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Body<'a> {
    Command(&'a [&'a str]),
    Payload(#[serde(with = "serde_bytes")] &'a [u8]),
}

/// 48 bits of milliseconds since the Unix epoch, then 80 random bits (§16).
pub type JobId = serde_bytes::ByteArray<16>;

/// Generates the id for one job. Panics if the system has no source of randomness.
pub fn new_job_id() -> JobId {
    let mut id = (UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() << 80).to_be_bytes();
    getrandom::fill(&mut id[6..]).expect("a source of randomness");
    id.into()
}

/// A job's `status` is `pending`, `running`, `completed`, `failed` or `cancelled`.
#[derive(Debug, Deserialize)]
pub struct Job {
    pub status: String,
    pub exit_code: Option<i32>,
    #[serde(with = "serde_bytes")]
    pub output: Vec<u8>,
    pub output_cut: bool,
    pub error: Option<String>,
}

#[derive(Debug, Deserialize)]
pub struct ClusterStatus {
    pub leader: Option<u64>,
    pub nodes: Vec<Node>,
}

#[derive(Debug, Deserialize)]
pub struct Node {
    pub id: u64,
    pub is_alive: bool,
}

/// The error of a request's last try (§10). A network failure has the name `UNAVAILABLE`.
#[derive(Debug, Default, Deserialize, thiserror::Error)]
#[error("{name}: {message}{}", if self.unknown { " (the outcome is unknown)" } else { "" })]
#[serde(default)]
pub struct Error {
    pub name: String,
    pub message: String,
    /// The write may have taken effect, or still may. Otherwise it has not, and never will.
    pub unknown: bool,
    /// The job of a failed submit.
    pub id: Option<JobId>,
    retry_after_ms: Option<u64>,
    leader: Option<Leader>,
}

impl From<io::Error> for Error {
    fn from(cause: io::Error) -> Self {
        Self { name: "UNAVAILABLE".into(), message: cause.to_string(), ..Self::default() }
    }
}

#[derive(Debug, Deserialize)]
struct Leader {
    addr: String,
    term: u64,
}

#[derive(Deserialize)]
struct Results<T> {
    results: [Item<T>; 1],
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Item<T> {
    Ok(T),
    Refused(Error),
}

//! Makes one request as a given caller, through frames, text or HTTP, and classifies the response.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixListener;
use std::time::Duration;

use bytes::BytesMut;
use raftq::client::job::new_id;
use raftq::jobs::access::Secret;
use raftq::jobs::job::{Body, NewJob};
use raftq::types::QueueName;
use raftq::wire::frame::{BODY_BYTES_MAX, Frame, FrameCodec, PREAMBLE};
use raftq::wire::hello::{Greeting, Hello, Reject};
use raftq::wire::message::{Code, Reply, Request};
use raftq::wire::reads::Consistency;
use rustix::process::{Uid, geteuid};
use tokio_util::codec::{Decoder, Encoder};

use super::harness::{Cluster, until};
use super::local_auth::prove;

/// A uid that no user of a test host has.
pub const STRANGER: u32 = 64_124;

/// How long a probe waits. A write without a quorum counts as unavailable after it.
const TIMEOUT: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Data was returned, or the write was accepted.
    Allowed,
    /// Authenticated, and redirected to the leader.
    Redirected,
    Unauthenticated,
    Denied,
    /// A retryable error, or no response.
    Unavailable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    FrameRead,
    FrameWrite,
    Text,
    HttpRead,
    HttpWrite,
    Metrics,
    Backup,
}

impl Probe {
    pub const ALL: [Self; 7] = [
        Self::FrameRead,
        Self::FrameWrite,
        Self::Text,
        Self::HttpRead,
        Self::HttpWrite,
        Self::Metrics,
        Self::Backup,
    ];

    pub fn is_write(self) -> bool {
        matches!(self, Self::FrameWrite | Self::HttpWrite)
    }
}

/// The identity behind a request. Its writes go to the queue with the same name.
#[derive(Clone, Debug)]
pub struct Caller {
    pub name: &'static str,
    pub token: Option<String>,
    /// Connects as [`STRANGER`], which only root can do.
    pub is_stranger: bool,
}

pub fn is_root() -> bool {
    geteuid().is_root()
}

/// Adds a token, and returns it.
pub fn add_token(cluster: &Cluster, name: &str, flags: &[&str]) -> String {
    cluster.ok(&[&["token", "add", name], flags].concat()).trim().to_owned()
}

pub fn revoke(cluster: &Cluster, token: &str) {
    cluster.ok(&["token", "revoke", &token[3..11]]);
}

impl Caller {
    pub fn owner() -> Self {
        Self { name: "owner", token: None, is_stranger: false }
    }

    pub fn stranger() -> Self {
        Self { name: "stranger", token: None, is_stranger: true }
    }

    /// The node's own user with a token. The node must then apply only the token's rights.
    pub fn with(name: &'static str, token: &str) -> Self {
        Self { name, token: Some(token.into()), is_stranger: false }
    }

    /// Connects without local authentication, as `nc` does.
    pub fn connect(&self, addr: &str) -> io::Result<TcpStream> {
        Ok(self.connect_with_proof(addr)?.0)
    }

    /// Keep the proof until the node has responded.
    pub fn connect_with_proof(&self, addr: &str) -> io::Result<(TcpStream, Option<UnixListener>)> {
        let connect = || {
            if self.is_stranger {
                // Linux keeps credentials per thread, and a socket belongs to its creator.
                rustix::thread::set_thread_uid(Uid::from_raw(STRANGER)).unwrap();
            }
            TcpStream::connect(addr).map(|stream| (prove(&stream), stream))
        };
        let (proof, stream) = std::thread::scope(|scope| scope.spawn(connect).join().unwrap())?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok((stream, proof))
    }

    pub fn probe(&self, addr: &str, probe: Probe) -> Outcome {
        let body = format!(r#"{{"queue":"{}","payload":"x"}}"#, self.name);
        let http = |line, body| {
            self.http(addr, line, "", body).map(|(status, _)| outcome_of_status(status))
        };
        let outcome = match probe {
            Probe::FrameRead => {
                let read = Box::new(Request::ListWorkers);
                self.frame(addr, &Request::ReadAt { consistency: Consistency::Stale, read })
            }
            Probe::FrameWrite => self.frame(addr, &self.submit()),
            Probe::Text => self.text(addr),
            Probe::HttpRead => http("GET /api/v1/workers?consistency=stale", ""),
            Probe::HttpWrite => http("POST /api/v1/jobs", &body),
            Probe::Metrics => http("GET /metrics", ""),
            Probe::Backup => http("GET /api/v1/backup?consistency=stale", ""),
        };
        outcome.unwrap_or(Outcome::Unavailable)
    }

    pub fn submit(&self) -> Request {
        let queue = QueueName::new(self.name).unwrap();
        Request::SubmitJob(NewJob::plain(new_id(), queue, Body::Payload("x".into())))
    }

    /// Makes an HTTP request with extra header lines. Returns the status and the whole response.
    pub fn http(
        &self,
        addr: &str,
        line: &str,
        headers: &str,
        body: &str,
    ) -> io::Result<(u16, String)> {
        let token = self.token.iter().map(|token| format!("Authorization: Bearer {token}\r\n"));
        let request = format!(
            "{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}{}\
             Content-Length: {}\r\n\r\n{body}",
            token.collect::<String>(),
            body.len()
        );
        let response = self.exchange(addr, &request)?;
        let status = response.get(9..12).and_then(|status| status.parse().ok());
        Ok((status.ok_or(io::ErrorKind::UnexpectedEof)?, response))
    }

    /// Sends text and returns what arrives before the connection ends or times out.
    fn exchange(&self, addr: &str, request: &str) -> io::Result<String> {
        let (mut stream, _proof) = self.connect_with_proof(addr)?;
        stream.write_all(request.as_bytes())?;
        let mut response = Vec::new();
        let _partial_counts_too = stream.read_to_end(&mut response);
        Ok(String::from_utf8_lossy(&response).into_owned())
    }

    fn text(&self, addr: &str) -> io::Result<Outcome> {
        let (stream, _proof) = self.connect_with_proof(addr)?;
        let mut lines = io::BufRead::lines(io::BufReader::new(&stream));
        // Send one command at a time, because a command after a failed `auth` would have no token.
        let auth = self.token.iter().map(|token| format!("auth {token}\n"));
        for command in auth.chain(["workers\n".into()]) {
            (&stream).write_all(format!("{command}shell\n").as_bytes())?;
            for _ in ["command", "shell"] {
                let is_last = |line: &String| line.ends_with("OK") || line.contains("ERR ");
                let last = lines.by_ref().map_while(Result::ok).find(is_last);
                match last.ok_or(io::ErrorKind::UnexpectedEof)? {
                    line if line.contains("UNAUTHENTICATED") => {
                        return Ok(Outcome::Unauthenticated);
                    }
                    line if line.contains("PERMISSION_DENIED") => return Ok(Outcome::Denied),
                    line if line.contains("ERR ") => return Ok(Outcome::Unavailable),
                    _ok => {}
                }
            }
        }
        Ok(Outcome::Allowed)
    }

    pub fn frame(&self, addr: &str, request: &Request) -> io::Result<Outcome> {
        let token = self.token.as_deref().map(Secret::new);
        let (stream, _proof) = self.connect_with_proof(addr)?;
        let mut connection = Connection::new(stream);
        if let Err(code) = connection.greet(&Hello { token, ..Hello::client("a test") })? {
            return Ok(outcome_of_code(code));
        }
        connection.send(&request.to_frame(1))?;
        connection.outcome()
    }
}

/// A connection that carries frames.
pub struct Connection {
    stream: TcpStream,
    received: BytesMut,
}

impl Connection {
    pub fn new(stream: TcpStream) -> Self {
        Self { stream, received: BytesMut::new() }
    }

    /// Performs the handshake. The inner error is the code of a rejection.
    pub fn greet(&mut self, hello: &Hello) -> io::Result<Result<(), Code>> {
        self.stream.write_all(&PREAMBLE)?;
        self.send(&hello.to_frame(0))?;
        self.stream.read_exact(&mut [0; PREAMBLE.len()])?;
        Ok(match Greeting::from_frame(&self.receive()?).unwrap() {
            Greeting::Welcome(_) => Ok(()),
            Greeting::Reject(reject) => Err(reject.code),
        })
    }

    /// Closes the sending side, as `nc -N` does.
    pub fn half_close(&self) {
        self.stream.shutdown(std::net::Shutdown::Write).unwrap();
    }

    /// Returns whether the node has closed the connection within the timeout.
    pub fn is_closed(&mut self) -> bool {
        self.receive().is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock)
    }

    pub fn send(&mut self, frame: &Frame) -> io::Result<()> {
        let mut bytes = BytesMut::new();
        FrameCodec::new(BODY_BYTES_MAX).encode(frame, &mut bytes).unwrap();
        self.stream.write_all(&bytes)
    }

    fn receive(&mut self) -> io::Result<Frame> {
        loop {
            if let Some(frame) = FrameCodec::new(BODY_BYTES_MAX).decode(&mut self.received).unwrap()
            {
                return Ok(frame);
            }
            let mut chunk = [0; 4096];
            match self.stream.read(&mut chunk)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => self.received.extend_from_slice(&chunk[..count]),
            }
        }
    }

    /// Classifies the next response, and skips notifications.
    pub fn outcome(&mut self) -> io::Result<Outcome> {
        Ok(self.error_code()?.map_or(Outcome::Allowed, outcome_of_code))
    }

    /// Returns the next response's error code, or `None` for a success. Skips notifications.
    pub fn error_code(&mut self) -> io::Result<Option<Code>> {
        loop {
            let frame = self.receive()?;
            match (Reply::from_frame(&frame), Reject::from_frame(&frame)) {
                (Ok(Reply::Refused(refusal)), _) => return Ok(Some(refusal.code)),
                (Ok(_), _) => return Ok(None),
                (_, Ok(reject)) => return Ok(Some(reject.code)),
                (Err(_), Err(_)) => {}
            }
        }
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "any other code fails the test")]
fn outcome_of_code(code: Code) -> Outcome {
    match code {
        Code::NotLeader => Outcome::Redirected,
        Code::Unauthenticated => Outcome::Unauthenticated,
        Code::PermissionDenied => Outcome::Denied,
        Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted => {
            Outcome::Unavailable
        }
        other => panic!("unexpected {other:?}"),
    }
}

fn outcome_of_status(status: u16) -> Outcome {
    match status {
        200 | 201 => Outcome::Allowed,
        401 => Outcome::Unauthenticated,
        403 => Outcome::Denied,
        429 | 503 | 504 => Outcome::Unavailable,
        other => panic!("unexpected status {other}"),
    }
}

/// Waits until a node responds to its own user, which needs no replicated state.
pub fn wait_listening(cluster: &Cluster, id: usize) {
    until("the owner gets in", || {
        (Caller::owner().probe(cluster.addr(id), Probe::Metrics) == Outcome::Allowed).then_some(())
    });
}

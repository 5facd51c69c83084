//! Raw connections that send arbitrary bytes to a real node.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use raftq::wire::frame::{BODY_BYTES_MAX, Frame, FrameCodec, PREAMBLE};
use raftq::wire::hello::Greeting;
use raftq::wire::hello::{Hello, Welcome};
use raftq::wire::message::Reply;
use tokio_util::codec::{Decoder, Encoder};

use super::local_auth::prove;

/// A deadline that only a failing test reaches.
pub const LONG: Duration = Duration::from_secs(60);

#[expect(clippy::disallowed_methods, reason = "the clock of the tests")]
pub fn now() -> Instant {
    Instant::now()
}

pub fn dial(addr: &str) -> TcpStream {
    let stream = TcpStream::connect(addr).expect("the node listens");
    stream.set_read_timeout(Some(LONG)).expect("a timeout");
    stream.set_write_timeout(Some(LONG)).expect("a timeout");
    stream.set_nodelay(true).expect("no delay");
    stream
}

pub fn encoded(frame: &Frame) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    FrameCodec::new(usize::MAX).encode(frame, &mut bytes).expect("it fits");
    bytes.to_vec()
}

/// Encodes the preamble and a hello.
pub fn opening(hello: &Hello) -> Vec<u8> {
    [&PREAMBLE[..], &encoded(&hello.to_frame(1))].concat()
}

/// A connection after its handshake.
pub struct RawConnection {
    pub stream: TcpStream,
    received: BytesMut,
    pub welcome: Welcome,
}

impl RawConnection {
    pub fn new(addr: &str, hello: &Hello) -> Self {
        let mut stream = dial(addr);
        let _proof = prove(&stream);
        stream.write_all(&opening(hello)).expect("the node reads");
        let mut preamble = [0; PREAMBLE.len()];
        stream.read_exact(&mut preamble).expect("the node answers");
        let mut received = BytesMut::new();
        let frame = next(&mut stream, &mut received).expect("an answer");
        match Greeting::from_frame(&frame) {
            Ok(Greeting::Welcome(welcome)) => Self { stream, received, welcome },
            other => panic!("{addr}: not welcome: {other:?}"),
        }
    }

    pub fn client(addr: &str) -> Self {
        Self::new(addr, &Hello::client("an attacker"))
    }

    /// Waits for the next reply, or returns `None` if the connection is closed.
    pub fn reply(&mut self) -> Option<(u32, Reply)> {
        let frame = next(&mut self.stream, &mut self.received)?;
        Some((frame.corr, Reply::from_frame(&frame).expect("a reply")))
    }
}

fn next(stream: &mut TcpStream, received: &mut BytesMut) -> Option<Frame> {
    let mut chunk = [0; 64 << 10];
    loop {
        let mut codec = FrameCodec::new(BODY_BYTES_MAX);
        if let Some(frame) = codec.decode(received).expect("frames of a node are whole") {
            return Some(frame);
        }
        match stream.read(&mut chunk).expect("the node answers in time") {
            0 => return None,
            count => received.extend_from_slice(&chunk[..count]),
        }
    }
}

/// The margin that a busy machine may add to a node's deadline. These tests check only that a
/// connection is closed. `tests/system/net` checks the deadlines.
const SLACK: Duration = Duration::from_secs(10);

/// Reads until the connection closes, which must happen within `patience` after `since`.
pub fn ends_within(stream: &mut TcpStream, what: &str, since: Instant, patience: Duration) {
    let ended = read_to_end_within(stream, since, patience);
    assert!(ended, "{what}: the connection was not closed within {:?}", patience + SLACK);
}

/// Like [`ends_within`], but returns whether the connection ended.
pub fn read_to_end_within(stream: &mut TcpStream, since: Instant, patience: Duration) -> bool {
    let patience = patience + SLACK;
    let mut dropped = [0; 64 << 10];
    loop {
        let left = patience.saturating_sub(since.elapsed()).max(Duration::from_millis(1));
        stream.set_read_timeout(Some(left)).expect("a timeout");
        match stream.read(&mut dropped) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                return false;
            }
            // A reset or a broken pipe also means that the connection is closed.
            Err(_) => return true,
        }
    }
}

/// Returns a frame with an arbitrary body and a valid checksum.
pub fn any_frame(kind: u8, flags: u8, group: u16, corr: u32, body: Vec<u8>) -> Frame {
    Frame { kind, flags, group, corr, body: Bytes::from(body) }
}

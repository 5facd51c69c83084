//! A minimal client, built from a socket and the codec, that sends exactly what a test specifies.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixListener;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use raftq::jobs::job::{Body, NewJob};
use raftq::raft::message::Message;
use raftq::types::{ClusterId, Index, JobId, Millis, NodeId, QueueName, Term};
use raftq::wire::frame::{BODY_BYTES_MAX, Frame, FrameCodec, PREAMBLE};
use raftq::wire::hello::{Greeting, Reject, VERSION};
use raftq::wire::hello::{Hello, PeerHello, Role, Welcome};
use raftq::wire::message::{Refusal, Reply, Request};
use raftq::wire::peer::PeerMessage;
use tokio_util::codec::{Decoder, Encoder};

use super::local_auth::prove;
use super::net_node::{LONG, PEERS_CRC, dir_of, now};

/// A node treats text that starts this long after the connection as typed by a person.
const TYPING_DELAY: Duration = Duration::from_millis(400);

pub struct Client {
    pub stream: TcpStream,
    received: BytesMut,
    /// Kept until the node has responded to the hello.
    proof: Option<UnixListener>,
}

pub fn connect(addr: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(LONG)).unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

/// Sends bytes, and returns everything received until the connection is closed or reset.
pub fn exchange(addr: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let started = now();
    let mut stream = connect(addr);
    // The node may close the connection before it has read everything.
    let _unread = stream.write_all(bytes).is_err();
    if bytes.first() != PREAMBLE.first() {
        end_input_after_stall(&stream, started);
    }
    read_until_closed(&mut stream)
}

/// Closes the write half if this thread has stalled since `started`, a time before it connected.
/// Otherwise the node may wait minutes for more typed lines.
pub fn end_input_after_stall(stream: &TcpStream, started: Instant) {
    if started.elapsed() >= TYPING_DELAY {
        let _closed = stream.shutdown(Shutdown::Write).is_err();
    }
}

/// Reads until the connection is closed or reset.
pub fn read_until_closed(stream: &mut TcpStream) -> Vec<u8> {
    let mut all = Vec::new();
    match stream.read_to_end(&mut all) {
        Ok(_) => {}
        Err(error) if error.kind() == ErrorKind::ConnectionReset => {}
        Err(error) => panic!("the connection did not end: {error}; got {all:?}"),
    }
    all
}

pub fn encoded(frame: &Frame) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    FrameCodec::new(BODY_BYTES_MAX).encode(frame, &mut bytes).unwrap();
    bytes.to_vec()
}

impl Client {
    /// Connects, and sends the preamble and a hello.
    pub fn greeting(addr: SocketAddr, hello: &Hello) -> Self {
        let stream = connect(addr);
        let mut client = Self { proof: prove(&stream), stream, received: BytesMut::new() };
        let mut first = PREAMBLE.to_vec();
        first.extend(encoded(&hello.to_frame(1)));
        client.stream.write_all(&first).unwrap();
        client
    }

    /// Completes the handshake as a client.
    pub fn connect(addr: SocketAddr) -> Self {
        let mut client = Self::greeting(addr, &Hello::client("a test"));
        assert!(matches!(client.read_greeting(), Greeting::Welcome(_)));
        client
    }

    /// Completes the handshake as a peer.
    pub fn peer(addr: SocketAddr, from: u64, to: u64, role: Role) -> Self {
        let mut client = Self::greeting(addr, &peer_hello(from, to, role));
        assert!(matches!(client.read_greeting(), Greeting::Welcome(_)));
        client
    }

    /// Accepts the next connection as node `id` would, and also returns the caller's role.
    pub fn accept(listener: &TcpListener, id: u64) -> (Self, Role) {
        let (stream, _) = listener.accept().unwrap();
        stream.set_read_timeout(Some(LONG)).unwrap();
        let mut client = Self { stream, received: BytesMut::new(), proof: None };
        let mut preamble = [0; PREAMBLE.len()];
        client.stream.read_exact(&mut preamble).unwrap();
        let hello = Hello::from_frame(&client.frame().expect("a hello")).unwrap();
        let welcome = Welcome {
            version: VERSION,
            cluster: ClusterId::default(),
            node: NodeId(id),
            dir: dir_of(id),
            leader: None,
            nodes: Vec::new(),
            frame_bytes_max: 4 << 20,
            in_flight_max: 1,
            level: raftq::types::Level::FIRST,
            level_max: raftq::types::Level::NEWEST,
            log: None,
        };
        client.stream.write_all(&PREAMBLE).unwrap();
        client.send_frame(&welcome.to_frame(0));
        (client, hello.role)
    }

    /// Reads the preamble and the response to the hello.
    pub fn read_greeting(&mut self) -> Greeting {
        let mut preamble = [0; PREAMBLE.len()];
        self.stream.read_exact(&mut preamble).unwrap();
        self.proof = None;
        assert_eq!(preamble, PREAMBLE);
        Greeting::from_frame(&self.frame().expect("an answer")).unwrap()
    }

    /// Reads the rejection of the hello, and checks that the connection then closes.
    pub fn rejected(mut self) -> Reject {
        let Greeting::Reject(reject) = self.read_greeting() else { panic!("it was welcome") };
        assert_eq!(self.frame(), None, "a rejection is the last word");
        reject
    }

    pub fn send(&mut self, corr: u32, request: &Request) {
        self.stream.write_all(&encoded(&request.to_frame(corr))).unwrap();
    }

    pub fn send_frame(&mut self, frame: &Frame) {
        self.stream.write_all(&encoded(frame)).unwrap();
    }

    /// Reads the next frame, or returns `None` if the connection is closed.
    pub fn frame(&mut self) -> Option<Frame> {
        let mut codec = FrameCodec::new(BODY_BYTES_MAX);
        loop {
            if let Some(frame) = codec.decode(&mut self.received).unwrap() {
                return Some(frame);
            }
            let mut chunk = [0; 64 << 10];
            match self.stream.read(&mut chunk) {
                Ok(0) => return None,
                Ok(count) => self.received.extend_from_slice(&chunk[..count]),
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return None,
                Err(error) => panic!("no frame came: {error}"),
            }
        }
    }

    pub fn reply(&mut self) -> (u32, Reply) {
        let frame = self.frame().expect("a reply");
        (frame.corr, Reply::from_frame(&frame).unwrap())
    }

    pub fn refusal(&mut self) -> (u32, Refusal) {
        match self.reply() {
            (corr, Reply::Refused(refusal)) => (corr, refusal),
            (corr, reply) => panic!("{corr} was answered {reply:?}"),
        }
    }

    /// Checks that the connection works and that no other response was pending.
    pub fn ping(&mut self) {
        self.send(u32::MAX, &Request::Ping);
        assert_eq!(self.reply(), (u32::MAX, Reply::Pong));
    }

    pub fn close_sending(&self) {
        self.stream.shutdown(Shutdown::Write).unwrap();
    }
}

pub fn peer_hello(from: u64, to: u64, role: Role) -> Hello {
    let peer = PeerHello {
        node: NodeId(from),
        dir: dir_of(from),
        expects: NodeId(to),
        peers_crc: PEERS_CRC,
        short_of_memory: false,
        level_max: raftq::types::Level::NEWEST,
        addr: None,
        dialled: None,
    };
    Hello { role, peer: Some(peer), ..Hello::client("a test's node") }
}

pub fn job(number: u32) -> NewJob {
    NewJob {
        id: JobId::new(Millis(1_700_000_000_000), u128::from(number)),
        queue: QueueName::default(),
        body: Body::Command(vec!["true".into()]),
        options: None,
    }
}

pub fn payload(number: u32, bytes: usize) -> NewJob {
    NewJob { body: Body::Payload(Bytes::from(vec![7; bytes])), ..job(number) }
}

/// Returns an `AppendEntries` message without entries.
pub fn raft_heartbeat() -> PeerMessage {
    PeerMessage {
        group: 0,
        wall_ms: Millis(5),
        applied_index: Index(6),
        digests: Vec::new(),
        message: Message::AppendEntries {
            term: Term(1),
            prev_index: Index(7),
            prev_term: Term(1),
            entries: Vec::new(),
            commit_index: Index(7),
            session: 1,
            round: 2,
        },
    }
}

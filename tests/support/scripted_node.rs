//! A fake node, built from a listener and the codec, that responds as a test's script specifies.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use bytes::BytesMut;
use raftq::types::{ClusterId, DirId, NodeId, Term};
use raftq::wire::frame::{BODY_BYTES_MAX, Frame, FrameCodec, PREAMBLE};
use raftq::wire::hello::Reject;
use raftq::wire::hello::{Hello, Welcome};
use raftq::wire::message::{LeaderHint, Refusal, Reply, Request, Submitted};
use tokio_util::codec::{Decoder, Encoder};

/// A deadline that only a failing test reaches.
pub const LONG: Duration = Duration::from_secs(20);

pub const CLUSTER: ClusterId = ClusterId([0xc1; 16]);

/// One connection, as the script sees it. Clones share the connection.
#[derive(Clone)]
pub struct ScriptedConnection {
    stream: Arc<Mutex<TcpStream>>,
    /// The zero-based sequence number of this connection.
    pub number: usize,
}

impl ScriptedConnection {
    pub fn reply(&self, corr: u32, reply: Reply) {
        self.write(&encoded(&reply.to_frame(corr)));
    }

    pub fn write(&self, bytes: &[u8]) {
        // The client may have disconnected.
        let _gone = self.stream.lock().unwrap().write_all(bytes).is_err();
    }

    pub fn close(&self) {
        let _closed = self.stream.lock().unwrap().shutdown(Shutdown::Both).is_err();
    }
}

/// A handler for the node's requests.
pub type Script = Box<dyn FnMut(&ScriptedConnection, u32, Request) + Send>;

/// A node that is bound to an address but is not serving yet.
pub struct Node {
    listener: TcpListener,
    pub addr: String,
    pub welcome: Welcome,
    /// If set, the node sends this rejection instead of the welcome.
    pub reject: Option<Reject>,
}

/// What a serving node has received.
#[derive(Clone, Default)]
pub struct Received {
    connections: Arc<AtomicUsize>,
    hellos: Arc<Mutex<Vec<Hello>>>,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Received {
    pub fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }

    pub fn hellos(&self) -> Vec<Hello> {
        self.hellos.lock().unwrap().clone()
    }

    /// Returns the requests received, except pings.
    pub fn requests(&self) -> Vec<Request> {
        self.requests.lock().unwrap().clone()
    }
}

impl Node {
    pub fn bind() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let welcome = Welcome {
            version: 1,
            cluster: CLUSTER,
            node: NodeId(1),
            dir: DirId([0xd1; 16]),
            leader: None,
            nodes: vec![(NodeId(1), addr.clone())],
            frame_bytes_max: 4 << 20,
            in_flight_max: 4096,
            level: raftq::types::Level::FIRST,
            level_max: raftq::types::Level::NEWEST,
            log: None,
        };
        Self { listener, addr, welcome, reject: None }
    }

    /// Serves in the background. One script handles the requests of all connections in order of
    /// arrival. The node responds to pings automatically.
    pub fn serve(
        self,
        script: impl FnMut(&ScriptedConnection, u32, Request) + Send + 'static,
    ) -> Received {
        self.serve_pings(true, script)
    }

    /// Like `serve`, but ignores pings unless `pongs` is set.
    pub fn serve_pings(
        self,
        pongs: bool,
        script: impl FnMut(&ScriptedConnection, u32, Request) + Send + 'static,
    ) -> Received {
        self.serve_first(usize::MAX, pongs, script)
    }

    /// Greets one connection and then sends nothing on any connection, as a frozen node does.
    pub fn freeze_after_greeting(self) -> Received {
        self.serve_first(1, false, |_, _, _| {})
    }

    fn serve_first(
        self,
        greetings_max: usize,
        pongs: bool,
        script: impl FnMut(&ScriptedConnection, u32, Request) + Send + 'static,
    ) -> Received {
        let seen = Received::default();
        let script: Arc<Mutex<Script>> = Arc::new(Mutex::new(Box::new(script)));
        let told = seen.clone();
        thread::spawn(move || {
            let mut ignored = Vec::new();
            for stream in self.listener.incoming() {
                let number = told.connections.fetch_add(1, Ordering::SeqCst);
                if number >= greetings_max {
                    ignored.push(stream);
                    continue;
                }
                let (told, script) = (told.clone(), Arc::clone(&script));
                let greeting = match &self.reject {
                    Some(reject) => reject.to_frame(0),
                    None => self.welcome.to_frame(0),
                };
                thread::spawn(move || {
                    let stream = stream.unwrap();
                    serve_connection(stream, number, &greeting, pongs, &told, &script)
                });
            }
        });
        seen
    }
}

fn serve_connection(
    mut stream: TcpStream,
    number: usize,
    greeting: &Frame,
    pongs: bool,
    told: &Received,
    script: &Mutex<Script>,
) -> Option<()> {
    stream.set_nodelay(true).ok()?;
    let mut preamble = [0; PREAMBLE.len()];
    stream.read_exact(&mut preamble).ok()?;
    assert_eq!(preamble, PREAMBLE);
    let mut received = BytesMut::new();
    let hello = Hello::from_frame(&frame(&mut stream, &mut received)?).unwrap();
    told.hellos.lock().unwrap().push(hello);
    stream.write_all(&PREAMBLE).ok()?;
    stream.write_all(&encoded(greeting)).ok()?;
    let line =
        ScriptedConnection { stream: Arc::new(Mutex::new(stream.try_clone().ok()?)), number };
    loop {
        let frame = frame(&mut stream, &mut received)?;
        match Request::from_frame(&frame).unwrap() {
            Request::Ping if pongs => line.reply(frame.corr, Reply::Pong),
            Request::Ping => {}
            request => {
                told.requests.lock().unwrap().push(request.clone());
                (*script.lock().unwrap())(&line, frame.corr, request);
            }
        }
    }
}

fn frame(stream: &mut TcpStream, received: &mut BytesMut) -> Option<Frame> {
    let mut codec = FrameCodec::new(BODY_BYTES_MAX);
    let mut bytes = vec![0; 64 << 10];
    loop {
        if let Some(frame) = codec.decode(received).unwrap() {
            return Some(frame);
        }
        match stream.read(&mut bytes) {
            Ok(count) if count > 0 => received.extend_from_slice(bytes.get(..count)?),
            Ok(_) | Err(_) => return None,
        }
    }
}

pub fn encoded(frame: &Frame) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    FrameCodec::new(BODY_BYTES_MAX).encode(frame, &mut bytes).unwrap();
    bytes.to_vec()
}

pub fn hint(addr: &str, term: u64) -> LeaderHint {
    LeaderHint { id: NodeId(9), addr: addr.into(), term: Term(term) }
}

/// Accepts every submit.
pub fn accept_submits(line: &ScriptedConnection, corr: u32, request: Request) {
    match request {
        Request::SubmitJob(job) => {
            line.reply(
                corr,
                Reply::Submitted(Submitted { id: job.id, created: true, index: None }),
            );
        }
        Request::SubmitBatch(jobs) => {
            let taken =
                jobs.iter().map(|job| Ok(Submitted { id: job.id, created: true, index: None }));
            line.reply(corr, Reply::SubmittedBatch(taken.collect()));
        }
        other => line.reply(corr, Reply::Refused(Refusal::invalid(format!("not now: {other:?}")))),
    }
}

/// Returns an address on which nothing listens.
pub fn closed_addr() -> String {
    super::ports::free_addr()
}

/// Returns a listener that lets callers connect but never responds, and its address.
pub fn silent_listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    (listener, addr)
}

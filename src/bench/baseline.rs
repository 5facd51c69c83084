//! The benchmark baseline: a durable commit on a majority, without consensus, state or recovery.
//!
//! The leader writes all pending requests to its log with one `fdatasync`, while its followers do
//! the same. The leader responds once a majority has stored the requests. Rounds do not overlap.
//!
//! The log is a zero-filled ring, so a sync writes no metadata. Real logs also reuse their files. A
//! request is a 4-byte little-endian length followed by a body. Responses are 1 byte each, in
//! request order. Each batch to a follower starts with an 8-byte round number and a 4-byte length,
//! and the follower responds with the round number.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use crate::bench::cleanup::{Place, Traces};
use crate::bench::load::{Line, Speech, Verdict};
use crate::bench::local_cluster::end_with_stdin;
use crate::bench::stop::Stop;

const LOG_BYTES: u64 = 128 << 20;

/// Bytes per write while the log is zeroed.
const ZEROES_BYTES: usize = 1 << 20;

/// Bytes per read from a connection.
const CHUNK_BYTES: usize = 64 << 10;

const LOG_NAME: &str = "floor-log";

/// The prefix of the baseline's directories.
const DIR_PREFIX: &str = "raftq-floor";

/// Interval between checks for a stop signal during startup.
const STOP_CHECK_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };

/// A batch's round number and length.
const HEADER_BYTES: usize = 12;

struct Log {
    file: File,
    at: u64,
}

impl Log {
    fn create(dir: &Path) -> io::Result<Self> {
        let file = File::create(dir.join(LOG_NAME))?;
        let zeroes = vec![0; ZEROES_BYTES];
        for offset in (0..LOG_BYTES).step_by(ZEROES_BYTES) {
            file.write_all_at(&zeroes, offset)?;
        }
        file.sync_all()?;
        Ok(Self { file, at: 0 })
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = bytes.len() as u64;
        if self.at + length > LOG_BYTES {
            self.at = 0;
        }
        self.file.write_all_at(bytes, self.at)?;
        self.at += length;
        self.file.sync_data()
    }
}

/// The requests for the leader's next round.
#[derive(Default)]
struct PendingRequests {
    bytes: Vec<u8>,
    /// The number of pending responses on each connection.
    pending_responses: BTreeMap<u64, (Arc<TcpStream>, usize)>,
}

struct Shared<T> {
    value: Mutex<T>,
    changed: Condvar,
}

impl<T> Shared<T> {
    fn new(value: T) -> Arc<Self> {
        Arc::new(Self { value: Mutex::new(value), changed: Condvar::new() })
    }

    fn lock(&self) -> MutexGuard<'_, T> {
        self.value.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait_until(&self, ready: impl Fn(&T) -> bool) -> MutexGuard<'_, T> {
        let waited = self.changed.wait_while(self.lock(), |value| !ready(value));
        waited.unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs a baseline node. The node is the leader if `leads` lists followers, and is a follower
/// otherwise. The node prints its address and then `ready`. It exits when stdin or the leader's
/// connection closes.
pub fn node(dir: &Path, leads: Option<&[String]>) -> io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    print_line(&listener.local_addr()?.to_string())?;
    end_with_stdin()?;
    let log = Log::create(dir)?;
    print_line("ready")?;
    match leads {
        None => run_follower(&listener, log),
        Some(followers) => run_leader(&listener, log, followers),
    }
}

fn print_line(line: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{line}")?;
    out.flush()
}

/// A running baseline cluster. Dropping the group kills its processes and removes its files.
#[derive(Debug)]
pub struct Group {
    nodes: Vec<Child>,
    place: Place,
    leader: String,
}

impl Group {
    /// Starts the nodes with their logs in `dir`, and waits until they are ready.
    pub fn start(nodes: usize, dir: &Path, traces: &Traces, stop: &Stop) -> Result<Self, String> {
        let place = traces.place(dir, DIR_PREFIX)?;
        let mut group = Self { nodes: Vec::new(), place, leader: String::new() };
        let mut followers = Vec::new();
        for number in 1..nodes.max(1) {
            followers.push(group.start_node(number, None, stop)?);
        }
        group.leader = group.start_node(0, Some(&followers), stop)?;
        for node in &mut group.nodes {
            if read_stdout_line(node, stop)? != "ready" {
                return Err("a baseline node did not start".into());
            }
        }
        Ok(group)
    }

    fn start_node(
        &mut self,
        number: usize,
        leads: Option<&[String]>,
        stop: &Stop,
    ) -> Result<String, String> {
        let wrong = |error: io::Error| format!("cannot start the baseline: {error}");
        let dir = self.place.path().join(number.to_string());
        fs::create_dir_all(&dir).map_err(wrong)?;
        let program = std::env::current_exe().map_err(wrong)?;
        let mut command = Command::new(program);
        command.args(["bench", "floor-node", "--dir"]).arg(&dir);
        if let Some(followers) = leads {
            command.arg("--leads").arg(followers.join(","));
        }
        // A separate process group shields the child from Ctrl-C. The child exits when stdin
        // closes.
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        self.nodes.push(command.spawn().map_err(wrong)?);
        let node = self.nodes.last_mut().ok_or("no node")?;
        read_stdout_line(node, stop)
    }

    /// Returns the leader's address.
    #[must_use]
    pub fn addr(&self) -> &str {
        &self.leader
    }

    #[must_use]
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(Child::id).collect()
    }
}

/// Reads one line of a node's stdout. The read is unbuffered, so it does not consume later lines.
fn read_stdout_line(node: &mut Child, stop: &Stop) -> Result<String, String> {
    let out = node.stdout.as_mut().ok_or("a baseline node has no stdout")?;
    let mut line = Vec::new();
    let mut byte = [0];
    loop {
        loop {
            stop.check()?;
            let mut waits = [PollFd::new(&*out, PollFlags::IN)];
            match poll(&mut waits, Some(&STOP_CHECK_INTERVAL)) {
                Ok(0) | Err(Errno::INTR) => {}
                Ok(_) => break,
                Err(error) => return Err(error.to_string()),
            }
        }
        match out.read(&mut byte).map_err(|error| error.to_string())? {
            0 => return Err("a baseline node exited".into()),
            _ if byte == *b"\n" => return Ok(String::from_utf8_lossy(&line).into_owned()),
            _ => line.extend(byte),
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            if let Err(error) = node.kill().and_then(|()| node.wait()) {
                log::warn!("cannot stop a baseline node: {error}");
            }
        }
    }
}

fn run_follower(listener: &TcpListener, mut log: Log) -> io::Result<()> {
    let (stream, _leader) = listener.accept()?;
    stream.set_nodelay(true)?;
    let mut answers = stream.try_clone()?;
    let mut reader = BufReader::with_capacity(1 << 20, stream);
    let mut batch = Vec::new();
    loop {
        batch.clear();
        // Combine all received batches into one write.
        let number = loop {
            let mut head = [0; HEADER_BYTES];
            if reader.read_exact(&mut head).is_err() {
                return Ok(());
            }
            let mut head = &head[..];
            let (number, length) = (head.get_u64_le(), head.get_u32_le());
            let before = batch.len();
            batch.resize(before + length as usize, 0);
            reader.read_exact(batch.get_mut(before..).unwrap_or_default())?;
            let mut rest = reader.buffer();
            let is_whole = rest.len() >= HEADER_BYTES && {
                rest.advance(8);
                let length = rest.get_u32_le() as usize;
                rest.len() >= length
            };
            if !is_whole {
                break number;
            }
        };
        log.append(&batch)?;
        answers.write_all(&number.to_le_bytes())?;
    }
}

fn run_leader(listener: &TcpListener, log: Log, followers: &[String]) -> io::Result<()> {
    let held = Shared::new(vec![0; followers.len()]);
    let mut out = Vec::new();
    for (place, addr) in followers.iter().enumerate() {
        let stream = TcpStream::connect(addr)?;
        stream.set_nodelay(true)?;
        let (mut answers, held) = (stream.try_clone()?, Arc::clone(&held));
        out.push(stream);
        spawn_thread("acks", move || {
            let mut number = [0; 8];
            while answers.read_exact(&mut number).is_ok() {
                if let Some(held) = held.lock().get_mut(place) {
                    *held = u64::from_le_bytes(number);
                }
                held.changed.notify_one();
            }
        })?;
    }
    let waiting = Shared::new(PendingRequests::default());
    let taken = Arc::clone(&waiting);
    spawn_thread("rounds", move || {
        if let Err(error) = run_group_commit_loop(log, &taken, &held, &mut out) {
            log::error!("the baseline failed: {error}");
            std::process::exit(1);
        }
    })?;
    for (number, stream) in (0..).zip(listener.incoming()) {
        let stream = stream?;
        stream.set_nodelay(true)?;
        let waiting = Arc::clone(&waiting);
        spawn_thread("session", move || {
            if let Err(error) = serve_connection(number, stream, &waiting) {
                log::debug!("a session ended: {error}");
            }
        })?;
    }
    Ok(())
}

fn spawn_thread(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().name(name.into()).spawn(run).map(drop)
}

/// Writes and replicates pending requests in parallel, and responds once a majority has synced.
fn run_group_commit_loop(
    mut log: Log,
    waiting: &Shared<PendingRequests>,
    held: &Shared<Vec<u64>>,
    followers: &mut [TcpStream],
) -> io::Result<()> {
    // These followers and the leader form a majority.
    let needed = followers.len().div_ceil(2);
    for round in 1_u64.. {
        let PendingRequests { bytes, pending_responses } =
            std::mem::take(&mut *waiting.wait_until(|waiting| !waiting.bytes.is_empty()));
        let mut message = BytesMut::with_capacity(HEADER_BYTES + bytes.len());
        message.put_u64_le(round);
        message.put_u32_le(u32::try_from(bytes.len()).map_err(io::Error::other)?);
        message.put_slice(&bytes);
        for follower in &mut *followers {
            follower.write_all(&message)?;
        }
        log.append(&bytes)?;
        let enough =
            |held: &Vec<u64>| held.iter().filter(|number| **number >= round).count() >= needed;
        drop(held.wait_until(enough));
        for (stream, count) in pending_responses.into_values() {
            // A closed connection is not an error.
            let written = (&*stream).write_all(&vec![b'+'; count]);
            if let Err(error) = written {
                log::debug!("cannot send a response: {error}");
            }
        }
    }
    Ok(())
}

fn serve_connection(
    number: u64,
    mut stream: TcpStream,
    waiting: &Shared<PendingRequests>,
) -> io::Result<()> {
    let answers = Arc::new(stream.try_clone()?);
    let mut received = BytesMut::new();
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let count = stream.read(&mut chunk)?;
        if count == 0 {
            return Ok(());
        }
        received.extend_from_slice(chunk.get(..count).unwrap_or_default());
        let (mut whole, mut requests) = (0, 0);
        while let Some(mut rest) = received.get(whole..).filter(|rest| rest.len() >= 4) {
            let length = rest.get_u32_le() as usize;
            if rest.len() < length {
                break;
            }
            whole += 4 + length;
            requests += 1;
        }
        if requests > 0 {
            let mut value = waiting.lock();
            value.bytes.extend_from_slice(received.get(..whole).unwrap_or_default());
            let owed =
                value.pending_responses.entry(number).or_insert_with(|| (Arc::clone(&answers), 0));
            owed.1 += requests;
            drop(value);
            waiting.changed.notify_one();
            received.advance(whole);
        }
    }
}

/// Requests to the baseline on one connection.
#[derive(Debug)]
struct Requests {
    bytes: Bytes,
    /// Operations per request.
    batch: u64,
    /// The slots that await a response, in order.
    waiting: VecDeque<usize>,
}

impl Speech for Requests {
    fn ask(&mut self, place: usize, _again: bool, out: &mut BytesMut) {
        out.put_u32_le(u32::try_from(self.bytes.len()).unwrap_or(u32::MAX));
        out.put_slice(&self.bytes);
        self.waiting.push_back(place);
    }

    fn hear(&mut self, received: &mut BytesMut) -> Result<Option<(usize, Verdict)>, String> {
        if received.is_empty() {
            return Ok(None);
        }
        received.advance(1);
        let place = self.waiting.pop_front().ok_or("unexpected response")?;
        Ok(Some((place, Verdict::Done(self.batch))))
    }
}

/// Connects to the baseline's leader.
pub fn connect(
    addr: &str,
    payload_bytes: usize,
    batch: usize,
    places: usize,
) -> Result<Line, String> {
    let wrong = |error: io::Error| format!("cannot connect to the baseline at {addr}: {error}");
    let stream = TcpStream::connect(addr).map_err(wrong)?;
    stream.set_nodelay(true).map_err(wrong)?;
    stream.set_write_timeout(Some(Duration::from_secs(5))).map_err(wrong)?;
    let speech = Requests {
        bytes: vec![0x5a; payload_bytes * batch].into(),
        batch: batch as u64,
        waiting: VecDeque::new(),
    };
    let socket = stream.try_clone().map_err(wrong)?;
    let (stream, speech) = (Box::new(stream), Box::new(speech));
    Ok(Line { socket, stream, received: BytesMut::new(), speech, places })
}

//! The settings, limits and state that all connections of a node share.

pub use crate::compat::net_shared::*;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Debug};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use async_std::channel;
use futures::future::BoxFuture;

use crate::jobs::access::{Pass, Secret};
use crate::net::auth::{Auth, Caller};
use crate::net::http::messages::{Request, Response};
use crate::net::inbox::Inbox;
use crate::net::metrics::Metrics;
use crate::net::metrics::storage_status::StorageStatus;
use crate::net::output_relay::OutputRelay;
use crate::net::output_source::Outputs;
use crate::net::peer::duplicate_nodes::Copies;
use crate::net::permits::Readers;
use crate::net::tls::Tls;
use crate::queue::machine::Machine;
use crate::raft::message::SnapshotMeta;
use crate::replica::membership::routes::Route;
use crate::replica::view::View;
use crate::tasks;
use crate::transport::dns::Names;
use crate::types::{DirId, Level, Millis, NodeId, TICK_MS, Term, Ticks};
use crate::wire::message::{Refusal, Reply, Request as Message};
use crate::wire::output::FOLLOWERS_MAX;

/// Maximum bytes of partial frames across all client connections. A connection that needs more is
/// closed with `RESOURCE_EXHAUSTED`.
pub const PARTIAL_BYTES_MAX: usize = 1 << 30;

/// Maximum open connections, if the open-file limit allows. This leaves room for real clients even
/// with ten thousand silent connections.
pub const CONNECTIONS_MAX: usize = 16_384;

/// Number of extra connections allowed above [`NetConfig::connections_max`]. The reserve lets a
/// full node reach its leader, finish jobs and be diagnosed. A reserved connection must send its
/// first byte within [`RESERVED_FIRST_BYTE`]. Peers are accepted. Other callers need one of the
/// [`WORKERS_RESERVED`] or [`TEXT_RESERVED`] slots, or are rejected with [`FULL`].
pub const RESERVE: usize = 64;

/// How long a reserved connection has to send its first byte. The same timeout applies to closing a
/// rejected connection.
pub const RESERVED_FIRST_BYTE: Duration = Duration::from_millis(500);

/// Reserved slots for built-in workers. A cluster has up to seven nodes. Each node gets two slots,
/// because a worker's previous connection may not have closed yet.
pub const WORKERS_RESERVED: usize = 14;

/// The agent prefix in a built-in worker's `HELLO`. The version follows it.
pub const WORKER_AGENT: &str = "raftq worker/";

/// Reserved slots for text and HTTP. A failed health probe could get a busy node restarted.
pub const TEXT_RESERVED: usize = 8;

pub const FULL: &str = "this node has too many connections; retry later, or use another node";

const _: () = assert!(2 * (WORKERS_RESERVED + TEXT_RESERVED) < RESERVE);

/// Maximum open text connections. Further connections are rejected with a message.
pub const TEXT_CONNECTIONS_MAX: usize = 64;

/// Maximum open HTTP connections. The limit is separate, so that web pages cannot block text mode.
pub const HTTP_CONNECTIONS_MAX: usize = 1024;

/// Maximum memory of submits awaiting a response, across all connections. Further submits get
/// `RESOURCE_EXHAUSTED`. The lanes limit only the number of slots, and one slot may hold megabytes.
pub const SUBMIT_BYTES_MAX: usize = 256 << 20;

/// Maximum memory of large unsent responses, across all connections. Further requests get
/// `RESOURCE_EXHAUSTED`. If a client stops reading, its memory stays reserved until it is
/// disconnected.
pub const LISTED_BYTES_MAX: usize = 256 << 20;

#[derive(Clone, Debug)]
pub struct NetConfig {
    pub node: NodeId,
    pub dir: DirId,
    /// `HOST:PORT`. Port 0 picks a free port.
    pub listen: String,
    /// The seed addresses and this node's advertised address, sorted by id. Seeds are tried in
    /// addition to the addresses in the log.
    pub peers: Vec<(NodeId, String)>,
    /// CRC-32 of the initial member list. Two nodes compare their checksums if nothing else proves
    /// that they belong to the same cluster.
    pub peers_crc: u32,
    /// The highest level that this binary supports.
    pub level_max: Level,
    /// Maximum open connections, not counting the [`RESERVE`].
    pub connections_max: usize,
    pub patience: Patience,
}

impl NetConfig {
    /// Returns a node's address from the command line.
    #[must_use]
    pub fn seed(&self, id: NodeId) -> Option<&String> {
        self.peers.iter().find(|(peer, _)| *peer == id).map(|(_, addr)| addr)
    }

    /// Returns the view's routes, or the seed addresses if the view has no routes.
    #[must_use]
    pub fn routes(&self, view: &View) -> Vec<Route> {
        let seed = |(id, addr): &(NodeId, String)| Route {
            id: *id,
            dir: None,
            addr: addr.clone(),
            recorded: None,
        };
        if view.routes.is_empty() {
            self.peers.iter().map(seed).collect()
        } else {
            view.routes.clone()
        }
    }
}

/// Network timeouts. Only tests change them.
#[derive(Clone, Debug)]
pub struct Patience {
    /// Timeout for a connection's first byte while many connections are silent.
    pub first_byte: Duration,
    /// Timeout from the first byte to the end of the handshake.
    pub handshake: Duration,
    /// Timeout from a frame's first byte to its last byte.
    pub frame: Duration,
    /// The session's timeout for a request, measured from its arrival. The Raft thread's timeout (5
    /// s) is slightly shorter, so that its more specific error arrives first.
    pub request: Duration,
    /// Timeout for a write. A client that reads too slowly is disconnected.
    pub write: Duration,
    /// Timeout for connecting to one address of a peer.
    pub connect: Duration,
    /// A link reports a delay if the first DNS lookup of a peer takes longer than this.
    pub look_up: Duration,
    /// Timeout for the Raft thread to accept or decline an offered snapshot.
    pub verdict: Duration,
    /// How long a snapshot transfer may go without progress.
    pub bulk: Duration,
    /// Timeout for the Raft thread to return the local view in text mode.
    pub look: Duration,
    /// Idle timeout of a piped text connection after its last response.
    pub text_pause: Duration,
    /// Idle timeout of an interactive text connection. It also applies to the first byte while few
    /// connections are silent.
    pub shell: Duration,
    /// How long to wait for a text client to close its side after the last response.
    pub linger: Duration,
}

impl Default for Patience {
    fn default() -> Self {
        Self {
            first_byte: Duration::from_secs(5),
            handshake: Duration::from_secs(2),
            frame: Duration::from_secs(30),
            request: Duration::from_millis(5250),
            write: Duration::from_secs(10),
            connect: Duration::from_millis(500),
            look_up: Duration::from_secs(2),
            verdict: Duration::from_secs(5),
            bulk: Duration::from_secs(10),
            look: Duration::from_secs(2),
            text_pause: Duration::from_millis(100),
            shell: Duration::from_secs(300),
            linger: Duration::from_secs(1),
        }
    }
}

/// Static information about a node, for display.
#[derive(Clone, Debug, Default)]
pub struct Info {
    pub version: String,
    pub data: String,
    /// The effective settings, for the text command `config`.
    pub config: Vec<(String, String)>,
    /// When the process started, on its wall clock.
    pub started: Millis,
}

/// One snapshot file that can be sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    pub meta: SnapshotMeta,
    /// An interrupted transfer is resumed only for the same id.
    pub id: [u8; 16],
    pub bytes: u64,
}

/// This node's snapshot files. Calls may block, so make them on a blocking thread.
pub trait SnapshotFiles: Send + Sync + 'static {
    /// Returns the newest complete snapshot file.
    fn newest(&self) -> Option<SnapshotFile>;

    /// Reads at most `max` bytes at `offset`. Returns `None` if the file is gone.
    fn read_chunk(&self, id: [u8; 16], offset: u64, max: usize) -> io::Result<Option<Vec<u8>>>;

    /// Starts or resumes receiving a file, and returns the offset of the first missing byte.
    fn begin(&self, file: &SnapshotFile) -> Result<u64, String>;

    /// Writes bytes at `offset` and returns the next offset.
    fn write_chunk(&self, id: [u8; 16], offset: u64, data: &[u8]) -> Result<u64, String>;

    /// Verifies, syncs and decodes a received file.
    fn finish(&self, id: [u8; 16]) -> Result<(SnapshotMeta, Box<Machine>), String>;

    /// Checks a file before it is sent. A recently checked file is not checked again.
    /// [`Self::newest`] skips a file that has failed the check.
    fn verify(&self, _id: [u8; 16]) -> Result<(), String> {
        Ok(())
    }

    /// Forces the next [`Self::verify`] to check the file again. Called after a failed transfer.
    fn distrust(&self, _id: [u8; 16]) {}

    /// Returns the state of the stored data, if it is tracked. This call never blocks.
    fn status(&self) -> Option<&StorageStatus> {
        None
    }
}

/// Serves every HTTP path except the monitoring endpoints.
pub trait Site: Debug + Send + Sync + 'static {
    /// Responds to a request. The site is responsible for authorization.
    fn answer(&self, ctx: Arc<Ctx>, request: Request) -> BoxFuture<'static, Response>;

    /// Relays a request to the leader on behalf of `pass`. Returns `None` if the site cannot.
    fn forward(&self, _pass: &Arc<Pass>, _request: Message) -> Option<BoxFuture<'static, Reply>> {
        None
    }
}

/// The replica's published view. The Raft thread updates the view after every change. Sessions read
/// the view before each request.
#[derive(Debug)]
pub struct ViewCell {
    view: RwLock<Arc<View>>,
    /// This channel carries no messages. A route change closes and replaces the channel.
    rerouted: Mutex<(channel::Sender<()>, channel::Receiver<()>)>,
}

impl ViewCell {
    #[must_use]
    pub fn new(view: View) -> Self {
        Self { view: RwLock::new(Arc::new(view)), rerouted: Mutex::new(channel::bounded(1)) }
    }

    #[must_use]
    pub fn load(&self) -> Arc<View> {
        Arc::clone(&self.view.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Publishes a view. Readers hold the lock only to copy a pointer, so this does not block the
    /// Raft thread.
    pub fn set(&self, view: View) {
        let is_rerouted = self.load().routes != view.routes;
        *self.view.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(view);
        if is_rerouted {
            let mut rerouted = self.rerouted.lock().unwrap_or_else(PoisonError::into_inner);
            let former = std::mem::replace(&mut *rerouted, channel::bounded(1));
            drop(rerouted);
            // Waking up to ten thousand sessions is too slow for the Raft thread.
            tasks::spawn(async move { drop(former) });
        }
    }

    /// Returns a receiver that is closed when a published view changes the routes.
    #[must_use]
    pub fn rerouted(&self) -> channel::Receiver<()> {
        self.rerouted.lock().unwrap_or_else(PoisonError::into_inner).1.clone()
    }
}

/// Maximum number of leadership changes kept.
const LEADERS_MAX: usize = 64;

/// A change of leadership, as this node saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Led {
    /// The time of the change, on this node's wall clock.
    pub at: Millis,
    pub term: Term,
    /// `None` if no leader is known.
    pub leader: Option<NodeId>,
}

/// Recent leadership changes.
#[derive(Debug, Default)]
pub struct Leaders(Mutex<VecDeque<Led>>);

impl Leaders {
    pub fn note(&self, at: Millis, view: &View) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() >= LEADERS_MAX {
            all.pop_front();
        }
        let leader = view.leader.as_ref().map(|leader| leader.id);
        all.push_back(Led { at, term: view.term, leader });
    }

    /// Returns the changes, newest first.
    #[must_use]
    pub fn all(&self) -> Vec<Led> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().rev().copied().collect()
    }
}

/// What the sockets share with the rest of the node.
pub struct Shared {
    pub view: ViewCell,
    pub leaders: Leaders,
    pub inbox: Inbox,
    /// The node's monotonic clock, the same as the Raft thread's.
    pub clock: fn() -> Ticks,
    pub wall: fn() -> Millis,
    pub snapshots: Arc<dyn SnapshotFiles>,
    pub info: Info,
    pub metrics: Arc<Metrics>,
    /// `None` if this node runs no commands.
    pub outputs: Option<Arc<dyn Outputs>>,
    /// The web pages and the HTTP API, if any.
    pub site: Option<Arc<dyn Site>>,
    pub auth: Arc<Auth>,
    /// `None` without TLS.
    pub tls: Option<Arc<Tls>>,
}

impl Shared {
    /// Authenticates a caller from this node's current state.
    pub fn admit(&self, caller: &Caller, token: Option<&Secret>) -> Result<Arc<Pass>, Refusal> {
        let is_founded = !self.view.load().configuration.cluster.is_unknown();
        self.auth.admit(caller, token, is_founded, (self.wall)())
    }
}

impl Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("view", &self.view).finish_non_exhaustive()
    }
}

/// Converts a duration to ticks, rounding up.
#[must_use]
pub fn ticks_in(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX).div_ceil(TICK_MS)
}

/// Maximum queued verdicts. Further verdicts are dropped; the next handshake repeats them.
const VERDICTS_MAX: usize = 16;

/// A peer's report about this node's membership, which must be persisted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// This node was removed or replaced. Holds the peer's message.
    Retired(String),
    /// This node has no cluster, but an existing cluster lists this node's id with a different
    /// directory.
    Emptied,
}

/// The context that every network task holds.
#[derive(Debug)]
pub struct Ctx {
    pub config: NetConfig,
    pub shared: Arc<Shared>,
    /// The resolver and its cached peer addresses.
    pub names: Names,
    pub stop: Stop,
    pub connections: Places,
    /// Reserved slots for built-in workers.
    pub workers: Places,
    /// Reserved slots for text and HTTP.
    pub text_reserved: Places,
    pub text: Places,
    pub http: Places,
    pub images: Readers,
    /// Slots for requests that wait for job output.
    pub followers: Places,
    /// Bytes of submits awaiting a response.
    pub bytes_in_flight: Budget,
    /// Memory of large unsent responses.
    pub bytes_listed: Budget,
    /// Bytes of clients' partial frames.
    pub bytes_partial: Budget,
    /// Rate-limits log lines about rejected callers.
    pub turned_away: Sparing,
    pub lanes: Lanes,
    pub copies: Copies,
    /// This lock ensures that the node receives only one snapshot at a time.
    pub receiving: async_std::sync::Mutex<()>,
    pub verdicts: (crossbeam_channel::Sender<Verdict>, crossbeam_channel::Receiver<Verdict>),
}

impl Ctx {
    #[must_use]
    pub fn new(config: NetConfig, shared: Arc<Shared>, names: Names) -> Self {
        Self {
            names,
            connections: Places::new(config.connections_max.saturating_add(RESERVE)),
            workers: Places::new(WORKERS_RESERVED),
            text_reserved: Places::new(TEXT_RESERVED),
            text: Places::new(TEXT_CONNECTIONS_MAX),
            http: Places::new(HTTP_CONNECTIONS_MAX),
            images: Readers::default(),
            followers: Places::new(FOLLOWERS_MAX),
            bytes_in_flight: Budget::new(SUBMIT_BYTES_MAX),
            bytes_listed: Budget::new(LISTED_BYTES_MAX),
            bytes_partial: Budget::new(PARTIAL_BYTES_MAX),
            turned_away: Sparing::default(),
            lanes: Lanes::default(),
            copies: Copies::default(),
            receiving: async_std::sync::Mutex::new(()),
            verdicts: crossbeam_channel::bounded(VERDICTS_MAX),
            stop: Stop::new(),
            config,
            shared,
        }
    }

    /// Returns all nodes with their addresses, including observers.
    #[must_use]
    pub fn nodes(&self) -> Vec<(NodeId, String)> {
        let routes = self.config.routes(&self.shared.view.load());
        routes.into_iter().map(|route| (route.id, route.addr)).collect()
    }

    /// Returns the index of the newest snapshot, whether or not it was written to a file.
    pub(super) fn memory_snapshot_index(&self) -> u64 {
        let status = self.shared.snapshots.status();
        status.map_or(&self.metrics().snapshot_index, |it| &it.memory_snapshot_index).value()
    }

    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }
}

/// The two phases of shutdown, each signalled by closing a channel.
#[derive(Debug)]
pub struct Stop {
    drain: (channel::Sender<()>, channel::Receiver<()>),
    cut: (channel::Sender<()>, channel::Receiver<()>),
}

impl Stop {
    fn new() -> Self {
        Self { drain: channel::bounded(1), cut: channel::bounded(1) }
    }

    /// Stops accepting connections. Sessions finish their pending requests and end.
    pub fn drain(&self) {
        self.drain.0.close();
    }

    /// Aborts every connection.
    pub fn cut(&self) {
        self.drain();
        self.cut.0.close();
    }

    /// Returns a receiver that closes when draining starts.
    #[must_use]
    pub fn draining(&self) -> channel::Receiver<()> {
        self.drain.1.clone()
    }

    /// Returns a receiver that closes when connections are aborted.
    #[must_use]
    pub fn cutting(&self) -> channel::Receiver<()> {
        self.cut.1.clone()
    }

    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.drain.1.is_closed()
    }
}

/// A shared memory limit.
#[derive(Clone, Debug)]
pub struct Budget {
    held: Arc<AtomicUsize>,
    bytes_max: usize,
}

/// A reservation in a budget, released on drop.
#[derive(Debug)]
pub struct Hold {
    held: Arc<AtomicUsize>,
    bytes: usize,
}

impl Budget {
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self { held: Arc::new(AtomicUsize::new(0)), bytes_max }
    }

    /// Reserves bytes, or returns `None` if they exceed the budget. Zero bytes always fit.
    #[must_use]
    pub fn hold(&self, bytes: usize) -> Option<Hold> {
        let before = self.held.fetch_add(bytes, Ordering::Relaxed);
        let hold = Hold { held: Arc::clone(&self.held), bytes };
        (bytes == 0 || before.saturating_add(bytes) <= self.bytes_max).then_some(hold)
    }

    #[must_use]
    pub fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }
}

impl Hold {
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.held.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Rate-limits log lines that callers can trigger. It allows one line per second, and repeats the
/// same line at most once per minute.
#[derive(Debug, Default)]
pub struct Sparing(Mutex<Option<(String, Ticks)>>);

impl Sparing {
    /// Returns whether the line may be logged now. An allowed line counts against the rate limit.
    pub fn may_say(&self, line: &str, now: Ticks) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let pause = |said: &str| Duration::from_secs(if said == line { 60 } else { 1 });
        let is_early = last.as_ref().is_some_and(|(said, at)| now.0 < at.0 + ticks_in(pause(said)));
        if !is_early {
            *last = Some((line.to_owned(), now));
        }
        !is_early
    }
}

/// A role that only one connection may hold at a time. The newest one wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// The incoming Raft link from that node and directory.
    Raft(NodeId, DirId),
    /// The snapshot being received, from any node.
    Receiving,
    /// The snapshot being sent to that node.
    Sending(NodeId),
}

/// The connection that holds each lane. A node that redials has lost its previous connection, even
/// if the kernel has not noticed. The old connection must not deliver messages after the new
/// connection starts.
///
/// Each worker's poll for reads of its output is such a role too.
#[derive(Debug, Default)]
pub struct Lanes(Mutex<BTreeMap<Lane, channel::Sender<()>>>, OutputRelay);

impl Lanes {
    pub(super) fn output_relay(&self) -> &OutputRelay {
        &self.1
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<Lane, channel::Sender<()>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes over a lane. The returned channel closes when the lane is cancelled or has a new
    /// holder.
    #[must_use]
    pub fn take(&self, lane: Lane) -> channel::Receiver<()> {
        let (holder, taken_away) = channel::bounded(1);
        if let Some(former) = self.held().insert(lane, holder) {
            former.close();
        }
        taken_away
    }

    /// Cancels the connection that holds a lane. Unlike a takeover, this sends the holder a
    /// message.
    pub fn end(&self, lane: Lane) {
        if let Some(holder) = self.held().remove(&lane)
            && holder.try_send(()).is_err()
        {
            log::debug!("{lane:?} had already ended");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_lines_are_rate_limited() {
        let sparing = Sparing::default();
        assert!(sparing.may_say("a", Ticks(0)));
        assert!(!sparing.may_say("b", Ticks(99)));
        assert!(!sparing.may_say("a", Ticks(5999)));
        assert!(sparing.may_say("a", Ticks(6000)));
        assert!(sparing.may_say("b", Ticks(6100)));
    }

    #[test]
    fn permits_and_bytes_are_released() {
        let places = Places::new(1);
        let taken = places.take();
        assert!(taken.is_some() && places.take().is_none());
        drop(taken);
        assert!(places.take().is_some());
        assert_eq!(places.taken(), 0);
    }

    #[test]
    fn lane_can_be_superseded_or_ended_explicitly() {
        let lanes = Lanes::default();
        let former = lanes.take(Lane::Receiving);
        let newer = lanes.take(Lane::Receiving);
        assert!(matches!(former.try_recv(), Err(channel::TryRecvError::Closed)));
        assert!(matches!(newer.try_recv(), Err(channel::TryRecvError::Empty)));
        lanes.end(Lane::Receiving);
        assert_eq!(newer.try_recv(), Ok(()));
    }
}

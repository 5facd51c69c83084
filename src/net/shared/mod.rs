//! The state that all connections of a node share.

pub(super) mod budget;
mod config;
mod connection_limits;
mod lanes;
mod log_limiter;
mod shutdown;
mod snapshot_files;
mod view;

use std::fmt::{self, Debug};
use std::sync::Arc;

use futures::future::BoxFuture;

pub(crate) use budget::BudgetSizes;
pub use budget::{Budget, Hold, LISTED_BYTES_MAX, PARTIAL_BYTES_MAX, SUBMIT_BYTES_MAX};
pub use config::{NetConfig, Patience, ticks_in};
pub use connection_limits::{
    CONNECTIONS_MAX, FULL, HTTP_CONNECTIONS_MAX, RESERVE, RESERVED_FIRST_BYTE,
    TEXT_CONNECTIONS_MAX, TEXT_RESERVED, WORKER_AGENT, WORKERS_RESERVED,
};
pub use lanes::{Lane, Lanes};
pub use log_limiter::Sparing;
pub use shutdown::Stop;
pub use snapshot_files::{SnapshotFile, SnapshotFiles};
pub use view::{Leaders, Led, ViewCell};

use crate::jobs::access::{Pass, Secret};
use crate::net::auth::{Auth, Caller};
use crate::net::http::messages::{Request, Response};
use crate::net::inbox::Inbox;
use crate::net::metrics::Metrics;
use crate::net::output_source::Outputs;
use crate::net::peer::duplicate_nodes::Copies;
use crate::net::permits::Places;
use crate::net::permits::Readers;
use crate::net::tls::Tls;
use crate::transport::dns::Names;
use crate::types::{Millis, NodeId, Ticks};
use crate::wire::message::{Refusal, Reply, Request as Message};
use crate::wire::output::FOLLOWERS_MAX;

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

/// Serves every HTTP path except the monitoring endpoints.
pub trait Site: Debug + Send + Sync + 'static {
    /// Called once, before the node accepts its first connection.
    fn attach(&self, _ctx: &Arc<Ctx>) {}

    /// Responds to a request. The site is responsible for authorization.
    fn answer(&self, ctx: Arc<Ctx>, request: Request) -> BoxFuture<'static, Response>;
}

/// Reaches the leader for a session. The node provides it, because `net` has no client.
pub trait Relay: Send + Sync + 'static {
    /// Sends a request to the leader on behalf of `pass`.
    fn forward(&self, pass: &Arc<Pass>, request: Message) -> BoxFuture<'static, Reply>;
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
    /// `None` if this node relays no requests.
    pub relay: Option<Box<dyn Relay>>,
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
    /// Bytes of submits and other large requests awaiting a response.
    pub bytes_in_flight: Budget,
    /// Memory of large unsent responses.
    pub bytes_listed: Budget,
    /// Bytes of clients' partial frames, and of HTTP bodies and their parsed forms.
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
    pub(super) fn new(
        config: NetConfig,
        shared: Arc<Shared>,
        names: Names,
        sizes: BudgetSizes,
    ) -> Self {
        Self {
            names,
            connections: Places::new(config.connections_max.saturating_add(RESERVE)),
            workers: Places::new(WORKERS_RESERVED),
            text_reserved: Places::new(TEXT_RESERVED),
            text: Places::new(TEXT_CONNECTIONS_MAX),
            http: Places::new(HTTP_CONNECTIONS_MAX),
            images: Readers::default(),
            followers: Places::new(FOLLOWERS_MAX),
            bytes_in_flight: Budget::new(sizes.submit_bytes),
            bytes_listed: Budget::new(sizes.listed_bytes),
            bytes_partial: Budget::new(sizes.partial_bytes),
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
    pub(super) fn newest_snapshot_index(&self) -> u64 {
        let status = self.shared.snapshots.status();
        status.map_or(&self.metrics().snapshot_index, |it| &it.memory_snapshot_index).value()
    }

    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }
}

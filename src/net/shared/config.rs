//! The settings and timeouts of the network layer.

use std::time::Duration;

use crate::replica::membership::routes::Route;
use crate::replica::view::View;
use crate::types::{DirId, Level, NodeId, TICK_MS};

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
    /// Maximum open connections, not counting the [`RESERVE`](super::RESERVE).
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

/// Converts a duration to ticks, rounding up.
#[must_use]
pub fn ticks_in(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX).div_ceil(TICK_MS)
}

//! How many connections a node accepts, and which callers a full node still serves.

use std::time::Duration;

/// Maximum open connections, if the open-file limit allows. This leaves room for real clients even
/// with ten thousand silent connections.
pub const CONNECTIONS_MAX: usize = 16_384;

/// Number of extra connections allowed above `NetConfig::connections_max`. The reserve lets a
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

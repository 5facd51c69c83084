//! Local authentication (`wire-spec.md`, section 19) for the tests' own connections.

use std::net::{SocketAddr, TcpStream};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixListener};

/// Proves that this thread's user has opened `stream`. Call this before the first write, and keep
/// the result until the node has responded. Returns `None` if the connection was reset.
#[must_use]
pub fn prove(stream: &TcpStream) -> Option<UnixListener> {
    let end = |addr: SocketAddr| format!("{}/{}", addr.ip(), addr.port());
    let name =
        format!("raftq/{}/{}", end(stream.local_addr().ok()?), end(stream.peer_addr().ok()?));
    UnixListener::bind_addr(&net::SocketAddr::from_abstract_name(name).ok()?).ok()
}

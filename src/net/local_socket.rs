//! The Unix socket in a node's data directory, for the node's user and root.
//!
//! `nc -U DATA/raftq.sock` and `curl --unix-socket` need no token. The node relays each connection
//! to its own port, using local authentication.

use std::fs::{self, Permissions};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_std::net::TcpStream;
use async_std::os::unix::net::{UnixListener, UnixStream};
use async_std::task;
use futures::future::try_join;
use futures::io::copy;
use futures::{AsyncReadExt, AsyncWriteExt};
use rustix::net::sockopt::socket_peercred;
use rustix::process::geteuid;

use crate::net::stalls::{InputEpochTracker, StallEpoch};
use crate::tasks;
use crate::transport::local_auth;

pub const NAME: &str = "raftq.sock";

/// Maximum concurrent connections. More are closed immediately.
const CONNECTIONS_MAX: usize = 64;

/// Maximum bytes per read.
const READ_BYTES: usize = 8 << 10;

/// Removes the socket file when dropped.
#[derive(Debug)]
pub struct LocalSocket {
    path: PathBuf,
}

impl Drop for LocalSocket {
    fn drop(&mut self) {
        let _gone_already = fs::remove_file(&self.path);
    }
}

impl LocalSocket {
    /// Creates the socket in the node's private directory, and serves it in the background. Fails
    /// if the path exceeds 107 bytes or the file system does not support sockets.
    pub fn open(data: &Path, node: SocketAddr) -> io::Result<Self> {
        let path = data.join(NAME);
        // A killed node leaves its socket behind.
        if let Err(error) = fs::remove_file(&path)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(error);
        }
        let listener = tasks::block_on(UnixListener::bind(&path))?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        tasks::spawn(run_accept_loop(listener, connectable_addr(node)));
        Ok(Self { path })
    }
}

/// Replaces a wildcard listen address with the loopback address.
pub(crate) fn connectable_addr(node: SocketAddr) -> SocketAddr {
    let ip = match node.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        IpAddr::V4(_) | IpAddr::V6(_) => node.ip(),
    };
    SocketAddr::new(ip, node.port())
}

async fn run_accept_loop(listener: UnixListener, node: SocketAddr) {
    let places = Arc::new(());
    let mut arrivals = InputEpochTracker::from_epoch(StallEpoch::current());
    loop {
        match arrivals.wait_for_input(|| listener.accept()).await {
            (Ok((caller, _)), since) => {
                // Another user may have connected between `bind` and `chmod`.
                if is_trusted_caller(&caller) && Arc::strong_count(&places) <= CONNECTIONS_MAX {
                    let place = Arc::clone(&places);
                    tasks::spawn(async move {
                        if let Err(error) = relay_to_node(&caller, since, node).await {
                            log::debug!("a connection to the local socket failed: {error}");
                        }
                        drop(place);
                    });
                }
            }
            (Err(error), _) => {
                log::debug!("cannot accept on the local socket: {error}");
                task::sleep(std::time::Duration::from_millis(100)).await;
            }
        }
    }
}

fn is_trusted_caller(caller: &UnixStream) -> bool {
    let user = socket_peercred(caller).map(|credentials| credentials.uid);
    user.is_ok_and(|user| user.is_root() || user == geteuid())
}

/// Copies bytes in both directions until both are closed.
async fn relay_to_node(caller: &UnixStream, since: StallEpoch, node: SocketAddr) -> io::Result<()> {
    let socket = TcpStream::connect(node).await?;
    socket.set_nodelay(true)?;
    let _proof = local_auth::create_uid_proof(socket.local_addr()?, node);
    let there = async {
        copy_rejecting_stale_input(caller, since, &socket).await?;
        socket.shutdown(Shutdown::Write)
    };
    let back = async {
        copy(&socket, &mut &*caller).await?;
        caller.shutdown(Shutdown::Write)
    };
    // An error in one direction ends the other.
    try_join(there, back).await.map(drop)
}

/// Copies the caller's input. Fails at input that waited during a stall, because the node's port
/// would take it for new.
async fn copy_rejecting_stale_input(
    caller: &UnixStream,
    since: StallEpoch,
    mut socket: &TcpStream,
) -> io::Result<()> {
    let mut arrivals = InputEpochTracker::from_epoch(since);
    let read = || async move {
        let (mut caller, mut chunk) = (caller, vec![0; READ_BYTES]);
        let count = caller.read(&mut chunk).await?;
        chunk.truncate(count);
        io::Result::Ok(chunk)
    };
    loop {
        let (chunk, epoch) = arrivals.wait_for_input(read).await;
        let chunk = chunk?;
        if chunk.is_empty() {
            return Ok(());
        }
        epoch.ensure_no_stall_since().map_err(|refusal| io::Error::other(refusal.message))?;
        socket.write_all(&chunk).await?;
    }
}

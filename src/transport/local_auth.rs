//! Local authentication: a Unix socket proves which user opened a TCP connection.
//!
//! The owner of a TCP socket is weak evidence, because a relay opens connections for other users. A
//! client that is not a relay therefore also listens on an abstract Unix socket. The socket's name
//! contains both addresses of the TCP connection. The node connects to that name and reads the
//! listener's uid with `SO_PEERCRED`.
//!
//! A relay creates no such socket. If another user creates the socket, the node sees that user's
//! uid. No secret is sent, so nothing can be stolen or replayed. Abstract names belong to a network
//! namespace (unix(7)), so the proof never reaches beyond the host or container.

use std::net::SocketAddr;

/// The longest abstract name. Node.js 20 pads every name to this length with NULs.
#[cfg(feature = "server")]
const NAME_BYTES_MAX: usize = 107;

/// Proves which user opened a connection. Create the proof before sending the first byte, and keep
/// it until the node has responded.
#[derive(Debug)]
pub(crate) struct Proof {
    #[cfg(target_os = "linux")]
    _listener: std::os::unix::net::UnixListener,
}

#[cfg(target_os = "linux")]
fn socket_name(client: SocketAddr, node: SocketAddr) -> String {
    let end = |addr: SocketAddr| format!("{}/{}", addr.ip().to_canonical(), addr.port());
    format!("raftq/{}/{}", end(client), end(node))
}

/// Creates a proof for the connection from `client` to `node`. Returns `None` if the node is on
/// another host or the socket cannot be created. The node then requires another credential.
#[cfg(target_os = "linux")]
pub(crate) fn create_uid_proof(client: SocketAddr, node: SocketAddr) -> Option<Proof> {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net;

    let ip = node.ip().to_canonical();
    if !ip.is_loopback() && ip != client.ip().to_canonical() {
        return None;
    }
    net::SocketAddr::from_abstract_name(socket_name(client, node))
        .and_then(|addr| net::UnixListener::bind_addr(&addr))
        .inspect_err(|error| log::debug!("no local authentication for {node}: {error}"))
        .ok()
        .map(|listener| Proof { _listener: listener })
}

/// Abstract Unix sockets exist only on Linux.
#[cfg(not(target_os = "linux"))]
pub(crate) fn create_uid_proof(_client: SocketAddr, _node: SocketAddr) -> Option<Proof> {
    None
}

/// Returns the uid that vouches for the connection from `client` to `node`. Never blocks.
#[cfg(feature = "server")]
pub(crate) fn proven_uid(client: SocketAddr, node: SocketAddr) -> Option<u32> {
    let name = socket_name(client, node);
    listener_uid(&name).or_else(|| listener_uid(&format!("{name:\0<NAME_BYTES_MAX$}")))
}

#[cfg(feature = "server")]
fn listener_uid(name: &str) -> Option<u32> {
    use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, sockopt};

    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None);
    let socket = socket.ok()?;
    let addr = SocketAddrUnix::new_abstract_name(name.as_bytes()).ok()?;
    rustix::net::connect(&socket, &addr).ok()?;
    Some(sockopt::socket_peercred(&socket).ok()?.uid.as_raw())
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{self, UnixListener};

    use super::*;

    #[test]
    fn local_auth_proof_covers_one_connection_until_dropped() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let node = listener.local_addr().unwrap();
        let streams = [(); 2].map(|()| TcpStream::connect(node).unwrap());
        let [client, relay] = streams.each_ref().map(|stream| stream.local_addr().unwrap());
        let proof = create_uid_proof(client, node).unwrap();
        assert_eq!(proven_uid(client, node), Some(rustix::process::geteuid().as_raw()));
        assert_eq!(proven_uid(relay, node), None);
        drop(proof);
        assert_eq!(proven_uid(client, node), None);
    }

    #[test]
    fn proof_with_a_padded_name_is_found() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let node = listener.local_addr().unwrap();
        let stream = TcpStream::connect(node).unwrap();
        let client = stream.local_addr().unwrap();
        let mut name = socket_name(client, node).into_bytes();
        name.resize(107, 0);
        let _proof = UnixListener::bind_addr(&net::SocketAddr::from_abstract_name(name).unwrap());
        assert_eq!(proven_uid(client, node), Some(rustix::process::geteuid().as_raw()));
    }

    #[test]
    fn connection_to_another_host_gets_no_local_auth_proof() {
        let (client, node) = ("192.0.2.1:40000".parse(), "192.0.2.2:7101".parse());
        assert!(create_uid_proof(client.unwrap(), node.unwrap()).is_none());
    }
}

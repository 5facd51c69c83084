//! Asks the kernel which local user owns the other end of a TCP connection.
//!
//! The lookup uses `sock_diag` and falls back to `/proc/net/tcp`. After a process closes a socket,
//! the kernel reports root as the owner and no inode. This module treats such a socket as having no
//! owner.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use nix::unistd::{Uid, User};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};

/// TCP states in which a process may still hold the socket: established or half closed.
const OPEN_STATES: [u8; 4] = [1, 4, 5, 8];

/// `SOCK_DIAG_BY_FAMILY` and the request flag (`linux/sock_diag.h`, `linux/netlink.h`).
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;

/// `IPPROTO_TCP`.
const TCP: u8 = 6;

/// `AF_INET` and `AF_INET6`, which are the same on every architecture.
const INET: u8 = 2;
const INET6: u8 = 10;

/// The size of a request, and field offsets in the response (`linux/inet_diag.h`).
const REQUEST_BYTES: usize = 72;
const STATE_OFFSET: usize = 17;
const UID_OFFSET: usize = 80;
const INODE_OFFSET: usize = 84;

/// Returns the owner of the socket at `other` that is connected to `own`. Returns `None` if the
/// socket belongs to no local process, or if the kernel does not report the socket.
#[must_use]
pub(super) fn socket_uid(other: SocketAddr, own: SocketAddr) -> Option<u32> {
    let (other, own) = (unmap_ipv4(other), unmap_ipv4(own));
    match uid_from_netlink(other, own) {
        Ok(user) => user,
        Err(error) => {
            log::trace!("sock_diag cannot find the owner of socket {other}: {error}");
            uid_from_proc_net(other, own)
        }
    }
}

/// Converts an IPv4-mapped IPv6 address to IPv4.
fn unmap_ipv4(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

fn uid_from_netlink(other: SocketAddr, own: SocketAddr) -> rustix::io::Result<Option<u32>> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket =
        socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(netlink::SOCK_DIAG))?;
    // The response is ready when `send` returns.
    send(&socket, &netlink_request(other, own), SendFlags::empty())?;
    let mut answer = [0; 512];
    let count = recv(&socket, &mut answer[..], RecvFlags::empty())?.0;
    let answer = answer.get(..count).unwrap_or_default();
    // This error does not prove that the socket is missing. The kernel returns the same error if
    // `tcp_diag` is unavailable, or if the socket is bound to a device.
    if message_type(answer) == Some(SOCK_DIAG_BY_FAMILY) {
        Ok(parse_uid(answer))
    } else {
        Err(Errno::NOENT)
    }
}

fn netlink_request(other: SocketAddr, own: SocketAddr) -> Vec<u8> {
    let mut request = Vec::with_capacity(REQUEST_BYTES);
    let length = u32::try_from(REQUEST_BYTES).unwrap_or_default();
    request.extend_from_slice(&length.to_ne_bytes());
    request.extend_from_slice(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend_from_slice(&NLM_F_REQUEST.to_ne_bytes());
    // The sequence number and port can be zero, because this socket receives only one response.
    request.extend_from_slice(&[0; 8]);
    request.extend_from_slice(&[if other.is_ipv4() { INET } else { INET6 }, TCP, 0, 0]);
    request.extend_from_slice(&u32::MAX.to_ne_bytes());
    request.extend_from_slice(&other.port().to_be_bytes());
    request.extend_from_slice(&own.port().to_be_bytes());
    for addr in [other.ip(), own.ip()] {
        let mut bytes = [0; 16];
        match addr {
            IpAddr::V4(addr) => bytes[..4].copy_from_slice(&addr.octets()),
            IpAddr::V6(addr) => bytes = addr.octets(),
        }
        request.extend_from_slice(&bytes);
    }
    // Match any interface and any cookie.
    request.extend_from_slice(&[0; 4]);
    request.extend_from_slice(&[u8::MAX; 8]);
    request
}

fn message_type(answer: &[u8]) -> Option<u16> {
    answer.get(4..6)?.try_into().ok().map(u16::from_ne_bytes)
}

/// Reads the owner from the description of a socket.
fn parse_uid(answer: &[u8]) -> Option<u32> {
    let number = |at: usize| {
        let bytes = answer.get(at..at + 4)?;
        bytes.try_into().ok().map(u32::from_ne_bytes)
    };
    let is_held = OPEN_STATES.contains(answer.get(STATE_OFFSET)?) && number(INODE_OFFSET)? != 0;
    if is_held { number(UID_OFFSET) } else { None }
}

/// Looks up the owner in `/proc/net`, whose tables grow with the number of connections.
fn uid_from_proc_net(other: SocketAddr, own: SocketAddr) -> Option<u32> {
    let find = |table: &str, other: String, own: String| {
        fs::read_to_string(table)
            .ok()?
            .lines()
            .find_map(|line| uid_if_row_matches_socket(line, &other, &own))
    };
    match (other.ip(), own.ip()) {
        (IpAddr::V4(other_ip), IpAddr::V4(own_ip)) => {
            let short =
                |ip: Ipv4Addr, port| format!("{}:{port:04X}", format_proc_addr(&ip.octets()));
            let long = |ip: Ipv4Addr, port| {
                format!("{}:{port:04X}", format_proc_addr(&ip.to_ipv6_mapped().octets()))
            };
            let (from, to) = (other.port(), own.port());
            find("/proc/net/tcp", short(other_ip, from), short(own_ip, to))
                .or_else(|| find("/proc/net/tcp6", long(other_ip, from), long(own_ip, to)))
        }
        (IpAddr::V6(other_ip), IpAddr::V6(own_ip)) => find(
            "/proc/net/tcp6",
            format!("{}:{:04X}", format_proc_addr(&other_ip.octets()), other.port()),
            format!("{}:{:04X}", format_proc_addr(&own_ip.octets()), own.port()),
        ),
        _ => None,
    }
}

/// Formats an address as `/proc/net` does: in 32-bit words of native byte order.
fn format_proc_addr(octets: &[u8]) -> String {
    let (words, _) = octets.as_chunks::<4>();
    words.iter().map(|word| format!("{:08X}", u32::from_ne_bytes(*word))).collect()
}

/// Returns the user in a table row, if the row describes the socket.
fn uid_if_row_matches_socket(line: &str, other: &str, own: &str) -> Option<u32> {
    let mut fields = line.split_whitespace().skip(1);
    let is_it = fields.next()? == other && fields.next()? == own;
    let state = u8::from_str_radix(fields.next()?, 16).ok()?;
    let user = fields.nth(3)?.parse().ok()?;
    let inode: u64 = fields.nth(1)?.parse().ok()?;
    (is_it && OPEN_STATES.contains(&state) && inode != 0).then_some(user)
}

/// Returns a user's name, or else the uid. This may block on a directory service such as LDAP.
#[must_use]
pub fn name_of(user: u32) -> String {
    let found = User::from_uid(Uid::from_raw(user)).ok().flatten();
    found.map_or_else(|| format!("uid {user}"), |found| found.name)
}

/// Returns whether `user` is the overflow uid. The kernel reports that uid for all users that the
/// current user namespace does not map.
#[must_use]
pub(super) fn is_overflow_uid(user: u32) -> bool {
    let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let overflow: u32 =
        text("/proc/sys/kernel/overflowuid").trim().parse().unwrap_or(u32::from(u16::MAX) - 1);
    let whole = ["0", "0", "4294967295"];
    user == overflow && !text("/proc/self/uid_map").split_whitespace().eq(whole)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{Shutdown, TcpListener, TcpStream};
    use std::time::Duration;

    use super::*;

    /// Returns the connecting end and the accepted end.
    fn socket_pair(listen: &str, to: &str) -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind(listen).unwrap();
        let port = listener.local_addr().unwrap().port();
        let caller = TcpStream::connect((to, port)).unwrap();
        (caller, listener.accept().unwrap().0)
    }

    fn uids_from_both_sources(accepted: &TcpStream) -> [Option<u32>; 2] {
        let (other, own) = (accepted.peer_addr().unwrap(), accepted.local_addr().unwrap());
        [socket_uid(other, own), uid_from_proc_net(unmap_ipv4(other), unmap_ipv4(own))]
    }

    #[test]
    fn sock_diag_and_proc_net_both_return_the_caller_uid() {
        let me = Some(rustix::process::geteuid().as_raw());
        for (listen, to) in
            [("127.0.0.1:0", "127.0.0.1"), ("[::1]:0", "::1"), ("[::]:0", "127.0.0.1")]
        {
            let (mut caller, accepted) = socket_pair(listen, to);
            assert_eq!(uids_from_both_sources(&accepted), [me, me], "{listen}");
            caller.write_all(b"x").unwrap();
            caller.shutdown(Shutdown::Write).unwrap();
            assert_eq!(uids_from_both_sources(&accepted), [me, me], "half closed, as nc leaves it");
        }
    }

    /// `sock_diag` fails for such a socket, as it does for every socket if `tcp_diag` is missing.
    #[test]
    fn uid_of_a_socket_bound_to_an_interface_is_found_in_proc_net() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let caller = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None);
        let caller = caller.unwrap();
        caller.bind_device(Some(b"lo")).unwrap();
        caller.connect(&listener.local_addr().unwrap().into()).unwrap();
        let me = Some(rustix::process::geteuid().as_raw());
        assert_eq!(uids_from_both_sources(&listener.accept().unwrap().0), [me, me]);
    }

    /// The kernel reports such a socket as owned by root.
    #[test]
    fn disconnected_caller_has_no_user() {
        let (mut caller, accepted) = socket_pair("127.0.0.1:0", "127.0.0.1");
        caller.write_all(b"x").unwrap();
        drop(caller);
        // A child that another test forks holds the socket until its `exec`.
        for _ in 0..2000 {
            if uids_from_both_sources(&accepted) == [None, None] {
                break;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        assert_eq!(uids_from_both_sources(&accepted), [None, None]);
    }

    #[test]
    fn user_name_falls_back_to_the_uid() {
        assert_eq!(name_of(0), "root");
        assert_eq!(name_of(4_000_000_001), "uid 4000000001");
    }
}

//! Chooses the address that a node advertises when it starts with a ticket.
//!
//! `--listen` can differ from the ticket's address for two reasons: the node is behind NAT, or it
//! has moved. The node records its listen address when it first uses the ticket. Only a later
//! change of that address counts as a move.
//!
//! The same holds for the node's entry in `--peers`, which may also be older than the ticket. A
//! changed entry wins, unless only the other address leads to this process.

use std::fs;
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::Path;

use crate::cli::support::exit::narrate;
use crate::format::ticket::Ticket;
use crate::format::values;
use crate::storage::identity;

/// The file in the TLS directory that holds the ticket's address and the first listen address.
const LISTEN_RECORD: &str = "ticket-listen";

/// The same for the first entry in `--peers`, which is empty if there was none.
const ENTRY_RECORD: &str = "ticket-peers";

/// The node's own address in an explicit `--peers`.
pub(super) struct PeersEntry {
    addr: String,
    /// The node had this address at bootstrap, so the entry is no newer than the ticket.
    is_initial: bool,
}

impl PeersEntry {
    pub(super) fn find(peers: &str, ticket: &Ticket) -> Option<Self> {
        let own_in = |list: &str| {
            let mut peers = values::peers(list).ok()?.0.into_iter();
            peers.find(|(id, _)| id.0 == ticket.node).map(|(_, addr)| addr)
        };
        let addr = own_in(peers)?;
        Some(Self { is_initial: own_in(&ticket.peers).as_ref() == Some(&addr), addr })
    }

    /// Returns whether this entry is a better address than `other`.
    fn is_better_address_than(&self, other: &str, listen: &str) -> bool {
        match (
            is_local_and_reaches_listener(&self.addr, listen),
            is_local_and_reaches_listener(other, listen),
        ) {
            (true, false) => true,
            (false, true) => false,
            (true, true) | (false, false) => !self.is_initial,
        }
    }
}

/// Returns the address to advertise. The ticket's address is used unless `listen` has changed since
/// the first start, or `--peers` has a better one.
pub(super) fn choose_advertised_address(
    ticket_addr: &str,
    entry: Option<PeersEntry>,
    listen: &str,
    data: &Path,
    tls: &Path,
) -> String {
    let has_started = data.join(identity::NAME).exists();
    let first_if_changed = |record: &str, value: &str| {
        let record = tls.join(record);
        let first = read_recorded_address(&record, ticket_addr).filter(|_| has_started);
        if first.is_none() {
            // If the directory is read-only, the user must pass `--advertise` after moving the
            // node. The warning below explains this.
            let _is_read_only = fs::write(&record, format!("{ticket_addr} {value}\n")).is_err();
        }
        first.filter(|first| first != value)
    };
    let moved = first_if_changed(LISTEN_RECORD, listen);
    let moved = moved.map(|first| address_after_listen_change(ticket_addr, &first, listen));
    let first_entry = first_if_changed(ENTRY_RECORD, entry.as_ref().map_or("", |it| &it.addr));
    let entry = entry.filter(|_| first_entry.is_some());
    let entry = entry
        .filter(|it| it.is_better_address_than(moved.as_deref().unwrap_or(ticket_addr), listen));
    if let Some(addr) = entry.map(|it| it.addr).or(moved) {
        return addr;
    }
    if reaches_listener(ticket_addr, listen) == Some(false) {
        narrate(&format!(
            "raftq: warning: this node listens on {listen} but advertises {ticket_addr}, the \
             address in its ticket. That is correct behind NAT or port forwarding; otherwise add \
             --advertise HOST:PORT"
        ));
    }
    ticket_addr.to_owned()
}

/// Returns the recorded address. A record for a different ticket address is ignored.
fn read_recorded_address(path: &Path, ticket_addr: &str) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let (addr, listen) = text.strip_suffix('\n')?.split_once(' ')?;
    (addr == ticket_addr).then(|| listen.to_owned())
}

/// Returns the address of a node whose listen address has changed.
fn address_after_listen_change(ticket_addr: &str, first_listen: &str, listen: &str) -> String {
    let wildcard = listen.parse::<SocketAddr>().ok().filter(|addr| addr.ip().is_unspecified());
    match (wildcard, ticket_addr.rsplit_once(':')) {
        // A wildcard address specifies no host, so only the port can have changed.
        (Some(new), Some((host, _))) if !first_listen.ends_with(&format!(":{}", new.port())) => {
            format!("{host}:{}", new.port())
        }
        (None, _) if reaches_listener(ticket_addr, listen) != Some(true) => listen.to_owned(),
        _ => ticket_addr.to_owned(),
    }
}

/// Returns whether `addr` belongs to this host, and reaches `listen` directly.
fn is_local_and_reaches_listener(addr: &str, listen: &str) -> bool {
    let is_local = |found: SocketAddr| UdpSocket::bind((found.ip(), 0)).is_ok();
    reaches_listener(addr, listen) == Some(true)
        && addr.to_socket_addrs().is_ok_and(|mut all| all.any(is_local))
}

/// Returns whether a connection to `addr` can reach `listen` directly. Returns `None` if a host
/// name does not resolve.
fn reaches_listener(addr: &str, listen: &str) -> Option<bool> {
    if addr == listen {
        return Some(true);
    }
    let listens: Vec<SocketAddr> = listen.to_socket_addrs().ok()?.collect();
    let (_, port) = addr.rsplit_once(':')?;
    if let Some(wildcard) = listens.iter().find(|it| it.ip().is_unspecified()) {
        return Some(port.parse() == Ok(wildcard.port()));
    }
    Some(addr.to_socket_addrs().ok()?.any(|it| listens.contains(&it)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_address_is_replaced_only_when_the_peers_entry_changes() {
        let dir = std::env::temp_dir().join(format!("raftq-ticket-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let (nat, private, moved) = ("192.0.2.1:7101", "127.0.0.1:7101", "127.0.0.2:7101");
        let start = |addr: &str| {
            let entry = PeersEntry { addr: addr.into(), is_initial: false };
            let addr = choose_advertised_address(nat, Some(entry), "0.0.0.0:7101", &dir, &dir);
            fs::write(dir.join(identity::NAME), "").unwrap();
            addr
        };
        let addrs = [private, private, moved, moved].map(start);
        // A directory of 0.5.0 has no record of the entry.
        fs::remove_file(dir.join(ENTRY_RECORD)).unwrap();
        let upgraded = start(private);
        fs::remove_dir_all(&dir).unwrap();
        assert_eq!((addrs, upgraded), ([nat, nat, moved, moved].map(String::from), nat.into()));
    }

    #[test]
    fn peers_entry_overrides_the_ticket_address_unless_outdated() {
        // No host has an address of 192.0.2.0/24 (RFC 5737).
        let (here, gone, nat) = ("127.0.0.1:7101", "192.0.2.1:7101", "192.0.2.2:7101");
        for (entry, is_initial, ticket, listen, wins) in [
            (here, false, gone, "0.0.0.0:7101", true),
            (here, true, gone, "0.0.0.0:7101", true),
            (here, false, "127.0.0.1:7102", here, true),
            (gone, false, here, "0.0.0.0:7101", false),
            (gone, true, here, here, false),
            (nat, false, gone, "0.0.0.0:7101", true),
            (gone, true, nat, "0.0.0.0:7101", false),
        ] {
            let peers = PeersEntry { addr: entry.into(), is_initial };
            assert_eq!(
                peers.is_better_address_than(ticket, listen),
                wins,
                "{entry}, {ticket}, {listen}"
            );
        }
    }
}

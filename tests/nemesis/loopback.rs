//! Addresses on loopback with nothing between the nodes, for runs in which nodes come and move.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Taken in turn; below those that the kernel gives to whoever connects.
const PORTS: Range<u16> = 23_000..32_000;

/// Where each node is. A run has an IP address of its own, so that no other test answers where a node was.
#[derive(Debug, Default)]
pub struct Loopback(Mutex<Given>);

#[derive(Debug, Default)]
struct Given {
    addrs: BTreeMap<usize, String>,
    tried: usize,
}

impl Given {
    fn fresh(&mut self) -> String {
        let [_, high, middle, low] = std::process::id().to_be_bytes();
        let ports = PORTS.cycle().skip(self.tried).take(PORTS.len()).inspect(|_| self.tried += 1);
        let mut addrs = ports.map(|port| format!("127.{}.{middle}.{low}:{port}", high + 1));
        addrs
            .find(|addr| TcpListener::bind(addr).is_ok())
            .expect("one of thousands of ports is free")
    }
}

impl Loopback {
    fn given(&self) -> MutexGuard<'_, Given> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns where a node is; one that has no address gets a new one.
    pub fn addr(&self, node: usize) -> String {
        let mut given = self.given();
        let addr = given.addrs.remove(&node).unwrap_or_else(|| given.fresh());
        given.addrs.insert(node, addr.clone());
        addr
    }

    /// Takes a node's address away.
    pub fn vacate(&self, node: usize) {
        self.given().addrs.remove(&node);
    }

    /// Returns an address that is no node's.
    pub fn spare(&self) -> String {
        self.given().fresh()
    }
}

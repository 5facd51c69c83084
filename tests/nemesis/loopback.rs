//! Direct loopback addresses, for runs in which nodes join and move.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ports are assigned in order, from below the kernel's ephemeral range.
const PORTS: Range<u16> = 23_000..32_000;

/// The address of each node. Each run has its own IP address, so that no other test can listen on a
/// node's former address.
#[derive(Debug, Default)]
pub struct Loopback(Mutex<Assigned>);

#[derive(Debug, Default)]
struct Assigned {
    addrs: BTreeMap<usize, String>,
    tried: usize,
}

impl Assigned {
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
    fn assigned(&self) -> MutexGuard<'_, Assigned> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a node's address, and assigns one if necessary.
    pub fn addr(&self, node: usize) -> String {
        let mut assigned = self.assigned();
        let addr = assigned.addrs.remove(&node).unwrap_or_else(|| assigned.fresh());
        assigned.addrs.insert(node, addr.clone());
        addr
    }

    pub fn vacate(&self, node: usize) {
        self.assigned().addrs.remove(&node);
    }

    /// Returns an unused address.
    pub fn spare(&self) -> String {
        self.assigned().fresh()
    }
}

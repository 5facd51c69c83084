//! Loopback ports for tests that run concurrently.

use std::net::TcpStream;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Mutex;

/// Below the kernel's ephemeral range, where any outgoing connection could take a port while its
/// node is down, and below the fixed ports of the released data directories.
const PORTS: Range<u16> = 10_000..21_900;

/// Ports are reserved in blocks, so that a reservation costs one descriptor for many ports.
const BLOCK: u16 = 100;

/// The ports that this process has reserved and not yet used.
struct Reserved {
    unused: Range<u16>,
    /// Abstract sockets named for the blocks. They keep other test processes out of these blocks,
    /// and the kernel removes them when this process exits.
    locks: Vec<UnixDatagram>,
}

impl Reserved {
    fn add_block(&mut self) {
        let lock = |first: u16| {
            let name = SocketAddr::from_abstract_name(format!("raftq-test-ports-{first}")).ok()?;
            Some((first, UnixDatagram::bind_addr(&name).ok()?))
        };
        let mut blocks: Vec<u16> = PORTS.step_by(BLOCK.into()).collect();
        fastrand::shuffle(&mut blocks);
        let (first, socket) = blocks.into_iter().find_map(lock).expect("a free block of ports");
        self.unused = first..first + BLOCK;
        self.locks.push(socket);
    }
}

/// Returns the first of `count` consecutive free ports. No port is returned twice.
pub fn free_range(count: u16) -> u16 {
    static RESERVED: Mutex<Reserved> = Mutex::new(Reserved { unused: 0..0, locks: Vec::new() });
    let mut reserved = RESERVED.lock().unwrap();
    loop {
        if reserved.unused.len() < count.into() {
            reserved.add_block();
        }
        let first = reserved.unused.start;
        reserved.unused.start += count;
        // Probing with `bind` would race: a child that another thread forks at that moment holds
        // the listener, and with it the port, until it calls exec.
        if (first..first + count).all(|port| TcpStream::connect(("127.0.0.1", port)).is_err()) {
            return first;
        }
    }
}

/// Returns an address on which nothing listens, and which no other test uses.
pub fn free_addr() -> String {
    format!("127.0.0.1:{}", free_range(1))
}

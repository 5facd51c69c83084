//! A temporary local cluster for the failover benchmark.

use std::fs::File;
use std::io::{self, Read};
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::bench::cleanup::{Place, Traces};

/// The prefix of the cluster's directory name.
const DIR_PREFIX: &str = "raftq-bench";

/// Exits without cleanup when stdin closes, so that this process never outlives its parent.
pub fn end_with_stdin() -> io::Result<()> {
    let wait = || {
        let ended = io::stdin().read_to_end(&mut Vec::new());
        log::debug!("the parent process has exited: {ended:?}");
        std::process::exit(0);
    };
    std::thread::Builder::new().name("parent".into()).spawn(wait).map(drop)
}

/// Local nodes. Dropping this value kills the nodes and removes their data. The nodes also exit if
/// this process is killed. The next cluster in the same directory then removes their data.
#[derive(Debug)]
pub struct Own {
    place: Place,
    addrs: Vec<String>,
    nodes: Vec<Child>,
}

impl Own {
    /// Starts nodes with their data in `dir`, without waiting until they are ready.
    pub fn start(nodes: usize, dir: &Path, traces: &Traces) -> Result<Self, String> {
        let place = traces.place(dir, DIR_PREFIX)?;
        let wrong = |error: io::Error| format!("cannot start a cluster: {error}");
        // Keep all listeners open at the same time, so that no port is chosen twice.
        let free: Vec<TcpListener> = (0..nodes)
            .map(|_| TcpListener::bind("127.0.0.1:0"))
            .collect::<io::Result<_>>()
            .map_err(wrong)?;
        let addrs = free.iter().map(|listener| listener.local_addr().map(|addr| addr.to_string()));
        let addrs = addrs.collect::<io::Result<Vec<String>>>().map_err(wrong)?;
        drop(free);
        let mut own = Self { place, addrs, nodes: Vec::new() };
        for place in 0..nodes {
            let node = own.spawn_node(place)?;
            own.nodes.push(node);
        }
        Ok(own)
    }

    fn spawn_node(&self, place: usize) -> Result<Child, String> {
        let wrong = |error: io::Error| format!("node {} cannot start: {error}", place + 1);
        let id = (place + 1).to_string();
        let addr = self.addrs.get(place).ok_or("no such node")?;
        let peers: Vec<String> =
            self.addrs.iter().enumerate().map(|(at, addr)| format!("{}={addr}", at + 1)).collect();
        let dir = self.place.path();
        let log = File::options().create(true).append(true).open(dir.join(format!("log{id}")));
        Command::new(std::env::current_exe().map_err(wrong)?)
            .args([
                "node",
                "--id",
                &id,
                "--listen",
                addr,
                "--peers",
                &peers.join(","),
                "--slots",
                "0",
                "--end-with-stdin",
            ])
            .arg("--data")
            .arg(dir.join(format!("node{id}")))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log.map_err(wrong)?)
            // A separate process group shields the child from Ctrl-C. It exits when stdin closes.
            .process_group(0)
            .spawn()
            .map_err(wrong)
    }

    /// Returns the addresses of all nodes, in order of id.
    #[must_use]
    pub fn addrs(&self) -> &[String] {
        &self.addrs
    }

    /// Sends SIGKILL to the node at an address.
    pub fn kill(&mut self, addr: &str) -> Result<(), String> {
        let place = self.addrs.iter().position(|known| known == addr);
        let node = place.and_then(|place| self.nodes.get_mut(place)).ok_or("no such node")?;
        node.kill().and_then(|()| node.wait()).map(drop).map_err(|error| error.to_string())
    }

    pub fn restart(&mut self, addr: &str) -> Result<(), String> {
        let place = self.addrs.iter().position(|known| known == addr).ok_or("no such node")?;
        let started = self.spawn_node(place)?;
        *self.nodes.get_mut(place).ok_or("no such node")? = started;
        Ok(())
    }
}

impl Drop for Own {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            if let Err(error) = node.kill().and_then(|()| node.wait()) {
                log::warn!("cannot stop a node: {error}");
            }
        }
    }
}

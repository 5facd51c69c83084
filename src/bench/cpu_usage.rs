//! Measures the CPU time of processes and of the host. Also collects the nodes' sync counts.

use std::fs;
use std::io::{self, Read};
use std::net::ToSocketAddrs;
use std::time::Duration;

use crate::client::http::download;
use crate::clock::monotonic;

/// Timeout for each step of fetching metrics. Nodes are queried concurrently, so the delay from a
/// hung node is shorter than any measurement.
const FETCH_TIMEOUT: Duration = Duration::from_millis(300);

const METRICS_BYTES_MAX: u64 = 1 << 20;

/// Cumulative usage at one moment.
#[derive(Clone, Debug, Default)]
pub struct Reading {
    at: Duration,
    own: f64,
    servers: Option<f64>,
    busy: f64,
    stolen: f64,
    syncs: Option<u64>,
}

/// Usage between two readings.
#[derive(Clone, Copy, Debug, Default)]
pub struct Used {
    pub secs: f64,
    /// Cores used by this process.
    pub own_cores: f64,
    /// Cores used by the servers, if all their processes are known.
    pub server_cores: Option<f64>,
    /// Cores used by all processes.
    pub machine_cores: f64,
    /// Cores stolen by the hypervisor.
    pub stolen_cores: f64,
    /// The servers' total sync count, if available.
    pub syncs: Option<u64>,
}

/// The measured servers.
#[derive(Clone, Debug, Default)]
pub struct Servers {
    /// The servers' process ids, if all servers are local and accessible.
    pub pids: Option<Vec<u32>>,
    /// The servers' metrics addresses.
    pub addrs: Vec<String>,
}

impl Servers {
    /// Finds the local processes that listen at these addresses.
    #[must_use]
    pub fn at(addrs: &[String]) -> Self {
        let pids = addrs.iter().map(|addr| listener_pid(addr)).collect();
        Self { pids, addrs: addrs.to_vec() }
    }

    /// Reads the CPU times first, and then fetches the sync counts.
    #[must_use]
    pub fn read(&self) -> Reading {
        let (busy, stolen) = host_cpu_secs();
        let cpu = |pids: &Vec<u32>| pids.iter().map(|pid| process_cpu_secs(&pid.to_string())).sum();
        Reading {
            at: monotonic(),
            own: process_cpu_secs("self"),
            servers: self.pids.as_ref().map(cpu),
            busy,
            stolen,
            syncs: self.fetch_total_syncs(),
        }
    }

    fn fetch_total_syncs(&self) -> Option<u64> {
        if self.addrs.is_empty() {
            return None;
        }
        std::thread::scope(|scope| {
            let asks: Vec<_> =
                self.addrs.iter().map(|addr| scope.spawn(move || fetch_sync_count(addr))).collect();
            asks.into_iter().map(|ask| ask.join().ok().flatten()).sum()
        })
    }
}

impl Reading {
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Used {
        let secs = (self.at.saturating_sub(earlier.at)).as_secs_f64().max(f64::MIN_POSITIVE);
        let syncs = self.syncs.zip(earlier.syncs);
        Used {
            secs,
            own_cores: (self.own - earlier.own) / secs,
            server_cores: self
                .servers
                .zip(earlier.servers)
                .map(|(now, before)| (now - before) / secs),
            machine_cores: (self.busy - earlier.busy) / secs,
            stolen_cores: (self.stolen - earlier.stolen) / secs,
            syncs: syncs.map(|(now, before)| now.saturating_sub(before)),
        }
    }
}

fn ticks_per_s() -> f64 {
    f64::from(u32::try_from(rustix::param::clock_ticks_per_second()).unwrap_or(100))
}

/// Returns a process's CPU seconds, or 0 if it has exited.
fn process_cpu_secs(process: &str) -> f64 {
    let Ok(text) = fs::read_to_string(format!("/proc/{process}/stat")) else { return 0.0 };
    // The process name can contain any character, and ends at the last parenthesis.
    let rest = text.rsplit_once(')').map_or("", |(_, rest)| rest);
    let numbers = rest.split_whitespace().skip(11).take(2);
    numbers.filter_map(|number| number.parse::<f64>().ok()).sum::<f64>() / ticks_per_s()
}

/// Returns the busy time and the steal time in seconds, summed over all cores.
fn host_cpu_secs() -> (f64, f64) {
    let text = fs::read_to_string("/proc/stat").unwrap_or_default();
    let line = text.lines().next().unwrap_or_default();
    let numbers: Vec<f64> =
        line.split_whitespace().skip(1).filter_map(|number| number.parse().ok()).collect();
    let at = |place: usize| numbers.get(place).copied().unwrap_or_default() / ticks_per_s();
    (at(0) + at(1) + at(2) + at(5) + at(6), at(7))
}

/// Reads the number of synced batches from a node's metrics.
fn fetch_sync_count(addr: &str) -> Option<u64> {
    let text = fetch_metrics(addr)?;
    let line = text.lines().find_map(|line| line.strip_prefix("raftq_sync_seconds_count "))?;
    line.trim().parse().ok()
}

fn fetch_metrics(addr: &str) -> Option<String> {
    let (_, body) = download::get(addr, "/metrics", None, None, FETCH_TIMEOUT).ok()?;
    io::read_to_string(body.take(METRICS_BYTES_MAX)).ok()
}

/// Returns whether an address resolves to loopback.
#[must_use]
pub fn is_here(addr: &str) -> bool {
    let found = addr.to_socket_addrs().ok().and_then(|mut found| found.next());
    found.is_some_and(|found| found.ip().is_loopback())
}

/// Finds the local process that listens at an address. Skips inaccessible processes.
fn listener_pid(addr: &str) -> Option<u32> {
    let found = addr.to_socket_addrs().ok()?.next().filter(|found| found.ip().is_loopback())?;
    let port = format!(":{:04X}", found.port());
    let sockets = ["/proc/net/tcp", "/proc/net/tcp6"].map(fs::read_to_string);
    let inode = sockets.iter().flatten().flat_map(|text| text.lines()).find_map(|line| {
        let mut fields = line.split_whitespace();
        let is_port = fields.nth(1)?.ends_with(&port);
        // `TCP_LISTEN`.
        let is_listening = fields.nth(1)? == "0A";
        let inode = fields.nth(5)?;
        (is_port && is_listening).then(|| format!("socket:[{inode}]"))
    })?;
    let processes = fs::read_dir("/proc").ok()?.flatten();
    processes
        .filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok())
        .find(|pid| owns_socket(*pid, &inode))
}

fn owns_socket(pid: u32, socket: &str) -> bool {
    let Ok(descriptors) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    let mut targets = descriptors.flatten().filter_map(|entry| fs::read_link(entry.path()).ok());
    targets.any(|target| target.as_os_str() == socket)
}

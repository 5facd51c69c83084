//! Starts, signals and stops the node processes, and shifts their clocks.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::args::Args;
use crate::net::Net;

/// The flags of every node. Small segments and snapshots make a short run produce many of them. No
/// job is purged, so every job can be read at the end.
const FLAGS: [&str; 14] = [
    "--slots",
    "3",
    "--grace",
    "1s",
    "--log-keep",
    "256KiB",
    "--segment",
    "128KiB",
    "--snapshot-at",
    "256KiB",
    "--finished-keep",
    "10000000",
    "--finished-bytes",
    "3GiB",
];

/// If this environment variable is set, the binary runs as a node with the named bug.
pub const PLANTED: &str = "NEMESIS_PLANTED";

/// How long a node may take to exit after SIGTERM or after leaving the cluster.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// The exit code of a node that was removed or replaced.
const RETIRED: i32 = 10;

#[derive(Debug, Default)]
struct Node {
    child: Option<Child>,
    /// Flags that replace `--peers`.
    place: Option<Vec<String>>,
    is_removed: bool,
}

#[derive(Debug)]
pub struct Cluster {
    pub net: Net,
    nodes: Mutex<Vec<Node>>,
    dir: PathBuf,
    program: PathBuf,
    /// The seeded bug to enable on all nodes.
    plant: Option<String>,
    /// The path of libfaketime, if it is installed.
    faketime: Option<PathBuf>,
}

impl Cluster {
    /// Prepares a cluster without starting any node.
    pub fn new(net: Net, args: &Args, dir: &Path) -> Self {
        let nodes = (0..args.nodes).map(|_| Node::default()).collect();
        Self {
            net,
            nodes: Mutex::new(nodes),
            dir: dir.to_owned(),
            program: args.program.clone(),
            plant: args.plant.clone(),
            // Kill runs and membership runs do not shift clocks.
            faketime: faketime().filter(|_| args.kill9.is_none() && !args.members),
        }
    }

    fn nodes(&self) -> MutexGuard<'_, Vec<Node>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the ids of the nodes that have not been removed.
    pub fn ids(&self) -> Vec<usize> {
        (1..)
            .zip(self.nodes().iter())
            .filter(|(_, node)| !node.is_removed)
            .map(|(id, _)| id)
            .collect()
    }

    /// Returns the ids of all nodes, including removed nodes.
    pub fn all_ids(&self) -> Vec<usize> {
        (1..=self.nodes().len()).collect()
    }

    /// Adds a node without starting it, and returns its id.
    pub fn add(&self) -> usize {
        let mut nodes = self.nodes();
        nodes.push(Node::default());
        nodes.len()
    }

    /// Replaces `--peers` with these flags from the node's next start.
    pub fn set_peer_flags(&self, id: usize, flags: &[&str]) {
        self.nodes()[id - 1].place = Some(flags.iter().map(ToString::to_string).collect());
    }

    pub fn data(&self, id: usize) -> PathBuf {
        self.dir.join(format!("node{id}"))
    }

    pub fn addrs(&self) -> Vec<String> {
        self.ids().into_iter().map(|id| self.net.addr(id)).collect()
    }

    fn clock_file(&self, id: usize) -> PathBuf {
        self.dir.join(format!("node{id}.clock"))
    }

    pub fn log_file(&self, id: usize) -> PathBuf {
        self.dir.join(format!("node{id}.log"))
    }

    /// Sets the offset of a node's wall clock.
    pub fn offset_clock(&self, id: usize, seconds: i64) -> Result<(), String> {
        // Replace the file atomically, because the node may be reading it.
        let (file, aside) = (self.clock_file(id), self.dir.join(format!("node{id}.clock.new")));
        fs::write(&aside, format!("{seconds:+}\n"))
            .and_then(|()| fs::rename(&aside, &file))
            .map_err(|error| format!("{}: {error}", file.display()))
    }

    fn command(&self, id: usize, data: &Path, listen: &str) -> Command {
        let mut words = self.net.prefix(id);
        if let Some(library) = &self.faketime {
            words.push("env".into());
            words.push(format!("LD_PRELOAD={}", library.display()));
            words.push(format!("FAKETIME_TIMESTAMP_FILE={}", self.clock_file(id).display()));
            for flag in ["NO_CACHE", "DONT_FAKE_MONOTONIC"] {
                words.push(format!("FAKETIME_{flag}=1"));
            }
        }
        words.push(self.program.display().to_string());
        let mut words = words.into_iter();
        let plant = self.plant.as_ref().map(|bug| (PLANTED, bug));
        let mut command = Command::new(words.next().unwrap_or_default());
        command
            .args(words)
            .args(["node", "--insecure", "--id", &id.to_string()])
            .args(["--listen", listen, "--data"])
            .arg(data)
            .args(FLAGS)
            .env("RUST_LOG", "info")
            // Peers and clients may connect through proxies on loopback.
            .env("RAFTQ_TRUST_SOCKET_OWNER", "true")
            .envs(plant)
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        command
    }

    pub fn start(&self, id: usize) -> Result<(), String> {
        let peers: Vec<String> =
            self.ids().iter().map(|id| format!("{id}={}", self.net.addr(*id))).collect();
        let place = self.nodes()[id - 1].place.clone();
        let place = place.unwrap_or_else(|| vec!["--peers".into(), peers.join(",")]);
        let child = self.spawn(id, &self.data(id), &self.net.listen(id), &place)?;
        self.nodes()[id - 1].child = Some(child);
        Ok(())
    }

    fn spawn(
        &self,
        id: usize,
        data: &Path,
        listen: &str,
        place: &[String],
    ) -> Result<Child, String> {
        let said = |error: std::io::Error| format!("node {id} does not start: {error}");
        let log =
            File::options().create(true).append(true).open(self.log_file(id)).map_err(said)?;
        let child = self.command(id, data, listen).args(place).stderr(log).spawn().map_err(said)?;
        // The script uses this file to stop nodes that a killed run left behind.
        fs::write(data.with_added_extension("pid"), child.id().to_string()).map_err(said)?;
        Ok(child)
    }

    /// Checks that a removed node exits with the code `RETIRED`, and again after a restart.
    pub fn check_removed_node_exits(&self, id: usize) -> Result<(), String> {
        let removed = Node { is_removed: true, ..Node::default() };
        let node = std::mem::replace(&mut self.nodes()[id - 1], removed);
        node.child.map_or(Ok(()), |child| expect_exit(id, child, RETIRED, "its removal"))?;
        self.check_retired_directory(id, &self.data(id), &self.net.listen(id))
    }

    /// Checks that a node started on a retired directory exits with the code `RETIRED`, then
    /// deletes the directory.
    pub fn check_retired_directory(
        &self,
        id: usize,
        data: &Path,
        listen: &str,
    ) -> Result<(), String> {
        expect_exit(
            id,
            self.spawn(id, data, listen, &[])?,
            RETIRED,
            "a start on its old directory",
        )?;
        fs::remove_dir_all(data).map_err(|error| format!("{}: {error}", data.display()))
    }

    pub fn signal(&self, id: usize, signal: Signal) {
        let nodes = self.nodes();
        let pid = nodes[id - 1]
            .child
            .as_ref()
            .and_then(|child| Pid::from_raw(i32::try_from(child.id()).ok()?));
        if let Some(Err(error)) = pid.map(|pid| kill_process(pid, signal)) {
            eprintln!("nemesis: no signal reaches node {id}: {error}");
        }
    }

    /// Sends SIGKILL to all of these nodes together, skipping those that are down.
    pub fn kill(&self, ids: &[usize]) {
        // Take the processes out first, so that `unexpected_exits` does not report them.
        let mut children: Vec<Child> = {
            let mut nodes = self.nodes();
            ids.iter().filter_map(|id| nodes[*id - 1].child.take()).collect()
        };
        for child in &mut children {
            if let Err(error) = child.kill() {
                eprintln!("nemesis: a node cannot be killed: {error}");
            }
        }
        for child in &mut children {
            if let Err(error) = child.wait() {
                eprintln!("nemesis: a node has no end: {error}");
            }
        }
    }

    /// Sends SIGTERM and waits. Returns an error message unless the node exits cleanly.
    pub fn stop(&self, id: usize) -> Option<String> {
        let child = self.nodes()[id - 1].child.take()?;
        let pid = Pid::from_raw(i32::try_from(child.id()).ok()?)?;
        if let Err(error) = kill_process(pid, Signal::TERM) {
            return Some(format!("no signal reaches node {id}: {error}"));
        }
        expect_exit(id, child, 0, "SIGTERM").err()
    }

    pub fn is_running(&self, id: usize) -> bool {
        self.nodes()[id - 1].child.is_some()
    }

    /// Reports nodes that exited unexpectedly.
    pub fn unexpected_exits(&self) -> Vec<String> {
        let mut nodes = self.nodes();
        let mut ended = Vec::new();
        for (at, node) in nodes.iter_mut().enumerate() {
            let status = node.child.as_mut().and_then(|child| child.try_wait().ok().flatten());
            if let Some(status) = status {
                node.child = None;
                ended.push(format!("node {} ended by itself: {status}", at + 1));
            }
        }
        ended
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill(&self.ids());
        if self.faketime.is_some() {
            remove_faketime_files();
        }
    }
}

/// Waits for a process to exit with `code`, and kills the process on timeout.
fn expect_exit(id: usize, mut child: Child, code: i32, cause: &str) -> Result<(), String> {
    let end = Instant::now() + EXIT_TIMEOUT;
    loop {
        match child.try_wait() {
            Ok(Some(status)) if status.code() == Some(code) => return Ok(()),
            Ok(Some(status)) => return Err(format!("node {id} ended with {status} after {cause}")),
            Ok(None) if Instant::now() < end => {
                std::thread::park_timeout(Duration::from_millis(20))
            }
            Ok(None) | Err(_) => {
                let _dead = (child.kill().is_ok(), child.wait().is_ok());
                return Err(format!("node {id} did not end within {EXIT_TIMEOUT:?} of {cause}"));
            }
        }
    }
}

/// Removes the shared memory files that libfaketime leaves behind for killed processes.
fn remove_faketime_files() {
    for entry in fs::read_dir("/dev/shm").into_iter().flatten().flatten() {
        let name = entry.file_name();
        let pid = name.to_str().and_then(|name| {
            let of_shm = name.strip_prefix("faketime_shm_");
            of_shm.or_else(|| name.strip_prefix("sem.faketime_sem_"))
        });
        if pid.is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
            let _somebody_else_did = fs::remove_file(entry.path()).is_err();
        }
    }
}

/// Returns whether libfaketime is installed.
pub fn has_faketime() -> bool {
    faketime().is_some()
}

fn faketime() -> Option<PathBuf> {
    let mut folders = vec![PathBuf::from("/usr/lib/faketime"), "/usr/local/lib/faketime".into()];
    let found = fs::read_dir("/usr/lib").into_iter().flatten().flatten();
    folders.extend(found.map(|entry| entry.path().join("faketime")));
    folders.into_iter().map(|folder| folder.join("libfaketime.so.1")).find(|path| path.is_file())
}

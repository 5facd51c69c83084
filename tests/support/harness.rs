//! A real cluster of real processes on free ports of loopback, in a temporary directory of its own.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::local_auth::prove;
use super::net_client::end_input_after_stall;
use super::ports::free_addr;
use crate::support::binary::raftq_binary;

/// How long a condition may take before a test says that it never came.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The log segment size of most tests. A new node zeroes and syncs two segments, and the default
/// size is 16 MiB.
const SMALL_SEGMENTS: [&str; 2] = ["--segment", "1MiB"];

/// The variable with which `.cargo/config.toml` turns off the allocator's huge pages.
pub const ALLOW_HUGE_PAGES: &str = "MIMALLOC_ALLOW_THP";

/// One node: its process, if it runs.
struct Node {
    child: Option<Child>,
    addr: String,
}

/// A cluster; every process of it ends with it.
pub struct Cluster {
    nodes: Vec<Node>,
    dir: PathBuf,
    flags: Vec<String>,
    has_default_allocator: bool,
}

static NEXT: AtomicU32 = AtomicU32::new(0);

/// Makes a new directory for one test.
pub fn scratch(name: &str) -> PathBuf {
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let name = format!("raftq test {name} {}-{number}", std::process::id());
    let dir = std::env::temp_dir().join(name);
    fs::create_dir_all(&dir).expect("a temporary directory");
    dir
}

/// Polls until `done` gives something, or fails with `what` after [`WAIT_TIMEOUT`].
pub fn until<T>(what: &str, mut done: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = done() {
            return value;
        }
        assert!(start.elapsed() < WAIT_TIMEOUT, "{what}: not within {WAIT_TIMEOUT:?}");
        // Most polls start a process, so a long wait polls less often.
        let pause_ms = (start.elapsed().as_millis() / 10).clamp(20, 100);
        std::thread::park_timeout(Duration::from_millis(pause_ms.try_into().unwrap()));
    }
}

/// Writes a child's input and closes the pipe. A child that rejects its arguments may exit without
/// reading, so a broken pipe is no error.
pub fn write_stdin(child: &mut Child, input: &[u8]) {
    if let Err(error) = child.stdin.take().expect("a pipe").write_all(input) {
        assert_eq!(error.kind(), std::io::ErrorKind::BrokenPipe, "{error}");
    }
}

/// Kills a child after [`WAIT_TIMEOUT`], unless the result is dropped first. After SIGTERM, a hung
/// command might exit with 0.
fn kill_after_timeout(child: &Child) -> Sender<()> {
    let (watchdog, dropped) = channel();
    let pid = Pid::from_child(child);
    std::thread::spawn(move || {
        if dropped.recv_timeout(WAIT_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            kill_process(pid, Signal::KILL).ok();
        }
    });
    watchdog
}

fn has_stopped_thread(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the process exists");
    threads.flatten().any(|thread| {
        fs::read_to_string(thread.path().join("status")).is_ok_and(|it| it.contains("State:\tT"))
    })
}

fn with_small_segments<'a>(flags: &[&'a str]) -> Vec<&'a str> {
    let is_sized = flags.iter().any(|flag| ["--segment", "--log-keep"].contains(flag));
    if is_sized { flags.to_vec() } else { [flags, &SMALL_SEGMENTS].concat() }
}

impl Cluster {
    /// Starts `count` nodes with extra flags and waits for a ready leader that sees all of them,
    /// and for their workers, unless the flags give them no slots. The nodes have small log
    /// segments, unless the flags determine their size.
    pub fn start(name: &str, count: usize, flags: &[&str]) -> Self {
        Self::new(name, count, &with_small_segments(flags)).bootstrap(false)
    }

    /// Does the same with certificates: nodes and the command line encrypt what they say.
    pub fn start_encrypted(name: &str, count: usize, flags: &[&str]) -> Self {
        Self::new(name, count, &with_small_segments(flags)).bootstrap(true)
    }

    /// Starts a cluster with only the given flags, so that its log segments and its allocator have
    /// their production settings.
    pub fn start_exactly(name: &str, count: usize, flags: &[&str], is_encrypted: bool) -> Self {
        let mut cluster = Self::new(name, count, flags);
        cluster.has_default_allocator = true;
        cluster.bootstrap(is_encrypted)
    }

    fn new(name: &str, count: usize, flags: &[&str]) -> Self {
        let nodes = (0..count).map(|_| Node { child: None, addr: free_addr() }).collect();
        let flags = flags.iter().map(ToString::to_string).collect();
        Self { nodes, dir: scratch(name), flags, has_default_allocator: false }
    }

    /// Starts all nodes and waits until they are ready.
    fn bootstrap(mut self, is_encrypted: bool) -> Self {
        if is_encrypted {
            self.create_certificates();
        }
        for id in self.ids() {
            self.spawn(id);
        }
        // A node checks tokens and certificates only once it has caught up with the leader. This
        // wait comes first, because its polls start no process.
        for id in self.ids() {
            until("every node ready", || {
                TcpStream::connect(self.addr(id)).ok()?;
                self.text(id, "GET /readyz HTTP/1.1\r\n\r\n").contains(" 200 ").then_some(())
            });
        }
        self.wait_connected();
        if !self.flags.windows(2).any(|pair| pair == ["--slots", "0"]) {
            self.wait_workers();
        }
        self
    }

    /// Makes certificates for all nodes, which they have from their next start on.
    pub fn create_certificates(&self) {
        let tls = self.tls();
        self.ok(&["cert", "init", "--all", "--peers", &self.peers(), &tls.display().to_string()]);
    }

    /// Returns where the certificates are.
    pub fn tls(&self) -> PathBuf {
        self.dir.join("tls")
    }

    /// Returns the settings of who runs the command line: none of the developer's own.
    pub fn settings(&self) -> PathBuf {
        self.dir.join("settings")
    }

    /// Returns the ids of all nodes.
    pub fn ids(&self) -> Vec<usize> {
        (1..=self.nodes.len()).collect()
    }

    /// Returns the directory that the test may use.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns a node's address.
    pub fn addr(&self, id: usize) -> &str {
        &self.nodes[id - 1].addr
    }

    /// Returns all addresses, as `--addrs` takes them.
    pub fn addrs(&self) -> String {
        self.nodes.iter().map(|node| node.addr.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Returns a node's data directory.
    pub fn data(&self, id: usize) -> PathBuf {
        self.dir.join(format!("node{id}"))
    }

    /// Returns a node's process id.
    pub fn pid(&self, id: usize) -> u32 {
        self.nodes[id - 1].child.as_ref().expect("the node runs").id()
    }

    /// Returns what a node has logged.
    pub fn log(&self, id: usize) -> String {
        fs::read_to_string(self.dir.join(format!("node{id}.log"))).unwrap_or_default()
    }

    /// Returns the `--peers` text.
    pub fn peers(&self) -> String {
        let peers: Vec<String> =
            self.ids().into_iter().map(|id| format!("{id}={}", self.addr(id))).collect();
        peers.join(",")
    }

    /// Gives one more node an address, and returns its number; it is not started.
    pub fn add_node(&mut self) -> usize {
        self.nodes.push(Node { child: None, addr: String::new() });
        self.move_node(self.nodes.len());
        self.nodes.len()
    }

    /// Gives a node another address from its next start on.
    pub fn move_node(&mut self, id: usize) {
        self.nodes[id - 1].addr = free_addr();
    }

    /// Starts a node at another address, and waits until the log has that.
    fn relocate(&mut self, id: usize) {
        self.ok(&["cluster", "may-stop", &id.to_string(), "--wait"]);
        self.kill(id);
        self.move_node(id);
        self.spawn_bare(id, &[]);
        until("the new address", || {
            (self.status()?["nodes"][id - 1]["addr"] == self.addr(id)).then_some(())
        });
    }

    /// Moves the others, one after the other, and kills this one.
    pub fn move_peers_and_kill(&mut self, leader: usize) {
        self.ids().into_iter().filter(|id| *id != leader).for_each(|id| self.relocate(id));
        self.kill(leader);
    }

    /// Returns the command that starts a node as one of the founders.
    pub fn node_command(&self, id: usize) -> Command {
        let mut command = self.bare_command(id);
        command.args(["--id", &id.to_string(), "--peers", &self.peers()]);
        command
    }

    /// Returns the command that starts a node, without `--id` and `--peers`.
    pub fn bare_command(&self, id: usize) -> Command {
        let mut command = Command::new(raftq_binary());
        command
            .args(["node", "--listen", self.addr(id), "--data"])
            .arg(self.data(id))
            .args(&self.flags)
            .env("XDG_CONFIG_HOME", self.settings())
            .stdin(Stdio::null());
        if self.has_default_allocator {
            command.env_remove(ALLOW_HUGE_PAGES);
        }
        let own = self.tls().join(format!("node-{id}"));
        if own.exists() {
            command.arg("--tls").arg(own);
        }
        command
    }

    /// Starts a node that is down.
    pub fn spawn(&mut self, id: usize) {
        self.spawn_with(id, &[]);
    }

    /// Starts a node that is down, with more flags for this once.
    pub fn spawn_with(&mut self, id: usize, more: &[&str]) {
        self.launch(id, self.node_command(id), more);
    }

    /// Starts a node that is down, with these flags in the place of `--id` and `--peers`.
    pub fn spawn_bare(&mut self, id: usize, flags: &[&str]) {
        self.launch(id, self.bare_command(id), flags);
    }

    fn launch(&mut self, id: usize, mut command: Command, more: &[&str]) {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.dir.join(format!("node{id}.log")))
            .expect("a log file");
        command.args(more).stdout(Stdio::null()).stderr(log);
        self.nodes[id - 1].child = Some(command.spawn().expect("the node starts"));
    }

    /// Sends a signal to a node, by its name. After `STOP`, waits until the node has stopped.
    pub fn signal(&self, id: usize, signal: &str) {
        let number = match signal {
            "CONT" => Signal::CONT,
            "HUP" => Signal::HUP,
            "INT" => Signal::INT,
            "KILL" => Signal::KILL,
            "STOP" => Signal::STOP,
            "TERM" => Signal::TERM,
            _ => panic!("unknown signal {signal}"),
        };
        let child = self.nodes[id - 1].child.as_ref().expect("the node runs");
        kill_process(Pid::from_child(child), number).expect("the signal is sent");
        // The other threads keep running until one thread is scheduled and takes the signal.
        let start = Instant::now();
        while signal == "STOP" && !has_stopped_thread(self.pid(id)) {
            assert!(start.elapsed() < WAIT_TIMEOUT, "node {id} does not stop");
            std::thread::park_timeout(Duration::from_millis(1));
        }
    }

    /// Kills a node as `kill -9` does.
    pub fn kill(&mut self, id: usize) {
        if let Some(mut child) = self.nodes[id - 1].child.take() {
            child.kill().expect("kill -9");
            child.wait().expect("the node has ended");
        }
    }

    /// Sends SIGTERM and waits; returns the exit code.
    pub fn stop(&mut self, id: usize) -> Option<i32> {
        self.signal(id, "TERM");
        self.wait_exit(id)
    }

    /// Waits for the end of a node that ends by itself; returns the exit code.
    pub fn wait_exit(&mut self, id: usize) -> Option<i32> {
        // The cluster keeps the child until it has exited, and so kills one that hangs.
        let child = self.nodes[id - 1].child.as_mut().expect("the node runs");
        let status = until("the node has exited", || child.try_wait().expect("a child"));
        self.nodes[id - 1].child = None;
        status.code()
    }

    /// Runs the command line against this cluster.
    pub fn raftq(&self, args: &[&str]) -> Output {
        self.raftq_in(args, b"")
    }

    /// Runs the command line with something on its standard input.
    pub fn raftq_in(&self, args: &[&str], input: &[u8]) -> Output {
        let mut child = Command::new(raftq_binary())
            .args(args)
            .env("RAFTQ_ADDRS", self.addrs())
            .env("XDG_CONFIG_HOME", self.settings())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("raftq starts");
        // A wait without an end would hide what it waits for.
        let _watchdog = kill_after_timeout(&child);
        write_stdin(&mut child, input);
        child.wait_with_output().expect("raftq ends")
    }

    /// Runs the command line and returns its standard output; it must succeed.
    pub fn ok(&self, args: &[&str]) -> String {
        let output = self.raftq(args);
        assert!(
            output.status.success(),
            "raftq {args:?}: {}\n{}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).expect("text")
    }

    /// Runs the command line with `--json` and returns the one object it prints.
    pub fn json(&self, args: &[&str]) -> serde_json::Value {
        let text = self.ok(&[args, &["--json"]].concat());
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{args:?}: {error}: {text}"))
    }

    /// Returns the leader's status, once some node leads.
    pub fn status(&self) -> Option<serde_json::Value> {
        let output = self.raftq(&["cluster", "status", "--json", "--timeout", "2s"]);
        let status: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
        (output.status.success() && status["leader"].is_u64()).then_some(status)
    }

    /// Waits for a leader and returns its id.
    pub fn leader(&self) -> usize {
        until("a leader", || {
            let status = self.status()?;
            usize::try_from(status["leader"].as_u64()?).ok()
        })
    }

    /// Waits until there is a leader that hears every node.
    pub fn wait_connected(&self) {
        let count = self.nodes.len();
        until("every node alive", || {
            // The leader counts a node that was just restarted as alive before it listens.
            self.nodes.iter().try_for_each(|node| TcpStream::connect(&node.addr).map(drop)).ok()?;
            let status = self.status()?;
            let alive = status["nodes"].as_array()?.iter().filter(|node| node["is_alive"] == true);
            (alive.count() == count).then_some(())
        });
    }

    /// Waits until every node's worker is given jobs.
    pub fn wait_workers(&self) {
        until("every worker live", || {
            let workers = self.ok(&["workers", "--json"]);
            (workers.matches("\"state\":\"live\"").count() == self.nodes.len()).then_some(())
        });
    }

    /// Waits until the log records every node's directory, about a second after the first election.
    pub fn wait_directories(&self) {
        let known = format!("{} directories known", self.nodes.len());
        until(&known, || self.ok(&["log", "list", "--limit", "1000"]).find(&known));
    }

    /// Waits until a node has synced the entries that it has applied so far. A follower can apply
    /// an entry before writing it.
    pub fn wait_durable(&self, id: usize) {
        let index = |key: &str| self.text_value(id, "raft", key)?.parse::<u64>().ok();
        let applied = until("the applied index", || index("applied_index"));
        until("a synced log", || index("durable_index").filter(|durable| *durable >= applied));
    }

    /// Waits until a node has removed the entries up to `index` from its log.
    pub fn wait_released(&self, id: usize, index: u64) {
        until("a released log", || {
            let first: u64 = self.text_value(id, "raft", "first_index")?.parse().ok()?;
            (first > index).then_some(())
        });
    }

    /// Waits until all nodes have the same digest at one index above `above`; returns the index.
    pub fn wait_digests(&self, above: u64) -> u64 {
        until("equal digests on all nodes", || {
            let status = self.status()?;
            let nodes = status["nodes"].as_array()?;
            let first = nodes.first()?;
            let index = first["digest_index"].as_u64()?;
            let digests: Vec<&str> =
                nodes.iter().filter_map(|node| node["digest"].as_str()).collect();
            let same = digests.iter().all(|digest| *digest == digests[0] && !digest.is_empty());
            (index > above && same && digests.len() == self.nodes.len()).then_some(index)
        })
    }

    /// Sends text to a node's port and returns all it answers.
    pub fn text(&self, id: usize, lines: &str) -> String {
        let started = Instant::now();
        let mut stream = TcpStream::connect(self.addr(id)).expect("the node listens");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
        let _proof = prove(&stream);
        stream.write_all(lines.as_bytes()).expect("the node reads");
        end_input_after_stall(&stream, started);
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("the node answers and closes");
        answer
    }

    /// Returns one value of a `key=value` answer in text mode.
    pub fn text_value(&self, id: usize, command: &str, key: &str) -> Option<String> {
        let answer = self.text(id, &format!("{command}\n"));
        answer
            .split_whitespace()
            .find_map(|word| word.strip_prefix(key)?.strip_prefix('=').map(ToString::to_string))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            if let Some(child) = &mut node.child {
                // A paused process dies of SIGKILL as well.
                if child.kill().is_ok() && child.wait().is_err() {
                    eprintln!("node {} has no end", node.addr);
                }
            }
        }
        if std::thread::panicking() {
            for id in self.ids() {
                let log = self.log(id);
                let tail: Vec<&str> = log.lines().rev().take(15).collect();
                eprintln!("--- node {id}");
                tail.iter().rev().for_each(|line| eprintln!("{line}"));
            }
        }
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            eprintln!("{} is left behind: {error}", self.dir.display());
        }
    }
}

/// Quotes text as one word of a shell command.
pub fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Returns a `PATH` in which `raftq` is the binary under test.
pub fn path_with_raftq() -> String {
    let dir = Path::new(raftq_binary()).parent().expect("a directory");
    format!("{}:{}", dir.display(), std::env::var("PATH").unwrap_or_default())
}

/// Writes an executable script.
///
/// A child process writes the file. If this process opened it, a child that another thread forks
/// at that moment would keep it open for writing, and running it would fail with `ETXTBSY`.
pub fn write_executable(path: &Path, script: &str) {
    let mut sh = Command::new("sh");
    sh.args(["-c", r#"printf %s "$1" > "$0.new" && chmod 755 "$0.new" && mv "$0.new" "$0""#])
        .arg(path)
        .arg(script);
    assert!(sh.status().expect("sh starts").success(), "cannot write {}", path.display());
}

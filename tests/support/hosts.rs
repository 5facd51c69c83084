//! Three node hosts and a worker host, each with its own directory, and an `ssh` between them.
//!
//! The hosts share loopback, or each has a network namespace. The namespaces are connected only to
//! each other, and each is held by a process, so none outlives the test.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use super::certificates::{Folder, Process, command, exits, put, read};
use super::harness::{until, write_executable};
use super::ports::free_addr;
use crate::support::binary::raftq_binary;

pub const NODE_HOSTS: [&str; 3] = ["queue-a", "queue-b", "queue-c"];
pub const WORKER_HOST: &str = "worker-a";

/// Runs a command in the directory and the network namespace of a host.
const SSH: &str = r#"#!/bin/sh
cd "$HOSTS/$1" || exit 255
shift
export XDG_CONFIG_HOME="$PWD/config"
if [ -f namespace ]; then exec nsenter --net="$(cat namespace)" "$@"; fi
exec "$@"
"#;

/// The values of the variables that the documented procedures use.
const VARIABLES: [(&str, &str); 4] = [
    ("TLS", "tls"),
    ("NODES", "2=queue-b 3=queue-c"),
    ("CLIENTS", WORKER_HOST),
    ("CERT_CLIENTS", WORKER_HOST),
];

pub struct Hosts {
    nodes: [Option<Process>; 3],
    namespaces: Vec<Process>,
    addrs: Vec<String>,
    folder: Folder,
}

impl Hosts {
    pub fn on_loopback() -> Self {
        Self::new((0..3).map(|_| free_addr()).collect())
    }

    /// Needs root.
    pub fn in_namespaces() -> Self {
        let mut hosts = Self::new((1..=3).map(|id| format!("10.77.0.{id}:7101")).collect());
        hosts.add_namespace("switch");
        hosts.run("switch", "ip link add br0 up type bridge");
        for (host, number) in NODE_HOSTS.into_iter().chain([WORKER_HOST]).zip(1..) {
            let pid = hosts.add_namespace(host);
            let veth = format!("ip link add v{number} type veth peer name eth0 netns {pid}");
            hosts.run("switch", &format!("{veth}; ip link set v{number} master br0 up"));
            let addr = format!("ip addr add 10.77.0.{number}/24 dev eth0");
            hosts.run(host, &format!("{addr}; ip link set eth0 up; ip link set lo up"));
        }
        hosts
    }

    fn new(addrs: Vec<String>) -> Self {
        let folder = Folder::new("hosts");
        let ssh = folder.0.join("bin/ssh");
        fs::create_dir(folder.0.join("bin")).unwrap();
        write_executable(&ssh, SSH);
        symlink(raftq_binary(), folder.0.join("bin/raftq")).unwrap();
        for host in NODE_HOSTS.into_iter().chain([WORKER_HOST]) {
            fs::create_dir(folder.0.join(host)).unwrap();
        }
        Self { nodes: [None, None, None], namespaces: Vec::new(), addrs, folder }
    }

    fn add_namespace(&mut self, host: &str) -> u32 {
        // `cat` ends when its pipe closes, even if the test is killed.
        let holder = Command::new("unshare").args(["--net", "cat"]).stdin(Stdio::piped()).spawn();
        let holder = Process(holder.unwrap());
        let (pid, own) = (holder.0.id(), fs::read_link("/proc/self/ns/net").unwrap());
        let path = format!("/proc/{pid}/ns/net");
        until("a new namespace", || fs::read_link(&path).ok().filter(|new| *new != own));
        put(self.dir(host).join("namespace"), &path);
        self.namespaces.push(holder);
        pid
    }

    pub fn dir(&self, host: &str) -> PathBuf {
        self.folder.0.join(host)
    }

    fn shell(&self, host: &str, script: &str) -> Command {
        let bin = self.folder.0.join("bin");
        let mut shell = command("sh", &self.folder.0);
        shell.arg(bin.join("ssh")).args([host, "sh", "-ec", script]).envs(VARIABLES);
        shell.env("PATH", format!("{}:{}", bin.display(), std::env::var("PATH").unwrap()));
        shell.env("HOSTS", &self.folder.0).env("RAFTQ_ADDRS", self.addrs.join(","));
        shell
    }

    pub fn try_run(&self, host: &str, script: &str) -> Output {
        self.shell(host, script).output().unwrap()
    }

    /// Runs a script that must succeed, and returns its output.
    #[track_caller]
    pub fn run(&self, host: &str, script: &str) -> String {
        exits(0, &self.try_run(host, script))
    }

    /// Starts a program whose output goes to the host's log.
    pub fn spawn(&self, host: &str, line: &str) -> Process {
        let log = File::options().create(true).append(true).open(self.dir(host).join("log"));
        let mut shell = self.shell(host, &format!("exec {line}"));
        Process(shell.stdout(Stdio::null()).stderr(log.unwrap()).spawn().unwrap())
    }

    pub fn log(&self, host: &str) -> String {
        fs::read_to_string(self.dir(host).join("log")).unwrap_or_default()
    }

    pub fn peers(&self) -> String {
        let peers = self.addrs.iter().zip(1..).map(|(addr, id)| format!("{id}={addr}"));
        peers.collect::<Vec<_>>().join(",")
    }

    /// Bootstraps a cluster with tickets, and gives the worker host a client certificate.
    pub fn bootstrap(&mut self) {
        self.run("queue-a", &format!("raftq cert init --peers {} tls", self.peers()));
        self.start(1);
        for id in [2, 3] {
            let host = NODE_HOSTS[id - 1];
            self.run("queue-a", &format!("raftq cluster invite {id} --tls tls > ../{host}/ticket"));
            self.start(id);
            until("a certificate", || self.log(host).contains("has its certificate").then_some(()));
        }
        self.run(
            "queue-a",
            "raftq cert client worker-a tls
             ssh worker-a raftq cert install-ca - < tls/ca.crt
             ssh worker-a raftq cert install-client - < worker-a.pem",
        );
        self.wait_connected();
    }

    /// Starts a node, and waits until it listens.
    pub fn start(&mut self, id: usize) {
        let (host, addr) = (NODE_HOSTS[id - 1], &self.addrs[id - 1]);
        let place = match id {
            1 => format!("--id 1 --listen {addr} --peers {}", self.peers()),
            _ => "--join @ticket".into(),
        };
        let starts = || self.log(host).matches("listens on").count();
        let before = starts();
        // A new node zeroes and syncs two log segments, so keep them small.
        let flags = "--slots 0 --segment 1MiB --data data --tls tls";
        let node = self.spawn(host, &format!("raftq node {place} {flags}"));
        until("the node listens", || (starts() > before).then_some(()));
        self.nodes[id - 1] = Some(node);
    }

    pub fn kill(&mut self, id: usize) {
        self.nodes[id - 1] = None;
    }

    pub fn addr(&self, id: usize) -> &str {
        &self.addrs[id - 1]
    }

    pub fn kill_all(&mut self) {
        self.nodes = [None, None, None];
    }

    pub fn wait_connected(&self) {
        self.run("queue-a", "raftq cluster status --wait --timeout 30s");
    }

    /// Returns the `ca.crt` of every node, of every node's user, and of the worker.
    pub fn trusted_cas(&self) -> Vec<String> {
        let nodes = NODE_HOSTS.map(|host| self.dir(host).join("tls/ca.crt"));
        let users = NODE_HOSTS.into_iter().chain([WORKER_HOST]);
        let users = users.map(|host| self.dir(host).join("config/raftq/ca.crt"));
        nodes.into_iter().chain(users).map(read).collect()
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for host in NODE_HOSTS.into_iter().chain([WORKER_HOST]) {
                eprintln!("--- {host}\n{}", self.log(host));
            }
        }
    }
}

//! A node with a low open-file limit prefers its log to its clients, and survives a shortage.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use raftq::client::blocking::Client;
use raftq::client::job::Job;
use raftq::net::shared::FULL;
use raftq::wire::hello::Hello;

use crate::support::binary::raftq_binary;
use crate::support::harness::{WAIT_TIMEOUT, scratch, until};
use crate::support::ports::free_addr;
use crate::support::raw::{RawConnection, dial, opening};

/// A single node with an open-file limit. Dropping it kills the node and removes its directory.
struct Node {
    child: Child,
    addr: String,
    dir: PathBuf,
}

impl Node {
    /// Starts a node with segments so small that a few jobs fill one.
    fn start(name: &str, files: &str, flags: &[&str]) -> Self {
        let dir = scratch(name);
        let addr = free_addr();
        let child = Command::new("prlimit")
            .arg(format!("--nofile={files}"))
            .arg(raftq_binary())
            .args(["node", "--id", "1", "--listen", &addr, "--peers", &format!("1={addr}")])
            .args(["--slots", "1", "--segment", "64KiB", "--log-keep", "64KiB", "--data"])
            .arg(dir.join("data"))
            .arg("--trust-socket-owner")
            .args(flags)
            .env_remove("RUST_LOG")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(dir.join("log")).unwrap())
            .spawn()
            .unwrap();
        Self { child, addr, dir }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.join("log")).unwrap()
    }

    fn client(&self) -> Client {
        let client = Client::builder().seeds([&self.addr]).request_timeout(WAIT_TIMEOUT).build();
        let client = client.unwrap();
        client.submit(job()).unwrap();
        client
    }

    /// Changes the running node's soft limit on open files.
    fn limit(&self, files: u64) {
        let pid = self.child.id();
        let args = [format!("--pid={pid}"), format!("--nofile={files}:")];
        assert!(Command::new("prlimit").args(args).status().unwrap().success());
    }

    fn open_files(&self) -> impl Iterator<Item = u64> {
        let files = fs::read_dir(format!("/proc/{}/fd", self.child.id())).unwrap();
        files.map(|file| file.unwrap().file_name().to_str().unwrap().parse().unwrap())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
        fs::remove_dir_all(&self.dir).ok();
    }
}

fn job() -> Job {
    Job::payload("nobody-takes-them", vec![b'x'; 8000])
}

/// Submits enough jobs to fill `segments` log segments.
fn fill(segments: usize, client: &Client) {
    for _ in 0..segments * 8 {
        client.submit(job()).unwrap();
    }
}

/// Connects and sends a hello without waiting for the response.
fn idle(addr: &str) -> TcpStream {
    let mut stream = dial(addr);
    stream.write_all(&opening(&Hello::client("idle"))).unwrap();
    stream
}

#[test]
fn node_at_its_connection_limit_keeps_working() {
    let node = Node::start("full of clients", "201", &["--snapshot-at", "128KiB"]);
    let client = node.client();
    let mut held = Vec::new();
    let refused = loop {
        let mut stream = idle(&node.addr);
        let mut answer = vec![0; 8 + 16 + 64];
        stream.read_exact(&mut answer).unwrap();
        if String::from_utf8_lossy(&answer).contains("RESOURCE_EXHAUSTED") {
            stream.read_to_end(&mut answer).unwrap();
            break String::from_utf8_lossy(&answer).into_owned();
        }
        held.push(stream);
        assert!(held.len() < 200, "none is refused");
    };
    assert!(refused.contains(FULL), "{refused}");
    fill(5, &client);
    let ran = client.submit(Job::command(["true"])).unwrap();
    assert!(client.wait(&[ran.id], Some(WAIT_TIMEOUT)).unwrap()[0].is_ok());

    let mut probe = dial(&node.addr);
    probe.write_all(b"GET /healthz HTTP/1.1\r\nHost: n\r\n\r\n").unwrap();
    let mut page = String::new();
    probe.read_to_string(&mut page).unwrap();
    assert!(page.starts_with("HTTP/1.1 200 "), "{page}");

    let log = node.log();
    let warnings: Vec<&str> = log.lines().filter(|line| line.contains("WARN")).collect();
    assert!(log.matches("LimitNOFILE=").count() == 1 && !log.contains("cannot accept"), "{log}");
    let told = warnings.iter().find_map(|line| {
        let (_, rest) = line.split_once("only 201 files, so this node accepts ")?;
        rest.split(' ').next()?.parse::<usize>().ok()
    });
    // The test's client and the worker use two more connections.
    let told = told.unwrap();
    assert!((told - 2..=told).contains(&held.len()), "{}: {warnings:?}", held.len());
    until("a snapshot is written", || node.log().contains("a snapshot at").then_some(()));
}

/// Another process on the host may take the last free file at any time.
#[test]
fn brief_descriptor_exhaustion_is_harmless() {
    let node = Node::start("no free file", "1000:1000", &[]);
    let client = node.client();
    node.limit(node.open_files().max().unwrap() + 1);
    let mut held = Vec::new();
    until("no connection is accepted", || {
        held.push(idle(&node.addr));
        node.log().contains("cannot accept connections").then_some(())
    });
    fill(2, &client);
    assert!(!node.log().contains("waiting to open"), "there is a reserve: {}", node.log());

    let filling = std::thread::Builder::new().spawn(move || fill(15, &client));
    until("the reserve is used up", || node.log().contains("waiting to open").then_some(()));
    node.limit(1000);
    filling.unwrap().join().unwrap();
    RawConnection::client(&node.addr);
}

/// The node raises its own limit, but some programs fail with descriptors above 1,024.
#[test]
fn commands_inherit_the_original_open_file_limit() {
    let node = Node::start("found", "1024:4096", &[]);
    let client = node.client();
    let id = client.submit(Job::command(["sh", "-c", "ulimit -Sn"])).unwrap().id;
    let ended = client.wait(&[id], Some(WAIT_TIMEOUT)).unwrap().remove(0).unwrap();
    assert_eq!(&ended.output[..], b"1024\n", "{ended:?}");
}

#[test]
fn node_fails_to_start_if_the_open_file_limit_is_too_low() {
    let mut node = Node::start("too few files", "100", &[]);
    let code = node.child.wait().unwrap().code();
    let log = node.log();
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("can open only 100 files") && log.contains("ulimit -n"), "{log}");
}

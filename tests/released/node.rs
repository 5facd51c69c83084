//! Runs today's binary on data that a release wrote.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use serde_json::Value;

use crate::support::binary::raftq_binary;
use crate::support::harness::until;
use crate::support::ports::free_addr;
use crate::support::released::Release;

/// The queue of the jobs that [`Node::check_upgraded`] submits.
pub(crate) const PROBE_QUEUE: &str = "probe";

/// The lowest level at which a cluster accepts changes.
pub(crate) const FLOOR: u64 = 13;

/// A node whose data is in `dir/data`. Dropping it kills the process and removes `dir`.
pub(crate) struct Node {
    dir: PathBuf,
    /// Pairs of an option and its value.
    args: Vec<String>,
    process: Option<Child>,
}

impl Node {
    pub(crate) fn new(dir: PathBuf, args: &[&str]) -> Self {
        Self { dir, args: args.iter().map(ToString::to_string).collect(), process: None }
    }

    /// Takes the node's original arguments from `dir/node.args`.
    pub(crate) fn recorded(dir: PathBuf) -> Self {
        let args = fs::read_to_string(dir.join("node.args")).unwrap();
        Self::new(dir, &args.lines().collect::<Vec<_>>())
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Starts the node, and waits until it listens. The directory records the node's port, so
    /// concurrent runs of a test wait for each other.
    pub(crate) fn start(&mut self) {
        let (log, data) = (self.path("node.log"), self.path("data"));
        until("the node has its port", || {
            let process = Command::new(raftq_binary())
                .arg("node")
                .args(&self.args)
                .arg("--data")
                .arg(&data)
                .env("OF_THE_NODE", "inherited")
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(File::create(&log).unwrap())
                .spawn()
                .expect("the node starts");
            let process = self.process.insert(process);
            let says = |text| fs::read_to_string(&log).unwrap().contains(text);
            let ended = until("the node listens, or ends", || match process.try_wait().unwrap() {
                None => says("listens on").then_some(None),
                ended @ Some(_) => Some(ended),
            });
            assert!(ended.is_none() || says("already in use"), "{}", self.log());
            ended.is_none().then_some(())
        });
    }

    pub(crate) fn stop(&mut self) {
        let mut process = self.process.take().unwrap();
        let asked = Command::new("kill").args(["-TERM", &process.id().to_string()]).status();
        assert!(asked.unwrap().success());
        let ended = until("the node ends", || process.try_wait().unwrap());
        assert!(ended.success(), "{ended}: {}", self.log());
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("node.log")).unwrap_or_default()
    }

    pub(crate) fn raftq(&self, args: &[&str]) -> Output {
        let listen = self.args.iter().position(|arg| arg == "--listen").unwrap();
        Command::new(raftq_binary())
            .args(args)
            .env("RAFTQ_ADDRS", &self.args[listen + 1])
            .stdin(Stdio::null())
            .output()
            .expect("raftq runs")
    }

    /// Runs a subcommand that must succeed.
    pub(crate) fn stdout(&self, args: &[&str]) -> Vec<u8> {
        let output = self.raftq(args);
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    /// Runs a subcommand that must succeed, and that prints one object.
    pub(crate) fn json(&self, args: &[&str]) -> Value {
        serde_json::from_slice(&self.stdout(&[args, &["--json"]].concat())).unwrap()
    }

    /// Replaces any data directory by one that is restored from a backup, on a free port.
    pub(crate) fn restore(&mut self, backup: &Path) {
        let (addr, data) = (free_addr(), self.path("data"));
        let kept = self.args.chunks(2).filter(|it| it[0] != "--peers" && it[0] != "--listen");
        self.args = kept.flatten().cloned().chain(["--listen".to_owned(), addr.clone()]).collect();
        if data.exists() {
            fs::remove_dir_all(&data).unwrap();
        }
        let restore = ["backup", "restore", backup.to_str().unwrap(), "--advertise", &addr];
        // With a fence given, the restore does not depend on this machine's clock.
        let options = ["--data", data.to_str().unwrap(), "--fences-above", "10000000"];
        self.stdout(&[&restore[..], &options, &["--paused=false"]].concat());
    }

    /// Checks that a cluster which has just started accepts a job within 5 s, has reached the floor
    /// by then, and still has the defaults with which the release founded it.
    pub(crate) fn check_upgraded(&self, release: Release) {
        let submit = ["submit", "--timeout", "5s", "--queue", PROBE_QUEUE, "--"];
        let id = self.stdout(&[&submit[..], &["sh", "-c", "echo ${OF_THE_NODE:-clean}"]].concat());
        let id = std::str::from_utf8(&id).unwrap().trim();
        let is_closed = self.json(&["auth"])["required"].as_bool().unwrap();
        let level = self.json(&["cluster", "level"])["level"].as_u64().unwrap();
        assert!(level >= FLOOR, "level {level}");

        // The defaults of a new cluster changed at levels 3, 8 and 5. The level after the floor
        // closes an open cluster.
        assert!(
            is_closed == (release.level >= 3) || is_closed && level > FLOOR,
            "at level {level}"
        );
        let lease = if release.level >= 8 { "auto" } else { "3s" };
        assert_eq!(self.json(&["cluster", "limits"])["lease"], lease);
        self.stdout(&["wait", "--timeout", "30s", id]);
        let environment = if release.level >= 5 { "clean\n" } else { "inherited\n" };
        assert_eq!(self.json(&["get", id])["output"], environment);
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take()
            && process.kill().is_ok()
            && process.wait().is_err()
        {
            eprintln!("the node has no end");
        }
        if std::thread::panicking() {
            eprintln!("--- the node\n{}", self.log());
        }
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            eprintln!("{} is left behind: {error}", self.dir.display());
        }
    }
}

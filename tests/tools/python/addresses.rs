//! Python clients and workers that stay connected while every seed address goes away.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::needs::{PYTHON, Test, python, tests};
use crate::support::harness::{Cluster, until};
use crate::support::released::unpack_python_file;

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [PYTHON] => {
            python_worker_and_idle_client_find_moved_nodes,
            the_released_python_client_keeps_its_connection_and_follows_a_hint_to_a_new_node,
        }
    }
}

/// For each line, submits a job of that many bytes, and prints how many requests its connection has
/// carried.
const SUBMITTER: &str = "
import sys, raftq
request, used = raftq.Connection.request, []
raftq.Connection.request = lambda *args: used.append(args[0]) or request(*args)
client = raftq.Client(sys.argv[1], 30)
for line in sys.stdin:
    client.submit(payload=bytes(int(line)), queue='kept')
    print(used[-1].corr, flush=True)
";

/// A Python process that is killed on drop.
struct Python(Child);

impl Python {
    /// Starts Python with the `raftq.py` in this folder of the repository.
    fn start(folder: impl AsRef<Path>, args: &[&str]) -> Self {
        let python = python();
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let mut command = Command::new(python);
        command.arg("-B").args(args).current_dir(root).env("PYTHONPATH", root.join(folder));
        Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap())
    }

    fn submit(&mut self, bytes: usize) -> u32 {
        writeln!(self.0.stdin.as_ref().unwrap(), "{bytes}").unwrap();
        let mut line = String::new();
        BufReader::new(self.0.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        line.trim().parse().expect("the submit is acknowledged")
    }
}

impl Drop for Python {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

fn python_worker_and_idle_client_find_moved_nodes() {
    let mut cluster = Cluster::start("addresses python", 3, &["--slots", "0"]);
    let leader = cluster.leader();
    let seed = cluster.addr(leader);
    let mut client = Python::start("scripts", &["-c", SUBMITTER, seed]);
    let _worker = Python::start("scripts", &["tests/tools/python/worker.py", seed, "only"]);
    client.submit(1);
    until("the worker", || cluster.ok(&["workers", "--json"]).contains("\"live\"").then_some(()));
    cluster.move_peers_and_kill(leader);
    // The payload is so large that the write fails before the client reads anything.
    client.submit(1_000_000);
    // The worker has not reported yet, so it opens its connection for reports only now.
    let output = cluster.ok(&["submit", "--queue", "work", "--payload", "1", "--wait"]);
    assert_eq!(output.trim(), "1 ms in work");
}

fn the_released_python_client_keeps_its_connection_and_follows_a_hint_to_a_new_node() {
    let mut cluster = Cluster::start("addresses released", 1, &["--slots", "0"]);
    let seed = cluster.addr(1).to_owned();
    let released = unpack_python_file("3a795ca", cluster.dir());
    let mut client = Python::start(released, &["-c", SUBMITTER, &seed]);
    let before = client.submit(1);
    let id = cluster.add_node();
    cluster.spawn_bare(id, &["--join", &seed]);
    until("a learner", || cluster.status()?["nodes"].get(1).map(drop));
    assert!(client.submit(1) > before, "the change of members has cost its connection");
    until("a transfer", || {
        cluster.raftq(&["cluster", "transfer", "--to", "2"]).status.success().then_some(())
    });
    client.submit(1);
    cluster.ok(&["cluster", "remove", "1"]);
    cluster.wait_exit(1);
    client.submit(1);
    assert_eq!(cluster.ok(&["list", "--queue", "kept", "--json"]).lines().count(), 4);
}

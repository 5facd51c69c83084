//! Job output on real nodes: during and after a run, from any node, and across crashes.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use futures::FutureExt;

use crate::support::binary::raftq_binary;
use crate::support::gate::{Gate, runner, submit};
use crate::support::harness::{Cluster, until};
use crate::support::http::get;

/// A lease that no election outlasts, so that the command does not restart.
const LONG_LEASE: [&str; 2] = ["--lease", "5m"];

/// A running `raftq logs` process and its output.
struct LogsProcess {
    child: Child,
    stdout: BufReader<ChildStdout>,
}

impl LogsProcess {
    fn begin(addrs: &str, args: &[&str]) -> Self {
        let mut child = Command::new("timeout")
            .args(["240", raftq_binary(), "--addrs", addrs, "logs"])
            .args(args)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        Self { child, stdout }
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.stdout.read_line(&mut line).unwrap();
        line
    }

    /// Waits for the exit. Returns the rest of stdout, all of stderr, and the exit code.
    fn end(mut self) -> (Vec<u8>, String, Option<i32>) {
        let mut rest = Vec::new();
        self.stdout.read_to_end(&mut rest).unwrap();
        let mut told = String::new();
        self.child.stderr.take().unwrap().read_to_string(&mut told).unwrap();
        (rest, told, self.child.wait().unwrap().code())
    }
}

impl Drop for LogsProcess {
    fn drop(&mut self) {
        // The process has already exited, unless the test failed.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

fn resident_kib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Returns the pid of the node's guard process.
fn guard_of(node: u32) -> u32 {
    let children = fs::read_to_string(format!("/proc/{node}/task/{node}/children")).unwrap();
    let threads = fs::read_dir(format!("/proc/{node}/task")).unwrap();
    let of_threads = threads.filter_map(|thread| {
        fs::read_to_string(Path::new(&thread.ok()?.path()).join("children")).ok()
    });
    let all: Vec<u32> = of_threads
        .chain([children])
        .flat_map(|pids| {
            pids.split_whitespace().map(|pid| pid.parse().unwrap()).collect::<Vec<_>>()
        })
        .collect();
    let is_guard = |pid: &&u32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&line).split('\0').any(|word| word == "guard")
    };
    *all.iter().find(is_guard).unwrap()
}

#[test]
fn live_and_stored_output_is_readable_from_every_node() {
    let cluster = Cluster::start("logs", 3, &[]);
    let gate = Gate::new(&cluster, "gate");
    let script = format!("echo one; {}; echo two >&2; printf three", gate.shell());
    let id = submit(&cluster, &LONG_LEASE, &script);
    // The follower of a pending job would print a notice.
    runner(&cluster, &id, 1);
    let mut all: Vec<LogsProcess> = cluster
        .ids()
        .iter()
        .map(|node| LogsProcess::begin(cluster.addr(*node), &["-f", &id]))
        .collect();
    for following in &mut all {
        assert_eq!(following.line(), "one\n", "while it runs");
    }
    // Without `-f`, the command prints the output so far and exits.
    for node in cluster.ids() {
        let (text, told, code) = LogsProcess::begin(cluster.addr(node), &[&id]).end();
        assert_eq!((text.as_slice(), told.as_str(), code), (&b"one\n"[..], "", Some(0)));
    }
    let text = cluster.text(1, &format!("output {id}\n"));
    assert!(text.contains("FAILED_PRECONDITION") && text.contains("raftq logs"), "{text}");
    gate.open();
    for following in all {
        let (rest, told, code) = following.end();
        assert_eq!((rest.as_slice(), told.as_str(), code), (&b"two\nthree"[..], "", Some(0)));
    }
    for node in cluster.ids() {
        for args in [&["-f", &id][..], &[&id]] {
            let (text, _, code) = LogsProcess::begin(cluster.addr(node), args).end();
            assert_eq!((text.as_slice(), code), (&b"one\ntwo\nthree"[..], Some(0)));
        }
        let text = cluster.text(node, &format!("output {id}\n"));
        assert!(text.contains("one\ntwo\nthree\nOK\n"), "{text}");
    }
    let parts = cluster.ok(&["logs", "--json", &id]);
    let parts: Vec<serde_json::Value> =
        parts.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(parts.len(), 3, "{parts:?}");
    assert!(parts[0]["worker"].as_str().unwrap().starts_with("node-"));
    assert_eq!(parts[1]["output"], "one\ntwo\nthree");
    assert_eq!((&parts[2]["status"], &parts[2]["attempt"]), (&"completed".into(), &1.into()));
    let unknown = cluster.raftq(&["logs", "-f", "00000000000000000000000000000001"]);
    assert_eq!(unknown.status.code(), Some(3));
}

#[test]
fn following_logs_continues_across_retries_until_the_job_ends() {
    let cluster = Cluster::start("logs retry", 3, &[]);
    let gate = Gate::new(&cluster, "gate");
    let script = format!("echo attempt $RAFTQ_ATTEMPT; {}; exit 7", gate.shell());
    // This job stays pending because no worker has the tag.
    let waits = submit(&cluster, &["--tag", "moon"], "true");
    let (text, told, code) = LogsProcess::begin(&cluster.addrs(), &[&waits]).end();
    assert_eq!((text.len(), told.trim(), code), (0, "raftq: waiting for a worker", Some(0)));

    let id = submit(&cluster, &["--retries", "1", "--backoff", "1s", "--lease", "5m"], &script);
    let mut following = LogsProcess::begin(&cluster.addrs(), &["-f", &id]);
    assert_eq!(following.line(), "attempt 1\n");
    gate.open();
    let (rest, told, code) = following.end();
    assert_eq!((rest.as_slice(), code), (&b"attempt 2\n"[..], Some(8)), "{told}");
    assert!(told.contains("raftq: attempt 2 began at node-"), "{told}");
    assert!(told.contains("the job has failed"), "{told}");

    let cancelled = LogsProcess::begin(&cluster.addrs(), &["-f", &waits]);
    cluster.ok(&["cancel", &waits]);
    assert_eq!(cancelled.end().2, Some(8));
}

#[test]
fn logs_follow_survives_losing_the_leader_and_the_worker() {
    let mut cluster = Cluster::start("logs kills", 5, &[]);
    let (first, second) = (Gate::new(&cluster, "first"), Gate::new(&cluster, "second"));
    let script = format!(
        "echo attempt $RAFTQ_ATTEMPT; {}; echo then; {}; echo end",
        first.shell(),
        second.shell()
    );
    // The lease outlasts a slow election, and expires soon after the job's node is killed.
    let options = ["--lease", "8s", "--kill-after", "0s"];
    // Find a job that runs on a follower, so that killing the leader does not affect it.
    let (id, node, leader) = until("a job beside the leader", || {
        let id = submit(&cluster, &options, &script);
        let node = runner(&cluster, &id, 1);
        let leader = cluster.leader();
        (node != leader).then_some((id, node, leader))
    });
    let mut following = LogsProcess::begin(&cluster.addrs(), &["-f", &id]);
    assert_eq!(following.line(), "attempt 1\n");
    cluster.kill(leader);
    first.open();
    assert_eq!(following.line(), "then\n", "bytes need no leader");
    cluster.kill(node);
    // Another node now runs the job, and the new attempt's output is shown from its start.
    assert_eq!(following.line(), "attempt 2\n");
    assert_eq!(following.line(), "then\n");
    second.open();
    let (rest, told, code) = following.end();
    assert_eq!((rest.as_slice(), code), (&b"end\n"[..], Some(0)), "{told}");
    assert!(told.contains(&format!("lost {}", cluster.addr(node))), "{told}");
    assert!(told.contains("attempt 2 began at node-"), "{told}");
}

#[test]
fn output_flood_is_followed_completely_in_bounded_memory() {
    const FLOOD: u64 = 100 << 20;
    let cluster = Cluster::start_exactly("logs flood", 3, &["--segment", "1MiB"], false);
    let (gate, over) = (Gate::new(&cluster, "gate"), Gate::new(&cluster, "over"));
    let script = format!(
        "echo begin; {}; head -c {FLOOD} /dev/zero; echo end; {}",
        gate.shell(),
        over.shell()
    );
    let id = submit(&cluster, &LONG_LEASE, &script);
    let node = runner(&cluster, &id, 1);
    let mut following = LogsProcess::begin(&cluster.addrs(), &["-f", &id]);
    assert_eq!(following.line(), "begin\n");
    let (node, guard) = (cluster.pid(node), guard_of(cluster.pid(node)));
    let before = (resident_kib(node), resident_kib(guard));
    gate.open();
    // The test does not read from `following` here, which must not block the job.
    let last = until("the end of the flood", || {
        let output = cluster.raftq(&["logs", &id]);
        assert!(output.stdout.len() <= 256 << 10, "{} bytes", output.stdout.len());
        output.stdout.ends_with(b"end\n").then_some(output)
    });
    let missing = String::from_utf8_lossy(&last.stderr).into_owned();
    assert!(missing.contains("bytes dropped"), "{missing}");
    let after = (resident_kib(node), resident_kib(guard));
    assert!(after.0 < before.0 + 24_000 && after.1 < before.1 + 24_000, "{before:?} {after:?}");
    over.open();
    let (rest, told, code) = following.end();
    assert_eq!(code, Some(0), "{told}");
    assert!(rest.ends_with(b"end\n"));
    assert_eq!((rest.len() as u64, told.as_str()), (FLOOD + 4, ""), "the follower reads the file");
    let job = cluster.json(&["get", &id]);
    assert_eq!(job["output_cut"], true);
    let kept = cluster.raftq(&["logs", &id]);
    assert!((12 << 10..=16 << 10).contains(&kept.stdout.len()));
    assert!(kept.stdout.ends_with(b"end\n"));
    assert!(String::from_utf8_lossy(&kept.stderr).contains("only a part is kept"));
}

#[test]
fn logs_follow_reports_the_length_of_a_gap_and_fails() {
    let cluster = Cluster::start("logs gap", 1, &["--output-keep", "0"]);
    let gate = Gate::new(&cluster, "gate");
    let script = format!("head -c 999999 /dev/zero; echo; {}", gate.shell());
    let id = submit(&cluster, &LONG_LEASE, &script);
    until("the end of the output", || {
        cluster.raftq(&["logs", &id]).stdout.ends_with(b"\n").then_some(())
    });
    let mut following = LogsProcess::begin(&cluster.addrs(), &["-f", &id]);
    let dropped = 1_000_000 - following.line().len();
    gate.open();
    let (rest, told, code) = following.end();
    let notice = format!("raftq: ... {},{:03} bytes dropped\n", dropped / 1000, dropped % 1000);
    assert!(told.starts_with(&notice) && told.contains("the output is incomplete"), "{told}");
    assert_eq!((rest.len(), code), (0, Some(1)), "{told}");
}

#[test]
fn following_logs_streams_a_library_workers_log_then_its_result() {
    let cluster = Cluster::start("logs own", 3, &[]);
    let gate = Gate::new(&cluster, "gate");
    let job = ["submit", "--queue", "own", "--payload", "x", "--keep-output", "1KiB"];
    let id = cluster.ok(&[&job[..], &LONG_LEASE[..]].concat()).trim().to_owned();
    let client = raftq::Client::builder().seeds(cluster.addrs().split(',')).build().unwrap();
    let wait = gate.shell();
    let worker = raftq::Worker::new(&client).queue_blocking("own", move |job, _| {
        job.log("<halfway>");
        Command::new("sh").args(["-c", &wait]).status().map(|_| "done\n")
    });
    let (stop, stopped) = futures::channel::oneshot::channel::<()>();
    let worker = async_std::task::spawn(worker.run_until(stopped.map(drop)));
    let mut following = LogsProcess::begin(&cluster.addrs(), &["-f", &id]);
    assert_eq!(following.line(), "<halfway>\n");
    until("the job's page shows the log", || {
        let page = get(cluster.addr(2), &format!("/jobs/{id}")).text();
        page.contains("&lt;halfway&gt;").then_some(())
    });
    gate.open();
    let (text, told, code) = following.end();
    assert_eq!((text.as_slice(), code), (&b"done\n"[..], Some(0)), "{told}");
    drop(stop);
    async_std::task::block_on(worker).unwrap();
}

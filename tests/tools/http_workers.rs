//! The workers of docs/http.md, as they stand there.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Child, Command};

use serde_json::Value;

use crate::needs::{CURL, JQ, NODE_JS, Test, tests};
use crate::support::harness::{Cluster, one_heavy_test, until};

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [NODE_JS] => {
            worker_in_node_js_completes_a_thousand_jobs_through_a_leader_kill,
        }
        [CURL, JQ] => {
            worker_in_a_shell_does_its_jobs_though_its_first_node_is_dead,
        }
    }
}

const PAGE: &str = include_str!("../../docs/http.md");

/// Returns the code that stands behind a sentence of the page.
fn code(behind: &str) -> &'static str {
    let (_, rest) = PAGE.split_once(behind).expect(behind);
    let (_, block) = rest.split_once("```").expect("a block");
    let (_, block) = block.split_once('\n').expect("its first line");
    block.split_once("```").expect("its end").0
}

/// A worker that ends with the test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(Some(_))) {
            return;
        }
        let group = format!("-{}", self.0.id());
        let ended = Command::new("kill").args(["-KILL", "--", &group]).status();
        if ended.is_err() || self.0.wait().is_err() {
            eprintln!("a worker may still run");
        }
    }
}

/// Starts a worker of the page.
fn start(cluster: &Cluster, program: &str, ending: &str, name: &str) -> Running {
    use std::os::unix::process::CommandExt;
    let file = cluster.dir().join(format!("worker.{ending}"));
    fs::write(&file, code(&format!("`{program} worker.{ending} NAME QUEUE`"))).unwrap();
    let child = Command::new(program)
        .arg(&file)
        .args([name, "mail"])
        .env("RAFTQ_ADDRS", cluster.addrs())
        .process_group(0)
        .spawn();
    Running(child.unwrap())
}

fn submit(cluster: &Cluster, count: usize) {
    let lines: String =
        (0..count).map(|at| format!("{{\"queue\":\"mail\",\"payload\":\"job {at}\"}}\n")).collect();
    let done = cluster.raftq_in(&["submit", "--batch", "-"], lines.as_bytes());
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
}

fn completed(cluster: &Cluster) -> Vec<Value> {
    let jobs = cluster.ok(&["list", "--status", "completed", "--limit", "2000", "--json"]);
    jobs.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// A worker that is to end does so.
fn leaves(cluster: &Cluster, worker: &mut Running, name: &str) {
    cluster.ok(&["worker", "drain", name]);
    let status = until("it ends", || worker.0.try_wait().unwrap());
    assert!(status.success(), "{status}");
}

fn worker_in_node_js_completes_a_thousand_jobs_through_a_leader_kill() {
    let _turn = one_heavy_test();
    let mut cluster = Cluster::start("web node.js", 3, &["--slots", "0"]);
    submit(&cluster, 1000);
    let mut worker = start(&cluster, "node", "mjs", "mailer");
    until("some are done", || (completed(&cluster).len() > 100).then_some(()));
    let leader = cluster.leader();
    cluster.kill(leader);
    for goal in (200..=1000).step_by(100) {
        until("more are done", || (completed(&cluster).len() >= goal).then_some(()));
    }
    let jobs = completed(&cluster);
    let done: BTreeSet<&str> = jobs.iter().map(|job| job["output"].as_str().unwrap()).collect();
    assert!(done.len() == 1000 && done.iter().all(|output| output.starts_with("did job ")));
    assert!(jobs.iter().all(|job| job["attempt"] == 1), "nobody else had them");
    leaves(&cluster, &mut worker, "mailer");
}

fn worker_in_a_shell_does_its_jobs_though_its_first_node_is_dead() {
    let mut cluster = Cluster::start("web shell", 3, &["--slots", "0"]);
    cluster.kill(1);
    submit(&cluster, 3);
    let mut worker = start(&cluster, "sh", "sh", "sheller");
    let jobs = until("all are done", || {
        let jobs = completed(&cluster);
        (jobs.len() == 3).then_some(jobs)
    });
    let done: BTreeSet<&str> = jobs.iter().map(|job| job["output"].as_str().unwrap()).collect();
    assert_eq!(done, BTreeSet::from(["JOB 0", "JOB 1", "JOB 2"]));
    leaves(&cluster, &mut worker, "sheller");
}

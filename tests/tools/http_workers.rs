//! Runs the examples of `docs/http-workers.md`.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};

use raftq::client::blocking::Client;
use serde_json::Value;

use crate::needs::{CURL, JQ, NODE_JS, Test, tests};
use crate::support::harness::{Cluster, until};

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [NODE_JS] => {
            worker_in_node_js_completes_a_thousand_jobs_through_a_leader_kill,
            worker_in_node_js_reports_results_and_fails_jobs_with_bad_results,
            worker_in_node_js_gets_a_binary_payload,
            worker_in_node_js_obeys_timeouts_cancellation_and_sigterm,
            worker_in_node_js_exits_if_a_handler_ignores_its_timeout,
            worker_in_node_js_keeps_a_leased_job_through_an_outage,
            worker_in_node_js_stops_a_job_whose_lease_expires,
        }
        [CURL, JQ] => {
            introductory_script_completes_a_job,
        }
    }
}

const PAGE: &str = include_str!("../../docs/http-workers.md");

/// Returns the code block that follows this text on the page.
fn code(behind: &str) -> &'static str {
    let (_, rest) = PAGE.split_once(behind).expect(behind);
    let (_, block) = rest.split_once("```").expect("a block");
    let (_, block) = block.split_once('\n').expect("its first line");
    block.split_once("```").expect("its end").0
}

/// A worker that is killed on drop.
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

const SOURCE: &str = include_str!("../examples/http_worker.mjs");

const HANDLER: &str = "  return `did ${job.payload}`;\n}";

/// Replaces the example's handler with one that the payload controls. It also logs requests to the
/// file `requests`, and adds an unknown key to a report of the output `bad`, so that the node
/// rejects it.
const TEST_HANDLER: &str = r#"
  return eval(`(async () => ${job.payload})()`);
}
import fs from 'node:fs';
const realFetch = fetch;
globalThis.fetch = (url, request) => {
  fs.appendFileSync('requests', `${url} ${request.body}\n`);
  return realFetch(url, { ...request, body: request.body.replace('"YmFk"', '"", "unknown": 1') });
};
async function gate(name, signal) {
  fs.writeFileSync(`${name}.started`, '');
  while (!fs.existsSync(name)) await sleep(20, null, { signal });
}"#;

/// Starts a node, and the worker with the test handler.
fn start_scripted() -> (Cluster, Running) {
    let cluster = Cluster::start("web worker", 1, &["--slots", "0"]);
    assert!(SOURCE.contains(HANDLER), "the example's handler has changed");
    let worker = spawn(&cluster, &SOURCE.replace(HANDLER, TEST_HANDLER), "scripted");
    (cluster, worker)
}

fn spawn(cluster: &Cluster, source: &str, name: &str) -> Running {
    let file = cluster.dir().join("worker.mjs");
    fs::write(&file, source).unwrap();
    let child = Command::new("node")
        .arg(&file)
        .args([name, "mail"])
        .env("RAFTQ_ADDRS", cluster.addrs())
        .current_dir(cluster.dir())
        .process_group(0)
        .spawn();
    Running(child.unwrap())
}

fn submit_one(cluster: &Cluster, payload: &str, options: &[&str]) -> String {
    let arguments = [&["submit", "--queue", "mail", "--payload", payload], options].concat();
    cluster.ok(&arguments).trim().to_owned()
}

/// Waits until a job has finished, and returns it.
fn finished(cluster: &Cluster, id: &str) -> Value {
    cluster.raftq(&["wait", id]);
    cluster.json(&["get", id])
}

#[track_caller]
fn assert_completes(cluster: &Cluster, payload: &str, output: &str) {
    let job = finished(cluster, &submit_one(cluster, payload, &[]));
    assert!(job["status"] == "completed" && job["output"] == output, "{job}");
}

#[track_caller]
fn assert_fails(cluster: &Cluster, payload: &str, options: &[&str], error: &str) {
    let job = finished(cluster, &submit_one(cluster, payload, options));
    assert!(job["status"] == "failed" && job["error"].to_string().contains(error), "{job}");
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

/// Waits until `goal` jobs have completed. Fails only if the worker makes no progress.
fn wait_for_completed(cluster: &Cluster, goal: u64) {
    // A process for each poll would take CPU time from the worker.
    let client = Client::builder().seeds(cluster.addrs().split(',')).build().unwrap();
    let count = || client.queues().unwrap().iter().map(|queue| queue.completed).sum::<u64>();
    let mut done = 0;
    while done < goal {
        let next = goal.min(done + 10);
        done = until("more jobs complete", || Some(count()).filter(|count| *count >= next));
    }
}

/// Drains a worker, and checks that it exits successfully.
fn assert_drains(cluster: &Cluster, worker: &mut Running, name: &str) {
    cluster.ok(&["worker", "drain", name]);
    let status = until("it ends", || worker.0.try_wait().unwrap());
    assert!(status.success(), "{status}");
}

fn worker_in_node_js_completes_a_thousand_jobs_through_a_leader_kill() {
    let mut cluster = Cluster::start("web node.js", 3, &["--slots", "0"]);
    submit(&cluster, 1000);
    let mut worker = spawn(&cluster, SOURCE, "mailer");
    wait_for_completed(&cluster, 100);
    let leader = cluster.leader();
    cluster.kill(leader);
    wait_for_completed(&cluster, 1000);
    let jobs = completed(&cluster);
    let done: BTreeSet<&str> = jobs.iter().map(|job| job["output"].as_str().unwrap()).collect();
    assert!(done.len() == 1000 && done.iter().all(|output| output.starts_with("did job ")));
    // On a busy machine the worker can lose its lease, which costs the one job that it holds.
    let repeated = jobs.iter().filter(|job| job["attempt"] != 1).count();
    assert!(repeated <= 3, "{repeated} jobs ran again");
    assert_drains(&cluster, &mut worker, "mailer");
}

fn introductory_script_completes_a_job() {
    let cluster = Cluster::start("web script", 1, &["--slots", "0"]);
    let script = code("This script runs one job:").replace("127.0.0.1:7101", cluster.addr(1));
    let done = Command::new("sh").args(["-ec", &script]).output().unwrap();
    assert!(done.status.success(), "{done:?}");
    let jobs = completed(&cluster);
    assert!(jobs.len() == 1 && jobs[0]["output"] == "sent", "{jobs:?} after {done:?}");
}

fn worker_in_node_js_gets_a_binary_payload() {
    let cluster = Cluster::start("web binary", 1, &["--slots", "0"]);
    let file = cluster.dir().join("payload");
    fs::write(&file, b"\xff\0abc").unwrap();
    let _worker = spawn(&cluster, SOURCE, "binary");
    let id = submit_one(&cluster, &format!("@{}", file.display()), &[]);
    cluster.ok(&["wait", &id]);
    assert_eq!(cluster.raftq(&["result", &id]).stdout, "did \u{fffd}\0abc".as_bytes());
}

fn worker_in_node_js_reports_results_and_fails_jobs_with_bad_results() {
    let (cluster, _worker) = start_scripted();
    assert_completes(&cluster, "({ sent: [1] })", r#"{"sent":[1]}"#);
    assert_completes(&cluster, "undefined", "");
    assert_completes(&cluster, "Buffer.from('bytes')", "bytes");
    assert_completes(&cluster, "'thanks 🎉'.slice(0, 8)", "thanks \u{fffd}");
    assert_completes(&cluster, "'é'.repeat(8192)", &"é".repeat(8192));
    assert_fails(&cluster, "'é'.repeat(8192) + '!'", &[], "the result has 16385 bytes");
    assert_fails(&cluster, "{ throw { code: 42 } }", &[], "code: 42");
    assert_fails(&cluster, "{ throw 'thanks 🎉'.slice(0, 8) }", &[], "");
    assert_fails(&cluster, "'bad'", &[], "the report was rejected with 400");
}

fn worker_in_node_js_obeys_timeouts_cancellation_and_sigterm() {
    // This payload runs until a file of the given name exists.
    let gate = |name: &str| format!("gate('{name}', signal)");
    let (cluster, mut worker) = start_scripted();
    let file = |name: &str| cluster.dir().join(name);
    let start = |name: &str| {
        let id = submit_one(&cluster, &gate(name), &[]);
        until("the job starts", || file(&format!("{name}.started")).exists().then_some(()));
        id
    };
    assert_fails(&cluster, &gate("never"), &["--job-timeout", "200ms"], "timed out after");

    let cancelled = start("cancelled");
    cluster.ok(&["cancel", &cancelled]);
    until("the worker confirms that the job stopped", || {
        let requests = fs::read_to_string(file("requests")).unwrap();
        requests.lines().any(|it| it.contains(":report") && it.contains(&cancelled)).then_some(())
    });

    let (running, next) = (start("running"), submit_one(&cluster, &gate("next"), &[]));
    let group = format!("-{}", worker.0.id());
    assert!(Command::new("kill").args(["-TERM", "--", &group]).status().unwrap().success());
    fs::write(file("running"), "").unwrap();
    let status = until("the worker exits", || worker.0.try_wait().unwrap());
    assert!(status.success(), "{status}");
    assert_eq!(cluster.json(&["get", &running])["status"], "completed");
    assert_eq!(cluster.json(&["get", &next])["status"], "pending");
}

fn worker_in_node_js_exits_if_a_handler_ignores_its_timeout() {
    let (cluster, mut worker) = start_scripted();
    let options = ["--job-timeout", "100ms", "--kill-after", "100ms"];
    assert_fails(&cluster, "new Promise(() => {})", &options, "timed out after 100 ms");
    assert_eq!(until("the worker exits", || worker.0.try_wait().unwrap()).code(), Some(1));
}

fn worker_in_node_js_keeps_a_leased_job_through_an_outage() {
    let (mut cluster, worker) = start_scripted();
    let id = submit_one(&cluster, "gate('end', signal)", &["--lease", "5m", "--at-most-once"]);
    until("the job starts", || cluster.dir().join("end.started").exists().then_some(()));
    let signal = |name: &str| {
        let pid = worker.0.id().to_string();
        assert!(Command::new("kill").args([name, &pid]).status().unwrap().success());
    };
    signal("-STOP");
    until("the worker is lost", || cluster.ok(&["workers"]).contains("lost").then_some(()));
    cluster.kill(1);
    signal("-CONT");
    cluster.spawn(1);
    until("the worker registers with the attempt", || {
        let requests = fs::read_to_string(cluster.dir().join("requests")).unwrap();
        requests.lines().any(|it| it.contains(":register") && it.contains(&id)).then_some(())
    });
    fs::write(cluster.dir().join("end"), "").unwrap();
    let job = finished(&cluster, &id);
    assert!(job["status"] == "completed" && job["attempt"] == 1, "{job}");
    assert_completes(&cluster, "'next'", "next");
}

fn worker_in_node_js_stops_a_job_whose_lease_expires() {
    let (mut cluster, _worker) = start_scripted();
    let payload = "gate('never', signal).finally(() => fs.writeFileSync('stopped', ''))";
    let id = submit_one(&cluster, payload, &["--lease", "8s", "--at-most-once"]);
    until("the job starts", || cluster.dir().join("never.started").exists().then_some(()));
    cluster.kill(1);
    until("the job stops", || cluster.dir().join("stopped").exists().then_some(()));
    cluster.spawn(1);
    let job = finished(&cluster, &id);
    assert!(job["error"].to_string().contains("outcome unknown"), "{job}");
}

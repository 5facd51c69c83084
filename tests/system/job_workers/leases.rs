//! Commands and handlers with long leases, against real nodes.

use std::fs;
use std::time::Duration;

use async_std::task;
use futures::FutureExt;
use futures::channel::oneshot;
use raftq::{Client, Context, Worker};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::guard_fixture::is_alive;
use crate::support::harness::{Cluster, quoted, until};

/// Records each start, and runs until the file `go` exists.
const RUN_UNTIL_GO: &str =
    "echo $$ >> pids; echo $PPID > guard; until [ -e go ]; do sleep 0.1; done";

/// Submits a shell script that runs in the cluster's directory, and returns the job's id.
fn submit(cluster: &Cluster, options: &[&str], script: &str) -> String {
    let script = format!("cd {}; {script}", quoted(&cluster.dir().display().to_string()));
    let args = [&["submit"], options, &["--", "sh", "-c", &script]].concat();
    cluster.ok(&args).trim().to_owned()
}

/// Waits until a file has at least `count` lines, and returns them.
fn lines(cluster: &Cluster, file: &str, count: usize) -> Vec<String> {
    until(&format!("{file} has {count} lines"), || {
        let text = fs::read_to_string(cluster.dir().join(file)).ok()?;
        let lines: Vec<_> = text.lines().map(str::to_owned).collect();
        (text.ends_with('\n') && lines.len() >= count).then_some(lines)
    })
}

fn pid_in(cluster: &Cluster, file: &str) -> Pid {
    Pid::from_raw(lines(cluster, file, 1)[0].parse().unwrap()).unwrap()
}

fn until_status(cluster: &Cluster, id: &str, status: &str) -> Value {
    until(status, || Some(cluster.json(&["get", id])).filter(|job| job["status"] == status))
}

fn until_logs(cluster: &Cluster, id: &str, text: &str) {
    until(&format!("the job's output has {text:?}"), || {
        let logs = cluster.raftq(&["logs", id]);
        String::from_utf8_lossy(&[logs.stdout, logs.stderr].concat()).contains(text).then_some(())
    });
}

/// Lets a [`RUN_UNTIL_GO`] job finish, and checks that it ran only once.
fn finish_once(cluster: &Cluster, id: &str) {
    fs::write(cluster.dir().join("go"), "").unwrap();
    assert_eq!(until_status(cluster, id, "completed")["attempt"], 1);
    assert_eq!(lines(cluster, "pids", 1).len(), 1);
}

/// Freezes processes until it is dropped.
struct Frozen(Vec<Pid>);

impl Frozen {
    fn new(pids: &[Pid]) -> Self {
        pids.iter().for_each(|pid| kill_process(*pid, Signal::STOP).unwrap());
        Self(pids.to_vec())
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        for pid in &self.0 {
            let _has_exited = kill_process(*pid, Signal::CONT).is_err();
        }
    }
}

fn node(cluster: &Cluster, id: usize) -> Pid {
    Pid::from_raw(cluster.pid(id).cast_signed()).unwrap()
}

/// Starts a command with a short lease, and returns its process.
fn canary(cluster: &Cluster) -> Pid {
    submit(cluster, &["--lease", "3s"], "echo $$ >> canary; until [ -e go ]; do sleep 0.1; done");
    pid_in(cluster, "canary")
}

#[test]
fn leased_command_survives_a_frozen_node() {
    let cluster = Cluster::start("lease frozen node", 1, &["--slots", "2"]);
    let script = format!("(setsid sh -c 'echo $$ > helper; exec sleep 600' &); {RUN_UNTIL_GO}");
    let id = submit(&cluster, &["--lease", "5m"], &script);
    let (helper, canary) = (pid_in(&cluster, "helper"), canary(&cluster));
    let frozen = Frozen::new(&[node(&cluster, 1)]);
    until("the ordinary command is killed", || (!is_alive(canary)).then_some(()));
    drop(frozen);
    lines(&cluster, "canary", 2);
    assert!(is_alive(helper), "a leased command keeps its daemons");
    kill_process(helper, Signal::KILL).unwrap();
    finish_once(&cluster, &id);
}

#[test]
fn leased_command_survives_a_frozen_guard() {
    let cluster = Cluster::start("lease frozen guard", 1, &["--slots", "2"]);
    let id = submit(&cluster, &["--lease", "5m"], RUN_UNTIL_GO);
    let (guard, canary) = (pid_in(&cluster, "guard"), canary(&cluster));
    let frozen = Frozen::new(&[guard]);
    until("the worker kills the ordinary command", || (!is_alive(canary)).then_some(()));
    assert!(is_alive(guard));
    drop(frozen);
    lines(&cluster, "canary", 2);
    finish_once(&cluster, &id);
}

#[test]
fn leased_command_survives_a_lost_quorum() {
    let cluster = Cluster::start("lease quorum", 3, &["--slots", "2"]);
    cluster.wait_workers();
    let id = submit(&cluster, &["--lease", "5m"], RUN_UNTIL_GO);
    pid_in(&cluster, "pids");
    let canary = canary(&cluster);
    let worker = cluster.json(&["get", &id])["worker"].to_string();
    let others = cluster.ids().into_iter().filter(|id| !worker.contains(&id.to_string()));
    let others: Vec<_> = others.map(|id| node(&cluster, id)).collect();
    let frozen = Frozen::new(&others);
    until("the job's worker has lost its lease", || {
        cluster
            .ids()
            .iter()
            .any(|id| cluster.log(*id).contains("leased jobs continue"))
            .then_some(())
    });
    until("the ordinary command is killed", || (!is_alive(canary)).then_some(()));
    drop(frozen);
    lines(&cluster, "canary", 2);
    finish_once(&cluster, &id);
}

#[test]
fn guard_sends_sigterm_before_the_lease_expires() {
    let cluster = Cluster::start("lease sigterm", 1, &["--slots", "1"]);
    let script = "trap 'echo checkpoint; echo > saved' TERM; echo $$ > pid; \
                  while :; do sleep 0.1; done";
    let id = submit(&cluster, &["--lease", "6s", "--at-most-once"], script);
    let pid = pid_in(&cluster, "pid");
    let frozen = Frozen::new(&[node(&cluster, 1)]);
    lines(&cluster, "saved", 1);
    until("the command is killed", || (!is_alive(pid)).then_some(()));
    drop(frozen);
    let error = until_status(&cluster, &id, "failed")["error"].to_string();
    assert!(error.contains("outcome unknown") && error.contains("lease of 6s"), "{error}");
    until_logs(&cluster, &id, "checkpoint");
}

#[test]
fn cancel_keeps_output() {
    let cluster = Cluster::start("lease cancel", 1, &["--slots", "1"]);
    let script = "trap 'echo cleaned up; exit 3' TERM; echo step 1; echo > began; \
                  while :; do sleep 0.1; done";
    let id = submit(&cluster, &["--lease", "5m"], script);
    lines(&cluster, "began", 1);
    cluster.ok(&["cancel", &id]);
    until("the exit code is stored", || {
        (cluster.json(&["get", &id])["exit_code"] == 3).then_some(())
    });
    ["step 1", "cleaned up"].iter().for_each(|text| until_logs(&cluster, &id, text));
}

#[test]
fn job_restarts_after_a_crash_without_waiting_for_its_lease() {
    let mut cluster = Cluster::start("lease crash", 1, &["--slots", "1"]);
    submit(&cluster, &["--lease", "1h"], RUN_UNTIL_GO);
    let first = pid_in(&cluster, "pids");
    cluster.kill(1);
    cluster.spawn(1);
    lines(&cluster, "pids", 2);
    assert!(!is_alive(first));
    let guard = until("the new guard is known", || {
        Some(pid_in(&cluster, "guard")).filter(|guard| is_alive(*guard))
    });
    kill_process(guard, Signal::KILL).unwrap();
    lines(&cluster, "pids", 3);
}

#[test]
fn leased_handler_survives_a_node_restart_and_reports_its_log_when_cancelled() {
    let mut cluster = Cluster::start("lease handler", 1, &["--slots", "0"]);
    let client = Client::builder().seeds([cluster.addr(1)]).build().unwrap();
    let dir = cluster.dir().to_owned();
    let worker = Worker::new(&client).queue_blocking("q", move |job: Context, payload| {
        let file = dir.join(String::from_utf8_lossy(&payload).as_ref());
        let mut events = fs::read_to_string(&file).unwrap_or_default() + "started\n";
        fs::write(&file, &events).unwrap();
        while !job.is_abandoned() {
            std::thread::sleep(Duration::from_millis(10));
        }
        let why = format!("{:?}\n", job.why_abandoned().unwrap());
        job.log(&why);
        events += &why;
        fs::write(&file, events)
    });
    let (stop, stopped) = oneshot::channel::<()>();
    let worker = task::spawn(worker.grace(Duration::ZERO).run(stopped.map(drop)));
    let [long, _] = ["5m", "3s"].map(|lease| {
        let id = cluster.ok(&["submit", "--queue", "q", "--payload", lease, "--lease", lease]);
        lines(&cluster, lease, 1);
        id.trim().to_owned()
    });
    cluster.kill(1);
    assert_eq!(lines(&cluster, "3s", 2), ["started", "TakenAway"]);
    cluster.spawn(1);
    lines(&cluster, "3s", 3);
    cluster.ok(&["cancel", &long]);
    assert_eq!(lines(&cluster, "5m", 2), ["started", "Cancelled"]);
    until_logs(&cluster, &long, "Cancelled");
    drop(stop);
    task::block_on(worker).unwrap();
}

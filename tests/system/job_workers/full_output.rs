//! The files with the full output of commands, and reading them through any node.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use raftq::wire::message::{Code, Request};
use serde_json::json;

use super::commands::{Process, ask, cluster, worker_token};
use crate::support::gate::{Gate, submit};
use crate::support::harness::{Cluster, until};
use crate::support::http;
use crate::support::probe::add_token;

/// Returns what `seq` prints.
fn numbers(count: u32) -> Vec<u8> {
    (1..=count).flat_map(|number| format!("{number}\n").into_bytes()).collect()
}

fn finished(cluster: &Cluster, options: &[&str], script: &str) -> String {
    let id = submit(cluster, options, script);
    cluster.ok(&["wait", &id]);
    id
}

fn full(cluster: &Cluster, id: &str) -> Vec<u8> {
    cluster.ok(&["logs", "--full", id]).into_bytes()
}

fn files(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
}

fn assert_every_node_serves(cluster: &Cluster, id: &str, expected: &[u8]) {
    for node in cluster.ids() {
        let args = ["--addrs", cluster.addr(node), "logs", "--full", id];
        let mut logs = Process::start(cluster, "full.log", &args, &[]);
        assert_eq!(logs.exit_code(), Some(0));
        assert!(fs::read(cluster.dir().join("full.log")).unwrap() == expected, "node {node}");
        let page = http::get(cluster.addr(node), &format!("/api/v1/jobs/{id}/output?full=true"));
        assert!(page.text().as_bytes() == expected, "HTTP of node {node}");
    }
}

#[test]
fn every_node_serves_the_output_of_a_built_in_worker() {
    let cluster = Cluster::start("full output", 3, &[]);
    let id = finished(&cluster, &[], "seq 200000");
    assert_every_node_serves(&cluster, &id, &numbers(200_000));
    assert!(cluster.ok(&["show", &id]).contains("logs --full"));
    assert!(http::get(cluster.addr(1), &format!("/jobs/{id}")).text().contains("full=true"));
    assert_eq!(full(&cluster, &finished(&cluster, &[], "echo short")), b"short\n");
    let all: Vec<_> =
        cluster.ids().iter().flat_map(|id| files(&cluster.data(*id).join("output"))).collect();
    assert_eq!(all.len(), 1, "short output needs no file");
    assert_eq!(fs::metadata(&all[0]).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn every_node_serves_the_output_of_an_external_worker() {
    let cluster = cluster("full output external", 3);
    let (token, dir) = (worker_token(&cluster, "w"), cluster.dir().display().to_string());
    let args = ["worker", "--commands", "--name", "w", "--output-dir", &dir];
    let start = || Process::start(&cluster, "w.log", &args, &[("RAFTQ_TOKEN", &token)]);
    let worker = start();
    let id = finished(&cluster, &[], "seq 200000");
    assert_every_node_serves(&cluster, &id, &numbers(200_000));
    drop(worker);
    let _worker = start();
    finished(&cluster, &[], "true");
    assert!(full(&cluster, &id) == numbers(200_000), "the file outlasts a restart");
}

#[test]
fn output_of_a_running_command_can_be_followed_from_its_start() {
    let cluster = Cluster::start("full output running", 1, &[]);
    let gate = Gate::new(&cluster, "gate");
    let id = submit(&cluster, &[], &format!("seq 100000; {}; seq 100001 100100", gate.shell()));
    until("all output so far", || {
        (cluster.raftq(&["logs", "--full", &id]).stdout == numbers(100_000)).then_some(())
    });
    let mut follower = Process::start(&cluster, "f.log", &["logs", "--full", "-f", &id], &[]);
    let followed = || fs::read(cluster.dir().join("f.log")).unwrap();
    until("the follower has caught up", || (followed() == numbers(100_000)).then_some(()));
    gate.open();
    assert_eq!(follower.exit_code(), Some(0));
    assert!(followed() == numbers(100_100));
}

#[test]
fn output_of_a_dead_worker_is_reported_as_missing() {
    let cluster = cluster("full output dead", 1);
    let token = worker_token(&cluster, "w");
    let start = |name| {
        let args = ["worker", "--commands", "--name", name];
        Process::start(&cluster, &format!("{name}.log"), &args, &[("RAFTQ_TOKEN", &token)])
    };
    let first = start("first");
    let done = finished(&cluster, &[], "seq 20000");
    let script = "echo $RAFTQ_ATTEMPT; [ $RAFTQ_ATTEMPT = 2 ] || sleep 600";
    let (once, again) = (
        submit(&cluster, &["--at-most-once", "--lease", "3s"], script),
        submit(&cluster, &[], script),
    );
    let mut follower = Process::start(&cluster, "f.log", &["logs", "--full", "-f", &again], &[]);
    follower.wait_for("1\n");
    until("both run", || (cluster.raftq(&["logs", &once]).stdout == b"1\n").then_some(()));
    drop(first);
    let _second = start("second");
    assert_eq!(follower.exit_code(), Some(0));
    follower.wait_for("\n2\n");
    for (id, expected) in [(&once, "may be incomplete"), (&done, "is not running")] {
        let logs = cluster.raftq(&["logs", "--full", id]);
        let text = String::from_utf8_lossy(&logs.stderr);
        assert!(!logs.status.success() && text.contains(expected), "{text}");
    }
}

#[test]
fn oldest_output_is_dropped_and_the_loss_is_reported() {
    let cluster = Cluster::start("full output bound", 1, &["--output-keep", "1MiB"]);
    let id = finished(&cluster, &[], "seq 1000000");
    let sizes = files(&cluster.data(1).join("output")).into_iter().map(|it| it.metadata().unwrap());
    assert!(sizes.map(|file| file.len()).sum::<u64>() <= 1 << 20);
    let logs = cluster.raftq(&["logs", "--full", &id]);
    assert_eq!(logs.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&logs.stderr).contains("no longer stored"));
    assert!(logs.stdout.len() > 400_000 && numbers(1_000_000).ends_with(&logs.stdout));
}

#[test]
fn write_error_does_not_fail_the_command() {
    let cluster = Cluster::start("full output error", 1, &[]);
    fs::write(cluster.data(1).join("output"), "not a directory").unwrap();
    let id = finished(&cluster, &[], "seq 200000");
    assert_eq!(cluster.json(&["get", &id])["status"], "completed");
    assert!(!cluster.raftq(&["logs", "--full", &id]).status.success());
}

#[test]
fn purging_a_job_deletes_its_output_file() {
    let mut cluster = Cluster::start("full output purge", 1, &[]);
    let [purged, kept] = [(); 2].map(|()| finished(&cluster, &[], "seq 20000"));
    cluster.stop(1);
    cluster.spawn(1);
    cluster.wait_workers();
    http::call(cluster.addr(1), "POST", "jobs:purge", &json!({"ids": [purged]}));
    until("one file is left", || (files(&cluster.data(1).join("output")).len() == 1).then_some(()));
    assert!(full(&cluster, &kept) == numbers(20_000));
}

#[test]
fn output_and_usage_have_the_access_rules_of_their_job() {
    let cluster = Cluster::start("full output access", 3, &[]);
    let id = finished(&cluster, &["--queue", "secret"], "seq 20000").parse().unwrap();
    let reader = |queue| add_token(&cluster, queue, &["--role", "reader", "--queue", queue]);
    let (own, other, worker) = (reader("secret"), reader("other"), worker_token(&cluster, "w"));
    let read =
        |relayed: bool| Request::ReadFullOutput { id, fence: None, from: 0, asker: relayed.into() };
    for addr in cluster.ids().into_iter().map(|node| cluster.addr(node)) {
        until("the node knows the tokens", || {
            (ask(addr, &worker, read(false)).err() == Some(Code::PermissionDenied)).then_some(())
        });
        assert!(ask(addr, &own, read(false)).is_ok());
        for request in [read(false), read(true), Request::GetUsage { id }] {
            assert_eq!(ask(addr, &other, request).err(), Some(Code::NotFound));
        }
    }
}

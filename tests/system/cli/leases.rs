//! Leases and at-most-once jobs on the command line, over HTTP and on the pages. The tests play
//! their workers over HTTP, so a worker loses contact when its heartbeats are dropped.

use std::process::Output;

use serde_json::{Value, json};

use super::fake_node::{stderr, stdout};
use crate::support::binary::raftq_binary;
use crate::support::harness::{Cluster, until};
use crate::support::http::{self, call, get};
use crate::web::heartbeats::Heartbeats;

const PROCESS: &str = "00112233445566778899aabbccddeeff";

fn raftq(cluster: &Cluster, line: &str) -> Output {
    cluster.raftq(&line.split(' ').collect::<Vec<_>>())
}

fn ok(cluster: &Cluster, line: &str) -> String {
    cluster.ok(&line.split(' ').collect::<Vec<_>>()).trim().to_owned()
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing: {text}");
    }
}

fn wait_for_status(cluster: &Cluster, id: &str, status: &str) -> Value {
    until(status, || Some(cluster.json(&["get", id])).filter(|job| job["status"] == status))
}

/// Starts a worker for the queue of the same name, and submits a job to it. Returns the job's id.
fn start(
    cluster: &Cluster,
    name: &str,
    process: Option<&str>,
    flags: &str,
) -> (String, Heartbeats) {
    let id = ok(cluster, &format!("submit --queue {name} --payload x {flags}"));
    let mut body = json!({"queues": [name]});
    if let Some(process) = process {
        body["process"] = process.into();
    }
    let registered = call(cluster.addr(1), "POST", &format!("workers/{name}:register"), &body);
    assert_eq!(registered.status, 200, "{}", registered.text());
    let heartbeats = Heartbeats::start(cluster.addr(1), name, &registered.json()["incarnation"]);
    wait_for_status(cluster, &id, "running");
    (id, heartbeats)
}

fn wait_until_detached(cluster: &Cluster, id: &str) -> Value {
    until("the attempt is detached", || {
        Some(cluster.json(&["get", id])).filter(|it| it["attempt_lease"]["detached_ms"].is_u64())
    })
}

fn post(cluster: &Cluster, form: &str) -> http::Answer {
    let kind = "Content-Type: application/x-www-form-urlencoded";
    http::request(cluster.addr(1), "POST", "/do", &[kind], form)
}

#[test]
fn lease_options_have_the_same_names_in_every_interface() {
    let cluster = Cluster::start("lease options", 1, &["--slots", "0"]);
    let addr = cluster.addr(1);
    let options = |job: &Value| json!([job["lease"], job["lease_ms"], job["at_most_once"]]);
    let of_job = |id: &str| options(&cluster.json(&["get", id.trim()]));
    for (lease, expected) in
        [("10m", json!([null, 600_000, true])), ("auto", json!(["auto", null, true]))]
    {
        let id = ok(&cluster, &format!("submit --lease {lease} --at-most-once -- true"));
        assert_eq!(of_job(&id), expected);
        let shown = format!("lease      {lease}\n");
        assert_has(&ok(&cluster, &format!("show {id}")), &[&shown, "at most once"]);
        let copy = get(addr, &format!("/jobs/new?like={id}")).text();
        let field = format!(r#"name="lease" value="{lease}""#);
        assert_has(&copy, &[&field, r#"name="at-most-once" value="on" checked"#]);

        let object = json!({"payload": "x", "lease": lease, "at-most-once": true});
        let line = cluster.raftq_in(&["submit", "--batch", "-"], object.to_string().as_bytes());
        assert_eq!(of_job(&stdout(&line)), expected);
        let submitted = call(addr, "POST", "jobs", &object).json();
        assert_eq!(of_job(submitted["id"].as_str().unwrap()), expected);
        let form = post(&cluster, &format!("do=submit&line=true&lease={lease}&at-most-once=on"));
        assert_eq!(of_job(form.header("location").unwrap().trim_start_matches("jobs/")), expected);

        ok(&cluster, &format!("cron add {lease} @yearly --lease {lease} --at-most-once -- true"));
        assert_eq!(options(&cluster.json(&["cron", "show", lease])["options"]), expected);
        let crontab = format!("# options: --lease {lease} --at-most-once\n@yearly echo {lease}\n");
        let imported = cluster.raftq_in(&["cron", "import", "-"], crontab.as_bytes());
        assert!(imported.status.success(), "{}", stderr(&imported));
        let crons = get(addr, "/api/v1/crons").json();
        let crons = crons["crons"].as_array().unwrap().iter();
        assert_eq!(crons.filter(|cron| options(&cron["options"]) == expected).count(), 2);
    }
    let line = br#"{"payload":"x","lease_ms":4000,"at-most-once":false,"retries":1}"#;
    let flags = ["submit", "--lease", "auto", "--at-most-once", "--batch", "-"];
    assert_eq!(of_job(&stdout(&cluster.raftq_in(&flags, line))), json!([null, 4000, null]));
}

#[test]
fn invalid_options_are_rejected() {
    let cluster = Cluster::start("lease errors", 1, &[]);
    for (line, expected) in [
        ("submit --lease 2999ms -- true", "use 3s to 24h, or auto"),
        ("submit --lease never -- true", "or write auto"),
        ("submit --at-most-once --retries 1 -- true", "omit `retries`"),
        ("cron add c @daily --at-most-once --retries 1 -- true", "omit `retries`"),
        ("cluster limits --lease 25h", "use 3s to 24h, or auto"),
    ] {
        let output = raftq(&cluster, line);
        assert_eq!(output.status.code(), Some(2), "{line}");
        assert_has(&stderr(&output), &[expected]);
    }
    for (body, expected) in [
        (json!({"payload": "x", "lease_ms": 2999}), "lease_ms: "),
        (json!({"payload": "x", "lease": 5000}), "no unit"),
        (json!({"payload": "x", "lease": "auto", "lease_ms": 5000}), "not both"),
        (json!({"payload": "x", "at-most-once": true, "retries": 1}), "omit `retries`"),
    ] {
        let answer = call(cluster.addr(1), "POST", "jobs", &body);
        assert_eq!(answer.status, 400, "{body}");
        assert_has(&answer.text(), &[expected]);
    }
    assert_eq!(ok(&cluster, "list --json"), "");
}

#[test]
fn default_lease_is_shown_and_changed() {
    let cluster = Cluster::start("default lease", 1, &[]);
    let lease = || {
        let limits = cluster.json(&["cluster", "limits"]);
        json!([limits["lease"], limits["lease_ms"]])
    };
    assert_has(&ok(&cluster, "cluster limits --lease 1h --dry-run"), &["1h"]);
    assert_eq!(lease(), json!(["auto", null]));
    ok(&cluster, "cluster limits --lease 10m");
    ok(&cluster, "cluster limits --finished-keep 5");
    assert_eq!(lease(), json!(["10m", 600_000]));
    let id = ok(&cluster, "submit -- sleep 600");
    let job = wait_for_status(&cluster, &id, "running");
    assert_eq!(job["attempt_lease"], json!({"lease_ms": 600_000}));
    assert_has(&ok(&cluster, &format!("why {id}")), &["Its lease is 10m"]);
}

#[test]
fn disconnected_workers_attempt_is_shown_until_worker_forget_requeues_it() {
    let cluster = Cluster::start("detached", 1, &[]);
    let addr = cluster.addr(1);
    let (id, heartbeats) = start(&cluster, "w", Some(PROCESS), "--lease 1h --group g");
    let forget = |name| call(addr, "POST", &format!("workers/{name}:forget"), &Value::Null);
    assert_eq!([forget("w").status, forget("unknown").status], [409, 404]);
    ok(&cluster, "worker drain w");
    drop(heartbeats);

    let job = wait_until_detached(&cluster, &id);
    let time = |key| job["attempt_lease"][key].as_u64().unwrap();
    assert_eq!(time("expires_ms") - time("detached_ms"), 3_600_000);
    assert_eq!(get(addr, &format!("/api/v1/jobs/{id}")).json(), job);
    for verb in ["get", "show", "why", "show --stale"] {
        let text = ok(&cluster, &format!("{verb} {id}"));
        assert_has(&text, &["running", "1h", "is out of contact", "expires", "worker forget w"]);
    }
    let reason = &cluster.json(&["why", &id])["reasons"][1];
    assert_eq!(reason["reason"], "worker_out_of_contact");
    assert_eq!(
        [&reason["since_ms"], &reason["until_ms"]],
        [time("detached_ms"), time("expires_ms")]
    );
    for filter in ["--status running", "--status running --worker w"] {
        assert_has(&ok(&cluster, &format!("list {filter}")), &[&id]);
    }
    ok(&cluster, "queue limit w 1 --per-group");
    let next = ok(&cluster, "submit --queue w --group g --payload y");
    assert_has(&ok(&cluster, &format!("why {next}")), &[&id]);

    assert_has(&ok(&cluster, "workers"), &["DETACHED"]);
    assert_has(&ok(&cluster, "workers --json"), &[r#""running":0,"detached":1"#]);
    assert_has(&get(addr, "/api/v1/workers").text(), &[r#""running":0,"detached":1"#]);
    assert_has(&get(addr, "/workers").text(), &["1 detached", "forget-worker"]);
    assert_has(&get(addr, "/").text(), &["is out of contact", ">0 of "]);
    assert_has(&get(addr, &format!("/jobs/{id}")).text(), &["Lease expires", "forget-worker"]);
    assert_has(&http::leader_metrics(addr), &["raftq_attempts_detached 1\n"]);
    let logs = raftq(&cluster, &format!("logs {id}"));
    assert_eq!(logs.status.code(), Some(0));
    assert_has(&stderr(&logs), &["worker w is out of contact"]);
    assert_eq!(raftq(&cluster, &format!("wait {id} --timeout 1s")).status.code(), Some(6));

    assert_eq!(forget("w").json(), json!({"worker": "w", "attempts": 1}));
    let job = wait_for_status(&cluster, &id, "pending");
    assert_eq!((&job["attempt"], &job["attempt_lease"]), (&json!(2), &Value::Null));
    assert!(!ok(&cluster, "workers").contains("DETACHED"));
    assert_has(&http::leader_metrics(addr), &["raftq_attempts_detached 0\n"]);
}

#[test]
fn drain_waits_for_the_leased_attempt_of_a_disconnected_worker() {
    let cluster = Cluster::start("drain detached", 1, &[]);
    let (id, heartbeats) = start(&cluster, "w", Some(PROCESS), "--lease 1h --at-most-once");
    let waited = std::thread::scope(|scope| {
        let drain = scope.spawn(|| raftq(&cluster, "worker drain w --wait --timeout 1m"));
        until("the drain", || ok(&cluster, "workers --json").contains("drain").then_some(()));
        drop(heartbeats);
        wait_until_detached(&cluster, &id);
        // This takes longer than the drain's pause between two checks.
        assert_eq!(raftq(&cluster, &format!("wait {id} --timeout 2s")).status.code(), Some(6));
        assert!(!drain.is_finished(), "the drain ended while the attempt may be running");
        assert_eq!(post(&cluster, "do=forget-worker&worker=w").status, 303);
        drain.join().unwrap()
    });
    assert_eq!(waited.status.code(), Some(0), "{}", stderr(&waited));
    let job = wait_for_status(&cluster, &id, "failed");
    assert_has(job["error"].as_str().unwrap(), &["outcome unknown"]);
}

#[test]
fn lease_shortened_for_an_old_worker_version_is_explained() {
    let cluster = Cluster::start("old worker", 1, &[]);
    let (id, _heartbeats) = start(&cluster, "old", None, "--lease 1h");
    let lease = &cluster.json(&["get", &id])["attempt_lease"];
    assert_eq!(*lease, json!({"lease_ms": 3000, "worker_too_old": true}));
    let page = get(cluster.addr(1), &format!("/jobs/{id}")).text();
    for text in [ok(&cluster, &format!("show {id}")), ok(&cluster, &format!("why {id}")), page] {
        assert_has(&text, &["3s instead of 1h, because worker old is too old"]);
    }
    let (id, _heartbeats) = start(&cluster, "content", None, "--lease 3s");
    assert_eq!(cluster.json(&["get", &id])["attempt_lease"], json!({"lease_ms": 3000}));
}

#[test]
fn output_reported_after_an_attempt_has_ended_is_shown() {
    let cluster = Cluster::start("late output", 1, &[]);
    let addr = cluster.addr(1);
    for name in ["cancelled", "lost", "interrupted"] {
        let (id, heartbeats) = start(&cluster, name, Some(PROCESS), "--lease 3s");
        let fence = cluster.json(&["get", &id])["fence"].clone();
        let mut report = json!({"id": id, "fence": fence, "error": "stopped", "output": "step 1"});
        match name {
            "cancelled" => drop(ok(&cluster, &format!("cancel {id}"))),
            "lost" => {
                drop(heartbeats);
                wait_for_status(&cluster, &id, "pending");
            }
            _ => {
                ok(&cluster, &format!("queue pause {name}"));
                report["interrupted"] = true.into();
            }
        }
        let path = format!("workers/{name}:report");
        let reported = call(addr, "POST", &path, &json!({"jobs": [report]}));
        assert_eq!(reported.status, 200, "{}", reported.text());
        assert_eq!(ok(&cluster, &format!("logs {id}")), "step 1", "{name}");
        assert_has(&ok(&cluster, &format!("logs {id} --json")), &[r#"{"attempt":1,"output""#]);
        assert_has(&ok(&cluster, &format!("get {id}")), &["output:\n  step 1"]);
        assert_has(&get(addr, &format!("/jobs/{id}")).text(), &["step 1"]);
    }
}

#[test]
fn retry_after_subcommand_warns_that_an_at_most_once_job_will_fail() {
    let cluster = Cluster::start("retry once", 1, &[]);
    let program = raftq_binary();
    let output =
        cluster.raftq(&["submit", "--wait", "--at-most-once", "--", program, "retry-after", "1s"]);
    assert_eq!(output.status.code(), Some(8));
    assert_has(&stderr(&output), &["has --at-most-once", "the job will fail"]);
}

#[test]
fn may_stop_command_lists_the_jobs_that_a_node_stop_would_interrupt() {
    let cluster = Cluster::start("may stop jobs", 3, &[]);
    let command = ok(&cluster, "submit --lease 1h --at-most-once -- sleep 600");
    let worker = wait_for_status(&cluster, &command, "running")["worker"].clone();
    let node: usize = worker.as_str().unwrap().trim_start_matches("node-").parse().unwrap();
    let other = node % 3 + 1;
    let (short, _heartbeats) = start(&cluster, "short", Some(PROCESS), "--lease 3s");
    let (long, _heartbeats) = start(&cluster, "long", Some(PROCESS), "--lease 1h");

    let idle = raftq(&cluster, &format!("cluster may-stop {other} --wait"));
    assert_eq!((idle.status.code(), stderr(&idle)), (Some(0), String::new()));

    let busy = raftq(&cluster, &format!("cluster may-stop {node} --wait --json"));
    assert_eq!(busy.status.code(), Some(0));
    let answer: Value = serde_json::from_slice(&busy.stdout).unwrap();
    assert_eq!(answer.as_object().unwrap().keys().collect::<Vec<_>>(), ["may_stop", "why"]);
    let remedy = format!("worker drain node-{node} --wait");
    assert_has(&stderr(&busy), &[&command, "would fail", &remedy]);
    assert!(!stderr(&busy).contains(&short));

    let majority = raftq(&cluster, &format!("cluster may-stop {node} {other}"));
    assert_eq!(majority.status.code(), Some(5));
    assert_has(&stderr(&majority), &[&command, &short, "without a quorum"]);
    assert!(!stderr(&majority).contains(&long));
}

//! `raftq step` and `raftq cursor` in real commands, and the access rules of checkpoints.

use raftq::types::Fence;
use raftq::wire::message::{Code, Request};
use raftq::worker::guard::leftover_processes::LINGER;
use serde_json::json;

use super::commands::{Process, ask, cluster, result, worker_token};
use crate::support::binary::raftq_binary;
use crate::support::gate::{Gate, runner, submit};
use crate::support::harness::{Cluster, path_with_raftq, until, write_executable};
use crate::support::http;
use crate::support::probe::add_token;

/// Submits a script that stops at its first error.
fn script(cluster: &Cluster, options: &[&str], text: &str) -> String {
    let program = raftq_binary();
    let options = [&["--lease", "5m"], options].concat();
    submit(cluster, &options, &format!("set -e; raftq() {{ '{program}' \"$@\"; }}; {text}"))
}

fn failed(cluster: &Cluster, id: &str) -> serde_json::Value {
    assert_eq!(cluster.raftq(&["wait", id]).status.code(), Some(8));
    cluster.json(&["get", id])
}

fn names(cluster: &Cluster, id: &str) -> Vec<String> {
    let job = cluster.json(&["get", id]);
    let all = job["checkpoints"].as_array().into_iter().flatten();
    all.map(|it| it["name"].as_str().unwrap().to_owned()).collect()
}

const RESUMES: &str = r#"
    first=$(raftq step first -- echo "saved by $RAFTQ_ATTEMPT")
    rows=$(raftq cursor rows --default 0); raftq cursor rows $((rows + 5))
    raftq step second -- test $((RAFTQ_ATTEMPT % 2)) = 0
    echo "$first, $rows rows""#;

#[test]
fn retry_keeps_checkpoints_and_restart_discards_them() {
    let cluster = Cluster::start("steps", 3, &[]);
    let [resumed, restarted] = [(); 2].map(|()| script(&cluster, &[], RESUMES));
    for id in [&resumed, &restarted] {
        assert_eq!(failed(&cluster, id)["exit_code"], 1);
        assert_eq!(names(&cluster, id), ["first", "rows"]);
    }
    cluster.ok(&["dead", "retry", &resumed]);
    cluster.ok(&["dead", "retry", "--restart", &restarted]);
    assert_eq!(result(&cluster, &resumed), "saved by 1, 5 rows\n");
    assert_eq!(result(&cluster, &restarted), "saved by 2, 0 rows\n");
    let shown = cluster.ok(&["show", &resumed]);
    assert!(shown.lines().any(|it| it.contains("step    first") && it.ends_with("saved by 1")));
}

#[test]
fn command_on_an_external_worker_saves_checkpoints_with_its_job_token() {
    let cluster = cluster("steps external", 1);
    let (args, token) = (["worker", "--commands"], worker_token(&cluster, "w"));
    let _worker = Process::start(&cluster, "w.log", &args, &[("RAFTQ_TOKEN", &token)]);
    let id = script(&cluster, &["--retries", "1", "--backoff", "0s"], RESUMES);
    assert_eq!(result(&cluster, &id), "saved by 1, 5 rows\n");
}

#[test]
fn step_misuse_fails_the_job_without_a_retry() {
    let cluster = Cluster::start("steps misuse", 1, &[]);
    for (text, error) in [
        ("for i in 1 2; do raftq step same -- true; done", "\"same\" is used twice"),
        ("raftq step big -- head -c 65537 /dev/zero", "\"big\" has a value of 65537 bytes"),
        ("raftq cursor x 1; raftq step x -- true", "was saved as a cursor"),
        ("raftq step x -- true; raftq cursor x", "was saved as a step"),
    ] {
        let job = failed(&cluster, &script(&cluster, &["--retries", "3"], text));
        assert!(job["attempt"] == 1 && job["output"].as_str().unwrap().contains(error), "{job}");
    }
    let text = r"raftq step big -- head -c 65536 /dev/zero | wc -c
        raftq step bigger --stream -- head -c 99999 /dev/zero | wc -c
        raftq step again -- sh -c 'exit 9' || echo $?
        raftq step again -- ./missing || echo $?
        raftq step again -- printf '\377' | od -An -tx1";
    assert_eq!(result(&cluster, &script(&cluster, &[], text)), "65536\n99999\n9\n127\n ff\n");
}

#[test]
fn step_that_receives_sigterm_is_not_saved() {
    let cluster = Cluster::start("steps signal", 1, &[]);
    let text = "raftq step stopped -- sh -c 'kill -TERM $PPID; sleep 0.2; echo partial' || echo $?";
    let id = script(&cluster, &[], text);
    assert_eq!(result(&cluster, &id), "partial\n143\n");
    assert!(names(&cluster, &id).is_empty());
}

/// A command worker, and a file to which its commands append words with `note`.
struct Deploy {
    worker: Process,
    cluster: Cluster,
}

impl Deploy {
    fn start(name: &str, grace: &str) -> Self {
        let cluster = cluster(name, 1);
        let note = format!("#!/bin/sh\necho \"$1\" >>'{}/notes'\n", cluster.dir().display());
        write_executable(&cluster.dir().join("note"), &note);
        Self { worker: Self::worker(&cluster, grace), cluster }
    }

    fn worker(cluster: &Cluster, grace: &str) -> Process {
        let path = format!("{}:{}", cluster.dir().display(), path_with_raftq());
        let args = ["worker", "--commands", "--slots=8", "--grace", grace, "--command-path", &path];
        Process::start(cluster, "w.log", &args, &[])
    }

    fn notes(&self) -> Vec<String> {
        let text = std::fs::read_to_string(self.cluster.dir().join("notes")).unwrap_or_default();
        let mut notes: Vec<String> = text.lines().map(String::from).collect();
        notes.sort();
        notes
    }

    /// Sends SIGTERM once there are so many notes.
    fn stop_after(&self, count: usize) {
        until("the steps run", || (self.notes().len() == count).then_some(()));
        self.worker.terminate();
    }
}

#[test]
fn stopping_worker_lets_a_script_finish_within_the_grace_period() {
    let mut deploy = Deploy::start("steps grace", "1h");
    let gate = Gate::new(&deploy.cluster, "gate");
    let steps = "for n in 1 2 3 4 5; do raftq step s$n -- note $n; raftq cursor n $n; done";
    let id = script(&deploy.cluster, &[], &format!("note 0; {}; {steps}", gate.shell()));
    deploy.stop_after(1);
    gate.open();
    assert_eq!(deploy.worker.exit_code(), Some(0));
    assert_eq!(deploy.cluster.json(&["get", &id])["status"], "completed");
    assert_eq!(deploy.notes(), ["0", "1", "2", "3", "4", "5"]);
}

#[test]
fn a_running_step_does_not_delay_sigterm() {
    // The cleanup takes up the whole grace period, so SIGTERM is due at once.
    let mut deploy = Deploy::start("steps deploy", "1h");
    let (cluster, gate) = (&deploy.cluster, Gate::new(&deploy.cluster, "gate"));
    let cleanup = format!("note term; {}; note cleaned; exit 1", gate.shell());
    let work = cluster.dir().join("work");
    let text = "(note work; exec sleep 600) & wait";
    write_executable(&work, &format!("#!/bin/sh\nend() {{ {cleanup}; }}; trap end TERM; {text}\n"));
    let jobs = [
        "raftq step a -- work; note next",
        "trap 'raftq step b2 -- note trap; exit 1' TERM; raftq step b1 -- work",
    ]
    .map(|text| script(cluster, &["--kill-after", "1h"], text));
    deploy.stop_after(2);
    until("both steps get SIGTERM", || (deploy.notes().len() == 4).then_some(()));
    gate.open();
    assert_eq!(deploy.worker.exit_code(), Some(0));
    assert_eq!(deploy.notes().join(" "), "cleaned cleaned term term trap work work");
    assert_eq!(jobs.map(|id| names(&deploy.cluster, &id).concat()), ["", "b2"]);
}

#[test]
fn a_step_that_ignores_sigterm_is_saved_within_kill_after() {
    // The cleanup takes up the whole grace period, so SIGTERM comes at once.
    let mut deploy = Deploy::start("steps kill-after", "1m");
    let (cluster, gate) = (&deploy.cluster, Gate::new(&deploy.cluster, "gate"));
    let (wait, options) = (gate.shell(), ["--kill-after", "1m"]);
    let jobs = [
        format!("raftq step x -- sh -c \"trap '' TERM; note 1; {wait}\""),
        format!("trap '' TERM; raftq step x -- sh -c \"note 2; {wait}\""),
        "raftq step x -- sh -c \"trap 'exit 0' TERM; (note 3; exec sleep 600) & wait\"".into(),
        "trap 'raftq cursor x 1; note cleaned; exit' TERM; (note 4; exec sleep 600) & wait".into(),
    ]
    .map(|text| script(cluster, &options, &text));
    deploy.stop_after(4);
    until("the trap has run", || deploy.notes().contains(&"cleaned".into()).then_some(()));
    until("the third job is requeued", || {
        (cluster.json(&["get", &jobs[2]])["status"] == "pending").then_some(())
    });
    gate.open();
    assert_eq!(deploy.worker.exit_code(), Some(0));
    assert_eq!(jobs.map(|id| names(&deploy.cluster, &id).len()), [1, 1, 0, 1]);
}

#[test]
fn worker_stop_runs_the_term_trap_during_a_blocked_step_save() {
    let mut deploy = Deploy::start("steps trap", "1m");
    let (gate, notice) = (Gate::new(&deploy.cluster, "gate"), deploy.cluster.dir().join("notice"));
    let step =
        format!("raftq step x -- sh -c \"note 1; {}\" 2>'{}'", gate.shell(), notice.display());
    let options = ["--kill-after", "1m"];
    script(&deploy.cluster, &options, &format!("trap 'note cleaned; exit' TERM; {step} || :"));
    until("the step runs", || (!deploy.notes().is_empty()).then_some(()));
    deploy.cluster.kill(1);
    gate.open();
    until("the step waits", || {
        std::fs::read_to_string(&notice).ok()?.contains("waiting for the cluster").then_some(())
    });
    deploy.worker.terminate();
    until("the trap has run", || deploy.notes().contains(&"cleaned".into()).then_some(()));
}

#[test]
fn background_step_can_finish_after_its_script_fails() {
    let cluster = Cluster::start("steps background", 1, &[]);
    let seconds = LINGER.as_secs() + 2;
    let text = format!("sleep 600 & raftq step slow -- sleep {seconds} & exit 3");
    let id = script(&cluster, &["--kill-after", "10m"], &text);
    assert_eq!(failed(&cluster, &id)["exit_code"], 3);
    assert_eq!(names(&cluster, &id), ["slow"]);
}

#[test]
fn checkpoint_save_waits_for_quorum_to_return() {
    let mut cluster = Cluster::start("steps outage", 3, &[]);
    let (gate, notice) = (Gate::new(&cluster, "gate"), cluster.dir().join("notice"));
    let text = format!("{}; raftq step late -- echo once 2>'{}'", gate.shell(), notice.display());
    let id = script(&cluster, &[], &text);
    let own = runner(&cluster, &id, 1);
    until("the command has started", || {
        let workers = cluster.raftq(&["logs", &id]);
        workers.status.success().then_some(())
    });
    let others: Vec<_> = cluster.ids().into_iter().filter(|node| *node != own).collect();
    others.iter().for_each(|node| cluster.kill(*node));
    gate.open();
    until("the step waits", || {
        std::fs::read_to_string(&notice).ok()?.contains("waiting for the cluster").then_some(())
    });
    others.iter().for_each(|node| cluster.spawn(*node));
    assert_eq!(result(&cluster, &id), "once\n");
    assert_eq!(cluster.json(&["get", &id])["attempt"], 1);
}

#[test]
fn checkpoints_and_workflows_have_the_access_rules_of_their_jobs() {
    let cluster = Cluster::start("steps access", 3, &[]);
    let gate = Gate::new(&cluster, "gate");
    let text = format!("raftq step secret -- echo 1; {}", gate.shell());
    let job = script(&cluster, &["--queue", "secret"], &text);
    let later = submit(&cluster, &["--queue", "other", "--after", &job], "true").parse().unwrap();
    until("the step is saved", || (names(&cluster, &job) == ["secret"]).then_some(()));
    let number = cluster.json(&["get", &job])["fence"].clone();
    let (id, fence) = (job.parse().unwrap(), Some(Fence(number.as_u64().unwrap())));
    let reader = |queue| add_token(&cluster, queue, &["--role", "reader", "--queue", queue]);
    let (own, other) = (reader("secret"), reader("other"));
    let worker = add_token(&cluster, "w", &["--role", "worker"]);
    let read = |fence| Request::ReadCheckpoints { id, fence, name: None };
    for addr in cluster.ids().into_iter().map(|node| cluster.addr(node)) {
        until("the node knows the tokens", || {
            (ask(addr, &worker, read(None)).err() == Some(Code::PermissionDenied)).then_some(())
        });
        assert!(ask(addr, &own, read(None)).is_ok());
        for (token, request, code) in [
            (&other, read(None), Code::NotFound),
            (&other, Request::GetWorkflow { id }, Code::NotFound),
            (&other, Request::GetWorkflow { id: later }, Code::PermissionDenied),
            (&worker, read(fence), Code::StaleFence),
        ] {
            assert_eq!(ask(addr, token, request).err(), Some(code));
        }
        let save = json!({"fence": number, "name": "forged"}).to_string();
        for (token, method, path, body, status) in [
            (&other, "GET", format!("jobs/{job}/checkpoints"), "", 404),
            (&other, "GET", format!("workflows/{later}"), "", 403),
            (&worker, "GET", format!("jobs/{job}/checkpoints?fence={number}"), "", 409),
            (&worker, "POST", format!("jobs/{job}:save-step"), &save, 409),
            (&worker, "POST", format!("jobs/{job}:forget-failure"), &save, 409),
            (&worker, "POST", format!("jobs/{job}:go-on"), &save, 409),
        ] {
            let headers =
                [&format!("Authorization: Bearer {token}"), "Content-Type: application/json"];
            let response = http::request(addr, method, &format!("/api/v1/{path}"), &headers, body);
            assert_eq!(response.status, status, "{path}: {}", response.text());
        }
    }
    gate.open();
}

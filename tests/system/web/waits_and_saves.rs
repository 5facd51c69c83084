//! Waits, signals and merged saves of an HTTP worker, and how the pages and metrics show a wait.

use std::time::UNIX_EPOCH;

use serde_json::{Value, json};

use super::heartbeats::Heartbeats;
use super::pages::post;
use crate::support::harness::{Cluster, until};
use crate::support::http::{call, get, leader_metrics, request};

const DAY_MS: u64 = 86_400_000;

/// A node with one HTTP worker.
struct Rig {
    _heartbeats: Heartbeats,
    incarnation: Value,
    cluster: Cluster,
}

impl Rig {
    fn start(name: &str) -> Self {
        let cluster = Cluster::start(name, 1, &["--slots", "0"]);
        let worker = json!({"queues": ["q"], "slots": 2});
        let registered = call(cluster.addr(1), "POST", "workers/w:register", &worker).json();
        let incarnation = registered["incarnation"].clone();
        Self {
            _heartbeats: Heartbeats::start(cluster.addr(1), "w", &incarnation),
            incarnation,
            cluster,
        }
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        let answer = call(self.cluster.addr(1), "POST", path, body);
        assert!(answer.status < 300, "{path}: {}", answer.text());
        answer.json()
    }

    fn submit(&self) -> String {
        let job = json!({"queue": "q", "payload": "x", "retries": 1, "backoff": "0s"});
        self.post("jobs", &job)["id"].as_str().unwrap().into()
    }

    /// Waits until a job is assigned, and returns its fence.
    fn reserve(&self, id: &str) -> Value {
        let body = json!({"incarnation": self.incarnation, "max": 2, "wait": "1s"});
        until("the job is assigned", || {
            let reserved = self.post("workers/w:reserve", &body);
            let job = reserved["jobs"].as_array()?.iter().find(|job| job["id"] == id)?;
            Some(job["fence"].clone())
        })
    }

    fn fail(&self, id: &str, fence: &Value) {
        let end = json!({"id": id, "fence": fence, "error": "boom", "stderr": "logged"});
        self.post("workers/w:report", &json!({"jobs": [end]}));
    }

    fn wait_for(&self, id: &str, fence: &Value, name: &str, sleep: bool) -> Value {
        let wait = json!({"fence": fence, "name": name, "timeout_ms": DAY_MS, "sleep": sleep});
        self.post(&format!("jobs/{id}:wait-for"), &wait)
    }

    /// Returns a page that includes every acknowledged change.
    fn page(&self, path: &str) -> String {
        get(self.cluster.addr(1), "/api/v1/queues");
        get(self.cluster.addr(1), path).text()
    }
}

#[test]
fn suspended_job_is_not_shown_as_failed_after_an_earlier_failure() {
    let rig = Rig::start("web wait pages");
    let (addr, id) = (rig.cluster.addr(1), rig.submit());
    rig.fail(&id, &rig.reserve(&id));
    let job_page = format!("/jobs/{id}");
    let assert_badge = |label: &str| {
        for page in [rig.page(&job_page), rig.page("/jobs")] {
            assert!(page.contains(&format!(">{label}</span>")), "{page}");
            for wrong in ["badge retrying", "id=\"error\"", "failed attempt", "title=\"boom", "<u>"]
            {
                assert!(!page.contains(wrong), "{wrong} in {page}");
            }
        }
    };
    for (name, sleep, label) in [("<u>nap", true, "Sleeping"), ("<u>ok", false, "Waiting")] {
        let fence = rig.reserve(&id);
        assert_eq!(rig.wait_for(&id, &fence, name, sleep)["state"], "open");
        rig.fail(&id, &fence);
        assert_badge(label);
        let page = rig.page(&job_page);
        assert!(page.contains(r#"value="send""#) && !page.contains(r#"value="run-now""#), "{page}");
        assert!(rig.cluster.text(1, &format!("job {id}\n")).contains(name));
        rig.cluster.ok(&["queue", "pause", "q"]);
        let form = format!("do=send&id={id}&signal={name}&signal-value=<u>yes");
        assert_eq!(post(addr, &form).status, 303);
        assert_badge("Ready");
        rig.cluster.ok(&["queue", "resume", "q"]);
    }
    assert_eq!(rig.wait_for(&id, &rig.reserve(&id), "<u>ok", false)["value"], "<u>yes");
    assert!(rig.page(&job_page).contains("&lt;u&gt;yes"));
    assert_eq!(rig.page("/log").matches(">Retrying<").count(), 1);
    let metrics = leader_metrics(addr);
    assert!(metrics.contains("attempts_failed_total{queue=\"q\",task=\"\"} 1\n"), "{metrics}");
}

#[test]
fn queue_wait_metric_excludes_time_spent_sleeping() {
    let rig = Rig::start("web woken");
    let id = rig.submit();
    let fence = rig.reserve(&id);
    rig.cluster.ok(&["queue", "pause", "q"]);
    let sleep = json!({"fence": fence, "name": "nap", "timeout_ms": 2000, "sleep": true});
    let woke_ms = rig.post(&format!("jobs/{id}:wait-for"), &sleep)["until_ms"].as_u64().unwrap();
    rig.fail(&id, &fence);
    let seconds: u64 = until("the job has been ready for a second", || {
        let metrics = leader_metrics(rig.cluster.addr(1));
        let (_, rest) = metrics.split_once("raftq_queue_wait_seconds{queue=\"q\"} ")?;
        rest.lines().next()?.parse().ok().filter(|seconds| *seconds > 0)
    });
    assert!(woke_ms / 1000 + seconds <= UNIX_EPOCH.elapsed().unwrap().as_secs());
}

#[test]
fn signal_send_preserves_json_numbers_and_is_idempotent() {
    let rig = Rig::start("web send");
    let (addr, id) = (rig.cluster.addr(1), rig.submit());
    let send = |name: &str, value: &str| {
        let body = format!(r#"{{"value": {value}, "name": "{name}"}}"#);
        let path = format!("/api/v1/jobs/{id}:send");
        request(addr, "POST", &path, &["Content-Type: application/json"], &body)
    };
    let compact = r#"{"z":12345678901234567890123,"a \" b\\":1.10,"n":null}"#;
    assert_eq!(send("a", &compact.replace(':', " :\n")).json()["duplicate"], false);
    assert_eq!(send("a", compact).json()["duplicate"], true);
    assert_eq!(send("a", "1").status, 409);
    assert_eq!([send("", "1").status, send("b", "yes").status], [400, 400]);
    let sized = |bytes: usize| format!("\"{}\"", "x".repeat(bytes - 2));
    assert_eq!([16385, 16384].map(|bytes| send("b", &sized(bytes)).status), [400, 200]);
    rig.post(&format!("jobs/{id}:send"), &json!({"name": "c"}));

    let fence = rig.reserve(&id);
    assert_eq!(rig.wait_for(&id, &fence, "a", false)["value"], compact);
    assert_eq!(rig.wait_for(&id, &fence, "c", false)["value"], "null");
    let saved = get(addr, &format!("/api/v1/jobs/{id}/checkpoints")).json();
    let states = [0, 1, 2].map(|at| &saved["signals"][at]["state"]);
    assert_eq!(states, ["received", "unread", "received"]);
}

#[test]
fn batched_checkpoint_saves_share_log_entries_and_fail_independently() {
    let rig = Rig::start("web merged saves");
    let (addr, ids) = (rig.cluster.addr(1), [rig.submit(), rig.submit()]);
    let fences = ids.each_ref().map(|id| rig.reserve(id));
    let step = |at: usize| {
        let (id, fence) = (&ids[at % 2], &fences[at % 2]);
        json!({"id": id, "fence": fence, "kind": "step", "name": at.to_string()})
    };
    let mut saves: Vec<Value> = (0..1000).map(step).collect();
    saves[1]["fence"] = fences[0].clone();
    saves[2]["value"] = "x".repeat((1 << 20) + 1).into();
    saves[3]["id"] = "x".into();
    saves[4]["name"] = 7.into();
    saves[5]["kind"] = "cursor".into();
    saves[6]["typo"] = true.into();
    saves[7] = Value::Null;
    (saves[8]["kind"], saves[8]["version"]) = ("cursor".into(), 3.into());
    let index = || get(addr, "/api/v1/queues").json()["index"].as_u64().unwrap();
    let before = index();
    let response = rig.post("jobs:save-checkpoints", &json!({"checkpoints": saves}));
    assert!(index() - before < 993, "each of the valid saves took an entry");
    for at in 0..saves.len() {
        let result = &response["results"][at];
        match at {
            1 => assert_eq!(result["refusal"]["code"], "STALE_FENCE"),
            2..=7 => assert_eq!(result["refusal"]["code"], "INVALID_ARGUMENT", "{at}"),
            _ => assert_eq!(*result, json!({}), "{at}"),
        }
    }
    let saved =
        ids.each_ref().map(|id| get(addr, &format!("/api/v1/jobs/{id}/checkpoints")).json());
    assert_eq!(saved.map(|it| it["checkpoints"].as_array().unwrap().len()), [497, 496]);
    for count in [0, 1001] {
        let body = json!({"checkpoints": vec![step(0); count]});
        assert_eq!(call(addr, "POST", "jobs:save-checkpoints", &body).status, 400);
    }
}

#[test]
fn save_returns_its_position_only_on_request() {
    let rig = Rig::start("save positions");
    let (addr, id) = (rig.cluster.addr(1), rig.submit());
    let fence = rig.reserve(&id);
    let save = |path: &str, body: &Value| {
        let headers = ["Content-Type: application/json", "Prefer: raftq-position"];
        request(addr, "POST", &format!("/api/v1/{path}"), &headers, &body.to_string()).json()
    };
    let (alone, first) = (format!("jobs/{id}:save-step"), json!({"fence": fence, "name": "first"}));
    assert_eq!(rig.post(&alone, &first), json!({}));
    let step = |name| json!({"id": id, "fence": fence, "kind": "step", "name": name});
    let names = ["a", "b", "first", "c"];
    let merged = save("jobs:save-checkpoints", &json!({"checkpoints": names.map(step)}));
    let listed = get(addr, &format!("/api/v1/jobs/{id}/checkpoints")).json();
    for (at, name) in names.into_iter().enumerate() {
        let position = merged["results"][at]["position"].as_u64().unwrap();
        assert_eq!(listed["checkpoints"][usize::try_from(position).unwrap()]["name"], name);
    }
    assert_eq!(save(&alone, &first), json!({"position": 0}));
}

//! The effects of the request keys `draining`, `gave_up` and `source`.

use serde_json::{Value, json};

use crate::support::harness::{Cluster, until};
use crate::support::http::{call, get};

fn post(cluster: &Cluster, path: &str, body: &Value) -> Value {
    let response = call(cluster.addr(1), "POST", path, body);
    assert!(response.status < 300, "{path}: {}", response.text());
    response.json()
}

/// Registers a worker for the queue of the same name, and returns its incarnation.
fn register(cluster: &Cluster, name: &str, gave_up: &Value) -> Value {
    let body = json!({"queues": [name], "gave_up": gave_up});
    post(cluster, &format!("workers/{name}:register"), &body)["incarnation"].clone()
}

fn reserve(cluster: &Cluster, name: &str, incarnation: &Value) -> Value {
    let body = json!({"incarnation": incarnation, "wait": "5s"});
    until("a job is assigned", || {
        post(cluster, &format!("workers/{name}:reserve"), &body)["jobs"].get(0).cloned()
    })
}

#[test]
fn draining_worker_is_assigned_no_job_until_it_stops_draining() {
    let cluster = Cluster::start("web draining", 1, &["--slots", "0"]);
    for verb in ["heartbeat", "reserve"] {
        let incarnation = register(&cluster, verb, &Value::Null);
        let body = json!({"incarnation": incarnation, "draining": true});
        let drain = || post(&cluster, &format!("workers/{verb}:{verb}"), &body);
        drain();
        let job = post(&cluster, "jobs", &json!({"queue": verb, "payload": "x"}));
        let path = format!("/api/v1/jobs/{}/why", job["id"].as_str().unwrap());
        until("the job waits because its worker is draining", || {
            drain();
            let why = get(cluster.addr(1), &path).json();
            assert_eq!(why["status"], "pending");
            (why["reasons"][0]["reason"] == "workers_stopping").then_some(())
        });
        assert_eq!(reserve(&cluster, verb, &incarnation)["id"], job["id"]);
    }
}

#[test]
fn only_a_worker_that_gave_up_its_last_incarnation_uses_no_attempt() {
    let cluster = Cluster::start("web gave up", 1, &["--slots", "0"]);
    post(&cluster, "jobs", &json!({"queue": "w", "payload": "x", "retries": 1, "backoff": "0s"}));
    let first = register(&cluster, "w", &Value::Null);
    let before = reserve(&cluster, "w", &first);
    let second = register(&cluster, "w", &first);
    let after = reserve(&cluster, "w", &second);
    assert_eq!((&after["id"], &after["attempt"]), (&before["id"], &json!(1)));
    assert_ne!(after["fence"], before["fence"]);
    let third = register(&cluster, "w", &first);
    assert_eq!(reserve(&cluster, "w", &third)["attempt"], 2);
}

#[test]
fn cron_records_its_source() {
    let cluster = Cluster::start("web source", 1, &["--slots", "0"]);
    let put = |source: &str| {
        let body = json!({"spec": "@yearly", "payload": "x", "source": source, "replace": true});
        call(cluster.addr(1), "PUT", "crons/report", &body).status
    };
    let source = || get(cluster.addr(1), "/api/v1/crons/report").json()["source"].clone();
    assert_eq!((put("shop"), source()), (201, json!("shop")));
    assert_eq!((put("billing"), source()), (200, json!("billing")));
    assert_eq!((put("not a name"), source()), (400, json!("billing")));
}

//! The effects of the request keys `draining`, `gave_up` and `source`.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::harness::{Cluster, until};
use crate::support::http::{call, get};
use crate::support::repeat::repeat;

/// A lease of 3 s cannot expire within this time.
const SAFE_SILENCE: Duration = Duration::from_secs(2);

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

/// Sends a worker's request. Returns `None` if the worker has lost its lease.
fn post_as(cluster: &Cluster, name: &str, verb: &str, body: &Value) -> Option<Value> {
    let response = call(cluster.addr(1), "POST", &format!("workers/{name}:{verb}"), body);
    if response.status < 300 {
        return Some(response.json());
    }
    assert_eq!(response.status, 409, "{verb}: {}", response.text());
    None
}

/// Waits for a job. Returns `None` if the worker has lost its lease.
fn reserve(cluster: &Cluster, name: &str, incarnation: &Value) -> Option<Value> {
    let body = json!({"incarnation": incarnation, "wait": "5s"});
    until("a job is assigned", || match post_as(cluster, name, "reserve", &body) {
        Some(response) => response["jobs"].get(0).cloned().map(Some),
        None => Some(None),
    })
}

/// Runs a scenario with a new name until it returns `Some`. These workers send no heartbeats in the
/// background, so a stall of the machine can cost them their lease.
fn until_lease_holds(prefix: &str, scenario: impl Fn(&str) -> Option<()>) {
    let mut tries = 0;
    repeat("keep a lease without heartbeats", 10, || {
        tries += 1;
        let started = Instant::now();
        let outcome = scenario(&format!("{prefix}{tries}"));
        let took = started.elapsed();
        assert!(outcome.is_some() || took > SAFE_SILENCE, "the lease was lost within {took:?}");
        outcome.ok_or_else(|| format!("the requests took {took:?}"))
    });
}

#[test]
fn draining_worker_is_assigned_no_job_until_it_stops_draining() {
    let cluster = Cluster::start("web draining", 1, &["--slots", "0"]);
    for verb in ["heartbeat", "reserve"] {
        until_lease_holds(verb, |name| {
            let incarnation = register(&cluster, name, &Value::Null);
            let body = json!({"incarnation": incarnation, "draining": true});
            let drain = || post_as(&cluster, name, verb, &body);
            drain()?;
            let job = post(&cluster, "jobs", &json!({"queue": name, "payload": "x"}));
            let path = format!("/api/v1/jobs/{}/why", job["id"].as_str().unwrap());
            until("the job waits because its worker is draining", || {
                if drain().is_none() {
                    return Some(None);
                }
                let why = get(cluster.addr(1), &path).json();
                assert_eq!(why["status"], "pending");
                (why["reasons"][0]["reason"] == "workers_stopping").then_some(Some(()))
            })?;
            assert_eq!(reserve(&cluster, name, &incarnation)?["id"], job["id"]);
            Some(())
        });
    }
}

#[test]
fn reregistration_costs_no_attempt_only_if_it_names_the_last_incarnation() {
    let cluster = Cluster::start("web gave up", 1, &["--slots", "0"]);
    until_lease_holds("w", |name| {
        let job = json!({"queue": name, "payload": "x", "retries": 1, "backoff": "0s"});
        post(&cluster, "jobs", &job);
        let start = Instant::now();
        let first = register(&cluster, name, &Value::Null);
        let before = reserve(&cluster, name, &first)?;
        let second = register(&cluster, name, &first);
        let may_have_expired = start.elapsed() > SAFE_SILENCE;
        let after = reserve(&cluster, name, &second)?;
        // Registering succeeds even after the lease has expired, which uses an attempt.
        if may_have_expired && after["attempt"] == 2 {
            return None;
        }
        assert_eq!((&after["id"], &after["attempt"]), (&before["id"], &json!(1)));
        assert_ne!(after["fence"], before["fence"]);
        let third = register(&cluster, name, &first);
        assert_eq!(reserve(&cluster, name, &third)?["attempt"], 2);
        Some(())
    });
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

//! The HTTP API: its schema, parity with the command line, idempotency and cross-site checks.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;

use raftq::client::job::new_id;
use serde_json::{Value, json};

use super::heartbeats::Heartbeats;
use super::schema::{faults, resolved};
use crate::support::harness::{Cluster, WAIT_TIMEOUT, until};
use crate::support::http::{self, call, get};
use crate::support::local_auth::prove;

const NONE: Value = Value::Null;

const OPTIONS_JOB: &str = "0192f3a07c6e4b1d8f00a1b2c3d4e5f6";

/// Returns a job with options of every type, so that its JSON has the optional keys.
fn job_with_options(after: &str) -> Value {
    json!({
        "id": OPTIONS_JOB, "command": ["true"], "priority": 9, "in": "1h", "ttl": "2h",
        "job-timeout": "1m", "retries": 1, "backoff": "2s", "backoff-max": "3s", "interruptions": 4,
        "tag": ["gpu"], "unique": "key", "replace": true, "after": [after], "after-failed": "run",
        "chdir": "/", "env": {"A": "b"}, "kill-after": "1s", "ok-codes": [0, 1], "stdin": "text",
        "group": "g", "unique-until": "started", "final-codes": [2], "keep-output": 2048,
        "lease": "10m", "stdout": "{id}.out", "stderr": "{id}.err",
    })
}

/// Returns the method, path and body of calls that cover the routes, in a valid order.
fn sample_calls(ids: &[String], worker: &str) -> Vec<(&'static str, String, Value)> {
    let batch = new_id().to_string();
    let [job, failed, held] = ids else { panic!() };
    vec![
        ("GET", "jobs?status=completed&limit=2".into(), NONE),
        ("GET", "jobs?by_submission=true&limit=2".into(), NONE),
        ("GET", format!("jobs/{job}"), NONE),
        ("GET", format!("jobs/{job}/why"), NONE),
        ("GET", format!("jobs/{job}/output"), NONE),
        ("GET", format!("jobs/{job}/result"), NONE),
        ("PUT", format!("jobs/{}", new_id()), json!({"payload": "x", "queue": "q", "in": "1h"})),
        ("POST", "jobs".into(), json!({"payload_base64": "/w==", "queue": "tour"})),
        ("POST", "jobs:batch".into(), json!({"jobs": [{"command": ["true"]}], "atomic": true})),
        ("POST", "jobs".into(), json!({"payload": "x", "queue": "q", "group": "a b"})),
        ("GET", "jobs?group=a%20b".into(), NONE),
        ("PATCH", "queues/q".into(), json!({"limit_per_group": 1, "ordered": true})),
        ("PATCH", "queues/q".into(), json!({"rate_per_group": "1/1s"})),
        ("PATCH", "queues/q/groups".into(), json!({"group": "a b", "limit": 2, "rate": "none"})),
        ("POST", "queues/q/declarations".into(), json!({"limit": 2})),
        ("POST", "queues/q/declarations/check".into(), json!({"limit": 2, "limit_per_group": 3})),
        ("PATCH", "owners".into(), json!({"enabled": true})),
        ("GET", "owners".into(), NONE),
        ("POST", "jobs".into(), json!({"command": ["true"], "in": "1h", "owner": "ann"})),
        ("GET", "jobs?owner=ann".into(), NONE),
        ("PATCH", "owners".into(), json!({"enabled": false})),
        ("GET", "queues/q/groups?limit=5".into(), NONE),
        ("POST", "jobs:run-now".into(), json!({"ids": [failed]})),
        ("POST", "jobs:update".into(), json!({"ids": [held, job], "priority": 6})),
        (
            "POST",
            "jobs:update".into(),
            json!({"ids": [held], "need": {"gpu": 1}, "slots": 2, "job-timeout": "1h", "tag": []}),
        ),
        ("POST", "batches".into(), json!({"payload": {"a": 1}, "queue": "q"})),
        ("PUT", format!("batches/{batch}"), json!({"payload": "x", "queue": "q", "after": [job]})),
        (
            "POST",
            "jobs".into(),
            json!({"payload": "x", "queue": "q", "in-batch": batch, "meta": {"a": "b"}, "keep-output": "1MiB"}),
        ),
        ("GET", format!("jobs?batch={batch}&meta=a%3Db"), NONE),
        ("POST", format!("batches/{batch}:close"), json!({})),
        ("POST", format!("batches/{batch}:cancel"), json!({"callback": true})),
        ("GET", format!("jobs/{batch}/inputs?limit=1"), NONE),
        ("POST", "jobs".into(), job_with_options(held)),
        ("GET", format!("jobs/{OPTIONS_JOB}"), NONE),
        ("GET", format!("jobs/{OPTIONS_JOB}/why"), NONE),
        (
            "POST",
            "jobs?wait=20s".into(),
            json!({"command": ["true"], "lease": "auto", "at-most-once": true}),
        ),
        ("POST", "jobs?wait=20s".into(), json!({"command": ["printf", "\\377"]})),
        ("POST", "jobs:wait".into(), json!({"ids": [job, held, "0".repeat(32)], "wait": "10ms"})),
        ("POST", "jobs:cancel".into(), json!({"ids": [held, "0".repeat(32)]})),
        ("GET", format!("workflows/{failed}"), NONE),
        ("GET", format!("workflows/{held}"), NONE),
        ("POST", format!("workflows/{held}:retry"), json!({})),
        ("POST", format!("workflows/{held}:cancel"), json!({})),
        ("POST", format!("workflows/{held}:retry"), json!({"redo": []})),
        ("POST", format!("workflows/{held}:cancel"), json!({})),
        ("POST", "jobs:retry".into(), json!({"ids": [job], "redo": []})),
        ("POST", "jobs:retry".into(), json!({"ids": [failed], "restart": true, "priority": 7})),
        ("POST", "jobs:purge".into(), json!({"ids": [job]})),
        ("GET", "queues".into(), NONE),
        ("PATCH", "queues/q".into(), json!({"limit": 3, "rate": "100/1m", "retain": {"count": 5}})),
        ("GET", "queues".into(), NONE),
        ("PATCH", "queues/q".into(), json!({"retain": {"count": "1000"}})),
        ("GET", "queues/q".into(), NONE),
        ("GET", "workers".into(), NONE),
        ("POST", format!("workers/{worker}:register"), json!({"queues": ["tour"], "tags": ["a"]})),
        ("PATCH", format!("workers/{worker}"), json!({"intake": "quiet"})),
        ("PATCH", format!("workers/{worker}"), json!({"intake": "open"})),
        ("PUT", "crons/beat".into(), json!({"spec": "@hourly", "command": ["true"], "retries": 2})),
        ("PUT", "crons/beat".into(), json!({"spec": "5pm", "command": ["true"], "replace": true})),
        ("PUT", "crons/env".into(), json!({"spec": "@daily", "command": ["env"], "env": ["A=b"]})),
        ("PUT", "crons/long".into(), json!({"spec": "@daily", "payload": "x", "lease": "1h"})),
        ("GET", "crons".into(), NONE),
        ("GET", "crons/beat".into(), NONE),
        ("POST", "crons/beat:trigger".into(), NONE),
        ("GET", "jobs?cron=beat".into(), NONE),
        ("PATCH", "crons/beat".into(), json!({"paused": true})),
        ("DELETE", "crons/beat".into(), NONE),
        ("GET", "events?after=oldest".into(), NONE),
        ("GET", "cluster".into(), NONE),
        ("GET", "nodes/1/metrics".into(), NONE),
        ("GET", "nodes/2/metrics".into(), NONE),
        ("GET", "log?limit=5".into(), NONE),
        ("GET", "rates?step=15s".into(), NONE),
        ("GET", "backup".into(), NONE),
        ("GET", "openapi.json".into(), NONE),
    ]
}

/// Finds the OpenAPI operation that matches a call.
fn find_operation<'a>(spec: &'a Value, method: &str, path: &str) -> (String, &'a Value) {
    let path = path.split('?').next().unwrap();
    let fits = |route: &str| {
        let (route, path) = (route.split('/'), format!("/{path}"));
        let parts: Vec<&str> = path.split('/').collect();
        let wanted: Vec<&str> = route.collect();
        wanted.len() == parts.len()
            && wanted.iter().zip(parts).all(|(wanted, part)| match wanted.split_once('}') {
                None => *wanted == part,
                Some((_, "")) => !part.contains(':'),
                Some((_, verb)) => part.ends_with(verb),
            })
    };
    let routes = spec["paths"].as_object().unwrap();
    let (route, methods) = routes.iter().find(|(route, _)| fits(route)).expect(path);
    (format!("{method} {route}"), &methods[method.to_lowercase()])
}

/// Checks that the handler accepts exactly the described query parameters. The error for an unknown
/// parameter lists them.
fn check_parameters(addr: &str, operation: &Value, method: &str, path: &str, body: &Value) {
    let route = path.split('?').next().unwrap();
    let response = call(addr, method, &format!("{route}?zz=1"), body);
    assert_eq!(response.status, 400, "{method} {route}");
    let error = response.json();
    let message = error["message"].as_str().unwrap_or_default();
    let known = message.strip_prefix("unknown parameter `zz` ").expect(route);
    let known: BTreeSet<&str> = known.split('`').skip(1).step_by(2).collect();
    let parameters = operation["parameters"].as_array().unwrap().iter();
    let in_query = parameters.filter(|it| it["in"] == "query");
    let described: BTreeSet<&str> = in_query.map(|it| it["name"].as_str().unwrap()).collect();
    assert_eq!(known, described, "{method} {route}");
}

fn check_body(spec: &Value, operation: &Value, body: &Value) {
    let (id, request) = (&operation["operationId"], &operation["requestBody"]);
    if body.is_null() {
        assert_ne!(request["required"], true, "{id}");
    } else {
        let found = faults(body, &request["content"]["application/json"]["schema"], spec, "body");
        assert!(found.is_empty(), "{id}: {found:#?}");
    }
}

/// Checks a response's status, headers and body, and returns the body if it is JSON.
fn check_response(spec: &Value, operation: &Value, answer: &http::Answer) -> Value {
    let id = &operation["operationId"];
    let status = if answer.status < 400 { answer.status.to_string() } else { "default".into() };
    let response = resolved(&operation["responses"][status], spec);
    for name in ["X-Raftq-Index", "X-Raftq-Truncated", "Retry-After"] {
        assert!(answer.header(name).is_none() || response["headers"][name].is_object(), "{id}");
    }
    let kind = answer.header("content-type").unwrap().split(';').next().unwrap();
    let schema = &response["content"][kind]["schema"];
    assert!(schema.is_object(), "{id}: {} with {kind} is not described", answer.status);
    if kind != "application/json" {
        return NONE;
    }
    let value = answer.json();
    let found = faults(&value, schema, spec, "response");
    assert!(found.is_empty(), "{id}: {found:#?} in {value}");
    value
}

fn check_failure_routes(
    check: &mut impl FnMut(&str, &str, &Value) -> Value,
    id: &str,
    fence: &Value,
) {
    for round in ["", "nap"] {
        let failure = json!({"fence": fence, "name": "card", "round": round, "next": "a", "error": "no", "value": "{}"});
        check("POST", &format!("jobs/{id}:save-failure"), &failure);
    }
    check("POST", &format!("jobs/{id}:forget-failure"), &json!({"fence": fence, "name": "card"}));
    check("POST", &format!("jobs/{id}:go-on"), &json!({"fence": fence, "name": "a"}));
    let saved = check("GET", &format!("jobs/{id}/checkpoints?fence={fence}"), &NONE);
    let [failure] = saved["failures"].as_array().unwrap().as_slice() else { panic!("{saved}") };
    assert_eq!((&failure["round"], &failure["value"]), (&json!("nap"), &json!("{}")));
}

/// The call is empty, because an open one would end the attempt.
fn check_call_routes(check: &mut impl FnMut(&str, &str, &Value) -> Value, id: &str, fence: &Value) {
    let call =
        json!({"fence": fence, "name": "none", "timeout_ms": 1000, "is_array": true, "jobs": []});
    assert_eq!(check("POST", &format!("jobs/{id}:call"), &call)["wait"]["state"], "received");
    let page = check("GET", &format!("jobs/{id}/calls?fence={fence}&name=none&from=0"), &NONE);
    assert_eq!(page["calls"][0]["count"], 0);
}

#[test]
fn every_route_matches_the_openapi_document() {
    let cluster = Cluster::start("web tour", 3, &[]);
    let (addr, spec) = (cluster.addr(1), get(cluster.addr(1), "/api/v1/openapi.json").json());
    let job = cluster.ok(&["submit", "--", "true"]).trim().to_owned();
    let failed = cluster.ok(&["submit", "--", "false"]).trim().to_owned();
    let held = cluster.ok(&["submit", "--in", "1h", "--", "true"]).trim().to_owned();
    cluster.raftq(&["wait", &job, &failed]);
    let mut seen = BTreeSet::new();
    let mut check = |method: &str, path: &str, body: &Value| -> Value {
        let (route, described) = find_operation(&spec, method, path);
        seen.insert(route);
        check_parameters(addr, described, method, path, body);
        let answer = call(addr, method, path, body);
        assert!(answer.status < 300, "{method} {path}: {} {}", answer.status, answer.text());
        check_body(&spec, described, body);
        check_response(&spec, described, &answer)
    };
    let ids = [job, failed, held];
    let mut heartbeats = None;
    for (method, path, body) in sample_calls(&ids, "tourist") {
        let response = check(method, &path, &body);
        if path.ends_with(":register") {
            heartbeats = Some(Heartbeats::start(addr, "tourist", &response["incarnation"]));
        }
    }
    drop(heartbeats);
    // The worker routes need values from earlier responses.
    let start = check("POST", "workers/tourist:register", &json!({"queues": ["tour"]}));
    let start = &start["incarnation"];
    let heartbeats = Heartbeats::start(addr, "tourist", start);
    let reserve = json!({"incarnation": start, "wait": "20s"});
    let reserved = check("POST", "workers/tourist:reserve", &reserve);
    let attempt = json!({"id": reserved["jobs"][0]["id"], "fence": reserved["jobs"][0]["fence"]});
    assert_eq!(reserved["jobs"][0]["payload_base64"], "/w==");
    let held = json!({"incarnation": start, "jobs": [attempt]});
    assert_eq!(check("POST", "workers/tourist:heartbeat", &held)["withdrawn"], json!([]));
    let progress = json!({"fence": attempt["fence"], "percent": 50, "note": "half"});
    let id = attempt["id"].as_str().unwrap();
    check("POST", &format!("jobs/{id}:progress"), &progress);
    let fence = &attempt["fence"];
    let step = json!({"fence": fence, "name": "a", "value_base64": "/w==", "duration_ms": 5});
    check("POST", &format!("jobs/{id}:save-step"), &step);
    for cursor in [json!({"value": "1", "version": 7}), json!({"value": "2"})] {
        let mut cursor = cursor;
        (cursor["fence"], cursor["name"]) = (fence.clone(), "rows".into());
        check("POST", &format!("jobs/{id}:save-cursor"), &cursor);
    }
    let save = |fence: &Value| json!({"id": id, "fence": fence, "kind": "step", "name": "a"});
    check("POST", "jobs:save-checkpoints", &json!({"checkpoints": [save(fence), save(&json!(1))]}));
    check("POST", &format!("jobs/{id}:send"), &json!({"name": "go", "value": {"a": [1.5]}}));
    let wait = json!({"fence": fence, "name": "go", "timeout_ms": 1000});
    check("POST", &format!("jobs/{id}:wait-for"), &wait);
    check_failure_routes(&mut check, id, fence);
    let saved = check("GET", &format!("jobs/{id}/checkpoints?fence={fence}"), &NONE);
    let [step, cursor] = saved["checkpoints"].as_array().unwrap().as_slice() else { panic!() };
    assert_eq!((&step["value_base64"], &cursor["value"]), (&json!("/w=="), &json!("2")));
    assert_eq!(cursor["version"], 8);
    check_call_routes(&mut check, id, fence);
    let child = check("POST", "jobs", &json!({"payload": "x", "queue": "idle", "parent": id}));
    let child = child["id"].as_str().unwrap();
    let array = json!({"id": new_id().to_string(), "parent": id});
    let elements = json!([{"payload": "x", "queue": "idle"}]);
    check("POST", "jobs:batch", &json!({"jobs": elements, "array": array}));
    check("POST", "jobs:cancel", &json!({"ids": [child]}));
    let wait = json!({"fence": fence, "name": "call", "timeout_ms": 1000, "child": child});
    assert_eq!(check("POST", &format!("jobs/{id}:wait-for"), &wait)["child_status"], "cancelled");
    assert_eq!(check("GET", &format!("jobs/{child}"), &NONE)["parent"], id);
    check("GET", &format!("jobs/{}/why", array["id"].as_str().unwrap()), &NONE);
    check("POST", "workers/tourist:await-log-reads", &json!({"wait": "10ms"}));
    check("POST", "workers/tourist:answer-log-read", &json!({"ticket": "1", "log_base64": ""}));
    check("GET", &format!("jobs/{id}"), &NONE);
    check("GET", &format!("jobs/{id}/why"), &NONE);
    let end = json!({"id": id, "fence": attempt["fence"], "output": "done"});
    let next = check("POST", "jobs", &json!({"payload": "next", "queue": "tour"}));
    let refill = json!({"incarnation": start, "after": attempt["fence"], "wait": "20s"});
    let report = json!({"jobs": [end], "reserve": refill});
    let reported = check("POST", "workers/tourist:report", &report);
    assert_eq!(reported["jobs"][0]["taken"], true);
    assert_eq!(reported["reserved"][0]["id"], next["id"]);
    let repaired = check("POST", &format!("workflows/{id}:retry"), &json!({}));
    assert!(repaired["ended_children"].as_array().unwrap().contains(&json!(child)), "{repaired}");
    check("GET", &format!("workflows/{id}"), &NONE);
    check("POST", "workers/tourist:release", &json!({"incarnation": start, "leaving": true}));
    drop(heartbeats);
    check("POST", "workers/tourist:forget", &NONE);
    check("GET", "events?after=oldest", &NONE);
    let leader = cluster.leader();
    let other = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    check("POST", "cluster:transfer", &json!({"to": other}));
    let all: BTreeSet<String> = spec["paths"]
        .as_object()
        .unwrap()
        .iter()
        .flat_map(|(path, methods)| {
            methods
                .as_object()
                .unwrap()
                .keys()
                .map(move |it| format!("{} {path}", it.to_uppercase()))
        })
        .collect();
    assert_eq!(all.difference(&seen).collect::<Vec<_>>(), Vec::<&String>::new(), "not tried");
}

#[test]
fn invalid_requests_get_the_documented_errors() {
    let cluster = Cluster::start("web errors", 1, &[]);
    let addr = cluster.addr(1);
    let spec = get(addr, "/api/v1/openapi.json").json();
    let waiting = json!({"payload": "x", "wait": true});
    let cron = |key: &str, value: Value| json!({"spec": "@daily", "payload": "x", key: value});
    for (method, path, body, status, expected) in [
        ("GET", "queues/q", NONE, 404, "queue q has no jobs and no rules"),
        ("GET", "crons/c", NONE, 404, "no cron c"),
        ("POST", "jobs", json!({"payload": "x", "timeout_ms": 0}), 400, "timeout_ms: must be"),
        ("POST", "jobs:batch", json!({"jobs": [waiting]}), 400, "only when you submit a single"),
        ("PUT", "crons/c", cron("wait", json!(true)), 400, "only when you submit a single"),
        ("PUT", "crons/c", cron("id", json!(OPTIONS_JOB)), 400, "omit `id`"),
        ("PUT", "crons/c", cron("retries", json!("x")), 400, "retries: "),
        ("POST", "jobs:wait", json!({"ids": vec![OPTIONS_JOB; 1025]}), 400, "the limit is 1024"),
        ("POST", "jobs:wait", json!({"ids": [], "wait": "soon"}), 400, "wait: "),
        ("PATCH", "queues/q", json!([true]), 400, "expected a JSON object"),
        ("PATCH", "queues/q", json!({}), 400, "nothing to change"),
        ("PATCH", "queues/q", json!({"paused": true, "limit": 0}), 400, "limit: "),
        ("PATCH", "queues/q", json!({"paused": null}), 400, "nothing to change"),
        ("PATCH", "queues/q", json!({"retain": {"count": 1, "age": "1h"}}), 400, "`age`"),
    ] {
        let answer = call(addr, method, path, &body);
        let error = check_response(&spec, find_operation(&spec, method, path).1, &answer);
        let message = error["message"].as_str().unwrap_or_default();
        assert!(answer.status == status && message.contains(expected), "{path} {body}: {error}");
    }
    assert_eq!(get(addr, "/api/v1/queues").json()["queues"], json!([]), "nothing was accepted");
    let form = http::request(addr, "POST", "/api/v1/jobs", &["Content-Type: text/plain"], "{}");
    assert_eq!((form.status, &form.json()["code"]), (415, &json!("INVALID_ARGUMENT")));
    let wrong = get(addr, "/api/v1/workers/w");
    assert_eq!(wrong.json()["message"], "method not allowed (allowed: PATCH)");
}

#[test]
fn json_null_means_absent_except_that_it_clears_a_queue_rule() {
    let cluster = Cluster::start("web null", 1, &["--slots", "0"]);
    let send = |method, path: &str, body: Value| {
        let answer = call(cluster.addr(1), method, path, &body);
        assert!(answer.status < 300, "{path} {body}: {}", answer.text());
        answer.json()
    };
    let worker =
        json!({"queues": ["q"], "slots": null, "tags": null, "kept": null, "resources": null});
    let incarnation = send("POST", "workers/w:register", worker)["incarnation"].clone();
    let beat = json!({"incarnation": incarnation, "jobs": null, "draining": null});
    send("POST", "workers/w:heartbeat", beat);
    let cron = json!({"spec": "@daily", "command": ["true"], "replace": null, "env": {"A": null}});
    send("PUT", "crons/c", cron);
    let job = json!({"queue": "other", "payload": {"kept": null}, "meta": {"a": null}});
    let batch = send("POST", "jobs:batch", json!({"jobs": [job], "atomic": null}));
    let job = cluster.json(&["get", batch["jobs"][0]["id"].as_str().unwrap()]);
    assert_eq!(job["payload"], r#"{"kept":null}"#);
    send("PATCH", "queues/other", json!({"limit": 1}));
    assert!(cluster.ok(&["queue", "list"]).contains("limit=1"));
    send("PATCH", "queues/other", json!({"limit": null, "paused": null, "ordered": null}));
    assert!(!cluster.ok(&["queue", "list"]).contains("limit=1"));
}

#[test]
fn limited_token_reads_only_its_own_queue_and_crons() {
    let cluster = Cluster::start("web limited", 1, &[]);
    let addr = cluster.addr(1);
    for queue in ["own", "other"] {
        call(addr, "PATCH", &format!("queues/{queue}"), &json!({"limit": 1}));
        let cron = json!({"spec": "@daily", "payload": "x", "queue": queue});
        assert_eq!(call(addr, "PUT", &format!("crons/{queue}"), &cron).status, 201);
    }
    let token = cluster.ok(&["token", "add", "limited", "--role", "reader", "--queue", "own"]);
    let header = format!("Authorization: Bearer {}", token.trim());
    let status =
        |path| http::request(addr, "GET", &format!("/api/v1/{path}"), &[&header], "").status;
    let paths = ["queues/own", "queues/other", "crons/own", "crons/other"];
    assert_eq!(paths.map(status), [200, 403, 200, 404]);
}

#[test]
fn wait_returns_finished_jobs_and_hides_those_outside_the_token_scope() {
    let cluster = Cluster::start("web wait", 1, &["--slots", "0"]);
    let addr = cluster.addr(1);
    let submit = |queue| call(addr, "POST", "jobs", &json!({"payload": "x", "queue": queue}));
    let [done, pending, hidden] = ["own", "own", "other"].map(|it| submit(it).json()["id"].clone());
    call(addr, "POST", "jobs:cancel", &json!({"ids": [done]}));
    let token = cluster.ok(&["token", "add", "limited", "--role", "reader", "--queue", "own"]);
    let header = format!("Authorization: Bearer {}", token.trim());
    let wait = |body: Value| {
        let headers = [header.as_str(), "Content-Type: application/json"];
        http::request(addr, "POST", "/api/v1/jobs:wait", &headers, &body.to_string()).json()
    };
    let waited = wait(json!({"ids": vec![&pending; 1024], "wait": "10ms"}));
    assert_eq!(waited, json!({"jobs": [], "errors": []}));
    let waited = wait(json!({"ids": [hidden, done], "wait": "30s"}));
    let (job, error) = (&waited["jobs"][0], &waited["errors"][0]);
    assert_eq!((&job["id"], &job["status"]), (&done, &json!("cancelled")));
    assert_eq!((&error["id"], &error["code"]), (&hidden, &json!("NOT_FOUND")));
}

#[test]
fn api_json_matches_cli_json() {
    let cluster = Cluster::start("web objects", 3, &[]);
    let addr = cluster.addr(2);
    let script = "echo out; exit 3";
    let id = cluster.ok(&["submit", "--retries", "1", "--backoff", "0s", "--", "sh", "-c", script]);
    let id = id.trim();
    cluster.ok(&["submit", "--queue", "mail", "--in", "1h", "--payload", "<b>&'\"\u{fc}"]);
    // The cron must not fire between two reads that are compared.
    cluster.ok(&["cron", "add", "tidy", "@yearly", "--", "true"]);
    cluster.ok(&["queue", "limit", "mail", "2"]);
    cluster.raftq(&["wait", id]);
    assert_eq!(get(addr, &format!("/api/v1/jobs/{id}")).json(), cluster.json(&["get", id]));
    let lines = |args: &[&str]| -> Vec<Value> {
        let text = cluster.ok(&[args, &["--json"]].concat());
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    };
    let mut jobs = lines(&["list"]);
    assert_eq!(
        get(addr, "/api/v1/jobs?after=00000000000000000000000000000000").json()["jobs"],
        json!(jobs)
    );
    jobs.reverse();
    assert_eq!(get(addr, "/api/v1/jobs").json()["jobs"], json!(jobs), "the newest come first");
    assert_eq!(get(addr, "/api/v1/queues").json()["queues"], json!(lines(&["queue", "list"])));
    // A stalled node's worker may lose its lease and register again between the two reads.
    until("both list the same workers", || {
        (get(addr, "/api/v1/workers").json()["workers"] == json!(lines(&["workers"]))).then_some(())
    });
    let crons = get(addr, "/api/v1/crons").json();
    assert_eq!(crons["crons"][0], cluster.json(&["cron", "show", "tidy"]));
    assert_eq!(get(addr, "/api/v1/crons/tidy").json(), crons["crons"][0]);
    let queues = lines(&["queue", "list"]);
    let mail = queues.iter().find(|queue| queue["queue"] == "mail").unwrap();
    assert_eq!(get(addr, "/api/v1/queues/mail").json(), *mail);
    let events = get(addr, "/api/v1/events?after=oldest").json();
    let events = events["events"].as_array().unwrap();
    let count = events.len().to_string();
    assert_eq!(*events, lines(&["watch", "--from", "oldest", "--limit", &count]));
}

#[test]
fn submit_with_an_id_is_idempotent() {
    let cluster = Cluster::start("web submit", 3, &[]);
    let id = new_id().to_string();
    let path = format!("jobs/{id}");
    let body = json!({"command": ["echo", "once"], "retries": 2});
    for (node, status, created) in [(1, 201, true), (2, 200, false), (3, 200, false)] {
        let answer = call(cluster.addr(node), "PUT", &path, &body);
        assert_eq!((answer.status, &answer.json()["created"]), (status, &json!(created)));
        assert_eq!(answer.json()["id"], json!(id));
    }
    let other = call(cluster.addr(1), "PUT", &path, &json!({"command": ["echo", "twice"]}));
    assert_eq!((other.status, &other.json()["code"]), (409, &json!("ALREADY_EXISTS")));
    assert_eq!(other.json()["unknown"], false);
    let ended = call(cluster.addr(3), "PUT", &format!("{path}?wait=20s"), &body).json();
    assert_eq!((&ended["status"], &ended["output"]), (&json!("completed"), &json!("once\n")));
    let waiting = json!({"command": ["echo", "once"], "retries": 2, "tags": [], "wait": true});
    let waited = call(cluster.addr(2), "PUT", &path, &waiting).json();
    assert_eq!((&waited["output"], &waited["created"]), (&json!("once\n"), &json!(false)));
    for (wrong, said) in [
        (json!({"command": ["true"], "retires": 1}), "unknown field `retires`"),
        (json!({"command": []}), "an empty command"),
        (json!({}), "neither a command nor a payload"),
        (json!({"command": ["true"], "in": "soon"}), "in: "),
        (json!({"payload_base64": "*"}), "invalid Base64"),
    ] {
        let answer = call(cluster.addr(1), "POST", "jobs", &wrong);
        let message = answer.json()["message"].as_str().unwrap().to_owned();
        assert!(answer.status == 400 && message.contains(said), "{wrong}: {message}");
    }
    assert_eq!(cluster.ok(&["list", "--json"]).lines().count(), 1, "one job was made in all");
}

#[test]
fn cross_origin_requests_change_nothing() {
    let cluster = Cluster::start("web guard", 1, &["--ui-host", "jobs.example"]);
    let addr = cluster.addr(1);
    let body = r#"{"command":["true"]}"#;
    let json = "Content-Type: application/json";
    let own = format!("Origin: http://{addr}");
    let form = "Content-Type: application/x-www-form-urlencoded";
    for (headers, api, act) in [
        (vec![json], 201, 303),
        (vec![json, "Host: jobs.example"], 201, 303),
        (vec![json, "Host: evil.example"], 421, 421),
        (
            vec![
                json,
                "Host: evil.example",
                "Origin: http://evil.example",
                "Sec-Fetch-Site: same-origin",
            ],
            421,
            421,
        ),
        (vec![json, &own], 201, 303),
        (vec![json, "Origin: http://evil.example"], 403, 403),
        (vec![json, "Sec-Fetch-Site: cross-site"], 403, 403),
        (vec![form], 415, 303),
        (vec!["Content-Type: text/plain"], 415, 303),
    ] {
        let answer = http::request(addr, "POST", "/api/v1/jobs", &headers, body);
        assert_eq!(answer.status, api, "{headers:?}: {}", answer.text());
        let answer = http::request(addr, "POST", "/do", &headers, "do=submit&line=true");
        assert_eq!(answer.status, act, "{headers:?}: {}", answer.text());
    }
    for method in ["GET", "HEAD", "PUT", "DELETE", "PATCH", "OPTIONS"] {
        for path in ["/", "/jobs", "/api/v1/jobs", "/ui/live", "/do", "/nothing"] {
            let answer = http::request(addr, method, path, &["Host: evil.example"], "");
            assert_eq!(answer.status, 421, "{method} {path}");
            assert!(answer.header("access-control-allow-origin").is_none());
        }
    }
    for path in ["/metrics", "/healthz", "/readyz"] {
        assert_eq!(http::request(addr, "GET", path, &["Host: monitor.example"], "").status, 200);
    }
    assert_eq!(cluster.ok(&["list", "--json"]).lines().count(), 8, "those that were answered well");
}

#[test]
fn event_stream_resumes_on_any_node() {
    let cluster = Cluster::start("web events", 3, &[]);
    cluster.ok(&["submit", "--wait", "--", "true"]);
    let lines = cluster.ok(&["watch", "--from", "oldest", "--limit", "6", "--json"]);
    let events: Vec<Value> =
        lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let mut told = Vec::new();
    let mut last = String::from("0");
    for node in 1..=3 {
        // Read two events from each node, resuming after the previous node's last event.
        let mut stream = TcpStream::connect(cluster.addr(node)).unwrap();
        let _proof = prove(&stream);
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let ask = format!(
            "GET /api/v1/events?after=oldest HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n{}\r\n",
            if node == 1 { String::new() } else { format!("Last-Event-ID: {last}\r\n") }
        );
        stream.write_all(ask.as_bytes()).unwrap();
        let mut text = String::new();
        while text.matches("event: change").count() < 2 || !text.ends_with("\n\n\r\n") {
            let mut chunk = [0; 512];
            let count = stream.read(&mut chunk).unwrap();
            assert!(count > 0, "it ended: {text}");
            text.push_str(std::str::from_utf8(&chunk[..count]).unwrap());
        }
        for event in text.split("id: ").filter(|event| event.contains("event: change")).take(2) {
            last = event.lines().next().unwrap().to_owned();
            let data = event.lines().find_map(|line| line.strip_prefix("data: ")).unwrap();
            told.push(serde_json::from_str::<Value>(data).unwrap());
        }
    }
    assert_eq!(told, events);
    let gone = get(cluster.addr(1), "/api/v1/events?after=0.0");
    assert!(gone.status == 410 || gone.status == 200, "{}", gone.text());
}

#[test]
fn keep_alive_connection_serves_many_kinds_of_requests() {
    let cluster = Cluster::start("web connection", 1, &[]);
    let addr = cluster.addr(1);
    let body = r#"{"command":["true"]}"#;
    let chunked =
        format!("{:x}\r\n{}\r\n{:x}\r\n{}\r\n0\r\n\r\n", 5, &body[..5], body.len() - 5, &body[5..]);
    let requests = format!(
        "GET /api/v1/jobs HTTP/1.1\r\nHost: {addr}\r\n\r\n\
         POST /api/v1/jobs HTTP/1.1\r\nHost: {addr}\r\nTransfer-Encoding: chunked\r\n\r\n{chunked}\
         HEAD /jobs HTTP/1.1\r\nHost: {addr}\r\n\r\n\
         GET http://{addr}/api/v1/cluster HTTP/1.1\r\nHost: other.example\r\nConnection: close\r\n\r\n"
    );
    let answers = http::send(addr, requests.as_bytes());
    let (first, rest) = http::parse(&answers);
    let (second, rest) = http::parse(rest);
    assert_eq!((first.status, second.status), (200, 201));
    let end = rest.windows(4).position(|window| window == b"\r\n\r\n").unwrap() + 4;
    assert!(rest.starts_with(b"HTTP/1.1 200 OK"), "a HEAD has a head alone");
    let (last, rest) = http::parse(&rest[end..]);
    assert_eq!((last.status, rest.len()), (200, 0), "a whole URL names the host");

    // A client that sends `Expect: 100-continue` gets the interim response.
    let mut stream = TcpStream::connect(addr).unwrap();
    let _proof = prove(&stream);
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let head = format!(
        "POST /api/v1/jobs HTTP/1.1\r\nHost: {addr}\r\nExpect: 100-continue\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).unwrap();
    let mut told = [0; 25];
    stream.read_exact(&mut told).unwrap();
    assert_eq!(&told, b"HTTP/1.1 100 Continue\r\n\r\n");
    stream.write_all(body.as_bytes()).unwrap();
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).unwrap();
    assert_eq!(http::parse(&rest).0.status, 201);
    let long = "x".repeat(7 << 20);
    assert_eq!(call(addr, "POST", "jobs", &json!({"payload": long})).status, 400);
}

#[test]
fn report_of_a_lost_worker_is_rejected() {
    let cluster = Cluster::start("web stale", 3, &["--slots", "0"]);
    let addr = cluster.addr(1);
    let id = cluster.ok(&["submit", "--queue", "mail", "--payload", "x"]).trim().to_owned();
    let register = json!({"queues": ["mail"]});
    let reserve = |worker: &str| {
        let start = call(addr, "POST", &format!("workers/{worker}:register"), &register).json();
        let heartbeats = Heartbeats::start(addr, worker, &start["incarnation"]);
        let asked = json!({"incarnation": start["incarnation"], "wait": "20s"});
        let reserved = call(addr, "POST", &format!("workers/{worker}:reserve"), &asked).json();
        (reserved["jobs"][0].clone(), heartbeats)
    };
    // The first worker stops its heartbeats, so the job is reassigned to the second.
    let (first, heartbeats) = reserve("first");
    drop(heartbeats);
    assert_eq!((&first["id"], &first["payload"]), (&json!(id), &json!("x")));
    let (second, _heartbeats) = until("the job is given out again", || {
        let (job, heartbeats) = reserve("second");
        job.is_object().then_some((job, heartbeats))
    });
    assert_eq!(second["id"], first["id"]);
    let report = |worker: &str, job: &Value, output: &str| {
        let end = json!({"id": job["id"], "fence": job["fence"], "output": output});
        let answer =
            call(addr, "POST", &format!("workers/{worker}:report"), &json!({"jobs": [end]}));
        answer.json()["jobs"][0].clone()
    };
    let late = report("first", &first, "late");
    assert_eq!((&late["taken"], &late["code"]), (&json!(false), &json!("STALE_FENCE")));
    assert_eq!(report("second", &second, "in time")["taken"], true);
    assert_eq!(report("second", &second, "in time")["taken"], true, "a report can be sent again");
    assert_eq!(cluster.json(&["get", &id])["output"], "in time");
    until("node 1 counts one stale report", || {
        let metrics = get(addr, "/api/v1/nodes/1/metrics").text();
        metrics.contains("raftq_stale_reports_total 1\n").then_some(())
    });
}

#[test]
fn reported_job_is_not_redelivered_by_another_node() {
    const JOBS: usize = 100;
    let cluster = Cluster::start("web report", 3, &["--slots", "0"]);
    let job = json!({"payload": "x", "queue": "mail"});
    let batch = call(cluster.addr(1), "POST", "jobs:batch", &json!({"jobs": vec![job; JOBS]}));
    assert_eq!(batch.json()["jobs"].as_array().unwrap().len(), JOBS);
    let register = json!({"queues": ["mail"]});
    let start = call(cluster.addr(1), "POST", "workers/w:register", &register).json();
    let _heartbeats = Heartbeats::start(cluster.addr(1), "w", &start["incarnation"]);
    let ask = json!({"incarnation": start["incarnation"], "wait": "20s"});
    let mut seen = BTreeSet::new();
    for (at, reported_at) in (0..JOBS).zip([1, 2, 3].into_iter().cycle()) {
        let at = cluster.addr(at / 3 % 3 + 1);
        let reserved = call(at, "POST", "workers/w:reserve", &ask).json();
        let job = &reserved["jobs"][0];
        assert!(seen.insert(job["id"].to_string()), "{job} comes twice");
        let end = json!({"jobs": [{"id": job["id"], "fence": job["fence"]}]});
        let said = call(cluster.addr(reported_at), "POST", "workers/w:report", &end).json();
        assert_eq!(said["jobs"][0]["taken"], true, "{reserved}, and then {said}");
    }
}

#[test]
fn queue_patch_sets_and_clears_paused_and_draining() {
    let cluster = Cluster::start("web rules", 1, &[]);
    let addr = cluster.addr(1);
    for (rules, paused, draining) in [
        (json!({"paused": true}), true, false),
        (json!({"draining": true, "paused": false}), false, true),
        (json!({"draining": false, "paused": true, "limit": 2}), true, false),
        (json!({"paused": false}), false, false),
    ] {
        assert_eq!(call(addr, "PATCH", "queues/q", &rules).status, 200, "{rules}");
        let queue = get(addr, "/api/v1/queues").json()["queues"][0].clone();
        let now = (!queue["paused_ms"].is_null(), !queue["draining_ms"].is_null());
        assert_eq!(now, (paused, draining), "{rules}: {queue}");
    }
}

#[test]
fn requests_with_more_than_10000_jobs_or_ids_are_rejected() {
    let cluster = Cluster::start("web bounds", 1, &[]);
    let many = json!({"jobs": vec![json!({}); 1_000_000]});
    let answer = call(cluster.addr(1), "POST", "jobs:batch", &many);
    assert!(answer.text().contains("at most 10000 jobs"), "{}", answer.text());
    let ids = json!({"ids": vec![""; 10_001]});
    let answer = call(cluster.addr(1), "POST", "jobs:cancel", &ids);
    assert!(answer.text().contains("at most 10000 jobs"), "{}", answer.text());
}

#[test]
fn open_streams_end_cleanly_when_the_node_stops() {
    let mut cluster = Cluster::start("web stop", 1, &[]);
    let open = |path: &str| {
        let mut stream = TcpStream::connect(cluster.addr(1)).unwrap();
        let _proof = prove(&stream);
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let ask =
            format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n");
        stream.write_all(ask.as_bytes()).unwrap();
        stream.read_exact(&mut [0; 15]).unwrap();
        stream
    };
    let streams = ["/ui/live", "/api/v1/events"].map(open);
    assert_eq!(cluster.stop(1), Some(0));
    for mut stream in streams {
        let mut rest = Vec::new();
        stream.read_to_end(&mut rest).unwrap();
        assert!(rest.ends_with(b"\r\n0\r\n\r\n"), "{}", String::from_utf8_lossy(&rest));
    }
}

//! No token gains a right through the link between a parent and its child. The table of `owners`
//! covers the submits that name another person's job.

use serde_json::{Value, json};

use crate::support::gate;
use crate::support::harness::{Cluster, path_with_raftq, until};
use crate::support::http::{self, Answer};
use crate::support::probe::add_token;
use crate::support::shell::shell;

fn request(cluster: &Cluster, token: &str, method: &str, path: &str, body: &Value) -> Answer {
    let headers = [&format!("Authorization: Bearer {token}"), "Content-Type: application/json"];
    let body = if body.is_null() { String::new() } else { body.to_string() };
    http::request(cluster.addr(1), method, path, &headers, &body)
}

/// Returns a script in the queue `parents` that waits, and its child in the queue `children`.
fn waiting_parent(cluster: &Cluster) -> [String; 2] {
    let path = format!("PATH={}", path_with_raftq());
    let script = "raftq call label --within 1d --queue children --payload x";
    let parent = gate::submit(cluster, &["--queue", "parents", "--env", &path], script);
    let child = until("the parent waits", || {
        Some(cluster.json(&["get", &parent])["waiting_for"]["child"].as_str()?.to_owned())
    });
    [parent, child]
}

#[test]
fn child_needs_a_token_that_may_change_its_parent() {
    let cluster = Cluster::start("parent right", 1, &["--slots", "0"]);
    let task = cluster.ok(&["submit", "--queue", "parents", "--payload", "x"]);
    let command = gate::submit(&cluster, &["--queue", "parents"], "true");
    let cases: [(&[&str], _); 6] = [
        (&["--role", "worker", "--commands"], [403, 403]),
        (&["--role", "reader"], [403, 403]),
        (&["--queue", "children"], [404, 404]),
        (&["--queue", "children", "--queue", "parents"], [201, 403]),
        (&[], [201, 403]),
        (&["--commands"], [201, 201]),
    ];
    for (at, (flags, expected)) in cases.into_iter().enumerate() {
        let token = add_token(&cluster, &format!("t{at}"), flags);
        for (parent, status) in [task.trim(), &command].into_iter().zip(expected) {
            let post = |path, body| request(&cluster, &token, "POST", path, &body);
            let one = json!({"queue": "children", "payload": "x", "parent": parent});
            assert_eq!(post("/api/v1/jobs", one).status, status, "{flags:?}");
            let array = json!({"id": raftq::client::job::new_id().to_string(), "parent": parent});
            let many = json!({"jobs": [{"queue": "children", "payload": "x"}], "array": array});
            let answer = post("/api/v1/jobs:batch", many);
            let status = if status == 201 { 200 } else { status };
            assert_eq!(answer.status, status, "{flags:?}: {}", answer.text());
        }
    }
    // Each accepted pair has a child, an array and an element.
    assert_eq!(cluster.ok(&["list", "--queue", "children", "--json"]).lines().count(), 4 * 3);
}

#[test]
fn limited_token_learns_and_changes_no_linked_job() {
    let cluster = Cluster::start("hidden links", 1, &[]);
    let [parent, child] = waiting_parent(&cluster);
    let mut leaks = Vec::new();
    for (queue, own, hidden) in [("parents", &parent, &child), ("children", &child, &parent)] {
        let token = add_token(&cluster, queue, &["--queue", queue, "--commands"]);
        // A page abbreviates an id to its last digits.
        let mut check = |what: &str, text: String| {
            leaks.extend(text.contains(&hidden[24..]).then(|| format!("{what}: {text}")));
        };
        let run = |args: &str| shell(&cluster, &format!("RAFTQ_TOKEN={token} raftq {args}"));
        let waiting = format!("list --queue {queue} --status waiting");
        for args in [format!("show {own}"), format!("why {own}"), format!("get {own}"), waiting] {
            for format in ["", "--json"] {
                let (code, stdout, stderr) = run(&format!("{args} {format}"));
                assert_eq!(code, 0, "{args}: {stderr}");
                check(&format!("{args} {format}"), stdout + &stderr);
            }
        }
        let get = |path: &str| request(&cluster, &token, "GET", path, &Value::Null);
        let routes = ["", "/why", "/checkpoints"].map(|it| format!("/api/v1/jobs/{own}{it}"));
        for path in routes.iter().chain([&format!("/api/v1/jobs?queue={queue}&status=waiting")]) {
            let answer = get(path);
            assert_eq!(answer.status, 200, "{path}");
            check(path, answer.text());
        }
        for path in ["jobs", "workflows", "api/v1/workflows"].map(|it| format!("/{it}/{own}")) {
            check(&path, get(&path).text());
        }
        let (code, stdout, stderr) = run(&format!("workflow cancel {own}"));
        assert_ne!(code, 0);
        check("workflow cancel", stdout + &stderr);
        assert_eq!(cluster.json(&["get", hidden])["status"], "pending");
    }
    assert!(leaks.is_empty(), "{}", leaks.join("\n"));
}

#[test]
fn worker_token_cannot_wait_for_another_workers_job_or_read_an_unrelated_one() {
    let cluster = Cluster::start("worker links", 1, &["--slots", "0"]);
    let [own, other] = ["own", "other"].map(|it| add_token(&cluster, it, &["--role", "worker"]));
    let post = |token: &str, path: &str, body: Value| {
        request(&cluster, token, "POST", &format!("/api/v1/{path}"), &body)
    };
    let submit =
        |queue| cluster.ok(&["submit", "--queue", queue, "--payload", "x"]).trim().to_owned();
    let (parent, unrelated) = (submit("q"), submit("private"));
    cluster.ok(&["cancel", &unrelated]);
    let start = post(&own, "workers/w:register", json!({"queues": ["q"]})).json();
    let _heartbeats =
        crate::web::heartbeats::Heartbeats::start(cluster.addr(1), "w", &start["incarnation"]);
    let reserve = json!({"incarnation": start["incarnation"], "wait": "20s"});
    let fence = post(&own, "workers/w:reserve", reserve).json()["jobs"][0]["fence"].take();
    let wait = json!({"fence": fence, "name": "peek", "timeout_ms": 1000, "child": unrelated});
    let route = format!("jobs/{parent}:wait-for");
    assert_eq!(post(&other, &route, wait.clone()).json()["code"], "STALE_FENCE");
    let outcome = post(&own, &route, wait).json();
    assert_eq!(outcome["child_status"], "purged", "{outcome}");
    assert!(outcome["child_error"].as_str().unwrap_or_default().is_empty(), "{outcome}");
}

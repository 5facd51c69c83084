//! The HTTP API: its schema, parity with the command line, idempotency and cross-site checks.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;

use raftq::client::job::new_id;
use serde_json::{Value, json};

use super::schema::faults;
use crate::support::harness::{Cluster, PATIENCE, until};
use crate::support::http::{self, call, get};

const NONE: Value = Value::Null;

/// Returns the method, path and body of calls that cover the routes, in a valid order.
fn tour(ids: &[String], worker: &str) -> Vec<(&'static str, String, Value)> {
    let batch = new_id().to_string();
    let [job, failed, held] = ids else { panic!() };
    vec![
        ("GET", "jobs?status=completed&limit=2".into(), NONE),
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
        ("GET", "queues/q/groups?limit=5".into(), NONE),
        ("POST", "jobs:run-now".into(), json!({"ids": [failed]})),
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
        ("POST", "jobs:cancel".into(), json!({"ids": [held, "0".repeat(32)]})),
        ("POST", "jobs:retry".into(), json!({"ids": [failed]})),
        ("POST", "jobs:purge".into(), json!({"ids": [job]})),
        ("GET", "queues".into(), NONE),
        ("PATCH", "queues/q".into(), json!({"limit": 3, "rate": "100/1m", "retain": {"count": 5}})),
        ("GET", "queues".into(), NONE),
        ("GET", "workers".into(), NONE),
        ("POST", format!("workers/{worker}:register"), json!({"queues": ["tour"], "tags": ["a"]})),
        ("PATCH", format!("workers/{worker}"), json!({"intake": "quiet"})),
        ("PATCH", format!("workers/{worker}"), json!({"intake": "open"})),
        ("PUT", "crons/beat".into(), json!({"spec": "@hourly", "command": ["true"], "retries": 2})),
        ("PUT", "crons/beat".into(), json!({"spec": "5pm", "command": ["true"], "replace": true})),
        ("GET", "crons".into(), NONE),
        ("POST", "crons/beat:trigger".into(), NONE),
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
fn described<'a>(spec: &'a Value, method: &str, path: &str) -> (String, &'a Value) {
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

#[test]
fn every_route_answers_as_it_is_described() {
    let cluster = Cluster::start("web tour", 3, &[]);
    let addr = cluster.addr(1);
    let spec = get(addr, "/api/v1/openapi.json").json();
    let schemas = &spec["components"]["schemas"];
    let job = cluster.ok(&["submit", "--", "true"]).trim().to_owned();
    let failed = cluster.ok(&["submit", "--", "false"]).trim().to_owned();
    let held = cluster.ok(&["submit", "--in", "1h", "--", "true"]).trim().to_owned();
    cluster.raftq(&["wait", &job, &failed]);
    let mut seen = BTreeSet::new();
    let mut check = |method: &str, path: &str, body: &Value| -> Value {
        let (route, described) = described(&spec, method, path);
        let answer = call(addr, method, path, body);
        assert!(
            (200..300).contains(&answer.status),
            "{route}: {} {}",
            answer.status,
            answer.text()
        );
        seen.insert(route.clone());
        let request = &described["requestBody"]["content"]["application/json"]["schema"];
        if !body.is_null() {
            assert_eq!(faults(body, request, schemas, "body"), Vec::<String>::new(), "{route}");
        }
        let kinds =
            described["responses"][answer.status.to_string()]["content"].as_object().unwrap();
        let (kind, content) = kinds.iter().next().unwrap();
        assert!(answer.header("content-type").unwrap().starts_with(kind.as_str()), "{route}");
        if kind != "application/json" || content["schema"].is_null() {
            return Value::Null;
        }
        let value = answer.json();
        let found = faults(&value, &content["schema"], schemas, "answer");
        assert_eq!(found, Vec::<String>::new(), "{route}: {value}");
        value
    };
    let ids = [job, failed, held];
    for (method, path, body) in tour(&ids, "tourist") {
        check(method, &path, &body);
    }
    // The worker routes need values from earlier responses.
    let start = check("POST", "workers/tourist:register", &json!({"queues": ["tour"]}));
    let start = &start["incarnation"];
    let reserve = json!({"incarnation": start, "wait": "20s"});
    let reserved = check("POST", "workers/tourist:reserve", &reserve);
    let attempt = json!({"id": reserved["jobs"][0]["id"], "fence": reserved["jobs"][0]["fence"]});
    assert_eq!(reserved["jobs"][0]["payload_base64"], "/w==");
    let held = json!({"incarnation": start, "jobs": [attempt]});
    let beaten = check("POST", "workers/tourist:heartbeat", &held);
    assert_eq!(beaten["withdrawn"], json!([]));
    let progress = json!({"fence": attempt["fence"], "percent": 50, "note": "half"});
    let id = attempt["id"].as_str().unwrap();
    check("POST", &format!("jobs/{id}:progress"), &progress);
    let end = json!({"id": id, "fence": attempt["fence"], "output": "done"});
    let reported = check("POST", "workers/tourist:report", &json!({"jobs": [end]}));
    assert_eq!(reported["jobs"][0]["taken"], true);
    check("POST", "workers/tourist:release", &json!({"incarnation": start, "leaving": true}));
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
fn query_takes_the_names_that_are_described_and_no_others() {
    let cluster = Cluster::start("web names", 1, &[]);
    let addr = cluster.addr(1);
    let spec = get(addr, "/api/v1/openapi.json").json();
    let id = cluster.ok(&["submit", "--", "true"]).trim().to_owned();
    for (path, methods) in spec["paths"].as_object().unwrap() {
        if methods["get"].is_null() {
            continue;
        }
        let filled = path.replace("jobs/{id}", &format!("jobs/{id}")).replace("{id}", "1");
        let filled = filled.replace("{name}", "default");
        let answer = get(addr, &format!("/api/v1{filled}?zz=1"));
        assert_eq!(answer.status, 400, "{path}: {}", answer.text());
        let said = answer.json()["message"].as_str().unwrap().to_owned();
        let (_, known) = said.split_once("; expected ").unwrap();
        let known: BTreeSet<&str> = known.split(", ").filter(|name| *name != "none").collect();
        let parameters = methods["get"]["parameters"].as_array().unwrap();
        let named = parameters.iter().filter(|it| it["in"] == "query");
        let named: BTreeSet<&str> = named.map(|it| it["name"].as_str().unwrap()).collect();
        assert_eq!(known, named, "{path}");
    }
}

#[test]
fn objects_are_those_of_the_command_line() {
    let cluster = Cluster::start("web objects", 3, &[]);
    let addr = cluster.addr(2);
    let script = "echo out; exit 3";
    let id = cluster.ok(&["submit", "--retries", "1", "--backoff", "0s", "--", "sh", "-c", script]);
    let id = id.trim();
    cluster.ok(&["submit", "--queue", "mail", "--in", "1h", "--payload", "<b>&'\"\u{fc}"]);
    cluster.ok(&["cron", "add", "tidy", "@hourly", "--", "true"]);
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
    assert_eq!(get(addr, "/api/v1/workers").json()["workers"], json!(lines(&["workers"])));
    let crons = get(addr, "/api/v1/crons").json();
    assert_eq!(crons["crons"][0], cluster.json(&["cron", "show", "tidy"]));
    let events = get(addr, "/api/v1/events?after=oldest").json();
    let events = events["events"].as_array().unwrap();
    let count = events.len().to_string();
    assert_eq!(*events, lines(&["watch", "--from", "oldest", "--limit", &count]));
}

#[test]
fn submit_can_be_repeated_and_an_id_means_one_job() {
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
fn what_a_foreign_page_sends_changes_nothing() {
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
fn changes_come_as_a_stream_that_goes_on_at_any_node() {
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
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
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
fn connection_serves_many_requests_of_every_form() {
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
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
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
fn worker_that_was_taken_for_lost_reports_in_vain() {
    let cluster = Cluster::start("web stale", 3, &["--slots", "0"]);
    let addr = cluster.addr(1);
    let id = cluster.ok(&["submit", "--queue", "mail", "--payload", "x"]).trim().to_owned();
    let register = json!({"queues": ["mail"]});
    let reserve = |worker: &str| {
        let start = call(addr, "POST", &format!("workers/{worker}:register"), &register).json();
        let asked = json!({"incarnation": start["incarnation"], "wait": "20s"});
        call(addr, "POST", &format!("workers/{worker}:reserve"), &asked).json()["jobs"][0].clone()
    };
    // The first worker sends no heartbeat, so the job is reassigned to the second.
    let first = reserve("first");
    assert_eq!((&first["id"], &first["payload"]), (&json!(id), &json!("x")));
    let second = until("the job is given out again", || {
        let job = reserve("second");
        job.is_object().then_some(job)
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
    let refused = get(addr, "/api/v1/nodes/1/metrics").text();
    assert!(refused.contains("raftq_stale_reports_total 1\n"), "{refused}");
}

#[test]
fn what_was_reported_at_one_node_is_not_given_out_again_by_another() {
    const JOBS: usize = 100;
    let cluster = Cluster::start("web report", 3, &["--slots", "0"]);
    let job = json!({"payload": "x", "queue": "mail"});
    let batch = call(cluster.addr(1), "POST", "jobs:batch", &json!({"jobs": vec![job; JOBS]}));
    assert_eq!(batch.json()["jobs"].as_array().unwrap().len(), JOBS);
    let register = json!({"queues": ["mail"]});
    let start = call(cluster.addr(1), "POST", "workers/w:register", &register).json();
    let ask = json!({"incarnation": start["incarnation"], "wait": "20s"});
    let mut seen = BTreeSet::new();
    for (at, reported_at) in (0..JOBS).zip([1, 2, 3].into_iter().cycle()) {
        let at = cluster.addr(at / 3 % 3 + 1);
        let job = call(at, "POST", "workers/w:reserve", &ask).json()["jobs"][0].clone();
        assert!(seen.insert(job["id"].to_string()), "{job} comes twice");
        let end = json!({"jobs": [{"id": job["id"], "fence": job["fence"]}]});
        let said = call(cluster.addr(reported_at), "POST", "workers/w:report", &end).json();
        assert_eq!(said["jobs"][0]["taken"], true);
    }
}

#[test]
fn rules_of_a_queue_are_as_the_last_request_says() {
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
fn lists_have_a_bound_and_small_ones_that_unfold_do_not_get_past_it() {
    let cluster = Cluster::start("web bounds", 1, &[]);
    let many = json!({"jobs": vec![json!({}); 1_000_000]});
    let answer = call(cluster.addr(1), "POST", "jobs:batch", &many);
    assert!(answer.text().contains("at most 10000 jobs"), "{}", answer.text());
    let ids = json!({"ids": vec![""; 10_001]});
    let answer = call(cluster.addr(1), "POST", "jobs:cancel", &ids);
    assert!(answer.text().contains("at most 10000 jobs"), "{}", answer.text());
}

#[test]
fn open_streams_end_whole_when_their_node_stops() {
    let mut cluster = Cluster::start("web stop", 1, &[]);
    let open = |path: &str| {
        let mut stream = TcpStream::connect(cluster.addr(1)).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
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

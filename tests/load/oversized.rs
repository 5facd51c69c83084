//! Oversized bodies for every route in the OpenAPI description, on a node with 512 MiB of memory.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::process::{Command, Stdio};
use std::{fs, thread};

use raftq::wire::message::{Reply, Request};
use serde_json::{Value, json};

use crate::exclusive;
use crate::support::certificates::{Process, assert_contains, exits};
use crate::support::harness::{ALLOW_HUGE_PAGES, Cluster, until};
use crate::support::http::{self, Answer};
use crate::support::probe::{add_token, wait_listening};
use crate::support::raw::{RawConnection, any_frame, dial, encoded};

const MEMORY_BYTES: usize = 512 << 20;
const CONCURRENT: usize = 16;

/// Just below the limit of a whole body.
const VALUE_BYTES: usize = 6_000_000;

struct CappedNode {
    process: Process,
    cluster: Cluster,
}

impl CappedNode {
    fn start() -> Self {
        Self::with_memory(MEMORY_BYTES)
    }

    fn with_memory(bytes: usize) -> Self {
        let mut cluster = Cluster::start("oversized", 1, &["--slots", "0"]);
        cluster.kill(1);
        let node = cluster.node_command(1);
        let mut capped = Command::new("prlimit");
        capped.arg(format!("--data={bytes}")).arg(node.get_program()).args(node.get_args());
        capped.env_remove(ALLOW_HUGE_PAGES).stdin(Stdio::null());
        capped.stderr(fs::File::create(cluster.dir().join("node1.log")).unwrap());
        let process = Process(capped.spawn().unwrap());
        wait_listening(&cluster, 1);
        cluster.wait_connected();
        Self { process, cluster }
    }

    fn send(&self, method: &str, path: &str, body: &str) -> Answer {
        http::request(self.cluster.addr(1), method, path, &["Accept: text/plain"], body)
    }

    /// Sends [`CONCURRENT`] requests at once, repeating the bodies if there are fewer.
    fn assert_rejected(&self, method: &str, path: &str, bodies: &[String], statuses: &[u16]) {
        thread::scope(|scope| {
            for body in bodies.iter().cycle().take(CONCURRENT) {
                scope.spawn(move || {
                    let answer = self.send(method, path, body);
                    let (status, bytes) =
                        (status_of(path, &answer), answer.head.len() + answer.body.len());
                    assert!(
                        statuses.contains(&status) && bytes < 3000,
                        "{method} {path} {body:.60}: {status} with {bytes} bytes"
                    );
                });
            }
        });
    }

    fn assert_up(mut self) {
        assert!(self.process.is_running());
        self.cluster.ok(&["submit", "--payload", "x"]);
    }
}

/// Returns a response's status. Merged saves fail one by one, so there it is that of the only save.
fn status_of(path: &str, answer: &Answer) -> u16 {
    let is_invalid_save = path.ends_with(":save-checkpoints")
        && answer.status == 200
        && answer.json()["results"][0]["refusal"]["code"] == "INVALID_ARGUMENT";
    if is_invalid_save { 400 } else { answer.status }
}

/// A route that takes JSON.
struct Route {
    method: String,
    path: String,
    /// One body for each field, with `@` as the field's value.
    templates: Vec<String>,
}

fn json_routes(addr: &str) -> Vec<Route> {
    let api = http::get(addr, "/api/v1/openapi.json").json();
    let mut routes = Vec::new();
    for (path, methods) in api["paths"].as_object().unwrap() {
        let path = path.replace("{id}", &"1".repeat(32)).replace("{name}", "a");
        for (method, operation) in methods.as_object().unwrap() {
            let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
            if !schema.is_null() {
                let mut templates = templates(&api, schema);
                templates.extend([r#"{"unknown":@}"#, "{@:1}", "@"].map(String::from));
                routes.push(Route {
                    method: method.to_uppercase(),
                    path: format!("/api/v1{path}"),
                    templates,
                });
            }
        }
    }
    assert!(routes.len() >= 23, "only {} routes", routes.len());
    assert!(routes.iter().any(|it| it.templates.contains(&r#"{"jobs":[{"meta":@}]}"#.into())));
    routes
}

fn templates(api: &Value, schema: &Value) -> Vec<String> {
    if let Some(target) = schema["$ref"].as_str() {
        return templates(api, api.pointer(&target[1..]).unwrap());
    }
    let variants = ["allOf", "anyOf", "oneOf"].into_iter().filter_map(|it| schema[it].as_array());
    let mut all: Vec<String> = variants.flatten().flat_map(|it| templates(api, it)).collect();
    if let Some(item) = schema.get("items") {
        all.extend(templates(api, item).iter().map(|inner| format!("[{inner}]")));
    }
    for (key, field) in schema["properties"].as_object().into_iter().flatten() {
        let values = templates(api, field).into_iter().chain(["@".into()]);
        all.extend(values.map(|inner| format!(r#"{{"{key}":{inner}}}"#)));
    }
    all
}

fn list(item: &str, bytes: usize) -> String {
    format!("[{}{item}]", format!("{item},").repeat(bytes / (item.len() + 1)))
}

fn oversized_values() -> [String; 5] {
    let pairs: Vec<String> = (0..VALUE_BYTES / 11).map(|at| format!(r#""{at:06}":1"#)).collect();
    let string = |bytes| format!(r#""{}""#, "x ".repeat(bytes / 2));
    [
        list(r#"{"id":7}"#, VALUE_BYTES),
        list("1", VALUE_BYTES),
        format!("{{{}}}", pairs.join(",")),
        string(VALUE_BYTES),
        // This string is short enough to reach the field's own parser.
        string(20_000),
    ]
}

#[test]
fn every_field_of_every_json_route_is_bounded() {
    let _machine = exclusive::machine();
    let (node, values) = (CappedNode::start(), oversized_values());
    let mut seen = BTreeSet::new();
    for Route { method, path, templates } in json_routes(node.cluster.addr(1)) {
        let cases = templates.iter().flat_map(|it| values.iter().map(move |value| (it, value)));
        let is_valid =
            |template: &str, value: &str| template.contains("payload") && value.len() < 1 << 20;
        let cases: Vec<_> = cases.filter(|(template, value)| !is_valid(template, value)).collect();
        // Routes with the same fields share a parser.
        let rounds = if seen.insert(templates.clone()) { usize::MAX } else { 1 };
        for round in cases.chunks(CONCURRENT).take(rounds) {
            let bodies: Vec<_> = round.iter().map(|(it, value)| it.replace('@', value)).collect();
            node.assert_rejected(&method, &path, &bodies, &[400]);
        }
    }
    // A cron's parser buffers even the keys that other parsers skip.
    let crons = [r#"{"jobs":[{"payload":@}]}"#, r#"{"payload":"x","payload":@}"#];
    node.assert_rejected(
        "PUT",
        "/api/v1/crons/a",
        &crons.map(|it| it.replace('@', &values[0])),
        &[400],
    );
    node.assert_rejected("POST", "/api/v1/jobs", &[" ".repeat(7 << 20)], &[400]);
    node.assert_up();
}

#[test]
fn oversized_web_forms_are_rejected() {
    let _machine = exclusive::machine();
    let node = CappedNode::start();
    let (text, rows) = ("x".repeat(VALUE_BYTES), list(r#"{"id":7}"#, 2_000_000));
    let starts = ["", "do=", "back=", "ask=drain&queue=", "all=retry&filter=", "do=submit&line="];
    node.assert_rejected("POST", "/do", &starts.map(|start| format!("{start}{text}")), &[400]);
    for body in [
        "id=1&".repeat(VALUE_BYTES / 5),
        format!(r#"do=submit&line=x&options={{"meta":{rows}}}"#),
        format!(r#"do=submit&line=x&options={{"ttl":"{}"}}"#, &text[..20_000]),
        format!(r#"do=submit&object={{"meta":{rows}}}"#),
    ] {
        node.assert_rejected("POST", "/do", &[body], &[400]);
    }
    node.assert_up();
}

/// Each job is small enough to be parsed, but all requests together do not fit into memory.
#[test]
fn batches_with_many_json_values_cannot_exhaust_memory() {
    let _machine = exclusive::machine();
    let node = CappedNode::start();
    let job = format!(r#"{{"command":{}}}"#, list(r#""a""#, 20_000));
    let body = format!(r#"{{"jobs":{}}}"#, list(&job, VALUE_BYTES));
    node.assert_rejected("POST", "/api/v1/jobs:batch", &[body], &[400, 429]);
    node.assert_up();
}

/// No request is complete before all of them have been sent, so they cannot take turns.
#[test]
fn concurrent_large_bodies_over_the_memory_budget_get_429() {
    let _machine = exclusive::machine();
    let node = CappedNode::with_memory(1 << 30);
    let job = json!({"payload": "x".repeat(600_000)}).to_string();
    let body = format!(r#"{{"jobs":[{}]}}"#, vec![job; 10].join(","));
    let head = "POST /api/v1/jobs:batch HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n";
    let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
    let (most, last) = request.as_bytes().split_at(request.len() - 1);
    let mut streams: Vec<_> = (0..160).map(|_| dial(node.cluster.addr(1))).collect();
    thread::scope(|scope| {
        for stream in &mut streams {
            scope.spawn(move || stream.write_all(most).unwrap());
        }
    });
    assert_eq!(node.send("POST", "/api/v1/jobs", r#"{"payload":"small"}"#).status, 201);
    streams.iter_mut().for_each(|stream| stream.write_all(last).unwrap());
    let statuses = streams.into_iter().map(|mut stream| {
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).unwrap();
        http::parse(&answer).0.status
    });
    assert_eq!(statuses.collect::<BTreeSet<_>>(), BTreeSet::from([200, 429]));
    node.assert_up();
}

#[test]
fn idle_connections_do_not_keep_the_memory_of_their_frames() {
    let _machine = exclusive::machine();
    let node = CappedNode::start();
    let frame = encoded(&any_frame(Request::ListWorkers.kind(), 0, 0, 1, vec![0xc1; 4 << 20]));
    let connect = |_| {
        let mut guest = RawConnection::client(node.cluster.addr(1));
        guest.stream.write_all(&frame).unwrap();
        assert!(matches!(guest.reply(), Some((1, Reply::Refused(_)))));
        guest
    };
    let _idle: Vec<RawConnection> = (0..MEMORY_BYTES / frame.len() + 1).map(connect).collect();
    node.assert_up();
}

#[test]
fn unread_responses_share_a_memory_budget() {
    let _machine = exclusive::machine();
    let node = CappedNode::start();
    let job = json!({"payload": "\u{1}".repeat(1 << 20)}).to_string();
    let id = node.send("POST", "/api/v1/jobs", &job).json()["id"].as_str().unwrap().to_owned();
    let get = |_| {
        let (mut stream, mut start) = (dial(node.cluster.addr(1)), [0; 12]);
        write!(stream, "GET /api/v1/jobs/{id} HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        stream.read_exact(&mut start).unwrap();
        (stream, start)
    };
    let mut unread = Vec::new();
    let is_rejected = (0..64).map(get).any(|(stream, start)| {
        unread.push(stream);
        &start == b"HTTP/1.1 429"
    });
    assert!(is_rejected);
    node.assert_up();
}

#[test]
fn the_largest_valid_requests_are_accepted() {
    let _machine = exclusive::machine();
    let node = CappedNode::start();
    let escaped = |bytes| "\u{1}".repeat(bytes);
    for mut job in [
        json!({"payload": escaped(1 << 20)}),
        json!({"payload": vec![json!({"id": 7}); 100_000]}),
        json!({"command": ["echo", escaped((128 << 10) - 1)]}),
        json!({"command": vec!["a"; 1024], "stdin": vec![1; 64 << 10]}),
    ] {
        assert_contains(&node.send("POST", "/api/v1/jobs", &job.to_string()).text(), "created");
        let listed = node.send("POST", "/api/v1/jobs:batch", &json!({"jobs": [job]}).to_string());
        assert_contains(&listed.text(), r#""created":true"#);
        (job["spec"], job["replace"]) = ("@yearly".into(), true.into());
        assert_contains(&node.send("PUT", "/api/v1/crons/a", &job.to_string()).text(), "created");
    }
    let form = format!("do=submit&kind=payload&line={}", "%0D%0A".repeat(1 << 20));
    assert_contains(&node.send("POST", "/do", &form).text(), "Job submitted");
    let report =
        json!({"jobs": [{"id": "1".repeat(32), "fence": 1, "output": "x".repeat(2 << 20)}]});
    assert_eq!(node.send("POST", "/api/v1/workers/a:report", &report.to_string()).status, 200);
}

#[test]
fn the_role_is_checked_before_the_body_is_read() {
    let _machine = exclusive::machine();
    let cluster = Cluster::start("role first", 1, &["--slots", "0"]);
    let addr = cluster.addr(1);
    let token = add_token(&cluster, "reader", &["--role", "reader"]);
    let header = format!("Authorization: Bearer {token}");
    let post = |body: &str| http::request(addr, "POST", "/api/v1/jobs", &[&header], body).status;
    until("the token is known", || (post("") != 503).then_some(()));
    let routes = json_routes(addr).into_iter().map(|it| format!("{} {}", it.method, it.path));
    let writes = routes.filter(|line| !line.ends_with("jobs:wait"));
    for line in writes.chain(["POST /do".into()]) {
        // The body never arrives.
        let head =
            format!("{line} HTTP/1.1\r\nHost: {addr}\r\n{header}\r\nContent-Length: 9\r\n\r\n");
        let (answer, _) = http::parse(&http::send(addr, head.as_bytes()));
        assert_eq!((answer.status, answer.header("connection")), (403, Some("close")), "{line}");
    }
}

#[test]
fn oversized_value_in_a_batch_file_is_rejected_with_a_short_error() {
    let _machine = exclusive::machine();
    let cluster = Cluster::start("long lines", 1, &["--slots", "0"]);
    let file = cluster.dir().join("batch");
    for value in oversized_values() {
        fs::write(&file, format!(r#"{{"command":["true"],"tag":{value}}}"#)).unwrap();
        let error = exits(2, &cluster.raftq(&["submit", "--batch", file.to_str().unwrap()]));
        assert!(error.contains("tag: ") && error.len() < 1000, "{error:.1000}");
    }
}

//! How every route reads empty parameters, `null`, byte order marks and malformed tokens.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::support::harness::Cluster;
use crate::support::http::{self, Answer, call, get, request};

const JSON: &str = "Content-Type: application/json";

/// A route, with a name in its path that matches nothing.
struct Route {
    method: String,
    path: String,
    operation: Value,
}

impl Route {
    fn body_schema(&self) -> &Value {
        &self.operation["requestBody"]["content"]["application/json"]["schema"]
    }

    /// Returns the status, and the message if the request is invalid.
    fn send(&self, addr: &str, body: &str) -> (u16, String) {
        let response = request(addr, &self.method, &self.path, &[JSON], body);
        (response.status, if response.status == 400 { response.text() } else { String::new() })
    }
}

/// Returns the OpenAPI description and its routes.
fn routes(addr: &str) -> (Value, Vec<Route>) {
    let document = get(addr, "/api/v1/openapi.json").json();
    let mut routes = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        let path = path.replace("{id}", &"1".repeat(32)).replace("{name}", "none");
        routes.extend(methods.as_object().unwrap().iter().map(|(method, operation)| Route {
            method: method.to_uppercase(),
            path: format!("/api/v1/{}", path.trim_start_matches('/')),
            operation: operation.clone(),
        }));
    }
    (document, routes)
}

#[test]
fn every_empty_query_parameter_is_rejected() {
    let cluster = Cluster::start("web empty filters", 1, &["--slots", "0"]);
    let addr = cluster.addr(1);
    let mut checked = 0;
    for route in routes(addr).1 {
        let parameters = route.operation["parameters"].as_array().into_iter().flatten();
        for name in parameters.filter(|it| it["in"] == "query").map(|it| &it["name"]) {
            let name = name.as_str().unwrap();
            let path = format!("{}?{name}=", route.path);
            let response = request(addr, &route.method, &path, &[JSON], "");
            assert_eq!(response.status, 400, "{path}");
            assert!(response.text().contains(&format!("{name} is empty")), "{path}");
            checked += 1;
        }
    }
    assert!(checked > 40, "{checked}");
    for path in ["jobs?queue=&status=", "jobs?queue=a&queue=", "jobs?queue", "jobs?qeue="] {
        assert_eq!(get(addr, &format!("/api/v1/{path}")).status, 400, "{path}");
    }
    assert_eq!(get(addr, "/api/v1/jobs?&queue=a&").status, 200);
    assert_eq!(get(addr, "/jobs?queue=&status=&text=").status, 200, "a form sends every field");
}

#[test]
fn empty_selector_in_a_body_changes_no_job() {
    let cluster = Cluster::start("web empty selectors", 1, &["--slots", "0"]);
    let post = |path: &str, body| call(cluster.addr(1), "POST", path, &body);
    let batch = post("batches", json!({"payload": "x"})).json()["id"].clone();
    let member = post("jobs", json!({"payload": "x", "in-batch": batch})).json()["id"].clone();
    let cancel = format!("batches/{}:cancel", batch.as_str().unwrap());
    assert_eq!(post(&cancel, json!({"queue": ""})).status, 400);
    assert_eq!(post(&format!("{cancel}?queue="), json!({})).status, 400);
    for path in ["jobs:cancel", "jobs:retry", "jobs:purge", "jobs:run-now"] {
        assert_eq!(post(path, json!({"ids": [""]})).status, 400, "{path}");
        assert_eq!(post(path, json!({"ids": []})).json()["jobs"], json!([]), "{path}");
    }
    let path = format!("/api/v1/jobs/{}", member.as_str().unwrap());
    assert_eq!(get(cluster.addr(1), &path).json()["status"], "pending");
}

/// Returns a body for each optional key of a schema, at any depth, with that key set to `null`.
fn bodies_with_null(document: &Value, schema: &Value) -> Vec<(String, String)> {
    let target = schema["$ref"].as_str().and_then(|it| document.pointer(it.strip_prefix('#')?));
    let schema = target.unwrap_or(schema);
    let nested = |inner: &Value, before: &str, after: &str| -> Vec<_> {
        let bodies = bodies_with_null(document, inner).into_iter();
        bodies.map(|(member, body)| (member, format!("{before}{body}{after}"))).collect()
    };
    if schema["items"].is_object() {
        return nested(&schema["items"], "[", "]");
    }
    let mut bodies = Vec::new();
    for (key, property) in schema["properties"].as_object().into_iter().flatten() {
        if !schema["required"].as_array().is_some_and(|keys| keys.contains(&json!(key))) {
            let member = format!(r#""{key}":null"#);
            bodies.push((member.clone(), format!("{{{member}}}")));
        }
        bodies.extend(nested(property, &format!(r#"{{"{key}":"#), "}"));
    }
    bodies
}

#[test]
fn every_optional_key_accepts_null() {
    let cluster = Cluster::start("web null keys", 1, &["--slots", "0"]);
    let addr = cluster.addr(1);
    let (document, routes) = routes(addr);
    let mut checked = 0;
    // For the rules of a queue, `null` has a meaning.
    for route in routes.iter().filter(|it| it.method != "PATCH" || !it.path.contains("/queues/")) {
        for (member, body) in bodies_with_null(&document, route.body_schema()) {
            // The spaces keep the position in an error.
            let without = body.replace(&member, &" ".repeat(member.len()));
            assert_eq!(route.send(addr, &body), route.send(addr, &without), "{}", route.path);
            checked += 1;
        }
    }
    assert!(checked > 300, "{checked}");
    let worker = json!({"queues": ["q"], "resources": {"gpu": null}});
    assert_eq!(call(addr, "POST", "workers/w:register", &worker).status, 200);
}

#[test]
fn every_body_may_start_with_a_byte_order_mark() {
    let cluster = Cluster::start("web marks", 1, &["--slots", "0"]);
    let addr = cluster.addr(1);
    for route in routes(addr).1.iter().filter(|route| !route.body_schema().is_null()) {
        assert_eq!(route.send(addr, "\u{feff}{}"), route.send(addr, "{}"), "{}", route.path);
    }
    let batch = "\u{feff}{\"jobs\": [{\"payload\": {\"a\": 1.10}}]}";
    let submitted = request(addr, "POST", "/api/v1/jobs:batch", &[JSON], batch).json();
    let path = format!("/api/v1/jobs/{}", submitted["jobs"][0]["id"].as_str().unwrap());
    assert_eq!(get(addr, &path).json()["payload"], r#"{"a": 1.10}"#);

    let body = b"{\"jobs\":\n[{\"payload\": \"caf\xe9\"}]}";
    let head = format!(
        "POST /api/v1/jobs:batch HTTP/1.1\r\nHost: {addr}\r\nConnection: close\r\n{JSON}\r\n\
         Content-Length: {}\r\n\r\n",
        body.len()
    );
    let response = http::parse(&http::send(addr, &[head.as_bytes(), body].concat())).0;
    assert_eq!(response.status, 400);
    assert!(response.text().contains("line 2 is not UTF-8"), "{}", response.text());
}

#[test]
fn malformed_token_is_rejected_even_if_the_caller_needs_none() {
    let cluster = Cluster::start("web malformed tokens", 1, &["--slots", "0"]);
    let token = cluster.ok(&["token", "add", "limited", "--role", "reader"]).trim().to_owned();
    let submit = |headers: &[&str]| -> Answer {
        let headers = [headers, &[JSON]].concat();
        request(cluster.addr(1), "POST", "/api/v1/jobs", &headers, r#"{"payload":"x"}"#)
    };
    let basic = |text: &str| format!("Basic {}", BASE64_STANDARD.encode(text));
    assert_eq!(submit(&[]).status, 201);
    let proxy_login = format!("Authorization: {}", basic("me:password"));
    assert_eq!(submit(&[&proxy_login]).status, 201);
    for valid in [format!("bearer  {token}"), basic(&format!("me:{token}"))] {
        assert_eq!(submit(&[&format!("Authorization: {valid}")]).status, 403);
    }
    for malformed in [
        format!("Bearer \"{token}\""),
        format!("Bearer \u{feff}{token}"),
        format!("Bearer {}{}", &token[..5], &token[6..]),
        format!("Bearer rq_00000000{}", &token[11..]),
        "Bearer ".into(),
        format!("Token {token}"),
        token.clone(),
        basic(&format!("me:\"{token}\"")),
        basic(&format!("{token}:")),
    ] {
        let response = submit(&[&format!("Authorization: {malformed}")]);
        assert_eq!(response.status, 401, "{malformed}");
        assert!(response.text().contains("malformed") && !response.text().contains(&token[12..]));
    }
    let probe = request(cluster.addr(1), "GET", "/healthz", &["Authorization: Bearer x"], "");
    assert_eq!(probe.status, 200);
}

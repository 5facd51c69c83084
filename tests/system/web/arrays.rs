//! Arrays in HTTP, the pages and the Rust library.

use std::collections::BTreeSet;
use std::fs;

use serde_json::{Value, json};

use super::pages::post;
use crate::support::gate::{Gate, submit};
use crate::support::harness::{Cluster, until};
use crate::support::http::{call, get};

#[test]
fn cancel_and_retry_reach_the_elements_through_each_interface() {
    let cluster = Cluster::start("array interfaces", 1, &[]);
    let addr = cluster.addr(1);
    let id = submit(&cluster, &["--array", "1-3", "--tag", "absent"], "true");
    let builder = raftq::Client::builder().seeds([addr]);
    let library = raftq::blocking::Client::from(builder.build().unwrap());
    let ids: [raftq::JobId; 1] = [id.parse().unwrap()];
    let over_http = |verb: &str| {
        let answer = call(addr, "POST", &format!("jobs:{verb}"), &json!({"ids": [id]})).json();
        answer["jobs"][0]["error"].is_null()
    };
    let on_a_page = |verb: &str| post(addr, &format!("do={verb}&id={id}")).status == 303;
    let in_rust = |verb: &str| match verb {
        "cancel" => library.cancel(&ids).unwrap()[0].is_ok(),
        _ => library.retry(&ids).unwrap()[0].is_ok(),
    };
    // This many ids need a bulk operation.
    let mut many = ids.to_vec();
    for number in 1..=1024_u32 {
        many.push(format!("{number:032x}").parse().unwrap());
    }
    let in_bulk = |verb: &str| match verb {
        "cancel" => library.cancel(&many).unwrap()[0].is_ok(),
        _ => library.retry(&many).unwrap()[0].is_ok(),
    };
    let interfaces: [&dyn Fn(&str) -> bool; 4] = [&over_http, &on_a_page, &in_rust, &in_bulk];
    for (number, act) in interfaces.into_iter().enumerate() {
        for (verb, status, state) in
            [("cancel", "cancelled", "cancelled"), ("retry", "pending", "open")]
        {
            assert!(act(verb), "{verb} through interface {number}");
            let job = cluster.json(&["get", &id]);
            assert!(job["status"] == status && job["members"][state] == 3, "{number}: {job}");
            assert_eq!(get(addr, &format!("/jobs/{id}")).status, 200);
        }
        assert!(!act("retry"), "no element has failed");
    }
}

/// Each operation that takes a job's id, its request for a failed array `@`, and a part of the
/// response. The rows run in this order.
const ROUTES: [(&str, &str, &str, &str); 18] = [
    ("getJob", "GET jobs/@", "", "array_size"),
    ("listJobs", "GET jobs?batch=@&status=failed", "", "exited with code 1"),
    ("explainJob", "GET jobs/@/why", "", "(index 2): exited with code 1"),
    ("getJobOutput", "GET jobs/@/output", "", "GET jobs?batch=@ lists its elements"),
    ("getJobResult", "GET jobs/@/result", "", "1 failed of 3 elements"),
    ("listJobInputs", "GET jobs/@/inputs", "", "result 3"),
    ("waitForJobs", "POST jobs:wait", r#"{"ids": ["@"]}"#, "1 failed of 3 elements"),
    ("getWorkflow", "GET workflows/@", "", "exited with code 1"),
    ("sendSignal", "POST jobs/@:send", r#"{"name": "go"}"#, "send the signal to an element"),
    ("closeBatch", "POST batches/@:close", "{}", r#""status":"failed""#),
    ("cancelBatch", "POST batches/@:cancel", "{}", r#""cancelled":0"#),
    ("retryJobs", "POST jobs:retry", r#"{"ids": ["@"], "tag": "absent"}"#, "pending"),
    ("updateJobs", "POST jobs:update", r#"{"ids": ["@"], "priority": 9}"#, "and skipped 2"),
    ("runJobsNow", "POST jobs:run-now", r#"{"ids": ["@"]}"#, "GET jobs?batch=@"),
    ("cancelJobs", "POST jobs:cancel", r#"{"ids": ["@"]}"#, "cancelled"),
    ("retryWorkflow", "POST workflows/@:retry", "{}", r#""changed":2"#),
    ("cancelWorkflow", "POST workflows/@:cancel", "{}", r#""changed":2"#),
    ("purgeJobs", "POST jobs:purge", r#"{"ids": ["@"]}"#, "GET jobs?batch=@"),
];

/// The operations whose id names a new job, a running attempt or a node, or filters a stream.
const NO_ANSWER: [&str; 14] = [
    "putJob",
    "putBatch",
    "listCheckpoints",
    "saveStep",
    "saveCursor",
    "saveFailure",
    "forgetFailure",
    "goOn",
    "waitForSignal",
    "callChildren",
    "listCalls",
    "reportProgress",
    "listEvents",
    "getNodeMetrics",
];

/// Each page that takes a job's id, as `route.rs` matches it, and a part of it for a failed array.
const PAGES: [(&str, &str); 5] = [
    (r#"["jobs", id]"#, "Failed elements"),
    (r#"["jobs", id, "body"]"#, "result {index}"),
    (r#"["jobs", id, "edit"]"#, r#"name="priority" value="7""#),
    (r#"["batches", id]"#, "Failed elements"),
    (r#"["workflows", id]"#, "in 1 stage."),
];

/// Submits an array whose second element fails until the file `fixed` exists, and waits for it.
fn failed_array(cluster: &Cluster) -> String {
    let options = ["--array", "1-3", "--priority", "7", "--chdir", cluster.dir().to_str().unwrap()];
    let id = submit(cluster, &options, "echo result {index}; [ {index} != 2 -o -e fixed ]");
    assert_eq!(cluster.raftq(&["wait", &id]).status.code(), Some(8));
    id
}

#[test]
fn every_route_handles_an_array_id() {
    let cluster = Cluster::start("array routes", 1, &[]);
    let addr = cluster.addr(1);
    let document = get(addr, "/api/v1/openapi.json").json();
    let mut found = BTreeSet::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for operation in methods.as_object().unwrap().values() {
            let body = &operation["requestBody"]["content"]["application/json"]["schema"];
            let schema =
                body["$ref"].as_str().and_then(|it| document.pointer(it.strip_prefix('#')?));
            let has_ids = !schema.unwrap_or(body)["properties"]["ids"].is_null();
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            let mut names = parameters.filter_map(|parameter| parameter["name"].as_str());
            if path.contains("{id}") || has_ids || names.any(|it| matches!(it, "batch" | "job")) {
                found.insert(operation["operationId"].as_str().unwrap());
            }
        }
    }
    assert_eq!(found, ROUTES.iter().map(|row| row.0).chain(NO_ANSWER).collect());

    let id = failed_array(&cluster);
    for (_, request, body, expected) in ROUTES {
        let (method, path) = request.split_once(' ').unwrap();
        let body = serde_json::from_str(&body.replace('@', &id)).unwrap_or(Value::Null);
        let answer = call(addr, method, &path.replace('@', &id), &body);
        let text = answer.text() + answer.header("x-raftq-warning").unwrap_or_default();
        assert!(text.contains(&expected.replace('@', &id)), "{request}: {text}");
    }
    let completed = submit(&cluster, &["--array", "1"], "echo result");
    cluster.ok(&["wait", &completed]);
    let result = call(addr, "GET", &format!("jobs/{completed}/result"), &Value::Null);
    assert_eq!((result.status, result.text().as_str()), (200, ""));
    assert!(result.header("x-raftq-warning").unwrap().contains(&format!("{completed}/inputs")));
}

#[test]
fn every_page_handles_an_array_id() {
    let arms = include_str!("../../../src/web/pages/route.rs").lines();
    let patterns = arms.filter_map(|line| Some(line.trim().split_once(" => ")?.0));
    let patterns: Vec<&str> = patterns.filter(|pattern| pattern.contains(", id")).collect();
    assert_eq!(patterns, PAGES.map(|row| row.0));

    let cluster = Cluster::start("array pages", 1, &[]);
    let (addr, id) = (cluster.addr(1), failed_array(&cluster));
    for (pattern, expected) in PAGES {
        let path = pattern.replace(", id", &format!(", {id}")).replace(", ", "/");
        let page = get(addr, &format!("/{}", path.replace(['[', ']', '"'], ""))).text();
        assert!(page.contains(expected), "{pattern}: {page}");
        assert!(!page.contains("Duplicate") && !page.contains("Callback"), "{pattern}: {page}");
    }
    let page = get(addr, &format!("/jobs/{id}")).text();
    assert!(page.contains("3 of 3 elements finished") && page.contains("<code>result 2</code>"));
    assert!(page.contains(">2</a>") && !page.contains(">3</a>"), "{page}");
    assert!(get(addr, &format!("/jobs/new?like={id}")).text().contains("one of its elements"));
    let causes = get(addr, "/failed").text();
    assert!(!causes.split("Recent failures").next().unwrap().contains("elements"), "{causes}");

    let gate = Gate::new(&cluster, "gate");
    let running = submit(&cluster, &["--array", "1-2"], &gate.shell());
    let page = until("the array runs", || {
        let page = get(addr, &format!("/jobs/{running}")).text();
        page.split_once("</h1>")?.1.split_once("</span>")?.0.ends_with("Running").then_some(page)
    });
    assert!(page.contains("0 of 2 elements finished") && !page.contains("Blocked"), "{page}");
}

/// Returns the hidden and checked fields of the first form after `marker`.
fn fields_after(page: &str, marker: &str) -> String {
    let form = page.split_once(marker).unwrap().1.split_once("</form>").unwrap().0;
    let inputs = form.split("<input ").skip(1).map(|rest| rest.split_once('>').unwrap().0);
    let attribute = |input: &str, name: &str| {
        input.split_once(&format!("{name}=\"")).unwrap().1.split_once('"').unwrap().0.to_owned()
    };
    let field = |input| format!("{}={}", attribute(input, "name"), attribute(input, "value"));
    inputs.map(field).collect::<Vec<_>>().join("&")
}

#[test]
fn every_retry_button_includes_the_dependents() {
    let cluster = Cluster::start("array page retries", 1, &[]);
    let (addr, fixed) = (cluster.addr(1), cluster.dir().join("fixed"));
    let button = |id: &str| {
        let page = get(addr, &format!("/jobs/{id}")).text();
        assert!(page.contains("Retry what failed, and 1 dependent"), "{page}");
        fields_after(&page, r#"data-key="retry "#) + "&do=retry"
    };
    let edit = |id: &str| fields_after(&get(addr, &format!("/jobs/{id}/edit")).text(), "narrow");
    let by_cause = |_: &str| {
        let page = get(addr, "/failed").text();
        let fields = fields_after(page.split_once("(exit code 1)").unwrap().1, "<form");
        let confirmation = post(addr, &format!("{fields}&ask=retry")).text();
        assert!(confirmation.contains("Also retry the 1 job"), "{confirmation}");
        fields + "&do=retry&dependents=yes"
    };
    let forms: [&dyn Fn(&str) -> String; 3] = [&button, &edit, &by_cause];
    for form in forms {
        let array = failed_array(&cluster);
        let merge = submit(&cluster, &["--after", &array], "raftq inputs | wc -l");
        cluster.raftq(&["wait", &merge]);
        fs::write(&fixed, "").unwrap();
        let answer = post(addr, &form(&array));
        assert_eq!(answer.status, 303, "{}", answer.text());
        cluster.ok(&["wait", &merge]);
        assert_eq!(cluster.ok(&["result", &merge]), "3\n");
        fs::remove_file(&fixed).unwrap();
    }
}

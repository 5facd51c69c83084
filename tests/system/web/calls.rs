//! Calls of an HTTP worker, their repair, and the pages of parents and children.

use serde_json::{Value, json};

use super::heartbeats::Heartbeats;
use super::pages::post;
use crate::support::harness::{Cluster, until};
use crate::support::http::{self, Answer, call, get};
use crate::support::probe::add_token;

const DAY_MS: u64 = 86_400_000;

/// A node with one HTTP worker, which serves the queue `q`.
struct Rig {
    _heartbeats: Heartbeats,
    incarnation: Value,
    cluster: Cluster,
}

/// A running attempt.
struct Attempt {
    id: String,
    fence: Value,
}

impl Attempt {
    /// Returns the request for the call `name`, with a list of these payloads.
    fn call_of(&self, name: &str, payloads: &[&str]) -> Value {
        let jobs: Value = payloads.iter().map(|it| json!({"queue": "q", "payload": it})).collect();
        json!({"fence": self.fence, "name": name, "timeout_ms": DAY_MS, "is_array": true, "jobs": jobs})
    }
}

impl Rig {
    fn start(name: &str) -> Self {
        let cluster = Cluster::start(name, 1, &["--slots", "0"]);
        let worker = json!({"queues": ["q"], "slots": 8});
        let registered = call(cluster.addr(1), "POST", "workers/w:register", &worker).json();
        let incarnation = registered["incarnation"].clone();
        let _heartbeats = Heartbeats::start(cluster.addr(1), "w", &incarnation);
        Self { _heartbeats, incarnation, cluster }
    }

    fn send(&self, path: &str, body: &Value) -> Answer {
        call(self.cluster.addr(1), "POST", path, body)
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        let answer = self.send(path, body);
        assert!(answer.status < 300, "{path}: {}", answer.text());
        answer.json()
    }

    fn get(&self, path: &str) -> Answer {
        get(self.cluster.addr(1), &format!("/api/v1/{path}"))
    }

    /// Returns a page that includes every acknowledged change.
    fn page(&self, path: &str) -> String {
        self.get("queues");
        get(self.cluster.addr(1), path).text()
    }

    fn submit(&self, payload: &str) -> Attempt {
        self.post("jobs", &json!({"queue": "q", "payload": payload}));
        self.reserve(payload)
    }

    /// Waits until the job with this payload is assigned.
    fn reserve(&self, payload: &str) -> Attempt {
        let body = json!({"incarnation": self.incarnation, "max": 8, "wait": "1s"});
        until(&format!("the job {payload} is assigned"), || {
            let reserved = self.post("workers/w:reserve", &body);
            let job = reserved["jobs"].as_array()?.iter().find(|job| job["payload"] == payload)?;
            Some(Attempt { id: job["id"].as_str()?.into(), fence: job["fence"].clone() })
        })
    }

    fn report(&self, attempt: &Attempt, mut end: Value) {
        (end["id"], end["fence"]) = (json!(attempt.id), attempt.fence.clone());
        self.post("workers/w:report", &json!({"jobs": [end]}));
    }

    fn call(&self, parent: &Attempt, name: &str, payloads: &[&str]) -> Value {
        self.post(&format!("jobs/{}:call", parent.id), &parent.call_of(name, payloads))
    }

    /// Makes a call, and ends the attempt.
    fn suspend(&self, parent: &Attempt, name: &str, payloads: &[&str]) {
        assert_eq!(self.call(parent, name, payloads)["wait"]["state"], "open");
        self.report(parent, json!({"error": "waits"}));
    }

    /// Completes a job with its payload in upper case.
    fn complete(&self, payload: &str) {
        self.report(&self.reserve(payload), json!({"output": payload.to_uppercase()}));
    }

    /// Fails a woken job because of its call.
    fn fail_after_call(&self, payload: &str, name: &str, payloads: &[&str]) {
        let parent = self.reserve(payload);
        let wait = &self.call(&parent, name, payloads)["wait"];
        assert_eq!(wait["child_status"], "failed");
        self.report(&parent, json!({"error": wait["child_error"], "final": true}));
    }

    /// Returns the ids of a root, its child and its grandchild, which has failed them.
    fn failed_tree(&self) -> [String; 3] {
        let root = self.submit("root");
        self.suspend(&root, "outer", &["middle"]);
        let middle = self.reserve("middle");
        self.suspend(&middle, "inner", &["good", "leaf"]);
        self.complete("good");
        let leaf = self.reserve("leaf");
        self.report(&leaf, json!({"error": "no such page"}));
        self.fail_after_call("middle", "inner", &["good", "leaf"]);
        self.fail_after_call("root", "outer", &["middle"]);
        [root.id, middle.id, leaf.id]
    }

    fn await_status(&self, id: &str, status: &str) {
        let has_status = || self.get(&format!("jobs/{id}")).json()["status"] == status;
        until(&format!("job {id} is {status}"), || has_status().then_some(()));
    }

    /// Runs `raftq`, and returns its exit code and its stderr.
    fn raftq(&self, line: &str) -> (i32, String) {
        let output = self.cluster.raftq(&line.split(' ').collect::<Vec<_>>());
        (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
    }
}

fn outputs(call: &Value) -> Vec<&str> {
    call["results"].as_array().unwrap().iter().map(|it| it["stdout"].as_str().unwrap()).collect()
}

#[test]
fn replayed_call_gets_its_results_in_its_own_order_and_rejects_other_children() {
    let rig = Rig::start("call replay");
    rig.suspend(&rig.submit("parent"), "pages", &["a", "b", "c"]);
    ["c", "a", "b"].into_iter().for_each(|it| rig.complete(it));
    let parent = rig.reserve("parent");
    let path = format!("jobs/{}:call", parent.id);

    let differs = rig.send(&path, &parent.call_of("pages", &["a", "x", "c"])).json();
    assert_eq!(differs["code"], "ALREADY_EXISTS", "{differs}");
    let replayed = rig.call(&parent, "pages", &["b", "c", "a"]);
    assert_eq!(replayed["wait"]["child_status"], "completed");
    assert_eq!(outputs(&replayed["calls"][0]), ["B", "C", "A"]);

    // The digests stand for the children.
    let mut request = parent.call_of("pages", &[]);
    let digests = replayed["calls"][0]["digests"].as_array().unwrap();
    request["digests"] = digests.iter().rev().cloned().collect();
    assert_eq!(outputs(&rig.post(&path, &request)["calls"][0]), ["A", "C", "B"]);
    request["name"] = "new".into();
    assert_eq!(rig.send(&path, &request).status, 404);
    assert_eq!(rig.call(&parent, "empty", &[])["wait"]["state"], "received");
}

#[test]
fn results_are_read_in_pages_that_go_on_with_later_calls() {
    let rig = Rig::start("call pages");
    let (parent, payloads) = (rig.submit("parent"), ["a", "b", "c"]);
    let mut request = parent.call_of("large", &payloads);
    let jobs = request["jobs"].as_array_mut().unwrap();
    jobs.iter_mut().for_each(|job| job["keep-output"] = "1MiB".into());
    rig.post(&format!("jobs/{}:call", parent.id), &request);
    rig.report(&parent, json!({"error": "waits"}));
    let large = |payload: &str| payload.repeat(900_000);
    for payload in payloads {
        rig.report(&rig.reserve(payload), json!({"output": large(payload)}));
    }
    let parent = rig.reserve("parent");
    rig.call(&parent, "large", &payloads);
    rig.suspend(&parent, "binary", &["d"]);
    rig.report(&rig.reserve("d"), json!({"output_base64": "/w=="}));
    let parent = rig.reserve("parent");
    rig.call(&parent, "binary", &["d"]);

    let read = |query: &str| rig.get(&format!("jobs/{}/calls?{query}", parent.id));
    let page = |from: u32| read(&format!("fence={}&name=large&from={from}", parent.fence)).json();
    let (first, second) = (page(0), page(2));
    assert_eq!(first["calls"].as_array().unwrap().len(), 1);
    assert!(outputs(&first["calls"][0]) == [large("a"), large("b")]);
    assert!(outputs(&second["calls"][0]) == [large("c")]);
    assert_eq!([&second["calls"][0]["from"], &second["calls"][0]["count"]], [2, 3]);
    assert_eq!(second["calls"][1]["results"][0]["stdout_base64"], "/w==");
    assert_eq!(read(&format!("fence={}&name=other", parent.fence)).status, 404);
    assert_eq!(read("fence=1&name=large").json()["code"], "STALE_FENCE");
    assert_eq!(read("name=large").status, 400);
}

#[test]
fn invalid_call_is_rejected_before_its_job_is_looked_up() {
    let rig = Rig::start("invalid calls");
    let parent = Attempt { id: "1".repeat(32), fence: json!(1) };
    let path = format!("jobs/{}:call", parent.id);
    let large = json!({"payload": "x".repeat(1 << 20)});
    for (key, value) in [
        ("name", json!("")),
        ("is_array", json!(false)),
        ("digests", json!(["0000000000000000"])),
        ("digests", json!(["0000000000000000", "+000000000000000"])),
        ("array_limit", json!(0)),
        ("token", json!("x".repeat(257))),
        ("jobs", json!([{"payload": "x", "id": parent.id}])),
        ("jobs", json!([{"payload": "x", "parent": parent.id}])),
        ("jobs", json!(vec![json!({"payload": "x"}); 1001])),
        ("jobs", json!([large, large])),
    ] {
        let mut request = parent.call_of("pages", &["a", "b"]);
        request[key] = value;
        let answer = rig.send(&path, &request);
        assert_eq!(answer.status, 400, "{key}: {}", answer.text());
    }
    assert_ne!(rig.send(&path, &parent.call_of("pages", &["x"; 1000])).status, 400);
}

#[test]
fn worker_token_calls_only_what_the_submitter_could_submit() {
    let cluster = Cluster::start("call rights", 1, &["--slots", "0"]);
    let worker = add_token(&cluster, "worker", &["--role", "worker"]);
    let bound = add_token(&cluster, "bound", &["--queue", "q", "--queue", "own"]);
    let other = add_token(&cluster, "other", &[]);
    let send = |token: &str, path: &str, body: Value| {
        let (header, path) = (format!("Authorization: Bearer {token}"), format!("/api/v1/{path}"));
        let send = || http::request(cluster.addr(1), "POST", &path, &[&header], &body.to_string());
        until("a response", || Some(send()).filter(|it| it.status != 503))
    };
    for (queue, token, status) in [
        ("own", None, 200),
        ("far", None, 403),
        ("far", Some("x"), 403),
        ("far", Some(&*other), 200),
    ] {
        let id = send(&bound, "jobs", json!({"queue": "q", "payload": "x"})).json()["id"].clone();
        let job = until("the job is assigned", || {
            let start = send(&worker, "workers/w:register", json!({"queues": ["q"]})).json();
            let reserve = json!({"incarnation": start["incarnation"], "wait": "1s"});
            let job = send(&worker, "workers/w:reserve", reserve).json()["jobs"].get(0)?.clone();
            (job["id"] == id).then_some(job)
        });
        let (id, jobs) = (id.as_str().unwrap(), json!([{"queue": queue, "payload": "x"}]));
        let request = json!({"fence": job["fence"], "name": "a", "timeout_ms": DAY_MS, "jobs": jobs, "token": token});
        let answer = send(&worker, &format!("jobs/{id}:call"), request);
        assert_eq!(answer.status, status, "{queue} {token:?}: {}", answer.text());
        cluster.ok(&["cancel", id]);
        let end = json!({"id": id, "fence": job["fence"], "error": "stopped"});
        send(&worker, "workers/w:report", json!({"jobs": [end]}));
    }
}

#[test]
fn cancel_reaches_the_descendants_and_spares_an_undisturbed_result() {
    let rig = Rig::start("call cancel");
    let root = rig.submit("root");
    rig.suspend(&root, "outer", &["middle"]);
    let middle = rig.reserve("middle");
    rig.suspend(&middle, "inner", &["done", "aware", "unaware"]);
    rig.complete("done");
    let [aware, unaware] = ["aware", "unaware"].map(|it| rig.reserve(it));
    let reserve = json!({"incarnation": rig.incarnation});
    assert_eq!(rig.post("workers/w:reserve", &reserve)["jobs"][0]["is_child"], true);

    let progress = "1 of 3 children have finished";
    assert!(rig.page(&format!("/jobs/{}", middle.id)).contains(progress));
    assert!(rig.cluster.ok(&["show", &middle.id]).contains(progress));
    assert!(rig.cluster.ok(&["list", "--status", "waiting"]).contains("33 %"));
    let dialog = post(rig.cluster.addr(1), &format!("ask=cancel&id={}", root.id)).text();
    assert!(dialog.contains("also cancels 3 unfinished descendants"), "{dialog}");

    rig.post("jobs:cancel", &json!({"ids": [root.id]}));
    [&middle, &aware, &unaware].into_iter().for_each(|it| rig.await_status(&it.id, "cancelled"));
    rig.report(&aware, json!({"output": "half"}));
    rig.report(&unaware, json!({"output": "whole", "undisturbed": true}));
    rig.await_status(&unaware.id, "completed");
    assert_eq!(rig.get(&format!("jobs/{}/result", unaware.id)).text(), "whole");
    rig.await_status(&aware.id, "cancelled");
}

#[test]
fn child_of_an_ended_call_names_the_command_that_repairs_it() {
    let rig = Rig::start("call advice");
    let [root, _, leaf] = &rig.failed_tree();
    let command = format!("raftq dead retry {root}");
    let refused = &rig.post("jobs:retry", &json!({"ids": [leaf]}))["jobs"][0];
    assert_eq!(refused["call_ended"], true, "{refused}");
    let (code, error) = rig.raftq(&format!("dead retry {leaf}"));
    assert!(code == 1 && error.contains(&command), "{error}");
    let page = rig.page(&format!("/jobs/{leaf}"));
    assert!(page.contains(&format!("<code>{command}</code>")), "{page}");
    assert!(!page.contains(r#"value="retry""#) && page.contains(r#"value="retry-workflow""#));

    let workflow = rig.get(&format!("workflows/{root}")).json();
    assert_eq!(workflow["first_failure"]["id"], **leaf);
    let stages = workflow["stages"].as_array().unwrap().iter();
    assert_eq!(stages.map(|it| it["after"].clone()).collect::<Value>(), json!([[], [0], [1]]));
    assert!(!rig.page(&format!("/workflows/{root}")).contains("skips"));
}

#[test]
fn every_repair_runs_only_the_failed_leaf_again_and_reports_no_skip() {
    let rig = Rig::start("call repairs");
    for repair in [
        "dead retry ROOT",
        "dead retry LEAF ROOT",
        "dead retry ROOT LEAF --priority 1",
        "dead retry --all",
        "workflow retry LEAF",
    ] {
        let [root, _, leaf] = &rig.failed_tree();
        let (code, notices) = rig.raftq(&repair.replace("ROOT", root).replace("LEAF", leaf));
        assert!(code == 0 && !notices.contains("skip"), "{repair}: {notices}");
        rig.complete("leaf");
        let middle = rig.reserve("middle");
        let results = &rig.call(&middle, "inner", &["good", "leaf"])["calls"][0];
        assert_eq!(outputs(results), ["GOOD", "LEAF"], "{repair}");
        rig.report(&middle, json!({}));
        rig.complete("root");
    }
}

#[test]
fn repairs_of_all_jobs_skip_the_children_that_stay() {
    let rig = Rig::start("call skips");
    let [root, middle, leaf] = &rig.failed_tree();
    let (code, notices) = rig.raftq("dead retry --all --restart");
    assert_eq!(code, 0, "{notices}");
    assert!([middle, leaf].iter().all(|id| notices.contains(&format!("skipped job {id}"))));
    let retried = rig.post(&format!("workflows/{root}:retry"), &json!({}));
    assert_eq!(retried["changed"], 0);
    assert!(retried["ended_children"].as_array().unwrap().contains(&json!(leaf)), "{retried}");

    rig.suspend(&rig.reserve("root"), "outer", &["new", "slow"]);
    let kept = rig.reserve("new");
    rig.report(&kept, json!({"error": "no"}));
    let (code, notices) = rig.raftq("dead purge --all");
    assert!(code == 0 && notices.contains(&format!("skipped job {}", kept.id)), "{notices}");
    assert_eq!(rig.get(&format!("jobs/{leaf}")).status, 404);
    rig.await_status(&kept.id, "failed");
}

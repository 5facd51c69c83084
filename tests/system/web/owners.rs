//! Owners, group exceptions, array limits and device holders, over HTTP and on the pages.

use serde_json::{Value, json};

use crate::support::harness::{Cluster, until};
use crate::support::http::{Answer, request};

/// A caller of one node.
struct User<'a> {
    addr: &'a str,
    authorization: Option<String>,
}

impl<'a> User<'a> {
    /// The local user, who is an admin without a token.
    fn local(addr: &'a str) -> Self {
        Self { addr, authorization: None }
    }

    fn add(cluster: &Cluster, addr: &'a str, name: &str) -> Self {
        let token = cluster.ok(&["token", "add", name, "--commands"]);
        let authorization = Some(format!("Authorization: Bearer {}", token.trim()));
        let user = Self { addr, authorization };
        until("the node knows the token", || (user.read("owners")["caller"] == name).then_some(()));
        user
    }

    fn send(&self, method: &str, path: &str, kind: &str, body: &str) -> Answer {
        let kind = format!("Content-Type: application/{kind}");
        let headers: Vec<&str> =
            self.authorization.iter().chain([&kind]).map(String::as_str).collect();
        request(self.addr, method, path, &headers, body)
    }

    fn call(&self, method: &str, path: &str, body: &Value) -> Answer {
        self.send(method, &format!("/api/v1/{path}"), "json", &body.to_string())
    }

    fn read(&self, path: &str) -> Value {
        self.send("GET", &format!("/api/v1/{path}"), "json", "").json()
    }

    /// Returns a page that includes every acknowledged change.
    fn page(&self, path: &str) -> String {
        self.read("owners");
        self.send("GET", path, "json", "").text()
    }

    fn form(&self, fields: &str) -> Answer {
        self.send("POST", "/do", "x-www-form-urlencoded", fields)
    }

    fn submit(&self, mut job: Value) -> String {
        job["command"] = json!(["sleep", "600"]);
        let answer = self.call("POST", "jobs", &job);
        assert!(answer.status < 300, "{}", answer.text());
        answer.json()["id"].as_str().unwrap().into()
    }

    fn turn_owners_on(&self) -> u16 {
        self.call("PATCH", "owners", &json!({"enabled": true})).status
    }
}

#[test]
fn concurrent_submits_through_a_follower_belong_to_their_callers() {
    let cluster = Cluster::start("web owners", 3, &["--slots", "0"]);
    let addr = cluster.addr(cluster.leader() % 3 + 1);
    let [ann, bob] = ["ann", "bob"].map(|name| User::add(&cluster, addr, name));
    let admin = User::local(addr);
    assert_eq!([ann.turn_owners_on(), admin.turn_owners_on()], [403, 200]);
    std::thread::scope(|scope| {
        for (queue, user) in [("a", &ann), ("b", &bob), ("c", &admin)] {
            scope.spawn(move || {
                let job = json!({"command": ["true"], "queue": queue});
                user.call("POST", "jobs", &job);
                user.call("POST", "batches", &job);
                user.call("POST", "jobs:batch", &json!({"jobs": [job]}));
                user.call("POST", "jobs:batch", &json!({"jobs": [job], "atomic": true}));
                user.form(&format!("do=submit&line=true&queue={queue}"));
                let mine = user.read("jobs?mine=true");
                assert_eq!(mine["jobs"].as_array().unwrap().len(), 5, "{queue}: {mine}");
                assert_eq!(mine["jobs"], user.read(&format!("jobs?queue={queue}"))["jobs"]);
            });
        }
    });
    assert_eq!(ann.call("POST", "jobs", &json!({"command": ["true"], "owner": "cy"})).status, 403);
    let id = admin.submit(json!({"owner": "cy"}));
    let listed = ann.read("jobs?owner=cy");
    assert_eq!((&listed["jobs"][0]["id"], listed["jobs"].get(1)), (&json!(id), None));
    for query in ["owner=", "mine=", "mine=true&owner=bob"] {
        assert_eq!(ann.read(&format!("jobs?{query}"))["code"], "INVALID_ARGUMENT");
    }
}

#[test]
fn web_pages_let_users_change_only_their_own_jobs() {
    let cluster = Cluster::start("web owner pages", 1, &["--slots", "0"]);
    let [ann, bob] = ["ann", "bob"].map(|name| User::add(&cluster, cluster.addr(1), name));
    let admin = User::local(cluster.addr(1));
    assert_eq!(admin.turn_owners_on(), 200);
    let hers = admin.submit(json!({"owner": "ann", "group": "special", "in": "1h"}));
    for path in [format!("/jobs/{hers}"), format!("/workflows/{hers}"), "/jobs?owner=ann".into()] {
        let has_buttons = [&ann, &admin, &bob].map(|it| it.page(&path).contains("method=\"post\""));
        assert_eq!(has_buttons, [true, true, false], "{path}");
    }
    let copy = bob.page(&format!("/jobs/new?like={hers}"));
    assert!(copy.contains("sleep 600") && !copy.contains("special") && !copy.contains("owner"));

    let his = bob.submit(json!({"after": [hers]}));
    let list = bob.page("/jobs?owner=bob");
    assert!(list.contains(&his) && !list.contains(&hers), "{list}");
    assert_eq!(bob.form(&format!("ask=cancel&id={hers}")).status, 403);
    for action in [format!("cancel&id={his}&id={hers}"), format!("cancel-workflow&id={his}")] {
        let question = bob.form(&format!("ask={action}")).text();
        assert!(question.contains("Cancel 1 job?") && question.contains("1 job of other people"));
        let result = bob.form(&format!("do={action}")).text();
        assert!(result.contains("1 job cancelled") && result.contains("skipped"), "{result}");
        assert_eq!(bob.form(&format!("do=retry&id={his}")).status, 303);
    }
    assert_eq!(
        bob.call("POST", &format!("workflows/{his}:cancel"), &json!({})).json()["skipped"],
        1
    );
    assert_eq!(bob.read(&format!("jobs/{hers}"))["status"], "pending");
}

#[test]
fn group_override_survives_a_change_of_the_default_group_limit() {
    let cluster = Cluster::start("web exceptions", 1, &["--slots", "0"]);
    let admin = User::local(cluster.addr(1));
    let change = |limit: Value, rate: Value| {
        let body = json!({"group": "<u>", "limit": limit, "rate": rate});
        admin.call("PATCH", "queues/q/groups", &body).status
    };
    let exceptions = || admin.read("queues/q")["group_exceptions"].clone();
    assert_eq!(change(json!(77), Value::Null), 200);
    let before = exceptions();
    assert!(before.to_string().contains("77"), "{before}");
    assert_eq!([change(json!(0), Value::Null), change(json!(5), json!("fast"))], [400, 400]);
    for limit in [Value::Null, json!(2)] {
        assert_eq!(admin.call("PATCH", "queues/q", &json!({"limit_per_group": limit})).status, 200);
        assert_eq!(exceptions(), before);
    }
    let page = admin.page("/queues/q");
    assert!(["&lt;u&gt;", ">77<", ">no limit<"].iter().all(|it| page.contains(it)), "{page}");
    assert_eq!(change(json!("default"), json!("default")), 200);
    assert_eq!(exceptions(), Value::Null);
}

#[test]
fn array_concurrency_limit_is_shown_and_updated() {
    let cluster = Cluster::start("web array limit", 1, &["--slots", "0"]);
    let admin = User::local(cluster.addr(1));
    let id = cluster.ok(&["submit", "--array", "1-9%2", "--", "true"]).trim().to_owned();
    for (limit, stored) in [(json!("none"), Value::Null), (json!(3), json!(3))] {
        admin.call("POST", "jobs:update", &json!({"ids": [id], "array-limit": limit}));
        assert_eq!(admin.read(&format!("jobs/{id}"))["array_limit"], stored);
    }
    assert!(admin.page(&format!("/jobs/{id}/edit")).contains(r#"name="array-limit" value="3""#));
    admin.form(&format!("do=update&id={id}&old-array-limit=3&array-limit=4"));
    assert!(admin.page(&format!("/jobs/{id}")).contains("<dd>4 at once"));
}

#[test]
fn worker_list_shows_the_job_and_owner_using_a_device() {
    let cluster = Cluster::start("web devices", 1, &["--resource", "gpu=0,1"]);
    let admin = User::local(cluster.addr(1));
    assert_eq!(admin.turn_owners_on(), 200);
    let id = admin.submit(json!({"owner": "ann", "need": {"gpu": 1}}));
    until("the API and the page name the holder", || {
        let (workers, page) = (admin.read("workers").to_string(), admin.page("/workers"));
        (workers.contains(&id) && page.contains(&id) && page.contains("owner=ann")).then_some(())
    });
}

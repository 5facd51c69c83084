//! The values of variables reach only their worker, their owner and admins, by any route.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::process::{Command, Output, Stdio};

use raftq::jobs::access::Secret;
use raftq::jobs::job::NewJob;
use raftq::net::text::command::VERBS;
use raftq::types::{Fence, Incarnation, Index};
use raftq::wire::frame::Frame;
use raftq::wire::hello::Hello;
use raftq::wire::message::{Code, Reply, Request};
use raftq::wire::reads::{Consistency, Detail, Findings, Viewpoint};
use serde_json::{Value, json};

use super::Lab;
use super::calls::{Caller, Response};
use super::completeness::settled;
use crate::support::binary::raftq_binary;
use crate::support::gate::Gate;
use crate::support::harness::until;
use crate::support::probe::add_token;
use crate::support::raw::{RawConnection, encoded};
use crate::support::service::Running;

const NAME: &str = "HSM_PIN";
const VALUE: &str = "v4lue-of-the-pin";

/// The routes that show a job's variables, and then those that show a cron's.
const JOB_ROUTES: [&str; 22] = [
    r#"GET_JOB {"id":"{id}"}"#,
    r#"GET_JOB {"id":"{id}","record":true}"#,
    r#"WAIT_JOBS {"ids":["{done}"]}"#,
    "LIST_JOBS {}",
    r#"LIST_OWNED_JOBS {"owner":"alice"}"#,
    "LIST_WAITING_JOBS {}",
    "raftq get {id}",
    "raftq get {id} --json",
    "raftq get {id} --at-index {index}",
    "raftq show {id}",
    "raftq list --json",
    "raftq list --json --stale",
    "raftq wait {done} --json",
    "raftq dead list --json",
    "/api/v1/jobs",
    "/api/v1/jobs?status=sleeping",
    "/api/v1/jobs/{id}",
    "/api/v1/jobs/{id}?at_index={index}",
    r#"POST jobs:wait {"ids":["{done}"]}"#,
    "/jobs/{id}?env=show",
    "/jobs/{id}?env=show&at={index}",
    "text job {id}",
];
const CRON_ROUTES: [&str; 7] = [
    "LIST_CRONS {}",
    r#"LIST_CRONS {"name":"planted"}"#,
    "raftq cron show planted",
    "raftq cron list --json",
    "/api/v1/crons",
    "/api/v1/crons/planted",
    "/crons/planted?env=show",
];

/// Other routes, beside those that [`Scene::all_routes`] enumerates.
const OTHER_ROUTES: &str = r#"WHY_JOB {"id":"{id}"} | GET_WORKFLOW {"id":"{id}"}
    | READ_INPUTS {"id":"{id}"} | WATCH {"oldest":true}
    | LIST_LOG {"limit":1000} | raftq why {id} | raftq log list | raftq logs {id}
    | /api/v1/events?after=oldest | /api/v1/log?limit=1000 | /metrics | / | /jobs
    | /jobs/new?like={id} | /jobs/{id}/body | /jobs/{id}/edit | /batches/{id} | /workflows
    | /workflows/{id} | /tasks | /failed | /queues/default | /workers | /crons
    | /crons/planted/edit | /cluster | /log | text log limit=1000"#;

/// A cluster in which Alice's jobs and a cron have the planted variable.
struct Scene {
    lab: Lab,
    worker_token: String,
    _worker: Running,
    /// A job from `raftq run`.
    done: String,
    running: String,
    /// One job of each kind, including those two.
    jobs: Vec<String>,
    /// A log index at which all of them exist.
    index: String,
}

fn run(lab: &Lab, token: &str, args: &[&str]) -> Output {
    let mut client = Command::new(raftq_binary());
    client.env_clear().env("PATH", "/usr/bin:/bin").env(NAME, VALUE).env("RAFTQ_TOKEN", token);
    client.args(["--addrs", &lab.cluster.addrs()]).args(args).stdin(Stdio::null());
    client.current_dir(lab.cluster.dir()).output().unwrap()
}

fn connect(addr: &str, token: &str) -> RawConnection {
    RawConnection::new(addr, &Hello { token: Some(Secret::new(token)), ..Hello::client("a test") })
}

fn ask(connection: &mut RawConnection, request: &Request) -> Reply {
    connection.stream.write_all(&encoded(&request.to_frame(1))).unwrap();
    connection.reply().unwrap().1
}

fn is_denied(reply: &Reply) -> bool {
    matches!(reply, Reply::Refused(refusal) if refusal.code == Code::PermissionDenied)
}

impl Scene {
    fn start() -> Self {
        let lab = Lab::start();
        let cluster = &lab.cluster;
        let worker_token = add_token(cluster, "hosts", &["--role=worker", "--commands"]);
        let mut worker = Command::new(raftq_binary());
        worker.args(["worker", "--commands", "--name=w", "--slots=4", "--addrs", &cluster.addrs()]);
        worker.arg("--data").arg(cluster.dir().join("worker")).env("RAFTQ_TOKEN", &worker_token);
        let worker = Running::start(&mut worker);
        let alice = |args: &[&str]| {
            let output = run(&lab, &lab.tokens[0], args);
            assert!(output.status.success(), "{args:?}: {output:?}");
            String::from_utf8(output.stdout).unwrap().trim().to_owned()
        };
        let submit = |flags: &[&str], script: &str| {
            alice(&[&["submit", "--here"], flags, &["--", "sh", "-c", script]].concat())
        };
        let list = |path: &str| lab.read(1, path)["jobs"].as_array().unwrap().clone();
        let id = |job: &Value| job["id"].as_str().unwrap().to_owned();

        alice(&["run", "--", "sh", "-c", "printenv HSM_PIN >received"]);
        assert_eq!(fs::read_to_string(cluster.dir().join("received")).unwrap().trim(), VALUE);
        let done = id(&list("jobs")[0]);
        let block = Gate::new(cluster, "gate").shell();
        let script = format!("echo $RAFTQ_JOB_ADDR $RAFTQ_JOB_TOKEN >new; mv new token; {block}");
        let running = submit(&["--after", &done], &script);
        submit(&["--array", "1-3", "--in", "1d"], "true");
        submit(&[], &format!("'{}' sleep nap 1d", raftq_binary()));
        let path = format!("PATH=/{VALUE}");
        alice(&["submit", "--here", "--env", &path, "--", "no-such-program"]);
        let variable = format!("--env={NAME}={VALUE}");
        cluster.ok(&[
            "cron",
            "add",
            "planted",
            "@yearly",
            &variable,
            "--on-failure=true",
            "--",
            "false",
        ]);
        cluster.ok(&["cron", "trigger", "planted"]);
        let jobs = until("every job has reached its state", || {
            let counts = ["failed", "completed", "sleeping"]
                .map(|it| list(&format!("jobs?status={it}")).len());
            (counts == [2, 2, 1] && cluster.dir().join("token").exists()).then(|| list("jobs"))
        });
        let index = lab.read(1, "jobs")["index"].to_string();
        let jobs = jobs.iter().map(id).collect();
        Self { lab, worker_token, _worker: worker, done, running, jobs, index }
    }

    /// Returns the response to a route as text.
    fn read(&self, node: usize, token: &str, route: &str, id: &str) -> String {
        let caller = Caller { addr: self.lab.cluster.addr(node), token };
        let route =
            route.replace("{id}", id).replace("{done}", &self.done).replace("{index}", &self.index);
        if let Some(line) = route.strip_prefix("text ") {
            self.lab.cluster.text(node, &format!("auth {token}\n{line}\nquit\n"))
        } else if route.starts_with('/') {
            let get = || Some(caller.http("GET", &route, "")).filter(|it| it.status != 503);
            until(&route, get).text()
        } else {
            settled(|| caller.call(&route)).1
        }
    }

    /// Lists the routes above, every `GET` of the API, and every text command.
    fn all_routes(&self) -> BTreeSet<String> {
        let listed = JOB_ROUTES.into_iter().chain(CRON_ROUTES).chain(OTHER_ROUTES.split('|'));
        let mut routes: BTreeSet<String> = listed.map(|route| route.trim().into()).collect();
        for (path, methods) in self.lab.read(1, "openapi.json")["paths"].as_object().unwrap() {
            let path = path.trim_start_matches("/api/v1").replace("nodes/{id}", "nodes/1");
            let name = if path.starts_with("/crons") { "planted" } else { "default" };
            routes.extend(
                methods.get("get").map(|_| format!("/api/v1{path}").replace("{name}", name)),
            );
        }
        routes.extend(VERBS.map(|(verb, arguments, _, example)| match arguments {
            "ID" => format!("text {verb} {{id}}"),
            _ => format!("text {example}"),
        }));
        routes
    }
}

#[test]
fn readers_find_a_planted_value_nowhere() {
    let scene = Scene::start();
    let cluster = &scene.lab.cluster;
    let [alice, bob, admin] = &scene.lab.tokens;
    let reader = add_token(cluster, "prometheus", &["--role=reader"]);
    let limited = add_token(cluster, "limited", &["--role=reader", "--queue=default"]);
    let routes = scene.all_routes();
    for node in scene.lab.leader_and_follower() {
        for (index, route) in JOB_ROUTES.into_iter().chain(CRON_ROUTES).enumerate() {
            let is_own = index < JOB_ROUTES.len();
            for (token, may_read) in
                [(admin, true), (alice, is_own), (bob, false), (&reader, false)]
            {
                let text = scene.read(node, token, route, &scene.running);
                assert!(text.contains(NAME) && text.contains(VALUE) == may_read, "{route}: {text}");
            }
        }
        for route in &routes {
            // The command line only prints what the frames contain.
            let is_per_job = route.contains("{id}") && !route.starts_with("raftq");
            for id in if is_per_job { &scene.jobs[..] } else { &scene.jobs[..1] } {
                for token in [bob, &reader, &limited, &scene.worker_token] {
                    let text = scene.read(node, token, route, id);
                    assert!(!text.contains(VALUE), "{route}: {text}");
                }
            }
        }
        let found = scene.read(node, &reader, &format!("/api/v1/jobs?text={VALUE}"), "");
        assert!(found.contains(r#""jobs":[]"#), "{found}");
    }
    check_job_token(&scene);
    check_copies(&scene);
    assert!(cluster.ids().into_iter().all(|node| !cluster.log(node).contains(VALUE)));
}

/// Reads the running job and its prerequisite, with its job token and as its attempt.
fn check_job_token(scene: &Scene) {
    let cluster = &scene.lab.cluster;
    let line = fs::read_to_string(cluster.dir().join("token")).unwrap();
    let (addr, token) = line.trim().split_once(' ').unwrap();
    let job = scene.running.parse().unwrap();
    let fence = Fence(cluster.json(&["get", &scene.running])["fence"].as_u64().unwrap());
    let (mut command, mut worker) =
        (connect(addr, token), connect(cluster.addr(1), &scene.worker_token));
    for id in [job, scene.done.parse().unwrap()] {
        let at =
            |consistency| Request::ReadAt { consistency, read: Box::new(Request::get_job(id)) };
        for read in [
            Request::get_job(id),
            Request::GetJob { id, detail: Detail::Checkpoints },
            Request::WaitJobs { ids: vec![id], wait_ms: 0 },
            at(Consistency::Stale),
            at(Consistency::MinIndex(Index(1))),
        ] {
            let Frame { kind, body, .. } = read.to_frame(0);
            let relayed = Request::ReadAsAttempt { job, fence, kind, body, wait_ms: 0 };
            for reply in [ask(&mut command, &read), ask(&mut worker, &relayed)] {
                let text = format!("{reply:?}");
                assert!(text.contains(NAME) == (id == job) && !text.contains(VALUE), "{text}");
            }
        }
    }
}

/// Submits what Bob has read, in each way.
fn check_copies(scene: &Scene) {
    let (lab, leader) = (&scene.lab, scene.lab.cluster.leader());
    let [alice, bob, _] = &lab.tokens;
    let before = lab.read(leader, "jobs")["jobs"].take();
    let page = |token, path| scene.read(leader, token, path, &scene.done);
    assert!(page(alice, "/jobs/{id}").contains("like="));
    assert!(page(alice, "/jobs/new?like={id}").contains(VALUE));
    assert!(!page(bob, "/jobs/{id}").contains("like="));
    assert!(page(bob, "/jobs/new?like={id}").contains("cannot be duplicated"));

    let read: Value = serde_json::from_str(&page(bob, "/api/v1/jobs/{id}")).unwrap();
    // A shell drops the zero byte.
    for env in [read["env"].clone(), json!({NAME: "(hidden)"})] {
        let job = json!({"command": ["true"], "env": env});
        let cron = json!({"spec": "@yearly", "command": ["true"], "env": env});
        for (name, call) in [
            ("bob", format!("POST jobs {job}")),
            ("bob", format!(r#"POST jobs:batch {{"atomic":true,"jobs":[{job}]}}"#)),
            ("admin", format!("PUT crons/copy {cron}")),
        ] {
            let (response, text) = settled(|| lab.caller(name, leader).call(&call));
            assert!(response == Response::Error && text.contains("placeholder"), "{call}: {text}");
        }
    }
    let mut connection = connect(lab.cluster.addr(leader), bob);
    let cron_job = lab.read(leader, "crons/planted")["last_job"].as_str().unwrap().parse().unwrap();
    let Reply::Job(job) = ask(&mut connection, &Request::get_job(cron_job)) else { panic!() };
    let setup = job.options.unwrap().setup.clone();
    let options = raftq::Options::shared(raftq::Options { setup, ..raftq::Options::default() });
    let id = raftq::JobId([7; 16]);
    let copy = NewJob { id, queue: job.queue, body: job.body.unwrap(), options };
    let refusal = format!("{:?}", ask(&mut connection, &Request::SubmitJob(copy)));
    assert!(refusal.contains("placeholder"), "{refusal}");

    // A conflict must not tell a right guess from a wrong one.
    let guesses = [VALUE, "wrong"].map(|guess| {
        let job = json!({"command": ["true"], "env": {NAME: guess}});
        settled(|| lab.caller("bob", leader).call(&format!("PUT jobs/{} {job}", scene.done)))
    });
    assert!(guesses[0] == guesses[1] && guesses[0].0 == Response::Denied, "{guesses:?}");

    fs::write(lab.cluster.dir().join("crontab"), "# name: planted\n@yearly false\n").unwrap();
    for verb in ["import", "apply"] {
        let output = run(lab, bob, &["cron", verb, "crontab", "--tz=UTC", "--dry-run"]);
        assert_eq!(output.status.code(), Some(7), "{output:?}");
    }
    assert_eq!(lab.read(leader, "jobs")["jobs"], before);
}

#[test]
fn worker_token_gets_no_assignment_of_another_token() {
    let lab = Lab::start();
    let (cluster, leader) = (&lab.cluster, lab.cluster.leader());
    let [own, other] =
        ["own", "other"].map(|it| add_token(cluster, it, &["--role=worker", "--commands"]));
    cluster.ok(&["submit", &format!("--env={NAME}={VALUE}"), "--", "true"]);
    let (worker, incarnation) = ("w".parse().unwrap(), Incarnation(1));
    let poll = Request::Reserve { worker, incarnation, after: Fence(0), max: 1, wait_ms: 20_000 };
    // The name is still free, so this poll waits. The later read shows that it has arrived.
    let mut early = connect(cluster.addr(leader), &other);
    early.stream.write_all(&encoded(&poll.to_frame(2))).unwrap();
    ask(&mut early, &Request::GetClusterStatus(Viewpoint::Local, Findings::Omit));

    let register =
        r#"REGISTER_WORKER {"worker":"w","incarnation":1,"slots":1,"serves":"commands"}"#;
    let registered = settled(|| Caller { addr: cluster.addr(leader), token: &own }.call(register));
    assert_eq!(registered.0, Response::Accepted, "{}", registered.1);
    let assigned = format!("{:?}", ask(&mut connect(cluster.addr(leader), &own), &poll));
    assert!(assigned.contains(VALUE), "{assigned}");
    for reply in [early.reply().unwrap().1, ask(&mut early, &poll)] {
        assert!(is_denied(&reply), "{reply:?}");
    }
}

#[test]
fn only_admins_read_values_without_owners() {
    let lab = Lab::start();
    lab.cluster.ok(&["auth", "owners", "off"]);
    let [alice, _, admin] = &lab.tokens;
    let id = "0192f3a07c6e4b1d8f00a1b2c3d4e5f6";
    // Repeating a submit still works, and reports no difference in values that it cannot compare.
    for flags in [&["--id", id, "--array=1-3"][..], &["--unique=key"]] {
        for _ in 0..2 {
            let output =
                run(&lab, alice, &[&["submit", "--here"], flags, &["--", "true"]].concat());
            let notes = String::from_utf8_lossy(&output.stderr);
            assert!(
                output.status.success() && !notes.contains(NAME) && !notes.contains("differs"),
                "{notes}"
            );
        }
    }
    for (token, may_read) in [(alice, false), (admin, true)] {
        let text = String::from_utf8(run(&lab, token, &["list", "--json"]).stdout).unwrap();
        assert!(text.contains(NAME) && text.contains(VALUE) == may_read, "{text}");
    }
}

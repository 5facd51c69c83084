//! No token gains a right through the link between a parent and its child. The table of `owners`
//! covers the submits that name another person's job.

use std::fs;
use std::future::pending;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use raftq::wire::message::Request;
use raftq::{CallOptions, Client, Code, Context, Fence, Job, Status, Worker};
use serde_json::{Value, json};

use crate::support::binary::raftq_binary;
use crate::support::certificates::Process;
use crate::support::gate;
use crate::support::harness::{Cluster, WAIT_TIMEOUT, path_with_raftq, quoted, until};
use crate::support::http::{self, Answer};
use crate::support::probe::{add_token, is_root, revoke};
use crate::support::released::release_dir;
use crate::support::shell::shell;
use crate::web::heartbeats::Heartbeats;

pub(super) fn request(
    cluster: &Cluster,
    token: &str,
    method: &str,
    path: &str,
    body: &Value,
) -> Answer {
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

/// An HTTP worker of the queues `parents` and `kids`.
struct HttpWorker<'a> {
    _heartbeats: Heartbeats,
    cluster: &'a Cluster,
    token: String,
    incarnation: Value,
}

/// The id and fence of a running attempt.
type Attempt = (String, Value);

impl<'a> HttpWorker<'a> {
    fn start(cluster: &'a Cluster, flags: &[&str]) -> Self {
        let token = add_token(cluster, "worker", &[&["--role", "worker"], flags].concat());
        let body = json!({"queues": ["parents", "kids"], "slots": 64});
        let registered = request(cluster, &token, "POST", "/api/v1/workers/w:register", &body);
        let incarnation = registered.json()["incarnation"].take();
        let _heartbeats = Heartbeats::start(cluster.addr(1), "w", &incarnation);
        Self { _heartbeats, cluster, token, incarnation }
    }

    fn post(&self, token: &str, path: &str, body: &Value) -> Answer {
        request(self.cluster, token, "POST", &format!("/api/v1/{path}"), body)
    }

    fn reserve(&self, id: &str) -> Attempt {
        let body = json!({"incarnation": self.incarnation, "max": 64, "wait": "1s"});
        until("the job is assigned", || {
            let reserved = self.post(&self.token, "workers/w:reserve", &body).json();
            let job = reserved["jobs"].as_array()?.iter().find(|job| job["id"] == id)?;
            Some((id.into(), job["fence"].clone()))
        })
    }

    fn start_parent(&self, submitter: &str) -> Attempt {
        let submitted = self.post(submitter, "jobs", &payload_in("parents")).json();
        self.reserve(submitted["id"].as_str().unwrap())
    }

    /// Sends a call with the token `sender`. The call presents the token `presented`.
    fn call_as(
        &self,
        (sender, presented): (&str, Option<&str>),
        (id, fence): &Attempt,
        jobs: &[Value],
    ) -> Answer {
        let body = json!({
            "fence": fence, "name": "c", "timeout_ms": 86_400_000, "is_array": jobs.len() > 1,
            "jobs": jobs, "token": presented,
        });
        self.post(sender, &format!("jobs/{id}:call"), &body)
    }

    fn call(&self, attempt: &Attempt, jobs: &[Value]) -> Answer {
        self.call_as((&self.token, None), attempt, jobs)
    }
}

fn payload_in(queue: &str) -> Value {
    json!({"queue": queue, "payload": "x"})
}

fn command_in(queue: &str) -> Value {
    json!({"queue": queue, "command": ["true"]})
}

fn count_jobs(cluster: &Cluster, queue: &str) -> usize {
    cluster.ok(&["list", "--queue", queue, "--json"]).lines().count()
}

#[test]
fn call_reaches_only_the_queues_of_the_submitter_and_no_command() {
    let cluster = Cluster::start("call scope", 1, &["--slots", "0"]);
    let worker = HttpWorker::start(&cluster, &["--commands"]);
    let bound = add_token(&cluster, "bound", &["--queue", "parents", "--queue", "kid*"]);
    let parent = worker.start_parent(&bound);
    let mixed = [payload_in("kids"), payload_in("secret")];
    for jobs in [&mixed[1..], &mixed, &[command_in("kids")]] {
        assert_eq!(worker.call(&parent, jobs).status, 403, "{jobs:?}");
    }
    // A child inherits the limit, and cannot be given another.
    let forged = json!({"queue": "kids", "payload": "x", "submitter_queues": ["*"]});
    assert_eq!(worker.call(&parent, &[forged]).status, 400);
    let called = worker.call(&parent, &mixed[..1]).json();
    let child = worker.reserve(called["wait"]["child"].as_str().unwrap());
    assert_eq!(worker.call(&child, &mixed[1..]).status, 403);
    assert_eq!(worker.call(&child, &[payload_in("kids-2")]).status, 200);

    // Not even an admin's payload job lends its worker the right to submit commands.
    for flags in [&["--commands"][..], &["--role", "admin"]] {
        let parent = worker.start_parent(&add_token(&cluster, "wide", flags));
        assert_eq!(worker.call(&parent, &[command_in("secret")]).status, 403);
        assert_eq!(worker.call(&parent, &[payload_in("open")]).status, 200);
    }
    assert_eq!(["secret", "kids", "open"].map(|queue| count_jobs(&cluster, queue)), [0, 1, 2]);
}

#[test]
fn bound_worker_token_gains_no_queue_from_an_admins_job_or_cron() {
    let cluster = Cluster::start("call by bound worker", 1, &["--slots", "0"]);
    let worker = HttpWorker::start(&cluster, &["--queue", "parents", "--queue", "kids"]);
    let cron = "cron add nightly '@every 1d' --queue parents --payload x";
    let submitter = add_token(&cluster, "submitter", &["--queue", "parents"]);
    assert_eq!(shell(&cluster, &format!("RAFTQ_TOKEN={submitter} raftq {cron}")).0, 7);
    assert_eq!(shell(&cluster, &format!("raftq {cron}")).0, 0);
    let triggered = worker.reserve(cluster.ok(&["cron", "trigger", "nightly"]).trim());
    let submitted = worker.start_parent(&add_token(&cluster, "boss", &["--role", "admin"]));
    for parent in [triggered, submitted] {
        for job in [payload_in("secret"), command_in("kids")] {
            assert_eq!(worker.call(&parent, std::slice::from_ref(&job)).status, 403, "{job}");
        }
        assert_eq!(worker.call(&parent, &[payload_in("kids")]).status, 200);
    }
    assert_eq!(["secret", "kids"].map(|queue| count_jobs(&cluster, queue)), [0, 2]);
}

#[test]
fn presented_token_grants_only_what_it_could_submit_itself() {
    let cluster = Cluster::start("call with token", 1, &["--slots", "0"]);
    let worker = HttpWorker::start(&cluster, &[]);
    let bound = add_token(&cluster, "bound", &["--queue", "parents"]);
    let token = |flags: &[&str]| add_token(&cluster, "presented", flags);
    let (revoked, valid) = (token(&["--commands"]), token(&[]));
    revoke(&cluster, &revoked);
    let cases = [
        (revoked, [403, 403]),
        ("rq_nonsense".into(), [403, 403]),
        (token(&["--role", "reader"]), [403, 403]),
        (token(&["--role", "worker", "--commands"]), [403, 403]),
        (token(&["--queue", "secret", "--commands"]), [403, 403]),
        (token(&["--queue", "parents", "--commands"]), [403, 403]),
        (token(&["--queue", "parents", "--queue", "secret"]), [200, 403]),
        (valid, [200, 403]),
        (token(&["--commands"]), [200, 200]),
        (token(&["--role", "admin"]), [200, 200]),
    ];
    for (at, (token, statuses)) in cases.iter().enumerate() {
        for (job, status) in [payload_in("secret"), command_in("secret")].iter().zip(statuses) {
            let (parent, jobs) = (worker.start_parent(&bound), std::slice::from_ref(job));
            let answer = worker.call_as((&worker.token, Some(token)), &parent, jobs);
            assert_eq!(answer.status, *status, "case {at}, {job}: {}", answer.text());
        }
    }
    assert_eq!(count_jobs(&cluster, "secret"), 6);
}

#[test]
fn only_the_attempts_worker_or_an_admin_calls_and_reads_results() {
    let cluster = Cluster::start("call roles", 1, &["--slots", "0"]);
    let worker = HttpWorker::start(&cluster, &[]);
    let admin = add_token(&cluster, "boss", &["--role", "admin"]);
    let (parent, finished) = (worker.start_parent(&admin), worker.start_parent(&admin));
    let read = |token: &str, (id, fence): &Attempt, name: &str| {
        let fence = fence.to_string().replace('"', "");
        let path = format!("/api/v1/jobs/{id}/calls?fence={fence}&name={name}");
        request(&cluster, token, "GET", &path, &Value::Null)
    };
    for (role, code) in [
        ("reader", "PERMISSION_DENIED"),
        ("submitter", "PERMISSION_DENIED"),
        ("worker", "STALE_FENCE"),
    ] {
        let token = add_token(&cluster, role, &["--role", role]);
        // An admin's token in the call does not replace that of the worker.
        let answer = worker.call_as((&token, Some(&admin)), &parent, &[payload_in("secret")]);
        assert_eq!(answer.json()["code"], code, "{role}");
        assert_eq!(read(&token, &parent, "c").json()["code"], code, "{role}");
    }
    assert_eq!(count_jobs(&cluster, "secret"), 0);

    // A wait for a job that is no child reveals nothing of it.
    let report =
        json!({"jobs": [{"id": finished.0, "fence": finished.1, "output": "confidential"}]});
    let reported = worker.post(&worker.token, "workers/w:report", &report);
    assert!(reported.status < 300, "{}", reported.text());
    let wait = json!({"fence": parent.1, "name": "peek", "timeout_ms": 1000, "child": finished.0});
    worker.post(&worker.token, &format!("jobs/{}:wait-for", parent.0), &wait);
    let page = read(&worker.token, &parent, "peek");
    assert_eq!(page.json()["calls"][0]["results"][0]["status"], "purged", "{}", page.text());
    assert!(!page.text().contains("confidential"), "{}", page.text());
    assert_eq!(worker.call_as((&admin, None), &parent, &[command_in("secret")]).status, 200);
}

fn start_command_worker(cluster: &Cluster, token: &str) -> Process {
    let mut worker = Command::new(raftq_binary());
    worker.args(["worker", "--commands", "--slots", "4", "--addrs", &cluster.addrs()]);
    worker.args(["--command-path", &path_with_raftq()]).env("RAFTQ_TOKEN", token);
    Process(
        worker.env("XDG_CONFIG_HOME", cluster.settings()).stderr(Stdio::null()).spawn().unwrap(),
    )
}

/// Checks the calls of Alice's scripts, which have job tokens and run `program`.
fn check_job_tokens(cluster: &Cluster, program: &str) {
    cluster.ok(&["auth", "owners", "on"]);
    let alice = ["--commands", "--queue", "parents", "--queue", "kids"];
    let alice = add_token(cluster, "alice", &alice);
    let [bob, wide] = ["bob", "alice"].map(|name| add_token(cluster, name, &["--commands"]));
    // Without a token, the script would have the rights of the test's own user.
    let reader = add_token(cluster, "reader", &["--role", "reader"]);
    let other_worker = add_token(cluster, "other", &["--role", "worker", "--commands"]);
    let call = |token: &str, args: &str| {
        format!("RAFTQ_TOKEN={token} {} call c --within 1d {args}", quoted(program))
    };
    let submit = |script: &str| {
        let line =
            format!("RAFTQ_TOKEN={alice} raftq submit --queue parents -- sh -c {}", quoted(script));
        shell(cluster, &line).1.trim().to_owned()
    };
    let finished = |id: &str| {
        cluster.raftq(&["wait", id]);
        cluster.json(&["get", id])
    };
    let secret = "--queue secret -- true";
    let denied = [
        call(&reader, secret),
        call(&reader, "--queue secret --payload x"),
        call(&reader, "--queue kids --owner bob -- true"),
        call(&reader, "--queue kids --group bob -- true"),
        call(&reader, &format!("--queue kids -- env {}", call(&reader, secret))),
        call(&other_worker, secret),
        call(&bob, secret),
        call(&wide, "--queue secret --owner bob -- true"),
    ];
    for (id, script) in denied.iter().map(|script| (submit(script), script)).collect::<Vec<_>>() {
        let job = finished(&id);
        assert!(job.to_string().contains("PERMISSION_DENIED"), "{script}: {job}");
        assert_eq!(job["status"], "failed", "{script}");
    }
    assert_eq!(count_jobs(cluster, "secret"), 0);
    for (token, args) in [(&reader, "--queue kids -- true"), (&wide, secret)] {
        let job = finished(&submit(&call(token, args)));
        assert_eq!(job["status"], "completed", "{job}");
        assert_eq!(finished(job["signals"][0]["child"].as_str().unwrap())["owner"], "alice");
    }

    // A job token works only for its own attempt.
    let file = cluster.dir().join("credentials");
    fs::write(&file, "").unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o666)).unwrap();
    let script = format!("echo $RAFTQ_JOB_ADDR $RAFTQ_JOB_TOKEN >'{}'; sleep 600", file.display());
    let (_own, foreign) = (submit(&script), submit("sleep 600"));
    let text =
        until("the job runs", || fs::read_to_string(&file).ok().filter(|it| it.ends_with('\n')));
    let fence = until("the other job runs", || {
        cluster.json(&["get", &foreign])["fence"].to_string().replace('"', "").parse().ok()
    });
    let (addr, token) = text.trim().split_once(' ').unwrap();
    let client = raftq::blocking::Client::from(
        Client::builder().seeds([addr]).token(token).build().unwrap(),
    );
    let (job, name) = (foreign.parse().unwrap(), "c".to_owned());
    let read = Request::ReadCalls { job, fence: Fence(fence), name, from: 0 };
    let refusal = client.call(read, CallOptions::timeout(WAIT_TIMEOUT)).unwrap_err();
    assert_eq!(refusal.refusal().map(|it| it.code), Some(Code::PermissionDenied));
    let variables = format!(
        "RAFTQ_JOB_ADDR={addr} RAFTQ_JOB_TOKEN={token} RAFTQ_JOB_ID={foreign} RAFTQ_FENCE={fence}"
    );
    // `exec` leaves no script that the rejected call would kill.
    let line = format!("exec env {variables} {}", call(&reader, "--queue kids -- true"));
    assert_eq!(shell(cluster, &line).0, 7);
}

#[test]
fn job_token_acts_only_for_the_submitter() {
    let cluster = Cluster::start("call job token", 1, &["--slots", "0"]);
    let token = add_token(&cluster, "w", &["--role", "worker", "--commands"]);
    let _worker = start_command_worker(&cluster, &token);
    check_job_tokens(&cluster, raftq_binary());
    // A node issues job tokens only if it can switch users.
    if is_root() {
        let node = Cluster::start("call node token", 1, &["--run-as", "nobody", "--slots", "4"]);
        fs::set_permissions(node.dir(), fs::Permissions::from_mode(0o755)).unwrap();
        let program = node.dir().join("raftq").display().to_string();
        assert!(Command::new("cp").args([raftq_binary(), &program]).status().unwrap().success());
        check_job_tokens(&node, &program);
    }
}

#[test]
fn job_token_gains_nothing_from_a_command_worker_that_is_an_admin() {
    let cluster = Cluster::start("call admin worker", 1, &["--slots", "0"]);
    let _worker = start_command_worker(&cluster, &add_token(&cluster, "w", &["--role", "admin"]));
    check_job_tokens(&cluster, raftq_binary());
}

/// The worker learns of the cancel only after the script's step has been rejected.
#[test]
fn cancelled_script_does_not_complete_by_ignoring_a_rejected_step() {
    let cluster = Cluster::start("ignored step", 1, &["--slots", "0"]);
    let token = add_token(&cluster, "w", &["--role", "worker", "--commands"]);
    let (_worker, open) = (start_command_worker(&cluster, &token), gate::Gate::new(&cluster, "go"));
    let child = format!("touch started; {}; raftq step charge -- true; exit 0", open.shell());
    let script = format!("raftq call c --within 1d --chdir . -- sh -c {}; echo $?", quoted(&child));
    let parent = gate::submit(&cluster, &["--chdir", cluster.dir().to_str().unwrap()], &script);
    until("the child runs", || cluster.dir().join("started").exists().then_some(()));
    let child = cluster.json(&["get", &parent])["signals"][0]["child"].take();
    cluster.ok(&["cancel", child.as_str().unwrap()]);
    open.open();
    assert_eq!(cluster.json(&["wait", &parent])["stdout"], "8\n");
}

/// Returns a cluster that is held at level 13.
fn held_cluster(name: &str) -> Cluster {
    let mut cluster = Cluster::start(name, 1, &["--slots", "0"]);
    cluster.kill(1);
    let (backup, data) = (release_dir("e5aee3b").join("held.backup"), cluster.data(1));
    fs::remove_dir_all(&data).unwrap();
    let restore = ["backup", "restore", backup.to_str().unwrap(), "--advertise", cluster.addr(1)];
    let options =
        ["--data", data.to_str().unwrap(), "--fences-above", "10000000", "--paused=false"];
    cluster.ok(&[&restore[..], &options].concat());
    cluster.spawn_bare(1, &[]);
    until("level 13", || (cluster.status()?["level"] == 13).then_some(()));
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_from_before_level_14_waits_for_it_and_then_calls_only_its_own_queue() {
    let cluster = held_cluster("call from level 13");
    let connect = |flags: &[&str]| {
        let token = add_token(&cluster, "t", flags);
        Client::builder().seeds([cluster.addr(1)]).token(token).build().unwrap()
    };
    let (submitter, own) = (connect(&[]), connect(&["--role", "worker"]));
    let hour = Duration::from_secs(3600);
    let worker = Worker::new(&own).json("parents", move |job: Context, queue: Option<String>| {
        let client = own.clone();
        async move {
            let Some(queue) = queue else { return Ok(()) };
            // The handler cannot swallow an error of its call.
            drop(job.call::<()>(&client, "c", Job::json(queue, &())?, hour).await);
            Ok(())
        }
    });
    tokio::spawn(worker.run(pending()));
    let mut ids = Vec::new();
    for queue in ["parents", "secret"] {
        let job = Job::json("parents", queue).unwrap().retries(0).lease(hour);
        ids.push(submitter.submit(job).await.unwrap().id);
    }
    for id in &ids {
        let why = || cluster.ok(&["why", &id.to_string()]);
        until("the job waits for the level", || why().contains("cluster level 14").then_some(()));
    }
    cluster.ok(&["cluster", "level", "--release"]);
    let jobs = submitter.wait(&ids, Some(WAIT_TIMEOUT)).await.unwrap();
    let [Ok(allowed), Ok(denied)] = &jobs[..] else { panic!("{jobs:?}") };
    assert_eq!([allowed.status, denied.status], [Status::Completed, Status::Failed]);
    assert!(denied.error.as_ref().unwrap().contains("may call only parents"), "{denied:?}");
    assert_eq!(count_jobs(&cluster, "secret"), 0);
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
    let _heartbeats = Heartbeats::start(cluster.addr(1), "w", &start["incarnation"]);
    let reserve = json!({"incarnation": start["incarnation"], "wait": "20s"});
    let fence = post(&own, "workers/w:reserve", reserve).json()["jobs"][0]["fence"].take();
    let wait = json!({"fence": fence, "name": "peek", "timeout_ms": 1000, "child": unrelated});
    let route = format!("jobs/{parent}:wait-for");
    assert_eq!(post(&other, &route, wait.clone()).json()["code"], "STALE_FENCE");
    let outcome = post(&own, &route, wait).json();
    assert_eq!(outcome["child_status"], "purged", "{outcome}");
    assert!(outcome["child_error"].as_str().unwrap_or_default().is_empty(), "{outcome}");
}

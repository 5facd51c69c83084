//! `raftq worker --commands` against real nodes.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use raftq::types::{Fence, WorkerId};
use raftq::wire::message::{Code, Reply, Request};
use raftq::wire::output::ReadOutput;
use raftq::{CallOptions, Client};
use serde_json::Value;

use crate::support::binary::raftq_binary;
use crate::support::gate::{Gate, submit};
use crate::support::harness::{Cluster, WAIT_TIMEOUT, until};
use crate::support::http;
use crate::support::probe::add_token;
use crate::support::repeat::repeat;

/// A `raftq` process whose stdout and stderr go to one file. It is killed on drop.
pub(super) struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    pub(super) fn start(cluster: &Cluster, log: &str, args: &[&str], env: &[(&str, &str)]) -> Self {
        let log = cluster.dir().join(log);
        let file = File::create(&log).unwrap();
        let child = Command::new(raftq_binary())
            .args(args)
            .env("RAFTQ_ADDRS", cluster.addrs())
            .env("XDG_CONFIG_HOME", cluster.settings())
            .envs(env.iter().copied())
            .stdin(Stdio::null())
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .spawn()
            .unwrap();
        Self { child, log }
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    pub(super) fn wait_for(&self, text: &str) {
        until(text, || self.text().contains(text).then_some(()));
    }

    pub(super) fn terminate(&self) {
        let pid = self.child.id().to_string();
        assert!(Command::new("sh").args(["-c", "kill $0", &pid]).status().unwrap().success());
    }

    pub(super) fn exit_code(&mut self) -> Option<i32> {
        until("the process has exited", || self.child.try_wait().unwrap()).code()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- {}\n{}", self.log.display(), self.text());
        }
        if self.child.kill().is_ok() {
            self.child.wait().unwrap();
        }
    }
}

pub(super) fn cluster(name: &str, nodes: usize) -> Cluster {
    Cluster::start(name, nodes, &["--slots", "0"])
}

pub(super) fn worker_token(cluster: &Cluster, name: &str) -> String {
    add_token(cluster, name, &["--role", "worker", "--commands"])
}

/// Starts the worker `w` with a token that has only the rights that it needs.
fn worker(cluster: &Cluster) -> Process {
    let args = ["worker", "--commands", "--name", "w"];
    Process::start(cluster, "w.log", &args, &[("RAFTQ_TOKEN", &worker_token(cluster, "w"))])
}

fn follow(cluster: &Cluster, node: usize, job: &str) -> Process {
    let args = ["--addrs", cluster.addr(node), "logs", "-f", job];
    Process::start(cluster, &format!("follow-{node}.log"), &args, &[])
}

pub(super) fn result(cluster: &Cluster, job: &str) -> String {
    let has_completed = cluster.raftq(&["wait", job]).status.success();
    assert!(has_completed, "{}", cluster.ok(&["get", job]));
    cluster.ok(&["result", job])
}

fn wait_for_output(cluster: &Cluster, job: &str, text: &str) {
    until(text, || (cluster.raftq(&["logs", job]).stdout == text.as_bytes()).then_some(()));
}

pub(super) fn workers(cluster: &Cluster) -> Vec<Value> {
    let lines = cluster.ok(&["workers", "--json"]);
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Sends one request to one node, and returns the response or the error code.
pub(super) fn ask(addr: &str, token: &str, request: Request) -> Result<Reply, Code> {
    let client = Client::builder().seeds([addr]).token(token).build().unwrap();
    let options = CallOptions::timeout(WAIT_TIMEOUT).node(addr);
    let reply = async_std::task::block_on(client.call(request, options));
    reply.map_err(|error| error.refusal().unwrap_or_else(|| panic!("{error}")).code)
}

#[test]
fn command_gets_its_options_and_a_clean_environment() {
    let cluster = cluster("commands options", 1);
    let (config, dir) = (cluster.dir().join("w.toml"), cluster.dir().display().to_string());
    let settings = "commands = true\ntag = ['gpu']\ncommand-env = ['A=worker', 'B=worker']";
    fs::write(&config, format!("{settings}\ncommand-dir = '{dir}'\ndata = '{dir}/w'")).unwrap();
    let config = config.to_str().unwrap();
    assert!(cluster.ok(&["config", "check", config]).contains("valid for raftq worker"));
    let worker = Process::start(&cluster, "w.log", &["worker", "--config", config], &[("C", "c")]);
    let script = "echo $A $B ${C-none} $RAFTQ_JOB_ID $RAFTQ_QUEUE $RAFTQ_ADDRS $PWD";
    let job = submit(&cluster, &["--tag", "gpu", "--queue", "any", "--env", "B=job"], script);
    let expected = format!("worker job none {job} any {} {dir}\n", cluster.addrs());
    assert_eq!(result(&cluster, &job), expected);
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    let listed = workers(&cluster).pop().unwrap();
    assert!(listed["id"].as_str().unwrap().starts_with(host.trim().get(..3).unwrap_or_default()));
    assert_eq!(listed["slots"], 4);

    let slow = submit(&cluster, &["--job-timeout", "200ms"], "sleep 60");
    let missing = cluster.ok(&["submit", "--", "no-such-program"]);
    for job in [&slow, missing.trim()] {
        assert_eq!(cluster.raftq(&["wait", job]).status.code(), Some(8));
    }
    assert_eq!(cluster.json(&["get", &slow])["error"], "timed out after 200ms");
    worker.wait_for("serves commands (slots: 4)");
}

#[test]
fn invalid_flag_combinations_are_rejected_with_a_hint() {
    let cluster = cluster("commands usage", 1);
    for (flags, advice) in [
        ("", "or --commands"),
        ("--commands --exec true", "separate worker"),
        ("--commands --queue q --queue q", "specified twice"),
        ("--commands --dedicated", "needs a --tag or a --resource"),
        ("--queue q --dedicated --exec true", "add --commands"),
        ("--commands --name node-7", "choose another --name"),
        ("--commands --slots 0", "expected 1 to"),
        ("--commands --command-dir /no/such/directory", "no such directory"),
        ("--commands --command-env RAFTQ_TOKEN_FILE", "the worker's own credential"),
        ("--queue q --clean-env --exec true", "add --commands"),
        ("--queue q --data unused --exec true", "add --name"),
    ] {
        let args: Vec<_> = ["worker"].into_iter().chain(flags.split_whitespace()).collect();
        let output = cluster.raftq(&args);
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && text.contains(advice), "{flags}: {text}");
    }
    for flags in ["--role worker", "--role worker --commands --queue q", "--commands"] {
        let token = add_token(&cluster, "weak", &flags.split(' ').collect::<Vec<_>>());
        let env = [("RAFTQ_TOKEN", token.as_str())];
        let mut worker = Process::start(&cluster, "w.log", &["worker", "--commands"], &env);
        assert_eq!(worker.exit_code(), Some(7), "{flags}");
        assert!(worker.text().contains("--role worker --commands"), "{flags}");
    }
}

#[test]
fn job_token_covers_only_its_attempt_and_inputs() {
    let cluster = cluster("commands job token", 1);
    let token = worker_token(&cluster, "w");
    let args = ["worker", "--commands", "--inherit-env"];
    let _worker = Process::start(&cluster, "w.log", &args, &[("RAFTQ_TOKEN", &token)]);
    let (input, other) = (submit(&cluster, &[], "echo input"), submit(&cluster, &[], "echo other"));
    let (gate, env) = (Gate::new(&cluster, "gate"), cluster.dir().join("env"));
    // This user is an admin on the node's host, so the command must not reach the node directly.
    let script = format!(
        "set -e; export RAFTQ_ADDRS=$RAFTQ_JOB_ADDR
         if [ $RAFTQ_ATTEMPT = 1 ]; then raftq retry-after 10ms; exit 1; fi
         raftq progress 40 half; raftq inputs; raftq result {input}; raftq logs {input}
         raftq wait {input} >/dev/null; env >'{0}.new'; mv '{0}.new' '{0}'; {1}",
        env.display(),
        gate.shell()
    );
    let job = submit(&cluster, &["--after", &input, "--env", "RAFTQ_JOB_TOKEN=mine"], &script);
    let env = until("the command has run", || fs::read_to_string(&env).ok());
    assert!(!env.contains(&token));
    assert!(cluster.ok(&["get", &job]).contains("half"));
    let value = |name| env.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    let (addr, job_token) = (value("RAFTQ_JOB_ADDR="), value("RAFTQ_JOB_TOKEN="));
    let get = |id: &str| Request::get_job(id.parse().unwrap());
    let code = |addr, token, request| ask(addr, token, request).err();
    assert_eq!(code(addr, job_token, get(&job)), None);
    let cancel = Request::CancelJobs { ids: vec![job.parse().unwrap()] };
    for request in [get(&other), cancel, Request::ListWorkers] {
        assert_eq!(code(addr, job_token, request), Some(Code::PermissionDenied));
    }
    assert_eq!(code(addr, &token, get(&job)), Some(Code::Unauthenticated));
    assert_eq!(code(cluster.addr(1), job_token, get(&job)), Some(Code::Unauthenticated));
    assert!(http::send(addr, b"GET /api/v1/jobs HTTP/1.1\r\n\r\n").starts_with(b"HTTP/1.1 501"));

    gate.open();
    assert_eq!(result(&cluster, &job), "input\n".repeat(3));
    assert_eq!(code(addr, job_token, get(&job)), Some(Code::Unauthenticated));
}

#[test]
fn another_token_cannot_act_for_a_worker() {
    let cluster = cluster("commands other token", 1);
    let (own, other) = (worker_token(&cluster, "own"), worker_token(&cluster, "other"));
    let args = ["worker", "--commands", "--name", "w"];
    let process = Process::start(&cluster, "w.log", &args, &[("RAFTQ_TOKEN", &own)]);
    let job = submit(&cluster, &["--lease", "5m"], "echo secret; sleep 60");
    wait_for_output(&cluster, &job, "secret\n");
    let fence = Fence(cluster.json(&["get", &job])["fence"].as_u64().unwrap());
    let id = job.parse().unwrap();
    let enclose = |request: Request| {
        let frame = request.to_frame(0);
        Request::ReadAsAttempt { job: id, fence, kind: frame.kind, body: frame.body, wait_ms: 0 }
    };
    let code = |token, request| ask(cluster.addr(1), token, request).err();
    assert_eq!(code(&own, enclose(Request::get_job(id))), None);
    assert_eq!(code(&other, enclose(Request::get_job(id))), Some(Code::StaleFence));
    for request in [Request::CancelJobs { ids: vec![id] }, Request::ListWorkers] {
        assert_eq!(code(&own, enclose(request)), Some(Code::PermissionDenied));
    }
    let worker = WorkerId::new("w").unwrap();
    let poll = Request::ServeOutput { worker, answer: None, wait_ms: 0 };
    assert_eq!(code(&other, poll), Some(Code::PermissionDenied));

    for (queue, exit_code) in [("default", 0), ("mail", 3)] {
        let token = add_token(&cluster, queue, &["--role", "reader", "--queue", queue]);
        let mut logs =
            Process::start(&cluster, "l.log", &["logs", &job], &[("RAFTQ_TOKEN", &token)]);
        assert_eq!(logs.exit_code(), Some(exit_code));
        assert_eq!(logs.text().contains("secret"), exit_code == 0);
    }

    // Taking the name of a lost worker gives no access to its detached attempt.
    drop(process);
    let has_state = |state: &str| workers(&cluster).pop().filter(|it| it["state"] == state);
    until("the worker is lost", || has_state("lost"));
    let weak = add_token(&cluster, "weak", &["--role", "worker", "--queue", "mail"]);
    let exec = ["worker", "--name", "w", "--queue", "mail", "--exec", "true"];
    let mut denied = Process::start(&cluster, "x.log", &exec, &[("RAFTQ_TOKEN", &weak)]);
    assert_eq!(denied.exit_code(), Some(7));
    let _rival = Process::start(&cluster, "r.log", &args, &[("RAFTQ_TOKEN", &other)]);
    until("the name is taken", || has_state("live"));
    assert_eq!(code(&other, enclose(Request::get_job(id))), Some(Code::StaleFence));
}

#[test]
fn live_output_is_served_by_every_node_and_after_an_election() {
    let mut cluster = cluster("commands live", 3);
    let _worker = worker(&cluster);
    let gates = ["first", "second"].map(|name| Gate::new(&cluster, name));
    let [first, second] = gates.each_ref().map(Gate::shell);
    // The end exceeds what the job keeps, so a follower can get it only from the worker.
    let script = format!("echo one; {first}; echo two; {second}; seq 20000");
    let job = submit(&cluster, &["--lease", "1m"], &script);
    let term = || until("a leader", || cluster.status())["term"].clone();
    for node in cluster.ids() {
        let token = add_token(&cluster, "reader", &["--role", "reader"]);
        // A worker takes over a second to find a new leader, which has no output until then.
        let (reply, text) = repeat("read live output without an election", 5, || {
            let term_before = term();
            wait_for_output(&cluster, &job, "one\n");
            let read = ReadOutput { id: job.parse().unwrap(), ..ReadOutput::default() };
            let reply = ask(cluster.addr(node), &token, Request::ReadOutput(read));
            let text = http::get(cluster.addr(node), &format!("/api/v1/jobs/{job}/output")).text();
            (term() == term_before).then_some((reply, text)).ok_or("there was an election")
        });
        assert!(matches!(reply, Ok(Reply::Output(it)) if it.bytes == "one\n"));
        assert_eq!(text, "one\n");
        // A page waits 0.7 s for the output, and a new leader waits 0.5 s for the worker.
        let page = repeat("fetch the output in time for the page", 10, || {
            let began = Instant::now();
            let page = http::get(cluster.addr(node), &format!("/jobs/{job}")).text();
            let took = began.elapsed();
            if took >= Duration::from_millis(500) && !page.contains(">one\n<") {
                return Err(format!("the page took {took:?}"));
            }
            Ok(page)
        });
        assert!(page.contains(">one\n<"), "{page}");
    }
    let leader = cluster.leader();
    let mut reader = follow(&cluster, leader % 3 + 1, &job);
    reader.wait_for("one\n");
    cluster.kill(leader);
    gates[0].open();
    reader.wait_for("two\n");
    gates[1].open();
    assert_eq!(reader.exit_code(), Some(0));
    let numbers: String = (1..=20_000).map(|number| format!("{number}\n")).collect();
    assert!(reader.text() == format!("one\ntwo\n{numbers}"));
}

#[test]
fn exec_worker_serves_live_output() {
    let cluster = cluster("commands exec live", 1);
    let args = ["worker", "--queue", "q", "--exec", "sh", "-c", "cat; sleep 60"];
    let _worker = Process::start(&cluster, "w.log", &args, &[]);
    let job = cluster.ok(&["submit", "--queue", "q", "--payload", "hello"]);
    wait_for_output(&cluster, job.trim(), "hello");
}

#[test]
fn worker_and_command_survive_a_restart_of_all_nodes() {
    let mut cluster = cluster("commands restart", 3);
    let mut worker = worker(&cluster);
    let gate = Gate::new(&cluster, "gate");
    let script = format!("echo $RAFTQ_FENCE; {}; raftq progress 90 && echo done", gate.shell());
    let job = submit(&cluster, &["--lease", "2m"], &script);
    let fence = until("the job runs", || cluster.json(&["get", &job])["fence"].as_u64());
    wait_for_output(&cluster, &job, &format!("{fence}\n"));
    cluster.ids().into_iter().for_each(|node| cluster.kill(node));
    worker.wait_for("no leader acknowledged");
    cluster.ids().into_iter().for_each(|node| cluster.spawn(node));
    cluster.wait_connected();
    wait_for_output(&cluster, &job, &format!("{fence}\n"));
    gate.open();
    assert_eq!(result(&cluster, &job), format!("{fence}\ndone\n"));
    assert_eq!(result(&cluster, &submit(&cluster, &[], "echo next")), "next\n");
    assert!(worker.child.try_wait().unwrap().is_none());
}

#[test]
fn drained_worker_exits_and_takes_jobs_after_its_restart() {
    let cluster = cluster("commands drain", 1);
    let data = cluster.dir().join("w");
    let args = ["worker", "--commands", "--name", "w", "--data", data.to_str().unwrap()];
    for _ in 0..2 {
        let mut worker = Process::start(&cluster, "w.log", &args, &[]);
        let gate = Gate::new(&cluster, &format!("gate-{}", worker.child.id()));
        let job = submit(&cluster, &["--lease", "5m"], &format!("echo started; {}", gate.shell()));
        wait_for_output(&cluster, &job, "started\n");
        let mut drain = Process::start(&cluster, "d.log", &["worker", "drain", "w", "--wait"], &[]);
        drain.wait_for("(1 running)");
        gate.open();
        assert_eq!((drain.exit_code(), worker.exit_code()), (Some(0), Some(0)));
        assert!(drain.text().contains("has ended"));
        assert_eq!(result(&cluster, &job), "started\n");
    }
}

#[test]
fn forget_command_ends_the_attempts_of_a_dead_worker() {
    let cluster = cluster("commands forget", 1);
    let worker = worker(&cluster);
    let job = submit(&cluster, &["--lease", "1h"], "echo started; sleep 60");
    wait_for_output(&cluster, &job, "started\n");
    let forget = |name| cluster.raftq(&["worker", "forget", name]).status.code();
    assert_eq!((forget("w"), forget("unknown")), (Some(1), Some(3)));
    drop(worker);
    until("the worker is lost", || workers(&cluster).pop().filter(|it| it["state"] == "lost"));
    assert!(cluster.raftq(&["logs", &job]).status.success());
    assert_eq!(cluster.json(&["get", &job])["status"], "running");
    assert_eq!(cluster.ok(&["worker", "forget", "w"]), "w  1 attempt ended\n");
    assert_eq!(cluster.json(&["get", &job])["status"], "pending");
}

//! Interprets the programs of `generator.py` and `handlers.py`. With the arguments `SLOTS` and
//! `GRACE_MS`, it is a worker. Without them, it submits the programs on stdin.
//!
//! It must also compile with the library of the newest release: see `build-released.sh`.

mod wait_interpreter;

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};
use std::{env, process};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{BoxFuture, Either, join_all, select, try_join_all};
use raftq::{Client, Context, Failure, Job, JobId, Task, Worker};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};

const POLL_MS: u64 = 10;
const GATE_POLL_MS: u64 = 50;
const CLEANUP_MS: u64 = 50;
const LEASE: Duration = Duration::from_secs(120);

/// Maximum number of a job's prerequisites.
const AFTER_MAX: usize = 64;

const INTERPRET: Task<(String, Vec<Op>), Vec<String>> = Task::new("interpret").queue("programs");
const GROUPED: Task<(String, String), ()> = Task::new("grouped").queue("groups");
const KEYED: Task<(String, String), ()> = Task::new("keyed").queue("keys");
const NODE: Task<Vec<String>, String> = Task::new("node").queue("programs");

type Fallible<T> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Clone, Deserialize)]
#[serde(tag = "op", rename_all = "lowercase")]
enum Op {
    Step(Step),
    Cursor { name: String, count: u32, ms: u64 },
    Parallel { branches: Vec<Vec<Self>> },
    Detach { step: Step },
    Fail { fails: u32 },
    Hang { cancel: bool },
    Deploy,
    Block { ms: u64 },
    Context,
    Lock { name: String, ops: Vec<Self> },
    Transaction { name: String, ops: Vec<Self> },
    Directory { name: String, ops: Vec<Self> },
    Undo { name: String, ops: Vec<Self> },
    Setting,
    Gate { name: String },
    Scan { name: String },
}

#[derive(Clone, Deserialize)]
struct Step {
    name: String,
    ms: u64,
    fails: u32,
    impatient: bool,
    #[serde(default)]
    ops: Vec<Op>,
}

#[derive(Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
enum Program {
    Jobs { jobs: Vec<PlannedJob> },
    Submits { calls: Vec<Call> },
    Flow { nodes: Vec<Node> },
}

#[derive(Deserialize)]
struct PlannedJob {
    name: String,
    id: String,
    ops: Value,
    retries: u32,
    timeout_ms: Option<u64>,
    kill_after_ms: u64,
    lease_ms: u64,
}

#[derive(Deserialize)]
struct Call {
    name: String,
    bytes: usize,
    group: Option<String>,
    key: Option<String>,
    replace: bool,
}

#[derive(Deserialize)]
struct Node {
    name: String,
    id: String,
    inputs: Vec<usize>,
}

fn is_async() -> bool {
    env::var("PROGRAM_TASK_KIND").is_ok_and(|kind| kind == "async")
}

fn now_ms() -> u128 {
    UNIX_EPOCH.elapsed().expect("the clock is after 1970").as_millis()
}

async fn sleep(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

fn merged(mut object: Value, more: Value) -> Value {
    if let (Value::Object(object), Value::Object(more)) = (&mut object, more) {
        object.extend(more);
    }
    object
}

fn record(event: &str, job: &str, fields: Value) {
    static EVENTS: LazyLock<File> =
        LazyLock::new(|| File::options().append(true).open("events.jsonl").expect("no event file"));
    let (worker, pid, ms) = (env::var("PROGRAM_WORKER").ok(), process::id(), now_ms());
    let origin = json!({ "event": event, "job": job, "worker": worker, "pid": pid, "ms": ms });
    let line = format!("{}\n", merged(origin, fields));
    (&*EVENTS).write_all(line.as_bytes()).expect("cannot record an event");
}

#[derive(Clone)]
struct Attempt {
    name: String,
    job: Context,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    rows: Vec<String>,
    directories: Vec<String>,
    result: Vec<String>,
}

struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}

fn sorted_list(names: impl IntoIterator<Item = String>) -> String {
    let mut names = Vec::from_iter(names);
    names.sort();
    names.join(",")
}

/// Records an event when it is dropped, because an aborted future runs no further code.
struct Ending<'a> {
    attempt: &'a Attempt,
    event: &'static str,
    fields: Value,
}

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.attempt.record(self.event, self.fields.take());
    }
}

impl Attempt {
    fn record(&self, event: &str, fields: Value) {
        let own = json!({ "attempt": self.job.attempt(), "fence": self.job.fence().to_string() });
        record(event, &self.name, merged(own, fields));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a handler has panicked")
    }

    fn fail_until(&self, fails: u32) -> Result<(), Failure> {
        if self.job.attempt() <= fails { Err(Failure::new("planned")) } else { Ok(()) }
    }

    async fn effect(&self, name: &str, ms: u64, fails: u32, ops: &[Op]) -> Result<String, Failure> {
        self.record("begin", json!({ "name": name }));
        let fields = |outcome| json!({ "name": name, "outcome": outcome });
        let mut ending = Ending { attempt: self, event: "end", fields: fields("aborted") };
        self.run(ops).await?;
        sleep(ms).await;
        let result = self.fail_until(fails);
        ending.fields = fields(if result.is_ok() { "ok" } else { "failed" });
        drop(ending);
        result?;
        self.state().rows.push(name.into());
        for path in &self.state().directories {
            File::create(format!("{path}/{}", name.replace('/', "-")))?;
        }
        Ok(format!("{}/{name}/{}", self.name, self.job.fence()))
    }

    /// Drops `begun` when the step's function starts, or when the step returns without it.
    async fn step(&self, step: &Step, begun: Option<oneshot::Sender<()>>) -> Result<(), Failure> {
        let name = step.name.as_str();
        let work = || self.effect(name, step.ms, step.fails, &step.ops);
        let (finish, finished) = oneshot::channel::<()>();
        let first = self.job.step(name, || {
            drop(begun);
            work().inspect(|_| drop(finish))
        });
        let outcome = match select(pin!(first), finished).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(_) if step.impatient => None,
            Either::Right((_, first)) => Some(first.await),
        };
        let value: String = match outcome {
            Some(result) => result?,
            None => self.job.step(name, work).await?,
        };
        self.record("saved", json!({ "name": name, "value": value }));
        Ok(())
    }

    async fn detach(&self, step: &Step) -> Result<(), Failure> {
        let (begin, begun) = oneshot::channel();
        let (attempt, step) = (self.clone(), step.clone());
        let task = tokio::spawn(async move { attempt.step(&step, Some(begin)).await });
        match select(task, begun).await {
            Either::Left((result, _)) => result?,
            Either::Right(_) => Ok(()),
        }
    }

    async fn deploy(&self) {
        self.record("deploy", Value::Null);
        let marker = Path::new(&self.name).with_extension("deployed");
        while !marker.exists() {
            sleep(POLL_MS).await;
        }
    }

    async fn lock(&self, name: &str, ops: &[Op]) -> Result<(), Failure> {
        let path = format!("held/{}.lock-{name}", self.name);
        File::create_new(&path)?;
        let _lock = OnDrop(|| {
            fs::remove_file(&path).expect("cannot remove the lock");
            self.record("unlock", json!({ "name": name }));
        });
        self.run(ops).await
    }

    async fn transaction(&self, name: &str, ops: &[Op]) -> Result<(), Failure> {
        let first = self.state().rows.len();
        let mut ending =
            Ending { attempt: self, event: "rollback", fields: json!({ "name": name }) };
        self.run(ops).await?;
        let rows = sorted_list(self.state().rows.iter().skip(first).cloned());
        (ending.event, ending.fields) = ("commit", json!({ "name": name, "outcome": rows }));
        drop(ending);
        Ok(())
    }

    async fn directory(&self, name: &str, ops: &[Op]) -> Result<(), Failure> {
        let path = format!("held/{}.{}.directory-{name}", self.name, self.job.fence());
        fs::create_dir(&path)?;
        self.state().directories.push(path.clone());
        let _directory = OnDrop(|| {
            self.state().directories.retain(|each| *each != path);
            fs::remove_dir_all(&path).expect("cannot remove the directory");
        });
        self.run(ops).await?;
        let files = fs::read_dir(&path)?.flatten().map(|it| it.file_name().display().to_string());
        self.state().result.push(sorted_list(files));
        Ok(())
    }

    /// An async handler ignores `is_stopped`, which would race with the drop of its future.
    async fn opens_before(&self, gate: &str, is_stopped: impl Fn() -> bool) -> bool {
        if self.job.attempt() > 1 {
            return true;
        }
        self.record("gate", Value::Null);
        while !Path::new(&self.name).with_extension(gate).exists() {
            if !is_async() && is_stopped() {
                return false;
            }
            sleep(GATE_POLL_MS).await;
        }
        true
    }

    async fn gate(&self, name: &str) -> Result<(), Failure> {
        if !self.opens_before(name, || self.job.is_abandoned()).await {
            self.job.step("aborted", || self.effect("aborted", 0, 0, &[])).await?;
        }
        Ok(())
    }

    async fn scan(&self, name: &str) -> Result<(), Failure> {
        let stop = Arc::new(AtomicBool::new(false));
        let (job, flag) = (self.job.clone(), Arc::clone(&stop));
        let watcher = tokio::spawn(async move {
            job.cancelled().await;
            flag.store(true, Ordering::SeqCst);
        });
        let _watcher = OnDrop(|| watcher.abort());
        let work = || async {
            let is_whole = self.opens_before(name, || stop.load(Ordering::SeqCst)).await;
            Ok::<_, Failure>(String::from(if is_whole { "whole" } else { "partial" }))
        };
        let value = self.job.step("scan", work).await?;
        self.state().result.push(value);
        Ok(())
    }

    async fn apply(&self, op: &Op) -> Result<(), Failure> {
        match op {
            Op::Step(step) => self.step(step, None).await?,
            Op::Cursor { name, count, ms } => {
                let mut cursor = self.job.cursor(name, 0_u32).await?;
                while cursor.value() < count {
                    self.effect(&format!("{name}/{}", cursor.value()), *ms, 0, &[]).await?;
                    cursor.save(cursor.value() + 1).await?;
                }
            }
            Op::Parallel { branches } => {
                let branches: Vec<_> = branches.iter().map(|ops| self.run(ops)).collect();
                try_join_all(branches).await?;
            }
            Op::Detach { step } => self.detach(step).await?,
            Op::Fail { fails } => {
                self.fail_until(*fails).inspect_err(|_| self.record("fail", Value::Null))?
            }
            Op::Hang { cancel } if *cancel || self.job.attempt() == 1 => {
                self.record("hang", json!({ "cancel": cancel }));
                self.job.cancelled().await;
                sleep(CLEANUP_MS).await;
                return Err(Failure::new("planned"));
            }
            Op::Deploy => self.deploy().await,
            Op::Block { ms } => {
                self.deploy().await;
                sleep(*ms).await;
            }
            Op::Lock { name, ops } => self.lock(name, ops).await?,
            Op::Transaction { name, ops } => self.transaction(name, ops).await?,
            Op::Directory { name, ops } => self.directory(name, ops).await?,
            Op::Undo { name, ops } => {
                let result = self.run(ops).await;
                result.inspect_err(|_| self.record("undo", json!({ "name": name })))?;
            }
            Op::Gate { name } => self.gate(name).await?,
            Op::Scan { name } => self.scan(name).await?,
            // Rust has no context variable that outlives its scope.
            Op::Hang { .. } | Op::Context | Op::Setting => {}
        }
        Ok(())
    }

    fn run<'a>(&'a self, ops: &'a [Op]) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            for op in ops {
                self.apply(op).await?;
            }
            Ok(())
        })
    }
}

async fn interpret(job: Context, (name, ops): (String, Vec<Op>)) -> Result<Vec<String>, Failure> {
    let attempt = Attempt { name, job, state: Arc::default() };
    attempt.record("start", Value::Null);
    let mut exit = Ending { attempt: &attempt, event: "exit", fields: Value::Null };
    attempt.run(&ops).await?;
    exit.fields = json!({ "outcome": "ok" });
    drop(exit);
    Ok(attempt.state().result.clone())
}

async fn called(_: Context, (name, _): (String, String)) -> Result<(), Failure> {
    record("ran", &name, Value::Null);
    Ok(())
}

async fn node(job: Context, inputs: Vec<String>) -> Result<String, Failure> {
    let id = job.id().to_string();
    let name = job.meta().get("node").ok_or_else(|| Failure::final_("the node has no name"))?;
    record("ran", name, json!({ "id": id, "inputs": inputs }));
    Ok(id)
}

async fn work(client: &Client, slots: u32, grace: Duration) -> Fallible<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let worker = Worker::new(client).slots(slots).grace(grace);
    let worker = worker.register(GROUPED, called).register(KEYED, called).register(NODE, node);
    let worker = wait_interpreter::register(worker, is_async());
    let runtime = Handle::current();
    let worker = match is_async() {
        true => worker.register(INTERPRET, interpret),
        false => worker.register_blocking(INTERPRET, move |job, argument| {
            runtime.block_on(interpret(job, argument))
        }),
    };
    worker.run(async { terminate.recv().await.unwrap_or_default() }).await?;
    Ok(())
}

fn planned_job(plan: &PlannedJob) -> Fallible<Job> {
    let job = Job::json("programs", &(&plan.name, &plan.ops))?
        .task("interpret")
        .id(plan.id.parse()?)
        .retries(plan.retries)
        .backoff(Duration::ZERO, Duration::ZERO)
        .kill_after(Duration::from_millis(plan.kill_after_ms))
        .lease(Duration::from_millis(plan.lease_ms));
    Ok(match plan.timeout_ms {
        Some(ms) => job.timeout(Duration::from_millis(ms)),
        None => job,
    })
}

fn called_job(call: &Call) -> Fallible<Job> {
    let argument = (call.name.clone(), "x".repeat(call.bytes));
    let job = match (&call.group, &call.key) {
        (Some(group), _) => GROUPED.job(&argument)?.group(group),
        (None, key) => KEYED.job(&argument)?.unique(key.as_ref().ok_or("no key")?.parse()?),
    };
    Ok(if call.replace { job.replace() } else { job }.lease(LEASE))
}

async fn submit_flow(client: &Client, nodes: &[Node]) -> Fallible<Result<(), raftq::Error>> {
    let ids = nodes.iter().map(|node| node.id.parse()).collect::<Result<Vec<JobId>, _>>()?;
    let mut jobs = Vec::new();
    for (node, id) in nodes.iter().zip(&ids) {
        let job = NODE.fan_in().id(*id).meta("node", &node.name).lease(LEASE);
        if node.inputs.len() > AFTER_MAX {
            // The generator puts the members of a large fan-in last.
            let members = jobs.split_off(jobs.len() - node.inputs.len());
            if let Err(error) = client.submit_atomic(jobs).await {
                return Ok(Err(error));
            }
            return Ok(client.submit_fan_in(members, job).await.map(drop));
        }
        jobs.push(job.after(node.inputs.iter().filter_map(|input| ids.get(*input).copied())));
    }
    Ok(client.submit_atomic(jobs).await.map(drop))
}

async fn submit(client: Client, line: String) -> Fallible<()> {
    let program: Value = serde_json::from_str(&line)?;
    let name = program.get("number").ok_or("the program has no number")?.to_string();
    let results = match serde_json::from_value(program)? {
        Program::Jobs { jobs } => {
            let jobs: Vec<Job> = jobs.iter().map(planned_job).collect::<Fallible<_>>()?;
            vec![client.submit_atomic(jobs).await.map(drop)]
        }
        Program::Submits { calls } => {
            let jobs: Vec<Job> = calls.iter().map(called_job).collect::<Fallible<_>>()?;
            let calls: Vec<_> = jobs.into_iter().map(|job| client.submit(job)).collect();
            join_all(calls).await.into_iter().map(|result| result.map(drop)).collect()
        }
        Program::Flow { nodes } => vec![submit_flow(&client, &nodes).await?],
    };
    for error in results.into_iter().filter_map(Result::err) {
        let fields = json!({ "error": error.to_string(), "is_unknown": !error.is_definite() });
        record("rejected", &name, fields);
    }
    record("submitted", &name, Value::Null);
    Ok(())
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Fallible<()> {
    env_logger::Builder::new().filter_level(log::LevelFilter::Warn).init();
    let client = Client::from_env()?;
    if let [slots, grace_ms] = env::args().skip(1).collect::<Vec<_>>().as_slice() {
        return work(&client, slots.parse()?, Duration::from_millis(grace_ms.parse()?)).await;
    }
    let mut submits = Vec::new();
    for line in io::stdin().lines() {
        submits.push(tokio::spawn(submit(client.clone(), line?)));
    }
    for result in join_all(submits).await {
        result??;
    }
    Ok(())
}

//! Interprets the programs of `language.py`. With the arguments `SLOTS` and `GRACE_MS`, it is a
//! worker. Without them, it serves `queues.TestQueue` with a `TestAttempt`.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use std::{env, future};

use futures::future::{BoxFuture, join_all, select_all};
use futures::{StreamExt, stream};
use raftq::{Client, Context, Cursor, Failure, Job, Task, TestAttempt, Worker};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::runtime::Handle;

const SHORT_MS: u64 = 100;
const RETRIED: &str = "|";

const REPLAY: Task<Program, ()> = Task::new("replay").queue("programs");
const REPLAY_FINAL_ON: Task<Program, ()> = Task::new("replay_final_on").queue("programs");

/// The time limit of the latest wait, which a `TestAttempt` does not tell.
static LAST_WAIT_MS: AtomicU64 = AtomicU64::new(0);

type Fallible<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// Whether the ops leave their loop.
type Flow = Result<bool, Failure>;

#[derive(Clone, Serialize, Deserialize)]
struct Program {
    journal: String,
    fails: BTreeMap<String, Fails>,
    ops: Vec<Op>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Fails {
    times: Option<usize>,
    kind: String,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "lowercase")]
enum Op {
    Do { name: String },
    Pause { ms: u64 },
    Crash { name: String },
    Step { name: String, body: Vec<Self>, fallback: Option<Vec<Self>> },
    Try(Try),
    Raise { how: String, counts: bool },
    Wait { name: String, ms: u64, signal: Option<String> },
    Sleep { name: String, ms: u64 },
    Send { name: String },
    Call { name: String, branches: Vec<Vec<Self>>, is_array: bool, ms: u64 },
    Cursor { name: String },
    Save { name: String, value: Option<u32> },
    If { test: String, name: String, least: u32, body: Vec<Self>, otherwise: Vec<Self> },
    Block { body: Vec<Self> },
    Break,
    Parallel { how: String, branches: Vec<Vec<Self>>, limit: usize },
}

#[derive(Clone, Serialize, Deserialize)]
struct Try {
    body: Vec<Op>,
    catch: Vec<String>,
    handler: Vec<Op>,
    otherwise: Vec<Op>,
    cleanup: Vec<Op>,
}

/// Returns the kind of a failure that a program may catch. A suspension has none.
fn kind_of(failure: &Failure) -> Option<&str> {
    let message = failure.message();
    match message.strip_prefix("child ") {
        Some(rest) if rest.ends_with("did not finish in time") => Some("timeout"),
        Some(_) => Some("child"),
        None => message.strip_prefix("planned "),
    }
}

fn class_of(kind: &str) -> &str {
    if kind == "expired" { "declined" } else { kind }
}

struct Attempt {
    job: Context,
    client: Client,
    program: Program,
    is_declined_final: bool,
    cursors: Mutex<BTreeMap<String, Cursor<u32>>>,
    errors: Mutex<Vec<Failure>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a handler has panicked")
}

impl Attempt {
    fn count(&self, event: &str) -> io::Result<usize> {
        Ok(fs::read_to_string(&self.program.journal)?.lines().filter(|it| *it == event).count())
    }

    fn record(&self, event: &str) -> io::Result<()> {
        let mut journal = File::options().append(true).open(&self.program.journal)?;
        journal.write_all(format!("{event}\n").as_bytes())
    }

    fn effect(&self, name: &str) -> Result<(), Failure> {
        let failed = format!("{name}!");
        let kind = match self.program.fails.get(name) {
            Some(Fails { times: None, kind }) if self.count(RETRIED)? == 0 => kind,
            Some(Fails { times: Some(times), kind }) if self.count(&failed)? < *times => kind,
            _ => return Ok(self.record(name)?),
        };
        self.record(&failed)?;
        let message = format!("planned {kind}");
        let is_final = kind == "final" || self.is_declined_final && kind == "declined";
        Err(if is_final { Failure::final_(message) } else { Failure::new(message) })
    }

    async fn step(&self, name: &str, body: &[Op], fallback: Option<&[Op]>) -> Flow {
        let work = || async {
            let result = self.run(body, None).await;
            if fallback.is_some() { Ok(result.is_ok()) } else { result.map(|_| true) }
        };
        let has_succeeded = self.job.step(name, work).await?;
        self.run(fallback.filter(|_| !has_succeeded).unwrap_or_default(), None).await
    }

    async fn try_(&self, op: &Try, caught: Option<&Failure>) -> Flow {
        let is_caught = |kind| op.catch.iter().any(|each| each == class_of(kind));
        let result = match &self.run(&op.body, caught).await {
            Ok(false) => self.run(&op.otherwise, caught).await,
            Err(failure) if kind_of(failure).is_some_and(is_caught) => {
                lock(&self.errors).push(failure.clone());
                self.run(&op.handler, Some(failure)).await
            }
            other => other.clone(),
        };
        self.run(&op.cleanup, caught).await?;
        result
    }

    fn raised(&self, how: &str, counts: bool, caught: Option<&Failure>) -> Failure {
        let retry = Failure::retry_after(Duration::from_millis(SHORT_MS), "the program must wait");
        let retry = if counts { retry.counts() } else { retry };
        match how {
            "rethrow" => caught.expect("only a handler rethrows").clone(),
            "error" => Failure::new("the program has failed"),
            "final" => Failure::final_("the program has given up"),
            "retry" => retry,
            _ => lock(&self.errors).iter().fold(retry, Failure::caused_by),
        }
    }

    async fn wait(&self, name: &str, ms: u64, signal: Option<&str>) -> Result<(), Failure> {
        LAST_WAIT_MS.store(ms, Ordering::Relaxed);
        let timeout = Duration::from_millis(ms);
        let value: Option<bool> = match signal {
            Some(signal) => self.job.wait_for_next(name, signal, timeout).await?,
            None => self.job.wait_for(name, timeout).await?,
        };
        value.map(drop).ok_or_else(|| Failure::final_("planned timeout"))
    }

    async fn call(&self, name: &str, ops: &[Vec<Op>], is_array: bool, ms: u64) -> Flow {
        let child =
            |ops: &Vec<Op>| REPLAY.job(&Program { ops: ops.clone(), ..self.program.clone() });
        let mut children = ops.iter().map(child).collect::<Result<Vec<Job>, _>>()?;
        let (job, timeout) = (&self.job, Duration::from_millis(ms));
        if is_array {
            job.call_all::<()>(&self.client, name, children, timeout).await??;
        } else {
            job.call::<()>(&self.client, name, children.remove(0), timeout).await??;
        }
        Ok(false)
    }

    async fn save(&self, name: &str, value: Option<u32>) -> Result<(), Failure> {
        let mut cursor = lock(&self.cursors).remove(name).expect("the cursor is open");
        cursor.save(value.unwrap_or(cursor.value() + 1)).await?;
        lock(&self.cursors).insert(name.into(), cursor);
        Ok(())
    }

    fn holds(&self, test: &str, name: &str, least: u32, caught: Option<&Failure>) -> Flow {
        Ok(match test {
            "seen" => self.count(name)? + self.count(&format!("{name}!"))? > 0,
            "attempt" => self.job.attempt() >= least,
            "cursor" => lock(&self.cursors).get(name).is_some_and(|it| *it.value() >= least),
            "caught" => !lock(&self.errors).is_empty(),
            _ => caught.and_then(kind_of) == Some(name),
        })
    }

    async fn parallel(&self, how: &str, branches: &[Vec<Op>], limit: usize) -> Flow {
        let branches: Vec<_> = branches.iter().map(|ops| self.run(ops, None)).collect();
        let results = match how {
            "race" => vec![select_all(branches).await.0],
            "pool" => stream::iter(branches).buffer_unordered(limit).collect().await,
            _ => join_all(branches).await,
        };
        results.into_iter().try_fold(false, |has_left, result| Ok(result? || has_left))
    }

    async fn apply(&self, op: &Op, caught: Option<&Failure>) -> Flow {
        match op {
            Op::Do { name } => self.effect(name)?,
            Op::Pause { ms } => tokio::time::sleep(Duration::from_millis(*ms)).await,
            Op::Crash { name } => {
                if self.count(name)? == 0 {
                    self.record(name)?;
                    future::pending::<()>().await;
                }
            }
            Op::Step { name, body, fallback } => {
                return self.step(name, body, fallback.as_deref()).await;
            }
            Op::Try(op) => return self.try_(op, caught).await,
            Op::Raise { how, counts } => return Err(self.raised(how, *counts, caught)),
            Op::Wait { name, ms, signal } => self.wait(name, *ms, signal.as_deref()).await?,
            Op::Sleep { name, ms } => {
                LAST_WAIT_MS.store(*ms, Ordering::Relaxed);
                self.job.sleep(name, Duration::from_millis(*ms)).await?;
            }
            Op::Send { name } => {
                self.client.send(self.job.id(), name, &true).await?;
            }
            Op::Call { name, branches, is_array, ms } => {
                return self.call(name, branches, *is_array, *ms).await;
            }
            Op::Cursor { name } => {
                let cursor = self.job.cursor(name, 0).await?;
                lock(&self.cursors).insert(name.clone(), cursor);
            }
            Op::Save { name, value } => self.save(name, *value).await?,
            Op::If { test, name, least, body, otherwise } => {
                let ops = if self.holds(test, name, *least, caught)? { body } else { otherwise };
                return self.run(ops, caught).await;
            }
            Op::Block { body } => {
                self.run(body, caught).await?;
            }
            Op::Break => return Ok(true),
            Op::Parallel { how, branches, limit } => {
                return self.parallel(how, branches, *limit).await;
            }
        }
        Ok(false)
    }

    fn run<'a>(&'a self, ops: &'a [Op], caught: Option<&'a Failure>) -> BoxFuture<'a, Flow> {
        Box::pin(async move {
            for op in ops {
                if self.apply(op, caught).await? {
                    return Ok(true);
                }
            }
            Ok(false)
        })
    }
}

async fn interpret(
    job: Context,
    client: Client,
    program: Program,
    is_declined_final: bool,
) -> Result<(), Failure> {
    let (cursors, errors) = Default::default();
    let attempt = Attempt { job, client, program, is_declined_final, cursors, errors };
    attempt.run(&attempt.program.ops, None).await.map(drop)
}

async fn work(client: &Client, slots: u32, grace: Duration) -> Fallible<()> {
    let mut worker = Worker::new(client).slots(slots).grace(grace);
    let is_async = env::var("PROGRAM_TASK_KIND").is_ok_and(|kind| kind == "async");
    for (task, is_declined_final) in [(REPLAY, false), (REPLAY_FINAL_ON, true)] {
        let (client, runtime) = (client.clone(), Handle::current());
        let handler = move |job, it| interpret(job, client.clone(), it, is_declined_final);
        worker = match is_async {
            true => worker.register(task, handler),
            false => {
                worker.register_blocking(task, move |job, it| runtime.block_on(handler(job, it)))
            }
        };
    }
    worker.run(future::pending::<()>()).await?;
    Ok(())
}

#[derive(Deserialize)]
#[serde(tag = "method", rename_all = "lowercase")]
enum Request {
    Submit { task: String, argument: Program, retries: u32 },
    State,
    Send { signal: String },
    Retry { redo: Option<String> },
}

/// A job in a unit test.
struct TestJob {
    attempt: TestAttempt,
    program: Program,
    is_declined_final: bool,
    /// `None` until the attempt has run.
    result: Option<Result<(), Failure>>,
}

impl TestJob {
    fn with_attempt(
        self,
        next: impl FnOnce(TestAttempt) -> Fallible<TestAttempt>,
    ) -> Fallible<Self> {
        Ok(Self { attempt: next(self.attempt)?, result: None, ..self })
    }

    fn resume(self, change: impl FnOnce(TestAttempt) -> TestAttempt) -> Fallible<Self> {
        let number = self.attempt.context().attempt() + 1;
        self.with_attempt(|it| Ok(change(it).attempt(number)))
    }

    /// Runs the next attempt, unless the job has ended or needs an answer.
    async fn advance(mut self, client: &Client) -> Fallible<Self> {
        let needs_answer =
            self.attempt.waiting_for().is_some() && LAST_WAIT_MS.load(Ordering::Relaxed) > SHORT_MS;
        if self.result.is_some() && self.status() == "pending" && !needs_answer {
            self = self.resume(|it| it)?;
        }
        if self.result.is_none() {
            let (program, is_final) = (self.program.clone(), self.is_declined_final);
            let handler = |job| interpret(job, client.clone(), program, is_final);
            self.result = Some(self.attempt.run(handler).await);
        }
        Ok(self)
    }

    fn status(&self) -> &str {
        match self.result {
            Some(Ok(())) => "completed",
            _ if self.attempt.has_failed() => "failed",
            _ => "pending",
        }
    }

    fn state(&self) -> Value {
        let error = self.result.as_ref().and_then(|it| it.as_ref().err()).map(Failure::message);
        let (status, waiting_for) = (self.status(), self.attempt.waiting_for());
        let is_idle = status != "pending";
        json!({ "status": status, "error": error, "waiting_for": waiting_for, "is_idle": is_idle })
    }
}

async fn respond(client: &Client, job: Option<TestJob>, request: Request) -> Fallible<TestJob> {
    let job = job.ok_or("there is no job");
    match request {
        Request::Submit { task, argument, retries } => {
            let attempt = TestAttempt::new(REPLAY.job(&argument)?.retries(retries))?;
            let is_declined_final = task != "replay";
            Ok(TestJob { attempt, program: argument, is_declined_final, result: None })
        }
        Request::State => job?.advance(client).await,
        Request::Send { signal } => job?.resume(|it| it.signal(&signal, &true)),
        Request::Retry { redo: Some(name) } => job?.with_attempt(|it| Ok(it.redo(&[&name])?)),
        Request::Retry { redo: None } => job?.with_attempt(|it| Ok(it.retry())),
    }
}

async fn serve(client: &Client) -> Fallible<()> {
    let mut job = None;
    for line in io::stdin().lines() {
        let response = match respond(client, job.take(), serde_json::from_str(&line?)?).await {
            Ok(next) => json!({ "result": job.insert(next).state() }),
            Err(error) => json!({ "refusal": error.to_string() }),
        };
        writeln!(io::stdout(), "{response}")?;
    }
    Ok(())
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Fallible<()> {
    let client = Client::from_env()?;
    match env::args().skip(1).collect::<Vec<_>>().as_slice() {
        [slots, ms] => work(&client, slots.parse()?, Duration::from_millis(ms.parse()?)).await,
        _ => serve(&client).await,
    }
}

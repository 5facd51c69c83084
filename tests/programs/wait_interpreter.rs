//! Interprets the programs of `wait_generator.py`. It must compile with the newest release.

use std::fs::{self, File};
use std::io::Write;
use std::time::Duration;

use futures::future::BoxFuture;
use raftq::{Context, Failure, Task, Worker};
use serde::Deserialize;
use tokio::runtime::Handle;

const DAY: Duration = Duration::from_secs(86_400);

#[derive(Deserialize)]
struct Program {
    name: String,
    ops: Vec<Op>,
    hangs_at: usize,
}

#[derive(Deserialize)]
#[serde(tag = "op", rename_all = "lowercase")]
enum Op {
    Step { name: String, fails: usize },
    Try { name: String, fails: usize, inside: bool, rethrows: bool, ops: Vec<Self> },
    Wait { name: String },
    Sleep { name: String },
    Loop { name: String, rounds: Vec<Vec<Self>> },
}

struct Attempt {
    job: Context,
    path: String,
    hangs_at: usize,
}

impl Attempt {
    /// Returns how often the job has recorded this line.
    async fn record(&self, line: String) -> Result<usize, Failure> {
        File::options().append(true).open(&self.path)?.write_all(format!("{line}\n").as_bytes())?;
        let events = fs::read_to_string(&self.path)?;
        if events.lines().count() == self.hangs_at {
            std::future::pending::<()>().await;
        }
        Ok(events.lines().filter(|each| *each == line).count())
    }

    async fn step(&self, name: &str, fails: usize, inside: bool) -> Result<bool, Failure> {
        let work = || async {
            let succeeds = self.record(format!("call {name}")).await? > fails;
            if succeeds || inside { Ok(succeeds) } else { Err(Failure::new("planned")) }
        };
        let succeeded = self.job.step(name, work).await?;
        self.record(format!("saved {name}")).await?;
        Ok(succeeded)
    }

    async fn run_op(&self, op: &Op, values: &mut Vec<String>) -> Result<(), Failure> {
        match op {
            Op::Step { name, fails } => {
                self.step(name, *fails, false).await?;
            }
            Op::Try { name, fails, inside, rethrows, ops } => {
                let outcome = self.step(name, *fails, *inside).await;
                if !matches!(outcome, Ok(true)) {
                    values.extend(self.run(ops).await?);
                }
                if *rethrows {
                    outcome?;
                }
            }
            Op::Wait { name } => {
                let value: String = self.job.wait_for(name, DAY).await?.unwrap_or_default();
                self.record(format!("got {name} {value}")).await?;
                values.push(value);
            }
            Op::Sleep { name } => {
                self.job.sleep(name, DAY).await?;
                self.record(format!("got {name} {name}")).await?;
            }
            Op::Loop { name, rounds } => {
                let mut cursor = self.job.cursor(name, 0_usize).await?;
                while let Some(ops) = rounds.get(*cursor.value()) {
                    self.run(ops).await?;
                    cursor.save(cursor.value() + 1).await?;
                }
            }
        }
        Ok(())
    }

    fn run<'a>(&'a self, ops: &'a [Op]) -> BoxFuture<'a, Result<Vec<String>, Failure>> {
        Box::pin(async move {
            let mut values = Vec::new();
            for op in ops {
                self.run_op(op, &mut values).await?;
            }
            Ok(values)
        })
    }
}

async fn interpret(job: Context, program: Program) -> Result<Vec<String>, Failure> {
    let path = format!("{}.events", program.name);
    let attempt = Attempt { job, path, hangs_at: program.hangs_at };
    let result = attempt.run(&program.ops).await;
    attempt.record("exit".into()).await?;
    result
}

pub(crate) fn register(worker: Worker, is_async: bool) -> Worker {
    let (task, runtime) = (Task::new("interpret_waits").queue("programs"), Handle::current());
    match is_async {
        true => worker.register(task, interpret),
        false => worker
            .register_blocking(task, move |job, program| runtime.block_on(interpret(job, program))),
    }
}

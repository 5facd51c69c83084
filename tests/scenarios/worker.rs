//! The tasks of the scenarios, in Rust, and their worker. `scenarios.py` specifies them.

mod calls;

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};
use std::{env, process, thread};

use futures::TryFutureExt;
use raftq::{Client, Context, Cursor, Failure, Task, Worker};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};

#[derive(Deserialize)]
struct Hold {
    name: String,
    obeys: bool,
}

#[derive(Deserialize)]
struct Fail {
    url: String,
}

#[derive(Deserialize)]
struct Quotes {
    count: usize,
}

#[derive(Deserialize)]
struct Steps {
    name: String,
    count: u32,
    pause_ms: u64,
    hold_at: Option<u32>,
}

#[derive(Deserialize)]
struct Phases {
    name: String,
    shape: Shape,
    cleanup_ms: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Shape {
    Outside,
    Inside,
    Commit,
    Next,
    Nested,
    Parallel,
}

#[derive(Deserialize)]
struct Waits {
    name: String,
    actions: Vec<String>,
    ms: u64,
}

#[derive(Deserialize)]
struct Misuse {
    bytes: usize,
}

#[derive(Deserialize)]
struct Order<S> {
    speed: S,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
enum OldSpeed {
    Standard,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
enum NewSpeed {
    Standard,
    Express,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot charge")]
struct ChargeError(#[source] io::Error);

fn record(name: &str, event: &str) -> io::Result<()> {
    let mut file = File::options().create(true).append(true).open(format!("{name}.events"))?;
    file.write_all(format!("{event}\n").as_bytes())
}

fn hold(job: Context, Hold { name, obeys }: Hold) -> Result<u32, Failure> {
    record(&name, "start")?;
    let mut is_notified = false;
    while !Path::new(&format!("{name}.release")).exists() {
        if job.is_abandoned() && !is_notified {
            is_notified = true;
            record(&name, "notified")?;
            if obeys {
                thread::sleep(Duration::from_millis(50));
                break;
            }
        }
        thread::sleep(Duration::from_millis(20));
    }
    record(&name, "end")?;
    Ok(process::id())
}

fn fail(_: Context, Fail { url }: Fail) -> Result<(), Failure> {
    Err(ChargeError(io::Error::other(format!("no route to {url}"))).into())
}

fn crash(_: Context, (): ()) -> Result<(), Failure> {
    process::exit(70)
}

fn quotes(_: Context, Quotes { count }: Quotes) -> Result<String, Failure> {
    Ok("\"".repeat(count))
}

async fn steps(job: Context, task: Steps) -> Result<Vec<String>, Failure> {
    let work = async |number| -> io::Result<String> {
        record(&task.name, &format!("run:{number}:{}", job.fence()))?;
        job.log(format!("in step {number}"));
        tokio::time::sleep(Duration::from_millis(task.pause_ms)).await;
        while task.hold_at == Some(number) && !Path::new(&format!("{}.release", task.name)).exists()
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(format!("{number}:{}", job.fence()))
    };
    let mut starts = job.cursor("starts", 0_u32).await?;
    starts.save(starts.value() + 1).await?;
    let mut values = Vec::new();
    for number in 0..task.count {
        values.push(job.step(&number.to_string(), || work(number)).await?);
    }
    Ok(values)
}

/// The actions of the task `phases`.
struct Actions<'a> {
    job: &'a Context,
    name: &'a str,
}

impl Actions<'_> {
    fn note(&self, event: &str) -> Result<(), Failure> {
        Ok(record(self.name, &format!("{event}@{}", UNIX_EPOCH.elapsed()?.as_millis()))?)
    }

    async fn pause(&self) -> Result<(), Failure> {
        tokio::time::sleep(Duration::from_millis(20)).await;
        if self.job.is_abandoned() { Err(Failure::new("aborted")) } else { Ok(()) }
    }

    async fn hang(&self) -> Result<(), Failure> {
        self.note("hang")?;
        loop {
            self.pause().await?;
        }
    }

    async fn wait(&self) -> Result<(), Failure> {
        self.note("wait")?;
        while !Path::new(&format!("{}.release", self.name)).exists() {
            self.pause().await?;
        }
        Ok(())
    }

    async fn commit(&self) -> Result<(), Failure> {
        tokio::time::sleep(Duration::from_millis(280)).await;
        self.pause().await?;
        self.note("commit")
    }

    async fn save(&self, cursor: &mut Cursor<u32>) -> Result<(), Failure> {
        cursor.save(cursor.value() + 1).await?;
        self.note("save")
    }

    async fn step(
        &self,
        name: &str,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let work = || async {
            self.note(&format!("run:{name}"))?;
            work.await
        };
        self.job.step(name, work).await
    }

    async fn run(&self, shape: Shape) -> Result<(), Failure> {
        let mut saves = self.job.cursor("saves", 0).await?;
        match shape {
            Shape::Outside => self.hang().await,
            Shape::Inside => self.step("a", self.hang()).await,
            Shape::Commit => {
                self.step("a", self.wait()).await?;
                self.commit().await
            }
            Shape::Next => {
                self.step("a", self.wait()).await?;
                self.commit().await?;
                self.step("b", self.commit()).await
            }
            Shape::Nested => {
                let outer = async {
                    self.wait().await?;
                    self.step("b", self.commit()).await?;
                    self.save(&mut saves).await
                };
                self.step("a", outer).await?;
                self.save(&mut saves).await?;
                self.hang().await
            }
            Shape::Parallel => {
                let first = async {
                    self.step("a", self.wait().and_then(|()| self.commit())).await?;
                    self.commit().await
                };
                let second = self.wait().and_then(|()| self.step("b", self.commit()));
                let (first, second) = tokio::join!(first, second);
                first.and(second)
            }
        }
    }
}

/// This handler blocks, because an abort would drop an async one before its cleanup.
fn phases(job: Context, Phases { name, shape, cleanup_ms }: Phases) -> Result<(), Failure> {
    let actions = Actions { job: &job, name: &name };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    let result = runtime.block_on(actions.run(shape));
    if result.is_err() {
        actions.note("abort")?;
        for _ in 0..cleanup_ms / 100 {
            actions.note("cleaning")?;
            thread::sleep(Duration::from_millis(100));
        }
        actions.note("cleaned")?;
    }
    result
}

impl Waits {
    fn has_file(&self, extension: &str) -> bool {
        Path::new(&format!("{}.{extension}", self.name)).exists()
    }

    async fn hold(&self) -> io::Result<()> {
        record(&self.name, "hold")?;
        while !self.has_file("release") {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    async fn step(&self, job: &Context, label: &str) -> Result<(), Failure> {
        job.step(label, || async { record(&self.name, &format!("run:{label}")) }).await
    }

    async fn need(&self, job: &Context, label: &str) -> Result<String, Failure> {
        let value = job.wait_for(label, Duration::from_millis(self.ms)).await?;
        value.ok_or_else(|| Failure::final_(format!("the wait for {label:?} timed out")))
    }

    async fn charge(&self, label: &str) -> Result<(), Failure> {
        let event = format!("run:{label}");
        let events = fs::read_to_string(format!("{}.events", self.name))?;
        record(&self.name, &event)?;
        let succeeds = events.lines().any(|line| line == event) && !label.starts_with("down");
        if succeeds { Ok(()) } else { Err(Failure::new("declined")) }
    }

    async fn ask(&self, job: &Context, label: &str) -> Result<Option<String>, Failure> {
        let (not_started, started) = futures::channel::oneshot::channel::<()>();
        let slow = job.step("slow", || async move {
            drop(not_started);
            self.hold().await?;
            self.charge("slow").await
        });
        let wait = async {
            let (Ok(()) | Err(_)) = started.await;
            match label {
                "nap" => job.sleep(label, Duration::from_millis(self.ms)).await.map(|()| None),
                _ => self.need(job, label).await.map(Some),
            }
        };
        let (slow, value) = tokio::join!(slow, wait);
        slow.and(value)
    }

    async fn need_beside_step(&self, job: &Context, label: &str) -> Result<String, Failure> {
        let (not_started, started) = futures::channel::oneshot::channel::<()>();
        let slow = job.step("slow", || async move {
            drop(not_started);
            self.hold().await?;
            if self.has_file("fail") { Err(Failure::final_("slow failed")) } else { Ok(()) }
        });
        let need = async {
            let (Ok(()) | Err(_)) = started.await;
            self.need(job, label).await
        };
        let (slow, value) = tokio::join!(slow, need);
        slow.and(value)
    }

    fn check_released(&self) -> Result<(), Failure> {
        if self.has_file("release") { Ok(()) } else { Err(Failure::new("not released")) }
    }

    fn trip(&self, start: usize) -> Result<(), Failure> {
        let events = fs::read_to_string(format!("{}.events", self.name))?;
        let starts = events.lines().filter(|line| *line == "start").count();
        if starts == start { Err(Failure::new("tripped")) } else { Ok(()) }
    }

    async fn bill(&self, label: &str) -> Result<(), Failure> {
        record(&self.name, &format!("run:{label}"))?;
        self.check_released()
    }

    async fn deny(&self, label: &str) -> Result<(), Failure> {
        self.bill(label).await.map_err(|_refusal| Failure::final_("not released"))
    }

    async fn work(&self, label: &str) -> io::Result<()> {
        record(&self.name, &format!("run:{label}"))?;
        self.hold().await
    }

    async fn call(&self, job: &Context, label: &str) -> Result<Vec<String>, Failure> {
        Ok(calls::call(job, &self.name, label, Duration::from_millis(self.ms)).await??)
    }

    async fn run(&self, job: &Context) -> Result<Vec<String>, Failure> {
        let (mut values, limit) = (Vec::new(), Duration::from_millis(self.ms));
        let deployed = fs::read_to_string(format!("{}.actions", self.name));
        for action in deployed.unwrap_or_else(|_| self.actions.join(" ")).split_whitespace() {
            let (verb, label) = action.split_once(':').unwrap_or((action, ""));
            match verb {
                "step" => self.step(job, label).await?,
                "hold" => self.hold().await?,
                "fail" => self.check_released()?,
                "trip" => self.trip(label.parse()?)?,
                "bill" => job.step(label, || self.bill(label)).await?,
                "deny" => job.step(label, || self.deny(label)).await?,
                "work" => job.step(label, || self.work(label)).await?,
                "say" => values.push(label.into()),
                "big" => values.push("x".repeat(label.parse()?)),
                "sleep" => job.sleep(label, limit).await?,
                "wait" => {
                    values.push(job.wait_for(label, limit).await?.unwrap_or("timeout".to_owned()))
                }
                "need" => values.push(self.need(job, label).await?),
                "catch" | "call-catch" => {
                    let outcome = match verb {
                        "catch" => self.need(job, label).await.map(|value| vec![value]),
                        _ => self.call(job, label).await,
                    };
                    let Ok(value) = outcome else {
                        self.hold().await?;
                        let _ignored = self.step(job, "undo").await;
                        return Ok(vec!["caught".into()]);
                    };
                    values.extend(value);
                }
                "round" | "peek" => {
                    let limit = if verb == "round" { limit } else { Duration::ZERO };
                    let value = job.wait_for_next(label, "message", limit).await?;
                    values.push(value.unwrap_or("timeout".to_owned()));
                }
                "try" => {
                    if job.step(label, || self.charge(label)).await.is_ok() {
                        return Ok(vec![label.into()]);
                    }
                }
                "decide" => {
                    let decide = || async { Ok::<_, Failure>(self.charge(label).await.is_ok()) };
                    job.step(label, decide).await?;
                }
                "ask" => values.extend(self.ask(job, label).await?),
                "inside" => values.push(job.step("outer", || self.need(job, label)).await?),
                "both" => {
                    let (first, second) =
                        tokio::join!(self.need(job, label), self.need(job, "other"));
                    values.extend([first?, second?]);
                }
                "beside" => values.push(self.need_beside_step(job, label).await?),
                "call" => values.extend(self.call(job, label).await?),
                "settle" => values.extend(calls::settle(job, &self.name, label, limit).await?),
                "rescue" => match calls::call(job, &self.name, label, limit).await? {
                    Ok(results) => values.extend(results),
                    Err(error) => values.push(calls::handle(&self.name, &error)?.into()),
                },
                "call-inside" => values.extend(job.step("outer", || self.call(job, label)).await?),
                "call-both" => {
                    let (first, second) =
                        tokio::join!(self.call(job, label), self.call(job, "other"));
                    values.extend([first?, second?].concat());
                }
                _ => return Err(Failure::final_(format!("unknown action {action}"))),
            }
        }
        Ok(values)
    }
}

impl Drop for Waits {
    fn drop(&mut self) {
        record(&self.name, "finally").expect("the events can be written");
    }
}

async fn waits(job: Context, task: Waits) -> Result<Vec<String>, Failure> {
    let mut ids = File::options().create(true).append(true).open(format!("{}.ids", task.name))?;
    ids.write_all(format!("{}\n", job.id()).as_bytes())?;
    record(&task.name, "start")?;
    job.log("started");
    task.run(&job).await
}

/// The example of `docs/waits.md`. `wait_examples.py` checks that the lines are the same.
async fn example(job: Context, (): ()) -> Result<(Option<bool>, Option<String>), Failure> {
    let (client, id, event_id) = (Client::from_env()?, job.id(), "event-1");
    let day = Duration::from_secs(86_400);
    client.send(id, "approval", &true).await?;
    client.send_with_key(id, "message", "hello", event_id).await?;
    job.sleep("cool-off", day).await?;
    let ok: Option<bool> = job.wait_for("approval", 3 * day).await?;
    let text: Option<String> = job.wait_for_next("turn-0", "message", day).await?;
    Ok((ok, text))
}

async fn misuse(job: Context, Misuse { bytes }: Misuse) -> Result<(), Failure> {
    for _ in 0..2 {
        job.step("twice", || async { Ok::<_, Failure>("x".repeat(bytes)) }).await?;
    }
    Ok(())
}

async fn ship<S>(_: Context, order: Order<S>) -> Result<S, Failure> {
    Ok(order.speed)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    env_logger::Builder::new().filter_level(log::LevelFilter::Warn).init();
    let grace =
        env::args().nth(1).ok_or("usage: scenario_worker GRACE_SECONDS [--slots N]")?.parse()?;
    let client = Client::from_env()?;
    let worker = Worker::new(calls::CLIENT.get_or_init(|| client))
        .grace(Duration::from_secs(grace))
        .register_blocking(Task::new("hold"), hold)
        .register_blocking(Task::new("fail"), fail)
        .register_blocking(Task::new("crash"), crash)
        .register_blocking(Task::new("quotes"), quotes)
        .register_blocking(Task::new("phases"), phases)
        .register(Task::new("steps"), steps)
        .register(Task::new("waits"), waits)
        .register(Task::new("example"), example)
        .register(Task::new("misuse"), misuse);
    let worker = match env::var("SCENARIO_VERSION")? == "new" {
        true => worker
            .register(Task::new("ship"), ship::<NewSpeed>)
            .register(Task::new("added"), async |_, ()| Ok("added")),
        false => worker.register(Task::new("ship"), ship::<OldSpeed>),
    };
    let worker = match env::args().nth(3) {
        Some(slots) => worker.slots(slots.parse()?),
        None => worker,
    };
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let stop = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    worker.run(stop).await?;
    Ok(())
}

//! How a Rust attempt with steps ends: after a failure, a timeout, a wait or a shutdown.

use std::future::{Future, pending};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_std::task::block_on;
use futures::channel::oneshot;
use futures::{FutureExt, try_join};
use raftq::{Client, Code, Context, Failure, Job, JobId, JobView, Status, StopReport, Worker};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::fan_in::start;
use crate::support::harness::WAIT_TIMEOUT;

const HOUR: Duration = Duration::from_secs(3600);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const POLLS_MAX: u128 = WAIT_TIMEOUT.as_millis() / POLL_INTERVAL.as_millis();

/// The effects of the handlers, and the signals of the test.
#[derive(Clone, Default)]
struct Events(Arc<Mutex<Vec<String>>>);

impl Events {
    fn add(&self, event: &str) {
        self.0.lock().unwrap().push(event.into());
    }

    /// Returns the events that start with a letter, in alphabetical order.
    fn effects(&self) -> Vec<String> {
        let mut events = self.0.lock().unwrap().clone();
        events.retain(|it| !it.starts_with('!'));
        events.sort();
        events
    }

    async fn until(&self, event: &str) {
        for _ in 0..POLLS_MAX {
            if self.0.lock().unwrap().iter().any(|it| it == event) {
                return;
            }
            async_std::task::sleep(POLL_INTERVAL).await;
        }
        panic!("timed out waiting for {event}");
    }

    /// Runs a step that records its name, and then waits for the event `gate`.
    async fn step(&self, job: &Context, name: String, gate: &str) -> Result<(), Failure> {
        let work = || async {
            self.add(&name);
            self.until(gate).await;
            Ok::<_, Failure>(())
        };
        job.step(&name, work).await
    }
}

async fn until(what: &str, is_true: impl AsyncFn() -> bool) {
    for _ in 0..POLLS_MAX {
        if is_true().await {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
    panic!("timed out waiting for: {what}");
}

fn job(name: &str) -> Job {
    Job::json("q", &name).unwrap().lease(HOUR).backoff(Duration::ZERO, Duration::ZERO)
}

async fn submit(client: &Client, job: Job) -> JobId {
    client.submit(job).await.unwrap().id
}

async fn finished(client: &Client, id: JobId) -> JobView {
    client.wait(&[id], Some(WAIT_TIMEOUT)).await.unwrap().remove(0).unwrap()
}

async fn saved(client: &Client, id: JobId) -> Vec<String> {
    client.checkpoints(id).await.unwrap().into_iter().map(|it| it.name).collect()
}

fn worker<F>(client: &Client, events: &Events, handler: fn(Context, String, Events) -> F) -> Worker
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let (events, blocking_events) = (events.clone(), events.clone());
    Worker::new(client)
        .slots(16)
        .json("q", move |job, name| handler(job, name, events.clone()))
        .json_blocking("blocking", move |job, name| {
            block_on(handler(job, name, blocking_events.clone()))
        })
}

struct Running(oneshot::Sender<()>, JoinHandle<Result<StopReport, raftq::Error>>);

impl Running {
    fn start(worker: Worker) -> Self {
        let (stop, stopped) = oneshot::channel();
        Self(stop, tokio::spawn(worker.run(stopped.map(drop))))
    }

    /// Starts a shutdown, runs `meanwhile` once `first` is requeued, and waits for the end.
    async fn stop(self, client: &Client, first: JobId, meanwhile: impl Future<Output = ()>) {
        self.0.send(()).unwrap();
        let status = async || client.get(first).await.unwrap().status;
        until("a job is requeued", async || status().await == Status::Pending).await;
        meanwhile.await;
        timeout(WAIT_TIMEOUT, self.1).await.unwrap().unwrap().unwrap();
    }
}

/// Records an event when it is dropped.
struct Cleanup(Events, String);

impl Drop for Cleanup {
    fn drop(&mut self) {
        self.0.add(&self.1);
    }
}

async fn deployed(job: Context, name: String, events: Events) -> Result<(), Failure> {
    let _cleanup = Cleanup(events.clone(), format!("!cleaned {name}"));
    let (job, events) = (&job, &events);
    let step = |number: u8, gate: &'static str| events.step(job, format!("{name}{number}"), gate);
    match name.as_str() {
        "nested" => {
            job.step("outer", || async { step(1, "!go").await.and(step(2, "!go").await) }).await?;
            step(3, "!go").await
        }
        "spawned" => {
            let (own_job, own_events) = (job.clone(), events.clone());
            let inner = async move {
                own_events.step(&own_job, "spawned1".into(), "!go").await?;
                own_events.step(&own_job, "spawned2".into(), "!go").await
            };
            job.step("outer", || async_std::task::spawn(inner)).await?;
            step(3, "!go").await
        }
        "parallel" => {
            let fast = async { step(2, "!go").await.and(step(3, "!go").await) };
            try_join!(step(1, "!slow"), fast).map(drop)
        }
        "last" => {
            step(1, "!go").await?;
            // This stands for a commit, which outlasts the abort of another job.
            events.until("!slow").await;
            Ok(())
        }
        "impatient" => {
            step(1, "!go").await?;
            step(2, "!go").now_or_never().unwrap_or(Ok(()))
        }
        "stepless" => {
            let _open = job.cursor("unsaved", 0).await?;
            events.add("!stepless");
            pending().await
        }
        _ => {
            step(1, "!go").await?;
            if step(2, "!go").await.is_err() && !job.is_abandoned() {
                events.add("fallback");
            }
            Ok(())
        }
    }
}

#[tokio::test]
async fn stopping_worker_lets_jobs_finish_within_the_grace_period() {
    let ((_cluster, client), events) = (start("rust-grace"), Events::default());
    let worker = worker(&client, &events, |job, name, events| async move {
        let mut cursor = job.cursor("next", 0).await?;
        for number in 0..10 {
            events.step(&job, format!("{name}{number}"), "!go").await?;
            cursor.save(number).await?;
        }
        Ok(())
    });
    let Running(stop, stopped) = Running::start(worker.grace(HOUR));
    let ids = [submit(&client, job("a")).await, submit(&client, job("b").queue("blocking")).await];
    until("both jobs run", async || events.effects().len() == 2).await;
    stop.send(()).unwrap();
    events.add("!go");
    timeout(WAIT_TIMEOUT, stopped).await.unwrap().unwrap().unwrap();
    for id in ids {
        assert_eq!(client.get(id).await.unwrap().status, Status::Completed);
    }
    assert_eq!(events.effects().len(), 20);
}

#[tokio::test]
async fn only_running_and_nested_steps_finish_after_the_grace_period() {
    let ((_cluster, client), events) = (start("rust-deploy"), Events::default());
    let running = Running::start(worker(&client, &events, deployed).grace(Duration::ZERO));
    let names = ["parallel", "async", "blocking", "nested", "spawned", "last", "impatient"];
    let mut ids = Vec::new();
    for name in names {
        let queue = if name == "blocking" { name } else { "q" };
        ids.push(submit(&client, job(name).queue(queue).kill_after(HOUR)).await);
    }
    until("all jobs run", async || events.effects().len() == 8).await;
    let stepless = submit(&client, job("stepless").kill_after(HOUR)).await;
    events.until("!stepless").await;
    let open_gates = async {
        events.add("!go");
        until("a fast step is saved", async || saved(&client, ids[0]).await == ["parallel2"]).await;
        events.until("!cleaned async").await;
        events.add("!slow");
    };
    running.stop(&client, stepless, open_gates).await;
    let first =
        "async1 blocking1 impatient1 last1 nested1 nested2 parallel1 parallel2 spawned1 spawned2";
    assert_eq!(events.effects().join(" "), first);
    for (name, id) in names.into_iter().zip(&ids) {
        events.until(&format!("!cleaned {name}")).await;
        let expected = if name == "last" { Status::Completed } else { Status::Pending };
        assert_eq!(client.get(*id).await.unwrap().status, expected, "{name}");
    }

    // The impatient job would not wait for its step in the next attempt either.
    client.cancel(&[ids.pop().unwrap()]).await.unwrap();
    let _running = Running::start(worker(&client, &events, deployed));
    for id in ids {
        assert_eq!(finished(&client, id).await.status, Status::Completed);
    }
    let mut rest = events.effects();
    first.split(' ').for_each(|it| drop(rest.remove(rest.binary_search(&it.into()).unwrap())));
    assert_eq!(rest, ["async2", "blocking2", "nested3", "parallel3", "spawned3"]);
}

/// Runs a step in a spawned task. The step returns early once the handler has been dropped, or
/// has learned that it is abandoned.
async fn cut_short(job: Context, name: String, events: Events) -> Result<(), Failure> {
    let (own_job, flag) = (job.clone(), format!("!stop {name}"));
    let _cleanup = Cleanup(events.clone(), flag.clone());
    let is_blocking = name == "blocking";
    async_std::task::spawn(async move {
        let result = events.step(&own_job, name.clone(), &flag).await;
        events.add(&format!("!{name} saved: {}", result.is_ok()));
    });
    if is_blocking { job.cancelled().map(|_| Ok(())).await } else { pending().await }
}

#[tokio::test]
async fn a_step_that_returns_after_an_abort_is_not_saved() {
    let ((_cluster, client), events) = (start("rust-cut-short"), Events::default());
    let running = Running::start(worker(&client, &events, cut_short).grace(Duration::ZERO));
    let (patient, brief) = (|name| job(name).kill_after(HOUR), Duration::from_secs(2));
    let mut ids = Vec::new();
    for job in [
        job("slow").kill_after(brief),
        patient("cancelled"),
        patient("timeout").timeout(brief),
        patient("once").at_most_once(),
        patient("limited").interruptions(5),
        job("blocking").queue("blocking").kill_after(brief),
    ] {
        ids.push(submit(&client, job).await);
    }
    until("all jobs run", async || events.effects().len() == ids.len()).await;
    client.cancel(&[ids[1]]).await.unwrap();
    assert_eq!(finished(&client, ids[2]).await.error.unwrap(), "timed out after 2s");
    events.until("!stop cancelled").await;
    running.stop(&client, ids[0], async {}).await;
    for name in events.effects() {
        events.until(&format!("!{name} saved: false")).await;
    }
    for id in ids {
        assert!(saved(&client, id).await.is_empty());
    }
}

/// Fails its first attempt while another step is unfinished.
async fn sibling(job: Context, name: String, events: Events) -> Result<(), Failure> {
    let (own_job, own_events, own_name) = (job.clone(), events.clone(), name.clone());
    let step = async move {
        let work = || async {
            own_events.add(&own_name);
            if own_name != "dropped" {
                own_events.until("!failed").await;
                sleep(Duration::from_millis(300)).await;
            }
            Ok::<_, Failure>(())
        };
        own_job.step("pay", work).await
    };
    match name.as_str() {
        _ if job.attempt() > 1 => return step.await,
        // The first poll runs the work, and begins the save.
        "dropped" => drop(step.now_or_never()),
        _ => {
            tokio::spawn(step);
            events.until(&name).await;
            events.add("!failed");
        }
    }
    Err(Failure::new("another step has failed"))
}

#[tokio::test]
async fn a_failed_attempt_waits_for_its_other_steps() {
    let ((_cluster, client), events) = (start("rust-siblings"), Events::default());
    let _running = Running::start(worker(&client, &events, sibling));
    for name in ["dropped", "spawned"] {
        let id = submit(&client, job(name).retries(1).kill_after(HOUR)).await;
        assert_eq!(finished(&client, id).await.status, Status::Completed);
    }
    assert_eq!(events.effects(), ["dropped", "spawned"]);
}

#[tokio::test]
async fn attempt_abandons_a_stuck_spawned_step_at_the_kill_after_timeout() {
    let ((_cluster, client), events) = (start("rust-stuck-step"), Events::default());
    let worker = worker(&client, &events, |job, name, events| async move {
        let own_events = events.clone();
        tokio::spawn(async move {
            let error = own_events.step(&job, name, "!go").await.unwrap_err();
            own_events.add(error.message());
        });
        events.until("stuck").await;
        Ok(())
    });
    let _running = Running::start(worker);
    let id = submit(&client, job("stuck").kill_after(Duration::from_secs(1))).await;
    assert_eq!(finished(&client, id).await.status, Status::Completed);
    events.add("!go");
    events.until("the attempt has ended or was abandoned, so it runs and saves no step").await;
}

#[tokio::test]
async fn abort_after_the_handler_returns_keeps_its_outcome() {
    let ((_cluster, client), events) = (start("rust-kept-outcome"), Events::default());
    let worker = worker(&client, &events, |job, name, events| async move {
        let (own_events, own_name) = (events.clone(), name.clone());
        let work = move || {
            own_events.add(&own_name);
            pending::<Result<(), Failure>>()
        };
        tokio::spawn(async move { job.step("endless", work).await });
        events.until(&name).await;
        events.add(&format!("!returned {name}"));
        Ok(())
    });
    let Running(stop, _stopped) = Running::start(worker.grace(Duration::ZERO));
    let once = submit(&client, job("once").at_most_once().kill_after(HOUR)).await;
    let timed =
        submit(&client, job("timed").timeout(Duration::from_secs(4)).kill_after(HOUR)).await;
    assert_eq!(finished(&client, timed).await.status, Status::Completed);
    events.until("!returned once").await;
    stop.send(()).unwrap();
    assert_eq!(finished(&client, once).await.status, Status::Completed);
}

#[tokio::test]
async fn step_still_running_after_its_handler_fails_can_spawn_nested_steps() {
    let ((_cluster, client), events) = (start("rust-late-nested"), Events::default());
    let worker = worker(&client, &events, |job, name, events| async move {
        let (own_job, own_events) = (job.clone(), events.clone());
        let outer = || async move {
            own_events.add("outer");
            own_events.until("!failed").await;
            tokio::spawn(async move { own_events.step(&own_job, name, "outer").await })
                .await
                .unwrap()
        };
        tokio::spawn(async move { job.step("outer", outer).await });
        events.until("outer").await;
        events.add("!failed");
        Err(Failure::new("another step has failed"))
    });
    let _running = Running::start(worker);
    let id = submit(&client, job("inner").kill_after(HOUR)).await;
    assert_eq!(finished(&client, id).await.status, Status::Failed);
    assert_eq!(saved(&client, id).await, ["inner", "outer"]);
}

#[tokio::test]
async fn a_step_that_is_dropped_during_its_save_can_be_called_again() {
    let ((_cluster, client), events) = (start("rust-dropped-save"), Events::default());
    let worker = worker(&client, &events, |job, _, events| async move {
        let step = |value| job.step("call", move || async move { Ok::<u8, Failure>(value) });
        let first = step(1).now_or_never();
        let second = if let Some(result) = first { result } else { step(2).await };
        events.add(&format!("{second:?}"));
        step(3).await.map(drop)
    });
    let _running = Running::start(worker);
    let error = finished(&client, submit(&client, job("")).await).await.error.unwrap();
    assert!(error.contains("is used twice"), "{error}");
    assert_eq!(events.effects(), ["Ok(1)"]);
}

/// Like a tokio `Runtime`, which must not be dropped in async code.
struct PanicsOnDrop;

impl Drop for PanicsOnDrop {
    fn drop(&mut self) {
        panic!("expected");
    }
}

#[tokio::test]
async fn worker_survives_a_panic_while_dropping_an_abandoned_handler() {
    let ((_cluster, client), events) = (start("rust-drop-panic"), Events::default());
    let worker = worker(&client, &events, |_, name, events| async move {
        let _value = if name == "neighbour" { None } else { Some(PanicsOnDrop) };
        events.add(&name);
        events.until(if name == "neighbour" { "!go" } else { "!never" }).await;
        Ok(())
    });
    let running = Running::start(worker.grace(Duration::ZERO));
    let mut ids = Vec::new();
    let timed = job("timed").timeout(Duration::from_secs(1));
    for job in [job("neighbour"), job("cancelled"), job("stopped"), timed] {
        ids.push(submit(&client, job).await);
    }
    until("all jobs run", async || events.effects().len() == ids.len()).await;
    client.cancel(&[ids[1]]).await.unwrap();
    assert_eq!(finished(&client, ids[3]).await.error.unwrap(), "timed out after 1s");
    events.add("!go");
    let neighbour = finished(&client, ids[0]).await;
    assert_eq!((neighbour.status, neighbour.attempt), (Status::Completed, 1));
    running.stop(&client, ids[2], async {}).await;
}

#[tokio::test]
async fn no_job_starts_after_shutdown_while_a_handler_blocks() {
    let (_cluster, client) = start("rust-no-new-job");
    client.submit_batch(vec![job("").at_most_once(); 8]).await.unwrap();
    let (stop, stopped) = oneshot::channel::<()>();
    let stop = Mutex::new(Some(stop));
    let worker = Worker::new(&client).slots(8).json("q", move |_, _: String| {
        stop.lock().unwrap().take();
        std::thread::sleep(Duration::from_millis(50));
        async { Ok(()) }
    });
    // As with a signal, the runtime must run before the worker can learn of the shutdown.
    let shutdown = tokio::spawn(stopped).map(drop);
    assert_eq!(worker.run(shutdown).await.unwrap().finished, 1);
    let (jobs, _) = client.list(raftq::Filter::default()).await.unwrap();
    assert_eq!(jobs.iter().filter(|job| job.status == Status::Pending).count(), 7, "{jobs:?}");
}

#[tokio::test]
async fn retry_after_that_counts_as_a_retry_stops_at_the_retry_limit() {
    let ((_cluster, client), events) = (start("rust-counted-delay"), Events::default());
    let _running = Running::start(worker(&client, &events, |_, _, _| async {
        Err(Failure::retry_after(Duration::from_millis(1), "status 503").counts())
    }));
    for (queue, retries) in [("q", 5), ("blocking", 0)] {
        let id = submit(&client, job("").queue(queue).retries(retries).backoff(HOUR, HOUR)).await;
        let job = finished(&client, id).await;
        assert_eq!((job.status, job.attempt), (Status::Failed, retries + 1));
    }
}

#[tokio::test]
async fn retry_after_consumes_a_retry_only_if_marked_as_counting() {
    let ((_cluster, client), events) = (start("rust-mixed-delays"), Events::default());
    let _running = Running::start(worker(&client, &events, |job, _, events| async move {
        events.add(&format!("{}:{}", job.attempt(), job.retries_left()));
        let delay = Failure::retry_after(Duration::from_millis(1), "status 503");
        Err(match job.attempt() {
            1 | 2 => delay,
            3 | 5 => delay.counts(),
            _ => Failure::new("reset"),
        })
    }));
    let id = submit(&client, job("").retries(3).backoff(Duration::ZERO, Duration::ZERO)).await;
    let job = finished(&client, id).await;
    assert_eq!((job.status, job.attempt), (Status::Failed, 6));
    let mut seen = events.0.lock().unwrap().clone();
    // An attempt repeats if its worker's lease expires.
    seen.dedup();
    assert_eq!(seen, ["1:3", "2:3", "3:3", "4:2", "5:1", "6:0"]);
}

async fn approved(job: Context, name: String, events: Events) -> Result<(), Failure> {
    let (own_job, own_events, step) = (job.clone(), events.clone(), name.clone());
    async_std::task::spawn(async move { own_events.step(&own_job, step, "!go").await });
    events.until(&name).await;
    events.add(&format!("!calls the wait {name}"));
    let answer = job.wait_for::<u32>("approval", HOUR).await?;
    job.sleep("nap", Duration::from_millis(1)).await?;
    let late = job.wait_for::<u32>("late", Duration::from_millis(1)).await?;
    events.add(&format!("{name}: {answer:?}, {late:?}"));
    Ok(())
}

#[tokio::test]
async fn job_finishes_its_running_step_before_it_waits_and_resumes_with_the_signal() {
    let ((_cluster, client), events) = (start("rust-waits"), Events::default());
    let _running = Running::start(worker(&client, &events, approved));
    let mut ids = Vec::new();
    for queue in ["blocking", "q"] {
        let job = Job::json(queue, &queue).unwrap().lease(HOUR).retries(0);
        ids.push(submit(&client, job.kill_after(Duration::from_millis(1))).await);
        events.until(&format!("!calls the wait {queue}")).await;
    }
    events.add("!go");
    for id in ids {
        let status = async || client.get(id).await.unwrap().status;
        until("the job waits", async || status().await == Status::Pending).await;
        assert_eq!(saved(&client, id).await.len(), 1);
        assert!(!client.send(id, "approval", &7).await.unwrap().duplicate);
        assert_eq!(finished(&client, id).await.status, Status::Completed);
        assert!(client.send(id, "approval", &7).await.unwrap().duplicate);
        for (name, code) in [("approval", Code::AlreadyExists), ("late", Code::FailedPrecondition)]
        {
            assert_eq!(client.send(id, name, &8).await.unwrap_err().refusal().unwrap().code, code);
        }
    }
    assert_eq!(events.effects(), ["blocking", "blocking: Some(7), None", "q", "q: Some(7), None"]);
}

//! How a Rust worker saves failures and orders its waits on a real node, and what it sends for that.

use std::future::{Future, pending};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join, join3};
use raftq::admin::Level;
use raftq::wire::message::{Refusal, Reply, Request};
use raftq::{CallOptions, Client, Code, Context, Failure, Job, JobId, JobView, Status, Worker};
use tokio::runtime::Handle;

use super::fan_in::start;
use crate::support::harness::{Cluster, WAIT_TIMEOUT};
use crate::support::scripted_node::{Node, Received};

const HOUR: Duration = Duration::from_secs(3600);
const MOMENT: Duration = Duration::from_millis(1);

/// The services that a job calls. `card!` is a call that failed.
#[derive(Clone, Default)]
struct Effects(Arc<Mutex<Vec<String>>>);

impl Effects {
    fn add(&self, effect: String) {
        self.0.lock().unwrap().push(effect);
    }

    /// Runs a step that fails at its first `failures` calls.
    async fn step(&self, job: &Context, name: &str, failures: usize) -> Result<(), Failure> {
        let work = async || {
            let failed = format!("{name}!");
            let count = self.0.lock().unwrap().iter().filter(|it| **it == failed).count();
            self.add(if count < failures { failed } else { name.into() });
            if count < failures { Err(Failure::new(format!("{name} is down"))) } else { Ok(()) }
        };
        job.step(name, work).await
    }
}

/// A node, and a worker whose requests pass through a relay.
struct Setup {
    client: Client,
    effects: Effects,
    relay: Received,
    /// While this is set, the relay rejects writes of failures with this code.
    rejection: Arc<Mutex<Option<Code>>>,
    cluster: Cluster,
}

impl Setup {
    fn start<F>(name: &str, handler: impl Fn(Context, Effects) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let ((cluster, client), mut node) = (start(name), Node::bind());
        node.welcome.level = Level::NEWEST;
        let worker = Worker::new(&Client::builder().seeds([&node.addr]).build().unwrap());
        let (effects, rejection) = (Effects::default(), Arc::new(Mutex::new(None)));
        let (upstream, code, runtime) = (client.clone(), Arc::clone(&rejection), Handle::current());
        let relay = node.serve(move |line, corr, request| {
            let (line, upstream, code) = (line.clone(), upstream.clone(), *code.lock().unwrap());
            if let (Request::WriteFailure(_), Some(code)) = (&request, code) {
                return line.reply(corr, Reply::Refused(Refusal::new(code, "level 13")));
            }
            runtime.spawn(async move {
                let reply = upstream.call(request, CallOptions::timeout(WAIT_TIMEOUT)).await;
                let refusal = |error: raftq::Error| {
                    error.refusal().cloned().unwrap_or_else(|| Refusal::unavailable("no node"))
                };
                line.reply(corr, reply.unwrap_or_else(|it| Reply::Refused(refusal(it))));
            });
        });
        let own = effects.clone();
        tokio::spawn(worker.json("q", move |job, ()| handler(job, own.clone())).run(pending()));
        Self { client, effects, relay, rejection, cluster }
    }

    async fn run(&self, retries: u32) -> JobView {
        let job = Job::json("q", &()).unwrap().lease(HOUR).retries(retries);
        let id = self.client.submit(job.backoff(Duration::ZERO, Duration::ZERO)).await.unwrap().id;
        self.finished(id).await
    }

    async fn finished(&self, id: JobId) -> JobView {
        self.client.wait(&[id], Some(WAIT_TIMEOUT)).await.unwrap().remove(0).unwrap()
    }

    async fn dead_retry(&self, id: JobId, options: &[&str]) -> JobView {
        self.cluster.ok(&[&["dead", "retry", &id.to_string()], options].concat());
        self.finished(id).await
    }

    fn take_effects(&self) -> String {
        std::mem::take(&mut *self.effects.0.lock().unwrap()).join(" ")
    }

    /// Counts the reads of checkpoints, the writes of checkpoints, and the writes of failures.
    fn request_counts(&self) -> [usize; 3] {
        let requests = self.relay.requests();
        let kinds: [fn(&Request) -> bool; 3] = [
            |it| matches!(it, Request::ReadCheckpoints { .. }),
            |it| matches!(it, Request::WriteCheckpoint(_)),
            |it| matches!(it, Request::WriteFailure(_)),
        ];
        kinds.map(|is_kind| requests.iter().filter(|it| is_kind(it)).count())
    }
}

async fn card_or_invoice(job: Context, effects: Effects) -> Result<(), Failure> {
    if let Err(failure) = effects.step(&job, "card", 1).await {
        assert_eq!(failure, Failure::new("card is down"));
        effects.step(&job, "invoice", 0).await?;
        job.sleep("transfer", MOMENT * 200).await?;
    }
    effects.step(&job, "ship", 0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wake_up_gets_the_saved_failure() {
    let setup = Setup::start("rust-saved-failure", card_or_invoice);
    let job = setup.run(0).await;
    assert_eq!((job.status, job.attempt), (Status::Completed, 2), "{job:?}");
    assert_eq!((setup.take_effects(), setup.request_counts()[2]), ("card! invoice ship".into(), 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_goes_on_without_saving_until_the_level_rises() {
    let setup = Setup::start("rust-low-level", card_or_invoice);
    for (rejection, expected) in
        [(Some(Code::FailedPrecondition), "card! invoice card ship"), (None, "card! invoice ship")]
    {
        *setup.rejection.lock().unwrap() = rejection;
        assert_eq!(setup.run(0).await.status, Status::Completed);
        assert_eq!(setup.take_effects(), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn saved_failure_is_final_until_it_is_redone() {
    let setup = Setup::start("rust-final-failure", async |job, effects| {
        let stored = effects.step(&job, "store", 1).await;
        effects.step(&job, "alert", 0).await.and(stored)
    });
    let job = setup.run(3).await;
    assert_eq!((job.status, job.attempt), (Status::Failed, 1));
    let error = job.error.clone().unwrap();
    assert!(error.starts_with("store is down; this is final"), "{error}");
    assert!(error.ends_with(&format!("`raftq dead retry --redo store {}`", job.id)), "{error}");
    assert_eq!(setup.dead_retry(job.id, &[]).await.error, job.error);
    assert_eq!(setup.dead_retry(job.id, &["--redo", "store"]).await.status, Status::Completed);
    assert_eq!(setup.take_effects(), "store! alert store");

    *setup.rejection.lock().unwrap() = Some(Code::FailedPrecondition);
    assert_eq!(setup.run(3).await.status, Status::Completed, "an unsaved failure is retried");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_retry_reopens_its_causes() {
    let setup = Setup::start("rust-caused-by", async |job, effects| {
        let rows = [effects.step(&job, "a", 2).await, effects.step(&job, "b", 1).await];
        effects.step(&job, "report", 0).await?;
        let errors: Vec<_> = rows.into_iter().filter_map(Result::err).collect();
        let retry =
            errors.iter().fold(Failure::retry_after(MOMENT, "bad rows"), Failure::caused_by);
        if errors.is_empty() { Ok(()) } else { Err(retry) }
    });
    assert_eq!(setup.run(0).await.status, Status::Completed);
    assert_eq!(setup.take_effects(), "a! b! report a! b a");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parallel_failure_first_uses_the_retries() {
    let setup = Setup::start("rust-parallel-failure", async |job, effects| {
        let quiet = Effects::default();
        match join(quiet.step(&job, "flight", 0), effects.step(&job, "hotel", 9)).await {
            (Ok(()), Ok(())) => Ok(()),
            _ => effects.step(&job, "cancel", 0).await,
        }
    });
    for (rejection, expected) in
        [(None, "hotel! hotel! hotel! cancel"), (Some(Code::FailedPrecondition), "hotel! cancel")]
    {
        *setup.rejection.lock().unwrap() = rejection;
        assert_eq!(setup.run(2).await.status, Status::Completed);
        assert_eq!(setup.take_effects(), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manual_retry_keeps_a_timeout_after_which_a_step_has_started() {
    static HANDLES_TIMEOUT: AtomicBool = AtomicBool::new(false);
    let setup = Setup::start("rust-kept-timeout", async |job, effects| {
        if job.wait_for::<bool>("payment", Duration::ZERO).await?.is_some() {
            return Ok(());
        }
        if HANDLES_TIMEOUT.load(Ordering::SeqCst) {
            effects.step(&job, "release", 9).await.unwrap_err();
        }
        Err(Failure::final_("not paid"))
    });
    for handles_timeout in [false, true] {
        HANDLES_TIMEOUT.store(handles_timeout, Ordering::SeqCst);
        let job = setup.cluster.json(&["get", &setup.run(0).await.id.to_string()]);
        assert_eq!(job["retry_reopens"] == "payment", !handles_timeout, "{job}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_step_runs_beside_a_wait() {
    let setup = Setup::start("rust-wait-order", async |job, effects| {
        let slow = async {
            job.step("slow", || tokio::time::sleep(MOMENT * 50).map(Ok::<_, Failure>)).await?;
            effects.step(&job, "ask", 0).await
        };
        let wait = async {
            let answer = job.wait_for::<bool>("approval", Duration::ZERO).await;
            effects.add("waited".into());
            answer.map(drop)
        };
        let (wait, slow) = join(wait, slow).await;
        wait.and(slow)?;
        // The sleep is polled twice, and so sends its request, before the step is called.
        let late = async {
            for _ in 0..2 {
                async_std::task::yield_now().await;
            }
            effects.step(&job, &format!("late-{}", job.attempt()), 0).await
        };
        let (nap, late) = join(job.sleep("nap", MOMENT * 200), late).await;
        nap.and(late)
    });
    assert_eq!(setup.run(0).await.status, Status::Completed);
    let effects = setup.take_effects();
    assert!(effects.starts_with("ask waited waited") && effects.ends_with("late-2"), "{effects}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn steps_that_succeed_cost_one_write_each() {
    let setup = Setup::start("rust-request-count", async |job, effects| {
        job.wait_for::<bool>("stop", Duration::ZERO).await?;
        effects.step(&job, "a", 0).await?;
        let cursor = async { job.cursor("rows", 0).await?.save(1).await };
        let (b, c, rows) =
            join3(effects.step(&job, "b", 0), effects.step(&job, "c", 0), cursor).await;
        b.and(c).and(rows)
    });
    assert_eq!(setup.run(0).await.status, Status::Completed);
    assert_eq!(setup.request_counts(), [0, 4, 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failure_beyond_the_limit_fails_the_job() {
    let setup = Setup::start("rust-failure-limit", async |job, effects| {
        for part in 0..16 {
            let work = async || Ok::<_, Failure>("x".repeat((64 << 10) - 2));
            job.step(&format!("part-{part}"), work).await?;
        }
        effects.step(&job, "card", 1).await.unwrap_err();
        let _ignored = effects.step(&job, "invoice", 0).await;
        Ok(())
    });
    let job = setup.run(3).await;
    assert_eq!(
        (job.status, job.attempt, setup.take_effects()),
        (Status::Failed, 1, "card!".into())
    );
    assert!(job.error.as_ref().unwrap().contains("bytes of saved values"), "{job:?}");
}

//! How a Rust worker calls child jobs, on a real node and in a `TestAttempt`.

use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_std::task::block_on;
use raftq::admin::Level;
use raftq::wire::message::{Refusal, Reply, Request};
use raftq::{
    CallError, CallOptions, Client, Context, Failure, Job, JobId, JobView, Status, TestAttempt,
    Worker,
};
use serde_json::{Value, json};
use tokio::runtime::Handle;

use super::fan_in::start;
use crate::support::harness::{Cluster, WAIT_TIMEOUT, until};
use crate::support::scripted_node::{Node, Received};

const HOUR: Duration = Duration::from_secs(3600);

fn job_in(queue: &str, number: u32) -> Job {
    Job::json(queue, &number).unwrap().lease(HOUR).retries(0)
}

/// Returns children that double these numbers, and fail at 0.
fn doubles(numbers: impl IntoIterator<Item = u32>) -> Vec<Job> {
    numbers.into_iter().map(|number| job_in("double", number)).collect()
}

/// A node, and a worker whose requests pass through a relay.
struct Setup {
    client: Client,
    relay: Received,
    doubled: Arc<AtomicUsize>,
    cluster: Cluster,
}

impl Setup {
    fn start<F>(
        name: &str,
        parent: impl Fn(Context, Client, u32) -> F + Send + Sync + 'static,
        add_queues: impl FnOnce(Worker) -> Worker,
    ) -> Self
    where
        F: Future<Output = Result<Value, Failure>> + Send + 'static,
    {
        let ((cluster, client), mut node) = (start(name), Node::bind());
        node.welcome.level = Level::NEWEST;
        let relayed = Client::builder().seeds([&node.addr]).build().unwrap();
        let (upstream, runtime) = (client.clone(), Handle::current());
        let relay = node.serve(move |line, corr, request| {
            let (line, upstream) = (line.clone(), upstream.clone());
            runtime.spawn(async move {
                let reply = upstream.call(request, CallOptions::timeout(WAIT_TIMEOUT)).await;
                line.reply(corr, reply.unwrap_or_else(|it| Reply::Refused(Refusal::from(it))));
            });
        });
        let (doubled, own) = (Arc::new(AtomicUsize::new(0)), client.clone());
        let count = Arc::clone(&doubled);
        let worker = Worker::new(&relayed)
            .json("parents", move |job, number| parent(job, own.clone(), number))
            .json("double", move |_, number: u32| {
                count.fetch_add(1, Ordering::SeqCst);
                async move { (number > 0).then_some(2 * number).ok_or(Failure::new("it is zero")) }
            });
        tokio::spawn(add_queues(worker).run(pending()));
        Self { client, relay, doubled, cluster }
    }

    async fn submit(&self, number: u32) -> JobId {
        self.client.submit(job_in("parents", number)).await.unwrap().id
    }

    async fn finished(&self, id: JobId) -> JobView {
        self.client.wait(&[id], Some(WAIT_TIMEOUT)).await.unwrap().remove(0).unwrap()
    }

    async fn result(&self, number: u32) -> Value {
        self.finished(self.submit(number).await).await.json().unwrap()
    }

    fn child_of(&self, parent: JobId) -> JobId {
        until("the parent has called", || {
            self.cluster.json(&["get", &parent.to_string()])["signals"][0]["child"]
                .as_str()?
                .parse()
                .ok()
        })
    }
}

fn no_more_queues(worker: Worker) -> Worker {
    worker
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_pairs_each_result_with_its_own_child_or_fails() {
    let parent = async |job: Context, client: Client, other: u32| {
        let mut numbers = vec![1, 2, 2, if job.attempt() == 1 { 3 } else { other }];
        numbers.rotate_left(job.attempt() as usize - 1);
        let results: Vec<u32> =
            job.call_all(&client, "all", doubles(numbers.clone()), HOUR).await??;
        if results != numbers.iter().map(|it| 2 * it).collect::<Vec<_>>() {
            return Err(Failure::final_(format!("{numbers:?} got {results:?}")));
        }
        let none: Vec<u32> = job.call_all(&client, "none", [], HOUR).await??;
        let last: u32 = job.call(&client, "last", job_in("double", 9), HOUR).await??;
        Ok(json!([results, none, last]))
    };
    let setup = Setup::start("rust call order", parent, no_more_queues);
    assert_eq!(setup.result(3).await, json!([[4, 6, 2, 4], [], 18]));
    assert_eq!(setup.doubled.load(Ordering::SeqCst), 5);

    let changed = setup.finished(setup.submit(7).await).await;
    assert_eq!((changed.status, changed.attempt), (Status::Failed, 2));
    assert!(changed.error.as_ref().unwrap().contains("child at index 2"), "{changed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loop_of_calls_makes_a_linear_number_of_requests() {
    let parent = async |job: Context, client: Client, count: u32| {
        let mut sum = 0;
        for at in 1..=count {
            sum += job.call::<u32>(&client, &at.to_string(), job_in("double", at), HOUR).await??;
        }
        Ok(json!(sum))
    };
    let setup = Setup::start("rust call loop", parent, no_more_queues);
    assert_eq!(setup.result(20).await, 420);
    let is_for_a_call = |request: &&Request| {
        matches!(request, Request::Call(_) | Request::ReadCalls { .. })
            || matches!(request, Request::ReadCheckpoints { .. } | Request::WaitJobs { .. })
    };
    // Each wake-up lists the waits, reads one page, gets its outcome, and makes the next call.
    let count = setup.relay.requests().iter().filter(is_for_a_call).count();
    assert!(count <= 4 * 20, "{count} requests");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_beyond_one_page_are_read_whole_and_in_order() {
    const BYTES: usize = 800_000;
    let parent = async |job: Context, client: Client, _| {
        let children = (1..=6).map(|at| job_in("large", at));
        let texts: Vec<String> = job.call_all(&client, "all", children, HOUR).await??;
        job.call::<u32>(&client, "last", job_in("double", 1), HOUR).await??;
        Ok(texts.iter().map(|text| format!("{}:{}", &text[..1], text.len())).collect())
    };
    let large = async |_, at: u32| Ok(at.to_string().repeat(BYTES));
    let setup = Setup::start("rust call pages", parent, |worker| worker.json("large", large));
    let expected: Value = (1..=6).map(|at| format!("{at}:{BYTES}")).collect();
    assert_eq!(setup.result(0).await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settled_call_returns_the_other_results_and_call_all_the_cause() {
    let parent = async |job: Context, client: Client, _| {
        let settled =
            job.call_all_settled::<u32>(&client, "some", doubles([1, 0, 3]), HOUR).await??;
        let [Ok(2), Err(CallError::ChildFailed { job_id, status, error, .. }), Ok(6)] =
            &settled[..]
        else {
            return Err(Failure::final_(format!("{settled:?}")));
        };
        let all = job.call_all::<u32>(&client, "all", doubles([1, 0]), HOUR).await?;
        Ok(json!([job_id.to_string(), status.as_str(), error, all.unwrap_err().to_string()]))
    };
    let setup = Setup::start("rust settled call", parent, no_more_queues);
    let [child, status, error, all]: [String; 4] =
        serde_json::from_value(setup.result(0).await).unwrap();
    assert_eq!([status, error], ["failed", "it is zero"]);
    assert_eq!(setup.cluster.json(&["get", &child])["payload"], "0");
    assert!(all.ends_with("it is zero"), "{all}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn child_is_cancelled_with_its_parent_and_revived_by_its_retry() {
    let parent = async |job: Context, client: Client, depth: u32| {
        let queue = if depth > 1 { "parents" } else { "double" };
        Ok(job.call::<Value>(&client, "next", job_in(queue, (depth - 1).max(1)), HOUR).await??)
    };
    let setup = Setup::start("rust call cascade", parent, no_more_queues);
    setup.cluster.ok(&["queue", "pause", "double"]);
    let root = setup.submit(2).await;
    let leaf = setup.child_of(setup.child_of(root));
    setup.client.cancel(&[root]).await.unwrap();
    assert_eq!(setup.finished(leaf).await.status, Status::Cancelled);
    assert!(setup.client.retry(&[leaf]).await.unwrap().remove(0).unwrap_err().call_ended);

    setup.cluster.ok(&["queue", "resume", "double"]);
    setup.client.retry(&[root]).await.unwrap().remove(0).unwrap();
    assert_eq!(setup.finished(root).await.json::<u32>().unwrap(), 2);
    assert_eq!(setup.doubled.load(Ordering::SeqCst), 1);
}

/// Child 0 ignores the cancel, child 1 polls for it, and child 2 has a step rejected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_child_keeps_its_result_only_if_it_never_noticed() {
    let parent = async |job: Context, client: Client, mode: u32| match job
        .call::<String>(&client, "card", job_in("card", mode), HOUR)
        .await?
    {
        Ok(result) => Ok(json!(result)),
        Err(_) => Ok(json!("invoice")),
    };
    let (started, may_end) = (Arc::new(Mutex::new(None)), Arc::new(AtomicBool::new(false)));
    let (own, gate) = (Arc::clone(&started), Arc::clone(&may_end));
    let card = move |job: Context, mode: u32| {
        *own.lock().unwrap() = Some(job.id());
        until("the child may end", || gate.swap(false, Ordering::SeqCst).then_some(()));
        match mode {
            1 => until("the child sees the cancel", || job.is_cancelled().then_some(())),
            2 => drop(block_on(job.step("charge", async || Ok::<_, Failure>(())))),
            _ => {}
        }
        Ok("charged")
    };
    let setup = Setup::start("rust late child", parent, |it| it.json_blocking("card", card));
    let heartbeats = || {
        setup.relay.requests().iter().filter(|it| matches!(it, Request::Heartbeat { .. })).count()
    };
    for (mode, is_worker_told, expected) in
        [(0, false, "charged"), (0, true, "charged"), (1, true, "invoice"), (2, false, "invoice")]
    {
        let parent = setup.submit(mode).await;
        let child = until("the child runs", || started.lock().unwrap().take());
        setup.client.cancel(&[child]).await.unwrap();
        let enough = if is_worker_told { heartbeats() + 2 } else { 0 };
        until("the worker knows", || (heartbeats() >= enough).then_some(()));
        may_end.store(true, Ordering::SeqCst);
        assert_eq!(setup.finished(parent).await.json::<String>().unwrap(), expected, "{mode}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timeout_cancels_a_queued_child_before_the_fallback() {
    let parent = async |job: Context, client: Client, _| {
        let limit = Duration::from_millis(100);
        let Err(CallError::TimedOut { job_id, .. }) =
            job.call::<u32>(&client, "card", job_in("unserved", 1), limit).await?
        else {
            return Err(Failure::final_("no timeout"));
        };
        Ok(json!(client.get(job_id).await?.status.as_str()))
    };
    let setup = Setup::start("rust call timeout", parent, no_more_queues);
    assert_eq!(setup.result(0).await, "cancelled");
}

#[test]
fn test_attempt_compares_the_children_of_a_replay() {
    let client = Client::builder().seeds(["127.0.0.1:1"]).build().unwrap();
    let run = |attempt: &mut TestAttempt, numbers: &[u32]| {
        let children = doubles(numbers.iter().copied());
        let handler =
            async |job: Context| Ok(job.call_all::<u32>(&client, "all", children, HOUR).await??);
        block_on(attempt.run(handler))
    };
    let mut attempt = TestAttempt::new(job_in("parents", 0).retries(9)).unwrap();
    assert!(run(&mut attempt, &[1, 2, 3]).is_err());
    assert_eq!(attempt.waiting_for().as_deref(), Some("all"));
    attempt = attempt.signal("all", &[2, 4, 6]).attempt(2);
    assert_eq!(run(&mut attempt, &[3, 1, 2]), Ok(vec![6, 2, 4]));
    for (numbers, text) in [(&[1, 2, 2][..], "child at index 2"), (&[1, 2], "a list of 3")] {
        attempt = attempt.retry();
        let failure = run(&mut attempt, numbers).unwrap_err();
        assert!(attempt.has_failed() && failure.message().contains(text), "{failure:?}");
    }
}

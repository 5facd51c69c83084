//! Declared tasks and `Client::submit_fan_in`, against a real cluster.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raftq::admin::Level;
use raftq::{
    AfterFailed, Client, Code, Error, Failure, Filter, Job, ResultError, Status, Task, Worker,
    new_id,
};

use crate::support::harness::{Cluster, until};

const DOUBLE: Task<u32, u32> = Task::new("double").defaults(|job| job.retries(3).priority(7));
const COLLECT: Task<Vec<u32>, Vec<u32>> = Task::new("collect");
const WAIT_MAX: Option<Duration> = Some(Duration::from_secs(60));

#[cfg(test)]
fn client(address: &str) -> Client {
    Client::builder().seeds([address]).build().unwrap()
}

pub(super) fn start(name: &str) -> (Cluster, Client) {
    let cluster = Cluster::start(name, 1, &["--slots", "0"]);
    until("the newest level", || (cluster.status()?["level"] == Level::NEWEST.0).then_some(()));
    let client = client(cluster.addr(1));
    (cluster, client)
}

#[tokio::test]
async fn the_log_of_a_task_shows_where_it_panicked() {
    let (_cluster, client) = start("rust-panic");
    let worker = Worker::new(&client)
        .register(DOUBLE, async |_, n| panic!("cannot double {n}"))
        .register_blocking(COLLECT, |_, _| panic!("cannot read redis://:hunter2@cache.test"));
    tokio::spawn(worker.run(std::future::pending()));

    for job in [DOUBLE.job(&1).unwrap().retries(0), COLLECT.job(&Vec::new()).unwrap()] {
        let id = client.submit(job).await.unwrap().id;
        let result = DOUBLE.wait(&client, id, WAIT_MAX).await;
        assert!(matches!(result, Err(ResultError::Failed(_))), "{result:?}");
        let log = client.get(id).await.unwrap().stderr();
        let log = String::from_utf8_lossy(&log);
        assert!(log.contains(&format!("panicked at {}:", file!())), "{log}");
        assert!(!format!("{result:?}{log}").contains("hunter2"), "{result:?}{log}");
    }
}

#[tokio::test]
async fn a_callback_receives_all_results_in_order_or_does_not_run() {
    let (_cluster, client) = start("rust-fan-in");
    let worker = Worker::new(&client)
        .slots(64)
        .register(DOUBLE, async |_, n| n.checked_mul(2).ok_or_else(|| Failure::final_("overflow")))
        .register_blocking(COLLECT, |_, results| Ok(results));
    tokio::spawn(worker.run(std::future::pending()));

    // The largest size needs two requests.
    for count in [0, 64, 65, 1025] {
        let numbers: Vec<u32> = (0..count).collect();
        let callback = COLLECT.fan_in().after_failed(AfterFailed::Cancel);
        let fan_in = client.submit_fan_in(DOUBLE.jobs(&numbers).unwrap(), callback).await.unwrap();
        let doubled: Vec<u32> = numbers.iter().map(|n| n * 2).collect();
        assert_eq!(COLLECT.wait(&client, fan_in.id, WAIT_MAX).await, Ok(doubled));
        assert_eq!(fan_in.jobs.len(), numbers.len());
    }

    for count in [2, 65] {
        // With ids, a repeated submit adds nothing. The results do not follow the order of the ids.
        let jobs = (0..count).map(|n| DOUBLE.job(&n).unwrap().priority(1).id(new_id()));
        let jobs: Vec<Job> = jobs.collect::<Vec<_>>().into_iter().rev().collect();
        let callback = COLLECT.fan_in().id(new_id());
        let fan_in = client.submit_fan_in(jobs.clone(), callback.clone()).await.unwrap();
        let doubled: Vec<u32> = (0..count).rev().map(|n| n * 2).collect();
        assert_eq!(COLLECT.wait(&client, fan_in.id, WAIT_MAX).await, Ok(doubled));
        assert_eq!(client.submit_fan_in(jobs.clone(), callback.clone()).await, Ok(fan_in.clone()));
        let error = client.submit_fan_in(jobs, callback.task("other")).await.unwrap_err();
        assert_eq!(error.refusal().unwrap().code, Code::AlreadyExists, "{error}");

        let job = client.get(fan_in.jobs[0]).await.unwrap();
        let options = job.options.unwrap();
        assert_eq!((job.queue.as_str(), options.retries, options.priority), ("tasks", 3, 1));

        let jobs = (1..count).chain([u32::MAX]).map(|n| DOUBLE.job(&n).unwrap());
        let fan_in = client.submit_fan_in(jobs, COLLECT.fan_in()).await.unwrap();
        let result = COLLECT.wait(&client, fan_in.id, WAIT_MAX).await;
        let Err(ResultError::Failed(callback)) = result else { panic!("{result:?}") };
        assert_eq!(callback.started_ms, None);
    }

    let first = client.submit(DOUBLE.job(&2).unwrap()).await.unwrap();
    let second = client.submit(DOUBLE.chain(first.id)).await.unwrap();
    assert_eq!(DOUBLE.wait(&client, second.id, WAIT_MAX).await, Ok(8));
}

#[tokio::test]
async fn failed_workflow_reports_its_first_failure_and_can_be_retried() {
    static IS_BROKEN: AtomicBool = AtomicBool::new(true);
    let (_cluster, client) = start("rust-failed-steps");
    let worker = Worker::new(&client)
        .register(DOUBLE, async |_, n| match n == 1 && IS_BROKEN.load(Ordering::SeqCst) {
            true => Err(Failure::final_("no such address")),
            false => Ok(n * 2),
        })
        .register(COLLECT, async |_, results| Ok(results));
    tokio::spawn(worker.run(std::future::pending()));

    // The larger fan-in is a batch.
    for count in [2, 65] {
        IS_BROKEN.store(true, Ordering::SeqCst);
        let numbers: Vec<u32> = (0..count).collect();
        let jobs = DOUBLE.jobs(&numbers).unwrap();
        let fan_in = client.submit_fan_in(jobs, COLLECT.fan_in()).await.unwrap();
        let last = client.submit(COLLECT.chain(fan_in.id)).await.unwrap().id;
        let result = COLLECT.wait(&client, last, WAIT_MAX).await;
        assert!(matches!(result, Err(ResultError::Failed(_))), "{result:?}");

        let cause = client.workflow(last).await.unwrap().first_failure.unwrap();
        assert_eq!((cause.id, &*cause.error), (fan_in.jobs[1], "no such address"));

        IS_BROKEN.store(false, Ordering::SeqCst);
        assert_eq!(client.retry_workflow(last).await.unwrap(), 3);
        let doubled: Vec<u32> = numbers.iter().map(|n| n * 2).collect();
        assert_eq!(COLLECT.wait(&client, last, WAIT_MAX).await, Ok(doubled));
        assert!(client.workflow(last).await.unwrap().first_failure.is_none());
    }
}

#[tokio::test]
async fn a_rejected_fan_in_leaves_no_pending_job() {
    let (_cluster, client) = start("rust-fan-in-rejected");
    let unique = Job::payload("idle", "").unique("key".parse().unwrap());
    let holder = client.submit(unique.clone()).await.unwrap().id;
    // Only the large jobs need a second request, so only they are accepted and then cancelled.
    for (bytes, has_cancelled_jobs) in [(1, false), (40_000, true)] {
        let jobs = vec![Job::payload("idle", vec![0; bytes]); 70];
        let jobs = jobs.into_iter().chain([unique.clone()]);
        let error = client.submit_fan_in(jobs, COLLECT.fan_in()).await.unwrap_err();
        assert_eq!(error.refusal().unwrap().item, Some(70), "{error}");
        let ids = async |status| {
            let filter = Filter { status: Some(status), limit: 100, ..Filter::default() };
            client.list(filter).await.unwrap().0.iter().map(|job| job.id).collect::<Vec<_>>()
        };
        assert_eq!(ids(Status::Pending).await, [holder]);
        assert_eq!(!ids(Status::Cancelled).await.is_empty(), has_cancelled_jobs);
    }
}

#[tokio::test]
async fn an_invalid_fan_in_is_rejected_before_it_is_sent() {
    let (client, job, id) = (client("127.0.0.1:1"), DOUBLE.job(&1).unwrap(), new_id());
    let last_is_invalid = [vec![job.clone(); 2000], vec![job.clone().priority(10)]].concat();
    for (jobs, callback, text) in [
        (vec![], COLLECT.fan_in().after([id]), "sets `after` or `hold`"),
        (vec![], COLLECT.fan_in().hold(), "sets `after` or `hold`"),
        (vec![job.clone().in_batch(id)], COLLECT.fan_in(), "sets `in_batch`"),
        (vec![job.clone()], COLLECT.fan_in().id(id), "give every job an id"),
        (vec![job.id(id); 2], COLLECT.fan_in(), "the same id"),
        (last_is_invalid, COLLECT.fan_in(), "invalid priority"),
    ] {
        let result = client.submit_fan_in(jobs, callback).await;
        assert!(matches!(&result, Err(Error::Invalid(why)) if why.contains(text)), "{result:?}");
    }
}

//! Runs many kinds of jobs in ten queues while leaders are killed, then checks the event history.

mod checker;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use checker::{Checker, UniqueKeys};
use futures::FutureExt as _;
use raftq::client::blocking::{Client, run_worker};
use raftq::client::job::{Job, new_id};
use raftq::client::watch::From;
use raftq::client::worker::Worker;
use raftq::client::worker::context::Context;
use raftq::jobs::change::{Event, What};
use raftq::jobs::job::Status;
use raftq::jobs::queue_rules::QueueChange;
use raftq::replica::reads::change_history::CHANGES_PER_ANSWER_MAX;
use raftq::types::{JobId, QueueName, UniqueKey};

use crate::exclusive;
use crate::support::harness::{Cluster, until};

const QUEUES: usize = 10;
const WORKERS: u64 = 5;
const SLOTS: u32 = 16;
const BATCH: usize = 100;

fn number(variable: &str, otherwise: u64) -> u64 {
    std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(otherwise)
}

/// The expected outcome of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expected {
    Completed,
    /// The job fails after this many retries.
    Failed(u32),
    /// A cancel was sent, but its outcome is unknown.
    MaybeCancelled,
    Cancelled,
    /// The outcome of the submit is unknown.
    MaybeAccepted,
}

/// Returns a random job and its expected outcome, and adds its unique key to `keys`.
fn random_job(rng: &mut fastrand::Rng, keys: &mut UniqueKeys) -> (JobId, Job, Expected) {
    let queue = format!("q{}", rng.usize(..QUEUES));
    let retries = rng.u32(0..3);
    let (payload, retries, expected) = match rng.u32(0..20) {
        0 => ("bad", retries, Expected::Failed(retries)),
        1 | 2 => ("flaky", 3, Expected::Completed),
        3 => ("slow", 0, Expected::Completed),
        _ => ("ok", 0, Expected::Completed),
    };
    let id = new_id();
    let mut job = Job::payload(queue, payload).id(id).retries(retries);
    job = job.backoff(Duration::from_millis(20), Duration::from_millis(200));
    if rng.bool() {
        job = job.priority(rng.u8(0..=9));
    }
    if rng.u32(0..10) == 0 {
        job = job.delay(Duration::from_millis(rng.u64(0..2000)));
    }
    if rng.u32(0..20) == 0 {
        let key = UniqueKey::new(&format!("key {}", rng.u32(0..5))).unwrap();
        keys.insert(id, key.clone());
        job = job.unique(key);
    }
    (id, job, expected)
}

/// Tracks running handlers, to check that no job runs twice concurrently.
#[derive(Default)]
struct HandlerTracker {
    held: Mutex<BTreeMap<JobId, Context>>,
    faults: Mutex<Vec<String>>,
    runs: AtomicU64,
}

impl HandlerTracker {
    fn handle(&self, context: &Context, payload: &[u8]) -> Result<&'static str, &'static str> {
        self.runs.fetch_add(1, Ordering::Relaxed);
        let former = self.held.lock().unwrap().insert(context.id(), context.clone());
        if let Some(former) = former.filter(|former| !former.is_abandoned()) {
            let fault =
                format!("{} runs under {} and {}", context.id(), former.fence(), context.fence());
            self.faults.lock().unwrap().push(fault);
        }
        if payload == b"slow" {
            std::thread::park_timeout(Duration::from_millis(30));
        }
        let mut held = self.held.lock().unwrap();
        if held.get(&context.id()).is_some_and(|holder| holder.fence() == context.fence()) {
            held.remove(&context.id());
        }
        match payload {
            b"bad" => Err("it is bad"),
            b"flaky" if context.attempt() == 1 => Err("not the first time"),
            _ => Ok("done"),
        }
    }
}

fn work(
    seeds: &[String],
    name: String,
    hands: &Arc<HandlerTracker>,
    stop: async_std::channel::Receiver<()>,
) {
    let client = raftq::client::client::Client::builder().seeds(seeds.to_vec()).build().unwrap();
    let mut worker = Worker::new(&client).name(name).slots(SLOTS);
    for queue in 0..QUEUES {
        let hands = Arc::clone(hands);
        worker = worker.queue_blocking(format!("q{queue}"), move |context, payload| {
            hands.handle(&context, &payload)
        });
    }
    run_worker(worker, async move { stop.recv().map(|_closed| ()).await }).unwrap();
}

#[test]
fn mixed_jobs_preserve_invariants_across_failovers() {
    let _machine = exclusive::machine();
    let jobs = usize::try_from(number("RAFTQ_TRIAL_JOBS", 4_000)).unwrap();
    let gap = Duration::from_millis(number("RAFTQ_TRIAL_KILL_MS", 1_500));
    let flags = ["--slots", "0", "--history", "256MiB"];
    let mut cluster = Cluster::start_exactly("trial", 5, &flags, false);
    let seeds: Vec<String> = cluster.addrs().split(',').map(String::from).collect();
    let client = Client::builder().seeds(seeds.clone()).build().unwrap();
    for (queue, limit) in [("q0", 3), ("q1", 3), ("q2", 1)] {
        let queue = QueueName::new(queue).unwrap();
        client.change_queue(queue, QueueChange::Limit(Some(limit))).unwrap();
    }

    let hands = Arc::new(HandlerTracker::default());
    let (stop_workers, stopped) = async_std::channel::bounded::<()>(1);
    let workers: Vec<_> = (1..=WORKERS)
        .map(|n| {
            let (seeds, hands, stopped) = (seeds.clone(), Arc::clone(&hands), stopped.clone());
            std::thread::spawn(move || work(&seeds, format!("w{n}"), &hands, stopped))
        })
        .collect();

    let watching = client.clone();
    let watcher = std::thread::spawn(move || {
        let mut watcher = watching.watch(From::Oldest);
        let mut events: Vec<Event> = Vec::new();
        while !events.iter().rev().take(CHANGES_PER_ANSWER_MAX).any(is_mark) {
            events.extend(watcher.next().unwrap());
        }
        events
    });

    let is_submitted = Arc::new(AtomicBool::new(false));
    let (submitting, told) = (client.clone(), Arc::clone(&is_submitted));
    let submitter = std::thread::spawn(move || {
        let mut keys = UniqueKeys::new();
        let expected = submit(&submitting, jobs, &mut keys);
        told.store(true, Ordering::Release);
        (expected, keys)
    });
    let (mut kills, begun) = (0, Instant::now());
    while !is_submitted.load(Ordering::Acquire) || kills < 2 {
        std::thread::park_timeout(gap);
        let leader = cluster.leader();
        cluster.kill(leader);
        kills += 1;
        std::thread::park_timeout(Duration::from_millis(300));
        cluster.spawn(leader);
        cluster.wait_connected();
    }
    let (expected, keys) = submitter.join().unwrap();
    let mut left = u64::MAX;
    while left > 0 {
        // A queue with a limit of one is slow, so require only that it makes progress.
        left = until("fewer jobs that have not ended", || {
            let queues = client.queues().ok()?;
            let open = queues.iter().map(|queue| queue.pending + queue.running).sum();
            (open < left).then_some(open)
        });
    }
    let took = begun.elapsed();
    // This event tells the watcher to stop.
    client.change_queue(QueueName::new("mark").unwrap(), QueueChange::Limit(Some(1))).unwrap();
    let events = watcher.join().unwrap();
    drop(stop_workers);
    workers.into_iter().for_each(|worker| worker.join().unwrap());

    let checker = Checker::check(&events, &keys);
    assert_outcomes(&checker, &expected);
    let faults = hands.faults.lock().unwrap();
    assert!(faults.is_empty(), "{} in two hands: {:?}", faults.len(), &faults[..1]);
    assert!(checker.limited > 0 && checker.queues() == QUEUES, "{checker:?}");
    println!(
        "{} jobs over {} queues, {kills} leaders killed, {} changes watched, {} assignments looked at ({} of limited \
         queues), {} handlers run, in {took:.1?}: no promise broken",
        expected.len(),
        checker.queues(),
        events.len(),
        checker.assignments,
        checker.limited,
        hands.runs.load(Ordering::Relaxed)
    );
}

fn is_mark(event: &Event) -> bool {
    event.change.queue.as_ref().is_some_and(|queue| queue.as_str() == "mark")
}

/// Submits jobs in batches and cancels some. Returns the expected outcome of each created job.
fn submit(client: &Client, jobs: usize, keys: &mut UniqueKeys) -> BTreeMap<JobId, Expected> {
    let mut rng = fastrand::Rng::with_seed(7);
    let mut expected = BTreeMap::new();
    let mut left = jobs;
    while left > 0 {
        let batch: Vec<_> = (0..left.min(BATCH)).map(|_| random_job(&mut rng, keys)).collect();
        left -= batch.len();
        let results = client.submit_batch(batch.iter().map(|(_, job, _)| job.clone())).unwrap();
        for ((id, _, ends), result) in batch.iter().zip(results) {
            match result {
                Ok(submitted) if submitted.id == *id => expected.insert(*id, *ends),
                // Another job has the same unique key.
                Ok(_) => None,
                Err(refusal) if refusal.unknown => expected.insert(*id, Expected::MaybeAccepted),
                Err(refusal) => panic!("{refusal}"),
            };
        }
        let victims: Vec<JobId> =
            batch.iter().map(|(id, ..)| *id).filter(|_| rng.u32(0..40) == 0).collect();
        let Ok(results) = client.cancel(&victims) else {
            victims
                .iter()
                .for_each(|id| _ = replace_expected(&mut expected, *id, Expected::MaybeCancelled));
            continue;
        };
        for (id, result) in victims.into_iter().zip(results) {
            if result == Ok(Status::Cancelled) {
                replace_expected(&mut expected, id, Expected::Cancelled);
            }
        }
    }
    expected
}

fn replace_expected(
    expected: &mut BTreeMap<JobId, Expected>,
    id: JobId,
    ends: Expected,
) -> Option<Expected> {
    expected.get_mut(&id).map(|place| std::mem::replace(place, ends))
}

fn assert_outcomes(checker: &Checker, expected: &BTreeMap<JobId, Expected>) {
    assert!(
        checker.faults.is_empty(),
        "{} faults, the first: {:#?}",
        checker.faults.len(),
        &checker.faults[..checker.faults.len().min(5)]
    );
    let (submitted, open) = checker.open();
    assert!(open.is_empty(), "{} have not ended: {:?}", open.len(), &open[..1]);
    for (id, ends) in expected {
        let Some((ended, _, failures)) = checker.outcome_of(*id) else {
            assert_eq!(*ends, Expected::MaybeAccepted, "job {id} was acknowledged, and never was");
            continue;
        };
        let ended = ended.unwrap();
        match ends {
            Expected::Completed => assert_eq!(ended, What::Completed, "job {id}"),
            Expected::Failed(retries) => {
                assert_eq!((ended, failures), (What::Failed, *retries), "job {id}");
            }
            Expected::Cancelled => assert_eq!(ended, What::Cancelled, "job {id}"),
            Expected::MaybeCancelled | Expected::MaybeAccepted => {}
        }
    }
    assert!(submitted <= expected.len(), "{submitted} of {} were made", expected.len());
}

//! The trait that each system implements, and the load generators. A cell is one benchmark case.

use std::error::Error;
use std::future::{Future, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::figures::{Latencies, Reading, Used, now_ns};

pub type Res<T> = Result<T, Box<dyn Error + Send + Sync>>;

const JOB_BYTES: usize = 256;

pub const WORKERS: usize = 4;

/// Maximum number of concurrent jobs per worker.
pub const SLOTS: usize = 64;

/// Maximum number of jobs that are submitted but not completed.
const ON_THEIR_WAY_MAX: usize = 512;

/// Number of submitting callers in the cycle cell.
const CYCLE_CALLERS: usize = 128;

/// Submits per second in the latency cell.
const RATE: u64 = 50;

/// Time allowed for workers to connect before the first submit.
const WORKERS_READY: Duration = Duration::from_millis(1500);

/// Delay before restarting a failed worker.
const WORKER_PAUSE: Duration = Duration::from_millis(300);

/// Delay before retrying a rejected submit.
const REFUSED_PAUSE: Duration = Duration::from_millis(20);

/// A submit fails after being rejected for this long.
const REFUSED_MAX: Duration = Duration::from_secs(30);

/// Delay after a failed submit, so that fast failures do not dominate the measurement.
const FAILED_PAUSE: Duration = Duration::from_millis(5);

/// How long to wait for requests that are still in flight at the end.
const PATIENCE: Duration = Duration::from_secs(15);

const SHOWN_MAX: u64 = 3;

#[derive(Debug)]
pub enum Failure {
    /// A temporary rejection. The submit is retried.
    Busy,
    Broken(String),
}

impl<E: Error> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Broken(error.to_string())
    }
}

pub trait System: Send + Sync + 'static {
    /// Creates an empty queue, if the system needs one.
    fn prepare(&self) -> impl Future<Output = Res<()>> + Send {
        ready(Ok(()))
    }

    /// Submits one job and waits until it is accepted. `slot` spreads callers over connections, and
    /// `number` identifies the job.
    fn submit(
        &self,
        slot: usize,
        number: u64,
        body: Bytes,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Submits several jobs in one request, with consecutive numbers.
    fn submit_many(
        &self,
        _slot: usize,
        _first: u64,
        _bodies: Vec<Bytes>,
    ) -> impl Future<Output = Result<(), Failure>> + Send {
        ready(Err(Failure::Broken("no request takes many jobs".into())))
    }

    /// Runs a worker with [`SLOTS`] slots until it fails.
    fn work(&self, worker: usize, sink: Arc<Sink>) -> impl Future<Output = Res<()>> + Send;

    /// Spawns a caller or worker on the executor that this client normally uses.
    fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        tokio::spawn(task)
    }

    /// Returns the servers' count of temporary rejections, for systems whose client library hides
    /// them by retrying.
    fn refused(&self) -> impl Future<Output = Option<u64>> + Send {
        ready(None)
    }
}

#[derive(Clone, Debug)]
pub struct Load {
    pub in_flight: usize,
    /// Jobs in one request; 1 is a plain submit.
    pub batch: usize,
    /// Duration of the measurement.
    pub time: Duration,
    /// Unmeasured time before the measurement.
    pub warm_up: Duration,
    /// Process ids of the servers.
    pub pids: Vec<u32>,
}

/// Builds a job body: a timestamp followed by incompressible bytes.
fn body(number: u64, stamp: u64) -> Bytes {
    let mut bytes = Vec::with_capacity(JOB_BYTES);
    bytes.extend_from_slice(&stamp.to_le_bytes());
    let mut rng = number.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
    while bytes.len() < JOB_BYTES {
        rng ^= rng << 13;
        rng ^= rng >> 7;
        rng ^= rng << 17;
        bytes.extend_from_slice(&rng.to_le_bytes());
    }
    bytes.into()
}

struct Shared<S> {
    system: Arc<S>,
    next: AtomicU64,
    counts: AtomicBool,
    stop: AtomicBool,
    done: AtomicU64,
    refused: AtomicU64,
    failed: AtomicU64,
    latencies: Latencies,
}

impl<S: System> Shared<S> {
    fn new(system: Arc<S>) -> Arc<Self> {
        Arc::new(Self {
            system,
            next: AtomicU64::new(1),
            counts: AtomicBool::new(false),
            stop: AtomicBool::new(false),
            done: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            latencies: Latencies::default(),
        })
    }

    /// Sends one request and retries it after temporary rejections. Returns the time since the
    /// first attempt.
    async fn request(&self, slot: usize, batch: usize, stamped: bool) -> Option<Duration> {
        let batch = batch.max(1);
        let first = self.next.fetch_add(batch as u64, Relaxed);
        let stamp = if stamped { now_ns() } else { 0 };
        let bodies: Vec<Bytes> = (0..batch as u64).map(|at| body(first + at, stamp)).collect();
        let began = Instant::now();
        loop {
            let tried = match bodies.as_slice() {
                [only] => self.system.submit(slot, first, only.clone()).await,
                many => self.system.submit_many(slot, first, many.to_vec()).await,
            };
            let why = match tried {
                Ok(()) => return Some(began.elapsed()),
                Err(Failure::Busy) => {
                    self.refused.fetch_add(1, Relaxed);
                    if began.elapsed() < REFUSED_MAX {
                        sleep(REFUSED_PAUSE).await;
                        continue;
                    }
                    format!("refused for {REFUSED_MAX:?}")
                }
                Err(Failure::Broken(why)) => why,
            };
            if self.failed.fetch_add(1, Relaxed) < SHOWN_MAX {
                eprintln!("a submit failed: {why}");
            }
            sleep(FAILED_PAUSE).await;
            return None;
        }
    }

    async fn refused_so_far(&self) -> u64 {
        self.system.refused().await.unwrap_or_else(|| self.refused.load(Relaxed))
    }

    fn failures(&self) -> u64 {
        self.failed.load(Relaxed)
    }
}

/// Returns the fraction of attempts that were rejected.
fn share(refused: u64, done: u64) -> f64 {
    refused as f64 / ((refused + done) as f64).max(1.0)
}

/// A closed loop in which each caller has one request in flight.
pub async fn submits<S: System>(system: Arc<S>, load: &Load) -> Res<Value> {
    let shared = Shared::new(system);
    let callers: Vec<JoinHandle<()>> = (0..load.in_flight)
        .map(|slot| {
            let (shared, batch) = (Arc::clone(&shared), load.batch);
            S::spawn(async move {
                while !shared.stop.load(Relaxed) {
                    let took = shared.request(slot, batch, false).await;
                    if let Some(took) = took.filter(|_| shared.counts.load(Relaxed)) {
                        shared.latencies.record(slot, took);
                        shared.done.fetch_add(1, Relaxed);
                    }
                }
            })
        })
        .collect();
    let (used, refused) = window(&shared, &shared.counts, load).await;
    shared.stop.store(true, Relaxed);
    let requests = shared.done.load(Relaxed);
    let end = Instant::now() + PATIENCE;
    for caller in callers {
        // A request that is still stuck after the deadline is not counted.
        if timeout(end.saturating_duration_since(Instant::now()), caller).await.is_err() {
            eprintln!("a request was still under way {PATIENCE:?} after the end");
        }
    }
    if requests == 0 {
        return Err("no submit was taken in the time that counts".into());
    }
    let mut result = used.json(requests * load.batch.max(1) as u64);
    result["latency"] = shared.latencies.json();
    result["refused_share"] = json!(share(refused, requests));
    result["failed"] = json!(shared.failures());
    Ok(result)
}

/// Collects deliveries and completions from the workers.
pub struct Sink {
    counts: AtomicBool,
    completed: AtomicU64,
    arrived: AtomicU64,
    room: Semaphore,
    latencies: Latencies,
}

impl Sink {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            counts: AtomicBool::new(false),
            completed: AtomicU64::new(0),
            arrived: AtomicU64::new(0),
            room: Semaphore::new(ON_THEIR_WAY_MAX),
            latencies: Latencies::default(),
        })
    }

    pub fn delivered(&self, body: &[u8]) {
        let stamp = body.first_chunk().map_or(0, |stamp| u64::from_le_bytes(*stamp));
        if stamp > 0 {
            let number = self.arrived.fetch_add(1, Relaxed);
            let took = Duration::from_nanos(now_ns().saturating_sub(stamp));
            self.latencies.record(number as usize, took);
        }
    }

    /// Records a completion, which allows another submit.
    pub fn completed(&self) {
        self.room.add_permits(1);
        if self.counts.load(Relaxed) {
            self.completed.fetch_add(1, Relaxed);
        }
    }
}

/// Warms up, then sets `counts` during the measurement. Returns the CPU time used and the number of
/// rejections.
async fn window<S: System>(shared: &Shared<S>, counts: &AtomicBool, load: &Load) -> (Used, u64) {
    sleep(load.warm_up).await;
    let refused = shared.refused_so_far().await;
    let before = Reading::take(&load.pids);
    counts.store(true, Relaxed);
    sleep(load.time).await;
    counts.store(false, Relaxed);
    let used = Reading::take(&load.pids).since(&before);
    (used, shared.refused_so_far().await.saturating_sub(refused))
}

/// Starts the workers and restarts any that fail.
fn start_workers<S: System>(system: &Arc<S>, sink: &Arc<Sink>) {
    for number in 0..WORKERS {
        let (system, sink) = (Arc::clone(system), Arc::clone(sink));
        S::spawn(async move {
            loop {
                match system.work(number, Arc::clone(&sink)).await {
                    Ok(()) => eprintln!("worker {number} ended"),
                    Err(error) => eprintln!("worker {number}: {error}"),
                }
                sleep(WORKER_PAUSE).await;
            }
        });
    }
}

/// Measures the maximum throughput of complete jobs: submit, assign and complete.
pub async fn cycle<S: System>(system: Arc<S>, load: &Load) -> Res<Value> {
    let sink = Sink::new();
    start_workers(&system, &sink);
    sleep(WORKERS_READY).await;
    let shared = Shared::new(system);
    for slot in 0..CYCLE_CALLERS {
        let (shared, sink) = (Arc::clone(&shared), Arc::clone(&sink));
        S::spawn(async move {
            while let Ok(room) = sink.room.acquire().await {
                if shared.request(slot, 1, false).await.is_some() {
                    // The permit is returned when the job completes.
                    room.forget();
                }
            }
        });
    }
    let (used, refused) = window(&shared, &sink.counts, load).await;
    // Workers and callers end with the process.
    let jobs = sink.completed.load(Relaxed);
    if jobs == 0 {
        return Err("no job was completed in the time that counts".into());
    }
    let mut result = used.json(jobs);
    result["refused_share"] = json!(share(refused, jobs));
    result["failed"] = json!(shared.failures());
    Ok(result)
}

/// Measures acknowledgement and delivery latency under light load.
pub async fn latency<S: System>(system: Arc<S>, load: &Load) -> Res<Value> {
    let sink = Sink::new();
    start_workers(&system, &sink);
    sleep(WORKERS_READY).await;
    let shared = Shared::new(system);
    let mut callers = Vec::new();
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / RATE as u32);
    let warm_ups = RATE * load.warm_up.as_secs();
    let mut before = Reading::take(&load.pids);
    for number in 0..warm_ups + RATE * load.time.as_secs() {
        ticks.tick().await;
        if number == warm_ups {
            before = Reading::take(&load.pids);
        }
        let (shared, is_counted) = (Arc::clone(&shared), number >= warm_ups);
        callers.push(S::spawn(async move {
            let took = shared.request(number as usize, 1, is_counted).await;
            if let Some(took) = took.filter(|_| is_counted) {
                shared.latencies.record(number as usize, took);
                shared.done.fetch_add(1, Relaxed);
            }
        }));
    }
    let used = Reading::take(&load.pids).since(&before);
    let end = Instant::now() + PATIENCE;
    for caller in callers {
        if timeout(end.saturating_duration_since(Instant::now()), caller).await.is_err() {
            return Err(format!("a submit was not answered {PATIENCE:?} after the end").into());
        }
    }
    let jobs = shared.done.load(Relaxed);
    while sink.arrived.load(Relaxed) < jobs {
        if Instant::now() > end {
            let arrived = sink.arrived.load(Relaxed);
            return Err(format!("{arrived} of {jobs} jobs came to a worker").into());
        }
        sleep(Duration::from_millis(10)).await;
    }
    if jobs == 0 {
        return Err("no submit was taken".into());
    }
    let mut result = used.json(jobs);
    result["acknowledged"] = shared.latencies.json();
    result["delivered"] = sink.latencies.json();
    result["failed"] = json!(shared.failures());
    Ok(result)
}

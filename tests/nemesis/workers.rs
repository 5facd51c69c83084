//! Payload workers: two that use the library, and one that is often late, silent or wrong.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use async_std::task;
use fastrand::Rng;
use futures::FutureExt as _;
use raftq::client::client::{CallOptions, Client};
use raftq::client::error::Error;
use raftq::client::worker::Worker;
use raftq::jobs::command::{Registration, Release, StatusUpdate};
use raftq::jobs::job::attempt::Attempt;
use raftq::jobs::job::{Serves, Verdict};
use raftq::jobs::options::Tags;
use raftq::jobs::output_layout::Layout;
use raftq::sim::history::job_model::{Op, Reported};
use raftq::types::{Fence, Incarnation, JobId, Millis, QueueName, WorkerId};
use raftq::wire::message::{Code, Reply, Request};

use crate::clients::{Load, QUEUE};
use crate::record::{FAILED_ON_PURPOSE, result_of};

/// The late worker's client id in the history.
const LATE_WORKER_ID: u64 = 1_000;

/// The client ids of the well-behaved workers.
const GOOD_WORKER_IDS: std::ops::RangeInclusive<u64> = 1_001..=1_002;

/// How often workers check whether the load has stopped.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The timeout of one request of the late worker, including retries.
const CALL_MAX: Duration = Duration::from_secs(3);

/// The late worker's heartbeat interval.
const HEARTBEAT: Duration = Duration::from_millis(900);

/// How long the late worker stays silent, both less and more than the 3 s lease.
const SILENCE_MS: std::ops::Range<u64> = 2_000..6_000;

/// Waits until the load has stopped and its remaining jobs have finished.
async fn wait_for_load_end(load: Arc<Load>) {
    while !load.is_over() {
        task::sleep(STOP_POLL_INTERVAL).await;
    }
}

/// Runs a library worker until the load stops.
pub async fn run_good_worker(load: Arc<Load>, number: u64) -> Result<(), Error> {
    let name = format!("nemesis-{number}");
    let client = load.client(&name, &mut Rng::new())?;
    let until = wait_for_load_end(Arc::clone(&load));
    let worker = Worker::new(&client).name(name).slots(6).queue(QUEUE, move |context, _payload| {
        let load = Arc::clone(&load);
        async move {
            let (job, fence) = (context.id(), context.fence());
            assigned(&load, number, job, context.attempt(), fence);
            let (outcome, took) = decide(fence);
            task::sleep(took).await;
            let (output, error) = match &outcome {
                Ok(output) => (output.as_bytes(), None),
                Err(error) => (&b""[..], Some(error.as_str())),
            };
            // The library retries the report until it gets a response, but does not expose it.
            let op = Op::Report {
                fence: fence.0,
                completed: outcome.is_ok(),
                result: result_of(None, output, error),
                outcome: None,
            };
            load.record.operation(number, job, load.record.now_us(), None, op);
            outcome
        }
    });
    worker.run_until(until).await.map(|_report| ())
}

/// Records that a worker received an assignment, which was made at some earlier time.
fn assigned(load: &Load, worker: u64, job: JobId, attempt: u32, fence: Fence) {
    let now_us = load.record.now_us();
    load.record.operation(
        worker,
        job,
        now_us,
        Some(now_us),
        Op::Assigned { attempt, fence: fence.0 },
    );
}

/// Picks the outcome and duration of an attempt. Most are quick, and a few outlast a failover.
fn decide(fence: Fence) -> (Result<String, String>, Duration) {
    let mut rng = Rng::with_seed(fence.0);
    let took_ms = match rng.u32(0..100) {
        0..70 => rng.u64(2..30),
        70..97 => rng.u64(30..300),
        _ => rng.u64(1_000..5_000),
    };
    let outcome = match rng.u32(0..100) {
        0..5 => Err(format!("{FAILED_ON_PURPOSE} under {fence}")),
        _ => Ok(format!("done under {fence}")),
    };
    (outcome, Duration::from_millis(took_ms))
}

pub struct LateWorker {
    load: Arc<Load>,
    client: Client,
    worker: WorkerId,
    queue: QueueName,
    incarnation: Incarnation,
    after: Fence,
    last_heartbeat: Option<Instant>,
    silent_until: Option<Instant>,
    rng: Rng,
    held: Vec<(Attempt, Instant)>,
}

impl LateWorker {
    pub fn new(load: &Arc<Load>, seed: u64) -> Result<Self, String> {
        let mut rng = Rng::with_seed(seed);
        let said = |error: &dyn std::fmt::Display| error.to_string();
        Ok(Self {
            client: load.client("late", &mut rng).map_err(|error| said(&error))?,
            load: Arc::clone(load),
            worker: WorkerId::new("nemesis-late").map_err(|error| said(&error))?,
            queue: QueueName::new(QUEUE).map_err(|error| said(&error))?,
            incarnation: Incarnation(0),
            after: Fence(0),
            last_heartbeat: None,
            silent_until: None,
            rng,
            held: Vec::new(),
        })
    }

    /// Works unreliably until the load stops, then releases its jobs.
    pub async fn run(mut self) {
        while !self.load.is_over() {
            let now = Instant::now();
            if self.silent_until.is_some_and(|until| now < until) {
                task::sleep(STOP_POLL_INTERVAL).await;
                continue;
            }
            if self.silent_until.take().is_some() {
                // Report late, after a silence in which the cluster may have reassigned the jobs.
                for (assignment, _) in std::mem::take(&mut self.held) {
                    let _it_registers_anew = self.report(&assignment, assignment.fence).await;
                }
                self.incarnation = Incarnation(0);
            }
            if self.incarnation == Incarnation(0) {
                self.register().await;
            }
            if self.last_heartbeat.is_none_or(|last_heartbeat| now >= last_heartbeat + HEARTBEAT) {
                self.beat().await;
            }
            self.reserve().await;
            self.work().await;
        }
        let jobs = self.held.drain(..).map(|(assignment, _)| (assignment.id, assignment.fence));
        let release = Release {
            worker: self.worker.clone(),
            incarnation: self.incarnation,
            jobs: jobs.collect(),
            leaving: true,
        };
        // If the release is lost, the worker's lease expires instead.
        let _heard = self.call(Request::ReleaseJobs(release)).await.is_ok();
        self.client.close().await;
    }

    async fn call(&self, request: Request) -> Result<Reply, Error> {
        self.client.call(request, CallOptions::timeout(CALL_MAX)).await
    }

    async fn register(&mut self) {
        let incarnation = Incarnation::first(wall(), self.rng.u64(..));
        let registration = Registration {
            worker: self.worker.clone(),
            incarnation,
            slots: 3,
            serves: Serves::Payloads(vec![self.queue.clone()]),
            gave_up: None,
            tags: Tags::default(),
        };
        if self.call(Request::RegisterWorker(registration, None)).await.is_ok() {
            self.incarnation = incarnation;
            self.held.clear();
        } else {
            task::sleep(STOP_POLL_INTERVAL).await;
        }
    }

    async fn beat(&mut self) {
        self.last_heartbeat = Some(Instant::now());
        let beat = Request::Heartbeat {
            worker: self.worker.clone(),
            incarnation: self.incarnation,
            draining: false,
            held: Vec::new(),
        };
        if let Err(error) = self.call(beat).await
            && error.refusal().is_some_and(|no| no.code == Code::FailedPrecondition)
        {
            // The cluster has declared the worker lost. The worker still reports its jobs.
            self.silent_until = Some(Instant::now());
        }
    }

    async fn reserve(&mut self) {
        if self.incarnation == Incarnation(0) {
            return;
        }
        let reserve = Request::Reserve {
            worker: self.worker.clone(),
            incarnation: self.incarnation,
            after: self.after,
            max: 3,
            wait_ms: 100,
        };
        let Ok(Reply::Reserved(assignments)) = self.call(reserve).await else { return };
        for assignment in assignments {
            assigned(
                &self.load,
                LATE_WORKER_ID,
                assignment.id,
                assignment.attempt,
                assignment.fence,
            );
            self.after = self.after.max(assignment.fence);
            let takes = Duration::from_millis(self.rng.u64(5..400));
            self.held.push((assignment, Instant::now() + takes));
        }
    }

    /// Finishes the jobs whose time is up, and misbehaves at random while doing so.
    async fn work(&mut self) {
        let now = Instant::now();
        let (due, held) =
            std::mem::take(&mut self.held).into_iter().partition(|(_, at)| *at <= now);
        self.held = held;
        let due: Vec<(Attempt, Instant)> = due;
        for (assignment, at) in due {
            let fence = assignment.fence;
            match self.rng.u32(0..100) {
                // Report twice. The second report is a duplicate.
                0..30 => {
                    self.report(&assignment, fence).await;
                }
                // First report with a fence that this worker never had.
                30..50 => {
                    self.report(&assignment, Fence(fence.0 - 1)).await;
                }
                // Stay silent for a while without releasing any job.
                50..54 => {
                    self.held.push((assignment, at));
                    let silence = Duration::from_millis(self.rng.u64(SILENCE_MS));
                    self.silent_until = Some(now + silence);
                    continue;
                }
                _ => {}
            }
            // Jobs are not reassigned while heartbeats continue, so retry the report.
            if !self.report(&assignment, fence).await {
                self.held.push((assignment, at));
            }
        }
    }

    /// Reports an attempt, and returns whether there was a response.
    async fn report(&self, assignment: &Attempt, fence: Fence) -> bool {
        let record = &self.load.record;
        let (outcome, _) = decide(assignment.fence);
        let completed = outcome.is_ok();
        let (output, error) = match outcome {
            Ok(output) => (output, None),
            Err(error) => (String::new(), Some(error)),
        };
        let result = result_of(None, output.as_bytes(), error.as_deref());
        let verdict = Verdict {
            completed,
            exit_code: None,
            output: output.into(),
            output_cut: false,
            error,
            layout: Layout::NONE,
        };
        let update = StatusUpdate { job: assignment.id, fence, verdict };
        let call_us = record.now_us();
        let answer = self.call(Request::UpdateJobStatus(update)).await;
        let return_us = record.now_us();
        let refusal = match answer {
            Ok(Reply::Updated(mut results)) => results.pop().map(Result::err),
            Err(Error::Refused { refusal, .. }) => Some(Some(*refusal)),
            Err(error) if error.is_definite() => return false,
            Ok(_) | Err(_) => None,
        };
        let outcome = match refusal {
            Some(None) => Some(Reported::Applied),
            Some(Some(refusal)) if refusal.code == Code::StaleFence => Some(Reported::StaleFence),
            Some(Some(refusal)) if refusal.code == Code::NotFound => Some(Reported::NotFound),
            Some(Some(refusal)) if !refusal.unknown => return false,
            Some(Some(_)) | None => None,
        };
        let op = Op::Report { fence: fence.0, completed, result, outcome };
        let return_us = outcome.map(|_| return_us);
        record.operation(LATE_WORKER_ID, assignment.id, call_us, return_us, op);
        outcome.is_some()
    }
}

/// Runs all workers until the load stops.
pub async fn all(load: Arc<Load>, seed: u64) -> Vec<String> {
    let late = match LateWorker::new(&load, seed) {
        Ok(late) => late,
        Err(why) => return vec![why],
    };
    let good = GOOD_WORKER_IDS.map(|number| run_good_worker(Arc::clone(&load), number));
    let ended =
        futures::future::join(futures::future::join_all(good), late.run().map(|()| ())).await;
    ended.0.into_iter().filter_map(Result::err).map(|error| format!("a worker: {error}")).collect()
}

/// Reads this machine's wall clock, which the nemesis does not shift.
fn wall() -> Millis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

//! Clients that submit, read, wait and cancel through the real library, and record every response.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use async_std::task;
use fastrand::Rng;
use raftq::client::client::{CallOptions, Client};
use raftq::client::error::Error;
use raftq::client::job::{Job, new_id};
use raftq::jobs::job::Status;
use raftq::sim::history::job_model::{Cancelled, Op, Submitted};
use raftq::types::JobId;
use raftq::wire::message::{Code, Reply, Request};

use crate::finish::HEALING_MAX;
use crate::record::{Class, Record, content_of, seen};

/// The queue of all payload jobs.
pub const QUEUE: &str = "nemesis";

/// Number of recent jobs that clients choose from, so that few concurrent operations share a job.
const RECENT_MAX: usize = 48;

/// The timeout of one operation, including retries.
const OPERATION_MAX: Duration = Duration::from_secs(3);

/// The timeout of a read that is pinned to one node. A paused node responds late, and its response
/// must not be stale.
const PINNED_READ_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The average interval between pinned reads.
const PINNED_READ_PAUSE: Duration = Duration::from_millis(80);

/// Number of recent jobs that pinned reads choose from. A recently deposed leader may not have
/// them.
const PINNED_READ_JOBS: usize = 6;

/// The timeout of one wait for a job to finish.
const WAIT: Duration = Duration::from_millis(400);

#[derive(Debug)]
pub struct Load {
    pub record: Arc<Record>,
    /// Set to stop the clients.
    pub over: AtomicBool,
    pub addrs: Vec<String>,
    /// The file that commands write to.
    pub effects: PathBuf,
    recent: Mutex<VecDeque<(JobId, Body)>>,
}

impl Load {
    pub fn new(record: Arc<Record>, addrs: Vec<String>, effects: PathBuf) -> Self {
        Self { record, over: AtomicBool::new(false), addrs, effects, recent: Mutex::default() }
    }

    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::SeqCst)
    }

    fn any_recent(&self, rng: &mut Rng) -> Option<JobId> {
        self.any_recent_job(rng).map(|(id, _)| id)
    }

    fn any_new(&self, rng: &mut Rng) -> Option<JobId> {
        let recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        recent.iter().rev().nth(rng.usize(0..PINNED_READ_JOBS)).map(|(id, _)| *id)
    }

    fn any_recent_job(&self, rng: &mut Rng) -> Option<(JobId, Body)> {
        let recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        recent.get(rng.usize(0..recent.len().max(1))).cloned()
    }

    fn add_recent(&self, id: JobId, body: Body) {
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        recent.push_back((id, body));
        if recent.len() > RECENT_MAX {
            recent.pop_front();
        }
    }

    pub fn client(&self, name: &str, rng: &mut Rng) -> Result<Client, Error> {
        let builder = Client::builder().seeds(self.addrs.clone()).name(name);
        builder
            .dice(rng.u64(..))
            .connect_timeout(Duration::from_secs(1))
            .request_timeout(OPERATION_MAX)
            .build()
    }
}

pub struct Caller {
    load: Arc<Load>,
    client: Client,
    number: u64,
    rng: Rng,
    /// A job whose submit had an unknown outcome and will be retried.
    again: Option<(JobId, Body)>,
}

#[derive(Clone, Debug)]
enum Body {
    Payload(String),
    Command,
}

impl Caller {
    pub fn new(load: &Arc<Load>, number: u64, seed: u64) -> Result<Self, Error> {
        let mut rng = Rng::with_seed(seed ^ (number + 1).wrapping_mul(0x9e37_79b9));
        let client = load.client(&format!("nemesis-{number}"), &mut rng)?;
        Ok(Self { load: Arc::clone(load), client, number, rng, again: None })
    }

    /// Runs one operation per `pause` on average until the load stops. Returns an error message if
    /// the client can then no longer reach the cluster.
    pub async fn run(mut self, pause: Duration) -> Option<String> {
        while !self.load.is_over() {
            let began = Instant::now();
            match (self.again.take(), self.rng.u32(0..100)) {
                (Some((job, body)), _) => self.submit(job, body).await,
                (None, 0..44) => {
                    let payload = format!("{:016x}", self.rng.u64(..));
                    // One payload in eight is too large to be kept in memory.
                    let times = if self.rng.u8(..) < 32 { 300 } else { 1 };
                    let payload = payload.repeat(times);
                    self.submit(new_id(), Body::Payload(payload)).await;
                }
                (None, 44..49) => self.submit(new_id(), Body::Command).await,
                // Submitting an existing job again must not change it.
                (None, 49..53) => {
                    if let Some((job, body)) = self.load.any_recent_job(&mut self.rng) {
                        self.submit(job, body).await;
                    }
                }
                (None, 53..80) => self.get().await,
                (None, 80..90) => self.wait().await,
                (None, _) => self.cancel().await,
            }
            let pause = pause.mul_f64(0.5 + self.rng.f64());
            task::sleep(pause.saturating_sub(began.elapsed())).await;
        }
        let lost = self.client.call(Request::Ping, CallOptions::timeout(HEALING_MAX)).await.err();
        self.client.close().await;
        lost.map(|error| format!("client {}: {error}", self.number))
    }

    async fn submit(&mut self, id: JobId, body: Body) {
        let record = Arc::clone(&self.load.record);
        let (job, content) = match &body {
            Body::Payload(text) => (Job::payload(QUEUE, text.clone()), content_of(text.as_bytes())),
            Body::Command => {
                let script = "echo \"$RAFTQ_JOB_ID $RAFTQ_FENCE $RAFTQ_ATTEMPT\" >>\"$1\"; echo $RAFTQ_FENCE";
                let file = self.load.effects.display().to_string();
                (Job::command(["sh", "-c", script, "sh", &file]), content_of(script.as_bytes()))
            }
        };
        let is_command = matches!(body, Body::Command);
        record.submitted(id, is_command, false);
        let call_us = record.now_us();
        let answer = self.client.submit(job.id(id)).await;
        let return_us = record.now_us();
        let op = |outcome| Op::Submit { content, repeated: true, outcome };
        match answer {
            Ok(submitted) => {
                let outcome = if submitted.created { Submitted::Created } else { Submitted::Known };
                record.operation(self.number, id, call_us, Some(return_us), op(Some(outcome)));
                record.submitted(id, is_command, true);
                record.sample(call_us, Class::Acknowledged);
                if submitted.created {
                    self.load.add_recent(id, body);
                }
            }
            Err(Error::Refused { refusal, .. }) if refusal.code == Code::AlreadyExists => {
                let outcome = Some(Submitted::AlreadyExists);
                record.operation(self.number, id, call_us, Some(return_us), op(outcome));
                record.sample(call_us, Class::Refused);
            }
            Err(error) => {
                let class = record.error(&error);
                record.sample(call_us, class);
                if class == Class::Unknown {
                    record.operation(self.number, id, call_us, None, op(None));
                    self.load.add_recent(id, body.clone());
                    self.again = self.rng.bool().then_some((id, body));
                }
            }
        }
    }

    async fn get(&mut self) {
        let Some(id) = self.load.any_recent(&mut self.rng) else { return };
        let record = Arc::clone(&self.load.record);
        let call_us = record.now_us();
        let answer = self.client.get(id).await;
        let return_us = Some(record.now_us());
        match answer {
            Ok(view) => {
                let op = Op::Look { seen: Some(seen(&view)) };
                record.operation(self.number, id, call_us, return_us, op);
                record.sample(call_us, Class::Acknowledged);
            }
            Err(Error::Refused { refusal, .. }) if refusal.code == Code::NotFound => {
                record.operation(self.number, id, call_us, return_us, Op::Look { seen: None });
                record.sample(call_us, Class::Acknowledged);
            }
            Err(error) => {
                let class = record.error(&error);
                record.sample(call_us, class);
            }
        }
    }

    async fn wait(&mut self) {
        let Some(id) = self.load.any_recent(&mut self.rng) else { return };
        let record = Arc::clone(&self.load.record);
        let call_us = record.now_us();
        let answer = self.client.wait(&[id], Some(WAIT)).await;
        let return_us = Some(record.now_us());
        match answer.map(|mut answers| answers.pop()) {
            Ok(Some(Ok(view))) => {
                let op = Op::Look { seen: Some(seen(&view)) };
                record.operation(self.number, id, call_us, return_us, op);
            }
            Ok(Some(Err(refusal))) if refusal.code == Code::NotFound => {
                record.operation(self.number, id, call_us, return_us, Op::Look { seen: None });
            }
            Ok(_) => {}
            Err(error) => {
                record.error(&error);
            }
        }
    }

    async fn cancel(&mut self) {
        let Some(id) = self.load.any_recent(&mut self.rng) else { return };
        let record = Arc::clone(&self.load.record);
        let call_us = record.now_us();
        let answer = self.client.cancel(&[id]).await;
        let return_us = record.now_us();
        let outcome = match answer.map(|mut answers| answers.pop()) {
            Ok(Some(Ok(Status::Cancelled))) => Cancelled::Cancelled,
            Ok(Some(Ok(status))) => Cancelled::Ended(Some(status)),
            Ok(Some(Err(refusal))) if refusal.code == Code::NotFound => Cancelled::NotFound,
            // The job had already completed or failed.
            Ok(Some(Err(refusal))) if refusal.code == Code::FailedPrecondition => {
                Cancelled::Ended(None)
            }
            Ok(Some(Err(refusal))) if !refusal.unknown => {
                record.sample(call_us, Class::Refused);
                return;
            }
            Ok(_) => {
                record.operation(
                    self.number,
                    id,
                    call_us,
                    None,
                    Op::Cancel { repeated: true, outcome: None },
                );
                record.sample(call_us, Class::Unknown);
                return;
            }
            Err(error) => {
                let class = record.error(&error);
                record.sample(call_us, class);
                if class == Class::Unknown {
                    record.operation(
                        self.number,
                        id,
                        call_us,
                        None,
                        Op::Cancel { repeated: true, outcome: None },
                    );
                }
                return;
            }
        };
        let op = Op::Cancel { repeated: true, outcome: Some(outcome) };
        record.operation(self.number, id, call_us, Some(return_us), op);
        record.sample(call_us, Class::Acknowledged);
    }
}

/// Reads jobs through one fixed node until the load stops. A partitioned, paused or deposed node
/// may fail to respond, but any response must be correct.
pub async fn pinned_reader(load: Arc<Load>, number: u64, addr: String) {
    let mut rng = Rng::with_seed(number);
    let Ok(client) = load.client(&format!("nemesis-{number}"), &mut rng) else { return };
    while !load.is_over() {
        task::sleep(PINNED_READ_PAUSE.mul_f64(0.5 + rng.f64())).await;
        let Some(id) = load.any_new(&mut rng) else { continue };
        let options = CallOptions::timeout(PINNED_READ_TIMEOUT).node(addr.as_str());
        let call_us = load.record.now_us();
        let seen = match client.call(Request::get_job(id), options).await {
            Ok(Reply::Job(view)) => Some(seen(&view)),
            Err(Error::Refused { refusal, .. }) if refusal.code == Code::NotFound => None,
            Ok(_) | Err(_) => continue,
        };
        let return_us = Some(load.record.now_us());
        load.record.operation(number, id, call_us, return_us, Op::Look { seen });
    }
    client.close().await;
}

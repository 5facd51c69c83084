//! raftq through its own client library, as a program would use it.

use std::future::{pending, poll_fn, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use raftq::{Client, Code, Error, Job, JobId, Refusal, Worker, new_id};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::load::{Failure, Res, SLOTS, Sink, System};

/// Timeout for fetching a node's metrics.
const METRICS_TIME: Duration = Duration::from_secs(5);

const QUEUE: &str = "jobs";

/// The `keep_output` of the task libraries.
const RESULT_BYTES_MAX: usize = 1 << 20;

pub struct Raftq {
    nodes: Vec<String>,
    /// All submits share one connection to the leader.
    client: Client,
    /// The id of job 0. Ids are consecutive, so a retried submit keeps its id.
    base: u128,
    /// Whether jobs have the options that the task libraries send.
    sends_tasks: bool,
}

impl Raftq {
    pub fn new(nodes: &[String], sends_tasks: bool) -> Res<Self> {
        let base = u128::from_be_bytes(new_id().0) & !u128::from(u64::MAX);
        Ok(Self { nodes: nodes.to_vec(), client: client(nodes)?, base, sends_tasks })
    }

    fn job(&self, number: u64, body: Bytes) -> Job {
        let id = JobId((self.base | u128::from(number)).to_be_bytes());
        let job = Job::payload(QUEUE, body).id(id);
        if self.sends_tasks {
            job.meta("task", "send_mail").keep_output(RESULT_BYTES_MAX).retries(3)
        } else {
            job
        }
    }
}

fn client(nodes: &[String]) -> Res<Client> {
    Ok(Client::builder().seeds(nodes.iter().cloned()).build()?)
}

/// The library retries for 10 s. If it still reports a temporary rejection, the caller retries.
fn failure(error: &Error) -> Failure {
    match error.refusal() {
        Some(refusal) if is_busy(refusal) => Failure::Busy,
        Some(_) | None => Failure::Broken(error.to_string()),
    }
}

fn is_busy(refusal: &Refusal) -> bool {
    refusal.code == Code::ResourceExhausted
}

impl System for Raftq {
    async fn submit(&self, _slot: usize, number: u64, body: Bytes) -> Result<(), Failure> {
        let submitted = self.client.submit(self.job(number, body)).await;
        submitted.map(drop).map_err(|error| failure(&error))
    }

    async fn submit_many(
        &self,
        _slot: usize,
        first: u64,
        bodies: Vec<Bytes>,
    ) -> Result<(), Failure> {
        let jobs = (first..).zip(bodies).map(|(number, body)| self.job(number, body));
        let results = self.client.submit_batch(jobs).await.map_err(|error| failure(&error))?;
        match results.into_iter().find_map(Result::err) {
            None => Ok(()),
            Some(refusal) if is_busy(&refusal) => Err(Failure::Busy),
            Some(refusal) => Err(Failure::Broken(refusal.to_string())),
        }
    }

    async fn work(&self, worker: usize, sink: Arc<Sink>) -> Res<()> {
        let begun = AtomicU64::new(0);
        Worker::new(&client(&self.nodes)?)
            .name(format!("compare-{worker}"))
            .slots(u32::try_from(SLOTS)?)
            .queue(QUEUE, move |_context, payload| {
                sink.delivered(&payload);
                // The library sends the reports. A slot is freed only when its report is committed,
                // so each start after the first `SLOTS` implies a completion.
                if begun.fetch_add(1, Relaxed) >= SLOTS as u64 {
                    sink.completed();
                }
                ready(Ok::<Bytes, String>(Bytes::new()))
            })
            .run_until(pending())
            .await?;
        Ok(())
    }

    /// Callers, workers and connections share one executor to avoid wakeups across runtimes.
    fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        let (tokio, mut task) = (Handle::current(), Box::pin(task));
        tokio::spawn(async_std::task::spawn(poll_fn(move |context| {
            // The task uses tokio's timers.
            let _entered = tokio.enter();
            task.as_mut().poll(context)
        })))
    }

    async fn refused(&self) -> Option<u64> {
        let mut sum = 0;
        for node in &self.nodes {
            sum += timeout(METRICS_TIME, refusals_of(node)).await.ok()?.ok()?;
        }
        Some(sum)
    }
}

/// Returns how many requests a node has rejected because it was overloaded.
async fn refusals_of(node: &str) -> Res<u64> {
    let mut stream = TcpStream::connect(node).await?;
    let question = format!("GET /metrics HTTP/1.1\r\nHost: {node}\r\nConnection: close\r\n\r\n");
    stream.write_all(question.as_bytes()).await?;
    let mut page = String::new();
    stream.read_to_string(&mut page).await?;
    let name = "raftq_refusals_total{code=\"RESOURCE_EXHAUSTED\"} ";
    let count = page.lines().find_map(|line| line.strip_prefix(name));
    Ok(count.ok_or("the metrics have no refusals")?.trim().parse()?)
}

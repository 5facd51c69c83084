//! The end of a run: waits for the cluster to recover, then reads every job from every node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use async_std::task;
use raftq::client::client::{CallOptions, Client};
use raftq::client::error::Error;
use raftq::client::job::{Job, new_id};
use raftq::jobs::job::{JobView, Status};
use raftq::sim::history::job_model::Op;
use raftq::types::{Index, JobId, NodeId};
use raftq::wire::members::MemberChange;
use raftq::wire::message::{ClusterStatus, Filter, Reply, Request};
use raftq::wire::reads::{Findings, Viewpoint};

use crate::cluster::Cluster;
use crate::record::{Record, seen};
use crate::verify::FINAL_READERS;

/// How long a healed cluster may take to recover, to finish its jobs, and to report equal digests.
pub const HEALING_MAX: Duration = Duration::from_secs(90);

/// The polling interval.
const PAUSE: Duration = Duration::from_millis(50);

/// The timeout of one request, including retries.
const REQUEST_MAX: Duration = Duration::from_secs(5);

const PAGE: u32 = 500;

/// The state of each job as one node reported it.
pub type JobStates = BTreeMap<JobId, (Status, u64)>;

/// The client that inspects the cluster.
pub struct Inspector {
    client: Client,
    cluster: Arc<Cluster>,
    /// Jobs that this client submitted to advance the log.
    fillers: Mutex<BTreeSet<JobId>>,
}

impl Inspector {
    pub fn new(cluster: &Arc<Cluster>) -> Result<Self, Error> {
        let builder = Client::builder().seeds(cluster.addrs()).name("nemesis-looker");
        let client = builder.request_timeout(REQUEST_MAX).build()?;
        Ok(Self { client, cluster: Arc::clone(cluster), fillers: Mutex::default() })
    }

    /// Starts removing a node.
    pub fn remove(&self, id: usize) -> task::JoinHandle<Result<Reply, Error>> {
        let client = self.client.clone();
        let request = Request::ChangeMembers(MemberChange::Remove(NodeId(id as u64)));
        task::spawn(async move { client.call(request, CallOptions::timeout(HEALING_MAX)).await })
    }

    /// Returns whether a node responds at this address.
    pub async fn responds(&self, addr: &str) -> bool {
        let options = CallOptions::timeout(Duration::from_millis(300)).node(addr);
        self.client.call(Request::Ping, options).await.is_ok()
    }

    /// Returns the cluster as its leader sees it, if there is one.
    pub async fn status(&self) -> Option<ClusterStatus> {
        let request = Request::GetClusterStatus(Viewpoint::Leader, Findings::Omit);
        let options = CallOptions::timeout(Duration::from_secs(1));
        let Ok(Reply::ClusterStatus(status, _)) = self.client.call(request, options).await else {
            return None;
        };
        status.from_leader.then_some(*status)
    }

    /// Waits until a leader is in contact with every node, and returns how long that took.
    pub async fn wait_connected(&self, limit: Duration) -> Option<Duration> {
        let began = Instant::now();
        while began.elapsed() < limit {
            let status = self.status().await;
            let alive =
                |status: &ClusterStatus| status.nodes.iter().filter(|node| node.is_alive).count();
            if status.is_some_and(|status| alive(&status) == self.cluster.ids().len()) {
                return Some(began.elapsed());
            }
            task::sleep(PAUSE).await;
        }
        None
    }

    /// Waits until all of these jobs have finished, and returns any violations.
    pub async fn wait_finished(&self, jobs: &[JobId]) -> Vec<String> {
        let end = Instant::now() + HEALING_MAX;
        let mut wrong = Vec::new();
        for chunk in jobs.chunks(500) {
            let left = end.saturating_duration_since(Instant::now());
            match self.client.wait(chunk, Some(left)).await {
                Ok(views) => {
                    let open = views.iter().flatten().filter(|view| !view.status.is_final());
                    wrong.extend(open.map(|view| {
                        format!(
                            "job {} is still {} {HEALING_MAX:?} after healing",
                            view.id,
                            view.status.as_str()
                        )
                    }));
                }
                Err(error) => wrong.push(error.to_string()),
            }
        }
        wrong
    }

    /// Waits until all nodes report the same digest at an index after all earlier work, and returns
    /// that index.
    pub async fn digests(&self) -> Result<Index, String> {
        let end = Instant::now() + HEALING_MAX;
        let mut target = None;
        let mut last = "no leader".to_owned();
        while Instant::now() < end {
            if let Some(status) = self.status().await {
                let target = *target.get_or_insert(status.commit_index);
                if let Some(differ) = digest_mismatch(&status) {
                    return Err(differ);
                }
                if let Some(index) = self.equal(&status).filter(|index| *index > target) {
                    return Ok(index);
                }
                last = format!("{:?}", status.nodes);
            }
            // Nodes compute a digest every 64 entries, so submit jobs to reach the next digest.
            let id = new_id();
            self.fillers.lock().unwrap_or_else(PoisonError::into_inner).insert(id);
            if self.client.submit(Job::command(["true"]).id(id)).await.is_err() {
                task::sleep(PAUSE).await;
            }
        }
        Err(format!("no equal digests within {HEALING_MAX:?}: {last}"))
    }

    fn equal(&self, status: &ClusterStatus) -> Option<Index> {
        let first = status.nodes.first()?;
        let same = |(index, digest): (Index, &str)| {
            index == first.digest_index && digest == first.digest && !digest.is_empty()
        };
        let count =
            status.nodes.iter().filter(|node| same((node.digest_index, &node.digest))).count();
        (count == self.cluster.ids().len()).then_some(first.digest_index)
    }

    /// Reads every job from every node, and records the responses.
    pub async fn read_all_jobs(
        &self,
        cluster: &Cluster,
        record: &Arc<Record>,
    ) -> Result<Vec<JobStates>, String> {
        let fillers = self.fillers.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut all = Vec::new();
        for node in cluster.ids() {
            let addr = cluster.net.addr(node);
            let mut shown = JobStates::new();
            let mut after = None;
            loop {
                let call_us = record.now_us();
                let filter = Filter { after, limit: PAGE, ..Filter::default() };
                let options = CallOptions::timeout(HEALING_MAX).node(addr.as_str());
                let answer = self.client.call(Request::ListJobs(Box::new(filter)), options).await;
                let (jobs, more) = match answer {
                    Ok(Reply::Jobs { jobs, more, .. }) => (jobs, more),
                    Ok(other) => return Err(format!("node {node} lists {other:?}")),
                    Err(error) => {
                        return Err(format!("node {node} does not list its jobs: {error}"));
                    }
                };
                after = jobs.last().map(|job| job.id);
                for job in jobs.iter().filter(|job| !fillers.contains(&job.id)) {
                    note(record, node, call_us, job);
                    shown.insert(job.id, (job.status, job.fence.map_or(0, |fence| fence.0)));
                }
                if !more {
                    break;
                }
            }
            all.push(shown);
        }
        Ok(all)
    }
}

fn note(record: &Record, node: usize, call_us: u64, job: &JobView) {
    let op = Op::Look { seen: Some(seen(job)) };
    record.operation(FINAL_READERS + node as u64, job.id, call_us, Some(record.now_us()), op);
}

/// Finds two nodes with different digests at the same index.
fn digest_mismatch(status: &ClusterStatus) -> Option<String> {
    let known = |at: usize| {
        status.nodes.get(at).filter(|node| node.digest_index > Index(0) && !node.digest.is_empty())
    };
    (0..status.nodes.len()).find_map(|at| {
        let one = known(at)?;
        let other = (at + 1..status.nodes.len())
            .filter_map(known)
            .find(|other| other.digest_index == one.digest_index && other.digest != one.digest)?;
        Some(format!("node {} and node {} differ at index {}", one.id, other.id, one.digest_index))
    })
}

//! Polls every node, bypassing network faults, and records which node is the leader.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use async_std::task;
use raftq::client::client::{CallOptions, Client};
use raftq::wire::message::{ClusterStatus, Reply, Request};
use raftq::wire::reads::{Findings, Viewpoint};

/// The polling interval.
const PAUSE: Duration = Duration::from_millis(150);

/// The timeout of one poll.
const STATUS_TIMEOUT: Duration = Duration::from_millis(700);

/// A period in which a node was observed to be the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderPeriod {
    pub term: u64,
    pub node: usize,
    pub from_ms: u64,
    pub to_ms: u64,
}

/// The leaders observed so far.
#[derive(Debug)]
pub struct Watch {
    began: Instant,
    over: AtomicBool,
    /// By term and node.
    reigns: Mutex<BTreeMap<(u64, usize), LeaderPeriod>>,
}

impl Watch {
    pub fn new(began: Instant) -> Self {
        Self { began, over: AtomicBool::new(false), reigns: Mutex::default() }
    }

    fn reigns_now(&self) -> MutexGuard<'_, BTreeMap<(u64, usize), LeaderPeriod>> {
        self.reigns.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Stops polling.
    pub fn end(&self) {
        self.over.store(true, Ordering::SeqCst);
    }

    /// Returns the leader of the highest term.
    pub fn leader(&self) -> Option<usize> {
        self.reigns_now().last_key_value().map(|((_, node), _)| *node)
    }

    /// Returns all observed leaders, ordered by term.
    pub fn reigns(&self) -> Vec<LeaderPeriod> {
        self.reigns_now().values().copied().collect()
    }

    /// Finds terms with more than one leader.
    pub fn faults(&self) -> Vec<String> {
        let reigns = self.reigns();
        reigns
            .windows(2)
            .filter_map(|pair| match pair {
                [one, other] if one.term == other.term => Some(format!(
                    "term {} has two leaders: node {} and node {}",
                    one.term, one.node, other.node
                )),
                _ => None,
            })
            .collect()
    }

    /// Polls one node until `end` is called.
    pub async fn run(self: Arc<Self>, node: usize, addr: String) {
        let builder = Client::builder().seeds([addr.clone()]).name("nemesis-watch");
        let Ok(client) = builder.connect_timeout(STATUS_TIMEOUT).build() else { return };
        while !self.over.load(Ordering::SeqCst) {
            let options = CallOptions::timeout(STATUS_TIMEOUT).node(addr.as_str());
            let asked = client
                .call(Request::GetClusterStatus(Viewpoint::Local, Findings::Omit), options)
                .await;
            if let Ok(Reply::ClusterStatus(status, _)) = asked {
                self.record_status(node, &status);
            }
            task::sleep(PAUSE).await;
        }
        client.close().await;
    }

    fn record_status(&self, node: usize, status: &ClusterStatus) {
        let own = status.nodes.iter().find(|one| one.id.0 == node as u64);
        if own.is_none_or(|own| own.role != "leader") {
            return;
        }
        let now_ms = self.now_ms();
        let fresh = LeaderPeriod { term: status.term.0, node, from_ms: now_ms, to_ms: now_ms };
        self.reigns_now().entry((status.term.0, node)).or_insert(fresh).to_ms = now_ms;
    }
}

//! Runs the production client's call logic on the simulated network.
//!
//! Messages and simulated time replace the sockets and clock of [`crate::client::client::Client`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::client::call::decisions::{Call, Reached, Step};
use crate::client::call::known_nodes::{Addr, Cluster};
use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::types::NodeId;
use crate::wire::message::{Reply, Request};

/// Maximum steps of one call at one instant. Redirects need far fewer.
const STEPS_MAX: usize = 64;

/// Returns whether a node currently accepts connections.
pub type Up<'a> = &'a dyn Fn(NodeId) -> bool;

/// An outgoing request.
#[derive(Clone, Debug)]
pub struct Sending {
    pub to: NodeId,
    pub request: Request,
    /// The correlation id.
    pub corr: u64,
}

/// A finished call.
#[derive(Debug)]
pub struct Done<T> {
    /// The caller's label for the call.
    pub tag: T,
    pub request: Arc<Request>,
    /// The result that the production client would return.
    pub result: Result<Reply, Error>,
    /// How many times the request was sent.
    pub sent: u32,
    /// The call's start time, on the recorder's clock.
    pub began: u64,
    /// The node that sent the final response.
    pub answered_by: Option<NodeId>,
}

#[derive(Debug)]
enum Stage {
    /// The time of the call's next step.
    Due(Moment),
    /// The call is waiting for a response.
    Sent { to: Addr, corr: u64, until: Moment },
}

#[derive(Debug)]
struct PendingCall<T> {
    tag: T,
    call: Call,
    stage: Stage,
    sent: u32,
    started_at: u64,
}

/// One client's knowledge of the cluster, and its calls.
#[derive(Debug)]
pub struct Calling<T> {
    nodes: u64,
    cluster: Cluster,
    pending: BTreeMap<u64, PendingCall<T>>,
    /// The next call number or correlation id. Numbers are not reused within a world.
    next: u64,
    done: Vec<Done<T>>,
}

#[must_use]
pub fn addr_of(node: NodeId) -> Addr {
    Addr::from(format!("sim:{node}"))
}

#[must_use]
pub fn node_at(addr: &str) -> Option<NodeId> {
    addr.strip_prefix("sim:")?.parse().ok().map(NodeId)
}

impl<T: Clone> Calling<T> {
    /// Creates a client that knows all nodes.
    #[must_use]
    pub fn new(nodes: u64, seed: u64) -> Self {
        Self {
            nodes,
            cluster: cluster_with_all_addresses(nodes, seed),
            pending: BTreeMap::new(),
            next: 1,
            done: Vec::new(),
        }
    }

    /// Forgets everything about the cluster except its nodes.
    pub fn meet_anew(&mut self, seed: u64) {
        self.cluster = cluster_with_all_addresses(self.nodes, seed);
    }

    pub fn begin(&mut self, tag: T, request: Request, now: u64, timeout: Duration, began: u64) {
        self.begin_at(tag, request, None, now, timeout, began);
    }

    /// Starts a call, restricted to one node if `only` is set.
    pub fn begin_at(
        &mut self,
        tag: T,
        request: Request,
        only: Option<NodeId>,
        now: u64,
        timeout: Duration,
        started_at: u64,
    ) {
        let now = Moment(now);
        let deadline = now.after(timeout);
        let only = only.map(addr_of);
        let call = Call::new(Arc::new(request), only, &mut self.cluster, now, deadline);
        let flight = PendingCall { tag, call, stage: Stage::Due(now), sent: 0, started_at };
        self.pending.insert(self.next, flight);
        self.next += 1;
    }

    /// Returns the number of calls in flight.
    #[must_use]
    pub fn len(&self) -> usize {
        self.pending.len()
    }

    /// Returns whether all calls have finished and been collected.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.done.is_empty()
    }

    /// Drops every call, as in a crash. Returns the uncollected calls, except unfinished calls that
    /// were never sent.
    pub fn forget(&mut self) -> Vec<Done<T>> {
        let flights = std::mem::take(&mut self.pending).into_values();
        let nothing =
            |flight: &PendingCall<T>| Error::Invalid(format!("sent {} times", flight.sent));
        let cut_short = flights.filter(|flight| flight.sent > 0).map(|flight| {
            let error = nothing(&flight);
            finished_call(flight, Err(error), None)
        });
        let mut all = std::mem::take(&mut self.done);
        all.extend(cut_short);
        all
    }

    /// Returns each request and its start time, if the request is in flight or its response is
    /// uncollected.
    pub fn under_way(&self) -> impl Iterator<Item = (&Request, u64)> {
        let open = self.pending.values().filter(|flight| flight.sent > 0);
        let open = open.map(|flight| (&**flight.call.request(), flight.started_at));
        open.chain(self.done.iter().map(|done| (&*done.request, done.began)))
    }

    /// Runs every step that is due.
    pub fn step(&mut self, now: u64, up: Up<'_>, sendings: &mut Vec<Sending>) {
        let now = Moment(now);
        let due: Vec<u64> = self
            .pending
            .iter()
            .filter(|(_, flight)| match &flight.stage {
                Stage::Due(at) => *at <= now,
                Stage::Sent { until, .. } => *until <= now,
            })
            .map(|(number, _)| *number)
            .collect();
        for number in due {
            let Some(mut flight) = self.pending.remove(&number) else { continue };
            if let Stage::Sent { to, .. } = &flight.stage {
                flight.call.unanswered(&mut self.cluster, to, true, now);
            }
            self.run_call_until_blocked(number, flight, now, up, sendings);
        }
    }

    /// Advances one call until it blocks or finishes.
    fn run_call_until_blocked(
        &mut self,
        number: u64,
        mut flight: PendingCall<T>,
        now: Moment,
        up: Up<'_>,
        sendings: &mut Vec<Sending>,
    ) {
        let cluster = &mut self.cluster;
        for _ in 0..STEPS_MAX {
            match flight.call.step(cluster, now) {
                Step::Wait { until } => {
                    flight.stage = Stage::Due(until);
                    self.pending.insert(number, flight);
                    return;
                }
                Step::Fail(error) => {
                    self.done.push(finished_call(flight, Err(error), None));
                    return;
                }
                Step::Reach(addrs) => {
                    let Some((addr, node)) = find_reachable_node(cluster, &addrs, now, up) else {
                        flight.call.unreached(
                            cluster,
                            "the node is not running".into(),
                            false,
                            now,
                        );
                        continue;
                    };
                    let Reached::Send { until } = flight.call.reached(cluster, &addr, now) else {
                        continue;
                    };
                    let corr = self.next;
                    self.next += 1;
                    flight.sent += 1;
                    let request = Request::clone(flight.call.request());
                    sendings.push(Sending { to: node, request, corr });
                    flight.stage = Stage::Sent { to: addr, corr, until };
                    self.pending.insert(number, flight);
                    return;
                }
            }
        }
        flight.stage = Stage::Due(now.after(Duration::from_millis(10)));
        self.pending.insert(number, flight);
    }

    /// Handles a response. A response to an abandoned request is dropped.
    pub fn answered(&mut self, corr: u64, reply: Reply, now: u64) {
        let now = Moment(now);
        let found = self.pending.iter().find_map(|(number, flight)| match &flight.stage {
            Stage::Sent { corr: open, to, .. } if *open == corr => Some((*number, to.clone())),
            Stage::Sent { .. } | Stage::Due(_) => None,
        });
        let Some((number, to)) = found else { return };
        let Some(mut flight) = self.pending.remove(&number) else { return };
        match flight.call.answered(&mut self.cluster, &to, reply, now) {
            Some(result) => self.done.push(finished_call(flight, result, node_at(&to))),
            None => {
                flight.stage = Stage::Due(now);
                self.pending.insert(number, flight);
            }
        }
    }

    /// Handles a node's crash. Requests already sent to that node have an unknown outcome.
    pub fn broke(&mut self, node: NodeId, now: u64) {
        let now = Moment(now);
        for flight in self.pending.values_mut() {
            if let Stage::Sent { to, .. } = &flight.stage
                && node_at(to) == Some(node)
            {
                let to = to.clone();
                flight.call.lost(&mut self.cluster, &to, true, "the node died", now);
                flight.stage = Stage::Due(now);
            }
        }
    }

    /// Collects the finished calls.
    pub fn take_done(&mut self) -> Vec<Done<T>> {
        std::mem::take(&mut self.done)
    }

    /// Returns when the next step is due.
    #[must_use]
    pub fn wake_at(&self) -> u64 {
        if !self.done.is_empty() {
            return 0;
        }
        let due = self.pending.values().map(|flight| match &flight.stage {
            Stage::Due(at) => at.0,
            Stage::Sent { until, .. } => until.0,
        });
        due.min().unwrap_or(u64::MAX)
    }
}

fn cluster_with_all_addresses(nodes: u64, seed: u64) -> Cluster {
    Cluster::new((1..=nodes).map(|id| addr_of(NodeId(id))), seed)
}

fn finished_call<T>(
    flight: PendingCall<T>,
    result: Result<Reply, Error>,
    answered_by: Option<NodeId>,
) -> Done<T> {
    Done {
        request: Arc::clone(flight.call.request()),
        tag: flight.tag,
        result,
        sent: flight.sent,
        began: flight.started_at,
        answered_by,
    }
}

/// Finds the first node that accepts a connection. Marks each unreachable node as failed.
fn find_reachable_node(
    cluster: &mut Cluster,
    addrs: &[Addr],
    now: Moment,
    up: Up<'_>,
) -> Option<(Addr, NodeId)> {
    for addr in addrs {
        match node_at(addr) {
            Some(node) if up(node) => return Some((addr.clone(), node)),
            Some(_) | None => cluster.failed(addr, now),
        }
    }
    None
}

//! What a client knows of the cluster: node addresses, the leader, and the retry budget.

use std::sync::Arc;
use std::time::Duration;

use crate::client::moment::Moment;
use crate::types::{ClusterId, NodeId, Term};
use crate::wire::hello::NODES_MAX;
use crate::wire::hello::Welcome;
use crate::wire::message::LeaderHint;

/// A node's `HOST:PORT`, as given in a seed or by another node.
pub type Addr = Arc<str>;

/// Maximum number of seeds per client.
pub const SEEDS_MAX: usize = 64;

/// Maximum number of known addresses: seeds and voters.
pub const ADDRS_MAX: usize = SEEDS_MAX + NODES_MAX;

/// An address that has failed is tried last for this long.
const FAILURE_PENALTY: Duration = Duration::from_secs(1);

/// The known state of a cluster, shared by all calls of one client.
///
/// - Seeds are never removed. Any other address is removed only if the newest leader does not list
///   it or the address limit is reached.
/// - `term` never decreases, and `leader` is the leader of that term.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
    id: ClusterId,
    leader: Option<Addr>,
    hint: Option<LeaderHint>,
    term: Term,
    /// The round-robin position in `nodes`.
    cursor: usize,
    budget: RetryBudget,
    rng: fastrand::Rng,
}

#[derive(Debug)]
struct Node {
    addr: Addr,
    is_seed: bool,
    /// Whether the latest node list contains this address.
    is_advertised: bool,
    /// A node at this address has accepted a connection.
    was_reached: bool,
    failed_at: Option<Moment>,
}

impl Node {
    fn new(addr: Addr, is_seed: bool) -> Self {
        Self { addr, is_seed, is_advertised: false, was_reached: false, failed_at: None }
    }

    fn has_failed_recently(&self, now: Moment) -> bool {
        self.failed_at.is_some_and(|at| now.since(at) < FAILURE_PENALTY)
    }
}

impl Cluster {
    /// Uses the first [`SEEDS_MAX`] addresses. All randomness derives from `seed`.
    #[must_use]
    pub fn new(seeds: impl IntoIterator<Item = Addr>, seed: u64) -> Self {
        let mut nodes: Vec<Node> = Vec::new();
        for addr in seeds.into_iter().take(SEEDS_MAX) {
            if nodes.iter().all(|node| node.addr != addr) {
                nodes.push(Node::new(addr, true));
            }
        }
        Self {
            nodes,
            id: ClusterId::default(),
            leader: None,
            hint: None,
            term: Term(0),
            cursor: 0,
            budget: RetryBudget::default(),
            rng: fastrand::Rng::with_seed(seed),
        }
    }

    /// Returns the cluster's id, which is unknown until a node reports it. Every later `HELLO`
    /// includes it, so that the client cannot connect to another cluster by mistake.
    #[must_use]
    pub fn id(&self) -> ClusterId {
        self.id
    }

    /// Returns the leader's address, if known.
    #[must_use]
    pub fn leader(&self) -> Option<&Addr> {
        self.leader.as_ref()
    }

    /// Returns the newest leader hint, which may be stale.
    #[must_use]
    pub fn hint(&self) -> Option<&LeaderHint> {
        self.hint.as_ref()
    }

    /// Returns all known addresses, seeds first.
    #[must_use]
    pub fn addrs(&self) -> Vec<Addr> {
        self.nodes.iter().map(|node| node.addr.clone()).collect()
    }

    /// Returns whether the client has reached a node at an address that the cluster advertises.
    pub(crate) fn has_reached_advertised_addr(&self) -> bool {
        self.nodes.iter().any(|node| node.is_advertised && node.was_reached)
    }

    /// Returns one address for each node. The addresses are the advertised ones if this client can
    /// reach them. Otherwise they are the seeds. Mixing the two sets could count a node twice,
    /// because a seed may be an alias of an advertised address.
    pub(crate) fn one_addr_per_node(&self) -> Vec<Addr> {
        let is_inside = self.has_reached_advertised_addr();
        let counts = |node: &&Node| if is_inside { node.is_advertised } else { node.is_seed };
        self.nodes.iter().filter(counts).map(|node| node.addr.clone()).collect()
    }

    pub(crate) fn fork_rng(&mut self) -> fastrand::Rng {
        self.rng.fork()
    }

    /// Records a node's handshake. The first handshake determines the client's cluster. For a node
    /// of another cluster, this method records nothing and returns `false`. The client must not
    /// send requests to such a node (`wire-spec.md` §8).
    #[must_use]
    pub fn welcomed(&mut self, addr: &Addr, welcome: &Welcome) -> bool {
        if self.id.is_unknown() {
            self.id = welcome.cluster;
        } else if !welcome.cluster.is_unknown() && welcome.cluster != self.id {
            return false;
        }
        self.listed(welcome.node, welcome.leader.as_ref(), &welcome.nodes);
        if let Some(node) = self.nodes.iter_mut().find(|node| node.addr == *addr) {
            (node.failed_at, node.was_reached) = (None, true);
        }
        true
    }

    /// Records the node list from node `by`. A follower's list may be stale, so it is used only to
    /// add addresses (`wire-spec.md` §8).
    pub fn listed(&mut self, by: NodeId, leader: Option<&LeaderHint>, nodes: &[(NodeId, String)]) {
        let is_whole = leader.is_some_and(|hint| self.learn(hint) && hint.id == by);
        let listed = || nodes.iter().take(NODES_MAX).map(|(_, addr)| addr.as_str());
        for addr in listed() {
            if self.nodes.iter().all(|node| *node.addr != *addr) {
                self.nodes.push(Node::new(addr.into(), false));
            }
        }
        if !nodes.is_empty() {
            for node in &mut self.nodes {
                node.is_advertised = listed().any(|addr| *addr == *node.addr);
            }
        }
        let learned = self.nodes.iter().filter(|node| !node.is_seed).count();
        let surplus = if is_whole { learned } else { learned.saturating_sub(NODES_MAX) };
        let is_former = |node: &mut Node| !node.is_seed && listed().all(|addr| *addr != *node.addr);
        self.nodes.extract_if(.., is_former).take(surplus).for_each(drop);
        if self.cursor >= self.nodes.len() {
            self.cursor = 0;
        }
    }

    /// Records a leader hint. Returns `false` for a hint from an older term, because following it
    /// could cause a loop.
    pub fn learn(&mut self, hint: &LeaderHint) -> bool {
        if hint.term < self.term {
            return false;
        }
        self.term = hint.term;
        self.hint = Some(hint.clone());
        if self.leader.as_deref() != Some(hint.addr.as_str()) {
            self.leader = Some(Addr::from(hint.addr.as_str()));
        }
        true
    }

    /// Records that a node is not the leader or is unreachable, so that another is tried next.
    pub fn does_not_lead(&mut self, addr: &Addr) {
        if self.leader.as_ref() == Some(addr) {
            self.leader = None;
        }
        // Many calls may fail together, but the cursor should advance only once. So check that the
        // cursor still points to this node.
        let count = self.nodes.len().max(1);
        if self.nodes.get(self.cursor).is_some_and(|node| node.addr == *addr) {
            self.cursor = (self.cursor + 1) % count;
        }
    }

    /// Records that a node was unreachable or that its connection broke.
    pub fn failed(&mut self, addr: &Addr, now: Moment) {
        self.does_not_lead(addr);
        if let Some(node) = self.nodes.iter_mut().find(|node| node.addr == *addr) {
            node.failed_at = Some(now);
        }
    }

    /// Returns the addresses in the order to try them. The list starts with `first` and ends with
    /// `last`. The other addresses are in round-robin order, but addresses that failed recently are
    /// moved to the back.
    #[must_use]
    pub fn order(&self, first: Option<&Addr>, last: Option<&Addr>, now: Moment) -> Vec<Addr> {
        let mut order: Vec<Addr> = Vec::with_capacity(self.nodes.len() + 1);
        order.extend(first.cloned());
        let start = self.cursor.min(self.nodes.len());
        let (before, from) = self.nodes.split_at(start);
        for fails in [false, true] {
            for node in from.iter().chain(before) {
                let is_placed = first == Some(&node.addr) || last == Some(&node.addr);
                if node.has_failed_recently(now) == fails && !is_placed {
                    order.push(node.addr.clone());
                }
            }
        }
        order.extend(last.filter(|last| first != Some(*last)).cloned());
        order
    }

    /// Credits the retry budget for one new call.
    pub(crate) fn credit_retry_budget(&mut self) {
        self.budget.deposit(BUDGET_PER_CALL);
    }

    /// Spends one retry from the budget. Returns `false` if the budget is exhausted.
    pub(crate) fn try_spend_retry(&mut self, now: Moment) -> bool {
        self.budget.try_withdraw(now)
    }
}

/// The cost of one retry.
const BUDGET_PER_RETRY: u64 = 100;

/// Credit earned per call. In the long run, this allows one retry for every five calls.
const BUDGET_PER_CALL: u64 = 20;

/// Credit earned per millisecond. This rate allows 100 retries a second, so a lightly used client
/// never exhausts its budget.
const BUDGET_PER_MS: u64 = 10;

/// The initial and maximum budget: 1000 retries.
const BUDGET_MAX: u64 = 1000 * BUDGET_PER_RETRY;

/// Limits the retry load on a struggling cluster. When the budget is exhausted, calls back off for
/// longer, but still fail only at their deadline.
#[derive(Debug)]
struct RetryBudget {
    balance: u64,
    refilled_at: Moment,
}

impl Default for RetryBudget {
    fn default() -> Self {
        Self { balance: BUDGET_MAX, refilled_at: Moment(0) }
    }
}

impl RetryBudget {
    fn deposit(&mut self, amount: u64) {
        self.balance = self.balance.saturating_add(amount).min(BUDGET_MAX);
    }

    fn try_withdraw(&mut self, now: Moment) -> bool {
        let elapsed_ms = now.0.saturating_sub(self.refilled_at.0);
        self.refilled_at = self.refilled_at.max(now);
        self.deposit(elapsed_ms.saturating_mul(BUDGET_PER_MS));
        let Some(left) = self.balance.checked_sub(BUDGET_PER_RETRY) else { return false };
        self.balance = left;
        true
    }
}

/// Returns whether `text` has the form `HOST:PORT`.
pub(crate) fn is_addr(text: &str) -> bool {
    text.rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{DirId, Level};

    fn cluster(seeds: &[&str]) -> Cluster {
        Cluster::new(seeds.iter().map(|seed| Addr::from(*seed)), 1)
    }

    fn hint(id: u64, addr: &str, term: u64) -> LeaderHint {
        LeaderHint { id: NodeId(id), addr: addr.into(), term: Term(term) }
    }

    fn order(cluster: &Cluster, now: u64) -> Vec<String> {
        cluster.order(cluster.leader(), None, Moment(now)).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn failed_address_is_tried_last_for_a_second() {
        let mut cluster = cluster(&["a", "b", "c", "a"]);
        assert_eq!(order(&cluster, 0), ["a", "b", "c"]);
        cluster.failed(&"a".into(), Moment(100));
        assert_eq!(order(&cluster, 100), ["b", "c", "a"]);
        cluster.failed(&"b".into(), Moment(200));
        assert_eq!(order(&cluster, 1099), ["c", "a", "b"]);
        assert_eq!(order(&cluster, 1250), ["c", "a", "b"], "the round goes on from where it stood");
    }

    #[test]
    fn concurrent_failures_rotate_the_addresses_once() {
        let mut cluster = cluster(&["a", "b", "c"]);
        for _ in 0..10_000 {
            cluster.failed(&"a".into(), Moment(100));
        }
        assert_eq!(order(&cluster, 5000), ["b", "c", "a"]);
    }

    #[test]
    fn leader_hint_of_a_lower_term_is_ignored() {
        let mut cluster = cluster(&["a"]);
        assert!(cluster.learn(&hint(2, "b", 7)));
        assert!(!cluster.learn(&hint(1, "a", 6)));
        assert_eq!(cluster.leader().map(|addr| &**addr), Some("b"));
        cluster.failed(&"b".into(), Moment(5));
        assert_eq!(cluster.leader(), None);
        assert!(!cluster.learn(&hint(1, "a", 6)), "the term outlives the leader");
        assert!(cluster.learn(&hint(3, "c", 8)));
    }

    #[test]
    fn handshake_replaces_known_voters_and_keeps_seed_addresses() {
        let mut cluster = cluster(&["a"]);
        let mut welcome = Welcome {
            version: 1,
            cluster: ClusterId([7; 16]),
            node: NodeId(1),
            dir: DirId::default(),
            leader: None,
            nodes: vec![(NodeId(1), "b".into()), (NodeId(2), "c".into())],
            frame_bytes_max: 1,
            in_flight_max: 1,
            log: None,
            level: Level::FIRST,
            level_max: Level::NEWEST,
        };
        assert!(cluster.welcomed(&"a".into(), &welcome));
        assert_eq!(order(&cluster, 0), ["a", "b", "c"]);
        assert_eq!(cluster.id(), ClusterId([7; 16]));
        welcome.nodes = vec![(NodeId(2), "c".into()), (NodeId(3), "d".into())];
        welcome.cluster = ClusterId::default();
        assert!(cluster.welcomed(&"a".into(), &welcome), "a node may not know its cluster yet");
        assert_eq!(order(&cluster, 0), ["a", "b", "c", "d"]);
        welcome.leader = Some(hint(1, "a", 1));
        assert!(cluster.welcomed(&"a".into(), &welcome));
        assert_eq!(order(&cluster, 0), ["a", "c", "d"]);
        welcome.nodes = vec![(NodeId(9), "z".into())];
        welcome.cluster = ClusterId([8; 16]);
        assert!(!cluster.welcomed(&"a".into(), &welcome), "the first cluster met is the one meant");
        assert_eq!(order(&cluster, 0), ["a", "c", "d"]);
        assert_eq!(cluster.id(), ClusterId([7; 16]));
    }

    #[test]
    fn non_leader_member_list_only_adds_addresses_up_to_a_limit() {
        let mut cluster = cluster(&["seed"]);
        let list = |addr: &str| [(NodeId(2), addr.to_owned())];
        cluster.listed(NodeId(1), Some(&hint(1, "seed", 7)), &list("new"));
        cluster.listed(NodeId(3), Some(&hint(1, "seed", 7)), &list("old"));
        cluster.listed(NodeId(3), Some(&hint(3, "c", 6)), &list("older"));
        assert_eq!(order(&cluster, 0), ["seed", "new", "old", "older"]);
        (0..NODES_MAX).for_each(|at| cluster.listed(NodeId(3), None, &list(&at.to_string())));
        assert_eq!(order(&cluster, 0)[..2], ["seed", "0"]);
        assert_eq!(cluster.addrs().len(), 1 + NODES_MAX);
    }

    #[test]
    fn retry_budget_refills_with_time_and_calls() {
        let mut budget = RetryBudget::default();
        assert!((0..1000).all(|_| budget.try_withdraw(Moment(0))));
        assert!(!budget.try_withdraw(Moment(9)));
        assert!(budget.try_withdraw(Moment(10)));
        assert!(!budget.try_withdraw(Moment(10)));
        (0..5).for_each(|_| budget.deposit(BUDGET_PER_CALL));
        assert!(budget.try_withdraw(Moment(10)));
    }
}

//! A simulated world: its nodes, their messages and the event loop.

use std::collections::BTreeMap;
use std::fmt;

use fastrand::Rng;

use crate::jobs::command::Limits;
use crate::jobs::filter::Filter;
use crate::jobs::job::Status;
use crate::queue::machine::Machine;
use crate::replica::core::Replica;
use crate::replica::input::Input;
use crate::sim::actors::Actors;
use crate::sim::actors::access::Access;
use crate::sim::actors::crons::CronPatience;
use crate::sim::checks::Checks;
use crate::sim::checks::expiries::ExpiryChecker;
use crate::sim::checks::healing::HealingRequests;
use crate::sim::checks::last_segments::LastSegments;
use crate::sim::checks::leases::LeaseCounts;
use crate::sim::checks::oracle::Oracle;
use crate::sim::cluster::network::Network;
use crate::sim::cluster::node::Node;
use crate::sim::cluster::operator::{Operator, SPARES};
use crate::sim::cluster::snapshot_transfers::Transfers;
use crate::sim::cluster::storage::{DurableState, Store};
use crate::sim::cluster::uplinks::Uplinks;
use crate::sim::event::{Caller, EventKind, Queue, Requester};
use crate::sim::faults::{
    Fault, Groups, generate_faults, with_lease_testing_faults, with_member_changes,
};
use crate::sim::settings::random_limits;
use crate::sim::violation::Violation;
use crate::types::{Level, NodeId};
use crate::wire::message::Reply;

/// The initial time of every world's clocks.
pub(super) const BEGIN_MS: u64 = 100_000_000;

pub const NODES_MAX: u64 = 7;

/// Interval between checks of whether a healed world has settled.
const SETTLE_MS: u64 = 200;

/// Deadline for a healed world to elect a leader.
const LEADER_MS_MAX: u64 = 15_000;

/// How long a world without faults may take to finish all jobs. The world may have only one slot,
/// and each handler that ignores its timeout occupies that slot for 5 s. The time starts again
/// while a lease is expiring, which may take 5 min.
const FAULT_FREE_MS_MAX: u64 = 400_000;

/// In a world with long attempts, the first round has faults for this much longer. Automatic leases
/// have then grown before many of the faults.
const LONG_ROUND_MS: u64 = 40_000;

/// Selects the quarter of all worlds in which jobs save checkpoints.
const CHECKPOINTS_SALT: u64 = 405;

/// A world's parameters. The same plan gives the same world.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    /// Nodes, 1 to [`NODES_MAX`].
    pub nodes: u64,
    pub groups: Groups,
    /// The numbers of the faults to inject. `None` injects all.
    pub only: Option<Vec<u32>>,
}

/// A world's statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// A hash of all events, identical for the same plan.
    pub trace: u64,
    pub simulated_ms: u64,
    pub events: u64,
    pub faults: u64,
    /// Submits acknowledged.
    pub acknowledged: u64,
    /// Reads answered.
    pub reads: u64,
    /// Worker reports accepted.
    pub reports: u64,
    /// Accepted reports about commands under a guard.
    pub commands: u64,
    /// Events delivered to watchers.
    pub watched: u64,
    /// Historical reads that matched an earlier read.
    pub reread: u64,
    /// Per-job histories checked for linearizability.
    pub histories: u64,
    /// Operations in those histories.
    pub operations: u64,
    /// Node starts.
    pub starts: u64,
    /// Snapshots installed from a peer.
    pub installs: u64,
    /// Disks on which damage was detected.
    pub damaged: u64,
    /// Nodes that healed from damage.
    pub healed: u64,
    /// Times that nodes restarted with temporary new disks.
    pub new_disks: u64,
    /// Committed changes of the voters.
    pub reconfigured: u64,
    /// Nodes whose directory was replaced.
    pub replaced: u64,
    /// Nodes that learned of their removal.
    pub retired: u64,
    /// Entries committed.
    pub committed: u64,
    /// Cron slots that became jobs.
    pub slots: u64,
    /// New clusters restored or recovered from this one.
    pub restores: u64,
}

impl Report {
    /// Adds another report. The result depends on the order in which hashes are combined.
    pub fn add(&mut self, other: &Self) {
        self.trace = mix(self.trace, other.trace);
        self.simulated_ms += other.simulated_ms;
        self.events += other.events;
        self.faults += other.faults;
        self.acknowledged += other.acknowledged;
        self.reads += other.reads;
        self.reports += other.reports;
        self.watched += other.watched;
        self.commands += other.commands;
        self.reread += other.reread;
        self.histories += other.histories;
        self.operations += other.operations;
        self.starts += other.starts;
        self.installs += other.installs;
        self.damaged += other.damaged;
        self.healed += other.healed;
        self.new_disks += other.new_disks;
        self.reconfigured += other.reconfigured;
        self.replaced += other.replaced;
        self.retired += other.retired;
        self.committed += other.committed;
        self.slots += other.slots;
        self.restores += other.restores;
    }
}

/// A violation and its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    pub what: String,
    /// Time since the start of the world.
    pub at_ms: u64,
    /// The round (starting at 0), and the milliseconds since its start. Later faults cannot be the
    /// cause.
    pub round: (usize, u64),
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (after {}.{:03} s)", self.what, self.at_ms / 1000, self.at_ms % 1000)
    }
}

/// A simulated cluster with its clients and workers.
pub struct World {
    /// `plan.nodes` counts all machines, including spares.
    pub(super) plan: Plan,
    /// Number of machines that bootstrap the cluster.
    pub(super) initial_nodes: u64,
    pub(super) operator: Operator,
    pub(super) rng: Rng,
    pub(super) now: u64,
    pub(super) queue: Queue,
    pub(super) nodes: Vec<Node>,
    /// The state known to be durable on each node's disk, in node order.
    pub(super) durable: Vec<DurableState>,
    pub(super) network: Network,
    pub(super) uplinks: Uplinks,
    pub(super) transfers: Transfers,
    pub(super) oracle: Oracle,
    pub(super) healing_requests: HealingRequests,
    /// Only in worlds where no other program takes disk space during a catch-up.
    pub(super) last_segments: Option<LastSegments>,
    pub(super) limits: Limits,
    pub(super) faults: Vec<Fault>,
    /// The length of each round's fault phase, in ms.
    rounds: Vec<u64>,
    pub(super) round: usize,
    round_started_at: u64,
    pub(super) healed_at: Option<u64>,
    pub(super) actors: Actors,
    /// A third of the worlds use tokens.
    pub(super) access: Option<Access>,
    /// When clients and workers run next.
    actors_at: u64,
    pub(super) checks: Checks,
    pub(super) cron_patience: CronPatience,
    pub(super) expiries: ExpiryChecker,
    /// A third of the worlds have long attempts, and disconnect their workers.
    pub(super) has_long_attempts: bool,
    /// The last time at which the healed world's leader had a detached attempt.
    detached_at: u64,
    pub(super) report: Report,
    pub(super) sampled: u64,
    /// The highest level that any node has seen.
    pub(super) level: Level,
    /// Whether the nodes use [`crate::sim::settings::Settings::with_scaled_down_defaults`].
    pub(super) is_scaled: bool,
    /// The responses that [`Caller::Submitter`] has not taken yet.
    pub(super) submitter_replies: Vec<(u64, Reply)>,
}

/// Mixes a value into a hash.
#[must_use]
pub fn mix(hash: u64, value: u64) -> u64 {
    (hash ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(23)
}

impl World {
    #[must_use]
    pub fn new(plan: Plan) -> Self {
        let initial_nodes = plan.nodes.clamp(1, NODES_MAX);
        let mut chores = Rng::with_seed(mix(0x6f70_6572_6174_6f72, plan.seed));
        let changes = plan.groups.net && plan.groups.disk && chores.u32(0..3) == 0;
        // A set of machines is an 8-bit mask, so there are at most eight.
        let nodes = if changes { (initial_nodes + SPARES).min(8) } else { initial_nodes };
        let mut rng = Rng::with_seed(mix(0x7261_6674_712d_7369, plan.seed));
        // Newcomers and `Asleep` faults have their own random generators, so they do not affect
        // other random choices.
        let mut own = Rng::with_seed(mix(0x6e65_7763_6f6d_6572, plan.seed));
        // Storage takes ids from the thread's random generator.
        fastrand::seed(rng.u64(..));
        let mut rounds: Vec<u64> = (0..rng.usize(1..=4)).map(|_| rng.u64(3_000..60_000)).collect();
        let mut outages = Rng::with_seed(mix(0x6c65_6173_6573, plan.seed));
        let has_long_attempts = outages.u32(0..3) == 0;
        if let Some(first) = rounds.first_mut().filter(|_| has_long_attempts) {
            *first += LONG_ROUND_MS;
        }
        let mut faults =
            generate_faults(plan.groups, nodes, &rounds, &mut rng.fork(), &mut own.fork());
        if changes {
            faults = with_member_changes(faults, &rounds, &mut chores);
        }
        if has_long_attempts && plan.groups.net {
            faults = with_lease_testing_faults(faults, plan.groups, nodes, &rounds, &mut outages);
        }
        if let Some(only) = &plan.only {
            faults.retain(|fault| only.contains(&fault.id));
        }
        let access_seed = mix(0x7265_766f_6b65, plan.seed);
        let mut world = Self {
            initial_nodes,
            operator: Operator::default(),
            now: BEGIN_MS,
            queue: Queue::default(),
            nodes: (1..=nodes).map(|id| Node::new(NodeId(id), rng.fork())).collect(),
            durable: (1..=nodes).map(|_| DurableState::default()).collect(),
            network: Network::new(rng.fork()),
            uplinks: Uplinks::default(),
            transfers: Transfers::new(rng.fork()),
            oracle: Oracle::default(),
            healing_requests: HealingRequests::default(),
            last_segments: None,
            limits: random_limits(&mut rng.fork()),
            faults,
            rounds,
            round: 0,
            round_started_at: 0,
            healed_at: None,
            actors: Actors::new(&mut rng.fork(), &mut own, nodes),
            access: access_seed.is_multiple_of(3).then(|| Access::new(access_seed, nodes)),
            actors_at: 0,
            checks: Checks::default(),
            cron_patience: CronPatience::default(),
            expiries: ExpiryChecker::default(),
            has_long_attempts,
            detached_at: 0,
            report: Report::default(),
            sampled: 0,
            level: Level::FIRST,
            is_scaled: false,
            submitter_replies: Vec::new(),
            plan: Plan { nodes, ..plan },
            rng,
        };
        if mix(CHECKPOINTS_SALT, world.plan.seed).is_multiple_of(4) {
            world.actors.enable_checkpoints();
        }
        world.start_on_old_version();
        world.init_spares_and_operator();
        for id in 1..=nodes {
            world.schedule_node_start(NodeId(id), BEGIN_MS);
        }
        world.start_round();
        world
    }

    /// Creates a healed world with production settings, in which the ordinary clients rest. The
    /// plan must have no faults.
    pub(super) fn without_workload(plan: Plan) -> Self {
        let mut world = Self::new(plan);
        (world.queue, world.healed_at, world.is_scaled) = (Queue::default(), Some(BEGIN_MS), true);
        world.actors.set_long_attempts_allowed(false);
        world.nodes.iter_mut().for_each(|node| node.wall_ahead_ms = 0);
        (1..=world.plan.nodes).for_each(|id| world.schedule_node_start(NodeId(id), BEGIN_MS));
        world
    }

    #[must_use]
    pub fn report(&self) -> Report {
        let mut report = self.report;
        report.simulated_ms = self.now - BEGIN_MS;
        report.events = self.queue.total_scheduled();
        (report.acknowledged, report.reads) = self.actors.counts();
        (report.reports, report.commands) = self.actors.reports();
        report.watched = self.actors.watched();
        report.reread = self.actors.reread();
        let checked = self.checks.total();
        (report.histories, report.operations) = (checked.histories, checked.operations);
        report.reconfigured = self.oracle.voter_change_count();
        report.committed = self.oracle.commit_index().0;
        report.slots = self.checks.crons_fired();
        report
    }

    pub(super) fn lease_counts(&self) -> LeaseCounts {
        self.checks.coverage_counts()
    }

    /// Adds the current time to a violation.
    #[must_use]
    pub fn broken(&self, what: Violation) -> Broken {
        let at_ms = self.now - BEGIN_MS;
        Broken { what, at_ms, round: (self.round, self.now - self.round_started_at) }
    }

    /// Runs the next event. Returns `false` when the world has ended.
    pub fn step(&mut self) -> Result<bool, Violation> {
        let Some((at, what)) = self.queue.pop() else { return Ok(false) };
        self.now = at;
        self.mix_into_trace(at);
        if matches!(what, EventKind::Settle) {
            return self.end_round_if_settled();
        }
        self.handle_or_defer_event(what)?;
        Ok(true)
    }

    /// Runs the events of the next `ms` milliseconds.
    pub(super) fn run_for(&mut self, ms: u64) -> Result<(), Violation> {
        let end = self.now + ms;
        while self.queue.next_event_at().is_some_and(|at| at <= end) && self.step()? {}
        self.now = end;
        Ok(())
    }

    #[must_use]
    pub fn faults(&self) -> &[Fault] {
        &self.faults
    }

    pub(super) fn schedule_after(&mut self, after: u64, what: EventKind) {
        self.queue.schedule(self.now + after, what);
    }

    pub(super) fn mix_into_trace(&mut self, value: u64) {
        self.report.trace = mix(self.report.trace, value);
    }

    pub(super) fn node_mut(&mut self, id: NodeId) -> Option<&mut Node> {
        self.nodes.get_mut(node_index(id))
    }

    /// Returns a node if it is still running with the given `life`.
    pub(super) fn node_if_alive(&mut self, id: NodeId, life: u64) -> Option<&mut Node> {
        self.node_mut(id).filter(|node| node.life == life && node.replica.is_some())
    }

    /// Returns a node's replica if the node is running.
    pub(super) fn replica(&self, id: NodeId) -> Option<&Replica<Requester>> {
        self.nodes.get(node_index(id))?.replica.as_ref()
    }

    /// Returns a node's storage if the node has not restarted since `life`.
    pub(super) fn store_if_alive(&mut self, id: NodeId, life: u64) -> Option<&mut Store> {
        self.node_if_alive(id, life)?.store.as_mut()
    }

    /// Returns the leader with the highest term.
    pub(super) fn leader(&self) -> Option<NodeId> {
        let leading = self.nodes.iter().filter_map(|node| {
            let raft = node.replica.as_ref()?.raft();
            (raft.leader() == Some(node.name)).then(|| (raft.term(), node.id))
        });
        leading.max().map(|(_, id)| id)
    }

    pub(super) fn leader_machine(&self) -> Option<&Machine> {
        Some(self.replica(self.leader()?)?.machine())
    }

    pub(super) fn start_round(&mut self) {
        self.round_started_at = self.now;
        self.healed_at = None;
        self.operator = Operator::default();
        self.actors.set_long_attempts_allowed(self.has_long_attempts);
        for (number, fault) in self.faults.iter().enumerate() {
            if fault.round == self.round {
                self.queue.schedule(self.now + fault.at_ms, EventKind::Fault(number));
            }
        }
        let faulty_ms = self.rounds.get(self.round).copied().unwrap_or_default();
        self.schedule_after(faulty_ms, EventKind::Heal);
        self.schedule_actor_run();
    }

    fn handle_or_defer_event(&mut self, what: EventKind) -> Result<(), Violation> {
        if let Some(awake) = self.event_node_paused_until(&what) {
            // A paused node receives its disk's completions when it wakes.
            self.queue.schedule(awake, what);
            return Ok(());
        }
        self.handle_event(what)
    }

    fn handle_event(&mut self, what: EventKind) -> Result<(), Violation> {
        match what {
            EventKind::Tick { node, life } => self.tick_node(node, life),
            EventKind::Dial { from, life, to, pause_ms } => {
                self.dial_with_retry(from, life, to, pause_ms)
            }
            EventKind::Message { from, name, dir, to, to_dir, message } => {
                let is_wiped = |node: &Node| node.has_joined && node.dir != to_dir;
                if !self.can_nodes_connect(from, to)
                    || self.nodes.get(node_index(to)).is_some_and(is_wiped)
                {
                    // A connection breaks when the remote node's disk is replaced.
                    return Ok(());
                }
                if let Some(replica) = self.replica(to) {
                    let last = replica.raft().last_index();
                    self.healing_requests.record_incoming_message(from, to, &message.message, last);
                }
                self.deliver_input(to, Input::Peer { from: name, dir, message: *message })
            }
            EventKind::Condition { name, dir, to, condition } => {
                if let Some(node) = self.node_mut(to).filter(|node| node.replica.is_some()) {
                    node.conditions.insert(name, (dir, *condition));
                }
                Ok(())
            }
            EventKind::Transmit => {
                self.transmit_queued_data();
                Ok(())
            }
            EventKind::Clean { node, life, cleanup } => {
                self.delete_spare_files(node, life, cleanup)
            }
            EventKind::PeerLost { node, lost } => self.deliver_input(node, Input::PeerLost(lost)),
            EventKind::Synced { node, life, seq } => self.complete_sync(node, life, seq),
            EventKind::Read { node, life, read } => self.complete_log_read(node, life, &read),
            EventKind::SnapshotWritten { node, life } => self.complete_snapshot_write(node, life),
            EventKind::Release { node, life, up_to } => self.release_old_segment(node, life, up_to),
            EventKind::Prepare { node, life } => {
                if let Some(store) = self.store_if_alive(node, life) {
                    store.prepare_next_segment();
                }
                Ok(())
            }
            EventKind::Bulk { from, to, token, step } => {
                self.run_transfer_step(from, to, token, step)
            }
            EventKind::SnapshotEnded { from, life, to, outcome } => {
                self.report_transfer_outcome(from, life, to, outcome)
            }
            EventKind::Request { to, request, requester } => {
                let now = self.now;
                let Some(node) = self.node_mut(to) else { return Ok(()) };
                let arrived = node.uptime_ticks(now);
                self.deliver_input(
                    to,
                    Input::Request { request: *request, waiter: requester, arrived },
                )
            }
            EventKind::Response { requester, reply } => {
                self.deliver_reply(requester, *reply);
                Ok(())
            }
            EventKind::Actors => self.run_actors(),
            EventKind::Operator => self.send_operator_requests(),
            EventKind::Start(id) => self.start_node(id),
            EventKind::OldDisks(number) => {
                if number == self.report.new_disks {
                    self.restore_old_disks();
                }
                Ok(())
            }
            EventKind::Relapse { node, life } => {
                self.cut_power_if_healing(node, life);
                Ok(())
            }
            EventKind::HandOver(node) => self.start_graceful_stop(node),
            EventKind::Exit { node, life } => {
                if self.node_if_alive(node, life).is_some() {
                    self.stop_and_schedule_restart(node, "it was asked to stop");
                }
                Ok(())
            }
            EventKind::Fault(number) => {
                let Some(fault) = self.faults.get(number).copied() else { return Ok(()) };
                if self.healed_at.is_none() {
                    self.inject_fault(fault.what);
                    self.schedule_actor_run();
                }
                Ok(())
            }
            EventKind::Heal => {
                self.end_all_faults();
                self.healed_at = Some(self.now);
                self.schedule_after(SETTLE_MS, EventKind::Settle);
                Ok(())
            }
            EventKind::Settle => Ok(()),
        }
    }

    fn deliver_reply(&mut self, Requester { caller, corr }: Requester, reply: Reply) {
        match (caller, &mut self.access) {
            (Caller::Actor(actor), _) => self.actors.answered(actor, corr, reply, self.now),
            (Caller::TokenUser(_), Some(access)) => {
                access.user.calls.answered(corr, reply, self.now)
            }
            (Caller::Submitter | Caller::SubmitterWith(_), _) => {
                self.submitter_replies.push((corr, reply))
            }
            (Caller::TokenUser(_), None) => unreachable!("this world has no token user"),
        }
        self.schedule_actor_run();
    }

    /// Returns the wake time of a disk event's recipient, if the recipient is paused.
    fn event_node_paused_until(&self, what: &EventKind) -> Option<u64> {
        let node = match what {
            EventKind::Synced { node, .. }
            | EventKind::Read { node, .. }
            | EventKind::SnapshotWritten { node, .. }
            | EventKind::Release { node, .. }
            | EventKind::Clean { node, .. }
            | EventKind::Prepare { node, .. }
            | EventKind::PeerLost { node, .. }
            | EventKind::SnapshotEnded { from: node, .. }
            | EventKind::Dial { from: node, .. }
            | EventKind::Bulk { from: node, .. } => node,
            EventKind::Tick { .. }
            | EventKind::Message { .. }
            | EventKind::Condition { .. }
            | EventKind::Transmit
            | EventKind::Request { .. }
            | EventKind::Response { .. }
            | EventKind::Actors
            | EventKind::Operator
            | EventKind::Start(_)
            | EventKind::OldDisks(_)
            | EventKind::Relapse { .. }
            | EventKind::HandOver(_)
            | EventKind::Exit { .. }
            | EventKind::Fault(_)
            | EventKind::Heal
            | EventKind::Settle => return None,
        };
        let until = self.nodes.get(node_index(*node))?.paused_until;
        (self.now < until).then_some(until)
    }

    /// Schedules the next run of clients and workers.
    pub(super) fn schedule_actor_run(&mut self) {
        let more = self.healed_at.is_none();
        let user_at = self.access.as_ref().map_or(u64::MAX, |access| access.user.wake_at(more));
        let at = self.actors.wake_at(self.now, more).min(user_at.max(self.now + 1));
        if at < self.actors_at || self.actors_at <= self.now {
            self.actors_at = at;
            self.queue.schedule(at, EventKind::Actors);
        }
    }

    fn run_actors(&mut self) -> Result<(), Violation> {
        let now = self.now;
        if now != self.actors_at {
            return Ok(());
        }
        let more = self.healed_at.is_none();
        let nodes = &self.nodes;
        let up = |id: NodeId| nodes.get(node_index(id)).is_some_and(|node| node.replica.is_some());
        let sendings = self.actors.step(now, more, &up, &mut self.checks)?.into_iter();
        let mut sendings: Vec<_> =
            sendings.map(|(by, sending)| (Caller::Actor(by), sending)).collect();
        if let Some(Access { user, checker, .. }) = &mut self.access {
            let sent = user.poll_requests(now, more, &up, checker);
            for (sending, credential) in
                sent.map_err(|why| format!("{why}\n{}", self.describe_nodes()))?
            {
                sendings.push((Caller::TokenUser(credential), sending));
            }
        }
        for (node, worker, incarnation) in self.actors.announcements() {
            self.deliver_input(node, Input::LocalWorker { worker, incarnation })?;
        }
        for node in self.actors.stopped() {
            self.start_graceful_stop(node)?;
        }
        for (caller, sending) in sendings {
            if !self.network.should_drop(now) {
                let after = self.network.random_latency_ms(now);
                let asker = Requester { caller, corr: sending.corr };
                let request = Box::new(sending.request);
                self.schedule_after(
                    after,
                    EventKind::Request { to: sending.to, request, requester: asker },
                );
            }
        }
        self.schedule_actor_run();
        Ok(())
    }

    /// Ends the round if the healed world has settled. Returns `false` after the last round.
    fn end_round_if_settled(&mut self) -> Result<bool, Violation> {
        self.sync_hosts_with_membership();
        let replica = self.leader().and_then(|id| self.nodes.get(node_index(id))?.replica.as_ref());
        // With the smallest limits, a leader takes seconds to apply its log. No cron fires during
        // that time.
        let replica = replica.filter(|replica| replica.raft().own_term_applied());
        let leader = replica.map(|replica| (replica.raft().id(), replica.raft().term()));
        let crons = replica.into_iter().flat_map(|it| it.machine().crons().after(None));
        self.cron_patience.look(self.now, leader, crons)?;
        let healed_at = self.healed_at.unwrap_or(self.now);
        if replica.is_some_and(|it| it.machine().leases().detached_count() > 0) {
            self.detached_at = self.now;
            let check =
                |id| self.expiries.check_no_overdue_expiry(id, healed_at + LEADER_MS_MAX, self.now);
            self.leader().map_or(Ok(()), check)?;
        }
        let since = self.now - healed_at;
        if let Some(why) = self.unsettled_reason() {
            if self.now - healed_at.max(self.detached_at) > FAULT_FREE_MS_MAX {
                let (state, jobs) = (self.describe_nodes(), self.describe_unfinished_jobs());
                return Err(format!(
                    "{why}, {since} ms after the last fault ended; expected the cluster to \
                     settle\n{state}{jobs}"
                ));
            }
            if since > LEADER_MS_MAX && self.leader().is_none() {
                let state = self.describe_nodes();
                return Err(format!(
                    "there is no leader {since} ms after the last fault ended; expected one \
                     within {LEADER_MS_MAX} ms\n{state}"
                ));
            }
            self.schedule_after(SETTLE_MS, EventKind::Settle);
            return Ok(true);
        }
        let whole = self.nodes.iter().find_map(|node| node.replica.as_ref());
        let Some(machine) = whole.map(|replica| replica.machine().clone()) else {
            return Err("no node is running at the end of the round; expected at least one".into());
        };
        self.actors.end_round(&mut self.checks);
        self.checks
            .end_of_round(&machine, self.now)
            .map_err(|why| format!("{why}\n{}", self.describe_nodes()))?;
        self.round += 1;
        if self.round >= self.rounds.len() {
            return Ok(false);
        }
        self.start_round();
        Ok(true)
    }

    /// Describes what a healed world is still waiting for.
    fn unsettled_reason(&self) -> Option<String> {
        if !self.actors.is_idle()
            || self.access.as_ref().is_some_and(|it| !it.user.calls.is_empty())
        {
            return Some("a client is still waiting for a response".into());
        }
        let commit = self.oracle.commit_index();
        let mut digests = BTreeMap::new();
        for node in &self.nodes {
            let Some(replica) = &node.replica else {
                match node.down_reason {
                    Some(_) => continue,
                    None => return Some(format!("node {} is down", node.id)),
                }
            };
            if replica.raft().is_healing() {
                return Some(format!("node {} is still healing", node.id));
            }
            let machine = replica.machine();
            let counts = machine.counts();
            if counts.pending + counts.running > 0 {
                let open = counts.pending + counts.running;
                return Some(format!("node {} has {open} unfinished jobs", node.id));
            }
            let (applied, last) = (machine.applied_index(), replica.raft().last_index());
            if applied != commit || last != commit {
                return Some(format!(
                    "node {} has applied {applied} of {last} entries while the commit index is \
                     {commit}",
                    node.id
                ));
            }
            digests.insert(machine.digest().0, node.id);
        }
        (digests.len() > 1).then(|| format!("the nodes have different digests: {digests:?}"))
    }

    /// Explains the leader's first few unfinished jobs, one per line.
    pub(super) fn describe_unfinished_jobs(&self) -> String {
        let Some(machine) = self.leader_machine() else { return String::new() };
        let list = |status| {
            machine.list(&Filter { status: Some(status), limit: 8, ..Filter::default() }).0
        };
        let jobs = [Status::Running, Status::Pending].into_iter().flat_map(list);
        let explained = jobs.filter_map(|job| machine.explain_job(job.id)).map(|why| {
            let sentences: Vec<String> =
                why.reasons.iter().map(|it| why.format_reason(it)).collect();
            format!("  job {}: {}\n", why.id, sentences.join(" "))
        });
        explained.collect()
    }

    /// Describes each node in one line, for a violation report.
    pub(super) fn describe_nodes(&self) -> String {
        let line = |node: &Node| match (&node.replica, &node.down_reason) {
            (Some(replica), _) => {
                let raft = replica.raft();
                let healing = if raft.is_healing() { " (healing)" } else { "" };
                let voters = NodeId::list(raft.configuration().voters.iter().map(|voter| voter.id));
                let of = if self.has_membership_changes() {
                    format!(" (id {}; voters {voters})", node.name)
                } else {
                    String::new()
                };
                format!(
                    "  node {}{of}: {:?}{healing} in term {}, log {}, committed {}, applied {}, {:?}\n",
                    node.id,
                    raft.role(),
                    raft.term(),
                    raft.last_index(),
                    raft.commit_index(),
                    replica.machine().applied_index(),
                    replica.machine().counts(),
                )
            }
            (None, Some(why)) => format!("  node {}: out: {why}\n", node.id),
            (None, None) => {
                let damage = node.damage.as_deref().unwrap_or("no known damage");
                format!("  node {}: down; {damage}\n", node.id)
            }
        };
        self.nodes.iter().map(line).collect()
    }
}

/// Returns a node's index in the list of nodes.
pub(super) fn node_index(id: NodeId) -> usize {
    usize::try_from(id.0).unwrap_or_default().wrapping_sub(1)
}

//! Applies and heals faults: crashes, partitions, clock jumps and disk failures.

use fastrand::Rng;

use crate::replica::input::Input;
use crate::sim::actors::crons::CronPatience;
use crate::sim::cluster::network::Expiring;
use crate::sim::cluster::node::{Node, PendingDamage};
use crate::sim::event::EventKind;
use crate::sim::faults::{FaultAction, NodeSet, Victim};
use crate::sim::violation::Violation;
use crate::sim::world::{World, node_index};
use crate::types::NodeId;

/// How a node goes down.
#[derive(Clone, Copy, Debug)]
struct Shutdown {
    power: bool,
    torn: bool,
    down_ms: u64,
}

impl World {
    /// Schedules a node's start, replacing any earlier schedule.
    pub(super) fn schedule_node_start(&mut self, id: NodeId, at: u64) {
        let Some(node) = self.node_mut(id) else { return };
        node.starts_at = at;
        self.queue.schedule(at, EventKind::Start(id));
    }

    /// Cuts the power of a node that is still healing.
    pub(super) fn cut_power_if_healing(&mut self, id: NodeId, life: u64) {
        let heals = self.durable.get(node_index(id)).is_some_and(|disk| disk.healing);
        if heals && self.healed_at.is_none() && self.node_if_alive(id, life).is_some() {
            let down_ms = self.rng.u64(20..2000);
            self.shut_down_node(id, Shutdown { power: true, torn: true, down_ms });
        }
    }

    /// Makes a gracefully stopping node transfer its leadership, and schedules its exit.
    pub(super) fn start_graceful_stop(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(life) = self.node_mut(id).map(|node| node.life) else { return Ok(()) };
        let after = self.rng.u64(1..300);
        self.schedule_after(after, EventKind::Exit { node: id, life });
        self.deliver_input(id, Input::Stop)
    }

    /// Stops a node on request or after a disk failure, and schedules its restart.
    pub(super) fn stop_and_schedule_restart(&mut self, id: NodeId, _why: &str) {
        let down_ms = self.rng.u64(50..3000);
        self.shut_down_node(id, Shutdown { power: false, torn: false, down_ms });
    }

    fn shut_down_node(&mut self, id: NodeId, ending: Shutdown) {
        let now = self.now;
        let Some(node) = self.node_mut(id) else { return };
        if node.replica.take().is_none() {
            if ending.power {
                node.disk.cut(&mut node.rng, ending.torn);
            }
            return;
        }
        node.waiting.clear();
        node.disk.mend();
        self.actors.ended(id, now, &mut self.checks);
        let Some(node) = self.node_mut(id) else { return };
        if let Some(store) = node.store.take() {
            (node.in_flight_batch, node.last_record) = store.crash(&mut node.rng);
        }
        if ending.power {
            node.disk.cut(&mut node.rng, ending.torn);
        }
        self.schedule_node_start(id, now + ending.down_ms);
        // An exiting process closes its connections. After a power failure, the connections just go
        // silent.
        if !ending.power {
            self.actors.broke(id, now);
            if let Some(access) = &mut self.access {
                access.user.calls.broke(id, now);
            }
            self.schedule_actor_run();
            for peer in (1..=self.plan.nodes).map(NodeId).filter(|peer| *peer != id) {
                if self.network.can_reach(now, id, peer) {
                    let after = self.network.random_latency_ms(now);
                    self.schedule_after(
                        after,
                        EventKind::PeerLost { node: peer, lost: self.node_id_on_host(id) },
                    );
                }
            }
        }
    }

    /// Stops a node for a disk change, and restarts it soon.
    pub(super) fn stop_for_disk_change(&mut self, id: NodeId) {
        let down_ms = self.rng.u64(20..500);
        self.shut_down_node(id, Shutdown { power: true, torn: false, down_ms });
        self.schedule_node_start(id, self.now + down_ms);
    }

    fn resolve_victims(&self, who: Victim) -> Vec<NodeId> {
        match who {
            Victim::Leader => self.leader().into_iter().collect(),
            Victim::Of(nodes) => {
                (1..=self.plan.nodes).map(NodeId).filter(|id| nodes.contains(*id)).collect()
            }
        }
    }

    fn for_each_victim(&mut self, who: Victim, mut change: impl FnMut(&mut Node)) {
        for id in self.resolve_victims(who) {
            if let Some(node) = self.node_mut(id) {
                change(node);
            }
        }
    }

    /// Injects a fault.
    pub(super) fn inject_fault(&mut self, what: FaultAction) {
        let now = self.now;
        self.report.faults += 1;
        match what {
            FaultAction::Crash { who, power, torn, down_ms, again } => {
                for id in self.resolve_victims(who) {
                    self.shut_down_node(id, Shutdown { power, torn, down_ms });
                    if let Some(node) = self.node_mut(id) {
                        node.cut_at_start = again;
                    }
                }
            }
            FaultAction::Cut { from, to, both, flap_ms, for_ms } => {
                self.network.add_partition(now, from, to, both, flap_ms, for_ms);
            }
            FaultAction::LeaderAlone { leave, reach, for_ms } => {
                self.isolate_leader(leave, reach, for_ms)
            }
            FaultAction::Asleep { for_ms, isolated_ms } => {
                self.isolate_leader(true, true, for_ms + isolated_ms);
                self.pause_nodes(Victim::Leader, for_ms);
            }
            FaultAction::Lose { percent, for_ms } => {
                self.network.loss_percent = Expiring::new(percent, now + for_ms)
            }
            FaultAction::Repeat { percent, for_ms } => {
                self.network.duplicate_percent = Expiring::new(percent, now + for_ms);
            }
            FaultAction::Delay { ms, for_ms } => {
                self.network.delay = Expiring::new(ms, now + for_ms)
            }
            FaultAction::BreakTransfers { percent, for_ms } => {
                self.network.misrouted = Expiring::new(percent, now + for_ms);
            }
            FaultAction::Pause { who, for_ms } => self.pause_nodes(who, for_ms),
            FaultAction::Starve { who, every_ms, for_ms } => {
                self.for_each_victim(who, |node| {
                    node.starved = Expiring::new(every_ms, now + for_ms)
                });
            }
            FaultAction::Jump { who, by_ms } => {
                self.for_each_victim(who, |node| node.wall_ahead_ms += by_ms)
            }
            FaultAction::SlowDisk { who, sync_ms, for_ms } => {
                self.for_each_victim(who, |node| node.slow = Expiring::new(sync_ms, now + for_ms));
            }
            FaultAction::HangDisk { who, for_ms } => {
                self.for_each_victim(who, |node| {
                    node.hung_until = node.hung_until.max(now + for_ms)
                });
            }
            FaultAction::FailDisk { who, calls } => self.for_each_victim(who, |node| {
                if node.replica.is_some() {
                    node.disk.fail_after(calls);
                }
            }),
            FaultAction::FullDisk { who, for_ms } => self.for_each_victim(who, |node| {
                node.full_until = now + for_ms;
                node.disk.set_full(true);
            }),
            FaultAction::Rot { node, seed, down_ms, heal_after_ms } => {
                self.corrupt_disk_if_majority_intact(
                    node,
                    PendingDamage { seed, heal_after_ms },
                    down_ms,
                );
            }
            FaultAction::NewDisks { who, for_ms } => self.swap_in_empty_disks(who, for_ms),
            FaultAction::Program { node, is_older } => self.restart_with_version(node, is_older),
            FaultAction::Members { task, seed } => {
                self.start_membership_change(task, &mut Rng::with_seed(seed))
            }
            FaultAction::Worker { seed } => {
                let mut rng = Rng::with_seed(seed);
                self.actors.trouble_a_worker(now, &mut rng, &mut self.checks);
            }
            FaultAction::Disconnect { seed, for_ms } => {
                self.actors.disconnect_random_worker(now, for_ms, &mut Rng::with_seed(seed));
            }
            FaultAction::Guard { seed } => {
                self.actors.trouble_a_guard(now, &mut Rng::with_seed(seed))
            }
            FaultAction::Stop { who, signals_all } => {
                for id in self.resolve_victims(who) {
                    if !self.actors.stop(id, signals_all, now) {
                        self.schedule_after(0, EventKind::HandOver(id));
                    }
                }
            }
        }
    }

    /// Drops the leader's outgoing messages, incoming messages, or both.
    fn isolate_leader(&mut self, leave: bool, reach: bool, for_ms: u64) {
        let now = self.now;
        let Some(leader) = self.leader() else { return };
        let it = NodeSet(1 << node_index(leader));
        let others = NodeSet(!it.0);
        if leave {
            self.network.add_partition(now, it, others, false, 0, for_ms);
        }
        if reach {
            self.network.add_partition(now, others, it, false, 0, for_ms);
        }
    }

    /// Pauses nodes and their built-in workers.
    fn pause_nodes(&mut self, who: Victim, for_ms: u64) {
        let now = self.now;
        self.for_each_victim(who, |node| node.paused_until = node.paused_until.max(now + for_ms));
        let paused = self.nodes.iter().filter(|node| node.paused_until > now);
        for (node, until) in paused.map(|node| (node.id, node.paused_until)) {
            self.actors.paused(node, until);
        }
    }

    /// Damages a node's disk, if a majority stays intact. Healing nodes and nodes with a new disk
    /// do not count as intact. Before bootstrap, a damaged node would have no cluster to heal from.
    fn corrupt_disk_if_majority_intact(&mut self, id: NodeId, rot: PendingDamage, down_ms: u64) {
        let knows = |node: &Node| {
            let replica = node.replica.as_ref();
            replica.is_some_and(|it| !it.raft().committed_configuration().cluster.is_unknown())
        };
        if !self.nodes.iter().any(knows) {
            return;
        }
        let is_hurt = |node: &Node| {
            node.is_damaged || node.pending_damage.is_some() || node.old_disk.is_some()
        };
        let rotted = self.nodes.iter().filter(|node| is_hurt(node)).count();
        let spared = self.nodes.get(node_index(id)).is_none_or(is_hurt);
        let is_off = self.nodes.get(node_index(id)).is_none_or(|node| node.down_reason.is_some());
        let heals = self.durable.get(node_index(id)).is_some_and(|disk| disk.healing);
        if self.has_membership_changes()
            && (is_off || heals || !self.can_lose_member(Some(self.node_id_on_host(id)), None))
        {
            return;
        }
        if spared || (rotted + 1) * 2 >= self.nodes.len() {
            return;
        }
        self.shut_down_node(id, Shutdown { power: true, torn: true, down_ms });
        if let Some(node) = self.node_mut(id) {
            node.pending_damage = Some(rot);
        }
    }

    /// Ends all faults. From now on the world must converge.
    pub(super) fn end_all_faults(&mut self) {
        let now = self.now;
        // Healing does not speed up operations already pending on a hung disk or a paused node.
        let hung_until = self.nodes.iter().map(|node| node.hung_until.max(node.paused_until)).max();
        self.cron_patience = CronPatience::new(hung_until.unwrap_or_default());
        self.network.heal();
        self.actors.keep_nodes();
        self.actors.reconnect_workers();
        self.actors.set_long_attempts_allowed(false);
        self.restore_old_disks();
        for id in (1..=self.plan.nodes).map(NodeId) {
            let Some(node) = self.node_mut(id) else { continue };
            node.starved = Expiring::default();
            node.slow = Expiring::default();
            node.hung_until = 0;
            node.full_until = 0;
            node.disk.set_full(false);
            node.disk.mend();
            node.cut_at_start = None;
            if node.paused_until > now {
                // The node wakes at its next scheduled tick.
                node.paused_until = now;
            }
            if node.replica.is_none() && node.down_reason.is_none() {
                node.heals_on_start = node.is_damaged || node.pending_damage.is_some();
                self.schedule_node_start(id, now);
            }
        }
    }
}

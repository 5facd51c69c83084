//! Applies and heals faults: crashes, partitions, clock jumps and disk failures.

use fastrand::Rng;

use crate::replica::input::Input;
use crate::sim::actors::crons::CronPatience;
use crate::sim::cluster::network::Temporary;
use crate::sim::cluster::node::{Node, PendingDamage};
use crate::sim::event::EventKind;
use crate::sim::faults::{Nodes, Victim, What};
use crate::sim::violation::Violation;
use crate::sim::world::{World, place};
use crate::types::NodeId;

/// How a node goes down.
#[derive(Clone, Copy, Debug)]
struct Ending {
    power: bool,
    torn: bool,
    down_ms: u64,
}

impl World {
    /// Schedules a node's start, replacing any earlier schedule.
    pub(super) fn start_at(&mut self, id: NodeId, at: u64) {
        let Some(node) = self.node(id) else { return };
        node.starts_at = at;
        self.queue.at(at, EventKind::Start(id));
    }

    /// Cuts the power of a node that is still healing.
    pub(super) fn relapse(&mut self, id: NodeId, life: u64) {
        let heals = self.durable.get(place(id)).is_some_and(|disk| disk.healing);
        if heals && self.healed_at.is_none() && self.alive(id, life).is_some() {
            let down_ms = self.rng.u64(20..2000);
            self.end(id, Ending { power: true, torn: true, down_ms });
        }
    }

    /// Makes a gracefully stopping node transfer its leadership, and schedules its exit.
    pub(super) fn hand_over(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(life) = self.node(id).map(|node| node.life) else { return Ok(()) };
        let after = self.rng.u64(1..300);
        self.later(after, EventKind::Exit { node: id, life });
        self.turn(id, Input::Stop)
    }

    /// Stops a node on request or after a disk failure, and schedules its restart.
    pub(super) fn stop(&mut self, id: NodeId, _why: &str) {
        let down_ms = self.rng.u64(50..3000);
        self.end(id, Ending { power: false, torn: false, down_ms });
    }

    fn end(&mut self, id: NodeId, ending: Ending) {
        let now = self.now;
        let Some(node) = self.node(id) else { return };
        if node.replica.take().is_none() {
            if ending.power {
                node.disk.cut(&mut node.rng, ending.torn);
            }
            return;
        }
        node.waiting.clear();
        node.disk.mend();
        self.actors.ended(id, now, &mut self.checks);
        let Some(node) = self.node(id) else { return };
        if let Some(store) = node.store.take() {
            (node.doubtful, node.last_record) = store.die(&mut node.rng);
        }
        if ending.power {
            node.disk.cut(&mut node.rng, ending.torn);
        }
        self.start_at(id, now + ending.down_ms);
        // An exiting process closes its connections. After a power failure, the connections just go
        // silent.
        if !ending.power {
            self.actors.broke(id, now);
            if let Some(access) = &mut self.access {
                access.user.calling.broke(id, now);
            }
            self.wake_actors();
            for peer in (1..=self.plan.nodes).map(NodeId).filter(|peer| *peer != id) {
                if self.network.reaches(now, id, peer) {
                    let after = self.network.takes(now);
                    self.later(after, EventKind::PeerLost { node: peer, lost: self.name(id) });
                }
            }
        }
    }

    /// Stops a node for a disk change, and restarts it soon.
    pub(super) fn end_for_disk(&mut self, id: NodeId) {
        let down_ms = self.rng.u64(20..500);
        self.end(id, Ending { power: true, torn: false, down_ms });
        self.start_at(id, self.now + down_ms);
    }

    fn victims(&self, who: Victim) -> Vec<NodeId> {
        match who {
            Victim::Leader => self.leader().into_iter().collect(),
            Victim::Of(nodes) => {
                (1..=self.plan.nodes).map(NodeId).filter(|id| nodes.has(*id)).collect()
            }
        }
    }

    fn each(&mut self, who: Victim, mut change: impl FnMut(&mut Node)) {
        for id in self.victims(who) {
            if let Some(node) = self.node(id) {
                change(node);
            }
        }
    }

    /// Injects a fault.
    pub(super) fn inject_fault(&mut self, what: What) {
        let now = self.now;
        self.report.faults += 1;
        match what {
            What::Crash { who, power, torn, down_ms, again } => {
                for id in self.victims(who) {
                    self.end(id, Ending { power, torn, down_ms });
                    if let Some(node) = self.node(id) {
                        node.cut_at_start = again;
                    }
                }
            }
            What::Cut { from, to, both, flap_ms, for_ms } => {
                self.network.cut(now, from, to, both, flap_ms, for_ms);
            }
            What::LeaderAlone { leave, reach, for_ms } => self.isolate_leader(leave, reach, for_ms),
            What::Asleep { for_ms, isolated_ms } => {
                self.isolate_leader(true, true, for_ms + isolated_ms);
                self.pause(Victim::Leader, for_ms);
            }
            What::Lose { percent, for_ms } => {
                self.network.lose = Temporary::new(percent, now + for_ms)
            }
            What::Repeat { percent, for_ms } => {
                self.network.repeat = Temporary::new(percent, now + for_ms);
            }
            What::Delay { ms, for_ms } => self.network.delay = Temporary::new(ms, now + for_ms),
            What::BreakTransfers { percent, for_ms } => {
                self.network.misrouted = Temporary::new(percent, now + for_ms);
            }
            What::Pause { who, for_ms } => self.pause(who, for_ms),
            What::Starve { who, every_ms, for_ms } => {
                self.each(who, |node| node.starved = Temporary::new(every_ms, now + for_ms));
            }
            What::Jump { who, by_ms } => self.each(who, |node| node.wall_ahead_ms += by_ms),
            What::SlowDisk { who, sync_ms, for_ms } => {
                self.each(who, |node| node.slow = Temporary::new(sync_ms, now + for_ms));
            }
            What::HangDisk { who, for_ms } => {
                self.each(who, |node| node.hung_until = node.hung_until.max(now + for_ms));
            }
            What::FailDisk { who, calls } => self.each(who, |node| {
                if node.replica.is_some() {
                    node.disk.fail_after(calls);
                }
            }),
            What::FullDisk { who, for_ms } => self.each(who, |node| {
                node.full_until = now + for_ms;
                node.disk.set_full(true);
            }),
            What::Rot { node, seed, down_ms, heal_after_ms } => {
                self.rot(node, PendingDamage { seed, heal_after_ms }, down_ms);
            }
            What::NewDisks { who, for_ms } => self.take_disks(who, for_ms),
            What::Program { node, is_older } => self.change_program(node, is_older),
            What::Members { task, seed } => {
                self.start_membership_change(task, &mut Rng::with_seed(seed))
            }
            What::Worker { seed } => {
                let mut rng = Rng::with_seed(seed);
                self.actors.trouble_a_worker(now, &mut rng, &mut self.checks);
            }
            What::Disconnect { seed, for_ms } => {
                self.actors.disconnect_a_worker(now, for_ms, &mut Rng::with_seed(seed));
            }
            What::Guard { seed } => self.actors.trouble_a_guard(now, &mut Rng::with_seed(seed)),
            What::Stop { who, signals_all } => {
                for id in self.victims(who) {
                    if !self.actors.stop(id, signals_all, now) {
                        self.later(0, EventKind::HandOver(id));
                    }
                }
            }
        }
    }

    /// Drops the leader's outgoing messages, incoming messages, or both.
    fn isolate_leader(&mut self, leave: bool, reach: bool, for_ms: u64) {
        let now = self.now;
        let Some(leader) = self.leader() else { return };
        let it = Nodes(1 << place(leader));
        let others = Nodes(!it.0);
        if leave {
            self.network.cut(now, it, others, false, 0, for_ms);
        }
        if reach {
            self.network.cut(now, others, it, false, 0, for_ms);
        }
    }

    /// Pauses nodes and their built-in workers.
    fn pause(&mut self, who: Victim, for_ms: u64) {
        let now = self.now;
        self.each(who, |node| node.paused_until = node.paused_until.max(now + for_ms));
        let paused = self.nodes.iter().filter(|node| node.paused_until > now);
        for (node, until) in paused.map(|node| (node.id, node.paused_until)) {
            self.actors.paused(node, until);
        }
    }

    /// Damages a node's disk, if a majority stays intact. Healing nodes and nodes with a new disk
    /// do not count as intact. Before bootstrap, a damaged node would have no cluster to heal from.
    fn rot(&mut self, id: NodeId, rot: PendingDamage, down_ms: u64) {
        let knows = |node: &Node| {
            let replica = node.replica.as_ref();
            replica.is_some_and(|it| !it.raft().committed_configuration().cluster.is_unknown())
        };
        if !self.nodes.iter().any(knows) {
            return;
        }
        let is_hurt = |node: &Node| node.rotted || node.rots.is_some() || node.old_disk.is_some();
        let rotted = self.nodes.iter().filter(|node| is_hurt(node)).count();
        let spared = self.nodes.get(place(id)).is_none_or(is_hurt);
        let is_off = self.nodes.get(place(id)).is_none_or(|node| node.out.is_some());
        let heals = self.durable.get(place(id)).is_some_and(|disk| disk.healing);
        if self.has_operator() && (is_off || heals || !self.can_spare(Some(self.name(id)), None)) {
            return;
        }
        if spared || (rotted + 1) * 2 >= self.nodes.len() {
            return;
        }
        self.end(id, Ending { power: true, torn: true, down_ms });
        if let Some(node) = self.node(id) {
            node.rots = Some(rot);
        }
    }

    /// Ends all faults. From now on the world must converge.
    pub(super) fn heal_all(&mut self) {
        let now = self.now;
        // Healing does not speed up operations already pending on a hung disk or a paused node.
        let hung_until = self.nodes.iter().map(|node| node.hung_until.max(node.paused_until)).max();
        self.cron_patience = CronPatience::new(hung_until.unwrap_or_default());
        self.network.heal();
        self.actors.keep_nodes();
        self.actors.reconnect_workers();
        self.actors.allow_long_attempts(false);
        self.return_old_disks();
        for id in (1..=self.plan.nodes).map(NodeId) {
            let Some(node) = self.node(id) else { continue };
            node.starved = Temporary::default();
            node.slow = Temporary::default();
            node.hung_until = 0;
            node.full_until = 0;
            node.disk.set_full(false);
            node.disk.mend();
            node.cut_at_start = None;
            if node.paused_until > now {
                // The node wakes at its next scheduled tick.
                node.paused_until = now;
            }
            if node.replica.is_none() && node.out.is_none() {
                node.heals_on_start = node.rotted || node.rots.is_some();
                self.start_at(id, now);
            }
        }
    }
}

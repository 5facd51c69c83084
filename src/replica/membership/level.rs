//! The cluster's feature level: when it rises, and which requests are rejected until then.
//!
//! A level takes effect at the log entry that sets it. No leader proposes a command above the
//! current level, so every node can apply every entry.
//!
//! Data below [`Level::FLOOR`] is replayed by its own rules, and the leader then raises it to the
//! floor through the log. A directory is never converted when it opens: a follower can hold
//! acknowledged jobs beyond its commit index, and only an election settles the end of the log.

use crate::queue::machine::Machine;
use crate::raft::configuration;
use crate::raft::core::Role;
use crate::raft::message::{Configuration, Entry, EntryKind};
use crate::replica::core::Replica;
use crate::replica::leader::LeaderState;
use crate::replica::membership::bootstrap::Met;
use crate::replica::outcomes::level_too_low_error;
use crate::replica::waiters::Waits;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Level, NodeId, TICK_MS, Ticks};
use crate::wire::message::Refusal;

/// How long all nodes must support the next level before the cluster moves to it. The delay lets an
/// operator roll back a faulty version or put the level on hold.
const STEADY_TICKS: u64 = 10_000 / TICK_MS;

/// How often the leader checks whether all nodes support the next level.
const CHECK_TICKS: u64 = 100 / TICK_MS;

#[derive(Debug, Default)]
pub(in crate::replica) struct LevelUpgrade {
    checked_at: Option<Ticks>,
    /// When all nodes began to support the next level.
    steady_since: Option<Ticks>,
}

/// Applies an entry that is not a command. For a configuration entry, returns the configuration.
///
/// # Panics
/// Panics if the configuration is malformed. Raft validated the configuration before appending the
/// entry.
pub fn pass(machine: &mut Machine, entry: &Entry) -> Option<Configuration> {
    match entry.kind {
        EntryKind::Configuration => {
            let configuration = configuration::decode(&entry.data).expect("it was read before");
            machine.apply_level(entry.index, configuration.level);
            Some(configuration)
        }
        EntryKind::Noop | EntryKind::Command => {
            machine.apply_noop(entry.index);
            None
        }
    }
}

impl<W> Replica<W> {
    pub(super) fn record_peer_level(&mut self, who: NodeId, met: &Met) {
        if let Some(level_max) = met.level_max {
            self.cluster.peers.entry(who).or_default().level_max = level_max;
        }
    }

    /// Forgets a disconnected node's level, because the node may return with another version.
    pub(in crate::replica) fn forget_peer_feature_level(&mut self, who: NodeId) {
        if let Some(facts) = self.cluster.peers.get_mut(&who) {
            facts.level_max = Level::FIRST;
        }
    }

    /// Returns the level of a new cluster: the highest that all nodes have announced. A node that
    /// has announced none must support the floor, or the handshake rejects it.
    pub(super) fn level_of_new_cluster(&self) -> Level {
        let others = self.other_members().map(|id| self.announced_level(id)).min();
        others.unwrap_or(self.config.level_max).min(self.config.level_max).max(Level::FLOOR)
    }

    fn other_members(&self) -> impl Iterator<Item = NodeId> {
        let members = self.raft.configuration().members().map(|member| member.id);
        members.filter(|id| *id != self.config.raft.id)
    }

    fn announced_level(&self, id: NodeId) -> Level {
        self.cluster.peers.get(&id).map_or(Level::FIRST, |facts| facts.level_max)
    }

    /// Returns the nodes that block the next level. Each of these nodes is unreachable, does not
    /// support that level, or may lose its links once the cluster requires tokens.
    pub(in crate::replica) fn nodes_blocking_next_level(&self) -> Vec<NodeId> {
        let next = self.raft.configuration().level.next();
        if self.raft.role() != Role::Leader || next > self.config.level_max {
            return Vec::new();
        }
        let status = self.raft.status();
        let is_alive = |id: NodeId| status.peers.iter().any(|peer| peer.id == id && peer.is_alive);
        let is_behind =
            |id| id != self.raft.id() && (!is_alive(id) || self.announced_level(id) < next);
        let closes = self.next_level_closes_cluster();
        let is_at_risk =
            |id| closes && self.members_untrusted_by(id).is_none_or(|it| !it.is_empty());
        let members = self.raft.configuration().members().map(|member| member.id);
        members.filter(|id| is_behind(*id) || is_at_risk(*id)).collect()
    }

    /// Returns whether the cluster would start to require tokens at the next level.
    pub(in crate::replica) fn next_level_closes_cluster(&self) -> bool {
        self.machine.is_closed_by_level(self.raft.configuration().level.next())
    }

    /// As leader, takes the next step towards the floor. Returns whether the state machine has
    /// reached it. Neither a hold nor an absent member delays this.
    ///
    /// Each entry adds one level, because the state machine takes a jump from the first level for
    /// a new cluster, and gives it new defaults.
    pub(in crate::replica) fn rise_to_floor(&mut self) -> bool {
        if self.machine.level() >= Level::FLOOR {
            return true;
        }
        self.initialize_cluster_if_new();
        let known = self.raft.configuration();
        let next = if is_planted(Bug::LevelJumps) { Level::FLOOR } else { known.level.next() };
        if known.level < Level::FLOOR
            && !known.cluster.is_unknown()
            && self.propose_configuration(|it| it.level = next)
        {
            log::info!("upgrading the data of an earlier release: raising it to level {next}");
        }
        false
    }

    /// Rejects every change until the entry that reaches the floor is in the leader's log.
    pub(in crate::replica) fn below_floor_rejection(&self) -> Option<Refusal> {
        let level = self.raft.configuration().level;
        (level < Level::FLOOR && !is_planted(Bug::BelowLevel)).then(|| {
            Refusal::unavailable(format!(
                "the cluster is rising from level {level} to {}; retry in a moment",
                Level::FLOOR
            ))
        })
    }

    /// As leader, raises the level once all nodes have supported the next level for a while.
    pub(in crate::replica) fn raise_level_if_ready(&mut self) {
        let (now, level) = (self.now, self.raft.configuration().level);
        let Some(LeaderState { level_upgrade: rise, .. }) = &mut self.leader else { return };
        let is_early = rise.checked_at.is_some_and(|at| now.0.saturating_sub(at.0) < CHECK_TICKS);
        if is_early || level >= self.config.level_max {
            return;
        }
        rise.checked_at = Some(now);
        let is_blocked =
            self.raft.configuration().is_held || !self.nodes_blocking_next_level().is_empty();
        if is_blocked && !is_planted(Bug::LevelUnasked) {
            return self.reset_level_upgrade_timer();
        }
        let Some(leader) = &mut self.leader else { return };
        let since = *leader.level_upgrade.steady_since.get_or_insert(now);
        if now.0.saturating_sub(since.0) < STEADY_TICKS {
            return;
        }
        let next = level.next();
        // The buffered requests were checked for the current level.
        self.propose_buffered();
        if self.propose_configuration(|it| it.level = next) {
            self.reset_level_upgrade_timer();
            log::info!("all nodes support level {next}: raising the cluster to that level");
        }
    }

    fn reset_level_upgrade_timer(&mut self) {
        if let Some(leader) = &mut self.leader {
            leader.level_upgrade.steady_since = None;
        }
    }

    /// Sets or releases the hold on the level.
    pub(in crate::replica) fn set_level_hold(&mut self, hold: bool, waiter: W, arrived: Ticks) {
        let Some(waiter) = self.reject_if_not_leader_or_timed_out(waiter, arrived) else { return };
        if !self.propose_configuration(|it| it.is_held = hold) {
            let busy = "the configuration cannot be changed right now; retry in a moment";
            return self.reject(waiter, Refusal::unavailable(busy));
        }
        self.reset_level_upgrade_timer();
        let (index, term) = (self.raft.last_index(), self.raft.term());
        self.waiters.add(index, term, arrived, Waits::Level { waiter, hold });
    }

    /// Rejects a request that needs a higher level than the cluster has.
    pub(in crate::replica) fn level_too_low_rejection(&self, needed: Level) -> Option<Refusal> {
        let level = self.raft.configuration().level;
        (needed > level && !is_planted(Bug::BelowLevel)).then(|| level_too_low_error(needed, level))
    }
}

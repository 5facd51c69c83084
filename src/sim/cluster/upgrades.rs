//! Simulates rolling upgrades. Nodes may also be downgraded until the cluster's level rises.
//!
//! A binary must never encounter unsupported data. The cluster's level must not rise above any
//! node's version.

use crate::sim::cluster::node::Node;
use crate::sim::faults::FaultAction;
use crate::sim::violation::Violation;
use crate::sim::world::World;
use crate::types::{Level, NodeId};

/// After a node has run an older version for this long, the cluster's level must not rise above
/// that version.
const KNOWN_MS: u64 = 10_000;

impl World {
    /// Starts all nodes on the older version, if this world has upgrades.
    pub(in crate::sim) fn start_on_old_version(&mut self) {
        let changes = |what: &FaultAction| matches!(what, FaultAction::Program { .. });
        if self.faults.iter().any(|fault| changes(&fault.what)) {
            self.nodes.iter_mut().for_each(|node| node.level_max = Level::FLOOR);
        }
    }

    /// Restarts a node with another version.
    pub(in crate::sim) fn restart_with_version(&mut self, id: NodeId, is_older: bool) {
        self.stop_and_schedule_restart(id, "its version is being changed");
        if let Some(node) = self.node_mut(id) {
            node.level_max = if is_older { Level::FLOOR } else { Level::NEWEST };
        }
    }

    /// Upgrades a starting node whose version is too old for the cluster's level.
    pub(super) fn upgrade_if_needed(&mut self, id: NodeId) {
        let level = self.level;
        if let Some(node) = self.node_mut(id)
            && node.level_max < level
        {
            node.level_max = Level::NEWEST;
        }
    }

    /// When the cluster's level rises, checks the nodes that do not support the new level.
    pub(super) fn check_level_increase(&mut self, id: NodeId) -> Result<(), Violation> {
        let level = self.replica(id).map_or(Level::FIRST, |it| it.raft().configuration().level);
        if level <= self.level {
            return Ok(());
        }
        self.level = level;
        let now = self.now;
        let is_behind = |node: &&Node| node.replica.is_some() && node.level_max < level;
        let behind: Vec<(NodeId, u64)> =
            self.nodes.iter().filter(is_behind).map(|node| (node.id, node.started)).collect();
        for (behind, started) in behind {
            if now.saturating_sub(started) > KNOWN_MS {
                return Err(format!(
                    "the level rose to {level}, which the version of node {behind} does not \
                     support; expected it to wait for all nodes"
                ));
            }
            // The node was downgraded while the level was being raised. The other nodes reject it,
            // so it is upgraded again.
            self.restart_with_version(behind, false);
        }
        Ok(())
    }
}

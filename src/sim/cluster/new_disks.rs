//! Restarts nodes with empty disks, and checks that they do not bootstrap a second cluster.
//!
//! The nodes later get their old disks back, and the cluster must continue unaffected.

use crate::raft::core::{Raft, Role};
use crate::raft::effects::Persist;
use crate::sim::cluster::disk::SimDisk;
use crate::sim::event::EventKind;
use crate::sim::faults::NodeSet;
use crate::sim::violation::Violation;
use crate::sim::world::{World, node_index};
use crate::types::{Index, NodeId};

/// A disk that was removed from its node, with its known state.
pub(in crate::sim) struct OldDisk {
    disk: SimDisk,
    in_flight_batch: Option<Persist>,
    last_record: (u64, u64),
}

impl World {
    /// Temporarily gives nodes empty disks. Every other node must have durably recorded the cluster
    /// and these nodes' directories.
    pub(in crate::sim) fn swap_in_empty_disks(&mut self, who: NodeSet, for_ms: u64) {
        let is_safe = self.nodes.iter().all(|node| {
            let is_whole =
                !node.is_damaged && node.pending_damage.is_none() && node.down_reason.is_none();
            is_whole
                && node.old_disk.is_none()
                && (who.contains(node.id) || self.has_recorded_dirs(node.id, who))
        });
        if !is_safe || self.nodes.iter().all(|node| who.contains(node.id)) {
            return;
        }
        for id in (1..=self.plan.nodes).map(NodeId).filter(|id| who.contains(*id)) {
            self.stop_for_disk_change(id);
            let Some(node) = self.nodes.get_mut(node_index(id)) else { continue };
            node.old_disk = Some(OldDisk {
                disk: std::mem::take(&mut node.disk),
                in_flight_batch: node.in_flight_batch.take(),
                last_record: std::mem::take(&mut node.last_record),
            });
            if let Some(durable) = self.durable.get_mut(node_index(id)) {
                durable.swap_in_empty_disk();
            }
        }
        self.report.new_disks += 1;
        self.schedule_after(for_ms, EventKind::OldDisks(self.report.new_disks));
    }

    /// Returns whether a running node has durably recorded the directories of all these nodes.
    fn has_recorded_dirs(&self, id: NodeId, who: NodeSet) -> bool {
        let raft = self.replica(id).map(|replica| replica.raft());
        let known = raft.and_then(|raft| raft.configuration_at(raft.durable_index()));
        known.is_some_and(|known| {
            let knows = |id| known.voters.iter().any(|voter| voter.id == id && voter.dir.is_some());
            !known.cluster.is_unknown()
                && (1..=self.plan.nodes).map(NodeId).all(|id| !who.contains(id) || knows(id))
        })
    }

    pub(in crate::sim) fn restore_old_disks(&mut self) {
        for id in (1..=self.plan.nodes).map(NodeId) {
            if self.nodes.get(node_index(id)).is_none_or(|node| node.old_disk.is_none()) {
                continue;
            }
            self.stop_for_disk_change(id);
            let Some(node) = self.nodes.get_mut(node_index(id)) else { continue };
            let Some(old) = node.old_disk.take() else { continue };
            (node.disk, node.in_flight_batch, node.last_record) =
                (old.disk, old.in_flight_batch, old.last_record);
            if let Some(durable) = self.durable.get_mut(node_index(id)) {
                durable.restore_previous_disk();
            }
        }
    }
}

/// Checks that a node with a new disk stays empty, because the cluster still exists on other nodes.
pub(super) fn check_new_disk_node_stays_empty(id: NodeId, raft: &Raft) -> Result<(), Violation> {
    if raft.role() == Role::Leader || raft.last_index() > Index(0) {
        return Err(format!(
            "node {id} formed a second cluster on its new disk: it is a {:?} with a log up to {}; \
             expected it to stay empty",
            raft.role(),
            raft.last_index()
        ));
    }
    Ok(())
}

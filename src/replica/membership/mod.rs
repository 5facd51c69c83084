//! The cluster's configuration: bootstrap, changes of members, their addresses, and the level.

pub mod bootstrap;
pub(super) mod changes;
pub mod level;
pub mod planning;
pub mod routes;

use std::collections::{BTreeMap, BTreeSet};

use crate::replica::membership::bootstrap::DiscoveredPeers;
use crate::replica::membership::routes::NodeAddresses;
use crate::replica::peers::PeerInfo;
use crate::types::{DirId, Index, NodeId};

/// What a replica has learned about the cluster outside the log.
#[derive(Debug, Default)]
pub(super) struct ClusterKnowledge {
    pub(super) peers: BTreeMap<NodeId, PeerInfo>,
    discovered: DiscoveredPeers,
    /// The addresses of each node, including this node, by data directory.
    addresses: BTreeMap<DirId, NodeAddresses>,
    pub(super) are_routes_stale: bool,
    /// The nodes that are known to have unrepaired damage, possibly including this node.
    pub(super) damaged: BTreeSet<NodeId>,
    /// Whether this process has ever seen a leader. If the process has seen no leader, all nodes
    /// may have been down.
    pub(super) has_seen_leader: bool,
    /// Whether this node's configured limits have been compared with the cluster's.
    pub(super) are_limits_compared: bool,
}

impl ClusterKnowledge {
    /// Returns whether another node has reported that it has applied this entry.
    pub(super) fn has_applied(&self, id: NodeId, index: Index) -> bool {
        self.peers.get(&id).is_some_and(|facts| facts.applied_index >= index)
    }
}

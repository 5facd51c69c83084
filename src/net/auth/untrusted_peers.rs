//! Remembers the nodes that are admitted only because the cluster requires no tokens.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::raft::message::Configuration;
use crate::types::NodeId;

/// Which node has opened a connection. Behind a relay, a node's identity can differ between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::net) enum Direction {
    Incoming,
    Outgoing,
}

/// Each link whose latest handshake needed an open cluster.
#[derive(Debug, Default)]
pub(super) struct UntrustedPeers(Mutex<BTreeSet<(NodeId, Direction)>>);

impl UntrustedPeers {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<(NodeId, Direction)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn record(&self, node: NodeId, direction: Direction, is_trusted: bool) {
        match is_trusted {
            true => self.lock().remove(&(node, direction)),
            false => self.lock().insert((node, direction)),
        };
    }

    /// Forgets the nodes that are not members, and returns the others.
    pub(super) fn retain_members(&self, known: &Configuration) -> Vec<NodeId> {
        let mut links = self.lock();
        links.retain(|(node, _)| known.member(*node).is_some());
        let mut nodes: Vec<NodeId> = links.iter().map(|(node, _)| *node).collect();
        nodes.dedup();
        nodes
    }
}

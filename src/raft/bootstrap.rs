//! Decides when new nodes may create a cluster by electing its first leader.
//!
//! An empty log looks the same on a new host and on a host that has lost its disk. If most nodes
//! lost their disks, they could elect a leader and create an empty cluster. That cluster would
//! reject the only node that still has the data.
//!
//! To prevent this loss, a node waits if its log has no cluster id. Every other node must first
//! report that it knows of no cluster. The waiting node does not campaign, and does not vote for a
//! candidate with an empty log. The wait has no timeout, because an unreachable node may be the one
//! with the data.
//!
//! The node may still vote for a candidate with a non-empty log. A leader wrote the first entry of
//! that log, and its voters had already passed this check. Denying the vote could leave a new
//! cluster without its only viable candidate.

use std::collections::BTreeMap;

use crate::raft::core::{Raft, Role};
use crate::raft::status::FoundingStatus;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Index, NodeId};

#[derive(Clone, Debug, Default)]
pub(super) struct BootstrapPeers {
    /// Whether each peer knew of a cluster at its latest handshake. A record remains after the peer
    /// disconnects.
    met: BTreeMap<NodeId, bool>,
}

impl Raft {
    /// Records whether a peer knows of a cluster. Ignored if this node's own log has a cluster id.
    pub fn met(&mut self, id: NodeId, knows_cluster: bool) {
        // The peer list lacks members that were added after bootstrap. If such a member reports a
        // cluster, this node still must not bootstrap.
        let is_veto = knows_cluster && !self.bootstrap_peers.met.values().any(|knows| *knows);
        if (self.peer(id).is_none() && !is_veto) || self.log_has_cluster_id() {
            return;
        }
        let had_to_wait = !self.has_cluster_or_may_bootstrap();
        self.bootstrap_peers.met.insert(id, knows_cluster);
        match (self.role, self.has_cluster_or_may_bootstrap()) {
            (Role::PreCandidate | Role::Candidate, false) => {
                self.become_follower(self.hard.term, None);
            }
            // Late votes could still elect a former candidate.
            (Role::Follower, false) => self.votes.clear(),
            // The election timer was restarted while this node waited. No node can be leader yet,
            // so the first election need not wait for a full timeout.
            (Role::Follower, true) if had_to_wait && self.leader.is_none() => {
                let soon = self.now + self.rng.random_between(0, self.config.election_ticks_min);
                self.election_deadline = self.election_deadline.min(soon);
            }
            (Role::Follower | Role::PreCandidate | Role::Candidate | Role::Leader, _) => {}
        }
    }

    /// Returns the reasons why this node cannot bootstrap yet. Returns `None` if its log has a
    /// cluster id.
    #[must_use]
    pub fn founding(&self) -> Option<FoundingStatus> {
        if self.log_has_cluster_id() {
            return None;
        }
        let words = &self.bootstrap_peers.met;
        Some(FoundingStatus {
            unheard: self
                .peers
                .iter()
                .map(|peer| peer.id)
                .filter(|id| !words.contains_key(id))
                .collect(),
            members: words.iter().filter(|(_, knows)| **knows).map(|(id, _)| *id).collect(),
        })
    }

    /// Returns whether this node's log has a cluster id, committed or not.
    fn log_has_cluster_id(&self) -> bool {
        !self.configuration().cluster.is_unknown()
    }

    /// Returns whether this node already has a cluster, or may help to bootstrap one.
    pub(super) fn has_cluster_or_may_bootstrap(&self) -> bool {
        let is_free = |it: &FoundingStatus| it.members.is_empty() && it.unheard.is_empty();
        is_planted(Bug::FoundUnasked) || self.founding().as_ref().is_none_or(is_free)
    }

    /// Returns whether the bootstrap rule allows voting for a candidate whose log ends at
    /// `last_index`.
    pub(super) fn bootstrap_allows_vote(&self, last_index: Index) -> bool {
        last_index > Index(0) || self.has_cluster_or_may_bootstrap()
    }
}

//! Finds a follower whose committed state contradicts the cluster's, so that it stops.
//!
//! Raft compares only terms, and a majority that has started from old copies of its directories can
//! use a term again. The leader then sees the follower acknowledge entries that it never had, or
//! report a digest that differs from a majority's. Stopping such a minority costs no availability.

use crate::raft::message::{AppendOutcome, Message};
use crate::raft::quorum::majority;
use crate::replica::core::Replica;
use crate::types::{DirId, Index, NodeId};
use crate::wire::peer::PeerMessage;

impl<W> Replica<W> {
    /// Returns whether this node must stop, because it may hold the last copy of acknowledged jobs.
    #[must_use]
    pub fn is_contradicted(&self) -> bool {
        self.health.is_contradicted || self.raft.contradicted_index().is_some()
    }

    /// As leader, checks a follower's message. The follower learns the result from a report.
    pub(in crate::replica) fn check_for_contradiction(&mut self, from: NodeId, it: &PeerMessage) {
        let Message::AppendReply { term, outcome, .. } = &it.message else { return };
        if self.leader.is_none() || *term != self.raft.term() {
            return;
        }
        let is_ahead = matches!(outcome, AppendOutcome::Accepted { match_index }
            if *match_index > self.raft.last_index());
        if (is_ahead || it.digests.iter().any(|(index, digest)| self.is_outvoted(*index, *digest)))
            && let Some(peer) = self.cluster.peers.get_mut(&from)
            && !std::mem::replace(&mut peer.is_contradicted, true)
        {
            log::error!("the committed state of node {from} contradicts the cluster's");
            self.prepare_own_condition_report();
        }
    }

    /// Returns whether this node and a majority have another digest at this index.
    fn is_outvoted(&self, index: Index, digest: u128) -> bool {
        let own = self.digest_of(self.raft.id(), index);
        let voters = &self.raft.configuration().voters;
        own.is_some_and(|own| own != digest)
            && voters.iter().filter(|it| self.digest_of(it.id, index) == own).count()
                >= majority(voters.len())
    }

    /// Names directories instead of nodes, so that a late report cannot stop a replacement.
    pub(super) fn contradicted_directories(&self) -> Vec<DirId> {
        let peers = self.cluster.peers.values().filter(|_| self.leader.is_some());
        peers.filter(|peer| peer.is_contradicted).filter_map(|peer| peer.dir).collect()
    }
}

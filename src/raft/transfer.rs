//! Leadership transfer, which changes the leader without an election timeout.

use crate::raft::core::{Raft, Role, TransferError};
use crate::raft::message::Message;
use crate::raft::peer::{Peer, ReplicationMode};
use crate::types::NodeId;

#[derive(Clone, Copy, Debug)]
pub(super) struct LeadershipTransfer {
    pub(super) to: NodeId,
    /// The time at which the leader abandons the transfer. Without a deadline, a dead target would
    /// block proposals forever.
    pub(super) deadline: u64,
    /// When `TimeoutNow` was last sent to the target.
    pub(super) sent_at: Option<u64>,
}

impl Raft {
    /// Starts a leadership transfer and returns its target. The default target is the most
    /// up-to-date follower. The leader rejects proposals and reads until the transfer finishes. The
    /// leader abandons the transfer after an election timeout (Ongaro thesis §3.10).
    pub fn transfer(&mut self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        if self.role != Role::Leader {
            return Err(TransferError::NotLeader);
        }
        if self.leader_state.transfer.is_some() {
            return Err(TransferError::Transferring);
        }
        let target = match to {
            Some(to) => self
                .peer(to)
                .filter(|peer| peer.is_voter && peer.healing.is_none())
                .map(|peer| peer.id),
            None => self.successor(|_id| true),
        };
        let to = target.ok_or(TransferError::NoTarget)?;
        // The target syncs the rest of the log, and then its vote.
        let syncs = (3 * self.min_recent_sync_ticks()).min(self.config.disk_hung_ticks / 3);
        let deadline = self.now + self.config.election_ticks_max + syncs;
        self.leader_state.transfer = Some(LeadershipTransfer { to, deadline, sent_at: None });
        // The target may become leader without this node noticing, so this node can no longer
        // confirm reads.
        self.fail_reads();
        Ok(to)
    }

    /// Picks a successor among the followers that responded recently. Followers that match
    /// `prefers` rank first, and ties go to the highest match index.
    #[must_use]
    pub fn successor(&self, prefers: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let is_near = |peer: &&Peer| {
            let silence = peer.last_contact.map(|last_contact| self.now - last_contact);
            silence.is_some_and(|ticks| ticks <= self.config.check_quorum_ticks)
                && peer.mode == ReplicationMode::Replicate
                && peer.healing.is_none()
                && !peer.is_paused()
        };
        let near = self.voting_peers().filter(is_near);
        let best = near.max_by_key(|peer| (prefers(peer.id), peer.match_index, peer.last_contact));
        best.map(|peer| peer.id)
    }

    /// Sends `TimeoutNow` once the target has the whole log, and the log is committed or durable on
    /// this node too. The message may be lost, so the leader resends it at each heartbeat.
    pub(super) fn send_timeout_now_if_ready(&mut self) {
        let Some(mut handover) = self.leader_state.transfer else { return };
        let last_index = self.log.last_index();
        let has_all = self.peer(handover.to).is_some_and(|peer| peer.match_index == last_index);
        let is_due = handover.sent_at.is_none_or(|at| self.now >= at + self.config.heartbeat_ticks);
        if has_all && is_due && self.disk.durable_index().max(self.commit_index) == last_index {
            handover.sent_at = Some(self.now);
            self.leader_state.transfer = Some(handover);
            self.out.send.push((handover.to, Message::TimeoutNow { term: self.hard.term }));
        }
    }

    /// Abandons a transfer that has timed out.
    pub(super) fn abort_transfer_if_timed_out(&mut self) {
        if self.leader_state.transfer.is_some_and(|transfer| self.now >= transfer.deadline) {
            self.leader_state.transfer = None;
        }
    }
}

//! What replicas exchange in addition to Raft messages: clocks, applied indexes and digests.

use std::collections::BTreeMap;

use crate::raft::message::Message;
use crate::replica::core::Replica;
use crate::types::{DirId, Index, Level, NodeId, Ticks};
use crate::wire::peer::PeerMessage;

/// Minimum interval between digest messages to a peer.
const DIGEST_TICKS: u64 = 5;

/// How many of the newest digests a message carries.
const DIGESTS_SENT_MAX: usize = 4;

const DIGESTS_KEPT_MAX: usize = 64;

/// What a replica knows about a peer outside Raft.
#[derive(Debug, Default)]
pub(super) struct PeerInfo {
    /// The data directory of the process that last sent a message with this node id.
    pub(super) dir: Option<DirId>,
    pub(super) applied_index: Index,
    pub(super) digests: BTreeMap<Index, u128>,
    /// The highest level that the peer announced in its handshake.
    pub(super) level_max: Level,
    /// Its committed state has contradicted the cluster's.
    pub(super) is_contradicted: bool,
    digests_sent: Ticks,
}

impl PeerInfo {
    /// Forgets what the peer has reported about its state, because it may return with another.
    pub(super) fn forget_state(&mut self) {
        self.digests.clear();
        self.is_contradicted = false;
    }
}

impl<W> Replica<W> {
    pub(super) fn on_peer_message(&mut self, from: NodeId, dir: DirId, message: PeerMessage) {
        if message.group != 0 || !self.admit_and_record_sender(from, dir, &message.message) {
            return;
        }
        // An append may have waited behind entries, so its reading is unreliable.
        if self.is_voter(from) && !matches!(message.message, Message::AppendEntries { .. }) {
            self.clock.read(from, message.wall_ms, self.now);
        }
        self.check_for_contradiction(from, &message);
        let facts = self.cluster.peers.entry(from).or_default();
        facts.applied_index = message.applied_index;
        facts.digests.extend(message.digests);
        while facts.digests.len() > DIGESTS_KEPT_MAX {
            facts.digests.pop_first();
        }
        self.raft.step(from, message.message);
    }

    /// Returns whether Raft accepts a message. If Raft accepts the message, later responses for
    /// that node id go to the sender's data directory.
    pub(super) fn admit_and_record_sender(
        &mut self,
        from: NodeId,
        dir: DirId,
        message: &Message,
    ) -> bool {
        let listens = self.raft.admits(from, Some(dir), message);
        if listens {
            self.record_sender_dir(from, dir);
        }
        listens
    }

    /// Returns whether a node is a voter. Only voters may influence the log clock or cause submits
    /// to be rejected.
    pub(super) fn is_voter(&self, id: NodeId) -> bool {
        self.raft.configuration().voter(id).is_some()
    }

    /// Adds this node's clock, applied index and digests to a message.
    pub(super) fn build_peer_message(&mut self, to: NodeId, message: Message) -> PeerMessage {
        let facts = self.cluster.peers.entry(to).or_default();
        let tells = matches!(message, Message::AppendReply { .. })
            && self.now.0.saturating_sub(facts.digests_sent.0) >= DIGEST_TICKS;
        let mut digests = Vec::new();
        if tells {
            facts.digests_sent = self.now;
            let taken = self.machine.digests();
            let skipped = taken.len().saturating_sub(DIGESTS_SENT_MAX);
            digests
                .extend(taken.into_iter().skip(skipped).map(|(index, digest)| (index, digest.0)));
        }
        PeerMessage {
            group: 0,
            wall_ms: self.wall,
            applied_index: self.machine.applied_index(),
            digests,
            message,
        }
    }
}

//! Membership rules for counting quorums, accepting messages and changing members.
//!
//! Membership changes one voter at a time (Ongaro thesis §4.1). The majorities of two consecutive
//! configurations therefore always intersect. A configuration is active as soon as it is appended.
//! Three rules make this safe:
//!
//! - A leader changes members only after the previous change is committed. The leader must also
//!   have committed an entry of its own term. Otherwise, two leaders could each make one change,
//!   and their majorities might not intersect.
//! - Only a voter of the active configuration counts towards a quorum or campaigns. A voter is
//!   identified by its id *and* its directory.
//! - A leader never removes or replaces itself. The leader transfers leadership, and its successor
//!   makes the change.
//!
//! Replacing a voter's directory looks like two simultaneous changes, but it is safe. The node on
//! the new directory must heal before it counts towards a quorum. Healing requires the other voters
//! to commit an entry after the replacement (`healing.rs`). Until then, every majority of the new
//! configuration is also a majority of the old configuration.
//!
//! A node does not consult the configuration when it *responds*. After an absence, a node may not
//! know the newest members. The node must still be able to vote for them and follow them.

use bytes::Bytes;

use crate::collections;
use crate::raft::configuration;
use crate::raft::core::{ProposeError, Raft, Role};
use crate::raft::durability::DeferredOutput;
use crate::raft::message::Message;
use crate::raft::peer::{Peer, ReplicationMode, Transfer};
use crate::raft::quorum::reached_by_majority;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{DirId, NodeId};

impl Raft {
    /// Returns whether this node is a voter of the active configuration.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.is_voter
    }

    /// Returns whether this node is the leader and may propose a membership change now.
    #[must_use]
    pub fn may_change_members(&self) -> bool {
        let is_settled =
            self.own_term_committed() && self.configuration_index() <= self.commit_index;
        is_settled || (is_planted(Bug::ChangeUncommitted) && self.role == Role::Leader)
    }

    /// Returns whether to accept a message from this node and directory. If the sender is outside
    /// the active configuration, this node rejects:
    ///
    /// - Responses to votes and appends.
    /// - Read index requests.
    /// - Vote requests, if the sender's log is outdated.
    ///
    /// A removed node therefore cannot disrupt the cluster, even if it is unaware of its removal.
    #[must_use]
    pub fn admits(&self, from: NodeId, dir: Option<DirId>, message: &Message) -> bool {
        if self.peer(from).is_some_and(|peer| may_be_same_dir(peer.dir, dir)) {
            return true;
        }
        let is_wanted = match message {
            Message::PreVote { last_index, last_term, .. }
            | Message::Vote { last_index, last_term, .. } => {
                last_index.0 > 0 && self.is_candidate_log_up_to_date(*last_index, *last_term)
            }
            Message::AppendEntries { .. }
            | Message::InstallSnapshot { .. }
            | Message::TimeoutNow { .. }
            | Message::ReadIndexReply { .. } => true,
            Message::PreVoteReply { .. }
            | Message::VoteReply { .. }
            | Message::AppendReply { .. }
            | Message::ReadIndex { .. } => false,
        };
        is_wanted && from != self.config.id && from != NodeId(0)
    }

    /// Drops the unsent messages for a node. Call this method when the node reconnects with a
    /// different directory. A vote for the old directory must not reach the new directory.
    pub fn drop_messages_to(&mut self, id: NodeId) {
        self.held.retain(|held| !matches!(held, DeferredOutput::Message(to, _) if *to == id));
        self.out.send.retain(|(to, _)| *to != id);
    }

    /// On a leader, returns the ticks since a member last responded. Before the first response, the
    /// count starts at the election.
    #[must_use]
    pub fn silence_of(&self, id: NodeId) -> Option<u64> {
        self.peer(id).map(|peer| self.now - peer.responded_at)
    }

    /// On a leader, returns whether a member can count towards a quorum now. The member must be
    /// intact and receiving a stream of entries. Its last response must be more recent than the
    /// minimum election timeout.
    #[must_use]
    pub fn is_responsive(&self, id: NodeId) -> bool {
        let answers = |peer: &Peer| {
            peer.mode == ReplicationMode::Replicate
                && peer.healing.is_none()
                && peer.rollback_signs == 0
                && self.now - peer.responded_at <= self.config.election_ticks_min
        };
        self.role == Role::Leader && (id == self.config.id || self.peer(id).is_some_and(answers))
    }

    /// On a leader, returns whether a member has lost entries that it acknowledged. Such a member
    /// is running on an older copy of its directory.
    #[must_use]
    pub fn is_rolled_back(&self, id: NodeId) -> bool {
        self.peer(id).is_some_and(|peer| peer.rollback_signs > 0)
    }

    /// Like [`Self::is_rolled_back`], but not for the few rejections that can arrive out of order.
    /// An operator is told to replace such a member.
    #[cfg(feature = "server")]
    pub(crate) fn keeps_rejecting_acked_entries(&self, id: NodeId) -> bool {
        const ROLLBACK_SIGNS_MIN: u8 = 5;
        self.peer(id).is_some_and(|peer| peer.rollback_signs >= ROLLBACK_SIGNS_MIN)
    }

    /// Returns the other voters.
    pub(super) fn voting_peers(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(|peer| peer.is_voter)
    }

    /// Returns the highest value that a majority has reached, given this leader's `own` value. The
    /// value of a healing node is treated as 0.
    pub(super) fn value_reached_by_quorum(&self, own: u64, reached: impl Fn(&Peer) -> u64) -> u64 {
        let counted = |peer: &Peer| if peer.healing.is_some() { 0 } else { reached(peer) };
        reached_by_majority(self.voting_peers().map(counted).chain([own]))
    }

    /// Checks whether this leader may append these configurations.
    ///
    /// # Panics
    /// Panics if:
    ///
    /// - A configuration is invalid.
    /// - The configurations change more than one voter.
    /// - A configuration removes or replaces this node.
    pub(super) fn check_config_proposal(&self, entries: &[Bytes]) -> Result<(), ProposeError> {
        let read =
            |data: &Bytes| configuration::decode(data).expect("a proposed configuration is valid");
        let changes =
            entries.iter().flat_map(|data| self.configuration().voters_changed(&read(data)));
        let changed: Vec<NodeId> = changes.collect();
        assert!(changed.len() <= 1, "cannot change several voters at once: {changed:?}");
        assert!(!changed.contains(&self.config.id), "a leader must not remove itself");
        if changed.is_empty() || self.may_change_members() {
            Ok(())
        } else {
            Err(ProposeError::Reconfiguring)
        }
    }

    /// Updates the peers and this node's voting right from the active configuration. The core calls
    /// this method at startup and after every possible change: an append, a truncation or a
    /// snapshot. The configuration is therefore the only source of membership.
    pub(super) fn update_peers_from_config(&mut self) {
        let known = self.configuration().clone();
        let (me, own_dir) = (self.config.id, self.config.dir);
        self.is_voter = known.voter(me).is_some_and(|voter| may_be_same_dir(voter.dir, own_dir));
        let mut former = std::mem::take(&mut self.peers);
        for member in known.members().filter(|member| member.id != me) {
            let is_it = |peer: &Peer| peer.id == member.id && may_be_same_dir(peer.dir, member.dir);
            let mut peer = match former.iter().position(is_it) {
                Some(at) => former.swap_remove(at),
                None => self.new_peer(member.id),
            };
            peer.dir = member.dir;
            peer.is_voter = member.is_voter || is_planted(Bug::LearnerCounts);
            self.peers.push(peer);
        }
        collections::sort_by_key(&mut self.peers, |peer| peer.id);
        for gone in former {
            if gone.mode == ReplicationMode::Snapshot(Transfer::Running) {
                self.out.abort_snapshots.push(gone.id);
            }
            self.leader_state.healing_requests.retain(|witness| witness.from != gone.id);
        }
    }

    /// Creates a peer with no known state. A leader starts a new session, so that responses from
    /// another directory with the same id do not count.
    fn new_peer(&mut self, id: NodeId) -> Peer {
        let mut peer = Peer::new(id);
        if self.role == Role::Leader {
            let session = self.next_unique_number();
            peer.reset_for_new_term(self.now, self.log.last_index().next(), session);
        }
        peer
    }
}

/// Returns whether two directories may be the same. An initial member's directory is unknown until
/// the first leader has had contact with that member.
fn may_be_same_dir(one: Option<DirId>, other: Option<DirId>) -> bool {
    one.zip(other).is_none_or(|(one, other)| one == other) || is_planted(Bug::OldDiskCounts)
}

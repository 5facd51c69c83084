//! Healing: how a node that lost synced data regains its vote and its place in quorums.
//!
//! A node that loses its log also forgets its promises: its term, its vote and its acknowledged
//! entries. A healing node therefore takes part in no quorum. The node follows a leader and
//! receives entries as usual. However, it never campaigns, and it ignores vote and pre-vote
//! requests. The node marks each acknowledgement as healing. The leader ignores marked
//! acknowledgements when it commits entries, confirms reads or checks its majority. Healing ends in
//! four steps:
//!
//! 1. The node sends a request to its leader in the leader's term T. The request carries a token
//!    that only this process knows. The leader appends a new entry E, and responds once E is
//!    committed. Let W be the majority that committed E. W is a majority of the whole cluster. W
//!    includes the leader and excludes the healing node.
//! 2. The node applies and durably stores all entries up to the index in the response, including E.
//! 3. The node's term is now at least T. Whenever a healing node follows a leader, it records a
//!    vote for that leader. The node can therefore vote only in terms above T. No node of W had
//!    seen such a term when it accepted E.
//! 4. Once this state is durable, the node clears the healing mark on disk. Only then does the node
//!    vote and count towards a quorum.
//!
//! # Why this is safe
//!
//! Call the healing node H. A message of H is *old* if H sent it before this process started. It
//! may still be in flight. A message is *new* if H sends it after healing. No new vote may
//! contradict an old vote or an old acknowledgement.
//!
//! - **A term T' <= T.** H never votes in such a term again.
//! - **A finished election in a term T' > T.** Suppose that a candidate won with an old vote of H
//!   before E was appended. The candidate may be H itself. The winner also needed half of the other
//!   nodes, and W contains more than half of those nodes. So some node of W entered T' before it
//!   accepted E in the earlier term T. That order is impossible, because a node rejects entries
//!   from the leader of an earlier term.
//! - **An undecided election in a term T' > T.** Suppose that candidate C has an old vote of H, but
//!   had not won when E was appended. C entered T' before this process started, so C is not in W. C
//!   lacks E, because a candidate receives no entries. The term of C's last entry is at most T. A
//!   later term would require an earlier election, and the previous case excludes that election. So
//!   every node of W has a more up-to-date log than C, and denies C its vote (Raft paper §5.4.1).
//!   With n voters, C needs `n / 2 - 1` more votes (rounded down) besides the votes of C and H. Too
//!   few nodes remain outside W to provide those votes. In a cluster of three, W contains both
//!   other nodes, so C cannot exist. So C never wins, and H may vote for another candidate in T'.
//!
//!   This case explains why healing needs a new entry: *a confirmed read would not be enough*. No
//!   node of W has seen T'. Without E, C's log might be as up-to-date as theirs. C could then win
//!   with H's old vote, while another candidate wins the same term with H's new vote.
//! - **An old acknowledgement of an entry M.** Suppose that the acknowledgement counts towards a
//!   commit, now or later. Then M precedes E in the log of the leader of T, for the following
//!   reasons. M's term is at most T, because the cases above exclude a leader of a later term. If M
//!   is from T, the leader had M before H's request. If M is from an earlier term, consider the
//!   majority that committed M and the majority that elected the leader of T. Some node belongs to
//!   both. That node was intact at the time, or it was H before the data loss. Either way, the node
//!   kept its promises. While H is healing, half of the other nodes store M, and every election
//!   needs more than half of those nodes. After healing, H votes only for candidates that have E.
//!   Every log that contains E also contains M.
//! - **An old confirmation of a read.** The confirmation was true when it was sent, and implies
//!   nothing about any later time.
//! - **Old responses that arrive late.** This process includes its request token in every
//!   acknowledgement. The leader starts a new session when it first sees that token. The new
//!   session invalidates the acknowledgements of earlier processes. The leader's response carries
//!   the token too.
//! - **Several nodes that heal, concurrently or in turn.** A healing node never belongs to another
//!   node's W. A healed node behaves as if it had lost nothing. The argument requires nothing more
//!   of the nodes of W.
//! - **Concurrent membership changes.** The argument has only two requirements. W must exclude H,
//!   and W must intersect every majority that could still win an election. `members.rs` guarantees
//!   both.
//! - **A replaced directory.** The new directory heals in the same way, even if a node is still
//!   running on the old directory. A leader accepts the healing request only after it has logged
//!   the replacement. Every node of W therefore knows of the replacement, and no longer counts the
//!   old directory.
//! - **A crash during healing.** The healing mark is written before the damaged files are moved,
//!   and is cleared only in step 4. The next process sends a new request.
//!
//! A cluster of one or two nodes has no majority without the damaged node, so it cannot heal.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use crate::raft::config::{HEALING_ASK_TICKS, HEALING_PATIENCE_TICKS, HEALING_POLL_TICKS};
use crate::raft::core::{Raft, Role};
use crate::raft::fingerprint::Names;
use crate::raft::message::{EntryKind, Message};
use crate::raft::quorum::majority;
use crate::raft::status::HealingStatus;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Index, NodeId, Term};

/// The lowest token of a healing request. Reads use lower tokens.
const HEALING_TOKEN_MIN: u64 = 1 << 63;

/// The progress of a healing node.
#[derive(Clone, Debug)]
pub(super) struct Healing {
    /// The token of this process's request.
    token: u64,
    /// When the request was last sent, and in which term.
    requested_at: Option<(u64, Term)>,
    /// When the other nodes were last polled.
    polled_at: Option<u64>,
    /// When each intact node last responded.
    intact_nodes: BTreeMap<NodeId, u64>,
    /// The last time that this node had a leader or reached enough intact nodes for an election.
    last_progress_at: u64,
    /// The index in the leader's response, which this node must reach.
    target_index: Option<Index>,
}

impl Healing {
    /// `rng` is a random number that becomes this process's token.
    pub(super) fn new(rng: u64) -> Self {
        Self {
            token: HEALING_TOKEN_MIN | rng,
            requested_at: None,
            polled_at: None,
            intact_nodes: BTreeMap::new(),
            last_progress_at: 0,
            target_index: None,
        }
    }

    /// The set of intact nodes is omitted, because it affects only the status shown to operators.
    pub(super) fn hash_state<H: Hasher>(&self, into: &mut H) {
        let Self {
            token,
            requested_at,
            polled_at,
            intact_nodes: _,
            last_progress_at: _,
            target_index,
        } = self;
        (token, requested_at.map(|(_, term)| term), polled_at.is_some(), target_index).hash(into);
    }

    /// Returns how many intact nodes responded in the last `ticks`.
    fn recent_non_healing_peer_count(&self, now: u64, ticks: u64) -> usize {
        self.intact_nodes.values().filter(|last_contact| now - **last_contact <= ticks).count()
    }
}

/// A healing request whose entry the leader has not committed yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct HealingRequest {
    pub(super) from: NodeId,
    token: u64,
    /// The entry appended for the request (E).
    index: Index,
}

/// Hashes a leader's pending healing requests, at most one per peer, ordered by renamed id.
pub(super) fn hash_healing_requests<H: Hasher>(
    witnesses: &[HealingRequest],
    names: &impl Names,
    into: &mut H,
) {
    let mut waiting: Vec<(u8, u64, Index)> = witnesses
        .iter()
        .map(|HealingRequest { from, token, index }| (names.node(*from), *token, *index))
        .collect();
    waiting.sort_unstable();
    waiting.hash(into);
}

impl Raft {
    /// Returns whether this node has lost synced data. If so, it does not vote or count towards a
    /// quorum.
    #[must_use]
    pub fn is_healing(&self) -> bool {
        self.healing.is_some()
    }

    /// Returns the token that marks this process's acknowledgements while it heals.
    pub(super) fn healing_token(&self) -> Option<u64> {
        self.healing.as_ref().map(|healing| healing.token)
    }

    /// Returns the progress of healing, or `None` if this node is intact.
    #[must_use]
    pub fn healing(&self) -> Option<HealingStatus> {
        let healing = self.healing.as_ref()?;
        Some(HealingStatus {
            others: self.voting_peers().count(),
            whole: healing.recent_non_healing_peer_count(self.now, self.config.liveness_ticks),
            needed: majority(self.configuration().voters.len()),
            goal: healing.target_index,
            is_hopeless: self.now - healing.last_progress_at >= HEALING_PATIENCE_TICKS,
        })
    }

    /// Advances time for a healing node. The node polls its peers, and asks its leader which index
    /// it must reach.
    pub(super) fn tick_healing(&mut self) {
        let now = self.now;
        let needed = majority(self.configuration().voters.len());
        let Some(healing) = &mut self.healing else { return };
        if healing.recent_non_healing_peer_count(now, self.config.liveness_ticks) >= needed {
            healing.last_progress_at = now;
        }
        if healing.polled_at.is_none_or(|at| now >= at + HEALING_POLL_TICKS) {
            healing.polled_at = Some(now);
            // A pre-vote for term 0 changes nothing and is never granted. An intact node responds
            // with its term. If that term is later, this node adopts it.
            let poll = Message::PreVote { term: Term(0), last_index: Index(0), last_term: Term(0) };
            self.broadcast_to_voters(&poll);
        }
        self.request_healing_target_index_if_due();
    }

    fn request_healing_target_index_if_due(&mut self) {
        let (now, term) = (self.now, self.hard.term);
        let (Role::Follower, Some(leader)) = (self.role, self.leader) else { return };
        let Some(healing) = &mut self.healing else { return };
        let is_due = healing
            .requested_at
            .is_none_or(|(at, asked_in)| now >= at + HEALING_ASK_TICKS || asked_in != term);
        if healing.target_index.is_none() && is_due {
            healing.requested_at = Some((now, term));
            let token = healing.token;
            self.send_when_durable(leader, Message::ReadIndex { term, token, healing: true });
        }
    }

    /// Records a response from an intact node.
    pub(super) fn record_non_healing_peer(&mut self, from: NodeId) {
        let now = self.now;
        if let Some(healing) = &mut self.healing {
            healing.intact_nodes.insert(from, now);
        }
    }

    /// Records contact with a leader, and records a vote for that leader. This node may have voted
    /// in this term before it lost its data, so it must not vote again.
    pub(super) fn vote_for_leader_if_healing(&mut self, leader: NodeId) {
        let now = self.now;
        if let Some(healing) = &mut self.healing {
            healing.last_progress_at = now;
            self.hard.vote.get_or_insert(leader);
        }
    }

    /// Handles the current leader's response to the healing request. Returns false if the token
    /// belongs to another request.
    pub(super) fn try_accept_healing_target(&mut self, token: u64, index: Option<Index>) -> bool {
        match &mut self.healing {
            Some(healing) if healing.token == token => {
                healing.target_index = healing.target_index.or(index);
                true
            }
            Some(_) | None => false,
        }
    }

    /// Returns whether the goal is reached, so that the next batch may clear the healing mark.
    pub(super) fn has_reached_healing_target(&self) -> bool {
        let goal = self.healing.as_ref().and_then(|healing| healing.target_index);
        goal.is_some_and(|goal| {
            self.applied_index >= goal
                && self.disk.durable_index() >= goal
                && !self.disk.has_pending_reset()
        })
    }

    /// Ends healing, once the mark is durably cleared.
    pub(super) fn finish_healing(&mut self) {
        self.healing = None;
        self.follower_state.schedule_ack();
        self.reset_election_timer();
    }

    /// Handles a healing request: the leader appends an entry for it. A duplicate is ignored while
    /// that entry is uncommitted.
    pub(super) fn on_healing_request(&mut self, from: NodeId, term: Term, token: u64) {
        if term > self.hard.term {
            self.become_follower(term, None);
        }
        let waits = |witness: &HealingRequest| witness.from == from && witness.token == token;
        if self.role != Role::Leader
            || term != self.hard.term
            || self.leader_state.transfer.is_some()
            || self.leader_state.healing_requests.iter().any(waits)
        {
            return;
        }
        if is_planted(Bug::HealUnwitnessed) {
            let index = Some(self.commit_index);
            return self.send_when_durable(from, Message::ReadIndexReply { term, token, index });
        }
        self.append_as_leader(EntryKind::Noop, bytes::Bytes::new());
        let index = self.log.last_index();
        self.leader_state.healing_requests.retain(|witness| witness.from != from);
        self.leader_state.healing_requests.push(HealingRequest { from, token, index });
    }

    /// Responds to the healing nodes whose entries are committed.
    pub(super) fn respond_to_healing_nodes(&mut self) {
        if self.leader_state.healing_requests.is_empty() {
            return;
        }
        let commit_index = self.commit_index;
        let is_done = |witness: &mut HealingRequest| witness.index <= commit_index;
        let done: Vec<HealingRequest> =
            self.leader_state.healing_requests.extract_if(.., is_done).collect();
        for HealingRequest { from, token, .. } in done {
            let (term, index) = (self.hard.term, Some(commit_index));
            self.send_when_durable(from, Message::ReadIndexReply { term, token, index });
        }
    }
}

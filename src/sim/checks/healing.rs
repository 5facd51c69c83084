//! Checks that a healing node does not vote, and that healing ends only when the node has the
//! required log.

use std::collections::BTreeMap;

use crate::raft::message::Message;
use crate::sim::cluster::storage::DurableState;
use crate::sim::violation::Violation;
use crate::types::{Index, NodeId, Term};

/// The entry that a healing node must reach, as specified by a leader.
#[derive(Clone, Copy, Debug)]
struct HealingTarget {
    term: Term,
    index: Index,
}

/// The request that a healing node sends during one run of its process.
#[derive(Debug)]
struct HealingRequest {
    token: u64,
    /// The newest entry that was committed when the node first sent the request.
    committed: (Index, Term),
    /// For each leader and term, the leader's last index when the request first arrived.
    leader_last_index: BTreeMap<(NodeId, Term), Index>,
    goals: Vec<HealingTarget>,
}

/// The open requests, by healing node.
#[derive(Debug, Default)]
pub(in crate::sim) struct HealingRequests(BTreeMap<NodeId, HealingRequest>);

impl HealingRequests {
    /// Drops a node's request. A node sends a new request after a restart.
    pub(in crate::sim) fn on_restart(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Checks an outgoing message. `committed` is the newest committed entry.
    pub(in crate::sim) fn check_outgoing_message(
        &mut self,
        from: NodeId,
        to: NodeId,
        message: &Message,
        committed: (Index, Term),
    ) -> Result<(), Violation> {
        match message {
            Message::ReadIndex { token, healing: true, .. } => {
                let (token, leader_last_index, goals) = (*token, BTreeMap::new(), Vec::new());
                let asked = HealingRequest { token, committed, leader_last_index, goals };
                if self.0.entry(from).or_insert(asked).token != token {
                    return Err(format!(
                        "healing node {from} sent ReadIndex with a second token, {token}; \
                         expected it to keep its first token"
                    ));
                }
                Ok(())
            }
            Message::ReadIndexReply { term, token, index: Some(index) } => {
                let asked = self.0.get_mut(&to).filter(|asked| asked.token == *token);
                let Some(asked) = asked else { return Ok(()) };
                let made_anew = asked
                    .leader_last_index
                    .get(&(from, *term))
                    .is_some_and(|leader_last_index| index > leader_last_index);
                if !made_anew || *index > committed.0 {
                    return Err(format!(
                        "node {from} gave healing node {to} the target index {index}; expected a \
                         committed entry that was appended after the request"
                    ));
                }
                asked.goals.push(HealingTarget { term: *term, index: *index });
                Ok(())
            }
            Message::ReadIndex { healing: false, .. }
            | Message::ReadIndexReply { index: None, .. }
            | Message::PreVote { .. }
            | Message::PreVoteReply { .. }
            | Message::Vote { .. }
            | Message::VoteReply { .. }
            | Message::AppendEntries { .. }
            | Message::AppendReply { .. }
            | Message::InstallSnapshot { .. }
            | Message::TimeoutNow { .. } => Ok(()),
        }
    }

    /// Records an incoming message, with the last index of the recipient's log.
    pub(in crate::sim) fn record_incoming_message(
        &mut self,
        from: NodeId,
        to: NodeId,
        message: &Message,
        last: Index,
    ) {
        if let Message::ReadIndex { term, token, healing: true } = message
            && let Some(asked) = self.0.get_mut(&from).filter(|asked| asked.token == *token)
        {
            asked.leader_last_index.entry((to, *term)).or_insert(last);
        }
    }

    /// Checks a node whose healing mark has just been removed from its disk.
    pub(in crate::sim) fn check_healed(
        &mut self,
        node: NodeId,
        disk: &DurableState,
    ) -> Result<(), Violation> {
        let Some(HealingRequest { committed: (index, term), goals, .. }) = self.0.remove(&node)
        else {
            return Err(format!(
                "node {node} finished healing without a ReadIndex request; expected it to ask a \
                 leader for a target index"
            ));
        };
        if !disk.has_entry(index, term) {
            return Err(format!(
                "node {node} finished healing without entry {index} of term {term}; expected \
                 every entry that was committed before its request"
            ));
        }
        let reach = disk.last.max(disk.snapshot);
        // The node may already have voted in the response's term, so it must be unable to vote in
        // that term again.
        let is_met = |goal: &HealingTarget| {
            let has_term = disk.hard.term > goal.term
                || disk.hard.term == goal.term && disk.hard.vote.is_some();
            reach >= goal.index && has_term
        };
        if goals.iter().any(is_met) {
            return Ok(());
        }
        Err(format!(
            "node {node} finished healing with {:?} and a log up to {reach}; expected it to reach \
             one of {goals:?}",
            disk.hard
        ))
    }
}

/// Checks a message from a node whose disk is marked as healing. The node may only act as a
/// follower and send requests. Its acknowledgements must be marked as not counting toward a quorum
/// (`raft/healing.rs`).
pub(super) fn check_healing_node_avoids_quorum(
    from: NodeId,
    to: NodeId,
    message: &Message,
) -> Result<(), Violation> {
    let what = match message {
        Message::ReadIndex { .. }
        | Message::AppendReply { healing: Some(_), .. }
        | Message::ReadIndexReply { index: None, .. } => return Ok(()),
        // This pre-vote only probes for intact nodes, and is never granted.
        Message::PreVote { term: Term(0), .. } => return Ok(()),
        Message::PreVote { .. } | Message::Vote { .. } => "campaigned",
        Message::PreVoteReply { .. } | Message::VoteReply { .. } => "voted",
        Message::AppendReply { healing: None, .. } => "acknowledged entries as a full member",
        Message::AppendEntries { .. }
        | Message::InstallSnapshot { .. }
        | Message::TimeoutNow { .. }
        | Message::ReadIndexReply { index: Some(_), .. } => "acted as leader",
    };
    Err(format!(
        "healing node {from} {what}; expected it to stay out of quorums, but it sent {message:?} \
         to node {to}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::effects::Persist;
    use crate::raft::message::{AppendOutcome, Entry, EntryKind, HardState};

    const HEALING_NODE: NodeId = NodeId(1);
    const LEADER: NodeId = NodeId(2);
    const COMMITTED: (Index, Term) = (Index(3), Term(4));

    fn request(token: u64) -> Message {
        Message::ReadIndex { term: Term(5), token, healing: true }
    }

    fn response(index: u64) -> Message {
        Message::ReadIndexReply { term: Term(5), token: 7, index: Some(Index(index)) }
    }

    /// A node whose request reached the leader at index 4.
    fn with_pending_request() -> HealingRequests {
        let mut questions = HealingRequests::default();
        questions.check_outgoing_message(HEALING_NODE, LEADER, &request(7), COMMITTED).unwrap();
        questions.record_incoming_message(HEALING_NODE, LEADER, &request(7), Index(4));
        questions.record_incoming_message(HEALING_NODE, LEADER, &request(7), Index(6));
        questions
    }

    fn disk(last: u64, hard: HardState) -> DurableState {
        let entry = |index| Entry {
            index: Index(index),
            term: Term(4),
            kind: EntryKind::Noop,
            data: bytes::Bytes::new(),
        };
        let entries = (1..=last).map(entry).collect();
        let mut disk = DurableState::default();
        disk.record_batch(&Persist { hard_state: Some(hard), entries, ..Persist::default() });
        disk
    }

    fn new_hard_state(term: u64, vote: Option<NodeId>) -> HardState {
        HardState { term: Term(term), vote }
    }

    #[test]
    fn healing_response_without_a_new_committed_entry_is_detected() {
        assert!(
            with_pending_request()
                .check_outgoing_message(LEADER, HEALING_NODE, &response(4), (Index(9), Term(5)))
                .is_err()
        );
        assert!(
            with_pending_request()
                .check_outgoing_message(LEADER, HEALING_NODE, &response(5), (Index(4), Term(5)))
                .is_err()
        );
        assert!(
            with_pending_request()
                .check_outgoing_message(NodeId(3), HEALING_NODE, &response(5), (Index(9), Term(5)))
                .is_err()
        );
        assert_eq!(
            with_pending_request().check_outgoing_message(
                LEADER,
                HEALING_NODE,
                &response(5),
                (Index(5), Term(5))
            ),
            Ok(())
        );
    }

    #[test]
    fn healed_node_must_catch_up_and_not_vote_twice_in_a_term() {
        let mut questions = with_pending_request();
        assert!(
            questions.check_healed(HEALING_NODE, &disk(9, new_hard_state(6, None))).is_err(),
            "nobody answered"
        );
        let told = || {
            let mut questions = with_pending_request();
            questions
                .check_outgoing_message(LEADER, HEALING_NODE, &response(5), (Index(5), Term(5)))
                .unwrap();
            questions
        };
        assert_eq!(
            told().check_healed(HEALING_NODE, &disk(5, new_hard_state(5, Some(LEADER)))),
            Ok(())
        );
        assert_eq!(told().check_healed(HEALING_NODE, &disk(5, new_hard_state(6, None))), Ok(()));
        assert!(
            told().check_healed(HEALING_NODE, &disk(5, new_hard_state(5, None))).is_err(),
            "it could vote again"
        );
        assert!(
            told().check_healed(HEALING_NODE, &disk(4, new_hard_state(5, Some(LEADER)))).is_err(),
            "not all is held"
        );
        assert!(
            told().check_healed(HEALING_NODE, &disk(2, new_hard_state(6, None))).is_err(),
            "what was committed"
        );
        assert!(
            told().check_healed(LEADER, &disk(5, new_hard_state(6, None))).is_err(),
            "it never asked"
        );
    }

    #[test]
    fn vote_or_normal_ack_from_a_node_recovering_its_log_is_detected() {
        let outcome = AppendOutcome::Accepted { match_index: Index(1) };
        let reply = |healing| Message::AppendReply {
            term: Term(5),
            outcome,
            session: 1,
            round: 1,
            healing,
        };
        let poll = |term| Message::PreVote { term, last_index: Index(0), last_term: Term(0) };
        for allowed in [request(7), reply(Some(7)), poll(Term(0))] {
            assert_eq!(check_healing_node_avoids_quorum(HEALING_NODE, LEADER, &allowed), Ok(()));
        }
        let vote = Message::VoteReply { term: Term(5), granted: false };
        for forbidden in [vote, reply(None), poll(Term(1)), response(5)] {
            assert!(
                check_healing_node_avoids_quorum(HEALING_NODE, LEADER, &forbidden).is_err(),
                "{forbidden:?}"
            );
        }
    }
}

//! Elections: timeouts, pre-votes, votes, and the change from one role to another.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::raft::core::{Raft, Role};
use crate::raft::follower::FollowerState;
use crate::raft::message::{HardState, Message};
use crate::raft::quorum::{Tally, tally};
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Index, NodeId, Term};

impl Raft {
    /// Advances time for a node that is not the leader.
    pub(super) fn tick_election(&mut self) {
        if self.now >= self.election_deadline && !self.is_awaiting_vote_syncs() {
            self.campaign();
        }
        // A voter forgets a dead leader by starting an election. A learner never campaigns, so it
        // needs this timeout.
        if !self.is_voter
            && self.leader.is_some()
            && self.now - self.leader_seen_at > self.config.liveness_ticks
        {
            self.become_follower(self.hard.term, None);
        }
    }

    /// Starts an election with a pre-vote, as if the timeout had expired. If this node must not
    /// lead, the call only restarts the timer.
    pub fn campaign(&mut self) {
        self.reset_election_timer();
        if self.role == Role::Leader || !self.may_campaign() {
            return;
        }
        self.become_pre_candidate();
        let last_index = self.log.last_index();
        let last_term = self.log.last_term();
        let term = self.hard.term.next();
        self.broadcast_to_voters(&Message::PreVote { term, last_index, last_term });
        self.count_pre_vote(self.config.id, true);
    }

    /// Returns whether this term's election still waits for disks. A new term would not help,
    /// because its votes would wait for the same disks.
    fn is_awaiting_vote_syncs(&self) -> bool {
        let is_own_syncing = self.hard.vote.is_some() && !self.is_hard_state_durable();
        (is_own_syncing || self.now < self.votes_due) && !is_planted(Bug::ElectionIgnoresSyncs)
    }

    /// Continues an election once this node's vote is durable, after a sync of `sync_ticks`. The
    /// election timeout starts when other nodes have had as long for their votes.
    pub(super) fn on_vote_synced(&mut self, sync_ticks: u64) {
        self.reset_election_timer();
        if !is_planted(Bug::ElectionIgnoresSyncs) {
            let allowance = sync_ticks.min(self.config.disk_hung_ticks / 2);
            self.votes_due = self.now + allowance;
            self.election_deadline += allowance;
        }
        if self.role == Role::Candidate {
            self.count_vote(self.config.id, true);
        }
    }

    /// Returns whether this node may campaign. The node must be an intact voter with a responsive
    /// disk. The node must not be installing a snapshot, and the bootstrap rule must allow an
    /// election.
    fn may_campaign(&self) -> bool {
        (self.is_voter || is_planted(Bug::NonVoterCampaigns))
            && !self.is_healing()
            && !self.is_disk_hung()
            && !self.disk.has_pending_reset()
            && self.has_cluster_or_may_bootstrap()
    }

    pub(super) fn reset_election_timer(&mut self) {
        let (min, max) = (self.config.election_ticks_min, self.config.election_ticks_max);
        self.election_deadline =
            self.now + self.rng.random_between(min, max) + self.campaign_delay_ticks();
    }

    /// Sends a message to the other voters.
    pub(super) fn broadcast_to_voters(&mut self, message: &Message) {
        let others: Vec<NodeId> = self.voting_peers().map(|peer| peer.id).collect();
        others.into_iter().for_each(|to| self.send_when_durable(to, message.clone()));
    }

    /// Requests votes in a new term. The requests are sent once the term and vote are durable.
    fn start_election(&mut self, transfer: bool) {
        let id = self.config.id;
        self.enter_term(self.hard.term.next());
        self.hard.vote = Some(id);
        self.role = Role::Candidate;
        self.reset_election_timer();
        self.broadcast_to_voters(&Message::Vote {
            term: self.hard.term,
            last_index: self.log.last_index(),
            last_term: self.log.last_term(),
            transfer,
        });
    }

    fn count_pre_vote(&mut self, from: NodeId, granted: bool) {
        self.pre_votes.entry(from).or_insert(granted);
        match self.tally_votes(&self.pre_votes) {
            Tally::Won => self.start_election(false),
            Tally::Lost => self.role = Role::Follower,
            Tally::Open => {}
        }
    }

    /// Counts a durable vote. A majority elects this node even after its timeout, as long as it is
    /// in the same term and has followed no leader since.
    fn count_vote(&mut self, from: NodeId, granted: bool) {
        self.votes.entry(from).or_insert(granted);
        match self.tally_votes(&self.votes) {
            Tally::Won => self.become_leader(),
            Tally::Lost if self.role == Role::Candidate => {
                self.become_follower(self.hard.term, None);
            }
            Tally::Lost | Tally::Open => {}
        }
    }

    fn tally_votes(&self, votes: &BTreeMap<NodeId, bool>) -> Tally {
        let counted = votes.iter().filter(|(id, _)| self.peer(**id).is_none_or(|it| it.is_voter));
        let yes = counted.clone().filter(|(_, granted)| **granted).count();
        tally(self.voting_peers().count() + 1, yes, counted.count() - yes)
    }

    /// Responds to a pre-vote, without changing the vote, term or timer (Ongaro thesis §9.6).
    pub(super) fn on_pre_vote_request(
        &mut self,
        from: NodeId,
        term: Term,
        last_index: Index,
        last_term: Term,
    ) {
        if self.is_healing() && !is_planted(Bug::HealVotes) {
            // A healing node has no vote. It stays silent, because other healing nodes would take a
            // response to mean that it is intact.
            return;
        }
        let granted = term > self.hard.term
            && self.is_candidate_log_up_to_date(last_index, last_term)
            && !self.has_live_leader()
            && !self.is_awaiting_vote_syncs()
            && self.bootstrap_allows_vote(last_index)
            // A node whose disk has hung would be unable to cast the real vote.
            && !self.is_disk_hung();
        if granted {
            self.yield_to_better_rival(from, last_index, last_term);
        }
        let term = if granted { term } else { self.hard.term };
        self.send_when_durable(from, Message::PreVoteReply { term, granted });
    }

    /// Abandons this node's pre-vote round if a rival has a later log, or the same log and a lower
    /// id. Otherwise, two nodes whose pre-votes cross would split the vote, which a slow link makes
    /// likely. A node yields only once in a term, because the rival may be unable to win.
    fn yield_to_better_rival(&mut self, rival: NodeId, last_index: Index, last_term: Term) {
        let own_rank = (self.log.last_term(), self.log.last_index(), Reverse(self.config.id));
        let is_outranked = (last_term, last_index, Reverse(rival)) > own_rank;
        if self.role == Role::PreCandidate && is_outranked && !self.has_yielded {
            self.has_yielded = true;
            // `become_follower` would discard this term's votes, which can still elect this node.
            self.role = Role::Follower;
        }
    }

    /// Handles a pre-vote response. If a denial has a later term, this node adopts that term.
    /// Otherwise, its pre-votes would be denied forever.
    pub(super) fn on_pre_vote_reply(&mut self, from: NodeId, term: Term, granted: bool) {
        self.record_non_healing_peer(from);
        if !granted && term > self.hard.term {
            self.become_follower(term, None);
        } else if self.role == Role::PreCandidate && (!granted || term == self.hard.term.next()) {
            self.count_pre_vote(from, granted);
        }
    }

    /// Handles `RequestVote` (Raft paper, Figure 2). A voter with a live leader ignores the request
    /// and its term, so that a disconnected node cannot depose that leader (Raft paper §6). The
    /// exception is an election that the leader itself requested.
    pub(super) fn on_vote_request(
        &mut self,
        from: NodeId,
        term: Term,
        last_index: Index,
        last_term: Term,
        transfer: bool,
    ) {
        if term > self.hard.term {
            if self.has_live_leader() && !transfer {
                return;
            }
            self.become_follower(term, None);
        }
        if self.is_healing() && !is_planted(Bug::HealVotes) {
            return;
        }
        let is_free = match self.hard.vote {
            Some(vote) => vote == from,
            None => self.leader.is_none(),
        };
        let is_current = term == self.hard.term;
        let granted = is_current
            && is_free
            && self.is_candidate_log_up_to_date(last_index, last_term)
            && self.bootstrap_allows_vote(last_index);
        if granted {
            self.hard.vote = Some(from);
            // Only a granted vote resets the timer. Otherwise, a candidate that cannot win could
            // keep other nodes from campaigning.
            self.reset_election_timer();
        }
        self.send_when_durable(from, Message::VoteReply { term: self.hard.term, granted });
    }

    /// Handles a vote response. A response with a later term never counts as a vote.
    pub(super) fn on_vote_reply(&mut self, from: NodeId, term: Term, granted: bool) {
        if term > self.hard.term {
            self.become_follower(term, None);
        } else if term == self.hard.term && self.votes.contains_key(&self.config.id) {
            self.count_vote(from, granted);
        }
    }

    /// Campaigns immediately at the leader's request. The leader has checked that this node has its
    /// whole log (Ongaro thesis §3.10).
    pub(super) fn on_timeout_now(&mut self, from: NodeId, term: Term) {
        if term < self.hard.term {
            return;
        }
        if term > self.hard.term {
            self.become_follower(term, Some(from));
            self.vote_for_leader_if_healing(from);
        }
        if self.role == Role::Follower && self.leader == Some(from) && self.may_campaign() {
            self.start_election(true);
        }
    }

    /// Returns whether a log with this last entry is at least as up-to-date as this node's log
    /// (Raft paper §5.4.1).
    pub(super) fn is_candidate_log_up_to_date(&self, last_index: Index, last_term: Term) -> bool {
        (last_term, last_index) >= (self.log.last_term(), self.log.last_index())
    }

    /// Returns whether this node is the leader or has a live leader. A leader is live if anything
    /// has arrived from it within the minimum election timeout.
    fn has_live_leader(&self) -> bool {
        let silence = self.now.saturating_sub(self.last_leader_contact());
        self.role == Role::Leader
            || (self.leader.is_some() && silence < self.config.election_ticks_min)
    }

    /// Becomes a follower of `leader` in the current or a later term. In the same term, the vote is
    /// kept.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        let was_leader = self.role == Role::Leader;
        if term > self.hard.term {
            self.enter_term(term);
        }
        if self.leader != leader {
            self.fail_reads();
        }
        if was_leader {
            self.stop_leading();
            self.reset_election_timer();
        }
        self.role = Role::Follower;
        self.leader = leader;
        self.pre_votes.clear();
        self.votes.clear();
    }

    fn become_pre_candidate(&mut self) {
        self.fail_reads();
        self.role = Role::PreCandidate;
        self.leader = None;
        self.pre_votes.clear();
        if is_planted(Bug::ElectionIgnoresSyncs) {
            self.votes.clear();
        }
    }

    fn become_leader(&mut self) {
        assert!(self.is_hard_state_durable(), "this node was elected before its vote was durable");
        self.pre_votes.clear();
        self.votes.clear();
        self.role = Role::Leader;
        self.leader = Some(self.config.id);
        self.start_leading();
    }

    /// Enters a later term, and discards the state of the previous one.
    fn enter_term(&mut self, term: Term) {
        assert!(term > self.hard.term, "new term {term} must exceed term {}", self.hard.term);
        self.fail_reads();
        self.hard = HardState { term, vote: None };
        self.leader = None;
        self.pre_votes.clear();
        self.votes.clear();
        self.has_yielded = false;
        self.held.clear();
        self.follower_state = FollowerState::default();
    }
}

//! Checks every turn and message against global knowledge of leaders, commits and disks.

use std::collections::BTreeMap;

use crate::raft::core::{Raft, Role};
use crate::raft::effects::Persist;
use crate::raft::message::{AppendOutcome, Configuration, Entry, Message, Voter};
use crate::raft::quorum::majority;
use crate::replica::core::Replica;
use crate::sim::checks::bounded::trim_to_highest_keys;
use crate::sim::checks::healing;
use crate::sim::checks::quorums;
use crate::sim::cluster::storage::DurableState;
use crate::sim::violation::Violation;
use crate::sim::world::node_index;
use crate::types::{DirId, Index, NodeId, Term};

/// Maximum number of entries, committed indexes and digests to keep. The oldest are dropped first.
const REMEMBERED_MAX: usize = 8192;

/// Maximum entries compared when a node's commit index advances.
const COMPARED_MAX: u64 = 512;

/// The last observed state of a node.
#[derive(Clone, Copy, Debug, Default)]
struct NodeState {
    commit_index: Index,
    applied_index: Index,
    /// The node's term and last index, if it is the leader.
    led: Option<(Term, Index)>,
}

#[derive(Debug, Default)]
pub(in crate::sim) struct Oracle {
    leaders: BTreeMap<Term, NodeId>,
    /// The checksum of each entry that was passed to a disk.
    entries: BTreeMap<(Index, Term), u32>,
    committed: BTreeMap<Index, Term>,
    /// The newest committed entry.
    last_committed: (Index, Term),
    digests: BTreeMap<Index, u128>,
    /// The vote that each node announced in each term.
    votes: BTreeMap<(Term, NodeId), NodeId>,
    seen: BTreeMap<NodeId, NodeState>,
    /// Each machine's node id and directory.
    disks: BTreeMap<NodeId, (NodeId, DirId)>,
    /// The newest committed configuration.
    members: Configuration,
    reconfigurations: u64,
    /// Each machine's last configuration as leader. The term and index identify the configuration.
    leader_configurations: BTreeMap<NodeId, ((Term, Index), Configuration)>,
}

impl Oracle {
    /// Records a machine's node id and directory.
    pub(in crate::sim) fn record_node_identity(
        &mut self,
        machine: NodeId,
        name: NodeId,
        dir: DirId,
    ) {
        self.disks.insert(machine, (name, dir));
    }

    /// Returns the newest committed configuration. Before the first commit, the result has no
    /// voters.
    pub(in crate::sim) fn committed_configuration(&self) -> &Configuration {
        &self.members
    }

    /// Returns the number of committed changes of the voters.
    pub(in crate::sim) fn voter_change_count(&self) -> u64 {
        self.reconfigurations
    }

    /// Checks a batch written to disk: an index and a term must always identify the same entry.
    pub(in crate::sim) fn check_written_entries(
        &mut self,
        node: NodeId,
        batch: &Persist,
    ) -> Result<(), Violation> {
        for entry in &batch.entries {
            let sum = checksum(entry);
            if *self.entries.entry((entry.index, entry.term)).or_insert(sum) != sum {
                return Err(format!(
                    "node {node} has different content in entry {} of term {}; expected the same \
                     entry on all nodes",
                    entry.index, entry.term
                ));
            }
        }
        trim_to_highest_keys(&mut self.entries, REMEMBERED_MAX);
        Ok(())
    }

    /// Checks the entries that a node read from its disk at startup.
    pub(in crate::sim) fn check_recovered_entries(
        &self,
        node: NodeId,
        entries: &[Entry],
    ) -> Result<(), Violation> {
        for entry in entries {
            if self
                .entries
                .get(&(entry.index, entry.term))
                .is_some_and(|known| *known != checksum(entry))
            {
                return Err(format!(
                    "node {node} read different content from disk for entry {} of term {}; \
                     expected what was written",
                    entry.index, entry.term
                ));
            }
        }
        Ok(())
    }

    /// Returns the index and term of the newest committed entry.
    pub(in crate::sim) fn last_committed(&self) -> (Index, Term) {
        self.last_committed
    }

    pub(in crate::sim) fn commit_index(&self) -> Index {
        self.last_committed.0
    }

    /// Records a restart, after which the node's commit index may be lower.
    pub(in crate::sim) fn on_restart(&mut self, node: NodeId) {
        self.seen.remove(&node);
    }

    /// Discards the earlier votes of a node that has restarted in order to heal.
    pub(in crate::sim) fn on_healing_restart(&mut self, node: NodeId) {
        self.votes.retain(|(_, voter), _| *voter != node);
    }

    /// Checks an outgoing message: a node votes for one candidate per term, even across restarts.
    pub(in crate::sim) fn check_one_vote_per_term(
        &mut self,
        from: NodeId,
        name: NodeId,
        to: NodeId,
        message: &Message,
    ) -> Result<(), Violation> {
        let Some(candidate) = voted_for(name, to, message) else { return Ok(()) };
        let term = message.term();
        let voted = *self.votes.entry((term, from)).or_insert(candidate);
        trim_to_highest_keys(&mut self.votes, REMEMBERED_MAX);
        if voted == candidate {
            return Ok(());
        }
        Err(format!(
            "node {from} voted for nodes {voted} and {candidate} in term {term}; expected one \
             vote per term"
        ))
    }

    /// Checks a replica after its turn. `durable` holds the state known to be on each node's disk.
    pub(in crate::sim) fn check_after_turn<W>(
        &mut self,
        node: NodeId,
        replica: &Replica<W>,
        durable: &[DurableState],
    ) -> Result<(), Violation> {
        let raft = replica.raft();
        if raft.is_healing() && raft.role() != Role::Follower {
            return Err(format!("healing node {node} is a {:?}; expected a follower", raft.role()));
        }
        if replica.is_contradicted() {
            return Err(format!(
                "node {node} would stop, because its leader contradicts it; expected one history"
            ));
        }
        let is_marked = durable.get(node_index(node)).is_some_and(|disk| disk.healing);
        if is_marked && !raft.is_healing() {
            return Err(format!(
                "node {node} finished healing while its disk has the healing mark; expected the \
                 mark to be removed first"
            ));
        }
        let mut seen = self.seen.get(&node).copied().unwrap_or_default();
        // A leader commits older entries only through an entry of its own term (Raft paper §5.4.2,
        // Figure 8).
        let led_before =
            raft.role() == Role::Leader && seen.led.is_some_and(|(term, _)| term == raft.term());
        if raft.role() == Role::Leader {
            let (term, last) = (raft.term(), raft.last_index());
            match seen.led {
                Some((led, before)) if led == term => {
                    if last < before {
                        return Err(format!(
                            "leader {node} of term {term} truncated its log from {before} to \
                             {last}; expected a leader only to append"
                        ));
                    }
                }
                Some(_) | None => self.check_leader_safety(node, replica)?,
            }
            seen.led = Some((term, last));
        } else {
            seen.led = None;
        }
        let commit = raft.commit_index();
        if led_before
            && commit > seen.commit_index
            && let Some(of) = raft.term_at(commit).filter(|of| *of != raft.term())
        {
            return Err(format!(
                "leader {node} of term {} advanced its commit index to entry {commit} of term \
                 {of}; expected an entry of its own term",
                raft.term()
            ));
        }
        if commit < seen.commit_index {
            return Err(format!(
                "the commit index of node {node} fell from {} to {commit}; expected it never to \
                 decrease",
                seen.commit_index
            ));
        }
        if commit > seen.commit_index {
            self.check_commits(node, replica, seen.commit_index, durable)?;
            seen.commit_index = commit;
        }
        let applied = replica.machine().applied_index();
        if applied > commit {
            return Err(format!(
                "node {node} applied entry {applied}; expected at most the commit index, {commit}"
            ));
        }
        if applied != seen.applied_index {
            self.check_state_digests_match(node, replica, seen.applied_index)?;
            seen.applied_index = applied;
        }
        self.seen.insert(node, seen);
        self.check_configuration(node, raft)
    }

    /// Checks a node's active configuration.
    fn check_configuration(&mut self, node: NodeId, raft: &Raft) -> Result<(), Violation> {
        self.disks
            .get(&node)
            .map_or(Ok(()), |(_, dir)| quorums::check_candidate_is_voter(raft, *dir))?;
        let since = (raft.term(), raft.configuration_index());
        if raft.role() != Role::Leader
            || self.leader_configurations.get(&node).is_some_and(|(known, _)| *known == since)
        {
            return Ok(());
        }
        self.leader_configurations.insert(node, (since, raft.configuration().clone()));
        quorums::check_leader_configuration(raft, &self.members, self.last_committed.1)
    }

    /// Checks that each term has at most one leader, and that the leader has every committed entry
    /// (Raft paper §5.4.3).
    fn check_leader_safety<W>(
        &mut self,
        node: NodeId,
        replica: &Replica<W>,
    ) -> Result<(), Violation> {
        let raft = replica.raft();
        let term = raft.term();
        let leader = *self.leaders.entry(term).or_insert(node);
        if leader != node {
            return Err(format!(
                "term {term} has two leaders, nodes {leader} and {node}; expected at most one"
            ));
        }
        let (index, of) = self.last_committed;
        // A leader of an earlier term may lack entries that a later leader has committed.
        if of < term && index > Index(0) {
            let has = match raft.term_at(index) {
                Some(here) => here == of,
                None => raft.applied_index() >= index,
            };
            if !has {
                return Err(format!(
                    "leader {node} of term {term} lacks entry {index} of term {of}; expected it \
                     to have every committed entry"
                ));
            }
        }
        Ok(())
    }

    /// Checks that committed entries are identical everywhere, permanent, and durable on a
    /// majority.
    fn check_commits<W>(
        &mut self,
        node: NodeId,
        replica: &Replica<W>,
        before: Index,
        durable: &[DurableState],
    ) -> Result<(), Violation> {
        let raft = replica.raft();
        let commit = raft.commit_index();
        let from = before.0.max(commit.0.saturating_sub(COMPARED_MAX)) + 1;
        for index in (from..=commit.0).map(Index) {
            let Some(term) = raft.term_at(index) else { continue };
            let known = *self.committed.entry(index).or_insert(term);
            if known != term {
                return Err(format!(
                    "node {node} committed entry {index} with term {term}; expected term {known}, \
                     as committed earlier"
                ));
            }
        }
        trim_to_highest_keys(&mut self.committed, REMEMBERED_MAX);
        if commit > self.last_committed.0
            && let Some(term) = raft.term_at(commit)
        {
            let holds = |voter: &&Voter| {
                self.disks.iter().any(|(machine, (name, dir))| {
                    *name == voter.id
                        && voter.dir.is_none_or(|recorded| recorded == *dir)
                        && durable
                            .get(node_index(*machine))
                            .is_some_and(|disk| disk.counts_for_quorum(commit, term))
                })
            };
            let holders = |known: &Configuration| known.voters.iter().filter(holds).count();
            let is_held = |known: &Configuration| holders(known) >= majority(known.voters.len());
            // The leader's configuration may have changed later in the same turn.
            let before = self.leader_configurations.get(&node).map(|(_, known)| known);
            if !is_held(raft.configuration()) && !before.is_some_and(is_held) {
                return Err(format!(
                    "node {node} committed entry {commit} of term {term} while {} of {} disks had \
                     it; expected a majority",
                    holders(raft.configuration()),
                    raft.configuration().voters.len()
                ));
            }
            let members = raft.committed_configuration();
            if *members != self.members {
                let is_change = !self.members.voters.is_empty()
                    && !self.members.voters_changed(members).is_empty();
                self.reconfigurations += u64::from(is_change);
                self.members = members.clone();
            }
            self.last_committed = (commit, term);
        }
        Ok(())
    }

    /// Checks that replicas at the same index have the same state.
    fn check_state_digests_match<W>(
        &mut self,
        node: NodeId,
        replica: &Replica<W>,
        before: Index,
    ) -> Result<(), Violation> {
        let machine = replica.machine();
        let newest = (machine.applied_index(), machine.digest());
        let crossed = newest.0.0 / 64 != before.0 / 64;
        let taken = if crossed { machine.digests() } else { Vec::new() };
        for (index, digest) in taken.into_iter().chain([newest]) {
            if *self.digests.entry(index).or_insert(digest.0) != digest.0 {
                return Err(format!(
                    "node {node} has digest {digest:?} at entry {index}; expected the same state \
                     as the other nodes"
                ));
            }
        }
        trim_to_highest_keys(&mut self.digests, REMEMBERED_MAX);
        Ok(())
    }
}

fn checksum(entry: &Entry) -> u32 {
    crc32fast::hash(&entry.data) ^ entry.kind as u32
}

/// Returns the candidate that a message votes for.
fn voted_for(from: NodeId, to: NodeId, message: &Message) -> Option<NodeId> {
    if let Message::Vote { .. } = message {
        return Some(from);
    }
    matches!(message, Message::VoteReply { granted: true, .. }).then_some(to)
}

/// Checks that an outgoing message claims only state that is durable on the sender's disk (Raft
/// paper, Figure 2).
pub(in crate::sim) fn check_sent_state_is_durable(
    from: NodeId,
    to: NodeId,
    message: &Message,
    disk: &DurableState,
) -> Result<(), Violation> {
    let hard = disk.hard;
    let fail = |what: &str| {
        Err(format!(
            "node {from} {what}; expected that to be durable first, but its disk has term {}, \
             vote {:?} and last entry {}",
            hard.term, hard.vote, disk.last
        ))
    };
    let term = message.term();
    if disk.healing {
        healing::check_healing_node_avoids_quorum(from, to, message)?;
    }
    if matches!(message, Message::PreVote { .. } | Message::PreVoteReply { .. }) {
        return Ok(());
    }
    if let Message::AppendReply { outcome: AppendOutcome::Accepted { match_index }, .. } = message
        && *match_index > disk.last.max(disk.snapshot)
    {
        return fail(&format!("acknowledged entry {match_index}"));
    }
    if hard.term < term {
        return fail(&format!("sent a message in term {term}"));
    }
    if let Some(candidate) = voted_for(from, to, message)
        && hard.term == term
        && hard.vote != Some(candidate)
    {
        return fail(&format!("voted for node {candidate} in term {term}"));
    }
    Ok(())
}

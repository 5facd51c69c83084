//! Checks that all quorums intersect, and that only voters count toward them.

use crate::raft::core::{Raft, Role};
use crate::raft::message::Configuration;
use crate::raft::quorum::majority;
use crate::sim::violation::Violation;
use crate::types::{DirId, Index, Term};

/// Checks that every candidate or leader is a voter and is using its recorded directory.
pub(super) fn check_candidate_is_voter(raft: &Raft, dir: DirId) -> Result<(), Violation> {
    let own = raft.configuration().voter(raft.id());
    if raft.role() == Role::Follower || own.is_some_and(|own| own.dir.is_none_or(|it| it == dir)) {
        return Ok(());
    }
    Err(format!(
        "node {} is a {:?}; expected a follower, because it is not a voter with this data \
         directory",
        raft.id(),
        raft.role()
    ))
}

/// Checks a leader after its election or a configuration change. `committed` is the newest
/// configuration committed on any node. `term` is the term of the newest committed entry.
pub(super) fn check_leader_configuration(
    raft: &Raft,
    committed: &Configuration,
    term: Term,
) -> Result<(), Violation> {
    let (id, own) = (raft.id(), raft.configuration());
    // A superseded leader cannot commit anything.
    if committed.voters.is_empty() || raft.term() < term {
        return Ok(());
    }
    let only_here = own.voters.iter().filter(|voter| committed.voter(voter.id).is_none());
    let all = committed.voters.len() + only_here.count();
    if majority(own.voters.len()) + majority(committed.voters.len()) <= all {
        return Err(format!(
            "leader {id} has a configuration whose majorities can be disjoint from the committed \
             ones; expected them to overlap: {own:?}, {committed:?}"
        ));
    }
    let changed = committed.voters_changed(own);
    let is_own = raft.term_at(raft.configuration_index()) == Some(raft.term());
    if changed.len() > 1 || (is_own && !changed.is_empty() && term < raft.term()) {
        return Err(format!(
            "leader {id} changed voters {changed:?} too early; expected it to commit the previous \
             change and an entry of its term first"
        ));
    }
    // A node with a replacement directory does not run until the replacement is committed.
    let is_new = |id| changed.contains(&id) && committed.voter(id).is_some();
    match raft.status().peers.iter().find(|peer| is_new(peer.id) && peer.match_index > Index(0)) {
        Some(peer) => Err(format!(
            "leader {id} kept the match index of node {} after replacing its directory; expected \
             0",
            peer.id
        )),
        None => Ok(()),
    }
}

//! Finds voters that can all reach each other.

use crate::raft::quorum::VOTERS_MAX;
use crate::types::NodeId;
use crate::wire::health::{Finding, Health, kinds};
use crate::wire::message::NodeStatus;

/// Returns the largest set of `voters` without a broken link among them. Of several such sets, the
/// one with the earliest voters wins.
pub(crate) fn largest_fully_connected_set(
    voters: &[NodeId],
    broken: &[(NodeId, NodeId)],
) -> Vec<NodeId> {
    let voters = voters.get(..VOTERS_MAX).unwrap_or(voters);
    let Some((first, rest)) = voters.split_first().filter(|_| !broken.is_empty()) else {
        return voters.to_vec();
    };
    let is_linked =
        |id: &NodeId| !broken.contains(&(*first, *id)) && !broken.contains(&(*id, *first));
    let neighbours: Vec<NodeId> = rest.iter().copied().filter(is_linked).collect();
    let mut with_first = largest_fully_connected_set(&neighbours, broken);
    with_first.insert(0, *first);
    let without_first = largest_fully_connected_set(rest, broken);
    if without_first.len() > with_first.len() { without_first } else { with_first }
}

impl Health {
    /// Returns the most voters that would work together without `stopped`, according to a leader's
    /// status. A voter counts only if it is in sync, has no problem of its own, and satisfies
    /// `is_fit`.
    pub(crate) fn largest_healthy_voter_set_without(
        &self,
        stopped: &[NodeId],
        is_fit: &dyn Fn(&NodeStatus) -> bool,
    ) -> Vec<NodeId> {
        let links = self.findings.iter().filter(|it| it.kind == kinds::LINK_DOWN);
        let broken: Vec<(NodeId, NodeId)> =
            links.flat_map(|it| it.peers.iter().filter_map(|to| Some((it.node?, *to)))).collect();
        // The leader lists one end of a broken link as in sync, but either end will do.
        let is_in_sync = |id: NodeId| {
            self.status.in_sync.contains(&id) || broken.iter().any(|(a, b)| id == *a || id == *b)
        };
        let counts = |node: &&NodeStatus| {
            !stopped.contains(&node.id)
                && is_in_sync(node.id)
                && self.node_local_problem(node.id).is_none()
                && is_fit(node)
        };
        let voters: Vec<NodeId> = self.status.voters().filter(counts).map(|it| it.id).collect();
        largest_fully_connected_set(&voters, &broken)
    }

    /// Returns a problem of a running node itself, as opposed to its links to other followers.
    pub(crate) fn node_local_problem(&self, id: NodeId) -> Option<&Finding> {
        let is_own = |kind: &str| ![kinds::UNREACHABLE, kinds::LINK_DOWN].contains(&kind);
        self.findings.iter().find(|it| it.is_problem && it.node == Some(id) && is_own(&it.kind))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_fully_connected_voter_set_matches_brute_force() {
        let voters = [1, 2, 3, 4, 5].map(NodeId);
        let pairs: Vec<_> = (1..=5).flat_map(|a| (1..a).map(move |b| (a, b))).collect();
        for mask in 0..1_u32 << pairs.len() {
            let broken = pairs.iter().enumerate().filter(|(bit, _)| mask >> bit & 1 == 1);
            let broken: Vec<_> = broken.map(|(_, (a, b))| (NodeId(*a), NodeId(*b))).collect();
            let is_linked =
                |has: &dyn Fn(NodeId) -> bool| !broken.iter().any(|(a, b)| has(*a) && has(*b));
            let subsets = (0..32_u32).filter(|set| is_linked(&|id| set >> (id.0 - 1) & 1 == 1));
            let found = largest_fully_connected_set(&voters, &broken);
            assert!(is_linked(&|id| found.contains(&id)), "{found:?} with {broken:?}");
            assert_eq!(Some(found.len()), subsets.map(|set| set.count_ones() as usize).max());
        }
    }
}

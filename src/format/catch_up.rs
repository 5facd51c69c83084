//! Estimates a lagging node's progress from two samples of the cluster status.

use std::time::Duration;

use crate::types::{Index, NodeId};
use crate::wire::message::ClusterStatus;

/// A node may normally lag by this many entries. Only a larger lag requires a second sample.
pub const LAG_MIN: u64 = 100;

/// The interval between the two samples.
pub const LAG_PAUSE: Duration = Duration::from_millis(500);

/// A lagging node: its applied index is still below the commit index of the first sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Behind {
    pub id: NodeId,
    pub applied: Index,
    /// Number of entries still to apply.
    pub to_go: u64,
    /// Estimated time to catch up, or `None` if the gap is not shrinking.
    pub left_ms: Option<u64>,
}

impl Behind {
    #[must_use]
    pub fn in_words(&self, commit: Index) -> String {
        let Self { id, applied, to_go, left_ms } = self;
        let left = match left_ms {
            Some(ms) => format!("about {} s", ms.div_ceil(1000)),
            None => "no progress yet (it may be receiving a snapshot)".into(),
        };
        format!(
            "node {id} is catching up: it has applied {applied} of {commit} entries, \
             {to_go} to go, {left}"
        )
    }
}

/// Finds the live nodes that have not yet reached the commit index of the first sample.
#[must_use]
pub fn behind(first: &ClusterStatus, second: &ClusterStatus, between: Duration) -> Vec<Behind> {
    let ms = u64::try_from(between.as_millis()).unwrap_or(u64::MAX).max(1);
    let late = second.nodes.iter().filter(|node| {
        node.is_alive && node.applied_index < first.commit_index && second.from_leader
    });
    late.map(|node| {
        let applied = node.applied_index;
        let before = first.nodes.iter().find(|one| one.id == node.id).map(|one| one.applied_index);
        let gap = |commit: Index, applied: Index| commit.0.saturating_sub(applied.0);
        let to_go = gap(second.commit_index, applied);
        let nearer =
            before.map_or(0, |before| gap(first.commit_index, before).saturating_sub(to_go));
        let left_ms = (nearer > 0).then(|| to_go.saturating_mul(ms) / nearer);
        Behind { id: node.id, applied, to_go, left_ms }
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ClusterId, Term};
    use crate::wire::message::NodeStatus;

    fn status(commit: u64, applied: [u64; 2]) -> ClusterStatus {
        let node = |(id, applied)| NodeStatus {
            id: NodeId(id),
            addr: String::new(),
            role: "follower".into(),
            is_alive: true,
            match_index: Index(applied),
            applied_index: Index(applied),
            digest_index: Index(0),
            digest: String::new(),
        };
        ClusterStatus {
            cluster_id: ClusterId::default(),
            node: NodeId(1),
            from_leader: true,
            term: Term(1),
            leader: Some(NodeId(1)),
            commit_index: Index(commit),
            nodes: (1..).zip(applied).map(node).collect(),
            ..ClusterStatus::default()
        }
    }

    #[test]
    fn node_missing_committed_entries_is_reported_as_behind() {
        let half = Duration::from_millis(500);
        let found = |first, second| behind(&first, &second, half);
        // Node 1 keeps up at full load; node 2 gains 3,000 entries on the leader in half a second.
        let late = found(status(50_000, [49_000, 10_000]), status(51_000, [50_500, 14_000]));
        let expected = Behind {
            id: NodeId(2),
            applied: Index(14_000),
            to_go: 37_000,
            left_ms: Some(37_000 * 500 / 3_000),
        };
        assert_eq!(late, [expected]);
        let words = expected.in_words(Index(51_000));
        assert_eq!(
            words,
            "node 2 is catching up: it has applied 14000 of 51000 entries, 37000 to go, about 7 s"
        );
        let stuck = found(status(50_000, [50_000, 7]), status(50_100, [50_100, 7]));
        assert_eq!(stuck.first().map(|it| (it.to_go, it.left_ms)), Some((50_093, None)));
        assert!(stuck.iter().all(|it| it.in_words(Index(50_100)).contains("snapshot")));
        assert_eq!(found(status(50_000, [49_000, 48_000]), status(51_000, [50_500, 50_000])), []);
    }
}

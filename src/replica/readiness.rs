//! Tracks whether a node has caught up with its leader. The check is repeated, because a disk may
//! hang.

use crate::replica::core::Replica;
use crate::replica::reads::Read;
use crate::types::{NodeId, Term, Ticks};

/// A ready node checks again after 1 s.
const RECHECK_TICKS: u64 = 100;

/// Like a worker's lease, a successful check expires 3 s after it started. A node that has been
/// hung or suspended for that long has lost its jobs.
const LAPSE_TICKS: u64 = 300;

/// A node is ready as long as it applies each entry within [`LAPSE_TICKS`] of the leader's commit.
#[derive(Debug, Default)]
pub(super) struct Readiness {
    /// The id and term of the leader that is being checked.
    leader: Option<(NodeId, Term)>,
    /// When the pending check started.
    asked: Option<Ticks>,
    /// When the last successful check started, or `None` if that check has expired.
    ready: Option<Ticks>,
}

impl Readiness {
    /// Updates the leader and the time. Returns whether to start a check now.
    pub(super) fn asks(&mut self, leader: Option<(NodeId, Term)>, now: Ticks) -> bool {
        if leader.is_none() || leader != self.leader {
            *self = Self { leader, asked: None, ready: None };
        }
        let passed = |since: Ticks, ticks: u64| now.0.saturating_sub(since.0) >= ticks;
        if self.ready.is_some_and(|asked| passed(asked, LAPSE_TICKS)) {
            self.ready = None;
        }
        let due = self.ready.is_none_or(|asked| passed(asked, RECHECK_TICKS));
        let asks = leader.is_some() && due && self.asked.is_none();
        if asks {
            self.asked = Some(now);
        }
        asks
    }

    /// Records that the pending read index was confirmed and applied. A confirmation from an
    /// earlier leader is also accepted.
    pub(super) fn answered(&mut self) {
        if let Some(asked) = self.asked.take() {
            self.ready = Some(asked);
        }
    }

    /// Records that the pending check failed.
    pub(super) fn not_answered(&mut self) {
        self.asked = None;
    }

    pub(super) fn is_ready(&self) -> bool {
        self.ready.is_some()
    }
}

impl<W> Replica<W> {
    /// Periodically requests a read index from the leader.
    pub(super) fn seek_readiness(&mut self) {
        let leader = self.raft.leader().map(|id| (id, self.raft.term()));
        if self.readiness.asks(leader, self.now) {
            self.reads.arriving.push(Read::Ready);
        }
    }

    /// Records that this node has caught up with the commit index from the start of the check.
    pub(super) fn became_ready(&mut self) {
        self.readiness.answered();
        if !self.cluster.are_limits_compared && !self.raft.configuration().cluster.is_unknown() {
            self.cluster.are_limits_compared = true;
            if *self.machine.limits() != self.config.limits {
                log::warn!(
                    "this node's limits differ from the cluster's, and are ignored; use `raftq \
                     cluster limits` to view or change the cluster's limits"
                );
            }
        }
    }

    /// Records a failed check. The next turn starts a new check.
    pub(super) fn not_ready_yet(&mut self) {
        self.readiness.not_answered();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: Option<(NodeId, Term)> = Some((NodeId(1), Term(1)));

    #[test]
    fn readiness_is_asked_for_again_and_lapses_without_an_answer() {
        let mut readiness = Readiness::default();
        assert!(!readiness.asks(None, Ticks(5)));
        assert!(readiness.asks(LEADER, Ticks(10)));
        assert!(!readiness.asks(LEADER, Ticks(20)), "one question at a time");
        assert!(!readiness.is_ready());
        readiness.answered();
        assert!(readiness.is_ready());
        assert!(!readiness.asks(LEADER, Ticks(109)));
        assert!(readiness.asks(LEADER, Ticks(110)));
        // The disk hangs: what the leader has committed is not applied here.
        assert!(!readiness.asks(LEADER, Ticks(309)));
        assert!(readiness.is_ready());
        assert!(!readiness.asks(LEADER, Ticks(310)));
        assert!(!readiness.is_ready());
        readiness.not_answered();
        assert!(readiness.asks(LEADER, Ticks(600)));
        readiness.answered();
        assert!(readiness.is_ready());
    }

    #[test]
    fn readiness_ends_with_its_leader() {
        let mut readiness = Readiness::default();
        assert!(readiness.asks(LEADER, Ticks(10)));
        readiness.answered();
        assert!(
            readiness.asks(Some((NodeId(1), Term(2))), Ticks(11)),
            "the same node, elected again"
        );
        assert!(!readiness.is_ready());
        assert!(!readiness.asks(None, Ticks(12)));
        readiness.answered();
        assert!(!readiness.is_ready());
    }

    #[test]
    fn slow_response_shortens_readiness() {
        let mut readiness = Readiness::default();
        assert!(readiness.asks(LEADER, Ticks(10)));
        assert!(!readiness.asks(LEADER, Ticks(400)));
        readiness.answered();
        assert!(readiness.asks(LEADER, Ticks(400)), "it was asked long ago");
        assert!(!readiness.is_ready());
    }
}

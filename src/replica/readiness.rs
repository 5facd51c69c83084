//! Tracks whether a node has caught up with its leader. The check is repeated, because a disk may
//! hang.

use crate::replica::core::Replica;
use crate::replica::reads::Read;
use crate::types::{NodeId, Term, Ticks};

/// A ready node checks again after 1 s.
const RECHECK_TICKS: u64 = 100;

/// Like a worker's lease, a successful check expires 3 s after it started. A node that has been
/// hung or suspended for that long has lost its jobs.
const EXPIRY_TICKS: u64 = 300;

/// A node is ready as long as it applies each entry within [`EXPIRY_TICKS`] of the leader's commit.
#[derive(Debug, Default)]
pub(super) struct Readiness {
    /// The id and term of the leader that is being checked.
    leader: Option<(NodeId, Term)>,
    /// When the pending check started.
    check_started_at: Option<Ticks>,
    /// When the last successful check started, or `None` if that check has expired.
    ready_at: Option<Ticks>,
}

impl Readiness {
    /// Updates the leader and the time. Returns whether to start a check now.
    pub(super) fn start_check_if_due(
        &mut self,
        leader: Option<(NodeId, Term)>,
        now: Ticks,
    ) -> bool {
        if leader.is_none() || leader != self.leader {
            *self = Self { leader, check_started_at: None, ready_at: None };
        }
        let passed = |since: Ticks, ticks: u64| now.0.saturating_sub(since.0) >= ticks;
        if self.ready_at.is_some_and(|asked| passed(asked, EXPIRY_TICKS)) {
            self.ready_at = None;
        }
        let due = self.ready_at.is_none_or(|asked| passed(asked, RECHECK_TICKS));
        let asks = leader.is_some() && due && self.check_started_at.is_none();
        if asks {
            self.check_started_at = Some(now);
        }
        asks
    }

    /// Records that the pending read index was confirmed and applied. A confirmation from an
    /// earlier leader is also accepted.
    pub(super) fn on_confirmed(&mut self) {
        if let Some(asked) = self.check_started_at.take() {
            self.ready_at = Some(asked);
        }
    }

    /// Records that the pending check failed.
    pub(super) fn on_failed(&mut self) {
        self.check_started_at = None;
    }

    pub(super) fn is_ready(&self) -> bool {
        self.ready_at.is_some()
    }
}

impl<W> Replica<W> {
    /// Periodically requests a read index from the leader.
    pub(super) fn start_readiness_check_if_due(&mut self) {
        let leader = self.raft.leader().map(|id| (id, self.raft.term()));
        if self.readiness.start_check_if_due(leader, self.now) {
            self.reads.arriving.push(Read::Ready);
        }
    }

    /// Records that this node has caught up with the commit index from the start of the check.
    pub(super) fn on_readiness_confirmed(&mut self) {
        self.readiness.on_confirmed();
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
    pub(super) fn on_readiness_check_failed(&mut self) {
        self.readiness.on_failed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: Option<(NodeId, Term)> = Some((NodeId(1), Term(1)));

    #[test]
    fn readiness_is_renewed_and_expires_without_a_response() {
        let mut readiness = Readiness::default();
        assert!(!readiness.start_check_if_due(None, Ticks(5)));
        assert!(readiness.start_check_if_due(LEADER, Ticks(10)));
        assert!(!readiness.start_check_if_due(LEADER, Ticks(20)), "one question at a time");
        assert!(!readiness.is_ready());
        readiness.on_confirmed();
        assert!(readiness.is_ready());
        assert!(!readiness.start_check_if_due(LEADER, Ticks(109)));
        assert!(readiness.start_check_if_due(LEADER, Ticks(110)));
        // The disk hangs: what the leader has committed is not applied here.
        assert!(!readiness.start_check_if_due(LEADER, Ticks(309)));
        assert!(readiness.is_ready());
        assert!(!readiness.start_check_if_due(LEADER, Ticks(310)));
        assert!(!readiness.is_ready());
        readiness.on_failed();
        assert!(readiness.start_check_if_due(LEADER, Ticks(600)));
        readiness.on_confirmed();
        assert!(readiness.is_ready());
    }

    #[test]
    fn leader_change_resets_readiness() {
        let mut readiness = Readiness::default();
        assert!(readiness.start_check_if_due(LEADER, Ticks(10)));
        readiness.on_confirmed();
        assert!(
            readiness.start_check_if_due(Some((NodeId(1), Term(2))), Ticks(11)),
            "the same node, elected again"
        );
        assert!(!readiness.is_ready());
        assert!(!readiness.start_check_if_due(None, Ticks(12)));
        readiness.on_confirmed();
        assert!(!readiness.is_ready());
    }

    #[test]
    fn readiness_expires_sooner_after_a_slow_confirmation() {
        let mut readiness = Readiness::default();
        assert!(readiness.start_check_if_due(LEADER, Ticks(10)));
        assert!(!readiness.start_check_if_due(LEADER, Ticks(400)));
        readiness.on_confirmed();
        assert!(readiness.start_check_if_due(LEADER, Ticks(400)), "it was asked long ago");
        assert!(!readiness.is_ready());
    }
}

//! Checks that a detached attempt ends within its lease, however often the leader has changed.

use std::collections::BTreeMap;

use crate::collections::CollectExt;
use crate::queue::machine::Machine;
use crate::sim::violation::Violation;
use crate::types::{Index, JobId, NodeId};

/// How long a leader without faults may take to commit an expiry.
const DELAY_MS_MAX: u64 = 10_000;

/// A job, and the entry that detached its attempt.
type Detachment = (JobId, Index);

/// When each lease ends for each node: one lease after the node's process first saw the detachment.
#[derive(Debug, Default)]
pub(in crate::sim) struct ExpiryChecker(BTreeMap<NodeId, (u64, BTreeMap<Detachment, u64>)>);

impl ExpiryChecker {
    /// Records a node's detached attempts. `life` identifies the node's process.
    pub(in crate::sim) fn record_detachments(
        &mut self,
        node: NodeId,
        life: u64,
        machine: &Machine,
        now: u64,
    ) {
        let known = self.0.remove(&node).filter(|(former, _)| *former == life);
        if machine.leases().detached_count() == 0 {
            return;
        }
        let ends = machine.leases().attempts_detached_after(Index(0)).filter_map(|attempt| {
            let key = (attempt.job, attempt.detachment?.index);
            let end = known.as_ref().and_then(|(_, ends)| ends.get(&key).copied());
            Some((key, end.unwrap_or(now + attempt.lease_ms)))
        });
        self.0.insert(node, (life, ends.collect_map()));
    }

    /// Checks the leader of a cluster that has been able to commit since `stable_since`.
    pub(in crate::sim) fn check_no_overdue_expiry(
        &self,
        leader: NodeId,
        stable_since: u64,
        now: u64,
    ) -> Result<(), Violation> {
        let mut ends = self.0.get(&leader).into_iter().flat_map(|(_, ends)| ends);
        match ends.find(|(_, end)| stable_since.max(**end) + DELAY_MS_MAX < now) {
            Some(((job, _), end)) => Err(format!(
                "the lease of job {job} ended {} ms ago and is still held; expected the leader to \
                 expire it within {DELAY_MS_MAX} ms",
                now - end
            )),
            None => Ok(()),
        }
    }
}

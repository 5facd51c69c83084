//! Grows the leases of running attempts, and expires those of detached attempts.
//!
//! Let S be the time at which a worker sent its last acknowledged heartbeat or registration. The
//! worker stops an attempt before S plus the attempt's lease. No leader acknowledges an incarnation
//! after proposing the entry that ends it, so every node applies a detachment after S. Each node
//! then waits for one lease on its own monotonic clock, and only the leader acts on the result. An
//! election therefore neither shortens nor restarts the wait.

use std::collections::{BTreeMap, BTreeSet};

use crate::jobs::command::Command;
use crate::jobs::lease::AttemptLease;
use crate::queue::index::workers::Worker;
use crate::queue::machine::Machine;
use crate::replica::core::Replica;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Fence, Incarnation, Index, JobId, Millis, TICK_MS, Ticks, WorkerId};

/// Maximum number of leases that one entry grows or expires.
const PER_ENTRY_MAX: usize = 256;

/// When the leases of detached attempts end, by this node's clock.
#[derive(Debug, Default)]
pub(in crate::replica) struct LeaseTimers {
    /// The last entry whose detachments have timers.
    observed: Index,
    /// Each timer names the entry that detached the attempt. At most half of the timers belong to
    /// attempts that have been adopted or have ended since.
    timers: BTreeSet<(Ticks, JobId, Index)>,
}

impl LeaseTimers {
    /// Starts the timers of new detachments. Every node calls this in every turn.
    pub(in crate::replica) fn start_detached_lease_timers(
        &mut self,
        machine: &Machine,
        now: Ticks,
    ) {
        let leases = machine.leases();
        if self.timers.len() > 2 * leases.detached_count() {
            self.timers.retain(|(_, job, index)| {
                machine.attempt_detached_at_index(*job, *index).is_some()
            });
        }
        let since = std::mem::replace(&mut self.observed, machine.applied_index());
        if leases.detached_count() == 0 {
            return;
        }
        for attempt in leases.attempts_detached_after(since) {
            let end = Ticks(now.0 + attempt.lease_ms.div_ceil(TICK_MS));
            self.timers.extend(attempt.detachment.map(|it| (end, attempt.job, it.index)));
        }
    }

    fn expired_leases(
        &self,
        machine: &Machine,
        now: Ticks,
        wall_ms: Millis,
    ) -> Vec<(JobId, Index)> {
        let is_over =
            |job| machine.long_lease_of(job).and_then(|it| it.expires_ms) <= Some(wall_ms);
        let due = self.timers.iter().take_while(|(end, job, _)| {
            if is_planted(Bug::ExpiryByWallClock) { is_over(*job) } else { *end <= now }
        });
        let due =
            due.filter(|(_, job, index)| machine.attempt_detached_at_index(*job, *index).is_some());
        due.map(|(_, job, index)| (*job, *index)).take(PER_ENTRY_MAX).collect()
    }
}

/// What a leader has decided about leases, and has not applied yet.
#[derive(Debug, Default)]
pub(in crate::replica) struct PendingLeases {
    /// Longer leases to propose. There is at most one per running attempt.
    growing: BTreeMap<Fence, (JobId, u64)>,
    /// The highest incarnation that each worker is registering, and the entry that registers it.
    successors: BTreeMap<WorkerId, (Incarnation, Index)>,
}

impl PendingLeases {
    pub(in crate::replica) fn record_new_incarnation(
        &mut self,
        worker: WorkerId,
        incarnation: Incarnation,
        index: Index,
    ) {
        let known = self.successors.entry(worker).or_insert((incarnation, index));
        *known = (incarnation, index).max(*known);
    }

    /// Returns whether a proposed registration ends this incarnation.
    pub(in crate::replica) fn has_newer_incarnation(
        &self,
        worker: &WorkerId,
        incarnation: Incarnation,
        applied: Index,
    ) -> bool {
        let successor = self.successors.get(worker);
        successor.is_some_and(|(next, index)| incarnation < *next && applied < *index)
    }
}

impl<W> Replica<W> {
    /// Returns the committed long leases among the attempts in a heartbeat, and the leases that
    /// should grow.
    pub(in crate::replica) fn long_leases_and_due_extensions(
        &self,
        worker: &Worker,
        held: &[(JobId, Fence)],
    ) -> (Vec<AttemptLease>, Vec<(JobId, AttemptLease)>) {
        let (mut leases, mut growing) = (Vec::new(), Vec::new());
        if held.is_empty() || !self.machine.worker_supports_leases(&worker.id) {
            return (leases, growing);
        }
        let now = self.current_log_time();
        for &(_, fence) in held {
            let job = worker.running.get(&fence).and_then(|id| self.machine.job(*id));
            let Some(job) = job else { continue };
            let lease = |lease_ms| AttemptLease { fence, lease_ms };
            let age_ms = job
                .run
                .as_ref()
                .map_or(0, |run| now.since(self.machine.attempt_start_log_time(run)));
            let longer = self.machine.lease_ms_if_extension_due(job, age_ms).map(lease);
            let granted = self.machine.leases().get(job.id).map(|it| lease(it.lease_ms));
            leases.extend(longer.filter(|_| is_planted(Bug::LeaseBeforeCommit)).or(granted));
            growing.extend(longer.map(|longer| (job.id, longer)));
        }
        (leases, growing)
    }

    pub(in crate::replica) fn queue_lease_extensions(
        &mut self,
        growing: Vec<(JobId, AttemptLease)>,
    ) {
        if let Some(leader) = &mut self.leader {
            let growing = growing.into_iter().map(|(job, it)| (it.fence, (job, it.lease_ms)));
            leader.leases.growing.extend(growing);
        }
    }

    /// Returns the commands that expire and grow leases, if any are due.
    pub(super) fn take_due_lease_commands(&mut self) -> [Option<Command>; 2] {
        let expired = self.lease_timers.expired_leases(&self.machine, self.now, self.wall);
        let Some(leader) = &mut self.leader else { return [None, None] };
        let PendingLeases { growing, successors } = &mut leader.leases;
        successors.retain(|_, (_, index)| *index > self.machine.applied_index());
        let growing = std::iter::from_fn(|| growing.pop_first()).take(PER_ENTRY_MAX);
        let growing: Vec<_> = growing.map(|(fence, (job, ms))| (job, fence, ms)).collect();
        if !expired.is_empty() {
            log::warn!(
                "the leases of {} attempts expired: their workers did not return",
                expired.len()
            );
        }
        [
            (!expired.is_empty()).then_some(Command::ExpireLeases(expired)),
            (!growing.is_empty()).then_some(Command::GrowLeases(growing)),
        ]
    }
}

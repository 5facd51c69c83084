//! Worker leases, which exist only in the leader's memory. Only the expiry of a lease is written to
//! the log.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::queue::index::workers::WorkerState;
use crate::queue::machine::Machine;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Incarnation, TICK_MS, Ticks, WorkerId};

/// A worker is lost after 3 s without a heartbeat.
pub const LOST_TICKS: u64 = 300;

/// A worker gets no new jobs after 1.5 s (1.5 heartbeat intervals) without a heartbeat. Otherwise,
/// when a node dies, its jobs could be reassigned to workers that died at the same time. The jobs
/// would then wait for a second lease to expire.
pub const DOUBTED_TICKS: u64 = 150;

/// The lease age at which a periodic renewal is expected: 0.8 to 1.3 s.
const ON_SCHEDULE_TICKS: Range<u64> = 80..DOUBTED_TICKS - 20;

/// A leader that stalled for this long renews all leases, because heartbeats may still be waiting
/// in its sockets (etcd issue 15247).
pub const STOOD_STILL_TICKS: u64 = 50;

/// Limits what a leader tells its successor, so that the report fits into one packet.
const HANDOVER_BYTES_MAX: usize = 800;

/// What a worker takes in that report in addition to its name.
const HANDOVER_ITEM_BYTES: usize = 16;

#[derive(Debug)]
struct WorkerLease {
    incarnation: Incarnation,
    /// When the lease was last renewed. A heartbeat or a registration renews the lease, and so can
    /// the leader itself.
    renewed_at: Ticks,
    /// When the worker itself last renewed the lease.
    last_heartbeat_at: Option<Ticks>,
    /// Set if the worker has contacted this leader, and so may be assigned jobs.
    has_contacted: bool,
    /// Set while the lease rests only on this leader's election.
    is_presumed: bool,
    draining: bool,
    /// Set if a `WorkerLost` entry was proposed for this worker. If this node remains the leader,
    /// that entry will commit and end this incarnation. Later heartbeats cannot prevent that.
    is_loss_proposed: bool,
}

impl WorkerLease {
    fn new(incarnation: Incarnation, renewed_at: Ticks) -> Self {
        Self {
            incarnation,
            renewed_at,
            last_heartbeat_at: None,
            has_contacted: false,
            is_presumed: false,
            draining: false,
            is_loss_proposed: false,
        }
    }
}

/// The leases of all workers. The size limit of the worker registry also bounds the number of
/// leases.
#[derive(Debug, Default)]
pub struct Liveness {
    leases: BTreeMap<WorkerId, WorkerLease>,
}

impl Liveness {
    /// Renews the lease of every live worker, after an election or a stall of the leader. A worker
    /// still gets no jobs until it has contacted this leader.
    pub fn fresh_window(&mut self, machine: &Machine, now: Ticks) {
        for worker in machine.workers() {
            if worker.state != WorkerState::Live {
                continue;
            }
            let presumed =
                WorkerLease { is_presumed: true, ..WorkerLease::new(worker.incarnation, now) };
            let lease = self.leases.entry(worker.id.clone()).or_insert(presumed);
            lease.renewed_at = match is_planted(Bug::LostWithoutGrace) {
                true => Ticks(now.0.saturating_sub(LOST_TICKS)),
                false => Ticks(now.0.max(lease.renewed_at.0)),
            };
        }
    }

    /// Returns the workers that seem to have failed, and for how many milliseconds no leader has
    /// acknowledged each. Call this method when the term ends.
    pub(super) fn silent_workers(&self, now: Ticks) -> Vec<(WorkerId, Incarnation, u64)> {
        let mut bytes = 0;
        let mut silent = Vec::new();
        for (id, lease) in &self.leases {
            let ticks = now.0.saturating_sub(lease.renewed_at.0);
            if lease.is_presumed || ticks >= DOUBTED_TICKS {
                bytes += id.as_str().len() + HANDOVER_ITEM_BYTES;
                if bytes > HANDOVER_BYTES_MAX {
                    break;
                }
                silent.push((id.clone(), lease.incarnation, ticks * TICK_MS));
            }
        }
        silent
    }

    /// Shortens the leases of the previous leader's [`Self::silent_workers`], unless they have
    /// contacted this leader. The silence counts back from `now`, and not from the election,
    /// because a partitioned leader measures it after its successor has started.
    pub(super) fn inherit_lease_ages(
        &mut self,
        silent_ms: &[(WorkerId, Incarnation, u64)],
        now: Ticks,
    ) {
        for (id, incarnation, ms) in silent_ms {
            let is_silent =
                |it: &&mut WorkerLease| it.is_presumed && it.incarnation == *incarnation;
            if let Some(lease) = self.leases.get_mut(id).filter(is_silent) {
                lease.renewed_at = lease.renewed_at.min(Ticks(now.0.saturating_sub(ms / TICK_MS)));
            }
        }
    }

    /// Records a heartbeat or a registration.
    pub fn hear(
        &mut self,
        worker: &WorkerId,
        incarnation: Incarnation,
        draining: bool,
        now: Ticks,
    ) {
        match self.leases.get_mut(worker) {
            Some(lease) if lease.incarnation == incarnation => {
                (lease.renewed_at, lease.last_heartbeat_at) = (now, Some(now));
                (lease.has_contacted, lease.is_presumed) = (true, false);
                lease.draining = draining;
            }
            Some(_) | None => {
                let lease = WorkerLease {
                    last_heartbeat_at: Some(now),
                    has_contacted: true,
                    draining,
                    ..WorkerLease::new(incarnation, now)
                };
                self.leases.insert(worker.clone(), lease);
            }
        }
    }

    /// Returns when this leader last received a heartbeat or a registration of a worker.
    pub(super) fn last_heartbeat_at(&self, worker: &WorkerId) -> Option<Ticks> {
        self.leases.get(worker)?.last_heartbeat_at
    }

    /// Suspends assignments to a worker until its next heartbeat, because a new incarnation is
    /// registering.
    pub fn distrust(&mut self, worker: &WorkerId) {
        if let Some(lease) = self.leases.get_mut(worker) {
            lease.has_contacted = false;
        }
    }

    #[must_use]
    pub fn takes_jobs(&self, worker: &WorkerId, incarnation: Incarnation, now: Ticks) -> bool {
        self.leases.get(worker).is_some_and(|lease| {
            lease.incarnation == incarnation
                && lease.has_contacted
                && !lease.draining
                && now.0.saturating_sub(lease.renewed_at.0) < DOUBTED_TICKS
        })
    }

    /// Returns whether a renewal at `now` is periodic, so that its response can be delayed. A
    /// worker renews early to check for withdrawn jobs. Delaying a late renewal could exceed
    /// [`DOUBTED_TICKS`].
    pub(in crate::replica) fn is_periodic_renewal(
        &self,
        worker: &WorkerId,
        incarnation: Incarnation,
        now: Ticks,
    ) -> bool {
        let is_due =
            |it: &WorkerLease| ON_SCHEDULE_TICKS.contains(&now.0.saturating_sub(it.renewed_at.0));
        self.takes_jobs(worker, incarnation, now) && self.leases.get(worker).is_some_and(is_due)
    }

    /// Returns up to `max` workers whose leases have expired, and marks them as `is_loss_proposed`.
    /// Together, the returned workers run at most `jobs_max` jobs. A single worker may exceed that
    /// limit.
    pub fn lost(
        &mut self,
        machine: &Machine,
        now: Ticks,
        max: usize,
        jobs_max: usize,
    ) -> Vec<(WorkerId, Incarnation)> {
        let (mut lost, mut jobs) = (Vec::new(), 0);
        let mut unknown = Vec::new();
        let mut live = 0;
        for worker in machine.workers().filter(|worker| worker.state == WorkerState::Live) {
            live += 1;
            if lost.len() == max {
                break;
            }
            let Some(lease) = self.leases.get_mut(&worker.id) else {
                unknown.push((worker.id.clone(), worker.incarnation));
                continue;
            };
            if lease.incarnation != worker.incarnation {
                unknown.push((worker.id.clone(), worker.incarnation));
                continue;
            }
            let waits = |since: Ticks, ticks: u64| now.0.saturating_sub(since.0) < ticks;
            if !waits(lease.renewed_at, LOST_TICKS) && !lease.is_loss_proposed {
                if !lost.is_empty() && jobs + worker.running.len() > jobs_max {
                    continue;
                }
                jobs += worker.running.len();
                lease.is_loss_proposed = true;
                lost.push((worker.id.clone(), worker.incarnation));
            }
        }
        // These workers are registered but have not contacted this leader. Their leases start now.
        for (id, incarnation) in unknown {
            self.leases.insert(id, WorkerLease::new(incarnation, now));
        }
        if self.leases.len() > live {
            // Drop the workers that are no longer live in the registry.
            self.leases.retain(|id, _| {
                machine.worker(id).is_some_and(|worker| worker.state == WorkerState::Live)
            });
        }
        lost
    }

    /// Returns each worker whose last heartbeat disagrees with `machine` about whether the worker
    /// is draining.
    pub(super) fn unrecorded_drain_states(
        &self,
        machine: &Machine,
    ) -> impl Iterator<Item = (WorkerId, Incarnation, bool)> {
        let differs = move |(id, lease): &(&WorkerId, &WorkerLease)| {
            lease.has_contacted
                && lease.draining != machine.is_worker_draining(id)
                && machine.worker(id).is_some_and(|it| {
                    it.state == WorkerState::Live && it.incarnation == lease.incarnation
                })
        };
        self.leases
            .iter()
            .filter(differs)
            .map(|(id, lease)| (id.clone(), lease.incarnation, lease.draining))
    }

    /// Unmarks workers after their `WorkerLost` proposal failed, so that the next check finds them
    /// again.
    pub fn acquit(&mut self, is_loss_proposed: &[(WorkerId, Incarnation)]) {
        for (worker, _) in is_loss_proposed {
            if let Some(lease) = self.leases.get_mut(worker) {
                lease.is_loss_proposed = false;
            }
        }
    }

    /// Returns whether the loss of this incarnation has been proposed.
    #[must_use]
    pub fn is_judged(&self, worker: &WorkerId, incarnation: Incarnation) -> bool {
        self.leases
            .get(worker)
            .is_some_and(|lease| lease.incarnation == incarnation && lease.is_loss_proposed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn presumed_liveness(worker: &WorkerId, elected_at: u64) -> Liveness {
        let lease = WorkerLease::new(Incarnation(7), Ticks(elected_at));
        Liveness { leases: [(worker.clone(), WorkerLease { is_presumed: true, ..lease })].into() }
    }

    #[test]
    fn time_since_the_last_heartbeat_accumulates_across_terms() {
        let worker = WorkerId::new("w").unwrap();
        let silent = presumed_liveness(&worker, 1000).silent_workers(Ticks(1100));
        let mut next = presumed_liveness(&worker, 5000);
        next.inherit_lease_ages(&silent, Ticks(5000));
        assert_eq!(next.silent_workers(Ticks(5120)), [(worker, Incarnation(7), 2200)]);
    }

    #[test]
    fn heartbeat_age_received_after_an_election_is_not_counted_twice() {
        let worker = WorkerId::new("w").unwrap();
        let mut next = presumed_liveness(&worker, 1115);
        next.inherit_lease_ages(&[(worker.clone(), Incarnation(7), 1550)], Ticks(1200));
        assert_eq!(next.silent_workers(Ticks(1200)), [(worker, Incarnation(7), 1550)]);
    }

    #[test]
    fn inherited_lease_age_is_ignored_after_a_heartbeat_from_the_worker() {
        let worker = WorkerId::new("w").unwrap();
        let mut next = presumed_liveness(&worker, 1000);
        next.hear(&worker, Incarnation(7), false, Ticks(1010));
        next.distrust(&worker);
        next.inherit_lease_ages(&[(worker, Incarnation(7), 2900)], Ticks(1020));
        assert_eq!(next.silent_workers(Ticks(1100)), []);
    }

    #[test]
    fn missed_heartbeat_suspends_assignments_until_the_next_heartbeat() {
        let (worker, start) = (WorkerId::new("w").unwrap(), Incarnation(7));
        let mut liveness = Liveness::default();
        assert!(!liveness.takes_jobs(&worker, start, Ticks(0)), "never heard");
        liveness.hear(&worker, start, false, Ticks(1000));
        assert!(liveness.takes_jobs(&worker, start, Ticks(1000 + DOUBTED_TICKS - 1)));
        assert!(!liveness.takes_jobs(&worker, start, Ticks(1000 + DOUBTED_TICKS)));
        assert!(!liveness.takes_jobs(&worker, Incarnation(8), Ticks(1000)), "another start");
        liveness.hear(&worker, start, false, Ticks(1200));
        assert!(liveness.takes_jobs(&worker, start, Ticks(1200 + 100)));
        liveness.hear(&worker, start, true, Ticks(1300));
        assert!(!liveness.takes_jobs(&worker, start, Ticks(1300)), "it drains");
    }
}

//! Worker leases, which exist only in the leader's memory. Only the expiry of a lease is written to
//! the log.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::queue::index::workers::WorkerState;
use crate::queue::machine::Machine;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Incarnation, Ticks, WorkerId};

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

#[derive(Debug)]
struct WorkerLease {
    incarnation: Incarnation,
    /// When the lease was last renewed. A heartbeat or a registration renews the lease, and so can
    /// the leader itself.
    at: Ticks,
    /// Set if the worker has contacted this leader, and so may be assigned jobs.
    spoke: bool,
    draining: bool,
    /// Set if a `WorkerLost` entry was proposed for this worker. If this node remains the leader,
    /// that entry will commit and end this incarnation. Later heartbeats cannot prevent that.
    judged: bool,
}

/// The leases of all workers. The size limit of the worker registry also bounds the number of
/// leases.
#[derive(Debug, Default)]
pub struct Liveness {
    heard: BTreeMap<WorkerId, WorkerLease>,
}

impl Liveness {
    pub fn clear(&mut self) {
        self.heard.clear();
    }

    /// Renews the lease of every live worker, after an election or a stall of the leader. A worker
    /// still gets no jobs until it has contacted this leader.
    pub fn fresh_window(&mut self, machine: &Machine, now: Ticks) {
        for worker in machine.workers() {
            if worker.state != WorkerState::Live {
                continue;
            }
            let heard = self.heard.entry(worker.id.clone()).or_insert(WorkerLease {
                incarnation: worker.incarnation,
                at: now,
                spoke: false,
                draining: false,
                judged: false,
            });
            heard.at = match is_planted(Bug::LostWithoutGrace) {
                true => Ticks(now.0.saturating_sub(LOST_TICKS)),
                false => Ticks(now.0.max(heard.at.0)),
            };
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
        match self.heard.get_mut(worker) {
            Some(heard) if heard.incarnation == incarnation => {
                heard.at = now;
                heard.spoke = true;
                heard.draining = draining;
            }
            Some(_) | None => {
                let heard =
                    WorkerLease { incarnation, at: now, spoke: true, draining, judged: false };
                self.heard.insert(worker.clone(), heard);
            }
        }
    }

    /// Suspends assignments to a worker until its next heartbeat, because a new incarnation is
    /// registering.
    pub fn distrust(&mut self, worker: &WorkerId) {
        if let Some(heard) = self.heard.get_mut(worker) {
            heard.spoke = false;
        }
    }

    #[must_use]
    pub fn takes_jobs(&self, worker: &WorkerId, incarnation: Incarnation, now: Ticks) -> bool {
        self.heard.get(worker).is_some_and(|heard| {
            heard.incarnation == incarnation
                && heard.spoke
                && !heard.draining
                && now.0.saturating_sub(heard.at.0) < DOUBTED_TICKS
        })
    }

    /// Returns whether a renewal at `now` is periodic, so that its response can be delayed. A
    /// worker renews early to check for withdrawn jobs. Delaying a late renewal could exceed
    /// [`DOUBTED_TICKS`].
    pub(in crate::replica) fn is_on_schedule(
        &self,
        worker: &WorkerId,
        incarnation: Incarnation,
        now: Ticks,
    ) -> bool {
        let is_due = |it: &WorkerLease| ON_SCHEDULE_TICKS.contains(&now.0.saturating_sub(it.at.0));
        self.takes_jobs(worker, incarnation, now) && self.heard.get(worker).is_some_and(is_due)
    }

    /// Returns up to `max` workers whose leases have expired, and marks them as `judged`. Together,
    /// the returned workers run at most `jobs_max` jobs. A single worker may exceed that limit.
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
            let Some(heard) = self.heard.get_mut(&worker.id) else {
                unknown.push((worker.id.clone(), worker.incarnation));
                continue;
            };
            if heard.incarnation != worker.incarnation {
                unknown.push((worker.id.clone(), worker.incarnation));
                continue;
            }
            let waits = |since: Ticks, ticks: u64| now.0.saturating_sub(since.0) < ticks;
            if !waits(heard.at, LOST_TICKS) && !heard.judged {
                if !lost.is_empty() && jobs + worker.running.len() > jobs_max {
                    continue;
                }
                jobs += worker.running.len();
                heard.judged = true;
                lost.push((worker.id.clone(), worker.incarnation));
            }
        }
        // These workers are registered but have not contacted this leader. Their leases start now.
        for (id, incarnation) in unknown {
            let heard =
                WorkerLease { incarnation, at: now, spoke: false, draining: false, judged: false };
            self.heard.insert(id, heard);
        }
        if self.heard.len() > live {
            // Drop the workers that are no longer live in the registry.
            self.heard.retain(|id, _| {
                machine.worker(id).is_some_and(|worker| worker.state == WorkerState::Live)
            });
        }
        lost
    }

    /// Returns each worker whose last heartbeat disagrees with `machine` about whether the worker
    /// is draining.
    pub(super) fn draining_changes(
        &self,
        machine: &Machine,
    ) -> impl Iterator<Item = (WorkerId, Incarnation, bool)> {
        let differs = move |(id, heard): &(&WorkerId, &WorkerLease)| {
            heard.spoke
                && heard.draining != machine.is_worker_draining(id)
                && machine.worker(id).is_some_and(|it| {
                    it.state == WorkerState::Live && it.incarnation == heard.incarnation
                })
        };
        self.heard
            .iter()
            .filter(differs)
            .map(|(id, heard)| (id.clone(), heard.incarnation, heard.draining))
    }

    /// Unmarks workers after their `WorkerLost` proposal failed, so that the next check finds them
    /// again.
    pub fn acquit(&mut self, judged: &[(WorkerId, Incarnation)]) {
        for (worker, _) in judged {
            if let Some(heard) = self.heard.get_mut(worker) {
                heard.judged = false;
            }
        }
    }

    /// Returns whether the loss of this incarnation has been proposed.
    #[must_use]
    pub fn is_judged(&self, worker: &WorkerId, incarnation: Incarnation) -> bool {
        self.heard.get(worker).is_some_and(|heard| heard.incarnation == incarnation && heard.judged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_that_missed_a_heartbeat_is_given_nothing_until_the_next() {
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

//! Decides, from what a worker process was told, which of its attempts must survive an outage.
//!
//! All times are on the worker's clock.

use std::collections::{BTreeMap, BTreeSet};

use crate::jobs::lease::{LEASE_MS_MIN, stop_and_kill_offsets_ms};
use crate::jobs::options::KILL_AFTER_MS_DEFAULT;
use crate::sim::checks::bounded::trim_to_highest_keys;
use crate::types::{Fence, JobId};

/// An outage must end this long before an attempt is due to be stopped.
const MARGIN_MS: u64 = 100;

/// Maximum number of leases to remember. A process gets fewer while one attempt runs.
const LEASES_MAX: usize = 4096;

/// What a worker tells [`super::leases::LeaseChecker`].
#[derive(Clone, Copy, Debug)]
pub(in crate::sim) enum Observation {
    /// The cluster has told the worker that an attempt has this lease.
    LeaseGranted(Fence, u64),
    Started(Fence),
    /// The attempt has a long lease, so only its result, a cancel or a timeout may end it.
    Protected(JobId, Fence),
    /// The attempt may be lost from now on.
    Exposed(Fence),
}

#[derive(Debug, Default)]
pub(in crate::sim) struct WorkerLeases {
    /// When the last acknowledged heartbeat was sent.
    acknowledged: u64,
    leases: BTreeMap<Fence, u64>,
    /// An attempt stays protected after it has finished, until its report is answered.
    protected: BTreeSet<Fence>,
    /// Running attempts that are never protected again.
    exposed: BTreeSet<Fence>,
    observations: Vec<Observation>,
}

impl WorkerLeases {
    pub(in crate::sim) fn lease_ms(&self, fence: Fence) -> u64 {
        self.leases.get(&fence).copied().unwrap_or(LEASE_MS_MIN)
    }

    pub(in crate::sim) fn has_long_leased_attempts(&self) -> bool {
        !self.protected.is_empty()
    }

    pub(in crate::sim) fn on_acknowledged(&mut self, sent: u64) {
        self.acknowledged = self.acknowledged.max(sent);
    }

    pub(in crate::sim) fn record_lease(&mut self, fence: Fence, lease_ms: u64) {
        if lease_ms > self.lease_ms(fence) {
            self.leases.insert(fence, lease_ms);
            trim_to_highest_keys(&mut self.leases, LEASES_MAX);
            self.observations.push(Observation::LeaseGranted(fence, lease_ms));
        }
    }

    pub(in crate::sim) fn on_started(&mut self, fence: Fence) {
        self.observations.push(Observation::Started(fence));
    }

    pub(in crate::sim) fn on_stopped(&mut self, fence: Fence) {
        self.exposed.remove(&fence);
    }

    pub(in crate::sim) fn on_reported(&mut self, fence: Fence) {
        self.protected.remove(&fence);
    }

    /// Exposes the attempts that the worker may stop if it hears nothing until `until`. Passing
    /// `u64::MAX` exposes all attempts.
    pub(in crate::sim) fn mark_attempts_at_risk(
        &mut self,
        running: impl Iterator<Item = Fence>,
        until: u64,
    ) {
        let silence_ms = until.saturating_sub(self.acknowledged).saturating_add(MARGIN_MS);
        // No simulated job sets its own grace period.
        let is_over =
            |lease_ms| stop_and_kill_offsets_ms(lease_ms, KILL_AFTER_MS_DEFAULT).0 <= silence_ms;
        if !is_over(LEASE_MS_MIN) {
            return;
        }
        let leases = &self.leases;
        let is_exposed = |it: &Fence| is_over(leases.get(it).copied().unwrap_or(LEASE_MS_MIN));
        self.exposed.extend(running.filter(is_exposed));
        self.observations
            .extend(self.protected.extract_if(.., is_exposed).map(Observation::Exposed));
    }

    /// Protects a running attempt if it has a long lease.
    pub(in crate::sim) fn record_lease_guarantee(&mut self, job: JobId, fence: Fence) {
        if self.leases.contains_key(&fence)
            && !self.exposed.contains(&fence)
            && self.protected.insert(fence)
        {
            self.observations.push(Observation::Protected(job, fence));
        }
    }

    /// Starts over after the process has ended.
    pub(in crate::sim) fn reset(&mut self) {
        self.mark_attempts_at_risk(std::iter::empty(), u64::MAX);
        *self = Self { observations: self.take_lease_events(), ..Self::default() };
    }

    pub(in crate::sim) fn take_lease_events(&mut self) -> Vec<Observation> {
        std::mem::take(&mut self.observations)
    }
}

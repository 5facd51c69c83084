//! Attempts with leases of their own, which outlive the incarnation that received them.
//!
//! A registration lists the attempts that the process has kept, and the new incarnation adopts
//! those that the cluster has not withdrawn. The worker stops the others before the new lease takes
//! effect, so every renewal is valid for every running attempt.

use crate::client::moment::Moment;
use crate::client::worker_protocol::abandoned::Abandoned;
use crate::client::worker_protocol::attempt_ends::StoppingAttempt;
use crate::client::worker_protocol::{
    AttemptState, DriverAction, Interruption, LeaseDeadlines, WorkerProtocol,
};
use crate::jobs::lease::{ATTEMPTS_MAX, AttemptLease};
use crate::types::{Fence, JobId};
use crate::wire::message::Withdrawn;

impl AttemptState {
    /// Returns `None` unless the attempt is leased.
    pub(super) fn long_lease_deadlines(&self) -> Option<LeaseDeadlines> {
        LeaseDeadlines::new(self.lease_ms, self.kill_after_ms)
    }
}

impl WorkerProtocol {
    /// Returns the end of the worker's latest lease, even if the worker has given that lease up.
    pub(crate) fn latest_lease_expiry(&self) -> Moment {
        self.lease_end
    }

    /// Applies a lease from a heartbeat's response. A lease never shrinks.
    pub(super) fn extend_attempt_lease(&mut self, AttemptLease { fence, lease_ms }: AttemptLease) {
        if let Some(running) = self.running.get_mut(&fence)
            && running.attempt.lease_ms < Some(lease_ms)
        {
            running.attempt.lease_ms = Some(lease_ms);
            self.actions.push(DriverAction::ExtendLease(fence, lease_ms));
        }
    }

    /// Returns the leased attempts that their leases still have to stop, with their overtime.
    fn long_lease_attempts(&self) -> impl Iterator<Item = (Fence, LeaseDeadlines)> {
        let running = self.running.iter().map(|(fence, it)| (*fence, &it.attempt));
        let ending = self.stopping.iter().filter(|(_, it)| it.kill_at.is_none());
        let all = running.chain(ending.map(|(fence, it)| (*fence, &it.attempt)));
        all.filter_map(|(fence, attempt)| Some((fence, attempt.long_lease_deadlines()?)))
    }

    /// Returns when the next leased attempt must stop.
    pub(super) fn next_attempt_lease_expiry(&self) -> Option<Moment> {
        self.long_lease_attempts().map(|(_, overtime)| self.lease_end.after(overtime.stop)).min()
    }

    /// Stops the leased attempts whose time is up.
    pub(super) fn stop_attempts_past_lease(&mut self, now: Moment) {
        let end = self.lease_end;
        if now < end {
            return;
        }
        let due: Vec<_> =
            self.long_lease_attempts().filter(|(_, it)| end.after(it.stop) <= now).collect();
        for (fence, overtime) in due {
            let worker = &self.profile.worker;
            log::warn!("worker {worker} is stopping the attempt with fence {fence}: lease expired");
            self.abandon_attempt(fence, Interruption::LeaseExpired, Some(end.after(overtime.kill)));
        }
    }

    /// Returns whether a leased attempt is running, or still has time to stop.
    pub(super) fn has_running_long_lease_attempt(&self) -> bool {
        let running = self.running.values().map(|it| &it.attempt);
        let has_time = |it: &&StoppingAttempt| it.kill_at.is_none_or(|at| self.stepped_at < at);
        let ending = self.stopping.values().filter(has_time).map(|it| &it.attempt);
        running.chain(ending).any(|attempt| attempt.long_lease_deadlines().is_some())
    }

    /// Returns whether the cluster may be waiting for a leased attempt or for its report.
    pub(super) fn has_long_lease_attempt_or_report(&self) -> bool {
        let is_valid = |it: &LeaseDeadlines| self.stepped_at < self.lease_end.after(it.kill);
        self.has_running_long_lease_attempt() || self.leased_reports.values().any(is_valid)
    }

    /// Returns the attempts for the next registration to keep. If there are too many, only reports
    /// and abandoned handlers are left out.
    pub(super) fn attempts_to_carry_over(&self) -> Vec<(JobId, Fence)> {
        let running = self.running.iter().map(|(fence, it)| (it.attempt.job, *fence));
        let ending = self.stopping.iter().rev().filter(|(_, it)| !it.is_reported);
        let ending = ending.map(|(fence, it)| (it.attempt.job, *fence));
        let reports = self.pending_reports().map(|it| (it.update.job, it.update.fence));
        running.chain(ending).chain(reports).take(ATTEMPTS_MAX).collect()
    }

    /// Stops all kept attempts, because the cluster does not support leases.
    pub(super) fn disable_long_leases_and_stop_all(&mut self, now: Moment) {
        self.supports_leases = false;
        self.returns.clear();
        self.leased_reports.clear();
        let fences: Vec<Fence> = self.running.keys().chain(self.stopping.keys()).copied().collect();
        fences
            .into_iter()
            .for_each(|it| self.abandon_attempt(it, Interruption::Withdrawn, Some(now)));
    }

    /// Stops the kept attempts that a registration did not adopt. Call this before the registration
    /// renews the lease.
    pub(super) fn enable_leases_and_stop_withdrawn(
        &mut self,
        withdrawn: Vec<Withdrawn>,
        now: Moment,
    ) {
        self.supports_leases = true;
        for Withdrawn { fence, status } in withdrawn {
            let why = Abandoned::from_status(status);
            let running = self.running.get(&fence).map(|it| &it.attempt);
            let attempt = running.or(self.stopping.get(&fence).map(|it| &it.attempt));
            match attempt
                .and_then(AttemptState::long_lease_deadlines)
                .filter(|_| why == Abandoned::Cancelled)
            {
                // The new lease may not cover this attempt, so the old one bounds its cleanup.
                Some(overtime) => {
                    let kill_at = self.lease_end.after(overtime.kill);
                    self.abandon_attempt(fence, Interruption::Cancelled, Some(kill_at));
                }
                None => self.on_job_withdrawn(fence, why, now),
            }
        }
    }
}

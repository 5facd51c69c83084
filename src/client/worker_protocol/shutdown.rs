//! Shuts a worker down. After a grace period, the worker sends its final reports. It then sends a
//! leave request, which releases the remaining jobs.

use std::time::Duration;

use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::client::worker_protocol::backoff::Backoff;
use crate::client::worker_protocol::lease::is_incarnation_ended;
use crate::client::worker_protocol::{
    CALL_TIMEOUT, CallTag, Interruption, JobSource, RunnerKind, Shutdown, StopReason,
    WorkerProtocol,
};
use crate::jobs::command::Release;
use crate::types::Incarnation;
use crate::wire::message::{Reply, Request};

/// How long a worker keeps trying to report results and deregister after its grace period.
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(6);

/// Replaces `DEREGISTER_TIMEOUT` for a built-in worker that is idle. The time can be short, because
/// the next process sends any remaining reports.
const NODE_DEREGISTER_TIMEOUT: Duration = Duration::from_secs(3);

/// The worker deregisters this long before the deadline, even if its registration is still
/// unconfirmed.
const DEREGISTRATION_MARGIN: Duration = Duration::from_secs(1);

impl Shutdown {
    pub(super) fn new(reason: StopReason, grace_end: Moment) -> Self {
        Self { reason, grace_end, cutoff: grace_end, deadline: None }
    }

    /// Returns the shutdown's deadlines. Each deadline triggers a step even if no input arrives.
    pub(super) fn deadlines(&self) -> [Option<Moment>; 3] {
        [
            Some(self.cutoff),
            self.deadline.map(|end| end.saturating_sub(DEREGISTRATION_MARGIN)),
            self.deadline,
        ]
    }

    pub(super) fn is_deregistration_due(&self, now: Moment) -> bool {
        self.deadline.is_some_and(|end| end.saturating_sub(DEREGISTRATION_MARGIN) <= now)
    }
}

impl WorkerProtocol {
    /// Starts a shutdown. No new jobs start, and running ones may continue until `grace_end`.
    pub(crate) fn start_shutdown(&mut self, grace_end: Moment) {
        self.stop.get_or_insert(Shutdown::new(StopReason::Asked, grace_end));
    }

    pub(super) fn stop_if_drained(&mut self, now: Moment) {
        if !self.session.is_drained || !self.running.is_empty() || self.has_pending_reports() {
            return;
        }
        let is_late = self.profile.runs == RunnerKind::Handlers;
        if !self.any_stopping_attempt_blocks_exit(is_late) {
            self.stop.get_or_insert(Shutdown::new(StopReason::Drained, now));
        }
    }

    /// Advances the shutdown as far as possible.
    pub(super) fn advance_shutdown(&mut self, now: Moment) {
        let Some(Shutdown { grace_end, cutoff, .. }) = self.stop else { return };
        if cutoff <= now {
            self.abandon_all(Interruption::WorkerStopped, now);
        }
        if !self.running.is_empty() || self.any_stopping_attempt_blocks_exit(cutoff <= now) {
            return self.poll_or_register_in_shutdown(now);
        }
        let Some(stop) = self.stop.as_mut().filter(|_| self.reassign_not_before.is_none()) else {
            return;
        };
        let deadline = *stop.deadline.get_or_insert(match self.profile.source {
            JobSource::LongPoll => grace_end.max(now).after(DEREGISTER_TIMEOUT),
            JobSource::Replica => now.after(NODE_DEREGISTER_TIMEOUT),
        });
        if deadline <= now {
            return self.mark_shutdown_complete();
        }
        // Deregistering releases every job, so report the verdicts first. If an attempt caused a
        // crash, it must also be counted as a failure first.
        if self.has_pending_reports() || self.session.has_crashed {
            return;
        }
        // A registration in flight could arrive after the leave request.
        if self.is_registration_outcome_unknown()
            && now < deadline.saturating_sub(DEREGISTRATION_MARGIN)
        {
            return self.register_when_ready(now);
        }
        // Keep sending heartbeats until the leave request succeeds. Otherwise the worker could be
        // declared lost, and its attempts would count as failures.
        match self.incarnations_to_deregister().last() {
            Some(leaver) => self.deregister(*leaver, now),
            None => self.mark_shutdown_complete(),
        }
    }

    /// Serves the attempts that continue during a shutdown. Leased attempts need an incarnation. A
    /// job that was assigned before the leader knew of the shutdown must be returned as unstarted.
    fn poll_or_register_in_shutdown(&mut self, now: Moment) {
        if self.is_registered() && self.supports_leases {
            self.long_poll_if_has_room(now);
        } else if !self.is_registered() && self.has_running_long_lease_attempt() {
            self.register_when_ready(now);
        }
    }

    /// Returns the incarnations that may still need to deregister. Deregistering keeps their
    /// attempts from counting as failures.
    pub(crate) fn incarnations_to_deregister(&self) -> Vec<Incarnation> {
        let is_known = self.is_registered() || self.is_registration_outcome_unknown();
        let own = (is_known && !self.session.has_crashed).then_some(self.incarnation);
        self.deregistering.iter().copied().chain(self.abandoned_incarnation).chain(own).collect()
    }

    pub(super) fn deregister(&mut self, incarnation: Incarnation, now: Moment) {
        if self.deregister_backoff.try_start_call(now) {
            let worker = self.profile.worker.clone();
            let release = Release { worker, incarnation, jobs: Vec::new(), leaving: true };
            self.queue_outgoing_request(
                CallTag::Deregister { incarnation },
                Request::ReleaseJobs(release),
                CALL_TIMEOUT,
            );
        }
    }

    pub(super) fn on_deregister_response(
        &mut self,
        who: Incarnation,
        answer: Result<Reply, Error>,
        now: Moment,
    ) {
        if answer
            .is_err_and(|error| !is_incarnation_ended(&error) && !self.should_stop_retrying(&error))
        {
            return self.deregister_backoff.on_failure(now, &mut self.rng);
        }
        self.deregistering.retain(|leaver| *leaver != who);
        self.abandoned_incarnation = self.abandoned_incarnation.filter(|former| *former != who);
        self.deregister_backoff = Backoff::default();
        if who == self.incarnation {
            self.advance_to_next_incarnation(None);
        }
    }

    fn mark_shutdown_complete(&mut self) {
        self.exit_reason = self.stop.as_ref().map(|stop| stop.reason.clone());
    }
}

//! Shuts a worker down. After a grace period, the worker sends its final reports. It then sends a
//! leave request, which releases the remaining jobs.

use std::time::Duration;

use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::client::worker_protocol::backoff::Backoff;
use crate::client::worker_protocol::lease::is_over;
use crate::client::worker_protocol::{
    Ask, CALL_TIME, Interruption, Runs, Source, Stop, StopReason, WorkerProtocol,
};
use crate::jobs::command::Release;
use crate::types::Incarnation;
use crate::wire::message::{Reply, Request};

/// How long a worker keeps trying to report results and deregister after its grace period.
const LEAVE_TIME: Duration = Duration::from_secs(6);

/// Replaces `LEAVE_TIME` for a built-in worker that is idle. The time can be short, because the
/// next process sends any remaining reports.
const NODE_LEAVE_TIME: Duration = Duration::from_secs(3);

/// The worker deregisters this long before the deadline, even if its registration is still
/// unconfirmed.
const DEREGISTRATION_MARGIN: Duration = Duration::from_secs(1);

impl Stop {
    pub(super) fn new(reason: StopReason, grace_end: Moment) -> Self {
        Self { reason, grace_end, cutoff: grace_end, deadline: None }
    }

    /// Returns the shutdown's deadlines. Each deadline triggers a step even if no input arrives.
    pub(super) fn times(&self) -> [Option<Moment>; 3] {
        [
            Some(self.cutoff),
            self.deadline.map(|end| end.before(DEREGISTRATION_MARGIN)),
            self.deadline,
        ]
    }

    pub(super) fn is_deregistration_due(&self, now: Moment) -> bool {
        self.deadline.is_some_and(|end| end.before(DEREGISTRATION_MARGIN) <= now)
    }
}

impl WorkerProtocol {
    /// Starts a shutdown. No new jobs start, and running ones may continue until `grace_end`.
    pub(crate) fn stop(&mut self, grace_end: Moment) {
        self.stop.get_or_insert(Stop::new(StopReason::Asked, grace_end));
    }

    pub(super) fn stop_if_drained(&mut self, now: Moment) {
        if !self.session.is_drained || !self.running.is_empty() || self.reports_wait() {
            return;
        }
        let is_late = self.profile.runs == Runs::Handlers;
        if !self.awaits_ending(is_late) {
            self.stop.get_or_insert(Stop::new(StopReason::Drained, now));
        }
    }

    /// Advances the shutdown as far as possible.
    pub(super) fn advance_shutdown(&mut self, now: Moment) {
        let Some(Stop { grace_end, cutoff, .. }) = self.stop else { return };
        if cutoff <= now {
            self.abandon_all(Interruption::WorkerStopped, now);
        }
        if !self.running.is_empty() || self.awaits_ending(cutoff <= now) {
            return self.stay_in_contact(now);
        }
        let Some(stop) = self.stop.as_mut().filter(|_| self.reassign_not_before.is_none()) else {
            return;
        };
        let deadline = *stop.deadline.get_or_insert(match self.profile.source {
            Source::LongPoll => grace_end.max(now).after(LEAVE_TIME),
            Source::Replica => now.after(NODE_LEAVE_TIME),
        });
        if deadline <= now {
            return self.finish();
        }
        // Deregistering releases every job, so report the verdicts first. If an attempt caused a
        // crash, it must also be counted as a failure first.
        if self.reports_wait() || self.session.has_crashed {
            return;
        }
        // A registration in flight could arrive after the leave request.
        if self.may_be_registered() && now < deadline.before(DEREGISTRATION_MARGIN) {
            return self.register(now);
        }
        // Keep sending heartbeats until the leave request succeeds. Otherwise the worker could be
        // declared lost, and its attempts would count as failures.
        match self.still_registered().last() {
            Some(leaver) => self.leave(*leaver, now),
            None => self.finish(),
        }
    }

    /// Serves the attempts that continue during a shutdown. Leased attempts need an incarnation. A
    /// job that was assigned before the leader knew of the shutdown must be returned as unstarted.
    fn stay_in_contact(&mut self, now: Moment) {
        if self.is_registered() && self.supports_leases {
            self.reserve(now);
        } else if !self.is_registered() && self.runs_leased_attempt() {
            self.register(now);
        }
    }

    /// Returns the incarnations that may still need to deregister. Deregistering keeps their
    /// attempts from counting as failures.
    pub(crate) fn still_registered(&self) -> Vec<Incarnation> {
        let is_known = self.is_registered() || self.may_be_registered();
        let own = (is_known && !self.session.has_crashed).then_some(self.incarnation);
        self.deregistering.iter().copied().chain(self.gave_up).chain(own).collect()
    }

    pub(super) fn leave(&mut self, incarnation: Incarnation, now: Moment) {
        if self.leaving.begin(now) {
            let worker = self.profile.worker.clone();
            let release = Release { worker, incarnation, jobs: Vec::new(), leaving: true };
            self.call(Ask::Leave { incarnation }, Request::ReleaseJobs(release), CALL_TIME);
        }
    }

    pub(super) fn left(&mut self, who: Incarnation, answer: Result<Reply, Error>, now: Moment) {
        if answer.is_err_and(|error| !is_over(&error) && !self.is_final(&error)) {
            return self.leaving.failed(now, &mut self.rng);
        }
        self.deregistering.retain(|leaver| *leaver != who);
        self.gave_up = self.gave_up.filter(|former| *former != who);
        self.leaving = Backoff::default();
        if who == self.incarnation {
            self.next_incarnation(None);
        }
    }

    fn finish(&mut self) {
        self.ends = self.stop.as_ref().map(|stop| stop.reason.clone());
    }
}

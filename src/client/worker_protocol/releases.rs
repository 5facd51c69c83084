//! Returns jobs that have no result to the cluster, by a release or by a report.

use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::client::worker_protocol::backoff::Backoff;
use crate::client::worker_protocol::lease::is_incarnation_ended;
use crate::client::worker_protocol::{AttemptState, CALL_TIMEOUT, CallTag, WorkerProtocol};
use crate::jobs::command::Release;
use crate::jobs::job::attempt::Attempt;
use crate::jobs::job::{ERROR_BYTES_MAX, Verdict};
use crate::jobs::next_step::NextStep;
use crate::types::Fence;
use crate::wire::message::{Reply, Request};
use crate::wire::refusal::truncate;
use crate::wire::request::RELEASE_JOBS_MAX;

impl WorkerProtocol {
    /// Records that an attempt never started. `why` completes "it was not started".
    pub(crate) fn on_not_started(&mut self, fence: Fence, why: &str) {
        self.abandoned += u64::from(self.running.contains_key(&fence));
        if let Some(attempt) = self.remove_attempt(fence) {
            self.release_unstarted_job(fence, &attempt, why);
        }
    }

    /// Returns a job that was waiting for a slot.
    pub(super) fn release_job_waiting_for_slot(&mut self, assignment: &Attempt, why: &str) {
        self.release_unstarted_job(
            assignment.fence,
            &AttemptState::new(assignment, self.incarnation),
            why,
        );
    }

    /// Returns a job that never started. A release is enough for an ordinary job. It would fail an
    /// at-most-once job, and would not reach a leased attempt whose incarnation has ended.
    pub(super) fn release_unstarted_job(
        &mut self,
        fence: Fence,
        attempt: &AttemptState,
        why: &str,
    ) {
        if attempt.is_at_most_once || attempt.long_lease_deadlines().is_some() {
            self.report_unstarted(fence, attempt, why);
        } else if attempt.received_by == self.incarnation || self.supports_leases {
            self.session.released.push((attempt.job, fence));
        }
    }

    /// Releases the job instead if the cluster does not support such reports.
    pub(super) fn report_unstarted(&mut self, fence: Fence, attempt: &AttemptState, why: &str) {
        if !self.supports_leases {
            return self.session.released.push((attempt.job, fence));
        }
        let error = format!("it was not started: {why}");
        let verdict = Verdict::failed(truncate(&error, ERROR_BYTES_MAX).into());
        self.queue_report(fence, attempt, verdict, NextStep::Unstarted);
    }

    /// Returns whether the worker may return jobs now. A worker that starts no jobs first waits
    /// until the leader knows that. Otherwise the leader would keep reassigning the same jobs to
    /// this worker.
    fn may_release_jobs(&self) -> bool {
        self.is_registered() && (self.session.known_draining || !self.is_rejecting_jobs())
    }

    /// Moves the reports that return jobs to the outbox, as soon as they may be sent.
    ///
    /// Between incarnations, they wait for the registration that keeps them, because the leader
    /// could assign their jobs to the incarnation that the worker has given up. A stopping worker
    /// does not wait, because it may never register again.
    pub(super) fn move_ready_requeues_to_outbox(&mut self, now: Moment) {
        let is_last_chance = self.stop.as_ref().is_some_and(|stop| {
            stop.is_deregistration_due(now)
                || !(self.is_registered() || self.session.register_backoff.in_flight)
        });
        if self.may_release_jobs() || is_last_chance {
            self.outbox.append(&mut self.returns);
        }
    }

    /// Releases jobs that have no report.
    pub(super) fn send_pending_job_releases(&mut self, now: Moment) {
        let is_needed = !self.session.released.is_empty() && !self.deregister_backoff.in_flight;
        if !self.may_release_jobs()
            || !is_needed
            || !self.session.release_backoff.try_start_call(now)
        {
            return;
        }
        let jobs: Vec<_> = self.session.released.iter().take(RELEASE_JOBS_MAX).copied().collect();
        let (worker, incarnation) = (self.profile.worker.clone(), self.incarnation);
        let ask = CallTag::Release { incarnation, count: jobs.len() };
        let release = Release { worker, incarnation, jobs, leaving: false };
        self.queue_outgoing_request(ask, Request::ReleaseJobs(release), CALL_TIMEOUT);
    }

    /// Handles the response to a release of the first `count` jobs.
    pub(super) fn on_release_response(
        &mut self,
        count: usize,
        answer: Result<Reply, Error>,
        now: Moment,
    ) {
        // After a permanent rejection, drop the jobs. The next heartbeat shows the leader that the
        // worker no longer has them.
        if answer
            .is_err_and(|error| !is_incarnation_ended(&error) && !self.should_stop_retrying(&error))
        {
            return self.session.release_backoff.on_failure(now, &mut self.rng);
        }
        self.session.released.drain(..count);
        self.session.release_backoff = Backoff::default();
    }
}

//! Reports the results of attempts in batches, and retries until they are acknowledged.

use crate::client::call::decisions::slow_link_upload_time;
use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::client::worker_protocol::attempt_ends::is_requeue;
use crate::client::worker_protocol::backoff::Backoff;
use crate::client::worker_protocol::{
    CALL_TIMEOUT, CallTag, JobSource, RunnerKind, WorkerProtocol,
};
use crate::jobs::job::{ERROR_BYTES_MAX, EXIT_TRY_LATER};
use crate::jobs::next_step::{AttemptReport, NextStep};
use crate::wire::message::{BATCH_UPDATES_MAX, Code, Refusal, Reply, Request};
use crate::wire::refusal::truncate;
use crate::wire::request::{BATCH_BYTES_MAX, update_bytes_max};

/// A worker normally delivers its reports before it registers. It stops waiting after this many
/// temporary rejections in a row, which takes about 10 s.
const DEFERRALS_MAX: u32 = 16;

impl WorkerProtocol {
    /// Returns the reports that no leader has acknowledged.
    pub(super) fn pending_reports(&self) -> impl Iterator<Item = &AttemptReport> {
        self.reports_in_flight.iter().chain(&self.outbox).chain(&self.returns)
    }

    pub(super) fn has_pending_reports(&self) -> bool {
        self.pending_reports().next().is_some()
    }

    /// Returns whether a report that returns a job is unacknowledged.
    pub(super) fn has_pending_requeue_reports(&self) -> bool {
        self.pending_reports().any(is_requeue)
    }

    /// Returns whether a registration must wait for pending reports. Registering with an old
    /// cluster would invalidate the reports, and their jobs would run again. Time without a leader
    /// does not count towards `DEFERRALS_MAX`.
    ///
    /// A leased attempt cannot wait. Its cluster keeps the reports valid.
    pub(super) fn must_report_before_register(&self) -> bool {
        let is_due = !self.outbox.is_empty() && self.deferred_reports < DEFERRALS_MAX;
        (self.report_backoff.in_flight || is_due) && !self.has_long_lease_attempt_or_report()
    }

    /// Sends as many pending results as fit into one request.
    pub(super) fn send_reports(&mut self, now: Moment) {
        if self.outbox.is_empty() || !self.report_backoff.try_start_call(now) {
            return;
        }
        let mut bytes = 0;
        while let Some(report) = self.outbox.front() {
            bytes += update_bytes_max(&report.update) + report.progress_note_bytes();
            let is_full =
                self.reports_in_flight.len() == BATCH_UPDATES_MAX || bytes > BATCH_BYTES_MAX / 2;
            if is_full && !self.reports_in_flight.is_empty() {
                break;
            }
            self.reports_in_flight.extend(self.outbox.pop_front());
        }
        let mut reports = self.reports_in_flight.clone();
        // A command costs more than a round trip, and the replica delivers no more than the slots.
        let may_ask = self.profile.runs == RunnerKind::Handlers
            && self.profile.source == JobSource::LongPoll
            && !self.is_rejecting_jobs();
        let ahead = self.pace.on_report_sent(now);
        if let Some(last) = reports.last_mut().filter(|_| may_ask) {
            last.ahead = ahead;
        }
        let request = Request::BatchUpdateJobStatus(reports);
        let timeout = CALL_TIMEOUT.saturating_add(slow_link_upload_time(&request));
        self.queue_outgoing_request(CallTag::Report, request, timeout);
    }

    pub(super) fn on_report_response(&mut self, answer: Result<Reply, Error>, now: Moment) {
        self.pace.on_report_response(now);
        let reported = std::mem::take(&mut self.reports_in_flight);
        let is_by_leader = !answer.as_ref().is_err_and(|error| error.refusal().is_none());
        let sent: Vec<_> = reported.iter().map(|report| report.update.fence).collect();
        let again: Vec<_> = match answer {
            Ok(Reply::Updated(results)) if results.len() == reported.len() => {
                let answered = reported.into_iter().zip(results);
                answered
                    .filter_map(|(update, result)| self.on_report_result(update, result))
                    .collect()
            }
            Err(error)
                if is_next_step_unsupported(&error, &reported)
                    && reported.iter().any(|it| it.progress.is_some()) =>
            {
                reported.into_iter().map(|it| AttemptReport { progress: None, ..it }).collect()
            }
            Err(error) if is_next_step_unsupported(&error, &reported) => {
                log::warn!("worker {}: {error}; reporting ordinary failures", self.profile.worker);
                // An interruption must not become a failure. Its job is released instead.
                let (returns, results): (Vec<_>, Vec<_>) =
                    reported.into_iter().partition(is_requeue);
                let jobs = returns.iter().map(|it| (it.update.job, it.update.fence));
                self.session.released.extend(jobs);
                results.into_iter().map(without_next_step).collect()
            }
            Err(error) if self.should_stop_retrying(&error) => {
                log::error!("worker {}: {error}; dropping its reports", self.profile.worker);
                Vec::new()
            }
            Ok(_) | Err(_) => reported,
        };
        self.leased_reports.retain(|fence, _| {
            !sent.contains(fence) || again.iter().any(|report| report.update.fence == *fence)
        });
        if again.is_empty() {
            (self.report_backoff, self.deferred_reports) = (Backoff::default(), 0);
            return;
        }
        again.into_iter().rev().for_each(|update| self.outbox.push_front(update));
        self.report_backoff.on_failure(now, &mut self.rng);
        self.deferred_reports =
            if is_by_leader { self.deferred_reports.saturating_add(1) } else { 0 };
    }

    /// Handles the response for one result. Returns the update if it must be resent.
    fn on_report_result(
        &mut self,
        report: AttemptReport,
        result: Result<(), Refusal>,
    ) -> Option<AttemptReport> {
        match result {
            Ok(()) if report.next.account_fault().is_some() => self.abandoned += 1,
            Ok(()) => self.finished += u64::from(!is_requeue(&report)),
            Err(refusal) if refusal.is_retryable() || refusal.unknown => return Some(report),
            // The cluster had already taken the job back, as the worker usually knows.
            Err(_) if is_requeue(&report) => {}
            // The job was reassigned or cancelled.
            Err(refusal) => {
                let (worker, job) = (&self.profile.worker, report.update.job);
                log::info!("worker {worker}: the result of job {job} was rejected: {refusal}");
            }
        }
        None
    }
}

/// Returns whether the cluster rejected reports because it does not support next steps yet.
fn is_next_step_unsupported(error: &Error, reports: &[AttemptReport]) -> bool {
    error.refusal().is_some_and(|refusal| refusal.code == Code::FailedPrecondition)
        && !reports.iter().all(AttemptReport::is_status_only)
}

/// Converts a report to the closest form that every cluster accepts. Dropping the report instead
/// would leave its job running.
fn without_next_step(AttemptReport { mut update, next, .. }: AttemptReport) -> AttemptReport {
    if next != NextStep::Usual {
        let verdict = &mut update.verdict;
        let error = format!(
            "the cluster is below level 7, so the usual retry rules apply: {}",
            verdict.error.as_deref().unwrap_or_default()
        );
        verdict.error = Some(truncate(&error, ERROR_BYTES_MAX).to_owned());
        verdict.exit_code = next.retry_after_ms().map(|_| EXIT_TRY_LATER);
    }
    update.into()
}

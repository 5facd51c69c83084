//! Sends the progress reports and timeout extensions of running handlers.

use std::time::Duration;

use crate::client::clock;
use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::client::worker_protocol::{CALL_TIMEOUT, CallTag, WorkerProtocol};
use crate::jobs::intake::{Extension, ProgressReport};
use crate::types::Fence;
use crate::wire::message::{Code, Reply, Request};

impl WorkerProtocol {
    pub(crate) fn extend_timeout(&mut self, fence: Fence, more: Duration) {
        if let Some(running) = self.running.get_mut(&fence)
            && let Some((at, timeout)) = &mut running.timeout
        {
            *at = at.after(more);
            *timeout = timeout.saturating_add(more);
            running.extension = running.extension.saturating_add(more);
            let more_ms = clock::ceil_ms(running.extension);
            self.extensions.insert(fence, Extension::new(running.attempt.job, fence, more_ms));
        }
    }

    /// Sends the unacknowledged extensions with each heartbeat. This delay is safe, because the
    /// leader waits at least one lease period before it enforces a timeout.
    pub(super) fn send_timeout_extensions(&mut self) {
        self.extensions.retain(|fence, _| self.running.contains_key(fence));
        let extensions: Vec<Extension> = self.extensions.values().copied().collect();
        for extension in extensions {
            self.queue_outgoing_request(
                CallTag::Extend(extension),
                Request::ExtendAttempt(extension),
                self.profile.timing.lease,
            );
        }
    }

    /// Handles the response to an extension. A rejection is harmless: if the cluster rejects
    /// extensions, it does not enforce timeouts either.
    pub(super) fn on_extend_response(
        &mut self,
        extension: Extension,
        answer: &Result<Reply, Error>,
    ) {
        let is_settled = !answer.as_ref().is_err_and(Error::is_retryable);
        if is_settled && self.extensions.get(&extension.fence) == Some(&extension) {
            self.extensions.remove(&extension.fence);
        }
    }

    /// Queues a handler's progress report.
    pub(crate) fn queue_progress(&mut self, fence: Fence, progress: (u8, String), now: Moment) {
        if let Some(running) = self.running.get(&fence) {
            self.progress.queue_progress(running.attempt.job, fence, progress, now);
        }
    }

    pub(super) fn send_progress(&mut self, now: Moment) {
        for report in self.progress.take_ready_reports(now) {
            self.send_progress_request(report);
        }
    }

    pub(super) fn send_progress_request(&mut self, report: ProgressReport) {
        let ask = CallTag::Progress { fence: report.fence };
        self.queue_outgoing_request(ask, Request::ReportProgress(report), CALL_TIMEOUT);
    }

    /// Handles the response to a progress report. If the job was withdrawn, sends a heartbeat
    /// immediately to learn why.
    pub(super) fn on_progress_response(
        &mut self,
        fence: Fence,
        answer: Result<Reply, Error>,
        now: Moment,
    ) {
        let again = answer.as_ref().is_err_and(Error::is_retryable);
        self.progress.on_response(fence, again);
        if let Err(error) = answer {
            let is_stale = |code| matches!(code, Code::StaleFence | Code::NotFound);
            if error.refusal().is_some_and(|refusal| is_stale(refusal.code)) {
                self.schedule_heartbeat_no_later(now);
            }
        }
    }
}

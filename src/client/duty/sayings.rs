//! What handlers say while they run: how far they are, and that they need more time.

use std::time::Duration;

use crate::client::duty::{Ask, CALL_TIME, Duty};
use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::jobs::intake::ProgressReport;
use crate::types::Fence;
use crate::wire::message::{Code, Reply, Request};

impl Duty {
    /// Puts off the time at which an attempt has taken too long.
    pub(crate) fn extend(&mut self, fence: Fence, more: Duration) {
        if let Some(running) = self.running.get_mut(&fence)
            && let Some((at, timeout)) = &mut running.times_out
        {
            *at = at.after(more);
            *timeout = timeout.saturating_add(more);
        }
    }

    /// Takes what a handler says of its job.
    pub(crate) fn say(&mut self, fence: Fence, progress: (u8, String), now: Moment) {
        if let Some(running) = self.running.get(&fence) {
            self.notes.say(running.job, fence, progress, now);
        }
    }

    pub(super) fn tell_progress(&mut self, now: Moment) {
        for report in self.notes.due(now) {
            self.call_progress(report);
        }
    }

    pub(super) fn call_progress(&mut self, report: ProgressReport) {
        let ask = Ask::Progress { fence: report.fence };
        self.call(ask, Request::ReportProgress(report), CALL_TIME);
    }

    /// Hears what became of a report of progress. If the job is taken away, the next heartbeat says why, and is
    /// sent at once.
    pub(super) fn noted(&mut self, fence: Fence, answer: Result<Reply, Error>, now: Moment) {
        let again = answer.as_ref().is_err_and(Error::is_retryable);
        self.notes.heard(fence, again);
        if let Err(error) = answer {
            let is_stale = |code| matches!(code, Code::StaleFence | Code::NotFound);
            if error.refusal().is_some_and(|refusal| is_stale(refusal.code)) {
                self.beat_by(now);
            }
        }
    }
}

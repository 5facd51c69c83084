//! Decides how many jobs a worker asks for beyond its slots, and returns those that wait too long.

use std::collections::VecDeque;
use std::time::Duration;

use crate::client::moment::Moment;
use crate::client::worker_protocol::{AttemptState, WaitingAttempt, WorkerProtocol};
use crate::types::AHEAD_MAX;

/// A job that was assigned ahead is returned if it has no slot after this time.
pub(super) const HOLD: Duration = Duration::from_millis(50);

/// A quick attempt takes less than this. A worker also holds no more than it finishes in this time.
const QUICK: Duration = Duration::from_millis(20);

/// A worker asks only after this many quick attempts in a row.
const STREAK_MIN: usize = 32;

/// How long a worker does not ask after it has returned jobs.
const PAUSE: Duration = Duration::from_secs(1);

/// How fast a worker finishes attempts, and how fast the cluster responds.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// When the latest attempts finished, back to the last slow one. At most [`AHEAD_MAX`].
    finished: VecDeque<Moment>,
    report_sent_at: Moment,
    round_trip: Duration,
    paused_until: Moment,
}

impl Pace {
    pub(super) fn on_finished(&mut self, started_at: Moment, now: Moment) {
        if now.since(started_at) >= QUICK {
            return self.finished.clear();
        }
        if self.finished.len() == AHEAD_MAX as usize {
            self.finished.pop_front();
        }
        self.finished.push_back(now);
    }

    /// Returns how many jobs to ask for: those that have finished in the last two round trips. One
    /// round trip's jobs are being reported while the next one's run.
    pub(super) fn on_report_sent(&mut self, now: Moment) -> u32 {
        self.report_sent_at = now;
        if self.finished.len() < STREAK_MIN || now < self.paused_until {
            return 0;
        }
        let since = now.saturating_sub((2 * self.round_trip).min(QUICK));
        let recent = self.finished.len() - self.finished.partition_point(|at| *at < since);
        u32::try_from(recent).unwrap_or(AHEAD_MAX)
    }

    pub(super) fn on_report_response(&mut self, now: Moment) {
        // The clock counts whole milliseconds.
        self.round_trip = now.since(self.report_sent_at).max(Duration::from_millis(1));
    }
}

impl WaitingAttempt {
    pub(super) fn is_ahead(&self) -> bool {
        self.assignment.details.ahead
    }
}

impl WorkerProtocol {
    /// Returns all jobs that wait ahead, once the oldest is overdue.
    pub(super) fn return_overdue_jobs_ahead(&mut self, now: Moment) {
        let oldest = self.session.waiting.iter().find(|it| it.is_ahead());
        if oldest.and_then(|it| it.returns_at).is_none_or(|at| now < at) {
            return;
        }
        self.pace.paused_until = now.after(PAUSE);
        for waiting in std::mem::take(&mut self.session.waiting) {
            if waiting.is_ahead() {
                let attempt = AttemptState::new(&waiting.assignment, self.incarnation);
                let why = "its worker had no free slot";
                self.report_unstarted(waiting.assignment.fence, &attempt, why);
            } else {
                self.session.waiting.push_back(waiting);
            }
        }
    }

    /// Counts the waiting jobs for which the leader has seen a free slot.
    pub(super) fn jobs_waiting_with_slots(&self) -> usize {
        self.session.waiting.iter().filter(|it| !it.is_ahead()).count()
    }
}

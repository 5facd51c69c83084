//! Limits progress reports to one per job per second.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::client::moment::Moment;
use crate::jobs::change::Said;
use crate::jobs::intake::ProgressReport;
use crate::types::{Fence, JobId};

/// Minimum interval between reports for one job. Only the latest update is sent.
pub(crate) const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of progress reports in flight per worker.
const IN_FLIGHT_MAX: usize = 64;

#[derive(Clone, Debug)]
struct JobProgress {
    job: JobId,
    /// The update to send next.
    newest: Option<(u8, String)>,
    /// The update in flight.
    in_flight: Option<(u8, String)>,
    due: Moment,
}

/// The progress of a worker's jobs, with at most one entry per running job.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProgressThrottle {
    jobs: BTreeMap<Fence, JobProgress>,
}

impl ProgressThrottle {
    pub(crate) fn queue_progress(
        &mut self,
        job: JobId,
        fence: Fence,
        progress: (u8, String),
        now: Moment,
    ) {
        let note = self.jobs.entry(fence).or_insert(JobProgress {
            job,
            newest: None,
            in_flight: None,
            due: now,
        });
        note.newest = Some(progress);
    }

    /// Returns the reports to send now, and marks them as in flight.
    pub(crate) fn take_ready_reports(&mut self, now: Moment) -> Vec<ProgressReport> {
        let free = IN_FLIGHT_MAX.saturating_sub(self.in_flight_count());
        let due =
            self.jobs.iter_mut().filter(|(_, note)| note.has_sendable_update() && note.due <= now);
        due.take(free).filter_map(|(fence, note)| note.take_report(*fence, now)).collect()
    }

    /// Removes a finished job. Returns its unsent update, even if another one is in flight.
    pub(crate) fn take_final_update(
        &mut self,
        fence: Fence,
        now: Moment,
    ) -> Option<ProgressReport> {
        self.jobs.remove(&fence)?.take_report(fence, now)
    }

    /// Removes a finished job. Returns its last update, unless the cluster has confirmed it.
    pub(crate) fn take_unconfirmed_update(&mut self, fence: Fence) -> Option<Said> {
        let updates = self.jobs.remove(&fence)?;
        updates.newest.or(updates.in_flight).map(|(percent, note)| Said { percent, note })
    }

    /// Handles a response. `again` requests a resend of the update, but a newer update takes
    /// precedence.
    pub(crate) fn on_response(&mut self, fence: Fence, again: bool) {
        let Some(note) = self.jobs.get_mut(&fence) else { return };
        let in_flight = note.in_flight.take();
        if again && note.newest.is_none() {
            note.newest = in_flight;
        }
    }

    pub(crate) fn remove(&mut self, fence: Fence) {
        self.jobs.remove(&fence);
    }

    /// Returns when the next report is due.
    pub(crate) fn wake_at(&self) -> Option<Moment> {
        if self.in_flight_count() >= IN_FLIGHT_MAX {
            return None;
        }
        self.jobs.values().filter(|note| note.has_sendable_update()).map(|note| note.due).min()
    }

    fn in_flight_count(&self) -> usize {
        self.jobs.values().filter(|note| note.in_flight.is_some()).count()
    }
}

impl JobProgress {
    fn has_sendable_update(&self) -> bool {
        self.newest.is_some() && self.in_flight.is_none()
    }

    fn take_report(&mut self, fence: Fence, now: Moment) -> Option<ProgressReport> {
        let (percent, note) = self.newest.take()?;
        self.in_flight = Some((percent, note.clone()));
        self.due = now.after(PROGRESS_INTERVAL);
        Some(ProgressReport { job: self.job, fence, percent, note })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: JobId = JobId([1; 16]);

    fn percents(reports: &[ProgressReport]) -> Vec<u8> {
        reports.iter().map(|report| report.percent).collect()
    }

    #[test]
    fn only_the_latest_progress_is_sent_each_second() {
        let mut notes = ProgressThrottle::default();
        let mut sent = Vec::new();
        for now in 0..3500 {
            notes.queue_progress(
                JOB,
                Fence(1),
                (u8::try_from(now / 40).unwrap(), String::new()),
                Moment(now),
            );
            let due = notes.take_ready_reports(Moment(now));
            if !due.is_empty() {
                notes.on_response(Fence(1), false);
            }
            sent.extend(percents(&due));
        }
        assert_eq!(sent, [0, 25, 50, 75]);
    }

    #[test]
    fn progress_waits_for_a_response_and_is_resent_if_lost() {
        let mut notes = ProgressThrottle::default();
        let queue_progress = |notes: &mut ProgressThrottle, percent| {
            notes.queue_progress(JOB, Fence(1), (percent, String::new()), Moment(0));
        };
        queue_progress(&mut notes, 1);
        assert_eq!(percents(&notes.take_ready_reports(Moment(0))), [1]);
        queue_progress(&mut notes, 2);
        assert!(notes.take_ready_reports(Moment(9000)).is_empty() && notes.wake_at().is_none());
        notes.on_response(Fence(1), true);
        assert_eq!(percents(&notes.take_ready_reports(Moment(9000))), [2], "the newer one");
        notes.on_response(Fence(1), true);
        assert_eq!(percents(&notes.take_ready_reports(Moment(99_000))), [2], "once more");
        queue_progress(&mut notes, 100);
        let last = notes.take_final_update(Fence(1), Moment(99_000));
        assert_eq!(last.map(|it| it.percent), Some(100), "the last one cannot wait");
        assert!(notes.wake_at().is_none());
    }

    #[test]
    fn throttled_progress_is_flushed_once_when_the_attempt_ends() {
        let mut notes = ProgressThrottle::default();
        notes.queue_progress(JOB, Fence(1), (40, String::new()), Moment(0));
        assert_eq!(percents(&notes.take_ready_reports(Moment(0))), [40]);
        notes.on_response(Fence(1), false);
        notes.queue_progress(JOB, Fence(1), (100, "done".into()), Moment(5));
        assert!(notes.take_ready_reports(Moment(5)).is_empty());
        assert_eq!(notes.take_final_update(Fence(1), Moment(6)).map(|it| it.percent), Some(100));
        assert_eq!(notes.take_final_update(Fence(1), Moment(6)), None);
    }

    #[test]
    fn progress_updates_in_flight_are_bounded() {
        let mut notes = ProgressThrottle::default();
        for fence in 0..100 {
            notes.queue_progress(JOB, Fence(fence), (1, String::new()), Moment(0));
        }
        assert_eq!(notes.take_ready_reports(Moment(0)).len(), IN_FLIGHT_MAX);
        assert_eq!((notes.take_ready_reports(Moment(0)).len(), notes.wake_at()), (0, None));
        notes.on_response(Fence(0), false);
        assert_eq!(notes.take_ready_reports(Moment(0)).len(), 1);
    }
}

//! Applies worker intake changes and progress reports.

use crate::jobs::change::{Change, Said, What};
use crate::jobs::command::{UpdateOutcome, WorkerOutcome};
use crate::jobs::intake::{Intake, NOTE_BYTES_MAX, PERCENT_MAX, Progress, ProgressReport};
use crate::jobs::job::Status;
use crate::jobs::next_step::AttemptReport;
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::job::truncate;
use crate::queue::machine::Machine;
use crate::types::{Fence, JobId, WorkerId};

impl Machine {
    /// A departed worker cannot be drained, but it can be set to quiet for its next start.
    pub(in crate::queue) fn set_worker_intake(
        &mut self,
        worker: &WorkerId,
        intake: Intake,
    ) -> WorkerOutcome {
        let Some(worker) = self.registry.get(worker).cloned() else {
            return WorkerOutcome::NotFound;
        };
        if intake == Intake::Drain && worker.state != WorkerState::Live {
            return WorkerOutcome::Gone;
        }
        let running = u32::try_from(worker.running.len()).unwrap_or(u32::MAX);
        if worker.intake != intake {
            self.registry.put(Worker { intake, ..(*worker).clone() });
            let (worker, intake) = (Some(worker.id.clone()), Some(intake));
            self.record_change(Change { worker, intake, ..Change::new(What::WorkerChanged) });
        }
        WorkerOutcome::Changed { running }
    }

    /// Records the running attempt's progress, clamping values that are out of range.
    pub(in crate::queue) fn apply_progress(&mut self, report: &ProgressReport) -> UpdateOutcome {
        if let Some(rejection) = self.rejection_unless_running(report.job, report.fence) {
            return rejection;
        }
        let progress = Progress {
            percent: report.percent.min(PERCENT_MAX),
            note: truncate(&report.note, NOTE_BYTES_MAX).into(),
            at_ms: self.applied_wall_time(),
        };
        let reported = Said { percent: progress.percent, note: progress.note.clone() };
        self.change_job(report.job, |job| {
            job.with_extra(|extra| extra.progress = Some(Box::new(progress)));
        });
        self.record_progress(report.job, reported);
        UpdateOutcome::Applied
    }

    /// Records the progress in a report, unless it has already arrived in a request of its own.
    pub(in crate::queue) fn apply_last_progress(&mut self, report: &AttemptReport) {
        let Some(Said { percent, note }) = report.progress.as_deref() else { return };
        let (job, fence) = (report.update.job, report.update.fence);
        let stored = self.jobs.get(&job).and_then(|job| job.extra.as_ref()?.progress.as_ref());
        if stored.is_none_or(|it| (it.percent, &it.note) != (*percent, note)) {
            self.apply_progress(&ProgressReport {
                job,
                fence,
                percent: *percent,
                note: note.clone(),
            });
        }
    }

    /// Returns the error for a request whose attempt is not running.
    pub(in crate::queue) fn rejection_unless_running(
        &self,
        id: JobId,
        fence: Fence,
    ) -> Option<UpdateOutcome> {
        let Some(job) = self.jobs.get(&id) else { return Some(UpdateOutcome::NotFound) };
        let is_stale = job.status != Status::Running || job.fence() != Some(fence);
        is_stale.then(|| UpdateOutcome::StaleFence {
            status: job.status,
            fence: job.fence(),
            worker: job.worker().cloned(),
        })
    }
}

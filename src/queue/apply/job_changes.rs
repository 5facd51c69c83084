//! Derives a change event by comparing a job before and after a change.

use crate::jobs::change::{CHANGE_ERROR_BYTES_MAX, Change, What};
use crate::jobs::job::Status;
use crate::queue::job::{Job, truncate};

/// The part of a job's earlier state that the comparison needs.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) struct PriorState {
    status: Status,
    attempt: u32,
    was_held: bool,
}

impl PriorState {
    pub(in crate::queue) fn from_job(job: &Job) -> Self {
        Self { status: job.status, attempt: job.attempt, was_held: job.is_held() }
    }

    /// Compares this earlier state with `job`, and returns any user-visible change.
    pub(in crate::queue) fn change_event(self, job: &Job) -> Option<Change> {
        let what = match (self.status, job.status) {
            (Status::Pending, Status::Pending) if self.was_held && !job.is_held() => What::Due,
            (Status::Pending, Status::Running) => What::Assigned,
            (Status::Running, Status::Pending) if job.attempt > self.attempt => What::Retrying,
            (Status::Running, Status::Pending) => What::Released,
            (Status::Completed | Status::Failed | Status::Cancelled, Status::Pending) => {
                What::Revived
            }
            (Status::Pending | Status::Running | Status::Cancelled, Status::Completed) => {
                What::Completed
            }
            (Status::Pending | Status::Running, Status::Failed) => What::Failed,
            (Status::Pending | Status::Running, Status::Cancelled) => What::Cancelled,
            (_, Status::Pending | Status::Running)
            | (
                Status::Completed | Status::Failed | Status::Cancelled,
                Status::Completed | Status::Failed | Status::Cancelled,
            ) => return None,
        };
        let mut change = job_change(what, job);
        change.attempt = Some(if what == What::Retrying { self.attempt } else { job.attempt });
        let ran = self.status == Status::Running || job.status == Status::Running;
        if let Some(run) = job.run.as_ref().filter(|_| ran) {
            change.worker = Some(run.worker.clone());
            change.fence = Some(run.fence);
        }
        let error = |text: &str| Some(Box::from(truncate(text, CHANGE_ERROR_BYTES_MAX)));
        if let Some(ending) = &job.ending {
            change.exit_code = ending.exit_code;
            change.error = ending.error.as_deref().and_then(error);
        } else if what == What::Retrying
            && (!job.is_suspended() || job.is_retrying_beside_wait())
            && let Some(past) = job.extra.as_ref().and_then(|extra| extra.past.back())
        {
            change.exit_code = past.exit_code;
            change.error = error(&past.error);
        }
        Some(change)
    }
}

/// Creates a change with a job's common fields.
pub(in crate::queue) fn job_change(what: What, job: &Job) -> Change {
    Change {
        job: Some(job.id),
        queue: Some(job.queue.clone()),
        held_ms: job.held_ms().filter(|_| job.status == Status::Pending),
        ..Change::new(what)
    }
}

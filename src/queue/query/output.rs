//! What a reader of a job's output needs to know of the job and its attempts.

use crate::jobs::job::{JobView, Status};
use crate::phrases::UNSTARTED;
use crate::queue::job::Kind;
use crate::queue::machine::Machine;
use crate::types::{Fence, Index, JobId, WorkerId};

/// A job, as far as it concerns its output.
#[derive(Debug)]
pub(crate) struct OutputState {
    /// The job with its stored output, and without its body.
    pub(crate) job: JobView,
    pub(crate) index: Index,
    pub(crate) is_command: bool,
    /// The latest attempts that the job has outlived, in no order.
    pub(crate) ended: Vec<EndedAttempt>,
    /// The job is pending, but its last attempt has yet to stop and report its output.
    pub(crate) is_stopping: bool,
    /// The last attempt has ended, and its output is not stored.
    pub(crate) is_output_lost: bool,
}

/// An attempt that failed, was released, or ended in a wait.
#[derive(Debug)]
pub(crate) struct EndedAttempt {
    pub(crate) fence: Fence,
    pub(crate) number: u32,
    pub(crate) worker: WorkerId,
    /// Unset if the worker returned the job without starting it.
    pub(crate) has_run: bool,
}

impl OutputState {
    pub(crate) fn ended_attempt(&self, fence: Fence) -> Option<&EndedAttempt> {
        self.ended.iter().find(|attempt| attempt.fence == fence)
    }

    /// Returns whether an attempt has run after `first` and before `last`.
    pub(crate) fn has_attempt_between(&self, first: Fence, last: Fence) -> bool {
        self.ended.iter().any(|it| it.has_run && first < it.fence && it.fence < last)
    }
}

impl Machine {
    /// Returns `None` if the job does not exist, or its output is unreadable. May block on a disk
    /// read. An idle reader must hold no output, so that of the attempt `read` is left out.
    pub(crate) fn output_state(&self, id: JobId, read: Option<Fence>) -> Option<OutputState> {
        let job = self.jobs.get(&id)?;
        let past = || job.extra.iter().flat_map(|extra| &extra.past);
        let failed = past().filter_map(|past| {
            let (worker, has_run) = (past.worker.clone()?, !UNSTARTED.occurs_in(&past.error));
            Some(EndedAttempt { fence: past.fence, number: past.attempt, worker, has_run })
        });
        let waited = job.signals().into_iter().flat_map(|it| it.latest.attempts.iter().cloned());
        let waited = waited
            .filter(|(fence, ..)| Some(*fence) != job.fence() || job.status != Status::Running)
            .map(|(fence, number, worker)| EndedAttempt { fence, number, worker, has_run: true });
        let is_unreported = match &job.ending {
            Some(ending) => !ending.reported && job.fence().is_some(),
            None => past().any(|past| Some(past.fence) == job.fence() && !past.reported),
        };
        let view = match job.status == Status::Pending && read == job.fence() {
            true => job.view_here(false),
            false => job.add_output_to_view(job.view_here(false))?,
        };
        Some(OutputState {
            index: self.applied,
            is_command: job.kind == Kind::Command,
            ended: failed.chain(waited).collect(),
            is_stopping: job.status == Status::Pending
                && self.stopping.get(id).is_some_and(|it| Some(it.fence) == job.fence()),
            is_output_lost: is_unreported && view.output.is_empty(),
            job: view,
        })
    }
}

//! The jobs and attempts that an entry ended, for statistics. They are recorded as they end,
//! because the same entry may purge them. The records are in neither images nor digests.

use crate::jobs::change::{Change, What};
use crate::jobs::metadata::Metadata;
use crate::queue::calendar::Calendar;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::types::{JobId, Millis, QueueName};

/// A job that finished, or an attempt that will be retried.
#[derive(Clone, Debug)]
pub(crate) struct FinishEvent {
    pub(crate) job: JobId,
    pub(crate) queue: QueueName,
    pub(crate) meta: Metadata,
    /// `Completed`, `Failed`, `Cancelled` or `Retrying`.
    pub(crate) what: What,
    /// The log time since the assignment, if the job was running.
    pub(crate) duration_ms: Option<u64>,
    /// See [`Job::ended_waiting_for_inputs`].
    pub(crate) was_waiting: bool,
}

impl FinishEvent {
    /// Returns what a change of `job` ended, if anything. Of an array, only the elements count.
    pub(in crate::queue) fn from_change(
        change: &Change,
        job: &Job,
        calendar: &Calendar,
        now: Millis,
    ) -> Option<Self> {
        let is_end = job.status.is_final() || change.what == What::Retrying;
        (is_end && !job.is_array()).then(|| {
            let run = job.run.as_ref().filter(|_| change.fence.is_some());
            Self {
                job: job.id,
                queue: job.queue.clone(),
                meta: job.options().meta.clone(),
                what: change.what,
                duration_ms: run.map(|run| now.since(calendar.attempt_start_log_time(run))),
                was_waiting: job.ended_waiting_for_inputs(),
            }
        })
    }

    /// Returns the job's task, which is empty if it has none.
    pub(crate) fn task_name(&self) -> &str {
        self.meta.get("task").unwrap_or_default()
    }
}

impl Machine {
    /// Removes the records of the last command, so that clones of the machine do not copy them.
    /// Omits attempts that asked for a free retry, which neither completed nor failed.
    pub(crate) fn drain_finish_events(&mut self) -> impl Iterator<Item = FinishEvent> {
        let postponed = &self.postponed.0;
        let all = self.ended_work.0.drain(..);
        all.filter(move |it| it.what != What::Retrying || !postponed.contains(&it.job))
    }
}

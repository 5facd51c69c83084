//! Records an entry's changes for watchers.

use crate::jobs::change::{CHANGE_ERROR_BYTES_MAX, Change, OfCron, Said, What};
use crate::queue::apply::job_changes::job_change;
use crate::queue::index::crons::Cron;
use crate::queue::job::{Job, truncate};
use crate::queue::machine::Machine;
use crate::types::{JobId, Millis};

impl Machine {
    pub(in crate::queue) fn record_change(&mut self, change: Change) {
        self.changes.push(change);
    }

    pub(in crate::queue) fn record_submitted(&mut self, job: &Job) {
        let priority = Some(job.options().priority);
        self.record_change(Change { priority, ..job_change(What::Submitted, job) });
    }

    pub(in crate::queue) fn record_progress(&mut self, id: JobId, report: Said) {
        let Some(job) = self.jobs.get(&id) else { return };
        let change = Change {
            attempt: Some(job.attempt),
            worker: job.worker().cloned(),
            fence: job.fence(),
            progress: Some(Box::new(report)),
            ..job_change(What::Progress, job)
        };
        self.record_change(change);
    }

    pub(in crate::queue) fn record_cron_change(
        &mut self,
        what: What,
        cron: &Cron,
        slot_ms: Option<Millis>,
    ) {
        let of_cron = OfCron { name: cron.new.name.clone(), slot_ms, next_ms: cron.next_ms };
        let (queue, cron) = (Some(cron.new.queue.clone()), Some(Box::new(of_cron)));
        self.record_change(Change { queue, cron, ..Change::new(what) });
    }

    /// Records the outcome of a cron that fired or was triggered.
    pub(in crate::queue) fn record_cron_firing(
        &mut self,
        cron: &Cron,
        slot_ms: Option<Millis>,
        came_to: Result<JobId, &str>,
    ) {
        self.record_cron_change(What::CronFired, cron, slot_ms);
        if let Some(change) = self.changes.last_mut() {
            match came_to {
                Ok(job) => change.job = Some(job),
                Err(why) => change.error = Some(truncate(why, CHANGE_ERROR_BYTES_MAX).into()),
            }
        }
    }

    pub(in crate::queue) fn record_purged(&mut self, job: &Job) {
        self.record_change(job_change(What::Forgotten, job));
    }
}

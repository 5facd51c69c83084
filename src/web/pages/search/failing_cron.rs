//! Finds out whether a cron's most recently finished job failed.

use crate::jobs::job::Status;
use crate::queue::index::crons::Cron;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::types::Millis;
use crate::web::pages::search::failure;
use crate::web::pages::widgets::display::number;

/// The failure of a cron. It lasts until another job of the cron has finished.
pub(crate) struct CronFailure<'a> {
    /// `None` if the job has been purged.
    pub(crate) job: Option<&'a Job>,
    pub(crate) finished: Millis,
    /// The number of consecutive failures.
    pub(crate) count: u64,
}

impl<'a> CronFailure<'a> {
    pub(crate) fn from_last_run_if_failed(machine: &'a Machine, cron: &Cron) -> Option<Self> {
        let job = |id| machine.job(id).map(|job| &**job);
        let Some(last) = cron.lost.last_outcome else {
            // Outcomes are recorded only from level 7 on.
            let job = job(cron.last_job?).filter(|job| job.status == Status::Failed)?;
            return Some(Self { job: Some(job), finished: failure::finished_at(job), count: 1 });
        };
        let failing = Self { job: job(last.job), finished: last.finished_ms, count: last.failures };
        (last.status == Status::Failed).then_some(failing)
    }

    pub(crate) fn headline(&self) -> String {
        match self.count {
            0 | 1 => "The last run failed".into(),
            count => format!("The last {} runs failed", number(count)),
        }
    }

    pub(crate) fn error_summary(&self) -> Option<String> {
        failure::error_summary(self.job?)
    }
}

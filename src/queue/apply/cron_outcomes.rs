//! Records how the jobs of crons end, and submits a cron's failure command.

use std::sync::Arc;

use bytes::Bytes;

use crate::jobs::command::{Event, SubmitOutcome};
use crate::jobs::command_setup::Setup;
use crate::jobs::cron::{CronOrigin, CronOutcome};
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::job::{Body, NewJob, Status};
use crate::jobs::options::{Options, PRIORITY_MAX};
use crate::queue::apply::entry_jobs::EntryJobs;
use crate::queue::digest::Fold;
use crate::queue::index::crons::Cron;
use crate::queue::job::{Ending, Job};
use crate::queue::machine::Machine;
use crate::types::{JobId, Level, Millis};

/// The timeout of a failure command. Without it, a hanging command would take one more slot with
/// each failure.
const ON_FAILURE_TIMEOUT_MS: u64 = 600_000;

impl Machine {
    /// Submits a cron's job for a slot, or for the time of a trigger.
    pub(super) fn submit_for_cron(
        &mut self,
        cron: &Cron,
        id: JobId,
        slot_ms: Millis,
        events: &mut Vec<Event>,
    ) -> SubmitOutcome {
        let mut job = cron.job(id);
        if self.level >= Level::RESULTS {
            let options = Arc::make_mut(job.options.get_or_insert_default());
            let origin = CronOrigin { name: cron.new.name.clone(), slot_ms, failed_job: None };
            (options.cron, options.on_failure) = (Some(Arc::new(origin)), None);
        }
        self.submit_valid(&job, &EntryJobs::new(&[]), events)
    }

    /// Records the outcomes of the cron jobs that this entry finished.
    pub(in crate::queue) fn record_cron_outcomes(&mut self, events: &mut Vec<Event>) {
        for id in std::mem::take(&mut self.ended_cron_jobs) {
            let Some(job) = self.jobs.get(&id).map(Arc::clone) else { continue };
            let (Some(origin), Some(ending)) = (&job.options().cron, &job.ending) else { continue };
            // A cron that is newer than the job only reuses the name.
            let cron = self.crons.get(&origin.name).filter(|it| it.created_ms <= job.created_ms);
            let Some(cron) = cron.filter(|_| origin.failed_job.is_none()) else { continue };
            let mut cron = Cron::clone(cron);
            let before = cron.lost.last_outcome.map_or(0, |outcome| outcome.failures);
            cron.lost.last_outcome = Some(CronOutcome {
                job: id,
                status: job.status,
                finished_ms: ending.finished_ms,
                failures: match job.status {
                    Status::Failed => before.saturating_add(1),
                    Status::Completed => 0,
                    Status::Pending | Status::Running | Status::Cancelled => before,
                },
                exit_code: ending.exit_code,
            });
            if job.status == Status::Failed
                && let Some(new) = failure_job(&cron, &job, origin, ending)
                && self.submit_valid(&new, &EntryJobs::new(&[]), events) != SubmitOutcome::Created
            {
                let why = "its on-failure command was rejected: the queue is full or draining";
                cron.last_error = Some(why.into());
            }
            self.crons.put(cron);
        }
    }
}

/// Builds the job that runs a cron's failure command, if the cron has one.
fn failure_job(cron: &Cron, failed: &Job, origin: &CronOrigin, ending: &Ending) -> Option<NewJob> {
    let template = cron.new.options.as_deref()?;
    let command = template.on_failure.as_deref()?;
    let env = template.setup.as_ref().map(|setup| setup.env.clone()).unwrap_or_default();
    let stdin = Some(report(failed, origin, ending));
    let options = Options {
        priority: PRIORITY_MAX,
        ttl_ms: template.ttl_ms,
        timeout_ms: Some(ON_FAILURE_TIMEOUT_MS),
        // As a prerequisite, the failed job is retained for the command, which may read it.
        after: JobIds::new([failed.id]),
        after_failed: Some(AfterFailed::Run),
        meta: template.meta.clone(),
        cron: Some(Arc::new(CronOrigin { failed_job: Some(failed.id), ..origin.clone() })),
        setup: Setup { env, stdin, ..Setup::default() }.shared(),
        ..Options::default()
    };
    let hash = Fold::new(b'f').id(&failed.id.0).u64(ending.order).finish();
    Some(NewJob {
        id: JobId::new(ending.finished_ms, hash),
        queue: cron.new.queue.clone(),
        body: Body::Command(vec!["/bin/sh".into(), "-c".into(), command.clone()]),
        options: Some(Arc::new(options)),
    })
}

/// Builds the failure command's stdin: a summary, an empty line, and the failed job's output.
fn report(failed: &Job, origin: &CronOrigin, ending: &Ending) -> Bytes {
    let (id, error) = (failed.id, ending.error.as_deref().unwrap_or("no error was reported"));
    let mut text = format!("Job {id} of cron {} failed: {error}\n\n", origin.name).into_bytes();
    match failed.kept_output() {
        Some(_) => text.extend(format!("The output is large; see: raftq logs {id}\n").bytes()),
        None => text.extend(ending.output()),
    }
    text.into()
}

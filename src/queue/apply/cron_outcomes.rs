//! Records how the jobs of crons end, and submits a cron's failure command.

use std::sync::Arc;

use bytes::Bytes;

use crate::jobs::command::{Event, SubmitOutcome};
use crate::jobs::command_setup::Setup;
use crate::jobs::cron::{CronOrigin, CronOutcome};
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::job::{Body, NewJob, OUTPUT_BYTES_MAX, Status};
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

/// A cron's job that the current entry finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::queue) struct EndedCronJob {
    id: JobId,
    /// The reported output, if the job's ending may not have it. The state machine cannot read a
    /// stored output back from disk.
    output: Option<Bytes>,
}

impl EndedCronJob {
    pub(in crate::queue) fn new(id: JobId) -> Self {
        Self { id, output: None }
    }
}

impl Machine {
    /// Remembers the output of a report that has just finished a cron's job. Does nothing after any
    /// other report.
    pub(super) fn note_cron_output(&mut self, id: JobId, output: Bytes) {
        if let Some(ended) = self.ended_cron_jobs.last_mut().filter(|ended| ended.id == id) {
            ended.output = Some(output);
        }
    }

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
        for EndedCronJob { id, output } in std::mem::take(&mut self.ended_cron_jobs) {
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
            let output = output.as_deref().unwrap_or_else(|| ending.output());
            if job.status == Status::Failed
                && let Some(new) = failure_job(&cron, &job, origin, ending, output)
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
fn failure_job(
    cron: &Cron,
    failed: &Job,
    origin: &CronOrigin,
    ending: &Ending,
    output: &[u8],
) -> Option<NewJob> {
    let template = cron.new.options.as_deref()?;
    let command = template.on_failure.as_deref()?;
    let env = template.setup.as_ref().map(|setup| setup.env.clone()).unwrap_or_default();
    let stdin = Some(report(failed, origin, ending, output));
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

/// Builds the failure command's stdin: a summary, an empty line, and at most the last
/// [`OUTPUT_BYTES_MAX`] bytes of the failed job's output.
fn report(failed: &Job, origin: &CronOrigin, ending: &Ending, output: &[u8]) -> Bytes {
    let (id, error) = (failed.id, ending.error.as_deref().unwrap_or("no error was reported"));
    let mut text = format!("Job {id} of cron {} failed: {error}\n\n", origin.name).into_bytes();
    let mut omitted = output.len().saturating_sub(OUTPUT_BYTES_MAX);
    if omitted > 0 {
        // Skip the rest of a UTF-8 character that was split.
        let is_continuation = |byte: &&u8| **byte & 0xc0 == 0x80;
        omitted += output.iter().skip(omitted).take(3).take_while(is_continuation).count();
        let notice =
            format!("[raftq: the first {omitted} bytes are left out; see: raftq logs {id}]\n");
        text.extend(notice.bytes());
    } else if ending.output_cut {
        text.extend(b"[raftq: only a part of the output was kept]\n");
    }
    text.extend(output.get(omitted..).unwrap_or_default());
    text.into()
}

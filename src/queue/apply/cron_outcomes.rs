//! Records how the jobs of crons end, detects stalled crons, and submits a cron's failure command.

use std::sync::Arc;

use bytes::Bytes;

use crate::jobs::command::{Event, Fired, SubmitOutcome};
use crate::jobs::cron::health::{AwaitedRun, ON_FAILURE_QUEUE};
use crate::jobs::cron::{CronOrigin, CronOutcome, CronView, ON_TIME_MS};
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::duration::format_ms;
use crate::jobs::job::{Body, NewJob, OUTPUT_BYTES_MAX, Status};
use crate::jobs::options::{Options, PRIORITY_MAX, Setup};
use crate::queue::apply::entry_jobs::EntryJobs;
use crate::queue::digest::Fold;
use crate::queue::index::crons::Cron;
use crate::queue::job::{Ending, Job};
use crate::queue::machine::Machine;
use crate::types::{JobId, Level, Millis, QueueName};

/// The timeout of a failure command. Without it, a hanging command would take one more slot with
/// each failure.
const ON_FAILURE_TIMEOUT_MS: u64 = 600_000;

/// Once a failure command has been pending for this long, later ones get the cron's TTL. They would
/// otherwise fill a cluster in which no node runs commands.
const ON_FAILURE_WAIT_MS_MAX: u64 = 3_600_000;

/// A cron has stalled if a slot fires this long after a slot since which no job has finished.
const STALL_MS: u64 = 3_600_000;

/// A cron has also stalled at this many lost slots in a row. An occasional overlap loses fewer.
const STALL_LOST_SLOTS: u64 = 3;

/// A failure or a stall, which the failure command reports.
struct Incident {
    /// The id for the command's job.
    id: JobId,
    origin: CronOrigin,
    after: JobIds,
    stdin: Bytes,
}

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
    /// Like [`Cron::view`], but also shows a failure command that has not started.
    pub(crate) fn cron_view(&self, cron: &Cron, with_body: bool) -> CronView {
        let mut view = cron.view(with_body);
        view.lost.health.command_pending_ms = self.failure_command_pending_since(cron);
        view
    }

    /// Returns when the cron's watched failure command was submitted, if it is still pending.
    fn failure_command_pending_since(&self, cron: &Cron) -> Option<Millis> {
        let job = self.jobs.get(&cron.lost.health.watched_command?)?;
        (job.status == Status::Pending).then_some(job.created_ms)
    }

    /// Remembers the output of a report that has just finished a cron's job. Does nothing after any
    /// other report.
    pub(super) fn set_output_of_ended_cron_job(&mut self, id: JobId, output: Bytes) {
        if let Some(ended) = self.ended_cron_jobs.last_mut().filter(|ended| ended.id == id) {
            ended.output = Some(output);
        }
    }

    /// Submits a cron's job for a slot, or for the time of a trigger.
    pub(super) fn submit_cron_job(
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
        self.submit_prevalidated(&job, &EntryJobs::new(&[]), events)
    }

    /// Records the outcomes of the cron jobs that this entry finished.
    pub(in crate::queue) fn record_cron_outcomes(&mut self, events: &mut Vec<Event>) {
        for EndedCronJob { id, output } in std::mem::take(&mut self.ended_cron_jobs) {
            let Some(job) = self.jobs.get(&id).map(Arc::clone) else { continue };
            let (Some(origin), Some(ending)) = (&job.options().cron, &job.ending) else { continue };
            // A cron that is newer than the job only reuses the name. A cron from the future was
            // added before the time was set back.
            let is_own = |at| at <= job.created_ms || at > self.applied_wall_time();
            let cron = self.crons.get(&origin.name).filter(|it| is_own(it.created_ms));
            let Some(mut cron) = cron.map(|cron| Cron::clone(cron)) else { continue };
            let has_health = self.level >= Level::RESILIENCE;
            if origin.failed_job.is_some() {
                if has_health && job.status != Status::Cancelled {
                    let last = &mut cron.lost.health.failure_command;
                    update_last_outcome(last, id, job.status, ending.finished_ms, ending.exit_code);
                    self.crons.put(cron);
                }
                continue;
            }
            let lost = &mut cron.lost;
            let earlier_success = lost.last_success_ms();
            update_last_outcome(
                &mut lost.last_outcome,
                id,
                job.status,
                ending.finished_ms,
                ending.exit_code,
            );
            if has_health {
                lost.health.last_success_ms = lost.last_success_ms().or(earlier_success);
                (lost.health.awaited, lost.health.lost_in_a_row) = (None, 0);
                if job.status == Status::Completed {
                    lost.health.usual_ms = ending.finished_ms.since(job.created_ms);
                }
            }
            if job.status == Status::Failed {
                let output = output.as_deref().unwrap_or_else(|| ending.output());
                let hash = Fold::new(b'f').id(&id.0).u64(ending.order).finish();
                let incident = || Incident {
                    id: JobId::new(ending.finished_ms, hash),
                    origin: CronOrigin { failed_job: Some(id), ..CronOrigin::clone(origin) },
                    // As a prerequisite, the failed job is retained for the command to read.
                    after: JobIds::new([id]),
                    stdin: build_failure_command_stdin(&job, origin, ending, output),
                };
                self.submit_failure_command(&mut cron, incident, events);
            }
            self.crons.put(cron);
        }
    }

    /// Updates a cron's health after a slot, and runs the failure command once per stall.
    pub(super) fn detect_and_report_cron_stall(
        &mut self,
        cron: &mut Cron,
        slot: Millis,
        fired: Fired,
        events: &mut Vec<Event>,
    ) {
        let options = cron.new.options.as_deref().unwrap_or(Options::NONE);
        let is_refused = fired == Fired::Refused;
        let holder = self.unique_key_holder_for(&cron.new.queue, options).filter(|_| is_refused);
        // With `unique_for_ms`, a completed job is meant to suppress the following slots.
        if holder.is_some_and(|id| self.status_of(id).is_none_or(|it| it == Status::Completed)) {
            return;
        }
        let job = holder.unwrap_or_else(|| cron.job_id(slot));
        let health = &mut cron.lost.health;
        if !matches!(fired, Fired::Submitted(_)) {
            health.lost_in_a_row = health.lost_in_a_row.saturating_add(1);
        } else if health.lost_in_a_row > 0 {
            (health.awaited, health.lost_in_a_row) = (None, 0);
        }
        if fired == Fired::Skipped {
            return;
        }
        // The slot's own time makes an hourly cron independent of jitter.
        let at = if self.applied_wall_time().since(slot) < ON_TIME_MS {
            slot
        } else {
            self.applied_wall_time()
        };
        let awaited =
            health.awaited.get_or_insert(AwaitedRun { job, since_ms: at, is_stalled: false });
        let waited_ms = at.since(awaited.since_ms);
        let is_overdue = waited_ms >= STALL_MS.saturating_add(options.delay_ms.unwrap_or(0));
        // A job may regularly span several slots, and a timeout or a wait ends by itself.
        let awaited_job = self.jobs.get(&awaited.job);
        let is_expected = waited_ms < health.usual_ms.saturating_mul(2)
            || awaited_job.is_some_and(|it| {
                it.status == Status::Running && it.options().timeout_ms.is_some()
                    || it.awaited_signal_or_sleep().is_some()
            });
        if awaited.is_stalled
            || is_expected
            || !(is_overdue || health.lost_in_a_row >= STALL_LOST_SLOTS)
        {
            return;
        }
        awaited.is_stalled = true;
        let (job, name) = (awaited.job, cron.new.name.clone());
        let cause = match cron.last_error.as_deref() {
            Some(error) => format!("Its last slot was refused: {error}"),
            None => format!("Job {job} has not finished; see: raftq why {job}"),
        };
        let waited = format_ms(waited_ms - waited_ms % 1000);
        let text =
            format!("Cron {name} has stalled: no job has finished for {waited}\n\n{cause}\n");
        let incident = Incident {
            id: JobId::new(
                self.applied_wall_time(),
                Fold::new(b's').id(&cron.job_id(slot).0).finish(),
            ),
            origin: CronOrigin { name, slot_ms: slot, failed_job: Some(job) },
            after: JobIds::default(),
            stdin: text.into(),
        };
        self.submit_failure_command(cron, || incident, events);
    }

    /// Submits a cron's failure command, if it has one.
    fn submit_failure_command(
        &mut self,
        cron: &mut Cron,
        incident: impl FnOnce() -> Incident,
        events: &mut Vec<Event>,
    ) {
        let Some(template) = cron.new.options.as_deref() else { return };
        let Some(command) = template.on_failure.as_deref() else { return };
        let Incident { id, origin, after, stdin } = incident();
        let has_health = self.level >= Level::RESILIENCE;
        let waited_ms =
            self.failure_command_pending_since(cron).map(|at| self.applied_wall_time().since(at));
        let health = &mut cron.lost.health;
        let may_expire = !has_health || waited_ms.is_some_and(|ms| ms >= ON_FAILURE_WAIT_MS_MAX);
        let env = template.setup.as_ref().map(|setup| setup.env.clone()).unwrap_or_default();
        let options = Options {
            priority: PRIORITY_MAX,
            ttl_ms: template.ttl_ms.filter(|_| may_expire),
            timeout_ms: Some(ON_FAILURE_TIMEOUT_MS),
            after_failed: (!after.is_empty()).then_some(AfterFailed::Run),
            after,
            meta: template.meta.clone(),
            cron: Some(Arc::new(origin)),
            setup: Setup { env, stdin: Some(stdin), ..Setup::default() }.shared(),
            ..Options::default()
        };
        let new = NewJob {
            id,
            queue: self.failure_command_queue(&cron.new.queue),
            body: Body::Command(vec!["/bin/sh".into(), "-c".into(), command.clone()]),
            options: Some(Arc::new(options)),
        };
        if self.submit_prevalidated(&new, &EntryJobs::new(&[]), events) != SubmitOutcome::Created {
            let why = "its on-failure command was rejected: the queue is full or draining";
            cron.last_error = Some(why.into());
            if has_health {
                update_last_outcome(
                    &mut health.failure_command,
                    id,
                    Status::Failed,
                    self.applied_wall_time(),
                    None,
                );
            }
        } else if has_health && waited_ms.is_none() {
            health.watched_command = Some(id);
        }
    }

    /// The rule that made a cron's job expire must not block the report too. A pause does delay it,
    /// because an operator pauses a queue so that nothing of it starts.
    fn failure_command_queue(&self, own: &QueueName) -> QueueName {
        let may_block = self.rules(own).is_some_and(|rules| {
            let is_limited = rules.limit.is_some() || rules.rate.is_some();
            rules.draining_ms.is_some() || is_limited && rules.paused_ms.is_none()
        });
        match may_block && self.level >= Level::RESILIENCE {
            true => QueueName::new(ON_FAILURE_QUEUE).expect("the constant is a valid name"),
            false => own.clone(),
        }
    }
}

/// Replaces the last outcome, and counts consecutive failures.
fn update_last_outcome(
    last: &mut Option<CronOutcome>,
    job: JobId,
    status: Status,
    finished_ms: Millis,
    exit_code: Option<i32>,
) {
    let before = last.map_or(0, |outcome| outcome.failures);
    let failures = match status {
        Status::Failed => before.saturating_add(1),
        Status::Completed => 0,
        Status::Pending | Status::Running | Status::Cancelled => before,
    };
    *last = Some(CronOutcome { job, status, finished_ms, failures, exit_code });
}

/// Builds the failure command's stdin: a summary, an empty line, and at most the last
/// [`OUTPUT_BYTES_MAX`] bytes of the failed job's output.
fn build_failure_command_stdin(
    failed: &Job,
    origin: &CronOrigin,
    ending: &Ending,
    output: &[u8],
) -> Bytes {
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

//! Collects the submits, reports and checkpoints of one turn into shared log entries.

use crate::jobs::checkpoints::CheckpointWrite;
use crate::jobs::command::{Command, StatusUpdate};
use crate::jobs::job::{Body, NewJob, OUTPUT_BYTES_MAX};
use crate::jobs::next_step::AttemptReport;
use crate::jobs::output_limit::KEEP_OUTPUT_BYTES_MAX;
use crate::replica::core::Replica;
use crate::replica::leader::refill::UnappliedEntries;
use crate::replica::waiters::{Report, Submit, Waits};
use crate::types::Ticks;
use crate::wire::message::{Refusal, Reply};

/// Maximum number of jobs or reports per entry. A request is never split, so the last request may
/// take the entry over this limit.
const ENTRY_ITEMS_MAX: usize = 128;

/// Maximum bytes per entry. The last request may take the entry over this limit too.
const ENTRY_BYTES_MAX: usize = 256 << 10;

#[derive(Debug)]
pub(super) struct ProposalBatches<W> {
    jobs: ProposalBatch<NewJob, Submit<W>>,
    updates: ProposalBatch<AttemptReport, Report<W>>,
    checkpoints: ProposalBatch<CheckpointWrite, Report<W>>,
}

impl<W> Default for ProposalBatches<W> {
    fn default() -> Self {
        Self {
            jobs: ProposalBatch::default(),
            updates: ProposalBatch::default(),
            checkpoints: ProposalBatch::default(),
        }
    }
}

impl<W> ProposalBatches<W> {
    pub(super) fn bytes(&self) -> usize {
        self.jobs.bytes + self.updates.bytes + self.checkpoints.bytes
    }
}

/// The items of a future entry, and the requests that supplied those items.
#[derive(Debug)]
struct ProposalBatch<T, R> {
    items: Vec<T>,
    bytes: usize,
    requests: Vec<R>,
    /// When the first request arrived.
    arrived: Option<Ticks>,
}

impl<T, R> Default for ProposalBatch<T, R> {
    fn default() -> Self {
        Self { items: Vec::new(), bytes: 0, requests: Vec::new(), arrived: None }
    }
}

impl<T, R> ProposalBatch<T, R> {
    fn add(&mut self, item: T, bytes: usize, arrived: Ticks) {
        self.items.push(item);
        self.bytes += bytes;
        self.arrived = Some(self.arrived.map_or(arrived, |first| first.min(arrived)));
    }

    fn is_full(&self) -> bool {
        self.items.len() >= ENTRY_ITEMS_MAX || self.bytes >= ENTRY_BYTES_MAX
    }
}

impl<W> Replica<W> {
    /// Adds the accepted jobs of one request to the next entry.
    pub(super) fn buffer_jobs(
        &mut self,
        request: Submit<W>,
        jobs: impl IntoIterator<Item = NewJob>,
        arrived: Ticks,
    ) {
        self.drafts.jobs.requests.push(request);
        for job in jobs {
            let bytes = estimate_job_bytes(&job);
            self.drafts.jobs.add(job, bytes, arrived);
        }
        if self.drafts.jobs.is_full() {
            self.propose_buffered_jobs();
        }
    }

    /// Adds reports to the next entry. None of them may say what happens next.
    pub(super) fn buffer_reports(
        &mut self,
        updates: Vec<AttemptReport>,
        waiter: W,
        arrived: Ticks,
    ) {
        if updates.is_empty() {
            self.respond(waiter, Reply::Updated(Vec::new()));
            return;
        }
        let Some(waiter) = self.reject_if_not_leader_or_timed_out(waiter, arrived) else { return };
        if let Some(refusal) = updates.iter().find_map(|it| self.oversized_output_error(&it.update))
        {
            return self.reject(waiter, refusal);
        }
        self.drafts.updates.requests.push(Report { waiter, count: updates.len() });
        for mut report in updates {
            let note_bytes = report.progress_note_bytes();
            let update = &mut report.update;
            if let Some(leader) = self.leader.as_mut().filter(|_| !update.verdict.completed) {
                leader.wait_errors.append_to_error(update);
            }
            let bytes = update.verdict.output.len()
                + update.verdict.layout.memory()
                + update.verdict.error.as_ref().map_or(0, String::len)
                + note_bytes
                + ITEM_OVERHEAD_BYTES;
            self.drafts.updates.add(report, bytes, arrived);
        }
        if self.drafts.updates.is_full() {
            self.propose_buffered_reports();
        }
    }

    /// Adds a checkpoint to the next entry.
    pub(super) fn buffer_checkpoint(&mut self, write: CheckpointWrite, waiter: W, arrived: Ticks) {
        let Some(waiter) = self.reject_if_not_leader_or_timed_out(waiter, arrived) else { return };
        let bytes = write.name.len() + write.value.len() + ITEM_OVERHEAD_BYTES;
        let refusal = write.validation_error().map(Refusal::invalid);
        if let Some(refusal) = refusal.or_else(|| self.checkpoint_disk_rejection(bytes)) {
            return self.reject(waiter, refusal);
        }
        self.drafts.checkpoints.requests.push(Report { waiter, count: 1 });
        self.drafts.checkpoints.add(write, bytes, arrived);
        if self.drafts.checkpoints.is_full() {
            self.propose_buffered_checkpoints();
        }
    }

    /// Rejects a report with more output than its job can keep. The state machine truncates up to
    /// [`OUTPUT_BYTES_MAX`] bytes instead, because older workers know no other limit.
    pub(super) fn oversized_output_error(&self, update: &StatusUpdate) -> Option<Refusal> {
        let len = update.verdict.output.len();
        if len <= OUTPUT_BYTES_MAX {
            return None;
        }
        let limit = match self.machine.job(update.job) {
            Some(job) => job.options().output_limit(),
            // The job was purged, or this leader has not applied its submit yet.
            None => KEEP_OUTPUT_BYTES_MAX,
        };
        (len > limit).then(|| {
            Refusal::invalid(format!(
                "the report of job {} has {len} bytes of output; at most {limit} are allowed: \
                 truncate the output and set `output_cut`",
                update.job
            ))
        })
    }

    /// Proposes this turn's drafts. Submits go last, because the others drain the queue and there
    /// may be room for only one entry. A checkpoint must precede its attempt's report.
    pub(super) fn propose_buffered(&mut self) {
        self.propose_buffered_reports();
        self.propose_buffered_jobs();
    }

    /// Proposes the drafts first and the command second. The requests of one connection thus start
    /// in order (see `wire-spec.md`).
    pub(super) fn flush_buffered_then_propose(
        &mut self,
        command: Command,
        arrived: Ticks,
        waits: Waits<W>,
    ) {
        self.propose_buffered();
        self.propose(command, arrived, waits);
    }

    fn propose_buffered_jobs(&mut self) {
        if let Some(arrived) = self.drafts.jobs.arrived {
            let draft = std::mem::take(&mut self.drafts.jobs);
            let pairs = self.preassign_new_jobs(&draft.items);
            let waits = Waits::Submits(draft.requests);
            if self.propose(Command::SubmitJob(draft.items), arrived, waits).is_some() {
                self.propose_preassignments(pairs);
            }
        }
    }

    fn propose_buffered_checkpoints(&mut self) {
        if let Some(arrived) = self.drafts.checkpoints.arrived {
            let draft = std::mem::take(&mut self.drafts.checkpoints);
            let waits = Waits::Reports(draft.requests);
            self.propose(Command::WriteCheckpoints(draft.items), arrived, waits);
        }
    }

    fn propose_buffered_reports(&mut self) {
        self.propose_buffered_checkpoints();
        if let Some(arrived) = self.drafts.updates.arrived {
            let draft = std::mem::take(&mut self.drafts.updates);
            let waits = Waits::Reports(draft.requests);
            let summaries = UnappliedEntries::summarize_for_scheduling(&draft.items);
            if let Some(index) = self.propose(command_for_reports(draft.items), arrived, waits)
                && let Some(leader) = &mut self.leader
            {
                leader.refills.add_reports(index, summaries);
            }
        }
    }
}

/// Returns the shortest command that can carry these reports.
fn command_for_reports(reports: Vec<AttemptReport>) -> Command {
    match <[AttemptReport; 1]>::try_from(reports) {
        Ok([only]) if only.is_status_only() => Command::UpdateJobStatus(only.update),
        Ok(one) => Command::BatchUpdateJobStatus(one.into()),
        Err(reports) => Command::BatchUpdateJobStatus(reports),
    }
}

const ITEM_OVERHEAD_BYTES: usize = 64;

fn estimate_job_bytes(job: &NewJob) -> usize {
    let words = match &job.body {
        Body::Command(words) => words.len(),
        Body::Payload(_) => 0,
    };
    let options = job.options.as_ref().map_or(0, |options| options.memory());
    job.body.len() + words + options + ITEM_OVERHEAD_BYTES
}

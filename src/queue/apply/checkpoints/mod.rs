//! Saves, claims and discards checkpoints, from [`Level::RESILIENCE`] on.

pub(crate) mod call_room;
mod calls;
mod cascades;
mod children;
mod failures;
mod repeats;
mod script_failures;
mod signals;
pub(super) mod stale_inputs;
mod waits;

use crate::jobs::checkpoints::limits::{checkpoint_quota_error, duplicate_name_error};
use crate::jobs::checkpoints::outcome::CheckpointOutcome;
use crate::jobs::checkpoints::{Checkpoint, CheckpointWrite, Operation, kind_mismatch_error};
use crate::jobs::job::Status;
use crate::queue::checkpoints::{Checkpoints, Record};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{JobId, Level};

/// Checkpoints may exceed the resident limit by this fraction of it. Submits cannot use that room,
/// so the jobs of a full queue can still save their steps and finish.
const HEADROOM_DIVISOR: u64 = 4;

impl Machine {
    pub(in crate::queue) fn write_checkpoint(
        &mut self,
        write: &CheckpointWrite,
    ) -> CheckpointOutcome {
        let Some(job) = self.jobs.get(&write.job) else {
            return CheckpointOutcome::NotRunning(None);
        };
        if self.rejection_unless_running(write.job, write.fence).is_some()
            && !is_planted(Bug::StaleAttemptSaves)
        {
            return CheckpointOutcome::NotRunning(Some(job.status));
        }
        // A sealed attempt may still save its running steps, but starts no other.
        if write.operation == Operation::ClaimStep
            && job.wait_that_ended_attempt(write.fence).is_some()
        {
            return CheckpointOutcome::NotRunning(Some(Status::Pending));
        }
        if let Some(fault) = write.validation_error() {
            return CheckpointOutcome::Invalid(fault);
        }
        let former = job.checkpoint_records().and_then(|it| it.get(&write.name));
        if let Some(conflict) = former.and_then(|former| checkpoint_conflict_error(former, write)) {
            return CheckpointOutcome::Conflict(conflict);
        }
        let mut listing = job.checkpoint_listing(Vec::new());
        match (write.operation, former) {
            (Operation::ClaimStep, _) => {
                listing.saves_failures = self.level >= Level::SAVED_FAILURES;
                // A caller that knows no failures must still find the result of a later round.
                listing.checkpoints.extend(former.map(|former| former.saved.clone()));
                let user = (write.fence, write.call);
                let claimed = former.map(|former| Record { user, ..former.clone() });
                match (self.claim_step_round(write), claimed) {
                    (Err(why), _) => return CheckpointOutcome::RetryFirst(why),
                    (Ok(Some(failure)), _) => listing.failures.push(failure),
                    (Ok(None), Some(record)) => {
                        self.change_job(write.job, |job| job.put_checkpoint(record));
                    }
                    (Ok(None), None) => {}
                }
            }
            (_, Some(former)) if has_same_version_and_value(former, write) => {
                listing.position = Some(former.position);
            }
            (Operation::SaveStep | Operation::SaveCursor, _) => {
                let is_progress = former.is_none_or(|former| former.saved.value != write.value);
                let record = match self.build_checkpoint_record(job, former, write) {
                    Ok(record) => record,
                    Err(rejection) => return rejection,
                };
                listing.position = Some(record.position);
                self.change_job(write.job, |job| {
                    job.put_checkpoint(record);
                    if is_progress {
                        job.record_progress();
                    }
                    if is_progress && write.operation == Operation::SaveCursor {
                        job.pass_failures_with_cursor(write.fence);
                    }
                });
            }
        }
        CheckpointOutcome::Applied(listing)
    }

    /// Builds the record that a save stores, unless it exceeds a limit.
    fn build_checkpoint_record(
        &self,
        job: &Job,
        former: Option<&Record>,
        write: &CheckpointWrite,
    ) -> Result<Record, CheckpointOutcome> {
        let (count, bytes) =
            job.checkpoint_records().map_or((0, 0), Checkpoints::count_and_value_bytes);
        let bytes = bytes + write.value.len() - former.map_or(0, |it| it.saved.value.len());
        if let Some(fault) =
            checkpoint_quota_error(&write.name, count + usize::from(former.is_none()), bytes)
        {
            return Err(CheckpointOutcome::Invalid(fault));
        }
        let saved = Checkpoint {
            name: write.name.to_string(),
            kind: write.operation.kind(),
            value: write.value.clone(),
            attempt: job.attempt,
            fence: write.fence,
            saved_ms: self.applied_wall_time(),
            duration_ms: write.duration_ms,
            version: write.version,
        };
        let position = former.map_or(count as u64, |former| former.position);
        let record = Record { saved, position, user: (write.fence, write.call) };
        let growth =
            record.accounted_bytes().saturating_sub(former.map_or(0, Record::accounted_bytes));
        if growth > 0 && self.exceeds_memory_headroom(growth) {
            return Err(CheckpointOutcome::Exhausted);
        }
        Ok(record)
    }

    /// Returns whether this many more bytes would exceed the resident limit and its headroom. The
    /// children that exceed the budget of inputs do not count: only their parents' end frees them.
    pub(super) fn exceeds_memory_headroom(&self, growth: u64) -> bool {
        let limit = self.limits.resident_bytes_max;
        let excess = self.indexes.retained_results().memory_bytes_over_budget(&self.limits);
        let excess = if self.level >= Level::CALLS { excess } else { 0 };
        self.resident_bytes().saturating_sub(excess).saturating_add(growth)
            > limit.saturating_add(limit / HEADROOM_DIVISOR)
    }

    pub(super) fn discard_checkpoints(&mut self, id: JobId) {
        if self
            .jobs
            .get(&id)
            .is_some_and(|job| job.checkpoint_records().is_some() || job.has_waits_or_signals())
        {
            self.change_job(id, |job| {
                job.with_extra(|it| (it.checkpoints, it.signals) = (None, None))
            });
        }
    }
}

impl Job {
    fn record_progress(&mut self) {
        self.make_wait_outcome_final();
        self.reset_attempt_count();
    }

    /// Makes the running attempt count as the job's first, because the job has made progress.
    fn reset_attempt_count(&mut self) {
        let earlier = self.attempt.saturating_sub(1);
        self.with_extra(|extra| (extra.forgiven, extra.put_off) = (earlier, 0));
        self.modify_constraints(|it| it.timed_retries = 0);
    }
}

fn has_same_version_and_value(former: &Record, write: &CheckpointWrite) -> bool {
    former.saved.version == write.version && former.saved.value == write.value
}

/// Explains why a write contradicts the saved record, if it does.
fn checkpoint_conflict_error(former: &Record, write: &CheckpointWrite) -> Option<String> {
    let Record { saved, user: (fence, call), .. } = former;
    let is_used = *fence == write.fence && *call != write.call;
    match write.operation {
        operation if operation.kind() != saved.kind => Some(kind_mismatch_error(saved)),
        Operation::ClaimStep | Operation::SaveStep if is_used => {
            Some(duplicate_name_error(&saved.name))
        }
        Operation::ClaimStep => None,
        _ if has_same_version_and_value(former, write) => None,
        Operation::SaveStep if is_planted(Bug::StepOverwritten) => None,
        Operation::SaveStep => Some(format!(
            "step {:?} is already saved with another value, and a step never changes: use the \
             saved value, or another name",
            saved.name
        )),
        Operation::SaveCursor if write.version > saved.version => None,
        Operation::SaveCursor if is_planted(Bug::CursorRewinds) => None,
        Operation::SaveCursor => Some(format!(
            "cursor {:?} already has version {}, so version {} was not saved: save a cursor from \
             only one place at a time",
            saved.name, saved.version, write.version
        )),
    }
}

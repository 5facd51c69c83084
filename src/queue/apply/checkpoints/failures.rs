//! Keeps the outcomes on which a job has acted, from [`Level::SAVED_FAILURES`] on.
//!
//! A job *goes on* when it starts a new step, wait or call, or opens a cursor. A step's failure is
//! then saved, and the last timeout becomes final. Only a redo or the job itself reopens either.
//! A library saves its failures itself. `script_failures.rs` does so for scripts.

use crate::jobs::bulk::RedoMode;
use crate::jobs::checkpoints::failures::{
    FailureOperation, FailureWrite, SavedFailure, matches_redo,
};
use crate::jobs::checkpoints::limits::failure_quota_error;
use crate::jobs::checkpoints::outcome::CheckpointOutcome;
use crate::jobs::command::ChangeError;
use crate::jobs::job::Status;
use crate::jobs::next_step::NextStep;
use crate::phrases::{WRONG_STATUS, mentions_job};
use crate::queue::failures::{FailureRecord, FailureState};
use crate::queue::job::{End, Job};
use crate::queue::machine::Machine;
use crate::queue::signals::SignalRecord;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{JobId, Level};

/// The exit codes of `raftq call` for a failed child, and of any wait for its timeout.
const EXIT_CODES_OF_WAITS: [i32; 2] = [8, 124];

impl Machine {
    pub(in crate::queue) fn write_failure(&mut self, write: &FailureWrite) -> CheckpointOutcome {
        let Some(job) = self.jobs.get(&write.job) else {
            return CheckpointOutcome::NotRunning(None);
        };
        if self.rejection_unless_running(write.job, write.fence).is_some() {
            return CheckpointOutcome::NotRunning(Some(job.status));
        }
        if let Some(fault) = write.validation_error() {
            return CheckpointOutcome::Invalid(fault);
        }
        let listing = job.checkpoint_listing(Vec::new());
        let result = match write.operation {
            FailureOperation::Save => self.save_failure(write),
            FailureOperation::Forget => {
                let is_named = |it: &FailureRecord| {
                    it.failure.name == write.name && it.failure.round == write.round
                };
                self.change_job(write.job, |job| job.forget_failures(is_named));
                Ok(())
            }
            FailureOperation::GoOn => {
                self.change_job(write.job, Job::keep_last_timeout);
                Ok(())
            }
            FailureOperation::Note => self.note_failure(write, FailureState::Noted),
            FailureOperation::NoteParallel => self.note_failure(write, FailureState::NotedParallel),
            FailureOperation::OpenCursor => self
                .go_on_in_script((write.job, write.fence), &write.name)
                .map_err(CheckpointOutcome::RetryFirst),
        };
        result.err().unwrap_or(CheckpointOutcome::Applied(listing))
    }

    fn save_failure(&mut self, write: &FailureWrite) -> Result<(), CheckpointOutcome> {
        let job = self.jobs.get(&write.job).ok_or(CheckpointOutcome::NotRunning(None))?;
        let mut record = self.build_failure_record(job, write, &write.round)?;
        let is_progress = !std::mem::replace(&mut record.was_saved, true);
        self.change_job(write.job, |job| {
            job.change_failures(|it| it.put(record));
            if is_progress {
                job.record_progress();
            }
        });
        Ok(())
    }

    /// Builds the record that a save stores in `round`, unless it exceeds a limit.
    pub(super) fn build_failure_record(
        &self,
        job: &Job,
        write: &FailureWrite,
        round: &str,
    ) -> Result<FailureRecord, CheckpointOutcome> {
        let former = job.find_failure(&write.name, round);
        let first_save = former.filter(|it| it.is_saved()).map(|it| &it.failure);
        let record = FailureRecord {
            failure: SavedFailure {
                name: write.name.clone(),
                round: round.into(),
                next: write.next.clone(),
                error: write.error.clone(),
                exit_code: write.exit_code,
                value: write.value.clone(),
                attempt: first_save.map_or(job.attempt, |it| it.attempt),
                saved_ms: first_save.map_or(self.applied_wall_time(), |it| it.saved_ms),
            },
            state: FailureState::Saved,
            was_saved: former.is_some_and(|it| it.was_saved),
            delivery: None,
        };
        let (count, bytes) = job.failure_count_and_value_bytes();
        let bytes =
            bytes + record.failure.value_bytes() - former.map_or(0, |it| it.failure.value_bytes());
        if let Some(fault) =
            failure_quota_error(&write.name, count + usize::from(former.is_none()), bytes)
        {
            return Err(CheckpointOutcome::Invalid(fault));
        }
        let former_bytes = former.map_or(0, FailureRecord::accounted_bytes);
        let growth = record.accounted_bytes().saturating_sub(former_bytes);
        if growth > 0 && self.exceeds_memory_headroom(growth) {
            return Err(CheckpointOutcome::Exhausted);
        }
        Ok(record)
    }

    /// Forgets a finished job's saved failures, timeouts and failed calls whose names match.
    pub(in crate::queue) fn redo(
        &mut self,
        id: JobId,
        pattern: &str,
        mode: RedoMode,
    ) -> Result<(), ChangeError> {
        let job = self.jobs.get(&id).filter(|_| !self.is_hidden_from_caller(id));
        let job = job.ok_or(ChangeError::NotFound)?;
        if !matches!(job.status, Status::Failed | Status::Cancelled) {
            return Err(ChangeError::Rejected(format!(
                "{WRONG_STATUS}{}: only a failed or cancelled job can redo a step",
                job.status.as_str()
            )));
        }
        // A forgotten failure matches too, so that a redo whose retry was rejected can be repeated.
        let is_step = |it: &FailureRecord| matches_redo(pattern, &it.failure.name);
        let is_wait = |it: &SignalRecord| {
            matches_redo(pattern, &it.name)
                && (it.is_reopened_call() || self.signal_view(it).has_failed())
        };
        let waits = job.signal_records().iter().enumerate().filter(|(_, it)| is_wait(it));
        let waits: Vec<usize> = waits.map(|(index, _)| index).collect();
        if waits.is_empty() && !job.failure_records().any(is_step) {
            return Err(ChangeError::Rejected(format!(
                "no saved failure, timeout or failed call matches {pattern:?}: `raftq show {id}` \
                 lists them"
            )));
        }
        if mode == RedoMode::Apply {
            self.change_job(id, |job| {
                job.forget_failures(is_step);
                job.change_signals(|signals| signals.reopen_each(&waits));
            });
        }
        Ok(())
    }

    /// Makes the last timeout final, unless it can be the cause of this failed attempt.
    pub(in crate::queue) fn keep_timeout_unless_cause(
        &mut self,
        id: JobId,
        end: &End,
        next: NextStep,
    ) {
        let is_cause = next == NextStep::Final
            || end.exit_code.is_some_and(|code| EXIT_CODES_OF_WAITS.contains(&code));
        // `Job::settle_failures` deals with an attempt that has no report.
        let job =
            self.jobs.get(&id).filter(|_| end.reported && self.level >= Level::SAVED_FAILURES);
        let Some(job) = job else { return };
        if is_cause && job.has_call_in_doubt() {
            // A library replays a call without a request, but its error names the child.
            let error = end.error.as_deref().unwrap_or_default();
            let is_named = |it: &SignalRecord| it.child().is_some_and(|id| mentions_job(error, id));
            self.change_job(id, |job| job.end_doubt_about_call(is_named));
        } else if !is_cause && (job.last_timeout().is_some() || job.has_call_in_doubt()) {
            self.change_job(id, Job::keep_last_timeout);
        }
    }
}

impl Job {
    /// Drops the failures after which an ending attempt has not gone on. An attempt without a
    /// report may have acted on its last timeout, which therefore becomes final, or for a call is
    /// in doubt.
    pub(in crate::queue) fn settle_failures(&mut self, level: Level, is_reported: bool) {
        if self.extra.is_some() && level >= Level::SAVED_FAILURES {
            self.forget_failures(FailureRecord::is_noted);
            let last = self.last_timeout().and_then(|name| self.find_wait(name));
            match last.filter(|_| !is_reported).map(|(_, it)| it.call.is_some()) {
                Some(true) => {
                    self.change_signals(|it| it.latest.in_doubt = it.latest.timed_out.take())
                }
                Some(false) => self.keep_last_timeout(),
                None => {}
            }
        }
    }

    /// Makes the last timeout or failed call final.
    pub(super) fn keep_last_timeout(&mut self) {
        let has_timeout = self.last_timeout().is_some() || self.has_call_in_doubt();
        if has_timeout && !is_planted(Bug::HandledTimeoutReopens) {
            self.change_signals(|it| (it.latest.timed_out, it.latest.in_doubt) = (None, None));
        }
    }

    pub(super) fn has_call_in_doubt(&self) -> bool {
        self.signals().is_some_and(|it| it.latest.in_doubt.is_some())
    }

    /// Makes the call that is in doubt the last failure again, if an attempt has read it.
    pub(super) fn end_doubt_about_call(&mut self, is_read: impl Fn(&SignalRecord) -> bool) {
        let call = self.signals().and_then(|it| self.find_wait(it.latest.in_doubt.as_ref()?));
        if call.is_some_and(|(_, it)| is_read(it)) {
            self.change_signals(|it| it.latest.timed_out = it.latest.in_doubt.take());
        }
    }
}

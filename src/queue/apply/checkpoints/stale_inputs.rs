//! Keeps a retry from completing with work that was based on older inputs, from
//! [`Level::PLACEMENT`] on.
//!
//! A job can start although an input has not completed, and that input can run afterwards. The
//! job's inputs are then *stale*. Discarding its checkpoints would repeat their effects, so the job
//! is stopped instead: its retry is rejected, and it fails when it would start or complete.
//!
//! No attempt starts with checkpoints from stale inputs, so it is enough to compare the inputs with
//! the last attempt. A stored prerequisite is compared directly. A batch has too many members for
//! that, so a member's change sets a flag on the callback, as does the purge of a prerequisite.

use crate::jobs::job::Status;
use crate::phrases::STALE_INPUT;
use crate::queue::job::{End, Job};
use crate::queue::machine::Machine;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{JobId, Level};

/// Maximum number of dependents that the purge of a retried job examines. Unfinished and failed
/// dependents come first. Retention spares their inputs, so only a manual purge gets here for them.
const PURGE_DEPENDENTS_MAX: usize = 64;

impl Job {
    /// Returns whether a new attempt would reuse a checkpoint, or the answer to an earlier wait.
    fn has_steps_or_signals_to_replay(&self) -> bool {
        let mut signals = self.signal_records().iter();
        self.has_checkpoints()
            || signals.any(|it| it.sent.is_some() && it.wait.is_some_and(|wait| !wait.is_sleep))
    }

    fn was_retried_manually(&self) -> bool {
        self.extra.as_ref().is_some_and(|extra| extra.forgiven > 0)
    }

    /// Returns whether `input` has run, or is about to run, since this job last started.
    fn started_before_rerun_of(&self, input: &Self) -> bool {
        let Some(run) = &self.run else { return false };
        // Only a job that ignores its inputs can start while one of them is unfinished.
        let ignores_inputs = self.constraints().ignores_after;
        // An array runs no attempt, so only its finish time shows when it was retried. The clock
        // can step back, so times are compared only if necessary.
        let compares_times = ignores_inputs || input.is_array() && input.was_retried_manually();
        input.fence() > Some(run.fence)
            || match &input.ending {
                Some(ending) => compares_times && ending.finished_ms > run.started_ms,
                None => !ignores_inputs,
            }
    }
}

impl Machine {
    /// Returns whether an input has run, or is about to run, since the job last started.
    fn has_stale_inputs(&self, job: &Job) -> bool {
        job.extra.as_ref().is_some_and(|extra| extra.has_stale_inputs)
            || self.stored_prerequisites(job).any(|(_, input)| job.started_before_rerun_of(input))
    }

    /// Returns whether the job's result or checkpoints are based on stale inputs.
    pub(crate) fn has_stale_result_or_steps(&self, job: &Job) -> bool {
        (job.status == Status::Completed || job.has_steps_or_signals_to_replay())
            && self.has_stale_inputs(job)
    }

    fn is_stale_input_check_enabled(&self) -> bool {
        self.level >= Level::PLACEMENT && !is_planted(Bug::StaleStepsReplayed)
    }

    /// Returns whether a job must not start, because its checkpoints are based on stale inputs.
    pub(crate) fn has_stale_checkpoints(&self, job: &Job) -> bool {
        job.has_steps_or_signals_to_replay()
            && self.is_stale_input_check_enabled()
            && self.has_stale_inputs(job)
    }

    /// Like [`Machine::has_stale_checkpoints`], for a retry. Unless the retry ignores the
    /// prerequisites, those that are unfinished will have changed when the job starts.
    pub(in crate::queue) fn would_retry_use_stale_checkpoints(
        &self,
        job: &Job,
        ignores_after: bool,
    ) -> bool {
        let is_unfinished = |(_, input): (u64, &Job)| !input.status.is_final();
        let will_wait = || !ignores_after && self.stored_prerequisites(job).any(is_unfinished);
        self.has_stale_checkpoints(job)
            || job.has_steps_or_signals_to_replay()
                && self.is_stale_input_check_enabled()
                && will_wait()
    }

    /// Returns whether retrying members together with this callback can make its checkpoints stale.
    pub(in crate::queue) fn retry_may_invalidate_checkpoints(&self, callback: &Job) -> bool {
        self.level >= Level::PLACEMENT
            && callback.has_steps_or_signals_to_replay()
            && callback.members().is_some_and(|members| members.ended_badly() > 0)
    }

    /// Turns a success into a failure if an input ran again during the attempt. A first attempt
    /// without checkpoints completes, because it may be a handler that retries its own inputs.
    pub(in crate::queue) fn fail_if_inputs_stale(&self, id: JobId, end: End) -> End {
        let is_stale = |job: &Job| {
            (job.attempt > 1 || job.has_steps_or_signals_to_replay())
                && !job.constraints().ignores_after
                && self.is_stale_input_check_enabled()
                && self.has_stale_inputs(job)
        };
        if end.status != Status::Completed || !self.jobs.get(&id).is_some_and(|it| is_stale(it)) {
            return end;
        }
        let error =
            Some(stale_input_error(id, "while this job was running, so its result is").into());
        End { status: Status::Failed, exit_code: None, error, ..end }
    }

    /// Records that an input of a job has changed, if the job has started before.
    pub(in crate::queue) fn mark_stale_inputs(&mut self, id: JobId) {
        let is_unmarked = |job: &Job| {
            job.run.is_some() && job.extra.as_ref().is_some_and(|extra| !extra.has_stale_inputs)
        };
        if self.level >= Level::PLACEMENT && self.jobs.get(&id).is_some_and(|it| is_unmarked(it)) {
            self.change_job(id, |job| job.with_extra(|extra| extra.has_stale_inputs = true));
        }
    }

    /// Marks the dependents that could no longer tell that a purged job had run again.
    pub(in crate::queue) fn mark_dependents_stale_on_purge(&mut self, purged: &Job) {
        if self.level < Level::PLACEMENT || !purged.was_retried_manually() {
            return;
        }
        let is_stale =
            |id: &JobId| self.jobs.get(id).is_some_and(|job| job.started_before_rerun_of(purged));
        let dependents = self.relations.dependents_of(purged).take(PURGE_DEPENDENTS_MAX);
        for id in dependents.filter(is_stale).collect::<Vec<_>>() {
            self.mark_stale_inputs(id);
        }
    }
}

/// Returns the ending of a pending job that [`Machine::has_stale_checkpoints`].
pub(in crate::queue) fn stale_checkpoints_failure(id: JobId) -> End {
    let error =
        stale_input_error(id, "after this job had started, so its saved steps and cursors are");
    End::decided(Status::Failed, &error)
}

fn stale_input_error(id: JobId, when: &str) -> String {
    format!(
        "{STALE_INPUT}{when} stale; to run it from the beginning: raftq dead retry \
         --restart {id}"
    )
}

//! Tracks the failures of a script's steps, from [`crate::types::Level::SAVED_FAILURES`] on.
//!
//! Each `raftq step` is a new process, so the cluster does for a script what a library does in
//! memory. It *notes* a failure, and saves it when the same attempt goes on. It also knows each
//! step's *round*: a step that is called again after something has followed its failure runs again,
//! and that round is named after what followed.
//!
//! A step that is called again after a cursor has changed is inside that cursor's loop. A later
//! attempt resumes at this call, so the step's earlier rounds are forgotten.

use crate::jobs::checkpoints::CheckpointWrite;
use crate::jobs::checkpoints::failures::{FailureWrite, SavedFailure};
use crate::jobs::checkpoints::outcome::CheckpointOutcome;
use crate::jobs::job::ERROR_BYTES_MAX;
use crate::queue::failures::{Delivery, FailureRecord, FailureState};
use crate::queue::job::{End, Job, truncate};
use crate::queue::machine::Machine;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Fence, JobId, Level};

impl Machine {
    /// Notes the failure of a step whose claim has found nothing to replay.
    pub(super) fn note_failure(
        &mut self,
        write: &FailureWrite,
        state: FailureState,
    ) -> Result<(), CheckpointOutcome> {
        let job = self.jobs.get(&write.job).ok_or(CheckpointOutcome::NotRunning(None))?;
        let (round, turn) = job.current_round(&write.name, write.fence);
        let is_saved = job.find_failure(&write.name, &round).is_some_and(FailureRecord::is_saved);
        // A sealed attempt cannot go on.
        let is_sealed = job.wait_that_ended_attempt(write.fence).is_some();
        if is_saved || is_sealed || job.failure_of_call(write.fence, write.call).is_some() {
            return Ok(());
        }
        let delivery = Delivery::new(write.fence, write.call, turn);
        let record = self.build_failure_record(job, write, &round)?;
        let record = FailureRecord { state, delivery: Some(delivery), ..record };
        self.change_job(write.job, |job| {
            // This step's claim has saved the earlier failures, so these are of nested steps.
            if state == FailureState::Noted {
                job.forget_failures(|it| it.state == FailureState::Noted);
            }
            job.change_failures(|it| it.put(record));
        });
        Ok(())
    }

    /// Applies a claim to the failures. Returns the saved failure that the step replays.
    pub(super) fn claim_step_round(
        &mut self,
        claim: &CheckpointWrite,
    ) -> Result<Option<SavedFailure>, String> {
        let (id, fence, name) = (claim.job, claim.fence, &*claim.name);
        let Some(job) = self.jobs.get(&id).filter(|_| self.level >= Level::SAVED_FAILURES) else {
            return Ok(None);
        };
        if let Some(resent) = job.failure_of_call(fence, claim.call) {
            return Ok(resent.is_saved().then(|| resent.failure.clone()));
        }
        let is_own = |it: &FailureRecord| it.failure.name == name;
        let precedes_cursor =
            |it: &FailureRecord| it.delivery_to(fence).is_some_and(|it| it.precedes_cursor);
        if job.failure_records().any(|it| is_own(it) && precedes_cursor(it)) {
            self.change_job(id, |job| job.forget_failures(is_own));
        }
        let Some(job) = self.jobs.get(&id) else { return Ok(None) };
        let (round, turn) = job.current_round(name, fence);
        let replayed = job.find_failure(name, &round).filter(|it| it.is_saved()).cloned();
        let replayed = replayed.filter(|_| !is_planted(Bug::FailedStepRunsAgain));
        let is_new = replayed.is_none() && job.checkpoint(name).is_none();
        let is_repeat =
            |it: &FailureRecord| is_own(it) && it.failure.round == round && it.is_noted();
        if job.failure_records().any(is_repeat) {
            self.change_job(id, |job| job.forget_failures(is_repeat));
        }
        self.follow_failures((id, fence), name, |it| !is_own(it));
        if is_new {
            self.save_noted_failures((id, fence))?;
        }
        let Some(record) = replayed else { return Ok(None) };
        let delivery = Some(Delivery::new(fence, claim.call, turn));
        let failure = record.failure.clone();
        self.change_job(id, |job| {
            job.change_failures(|it| it.put(FailureRecord { delivery, ..record }));
        });
        Ok(Some(failure))
    }

    /// Records that a script starts a new wait or call, or opens a cursor.
    pub(super) fn go_on_in_script(
        &mut self,
        attempt: (JobId, Fence),
        name: &str,
    ) -> Result<(), String> {
        self.follow_failures(attempt, name, |_| true);
        self.save_noted_failures(attempt)
    }

    /// Records that `name` follows the selected failures, unless something has followed them.
    pub(super) fn follow_failures(
        &mut self,
        (id, fence): (JobId, Fence),
        name: &str,
        is_selected: impl Fn(&FailureRecord) -> bool,
    ) {
        let is_last = |it: &FailureRecord| it.awaits_follower(fence) && is_selected(it);
        let followed = |it: &FailureRecord| {
            let mut record = it.clone();
            record.delivery.as_mut()?.followed_by = Some(name.into());
            Some(record)
        };
        if self.jobs.get(&id).is_some_and(|job| job.failure_records().any(is_last)) {
            self.change_job(id, |job| job.change_failures(|it| it.change_each(is_last, followed)));
        }
    }

    /// Makes final what the attempt has seen. Returns an error if it must use a retry instead.
    fn save_noted_failures(&mut self, (id, fence): (JobId, Fence)) -> Result<(), String> {
        let Some(job) = self.jobs.get(&id) else { return Ok(()) };
        let parallel = job.failure_records().find(|it| it.state == FailureState::NotedParallel);
        if let Some(it) = parallel.filter(|_| job.attempts_used() <= job.options().retries) {
            return Err(format!(
                "step {:?} failed beside another step, so the job uses a retry before it goes on",
                it.failure.name
            ));
        }
        let saved = |it: &FailureRecord| {
            let next = it.delivery.as_ref()?.followed_by.clone()?;
            let failure = SavedFailure { next, ..it.failure.clone() };
            Some(FailureRecord {
                failure,
                state: FailureState::Saved,
                was_saved: true,
                ..it.clone()
            })
        };
        let has_noted = job.failure_records().any(FailureRecord::is_noted);
        let is_progress = job.failure_records().any(|it| it.is_noted() && !it.was_saved);
        if has_noted || job.has_got_last_timeout(fence) {
            self.change_job(id, |job| {
                job.keep_last_timeout();
                job.change_failures(|it| it.change_each(FailureRecord::is_noted, saved));
                if is_progress {
                    job.record_progress();
                }
            });
        }
        Ok(())
    }
}

impl FailureRecord {
    fn awaits_follower(&self, fence: Fence) -> bool {
        self.delivery_to(fence).is_some_and(|it| it.followed_by.is_none())
    }
}

impl Job {
    /// Says in a script's error which step a retry skips, unless the script stopped at a failure.
    pub(in crate::queue) fn with_saved_failure(&self, end: End) -> End {
        let is_seen =
            |it: &&FailureRecord| self.fence().and_then(|own| it.delivery_to(own)).is_some();
        let last = self.failure_records().filter(is_seen).last();
        let has_cause =
            self.last_timeout().is_some() || self.failure_records().any(FailureRecord::is_noted);
        let (Some(last), Some(error), Some(_), false) =
            (last, &end.error, end.exit_code, has_cause)
        else {
            return end;
        };
        let note = format!(
            "; the job went on after step {:?} failed, so only `raftq dead retry --redo` runs that \
             step again. If the job has undone earlier steps, use `--restart` instead",
            last.failure.name
        );
        let error = [truncate(error, ERROR_BYTES_MAX.saturating_sub(note.len())), &note].concat();
        End { error: Some(error.into()), ..end }
    }

    /// Drops the failures that are only noted, because the changed cursor now says where the next
    /// attempt resumes.
    pub(super) fn pass_failures_with_cursor(&mut self, fence: Fence) {
        self.forget_failures(FailureRecord::is_noted);
        let is_new =
            |it: &FailureRecord| it.delivery_to(fence).is_some_and(|it| !it.precedes_cursor);
        let passed = |it: &FailureRecord| {
            let mut record = it.clone();
            record.delivery.as_mut()?.precedes_cursor = true;
            Some(record)
        };
        if self.failure_records().any(is_new) {
            self.change_failures(|it| it.change_each(is_new, passed));
        }
    }

    /// Returns whether the cluster must learn that this attempt of a script opens a cursor.
    pub(crate) fn has_open_failure(&self, fence: Fence) -> bool {
        self.has_got_last_timeout(fence)
            || self.failure_records().any(|it| it.is_noted() || it.awaits_follower(fence))
    }

    /// A replay also runs the code before that wait, which does not go on after it.
    fn has_got_last_timeout(&self, fence: Fence) -> bool {
        let wait = self.last_timeout().and_then(|name| self.find_wait(name)?.1.wait);
        wait.is_some_and(|it| it.last_call.0 == fence)
    }

    /// Returns the failure that this use of a step has got. A `call` of 0 identifies no use.
    fn failure_of_call(&self, fence: Fence, call: u64) -> Option<&FailureRecord> {
        let is_own = |it: &&FailureRecord| it.delivery_to(fence).is_some_and(|it| it.call == call);
        self.failure_records().find(is_own).filter(|_| call != 0)
    }

    /// Returns the round of a step's next call in this attempt, and the number of earlier rounds.
    fn current_round(&self, name: &str, fence: Fence) -> (String, u64) {
        let own = || self.failure_records().filter(|it| it.failure.name == name);
        let delivered = || own().filter_map(|it| Some((it, it.delivery_to(fence)?)));
        let Some((last, delivery)) = delivered().max_by_key(|(_, it)| it.turn) else {
            return (String::new(), 0);
        };
        let Some(follower) = &delivery.followed_by else {
            return (last.failure.round.clone(), delivery.turn);
        };
        let count = delivered().filter(|(_, it)| it.followed_by == delivery.followed_by).count();
        (format!("{follower}#{count}"), delivery.turn.saturating_add(1))
    }
}

//! Repeats an attempt that was lost or interrupted beside an open wait, from [`Level::REPEATS`] on.
//!
//! Such an attempt may have been in the step that asks for the signal, so the job cannot simply
//! wait. It is *repeating* until an attempt ends in the wait, or the wait is over. Meanwhile:
//!
//! - Every attempt that is lost, interrupted or failed counts as sealed, even if it did not reach
//!   the wait. The signal and the deadline therefore wake the job.
//! - Only a final error fails the job. Without attempts left, it waits.

use crate::jobs::job::Status;
use crate::jobs::next_step::NextStep;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Fence, JobId, Level, Millis};

/// Releases in a row after which a sealed attempt is still repeated at once.
const PROMPT_REPEATS_MAX: usize = 3;

/// The delays after further releases, of which the last recurs. Interruptions are free, so a worker
/// that releases every sealed attempt would otherwise spin until the wait ends.
const RELEASE_DELAYS_MS: [u64; 5] = [1000, 10_000, 60_000, 600_000, 3_600_000];

impl Machine {
    pub(in crate::queue) fn repeats_lost_attempts(&self) -> bool {
        self.level >= Level::REPEATS && !is_planted(Bug::LostAttemptWaits)
    }

    /// Returns whether a report interrupts a running attempt that must be repeated.
    pub(in crate::queue) fn interrupts_sealed_attempt(
        &self,
        job: &Job,
        fence: Fence,
        next: NextStep,
    ) -> bool {
        next == NextStep::Interrupted
            && job.fence() == Some(fence)
            && job.status == Status::Running
            && self.repeats_lost_attempts()
    }

    /// Returns until when a job is held before its next repeat: `retry_ms` or the end of its wait,
    /// whichever comes first.
    pub(in crate::queue) fn hold_before_repeat(
        &self,
        job: &Job,
        retry_ms: Option<Millis>,
    ) -> Option<Millis> {
        let (_, name) = job.signals()?.latest.sealed.as_ref()?;
        self.hold_until_wait_ends_or(job, job.find_wait(name)?.1, retry_ms)
    }

    /// Requeues a running attempt that was released beside its open wait, at no cost to the job.
    pub(in crate::queue) fn repeat_released_attempt(&mut self, id: JobId, why: Option<&str>) {
        let Some(job) = self.jobs.get(&id) else { return };
        let past = job.extra.iter().flat_map(|extra| extra.past.iter().rev());
        let releases = past.take_while(|past| past.attempt == job.attempt).count();
        let excess = releases
            .checked_sub(PROMPT_REPEATS_MAX)
            .filter(|_| job.last_attempt_reached_unresolved_wait());
        let delay_ms = excess.and_then(|at| RELEASE_DELAYS_MS.get(at).or(RELEASE_DELAYS_MS.last()));
        let retry_ms = Millis(self.now.0.saturating_add(delay_ms.copied().unwrap_or(0)));
        let held_ms = self.hold_before_repeat(job, Some(retry_ms)).filter(|at| *at > self.now);
        self.requeue_same_attempt(id, why, None);
        self.seal_for_repeat(id);
        if held_ms.is_some() {
            self.change_job(id, |job| job.with_extra(|extra| extra.held_ms = held_ms));
        }
    }

    /// Seals the last attempt of a job that was just requeued beside its open wait. This cannot
    /// precede the requeue, because a lost worker's job cannot be changed while it is running.
    pub(in crate::queue) fn seal_for_repeat(&mut self, id: JobId) {
        self.change_job(id, |job| {
            let fence = job.fence().expect("a requeued job has had an attempt");
            job.change_signals(|it| {
                it.latest.sealed = it.latest.sealed.take().map(|(_, name)| (fence, name));
                it.latest.is_repeating = true;
            });
        });
    }
}

impl Job {
    pub(crate) fn is_repeating_lost_attempt(&self) -> bool {
        self.signals().is_some_and(|signals| signals.latest.is_repeating)
    }

    /// Returns whether the running attempt is sealed, or repeats one that was.
    pub(in crate::queue) fn runs_beside_open_wait(&self) -> bool {
        self.is_repeating_lost_attempt() || self.last_attempt_reached_unresolved_wait()
    }

    pub(super) fn end_repeat(&mut self) {
        if self.is_repeating_lost_attempt() {
            self.change_signals(|it| it.latest.is_repeating = false);
        }
    }
}

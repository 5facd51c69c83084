//! Checks waits and signals against a model that follows the log:
//!
//! 1. A wait has one outcome: the first signal before its deadline, or else the timeout.
//! 2. An attempt that finds a wait open ends in that wait, and uses no retry.
//! 3. The job is then held until the signal or the deadline, and no longer.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::jobs::command::{Command, Outcome};
use crate::jobs::job::Status;
use crate::jobs::job::signals::{NewSignal, Signal, SignalState, WaitRequest};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::sim::violation::Violation;
use crate::types::{Fence, JobId, Millis};

/// Follows each job whose first wait or signal it has seen.
#[derive(Debug, Default)]
pub(super) struct SignalWatch(BTreeMap<JobId, JobWaits>);

#[derive(Debug, Default)]
struct JobWaits {
    waits: BTreeMap<Arc<str>, Wait>,
    sealed: Option<SealedAttempt>,
    /// The wait that a manual retry reopens.
    last_timeout: Option<Arc<str>>,
    has_finished: bool,
}

#[derive(Debug, Default)]
struct Wait {
    deadline: Option<Millis>,
    value: Option<Bytes>,
    has_outcome: bool,
}

#[derive(Debug)]
struct SealedAttempt {
    fence: Fence,
    name: Arc<str>,
    attempts_used: u32,
    /// Set by `run-now`.
    may_start_early: bool,
}

impl SignalWatch {
    pub(super) fn track_job_before_entry(&mut self, machine: &Machine, command: &Command) {
        #[expect(clippy::wildcard_enum_match_arm, reason = "no other command adds a wait")]
        let id = match command {
            Command::WaitForSignal(request) => request.job,
            Command::SendSignal(signal) => signal.job,
            _ => return,
        };
        if machine.job(id).is_some_and(|job| !job.has_waits_or_signals()) {
            self.0.entry(id).or_default();
        }
    }

    pub(super) fn on_applied(
        &mut self,
        machine: &Machine,
        command: &Command,
        outcome: &Outcome,
    ) -> Result<(), Violation> {
        self.0.retain(|id, _| machine.job(*id).is_some());
        for (id, waits) in &mut self.0 {
            let (Some(job), now) = (machine.job(*id), machine.now()) else { continue };
            waits.apply_retry_or_run_now(job, command);
            match (command, outcome) {
                (Command::WaitForSignal(request), Outcome::WaitState(Ok(found)))
                    if request.job == *id =>
                {
                    waits.check_wait(job, request, found, now)?;
                }
                (Command::SendSignal(signal), Outcome::SignalSent(result)) if signal.job == *id => {
                    waits.check_signal(job, signal, result.is_ok(), now)?;
                }
                _ => {}
            }
            waits.check_suspension(job, now)?;
        }
        Ok(())
    }
}

impl JobWaits {
    fn apply_retry_or_run_now(&mut self, job: &Job, command: &Command) {
        if self.has_finished && !job.status.is_final() {
            let reopened = self.last_timeout.take();
            let is_restart = matches!(command, Command::RestartJob(..));
            self.waits.retain(|name, _| !is_restart && reopened.as_ref() != Some(name));
            self.sealed = None;
        }
        self.has_finished = job.status.is_final();
        if let (Command::RunNow(ids), Some(sealed)) = (command, &mut self.sealed) {
            sealed.may_start_early |= job.status == Status::Pending && ids.contains(&job.id);
        }
    }

    fn check_wait(
        &mut self,
        job: &Job,
        request: &WaitRequest,
        found: &Signal,
        now: Millis,
    ) -> Result<(), Violation> {
        let (fence, name) = (request.fence, Arc::clone(&request.name));
        let is_sealed = self.sealed.as_ref().is_some_and(|it| it.fence == fence);
        let wait = self.waits.entry(Arc::clone(&name)).or_default();
        let deadline = *wait.deadline.get_or_insert(Millis(now.0 + request.timeout_ms));
        let expected = match &wait.value {
            Some(value) if !is_sealed => (SignalState::Received, Some(value)),
            None if !is_sealed && deadline <= now => (SignalState::TimedOut, None),
            Some(_) | None => (SignalState::Open, None),
        };
        if (found.state, found.value.as_ref()) != expected {
            return Err(format!(
                "a wait of job {} returned {found:?}; expected {expected:?}",
                job.id
            ));
        }
        if is_sealed || wait.has_outcome {
            return Ok(());
        }
        wait.has_outcome = found.state != SignalState::Open;
        self.last_timeout =
            (found.state == SignalState::TimedOut && !request.sleep).then(|| Arc::clone(&name));
        if !wait.has_outcome {
            let attempts_used = job.attempts_used();
            self.sealed =
                Some(SealedAttempt { fence, name, attempts_used, may_start_early: false });
        }
        Ok(())
    }

    fn check_signal(
        &mut self,
        job: &Job,
        signal: &NewSignal,
        is_accepted: bool,
        now: Millis,
    ) -> Result<(), Violation> {
        let wait = self.waits.entry(Arc::clone(&signal.name)).or_default();
        let is_in_time = wait.deadline.is_none_or(|deadline| now < deadline)
            && !matches!(job.status, Status::Completed | Status::Cancelled);
        if is_accepted != wait.value.as_ref().map_or(is_in_time, |first| *first == signal.text) {
            return Err(format!(
                "a signal for job {} was {} at {now:?} for {wait:?}; expected one outcome: the \
                 first signal before the deadline",
                job.id,
                if is_accepted { "accepted" } else { "rejected" }
            ));
        }
        if is_accepted {
            wait.value = Some(signal.text.clone());
        }
        Ok(())
    }

    fn check_suspension(&self, job: &Job, now: Millis) -> Result<(), Violation> {
        let has_ended = !matches!(job.status, Status::Running | Status::Cancelled);
        let sealed = self.sealed.as_ref().filter(|it| has_ended && job.fence() == Some(it.fence));
        let Some((sealed, wait)) = sealed.and_then(|it| Some((it, self.waits.get(&it.name)?)))
        else {
            return Ok(());
        };
        let until = wait.deadline.filter(|_| wait.value.is_none());
        let fault = match job.held_ms() {
            _ if job.status != Status::Pending => "finished",
            _ if job.attempts_used() != sealed.attempts_used => "used a retry",
            held @ Some(_) if held != until => "lost its wake-up",
            None if until.is_some_and(|at| now < at) && !sealed.may_start_early => "woke early",
            Some(_) | None => return Ok(()),
        };
        Err(format!(
            "job {} {fault} at {now:?} in {wait:?}; expected it to be suspended exactly until the \
             signal or the deadline",
            job.id
        ))
    }
}

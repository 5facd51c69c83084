//! Checks waits and signals against a model that follows the log:
//!
//! 1. A wait has one outcome: the oldest unread value of its signal, or else the timeout. Each
//!    value is therefore received at most once, and in order.
//! 2. An attempt that finds a wait open ends in that wait, and uses no retry.
//! 3. The job is then held until the signal or the deadline, and no longer.
//! 4. A signal accepts one value per key, until a plain wait closes it. Only the last value that a
//!    failed job received can be replaced.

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
    /// All accepted values, oldest first.
    values: Vec<Value>,
    /// The waits in the order in which they were last found unresolved.
    order: Vec<Arc<str>>,
    sealed: Option<SealedAttempt>,
    /// The wait that a manual retry reopens.
    last_timeout: Option<Arc<str>>,
    /// The wait whose value can be replaced.
    last_reader: Option<Arc<str>>,
    has_finished: bool,
}

#[derive(Debug)]
struct Wait {
    signal: Arc<str>,
    is_plain: bool,
    deadline: Millis,
    has_outcome: bool,
}

#[derive(Debug)]
struct Value {
    signal: Arc<str>,
    key: Option<String>,
    text: Bytes,
    reader: Option<Arc<str>>,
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
            if matches!(command, Command::RestartJob(..)) {
                *self = Self::default();
            }
            if let Some(reopened) = self.last_timeout.take() {
                self.waits.remove(&reopened);
            }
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
        let (signal, is_plain) = (request.signal_name().into(), request.signal.is_none());
        let deadline = Millis(now.0 + request.timeout_ms);
        let new = Wait { signal, is_plain, deadline, has_outcome: false };
        let wait = self.waits.entry(Arc::clone(&name)).or_insert(new);
        let reader = wait.has_outcome.then_some(&name);
        let value = self
            .values
            .iter_mut()
            .find(|it| it.signal == wait.signal && it.reader.as_ref() == reader);
        let expected = match &value {
            Some(it) if !is_sealed => (SignalState::Received, Some((&it.text, &it.key))),
            None if !is_sealed && wait.deadline <= now => (SignalState::TimedOut, None),
            Some(_) | None => (SignalState::Open, None),
        };
        if (found.state, found.value.as_ref().map(|text| (text, &found.key))) != expected {
            return Err(format!(
                "a wait of job {} returned {found:?}; expected {expected:?}",
                job.id
            ));
        }
        if is_sealed || wait.has_outcome {
            return Ok(());
        }
        (wait.has_outcome, wait.is_plain) = (found.state != SignalState::Open, is_plain);
        self.order.push(Arc::clone(&name));
        self.last_reader = (value.is_some() && !request.sleep).then(|| Arc::clone(&name));
        if let Some(value) = value {
            value.reader = Some(Arc::clone(&name));
        }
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
        let (name, key) = (&signal.name, &signal.options.key);
        let is_open = !self.is_closed(name, now)
            && !matches!(job.status, Status::Completed | Status::Cancelled);
        let known = self.values.iter_mut().find(|it| it.signal == *name && it.key == *key);
        let may_replace =
            signal.options.replace && job.status == Status::Failed && self.last_reader.is_some();
        let expected = match &known {
            Some(it) => it.text == signal.text || may_replace && it.reader == self.last_reader,
            None => is_open && !signal.options.replace,
        };
        if is_accepted != expected {
            let verdict = if is_accepted { "accepted" } else { "rejected" };
            return Err(format!(
                "{signal:?} was {verdict} at {now:?}; expected the opposite in {self:?}"
            ));
        }
        let text = signal.text.clone();
        match known {
            _ if !is_accepted => {}
            Some(known) => known.text = text,
            None => self.values.push(Value {
                signal: Arc::clone(name),
                key: key.clone(),
                text,
                reader: None,
            }),
        }
        Ok(())
    }

    fn has_unread_value(&self, signal: &str) -> bool {
        self.values.iter().any(|it| *it.signal == *signal && it.reader.is_none())
    }

    fn is_closed(&self, signal: &str, now: Millis) -> bool {
        let mut waits = self.order.iter().filter_map(|name| self.waits.get(name));
        waits.rfind(|it| *it.signal == *signal).is_some_and(|it| {
            it.is_plain && (it.has_outcome || it.deadline <= now || self.has_unread_value(signal))
        })
    }

    fn check_suspension(&self, job: &Job, now: Millis) -> Result<(), Violation> {
        let has_ended = !matches!(job.status, Status::Running | Status::Cancelled);
        let sealed = self.sealed.as_ref().filter(|it| has_ended && job.fence() == Some(it.fence));
        let Some((sealed, wait)) = sealed.and_then(|it| Some((it, self.waits.get(&it.name)?)))
        else {
            return Ok(());
        };
        let until = (!self.has_unread_value(&wait.signal)).then_some(wait.deadline);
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

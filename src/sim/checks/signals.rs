//! Checks waits and signals against a model that follows the log:
//!
//! 1. A wait has one outcome: the oldest unread value of its signal, or else the timeout. Each
//!    value is therefore received at most once, and in order.
//! 2. An attempt that finds a wait open ends in that wait, and uses no retry. If it is lost or
//!    interrupted, it is repeated while attempts are left, and the job does not fail meanwhile.
//! 3. The job is held until the signal or the deadline, and no longer. It then has all its retries.
//! 4. A signal accepts one value per key, until a plain wait closes it. Only the last value that a
//!    failed job received can be replaced.
//! 5. A manual retry reopens only a timeout at which the job has stopped. Any other outcome changes
//!    only in a redo or a restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::jobs::bulk::{KeptProgress, RedoMode, RetryMode};
use crate::jobs::checkpoints::Operation;
use crate::jobs::checkpoints::failures::{FailureOperation, matches_redo};
use crate::jobs::checkpoints::outcome::CheckpointOutcome;
use crate::jobs::command::{Command, Outcome};
use crate::jobs::job::Status;
use crate::jobs::job::signals::{NewSignal, Signal, SignalState, WaitRequest};
use crate::jobs::next_step::{NextStep, Note};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::sim::violation::Violation;
use crate::types::{Fence, JobId, Level, Millis};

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
    /// Set from the loss of a sealed attempt until the job is suspended or woken.
    is_repeating: bool,
    /// The last attempt that was seen running.
    started: Option<Fence>,
    /// The wait that a manual retry reopens.
    last_timeout: Option<Arc<str>>,
    /// The last attempt that got that timeout.
    timeout_reader: Option<Fence>,
    /// Set after a write of which this model cannot tell whether it keeps that timeout.
    may_keep_timeout: bool,
    /// The attempt that was running after the previous entry.
    running: Option<Fence>,
    /// The last attempt that has noted that its failure is final.
    final_attempt: Option<Fence>,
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
    has_timed_out: bool,
}

#[derive(Debug)]
struct Value {
    signal: Arc<str>,
    key: Option<String>,
    text: Bytes,
    /// The wait that was open when the value arrived.
    reached: Option<Arc<str>>,
    reader: Option<Arc<str>>,
}

#[derive(Debug)]
struct SealedAttempt {
    fence: Fence,
    name: Arc<str>,
    attempts_used: u32,
    interruptions: u32,
    /// Set by `run-now`.
    may_start_early: bool,
    end: Option<AttemptEnd>,
}

/// How an attempt ended beside an open wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AttemptEnd {
    /// It reached the wait, and then reported or timed out.
    Suspended,
    /// It was lost or interrupted.
    Lost,
    /// It repeated a lost attempt, and failed before the wait.
    RepeatFailed,
}

/// Returns whether a command that ended an attempt did so before its worker had finished it.
#[expect(clippy::wildcard_enum_match_arm, reason = "other commands take attempts from workers")]
fn is_loss(command: &Command, fence: Fence) -> bool {
    match command {
        Command::By(_, command) => is_loss(command, fence),
        Command::BatchUpdateJobStatus(reports) => {
            let own = reports.iter().find(|it| it.update.fence == fence);
            own.is_some_and(|it| it.next == NextStep::Interrupted)
        }
        Command::UpdateJobStatus(_) | Command::ExpireAttempts(_) | Command::Wait(_, None) => false,
        _ => true,
    }
}

/// Returns what the report of an attempt asks for, if the command has that report.
#[expect(clippy::wildcard_enum_match_arm, reason = "no other command reports an attempt")]
fn next_step_in_report(command: &Command, fence: Fence) -> Option<NextStep> {
    match command {
        Command::BatchUpdateJobStatus(all) => {
            Some(all.iter().find(|it| it.update.fence == fence)?.next)
        }
        Command::UpdateJobStatus(it) => (it.fence == fence).then_some(NextStep::Usual),
        _ => None,
    }
}

fn has_outcome(machine: &Machine, job: &Job, wait: &str) -> bool {
    let is_resolved =
        |it: &Signal| matches!(it.state, SignalState::Received | SignalState::TimedOut);
    machine.signals_of(job).iter().any(|it| it.is_wait_named(wait) && is_resolved(it))
}

fn interruptions(job: &Job) -> u32 {
    job.extra.as_ref().map_or(0, |extra| extra.interrupted)
}

impl SealedAttempt {
    fn new(job: &Job, fence: Fence, name: Arc<str>) -> Self {
        let (attempts_used, interruptions) = (job.attempts_used(), interruptions(job));
        Self { fence, name, attempts_used, interruptions, may_start_early: false, end: None }
    }
}

impl SignalWatch {
    pub(super) fn track_job_before_entry(&mut self, machine: &Machine, command: &Command) {
        #[expect(clippy::wildcard_enum_match_arm, reason = "no other command adds a wait")]
        let id = match command {
            Command::Wait(request, None) => request.job,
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
            if machine.level() >= Level::SAVED_FAILURES {
                waits.follow_writes_and_redos(job, command, outcome);
                waits.keep_timeout_unless_cause(job, command);
            }
            waits.apply_retry_or_run_now(machine, job, command);
            match (command, outcome) {
                (Command::Wait(request, None), Outcome::WaitState(Ok(found)))
                    if request.job == *id =>
                {
                    waits.check_wait(job, request, found, now)?;
                }
                (Command::SendSignal(signal), Outcome::SignalSent(result)) if signal.job == *id => {
                    waits.check_signal(job, signal, result.is_ok(), now)?;
                }
                _ => {}
            }
            waits.check_outcomes_are_kept(machine, job)?;
            waits.check_start(job, machine)?;
            waits.record_attempt_end(job, command, machine.level());
            waits.check_suspension(job, machine)?;
        }
        Ok(())
    }
}

impl JobWaits {
    fn follow_writes_and_redos(&mut self, job: &Job, command: &Command, outcome: &Outcome) {
        match (command, outcome) {
            (Command::WriteCheckpoints(writes), Outcome::Checkpoints(outcomes)) => {
                for (write, outcome) in writes.iter().zip(outcomes).filter(|it| it.0.job == job.id)
                {
                    let is_new_step = write.operation == Operation::ClaimStep
                        && matches!(outcome, CheckpointOutcome::Applied(it) if it.checkpoints.is_empty() && it.failures.is_empty());
                    self.last_timeout
                        .take_if(|_| is_new_step && self.timeout_reader == Some(write.fence));
                    self.may_keep_timeout = true;
                }
            }
            (
                Command::WriteFailure(write),
                Outcome::FailureWritten(CheckpointOutcome::Applied(_)),
            ) if write.job == job.id => {
                self.last_timeout.take_if(|_| write.operation == FailureOperation::GoOn);
                self.may_keep_timeout = true;
            }
            (Command::NoteAttempt(it), _) if it.note == Note::Next(NextStep::Final) => {
                self.final_attempt =
                    self.running.filter(|own| *own == it.fence).or(self.final_attempt);
            }
            (Command::RedoJobs(ids, pattern, RedoMode::Apply), Outcome::JobsChanged(results))
                if ids.iter().zip(results).any(|(id, it)| *id == job.id && it.is_ok()) =>
            {
                self.waits.retain(|name, it| !(it.has_timed_out && matches_redo(pattern, name)));
                self.last_timeout.take_if(|name| matches_redo(pattern, name));
            }
            _ => {}
        }
    }

    /// Keeps the last timeout if an attempt or the job ends, except with a final failure.
    fn keep_timeout_unless_cause(&mut self, job: &Job, command: &Command) {
        let running = job.fence().filter(|_| job.status == Status::Running);
        let ended = std::mem::replace(&mut self.running, running).filter(|it| Some(*it) != running);
        let is_cause =
            ended.and_then(|fence| next_step_in_report(command, fence)).is_some_and(|it| {
                it == NextStep::Final || it == NextStep::Usual && ended == self.final_attempt
            });
        if !is_cause && (ended.is_some() || job.status.is_final() && !self.has_finished) {
            self.last_timeout = None;
        }
    }

    fn check_outcomes_are_kept(&self, machine: &Machine, job: &Job) -> Result<(), Violation> {
        let mut resolved = self.waits.iter().filter(|(_, it)| it.has_outcome);
        match resolved.find(|(name, _)| !has_outcome(machine, job, name)) {
            Some((name, _)) => Err(format!(
                "job {} has lost the outcome of its wait {name}; expected it to keep every outcome \
                 on which it has acted",
                job.id
            )),
            None => Ok(()),
        }
    }

    fn apply_retry_or_run_now(&mut self, machine: &Machine, job: &Job, command: &Command) {
        if self.has_finished && !job.status.is_final() {
            if matches!(
                command,
                Command::RetryJob(_, RetryMode { keeps: KeptProgress::Nothing, .. })
            ) {
                *self = Self::default();
            }
            if !matches!(
                command,
                Command::RetryJob(_, RetryMode { keeps: KeptProgress::StepsAndWaits, .. })
            ) && let Some(reopened) = self.last_timeout.take()
                && !(self.may_keep_timeout && has_outcome(machine, job, &reopened))
            {
                self.waits.remove(&reopened);
            }
            (self.sealed, self.is_repeating) = (None, false);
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
        let new = Wait { signal, is_plain, deadline, has_outcome: false, has_timed_out: false };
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
        if !is_sealed && (!wait.has_outcome || self.last_timeout.as_ref() == Some(&name)) {
            self.timeout_reader = Some(fence);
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
        wait.has_timed_out = found.has_failed();
        self.last_timeout = wait.has_timed_out.then(|| Arc::clone(&name));
        self.may_keep_timeout = false;
        if !wait.has_outcome {
            self.sealed = Some(SealedAttempt::new(job, fence, name));
        } else if self.sealed.as_ref().is_some_and(|it| it.name == name) {
            self.is_repeating = false;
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
        let open = self.last_wait_for(name).filter(|_| !self.has_unread_value(name));
        let reached = open.filter(|(_, it)| !it.has_outcome).map(|(wait, _)| wait.into());
        let answered = signal.options.wait.as_deref();
        let is_open = is_open && answered.is_none_or(|wait| self.takes_next_value(name, wait, now));
        let known = match answered {
            Some(wait) => self.value_of_wait(name, wait),
            None => self.value_with_same_key(signal),
        };
        let known = known.and_then(|at| self.values.get_mut(at));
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
                reached,
                reader: None,
            }),
        }
        Ok(())
    }

    /// Returns the name and the state of a signal's last wait.
    fn last_wait_for(&self, signal: &str) -> Option<(&str, &Wait)> {
        let mut waits = self.order.iter().filter_map(|name| Some((&**name, self.waits.get(name)?)));
        waits.rfind(|(_, it)| *it.signal == *signal)
    }

    fn takes_next_value(&self, signal: &str, wait: &str, now: Millis) -> bool {
        let last = self.last_wait_for(signal).filter(|_| !self.has_unread_value(signal));
        last.is_some_and(|(name, it)| name == wait && !it.has_outcome && it.deadline > now)
    }

    /// Returns the index of the value that a send repeats or replaces. The key of an answer is not
    /// compared, so several values can have it.
    fn value_with_same_key(&self, sent: &NewSignal) -> Option<usize> {
        let has_key = |it: &Value| it.signal == sent.name && it.key == sent.options.key;
        let first = self.values.iter().position(has_key)?;
        if !sent.options.replace || self.values.get(first)?.text == sent.text {
            return Some(first);
        }
        let is_last =
            |it: &Value| has_key(it) && it.reader.is_some() && it.reader == self.last_reader;
        self.values.iter().position(is_last).or(Some(first))
    }

    /// Returns the index of the value that a wait has received, or is about to.
    fn value_of_wait(&self, signal: &str, wait: &str) -> Option<usize> {
        let is_own = |it: &Value| it.reader.as_deref().or(it.reached.as_deref()) == Some(wait);
        self.values.iter().position(|it| *it.signal == *signal && is_own(it))
    }

    fn has_unread_value(&self, signal: &str) -> bool {
        self.values.iter().any(|it| *it.signal == *signal && it.reader.is_none())
    }

    fn is_closed(&self, signal: &str, now: Millis) -> bool {
        self.last_wait_for(signal).is_some_and(|(_, it)| {
            it.is_plain && (it.has_outcome || it.deadline <= now || self.has_unread_value(signal))
        })
    }

    /// Returns until when a wait holds its job.
    fn hold_of(&self, wait: &Wait) -> Option<Millis> {
        (!self.has_unread_value(&wait.signal)).then_some(wait.deadline)
    }

    /// Checks that a woken job starts with all its retries.
    fn check_start(&mut self, job: &Job, machine: &Machine) -> Result<(), Violation> {
        if job.status != Status::Running || job.fence() == self.started {
            return Ok(());
        }
        let previous = std::mem::replace(&mut self.started, job.fence());
        let sealed = self.sealed.as_ref().filter(|it| Some(it.fence) == previous);
        let wait = sealed.and_then(|it| self.waits.get(&it.name));
        let is_woken = wait.is_some_and(|it| self.hold_of(it).is_none_or(|at| at <= machine.now()));
        self.is_repeating &= !is_woken;
        if is_woken && machine.level() >= Level::REPEATS && job.attempts_used() != 1 {
            return Err(format!("job {} was woken without all its retries", job.id));
        }
        Ok(())
    }

    /// Notes how an attempt beside an open wait has ended, in the entry that ended it.
    fn record_attempt_end(&mut self, job: &Job, command: &Command, level: Level) {
        let (Some(sealed), Some(fence)) = (&mut self.sealed, job.fence()) else { return };
        if !matches!(job.status, Status::Pending | Status::Failed) {
            return;
        }
        let is_lost = level >= Level::REPEATS && is_loss(command, fence);
        if sealed.fence != fence && self.is_repeating {
            let end = Some(if is_lost { AttemptEnd::Lost } else { AttemptEnd::RepeatFailed });
            *sealed = SealedAttempt {
                fence,
                may_start_early: false,
                end,
                name: Arc::clone(&sealed.name),
                ..*sealed
            };
        } else if sealed.fence == fence && sealed.end.is_none() {
            sealed.end = Some(if is_lost { AttemptEnd::Lost } else { AttemptEnd::Suspended });
            self.is_repeating = is_lost;
        }
    }

    fn check_suspension(&self, job: &Job, machine: &Machine) -> Result<(), Violation> {
        let has_ended = !matches!(job.status, Status::Running | Status::Cancelled);
        let sealed = self.sealed.as_ref().filter(|it| has_ended && job.fence() == Some(it.fence));
        let Some((sealed, wait)) = sealed.and_then(|it| Some((it, self.waits.get(&it.name)?)))
        else {
            return Ok(());
        };
        let (now, until, used) = (machine.now(), self.hold_of(wait), job.attempts_used());
        let retried_max = job.options().retries + 1;
        let is_repeated = match sealed.end {
            Some(AttemptEnd::Lost) => used <= machine.limits().attempts_max.max(retried_max),
            Some(AttemptEnd::RepeatFailed) => used <= retried_max,
            Some(AttemptEnd::Suspended) | None => false,
        };
        // A job that has no attempt left can still lose one for free.
        let may_start_early = is_repeated
            || sealed.may_start_early
            || sealed.end == Some(AttemptEnd::Lost) && count_releases(job) > 0;
        let fault = match (sealed.end, job.held_ms()) {
            _ if job.status != Status::Pending => "finished",
            _ if interruptions(job) != sealed.interruptions => "counted an interruption",
            (Some(AttemptEnd::Suspended), _) if used != sealed.attempts_used => "used a retry",
            (Some(AttemptEnd::Lost), Some(_)) if is_repeated && count_releases(job) <= 3 => {
                "did not repeat a lost attempt"
            }
            (_, held @ Some(_)) if (is_repeated || count_releases(job) > 3) && held <= until => {
                return Ok(());
            }
            (_, held @ Some(_)) if held != until => "lost its wake-up",
            (_, None) if until.is_some_and(|at| now < at) && !may_start_early => "woke early",
            (_, Some(_) | None) => return Ok(()),
        };
        Err(format!(
            "job {} {fault} at {now:?} in {wait:?} after {sealed:?}; expected it to repeat a lost \
             attempt, and otherwise to be suspended exactly until the signal or the deadline",
            job.id
        ))
    }
}

/// Returns how often in a row the job was requeued under the same attempt number.
fn count_releases(job: &Job) -> usize {
    let past = job.extra.iter().flat_map(|extra| extra.past.iter().rev());
    past.take_while(|past| past.attempt == job.attempt).count()
}

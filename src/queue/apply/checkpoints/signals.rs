//! Applies waits and signals, from [`crate::types::Level::WAITS`] on.
//!
//! An attempt that finds its wait open is *sealed*: however it ends, its job is *suspended* until
//! the signal or the deadline. The suspension looks for the signal again, so a signal that arrives
//! while the attempt is ending is not lost.

use std::sync::Arc;

use bytes::Bytes;

use crate::jobs::command::Event;
use crate::jobs::job::signals::{
    NewSignal, Signal, SignalError, SignalReceipt, SignalState, WaitRequest, invalid_signal_error,
};
use crate::jobs::job::{PAST_MAX, Status, StatusUpdate, Verdict};
use crate::jobs::next_step::NextStep;
use crate::queue::apply::jobs::withdrawal_event;
use crate::queue::job::{Job, Kind};
use crate::queue::machine::Machine;
use crate::queue::signals::{
    EARLY_SIGNALS_MAX, JOB_SIGNAL_BYTES_MAX, SentValue, SignalRecord, StartedWait, WAITS_MAX,
};
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{JobId, Millis};

impl Machine {
    /// Returns the outcome of a wait. If there is none yet, seals the attempt.
    pub(in crate::queue) fn start_or_resolve_wait(
        &mut self,
        request: &WaitRequest,
        events: &mut Vec<Event>,
    ) -> Result<Signal, SignalError> {
        let WaitRequest { job: id, fence, ref name, timeout_ms, sleep, stop, call } = *request;
        let job = self.jobs.get(&id).ok_or(SignalError::StaleFence)?;
        let is_resent = |it: &&SignalRecord| {
            it.name == *name && it.wait.is_some_and(|wait| wait.last_call == (fence, call))
        };
        if let Some(record) = job.wait_that_ended_attempt(fence).filter(is_resent) {
            // A sealed attempt must end, even if the signal has arrived since.
            let open = self.signal_view(record);
            return Ok(Signal { state: SignalState::Open, value: None, ..open });
        }
        if self.rejection_unless_running(id, fence).is_some() {
            return Err(SignalError::StaleFence);
        }
        validate_wait_request(job, request)?;
        let former = job.signal_record(name);
        let (started, sent) =
            (former.and_then(|it| it.wait), former.and_then(|it| it.sent.clone()));
        let deadline_ms =
            started.map_or(Millis(self.now.0.saturating_add(timeout_ms)), |it| it.deadline_ms);
        let has_timed_out = sent.is_none() && deadline_ms <= self.now;
        let is_resolved = sent.is_some() || has_timed_out;
        let wait =
            StartedWait { deadline_ms, is_sleep: sleep, is_resolved, last_call: (fence, call) };
        let record = SignalRecord { name: Arc::clone(name), wait: Some(wait), sent };
        if former.is_none() && self.exceeds_memory_headroom(record.accounted_bytes()) {
            return Err(SignalError::Exhausted);
        }
        let attempt = job.worker().map(|worker| (fence, job.attempt, worker.clone()));
        let must_stop = stop && !is_resolved;
        events.extend(withdrawal_event(job).filter(|_| must_stop));
        let (view, is_replay) =
            (self.signal_view(&record), started.is_some_and(|it| it.is_resolved));
        self.change_job(id, |job| {
            job.change_signals(|signals| {
                signals.put(record);
                if !is_replay {
                    signals.latest.timed_out = (has_timed_out && !sleep).then(|| Arc::clone(name));
                }
                if !is_resolved {
                    signals.latest.sealed = Some((fence, Arc::clone(name)));
                    let attempts = &mut signals.latest.attempts;
                    attempts.extend(attempt);
                    attempts.drain(..attempts.len().saturating_sub(PAST_MAX));
                }
            });
            if is_resolved && !is_replay {
                job.reset_attempt_count();
            }
        });
        if must_stop {
            self.mark_attempt_stopping(id);
            self.suspend_if_attempt_began_wait(id);
            self.refresh_job_blocked_state(id);
        }
        Ok(view)
    }

    /// Ends a running attempt in its wait, if it is sealed. Returns whether it was.
    pub(in crate::queue) fn suspend_if_attempt_began_wait(&mut self, id: JobId) -> bool {
        let job = self.jobs.get(&id).filter(|job| job.status == Status::Running);
        let Some(record) = job.and_then(|job| job.wait_that_ended_attempt(job.fence()?)) else {
            return false;
        };
        let is_signalled = record.sent.is_some() && !is_planted(Bug::SignalLosesWakeUp);
        let held_ms =
            record.wait.map(|it| it.deadline_ms).filter(|at| !is_signalled && *at > self.now);
        self.postponed.0.insert(id);
        self.change_job(id, |job| {
            job.status = Status::Pending;
            job.attempt = job.attempt.saturating_add(1);
            job.with_extra(|extra| {
                (extra.forgiven, extra.held_ms) = (extra.forgiven.saturating_add(1), held_ms);
            });
        });
        true
    }

    /// Applies the report of a sealed attempt, which may have been suspended already.
    pub(in crate::queue) fn apply_suspension_report(&mut self, update: &StatusUpdate) {
        if self.jobs.get(&update.job).is_some_and(|job| job.fence() == Some(update.fence)) {
            self.suspend_if_attempt_began_wait(update.job);
            self.store_attempt_output(
                update.job,
                &Verdict { completed: false, ..update.verdict.clone() },
            );
        }
    }

    /// Stores a signal, and wakes the job if it waits for that signal.
    pub(in crate::queue) fn send_signal(
        &mut self,
        signal: &NewSignal,
    ) -> Result<SignalReceipt, SignalError> {
        let (id, name) = (signal.job, &signal.name);
        let job = self.jobs.get(&id).filter(|_| !self.is_hidden_from_caller(id));
        let job = job.ok_or(SignalError::NotFound)?;
        let (value, status, former) =
            (signal_value_for_job(job, signal)?, job.status, job.signal_record(name));
        match former.and_then(|it| it.sent.as_ref()) {
            Some(sent) if sent.value == value => {
                return Ok(SignalReceipt { status, duplicate: true });
            }
            Some(_) => {
                return Err(SignalError::Conflict(format!(
                    "signal {name:?} was already sent with another value, and the first one \
                     counts: see `raftq show {id}`"
                )));
            }
            None => {}
        }
        let wait = former.and_then(|it| it.wait);
        if let Some(why) = self.signal_rejection(job, wait, value.len()) {
            return Err(SignalError::Rejected(format!("signal {name:?} was not accepted: {why}")));
        }
        let sender = self.by.as_ref().map(|by| Arc::clone(&by.name));
        let sent = Some(SentValue { value, sender, sent_ms: self.applied_wall_time() });
        let record = SignalRecord { name: Arc::clone(name), wait, sent };
        // Only an awaited signal lets a job finish, so only that may use the headroom.
        let growth = record.accounted_bytes();
        let is_full = self.resident_bytes().saturating_add(growth) > self.limits.resident_bytes_max;
        if is_full && (wait.is_none() || self.exceeds_memory_headroom(growth)) {
            return Err(SignalError::Exhausted);
        }
        let wakes = job.suspending_wait().is_some_and(|it| it.name == *name);
        self.change_job(id, |job| {
            job.change_signals(|signals| signals.put(record));
            if wakes {
                job.with_extra(|extra| extra.held_ms = None);
            }
        });
        Ok(SignalReceipt { status, duplicate: false })
    }

    /// Explains why a job cannot accept a new signal, if it cannot.
    fn signal_rejection(
        &self,
        job: &Job,
        wait: Option<StartedWait>,
        bytes: usize,
    ) -> Option<String> {
        let records = job.signal_records();
        let is_late = wait.is_some_and(|it| it.deadline_ms <= self.now);
        Some(if job.is_array() {
            "an array runs nothing itself; send the signal to an element".into()
        } else if matches!(job.status, Status::Completed | Status::Cancelled) {
            format!("the job is {}", job.status.as_str())
        } else if is_late && !is_planted(Bug::SignalAfterTimeout) {
            "its wait has timed out".into()
        } else if wait.is_none()
            && records.iter().filter(|it| it.wait.is_none()).count() >= EARLY_SIGNALS_MAX
        {
            format!("the job has {EARLY_SIGNALS_MAX} unread signals; send it once the job waits")
        } else if records.iter().map(|it| it.value_bytes()).sum::<usize>() + bytes
            > JOB_SIGNAL_BYTES_MAX
        {
            format!("a job may have {JOB_SIGNAL_BYTES_MAX} bytes of signals; send less data")
        } else {
            return None;
        })
    }
}

impl Job {
    /// Returns whether a report stands for a wait. A final error outranks the wait.
    pub(in crate::queue) fn is_suspension_report(
        &self,
        update: &StatusUpdate,
        next: NextStep,
    ) -> bool {
        self.wait_that_ended_attempt(update.fence).is_some()
            && !self.status.is_final()
            && next != NextStep::Final
    }

    /// Records that the job has made progress, so that a retry replays an earlier timeout.
    pub(in crate::queue) fn keep_signal_timeout_for_replay(&mut self) {
        if self.signals().is_some_and(|signals| signals.latest.timed_out.is_some()) {
            self.change_signals(|signals| signals.latest.timed_out = None);
        }
    }

    /// Prepares the waits for a manual retry, which would otherwise fail on the same timeout.
    pub(in crate::queue) fn reopen_timed_out_wait(&mut self) {
        if self.has_waits_or_signals() {
            self.change_signals(|signals| {
                if let Some(name) = std::mem::take(&mut signals.latest).timed_out {
                    signals.remove(&name);
                }
            });
        }
    }
}

/// Rejects a wait that every retry would get wrong in the same way.
fn validate_wait_request(job: &Job, request: &WaitRequest) -> Result<(), SignalError> {
    let name = &request.name;
    if let Some(fault) = request.validation_error() {
        return Err(SignalError::Invalid(fault));
    }
    if job.options().is_at_most_once() {
        return Err(SignalError::Invalid(format!(
            "cannot wait for {name:?}, because a woken job runs again: omit `at-most-once`"
        )));
    }
    if let Some(open) = job.wait_that_ended_attempt(request.fence) {
        return Err(SignalError::Conflict(format!(
            "cannot wait for {name:?} while the wait {:?} is open: wait for one at a time",
            open.name
        )));
    }
    let is_reused = |wait: StartedWait| {
        let (fence, call) = wait.last_call;
        wait.is_sleep != request.sleep || fence == request.fence && call != request.call
    };
    match job.signal_record(name).and_then(|record| record.wait) {
        Some(wait) if is_reused(wait) => Err(SignalError::Conflict(format!(
            "the name {name:?} is used twice: give each wait and sleep its own name, for example \
             with the loop's item in it"
        ))),
        None if job.signal_records().iter().filter(|it| it.wait.is_some()).count() >= WAITS_MAX => {
            Err(SignalError::Invalid(format!(
                "cannot wait for {name:?}, because a job may have at most {WAITS_MAX} waits and \
                 sleeps: continue in a new job"
            )))
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns a signal's value in the form that the job reads.
fn signal_value_for_job(job: &Job, signal: &NewSignal) -> Result<Bytes, SignalError> {
    let value = match (job.kind, &signal.json) {
        (Kind::Payload, Some(json)) => json,
        // The first value counts, so one that the task cannot parse could never be corrected.
        (Kind::Payload, None) if job.options().meta.get("task").is_some() => {
            let text = "a task receives JSON: send for example true, 42 or '\"text\"'";
            return Err(SignalError::Invalid(text.into()));
        }
        (Kind::Command | Kind::Payload, _) => &signal.text,
    };
    let fault = invalid_signal_error(&signal.name, value.len());
    fault.map_or_else(|| Ok(value.clone()), |fault| Err(SignalError::Invalid(fault)))
}

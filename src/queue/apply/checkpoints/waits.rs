//! Applies waits, from [`Level::WAITS`] on.
//!
//! An attempt that finds its wait open is *sealed*: when it ends, its job is *suspended* until the
//! signal or the deadline. The suspension looks for the signal again, so a signal that arrives
//! while the attempt is ending is not lost. `repeats.rs` handles an attempt that never gets to end.

use std::sync::Arc;

use crate::jobs::bulk::KeptProgress;
use crate::jobs::command::Event;
use crate::jobs::job::signals::{Signal, SignalError, SignalState, WaitRequest};
use crate::jobs::job::{PAST_MAX, Status, StatusUpdate, Verdict};
use crate::jobs::next_step::NextStep;
use crate::queue::apply::jobs::withdrawal_event;
use crate::queue::apply::retries::next_backoff_ms;
use crate::queue::job::{End, Job};
use crate::queue::machine::Machine;
use crate::queue::signals::{Call, LatestWaits, SignalRecord, StartedWait, WAITS_MAX};
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{JobId, Level, Millis};

impl Machine {
    /// Returns the outcome of a wait for a signal, or for `child`. If there is none yet, seals the
    /// attempt.
    pub(in crate::queue) fn start_or_resolve_wait(
        &mut self,
        request: &WaitRequest,
        child: Option<JobId>,
        events: &mut Vec<Event>,
    ) -> Result<Signal, SignalError> {
        if let Some(open) = self.resent_open_wait(request)? {
            return Ok(open);
        }
        let job = self.jobs.get(&request.job).ok_or(SignalError::StaleFence)?;
        validate_wait_request(job, request, child)?;
        let former = job.find_wait(&request.name).and_then(|(_, it)| it.call.as_deref().cloned());
        self.go_on_with_wait(request)?;
        self.record_wait(request, former.or(child.map(Call::new)), events)
    }

    /// Returns the open wait if this request has already sealed its attempt. Otherwise checks that
    /// the attempt is running.
    pub(super) fn resent_open_wait(
        &self,
        request: &WaitRequest,
    ) -> Result<Option<Signal>, SignalError> {
        let WaitRequest { job: id, fence, ref name, call, .. } = *request;
        let job = self.jobs.get(&id).ok_or(SignalError::StaleFence)?;
        let is_resent = |it: &&SignalRecord| {
            it.name == *name && it.wait.is_some_and(|wait| wait.last_call == (fence, call))
        };
        if let Some(record) = job.wait_that_ended_attempt(fence).filter(is_resent) {
            // A sealed attempt must end, even if the signal has arrived since.
            let open = self.signal_view(record);
            return Ok(Some(Signal { state: SignalState::Open, value: None, ..open }));
        }
        self.rejection_unless_running(id, fence).map_or(Ok(None), |_| Err(SignalError::StaleFence))
    }

    /// Records that a wait follows the failures of a script's steps.
    pub(super) fn go_on_with_wait(&mut self, request: &WaitRequest) -> Result<(), SignalError> {
        let WaitRequest { job: id, fence, ref name, .. } = *request;
        let job = self.jobs.get(&id).ok_or(SignalError::StaleFence)?;
        if job.has_open_failure(fence) && self.level >= Level::SAVED_FAILURES {
            match job.find_wait(name).is_some_and(|(_, it)| it.is_resolved()) {
                true => self.follow_failures((id, fence), name, |_| true),
                false => self.go_on_in_script((id, fence), name).map_err(SignalError::Rejected)?,
            }
        }
        Ok(())
    }

    /// Stores a valid wait with its outcome, or seals the attempt if there is none yet.
    pub(super) fn record_wait(
        &mut self,
        request: &WaitRequest,
        mut child: Option<Call>,
        events: &mut Vec<Event>,
    ) -> Result<Signal, SignalError> {
        let WaitRequest { job: id, fence, ref name, timeout_ms, sleep, stop, call, .. } = *request;
        let job = self.jobs.get(&id).ok_or(SignalError::StaleFence)?;
        let own = job.find_wait(name);
        if let Some((index, former)) = own.filter(|(_, it)| it.is_resolved()) {
            let wait = former.wait.map(|it| StartedWait { last_call: (fence, call), ..it });
            let record = SignalRecord { wait, call: child.map(Box::new), ..former.clone() };
            let view = self.signal_view(former);
            self.change_job(id, |job| {
                job.change_signals(|it| it.put(Some(index), record));
                job.end_doubt_about_call(|it| it.name == *name);
            });
            return Ok(view);
        }
        let mut values = job.records_of_signal(request.signal_name()).filter(|_| child.is_none());
        let source = values.find(|(_, it)| it.is_unread());
        drop(values);
        let sent = source.and_then(|(_, it)| it.sent.clone());
        let deadline_ms = own.and_then(|(_, it)| it.deadline_ms());
        let deadline_ms = deadline_ms.unwrap_or(Millis(self.now.0.saturating_add(timeout_ms)));
        let is_resolved = match &mut child {
            Some(child) => self.resolve_call(job, child, deadline_ms <= self.now),
            None => sent.is_some() || deadline_ms <= self.now,
        };
        let saves = job.checkpoint_records().map_or(0, |it| it.count_and_value_bytes().0 as u64);
        let position = (is_resolved && self.level >= Level::SIGNAL_QUEUES).then_some(saves);
        let is_replaceable = sent.is_some() && !sleep && self.level >= Level::SIGNAL_QUEUES;
        let last_call = (fence, call);
        let wait =
            Some(StartedWait { deadline_ms, is_sleep: sleep, is_resolved, last_call, position });
        // A call that has changed the state can no longer be rejected.
        let is_admitted =
            child.as_ref().is_some_and(|it| it.children.is_some() || !it.state.is_empty());
        let (signal, call) = (request.signal.clone(), child);
        let record =
            SignalRecord { name: Arc::clone(name), wait, sent, signal, call: call.map(Box::new) };
        let (own, source) = (own.map(|it| it.0), source.map(|it| it.0));
        if own.or(source).is_none()
            && !is_admitted
            && self.exceeds_memory_headroom(record.accounted_bytes())
        {
            return Err(SignalError::Exhausted);
        }
        let attempt = job.worker().map(|worker| (fence, job.attempt, worker.clone()));
        let must_stop = stop && !is_resolved;
        events.extend(withdrawal_event(job).filter(|_| must_stop));
        let view = self.signal_view(&record);
        self.change_job(id, |job| {
            job.change_signals(|signals| {
                signals.put_wait(
                    own,
                    source.filter(|_| !is_planted(Bug::ValueReceivedTwice)),
                    record,
                );
                signals.latest.timed_out = view.has_failed().then(|| Arc::clone(name));
                signals.latest.in_doubt = None;
                signals.latest.received = is_replaceable.then(|| Arc::clone(name));
                let is_awaited = signals.latest.sealed.as_ref().is_some_and(|it| it.1 == *name);
                signals.latest.is_repeating &= !(is_resolved && is_awaited);
                if !is_resolved {
                    signals.latest.sealed = Some((fence, Arc::clone(name)));
                    let attempts = &mut signals.latest.attempts;
                    attempts.extend(attempt);
                    attempts.drain(..attempts.len().saturating_sub(PAST_MAX));
                }
            });
            if is_resolved {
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
        let sealed = job.and_then(|job| Some((job, job.wait_that_ended_attempt(job.fence()?)?)));
        let Some((job, record)) = sealed else { return false };
        let held_ms = match is_planted(Bug::SignalLosesWakeUp) {
            true => record.deadline_ms(),
            false => self.hold_until_wait_ends_or(job, record, None),
        };
        let held_ms = held_ms.filter(|at| *at > self.now);
        self.postponed.0.insert(id);
        self.change_job(id, |job| {
            job.status = Status::Pending;
            job.attempt = job.attempt.saturating_add(1);
            job.end_repeat();
            job.with_extra(|extra| {
                (extra.forgiven, extra.held_ms) = (extra.forgiven.saturating_add(1), held_ms);
            });
        });
        if held_ms.is_none() {
            self.time_out_overdue_calls(id);
        }
        true
    }

    /// Returns until when an open wait holds its job, unless a retry is due earlier. Returns `None`
    /// if its signal has arrived, or its child has ended.
    pub(super) fn hold_until_wait_ends_or(
        &self,
        job: &Job,
        record: &SignalRecord,
        retry_ms: Option<Millis>,
    ) -> Option<Millis> {
        let child = record.child().filter(|_| !record.awaits_room());
        let has_ended = child.is_some_and(|child| self.has_child_ended(job, child));
        let deadline_ms = record.deadline_ms().filter(|_| record.sent.is_none() && !has_ended)?;
        [Some(deadline_ms), retry_ms, self.next_poll_ms(record)].into_iter().flatten().min()
    }

    /// Returns whether the wait of a pending job is over.
    pub(in crate::queue) fn is_woken(&self, job: &Job) -> bool {
        let until = |record| self.hold_until_wait_ends_or(job, record, None);
        job.suspending_wait().is_some_and(|record| until(record).is_none_or(|at| at <= self.now))
    }

    /// Applies the report of a sealed attempt, which may have been suspended already.
    pub(in crate::queue) fn apply_suspension_report(
        &mut self,
        update: &StatusUpdate,
        next: NextStep,
    ) {
        if self.jobs.get(&update.job).is_some_and(|job| job.fence() == Some(update.fence)) {
            if next == NextStep::StepFailed {
                self.retry_beside_wait(update);
            }
            self.suspend_if_attempt_began_wait(update.job);
            self.store_attempt_output(
                update.job,
                &Verdict { completed: false, ..update.verdict.clone() },
            );
        }
    }

    /// Schedules a retry of a sealed attempt, if one is left. The signal may depend on the failed
    /// step, so the step must not wait for it. The signal and the deadline still wake the job.
    fn retry_beside_wait(&mut self, update: &StatusUpdate) {
        let job = self.jobs.get(&update.job).filter(|job| job.status == Status::Running);
        if let Some(job) = job.filter(|job| job.attempts_used() <= job.options().retries)
            && let Some(record) = job.wait_that_ended_attempt(update.fence)
            && record.wait.is_some_and(|wait| !wait.is_sleep)
        {
            let retry_ms = Millis(self.now.0.saturating_add(next_backoff_ms(job)));
            let held_ms = self.hold_until_wait_ends_or(job, record, Some(retry_ms));
            self.requeue_for_retry(update.job, &End::reported(&update.verdict), held_ms);
        }
    }
}

impl Job {
    /// Returns whether a report stands for a wait. A final error outranks the wait.
    pub(in crate::queue) fn is_suspension_report(
        &self,
        update: &StatusUpdate,
        next: NextStep,
    ) -> bool {
        // A repeat that was sealed by its end has never seen the wait.
        self.wait_that_ended_attempt(update.fence).is_some()
            && self.attempt_ended_by_wait(update.fence).is_some()
            && !self.status.is_final()
            && next != NextStep::Final
    }

    /// Gives a woken job all its retries. The code before its wait runs again, and may fail too.
    pub(in crate::queue) fn start_after_wait(&mut self) {
        self.reset_attempt_count();
        self.end_repeat();
    }

    /// Records that the job has made progress, so that its last wait keeps its outcome.
    pub(super) fn make_wait_outcome_final(&mut self) {
        if self.has_call_in_doubt() {
            self.change_signals(|it| it.latest.in_doubt = None);
        }
        let latest = self.signals().map(|signals| &signals.latest);
        if latest.is_some_and(|it| it.timed_out.is_some() || it.received.is_some()) {
            self.change_signals(|it| (it.latest.timed_out, it.latest.received) = (None, None));
        }
    }

    /// Reopens the calls whose outcomes the job has not read. Their children ended with the job.
    pub(in crate::queue) fn reopen_unread_calls(&mut self) {
        let records = self.signal_records().iter().enumerate();
        let unread = records.filter(|(_, it)| it.call.is_some() && !it.is_resolved());
        let indexes: Vec<usize> = unread.map(|(index, _)| index).collect();
        if !indexes.is_empty() {
            self.change_signals(|signals| signals.reopen_each(&indexes));
        }
    }

    /// Prepares the waits for a manual retry, which would otherwise fail on the same timeout. The
    /// last value stays replaceable, because people retry before they suspect it.
    pub(in crate::queue) fn prepare_waits_for_retry(&mut self, keeps: KeptProgress) {
        let Some(signals) = self.signals() else { return };
        let (kept, reopened) = match keeps {
            KeptProgress::StepsAndWaits => (signals.latest.timed_out.clone(), None),
            KeptProgress::Steps | KeptProgress::Nothing => {
                (None, signals.latest.timed_out.as_ref())
            }
        };
        let index = reopened.and_then(|name| self.find_wait(name)).map(|(index, _)| index);
        self.change_signals(|signals| {
            let LatestWaits { received, in_doubt, .. } = std::mem::take(&mut signals.latest);
            signals.latest =
                LatestWaits { received, in_doubt, timed_out: kept, ..LatestWaits::default() };
            if let Some(index) = index {
                signals.reopen(index);
            }
        });
    }
}

/// Rejects a wait that every retry would get wrong in the same way.
pub(super) fn validate_wait_request(
    job: &Job,
    request: &WaitRequest,
    child: Option<JobId>,
) -> Result<(), SignalError> {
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
    match job.find_wait(name).map(|(_, record)| record) {
        Some(record) if record.wait.is_some_and(is_reused) => Err(SignalError::Conflict(format!(
            "the name {name:?} is used twice: give each wait and sleep its own name, for example \
             with the loop's item in it, and pass `signal` to await one signal again"
        ))),
        Some(record) if record.child() != child => Err(SignalError::Conflict(format!(
            "the wait {name:?} began for {}, and cannot change: give it a new name",
            record.child().map_or("a signal".into(), |child| format!("child {child}"))
        ))),
        Some(record) if record.signal_name() != request.signal_name() => {
            Err(SignalError::Conflict(format!(
                "the wait {name:?} began for signal {:?}, and cannot change to {:?}: give it a new \
                 name",
                record.signal_name(),
                request.signal_name()
            )))
        }
        None if job.signal_records().iter().filter(|it| it.wait.is_some()).count() >= WAITS_MAX => {
            Err(SignalError::Invalid(format!(
                "cannot wait for {name:?}, because a job may have at most {WAITS_MAX} waits and \
                 sleeps: continue in a new job"
            )))
        }
        Some(_) | None => Ok(()),
    }
}

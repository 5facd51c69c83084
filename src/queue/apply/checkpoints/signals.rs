//! Stores and replaces the values of signals, from [`crate::types::Level::WAITS`] on.

use std::sync::Arc;

use bytes::Bytes;

use crate::jobs::job::Status;
use crate::jobs::job::signals::{NewSignal, SignalError, SignalReceipt, invalid_signal_error};
use crate::queue::job::{Job, Kind};
use crate::queue::machine::Machine;
use crate::queue::signals::{JOB_SIGNAL_BYTES_MAX, SentValue, SignalRecord};
use crate::seeded_bugs::{Bug, is_planted};

impl Machine {
    /// Stores a value, and wakes the job if it waits for that signal.
    pub(in crate::queue) fn send_signal(
        &mut self,
        signal: &NewSignal,
    ) -> Result<SignalReceipt, SignalError> {
        let (id, name, key) = (signal.job, &signal.name, signal.options.key.as_deref());
        let job = self.jobs.get(&id).filter(|_| !self.is_hidden_from_caller(id));
        let job = job.ok_or(SignalError::NotFound)?;
        let (value, status) = (signal_value_for_job(job, signal)?, job.status);
        let wait = signal.options.wait.as_deref();
        let is_same_send = |it: &SignalRecord| match wait {
            Some(wait) => it.wait.is_some() && *it.name == *wait,
            None => it.key() == key,
        };
        let known = job
            .records_of_signal(name)
            .find_map(|(_, it)| it.sent.as_ref().filter(|_| is_same_send(it)));
        let target = match (known, wait) {
            (Some(sent), _) if sent.value == value => {
                return Ok(SignalReceipt { status, duplicate: true });
            }
            _ if signal.options.replace => Some(wait_to_correct(job, signal)?),
            (Some(_), Some(wait)) => return Err(already_answered_error(wait)),
            (Some(_), None) => return Err(conflicting_value_error(job, signal)),
            (None, Some(wait)) => Some(self.wait_to_answer(job, signal, wait)?),
            (None, None) => self.wait_for_new_value(job, signal)?,
        };
        let (index, former) = target.unzip();
        let stored: usize = job.signal_records().iter().map(|it| it.value_bytes()).sum();
        if stored + value.len() - former.map_or(0, SignalRecord::value_bytes) > JOB_SIGNAL_BYTES_MAX
        {
            let why =
                format!("a job may have {JOB_SIGNAL_BYTES_MAX} bytes of signals; send less data");
            return Err(rejection(signal, &why));
        }
        let sender = self.by.as_ref().map(|by| Arc::clone(&by.name));
        let (sent_ms, key) = (self.applied_wall_time(), key.map(Arc::from));
        let sent = Some(SentValue { value, sender, sent_ms, key });
        let record = match former {
            Some(former) => SignalRecord { sent, ..former.clone() },
            None => {
                SignalRecord { name: Arc::clone(name), wait: None, sent, signal: None, call: None }
            }
        };
        // Only an awaited signal lets a job finish, so only that may use the headroom.
        let growth = record.accounted_bytes();
        let is_full = self.resident_bytes().saturating_add(growth) > self.limits.resident_bytes_max;
        if is_full && (former.is_none() || self.exceeds_memory_headroom(growth)) {
            return Err(SignalError::Exhausted);
        }
        let wakes = job
            .suspending_wait()
            .is_some_and(|it| *it.signal_name() == **name && it.call.is_none());
        self.change_job(id, |job| {
            job.change_signals(|signals| signals.put(index, record));
            if wakes {
                job.with_extra(|extra| extra.held_ms = None);
            }
        });
        Ok(SignalReceipt { status, duplicate: false })
    }

    /// Returns the wait with this name, if it is the one that takes the signal's next value.
    fn wait_to_answer<'a>(
        &self,
        job: &'a Job,
        signal: &NewSignal,
        name: &str,
    ) -> Result<(usize, &'a SignalRecord), SignalError> {
        let is_open = |it: &SignalRecord| {
            *it.name == *name && it.wait.is_some_and(|wait| wait.deadline_ms > self.now)
        };
        self.wait_for_new_value(job, signal)?.filter(|(_, it)| is_open(it)).ok_or_else(|| {
            let why = format!("the wait {name:?} has ended; see what the job is waiting for now");
            rejection(signal, &why)
        })
    }

    /// Returns the open wait that gets a value with a new key, or `None` if the value is queued.
    fn wait_for_new_value<'a>(
        &self,
        job: &'a Job,
        signal: &NewSignal,
    ) -> Result<Option<(usize, &'a SignalRecord)>, SignalError> {
        let name = &signal.name;
        let last = job.records_of_signal(name).rfind(|(_, it)| it.wait.is_some());
        // A round declares that the job may wait again. A plain wait closes its signal.
        let plain = last.map(|(_, it)| it).filter(|it| it.signal.is_none());
        let has_unread = job.records_of_signal(name).any(|(_, it)| it.is_unread());
        if plain.is_some_and(|it| it.sent.is_some() || has_unread && !it.is_resolved()) {
            return Err(SignalError::Conflict(format!(
                "signal {name:?} already has a value, and its wait takes only one: see `raftq show \
                 {}`",
                job.id
            )));
        }
        let is_late = plain.and_then(|it| it.wait).is_some_and(|it| it.deadline_ms <= self.now);
        let open = last
            .filter(|(_, it)| !it.is_resolved() || is_planted(Bug::ValueLostBetweenRounds))
            .filter(|_| !has_unread);
        let why = if job.is_array() {
            "an array runs nothing itself; send the signal to an element".into()
        } else if matches!(job.status, Status::Completed | Status::Cancelled) {
            format!("the job is {}", job.status.as_str())
        } else if is_late && !is_planted(Bug::SignalAfterTimeout) {
            "its wait has timed out".into()
        } else if let Some(limit) = job.reached_unread_limit(self.level).filter(|_| open.is_none())
        {
            format!("the job has {limit} unread signals; send it again once the job has read some")
        } else {
            return Ok(open);
        };
        Err(rejection(signal, &why))
    }
}

/// Returns the wait whose value a sender may replace. The key must match, so that a delayed repeat
/// of the request cannot overwrite a later value.
fn wait_to_correct<'a>(
    job: &'a Job,
    signal: &NewSignal,
) -> Result<(usize, &'a SignalRecord), SignalError> {
    let why = match job.replaceable_wait() {
        _ if job.status != Status::Failed => {
            format!("the job is {}; only a failed job's value can be replaced", job.status.as_str())
        }
        None => "the job has no value to replace, because it has saved or awaited something since \
                 its last one, or has received none at level 12; `dead retry --restart` discards \
                 all steps and signals"
            .into(),
        Some((_, last)) if *last.signal_name() != *signal.name => {
            format!(
                "only the last value can be replaced, which is of signal {:?}",
                last.signal_name()
            )
        }
        Some((_, last)) if last.key() != signal.options.key.as_deref() => match last.key() {
            Some(key) => format!("only the last value can be replaced; pass its key, {key:?}"),
            None => "only the last value can be replaced, and it has no key; omit the key".into(),
        },
        Some(found) => return Ok(found),
    };
    Err(rejection(signal, &why))
}

fn conflicting_value_error(job: &Job, signal: &NewSignal) -> SignalError {
    let name = &signal.name;
    let advice = if wait_to_correct(job, signal).is_ok() {
        "to correct it, use `raftq send --replace`".into()
    } else if job.records_of_signal(name).any(|(_, it)| it.signal.is_some()) {
        "to add a value, give it a new key".into()
    } else {
        format!("see `raftq show {}`", job.id)
    };
    SignalError::Conflict(format!(
        "signal {name:?} was already sent with another value, and the first one counts: {advice}"
    ))
}

fn already_answered_error(wait: &str) -> SignalError {
    SignalError::Conflict(format!(
        "the wait {wait:?} already has another answer, and the first one counts: see what the job \
         is waiting for now"
    ))
}

fn rejection(signal: &NewSignal, why: &str) -> SignalError {
    SignalError::Rejected(format!("signal {:?} was not accepted: {why}", signal.name))
}

/// Returns a signal's value in the form that the job reads.
fn signal_value_for_job(job: &Job, signal: &NewSignal) -> Result<Bytes, SignalError> {
    let value = match (job.kind, &signal.json) {
        (Kind::Payload, Some(json)) => json,
        // A value that the task cannot parse would fail the job.
        (Kind::Payload, None) if job.options().meta.get("task").is_some() => {
            let text = "a task receives JSON: send true for yes, false for no, or another value \
                        such as 42 or \"text\" with its quotes";
            return Err(SignalError::Invalid(text.into()));
        }
        (Kind::Command | Kind::Payload, _) => &signal.text,
    };
    let fault = invalid_signal_error(&signal.name, signal.options.key.as_deref(), value.len());
    fault.map_or_else(|| Ok(value.clone()), |fault| Err(SignalError::Invalid(fault)))
}

//! The waits and signals of one job, with their size and hash.
//!
//! They are separate from the checkpoints, so that a sender cannot forge the result of a step.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::jobs::job::Status;
use crate::jobs::job::signals::{Signal, SignalState};
use crate::msgpack::unpack::list;
use crate::queue::digest::{Fold, Sum};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::types::{Fence, JobId, Millis, WorkerId};

/// Maximum number of waits and sleeps per job.
pub(crate) const WAITS_MAX: usize = 1000;

/// Maximum number of signals per job that precede their waits.
pub(crate) const EARLY_SIGNALS_MAX: usize = 100;

/// Maximum size of all signal values of one job.
pub(crate) const JOB_SIGNAL_BYTES_MAX: usize = 1 << 20;

/// The accounting overhead of one record, excluding its name and value.
const RECORD_BYTES: u64 = 384;

/// A job's waits and signals, in the order in which their names first appeared.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Signals {
    records: Vec<Arc<SignalRecord>>,
    pub(in crate::queue) latest: LatestWaits,
    accounted_bytes: u64,
    sum: Sum,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::queue) struct LatestWaits {
    /// The last attempt that found a wait open, and that wait. Such an attempt is *sealed*.
    pub(in crate::queue) sealed: Option<(Fence, Arc<str>)>,
    /// The wait that timed out, if the job has saved and awaited nothing since.
    pub(in crate::queue) timed_out: Option<Arc<str>>,
    /// The number and worker of the last `PAST_MAX` sealed attempts, for reading their output.
    #[serde(deserialize_with = "list")]
    pub(in crate::queue) attempts: Vec<(Fence, u32, WorkerId)>,
}

/// All that is known about one name. At least one of `wait` and `sent` is set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::queue) struct SignalRecord {
    pub(in crate::queue) name: Arc<str>,
    pub(in crate::queue) wait: Option<StartedWait>,
    pub(in crate::queue) sent: Option<SentValue>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::queue) struct StartedWait {
    /// In log time. No signal is accepted from then on, so a wait has one outcome.
    pub(in crate::queue) deadline_ms: Millis,
    pub(in crate::queue) is_sleep: bool,
    /// Whether an attempt has received the outcome.
    pub(in crate::queue) is_resolved: bool,
    /// The attempt and the call that last asked for the outcome.
    pub(in crate::queue) last_call: (Fence, u64),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::queue) struct SentValue {
    pub(in crate::queue) value: Bytes,
    pub(in crate::queue) sender: Option<Arc<str>>,
    /// In wall time.
    pub(in crate::queue) sent_ms: Millis,
}

impl SignalRecord {
    pub(in crate::queue) fn value_bytes(&self) -> usize {
        self.sent.as_ref().map_or(0, |sent| sent.value.len())
    }

    pub(in crate::queue) fn accounted_bytes(&self) -> u64 {
        RECORD_BYTES + (self.name.len() + self.value_bytes()) as u64
    }

    fn hash(&self) -> u128 {
        let mut fold = Fold::new(b'W');
        fold.bytes(self.name.as_bytes());
        if let Some(StartedWait { deadline_ms, is_sleep, is_resolved, last_call }) = self.wait {
            fold.u8(b'w').millis(deadline_ms).u8(is_sleep.into()).u8(is_resolved.into());
            fold.fence(last_call.0).u64(last_call.1);
        }
        if let Some(SentValue { value, sender, sent_ms }) = &self.sent {
            let sender = sender.as_deref().unwrap_or_default();
            fold.u8(b's').bytes(value).bytes(sender.as_bytes()).millis(*sent_ms);
        }
        fold.finish()
    }
}

impl Signals {
    /// Adds a record, or replaces the one with its name.
    pub(in crate::queue) fn put(&mut self, record: SignalRecord) {
        let position = self.remove(&record.name).unwrap_or(self.records.len());
        self.accounted_bytes += record.accounted_bytes();
        self.sum.add(record.hash());
        self.records.insert(position, Arc::new(record));
    }

    /// Removes a record, and returns the position that it had.
    pub(in crate::queue) fn remove(&mut self, name: &str) -> Option<usize> {
        let position = self.records.iter().rposition(|record| *record.name == *name)?;
        let former = self.records.remove(position);
        self.accounted_bytes -= former.accounted_bytes();
        self.sum.take(former.hash());
        Some(position)
    }

    pub(in crate::queue) fn accounted_bytes(&self) -> u64 {
        self.accounted_bytes
    }

    pub(in crate::queue) fn add_to_digest(&self, fold: &mut Fold) {
        let LatestWaits { sealed, timed_out, attempts } = &self.latest;
        fold.u8(b'W').id(&self.sum.value().to_le_bytes());
        fold.bytes(timed_out.as_deref().unwrap_or_default().as_bytes());
        for (fence, number, worker) in attempts {
            fold.fence(*fence).u64(u64::from(*number)).bytes(worker.as_str().as_bytes());
        }
        if let Some((fence, name)) = sealed {
            fold.fence(*fence).bytes(name.as_bytes());
        }
    }
}

impl Job {
    pub(in crate::queue) fn signals(&self) -> Option<&Signals> {
        self.extra.as_ref()?.signals.as_deref()
    }

    /// Returns whether the job has any wait or signal.
    pub(crate) fn has_waits_or_signals(&self) -> bool {
        self.signals().is_some()
    }

    pub(in crate::queue) fn signal_records(&self) -> &[Arc<SignalRecord>] {
        self.signals().map_or(&[], |signals| &signals.records)
    }

    pub(in crate::queue) fn signal_record(&self, name: &str) -> Option<&SignalRecord> {
        self.signal_records().iter().rfind(|record| *record.name == *name).map(Arc::as_ref)
    }

    /// Like [`Job::worker_under`], but also knows the latest attempts that ended in a wait.
    pub(crate) fn worker_with_output_of(&self, fence: Fence) -> Option<&WorkerId> {
        self.worker_under(fence).or_else(|| Some(self.attempt_ended_by_wait(fence)?.1))
    }

    /// Returns the number and the worker of a recent attempt that found a wait open.
    pub(crate) fn attempt_ended_by_wait(&self, fence: Fence) -> Option<(u32, &WorkerId)> {
        let (_, number, worker) =
            self.signals()?.latest.attempts.iter().find(|it| it.0 == fence)?;
        Some((*number, worker))
    }

    /// Returns the wait that sealed the attempt with this fence.
    pub(in crate::queue) fn wait_that_ended_attempt(&self, fence: Fence) -> Option<&SignalRecord> {
        let (_, name) = self.signals()?.latest.sealed.as_ref().filter(|it| it.0 == fence)?;
        self.signal_record(name)
    }

    /// Returns the wait in which a pending job's last attempt ended.
    pub(in crate::queue) fn suspending_wait(&self) -> Option<&SignalRecord> {
        self.wait_that_ended_attempt(self.fence().filter(|_| self.status == Status::Pending)?)
    }

    /// Returns whether the last attempt found a wait open.
    pub(crate) fn last_attempt_reached_unresolved_wait(&self) -> bool {
        self.fence().is_some_and(|fence| self.wait_that_ended_attempt(fence).is_some())
    }

    /// Returns whether the job is pending because of a wait, which may be over by now.
    pub(crate) fn is_suspended(&self) -> bool {
        self.suspending_wait().is_some()
    }

    /// Returns the name of the wait that holds the job, and whether it is a sleep.
    pub(crate) fn awaited_signal_or_sleep(&self) -> Option<(&str, bool)> {
        let record = self.held_ms().and(self.suspending_wait())?;
        Some((&record.name, record.wait?.is_sleep))
    }

    /// Changes the waits and signals, and drops their container if it becomes empty.
    pub(in crate::queue) fn change_signals(&mut self, change: impl FnOnce(&mut Signals)) {
        self.with_extra(|extra| {
            change(Arc::make_mut(extra.signals.get_or_insert_default()));
            extra.signals.take_if(|signals| signals.records.is_empty());
        });
    }
}

impl Machine {
    pub(crate) fn signals_of(&self, job: &Job) -> Vec<Signal> {
        job.signal_records().iter().map(|record| self.signal_view(record)).collect()
    }

    /// Returns the wait or sleep that holds a pending job.
    pub(crate) fn current_wait(&self, job: &Job) -> Option<Signal> {
        job.held_ms().and(job.suspending_wait()).map(|record| self.signal_view(record))
    }

    /// Returns the status with which a worker learns of a withdrawal. A worker kills an attempt at
    /// once if its job is pending, but one that stops for a wait gets the time of a cancelled one.
    pub(crate) fn status_for_withdrawn_attempt(&self, id: JobId, fence: Fence) -> Option<Status> {
        let job = self.jobs.get(&id)?;
        let is_stopping = self.stopping.get(id).is_some_and(|attempt| attempt.fence == fence);
        Some(if is_stopping && job.is_suspended() { Status::Cancelled } else { job.status })
    }

    /// Returns the wall time at which a suspended job's wait ended.
    pub(crate) fn wait_ended_at(&self, job: &Job) -> Option<Millis> {
        let record = job.suspending_wait().filter(|_| job.held_ms().is_none())?;
        // After `run-now`, the deadline is still ahead.
        let deadline_ms = self.calendar.to_wall_time(record.wait?.deadline_ms.min(self.now));
        Some(record.sent.as_ref().map_or(deadline_ms, |sent| sent.sent_ms))
    }

    pub(in crate::queue) fn signal_view(&self, record: &SignalRecord) -> Signal {
        let (wait, sent) = (record.wait, record.sent.as_ref());
        Signal {
            name: record.name.to_string(),
            state: match (wait.is_some_and(|wait| wait.is_resolved), sent.is_some()) {
                (false, true) => SignalState::Unread,
                (false, false) => SignalState::Open,
                (true, true) => SignalState::Received,
                (true, false) => SignalState::TimedOut,
            },
            sleep: wait.is_some_and(|wait| wait.is_sleep),
            value: sent.map(|sent| sent.value.clone()),
            sender: sent.and_then(|sent| sent.sender.as_deref()).map(String::from),
            sent_ms: sent.map(|sent| sent.sent_ms),
            until_ms: wait.map(|wait| self.calendar.to_wall_time(wait.deadline_ms)),
        }
    }
}

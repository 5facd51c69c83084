//! The waits and signals of one job, with their size and hash.
//!
//! They are separate from the checkpoints, so that a sender cannot forge the result of a step.
//!
//! A signal is a queue of values. A value is stored in the signal's open wait if there is one, and
//! otherwise in a record of its own, until a wait takes it. Either way it is *unread* until an
//! attempt resolves that wait. Each value is in exactly one record, so it is received at most once.

use std::sync::Arc;

use bytes::Bytes;
use serde::ser::SerializeTuple;
use serde::{Deserialize, Serialize, Serializer};

use crate::jobs::job::Status;
use crate::jobs::job::children::ChildStatus;
use crate::jobs::job::signals::{Signal, SignalState};
use crate::jobs::job::waiting::WaitKind;
use crate::msgpack::unpack::list;
use crate::queue::digest::{Fold, Sum};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::types::{Fence, JobId, Level, Millis, WorkerId};

/// Maximum number of waits and sleeps per job.
pub(crate) const WAITS_MAX: usize = 1000;

/// Maximum number of unread values per job. An open wait accepts its value even at this limit.
pub(crate) const UNREAD_VALUES_MAX: usize = 1000;

/// Below level 12, the maximum number of signals per job that precede their waits.
pub(crate) const EARLY_SIGNALS_MAX: usize = 100;

/// Maximum size of all signal values of one job.
pub(crate) const JOB_SIGNAL_BYTES_MAX: usize = 1 << 20;

pub(in crate::queue) const CHILD_ERROR_BYTES_MAX: usize = 256;

/// Explains the timeout of a call that never had children.
pub(in crate::queue) const NO_ROOM: &str = "the cluster had no room for the call's children: raise \
    `raftq cluster limits --resident-max`, or see `raftq cluster status` for a shortage";

/// The accounting overhead of a call, including its child's entry in the index.
const CALL_BYTES: usize = 128;

/// The accounting overhead of one record, excluding its name and value.
const RECORD_BYTES: u64 = 384;

/// A job's waits and signals, oldest first. The unread values of a signal are in the order of
/// their sends, and its last wait is the one that an attempt has most recently found unresolved.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Signals {
    records: Vec<Arc<SignalRecord>>,
    pub(in crate::queue) latest: LatestWaits,
    accounted_bytes: u64,
    sum: Sum,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(in crate::queue) struct LatestWaits {
    /// The last attempt that found a wait open, and that wait. Such an attempt is *sealed*.
    pub(in crate::queue) sealed: Option<(Fence, Arc<str>)>,
    /// The wait that timed out, or the call that failed, unless the job has acted on that since.
    pub(in crate::queue) timed_out: Option<Arc<str>>,
    /// The number and worker of the last `PAST_MAX` sealed attempts, for reading their output.
    #[serde(deserialize_with = "list")]
    pub(in crate::queue) attempts: Vec<(Fence, u32, WorkerId)>,
    /// The wait that received a value, if the job has saved and awaited nothing since.
    #[serde(default)]
    pub(in crate::queue) received: Option<Arc<str>>,
    /// Set while the job repeats an attempt that was lost or interrupted beside the wait in
    /// `sealed`. See `apply/checkpoints/repeats.rs`.
    #[serde(default)]
    pub(in crate::queue) is_repeating: bool,
    /// Replaces `timed_out` for a call whose reader was lost, and may have acted on the failure. A
    /// later attempt that stops at the call shows that it had not.
    #[serde(default)]
    pub(in crate::queue) in_doubt: Option<Arc<str>>,
}

/// Omits the trailing fields that are unset, because lower levels do not know them.
impl Serialize for LatestWaits {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { sealed, timed_out, attempts, received, is_repeating, in_doubt } = self;
        let has_repeating = *is_repeating || in_doubt.is_some();
        let has_received = received.is_some() || has_repeating;
        let optional = [has_received, has_repeating, in_doubt.is_some()];
        let count = 3 + optional.into_iter().filter(|it| *it).count();
        let mut fields = serializer.serialize_tuple(count)?;
        fields.serialize_element(sealed)?;
        fields.serialize_element(timed_out)?;
        fields.serialize_element(attempts)?;
        if has_received {
            fields.serialize_element(received)?;
        }
        if has_repeating {
            fields.serialize_element(is_repeating)?;
        }
        if in_doubt.is_some() {
            fields.serialize_element(in_doubt)?;
        }
        fields.end()
    }
}

/// A wait, a value, or both. In its parts, the field of level 12 must stay last, because it is not
/// serialized if it is empty.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(in crate::queue) struct SignalRecord {
    /// The name of the wait, or else of the signal.
    pub(in crate::queue) name: Arc<str>,
    pub(in crate::queue) wait: Option<StartedWait>,
    pub(in crate::queue) sent: Option<SentValue>,
    /// The signal of a round.
    #[serde(default)]
    pub(in crate::queue) signal: Option<Arc<str>>,
    /// Set if the wait is for a child. No signal reaches such a wait.
    #[serde(default)]
    pub(in crate::queue) call: Option<Box<Call>>,
}

/// Omits the trailing fields that are unset, because lower levels do not know them.
impl Serialize for SignalRecord {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { name, wait, sent, signal, call } = self;
        let has_signal = signal.is_some() || call.is_some();
        let count = 3 + usize::from(has_signal) + usize::from(call.is_some());
        let mut fields = serializer.serialize_tuple(count)?;
        fields.serialize_element(name)?;
        fields.serialize_element(wait)?;
        fields.serialize_element(sent)?;
        if has_signal {
            fields.serialize_element(signal)?;
        }
        if call.is_some() {
            fields.serialize_element(call)?;
        }
        fields.end()
    }
}

/// What a wait for a child adds to its record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::queue) struct Call {
    pub(in crate::queue) child: JobId,
    /// Set once an attempt has read how the child ended.
    pub(in crate::queue) outcome: Option<ChildOutcome>,
    /// Set after a manual retry, until an attempt starts the wait again with a new deadline.
    pub(in crate::queue) is_reopened: bool,
    /// From [`Level::CALLS`] on. Must stay last, because the default is not serialized.
    #[serde(default, skip_serializing_if = "CallState::is_empty")]
    pub(in crate::queue) state: CallState,
    /// `None` while the call awaits room, or if the job has submitted its child itself. Images
    /// store this separately.
    #[serde(skip)]
    pub(in crate::queue) children: Option<Arc<Children>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::queue) struct CallState {
    /// The deadline has passed, and the cluster has begun to stop the child.
    pub(in crate::queue) is_past_deadline: bool,
    /// The child was unfinished at the deadline. Only its completion can still be received.
    pub(in crate::queue) has_timed_out: bool,
    /// How often the call has found no room for its children, or 0 once it has them.
    pub(in crate::queue) room_polls: u32,
    /// The room that the call awaits, or 0 if only the leader can tell when there is room.
    pub(in crate::queue) room_bytes: u64,
    /// The innermost job whose failure is the outcome.
    pub(in crate::queue) cause: Option<JobId>,
}

impl CallState {
    pub(in crate::queue) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The children of a call, in the order of its last request.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::queue) struct Children {
    /// The length of the list, or `None` for one child.
    pub(in crate::queue) count: Option<u32>,
    /// One for each child, or one for all.
    pub(in crate::queue) digests: Bytes,
    /// Each child's position in the array. Empty until the order has changed.
    #[serde(deserialize_with = "list")]
    pub(in crate::queue) positions: Vec<u16>,
}

impl Children {
    pub(in crate::queue) fn position_of(&self, index: usize) -> u16 {
        self.positions.get(index).copied().unwrap_or(u16::try_from(index).unwrap_or(u16::MAX))
    }

    fn accounted_bytes(&self) -> usize {
        CALL_BYTES + self.digests.len() + size_of_val(self.positions.as_slice())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::queue) struct ChildOutcome {
    pub(in crate::queue) status: ChildStatus,
    /// At most [`CHILD_ERROR_BYTES_MAX`], and empty if there is none.
    pub(in crate::queue) error: Box<str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::queue) struct StartedWait {
    /// In log time. A plain wait accepts no value from then on.
    pub(in crate::queue) deadline_ms: Millis,
    pub(in crate::queue) is_sleep: bool,
    /// Whether an attempt has received the outcome.
    pub(in crate::queue) is_resolved: bool,
    /// The attempt and the call that last asked for the outcome.
    pub(in crate::queue) last_call: (Fence, u64),
    /// See [`Signal::position`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::queue) position: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::queue) struct SentValue {
    pub(in crate::queue) value: Bytes,
    pub(in crate::queue) sender: Option<Arc<str>>,
    /// In wall time.
    pub(in crate::queue) sent_ms: Millis,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::queue) key: Option<Arc<str>>,
}

impl SignalRecord {
    /// Returns the name that a sender needs.
    pub(in crate::queue) fn signal_name(&self) -> &str {
        self.signal.as_ref().unwrap_or(&self.name)
    }

    pub(in crate::queue) fn key(&self) -> Option<&str> {
        self.sent.as_ref()?.key.as_deref()
    }

    pub(in crate::queue) fn is_resolved(&self) -> bool {
        self.wait.is_some_and(|wait| wait.is_resolved)
    }

    pub(in crate::queue) fn child(&self) -> Option<JobId> {
        Some(self.call.as_ref()?.child)
    }

    pub(in crate::queue) fn child_outcome(&self) -> Option<&ChildOutcome> {
        self.call.as_ref()?.outcome.as_ref()
    }

    pub(in crate::queue) fn call_state(&self) -> CallState {
        self.call.as_ref().map(|call| call.state).unwrap_or_default()
    }

    pub(in crate::queue) fn awaits_room(&self) -> bool {
        self.call_state().room_polls > 0
    }

    /// Returns whether this is a call, and an attempt has received its timeout.
    pub(in crate::queue) fn has_delivered_timeout(&self) -> bool {
        self.is_resolved() && self.call.as_ref().is_some_and(|call| call.outcome.is_none())
    }

    /// Returns the deadline, unless the wait has yet to start.
    pub(in crate::queue) fn deadline_ms(&self) -> Option<Millis> {
        self.wait.filter(|_| !self.is_reopened_call()).map(|wait| wait.deadline_ms)
    }

    pub(in crate::queue) fn is_reopened_call(&self) -> bool {
        self.call.as_ref().is_some_and(|call| call.is_reopened)
    }

    pub(in crate::queue) fn is_unread(&self) -> bool {
        self.sent.is_some() && !self.is_resolved()
    }

    pub(in crate::queue) fn value_bytes(&self) -> usize {
        self.sent.as_ref().map_or(0, |sent| sent.value.len())
    }

    pub(in crate::queue) fn accounted_bytes(&self) -> u64 {
        let names = [Some(&*self.name), self.signal.as_deref(), self.key()];
        let name_bytes: usize = names.into_iter().flatten().map(str::len).sum();
        let error_bytes = self.child_outcome().map_or(0, |it| it.error.len());
        let call_bytes = self.call.as_ref().map_or(0, |call| {
            CALL_BYTES + error_bytes + call.children.as_ref().map_or(0, |it| it.accounted_bytes())
        });
        RECORD_BYTES + (name_bytes + self.value_bytes() + call_bytes) as u64
    }

    fn hash(&self) -> u128 {
        let mut fold = Fold::new(b'W');
        fold.bytes(self.name.as_bytes());
        if let Some(StartedWait { deadline_ms, is_sleep, is_resolved, last_call, position }) =
            self.wait
        {
            fold.u8(b'w').millis(deadline_ms).u8(is_sleep.into()).u8(is_resolved.into());
            fold.fence(last_call.0).u64(last_call.1);
            if let Some(position) = position {
                fold.u8(b'p').u64(position);
            }
        }
        if let Some(SentValue { value, sender, sent_ms, key }) = &self.sent {
            let sender = sender.as_deref().unwrap_or_default();
            fold.u8(b's').bytes(value).bytes(sender.as_bytes()).millis(*sent_ms);
            if let Some(key) = key {
                fold.u8(b'k').bytes(key.as_bytes());
            }
        }
        if let Some(signal) = &self.signal {
            fold.u8(b'r').bytes(signal.as_bytes());
        }
        if let Some(Call { child, outcome, is_reopened, state, children }) = self.call.as_deref() {
            fold.u8(b'c').id(&child.0).u8((*is_reopened).into());
            if !state.is_empty() {
                fold.u8(b't')
                    .u8(state.is_past_deadline.into())
                    .u8(state.has_timed_out.into())
                    .u64(state.room_polls.into());
                fold.u64(state.room_bytes).id(&state.cause.unwrap_or_default().0);
            }
            if let Some(Children { count, digests, positions }) = children.as_deref() {
                fold.u8(b'd').u64(count.map_or(u64::MAX, u64::from)).bytes(digests);
                fold.bytes(&Vec::from_iter(positions.iter().flat_map(|it| it.to_le_bytes())));
            }
            if let Some(ChildOutcome { status, error }) = outcome {
                fold.bytes(status.as_str().as_bytes()).bytes(error.as_bytes());
            }
        }
        fold.finish()
    }
}

impl Signals {
    /// Returns when the open call's child must be stopped, even if its parent is not waiting.
    pub(in crate::queue) fn call_deadline_ms(&self) -> Option<Millis> {
        let (_, name) = self.latest.sealed.as_ref()?;
        let record = self.records.iter().rfind(|it| it.name == *name && it.wait.is_some())?;
        let call = record.call.as_ref().filter(|it| it.children.is_some())?;
        record.deadline_ms().filter(|_| !record.is_resolved() && !call.state.is_past_deadline)
    }

    /// Replaces the record at `index`, or appends one.
    pub(in crate::queue) fn put(&mut self, index: Option<usize>, record: SignalRecord) {
        if let Some(index) = index {
            self.remove(index);
        }
        self.insert(index.unwrap_or(self.records.len()), record);
    }

    /// Stores a wait that was unresolved, and makes it the last wait of its signal. `own` is its
    /// former record, and `source` the record whose value it has taken.
    pub(in crate::queue) fn put_wait(
        &mut self,
        own: Option<usize>,
        source: Option<usize>,
        record: SignalRecord,
    ) {
        let mut index = own;
        if let Some(source) = source.filter(|_| source != own) {
            let former = Arc::unwrap_or_clone(self.remove(source));
            if former.wait.is_some() {
                self.insert(source, SignalRecord { sent: None, ..former });
            } else {
                index = Some(own.map_or(source, |own| own - usize::from(source < own)));
            }
        }
        if let Some(own) = own.and(index) {
            self.remove(own);
        }
        let is_rival =
            |it: &Arc<SignalRecord>| it.wait.is_some() && it.signal_name() == record.signal_name();
        let index = index.filter(|index| !self.records.iter().skip(*index).any(is_rival));
        self.insert(index.unwrap_or(self.records.len()), record);
    }

    /// Discards a wait's outcome and deadline. A call keeps its record, which tells the next
    /// attempt not to submit the child again.
    pub(in crate::queue) fn reopen(&mut self, index: usize) {
        let former = Arc::unwrap_or_clone(self.remove(index));
        if let Some(call) = &former.call {
            let wait =
                former.wait.map(|it| StartedWait { is_resolved: false, position: None, ..it });
            let state = CallState { room_polls: call.state.room_polls, ..CallState::default() };
            let call = Call { outcome: None, is_reopened: true, state, ..Call::clone(call) };
            let call = Some(Box::new(call));
            self.insert(index, SignalRecord { wait, call, ..former });
        }
    }

    /// Reopens the waits at these indexes, which are in ascending order.
    pub(in crate::queue) fn reopen_each(&mut self, indexes: &[usize]) {
        for &index in indexes.iter().rev() {
            if let Some(record) = self.records.get(index) {
                self.latest.timed_out.take_if(|name| *name == record.name);
                self.latest.in_doubt.take_if(|name| *name == record.name);
                self.reopen(index);
            }
        }
    }

    fn insert(&mut self, index: usize, record: SignalRecord) {
        self.accounted_bytes += record.accounted_bytes();
        self.sum.add(record.hash());
        self.records.insert(index, Arc::new(record));
    }

    pub(in crate::queue) fn remove(&mut self, index: usize) -> Arc<SignalRecord> {
        let former = self.records.remove(index);
        self.accounted_bytes -= former.accounted_bytes();
        self.sum.take(former.hash());
        former
    }

    pub(in crate::queue) fn accounted_bytes(&self) -> u64 {
        self.accounted_bytes
    }

    pub(in crate::queue) fn add_to_digest(&self, fold: &mut Fold) {
        let LatestWaits { sealed, timed_out, attempts, received, is_repeating, in_doubt } =
            &self.latest;
        fold.u8(b'W').id(&self.sum.value().to_le_bytes());
        fold.bytes(timed_out.as_deref().unwrap_or_default().as_bytes());
        for (fence, number, worker) in attempts {
            fold.fence(*fence).u64(u64::from(*number)).bytes(worker.as_str().as_bytes());
        }
        if let Some((fence, name)) = sealed {
            fold.fence(*fence).bytes(name.as_bytes());
        }
        if let Some(name) = received {
            fold.u8(b'r').bytes(name.as_bytes());
        }
        if *is_repeating {
            fold.u8(b'R');
        }
        if let Some(name) = in_doubt {
            fold.u8(b'?').bytes(name.as_bytes());
        }
    }
}

impl Job {
    /// Returns the record of the call that waits for this child.
    pub(in crate::queue) fn call_of(&self, child: JobId) -> Option<&SignalRecord> {
        self.signal_records().iter().map(Arc::as_ref).rfind(|it| it.child() == Some(child))
    }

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

    /// Returns the wait with this name, and its index.
    pub(in crate::queue) fn find_wait(&self, name: &str) -> Option<(usize, &SignalRecord)> {
        let mut all = self.signal_records().iter().map(Arc::as_ref).enumerate();
        all.rfind(|(_, record)| record.wait.is_some() && *record.name == *name)
    }

    /// Iterates over the waits and values of one signal, with their indexes.
    pub(in crate::queue) fn records_of_signal(
        &self,
        signal: &str,
    ) -> impl DoubleEndedIterator<Item = (usize, &SignalRecord)> {
        let all = self.signal_records().iter().map(Arc::as_ref).enumerate();
        all.filter(move |(_, record)| record.signal_name() == signal && record.call.is_none())
    }

    /// Returns whether the signal has any value, read or not.
    pub(crate) fn has_value_for(&self, signal: &str) -> bool {
        self.records_of_signal(signal).any(|(_, record)| record.sent.is_some())
    }

    /// Returns the wait whose value may have failed the job, and can therefore be replaced.
    pub(in crate::queue) fn replaceable_wait(&self) -> Option<(usize, &SignalRecord)> {
        let name = self.signals()?.latest.received.as_ref()?;
        self.find_wait(name).filter(|_| self.status == Status::Failed)
    }

    /// Returns the name of the wait that a plain retry of this job would start again.
    pub(crate) fn wait_reopened_by_retry(&self) -> Option<&str> {
        let is_retryable = matches!(self.status, Status::Failed | Status::Cancelled);
        self.last_timeout().filter(|_| is_retryable)
    }

    /// See [`LatestWaits::timed_out`].
    pub(in crate::queue) fn last_timeout(&self) -> Option<&str> {
        self.signals()?.latest.timed_out.as_deref()
    }

    /// Returns the limit on unread values, if the job has reached it.
    pub(in crate::queue) fn reached_unread_limit(&self, level: Level) -> Option<usize> {
        let records = self.signal_records().iter();
        let (count, limit) = match level >= Level::SIGNAL_QUEUES {
            true => (records.filter(|it| it.is_unread()).count(), UNREAD_VALUES_MAX),
            false => (records.filter(|it| it.wait.is_none()).count(), EARLY_SIGNALS_MAX),
        };
        (count >= limit).then_some(limit)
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
        Some(self.find_wait(name)?.1)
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

    /// Returns whether the job is suspended, and its last attempt failed or was lost.
    pub(crate) fn is_retrying_beside_wait(&self) -> bool {
        let past = self.extra.as_ref().and_then(|extra| extra.past.back());
        self.is_suspended() && past.map(|past| past.fence) == self.fence()
    }

    /// Returns the wait that holds the job. It stays open while a retry or a repeat is due.
    fn open_wait(&self) -> Option<&SignalRecord> {
        self.suspending_wait().filter(|record| {
            self.held_ms().is_some() || record.sent.is_none() && self.is_retrying_beside_wait()
        })
    }

    /// Returns the signal and the kind of the wait that holds the job.
    pub(crate) fn awaited_signal_or_sleep(&self) -> Option<(&str, WaitKind)> {
        let record = self.open_wait()?;
        let kind = if record.wait?.is_sleep { WaitKind::Sleep } else { WaitKind::Signal };
        Some((record.signal_name(), kind))
    }

    /// Returns the child whose end would wake the job.
    pub(crate) fn awaited_child(&self) -> Option<JobId> {
        self.open_wait()?.child()
    }

    /// Returns the deadline of the wait that holds the job, in log time.
    pub(crate) fn wait_deadline_ms(&self) -> Option<Millis> {
        Some(self.open_wait()?.wait?.deadline_ms)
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

    /// Returns the wait or sleep that holds a pending job, under the name that a sender needs.
    pub(crate) fn current_wait(&self, job: &Job) -> Option<Signal> {
        let mut view = self.signal_view(job.open_wait()?);
        view.wait = view.signal.clone().map(|signal| std::mem::replace(&mut view.name, signal));
        Some(view)
    }

    /// Returns the value that a sender can replace.
    pub(crate) fn replaceable_value(&self, job: &Job) -> Option<Signal> {
        Some(self.signal_view(job.replaceable_wait()?.1))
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
        let record = job.suspending_wait().filter(|_| job.open_wait().is_none())?;
        // After `run-now`, the deadline is still ahead.
        let deadline_ms = self.calendar.to_wall_time(record.wait?.deadline_ms.min(self.now));
        let ending = record.child().and_then(|id| self.jobs.get(&id)?.ending.as_ref());
        let deadline_ms = ending.map_or(deadline_ms, |it| it.finished_ms.min(deadline_ms));
        Some(record.sent.as_ref().map_or(deadline_ms, |sent| sent.sent_ms))
    }

    pub(in crate::queue) fn signal_view(&self, record: &SignalRecord) -> Signal {
        let (wait, sent) = (record.wait, record.sent.as_ref());
        let outcome = record.child_outcome();
        Signal {
            name: record.name.to_string(),
            state: match (record.is_resolved(), sent.is_some() || outcome.is_some()) {
                (false, true) => SignalState::Unread,
                (false, false) => SignalState::Open,
                (true, true) => SignalState::Received,
                (true, false) => SignalState::TimedOut,
            },
            sleep: wait.is_some_and(|wait| wait.is_sleep),
            value: sent.map(|sent| sent.value.clone()),
            sender: sent.and_then(|sent| sent.sender.as_deref()).map(String::from),
            sent_ms: sent.map(|sent| sent.sent_ms),
            until_ms: record.deadline_ms().map(|at| self.calendar.to_wall_time(at)),
            signal: record.signal.as_deref().map(String::from),
            wait: None,
            key: record.key().map(String::from),
            position: wait.and_then(|wait| wait.position),
            child: record.child(),
            child_status: outcome.map(|it| it.status),
            child_error: match record.awaits_room() && record.is_resolved() {
                true => Some(NO_ROOM.into()),
                false => outcome.filter(|it| !it.error.is_empty()).map(|it| it.error.to_string()),
            },
            awaits_room: record.awaits_room(),
        }
    }
}

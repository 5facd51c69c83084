//! The failures of one job's steps, with their size and hash.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::jobs::checkpoints::failures::SavedFailure;
use crate::queue::digest::{Fold, Sum};
use crate::queue::job::Job;
use crate::types::Fence;

/// The accounting overhead of one failure, excluding its name, round and value. It covers the two
/// names of what followed, so that going on needs no memory.
const RECORD_BYTES: u64 = 512;

/// A job's failures, oldest first. Each step has at most one per round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct Failures {
    records: Vec<Arc<FailureRecord>>,
    saved_count: usize,
    value_bytes: usize,
    accounted_bytes: u64,
    sum: Sum,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::queue) struct FailureRecord {
    pub(in crate::queue) failure: SavedFailure,
    pub(in crate::queue) state: FailureState,
    /// Only the first save is progress, or a job that forgets and saves would never end.
    pub(in crate::queue) was_saved: bool,
    pub(in crate::queue) delivery: Option<Delivery>,
}

/// The numbers are part of the state's digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::queue) enum FailureState {
    /// The running script has not gone on yet.
    Noted = 0,
    /// Like `Noted`, but the script may not have seen the failure.
    NotedParallel = 1,
    Saved = 2,
    Forgotten = 3,
}

/// The last time that a script got a failure, whether new or replayed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::queue) struct Delivery {
    pub(in crate::queue) fence: Fence,
    pub(in crate::queue) call: u64,
    /// The number of this step's earlier rounds in that attempt.
    pub(in crate::queue) turn: u64,
    /// What that attempt did next.
    pub(in crate::queue) followed_by: Option<String>,
    /// Whether that attempt has changed a cursor since.
    pub(in crate::queue) precedes_cursor: bool,
}

impl Delivery {
    pub(in crate::queue) fn new(fence: Fence, call: u64, turn: u64) -> Self {
        Self { fence, call, turn, followed_by: None, precedes_cursor: false }
    }
}

impl FailureRecord {
    pub(in crate::queue) fn is_saved(&self) -> bool {
        self.state == FailureState::Saved
    }

    pub(in crate::queue) fn is_noted(&self) -> bool {
        matches!(self.state, FailureState::Noted | FailureState::NotedParallel)
    }

    pub(in crate::queue) fn delivery_to(&self, fence: Fence) -> Option<&Delivery> {
        self.delivery.as_ref().filter(|it| it.fence == fence)
    }

    /// Returns what remains of a failure that no longer counts.
    pub(in crate::queue) fn forgotten(&self) -> Option<Self> {
        let (error, value) = (String::new(), Bytes::new());
        self.was_saved.then(|| Self {
            failure: SavedFailure { error, value, ..self.failure.clone() },
            state: FailureState::Forgotten,
            was_saved: true,
            delivery: None,
        })
    }

    pub(in crate::queue) fn accounted_bytes(&self) -> u64 {
        let SavedFailure { name, round, .. } = &self.failure;
        RECORD_BYTES + (name.len() + round.len() + self.failure.value_bytes()) as u64
    }

    fn hash(&self) -> u128 {
        let SavedFailure { name, round, next, error, exit_code, value, attempt, saved_ms } =
            &self.failure;
        let mut fold = Fold::new(b'!');
        for text in [name, round, next, error] {
            fold.bytes(text.as_bytes());
        }
        fold.bytes(exit_code.as_slice()).bytes(value).u64(u64::from(*attempt)).millis(*saved_ms);
        fold.u8(self.state as u8).u8(self.was_saved.into());
        if let Some(Delivery { fence, call, turn, followed_by, precedes_cursor }) = &self.delivery {
            let followed_by = followed_by.as_deref().unwrap_or_default();
            fold.fence(*fence).u64(*call).u64(*turn).bytes(followed_by.as_bytes());
            fold.u8((*precedes_cursor).into());
        }
        fold.finish()
    }
}

impl Failures {
    pub(in crate::queue) fn len(&self) -> usize {
        self.records.len()
    }

    pub(in crate::queue) fn has_saved(&self) -> bool {
        self.saved_count > 0
    }

    pub(in crate::queue) fn value_bytes(&self) -> usize {
        self.value_bytes
    }

    pub(in crate::queue) fn accounted_bytes(&self) -> u64 {
        self.accounted_bytes
    }

    pub(in crate::queue) fn hash(&self) -> u128 {
        self.sum.value()
    }

    /// Replaces the record of the same step and round, or appends one.
    pub(in crate::queue) fn put(&mut self, record: FailureRecord) {
        let SavedFailure { name, round, .. } = &record.failure;
        let is_same =
            |it: &Arc<FailureRecord>| it.failure.name == *name && it.failure.round == *round;
        let index = self.records.iter().position(is_same);
        if let Some(index) = index {
            let former = self.records.remove(index);
            self.uncount(&former);
        }
        self.count(&record);
        self.records.insert(index.unwrap_or(self.records.len()), Arc::new(record));
    }

    /// Replaces each selected record with the result of `change`, or removes it.
    pub(in crate::queue) fn change_each(
        &mut self,
        is_selected: impl Fn(&FailureRecord) -> bool,
        change: impl Fn(&FailureRecord) -> Option<FailureRecord>,
    ) {
        for former in std::mem::take(&mut self.records) {
            if !is_selected(&former) {
                self.records.push(former);
                continue;
            }
            self.uncount(&former);
            if let Some(record) = change(&former) {
                self.count(&record);
                self.records.push(Arc::new(record));
            }
        }
    }

    pub(in crate::queue) fn records(&self) -> &[Arc<FailureRecord>] {
        &self.records
    }

    fn count(&mut self, record: &FailureRecord) {
        self.saved_count += usize::from(record.is_saved());
        self.value_bytes += record.failure.value_bytes();
        self.accounted_bytes += record.accounted_bytes();
        self.sum.add(record.hash());
    }

    fn uncount(&mut self, record: &FailureRecord) {
        self.saved_count -= usize::from(record.is_saved());
        self.value_bytes -= record.failure.value_bytes();
        self.accounted_bytes -= record.accounted_bytes();
        self.sum.take(record.hash());
    }
}

impl Job {
    pub(in crate::queue) fn failure_records(&self) -> impl Iterator<Item = &FailureRecord> {
        let records = self.checkpoint_records().map_or(&[][..], |it| it.failures().records());
        records.iter().map(Arc::as_ref)
    }

    pub(in crate::queue) fn find_failure(&self, name: &str, round: &str) -> Option<&FailureRecord> {
        self.failure_records().find(|it| it.failure.name == name && it.failure.round == round)
    }

    /// Iterates over the failures that later attempts get, oldest first.
    pub(crate) fn saved_failures(&self) -> impl Iterator<Item = &SavedFailure> {
        self.failure_records().filter(|it| it.is_saved()).map(|it| &it.failure)
    }

    /// Forgets the selected failures, so that their steps run again.
    pub(in crate::queue) fn forget_failures(
        &mut self,
        is_selected: impl Fn(&FailureRecord) -> bool,
    ) {
        if self.failure_records().any(&is_selected) {
            self.change_failures(|it| it.change_each(is_selected, FailureRecord::forgotten));
        }
    }
}

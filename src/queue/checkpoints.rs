//! The checkpoints of one job, with their size and hash.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::jobs::checkpoints::{Checkpoint, CheckpointKind, JobCheckpoints};
use crate::queue::digest::{Fold, Sum};
use crate::queue::failures::Failures;
use crate::queue::index::sorted_map::Ordered;
use crate::queue::job::Job;
use crate::types::Fence;

/// The accounting overhead of one checkpoint, excluding its name and value.
const RECORD_BYTES: u64 = 256;

/// A job's checkpoints by name, and its failures. The totals are kept up to date, so that changing
/// a job costs the same however many checkpoints it has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkpoints {
    records: Ordered<Arc<str>, Arc<Record>>,
    value_bytes: usize,
    accounted_bytes: u64,
    sum: Sum,
    failures: Failures,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::queue) struct Record {
    pub(in crate::queue) saved: Checkpoint,
    /// The number of checkpoints that the job had before this one.
    pub(in crate::queue) position: u64,
    /// The attempt and the call that last saved or claimed this step.
    pub(in crate::queue) user: (Fence, u64),
}

impl Record {
    pub(in crate::queue) fn accounted_bytes(&self) -> u64 {
        RECORD_BYTES + (self.saved.name.len() + self.saved.value.len()) as u64
    }

    fn hash(&self) -> u128 {
        let Checkpoint { name, kind, value, attempt, fence, saved_ms, duration_ms, version } =
            &self.saved;
        Fold::new(b'K')
            .bytes(name.as_bytes())
            .u8(u8::from(*kind == CheckpointKind::Cursor))
            .bytes(value)
            .u64(u64::from(*attempt))
            .fence(*fence)
            .millis(*saved_ms)
            .u8(u8::from(duration_ms.is_some()))
            .u64(duration_ms.unwrap_or_default())
            .u64(*version)
            .u64(self.position)
            .fence(self.user.0)
            .u64(self.user.1)
            .finish()
    }
}

impl Checkpoints {
    pub(in crate::queue) fn get(&self, name: &str) -> Option<&Record> {
        self.records.get(name).map(Arc::as_ref)
    }

    /// Iterates over the records by name.
    pub(in crate::queue) fn records(&self) -> impl Iterator<Item = &Record> {
        self.records.values().map(Arc::as_ref)
    }

    /// Returns the number of checkpoints, and the bytes of all saved values.
    pub(in crate::queue) fn count_and_value_bytes(&self) -> (usize, usize) {
        (self.records.len(), self.value_bytes + self.failures.value_bytes())
    }

    pub(in crate::queue) fn accounted_bytes(&self) -> u64 {
        self.accounted_bytes + self.failures.accounted_bytes()
    }

    pub(in crate::queue) fn failures(&self) -> &Failures {
        &self.failures
    }

    pub(in crate::queue) fn hash(&self) -> [u8; 16] {
        self.sum.value().wrapping_add(self.failures.hash()).to_le_bytes()
    }

    fn put(&mut self, record: Record) {
        self.value_bytes += record.saved.value.len();
        self.accounted_bytes += record.accounted_bytes();
        self.sum.add(record.hash());
        if let Some(former) = self.records.insert(record.saved.name.as_str().into(), record.into())
        {
            self.value_bytes -= former.saved.value.len();
            self.accounted_bytes -= former.accounted_bytes();
            self.sum.take(former.hash());
        }
    }
}

impl Job {
    pub(in crate::queue) fn checkpoint_records(&self) -> Option<&Checkpoints> {
        self.extra.as_ref()?.checkpoints.as_deref()
    }

    /// Returns whether the job has a checkpoint or a saved failure.
    pub(crate) fn has_checkpoints(&self) -> bool {
        self.checkpoint_records()
            .is_some_and(|it| !it.records.is_empty() || it.failures.has_saved())
    }

    /// Returns the number of failures, and the bytes of all saved values.
    pub(in crate::queue) fn failure_count_and_value_bytes(&self) -> (usize, usize) {
        self.checkpoint_records()
            .map_or((0, 0), |it| (it.failures.len(), it.count_and_value_bytes().1))
    }

    /// Returns the checkpoints in the order of their first saves.
    pub(crate) fn checkpoints(&self) -> Vec<Checkpoint> {
        let mut all: Vec<_> =
            self.checkpoint_records().iter().flat_map(|it| it.records()).collect();
        all.sort_by_key(|record| record.position);
        all.into_iter().map(|record| record.saved.clone()).collect()
    }

    pub(crate) fn checkpoint(&self, name: &str) -> Option<&Checkpoint> {
        Some(&self.checkpoint_records()?.get(name)?.saved)
    }

    /// Wraps some of the job's checkpoints for a response.
    pub(crate) fn checkpoint_listing(&self, checkpoints: Vec<Checkpoint>) -> Box<JobCheckpoints> {
        Box::new(JobCheckpoints {
            id: self.id,
            queue: self.queue.clone(),
            checkpoints,
            signals: Vec::new(),
            position: None,
            failures: Vec::new(),
            saves_failures: false,
            has_open_failure: false,
        })
    }

    pub(in crate::queue) fn put_checkpoint(&mut self, record: Record) {
        self.with_extra(|extra| {
            Arc::make_mut(extra.checkpoints.get_or_insert_default()).put(record)
        });
    }

    /// Changes the failures, and drops their container if it becomes empty.
    pub(in crate::queue) fn change_failures(&mut self, change: impl FnOnce(&mut Failures)) {
        self.with_extra(|extra| {
            change(&mut Arc::make_mut(extra.checkpoints.get_or_insert_default()).failures);
            extra.checkpoints.take_if(|it| it.records.is_empty() && it.failures.len() == 0);
        });
    }
}

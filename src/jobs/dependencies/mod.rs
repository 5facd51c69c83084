//! Job prerequisites and batch counts.

pub(crate) mod array;
pub mod inputs;
pub(crate) mod workflow;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::jobs::status::Status;
use crate::msgpack::unpack::list;
use crate::types::JobId;

/// Maximum number of prerequisites per job.
pub const AFTER_MAX: usize = 64;

const _: () =
    assert!(AFTER_MAX <= u64::BITS as usize, "each prerequisite needs a bit in `Extra::waits`");

/// What happens to a job when a prerequisite fails or is cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AfterFailed {
    /// The job fails with an error that names the prerequisite.
    Fail,
    /// The job is cancelled.
    Cancel,
    /// The prerequisite counts as done.
    Run,
}

impl AfterFailed {
    /// All policies.
    pub const ALL: [Self; 3] = [Self::Fail, Self::Cancel, Self::Run];

    /// Returns the name that users write.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Fail => "fail",
            Self::Cancel => "cancel",
            Self::Run => "run",
        }
    }

    /// Returns the policy with this name.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.as_str() == word)
    }
}

impl fmt::Display for AfterFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for AfterFailed {
    type Err = String;

    fn from_str(word: &str) -> Result<Self, String> {
        Self::parse(word)
            .ok_or_else(|| format!("invalid value `{word}`: expected fail, cancel or run"))
    }
}

/// A sorted set of job ids, which may also remember the order in which they were given. Most are
/// empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobIds(pub(crate) Option<Arc<IdSet>>);

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct IdSet {
    sorted: Box<[JobId]>,
    /// The given order, as positions in `sorted`. Empty if the ids were given in ascending order.
    order: Box<[u8]>,
}

impl JobIds {
    /// Creates a set in ascending order, dropping duplicates.
    #[must_use]
    pub fn new(ids: impl IntoIterator<Item = JobId>) -> Self {
        Self::from_parts(sort_and_dedup(ids.into_iter().collect()), Vec::new())
    }

    /// Creates a set that remembers the order of `ids`. Of duplicates, the first is kept.
    #[must_use]
    pub fn ordered(ids: impl IntoIterator<Item = JobId>) -> Self {
        let given: Vec<JobId> = ids.into_iter().collect();
        if given.is_sorted() {
            return Self::new(given);
        }
        let (set, mut order, mut seen) = (sort_and_dedup(given.clone()), Vec::new(), 0_u64);
        // A larger set is invalid, so it needs no order.
        if set.len() <= AFTER_MAX {
            for at in given.iter().filter_map(|id| u8::try_from(set.binary_search(id).ok()?).ok()) {
                order.extend((seen >> at & 1 == 0).then_some(at));
                seen |= 1 << at;
            }
        }
        Self::from_parts(set, if order.is_sorted() { Vec::new() } else { order })
    }

    fn from_parts(sorted: Vec<JobId>, order: Vec<u8>) -> Self {
        let set = IdSet { sorted: sorted.into(), order: order.into() };
        Self((!set.sorted.is_empty()).then(|| Arc::new(set)))
    }

    /// Returns the ids in ascending order.
    #[must_use]
    pub fn as_slice(&self) -> &[JobId] {
        self.0.as_ref().map_or(&[], |set| &set.sorted)
    }

    /// Iterates over the ids in the order in which they were given.
    pub fn in_order(&self) -> impl Iterator<Item = JobId> + '_ {
        let (sorted, order) = (self.as_slice(), self.original_order());
        let position = move |at: usize| order.get(at).map_or(at, |to| usize::from(*to));
        (0..sorted.len()).filter_map(move |at| sorted.get(position(at)).copied())
    }

    /// Returns the given order, which is empty if it is ascending.
    pub(crate) fn original_order(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], |set| &set.order)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    #[must_use]
    pub fn contains(&self, id: JobId) -> bool {
        self.as_slice().binary_search(&id).is_ok()
    }

    /// Returns the approximate size in memory, in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.0.as_ref().map_or(0, |set| size_of_val::<[JobId]>(&set.sorted) + 32)
    }
}

fn sort_and_dedup(mut ids: Vec<JobId>) -> Vec<JobId> {
    ids.sort_unstable();
    ids.dedup();
    ids
}

impl Serialize for JobIds {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.original_order() {
            [] => self.as_slice().serialize(serializer),
            _ => self.in_order().collect::<Vec<_>>().serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for JobIds {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        list::<JobId, D>(deserializer).map(Self::ordered)
    }
}

/// The counts of a batch's jobs, stored with its callback job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// Unfinished members.
    pub open: u64,
    /// Members that succeeded.
    pub completed: u64,
    /// Members that failed permanently.
    pub failed: u64,
    /// Members that were cancelled.
    pub cancelled: u64,
    /// Set once the batch is closed. The callback is then released when all members have finished.
    /// Members that join later also count.
    pub closed: bool,
    /// The callback has been released, and the batch accepts no more jobs.
    pub released: bool,
}

impl Members {
    /// Returns the total number of members.
    #[must_use]
    pub fn submitted(&self) -> u64 {
        self.open + self.completed + self.failed + self.cancelled
    }

    /// Returns whether the batch is closed and all members have finished.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.closed && self.open == 0
    }

    /// Returns the number of failed and cancelled members.
    #[must_use]
    pub fn ended_badly(&self) -> u64 {
        self.failed + self.cancelled
    }

    /// Returns the counter for a status.
    pub fn of(&mut self, status: Status) -> &mut u64 {
        match status {
            Status::Pending | Status::Running => &mut self.open,
            Status::Completed => &mut self.completed,
            Status::Failed => &mut self.failed,
            Status::Cancelled => &mut self.cancelled,
        }
    }
}

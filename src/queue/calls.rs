//! The state of calls that belongs to no single job: the parents that are still stopping or
//! retrying their children, and the reserve of a full cluster.

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::queue::digest::{Fold, Sum};
use crate::queue::index::unique_keys::Place;
use crate::queue::job::Job;
use crate::types::{GroupName, JobId, Millis, QueueName, UniqueKey};

/// The size of one cascade for the purposes of the resident limit.
const CASCADE_BYTES: u64 = 512;

const FIRST_ID: JobId = JobId([0; 16]);

/// What a cascade does with the next child.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// Cancels it if its call has ended.
    Cancel,
    /// Like `Cancel`, but also retries it if its call is open.
    Retry,
    /// Checks that it has stopped, if its call has ended.
    Confirm,
    /// Nothing, until this child has stopped.
    Await(JobId),
}

/// A walk over the children of one job, which is *stopping* until the walk ends. The job may be
/// retried or purged meanwhile, so this has copies of what the job holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cascade {
    pub(crate) job: JobId,
    pub(in crate::queue) sequence: u64,
    pub(in crate::queue) queue: QueueName,
    pub(in crate::queue) key: Option<UniqueKey>,
    pub(crate) batch: Option<JobId>,
    pub(in crate::queue) group: Option<GroupName>,
    pub(crate) phase: Phase,
    /// The sequence number of the last child that this phase is done with.
    pub(in crate::queue) after_child: u64,
    /// The same for the elements of the next child, or 0.
    pub(in crate::queue) after_element: u64,
}

impl Cascade {
    pub(in crate::queue) fn new(job: &Job, phase: Phase) -> Self {
        Self {
            job: job.id,
            sequence: job.sequence,
            queue: job.queue.clone(),
            key: job.options().unique.clone(),
            batch: job.options().batch,
            group: job.group().cloned(),
            phase,
            after_child: job.sequence,
            after_element: 0,
        }
    }

    pub(in crate::queue) fn unique_key(&self) -> Option<Place> {
        self.key.clone().map(|key| (self.queue.clone(), key))
    }

    fn digest_hash(&self) -> u128 {
        let mut fold = Fold::new(b'P');
        fold.id(&self.job.0).u64(self.sequence).bytes(self.queue.as_str().as_bytes());
        fold.bytes(self.key.as_ref().map_or("", UniqueKey::as_str).as_bytes());
        fold.u8(self.batch.is_some().into()).id(&self.batch.unwrap_or(FIRST_ID).0);
        fold.bytes(self.group.as_ref().map_or("", GroupName::as_str).as_bytes());
        match self.phase {
            Phase::Cancel => fold.u8(0),
            Phase::Retry => fold.u8(1),
            Phase::Confirm => fold.u8(2),
            Phase::Await(child) => fold.u8(3).id(&child.0),
        };
        fold.u64(self.after_child).u64(self.after_element).finish()
    }
}

/// All cascades. A job has at most one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cascades {
    all: OrdMap<JobId, Cascade>,
    /// The jobs whose cascades have a step to take.
    active: OrdSet<JobId>,
    /// The others, by the child that they await.
    by_child: OrdSet<(JobId, JobId)>,
    by_key: OrdSet<(Place, JobId)>,
    by_batch: OrdSet<(JobId, JobId)>,
    sum: Sum,
}

impl Cascades {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn get(&self, job: JobId) -> Option<&Cascade> {
        self.all.get(&job)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Cascade> {
        self.all.values()
    }

    pub(in crate::queue) fn next_active(&self) -> Option<&Cascade> {
        self.get(*self.active.get_min()?)
    }

    pub(in crate::queue) fn awaiting(&self, child: JobId) -> Option<&Cascade> {
        let (awaited, job) = self.by_child.range((child, FIRST_ID)..).next()?;
        self.get(*job).filter(|_| *awaited == child)
    }

    /// Iterates over the callbacks of the batches that have a member with a cascade.
    pub(in crate::queue) fn batch_ids(&self) -> impl Iterator<Item = JobId> {
        let first = self.by_batch.get_min().map(|(batch, _)| *batch);
        std::iter::successors(first, |previous: &JobId| {
            let rest = self.by_batch.range((*previous, JobId([u8::MAX; 16]))..);
            rest.map(|(batch, _)| *batch).find(|batch| batch != previous)
        })
    }

    /// Returns the cascade of a member of a batch.
    pub(in crate::queue) fn first_in_batch(&self, callback: JobId) -> Option<&Cascade> {
        let (batch, job) = self.by_batch.range((callback, FIRST_ID)..).next()?;
        self.get(*job).filter(|_| *batch == callback)
    }

    /// Returns the cascade of this job, or of one with the same unique key.
    pub(in crate::queue) fn blocker_of(&self, job: &Job) -> Option<&Cascade> {
        self.get(job.id).or_else(|| {
            let place = (job.queue.clone(), job.options().unique.clone()?);
            let (held, other) = self.by_key.range((place.clone(), FIRST_ID)..).next()?;
            self.get(*other).filter(|_| *held == place)
        })
    }

    pub(in crate::queue) fn accounted_bytes(&self) -> u64 {
        self.all.len() as u64 * CASCADE_BYTES
    }

    pub(in crate::queue) fn digest_sum(&self) -> u128 {
        self.sum.value()
    }

    /// Adds a cascade, or replaces that of its job.
    pub(in crate::queue) fn put(&mut self, cascade: Cascade) {
        let job = cascade.job;
        self.remove(job);
        self.sum.add(cascade.digest_hash());
        if let Phase::Await(child) = cascade.phase {
            self.by_child.insert((child, job));
        } else {
            self.active.insert(job);
        }
        self.by_key.extend(cascade.unique_key().map(|place| (place, job)));
        self.by_batch.extend(cascade.batch.map(|callback| (callback, job)));
        self.all.insert(job, cascade);
    }

    pub(in crate::queue) fn remove(&mut self, job: JobId) -> Option<Cascade> {
        let cascade = self.all.remove(&job)?;
        self.sum.take(cascade.digest_hash());
        self.active.remove(&job);
        if let Phase::Await(child) = cascade.phase {
            self.by_child.remove(&(child, job));
        }
        if let Some(place) = cascade.unique_key() {
            self.by_key.remove(&(place, job));
        }
        if let Some(callback) = cascade.batch {
            self.by_batch.remove(&(callback, job));
        }
        Some(cascade)
    }
}

/// What the cluster needs to admit a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::queue) struct CallAdmission {
    /// Jobs up to this sequence number are older than level 14, so their submitters are unknown.
    pub(in crate::queue) last_old_sequence: u64,
    pub(in crate::queue) reserve: Option<Reserve>,
}

/// The tree of jobs that may exceed the resident limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reserve {
    pub(in crate::queue) root: JobId,
    /// What its calls have taken of the reserve.
    pub(in crate::queue) bytes: u64,
    /// The log time of the last such call.
    pub(in crate::queue) used_ms: Millis,
}

impl CallAdmission {
    pub(in crate::queue) fn digest_sum(&self) -> u128 {
        if *self == Self::default() {
            return 0;
        }
        let Reserve { root, bytes, used_ms } = self.reserve.unwrap_or_default();
        Fold::new(b'Q').u64(self.last_old_sequence).id(&root.0).u64(bytes).millis(used_ms).finish()
    }
}

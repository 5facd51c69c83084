//! The holders and expiry times of unique keys.

use imbl::OrdMap;

use crate::jobs::options::Options;
use crate::queue::digest::{Fold, Sum};
use crate::types::{JobId, Millis, QueueName, UniqueKey};

/// A held key's accounting overhead, excluding its text and queue name.
const LOCK_BYTES: u64 = 256;

/// A key is scoped to its queue.
pub type Place = (QueueName, UniqueKey);

/// The holder of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lock {
    /// The job that holds the key. If `until` is set, the job may have been purged.
    pub job: JobId,
    /// When the key is released, regardless of the job's state. `None` means that the key is
    /// released when the job finishes.
    pub until: Option<Millis>,
}

impl Lock {
    fn digest_hash(&self, (queue, key): &Place) -> u128 {
        Fold::new(b'u')
            .bytes(queue.as_str().as_bytes())
            .bytes(key.as_str().as_bytes())
            .id(&self.job.0)
            .u64(self.until.map_or(0, |at| at.0.saturating_add(1)))
            .finish()
    }
}

/// The keys that are held.
///
/// - `expiries` holds exactly the timed locks, by expiry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Uniques {
    locks: OrdMap<Place, Lock>,
    expiries: OrdMap<(Millis, Place), ()>,
    /// The unfinished jobs that released their keys when they started. This index is derived from
    /// the jobs, so it is not part of `sum`.
    released: OrdMap<Place, JobId>,
    bytes: u64,
    sum: Sum,
}

impl Uniques {
    #[must_use]
    pub fn holder(&self, place: &Place, now: Millis) -> Option<JobId> {
        let lock = self.locks.get(place)?;
        lock.until.is_none_or(|until| until > now).then_some(lock.job)
    }

    /// Iterates over the timed locks. Untimed locks can be derived from their jobs.
    pub fn timed(&self) -> impl Iterator<Item = (&Place, &Lock)> {
        self.locks.iter().filter(|(_, lock)| lock.until.is_some())
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.locks.is_empty() && !self.has_released_keys()
    }

    pub(in crate::queue) fn has_released_keys(&self) -> bool {
        !self.released.is_empty()
    }

    /// Returns the unfinished job that released this key when it started.
    pub(in crate::queue) fn job_that_released_key(&self, place: &Place) -> Option<JobId> {
        self.released.get(place).copied()
    }

    pub(in crate::queue) fn mark_key_released(&mut self, place: Place, job: JobId) {
        let bytes = accounted_bytes(&place);
        if self.released.insert(place, job).is_none() {
            self.bytes += bytes;
        }
    }

    pub(in crate::queue) fn remove_released_key_record(&mut self, place: &Place) {
        if self.released.remove(place).is_some() {
            self.bytes -= accounted_bytes(place);
        }
    }

    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    #[must_use]
    pub fn sum(&self) -> u128 {
        self.sum.value()
    }

    /// Gives a key to a job, replacing any previous lock.
    pub fn lock(&mut self, place: Place, lock: Lock) {
        self.unlock(&place);
        self.sum.add(lock.digest_hash(&place));
        self.bytes += accounted_bytes(&place);
        if let Some(until) = lock.until {
            self.expiries.insert((until, place.clone()), ());
        }
        self.locks.insert(place, lock);
    }

    pub fn unlock(&mut self, place: &Place) {
        let Some(lock) = self.locks.remove(place) else { return };
        self.sum.take(lock.digest_hash(place));
        self.bytes -= accounted_bytes(place);
        if let Some(until) = lock.until {
            self.expiries.remove(&(until, place.clone()));
        }
    }

    /// Returns the earliest expiry if more than `count` locks are timed.
    pub(in crate::queue) fn next_lock_expiry_if_over_limit(&self, count: usize) -> Option<Millis> {
        (self.expiries.len() > count).then(|| self.expiries.get_min())?.map(|((at, _), ())| *at)
    }

    /// Drops the earliest lock if it has expired. Returns whether it did.
    pub fn drop_expired(&mut self, now: Millis) -> bool {
        let Some(((until, place), ())) = self.expiries.get_min() else { return false };
        if *until > now {
            return false;
        }
        let place = place.clone();
        self.unlock(&place);
        true
    }
}

fn accounted_bytes((queue, key): &Place) -> u64 {
    LOCK_BYTES + (queue.as_str().len() + key.as_str().len()) as u64
}

/// Returns the weight that a new job's key will add.
#[must_use]
pub fn weight_of_new(queue: &QueueName, options: &Options) -> u64 {
    options.unique.as_ref().map_or(0, |key| accounted_bytes(&(queue.clone(), key.clone())))
}

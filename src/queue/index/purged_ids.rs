//! The ids of purged jobs, kept for a while to recognize late duplicate submits.

use crate::jobs::job::Status;
use crate::queue::digest::{Content, Fold, Sum};
use crate::queue::index::sorted_map::Ordered;
use crate::queue::job::status_code;
use crate::types::{JobId, Millis};

/// The accounting overhead of one purged id.
pub const FORGOTTEN_BYTES: u64 = 160;

/// What remains of a purged job. Small enough to be stored inline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forgotten {
    pub content: Content,
    /// When this record is dropped.
    pub expires_ms: Millis,
    /// The final status, or `None` if the job was purged below
    /// [`crate::types::Level::CORRECTIONS`].
    pub status: Option<Status>,
}

impl Forgotten {
    fn digest_hash(&self, id: JobId) -> u128 {
        let mut fold = Fold::new(b'f');
        fold.id(&id.0).id(&self.content.0).millis(self.expires_ms);
        if let Some(status) = self.status {
            fold.u8(status_code(status));
        }
        fold.finish()
    }
}

/// The purged ids, by id and by expiry.
///
/// - `expiries` holds `(expires_ms, id)` for exactly the pairs in `ids`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForgottenIds {
    ids: Ordered<JobId, Forgotten>,
    expiries: Ordered<(Millis, JobId), ()>,
    sum: Sum,
}

impl ForgottenIds {
    #[must_use]
    pub fn get(&self, id: JobId) -> Option<&Forgotten> {
        self.ids.get(&id)
    }

    #[must_use]
    pub fn len(&self) -> u64 {
        self.ids.len() as u64
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Iterates in order of id.
    pub fn iter(&self) -> impl Iterator<Item = (JobId, Forgotten)> + '_ {
        self.ids.iter().map(|(id, forgotten)| (*id, *forgotten))
    }

    /// Remembers an id.
    ///
    /// # Panics
    /// If it is already remembered.
    pub fn keep(&mut self, id: JobId, forgotten: Forgotten) {
        self.sum.add(forgotten.digest_hash(id));
        let former = self.ids.insert(id, forgotten);
        assert!(former.is_none(), "job {id} forgotten twice");
        self.expiries.insert((forgotten.expires_ms, id), ());
    }

    /// Returns the earliest expiry if more than `count` ids are remembered.
    pub(in crate::queue) fn earliest_expiry_if_over_limit(&self, count: usize) -> Option<Millis> {
        (self.expiries.len() > count).then(|| self.expiries.get_min())?.map(|((at, _), ())| *at)
    }

    /// Drops the earliest id if it has expired. Returns whether it did.
    pub fn drop_expired(&mut self, now: Millis) -> bool {
        let Some((key, ())) = self.expiries.get_min() else { return false };
        let (expires_ms, id) = *key;
        if expires_ms > now {
            return false;
        }
        self.expiries.remove(&(expires_ms, id));
        if let Some(forgotten) = self.ids.remove(&id) {
            self.sum.take(forgotten.digest_hash(id));
        }
        true
    }

    #[must_use]
    pub fn sum(&self) -> u128 {
        self.sum.value()
    }
}

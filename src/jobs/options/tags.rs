//! The tags that a worker has, or that a job requires.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::msgpack::unpack::list;
use crate::types::Tag;

/// Maximum number of tags per job or worker.
pub const TAGS_MAX: usize = 16;

/// A sorted set of tags. Most are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tags(Option<Arc<[Tag]>>);

impl Tags {
    pub(super) const NONE: Self = Self(None);

    /// Creates a set, dropping duplicates.
    #[must_use]
    pub fn new(tags: impl IntoIterator<Item = Tag>) -> Self {
        let mut tags: Vec<Tag> = tags.into_iter().collect();
        tags.sort();
        tags.dedup();
        Self((!tags.is_empty()).then(|| tags.into()))
    }

    #[must_use]
    pub fn as_slice(&self) -> &[Tag] {
        self.0.as_deref().unwrap_or_default()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns whether `others` contains all of these tags.
    #[must_use]
    pub fn are_among(&self, others: &Self) -> bool {
        let others = others.as_slice();
        self.as_slice().iter().all(|tag| others.binary_search(tag).is_ok())
    }

    /// Returns the tags separated by commas.
    #[cfg(feature = "server")]
    pub(crate) fn to_comma_separated(&self) -> String {
        self.as_slice().iter().map(Tag::as_str).collect::<Vec<_>>().join(",")
    }

    /// Returns an error message if there are too many tags.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        let count = self.as_slice().len();
        (count > TAGS_MAX).then(|| format!("{count} tags; at most {TAGS_MAX} are allowed"))
    }

    /// Returns the approximate size in memory, in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.as_slice().iter().map(|tag| tag.as_str().len() + 48).sum()
    }
}

impl Serialize for Tags {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.as_slice().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Tags {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        list::<Tag, D>(deserializer).map(Self::new)
    }
}

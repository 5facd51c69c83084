//! Job metadata: short named strings that travel with a job but are not part of its identity.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Maximum number of metadata entries per job.
pub const META_COUNT_MAX: usize = 16;

/// Maximum total length of the names and values of a job's metadata.
pub const META_BYTES_MAX: usize = 2048;

/// Maximum length of a metadata name.
pub const META_NAME_BYTES_MAX: usize = 64;

/// The accounting overhead of non-empty metadata, which is mostly one tree node.
const META_BYTES: usize = 576;

/// The accounting overhead of an entry.
const ENTRY_BYTES: usize = 48;

static EMPTY: BTreeMap<String, String> = BTreeMap::new();

/// A job's metadata, sorted by name. Clones share the entries.
///
/// ```
/// let meta: raftq::Metadata = [("task", "charge")].into_iter().collect();
/// assert_eq!(meta.get("task"), Some("charge"));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata(Option<Arc<BTreeMap<String, String>>>);

impl Metadata {
    /// No metadata.
    pub const NONE: Self = Self(None);

    /// Returns the value of an entry.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.as_map().get(name).map(String::as_str)
    }

    /// Sets an entry. Names and sizes are validated when the job is submitted.
    pub fn insert(&mut self, name: impl Into<String>, value: impl Into<String>) {
        Arc::make_mut(self.0.get_or_insert_default()).insert(name.into(), value.into());
    }

    /// Iterates over the names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.as_map().iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn as_map(&self) -> &BTreeMap<String, String> {
        self.0.as_deref().unwrap_or(&EMPTY)
    }

    /// Returns whether every entry of `wanted` is present with the same value.
    #[cfg(feature = "server")]
    pub(crate) fn contains_all(&self, wanted: &Self) -> bool {
        wanted.iter().all(|(name, value)| self.get(name) == Some(value))
    }

    /// Returns an error message if the metadata is invalid.
    pub(crate) fn validation_error(&self) -> Option<String> {
        let (count, bytes) = (self.0.as_ref()?.len(), self.text_bytes());
        if count > META_COUNT_MAX || bytes > META_BYTES_MAX {
            return Some(format!(
                "meta: {count} entries of {bytes} bytes; at most {META_COUNT_MAX} entries and \
                 {META_BYTES_MAX} bytes are allowed: put the rest into the payload"
            ));
        }
        self.iter().enumerate().find_map(|(at, (name, value))| {
            let is_twin = |other: &&str| env_var_suffix(other).eq(env_var_suffix(name));
            let twin = self.iter().take(at).map(|(other, _)| other).find(is_twin);
            let twin = twin.map(|other| {
                format!("{other:?} and {name:?} differ only in case or punctuation: rename one")
            });
            entry_validation_error(name, value).or(twin).map(|why| format!("meta: {why}"))
        })
    }

    /// Returns the approximate size in memory, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |all| META_BYTES + all.len() * ENTRY_BYTES + self.text_bytes())
    }

    /// Returns an upper bound on the encoded size, including the key.
    pub(crate) fn encoded_bytes_max(&self) -> usize {
        self.0.as_ref().map_or(0, |all| 8 + 6 * all.len() + self.text_bytes())
    }

    fn text_bytes(&self) -> usize {
        self.iter().map(|(name, value)| name.len() + value.len()).sum()
    }
}

/// Returns the part of an entry's environment variable that follows `RAFTQ_META_`.
pub(crate) fn env_var_suffix(name: &str) -> impl Iterator<Item = char> {
    name.chars().map(|c| if matches!(c, '-' | '.') { '_' } else { c.to_ascii_uppercase() })
}

/// Returns an error message if an entry is invalid.
pub(crate) fn entry_validation_error(name: &str, value: &str) -> Option<String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    if !(1..=META_NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_plain) {
        let quoted: String = name.chars().take(META_NAME_BYTES_MAX).collect();
        return Some(format!(
            "invalid name {quoted:?}: use 1 to {META_NAME_BYTES_MAX} letters, digits, _, - and ."
        ));
    }
    value.contains('\0').then(|| format!("the value of {name} has a zero byte: encode the value"))
}

/// Of several entries with the same name, the last is kept.
impl<N: Into<String>, V: Into<String>> FromIterator<(N, V)> for Metadata {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(entries: I) -> Self {
        let mut meta = Self::NONE;
        entries.into_iter().for_each(|(name, value)| meta.insert(name, value));
        meta
    }
}

impl Serialize for Metadata {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.as_map().serialize(serializer)
    }
}

/// Stops at [`META_COUNT_MAX`] entries, because an entry takes far more space in memory than on the
/// wire.
impl<'de> Deserialize<'de> for Metadata {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Entries;
        impl<'de> Visitor<'de> for Entries {
            type Value = Metadata;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map from metadata names to strings")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Metadata, A::Error> {
                let mut meta = Metadata::NONE;
                while let Some((name, value)) = map.next_entry::<String, String>()? {
                    if meta.as_map().len() == META_COUNT_MAX {
                        return Err(A::Error::custom(format!(
                            "meta: at most {META_COUNT_MAX} entries are allowed"
                        )));
                    }
                    meta.insert(name, value);
                }
                Ok(meta)
            }
        }
        deserializer.deserialize_map(Entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn validation_error(entries: &[(&str, &str)]) -> String {
        entries.iter().copied().collect::<Metadata>().validation_error().unwrap_or_default()
    }

    #[test]
    fn metadata_limits_accept_the_maximum_and_reject_one_more() {
        let many = |count: usize| (0..count).map(|n| (n.to_string(), "")).collect::<Metadata>();
        assert_eq!(many(META_COUNT_MAX).validation_error(), None);
        assert!(many(META_COUNT_MAX + 1).validation_error().unwrap().contains("at most 16"));
        let encoded = rmp_serde::to_vec(&many(META_COUNT_MAX + 1)).unwrap();
        assert!(rmp_serde::from_slice::<Metadata>(&encoded).is_err());
        assert_eq!(validation_error(&[("a", &"x".repeat(META_BYTES_MAX - 1))]), "");
        assert!(validation_error(&[("a", &"x".repeat(META_BYTES_MAX))]).contains("2048 bytes"));
        assert_eq!(validation_error(&[(&"n".repeat(META_NAME_BYTES_MAX), "")]), "");
        assert!(
            validation_error(&[(&"n".repeat(META_NAME_BYTES_MAX + 1), "")])
                .contains("invalid name")
        );
    }

    #[test]
    fn invalid_or_colliding_metadata_entries_are_rejected() {
        assert!(validation_error(&[("a=b", "")]).contains("invalid name"));
        assert!(validation_error(&[("", "")]).contains("invalid name"));
        assert!(validation_error(&[("a", "\0")]).contains("zero byte"));
        assert!(
            validation_error(&[("user-id", ""), ("b", ""), ("User.ID", "")]).contains("rename one")
        );
        assert_eq!(env_var_suffix("user-id.v2").collect::<String>(), "USER_ID_V2");
    }
}

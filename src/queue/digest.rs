//! An incrementally maintained hash of the whole state machine.

use std::fmt;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::types::{Fence, Index, Millis};

/// Number of log entries between digests. Digests are taken at multiples of this index.
pub const DIGEST_EVERY: u64 = 64;

/// The number of digests to keep. The oldest digest is dropped first.
pub const DIGESTS_KEPT: usize = 64;

/// The seed is fixed, so that all nodes compute the same hashes. It is not a secret.
const SEED: u64 = u64::from_le_bytes(*b"raftq 01");

/// The size of the hash buffer. A job's record fits in it.
const BUFFER_BYTES: usize = 256;

/// Longer byte strings are replaced by their hash.
const SHORT_BYTES_MAX: usize = 64;

/// The sum of all record hashes. Different states collide with a probability of 2^-128. The digest
/// detects accidental divergence, but does not resist deliberate collisions.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub u128);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Serialized as 16 big-endian bytes (MessagePack `bin`).
impl Serialize for Digest {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0.to_be_bytes())
    }
}

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <serde_bytes::ByteArray<16>>::deserialize(deserializer)
            .map(|bytes| Self(u128::from_be_bytes(bytes.into_array())))
    }
}

/// A wrapping sum of record hashes. Order does not matter, and a record can be removed exactly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sum(u128);

impl Sum {
    pub fn add(&mut self, record: u128) {
        self.0 = self.0.wrapping_add(record);
    }

    pub fn take(&mut self, record: u128) {
        self.0 = self.0.wrapping_sub(record);
    }

    #[must_use]
    pub fn value(self) -> u128 {
        self.0
    }
}

/// Hashes one record, field by field. Different records never produce the same input: each kind
/// starts with its own letter, and each field has a fixed or explicit length.
///
/// Fields are buffered and hashed together with 128-bit XXH3, because many small updates cost more
/// than the hash itself. A full buffer is replaced by its hash.
#[derive(Clone, Debug)]
pub struct Fold {
    buffer: [u8; BUFFER_BYTES],
    len: usize,
}

impl Fold {
    #[must_use]
    #[inline]
    pub fn new(kind: u8) -> Self {
        let mut fold = Self { buffer: [0; BUFFER_BYTES], len: 0 };
        fold.append_fixed_bytes(&[kind]);
        fold
    }

    #[inline]
    pub fn u8(&mut self, value: u8) -> &mut Self {
        self.append_fixed_bytes(&[value])
    }

    #[inline]
    pub fn u64(&mut self, value: u64) -> &mut Self {
        self.append_fixed_bytes(&value.to_le_bytes())
    }

    #[inline]
    pub fn index(&mut self, value: Index) -> &mut Self {
        self.u64(value.0)
    }

    #[inline]
    pub fn millis(&mut self, value: Millis) -> &mut Self {
        self.u64(value.0)
    }

    #[inline]
    pub fn fence(&mut self, value: Fence) -> &mut Self {
        self.u64(value.0)
    }

    #[inline]
    pub fn id(&mut self, value: &[u8; 16]) -> &mut Self {
        self.append_fixed_bytes(value)
    }

    /// Adds a byte string, prefixed with its length.
    pub fn bytes(&mut self, value: &[u8]) -> &mut Self {
        self.u64(value.len() as u64);
        match value.len() <= SHORT_BYTES_MAX {
            true => self.append_short_bytes(value),
            false => self.append_fixed_bytes(&hash(value).to_le_bytes()),
        }
    }

    #[must_use]
    pub fn finish(&self) -> u128 {
        hash(self.buffer.get(..self.len).unwrap_or_default())
    }

    /// Inlined because most fields are one word long, so a call would cost more than the copy.
    #[inline]
    fn append_fixed_bytes<const N: usize>(&mut self, value: &[u8; N]) -> &mut Self {
        if self.len + N > BUFFER_BYTES {
            self.replace_buffer_with_hash();
        }
        let room = self.buffer.get_mut(self.len..).and_then(<[u8]>::first_chunk_mut);
        *room.expect("a field fits in the hash buffer") = *value;
        self.len += N;
        self
    }

    /// Adds up to [`SHORT_BYTES_MAX`] bytes.
    fn append_short_bytes(&mut self, value: &[u8]) -> &mut Self {
        if self.len + value.len() > BUFFER_BYTES {
            self.replace_buffer_with_hash();
        }
        let end = self.len + value.len();
        let room = self.buffer.get_mut(self.len..end);
        room.expect("a field fits in the hash buffer").copy_from_slice(value);
        self.len = end;
        self
    }

    /// Replaces the buffer's contents with their hash.
    #[cold]
    fn replace_buffer_with_hash(&mut self) {
        let so_far = self.finish().to_le_bytes();
        self.len = 0;
        self.append_fixed_bytes(&so_far);
    }
}

fn hash(bytes: &[u8]) -> u128 {
    xxh3_128_with_seed(bytes, SEED)
}

/// The cached hash of a long text or body.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Content(pub [u8; 16]);

impl Content {
    #[must_use]
    pub fn of(fold: &Fold) -> Self {
        Self(fold.finish().to_be_bytes())
    }
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl Serialize for Content {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Content {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <serde_bytes::ByteArray<16>>::deserialize(deserializer)
            .map(|bytes| Self(bytes.into_array()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_returns_to_zero_when_all_records_are_removed() {
        let records = [Fold::new(b'a').u64(1).finish(), Fold::new(b'a').u64(2).finish(), u128::MAX];
        let mut sum = Sum::default();
        records.iter().for_each(|record| sum.add(*record));
        assert_ne!(sum, Sum::default());
        records.iter().rev().for_each(|record| sum.take(*record));
        assert_eq!(sum, Sum::default());
    }

    #[test]
    fn field_boundaries_affect_the_hash() {
        let one = Fold::new(b'x').bytes(b"ab").bytes(b"c").finish();
        let other = Fold::new(b'x').bytes(b"a").bytes(b"bc").finish();
        assert_ne!(one, other);
    }

    #[test]
    fn long_values_and_late_fields_affect_the_hash() {
        let long =
            |last: u8| Fold::new(b'x').bytes(&[[1; 100].as_slice(), &[last]].concat()).finish();
        assert_ne!(long(1), long(2));
        let many = |first: u8, last: u8| {
            let mut fold = Fold::new(b'x');
            fold.u8(first);
            (0..100).for_each(|n| _ = fold.u64(n));
            fold.u8(last).finish()
        };
        assert_ne!(many(1, 3), many(2, 3));
        assert_ne!(many(1, 3), many(1, 4));
    }

    #[test]
    fn hash_is_the_same_on_every_build() {
        // The value is pinned. If the seed, the hash or the byte order changed, nodes of different
        // versions would disagree.
        let mut fold = Fold::new(b'x');
        fold.u64(7).id(&[1; 16]).bytes(b"raftq").bytes(&[7; 300]);
        (0..32).for_each(|n| _ = fold.u64(n));
        let hash = fold.finish();
        assert_eq!(Digest(hash).to_string(), PINNED);
    }

    const PINNED: &str = "767de8d875ceb26017813bf32ad6d0d5";
}

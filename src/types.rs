//! Newtypes that all modules share: ids, names, indexes and times.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Declares a newtype over `u64` that prints as its number.
macro_rules! number {
    ($(#[$meta:meta])* $name:ident) => {
        $(#[$meta])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

number! {
    /// A node's id, which is at least 1. An id is never reused after the node's disk is lost.
    NodeId
}
number! {
    /// A Raft term (Raft paper §5.1). The term is 0 before the first election.
    Term
}
number! {
    /// A position in the Raft log (Raft paper §5.3). The first entry has index 1, and 0 is the
    /// position before it.
    Index
}
number! {
    /// Milliseconds since the Unix epoch, on a wall clock or the log clock.
    Millis
}
number! {
    /// Monotonic time in steps of 10 ms. `raft/` uses no other kind of time.
    Ticks
}
number! {
    /// Identifies one registration of a worker, and is at most [`Incarnation::MAX`]. The worker
    /// chooses a higher number each time it starts or is declared lost. A stale registration can
    /// therefore be recognized no matter how late it arrives.
    Incarnation
}
number! {
    /// The fencing token of one assignment. Tokens increase strictly across the cluster, and an old
    /// token is rejected with `STALE_FENCE`.
    ///
    /// The value is the `AssignJob` entry's index × 4096, plus the assignment's position in that
    /// entry. 0 means that there is no token.
    Fence
}

impl NodeId {
    /// Formats ids as `1, 2, 3`.
    pub fn list(ids: impl IntoIterator<Item = Self>) -> String {
        ids.into_iter().map(|id| id.to_string()).collect::<Vec<_>>().join(", ")
    }
}

/// A cluster's feature level, which is the highest level that all its members support. A level
/// takes effect at a log entry and is never lowered. Every addition to the commands or the
/// replicated state requires a new level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Level(pub u32);

impl Level {
    /// The first release, and the default where no level is recorded.
    pub const FIRST: Self = Self(1);

    /// The lowest level at which a cluster accepts changes. Lower levels are only replayed.
    pub const FLOOR: Self = Self(13);

    /// A cluster that was founded open requires tokens, and the queue whose failed jobs hold most
    /// loses them first.
    pub const SAFE_DEFAULTS: Self = Self(14);

    /// The same as `SAFE_DEFAULTS`. A job keeps the failures and timeouts on which it has acted.
    pub const SAVED_FAILURES: Self = Self::SAFE_DEFAULTS;

    /// The same as `SAFE_DEFAULTS`. A call is one command, and a child ends with its call.
    pub const CALLS: Self = Self::SAFE_DEFAULTS;

    /// The same as `SAFE_DEFAULTS`. Applied declarations are recorded, `once` runs the latest
    /// missed slot, and a cron job's TTL counts from its slot.
    pub const DECLARATIONS: Self = Self::SAFE_DEFAULTS;

    /// The same as `SAFE_DEFAULTS`. A worker may hold jobs ahead of its slots.
    pub const AHEAD: Self = Self::SAFE_DEFAULTS;

    /// The same as `SAFE_DEFAULTS`. Lists select the states that divide `pending`.
    pub const LISTED_STATES: Self = Self::SAFE_DEFAULTS;

    /// The same as `SAFE_DEFAULTS`. A past attempt keeps the line that says why it failed.
    pub const ERROR_SUMMARIES: Self = Self::SAFE_DEFAULTS;

    /// The highest level that this version supports.
    pub const NEWEST: Self = Self::SAFE_DEFAULTS;

    /// Returns the next level.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns whether this is the first level, which is omitted from serialized data.
    #[must_use]
    pub fn is_first(&self) -> bool {
        *self == Self::FIRST
    }

    /// Returns an error message saying that the data needs this level, which is too new for this
    /// version.
    #[must_use]
    pub fn too_new(self) -> String {
        format!(
            "written by a newer raftq (level {self}); this version supports up to level {}: start \
             the node with the newer version",
            Self::NEWEST
        )
    }
}

impl Default for Level {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

pub const TICK_MS: u64 = 10;

/// Maximum number of assignments per `AssignJob` entry, so that fences stay unique.
pub const ASSIGNMENTS_PER_ENTRY_MAX: u64 = 4096;

/// Maximum number of jobs that a worker holds beyond its slots.
pub const AHEAD_MAX: u32 = 128;

impl Index {
    /// Returns the position after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Returns the previous position, saturating at 0.
    #[must_use]
    pub fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl Term {
    /// Returns the term after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Incarnation {
    /// The highest incarnation. The value fits in a signed 64-bit integer, for portability.
    pub const MAX: Self = Self((1 << 63) - 1);

    /// The low bits are random, so that two starts in the same millisecond differ.
    const RANDOM_BITS: u32 = 20;

    /// The wall clock is clamped to this time (the year 2109), so that higher incarnations are
    /// always available.
    const WALL_MAX: Millis = Millis(1 << 42);

    /// Returns a process's first incarnation. If the wall clock is correct, the result is higher
    /// than the incarnations of earlier processes.
    #[must_use]
    pub fn first(wall: Millis, random: u64) -> Self {
        let wall = wall.min(Self::WALL_MAX).0;
        Self((wall << Self::RANDOM_BITS | Self::mask_to_random_bits(random)).max(1))
    }

    /// Returns whether this incarnation may register. `standing` is the highest incarnation so far.
    /// Above the clock's range, each increase is limited to one step of [`Incarnation::next`].
    /// Otherwise a caller could use up all the numbers. The worker's name would then be unusable,
    /// or two workers would share the highest number.
    #[must_use]
    pub fn may_follow(self, standing: Option<Self>) -> bool {
        let by_clock = Self::first(Self::WALL_MAX, u64::MAX);
        let by_step = standing.map_or(0, |it| it.0.saturating_add(2 << Self::RANDOM_BITS));
        self <= Self::MAX && self.0 <= by_clock.0.max(by_step)
    }

    /// Returns an incarnation that is higher than both `self` and `named`. `named` is the
    /// incarnation reported in a rejection.
    #[must_use]
    pub fn next(self, named: Option<Self>, random: u64) -> Self {
        let above = named.unwrap_or_default().max(self).0;
        Self(
            above
                .saturating_add(1 << Self::RANDOM_BITS)
                .saturating_add(Self::mask_to_random_bits(random)),
        )
        .min(Self::MAX)
    }

    fn mask_to_random_bits(random: u64) -> u64 {
        random & ((1 << Self::RANDOM_BITS) - 1)
    }
}

impl Fence {
    /// Returns the fence of the assignment at `position` in the entry at `index`.
    ///
    /// # Panics
    /// If `position` is [`ASSIGNMENTS_PER_ENTRY_MAX`] or more.
    #[must_use]
    pub fn new(index: Index, position: u64) -> Self {
        assert!(position < ASSIGNMENTS_PER_ENTRY_MAX, "position {position} is out of range");
        Self(index.0 * ASSIGNMENTS_PER_ENTRY_MAX + position)
    }
}

impl Millis {
    /// Returns the time elapsed since `earlier`, or 0 if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Declares a 16-byte id that prints as 32 lower-case hexadecimal digits.
macro_rules! id16 {
    ($(#[$meta:meta])* $name:ident) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
        pub struct $name(pub [u8; 16]);

        /// The order of the bytes. Comparing two integers is much cheaper than `memcmp`.
        impl Ord for $name {
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
            }
        }

        impl PartialOrd for $name {
            #[inline]
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&hex::encode(self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                parse_id16(text).map(Self)
            }
        }

        /// Written as 16 raw bytes (MessagePack `bin`), never as text.
        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_bytes(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                <serde_bytes::ByteArray<16>>::deserialize(deserializer)
                    .map(|bytes| Self(bytes.into_array()))
            }
        }
    };
}

id16! {
    /// A job's id, made of 48 bits of milliseconds since the epoch and 80 random bits. The client
    /// generates the id, so that it can retry a submit with an unknown outcome (`wire-spec.md`
    /// §16).
    JobId
}
id16! {
    /// A cluster's id, generated by its first leader. All zeros means that the id is not yet known.
    ClusterId
}
id16! {
    /// A data directory's random id. A node that has lost its directory is treated as a different
    /// voter.
    DirId
}

impl JobId {
    /// Makes an id from the time and 80 random bits (the low 80 of `random`).
    #[must_use]
    pub fn new(now: Millis, random: u128) -> Self {
        let value = (u128::from(now.0) << 80) | (random & ((1 << 80) - 1));
        Self(value.to_be_bytes())
    }
}

impl ClusterId {
    #[must_use]
    pub fn is_unknown(self) -> bool {
        self == Self::default()
    }
}

/// The error for a malformed id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an id is 32 hexadecimal digits, such as 0192f3a07c6e4b1d8f00a1b2c3d4e5f6")]
pub struct IdError;

/// Strips what is often copied with an id: whitespace, UUID hyphens and JSON quotes.
#[must_use]
pub fn bare_id(text: &str) -> String {
    text.replace(|c: char| c.is_whitespace() || matches!(c, '-' | '"' | '\u{feff}'), "")
}

fn parse_id16(text: &str) -> Result<[u8; 16], IdError> {
    hex::FromHex::from_hex(bare_id(text)).map_err(|_malformed| IdError)
}

/// Declares a name type that is validated by `$check`.
macro_rules! name {
    ($(#[$meta:meta])* $name:ident, $check:path) => {
        $(#[$meta])*
        #[derive(Clone, Debug, Eq)]
        pub struct $name(Arc<str>);

        /// `Arc<str>` would compare the text even if the allocation is shared.
        impl PartialEq for $name {
            #[inline]
            fn eq(&self, other: &Self) -> bool {
                Arc::ptr_eq(&self.0, &other.0) || self.0 == other.0
            }
        }

        impl std::hash::Hash for $name {
            fn hash<H: std::hash::Hasher>(&self, into: &mut H) {
                self.0.hash(into);
            }
        }

        /// The order of the text. Equal names usually share their allocation.
        impl Ord for $name {
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                if Arc::ptr_eq(&self.0, &other.0) { Ordering::Equal } else { self.0.cmp(&other.0) }
            }
        }

        impl PartialOrd for $name {
            #[inline]
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl $name {
            /// Validates a name.
            ///
            /// # Errors
            /// [`NameError`] if it is empty, too long or contains a forbidden character.
            pub fn new(text: &str) -> Result<Self, NameError> {
                $check(text).map(|()| Self(Arc::from(text)))
            }

            /// Validates a name. If the name equals `former`, reuses the allocation of `former`.
            ///
            /// # Errors
            /// Same as [`Self::new`].
            pub fn new_or_shared(text: &str, former: Option<&Self>) -> Result<Self, NameError> {
                match former {
                    Some(former) if former.as_str() == text => Ok(former.clone()),
                    Some(_) | None => Self::new(text),
                }
            }

            /// Returns the text of the name.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl FromStr for $name {
            type Err = NameError;

            fn from_str(text: &str) -> Result<Self, NameError> {
                Self::new(text)
            }
        }

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct Text;

                impl serde::de::Visitor<'_> for Text {
                    type Value = $name;

                    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                        f.write_str("a string")
                    }

                    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<$name, E> {
                        $name::new(text).map_err(E::custom)
                    }
                }

                deserializer.deserialize_str(Text)
            }
        }
    };
}

name! {
    /// A worker's name, stable across restarts. Node 3's built-in worker is `node-3`.
    WorkerId, check_name
}
name! {
    /// A queue's name. A queue exists as soon as a job is submitted to it.
    QueueName, check_name
}
name! {
    /// A worker label that jobs can require, such as `gpu` or `zone=a`. Tags must match exactly.
    Tag, check_tag
}
name! {
    /// A key that makes a job unique in its queue, such as `invoice 4711`.
    UniqueKey, check_unique_key
}
name! {
    /// The customer, tenant or resource that a job belongs to, such as `customer-42`. A group is
    /// scoped to its queue.
    GroupName, check_group
}
name! {
    /// A cron's name, unique in the cluster.
    CronName, check_name
}

impl WorkerId {
    /// Returns the name of the worker built into a node.
    ///
    /// # Panics
    /// Never: the generated name is always valid.
    #[must_use]
    pub fn built_in(node: NodeId) -> Self {
        Self::new(&format!("node-{node}")).expect("`node-N` is always a valid name")
    }

    /// Returns whether this is the name of a node's built-in worker.
    #[must_use]
    pub fn is_built_in(&self) -> bool {
        self.parse_node_id().is_some_and(|node| *self == Self::built_in(node))
    }

    /// Returns the node id `N` if the name has the form `node-N`.
    pub(crate) fn parse_node_id(&self) -> Option<NodeId> {
        self.as_str().strip_prefix("node-")?.parse().ok().map(NodeId)
    }
}

impl UniqueKey {
    /// Maximum length of a key, in bytes.
    pub const BYTES_MAX: usize = 256;
}

impl GroupName {
    /// Maximum length of a group's name, in bytes.
    pub const BYTES_MAX: usize = 256;
}

impl QueueName {
    /// The text of [`QueueName::default`].
    pub const DEFAULT: &str = "default";
}

impl Default for QueueName {
    /// The queue used when a submit does not specify a queue.
    fn default() -> Self {
        Self(Arc::from(Self::DEFAULT))
    }
}

/// The error for an invalid name. It states the rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NameError(&'static str);

fn check_name(text: &str) -> Result<(), NameError> {
    check_length_and_charset(text, |mark| matches!(mark, b'.' | b'_' | b'-'))
        .ok_or(NameError("a name is 1 to 64 of the characters A-Z a-z 0-9 . _ -"))
}

fn check_tag(text: &str) -> Result<(), NameError> {
    check_length_and_charset(text, |mark| matches!(mark, b'.' | b'_' | b'-' | b'=' | b':' | b'/'))
        .ok_or(NameError("a tag is 1 to 64 of the characters A-Z a-z 0-9 . _ - = : /"))
}

fn check_unique_key(text: &str) -> Result<(), NameError> {
    check_length_and_no_controls(text, UniqueKey::BYTES_MAX).ok_or(NameError(
        "a unique key must be 1 to 256 bytes of text without control characters; hash longer keys",
    ))
}

fn check_group(text: &str) -> Result<(), NameError> {
    check_length_and_no_controls(text, GroupName::BYTES_MAX).ok_or(NameError(
        "a group must be 1 to 256 bytes of text without control characters; hash longer names",
    ))
}

fn check_length_and_no_controls(text: &str, bytes_max: usize) -> Option<()> {
    ((1..=bytes_max).contains(&text.len()) && !text.chars().any(char::is_control)).then_some(())
}

fn check_length_and_charset(text: &str, is_mark: impl Fn(u8) -> bool) -> Option<()> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || is_mark(byte);
    ((1..=64).contains(&text.len()) && text.bytes().all(plain)).then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_id_parses_from_uuid_syntax() {
        let id: Result<JobId, IdError> = "0192f3a07c6e4b1d8f00a1b2c3d4e5f6".parse();
        assert!(id.is_ok());
        assert_eq!("0192F3A0-7c6e-4b1d-8f00-a1b2c3d4e5f6".parse(), id);
        for wrong in ["0192f3a0-7c6e-4b1d-8f00-a1b2c3d4e5-6", "-"] {
            assert_eq!(wrong.parse::<JobId>(), Err(IdError), "{wrong}");
        }
    }

    #[test]
    fn incarnations_increase_and_saturate() {
        for random in [0, 1, u64::MAX] {
            let first = Incarnation::first(Millis(1_800_000_000_000), random);
            assert!(first < Incarnation::first(Millis(1_800_000_000_001), 0));
            assert!(first < first.next(None, 0) && first.next(None, random) < Incarnation::MAX);
            let named = Incarnation(first.0 + 77);
            assert!(named < first.next(Some(named), 0));
            assert!(first < first.next(Some(Incarnation(3)), 0), "never below itself");
        }
        assert!(Incarnation::first(Millis(0), 0) > Incarnation(0));
        let wild = Incarnation::first(Millis(u64::MAX), u64::MAX);
        assert!(wild.next(None, u64::MAX) < Incarnation::MAX, "a clock that is wrong leaves room");
        assert!(wild.may_follow(None) && !Incarnation(wild.0 + 1).may_follow(None));
        let next = wild.next(None, u64::MAX);
        assert!(next.may_follow(Some(wild)) && !next.may_follow(None));
        assert!(!Incarnation(wild.0 + (2 << 20) + 1).may_follow(Some(wild)));
        assert!(!Incarnation(u64::MAX).may_follow(Some(Incarnation::MAX)));
    }

    #[test]
    fn job_id_prints_and_parses_back() {
        let id = JobId::new(Millis(0x0192_f3a0_7c6e), 7);
        assert_eq!(id.to_string(), "0192f3a07c6e00000000000000000007");
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!("0192f3a07c6e".parse::<JobId>(), Err(IdError));
        assert_eq!("zz92f3a07c6e00000000000000000007".parse::<JobId>(), Err(IdError));
    }

    #[test]
    fn job_ids_sort_by_time() {
        assert!(JobId::new(Millis(1), u128::MAX) < JobId::new(Millis(2), 0));
    }

    #[test]
    fn queue_names_and_tags_reject_invalid_characters_and_lengths() {
        assert!(QueueName::new("mail.high-1_x").is_ok());
        for bad in ["", "a b", "é", "a/b", &"x".repeat(65)] {
            assert!(QueueName::new(bad).is_err(), "{bad:?}");
            assert!(Tag::new(bad).is_err() || bad == "a/b", "{bad:?}");
        }
        assert!(Tag::new("zone=eu:1/a").is_ok() && QueueName::new("zone=a").is_err());
    }

    #[test]
    fn fences_increase_with_index_and_position() {
        assert_eq!(Fence::new(Index(2), 3), Fence(2 * 4096 + 3));
        assert!(Fence::new(Index(2), 4095) < Fence::new(Index(3), 0));
    }
}

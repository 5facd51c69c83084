//! How each type of option is displayed and measured.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::tags::Tags;
use super::unique_until::UniqueUntil;
use super::variables::{HIDDEN_TEXT, HIDDEN_VALUE, VARIABLE_BYTES, text_bytes};
use crate::jobs::access::QueuePattern;
use crate::jobs::cron_origin::CronOrigin;
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::lease::Lease;
use crate::jobs::metadata::Metadata;
use crate::jobs::resources::Needs;
use crate::types::{GroupName, JobId, Millis, UniqueKey};

/// An option's value, for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shown<'a> {
    Nothing,
    Flag(bool),
    /// Times are in milliseconds.
    Number(u64),
    Text(&'a str),
    Tags(&'a Tags),
    Job(JobId),
    Jobs(&'a JobIds),
    Variables(&'a BTreeMap<String, String>),
    Codes(&'a BTreeSet<u8>),
}

/// The type of an option. The methods count only the part of a value that varies in length.
pub(super) trait OptionValue {
    /// Upper bound on the part of the encoded value that `encoded_bytes` does not count.
    const FIXED_BYTES: usize;

    fn display_value(&self) -> Shown<'_>;
    fn heap_bytes(&self) -> usize;
    fn encoded_bytes(&self) -> usize;
}

macro_rules! option_values {
    ($($type:ty: $it:ident => $shown:expr, fixed $fixed:literal
        $(, heap $heap:expr, encoded $encoded:expr)?;)*) => {
        $(impl OptionValue for $type {
            const FIXED_BYTES: usize = $fixed;

            fn display_value(&self) -> Shown<'_> { let $it = self; $shown }
            fn heap_bytes(&self) -> usize { 0 $(+ { let $it = self; $heap })? }
            fn encoded_bytes(&self) -> usize { 0 $(+ { let $it = self; $encoded })? }
        })*
    };
}

// A type of variable length must also state its `heap` and `encoded` sizes.
option_values! {
    bool: it => Shown::Flag(*it), fixed 1;
    u8: it => Shown::Number(u64::from(*it)), fixed 2;
    u32: it => Shown::Number(u64::from(*it)), fixed 5;
    u64: it => Shown::Number(*it), fixed 9;
    Millis: it => Shown::Number(it.0), fixed 9;
    AfterFailed: it => Shown::Text(it.as_str()), fixed 7;
    UniqueUntil: it => Shown::Text(it.as_str()), fixed 9;
    JobId: it => Shown::Job(*it), fixed 18;
    UniqueKey: it => Shown::Text(it.as_str()), fixed 0,
        heap it.as_str().len() + 16, encoded it.as_str().len() + 3;
    // The heap size includes the job's entry in its group's index.
    GroupName: it => Shown::Text(it.as_str()), fixed 0,
        heap it.as_str().len() + 64, encoded it.as_str().len() + 3;
    Metadata: it => Shown::Variables(it.as_map()), fixed 0,
        heap it.memory_bytes(), encoded it.encoded_bytes_max();
    // The heap size includes the job's entry in its cron's index.
    Arc<CronOrigin>: it => Shown::Text(it.name.as_str()), fixed 0,
        heap it.name.as_str().len() + 128, encoded it.name.as_str().len() + 64;
    Arc<String>: it => Shown::Text(it), fixed 0, heap it.len() + 48, encoded it.len() + 16;
    JobIds: it => Shown::Jobs(it), fixed 3,
        heap it.memory(), encoded it.as_slice().len() * (size_of::<JobId>() + 2);
    Tags: it => Shown::Tags(it), fixed 3,
        heap it.memory(),
        encoded it.as_slice().iter().map(|tag| tag.as_str().len() + 2).sum::<usize>();
    Lease: it => if let Lease::Fixed(ms) = it { Shown::Number(*ms) } else { Shown::Text("auto") },
        fixed 9;
    String: it => Shown::Text(it), fixed 5, heap it.len(), encoded it.len();
    Bytes: it => Shown::Number(it.len() as u64), fixed 5, heap it.len(), encoded it.len();
    BTreeSet<u8>: it => Shown::Codes(it), fixed 3, heap 2 * it.len(), encoded 2 * it.len();
    BTreeMap<String, String>: it => Shown::Variables(it), fixed 3,
        heap text_bytes(it) + it.len() * VARIABLE_BYTES, encoded it.heap_bytes();
    Needs: it => Shown::Text(it.as_str()), fixed 3,
        heap it.size_upper_bound_bytes(), encoded it.heap_bytes();
    Vec<QueuePattern>: _it => Shown::Nothing, fixed 3,
        heap _it.iter().map(|queue| queue.as_str().len() + 32).sum::<usize>(),
        encoded _it.heap_bytes();
}

impl<T: OptionValue> OptionValue for Option<T> {
    const FIXED_BYTES: usize = T::FIXED_BYTES;

    fn display_value(&self) -> Shown<'_> {
        self.as_ref().map_or(Shown::Nothing, T::display_value)
    }

    fn heap_bytes(&self) -> usize {
        self.as_ref().map_or(0, T::heap_bytes)
    }

    fn encoded_bytes(&self) -> usize {
        self.as_ref().map_or(0, T::encoded_bytes)
    }
}

/// Lists are comma-separated, and an unset value is `-`.
impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |all: Vec<String>| if all.is_empty() { "-".into() } else { all.join(",") };
        match self {
            Self::Nothing => f.write_str("-"),
            Self::Flag(is_so) => is_so.fmt(f),
            Self::Number(number) => number.fmt(f),
            Self::Text(text) => f.write_str(text),
            Self::Tags(tags) => {
                f.write_str(&list(tags.as_slice().iter().map(ToString::to_string).collect()))
            }
            Self::Variables(env) => {
                let pairs = env.iter().map(|(name, value)| {
                    format!("{name}={}", if value == HIDDEN_VALUE { HIDDEN_TEXT } else { value })
                });
                f.write_str(&list(pairs.collect()))
            }
            Self::Codes(codes) => {
                f.write_str(&list(codes.iter().map(ToString::to_string).collect()))
            }
            Self::Job(id) => id.fmt(f),
            Self::Jobs(ids) => {
                f.write_str(&list(ids.in_order().map(|id| id.to_string()).collect()))
            }
        }
    }
}

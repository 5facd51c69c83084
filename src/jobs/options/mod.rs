//! Job options. `table.rs` declares each of them, and this file has the rules between them.

mod declare;
pub(crate) mod hidden_values;
mod limits;
mod setup;
pub(crate) mod shared_env;
mod table;
mod tags;
mod unique_until;
mod values;
pub(crate) mod variables;

use std::sync::Arc;

use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[cfg(feature = "server")]
use crate::jobs::access::QueuePattern;
use crate::jobs::cron_origin::CronOrigin;
use crate::jobs::dependencies::AfterFailed;
#[cfg(feature = "server")]
use crate::jobs::dependencies::JobIds;
use crate::jobs::output_limit::output_limit;
#[cfg(feature = "server")]
use crate::jobs::resources::Size;
#[cfg(feature = "server")]
use crate::types::Millis;
use crate::types::{GroupName, Level};

use declare::Table;
use table::KnownOptions;
use values::OptionValue;

pub use declare::{Property, Row};
pub use limits::*;
pub use table::{Options, Setup};
#[cfg(feature = "server")]
pub(crate) use table::{row, with_flags};
pub use tags::{TAGS_MAX, Tags};
pub use unique_until::UniqueUntil;
pub use values::Shown;
pub use variables::{ENV_COUNT_MAX, ENV_RESERVED, variable_fault};

/// The fixed accounting overhead of options. All nodes must enforce the memory limit identically.
/// This value is therefore a constant rather than `size_of`, and must not change when the type
/// grows.
const OPTIONS_BYTES: usize = 168;

/// Upper bound on the encoded map's header and its `setup` key, with a margin.
const MAP_BYTES: usize = 44;

/// A buffer of this size holds most encoded options without growing.
const USUAL_ENCODED_BYTES: usize = 64;

/// Options are always serialized as a map of the non-default values. New options can thus be added,
/// and defaults take no space.
impl Serialize for Options {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let count = self.count_set(|_| true) + usize::from(self.setup.is_some());
        let mut map = serializer.serialize_map(Some(count))?;
        self.write_set(|_| true, &mut map)?;
        if let Some(setup) = &self.setup {
            map.serialize_entry("setup", setup)?;
        }
        map.end()
    }
}

impl Options {
    /// Returns the default options, except for the group.
    pub(crate) fn for_group(group: GroupName) -> Self {
        Self { group: Some(group), ..Self::default() }
    }

    /// Returns one row per option: the name, whether the value differs from the default, and the
    /// value.
    pub fn rows(&self) -> impl Iterator<Item = (&'static str, bool, Shown<'_>)> {
        let cron = self.cron.as_deref().into_iter().flat_map(cron_display_rows);
        let setup = self.setup.as_deref().into_iter().flat_map(Setup::rows);
        self.values().chain(cron).chain(setup)
    }

    /// Returns the approximate size in memory, in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        OPTIONS_BYTES + self.setup_memory() + self.heap_bytes()
    }

    /// Returns an upper bound on the encoded size.
    pub(crate) fn encoded_bytes_max(&self) -> usize {
        MAP_BYTES + self.setup_memory() + self.entry_bytes_max()
    }

    /// Returns an error message if the options are invalid.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        if let Some(error) = self.first_invalid_value() {
            return Some(error);
        }
        if self.delay_ms.is_some() && self.at_ms.is_some() {
            return Some(
                "a job cannot have both a delay and a start time: specify one of them".into(),
            );
        }
        if self.unique_for_ms.is_some() && self.unique.is_none() {
            return Some(
                "a uniqueness period requires a unique key: set the `unique` option".into(),
            );
        }
        if self.unique_until == UniqueUntil::Started && self.unique.is_none() {
            return Some("`unique_until` requires a key: set the `unique` option".into());
        }
        if self.unique_until == UniqueUntil::Started && self.unique_for_ms.is_some() {
            return Some(
                "a key cannot be held both for a period and until the job starts: specify one of \
                 them"
                    .into(),
            );
        }
        if self.replace && self.unique.is_none() {
            return Some("the `replace` option requires a key: set the `unique` option".into());
        }
        if self.after_failed.is_some() && self.after.is_empty() && !self.hold {
            return Some(
                "the `after_failed` option requires a prerequisite: set the `after` option".into(),
            );
        }
        if self.is_at_most_once() && (self.retries > 0 || self.interruptions > Some(0)) {
            return Some(
                "an at-most-once job never runs again by itself: omit `retries` and \
                 `interruptions`, or omit `at-most-once`"
                    .into(),
            );
        }
        if self.backoff_max_ms < self.backoff_ms {
            return Some("the maximum backoff is shorter than the initial backoff".into());
        }
        let setup = self.setup.as_deref().and_then(Setup::fault);
        setup.or_else(|| self.invalid_array_error()).or_else(|| self.invalid_child_error())
    }

    /// Returns an error message if a caller has set the `cron` option.
    pub(crate) fn reserved_cron_option_error(&self) -> Option<String> {
        self.cron.as_ref().map(|_| "the `cron` option is set by the cluster: omit it".into())
    }

    /// Returns the start time that these options request for a job submitted at `created_ms`.
    #[cfg(feature = "server")]
    pub(crate) fn requested_start_ms(&self, created_ms: Millis) -> Option<Millis> {
        self.delay_ms.map(|ms| Millis(created_ms.0.saturating_add(ms))).or(self.at_ms)
    }

    /// Returns how many bytes of output the job keeps.
    pub(crate) fn output_limit(&self) -> usize {
        output_limit(self.keep_output)
    }

    /// Returns whether anything is set that is not part of a job's identity: an option that the
    /// table marks, or the order of the prerequisites.
    #[cfg(feature = "server")]
    pub(crate) fn has_options_ignored_by_dedup(&self) -> bool {
        self.is_any_set(|row| row.has(Property::NotIdentity))
            || !self.after.original_order().is_empty()
            || self.setup.as_deref().is_some_and(Setup::has_options_ignored_by_dedup)
    }

    /// Returns whether a job with these options is scheduled like a job without any.
    #[cfg(feature = "server")]
    pub(crate) fn are_scheduling_neutral(&self) -> bool {
        let has_one_slot = || self.setup.as_ref().is_some_and(|it| it.slots == Some(1));
        let matters =
            |row: Row| !(row.has(Property::Neutral) || row.name == "slots" && has_one_slot());
        !self.is_any_set(matters) && self.setup.as_ref().is_none_or(|it| !it.is_any_set(matters))
    }

    #[cfg(feature = "server")]
    pub(crate) fn lease_min_ms(&self) -> Option<u64> {
        self.setup.as_ref()?.lease_min_ms
    }

    /// Returns the options that identify a job. See [`Options::has_options_ignored_by_dedup`].
    #[cfg(feature = "server")]
    pub(crate) fn options_for_dedup(&self) -> Self {
        let after = JobIds::new(self.after.as_slice().iter().copied());
        let setup = match self.setup.as_deref().filter(|setup| setup.has_options_ignored_by_dedup())
        {
            Some(setup) => setup.options_for_dedup().shared(),
            None => self.setup.clone(),
        };
        let mut identity = Self { after, setup, ..self.clone() };
        identity.clear(|row| row.has(Property::NotIdentity));
        identity
    }

    /// Returns an encoding that identifies these options. It is empty for the default.
    ///
    /// # Panics
    /// Never: options can always be encoded as MessagePack.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        if self == Self::NONE {
            return Vec::new();
        }
        let mut bytes = Vec::with_capacity(USUAL_ENCODED_BYTES);
        rmp_serde::encode::write(&mut bytes, self).expect("options can always be encoded");
        bytes
    }

    /// Returns the part of `memory` that the setup accounts for.
    #[must_use]
    pub fn setup_memory(&self) -> usize {
        self.setup.as_ref().map_or(0, |setup| setup.memory())
    }

    /// Returns the lowest level at which a cluster accepts these options.
    #[must_use]
    pub fn level(&self) -> Level {
        let mut level = Level::FLOOR;
        let is_new = |row: Row| row.level > Level::FLOOR;
        self.for_each_set(is_new, |row| level = level.max(row.level));
        if let Some(setup) = &self.setup {
            setup.for_each_set(is_new, |row| level = level.max(row.level));
        }
        level
    }

    /// See [`Setup::submitter_queues`].
    #[cfg(feature = "server")]
    pub(crate) fn submitter_queues(&self) -> &[QueuePattern] {
        self.setup.as_ref().map_or(&[], |setup| &setup.submitter_queues)
    }

    /// Returns the job's slots and needs.
    #[cfg(feature = "server")]
    pub(crate) fn slots_and_needs(&self) -> Size {
        self.setup.as_ref().map_or(Size::PLAIN, |it| Size::new(it.slots, it.need.clone()))
    }

    pub(crate) fn array_limit(&self) -> Option<u32> {
        self.setup.as_ref()?.array_limit
    }

    pub(crate) fn is_at_most_once(&self) -> bool {
        self.setup.as_ref().is_some_and(|setup| setup.at_most_once)
    }

    /// Returns whether the job has prerequisites, is in a batch, or is a batch callback.
    #[must_use]
    pub fn is_tied(&self) -> bool {
        !self.after.is_empty() || self.batch.is_some() || self.hold
    }

    /// Returns the effective `after_failed` policy.
    #[must_use]
    pub fn if_failed(&self) -> AfterFailed {
        let usual = if self.hold { AfterFailed::Run } else { AfterFailed::Fail };
        self.after_failed.unwrap_or(usual)
    }

    /// Wraps the options in an `Arc`, or returns `None` for the default.
    #[must_use]
    pub fn shared(options: Self) -> Option<Arc<Self>> {
        (options != *Self::NONE).then(|| Arc::new(options))
    }

    pub(crate) fn owner(&self) -> Option<&GroupName> {
        self.setup.as_ref()?.owner.as_ref()
    }

    /// Returns the owner, unless it is an admin's own name, which need not be a Unix account.
    pub(crate) fn owner_unix_account(&self) -> Option<&GroupName> {
        self.setup.as_ref().filter(|setup| !setup.owner_is_admin)?.owner.as_ref()
    }

    /// Returns the group whose rules and turns apply. An array runs nothing, so it has none.
    #[cfg(feature = "server")]
    pub(crate) fn scheduling_group(&self) -> Option<&GroupName> {
        self.group.as_ref().or_else(|| self.owner().filter(|_| self.array_size().is_none()))
    }
}

/// Like [`Options::rows`], for the details of a cron's job.
fn cron_display_rows(origin: &CronOrigin) -> impl Iterator<Item = (&'static str, bool, Shown<'_>)> {
    let CronOrigin { name: _, slot_ms, failed_job } = origin;
    [
        ("slot_ms", true, slot_ms.display_value()),
        ("failed_job", failed_job.is_some(), failed_job.display_value()),
    ]
    .into_iter()
}

/// Options that reject unknown keys when deserialized.
#[derive(Deserialize)]
#[serde(transparent)]
pub(crate) struct Known(#[serde(with = "KnownOptions")] pub(crate) Options);

/// Deserializes optional options, rejecting unknown keys.
pub(crate) fn deserialize_strict_options<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Arc<Options>>, D::Error> {
    Ok(deserialize_strict_without_arc(deserializer)?.map(Arc::new))
}

/// Like [`deserialize_strict_options`], without the `Arc`.
pub(crate) fn deserialize_strict_without_arc<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Options>, D::Error> {
    Ok(Option::<Known>::deserialize(deserializer)?.map(|Known(options)| options))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{JobId, Tag, UniqueKey};

    fn tags(names: &[&str]) -> Tags {
        Tags::new(names.iter().map(|name| Tag::new(name).unwrap()))
    }

    #[test]
    fn options_round_trip_and_defaults_encode_to_no_bytes() {
        assert_eq!(Options::default(), *Options::NONE);
        assert!(Options::NONE.to_bytes().is_empty());
        let options = Options {
            priority: 9,
            delay_ms: Some(u64::MAX - 1),
            at_ms: Some(Millis(u64::MAX - 2)),
            ttl_ms: Some(u64::MAX - 3),
            timeout_ms: Some(u64::MAX - 4),
            retries: u32::MAX - 5,
            backoff_ms: u64::MAX - 6,
            backoff_max_ms: u64::MAX - 7,
            tags: tags(&["gpu", "zone=a", "gpu"]),
            unique: Some(UniqueKey::new("invoice 4711").unwrap()),
            unique_for_ms: Some(u64::MAX - 8),
            after: JobIds::ordered([JobId([9; 16]), JobId([8; 16]), JobId([9; 16])]),
            after_failed: Some(AfterFailed::Cancel),
            batch: Some(JobId([7; 16])),
            hold: true,
            interruptions: Some(u32::MAX),
            replace: true,
            group: Some(GroupName::new("customer 42").unwrap()),
            unique_until: UniqueUntil::Started,
            meta: [("task", "charge")].into_iter().collect(),
            keep_output: Some(u32::MAX),
            cron: Some(Arc::new(CronOrigin {
                name: "nightly".parse().unwrap(),
                slot_ms: Millis(u64::MAX),
                failed_job: Some(JobId([6; 16])),
            })),
            on_failure: Some(Arc::new("./notify".into())),
            setup: Setup { ok_codes: [0, 1].into(), ..Setup::default() }.shared(),
        };
        assert_eq!(rmp_serde::from_slice::<Options>(&options.to_bytes()).unwrap(), options);
        let options = Options { setup: None, ..options };
        assert!(options.to_bytes().len() <= options.encoded_bytes_max());
        let one = Options { retries: 1, ..Options::default() };
        assert_eq!(one.to_bytes(), b"\x81\xa7retries\x01");
    }

    #[test]
    fn validation_errors_name_the_invalid_option() {
        let fault = |options: Options| options.fault().unwrap_or_default();
        assert_eq!(fault(Options::default()), "");
        assert!(fault(Options { priority: 10, ..Options::default() }).contains("0 to 9"));
        assert!(fault(Options { ttl_ms: Some(0), ..Options::default() }).contains("ttl"));
        let endless = Options { unique_for_ms: Some(1), ..Options::default() };
        assert!(fault(endless).contains("set the `unique` option"));
        assert!(fault(Options { retries: 1001, ..Options::default() }).contains("1000"));
        let both = Options { delay_ms: Some(1), at_ms: Some(Millis(1)), ..Options::default() };
        assert!(fault(both).contains("one of them"));
        let long = Options { timeout_ms: Some(u64::MAX), ..Options::default() };
        assert!(fault(long).contains("ten years"));
        let many = JobIds::new((0..65).map(|n| JobId([n; 16])));
        assert!(fault(Options { after: many, ..Options::default() }).contains("at most 64"));
        let idle = Options { after_failed: Some(AfterFailed::Run), ..Options::default() };
        assert!(fault(idle).contains("set the `after` option"));
        assert!(fault(Options { backoff_ms: 700_000, ..Options::default() }).contains("shorter"));
    }

    #[test]
    #[cfg(feature = "server")]
    fn explicit_single_slot_is_scheduled_like_the_default() {
        let with_slots = |slots| Options {
            setup: Setup { slots, ..Setup::default() }.shared(),
            ..Options::default()
        };
        assert!(with_slots(Some(1)).are_scheduling_neutral());
        assert!(!with_slots(Some(2)).are_scheduling_neutral());
    }

    #[test]
    fn required_tags_must_be_a_subset_of_the_offered_tags() {
        assert!(tags(&["gpu"]).are_among(&tags(&["zone=a", "gpu"])));
        assert!(!tags(&["gpu", "fast"]).are_among(&tags(&["gpu"])));
        assert!(tags(&[]).are_among(&tags(&[])) && tags(&[]).is_empty());
    }
}

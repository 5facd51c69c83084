//! Job options: start time, priority, tags, timeout, retries, uniqueness and dependencies.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::jobs::access::QueuePattern;
use crate::jobs::command_setup::variables::{HIDDEN_TEXT, HIDDEN_VALUE};
use crate::jobs::command_setup::{Setup, deserialize_strict_setup};
use crate::jobs::cron_origin::CronOrigin;
use crate::jobs::dependencies::{AFTER_MAX, AfterFailed, JobIds};
use crate::jobs::lease::Lease;
use crate::jobs::metadata::Metadata;
use crate::jobs::output_limit::{invalid_keep_output_error, output_limit};
#[cfg(feature = "server")]
use crate::jobs::resources::Size;
use crate::msgpack::unpack::list;
use crate::types::{GroupName, JobId, Level, Millis, Tag, UniqueKey};

/// The highest priority; 0 is the lowest.
pub const PRIORITY_MAX: u8 = 9;

pub const PRIORITY_DEFAULT: u8 = 5;

pub const RETRIES_MAX: u32 = 1000;

/// The longest duration in a job's options or a queue's rules: ten years.
pub const DURATION_MS_MAX: u64 = 10 * 366 * 24 * 3_600_000;

pub const BACKOFF_MS_DEFAULT: u64 = 1000;

pub const BACKOFF_MAX_MS_DEFAULT: u64 = 600_000;

/// Maximum number of tags per job or worker.
pub const TAGS_MAX: usize = 16;

/// Maximum length of a cron's `on_failure` command.
pub const ON_FAILURE_BYTES_MAX: usize = 4096;

/// Returns an error message if a failure command is invalid.
pub(crate) fn invalid_failure_command_error(command: &str) -> Option<String> {
    let is_valid = !command.trim().is_empty()
        && command.len() <= ON_FAILURE_BYTES_MAX
        && !command.contains('\0');
    (!is_valid).then(|| {
        format!(
            "on-failure: the command must have 1 to {ON_FAILURE_BYTES_MAX} bytes and no zero byte"
        )
    })
}

/// The fixed accounting overhead of options. All nodes must enforce the memory limit identically.
/// This value is therefore a constant rather than `size_of`, and must not change when the type
/// grows.
const OPTIONS_BYTES: usize = 168;

/// Upper bound on the encoded map's header and its `setup` key, with a margin.
const MAP_BYTES: usize = 44;

/// A buffer of this size holds most encoded options without growing.
const USUAL_ENCODED_BYTES: usize = 64;

/// Declares `Options` from each option's name, type and default.
macro_rules! options {
    ($($(#[$doc:meta])* $name:ident: $type:ty = $none:expr,)*) => {
        /// A job's options. By default, a job runs once, as soon as possible.
        #[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
        #[cfg_attr(feature = "server", derive(schemars::JsonSchema))]
        #[serde(default)]
        pub struct Options {
            $($(#[$doc])* pub $name: $type,)*
            /// How the command is run. Stored separately because it is rare.
            #[cfg_attr(feature = "server", schemars(flatten))]
            pub setup: Option<Arc<Setup>>,
        }

        impl Options {
            /// The default options.
            pub const NONE: &Self = &Self { $($name: $none,)* setup: None };

            /// Returns the default options, except for the group.
            pub(crate) fn for_group(group: GroupName) -> Self {
                let mut options = Self { $($name: $none,)* setup: None };
                options.group = Some(group);
                options
            }

            /// Returns one row per option: the name, whether the value differs from the default,
            /// and the value.
            pub fn rows(&self) -> impl Iterator<Item = (&'static str, bool, Shown<'_>)> {
                let own = [$((stringify!($name), self.$name != Self::NONE.$name, self.$name.display_value()),)*];
                let cron = self.cron.as_deref().into_iter().flat_map(cron_display_rows);
                let setup = self.setup.as_deref().into_iter().flat_map(setup_rows);
                own.into_iter().chain(cron).chain(setup)
            }

            /// Returns the approximate size in memory, in bytes.
            #[must_use]
            pub fn memory(&self) -> usize {
                OPTIONS_BYTES + self.setup_memory() $(+ self.$name.heap_bytes())*
            }

            /// Returns an upper bound on the encoded size.
            pub(crate) fn encoded_bytes_max(&self) -> usize {
                // A key has one byte of header.
                const FIXED_BYTES: usize =
                    MAP_BYTES $(+ 1 + stringify!($name).len() + <$type>::FIXED_BYTES)*;
                FIXED_BYTES + self.setup_memory() $(+ self.$name.encoded_bytes())*
            }
        }

        /// Options are always serialized as a map of the non-default values. New options can thus
        /// be added, and defaults take no space.
        impl Serialize for Options {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let none = Self::NONE;
                let count = usize::from(self.setup.is_some()) $(+ usize::from(self.$name != none.$name))*;
                let mut map = serializer.serialize_map(Some(count))?;
                $(if self.$name != none.$name {
                    map.serialize_entry(stringify!($name), &self.$name)?;
                })*
                if let Some(setup) = &self.setup {
                    map.serialize_entry("setup", setup)?;
                }
                map.end()
            }
        }

        /// The strict form, used for the options of a job that will be run. This form rejects an
        /// unknown option, because ignoring the option would change the request. [`Options`] itself
        /// ignores unknown options, which suits code that only displays them.
        #[derive(Deserialize)]
        #[serde(remote = "Options", default = "Options::default", deny_unknown_fields)]
        struct KnownOptions {
            $($name: $type,)*
            #[serde(deserialize_with = "deserialize_strict_setup")]
            setup: Option<Arc<Setup>>,
        }
    };
}

options! {
    /// Jobs with a higher priority are assigned first. The range is 0 to [`PRIORITY_MAX`].
    /// Within a priority, queues and groups take turns, and each starts its oldest job.
    priority: u8 = PRIORITY_DEFAULT,
    /// Wait at least this long after the submit, in milliseconds.
    delay_ms: Option<u64> = None,
    /// Wait until this log time. Conflicts with `delay_ms`.
    at_ms: Option<Millis> = None,
    /// The job fails if it has not started within this many milliseconds. The period begins at the
    /// job's start time, or at the submit if the job has no start time.
    ttl_ms: Option<u64> = None,
    /// The worker stops and fails an attempt after this many milliseconds. The worker measures the
    /// time on its own clock, because a clock jump could otherwise make two workers run the job
    /// concurrently.
    timeout_ms: Option<u64> = None,
    /// How many times to retry the job after a failed attempt.
    retries: u32 = 0,
    /// The delay before the first retry, in milliseconds. It doubles with each retry, and up to 25%
    /// is added as jitter.
    backoff_ms: u64 = BACKOFF_MS_DEFAULT,
    /// The maximum retry delay before jitter, in milliseconds.
    backoff_max_ms: u64 = BACKOFF_MAX_MS_DEFAULT,
    /// The tags that the worker must have.
    tags: Tags = Tags(None),
    /// A key that only one job in the queue can hold. Submitting another job with the same key
    /// returns the job that holds the key. A job holds its key until it finishes, or for
    /// `unique_for_ms` if that is set.
    unique: Option<UniqueKey> = None,
    /// Hold the key for this many milliseconds after the submit, whatever happens to the job.
    /// Requires `unique`.
    unique_for_ms: Option<u64> = None,
    /// The jobs that must finish first. Each must exist at submit time. The limit is [`AFTER_MAX`].
    after: JobIds = JobIds(None),
    /// What to do if a prerequisite or batch member fails or is cancelled. By default, a dependent
    /// job fails, but a batch callback still runs. Requires `after` or `hold`.
    after_failed: Option<AfterFailed> = None,
    /// The callback of the batch that this job joins.
    batch: Option<JobId> = None,
    /// Makes this job a batch callback, which waits until the batch is closed and has finished.
    hold: bool = false,
    /// The job fails if it is interrupted more often than this. `None` means no limit.
    interruptions: Option<u32> = None,
    /// If a pending job holds the `unique` key, cancel that job and take over the key.
    replace: bool = false,
    /// The customer, tenant or resource that the job belongs to. Groups take turns, and a queue can
    /// limit each group separately.
    group: Option<GroupName> = None,
    /// When the job releases its `unique` key. Conflicts with `unique_for_ms`.
    unique_until: UniqueUntil = UniqueUntil::Finished,
    /// Metadata for the job's worker and for list filters. It is not part of the job's identity.
    meta: Metadata = Metadata::NONE,
    /// How many bytes of output to keep, from 1 KiB to 1 MiB. `None` means 16 KiB.
    keep_output: Option<u32> = None,
    /// The cron that submitted the job. Only the cluster sets this.
    #[cfg_attr(feature = "server", schemars(flatten))]
    cron: Option<Arc<CronOrigin>> = None,
    /// Only for a cron: a shell command that runs whenever one of its jobs has failed.
    on_failure: Option<Arc<String>> = None,
}

impl Default for Options {
    fn default() -> Self {
        Self::NONE.clone()
    }
}

impl Options {
    /// Returns an error message if the options are invalid.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        let durations = [
            ("delay", self.delay_ms),
            ("ttl", self.ttl_ms),
            ("timeout", self.timeout_ms),
            ("backoff", Some(self.backoff_ms)),
            ("longest backoff", Some(self.backoff_max_ms)),
            ("uniqueness period", self.unique_for_ms),
        ];
        if self.priority > PRIORITY_MAX {
            return Some(format!(
                "invalid priority {}: expected 0 to {PRIORITY_MAX}",
                self.priority
            ));
        }
        if self.retries > RETRIES_MAX {
            return Some(format!("{} retries; at most {RETRIES_MAX} are allowed", self.retries));
        }
        if self.delay_ms.is_some() && self.at_ms.is_some() {
            return Some(
                "a job cannot have both a delay and a start time: specify one of them".into(),
            );
        }
        for (name, ms) in durations {
            if ms.is_some_and(|ms| ms > DURATION_MS_MAX) {
                return Some(format!("the {name} exceeds ten years"));
            }
        }
        if let Some(max) = self.interruptions.filter(|max| *max > RETRIES_MAX) {
            return Some(format!(
                "{max} interruptions; at most {RETRIES_MAX} are allowed. For no limit, omit the \
                 option"
            ));
        }
        let times = [
            ("ttl", self.ttl_ms),
            ("timeout", self.timeout_ms),
            ("uniqueness period", self.unique_for_ms),
        ];
        for (name, ms) in times {
            if ms == Some(0) {
                return Some(format!("the {name} cannot be zero: omit the option to disable it"));
            }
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
        let count = self.after.as_slice().len();
        if count > AFTER_MAX {
            return Some(format!("{count} jobs in `after`; at most {AFTER_MAX} are allowed"));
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
        self.tags
            .fault()
            .or_else(|| self.setup.as_ref()?.fault())
            .or_else(|| self.invalid_array_error())
            .or_else(|| self.invalid_child_error())
            .or_else(|| self.meta.validation_error())
            .or_else(|| invalid_keep_output_error(self.keep_output?.into()))
            .or_else(|| invalid_failure_command_error(self.on_failure.as_ref()?))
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

    /// Returns whether any option is set that is not part of a job's identity: the metadata, the
    /// cron, the order of the prerequisites, the bound that `run` adds to the lease, an array's
    /// limit, or the owner.
    #[cfg(feature = "server")]
    pub(crate) fn has_options_ignored_by_dedup(&self) -> bool {
        !self.meta.is_empty()
            || self.cron.is_some()
            || !self.after.original_order().is_empty()
            || self.setup.as_deref().is_some_and(Setup::has_options_ignored_by_dedup)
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
        Self { meta: Metadata::NONE, cron: None, after, setup, ..self.clone() }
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
        if self.submitter_queues().is_empty() { Level::FLOOR } else { Level::CALLS }
    }

    /// See [`Setup::submitter_queues`].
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

/// When a job releases its unique key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum UniqueUntil {
    /// When the job finishes.
    #[default]
    Finished,
    /// When the job first starts. One more job with the key can then be submitted, and waits until
    /// this job has finished.
    Started,
}

impl UniqueUntil {
    /// Returns the name that users write.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Finished => "finished",
            Self::Started => "started",
        }
    }
}

impl fmt::Display for UniqueUntil {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for UniqueUntil {
    type Err = String;

    fn from_str(word: &str) -> Result<Self, String> {
        let known = [Self::Finished, Self::Started].into_iter().find(|it| it.as_str() == word);
        known.ok_or_else(|| format!("invalid value `{word}`: expected started or finished"))
    }
}

/// Like [`Options::rows`], for a setup. Stdin is represented by its length.
pub fn setup_rows(setup: &Setup) -> impl Iterator<Item = (&'static str, bool, Shown<'_>)> {
    let Setup {
        chdir,
        env,
        kill_after_ms,
        ok_codes,
        final_codes,
        stdin,
        lease,
        at_most_once,
        slots,
        need,
        stdout_path,
        stderr_path,
        array_size,
        array_digest: _,
        lease_min_ms: _,
        array_limit,
        owner: _,
        owner_is_admin: _,
        parent: _,
        submitter_queues: _,
        shared_env: _,
    } = setup;
    let lease_ms = lease.filter(|lease| *lease != Lease::Auto).map(|lease| lease.length_ms(0));
    let stdin_bytes = stdin.as_ref().map_or(0, |stdin| stdin.len() as u64);
    let rows = [
        ("chdir", chdir.is_some(), chdir.as_deref().map_or(Shown::Nothing, Shown::Text)),
        ("env", !env.is_empty(), Shown::Variables(env)),
        ("kill_after_ms", kill_after_ms.is_some(), kill_after_ms.display_value()),
        ("ok_codes", !ok_codes.is_empty(), Shown::Codes(ok_codes)),
        ("final_codes", !final_codes.is_empty(), Shown::Codes(final_codes)),
        ("stdin_bytes", stdin.is_some(), Shown::Number(stdin_bytes)),
        ("lease", *lease == Some(Lease::Auto), Shown::Text("auto")),
        ("lease_ms", lease_ms.is_some(), Shown::Number(lease_ms.unwrap_or_default())),
        ("at_most_once", *at_most_once, Shown::Flag(*at_most_once)),
        ("slots", slots.is_some(), slots.display_value()),
        ("array_size", array_size.is_some(), array_size.display_value()),
        ("array_limit", array_limit.is_some(), array_limit.display_value()),
        ("need", !need.is_empty(), Shown::Text(need.as_str())),
        (
            "stdout_path",
            stdout_path.is_some(),
            stdout_path.as_deref().map_or(Shown::Nothing, Shown::Text),
        ),
        (
            "stderr_path",
            stderr_path.is_some(),
            stderr_path.as_deref().map_or(Shown::Nothing, Shown::Text),
        ),
    ];
    rows.into_iter()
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
trait OptionValue {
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

/// A sorted set of tags. Most are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tags(Option<Arc<[Tag]>>);

impl Tags {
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

#[cfg(test)]
mod tests {
    use super::*;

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
    fn required_tags_must_be_a_subset_of_the_offered_tags() {
        assert!(tags(&["gpu"]).are_among(&tags(&["zone=a", "gpu"])));
        assert!(!tags(&["gpu", "fast"]).are_among(&tags(&["gpu"])));
        assert!(tags(&[]).are_among(&tags(&[])) && tags(&[]).is_empty());
    }
}

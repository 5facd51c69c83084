//! How a job is run: its directory, environment, input, grace period, exit codes, lease and size.

pub(crate) mod hidden_values;
pub(crate) mod shared_env;
pub(crate) mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::jobs::access::{QueuePattern, TOKEN_QUEUES_MAX};
use crate::jobs::lease::Lease;
use crate::jobs::output_path;
use crate::jobs::resources::Needs;
use crate::msgpack::MAP_ENTRIES_MAX;
use crate::msgpack::unpack::list;
use crate::types::{GroupName, JobId};

use shared_env::{SharedEnv, ValidVariables};
use variables::{VARIABLE_BYTES, deserialize_variables, text_bytes};

pub use variables::{ENV_COUNT_MAX, ENV_RESERVED, variable_fault};

/// The longest path that Linux accepts.
pub const CHDIR_BYTES_MAX: usize = 4095;

/// Maximum total length of the names and values of all variables.
pub const ENV_BYTES_MAX: usize = 120 << 10;

/// The limit is small because every node keeps a job's input in memory until the job is purged.
pub const STDIN_BYTES_MAX: usize = 64 << 10;

/// Maximum time between `SIGTERM` and `SIGKILL`. The command still occupies its slot during this
/// time.
pub const KILL_AFTER_MS_MAX: u64 = 3_600_000;

/// The default for `kill_after_ms`: how long an attempt may take to stop.
pub(crate) const KILL_AFTER_MS_DEFAULT: u64 = 5000;

/// Maximum slots of a worker, and therefore of a job.
pub(super) const SLOTS_MAX: u32 = 4096;

/// The fixed size of a setup for the purposes of the memory limit, in bytes.
const SETUP_BYTES: usize = 192;

/// The overhead of an output path in bytes.
const PATH_BYTES: usize = 96;

/// The overhead of an owner in bytes, including the job's entry in its group's index.
const OWNER_BYTES: usize = 64;

/// The overhead of a queue pattern in bytes.
const PATTERN_BYTES: usize = 32;

/// Declares [`Setup`] from one row per option: its name, type and default, and these columns.
///
/// - `read_by`: a function that deserializes the value, if the type's own would be unbounded.
/// - `alias`: another key that the value may have.
/// - `payloads`: whether a payload job may set the option.
/// - `cluster`: whether the cluster applies the option. A worker then does not get the option, but
///   what the cluster has granted: see [`JobDetails`](crate::jobs::job::attempt::JobDetails).
macro_rules! setup {
    ($(
        $(#[$attribute:meta])*
        $name:ident: $type:ty = $none:expr,
        $(read_by: $read:literal,)? $(alias: $alias:literal,)?
        payloads: $payloads:literal, cluster: $cluster:literal;
    )*) => {
        /// How a command is run.
        #[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
        #[cfg_attr(feature = "server", derive(schemars::JsonSchema))]
        #[serde(default)]
        pub struct Setup {
            $(
                $(#[$attribute])*
                $(#[serde(deserialize_with = $read)])? $(#[serde(alias = $alias)])?
                pub $name: $type,
            )*
            /// More variables, whose names are not in `env`. Set only inside the state machine.
            #[serde(skip)]
            pub shared_env: Option<Arc<SharedEnv>>,
        }

        impl Setup {
            /// The default setup.
            pub const NONE: &Self = &Self { $($name: $none,)* shared_env: None };

            /// The name of each option, and its `payloads` and `cluster` columns.
            #[cfg(all(test, feature = "server"))]
            pub(crate) const TABLE: &[(&str, bool, bool)] =
                &[$((stringify!($name), $payloads, $cluster),)*];

            /// Returns whether any option differs from its default.
            #[cfg(feature = "server")]
            pub(crate) fn has_non_default_options(&self) -> bool {
                $(self.$name != Self::NONE.$name)||*
            }

            /// Removes the options that the cluster applies. Returns `None` if no option is left.
            #[cfg(feature = "server")]
            pub(crate) fn for_worker(mut self: Arc<Self>) -> Option<Arc<Self>> {
                $(if $cluster && self.$name != Self::NONE.$name {
                    Arc::make_mut(&mut self).$name = $none;
                })*
                self.has_non_default_options().then_some(self)
            }

            /// Returns the settings that a payload job may use. The directory and the variables
            /// (`PATH`, `LD_PRELOAD`) are excluded because they determine which code runs. Only the
            /// worker may choose the code that handles a payload job.
            #[must_use]
            pub fn for_payload(&self) -> Self {
                let mut allowed = Self::default();
                $(if $payloads {
                    allowed.$name.clone_from(&self.$name);
                })*
                allowed
            }
        }

        /// A setup is always serialized as a map of its non-default fields, as options are.
        impl Serialize for Setup {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let has_only_shared_env = self.shared_env.is_some() && self.env.is_empty();
                let count = 0 $(+ usize::from(self.$name != Self::NONE.$name))*;
                let count = count + usize::from(has_only_shared_env);
                let mut map = serializer.serialize_map(Some(count))?;
                $(if stringify!($name) == "env" {
                    if has_only_shared_env || !self.env.is_empty() {
                        let key = if self.env_exceeds_msgpack_map_limit() { "env_list" } else { "env" };
                        map.serialize_entry(key, &AllVariables(self))?;
                    }
                } else if self.$name != Self::NONE.$name {
                    map.serialize_entry(stringify!($name), &self.$name)?;
                })*
                map.end()
            }
        }

        /// The strict form, which rejects unknown keys. This form is used when the command will be
        /// executed.
        #[derive(Deserialize)]
        #[serde(remote = "Setup", default = "Setup::default", deny_unknown_fields)]
        struct KnownSetup {
            $($(#[serde(deserialize_with = $read)])? $(#[serde(alias = $alias)])? $name: $type,)*
            #[serde(skip)]
            shared_env: Option<Arc<SharedEnv>>,
        }
    };
}

setup! {
    /// The working directory. A relative path is resolved against the worker's command directory.
    chdir: Option<String> = None,
        payloads: false, cluster: false;
    /// Variables that extend or override the worker's environment. A reader who is neither the
    /// owner nor an admin gets each value as a zero byte followed by `(hidden)`.
    env: BTreeMap<String, String> = BTreeMap::new(),
        read_by: "deserialize_variables", alias: "env_list", payloads: false, cluster: false;
    /// Milliseconds between `SIGTERM` and `SIGKILL`, or `None` for the worker's default.
    kill_after_ms: Option<u64> = None,
        payloads: true, cluster: false;
    /// The exit codes that mean success. Empty means only 0.
    ok_codes: BTreeSet<u8> = BTreeSet::new(),
        payloads: true, cluster: false;
    /// The exit codes that fail the job without a retry. The state machine applies them, so they
    /// work with any worker.
    final_codes: BTreeSet<u8> = BTreeSet::new(),
        payloads: true, cluster: false;
    /// The command's standard input.
    #[cfg_attr(feature = "server", schemars(rename = "stdin_bytes", with = "u32"))]
    #[cfg_attr(feature = "server", schemars(description = "The size of the standard input."))]
    stdin: Option<Bytes> = None,
        payloads: false, cluster: false;
    /// How long an attempt may run without contact, or `None` for the cluster's default.
    #[cfg_attr(feature = "server", schemars(skip))]
    lease: Option<Lease> = None,
        payloads: true, cluster: true;
    /// Fail the job wherever it would run again.
    at_most_once: bool = false,
        payloads: true, cluster: true;
    /// How many of its worker's slots the job takes, or `None` for one.
    slots: Option<u32> = None,
        payloads: true, cluster: true;
    /// The resources that the job needs from its worker.
    #[cfg_attr(feature = "server", schemars(with = "BTreeMap<String, u64>"))]
    need: Needs = Needs::NONE,
        payloads: true, cluster: true;
    /// The file that receives the command's stdout.
    stdout_path: Option<String> = None,
        payloads: false, cluster: false;
    /// The file that receives the command's stderr.
    stderr_path: Option<String> = None,
        payloads: false, cluster: false;
    /// Makes a batch's callback an array of this many elements.
    array_size: Option<u32> = None,
        payloads: true, cluster: true;
    /// A hash of an array's elements, which is part of the array's identity.
    #[cfg_attr(feature = "server", schemars(skip))]
    array_digest: Option<u64> = None,
        payloads: true, cluster: true;
    /// Without `lease`, raises a shorter default to this length.
    #[cfg_attr(feature = "server", schemars(skip))]
    lease_min_ms: Option<u64> = None,
        payloads: true, cluster: true;
    /// At most this many of an array's elements run at once.
    array_limit: Option<u32> = None,
        payloads: true, cluster: true;
    /// Who submitted the command. The leader sets this, unless an admin has.
    #[cfg_attr(feature = "server", schemars(skip))]
    owner: Option<GroupName> = None,
        payloads: false, cluster: true;
    /// The owner is the admin who submitted the command, so no worker runs it as that account.
    #[cfg_attr(feature = "server", schemars(skip))]
    owner_is_admin: bool = false,
        payloads: false, cluster: true;
    /// The job that has called this one, and may wait for it.
    #[cfg_attr(feature = "server", schemars(skip))]
    parent: Option<JobId> = None,
        payloads: true, cluster: true;
    /// The only queues in which the job may call children for its submitter, or none for all. The
    /// leader sets this to the queues of a bound token.
    #[cfg_attr(feature = "server", schemars(skip))]
    submitter_queues: Vec<QueuePattern> = Vec::new(),
        read_by: "list", payloads: true, cluster: true;
}

impl Setup {
    /// Wraps the setup in an `Arc`, or returns `None` for the default.
    #[must_use]
    pub fn shared(self) -> Option<Arc<Self>> {
        (self != *Self::NONE).then(|| Arc::new(self))
    }

    /// Returns whether this exit code means success.
    #[must_use]
    pub fn is_ok(&self, code: i32) -> bool {
        if self.ok_codes.is_empty() {
            return code == 0;
        }
        u8::try_from(code).is_ok_and(|code| self.ok_codes.contains(&code))
    }

    /// Returns whether this exit code fails the job without a retry.
    #[must_use]
    pub fn is_final(&self, code: i32) -> bool {
        u8::try_from(code).is_ok_and(|code| self.final_codes.contains(&code))
    }

    /// Returns an error message if a payload job cannot use this setup.
    #[must_use]
    pub fn payload_fault(&self) -> Option<String> {
        (*self != self.for_payload()).then(|| {
            if self.owner.is_some() {
                return "only a command can have an owner: omit the option".into();
            }
            if self.output_paths().next().is_some() {
                return "the options stdout and stderr are for commands only".into();
            }
            "the options chdir, env and stdin are for commands only: put the data that the job \
             needs into the payload"
                .into()
        })
    }

    /// Returns an error message if the setup is invalid.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        if let Some(dir) = &self.chdir
            && (dir.is_empty() || dir.len() > CHDIR_BYTES_MAX || dir.contains('\0'))
        {
            return Some(format!(
                "chdir: the path must be 1 to {CHDIR_BYTES_MAX} bytes long and contain no zero \
                 byte"
            ));
        }
        let path_fault =
            |(name, path)| Some(format!("{name}: {}", output_path::validation_error(path)?));
        if let Some(fault) = self.output_paths().find_map(path_fault) {
            return Some(fault);
        }
        let (count, bytes) = (self.env_count(), self.env_bytes());
        if count > ENV_COUNT_MAX || bytes > ENV_BYTES_MAX {
            return Some(format!(
                "env: {count} variables of {bytes} bytes; at most {ENV_COUNT_MAX} variables and \
                 {ENV_BYTES_MAX} bytes are allowed: put the rest into a file that the command \
                 reads"
            ));
        }
        if self.stdin.as_ref().is_some_and(|stdin| stdin.len() > STDIN_BYTES_MAX) {
            return Some(format!(
                "stdin: more than {STDIN_BYTES_MAX} bytes: put the input in a file that the nodes \
                 can read, or submit the input as a payload for `raftq worker --exec`"
            ));
        }
        if self.kill_after_ms.is_some_and(|ms| ms > KILL_AFTER_MS_MAX) {
            return Some("kill-after must be at most 1h".into());
        }
        if let Some(code) = self.final_codes.iter().find(|code| self.is_ok(i32::from(**code))) {
            return Some(format!(
                "final-codes: exit code {code} means success: remove it, or change ok-codes"
            ));
        }
        let lease_min = self.lease_min_ms.map(Lease::Fixed);
        if let Some(fault) = self.lease.into_iter().chain(lease_min).find_map(Lease::fault) {
            return Some(fault);
        }
        if let Some(slots) = self.slots.filter(|slots| !(1..=SLOTS_MAX).contains(slots)) {
            return Some(format!("a job cannot take {slots} slots: expected 1 to {SLOTS_MAX}"));
        }
        if self.submitter_queues.len() > TOKEN_QUEUES_MAX {
            return Some(format!("submitter_queues: at most {TOKEN_QUEUES_MAX} are allowed"));
        }
        if let Some(fault) = self.need.validation_error() {
            return Some(format!("need: {fault}"));
        }
        if let Some(shared) = self.shared_variables()
            && self.env.keys().any(|name| shared.as_map().contains_key(name))
        {
            return Some("env: an element repeats a variable that it shares".into());
        }
        let fault = self.env.iter().find_map(|(name, value)| variable_fault(name, value));
        fault.map(|why| format!("env: {why}"))
    }

    /// Returns the approximate size in memory or in a frame, in bytes, without `shared_env`.
    #[must_use]
    pub fn memory(&self) -> usize {
        let chdir = self.chdir.as_ref().map_or(0, String::len);
        let env = text_bytes(&self.env) + self.env.len() * VARIABLE_BYTES;
        let stdin = self.stdin.as_ref().map_or(0, Bytes::len);
        let codes = 2 * (self.ok_codes.len() + self.final_codes.len());
        let paths: usize = self.output_paths().map(|(_, path)| PATH_BYTES + path.len()).sum();
        let owner = self.owner.as_ref().map_or(0, |name| OWNER_BYTES + name.as_str().len());
        let queues = self.submitter_queues.iter().map(|it| PATTERN_BYTES + it.as_str().len());
        SETUP_BYTES
            + queues.sum::<usize>()
            + chdir
            + env
            + codes
            + stdin
            + paths
            + owner
            + self.need.size_upper_bound_bytes()
    }

    /// Returns the name and the path of each stream that goes to a file.
    fn output_paths(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let paths = [("stdout", &self.stdout_path), ("stderr", &self.stderr_path)];
        paths.into_iter().filter_map(|(name, path)| Some((name, path.as_deref()?)))
    }

    /// Returns whether an option is set that is not part of a job's identity.
    #[cfg(feature = "server")]
    pub(crate) fn has_options_ignored_by_dedup(&self) -> bool {
        self.lease_min_ms.is_some()
            || self.array_limit.is_some()
            || self.owner.is_some()
            || !self.submitter_queues.is_empty()
    }

    #[cfg(feature = "server")]
    pub(crate) fn options_for_dedup(&self) -> Self {
        Self {
            lease_min_ms: None,
            array_limit: None,
            owner: None,
            owner_is_admin: false,
            submitter_queues: Vec::new(),
            ..self.clone()
        }
    }

    /// Returns whether a worker below level 9 would ignore a part of this setup.
    pub(crate) fn needs_level_9_worker(&self) -> bool {
        self.env_exceeds_msgpack_map_limit() || self.output_paths().next().is_some()
    }

    fn env_exceeds_msgpack_map_limit(&self) -> bool {
        self.env_count() > MAP_ENTRIES_MAX
    }

    fn env_bytes(&self) -> usize {
        text_bytes(&self.env) + self.shared_variables().map_or(0, ValidVariables::text_bytes)
    }

    fn env_count(&self) -> usize {
        self.env.len() + self.shared_variables().map_or(0, |it| it.as_map().len())
    }

    fn shared_variables(&self) -> Option<&ValidVariables> {
        Some(&self.shared_env.as_ref()?.variables)
    }
}

/// Serializes a setup's own and shared variables together, sorted by name.
struct AllVariables<'a>(&'a Setup);

impl Serialize for AllVariables<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut all = Vec::from_iter(&self.0.env);
        if let Some(shared) = self.0.shared_variables() {
            all.extend(shared.as_map());
            if !self.0.env.is_empty() {
                all.sort_by_key(|(name, _)| *name);
            }
        }
        match self.0.env_exceeds_msgpack_map_limit() {
            true => {
                serializer.collect_seq(all.iter().map(|(name, value)| [name, "=", value].concat()))
            }
            false => serializer.collect_map(all),
        }
    }
}

/// Deserializes a setup, rejecting unknown keys.
pub(crate) fn deserialize_strict_setup<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Arc<Setup>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(transparent)]
    struct Known(#[serde(with = "KnownSetup")] Setup);
    Ok(Option::<Known>::deserialize(deserializer)?.and_then(|Known(setup)| setup.shared()))
}

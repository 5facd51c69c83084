//! How a job is run: its directory, environment, input, grace period, exit codes, lease and size.

use std::sync::Arc;

use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

#[cfg(feature = "server")]
use super::declare::Row;
use super::declare::{Property, Table};
use super::limits::ENV_BYTES_MAX;
use super::shared_env::ValidVariables;
use super::table::Setup;
use super::values::Shown;
use super::variables::{ENV_COUNT_MAX, text_bytes, variable_fault};
use crate::msgpack::MAP_ENTRIES_MAX;

/// The fixed size of a setup for the purposes of the memory limit, in bytes.
const SETUP_BYTES: usize = 192;

/// The overhead of an output path in bytes.
const PATH_BYTES: usize = 96;

/// A setup is always serialized as a map of its non-default fields, as options are.
impl Serialize for Setup {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let has_env = self.shared_env.is_some() || !self.env.is_empty();
        let count = self.count_set(|row| row.name != "env") + usize::from(has_env);
        let mut map = serializer.serialize_map(Some(count))?;
        // The variables come from two fields, but keep their place as the second row.
        self.write_set(|row| row.name == "chdir", &mut map)?;
        if has_env {
            let key = if self.env_exceeds_msgpack_map_limit() { "env_list" } else { "env" };
            map.serialize_entry(key, &AllVariables(self))?;
        }
        self.write_set(|row| !matches!(row.name, "chdir" | "env"), &mut map)?;
        map.end()
    }
}

impl Setup {
    /// Wraps the setup in an `Arc`, or returns `None` for the default.
    #[must_use]
    pub fn shared(self) -> Option<Arc<Self>> {
        (self != *Self::NONE).then(|| Arc::new(self))
    }

    /// Returns one row per option, as `Options::rows` does. Stdin is represented by its length.
    pub fn rows(&self) -> impl Iterator<Item = (&'static str, bool, Shown<'_>)> {
        self.values().map(|(name, is_set, value)| match (name, &value) {
            ("stdin", _) => ("stdin_bytes", is_set, value),
            ("lease", Shown::Number(_)) => ("lease_ms", is_set, value),
            _ => (name, is_set, value),
        })
    }

    /// Returns whether any option differs from its default.
    #[cfg(feature = "server")]
    pub(crate) fn has_non_default_options(&self) -> bool {
        self.is_any_set(|_| true)
    }

    /// Removes the options that the cluster applies. Returns `None` if no option is left.
    #[cfg(feature = "server")]
    pub(crate) fn for_worker(mut self: Arc<Self>) -> Option<Arc<Self>> {
        let is_applied = |row: Row| row.has(Property::AppliedByCluster);
        if !self.is_any_set(|row| !is_applied(row)) {
            return None;
        }
        if self.is_any_set(is_applied) {
            Arc::make_mut(&mut self).clear(is_applied);
        }
        Some(self)
    }

    /// Returns the settings that a payload job may use. The directory and the variables (`PATH`,
    /// `LD_PRELOAD`) are excluded because they determine which code runs. Only the worker may
    /// choose the code that handles a payload job.
    #[must_use]
    pub fn for_payload(&self) -> Self {
        let mut allowed = Self { shared_env: None, ..self.clone() };
        allowed.clear(|row| row.has(Property::CommandsOnly));
        allowed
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
        let mut last = self.shared_env.as_ref().map(|_| "env");
        self.for_each_set(|row| row.has(Property::CommandsOnly), |row| last = Some(row.name));
        Some(match last? {
            "owner" | "owner_is_admin" => {
                "only a command can have an owner: omit the option".into()
            }
            "stdout_path" | "stderr_path" => {
                "the options stdout and stderr are for commands only".into()
            }
            "chdir" | "env" | "stdin" => {
                "the options chdir, env and stdin are for commands only: put \
                the data that the job needs into the payload"
                    .into()
            }
            name => format!("the option {name} is for commands only"),
        })
    }

    /// Returns an error message if the setup is invalid.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        if let Some(error) = self.first_invalid_value() {
            return Some(error);
        }
        let (count, bytes) = (self.env_count(), self.env_bytes());
        if count > ENV_COUNT_MAX || bytes > ENV_BYTES_MAX {
            return Some(format!(
                "env: {count} variables of {bytes} bytes; at most {ENV_COUNT_MAX} variables and \
                 {ENV_BYTES_MAX} bytes are allowed: put the rest into a file that the command \
                 reads"
            ));
        }
        if let Some(code) = self.final_codes.iter().find(|code| self.is_ok(i32::from(**code))) {
            return Some(format!(
                "final-codes: exit code {code} means success: remove it, or change ok-codes"
            ));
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
        SETUP_BYTES + self.heap_bytes() + PATH_BYTES * self.output_path_count()
    }

    fn output_path_count(&self) -> usize {
        usize::from(self.stdout_path.is_some()) + usize::from(self.stderr_path.is_some())
    }

    /// Returns whether an option is set that is not part of a job's identity.
    #[cfg(feature = "server")]
    pub(crate) fn has_options_ignored_by_dedup(&self) -> bool {
        // Without an owner, `owner_is_admin` is a part of the fingerprints that nodes compare.
        self.is_any_set(|row| row.has(Property::NotIdentity) && row.name != "owner_is_admin")
    }

    #[cfg(feature = "server")]
    pub(crate) fn options_for_dedup(&self) -> Self {
        let mut identity = self.clone();
        identity.clear(|row| row.has(Property::NotIdentity));
        identity
    }

    /// Returns whether a worker below level 9 would ignore a part of this setup.
    pub(crate) fn needs_level_9_worker(&self) -> bool {
        self.env_exceeds_msgpack_map_limit() || self.output_path_count() > 0
    }

    fn env_exceeds_msgpack_map_limit(&self) -> bool {
        self.env_count() > MAP_ENTRIES_MAX
    }

    fn env_bytes(&self) -> usize {
        text_bytes(&self.env) + self.shared_variables().map_or(0, ValidVariables::text_bytes)
    }

    pub(super) fn env_count(&self) -> usize {
        self.env.len() + self.shared_variables().map_or(0, |it| it.as_map().len())
    }

    pub(super) fn shared_variables(&self) -> Option<&ValidVariables> {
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

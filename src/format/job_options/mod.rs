//! A job as users write it: as flags, or as the JSON of a batch line or an HTTP request.
//!
//! Most fields come from the `flag` columns in `jobs/options/table.rs`. This file has the others,
//! and the rules between options.

mod declare;
mod inputs;
mod values;

use std::collections::BTreeMap;
use std::mem;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use clap::Args;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::format::display::quote;
use crate::format::fields::{deserialize_command, deserialize_from_str, deserialize_milliseconds};
use crate::format::job_references::Named;
use crate::format::json::base64_unless_text;
use crate::format::lease;
use crate::format::metadata::{MetaEntry, OutputSize};
use crate::format::resources::NeedList;
use crate::format::schema::{Amounts, Base64, LeaseText, OneOrMany, Pairs};
use crate::format::variable::{INHERITED_PREFIX, Variable};
use crate::jobs::dependencies::AfterFailed;
use crate::jobs::duration::format_ms;
use crate::jobs::lease::Lease;
use crate::jobs::options::{Options, Property, Setup, Shown, UniqueUntil, row, with_flags};
use crate::types::{GroupName, JobId, QueueName, Tag, UniqueKey};

use declare::{Parts, declare_job_options, merge, set_duration};
use inputs::{Input, WithForm};

pub use declare::Flag;
pub use values::{At, ExitCodes, Pause, Priority, Span, Times};

with_flags!(declare_job_options! {
    /// The unfinished job that calls this one, and may wait for it.
    #[arg(skip)]
    #[serde(deserialize_with = "deserialize_from_str")]
    pub parent: Option<JobId>,

    /// The caller's directory, which `--here` sets and `chdir` overrides.
    #[arg(skip)]
    #[serde(skip)]
    pub inherited_dir: Option<String>,
    /// The caller's variables, which `--here` sets and `env` overrides.
    #[arg(skip)]
    #[serde(skip)]
    pub inherited_env: Option<Arc<BTreeMap<String, String>>>,

    /// Read the command's input, up to 64 KiB, from this file or from stdin (-). The input is read
    /// when you submit. In a batch line, use "stdin" for text and "stdin-file" for a file.
    #[arg(long = "stdin", value_name = "FILE|-", display_order = 33)]
    #[serde(rename = "stdin-file")]
    #[schemars(skip)]
    pub stdin_file: Option<PathBuf>,
    /// The command's standard input, as text.
    #[arg(skip)]
    #[schemars(with = "Option<String>")]
    pub stdin: Option<Bytes>,
    /// The command's standard input, if it is binary.
    #[arg(skip)]
    #[serde(rename = "stdin-base64", alias = "stdin_base64")]
    #[schemars(with = "Option<Base64>")]
    pub stdin_base64: Option<String>,

    /// Replaces the job that holds the unique key. `submit` declares `--replace` itself, because in
    /// `cron add` that flag replaces the cron.
    #[arg(skip)]
    #[schemars(description = "If a pending job holds the unique key, cancel that job and take \
        over the key.")]
    pub replace: Option<bool>,

    /// Marks a batch's callback. Only `batch open` sets it.
    #[arg(skip)]
    #[serde(skip)]
    pub hold: bool,

    // The remaining fields are not options. They are here because serde can reject unknown keys
    // only if one struct has all of them.
    /// A program and its arguments, which a node runs.
    #[arg(skip)]
    #[serde(deserialize_with = "deserialize_command")]
    #[schemars(length(min = 1))]
    pub command: Option<Vec<String>>,
    /// A payload for your own worker: a text, or any other JSON value, which is kept verbatim.
    #[arg(skip)]
    #[schemars(with = "Value")]
    pub payload: Option<String>,
    /// A binary payload for your own worker.
    #[arg(skip)]
    #[serde(rename = "payload-base64", alias = "payload_base64")]
    #[schemars(with = "Option<Base64>", rename = "payload_base64")]
    pub payload_base64: Option<String>,
    #[arg(skip)]
    pub queue: Option<QueueName>,
    /// The job's id. Submitting the same job with the same id again has no effect.
    #[arg(skip)]
    #[serde(deserialize_with = "deserialize_from_str")]
    pub id: Option<JobId>,
    /// Wait for the job to finish. Over HTTP, this is the same as `?wait=30s`.
    #[arg(skip)]
    pub wait: Option<bool>,
});

impl JobOptions {
    /// Fills in unspecified options from `defaults`. `in` and `at` are treated as one option, and
    /// environment variables, metadata and needs are merged.
    #[must_use]
    pub fn or(mut self, defaults: &Self) -> Self {
        let start = (self.delay, self.at);
        self.merge_flags(defaults);
        if start != (None, None) {
            (self.delay, self.at) = start;
        }
        self.replace = self.replace.or(defaults.replace.filter(|_| self.unique.is_some()));
        self.parent = self.parent.or(defaults.parent);
        self.inherited_dir = self.inherited_dir.or_else(|| defaults.inherited_dir.clone());
        self.inherited_env = self.inherited_env.or_else(|| defaults.inherited_env.clone());
        self.stdin = self.stdin.or_else(|| defaults.stdin.clone());
        self.hold |= defaults.hold;
        self
    }

    /// Validates the options and converts them for sending. Returns `None` if all are defaults.
    /// This function also runs on nodes, so it must not read files or environment variables.
    pub fn options(&self) -> Result<Option<Arc<Options>>, String> {
        if self.delay.is_some() && self.at.is_some() {
            return Err("both `in` and `at` are set: use only one".into());
        }
        if self.stdin_file.is_some() {
            return Err(
                "stdin-file works only on the command line: send the input as stdin or stdin-base64"
                    .into(),
            );
        }
        let mut parts = Parts::default();
        self.store_flags(&mut parts)?;
        let Parts { options, setup } = &mut parts;
        self.reconcile_backoffs(options)?;
        self.add_inherited(setup);
        (options.hold, options.replace) = (self.hold, self.replace.unwrap_or_default());
        (setup.stdin, setup.parent) = (self.stdin.clone(), self.parent);
        setup.slots.take_if(|slots| *slots == 1);
        let options = Options { setup: parts.setup.shared(), ..parts.options };
        options.fault().map_or(Ok(Options::shared(options)), Err)
    }

    /// If the user has set only one of the two retry delays, adjusts the other to avoid a conflict.
    fn reconcile_backoffs(&self, options: &mut Options) -> Result<(), String> {
        let (first, longest) = (options.backoff_ms, options.backoff_max_ms);
        match (self.backoff, self.backoff_max) {
            _ if first <= longest => {}
            (_, None) => options.backoff_max_ms = first,
            (None, _) => options.backoff_ms = longest,
            (Some(_), Some(_)) => {
                return Err(format!(
                    "the maximum retry delay, {}, is shorter than the first delay, {}: raise \
                     backoff-max or lower backoff",
                    format_ms(longest),
                    format_ms(first)
                ));
            }
        }
        Ok(())
    }

    /// Adds what `--here` has taken from the caller, unless an option overrides it.
    fn add_inherited(&self, setup: &mut Setup) {
        setup.chdir = setup.chdir.take().or_else(|| self.inherited_dir.clone());
        let Some(inherited) = self.inherited_env.as_deref() else { return };
        for (name, value) in mem::replace(&mut setup.env, inherited.clone()) {
            setup.env.remove(&format!("{INHERITED_PREFIX}{name}"));
            setup.env.insert(name, value);
        }
    }

    /// Returns the equivalent flags, each preceded by a space.
    #[must_use]
    pub fn flags(&self) -> String {
        let mut flags = self.flag_uses();
        flags.sort();
        let words = flags.into_iter().flat_map(|(_, long, uses)| {
            uses.into_iter().map(move |value| match value {
                Some(value) => format!(" --{long} {}", quote(&value)),
                None => format!(" --{long}"),
            })
        });
        let others = [
            self.stdin_file.as_ref().map(|it| format!(" --stdin {}", quote(&it.to_string_lossy()))),
            self.inherited_env.is_some().then(|| " --here".into()),
            (self.replace == Some(true)).then(|| " --replace".into()),
        ];
        words.chain(others.into_iter().flatten()).collect()
    }
}

/// Returns the [`JobOptions`] keys that give a new job the same options. The copy has no absolute
/// start time and no relation to other jobs.
pub(crate) fn options_json_for_resubmit(options: &Options) -> Map<String, Value> {
    let mut object = Map::new();
    for (name, _, value) in options.rows().filter(|(_, is_set, _)| *is_set) {
        let stored = if name == "lease_ms" { "lease" } else { name };
        let is_copied =
            |flag: &&Flag| flag.row.name == stored && !flag.row.has(Property::NotCopied);
        let Some(flag) = FLAGS.iter().find(is_copied) else { continue };
        let value = match value {
            Shown::Flag(is_set) => is_set.into(),
            Shown::Number(ms) if name.ends_with("_ms") => format_ms(ms).into(),
            Shown::Number(number) => number.into(),
            Shown::Text(text) => text.into(),
            Shown::Tags(tags) => tags.as_slice().iter().map(|tag| tag.as_str()).collect(),
            Shown::Variables(env) => {
                env.iter().map(|(name, value)| (name, value.as_str())).collect()
            }
            Shown::Codes(codes) => codes.iter().copied().collect(),
            Shown::Nothing | Shown::Job(_) | Shown::Jobs(_) => continue,
        };
        object.insert(flag.long.into(), value);
    }
    if let Some(Setup { stdin: Some(stdin), .. }) = options.setup.as_deref() {
        match base64_unless_text(stdin) {
            Some(encoded) => object.insert("stdin-base64".into(), encoded.into()),
            None => object.insert("stdin".into(), String::from_utf8_lossy(stdin).into()),
        };
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Millis;

    fn tags(names: &[&str]) -> Option<Vec<Tag>> {
        Some(names.iter().map(|name| Tag::new(name).unwrap()).collect())
    }

    #[test]
    fn default_options_are_omitted() {
        assert_eq!(JobOptions::default().options(), Ok(None));
        assert_eq!(JobOptions::default().flags(), "");
        let as_any = JobOptions {
            priority: Some(Priority(5)),
            retries: Some(Times(0)),
            ..JobOptions::default()
        };
        assert_eq!(as_any.options(), Ok(None));
    }

    #[test]
    fn options_round_trip_through_flags() {
        let asked = JobOptions {
            priority: Some(Priority(9)),
            group: GroupName::new("customer 42").ok(),
            delay: Some(Pause(90_000)),
            ttl: Some(Span(3_600_000)),
            job_timeout: Some(Span(1500)),
            retries: Some(Times(3)),
            interruptions: Some(Times(2)),
            backoff: Some(Pause(0)),
            backoff_max: Some(Pause(60_000)),
            tags: tags(&["gpu", "zone=a"]),
            unique: Some(UniqueKey::new("invoice 4711").unwrap()),
            unique_for: Some(Span(60_000)),
            after: Some(vec![JobId([0xa; 16]).into(), JobId([0xb; 16]).into()]),
            after_failed: Some(AfterFailed::Run),
            in_batch: Some(JobId([0xc; 16]).into()),
            ..JobOptions::default()
        };
        assert_eq!(
            asked.flags(),
            " --priority 9 --group 'customer 42' --in 90s --ttl 1h --job-timeout 1500ms --retries 3 --backoff 0ms \
             --backoff-max 1m --interruptions 2 --tag gpu --tag zone=a --unique 'invoice 4711' --unique-for 1m \
             --after 0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a --after 0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b \
             --after-failed run --in-batch 0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c"
        );
        let copy = options_json_for_resubmit(&asked.options().unwrap().unwrap());
        let copy: JobOptions = serde_json::from_value(copy.into()).unwrap();
        assert_eq!(copy, JobOptions { after: None, after_failed: None, in_batch: None, ..asked });
        let at = JobOptions { at: Some(At(Millis(1_795_773_600_000))), ..JobOptions::default() };
        assert_eq!(at.flags(), " --at 2026-11-27T10:00:00Z");
    }

    #[test]
    fn lease_and_at_most_once_round_trip() {
        for (lease, text) in [(Lease::Auto, "auto"), (Lease::Fixed(600_000), "10m")] {
            let (lease, at_most_once) = (Some(lease), Some(true));
            let asked = JobOptions { lease, at_most_once, ..JobOptions::default() };
            assert_eq!(asked.flags(), format!(" --lease {text} --at-most-once"));
            let copy = options_json_for_resubmit(&asked.options().unwrap().unwrap());
            assert_eq!(serde_json::from_value::<JobOptions>(copy.into()).unwrap(), asked);
        }
    }

    #[test]
    fn default_backoff_bounds_adjust_to_an_explicit_minimum_or_maximum() {
        let pauses = |backoff: Option<u64>, backoff_max: Option<u64>| {
            let (backoff, backoff_max) = (backoff.map(Pause), backoff_max.map(Pause));
            let asked = JobOptions { backoff, backoff_max, ..JobOptions::default() };
            asked.options().map(|options| options.map(|it| (it.backoff_ms, it.backoff_max_ms)))
        };
        assert_eq!(pauses(Some(3_600_000), None), Ok(Some((3_600_000, 3_600_000))));
        assert_eq!(pauses(None, Some(500)), Ok(Some((500, 500))));
        assert_eq!(pauses(Some(10), None), Ok(Some((10, 600_000))));
        let error = pauses(Some(10_000), Some(5000)).unwrap_err();
        assert!(error.contains("5s") && error.contains("10s"), "{error}");
    }

    #[test]
    fn batch_line_options_override_command_line_flags() {
        let line = JobOptions { delay: Some(Pause(1)), ..JobOptions::default() };
        let defaults = JobOptions {
            at: Some(At(Millis(7))),
            priority: Some(Priority(9)),
            tags: tags(&["gpu"]),
            ..JobOptions::default()
        };
        let both = line.or(&defaults);
        assert_eq!((both.delay, both.at, both.priority), (Some(Pause(1)), None, Some(Priority(9))));
        assert_eq!(both.tags, tags(&["gpu"]));
        let none = JobOptions { tags: Some(Vec::new()), ..JobOptions::default() }.or(&defaults);
        assert_eq!(none.tags, Some(Vec::new()), "an empty list is said");
    }
}

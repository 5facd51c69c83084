//! Job options. Each option is declared once, and serves as both a flag and a JSON key in a batch
//! line.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use clap::Args;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::format::display::quote;
use crate::format::fields::{
    deserialize_command, deserialize_from_str, deserialize_lease, deserialize_metadata,
    deserialize_milliseconds, deserialize_needs, deserialize_one_or_many, deserialize_variables,
    deserialize_whole_number, deserialize_whole_numbers,
};
use crate::format::job_references::Named;
use crate::format::json::base64_unless_text;
use crate::format::metadata::{MetaEntry, OutputSize};
use crate::format::resources::NeedList;
use crate::format::schema::{Amounts, Base64, LeaseText, OneOrMany, Pairs};
use crate::format::variable::{INHERITED_PREFIX, Variable};
use crate::format::{lease, times, values};
use crate::jobs::command_setup::Setup;
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::duration::format_ms;
use crate::jobs::lease::Lease;
use crate::jobs::options::{
    BACKOFF_MAX_MS_DEFAULT, BACKOFF_MS_DEFAULT, DURATION_MS_MAX, Options, PRIORITY_DEFAULT,
    PRIORITY_MAX, RETRIES_MAX, Shown, Tags, UniqueUntil,
};
use crate::types::{GroupName, JobId, Millis, QueueName, Tag, UniqueKey};

/// A job's options; `None` means unspecified.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args, Deserialize, JsonSchema)]
#[command(next_help_heading = "Job options")]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
#[serde(expecting = "an object in braces")]
#[schemars(rename = "NewJob", extend("minProperties" = 1))]
#[schemars(description = "A job: either a command or a payload, and its options.")]
pub struct JobOptions {
    /// Priority from 0 to 9; higher priorities start first [default: 5].
    #[arg(long, value_name = "0..9", allow_negative_numbers = true)]
    #[serde(deserialize_with = "deserialize_whole_number")]
    pub priority: Option<Priority>,

    /// The customer, tenant or resource that the job belongs to: up to 256 bytes of text. The
    /// groups of a queue take turns, and can be limited separately (see queue limit --per-group).
    #[arg(long, value_name = "NAME")]
    #[serde(deserialize_with = "deserialize_from_str")]
    #[schemars(description = "The customer, tenant or resource that the job belongs to. Groups \
        take turns, and can be limited separately.")]
    pub group: Option<GroupName>,

    /// Submit the command in this person's name. Only for admins, after `raftq auth owners on`.
    #[arg(long, value_name = "NAME")]
    #[serde(deserialize_with = "deserialize_from_str")]
    pub owner: Option<GroupName>,

    /// Delay before the job may start, such as 30s, 10m or 1h30m.
    #[arg(long = "in", alias = "delay", value_name = "DUR")]
    #[arg(allow_hyphen_values = true, conflicts_with = "at")]
    #[serde(rename = "in", deserialize_with = "deserialize_from_str")]
    pub delay: Option<Pause>,

    /// Earliest start time. Accepts 2026-11-27T10:00:00Z, or a local time such as '2026-11-27
    /// 10:00' or 'tomorrow 9:00'. Times such as 10:00, 5pm and 'monday 8:30' mean the next
    /// occurrence.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    #[serde(deserialize_with = "deserialize_from_str")]
    #[schemars(description = "Earliest start time, such as 2026-11-27T10:00:00Z. Conflicts with \
        `in`.")]
    pub at: Option<At>,

    /// Fail the job if it has not started within this time. The time is measured from submission,
    /// or from the start time set with --in or --at.
    #[arg(long, value_name = "DUR", allow_hyphen_values = true)]
    #[serde(deserialize_with = "deserialize_from_str")]
    #[schemars(description = "Fail the job if it has not started within this time after its \
        start time.")]
    pub ttl: Option<Span>,

    /// Time limit for one attempt, after which the command is killed and the attempt fails. To set
    /// a timeout for the request to the cluster, use --timeout instead.
    #[arg(long, value_name = "DUR", allow_hyphen_values = true)]
    #[serde(deserialize_with = "deserialize_from_str")]
    #[schemars(description = "Time limit for one attempt, after which the attempt fails.")]
    pub job_timeout: Option<Span>,

    /// Number of retries after a failed attempt [default: 0].
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    #[serde(deserialize_with = "deserialize_whole_number")]
    pub retries: Option<Times>,

    /// Delay before the first retry. The delay doubles with each retry [default: 1s].
    #[arg(long, value_name = "DUR", allow_hyphen_values = true)]
    #[serde(deserialize_with = "deserialize_from_str")]
    pub backoff: Option<Pause>,

    /// Maximum delay before a retry. Up to 25% is added as jitter [default: 10m].
    #[arg(long, value_name = "DUR", allow_hyphen_values = true)]
    #[serde(deserialize_with = "deserialize_from_str")]
    pub backoff_max: Option<Pause>,

    /// Fail the job after more than N interruptions. A job is interrupted when its worker is
    /// stopped after the job has run for at least a second. A worker crash is not an interruption.
    /// It counts toward a separate limit of max(3, retries + 1) attempts [default: no limit].
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    #[serde(deserialize_with = "deserialize_whole_number")]
    pub interruptions: Option<Times>,

    /// How long an attempt may run without contact with a leader, from 3s to 24h. If its host dies,
    /// the job waits this long to restart. With auto, the lease grows from 3s to 5m with the
    /// running time [default: see cluster limits].
    #[arg(long, value_name = "DUR|auto", allow_hyphen_values = true, value_parser = lease::parse)]
    #[serde(deserialize_with = "deserialize_lease")]
    #[schemars(description = "How long an attempt may run without contact with a leader: 3s to \
        24h, or `auto` to grow with the running time. The cluster has a default.")]
    #[schemars(with = "Option<LeaseText>")]
    pub lease: Option<Lease>,

    /// Never restart the job automatically. If its worker is lost or stopped, the job fails with
    /// "outcome unknown". Cannot be combined with --retries or --interruptions.
    #[arg(long, num_args = 0, default_missing_value = "true")]
    #[serde(alias = "at_most_once")]
    #[schemars(description = "Fail the job instead of ever restarting it. Conflicts with \
        `retries` and `interruptions`.")]
    pub at_most_once: Option<bool>,

    /// Run only on a worker that has this tag, such as gpu or zone=a (see node --tag). If you
    /// repeat the flag, the worker must have all the tags.
    #[arg(long = "tag", value_name = "TAG")]
    #[serde(rename = "tag", alias = "tags", deserialize_with = "deserialize_one_or_many")]
    #[schemars(description = "Run only on a worker that has all of these tags.")]
    #[schemars(with = "Option<OneOrMany<Tag>>")]
    pub tags: Option<Vec<Tag>>,

    /// Take this many of the worker's slots, for example one per core. A command sees RAFTQ_SLOTS
    /// [default: 1].
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    #[serde(deserialize_with = "deserialize_whole_number")]
    #[schemars(description = "How many of its worker's slots the job takes. The default is 1.")]
    pub slots: Option<u32>,

    /// Wait for this amount of a resource, such as gpu=1 or mem=24GiB (see node --resource). A
    /// command sees RAFTQ_RESOURCE_NAME, and is killed if it exceeds mem. Repeatable.
    #[arg(long, value_name = "NAME=AMOUNT")]
    #[serde(alias = "needs", deserialize_with = "deserialize_needs")]
    #[schemars(description = "The resources that the job needs: an object of amounts such as 1 \
        or \"24GiB\", or a list of NAME=AMOUNT.")]
    #[schemars(with = "Option<Amounts>")]
    pub need: Option<Vec<NeedList>>,

    /// If an unfinished job in the queue has this key, print that job's id instead of creating a
    /// job.
    ///
    /// Keys are compared byte by byte.
    #[arg(long, value_name = "KEY")]
    #[serde(deserialize_with = "deserialize_from_str")]
    #[schemars(description = "If an unfinished job in the queue has this key, return that job \
        instead of creating one.")]
    pub unique: Option<UniqueKey>,

    /// Keep the unique key reserved for this long after submission, even if the job has finished.
    #[arg(long, value_name = "DUR", allow_hyphen_values = true, requires = "unique")]
    #[serde(deserialize_with = "deserialize_from_str")]
    pub unique_for: Option<Span>,

    /// When the job releases its unique key. With `started`, one more job can be submitted while
    /// this one runs, and starts after this one has finished [default: finished].
    #[arg(long, value_name = "started|finished")]
    #[serde(alias = "unique_until", deserialize_with = "deserialize_from_str")]
    pub unique_until: Option<UniqueUntil>,

    /// Start after these jobs have finished. Specify up to 64 ids by repeating the flag or using
    /// commas. Use @FILE, or - for stdin, to read one id per line. The job can read their results,
    /// in this order, with raftq inputs.
    #[arg(long = "after", value_name = "ID,...", value_delimiter = ',')]
    #[serde(deserialize_with = "deserialize_one_or_many")]
    #[schemars(description = "Start after these jobs have finished; at most 64.")]
    #[schemars(with = "Option<OneOrMany<JobId>>")]
    pub after: Option<Vec<Named>>,

    /// What to do if a prerequisite fails or is cancelled: fail this job, cancel it, or run it
    /// anyway [default: run for a batch callback, otherwise fail].
    #[arg(long, value_name = "fail|cancel|run")]
    #[serde(deserialize_with = "deserialize_from_str")]
    pub after_failed: Option<AfterFailed>,

    /// Add the job to this batch. Use the id that raftq batch open printed.
    #[arg(long, value_name = "ID")]
    #[serde(deserialize_with = "deserialize_from_str")]
    #[schemars(description = "Add the job to the batch with this id.")]
    pub in_batch: Option<Named>,

    /// The unfinished job that calls this one, and may wait for it.
    #[arg(skip)]
    #[serde(deserialize_with = "deserialize_from_str")]
    pub parent: Option<JobId>,

    /// Attach metadata, up to 16 entries of 2 KiB in total. A command sees RAFTQ_META_NAME, and
    /// TRACEPARENT for the name traceparent. Repeatable.
    #[arg(long, value_name = "NAME=VALUE")]
    #[serde(deserialize_with = "deserialize_metadata")]
    #[schemars(
        description = "Metadata, up to 16 entries of 2 KiB in total: an object, or a list \
        of NAME=VALUE."
    )]
    #[schemars(with = "Option<Pairs>")]
    pub meta: Option<Vec<MetaEntry>>,

    /// How much stdout and stderr to keep, from 1KiB to 1MiB [default: 16KiB].
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    #[serde(alias = "keep_output", deserialize_with = "deserialize_from_str")]
    pub keep_output: Option<OutputSize>,

    /// Run this shell command whenever a job of the cron has failed, and once if the cron stalls.
    /// Its stdin is the job's error and output, and RAFTQ_CRON, RAFTQ_SLOT and RAFTQ_FAILED_JOB
    /// are set.
    #[arg(long, value_name = "SHELL_COMMAND", hide = true)]
    #[serde(alias = "on_failure")]
    #[schemars(description = "Only for a cron: a shell command that runs whenever one of its \
        jobs has failed, and once if it stalls.")]
    pub on_failure: Option<String>,

    /// Working directory on the node that runs the command. A dot (.) means your current directory
    /// [default: the node's command directory].
    #[arg(long, value_name = "DIR")]
    #[schemars(description = "The command's working directory.")]
    pub chdir: Option<String>,

    /// Set an environment variable. If you omit the value, it is taken from your environment.
    /// Repeatable. Only the job's worker, its owner and admins can read the value.
    #[arg(long, value_name = "NAME[=VALUE]")]
    #[serde(deserialize_with = "deserialize_variables")]
    #[schemars(description = "Environment variables: an object, or a list of NAME=VALUE.")]
    #[schemars(with = "Option<Pairs>")]
    pub env: Option<Vec<Variable>>,

    /// Write the command's stdout to this file on its host, instead of storing it with the job. The
    /// path is relative to the command's directory, and may contain {id} and {attempt}. Each
    /// attempt overwrites the file.
    ///
    /// For a literal brace, write {{ or }}. Two jobs of one `raftq submit` cannot share a file.
    #[arg(long, value_name = "PATH")]
    #[serde(alias = "stdout_path")]
    pub stdout: Option<String>,

    /// Write the command's stderr to this file, which may be the same as for stdout.
    #[arg(long, value_name = "PATH")]
    #[serde(alias = "stderr_path")]
    pub stderr: Option<String>,

    /// The caller's directory, which `--here` sets and `chdir` overrides.
    #[arg(skip)]
    #[serde(skip)]
    pub inherited_dir: Option<String>,
    /// The caller's variables, which `--here` sets and `env` overrides.
    #[arg(skip)]
    #[serde(skip)]
    pub inherited_env: Option<Arc<BTreeMap<String, String>>>,

    /// Time between SIGTERM and SIGKILL, up to 1h [default: 5s].
    #[arg(long, value_name = "DUR", allow_hyphen_values = true)]
    #[serde(alias = "kill_after", deserialize_with = "deserialize_from_str")]
    pub kill_after: Option<Pause>,

    /// Exit codes that count as success, such as 0,1 for grep [default: 0].
    #[arg(long, value_name = "LIST", allow_hyphen_values = true)]
    #[serde(alias = "ok_codes", deserialize_with = "deserialize_whole_numbers")]
    #[schemars(description = "Exit codes that count as success. The default is 0.")]
    #[schemars(with = "Option<OneOrMany<u8>>")]
    pub ok_codes: Option<Vec<ExitCodes>>,

    /// Exit codes that fail the job without a retry, such as 2,65.
    #[arg(long, value_name = "LIST", allow_hyphen_values = true)]
    #[serde(alias = "final_codes", deserialize_with = "deserialize_whole_numbers")]
    #[schemars(description = "Exit codes that fail the job without a retry.")]
    #[schemars(with = "Option<OneOrMany<u8>>")]
    pub final_codes: Option<Vec<ExitCodes>>,

    /// Read the command's input, up to 64 KiB, from this file or from stdin (-). The input is read
    /// when you submit. In a batch line, use "stdin" for text and "stdin-file" for a file.
    #[arg(long = "stdin", value_name = "FILE|-")]
    #[schemars(skip)]
    pub stdin_file: Option<PathBuf>,
    /// The command's standard input, as text.
    #[arg(skip)]
    #[schemars(with = "Option<String>")]
    pub stdin: Option<Bytes>,
    /// The command's standard input, if it is binary.
    #[arg(skip)]
    #[serde(alias = "stdin_base64")]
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

    // The durations as a response names them. See `merge_millisecond_fields`.
    /// `in` in milliseconds.
    #[arg(skip)]
    #[serde(rename = "delay_ms", deserialize_with = "deserialize_milliseconds")]
    #[schemars(skip)]
    pub delay_ms: Option<u64>,
    /// `ttl` in milliseconds.
    #[arg(skip)]
    #[serde(rename = "ttl_ms", deserialize_with = "deserialize_milliseconds")]
    #[schemars(skip)]
    pub ttl_ms: Option<u64>,
    /// `job-timeout` in milliseconds.
    #[arg(skip)]
    #[serde(rename = "timeout_ms", deserialize_with = "deserialize_milliseconds")]
    #[schemars(skip)]
    pub timeout_ms: Option<u64>,
    /// `backoff` in milliseconds.
    #[arg(skip)]
    #[serde(rename = "backoff_ms", deserialize_with = "deserialize_milliseconds")]
    #[schemars(skip)]
    pub backoff_ms: Option<u64>,
    /// `backoff-max` in milliseconds.
    #[arg(skip)]
    #[serde(rename = "backoff_max_ms", deserialize_with = "deserialize_milliseconds")]
    #[schemars(skip)]
    pub backoff_max_ms: Option<u64>,
    /// `unique-for` in milliseconds.
    #[arg(skip)]
    #[serde(rename = "unique_for_ms", deserialize_with = "deserialize_milliseconds")]
    #[schemars(skip)]
    pub unique_for_ms: Option<u64>,
    /// `kill-after` in milliseconds.
    #[arg(skip)]
    #[serde(rename = "kill_after_ms", deserialize_with = "deserialize_milliseconds")]
    #[schemars(skip)]
    pub kill_after_ms: Option<u64>,
    /// `lease` in milliseconds.
    #[arg(skip)]
    #[serde(rename = "lease_ms", deserialize_with = "deserialize_milliseconds")]
    #[schemars(skip)]
    pub lease_ms: Option<u64>,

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
    #[serde(alias = "payload_base64")]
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
}

/// Sets a duration option from its key in milliseconds, with the same limits.
fn set_duration_from_ms<T: FromStr<Err = String>>(
    (name, option): (&str, &mut Option<T>),
    (key, ms): (&str, Option<u64>),
) -> Result<(), String> {
    let Some(ms) = ms else { return Ok(()) };
    let duration = format!("{ms}ms").parse().map_err(|why| format!("{key}: {why}"))?;
    match option.replace(duration) {
        Some(_) => Err(format!("specify `{name}` or `{key}`, not both")),
        None => Ok(()),
    }
}

impl JobOptions {
    /// Moves the durations that were given in milliseconds to their options.
    pub(super) fn merge_millisecond_fields(&mut self) -> Result<(), String> {
        set_duration_from_ms(("in", &mut self.delay), ("delay_ms", self.delay_ms))?;
        set_duration_from_ms(("ttl", &mut self.ttl), ("ttl_ms", self.ttl_ms))?;
        set_duration_from_ms(
            ("job-timeout", &mut self.job_timeout),
            ("timeout_ms", self.timeout_ms),
        )?;
        set_duration_from_ms(("backoff", &mut self.backoff), ("backoff_ms", self.backoff_ms))?;
        set_duration_from_ms(
            ("backoff-max", &mut self.backoff_max),
            ("backoff_max_ms", self.backoff_max_ms),
        )?;
        set_duration_from_ms(
            ("unique-for", &mut self.unique_for),
            ("unique_for_ms", self.unique_for_ms),
        )?;
        set_duration_from_ms(
            ("kill-after", &mut self.kill_after),
            ("kill_after_ms", self.kill_after_ms),
        )?;
        let Some(lease) = self.lease_ms.map(Lease::Fixed) else { return Ok(()) };
        match (self.lease.replace(lease), lease.fault()) {
            (Some(_), _) => Err("specify `lease` or `lease_ms`, not both".into()),
            (None, Some(why)) => Err(format!("lease_ms: {why}")),
            (None, None) => Ok(()),
        }
    }

    /// Fills in unspecified options from `defaults`. `in` and `at` are treated as one option, and
    /// environment variables, metadata and needs are merged.
    #[must_use]
    pub fn or(self, defaults: &Self) -> Self {
        let says_when = self.delay.is_some() || self.at.is_some();
        let when = if says_when { &self } else { defaults };
        let has_key = self.unique.is_some() || defaults.unique.is_some();
        let replace = self.replace.or(defaults.replace.filter(|_| has_key));
        Self {
            priority: self.priority.or(defaults.priority),
            delay: when.delay,
            at: when.at,
            group: self.group.or_else(|| defaults.group.clone()),
            owner: self.owner.or_else(|| defaults.owner.clone()),
            ttl: self.ttl.or(defaults.ttl),
            job_timeout: self.job_timeout.or(defaults.job_timeout),
            retries: self.retries.or(defaults.retries),
            interruptions: self.interruptions.or(defaults.interruptions),
            lease: self.lease.or(defaults.lease),
            at_most_once: self.at_most_once.or(defaults.at_most_once),
            backoff: self.backoff.or(defaults.backoff),
            backoff_max: self.backoff_max.or(defaults.backoff_max),
            tags: self.tags.or_else(|| defaults.tags.clone()),
            slots: self.slots.or(defaults.slots),
            need: defaults
                .need
                .clone()
                .into_iter()
                .chain(self.need)
                .reduce(|all, own| [all, own].concat()),
            unique: self.unique.or_else(|| defaults.unique.clone()),
            unique_for: self.unique_for.or(defaults.unique_for),
            unique_until: self.unique_until.or(defaults.unique_until),
            after: self.after.or_else(|| defaults.after.clone()),
            after_failed: self.after_failed.or(defaults.after_failed),
            in_batch: self.in_batch.or_else(|| defaults.in_batch.clone()),
            parent: self.parent.or(defaults.parent),
            meta: defaults
                .meta
                .clone()
                .into_iter()
                .chain(self.meta)
                .reduce(|all, own| [all, own].concat()),
            keep_output: self.keep_output.or(defaults.keep_output),
            on_failure: self.on_failure.or_else(|| defaults.on_failure.clone()),
            chdir: self.chdir.or_else(|| defaults.chdir.clone()),
            env: defaults
                .env
                .clone()
                .into_iter()
                .chain(self.env)
                .reduce(|all, own| [all, own].concat()),
            stdout: self.stdout.or_else(|| defaults.stdout.clone()),
            stderr: self.stderr.or_else(|| defaults.stderr.clone()),
            inherited_dir: self.inherited_dir.or_else(|| defaults.inherited_dir.clone()),
            inherited_env: self.inherited_env.or_else(|| defaults.inherited_env.clone()),
            kill_after: self.kill_after.or(defaults.kill_after),
            ok_codes: self.ok_codes.or_else(|| defaults.ok_codes.clone()),
            final_codes: self.final_codes.or_else(|| defaults.final_codes.clone()),
            stdin: self.stdin.or_else(|| defaults.stdin.clone()),
            hold: self.hold || defaults.hold,
            replace,
            // These fields have no defaults. Naming them makes the compiler ask about a new field.
            stdin_file: self.stdin_file,
            stdin_base64: self.stdin_base64,
            delay_ms: self.delay_ms,
            ttl_ms: self.ttl_ms,
            timeout_ms: self.timeout_ms,
            backoff_ms: self.backoff_ms,
            backoff_max_ms: self.backoff_max_ms,
            unique_for_ms: self.unique_for_ms,
            kill_after_ms: self.kill_after_ms,
            lease_ms: self.lease_ms,
            command: self.command,
            payload: self.payload,
            payload_base64: self.payload_base64,
            queue: self.queue,
            id: self.id,
            wait: self.wait,
        }
    }

    /// Validates the options and converts them for sending. Returns `None` if all are defaults.
    pub fn options(&self) -> Result<Option<Arc<Options>>, String> {
        if self.delay.is_some() && self.at.is_some() {
            return Err("both `in` and `at` are set: use only one".into());
        }
        // If the user sets only one delay, adjust the other delay's default to avoid a conflict.
        let (backoff_ms, backoff_max_ms) = match (self.backoff, self.backoff_max) {
            (Some(Pause(first)), Some(Pause(longest))) if longest < first => {
                return Err(format!(
                    "the maximum retry delay, {}, is shorter than the first delay, {}: \
                     raise backoff-max or lower backoff",
                    format_ms(longest),
                    format_ms(first)
                ));
            }
            (Some(Pause(first)), Some(Pause(longest))) => (first, longest),
            (Some(Pause(first)), None) => (first, BACKOFF_MAX_MS_DEFAULT.max(first)),
            (None, Some(Pause(longest))) => (BACKOFF_MS_DEFAULT.min(longest), longest),
            (None, None) => (BACKOFF_MS_DEFAULT, BACKOFF_MAX_MS_DEFAULT),
        };
        let after: Result<Vec<_>, _> = self.after.iter().flatten().map(Named::whole).collect();
        let after = after.map_err(|why| format!("after: {why}"))?;
        let batch = match self.in_batch.as_ref().map(Named::whole) {
            None => None,
            Some(Ok([id])) => Some(*id),
            Some(Ok(_)) => return Err("in-batch: a job can be in only one batch".into()),
            Some(Err(why)) => return Err(format!("in-batch: {why}")),
        };
        let options = Options {
            priority: self.priority.map_or(PRIORITY_DEFAULT, |priority| priority.0),
            delay_ms: self.delay.map(|pause| pause.0),
            at_ms: self.at.map(|at| at.0),
            ttl_ms: self.ttl.map(|span| span.0),
            timeout_ms: self.job_timeout.map(|span| span.0),
            retries: self.retries.map_or(0, |times| times.0),
            backoff_ms,
            backoff_max_ms,
            tags: Tags::new(self.tags.iter().flatten().cloned()),
            unique: self.unique.clone(),
            unique_for_ms: self.unique_for.map(|span| span.0),
            after: JobIds::ordered(after.into_iter().flatten().copied()),
            after_failed: self.after_failed,
            batch,
            hold: self.hold,
            interruptions: self.interruptions.map(|times| times.0),
            replace: self.replace.unwrap_or_default(),
            group: self.group.clone(),
            unique_until: self.unique_until.unwrap_or_default(),
            meta: self.meta.iter().flatten().map(|it| (&*it.name, &*it.value)).collect(),
            keep_output: self.keep_output.map(|size| size.0),
            cron: None,
            on_failure: self.on_failure.clone().map(Arc::new),
            setup: self.build_setup()?.shared(),
        };
        options.fault().map_or(Ok(Options::shared(options)), Err)
    }

    /// Builds the command's setup. This function also runs on nodes, so it must not read files or
    /// environment variables.
    fn build_setup(&self) -> Result<Setup, String> {
        if self.stdin_file.is_some() {
            return Err(
                "stdin-file works only on the command line: send the input as stdin or stdin-base64"
                    .into(),
            );
        }
        let mut env = self.inherited_env.as_deref().cloned().unwrap_or_default();
        for Variable { name, value } in self.env.iter().flatten() {
            let value = value
                .clone()
                .ok_or_else(|| format!("env: {name} has no value: write {name}=VALUE"))?;
            env.remove(&format!("{INHERITED_PREFIX}{name}"));
            env.insert(name.clone(), value);
        }
        let set = |lists: &Option<Vec<ExitCodes>>| {
            lists.iter().flatten().flat_map(|codes| &codes.0).copied().collect()
        };
        Ok(Setup {
            chdir: self.chdir.clone().or_else(|| self.inherited_dir.clone()),
            env,
            stdout_path: self.stdout.clone(),
            stderr_path: self.stderr.clone(),
            kill_after_ms: self.kill_after.map(|pause| pause.0),
            ok_codes: set(&self.ok_codes),
            final_codes: set(&self.final_codes),
            stdin: self.stdin.clone(),
            lease: self.lease,
            at_most_once: self.at_most_once.unwrap_or_default(),
            slots: self.slots.filter(|slots| *slots != 1),
            need: NeedList::merge(self.need.iter().flatten()),
            owner: self.owner.clone(),
            parent: self.parent,
            ..Setup::default()
        })
    }

    /// Returns the equivalent flags, each preceded by a space.
    #[must_use]
    pub fn flags(&self) -> String {
        let mut flags = String::new();
        let mut flag = |name: &str, value: Option<&dyn Display>| {
            if let Some(value) = value {
                flags.push_str(&format!(" --{name} {}", quote(&value.to_string())));
            }
        };
        flag("priority", as_display(&self.priority));
        flag("group", as_display(&self.group));
        flag("owner", as_display(&self.owner));
        flag("in", as_display(&self.delay));
        flag("at", as_display(&self.at));
        flag("ttl", as_display(&self.ttl));
        flag("job-timeout", as_display(&self.job_timeout));
        flag("retries", as_display(&self.retries));
        flag("interruptions", as_display(&self.interruptions));
        flag("lease", as_display(&self.lease));
        flag("backoff", as_display(&self.backoff));
        flag("backoff-max", as_display(&self.backoff_max));
        self.tags.iter().flatten().for_each(|tag| flag("tag", Some(tag)));
        flag("slots", as_display(&self.slots));
        self.need.iter().flatten().for_each(|need| flag("need", Some(need)));
        flag("unique", as_display(&self.unique));
        flag("unique-for", as_display(&self.unique_for));
        flag("unique-until", as_display(&self.unique_until));
        self.after.iter().flatten().for_each(|id| flag("after", Some(id)));
        flag("after-failed", as_display(&self.after_failed));
        flag("in-batch", as_display(&self.in_batch));
        self.meta.iter().flatten().for_each(|entry| flag("meta", Some(entry)));
        flag("keep-output", as_display(&self.keep_output));
        flag("on-failure", as_display(&self.on_failure));
        flag("chdir", as_display(&self.chdir));
        self.env.iter().flatten().for_each(|variable| flag("env", Some(variable)));
        flag("stdout", as_display(&self.stdout));
        flag("stderr", as_display(&self.stderr));
        flag("kill-after", as_display(&self.kill_after));
        self.ok_codes.iter().flatten().for_each(|codes| flag("ok-codes", Some(codes)));
        self.final_codes.iter().flatten().for_each(|codes| flag("final-codes", Some(codes)));
        flag("stdin", as_display(&self.stdin_file.as_ref().map(|path| path.display())));
        if self.at_most_once == Some(true) {
            flags.push_str(" --at-most-once");
        }
        if self.inherited_env.is_some() {
            flags.push_str(" --here");
        }
        if self.replace == Some(true) {
            flags.push_str(" --replace");
        }
        flags
    }
}

fn as_display<T: Display>(value: &Option<T>) -> Option<&dyn Display> {
    value.as_ref().map(|value| value as &dyn Display)
}

/// Returns the [`JobOptions`] keys that give a new job the same options. The copy has no absolute
/// start time and no relation to other jobs.
pub(crate) fn options_json_for_resubmit(options: &Options) -> Map<String, Value> {
    let mut object = Map::new();
    for (name, _, value) in options.rows().filter(|(_, is_set, _)| *is_set) {
        let key = match name {
            "at_ms" | "after_failed" | "hold" | "replace" | "stdin_bytes" => continue,
            "cron" | "slot_ms" | "failed_job" | "array_size" | "array_limit" => continue,
            "delay_ms" => "in".into(),
            "timeout_ms" => "job-timeout".into(),
            "tags" => "tag".into(),
            "stdout_path" | "stderr_path" => name.trim_end_matches("_path").into(),
            _ => name.trim_end_matches("_ms").replace('_', "-"),
        };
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
        object.insert(key, value);
    }
    if let Some(Setup { stdin: Some(stdin), .. }) = options.setup.as_deref() {
        match base64_unless_text(stdin) {
            Some(encoded) => object.insert("stdin-base64".into(), encoded.into()),
            None => object.insert("stdin".into(), String::from_utf8_lossy(stdin).into()),
        };
    }
    object
}

/// A priority, 0 to [`PRIORITY_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Priority(pub u8);

impl FromStr for Priority {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = values::number(text).ok().and_then(|number| u8::try_from(number).ok());
        number.filter(|it| *it <= PRIORITY_MAX).map(Self).ok_or_else(|| {
            format!("a priority must be from 0 (lowest) to {PRIORITY_MAX} (highest), not `{text}`")
        })
    }
}

impl Display for Priority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A repeat count, up to [`RETRIES_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Times(pub u32);

impl FromStr for Times {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = u32::try_from(values::number(text)?).unwrap_or(u32::MAX);
        if number > RETRIES_MAX {
            return Err(format!("at most {RETRIES_MAX}"));
        }
        Ok(Self(number))
    }
}

impl Display for Times {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A duration in milliseconds, from zero to [`DURATION_MS_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause(pub u64);

impl FromStr for Pause {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let ms = values::whole_ms(values::duration(text)?);
        if ms > DURATION_MS_MAX {
            return Err(format!("`{text}` is too long: the maximum is ten years"));
        }
        Ok(Self(ms))
    }
}

impl Display for Pause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_ms(self.0))
    }
}

/// A time limit, which is a nonzero [`Pause`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span(pub u64);

impl FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse()? {
            Pause(0) => Err("must be greater than zero: omit it for no limit".into()),
            Pause(ms) => Ok(Self(ms)),
        }
    }
}

impl Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Pause(self.0).fmt(f)
    }
}

/// A comma-separated list of exit codes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExitCodes(pub Vec<u8>);

impl FromStr for ExitCodes {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let codes: Option<_> = text.split(',').map(|code| code.trim().parse().ok()).collect();
        codes.map(Self).ok_or("expected comma-separated exit codes from 0 to 255, such as 0,1")
    }
}

impl Display for ExitCodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(u8::to_string).collect::<Vec<_>>().join(","))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct At(pub Millis);

impl FromStr for At {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        times::here(text).map(Self)
    }
}

impl Display for At {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&times::written(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            " --priority 9 --group 'customer 42' --in 90s --ttl 1h --job-timeout 1500ms --retries 3 --interruptions 2 --backoff 0ms \
             --backoff-max 1m --tag gpu --tag zone=a --unique 'invoice 4711' --unique-for 1m \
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

//! The table of job options. Each option's flag, JSON key, schema, display, size and identity
//! follow from its row.
//!
//! A row starts like a field with a default. Its comment appears in `cargo doc` and in the schema
//! of a response. These columns follow:
//!
//! - `level`: the [`Level`] that has added the option. Name a fixed constant, never `NEWEST`.
//! - `properties`: see [`Property`].
//! - `read_by`, `alias`: a bounded decoder and a second key for frames, if the type needs them.
//! - `check`: returns an error for an invalid value. Such functions are in `limits.rs`.
//! - `flag`: how users set the option. The comment is its help, and the field has the type of the
//!   input, from `format/job_options/inputs.rs`. `long` is the flag and the JSON key, and `order`
//!   its place in the help. `in_ms` is a second key for a duration, in milliseconds.
//!
//! After its rows, each struct has one field that is no option. `strict` concerns the decoder that
//! rejects unknown keys.
//!
//! **Append new rows.** Options are encoded in the order of the table, and their encoding is a part
//! of a job's identity. An option belongs in [`Setup`] if it is rare, or if a worker applies it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer};

use super::declare::{Property, Row, Table, declare_options, run_check};
use super::limits::{self, BACKOFF_MAX_MS_DEFAULT, BACKOFF_MS_DEFAULT, PRIORITY_DEFAULT};
use super::shared_env::SharedEnv;
use super::tags::Tags;
use super::unique_until::UniqueUntil;
use super::values::{OptionValue, Shown};
use super::variables::deserialize_variables;
use crate::jobs::access::QueuePattern;
use crate::jobs::cron_origin::CronOrigin;
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::lease::Lease;
use crate::jobs::metadata::Metadata;
use crate::jobs::output_limit::invalid_keep_output_error;
use crate::jobs::resources::Needs;
use crate::msgpack::unpack::list;
use crate::types::{GroupName, JobId, Level, Millis, UniqueKey};

declare_options! {
    /// A job's options. By default, a job runs once, as soon as possible.
    options: Options, strict: KnownOptions for "Options" {
        /// Jobs with a higher priority are assigned first. The range is 0 to
        /// [`PRIORITY_MAX`](limits::PRIORITY_MAX). Within a priority, queues and groups take turns,
        /// and each starts its oldest job.
        priority: u8 = PRIORITY_DEFAULT,
        level: FLOOR, properties: [], check: limits::priority, flag: {
            /// Priority from 0 to 9; higher priorities start first [default: 5].
            priority: Priority, long: "priority", order: 1
        };

        /// Wait at least this long after the submit, in milliseconds.
        delay_ms: Option<u64> = None,
        level: FLOOR, properties: [], check: |ms| limits::duration("delay", *ms), flag: {
            /// Delay before the job may start, such as 30s, 10m or 1h30m.
            #[arg(alias = "delay", conflicts_with = "at")]
            delay: Pause, long: "in", order: 4, in_ms: delay_ms
        };

        /// Wait until this log time. Conflicts with `delay_ms`.
        at_ms: Option<Millis> = None,
        level: FLOOR, properties: [NotCopied], flag: {
            /// Earliest start time. Accepts 2026-11-27T10:00:00Z, or a local time such as
            /// '2026-11-27 10:00' or 'tomorrow 9:00'. Times such as 10:00, 5pm and 'monday 8:30'
            /// mean the next occurrence.
            #[schemars(description = "Earliest start time, such as 2026-11-27T10:00:00Z. Conflicts \
                with `in`.")]
            at: At, long: "at", order: 5
        };

        /// The job fails if it has not started within this many milliseconds. The period begins at
        /// the job's start time, or at the submit if the job has no start time.
        ttl_ms: Option<u64> = None,
        level: FLOOR, properties: [Neutral], check: |ms| limits::period("ttl", *ms), flag: {
            /// Fail the job if it has not started within this time. The time is measured from
            /// submission, or from the start time set with --in or --at.
            #[schemars(description = "Fail the job if it has not started within this time after \
                its start time.")]
            ttl: Span, long: "ttl", order: 6, in_ms: ttl_ms
        };

        /// The worker stops and fails an attempt after this many milliseconds. The worker measures
        /// the time on its own clock, because a clock jump could otherwise make two workers run the
        /// job concurrently.
        timeout_ms: Option<u64> = None,
        level: FLOOR, properties: [Neutral], check: |ms| limits::period("timeout", *ms), flag: {
            /// Time limit for one attempt, after which the command is killed and the attempt fails.
            /// To set a timeout for the request to the cluster, use --timeout instead.
            #[schemars(description = "Time limit for one attempt, after which the attempt \
                fails.")]
            job_timeout: Span, long: "job-timeout", order: 7, in_ms: timeout_ms
        };

        /// How many times to retry the job after a failed attempt.
        retries: u32 = 0,
        level: FLOOR, properties: [Neutral], check: limits::retries, flag: {
            /// Number of retries after a failed attempt [default: 0].
            retries: Times, long: "retries", order: 8
        };

        /// The delay before the first retry, in milliseconds. It doubles with each retry, and up to
        /// 25% is added as jitter.
        backoff_ms: u64 = BACKOFF_MS_DEFAULT,
        level: FLOOR, properties: [Neutral], check: |ms| limits::duration("backoff", Some(*ms)),
        flag: {
            /// Delay before the first retry. The delay doubles with each retry [default: 1s].
            backoff: Pause, long: "backoff", order: 9, in_ms: backoff_ms
        };

        /// The maximum retry delay before jitter, in milliseconds.
        backoff_max_ms: u64 = BACKOFF_MAX_MS_DEFAULT,
        level: FLOOR, properties: [Neutral],
        check: |ms| limits::duration("longest backoff", Some(*ms)), flag: {
            /// Maximum delay before a retry. Up to 25% is added as jitter [default: 10m].
            backoff_max: Pause, long: "backoff-max", order: 10, in_ms: backoff_max_ms
        };

        /// The tags that the worker must have.
        tags: Tags = Tags::NONE,
        level: FLOOR, properties: [], check: Tags::fault, flag: {
            /// Run only on a worker that has this tag, such as gpu or zone=a (see node --tag). If
            /// you repeat the flag, the worker must have all the tags.
            #[serde(alias = "tags")]
            #[schemars(description = "Run only on a worker that has all of these tags.")]
            #[schemars(with = "Option<OneOrMany<Tag>>")]
            tags: Vec<Tag>, long: "tag", order: 14
        };

        /// A key that only one job in the queue can hold. Submitting another job with the same key
        /// returns the job that holds the key. A job holds its key until it finishes, or for
        /// `unique_for_ms` if that is set.
        unique: Option<UniqueKey> = None,
        level: FLOOR, properties: [], flag: {
            /// If an unfinished job in the queue has this key, print that job's id instead of
            /// creating a job.
            ///
            /// Keys are compared byte by byte.
            #[schemars(description = "If an unfinished job in the queue has this key, return that \
                job instead of creating one.")]
            unique: UniqueKey, long: "unique", order: 17
        };

        /// Hold the key for this many milliseconds after the submit, whatever happens to the job.
        /// Requires `unique`.
        unique_for_ms: Option<u64> = None,
        level: FLOOR, properties: [], check: |ms| limits::period("uniqueness period", *ms), flag: {
            /// Keep the unique key reserved for this long after submission, even if the job has
            /// finished.
            #[arg(requires = "unique")]
            unique_for: Span, long: "unique-for", order: 18, in_ms: unique_for_ms
        };

        /// The jobs that must finish first. Each must exist at submit time. The limit is
        /// [`AFTER_MAX`](crate::jobs::dependencies::AFTER_MAX).
        after: JobIds = JobIds(None),
        level: FLOOR, properties: [NotCopied], check: limits::after, flag: {
            /// Start after these jobs have finished. Specify up to 64 ids by repeating the flag or
            /// using commas. Use @FILE, or - for stdin, to read one id per line. The job can read
            /// their results, in this order, with raftq inputs.
            #[arg(value_delimiter = ',')]
            #[schemars(description = "Start after these jobs have finished; at most 64.")]
            #[schemars(with = "Option<OneOrMany<JobId>>")]
            after: Vec<Named>, long: "after", order: 20
        };

        /// What to do if a prerequisite or batch member fails or is cancelled. By default, a
        /// dependent job fails, but a batch callback still runs. Requires `after` or `hold`.
        after_failed: Option<AfterFailed> = None,
        level: FLOOR, properties: [NotCopied], flag: {
            /// What to do if a prerequisite fails or is cancelled: fail this job, cancel it, or run
            /// it anyway [default: run for a batch callback, otherwise fail].
            after_failed: AfterFailed, long: "after-failed", order: 21
        };

        /// The callback of the batch that this job joins.
        batch: Option<JobId> = None,
        level: FLOOR, properties: [NotCopied], flag: {
            /// Add the job to this batch. Use the id that raftq batch open printed.
            #[schemars(description = "Add the job to the batch with this id.")]
            in_batch: Named, long: "in-batch", order: 22
        };

        /// Makes this job a batch callback, which waits until the batch is closed and has finished.
        hold: bool = false,
        level: FLOOR, properties: [];

        /// The job fails if it is interrupted more often than this. `None` means no limit.
        interruptions: Option<u32> = None,
        level: FLOOR, properties: [Neutral], check: limits::interruptions, flag: {
            /// Fail the job after more than N interruptions. A job is interrupted when its worker
            /// is stopped after the job has run for at least a second. A worker crash is not an
            /// interruption. It counts toward a separate limit of max(3, retries + 1) attempts
            /// [default: no limit].
            interruptions: Times, long: "interruptions", order: 11
        };

        /// If a pending job holds the `unique` key, cancel that job and take over the key.
        replace: bool = false,
        level: FLOOR, properties: [];

        /// The customer, tenant or resource that the job belongs to. Groups take turns, and a queue
        /// can limit each group separately.
        group: Option<GroupName> = None,
        level: FLOOR, properties: [], flag: {
            /// The customer, tenant or resource that the job belongs to: up to 256 bytes of text.
            /// The groups of a queue take turns, and can be limited separately (see queue limit
            /// --per-group).
            #[schemars(description = "The customer, tenant or resource that the job belongs to. \
                Groups take turns, and can be limited separately.")]
            group: GroupName, long: "group", order: 2
        };

        /// When the job releases its `unique` key. Conflicts with `unique_for_ms`.
        unique_until: UniqueUntil = UniqueUntil::Finished,
        level: FLOOR, properties: [], flag: {
            /// When the job releases its unique key. With `started`, one more job can be submitted
            /// while this one runs, and starts after this one has finished [default: finished].
            #[serde(alias = "unique_until")]
            unique_until: UniqueUntil, long: "unique-until", order: 19
        };

        /// Metadata for the job's worker and for list filters. It is not part of the job's
        /// identity.
        meta: Metadata = Metadata::NONE,
        level: FLOOR, properties: [Neutral, NotIdentity], check: Metadata::validation_error,
        flag: {
            /// Attach metadata, up to 16 entries of 2 KiB in total. A command sees RAFTQ_META_NAME,
            /// and TRACEPARENT for the name traceparent. Repeatable.
            #[schemars(description = "Metadata, up to 16 entries of 2 KiB in total: an object, or \
                a list of NAME=VALUE.")]
            #[schemars(with = "Option<Pairs>")]
            meta: Vec<MetaEntry>, long: "meta", order: 23
        };

        /// How many bytes of output to keep, from 1 KiB to 1 MiB. `None` means 16 KiB.
        keep_output: Option<u32> = None,
        level: FLOOR, properties: [Neutral],
        check: |bytes| invalid_keep_output_error((*bytes)?.into()), flag: {
            /// How much stdout and stderr to keep, from 1KiB to 1MiB [default: 16KiB].
            #[serde(alias = "keep_output")]
            keep_output: OutputSize, long: "keep-output", order: 24
        };

        /// The cron that submitted the job. Only the cluster sets this.
        #[cfg_attr(feature = "server", schemars(flatten))]
        cron: Option<Arc<CronOrigin>> = None,
        level: FLOOR, properties: [NotIdentity];

        /// Only for a cron: a shell command that runs whenever one of its jobs has failed.
        on_failure: Option<Arc<String>> = None,
        level: FLOOR, properties: [NotInPackages],
        check: |command| limits::invalid_failure_command_error(command.as_ref()?), flag: {
            /// Run this shell command whenever a job of the cron has failed, and once if the cron
            /// stalls. Its stdin is the job's error and output, and RAFTQ_CRON, RAFTQ_SLOT and
            /// RAFTQ_FAILED_JOB are set.
            #[arg(value_name = "SHELL_COMMAND", hide = true)]
            #[serde(alias = "on_failure")]
            #[schemars(description = "Only for a cron: a shell command that runs whenever one of \
                its jobs has failed, and once if it stalls.")]
            on_failure: Arc<String>, long: "on-failure", order: 25
        };
    }
    and
    /// How the command is run. Stored separately because it is rare.
    #[cfg_attr(feature = "server", schemars(flatten))]
    setup: Option<Arc<Setup>>, strict: #[serde(deserialize_with = "deserialize_strict_setup")];

    /// How a command is run.
    setup: Setup, strict: KnownSetup for "Setup" {
        /// The working directory. A relative path is resolved against the worker's command
        /// directory.
        chdir: Option<String> = None,
        level: FLOOR, properties: [CommandsOnly, Neutral],
        check: |path| limits::chdir(path.as_ref()?), flag: {
            /// Working directory on the node that runs the command. A dot (.) means your current
            /// directory [default: the node's command directory].
            #[arg(value_name = "DIR")]
            #[schemars(description = "The command's working directory.")]
            chdir: String, long: "chdir", order: 26
        };

        /// Variables that extend or override the worker's environment. A reader who is neither the
        /// owner nor an admin gets each value as a zero byte followed by `(hidden)`.
        env: BTreeMap<String, String> = BTreeMap::new(),
        level: FLOOR, properties: [CommandsOnly, Neutral], read_by: "deserialize_variables",
        alias: "env_list", flag: {
            /// Set an environment variable. If you omit the value, it is taken from your
            /// environment. Repeatable. Only the job's worker, its owner and admins can read the
            /// value.
            #[schemars(description = "Environment variables: an object, or a list of \
                NAME=VALUE.")]
            #[schemars(with = "Option<Pairs>")]
            env: Vec<Variable>, long: "env", order: 27
        };

        /// Milliseconds between `SIGTERM` and `SIGKILL`, or `None` for the worker's default.
        kill_after_ms: Option<u64> = None,
        level: FLOOR, properties: [Neutral], check: limits::kill_after, flag: {
            /// Time between SIGTERM and SIGKILL, up to 1h [default: 5s].
            #[serde(alias = "kill_after")]
            kill_after: Pause, long: "kill-after", order: 30, in_ms: kill_after_ms
        };

        /// The exit codes that mean success. Empty means only 0.
        ok_codes: BTreeSet<u8> = BTreeSet::new(),
        level: FLOOR, properties: [Neutral], flag: {
            /// Exit codes that count as success, such as 0,1 for grep [default: 0].
            #[serde(alias = "ok_codes")]
            #[schemars(description = "Exit codes that count as success. The default is 0.")]
            #[schemars(with = "Option<OneOrMany<u8>>")]
            ok_codes: Vec<ExitCodes>, long: "ok-codes", order: 31
        };

        /// The exit codes that fail the job without a retry. The state machine applies them, so
        /// they work with any worker.
        final_codes: BTreeSet<u8> = BTreeSet::new(),
        level: FLOOR, properties: [Neutral], flag: {
            /// Exit codes that fail the job without a retry, such as 2,65.
            #[serde(alias = "final_codes")]
            #[schemars(description = "Exit codes that fail the job without a retry.")]
            #[schemars(with = "Option<OneOrMany<u8>>")]
            final_codes: Vec<ExitCodes>, long: "final-codes", order: 32
        };

        /// The command's standard input.
        #[cfg_attr(feature = "server", schemars(rename = "stdin_bytes", with = "u32"))]
        #[cfg_attr(feature = "server", schemars(description = "The size of the standard input."))]
        stdin: Option<Bytes> = None,
        level: FLOOR, properties: [CommandsOnly, Neutral],
        check: |input| limits::stdin(input.as_ref()?);

        /// How long an attempt may run without contact, or `None` for the cluster's default.
        #[cfg_attr(feature = "server", schemars(skip))]
        lease: Option<Lease> = None,
        level: FLOOR, properties: [AppliedByCluster, Neutral], check: |lease| (*lease)?.fault(),
        flag: {
            /// How long an attempt may run without contact with a leader, from 3s to 24h. If its
            /// host dies, the job waits this long to restart. With auto, the lease grows from 3s to
            /// 5m with the running time [default: see cluster limits].
            #[arg(value_parser = lease::parse)]
            #[schemars(description = "How long an attempt may run without contact with a leader: \
                3s to 24h, or `auto` to grow with the running time. The cluster has a default.")]
            #[schemars(with = "Option<LeaseText>")]
            lease: Lease, long: "lease", order: 12, in_ms: lease_ms
        };

        /// Fail the job wherever it would run again.
        at_most_once: bool = false,
        level: FLOOR, properties: [AppliedByCluster, Neutral], flag: {
            /// Never restart the job automatically. If its worker is lost or stopped, the job fails
            /// with "outcome unknown". Cannot be combined with --retries or --interruptions.
            #[serde(alias = "at_most_once")]
            #[schemars(description = "Fail the job instead of ever restarting it. Conflicts with \
                `retries` and `interruptions`.")]
            at_most_once: bool, long: "at-most-once", order: 13
        };

        /// How many of its worker's slots the job takes, or `None` for one.
        slots: Option<u32> = None,
        level: FLOOR, properties: [AppliedByCluster], check: limits::slots, flag: {
            /// Take this many of the worker's slots, for example one per core. A command sees
            /// RAFTQ_SLOTS [default: 1].
            #[schemars(description = "How many of its worker's slots the job takes. The default is \
                1.")]
            slots: u32, long: "slots", order: 15
        };

        /// The resources that the job needs from its worker.
        #[cfg_attr(feature = "server", schemars(with = "BTreeMap<String, u64>"))]
        need: Needs = Needs::NONE,
        level: FLOOR, properties: [AppliedByCluster], check: limits::need, flag: {
            /// Wait for this amount of a resource, such as gpu=1 or mem=24GiB (see node
            /// --resource). A command sees RAFTQ_RESOURCE_NAME, and is killed if it exceeds mem.
            /// Repeatable.
            #[serde(alias = "needs")]
            #[schemars(description = "The resources that the job needs: an object of amounts such \
                as 1 or \"24GiB\", or a list of NAME=AMOUNT.")]
            #[schemars(with = "Option<Amounts>")]
            need: Vec<NeedList>, long: "need", order: 16
        };

        /// The file that receives the command's stdout.
        stdout_path: Option<String> = None,
        level: FLOOR, properties: [CommandsOnly, Neutral],
        check: |path| limits::output_path("stdout", path.as_ref()?), flag: {
            /// Write the command's stdout to this file on its host, instead of storing it with the
            /// job. The path is relative to the command's directory, and may contain {id} and
            /// {attempt}. Each attempt overwrites the file.
            ///
            /// For a literal brace, write {{ or }}. Two jobs of one `raftq submit` cannot share a
            /// file.
            #[arg(value_name = "PATH")]
            #[serde(alias = "stdout_path")]
            stdout: String, long: "stdout", order: 28
        };

        /// The file that receives the command's stderr.
        stderr_path: Option<String> = None,
        level: FLOOR, properties: [CommandsOnly, Neutral],
        check: |path| limits::output_path("stderr", path.as_ref()?), flag: {
            /// Write the command's stderr to this file, which may be the same as for stdout.
            #[arg(value_name = "PATH")]
            #[serde(alias = "stderr_path")]
            stderr: String, long: "stderr", order: 29
        };

        /// Makes a batch's callback an array of this many elements.
        array_size: Option<u32> = None,
        level: FLOOR, properties: [AppliedByCluster];

        /// A hash of an array's elements, which is part of the array's identity.
        #[cfg_attr(feature = "server", schemars(skip))]
        array_digest: Option<u64> = None,
        level: FLOOR, properties: [AppliedByCluster, NotShown];

        /// Without `lease`, raises a shorter default to this length.
        #[cfg_attr(feature = "server", schemars(skip))]
        lease_min_ms: Option<u64> = None,
        level: FLOOR, properties: [AppliedByCluster, Neutral, NotIdentity, NotShown],
        check: |ms| Lease::Fixed((*ms)?).fault();

        /// At most this many of an array's elements run at once.
        array_limit: Option<u32> = None,
        level: FLOOR, properties: [AppliedByCluster, NotIdentity];

        /// Who submitted the command. The leader sets this, unless an admin has.
        #[cfg_attr(feature = "server", schemars(skip))]
        owner: Option<GroupName> = None,
        level: FLOOR,
        properties: [CommandsOnly, AppliedByCluster, NotIdentity, NotCopied, NotShown, NotInPackages],
        flag: {
            /// Submit the command in this person's name. Only for admins, after `raftq auth owners
            /// on`.
            owner: GroupName, long: "owner", order: 3
        };

        /// The owner is the admin who submitted the command, so no worker runs it as that account.
        #[cfg_attr(feature = "server", schemars(skip))]
        owner_is_admin: bool = false,
        level: FLOOR, properties: [CommandsOnly, AppliedByCluster, NotIdentity, NotShown];

        /// The job that has called this one, and may wait for it.
        #[cfg_attr(feature = "server", schemars(skip))]
        parent: Option<JobId> = None,
        level: FLOOR, properties: [AppliedByCluster, Neutral, NotShown];

        /// The only queues in which the job may call children for its submitter, or none for all.
        /// The leader sets this to the queues of a bound token.
        #[cfg_attr(feature = "server", schemars(skip))]
        submitter_queues: Vec<QueuePattern> = Vec::new(),
        level: CALLS, properties: [AppliedByCluster, Neutral, NotIdentity, NotShown],
        read_by: "list", check: |queues| limits::submitter_queues(queues);
    }
    and
    /// More variables, whose names are not in `env`. Set only inside the state machine.
    #[serde(skip)]
    shared_env: Option<Arc<SharedEnv>>, strict: #[serde(skip)];
}

/// Deserializes a setup, rejecting unknown keys.
fn deserialize_strict_setup<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Arc<Setup>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(transparent)]
    struct Known(#[serde(with = "KnownSetup")] Setup);
    Ok(Option::<Known>::deserialize(deserializer)?.and_then(|Known(setup)| setup.shared()))
}

//! The fields that most jobs do not need: options, timers and past attempts.

use std::collections::VecDeque;
use std::sync::{Arc, LazyLock};

use crate::jobs::dependencies::Members;
use crate::jobs::intake::Progress;
use crate::jobs::job::{AttemptView, PAST_MAX};
use crate::jobs::options::Options;
use crate::jobs::resources::{AttemptUsage, Usage};
use crate::queue::checkpoints::Checkpoints;
use crate::queue::constraints::Constraints;
use crate::queue::digest::{Content, Fold};
use crate::queue::kept_output::KeptOutput;
use crate::queue::signals::Signals;
use crate::types::{Fence, JobId, Millis, WorkerId};

/// The accounting overhead of one entry in the dependency index.
const EDGE_BYTES: u64 = 96;

pub const PAST_ERROR_BYTES_MAX: usize = 256;

/// The accounting overhead of `Extra`, excluding options and attempts.
const EXTRA_BYTES: u64 = 128;

const MEMBERS_BYTES: u64 = 64;

const CONSTRAINTS_BYTES: u64 = 112;

/// The accounting overhead of a progress report, excluding its note.
const PROGRESS_BYTES: u64 = 64;

/// The accounting overhead of a past attempt, excluding its error and summary.
const PAST_BYTES: u64 = 96;

const USAGE_BYTES: u64 = 64;

/// A job's rarely used fields. The struct is allocated only if a field is set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extra {
    /// `None` means the defaults.
    pub options: Option<Arc<Options>>,
    /// A pending job does not start before this log time, or wall time if it is the job's `at_ms`.
    pub held_ms: Option<Millis>,
    /// The job fails at this log time unless it has started.
    pub expires_ms: Option<Millis>,
    /// The number of attempts before the last manual retry or checkpoint. These attempts no longer
    /// count toward the retry limit.
    pub forgiven: u32,
    /// Up to [`PAST_MAX`] earlier attempts, oldest first.
    pub past: VecDeque<Past>,
    /// The number of attempts that requested a later retry, at most
    /// [`crate::jobs::options::RETRIES_MAX`]. These attempts do not count toward the retry limit.
    pub put_off: u32,
    /// The latest progress report, kept until the next attempt starts.
    pub progress: Option<Box<Progress>>,
    /// A bit for each job in `after` that this job is waiting for. If the job finishes while
    /// waiting, the bits remain set. A retry then still waits for unfinished prerequisites.
    pub waits: u64,
    /// The batch's counts, if this job is a callback.
    pub members: Option<Box<Members>>,
    /// Interruptions since the last manual retry.
    pub interrupted: u32,
    /// `None` means the default.
    pub constraints: Option<Box<Constraints>>,
    /// A finished job's large output, or a pending job's output from its last failed attempt.
    pub output: Option<Arc<KeptOutput>>,
    /// The unfinished job for which this finished job is retained past its retention limit.
    pub retained_for: Option<Box<JobId>>,
    /// What the latest attempts have used, by ascending fence.
    pub usage: Box<[AttemptUsage]>,
    /// Never empty.
    pub checkpoints: Option<Arc<Checkpoints>>,
    /// Never empty.
    pub signals: Option<Arc<Signals>>,
    /// Set if a batch member or a purged prerequisite has changed since the job last started.
    pub has_stale_inputs: bool,
    /// The options as submitted, if an update has made `options` differ from them.
    pub submitted: Option<Arc<Options>>,
}

/// An earlier attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Past {
    pub attempt: u32,
    /// `None` if the attempt never started.
    pub worker: Option<WorkerId>,
    /// 0 if the attempt never started.
    pub fence: Fence,
    pub started_ms: Millis,
    pub ended_ms: Millis,
    /// Whether the worker reported this result. Only a reported attempt can have duplicate reports.
    pub reported: bool,
    /// See [`crate::jobs::job::Verdict::exit_code`].
    pub exit_code: Option<i32>,
    /// At most [`PAST_ERROR_BYTES_MAX`].
    pub error: Box<str>,
    /// The line that says why the attempt failed, unless `error` starts with it. Set from
    /// [`crate::types::Level::ERROR_SUMMARIES`] on.
    pub summary: Option<Box<str>>,
}

impl Past {
    #[must_use]
    pub fn view(&self) -> AttemptView {
        AttemptView {
            attempt: self.attempt,
            worker: self.worker.clone(),
            fence: self.fence,
            started_ms: self.started_ms,
            ended_ms: self.ended_ms,
            exit_code: self.exit_code,
            error: self.error.to_string(),
        }
    }

    fn add_attempt_to_digest(&self, fold: &mut Fold) {
        fold.u64(u64::from(self.attempt))
            .bytes(self.worker.as_ref().map_or("", WorkerId::as_str).as_bytes())
            .fence(self.fence)
            .millis(self.started_ms)
            .millis(self.ended_ms)
            .u8(u8::from(self.reported))
            .u8(u8::from(self.exit_code.is_some()))
            .u64(u64::from(self.exit_code.unwrap_or_default().cast_unsigned()))
            .bytes(self.error.as_bytes());
        if let Some(summary) = &self.summary {
            fold.u8(b'y').bytes(summary.as_bytes());
        }
    }

    fn accounted_bytes(&self) -> u64 {
        PAST_BYTES + (self.error.len() + self.summary.as_deref().map_or(0, str::len)) as u64
    }
}

impl Extra {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the options that identify the job, unless they are the defaults.
    pub(in crate::queue) fn submitted_options(&self) -> Option<&Options> {
        match self.submitted.as_deref() {
            Some(submitted) => (submitted != Options::NONE).then_some(submitted),
            None => self.options.as_deref(),
        }
    }

    /// Returns whether the job waits for other jobs.
    #[must_use]
    pub fn is_tied_up(&self) -> bool {
        self.waits != 0 || self.members.as_ref().is_some_and(|members| !members.released)
    }

    /// Returns when to recheck a job that a stopping attempt blocks.
    pub(in crate::queue) fn blocked_until_ms(&self) -> Option<Millis> {
        self.constraints.as_ref()?.blocked_until_ms
    }

    /// See [`Constraints::awaits_key`].
    pub(in crate::queue) fn awaits_unique_key(&self) -> bool {
        self.constraints.as_ref().is_some_and(|it| it.awaits_key)
    }

    /// Records a finished attempt, evicting the oldest if necessary.
    pub fn remember(&mut self, past: Past) {
        if self.past.len() >= PAST_MAX {
            self.past.pop_front();
        }
        // Most jobs have at most one past attempt, and a deque would allocate four.
        if self.past.is_empty() {
            self.past.reserve_exact(1);
        }
        self.past.push_back(past);
    }

    /// Returns the size for the byte limits.
    #[must_use]
    pub fn weight(&self) -> u64 {
        let memory = |options: Option<&Options>| options.map_or(0, |it| it.memory() as u64);
        let options = memory(self.options.as_deref()) + memory(self.submitted.as_deref());
        let past: u64 = self.past.iter().map(Past::accounted_bytes).sum();
        let progress = self.progress.as_ref().map_or(0, |it| PROGRESS_BYTES + it.note.len() as u64);
        let members = self.members.as_ref().map_or(0, |_| MEMBERS_BYTES);
        let edges = u64::from(self.waits.count_ones()) * EDGE_BYTES;
        let constraints = self.constraints.as_ref().map_or(0, |_| CONSTRAINTS_BYTES);
        let output = self.output.as_ref().map_or(0, |output| output.accounted_bytes());
        let usage = self.usage.len() as u64 * USAGE_BYTES;
        let checkpoints = self.checkpoints.as_ref().map_or(0, |it| it.accounted_bytes());
        let signals = self.signals.as_ref().map_or(0, |it| it.accounted_bytes());
        let records = past + progress + output + usage + checkpoints + signals;
        EXTRA_BYTES + options + members + edges + constraints + records
    }

    /// Hashes the fields that the job's content hash does not cover.
    #[must_use]
    pub fn record(&self) -> Content {
        static EMPTY_HASH: LazyLock<Content> = LazyLock::new(|| Extra::default().hash());
        if self.has_only_identity_options() { *EMPTY_HASH } else { self.hash() }
    }

    /// Returns whether the only field is options without annotations, which is the usual case.
    fn has_only_identity_options(&self) -> bool {
        let Self {
            options,
            held_ms: None,
            expires_ms: None,
            forgiven: 0,
            past,
            put_off: 0,
            progress: None,
            waits: 0,
            members: None,
            interrupted: 0,
            constraints: None,
            output: None,
            retained_for: None,
            usage,
            checkpoints: None,
            signals: None,
            has_stale_inputs: false,
            submitted: None,
        } = self
        else {
            return false;
        };
        past.is_empty()
            && usage.is_empty()
            && !options.as_ref().is_some_and(|options| options.has_options_ignored_by_dedup())
    }

    fn hash(&self) -> Content {
        let Self {
            options,
            held_ms,
            expires_ms,
            forgiven,
            past,
            put_off,
            progress,
            waits,
            members,
            interrupted,
            constraints,
            output,
            retained_for,
            usage,
            checkpoints,
            signals,
            has_stale_inputs,
            submitted,
        } = self;
        let time = |at: &Option<Millis>| at.map_or(0, |at| at.0.saturating_add(1));
        let mut fold = Fold::new(b'x');
        fold.u64(time(held_ms))
            .u64(time(expires_ms))
            .u64(u64::from(*forgiven))
            .u64(u64::from(*put_off))
            .u8(u8::from(progress.is_some()))
            .u64(past.len() as u64);
        if let Some(progress) = progress {
            fold.u8(progress.percent).bytes(progress.note.as_bytes()).millis(progress.at_ms);
        }
        past.iter().for_each(|past| past.add_attempt_to_digest(&mut fold));
        if *waits != 0 {
            fold.u8(b'w').u64(*waits);
        }
        if let Some(members) = members {
            let Members { open, completed, failed, cancelled, closed, released } = **members;
            fold.u8(b'm').u64(open).u64(completed).u64(failed).u64(cancelled);
            fold.u8(u8::from(closed)).u8(u8::from(released));
        }
        if *interrupted != 0 {
            fold.u8(b'i').u64(u64::from(*interrupted));
        }
        if let Some(constraints) = constraints {
            constraints.add_to_digest(&mut fold);
        }
        if let Some(options) =
            options.as_ref().filter(|options| options.has_options_ignored_by_dedup())
        {
            hash_non_identity_options(options, &mut fold);
        }
        if let Some(output) = output {
            output.add_output_to_digest(&mut fold);
        }
        if let Some(reader) = retained_for {
            fold.u8(b'r').id(&reader.0);
        }
        for AttemptUsage { fence, usage } in usage {
            let Usage { cpu_ms, peak_memory_bytes, output_bytes } = *usage;
            fold.u8(b'u').fence(*fence);
            for value in [cpu_ms, peak_memory_bytes, output_bytes] {
                fold.u8(value.is_some().into()).u64(value.unwrap_or_default());
            }
        }
        if let Some(checkpoints) = checkpoints {
            fold.u8(b'k').id(&checkpoints.hash());
        }
        if let Some(signals) = signals {
            signals.add_to_digest(&mut fold);
        }
        if *has_stale_inputs {
            fold.u8(b'I');
        }
        if submitted.is_some() {
            hash_updatable_options(options.as_deref().unwrap_or(Options::NONE), &mut fold);
        }
        Content::of(&fold)
    }
}

/// Hashes the options that an update can change.
fn hash_updatable_options(options: &Options, fold: &mut Fold) {
    let size = options.slots_and_needs();
    fold.u8(b'S').u8(options.priority).u64(options.timeout_ms.unwrap_or_default());
    fold.bytes(options.tags.to_comma_separated().as_bytes());
    fold.u64(u64::from(size.slots())).bytes(size.needs.as_str().as_bytes());
}

/// Hashes the options that are not part of a job's identity.
pub(in crate::queue) fn hash_non_identity_options(options: &Options, fold: &mut Fold) {
    fold.u8(b'a').bytes(options.after.original_order()).u64(options.meta.as_map().len() as u64);
    for (name, value) in options.meta.iter() {
        fold.bytes(name.as_bytes()).bytes(value.as_bytes());
    }
    if let Some(cron) = &options.cron {
        fold.bytes(cron.name.as_str().as_bytes()).millis(cron.slot_ms);
        fold.id(&cron.failed_job.unwrap_or_default().0);
    }
    if let Some(lease_ms) = options.lease_min_ms() {
        fold.u8(b'l').u64(lease_ms);
    }
    if let Some(limit) = options.array_limit() {
        fold.u8(b'%').u64(limit.into());
    }
    for pattern in options.submitter_queues() {
        fold.u8(b'q').bytes(pattern.as_str().as_bytes());
    }
    if let Some(owner) = options.owner() {
        fold.u8(b'o')
            .bytes(owner.as_str().as_bytes())
            .u8(options.owner_unix_account().is_some().into());
    }
}

/// Returns the extra weight of a new job's options.
#[must_use]
pub fn options_weight(options: Option<&Options>) -> u64 {
    options.map_or(0, |options| {
        let edges = options.after.as_slice().len() as u64 * EDGE_BYTES;
        let members = if options.hold { MEMBERS_BYTES } else { 0 };
        EXTRA_BYTES + options.memory() as u64 + edges + members
    })
}

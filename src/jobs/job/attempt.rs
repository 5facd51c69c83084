//! An attempt as its worker gets it, and its encoding (`wire-spec.md` §12, `RESERVE`).

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::jobs::cron_origin::CronOrigin;
use crate::jobs::job::{Body, is_zero};
use crate::jobs::metadata::Metadata;
use crate::jobs::options::{Options, Setup};
use crate::jobs::resources::Resources;
use crate::types::{Fence, GroupName, JobId, QueueName};

/// One attempt of a job, with all that its worker needs to run it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "AttemptBody", into = "AttemptBody")]
pub struct Attempt {
    pub id: JobId,
    pub queue: QueueName,
    /// The attempt's number, starting at 1.
    pub attempt: u32,
    /// The fencing token that every report on this attempt must carry.
    pub fence: Fence,
    /// After this time, the worker stops the attempt and reports a failure.
    pub timeout_ms: Option<u64>,
    /// `None` means the default setup. It has none of the options that the cluster applies.
    pub setup: Option<Arc<Setup>>,
    /// Set if this job is a command and the cluster's default is a clean environment.
    pub clean: bool,
    pub details: JobDetails,
    pub body: Body,
}

/// A directory that cannot exist. A worker quotes it in the attempt's error.
const WORKER_TOO_OLD: &str = "/dev/null/(upgrade this worker: the job needs level 9)";

/// Returns the keys `setup` and `full_setup`. A worker below level 9 would run a command without
/// the options that it does not know, so it sees only a setup that cannot start.
fn legacy_and_full_setup(setup: Option<Arc<Setup>>) -> (Option<Arc<Setup>>, Option<Arc<Setup>>) {
    if setup.as_ref().is_some_and(|setup| setup.needs_level_9_worker()) {
        return (Setup { chdir: Some(WORKER_TOO_OLD.into()), ..Setup::default() }.shared(), setup);
    }
    (setup, None)
}

/// Declares [`JobDetails`] and [`AttemptBody`] from one row per detail: its name, type and default,
/// and the function that recognizes the default, which is not encoded.
macro_rules! details {
    ($($(#[$doc:meta])* $name:ident: $type:ty = $none:expr, $is_none:literal;)*) => {
        /// What a worker is told about a job, apart from how to run its command.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct JobDetails {
            $($(#[$doc])* pub $name: $type,)*
        }

        impl JobDetails {
            pub const NONE: Self = Self { $($name: $none,)* };
        }

        /// The encoded form of an [`Attempt`], in which each detail is a key of its own.
        #[derive(Serialize, Deserialize)]
        struct AttemptBody {
            id: JobId,
            queue: QueueName,
            attempt: u32,
            fence: Fence,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            timeout_ms: Option<u64>,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            setup: Option<Arc<Setup>>,
            /// Replaces `setup`: see [`legacy_and_full_setup`].
            #[serde(default, skip_serializing_if = "Option::is_none")]
            full_setup: Option<Arc<Setup>>,
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            clean: bool,
            $(#[serde(default, skip_serializing_if = $is_none)] $name: $type,)*
            body: Body,
        }

        impl From<Attempt> for AttemptBody {
            fn from(whole: Attempt) -> Self {
                let Attempt { id, queue, attempt, fence, timeout_ms, setup, clean, details, body } =
                    whole;
                let JobDetails { $($name,)* } = details;
                let (setup, full_setup) = legacy_and_full_setup(setup);
                Self {
                    id, queue, attempt, fence, timeout_ms, setup, full_setup, clean, $($name,)* body
                }
            }
        }

        impl From<AttemptBody> for Attempt {
            fn from(encoded: AttemptBody) -> Self {
                let AttemptBody {
                    id, queue, attempt, fence, timeout_ms, setup, full_setup, clean, $($name,)* body
                } = encoded;
                let setup = full_setup.or(setup);
                let details = JobDetails { $($name,)* };
                Self { id, queue, attempt, fence, timeout_ms, setup, clean, details, body }
            }
        }
    };
}

details! {
    /// The job's group.
    group: Option<GroupName> = None, "Option::is_none";
    /// The job's `retries` option.
    retries: u32 = 0, "is_zero";
    /// How many retries remain if this attempt fails.
    retries_left: u32 = 0, "is_zero";
    /// The job's metadata.
    meta: Metadata = Metadata::NONE, "Metadata::is_empty";
    /// The job's `keep_output` option.
    keep_output: Option<u32> = None, "Option::is_none";
    /// The cron that submitted the job.
    cron: Option<Arc<CronOrigin>> = None, "Option::is_none";
    /// The attempt's lease at its start, if that is longer than 3 s.
    lease_ms: Option<u64> = None, "Option::is_none";
    /// The job's `at_most_once` option.
    at_most_once: bool = false, "std::ops::Not::not";
    /// The job has the `interruptions` option, so a stopping worker should not release it early.
    has_interruption_limit: bool = false, "std::ops::Not::not";
    /// The job's `slots` option.
    slots: Option<u32> = None, "Option::is_none";
    /// The resources that the attempt has received.
    resources: Resources = Resources::NONE, "Resources::is_empty";
    /// The job has steps, cursors or waits. Otherwise its worker need not read them.
    has_checkpoints: bool = false, "std::ops::Not::not";
    /// The job has retries, and the cluster accepts a delay that uses one of them.
    counts_delays: bool = false, "std::ops::Not::not";
    /// The job is a task, and the cluster accepts `progress` and `step_failed` in its report.
    extended_reports: bool = false, "std::ops::Not::not";
    /// The job is a child, and the cluster accepts `undisturbed` in its report.
    is_child: bool = false, "std::ops::Not::not";
    /// The worker had no free slot, and must return the job unless one becomes free within 50 ms.
    ahead: bool = false, "std::ops::Not::not";
    /// The account in which a worker with `--run-as-owner` runs the command.
    run_as_owner: Option<GroupName> = None, "Option::is_none";
}

impl JobDetails {
    /// Returns whether a stopping worker may release the job between steps without failing it.
    pub(crate) fn can_release_between_steps(&self) -> bool {
        !self.at_most_once && !self.has_interruption_limit
    }

    /// Returns the details that follow from a job's options. `attempts_used` includes this attempt.
    pub(crate) fn from_options(options: &Options, attempts_used: u32) -> Self {
        Self {
            group: options.group.clone(),
            retries: options.retries,
            retries_left: options.retries.saturating_sub(attempts_used.saturating_sub(1)),
            meta: options.meta.clone(),
            keep_output: options.keep_output,
            cron: options.cron.clone(),
            lease_ms: None,
            at_most_once: options.is_at_most_once(),
            has_interruption_limit: options.interruptions.is_some(),
            slots: options.setup.as_ref().and_then(|setup| setup.slots),
            resources: Resources::NONE,
            has_checkpoints: false,
            counts_delays: false,
            extended_reports: false,
            is_child: false,
            ahead: false,
            run_as_owner: options.owner_unix_account().cloned(),
        }
    }
}

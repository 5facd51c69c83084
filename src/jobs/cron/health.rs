//! How a cron's jobs end, and whether the cron has stalled.

use serde::{Deserialize, Serialize};

use crate::jobs::status::Status;
use crate::types::{JobId, Millis};

/// The queue of a failure command that the rules of its cron's queue could block.
#[cfg(feature = "server")]
pub(crate) const ON_FAILURE_QUEUE: &str = "raftq.on-failure";

/// The state behind a cron's alerts. It is recorded from level 8 on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CronHealth {
    pub(crate) last_success_ms: Option<Millis>,
    /// Missed and refused slots since a job was last submitted or finished.
    pub(crate) lost_in_a_row: u64,
    /// The first slot since a job last finished.
    pub(crate) awaited: Option<AwaitedRun>,
    /// How the failure command last completed or failed.
    pub(crate) failure_command: Option<CronOutcome>,
    /// A job of the failure command. It is replaced only once it is no longer pending, so its age
    /// shows whether such jobs start at all.
    pub(crate) watched_command: Option<JobId>,
    /// How long the last successful job took, from its submit.
    pub(crate) usual_ms: u64,
    /// When the watched command was submitted, if it is pending. Only a view has this field set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) command_pending_ms: Option<Millis>,
}

/// A slot after which none of the cron's jobs has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AwaitedRun {
    /// The slot's job, or the job that held its unique key. If the slot was refused for another
    /// reason, no job has this id.
    pub(crate) job: JobId,
    /// When the slot fired.
    pub(crate) since_ms: Millis,
    pub(crate) is_stalled: bool,
}

impl CronHealth {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the failure command's last outcome, if it failed.
    pub(crate) fn on_failure_command_outcome_if_failed(&self) -> Option<CronOutcome> {
        self.failure_command.filter(|it| it.status == Status::Failed)
    }
}

/// How the most recently finished job of a cron ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CronOutcome {
    /// The job, which may have been purged since.
    pub job: JobId,
    /// The job's final status.
    pub status: Status,
    /// When the job finished.
    pub finished_ms: Millis,
    /// The number of the cron's jobs that have failed since one last completed.
    pub failures: u64,
    /// The command's exit code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
}

impl CronOutcome {
    /// Describes the outcome, such as `failed with exit code 1 (3 in a row)`.
    pub(crate) fn describe(&self) -> String {
        let mut text = self.status.as_str().to_owned();
        if self.status == Status::Failed {
            text.extend(self.exit_code.map(|code| format!(" with exit code {code}")));
            text.extend((self.failures > 1).then(|| format!(" ({} in a row)", self.failures)));
        }
        text
    }
}

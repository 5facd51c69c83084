//! The change feed's events and positions.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::jobs::groups::{ExceptionChange, GroupRuleChange};
use crate::jobs::intake::Intake;
use crate::jobs::queue_rules::QueueChange;
use crate::types::{CronName, Fence, GroupName, Index, JobId, Millis, QueueName, WorkerId};

/// Maximum length of the error in a change. The job keeps the full text.
pub const CHANGE_ERROR_BYTES_MAX: usize = 256;

/// A position in the change feed. The position follows the first `n` changes of the log entry at
/// `index`. If `n` is 0, the position is at the start of that entry.
///
/// Positions are the same on every node, so a watcher can resume on another node.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Position {
    /// The log entry.
    pub index: Index,
    /// How many of the entry's changes precede this position.
    #[serde(default)]
    pub n: u32,
}

impl Position {
    /// Returns the position before an entry's changes.
    #[must_use]
    pub fn before(index: Index) -> Self {
        Self { index, n: 0 }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.index, self.n)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected INDEX.N, such as 1042.3, or only INDEX to start at the beginning of that entry")]
pub struct NoPosition;

impl FromStr for Position {
    type Err = NoPosition;

    fn from_str(text: &str) -> Result<Self, NoPosition> {
        let (index, n) = text.split_once('.').unwrap_or((text, "0"));
        let is_plain = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
        if !is_plain(index) || !is_plain(n) {
            return Err(NoPosition);
        }
        let index = index.parse().map_err(|_too_large| NoPosition)?;
        Ok(Self { index: Index(index), n: n.parse().map_err(|_too_large| NoPosition)? })
    }
}

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum What {
    /// A job was submitted. If `held_ms` is set, the job is delayed until that time.
    Submitted,
    /// A job became ready: its start time arrived, or its prerequisites finished.
    Due,
    /// A job was assigned to a worker.
    Assigned,
    /// A worker released a job, which was requeued without losing an attempt.
    Released,
    /// An attempt failed, and the job will be retried. If `held_ms` is set, the retry is delayed
    /// until that time.
    Retrying,
    /// A job succeeded.
    Completed,
    /// A job failed permanently.
    Failed,
    /// A job was cancelled.
    Cancelled,
    /// A failed or cancelled job was retried with a fresh set of attempts.
    Revived,
    /// A finished job was purged.
    Forgotten,
    /// A queue's rules changed.
    QueueChanged,
    /// A worker, or a new incarnation of one, registered.
    WorkerRegistered,
    /// A worker left voluntarily.
    WorkerLeft,
    /// A worker was declared lost.
    WorkerLost,
    /// A worker's intake mode changed.
    WorkerChanged,
    /// A running job reported progress.
    Progress,
    /// A cron was added.
    CronAdded,
    /// A cron was paused.
    CronPaused,
    /// A cron was resumed.
    CronResumed,
    /// A cron was removed.
    CronRemoved,
    /// A cron fired or was triggered. If the cron submitted no job, `error` gives the reason.
    CronFired,
    /// A token was added or revoked, or the token requirement changed.
    KeysChanged,
    /// A kind that was added in a newer version.
    #[serde(other)]
    Unknown,
}

impl What {
    /// All known kinds.
    pub const ALL: [Self; 22] = [
        Self::Submitted,
        Self::Due,
        Self::Assigned,
        Self::Released,
        Self::Retrying,
        Self::Completed,
        Self::Failed,
        Self::Cancelled,
        Self::Revived,
        Self::Forgotten,
        Self::QueueChanged,
        Self::WorkerRegistered,
        Self::WorkerLeft,
        Self::WorkerLost,
        Self::WorkerChanged,
        Self::Progress,
        Self::CronAdded,
        Self::CronPaused,
        Self::CronResumed,
        Self::CronRemoved,
        Self::CronFired,
        Self::KeysChanged,
    ];

    /// Returns the name shown to users.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Submitted => "submitted",
            Self::Due => "due",
            Self::Assigned => "assigned",
            Self::Released => "released",
            Self::Retrying => "retrying",
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Revived => "revived",
            Self::Forgotten => "forgotten",
            Self::QueueChanged => "queue_changed",
            Self::WorkerRegistered => "worker_registered",
            Self::WorkerLeft => "worker_left",
            Self::WorkerLost => "worker_lost",
            Self::WorkerChanged => "worker_changed",
            Self::Progress => "progress",
            Self::CronAdded => "cron_added",
            Self::CronPaused => "cron_paused",
            Self::CronResumed => "cron_resumed",
            Self::CronRemoved => "cron_removed",
            Self::CronFired => "cron_fired",
            Self::KeysChanged => "keys_changed",
            Self::Unknown => "unknown",
        }
    }
}

/// One change. A field is `None` if it does not apply to this kind of change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// What happened.
    pub what: What,
    /// The affected job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
    /// The affected queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<QueueName>,
    /// The attempt number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
    /// The priority of a submitted job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// The worker involved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<WorkerId>,
    /// The fencing token of the attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
    /// See [`crate::jobs::job::Verdict::exit_code`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// The error, truncated to [`CHANGE_ERROR_BYTES_MAX`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Box<str>>,
    /// The time until which the job is delayed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_ms: Option<Millis>,
    /// The change to a queue's rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<Box<QueueChange>>,
    /// The change to a queue's rules for groups. It is not a kind of `rule`, which released clients
    /// could not decode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group_rule: Option<Box<GroupRule>>,
    /// A worker's new intake mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub intake: Option<Intake>,
    /// The progress that a job reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Box<Said>>,
    /// The affected cron.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cron: Option<Box<OfCron>>,
    /// The user who made the change, if the log records one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<Arc<str>>,
}

/// A new rule for groups, in a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupRule {
    /// The rule for each group of the queue.
    All(GroupRuleChange),
    /// The exception for one group.
    One {
        /// The group's name.
        group: GroupName,
        /// Its new rule.
        change: ExceptionChange,
    },
}

/// The progress report in a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Said {
    /// Progress from 0 to [`crate::jobs::intake::PERCENT_MAX`].
    pub percent: u8,
    /// Free text of at most [`crate::jobs::intake::NOTE_BYTES_MAX`] bytes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
}

/// The cron details in a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfCron {
    /// The cron's name.
    pub name: CronName,
    /// The slot that fired, or `None` for a manual trigger.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot_ms: Option<Millis>,
    /// The cron's next slot. `None` if the cron is paused or will never fire again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_ms: Option<Millis>,
}

impl Change {
    /// Creates a change with no details.
    #[must_use]
    pub fn new(what: What) -> Self {
        Self {
            what,
            job: None,
            queue: None,
            attempt: None,
            priority: None,
            worker: None,
            fence: None,
            exit_code: None,
            error: None,
            held_ms: None,
            rule: None,
            group_rule: None,
            intake: None,
            progress: None,
            cron: None,
            by: None,
        }
    }

    /// Returns the approximate size in memory, in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        let Self { error, rule, group_rule, progress, cron, by, .. } = self;
        size_of::<Self>()
            + error.as_ref().map_or(0, |error| error.len())
            + rule.as_ref().map_or(0, |_| size_of::<QueueChange>())
            + group_rule.as_ref().map_or(0, |_| size_of::<GroupRule>())
            + progress.as_ref().map_or(0, |report| size_of::<Said>() + report.note.len())
            + cron.as_ref().map_or(0, |cron| size_of::<OfCron>() + cron.name.as_str().len())
            + by.as_ref().map_or(0, |by| by.len())
    }
}

/// A change with its position and time, as a watcher receives it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The position just after this change. Resume from this position to get the next change.
    pub position: Position,
    /// The log time of the change.
    pub now_ms: Millis,
    /// The change.
    pub change: Change,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_round_trip_through_text() {
        for (text, index, n) in [("7", 7, 0), ("7.0", 7, 0), ("1042.3", 1042, 3)] {
            assert_eq!(text.parse(), Ok(Position { index: Index(index), n }));
        }
        assert_eq!(Position { index: Index(7), n: 2 }.to_string(), "7.2");
        for wrong in ["", ".", "7.", ".7", "+7", "7.-1", "7.1.2", "x", "7.99999999999"] {
            assert_eq!(wrong.parse::<Position>(), Err(NoPosition), "{wrong}");
        }
    }

    #[test]
    fn change_kind_names_match_their_serialized_form() {
        for what in What::ALL {
            let told = serde_json::to_string(&what).unwrap();
            assert_eq!(told, format!("\"{}\"", what.as_str()));
        }
    }

    #[test]
    fn change_struct_fits_in_168_bytes() {
        // A node keeps the changes that have no packed form in this one.
        assert!(size_of::<Change>() <= 168, "{}", size_of::<Change>());
    }
}

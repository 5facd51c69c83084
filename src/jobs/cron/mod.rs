//! Cron definitions, changes and views. A *slot* is one scheduled firing time.

pub(crate) mod health;

use std::str::FromStr;
use std::sync::Arc;

use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

use crate::jobs::cron::health::CronHealth;
use crate::jobs::cron_spec::{SPEC_BYTES_MAX, Spec};
use crate::jobs::job::Body;
use crate::jobs::options::{Options, deserialize_strict_options};
use crate::jobs::status::Status;
use crate::types::{CronName, JobId, Millis, QueueName};

pub use crate::jobs::cron::health::CronOutcome;
pub use crate::jobs::cron_origin::CronOrigin;
pub use crate::jobs::options::ON_FAILURE_BYTES_MAX;

pub const CRONS_MAX: usize = 10_000;

/// Maximum length of a time zone name.
pub const ZONE_BYTES_MAX: usize = 64;

/// A slot counts as missed once it is this late.
pub const ON_TIME_MS: u64 = 60_000;

/// Maximum number of consecutive missed slots to catch up on. Later missed slots are skipped.
pub const MADE_UP_MAX: u32 = 1000;

/// The leader counts at most this many skipped slots in a row. The leader must compute each slot to
/// count it.
pub const LEFT_OUT_MAX: u32 = 1000;

/// Maximum length of a cron's `last_error`.
pub const CRON_ERROR_BYTES_MAX: usize = 256;

/// What to do with missed slots. A slot is missed if the cluster has no leader for a minute or
/// more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Missed {
    /// Skip them.
    Skip,
    /// Submit a job for the latest missed slot.
    #[default]
    Once,
    /// Submit a job for each of the first [`MADE_UP_MAX`] missed slots.
    All,
}

impl Missed {
    /// All policies.
    pub const ALL: [Self; 3] = [Self::Skip, Self::Once, Self::All];

    /// Returns the name that users write.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Skip => "skip",
            Self::Once => "once",
            Self::All => "all",
        }
    }
}

impl FromStr for Missed {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL
            .into_iter()
            .find(|missed| missed.as_str() == text)
            .ok_or("expected skip, once or all")
    }
}

/// Whether a request to add a cron has chosen its [`Missed`] policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissedChoice {
    Given,
    /// The default applies, unless a stored cron of that name has [`Missed::Skip`]. A deploy must
    /// not make such a cron start late.
    Omitted,
}

impl MissedChoice {
    pub(crate) fn of(missed: Option<Missed>) -> Self {
        if missed.is_some() { Self::Given } else { Self::Omitted }
    }
}

/// A cron's fixed accounting overhead; see [`Options::memory`].
const CRON_BYTES: usize = 128;

/// A cron's schedule and job template.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewCron {
    /// Unique in the cluster.
    pub name: CronName,
    /// The schedule; see [`Spec`].
    pub spec: String,
    /// The schedule's time zone, such as `Europe/Berlin`.
    #[serde(default = "default_time_zone")]
    pub tz: String,
    #[serde(default)]
    pub missed: Missed,
    #[serde(default)]
    pub queue: QueueName,
    pub body: Body,
    /// Must stay last, because `None` is not serialized.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "deserialize_strict_options"
    )]
    pub options: Option<Arc<Options>>,
}

/// The default time zone.
pub const UTC: &str = "UTC";

pub(super) fn default_time_zone() -> String {
    UTC.into()
}

impl NewCron {
    /// Returns an error message if the cron is invalid. Only the leader checks that the zone
    /// exists.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        if self.spec.len() > SPEC_BYTES_MAX {
            return Some(format!(
                "the schedule has {} bytes; at most {SPEC_BYTES_MAX} are allowed",
                self.spec.len()
            ));
        }
        if let Err(error) = Spec::parse(&self.spec) {
            return Some(error.to_string());
        }
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/_+-".contains(&byte);
        if self.tz.is_empty() || self.tz.len() > ZONE_BYTES_MAX || !self.tz.bytes().all(is_plain) {
            return Some("invalid time zone: use a name such as Europe/Berlin or UTC".into());
        }
        let options = self.options.as_deref().unwrap_or(Options::NONE);
        if options.owner().is_some() {
            return Some("a cron cannot have an owner: omit the option".into());
        }
        if options.at_ms.is_some() {
            return Some("a cron job cannot have a start time: use a delay instead".into());
        }
        if options.replace {
            return Some("a cron job cannot replace other jobs: omit `replace`".into());
        }
        if options.parent().is_some() {
            return Some("a cron job cannot have a parent: omit the `parent` option".into());
        }
        if options.is_tied() {
            return Some(
                "a cron job cannot depend on other jobs: omit the `after`, `batch` and `hold` \
                 options"
                    .into(),
            );
        }
        self.body
            .fault()
            .or_else(|| options.fault())
            .or_else(|| options.reserved_cron_option_error())
            .or_else(|| self.body.misfit(options))
    }

    /// Returns the approximate size in memory, in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        let options = self.options.as_ref().map_or(0, |options| options.memory());
        CRON_BYTES + self.spec.len() + self.tz.len() + self.body.memory() + options
    }
}

/// How a cron is added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Placing {
    /// Replace a cron of the same name, keeping its pause state and counters.
    pub replace: bool,
    /// The file that the cron was imported from. If this field is `None`, a replaced cron keeps its
    /// previous source.
    pub source: Option<CronName>,
}

impl Placing {
    /// Returns whether this is the default, which is not serialized.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        *self == Self::default()
    }
}

/// Slots that produced no job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct LostSlots {
    /// Missed slots that `skipped` does not count. Each sequence of consecutive missed slots adds
    /// at most [`LEFT_OUT_MAX`].
    pub left_out: u64,
    /// The first slot in the latest sequence of missed slots.
    pub last_missed_ms: Option<Millis>,
    /// Slots whose job was rejected.
    pub refused: u64,
    /// The latest slot whose job was rejected.
    pub last_refused_ms: Option<Millis>,
    /// See [`CronView::last_outcome`]. It is kept here because a new field in `CronView` would
    /// break existing struct literals.
    pub last_outcome: Option<CronOutcome>,
    /// Read it through the methods of [`CronView`]. It is kept here for the same reason.
    pub health: CronHealth,
}

/// Snapshots store the fields by position, so only unset fields at the end may be omitted. Earlier
/// releases need that omission.
impl Serialize for LostSlots {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let has_health = !self.health.is_empty();
        let has_outcome = has_health || self.last_outcome.is_some();
        let count = 4 + usize::from(has_outcome) + usize::from(has_health);
        let mut fields = serializer.serialize_struct("LostSlots", count)?;
        fields.serialize_field("left_out", &self.left_out)?;
        fields.serialize_field("last_missed_ms", &self.last_missed_ms)?;
        fields.serialize_field("refused", &self.refused)?;
        fields.serialize_field("last_refused_ms", &self.last_refused_ms)?;
        if has_outcome {
            fields.serialize_field("last_outcome", &self.last_outcome)?;
        }
        if has_health {
            fields.serialize_field("health", &self.health)?;
        }
        fields.end()
    }
}

impl LostSlots {
    /// Below level 8, a success is known only while it is the last outcome.
    pub(crate) fn last_success_ms(&self) -> Option<Millis> {
        let completed = self.last_outcome.filter(|it| it.status == Status::Completed);
        completed.map(|it| it.finished_ms).or(self.health.last_success_ms)
    }

    /// Returns whether this is the default, which is not serialized.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CronChange {
    Pause,
    /// Continues with the next slot. Slots during the pause do not count as missed.
    Resume,
    /// Removes the cron, but not its jobs.
    Remove,
    /// Submits an extra job now. Repeating the trigger with the same id submits no second job.
    Trigger(JobId),
}

impl CronView {
    /// Returns how the cron's most recently finished job ended.
    #[must_use]
    pub fn last_outcome(&self) -> Option<CronOutcome> {
        self.lost.last_outcome
    }

    /// Returns when a job of the cron last completed.
    #[must_use]
    pub fn last_success_ms(&self) -> Option<Millis> {
        self.lost.last_success_ms()
    }

    /// Returns since when no job has finished, if the cron has stalled: its job hangs or cannot
    /// start, or its slots are refused. A paused cron is not stalled.
    #[must_use]
    pub fn stalled_since_ms(&self) -> Option<Millis> {
        let awaited = self.lost.health.awaited?;
        (awaited.is_stalled && self.paused_ms.is_none()).then_some(awaited.since_ms)
    }

    /// Returns how the cron's `on_failure` command last ended.
    #[must_use]
    pub fn on_failure_outcome(&self) -> Option<CronOutcome> {
        self.lost.health.failure_command
    }

    /// Returns since when the `on_failure` command has been waiting to start, and its job.
    pub(crate) fn pending_on_failure_job(&self) -> Option<(Millis, JobId)> {
        self.lost.health.command_pending_ms.zip(self.lost.health.watched_command)
    }

    /// Returns the number of skipped slots. A result of [`LEFT_OUT_MAX`] or more is a lower bound.
    #[must_use]
    pub fn missed_count(&self) -> u64 {
        self.skipped.saturating_add(self.lost.left_out)
    }

    /// Describes the missed and rejected slots, if any. `time` formats a slot.
    pub fn losses(&self, time: impl Fn(Millis) -> String) -> Vec<String> {
        let more = if self.lost.left_out >= LEFT_OUT_MAX.into() { " or more" } else { "" };
        let last = |words: &str, at: Option<Millis>| {
            at.map(|at| format!(", {words} {}", time(at))).unwrap_or_default()
        };
        let (missed, refused) = (self.missed_count(), self.lost.refused);
        let gap = if self.lost.left_out == 0 { "last" } else { "last gap from" };
        let missed = (missed > 0)
            .then(|| format!("missed {missed}{more}{}", last(gap, self.lost.last_missed_ms)));
        let refused = (refused > 0)
            .then(|| format!("refused {refused}{}", last("last", self.lost.last_refused_ms)));
        missed.into_iter().chain(refused).collect()
    }

    /// Returns a short status note, or `-` if there is nothing to report.
    pub fn note(&self, time: impl Fn(Millis) -> String) -> String {
        let stall = self.stalled_since_ms().map(|at| format!("stalled since {}", time(at)));
        let pending = self.pending_on_failure_job().map(|(at, _)| time(at));
        let mut notes: Vec<String> = stall.into_iter().chain(self.losses(time)).collect();
        notes.extend(match (self.paused_ms, self.next_ms) {
            (Some(_), _) => Some("paused".into()),
            (None, None) => Some("never fires again".into()),
            (None, Some(_)) => self.last_error.clone(),
        });
        notes.extend(self.last_outcome().map(|it| format!("last job {}", it.describe())));
        let command = self.lost.health.on_failure_command_outcome_if_failed();
        notes.extend(command.map(|it| format!("on-failure command {}", it.describe())));
        notes.extend(pending.map(|at| format!("on-failure command pending since {at}")));
        if notes.is_empty() { "-".into() } else { notes.join("; ") }
    }
}

/// A cron's definition and state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CronView {
    /// The cron's name.
    pub name: CronName,
    /// The schedule, as it was given.
    pub spec: String,
    /// The schedule's time zone.
    pub tz: String,
    /// The policy for missed slots.
    pub missed: Missed,
    /// The queue that receives the cron's jobs.
    pub queue: QueueName,
    /// The log time at which the cron was added.
    pub created_ms: Millis,
    /// When the cron was paused, or `None` if it is not paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_ms: Option<Millis>,
    /// The next slot, or `None` if the cron is paused or will never fire again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_ms: Option<Millis>,
    /// The most recent slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_slot_ms: Option<Millis>,
    /// The last job that it submitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_job: Option<JobId>,
    /// The error message, if the job of the last slot was rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
    /// The number of jobs submitted on schedule.
    pub fired: u64,
    /// How many times the cron skipped missed slots. Consecutive slots count once.
    pub skipped: u64,
    /// Details of the slots that produced no job.
    #[serde(default, skip_serializing_if = "LostSlots::is_empty")]
    pub lost: LostSlots,
    /// The file from which the cron was imported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<CronName>,
    /// The options of its jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub options: Option<Arc<Options>>,
    /// The body of its jobs. Omitted from lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<Body>,
}

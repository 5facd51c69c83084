//! A cron as its users see it: a job that is submitted again and again, and what is told of it.

use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::jobs::cron_spec::{SPEC_BYTES_MAX, Spec};
use crate::jobs::job::Body;
use crate::jobs::options::{Options, known};
use crate::types::{CronName, JobId, Level, Millis, QueueName};

/// Crons of a cluster, at most; one more is refused.
pub const CRONS_MAX: usize = 10_000;

/// The bytes of a time zone's name, at most.
pub const ZONE_BYTES_MAX: usize = 64;

/// A slot is on time for this long, in milliseconds; after that it was missed.
pub const ON_TIME_MS: u64 = 60_000;

/// Missed slots that are made up for in one go, at most; those after them are left out.
pub const MADE_UP_MAX: u32 = 1000;

/// Slots of one gap that are counted as left out, at most: the leader has to work out each of them.
pub const LEFT_OUT_MAX: u32 = 1000;

/// The bytes kept of why a slot came to no job, at most.
pub const CRON_ERROR_BYTES_MAX: usize = 256;

/// What becomes of slots that were missed: nobody led for a minute or more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Missed {
    /// They are left out.
    #[default]
    Skip,
    /// One job stands for all of them.
    Once,
    /// Each becomes a job, the first [`MADE_UP_MAX`] of them.
    All,
}

impl Missed {
    /// Every one of them.
    pub const ALL: [Self; 3] = [Self::Skip, Self::Once, Self::All];

    /// Returns the word for it, as users write it.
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
        Self::ALL.into_iter().find(|missed| missed.as_str() == text).ok_or("skip, once or all")
    }
}

/// What a cron counts beside its texts, its body and its options; see [`Options::memory`].
const CRON_BYTES: usize = 128;

/// A cron to add: when, and which job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewCron {
    /// Its name; there is one cron of a name.
    pub name: CronName,
    /// When: see [`Spec`].
    pub spec: String,
    /// The time zone whose clock it goes by, such as `Europe/Berlin`.
    #[serde(default = "utc")]
    pub tz: String,
    /// What becomes of slots that were missed.
    #[serde(default)]
    pub missed: Missed,
    /// The queue of its jobs.
    #[serde(default)]
    pub queue: QueueName,
    /// What its jobs are.
    pub body: Body,
    /// What its jobs ask for beside being run; `None`: nothing. Left out where it is none, so it stays the last field.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "known")]
    pub options: Option<Arc<Options>>,
}

/// The zone of a cron that names none.
pub const UTC: &str = "UTC";

fn utc() -> String {
    UTC.into()
}

impl NewCron {
    /// Says why this is no cron, in words for the one who added it. Whether the zone is known is not looked at: its
    /// name is a matter of the node that leads.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        if self.spec.len() > SPEC_BYTES_MAX {
            return Some(format!("a spec of {} bytes; at most {SPEC_BYTES_MAX}", self.spec.len()));
        }
        if let Err(error) = Spec::parse(&self.spec) {
            return Some(error.to_string());
        }
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/_+-".contains(&byte);
        if self.tz.is_empty() || self.tz.len() > ZONE_BYTES_MAX || !self.tz.bytes().all(is_plain) {
            return Some("a time zone has a name such as Europe/Berlin or UTC".into());
        }
        let options = self.options.as_deref().unwrap_or(Options::NONE);
        if options.at_ms.is_some() {
            return Some("the jobs of a cron begin at its slots: name a delay, not a time".into());
        }
        if options.replace {
            return Some("the jobs of a cron replace no others: leave `replace` out".into());
        }
        if options.is_tied() {
            return Some(
                "the jobs of a cron are tied to no others: no after, batch or hold".into(),
            );
        }
        self.body.fault().or_else(|| options.fault()).or_else(|| self.body.misfit(options))
    }

    /// Returns the level from which on it may be added in this way.
    #[must_use]
    pub fn level(&self, placing: &Placing) -> Level {
        let own = if placing.is_plain() { Spec::level(&self.spec) } else { Level::CORRECTIONS };
        self.options.as_ref().map_or(own, |options| own.max(options.level()))
    }

    /// Returns about how many bytes of memory it takes.
    #[must_use]
    pub fn memory(&self) -> usize {
        let options = self.options.as_ref().map_or(0, |options| options.memory());
        CRON_BYTES + self.spec.len() + self.tz.len() + self.body.memory() + options
    }
}

/// How a cron is added. All but the default is of [`Level::CORRECTIONS`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Placing {
    /// It takes the place of another one of its name, whose pause and counts it keeps.
    pub replace: bool,
    /// The file that it comes from. Without one, a cron that is replaced keeps its own.
    pub source: Option<CronName>,
}

impl Placing {
    /// Tells whether it asks for nothing; then it is not written down.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        *self == Self::default()
    }
}

/// The slots of a cron that came to no job, counted from [`Level::CORRECTIONS`] on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LostSlots {
    /// Missed slots that were jumped over, beside those that `skipped` counts; [`LEFT_OUT_MAX`] of each gap at most.
    pub left_out: u64,
    /// The slot with which the latest gap began.
    pub last_missed_ms: Option<Millis>,
    /// Slots whose job was refused.
    pub refused: u64,
    /// The last of those.
    pub last_refused_ms: Option<Millis>,
}

impl LostSlots {
    /// Tells whether there are none; then they are not written down.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A change of a cron.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CronChange {
    /// Submit nothing from now on.
    Pause,
    /// Go on with the next slot: the end of a pause. Slots within the pause were not missed.
    Resume,
    /// Forget it; the jobs it has submitted stay.
    Remove,
    /// Submit its job now, beside its slots, under this id: the same one twice is one job.
    Trigger(JobId),
}

impl CronView {
    /// Returns how many slots were missed and not made up for; a lower bound from [`LEFT_OUT_MAX`] on.
    #[must_use]
    pub fn missed_count(&self) -> u64 {
        self.skipped.saturating_add(self.lost.left_out)
    }

    /// Says how many slots were missed and how many refused, where any were; `time` writes a slot.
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

    /// Says in a few words what is to be known of it beside its slots; `-` for nothing.
    pub fn note(&self, time: impl Fn(Millis) -> String) -> String {
        let mut notes = self.losses(time);
        notes.extend(match (self.paused_ms, self.next_ms) {
            (Some(_), _) => Some("paused".into()),
            (None, None) => Some("no slot comes any more".into()),
            (None, Some(_)) => self.last_error.clone(),
        });
        if notes.is_empty() { "-".into() } else { notes.join("; ") }
    }
}

/// A cron as it is told to users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CronView {
    /// Its name.
    pub name: CronName,
    /// The schedule, as it was given.
    pub spec: String,
    /// By the clock of this time zone.
    pub tz: String,
    /// What becomes of slots that were missed.
    pub missed: Missed,
    /// The queue of its jobs.
    pub queue: QueueName,
    /// When it was added, on the log's clock.
    pub created_ms: Millis,
    /// It submits nothing since then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_ms: Option<Millis>,
    /// Its next slot; none while it is paused, or if none comes any more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_ms: Option<Millis>,
    /// The last slot that came.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_slot_ms: Option<Millis>,
    /// The last job that it submitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_job: Option<JobId>,
    /// Why the last slot came to no job, where that was refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
    /// Jobs that it has submitted at its slots.
    pub fired: u64,
    /// How often slots were left out because they were missed.
    pub skipped: u64,
    /// More about slots that came to no job.
    #[serde(default, skip_serializing_if = "LostSlots::is_empty")]
    pub lost: LostSlots,
    /// The file that it came from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<CronName>,
    /// What its jobs ask for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub options: Option<Arc<Options>>,
    /// What its jobs are; left out of lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<Body>,
}

//! The limits, rates and crons that an application's code declares for a queue.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize};

use crate::jobs::cron::{CRONS_MAX, Missed, ZONE_BYTES_MAX, default_time_zone};
use crate::jobs::cron_spec::SPEC_BYTES_MAX;
use crate::jobs::duration::format_ms;
use crate::jobs::queue_rules::{QueueChange, Rate};
use crate::msgpack::unpack::{List, list};
use crate::types::CronName;

/// Maximum descriptions in each list of a [`DeclarationReport`].
pub const DESCRIPTIONS_MAX: usize = 100;

/// What an application declares for one queue. An omitted rule is not declared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct Declarations {
    /// Maximum number of running jobs.
    pub limit: Option<u32>,
    /// Maximum number of starts per period.
    pub rate: Option<Rate>,
    /// Maximum number of running jobs in each group.
    pub limit_per_group: Option<u32>,
    /// Each group's jobs start strictly in order. Requires `limit_per_group`.
    pub ordered: Option<bool>,
    /// Maximum number of starts per period in each group.
    pub rate_per_group: Option<Rate>,
    /// The crons whose jobs go to this queue.
    #[serde(deserialize_with = "deserialize_crons")]
    pub crons: Vec<DeclaredCron>,
}

/// A cron's schedule. Its job is left out, because the arguments may differ between hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct DeclaredCron {
    /// The cron's name.
    pub name: CronName,
    /// The schedule, as it is given when the cron is added.
    pub spec: String,
    /// The schedule's time zone.
    #[serde(default = "default_time_zone", deserialize_with = "deserialize_time_zone")]
    pub tz: String,
    /// The policy for missed slots. If it is omitted, every policy matches.
    #[serde(default)]
    pub missed: Option<Missed>,
    /// The application that owns the cron. If it is given, a cron of another source never matches.
    #[serde(default)]
    pub source: Option<CronName>,
}

// Unlike the wire's decoder, the JSON parser does not skip a key whose value is `null`.
fn deserialize_crons<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<DeclaredCron>, D::Error> {
    Ok(Option::deserialize(from)?.map_or_else(Vec::new, |List(crons)| crons))
}

fn deserialize_time_zone<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_else(default_time_zone))
}

/// What a request does with declarations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeclareMode {
    /// Compares them with the cluster, before a worker registers.
    Check,
    /// Records that they have been applied.
    Record,
}

/// The declarations that differ from the cluster. Each list describes the first 100.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(schemars::JsonSchema))]
pub struct DeclarationReport {
    /// Those that have never been applied. A worker must not start.
    #[serde(deserialize_with = "list")]
    pub unapplied: Vec<String>,
    /// Those that an operator or another release has changed since they were applied.
    #[serde(deserialize_with = "list")]
    pub changed: Vec<String>,
}

/// One rule or cron.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Declaration {
    Limit(u32),
    Rate(Rate),
    GroupLimit { limit: u32, is_ordered: bool },
    GroupRate(Rate),
    Cron(DeclaredCron),
}

impl Declarations {
    /// Returns an error message if a declaration is invalid.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        if self.ordered == Some(true) && self.limit_per_group.is_none() {
            return Some("ordered: specify limit_per_group too".into());
        }
        if self.crons.len() > CRONS_MAX {
            return Some(format!("{} crons; at most {CRONS_MAX} are allowed", self.crons.len()));
        }
        let is_long =
            |it: &&DeclaredCron| it.spec.len() > SPEC_BYTES_MAX || it.tz.len() > ZONE_BYTES_MAX;
        if let Some(cron) = self.crons.iter().find(is_long) {
            return Some(format!("the schedule or time zone of cron {} is too long", cron.name));
        }
        let limits = [self.limit, self.limit_per_group].map(QueueChange::Limit);
        let rates = [self.rate, self.rate_per_group].map(QueueChange::Rate);
        limits.iter().chain(&rates).find_map(QueueChange::fault)
    }

    pub fn each(&self) -> impl Iterator<Item = Declaration> {
        let is_ordered = self.ordered == Some(true);
        let rules = [
            self.limit.map(Declaration::Limit),
            self.rate.map(Declaration::Rate),
            self.limit_per_group.map(|limit| Declaration::GroupLimit { limit, is_ordered }),
            self.rate_per_group.map(Declaration::GroupRate),
        ];
        rules.into_iter().flatten().chain(self.crons.iter().cloned().map(Declaration::Cron))
    }
}

impl fmt::Display for Declaration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Limit(limit) => write!(f, "limit {limit}"),
            Self::Rate(rate) => write!(f, "rate {}/{}", rate.count, format_ms(rate.per_ms)),
            Self::GroupLimit { limit, is_ordered: false } => write!(f, "limit {limit} per group"),
            Self::GroupLimit { limit, .. } => write!(f, "ordered limit {limit} per group"),
            Self::GroupRate(rate) => write!(f, "{} per group", Self::Rate(*rate)),
            Self::Cron(DeclaredCron { spec, tz, missed, .. }) => {
                write!(f, "{spec} in {tz}")?;
                missed.map_or(Ok(()), |missed| write!(f, ", missed {}", missed.as_str()))
            }
        }
    }
}

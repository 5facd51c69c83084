//! What is asked and told about crons, and its bodies (`wire-spec.md` §11, §12).

use serde::{Deserialize, Serialize};

use crate::jobs::cron::{CRON_ERROR_BYTES_MAX, NewCron, Placing};
use crate::jobs::cron_spec::SPEC_BYTES_MAX;
use crate::types::{CronName, JobId, Millis};

/// Crons in one page of `ListCrons`, at most; a larger limit is lowered to it.
pub const LIST_CRONS_MAX: usize = 1000;

/// What the keys, names and numbers of a cron take in a page, at most, its spec and its error included.
pub(super) const CRON_BYTES: usize = 1024 + SPEC_BYTES_MAX + CRON_ERROR_BYTES_MAX;

/// The body of a cron to add that says how: the keys of both in one map.
#[derive(Serialize)]
pub(super) struct PlacedCron<'a> {
    #[serde(flatten)]
    pub(super) cron: &'a NewCron,
    #[serde(flatten)]
    pub(super) placing: &'a Placing,
}

/// Which crons to list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CronFilter {
    /// This one only, with its body; refused with `NOT_FOUND` if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<CronName>,
    /// Only after this name: the last one of the page before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<CronName>,
    /// The most crons in the page; lowered to [`LIST_CRONS_MAX`], which 0 stands for.
    pub limit: u32,
}

/// A cron that was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CronAdded {
    /// `false`: the same cron was added before, or one was replaced.
    pub created: bool,
    /// It has taken the place of another one of its name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaced: bool,
    /// Its next slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_ms: Option<Millis>,
}

/// A cron that was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CronChanged {
    /// Its next slot; none while it is paused, and once it is gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_ms: Option<Millis>,
    /// The job that was submitted now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
}

//! The limits and rates that single groups have instead of those of their queue.

use serde::{Deserialize, Serialize};

use crate::jobs::duration::format_ms;
use crate::jobs::queue_rules::{QueueChange, Rate};
use crate::types::GroupName;

/// The rules in which one group differs from the other groups of its queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupException {
    /// The group's name.
    pub group: GroupName,
    /// Whether `limit` replaces the limit for all groups.
    pub overrides_limit: bool,
    /// The group's own limit. With `overrides_limit`, `None` means that the group has no limit.
    pub limit: Option<u32>,
    /// Whether `rate` replaces the rate for all groups.
    pub overrides_rate: bool,
    /// The group's own rate. With `overrides_rate`, `None` means that the group has no rate.
    pub rate: Option<Rate>,
}

/// A change of one group's [`GroupException`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ExceptionChange {
    /// Give the group its own concurrency limit, or none.
    Limit(Option<u32>),
    /// Use the limit for all groups again.
    DefaultLimit,
    /// Give the group its own rate limit, or none.
    Rate(Option<Rate>),
    /// Use the rate for all groups again.
    DefaultRate,
}

impl ExceptionChange {
    /// Returns an error message if the change is invalid.
    #[must_use]
    pub fn validation_error(&self) -> Option<String> {
        match *self {
            Self::Limit(limit) => QueueChange::Limit(limit).fault(),
            Self::Rate(rate) => QueueChange::Rate(rate).fault(),
            Self::DefaultLimit | Self::DefaultRate => None,
        }
    }

    /// Describes the change, as in `limit 5`.
    #[must_use]
    pub fn in_words(&self) -> String {
        match self {
            Self::Limit(None) => "no limit".into(),
            Self::Limit(Some(limit)) => format!("limit {limit}"),
            Self::DefaultLimit => "default limit".into(),
            Self::Rate(None) => "no rate".into(),
            Self::Rate(Some(rate)) => format!("rate {}/{}", rate.count, format_ms(rate.per_ms)),
            Self::DefaultRate => "default rate".into(),
        }
    }
}

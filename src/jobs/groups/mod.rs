//! The rules that a queue applies to each of its groups, and the views of those groups.

pub(crate) mod exceptions;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::jobs::duration::format_ms;
use crate::jobs::job::NewJob;
use crate::jobs::options::Options;
use crate::jobs::queue_rules::{QueueChange, Rate};
use crate::msgpack::Reader;
use crate::msgpack::unpack::list;
use crate::types::{GroupName, Millis, QueueName};

pub(crate) use exceptions::{ExceptionChange, GroupException};

/// Maximum number of groups in one response.
pub const LIST_GROUPS_MAX: usize = 1000;

/// The rules that apply separately to each group of a queue. Jobs without a group are exempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GroupRules {
    /// Maximum number of concurrent jobs per group.
    pub limit: Option<u32>,
    /// Whether a group's jobs start in submission order. Requires `limit`.
    pub ordered: bool,
    /// Maximum rate of job starts per group.
    pub rate: Option<Rate>,
}

impl GroupRules {
    /// Returns whether no rule is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the rules after a change.
    #[must_use]
    pub fn changed(self, change: GroupRuleChange) -> Self {
        match change {
            GroupRuleChange::Limit(limit) => Self { limit, ordered: false, ..self },
            GroupRuleChange::OrderedLimit(limit) => {
                Self { limit: Some(limit), ordered: true, ..self }
            }
            GroupRuleChange::Rate(rate) => Self { rate, ..self },
        }
    }

    /// Appends these rules, as in `per-group(limit=1,ordered)`, to the result of
    /// `QueueView::rules_in_words`.
    #[must_use]
    pub fn appended_to(&self, queue_rules: String) -> String {
        let words = [
            self.limit.map(|limit| format!("limit={limit}")),
            self.ordered.then(|| "ordered".to_owned()),
            self.rate.map(|rate| format!("rate={}/{}", rate.count, format_ms(rate.per_ms))),
        ];
        let words = words.into_iter().flatten().collect::<Vec<_>>().join(",");
        match (queue_rules.as_str(), words.as_str()) {
            (_, "") => queue_rules,
            ("-", _) => format!("per-group({words})"),
            _ => format!("{queue_rules},per-group({words})"),
        }
    }
}

/// A change of a queue's [`GroupRules`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum GroupRuleChange {
    /// Set or remove the concurrency limit, and stop enforcing order.
    Limit(Option<u32>),
    /// Set the concurrency limit, and start each group's jobs in submission order. A job that waits
    /// for a retry, a start time or a prerequisite then blocks the later jobs of its group.
    OrderedLimit(u32),
    /// Set or remove the rate limit.
    Rate(Option<Rate>),
}

impl GroupRuleChange {
    /// Returns why the change is invalid, if it is.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        match *self {
            Self::Limit(limit) => QueueChange::Limit(limit).fault(),
            Self::OrderedLimit(limit) => QueueChange::Limit(Some(limit)).fault(),
            Self::Rate(rate) => QueueChange::Rate(rate).fault(),
        }
    }

    /// Describes the change, as in `limit 1 per group, ordered`.
    #[must_use]
    pub fn in_words(&self) -> String {
        match self {
            Self::Limit(None) => "no limit per group".into(),
            Self::Limit(Some(limit)) => format!("limit {limit} per group"),
            Self::OrderedLimit(limit) => format!("limit {limit} per group, ordered"),
            Self::Rate(None) => "no rate per group".into(),
            Self::Rate(Some(rate)) => {
                format!("rate {}/{} per group", rate.count, format_ms(rate.per_ms))
            }
        }
    }
}

impl GroupException {
    /// Returns the group's rules, given those for all groups. Order ends with the limit.
    #[must_use]
    pub fn applied_to(&self, rules: GroupRules) -> GroupRules {
        let limit = if self.overrides_limit { self.limit } else { rules.limit };
        let rate = if self.overrides_rate { self.rate } else { rules.rate };
        GroupRules { limit, ordered: rules.ordered && limit.is_some(), rate }
    }
}

/// A queue's rules for groups, and its busiest groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueGroups {
    /// The queue's name.
    pub queue: QueueName,
    /// The rules for each group.
    pub rules: GroupRules,
    /// The number of active groups. A group is active while it has unfinished jobs, is on hold, or
    /// waits for its rate limit.
    pub count: u64,
    /// The groups with the most unfinished jobs, in descending order.
    #[serde(deserialize_with = "list")]
    pub busiest: Vec<GroupView>,
    /// All groups that have rules of their own, by name.
    #[serde(default, deserialize_with = "list", skip_serializing_if = "Vec::is_empty")]
    pub exceptions: Vec<GroupException>,
}

/// The state of one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupView {
    /// The group's name.
    pub name: GroupName,
    /// Number of pending jobs.
    pub pending: u64,
    /// Number of running attempts, including cancelled attempts that have not stopped yet.
    pub running: u64,
    /// The end of the hold that a failed attempt requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_until_ms: Option<Millis>,
    /// When the rate limit allows the next start, if that time is in the future.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_start_ms: Option<Millis>,
}

/// Decodes options that have only a group, without serde, and returns them with the remaining
/// bytes. Returns `None` for any other options and for invalid input. `former` is an earlier result
/// of this function, and is shared if it has the same group.
pub(crate) fn decode_group_only_options<'a>(
    bytes: &'a [u8],
    former: Option<&Arc<Options>>,
) -> Option<(Arc<Options>, &'a [u8])> {
    let mut reader = Reader::new(bytes.strip_prefix(b"\x81\xa5group")?);
    let name = reader.str().ok()?;
    let options = match former {
        Some(former) if former.group.as_ref().is_some_and(|it| it.as_str() == name) => {
            Arc::clone(former)
        }
        Some(_) | None => Arc::new(Options::for_group(GroupName::new(name).ok()?)),
    };
    Some((options, reader.rest()))
}

/// The groups that had a job rejected temporarily during one submit, each with its first rejection.
/// That job may be resent, so accepting a later job of the group would reorder the two.
#[derive(Clone, Debug)]
pub(crate) struct RejectedGroups<E>(BTreeMap<(QueueName, GroupName), E>);

impl<E: Clone> RejectedGroups<E> {
    pub(crate) fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Records a temporary rejection. Does nothing if the job has no group.
    pub(crate) fn insert(&mut self, job: &NewJob, rejection: &E) {
        if let Some(key) = queue_and_group_or_owner(job) {
            self.0.entry(key).or_insert_with(|| rejection.clone());
        }
    }

    /// Returns the rejection of an earlier job of this job's group. Returns `None` for an invalid
    /// job, which must get its own, permanent rejection.
    pub(crate) fn get(&self, job: &NewJob) -> Option<&E> {
        if self.0.is_empty() {
            return None;
        }
        self.0.get(&queue_and_group_or_owner(job)?).filter(|_| job.fault().is_none())
    }
}

fn queue_and_group_or_owner(job: &NewJob) -> Option<(QueueName, GroupName)> {
    let options = job.options.as_ref()?;
    let group = options.group.as_ref().or(options.owner())?.clone();
    Some((job.queue.clone(), group))
}

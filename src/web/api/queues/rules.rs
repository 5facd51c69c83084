//! Parses the body of a request that changes a queue's rules.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer};

use crate::collections;
use crate::format::number::Number;
use crate::format::queue_rules;
use crate::jobs::groups::GroupRuleChange;
use crate::jobs::queue_rules::{LIMIT_MAX, QueueChange, Rate, Retain};
use crate::wire::message::Refusal;

/// The rules to change. An omitted rule stays as it is, and `null` removes a rule.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "QueueRules", extend("minProperties" = 1))]
pub(in crate::web::api) struct RulesBody {
    /// Stop assigning jobs. `false` also ends a drain.
    #[schemars(with = "bool")]
    paused: Option<bool>,
    /// Reject new jobs. `false` also ends a pause.
    #[schemars(with = "bool")]
    draining: Option<bool>,
    /// Maximum number of running jobs.
    #[serde(deserialize_with = "deserialize_as_some")]
    #[schemars(range(min = 1, max = LIMIT_MAX))]
    limit: Option<Option<u32>>,
    /// Maximum number of starts per period.
    #[serde(deserialize_with = "deserialize_as_some")]
    rate: Option<Option<RateBody>>,
    #[serde(deserialize_with = "deserialize_as_some")]
    retain: Option<Option<RetainBody>>,
    /// Maximum number of running jobs in each group.
    #[serde(deserialize_with = "deserialize_as_some")]
    #[schemars(range(min = 1, max = LIMIT_MAX))]
    limit_per_group: Option<Option<u32>>,
    /// Start each group's jobs strictly in order. Requires `limit_per_group`, and ends when that
    /// limit is removed.
    #[schemars(with = "bool")]
    ordered: Option<bool>,
    /// Maximum number of starts per period in each group.
    #[serde(deserialize_with = "deserialize_as_some")]
    rate_per_group: Option<Option<RateBody>>,
}

/// Valid changes, in the order in which they must be applied. There is at least one.
pub(super) struct Changes {
    pub(super) per_group: Vec<GroupRuleChange>,
    pub(super) queue: Vec<QueueChange>,
    /// `ordered` was omitted, so a new limit per group keeps its current value.
    pub(super) keeps_order: bool,
}

/// Distinguishes `null` from an omitted key.
pub(super) fn deserialize_as_some<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

#[derive(Deserialize, JsonSchema)]
#[serde(untagged, expecting = r#"expected "100/1m", {"count": 100, "per_ms": 60000} or null"#)]
#[schemars(inline)]
pub(super) enum RateBody {
    Object(Rate),
    /// A count and a period, such as `100/1m`.
    Text(String),
}

/// How many finished jobs a queue keeps, and for how long. The `dead_` limits apply to failed jobs,
/// and the others to completed and cancelled jobs.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewRetention", extend("minProperties" = 1))]
struct RetainBody {
    count: Option<Number>,
    age_ms: Option<Number>,
    dead_count: Option<Number>,
    dead_age_ms: Option<Number>,
}

impl From<RetainBody> for Retain {
    fn from(rule: RetainBody) -> Self {
        let plain = |number: Option<Number>| number.map(|number| number.0);
        Self {
            count: plain(rule.count),
            age_ms: plain(rule.age_ms),
            dead_count: plain(rule.dead_count),
            dead_age_ms: plain(rule.dead_age_ms),
        }
    }
}

impl RulesBody {
    pub(super) fn into_changes(self) -> Result<Changes, Refusal> {
        if self.ordered.is_some() && self.limit_per_group.is_none() {
            return Err(Refusal::invalid("ordered: specify limit_per_group too"));
        }
        let switch = |change| move |is_on| Ok(if is_on { change } else { QueueChange::Resume });
        let limit = |limit| Ok(QueueChange::Limit(limit));
        let retain = |rule: Option<RetainBody>| Ok(QueueChange::Retain(rule.map(Retain::from)));
        let mut queue = Vec::new();
        for (key, change) in [
            ("draining", self.draining.map(switch(QueueChange::Drain))),
            ("limit", self.limit.map(limit)),
            ("paused", self.paused.map(switch(QueueChange::Pause))),
            ("rate", self.rate.map(parse_rate_change)),
            ("retain", self.retain.map(retain)),
        ] {
            queue.extend(change.map(|change| validate_change(key, change)).transpose()?);
        }
        // `false` clears both `paused` and `draining`, so apply it first.
        collections::sort_by_key(&mut queue, |change| *change != QueueChange::Resume);
        let mut per_group = Vec::new();
        for (key, change, ordered) in [
            ("limit_per_group", self.limit_per_group.map(limit), self.ordered == Some(true)),
            ("rate_per_group", self.rate_per_group.map(parse_rate_change), false),
        ] {
            let Some(change) = change else { continue };
            let change = queue_rules::to_group_rule(validate_change(key, change)?, ordered);
            per_group.push(change.map_err(Refusal::invalid)?);
        }
        if queue.is_empty() && per_group.is_empty() {
            return Err(Refusal::invalid(
                "nothing to change: specify paused, draining, limit, rate, retain, \
                 limit_per_group or rate_per_group",
            ));
        }
        Ok(Changes { per_group, queue, keeps_order: self.ordered.is_none() })
    }
}

pub(super) fn validate_change(
    key: &str,
    change: Result<QueueChange, String>,
) -> Result<QueueChange, Refusal> {
    let change = change.and_then(|change| change.fault().map_or(Ok(change), Err));
    change.map_err(|why| Refusal::invalid(format!("{key}: {why}")))
}

pub(super) fn parse_rate_change(rate: Option<RateBody>) -> Result<QueueChange, String> {
    match rate {
        None => Ok(QueueChange::Rate(None)),
        Some(RateBody::Object(rate)) => Ok(QueueChange::Rate(Some(rate))),
        Some(RateBody::Text(text)) => queue_rules::rate(&text),
    }
}

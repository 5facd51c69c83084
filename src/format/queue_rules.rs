//! Parses a queue's concurrency limit and rate.

use crate::format::values;
use crate::jobs::groups::{ExceptionChange, GroupRuleChange};
use crate::jobs::queue_rules::{LIMIT_MAX, QueueChange, RATE_COUNT_MAX, Rate};

const NONE: &str = "none";

/// Stands for the word `default`, which ends a group's exception. The released arguments hold a
/// [`QueueChange`], which cannot gain a variant.
pub(crate) const DEFAULT_RULE: QueueChange = QueueChange::Resume;

/// Parses `4` or `none`.
pub fn limit(text: &str) -> Result<QueueChange, String> {
    if text == NONE {
        return Ok(QueueChange::Limit(None));
    }
    let number = values::number(text).map_err(|why| format!("{why}, or none"))?;
    let limit = u32::try_from(number)
        .map_err(|_too_many| format!("invalid limit {number}: expected 1 to {LIMIT_MAX}"))?;
    let change = QueueChange::Limit(Some(limit));
    change.fault().map_or(Ok(change), Err)
}

/// Parses `100/1m`, `5/s` or `none`.
pub fn rate(text: &str) -> Result<QueueChange, String> {
    if text == NONE {
        return Ok(QueueChange::Rate(None));
    }
    let wrong = || format!("invalid rate `{text}`: write 100/1m, 5/s or none");
    let (count, time) = text.split_once('/').ok_or_else(wrong)?;
    let count = values::number(count).map_err(|_no_number| wrong())?;
    // `5/s` means `5/1s`.
    let has_digits = time.contains(|c: char| c.is_ascii_digit());
    let per =
        if has_digits { values::duration(time) } else { values::duration(&format!("1{time}")) };
    let per_ms = values::whole_ms(per.map_err(|_no_duration| wrong())?);
    let count = u32::try_from(count)
        .map_err(|_too_many| format!("invalid rate of {count}: expected 1 to {RATE_COUNT_MAX}"))?;
    let change = QueueChange::Rate(Some(Rate { count, per_ms }));
    change.fault().map_or(Ok(change), Err)
}

/// Turns a queue's limit or rate into the same rule for each of its groups.
pub(crate) fn to_group_rule(change: QueueChange, ordered: bool) -> Result<GroupRuleChange, String> {
    match (change, ordered) {
        (QueueChange::Limit(Some(limit)), true) => Ok(GroupRuleChange::OrderedLimit(limit)),
        (QueueChange::Limit(limit), false) => Ok(GroupRuleChange::Limit(limit)),
        (QueueChange::Rate(rate), false) => Ok(GroupRuleChange::Rate(rate)),
        (_, true) => Err("ordered groups need a limit per group, such as 1".into()),
        (_, false) => Err("only a limit or a rate can apply per group".into()),
    }
}

/// Like [`limit`], and parses `default` as [`DEFAULT_RULE`].
pub(crate) fn parse_limit_or_default(text: &str) -> Result<QueueChange, String> {
    if text == "default" { Ok(DEFAULT_RULE) } else { limit(text) }
}

/// Turns the result of [`parse_limit_or_default`] into a change for one group.
pub(crate) fn to_limit_exception(change: QueueChange) -> ExceptionChange {
    let QueueChange::Limit(limit) = change else { return ExceptionChange::DefaultLimit };
    ExceptionChange::Limit(limit)
}

/// Like [`rate`], and parses `default` as [`DEFAULT_RULE`].
pub(crate) fn parse_rate_or_default(text: &str) -> Result<QueueChange, String> {
    if text == "default" { Ok(DEFAULT_RULE) } else { rate(text) }
}

/// Turns the result of [`parse_rate_or_default`] into a change for one group.
pub(crate) fn to_rate_exception(change: QueueChange) -> ExceptionChange {
    let QueueChange::Rate(rate) = change else { return ExceptionChange::DefaultRate };
    ExceptionChange::Rate(rate)
}

//! The groups whose limit or rate differs from their queue's rules for all groups.

use imbl::OrdMap;

use crate::jobs::groups::{ExceptionChange, GroupException, GroupRules};
use crate::queue::digest::{Fold, Sum};
use crate::queue::index::groups::hash_group_rules;
use crate::queue::queues::RULES_BYTES;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{GroupName, QueueName};

/// Maximum number of groups with an exception, in all queues together.
pub(crate) const EXCEPTIONS_MAX: usize = 1000;

/// All exceptions. They outlive the jobs of their groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct GroupExceptions {
    /// Each exception overrides at least one rule.
    all: OrdMap<(QueueName, GroupName), GroupException>,
    sum: Sum,
}

impl GroupExceptions {
    /// Iterates by queue and group.
    pub(in crate::queue) fn iter(&self) -> impl Iterator<Item = (&QueueName, &GroupException)> {
        self.all.iter().map(|((queue, _), exception)| (queue, exception))
    }

    /// Returns a group's rules, given those for all groups of its queue.
    #[inline]
    pub(in crate::queue) fn rules_for(
        &self,
        queue: &QueueName,
        group: &GroupName,
        rules: GroupRules,
    ) -> GroupRules {
        if self.all.is_empty() || is_planted(Bug::GroupExceptionIgnored) {
            return rules;
        }
        self.all.get(&(queue.clone(), group.clone())).map_or(rules, |it| it.applied_to(rules))
    }

    /// Changes a group's exception, or returns an error message.
    pub(in crate::queue::index) fn apply_change(
        &mut self,
        queue: &QueueName,
        group: &GroupName,
        change: ExceptionChange,
    ) -> Result<(), String> {
        change.validation_error().map_or(Ok(()), Err)?;
        let key = (queue.clone(), group.clone());
        let none = GroupException {
            group: group.clone(),
            overrides_limit: false,
            limit: None,
            overrides_rate: false,
            rate: None,
        };
        let former = self.all.remove(&key).inspect(|it| self.sum.take(digest_hash(queue, it)));
        let mut new = former.unwrap_or(none);
        match change {
            ExceptionChange::Limit(limit) => (new.overrides_limit, new.limit) = (true, limit),
            ExceptionChange::DefaultLimit => (new.overrides_limit, new.limit) = (false, None),
            ExceptionChange::Rate(rate) => (new.overrides_rate, new.rate) = (true, rate),
            ExceptionChange::DefaultRate => (new.overrides_rate, new.rate) = (false, None),
        }
        if !new.overrides_limit && !new.overrides_rate {
            return Ok(());
        }
        if self.all.len() >= EXCEPTIONS_MAX {
            return Err(format!(
                "{EXCEPTIONS_MAX} groups already have their own limit or rate, which is the \
                 maximum: set one of them to `default` first"
            ));
        }
        self.sum.add(digest_hash(queue, &new));
        self.all.insert(key, new);
        Ok(())
    }

    pub(in crate::queue::index) fn accounted_bytes(&self) -> u64 {
        self.all.len() as u64 * RULES_BYTES
    }

    /// Returns the contribution to the digest.
    pub(in crate::queue::index) fn digest_sum(&self) -> u128 {
        self.sum.value()
    }
}

fn digest_hash(queue: &QueueName, exception: &GroupException) -> u128 {
    let mut fold = Fold::new(b'X');
    fold.bytes(queue.as_str().as_bytes()).bytes(exception.group.as_str().as_bytes());
    hash_group_rules(exception.applied_to(GroupRules::default()), &mut fold);
    fold.u8(exception.overrides_limit.into()).u8(exception.overrides_rate.into()).finish()
}

//! A change to the options that decide where, when and for how long an existing job runs.

use serde::{Deserialize, Serialize};

use crate::jobs::options::{Options, Setup, Tags};
use crate::jobs::resources::Needs;

/// New values for some of a job's options. The options that are not set here stay as they are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Correction {
    pub(crate) priority: Option<u8>,
    /// 0 removes the timeout.
    pub(crate) timeout_ms: Option<u64>,
    /// Replaces all tags.
    pub(crate) tags: Option<Tags>,
    pub(crate) slots: Option<u32>,
    /// Replaces the amounts of these resources. An amount of 0 removes the need.
    pub(crate) need: Needs,
    /// Only for an array's own job. 0 removes the limit. Must stay last, because `None` is not
    /// serialized.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) array_limit: Option<u32>,
}

impl Correction {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns an error message if the correction is invalid for every job.
    pub(crate) fn validation_error(&self) -> Option<String> {
        if self.is_empty() {
            return Some(
                "nothing to change: specify need, slots, job-timeout, priority, tag or array-limit"
                    .into(),
            );
        }
        let need = self.need.names_validation_error().map(|fault| format!("need: {fault}"));
        need.or_else(|| self.applied_to(Options::NONE).fault())
    }

    /// Returns the correction that restores `options` after this one was applied to them.
    #[cfg(feature = "server")]
    pub(crate) fn inverse(&self, options: &Options) -> Self {
        let Self { priority, timeout_ms, tags, slots, need, array_limit } = self;
        let setup = options.setup.as_deref().unwrap_or(Setup::NONE);
        Self {
            priority: priority.map(|_| options.priority),
            timeout_ms: timeout_ms.map(|_| options.timeout_ms.unwrap_or(0)),
            tags: tags.as_ref().map(|_| options.tags.clone()),
            slots: slots.map(|_| setup.slots.unwrap_or(1)),
            need: need.iter().map(|(name, _)| (name.to_owned(), setup.need.get(name))).collect(),
            array_limit: array_limit.map(|_| setup.array_limit.unwrap_or(0)),
        }
    }

    pub(crate) fn applied_to(&self, options: &Options) -> Options {
        let Self { priority, timeout_ms, tags, slots, need, array_limit } = self;
        let mut options = options.clone();
        options.priority = priority.unwrap_or(options.priority);
        options.timeout_ms = timeout_ms.map_or(options.timeout_ms, |ms| (ms > 0).then_some(ms));
        options.tags = tags.clone().unwrap_or(options.tags);
        // One correction may list an array together with its elements.
        let array_limit = array_limit.filter(|_| options.array_size().is_some());
        if slots.is_some() || !need.is_empty() || array_limit.is_some() {
            let mut setup = options.setup.as_deref().unwrap_or(Setup::NONE).clone();
            setup.slots = slots.map_or(setup.slots, |slots| (slots != 1).then_some(slots));
            setup.need =
                need.iter().fold(setup.need, |all, (name, amount)| all.with_amount(name, amount));
            setup.array_limit = array_limit.map_or(setup.array_limit, |it| (it > 0).then_some(it));
            options.setup = setup.shared();
        }
        options
    }
}

//! The values behind a [`Reason::Other`], which itself has only a name and a sentence.
//!
//! [`Reason`] and [`Explanation`] are exhaustive types of the supported API. These private types
//! carry the values to the wire and to JSON instead, and may always gain fields.

use crate::jobs::queue_rules::Rate;
use crate::jobs::reason::{Explanation, Reason};
use crate::types::{GroupName, JobId, Millis, WorkerId};

/// An explanation with the details of its reasons.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DetailedExplanation {
    pub(crate) plain: Explanation,
    /// One item for each of `plain.reasons`.
    details: Vec<Details>,
}

/// The keys of one reason. `wire-spec.md` gives their meaning for each reason, under `WHY_JOB`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Details {
    pub(crate) group: Option<GroupName>,
    pub(crate) since_ms: Option<Millis>,
    pub(crate) until_ms: Option<Millis>,
    pub(crate) rate: Option<Rate>,
    pub(crate) running: Option<u64>,
    pub(crate) limit: Option<u32>,
    pub(crate) job: Option<JobId>,
    pub(crate) jobs: Option<Vec<JobId>>,
    pub(crate) worker: Option<WorkerId>,
    pub(crate) workers: Option<u64>,
    pub(crate) timeout_ms: Option<u64>,
    pub(crate) ahead: Option<u64>,
    pub(crate) is_more: Option<bool>,
    pub(crate) more: Option<u64>,
    pub(crate) failed: Option<u64>,
    pub(crate) submitted: Option<u64>,
    pub(crate) combinations: Option<u64>,
    pub(crate) groups: Option<u64>,
    pub(crate) queues: Option<u64>,
    pub(crate) lease_ms: Option<u64>,
}

/// A reason and its details, which are empty unless it is a [`Reason::Other`].
pub(crate) struct DetailedReason {
    pub(crate) reason: Reason,
    pub(crate) details: Details,
}

impl DetailedReason {
    pub(crate) fn other(name: &str, text: String, details: Details) -> Self {
        Self { reason: Reason::Other { name: name.into(), text }, details }
    }
}

impl From<Reason> for DetailedReason {
    fn from(reason: Reason) -> Self {
        Self { reason, details: Details::default() }
    }
}

impl DetailedExplanation {
    /// Replaces the reasons of `plain`.
    pub(crate) fn new(plain: Explanation, reasons: Vec<DetailedReason>) -> Self {
        let (reasons, details) = reasons.into_iter().map(|it| (it.reason, it.details)).unzip();
        Self { plain: Explanation { reasons, ..plain }, details }
    }

    pub(crate) fn reasons(&self) -> impl Iterator<Item = (&Reason, &Details)> {
        self.plain.reasons.iter().zip(&self.details)
    }

    pub(crate) fn has_details(&self) -> bool {
        self.details.iter().any(|it| *it != Details::default())
    }

    /// See [`Explanation::as_of`].
    #[cfg(feature = "server")]
    pub(crate) fn with_time(self, now: Millis) -> Self {
        Self { plain: self.plain.as_of(now), ..self }
    }
}

impl From<Explanation> for DetailedExplanation {
    fn from(plain: Explanation) -> Self {
        Self { details: vec![Details::default(); plain.reasons.len()], plain }
    }
}

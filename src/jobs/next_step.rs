//! What happens after a failed attempt, and the reports and notes that request it.

use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

use crate::jobs::change::Said;
use crate::jobs::duration::format_ms;
use crate::jobs::intake::PERCENT_MAX;
use crate::jobs::job::StatusUpdate;
use crate::jobs::job::owners::AccountFault;
use crate::jobs::resources::Usage;
use crate::types::{AHEAD_MAX, Fence, JobId};

/// The longest delay that an attempt may request: 30 days.
pub const RETRY_AFTER_MS_MAX: u64 = 30 * 24 * 3_600_000;

/// What happens to a job after a failed attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum NextStep {
    /// The job's `retries` and backoff decide.
    #[default]
    Usual,
    /// The job fails now, whatever its `retries`.
    Final,
    /// The job runs again after this many milliseconds. Up to
    /// [`RETRIES_MAX`](crate::jobs::options::RETRIES_MAX) such retries use no attempt.
    RetryAfter(u64),
    /// Like `RetryAfter`, and no other job of the job's group starts during the delay.
    HoldGroup(u64),
    /// The worker stopped the attempt, for the reason in the report's error. The job is released.
    Interrupted,
    /// The attempt never started, so the job is released even if it runs at most once.
    Unstarted,
    /// Like `RetryAfter`, but the retry uses an attempt. The job fails if it has none left.
    CountedRetryAfter(u64),
    /// Like `HoldGroup`, but the retry uses an attempt.
    CountedHoldGroup(u64),
    /// The command did not start, because its host lacks the owner's account or membership. The job
    /// waits for another worker, if there is one.
    AccountMissing,
    /// Like `AccountMissing`, but the host could not look the account up. The job only waits.
    AccountLookupFailed,
    /// A step failed beside an open wait for a signal. If a retry is left, the job runs again after
    /// its backoff, and the wait stays open.
    StepFailed,
}

impl From<AccountFault> for NextStep {
    fn from(fault: AccountFault) -> Self {
        match fault {
            AccountFault::Missing => Self::AccountMissing,
            AccountFault::LookupFailed => Self::AccountLookupFailed,
        }
    }
}

impl NextStep {
    /// Interprets the keys `final`, `retry_after_ms` and `hold_group` of a report.
    ///
    /// # Errors
    /// Returns a message if the keys conflict or the delay is too long.
    pub fn from_keys(
        is_final: bool,
        retry_after_ms: Option<u64>,
        hold_group: bool,
    ) -> Result<Self, String> {
        match (is_final, retry_after_ms, hold_group) {
            (_, None, true) => Err("`hold_group` needs a duration: set `retry_after_ms`".into()),
            (true, Some(_), _) => {
                Err("`final` and `retry_after_ms` conflict: set only one of them".into())
            }
            (false, Some(ms), _) if ms > RETRY_AFTER_MS_MAX => Err(format!(
                "cannot retry after {}: the maximum is {}",
                format_ms(ms),
                format_ms(RETRY_AFTER_MS_MAX)
            )),
            (true, None, false) => Ok(Self::Final),
            (false, None, false) => Ok(Self::Usual),
            (false, Some(ms), false) => Ok(Self::RetryAfter(ms)),
            (false, Some(ms), true) => Ok(Self::HoldGroup(ms)),
        }
    }

    /// Adds the key `counts` of a report to the result of [`NextStep::from_keys`].
    pub(crate) fn with_delay_counted_as_retry(self, counts: bool) -> Result<Self, String> {
        match (self, counts) {
            (_, false) => Ok(self),
            (Self::RetryAfter(ms), true) => Ok(Self::CountedRetryAfter(ms)),
            (Self::HoldGroup(ms), true) => Ok(Self::CountedHoldGroup(ms)),
            _ => Err("`counts` needs a duration: set `retry_after_ms`".into()),
        }
    }

    /// Returns whether this is a delay that uses an attempt.
    pub(crate) fn is_delay_counted_as_retry(self) -> bool {
        matches!(self, Self::CountedRetryAfter(_) | Self::CountedHoldGroup(_))
    }

    /// Returns whether the delay also applies to the other jobs of the group.
    pub(crate) fn delays_whole_group(self) -> bool {
        matches!(self, Self::HoldGroup(_) | Self::CountedHoldGroup(_))
    }

    /// Adds the keys `interrupted` and `unstarted` of a report to the result of
    /// [`NextStep::from_keys`].
    pub(crate) fn with_interrupted_or_unstarted(
        self,
        interrupted: bool,
        unstarted: bool,
    ) -> Result<Self, String> {
        match (self, interrupted, unstarted) {
            (_, false, false) => Ok(self),
            (Self::Usual, true, false) => Ok(Self::Interrupted),
            (Self::Usual, false, true) => Ok(Self::Unstarted),
            _ => {
                Err("set only one of `final`, `retry_after_ms`, `interrupted` and `unstarted`"
                    .into())
            }
        }
    }

    /// Adds the key `account_fault` of a report to the result of [`NextStep::from_keys`].
    pub(crate) fn with_account_fault(self, fault: Option<AccountFault>) -> Result<Self, String> {
        match (self, fault) {
            (_, None) => Ok(self),
            (Self::Usual, Some(fault)) => Ok(fault.into()),
            _ => Err("`account_fault` conflicts with other keys that say what happens next".into()),
        }
    }

    /// Adds the key `step_failed` of a report to the result of [`NextStep::from_keys`].
    pub(crate) fn with_failed_step(self, step_failed: bool) -> Result<Self, String> {
        match (self, step_failed) {
            (_, false) => Ok(self),
            (Self::Usual, true) => Ok(Self::StepFailed),
            _ => Err("`step_failed` conflicts with other keys that say what happens next".into()),
        }
    }

    pub(crate) fn account_fault(self) -> Option<AccountFault> {
        let faults = [AccountFault::Missing, AccountFault::LookupFailed];
        faults.into_iter().find(|fault| self == Self::from(*fault))
    }

    /// Returns whether the attempt has no result of its own.
    #[cfg(feature = "server")]
    pub(crate) fn is_interrupted_or_unstarted(self) -> bool {
        matches!(self, Self::Interrupted | Self::Unstarted)
    }

    /// The inverse of [`NextStep::from_keys`].
    pub(crate) fn to_wire_fields(self) -> (bool, Option<u64>, bool) {
        (self == Self::Final, self.retry_after_ms(), self.delays_whole_group())
    }

    /// Returns the requested delay in milliseconds, if any.
    #[must_use]
    pub fn retry_after_ms(self) -> Option<u64> {
        match self {
            Self::RetryAfter(ms)
            | Self::HoldGroup(ms)
            | Self::CountedRetryAfter(ms)
            | Self::CountedHoldGroup(ms) => Some(ms),
            Self::Usual
            | Self::Final
            | Self::Interrupted
            | Self::Unstarted
            | Self::AccountMissing
            | Self::AccountLookupFailed
            | Self::StepFailed => None,
        }
    }
}

/// The result of an attempt, and what happens next if the attempt failed.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct AttemptReport {
    pub update: StatusUpdate,
    pub next: NextStep,
    #[serde(default)]
    pub(crate) usage: Usage,
    /// The attempt's last progress.
    #[serde(default)]
    pub(crate) progress: Option<Box<Said>>,
    /// The handler of a child has completed without learning of a cancel.
    #[serde(default)]
    pub(crate) is_undisturbed: bool,
    /// The worker asks to hold this many jobs beyond its slots. The log does not store this.
    #[serde(skip)]
    pub ahead: u32,
}

impl Serialize for AttemptReport {
    /// The log stores a report as an array, which can omit only its last fields.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let has_progress = self.is_undisturbed || self.progress.is_some();
        let has_usage = has_progress || !self.usage.is_empty();
        let count = 2 + [has_usage, has_progress, self.is_undisturbed]
            .map(usize::from)
            .iter()
            .sum::<usize>();
        let mut fields = serializer.serialize_struct("AttemptReport", count)?;
        fields.serialize_field("update", &self.update)?;
        fields.serialize_field("next", &self.next)?;
        if has_usage {
            fields.serialize_field("usage", &self.usage)?;
        }
        if has_progress {
            fields.serialize_field("progress", &self.progress)?;
        }
        if self.is_undisturbed {
            fields.serialize_field("is_undisturbed", &true)?;
        }
        fields.end()
    }
}

impl AttemptReport {
    #[must_use]
    pub fn new(update: StatusUpdate, next: NextStep) -> Self {
        let usage = Usage::default();
        Self { update, next, usage, progress: None, is_undisturbed: false, ahead: 0 }
    }

    /// Returns whether the report says no more than its [`StatusUpdate`].
    pub(crate) fn is_status_only(&self) -> bool {
        self.next == NextStep::Usual
            && self.usage.is_empty()
            && self.progress.is_none()
            && !self.is_undisturbed
            && self.ahead == 0
    }

    pub(crate) fn progress_note_bytes(&self) -> usize {
        self.progress.as_ref().map_or(0, |progress| progress.note.len())
    }

    /// Returns an error message if the report contradicts itself.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        if let Some(it) = self.progress.as_ref().filter(|it| it.percent > PERCENT_MAX) {
            return Some(format!("percent must be 0 to {PERCENT_MAX}, not {}", it.percent));
        }
        if self.ahead > AHEAD_MAX {
            return Some(format!("`ahead` must be 0 to {AHEAD_MAX}, not {}", self.ahead));
        }
        (self.update.verdict.completed && self.next != NextStep::Usual).then(|| {
            format!(
                "job {} is reported as completed, but `final`, `retry_after_ms`, `interrupted`, \
                 `unstarted` and `step_failed` apply only to a failed attempt",
                self.update.job
            )
        })
    }
}

impl From<StatusUpdate> for AttemptReport {
    fn from(update: StatusUpdate) -> Self {
        Self::new(update, NextStep::Usual)
    }
}

/// A note that a running attempt leaves for the cluster. The note expires with the attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AttemptNote {
    pub job: JobId,
    pub fence: Fence,
    pub note: Note,
}

impl AttemptNote {
    #[must_use]
    pub fn new(job: JobId, fence: Fence, note: Note) -> Self {
        Self { job, fence, note }
    }
}

/// The content of an [`AttemptNote`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Note {
    /// The attempt holds its slot while it waits for this job. Only `why` uses this note.
    Awaits(JobId),
    /// What happens if the attempt fails, unless its report says otherwise.
    Next(NextStep),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflicting_retry_fields_are_rejected_as_are_delays_above_30_days() {
        let longest = Some(RETRY_AFTER_MS_MAX);
        let hold = NextStep::HoldGroup(RETRY_AFTER_MS_MAX);
        assert_eq!(NextStep::from_keys(false, longest, true), Ok(hold));
        for (keys, text) in [
            ((false, Some(RETRY_AFTER_MS_MAX + 1), false), "the maximum is 30d"),
            ((true, Some(1), false), "conflict"),
            ((false, None, true), "set `retry_after_ms`"),
        ] {
            assert!(NextStep::from_keys(keys.0, keys.1, keys.2).unwrap_err().contains(text));
        }
    }

    #[test]
    fn counting_a_delay_as_a_retry_requires_retry_after_ms() {
        assert_eq!(
            NextStep::HoldGroup(0).with_delay_counted_as_retry(true),
            Ok(NextStep::CountedHoldGroup(0))
        );
        for next in [NextStep::Usual, NextStep::Final, NextStep::Interrupted] {
            assert_eq!(next.with_delay_counted_as_retry(false), Ok(next));
            assert!(
                next.with_delay_counted_as_retry(true)
                    .unwrap_err()
                    .contains("set `retry_after_ms`")
            );
        }
    }
}

//! Saved failures: the errors of steps after which a job has gone on, from
//! [`Level::SAVED_FAILURES`](crate::types::Level::SAVED_FAILURES) on.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::jobs::checkpoints::limits::{NAME_BYTES_MAX, invalid_name_error, oversized_value_error};
use crate::types::{Fence, JobId, Millis};

/// Maximum length of a round's name. It fits a step's name and a count.
pub(crate) const ROUND_BYTES_MAX: usize = 2 * NAME_BYTES_MAX;

/// Maximum length of the line that describes a failure.
pub(crate) const FAILURE_ERROR_BYTES_MAX: usize = 1024;

/// A step's failure that later attempts get instead of running the step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedFailure {
    /// The name of the step.
    pub(crate) name: String,
    /// Distinguishes the calls of a step that is called again after its failure.
    pub(crate) round: String,
    /// The step, wait, call or cursor that followed.
    pub(crate) next: String,
    /// One line, for display.
    pub(crate) error: String,
    /// Set for a script's step.
    pub(crate) exit_code: Option<u8>,
    /// A script's stdout, or what a library needs to restore the error.
    pub(crate) value: Bytes,
    pub(crate) attempt: u32,
    pub(crate) saved_ms: Millis,
}

impl SavedFailure {
    /// Returns the bytes that count toward the limit on a job's saved values.
    pub(crate) fn value_bytes(&self) -> usize {
        self.error.len() + self.value.len()
    }
}

/// What a [`FailureWrite`] does. The last three are for scripts, which remember nothing between
/// their commands, so the cluster tracks their failures and rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FailureOperation {
    /// Saves or rewrites a failure.
    Save,
    /// Lets the step run again in this round.
    Forget,
    /// Says that the job has started a step or opened a cursor since its last timeout.
    GoOn,
    /// Notes a failure, which is saved if the attempt goes on.
    Note,
    /// Like `Note`, for a step that ran beside another.
    NoteParallel,
    /// Says that a script has opened a cursor.
    OpenCursor,
}

/// A running attempt's change to its job's failures. Repeating a write is harmless.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureWrite {
    pub(crate) job: JobId,
    pub(crate) fence: Fence,
    pub(crate) operation: FailureOperation,
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) round: String,
    #[serde(default)]
    pub(crate) next: String,
    #[serde(default)]
    pub(crate) error: String,
    #[serde(default)]
    pub(crate) exit_code: Option<u8>,
    #[serde(default)]
    pub(crate) value: Bytes,
    /// In a note, the `call` of the step's claim.
    #[serde(default)]
    pub(crate) call: u64,
}

impl FailureWrite {
    #[cfg(any(feature = "json", feature = "server"))]
    pub(crate) fn new(
        (job, fence): (JobId, Fence),
        operation: FailureOperation,
        name: &str,
    ) -> Self {
        Self {
            job,
            fence,
            operation,
            name: name.into(),
            round: String::new(),
            next: String::new(),
            error: String::new(),
            exit_code: None,
            value: Bytes::new(),
            call: 0,
        }
    }

    /// Returns an error message if the write is invalid in any state.
    pub(crate) fn validation_error(&self) -> Option<String> {
        let too_long = |key: &str, text: &str, max: usize| {
            (text.len() > max)
                .then(|| format!("`{key}` has {} bytes, and the limit is {max}", text.len()))
        };
        let next_error = || match self.operation == FailureOperation::Save {
            true => invalid_name_error(&self.next)
                .map(|why| format!("`next` must name what followed the failure: {why}")),
            false => (!self.next.is_empty()).then(|| "only a save has `next`: omit it".into()),
        };
        invalid_name_error(&self.name)
            .or_else(next_error)
            .or_else(|| too_long("round", &self.round, ROUND_BYTES_MAX))
            .or_else(|| too_long("error", &self.error, FAILURE_ERROR_BYTES_MAX))
            .or_else(|| oversized_value_error("failed step", &self.name, self.value.len()))
    }
}

/// Returns an error message if `pattern` can match no name.
pub(crate) fn invalid_redo_error(pattern: &str) -> Option<String> {
    invalid_name_error(pattern).map(|_| {
        format!(
            "invalid name to redo: expected 1 to {NAME_BYTES_MAX} bytes without control characters"
        )
    })
}

/// Returns whether a name matches a pattern, in which `*` stands for any text.
#[cfg(any(feature = "json", feature = "server"))]
pub(crate) fn matches_redo(pattern: &str, name: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == name };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inside = name.strip_prefix(first).and_then(|it| it.strip_suffix(last));
    inside.is_some_and(|inside| {
        middle.split('*').try_fold(inside, |rest, part| Some(rest.split_once(part)?.1)).is_some()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_asterisk_is_special_in_a_pattern() {
        for (pattern, name, is_match) in [
            ("card", "card", true),
            ("card", "card-1", false),
            ("*", "card", true),
            ("row-*", "row-", true),
            ("row-*", "a-row-1", false),
            ("a*a", "a", false),
            ("*-é*-2*", "x-é1-2", true),
            ("*b*a*", "ab", false),
            ("row-?", "row-1", false),
            ("[a]", "[a]", true),
        ] {
            assert_eq!(matches_redo(pattern, name), is_match, "{pattern} {name}");
        }
    }
}

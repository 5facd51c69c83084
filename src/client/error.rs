//! Client errors, which also show whether the request may have taken effect.

use std::fmt;
use std::time::Duration;

use crate::phrases::{LEADER_UNREACHABLE, TLS_FAILURE};
use crate::types::JobId;
use crate::wire::message::{Code, LeaderHint, Refusal};

/// Maximum number of job ids in an error message. [`Story::ids`] has all of them.
const IDS_SHOWN_MAX: usize = 3;

/// Why a request failed.
///
/// After [`Error::Unknown`], the request may have taken effect. Every other error means that the
/// request has no effect. See [`Error::is_definite`] and [`Error::is_retryable`].
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The cluster rejected the request. The client retries a temporary rejection
    /// (`RESOURCE_EXHAUSTED`), and returns this error only when the timeout expires.
    #[error("{}: {refusal}{}", story.what, story.describe_responder())]
    Refused {
        /// The last rejection.
        refusal: Box<Refusal>,
        /// The request's history.
        story: Box<Story>,
    },
    /// No node could be reached, or the TLS handshakes failed. Nothing was sent.
    #[error("{}", .0.format_with_advice("no node could be reached", "Are the nodes running at these addresses?"))]
    Unreachable(Box<Story>),
    /// Some nodes responded, but the request could not reach a leader. The request had no effect.
    #[error("{}", .0.format_with_advice("no leader", "A majority of the nodes must be up: see raftq cluster status"))]
    NoLeader(Box<Story>),
    /// The request was sent, but no response arrived. The request may have taken effect, or may
    /// take effect later. Retrying with the same job id is safe, because the request takes effect
    /// at most once.
    #[error("{}: outcome unknown {}; it may have taken effect, or may still do so: retry with the same id", .0.what, .0)]
    Unknown(Box<Story>),
    /// The request timed out and changed nothing. Either it was read-only or it was never sent.
    #[error("{}: no response {}; nothing was changed. Is the timeout too short, or the cluster overloaded?", .0.what, .0)]
    Timeout(Box<Story>),
    /// An argument is invalid. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
}

/// The history of a failed request: the nodes tried, the time taken and the last response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Story {
    /// A description of the request, such as `submit job 0192...`.
    pub what: String,
    /// The jobs that the request concerns.
    pub ids: Vec<JobId>,
    /// The last few addresses tried, most recent last.
    pub asked: Vec<String>,
    /// The number of times the request was sent.
    pub attempts: u32,
    /// Time from the start of the call to its end.
    pub waited: Duration,
    /// The last response or connection error.
    pub last: String,
    /// The last known leader.
    pub leader: Option<LeaderHint>,
}

impl Story {
    /// Formats the error for a request that had no effect. If the cause is known, a specific
    /// message replaces `summary` and `advice`.
    fn format_with_advice(&self, summary: &str, advice: &str) -> String {
        let (summary, advice) = if TLS_FAILURE.occurs_in(&self.last) {
            (
                TLS_FAILURE.text(),
                "Check RAFTQ_CA and RAFTQ_CERT here, and run raftq config check on the node",
            )
        } else if LEADER_UNREACHABLE.occurs_in(&self.last) {
            ("the leader is unreachable", "Make its address reachable")
        } else {
            (summary, advice)
        };
        format!("{}: {summary} {self}; nothing was done. {advice}", self.what)
    }

    fn describe_responder(&self) -> String {
        match (self.asked.last(), self.attempts) {
            (Some(addr), 0 | 1) => format!(" (from {addr})"),
            (Some(addr), tries) => {
                format!(" (from {addr}, try {tries}, {:.1} s)", self.waited.as_secs_f64())
            }
            (None, _) => String::new(),
        }
    }
}

/// Formats the history as `in 2.1 s (3 tries; asked a, b; last: ...)`.
impl fmt::Display for Story {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tries = if self.attempts == 1 { "try" } else { "tries" };
        // A failed connection is not counted as a try.
        let details = [
            (self.attempts > 0).then(|| format!("{} {tries}", self.attempts)),
            (!self.asked.is_empty()).then(|| format!("asked {}", self.asked.join(", "))),
            (!self.last.is_empty()).then(|| format!("last: {}", self.last)),
        ];
        let details: Vec<String> = details.into_iter().flatten().collect();
        write!(f, "in {:.1} s", self.waited.as_secs_f64())?;
        if details.is_empty() { Ok(()) } else { write!(f, " ({})", details.join("; ")) }
    }
}

/// Formats the first few job ids and the number of remaining ones.
pub(crate) fn format_job_ids(ids: &[JobId]) -> String {
    let shown: Vec<String> = ids.iter().take(IDS_SHOWN_MAX).map(ToString::to_string).collect();
    let noun = if ids.len() == 1 { "job" } else { "jobs" };
    match ids.len().saturating_sub(IDS_SHOWN_MAX) {
        0 => format!("{noun} {}", shown.join(", ")),
        more => format!("{noun} {} and {more} more", shown.join(", ")),
    }
}

impl Error {
    /// Returns `true` if the same request may succeed later. After [`Error::Unknown`], a retried
    /// submit must use the same job id.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Refused { refusal, .. } => refusal.is_retryable(),
            Self::Unreachable(_) | Self::NoLeader(_) | Self::Unknown(_) | Self::Timeout(_) => true,
            Self::Invalid(_) => false,
        }
    }

    /// Returns `true` if the request certainly did not and will not take effect.
    #[must_use]
    pub fn is_definite(&self) -> bool {
        match self {
            Self::Refused { refusal, .. } => !refusal.unknown,
            Self::Unknown(_) => false,
            Self::Unreachable(_) | Self::NoLeader(_) | Self::Timeout(_) | Self::Invalid(_) => true,
        }
    }

    /// Returns the request's history, or `None` if the request was invalid.
    #[must_use]
    pub fn story(&self) -> Option<&Story> {
        match self {
            Self::Refused { story, .. }
            | Self::Unreachable(story)
            | Self::NoLeader(story)
            | Self::Unknown(story)
            | Self::Timeout(story) => Some(story),
            Self::Invalid(_) => None,
        }
    }

    /// Returns the refusal, if the cluster rejected the request.
    #[must_use]
    pub fn refusal(&self) -> Option<&Refusal> {
        if let Self::Refused { refusal, .. } = self { Some(refusal) } else { None }
    }

    /// Returns the last known leader.
    #[must_use]
    pub fn leader(&self) -> Option<&LeaderHint> {
        self.story().and_then(|story| story.leader.as_ref())
    }

    /// Returns the number of times the request was sent.
    #[must_use]
    pub fn attempts(&self) -> u32 {
        self.story().map_or(0, |story| story.attempts)
    }

    /// Returns the jobs that the request concerns. After [`Error::Unknown`], check the state of
    /// these jobs.
    #[must_use]
    pub fn ids(&self) -> &[JobId] {
        self.story().map_or(&[], |story| &story.ids)
    }
}

/// Converts an error for use in a list of per-item results.
impl From<&Error> for Refusal {
    fn from(error: &Error) -> Self {
        match error {
            Error::Refused { refusal, .. } => refusal.as_ref().clone(),
            Error::Unreachable(_) | Error::NoLeader(_) => Self::unavailable(error.to_string()),
            Error::Unknown(_) => {
                Self::new(Code::DeadlineExceeded, error.to_string()).with_unknown_outcome()
            }
            Error::Timeout(_) => Self::new(Code::DeadlineExceeded, error.to_string()),
            Error::Invalid(reason) => Self::invalid(reason.clone()),
        }
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self::from(&error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_text_has_cause_nodes_duration_and_hint() {
        let story = Box::new(Story {
            what: "submit job 00000000000000000000000000000000".into(),
            asked: vec!["n1:7101".into(), "n2:7102".into()],
            attempts: 3,
            waited: Duration::from_millis(2100),
            last: "UNAVAILABLE: an election is on".into(),
            ..Story::default()
        });
        let text = Error::NoLeader(story.clone()).to_string();
        assert_eq!(
            text,
            "submit job 00000000000000000000000000000000: no leader in 2.1 s (3 tries; asked n1:7101, \
             n2:7102; last: UNAVAILABLE: an election is on); nothing was done. A majority of the nodes \
             must be up: see raftq cluster status"
        );
        let refused =
            Error::Refused { refusal: Box::new(Refusal::not_found("no such job")), story };
        assert!(
            refused.to_string().ends_with("NOT_FOUND: no such job (from n2:7102, try 3, 2.1 s)")
        );
    }

    #[test]
    fn error_text_omits_the_try_count_if_nothing_was_sent() {
        let story = Story { last: "connection refused".into(), ..Story::default() };
        assert_eq!(story.to_string(), "in 0.0 s (last: connection refused)");
    }

    #[test]
    fn only_an_unknown_outcome_error_is_indefinite() {
        let story = Box::<Story>::default();
        assert!(!Error::Unknown(story.clone()).is_definite());
        assert!(Error::Timeout(story.clone()).is_definite());
        assert!(
            Error::Unreachable(story.clone()).is_definite()
                && Error::Unreachable(story).is_retryable()
        );
        assert!(!Error::Invalid("no seeds".into()).is_retryable());
    }

    #[test]
    fn job_list_in_an_error_is_truncated() {
        let ids = [JobId::default(); 5];
        assert!(format_job_ids(&ids).ends_with(" and 2 more"));
        assert_eq!(format_job_ids(&ids[..1]), "job 00000000000000000000000000000000");
    }
}

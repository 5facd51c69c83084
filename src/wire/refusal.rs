//! Error responses and their codes (`wire-spec.md` §10).

use std::fmt;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::types::{Incarnation, NodeId, Term};

/// A longer message is truncated when it is sent.
pub const MESSAGE_BYTES_MAX: usize = 512;

/// An error code. `NotLeader` and `StaleFence` are specific to raftq; the others follow gRPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Code {
    /// The request is invalid in any state.
    InvalidArgument,
    /// The job, cron or worker does not exist.
    NotFound,
    /// The id or name already exists with other content.
    AlreadyExists,
    /// The current state does not allow the request, and retrying will not help.
    FailedPrecondition,
    /// This node is not the leader. The error identifies the leader, if it is known.
    NotLeader,
    /// A queue is full or a limit is reached. Retry later.
    ResourceExhausted,
    /// The request was accepted but did not complete in time, so its outcome is unknown.
    DeadlineExceeded,
    /// There is no leader, or the node is stopping. Retry later or on another node.
    Unavailable,
    /// The credential is missing, unknown, expired or revoked.
    Unauthenticated,
    /// The credential does not allow the request.
    PermissionDenied,
    /// The attempt is no longer assigned to this worker.
    StaleFence,
    /// The node had an internal error.
    Internal,
}

/// An error response from a node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}")]
pub struct Refusal {
    /// The error code, for programs.
    pub code: Code,
    /// The error message, for people.
    pub message: String,
    /// Whether the outcome is unknown. If `false`, the request has not taken effect and never will.
    pub unknown: bool,
    /// How long to wait before retrying.
    pub retry_after_ms: Option<u64>,
    /// The leader, if known.
    pub leader: Option<LeaderHint>,
    /// The worker's highest registered incarnation. Set if the request used an obsolete
    /// incarnation.
    pub incarnation: Option<Incarnation>,
    /// The index of the first rejected job. Set if an atomic submit was rejected.
    pub item: Option<u32>,
    /// Set if a retry was rejected because the job is a child whose call has ended.
    pub call_ended: bool,
}

/// The leader, as far as a node knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderHint {
    pub id: NodeId,
    /// `HOST:PORT`.
    pub addr: String,
    /// A client ignores a hint if it has already followed a hint with a higher term.
    pub term: Term,
}

impl Code {
    /// Every code, in numeric order.
    pub const ALL: [Self; 12] = [
        Self::InvalidArgument,
        Self::DeadlineExceeded,
        Self::NotFound,
        Self::AlreadyExists,
        Self::PermissionDenied,
        Self::ResourceExhausted,
        Self::FailedPrecondition,
        Self::Internal,
        Self::Unavailable,
        Self::Unauthenticated,
        Self::NotLeader,
        Self::StaleFence,
    ];

    /// Returns the name used on the wire, in logs and in text mode.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::InvalidArgument => "INVALID_ARGUMENT",
            Self::NotFound => "NOT_FOUND",
            Self::AlreadyExists => "ALREADY_EXISTS",
            Self::FailedPrecondition => "FAILED_PRECONDITION",
            Self::NotLeader => "NOT_LEADER",
            Self::ResourceExhausted => "RESOURCE_EXHAUSTED",
            Self::DeadlineExceeded => "DEADLINE_EXCEEDED",
            Self::Unavailable => "UNAVAILABLE",
            Self::Unauthenticated => "UNAUTHENTICATED",
            Self::PermissionDenied => "PERMISSION_DENIED",
            Self::StaleFence => "STALE_FENCE",
            Self::Internal => "INTERNAL",
        }
    }

    /// Returns the numeric code. gRPC codes have their gRPC numbers, and raftq's own start at 100.
    #[must_use]
    pub fn number(self) -> u16 {
        match self {
            Self::InvalidArgument => 3,
            Self::DeadlineExceeded => 4,
            Self::NotFound => 5,
            Self::AlreadyExists => 6,
            Self::PermissionDenied => 7,
            Self::ResourceExhausted => 8,
            Self::FailedPrecondition => 9,
            Self::Internal => 13,
            Self::Unavailable => 14,
            Self::Unauthenticated => 16,
            Self::NotLeader => 100,
            Self::StaleFence => 101,
        }
    }

    /// Returns the code with this number, if this version knows it.
    #[must_use]
    pub fn from_number(number: u16) -> Option<Self> {
        Self::ALL.into_iter().find(|code| code.number() == number)
    }

    /// Returns the code with this name, if this version knows it.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|code| code.as_str() == name)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Refusal {
    /// Creates a definite error: the request has not taken effect and never will.
    #[must_use]
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        let message = message.into();
        Self {
            code,
            message,
            unknown: false,
            retry_after_ms: None,
            leader: None,
            incarnation: None,
            item: None,
            call_ended: false,
        }
    }

    /// Creates a `NOT_LEADER` error that identifies the leader, if it is known.
    #[must_use]
    pub fn not_leader(leader: impl Into<Option<LeaderHint>>) -> Self {
        let leader = leader.into();
        let message = match &leader {
            Some(hint) => format!("node {} at {} leads term {}", hint.id, hint.addr, hint.term),
            None => "this node is not the leader, and the leader is unknown".into(),
        };
        Self { leader, ..Self::new(Code::NotLeader, message) }
    }

    /// Creates a definite `UNAVAILABLE` error.
    #[must_use]
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(Code::Unavailable, message)
    }

    /// Creates a definite `RESOURCE_EXHAUSTED` error with a minimum retry delay.
    #[must_use]
    pub fn exhausted(message: impl Into<String>, retry_after_ms: u64) -> Self {
        let refusal = Self::new(Code::ResourceExhausted, message);
        Self { retry_after_ms: Some(retry_after_ms), ..refusal }
    }

    /// Creates a `DEADLINE_EXCEEDED` error with an unknown outcome.
    #[must_use]
    pub fn deadline_exceeded() -> Self {
        let message = "not decided in time: it may have happened, or happen yet; \
                       ask again with the same id";
        Self { unknown: true, ..Self::new(Code::DeadlineExceeded, message) }
    }

    /// Creates an `INVALID_ARGUMENT` error.
    #[must_use]
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, message)
    }

    /// Creates a `NOT_FOUND` error.
    #[must_use]
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(Code::NotFound, message)
    }

    /// Creates an `ALREADY_EXISTS` error.
    #[must_use]
    pub fn already_exists(message: impl Into<String>) -> Self {
        Self::new(Code::AlreadyExists, message)
    }

    /// Creates a `FAILED_PRECONDITION` error.
    #[must_use]
    pub fn failed_precondition(message: impl Into<String>) -> Self {
        Self::new(Code::FailedPrecondition, message)
    }

    /// Creates a `STALE_FENCE` error.
    #[must_use]
    pub fn stale_fence(message: impl Into<String>) -> Self {
        Self::new(Code::StaleFence, message)
    }

    /// Creates an `INTERNAL` error.
    #[must_use]
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(Code::Internal, message)
    }

    /// Marks the outcome as unknown.
    #[must_use]
    pub fn with_unknown_outcome(self) -> Self {
        Self { unknown: true, ..self }
    }

    /// Returns whether the same request may succeed later or on another node. After an unknown
    /// outcome, a retry must use the same job id.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self.code {
            Code::NotLeader
            | Code::ResourceExhausted
            | Code::DeadlineExceeded
            | Code::Unavailable => true,
            Code::Internal => self.unknown,
            Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::FailedPrecondition
            | Code::Unauthenticated
            | Code::PermissionDenied
            | Code::StaleFence => false,
        }
    }

    /// Returns the message, truncated for sending.
    pub(crate) fn truncated_message(&self) -> &str {
        truncate(&self.message, MESSAGE_BYTES_MAX)
    }
}

/// Truncates `text` to at most `bytes_max` bytes, at a character boundary.
pub(crate) fn truncate(text: &str, bytes_max: usize) -> &str {
    text.get(..text.floor_char_boundary(bytes_max)).unwrap_or(text)
}

/// The encoded error. It includes both the code's number and its name, so that programs can use
/// either.
#[derive(Serialize)]
struct Written<'a> {
    code: u16,
    name: &'static str,
    message: &'a str,
    unknown: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    leader: Option<&'a LeaderHint>,
    #[serde(skip_serializing_if = "Option::is_none")]
    incarnation: Option<Incarnation>,
    #[serde(skip_serializing_if = "Option::is_none")]
    item: Option<u32>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    call_ended: bool,
}

impl Serialize for Refusal {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let written = Written {
            code: self.code.number(),
            name: self.code.as_str(),
            message: self.truncated_message(),
            unknown: self.unknown,
            retry_after_ms: self.retry_after_ms,
            leader: self.leader.as_ref(),
            incarnation: self.incarnation,
            item: self.item,
            call_ended: self.call_ended,
        };
        written.serialize(serializer)
    }
}

#[derive(Deserialize)]
struct Read {
    code: u16,
    #[serde(default)]
    name: String,
    #[serde(default)]
    message: String,
    #[serde(default)]
    unknown: bool,
    retry_after_ms: Option<u64>,
    leader: Option<LeaderHint>,
    incarnation: Option<Incarnation>,
    item: Option<u32>,
    #[serde(default)]
    call_ended: bool,
}

impl<'de> Deserialize<'de> for Refusal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Read {
            code,
            name,
            message,
            unknown,
            retry_after_ms,
            leader,
            incarnation,
            item,
            call_ended,
        } = Read::deserialize(deserializer)?;
        if code == 0 {
            return Err(D::Error::custom("an error response cannot have code 0 (OK)"));
        }
        let (code, message) = match Code::from_number(code) {
            Some(code) => (code, message),
            // A later version defined this error code, so the client can rely only on the `unknown`
            // field.
            None => (Code::Internal, format!("{name} ({code}): {message}")),
        };
        Ok(Self { code, message, unknown, retry_after_ms, leader, incarnation, item, call_ended })
    }
}

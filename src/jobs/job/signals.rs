//! Durable waits, and the signals that end them. A sleep is a wait whose outcome is ignored.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::jobs::checkpoints::limits::{NAME_BYTES_MAX, invalid_name_error};
use crate::jobs::job::Status;
use crate::jobs::options::DURATION_MS_MAX;
use crate::types::{Fence, JobId, Millis};

pub(crate) const SIGNAL_BYTES_MAX: usize = 16 << 10;

/// A running attempt's request for the outcome of a wait. Repeating it is harmless.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitRequest {
    pub(crate) job: JobId,
    pub(crate) fence: Fence,
    pub(crate) name: Arc<str>,
    /// Only the first request for a name sets the deadline.
    pub(crate) timeout_ms: u64,
    #[serde(default)]
    pub(crate) sleep: bool,
    /// Withdraw the attempt if the wait is open. A script cannot unwind by itself.
    #[serde(default)]
    pub(crate) stop: bool,
    /// Distinguishes a repeated request from a second use of the name in the same attempt.
    #[serde(default)]
    pub(crate) call: u64,
}

impl WaitRequest {
    /// Returns an error message if the request is invalid in any state.
    pub(crate) fn validation_error(&self) -> Option<String> {
        signal_name_error(&self.name).or_else(|| {
            (self.timeout_ms > DURATION_MS_MAX)
                .then(|| format!("the wait {:?} exceeds ten years: shorten it", self.name))
        })
    }
}

/// What has happened to one name of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SignalState {
    /// The signal was sent, and no wait has returned it yet.
    Unread,
    /// The wait has started, and has no signal.
    Open,
    Received,
    TimedOut,
}

#[cfg(feature = "server")]
impl SignalState {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Unread => "unread",
            Self::Open => "open",
            Self::Received => "received",
            Self::TimedOut => "timed_out",
        }
    }
}

/// A wait, its signal, or both. The times are wall times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signal {
    pub(crate) name: String,
    pub(crate) state: SignalState,
    #[serde(default)]
    pub(crate) sleep: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<Bytes>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sender: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sent_ms: Option<Millis>,
    /// The deadline, once the wait has started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) until_ms: Option<Millis>,
}

/// The cluster's confirmation that it has stored a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SignalReceipt {
    /// The job's status. A failed job receives the signal only if it is retried.
    pub status: Status,
    /// Whether the job already had this signal, with the same value.
    pub duplicate: bool,
}

/// A signal in the log. The leader converts its value, so the state machine parses no JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSignal {
    pub(crate) job: JobId,
    pub(crate) name: Arc<str>,
    /// The value for a command.
    pub(crate) text: Bytes,
    /// The value for a payload job, unless the sender's text is not JSON.
    pub(crate) json: Option<Bytes>,
}

#[cfg(feature = "server")]
impl NewSignal {
    /// Converts a value that its sender gave as JSON or as text.
    pub(crate) fn new(job: JobId, name: &str, value: Bytes, is_json: bool) -> Result<Self, String> {
        let is_valid = |text: &&str| serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok();
        let json = str::from_utf8(&value).ok().filter(is_valid).map(str::trim_ascii);
        let json = json.or(value.is_empty().then_some("null"));
        let text = match json.map(serde_json::from_str::<Option<String>>) {
            None if is_json => return Err(format!("the value of signal {name:?} is not JSON")),
            Some(Ok(string)) if is_json => string.unwrap_or_default().into(),
            Some(_) | None => value.clone(),
        };
        Ok(Self { job, name: name.into(), text, json: json.map(|it| it.to_owned().into()) })
    }
}

/// Why a wait or a signal was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SignalError {
    NotFound,
    /// The attempt is not running.
    StaleFence,
    /// The request contradicts an earlier one.
    Conflict(String),
    Invalid(String),
    /// The job's state does not allow the signal.
    Rejected(String),
    /// The cluster has reached its resident limit.
    Exhausted,
}

pub(crate) fn signal_name_error(name: &str) -> Option<String> {
    invalid_name_error(name).map(|_| {
        format!(
            "invalid name of a wait or signal: expected 1 to {NAME_BYTES_MAX} bytes without \
             control characters"
        )
    })
}

/// Returns an error message if no job could accept a signal with this name and size.
pub(crate) fn invalid_signal_error(name: &str, value_bytes: usize) -> Option<String> {
    signal_name_error(name).or_else(|| {
        (value_bytes > SIGNAL_BYTES_MAX).then(|| {
            format!(
                "signal {name:?} has a value of {value_bytes} bytes, and the limit is \
                 {SIGNAL_BYTES_MAX}: store the data elsewhere, and send a reference to it"
            )
        })
    })
}

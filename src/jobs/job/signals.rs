//! Durable waits, and the signals that end them. A sleep is a wait whose outcome is ignored.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::jobs::checkpoints::limits::{NAME_BYTES_MAX, invalid_name_error};
use crate::jobs::job::Status;
use crate::jobs::job::children::ChildStatus;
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
    /// Makes the wait one *round* of this signal. A *plain* wait has none, and awaits its own name.
    /// Must stay last, because an empty value is not serialized.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) signal: Option<Arc<str>>,
}

impl WaitRequest {
    /// Creates a plain wait.
    pub(crate) fn new(
        (job, fence): (JobId, Fence),
        name: &str,
        timeout_ms: u64,
        call: u64,
    ) -> Self {
        let name = name.into();
        Self { job, fence, name, timeout_ms, sleep: false, stop: false, call, signal: None }
    }

    /// Returns the name that a sender needs.
    pub(crate) fn signal_name(&self) -> &str {
        self.signal.as_ref().unwrap_or(&self.name)
    }

    /// Returns an error message if the request is invalid in any state.
    pub(crate) fn validation_error(&self) -> Option<String> {
        if self.sleep && self.signal.is_some() {
            return Some(
                "a sleep would discard the value of its `signal`: omit one of them".into(),
            );
        }
        [&self.name, self.signal_name()].into_iter().find_map(signal_name_error).or_else(|| {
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
    /// The name of the wait, or else of the signal.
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
    /// The signal of a round.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) signal: Option<String>,
    /// The name of a round that holds its job. `name` is then the signal's, which a sender needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) wait: Option<String>,
    /// The sender's key for the value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    /// The number of checkpoints that the job had when the wait was resolved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) position: Option<u64>,
    /// The job that a call waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) child: Option<JobId>,
    /// The outcome of a call whose state is [`SignalState::Received`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) child_status: Option<ChildStatus>,
    /// Why the child did not complete, which ends with the innermost cause, or why it never ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) child_error: Option<String>,
    /// The call has no children yet, because the cluster had no room for them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) awaits_room: bool,
}

#[cfg(any(feature = "json", feature = "server"))]
impl Signal {
    /// Returns whether this is the wait `name`, and not a value that was sent under that name.
    #[cfg(feature = "server")]
    pub(crate) fn is_wait_named(&self, name: &str) -> bool {
        self.name == name && (self.child.is_some() || self.until_ms.is_some())
    }

    /// Returns the name that a sender needs.
    pub(crate) fn signal_name(&self) -> &str {
        self.signal.as_ref().unwrap_or(&self.name)
    }

    /// Returns whether the outcome is a timeout, or a child that did not complete.
    pub(crate) fn has_failed(&self) -> bool {
        self.state == SignalState::TimedOut && !self.sleep
            || self.child_status.is_some_and(|status| status != ChildStatus::Completed)
    }
}

/// A signal's value, and its sender's key.
#[cfg(feature = "json")]
#[derive(Clone, Debug)]
pub(crate) struct Received {
    pub(crate) value: Bytes,
    pub(crate) key: Option<String>,
}

#[cfg(feature = "json")]
impl Received {
    pub(crate) fn from_outcome(Signal { value, key, .. }: Signal) -> Option<Self> {
        Some(Self { value: value?, key })
    }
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
    /// Must stay last, because the default is not serialized.
    #[serde(default, skip_serializing_if = "SendOptions::is_plain")]
    pub(crate) options: SendOptions,
}

/// Which of a signal's values a send concerns.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendOptions {
    /// A signal has one value per key. No key counts as one key.
    pub key: Option<String>,
    /// Overwrite the value that failed the job.
    pub replace: bool,
    /// The only wait that may receive the value. Must stay last, because `None` is not serialized.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait: Option<String>,
}

/// A signal as its sender gives it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendRequest {
    pub id: JobId,
    pub name: String,
    pub value: Bytes,
    /// The value is JSON, and not text.
    pub json: bool,
    pub options: SendOptions,
}

impl SendRequest {
    /// Creates a request that sends text.
    #[must_use]
    pub fn text(id: JobId, name: &str, value: impl Into<Bytes>) -> Self {
        Self {
            id,
            name: name.into(),
            value: value.into(),
            json: false,
            options: SendOptions::default(),
        }
    }

    /// Creates a request that sends JSON.
    #[must_use]
    pub fn json(id: JobId, name: &str, value: impl Into<Bytes>) -> Self {
        Self { json: true, ..Self::text(id, name, value) }
    }

    /// Returns an error message if no job could accept the signal.
    pub(crate) fn validation_error(&self) -> Option<String> {
        let SendOptions { key, wait, .. } = &self.options;
        invalid_signal_error(&self.name, key.as_deref(), self.value.len())
            .or_else(|| signal_name_error(wait.as_ref()?))
    }
}

impl SendOptions {
    fn is_plain(&self) -> bool {
        *self == Self::default()
    }
}

#[cfg(feature = "server")]
impl NewSignal {
    /// Converts a value that its sender gave as JSON or as text.
    pub(crate) fn new(job: JobId, name: &str, value: Bytes, is_json: bool) -> Result<Self, String> {
        let is_valid = |text: &&str| serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok();
        // Other values may be binary, so their first bytes are no byte order mark.
        let decoded = match is_json {
            true => crate::text::decode(&value).ok(),
            false => str::from_utf8(&value).ok().map(Into::into),
        };
        let json = decoded.as_deref().filter(is_valid).map(str::trim_ascii);
        let json = json.or((decoded.as_deref() == Some("")).then_some("null"));
        let text = match json.map(serde_json::from_str::<Option<String>>) {
            None if is_json => return Err(format!("the value of signal {name:?} is not JSON")),
            Some(Ok(string)) if is_json => string.unwrap_or_default().into(),
            Some(Err(_)) if is_json => decoded.as_deref().unwrap_or_default().to_owned().into(),
            Some(_) | None => value.clone(),
        };
        let json = json.map(|it| it.to_owned().into());
        Ok(Self { job, name: name.into(), text, json, options: SendOptions::default() })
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
    /// The job's state does not allow the wait or the signal.
    Rejected(String),
    /// The request has left out the children of a call that has none yet.
    NoChildren,
    /// The cluster has reached its resident limit.
    Exhausted,
}

pub(crate) fn signal_name_error(name: &str) -> Option<String> {
    identifier_error("name of a wait or signal", name)
}

pub(crate) fn signal_key_error(key: &str) -> Option<String> {
    identifier_error("key of a signal", key)
}

fn identifier_error(what: &str, text: &str) -> Option<String> {
    invalid_name_error(text).map(|_| {
        format!("invalid {what}: expected 1 to {NAME_BYTES_MAX} bytes without control characters")
    })
}

/// Returns an error message if no job could accept a signal with this name, key and size.
pub(crate) fn invalid_signal_error(
    name: &str,
    key: Option<&str>,
    value_bytes: usize,
) -> Option<String> {
    signal_name_error(name).or_else(|| signal_key_error(key?)).or_else(|| {
        (value_bytes > SIGNAL_BYTES_MAX).then(|| {
            format!(
                "signal {name:?} has a value of {value_bytes} bytes, and the limit is \
                 {SIGNAL_BYTES_MAX}: store the data elsewhere, and send a reference to it"
            )
        })
    })
}

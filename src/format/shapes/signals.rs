//! Waits and signals in JSON and in words.

use base64::prelude::{BASE64_STANDARD, Engine};
use schemars::JsonSchema;
use serde::Serialize;

use crate::format::display::moment;
use crate::format::number::Number;
use crate::format::schema;
use crate::format::shapes::checkpoints::format_short_text_or_byte_size;
use crate::jobs::job::Status;
use crate::jobs::job::children::ChildStatus;
use crate::jobs::job::signals::{Signal, SignalReceipt};
use crate::types::JobId;

/// A job's sleep or wait, or a signal that was sent to the job.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Signal")]
pub(crate) struct SignalShape {
    name: String,
    /// A signal is `unread` until a wait returns it.
    #[schemars(extend("enum" = ["unread", "open", "received", "timed_out"]))]
    state: &'static str,
    sleep: bool,
    /// The value, if it is UTF-8. A job lists its signals without their values.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// The value, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schema::Base64>")]
    value_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sender: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sent_ms: Option<Number>,
    /// The wait's deadline.
    #[serde(skip_serializing_if = "Option::is_none")]
    until_ms: Option<Number>,
    /// The signal of a wait that names one.
    #[serde(skip_serializing_if = "Option::is_none")]
    signal: Option<String>,
    /// In `waiting_for`, the name of such a wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    wait: Option<String>,
    /// The sender's key for the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// The number of steps and cursors that the job had when the wait got its outcome.
    #[serde(skip_serializing_if = "Option::is_none")]
    position: Option<u64>,
    /// The job that a call waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<JobId>")]
    child: Option<String>,
    /// How the child has ended, if the state is `received`. A `purged` child's result is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = ["completed", "failed", "cancelled", "purged"]))]
    child_status: Option<&'static str>,
    /// Why a child did not complete. It ends with the innermost cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    child_error: Option<String>,
    /// The cluster had no room for the children. The next attempt sends them again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    awaits_room: bool,
}

impl SignalShape {
    pub(crate) fn without_value(signal: &Signal) -> Self {
        Self {
            name: signal.name.clone(),
            state: signal.state.as_str(),
            sleep: signal.sleep,
            value: None,
            value_base64: None,
            sender: signal.sender.clone(),
            sent_ms: signal.sent_ms.map(|at| Number(at.0)),
            until_ms: signal.until_ms.map(|at| Number(at.0)),
            signal: signal.signal.clone(),
            wait: signal.wait.clone(),
            key: signal.key.clone(),
            position: signal.position,
            child: signal.child.map(|id| id.to_string()),
            child_status: signal.child_status.map(ChildStatus::as_str),
            child_error: signal.child_error.clone(),
            awaits_room: signal.awaits_room,
        }
    }

    pub(crate) fn with_value(signal: &Signal) -> Self {
        let bytes = signal.value.as_deref();
        let value = bytes.and_then(|bytes| str::from_utf8(bytes).ok()).map(String::from);
        let encoded = bytes.filter(|_| value.is_none()).map(|it| BASE64_STANDARD.encode(it));
        Self { value, value_base64: encoded, ..Self::without_value(signal) }
    }
}

/// The response to an accepted signal.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SignalSent")]
pub(crate) struct SignalReceiptShape {
    /// The job's status. A failed job keeps the signal for its retry.
    #[schemars(with = "Status")]
    status: &'static str,
    /// The job already had this signal, with the same value.
    duplicate: bool,
}

impl From<SignalReceipt> for SignalReceiptShape {
    fn from(receipt: SignalReceipt) -> Self {
        Self { status: receipt.status.as_str(), duplicate: receipt.duplicate }
    }
}

/// Describes an open wait, as in `waits for signal "approval" until TIME`.
pub(crate) fn describe_wait(wait: &Signal) -> String {
    let (name, until) = (&wait.name, wait.until_ms.map(moment).unwrap_or_default());
    match wait.child {
        _ if wait.awaits_room => format!("is waiting for room for child {name:?} until {until}"),
        Some(child) => format!("waits for child {name:?}, job {child}, until {until}"),
        None if wait.sleep => format!("sleeps in {name:?} until {until}"),
        None => format!("waits for signal {name:?} until {until}"),
    }
}

/// Returns the start of a signal's value, or the id of a call's child.
pub(crate) fn format_signal_value(signal: &Signal) -> String {
    if let Some(child) = signal.child.filter(|_| !signal.awaits_room) {
        return format!("job {child}");
    }
    signal.value.as_deref().map(format_short_text_or_byte_size).unwrap_or_default()
}

//! API routes that send a signal to a job, and that make a running attempt wait for one.

use bytes::Bytes;
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::{Error, IgnoredAny};

use crate::format::fields::{deserialize_from_str, deserialize_or_default};
use crate::format::number::Number;
use crate::format::raw_json::raw_member_value;
use crate::format::shapes::signals::{SignalReceiptShape, SignalShape};
use crate::jobs::job::signals::{SendOptions, SendRequest, WaitRequest};
use crate::types::{Fence, JobId};
use crate::web::api::handler::Input;
use crate::web::api::responses::Json;
use crate::web::request::{Call, parse_json};
use crate::web::response::misplaced;
use crate::wire::message::{Refusal, Reply, Request};

/// A signal for a job.
#[derive(JsonSchema)]
#[schemars(rename = "SendSignal", deny_unknown_fields)]
pub(super) struct SendBody {
    /// The name that the job waits for.
    name: String,
    /// Any JSON value of up to 16 KiB, by default `null`. A command receives it as text, and a
    /// string without its quotes.
    #[schemars(with = "Option<serde_json::Value>")]
    value: Bytes,
    /// Identifies one of the signal's many values, in 1 to 128 bytes.
    key: Option<String>,
    /// Correct the last value that a failed job received, which must have the same `key`.
    replace: Option<bool>,
}

impl Input for SendBody {
    async fn read(call: &mut Call) -> Result<Self, Refusal> {
        call.parse_object_with(parse_signal).await
    }
}

/// Takes the value as text, so that numbers keep their digits.
fn parse_signal(body: &[u8]) -> serde_json::Result<SendBody> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Outline {
        name: String,
        value: Option<IgnoredAny>,
        key: Option<String>,
        replace: Option<bool>,
    }

    let Outline { name, value, key, replace } = parse_json(body)?;
    let text = str::from_utf8(body).map_err(serde_json::Error::custom)?;
    let value = value.and_then(|_| raw_member_value(text, "value")).unwrap_or("null");
    Ok(SendBody { name, value: compact_json(value), key, replace })
}

/// Compacts valid JSON, so that a repeated signal matches however it was indented.
fn compact_json(json: &str) -> Bytes {
    let (mut is_in_string, mut is_escaped) = (false, false);
    let kept = json.bytes().filter(|byte| {
        is_in_string ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        is_in_string || !byte.is_ascii_whitespace()
    });
    kept.collect()
}

pub(super) async fn send(call: Call, body: SendBody) -> Result<Json<SignalReceiptShape>, Refusal> {
    let id: JobId = call.name()?;
    call.query.end()?;
    let options =
        SendOptions { key: body.key, replace: body.replace.unwrap_or_default(), wait: None };
    let request = Request::sending_signal(SendRequest {
        options,
        ..SendRequest::json(id, &body.name, body.value)
    })
    .map_err(Refusal::invalid)?;
    let Reply::SignalSent(receipt) = call.ask(request).await? else { return Err(misplaced()) };
    Ok(Json::new(&SignalReceiptShape::from(receipt)))
}

/// A running attempt's wait or sleep.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "WaitForSignal")]
pub(super) struct WaitBody {
    /// The running attempt's fence.
    fence: Number,
    /// 1 to 128 bytes, and unique among the job's waits.
    name: String,
    /// The time limit, which counts from the first request for this name.
    timeout_ms: Number,
    /// The job sleeps, and expects no signal.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    sleep: bool,
    /// Withdraw the attempt at once if the wait is open.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    stop: bool,
    /// A random number that stays the same when this request is resent. With it, a second use of
    /// the name in one attempt is rejected.
    call: Option<Number>,
    /// Take the oldest unread value of this signal, which the job may await again under another
    /// `name`.
    signal: Option<String>,
    /// Wait until this job has finished, instead of for a signal. It must have been submitted with
    /// the waiting job as its `parent`.
    #[serde(default, deserialize_with = "deserialize_from_str")]
    child: Option<JobId>,
}

pub(super) async fn wait_for_signal(
    call: Call,
    body: WaitBody,
) -> Result<Json<SignalShape>, Refusal> {
    if body.signal.as_deref() == Some("") {
        return Err(Refusal::invalid("`signal` is empty: specify a name, or omit it"));
    }
    let wait = WaitRequest {
        job: call.name()?,
        fence: Fence(body.fence.0),
        name: body.name.into(),
        timeout_ms: body.timeout_ms.0,
        sleep: body.sleep,
        stop: body.stop,
        call: body.call.map_or(0, |number| number.0),
        signal: body.signal.map(Into::into),
    };
    call.query.end()?;
    if let Some(fault) = wait.validation_error() {
        return Err(Refusal::invalid(fault));
    }
    if body.child.is_some() && (wait.sleep || wait.signal.is_some()) {
        return Err(Refusal::invalid("a wait for a `child` cannot have `sleep` or `signal`"));
    }
    let Reply::WaitState(signal) = call.ask(Request::Wait(Box::new(wait), body.child)).await?
    else {
        return Err(misplaced());
    };
    Ok(Json::new(&SignalShape::with_value(&signal)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutations::for_each_mutation;

    #[test]
    fn mutated_signal_is_rejected_or_keeps_its_json_value() {
        let valid = br#"{ "name": "value", "key": "value", "value": { "value": [1.50, " a \" b \\", null] } }"#;
        assert!(parse_signal(valid).is_ok());
        let parse = |json: &[u8]| serde_json::from_slice::<serde_json::Value>(json);
        for_each_mutation(valid, |body| {
            if let (Ok(signal), Ok(sent)) = (parse_signal(body), parse(body)) {
                assert_eq!(parse(&signal.value).unwrap(), sent["value"]);
            }
        });
    }
}

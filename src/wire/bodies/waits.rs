//! The frames of waits and signals. Each request has several frame kinds, because an older node
//! would ignore a new key.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::jobs::job::signals::{SendOptions, SendRequest, WaitRequest};
use crate::types::{Fence, JobId};
use crate::wire::error::{WireError, reject_if_invalid};
use crate::wire::frame::Frame;
use crate::wire::request::Request;
use crate::wire::{kind, named};

#[derive(Serialize, Deserialize)]
struct ChildWaitBody {
    job: JobId,
    fence: Fence,
    name: Arc<str>,
    timeout_ms: u64,
    #[serde(default)]
    stop: bool,
    #[serde(default)]
    call: u64,
    child: JobId,
}

pub(super) fn write_wait(wait: &WaitRequest, child: Option<JobId>, out: &mut BytesMut) {
    let Some(child) = child else { return named::encode_into(wait, out) };
    let WaitRequest { job, fence, name, timeout_ms, stop, call, .. } = wait.clone();
    named::encode_into(&ChildWaitBody { job, fence, name, timeout_ms, stop, call, child }, out);
}

pub(super) fn read_wait(name: &'static str, frame: &Frame) -> Result<Request, WireError> {
    let (wait, child) = if frame.kind == kind::WAIT_FOR_CHILD {
        let body: ChildWaitBody = named::decode(name, &frame.body)?;
        let wait = WaitRequest::new((body.job, body.fence), &body.name, body.timeout_ms, body.call);
        (WaitRequest { stop: body.stop, ..wait }, Some(body.child))
    } else {
        (named::decode(name, &frame.body)?, None)
    };
    if wait.signal.is_some() != (frame.kind == kind::WAIT_FOR_NEXT_SIGNAL) {
        let reason = "WAIT_FOR_NEXT_SIGNAL and the key `signal` need each other".into();
        return Err(WireError::Invalid { name, reason });
    }
    reject_if_invalid(name, wait.validation_error())?;
    Ok(Request::Wait(Box::new(wait), child))
}

#[derive(Serialize, Deserialize)]
struct SendBody {
    id: JobId,
    name: String,
    #[serde(default)]
    value: Bytes,
    #[serde(default)]
    json: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    wait: Option<String>,
}

pub(super) fn write_send(send: &SendRequest, out: &mut BytesMut) {
    let SendRequest { id, name, value, json, options: SendOptions { key, replace, wait } } =
        send.clone();
    let wait = wait.filter(|_| !replace);
    named::encode_into(&SendBody { id, name, value, json, key, wait }, out);
}

/// The frame's kind decides which of `key` and `wait` apply.
pub(super) fn read_send(name: &'static str, frame: &Frame) -> Result<Request, WireError> {
    let SendBody { id, name: signal, value, json, key, wait } = named::decode(name, &frame.body)?;
    let missing = |key| WireError::Invalid { name, reason: format!("missing field `{key}`") };
    let (key, wait) = match frame.kind {
        kind::SEND_SIGNAL => (None, None),
        kind::SEND_KEYED_SIGNAL => (Some(key.ok_or_else(|| missing("key"))?), None),
        kind::ANSWER_WAIT => (key, Some(wait.ok_or_else(|| missing("wait"))?)),
        _ => (key, None),
    };
    let options = SendOptions { key, replace: frame.kind == kind::REPLACE_SIGNAL, wait };
    let send = SendRequest { id, name: signal, value, json, options };
    reject_if_invalid(name, send.validation_error())?;
    Ok(Request::SendSignal(Box::new(send)))
}

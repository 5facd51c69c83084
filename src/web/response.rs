//! Builds HTTP responses, and maps error codes to HTTP statuses.

use bytes::Bytes;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER};
use hyper::{StatusCode, header};
use schemars::JsonSchema;
use serde::Serialize;

use crate::format::input_limits::truncate_middle;
use crate::format::number::Number;
use crate::net::http::messages::{Response, whole};
use crate::phrases::SLOW_BODY;
use crate::types::Index;
use crate::wire::message::{Code, Refusal};

/// The header with the log index at which a response was read.
pub const INDEX: HeaderName = HeaderName::from_static("x-raftq-index");

pub const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// Historical reads never change, so they can be cached.
const CACHE_HISTORICAL: HeaderValue = HeaderValue::from_static("private, max-age=3600");

/// The default retry delay for a rejection.
const RETRY_DELAY_MS: u64 = 1000;

const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");

#[must_use]
pub fn bytes(status: StatusCode, kind: HeaderValue, body: impl Into<Bytes>) -> Response {
    let mut answer = hyper::Response::new(whole(body));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, kind);
    headers.insert(CACHE_CONTROL, NO_STORE);
    answer
}

#[must_use]
pub fn json(status: StatusCode, object: &impl Serialize) -> Response {
    match serde_json::to_vec(object) {
        Ok(mut text) => {
            text.push(b'\n');
            bytes(status, JSON, text)
        }
        Err(error) => refused(&Refusal::internal(format!("cannot encode the response: {error}"))),
    }
}

/// Adds the index header, and makes a historical response cacheable.
#[must_use]
pub fn at(index: Index, is_past: bool, mut answer: Response) -> Response {
    let headers = answer.headers_mut();
    headers.insert(INDEX, HeaderValue::from(index.0));
    if is_past {
        headers.insert(CACHE_CONTROL, CACHE_HISTORICAL);
    }
    answer
}

/// An error response.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Refusal")]
pub(super) struct RefusalShape {
    #[schemars(with = "Code")]
    code: &'static str,
    message: String,
    /// The request may have taken effect, or may take effect later. Retry with the same id.
    unknown: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after_ms: Option<Number>,
    /// The position of the first invalid job in a list, from 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    item: Option<u32>,
    /// The worker's current incarnation, if the request named an obsolete one.
    #[serde(skip_serializing_if = "Option::is_none")]
    incarnation: Option<Number>,
    /// A child was not retried, because its call has ended.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    call_ended: bool,
}

impl RefusalShape {
    pub(super) fn new(status: StatusCode, refusal: &Refusal) -> Self {
        let Refusal { code, message, unknown, retry_after_ms, item, .. } = refusal;
        let is_later =
            matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
        let retry_after_ms = retry_after_ms.or(is_later.then_some(RETRY_DELAY_MS));
        Self {
            code: code.as_str(),
            message: truncate_middle(message).into_owned(),
            unknown: *unknown,
            retry_after_ms: retry_after_ms.map(Number),
            item: *item,
            incarnation: refusal.incarnation.map(|current| Number(current.0)),
            call_ended: refusal.call_ended,
        }
    }
}

/// The error for a body that took too long. Its status is 408.
pub(super) fn slow_body_error() -> Refusal {
    Refusal::new(Code::DeadlineExceeded, SLOW_BODY.text())
}

#[must_use]
pub fn status(refusal: &Refusal) -> StatusCode {
    match refusal.code {
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::FailedPrecondition | Code::StaleFence => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::DeadlineExceeded if SLOW_BODY.occurs_in(&refusal.message) => {
            StatusCode::REQUEST_TIMEOUT
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Unavailable | Code::NotLeader if refusal.unknown => StatusCode::GATEWAY_TIMEOUT,
        Code::Unavailable | Code::NotLeader => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[must_use]
pub fn refused(refusal: &Refusal) -> Response {
    refused_with(status(refusal), refusal)
}

/// Builds an error response with an explicit status.
#[must_use]
pub fn refused_with(status: StatusCode, refusal: &Refusal) -> Response {
    let shape = RefusalShape::new(status, refusal);
    let mut answer = json(status, &shape);
    if let Some(Number(ms)) = shape.retry_after_ms {
        // The header is in whole seconds.
        answer.headers_mut().insert(RETRY_AFTER, HeaderValue::from(ms.div_ceil(1000)));
    }
    answer
}

/// Closes the connection after a response. If the request's body was not read, the connection may
/// close anyway, and the client must know not to reuse it.
pub(super) fn with_connection_close(mut answer: Response) -> Response {
    answer.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    answer
}

/// Builds a redirect.
#[must_use]
pub fn see_other(to: &str) -> Response {
    let Ok(to) = HeaderValue::from_str(to) else {
        return refused(&Refusal::invalid("invalid redirect target"));
    };
    let mut answer = bytes(StatusCode::SEE_OTHER, HeaderValue::from_static("text/plain"), "");
    answer.headers_mut().insert(header::LOCATION, to);
    answer
}

/// The error for a reply of the wrong type. The client library never returns such a reply.
#[must_use]
pub fn misplaced() -> Refusal {
    Refusal::internal("unexpected type of response")
}

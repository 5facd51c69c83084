//! HTTP request and response types.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::StatusCode;
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};

use crate::jobs::access::Pass;
use crate::wire::message::Refusal;

/// A response body. An error aborts the connection, so that a partial body cannot look complete.
pub type Body = UnsyncBoxBody<Bytes, io::Error>;

pub type Request = hyper::Request<Incoming>;

pub type Response = hyper::Response<Body>;

/// The result of authentication, stored in the request's extensions.
#[derive(Clone, Debug)]
pub struct Admitted(pub Result<Arc<Pass>, Refusal>);

struct RevocableBody {
    body: Body,
    revoked: BoxFuture<'static, ()>,
}

/// Wraps a body so that it fails when its reader loses access.
#[must_use]
pub fn while_admitted(body: Body, revoked: BoxFuture<'static, ()>) -> Body {
    RevocableBody { body, revoked }.boxed_unsync()
}

impl hyper::body::Body for RevocableBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.revoked.poll_unpin(cx).is_ready() {
            return Poll::Ready(Some(Err(io::ErrorKind::PermissionDenied.into())));
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[must_use]
pub fn whole(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// Creates a plain-text response.
#[must_use]
pub fn text(status: StatusCode, text: impl Into<Bytes>) -> Response {
    let mut answer = hyper::Response::new(whole(text));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    answer
}

//! Counts a large response towards the node's budget until it has been sent.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Frame, SizeHint};

use crate::net::http::messages::{Body, Response};
use crate::net::session::admission;
use crate::net::shared::{Budget, Hold};
use crate::wire::message::Refusal;

/// A response up to this size is not counted. A larger one is passed on in pieces of this size,
/// because hyper copies each piece into a buffer that never shrinks.
const CHUNK_BYTES: usize = 32 << 10;

/// Reserves the memory of a complete response. Streams have their own limits. Fails only if
/// `is_repeatable`, because the caller of a write must learn its outcome.
pub(crate) fn charge_to_budget(
    response: Response,
    budget: &Budget,
    is_repeatable: bool,
) -> Result<Response, Refusal> {
    let bytes = response.body().size_hint().exact().and_then(|it| usize::try_from(it).ok());
    let Some(bytes) = bytes.filter(|bytes| *bytes > CHUNK_BYTES) else { return Ok(response) };
    let bytes_max = if is_repeatable { budget.bytes_max() } else { usize::MAX };
    let hold = budget.reserve_with_limit_override(bytes.min(bytes_max), bytes_max);
    let hold = hold.ok_or_else(|| admission::full("too many large responses are being sent"))?;
    Ok(response
        .map(|body| BudgetedBody { body, rest: Bytes::new(), _reservation: hold }.boxed_unsync()))
}

struct BudgetedBody {
    body: Body,
    /// What remains of the body's current frame.
    rest: Bytes,
    _reservation: Hold,
}

impl hyper::body::Body for BudgetedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(cx)?).map(Frame::into_data) {
                Some(Ok(data)) => self.rest = data,
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }
        let count = self.rest.len().min(CHUNK_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(count)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.body.size_hint().lower() + self.rest.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::http::messages::whole;

    #[test]
    fn exhausted_budget_rejects_only_large_read_responses() {
        let budget = Budget::new(3 * CHUNK_BYTES);
        let count = |bytes, is_repeatable| {
            charge_to_budget(Response::new(whole(vec![7; bytes])), &budget, is_repeatable)
        };
        let first = count(2 * CHUNK_BYTES + 1, true).unwrap();
        assert!(count(CHUNK_BYTES + 1, true).is_err_and(|refusal| refusal.is_retryable()));
        assert!(count(CHUNK_BYTES, true).is_ok() && count(9 * CHUNK_BYTES, false).is_ok());
        let sent = crate::tasks::block_on(first.into_body().collect()).unwrap().to_bytes();
        assert_eq!(sent, vec![7; 2 * CHUNK_BYTES + 1]);
        assert_eq!(budget.held(), 0);
    }
}

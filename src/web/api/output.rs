//! The API route for a job's output, optionally followed until the job finishes.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::stream::unfold;
use http_body_util::StreamBody;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::StatusCode;
use hyper::body::Frame;
use hyper::header::HeaderValue;

use crate::client::error::Error;
use crate::client::output::{Heard, OutputReader};
use crate::net::shared::Ctx;
use crate::types::JobId;
use crate::web::api::arrays;
use crate::web::api::responses::Text;
use crate::web::request::Call;
use crate::web::response;
use crate::wire::message::Refusal;

/// The output stream of one client.
struct OutputStream {
    ctx: Arc<Ctx>,
    reader: OutputReader,
    /// The item that was read before the response started.
    first: Option<Heard>,
    /// A download of the full output fails instead, because its worker may never return.
    retries: bool,
    is_full: bool,
}

pub(super) async fn get(mut call: Call) -> Result<Text, Refusal> {
    let id: JobId = call.name()?;
    let follow = call.query.get("follow")?.unwrap_or(false);
    let is_full = call.query.get("full")?.unwrap_or(false);
    call.query.end()?;
    if call.pass.is_bound() {
        // Check that the caller may see the job's queue.
        call.client().get(id).await?;
    }
    let reader = call.client().output(id);
    let reader = if is_full { reader.full() } else { reader };
    let mut reader = if follow { reader.follow() } else { reader };
    // The first item shows whether the job exists.
    let first = reader.next().await?;
    let kind = HeaderValue::from_static("text/plain; charset=utf-8");
    let mut answer = response::bytes(StatusCode::OK, kind, Bytes::new());
    if !matches!(first, Some(Heard::Attempt { .. })) {
        arrays::add_warning_header_if_array(&call, id, &mut answer).await;
    }
    let printed =
        OutputStream { ctx: call.ctx, reader, first, retries: follow || !is_full, is_full };
    let parts = unfold(Some(printed), |printed| async move {
        let mut printed = printed?;
        let part = printed.next().await.transpose()?;
        // Nothing follows an error.
        let rest = part.is_ok().then_some(printed);
        Some((part.map(Frame::data), rest))
    });
    answer.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    *answer.body_mut() = UnsyncBoxBody::new(StreamBody::new(parts));
    Ok(Text(answer))
}

impl OutputStream {
    /// Returns the next bytes, or `None` at the end.
    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        let draining = self.ctx.stop.draining();
        loop {
            let event = match self.first.take() {
                Some(event) => Ok(Some(event)),
                None => futures::select_biased! {
                    event = self.reader.next().fuse() => event,
                    _ = draining.recv().fuse() => return Err(io::Error::other("node is stopping")),
                },
            };
            match event {
                Ok(Some(Heard::Bytes(bytes))) => return Ok(Some(bytes)),
                Ok(Some(Heard::Dropped(count))) => {
                    return Ok(Some(format!("\n... {count} bytes dropped\n").into()));
                }
                Ok(Some(Heard::Lost { why, .. })) if self.is_full => {
                    return Ok(Some(format!("\n... more may be missing: {why}\n").into()));
                }
                Ok(Some(_)) => {}
                Ok(None) => return Ok(None),
                // The job is gone.
                Err(error @ Error::Refused { .. }) => return Err(io::Error::other(error)),
                Err(error) if !self.retries => return Err(io::Error::other(error)),
                // No node is reachable at the moment. The reader keeps its position.
                Err(error) => log::debug!("an output stream will retry: {error}"),
            }
        }
    }
}

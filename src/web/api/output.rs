//! The API route for a job's output, optionally followed until the job finishes.
//!
//! Plain text has nothing but the output and marks for its gaps. Clients and proxies close a silent
//! response after some minutes, so the route also offers server-sent events, which have keepalives.

use std::io;
use std::time::Duration;

use async_std::future::timeout;
use bytes::Bytes;
use futures::stream::{BoxStream, iter, unfold};
use futures::{FutureExt, StreamExt};
use http_body_util::StreamBody;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::StatusCode;
use hyper::body::Frame;
use hyper::header::HeaderValue;

use crate::client::error::Error;
use crate::format::shapes::output::{MISSED_NOTICE, PartEncoder};
use crate::jobs::job::output_event::Heard;
use crate::net::permits::Place;
use crate::types::JobId;
use crate::web::api::arrays;
use crate::web::api::events::accepts_event_stream;
use crate::web::api::responses::JobOutput;
use crate::web::request::Call;
use crate::web::response;
use crate::wire::message::Refusal;

/// The longest silence of an event stream.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// The output stream of one client.
struct OutputStream {
    call: Call,
    events: BoxStream<'static, Result<Heard, Error>>,
    /// Set if the client wants server-sent events.
    parts: Option<PartEncoder>,
    follows: bool,
    is_full: bool,
    /// The text so far ends within a line.
    is_in_line: bool,
    _permit: Option<Place>,
}

pub(super) async fn get(mut call: Call) -> Result<JobOutput, Refusal> {
    let id: JobId = call.name()?;
    let follows = call.query.get("follow")?.unwrap_or(false);
    let is_full = call.query.get("full")?.unwrap_or(false);
    call.query.end()?;
    let permit = follows.then(|| call.site.admit_follower()).transpose()?;
    if call.pass.is_bound() {
        // Check that the caller may see the job's queue.
        call.client().get(id).await?;
    }
    let reader = call.client().output(id);
    let reader = if is_full { reader.full() } else { reader };
    let mut reader = if follows { reader.follow() } else { reader };
    // The first item shows whether the job exists.
    let first = reader.next().await?;
    let parts = accepts_event_stream(&call).then(PartEncoder::default);
    let kind = if parts.is_some() { "text/event-stream" } else { "text/plain; charset=utf-8" };
    let mut answer = response::bytes(StatusCode::OK, HeaderValue::from_static(kind), Bytes::new());
    if !matches!(first, Some(Heard::Attempt { .. })) {
        arrays::add_warning_header_if_array(&call, id, &mut answer).await;
    }
    let events = iter(first.map(Ok)).chain(reader.into_stream()).boxed();
    let printed =
        OutputStream { call, events, parts, follows, is_full, is_in_line: false, _permit: permit };
    let frames = unfold(Some(printed), |printed| async move {
        let mut printed = printed?;
        let part = printed.next().await.transpose()?;
        // Nothing follows an error.
        let rest = part.is_ok().then_some(printed);
        Some((part.map(Frame::data), rest))
    });
    answer.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    *answer.body_mut() = UnsyncBoxBody::new(StreamBody::new(frames));
    Ok(JobOutput(answer))
}

impl OutputStream {
    /// Returns the next bytes, or `None` at the end.
    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        if self.parts.is_none() {
            return self.next_output().await;
        }
        // The stream keeps its request in progress if this wait times out.
        let keepalive = |_| Ok(Some(Bytes::from_static(b": still here\n\n")));
        timeout(KEEPALIVE_INTERVAL, self.next_output()).await.unwrap_or_else(keepalive)
    }

    async fn next_output(&mut self) -> io::Result<Option<Bytes>> {
        let draining = self.call.ctx.stop.draining();
        loop {
            let event = futures::select_biased! {
                event = self.events.next().fuse() => event,
                _ = draining.recv().fuse() => return Err(io::Error::other("node is stopping")),
            };
            match event {
                Some(Ok(event)) => {
                    let bytes = self.encode(event)?;
                    if !bytes.is_empty() {
                        return Ok(Some(bytes));
                    }
                }
                None => return Ok(None),
                // The job is gone.
                Some(Err(error @ Error::Refused { .. })) => return Err(io::Error::other(error)),
                // The worker that has the full output may never return.
                Some(Err(error)) if self.is_full && !self.follows => {
                    return Err(io::Error::other(error));
                }
                // No node is reachable at the moment. The reader keeps its position.
                Some(Err(error)) => log::debug!("an output stream will retry: {error}"),
            }
        }
    }

    fn encode(&mut self, event: Heard) -> io::Result<Bytes> {
        if let Some(parts) = &mut self.parts {
            let is_gap = self.is_full && matches!(event, Heard::Lost { .. });
            let mut text = String::new();
            for part in parts.encode(if is_gap { &Heard::Missed } else { &event }) {
                text += &format!("data: {}\n\n", serde_json::to_string(&part)?);
            }
            return Ok(text.into());
        }
        let mark = match event {
            Heard::Bytes(bytes) => {
                self.is_in_line = bytes.last().map_or(self.is_in_line, |byte| *byte != b'\n');
                return Ok(bytes);
            }
            Heard::Dropped(count) => format!("{count} bytes dropped"),
            Heard::Missed => MISSED_NOTICE.into(),
            Heard::End if self.follows => {
                "the stored output follows, which may omit or repeat lines".into()
            }
            Heard::Lost { why, .. } if self.is_full => format!("more may be missing: {why}"),
            Heard::Waits
            | Heard::Attempt { .. }
            | Heard::Later
            | Heard::End
            | Heard::Lost { .. }
            | Heard::Over(_) => {
                return Ok(Bytes::new());
            }
        };
        let line_end = if std::mem::take(&mut self.is_in_line) { "\n" } else { "" };
        Ok(format!("{line_end}... {mark}\n").into())
    }
}

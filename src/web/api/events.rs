//! Job events in log order, by long polling or as server-sent events.
//!
//! An event's id is its log position, so a client can resume at any node.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use async_std::task;
use bytes::Bytes;
use futures::stream::unfold;
use futures::{Stream, StreamExt};
use http_body_util::StreamBody;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::StatusCode;
use hyper::body::Frame;
use hyper::header::{ACCEPT, HeaderValue};
use schemars::{JsonSchema, SchemaGenerator};
use serde::Serialize;

use crate::format::change::EventShape;
use crate::format::values;
use crate::jobs::change::Position;
use crate::net::http::messages::Response;
use crate::net::permits::Place;
use crate::net::replica_queries;
use crate::net::shared::Ctx;
use crate::web::api::operation::Operation;
use crate::web::api::parameters::LAST_EVENT_ID;
use crate::web::api::responses::{Json, Output};
use crate::web::request::{Call, wait_ms};
use crate::web::response;
use crate::web::response::{RefusalShape, misplaced};
use crate::wire::message::{Code, Refusal, Reply, Request, Watch, Watched};
use crate::wire::rights;

/// Maximum duration of one poll. A keepalive is then sent, which detects a closed connection.
const POLL_MS: u64 = 10_000;

/// Minimum pause between polls, so that events arriving one by one are batched.
const POLL_PAUSE: Duration = Duration::from_millis(50);

/// Pause after a poll failed temporarily.
const ERROR_PAUSE: Duration = Duration::from_millis(500);

/// A page of events.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Events")]
pub(super) struct EventsShape<'a> {
    events: Vec<EventShape<'a>>,
    /// The position to resume from, on any node.
    next: String,
}

/// The response to a request for events.
pub(super) enum Events {
    Page(Json<EventsShape<'static>>),
    Stream(Response),
    Expired(Refusal),
}

impl Output for Events {
    fn into_response(self) -> Response {
        match self {
            Self::Page(page) => page.into_response(),
            Self::Stream(stream) => stream,
            Self::Expired(refusal) => response::refused_with(StatusCode::GONE, &refusal),
        }
    }

    fn describe(operation: &mut Operation<'_>) {
        operation.add_parameter("header", &LAST_EVENT_ID);
        Json::<EventsShape<'_>>::describe(operation);
        let about = "Server-sent events. Each `change` has a position as its id, and an `Event` as \
            its data. If the client falls too far behind, the stream ends with a `gone` event.";
        let stream = serde_json::json!({ "type": "string", "description": about });
        operation.add_response_content("text/event-stream", stream);
        let refusal = SchemaGenerator::subschema_for::<RefusalShape>;
        operation.add_json_response(StatusCode::GONE, "The position has expired.", refusal);
    }
}

fn parse_watch(call: &mut Call) -> Result<Watch, Refusal> {
    let after = call.query.by("after", |text| match text {
        "oldest" => Ok(None),
        text => text.parse::<Position>().map(Some).map_err(|error| format!("{error}; or oldest")),
    })?;
    // A reconnecting browser sends its last position, which overrides the URL.
    let last = call.headers.get("last-event-id").and_then(|id| id.to_str().ok());
    let last = last.and_then(|id| id.parse::<Position>().ok());
    Ok(Watch {
        after: last.or(after.flatten()),
        oldest: last.is_none() && after == Some(None),
        queue: call.query.get("queue")?,
        job: call.query.get("job")?,
        no_progress: !call.query.get("progress")?.unwrap_or(true),
        wait_ms: 0,
    })
}

async fn poll_watch(ctx: &Ctx, watch: Watch) -> Result<Watched, Refusal> {
    let wait = Duration::from_millis(watch.wait_ms);
    let Reply::Watched(watched) = replica_queries::reply(ctx, Request::Watch(watch), wait).await?
    else {
        return Err(misplaced());
    };
    Ok(watched)
}

pub(super) async fn get(mut call: Call) -> Result<Events, Refusal> {
    let mut watch = parse_watch(&mut call)?;
    let wait = call.query.by("wait", values::duration)?;
    call.query.end()?;
    rights::check(&call.pass, &Request::Watch(watch.clone()))?;
    if accepts_event_stream(&call) {
        return stream_events(call, watch).await;
    }
    watch.wait_ms = wait_ms(wait);
    match poll_watch(&call.ctx, watch).await {
        Ok(Watched { events, next }) => {
            let events = events.iter().map(EventShape::from).collect();
            let shape = EventsShape { events, next: next.to_string() };
            Ok(Events::Page(Json::new(&shape)))
        }
        Err(refusal) if refusal.code == Code::FailedPrecondition => Ok(Events::Expired(refusal)),
        Err(refusal) => Err(refusal),
    }
}

pub(super) fn accepts_event_stream(call: &Call) -> bool {
    let kind = call.headers.get(ACCEPT).and_then(|kind| kind.to_str().ok());
    kind.is_some_and(|kind| kind.contains("text/event-stream"))
}

/// The event stream of one client.
struct Changes {
    ctx: Arc<Ctx>,
    watch: Watch,
    ready: VecDeque<Bytes>,
    is_over: bool,
    _permit: Place,
}

async fn stream_events(call: Call, mut watch: Watch) -> Result<Events, Refusal> {
    let full = || Refusal::exhausted("too many open event streams", 1000);
    let place = match watch.job {
        Some(_) => call.site.admit_follower()?,
        None => call.site.streams.take().ok_or_else(full)?,
    };
    // The first poll returns immediately with the start position. The poll fails if that position
    // has expired.
    let Watched { events, next } = match poll_watch(&call.ctx, watch.clone()).await {
        Ok(watched) => watched,
        Err(refusal) if refusal.code == Code::FailedPrecondition => {
            return Ok(Events::Expired(refusal));
        }
        Err(refusal) => return Err(refusal),
    };
    // Send a position only after all earlier events, because a client resumes from the last id.
    let begun = if events.is_empty() { format!("id: {next}\n: go\n\n") } else { ": go\n\n".into() };
    let mut ready = VecDeque::from([Bytes::from(begun)]);
    ready.extend(events.iter().map(encode_event));
    (watch.after, watch.oldest, watch.wait_ms) = (Some(next), false, POLL_MS);
    let ctx = Arc::clone(&call.ctx);
    let changes = Changes { ctx: call.ctx, watch, ready, is_over: false, _permit: place };
    Ok(Events::Stream(event_stream_response(
        &ctx,
        unfold(changes, |mut changes| async move {
            let next = changes.next_sse_message().await?;
            Some((next, changes))
        }),
    )))
}

/// Creates a server-sent event response. The stream ends at shutdown, and clients resume at another
/// node.
pub(in crate::web) fn event_stream_response(
    ctx: &Ctx,
    lines: impl Stream<Item = Bytes> + Send + 'static,
) -> Response {
    let draining = ctx.stop.draining();
    let lines = lines.take_until(async move { draining.recv().await.is_err() });
    let kind = HeaderValue::from_static("text/event-stream");
    let mut answer = response::bytes(StatusCode::OK, kind, Bytes::new());
    // A buffering proxy would delay the events.
    answer.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    let frames = lines.map(|line| Ok(Frame::data(line)));
    *answer.body_mut() = UnsyncBoxBody::new(StreamBody::new(frames));
    answer
}

fn encode_event(event: &crate::jobs::change::Event) -> Bytes {
    let data = serde_json::to_string(&EventShape::from(event));
    let data = data.unwrap_or_else(|error| format!("{{\"error\":{:?}}}", error.to_string()));
    Bytes::from(format!("id: {}\nevent: change\ndata: {data}\n\n", event.position))
}

impl Changes {
    async fn next_sse_message(&mut self) -> Option<Bytes> {
        loop {
            if let Some(line) = self.ready.pop_front() {
                return Some(line);
            }
            if self.is_over {
                return None;
            }
            task::sleep(POLL_PAUSE).await;
            match poll_watch(&self.ctx, self.watch.clone()).await {
                Ok(Watched { events, next }) if events.is_empty() => {
                    self.watch.after = Some(next);
                    return Some(Bytes::from(format!("id: {next}\n: still here\n\n")));
                }
                Ok(Watched { events, next }) => {
                    self.watch.after = Some(next);
                    self.ready.extend(events.iter().map(encode_event));
                }
                // The client read too slowly, and would miss events.
                Err(refusal) if refusal.code == Code::FailedPrecondition => {
                    self.is_over = true;
                    let body = serde_json::json!({ "message": refusal.message });
                    return Some(Bytes::from(format!("event: gone\ndata: {body}\n\n")));
                }
                Err(refusal) => {
                    log::debug!("an event stream will retry: {refusal}");
                    task::sleep(ERROR_PAUSE).await;
                }
            }
        }
    }
}

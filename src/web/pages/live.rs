//! Sends an open page a heartbeat every second, with the applied index and any warning.
//!
//! The script reloads the page's content when the index changes. If the heartbeats stop, the script
//! reports that the node is not responding.

use std::sync::Arc;
use std::time::Duration;

use async_std::task;
use bytes::Bytes;
use futures::stream::unfold;
use serde_json::json;

use crate::net::http::messages::Response;
use crate::net::permits::Place;
use crate::net::shared::Ctx;
use crate::web::api::events::event_stream_response;
use crate::web::pages::layout::{Warning, Zone};
use crate::web::request::{Call, applied};
use crate::wire::message::Refusal;

/// `ui/connection.js` tolerates about three missed heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

struct Heartbeats {
    ctx: Arc<Ctx>,
    zone: Zone,
    has_started: bool,
    _permit: Place,
}

pub(super) fn stream_index_and_warning(call: Call) -> Result<Response, Refusal> {
    call.query.end()?;
    let full = || Refusal::exhausted("too many pages are open on this node", 5000);
    let place = call.site.streams.take().ok_or_else(full)?;
    let (ctx, zone) = (Arc::clone(&call.ctx), Zone::from_headers(&call.headers));
    let beats = Heartbeats { ctx: call.ctx, zone, has_started: false, _permit: place };
    Ok(event_stream_response(
        &ctx,
        unfold(beats, |mut beats| async move { Some((beats.next().await, beats)) }),
    ))
}

impl Heartbeats {
    async fn next(&mut self) -> Bytes {
        if std::mem::replace(&mut self.has_started, true) {
            task::sleep(HEARTBEAT_INTERVAL).await;
        }
        let warning = Warning::current(&self.ctx).map(|warning| warning.text(&self.zone));
        let beat = json!({ "index": applied(&self.ctx).to_string(), "warning": warning });
        Bytes::from(format!("data: {beat}\n\n"))
    }
}

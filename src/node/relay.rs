//! Relays requests to the leader, for callers that can reach only this node.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;

use crate::client::client::{CallOptions, Client, RelayCheck};
use crate::jobs::access::Pass;
use crate::net::shared::Relay;
use crate::net::stalls::StallEpoch;
use crate::wire::message::{Refusal, Reply, Request};

/// Timeout of a relayed request. A client must get a response within 5 s.
const RELAY_TIMEOUT: Duration = Duration::from_millis(4800);

/// Sends requests through the client library, which finds the leader and retries.
pub(super) struct LeaderRelay(pub(super) Client);

impl Relay for LeaderRelay {
    fn forward(&self, pass: &Arc<Pass>, request: Request) -> BoxFuture<'static, Reply> {
        let client = self.0.for_relay(pass, Arc::new(StallEpoch::current()));
        let relayed = async move {
            let reply = client.call(request, CallOptions::timeout(RELAY_TIMEOUT)).await;
            reply.unwrap_or_else(|error| Reply::Refused(Refusal::from(&error)))
        };
        relayed.boxed()
    }
}

impl RelayCheck for StallEpoch {
    /// A write is not relayed, or relayed again, after a stall.
    fn refusal(&self) -> Option<Refusal> {
        self.ensure_no_stall_since().err()
    }
}

//! Limits the retries of the requests that a node sends for its HTTP callers.

use std::time::Duration;

use hyper::header::HeaderMap;

use crate::client::client::RelayCheck;
use crate::client::clock;
use crate::client::moment::Moment;
use crate::net::stalls::StallEpoch;
use crate::wire::message::Refusal;

/// A client that retries by itself sends this header. Without it, the client could time out while
/// the node is retrying, and would take a full cluster for an outage.
const RETRY_MS: &str = "raftq-retry-ms";

/// The limits of one caller's request.
#[derive(Debug)]
pub(super) struct RelayLimits {
    epoch: StallEpoch,
    exhausted_deadline: Moment,
}

impl RelayLimits {
    /// Returns the limits of an HTTP request that has just arrived.
    pub(super) fn from_headers(epoch: StallEpoch, headers: &HeaderMap) -> Result<Self, Refusal> {
        let Some(value) = headers.get(RETRY_MS) else {
            return Ok(Self { epoch, exhausted_deadline: Moment::NEVER });
        };
        let retry_ms = value.to_str().ok().and_then(|text| text.parse().ok()).ok_or_else(|| {
            Refusal::invalid("invalid Raftq-Retry-Ms: expected a whole number of milliseconds")
        })?;
        Ok(Self { epoch, exhausted_deadline: clock::now().after(Duration::from_millis(retry_ms)) })
    }
}

impl RelayCheck for RelayLimits {
    /// A write is not forwarded, or forwarded again, after a stall.
    fn refusal(&self) -> Option<Refusal> {
        self.epoch.ensure_no_stall_since().err()
    }

    fn exhausted_deadline(&self) -> Moment {
        self.exhausted_deadline
    }
}

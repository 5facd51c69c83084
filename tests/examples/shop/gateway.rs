//! A stand-in for a payment provider's HTTP API.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raftq::JobId;

const CARD_LIMIT_CENTS: u64 = 100_000;

pub(super) struct Response {
    pub(super) status: u16,
    pub(super) retry_after: Duration,
}

/// Shared by all attempts, as an HTTP client or a database pool would be.
#[derive(Default)]
pub(super) struct Gateway {
    requests: AtomicU64,
}

impl Gateway {
    /// Responds with 402 above the card's limit, and with 429 to the first of every 100 other
    /// requests. A real provider uses the idempotency key to charge only once if a job runs twice.
    pub(super) async fn charge(&self, _idempotency_key: JobId, cents: u64) -> Response {
        tokio::time::sleep(Duration::from_millis(20)).await;
        let status = match cents {
            _ if cents > CARD_LIMIT_CENTS => 402,
            _ if self.requests.fetch_add(1, Ordering::Relaxed).is_multiple_of(100) => 429,
            _ => 200,
        };
        Response { status, retry_after: Duration::from_millis(100) }
    }
}

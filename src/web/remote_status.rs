//! Fetches another node's metrics in text mode.

use std::time::Duration;

use async_std::future::timeout;
use futures::{AsyncReadExt, AsyncWriteExt};

use crate::client::connection::local_auth_proof;
use crate::net::connection;
use crate::net::shared::Ctx;

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// Fetches a node's metrics. The request does not count as a scrape.
pub(super) async fn fetch_metrics(ctx: &Ctx, address: &str) -> Result<String, String> {
    let asked = timeout(STATUS_TIMEOUT, async {
        let mut stream = connection::dial(ctx, address).await?;
        let _proof = local_auth_proof(stream.socket());
        stream.write_all(b"metrics\n").await?;
        let mut text = String::new();
        stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut text).await?;
        std::io::Result::Ok(text)
    });
    let text = match asked.await {
        Ok(text) => text.map_err(|error| format!("{address}: {error}"))?,
        Err(_) => return Err(format!("{address} did not respond in time")),
    };
    // The last line shows that the response is complete.
    match text.strip_suffix("OK\n") {
        Some(metrics) => Ok(metrics.into()),
        None => Err(format!("{address} did not return its metrics")),
    }
}

/// Returns the integer value of a metric without labels.
#[must_use]
pub(super) fn metric_value(metrics: &str, name: &str) -> Option<u64> {
    let line = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    line.trim().parse().ok()
}

//! Caches the leader's cluster status, so that it is fetched at most twice a second.

use std::time::Duration;

use async_std::future::timeout;
use async_std::sync::Mutex;

use crate::client::client::{CallOptions, Client};
use crate::clock;
use crate::net::replica_queries;
use crate::net::shared::Ctx;
use crate::web::response::misplaced;
use crate::wire::health::Health;
use crate::wire::message::{Refusal, Request};
use crate::wire::reads::{Findings, Viewpoint};

/// How long a cached status is used.
const CACHE_TTL: Duration = Duration::from_millis(500);

/// How long to wait for the leader before using this node's view. The timeout is short because a
/// user is waiting.
const STATUS_TIMEOUT: Duration = Duration::from_millis(800);

/// The last status with its findings, and when it was fetched.
#[derive(Debug, Default)]
pub struct Cluster(Mutex<Option<(Duration, Health)>>);

impl Cluster {
    /// Returns the leader's view of the cluster. Falls back to this node's view if no leader
    /// responds in time.
    pub(super) async fn cached_or_fetched_health(
        &self,
        client: &Client,
        ctx: &Ctx,
    ) -> Result<Health, Refusal> {
        let mut last = self.0.lock().await;
        if let Some((at, health)) = &*last
            && clock::monotonic().saturating_sub(*at) < CACHE_TTL
        {
            return Ok(health.clone());
        }
        let asked = client.call(
            Request::GetClusterStatus(Viewpoint::Leader, Findings::Include),
            CallOptions::timeout(STATUS_TIMEOUT),
        );
        let reply = match timeout(STATUS_TIMEOUT, asked).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(_)) | Err(_) => {
                let own = Request::GetClusterStatus(Viewpoint::Local, Findings::Include);
                replica_queries::reply(ctx, own, Duration::ZERO).await?
            }
        };
        let health = Health::from_reply(reply).ok_or_else(misplaced)?;
        *last = Some((clock::monotonic(), health.clone()));
        Ok(health)
    }
}

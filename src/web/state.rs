//! The state that all requests to a node's pages and API share.

use crate::client::client::Client;
use crate::net::permits::Places;
use crate::net::shared::Ctx;
use crate::web::cluster::Cluster;
use crate::web::origin_check::Hosts;
use crate::wire::health::Health;
use crate::wire::message::Refusal;

#[derive(Debug)]
pub struct Inner {
    pub client: Client,
    pub cluster: Cluster,
    /// Slots for open event streams.
    pub streams: Places,
    /// Slots for backups in progress.
    pub backups: Places,
    pub hosts: Hosts,
}

impl Inner {
    /// Returns the leader's view of the cluster, with the findings.
    pub(crate) async fn cached_or_fetched_health(&self, ctx: &Ctx) -> Result<Health, Refusal> {
        self.cluster.cached_or_fetched_health(&self.client, ctx).await
    }
}

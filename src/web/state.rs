//! The state that all requests to a node's pages and API share.

use crate::client::client::Client;
use crate::net::permits::{Place, Places};
use crate::net::shared::Ctx;
use crate::net::shared::HTTP_CONNECTIONS_MAX;
use crate::web::cluster::Cluster;
use crate::web::origin_check::Hosts;
use crate::wire::health::Health;
use crate::wire::message::Refusal;

/// Maximum streams of single jobs. Like a wait, each takes a connection. A few connections are left
/// over, so that the node can tell further followers why it rejects them.
pub(super) const FOLLOWERS_MAX: usize = 1000;

const _: () = assert!(FOLLOWERS_MAX < HTTP_CONNECTIONS_MAX);

#[derive(Debug)]
pub struct Inner {
    pub client: Client,
    pub cluster: Cluster,
    /// Slots for open pages, and for event streams that name no job.
    pub streams: Places,
    /// Slots for the streams of one job's output or events.
    pub followers: Places,
    /// Slots for backups in progress.
    pub backups: Places,
    pub hosts: Hosts,
}

impl Inner {
    /// Returns the leader's view of the cluster, with the findings.
    pub(crate) async fn cached_or_fetched_health(&self, ctx: &Ctx) -> Result<Health, Refusal> {
        self.cluster.cached_or_fetched_health(&self.client, ctx).await
    }

    /// Takes a slot for the stream of one job.
    pub(super) fn admit_follower(&self) -> Result<Place, Refusal> {
        self.followers.take().ok_or_else(|| {
            let text = format!("this node has {FOLLOWERS_MAX} followers of jobs; use another node");
            Refusal::exhausted(text, 1000)
        })
    }
}

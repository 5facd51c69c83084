//! Asks a node when its certificates expire, by means of a TLS handshake.

use std::time::Duration;

use async_std::future::timeout;
use async_std::net::TcpStream;
use futures::future::join_all;

use crate::tasks::block_on;
use crate::transport::connect::reach;
use crate::transport::dns::Names;
use crate::transport::expiry::Expiry;
use crate::transport::tls::fetch_certificate_expiry;

/// Returns `None` if the node does not use TLS or does not respond within `limit`.
pub(crate) async fn fetch_node_cert_expiry(
    names: &Names,
    addr: &str,
    limit: Duration,
) -> Option<Expiry> {
    let attempt = async |at| fetch_certificate_expiry(TcpStream::connect(at).await?).await;
    timeout(limit, reach(names, addr, limit, attempt)).await.ok()?.ok()
}

/// Inspects several nodes concurrently, and blocks for at most `limit`.
pub(crate) fn fetch_node_cert_expiries(addrs: &[&str], limit: Duration) -> Vec<Option<Expiry>> {
    let names = Names::default();
    block_on(join_all(addrs.iter().map(|addr| fetch_node_cert_expiry(&names, addr, limit))))
}

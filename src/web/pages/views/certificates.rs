//! Findings about expired and expiring certificates, for the overview and cluster pages.

use futures::future::join_all;
use maud::html;

use crate::collections;
use crate::net::shared::Ctx;
use crate::transport::expiry::State;
use crate::web::pages::views::health::Finding;
use crate::wire::message::{ClusterStatus, NodeStatus};

/// Returns a finding for each member whose certificate or CA needs attention.
pub(super) async fn expiry_findings(ctx: &Ctx, status: &ClusterStatus) -> Vec<Finding> {
    let Some(tls) = &ctx.shared.tls else { return Vec::new() };
    let others = status.nodes.iter().filter(|node| node.id != ctx.config.node);
    let inspect = async |node: &NodeStatus| {
        (node.id, tls.fetch_peer_cert_expiry(&ctx.names, &node.addr).await)
    };
    let mut expiries = join_all(others.map(inspect)).await;
    expiries.push((ctx.config.node, Some(tls.expiry())));
    collections::sort_by_key(&mut expiries, |(id, _)| *id);
    let now = (ctx.shared.wall)();
    let mut found = Vec::new();
    for (id, expiry) in expiries {
        for warning in expiry.iter().flat_map(|expiry| expiry.warnings(now)) {
            let text = html! { "Node " (id) ": " (warning.text) "." };
            found.push(Finding { is_problem: warning.state == State::Expired, text });
        }
    }
    found
}

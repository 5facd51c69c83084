//! The part of `cluster status` that reports when the nodes' certificates expire.

use std::time::Duration;

use serde::Serialize;

use crate::cli::support::credentials;
use crate::clock;
use crate::format::number::Number;
use crate::transport::expiry::{Expiry, State, format_timestamp};
use crate::transport::inspection::fetch_node_cert_expiries;
use crate::types::NodeId;
use crate::wire::message::ClusterStatus;

/// Maximum time for the handshakes with all nodes, which run concurrently.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The certificates of the nodes that completed a handshake.
pub(in crate::cli) struct Certificates(Vec<(NodeId, Expiry)>);

/// One node in the `certificates` array of `cluster status --json`.
#[derive(Serialize)]
pub(in crate::cli) struct CertificateShape {
    node: Number,
    state: State,
    expires: String,
    ca_state: Option<State>,
    ca_expires: Option<String>,
}

impl Certificates {
    /// Inspects every member's certificate. Unresponsive members are included, because their
    /// certificates may have expired.
    pub(in crate::cli) fn fetch_from_members(status: &ClusterStatus) -> Self {
        let addrs: Vec<&str> = status.nodes.iter().map(|node| node.addr.as_str()).collect();
        let found = status.nodes.iter().zip(fetch_expiries(&addrs));
        Self(found.filter_map(|(node, expiry)| Some((node.id, expiry?))).collect())
    }

    /// Returns one line for each expired or expiring certificate.
    pub(super) fn warnings(&self) -> Vec<String> {
        self.0
            .iter()
            .flat_map(|(id, expiry)| expiry_warnings(&format!("node {id}"), expiry))
            .collect()
    }

    pub(super) fn to_json_shapes(&self) -> Vec<CertificateShape> {
        let now = clock::wall();
        let shape = |(id, expiry): &(NodeId, Expiry)| CertificateShape {
            node: Number(id.0),
            state: expiry.node.expiry_state(now),
            expires: format_timestamp(expiry.node.not_after),
            ca_state: expiry.ca.map(|ca| ca.expiry_state(now)),
            ca_expires: expiry.ca.map(|ca| format_timestamp(ca.not_after)),
        };
        self.0.iter().map(shape).collect()
    }
}

/// Returns the warnings by address. This is the fallback when the member list is unavailable.
pub(super) fn expiry_warnings_by_address(addrs: &[String]) -> Vec<String> {
    let addrs: Vec<&str> = addrs.iter().map(String::as_str).collect();
    let found = addrs.iter().zip(fetch_expiries(&addrs));
    found.filter_map(|(addr, expiry)| Some(expiry_warnings(addr, &expiry?))).flatten().collect()
}

/// Connects only if the user has TLS settings. A node without TLS would count the handshake as
/// invalid traffic.
fn fetch_expiries(addrs: &[&str]) -> Vec<Option<Expiry>> {
    let has_ca = std::env::var_os("RAFTQ_CA").is_some()
        || credentials::setting(credentials::KNOWN).is_some_and(|path| path.exists());
    if has_ca { fetch_node_cert_expiries(addrs, INSPECTION_TIMEOUT) } else { Vec::new() }
}

fn expiry_warnings(node: &str, expiry: &Expiry) -> Vec<String> {
    let warnings = expiry.warnings(clock::wall());
    warnings.iter().map(|warning| format!("{node}: {}", warning.text)).collect()
}

//! Findings: what is wrong with a cluster, why, and what to do (see GET_CLUSTER_STATUS).
//!
//! A node computes one list (`replica/health/`). The status, the web pages, the metrics and the
//! log all show that list.

pub(super) mod finding;
#[cfg(feature = "server")]
mod links;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::collections;
use crate::msgpack::unpack::list;
use crate::types::{Index, NodeId};
use crate::wire::error::WireError;
use crate::wire::message::{ClusterStatus, NodeStatus, Reply, Request};
use crate::wire::reads::{Findings, Viewpoint};
use crate::wire::{named, reads};

pub(crate) use finding::{Finding, kinds};
#[cfg(feature = "server")]
pub(crate) use links::largest_fully_connected_set;

/// A cluster's status and findings, as one node sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Health {
    pub(crate) status: ClusterStatus,
    /// Problems come first.
    pub(crate) findings: Vec<Finding>,
}

#[derive(Serialize, Deserialize)]
struct FindingsBody {
    #[serde(default, deserialize_with = "deserialize_optional_findings")]
    findings: Option<Vec<Finding>>,
}

fn deserialize_optional_findings<'de, D: serde::Deserializer<'de>>(
    from: D,
) -> Result<Option<Vec<Finding>>, D::Error> {
    list(from).map(Some)
}

impl Health {
    /// Derives the findings that a status shows by itself. An older node reports no others.
    pub(crate) fn from_status(status: ClusterStatus) -> Self {
        let mut findings = Vec::from_iter(divergence_finding(&status.nodes));
        if status.leader.is_none() {
            let cause = "The cluster has no leader, so it accepts and starts no jobs.".into();
            let remedy = "A majority of the nodes must be running and able to reach each other.";
            findings.insert(0, Finding::problem(kinds::NO_LEADER, None, cause, remedy));
        }
        findings
            .extend(status.nodes.iter().filter_map(|node| node_finding(node, status.from_leader)));
        collections::sort_by_key(&mut findings, |finding| !finding.is_problem);
        Self { status, findings }
    }

    /// Returns the health in a response to [`Request::GetClusterStatus`].
    pub(crate) fn from_reply(reply: Reply) -> Option<Self> {
        let Reply::ClusterStatus(status, findings) = reply else { return None };
        Some(match findings {
            Some(findings) => Self { status: *status, findings },
            None => Self::from_status(*status),
        })
    }

    pub(super) fn encode(status: &ClusterStatus, findings: &[Finding]) -> Bytes {
        let findings = named::encode(&FindingsBody { findings: Some(findings.to_vec()) });
        let mut body = BytesMut::new();
        reads::merge_encoded_maps(&named::encode(status), &findings, &mut body);
        body.freeze()
    }

    pub(super) fn decode(name: &'static str, body: &[u8]) -> Result<Reply, WireError> {
        let status = named::decode(name, body)?;
        let FindingsBody { findings } = named::decode(name, body)?;
        Ok(Reply::ClusterStatus(Box::new(status), findings))
    }
}

fn node_finding(node: &NodeStatus, is_from_leader: bool) -> Option<Finding> {
    let NodeStatus { id, addr, .. } = node;
    Some(match node.role.as_str() {
        "rolled-back" => Finding::problem(
            kinds::ROLLED_BACK,
            Some(*id),
            format!(
                "The data directory of node {id} is an older copy. The node is missing entries \
                 that it had acknowledged, and has forgotten its votes."
            ),
            &format!(
                "Stop the node, and start it on an empty directory with --id {id} --join ADDR \
                 --replace."
            ),
        ),
        "damaged" => Finding::problem(
            kinds::DAMAGED,
            Some(*id),
            format!("Node {id} has damaged data that is not repaired yet."),
            "See that node's log.",
        ),
        _ if is_from_leader && !node.is_alive => unreachable_finding(*id, addr),
        "healing" => Finding::warning(
            kinds::HEALING,
            Some(*id),
            format!("Node {id} has lost data, and does not vote until it has caught up."),
            "Keep the other nodes running.",
        ),
        _ => return None,
    })
}

pub(crate) fn unreachable_finding(id: NodeId, addr: &str) -> Finding {
    let remedy = "Start it or repair its network. It catches up automatically when it is back.";
    let cause = format!("Node {id} ({addr}) is unreachable.");
    Finding::problem(kinds::UNREACHABLE, Some(id), cause, remedy)
}

/// Finds two nodes whose digests differ at the same index.
fn divergence_finding(nodes: &[NodeStatus]) -> Option<Finding> {
    let known = nodes.iter().filter(|it| it.digest_index > Index(0) && !it.digest.is_empty());
    let pairs = known.clone().flat_map(|one| known.clone().map(move |other| (one, other)));
    let mut differing = pairs.filter(|(one, other)| {
        one.digest_index == other.digest_index && one.digest != other.digest
    });
    let (one, other) = differing.next()?;
    let cause = format!(
        "The replicas have diverged: node {} and node {} differ at index {}.",
        one.id, other.id, one.digest_index
    );
    let remedy = "Keep the nodes' data directories, and report this bug.";
    Some(Finding::problem(kinds::DIVERGED, None, cause, remedy))
}

#[derive(Serialize, Deserialize)]
pub(super) struct StatusBody {
    #[serde(default)]
    local: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    findings: bool,
}

impl StatusBody {
    pub(super) fn new(of: Viewpoint, findings: Findings) -> Self {
        Self { local: of == Viewpoint::Local, findings: findings == Findings::Include }
    }

    pub(super) fn into_request(self) -> Request {
        let of = if self.local { Viewpoint::Local } else { Viewpoint::Leader };
        Request::GetClusterStatus(
            of,
            if self.findings { Findings::Include } else { Findings::Omit },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_are_a_key_that_older_clients_skip() {
        let status = ClusterStatus::default();
        for findings in [vec![], vec![unreachable_finding(NodeId(2), "b:7101")]] {
            let reply = Reply::ClusterStatus(Box::new(status.clone()), Some(findings));
            let frame = reply.to_frame(1);
            assert_eq!(Reply::from_frame(&frame), Ok(reply));
            assert_eq!(named::decode("an older client", &frame.body), Ok(status.clone()));
        }
    }
}

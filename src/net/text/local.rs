//! Common parts of text-mode responses, which show this node's local view.

use crate::raft::core::Role;
use crate::replica::view::Look;
use crate::types::{JobId, TICK_MS};

/// `Ok` is a response without its final status line. `Err` has the form `CODE message`.
pub(super) type TextResponse = Result<String, String>;

/// Returns the header line for responses that may differ between nodes.
pub(super) fn local_view_header(look: &Look) -> String {
    let cluster = &look.cluster;
    let last_contact = cluster.leader.and_then(|leader| {
        let peer = look.raft.peers.iter().find(|peer| peer.id == leader)?;
        peer.ticks_since_heard
    });
    let contact = match (look.raft.role, cluster.leader, last_contact) {
        (Role::Leader, ..) => "leads".into(),
        (_, Some(_), Some(ticks)) => {
            format!("last leader contact {} ms ago", ticks.saturating_mul(TICK_MS))
        }
        (_, Some(_), None) => "no leader contact yet".into(),
        (_, None, _) => "no leader".into(),
    };
    format!(
        "# local view of node {}, {contact}, applied {}\n",
        cluster.node,
        look.machine.applied_index()
    )
}

pub(super) fn job_not_found_message(look: &Look, id: JobId) -> String {
    let known = if look.machine.is_known(id) { "was purged" } else { "is unknown" };
    format!("NOT_FOUND job {id} {known} here")
}

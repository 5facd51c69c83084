//! Connects the token user and the revocation checker to a world.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::queue::tokens::Keys;
use crate::raft::effects::Persist;
use crate::replica::access::authentication::{CredentialWatch, Freshness};
use crate::replica::core::Replica;
use crate::sim::actors::tokens::TokenUser;
use crate::sim::checks::revocations::RevocationChecker;
use crate::sim::violation::Violation;
use crate::types::NodeId;

/// The state of a world in which tokens are added and revoked.
#[derive(Debug)]
pub(in crate::sim) struct Access {
    pub(in crate::sim) user: TokenUser,
    pub(in crate::sim) checker: RevocationChecker,
    nodes: BTreeMap<NodeId, NodeCredentials>,
}

/// The tokens that a real node would accept on its connections.
#[derive(Debug)]
struct NodeCredentials {
    watch: CredentialWatch,
    published: Option<(Arc<Keys>, Freshness)>,
}

impl Access {
    pub(in crate::sim) fn new(seed: u64, nodes: u64) -> Self {
        Self {
            user: TokenUser::new(seed, nodes),
            checker: RevocationChecker::default(),
            nodes: BTreeMap::new(),
        }
    }

    pub(in crate::sim) fn on_restart(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }

    /// Checks a node's newly persisted entries and its accepted tokens after a turn.
    pub(in crate::sim) fn check_tokens_after_turn<W>(
        &mut self,
        node: NodeId,
        replica: &Replica<W>,
        persist: Option<&Persist>,
    ) -> Result<(), Violation> {
        if let Some(batch) = persist {
            self.checker.check_entries_for_revoked_writers(replica.raft(), &batch.entries)?;
        }
        let started = || NodeCredentials { watch: CredentialWatch::new(), published: None };
        let NodeCredentials { watch, published } = self.nodes.entry(node).or_insert_with(started);
        if let Some(changed) = watch.poll_token_changes(replica) {
            *published = Some(changed);
        }
        published.as_ref().map_or(Ok(()), |(keys, freshness)| {
            self.checker.check_revoked_tokens_denied(node, replica.raft(), keys, *freshness)
        })
    }
}

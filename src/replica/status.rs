//! The cluster as this replica sees it.

use std::collections::BTreeSet;

use crate::collections;
use crate::raft::configuration::Member;
use crate::raft::core::{Role, Status};
use crate::replica::core::Replica;
use crate::replica::view::Look;
use crate::types::{Index, NodeId};
use crate::wire::message::{ClusterStatus, NodeStatus};

impl<W> Replica<W> {
    /// Returns the cluster's status. A leader reports on every member. Any other node reports its
    /// own state and the leader's id.
    #[must_use]
    pub fn cluster_status(&self) -> ClusterStatus {
        let status = self.raft.status();
        let leads = status.role == Role::Leader;
        let own = self.config.raft.id;
        let is_alive = |id: NodeId| {
            id == own || status.peers.iter().any(|peer| peer.id == id && peer.is_alive)
        };
        let configuration = self.raft.configuration();
        let alive: Vec<NodeId> =
            configuration.voters.iter().map(|voter| voter.id).filter(|id| is_alive(*id)).collect();
        let digest_index =
            if leads { self.common_digest_index(&alive) } else { self.newest_digest_index() };
        let committed = self.raft.committed_configuration();
        let is_changing =
            !committed.cluster.is_unknown() && !committed.voters_changed(configuration).is_empty();
        let mut nodes: Vec<NodeStatus> = configuration
            .members()
            .map(|member| {
                let peer = status.peers.iter().find(|peer| peer.id == member.id);
                NodeStatus {
                    id: member.id,
                    addr: member.addr.to_owned(),
                    role: self.role_label_of(member, &status).into(),
                    is_alive: is_alive(member.id),
                    match_index: if member.id == own {
                        status.durable_index
                    } else {
                        peer.map_or(Index(0), |peer| peer.match_index)
                    },
                    applied_index: if member.id == own {
                        self.machine.applied_index()
                    } else {
                        self.cluster
                            .peers
                            .get(&member.id)
                            .map_or(Index(0), |facts| facts.applied_index)
                    },
                    digest_index,
                    digest: self
                        .digest_of(member.id, digest_index)
                        .map_or(String::new(), |digest| format!("{digest:032x}")),
                }
            })
            .collect();
        collections::sort_by_key(&mut nodes, |node| node.id);
        ClusterStatus {
            cluster_id: configuration.cluster,
            node: own,
            from_leader: leads,
            term: status.term,
            leader: status.leader,
            commit_index: status.commit_index,
            nodes,
            level: configuration.level,
            level_max: self.config.level_max,
            level_is_held: configuration.is_held,
            level_waits_for: self.nodes_blocking_next_level(),
            learners: configuration.learners.iter().map(|learner| learner.id).collect(),
            in_sync: self.voters_in_sync().collect(),
            committed_voters: committed
                .voters
                .iter()
                .filter(|_| is_changing)
                .map(|voter| voter.id)
                .collect(),
        }
    }

    /// Sets the nodes that the status shows as damaged. This has no effect on consensus.
    pub(crate) fn set_damaged_nodes(&mut self, nodes: BTreeSet<NodeId>) {
        self.cluster.damaged = nodes;
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.cluster.damaged.contains(&self.raft.id())
    }

    fn role_label_of(&self, member: Member<'_>, status: &Status) -> &'static str {
        let is_own = member.id == status.id;
        let heals = match is_own {
            true => status.healing.is_some(),
            false => status.peers.iter().any(|peer| peer.id == member.id && peer.is_healing),
        };
        match status.role {
            _ if heals => "healing",
            _ if self.raft.keeps_rejecting_acked_entries(member.id) => "rolled-back",
            _ if self.cluster.damaged.contains(&member.id) => "damaged",
            _ if status.leader == Some(member.id) => "leader",
            _ if member.is_observer => "observer",
            _ if !member.is_voter => "learner",
            Role::PreCandidate | Role::Candidate if is_own => "candidate",
            _ if is_own || status.leader.is_some() => "follower",
            Role::Follower | Role::PreCandidate | Role::Candidate | Role::Leader => "unknown",
        }
    }

    /// Returns this node's local state, for text mode and metrics.
    pub(super) fn local_state(&self) -> Look {
        Look {
            machine: self.image_for_read(),
            raft: self.raft.status(),
            cluster: self.cluster_status(),
            waiting: (self.waiters.len()
                + self.reads.parked.waiting_count()
                + self.reads.rounds.open_count()) as u64,
            log_now: self.machine.applied_wall_time(),
            rates: self.rates.clone(),
            past_from: self.reads.past.first_index().unwrap_or(self.machine.applied_index()),
        }
    }

    /// Returns how many reports this node rejected for a stale fence.
    #[must_use]
    pub fn stale_reports(&self) -> u64 {
        self.rates.stale_reports()
    }

    /// Returns the newest index for which all these nodes have a digest. Returns 0 if there is no
    /// such index.
    fn common_digest_index(&self, nodes: &[NodeId]) -> Index {
        let own: Vec<Index> = self.machine.digests().into_iter().map(|(index, _)| index).collect();
        own.into_iter()
            .rev()
            .find(|index| nodes.iter().all(|node| self.digest_of(*node, *index).is_some()))
            .unwrap_or_default()
    }

    fn newest_digest_index(&self) -> Index {
        self.machine.digests().into_iter().next_back().map_or(Index(0), |(index, _)| index)
    }

    pub(super) fn digest_of(&self, node: NodeId, index: Index) -> Option<u128> {
        if node == self.config.raft.id {
            self.machine.digest_at(index).map(|digest| digest.0)
        } else {
            self.cluster.peers.get(&node).and_then(|facts| facts.digests.get(&index).copied())
        }
    }
}

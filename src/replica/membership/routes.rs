//! The addresses to which messages for other nodes are sent.
//!
//! The addresses come from the active configuration, with two exceptions. Messages go first to the
//! address that a node last advertised. A response goes to the sender of the request, even if the
//! sender is not yet in this node's log.

use crate::raft::configuration::Member;
use crate::raft::core::Role;
use crate::raft::message::Configuration;
use crate::replica::core::Replica;
use crate::replica::membership::bootstrap::Met;
use crate::types::{DirId, NodeId};

/// When more than this many nodes are known, the addresses of non-members are dropped.
const KNOWN_MAX: usize = 48;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    pub id: NodeId,
    /// Messages must reach only the node with this data directory. `None` for an initial member
    /// whose directory is not recorded yet.
    pub dir: Option<DirId>,
    /// The most likely address.
    pub addr: String,
    /// The address in the log, if it differs from the preferred address.
    pub recorded: Option<String>,
}

impl Route {
    /// The address in the log, if it differs from the preferred address.
    #[must_use]
    pub fn to_members(known: &Configuration) -> Vec<Self> {
        let routes = known.members().map(|member| Self {
            id: member.id,
            dir: member.dir,
            addr: member.addr.to_owned(),
            recorded: None,
        });
        routes.collect()
    }
}

/// A node's addresses as learned outside the log.
#[derive(Debug, Default)]
pub(in crate::replica) struct NodeAddresses {
    /// The address that the node advertises.
    pub(super) advertised: Option<String>,
    /// The address at which the node was reached. This address is kept so that a mistyped address
    /// cannot replace a working address.
    pub(super) reached: Option<String>,
    /// The address at which that node last reached this node.
    dialled: Option<String>,
}

impl<W> Replica<W> {
    /// Sets this node's advertised address. The leader records this address if it differs from the
    /// address in the log.
    pub fn advertise(&mut self, addr: String) {
        self.cluster.addresses.entry(self.config.dir).or_default().advertised = Some(addr);
    }

    /// Records what a handshake revealed about the addresses of both nodes.
    pub(super) fn record_addresses(&mut self, met: &Met) {
        let Some(dir) = met.dir else { return };
        if self.cluster.addresses.len() >= KNOWN_MAX {
            let (known, own) = (self.raft.configuration(), self.config.dir);
            let is_member = |dir: DirId| known.members().any(|member| member.dir == Some(dir));
            self.cluster.addresses.retain(|dir, _| *dir == own || is_member(*dir));
        }
        let other = self.cluster.addresses.entry(dir).or_default();
        other.advertised = met.addr.clone().or(other.advertised.take());
        other.reached = met.reached_at.clone().or(other.reached.take());
        other.dialled = met.dialled.clone().or(other.dialled.take());
        let own = self.cluster.addresses.entry(self.config.dir).or_default();
        if met.dialled == own.advertised {
            own.reached.clone_from(&met.dialled);
        }
        self.cluster.are_routes_stale |= met.addr.is_some();
    }

    /// On a leader, returns where a running member was reached, if that is neither its recorded nor
    /// its advertised address. Links try both before they fall back to `--peers`.
    pub(in crate::replica) fn fallback_address(&self, member: Member<'_>) -> Option<&str> {
        self.leader.as_ref()?;
        let addresses = &self.cluster.addresses;
        let of_running = |peer: Member<'_>| {
            let silence = self.raft.silence_of(peer.id)?;
            addresses.get(&peer.dir?).filter(|_| silence <= self.config.raft.liveness_ticks)
        };
        let advertised = addresses.get(&member.dir?)?.advertised.as_deref()?;
        let is_fallback = |addr: &&str| *addr != member.addr && *addr != advertised;
        if member.id != self.raft.id() {
            return of_running(member)?.reached.as_deref().filter(is_fallback);
        }
        let peers = self.raft.configuration().members().filter_map(of_running);
        let dialled: Vec<&str> = peers.filter_map(|it| it.dialled.as_deref()).collect();
        dialled.first().copied().filter(|_| dialled.iter().all(is_fallback))
    }

    /// Records the data directory of the process that is sending messages with this node id.
    pub(in crate::replica) fn record_sender_dir(&mut self, id: NodeId, dir: DirId) {
        let former = self.cluster.peers.entry(id).or_default().dir.replace(dir);
        if former == Some(dir) {
            return;
        }
        if former.is_some() {
            self.raft.drop_messages_to(id);
            self.cluster.peers.entry(id).or_default().forget_state();
        }
        if self.cluster.peers.len() > KNOWN_MAX {
            let known = self.raft.configuration();
            self.cluster.peers.retain(|other, _| *other == id || known.member(*other).is_some());
        }
        // The routes are published with this turn's messages.
        (self.cluster.are_routes_stale, self.step.has_new_work) = (true, true);
    }

    /// Returns the routes to all nodes, including this node, sorted by id. Also forgets retired
    /// nodes.
    pub(in crate::replica) fn prune_and_list_routes(&mut self) -> Vec<Route> {
        let (known, committed) = (self.raft.configuration(), self.raft.committed_configuration());
        self.cluster.peers.retain(|id, facts| {
            facts.dir.is_none_or(|dir| committed.retirement(*id, dir).is_none())
        });
        let speakers = self.cluster.peers.keys().copied().chain([self.raft.id()]);
        let mut ids: Vec<NodeId> =
            known.members().map(|member| member.id).chain(speakers).collect();
        ids.sort_unstable();
        ids.dedup();
        ids.into_iter().filter_map(|id| self.route_to(id)).collect()
    }

    pub(in crate::replica) fn route_to(&self, id: NodeId) -> Option<Route> {
        let member = self.raft.configuration().member(id);
        let speaker = match self.raft.role() {
            _ if id == self.raft.id() => Some(self.config.dir),
            // A leader's log has the newest configuration.
            Role::Leader => None,
            Role::Follower | Role::PreCandidate | Role::Candidate => {
                self.cluster.peers.get(&id).and_then(|facts| facts.dir)
            }
        };
        let dir = speaker.or_else(|| member?.dir);
        let recorded = member.map(|member| member.addr);
        let addr = dir
            .and_then(|dir| self.cluster.addresses.get(&dir)?.advertised.as_deref())
            .or(recorded)?;
        Some(Route {
            id,
            dir: dir.filter(|_| member.is_none_or(|member| member.dir.is_some())),
            addr: addr.to_owned(),
            recorded: recorded.filter(|recorded| *recorded != addr).map(str::to_owned),
        })
    }
}

//! Membership changes at the leader. The leader adds, replaces and removes members on request. It
//! also promotes learners and records new addresses.

use std::collections::BTreeMap;

use crate::collections::CollectExt;
use crate::raft::configuration;
use crate::raft::core::{PeerState, PeerStatus, ProposeError};
use crate::raft::message::{Configuration, EntryKind};
use crate::replica::core::Replica;
use crate::replica::leader::LeaderState;
use crate::replica::membership::planning::{Health, decide};
use crate::replica::membership::routes::NodeAddresses;
use crate::replica::waiters::Waits;
use crate::types::{Index, NodeId, Ticks};
use crate::wire::health::largest_fully_connected_set;
use crate::wire::members::{MemberChange, MembersChanged};
use crate::wire::message::{Refusal, Reply};

/// The number of consecutive checks that a learner must pass. The checks are spread over
/// `promotion_ticks`.
const CHECKS_TO_PROMOTE: u64 = 10;

/// A voter is still catching up if it lacks more than this many committed entries.
const LAG_MAX: u64 = 1000;

#[derive(Debug, Default)]
pub(in crate::replica) struct MemberChecks {
    /// The time of the last check, and the commit index at that time.
    last: Option<(Ticks, Index)>,
    /// Consecutive checks that each learner has passed.
    passed: BTreeMap<NodeId, u64>,
}

impl<W> Replica<W> {
    pub(in crate::replica) fn change_members(
        &mut self,
        change: &MemberChange,
        waiter: W,
        arrived: Ticks,
    ) {
        let Some(waiter) = self.reject_if_not_leader_or_timed_out(waiter, arrived) else { return };
        match self.propose_member_change(change) {
            Err(refusal) => self.reject(waiter, refusal),
            Ok(done) if !done.changed => self.respond(waiter, Reply::MembersChanged(done)),
            Ok(done) => {
                let (index, term) = (self.raft.last_index(), self.raft.term());
                self.waiters.add(index, term, arrived, Waits::Members { waiter, done });
            }
        }
    }

    fn propose_member_change(&mut self, change: &MemberChange) -> Result<MembersChanged, Refusal> {
        if !self.raft.may_change_members() {
            return Err(self.proposal_error(&ProposeError::Reconfiguring));
        }
        let peers = self.raft.status().peers;
        let (id, next) =
            decide(self.raft.configuration(), change, &|id| self.member_health(id, &peers))?;
        if next.voter(self.raft.id()).is_none() {
            if let Ok(to) = self.raft.transfer(self.pick_transfer_target()) {
                log::info!("transferring leadership to node {to} before this node is removed");
            }
            return Err(Refusal::unavailable(
                "that node is the leader, and is transferring leadership first; retry",
            ));
        }
        let changed = next != *self.raft.configuration();
        if changed {
            let data = vec![configuration::encode(&next)];
            let proposed = self.raft.propose(EntryKind::Configuration, data);
            proposed.map_err(|error| self.proposal_error(&error))?;
            match change {
                MemberChange::Remove(_) => log::info!("node {id} is removed"),
                MemberChange::Join(new) if new.replace => {
                    log::info!("node {id} is being replaced by the node at {}", new.addr);
                }
                MemberChange::Join(new) => log::info!("node {id} is joining at {}", new.addr),
            }
        }
        let voters = next.members().filter(|member| !member.is_observer).count();
        Ok(MembersChanged { id, changed, voters: u32::try_from(voters).unwrap_or(u32::MAX) })
    }

    fn member_health(&self, id: NodeId, peers: &[PeerStatus]) -> Health {
        let silence = self.raft.silence_of(id).unwrap_or_default();
        let is_behind = |peer: &PeerStatus| {
            peer.is_healing || peer.state == PeerState::Snapshot || !self.is_keeping_up(id)
        };
        if self.raft.is_responsive(id) && self.is_keeping_up(id) {
            Health::Responsive
        } else if silence > self.config.raft.liveness_ticks {
            Health::Gone
        } else if silence <= self.config.raft.election_ticks_min
            && peers.iter().any(|peer| peer.id == id && is_behind(peer))
        {
            Health::Behind
        } else {
            Health::Unsure
        }
    }

    /// Returns the most voters that are responsive, caught up, and able to reach each other,
    /// including this node. Only a leader knows this.
    pub fn voters_in_sync(&self) -> impl Iterator<Item = NodeId> {
        let voters = self.caught_up_voters();
        largest_fully_connected_set(&voters, &self.broken_links(&voters)).into_iter()
    }

    /// On a leader, returns the voters that are responsive and caught up, including this node.
    pub(in crate::replica) fn caught_up_voters(&self) -> Vec<NodeId> {
        let least = Index(self.raft.commit_index().0.saturating_sub(LAG_MAX));
        let voters = self.raft.configuration().voters.iter().map(|voter| voter.id);
        let is_current = |id: &NodeId| {
            self.raft.is_responsive(*id)
                && self.is_keeping_up(*id)
                && (*id == self.raft.id() || self.cluster.has_applied(*id, least))
        };
        voters.filter(is_current).collect()
    }

    /// On a leader, returns whether a member is alive and stores entries within 3 s.
    pub(in crate::replica) fn is_keeping_up(&self, id: NodeId) -> bool {
        let ticks_max = self.config.raft.liveness_ticks;
        id == self.raft.id()
            || self.raft.silence_of(id).is_some_and(|ticks| ticks <= ticks_max)
                && self.raft.lag_ticks(id) <= ticks_max
                && !self.raft.is_replication_paused(id)
                && !self.raft.is_rolled_back(id)
    }

    /// Periodically promotes learners and records new addresses. A learner passes a check if it has
    /// applied the log up to the commit index of the previous check.
    pub(in crate::replica) fn promote_and_readdress_members(&mut self) {
        let pause = self.config.raft.promotion_ticks / CHECKS_TO_PROMOTE;
        let Some(LeaderState { member_checks: checks, .. }) = &mut self.leader else { return };
        if checks.last.is_some_and(|(at, _)| self.now.0.saturating_sub(at.0) < pause) {
            return;
        }
        let Some((_, goal)) = checks.last.replace((self.now, self.raft.commit_index())) else {
            return;
        };
        let learners = self.raft.configuration().learners.iter();
        let ids = learners.filter(|learner| !learner.is_observer).map(|learner| learner.id);
        let passing =
            ids.filter(|id| self.raft.is_responsive(*id) && self.cluster.has_applied(*id, goal));
        let count = |id| (id, checks.passed.get(&id).map_or(1, |passed| passed + 1));
        checks.passed = passing.map(count).collect_map();
        let due = checks.passed.iter().find(|(_, passed)| **passed >= CHECKS_TO_PROMOTE);
        if let Some(id) = due.map(|(id, _)| *id)
            && self.propose_configuration(|next| next.promote(id))
        {
            log::info!("node {id} has caught up, and is now a voter");
        }
        if let Some((id, addr)) = self.find_member_with_new_address()
            && self.propose_configuration(|next| next.set_address(id, &addr))
        {
            log::info!("node {id} has moved to {addr}");
        }
    }

    /// Finds a member that advertises a new address and was reached at that address. If the cluster
    /// has only one member, advertising the address is enough.
    fn find_member_with_new_address(&self) -> Option<(NodeId, String)> {
        let known = self.raft.configuration();
        let is_alone = known.members().count() == 1;
        known.members().find_map(|member| {
            let NodeAddresses { advertised, reached, .. } =
                self.cluster.addresses.get(&member.dir?)?;
            let is_true = (is_alone || advertised == reached) && self.raft.is_responsive(member.id);
            Some((
                member.id,
                advertised
                    .as_ref()
                    .filter(|advertised| is_true && *advertised != member.addr)?
                    .clone(),
            ))
        })
    }

    /// Proposes a changed configuration unless another change is in progress. Returns whether the
    /// configuration was proposed.
    pub(super) fn propose_configuration(
        &mut self,
        change: impl FnOnce(&mut Configuration),
    ) -> bool {
        if self.raft.committed_configuration() != self.raft.configuration() {
            return false;
        }
        let mut next = self.raft.configuration().clone();
        change(&mut next);
        let proposed =
            self.raft.propose(EntryKind::Configuration, vec![configuration::encode(&next)]);
        proposed
            .inspect_err(|error| log::debug!("cannot change the configuration yet: {error}"))
            .is_ok()
    }
}

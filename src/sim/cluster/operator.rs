//! A simulated operator who changes the membership during faults. The operator adds, removes and
//! replaces nodes, and also reinstalls old disks.
//!
//! The simulator identifies *machines* by number. A machine's node id changes when the machine is
//! wiped and reused. The operator ignores timing, but ensures that intact voters outnumber the
//! voters that have lost data.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;

use crate::raft::configuration::Member;
use crate::replica::input::Input;
use crate::sim::actors::Actor;
use crate::sim::cluster::node::Node;
use crate::sim::cluster::storage::DurableState;
use crate::sim::event::{Caller, EventKind, Requester};
use crate::sim::faults::{NodeSet, OperatorTask};
use crate::sim::violation::Violation;
use crate::sim::world::{World, node_index};
use crate::storage::identity::{self, Mark, UNNAMED};
use crate::types::{Level, NodeId};
use crate::wire::members::{Applicant, MemberChange};
use crate::wire::message::Request;

/// Machines in addition to those of the initial members.
pub(in crate::sim) const SPARES: u64 = 2;

/// Maximum interval between the operator's checks.
const CHECK_INTERVAL_MS_MAX: u64 = 100;

/// Reasons why a machine does not start.
const SPARE: &str = "it is a spare host";
const JOINING: &str = "it is waiting to join";
const LOST: &str = "its disk is lost";

/// Pending membership requests, which are retried until they succeed or the round ends.
#[derive(Debug, Default)]
pub(in crate::sim) struct Operator {
    /// By machine.
    applicants: BTreeMap<NodeId, Applicant>,
    leaving: BTreeSet<NodeId>,
}

impl World {
    /// Returns whether this world has membership changes.
    pub(in crate::sim) fn has_membership_changes(&self) -> bool {
        self.initial_nodes < self.plan.nodes
    }

    /// Turns the spare machines off, and starts the operator.
    pub(in crate::sim) fn init_spares_and_operator(&mut self) {
        let founders = self.initial_nodes;
        for node in self.nodes.iter_mut().filter(|node| node.id.0 > founders) {
            (node.name, node.down_reason) = (UNNAMED, Some(SPARE.into()));
        }
        if self.has_membership_changes() {
            self.schedule_after(1, EventKind::Operator);
        }
    }

    /// Starts a membership change.
    pub(in crate::sim) fn start_membership_change(&mut self, task: OperatorTask, rng: &mut Rng) {
        let known = self.oracle.committed_configuration().clone();
        let members: Vec<Member<'_>> = known.members().collect();
        let is_out = |member: &&Member<'_>| {
            self.node_of_member(**member).is_some_and(|node| node.down_reason.is_some())
        };
        let first = members.iter().find(is_out).filter(|_| rng.bool());
        let Some(member) = first.or(rng.choice(&members)).copied() else { return };
        let Some(machine) = self.node_of_member(member).map(|node| node.id) else { return };
        let has_spare = self.find_spare_host().is_some();
        match task {
            OperatorTask::Add => self.wipe_spare_and_join(None, rng.u32(0..5) == 0),
            OperatorTask::Remove if self.can_lose_member(None, Some(member.id)) => {
                self.operator.leaving.insert(member.id);
            }
            OperatorTask::ReplaceLost
                if has_spare && self.can_lose_member(Some(member.id), None) =>
            {
                self.stop_and_keep_down(machine, LOST);
                self.wipe_spare_and_join(Some(member.id), false);
            }
            OperatorTask::ReplaceRunning
                if has_spare && self.can_lose_member(Some(member.id), None) =>
            {
                let it = NodeSet(1 << node_index(machine));
                self.network.add_partition(
                    self.now,
                    it,
                    NodeSet(!it.0),
                    true,
                    0,
                    rng.u64(3_000..5_000),
                );
                self.wipe_spare_and_join(Some(member.id), false);
            }
            OperatorTask::BringBack => {
                let is_lost = |node: &&mut Node| node.down_reason.as_deref() == Some(LOST);
                let Some(node) = self.nodes.iter_mut().find(is_lost) else { return };
                node.down_reason = None;
                let id = node.id;
                self.schedule_node_start(id, self.now + 1);
            }
            OperatorTask::Remove | OperatorTask::ReplaceLost | OperatorTask::ReplaceRunning => {}
        }
    }

    fn node_of_member(&self, member: Member<'_>) -> Option<&Node> {
        self.nodes
            .iter()
            .find(|node| node.name == member.id && member.dir.is_none_or(|dir| dir == node.dir))
    }

    fn is_member(&self, node: &Node) -> bool {
        let known = self.oracle.committed_configuration();
        let member = known.member(node.name).filter(|it| it.dir.is_none_or(|dir| dir == node.dir));
        member.is_some() || (known.voters.is_empty() && node.name != UNNAMED)
    }

    /// Returns whether the cluster survives if one more member loses its data or leaves. The
    /// cluster must survive regardless of the order in which pending changes complete.
    pub(in crate::sim) fn can_lose_member(
        &self,
        loses: Option<NodeId>,
        leaves: Option<NodeId>,
    ) -> bool {
        let is_whole = |node: &Node| {
            let heals = self.durable.get(node_index(node.id)).is_some_and(|disk| disk.healing);
            !(heals
                || node.is_damaged
                || node.pending_damage.is_some()
                || node.down_reason.is_some())
        };
        let is_hurt = |member: &Member<'_>| {
            Some(member.id) == loses
                || self.operator.applicants.values().any(|new| new.id == Some(member.id))
                || !self.node_of_member(*member).is_some_and(is_whole)
        };
        let (hurt, whole): (Vec<_>, Vec<_>) =
            self.oracle.committed_configuration().members().partition(is_hurt);
        let stays = |it: &&Member<'_>| {
            it.is_voter && Some(it.id) != leaves && !self.operator.leaving.contains(&it.id)
        };
        whole.iter().filter(stays).count() > hurt.len()
    }

    /// Stops a machine and keeps it from starting.
    fn stop_and_keep_down(&mut self, id: NodeId, why: &str) {
        self.stop_for_disk_change(id);
        if let Some(node) = self.node_mut(id) {
            node.down_reason.get_or_insert_with(|| why.into());
        }
    }

    /// Stops a node that has learned of its removal.
    pub(super) fn stop_removed_node(&mut self, id: NodeId) -> Result<(), Violation> {
        if self.nodes.get(node_index(id)).is_some_and(|node| self.is_member(node)) {
            return Err(format!(
                "node {id} was told that it had been removed; expected it to stay, because it is \
                 a member"
            ));
        }
        self.report.retired += 1;
        self.stop_and_keep_down(id, SPARE);
        Ok(())
    }

    /// Finds a machine that is neither a member nor joining. Prefers machines without an old disk.
    fn find_spare_host(&self) -> Option<NodeId> {
        let is_free = |node: &&Node| {
            !self.is_member(node) && !self.operator.applicants.contains_key(&node.id)
        };
        let free = self.nodes.iter().filter(is_free);
        free.min_by_key(|node| node.down_reason.as_deref() != Some(SPARE)).map(|node| node.id)
    }

    /// Wipes a spare machine and makes it request to join.
    fn wipe_spare_and_join(&mut self, replaces: Option<NodeId>, observer: bool) {
        let Some(id) = self.find_spare_host() else { return };
        self.stop_and_keep_down(id, JOINING);
        let (Some(node), Some(durable)) =
            (self.nodes.get_mut(node_index(id)), self.durable.get_mut(node_index(id)))
        else {
            return;
        };
        let blank = Node::new(id, node.rng.fork());
        *node = Node {
            name: UNNAMED,
            has_joined: true,
            life: node.life,
            down_reason: Some(JOINING.into()),
            ..blank
        };
        *durable = DurableState::default();
        let made = identity::make(&node.disk, UNNAMED).expect("a new disk works");
        node.dir = made.dir;
        if replaces.is_some() {
            identity::mark(&node.disk, made, Mark::Healing).expect("a new disk works");
            durable.reset_for_healing();
        }
        self.oracle.on_healing_restart(id);
        let (addr, level_max, replace) = (format!("sim:{id}"), Level::NEWEST, replaces.is_some());
        let applicant =
            Applicant { id: replaces, dir: made.dir, addr, level_max, observer, replace };
        self.operator.applicants.insert(id, applicant);
    }

    /// Starts machines whose membership is committed. In a healed world, stops non-members.
    pub(in crate::sim) fn sync_hosts_with_membership(&mut self) {
        if !self.has_membership_changes() {
            return;
        }
        let known = self.oracle.committed_configuration().clone();
        self.operator.leaving.retain(|id| known.member(*id).is_some());
        for id in (1..=self.plan.nodes).map(NodeId) {
            let Some(node) = self.nodes.get_mut(node_index(id)) else { continue };
            if let Some(member) = known.members().find(|member| member.dir == Some(node.dir))
                && let Some(applicant) = self.operator.applicants.remove(&id)
            {
                (node.name, node.down_reason) = (member.id, None);
                self.report.replaced += u64::from(applicant.replace);
                self.schedule_node_start(id, self.now + 1);
            }
            let is_left_over = |node: &Node| node.down_reason.is_none() && !self.is_member(node);
            if self.healed_at.is_some() && self.nodes.get(node_index(id)).is_some_and(is_left_over)
            {
                self.stop_and_keep_down(id, SPARE);
            }
        }
    }

    /// Sends all pending requests to any node that considers itself the leader.
    pub(in crate::sim) fn send_operator_requests(&mut self) -> Result<(), Violation> {
        let after = self.rng.u64(1..CHECK_INTERVAL_MS_MAX);
        self.schedule_after(after, EventKind::Operator);
        self.sync_hosts_with_membership();
        self.dial_disconnected_peers()?;
        let Operator { applicants, leaving } = &self.operator;
        let removals = leaving.iter().copied().map(MemberChange::Remove);
        let mut changes: Vec<_> =
            applicants.values().cloned().map(MemberChange::Join).chain(removals).collect();
        if changes.is_empty() || self.healed_at.is_some() {
            return Ok(());
        }
        let now = self.now;
        let leads = |node: &&mut Node| {
            node.replica.is_some()
                && now >= node.paused_until
                && node.view.as_ref().is_some_and(|view| view.leads)
        };
        for id in (1..=self.plan.nodes).map(NodeId) {
            let Some(node) = self.nodes.get_mut(node_index(id)).filter(leads) else { continue };
            self.rng.shuffle(&mut changes);
            for request in changes.iter().cloned().map(Request::ChangeMembers) {
                let waiter = Requester { caller: Caller::Actor(Actor::Operator), corr: 0 };
                node.enqueue_input(Input::Request {
                    request,
                    waiter,
                    arrived: node.uptime_ticks(now),
                });
            }
            self.run_turns(id)?;
        }
        Ok(())
    }
}

//! Computes the next configuration for a requested membership change, or rejects the change.

use crate::raft::config::PEER_NUMBER_MAX;
use crate::raft::configuration::{LEARNERS_MAX, Member};
use crate::raft::message::{Configuration, Learner};
use crate::raft::quorum::{VOTERS_MAX, majority};
use crate::types::NodeId;
use crate::wire::members::{Applicant, MemberChange, is_address};
use crate::wire::message::{Code, Refusal};

/// Maximum number of observers. The leader has to stream the whole log to each observer.
pub const OBSERVERS_MAX: usize = 4;

const _: () = assert!(OBSERVERS_MAX + VOTERS_MAX - 1 <= LEARNERS_MAX);

/// A member's health, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// The member counts toward a quorum now.
    Responsive,
    /// The member responds, but is healing or needs a snapshot, so it does not count toward a
    /// quorum.
    Behind,
    /// The member has just stopped responding, or the leader is new. Its health will be known in a
    /// few seconds.
    Unsure,
    /// The member has not responded for 3 s.
    Gone,
}

/// Returns the affected node and the new configuration. The configuration is unchanged if the
/// change was already made. Fails with `UNAVAILABLE` if a member's health is not known yet, so that
/// the caller retries.
pub fn decide(
    known: &Configuration,
    change: &MemberChange,
    health: &dyn Fn(NodeId) -> Health,
) -> Result<(NodeId, Configuration), Refusal> {
    let places = Planner { known, health };
    match change {
        MemberChange::Join(new) => places.plan_join(new),
        MemberChange::Remove(id) => Ok((*id, places.plan_removal(*id)?)),
    }
}

struct Planner<'a> {
    known: &'a Configuration,
    health: &'a dyn Fn(NodeId) -> Health,
}

fn precondition_error(why: String) -> Refusal {
    Refusal::new(Code::FailedPrecondition, why)
}

impl Planner<'_> {
    fn plan_join(&self, new: &Applicant) -> Result<(NodeId, Configuration), Refusal> {
        self.check_joining_node(new)?;
        let known = self.known;
        let again = known.members().find(|member| member.dir == Some(new.dir));
        let place = again.or_else(|| known.member(new.id?));
        if new.replace && place.is_none() {
            let id = new.id.ok_or_else(|| Refusal::invalid("replacing a node requires its id"))?;
            return Err(self.unknown_node_error(id, ". To add a node, leave out --replace"));
        }
        if let Some(member) = place {
            self.check_replacement(new, member)?;
        }
        let mut next = known.clone();
        self.reclaim_or_reject_used_address(&mut next, &new.addr, place.map(|member| member.id))?;
        let Some(member) = place else { return self.plan_new_member(new, next) };
        next.replace(member.id, new.dir);
        next.set_address(member.id, &new.addr);
        Ok((member.id, next))
    }

    fn check_joining_node(&self, new: &Applicant) -> Result<(), Refusal> {
        if !is_address(&new.addr) {
            return Err(Refusal::invalid("a node's address must have the form HOST:PORT"));
        }
        if new.id.is_some_and(|id| !(1..=PEER_NUMBER_MAX).contains(&id.0)) {
            return Err(Refusal::invalid(format!("a node's id must be 1 to {PEER_NUMBER_MAX}")));
        }
        if new.level_max < self.known.level {
            return Err(precondition_error(format!(
                "this version of raftq supports up to level {}, but the cluster has level {}: use \
                 the same version as the other nodes",
                new.level_max, self.known.level
            )));
        }
        match self.known.retired.iter().find(|retired| retired.dir == Some(new.dir)) {
            Some(retired) => Err(precondition_error(format!(
                "this data directory belonged to node {}, which has left the cluster permanently: \
                 use an empty directory",
                retired.id
            ))),
            None => Ok(()),
        }
    }

    /// Checks that the joining node may replace this member.
    fn check_replacement(&self, new: &Applicant, member: Member<'_>) -> Result<(), Refusal> {
        let Member { id, addr, .. } = member;
        if new.id.is_some_and(|wanted| wanted != id) {
            return Err(precondition_error(format!(
                "this data directory has joined as node {id}: use --id {id}"
            )));
        }
        if member.dir == Some(new.dir) {
            return Ok(());
        }
        // If an initial member was never reached, no directory is recorded for it, so there is
        // nothing to replace.
        if !new.replace && member.dir.is_some() {
            return Err(precondition_error(format!(
                "there is a node {id} already, at {addr}. If its data is lost, add --replace. To \
                 add a node, use another id or omit --id"
            )));
        }
        if new.observer && !member.is_observer {
            return Err(precondition_error(format!(
                "node {id} is not an observer: leave out --observer"
            )));
        }
        match (self.health)(id) {
            Health::Gone => Ok(()),
            Health::Unsure => Err(unknown_liveness_error(id)),
            Health::Responsive | Health::Behind => Err(precondition_error(format!(
                "node {id} is running, at {addr}, so it cannot be replaced. Check --id, or stop \
                 that node first"
            ))),
        }
    }

    /// Ensures that no other member has this address. If a dead learner has the address, removes
    /// that learner.
    fn reclaim_or_reject_used_address(
        &self,
        next: &mut Configuration,
        addr: &str,
        own: Option<NodeId>,
    ) -> Result<(), Refusal> {
        let has_it = |member: &Member<'_>| member.addr == addr && Some(member.id) != own;
        let Some(Member { id, is_voter, .. }) = self.known.members().find(has_it) else {
            return Ok(());
        };
        match (self.health)(id) {
            Health::Gone if !is_voter => {
                next.remove(id);
                Ok(())
            }
            Health::Unsure if !is_voter => Err(unknown_liveness_error(id)),
            Health::Gone | Health::Unsure | Health::Behind | Health::Responsive => {
                Err(precondition_error(format!(
                    "{addr} is the address of node {id}. To replace that node, use --id {id} \
                     --replace; otherwise use another address"
                )))
            }
        }
    }

    fn plan_new_member(
        &self,
        new: &Applicant,
        mut next: Configuration,
    ) -> Result<(NodeId, Configuration), Refusal> {
        let id = new.id.unwrap_or_else(|| next.next_id());
        if next.was_removed(id) {
            return Err(precondition_error(format!(
                "node {id} was removed, and ids are never reused: use --id {}, or omit --id",
                next.next_id()
            )));
        }
        let (what, max) =
            if new.observer { ("observers", OBSERVERS_MAX) } else { ("voters", VOTERS_MAX) };
        let alike = || next.members().filter(|member| member.is_observer == new.observer);
        if alike().count() >= max {
            let gives_way = |member: &Member<'_>| {
                !member.is_voter && !member.is_observer && (self.health)(member.id) == Health::Gone
            };
            let full =
                format!("a cluster has at most {max} {what}: run `raftq cluster remove ID` first");
            let gone = alike().find(gives_way).ok_or_else(|| precondition_error(full))?.id;
            next.remove(gone);
        }
        next.add(Learner { id, addr: new.addr.clone(), dir: new.dir, is_observer: new.observer });
        Ok((id, next))
    }

    fn plan_removal(&self, id: NodeId) -> Result<Configuration, Refusal> {
        let mut next = self.known.clone();
        match self.known.member(id) {
            None if self.known.was_removed(id) => return Ok(next),
            None => return Err(self.unknown_node_error(id, "")),
            Some(member) => {
                next.remove(id);
                if !member.is_voter {
                    return Ok(next);
                }
            }
        }
        if next.voters.is_empty() {
            return Err(precondition_error(format!(
                "node {id} is the last voter: a cluster needs at least one"
            )));
        }
        let rest = || next.voters.iter().map(|voter| voter.id);
        let with = |wanted| rest().filter(move |id| (self.health)(*id) == wanted);
        let (up, needed) = (with(Health::Responsive).count(), majority(next.voters.len()));
        if up >= needed {
            return Ok(next);
        }
        if let Some(id) = with(Health::Unsure).next() {
            return Err(unknown_liveness_error(id));
        }
        Err(precondition_error(format!(
            "without node {id} there would be no majority: {needed} of the nodes {} must be \
             available, but node {} is down or catching up. Bring that node back first, or remove \
             that node instead",
            NodeId::list(rest()),
            NodeId::list(rest().filter(|id| (self.health)(*id) != Health::Responsive)),
        )))
    }

    fn unknown_node_error(&self, id: NodeId, advice: &str) -> Refusal {
        let members = NodeId::list(self.known.members().map(|member| member.id));
        Refusal::not_found(format!("there is no node {id}: the members are {members}{advice}"))
    }
}

fn unknown_liveness_error(id: NodeId) -> Refusal {
    Refusal::unavailable(format!(
        "it is not clear yet whether node {id} is running; retry in a moment"
    ))
}

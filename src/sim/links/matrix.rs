//! Makes each directed link healthy, dead, or stall on large messages, and checks three invariants:
//!
//! 1. If some majority has healthy links among its members, submits succeed again within 15 s.
//! 2. While no submit succeeds, a problem says so within 10 s.
//! 3. If no link stalls and `may-stop` approves after 10 s, the cluster commits without that node.

use std::fmt;

use crate::raft::quorum::majority;
use crate::sim::cluster::uplinks::MTU_BYTES;
use crate::sim::faults::NodeSet;
use crate::sim::links::{STEP_MS, Trial};
use crate::sim::violation::Violation;
use crate::types::NodeId;
use crate::wire::health::{kinds, largest_fully_connected_set};

const RECOVERY_MS_MAX: u64 = 15_000;

const REPORT_MS_MAX: u64 = 10_000;

/// The checks continue for longer than a leader takes to resign.
const CONDITION_MS: u64 = RECOVERY_MS_MAX + 5_000;

/// A working cluster accepts a job at least this often.
const GAP_MS_MAX: u64 = 2_000;

/// The cluster is watched for this long after a node has stopped.
const STOPPED_MS: u64 = 5_000;

const FOREVER_MS: u64 = 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Dead,
    Stalls,
}

/// The links that are not healthy.
#[derive(Clone, Debug, Default)]
pub(super) struct LinkFaults(Vec<(NodeId, NodeId, Fault)>);

fn all_links(trial: &Trial) -> Vec<(NodeId, NodeId)> {
    let pairs = trial.node_ids().flat_map(|from| trial.node_ids().map(move |to| (from, to)));
    pairs.filter(|(from, to)| from != to).collect()
}

impl LinkFaults {
    /// Draws faults, more often on the leader's links. In half of the draws, they spare a majority.
    pub(super) fn random(trial: &mut Trial) -> Result<Self, Violation> {
        let (leader, links) = (trial.leader()?, all_links(trial));
        let mut spared: Vec<NodeId> = trial.node_ids().collect();
        let rng = &mut trial.rng;
        rng.shuffle(&mut spared);
        spared.truncate(if rng.bool() { majority(spared.len()) } else { 0 });
        let stall_percent = rng.choice([0, 50, 100]).unwrap_or_default();
        let (percent, leader_percent) = (rng.u32(5..100), rng.choice([0, 50, 100]).unwrap_or(0));
        let mut faults = Vec::new();
        for (from, to) in links {
            let percent = if from == leader || to == leader { leader_percent } else { percent };
            if rng.u32(0..100) < percent && !(spared.contains(&from) && spared.contains(&to)) {
                let stalls = rng.u32(0..100) < stall_percent;
                faults.push((from, to, if stalls { Fault::Stalls } else { Fault::Dead }));
            }
        }
        Ok(Self(faults))
    }

    /// Runs the checks, and returns whether a node was stopped. Unless `to_stop` names that node,
    /// it is the first one that `may-stop` approves, starting with the leader.
    pub(super) fn inject_and_check(
        &self,
        trial: &mut Trial,
        to_stop: Option<NodeId>,
    ) -> Result<bool, Violation> {
        self.inject(trial);
        let began = trial.world.now;
        let result =
            self.check_progress_and_findings(trial, began).and_then(|()| match self.has_stalls() {
                true => Ok(false),
                false => check_progress_after_safe_stop(trial, to_stop),
            });
        result.map_err(|why| {
            format!("{why} ({} ms into these faults:{self})", trial.world.now - began)
        })
    }

    fn has_stalls(&self) -> bool {
        self.0.iter().any(|(_, _, fault)| *fault == Fault::Stalls)
    }

    fn inject(&self, trial: &mut Trial) {
        let bytes = trial.rng.u64(MTU_BYTES..2 * MTU_BYTES);
        trial.job_bytes = usize::try_from(bytes).unwrap_or_default();
        let world = &mut trial.world;
        world.uplinks.do_stalls_break = trial.rng.bool();
        for &(from, to, fault) in &self.0 {
            match fault {
                Fault::Dead => {
                    let (from, to) = (NodeSet::only(from), NodeSet::only(to));
                    world.network.add_partition(world.now, from, to, false, 0, FOREVER_MS);
                }
                Fault::Stalls => world.uplinks.stalling.push((from, to)),
            }
        }
    }

    /// Checks the first two invariants.
    fn check_progress_and_findings(&self, trial: &mut Trial, began: u64) -> Result<(), Violation> {
        let ids: Vec<NodeId> = trial.node_ids().collect();
        let faulty: Vec<_> = self.0.iter().map(|(from, to, _)| (*from, *to)).collect();
        let can_commit = largest_fully_connected_set(&ids, &faulty).len() >= majority(ids.len());
        // Dead links alone settle sooner, and `may-stop` must be right by then.
        let lasting_ms = if self.has_stalls() { CONDITION_MS } else { REPORT_MS_MAX };
        for since_ms in (1..=lasting_ms / STEP_MS).map(|step| step * STEP_MS) {
            trial.run_for(STEP_MS)?;
            let gap_ms = trial.world.now - trial.submitter.last_accepted_at().max(began);
            if can_commit && since_ms >= RECOVERY_MS_MAX.min(lasting_ms) && gap_ms > GAP_MS_MAX {
                return Err(format!(
                    "no job was accepted for {gap_ms} ms; expected at most {GAP_MS_MAX} ms, \
                     because a majority has healthy links"
                ));
            }
            // An unreachable node does not change the exit code of `cluster status`.
            let findings = || trial.health().into_iter().flat_map(|it| it.findings);
            if gap_ms >= REPORT_MS_MAX
                && !findings().any(|it| it.is_problem && it.kind != kinds::UNREACHABLE)
            {
                return Err(format!(
                    "no job was accepted for {gap_ms} ms; expected the cluster's health to report \
                     a problem, but it has none"
                ));
            }
        }
        Ok(())
    }
}

/// Checks the third invariant.
fn check_progress_after_safe_stop(
    trial: &mut Trial,
    to_stop: Option<NodeId>,
) -> Result<bool, Violation> {
    let Some(health) = trial.health().filter(|it| it.status.from_leader) else { return Ok(false) };
    let quorum = majority(trial.node_ids().count());
    let may_stop =
        |id: &NodeId| health.largest_healthy_voter_set_without(&[*id], &|_| true).len() >= quorum;
    let candidates = health.status.leader.into_iter().chain(trial.node_ids());
    let mut candidates = candidates.filter(|id| to_stop.is_none_or(|wanted| wanted == *id));
    let Some(id) = candidates.find(may_stop) else { return Ok(false) };
    trial.kill_node(id, FOREVER_MS);
    trial.run_for(STOPPED_MS)?;
    match trial.world.now - trial.submitter.last_accepted_at() > GAP_MS_MAX {
        true => Err(format!(
            "no job was accepted after node {id} stopped; expected progress, because may-stop \
             approved the stop"
        )),
        false => Ok(true),
    }
}

impl fmt::Display for LinkFaults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(from, to, fault)| write!(f, " {from}->{to} {fault:?}"))
    }
}

/// Returns the combination with this number. Its digits refer to the leader as the first node,
/// so that the combinations differ whichever node was elected.
fn nth_fault_combination(mut number: u64, trial: &Trial) -> Result<LinkFaults, Violation> {
    let leader = trial.leader()?;
    let rotate = |id: NodeId| NodeId((id.0 + leader.0 - 2) % 3 + 1);
    let mut faults = Vec::new();
    for (from, to) in all_links(trial) {
        let fault = match number % 3 {
            0 => None,
            1 => Some(Fault::Dead),
            _ => Some(Fault::Stalls),
        };
        faults.extend(fault.map(|fault| (rotate(from), rotate(to), fault)));
        number /= 3;
    }
    Ok(LinkFaults(faults))
}

/// Runs all 729 combinations of three nodes.
pub(in crate::sim) fn run_every_fault_combination() -> Result<(), Violation> {
    let mut stops = 0;
    for number in 0..729 {
        for id in 1..=3 {
            let result = Trial::run(number, 3, &|trial| {
                let matrix = nth_fault_combination(number, trial)?;
                Ok((matrix.has_stalls(), matrix.inject_and_check(trial, Some(NodeId(id)))?))
            });
            let (_, (stalls, was_stopped)) =
                result.map_err(|why| format!("combination {number}: {why}"))?;
            stops += u32::from(was_stopped);
            if stalls {
                break;
            }
        }
    }
    // Each pair of nodes has healthy links in 16 of the 64 combinations without a stall. The
    // third node may then stop, unless it leads and lacks a link to one of them.
    assert!((32..=48).contains(&stops), "{stops} stops were approved");
    Ok(())
}

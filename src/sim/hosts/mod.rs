//! Runs a cluster on hosts with a condition that lasts, and checks it while the condition holds.
//!
//! The ordinary faults end before liveness is checked, so they cannot show an outage that never
//! ends by itself. Here one client submits jobs all the time, under two more invariants:
//!
//! 1. The cluster accepts jobs whenever a majority can.
//! 2. When it accepts none, or a disk is full or hung, a finding says so within 10 s.
//!
//! No node may exit, and all findings must end after the condition has ended. The recovered
//! cluster then gets a backlog of small and large jobs.

mod backlog;
pub(super) mod catch_up;
mod condition;

use fastrand::Rng;

use crate::queue::machine::Machine;
use crate::replica::capacity::disk::DiskSpace;
use crate::replica::input::Input;
use crate::sim::faults::Groups;
use crate::sim::hosts::condition::HostFault;
use crate::sim::submitter::Submitter;
use crate::sim::violation::Violation;
use crate::sim::world::{BEGIN_MS, Plan, World, mix};
use crate::types::{Millis, Term};
use crate::wire::health::Finding;

/// The cluster forms and serves for this long before the condition begins.
const START_MS: u64 = 4_000;

/// How long the condition lasts.
const CONDITION_MS: u64 = 30_000;

/// The time for all findings to end. A leader has reported an overload for 5 s after it.
const RECOVERY_MS: u64 = 20_000;

/// The deadline of both invariants.
const DEADLINE_MS: u64 = 10_000;

/// The interval between the client's steps, and between the samples of a disk's free space.
const STEP_MS: u64 = 100;

/// How far the log's clocks may differ from the true time.
const CLOCK_ERROR_MS_MAX: u64 = 2_000;

/// A cluster with workers, one client, and one lasting condition.
pub(super) struct HostFaultTrial {
    pub(super) world: World,
    condition: HostFault,
    submitter: Submitter,
    rng: Rng,
}

impl HostFaultTrial {
    /// Returns `None` if the plan allows no condition.
    pub(super) fn new(plan: &Plan) -> Option<Self> {
        let mut rng = Rng::with_seed(mix(0x68_6f73_7473, plan.seed));
        let world = World::without_workload(Plan {
            seed: rng.u64(..),
            groups: Groups::NONE,
            ..plan.clone()
        });
        let condition = HostFault::random(plan.groups, world.plan.nodes, &mut rng)?;
        Some(Self { world, condition, submitter: Submitter::default(), rng })
    }

    pub(super) fn run(&mut self) -> Result<(), Violation> {
        self.run_phases().map_err(|why| {
            let at_s = (self.world.now - BEGIN_MS).saturating_sub(START_MS) / 1000;
            format!(
                "{why} ({at_s} s into this condition: {})\n{}",
                self.condition,
                self.describe_cluster()
            )
        })
    }

    fn run_phases(&mut self) -> Result<(), Violation> {
        self.run_for(START_MS, 0, |_, _| Ok(()))?;
        self.condition.inject(&mut self.world);
        self.world.report.faults += 1;
        let (term, starts) = (self.leader_term(), self.node_start_count());
        self.run_for(CONDITION_MS, self.condition.job_bytes(), |hosts, since_ms| {
            hosts.condition.inject_timed_events(&mut hosts.world, since_ms);
            hosts.check_progress_and_findings(since_ms)?;
            hosts.check_log_time_not_ahead()?;
            if hosts.node_start_count() != starts {
                return Err("a node exited; expected every node to keep running".into());
            }
            if hosts.condition.expects_no_election() && hosts.leader_term() != term {
                return Err("the leader was deposed; expected it to keep its term".into());
            }
            Ok(())
        })?;
        HostFault::grant_ample_disk_capacity(&mut self.world);
        self.run_for(RECOVERY_MS, 0, |hosts, _| hosts.check_log_time_not_ahead())?;
        self.check_recovery()?;
        backlog::run_backlog_workload(&mut self.world, &mut self.rng)
    }

    /// Lets time pass. `check` gets the time since the start of this call.
    fn run_for(
        &mut self,
        duration_ms: u64,
        job_bytes: usize,
        check: impl Fn(&mut Self, u64) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        for since_ms in (1..=duration_ms / STEP_MS).map(|step| step * STEP_MS) {
            self.submitter.poll_and_submit(&mut self.world, job_bytes, &mut self.rng);
            deliver_disk_space_samples(&mut self.world)?;
            self.world.run_for(STEP_MS)?;
            check(self, since_ms)?;
        }
        Ok(())
    }

    fn check_progress_and_findings(&self, since_ms: u64) -> Result<(), Violation> {
        if since_ms < DEADLINE_MS {
            return Ok(());
        }
        let is_stuck = self.world.now - self.submitter.last_accepted_at() > DEADLINE_MS;
        if is_stuck && self.condition.allows_progress(&self.world) {
            return Err(format!(
                "no job was accepted for {DEADLINE_MS} ms; expected progress, because a majority \
                 is healthy"
            ));
        }
        let Some(kind) = self
            .condition
            .expected_finding_kind()
            .filter(|_| is_stuck || self.condition.always_requires_health_finding())
        else {
            return Ok(());
        };
        match self.findings().iter().any(|it| it.is_problem && it.kind == kind) {
            true => Ok(()),
            false => {
                Err(format!("the cluster's health has no problem of kind {kind}; expected one"))
            }
        }
    }

    /// Checks that the log time has not followed a step of the wall clocks.
    fn check_log_time_not_ahead(&self) -> Result<(), Violation> {
        match self.world.leader_machine().map(Machine::now) {
            Some(now) if now.since(Millis(self.world.now)) > CLOCK_ERROR_MS_MAX => Err(format!(
                "the log's time is ahead of real time; expected at most {CLOCK_ERROR_MS_MAX} ms, \
                 or durations end early"
            )),
            Some(_) | None => Ok(()),
        }
    }

    fn check_recovery(&self) -> Result<(), Violation> {
        let now = self.world.now;
        if now - self.submitter.last_accepted_at() > CLOCK_ERROR_MS_MAX {
            return Err(format!(
                "no job was accepted for {CLOCK_ERROR_MS_MAX} ms; expected progress after the \
                 condition ended"
            ));
        }
        let machine = self.world.leader_machine();
        if machine.is_none_or(|it| it.applied_wall_time().0.abs_diff(now) > 2 * CLOCK_ERROR_MS_MAX)
        {
            return Err(
                "the cluster's time differs from the clocks; expected it to converge after the \
                 condition ended"
                    .into(),
            );
        }
        match self.findings().iter().any(|finding| finding.is_problem) {
            true => Err("a problem is still reported; expected none after the condition".into()),
            false => Ok(()),
        }
    }

    fn leader_term(&self) -> Option<Term> {
        Some(self.world.replica(self.world.leader()?)?.raft().term())
    }

    /// Returns the number of starts, including the scheduled ones.
    fn node_start_count(&self) -> u64 {
        let down = self.world.nodes.iter().filter(|node| node.replica.is_none());
        self.world.report.starts + down.count() as u64
    }

    /// Returns what `cluster status` shows: the leader's findings, or else those of any node.
    fn findings(&self) -> Vec<Finding> {
        let up = self.world.nodes.iter().find(|node| node.replica.is_some());
        let asked = self.world.leader().or(up.map(|node| node.id));
        let replica = asked.and_then(|id| self.world.replica(id));
        replica.map(|it| it.cluster_health().findings).unwrap_or_default()
    }

    fn describe_cluster(&self) -> String {
        let findings: String = self.findings().iter().map(|it| format!("  {it}\n")).collect();
        format!("{}{findings}  {}\n", self.world.describe_nodes(), self.submitter.last_rejection())
    }
}

fn deliver_disk_space_samples(world: &mut World) -> Result<(), Violation> {
    for node in &mut world.nodes {
        if let Some((replica, store)) = node.replica.as_mut().zip(node.store.as_ref()) {
            replica.set_next_segment_small(store.is_next_segment_small());
        }
    }
    let spaces = world.nodes.iter().filter_map(|node| {
        let (total_bytes, free_bytes) = node.disk.total_and_free_bytes()?;
        Some((node.id, DiskSpace { total_bytes, free_bytes, half_written_bytes: 0 }))
    });
    let spaces: Vec<_> = spaces.collect();
    spaces.into_iter().try_for_each(|(id, space)| world.deliver_input(id, Input::Disk(space)))
}

/// Runs a cluster under each kind of condition.
pub(super) fn run_every_host_fault() -> Result<(), Violation> {
    let mut seen = Vec::new();
    for seed in 0..100 {
        let plan = Plan { seed, nodes: 3, groups: Groups::ALL, only: None };
        let mut hosts = HostFaultTrial::new(&plan).ok_or("the plan has no condition")?;
        let kind = std::mem::discriminant(&hosts.condition);
        if !seen.contains(&kind) {
            seen.push(kind);
            hosts.run().map_err(|why| format!("seed {seed}: {why}"))?;
        }
    }
    assert_eq!(seen.len(), 6);
    Ok(())
}

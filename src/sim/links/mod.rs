//! Runs a cluster on links that stay bad, and checks that it commits or says why it cannot.
//!
//! `matrix` gives each directed link a fault, and `bandwidth` makes links slow. Each trial has its
//! own cluster, with one client and no workers.

pub(super) mod bandwidth;
pub(super) mod matrix;

use fastrand::Rng;

use crate::sim::actors::Actors;
use crate::sim::faults::{FaultAction, Groups, NodeSet, Victim};
use crate::sim::links::matrix::LinkFaults;
use crate::sim::submitter::Submitter;
use crate::sim::violation::Violation;
use crate::sim::world::{Plan, Report, World, mix};
use crate::types::{Level, NodeId};
use crate::wire::health::Health;

/// The interval between the client's steps, and between checks.
const STEP_MS: u64 = 100;

/// The deadline for a healthy cluster to form.
const START_MS_MAX: u64 = 15_000;

/// Runs one randomly chosen trial, unless the plan has no network faults or too few nodes.
pub(super) fn run_random_trial(plan: &Plan) -> Result<Option<Report>, Violation> {
    if !plan.groups.net || plan.nodes < 3 {
        return Ok(None);
    }
    let trial = Trial::run(mix(0x6c_696e_6b73, plan.seed), plan.nodes, &|trial| match trial
        .rng
        .u32(0..12)
    {
        0 => bandwidth::run_very_slow_links(trial),
        1 => bandwidth::run_restart_on_shared_uplink(trial),
        2 => bandwidth::run_slow_follower(trial),
        _ => LinkFaults::random(trial)?.inject_and_check(trial, None).map(drop),
    });
    trial.map(|(report, ())| Some(report))
}

/// Runs randomly chosen trials on three and five nodes, for this much simulated time.
pub(super) fn run_random_trials_for(mut seed: u64, minutes: u64) -> Result<(), Violation> {
    let mut simulated_ms = 0;
    while simulated_ms < minutes * 60_000 {
        let plan = Plan { seed, nodes: 3 + seed % 2 * 2, groups: Groups::ALL, only: None };
        let report = run_random_trial(&plan).map_err(|why| format!("seed {seed}: {why}"))?;
        simulated_ms += report.ok_or("the plan has no trial")?.simulated_ms;
        seed = seed.wrapping_add(1);
    }
    Ok(())
}

/// Runs one kind of trial with this many seeds, on three and five nodes.
pub(super) fn run_trial_for_each_seed(
    seeds: u64,
    body: &dyn Fn(&mut Trial) -> Result<(), Violation>,
) -> Result<(), Violation> {
    for seed in 0..seeds {
        Trial::run(seed, 3 + seed % 2 * 2, body).map_err(|why| format!("seed {seed}: {why}"))?;
    }
    Ok(())
}

pub(super) struct Trial {
    world: World,
    submitter: Submitter,
    rng: Rng,
    job_bytes: usize,
}

impl Trial {
    /// Starts a healthy cluster, and runs `body` on it.
    fn run<T>(
        seed: u64,
        nodes: u64,
        body: &dyn Fn(&mut Self) -> Result<T, Violation>,
    ) -> Result<(Report, T), Violation> {
        let mut rng = Rng::with_seed(seed);
        let plan = Plan { seed: rng.u64(..), nodes, groups: Groups::NONE, only: None };
        let mut world = World::without_workload(plan);
        world.actors = Actors::with_workers(&[], &mut rng, world.plan.nodes);
        let mut trial = Self { world, submitter: Submitter::default(), rng, job_bytes: 0 };
        let result = trial.wait_for_healthy_cluster().and_then(|()| body(&mut trial));
        let result = result.map_err(|why| format!("{why}\n{}", trial.describe_cluster()))?;
        trial.world.report.faults += 1;
        Ok((trial.world.report(), result))
    }

    fn wait_for_healthy_cluster(&mut self) -> Result<(), Violation> {
        let is_formed = |trial: &Self| {
            trial.health().is_some_and(|Health { status, .. }| {
                status.level == Level::NEWEST && status.in_sync.len() == status.nodes.len()
            })
        };
        self.wait_until(START_MS_MAX, "a healthy cluster to form", &is_formed)
    }

    /// Lets time pass while the client submits jobs.
    fn run_for(&mut self, ms: u64) -> Result<(), Violation> {
        for _ in 0..ms / STEP_MS {
            self.submitter.poll_and_submit(&mut self.world, self.job_bytes, &mut self.rng);
            self.world.run_for(STEP_MS)?;
        }
        Ok(())
    }

    fn wait_until(
        &mut self,
        ms_max: u64,
        expected: &str,
        condition: &dyn Fn(&Self) -> bool,
    ) -> Result<(), Violation> {
        let deadline = self.world.now + ms_max;
        while !condition(self) {
            if self.world.now >= deadline {
                return Err(format!("timed out after {ms_max} ms; expected {expected}"));
            }
            self.run_for(STEP_MS)?;
        }
        Ok(())
    }

    fn node_ids(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.world.plan.nodes).map(NodeId)
    }

    fn leader(&self) -> Result<NodeId, Violation> {
        self.world.leader().ok_or_else(|| "a healthy cluster has no leader; expected one".into())
    }

    fn kill_node(&mut self, id: NodeId, down_ms: u64) {
        let who = Victim::Of(NodeSet::only(id));
        self.world.inject_fault(FaultAction::Crash {
            who,
            power: false,
            torn: false,
            down_ms,
            again: None,
        });
    }

    /// Returns what `cluster status` shows: the leader's view, or else that of any node.
    fn health(&self) -> Option<Health> {
        let asked = self.world.leader().into_iter().chain(self.node_ids());
        asked.filter_map(|id| self.world.replica(id)).map(|it| it.cluster_health()).next()
    }

    fn describe_cluster(&self) -> String {
        let findings = self.health().map(|it| it.findings).unwrap_or_default();
        let findings: String = findings.iter().map(|it| format!("  {it}\n")).collect();
        format!("{}{findings}  {}\n", self.world.describe_nodes(), self.submitter.last_rejection())
    }
}

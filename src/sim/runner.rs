//! Runs independent worlds until the requested simulated time has passed.
//!
//! Each world can be replayed from its number alone.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::sim::checks::leases::LeaseCounts;
use crate::sim::cluster::restores::Restores;
use crate::sim::faults::{Fault, Groups};
use crate::sim::hosts::{HostFaultTrial, catch_up};
use crate::sim::shrink::shrink;
use crate::sim::world::{Broken, Plan, Report, World, mix};
use crate::sim::{links, scenarios};

/// Maximum runs of a world while shrinking its faults.
const SHRINK_RUNS_MAX: usize = 150;

/// Number of leading words that identify a violation.
const KIND_WORDS: usize = 8;

/// A simulation's parameters. The same setup gives the same history.
#[derive(Clone, Debug)]
pub struct Setup {
    pub seed: u64,
    /// Nodes per world.
    pub nodes: u64,
    /// Total simulated time across all worlds.
    pub minutes: u64,
    pub groups: Groups,
    /// Run only this world.
    pub world: Option<u64>,
    /// Inject only the faults with these numbers.
    pub only: Option<Vec<u32>>,
}

/// A world that violated an invariant.
#[derive(Clone, Debug)]
pub struct Failure {
    pub world: u64,
    pub broken: Broken,
}

impl Setup {
    #[must_use]
    pub fn plan(&self, world: u64) -> Plan {
        Plan {
            seed: mix(mix(0, self.seed), world),
            nodes: self.nodes,
            groups: self.groups,
            only: self.only.clone(),
        }
    }

    /// Runs the worlds until the first violation. Before each world, calls `each` with the world's
    /// number and the running totals.
    pub fn run(&self, each: &mut dyn FnMut(u64, &Report)) -> Result<Report, Failure> {
        self.run_with_lease_counts(each).map(|(report, _)| report)
    }

    /// Like [`Setup::run`], but also returns what happened to leases.
    pub(crate) fn run_with_lease_counts(
        &self,
        each: &mut dyn FnMut(u64, &Report),
    ) -> Result<(Report, LeaseCounts), Failure> {
        let mut leases = LeaseCounts::default();
        let mut sum = Report { trace: mix(1, self.seed), ..Report::default() };
        let mut world = self.world.unwrap_or(0);
        loop {
            each(world, &sum);
            let (report, counts) =
                run_world(self.plan(world)).map_err(|broken| Failure { world, broken })?;
            sum.add(&report);
            leases.add(counts);
            world += 1;
            if self.world.is_some() || sum.simulated_ms >= self.minutes * 60_000 {
                return Ok((sum, leases));
            }
        }
    }

    /// Finds a smaller set of faults that still causes the violation. Returns `None` if the
    /// violation does not reproduce.
    #[must_use]
    pub fn shrink(&self, failure: &Failure) -> Option<(Vec<Fault>, Broken)> {
        let plan = self.plan(failure.world);
        let (round, at_ms) = failure.broken.round;
        let all = World::new(plan.clone()).faults().to_vec();
        // Faults scheduled after the violation cannot have caused it.
        let before = |fault: &&Fault| (fault.round, fault.at_ms) <= (round, at_ms);
        let suspects: Vec<u32> = all.iter().filter(before).map(|fault| fault.id).collect();
        let mut last = None;
        let fewest = shrink(suspects, SHRINK_RUNS_MAX, &mut |only| match run(Plan {
            only: Some(only.to_vec()),
            ..plan.clone()
        }) {
            Err(broken) if violation_kind(&broken) == violation_kind(&failure.broken) => {
                last = Some(broken);
                true
            }
            Ok(_) | Err(_) => false,
        })?;
        let faults = all.into_iter().filter(|fault| fewest.contains(&fault.id)).collect();
        last.map(|broken| (faults, broken))
    }
}

/// Runs one world to its end or first violation. A panic counts as a violation.
pub fn run(plan: Plan) -> Result<Report, Broken> {
    run_world(plan).map(|(report, _)| report)
}

fn run_world(plan: Plan) -> Result<(Report, LeaseCounts), Broken> {
    let (mut hosts, mut world) = (HostFaultTrial::new(&plan), World::new(plan.clone()));
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let mut restores = Restores::new(&world);
        while world.step()? {
            restores.back_up_random_node_if_due(&world);
        }
        restores.run_restored_clusters(&mut world)?;
        hosts.as_mut().map_or(Ok(()), HostFaultTrial::run)?;
        let scenarios = scenarios::run_all_scenarios(&plan)?;
        Ok((scenarios, [links::run_random_trial(&plan)?, catch_up::run_random_trial(&plan)?]))
    }));
    match outcome {
        Ok(Ok(((trace, mut counts), trials))) => {
            world.mix_into_trace(trace);
            counts.add(world.lease_counts());
            let mut report = world.report();
            hosts.iter().for_each(|hosts| report.add(&hosts.world.report()));
            trials.iter().flatten().for_each(|trial| report.add(trial));
            Ok((report, counts))
        }
        Ok(Err(what)) => Err(world.broken(what)),
        Err(panic) => {
            let what = panic_message(panic.as_ref());
            Err(world.broken(format!("a node panicked: {what}")))
        }
    }
}

/// Returns a violation's text without its numbers, so that failures can be compared.
fn violation_kind(broken: &Broken) -> String {
    let first = broken.what.lines().next().unwrap_or_default();
    let words =
        first.split_whitespace().filter(|word| !word.contains(|c: char| c.is_ascii_digit()));
    words.take(KIND_WORDS).collect::<Vec<_>>().join(" ")
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or(panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}

//! Short workloads that lead a cluster into situations that random clients rarely reach.
//!
//! Each scenario has its own cluster, so it does not affect the world that precedes it. A scenario
//! sends requests, and some inject faults. The checks of every world apply.

mod ahead;
mod bulk_operations;
mod children;
mod crashing_job;
mod endless_job;
mod failures;
mod limits;
mod merged_array;
mod old_data;
mod owners;
mod random_requests;
mod reservation;
mod retried_inputs;
mod signals;

use fastrand::Rng;

use crate::jobs::job::{Body, NewJob};
use crate::jobs::options::Options;
use crate::queue::index::workers::WorkerState;
use crate::queue::machine::Machine;
use crate::sim::actors::Actors;
use crate::sim::actors::guard::Script;
use crate::sim::actors::worker::name;
use crate::sim::checks::leases::LeaseCounts;
use crate::sim::event::{Caller, EventKind, Requester};
use crate::sim::faults::Groups;
use crate::sim::violation::Violation;
use crate::sim::world::{Plan, World, mix};
use crate::types::{JobId, Level, Millis, QueueName};
use crate::wire::message::{Reply, Request};

/// The deadline for everything that a scenario waits for.
const DEADLINE_MS: u64 = 30_000;

/// The interval between checks of an awaited condition.
const POLL_MS: u64 = 5;

/// The number of a command worker that fits every job and has all tags.
const LARGE_WORKER: u64 = 0;

/// The number of a command worker that is built into a node, is small, and has no tags.
const BUILT_IN_WORKER: u64 = 3;

type Workload = fn(&mut Scenario) -> Result<(), Violation>;

const WORKLOADS: [(&str, Workload); 7] = [
    ("bulk operations", bulk_operations::run),
    ("a reservation", reservation::run),
    ("a crashing job", crashing_job::run),
    ("an endless job", endless_job::run),
    ("retried inputs", retried_inputs::run),
    ("a merged array", merged_array::run),
    ("old data", old_data::run),
];

const RANDOM_WORKLOADS: [(&str, Workload); 6] = [
    ("owners", owners::run),
    ("limits", limits::run),
    ("signals", signals::run),
    ("children", children::run),
    ("failures", failures::run),
    ("fetching ahead", ahead::run),
];

/// Runs every scenario. Returns the hash of their events, and what the checks have counted.
pub(super) fn run_all_scenarios(plan: &Plan) -> Result<(u64, LeaseCounts), Violation> {
    let mut seeds = Rng::with_seed(mix(0x7363_656e_6172_696f, plan.seed));
    let (mut trace, mut counts) = (0, LeaseCounts::default());
    for workload in WORKLOADS.into_iter().chain(RANDOM_WORKLOADS) {
        let world = run_workload(workload, plan, &mut seeds)?;
        trace = mix(trace, world.report.trace);
        counts.add(world.lease_counts());
    }
    Ok((trace, counts))
}

/// Repeats only the scenarios with random requests and faults, starting at `seed`.
pub(super) fn run_random_scenarios(mut seed: u64, minutes: u64) -> Result<(), Violation> {
    let mut simulated_ms = 0;
    while simulated_ms < minutes * 60_000 {
        let plan = Plan { seed, nodes: 1 + seed % 3 * 2, groups: Groups::ALL, only: None };
        let mut seeds = Rng::with_seed(seed);
        for workload in RANDOM_WORKLOADS {
            let world = run_workload(workload, &plan, &mut seeds);
            simulated_ms +=
                world.map_err(|why| format!("seed {seed}: {why}"))?.report().simulated_ms;
        }
        seed = seed.wrapping_add(1);
    }
    Ok(())
}

fn run_workload(
    (name, workload): (&str, Workload),
    plan: &Plan,
    seeds: &mut Rng,
) -> Result<World, Violation> {
    let world =
        World::without_workload(Plan { seed: seeds.u64(..), groups: Groups::NONE, ..plan.clone() });
    let mut scenario = Scenario { world, rng: seeds.fork(), faults: plan.groups };
    workload(&mut scenario).map_err(|why| {
        format!("{why} (in the scenario of {name})\n{}", scenario.world.describe_nodes())
    })?;
    Ok(scenario.world)
}

/// A cluster without scheduled faults, and its only client.
struct Scenario {
    world: World,
    rng: Rng,
    /// The kinds of faults that the scenario may inject.
    faults: Groups,
}

impl Scenario {
    /// Starts the nodes and the workers with these numbers, and waits until all are ready.
    fn start(&mut self, workers: &[u64]) -> Result<(), Violation> {
        self.world.actors = Actors::with_workers(workers, &mut self.rng, self.world.plan.nodes);
        self.wait_for_workers(workers)
    }

    fn wait_for_workers(&mut self, workers: &[u64]) -> Result<(), Violation> {
        self.wait_until("the cluster to start", &|machine| {
            let is_live = |number: &u64| {
                machine.worker(&name(*number)).is_some_and(|it| it.state == WorkerState::Live)
            };
            machine.level() == Level::NEWEST && workers.iter().all(is_live)
        })
    }

    /// Lets time pass until the leader's state meets a condition.
    fn wait_until(
        &mut self,
        expected: &str,
        condition: &dyn Fn(&Machine) -> bool,
    ) -> Result<(), Violation> {
        let deadline = self.world.now + DEADLINE_MS;
        while !self.world.leader_machine().is_some_and(condition) {
            self.advance_or_time_out(deadline, expected)?;
        }
        Ok(())
    }

    /// Sends a request to the leader, and waits until it has succeeded.
    fn call_leader(&mut self, request: Request) -> Result<(), Violation> {
        let (deadline, name) = (self.world.now + DEADLINE_MS, request.name());
        let to = self.world.leader().ok_or("there is no leader; expected one")?;
        let asker = Requester { caller: Caller::Submitter, corr: self.world.now };
        self.world.schedule_after(
            1,
            EventKind::Request { to, request: Box::new(request), requester: asker },
        );
        loop {
            self.advance_or_time_out(deadline, "a response to a request")?;
            match self.world.submitter_replies.pop() {
                Some((_, Reply::Refused(why))) => {
                    return Err(format!("{name} was rejected; expected it to succeed: {why:?}"));
                }
                Some(_) => return Ok(()),
                None => {}
            }
        }
    }

    fn advance_or_time_out(&mut self, deadline: u64, expected: &str) -> Result<(), Violation> {
        if self.world.now >= deadline {
            return Err(format!("the scenario timed out; expected {expected}"));
        }
        self.world.run_for(POLL_MS)
    }

    fn new_id(&mut self) -> JobId {
        JobId::new(Millis(self.world.now), self.rng.u128(..))
    }

    fn submit(&mut self, to: &str, body: Body, options: Options) -> Result<JobId, Violation> {
        let id = self.new_id();
        let job = NewJob { id, queue: queue_name(to), body, options: Options::shared(options) };
        self.call_leader(Request::SubmitJob(job)).map(|()| id)
    }

    /// Submits a command that runs for this long.
    fn submit_sleep(&mut self, to: &str, ms: u64, options: Options) -> Result<JobId, Violation> {
        self.submit(to, Script { runs_ms: ms, kills_guard: false }.to_body(), options)
    }
}

fn queue_name(name: &str) -> QueueName {
    QueueName::new(name).expect("the name is valid")
}

/// Checks that every bulk operation of its scenario is compared.
pub(super) fn check_every_bulk_action_is_compared() -> Result<(), Violation> {
    for (seed, nodes) in [(1, 1), (2, 3), (3, 5)] {
        let (_, counts) =
            run_all_scenarios(&Plan { seed, nodes, groups: Groups::ALL, only: None })?;
        assert_eq!(counts.bulk_comparisons, bulk_operations::ACTIONS.len() as u64);
    }
    Ok(())
}

//! Fixed workloads that check the simulator's coverage, or every case of one kind of fault.
//!
//! They need an optimized build, so `tests/simulation.rs` runs them with `raftq sim --trial`.

use crate::sim::actors::access::Access;
use crate::sim::checks::leases::LeaseCounts;
use crate::sim::faults::Groups;
use crate::sim::links::{bandwidth, matrix};
use crate::sim::violation::Violation;
use crate::sim::world::{Plan, World};
use crate::sim::{hosts, links, scenarios};

/// Runs the trial of this name, if there is one. Only the random ones use `seed` and `minutes`.
pub(crate) fn run(name: &str, seed: u64, minutes: u64) -> Option<Result<(), Violation>> {
    Some(match name {
        "lease-coverage" => check_lease_coverage(),
        "bulk-coverage" => check_bulk_and_release_coverage(),
        "token-coverage" => check_token_coverage(),
        "bulk-scenario" => scenarios::check_every_bulk_action_is_compared(),
        "catch-up" => hosts::catch_up::run_random_trials_for(seed, minutes),
        "catch-up-rules" => hosts::catch_up::run_every_rule(seed),
        "host-conditions" => hosts::run_every_host_fault(),
        "link-states" => matrix::run_every_fault_combination(),
        "random-links" => links::run_random_trials_for(seed, minutes),
        "random-scenarios" => scenarios::run_random_scenarios(seed, minutes),
        "slow-link" => links::run_trial_for_each_seed(4, &bandwidth::run_very_slow_links),
        "full-uplink" => {
            links::run_trial_for_each_seed(6, &bandwidth::run_restart_on_shared_uplink)
        }
        "slow-follower" => links::run_trial_for_each_seed(10, &bandwidth::run_slow_follower),
        _ => return None,
    })
}

fn three_node_plan(seed: u64) -> Plan {
    Plan { seed, nodes: 3, groups: Groups::ALL, only: None }
}

/// Checks that the lease workload reaches every case.
fn check_lease_coverage() -> Result<(), Violation> {
    let mut counts = LeaseCounts::default();
    let worlds = (0..200).map(|seed| World::new(three_node_plan(seed)));
    for mut world in worlds.filter(|world| world.has_long_attempts) {
        while world.round == 0 && world.step()? {}
        counts.add(world.lease_counts());
        let LeaseCounts {
            grown, detached, adopted, expired, forgotten, started_at_most_once, ..
        } = counts;
        if ![grown, detached, adopted, expired, forgotten, started_at_most_once].contains(&0) {
            return Ok(());
        }
    }
    Err(format!("some cases were never reached: {counts:?}"))
}

/// Checks that bulk operations are compared, and releases checked, under faults.
fn check_bulk_and_release_coverage() -> Result<(), Violation> {
    let mut counts = LeaseCounts::default();
    for seed in 0..20 {
        let mut world = World::new(three_node_plan(seed));
        while world.round == 0 && world.step()? {}
        counts.add(world.lease_counts());
        if counts.bulk_comparisons > 0 && counts.releases_checked > 0 {
            return Ok(());
        }
    }
    Err(format!("a check never ran: {counts:?}"))
}

/// Checks that the token workload reaches every case.
fn check_token_coverage() -> Result<(), Violation> {
    let mut reached = [false; 7];
    for mut world in (0..60).map(|seed| World::new(three_node_plan(seed))) {
        while let Some(Access { user, checker, .. }) = &world.access {
            let counts = [
                user.coverage.direct_writes,
                user.coverage.forwarded_writes,
                user.coverage.revocations,
                user.coverage.rejected_as_revoked,
                user.coverage.rejected_out_of_scope,
                checker.signed_submits,
                checker.isolated_checks,
            ];
            reached.iter_mut().zip(counts).for_each(|(case, count)| *case |= count > 0);
            if !reached.contains(&false) {
                return Ok(());
            }
            if !world.step()? {
                break;
            }
        }
    }
    Err(format!("some cases were never reached: {reached:?}"))
}

//! Runs the simulator through the release binary, with many seeds and every kind of fault.

#[path = "support/binary.rs"]
pub mod binary;

use std::process::Command;

use serde_json::Value;

/// Runs `raftq sim`, which must succeed, and returns its stdout.
fn sim(arguments: &str) -> Vec<u8> {
    let mut command = Command::new(binary::raftq_binary());
    let output = command.arg("sim").args(arguments.split(' ')).output().expect("raftq starts");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "raftq sim {arguments}\n{stderr}");
    output.stdout
}

/// Runs one world, and returns its report.
fn run(seed: u64, nodes: u64, world: u64, faults: &str) -> Value {
    let world = format!("--seed {seed} --nodes {nodes} --world {world} --faults {faults}");
    serde_json::from_slice(&sim(&format!("{world} --no-shrink --json"))).expect("a report")
}

fn count(report: &Value, name: &str) -> u64 {
    report.get(name).and_then(Value::as_u64).unwrap_or_else(|| panic!("no {name} in {report}"))
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

fn nodes_of(seed: u64) -> u64 {
    match seed % 4 {
        1 => 5,
        3 => 7,
        _ => 3,
    }
}

#[test]
fn random_faults_preserve_invariants() {
    let first = setting("RAFTQ_SEED", 0);
    let seeds = first..first + setting("RAFTQ_SEEDS", 8);
    let reports: Vec<_> = seeds.map(|seed| run(seed, nodes_of(seed), 0, "all")).collect();
    let sum = |name| reports.iter().map(|report| count(report, name)).sum::<u64>();
    for name in [
        "submits_acknowledged",
        "reads_answered",
        "commands_reported",
        "snapshots_installed",
        "faults",
        "histories_linearizable",
        "cron_slots_fired",
        "changes_watched",
        "past_reads_repeated",
        "restores",
        "starts_ahead",
    ] {
        assert!(sum(name) > 0, "worlds without {name} prove nothing");
    }
    assert!(sum("attempts_reported") > sum("commands_reported"), "no handler has reported");
}

/// Regression cases that once found a bug: seed, nodes, world.
const REGRESSION_SEEDS: [(u64, u64, u64); 11] = [
    (81, 5, 0),
    (20, 7, 0),
    (5_000_022, 3, 20),
    (1_000_001, 5, 16),
    (1000, 3, 256),
    (1000, 3, 1084),
    (7001, 3, 229),
    (7101, 3, 4763),
    (7102, 3, 1826),
    (270_104_001, 5, 12),
    (271_104_007, 5, 6),
];

#[test]
fn regression_seeds_pass() {
    for (seed, nodes, world) in REGRESSION_SEEDS {
        run(seed, nodes, world, "all");
    }
}

#[test]
fn damaged_nodes_heal() {
    for (seed, nodes) in [(8, 3), (1, 5)] {
        let report = run(seed, nodes, 0, "disk");
        assert!(count(&report, "nodes_healed") > 1, "look for a seed that damages more: {report}");
    }
}

#[test]
fn the_same_seed_gives_the_same_history() {
    // The second run follows another seed in its process, which must not affect it.
    let both = sim("--seed 2 --seeds 2 --nodes 5 --world 0 --json");
    let reports = serde_json::Deserializer::from_slice(&both).into_iter::<Value>();
    let (one, other) = (run(3, 5, 0, "all"), run(14, 5, 0, "all"));
    assert_eq!(one, reports.last().unwrap().unwrap());
    assert_eq!(other, run(14, 5, 0, "all"));
    assert_ne!(
        count(&one, "events"),
        count(&other, "events"),
        "different seeds must give different histories"
    );
}

/// `RAFTQ_TEST_LINK_MINUTES` and `RAFTQ_TEST_LINK_SEED` select a longer run.
#[test]
fn random_link_fault_trials_pass_on_three_and_five_nodes() {
    let seed = setting("RAFTQ_TEST_LINK_SEED", 0);
    let minutes = setting("RAFTQ_TEST_LINK_MINUTES", 15);
    sim(&format!("--trial random-links --seed {seed} --minutes {minutes}"));
}

#[test]
fn catch_up_leaves_the_last_segment_and_lets_a_purge_commit() {
    sim("--trial catch-up --seed 0 --minutes 20");
    // The log barely fits, and a snapshot fits only before a replay.
    sim("--trial catch-up --seed 1559 --minutes 1");
    // The entries arrive faster than the follower writes them.
    sim("--trial catch-up --seed 406 --minutes 1");
}

#[test]
fn random_scenario_simulation_preserves_invariants() {
    sim("--trial random-scenarios --seed 0 --minutes 10");
    // The guard fails to start a job whose wait is on its way.
    sim("--seed 270104009 --nodes 5 --minutes 60 --faults all --world 2 --only 0 --no-shrink");
}

/// Declares a test for each of the other workloads in `src/sim/trials.rs`.
macro_rules! trials {
    ($($test:ident: $trial:literal,)*) => {$(
        #[test]
        fn $test() {
            sim(concat!("--trial ", $trial));
        }
    )*};
}

trials! {
    all_729_link_states_of_three_nodes: "link-states",
    bulk_operations_are_compared_and_releases_checked_under_faults: "bulk-coverage",
    every_bulk_operation_of_the_scenario_is_compared: "bulk-scenario",
    catch_up_follows_each_of_its_rules: "catch-up-rules",
    restarted_voter_catches_up_on_a_full_uplink: "full-uplink",
    slow_follower_costs_at_most_half_the_throughput: "slow-follower",
    slow_link_causes_no_election: "slow-link",
    cluster_survives_every_host_condition: "host-conditions",
    the_lease_workload_reaches_every_case: "lease-coverage",
    the_token_workload_reaches_every_case: "token-coverage",
}

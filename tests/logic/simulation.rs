//! Runs complete replicas in the simulator with many seeds and every kind of fault.

use std::sync::atomic::{AtomicU64, Ordering};

use raftq::sim::faults::Groups;
use raftq::sim::runner::{Setup, run};
use raftq::sim::world::Report;

fn setup(seed: u64, nodes: u64) -> Setup {
    Setup { seed, nodes, minutes: 1, groups: Groups::ALL, world: Some(0), only: None }
}

fn nodes_of(seed: u64) -> u64 {
    match seed % 4 {
        1 => 5,
        3 => 7,
        _ => 3,
    }
}

/// The seeds to run. `raftq sim` runs more seeds, faster.
fn seeds() -> std::ops::Range<u64> {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let first = number("RAFTQ_SEED").unwrap_or(0);
    first..first + number("RAFTQ_SEEDS").unwrap_or(8)
}

#[test]
fn faulty_worlds_preserve_invariants() {
    let mut sum = Report::default();
    let mut failures = Vec::new();
    // Each simulation is single-threaded, so run one per core.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let next = AtomicU64::new(seeds().start);
    let look = || {
        let seed =
            || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|seed| seeds().contains(seed));
        let world = |seed| (seed, run(setup(seed, nodes_of(seed)).plan(0)));
        std::iter::from_fn(seed).map(world).collect::<Vec<_>>()
    };
    let worlds: Vec<_> = std::thread::scope(|scope| {
        let looks: Vec<_> = (0..cores).map(|_| scope.spawn(look)).collect();
        looks.into_iter().flat_map(|look| look.join().expect("no world panics")).collect()
    });
    assert_eq!(worlds.len(), seeds().count());
    for (seed, ended) in worlds {
        match ended {
            Ok(report) => sum.add(&report),
            Err(broken) => failures.push(format!(
                "{broken}\nagain: raftq sim --seed {seed} --nodes {} --world 0",
                nodes_of(seed)
            )),
        }
    }
    println!("{sum:?}");
    assert!(failures.is_empty(), "{} broken:\n{}", failures.len(), failures.join("\n"));
    let least = [
        sum.acknowledged,
        sum.reads,
        sum.commands,
        sum.reports - sum.commands,
        sum.installs,
        sum.faults,
        sum.histories,
        sum.slots,
        sum.watched,
        sum.reread,
        sum.restores,
    ];
    assert!(
        least.iter().all(|count| *count > 0),
        "a world in which nothing is done proves nothing"
    );
}

/// Regression cases that once found a bug: seed, nodes, world.
const ONCE_RED: [(u64, u64, u64); 9] = [
    (81, 5, 0),
    (20, 7, 0),
    (5_000_022, 3, 20),
    (1_000_001, 5, 16),
    (1000, 3, 256),
    (1000, 3, 1084),
    (7001, 3, 229),
    (7101, 3, 4763),
    (7102, 3, 1826),
];

#[test]
fn regression_seeds_pass() {
    for (seed, nodes, world) in ONCE_RED {
        let setup = Setup { world: Some(world), ..setup(seed, nodes) };
        if let Err(broken) = run(setup.plan(world)) {
            panic!("{broken}\nagain: raftq sim --seed {seed} --nodes {nodes} --world {world}");
        }
    }
}

#[test]
fn damaged_nodes_heal() {
    for (seed, nodes) in [(8, 3), (1, 5)] {
        let disk = Groups { disk: true, ..Groups::NONE };
        let setup = Setup { groups: disk, ..setup(seed, nodes) };
        let report = run(setup.plan(0)).unwrap();
        assert!(report.healed > 1, "look for a seed that damages something: {report:?}");
    }
}

#[test]
fn the_same_seed_gives_the_same_history() {
    let [one, other] = [3, 14].map(|seed| {
        let first = run(setup(seed, 5).plan(0)).unwrap();
        let second = run(setup(seed, 5).plan(0)).unwrap();
        assert_eq!(first, second, "seed {seed}");
        first.trace
    });
    assert_ne!(one, other, "different seeds must give different histories");
}

//! Replays the fuzz corpus, saved crashes and thousands of mutations. No input may panic, and
//! decoded values must survive a round trip.
//!
//! Only the fuzz package (`scripts/check/fuzz.sh`) checks the memory limit, because counting
//! allocations needs unsafe code, which this package denies.

#![expect(clippy::bool_assert_comparison, clippy::type_complexity, reason = "tables of test cases")]

// Shared with the fuzz package.
#[path = "../../fuzz/entry.rs"]
mod entry;
mod meter;
mod seeds;

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use crate::support::mutator::Mutator;

/// Mutations per target. `RAFTQ_HOSTILE_CHANGES` overrides it.
const CHANGES: usize = 4000;

fn corpus(target: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/corpus").join(target)
}

/// Reads all inputs of a target, sorted by name.
fn inputs(target: &str) -> Vec<(String, Vec<u8>)> {
    let folder = corpus(target);
    let entries =
        fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let mut inputs: Vec<(String, Vec<u8>)> = entries
        .map(|entry| {
            let path = entry.unwrap().path();
            (path.file_name().unwrap().to_string_lossy().into_owned(), fs::read(path).unwrap())
        })
        .collect();
    inputs.sort();
    assert!(!inputs.is_empty(), "{} is empty", folder.display());
    inputs
}

/// Runs one input and, on failure, prints how to reproduce it.
fn run(target: &str, name: &str, input: &[u8]) {
    if catch_unwind(AssertUnwindSafe(|| entry::run(target, input))).is_err() {
        panic!("target {target}, {name}: {}", seeds::hex(input));
    }
}

fn replay(target: &str) {
    let inputs = inputs(target);
    for (name, input) in &inputs {
        run(target, name, input);
    }
    let changes = std::env::var("RAFTQ_HOSTILE_CHANGES").ok().and_then(|it| it.parse().ok());
    let pool: Vec<&[u8]> = inputs.iter().map(|(_, input)| input.as_slice()).collect();
    let mut mutator = Mutator::new(target, &pool);
    for change in 0..changes.unwrap_or(CHANGES) {
        let (of, input) = mutator.next();
        run(target, &format!("change {change}, of {}", inputs[of].0), &input);
    }
}

macro_rules! targets {
    ($($target:ident)*) => {
        $(
            #[test]
            fn $target() {
                replay(stringify!($target));
            }
        )*

        #[test]
        fn every_fuzz_target_has_a_replay_test() {
            let replayed = [$(stringify!($target)),*];
            assert_eq!(entry::TARGETS.map(|(name, _)| name), replayed);
        }
    };
}

targets! {
    backup bulk command configuration crontab frame handshake http identity image
    jobs log pack peer peers reply request snapshot stdio text value
}

/// The seeds must stay valid, because rejected seeds exercise only the first check.
#[test]
fn committed_seeds_are_up_to_date() {
    for (target, seeds) in seeds::all() {
        for (name, bytes) in seeds {
            let path = corpus(target).join(&name);
            let stored =
                fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            assert_eq!(seeds::hex(&stored), seeds::hex(&bytes), "{target}/{name}");
        }
    }
}

/// Writes the seeds: `cargo test --test logic -- --ignored regenerate_fuzz_seed_files`.
#[test]
#[ignore = "changes the files of the corpus"]
fn regenerate_fuzz_seed_files() {
    for (target, seeds) in seeds::all() {
        fs::create_dir_all(corpus(target)).unwrap();
        for (name, bytes) in seeds {
            fs::write(corpus(target).join(name), bytes).unwrap();
        }
    }
}

//! Replaying the recorded logs of every level produces exactly the same state after every entry.
//!
//! A node replays entries that an earlier release wrote, and nodes of different releases can share
//! a cluster. The effect of a command at a level must therefore never change. New behaviour needs a
//! new level. Never record these logs again to make a test pass.
//!
//! 43d448b recorded the logs of level 1, and 3a795ca (0.8.0) those that reach levels 2 to 13. The
//! latter take their commands from the simulator, the unit tests and some directed cases, without
//! what is too new for the cluster, which starts at any level and may rise. They include, for each
//! level gate that affects the state, an entry whose result depends on that gate.
//!
//! | line | meaning |
//! |---|---|
//! | `log [NAME]` | starts a new state machine |
//! | `HEX STATE` | a command |
//! | `- STATE` | a no-op |
//! | `level N STATE` | a configuration entry |
//! | `image IMAGE` | a snapshot, which is not an entry |

use std::collections::BTreeSet;

use bytes::Bytes;
use raftq::jobs::command::Stamped;
use raftq::queue::codec::decode;
use raftq::queue::machine::Machine;
use raftq::types::Level;

use super::stored::restored;
use crate::support::released::packed_text;
use crate::support::wire_text::unhex;

/// Formats the state after an entry: the low bits of the digest, and the sizes of all stored data,
/// of finished jobs and of failed jobs.
fn state(machine: &Machine) -> String {
    let (digest, counts) = (machine.digest().0 & u128::from(u32::MAX), machine.counts());
    let (finished, dead) = (counts.finished_bytes, counts.dead_bytes);
    format!("{digest:08x} {} {finished} {dead}", counts.resident_bytes)
}

/// Formats an image: its digest, and the count, size and CRC-32 of its records.
fn image(machine: &Machine) -> (String, Vec<Vec<u8>>) {
    let records: Vec<Vec<u8>> = machine.records().collect();
    let (digest, bytes) = (machine.digest(), records.concat());
    let crc = crc32fast::hash(&bytes);
    (format!("{digest} {} {} {crc:08x}", records.len(), bytes.len()), records)
}

fn stamped(digits: &str) -> Stamped {
    decode(&Bytes::from(unhex(digits))).unwrap()
}

/// What a file of logs contains.
#[derive(Default)]
struct Coverage {
    logs: usize,
    entries: usize,
    /// The levels before and after each configuration entry.
    rises: BTreeSet<(u32, u32)>,
}

/// Applies each log to a new state machine. With `restarts`, also restores from every image.
fn replay(text: &str, restarts: bool) -> Coverage {
    let (mut machine, mut log, mut coverage) = (Machine::new(), "", Coverage::default());
    for (line, number) in text.lines().zip(1..) {
        let (what, mut then) = line.split_once(' ').unwrap_or((line, ""));
        let index = machine.applied_index().next();
        match what {
            "log" => {
                machine.assert_consistent();
                (machine, log) = (Machine::new(), line);
                coverage.logs += 1;
                continue;
            }
            "image" => {
                let (written, records) = image(&machine);
                assert_eq!(written, then, "line {number}: the image before entry {index} of {log}");
                if restarts {
                    machine = restored(&records);
                }
                continue;
            }
            "level" => {
                let (level, rest) = then.split_once(' ').unwrap();
                let level = Level(level.parse().unwrap());
                coverage.rises.insert((machine.level().0, level.0));
                machine.apply_level(index, level);
                then = rest;
            }
            "-" => machine.apply_noop(index),
            command => drop(machine.apply(index, &stamped(command))),
        }
        coverage.entries += 1;
        let found = state(&machine);
        if found != then {
            let entry = match what {
                "level" => "a configuration".into(),
                "-" => "a no-op".into(),
                command => format!("{:?}", stamped(command)),
            };
            panic!(
                "line {number}: entry {index} of {log} results in {found} at level {}, expected \
                 {then}: {entry:.300}",
                machine.level()
            );
        }
    }
    machine.assert_consistent();
    coverage
}

fn replay_first_level(restarts: bool) {
    let Coverage { logs, entries, .. } = replay(&packed_text("logs.txt.gz"), restarts);
    assert!(logs > 50 && entries > 3_000, "{logs} logs, {entries} entries");
}

fn replay_later_levels(restarts: bool) {
    let Coverage { logs, entries, rises } =
        replay(&packed_text("../3a795ca/logs.txt.gz"), restarts);
    assert!(logs > 1_000 && entries > 35_000, "{logs} logs, {entries} entries");
    for level in 2..=13 {
        assert!(rises.contains(&(1, level)), "no cluster starts at level {level}");
        assert!(rises.contains(&(level - 1, level)), "no cluster rises to level {level}");
    }
}

#[test]
fn released_logs_replay_to_the_same_states() {
    replay_first_level(false);
}

#[test]
fn released_logs_replay_to_the_same_states_from_a_snapshot() {
    replay_first_level(true);
}

#[test]
fn logs_of_later_levels_replay_to_the_same_states() {
    replay_later_levels(false);
}

#[test]
fn logs_of_later_levels_replay_to_the_same_states_from_a_snapshot() {
    replay_later_levels(true);
}

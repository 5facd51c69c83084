//! Replaying the logs of 43d448b produces exactly the same state after every entry.
//!
//! Nodes of different releases can share a cluster, and each node applies the log itself. The
//! effect of a command on stored state must therefore never change. New behaviour needs a new
//! command.

use bytes::Bytes;
use raftq::jobs::command::Stamped;
use raftq::queue::codec::decode;
use raftq::queue::machine::Machine;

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

/// Applies each log to a new state machine. With `restarts`, also restores from every image.
fn replay(restarts: bool) {
    let text = packed_text("logs.txt.gz");
    let (mut machine, mut logs, mut entries) = (Machine::new(), 0, 0);
    for (line, number) in text.lines().zip(1..) {
        let (what, then) = line.split_once(' ').unwrap_or((line, ""));
        let index = machine.applied_index().next();
        match what {
            "log" => {
                (machine, logs) = (Machine::new(), logs + 1);
                continue;
            }
            "image" => {
                let (written, records) = image(&machine);
                assert_eq!(written, then, "line {number}: the image of log {logs} at {index}");
                if restarts {
                    machine = restored(&records);
                }
                continue;
            }
            "-" => machine.apply_noop(index),
            command => drop(machine.apply(index, &stamped(command))),
        }
        entries += 1;
        let found = state(&machine);
        if found != then {
            let command = (what != "-").then(|| format!("{:?}", stamped(what)));
            let command = command.as_deref().unwrap_or("a no-op");
            panic!(
                "line {number}: entry {index} of log {logs} comes to {found}, and came to {then}: {command:.300}"
            );
        }
    }
    machine.assert_consistent();
    assert!(logs > 50 && entries > 3_000, "{logs} logs, {entries} entries");
}

#[test]
fn released_logs_replay_to_the_same_states() {
    replay(false);
}

#[test]
fn released_logs_replay_to_the_same_states_from_a_snapshot() {
    replay(true);
}

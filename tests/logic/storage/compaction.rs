//! At which entries a replica takes snapshots and writes their files.

use bytes::Bytes;
use raftq::jobs::command::{Command, Limits, Stamped};
use raftq::jobs::job::{Body, NewJob};
use raftq::queue::codec;
use raftq::queue::machine::Machine;
use raftq::raft::core::{Boot, Config as RaftConfig};
use raftq::raft::message::{Configuration, Entry, EntryKind, HardState, Voter};
use raftq::replica::core::{Config, Replica};
use raftq::replica::input::{Input, Turn};
use raftq::types::{DirId, Index, JobId, Level, Millis, NodeId, QueueName, Term, Ticks};

const DEFAULT_BYTES: u64 = 128 << 20;

const NOW: Millis = Millis(1_700_000_000_000);

/// A snapshot file, and the log since the one before.
#[derive(Debug)]
struct File {
    index: u64,
    bytes: u64,
    log_bytes: u64,
}

/// Returns `entries` commands that each submit `jobs` payloads of `bytes`.
fn submits(entries: u128, jobs: u128, bytes: usize) -> Vec<Command> {
    let payload = Body::Payload(Bytes::from(vec![7; bytes]));
    let job = |n| NewJob::plain(JobId::new(NOW, n), QueueName::default(), payload.clone());
    let entry = |n| Command::SubmitJob((n * jobs..(n + 1) * jobs).map(job).collect());
    (0..entries).map(entry).collect()
}

fn log_of(commands: Vec<Command>) -> Vec<Entry> {
    let entry = |(index, command)| Entry {
        index: Index(index),
        term: Term(1),
        kind: EntryKind::Command,
        data: codec::encode(&Stamped { now: NOW, command }),
    };
    (1..).zip(commands).map(entry).collect()
}

/// Applies a log on one of three members, an entry per turn. Returns the files that it wrote and
/// the index of its newest snapshot.
fn replay(node: u64, snapshot_bytes_min: u64, log: &[Entry]) -> (Vec<File>, u64) {
    let voter = |id| Voter { id: NodeId(id), addr: format!("h:{id}"), dir: None };
    let members = Configuration { voters: (1..=3).map(voter).collect(), ..Default::default() };
    let last_index = Index(log.len() as u64);
    let boot = Boot {
        hard_state: HardState { term: Term(1), vote: None },
        last_index,
        runs: vec![(Index(1), Term(1))],
        tail: log.to_vec(),
        commit_index: last_index,
        ..Boot::empty(members)
    };
    let config = Config {
        raft: RaftConfig { apply_entries_max: 1, ..RaftConfig::new(NodeId(node)) },
        dir: DirId([1; 16]),
        level_max: Level::NEWEST,
        limits: Limits::default(),
        snapshot_bytes_min,
        snapshot_bytes: 0,
        history_bytes_max: 32 << 20,
        seed: 1,
    };
    let turn = Turn { now: Ticks(0), wall: NOW };
    let mut replica = Replica::<()>::new(config, boot, Machine::new(), turn);
    let (mut files, mut inputs) = (Vec::<File>::new(), Vec::new());
    loop {
        let output = replica.turn(turn, std::mem::take(&mut inputs));
        if let Some((meta, machine)) = output.write_snapshot {
            let (from, index) = (files.last().map_or(0, |file| file.index), meta.index.0);
            let replaced = &log[from as usize..index as usize];
            let log_bytes = replaced.iter().map(|entry| entry.weight() as u64).sum();
            let bytes = machine.records().map(|record| record.len() as u64).sum();
            files.push(File { index, bytes, log_bytes });
            inputs.push(Input::SnapshotWritten { meta, bytes });
        } else if !output.again {
            assert_eq!(replica.machine().applied_index(), last_index);
            return (files, replica.memory_snapshot_index().0);
        }
    }
}

fn indexes(files: &[File]) -> Vec<u64> {
    files.iter().map(|file| file.index).collect()
}

#[test]
fn small_queue_is_snapshotted_whenever_the_log_exceeds_1000_entries() {
    let log = log_of(submits(1002, 1, 10));
    let (files, newest) = replay(1, DEFAULT_BYTES, &log[..1000]);
    assert_eq!((indexes(&files), newest), (vec![], 0));
    for node in 1..=3 {
        let (files, newest) = replay(node, DEFAULT_BYTES, &log);
        assert_eq!((indexes(&files), newest), (vec![1001], 1001));
        assert!(files[0].bytes <= files[0].log_bytes, "{files:?}");
    }
    let (files, _) = replay(1, DEFAULT_BYTES, &log_of(vec![Command::Tick; 3100]));
    assert_eq!(indexes(&files), [1001, 2002, 3003]);
}

#[test]
fn snapshot_is_delayed_only_while_larger_than_the_log() {
    let log = log_of([submits(1001, 6, 10), vec![Command::Tick; 2500]].concat());
    let (files, newest) = replay(1, DEFAULT_BYTES, &log[..1100]);
    assert_eq!((indexes(&files), newest), (vec![], 1001));
    let (files, _) = replay(1, DEFAULT_BYTES, &log);
    let [file] = files.as_slice() else { panic!("{files:?}") };
    assert!(file.bytes.abs_diff(file.log_bytes) < file.bytes / 10, "{file:?}");
}

#[test]
fn larger_snapshot_threshold_delays_the_snapshot() {
    let (files, newest) = replay(1, DEFAULT_BYTES + 1, &log_of(vec![Command::Tick; 1100]));
    assert_eq!((indexes(&files), newest), (vec![], 1001));
}

#[test]
fn members_snapshot_a_large_queue_at_different_indexes() {
    let log = log_of(submits(110, 1, 100 << 10));
    let written = [1, 2, 3].map(|node| indexes(&replay(node, 10 << 20, &log).0));
    assert_eq!(written, [[103], [96], [90]]);
}

#[test]
fn snapshot_larger_than_the_log_is_skipped_at_the_entry_threshold() {
    let log = log_of(submits(1001, 30, 256));
    for node in 1..=3 {
        let (files, newest) = replay(node, DEFAULT_BYTES, &log);
        assert_eq!((indexes(&files), newest), (vec![], 1001), "{node}: {files:?}");
    }
}

#[test]
fn members_compact_a_long_log_at_different_indexes() {
    let log = log_of([submits(1001, 1, 9 << 10), submits(150, 1, 9 << 10)].concat());
    let written = [1, 2, 3].map(|node| indexes(&replay(node, DEFAULT_BYTES, &log).0));
    assert!(written.iter().all(|files| files.len() == 1), "{written:?}");
    assert!(written[0] < written[1] && written[1] < written[2], "{written:?}");
}

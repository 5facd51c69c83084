//! How a restarted node reads its log from disk.

use bytes::Bytes;
use raftq::raft::config::{PERSIST_BYTES_MAX, PERSIST_ENTRIES_MAX};
use raftq::raft::core::{Config, Raft};
use raftq::raft::message::{Configuration, Entry, EntryKind};
use raftq::types::{Index, NodeId, Term};

use super::disk::Disk;

/// Replays a log of equal entries, and returns the number of entries in each disk read.
fn replay(count: usize, entry_bytes: usize) -> Vec<usize> {
    let (term, data) = (Term(1), Bytes::from(vec![0; entry_bytes]));
    let entry = |n| Entry { index: Index(n), term, kind: EntryKind::Command, data: data.clone() };
    let mut disk = Disk::new();
    disk.entries = (1..).take(count).map(entry).collect();
    (disk.hard.term, disk.commit) = (term, Index(disk.last()));
    let mut raft = Raft::new(Config::new(NodeId(1)), disk.boot(&Configuration::default(), 0), 1);
    let (mut applied, mut reads) = (Vec::new(), Vec::new());
    while applied.len() < count {
        let effects = raft.effects();
        assert!(!effects.is_empty(), "the replay has stalled");
        applied.extend(effects.apply);
        for read in effects.read_log {
            let indexes = (read.from.0..=read.to.0).take(read.bytes_max / entry_bytes);
            let entries: Vec<Entry> = indexes.map(entry).collect();
            reads.push(entries.len());
            raft.log_read(read.token, Ok(entries));
        }
    }
    assert!(applied == disk.entries);
    reads
}

#[test]
fn replay_reads_are_limited_to_one_disk_batch() {
    assert_eq!(replay(65, PERSIST_BYTES_MAX / 32), [32, 32, 1]);
    assert_eq!(replay(PERSIST_ENTRIES_MAX + 1, 1), [PERSIST_ENTRIES_MAX, 1]);
}

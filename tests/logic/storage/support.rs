//! An in-memory log with small segments and self-identifying entries.

use bytes::Bytes;
use raftq::raft::effects::Persist;
use raftq::raft::message::{Entry, EntryKind};
use raftq::storage::disk::memory::Memory;
use raftq::storage::log::{Log, MakeNow, Options};
use raftq::storage::recover::{Recovery, recover};
use raftq::types::{Index, Term};

pub(crate) const SALT: u64 = 0x5a17;
pub(crate) const SEGMENT_BYTES: u64 = 700;

pub(crate) fn options() -> Options {
    Options { segment_bytes: SEGMENT_BYTES, log_keep_bytes: 0 }
}

pub(crate) fn entry(index: u64, term: u64) -> Entry {
    let filler = "x".repeat(usize::try_from(index * 7 % 60).unwrap());
    Entry {
        index: Index(index),
        term: Term(term),
        kind: EntryKind::Command,
        data: Bytes::from(format!("entry {index} of term {term} {filler}")),
    }
}

pub(crate) fn batch(entries: Vec<Entry>) -> Persist {
    Persist { entries, ..Persist::default() }
}

pub(crate) fn start(disk: &Memory) -> Recovery<Memory> {
    recover(disk, SALT, &options()).expect("the log opens")
}

pub(crate) fn append(log: &mut Log<Memory>, disk: &Memory, batch: &Persist) -> std::io::Result<()> {
    log.append(batch, &mut MakeNow { disk, bytes: SEGMENT_BYTES }).map(drop)
}

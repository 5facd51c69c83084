//! Everything that 43d448b stored still decodes to the same values and encodes to the same bytes.

use std::collections::BTreeMap;

use bytes::Bytes;
use raftq::queue::codec::{decode, encode};
use raftq::queue::machine::Machine;
use raftq::queue::payload_store::Placed;
use raftq::queue::snapshot::restore::Restore;
use raftq::raft::configuration;
use raftq::storage::disk::memory::Memory;
use raftq::storage::disk::{Disk, DiskFile};
use raftq::storage::format::{self, Found, HEADER_BYTES, Item, RecordBuilder};
use raftq::storage::identity::{self, Mark};
use raftq::storage::snapshot::Snapshots;
use raftq::types::{DirId, Index, NodeId};

use crate::support::released::{named, packed_text, text};
use crate::support::wire_text::{diagnostic, hex, unhex};
use crate::values::{PLACE, RECORD, commands, items, meta};

/// The lines of `stored.txt`.
struct Stored(BTreeMap<String, Vec<u8>>);

impl Stored {
    fn read() -> Self {
        let text = text("stored.txt");
        Self(named(&text).into_iter().map(|(name, bytes)| (name.into(), bytes)).collect())
    }

    fn bytes(&self, name: &str) -> &[u8] {
        self.0.get(name).unwrap_or_else(|| panic!("no line {name}"))
    }
}

/// A disk with one file on it.
fn disk_with(name: &str, bytes: &[u8]) -> Memory {
    let disk = Memory::default();
    disk.create(name).unwrap().write_at(bytes, 0).unwrap();
    disk
}

#[test]
fn released_commands_round_trip_unchanged() {
    let stored = Stored::read();
    for (name, stamped) in commands() {
        let bytes = Bytes::copy_from_slice(stored.bytes(name));
        assert_eq!(decode(&bytes).as_ref(), Ok(&stamped), "{name}");
        assert_eq!(diagnostic(&encode(&stamped)), diagnostic(&bytes), "{name}");
        assert_eq!(hex(&encode(&stamped)), hex(&bytes), "{name}");
    }
}

/// Reads a record and its items.
fn items_of(bytes: &[u8]) -> Vec<Item> {
    let Found::Record(record) = format::read(bytes, PLACE) else { panic!("no record") };
    assert_eq!((record.seq, record.len()), (RECORD, bytes.len()));
    let mut items = Vec::new();
    format::items(record.payload, |item| items.push(item)).unwrap();
    items
}

#[test]
fn released_record_items_round_trip_unchanged() {
    let stored = Stored::read();
    let mut builder = RecordBuilder::default();
    let mut check = |name: &str, items: &[Item]| {
        let bytes = stored.bytes(name);
        assert_eq!(items_of(bytes), items, "{name}");
        builder.begin();
        items.iter().for_each(|item| builder.add(item));
        let written = builder.finish(PLACE, RECORD);
        let (record, blank) = written.split_at(written.len() - HEADER_BYTES);
        assert_eq!(hex(record), hex(bytes), "{name}");
        assert_eq!(blank, [0; HEADER_BYTES]);
    };
    for (name, item) in items() {
        check(name, &[item]);
    }
    let all: Vec<Item> = items().into_iter().map(|(_, item)| item).collect();
    check("record", &all);
    let configurations = all.iter().filter_map(|item| match item {
        Item::Entry(entry) => configuration::decode(&entry.data).ok(),
        Item::HardState(_) | Item::Reset(_) | Item::Commit(_) | Item::Base(_) => None,
    });
    assert_eq!(configurations.collect::<Vec<_>>(), [meta().configuration]);
}

#[test]
fn released_identity_round_trips_unchanged() {
    let stored = Stored::read();
    let salt = |name| u64::from_be_bytes(stored.bytes(name).try_into().unwrap());
    let dir = DirId(stored.bytes("identity-dir").try_into().unwrap());
    let written = |disk: &Memory| hex(&disk.bytes_of("identity").unwrap());
    for (name, begun, mark, salt) in [
        ("identity-new", false, Mark::Whole, salt("identity-salt")),
        ("identity", true, Mark::Whole, salt("identity-salt")),
        ("identity-healing", true, Mark::Healing, salt("identity-salt")),
        ("identity-aside", false, Mark::SettingAside(3), salt("identity-aside-salt")),
    ] {
        let bytes = stored.bytes(name);
        let disk = disk_with("identity", bytes);
        let read = identity::load(&disk).unwrap();
        assert_eq!((read.node, read.dir, read.salt), (NodeId(7), dir, salt), "{name}");
        assert_eq!((read.begun, read.mark), (begun, mark), "{name}");
        // Setting files aside generates a new salt.
        if !matches!(mark, Mark::SettingAside(_)) {
            identity::mark(&disk, read, mark).unwrap();
            assert_eq!(written(&disk), hex(bytes), "{name}");
        }
    }
}

#[test]
fn released_snapshot_file_round_trips_unchanged() {
    let stored = Stored::read();
    let (name, bytes) = stored.0.iter().find(|(name, _)| name.starts_with("snap-")).unwrap();
    let disk = disk_with(name, bytes);
    let snapshots = Snapshots::open(&disk).unwrap();
    let mut records = Vec::new();
    let mut push = |record: &Placed<'_>| {
        records.push(record.to_vec());
        Ok(())
    };
    assert_eq!(snapshots.load(Index(71), &mut push).unwrap(), Some(meta()));
    assert_eq!(records, [b"one record".to_vec(), Vec::new(), vec![7; 300]]);

    let written = Memory::default();
    let source = move |each: &mut dyn FnMut(&[u8]) -> bool| {
        assert!(records.iter().all(|record| each(record)));
    };
    Snapshots::open(&written).unwrap().write(&meta(), Box::new(source)).unwrap();
    let again = written.list().unwrap().into_iter().find(|name| name.starts_with("snap-"));
    let mut again = written.bytes_of(&again.unwrap()).unwrap();
    assert_eq!(again.len(), bytes.len());
    // The id is random, and both the header checksum and the file checksum cover it.
    for drawn in [8..24, 32..36, bytes.len() - 4..bytes.len()] {
        again[drawn.clone()].copy_from_slice(&bytes[drawn]);
    }
    assert_eq!(hex(&again), hex(bytes));
}

/// Restores a state machine from the records of an image.
pub(crate) fn restored<'a>(records: impl IntoIterator<Item = &'a Vec<u8>>) -> Machine {
    let mut restore = Restore::new();
    records.into_iter().for_each(|record| restore.push(record).unwrap());
    restore.finish().unwrap()
}

#[test]
fn released_state_machine_records_round_trip_unchanged() {
    let records: Vec<Vec<u8>> = packed_text("image.txt.gz").lines().map(unhex).collect();
    let mut kinds: Vec<u8> = records.iter().map(|record| record[1]).collect();
    kinds.dedup();
    assert_eq!(kinds, [0, 1, 2, 3, 4, 5, 6, 8, 7], "one of each kind");
    let machine = restored(&records);
    machine.assert_consistent();
    for (written, record) in machine.records().zip(&records) {
        assert_eq!(diagnostic(&written), diagnostic(record));
    }
    assert!(machine.records().eq(records), "the same bytes");
}

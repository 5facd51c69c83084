//! A directory records its level before storing data of that level. An older version leaves it
//! unchanged and reports that a newer version wrote it.

use bytes::Bytes;
use crossbeam_channel::{Receiver, bounded};
use raftq::raft::configuration;
use raftq::raft::effects::Persist;
use raftq::raft::message::{Configuration, Entry, EntryKind, SnapshotMeta, Voter};
use raftq::storage::disk::memory::{Fault, Memory};
use raftq::storage::error::OpenError;
use raftq::storage::healing::heal_on;
use raftq::storage::identity::{self, Identity};
use raftq::storage::log::Options;
use raftq::storage::snapshot::SnapshotFile;
use raftq::storage::threads::{Event, Opened, open_on};
use raftq::types::{ClusterId, Index, Level, NodeId, Term};

use crate::support::disk_events::{last_events, next_event};

fn options() -> Options {
    Options { segment_bytes: 4096, log_keep_bytes: 0 }
}

fn start(disk: &Memory, identity: Identity) -> (Opened<Memory>, Receiver<Event>) {
    let (out, events) = bounded(64);
    (open_on(disk.clone(), identity, None, &options(), out).unwrap(), events)
}

fn stop((opened, events): (Opened<Memory>, Receiver<Event>)) {
    drop(opened);
    last_events(&events);
}

fn at_level(level: Level) -> Configuration {
    let voter = Voter { id: NodeId(1), addr: "h:1".into(), dir: None };
    Configuration {
        cluster: ClusterId([1; 16]),
        voters: vec![voter],
        level,
        ..Configuration::default()
    }
}

/// A batch whose last entry has a configuration of this level.
fn batch(level: Level) -> Persist {
    let entry = |index, kind, data| Entry { index: Index(index), term: Term(1), kind, data };
    let configuration = configuration::encode(&at_level(level));
    let entries = vec![
        entry(1, EntryKind::Command, Bytes::from_static(b"x")),
        entry(2, EntryKind::Configuration, configuration),
    ];
    Persist { seq: 1, entries, ..Persist::default() }
}

/// Returns the directory's format number. The first release accepts only 3 and 4.
fn format(disk: &Memory) -> u8 {
    let bytes = disk.bytes_of("identity").unwrap();
    let place = bytes.windows(6).position(|window| window == b"format").unwrap();
    *bytes.get(place + 6).unwrap()
}

/// Rewrites the identity file as another version would have written it.
fn rewrite(disk: &Memory, change: impl FnOnce(&mut Vec<u8>)) {
    disk.damage("identity", |bytes| {
        change(bytes);
        let sum = crc32fast::hash(bytes.get(4..).unwrap());
        bytes.splice(..4, sum.to_le_bytes());
    });
}

/// U8, U6: the format changes exactly when the entry that raises the level is written.
#[test]
fn format_version_is_raised_before_the_level_is_written() {
    let disk = Memory::default();
    let node = start(&disk, identity::make(&disk, NodeId(1)).unwrap());
    node.0.storage.persist(batch(Level::FIRST));
    assert!(matches!(next_event(&node.1), Event::Persisted { .. }));
    assert_eq!(format(&disk), 3, "an older program may come back");
    stop(node);
    let identity = identity::load(&disk).unwrap();
    for call in 0.. {
        // Cut the power at every disk call.
        let cut = disk.copy();
        let node = start(&cut, identity);
        cut.fail_at(call, Fault::Cut);
        node.0.storage.persist(batch(Level(2)));
        let is_written = matches!(next_event(&node.1), Event::Persisted { .. });
        stop(node);
        let after = cut.after_power_cut();
        let level = identity::load(&after).unwrap().level;
        let found = start(&after, identity::load(&after).unwrap());
        let has_risen = found
            .0
            .recovered
            .configurations
            .iter()
            .any(|(_, data)| configuration::decode(data).unwrap().level > Level::FIRST);
        assert!(!has_risen || level == Level(2) && format(&after) == 5, "cut at call {call}");
        stop(found);
        if is_written {
            assert!(has_risen && call > 3, "{call} calls");
            return;
        }
    }
}

#[test]
fn format_version_is_raised_before_a_higher_level_snapshot_arrives() {
    let disk = Memory::default();
    let node = start(&disk, identity::make(&disk, NodeId(1)).unwrap());
    let meta = SnapshotMeta { index: Index(9), term: Term(1), configuration: at_level(Level(2)) };
    node.0.storage.snapshots().begin(&SnapshotFile { meta, id: [7; 16], bytes: 100 }).unwrap();
    assert_eq!((format(&disk), identity::load(&disk).unwrap().level), (5, Level(2)));
    stop(node);
}

/// U7: the directory is not reported as damaged, healed or modified.
#[test]
fn directory_from_a_newer_version_is_rejected_and_unchanged() {
    let disk = Memory::default();
    let node = start(&disk, identity::make(&disk, NodeId(1)).unwrap());
    node.0.storage.persist(batch(Level(2)));
    next_event(&node.1);
    stop(node);
    let place = |bytes: &[u8], key: &[u8]| {
        bytes.windows(key.len()).position(|window| window == key).unwrap() + key.len()
    };
    let newer = Level(Level::NEWEST.0 + 1);
    rewrite(&disk, |bytes| {
        let at = place(bytes, b"\xa5level");
        *bytes.get_mut(at).unwrap() = u8::try_from(newer.0).unwrap();
    });
    let error = identity::load(&disk).unwrap_err();
    assert!(matches!(error, OpenError::Newer(level) if level == newer), "{error}");
    let told = error.to_string();
    let newest = format!(
        "a newer raftq (level {newer}); this version supports up to level {}",
        Level::NEWEST
    );
    assert!(told.contains(&newest), "{told}");
    assert!(error.needs_other_program() && !error.can_heal());
    rewrite(&disk, |bytes| {
        let at = place(bytes, b"\xa5level");
        *bytes.get_mut(at).unwrap() = 2;
        let at = place(bytes, b"format");
        *bytes.get_mut(at).unwrap() = 6;
    });
    let error = identity::load(&disk).unwrap_err();
    assert!(matches!(error, OpenError::Version(6)) && error.needs_other_program(), "{error}");
}

/// U7: a valid record with unknown content is not damage, even with healing enabled.
#[test]
fn unknown_entry_kind_is_reported_as_a_newer_version() {
    let disk = Memory::default();
    let node = start(&disk, identity::make(&disk, NodeId(1)).unwrap());
    node.0.storage.persist(batch(Level::FIRST));
    next_event(&node.1);
    stop(node);
    let identity = identity::load(&disk).unwrap();
    let name = disk_name(&disk);
    disk.damage(&name, |bytes| unknown_kind(bytes, identity.salt));
    let before = disk.bytes_of(&name);
    let (out, _events) = bounded(64);
    let error = heal_on(disk.clone(), identity, None, &options(), out).unwrap_err();
    assert!(matches!(error, OpenError::Unknown { .. }), "{error}");
    assert!(error.to_string().contains("written by a newer raftq"), "{error}");
    assert_eq!(disk.bytes_of(&name), before);
}

fn disk_name(disk: &Memory) -> String {
    use raftq::storage::disk::Disk as _;
    disk.list().unwrap().into_iter().find(|name| name.starts_with("log-")).unwrap()
}

/// Gives the log's first entry an unknown kind and keeps the record valid.
fn unknown_kind(bytes: &mut [u8], salt: u64) {
    use raftq::storage::format::{HEADER_BYTES, Place, header};
    // An entry record: record kind 3, index 1, term 1, entry kind.
    let pattern = [&[3][..], &1_u64.to_le_bytes(), &1_u64.to_le_bytes(), &[2]].concat();
    let at = bytes.windows(pattern.len()).position(|window| window == pattern).unwrap();
    *bytes.get_mut(at + pattern.len() - 1).unwrap() = 9;
    let magic = b"rqL2";
    let start = bytes.windows(4).take(at).rposition(|window| window == magic).unwrap();
    let head = bytes.get(start..start + HEADER_BYTES).unwrap();
    let number =
        |from: usize| u32::from_le_bytes(head.get(from..from + 4).unwrap().try_into().unwrap());
    let sequence = u64::from_le_bytes(head.get(16..24).unwrap().try_into().unwrap());
    let length = number(4);
    let payload = start + HEADER_BYTES..start + HEADER_BYTES + usize::try_from(length).unwrap();
    let sum = crc32fast::hash(bytes.get(payload).unwrap());
    let whole = header(Place { salt, segment: 0 }, length, sum, sequence);
    bytes.get_mut(start..start + HEADER_BYTES).unwrap().copy_from_slice(&whole);
}

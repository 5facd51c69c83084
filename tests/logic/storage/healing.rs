//! Healing moves damaged files aside and resumes after a crash. It deletes nothing, and the mark
//! that prevents voting is written first and stays until Raft clears it.

use std::collections::BTreeMap;

use bytes::Bytes;
use crossbeam_channel::{Receiver, bounded};
use raftq::raft::effects::Persist;
use raftq::raft::message::{Configuration, Entry, EntryKind, HardState, SnapshotMeta};
use raftq::storage::disk::memory::{Fault, Memory};
use raftq::storage::disk::{Disk, DiskFile};
use raftq::storage::error::OpenError;
use raftq::storage::format::{HEADER_BYTES, MAGIC};
use raftq::storage::healing::{SetAside, find_damage, heal_on};
use raftq::storage::identity::{self, Identity, Mark};
use raftq::storage::log::Options;
use raftq::storage::threads::{Event, Opened, open_on};
use raftq::types::{Index, NodeId, Term};

use crate::support::disk_events::{last_events, next_event};

const NODE: NodeId = NodeId(1);

fn options() -> Options {
    Options { segment_bytes: 700, log_keep_bytes: 0 }
}

type Started = (Opened<Memory>, Receiver<Event>);

fn load(disk: &Memory) -> Result<Identity, OpenError> {
    let known = disk.list().unwrap().iter().any(|name| name == "identity");
    if known { identity::load(disk) } else { identity::make(disk, NODE) }
}

/// Starts with healing disabled.
fn start(disk: &Memory) -> Result<Started, OpenError> {
    let (out, events) = bounded(64);
    let opened = open_on(disk.clone(), load(disk)?, None, &options(), out)?;
    // Load the snapshot as the node does, because a damaged snapshot also fails startup.
    let loaded = opened.storage.snapshots().load(opened.storage.log_first(), &mut |_record| Ok(()));
    if let Err(error) = loaded {
        stop((opened, events));
        return Err(OpenError::Contradiction(error.to_string()));
    }
    Ok((opened, events))
}

/// Starts with healing enabled.
fn heal(disk: &Memory) -> Result<(Started, Option<SetAside>), OpenError> {
    let (out, events) = bounded(64);
    let (opened, aside) = heal_on(disk.clone(), load(disk)?, None, &options(), out)?;
    Ok(((opened, events), aside))
}

fn entry(index: u64) -> Entry {
    let data = Bytes::from(format!("entry {index}, {}", "z".repeat(60)));
    Entry { index: Index(index), term: Term(1), kind: EntryKind::Command, data }
}

fn persist((opened, events): &Started, batch: Persist) {
    opened.storage.persist(batch);
    match next_event(events) {
        Event::Persisted { .. } => {}
        event => panic!("{event:?}"),
    }
}

fn fill(started: &Started, count: u64) {
    for seq in 1..=count {
        let hard_state = Some(HardState { term: Term(seq), vote: Some(NODE) });
        let entries = vec![entry(seq)];
        persist(started, Persist { seq, hard_state, entries, ..Persist::default() });
    }
}

fn write_snapshot((opened, events): &Started, index: u64) {
    let meta = SnapshotMeta {
        index: Index(index),
        term: Term(1),
        configuration: Configuration::default(),
    };
    let source = |each: &mut dyn FnMut(&[u8]) -> bool| {
        (0..3).take_while(|_| each(&[7; 500])).for_each(drop);
    };
    opened.storage.write_snapshot(meta, Box::new(source));
    assert!(matches!(next_event(events), Event::SnapshotWritten { .. }));
    opened.storage.release(Index(index));
    assert!(matches!(next_event(events), Event::Released { .. }));
}

fn stop((opened, events): Started) {
    drop(opened);
    last_events(&events);
}

/// Creates a directory with a snapshot, log segments and a hard state.
fn populated_disk() -> Memory {
    let disk = Memory::default();
    let started = start(&disk).unwrap();
    fill(&started, 20);
    write_snapshot(&started, 9);
    stop(started);
    disk
}

fn bytes(disk: &Memory, name: &str) -> Vec<u8> {
    let file = disk.open(name).unwrap();
    let mut bytes = vec![0; usize::try_from(file.size().unwrap()).unwrap()];
    file.read_at(&mut bytes, 0).unwrap();
    bytes
}

fn named(disk: &Memory, prefix: &str) -> Vec<String> {
    disk.list().unwrap().into_iter().filter(|name| name.starts_with(prefix)).collect()
}

/// Returns the contents of the log segments and snapshots, by name.
fn data_files(disk: &Memory) -> BTreeMap<String, Vec<u8>> {
    let names = [named(disk, "log-"), named(disk, "snap-")].concat();
    names.into_iter().map(|name| (name.clone(), bytes(disk, &name))).collect()
}

fn flip(disk: &Memory, name: &str, at: usize) {
    disk.damage(name, |bytes| {
        if let Some(byte) = bytes.get_mut(at) {
            *byte ^= 0x10;
        }
    });
}

#[test]
fn unreadable_files_are_quarantined() {
    for prefix in ["log-", "snap-"] {
        let disk = populated_disk();
        let name = named(&disk, prefix).remove(0);
        disk.make_unreadable(&name);
        let Err(error) = start(&disk) else { panic!("{name}: it started without reading it") };
        if let OpenError::Io { .. } = &error {
            let advice = error.advice(std::path::Path::new("here")).unwrap();
            assert!(advice.contains("--heal"), "{name}: {advice}");
        }
        let names = [named(&disk, "log-"), named(&disk, "snap-")].concat();
        let (started, aside) = heal(&disk).unwrap();
        let damage = aside.unwrap().damage;
        assert!(damage.contains("the disk cannot read"), "{name}: {damage}");
        assert!(started.0.recovered.healing, "{name}");
        for moved in names {
            assert!(
                disk.names_inside("damaged-1").contains(&format!("damaged-1/{moved}")),
                "{moved}"
            );
        }
        stop(started);
    }
}

/// A description, and a function that causes the damage and returns the expected error text.
type Kind = (&'static str, fn(&Memory) -> String);

/// The kinds of damage that prevent startup.
fn damages() -> Vec<Kind> {
    vec![
        ("a flipped byte of the log", |disk| {
            let name = named(disk, "log-").remove(0);
            flip(disk, &name, 60);
            name
        }),
        ("a cut file of the log", |disk| {
            let name = named(disk, "log-").remove(0);
            disk.damage(&name, |bytes| bytes.truncate(100));
            name
        }),
        ("a missing file of the log", |disk| {
            let name = named(disk, "log-").remove(1);
            disk.remove(&name).unwrap();
            disk.sync_dir().unwrap();
            name
        }),
        ("no log at all", |disk| {
            for name in named(disk, "log-") {
                disk.remove(&name).unwrap();
            }
            disk.sync_dir().unwrap();
            "the log is gone".into()
        }),
        ("a flipped byte of the snapshot", |disk| {
            let name = named(disk, "snap-").remove(0);
            flip(disk, &name, 900);
            name
        }),
        ("a flipped byte of the snapshot's head", |disk| {
            let name = named(disk, "snap-").remove(0);
            flip(disk, &name, 20);
            name
        }),
        ("a missing snapshot", |disk| {
            let name = named(disk, "snap-").remove(0);
            disk.remove(&name).unwrap();
            disk.sync_dir().unwrap();
            "no intact snapshot".into()
        }),
    ]
}

#[test]
fn damaged_files_are_reported_and_quarantined_but_the_identity_is_kept() {
    for (what, damage) in damages() {
        let disk = populated_disk();
        let before = identity::load(&disk).unwrap();
        let file = damage(&disk);
        let told = find_damage(&disk, before).unwrap().unwrap_or_else(|| panic!("{what}: unseen"));
        assert!(told.contains(&file), "{what}: {told}");
        let moved = data_files(&disk);
        let (started, aside) = heal(&disk).unwrap();
        let aside = aside.unwrap();
        assert_eq!(aside.into, "damaged-1", "{what}");
        for (name, held) in moved {
            assert_eq!(bytes(&disk, &format!("damaged-1/{name}")), held, "{what}: {name}");
        }
        let recovered = &started.0.recovered;
        assert!(recovered.healing, "{what}");
        assert_eq!((recovered.dir, recovered.last_index), (before.dir, Index(0)), "{what}");
        assert_eq!(recovered.hard_state, HardState::default(), "{what}");
        let after = identity::load(&disk).unwrap();
        assert_eq!((after.node, after.dir, after.mark), (before.node, before.dir, Mark::Healing));
        assert_ne!(after.salt, before.salt, "{what}: records of before must not read");
        stop(started);
    }
}

/// A start that is slow to find a damaged snapshot seals the idle log, which fills a blank header.
fn is_equal_ignoring_seal(before: &[u8], after: &[u8]) -> bool {
    let start = before.iter().zip(after).take_while(|(old, new)| old == new).count();
    let (header, rest) = (start..start + HEADER_BYTES, start + HEADER_BYTES..);
    before == after
        || before.get(header) == Some(&[0; HEADER_BYTES])
            && after.split_at(start).1.starts_with(&MAGIC)
            && before.get(rest.clone()) == after.get(rest)
}

#[test]
fn healing_resumes_after_any_crash_and_loses_no_file() {
    for (what, damage) in damages() {
        let mut call = 0;
        loop {
            let disk = populated_disk();
            damage(&disk);
            let files = data_files(&disk);
            disk.fail_at(call, Fault::Cut);
            let whole = match heal(&disk) {
                Ok((started, _)) => {
                    stop(started);
                    true
                }
                Err(_) => false,
            };
            for after in [disk.after_power_cut(), disk.copy()] {
                let after = if whole { after } else { after.after_power_cut() };
                // With healing disabled, startup resumes a heal that has started, and otherwise
                // still fails.
                let mark = identity::load(&after).unwrap().mark;
                match start(&after) {
                    Ok(started) => {
                        assert_ne!(mark, Mark::Whole, "{what} at {call}");
                        assert!(started.0.recovered.healing, "{what} at {call}");
                        stop(started);
                    }
                    Err(error) => {
                        assert_eq!(mark, Mark::Whole, "{what} at {call}: {error}");
                        let (started, aside) = heal(&after).unwrap();
                        assert!(aside.is_some() && started.0.recovered.healing);
                        stop(started);
                    }
                }
                if identity::load(&after).unwrap().mark == Mark::Healing {
                    let kept: Vec<Vec<u8>> = after
                        .names_inside("damaged-1")
                        .iter()
                        .map(|name| bytes(&after, name))
                        .collect();
                    for file in files.values() {
                        let is_kept = kept.iter().any(|it| is_equal_ignoring_seal(file, it));
                        assert!(is_kept, "{what} at {call}: a file is gone");
                    }
                }
            }
            if whole {
                break;
            }
            call += 1;
        }
        assert!(call > 12, "{what}: only {call} calls");
    }
}

#[test]
fn node_does_not_start_as_healthy_after_a_torn_rename_during_healing() {
    let (_, damage) = damages().remove(0);
    for call in 0..40 {
        for rng in 0..12 {
            let disk = populated_disk();
            damage(&disk);
            disk.fail_at(call, Fault::Cut);
            if let Ok((started, _)) = heal(&disk) {
                stop(started);
            }
            let after = disk.after_torn_power_cut(rng);
            match start(&after) {
                Ok(started) => {
                    assert!(started.0.recovered.healing, "{call}, {rng}: it would vote");
                    stop(started);
                }
                Err(error) => assert!(error.is_damage(), "{call}, {rng}: {error}"),
            }
        }
    }
}

#[test]
fn power_cut_while_clearing_the_healing_flag_keeps_durable_data() {
    let mut calls = 0;
    loop {
        let disk = populated_disk();
        let (_, damage) = damages().remove(0);
        damage(&disk);
        let (started, _) = heal(&disk).unwrap();
        fill(&started, 5);
        disk.fail_at(calls, Fault::Cut);
        started.0.storage.persist(Persist { seq: 6, healed: true, ..Persist::default() });
        let done = matches!(next_event(&started.1), Event::Persisted { .. });
        stop(started);
        for after in [disk.after_power_cut(), disk.after_torn_power_cut(calls)] {
            let again = start(&after).unwrap();
            assert!(!(done && again.0.recovered.healing), "done, and undone by a power cut");
            // Durable data survives whether or not healing finished.
            assert_eq!(again.0.recovered.last_index, Index(5));
            assert_eq!(again.0.recovered.hard_state.term, Term(5));
            stop(again);
        }
        if done {
            break;
        }
        calls += 1;
    }
    assert!(calls >= 5, "only {calls} calls");
}

#[test]
fn healing_resumes_after_restart() {
    let disk = populated_disk();
    let (_, damage) = damages().remove(0);
    damage(&disk);
    let (started, _) = heal(&disk).unwrap();
    fill(&started, 3);
    stop(started);
    for _ in 0..3 {
        let started = start(&disk).unwrap();
        assert!(started.0.recovered.healing);
        assert_eq!(started.0.recovered.last_index, Index(3));
        stop(started);
    }
    let started = start(&disk).unwrap();
    persist(&started, Persist { seq: 1, healed: true, ..Persist::default() });
    stop(started);
    let started = start(&disk).unwrap();
    assert!(!started.0.recovered.healing);
    stop(started);
}

#[test]
fn damage_during_healing_uses_a_new_quarantine_directory() {
    let disk = populated_disk();
    let (_, damage) = damages().remove(0);
    damage(&disk);
    let (started, _) = heal(&disk).unwrap();
    fill(&started, 20);
    stop(started);
    damage(&disk);
    assert!(start(&disk).is_err(), "not told again, it refuses");
    let (started, aside) = heal(&disk).unwrap();
    assert_eq!(aside.unwrap().into, "damaged-2");
    assert!(started.0.recovered.healing);
    stop(started);
    assert!(!disk.names_inside("damaged-1").is_empty());
}

#[test]
fn healing_leaves_an_intact_directory_unchanged() {
    let disk = populated_disk();
    let before = identity::load(&disk).unwrap();
    let (started, aside) = heal(&disk).unwrap();
    assert!(aside.is_none() && !started.0.recovered.healing);
    assert_eq!(started.0.recovered.last_index, Index(20));
    stop(started);
    assert_eq!(identity::load(&disk).unwrap(), before);
    // The same applies to a new directory.
    let (started, aside) = heal(&Memory::default()).unwrap();
    assert!(aside.is_none() && !started.0.recovered.healing);
    stop(started);
}

#[test]
fn damaged_identity_cannot_be_healed_and_says_why() {
    let disk = populated_disk();
    disk.damage("identity", |bytes| bytes.truncate(20));
    let error = heal(&disk).map(|_| ()).unwrap_err();
    assert!(!error.is_damage());
    let advice = error.advice(std::path::Path::new("/data")).unwrap();
    assert!(advice.contains("cannot be healed") && advice.contains("raftq doctor --data /data"));
}

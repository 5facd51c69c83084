//! Cuts the power at every disk call of each multi-step operation. Acknowledged data must survive,
//! no other data may appear, and the node must keep working. Every subset of the unsynced writes is
//! tried if there are few, and random subsets otherwise.

use std::io;

use bytes::Bytes;
use crossbeam_channel::{Receiver, bounded};
use raftq::raft::effects::Persist;
use raftq::raft::message::{Configuration, Entry, EntryKind, HardState, SnapshotMeta};
use raftq::storage::disk::Disk;
use raftq::storage::disk::memory::{Calls, Fault, Memory};
use raftq::storage::identity;
use raftq::storage::log::{MakeNow, Options, Parked, Segments};
use raftq::storage::recover::recover;
use raftq::storage::snapshot::{SnapshotFile, Snapshots, Source};
use raftq::storage::threads::{Event, Opened, open_on};
use raftq::types::{Index, NodeId, Term};

use crate::size::sample_or_full;
use crate::support::disk_events::{last_events, next_event};

const NODE: NodeId = NodeId(1);

/// With at most this many unsynced writes, every subset is tried.
const SUBSETS_MAX: u32 = 3;

/// Number of random subsets otherwise.
const RANDOM_SUBSETS: u64 = 6;

fn options() -> Options {
    Options { segment_bytes: 600, log_keep_bytes: 0 }
}

/// Enables the seeded bug in `RAFTQ_BUG`, if the build supports it. These tests must then fail.
fn enable_seeded_bug() {
    #[cfg(debug_assertions)]
    if let Ok(name) = std::env::var("RAFTQ_BUG") {
        use raftq::seeded_bugs::Bug;
        raftq::seeded_bugs::plant(Bug::ALL.into_iter().find(|bug| bug.name() == name));
    }
}

/// An open storage and its events.
struct Node {
    opened: Opened<Memory>,
    events: Receiver<Event>,
}

impl Node {
    fn start(disk: &Memory) -> Result<Self, String> {
        enable_seeded_bug();
        let known = disk.list().unwrap().iter().any(|name| name == "identity");
        let identity = if known { identity::load(disk) } else { identity::make(disk, NODE) };
        let (out, events) = bounded(64);
        let opened =
            open_on(disk.clone(), identity.map_err(|e| e.to_string())?, None, &options(), out);
        opened.map(|opened| Self { opened, events }).map_err(|error| error.to_string())
    }

    /// Persists a batch and returns whether it was acknowledged.
    fn persist(&self, batch: Persist) -> bool {
        let wanted = batch.seq;
        self.opened.storage.persist(batch);
        match next_event(&self.events) {
            Event::Persisted { seq, .. } => {
                assert_eq!(seq, wanted);
                true
            }
            Event::Failed { .. } => false,
            event => panic!("{event:?}"),
        }
    }

    fn write_snapshot(&self, index: u64) -> bool {
        self.opened.storage.write_snapshot(meta(index), image(index));
        match next_event(&self.events) {
            Event::SnapshotWritten { .. } => true,
            Event::Failed { .. } => false,
            event => panic!("{event:?}"),
        }
    }

    fn release(&self, index: u64) -> bool {
        self.opened.storage.release(Index(index));
        match next_event(&self.events) {
            Event::Released { .. } => true,
            Event::Failed { .. } => false,
            event => panic!("{event:?}"),
        }
    }

    /// Stops the threads and returns their remaining events.
    fn stop(self) -> Vec<Event> {
        drop(self.opened);
        last_events(&self.events)
    }
}

fn entry(index: u64) -> Entry {
    let data = Bytes::from(format!("entry {index}, {}", "z".repeat(60)));
    Entry { index: Index(index), term: Term(1), kind: EntryKind::Command, data }
}

fn batch(index: u64) -> Persist {
    let hard_state = Some(HardState { term: Term(index), vote: Some(NODE) });
    Persist { seq: index, hard_state, entries: vec![entry(index)], ..Persist::default() }
}

fn meta(index: u64) -> SnapshotMeta {
    SnapshotMeta { index: Index(index), term: Term(1), configuration: Configuration::default() }
}

/// Slightly larger than the amount written between two syncs.
fn image(index: u64) -> Source {
    Box::new(move |each: &mut dyn FnMut(&[u8]) -> bool| {
        (0..22).take_while(|_| each(&vec![index as u8; 50_000])).for_each(drop)
    })
}

/// Bounds on the state after a power cut: acknowledged data must exist, and requested data may.
#[derive(Clone, Copy, Debug, Default)]
struct RecoveryBounds {
    /// The last entry that must exist.
    last: u64,
    /// The last entry that may exist.
    last_max: u64,
    /// The newest snapshot that must exist.
    snapshot: u64,
    /// The newest snapshot that may exist.
    snapshot_max: u64,
    /// The log must have been reset to this index.
    reset: u64,
    /// The log may have been reset to this index.
    reset_max: u64,
}

/// Returns possible states of the disk after the power cut.
fn outcomes(disk: &Memory, call: u64) -> Vec<(String, Memory)> {
    let unsynced = disk.unsynced();
    let mut all = vec![("what was synced".to_owned(), disk.after_power_cut())];
    if unsynced <= SUBSETS_MAX {
        let subsets = (0..1_u64 << unsynced).map(|kept| {
            (format!("subset {kept:b} of {unsynced}"), disk.after_chosen_power_cut(kept))
        });
        all.extend(subsets);
    }
    let rng = (0..RANDOM_SUBSETS).map(|rng| {
        let rng = call * RANDOM_SUBSETS + rng;
        (format!("rng {rng}"), disk.after_torn_power_cut(rng))
    });
    all.extend(rng);
    all
}

/// Interrupts an operation at each disk call and verifies every outcome. Returns the number of
/// cuts.
fn crash_at_every_call(
    name: &str,
    prepare: impl Fn() -> Memory,
    act: impl Fn(&Memory, &Node, &mut RecoveryBounds) -> bool,
) -> u64 {
    for call in 0..500 {
        let disk = prepare();
        let node = Node::start(&disk).unwrap();
        let mut promise = RecoveryBounds::default();
        disk.fail_at(call, Fault::Cut);
        let is_done = act(&disk, &node, &mut promise);
        node.stop();
        for (outcome, after) in outcomes(&disk, call) {
            verify(&after, promise, &format!("{name}, cut at call {call}, {outcome}"));
        }
        if is_done && disk.calls() <= call {
            return call;
        }
    }
    panic!("{name} has no end");
}

/// Restarts and checks that the recovered state is within `promise` and still writable.
fn verify(disk: &Memory, promise: RecoveryBounds, what: &str) {
    let node = Node::start(disk).unwrap_or_else(|error| panic!("{what}: {error}"));
    let recovered = &node.opened.recovered;
    let (first, last) = (recovered.first_index.0, recovered.last_index.0);
    assert!((promise.last..=promise.last_max).contains(&last), "{what}: {last}, {promise:?}");
    assert!(first > promise.reset, "{what}: the log begins at {first}, {promise:?}");
    let is_reset = promise.reset_max > 0 && first > promise.reset_max;
    let expected: Vec<Entry> = (first..=last).map(entry).collect();
    assert!(recovered.tail == expected, "{what}: not the entries {first} to {last}");
    // Each batch uses its index as its term, and a reset does not change the term.
    let term = recovered.hard_state.term.0;
    assert!(if is_reset { term > 0 } else { term == last }, "{what}: term {term}, {last}");
    let snapshots = node.opened.storage.snapshots();
    let mut records = Vec::new();
    let loaded = snapshots.load(Index(first), &mut |record| {
        records.push((record.first().copied(), record.len()));
        Ok(())
    });
    let loaded = loaded.unwrap_or_else(|error| panic!("{what}: {error}"));
    let index = loaded.map_or(0, |meta| meta.index.0);
    let allowed = [promise.snapshot, promise.snapshot_max];
    assert!(allowed.contains(&index), "{what}: a snapshot at {index}, {promise:?}");
    assert!(first <= index + 1, "{what}: the log begins at {first}, the snapshot ends at {index}");
    if index > 0 {
        assert!(records == vec![(Some(index as u8), 50_000); 22], "{what}: not that image");
    }
    drop(snapshots);
    // New writes succeed and survive another power cut.
    assert!(node.persist(batch(last + 1)), "{what}: it does not go on");
    node.stop();
    let again = Node::start(&disk.after_power_cut()).unwrap();
    assert_eq!(again.opened.recovered.last_index.0, last + 1, "{what}: afterwards");
    again.stop();
}

/// A directory with durable entries and, optionally, a snapshot.
fn filled(entries: u64, snapshot: Option<u64>) -> Memory {
    let disk = Memory::default();
    let node = Node::start(&disk).unwrap();
    assert!((1..=entries).all(|index| node.persist(batch(index))));
    if let Some(index) = snapshot {
        assert!(node.write_snapshot(index) && node.release(index));
    }
    node.stop();
    disk
}

#[test]
fn crash_during_a_segment_roll_loses_no_entry() {
    let cuts = crash_at_every_call(
        "roll",
        || filled(3, None),
        |_disk, node, promise| {
            (promise.last, promise.last_max) = (3, 3);
            for index in 4..=14 {
                promise.last_max = index;
                if !node.persist(batch(index)) {
                    return false;
                }
                promise.last = index;
            }
            true
        },
    );
    assert!(cuts > 25, "{cuts} cuts");
}

#[test]
fn crash_during_snapshot_and_log_compaction_leaves_no_gap() {
    let cuts = crash_at_every_call(
        "snapshot",
        || filled(12, Some(6)),
        |_disk, node, promise| {
            *promise = RecoveryBounds {
                last: 12,
                last_max: 12,
                snapshot: 6,
                snapshot_max: 11,
                ..*promise
            };
            if !node.write_snapshot(11) {
                return false;
            }
            promise.snapshot = 11;
            node.release(11)
        },
    );
    assert!(cuts > 10, "{cuts} cuts");
}

#[test]
fn recycled_segments_survive_crashes() {
    let cuts = crash_at_every_call(
        "recycling",
        || {
            let disk = filled(12, None);
            let node = Node::start(&disk).unwrap();
            assert!(node.write_snapshot(11));
            node.stop();
            disk
        },
        |disk, node, promise| {
            *promise = RecoveryBounds {
                last: 12,
                last_max: 12,
                snapshot: 11,
                snapshot_max: 11,
                ..*promise
            };
            if !node.release(11) {
                return false;
            }
            let mut parked = disk.list().unwrap();
            parked.retain(|name| name.starts_with("log.tmp-"));
            for index in 13..=24 {
                promise.last_max = index;
                if !node.persist(batch(index)) {
                    return false;
                }
                promise.last = index;
            }
            // Three files were released, or more if seals of the idle log have taken up space.
            let names = disk.list().unwrap();
            let reused = parked.iter().filter(|name| !names.contains(name)).count();
            assert!(reused >= 3, "{reused} of {parked:?} were reused");
            true
        },
    );
    assert!(cuts > 30, "{cuts} cuts");
}

/// Creates a snapshot on another disk and returns its offer and its bytes.
fn foreign(index: u64) -> (SnapshotFile, Vec<u8>) {
    let source = Snapshots::open(&Memory::default()).unwrap();
    source.write(&meta(index), image(index)).unwrap();
    let offer = source.newest().unwrap();
    let bytes = source.read_chunk(offer.id, 0, 4 << 20).unwrap().unwrap();
    (offer, bytes)
}

#[test]
fn crash_during_install_leaves_the_old_log_or_the_new_snapshot() {
    let (offer, bytes) = foreign(200);
    let cuts = crash_at_every_call(
        "install",
        || filled(12, Some(6)),
        |_disk, node, promise| {
            *promise = RecoveryBounds {
                last: 12,
                last_max: 12,
                snapshot: 6,
                snapshot_max: 200,
                ..*promise
            };
            let snapshots = node.opened.storage.snapshots();
            let Ok(mut at) = snapshots.begin(&offer) else { return false };
            for chunk in bytes.chunks(256 << 10) {
                match snapshots.write_chunk(offer.id, at, chunk) {
                    Ok(next) => at = next,
                    Err(_) => return false,
                }
            }
            if snapshots.finish(offer.id, &mut |_record| Ok(())).is_err() {
                return false;
            }
            promise.snapshot = 200;
            // The log is reset to the snapshot in the same batch as the leader's first entries.
            (promise.last_max, promise.reset_max) = (201, 200);
            let reset = Persist { reset: Some(meta(200)), hard_state: None, ..batch(201) };
            if !node.persist(reset) {
                return false;
            }
            (promise.last, promise.reset) = (201, 200);
            node.release(200)
        },
    );
    assert!(cuts > 15, "{cuts} cuts");
}

#[test]
fn snapshot_transfer_resumes_or_restarts_after_a_crash() {
    let (offer, bytes) = foreign(100);
    let mut resumed = 0;
    for call in 0..100 {
        let disk = filled(3, None);
        let snapshots = Snapshots::open(&disk).unwrap();
        disk.fail_at(call, Fault::Cut);
        let broke = receive(&snapshots, &offer, &bytes).is_err();
        for (outcome, after) in outcomes(&disk, call) {
            let what = format!("cut at {call}, {outcome}");
            let again = Snapshots::open(&after).unwrap();
            if again.newest().is_none() {
                resumed += u64::from(again.begin(&offer).unwrap() > 0);
                receive(&again, &offer, &bytes).unwrap_or_else(|error| panic!("{what}: {error}"));
            }
            let mut count = 0;
            let loaded = again.load(Index(1), &mut |_record| {
                count += 1;
                Ok(())
            });
            assert_eq!(loaded.unwrap(), Some(meta(100)), "{what}");
            assert_eq!(count, 22, "{what}");
        }
        if !broke {
            assert!(call > 8, "{call} calls");
            return assert!(resumed > 0, "none of them went on where it was");
        }
    }
    panic!("a transfer has no end");
}

fn receive(
    snapshots: &Snapshots<Memory>,
    offer: &SnapshotFile,
    bytes: &[u8],
) -> Result<(), String> {
    let begin = snapshots.begin(offer).map_err(|error| error.to_string())?;
    let mut at = begin;
    while at < offer.bytes {
        let from = usize::try_from(at).unwrap();
        let chunk = bytes.get(from..bytes.len().min(from + (256 << 10))).unwrap();
        at = snapshots.write_chunk(offer.id, at, chunk).map_err(|error| error.to_string())?;
    }
    snapshots.finish(offer.id, &mut |_record| Ok(())).map(drop).map_err(|error| error.to_string())
}

/// Startup also writes, so it must survive a power cut too.
#[test]
fn interrupted_startup_can_be_repeated() {
    let disk = filled(9, Some(4));
    let node = Node::start(&disk).unwrap();
    disk.fail_at(1, Fault::Cut);
    assert!(!node.persist(batch(10)), "the write is done, and its sync is cut");
    node.stop();
    let torn = disk.after_torn_power_cut(3);
    for call in 0..60 {
        let again = torn.copy();
        again.fail_at(call, Fault::Cut);
        let started = Node::start(&again);
        let is_done = started.is_ok();
        if let Ok(node) = started {
            node.stop();
        }
        let promise = RecoveryBounds {
            last: 9,
            last_max: 10,
            snapshot: 4,
            snapshot_max: 4,
            ..RecoveryBounds::default()
        };
        for (outcome, after) in outcomes(&again, call) {
            verify(&after, promise, &format!("start cut at {call}, {outcome}"));
        }
        if is_done && again.calls() <= call {
            return assert!(call > 2, "{call} calls");
        }
    }
    panic!("a start has no end");
}

/// The n-th write or sync fails, once or permanently. Nothing is acknowledged afterwards, even if a
/// retried sync would succeed.
#[test]
fn nothing_is_acknowledged_after_a_failed_write_or_sync() {
    let cases = [
        (Calls::Writes, Fault::Io),
        (Calls::Syncs, Fault::Io),
        (Calls::Writes, Fault::Once),
        (Calls::Syncs, Fault::Once),
        (Calls::Writes, Fault::Full),
    ];
    let check = |calls, fault| {
        for n in (1..=200).step_by(sample_or_full(13, 1)) {
            let disk = Memory::default();
            let node = Node::start(&disk).unwrap();
            disk.fail_at_of(calls, n - 1, fault);
            let what = format!("{calls:?} {n}, {fault:?}");
            let acknowledged =
                (1..=400).take_while(|index| node.persist(batch(*index))).count() as u64;
            assert!(acknowledged < 400, "{what}: nothing failed");
            // Later requests must also fail.
            node.opened.storage.persist(batch(acknowledged + 1));
            node.opened.storage.persist(batch(acknowledged + 2));
            for event in node.stop() {
                assert!(matches!(event, Event::Failed { .. }), "{what}: {event:?}");
            }
            for after in [disk.after_power_cut(), disk.copy()] {
                let again = Node::start(&after).unwrap();
                let last = again.opened.recovered.last_index.0;
                assert!(
                    last == acknowledged || last == acknowledged + 1,
                    "{what}: {last} of {acknowledged}"
                );
                assert!(
                    again.opened.recovered.tail == (1..=last).map(entry).collect::<Vec<_>>(),
                    "{what}"
                );
                again.stop();
            }
        }
    };
    // This test starts late and would otherwise finish alone on one core.
    std::thread::scope(|scope| {
        for (calls, fault) in cases {
            scope.spawn(move || check(calls, fault));
        }
    });
}

#[test]
fn append_can_be_retried_after_segment_creation_fails_on_a_full_disk() {
    struct NoSpace;
    impl<F> Segments<F> for NoSpace {
        fn next(&mut self, _number: u64, _parked: &mut Vec<Parked<F>>) -> io::Result<F> {
            Err(io::ErrorKind::StorageFull.into())
        }
    }
    let disk = Memory::default();
    let mut log = recover(&disk, 7, &options()).unwrap().log;
    let mut repeats = 0;
    for index in 1..=30 {
        if let Err(error) = log.append(&batch(index), &mut NoSpace) {
            assert_eq!(error.kind(), io::ErrorKind::StorageFull);
            log.append(&batch(index), &mut MakeNow { disk: &disk, bytes: 600 }).unwrap();
            repeats += 1;
        }
    }
    assert!(repeats > 1);
    let again = recover(&disk.after_power_cut(), 7, &options()).unwrap();
    assert!(again.tail == (1..=30).map(entry).collect::<Vec<_>>());
}

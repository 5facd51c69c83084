//! The disk threads on a disk that fails, fills up or loses power at every call.

use bytes::Bytes;
use crossbeam_channel::{Receiver, bounded};
use raftq::queue::payload_store::Placed;
use raftq::raft::effects::Persist;
use raftq::raft::message::{Configuration, Entry, EntryKind, HardState, SnapshotMeta};
use raftq::storage::disk::memory::{Fault, Memory};
use raftq::storage::error::OpenError;
use raftq::storage::format::{Found, Place, read};
use raftq::storage::identity;
use raftq::storage::log::{Options, segment_name};
use raftq::storage::snapshot::{SnapshotFile, Snapshots, UNFINISHED};
use raftq::storage::threads::{Event, Opened, open_on};
use raftq::types::{Index, NodeId, Term};

use crate::support::disk_events::{last_events, next_event};

const NODE: NodeId = NodeId(1);

fn options() -> Options {
    Options { segment_bytes: 600, log_keep_bytes: 0 }
}

type Started = (Opened<Memory>, Receiver<Event>);

/// Like `open`, but on an in-memory disk.
fn start(disk: &Memory) -> Result<Started, OpenError> {
    start_with(disk, &options())
}

fn start_with(disk: &Memory, options: &Options) -> Result<Started, OpenError> {
    use raftq::storage::disk::Disk as _;
    let known = disk.list().unwrap().iter().any(|name| name == "identity");
    let identity = if known { identity::load(disk)? } else { identity::make(disk, NODE)? };
    let (out, events) = bounded(64);
    open_on(disk.clone(), identity, None, options, out).map(|opened| (opened, events))
}

fn entry(index: u64) -> Entry {
    let data = Bytes::from(format!("entry {index}, {}", "z".repeat(60)));
    Entry { index: Index(index), term: Term(1), kind: EntryKind::Command, data }
}

fn batch(seq: u64) -> Persist {
    let hard_state = Some(HardState { term: Term(seq), vote: Some(NODE) });
    Persist { seq, hard_state, entries: vec![entry(seq)], ..Persist::default() }
}

fn meta(index: u64) -> SnapshotMeta {
    SnapshotMeta { index: Index(index), term: Term(1), configuration: Configuration::default() }
}

/// Persists batches in sequence. Returns the number acknowledged and the failure, if any.
fn fill(started: &Started, count: u64) -> (u64, Option<String>) {
    fill_with(started, count, batch)
}

fn fill_with(
    (opened, events): &Started,
    count: u64,
    batch: impl Fn(u64) -> Persist,
) -> (u64, Option<String>) {
    for seq in 1..=count {
        opened.storage.persist(batch(seq));
        match next_event(events) {
            Event::Persisted { seq: done, .. } => assert_eq!(done, seq),
            Event::Failed { what } => return (seq - 1, Some(what)),
            event => panic!("{event:?}"),
        }
    }
    (count, None)
}

/// Stops the threads and returns their remaining events.
fn stop((opened, events): Started) -> Vec<Event> {
    drop(opened);
    last_events(&events)
}

#[test]
fn disk_failure_is_reported_once_and_stops_acknowledgements() {
    for fault in [Fault::Io, Fault::Full] {
        let mut failures = 0;
        for call in 0..70 {
            let disk = Memory::default();
            let started = start(&disk).unwrap();
            disk.fail_at(call, fault);
            let (acknowledged, word) = fill(&started, 20);
            if let Some(word) = &word {
                failures += 1;
                let is_expected = word.starts_with("the log cannot be written");
                assert!(is_expected || is_seal_failure(word), "{word}");
                // The thread has exited, so later requests must fail.
                started.0.storage.persist(batch(acknowledged + 2));
                started.0.storage.release(Index(1));
            }
            for event in stop(started) {
                assert!(matches!(event, Event::Failed { .. }), "{fault:?} at {call}: {event:?}");
            }
            // Acknowledged data survives both a process restart and a power cut.
            for after in [disk.copy(), disk.after_power_cut(), disk.after_torn_power_cut(call)] {
                let again = start(&after).unwrap();
                let found = again.0.recovered.tail.len() as u64;
                assert!(found == acknowledged || found == acknowledged + 1, "{fault:?} at {call}");
                assert_eq!(again.0.recovered.hard_state.term, Term(found), "{fault:?} at {call}");
                stop(again);
            }
        }
        assert!(failures > 40, "{fault:?}: {failures} failures");
    }
}

/// From this average append size on, new segments are allocated instead of zeroed.
const BULK_BYTES: usize = 64 << 10;

fn batch_of(bytes: usize) -> impl Fn(u64) -> Persist {
    let data = Bytes::from(vec![7; bytes]);
    move |seq| Persist { entries: vec![Entry { data: data.clone(), ..entry(seq) }], ..batch(seq) }
}

/// Counts the log's records: one for each append, and one for each seal of the idle log.
fn count_records(disk: &Memory) -> u64 {
    let (salt, mut count) = (identity::load(disk).unwrap().salt, 0);
    for segment in 0.. {
        let Some(bytes) = disk.bytes_of(&segment_name(segment)) else { break };
        let mut rest = bytes.as_slice();
        while let Found::Record(record) = read(rest, Place { salt, segment }) {
            rest = rest.split_at(record.len()).1;
            count += 1;
        }
    }
    count
}

#[test]
fn new_segments_are_zero_filled_unless_appends_are_large() {
    // Zeroing a segment of 4 MiB takes 16 writes. The log needs eight more segments.
    let calls_for_segments = |bytes| {
        let (disk, count) = (Memory::default(), 520);
        let started = start_with(&disk, &Options { segment_bytes: 4 << 20, ..options() }).unwrap();
        // Each record takes one write and one sync.
        let other_calls = || disk.calls() - 2 * count_records(&disk);
        let before = other_calls();
        assert_eq!(fill_with(&started, count, batch_of(bytes)), (count, None));
        stop(started);
        other_calls() - before
    };
    assert!(calls_for_segments(BULK_BYTES - 200) > 8 * 16);
    assert!(calls_for_segments(BULK_BYTES) < 8 * 16);
}

#[test]
fn allocated_segments_keep_acknowledged_entries_through_any_fault() {
    let options = Options { segment_bytes: 3 * BULK_BYTES as u64, ..options() };
    for fault in [Fault::Cut, Fault::Full] {
        let mut failures = 0;
        for call in 0..30 {
            let disk = Memory::default();
            let started = start_with(&disk, &options).unwrap();
            disk.fail_at(call, fault);
            let (acknowledged, failure) = fill_with(&started, 8, batch_of(BULK_BYTES));
            failures += usize::from(failure.is_some());
            stop(started);
            let again = start_with(&disk.after_torn_power_cut(call), &options).unwrap();
            let found = again.0.recovered.last_index.0;
            assert!(found == acknowledged || found == acknowledged + 1, "{fault:?} at {call}");
            stop(again);
        }
        assert!(failures > 20, "{fault:?}: {failures} failures");
    }
}

#[test]
fn first_start_can_be_repeated_after_a_crash_at_any_point() {
    let (mut cuts, mut call) = (0, 0);
    loop {
        let disk = Memory::default();
        disk.fail_at(call, Fault::Cut);
        let started = start(&disk);
        let whole = started.is_ok();
        if let Ok(started) = started {
            stop(started);
        } else {
            cuts += 1;
        }
        for rng in 0..8 {
            let after = disk.after_torn_power_cut(rng);
            let again = start(&after).unwrap_or_else(|error| panic!("call {call}: {error}"));
            assert_eq!(fill(&again, 3), (3, None), "call {call}");
            stop(again);
            let third = start(&after).unwrap();
            assert_eq!(third.0.recovered.last_index, Index(3));
            stop(third);
        }
        if whole {
            break;
        }
        call += 1;
    }
    assert!(cuts > 10, "{cuts} cuts");
}

fn request_snapshot((opened, _): &Started, index: u64) {
    let source = move |each: &mut dyn FnMut(&[u8]) -> bool| {
        (0..22).take_while(|_| each(&[7; 50_000])).for_each(drop);
    };
    opened.storage.write_snapshot(meta(index), Box::new(source));
}

fn write_snapshot(started: &Started, index: u64) -> Result<(), String> {
    request_snapshot(started, index);
    match next_event(&started.1) {
        Event::SnapshotWritten { meta, .. } => assert_eq!(meta.index, Index(index)),
        Event::Failed { what } => return Err(what),
        event => panic!("{event:?}"),
    }
    Ok(())
}

fn release((opened, events): &Started, index: u64) -> Result<(), String> {
    opened.storage.release(Index(index));
    match next_event(events) {
        Event::Released { first_index } => assert!(first_index <= Index(index + 1)),
        Event::Failed { what } => return Err(what),
        event => panic!("{event:?}"),
    }
    Ok(())
}

fn compact(started: &Started, index: u64) -> Result<(), String> {
    write_snapshot(started, index).and_then(|()| release(started, index))
}

/// Starts with twelve entries, of which a snapshot covers six.
fn start_compacted(disk: &Memory) -> Started {
    let started = start(disk).unwrap();
    assert_eq!(fill(&started, 12), (12, None));
    assert_eq!(compact(&started, 6), Ok(()));
    started
}

/// Checks that all twelve entries survive a crash and both kinds of power cut. Returns the index of
/// the snapshot that each restart loads.
fn recovered_snapshots(disk: &Memory, seed: u64, what: &str) -> [u64; 3] {
    [disk.copy(), disk.after_power_cut(), disk.after_torn_power_cut(seed)].map(|after| {
        let (again, events) = start(&after).unwrap();
        let recovered = &again.recovered;
        assert_eq!(recovered.last_index, Index(12), "{what}");
        assert_eq!(recovered.hard_state.term, Term(12), "{what}");
        let mut records = 0;
        let mut push = |record: &Placed<'_>| {
            records += usize::from(record.bytes == [7; 50_000]);
            Ok(())
        };
        let loaded =
            again.storage.snapshots().load(recovered.first_index, &mut push).unwrap().unwrap();
        assert_eq!(records, 22, "{what}");
        assert!(recovered.first_index <= loaded.index.next(), "{what}");
        stop((again, events));
        loaded.index.0
    })
}

#[test]
fn interrupted_compaction_leaves_no_gap() {
    let mut failures = 0;
    for fault in [Fault::Cut, Fault::Io] {
        for call in 0..60 {
            let (disk, what) = (Memory::default(), format!("{fault:?} at {call}"));
            let started = start_compacted(&disk);
            disk.fail_at(call, fault);
            let compacted = compact(&started, 11);
            stop(started);
            for index in recovered_snapshots(&disk, call, &what) {
                assert!(index == 6 || index == 11, "{what}");
            }
            if compacted.is_ok() {
                break;
            }
            failures += 1;
        }
    }
    assert!(failures > 20, "{failures} failures");
}

/// An idle log is sealed on a timer, so that write can meet the fault of any test.
fn is_seal_failure(what: &str) -> bool {
    what.starts_with("the log cannot be sealed")
}

/// Stops the threads, and checks that nothing but a seal has failed.
fn stop_intact(started: Started) {
    for event in stop(started) {
        assert!(matches!(&event, Event::Failed { what } if is_seal_failure(what)), "{event:?}");
    }
}

#[test]
fn snapshot_is_postponed_when_the_disk_is_full() {
    for call in 0..60 {
        let (disk, what) = (Memory::default(), format!("full at {call}"));
        let started = start_compacted(&disk);
        disk.fail_at(call, Fault::Full);
        request_snapshot(&started, 11);
        // A postponed snapshot has no event to wait for, but the thread tries it before it exits.
        let mut newest = 6;
        for event in stop(started) {
            match event {
                Event::SnapshotWritten { meta, .. } => newest = meta.index.0,
                Event::Failed { what } if is_seal_failure(&what) => {}
                event => panic!("{what}: {event:?}"),
            }
        }
        assert!(disk.bytes_of(UNFINISHED).is_none(), "{what}: the partial file keeps its space");
        assert_eq!(recovered_snapshots(&disk, call, &what), [newest; 3], "{what}");
        if newest == 11 {
            return assert!(call > 2, "only {call} snapshots were postponed");
        }
    }
    panic!("no snapshot was written");
}

#[test]
fn releasing_log_segments_needs_no_free_disk_space() {
    let disk = Memory::default();
    let started = start_compacted(&disk);
    assert_eq!(write_snapshot(&started, 11), Ok(()));
    let before = started.0.storage.log_bytes();
    disk.fail_at(0, Fault::Full);
    match release(&started, 11) {
        Ok(()) => assert!(started.0.storage.log_bytes() < before),
        Err(what) => assert!(is_seal_failure(&what), "{what}"),
    }
    stop_intact(started);
    assert_eq!(recovered_snapshots(&disk, 0, "released"), [11; 3]);
}

#[test]
fn received_snapshot_that_cannot_be_written_stops_the_node() {
    let source = Snapshots::open(&Memory::default()).unwrap();
    source
        .write(&meta(9), Box::new(|each: &mut dyn FnMut(&[u8]) -> bool| assert!(each(&[1; 3000]))))
        .unwrap();
    let offer: SnapshotFile = source.newest().unwrap();
    let bytes = source.read_chunk(offer.id, 0, 1 << 20).unwrap().unwrap();
    let (mut call, mut failures) = (0, 0);
    loop {
        let disk = Memory::default();
        let (opened, events) = start(&disk).unwrap();
        let snapshots = opened.storage.snapshots();
        disk.fail_at(call, Fault::Io);
        let received = snapshots
            .begin(&offer)
            .and_then(|at| snapshots.write_chunk(offer.id, at, &bytes))
            .and_then(|_end| snapshots.finish(offer.id, &mut |_record| Ok(())));
        if received.is_ok() {
            drop(snapshots);
            stop_intact((opened, events));
            break;
        }
        let event = events.try_recv().unwrap();
        assert!(matches!(event, Event::Failed { .. }), "call {call}: {event:?}");
        failures += 1;
        call += 1;
        drop(snapshots);
        stop((opened, events));
    }
    assert!(failures > 5, "{failures} failures");
}

#[test]
fn disk_thread_panic_stops_the_node() {
    let (opened, events) = start(&Memory::default()).unwrap();
    opened.storage.write_snapshot(
        meta(1),
        Box::new(|_each: &mut dyn FnMut(&[u8]) -> bool| panic!("an image that is broken")),
    );
    let event = next_event(&events);
    let Event::Failed { what } = event else { panic!("{event:?}") };
    assert!(what.contains("panicked"), "{what}");
}

//! Tries every truncation, bit flip and zeroed tail of a log, an identity file and a snapshot.
//! Either all synced records survive, or startup fails and names the file. `raftq doctor` must
//! agree.
//!
//! A sample runs by default. `RAFTQ_SWEEP=full` runs every case (a minute or two if optimised).

use raftq::raft::effects::Persist;
use raftq::raft::message::{Configuration, Entry, EntryKind, HardState, SnapshotMeta};
use raftq::storage::disk::Disk;
use raftq::storage::disk::memory::Memory;
use raftq::storage::doctor::examine;
use raftq::storage::error::OpenError;
use raftq::storage::format::{Found, HEADER_BYTES, Place, header, read};
use raftq::storage::identity::{self, Identity};
use raftq::storage::log::{Log, MakeNow, Options, Parked, Segments, segment_name};
use raftq::storage::recover::recover;
use raftq::storage::snapshot::{SnapshotError, Snapshots};
use raftq::types::{Index, NodeId, Term};

use crate::size::sample_or_full;

const SEGMENT_BYTES: u64 = 16 << 10;

/// Minimum size of the swept log.
const LOG_BYTES_MIN: usize = 64 << 10;

fn options() -> Options {
    Options { segment_bytes: SEGMENT_BYTES, log_keep_bytes: 0 }
}

/// Returns the distance between sampled offsets, which is 1 in a full sweep.
fn step(slice: usize) -> usize {
    if std::env::var("RAFTQ_SWEEP").is_ok_and(|all| all == "full") { 1 } else { slice }
}

fn entry(index: u64) -> Entry {
    let data = format!("entry {index} {}", "x".repeat((index * 37 % 400) as usize));
    Entry { index: Index(index), term: Term(1), kind: EntryKind::Command, data: data.into() }
}

/// Enables the seeded bug in `RAFTQ_BUG`, if the build supports it. These tests must then fail.
fn enable_seeded_bug() {
    #[cfg(debug_assertions)]
    if let Ok(name) = std::env::var("RAFTQ_BUG") {
        use raftq::seeded_bugs::Bug;
        raftq::seeded_bugs::plant(Bug::ALL.into_iter().find(|bug| bug.name() == name));
    }
}

/// The location of one log record.
#[derive(Clone, Copy, Debug)]
struct RecordSpan {
    segment: u64,
    from: usize,
    to: usize,
    /// Number of entries up to and including this record.
    entries: u64,
}

/// The previous content of the segment files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PreviousContent {
    /// Nothing: they are new.
    Nothing,
    /// Header-only records, which are the densest possible.
    Records,
    /// A malicious payload: headers with valid numbers and lengths but wrong checksums.
    Forged,
}

const PREVIOUS_CONTENTS: [PreviousContent; 3] =
    [PreviousContent::Nothing, PreviousContent::Records, PreviousContent::Forged];

impl PreviousContent {
    fn write(self, disk: &Memory, salt: u64, segment: u64) {
        let place = Place { salt, segment: segment + 1000 };
        let header = |number: u64| match self {
            Self::Nothing => vec![0; HEADER_BYTES],
            Self::Records => header(place, 0, 0, number),
            Self::Forged => header(place, 5000, 7, number + 100),
        };
        let bytes: Vec<u8> =
            (0..SEGMENT_BYTES / HEADER_BYTES as u64 + 1).flat_map(header).collect();
        disk.damage(&segment_name(segment), |content| {
            let length = content.len();
            content.copy_from_slice(&bytes[..length]);
        });
    }
}

/// Creates recycled segments.
struct RecycledSegments<'a> {
    disk: &'a Memory,
    salt: u64,
    former: PreviousContent,
}

impl Segments<<Memory as Disk>::File> for RecycledSegments<'_> {
    fn next(
        &mut self,
        number: u64,
        parked: &mut Vec<Parked<<Memory as Disk>::File>>,
    ) -> std::io::Result<<Memory as Disk>::File> {
        let file = MakeNow { disk: self.disk, bytes: SEGMENT_BYTES }.next(number, parked);
        self.former.write(self.disk, self.salt, number);
        file
    }
}

/// A log and the locations of its records.
struct World {
    disk: Memory,
    identity: Identity,
    spots: Vec<RecordSpan>,
    entries: u64,
}

impl World {
    /// Creates a log of at least [`LOG_BYTES_MIN`]. Each record has one entry and a new term.
    fn new(is_sealed: bool, former: PreviousContent) -> Self {
        enable_seeded_bug();
        let disk = Memory::default();
        let identity = identity::make(&disk, NodeId(1)).unwrap();
        let mut log = recover(&disk, identity.salt, &options()).unwrap().log;
        let identity = identity::begin(&disk, identity).unwrap();
        former.write(&disk, identity.salt, 0);
        let mut segments = RecycledSegments { disk: &disk, salt: identity.salt, former };
        let mut entries = 0;
        while log.used_bytes() < LOG_BYTES_MIN as u64 + SEGMENT_BYTES / 2 {
            entries += 1;
            append(&mut log, &mut segments, entries);
        }
        if is_sealed {
            log.seal().unwrap();
        }
        let mut world = Self { disk, identity, spots: Vec::new(), entries };
        world.find_records(log.segment());
        let bytes: usize = world.spots.iter().map(|spot| spot.to - spot.from).sum();
        assert!(bytes >= LOG_BYTES_MIN && log.segment() >= 4, "{bytes} bytes");
        world
    }

    fn find_records(&mut self, last_segment: u64) {
        let mut records = 0;
        for segment in 0..=last_segment {
            let bytes = self.bytes(segment);
            let place = Place { salt: self.identity.salt, segment };
            let mut at = 0;
            while let Found::Record(record) = read(&bytes[at..], place) {
                records += 1;
                let (from, to) = (at, at + record.len());
                self.spots.push(RecordSpan {
                    segment,
                    from,
                    to,
                    entries: self.entries.min(records),
                });
                at = to;
            }
        }
        assert!(records == self.entries || records == self.entries + 1, "{records} records");
    }

    fn bytes(&self, segment: u64) -> Vec<u8> {
        self.disk.bytes_of(&segment_name(segment)).unwrap()
    }

    fn last_segment(&self) -> u64 {
        self.spots.last().unwrap().segment
    }

    /// Returns where the records of a segment end.
    fn end(&self, segment: u64) -> usize {
        self.spots.iter().rfind(|spot| spot.segment == segment).unwrap().to
    }

    /// Returns the record that contains a byte, and whether it is the log's last record.
    fn record_at(&self, segment: u64, at: usize) -> Option<(RecordSpan, bool)> {
        let holds =
            |spot: &RecordSpan| spot.segment == segment && (spot.from..spot.to).contains(&at);
        let number = self.spots.iter().position(holds)?;
        Some((self.spots[number], number + 1 == self.spots.len()))
    }

    /// Returns the number of entries before a record.
    fn entries_before(&self, spot: RecordSpan) -> u64 {
        let number =
            self.spots.iter().position(|one| (one.segment, one.from) == (spot.segment, spot.from));
        number.unwrap().checked_sub(1).map_or(0, |before| self.spots[before].entries)
    }
}

fn append(log: &mut Log<Memory>, segments: &mut RecycledSegments<'_>, index: u64) {
    let batch = Persist {
        seq: index,
        hard_state: Some(HardState { term: Term(index), vote: Some(NodeId(index % 3 + 1)) }),
        entries: vec![entry(index)],
        ..Persist::default()
    };
    log.append(&batch, segments).unwrap();
}

/// The acceptable outcomes of startup.
#[derive(Clone, Copy, Debug, Default)]
struct Allowed {
    /// Startup recovers exactly this many intact entries.
    entries: Option<u64>,
    /// Startup fails and reports this segment and the offset of its first fault.
    refusal: Option<(u64, usize)>,
}

impl Allowed {
    fn entries(entries: u64) -> Self {
        Self { entries: Some(entries), refusal: None }
    }

    fn refusal(segment: u64, offset: usize) -> Self {
        Self { entries: None, refusal: Some((segment, offset)) }
    }
}

/// Runs the doctor and then startup on a modified log. Returns whether startup failed.
fn check(world: &World, changed: &Memory, allowed: Allowed, what: &str) -> bool {
    let report = examine(changed).unwrap().unwrap();
    let outcome = recover(changed, world.identity.salt, &options());
    assert_eq!(report.starts, outcome.is_ok(), "{what}: the doctor differs: {report:?}");
    assert_eq!(report.is_healthy(), outcome.is_ok(), "{what}: {:?}", report.findings);
    match outcome {
        Ok(recovery) => {
            let found = recovery.tail.len() as u64;
            assert_eq!(
                Some(found),
                allowed.entries,
                "{what}: {found} entries; allowed: {allowed:?}"
            );
            let expected: Vec<Entry> = (1..=found).map(entry).collect();
            assert!(recovery.tail == expected, "{what}: an entry has changed");
            assert_eq!(recovery.hard_state.term, Term(found), "{what}");
            assert_eq!(report.log.last_index, Index(found), "{what}");
            false
        }
        Err(OpenError::Damaged { file, offset, .. }) => {
            let Some((segment, at)) = allowed.refusal else { panic!("{what}: refused: {file}") };
            assert_eq!((file, offset), (segment_name(segment), at as u64), "{what}");
            let first = &report.findings[0];
            assert_eq!((&first.file, first.offset), (&segment_name(segment), Some(at as u64)));
            true
        }
        Err(error) => panic!("{what}: {error}"),
    }
}

/// Flips bits throughout the log. Returns how many failed startup and how many dropped the last
/// record.
fn flip_all(world: &World, slice: usize) -> (u64, u64) {
    let (mut refused, mut cut) = (0, 0);
    let mut bit = 0;
    for segment in 0..=world.last_segment() {
        let bits = SEGMENT_BYTES as usize * 8;
        while bit < bits {
            let at = bit / 8;
            let changed = world.disk.copy();
            changed.damage(&segment_name(segment), |bytes| bytes[at] ^= 1 << (bit % 8));
            let allowed = match world.record_at(segment, at) {
                // A corrupt last record looks like a torn write, unless its length exceeds the
                // file.
                Some((spot, true)) => Allowed {
                    entries: Some(world.entries_before(spot)),
                    refusal: Some((segment, spot.from)),
                },
                Some((spot, false)) => Allowed::refusal(segment, spot.from),
                // After the last record, only the blank header matters.
                None if segment < world.last_segment()
                    && at < world.end(segment) + HEADER_BYTES =>
                {
                    Allowed::refusal(segment, world.end(segment))
                }
                None => Allowed::entries(world.entries),
            };
            if check(world, &changed, allowed, &format!("bit {bit} of segment {segment}")) {
                refused += 1;
            } else {
                cut += u64::from(matches!(world.record_at(segment, at), Some((_, true))));
            }
            bit += step(slice);
        }
        bit -= bits;
    }
    (refused, cut)
}

#[test]
fn every_flipped_log_bit_is_rejected_unless_in_the_last_record() {
    for former in PREVIOUS_CONTENTS {
        let (refused, _cut) = flip_all(&World::new(false, former), sample_or_full(7817, 977));
        assert!(refused > sample_or_full(50, 400), "{former:?}: {refused} refused");
    }
}

/// In the last record a bit flip resembles a torn write, so no offset is skipped.
#[test]
fn corrupt_last_record_is_truncated_unless_sealed() {
    for (is_sealed, former) in [
        (false, PreviousContent::Nothing),
        (true, PreviousContent::Nothing),
        (false, PreviousContent::Records),
    ] {
        let world = World::new(is_sealed, former);
        let records: Vec<RecordSpan> = world.spots.iter().rev().take(2).copied().collect();
        let (mut refused, mut cut) = (0, 0);
        for spot in &records {
            let bits = (spot.from * 8..spot.to * 8).step_by(step(sample_or_full(101, 13)));
            for bit in bits {
                let changed = world.disk.copy();
                changed
                    .damage(&segment_name(spot.segment), |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
                let is_last = spot.from == records[0].from;
                let allowed = Allowed {
                    entries: is_last.then(|| world.entries_before(*spot)),
                    refusal: Some((spot.segment, spot.from)),
                };
                let what = format!("bit {bit}, sealed: {is_sealed}, {former:?}");
                if check(&world, &changed, allowed, &what) { refused += 1 } else { cut += 1 }
            }
        }
        assert!(refused > 0 && cut > 0, "{refused} refused, {cut} cut");
        if is_sealed {
            // The seal contains no entries, so losing it loses none.
            assert_eq!(world.entries_before(records[0]), world.entries);
        }
    }
}

#[test]
fn every_truncation_of_a_log_file_is_rejected_or_loses_nothing() {
    for former in PREVIOUS_CONTENTS {
        truncate_all(&World::new(false, former));
    }
}

fn truncate_all(world: &World) {
    let (mut refused, mut lengths) = (0, 0);
    for segment in 0..=world.last_segment() {
        let end = world.end(segment);
        let between = world.spots.iter().filter(|spot| spot.segment == segment).map(|spot| spot.to);
        let around = [end + 1, end + HEADER_BYTES - 1, end + HEADER_BYTES];
        let lengths_here = (0..SEGMENT_BYTES as usize)
            .step_by(step(sample_or_full(487, 61)))
            .chain(between.step_by(step(sample_or_full(4, 1))))
            .chain(around);
        for length in lengths_here.filter(|length| *length < SEGMENT_BYTES as usize) {
            let changed = world.disk.copy();
            changed.damage(&segment_name(segment), |bytes| bytes.truncate(length));
            let allowed = match world.record_at(segment, length) {
                Some((spot, _)) => Allowed::refusal(segment, spot.from),
                // The blank header after the last record distinguishes a complete file from a
                // truncated one.
                None if length < end + HEADER_BYTES => Allowed::refusal(segment, end),
                None => Allowed::entries(world.entries),
            };
            refused +=
                u64::from(check(world, &changed, allowed, &format!("{segment} cut to {length}")));
            lengths += 1;
        }
    }
    assert!(refused * 10 > lengths * 7, "{refused} of {lengths}");
}

#[test]
fn zeroed_tail_of_any_length_keeps_complete_records() {
    for former in PREVIOUS_CONTENTS {
        zero_tails(&World::new(false, former));
    }
}

fn zero_tails(world: &World) {
    let last = world.last_segment();
    let bytes = world.bytes(last);
    for from in (0..world.end(last)).step_by(step(sample_or_full(251, 31))) {
        let changed = world.disk.copy();
        changed.damage(&segment_name(last), |bytes| bytes[from..].fill(0));
        // Zeroing bytes that were already zero loses nothing.
        let is_whole = |spot: &&RecordSpan| {
            spot.segment < last || bytes[from.min(spot.to)..spot.to].iter().all(|byte| *byte == 0)
        };
        let entries = world.spots.iter().take_while(is_whole).last().map_or(0, |spot| spot.entries);
        check(world, &changed, Allowed::entries(entries), &format!("zeroes from {from}"));
    }
}

/// Term and vote are stored as a log record, and a granted vote must never be lost.
#[test]
fn every_flipped_bit_of_a_vote_record_is_detected() {
    let disk = Memory::default();
    let identity = identity::make(&disk, NodeId(1)).unwrap();
    let options = Options { segment_bytes: 600, log_keep_bytes: 0 };
    let mut log = recover(&disk, identity.salt, &options).unwrap().log;
    let mut votes = Vec::new();
    for term in 1..=2 {
        let hard = HardState { term: Term(term), vote: Some(NodeId(term + 1)) };
        votes.push(hard);
        let batch = Persist { seq: term, hard_state: Some(hard), ..Persist::default() };
        log.append(&batch, &mut MakeNow { disk: &disk, bytes: 600 }).unwrap();
    }
    let used = log.used_bytes() as usize;
    log.seal().unwrap();
    let name = segment_name(0);
    for bit in 0..used * 8 {
        let changed = disk.copy();
        changed.damage(&name, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
        let refused = recover(&changed, identity.salt, &options).unwrap_err();
        assert!(matches!(&refused, OpenError::Damaged { file, .. } if *file == name), "{refused}");
    }
    // A seal follows both votes, so only truncation or a zeroed tail can remove one.
    for length in 0..used {
        let changed = disk.copy();
        changed.damage(&name, |bytes| bytes[length..].fill(0));
        match recover(&changed, identity.salt, &options) {
            Ok(recovery) => assert!(
                recovery.hard_state == HardState::default() || votes.contains(&recovery.hard_state)
            ),
            Err(error) => panic!("zeroes from {length}: {error}"),
        }
    }
}

#[test]
fn every_corruption_of_the_identity_is_rejected() {
    let disk = Memory::default();
    let identity = identity::make(&disk, NodeId(7)).unwrap();
    identity::begin(&disk, identity).unwrap();
    let whole = disk.bytes_of("identity").unwrap();
    let refused = |changed: &Memory, what: &str| {
        let error = identity::load(changed).unwrap_err();
        assert!(
            matches!(&error, OpenError::Identity { file, .. } if file == "identity"),
            "{what}: {error}"
        );
        let report = examine(changed).unwrap().unwrap();
        assert!(!report.starts && report.findings[0].file == "identity", "{what}");
    };
    for bit in 0..whole.len() * 8 {
        let changed = disk.copy();
        changed.damage("identity", |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
        refused(&changed, &format!("bit {bit}"));
    }
    for length in 0..whole.len() {
        let changed = disk.copy();
        changed.damage("identity", |bytes| bytes.truncate(length));
        refused(&changed, &format!("cut to {length}"));
        if whole[length..].iter().any(|byte| *byte != 0) {
            let changed = disk.copy();
            changed.damage("identity", |bytes| bytes[length..].fill(0));
            refused(&changed, &format!("zeroes from {length}"));
        }
    }
    assert_eq!(identity::load(&disk).unwrap().node, NodeId(7));
}

fn meta(index: u64) -> SnapshotMeta {
    SnapshotMeta { index: Index(index), term: Term(1), configuration: Configuration::default() }
}

/// The index and the records of what was loaded.
type Loaded = (u64, Vec<Vec<u8>>);

fn load(disk: &Memory, log_first: u64) -> Result<Option<Loaded>, SnapshotError> {
    let mut records = Vec::new();
    let loaded = Snapshots::open(disk).unwrap().load(Index(log_first), &mut |record| {
        records.push(record.to_vec());
        Ok(())
    })?;
    Ok(loaded.map(|meta| (meta.index.0, records)))
}

#[test]
fn corrupt_snapshot_is_never_loaded() {
    let disk = Memory::default();
    let snapshots = Snapshots::open(&disk).unwrap();
    let records = |index: u64| -> Vec<Vec<u8>> {
        (0..6).map(|number| vec![(index + number) as u8; 300 + number as usize * 7]).collect()
    };
    for index in [10, 20] {
        let source = move |each: &mut dyn FnMut(&[u8]) -> bool| {
            assert!(records(index).iter().all(|record| each(record)));
        };
        snapshots.write(&meta(index), Box::new(source)).unwrap();
    }
    let name = disk.list().unwrap().into_iter().rfind(|name| name.starts_with("snap-")).unwrap();
    let whole = disk.bytes_of(&name).unwrap();
    let older = Some((10, records(10)));
    let check = |changed: &Memory, what: &str| {
        assert_eq!(load(changed, 11).unwrap(), older, "{what}: the older one reaches the log");
        let refused = load(changed, 12).unwrap_err();
        assert!(
            matches!(&refused, SnapshotError::Damaged { file, .. } if *file == name),
            "{what}: {refused}"
        );
        assert_eq!(
            changed.bytes_of(&name).map(|bytes| bytes.is_empty()),
            Some(what == "cut to 0"),
            "{what}: it is gone"
        );
    };
    for bit in (0..whole.len() * 8).step_by(step(101)) {
        let changed = disk.copy();
        changed.damage(&name, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
        check(&changed, &format!("bit {bit}"));
    }
    for length in (0..whole.len()).step_by(step(17)) {
        let changed = disk.copy();
        changed.damage(&name, |bytes| bytes.truncate(length));
        check(&changed, &format!("cut to {length}"));
        if whole[length..].iter().any(|byte| *byte != 0) {
            let changed = disk.copy();
            changed.damage(&name, |bytes| bytes[length..].fill(0));
            check(&changed, &format!("zeroes from {length}"));
        }
    }
    let longer = disk.copy();
    longer.damage(&name, |bytes| bytes.push(0));
    check(&longer, "a byte more");
    assert_eq!(load(&disk, 12).unwrap(), Some((20, records(20))));
}

/// Checks that the sweep locates the log's records correctly.
#[test]
fn uncorrupted_fixture_directory_is_valid() {
    let world = World::new(true, PreviousContent::Records);
    assert!(!check(&world, &world.disk.copy(), Allowed::entries(world.entries), "unchanged"));
    assert_eq!(world.spots.last().map(|spot| spot.to - spot.from), Some(HEADER_BYTES));
}

//! Recovers the log at startup. Recovery either returns all synced data or fails.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;

use crate::raft::effects::{Persist, ReadLog};
use crate::raft::message::{Entry, EntryKind, HardState};
use crate::seeded_bugs::{Bug, is_planted};
use crate::storage::contradiction;
use crate::storage::disk::{Alarm, Disk, DiskFile, read_up_to};
use crate::storage::error::OpenError;
use crate::storage::format::{
    Found, HEADER_BYTES, Item, Place, Record, RecordBuilder, Unreadable, items_to, read_next,
    search,
};
use crate::storage::identity::{self, Identity, Keeper, Mark};
use crate::storage::log::blocks::Blocks;
use crate::storage::log::payloads::{Large, Payloads, Shelves, is_large};
use crate::storage::log::{
    Catalogue, Files, Log, MakeNow, OPEN_MAX, Opener, Options, Pace, Shared, make_segment,
    read_entries, segment_name,
};
use crate::storage::payload_files::Segment;
use crate::types::{Index, Term};

/// The prefix of the directories that hold damaged files.
pub const ASIDE: &str = "damaged-";

/// Files with these prefixes are moved: all log segments and snapshots, including incomplete files,
/// and the mark that concerns them.
const MOVED_PREFIXES: [&str; 5] = ["log-", "log.tmp-", "snap-", "snap.", contradiction::MARK];

/// Maximum entries passed to Raft at startup: one full window.
const TAIL_ENTRIES_MAX: u64 = 1000;

/// Maximum bytes of those entries. Older entries are read on demand, to save memory on small hosts.
const TAIL_BYTES_MAX: usize = 4 << 20;

#[derive(Debug)]
pub struct Recovery<D: Disk> {
    pub log: Log<D>,
    /// The next segment, if it was already prepared.
    pub spare: Option<D::File>,
    pub hard_state: HardState,
    /// The last entries.
    pub tail: Vec<Entry>,
    /// The data of every configuration entry that was not superseded.
    pub configurations: Vec<(Index, Bytes)>,
    /// The commit index, which is only a hint.
    pub commit_index: Index,
}

#[derive(Default)]
struct ScanState {
    blocks: Blocks,
    payloads: Payloads,
    hard: HardState,
    commit_index: Index,
    configurations: Vec<(Index, Bytes)>,
    seq: Option<u64>,
    /// The last record's segment, offset and length.
    last: Option<(u64, u64, usize)>,
    /// The start of the log was released. The oldest segment's base may therefore be superseded.
    released: bool,
    /// The previous segment and the end of its records. A gap between segments is reported at that
    /// position.
    previous: Option<(String, usize)>,
}

/// Where the records of one segment end.
struct SegmentEnd {
    at: usize,
    records: u64,
    /// Whether an interrupted write left data after the last record.
    is_torn: bool,
}

/// Reads a directory's log, truncates a torn tail, and prepares for writing. A log without records
/// is treated as new. Fails with [`OpenError::Damaged`] if synced data cannot be read.
///
/// On return, all recovered data is durable, not merely in the page cache. Recovery rewrites and
/// syncs the last record, because the original sync may not have succeeded.
pub fn recover<D: Disk>(disk: &D, salt: u64, options: &Options) -> Result<Recovery<D>, OpenError> {
    Survey::of(disk, salt)?.finish(disk, salt, options)
}

/// Opens or creates a directory's log. `reach` is the index of the newest snapshot.
///
/// The first record is written before the identity's `begun` flag is set. This order lets recovery
/// distinguish a log that lost all its records from a new log.
pub fn open_log<D: Disk>(
    disk: &D,
    identity: Identity,
    reach: Index,
    options: &Options,
) -> Result<(Recovery<D>, Identity), OpenError> {
    let survey = Survey::of(disk, identity.salt)?;
    check(&survey, identity, reach)?;
    let mut recovery = survey.finish(disk, identity.salt, options)?;
    if recovery.log.is_blank() {
        let mut segments = MakeNow { disk, bytes: options.segment_bytes };
        let first = recovery.log.append(&Persist::default(), &mut segments);
        first.map_err(OpenError::io("the log"))?;
    }
    let identity = if identity.begun { identity } else { identity::begin(disk, identity)? };
    // The identity lags after a crash, and after an earlier version has written the log.
    let keeper = Keeper::new(disk.clone(), identity);
    keeper.persist_newest_segment(recovery.log.segment()).map_err(OpenError::io(identity::NAME))?;
    Ok((recovery, keeper.now()))
}

/// Checks the log against the identity and the newest snapshot's index, `reach`. Fails with
/// [`OpenError::NoLog`], [`OpenError::Contradiction`] or [`OpenError::Gap`].
pub fn check<D: Disk>(
    survey: &Survey<D>,
    identity: Identity,
    reach: Index,
) -> Result<(), OpenError> {
    if identity.begun && survey.is_blank() {
        return Err(OpenError::NoLog);
    }
    if let Some(what) = survey.describe_missing_tail(identity) {
        return Err(OpenError::Contradiction(what));
    }
    survey.check_no_gap_after_snapshot(reach)
}

/// The result of a read-only scan of all segments.
pub struct Survey<D: Disk> {
    scan: ScanState,
    segments: Files<D::File>,
    ends: BTreeMap<u64, SegmentEnd>,
    unfinished: Vec<String>,
    strays: Vec<String>,
}

impl<D: Disk> Survey<D> {
    /// Reads all segments. Fails with [`OpenError::Damaged`] if synced data cannot be read.
    pub fn of(disk: &D, salt: u64) -> Result<Self, OpenError> {
        let mut scan = ScanState::default();
        let mut segments: Files<D::File> = BTreeMap::new();
        let mut ends: BTreeMap<u64, SegmentEnd> = BTreeMap::new();
        let Listing { numbers, unfinished, strays } = list_log_files(disk)?;
        for number in numbers {
            let name = segment_name(number);
            if let Some((last, _)) = segments.last_key_value()
                && *last + 1 != number
            {
                let what = format!("{} is missing", segment_name(last + 1));
                return Err(OpenError::Contradiction(what));
            }
            let file = disk.open(&name).map_err(OpenError::io(name.as_str()))?;
            let bytes = read_whole(&file).map_err(OpenError::io(name.as_str()))?;
            let end = scan.read_segment(&bytes, Place { salt, segment: number }, &name)?;
            check_previous_segment(&ends, number, end.records > 0)?;
            ends.insert(number, end);
            segments.insert(number, (Some(Arc::new(file)), bytes.len() as u64));
            if let Some((old, _)) =
                number.checked_sub(OPEN_MAX as u64).and_then(|at| segments.get_mut(&at))
            {
                *old = None;
            }
        }
        Ok(Self { scan, segments, ends, unfinished, strays })
    }

    /// Returns whether there are no records.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.scan.seq.is_none()
    }

    /// Returns the first index on disk, or the next index if the log is empty.
    #[must_use]
    pub fn first_index(&self) -> Index {
        self.scan.blocks.first_index()
    }

    /// Describes the loss if the log is shorter than it is known to have been.
    pub(super) fn describe_missing_tail(&self, identity: Identity) -> Option<String> {
        let Some((last, at, length)) = self.scan.last else {
            return identity.begun.then(|| "the whole log is missing".into());
        };
        let proof = match self.find_missing_segment(identity) {
            Some(number) => format!("had reached {}", segment_name(number)),
            None if self.scan.seq < identity.last_record_seq() => format!(
                "continued after byte {} when the node last stopped (`raftq recover` can use the \
                 file as it is)",
                at + length as u64
            ),
            None => return None,
        };
        Some(format!(
            "the end of the log is missing: it stops at entry {} in {}, but {proof}",
            self.scan.blocks.last_index(),
            segment_name(last)
        ))
    }

    /// Returns a segment after the last record that is known to have had records.
    pub(super) fn find_missing_segment(&self, identity: Identity) -> Option<u64> {
        let (last, ..) = self.scan.last?;
        // Earlier versions do not record the newest segment. A renamed file is evidence too,
        // because a segment is created only after its predecessor has a record.
        let renamed = self
            .strays
            .iter()
            .filter_map(|name| segment_number(name.get(..segment_name(0).len())?)?.checked_sub(1));
        renamed.chain([identity.newest_segment()]).max().filter(|newest| *newest > last)
    }

    /// Checks that a snapshot at `reach` covers the entries before the log.
    pub(super) fn check_no_gap_after_snapshot(&self, reach: Index) -> Result<(), OpenError> {
        let first = self.first_index();
        if first > reach.next() { Err(OpenError::Gap { first }) } else { Ok(()) }
    }

    /// Returns the log for reading without repair, with the term, vote and commit index.
    pub(super) fn into_read_only_log(self, disk: &D) -> (Shared<D::File>, HardState, Index) {
        let ScanState { blocks, payloads, hard, commit_index, .. } = self.scan;
        (build_shared_log_state(disk, blocks, payloads, self.segments), hard, commit_index)
    }

    /// Truncates a torn tail, makes the rest durable, and prepares for writing.
    pub fn finish(
        mut self,
        disk: &D,
        salt: u64,
        options: &Options,
    ) -> Result<Recovery<D>, OpenError> {
        for name in &self.strays {
            log::warn!("{}", stray_log_file_warning(name));
        }
        for name in &self.unfinished {
            disk.remove(name).map_err(OpenError::io(name.as_str()))?;
        }
        let first = self.segments.first_key_value().map(|(number, _)| (*number, 0, 0));
        let (number, from, length) = match self.scan.last.or(first) {
            Some(last) => last,
            None => {
                let file = make_segment(disk, 0, options.segment_bytes, Pace::Full, None)
                    .map_err(OpenError::io(segment_name(0)))?;
                self.segments.insert(0, (Some(Arc::new(file)), options.segment_bytes));
                (0, 0, 0)
            }
        };
        let spare = self.take_spare_segment(number + 1)?;
        let newest = self.segments.get(&number).cloned();
        let (file, bytes) = newest
            .and_then(|(file, bytes)| Some((file?, bytes)))
            .ok_or_else(|| OpenError::Contradiction(format!("{} is gone", segment_name(number))))?;
        self.resync_last_record_and_clear_tail(file.as_ref(), number, from, length)?;
        disk.sync_dir().map_err(OpenError::io("the data directory"))?;
        let Self { scan, segments, .. } = self;
        let shared = build_shared_log_state(disk, scan.blocks.clone(), scan.payloads, segments);
        let log = Log {
            disk: disk.clone(),
            salt,
            options: *options,
            shared,
            number,
            file,
            bytes,
            offset: from + length as u64,
            seq: scan.seq.unwrap_or(0),
            last_offset: from,
            hard: scan.hard,
            commit_index: scan.commit_index,
            builder: RecordBuilder::default(),
            large: Vec::new(),
            parked: Vec::new(),
            retired: None,
        };
        let tail = read_tail(&log, &scan.blocks)?;
        Ok(Recovery {
            log,
            spare,
            hard_state: scan.hard,
            tail,
            configurations: scan.configurations,
            commit_index: scan.commit_index,
        })
    }

    /// Takes the prepared next segment, if any. An interrupted first batch may have left a header
    /// in that segment. The header must be cleared before the next batch is written.
    fn take_spare_segment(&mut self, number: u64) -> Result<Option<D::File>, OpenError> {
        let Some((Some(file), _)) = self.segments.remove(&number) else { return Ok(None) };
        self.resync_last_record_and_clear_tail(file.as_ref(), number, 0, 0)?;
        Ok(Arc::into_inner(file))
    }

    /// Rewrites a segment's last record with a blank header after it, and syncs. This also removes
    /// a torn tail.
    ///
    /// The last sync may have failed, or the process may have died before completing it. The record
    /// is then readable but may not be on disk. The record must be durable, because Raft will
    /// acknowledge it. A sync alone is not enough, because the kernel may consider the pages clean.
    fn resync_last_record_and_clear_tail(
        &self,
        file: &D::File,
        number: u64,
        from: u64,
        length: usize,
    ) -> Result<(), OpenError> {
        let name = segment_name(number);
        if let Some(end) = self.ends.get(&number).filter(|end| end.is_torn) {
            log::warn!("{name}: discarding a torn write after byte {}", end.at);
        }
        let mut bytes = vec![0; length + HEADER_BYTES];
        let record = bytes.get_mut(..length).unwrap_or_default();
        file.read_at(record, from)
            .and_then(|_read| file.write_at(&bytes, from))
            .and_then(|()| file.sync())
            .map_err(OpenError::io(name))
    }
}

fn build_shared_log_state<D: Disk>(
    disk: &D,
    blocks: Blocks,
    payloads: Payloads,
    segments: Files<D::File>,
) -> Shared<D::File> {
    Arc::new_cyclic(|shared: &Weak<Mutex<Catalogue<D::File>>>| {
        let shared = shared.clone();
        Mutex::new(Catalogue {
            blocks,
            segments,
            opener: Opener::of(disk),
            payloads,
            shelves: Shelves::by(move |number| Arc::new(Segment::new(shared.clone(), number))),
            alarm: Alarm::default(),
            old: Arc::default(),
        })
    })
}

/// The files whose names resemble the log's.
#[derive(Default)]
struct Listing {
    /// The segment numbers, in order.
    numbers: Vec<u64>,
    /// Temporary files.
    unfinished: Vec<String>,
    /// Files that only start like a segment, such as a compressed copy.
    strays: Vec<String>,
}

fn list_log_files<D: Disk>(disk: &D) -> Result<Listing, OpenError> {
    let mut listing = Listing::default();
    for name in disk.list().map_err(OpenError::io("the data directory"))? {
        if name.starts_with("log.tmp-") {
            listing.unfinished.push(name);
        } else if let Some(number) = segment_number(&name) {
            listing.numbers.push(number);
        } else if name.starts_with("log-") {
            listing.strays.push(name);
        }
    }
    listing.numbers.sort_unstable();
    Ok(listing)
}

/// The inverse of [`segment_name`].
pub(super) fn segment_number(name: &str) -> Option<u64> {
    let number = u64::from_str_radix(name.strip_prefix("log-")?, 16).ok()?;
    (segment_name(number) == name).then_some(number)
}

pub(crate) fn stray_log_file_warning(name: &str) -> String {
    format!(
        "{name} is not a log segment, and is ignored. The log-* files hold the jobs: never rotate \
         or compress them"
    )
}

/// Checks the previous segment against two invariants. A segment is created only after its
/// predecessor has a record. A segment is written to only after its predecessor has ended cleanly.
fn check_previous_segment(
    ends: &BTreeMap<u64, SegmentEnd>,
    number: u64,
    has_records: bool,
) -> Result<(), OpenError> {
    let Some((former, end)) = ends.last_key_value() else { return Ok(()) };
    let what = match end.records {
        0 if !has_records => "it has no records, but is followed by",
        records if has_records && (end.is_torn || records == 0) => "more records follow in",
        _ => return Ok(()),
    };
    Err(OpenError::Damaged {
        file: segment_name(*former),
        offset: end.at as u64,
        what: format!("{what} {}", segment_name(number)),
    })
}

impl ScanState {
    fn read_segment(
        &mut self,
        bytes: &[u8],
        place: Place,
        name: &str,
    ) -> Result<SegmentEnd, OpenError> {
        let mut at = 0;
        let mut records = 0;
        let damaged = |at: usize, what: String| {
            Err(OpenError::Damaged { file: name.into(), offset: at as u64, what })
        };
        loop {
            let rest = bytes.get(at..).unwrap_or_default();
            // A gap between two segments is detected by `read_record`.
            let found = read_next(rest, place, self.seq.filter(|_| at > 0));
            if let Found::Record(record) = found {
                self.read_record(record, place.segment, at, name)?;
                at += record.len();
                records += 1;
                continue;
            }
            let what = found.what();
            if found == Found::Cut {
                return damaged(at, what.into());
            }
            if !is_planted(Bug::DamageAsTornTail)
                && let Some((behind, _)) = search(rest, place, self.seq)
            {
                let what = format!("{what}; the next intact record begins at byte {}", at + behind);
                return damaged(at, what);
            }
            self.previous = Some((name.into(), at));
            return Ok(SegmentEnd { at, records, is_torn: found.is_torn(at) });
        }
    }

    fn read_record(
        &mut self,
        record: Record<'_>,
        segment: u64,
        at: usize,
        name: &str,
    ) -> Result<(), OpenError> {
        let damaged =
            |what: String| OpenError::Damaged { file: name.into(), offset: at as u64, what };
        if let Some(before) = self.seq
            && record.seq != before + 1
        {
            let what = format!("record {} follows record {before}", record.seq);
            return Err(match self.previous.take().filter(|_| at == 0) {
                Some((file, end)) => OpenError::Damaged { file, offset: end as u64, what },
                None => damaged(what),
            });
        }
        let first_of_all = self.seq.is_none();
        self.seq = Some(record.seq);
        self.last = Some((segment, at as u64, record.len()));
        let mut first = None;
        let mut terms: Vec<Term> = Vec::new();
        let mut fault = None;
        items_to(record.payload, |item, end| match item {
            Item::HardState(hard) => self.hard = hard,
            Item::Commit(index) => self.commit_index = self.commit_index.max(index),
            Item::Base(index) if first_of_all => {
                self.blocks.set_base(index);
                self.released = index > Index(0);
            }
            Item::Base(index) => {
                if index != self.blocks.last_index() {
                    fault = Some(format!(
                        "it starts after entry {index}, but should start after {}",
                        self.blocks.last_index()
                    ));
                }
            }
            Item::Reset(meta) => {
                self.blocks.reset(meta.index);
                self.payloads.reset();
                self.released = false;
                self.configurations.clear();
            }
            Item::Entry(entry) => {
                let start = *first.get_or_insert(entry.index);
                if terms.is_empty() {
                    self.configurations.retain(|(index, _)| *index < start);
                    self.payloads.truncate(start);
                }
                if is_large(&entry) {
                    let at = (at + HEADER_BYTES + end - entry.data.len()) as u64;
                    let (index, term) = (entry.index, entry.term);
                    self.payloads.append(Large { index, term, segment, at });
                }
                if entry.index.0 != start.0 + terms.len() as u64 {
                    fault = Some(format!("entry {} is out of order", entry.index));
                }
                terms.push(entry.term);
                if entry.kind == EntryKind::Configuration {
                    self.configurations.push((entry.index, entry.data));
                }
            }
        })
        .map_err(|why| match why {
            Unreadable::Damaged(what) => damaged(what.into()),
            Unreadable::Unknown(what) => {
                OpenError::Unknown { file: name.into(), what: what.into() }
            }
        })?;
        if let Some(fault) = fault {
            return Err(damaged(fault));
        }
        if let Some(first) = first {
            let to = at + record.len();
            if self.released && first < self.blocks.first_index() {
                // A new leader's entries replaced older entries, whose segments were later
                // released.
                self.blocks.reset(first.prev());
            }
            self.blocks
                .append(first, &terms, segment, at as u64, to as u64)
                .map_err(|what| damaged(what.into()))?;
        }
        Ok(())
    }
}

pub(super) fn read_whole<F: DiskFile>(file: &F) -> io::Result<Vec<u8>> {
    let length = usize::try_from(file.size()?).map_err(io::Error::other)?;
    read_up_to(file, 0, length)
}

/// Reads the last entries, up to the window's limits on count and bytes.
fn read_tail<D: Disk>(log: &Log<D>, blocks: &Blocks) -> Result<Vec<Entry>, OpenError> {
    let last = blocks.last_index();
    let Some(from) = blocks.tail_from(TAIL_ENTRIES_MAX, TAIL_BYTES_MAX as u64) else {
        return Ok(Vec::new());
    };
    let read = ReadLog { token: 0, from, to: last, bytes_max: usize::MAX };
    let entries = read_entries(&log.shared, log.salt, &read)
        .map_err(OpenError::io("the log"))?
        .map_err(|gone| OpenError::Gap { first: gone.first_index })?;
    if entries.last().map(|entry| entry.index) != Some(last) {
        return Err(OpenError::Contradiction(format!("the log ends before entry {last}")));
    }
    let mut bytes = 0;
    let fitting = entries
        .iter()
        .rev()
        .take_while(|entry| {
            bytes += entry.weight();
            bytes <= TAIL_BYTES_MAX
        })
        .count();
    let skipped = entries.len() - fitting.max(1);
    Ok(entries.into_iter().skip(skipped).collect())
}

/// Resumes an interrupted move of damaged files. Moves all log and snapshot files, because no new
/// files exist yet.
pub fn resume<D: Disk>(disk: &D, identity: Identity) -> Result<Identity, OpenError> {
    let Mark::SettingAside(number) = identity.mark else { return Ok(identity) };
    let into = format!("{ASIDE}{number}");
    move_data_files_aside(disk, &into).map_err(OpenError::io(into))?;
    identity::mark(disk, identity, Mark::Healing)
}

/// Durably moves the log and snapshots into a subdirectory.
pub(super) fn move_data_files_aside<D: Disk>(disk: &D, into: &str) -> io::Result<()> {
    disk.make_dir(into)?;
    disk.sync_dir()?;
    for name in disk.list()? {
        if MOVED_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            disk.rename(&name, &format!("{into}/{name}"))?;
        }
    }
    disk.sync_inner(into)?;
    disk.sync_dir()
}

//! Scans every log segment, and continues past damage to report all faults.

use std::collections::BTreeSet;

use crate::raft::message::HardState;
use crate::storage::disk::Disk;
use crate::storage::doctor::findings::{Finding, Kind};
use crate::storage::format::{Found, Item, Place, Record, Unreadable, items, read_next, search};
use crate::storage::log::segment_name;
use crate::storage::recover;
use crate::types::{Index, Term};

/// Maximum findings. This many findings distinguish widespread corruption from a small fault.
pub const FINDINGS_MAX: usize = 1000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    pub number: u64,
    pub bytes: u64,
    /// The offset at which the segment's last record ends.
    pub used_bytes: u64,
    /// The number of intact records.
    pub records: u64,
    /// The first and the last entry in the segment.
    pub entries: Option<(Mark, Mark)>,
    pub state: SegmentState,
}

/// An entry's position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    pub index: Index,
    pub term: Term,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentState {
    /// Every record is intact.
    Whole,
    /// Every record is intact, and an interrupted write follows the last record. That write was
    /// never acknowledged, and the node truncates it at startup.
    Torn,
    /// Preallocated, without records.
    Spare,
    /// Synced data cannot be read.
    Damaged,
    /// The records cannot be checked without the identity's salt.
    Unchecked,
}

/// The readable part of the log.
#[derive(Debug, Default)]
pub struct LogView {
    /// Ordered by number.
    pub segments: Vec<Segment>,
    /// The last term and vote that can be read.
    pub hard_state: HardState,
    /// The highest commit index that can be read. It is only a hint.
    pub commit_index: Index,
    /// The last index. For an empty log, this is the first index minus one.
    pub last_index: Index,
    pub findings: Vec<Finding>,
}

/// Reads these segments. Without a salt, only the segments' sizes are reported.
pub(in crate::storage) fn read_log<D: Disk>(
    disk: &D,
    salt: Option<u64>,
    numbers: &BTreeSet<u64>,
) -> LogView {
    let mut reading = LogScan::default();
    let mut before: Option<u64> = None;
    for &number in numbers {
        if let Some(before) = before.filter(|before| before + 1 < number) {
            // A gap in the record numbers is expected here.
            reading.is_broken = true;
            for gone in (before + 1..number).take(FINDINGS_MAX) {
                reading.add_finding(Finding::in_file(
                    Kind::Missing,
                    segment_name(gone),
                    "it is missing",
                ));
            }
        }
        before = Some(number);
        reading.scan_segment(disk, salt, number);
    }
    reading.view
}

/// The state of the scan.
#[derive(Default)]
struct LogScan {
    view: LogView,
    /// The number of the last record.
    seq: Option<u64>,
    /// A fault was reported since the last record, so the next record number may skip ahead.
    is_broken: bool,
}

impl LogScan {
    fn add_finding(&mut self, finding: Finding) {
        if self.view.findings.len() < FINDINGS_MAX {
            self.view.findings.push(finding);
        }
    }

    fn scan_segment<D: Disk>(&mut self, disk: &D, salt: Option<u64>, number: u64) {
        let name = segment_name(number);
        let bytes = match read_whole(disk, &name) {
            Ok(bytes) => bytes,
            Err(error) => {
                let what = format!("it cannot be read: {error}");
                self.is_broken = true;
                return self.add_finding(Finding::in_file(Kind::Damage, name, what));
            }
        };
        // A running node has just released the file, and may be reusing it.
        if !disk.list().is_ok_and(|names| names.contains(&name)) {
            self.is_broken = true;
            return;
        }
        let size = bytes.len() as u64;
        let mut segment = Segment {
            number,
            bytes: size,
            used_bytes: 0,
            records: 0,
            entries: None,
            state: SegmentState::Unchecked,
        };
        if let Some(salt) = salt {
            let found = self.view.findings.len();
            let is_torn = self.scan_records(&bytes, Place { salt, segment: number }, &mut segment);
            segment.state = match (found < self.view.findings.len(), is_torn) {
                (true, _) => SegmentState::Damaged,
                (false, true) => SegmentState::Torn,
                (false, false) if segment.records == 0 => SegmentState::Spare,
                (false, false) => SegmentState::Whole,
            };
            self.check_previous_segment_complete(&segment);
        }
        self.view.segments.push(segment);
    }

    /// Reads all records of a segment. Returns whether the segment ends in a torn write.
    fn scan_records(&mut self, bytes: &[u8], place: Place, segment: &mut Segment) -> bool {
        let name = segment_name(segment.number);
        let mut at = 0;
        loop {
            let rest = bytes.get(at..).unwrap_or_default();
            let found = read_next(rest, place, self.seq.filter(|_| at > 0 && !self.is_broken));
            if let Found::Record(record) = found {
                self.scan_record(record, &name, at as u64, segment);
                at += record.len();
                continue;
            }
            segment.used_bytes = at as u64;
            let what = found.what();
            if found == Found::Cut {
                self.add_finding(Finding::at_offset(Kind::Damage, name, at as u64, what.into()));
                self.is_broken = true;
                return false;
            }
            let Some((behind, _)) = search(rest, place, self.seq) else {
                return found.is_torn(at);
            };
            let what = format!("{what}; the next intact record begins at byte {}", at + behind);
            self.add_finding(Finding::at_offset(Kind::Damage, name.clone(), at as u64, what));
            self.is_broken = true;
            at += behind;
        }
    }

    fn scan_record(&mut self, record: Record<'_>, name: &str, at: u64, segment: &mut Segment) {
        if let Some(before) = self.seq
            && record.seq != before + 1
            && !self.is_broken
        {
            let what = format!("record {} follows record {before}", record.seq);
            let former = self.view.segments.last().filter(|_| at == 0);
            let (file, at) = match former {
                Some(former) => (segment_name(former.number), former.used_bytes),
                None => (name.to_owned(), at),
            };
            self.add_finding(Finding::at_offset(Kind::Damage, file, at, what));
        }
        self.is_broken = false;
        self.seq = Some(record.seq);
        segment.records += 1;
        let view = &mut self.view;
        let read = items(record.payload, |item| match item {
            Item::HardState(hard) => view.hard_state = hard,
            Item::Commit(index) => view.commit_index = view.commit_index.max(index),
            Item::Base(index) => view.last_index = index,
            Item::Reset(meta) => view.last_index = meta.index,
            Item::Entry(entry) => {
                let mark = Mark { index: entry.index, term: entry.term };
                let first = segment.entries.map_or(mark, |(first, _)| first);
                segment.entries = Some((first, mark));
                view.last_index = entry.index;
            }
        });
        if let Err(why) = read {
            let kind = match why {
                Unreadable::Damaged(_) => Kind::Damage,
                Unreadable::Unknown(_) => Kind::Version,
            };
            self.add_finding(Finding::at_offset(kind, name.to_owned(), at, why.what().to_owned()));
        }
    }

    /// Rechecks the previous segment, which now has a successor. A starting node makes the same
    /// check.
    fn check_previous_segment_complete(&mut self, segment: &Segment) {
        let Some(former) = self.view.segments.last_mut() else { return };
        if former.number + 1 != segment.number {
            return;
        }
        match former.state {
            SegmentState::Torn if segment.records == 0 && former.records > 0 => return,
            SegmentState::Torn | SegmentState::Spare => {}
            SegmentState::Whole | SegmentState::Damaged | SegmentState::Unchecked => return,
        }
        former.state = SegmentState::Damaged;
        let (file, at) = (segment_name(former.number), former.used_bytes);
        // The gap in the record numbers may already have been reported.
        if self.view.findings.iter().any(|known| known.file == file && known.offset == Some(at)) {
            return;
        }
        let what = format!("a record is missing before {}", segment_name(segment.number));
        self.add_finding(Finding::at_offset(Kind::Damage, file, at, what));
    }
}

/// Reads a whole file into memory. The segment size limits its length.
fn read_whole<D: Disk>(disk: &D, name: &str) -> std::io::Result<Vec<u8>> {
    recover::read_whole(&disk.open(name)?)
}

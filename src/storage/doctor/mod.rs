//! Inspects a data directory without changing it: its contents, its faults, and what to do.
//!
//! A starting node stops at the first fault, whereas this module reports all faults. This module
//! calls the startup code to decide whether a node would start, so its result always matches a real
//! start.

mod findings;
pub mod log_inspection;

use std::collections::BTreeSet;

use crate::collections;
use crate::storage::contradiction;
use crate::storage::disk::{Disk, DiskFile};
pub use crate::storage::doctor::findings::{Finding, Kind};
use crate::storage::doctor::log_inspection::{LogView, SegmentState, read_log};
use crate::storage::error::OpenError;
use crate::storage::identity::{self, Identity};
use crate::storage::log::segment_name;
use crate::storage::recover::{Survey, segment_number};
use crate::storage::snapshot::file::{read_head, scan};
use crate::storage::snapshot::{SnapshotError, index_from_name, snapshot_file_name};
use crate::types::{Index, Term};

/// A snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotView {
    pub name: String,
    pub bytes: u64,
    /// The snapshot's last index. If the header is damaged, the index is taken from the file name.
    pub index: Index,
    /// The term of that entry, if the header can be read.
    pub term: Option<Term>,
    /// The number of records, if the whole file is readable.
    pub records: Option<u64>,
}

/// A file's name and size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Named {
    pub name: String,
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Advice {
    Nothing,
    /// A write was interrupted. The node discards the partial record at startup, and loses no
    /// acknowledged data.
    CutTorn,
    /// A snapshot is damaged, but the node can start without it.
    StartWithout,
    /// This node has lost synced data, and must heal from the other nodes.
    Heal,
    /// Files are missing. Restore the files, or heal from the other nodes.
    RestoreFiles,
    /// The identity file is lost. That file held the salt for the log's checksums.
    RestoreIdentity,
    /// The directory needs another version of raftq.
    OtherVersion,
    /// A leader has contradicted the committed log. Recover from it, or replace the node.
    Recover,
}

/// The result of inspecting a data directory.
#[derive(Debug)]
pub struct Report {
    /// `None` if it cannot be read.
    pub identity: Option<Identity>,
    pub log: LogView,
    /// The first index of the log, or the next index if it is empty. `None` if the log is damaged.
    pub first_index: Option<Index>,
    /// The snapshots, oldest first.
    pub snapshots: Vec<SnapshotView>,
    /// Snapshots that were being received.
    pub transfers: Vec<Named>,
    /// Temporary files and released log segments. The node removes or recreates them at startup.
    pub leftovers: Vec<Named>,
    /// Files that do not belong to raftq.
    pub others: Vec<Named>,
    /// The findings for the log, followed by the findings for the snapshots.
    pub findings: Vec<Finding>,
    /// Whether a node would start on this directory.
    pub starts: bool,
    pub advice: Advice,
}

impl Report {
    /// Returns whether all synced data is intact. A torn tail is not damage.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.findings.is_empty()
    }

    /// Estimates the next snapshot as the newest one plus the log behind it.
    pub(crate) fn estimate_snapshot_bytes(&self) -> u64 {
        let (covered, bytes) = self.snapshots.last().map_or((0, 0), |it| (it.index.0, it.bytes));
        let uncovered = self.log.segments.iter().filter_map(|segment| {
            let (first, last) = segment.entries?;
            let entries = last.index.0.saturating_sub(first.index.0) + 1;
            let behind = last.index.0.saturating_sub(covered).min(entries);
            Some(segment.used_bytes.saturating_mul(behind) / entries)
        });
        bytes + uncovered.sum::<u64>()
    }

    /// Returns each file that has a torn tail, with the offset of that tail.
    pub fn torn(&self) -> impl Iterator<Item = (String, u64)> {
        let torn = |state| state == SegmentState::Torn;
        let segments = self.log.segments.iter().filter(move |segment| torn(segment.state));
        segments.map(|segment| (segment_name(segment.number), segment.used_bytes))
    }
}

/// A directory that does not belong to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Foreign {
    /// The directory is empty, or the first start was interrupted before it wrote an identity.
    Empty,
    /// The directory holds only unrelated files.
    Others,
}

/// The built-in worker's record of its guard process (`worker/orphans.rs`). It holds no queue data.
pub const GUARD: &str = "guard";

/// The files of a node that hold no queue data: the lock, the local socket, and the built-in
/// worker's guard record, process secret, unsent reports and full output.
const AUXILIARY: [&str; 6] = [identity::LOCK, "raftq.sock", GUARD, "process", "worker", "output"];

/// The names in a directory, by kind.
#[derive(Default)]
struct DirListing {
    identity: bool,
    segments: BTreeSet<u64>,
    snapshots: Vec<String>,
    transfers: Vec<String>,
    leftovers: Vec<String>,
    others: Vec<String>,
}

impl DirListing {
    fn classify(names: Vec<String>) -> Self {
        let mut sorted = Self::default();
        for name in names {
            if name == identity::NAME {
                sorted.identity = true;
            } else if AUXILIARY.contains(&name.as_str()) || name == contradiction::MARK {
            } else if name == identity::TEMPORARY_NAME
                || name == "snap.tmp"
                || name.starts_with("log.tmp-")
            {
                sorted.leftovers.push(name);
            } else if name.starts_with("snap.part-") {
                sorted.transfers.push(name);
            } else if name.starts_with("snap-") {
                sorted.snapshots.push(name);
            } else if let Some(number) = segment_number(&name) {
                sorted.segments.insert(number);
            } else {
                sorted.others.push(name);
            }
        }
        sorted
    }

    fn foreign_dir_kind(&self) -> Option<Foreign> {
        let has_own = self.identity || !self.segments.is_empty() || !self.snapshots.is_empty();
        match (has_own, self.others.is_empty()) {
            (true, _) => None,
            (false, true) => Some(Foreign::Empty),
            (false, false) => Some(Foreign::Others),
        }
    }
}

/// Inspects a directory without changing it. An unreadable file is a finding, not an error. Returns
/// [`Foreign`] if the directory does not belong to a node.
pub fn examine<D: Disk>(disk: &D) -> std::io::Result<Result<Report, Foreign>> {
    let names = DirListing::classify(disk.list()?);
    if let Some(foreign) = names.foreign_dir_kind() {
        return Ok(Err(foreign));
    }
    let mut findings = Vec::new();
    let identity = read_identity(disk, names.identity, &mut findings);
    let mut log = read_log(disk, identity.map(|identity| identity.salt), &names.segments);
    findings.append(&mut log.findings);
    let mut report = Report {
        identity,
        log,
        first_index: None,
        snapshots: Vec::new(),
        transfers: pair_with_file_sizes(disk, &names.transfers),
        leftovers: pair_with_file_sizes(disk, &names.leftovers),
        others: pair_with_file_sizes(disk, &names.others),
        findings,
        starts: false,
        advice: Advice::Nothing,
    };
    let mut faults = Vec::new();
    for name in &names.snapshots {
        let (view, fault) = verify_snapshot(disk, name);
        report.snapshots.push(view);
        faults.extend(fault);
    }
    collections::sort_by_key(&mut report.snapshots, |snapshot| snapshot.index);
    if contradiction::is_marked(disk) {
        let what = "a leader has contradicted the committed log";
        report.findings.push(Finding::in_file(Kind::Contradiction, contradiction::MARK, what));
    }
    report.diagnose(disk, faults);
    Ok(Ok(report))
}

impl Report {
    /// Determines whether a node would start, and chooses the advice.
    fn diagnose<D: Disk>(&mut self, disk: &D, mut faults: Vec<Finding>) {
        let log_starts = self.passes_startup_log_scan(disk);
        let snapshot_starts = self.snapshots_allow_startup();
        for fault in &mut faults {
            fault.kind = if snapshot_starts { Kind::Spare } else { Kind::Damage };
        }
        self.findings.append(&mut faults);
        self.starts = log_starts && snapshot_starts && !contradiction::is_marked(disk);
        self.advice = match self.findings.iter().map(|finding| finding.kind).max() {
            None if self.torn().next().is_some() => Advice::CutTorn,
            None => Advice::Nothing,
            Some(Kind::Spare) => Advice::StartWithout,
            Some(Kind::Damage) => Advice::Heal,
            Some(Kind::Missing) => Advice::RestoreFiles,
            Some(Kind::Identity) => Advice::RestoreIdentity,
            Some(Kind::Version) => Advice::OtherVersion,
            Some(Kind::Contradiction) => Advice::Recover,
        };
    }

    /// Reads the log with the startup code, and returns whether that succeeds.
    fn passes_startup_log_scan<D: Disk>(&mut self, disk: &D) -> bool {
        let Some(identity) = self.identity else { return false };
        let survey = match Survey::of(disk, identity.salt) {
            Ok(survey) => survey,
            Err(error) => {
                self.add_startup_error_once(error);
                return false;
            }
        };
        if identity.begun && survey.is_blank() {
            let what = "all of its records are missing, so the term and votes are lost";
            self.findings.push(Finding::in_file(Kind::Missing, "the log", what));
            return false;
        }
        let first = survey.first_index();
        self.first_index = Some(first);
        if let Some(what) = survey.describe_missing_tail(identity) {
            self.findings.push(match survey.find_missing_segment(identity) {
                Some(number) => Finding::in_file(Kind::Missing, segment_name(number), what),
                None => Finding::in_file(Kind::Damage, "the log", what),
            });
            for segment in self.log.segments.iter_mut().filter(|it| it.state == SegmentState::Torn)
            {
                segment.state = SegmentState::Damaged;
            }
            return false;
        }
        let reach = self.snapshots.iter().map(|snapshot| snapshot.index).max();
        if first > reach.unwrap_or_default().next() {
            let what = format!("it begins at {first}, and no snapshot covers the earlier entries");
            self.findings.push(Finding::in_file(Kind::Missing, "the log", what));
            return false;
        }
        true
    }

    /// Returns whether the snapshots allow a node to start. If the log needs a snapshot, an intact
    /// snapshot must cover the earlier entries (see [`crate::storage::snapshot::Snapshots::load`]).
    fn snapshots_allow_startup(&self) -> bool {
        let mut is_fault = false;
        for snapshot in self.snapshots.iter().rev() {
            let reaches = self.first_index.is_none_or(|first| snapshot.index.next() >= first);
            if is_fault && !reaches {
                break;
            }
            if snapshot.records.is_some() {
                return true;
            }
            is_fault = true;
        }
        !is_fault
    }

    /// Adds a startup error, unless it was already found.
    fn add_startup_error_once(&mut self, error: OpenError) {
        let finding = if let OpenError::Damaged { file, offset, what } = error {
            Finding::at_offset(Kind::Damage, file, offset, what)
        } else if let OpenError::Io { path, error } = error {
            Finding::in_file(Kind::Damage, path, format!("it cannot be read: {error}"))
        } else {
            Finding::in_file(Kind::Damage, "the log", error.to_string())
        };
        let is_place = finding.offset.is_some();
        let same = |known: &Finding| {
            !is_place || (known.file == finding.file && known.offset == finding.offset)
        };
        if !self.findings.iter().any(same) {
            self.findings.push(finding);
        }
    }
}

fn read_identity<D: Disk>(disk: &D, exists: bool, findings: &mut Vec<Finding>) -> Option<Identity> {
    let finding = if exists {
        let error = match identity::load(disk) {
            Ok(identity) => return Some(identity),
            Err(error) => error,
        };
        if let OpenError::Identity { file, what } = error {
            Finding::in_file(Kind::Identity, file, what)
        } else if let OpenError::Io { path, error } = error {
            Finding::in_file(Kind::Identity, path, format!("it cannot be read: {error}"))
        } else {
            Finding::in_file(Kind::Version, identity::NAME, error.to_string())
        }
    } else {
        let what = "it is missing, but the directory has other raftq files";
        Finding::in_file(Kind::Identity, identity::NAME, what)
    };
    findings.push(finding);
    None
}

/// Reads and verifies a whole snapshot.
fn verify_snapshot<D: Disk>(disk: &D, name: &str) -> (SnapshotView, Option<Finding>) {
    let mut view = SnapshotView {
        name: name.into(),
        bytes: 0,
        index: index_from_name(name),
        term: None,
        records: None,
    };
    let fault = match fill_snapshot_view(disk, name, &mut view) {
        Ok(()) => return (view, None),
        Err(SnapshotError::Damaged { offset, what, .. }) => {
            Finding::at_offset(Kind::Damage, name.into(), offset, what)
        }
        Err(
            error @ (SnapshotError::OutOfOrder { .. }
            | SnapshotError::NoTransfer
            | SnapshotError::Refused { .. }
            | SnapshotError::Io(_)),
        ) => Finding::in_file(Kind::Damage, name, error.to_string()),
    };
    view.records = None;
    (view, Some(fault))
}

fn fill_snapshot_view<D: Disk>(
    disk: &D,
    name: &str,
    view: &mut SnapshotView,
) -> Result<(), SnapshotError> {
    let file = disk.open(name)?;
    view.bytes = file.size()?;
    let (head, start) = read_head(&file, name)?;
    if snapshot_file_name(&head) != name {
        let what = "its header does not match its file name".into();
        return Err(SnapshotError::Damaged { file: name.into(), offset: 0, what });
    }
    view.index = head.meta.index;
    view.term = Some(head.meta.term);
    let mut records = 0;
    scan(&file, name, start, None, &mut |_record| {
        records += 1;
        Ok(())
    })?;
    view.records = Some(records);
    Ok(())
}

/// Pairs each name with its file's size. The size is 0 if the file cannot be opened.
fn pair_with_file_sizes<D: Disk>(disk: &D, names: &[String]) -> Vec<Named> {
    let size = |name: &str| disk.open(name).and_then(|file| file.size()).unwrap_or_default();
    names.iter().map(|name| Named { name: name.clone(), bytes: size(name) }).collect()
}

//! The `doctor` subcommand: inspects a data directory without changing it, and advises on repairs.

use std::fmt::Write as _;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;

use crate::cli::backup::new_cluster::quote_path;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::output::{Column, Out, Table};
use crate::format::display::{or_nothing, plain};
use crate::format::number::Number;
use crate::replica::capacity::disk::min_free_bytes;
use crate::storage::contradiction;
use crate::storage::disk::read_only::ReadOnly;
use crate::storage::doctor::log_inspection::{Segment, SegmentState};
use crate::storage::doctor::{Advice, Finding, Foreign, Report, SnapshotView, examine};
use crate::storage::error::recovery_advice_without_majority;
use crate::storage::identity::{self, LOCK};
use crate::storage::log::segment_name;
use crate::storage::permissions::is_data_world_readable;
use crate::storage::recover::stray_log_file_warning;
use crate::worker::free_space::FreeSpace;

/// Maximum findings in text output. JSON has all of them.
const SHOWN_MAX: usize = 20;

const AFTER_HELP: &str = "\
This command changes nothing, and does not need a running cluster.

Exit codes: 0 if the directory is healthy, 5 if it is damaged or its disk is too full, 3 if it is \
missing or is not a data directory, 1 if it cannot be read. An incomplete (torn) last write is not \
damage, because it was never acknowledged.";

/// Options of `doctor`.
#[derive(Clone, Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct DoctorArgs {
    /// The data directory of a node. Stop the node first if you can.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
}

pub fn run(args: &DoctorArgs, json: bool, out: &mut Out) -> Outcome {
    let path = args.data.as_path();
    let disk = open_data_dir(path)?;
    // Unreadable files would otherwise be reported as damaged.
    if let Err(error) = std::fs::File::open(path.join(identity::NAME))
        && error.kind() == ErrorKind::PermissionDenied
    {
        let failure = Failure::other(format!("{} cannot be read: {error}", path.display()));
        return Err(failure.hint("Run this command as the node's user or as root."));
    }
    let is_running = disk.is_locked(LOCK);
    let report = examine(&disk)
        .map_err(|error| Failure::other(format!("{} cannot be read: {error}", path.display())))?;
    let report = report.map_err(|foreign| not_a_data_dir_error(path, foreign))?;
    let space = FreeSpace::measure(path).ok();
    let patient = InspectedDirectory { path, is_running, space, report: &report };
    if json {
        out.json(&patient.to_json_shape())?;
    } else {
        patient.write_report(out)?;
    }
    out.flush()?;
    for file in report.others.iter().filter(|file| file.name.starts_with("log-")) {
        narrate(&format!("raftq: warning: {}", plain(&stray_log_file_warning(&file.name))));
    }
    if is_data_world_readable(path) {
        narrate(
            "raftq: warning: other users can read the files in this directory. A node makes them \
             private when it starts",
        );
    }
    Ok(if patient.is_healthy() { Exit::Ok } else { Exit::Unhealthy })
}

fn open_data_dir(path: &Path) -> Result<ReadOnly, Failure> {
    let shown = path.display();
    match std::fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => Ok(ReadOnly::new(path)),
        Ok(_file) => Err(Failure::new(Exit::NotFound, format!("{shown} is not a directory"))),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Err(Failure::new(Exit::NotFound, format!("{shown} does not exist")))
        }
        Err(error) => Err(Failure::other(format!("{shown}: {error}"))),
    }
}

fn not_a_data_dir_error(path: &Path, foreign: Foreign) -> Failure {
    let shown = path.display();
    match foreign {
        Foreign::Empty => Failure::new(
            Exit::NotFound,
            format!("{shown} is not a data directory: it is empty"),
        )
        .hint(
            "A new node can use it. A node that ran here before has lost its data: start it \
                 with --join ADDR --replace.",
        ),
        Foreign::Others => Failure::new(
            Exit::NotFound,
            format!("{shown} is not a data directory: it holds only other files"),
        )
        .hint("Use the directory that is passed to raftq node --data."),
    }
}

struct InspectedDirectory<'a> {
    path: &'a Path,
    /// Whether a node is running in the directory, or `None` if unknown.
    is_running: Option<bool>,
    /// The free space of the directory's file system, if the system reports it.
    space: Option<FreeSpace>,
    report: &'a Report,
}

impl InspectedDirectory<'_> {
    fn is_healthy(&self) -> bool {
        self.report.is_healthy() && self.low_space_advice().is_none()
    }

    /// Returns advice if the node would reject all jobs, because its next snapshot does not fit.
    fn low_space_advice(&self) -> Option<String> {
        let space = self.space?;
        if space.lacks_inodes() {
            let advice = "nothing is broken, but the file system has run out of inodes (see `df -i`). \
                          Delete files on it, but none in this directory.";
            return Some(advice.into());
        }
        let disk = space.bytes?;
        let needed = min_free_bytes(disk.total, self.report.estimate_snapshot_bytes());
        let free = (disk.free < needed).then_some(disk.free)?;
        Some(format!(
            "nothing is broken, but only {} MiB are free, and the next snapshot and the log need \
             about {} MiB. Free or add space, but delete nothing in this directory. The node \
             starts anyway, so that `raftq dead purge` and `raftq queue retain` can remove jobs.",
            free >> 20,
            needed >> 20
        ))
    }

    fn write_report(&self, out: &mut Out) -> Result<(), Failure> {
        self.write_header(out)?;
        self.write_file_table(out)?;
        self.write_findings(out)?;
        out.line("")?;
        out.line(&format!("{}: {}", self.health_label(), self.advice_text()))?;
        if self.is_running == Some(true) {
            out.line(
                "A node is running on this directory, so this report may be out of date. Stop the \
                 node and check again before you act on it.",
            )?;
        }
        Ok(())
    }

    fn write_header(&self, out: &mut Out) -> Result<(), Failure> {
        let report = self.report;
        let mut table = Table::new(&[Column::Left(""), Column::Left("")]);
        let mut row = |key: &str, value: String| table.row(vec![key.into(), value]);
        row("directory", self.path.display().to_string());
        row(
            "identity",
            report.identity.map_or("cannot be read".into(), |identity| {
                let begun = if identity.begun { "log initialized" } else { "never fully started" };
                format!("node {}, directory {}, {begun}", identity.node, identity.dir)
            }),
        );
        row(
            "running",
            match self.is_running {
                Some(true) => "yes, a node holds its lock".into(),
                Some(false) => "no".into(),
                None => "unknown: its lock cannot be read".into(),
            },
        );
        if report.identity.is_some() {
            let hard = report.log.hard_state;
            let vote = hard.vote.map_or("no vote".into(), |id| format!("voted for node {id}"));
            row("log", self.describe_log());
            row("hard state", format!("term {}, {vote}", hard.term));
            row("commit hint", report.log.commit_index.to_string());
        }
        table.write(out, false)
    }

    fn describe_log(&self) -> String {
        let log = &self.report.log;
        let used: u64 = log.segments.iter().map(|segment| segment.used_bytes).sum();
        let entries = match self.report.first_index {
            Some(first) if first > log.last_index => format!("no entry after {}", log.last_index),
            Some(first) => format!("entries {first} to {}", log.last_index),
            None => format!("entries up to {}, as far as they can be read", log.last_index),
        };
        format!("{entries}, {used} bytes of records")
    }

    fn write_file_table(&self, out: &mut Out) -> Result<(), Failure> {
        let mut table = Table::new(&[
            Column::Left("FILE"),
            Column::Right("BYTES"),
            Column::Right("USED"),
            Column::Right("RECORDS"),
            Column::Left("ENTRIES"),
            Column::Left("TERMS"),
            Column::Left("STATE"),
        ]);
        let report = self.report;
        report.log.segments.iter().for_each(|segment| table.row(segment_row(segment)));
        report.snapshots.iter().for_each(|snapshot| table.row(snapshot_row(snapshot)));
        let rest = [
            (&report.transfers, "an incoming snapshot; will be resumed or removed"),
            (
                &report.leftovers,
                "unused (an interrupted write or compacted log); removed at startup",
            ),
            (&report.others, "not a node's file; ignored"),
        ];
        for (files, state) in rest {
            for file in files {
                let mut row = vec![String::new(); 7];
                if let [name, bytes, .., last] = row.as_mut_slice() {
                    (*name, *bytes) = (file.name.clone(), file.bytes.to_string());
                    *last = state.into();
                }
                table.row(row);
            }
        }
        out.line("")?;
        table.write(out, true)
    }

    fn write_findings(&self, out: &mut Out) -> Result<(), Failure> {
        let findings = &self.report.findings;
        if findings.is_empty() {
            return Ok(());
        }
        let mut table =
            Table::new(&[Column::Left("BROKEN"), Column::Right("BYTE"), Column::Left("WHAT")]);
        for finding in findings.iter().take(SHOWN_MAX) {
            table.row(vec![finding.file.clone(), or_nothing(finding.offset), finding.what.clone()]);
        }
        out.line("")?;
        table.write(out, true)?;
        if findings.len() > SHOWN_MAX {
            out.line(&format!("and {} more: --json lists all", findings.len() - SHOWN_MAX))?;
        }
        Ok(())
    }

    fn health_label(&self) -> &'static str {
        match (self.report.is_healthy(), self.is_healthy()) {
            (true, true) => "HEALTHY",
            (true, false) => "FULL",
            (false, _) => "DAMAGED",
        }
    }

    fn advice_text(&self) -> String {
        if let Some(advice) = self.low_space_advice().filter(|_| self.report.is_healthy()) {
            return advice;
        }
        let node = self.report.identity.map_or("N".into(), |identity| identity.node.to_string());
        let heal = format!(
            "keep a copy of the directory, and start the node with `raftq node --id {node} ... \
             --data {} --heal` while a majority of the other nodes is intact. The node copies the \
             data from them, and does not vote until the copy is complete. {}",
            plain(&self.path.display().to_string()),
            plain(&recovery_advice_without_majority(self.path))
        );
        match self.report.advice {
            Advice::Nothing if self.report.identity.is_some_and(|identity| identity.is_retired) => {
                "nothing is broken, but the node was removed or replaced and cannot start again. \
                 You can delete the directory."
                    .into()
            }
            Advice::Nothing => "nothing is broken, and no action is needed.".into(),
            Advice::CutTorn => {
                let mut text = String::from(
                    "no acknowledged data is damaged. The last write was interrupted; at startup \
                     the node truncates the torn end:",
                );
                for (file, at) in self.report.torn() {
                    write!(text, " {file} after byte {at}.").ok();
                }
                text
            }
            Advice::StartWithout => format!(
                "a snapshot is damaged, but the node does not need it: another snapshot and the \
                 log after it are intact. {} Later snapshots will replace it.",
                "Start the node as usual."
            ),
            Advice::Heal => format!(
                "synced data cannot be read, so the node must not vote and refuses a normal start. \
                 To repair it, {heal}."
            ),
            Advice::RestoreFiles => format!(
                "files are missing, so the node refuses a normal start. If they were moved, move \
                 them back; if they were renamed or compressed, undo that. Otherwise, {heal}."
            ),
            Advice::RestoreIdentity => "without its identity file the node knows neither its id \
                nor its votes, cannot verify its log, and refuses to start. Restore this \
                directory's own `identity` file if you have a copy. Otherwise, keep the directory \
                for inspection and let the other nodes continue, since they have a quorum without \
                this node. Then start this node on an empty directory with --join ADDR --replace. \
                Without other nodes, use `raftq backup restore`."
                .into(),
            Advice::Recover => contradiction::explain(&quote_path(self.path)),
            Advice::OtherVersion => {
                "another version of raftq wrote this directory: inspect and run it with that \
                 version."
                    .into()
            }
        }
    }

    fn to_json_shape(&self) -> DoctorShape<'_> {
        let report = self.report;
        let log = &report.log;
        let files = |files: &[crate::storage::doctor::Named]| {
            files
                .iter()
                .map(|file| FileShape { file: file.name.clone(), bytes: Number(file.bytes) })
                .collect()
        };
        DoctorShape {
            data: self.path.display().to_string(),
            healthy: self.is_healthy(),
            free_bytes: self.space.and_then(|space| space.bytes).map(|bytes| Number(bytes.free)),
            starts: report.starts,
            torn: report.torn().next().is_some(),
            running: self.is_running,
            node: report.identity.map(|identity| Number(identity.node.0)),
            dir: report.identity.map(|identity| identity.dir.to_string()),
            begun: report.identity.map(|identity| identity.begun),
            first_index: report.first_index.map(|index| Number(index.0)),
            last_index: Number(log.last_index.0),
            term: Number(log.hard_state.term.0),
            voted_for: log.hard_state.vote.map(|id| Number(id.0)),
            commit_index: Number(log.commit_index.0),
            segments: log.segments.iter().map(SegmentShape::from).collect(),
            snapshots: report.snapshots.iter().map(SnapshotShape::from).collect(),
            transfers: files(&report.transfers),
            leftovers: files(&report.leftovers),
            others: files(&report.others),
            broken: report.findings.iter().map(BrokenShape::from).collect(),
            advice: advice_json_name(report.advice),
            advice_text: self.advice_text(),
        }
    }
}

fn segment_row(segment: &Segment) -> Vec<String> {
    let (entries, terms) = match segment.entries {
        None => (String::new(), String::new()),
        Some((first, last)) => {
            (format!("{}-{}", first.index, last.index), format!("{}-{}", first.term, last.term))
        }
    };
    vec![
        segment_name(segment.number),
        segment.bytes.to_string(),
        segment.used_bytes.to_string(),
        segment.records.to_string(),
        entries,
        terms,
        match segment.state {
            SegmentState::Torn => format!("intact up to a torn end at {}", segment.used_bytes),
            SegmentState::Spare => "no record yet: preallocated".into(),
            SegmentState::Unchecked => "not checked: requires the identity file".into(),
            SegmentState::Whole | SegmentState::Damaged => state_name(segment.state).into(),
        },
    ]
}

fn snapshot_row(snapshot: &SnapshotView) -> Vec<String> {
    vec![
        snapshot.name.clone(),
        snapshot.bytes.to_string(),
        snapshot.bytes.to_string(),
        or_nothing(snapshot.records),
        format!("up to {}", snapshot.index),
        or_nothing(snapshot.term),
        if snapshot.records.is_some() { "whole" } else { "damaged" }.into(),
    ]
}

fn state_name(state: SegmentState) -> &'static str {
    match state {
        SegmentState::Whole => "whole",
        SegmentState::Torn => "torn",
        SegmentState::Spare => "blank",
        SegmentState::Damaged => "damaged",
        SegmentState::Unchecked => "unchecked",
    }
}

fn advice_json_name(advice: Advice) -> &'static str {
    match advice {
        Advice::Nothing => "nothing",
        Advice::CutTorn => "start",
        Advice::StartWithout => "start-without-snapshot",
        Advice::Heal => "heal",
        Advice::RestoreFiles => "restore-files",
        Advice::RestoreIdentity => "restore-identity",
        Advice::OtherVersion => "other-version",
        Advice::Recover => "recover",
    }
}

#[derive(Serialize)]
struct DoctorShape<'a> {
    data: String,
    healthy: bool,
    free_bytes: Option<Number>,
    starts: bool,
    torn: bool,
    running: Option<bool>,
    node: Option<Number>,
    dir: Option<String>,
    begun: Option<bool>,
    first_index: Option<Number>,
    last_index: Number,
    term: Number,
    voted_for: Option<Number>,
    commit_index: Number,
    segments: Vec<SegmentShape>,
    snapshots: Vec<SnapshotShape<'a>>,
    transfers: Vec<FileShape>,
    leftovers: Vec<FileShape>,
    others: Vec<FileShape>,
    broken: Vec<BrokenShape<'a>>,
    advice: &'static str,
    advice_text: String,
}

#[derive(Serialize)]
struct SegmentShape {
    file: String,
    bytes: Number,
    used_bytes: Number,
    records: Number,
    first_index: Option<Number>,
    last_index: Option<Number>,
    first_term: Option<Number>,
    last_term: Option<Number>,
    state: &'static str,
}

impl From<&Segment> for SegmentShape {
    fn from(segment: &Segment) -> Self {
        let (first, last) = segment.entries.unzip();
        Self {
            file: segment_name(segment.number),
            bytes: Number(segment.bytes),
            used_bytes: Number(segment.used_bytes),
            records: Number(segment.records),
            first_index: first.map(|mark| Number(mark.index.0)),
            last_index: last.map(|mark| Number(mark.index.0)),
            first_term: first.map(|mark| Number(mark.term.0)),
            last_term: last.map(|mark| Number(mark.term.0)),
            state: state_name(segment.state),
        }
    }
}

#[derive(Serialize)]
struct SnapshotShape<'a> {
    file: &'a str,
    bytes: Number,
    index: Number,
    term: Option<Number>,
    records: Option<Number>,
    state: &'static str,
}

impl<'a> From<&'a SnapshotView> for SnapshotShape<'a> {
    fn from(snapshot: &'a SnapshotView) -> Self {
        Self {
            file: &snapshot.name,
            bytes: Number(snapshot.bytes),
            index: Number(snapshot.index.0),
            term: snapshot.term.map(|term| Number(term.0)),
            records: snapshot.records.map(Number),
            state: if snapshot.records.is_some() { "whole" } else { "damaged" },
        }
    }
}

#[derive(Serialize)]
struct FileShape {
    file: String,
    bytes: Number,
}

#[derive(Serialize)]
struct BrokenShape<'a> {
    file: &'a str,
    byte: Option<Number>,
    what: &'a str,
}

impl<'a> From<&'a Finding> for BrokenShape<'a> {
    fn from(finding: &'a Finding) -> Self {
        Self { file: &finding.file, byte: finding.offset.map(Number), what: &finding.what }
    }
}

//! A stopping worker saves its reports in the node's directory, so that the next process can send
//! them.
//!
//! A stopping node releases its jobs and reports their results. These requests may never reach a
//! leader. For example, all nodes may stop together, or the process may be killed during shutdown.
//! The next process then sends the reports and deregisters the old incarnation. The interrupted
//! jobs therefore do not lose an attempt.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::jobs::command::StatusUpdate;
use crate::jobs::next_step::AttemptReport;
use crate::msgpack::unpack::{Structs, unpack};
use crate::types::Incarnation;

const NAME: &str = "worker";

/// The temporary name during a write.
const TEMPORARY_NAME: &str = "worker.tmp";

/// The format version. A file with an unknown version is ignored.
const FORMAT: u32 = 1;

/// The checksum is little-endian.
const CRC_BYTES: usize = 4;

/// The reports and leave requests that the leader has not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedReports {
    format: u32,
    /// The incarnation that stopped cleanly and may still be registered. `None` if the incarnation
    /// has deregistered, or if its attempts must count as failures.
    incarnation: Option<Incarnation>,
    /// The previous incarnation. The worker sets this field if it cannot tell which incarnation is
    /// registered.
    #[serde(default)]
    former: Option<Incarnation>,
    reports: Vec<StatusUpdate>,
    /// The reports that need level 8, such as those of interrupted attempts. They have their own
    /// key, so that an earlier release ignores them instead of reporting failures.
    #[serde(default)]
    returns: Vec<AttemptReport>,
}

impl SavedReports {
    /// Returns `None` if there is nothing to save.
    pub(in crate::worker) fn new(
        deregistering: &[Incarnation],
        reports: Vec<StatusUpdate>,
        returns: Vec<AttemptReport>,
    ) -> Option<Self> {
        let mut newest = deregistering.iter().rev().copied();
        let (incarnation, former) = (newest.next(), newest.next());
        let is_empty = incarnation.is_none() && reports.is_empty() && returns.is_empty();
        (!is_empty).then_some(Self { format: FORMAT, incarnation, former, reports, returns })
    }

    pub(super) fn count(&self) -> usize {
        self.reports.len() + self.returns.len()
    }

    pub(super) fn into_reports(self) -> Vec<AttemptReport> {
        self.reports.into_iter().map(Into::into).chain(self.returns).collect()
    }

    /// Returns the incarnations that must send a leave request, oldest first.
    pub(super) fn incarnations_to_deregister(&self) -> Vec<Incarnation> {
        self.former.into_iter().chain(self.incarnation).collect()
    }
}

/// Replaces the file durably. After an error, the old file may remain.
pub(in crate::worker) fn write(dir: &Path, parting: &SavedReports) -> io::Result<()> {
    let body = rmp_serde::to_vec_named(parting).map_err(io::Error::other)?;
    // Reports contain job output, which is private.
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(dir.join(TEMPORARY_NAME))?;
    file.write_all(&crc32fast::hash(&body).to_le_bytes())?;
    file.write_all(&body)?;
    file.sync_all()?;
    fs::rename(dir.join(TEMPORARY_NAME), dir.join(NAME))?;
    File::open(dir)?.sync_all()
}

/// Removes the file. Failure is harmless, because sending the reports again is safe.
pub(in crate::worker) fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

/// Reads the previous process's file. An unreadable file is logged and treated as a crash.
pub(in crate::worker) fn read_or_warn(dir: &Path) -> Option<SavedReports> {
    match read_file(&dir.join(NAME)) {
        Ok(parting) => parting,
        Err(error) => {
            log::warn!(
                "cannot read the worker's saved reports ({error}): unreported jobs will run again"
            );
            None
        }
    }
}

fn read_file(path: &Path) -> io::Result<Option<SavedReports>> {
    // The file is no larger than the reports that the previous process held in memory.
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let damaged = |what: String| io::Error::new(io::ErrorKind::InvalidData, what);
    let (crc, body) =
        bytes.split_first_chunk::<CRC_BYTES>().ok_or_else(|| damaged("truncated file".into()))?;
    if crc32fast::hash(body).to_le_bytes() != *crc {
        return Err(damaged("checksum mismatch".into()));
    }
    let parting: SavedReports =
        unpack(body, Structs::Either).map_err(|error| damaged(error.to_string()))?;
    match parting.format {
        FORMAT => Ok(Some(parting)),
        other => Err(damaged(format!("format version {other}, expected {FORMAT}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::job::Verdict;
    use crate::jobs::next_step::NextStep;
    use crate::jobs::output_layout::Layout;
    use crate::types::{Fence, JobId};

    fn sample_reports() -> SavedReports {
        let verdict = Verdict {
            completed: true,
            exit_code: Some(0),
            output: bytes::Bytes::from_static(b"\xffdone\n"),
            output_cut: false,
            error: None,
            layout: Layout::NONE,
        };
        let update = StatusUpdate { job: JobId([3; 16]), fence: Fence(4097), verdict };
        let stopped = StatusUpdate { verdict: Verdict::failed("stopped".into()), ..update.clone() };
        let returns = vec![AttemptReport::new(stopped, NextStep::Interrupted)];
        SavedReports::new(&[Incarnation(6), Incarnation(7)], vec![update], returns).unwrap()
    }

    fn temp_dir(name: &str) -> std::path::PathBuf {
        let folder = std::env::temp_dir().join(format!("raftq-{name}-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        folder
    }

    #[test]
    fn saved_reports_persist_until_removed() {
        let dir = temp_dir("parting");
        assert_eq!(read_or_warn(&dir), None);
        write(&dir, &sample_reports()).unwrap();
        assert_eq!(read_or_warn(&dir), Some(sample_reports()));
        remove(&dir).unwrap();
        remove(&dir).unwrap();
        assert_eq!(read_or_warn(&dir), None);
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn many_large_saved_reports_round_trip() {
        let (dir, mut saved) = (temp_dir("parting-large"), sample_reports());
        saved.reports[0].verdict.output = vec![b'x'; 1 << 20].into();
        saved.reports = vec![saved.reports[0].clone(); 65];
        write(&dir, &saved).unwrap();
        assert!(read_or_warn(&dir) == Some(saved));
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn corrupt_saved_reports_are_ignored() {
        let dir = temp_dir("parting-damaged");
        write(&dir, &sample_reports()).unwrap();
        let whole = fs::read(dir.join(NAME)).unwrap();
        for place in 0..whole.len() {
            fs::write(dir.join(NAME), &whole[..place]).unwrap();
            assert_eq!(read_or_warn(&dir), None, "cut at {place}");
            let mut changed = whole.clone();
            changed[place] ^= 1;
            fs::write(dir.join(NAME), &changed).unwrap();
            assert_eq!(read_or_warn(&dir), None, "changed at {place}");
        }
        fs::remove_dir_all(dir).unwrap();
    }
}

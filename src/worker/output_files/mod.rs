//! The files that hold the full output of commands, on the host that ran them.
//!
//! An attempt's output is in `JOB.FENCE.log`, and continues in `JOB.FENCE.OFFSET.log` after an
//! eighth of the directory's limit or after a gap. Space is freed by deleting whole files. The
//! guard writes the files, and the worker's main process reads and purges them. The two share no
//! state but the directory.

mod janitor;
mod spans;
#[cfg(test)]
mod tests;
mod writer;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::process::geteuid;
use serde::{Deserialize, Serialize};

pub(crate) use janitor::{Janitor, OutputFiles};
pub(super) use writer::{Budget, Writer};

use crate::collections::{self, CollectExt};
use crate::types::{Fence, JobId};
use crate::wire::output::full::Chunk;
use crate::wire::output::relay::RESPONSE_BYTES_MAX;
use crate::worker::free_space::{FreeSpace, INODES_MIN};

pub(crate) const KEEP_BYTES_MIN: u64 = 1 << 20;

/// A file counts as at least this large, which limits the number of files.
const FILE_BYTES_MIN: u64 = 64 << 10;

/// A job whose files exceed this fraction of the available space loses them before any other job.
const SHARE_DIVISOR: u64 = 4;

/// The files leave this fraction of their disk free, up to the maximum below. That is twice the
/// reserve of a node, which may share the disk with a worker.
const FREE_DIVISOR: u64 = 8;
const FREE_BYTES_MAX: u64 = 2 << 30;

/// They leave this much in addition, because a node that nears its reserve starts to free space.
const MARGIN_BYTES: u64 = 128 << 20;

/// A directory of output files, and its limits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OutputDir {
    path: OsString,
    keep_bytes: u64,
    /// The directory is deleted when the worker stops, because no later worker has the same name.
    is_temporary: bool,
    /// The free space that the node on the same disk needs.
    reserve_bytes: u64,
}

/// One file: a range of an attempt's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Segment {
    fence: Fence,
    job: JobId,
    offset: u64,
}

impl Segment {
    fn file_stem(self) -> String {
        match self.offset {
            0 => format!("{}.{}", self.job, self.fence),
            offset => format!("{}.{}.{offset}", self.job, self.fence),
        }
    }

    /// Returns `None` for any other file, which is never deleted.
    fn parse(name: &str) -> Option<Self> {
        let stem = name.strip_suffix(".log").or_else(|| name.strip_suffix(".spans"))?;
        let mut parts = stem.split('.');
        let (job, fence) = (parts.next()?.parse().ok()?, Fence(parts.next()?.parse().ok()?));
        let offset = parts.next().map_or(Some(0), |offset| offset.parse().ok())?;
        Some(Self { fence, job, offset }).filter(|segment| segment.file_stem() == stem)
    }
}

/// Orders files and their sizes for deletion. `files` has the oldest first.
///
/// What a job has beyond `share` goes first, starting with the job that has printed last, so a
/// noisy job loses its own output. Only then do the oldest files go, so that old output cannot
/// leave a new job without space.
fn sort_for_deletion(files: &[(Segment, u64)], share: u64) -> Vec<(Segment, u64)> {
    let mut jobs: BTreeMap<JobId, (u64, usize)> = BTreeMap::new();
    for (place, (segment, bytes)) in files.iter().enumerate() {
        let (total, newest) = jobs.entry(segment.job).or_default();
        (*total, *newest) = (*total + bytes, place);
    }
    let mut ranked = Vec::with_capacity(files.len());
    for (place, &(segment, bytes)) in files.iter().enumerate() {
        let (left, newest) = jobs.entry(segment.job).or_default();
        ranked.push((Reverse((*left > share).then_some(*newest)), place, segment, bytes));
        *left -= bytes;
    }
    collections::sort_by(&mut ranked, Ord::cmp);
    ranked.into_iter().map(|(.., segment, bytes)| (segment, bytes)).collect()
}

impl OutputDir {
    pub(crate) fn new(path: PathBuf, keep_bytes: u64, is_temporary: bool) -> Self {
        Self { path: path.into(), keep_bytes, is_temporary, reserve_bytes: 0 }
    }

    pub(crate) fn path(&self) -> &Path {
        Path::new(&self.path)
    }

    fn log_path(&self, segment: Segment) -> PathBuf {
        self.path().join(segment.file_stem() + ".log")
    }

    fn spans_path(&self, segment: Segment) -> PathBuf {
        self.path().join(segment.file_stem() + ".spans")
    }

    /// Creates the directory. Its parent may be writable by everybody, so the directory must be
    /// this user's own.
    pub(crate) fn create(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.path())?;
        let (link, dir) = (fs::symlink_metadata(self.path())?, fs::metadata(self.path())?);
        let own = geteuid().as_raw();
        match [own, 0].contains(&link.uid()) && dir.uid() == own && dir.mode() & 0o022 == 0 {
            true => Ok(()),
            false => Err(io::Error::other("the directory must be writable only by this user")),
        }
    }

    pub(super) fn remove_if_temporary(&self) {
        if self.is_temporary {
            self.list_segments().into_iter().for_each(|segment| self.remove(segment));
            let _is_absent = fs::remove_dir(self.path());
        }
    }

    /// Lists the segments in ascending order.
    fn list_segments(&self) -> Vec<Segment> {
        let entries = fs::read_dir(self.path()).into_iter().flatten().flatten();
        let segments = entries.filter_map(|entry| Segment::parse(entry.file_name().to_str()?));
        segments.collect_set().into_iter().collect()
    }

    /// Deletes the spans last, so that a reader never takes stderr for stdout.
    fn remove(&self, segment: Segment) {
        Self::remove_file(&self.log_path(segment));
        Self::remove_file(&self.spans_path(segment));
    }

    /// Deletes a file. Its writer may keep it open for hours, so it is also truncated, unless
    /// somebody has kept it under another name.
    fn remove_file(path: &Path) {
        let file = File::options().write(true).open(path);
        let removed = fs::remove_file(path)
            .and(file)
            .and_then(|file| if file.metadata()?.nlink() == 0 { file.set_len(0) } else { Ok(()) });
        if let Some(error) = removed.err().filter(|error| error.kind() != ErrorKind::NotFound) {
            log::warn!("cannot delete {}: {error}", path.display());
        }
    }

    /// Returns how much the disk lacks if `wanted` more bytes are written.
    fn disk_shortfall_bytes(&self, wanted: u64) -> io::Result<u64> {
        let FreeSpace { bytes, inodes } = FreeSpace::measure(self.path())?;
        let missing_bytes = bytes.map_or(0, |disk| {
            let own = (disk.total / FREE_DIVISOR).min(FREE_BYTES_MAX);
            own.max(self.reserve_bytes)
                .saturating_add(MARGIN_BYTES + wanted)
                .saturating_sub(disk.free)
        });
        // The files must not take the inodes that a node needs.
        let missing_files = inodes.map_or(0, |free| (2 * INODES_MIN).saturating_sub(free));
        Ok(missing_bytes.max(missing_files * FILE_BYTES_MIN))
    }

    /// Deletes files until `wanted` more bytes fit the limit and the disk.
    fn delete_files_to_fit(&self, wanted: u64) -> io::Result<()> {
        let measure = |segment| {
            let file = fs::metadata(self.log_path(segment)).ok()?;
            let spans = fs::metadata(self.spans_path(segment)).map_or(0, |spans| spans.len());
            Some((file.modified().ok()?, segment, (file.len() + spans).max(FILE_BYTES_MIN)))
        };
        let mut files: Vec<_> = self.list_segments().into_iter().filter_map(measure).collect();
        collections::sort_by(&mut files, Ord::cmp);
        let files: Vec<_> = files.into_iter().map(|(_, segment, bytes)| (segment, bytes)).collect();
        let total: u64 = files.iter().map(|(_, bytes)| bytes).sum();
        let surplus = (total + wanted).saturating_sub(self.keep_bytes);
        let mut missing = surplus.max(self.disk_shortfall_bytes(wanted)?);
        for (segment, bytes) in
            sort_for_deletion(&files, total.saturating_sub(missing) / SHARE_DIVISOR)
        {
            if missing == 0 {
                break;
            }
            self.remove(segment);
            missing = missing.saturating_sub(bytes);
        }
        match missing {
            0 => Ok(()),
            _ => Err(io::Error::other("the disk has no space beyond what must stay free")),
        }
    }

    /// Reads the first stored bytes at or after `from`.
    fn read(&self, job: JobId, fence: Fence, from: u64) -> io::Result<Option<Chunk>> {
        if let Some(found) = self.read_segment(Segment { fence, job, offset: 0 }, from)? {
            return Ok(Some(found));
        }
        let mut own = self.list_segments();
        own.retain(|segment| (segment.job, segment.fence) == (job, fence));
        own.into_iter().find_map(|segment| self.read_segment(segment, from).transpose()).transpose()
    }

    fn read_segment(&self, segment: Segment, from: u64) -> io::Result<Option<Chunk>> {
        let file = match File::open(self.log_path(segment)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let from = from.max(segment.offset);
        let left = file.metadata()?.len().saturating_sub(from - segment.offset);
        if left == 0 {
            return Ok(None);
        }
        let mut bytes =
            vec![0; usize::try_from(left).unwrap_or(usize::MAX).min(RESPONSE_BYTES_MAX)];
        let count = file.read_at(&mut bytes, from - segment.offset)?;
        let (layout, count) =
            spans::read_layout(&self.spans_path(segment), from..from + count as u64)?;
        bytes.truncate(count);
        let chunk = Chunk { from, bytes: bytes.into(), layout: Some(layout) };
        // A deleted file may have been truncated and then written again, which leaves zeroes.
        Ok((count > 0 && file.metadata()?.nlink() > 0).then_some(chunk))
    }
}

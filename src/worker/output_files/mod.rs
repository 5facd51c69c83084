//! The files that hold the full output of commands, on the host that ran them.
//!
//! An attempt's output is in `JOB.FENCE.log`, and continues in `JOB.FENCE.OFFSET.log` after a
//! quarter of the directory's limit or after a gap. Space is freed by deleting whole files, oldest
//! first. The guard writes the files, and the worker's main process reads and purges them. The two
//! share no state but the directory.

mod janitor;
#[cfg(test)]
mod tests;
mod writer;

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};

pub(crate) use janitor::{Janitor, OutputFiles};
pub(super) use writer::{Budget, Writer};

use crate::collections;
use crate::types::{Fence, JobId};
use crate::wire::output::relay::ANSWER_BYTES_MAX;
use crate::worker::free_space::{FreeSpace, INODES_MIN};

pub(crate) const KEEP_BYTES_MIN: u64 = 1 << 20;

/// A file counts as at least this large, which limits the number of files.
const FILE_BYTES_MIN: u64 = 64 << 10;

/// The files leave this fraction of their disk free, up to the maximum below. That is twice the
/// reserve of a node, which may share the disk with a worker.
const FREE_PART: u64 = 8;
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
    fn name(self) -> String {
        match self.offset {
            0 => format!("{}.{}.log", self.job, self.fence),
            offset => format!("{}.{}.{offset}.log", self.job, self.fence),
        }
    }

    /// Returns `None` for any other file, which is never deleted.
    fn of(name: &str) -> Option<Self> {
        let mut parts = name.strip_suffix(".log")?.split('.');
        let (job, fence) = (parts.next()?.parse().ok()?, Fence(parts.next()?.parse().ok()?));
        let offset = parts.next().map_or(Some(0), |offset| offset.parse().ok())?;
        Some(Self { fence, job, offset }).filter(|segment| segment.name() == name)
    }
}

impl OutputDir {
    pub(crate) fn new(path: PathBuf, keep_bytes: u64, is_temporary: bool) -> Self {
        Self { path: path.into(), keep_bytes, is_temporary, reserve_bytes: 0 }
    }

    pub(crate) fn path(&self) -> &Path {
        Path::new(&self.path)
    }

    fn file(&self, segment: Segment) -> PathBuf {
        self.path().join(segment.name())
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
            self.list().into_iter().for_each(|segment| self.remove(segment));
            let _is_absent = fs::remove_dir(self.path());
        }
    }

    fn list(&self) -> Vec<Segment> {
        let entries = fs::read_dir(self.path()).into_iter().flatten().flatten();
        entries.filter_map(|entry| Segment::of(entry.file_name().to_str()?)).collect()
    }

    /// Deletes a file. Its writer may keep it open for hours, so it is also truncated, unless
    /// somebody has kept it under another name.
    fn remove(&self, segment: Segment) {
        let path = self.file(segment);
        let file = File::options().write(true).open(&path);
        let removed = fs::remove_file(&path)
            .and(file)
            .and_then(|file| if file.metadata()?.nlink() == 0 { file.set_len(0) } else { Ok(()) });
        if let Some(error) = removed.err().filter(|error| error.kind() != ErrorKind::NotFound) {
            log::warn!("cannot delete {}: {error}", path.display());
        }
    }

    /// Returns how much the disk lacks if `wanted` more bytes are written.
    fn disk_shortage(&self, wanted: u64) -> io::Result<u64> {
        let FreeSpace { bytes, inodes } = FreeSpace::of(self.path())?;
        let missing_bytes = bytes.map_or(0, |disk| {
            let own = (disk.total / FREE_PART).min(FREE_BYTES_MAX);
            own.max(self.reserve_bytes)
                .saturating_add(MARGIN_BYTES + wanted)
                .saturating_sub(disk.free)
        });
        // The files must not take the inodes that a node needs.
        let missing_files = inodes.map_or(0, |free| (2 * INODES_MIN).saturating_sub(free));
        Ok(missing_bytes.max(missing_files * FILE_BYTES_MIN))
    }

    /// Deletes the oldest files until `wanted` more bytes fit the limit and the disk.
    fn make_room(&self, wanted: u64) -> io::Result<()> {
        let measure = |segment| {
            let file = fs::metadata(self.file(segment)).ok()?;
            Some((file.modified().ok()?, segment, file.len().max(FILE_BYTES_MIN)))
        };
        let mut files: Vec<_> = self.list().into_iter().filter_map(measure).collect();
        collections::sort_by(&mut files, Ord::cmp);
        let total: u64 = files.iter().map(|(.., bytes)| bytes).sum();
        let surplus = (total + wanted).saturating_sub(self.keep_bytes);
        let mut missing = surplus.max(self.disk_shortage(wanted)?);
        for (_, segment, bytes) in files {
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

    /// Reads the first stored bytes at or after `from`, and returns them with their offset.
    fn read(&self, job: JobId, fence: Fence, from: u64) -> io::Result<Option<(u64, Bytes)>> {
        if let Some(found) = self.read_segment(Segment { fence, job, offset: 0 }, from)? {
            return Ok(Some(found));
        }
        let mut own = self.list();
        own.retain(|segment| (segment.job, segment.fence) == (job, fence));
        collections::sort_by(&mut own, Ord::cmp);
        own.into_iter().find_map(|segment| self.read_segment(segment, from).transpose()).transpose()
    }

    fn read_segment(&self, segment: Segment, from: u64) -> io::Result<Option<(u64, Bytes)>> {
        let file = match File::open(self.file(segment)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let from = from.max(segment.offset);
        let left = file.metadata()?.len().saturating_sub(from - segment.offset);
        if left == 0 {
            return Ok(None);
        }
        let mut bytes = vec![0; usize::try_from(left).unwrap_or(usize::MAX).min(ANSWER_BYTES_MAX)];
        let count = file.read_at(&mut bytes, from - segment.offset)?;
        bytes.truncate(count);
        // A deleted file may have been truncated and then written again, which leaves zeroes.
        Ok((count > 0 && file.metadata()?.nlink() > 0).then(|| (from, bytes.into())))
    }
}

//! Detects files that are deleted, moved, replaced or truncated while a node runs.
//!
//! Reads, writes and syncs still succeed on an open file that has lost its name, so only a restart
//! would reveal the loss. Such a segment is copied back from its descriptor, which needs no quorum.
//! The identity is rewritten from memory. Any other loss is reported as damage, and a new snapshot
//! repairs it.
//!
//! The checks run on the log thread, so no segment is written or released meanwhile.

use std::fs::{self, File, Metadata, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{AtFlags, CWD, Statx, StatxFlags, statx};

use crate::storage::damage::DataFile;
use crate::storage::disk::read_only::ReadOnly;
use crate::storage::disk::{Alarm, Directory, Disk, DiskFile, remove_if_present};
use crate::storage::error::{OpenError, is_out_of_space, is_unreadable};
use crate::storage::format::HEADER_BYTES;
use crate::storage::identity::{self, Keeper, LOCK};
use crate::storage::log::next_segment::SegmentPreallocator;
use crate::storage::log::{Log, OPEN_MAX, lock, segment_name};
use crate::storage::permissions::restrict_data_directory;
use crate::storage::snapshot::{Snapshots, snapshot_file_name};

/// A periodic check covers the open segments and this many others, because appends wait for it.
const OLD_SEGMENTS_MAX: usize = 256;

/// A restore is retried for an hour if the disk is full or files keep disappearing. Stopping would
/// close the descriptors, which may hold the only copy.
const RETRIES_MAX: u32 = 14_400;
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The log thread's state that a check needs.
pub(super) struct CheckContext<'a, D: Disk> {
    pub(super) log: &'a mut Log<D>,
    pub(super) background: &'a mut SegmentPreallocator<D::File>,
    /// The lock file that was taken at startup.
    pub(super) lock: Option<&'a File>,
    /// Whether to check every segment of a long log.
    pub(super) is_complete: bool,
}

/// Hides the real file system from the log thread, which runs on any [`Disk`].
pub(super) trait FileChecker<D: Disk>: Send {
    /// Returns whether the current segment's name still refers to the file that is being written.
    fn is_attached(&self, log: &Log<D>) -> bool;

    /// Checks the files, and restores or reports them. After an error, the node must stop.
    fn check(&mut self, watched: CheckContext<'_, D>) -> io::Result<()>;
}

pub(super) struct FileWatch {
    disk: Directory,
    keeper: Keeper<Directory>,
    snapshots: Snapshots,
    alarm: Alarm,
    /// Replaces the lock file that was taken at startup.
    new_lock: Option<File>,
    /// The segment at which the next check of old segments starts.
    cursor: u64,
    /// The newest segment that was restored.
    restored: Option<u64>,
}

impl FileChecker<Directory> for FileWatch {
    fn is_attached(&self, log: &Log<Directory>) -> bool {
        self.is_same_file_as_path(&log.file, &segment_name(log.segment())).unwrap_or(false)
    }

    fn check(&mut self, mut watched: CheckContext<'_, Directory>) -> io::Result<()> {
        for retry in 0..RETRIES_MAX {
            match self.check_and_restore_files(&mut watched) {
                // The operator may move the original back, so the copy must not get more records.
                Ok(()) if self.restored == Some(watched.log.segment()) => {
                    watched.log.start_segment(watched.background)?;
                    self.keeper.persist_newest_segment(watched.log.segment())?;
                    watched
                        .background
                        .request_segment(watched.log.segment() + 1, watched.log.parked());
                }
                Ok(()) => {
                    self.alarm.damage().finish_restoring();
                    return Ok(());
                }
                Err(error) if is_transient(&error) => {
                    if is_out_of_space(&error) {
                        self.delete_spare_and_recyclable_files(&mut watched)?;
                    }
                    if (retry + 1).is_power_of_two() {
                        log::error!(
                            "cannot restore the files yet: {error}. Do not stop this node. If the \
                             disk is full, free space outside the data directory"
                        );
                    }
                    std::thread::sleep(RETRY_PAUSE);
                }
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::other("missing files were not restored within an hour; see raftq doctor"))
    }
}

impl FileWatch {
    pub(super) fn new(keeper: Keeper<Directory>, snapshots: Snapshots, alarm: Alarm) -> Self {
        let disk = keeper.disk().clone();
        Self { disk, keeper, snapshots, alarm, new_lock: None, cursor: 0, restored: None }
    }

    /// The identity precedes the segments, so that a start after a crash reports what is missing.
    fn check_and_restore_files(
        &mut self,
        watched: &mut CheckContext<'_, Directory>,
    ) -> io::Result<()> {
        self.recreate_dir_if_deleted()?;
        self.restore_lock_if_lost(watched.lock)?;
        self.restore_identity_if_lost()?;
        self.restore_or_report_lost_segments(watched.log, watched.is_complete)?;
        self.replace_spare_segment_if_lost(watched.log, watched.background)?;
        self.report_lost_snapshots()
    }

    /// Drops the files that hold no data. One segment's space is enough for a restore, because each
    /// copy frees its original.
    fn delete_spare_and_recyclable_files(
        &self,
        watched: &mut CheckContext<'_, Directory>,
    ) -> io::Result<()> {
        while watched.log.remove_recyclable_file()? {}
        if watched.background.poll_spare().is_some() {
            remove_if_present(&self.disk, &segment_name(watched.log.segment() + 1))?;
            watched.background.discard_spare();
        }
        Ok(())
    }

    /// Recreates a deleted directory. A moved directory still has all data, and a second copy would
    /// give two directories the same identity.
    fn recreate_dir_if_deleted(&self) -> io::Result<()> {
        let (path, handle) = (self.disk.path(), self.disk.dir_handle()?);
        if self.is_same_file_as_path(&handle, "")? {
            return Ok(());
        }
        let shown = path.display();
        if handle.metadata()?.nlink() > 0 {
            return Err(io::Error::other(format!(
                "the data directory {shown} was moved or unmounted. Move it back or correct --data \
                 before you start the node again"
            )));
        }
        let lost = |why: &str| {
            io::Error::other(format!(
                "the data directory {shown} was deleted, and {why}. Replace this node (--join ADDR \
                 --replace), or use `raftq backup restore`"
            ))
        };
        if identity::load(&ReadOnly::new(path)).is_ok_and(|it| it.dir != self.keeper.now().dir) {
            return Err(lost("another node's directory is in its place"));
        }
        if metadata_if_exists(identity::parent_of(path))?.is_none() {
            return Err(lost("so was its parent"));
        }
        self.run_logged_restore("the data directory", || {
            self.disk.recreate()?;
            restrict_data_directory(path);
            identity::sync_parent(identity::parent_of(path))
        })
    }

    fn restore_lock_if_lost(&mut self, first_lock: Option<&File>) -> io::Result<()> {
        let Some(held) = self.new_lock.as_ref().or(first_lock) else { return Ok(()) };
        if self.is_same_file_as_path(held, LOCK)? {
            return Ok(());
        }
        // The first file may have been moved back, and this process still holds its lock.
        if first_lock.map_or(Ok(false), |first| self.is_same_file_as_path(first, LOCK))? {
            self.new_lock = None;
            return Ok(());
        }
        self.new_lock = Some(self.run_logged_restore(LOCK, || {
            let file = self.disk.create(LOCK)?;
            match file.try_lock() {
                Ok(()) => Ok(file),
                Err(TryLockError::WouldBlock) => {
                    Err(io::Error::other(OpenError::InUse(self.disk.path().into())))
                }
                Err(TryLockError::Error(error)) => Err(error),
            }
        })?);
        Ok(())
    }

    fn restore_identity_if_lost(&self) -> io::Result<()> {
        // This read must not use up the reserved descriptors, or wait for a free one.
        let is_intact = match self.keeper.is_stored_on(&ReadOnly::new(self.disk.path())) {
            Err(OpenError::Io { error, .. }) => {
                error.kind() != ErrorKind::NotFound && !is_unreadable(&error)
            }
            stored => stored.unwrap_or(false),
        };
        if is_intact {
            Ok(())
        } else {
            self.run_logged_restore(identity::NAME, || self.keeper.rewrite_file())
        }
    }

    fn restore_or_report_lost_segments(
        &mut self,
        log: &mut Log<Directory>,
        is_complete: bool,
    ) -> io::Result<()> {
        let (from, count) =
            if is_complete { (0, usize::MAX) } else { (self.cursor, OLD_SEGMENTS_MAX) };
        let catalogue = lock(&log.shared);
        let newest = catalogue.segments.iter().rev().take(OPEN_MAX);
        let open = newest.filter(|(_, (file, _))| file.is_some());
        let old = catalogue.segments.range(from..).filter(|(_, (file, _))| file.is_none());
        let old: Vec<_> = old.take(count).collect();
        self.cursor = old.get(count - 1).map_or(0, |(number, _)| **number + 1);
        let segments: Vec<_> = open.chain(old).map(|(number, it)| (*number, it.clone())).collect();
        drop(catalogue);
        for (number, (file, bytes)) in segments {
            self.restore_or_report_lost_segment(log, number, file, bytes)?;
        }
        if !log.is_last_record_on_disk() {
            let what = format!("{} has lost its last record", segment_name(log.segment()));
            self.alarm.report_for_repair_or_raise_alarm(DataFile::Segment(log.segment()), what);
        }
        Ok(())
    }

    /// Consumes `file`, so that a deleted segment frees its space before the next one is copied.
    fn restore_or_report_lost_segment(
        &mut self,
        log: &mut Log<Directory>,
        number: u64,
        file: Option<Arc<File>>,
        bytes: u64,
    ) -> io::Result<()> {
        let name = segment_name(number);
        if let Some(file) = file
            && !self.is_same_file_as_path(&file, &name)?
        {
            self.run_logged_restore(&name, || log.restore_segment(number, &file))?;
            self.restored = self.restored.max(Some(number));
        }
        if let Some(what) = self.describe_if_missing_or_truncated(&name, bytes)? {
            self.alarm.report_for_repair_or_raise_alarm(DataFile::Segment(number), what);
        }
        Ok(())
    }

    /// The next segment has no data yet. The log can extend a short one, but a starting node
    /// rejects a segment without a header.
    fn replace_spare_segment_if_lost(
        &self,
        log: &Log<Directory>,
        background: &mut SegmentPreallocator<File>,
    ) -> io::Result<()> {
        let (number, name) = (log.segment() + 1, segment_name(log.segment() + 1));
        let Some(spare) = background.poll_spare() else { return Ok(()) };
        if self.is_same_file_as_path(spare, &name)? && spare.size()? >= HEADER_BYTES as u64 {
            return Ok(());
        }
        self.run_logged_restore(&name, || {
            remove_if_present(&self.disk, &name)?;
            background.discard_spare();
            background.request_segment(number, &mut Vec::new());
            Ok(())
        })
    }

    fn report_lost_snapshots(&self) -> io::Result<()> {
        for file in self.snapshots.all_files() {
            let name = snapshot_file_name(&file);
            // Another thread may have removed an obsolete snapshot meanwhile.
            if let Some(what) = self.describe_if_missing_or_truncated(&name, file.bytes)?
                && self.snapshots.all_files().contains(&file)
            {
                self.alarm.report_for_repair_or_raise_alarm(DataFile::Snapshot(name), what);
            }
        }
        Ok(())
    }

    /// Runs `work`, and reports it in the log and the metrics.
    fn run_logged_restore<T>(
        &self,
        name: &str,
        work: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        if self.alarm.damage().try_start_restoring() {
            log::error!(
                "stored data is damaged and will be repaired: {name} was deleted, moved or \
                 changed. The files in {} hold the jobs: do not remove them",
                self.disk.path().display()
            );
        }
        let value = work()?;
        self.alarm.damage().record_restored_file();
        log::warn!(
            "{name} is repaired; if the directory was copied, never start a node from the copy"
        );
        Ok(value)
    }

    fn is_same_file_as_path(&self, file: &File, name: &str) -> io::Result<bool> {
        let path = self.disk.path().join(name);
        // Ask only for the inode. Since Linux 6.13, reading a file's timestamps makes the next
        // write update them, which can slow down its sync.
        let id = |it: Statx| (it.stx_dev_major, it.stx_dev_minor, it.stx_ino);
        if let Ok(open) = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::INO)
            && let Ok(found) = statx(CWD, &path, AtFlags::empty(), StatxFlags::INO)
        {
            return Ok(id(open) == id(found));
        }
        // The name is missing, or a seccomp filter denies `statx`.
        let (open, found) = (file.metadata()?, metadata_if_exists(&path)?);
        Ok(found.is_some_and(|found| (found.dev(), found.ino()) == (open.dev(), open.ino())))
    }

    /// Describes the loss if a file is missing or shorter than `bytes`.
    fn describe_if_missing_or_truncated(
        &self,
        name: &str,
        bytes: u64,
    ) -> io::Result<Option<String>> {
        Ok(match metadata_if_exists(&self.disk.path().join(name))? {
            None => Some(format!("{name} was deleted or moved")),
            Some(found) => (found.len() < bytes).then(|| format!("{name} was truncated")),
        })
    }
}

fn metadata_if_exists(path: &Path) -> io::Result<Option<Metadata>> {
    match fs::metadata(path) {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::other(format!("{}: {error}", path.display()))),
    }
}

/// A retry writes a new file, so it does not rely on a sync that has failed.
fn is_transient(error: &io::Error) -> bool {
    error.kind() == ErrorKind::NotFound || is_out_of_space(error)
}

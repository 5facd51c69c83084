//! Saves a backup to a temporary file, which is then synced, verified and renamed.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, OFlags, fadvise};

use crate::storage::backup::{self, BackupError, Verified};
use crate::storage::snapshot::file::SYNC_BYTES;

/// The suffix of a backup file that has not been verified yet.
pub const PARTIAL: &str = ".partial";

/// A file that only its owner can read. Dropping this value before [`BackupFile::finish`] removes
/// the file.
#[derive(Debug)]
pub struct BackupFile {
    file: File,
    path: PathBuf,
    partial: PathBuf,
    unsynced_bytes: u64,
    is_named: bool,
}

impl BackupFile {
    /// Creates a file that will replace `path`. Fails if `path` is not a regular file, or if
    /// another process is writing to that path.
    pub fn create(path: &Path) -> io::Result<Self> {
        if fs::symlink_metadata(path).is_ok_and(|found| !found.is_file()) {
            return Err(io::Error::other("it is not a regular file: use a file, or - for stdout"));
        }
        let mut partial = path.as_os_str().to_owned();
        partial.push(PARTIAL);
        let partial = PathBuf::from(partial);
        let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
        if let Ok(leftover) = OpenOptions::new().write(true).custom_flags(flags).open(&partial) {
            lock_if_supported(&leftover)?;
            fs::remove_file(&partial)?;
        }
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&partial)?;
        lock_if_supported(&file)?;
        Ok(Self { file, path: path.to_owned(), partial, unsynced_bytes: 0, is_named: false })
    }

    /// Verifies the file from disk, and renames it durably. An existing file is replaced only by a
    /// complete backup.
    pub fn finish(mut self) -> Result<Verified, BackupError> {
        self.file.sync_all().map_err(BackupError::Write)?;
        if let Err(error) = fadvise(&self.file, 0, None, Advice::DontNeed) {
            log::debug!("cannot bypass the page cache to verify the backup: {error}");
        }
        self.file.rewind().map_err(BackupError::Read)?;
        let verified = backup::copy(&mut self.file, &mut io::sink())?;
        fs::rename(&self.partial, &self.path).map_err(BackupError::Write)?;
        self.is_named = true;
        File::open(parent_of(&self.path))
            .and_then(|dir| dir.sync_all())
            .map_err(BackupError::Write)?;
        Ok(verified)
    }
}

impl Write for BackupFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.file.write(bytes)?;
        self.unsynced_bytes += count as u64;
        // Sync in steps. One large sync would delay a node's log writes on the same disk.
        if self.unsynced_bytes >= SYNC_BYTES {
            self.unsynced_bytes = 0;
            self.file.sync_data()?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for BackupFile {
    fn drop(&mut self) {
        if !self.is_named
            && let Err(error) = fs::remove_file(&self.partial)
        {
            log::warn!("cannot remove {}: {error}", self.partial.display());
        }
    }
}

#[must_use]
pub fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Locks out a second writer. Succeeds on file systems without locks, such as some network file
/// systems.
fn lock_if_supported(file: &File) -> io::Result<()> {
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => {
            Err(io::Error::other("another process is saving a backup under this name"))
        }
        Ok(()) | Err(TryLockError::Error(_)) => Ok(()),
    }
}

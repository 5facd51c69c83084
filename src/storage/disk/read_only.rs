//! Read-only access to a real directory.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use crate::storage::disk::{Directory, Disk};

/// Every mutating call fails.
#[derive(Clone, Debug)]
pub struct ReadOnly(PathBuf);

impl ReadOnly {
    /// The directory must exist.
    #[must_use]
    pub fn new(path: &Path) -> Self {
        Self(path.to_path_buf())
    }

    /// Returns whether another process, such as a running node, holds this lock. `None` if unknown.
    ///
    /// This briefly takes a shared lock. A node that starts during this check reports that its
    /// directory is in use. The node can simply be started again.
    #[must_use]
    pub fn is_locked(&self, name: &str) -> Option<bool> {
        let file = match File::open(self.0.join(name)) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Some(false),
            Err(_unreadable) => return None,
        };
        match file.try_lock_shared() {
            Ok(()) => Some(false),
            Err(TryLockError::WouldBlock) => Some(true),
            Err(TryLockError::Error(_)) => None,
        }
    }
}

fn read_only_error<T>() -> io::Result<T> {
    Err(io::Error::from(io::ErrorKind::ReadOnlyFilesystem))
}

impl Disk for ReadOnly {
    type File = File;

    fn create(&self, _name: &str) -> io::Result<File> {
        read_only_error()
    }

    fn open(&self, name: &str) -> io::Result<File> {
        File::open(self.0.join(name))
    }

    fn rename(&self, _from: &str, _to: &str) -> io::Result<()> {
        read_only_error()
    }

    fn remove(&self, _name: &str) -> io::Result<()> {
        read_only_error()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Directory::new(&self.0).list()
    }

    fn make_dir(&self, _name: &str) -> io::Result<()> {
        read_only_error()
    }

    fn sync_inner(&self, _name: &str) -> io::Result<()> {
        read_only_error()
    }

    fn sync_dir(&self) -> io::Result<()> {
        read_only_error()
    }
}

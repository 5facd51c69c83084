//! Measures a file system for everything that writes to one: the log, backups and output files.

use std::io;
use std::path::Path;

/// With fewer free inodes, a node cannot count on creating its next segments and snapshot.
pub(crate) const INODES_MIN: u64 = 16;

/// What a process without privileges may still write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FreeSpace {
    /// `None` if the file system reports no size, as some network file systems and an unlimited
    /// tmpfs do.
    pub(crate) bytes: Option<ByteCounts>,
    /// `None` if the file system has no fixed number of inodes, as with Btrfs.
    pub(crate) inodes: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ByteCounts {
    pub(crate) total: u64,
    pub(crate) free: u64,
}

impl FreeSpace {
    /// Measures the file system that holds `path` (`statvfs(3)`).
    pub(crate) fn measure(path: &Path) -> io::Result<Self> {
        let found = rustix::fs::statvfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        let counts = ByteCounts { total: bytes(found.f_blocks), free: bytes(found.f_bavail) };
        Ok(Self {
            bytes: (counts.total > 0).then_some(counts),
            inodes: (found.f_files > 0).then_some(found.f_favail),
        })
    }

    pub(crate) fn lacks_inodes(&self) -> bool {
        self.inodes.is_some_and(|free| free < INODES_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_system_without_statistics_is_not_full() {
        let space = FreeSpace::measure(Path::new("/proc")).unwrap();
        assert_eq!(space, FreeSpace { bytes: None, inodes: None });
        assert!(!space.lacks_inodes());
    }

    #[test]
    fn low_inode_count_is_detected() {
        let lacks = |free| FreeSpace { bytes: None, inodes: Some(free) }.lacks_inodes();
        assert_eq!([0, INODES_MIN - 1, INODES_MIN].map(lacks), [true, true, false]);
    }
}

//! The errors of opening a data directory, with advice for the operator.

use std::io;
use std::path::{Path, PathBuf};

use crate::types::{Index, Level, NodeId};

/// Why a data directory could not be opened. The directory is unchanged, except that `--heal` may
/// already have set damaged files aside.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("{0} does not exist; create it first (mkdir -p), or choose another --data directory")]
    NoParent(PathBuf),
    #[error(
        "{0} is not empty and is not a raftq data directory (it has no identity file); use an \
         empty directory. If a node ran there, see `raftq doctor --data {0}`. If `raftq recover` \
         or `raftq backup restore` was interrupted there, run that command again"
    )]
    Foreign(PathBuf),
    #[error("{dir} belongs to node {owner}, not to node {node}; each node needs its own directory")]
    OtherNode { dir: PathBuf, owner: NodeId, node: NodeId },
    #[error("{0} is in use: another process holds its lock; stop that process first")]
    InUse(PathBuf),
    /// Synced data cannot be read back.
    #[error(
        "{file} is damaged at byte {offset}: {what}. Synced data was lost (this is not a torn \
         write), so this node must not vote. Nothing was changed"
    )]
    Damaged {
        file: String,
        /// The start of the first bad record.
        offset: u64,
        what: String,
    },
    #[error(
        "{file} is damaged: {what}. Without that file, this node has no identity and must not \
         vote. Nothing was changed"
    )]
    Identity { file: String, what: String },
    /// A node has used this directory, but all of its log records are missing.
    #[error(
        "the log is gone, so this node has lost its term and votes and must not vote. Nothing was \
         changed. If the files (log-*) were moved, move them back"
    )]
    NoLog,
    #[error("the data directory is inconsistent: {0}. Nothing was changed")]
    Contradiction(String),
    /// The directory is at a level that this version does not support.
    #[error("the data directory was {}. Nothing was changed", .0.too_new())]
    Newer(Level),
    /// The data has a valid checksum but an unknown kind, so a newer version wrote it.
    #[error(
        "{file} was written by a newer raftq: {what}. This version supports up to level {}: \
         start the node with the newer version. Nothing was changed",
        Level::NEWEST
    )]
    Unknown { file: String, what: String },
    #[error(
        "the data directory has format {0}, which this version of raftq does not read; start the \
         node with the version that wrote it. Nothing was changed"
    )]
    Version(u32),
    /// Some entries are in neither the log nor a snapshot.
    #[error(
        "the log begins at {first} and no intact snapshot covers the earlier entries. \
         Nothing was changed"
    )]
    Gap { first: Index },
    #[error("{path}: {error}")]
    Io { path: String, error: io::Error },
}

impl OpenError {
    /// Returns whether synced data was lost. The node could then heal from its peers.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Damaged { .. } | Self::NoLog | Self::Contradiction(_) | Self::Gap { .. } => true,
            Self::NoParent(_)
            | Self::Foreign(_)
            | Self::OtherNode { .. }
            | Self::InUse(_)
            | Self::Identity { .. }
            | Self::Newer(_)
            | Self::Unknown { .. }
            | Self::Version(_)
            | Self::Io { .. } => false,
        }
    }

    /// Returns whether another version of raftq is needed. A restart would then not help.
    #[must_use]
    pub fn needs_other_program(&self) -> bool {
        matches!(self, Self::Newer(_) | Self::Unknown { .. } | Self::Version(_))
    }

    /// Returns whether the files are damaged or unreadable. `--heal` sets such files aside.
    #[must_use]
    pub fn can_heal(&self) -> bool {
        let unreadable = matches!(self, Self::Io { error, .. } if is_unreadable(error));
        unreadable || self.is_damage()
    }

    /// Returns advice if the error is caused by damage. `data` is the path that the user gave.
    #[must_use]
    pub fn advice(&self, data: &Path) -> Option<String> {
        if let Self::Identity { .. } = self {
            return Some(format!(
                "This node cannot be healed, because the other nodes recognize it by the id in \
                 that file. Run `raftq doctor --data {}` for details. Keep the directory, and \
                 leave the other nodes running: they have a quorum without this node. Then start \
                 this node on an empty directory, using --join ADDR --replace. Without other \
                 nodes, use `raftq backup restore`",
                data.display()
            ));
        }
        self.can_heal().then(|| advice(data))
    }

    pub fn io(path: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |error| Self::Io { path, error }
    }
}

/// Returns whether the disk cannot read back written data. The error is then `EIO` or a checksum
/// error (`EBADMSG` or `EUCLEAN` on ext4, XFS and Btrfs).
#[must_use]
pub fn is_unreadable(error: &io::Error) -> bool {
    const EIO: i32 = 5;
    const EBADMSG: i32 = 74;
    const EUCLEAN: i32 = 117;
    matches!(error.raw_os_error(), Some(EIO | EBADMSG | EUCLEAN))
}

#[must_use]
pub fn advice(data: &Path) -> String {
    format!(
        "Run `raftq doctor --data {}` for details. The other nodes continue without this node \
         as long as they are a majority. To heal this node from them, start it once with --heal \
         (raftq node ... --heal). The damaged files are set aside, and nothing is deleted. {}",
        data.display(),
        recovery_advice_without_majority(data)
    )
}

/// Returns advice for a damaged node that cannot heal from other nodes.
pub(crate) fn recovery_advice_without_majority(data: &Path) -> String {
    format!(
        "Without an intact majority, put the files back or use `raftq backup restore`. To give up \
         the end of the log instead, move away all log-* files from the first damaged or missing \
         one on, and run `raftq recover {}`",
        data.display()
    )
}

pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

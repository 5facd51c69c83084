//! Errors of snapshot files.

use std::io;

use crate::phrases::SNAPSHOT_IO_FAILED;
use crate::storage::error::is_out_of_space;

/// Why a snapshot cannot be read or received. Complete files are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("{file} is damaged at byte {offset}: {what}")]
    Damaged { file: String, offset: u64, what: String },
    #[error("received bytes at offset {got}, but expected offset {wanted}")]
    OutOfOrder { wanted: u64, got: u64 },
    #[error("no such transfer is in progress")]
    NoTransfer,
    /// The caller rejected a record.
    #[error("a record of {file} was rejected: {what}")]
    Refused { file: String, what: String },
    #[error("{SNAPSHOT_IO_FAILED}{0}")]
    Io(#[from] io::Error),
}

/// The source of a snapshot could not be read. The file being written is not at fault.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct WriteAbandoned(pub(super) String);

impl SnapshotError {
    /// Returns whether another process has removed the file or its directory.
    pub(in crate::storage) fn is_missing(&self) -> bool {
        matches!(self, Self::Io(error) if error.kind() == io::ErrorKind::NotFound)
    }

    pub(crate) fn is_out_of_space(&self) -> bool {
        matches!(self, Self::Io(error) if is_out_of_space(error))
    }

    /// Returns whether a snapshot was not written because its source could not be read.
    pub(in crate::storage) fn is_write_abandoned(&self) -> bool {
        matches!(self, Self::Io(error) if error.get_ref().is_some_and(|it| it.is::<WriteAbandoned>()))
    }
}

//! The network layer's access to the snapshot files of its node.

use std::io;

use crate::net::metrics::storage_status::StorageStatus;
use crate::queue::machine::Machine;
use crate::raft::message::SnapshotMeta;

/// One snapshot file that can be sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    pub meta: SnapshotMeta,
    /// An interrupted transfer is resumed only for the same id.
    pub id: [u8; 16],
    pub bytes: u64,
}

/// This node's snapshot files. Calls may block, so make them on a blocking thread.
pub trait SnapshotFiles: Send + Sync + 'static {
    /// Returns the newest complete snapshot file.
    fn newest(&self) -> Option<SnapshotFile>;

    /// Reads at most `max` bytes at `offset`. Returns `None` if the file is gone.
    fn read_chunk(&self, id: [u8; 16], offset: u64, max: usize) -> io::Result<Option<Vec<u8>>>;

    /// Starts or resumes receiving a file, and returns the offset of the first missing byte.
    fn begin(&self, file: &SnapshotFile) -> Result<u64, String>;

    /// Writes bytes at `offset` and returns the next offset.
    fn write_chunk(&self, id: [u8; 16], offset: u64, data: &[u8]) -> Result<u64, String>;

    /// Verifies, syncs and decodes a received file.
    fn finish(&self, id: [u8; 16]) -> Result<(SnapshotMeta, Box<Machine>), String>;

    /// Checks a file before it is sent. A recently checked file is not checked again.
    /// [`Self::newest`] skips a file that has failed the check.
    fn verify(&self, _id: [u8; 16]) -> Result<(), String> {
        Ok(())
    }

    /// Forces the next [`Self::verify`] to check the file again. Called after a failed transfer.
    fn distrust(&self, _id: [u8; 16]) {}

    /// Returns the state of the stored data, if it is tracked. This call never blocks.
    fn status(&self) -> Option<&StorageStatus> {
        None
    }
}

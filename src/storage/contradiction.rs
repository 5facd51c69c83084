//! Marks a directory whose committed log a leader has contradicted.
//!
//! The mark keeps the node from starting again. Otherwise a service manager would restart it until
//! the leader has compacted the evidence, and a snapshot would replace the last copy of its jobs.

use std::io;

use crate::storage::disk::{Disk, DiskFile};

/// The name of an empty file. A recovery moves it aside with the log.
pub(super) const MARK: &str = "contradicted";

pub(crate) fn mark<D: Disk>(disk: &D) -> io::Result<()> {
    disk.create(MARK)?.sync()?;
    disk.sync_dir()
}

pub(crate) fn is_marked<D: Disk>(disk: &D) -> bool {
    disk.open(MARK).is_ok()
}

/// Explains the mark. `data` is the directory's path, quoted for a shell.
pub(crate) fn explain(data: &str) -> String {
    format!(
        "this node's committed state contradicts its cluster's. Either a majority has lost data, \
         as by starting from old copies of their directories, or raftq has a bug. This directory \
         may hold the last copy of acknowledged jobs, and is kept.\n  \
         to continue from it, without the cluster's later jobs: stop all nodes, and run  \
         raftq recover {data}\n  \
         to give up this copy: move it aside, and start this node with  --join ADDR --replace"
    )
}

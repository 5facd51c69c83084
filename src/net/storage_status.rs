//! What a node reports about its stored data, in the status and the metrics.

use crate::net::metrics::{Number, Page};

/// The state of a node's stored data.
#[derive(Debug, Default)]
pub struct StorageStatus {
    /// The index of the newest snapshot, whether or not it was written to a file.
    pub(crate) memory_snapshot_index: Number,
}

impl StorageStatus {
    pub(super) fn render(&self, page: &mut Page) {
        page.value(
            "memory_snapshot_index",
            "Index of the newest snapshot in memory; its file may be delayed.",
            self.memory_snapshot_index.value(),
        );
    }
}

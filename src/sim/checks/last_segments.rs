//! Checks that a catch-up never takes a follower's last segment.

use std::collections::{BTreeMap, BTreeSet};

use crate::raft::effects::Persist;
use crate::sim::settings::SCALED_SEGMENT_BYTES;
use crate::sim::violation::Violation;
use crate::types::{Index, NodeId};

/// A batch belongs to a catch-up if more than this many committed bytes follow it. A follower that
/// lacks less is up to date.
const BEHIND_BYTES_MIN: u64 = SCALED_SEGMENT_BYTES * 5 / 8;

/// A snapshot up to this size may use the last segment.
const SMALL_SNAPSHOT_BYTES: u64 = SCALED_SEGMENT_BYTES / 16;

#[derive(Debug, Default)]
pub(in crate::sim) struct LastSegments {
    /// The size of the entry that any node last wrote at each index.
    entry_bytes: BTreeMap<Index, u64>,
    /// The nodes whose latest batch belongs to a catch-up.
    catching_up: BTreeSet<NodeId>,
}

impl LastSegments {
    pub(in crate::sim) fn record_batch(&mut self, id: NodeId, batch: &Persist, committed: Index) {
        self.entry_bytes.extend(batch.entries.iter().map(|it| (it.index, it.weight() as u64)));
        let first = batch.entries.first().map(|it| it.index).filter(|it| *it <= committed);
        let behind = first.into_iter().flat_map(|first| self.entry_bytes.range(first..=committed));
        match behind.map(|(_, bytes)| bytes).sum::<u64>() > BEHIND_BYTES_MIN {
            true => self.catching_up.insert(id),
            false => self.catching_up.remove(&id),
        };
    }

    /// Checks the write of a node's latest batch, given the free space before and after it.
    pub(in crate::sim) fn check_write(
        &self,
        id: NodeId,
        (before, after): (u64, u64),
        lacked_space: bool,
    ) -> Result<(), Violation> {
        let is_taken = lacked_space || after < before.min(SCALED_SEGMENT_BYTES);
        if is_taken && self.catching_up.contains(&id) {
            return Err(format!(
                "a replay left node {id} with {after} free bytes; expected it to keep its last \
                 segment"
            ));
        }
        Ok(())
    }

    /// Checks the free space when a node has received the last chunk of a snapshot.
    pub(in crate::sim) fn check_snapshot(
        id: NodeId,
        bytes: u64,
        free: u64,
    ) -> Result<(), Violation> {
        if bytes > SMALL_SNAPSHOT_BYTES && free < SCALED_SEGMENT_BYTES - SMALL_SNAPSHOT_BYTES {
            return Err(format!(
                "a snapshot left node {id} with {free} free bytes; expected it to keep its last \
                 segment"
            ));
        }
        Ok(())
    }
}

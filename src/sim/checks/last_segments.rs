//! Checks that a catch-up never takes a follower's last segment.

use std::collections::BTreeMap;

use crate::raft::effects::Persist;
use crate::sim::settings::SCALED_SEGMENT_BYTES;
use crate::sim::violation::Violation;
use crate::types::{Index, NodeId};

/// A catch-up begins if a follower lacks more than this many committed bytes. It includes all of
/// them, although the follower counts as up to date during the last ones.
const BEHIND_BYTES_MIN: u64 = SCALED_SEGMENT_BYTES * 5 / 8;

/// A snapshot up to this size may use the last segment.
const SMALL_SNAPSHOT_BYTES: u64 = SCALED_SEGMENT_BYTES / 16;

#[derive(Debug, Default)]
pub(in crate::sim) struct LastSegments {
    /// The size of the entry that any node last wrote at each index.
    entry_bytes: BTreeMap<Index, u64>,
    /// The nodes whose latest batch belongs to a catch-up, each with that catch-up's last entry.
    catching_up: BTreeMap<NodeId, Index>,
}

impl LastSegments {
    pub(in crate::sim) fn record_batch(&mut self, id: NodeId, batch: &Persist, committed: Index) {
        self.entry_bytes.extend(batch.entries.iter().map(|it| (it.index, it.weight() as u64)));
        let first = batch.entries.first().map(|it| it.index).filter(|it| *it <= committed);
        let behind = first.into_iter().flat_map(|first| self.entry_bytes.range(first..=committed));
        if behind.map(|(_, bytes)| bytes).sum::<u64>() > BEHIND_BYTES_MIN {
            self.catching_up.insert(id, committed);
        } else if batch.reset.is_some()
            || first.is_none_or(|it| Some(&it) > self.catching_up.get(&id))
        {
            self.catching_up.remove(&id);
        }
    }

    /// Checks the write of a node's latest batch, given the free space before and after it.
    pub(in crate::sim) fn check_write(
        &self,
        id: NodeId,
        (before, after): (u64, u64),
        lacked_space: bool,
    ) -> Result<(), Violation> {
        let is_taken = lacked_space || after < before.min(SCALED_SEGMENT_BYTES);
        if is_taken && self.catching_up.contains_key(&id) {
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

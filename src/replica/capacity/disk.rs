//! Disk admission: a queue may grow as long as its next snapshot fits in the free space.
//!
//! As with memory, the leader checks submits before it proposes them. Accepted jobs can always
//! finish. Their reports and results take little space, and a snapshot lets the node delete old log
//! entries.

use crate::replica::capacity::shortage::ShortPeers;
use crate::replica::core::Replica;
use crate::wire::message::Refusal;

/// 1/16 of the disk is reserved for the log and for other programs. The space for the next snapshot
/// is counted separately.
const RESERVE_PART: u64 = 16;

/// The smallest reserve, which is the size of two log segments.
const RESERVE_BYTES_MIN: u64 = 32 << 20;

/// The largest reserve. This size holds more than one second of submits with large payloads.
const RESERVE_BYTES_MAX: u64 = 1 << 30;

/// Limits the reserve to this multiple of the queue's size, because a small queue does not fill a
/// disk.
const RESERVE_PER_BYTE: u64 = 4;

const RETRY_AFTER_MS: u64 = 1_000;

/// A sample of the file system that holds the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    pub total_bytes: u64,
    /// Space available to this process.
    pub free_bytes: u64,
    /// The bytes written so far to an unfinished snapshot, or 0.
    pub half_written_bytes: u64,
}

#[derive(Clone, Debug, Default)]
pub(in crate::replica) struct DiskRoom {
    /// The last sample, and the queue's size at that time.
    look: Option<(DiskSpace, u64)>,
    pub(in crate::replica) peers: ShortPeers,
    /// Whether the shortage was logged. Each change is logged once.
    is_said: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Missing {
    free: u64,
    needed: u64,
}

impl DiskRoom {
    /// Records that the snapshot is complete. The next snapshot then needs space for its full size.
    pub(in crate::replica) fn written(&mut self) {
        if let Some((space, _)) = &mut self.look {
            space.half_written_bytes = 0;
        }
    }

    /// Returns the free space, and the space that the next snapshot still needs. Returns `None`
    /// before the first sample.
    fn room(&self, queue_bytes: u64) -> Option<(u64, u64)> {
        let (space, before) = self.look?;
        // Any growth of the queue since the sample has already been written to the log.
        let free = space.free_bytes.saturating_sub(queue_bytes.saturating_sub(before));
        Some((free, queue_bytes.saturating_sub(space.half_written_bytes)))
    }

    /// Returns the shortfall, if there is too little space for more jobs.
    fn missing(&self, queue_bytes: u64) -> Option<Missing> {
        let (space, _) = self.look?;
        let (free, next) = self.room(queue_bytes)?;
        let reserve = (space.total_bytes / RESERVE_PART)
            .min(RESERVE_BYTES_MAX)
            .min(queue_bytes.saturating_mul(RESERVE_PER_BYTE))
            .max(RESERVE_BYTES_MIN);
        let needed = next.saturating_add(reserve);
        (free < needed).then_some(Missing { free, needed })
    }
}

impl<W> Replica<W> {
    pub fn look_at_disk(&mut self, space: DiskSpace) {
        self.capacity.disk.look = Some((space, self.machine.bytes()));
        let missing = self.missing_on_disk();
        if missing.is_some() == self.capacity.disk.is_said {
            return;
        }
        self.capacity.disk.is_said = missing.is_some();
        match missing {
            Some(Missing { free, needed }) => log::warn!(
                "the disk is nearly full: {} MiB are free, and the next snapshot and the log \
                 need {} MiB. New jobs are rejected until space is freed",
                free >> 20,
                needed >> 20
            ),
            None => log::info!("the disk has space for new jobs again"),
        }
    }

    fn missing_on_disk(&self) -> Option<Missing> {
        self.capacity.disk.missing(self.machine.bytes())
    }

    #[must_use]
    pub fn is_disk_short(&self) -> bool {
        self.missing_on_disk().is_some()
    }

    /// Returns whether a snapshot of the current queue would fit.
    pub(in crate::replica) fn fits_on_disk(&self) -> bool {
        self.capacity.disk.room(self.machine.bytes()).is_none_or(|(free, next)| next <= free)
    }

    /// Returns whether disk space is low and a new snapshot would free more space than it needs.
    /// `on_disk` is the total size of the last two snapshots and the log entries that follow. Those
    /// files stay on disk after the queue has drained.
    pub(in crate::replica) fn frees_disk(&self, on_disk: u64) -> bool {
        let takes = self.machine.bytes().max(self.config.snapshot_bytes_min);
        on_disk / 2 > takes && self.is_disk_short()
    }

    /// Rejects a submit if this node or another voter is short of disk space.
    pub(super) fn no_disk(&self) -> Option<Refusal> {
        let text = match (self.missing_on_disk(), self.capacity.disk.peers.any(self.now)) {
            (Some(Missing { free, needed }), _) => format!(
                "the disk of node {} is nearly full: {} MiB are free, and its next snapshot and \
                 the log need {} MiB",
                self.config.raft.id,
                free >> 20,
                needed >> 20
            ),
            (None, Some(peer)) => format!("the disk of node {peer} is nearly full"),
            (None, None) => return None,
        };
        let text = format!("{text}: free some space there, or retry when there are fewer jobs");
        Some(Refusal::exhausted(text, RETRY_AFTER_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn room(total: u64, free: u64, half_written: u64, queue: u64) -> DiskRoom {
        let space =
            DiskSpace { total_bytes: total, free_bytes: free, half_written_bytes: half_written };
        DiskRoom { look: Some((space, queue)), ..DiskRoom::default() }
    }

    #[test]
    fn queue_grows_as_long_as_its_next_snapshot_fits() {
        assert_eq!(DiskRoom::default().missing(u64::MAX), None, "nobody has looked yet");
        let room = room(100 * GIB, 9 * GIB, 0, 8 * GIB);
        assert_eq!(room.missing(8 * GIB), None);
        let missing = Missing { free: 9 * GIB - 1, needed: 9 * GIB + 1 };
        assert_eq!(room.missing(8 * GIB + 1), Some(missing));
    }

    #[test]
    fn snapshot_that_is_being_written_has_taken_a_part_of_its_room() {
        assert_eq!(room(100 * GIB, 4 * GIB, 5 * GIB, 8 * GIB).missing(8 * GIB), None);
        assert!(room(100 * GIB, 4 * GIB, 4 * GIB, 8 * GIB).missing(8 * GIB).is_some());
    }

    #[test]
    fn small_queue_ignores_other_disk_usage() {
        let room = room(100 * GIB, RESERVE_BYTES_MIN + 100, 0, 100);
        assert_eq!(room.missing(100), None);
        assert!(room.missing(101).is_some());
    }
}

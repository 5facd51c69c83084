//! A node's own disk space: how much it may still write, and when it deletes its own files.
//!
//! A node can free its log only by writing a snapshot, so it always keeps room for one. As the
//! space beyond that snapshot shrinks, these measures begin:
//!
//! | space beyond the snapshot | measure |
//! |---|---|
//! | reserve + 5 segments | the node deletes its spare files, and takes snapshots sooner |
//! | reserve + 1 segment | once that gains nothing more, it releases the log that followers lack |
//! | reserve + 1 segment | once that gains nothing more, the leader purges completed jobs |
//! | reserve | the leader rejects submits |
//! | 1 segment | the leader stops assigning jobs, after a small allowance |
//!
//! *The last segment* means 16 MiB of free space, whatever `--segment` is. That space, and the
//! space of the log's next segment, remain for elections and purges.
//! `quorum_disk.rs` combines the nodes' reports into the leader's decisions.

use crate::replica::core::Replica;
use crate::types::{Index, TICK_MS, Ticks};
use crate::wire::peer::condition::DiskRoom;

/// The size of a log segment, which is the unit of all thresholds.
pub(crate) const SEGMENT_BYTES: u64 = 16 << 20;

/// 1/16 of the disk is reserved for the log and for other programs.
const RESERVE_DIVISOR: u64 = 16;

/// The smallest reserve. One segment is never used, one may hold entries that cannot be deleted
/// yet, and one takes the outputs of the jobs that drain the queue.
const RESERVE_SEGMENTS_MIN: u64 = 3;

/// The largest reserve. This size holds more than one second of submits with large payloads.
const RESERVE_BYTES_MAX: u64 = 1 << 30;

/// Limits the reserve to this multiple of the queue's size, because a small queue does not fill a
/// disk.
const RESERVE_PER_BYTE: u64 = 4;

/// A node starts deleting its spare files this many segments before it rejects submits.
pub(in crate::replica) const TIGHT_SEGMENTS: u64 = 5;

/// A received snapshot may take this fraction of the last segment: 1 MiB.
const SMALL_SNAPSHOT_DIVISOR: u64 = 16;

/// With fewer than [`TIGHT_SEGMENTS`] free, a batch has at most this fraction of a segment: 1 MiB.
/// A batch that does not fit into a segment wastes the rest of that segment.
pub(in crate::replica) const SMALL_BATCH_DIVISOR: u64 = 16;

/// A node expects more space for this long after it last gained some or began to delete files.
const RECLAIM_TICKS: u64 = 2_000 / TICK_MS;

/// Returns the free space below which a node with a queue of this size cannot accept a job.
pub(crate) fn min_free_bytes(total_bytes: u64, queue_bytes: u64) -> u64 {
    queue_bytes.saturating_add(safety_reserve_bytes(total_bytes, queue_bytes, SEGMENT_BYTES))
}

/// Returns whether a node accepts a snapshot of which it lacks `bytes`. The snapshot must leave the
/// last segment, unless it is no larger than a few entries. A disk that is already full can then
/// still be emptied by a purge.
pub(crate) fn received_snapshot_fits(bytes: u64, free_bytes: u64, segment_bytes: u64) -> bool {
    bytes <= free_bytes.saturating_sub(segment_bytes)
        || bytes <= (free_bytes / 2).min(segment_bytes / SMALL_SNAPSHOT_DIVISOR)
}

fn safety_reserve_bytes(total_bytes: u64, queue_bytes: u64, segment_bytes: u64) -> u64 {
    (total_bytes / RESERVE_DIVISOR)
        .min(RESERVE_BYTES_MAX)
        .min(queue_bytes.saturating_mul(RESERVE_PER_BYTE))
        .max(RESERVE_SEGMENTS_MIN * segment_bytes)
}

/// A sample of the file system that holds the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    pub total_bytes: u64,
    /// Space available to this process.
    pub free_bytes: u64,
    /// The bytes written so far to an unfinished snapshot, or 0.
    pub half_written_bytes: u64,
}

/// A request to delete every file that the node can do without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cleanup {
    /// Entries up to this index may be deleted, regardless of `--log-keep`.
    pub(crate) up_to: Index,
    /// Set if no transfer needs the snapshot files that were opened for sending.
    pub(crate) closes_sent_files: bool,
}

/// The two sizes that consume a disk. Differences between readings estimate the space used since.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::replica) struct Usage {
    /// All log bytes that this process has written.
    pub(super) log_bytes: u64,
    /// The size of the queue.
    pub(super) queue_bytes: u64,
}

impl Usage {
    /// Returns the log bytes written since `earlier`.
    fn log_bytes_since(self, earlier: Self) -> u64 {
        self.log_bytes - earlier.log_bytes
    }

    /// Adds the queue's growth since `earlier` to `bytes`. The growth may be negative.
    fn adjust_for_queue_growth(self, earlier: Self, bytes: u64) -> u64 {
        bytes.saturating_add(self.queue_bytes).saturating_sub(earlier.queue_bytes)
    }
}

impl DiskRoom {
    /// Returns how much space is missing if `extra` bytes should remain beyond the reserve.
    pub(super) fn shortfall_bytes(&self, extra: u64) -> u64 {
        self.snapshot_plus_reserve_bytes().saturating_add(extra).saturating_sub(self.free_bytes)
    }

    pub(in crate::replica) fn snapshot_plus_reserve_bytes(&self) -> u64 {
        self.snapshot_bytes.saturating_add(self.reserve_bytes)
    }

    /// Returns the free space with which a follower can catch up and then keep up. The catch-up's
    /// log may leave two segments partly unused. Added space may also enlarge the disk's reserve.
    pub(in crate::replica) fn bytes_to_keep_up(
        &self,
        catch_up_bytes: u64,
        queue_bytes: u64,
    ) -> u64 {
        let total_bytes = self.total_bytes.unwrap_or(u64::MAX);
        let needed_on = |total_bytes| {
            min_free_bytes(total_bytes, queue_bytes)
                .saturating_add(catch_up_bytes)
                .saturating_add(2 * SEGMENT_BYTES)
        };
        needed_on(total_bytes.saturating_add(needed_on(total_bytes)))
    }

    /// Returns whether there is too little space for more jobs. Purging jobs frees no inodes, so a
    /// lack of them does not count as missing space.
    pub(in crate::replica) fn lacks_space_or_inodes(&self) -> bool {
        self.shortfall_bytes(0) > 0 || self.lacks_inodes
    }

    /// Estimates a peer's room, which it reported when the leader's usage was `then`.
    pub(super) fn adjusted_for_usage_change(self, then: Usage, now: Usage) -> Self {
        let written = now.log_bytes_since(then);
        Self {
            free_bytes: self.free_bytes.saturating_sub(written),
            snapshot_bytes: now.adjust_for_queue_growth(then, self.snapshot_bytes),
            output_bytes: self
                .output_bytes
                .saturating_sub(now.adjust_for_queue_growth(then, written) / 2),
            ..self
        }
    }
}

#[derive(Clone, Debug)]
pub(in crate::replica) struct OwnDisk {
    pub(super) segment_bytes: u64,
    pub(in crate::replica) log_bytes: u64,
    /// The last sample, and the usage at that time.
    sample: Option<(DiskSpace, Usage)>,
    lacks_inodes: bool,
    /// The log has left the space of its next segment free.
    is_next_segment_small: bool,
    /// The leader has reported that this node cannot catch up, so its space counts as tight.
    pub(in crate::replica) lacks_room_to_catch_up: bool,
    /// The usage when less than one segment was left beyond the snapshot, and in all.
    snapshot_floor: Option<Usage>,
    log_floor: Option<Usage>,
    /// When space became tight, or was last gained while it was tight.
    reclaimed_at: Option<Ticks>,
    cleanup: Option<Cleanup>,
}

impl Default for OwnDisk {
    fn default() -> Self {
        Self {
            segment_bytes: SEGMENT_BYTES,
            log_bytes: 0,
            sample: None,
            lacks_inodes: false,
            is_next_segment_small: false,
            lacks_room_to_catch_up: false,
            snapshot_floor: None,
            log_floor: None,
            reclaimed_at: None,
            cleanup: None,
        }
    }
}

impl OwnDisk {
    /// Estimates the current room. Returns `None` if no limit is known.
    fn estimate_headroom(&self, usage: Usage) -> Option<DiskRoom> {
        let unlimited =
            DiskSpace { total_bytes: u64::MAX, free_bytes: u64::MAX / 4, half_written_bytes: 0 };
        let (space, sampled) = self.sample.or(self.lacks_inodes.then_some((unlimited, usage)))?;
        let grown = usage.queue_bytes.saturating_sub(sampled.queue_bytes);
        let free_bytes = space.free_bytes.saturating_sub(usage.log_bytes_since(sampled).max(grown));
        let snapshot_bytes = usage.queue_bytes.saturating_sub(space.half_written_bytes);
        let reserve_bytes =
            safety_reserve_bytes(space.total_bytes, usage.queue_bytes, self.segment_bytes);
        // Below a floor, jobs may use half a segment. They may continue as long as they shrink the
        // queue by what they add to the log, so that a backlog drains on a disk that others filled.
        let allowance = self.segment_bytes / 2;
        let above_floor = free_bytes.saturating_sub(self.floor_bytes());
        let written = |floor: Option<Usage>| usage.log_bytes_since(floor.unwrap_or(usage));
        let for_log = (above_floor + allowance).saturating_sub(written(self.log_floor));
        let (spent, gained) = self.snapshot_floor.map_or((0, 0), |floor| {
            (usage.log_bytes_since(floor) + usage.queue_bytes, floor.queue_bytes)
        });
        let for_both =
            (above_floor.saturating_sub(snapshot_bytes) + allowance + gained).saturating_sub(spent);
        // An output is stored twice: in the log, and in the next snapshot.
        let output_bytes = for_log.min(for_both) / 2;
        Some(DiskRoom {
            free_bytes,
            snapshot_bytes,
            reserve_bytes,
            output_bytes,
            is_reclaiming: false,
            lacks_inodes: self.lacks_inodes,
            log: None,
            partial_bytes: None,
            total_bytes: Some(space.total_bytes),
        })
    }

    /// Returns the free space that remains for elections and purges.
    fn floor_bytes(&self) -> u64 {
        self.segment_bytes * (1 + u64::from(self.is_next_segment_small))
    }

    fn update_low_space_baselines(&mut self, usage: Usage) {
        let Some(room) = self.estimate_headroom(usage) else { return };
        let floor = |former: Option<Usage>, needed: u64| {
            (room.free_bytes < needed + self.floor_bytes()).then(|| former.unwrap_or(usage))
        };
        (self.snapshot_floor, self.log_floor) =
            (floor(self.snapshot_floor, room.snapshot_bytes), floor(self.log_floor, 0));
    }

    /// Returns whether a node has used up so much of its allowance that it should get no entries.
    pub(in crate::replica) fn is_too_full_for_entries(&self, room: &DiskRoom) -> bool {
        room.output_bytes < self.segment_bytes / 8
    }

    /// Returns how many bytes the queue must lose for a node to be a segment clear of a shortage.
    pub(super) fn queue_bytes_to_free(&self, room: &DiskRoom) -> u64 {
        room.shortfall_bytes(self.segment_bytes)
    }

    /// Returns whether a queue of this size is a segment smaller than a node's own, or would end
    /// that node's shortage.
    pub(super) fn is_relieved_by_queue(&self, room: &DiskRoom, queue_bytes: u64) -> bool {
        let gain = room.snapshot_bytes.saturating_sub(queue_bytes);
        gain >= self.segment_bytes || (1..=gain).contains(&room.shortfall_bytes(0))
    }

    fn is_near_shortage(&self, room: &DiskRoom) -> bool {
        room.shortfall_bytes(TIGHT_SEGMENTS * self.segment_bytes) > 0
    }
}

impl<W> Replica<W> {
    pub fn look_at_disk(&mut self, space: DiskSpace) {
        let usage = self.disk_usage();
        let disk = &mut self.capacity.disk;
        let former = disk.sample.replace((space, usage)).map_or(0, |(it, _)| it.free_bytes);
        if space.free_bytes > former.saturating_add(disk.segment_bytes / 4) {
            disk.reclaimed_at = disk.reclaimed_at.map(|_| self.now);
        }
        let mut batch_bytes = self.config.raft.persist_bytes_max;
        if space.free_bytes < TIGHT_SEGMENTS * disk.segment_bytes {
            let small_bytes = usize::try_from(disk.segment_bytes / SMALL_BATCH_DIVISOR);
            batch_bytes = batch_bytes.min(small_bytes.unwrap_or(usize::MAX));
        }
        self.raft.set_persist_bytes_max(batch_bytes);
        self.track_disk_thresholds();
    }

    pub(crate) fn set_next_segment_small(&mut self, is_small: bool) {
        self.capacity.disk.is_next_segment_small = is_small;
    }

    pub(crate) fn set_lack_of_inodes(&mut self, lacks_inodes: bool) {
        self.capacity.disk.lacks_inodes = lacks_inodes;
    }

    /// Scales the thresholds to the simulator's small segments.
    pub(crate) fn set_segment_bytes(&mut self, bytes: u64) {
        self.capacity.disk.segment_bytes = bytes;
    }

    pub(in crate::replica) fn segment_bytes(&self) -> u64 {
        self.capacity.disk.segment_bytes
    }

    pub(in crate::replica) fn disk_usage(&self) -> Usage {
        Usage { log_bytes: self.capacity.disk.log_bytes, queue_bytes: self.machine.bytes() }
    }

    /// Returns this node's room, without [`DiskRoom::is_reclaiming`].
    pub(in crate::replica) fn own_disk_headroom(&self) -> Option<DiskRoom> {
        self.capacity.disk.estimate_headroom(self.disk_usage())
    }

    /// Returns whether this node expects to gain space without losing any job.
    pub(in crate::replica) fn is_reclaiming_space(&self) -> bool {
        self.is_cleaning_up() || self.is_keeping_log_for_followers()
    }

    fn is_cleaning_up(&self) -> bool {
        let is_recent = |at: Ticks| self.now.0 - at.0 < RECLAIM_TICKS;
        self.is_writing_snapshot() || self.capacity.disk.reclaimed_at.is_some_and(is_recent)
    }

    /// Returns whether this node lacks space or inodes, although it has deleted its spare files.
    pub(in crate::replica) fn lacks_space_after_cleanup(&self) -> bool {
        let lacks_room_to_catch_up = self.capacity.disk.lacks_room_to_catch_up;
        lacks_room_to_catch_up
            || (self.needs_disk_space() || self.is_disk_short()) && !self.is_cleaning_up()
    }

    /// Delays a purge until the files that have just become deletable are gone.
    pub(in crate::replica) fn expect_reclaimed_space(&mut self) {
        let disk = &mut self.capacity.disk;
        disk.reclaimed_at = disk.reclaimed_at.map(|_| self.now);
    }

    #[must_use]
    pub fn is_disk_short(&self) -> bool {
        self.own_disk_headroom().is_some_and(|room| room.lacks_space_or_inodes())
    }

    /// Returns whether completed jobs would be purged unless this node gains space.
    pub(crate) fn needs_disk_space(&self) -> bool {
        self.own_disk_headroom()
            .is_some_and(|room| self.capacity.disk.queue_bytes_to_free(&room) > 0)
    }

    /// Notes the thresholds that this node has crossed.
    pub(in crate::replica) fn track_disk_thresholds(&mut self) {
        let usage = self.disk_usage();
        let disk = &mut self.capacity.disk;
        disk.update_low_space_baselines(usage);
        let is_tight = disk.lacks_room_to_catch_up
            || disk.estimate_headroom(usage).is_some_and(|room| disk.is_near_shortage(&room));
        if is_tight != disk.reclaimed_at.is_some() {
            disk.reclaimed_at = is_tight.then_some(self.now);
            self.drop_old_images_if_disk_low();
        }
    }

    /// Records that a snapshot is complete. The next snapshot needs space for its full size.
    pub(in crate::replica) fn record_snapshot_written(&mut self) {
        if let Some((space, _)) = &mut self.capacity.disk.sample {
            space.half_written_bytes = 0;
        }
        self.expect_reclaimed_space();
        self.drop_old_images_if_disk_low();
    }

    /// If space is tight, drops the old images of the queue, which keep deleted files open.
    fn drop_old_images_if_disk_low(&mut self) {
        if self.capacity.disk.reclaimed_at.is_some() {
            self.drop_old_images();
            self.request_cleanup_if_disk_low();
        }
    }

    /// Requests the deletion of spare files if space is tight.
    pub(in crate::replica) fn request_cleanup_if_disk_low(&mut self) {
        if self.capacity.disk.reclaimed_at.is_some() {
            let closes_sent_files = self.is_disk_short() || !self.raft.is_sending_snapshot();
            let up_to = self.last_deletable_log_index().min(self.raft.durable_index());
            self.capacity.disk.cleanup = Some(Cleanup { up_to, closes_sent_files });
        }
    }

    /// Returns a request that the caller must pass to storage, after the turn's output.
    pub(crate) fn take_cleanup_request(&mut self) -> Option<Cleanup> {
        self.capacity.disk.cleanup.take()
    }

    /// Returns whether a snapshot of the current queue would fit.
    pub(in crate::replica) fn snapshot_fits_on_disk(&self) -> bool {
        self.own_disk_headroom().is_none_or(|room| room.snapshot_bytes <= room.free_bytes)
    }

    /// Returns whether space is tight, and a snapshot of `size` bytes is worth its gain.
    pub(in crate::replica) fn should_snapshot_for_space(&self, size: u64, gain: u64) -> bool {
        let disk = &self.capacity.disk;
        disk.reclaimed_at.is_some()
            && gain >= disk.segment_bytes
            && (gain >= size / 2 || self.needs_disk_space())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    fn usage(log_bytes: u64, queue_bytes: u64) -> Usage {
        Usage { log_bytes, queue_bytes }
    }

    fn disk(free_bytes: u64, half_written_bytes: u64, queue: u64) -> OwnDisk {
        let space = DiskSpace { total_bytes: 100 * GIB, free_bytes, half_written_bytes };
        let mut disk = OwnDisk { sample: Some((space, usage(0, queue))), ..OwnDisk::default() };
        disk.update_low_space_baselines(usage(0, queue));
        disk
    }

    fn is_short(disk: &OwnDisk, queue: u64) -> bool {
        disk.estimate_headroom(usage(0, queue)).is_some_and(|room| room.lacks_space_or_inodes())
    }

    #[test]
    fn disk_is_sufficient_while_the_next_snapshot_fits() {
        assert!(!is_short(&OwnDisk::default(), u64::MAX), "there is no sample yet");
        let disk = disk(9 * GIB, 0, 8 * GIB);
        assert!(!is_short(&disk, 8 * GIB));
        assert!(is_short(&disk, 8 * GIB + 1));
    }

    #[test]
    fn partly_written_snapshot_reduces_the_free_space_needed() {
        assert!(!is_short(&disk(4 * GIB, 5 * GIB, 8 * GIB), 8 * GIB));
        assert!(is_short(&disk(4 * GIB, 4 * GIB, 8 * GIB), 8 * GIB));
    }

    #[test]
    fn small_queue_accepts_jobs_on_a_nearly_full_disk() {
        let disk = disk(min_free_bytes(100 * GIB, 100), 0, 100);
        assert!(!is_short(&disk, 100));
        assert!(is_short(&disk, 101));
    }

    #[test]
    fn space_to_keep_up_depends_on_the_size_of_the_disk() {
        let needed_mib = |total_bytes| {
            let room = DiskRoom { total_bytes, ..DiskRoom::default() };
            room.bytes_to_keep_up(205 * MIB, 189 * MIB) / MIB
        };
        assert_eq!([Some(600 * MIB), Some(100 * GIB), None].map(needed_mib), [493, 1182, 1182]);
    }

    #[test]
    fn lack_of_inodes_stops_submits_but_purges_no_job() {
        for disk in [disk(9 * GIB, 0, MIB), OwnDisk::default()] {
            let disk = OwnDisk { lacks_inodes: true, ..disk };
            let room = disk.estimate_headroom(usage(0, MIB)).unwrap();
            assert!(room.lacks_space_or_inodes() && !disk.is_too_full_for_entries(&room));
            assert_eq!(disk.queue_bytes_to_free(&room), 0);
        }
    }

    #[test]
    fn snapshot_is_sent_if_it_fits_and_gains_a_segment_or_ends_the_shortage() {
        let is_sent = |free: u64, queue: u64, bytes: u64| {
            let disk = disk(free * MIB, 0, queue * MIB);
            let room = disk.estimate_headroom(usage(0, queue * MIB)).unwrap();
            received_snapshot_fits(bytes, room.free_bytes, SEGMENT_BYTES)
                && disk.is_relieved_by_queue(&room, bytes)
        };
        for (free, queue, largest) in [(50, 100, 34), (110, 100, 84), (55, 12, 7)] {
            assert!(is_sent(free, queue, largest * MIB));
            assert!(!is_sent(free, queue, largest * MIB + 1));
        }
        assert!(!is_sent(60, 12, 0), "there is no shortage to end");
    }

    #[test]
    fn only_a_small_received_snapshot_may_take_from_the_last_segment() {
        for (free, largest) in [(0, 0), (MIB, MIB / 2), (17 * MIB, MIB), (20 * MIB, 4 * MIB)] {
            assert!(received_snapshot_fits(largest, free, SEGMENT_BYTES));
            assert!(!received_snapshot_fits(largest + 1, free, SEGMENT_BYTES));
        }
    }

    #[test]
    fn output_storage_leaves_room_for_the_snapshot() {
        let (mut disk, mut stored) = (disk(500 * MIB, 0, 0), 0);
        while disk.estimate_headroom(usage(stored, stored)).unwrap().output_bytes >= MIB {
            stored += MIB;
            disk.update_low_space_baselines(usage(stored, stored));
        }
        let room = disk.estimate_headroom(usage(stored, stored)).unwrap();
        assert!((4 * MIB..16 * MIB).contains(&(room.free_bytes - room.snapshot_bytes)), "{room:?}");
    }

    #[test]
    fn output_cannot_use_the_space_of_the_next_segment() {
        let output = |free: u64, is_next_segment_small| {
            let mut disk = OwnDisk { is_next_segment_small, ..disk(free * MIB, 0, 0) };
            disk.update_low_space_baselines(usage(0, 0));
            disk.estimate_headroom(usage(2 * MIB, 0)).unwrap().output_bytes
        };
        for free in 0..40 {
            assert_eq!(output(free + 16, true), output(free, false), "{free} MiB");
        }
    }

    #[test]
    fn shrinking_queue_can_store_output_without_disk_room_for_a_snapshot() {
        let disk = disk(100 * MIB, 0, 500 * MIB);
        let output = |log, queue| {
            disk.estimate_headroom(usage(log * MIB, queue * MIB)).unwrap().output_bytes
        };
        assert!(output(50, 400) > 16 * MIB, "the queue has lost more than the log has gained");
        assert_eq!(output(8, 500), 0);
    }
}

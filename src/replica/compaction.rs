//! Decides when a replica takes a snapshot, and when the snapshot is written to a file.
//!
//! A snapshot in memory is cheap, because it shares its structure with the queue. The replica takes
//! a new snapshot whenever more than 1,000 entries have been applied since the last snapshot. The
//! cost of a snapshot file grows with the queue. The replica therefore delays writing a file while
//! the file would be larger than the log that it replaces.
//!
//! An *ordinary* file releases the log that it covers. A file that is written only for a follower
//! releases no entry that any follower lacks: that follower may decline the file, and later find
//! room only for the log.

use crate::queue::index::purged_ids::FORGOTTEN_BYTES;
use crate::queue::job::{ENDING_BYTES, JOB_OVERHEAD_BYTES, RUN_BYTES};
use crate::queue::machine::Machine;
use crate::raft::config::WINDOW_ENTRIES_MAX;
use crate::raft::message::SnapshotMeta;
use crate::replica::catch_up::FileSize;
use crate::replica::core::Replica;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Index, TICK_MS, Term, Ticks};

/// The default of `--snapshot-at`. A higher value means that the user wants fewer files. The number
/// of entries then does not trigger a snapshot file.
const SNAPSHOT_BYTES_DEFAULT: u64 = 128 << 20;

/// If a snapshot is at least this large, each member writes its file at a different position in the
/// log.
const STAGGER_BYTES_MIN: u64 = 8 << 20;

/// The number of different log positions at which members write their files. Each position moves
/// a threshold by another sixteenth.
const STAGGER_STEPS: u64 = 8;

/// The two files on disk are replaced when their size reaches this multiple of the queue's size.
/// While a backlog drains, the total size of the new files is about half the size of the backlog.
const RECLAIM_RATIO: u64 = 8;

/// A smaller queue is treated as having this size, so that small files are not rewritten to save
/// space.
const RECLAIM_BYTES_MIN: u64 = 1 << 20;

/// The pause after a snapshot that did not fit on the disk.
const RETRY_TICKS: u64 = 5_000 / TICK_MS;

/// Typical record sizes in a snapshot file. The sizes exclude a job's body and a result's output.
const JOB_RECORD_BYTES: u64 = 48;
const RUN_RECORD_BYTES: u64 = 36;
const ENDING_RECORD_BYTES: u64 = 24;
const FORGOTTEN_RECORD_BYTES: u64 = 48;

/// The log that outlives the files that were written for followers.
#[derive(Clone, Copy, Debug)]
struct KeptLog {
    /// The entries after this one stay. The index only rises, so it survives a loss of leadership.
    after: Index,
    /// The bytes applied between the first and the newest of those files. They count towards the
    /// next ordinary file, which a series of files for followers would otherwise postpone forever.
    bytes: u64,
}

/// A replica's snapshots, and how much the log has grown since the last snapshot file.
#[derive(Debug)]
pub(super) struct Compaction {
    /// The newest snapshot. This snapshot is dropped once the replica has a later image of the
    /// queue.
    snapshot: Option<Machine>,
    snapshot_index: Index,
    /// The index of the newest file, which may still be being written.
    file_index: Index,
    /// Bytes of the entries applied since `file_index`.
    log_bytes: u64,
    file_bytes: u64,
    /// The size of the previous file, which may still exist.
    former_file_bytes: u64,
    /// An old image of the queue may keep a file open. This is the most bytes of large payloads in
    /// any such file.
    held_bytes: u64,
    is_writing: bool,
    /// Set when a repair needs a new file, or the last one has failed.
    is_requested: bool,
    is_requested_for_follower: bool,
    kept_log: Option<KeptLog>,
    /// The estimated size of the newest file.
    file_estimate: u64,
    file_size: FileSize,
    /// After a file did not fit, no other is started before this time.
    retry_at: Ticks,
    /// The last index that storage was allowed to delete.
    released_index: Index,
}

impl Compaction {
    /// Starts from the state in a snapshot file of `file_bytes` bytes, or from an empty state.
    pub(super) fn new(machine: &Machine, file_bytes: u64) -> Self {
        Self {
            snapshot: None,
            snapshot_index: machine.applied_index(),
            file_index: machine.applied_index(),
            log_bytes: 0,
            file_bytes,
            former_file_bytes: 0,
            held_bytes: machine.stored_bytes(),
            is_writing: false,
            is_requested: false,
            is_requested_for_follower: false,
            kept_log: None,
            file_estimate: estimate_file_bytes(machine),
            file_size: FileSize::new(estimate_file_bytes(machine), file_bytes),
            retry_at: Ticks(0),
            released_index: machine.applied_index(),
        }
    }

    pub(super) fn record_applied(&mut self, entry_bytes: usize) {
        self.log_bytes += entry_bytes as u64;
    }

    pub(super) fn record_snapshot_written(&mut self, index: Index, file_bytes: u64) {
        self.is_writing = false;
        // A peer's snapshot may have been installed meanwhile.
        if index == self.file_index {
            self.file_size.record_file_written(file_bytes);
        }
        self.former_file_bytes = std::mem::replace(&mut self.file_bytes, file_bytes);
    }

    /// Continues from a peer's snapshot. Returns the image that is now obsolete.
    pub(super) fn record_snapshot_installed(
        &mut self,
        machine: &Machine,
        file_bytes: u64,
    ) -> Option<Machine> {
        let installed = Self {
            former_file_bytes: self.file_bytes,
            is_writing: self.is_writing,
            is_requested: self.is_requested,
            ..Self::new(machine, file_bytes)
        };
        std::mem::replace(self, installed).snapshot
    }

    /// Returns the log to keep if a file for a follower starts now.
    fn log_kept_by_follower_file(&self) -> KeptLog {
        match self.kept_log {
            Some(kept) => KeptLog { bytes: kept.bytes + self.log_bytes, ..kept },
            None => KeptLog { after: Index(0), bytes: 0 },
        }
    }

    fn entries_since(machine: &Machine, index: Index) -> u64 {
        machine.applied_index().0 - index.0
    }

    fn snapshot_files_bytes(&self) -> u64 {
        self.file_bytes.saturating_add(self.former_file_bytes)
    }
}

/// Estimates the size of a queue's snapshot file. The estimate uses the in-memory size of options,
/// workers and crons, which is larger than their size on disk.
fn estimate_file_bytes(machine: &Machine) -> u64 {
    let counts = machine.counts();
    let ended = counts.completed + counts.failed + counts.cancelled;
    let assigned = counts.running + counts.completed + counts.failed;
    let only_in_memory = (counts.pending + counts.running + ended)
        * (JOB_OVERHEAD_BYTES - JOB_RECORD_BYTES)
        + assigned * (RUN_BYTES - RUN_RECORD_BYTES)
        + ended * (ENDING_BYTES - ENDING_RECORD_BYTES)
        + counts.forgotten * (FORGOTTEN_BYTES - FORGOTTEN_RECORD_BYTES);
    machine.bytes().saturating_sub(only_in_memory)
}

/// Lowers a threshold by one sixteenth per step.
fn stagger_threshold_down(threshold: u64, steps: u64) -> u64 {
    threshold - threshold / (2 * STAGGER_STEPS) * steps
}

/// Raises a threshold by one sixteenth per step.
fn stagger_threshold_up(threshold: u64, steps: u64) -> u64 {
    threshold + threshold / (2 * STAGGER_STEPS) * steps
}

impl<W> Replica<W> {
    /// Returns the size of the newest snapshot file in bytes, or 0 if there is no file.
    #[must_use]
    pub fn snapshot_bytes(&self) -> u64 {
        self.compaction.file_bytes
    }

    /// Returns the index of the newest snapshot, whether or not it was written to a file.
    #[must_use]
    pub fn memory_snapshot_index(&self) -> Index {
        self.compaction.snapshot_index
    }

    /// Records the size of an older snapshot file that was found at startup.
    pub(crate) fn set_previous_snapshot_bytes(&mut self, bytes: u64) {
        self.compaction.former_file_bytes = bytes;
    }

    /// Requests a new snapshot file. `has_abandoned` means that the file in progress will never be
    /// reported as written.
    pub(crate) fn request_snapshot(&mut self, has_abandoned: bool) {
        self.compaction.is_requested = true;
        self.compaction.is_writing &= !has_abandoned;
    }

    pub(super) fn request_snapshot_for_follower(&mut self) {
        self.compaction.is_requested_for_follower = true;
    }

    /// Records that the disk had no space for the file in progress.
    pub(crate) fn on_snapshot_no_space(&mut self) {
        self.request_snapshot(true);
        self.compaction.retry_at = Ticks(self.now.0 + RETRY_TICKS);
    }

    /// Returns the last entry that may be deleted. Entries stay for a follower that is catching up,
    /// unless the disk is short. The follower would otherwise need one snapshot after another.
    pub(super) fn last_deletable_log_index(&self) -> Index {
        let covered = self.raft.snapshot_index();
        let covered = self.compaction.kept_log.map_or(covered, |it| it.after.min(covered));
        self.raft
            .log_retention_index()
            .filter(|_| !self.is_disk_short())
            .map_or(covered, |it| it.min(covered))
    }

    pub(super) fn is_keeping_log_for_followers(&self) -> bool {
        self.compaction.kept_log.is_some()
    }

    /// Stops keeping the entries that no follower lacks, or all if this node needs their space.
    fn shorten_kept_log(&mut self) {
        let Some(kept) = &mut self.compaction.kept_log else { return };
        kept.after =
            kept.after.max(self.raft.last_index_needed_by_no_follower().unwrap_or_default());
        if kept.after >= self.compaction.file_index {
            self.compaction.kept_log = None;
        } else if self.lacks_space_after_cleanup() {
            log::info!(
                "releasing the log that a follower lacks, because this node needs the space"
            );
            self.compaction.kept_log = None;
            self.expect_reclaimed_space();
        }
    }

    /// Lets storage delete the entries that have become releasable.
    pub(super) fn release_log_entries(&mut self) {
        self.shorten_kept_log();
        let index = self.last_deletable_log_index();
        // The log may not reflect an installed snapshot yet.
        if index > self.compaction.released_index && index <= self.raft.durable_index() {
            (self.compaction.released_index, self.out.release) = (index, Some(index));
        }
    }

    /// Drops the earlier images of the queue. A deleted file still occupies disk space while an
    /// image refers to one of the file's payloads.
    pub(super) fn drop_old_images(&mut self) {
        let stored_bytes = self.machine.stored_bytes();
        if self.compaction.held_bytes.max(stored_bytes) > 0 {
            self.out.discard.extend(self.reads.past.reset(&self.machine));
            self.compaction.held_bytes = stored_bytes;
        }
    }

    pub(crate) fn is_writing_snapshot(&self) -> bool {
        self.compaction.is_writing
    }

    /// Returns the index and the size of the newest file, which may still be being written.
    pub(super) fn newest_snapshot_file(&self) -> (Index, u64) {
        match self.is_writing_snapshot() && !self.is_damaged() {
            true => (self.compaction.file_index, self.compaction.file_size.newest_file_bytes()),
            false => (self.raft.snapshot_index(), self.compaction.file_bytes),
        }
    }

    pub(super) fn estimated_snapshot_bytes(&self) -> u64 {
        self.compaction.file_size.predicted_bytes(estimate_file_bytes(&self.machine))
    }

    /// Returns whether a requested file would be written. Damage can delay a file without limit.
    pub(super) fn can_write_snapshot_file(&self) -> bool {
        self.can_start_snapshot_file() && self.snapshot_fits_on_disk() && !self.is_damaged()
    }

    fn can_start_snapshot_file(&self) -> bool {
        !self.applied.configuration.voters.is_empty() && self.now >= self.compaction.retry_at
    }

    /// Returns whether a file that includes an entry exists, is being written, or soon will be.
    pub(super) fn is_snapshot_file_coming(&self, index: Index) -> bool {
        index <= self.newest_snapshot_file().0
            || index <= self.machine.applied_index()
                && (self.compaction.is_requested || self.compaction.is_requested_for_follower)
                && self.can_write_snapshot_file()
    }

    /// Returns the latest image of the queue that can be rolled forward to `index`.
    pub(super) fn image_at_or_before(&self, index: Index) -> Option<&Machine> {
        let snapshot = self.compaction.snapshot.iter().filter(|it| it.applied_index() <= index);
        let past = self.reads.past.image_at_or_before(index)?;
        snapshot.chain([past]).max_by_key(|image| image.applied_index())
    }

    /// Takes a snapshot and starts writing a snapshot file, each only if needed.
    pub(super) fn snapshot_if_needed(&mut self) {
        let entries_max = WINDOW_ENTRIES_MAX as u64;
        let index = self.machine.applied_index();
        if Compaction::entries_since(&self.machine, self.compaction.snapshot_index) > entries_max {
            self.compaction.snapshot_index = index;
            self.out.discard.extend(self.compaction.snapshot.replace(self.machine.clone()));
        }
        self.start_snapshot_file_if_due();
        // The images for point-in-time reads have a size limit. Drop the snapshot once one of those
        // images supersedes it.
        let is_superseded = |snapshot: &mut Machine| {
            self.reads
                .past
                .image_at_or_before(index)
                .is_some_and(|it| it.applied_index() >= snapshot.applied_index())
        };
        self.out.discard.extend(self.compaction.snapshot.take_if(is_superseded));
    }

    fn start_snapshot_file_if_due(&mut self) {
        let estimate = estimate_file_bytes(&self.machine);
        self.compaction.file_size.record_estimate(estimate);
        if self.compaction.is_writing || !self.can_start_snapshot_file() {
            return;
        }
        let steps = if estimate < STAGGER_BYTES_MIN { 0 } else { self.snapshot_stagger_steps() };
        let has_shrunk = self.are_snapshots_oversized(steps);
        let replaced = self.compaction.file_estimate.saturating_add(self.compaction.log_bytes);
        let is_ordinary = self.compaction.is_requested
            || has_shrunk
            || self.has_log_outgrown_snapshot(estimate, steps)
            || self.should_snapshot_for_space(estimate, replaced.saturating_sub(estimate));
        let is_due = is_ordinary || self.compaction.is_requested_for_follower;
        if !is_due || !self.snapshot_fits_on_disk() {
            return;
        }
        let (index, stored_bytes) = (self.machine.applied_index(), self.machine.stored_bytes());
        if has_shrunk && self.compaction.held_bytes > stored_bytes.saturating_add(RECLAIM_BYTES_MIN)
        {
            self.drop_old_images();
        }
        let compaction = &mut self.compaction;
        compaction.held_bytes = compaction.held_bytes.max(stored_bytes);
        let keeps_log = !is_ordinary && !is_planted(Bug::FollowerFileReleasesLog);
        compaction.kept_log = keeps_log.then(|| compaction.log_kept_by_follower_file());
        compaction.is_writing = true;
        (compaction.is_requested, compaction.is_requested_for_follower) = (false, false);
        (compaction.snapshot_index, compaction.file_index) = (index, index);
        (compaction.log_bytes, compaction.file_estimate) = (0, estimate);
        compaction.file_size.record_file_started(estimate);
        self.out.discard.extend(compaction.snapshot.replace(self.machine.clone()));
        let is_termless = is_planted(Bug::SnapshotWithoutTerm);
        let meta = SnapshotMeta {
            index,
            term: if is_termless { Term(0) } else { self.applied.term },
            configuration: self.applied.configuration.clone(),
        };
        self.out.write_snapshot = Some((meta, self.machine.clone()));
    }

    /// Returns how many steps apart from the first member this member writes a large file.
    /// Simultaneous writes would keep all disks busy. All members would also discover latent disk
    /// damage at the same time.
    fn snapshot_stagger_steps(&self) -> u64 {
        let members = self.applied.configuration.members();
        members.filter(|member| member.id < self.config.raft.id).count() as u64 % STAGGER_STEPS
    }

    /// Returns whether the log is long enough to be replaced by a file of about `estimate` bytes.
    fn has_log_outgrown_snapshot(&self, estimate: u64, steps: u64) -> bool {
        let Compaction { file_index, log_bytes, file_bytes, kept_log, .. } = self.compaction;
        let entries_max = stagger_threshold_down(WINDOW_ENTRIES_MAX as u64, steps);
        let has_many_entries = Compaction::entries_since(&self.machine, file_index) > entries_max
            && self.config.snapshot_bytes_min <= SNAPSHOT_BYTES_DEFAULT;
        // If the queue only grows, the log never becomes larger than the estimate. The log is
        // therefore also compared with the last file.
        let bytes_max =
            stagger_threshold_down(self.config.snapshot_bytes_min.max(file_bytes), steps);
        // An earlier file would be larger than the log that it replaces.
        let is_worthwhile = log_bytes >= stagger_threshold_up(estimate, steps);
        has_many_entries && is_worthwhile
            || log_bytes + kept_log.map_or(0, |it| it.bytes) > bytes_max
    }

    /// Returns whether the files are much larger than the queue.
    fn are_snapshots_oversized(&self, steps: u64) -> bool {
        let queue_bytes =
            stagger_threshold_down(self.machine.bytes(), steps).max(RECLAIM_BYTES_MIN);
        self.compaction.snapshot_files_bytes() / RECLAIM_RATIO > queue_bytes
    }
}

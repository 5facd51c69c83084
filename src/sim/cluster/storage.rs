//! Runs production storage for a simulated node, with events in place of the disk threads.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use fastrand::Rng;

use crate::node::snapshots::load_newest;
use crate::queue::machine::Machine;
use crate::queue::payload_store::InEntry;
use crate::raft::core::LogGone;
use crate::raft::effects::{Persist, ReadLog};
use crate::raft::message::{Entry, HardState, SnapshotMeta};
use crate::replica::capacity::disk::Cleanup;
use crate::sim::cluster::disk::{SimDisk, SimFile};
use crate::sim::settings::SCALED_SEGMENT_BYTES;
use crate::storage::disk::DiskFile;
use crate::storage::error::{OpenError, is_out_of_space};
use crate::storage::healing;
use crate::storage::identity::{self, Identity, Keeper, Mark};
use crate::storage::log::next_segment::new_segment_bytes;
use crate::storage::log::{Log, Options, Pace, Parked, Segments, lock, make_segment, read_entries};
use crate::storage::recover::open_log;
use crate::storage::snapshot::Snapshots;
use crate::storage::threads::{Ready, Recovered};
use crate::types::{Index, NodeId, Term};
use crate::wire::peer::condition::LogRoom;

/// An idle log is sealed after this long, as in the real log thread.
const SEAL_AFTER_MS: u64 = 200;

/// Why a node did not start.
#[derive(Debug)]
pub(in crate::sim) enum StartError {
    /// An I/O error. A retry may succeed.
    Failed(String),
    /// The data is corrupt, and the node can heal.
    Damaged(String),
    /// The data is corrupt, and the node cannot heal.
    Lost(String),
}

/// The state recovered at startup.
pub(in crate::sim) struct Opened {
    pub(in crate::sim) store: Store,
    pub(super) recovered: Recovered,
    pub(in crate::sim) snapshot: Option<SnapshotMeta>,
    pub(in crate::sim) machine: Machine,
}

/// The open directory of a running node.
pub(in crate::sim) struct Store {
    disk: SimDisk,
    log: Log<SimDisk>,
    salt: u64,
    keeper: Keeper<SimDisk>,
    snapshots: Snapshots<SimDisk>,
    spare: SpareSegment,
    /// The batch being written.
    pub(in crate::sim) batch: Option<Persist>,
    /// The image that is being written as a snapshot.
    pub(super) image: Option<(SnapshotMeta, Machine)>,
    worked_at: u64,
    is_sealed: bool,
    /// A log write or sync failed, so the log is no longer touched.
    has_failed: bool,
    /// The start of the last record. Damage at or after this position may look like a torn write.
    last_record: (u64, u64),
}

struct SpareSegment {
    disk: SimDisk,
    bytes: u64,
    file: Option<SimFile>,
    is_small: bool,
}

impl SpareSegment {
    fn new(disk: &SimDisk, bytes: u64, file: Option<SimFile>) -> Self {
        let is_small = file.as_ref().is_some_and(|it| it.size().is_ok_and(|size| size < bytes));
        Self { disk: disk.clone(), bytes, file, is_small }
    }

    fn new_file_bytes(&self) -> u64 {
        let free_bytes = self.disk.total_and_free_bytes().map(|(_, free)| free);
        new_segment_bytes(self.bytes, free_bytes, SCALED_SEGMENT_BYTES)
    }

    fn make(&mut self, number: u64, parked: Option<Parked<SimFile>>) -> io::Result<SimFile> {
        let bytes = if parked.is_some() { self.bytes } else { self.new_file_bytes() };
        self.is_small = bytes < self.bytes;
        make_segment(&self.disk, number, bytes, Pace::Full, parked)
    }
}

impl Segments<SimFile> for SpareSegment {
    fn next(&mut self, number: u64, parked: &mut Vec<Parked<SimFile>>) -> io::Result<SimFile> {
        match self.file.take() {
            Some(file) => Ok(file),
            None => self.make(number, parked.pop()),
        }
    }
}

impl From<OpenError> for StartError {
    fn from(error: OpenError) -> Self {
        let text = error.to_string();
        if matches!(error, OpenError::Io { .. }) {
            Self::Failed(text)
        } else if error.is_damage() {
            Self::Damaged(text)
        } else {
            Self::Lost(text)
        }
    }
}

impl Store {
    /// Opens or creates a node's directory. If `heal` is set, moves damaged files aside like `raftq
    /// node --heal`.
    pub(in crate::sim) fn open(
        disk: &SimDisk,
        node: NodeId,
        options: &Options,
        heal: bool,
    ) -> Result<Opened, StartError> {
        let mut identity = if identity::is_known(disk, Path::new("sim"))? {
            identity::load(disk)?
        } else {
            identity::make(disk, node)?
        };
        let mut aside = None;
        if heal {
            (identity, aside) = healing::set_aside(disk, identity)?;
        }
        let (store, recovered) = match Self::open_with_identity(disk, identity, options) {
            Err(error) if heal && error.is_damage() && aside.is_none() => {
                // Only the second pass finds this damage.
                let (identity, _) = healing::begin_anew(disk, identity, error.to_string())?;
                Self::open_with_identity(disk, identity, options)?
            }
            opened => opened?,
        };
        let data = Path::new("sim");
        let (snapshot, machine) =
            load_newest(&store.snapshots, recovered.first_index, data, &mut |_loaded| Ok(()))
                .map_err(StartError::Damaged)?;
        Ok(Opened { store, recovered, snapshot, machine })
    }

    fn open_with_identity(
        disk: &SimDisk,
        identity: Identity,
        options: &Options,
    ) -> Result<(Self, Recovered), OpenError> {
        let identity = healing::resume(disk, identity)?;
        let snapshots = Snapshots::open(disk)
            .map_err(io::Error::other)
            .map_err(OpenError::io("the data directory"))?;
        let (recovery, identity) = open_log(disk, identity, snapshots.reach(), options)?;
        let (Ready { log, spare }, recovered) = Recovered::of(identity, recovery);
        let keeper = Keeper::new(disk.clone(), identity);
        let store = Self {
            disk: disk.clone(),
            // The position of the last record is unknown, so protect the whole segment from damage.
            last_record: (log.position().0, 0),
            log,
            salt: identity.salt,
            snapshots: snapshots.with_keeper(keeper.clone()),
            keeper,
            spare: SpareSegment::new(disk, options.segment_bytes, spare),
            batch: None,
            image: None,
            worked_at: 0,
            is_sealed: true,
            has_failed: false,
        };
        Ok((store, recovered))
    }

    /// Writes and syncs the pending batch, and removes the healing mark once the node has healed.
    /// Returns `None` if the batch has to wait for space.
    pub(in crate::sim) fn write_pending_batch(
        &mut self,
        now: u64,
    ) -> Result<Option<Persist>, String> {
        let Some(batch) = self.batch.take() else { return Ok(None) };
        let before = self.log.position();
        let risen = self.keeper.rise(batch.level());
        let appended = risen.and_then(|()| self.log.append(&batch, &mut self.spare));
        if appended.as_ref().is_err_and(is_out_of_space) {
            self.batch = Some(batch);
            return Ok(None);
        }
        if let Err(error) =
            appended.and_then(|_| self.keeper.persist_newest_segment(self.log.segment()))
        {
            // Any part of the batch may be on disk.
            (self.batch, self.has_failed) = (Some(batch), true);
            return Err(format!("the log cannot be written: {error}"));
        }
        if batch.healed
            && let Err(error) = self.keeper.mark(Mark::Whole)
        {
            (self.batch, self.has_failed) = (Some(batch), true);
            return Err(format!("the healing mark cannot be removed: {error}"));
        }
        let after = self.log.position();
        self.last_record = if after.0 == before.0 { before } else { (after.0, 0) };
        (self.worked_at, self.is_sealed) = (now, false);
        Ok(Some(batch))
    }

    /// Returns whether the next segment needs to be prepared.
    pub(super) fn needs_next_segment(&self) -> bool {
        self.spare.file.is_none()
    }

    pub(in crate::sim) fn prepare_next_segment(&mut self) {
        if self.spare.file.is_none() {
            let number = self.log.segment() + 1;
            // Ignore a failure here. The same failure is reported later, when the log needs the
            // segment.
            self.spare.file = self.spare.make(number, self.log.parked().pop()).ok();
        }
    }

    /// Seals the log if it was idle for long enough.
    pub(super) fn seal_log_if_idle(&mut self, now: u64) -> Result<(), String> {
        if self.is_sealed || self.batch.is_some() || now < self.worked_at + SEAL_AFTER_MS {
            return Ok(());
        }
        self.is_sealed = true;
        let before = self.log.position();
        self.log.seal().map_err(|error| {
            self.has_failed = true;
            format!("the log cannot be sealed: {error}")
        })?;
        if self.log.position() != before {
            self.last_record = before;
        }
        Ok(())
    }

    /// Releases one segment. Returns the log's first index when there are no more segments to
    /// release.
    pub(in crate::sim) fn release_oldest_segment(
        &mut self,
        up_to: Index,
    ) -> Result<Option<Index>, String> {
        let released = self.log.release_oldest(up_to);
        let more = released.map_err(|error| format!("old log files cannot be removed: {error}"))?;
        if more {
            return Ok(None);
        }
        let first = self.log.first_index();
        let forgotten = self.snapshots.forget(first);
        forgotten.map_err(|error| format!("an old snapshot cannot be removed: {error}"))?;
        Ok(Some(first))
    }

    /// Deletes all spare files, and returns the log's first index.
    pub(super) fn delete_old_segments_and_snapshots(
        &mut self,
        cleanup: Cleanup,
    ) -> Result<Index, String> {
        let failed = |error| format!("old log files cannot be removed: {error}");
        while self.log.delete_oldest_file(cleanup.up_to).map_err(failed)? {}
        let removed = self.snapshots.keep_only_newest(cleanup.closes_sent_files);
        removed.map_err(|error| format!("an old snapshot cannot be removed: {error}"))?;
        Ok(self.log.first_index())
    }

    pub(in crate::sim) fn read_log(
        &self,
        read: &ReadLog,
    ) -> Result<Result<Vec<Entry>, LogGone>, String> {
        read_entries(&self.log.shared(), self.salt, read)
            .map(|result| result.map_err(|gone| LogGone { first_index: gone.first_index }))
            .map_err(|error| format!("synced entries cannot be read: {error}"))
    }

    /// Stores the large payloads of new entries.
    pub(super) fn store_payloads(&self, payloads: &[InEntry]) {
        lock(&self.log.shared()).keep(payloads);
    }

    /// Writes the image as a snapshot. Returns `None` if it does not fit.
    pub(super) fn write_snapshot(&mut self) -> Result<Option<(SnapshotMeta, u64)>, String> {
        let Some((meta, machine)) = self.image.take() else { return Ok(None) };
        match self.snapshots.write(&meta, Box::new(machine)) {
            Ok(bytes) => Ok(Some((meta, bytes))),
            Err(error) if error.is_out_of_space() => Ok(None),
            Err(error) => Err(format!("a snapshot cannot be written: {error}")),
        }
    }

    pub(super) fn log_sizes(&self) -> Vec<((Index, Index), u64)> {
        lock(&self.log.shared()).blocks.sizes()
    }

    pub(in crate::sim) fn log_room(&self) -> LogRoom {
        let allocated: u64 = lock(&self.log.shared()).segments.values().map(|it| it.1).sum();
        let prepared = self.spare.file.as_ref().and_then(|it| it.size().ok()).unwrap_or(0);
        let unused_bytes = allocated - self.log.used_bytes() + prepared;
        LogRoom { file_bytes: self.spare.bytes, unused_bytes }
    }

    pub(in crate::sim) fn is_next_segment_small(&self) -> bool {
        self.spare.is_small
    }

    /// Returns the free space once the next segment is prepared, if the disk's size is limited.
    pub(super) fn settled_free_bytes(&self) -> Option<u64> {
        let owed_bytes = if self.needs_next_segment() { self.spare.new_file_bytes() } else { 0 };
        self.disk.total_and_free_bytes().map(|(_, free)| free.saturating_sub(owed_bytes))
    }

    pub(in crate::sim) fn snapshots(&self) -> &Snapshots<SimDisk> {
        &self.snapshots
    }

    /// Simulates a crash during disk work. Each pending operation is skipped, interrupted or
    /// completed at random. The replica is not notified. Returns the batch that may be on disk, and
    /// the position of the last record.
    pub(in crate::sim) fn crash(mut self, rng: &mut Rng) -> (Option<Persist>, (u64, u64)) {
        let batch = self.batch.clone();
        let last_record = self.last_record;
        let mut cut_off = |disk: &SimDisk, calls: u64, work: &mut dyn FnMut()| {
            match rng.u32(0..4) {
                0 => return,
                1 => {}
                _ => disk.cut_after(rng.u64(0..calls)),
            }
            work();
            disk.mend();
        };
        let disk = self.disk.clone();
        if self.has_failed {
            return (batch, last_record);
        }
        if self.image.is_some() {
            cut_off(&disk, 8, &mut || drop(self.write_snapshot()));
        }
        if let Some(batch) = &self.batch {
            // Removing the healing mark takes five more calls, and so does recording a segment.
            let bytes: u64 = batch.entries.iter().map(|entry| entry.weight() as u64).sum();
            let may_roll = self.log.filled() + bytes > self.spare.bytes;
            let calls = 4 + 5 * (u64::from(batch.healed) + u64::from(may_roll));
            cut_off(&disk, calls, &mut || drop(self.write_pending_batch(0)));
        } else if !self.is_sealed {
            cut_off(&disk, 2, &mut || drop(self.log.seal()));
        }
        // The log requests the next segment once the current segment has a durable batch.
        if self.spare.file.is_none() && !self.has_failed {
            cut_off(&disk, 5, &mut || self.prepare_next_segment());
        }
        (batch, last_record)
    }
}

/// The state known to be durable on one disk, based on its completed batches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::sim) struct DurableState {
    pub(in crate::sim) hard: HardState,
    /// The last index of the snapshot that the log follows.
    base: Index,
    /// The first index of each term.
    runs: BTreeMap<Index, Term>,
    pub(in crate::sim) last: Index,
    /// The last index of the newest durable snapshot. The log may not reflect this snapshot yet.
    pub(in crate::sim) snapshot: Index,
    /// The disk is marked as healing, so it does not count towards a quorum.
    pub(in crate::sim) healing: bool,
    /// The disk's state before the damage. Delayed acknowledgements of that state still count, so
    /// the state is kept until the node has healed.
    lost: Option<Box<Self>>,
    /// The state of the node's previous disk. This state still counts while the disk is removed.
    removed_disk: Option<Box<Self>>,
}

impl DurableState {
    /// Resets to the empty state of a healing node.
    pub(super) fn reset_for_healing(&mut self) {
        let lost = std::mem::take(self);
        (self.healing, self.lost) = (true, Some(Box::new(Self { lost: None, ..lost })));
    }

    /// Replaces this disk with an empty one.
    pub(in crate::sim) fn swap_in_empty_disk(&mut self) {
        self.removed_disk = Some(Box::new(std::mem::take(self)));
    }

    /// Puts the previous disk back.
    pub(in crate::sim) fn restore_previous_disk(&mut self) {
        if let Some(old) = self.removed_disk.take() {
            *self = *old;
        }
    }

    /// Records a durable batch.
    pub(in crate::sim) fn record_batch(&mut self, batch: &Persist) {
        self.record_batch_without_healing_mark(batch);
        if batch.healed {
            (self.healing, self.lost) = (false, None);
        }
    }

    /// Records a batch without its healing mark. A later write stores the mark.
    pub(super) fn record_batch_without_healing_mark(&mut self, batch: &Persist) {
        if let Some(hard) = batch.hard_state {
            self.hard = hard;
        }
        if let Some(meta) = &batch.reset {
            self.runs.clear();
            (self.base, self.last) = (meta.index, meta.index);
        }
        if let Some(first) = batch.entries.first() {
            self.runs.split_off(&first.index);
        }
        for entry in &batch.entries {
            if self.runs.last_key_value().is_none_or(|(_, term)| *term != entry.term) {
                self.runs.insert(entry.index, entry.term);
            }
            self.last = entry.index;
        }
    }

    /// Returns an entry's term, or `None` if the entry is missing or compacted.
    pub(in crate::sim) fn term_at(&self, index: Index) -> Option<Term> {
        if index > self.last || index <= self.base {
            return None;
        }
        self.runs.range(..=index).next_back().map(|(_, term)| *term)
    }

    /// Returns whether an entry is durable here, in the log or the snapshot.
    pub(in crate::sim) fn has_entry(&self, index: Index, term: Term) -> bool {
        index <= self.base.max(self.snapshot) || self.term_at(index) == Some(term)
    }

    /// Returns whether this disk counts towards an entry's quorum. For a healing node, only its
    /// state before the damage counts.
    pub(in crate::sim) fn counts_for_quorum(&self, index: Index, term: Term) -> bool {
        if let Some(old) = &self.removed_disk {
            return old.counts_for_quorum(index, term);
        }
        match &self.lost {
            Some(lost) if self.healing => lost.has_entry(index, term),
            Some(_) | None => !self.healing && self.has_entry(index, term),
        }
    }

    /// Checks that recovery found exactly this state.
    pub(super) fn matches_recovered(&self, recovered: &Recovered, snapshot: Index) -> bool {
        let term = |index: Index| {
            let run = recovered.runs.iter().rev().find(|(first, _)| *first <= index);
            run.map(|(_, term)| *term)
        };
        let last = recovered.last_index;
        // If a snapshot replaced all segments, the log starts after the snapshot.
        let ends = last == self.last || recovered.runs.is_empty() && self.last <= snapshot;
        let same = self
            .runs
            .keys()
            .chain([&self.last])
            .filter(|index| **index >= recovered.first_index)
            .all(|index| self.term_at(*index) == term(*index) || *index <= self.base);
        let heals = recovered.healing == self.healing;
        recovered.hard_state == self.hard && ends && same && heals
    }
}

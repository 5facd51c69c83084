//! The segmented log: each batch is one record, one write and one sync. The files of released
//! segments are reused.

pub mod blocks;
pub(crate) mod next_segment;
pub mod payloads;
pub(crate) mod scrub;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::queue::payload_store::InEntry;
use crate::raft::effects::{Persist, ReadLog};
use crate::raft::message::{Entry, HardState};
use crate::seeded_bugs::{Bug, is_planted};
use crate::storage::disk::stopwatch::timed;
use crate::storage::disk::{Alarm, Disk, DiskFile, read_up_to, remove_if_present};
use crate::storage::error::is_out_of_space;
use crate::storage::format::{
    Found, HEADER_BYTES, Item, Place, RecordBuilder, items, read, read_next,
};
use crate::storage::log::blocks::Blocks;
use crate::storage::log::payloads::{Large, Payloads, Shelves, is_large};
use crate::types::{Index, Term};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The usual segment size. A larger batch gets a segment that is large enough for it.
    pub segment_bytes: u64,
    /// This many bytes of log are kept before a snapshot. A slightly lagging follower can then
    /// catch up from the log.
    pub log_keep_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self { segment_bytes: 16 << 20, log_keep_bytes: 64 << 20 }
    }
}

/// The size of each write that fills a new segment with zeroes. Each write is synced unless the log
/// is waiting for the segment. A log sync therefore waits for at most this many bytes of zeroes.
const ZEROES_BYTES: usize = 256 << 10;

/// The size of each write that copies a segment.
const COPY_BYTES: usize = 256 << 10;

/// After each write, [`Pace::Ahead`] sleeps for this many times the write's duration.
const ZEROES_PAUSE_FACTOR: u32 = 3;

/// Maximum sleep after one write, so that a slow disk does not cause even longer waits.
const ZEROES_PAUSE_MAX: Duration = Duration::from_millis(10);

/// How fast zeroes are written.
#[derive(Clone, Copy, Debug)]
pub enum Pace<'a> {
    /// The log is waiting for the segment.
    Full,
    /// The segment is prepared in the background. Pauses leave the CPU and the disk to other
    /// threads. The value counts the bytes used in the current segment. It becomes [`u64::MAX`]
    /// once the log is waiting. Preparation does not pause while that value exceeds the number of
    /// zeroed bytes.
    Ahead(&'a AtomicU64),
}

/// A segment's maximum overhead for a batch: its initial items and the blank header.
const HEADER_OVERHEAD_BYTES: u64 = 64;

/// At most this many released files are parked (kept for reuse). Further files are deleted, so that
/// disk space is freed when the log shrinks.
pub const PARKED_MAX: usize = 16;

/// Maximum total size of parked files. Very large segments are never parked.
const PARKED_BYTES_MAX: u64 = 256 << 20;

/// This many of the newest segments stay open, because they are read most often. A long log has
/// thousands of older segments, which are reopened for every read. Releasing an older segment
/// deletes its file, because only open files can be parked.
pub const OPEN_MAX: usize = 32;

/// Maximum open files of a log. Four files are added to the open segments and parked files. One is
/// the spare segment, and one is being prepared. Two old segments may be open, for reading entries
/// and a payload.
pub const LOG_FILES_MAX: usize = OPEN_MAX + PARKED_MAX + 4;

#[must_use]
pub fn segment_name(number: u64) -> String {
    format!("log-{number:016x}")
}

/// Returns the temporary name of a segment file that is being prepared or was released. Such files
/// are removed at startup.
fn temporary_segment_name(number: u64) -> String {
    format!("log.tmp-{number:016x}")
}

/// The file of a released segment, kept for reuse.
#[derive(Debug)]
pub struct Parked<F> {
    name: String,
    file: F,
}

/// Creates a segment from a parked file. Without a parked file, writes and syncs zeroes. The file
/// gets its segment name only when it is complete. Later writes then overwrite allocated blocks,
/// which avoids a file system journal commit.
pub fn make_segment<D: Disk>(
    disk: &D,
    number: u64,
    bytes: u64,
    pace: Pace<'_>,
    parked: Option<Parked<D::File>>,
) -> io::Result<D::File> {
    // Another process may have truncated the file.
    let parked = parked.filter(|it| it.file.size().is_ok_and(|size| size >= bytes));
    let Parked { name, file } = match parked {
        Some(parked) => parked,
        None => {
            let name = temporary_segment_name(number);
            let file = disk.create(&name)?;
            write_zeroes(&file, 0, bytes, pace)
                .map_err(|error| remove_file_if_disk_full(disk, &name, error))?;
            Parked { name, file }
        }
    };
    disk.rename(&name, &segment_name(number))?;
    if !is_planted(Bug::DirectoryNotSynced) {
        disk.sync_dir()?;
    }
    Ok(file)
}

/// Removes a segment's unfinished file if the disk is full, so that it does not keep the disk full.
fn remove_file_if_disk_full(disk: &impl Disk, name: &str, error: io::Error) -> io::Error {
    match is_out_of_space(&error) {
        true => remove_if_present(disk, name).err().unwrap_or(error),
        false => error,
    }
}

/// Writes zeroes from `from` to `to`, and syncs.
pub fn write_zeroes<F: DiskFile>(file: &F, from: u64, to: u64, pace: Pace<'_>) -> io::Result<()> {
    let longest =
        usize::try_from(to.saturating_sub(from)).unwrap_or(ZEROES_BYTES).min(ZEROES_BYTES);
    let zeroes = vec![0; longest];
    let mut at = from;
    while at < to {
        let count = usize::try_from(to - at).unwrap_or(ZEROES_BYTES).min(ZEROES_BYTES);
        let filled = match pace {
            Pace::Full => u64::MAX,
            Pace::Ahead(filled) => filled.load(Ordering::Relaxed),
        };
        let (written, took) = timed(|| {
            file.write_at(zeroes.get(..count).unwrap_or_default(), at)?;
            if filled == u64::MAX { Ok(()) } else { file.sync() }
        });
        written?;
        if filled <= at {
            std::thread::sleep((took * ZEROES_PAUSE_FACTOR).min(ZEROES_PAUSE_MAX));
        }
        at += count as u64;
    }
    file.sync()
}

pub trait Segments<F> {
    /// Returns an empty segment, which the log extends if necessary. It may reuse a parked file.
    fn next(&mut self, number: u64, parked: &mut Vec<Parked<F>>) -> io::Result<F>;

    /// Never called. Programs written for 0.2.0 may use it.
    fn is_bulk(&self) -> bool {
        false
    }
}

/// Creates each segment on demand.
#[derive(Debug)]
pub struct MakeNow<'a, D: Disk> {
    pub disk: &'a D,
    pub bytes: u64,
}

impl<D: Disk> Segments<D::File> for MakeNow<'_, D> {
    fn next(&mut self, number: u64, parked: &mut Vec<Parked<D::File>>) -> io::Result<D::File> {
        make_segment(self.disk, number, self.bytes, Pace::Full, parked.pop())
    }
}

/// The segments by number, with their sizes. Only the newest [`OPEN_MAX`] have an open file.
pub type Files<F> = BTreeMap<u64, (Option<Arc<F>>, u64)>;

/// What the writer and the readers of a log share.
#[derive(Debug)]
pub struct Catalogue<F> {
    /// The positions of the entries.
    pub blocks: Blocks,
    pub segments: Files<F>,
    /// Opens a segment that has no open file.
    pub opener: Opener<F>,
    /// The positions of large payloads.
    pub payloads: Payloads,
    /// Creates the handles through which payloads are read.
    pub shelves: Shelves,
    /// Receives read failures.
    pub alarm: Alarm,
    /// A reader holds this lock while it reads a payload from an old segment.
    pub old: Arc<Mutex<()>>,
}

impl<F> Catalogue<F> {
    /// Evicts the large payloads of applied entries from memory.
    pub fn keep(&mut self, bodies: &[InEntry]) {
        self.payloads.keep(bodies, &self.shelves);
    }
}

/// Opens a segment's file by its number.
pub struct Opener<F>(Arc<dyn Fn(u64) -> io::Result<F> + Send + Sync>);

impl<F> Opener<F> {
    pub fn of<D: Disk<File = F>>(disk: &D) -> Self {
        let disk = disk.clone();
        Self(Arc::new(move |number| disk.open(&segment_name(number))))
    }

    /// Fails with `NotFound` if the segment was released.
    pub fn open(&self, number: u64) -> io::Result<F> {
        self.0(number)
    }
}

impl<F> Clone for Opener<F> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<F> fmt::Debug for Opener<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Opener")
    }
}

/// Locked only for lookups, never during disk I/O.
pub type Shared<F> = Arc<Mutex<Catalogue<F>>>;

pub fn lock<F>(shared: &Shared<F>) -> MutexGuard<'_, Catalogue<F>> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The log's writer.
#[derive(Debug)]
pub struct Log<D: Disk> {
    pub(super) disk: D,
    pub(super) salt: u64,
    pub(super) options: Options,
    pub(super) shared: Shared<D::File>,
    /// The current segment's number, file and size, and the offset of the next record.
    pub(super) number: u64,
    pub(super) file: Arc<D::File>,
    pub(super) bytes: u64,
    pub(super) offset: u64,
    /// The last record's number and offset.
    pub(super) seq: u64,
    pub(super) last_offset: u64,
    pub(super) hard: HardState,
    pub(super) commit_index: Index,
    pub(super) builder: RecordBuilder,
    /// The large entries of the record being built. Their offsets are relative to the record's
    /// start.
    pub(super) large: Vec<Large>,
    /// At most [`PARKED_MAX`] files. Each file has the usual size and no reader.
    pub(super) parked: Vec<Parked<D::File>>,
    /// The newest damaged segment. This segment and all earlier segments are neither kept for
    /// followers nor reused.
    pub(super) retired: Option<u64>,
}

/// The cost of writing one batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    pub bytes: u64,
    pub sync: Duration,
}

impl<D: Disk> Log<D> {
    /// Writes a batch and syncs it. A batch that would leave a gap is rejected before any write.
    ///
    /// If there is no space for a new segment, the error has the system's kind, nothing was
    /// written, and the call may be repeated. After any other error, the log must not be used,
    /// because any part of the batch may be on disk.
    pub fn append(
        &mut self,
        batch: &Persist,
        segments: &mut dyn Segments<D::File>,
    ) -> io::Result<Cost> {
        self.check_contiguous(batch)?;
        self.hard = batch.hard_state.unwrap_or(self.hard);
        self.commit_index = self.commit_index.max(batch.commit_index);
        self.build_record(batch);
        if !self.has_room_for_record() {
            self.switch_to_next_segment(self.builder.bytes() + HEADER_OVERHEAD_BYTES, segments)?;
        }
        if self.offset == 0 {
            let last = lock(&self.shared).blocks.last_index();
            self.start_record();
            self.builder.add(&Item::Base(last));
            self.builder.add(&Item::HardState(self.hard));
            self.add_batch_items_to_record(batch);
        }
        let place = Place { salt: self.salt, segment: self.number };
        let length = self.builder.bytes();
        let fatal = |error| if is_out_of_space(&error) { io::Error::other(error) } else { error };
        self.file.write_at(self.builder.finish(place, self.seq + 1), self.offset).map_err(fatal)?;
        let (synced, sync) = timed(|| self.file.sync());
        synced.map_err(fatal)?;
        self.seq += 1;
        self.last_offset = self.offset;
        self.record_batch_position(batch, self.offset, self.offset + length)?;
        self.offset += length;
        Ok(Cost { bytes: length, sync })
    }

    /// Writes and syncs an empty record. Recovery can then distinguish damage to the last batch
    /// from a torn write. The log thread calls this when idle. The call does nothing at the start
    /// or end of a segment. Errors have the same meaning as in [`Log::append`].
    pub fn seal(&mut self) -> io::Result<()> {
        self.builder.begin();
        if self.offset == 0 || !self.has_room_for_record() {
            return Ok(());
        }
        let place = Place { salt: self.salt, segment: self.number };
        let length = self.builder.bytes();
        self.file.write_at(self.builder.finish(place, self.seq + 1), self.offset)?;
        self.file.sync()?;
        self.seq += 1;
        self.last_offset = self.offset;
        self.offset += length;
        Ok(())
    }

    /// Returns whether the segment has room for the current record and a blank header.
    fn has_room_for_record(&self) -> bool {
        self.offset + self.builder.bytes() + HEADER_BYTES as u64 <= self.bytes
    }

    /// Checks that a batch leaves no gap in the log. On disk, a gap would look like damage at the
    /// next start.
    fn check_contiguous(&self, batch: &Persist) -> io::Result<()> {
        let Some(first) = batch.entries.first() else { return Ok(()) };
        let (base, last) = match &batch.reset {
            Some(meta) => (meta.index, meta.index),
            None => {
                let catalogue = lock(&self.shared);
                (catalogue.blocks.first_index().prev(), catalogue.blocks.last_index())
            }
        };
        let mut expected = first.index;
        let joined = batch.entries.iter().all(|entry| {
            let follows = entry.index == expected;
            expected = expected.next();
            follows
        });
        if joined && first.index > base && first.index <= last.next() {
            return Ok(());
        }
        let first = first.index;
        Err(io::Error::other(format!(
            "cannot append at index {first}: the log starts after {base} and ends at {last}"
        )))
    }

    fn start_record(&mut self) {
        self.builder.begin();
        self.large.clear();
    }

    fn build_record(&mut self, batch: &Persist) {
        self.start_record();
        if let Some(hard) = batch.hard_state {
            self.builder.add(&Item::HardState(hard));
        }
        self.add_batch_items_to_record(batch);
    }

    fn add_batch_items_to_record(&mut self, batch: &Persist) {
        if let Some(meta) = &batch.reset {
            self.builder.add(&Item::Reset(meta.clone()));
        }
        for entry in &batch.entries {
            self.builder.add_entry(entry);
            if is_large(entry) {
                let at = self.builder.bytes() - entry.data.len() as u64;
                self.large.push(Large { index: entry.index, term: entry.term, segment: 0, at });
            }
        }
        self.builder.add(&Item::Commit(self.commit_index));
    }

    fn switch_to_next_segment(
        &mut self,
        bytes_min: u64,
        segments: &mut dyn Segments<D::File>,
    ) -> io::Result<()> {
        let number = self.number + 1;
        let file = segments.next(number, &mut self.parked)?;
        let mut bytes = file.size()?;
        if bytes < bytes_min {
            // Leave room for the record that seals the log.
            let bytes_min = bytes_min + HEADER_BYTES as u64;
            write_zeroes(&file, bytes, bytes_min, Pace::Full).map_err(|error| {
                remove_file_if_disk_full(&self.disk, &segment_name(number), error)
            })?;
            bytes = bytes_min;
        }
        self.file = Arc::new(file);
        (self.number, self.bytes, self.offset) = (number, bytes, 0);
        let mut catalogue = lock(&self.shared);
        catalogue.segments.insert(number, (Some(Arc::clone(&self.file)), bytes));
        let former =
            number.checked_sub(OPEN_MAX as u64).and_then(|old| catalogue.segments.get_mut(&old));
        let closed = former.and_then(|(file, _)| file.take());
        drop(catalogue);
        drop(closed);
        Ok(())
    }

    /// Records a batch's position in the catalogue.
    fn record_batch_position(&mut self, batch: &Persist, from: u64, to: u64) -> io::Result<()> {
        let mut catalogue = lock(&self.shared);
        if let Some(meta) = &batch.reset {
            catalogue.blocks.reset(meta.index);
            catalogue.payloads.reset();
        }
        if let Some(first) = batch.entries.first() {
            catalogue.payloads.truncate(first.index);
            let terms: Vec<Term> = batch.entries.iter().map(|entry| entry.term).collect();
            catalogue
                .blocks
                .append(first.index, &terms, self.number, from, to)
                .map_err(io::Error::other)?;
        }
        for large in self.large.drain(..) {
            let at = from + large.at;
            catalogue.payloads.append(Large { segment: self.number, at, ..large });
        }
        Ok(())
    }

    /// Releases the oldest segment if all its entries are at or below `up_to`. At least
    /// [`Options::log_keep_bytes`] of log must remain. Returns whether a segment was released.
    ///
    /// Each call releases only one segment. A release needs a directory sync, and the caller may
    /// have entries to write. A file of the usual size is parked if no reader holds it. Parked
    /// files are limited to [`PARKED_MAX`] and 256 MiB. Errors have the same meaning as in
    /// [`Log::append`].
    pub fn release_oldest(&mut self, up_to: Index) -> io::Result<bool> {
        self.try_recycle_or_delete_oldest(up_to, true)
    }

    /// Like [`Log::release_oldest`], but keeps no log for followers and no file for reuse. Once no
    /// segment is left to release, each call removes a parked file.
    pub(crate) fn delete_oldest_file(&mut self, up_to: Index) -> io::Result<bool> {
        Ok(self.try_recycle_or_delete_oldest(up_to, false)? || self.remove_recyclable_file()?)
    }

    fn try_recycle_or_delete_oldest(&mut self, up_to: Index, keeps: bool) -> io::Result<bool> {
        let (number, file, bytes) = {
            let mut catalogue = lock(&self.shared);
            let Some((number, _)) = catalogue.segments.first_key_value() else { return Ok(false) };
            let number = *number;
            // A repair releases the segment even if a backup is reading it. That backup fails.
            let is_held =
                catalogue.payloads.is_segment_pinned(number) && Some(number) > self.retired;
            if number >= self.number || is_held {
                return Ok(false);
            }
            let covered = catalogue.blocks.last_in(number).is_none_or(|last| last <= up_to);
            let closed = catalogue.segments.range(number + 1..self.number);
            let younger = closed.map(|(_, (_, bytes))| bytes).sum::<u64>() + self.offset;
            let is_wanted =
                keeps && younger < self.options.log_keep_bytes && Some(number) > self.retired;
            if !covered || is_wanted {
                return Ok(false);
            }
            let Some((file, bytes)) = catalogue.segments.remove(&number) else { return Ok(false) };
            catalogue.blocks.release(number + 1);
            catalogue.payloads.release(number + 1);
            (number, file, bytes)
        };
        // New readers can no longer find the file, but earlier readers may still hold it. A reader
        // that opens the file by name either gets the old contents or finds no file. That file
        // cannot be overwritten, because only files that are open here are parked.
        let with_it = self.parked.len() + 1;
        let is_kept = keeps
            && bytes == self.options.segment_bytes
            && Some(number) > self.retired
            && with_it <= PARKED_MAX
            && bytes.saturating_mul(with_it as u64) <= PARKED_BYTES_MAX;
        let parked = file.and_then(Arc::into_inner).filter(|_| is_kept);
        let mut parked = parked.map(|file| Parked { name: temporary_segment_name(number), file });
        match &parked {
            Some(Parked { name, .. }) => match self.disk.rename(&segment_name(number), name) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => parked = None,
                renamed => renamed?,
            },
            None => remove_if_present(&self.disk, &segment_name(number))?,
        }
        // Sync before the next release, so that a power cut leaves no hole in the log. Also sync
        // before reuse, so that a power cut cannot restore the file's old name.
        self.disk.sync_dir()?;
        self.parked.extend(parked);
        Ok(true)
    }

    /// Returns whether a reader, such as a backup, keeps the oldest segment from being released.
    pub(super) fn is_oldest_segment_pinned(&self) -> bool {
        let catalogue = lock(&self.shared);
        catalogue
            .segments
            .keys()
            .next()
            .is_some_and(|oldest| catalogue.payloads.is_segment_pinned(*oldest))
    }

    /// Stops writing to a damaged segment, so that the segment can be released after a snapshot.
    pub(super) fn stop_writing_damaged_segment(
        &mut self,
        number: u64,
        segments: &mut dyn Segments<D::File>,
    ) -> io::Result<()> {
        self.retired = self.retired.max(Some(number));
        if number == self.number { self.start_segment(segments) } else { Ok(()) }
    }

    /// Continues in a new segment.
    pub(super) fn start_segment(&mut self, segments: &mut dyn Segments<D::File>) -> io::Result<()> {
        self.switch_to_next_segment(2 * HEADER_OVERHEAD_BYTES, segments)?;
        // A segment's first record repeats the term and vote, because older segments will be
        // released.
        self.append(&Persist::default(), segments).map(drop)
    }

    /// Durably copies a segment's open file to the name that it has lost, and uses the copy.
    pub(super) fn restore_segment(&mut self, number: u64, lost: &D::File) -> io::Result<()> {
        let name = temporary_segment_name(number);
        let copy = Arc::new(self.disk.create(&name)?);
        for at in (0..lost.size()?).step_by(COPY_BYTES) {
            copy.write_at(&read_up_to(lost, at, COPY_BYTES)?, at)?;
        }
        copy.sync()?;
        self.disk.rename(&name, &segment_name(number))?;
        self.disk.sync_dir()?;
        if number == self.number {
            self.file = Arc::clone(&copy);
        }
        if let Some((file, _)) = lock(&self.shared).segments.get_mut(&number) {
            *file = Some(copy);
        }
        Ok(())
    }

    /// Returns whether the last record's header is still in its file. If an older copy has
    /// overwritten the file, a restart would find a valid but shorter log.
    pub(super) fn is_last_record_on_disk(&self) -> bool {
        let place = Place { salt: self.salt, segment: self.number };
        read_up_to(&*self.file, self.last_offset, HEADER_BYTES).is_ok_and(|header| {
            let found = read_next(&header, place, self.seq.checked_sub(1));
            header.len() == HEADER_BYTES && matches!(found, Found::Record(_) | Found::Cut)
        })
    }

    /// Removes one parked file, and returns whether there was one. The directory is not synced,
    /// because such files are removed at startup anyway.
    pub(super) fn remove_recyclable_file(&mut self) -> io::Result<bool> {
        let Some(parked) = self.parked.pop() else { return Ok(false) };
        remove_if_present(&self.disk, &parked.name).map(|()| true)
    }

    pub fn parked(&mut self) -> &mut Vec<Parked<D::File>> {
        &mut self.parked
    }

    /// Returns the first entry that has not been released.
    #[must_use]
    pub fn first_index(&self) -> Index {
        lock(&self.shared).blocks.first_index()
    }

    #[must_use]
    pub fn disk(&self) -> &D {
        &self.disk
    }

    #[must_use]
    pub fn shared(&self) -> Shared<D::File> {
        Arc::clone(&self.shared)
    }

    /// Returns whether no record was ever written.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.seq == 0
    }

    /// Returns the segment number and offset of the next record.
    #[must_use]
    pub fn position(&self) -> (u64, u64) {
        (self.number, self.offset)
    }

    /// Returns the number of the current segment.
    #[must_use]
    pub fn segment(&self) -> u64 {
        self.number
    }

    /// Returns the bytes used in the current segment.
    #[must_use]
    pub fn filled(&self) -> u64 {
        self.offset
    }

    /// Returns the size of all older segments plus the used part of the current one.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        let catalogue = lock(&self.shared);
        let closed = catalogue.segments.range(..self.number);
        closed.map(|(_, (_, bytes))| bytes).sum::<u64>() + self.offset
    }
}

/// The requested entries were released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gone {
    /// The first entry still on disk.
    pub first_index: Index,
}

/// Reads consecutive entries from `from` up to `to` or the end of the log. Returns at most
/// `bytes_max` bytes of data, but at least one entry. Damage is an error.
pub fn read_entries<F: DiskFile>(
    shared: &Shared<F>,
    salt: u64,
    read_log: &ReadLog,
) -> io::Result<Result<Vec<Entry>, Gone>> {
    read_entries_tracking_segment(shared, salt, read_log, &mut None)
}

/// Like `read_entries`, but also sets `segment` to the segment of the last attempted read.
pub(super) fn read_entries_tracking_segment<F: DiskFile>(
    shared: &Shared<F>,
    salt: u64,
    read_log: &ReadLog,
    segment: &mut Option<u64>,
) -> io::Result<Result<Vec<Entry>, Gone>> {
    let mut plan = Vec::new();
    let opener;
    {
        let catalogue = lock(shared);
        let first_index = catalogue.blocks.first_index();
        if read_log.from < first_index {
            return Ok(Err(Gone { first_index }));
        }
        for block in catalogue.blocks.covering(read_log.from, read_log.to) {
            let Some((file, _)) = catalogue.segments.get(&block.segment) else {
                return Err(io::Error::other(format!("segment {} is missing", block.segment)));
            };
            plan.push((block, file.clone()));
        }
        opener = catalogue.opener.clone();
    }
    let mut entries: Vec<Entry> = Vec::new();
    let mut bytes = 0;
    let mut buffer = Vec::new();
    let mut opened: Option<(u64, Arc<F>)> = None;
    for (block, file) in plan {
        *segment = Some(block.segment);
        let kept = opened.take().filter(|(number, _)| *number == block.segment);
        let file = match file.or(kept.map(|(_, file)| file)) {
            Some(file) => file,
            None => match opener.open(block.segment) {
                Ok(file) => Arc::new(file),
                Err(error) => {
                    // The segment may have been released since the plan was made.
                    let first_index = lock(shared).blocks.first_index();
                    let is_gone = error.kind() == io::ErrorKind::NotFound;
                    if is_gone && read_log.from < first_index {
                        return Ok(Err(Gone { first_index }));
                    }
                    return Err(error);
                }
            },
        };
        opened = Some((block.segment, Arc::clone(&file)));
        let place = Place { salt, segment: block.segment };
        let damaged = |what: &str| {
            let name = segment_name(block.segment);
            io::Error::other(format!("{name} is damaged after byte {}: {what}", block.from))
        };
        let length = usize::try_from(block.to - block.from).map_err(io::Error::other)?;
        buffer.resize(length, 0);
        if file.read_at(&mut buffer, block.from)? < length {
            return Err(damaged("it is truncated"));
        }
        let mut rest = buffer.as_slice();
        while !rest.is_empty() {
            let Found::Record(record) = read(rest, place) else {
                return Err(damaged("a record cannot be read"));
            };
            rest = rest.get(record.len()..).unwrap_or_default();
            let mut full = false;
            items(record.payload, |item| {
                let Item::Entry(entry) = item else { return };
                let next = entries.last().map_or(read_log.from, |last| last.index.next());
                if entry.index != next || entry.index > block.last.min(read_log.to) || full {
                    return;
                }
                full = !entries.is_empty() && bytes + entry.data.len() > read_log.bytes_max;
                if !full {
                    bytes += entry.data.len();
                    entries.push(entry);
                }
            })
            .map_err(|why| damaged(why.what()))?;
            if full {
                return Ok(Ok(entries));
            }
        }
    }
    Ok(Ok(entries))
}

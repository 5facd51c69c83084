//! Snapshot files: written under a temporary name, and sent, received and loaded in chunks.
//!
//! A transfer sends the file's bytes unchanged.

mod error;
pub mod file;
pub(crate) mod integrity;

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::collections;
use crate::queue::machine::Machine;
use crate::queue::payload_store::{InRecord, Move, Shelf, Stored};
use crate::raft::message::SnapshotMeta;
use crate::seeded_bugs::{Bug, is_planted};
use crate::storage::disk::stopwatch::now;
use crate::storage::disk::{Alarm, Directory, Disk, DiskFile, read_up_to, remove_if_present};
use crate::storage::error::is_out_of_space;
use crate::storage::format::NUMBER_MAX;
use crate::storage::identity::Keeper;
use crate::storage::payload_files;
pub use crate::storage::snapshot::error::SnapshotError;
use crate::storage::snapshot::error::WriteAbandoned;
pub use crate::storage::snapshot::file::{Push, SnapshotFile};
use crate::storage::snapshot::file::{SYNC_BYTES, Writer, read_head, scan};
use crate::types::Index;

/// The name of a snapshot that is being written.
pub const UNFINISHED: &str = "snap.tmp";

/// After this node takes its own snapshot, an interrupted transfer stays resumable for this long.
const PARTIAL_TTL: Duration = Duration::from_secs(600);

/// The prefix of files that are being received.
const PARTIAL_PREFIX: &str = "snap.part-";

/// The number of snapshots kept: the newest, and one older snapshot as a fallback.
const KEPT: usize = 2;

/// Maximum files open for sending. The limit exceeds the number of peers in a cluster. Beyond this
/// limit, the oldest file is closed. If that file was removed, its transfer restarts with a newer
/// snapshot.
const SENDING_MAX: usize = 8;

/// Maximum open snapshot files. The limit covers the files being sent and the files that hold
/// payloads. It adds one file each for receiving, writing and reading.
pub const SNAPSHOT_FILES_MAX: usize = SENDING_MAX + 3 + KEPT;

/// A transfer into this directory.
#[derive(Debug)]
struct Incoming<F> {
    file: Arc<F>,
    offer: SnapshotFile,
    at: u64,
    synced: u64,
    /// When the last chunk arrived.
    last_active: Instant,
}

/// A file whose header is unreadable. The file stays in place, and its name supplies the index.
#[derive(Clone, Debug)]
struct UnreadableFile {
    index: Index,
    name: String,
    what: String,
}

#[derive(Debug)]
struct State<F> {
    /// Sorted by index, without duplicate ids.
    known: Vec<SnapshotFile>,
    unreadable: Vec<UnreadableFile>,
    /// Files being sent, oldest first. These files stay open, so that they remain readable after
    /// removal.
    sending: VecDeque<([u8; 16], Arc<F>)>,
}

/// The snapshot files of one directory. Clones share the files. Calls block on disk I/O.
pub struct Snapshots<D: Disk = Directory> {
    disk: D,
    /// Locked only for lookups, never during disk I/O.
    state: Arc<Mutex<State<D::File>>>,
    /// Each transfer call holds this lock throughout, so that a new offer cannot change a file
    /// during verification.
    incoming: Arc<Mutex<Option<Incoming<D::File>>>>,
    /// The size of the partly received file. The Raft thread reads it, and cannot wait for a lock.
    partial_bytes: Arc<AtomicU64>,
    /// Raised when a received file cannot be written or a stored file cannot be read.
    alarm: Alarm,
    keeper: Option<Keeper<D>>,
}

impl<D: Disk> Clone for Snapshots<D> {
    fn clone(&self) -> Self {
        Self {
            disk: self.disk.clone(),
            state: Arc::clone(&self.state),
            incoming: Arc::clone(&self.incoming),
            partial_bytes: Arc::clone(&self.partial_bytes),
            alarm: self.alarm.clone(),
            keeper: self.keeper.clone(),
        }
    }
}

impl<D: Disk> fmt::Debug for Snapshots<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshots").finish_non_exhaustive()
    }
}

/// Consumes a record and its large payloads. Returns whether to continue.
pub type Take<'a> = dyn FnMut(&[u8], Vec<InRecord>) -> bool + 'a;

/// State that can be written as a snapshot.
pub trait Image: Send {
    /// Passes each record to `take`. An error abandons the snapshot.
    fn hand_out(self: Box<Self>, take: &mut Take<'_>) -> Result<(), String>;
}

pub type Source = Box<dyn Image>;

/// Records without large payloads.
impl<F: FnOnce(&mut dyn FnMut(&[u8]) -> bool) + Send> Image for F {
    fn hand_out(self: Box<Self>, take: &mut Take<'_>) -> Result<(), String> {
        self(&mut |record| take(record, Vec::new()));
        Ok(())
    }
}

impl Image for Machine {
    fn hand_out(self: Box<Self>, take: &mut Take<'_>) -> Result<(), String> {
        for part in self.parts() {
            let part = part.map_err(|job| format!("the payload of job {job} cannot be read"))?;
            if !take(&part.record, part.bodies) {
                break;
            }
        }
        Ok(())
    }
}

pub(super) fn snapshot_file_name(file: &SnapshotFile) -> String {
    format!("snap-{:016x}-{:016x}-{}", file.meta.index.0, file.meta.term.0, hex::encode(file.id))
}

fn partial_file_name(id: &[u8; 16]) -> String {
    format!("{PARTIAL_PREFIX}{}", hex::encode(id))
}

/// Returns the index in a file's name. A file whose name has no index is treated as the newest.
pub(super) fn index_from_name(name: &str) -> Index {
    let digits = name.strip_prefix("snap-").and_then(|rest| rest.get(..16));
    let index = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
    Index(index.unwrap_or(NUMBER_MAX).min(NUMBER_MAX))
}

/// The large payloads of a snapshot that is being written, in file order. As soon as a payload's
/// record is flushed, reads of that payload go to the new file.
struct PayloadMoves {
    shelf: Arc<dyn Shelf>,
    /// The end of each payload's record, and the payload's own offset.
    bodies: VecDeque<(u64, u64, Arc<Stored>)>,
    moved: Vec<Move>,
}

impl PayloadMoves {
    fn add_record(&mut self, at: u64, record_bytes: usize, bodies: Vec<InRecord>) {
        let end = at + record_bytes as u64;
        self.bodies.extend(bodies.into_iter().map(|it| (end, at + it.at as u64, it.body)));
    }

    /// Redirects the payloads in the first `readable` bytes.
    fn redirect_flushed_payloads(&mut self, readable: u64) {
        while let Some((_, at, body)) = self.bodies.pop_front_if(|(end, ..)| *end <= readable) {
            self.moved.push(body.move_tentatively(&self.shelf, at));
        }
    }
}

/// Writes and syncs a snapshot's contents, and returns their size.
fn write_contents_and_sync<F: DiskFile>(
    file: &F,
    head: &SnapshotFile,
    source: Source,
    moving: &mut PayloadMoves,
) -> Result<u64, SnapshotError> {
    let mut writer = Writer::new(file);
    writer.write_header(&head.meta, &head.id)?;
    let mut fault = None;
    let handed_out = source.hand_out(&mut |record, bodies| match writer.write_record(record) {
        Ok(at) => {
            moving.add_record(at, record.len(), bodies);
            moving.redirect_flushed_payloads(writer.flushed_bytes());
            true
        }
        Err(error) => {
            fault = Some(error);
            false
        }
    });
    if let Some(error) = fault {
        return Err(error.into());
    }
    handed_out.map_err(|why| io::Error::other(WriteAbandoned(why)))?;
    let bytes = writer.write_trailer()?;
    moving.redirect_flushed_payloads(bytes);
    file.sync()?;
    writer.check_not_truncated()?;
    Ok(bytes)
}

impl<D: Disk> Snapshots<D> {
    /// Scans the directory, and removes an unfinished local snapshot. Partly received files are
    /// kept, so that their transfers can resume. Files with a damaged header are left to
    /// [`Snapshots::load`].
    pub fn open(disk: &D) -> Result<Self, SnapshotError> {
        let names = disk.list()?;
        let found = Self::from_names(disk, names.clone())?;
        if names.iter().any(|name| name == UNFINISHED) {
            disk.remove(UNFINISHED)?;
        }
        // An unreadable partial file must not prevent the start.
        let partials = names.iter().filter(|name| name.starts_with(PARTIAL_PREFIX));
        let sizes = partials.filter_map(|name| disk.open(name).and_then(|it| it.size()).ok());
        found.set_partial_bytes(sizes.sum());
        // After a crash, a rename may be visible but not yet durable.
        disk.sync_dir()?;
        Ok(found)
    }

    /// Scans these files without changing anything.
    pub(super) fn from_names(disk: &D, names: Vec<String>) -> Result<Self, SnapshotError> {
        let (mut known, mut unreadable) = (Vec::new(), Vec::new());
        for name in names {
            if name.starts_with("snap-") {
                let file = disk.open(&name)?;
                match read_head(&file, &name) {
                    Ok((head, _start)) if snapshot_file_name(&head) == name => known.push(head),
                    Ok(_other) => {
                        let what = "its header does not match its file name".into();
                        unreadable.push(UnreadableFile {
                            index: index_from_name(&name),
                            name,
                            what,
                        });
                    }
                    Err(SnapshotError::Damaged { what, .. }) => {
                        unreadable.push(UnreadableFile {
                            index: index_from_name(&name),
                            name,
                            what,
                        });
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        collections::sort_by_key(&mut known, |file| file.meta.index);
        let state = State { known, unreadable, sending: VecDeque::new() };
        Ok(Self {
            disk: disk.clone(),
            state: Arc::new(Mutex::new(state)),
            incoming: Arc::default(),
            partial_bytes: Arc::default(),
            alarm: Alarm::default(),
            keeper: None,
        })
    }

    /// Sets the alarm for a failed write of a received file. Such a failure stops the node,
    /// unless the disk is only full.
    #[must_use]
    pub fn with_alarm(self, alarm: Alarm) -> Self {
        Self { alarm, ..self }
    }

    /// Sets the identity that records the level of received snapshots.
    #[must_use]
    pub fn with_keeper(self, keeper: Keeper<D>) -> Self {
        Self { keeper: Some(keeper), ..self }
    }

    fn lock_state(&self) -> MutexGuard<'_, State<D::File>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_incoming(&self) -> MutexGuard<'_, Option<Incoming<D::File>>> {
        self.incoming.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Raises the alarm if a write of a received file failed. If the disk is only full, removes the
    /// file instead.
    fn handle_received_file_write_error<T>(
        &self,
        outcome: Result<T, SnapshotError>,
    ) -> Result<T, SnapshotError> {
        if let Err(error) = &outcome
            && !(error.is_out_of_space() && self.remove_partials().is_ok())
        {
            self.alarm.raise(format!("a received snapshot cannot be written: {error}"));
        }
        outcome
    }

    /// Returns the index of the newest snapshot, even if it is damaged.
    #[must_use]
    pub fn reach(&self) -> Index {
        let state = self.lock_state();
        let known = state.known.iter().map(|file| file.meta.index);
        known.chain(state.unreadable.iter().map(|file| file.index)).max().unwrap_or_default()
    }

    /// Returns the newest complete snapshot.
    #[must_use]
    pub fn newest(&self) -> Option<SnapshotFile> {
        self.lock_state().known.last().cloned()
    }

    /// Returns the space that the next offer gains, by resuming or deleting a partial file.
    pub(crate) fn partial_bytes(&self) -> u64 {
        self.partial_bytes.load(Ordering::Relaxed)
    }

    fn set_partial_bytes(&self, bytes: u64) {
        self.partial_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns the sizes of the second newest and the newest file. A missing file has size 0.
    pub(crate) fn two_newest_sizes(&self) -> [u64; 2] {
        let state = self.lock_state();
        [1, 0].map(|age| state.known.iter().rev().nth(age).map_or(0, |file| file.bytes))
    }

    /// Durably writes an image as a snapshot, and returns its size. If the disk is full or the
    /// source unreadable, nothing has changed. After any other error, the next start removes the
    /// temporary file.
    pub fn write(&self, meta: &SnapshotMeta, source: Source) -> Result<u64, SnapshotError> {
        let id = fastrand::u128(..).to_be_bytes();
        let file = Arc::new(self.disk.create(UNFINISHED)?);
        let mut written = SnapshotFile { meta: meta.clone(), id, bytes: 0 };
        let shelf = self.new_payload_reader(&file, &written);
        let mut moving = PayloadMoves { shelf, bodies: VecDeque::new(), moved: Vec::new() };
        written.bytes = match write_contents_and_sync(&*file, &written, source, &mut moving) {
            Ok(bytes) => bytes,
            Err(error) if error.is_write_abandoned() || error.is_out_of_space() => {
                // Redirect the payloads back. Otherwise this file would keep its disk space.
                moving.moved.into_iter().for_each(|moved| moved.undo(&moving.shelf));
                // A reader may still be using this file, so the next snapshot must not truncate it.
                self.disk.remove(UNFINISHED)?;
                return Err(error);
            }
            Err(error) => return Err(error),
        };
        drop(moving);
        // From here on, payloads are read from this file, so no failure can be undone.
        let fatal = |error| if is_out_of_space(&error) { io::Error::other(error) } else { error };
        self.disk.rename(UNFINISHED, &snapshot_file_name(&written)).map_err(fatal)?;
        self.disk.sync_dir().map_err(fatal)?;
        let bytes = written.bytes;
        self.add_file_and_prune(written)?;
        Ok(bytes)
    }

    fn new_payload_reader(&self, file: &Arc<D::File>, of: &SnapshotFile) -> Arc<dyn Shelf> {
        Arc::new(payload_files::Snapshot::new(file, snapshot_file_name(of), &self.alarm))
    }

    /// Adds a complete file, and removes all but the newest [`KEPT`] files. A file that arrives
    /// late never displaces a file with a higher index.
    fn add_file_and_prune(&self, file: SnapshotFile) -> Result<(), SnapshotError> {
        let surplus: Vec<SnapshotFile> = {
            let mut state = self.lock_state();
            // The same file may have been received twice.
            state.known.retain(|known| known.id != file.id);
            state.known.push(file);
            collections::sort_by_key(&mut state.known, |file| file.meta.index);
            let surplus = state.known.len().saturating_sub(KEPT);
            state.known.drain(..surplus).collect()
        };
        self.remove(&surplus)
    }

    /// Removes snapshots that leave a gap before `log_first`, the log's first index. The newest
    /// always stays.
    pub fn forget(&self, log_first: Index) -> Result<(), SnapshotError> {
        let useless: Vec<SnapshotFile> = {
            let mut state = self.lock_state();
            let older = state.known.len().saturating_sub(1);
            let is_useless = |file: &&SnapshotFile| file.meta.index.next() < log_first;
            let count = state.known.iter().take(older).take_while(is_useless).count();
            state.known.drain(..count).collect()
        };
        self.remove(&useless)?;
        self.remove_idle_partials()
    }

    /// Removes idle partial transfers. A transfer is idle if it has received no data since startup
    /// or within [`PARTIAL_TTL`].
    fn remove_idle_partials(&self) -> Result<(), SnapshotError> {
        let mut slot = self.lock_incoming();
        let is_kept = |it: &Incoming<D::File>| now().duration_since(it.last_active) < PARTIAL_TTL;
        if slot.as_ref().is_some_and(is_kept) {
            return Ok(());
        }
        *slot = None;
        self.remove_partials()
    }

    fn remove_partials(&self) -> Result<(), SnapshotError> {
        self.set_partial_bytes(0);
        for name in self.disk.list()?.iter().filter(|name| name.starts_with(PARTIAL_PREFIX)) {
            self.disk.remove(name)?;
        }
        Ok(())
    }

    /// Removes the fallback snapshot, and optionally closes the files that were opened for sending.
    /// A removed file keeps its space until it is closed.
    pub(crate) fn keep_only_newest(&self, closes_sent_files: bool) -> Result<(), SnapshotError> {
        if closes_sent_files {
            let sending = std::mem::take(&mut self.lock_state().sending);
            drop(sending);
        }
        self.forget(Index(u64::MAX))
    }

    fn remove(&self, files: &[SnapshotFile]) -> Result<(), SnapshotError> {
        for old in files {
            remove_if_present(&self.disk, &snapshot_file_name(old))?;
        }
        if !files.is_empty() {
            self.disk.sync_dir()?;
        }
        Ok(())
    }

    /// Reads at most `max` bytes at `offset`, or returns `None` if the file is gone. Once a
    /// transfer has started, the file stays readable even if it is removed.
    pub fn read_chunk(&self, id: [u8; 16], offset: u64, max: usize) -> io::Result<Option<Vec<u8>>> {
        let (open, name) = {
            let state = self.lock_state();
            let open = state.sending.iter().find(|(open, _)| *open == id);
            let name = state.known.iter().find(|file| file.id == id).map(snapshot_file_name);
            (open.map(|(_, file)| Arc::clone(file)), name)
        };
        let file = match (open, name) {
            (Some(file), _) => file,
            (None, None) => return Ok(None),
            (None, Some(name)) => match self.disk.open(&name) {
                Ok(file) => {
                    let file = Arc::new(file);
                    let mut state = self.lock_state();
                    state.sending.push_back((id, Arc::clone(&file)));
                    if state.sending.len() > SENDING_MAX {
                        state.sending.pop_front();
                    }
                    file
                }
                // The file has just been removed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                Err(error) => return Err(error),
            },
        };
        read_up_to(&*file, offset, max).map(Some)
    }

    /// Starts or resumes receiving a file, and returns the next offset. Only one transfer runs at a
    /// time, so the partial files of other transfers are removed.
    pub fn begin(&self, offer: &SnapshotFile) -> Result<u64, SnapshotError> {
        let mut slot = self.lock_incoming();
        if let Some(incoming) = slot.as_mut()
            && incoming.offer == *offer
        {
            incoming.last_active = now();
            return Ok(incoming.at);
        }
        *slot = None;
        let (file, at) = self.handle_received_file_write_error(
            self.resume_or_create_partial_file(offer).map_err(SnapshotError::Io),
        )?;
        self.set_partial_bytes(at);
        *slot = Some(Incoming {
            file: Arc::new(file),
            offer: offer.clone(),
            at,
            synced: at,
            last_active: now(),
        });
        Ok(at)
    }

    fn resume_or_create_partial_file(&self, offer: &SnapshotFile) -> io::Result<(D::File, u64)> {
        if let Some(keeper) = &self.keeper {
            keeper.rise(offer.meta.configuration.level)?;
        }
        let wanted = partial_file_name(&offer.id);
        let mut kept = false;
        for name in self.disk.list()?.iter().filter(|name| name.starts_with(PARTIAL_PREFIX)) {
            if *name == wanted {
                kept = true;
            } else {
                self.disk.remove(name)?;
            }
        }
        let file = if kept { self.disk.open(&wanted)? } else { self.disk.create(&wanted)? };
        self.disk.sync_dir()?;
        // A crash may have left holes in unsynced data, so fetch the last `SYNC_BYTES` again. The
        // final checksums detect any other damage.
        let length = file.size()?;
        let at = if length > offer.bytes { 0 } else { length - length % SYNC_BYTES };
        let at = at.saturating_sub(SYNC_BYTES);
        file.set_len(at)?;
        Ok((file, at))
    }

    /// Writes a received chunk, and returns the next offset. [`SnapshotError::OutOfOrder`] and
    /// [`SnapshotError::NoTransfer`] change nothing. An I/O error ends the transfer.
    pub fn write_chunk(
        &self,
        id: [u8; 16],
        offset: u64,
        bytes: &[u8],
    ) -> Result<u64, SnapshotError> {
        let mut slot = self.lock_incoming();
        let incoming = slot.as_mut().filter(|incoming| incoming.offer.id == id);
        let Some(incoming) = incoming else { return Err(SnapshotError::NoTransfer) };
        let end = offset.saturating_add(bytes.len() as u64);
        let is_wanted = offset == incoming.at || is_planted(Bug::ChunkOutOfOrder);
        if !is_wanted || end > incoming.offer.bytes {
            return Err(SnapshotError::OutOfOrder { wanted: incoming.at, got: offset });
        }
        let written = incoming.write(bytes).map_err(SnapshotError::Io);
        match written {
            Ok(at) => self.set_partial_bytes(at),
            Err(_) => *slot = None,
        }
        self.handle_received_file_write_error(written)
    }

    /// Finishes a transfer: verifies the file, passes each record to `push`, and renames the file
    /// durably. An incomplete or invalid file is removed.
    pub fn finish(&self, id: [u8; 16], push: &mut Push<'_>) -> Result<SnapshotMeta, SnapshotError> {
        // Hold the lock until the end, because the same file may be offered again meanwhile.
        let mut slot = self.lock_incoming();
        let incoming = slot.take_if(|incoming| incoming.offer.id == id);
        let Some(mut incoming) = incoming else { return Err(SnapshotError::NoTransfer) };
        let name = partial_file_name(&id);
        let shelf = self.new_payload_reader(&incoming.file, &incoming.offer);
        let checked = read_head(&*incoming.file, &name).and_then(|(found, start)| {
            if !matches_offer(&found, &incoming.offer) {
                let what = "it does not match the snapshot offer".into();
                return Err(SnapshotError::Damaged { file: name.clone(), offset: 0, what });
            }
            scan(&*incoming.file, &name, start, Some(&shelf), push).map(|()| found)
        });
        // The file is either removed or renamed.
        self.set_partial_bytes(0);
        match checked {
            Ok(found) => incoming.offer = found,
            Err(error) => {
                self.handle_received_file_write_error(
                    self.disk.remove(&name).map_err(SnapshotError::Io),
                )?;
                return Err(error);
            }
        }
        let meta = incoming.offer.meta.clone();
        self.handle_received_file_write_error(self.install_received_file(&name, incoming))
            .map(|()| meta)
    }

    /// Durably renames a verified file.
    fn install_received_file(
        &self,
        name: &str,
        incoming: Incoming<D::File>,
    ) -> Result<(), SnapshotError> {
        incoming.file.sync()?;
        self.disk.rename(name, &snapshot_file_name(&incoming.offer))?;
        self.disk.sync_dir()?;
        self.add_file_and_prune(incoming.offer)
    }

    /// Loads the newest intact snapshot. The whole file is verified before `push` gets the first
    /// record. A damaged snapshot is skipped only if an older snapshot covers all entries before
    /// `log_first`.
    pub fn load(
        &self,
        log_first: Index,
        push: &mut Push<'_>,
    ) -> Result<Option<SnapshotMeta>, SnapshotError> {
        let mut fault = None;
        for (index, snapshot) in self.list_newest_first() {
            if fault.is_some() && index.next() < log_first {
                break;
            }
            match self.verify_and_load(&snapshot, push) {
                Ok(meta) => {
                    let known = &mut self.lock_state().known;
                    known.retain(|other| other.meta.index <= meta.index);
                    // A local and a received file may have the same index. Send peers the file that
                    // was just verified.
                    collections::sort_by_key(known, |other| {
                        snapshot.as_ref().is_ok_and(|it| it.id == other.id)
                    });
                    return Ok(Some(meta));
                }
                Err(error @ SnapshotError::Damaged { .. }) => {
                    log::error!("{error}; looking for an older snapshot");
                    fault = fault.or(Some(error));
                }
                Err(error) => return Err(error),
            }
        }
        fault.map_or(Ok(None), Err)
    }

    /// Returns all snapshots, with an error for each unreadable header.
    fn list_newest_first(&self) -> Vec<(Index, Result<SnapshotFile, UnreadableFile>)> {
        let state = self.lock_state();
        let mut all: Vec<_> =
            state.known.iter().map(|file| (file.meta.index, Ok(file.clone()))).collect();
        all.extend(state.unreadable.iter().map(|file| (file.index, Err(file.clone()))));
        collections::sort_by_key(&mut all, |(index, _)| std::cmp::Reverse(*index));
        all
    }

    /// Verifies a snapshot, and then passes on its records.
    fn verify_and_load(
        &self,
        snapshot: &Result<SnapshotFile, UnreadableFile>,
        push: &mut Push<'_>,
    ) -> Result<SnapshotMeta, SnapshotError> {
        let snapshot = match snapshot {
            Ok(snapshot) => snapshot,
            Err(UnreadableFile { name, what, .. }) => {
                let (file, what) = (name.clone(), what.clone());
                return Err(SnapshotError::Damaged { file, offset: 0, what });
            }
        };
        let name = snapshot_file_name(snapshot);
        let file = Arc::new(self.disk.open(&name)?);
        let (_, start) = read_head(&*file, &name)?;
        scan(&*file, &name, start, None, &mut |_record| Ok(()))?;
        scan(&*file, &name, start, Some(&self.new_payload_reader(&file, snapshot)), push)?;
        Ok(snapshot.meta.clone())
    }
}

/// Returns whether a file matches its offer. `is_held` is not compared, because offers omit it for
/// compatibility with older versions.
fn matches_offer(found: &SnapshotFile, offer: &SnapshotFile) -> bool {
    let mut found = found.clone();
    found.meta.configuration.is_held = offer.meta.configuration.is_held;
    found == *offer
}

impl<F: DiskFile> Incoming<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<u64> {
        self.file.write_at(bytes, self.at)?;
        self.at += bytes.len() as u64;
        self.last_active = now();
        if self.at - self.synced >= SYNC_BYTES {
            self.file.sync()?;
            self.synced = self.at;
        }
        Ok(self.at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::message::Configuration;
    use crate::storage::disk::memory::Memory;
    use crate::types::Term;

    #[test]
    fn partial_file_is_reported_until_it_is_gone() {
        let disk = Memory::default();
        let snapshots = Snapshots::open(&disk).unwrap();
        let configuration = Configuration::default();
        let meta = SnapshotMeta { index: Index(9), term: Term(1), configuration };
        let receive = |snapshots: &Snapshots<Memory>, id| {
            snapshots.begin(&SnapshotFile { meta: meta.clone(), id, bytes: 1000 }).unwrap();
            assert_eq!(snapshots.partial_bytes(), 0, "an offer deletes any other file");
            snapshots.write_chunk(id, 0, &[0; 300]).unwrap();
            assert_eq!(snapshots.partial_bytes(), 300);
        };
        receive(&snapshots, [1; 16]);
        snapshots.keep_only_newest(true).unwrap();
        assert_eq!(snapshots.partial_bytes(), 300, "a cleanup leaves a recent transfer");
        receive(&snapshots, [2; 16]);

        let restarted = Snapshots::open(&disk).unwrap();
        assert_eq!(restarted.partial_bytes(), 300);
        restarted.keep_only_newest(true).unwrap();
        assert_eq!(restarted.partial_bytes(), 0);
        receive(&restarted, [3; 16]);
        assert!(restarted.finish([3; 16], &mut |_record| Ok(())).is_err());
        assert_eq!(restarted.partial_bytes(), 0);
    }
}

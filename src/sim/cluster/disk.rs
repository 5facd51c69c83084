//! A virtual disk that separates synced from unsynced data. It simulates torn writes, I/O errors,
//! lack of space and corruption.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use fastrand::Rng;

use crate::collections::CollectExt;
use crate::storage::disk::{Disk, DiskFile};

/// The unit of atomic writes.
const SECTOR_BYTES: usize = 512;

type Sector = [u8; SECTOR_BYTES];

/// A file's visible bytes, and the data needed to restore its durable state.
#[derive(Clone, Debug, Default)]
struct Content {
    visible: Vec<u8>,
    /// The durable length. Bytes beyond this length were written since the last sync.
    durable_len: usize,
    /// The durable contents of sectors that were overwritten since the last sync.
    unsynced: BTreeMap<usize, Sector>,
    /// The durable contents of sectors whose sync failed. The kernel marks them clean, so no later
    /// sync writes them.
    lost: BTreeMap<usize, Sector>,
}

impl Content {
    fn sector_up_to_durable_len(&self, number: usize) -> Sector {
        let mut sector = [0; SECTOR_BYTES];
        let start = number * SECTOR_BYTES;
        let end = (start + SECTOR_BYTES).min(self.durable_len);
        if let Some(bytes) = self.visible.get(start..end)
            && let Some(place) = sector.get_mut(..bytes.len())
        {
            place.copy_from_slice(bytes);
        }
        sector
    }

    fn write(&mut self, bytes: &[u8], offset: u64) {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let end = start.saturating_add(bytes.len());
        if start < self.durable_len {
            for number in start / SECTOR_BYTES..end.min(self.durable_len).div_ceil(SECTOR_BYTES) {
                if self.unsynced.contains_key(&number) {
                    continue;
                }
                let on_disk = self
                    .lost
                    .remove(&number)
                    .unwrap_or_else(|| self.sector_up_to_durable_len(number));
                self.unsynced.insert(number, on_disk);
            }
        }
        if self.visible.len() < end {
            self.visible.resize(end, 0);
        }
        if let Some(place) = self.visible.get_mut(start..end) {
            place.copy_from_slice(bytes);
        }
    }

    fn set_len(&mut self, bytes: usize) {
        self.visible.resize(bytes, 0);
        self.durable_len = self.durable_len.min(bytes);
        let sectors = bytes.div_ceil(SECTOR_BYTES);
        self.unsynced.split_off(&sectors);
        self.lost.split_off(&sectors);
    }

    fn sync(&mut self) {
        self.unsynced.clear();
        self.durable_len = self.visible.len();
    }

    /// Fails a sync: nothing reaches the disk, yet all sectors are marked clean.
    fn fail_sync(&mut self) {
        self.lost.append(&mut self.unsynced);
        for number in self.durable_len / SECTOR_BYTES..self.visible.len().div_ceil(SECTOR_BYTES) {
            let on_disk = self.sector_up_to_durable_len(number);
            self.lost.entry(number).or_insert(on_disk);
        }
        self.durable_len = self.visible.len();
    }

    fn restore_sector(&mut self, number: usize, sector: &Sector) {
        let start = number * SECTOR_BYTES;
        let end = (start + SECTOR_BYTES).min(self.visible.len());
        if let (Some(place), Some(bytes)) =
            (self.visible.get_mut(start..end), sector.get(..end.saturating_sub(start)))
        {
            place.copy_from_slice(bytes);
        }
    }

    /// Cuts the power. A random subset of the unsynced sectors reaches the disk.
    fn cut_power(&mut self, rng: &mut Rng, torn: bool) {
        let mut lands = || torn && rng.bool();
        for (number, sector) in std::mem::take(&mut self.unsynced) {
            if !lands() {
                self.restore_sector(number, &sector);
            }
        }
        for (number, sector) in std::mem::take(&mut self.lost) {
            self.restore_sector(number, &sector);
        }
        if self.visible.len() > self.durable_len {
            if lands() {
                for number in
                    self.durable_len / SECTOR_BYTES..self.visible.len().div_ceil(SECTOR_BYTES)
                {
                    if !lands() {
                        let on_disk = self.sector_up_to_durable_len(number);
                        self.restore_sector(number, &on_disk);
                    }
                }
            } else {
                self.visible.truncate(self.durable_len);
            }
        }
        self.durable_len = self.visible.len();
    }
}

type Shared = Arc<Mutex<Content>>;

fn lock(content: &Shared) -> MutexGuard<'_, Content> {
    content.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The pending fault for mutating calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum PendingFault {
    #[default]
    None,
    /// The number of calls left until the power fails. The interrupted call does half its work, and
    /// all later calls fail.
    CutAfter(u64),
    /// The power is off.
    PowerOff,
    /// An I/O error occurs after this many calls.
    FailAfter(u64),
}

#[derive(Debug, Default)]
struct State {
    names: BTreeMap<String, Shared>,
    durable_names: BTreeMap<String, Shared>,
    pending_fault: PendingFault,
    full: bool,
    /// The limit on the total size of the named files.
    capacity_bytes: Option<u64>,
}

impl State {
    fn used_bytes(&self) -> u64 {
        self.names.values().map(|content| lock(content).visible.len() as u64).sum()
    }

    /// Fails unless there is space for a file to have this length.
    fn check_space(&self, content: &Shared, length: u64) -> io::Result<()> {
        let growth = length.saturating_sub(lock(content).visible.len() as u64);
        let exceeds = |capacity| self.used_bytes() + growth > capacity;
        match growth > 0 && (self.full || self.capacity_bytes.is_some_and(exceeds)) {
            true => Err(disk_full_error()),
            false => Ok(()),
        }
    }
}

/// A simulated node's directory. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct SimDisk(Arc<Mutex<State>>);

#[derive(Clone, Debug)]
pub struct SimFile {
    disk: SimDisk,
    content: Shared,
}

/// How much of a call takes effect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CallEffect {
    Whole,
    Half,
    /// The call fails, and the unsynced data is marked clean.
    Fail,
}

impl SimDisk {
    fn lock_state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a mutating call, and returns how much of it takes effect.
    fn count_call_and_apply_fault(state: &mut State) -> io::Result<CallEffect> {
        match state.pending_fault {
            PendingFault::None => Ok(CallEffect::Whole),
            PendingFault::CutAfter(0) => {
                state.pending_fault = PendingFault::PowerOff;
                Ok(CallEffect::Half)
            }
            PendingFault::CutAfter(calls) => {
                state.pending_fault = PendingFault::CutAfter(calls - 1);
                Ok(CallEffect::Whole)
            }
            PendingFault::PowerOff => Err(power_off_error()),
            PendingFault::FailAfter(0) => {
                state.pending_fault = PendingFault::None;
                Ok(CallEffect::Fail)
            }
            PendingFault::FailAfter(calls) => {
                state.pending_fault = PendingFault::FailAfter(calls - 1);
                Ok(CallEffect::Whole)
            }
        }
    }

    /// Schedules a power failure at a mutating call. A count of 0 means the next call.
    pub fn cut_after(&self, calls: u64) {
        self.lock_state().pending_fault = PendingFault::CutAfter(calls);
    }

    /// Schedules an I/O error at a mutating call. 0 is the next one.
    pub fn fail_after(&self, calls: u64) {
        self.lock_state().pending_fault = PendingFault::FailAfter(calls);
    }

    /// Cancels the faults scheduled by [`SimDisk::cut_after`] and [`SimDisk::fail_after`].
    pub fn mend(&self) {
        self.lock_state().pending_fault = PendingFault::None;
    }

    pub fn set_full(&self, full: bool) {
        self.lock_state().full = full;
    }

    pub(in crate::sim) fn set_capacity(&self, bytes: u64) {
        self.lock_state().capacity_bytes = Some(bytes);
    }

    pub(in crate::sim) fn used_bytes(&self) -> u64 {
        self.lock_state().used_bytes()
    }

    /// Returns the total and the free bytes, if the capacity is limited.
    pub(in crate::sim) fn total_and_free_bytes(&self) -> Option<(u64, u64)> {
        let state = self.lock_state();
        state.capacity_bytes.map(|total| (total, total.saturating_sub(state.used_bytes())))
    }

    /// Cuts the power. Synced data survives. With `torn`, a random part of the unsynced data
    /// survives too.
    pub fn cut(&self, rng: &mut Rng, torn: bool) {
        let mut state = self.lock_state();
        let state = &mut *state;
        let mut names = BTreeMap::new();
        let both = state.names.keys().chain(state.durable_names.keys());
        let all = both.collect_set();
        for name in all {
            let (now, before) = (state.names.get(name), state.durable_names.get(name));
            let same = now.zip(before).is_some_and(|(now, before)| Arc::ptr_eq(now, before));
            let kept = if same || torn && rng.bool() { now } else { before };
            if let Some(content) = kept {
                names.insert(name.clone(), Arc::clone(content));
            }
        }
        for content in names.values() {
            lock(content).cut_power(rng, torn);
        }
        state.durable_names.clone_from(&names);
        state.names = names;
        state.pending_fault = PendingFault::None;
    }

    /// Returns an independent copy of the synced data only.
    #[must_use]
    pub fn synced_copy(&self) -> Self {
        let state = self.lock_state();
        let copy = |(name, content): (&String, &Shared)| {
            let mut content = lock(content).clone();
            content.cut_power(&mut Rng::with_seed(0), false);
            (name.clone(), Arc::new(Mutex::new(content)))
        };
        let names = state.durable_names.iter().map(copy).collect_map();
        let durable_names = names.clone();
        Self(Arc::new(Mutex::new(State { names, durable_names, ..State::default() })))
    }

    /// Lists the files with their sizes.
    #[must_use]
    pub fn files(&self) -> Vec<(String, usize)> {
        let state = self.lock_state();
        state
            .names
            .iter()
            .map(|(name, content)| (name.clone(), lock(content).visible.len()))
            .collect()
    }

    /// Silently corrupts a file.
    pub fn rot(&self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let state = self.lock_state();
        if let Some(content) = state.names.get(name) {
            let mut content = lock(content);
            change(&mut content.visible);
            content.unsynced.clear();
            content.lost.clear();
            content.durable_len = content.visible.len();
        }
    }

    /// Silently deletes a file.
    pub fn lose(&self, name: &str) {
        let mut state = self.lock_state();
        state.names.remove(name);
        state.durable_names.remove(name);
    }
}

fn fail_unless_completed(leave: CallEffect) -> io::Result<()> {
    match leave {
        CallEffect::Whole => Ok(()),
        CallEffect::Half => Err(power_off_error()),
        CallEffect::Fail => Err(io::Error::other("input/output error")),
    }
}

fn power_off_error() -> io::Error {
    io::Error::other("the power is gone")
}

fn not_found_error() -> io::Error {
    io::Error::from(io::ErrorKind::NotFound)
}

fn disk_full_error() -> io::Error {
    io::Error::from(io::ErrorKind::StorageFull)
}

impl Disk for SimDisk {
    type File = SimFile;

    fn create(&self, name: &str) -> io::Result<SimFile> {
        let mut state = self.lock_state();
        if state.full {
            return Err(disk_full_error());
        }
        fail_unless_completed(Self::count_call_and_apply_fault(&mut state)?)?;
        let content = Shared::default();
        state.names.insert(name.into(), Arc::clone(&content));
        Ok(SimFile { disk: self.clone(), content })
    }

    fn open(&self, name: &str) -> io::Result<SimFile> {
        let content = self.lock_state().names.get(name).cloned().ok_or_else(not_found_error)?;
        Ok(SimFile { disk: self.clone(), content })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.lock_state();
        if !state.names.contains_key(from) {
            return Err(not_found_error());
        }
        fail_unless_completed(Self::count_call_and_apply_fault(&mut state)?)?;
        if let Some(content) = state.names.remove(from) {
            state.names.insert(to.into(), content);
        }
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.lock_state();
        fail_unless_completed(Self::count_call_and_apply_fault(&mut state)?)?;
        state.names.remove(name).map(drop).ok_or_else(not_found_error)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let state = self.lock_state();
        let outer = |name: &String| name.split('/').next().unwrap_or_default().to_owned();
        let mut names: Vec<String> = state.names.keys().map(outer).collect();
        names.dedup();
        Ok(names)
    }

    fn make_dir(&self, _name: &str) -> io::Result<()> {
        // Directories exist only as prefixes of file names.
        fail_unless_completed(Self::count_call_and_apply_fault(&mut self.lock_state())?)
    }

    fn sync_inner(&self, _name: &str) -> io::Result<()> {
        self.sync_dir()
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut state = self.lock_state();
        fail_unless_completed(Self::count_call_and_apply_fault(&mut state)?)?;
        let state = &mut *state;
        state.durable_names.clone_from(&state.names);
        Ok(())
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let content = lock(&self.content);
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        io::Read::read(&mut content.visible.get(start..).unwrap_or_default(), buffer)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.disk.lock_state();
        state.check_space(&self.content, offset.saturating_add(bytes.len() as u64))?;
        let mut content = lock(&self.content);
        let leave = SimDisk::count_call_and_apply_fault(&mut state)?;
        match leave {
            CallEffect::Whole => content.write(bytes, offset),
            CallEffect::Half => {
                content.write(bytes.get(..bytes.len() / 2).unwrap_or_default(), offset)
            }
            CallEffect::Fail => {}
        }
        fail_unless_completed(leave)
    }

    fn sync(&self) -> io::Result<()> {
        let leave = SimDisk::count_call_and_apply_fault(&mut self.disk.lock_state())?;
        let mut content = lock(&self.content);
        match leave {
            CallEffect::Whole => content.sync(),
            CallEffect::Half => {}
            CallEffect::Fail => content.fail_sync(),
        }
        fail_unless_completed(leave)
    }

    fn size(&self) -> io::Result<u64> {
        Ok(lock(&self.content).visible.len() as u64)
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        let mut state = self.disk.lock_state();
        state.check_space(&self.content, bytes)?;
        let mut content = lock(&self.content);
        fail_unless_completed(SimDisk::count_call_and_apply_fault(&mut state)?)?;
        content.set_len(usize::try_from(bytes).unwrap_or(usize::MAX));
        Ok(())
    }
}

//! An in-memory disk for tests, which loses unsynced data and can fail at any call.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::collections::CollectExt;
use crate::storage::disk::{Disk, DiskFile};

/// The unit of atomic writes.
const SECTOR_BYTES: usize = 512;

const EIO: i32 = 5;

/// A fault injected at a chosen call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A power cut: this call does half of its work, and all later calls fail.
    Cut,
    /// This and every later mutating call fails with an I/O error.
    Io,
    /// This and every later write fails for lack of space.
    Full,
    /// Only this call fails with an I/O error. A retried sync succeeds but writes nothing.
    Once,
}

/// Which calls are counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Calls {
    /// All mutating calls.
    #[default]
    All,
    /// Writes, and other calls that use disk space.
    Writes,
    /// Syncs of files.
    Syncs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    Write,
    Sync,
    /// A change or a sync of directory entries.
    Name,
}

#[derive(Clone, Debug, Default)]
struct Content {
    durable: Vec<u8>,
    visible: Vec<u8>,
    /// Sectors that the next sync writes. A failed sync also clears this set, as on Linux. A second
    /// sync then succeeds but writes nothing.
    dirty: BTreeSet<usize>,
    is_unreadable: bool,
}

impl Content {
    fn write(&mut self, bytes: &[u8], offset: u64) {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let end = start.saturating_add(bytes.len());
        if self.visible.len() < end {
            self.visible.resize(end, 0);
        }
        if let Some(place) = self.visible.get_mut(start..end) {
            place.copy_from_slice(bytes);
        }
        self.dirty.extend(start / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES));
    }

    fn sync(&mut self) {
        self.durable.resize(self.visible.len(), 0);
        for sector in std::mem::take(&mut self.dirty) {
            copy_sector(&mut self.durable, &self.visible, sector);
        }
    }

    fn from_bytes(bytes: Vec<u8>) -> Self {
        Self { durable: bytes.clone(), visible: bytes, ..Self::default() }
    }

    /// Simulates a torn write. Each sector randomly keeps its synced or its latest value, and so
    /// does the file's length.
    fn bytes_after_torn_write(&self, rng: &mut fastrand::Rng) -> Vec<u8> {
        let length = if rng.bool() { self.visible.len() } else { self.durable.len() };
        let mut torn = vec![0; length];
        for sector in 0..length.div_ceil(SECTOR_BYTES) {
            let side = if rng.bool() { &self.visible } else { &self.durable };
            copy_sector(&mut torn, side, sector);
        }
        torn
    }
}

/// Copies the part of a sector that lies within both buffers.
fn copy_sector(into: &mut [u8], from: &[u8], sector: usize) {
    let start = sector * SECTOR_BYTES;
    let end = (start + SECTOR_BYTES).min(into.len()).min(from.len());
    if let (Some(into), Some(from)) = (into.get_mut(start..end), from.get(start..end)) {
        into.copy_from_slice(from);
    }
}

#[derive(Debug, Default)]
struct State {
    contents: BTreeMap<u64, Content>,
    next: u64,
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    calls: u64,
    counted: Calls,
    fault: Option<(u64, Fault)>,
}

impl State {
    /// Returns the names that a sync of the directory would change.
    fn unsynced_dir_entries(&self) -> Vec<String> {
        let all = self.names.keys().chain(self.durable_names.keys()).collect_set();
        all.into_iter()
            .filter(|name| self.names.get(*name) != self.durable_names.get(*name))
            .cloned()
            .collect()
    }

    /// Makes the creation or removal of the selected names durable.
    fn sync_dir_entries(&mut self, which: impl Fn(&str) -> bool) {
        self.durable_names.retain(|name, _| !which(name));
        let now = self.names.iter().filter(|(name, _)| which(name));
        self.durable_names.extend(now.map(|(name, content)| (name.clone(), *content)));
    }
}

/// An in-memory directory. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Memory(Arc<Mutex<State>>);

#[derive(Clone, Debug)]
pub struct MemoryFile {
    disk: Memory,
    content: u64,
}

impl Memory {
    fn lock_state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn from_parts(
        contents: BTreeMap<u64, Content>,
        names: BTreeMap<String, u64>,
        durable_names: BTreeMap<String, u64>,
        next: u64,
    ) -> Self {
        let state = State { contents, names, durable_names, next, ..State::default() };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Injects a fault at the `call`-th mutating call from now, counted from 0.
    pub fn fail_at(&self, call: u64, fault: Fault) {
        self.fail_at_of(Calls::All, call, fault);
    }

    /// Injects a fault at the `call`-th call of a kind from now, counted from 0.
    pub fn fail_at_of(&self, counted: Calls, call: u64, fault: Fault) {
        let mut state = self.lock_state();
        state.calls = 0;
        state.counted = counted;
        state.fault = Some((call, fault));
    }

    /// Returns how many calls have been counted since [`Memory::fail_at`].
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.lock_state().calls
    }

    /// Returns the directory after a power cut that loses everything unsynced.
    #[must_use]
    pub fn after_power_cut(&self) -> Self {
        let state = self.lock_state();
        let contents = state
            .contents
            .iter()
            .map(|(number, content)| (*number, Content::from_bytes(content.durable.clone())));
        let names = state.durable_names.clone();
        Self::from_parts(contents.collect_map(), names.clone(), names, state.next)
    }

    /// Returns the directory after a power cut. Each unsynced sector and name survives at random.
    #[must_use]
    pub fn after_torn_power_cut(&self, seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let state = self.lock_state();
        let contents = state.contents.iter().map(|(number, content)| {
            (*number, Content::from_bytes(content.bytes_after_torn_write(&mut rng)))
        });
        let contents = contents.collect_map();
        let mut names = BTreeMap::new();
        for name in state.names.keys().chain(state.durable_names.keys()) {
            let side = if rng.bool() { &state.names } else { &state.durable_names };
            if let Some(content) = side.get(name) {
                names.insert(name.clone(), *content);
            } else {
                names.remove(name);
            }
        }
        Self::from_parts(contents, names.clone(), names, state.next)
    }

    /// Returns the number of unsynced files and names.
    #[must_use]
    pub fn unsynced(&self) -> u32 {
        let state = self.lock_state();
        let files = state.contents.values().filter(|content| !content.dirty.is_empty()).count();
        let names = state.unsynced_dir_entries().len();
        u32::try_from(files + names).unwrap_or(u32::MAX)
    }

    /// Returns the directory after a power cut. Each [`Memory::unsynced`] item survives if its bit
    /// is set in `kept`. Files have the lowest bits, followed by names.
    #[must_use]
    pub fn after_chosen_power_cut(&self, kept: u64) -> Self {
        let state = self.lock_state();
        let mut bit = 0;
        let mut is_kept = || {
            bit += 1;
            kept >> (bit - 1) & 1 == 1
        };
        let mut contents = BTreeMap::new();
        for (number, content) in &state.contents {
            let keeps = !content.dirty.is_empty() && is_kept();
            let bytes = if keeps { &content.visible } else { &content.durable };
            contents.insert(*number, Content::from_bytes(bytes.clone()));
        }
        let mut names = state.durable_names.clone();
        for name in state.unsynced_dir_entries() {
            if !is_kept() {
                continue;
            }
            match state.names.get(&name) {
                Some(content) => names.insert(name, *content),
                None => names.remove(&name),
            };
        }
        Self::from_parts(contents, names.clone(), names, state.next)
    }

    #[must_use]
    pub fn bytes_of(&self, name: &str) -> Option<Vec<u8>> {
        let state = self.lock_state();
        let content = state.contents.get(state.names.get(name)?)?;
        Some(content.visible.clone())
    }

    /// Returns the names of the files in a subdirectory.
    #[must_use]
    pub fn names_inside(&self, directory: &str) -> Vec<String> {
        let state = self.lock_state();
        let inside = |name: &&String| name.split('/').next() == Some(directory);
        state.names.keys().filter(inside).cloned().collect()
    }

    /// Corrupts a file in place.
    pub fn damage(&self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.lock_state();
        let Some(number) = state.names.get(name).copied() else { return };
        if let Some(content) = state.contents.get_mut(&number) {
            change(&mut content.visible);
            *content = Content::from_bytes(std::mem::take(&mut content.visible));
        }
    }

    /// Makes every read of a file fail as if a sector were bad. A simulated power cut clears the
    /// fault.
    pub fn make_unreadable(&self, name: &str) {
        let mut state = self.lock_state();
        let Some(number) = state.names.get(name).copied() else { return };
        if let Some(content) = state.contents.get_mut(&number) {
            content.is_unreadable = true;
        }
    }

    /// Returns an independent copy, as after a process crash: unsynced data is still cached.
    #[must_use]
    pub fn copy(&self) -> Self {
        let state = self.lock_state();
        let (names, durable_names) = (state.names.clone(), state.durable_names.clone());
        Self::from_parts(state.contents.clone(), names, durable_names, state.next)
    }

    /// Performs a mutating call. A fault can skip the call or stop it halfway.
    fn mutate_with_faults(
        &self,
        kind: Call,
        whole: impl FnOnce(&mut State),
        half: impl FnOnce(&mut State),
    ) -> io::Result<()> {
        let mut state = self.lock_state();
        let is_counted = match state.counted {
            Calls::All => true,
            Calls::Writes => kind == Call::Write,
            Calls::Syncs => kind == Call::Sync,
        };
        let call = state.calls;
        state.calls += u64::from(is_counted);
        match state.fault.filter(|(at, _)| call >= *at && is_counted) {
            Some((at, Fault::Cut)) => {
                if call == at {
                    half(&mut state);
                }
                Err(io::Error::other("the power is gone"))
            }
            Some((_, Fault::Full)) if kind == Call::Write => Err(io::ErrorKind::StorageFull.into()),
            Some((at, fault)) if fault == Fault::Io || (fault == Fault::Once && call == at) => {
                Err(io::Error::other("input/output error"))
            }
            Some(_) | None => {
                whole(&mut state);
                Ok(())
            }
        }
    }
}

impl Disk for Memory {
    type File = MemoryFile;

    fn create(&self, name: &str) -> io::Result<MemoryFile> {
        let mut content = 0;
        self.mutate_with_faults(
            Call::Write,
            |state| {
                content = state.next;
                state.next += 1;
                state.contents.insert(content, Content::default());
                state.names.insert(name.into(), content);
            },
            |_| {},
        )?;
        Ok(MemoryFile { disk: self.clone(), content })
    }

    fn open(&self, name: &str) -> io::Result<MemoryFile> {
        let content = self.lock_state().names.get(name).copied();
        let content = content.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
        Ok(MemoryFile { disk: self.clone(), content })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        if !self.lock_state().names.contains_key(from) {
            return Err(io::Error::from(io::ErrorKind::NotFound));
        }
        self.mutate_with_faults(
            Call::Name,
            |state| {
                if let Some(content) = state.names.remove(from) {
                    state.names.insert(to.into(), content);
                }
            },
            |_| {},
        )
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.mutate_with_faults(Call::Name, |state| _ = state.names.remove(name), |_| {})
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let state = self.lock_state();
        let outer = |name: &String| name.split('/').next().unwrap_or_default().to_owned();
        let names = state.names.keys().map(outer).collect_set();
        Ok(names.into_iter().collect())
    }

    fn make_dir(&self, _name: &str) -> io::Result<()> {
        // A directory exists only as a prefix of its files' names.
        self.mutate_with_faults(Call::Name, |_| {}, |_| {})
    }

    fn sync_inner(&self, name: &str) -> io::Result<()> {
        let inside = format!("{name}/");
        self.mutate_with_faults(
            Call::Name,
            |state| state.sync_dir_entries(|name| name.starts_with(&inside)),
            |_| {},
        )
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.mutate_with_faults(
            Call::Name,
            |state| state.sync_dir_entries(|name| !name.contains('/')),
            |_| {},
        )
    }
}

impl DiskFile for MemoryFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let state = self.disk.lock_state();
        let content = state.contents.get(&self.content);
        if content.is_some_and(|content| content.is_unreadable) {
            return Err(io::Error::from_raw_os_error(EIO));
        }
        let content = content.map_or(&[][..], |content| &content.visible);
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        io::Read::read(&mut content.get(start..).unwrap_or_default(), buffer)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let write = |state: &mut State, bytes: &[u8], durable: bool| {
            let Some(content) = state.contents.get_mut(&self.content) else { return };
            content.write(bytes, offset);
            if durable {
                content.sync();
            }
        };
        // Any part of an interrupted write may reach the disk. Here the first half does.
        let half = bytes.get(..bytes.len() / 2).unwrap_or_default();
        self.disk.mutate_with_faults(
            Call::Write,
            |state| write(state, bytes, false),
            |state| write(state, half, true),
        )
    }

    fn sync(&self) -> io::Result<()> {
        let synced = self.disk.mutate_with_faults(
            Call::Sync,
            |state| {
                if let Some(content) = state.contents.get_mut(&self.content) {
                    content.sync();
                }
            },
            |_| {},
        );
        if synced.is_err()
            && let Some(content) = self.disk.lock_state().contents.get_mut(&self.content)
        {
            content.dirty.clear();
        }
        synced
    }

    fn size(&self) -> io::Result<u64> {
        let state = self.disk.lock_state();
        Ok(state.contents.get(&self.content).map_or(0, |content| content.visible.len() as u64))
    }

    fn allocate(&self, bytes: u64) -> io::Result<bool> {
        self.set_len(bytes).map(|()| true)
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        self.disk.mutate_with_faults(
            Call::Write,
            |state| {
                if let Some(content) = state.contents.get_mut(&self.content) {
                    let from = content.visible.len().min(bytes) / SECTOR_BYTES;
                    content.visible.resize(bytes, 0);
                    content.dirty.extend(from..bytes.div_ceil(SECTOR_BYTES));
                }
            },
            |_| {},
        )
    }
}

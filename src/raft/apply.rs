//! Passes committed entries to the state machine, from memory or from the log on disk.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

use crate::raft::config::{PERSIST_ENTRIES_MAX, WINDOW_APPLIED_BYTES_MAX};
use crate::raft::core::Raft;
use crate::raft::effects::ReadLog;
use crate::raft::fingerprint::hash_entries;
use crate::raft::message::Entry;
use crate::types::Index;

/// The entries being read from disk for the state machine.
#[derive(Clone, Debug, Default)]
pub(super) struct ApplyState {
    /// The token of the disk read in progress. At most one read is in progress at a time.
    pub(super) read: Option<u64>,
    /// The entries from the last disk read, starting with the next entry to apply. The next read
    /// starts only when this queue is empty.
    pub(super) loaded: VecDeque<Entry>,
}

impl ApplyState {
    /// Takes loaded entries up to index `to`. Stops at `bytes_max` bytes, but always allows one
    /// entry.
    fn take_loaded_entries(&mut self, to: Index, bytes_max: usize) -> Vec<Entry> {
        let mut bytes = 0;
        let fits = self.loaded.iter().take_while(|entry| {
            bytes += entry.weight();
            entry.index <= to && bytes <= bytes_max
        });
        let count = fits.count().max(1).min(self.loaded.len());
        self.loaded.drain(..count).collect()
    }

    pub(super) fn hash_state<H: Hasher>(&self, into: &mut H) {
        let Self { read, loaded } = self;
        read.hash(into);
        hash_entries(loaded.iter(), into);
    }
}

impl Raft {
    /// Returns the highest index that may be applied. An entry must be both committed and locally
    /// durable. Applying it earlier would be safe for the cluster, but a restart could then lose an
    /// applied entry.
    pub(super) fn highest_applicable_index(&self) -> Index {
        self.commit_index.min(self.disk.durable_index())
    }

    /// Sets the maximum number of entries that one turn applies.
    #[cfg(feature = "server")]
    pub(crate) fn set_apply_entries_max(&mut self, max: usize) {
        self.config.apply_entries_max = max;
    }

    /// Returns the next entry to apply, if its body is in memory.
    pub(super) fn next_to_apply(&self) -> Option<&Entry> {
        self.apply_state
            .loaded
            .front()
            .or_else(|| self.log.get_in_memory(self.applied_index.next()))
    }

    /// Emits a bounded number of committed entries, from the last disk read or from memory. If the
    /// next entry is not loaded, [`Raft::evict_and_reload_entries`] starts a disk read.
    pub(super) fn emit_entries_to_apply(&mut self) {
        let next = self.applied_index.next();
        let most = Index(self.applied_index.0.saturating_add(self.config.apply_entries_max as u64));
        let to = self.highest_applicable_index().min(most);
        if to < next {
            return;
        }
        let bytes_max = self.config.apply_bytes_max;
        let entries = match self.apply_state.loaded.is_empty() {
            true => self.log.copy_in_memory_entries(next, to, bytes_max).unwrap_or_default(),
            false => self.apply_state.take_loaded_entries(to, bytes_max),
        };
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        assert_eq!(first.index, next, "gap in the entries to apply");
        self.applied_index = last.index;
        self.out.apply = entries;
    }

    fn request_unapplied_from_disk(&mut self, applicable: Index) {
        if self.apply_state.read.is_some() {
            return;
        }
        let token = self.next_unique_number();
        self.apply_state.read = Some(token);
        let most = Index(self.applied_index.0.saturating_add(PERSIST_ENTRIES_MAX as u64));
        self.out.read_log.push(ReadLog {
            token,
            from: self.applied_index.next(),
            to: applicable.min(self.log.first_in_memory_index().prev()).min(most),
            bytes_max: self.config.apply_read_bytes_max,
        });
    }

    pub(super) fn on_entries_loaded(&mut self, entries: Vec<Entry>) {
        self.apply_state.read = None;
        if self.are_loaded_entries_valid(&entries, self.applied_index.next()) {
            self.apply_state.loaded = VecDeque::from(entries);
        }
    }

    /// Returns whether a disk read is still valid. Its entries must start at `from`, be
    /// consecutive, and still be in the log. The log may have been truncated and extended during
    /// the read.
    pub(super) fn are_loaded_entries_valid(&self, entries: &[Entry], from: Index) -> bool {
        let mut expected = from;
        let current = entries.iter().all(|entry| {
            let fits = entry.index == expected && self.log.term_at(expected) == Some(entry.term);
            expected = expected.next();
            fits
        });
        current && !entries.is_empty()
    }

    /// Evicts entry bodies from memory. An unapplied entry is evicted only if the state machine is
    /// already reading from disk or the window exceeds its byte limit.
    pub(super) fn evict_and_reload_entries(&mut self) {
        let fed_from_disk = self.applied_index.next() < self.log.first_in_memory_index();
        let overfull = self.log.in_memory_bytes() > self.config.window_bytes_max;
        let applied = self.highest_applicable_index().min(self.applied_index);
        let droppable =
            if fed_from_disk || overfull { self.highest_applicable_index() } else { applied };
        self.log.evict_entry_bodies(
            droppable,
            self.config.window_entries_max,
            self.config.window_bytes_max,
        );
        self.log.evict_entry_bodies(
            applied,
            self.config.window_entries_max,
            WINDOW_APPLIED_BYTES_MAX,
        );
        if self.applied_index < self.highest_applicable_index() && self.next_to_apply().is_none() {
            self.request_unapplied_from_disk(self.highest_applicable_index());
        }
    }
}

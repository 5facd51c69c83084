//! The core's view of the log: the terms of all entries on disk, and the bodies of the newest
//! entries.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

use crate::raft::config::Boot;
use crate::raft::fingerprint::hash_entries;
use crate::raft::message::{Entry, SnapshotMeta};
use crate::types::{Index, Term};

/// The log of one node.
///
/// - Entries `first_index ..= last_index` are on disk or being written.
/// - `runs` holds the first index of each term, in ascending order.
/// - `window` holds the bodies of the newest entries, without a gap, up to `last_index`.
/// - The log also keeps the term of the entry before `first_index`, if known. A leader needs that
///   term to send the first entry.
#[derive(Clone, Debug)]
pub(super) struct Log {
    first_index: Index,
    last_index: Index,
    /// `None` if the entry before `first_index` was compacted. A default of 0 could wrongly match
    /// the term in a message.
    base_term: Option<Term>,
    runs: VecDeque<(Index, Term)>,
    window: VecDeque<Entry>,
    window_bytes: usize,
}

impl Log {
    /// Builds the log from recovered state.
    ///
    /// # Panics
    /// Panics if the recovered state is inconsistent. The node must not vote with such a log.
    pub(super) fn new(boot: &Boot) -> Self {
        let (first_index, last_index) = (boot.first_index, boot.last_index);
        assert!(first_index >= Index(1), "the first log index must be at least 1");
        assert!(first_index <= last_index.next(), "the first log index is past the end of the log");
        let base_index = first_index.prev();
        let base_term = match &boot.snapshot {
            _ if base_index == Index(0) => Some(Term(0)),
            Some(meta) if meta.index == base_index => Some(meta.term),
            Some(_) | None => None,
        };
        let reach = boot.snapshot.as_ref().map_or(Index(0), |meta| meta.index);
        assert!(
            reach >= base_index,
            "entries {} to {base_index} are neither in the log nor in the snapshot, which ends at \
             {reach}",
            reach.next()
        );
        let mut log = Self {
            first_index,
            last_index,
            base_term,
            runs: boot.runs.iter().copied().collect(),
            window: boot.tail.iter().cloned().collect(),
            window_bytes: boot.tail.iter().map(Entry::weight).sum(),
        };
        // A log that ends before its snapshot has no known base term. The caller resets such a log.
        if log.is_empty() && log.base_term.is_none() {
            log.base_term = Some(Term(0));
        }
        log.assert_recovered_state_valid();
        log
    }

    fn assert_recovered_state_valid(&self) {
        let starts = self.runs.front().map_or(self.last_index.next(), |(index, _)| *index);
        assert_eq!(starts, self.first_index, "the first term run must start at the first index");
        for (one, next) in self.runs.iter().zip(self.runs.iter().skip(1)) {
            assert!(one.0 < next.0, "term runs are out of order: {one:?}, {next:?}");
            assert!(one.1 < next.1, "terms must increase along the log: {one:?}, {next:?}");
        }
        let end = self.runs.back().map_or(self.last_index, |(index, _)| *index);
        assert!(end <= self.last_index, "a term run starts after the last entry");
        let mut expected = self.first_in_memory_index();
        assert!(expected >= self.first_index, "the log's tail starts before the first index");
        for entry in &self.window {
            assert_eq!(entry.index, expected, "gap in the tail of the log");
            assert_eq!(Some(entry.term), self.term_at(entry.index), "wrong term at {expected}");
            expected = expected.next();
        }
    }

    /// Returns the first index on disk, or `last_index + 1` if the log is empty.
    pub(super) fn first_index(&self) -> Index {
        self.first_index
    }

    /// Returns the last entry, durable or not.
    pub(super) fn last_index(&self) -> Index {
        self.last_index
    }

    /// Returns the term of the last entry, or the snapshot's term if the log is empty.
    pub(super) fn last_term(&self) -> Term {
        let last = self.runs.back().map(|(_, term)| *term);
        last.or(self.base_term).expect("an empty log has its snapshot's term")
    }

    /// Returns whether there are no entries, in memory or on disk.
    pub(super) fn is_empty(&self) -> bool {
        self.last_index < self.first_index
    }

    /// Returns the first index whose body is in memory, or `last_index + 1` if there is none.
    pub(super) fn first_in_memory_index(&self) -> Index {
        Index(self.last_index.0 + 1 - self.window.len() as u64)
    }

    pub(super) fn in_memory_entry_count(&self) -> usize {
        self.window.len()
    }

    pub(super) fn in_memory_bytes(&self) -> usize {
        self.window_bytes
    }

    /// Returns `None` if the log does not contain the entry.
    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        if index < self.first_index {
            return if index.next() == self.first_index { self.base_term } else { None };
        }
        if index > self.last_index {
            return None;
        }
        // Nearly every lookup is in the newest term.
        match self.runs.back() {
            Some((start, term)) if *start <= index => return Some(*term),
            Some(_) | None => {}
        }
        let after = self.runs.partition_point(|(start, _)| *start <= index);
        self.runs.get(after.checked_sub(1)?).map(|(_, term)| *term)
    }

    /// Searches backwards from `index` for an entry whose term is at most `term`. Returns the
    /// entry's index and term, or `None` if the entry was compacted.
    pub(super) fn last_with_term_at_most(&self, index: Index, term: Term) -> Option<(Index, Term)> {
        let mut index = index.min(self.last_index);
        for (start, run_term) in self.runs.iter().rev() {
            if *start > index {
                continue;
            }
            if *run_term <= term {
                return Some((index, *run_term));
            }
            index = start.prev();
        }
        let base_index = self.first_index.prev();
        match self.base_term {
            Some(base_term) if index >= base_index && base_term <= term => {
                Some((base_index, base_term))
            }
            Some(_) | None => None,
        }
    }

    /// Returns an entry if its body is in memory.
    pub(super) fn get_in_memory(&self, index: Index) -> Option<&Entry> {
        let offset = index.0.checked_sub(self.first_in_memory_index().0)?;
        self.window.get(usize::try_from(offset).ok()?)
    }

    /// Returns the entries `from..=to`, up to `bytes_max` bytes but at least one entry. Returns
    /// `None` if the first entry is not in memory.
    pub(super) fn copy_in_memory_entries(
        &self,
        from: Index,
        to: Index,
        bytes_max: usize,
    ) -> Option<Vec<Entry>> {
        self.get_in_memory(from)?;
        let offset = self.window_offset(from);
        let end = self.window_offset(to.next()).max(offset);
        let mut count = end - offset;
        // Usually the whole window is below the limit, so the entries need not be summed.
        if self.window_bytes > bytes_max {
            let mut bytes = 0;
            let fits = self.window.range(offset..end).take_while(|entry| {
                bytes += entry.weight();
                bytes <= bytes_max
            });
            count = fits.count().max(1).min(count);
        }
        Some(self.window.range(offset..offset + count).cloned().collect())
    }

    /// Returns the total size of the in-memory entries in `from..=to`.
    pub(super) fn in_memory_bytes_between(&self, from: Index, to: Index) -> usize {
        let (offset, end) = (self.window_offset(from), self.window_offset(to.next()));
        self.window.range(offset..end.max(offset)).map(Entry::weight).sum()
    }

    /// Returns an entry's position in the window, clamped to its ends.
    fn window_offset(&self, index: Index) -> usize {
        let offset = index.0.saturating_sub(self.first_in_memory_index().0);
        usize::try_from(offset).unwrap_or(usize::MAX).min(self.window.len())
    }

    pub(super) fn append(&mut self, entry: Entry) {
        self.account_for_new_entry(&entry);
        self.window.push_back(entry);
    }

    pub(super) fn extend(&mut self, entries: Vec<Entry>) {
        entries.iter().for_each(|entry| self.account_for_new_entry(entry));
        self.window.extend(entries);
    }

    /// Updates the last index, terms and size for an entry that is about to be appended.
    fn account_for_new_entry(&mut self, entry: &Entry) {
        assert_eq!(entry.index, self.last_index.next(), "gap in the log");
        let last_term = self.last_term();
        assert!(entry.term >= last_term, "term decreased from {last_term} to {}", entry.term);
        if entry.term > last_term || self.runs.is_empty() {
            self.runs.push_back((entry.index, entry.term));
        }
        self.last_index = entry.index;
        self.window_bytes += entry.weight();
    }

    pub(super) fn reserve(&mut self, count: usize) {
        self.window.reserve(count);
    }

    /// Drops the entry at `from` and all later entries. The caller must first assert that these
    /// entries are uncommitted.
    pub(super) fn truncate_from(&mut self, from: Index) {
        assert!(from >= self.first_index, "cannot truncate at {from}, before the first index");
        while self.last_index >= from {
            if let Some(entry) = self.window.pop_back() {
                self.window_bytes -= entry.weight();
                self.last_index = self.last_index.prev();
            } else {
                // The window is empty, so only the terms of the remaining entries are in memory.
                self.last_index = from.prev();
            }
        }
        while self.runs.back().is_some_and(|(start, _)| *start >= from) {
            self.runs.pop_back();
        }
    }

    /// Discards the log, and restarts it after a snapshot.
    pub(super) fn reset_to_snapshot(&mut self, meta: &SnapshotMeta) {
        *self = Self {
            first_index: meta.index.next(),
            last_index: meta.index,
            base_term: Some(meta.term),
            runs: VecDeque::new(),
            window: VecDeque::new(),
            window_bytes: 0,
        };
    }

    /// Forgets the entries before `first`, which storage has released.
    pub(super) fn forget_entries_before(&mut self, first: Index) {
        if first <= self.first_index {
            return;
        }
        assert!(first <= self.last_index.next(), "cannot release to {first}, past the log's end");
        self.base_term = self.term_at(first.prev());
        let gone = self.runs.partition_point(|(start, _)| *start < first);
        // The run that contains `first` now starts there.
        let cut = gone.checked_sub(1).and_then(|run| self.runs.get(run)).copied();
        self.runs.drain(..gone);
        let starts_here = self.runs.front().is_some_and(|(start, _)| *start == first);
        if let (Some((_, term)), false, true) = (cut, starts_here, first <= self.last_index) {
            self.runs.push_front((first, term));
        }
        self.first_index = first;
        while self.first_in_memory_index() < first {
            self.evict_oldest_body();
        }
    }

    /// Evicts the oldest bodies, but none after `droppable`. Stops when at most `entries_max`
    /// evictable bodies remain and the window fits in `bytes_max`.
    pub(super) fn evict_entry_bodies(
        &mut self,
        droppable: Index,
        entries_max: usize,
        bytes_max: usize,
    ) {
        while self.first_in_memory_index() <= droppable {
            let held = (droppable.0 - self.first_in_memory_index().0) + 1;
            if held <= entries_max as u64 && self.window_bytes <= bytes_max {
                break;
            }
            self.evict_oldest_body();
        }
    }

    fn evict_oldest_body(&mut self) {
        if let Some(entry) = self.window.pop_front() {
            self.window_bytes -= entry.weight();
        }
    }

    pub(super) fn hash_state<H: Hasher>(&self, into: &mut H) {
        let Self { first_index, last_index, base_term, runs, window, window_bytes: _ } = self;
        (first_index, last_index, base_term).hash(into);
        runs.hash(into);
        hash_entries(window.iter(), into);
    }

    pub(super) fn assert_invariants(&self) {
        assert!(
            self.first_index <= self.last_index.next(),
            "the first log index is past the end of the log"
        );
        assert!(self.window.len() as u64 <= self.last_index.0, "the window is longer than the log");
        assert!(
            self.first_in_memory_index() >= self.first_index,
            "the window starts before the first index"
        );
        let newest = self.window.back().map_or(self.last_index, |entry| entry.index);
        assert_eq!(newest, self.last_index, "the window does not end at the last entry");
        assert_eq!(self.runs.is_empty(), self.is_empty(), "term runs do not match the entries");
    }
}

//! The changes of the newest entries, kept in memory for watchers.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::jobs::change::{Change, Event, Position, What};
use crate::replica::reads::packed_changes::{PackedChanges, Packer};
use crate::types::{Index, JobId, Millis, QueueName};
use crate::wire::message::{Reply, Watched};

/// Maximum number of changes scanned for one response. A response may therefore end in the middle
/// of an entry.
pub const CHANGES_PER_ANSWER_MAX: usize = 1024;

/// The overhead of one entry.
const ENTRY_BYTES: usize = 160;

#[derive(Debug)]
struct EntryChanges {
    index: Index,
    now_ms: Millis,
    changes: PackedChanges,
    /// The entry's size. The size is stored because recomputing it on eviction would cause CPU
    /// cache misses.
    bytes: u64,
}

/// The changes of the newest entries.
///
/// - `entries` is ordered by index. It includes every applied entry after `first`, except entries
///   without changes.
/// - `bytes` is the total size of the entries. The total exceeds the limit only if there is a
///   single entry.
#[derive(Debug)]
pub struct History {
    first: Position,
    entries: VecDeque<Arc<EntryChanges>>,
    bytes: u64,
    bytes_max: u64,
    packer: Packer,
}

/// A watcher's position and filters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watch {
    pub after: Position,
    pub queue: Option<QueueName>,
    pub job: Option<JobId>,
    /// Omit progress reports.
    pub no_progress: bool,
}

/// Changes for one response. The changes are shared, so that the Raft thread copies nothing.
#[derive(Debug)]
pub struct Slice {
    watch: Watch,
    entries: Vec<Arc<EntryChanges>>,
    next: Position,
}

impl History {
    /// Starts with the entry after `applied`.
    #[must_use]
    pub fn new(applied: Index, bytes_max: u64) -> Self {
        Self {
            first: Position::before(applied.next()),
            entries: VecDeque::new(),
            bytes: 0,
            bytes_max,
            packer: Packer::default(),
        }
    }

    /// Discards the history, and restarts after `applied`.
    pub fn begin_anew(&mut self, applied: Index) {
        *self = Self::new(applied, self.bytes_max);
    }

    /// Returns the earliest position from which the history is complete.
    #[must_use]
    pub fn first(&self) -> Position {
        self.first
    }

    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn push(&mut self, index: Index, now_ms: Millis, changes: Vec<Change>) {
        if changes.is_empty() {
            return;
        }
        let changes = self.packer.pack(changes);
        let bytes = (ENTRY_BYTES + changes.memory_bytes()) as u64;
        self.bytes += bytes;
        self.entries.push_back(Arc::new(EntryChanges { index, now_ms, changes, bytes }));
        while self.bytes > self.bytes_max && self.entries.len() > 1 {
            let Some(oldest) = self.entries.pop_front() else { break };
            self.bytes -= oldest.bytes;
            self.first = oldest.end_position();
        }
    }

    /// Returns the changes between the watch's position and `applied`. Returns `None` if there are
    /// no changes yet. If some of those changes were already evicted, fails with the earliest
    /// available position.
    pub fn after(&self, watch: &Watch, applied: Index) -> Result<Option<Slice>, Position> {
        let after = watch.after;
        if after < self.first() {
            return Err(self.first());
        }
        let from = self.entries.partition_point(|entry| entry.end_position() <= after);
        let mut looked = 0usize;
        let mut entries = Vec::new();
        let mut next = Position::before(applied.next()).max(after);
        for entry in self.entries.range(from..) {
            let skipped = if entry.index == after.index { after.n as usize } else { 0 };
            let rest = (entry.changes.len() as usize).saturating_sub(skipped);
            entries.push(Arc::clone(entry));
            looked += rest;
            if looked >= CHANGES_PER_ANSWER_MAX {
                let taken = entry.changes.len() as usize - (looked - CHANGES_PER_ANSWER_MAX);
                next = entry.position_after(taken);
                break;
            }
        }
        if entries.is_empty() {
            return Ok(None);
        }
        Ok(Some(Slice { watch: watch.clone(), entries, next }))
    }
}

impl EntryChanges {
    /// Returns the position after the first `n` changes. If `n` covers all changes, returns the
    /// position before the next entry.
    fn position_after(&self, n: usize) -> Position {
        match u32::try_from(n) {
            Ok(n) if n < self.changes.len() => Position { index: self.index, n },
            Ok(_) | Err(_) => Position::before(self.index.next()),
        }
    }

    /// Returns the position after the last change.
    fn end_position(&self) -> Position {
        Position { index: self.index, n: self.changes.len() }
    }
}

impl Slice {
    /// Returns whether a change matches, or whether the slice ends before the entry `applied` does.
    /// Otherwise the watcher can keep waiting.
    #[must_use]
    pub fn has_news(&self, applied: Index) -> bool {
        self.next < Position::before(applied.next()) || self.events().next().is_some()
    }

    #[must_use]
    pub fn reply(&self) -> Reply {
        Reply::Watched(Watched { events: self.events().collect(), next: self.next })
    }

    fn events(&self) -> impl Iterator<Item = Event> {
        let all = self.entries.iter().flat_map(|entry| {
            entry.changes.iter().zip(1..).map(|(change, n)| Event {
                position: Position { index: entry.index, n },
                now_ms: entry.now_ms,
                change,
            })
        });
        all.skip_while(|event| event.position <= self.watch.after)
            .take_while(|event| event.position <= self.next)
            .filter(|event| self.watch.matches_change(&event.change))
    }
}

impl Watch {
    fn matches_change(&self, change: &Change) -> bool {
        self.queue.as_ref().is_none_or(|queue| change.queue.as_ref() == Some(queue))
            && self.job.is_none_or(|job| change.job == Some(job))
            && !(self.no_progress && change.what == What::Progress)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(count: usize) -> Vec<Change> {
        vec![Change::new(What::Due); count]
    }

    fn watch(after: Position) -> Watch {
        Watch { after, queue: None, job: None, no_progress: false }
    }

    fn read(history: &History, after: Position, applied: u64) -> (Vec<Position>, Position) {
        let slice = history.after(&watch(after), Index(applied)).unwrap().unwrap();
        let Reply::Watched(Watched { events, next }) = slice.reply() else { panic!() };
        (events.into_iter().map(|event| event.position).collect(), next)
    }

    fn position_at(index: u64, n: u32) -> Position {
        Position { index: Index(index), n }
    }

    #[test]
    fn reader_resumes_from_any_position() {
        let mut history = History::new(Index(4), 1 << 20);
        history.push(Index(5), Millis(1), changes(2));
        history.push(Index(6), Millis(1), changes(0));
        history.push(Index(7), Millis(1), changes(1));
        assert_eq!(
            read(&history, position_at(5, 0), 9),
            (vec![position_at(5, 1), position_at(5, 2), position_at(7, 1)], position_at(10, 0))
        );
        assert_eq!(
            read(&history, position_at(5, 1), 9),
            (vec![position_at(5, 2), position_at(7, 1)], position_at(10, 0))
        );
        assert_eq!(
            read(&history, position_at(5, 2), 7),
            (vec![position_at(7, 1)], position_at(8, 0))
        );
        assert!(history.after(&watch(position_at(7, 1)), Index(7)).unwrap().is_none());
        assert!(history.after(&watch(position_at(99, 0)), Index(7)).unwrap().is_none());
        assert_eq!(
            history.after(&watch(position_at(4, 9)), Index(7)).unwrap_err(),
            position_at(5, 0)
        );
    }

    #[test]
    fn eviction_advances_the_oldest_readable_position() {
        let mut history = History::new(Index(0), 4000);
        for index in 1..=100 {
            history.push(Index(index), Millis(1), changes(3));
            assert!(history.bytes() <= 4000);
        }
        let first = history.first();
        assert!(first > position_at(80, 0) && first < position_at(100, 0), "{first}");
        let (read, _) = read(&history, first, 100);
        assert_eq!(
            read.first(),
            Some(&position_at(first.index.0 + 1, 1)),
            "{first} is the end of an entry"
        );
        assert_eq!(read.len() as u64, (100 - first.index.0) * 3);
        let before = Position { n: first.n - 1, ..first };
        assert_eq!(history.after(&watch(before), Index(100)).unwrap_err(), first);
        // One entry is kept, however large it is.
        history.push(Index(101), Millis(1), changes(1000));
        assert_eq!(history.first(), position_at(100, 3));
    }

    #[test]
    fn large_entry_is_paged_without_gaps_or_duplicates() {
        let mut history = History::new(Index(0), 10 << 20);
        history.push(Index(1), Millis(1), changes(CHANGES_PER_ANSWER_MAX * 2 + 5));
        history.push(Index(2), Millis(1), changes(CHANGES_PER_ANSWER_MAX - 5));
        history.push(Index(3), Millis(1), changes(1));
        let mut after = position_at(1, 0);
        let mut all = Vec::new();
        while let Some(slice) = history.after(&watch(after), Index(3)).unwrap() {
            let Reply::Watched(Watched { events, next }) = slice.reply() else { panic!() };
            assert!(events.len() <= CHANGES_PER_ANSWER_MAX && next > after);
            all.extend(events.into_iter().map(|event| event.position));
            after = next;
        }
        assert_eq!(all.len(), CHANGES_PER_ANSWER_MAX * 3 + 1);
        assert!(all.is_sorted_by(|one, next| one < next));
        assert_eq!(after, position_at(4, 0));
    }
}

//! Tracks where large payloads are in the log, so that they can be evicted from memory.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Arc, Weak};

use crate::queue::payload_store::{InEntry, Pinned, STORED_BYTES_MIN, Shelf};
use crate::raft::message::Entry;
use crate::types::{Index, Term};

/// An entry that may contain a large payload, and its position on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Large {
    pub index: Index,
    pub term: Term,
    pub segment: u64,
    /// The offset of the entry's data in the segment.
    pub at: u64,
}

#[must_use]
pub fn is_large(entry: &Entry) -> bool {
    entry.data.len() >= STORED_BYTES_MIN
}

/// Creates the handle through which a segment's payloads are read.
pub struct Shelves(Box<dyn Fn(u64) -> Arc<dyn Shelf> + Send + Sync>);

impl fmt::Debug for Shelves {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Shelves")
    }
}

impl Shelves {
    pub fn by(make: impl Fn(u64) -> Arc<dyn Shelf> + Send + Sync + 'static) -> Self {
        Self(Box::new(make))
    }
}

/// The log's large entries, ordered by index. All are durable and not superseded.
#[derive(Debug, Default)]
pub struct Payloads {
    entries: VecDeque<Large>,
    /// The most recently used segment.
    shelf: Option<(u64, Arc<dyn Shelf>)>,
    /// A reader's guard keeps each of these segments from being released.
    holds: BTreeMap<u64, Weak<()>>,
}

impl Payloads {
    /// Records a durable entry.
    pub fn append(&mut self, large: Large) {
        self.entries.push_back(large);
    }

    /// Drops the entries from `index` on.
    pub fn truncate(&mut self, index: Index) {
        while self.entries.pop_back_if(|large| large.index >= index).is_some() {}
    }

    /// Drops all entries, because a snapshot has replaced the log.
    pub fn reset(&mut self) {
        (self.entries, self.shelf) = (VecDeque::new(), None);
    }

    /// Prevents the release of a segment until the returned guard is dropped.
    pub(in crate::storage) fn pin_segment(&mut self, segment: u64) -> Pinned {
        let guard = self.holds.get(&segment).and_then(Weak::upgrade).unwrap_or_default();
        self.holds.insert(segment, Arc::downgrade(&guard));
        guard
    }

    pub(in crate::storage) fn is_segment_pinned(&self, segment: u64) -> bool {
        self.holds.get(&segment).is_some_and(|guard| guard.strong_count() > 0)
    }

    /// Drops the entries in segments below `segment`.
    pub fn release(&mut self, segment: u64) {
        while self.entries.pop_front_if(|large| large.segment < segment).is_some() {}
        self.holds = self.holds.split_off(&segment);
        if self.shelf.as_ref().is_some_and(|(number, _)| *number < segment) {
            self.shelf = None;
        }
    }

    /// Evicts the payloads of applied entries from memory. Applied entries are on the local disk,
    /// so their positions are known. The exception is when a snapshot has just replaced the log.
    pub fn keep(&mut self, bodies: &[InEntry], shelves: &Shelves) {
        for body in bodies {
            let Some(large) = self.find_entry(body) else { continue };
            let shelf = match &self.shelf {
                Some((number, shelf)) if *number == large.segment => shelf,
                Some(_) | None => &self.shelf.insert((large.segment, shelves.0(large.segment))).1,
            };
            body.body.let_go(shelf, large.at + body.at as u64);
        }
    }

    fn find_entry(&self, body: &InEntry) -> Option<Large> {
        let place = self.entries.partition_point(|large| large.index < body.index);
        let large = self.entries.get(place)?;
        (large.index == body.index && large.term == body.term).then_some(*large)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::payload_store::Kept;

    #[derive(Debug)]
    struct Empty;

    impl Shelf for Empty {
        fn read(&self, _at: u64, _bytes: usize) -> Option<Vec<u8>> {
            None
        }

        fn accuse(&self, _at: u64) {}
    }

    #[test]
    fn payload_is_evicted_from_memory_only_if_its_entry_is_in_the_log() {
        let shelves = Shelves::by(|_segment| Arc::new(Empty));
        let mut payloads = Payloads::default();
        let large =
            |index, term, segment| Large { index: Index(index), term: Term(term), segment, at: 0 };
        let before = [large(5, 1, 0), large(6, 1, 0), large(7, 1, 1)];
        before.into_iter().for_each(|it| payloads.append(it));
        payloads.truncate(Index(7));
        payloads.append(large(7, 2, 1));
        let mut is_marked_abandoned = |index, term| {
            let kept = Kept::payload(&vec![1; STORED_BYTES_MIN].into());
            let Kept::Stored(body) = &kept else { panic!("{kept:?}") };
            let body = Arc::clone(body);
            let brought = InEntry { index: Index(index), term: Term(term), at: 3, body };
            payloads.keep(&[brought], &shelves);
            kept.here().is_none()
        };
        assert!(is_marked_abandoned(5, 1) && is_marked_abandoned(7, 2));
        assert!(!is_marked_abandoned(7, 1), "another leader's");
        assert!(!is_marked_abandoned(8, 2));
        payloads.release(1);
        assert_eq!(payloads.entries, [large(7, 2, 1)]);
    }
}

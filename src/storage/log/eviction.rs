//! Drops old segments from the page cache while a bulk load grows the log.
//!
//! New segments then reuse the same pages. That is cheaper than touching new memory, especially in
//! a virtual machine. A scrub reads the evicted segments back, but at a limited rate.

use std::num::NonZeroU64;

use crate::storage::disk::{Disk, DiskFile};
use crate::storage::log::{Log, lock};

/// The current segment and its predecessor stay cached, for a follower that lags slightly.
const CACHED_SEGMENTS: u64 = 2;

impl<D: Disk> Log<D> {
    /// Evicts the segment that is no longer among the newest. Call it after starting a segment.
    pub(super) fn evict_old_segment(&self) {
        // A log with parked files is not growing, and already reuses their pages. Eviction would
        // only make each append to such a file read its last block from the disk.
        if !self.parked.is_empty() {
            return;
        }
        let Some(number) = self.number.checked_sub(CACHED_SEGMENTS) else { return };
        let catalogue = lock(&self.shared);
        // Workers will read the segment's large payloads.
        if catalogue.payloads.are_stored_from(number) {
            return;
        }
        let segment = catalogue.segments.get(&number).cloned();
        drop(catalogue);
        if let Some((Some(file), bytes)) = segment
            && let Some(bytes) = NonZeroU64::new(bytes)
        {
            file.evict(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::queue::payload_store::{InEntry, Kept};
    use crate::raft::effects::Persist;
    use crate::raft::message::{Entry, EntryKind};
    use crate::storage::disk::memory::{Memory, MemoryFile};
    use crate::storage::log::next_segment::Background;
    use crate::storage::log::{Options, segment_name};
    use crate::storage::recover::recover;
    use crate::types::{Index, Term};

    const SEGMENT_BYTES: u64 = 256 << 10;
    const BULK_BYTES: usize = 100 << 10;

    /// Appends as the log thread does.
    struct Appender {
        log: Log<Memory>,
        segments: Background<MemoryFile>,
        last: Index,
    }

    impl Appender {
        fn new() -> Self {
            let disk = Memory::default();
            let options = Options { segment_bytes: SEGMENT_BYTES, log_keep_bytes: 0 };
            let recovery = recover(&disk, 1, &options).unwrap();
            let segments = Background::start(disk, SEGMENT_BYTES, recovery.spare, ()).unwrap();
            Self { log: recovery.log, segments, last: Index(0) }
        }

        /// Appends entries of `bytes` until `segment` has begun.
        fn fill_until(&mut self, segment: u64, bytes: usize) {
            while self.log.segment() < segment {
                self.last = self.last.next();
                let data = Bytes::from(vec![7; bytes]);
                let entry =
                    Entry { index: self.last, term: Term(1), kind: EntryKind::Command, data };
                let batch = Persist { entries: vec![entry], ..Persist::default() };
                let cost = self.log.append(&batch, &mut self.segments).unwrap();
                self.segments.appended(cost.bytes, self.log.filled());
                self.segments.prepare(self.log.segment() + 1, self.log.parked());
            }
        }

        fn evicted(&self) -> Vec<u64> {
            let numbers: Vec<u64> = lock(&self.log.shared).segments.keys().copied().collect();
            let file = |number| self.log.disk.open(&segment_name(number)).unwrap();
            numbers.into_iter().filter(|it| file(*it).evicted_bytes() == SEGMENT_BYTES).collect()
        }
    }

    #[test]
    fn bulk_load_evicts_all_but_the_two_newest_segments() {
        let mut appender = Appender::new();
        appender.fill_until(4, BULK_BYTES);
        assert_eq!(appender.evicted(), [0, 1, 2]);
    }

    #[test]
    fn small_appends_evict_nothing() {
        let mut appender = Appender::new();
        appender.fill_until(4, 8 << 10);
        assert!(appender.evicted().is_empty());
    }

    #[test]
    fn segment_with_a_large_payload_stays_cached() {
        let mut appender = Appender::new();
        appender.fill_until(1, BULK_BYTES);
        let Kept::Stored(body) = Kept::payload(&vec![7; BULK_BYTES].into()) else { panic!() };
        let payload = InEntry { index: appender.last, term: Term(1), at: 0, body };
        lock(&appender.log.shared).keep(&[payload]);
        appender.fill_until(5, BULK_BYTES);
        assert_eq!(appender.evicted(), [2, 3]);
    }

    #[test]
    fn log_evicts_nothing_while_it_has_files_to_reuse() {
        let mut appender = Appender::new();
        appender.fill_until(5, 8 << 10);
        while appender.log.release_oldest(appender.last).unwrap() {}
        // Segment 6 was prepared before the release, and the five parked files become 7 to 11.
        appender.fill_until(10, BULK_BYTES);
        assert!(appender.evicted().is_empty());
        appender.fill_until(12, BULK_BYTES);
        assert_eq!(appender.evicted(), [9, 10]);
    }
}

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
    use std::io;

    use bytes::Bytes;

    use super::*;
    use crate::queue::payload_store::{InEntry, Kept};
    use crate::raft::effects::Persist;
    use crate::raft::message::{Entry, EntryKind};
    use crate::storage::disk::memory::{Memory, MemoryFile};
    use crate::storage::log::{MakeNow, Options, Parked, Segments, segment_name};
    use crate::storage::recover::recover;
    use crate::types::{Index, Term};

    const SEGMENT_BYTES: u64 = 32 << 10;
    const ENTRY_BYTES: usize = 10 << 10;

    /// Creates segments on demand, for a load of the given kind.
    struct Load {
        disk: Memory,
        is_bulk: bool,
    }

    impl Segments<MemoryFile> for Load {
        fn next(
            &mut self,
            number: u64,
            parked: &mut Vec<Parked<MemoryFile>>,
        ) -> io::Result<MemoryFile> {
            MakeNow { disk: &self.disk, bytes: SEGMENT_BYTES }.next(number, parked)
        }

        fn is_bulk(&self) -> bool {
            self.is_bulk
        }
    }

    fn new_log() -> Log<Memory> {
        let options = Options { segment_bytes: SEGMENT_BYTES, log_keep_bytes: 0 };
        recover(&Memory::default(), 1, &options).unwrap().log
    }

    /// Appends entries until `segment` has started, and returns the last index.
    fn fill_until(log: &mut Log<Memory>, segment: u64, is_bulk: bool) -> Index {
        let mut load = Load { disk: log.disk.clone(), is_bulk };
        let mut index = lock(&log.shared).blocks.last_index();
        while log.segment() < segment {
            index = index.next();
            let data = Bytes::from(vec![7; ENTRY_BYTES]);
            let entries = vec![Entry { index, term: Term(1), kind: EntryKind::Command, data }];
            log.append(&Persist { entries, ..Persist::default() }, &mut load).unwrap();
        }
        index
    }

    fn evicted(log: &Log<Memory>) -> Vec<u64> {
        let numbers: Vec<u64> = lock(&log.shared).segments.keys().copied().collect();
        let file = |number| log.disk.open(&segment_name(number)).unwrap();
        numbers.into_iter().filter(|it| file(*it).evicted_bytes() == SEGMENT_BYTES).collect()
    }

    #[test]
    fn only_a_bulk_load_evicts_all_but_the_two_newest_segments() {
        let mut log = new_log();
        fill_until(&mut log, 3, false);
        fill_until(&mut log, 6, true);
        assert_eq!(evicted(&log), [2, 3, 4]);
    }

    #[test]
    fn segment_with_a_large_payload_stays_cached() {
        let mut log = new_log();
        let index = fill_until(&mut log, 1, true);
        let payload = vec![7; ENTRY_BYTES].into();
        let Kept::Stored(body) = Kept::payload(&payload) else { panic!("the payload is large") };
        lock(&log.shared).keep(&[InEntry { index, term: Term(1), at: 0, body }]);
        fill_until(&mut log, 5, true);
        assert_eq!(evicted(&log), [2, 3]);
    }

    #[test]
    fn log_evicts_nothing_while_it_has_files_to_reuse() {
        let mut log = new_log();
        let last = fill_until(&mut log, 5, false);
        while log.release_oldest(last).unwrap() {}
        // The five parked files become the segments 6 to 10.
        fill_until(&mut log, 9, true);
        assert!(evicted(&log).is_empty());
        fill_until(&mut log, 11, true);
        assert_eq!(evicted(&log), [8, 9]);
    }
}

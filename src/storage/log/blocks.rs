//! An index from log entries to their positions in segments, for reading old entries.

use std::collections::VecDeque;

use crate::types::{Index, Term};

/// Maximum size of a block with several records. The limit bounds the scan that finds an entry.
const BLOCK_BYTES_MAX: u64 = 64 << 10;

/// Adjacent records of one segment that hold consecutive entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Block {
    pub first: Index,
    /// The last valid entry. Any later entries in these records were superseded.
    pub last: Index,
    pub segment: u64,
    /// The offset of the first record.
    pub from: u64,
    /// The end of the last record.
    pub to: u64,
}

/// The entries on disk, as consecutive blocks and as runs of equal terms.
///
/// - Blocks are in ascending order, and each starts where the previous block ends.
/// - Runs ascend in both first index and term.
#[derive(Clone, Debug, Default)]
pub struct Blocks {
    blocks: VecDeque<Block>,
    runs: VecDeque<(Index, Term)>,
    /// The last entry before the first block.
    base: Index,
}

impl Blocks {
    /// Returns the first index on disk, or the next index if the log is empty.
    #[must_use]
    pub fn first_index(&self) -> Index {
        self.blocks.front().map_or(self.base.next(), |block| block.first)
    }

    /// Returns the last index on disk. For an empty log, it is the first index minus one.
    #[must_use]
    pub fn last_index(&self) -> Index {
        self.blocks.back().map_or(self.base, |block| block.last)
    }

    /// Returns the first index and the term of each run.
    #[must_use]
    pub fn runs(&self) -> Vec<(Index, Term)> {
        self.runs.iter().copied().collect()
    }

    #[must_use]
    pub fn last_term(&self) -> Option<Term> {
        self.runs.back().map(|(_, term)| *term)
    }

    /// Empties the log, which then starts after `base`.
    pub fn reset(&mut self, base: Index) {
        self.blocks.clear();
        self.runs.clear();
        self.base = base;
    }

    /// Makes the log start after `base`, if it is still empty.
    pub fn set_base(&mut self, base: Index) {
        if self.blocks.is_empty() {
            self.base = base;
        }
    }

    /// Drops the entries from `index` on.
    pub fn truncate(&mut self, index: Index) {
        while self.blocks.back().is_some_and(|block| block.first >= index) {
            self.blocks.pop_back();
        }
        if let Some(block) = self.blocks.back_mut() {
            block.last = block.last.min(index.prev());
        }
        while self.runs.back().is_some_and(|(first, _)| *first >= index) {
            self.runs.pop_back();
        }
        if self.blocks.is_empty() {
            self.base = self.base.min(index.prev());
        }
    }

    /// Adds the record between the offsets `from` and `to`. `terms` has the term of each entry. The
    /// record supersedes all entries at or after `first`. Fails if there is a gap before `first`.
    pub fn append(
        &mut self,
        first: Index,
        terms: &[Term],
        segment: u64,
        from: u64,
        to: u64,
    ) -> Result<(), &'static str> {
        let Some(more) = (terms.len() as u64).checked_sub(1) else { return Ok(()) };
        if first > self.last_index().next() || first <= self.base {
            return Err("the entries are not consecutive");
        }
        let continues = first == self.last_index().next();
        self.truncate(first);
        for (position, term) in (0..).zip(terms) {
            if self.last_term() != Some(*term) {
                self.runs.push_back((Index(first.0 + position), *term));
            }
        }
        let last = Index(first.0 + more);
        match self.blocks.back_mut() {
            Some(block)
                if continues
                    && block.segment == segment
                    && block.to == from
                    && to - block.from <= BLOCK_BYTES_MAX =>
            {
                block.last = last;
                block.to = to;
            }
            Some(_) | None => self.blocks.push_back(Block { first, last, segment, from, to }),
        }
        Ok(())
    }

    /// Drops everything in segments below `segment`.
    pub fn release(&mut self, segment: u64) {
        while let Some(block) = self.blocks.pop_front_if(|block| block.segment < segment) {
            self.base = block.last;
        }
        let first = self.first_index();
        while self.runs.get(1).is_some_and(|(next, _)| *next <= first) {
            self.runs.pop_front();
        }
        if let Some(run) = self.runs.front_mut() {
            run.0 = run.0.max(first);
        }
    }

    /// Returns the last valid entry in a segment, if any.
    #[must_use]
    pub fn last_in(&self, segment: u64) -> Option<Index> {
        self.last_block_up_to_segment(segment)
            .filter(|block| block.segment == segment)
            .map(|block| block.last)
    }

    /// Returns the last block in this segment or an earlier segment.
    pub(super) fn last_block_up_to_segment(&self, segment: u64) -> Option<Block> {
        let place = self.blocks.partition_point(|block| block.segment <= segment);
        self.blocks.get(place.checked_sub(1)?).copied()
    }

    /// Returns where the log's tail starts. The tail has at most `entries_max` entries. Its size
    /// may exceed `bytes_max` by up to one block. `None` if the log is empty.
    #[must_use]
    pub fn tail_from(&self, entries_max: u64, bytes_max: u64) -> Option<Index> {
        let mut bytes = 0;
        let mut blocks = self.blocks.iter().rev().take_while(|block| {
            let enough = bytes > bytes_max;
            bytes += block.to - block.from;
            !enough
        });
        let newest = blocks.next()?;
        let oldest = blocks.last().unwrap_or(newest);
        Some(oldest.first.max(Index((newest.last.0 + 1).saturating_sub(entries_max))))
    }

    /// Returns the first and last entry of each block, and the block's size in bytes.
    pub(crate) fn sizes(&self) -> Vec<((Index, Index), u64)> {
        self.blocks.iter().map(|block| ((block.first, block.last), block.to - block.from)).collect()
    }

    /// Returns the blocks that hold the entries `from` to `to`.
    #[must_use]
    pub fn covering(&self, from: Index, to: Index) -> Vec<Block> {
        let start = self.blocks.partition_point(|block| block.last < from);
        self.blocks.range(start..).take_while(|block| block.first <= to).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overwritten_entries_are_removed_from_the_index() {
        let mut blocks = Blocks::default();
        blocks.append(Index(1), &[Term(1); 10], 0, 0, 100).unwrap();
        blocks.append(Index(5), &[Term(2); 2], 0, 100, 150).unwrap();
        assert_eq!(blocks.last_index(), Index(6));
        assert_eq!(blocks.runs(), [(Index(1), Term(1)), (Index(5), Term(2))]);
        let covering = blocks.covering(Index(4), Index(6));
        assert_eq!(covering.len(), 2);
        assert_eq!(covering[0].last, Index(4));
    }

    #[test]
    fn log_tail_start_respects_entry_and_byte_limits() {
        let mut blocks = Blocks::default();
        assert_eq!(blocks.tail_from(10, 100), None);
        for (at, first) in (0..).zip([1, 11, 21]) {
            let (from, to) = (at * BLOCK_BYTES_MAX, (at + 1) * BLOCK_BYTES_MAX);
            blocks.append(Index(first), &[Term(1); 10], 0, from, to).unwrap();
        }
        assert_eq!(blocks.tail_from(3, u64::MAX), Some(Index(28)));
        assert_eq!(blocks.tail_from(1000, u64::MAX), Some(Index(1)));
        assert_eq!(blocks.tail_from(1000, BLOCK_BYTES_MAX), Some(Index(11)));
        assert_eq!(blocks.tail_from(1000, 0), Some(Index(21)));
    }

    #[test]
    fn index_gap_is_rejected() {
        let mut blocks = Blocks::default();
        assert!(blocks.append(Index(2), &[Term(1)], 0, 0, 10).is_err());
        blocks.reset(Index(7));
        assert!(blocks.append(Index(7), &[Term(1)], 0, 0, 10).is_err());
        assert!(blocks.append(Index(8), &[Term(1)], 0, 0, 10).is_ok());
    }

    #[test]
    fn dropping_old_segments_advances_the_first_index_and_term_ranges() {
        let mut blocks = Blocks::default();
        blocks.append(Index(1), &[Term(1); 3], 0, 0, 10).unwrap();
        blocks.append(Index(4), &[Term(2); 3], 1, 0, 10).unwrap();
        blocks.append(Index(7), &[Term(2); 3], 2, 0, 10).unwrap();
        assert_eq!(blocks.last_in(1), Some(Index(6)));
        blocks.release(2);
        assert_eq!((blocks.first_index(), blocks.last_index()), (Index(7), Index(9)));
        assert_eq!(blocks.runs(), [(Index(7), Term(2))]);
    }
}

//! Estimates the size of any range of the log, most of which is only on disk.

use std::collections::VecDeque;

use crate::raft::effects::Persist;
use crate::types::Index;

/// The running total of the log's bytes at some of its entries.
///
/// Less than one step of bytes lies between two marks, apart from the entry that has the second
/// mark. A result is therefore wrong by less than one step.
#[derive(Debug, Default)]
pub(in crate::replica) struct LogSizes {
    /// Ascending in both values.
    marks: VecDeque<(Index, u64)>,
    /// The last entry, and the total at that entry.
    end: (Index, u64),
    /// The state's size after an entry, whenever that size has shrunk by a step.
    states: VecDeque<(Index, u64)>,
    /// The state's largest size since the last item of `states`.
    peak_state_bytes: u64,
}

impl LogSizes {
    /// Records a batch for the disk, and returns the size of its entries.
    pub(in crate::replica) fn record_batch(&mut self, batch: &Persist, step_bytes: u64) -> u64 {
        if let Some(meta) = &batch.reset {
            *self = Self { end: (meta.index, 0), ..Self::default() };
        }
        if let Some(first) = batch.entries.first().filter(|it| it.index <= self.end.0) {
            while self.marks.pop_back_if(|(index, _)| *index >= first.index).is_some() {}
            self.end = (first.index.prev(), self.marked_bytes());
        }
        let before = self.end.1;
        for entry in &batch.entries {
            self.append(entry.index, entry.weight() as u64, step_bytes);
        }
        self.end.1 - before
    }

    /// Records entries that were found at startup. Each is assumed to have the average size.
    pub(super) fn record_block(&mut self, (first, last): (Index, Index), bytes: u64, step: u64) {
        let count = last.0 - first.0 + 1;
        let parts = bytes.div_ceil(step).clamp(1, count);
        for part in 1..=parts {
            self.append(Index(first.0 - 1 + count * part / parts), bytes / parts, step);
        }
    }

    fn append(&mut self, index: Index, bytes: u64, step_bytes: u64) {
        self.end = (index, self.end.1 + bytes);
        if self.end.1 - self.marked_bytes() >= step_bytes {
            self.marks.push_back(self.end);
        }
    }

    fn marked_bytes(&self) -> u64 {
        self.marks.back().map_or(0, |(_, bytes)| *bytes)
    }

    /// Forgets the entries that storage has released.
    pub(in crate::replica) fn forget_before(&mut self, first_index: Index) {
        while self.marks.get(1).is_some_and(|(index, _)| *index < first_index) {
            self.marks.pop_front();
        }
        while self.states.pop_front_if(|(index, _)| *index < first_index).is_some() {}
    }

    /// Records the size of the state after an entry was applied.
    pub(in crate::replica) fn record_state(&mut self, index: Index, bytes: u64, step_bytes: u64) {
        self.peak_state_bytes = self.peak_state_bytes.max(bytes);
        if self.peak_state_bytes - bytes >= step_bytes {
            self.states.push_back((index, bytes));
            self.peak_state_bytes = bytes;
        }
    }

    /// Lists where the entries after `after`, up to `last`, shrink the state. Each item has the
    /// size of the entries by then, and that of the state.
    pub(super) fn shrunk_states_between(
        &self,
        after: Index,
        last: Index,
    ) -> impl Iterator<Item = (u64, u64)> {
        let later = self.states.range(self.states.partition_point(|(index, _)| *index <= after)..);
        later
            .take_while(move |(index, _)| *index <= last)
            .map(move |(index, bytes)| (self.bytes_between(after, *index), *bytes))
    }

    fn total_at(&self, index: Index) -> u64 {
        if index >= self.end.0 {
            return self.end.1;
        }
        let count = self.marks.partition_point(|(marked, _)| *marked <= index);
        count.checked_sub(1).and_then(|at| self.marks.get(at)).map_or(0, |(_, bytes)| *bytes)
    }

    /// Returns the size of the entries after `after`, up to and including `last`.
    pub(super) fn bytes_between(&self, after: Index, last: Index) -> u64 {
        self.total_at(last).saturating_sub(self.total_at(after))
    }

    /// Returns how far the log after `after` fits into `bytes`, or `None` if all of it fits.
    pub(super) fn last_index_within(&self, after: Index, bytes: u64) -> Option<Index> {
        let total_max = self.total_at(after).saturating_add(bytes);
        (self.end.1 > total_max).then(|| {
            let count = self.marks.partition_point(|(_, total)| *total <= total_max);
            let mark = count.checked_sub(1).and_then(|at| self.marks.get(at));
            mark.map_or(after, |(index, _)| after.max(*index))
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::raft::message::{Entry, EntryKind};
    use crate::types::Term;

    const STEP: u64 = 1000;

    /// Appends entries of these sizes after `after`.
    fn append(sizes: &mut LogSizes, after: usize, data_bytes: &[usize]) -> Vec<u64> {
        let entry = |(index, bytes): (u64, &usize)| {
            let (kind, data) = (EntryKind::Command, vec![0; *bytes].into());
            Entry { index: Index(index), term: Term(1), kind, data }
        };
        let entries: Vec<Entry> = (after as u64 + 1..).zip(data_bytes).map(entry).collect();
        let weights: Vec<u64> = entries.iter().map(|it| it.weight() as u64).collect();
        let recorded = sizes.record_batch(&Persist { entries, ..Persist::default() }, STEP);
        assert_eq!(recorded, weights.iter().sum::<u64>());
        weights
    }

    proptest! {
        #[test]
        fn sizes_are_within_a_step_and_an_overwrite_loses_less_than_another(
            first in vec(prop_oneof![8 => 0..200_usize, 1 => 0..9000_usize], 100),
            second in vec(0..2000_usize, 50),
            (kept, released, after, count) in (50..=100_usize, 0..50_u64, 50..=100_usize, 0..50_usize),
        ) {
            let mut sizes = LogSizes::default();
            let mut weights = append(&mut sizes, 0, &first);
            weights.truncate(kept);
            weights.extend(append(&mut sizes, kept, &second));
            sizes.forget_before(Index(released + 1));
            prop_assert!(sizes.marks.iter().filter(|(index, _)| index.0 <= released).count() <= 1);

            let exact = |last: usize| weights[after..last].iter().sum::<u64>();
            let last = weights.len().min(after + count);
            let estimate = sizes.bytes_between(Index(after as u64), Index(last as u64));
            prop_assert!(estimate.abs_diff(exact(last)) < 2 * STEP);
            let limit = sizes.last_index_within(Index(after as u64), 20_000);
            let limit = limit.map_or(weights.len(), |it| usize::try_from(it.0).unwrap());
            prop_assert!(exact(limit) < 20_000 + STEP);
            prop_assert!(limit == weights.len() || exact(limit) > 20_000 - 9100 - 2 * STEP);
        }
    }

    #[test]
    fn shrunk_states_are_listed_with_the_bytes_replayed() {
        let mut sizes = LogSizes::default();
        sizes.record_block((Index(1), Index(6)), 6 * STEP, STEP);
        for (index, steps) in (1..).zip([0, 9, 9, 2, 5, 1]) {
            sizes.record_state(Index(index), steps * STEP, STEP);
        }
        let states = |last| sizes.shrunk_states_between(Index(1), Index(last)).collect::<Vec<_>>();
        assert_eq!(states(5), [(3 * STEP, 2 * STEP)]);
        assert_eq!(states(6), [(3 * STEP, 2 * STEP), (5 * STEP, STEP)]);
        sizes.forget_before(Index(5));
        assert_eq!(sizes.states.len(), 1);
    }

    #[test]
    fn large_recovered_block_is_divided_evenly() {
        let mut sizes = LogSizes::default();
        sizes.record_block((Index(11), Index(110)), 100 * STEP, STEP);
        sizes.record_block((Index(111), Index(111)), 7 * STEP, STEP);
        assert_eq!(sizes.bytes_between(Index(10), Index(111)), 107 * STEP);
        assert_eq!(sizes.bytes_between(Index(60), Index(110)), 50 * STEP);
        assert_eq!(sizes.last_index_within(Index(60), 5 * STEP), Some(Index(65)));
        assert_eq!(sizes.last_index_within(Index(110), STEP), Some(Index(110)));
    }
}

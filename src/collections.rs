//! Ways to build B-trees and to sort that compile to little code, for use outside hot paths.
//!
//! The standard library compiles a whole sort for each closure that is passed to `sort_by`, and for
//! each iterator that is collected into a B-tree. Those copies slow the build.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// Replacements for `collect` that insert the items one by one.
pub(crate) trait CollectExt: Iterator + Sized {
    fn collect_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        let mut set = BTreeSet::new();
        for item in self {
            set.insert(item);
        }
        set
    }

    /// If a key occurs more than once, its last value is kept, as with `collect`.
    fn collect_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: Iterator<Item = (K, V)>,
    {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }
}

impl<I: Iterator> CollectExt for I {}

/// A stable sort, with the same result as [`slice::sort_by_key`].
pub(crate) fn sort_by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    sort_by(items, |one, other| key(one).cmp(&key(other)));
}

/// A stable sort, with the same result as [`slice::sort_by`].
#[expect(clippy::indexing_slicing, reason = "both indexes are below the length")]
pub(crate) fn sort_by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    let swaps = sorting_swaps(items.len(), &|one, other| compare(&items[one], &items[other]));
    for (index, other) in swaps.into_iter().enumerate() {
        items.swap(index, other);
    }
}

/// Returns the index to swap with each index, such that making the swaps in order sorts the items.
#[expect(clippy::indexing_slicing, reason = "the vector contains its own indexes")]
fn sorting_swaps(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|one, other| compare(*one, *other));
    for index in 0..len {
        // Follow the item through the earlier swaps that have moved it.
        let mut source = sources[index];
        while source < index {
            source = sources[source];
        }
        sources[index] = source;
    }
    sources
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns pairs of a scrambled key, which may repeat, and a position.
    fn pairs(len: u64) -> Vec<(u64, u64)> {
        (0..len).map(|position| ((position + len).pow(3) % 101 % 20, position)).collect()
    }

    #[test]
    fn sort_equals_the_standard_stable_sort() {
        for len in 0..200 {
            let (mut sorted, mut expected) = (pairs(len), pairs(len));
            sort_by_key(&mut sorted, |(key, _)| *key);
            expected.sort_by_key(|(key, _)| *key);
            assert_eq!(sorted, expected, "length {len}");
        }
    }

    #[test]
    fn duplicate_key_keeps_its_last_value() {
        let map = [(2, 'a'), (1, 'b'), (2, 'c')].into_iter().collect_map();
        assert_eq!(Vec::from_iter(map), [(1, 'b'), (2, 'c')]);
        assert_eq!(Vec::from_iter([2, 1, 2].into_iter().collect_set()), [1, 2]);
    }
}

//! Bounds the memory that the checks use.

use std::collections::BTreeMap;

/// Removes the first entries of a map until at most `len_max` remain.
pub(in crate::sim) fn trim_to_highest_keys<K: Ord, V>(map: &mut BTreeMap<K, V>, len_max: usize) {
    while map.len() > len_max {
        map.pop_first();
    }
}
